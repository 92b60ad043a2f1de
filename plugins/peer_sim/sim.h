/* sim.h -- the simulated networks of peer_sim, their nodes, and the links between the nodes. */
#ifndef PEER_SIM_SIM_H
#define PEER_SIM_SIM_H

#include "lib/peer/core.h"
#include "streamit/peer_sim.h"

enum { SIMPEER_CUTS_MAX = 256, SIMPEER_ADDRESS_MAX = 63, SIMPEER_LINKS_MAX = 1024 };

struct simpeer_conf {
    const char *network, *address;
    int64_t seed, delay_min_us, delay_max_us, lost_per_million, detect_ms, accept_delay_ms;
    bool cuts_refuse;
    int64_t threads;
    struct peerconn_conf peer;
};

struct simpeer_cut {
    char from[SIMPEER_ADDRESS_MAX + 1], to[SIMPEER_ADDRESS_MAX + 1];
};

/* `mu` protects a network, its nodes and their links. It may be taken under link->mu. Only the
 * host's clock and timers are called while it is held. */
struct simpeer_network {
    struct simpeer_network *next; /* protected by registry_mu */
    char name[SIMPEER_ADDRESS_MAX + 1];
    bool cuts_refuse; /* constant */
    unsigned users;   /* protected by registry_mu */

    pthread_mutex_t mu;
    pthread_cond_t changed; /* signaled when `live` of a node decreases */
    uint64_t random;
    struct sti_peer_sim_weather weather;
    uint64_t bytes_per_second; /* of each connection and direction; 0: no limit */
    struct simpeer_cut cuts[SIMPEER_CUTS_MAX];
    unsigned cut_count;
    struct simpeer_node *nodes;
    struct list links;
    struct sti_peer_sim_trace trace;
};

/* An instance of the plugin. */
struct simpeer_node {
    struct peerconn core; /* must be first */
    const struct simpeer_conf *conf;
    struct simpeer_network *network;
    char address[SIMPEER_ADDRESS_MAX + 1];
    struct simpeer_node *next; /* network->mu protects this field and the following ones */
    bool listening;
    unsigned live; /* the number of its links */
};

enum simpeer_kind {
    SIMPEER_OPEN = 1,
    SIMPEER_MESSAGE = 2,
    SIMPEER_CLOSE = 3,
    SIMPEER_PART = 4 /* a part of a slow message */
};

/* An event in transit to a link. */
struct simpeer_event {
    struct simpeer_event *next;
    enum simpeer_kind kind;
    uint64_t due_us;
    uint64_t frame_len;          /* SIMPEER_MESSAGE: the length to report as sent */
    struct simpeer_link *sender; /* SIMPEER_MESSAGE: holds a reference */
    struct sti_slice message;    /* SIMPEER_MESSAGE: a copy of the bytes, with a reference */
    const char *reason;          /* SIMPEER_CLOSE */
};

/* One end of a connection. */
struct simpeer_link {
    struct peerconn_link base; /* must be first */
    struct simpeer_node *node;
    char to[SIMPEER_ADDRESS_MAX + 1]; /* the address of the other end */
    struct sti_timer timer;
    /* network->mu protects the remaining fields. */
    struct list_node in_network;
    struct simpeer_link *other; /* the other end, with a reference; or NULL */
    struct simpeer_event *events, **events_end;
    struct simpeer_event *taken; /* the event that is being delivered */
    uint64_t last_due_us;        /* the arrival time of the last event sent to this end */
    uint64_t break_us;           /* when this end detects a cut; 0: there is no cut */
    const char *broken;          /* not NULL: the link ends now, for this reason */
    bool refused;                /* no node listens at the address */
    bool armed, delivering, paused, accepted, ended;
};

/* ---- network.c ------------------------------------------------------------------------------- */
/* Return the network that `conf` names; create it if necessary. */
struct simpeer_network *simpeer_network_join(const struct simpeer_conf *conf);
/* Release a network. Its last user frees it. */
void simpeer_network_leave(struct simpeer_network *network);
/* Draw a number from the network's seeded generator. @locks network->mu held */
uint32_t simpeer_random(struct simpeer_network *network);
/* Draw the delay of one message. @locks network->mu held */
uint64_t simpeer_delay_us(struct simpeer_network *network);
/* True if the direction from `from` to `to` is cut. @locks network->mu held */
bool simpeer_is_cut(const struct simpeer_network *network, const char *from, const char *to);
/* Add a delivered event to the hash of the run. @locks network->mu held */
void simpeer_trace_event(struct simpeer_network *network, uint64_t now_us, const char *from,
                         const char *to, enum simpeer_kind kind, uint64_t len);
/* Stop listening at the node's address. @locks network->mu held */
void simpeer_node_unlist(struct simpeer_node *node);
/* The slots of struct sti_peer_sim. Only simpeer_cut fails, with STI_E_RESOURCE_EXHAUSTED. */
void simpeer_weather(void *self, const struct sti_peer_sim_weather *weather);
[[nodiscard]] int simpeer_cut(void *self, const char *from, const char *to, bool both_ways,
                              struct sti_err *err);
void simpeer_heal(void *self, const char *from, const char *to, bool both_ways);
void simpeer_trace(void *self, struct sti_peer_sim_trace *out);
void simpeer_die(void *self);
/* The slot `limit_rate`. */
void simpeer_limit_rate(void *self, uint64_t bytes_per_second);

/* ---- link.c ---------------------------------------------------------------------------------- */
extern const struct peerconn_ops simpeer_ops;
/* Arm the link's timer for its next event. @locks network->mu held */
void simpeer_link_arm(struct simpeer_link *link);
/* Schedule the break of a link that crosses a cut, or cancel it if the cut has healed.
 * @return true if the link crosses a cut
 * @locks network->mu held */
bool simpeer_link_check_cut(struct simpeer_link *link);
/* Send a close event to the other end. @locks network->mu held */
void simpeer_link_hang_up(struct simpeer_link *link, const char *reason);
/* Free a list of events. @locks none */
void simpeer_events_free(struct simpeer_event *events);
/* Break the incoming links that a stopping node has not accepted yet. */
void simpeer_links_refuse(struct simpeer_node *node);

#endif /* PEER_SIM_SIM_H */
