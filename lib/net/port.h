/* port.h -- the options, metrics and draining that the listeners on a plain struct net share.
 *
 * In the macros, `conf` is the plugin's struct of options, with a member for each key.
 */
#ifndef STREAMIT_LIB_NET_PORT_H
#define STREAMIT_LIB_NET_PORT_H

#include "net.h"
#include "streamit/option_row.h"

#define NET_HOST_OPTION_ROW(conf)                                                                  \
    STI_OPTION_STRING(conf, "host", host, "0.0.0.0", 0, 250,                                       \
                      "Address to listen on. 0.0.0.0: all addresses, including IPv6. localhost: "  \
                      "this machine only. Unset, it follows the other listeners.")

#define NET_CONNECTIONS_OPTION_ROWS(conf)                                                          \
    STI_OPTION_INT(                                                                                \
        conf, "connections_max", connections_max, "-1", -1, 1 << 20, NULL,                         \
        "Limit on open connections. Beyond it, idle connections are closed; if there are "         \
        "none, the new one is. All listeners together get about three quarters of the "            \
        "open files of the process, and one connection for each 64 KiB of "                        \
        "node.memory_bytes_max. -1: only these limits. 0: no limit."),                             \
        STI_OPTION_INT(conf, "connections_per_address_max", connections_per_address_max, "0", 0,   \
                       1 << 20, NULL,                                                              \
                       "Limit on open connections per client address. 0: no limit.")

/* The metrics that follow struct net_stats. The listener creates them under its own names. */
struct net_port_metrics {
    struct sti_metric *connections;                                   /* a gauge */
    struct sti_metric *stalled, *evicted, *refused, *refused_address; /* counters */

    /* The rest is private. */
    const struct net *net; /* NULL unless they are published */
    struct sti_collector collector;
    struct net_stats reported; /* what the counters already include */
};

/* Keep the metrics up to date from now on. @thread main */
void net_port_publish(struct net_port_metrics *metrics, const struct net *net);
/* Update them for the last time. This does nothing if they are not published. */
void net_port_unpublish(struct net_port_metrics *metrics);

/* The step `drain` of a listener's lifecycle. After a reload, it leaves new connections to the
 * successor first. @return as net_stop */
[[nodiscard]] int net_port_drain(struct net *net, uint32_t deadline_ms, struct sti_err *err);

#endif /* STREAMIT_LIB_NET_PORT_H */
