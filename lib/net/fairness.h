/* fairness.h -- shares the time of one loop between clients, whatever their connections.
 *
 * A loop cannot interrupt a callback, and one large request can take milliseconds. So it measures
 * the turns of each client. A turn is one read, and all that the loop does for the client until its
 * next read. A client that has used more than its share of the time is in debt:
 *   - After a client with less debt had a turn, it waits as long as its own turns take. A client
 *     that sends its next request after each response thus keeps the loop until the debt is paid.
 *     A user never waits for the next request of a guest. An exempt client waits only if it is
 *     overdrawn: the broker will pause it soon, and it pays its debt in that pause.
 *   - Otherwise it goes on, but only at the start of a pass, so that others wait for one turn.
 *     A closed connection may go on later in a pass.
 * Work that needs no read is done in steps. In one round of the loop, a client's steps end after
 * NET_FAIR_ROUND_US. Its first step always runs, and the loop never idles for this limit.
 * A loop with one client measures only steps. No client pays the debt of another one: if the table
 * is full, the client with the least debt is forgotten.
 *
 * Anybody can have many addresses, so work for clients that have not authenticated is charged to
 * four guests, which have one share together. Each has its own queue, so that a login or a health
 * check does not wait behind a flood.
 *
 * The node's meter gets the time of each client, and that of all guests as one. A client has no turn
 * during the pause that the meter returns, also if it is alone on this loop. So a flood of guests can
 * delay each step of a login by one pause.
 *
 * On a port for nodes, all nodes are one client that is never in debt, so only the others wait.
 * Those may save up more time there, so that a node which connects does not wait without a flood.
 *
 * The functions read no clock. Times are monotonic, in microseconds.
 */
#ifndef STREAMIT_LIB_NET_FAIRNESS_H
#define STREAMIT_LIB_NET_FAIRNESS_H

#include <stdbool.h>
#include <stdint.h>

#include "lib/base/meter.h"

enum { NET_FAIR_SLOTS = 1024, NET_FAIR_RECENT = 8, NET_FAIR_ROUND_US = 5000 };

/* Turns are measured for this long after a change of the client. */
enum { NET_FAIR_SHARED_US = 10000000 };

/* The clients of a port for nodes, apart from the guests. */
#define NET_FAIR_KNOWN (UINT64_MAX - 5) /* TLS handshakes from addresses that nodes have used */
#define NET_FAIR_NODES (UINT64_MAX - 4)

/* The guests, as values of `client`. */
#define NET_FAIR_HEAVY      (UINT64_MAX - 3) /* connections of addresses that used much time */
#define NET_FAIR_LIGHT      (UINT64_MAX - 2) /* others that used more time than a login needs */
#define NET_FAIR_NEW        (UINT64_MAX - 1) /* the remaining connections */
#define NET_FAIR_HANDSHAKES UINT64_MAX       /* all TLS handshakes */
enum { NET_FAIR_GUESTS = 4 };

static inline bool net_fair_is_guest(uint64_t client)
{
    return client >= NET_FAIR_HEAVY;
}

/* All zero at the start, except `percent`, `for_nodes` and `meter`. */
struct net_fairness {
    uint32_t percent;          /* the share of a client; 1 to 99 */
    bool for_nodes;            /* see net_conf */
    const struct meter *meter; /* see net_conf */
    uint64_t round;            /* the loop increments it */
    uint64_t last_client, shared_until_us;
    struct net_fair_turn {
        uint64_t client, ended_us, paid_us;
    } recent[NET_FAIR_RECENT]; /* the last turns of different clients, the newest first */
    struct net_fair_slot {
        uint64_t client;          /* 0: none */
        uint64_t paid_us;         /* the client is in debt until then */
        uint64_t exempt_us;       /* it is exempt until then */
        uint64_t spent_us;        /* the length of its current turn */
        uint64_t turn_us;         /* the length of its longest recent turn */
        uint64_t round, steps_us; /* the round of its last step, and its steps in that round */
        uint64_t unreported_us;   /* time that the meter has not got yet */
        struct meter_pause pause;
    } slots[NET_FAIR_SLOTS], guests[NET_FAIR_GUESTS];
};

/* Note that a client wants a turn. @return true if the loop has had several clients lately */
static inline bool net_fair_is_shared(struct net_fairness *fair, uint64_t client, uint64_t now_us)
{
    if (client != fair->last_client) {
        fair->shared_until_us = fair->last_client == 0 ? 0 : now_us + NET_FAIR_SHARED_US;
        fair->last_client = client;
    }
    return now_us < fair->shared_until_us;
}

/* Count a part of a turn. */
void net_fair_charge(struct net_fairness *fair, uint64_t client, uint64_t began_us,
                     uint64_t ended_us);

/* Count time of this loop at the meter, if there is one. If the client then has a pause, the loop
 * measures turns until its end. */
void net_fair_report(struct net_fairness *fair, uint64_t client, uint64_t took_us);

/* Add a fixed time for each refused request. That is no real work, so it raises the debt only to
 * 50 ms: a client whose calls all fail at once, as when its token expires, is not held for long. */
void net_fair_charge_refusals(struct net_fairness *fair, uint64_t client, uint64_t count,
                              uint64_t now_us);

/* Make a client exempt until `until_us`. Its debt still grows, so its share stays the same. */
void net_fair_exempt(struct net_fairness *fair, uint64_t client, uint64_t until_us);

/* @param pass_us  the start of this pass of the loop
 * @return `now_us` if the client may read, which begins a turn; otherwise when to ask again */
uint64_t net_fair_ready_us(struct net_fairness *fair, uint64_t client, uint64_t pass_us,
                           uint64_t now_us);

/* True if a client other than a guest owes far more than it can when it is granted a turn. */
bool net_fair_is_overdrawn(struct net_fairness *fair, uint64_t client, uint64_t now_us);

/* Count the time of a step, which may be 0.
 * @return true if the client may run another one in this round */
bool net_fair_step(struct net_fairness *fair, uint64_t client, uint64_t took_us);

/* Count the time of a guest's turn for its address too.
 * @param paid_us  the state of the address; 0 at the start */
void net_fair_charge_address(uint64_t *paid_us, uint64_t began_us, uint64_t ended_us);

/* The guest for a connection that has used `used_us` in all, from an address with `paid_us`. */
uint64_t net_fair_guest_of(uint64_t used_us, uint64_t paid_us, uint64_t now_us);

#endif /* STREAMIT_LIB_NET_FAIRNESS_H */
