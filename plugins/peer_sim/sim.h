/* sim.h -- the simulated networks of peer_sim, their nodes, and the links between the nodes. */
#ifndef PEER_SIM_SIM_H
#define PEER_SIM_SIM_H

#include "lib/peer/core.h"
#include "streamit/peer_sim.h"

enum { PSI_CUTS_MAX = 256, PSI_ADDRESS_MAX = 63, PSI_LINKS_MAX = 1024 };

struct psi_conf {
    const char *network, *address;
    int64_t seed, delay_min_us, delay_max_us, lost_per_million, detect_ms, accept_delay_ms;
    bool cuts_refuse;
    int64_t threads;
    struct pco_conf peer;
};

struct psi_cut {
    char from[PSI_ADDRESS_MAX + 1], to[PSI_ADDRESS_MAX + 1];
};

/* `mu` protects a network, its nodes and their links. It may be taken under link->mu. Only the
 * host's clock and timers are called while it is held. */
struct psi_network {
    struct psi_network *next; /* protected by registry_mu */
    char name[PSI_ADDRESS_MAX + 1];
    bool cuts_refuse; /* constant */
    unsigned users;   /* protected by registry_mu */

    pthread_mutex_t mu;
    pthread_cond_t changed; /* signaled when `live` of a node decreases */
    uint64_t random;
    struct sti_peer_sim_weather weather;
    uint64_t bytes_per_second; /* of each connection and direction; 0: no limit */
    struct psi_cut cuts[PSI_CUTS_MAX];
    unsigned cut_count;
    struct psi_node *nodes;
    struct list links;
    struct sti_peer_sim_trace trace;
};

/* An instance of the plugin. */
struct psi_node {
    struct pco core; /* must be first */
    const struct psi_conf *conf;
    struct psi_network *network;
    char address[PSI_ADDRESS_MAX + 1];
    struct psi_node *next; /* network->mu protects this field and the following ones */
    bool listening;
    unsigned live; /* the number of its links */
};

enum psi_kind {
    PSI_OPEN = 1,
    PSI_MESSAGE = 2,
    PSI_CLOSE = 3,
    PSI_PART = 4 /* a part of a slow message */
};

/* An event in transit to a link. */
struct psi_event {
    struct psi_event *next;
    enum psi_kind kind;
    uint64_t due_us;
    uint64_t frame_len;       /* PSI_MESSAGE: the length to report as sent */
    struct psi_link *sender;  /* PSI_MESSAGE: holds a reference */
    struct sti_slice message; /* PSI_MESSAGE: a copy of the bytes, with a reference */
    const char *reason;       /* PSI_CLOSE */
};

/* One end of a connection. */
struct psi_link {
    struct pco_link base; /* must be first */
    struct psi_node *node;
    char to[PSI_ADDRESS_MAX + 1]; /* the address of the other end */
    struct sti_timer timer;
    /* network->mu protects the remaining fields. */
    struct list_node in_network;
    struct psi_link *other; /* the other end, with a reference; or NULL */
    struct psi_event *events, **events_end;
    struct psi_event *taken; /* the event that is being delivered */
    uint64_t last_due_us;    /* the arrival time of the last event sent to this end */
    uint64_t break_us;       /* when this end detects a cut; 0: there is no cut */
    const char *broken;      /* not NULL: the link ends now, for this reason */
    bool refused;            /* no node listens at the address */
    bool armed, delivering, paused, accepted, ended;
};

/* ---- network.c ------------------------------------------------------------------------------- */
/* Return the network that `conf` names; create it if necessary. @return NULL: STI_E_NO_MEMORY */
struct psi_network *psi_network_join(const struct psi_conf *conf, struct sti_err *err);
/* Release a network. Its last user frees it. */
void psi_network_leave(struct psi_network *network);
/* Draw a number from the network's seeded generator. @locks network->mu held */
uint32_t psi_random(struct psi_network *network);
/* Draw the delay of one message. @locks network->mu held */
uint64_t psi_delay_us(struct psi_network *network);
/* True if the direction from `from` to `to` is cut. @locks network->mu held */
bool psi_is_cut(const struct psi_network *network, const char *from, const char *to);
/* Add a delivered event to the hash of the run. @locks network->mu held */
void psi_trace_event(struct psi_network *network, uint64_t now_us, const char *from, const char *to,
                     enum psi_kind kind, uint64_t len);
/* Stop listening at the node's address. @locks network->mu held */
void psi_node_unlist(struct psi_node *node);
/* The slots of struct sti_peer_sim. Only psi_cut fails, with STI_E_RESOURCE_EXHAUSTED. */
void psi_weather(void *self, const struct sti_peer_sim_weather *weather);
int psi_cut(void *self, const char *from, const char *to, bool both_ways, struct sti_err *err);
void psi_heal(void *self, const char *from, const char *to, bool both_ways);
void psi_trace(void *self, struct sti_peer_sim_trace *out);
void psi_die(void *self);
/* The slot `limit_rate`. */
void psi_limit_rate(void *self, uint64_t bytes_per_second);

/* ---- link.c ---------------------------------------------------------------------------------- */
extern const struct pco_ops psi_ops;
/* Arm the link's timer for its next event. @locks network->mu held */
void psi_link_arm(struct psi_link *link);
/* Schedule the break of a link that crosses a cut, or cancel it if the cut has healed.
 * @return true if the link crosses a cut
 * @locks network->mu held */
bool psi_link_check_cut(struct psi_link *link);
/* Send a close event to the other end. @locks network->mu held */
void psi_link_hang_up(struct psi_link *link, const char *reason);
/* Free a list of events. @locks none */
void psi_events_free(struct psi_event *events);
/* Break the incoming links that a stopping node has not accepted yet. */
void psi_links_refuse(struct psi_node *node);

#endif /* PEER_SIM_SIM_H */
