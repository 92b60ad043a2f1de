/* streamit/peer_sim.h -- interface "streamit.peer_sim": lets a test control the simulated network
 * of the plugin peer_sim. Only peer_sim provides it.
 *
 * All instances of a process whose option `network` is the same are on one network, under the
 * addresses of their option `address`. The only random thing is the fate of each message, which is
 * drawn from the network's seed. On a host with a virtual clock and one thread the same calls give
 * the same trace, event by event.
 *
 * Any thread, from `start` to `stop` of the instance.
 */
#ifndef STREAMIT_PEER_SIM_H
#define STREAMIT_PEER_SIM_H

#include "streamit/plugin.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_PEER_SIM_ID    "streamit.peer_sim"
#define STI_PEER_SIM_MAJOR 0
#define STI_PEER_SIM_MINOR 3

/* The delays and losses of the network. */
struct sti_peer_sim_weather {
    uint32_t struct_size;
    uint32_t lost_per_million;           /* lost messages; each breaks its connection */
    uint64_t delay_min_us, delay_max_us; /* delay of a message; a connection keeps its order */
    uint64_t detect_us;                  /* time until both sides see a cut connection as broken */
};

/* A summary of all events on the network: a hash of the events and their times, the number of
 * events, and the number of broken connections. */
struct sti_peer_sim_trace {
    uint32_t struct_size;
    uint32_t reserved;
    uint64_t hash, events, broken;
};

struct sti_peer_sim {
    struct sti_iface iface; /* id STI_PEER_SIM_ID */

    void (*weather)(void *self, const struct sti_peer_sim_weather *weather);
    /* Block all traffic from one address to another, and with both_ways also back. Messages in
     * flight wait. Open connections break after detect_us, unless the cut is healed first.
     * @return STI_OK, STI_E_RESOURCE_EXHAUSTED (too many cuts) */
    int (*cut)(void *self, const char *from, const char *to, bool both_ways, struct sti_err *err);
    /* Undo a cut, or with NULL, NULL all cuts. Waiting messages are delivered. */
    void (*heal)(void *self, const char *from, const char *to, bool both_ways);
    void (*trace)(void *self, struct sti_peer_sim_trace *out);
    /* The process of this instance was killed: its address is free, and the other ends of its
     * connections find them closed. Nothing of the instance may run any more, not even `stop`. */
    void (*die)(void *self);
    /* Limit each connection of the network to this many bytes per second in each direction. 0: no
     * limit. */
    void (*limit_rate)(void *self, uint64_t bytes_per_second);
};

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_PEER_SIM_H */
