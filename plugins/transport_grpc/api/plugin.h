/* plugin.h -- the parts of the plugin descriptor that both gRPC transports share.
 *
 * Both have the same option names and defaults, so a configuration can switch between them by
 * changing only `file`.
 */
#ifndef STREAMIT_TRANSPORT_GRPC_API_PLUGIN_H
#define STREAMIT_TRANSPORT_GRPC_API_PLUGIN_H

#include "lib/base/cores.h"
#include "lib/limits/pool_sizes.h"
#include "services.h"
#include "streamit/option_row.h"

/* The interface "streamit.transport". The plugin's instance begins with `struct rpc_api *`. */
extern const struct sti_iface *const rpc_provides[];
/* The requirements: the broker, and in a cluster the peer plugin. */
extern const struct sti_requirement *const rpc_needs[];

/* The options of both transports. `conf` is struct rpc_conf. */
#define RPC_OPTION_ROWS(conf)                                                                      \
    STI_OPTION_STRING(conf, "host", host, "0.0.0.0", 0, 250,                                       \
                      "Address to listen on. 0.0.0.0: all addresses, including IPv6. localhost: "  \
                      "this machine only. Unset, it follows the other listeners."),                \
        STI_OPTION_INT(conf, "port", port, "8080", 0, 65535, NULL,                                 \
                       "TCP port to listen on. 0: any free port."),                                \
        STI_OPTION_STRING(conf, "advertised_host", advertised_host, NULL, 0, 250,                  \
                          "Host name that clients are told to connect to. Default: `host`; if "    \
                          "that is 0.0.0.0, the address that the client has connected to."),       \
        STI_OPTION_INT(conf, "advertised_port", advertised_port, "0", 0, 65535, NULL,              \
                       "Port that clients are told to connect to. 0: the port of the listener."),  \
        STI_OPTION_INT(conf, "poller_threads", poller_threads, "0", 0, RPC_POLLERS_MAX, NULL,      \
                       CORES_POLLER_THREADS_HELP),                                                 \
        STI_OPTION_INT(conf, "max_message_bytes", max_message_bytes, "0", 0, 1 << 30, "bytes",     \
                       "Limit on the bytes of record batches in one request. Larger requests are " \
                       "refused. A request can need four times its size in memory. 0: a 32nd of "  \
                       "node.memory_bytes_max, from 16 to 100 MiB; 16 MiB for records that the "   \
                       "node encodes."),                                                           \
        STI_OPTION_INT(conf, "max_concurrent_streams", max_concurrent_streams, "1024", 1, 1 << 20, \
                       NULL, "Limit on the calls in flight on one connection."),                   \
        STI_OPTION_INT(conf, "calls_in_flight_max", calls_in_flight_max, "65536", 1, 1 << 24,      \
                       NULL,                                                                       \
                       "Limit on the calls in flight on all connections. Further calls fail with " \
                       "THROTTLED. A client that has used its part loses its longest idle call. "  \
                       "Half of that part may be waiting fetches, fetch streams and members of "   \
                       "groups. It bounds the memory of idle calls."),                             \
        STI_OPTION_INT(conf, "partitions_per_call_max", partitions_per_call_max, "4096", 1,        \
                       1 << 20, NULL,                                                              \
                       "Limit on the partitions in one call. It bounds the time for which a call " \
                       "occupies a network thread."),                                              \
        STI_OPTION_INT(conf, "fetch_response_bytes_max", fetch_response_bytes_max, "67108864",     \
                       1024, 1 << 30, "bytes",                                                     \
                       "Limit on the bytes of one fetch response. The first batch is returned "    \
                       "even if it is larger."),                                                   \
        STI_OPTION_INT(                                                                            \
            conf, "memory_bytes_max", memory_bytes_max, "-1", -1, INT64_C(1) << 40, "bytes",       \
            "Memory for calls: their messages, decoded requests, and responses other than stored " \
            "batches. The messages of one connection may use an eighth of it, by default at most " \
            "128M. When it is used up, clients that send data have to wait, and other requests "   \
            "fail with THROTTLED. 0: no limit." POOL_DEFAULT_HELP),                                \
        STI_OPTION_INT(conf, "stream_requests_max", stream_requests_max, "64", 1, 65536, NULL,     \
                       "Limit on the requests in flight on one produce stream. At the limit, the " \
                       "node stops reading from the stream until a request completes."),           \
        STI_OPTION_INT(                                                                            \
            conf, "stream_partitions_max", stream_partitions_max, "16384", 1, 1 << 20, NULL,       \
            "Limit on the partitions of one produce stream that have requests in flight, or "      \
            "failures that the client has not read yet. Beyond it the stream is closed."),         \
        STI_OPTION_INT(                                                                            \
            conf, "forwarded_calls_max", forwarded_calls_max, "16384", 2, 1 << 24, NULL,           \
            "Limit on the calls in flight that this node has forwarded to others. Further calls "  \
            "fail with THROTTLED. A Consume stream needs up to one for each node, and two more."), \
        STI_OPTION_INT(conf, "forwarded_bytes_max", forwarded_bytes_max, "-1", -1,                 \
                       INT64_C(1) << 40, "bytes",                                                  \
                       "Limit on the bytes of their requests, but at least four times "            \
                       "max_message_bytes." POOL_DEFAULT_HELP),                                    \
        STI_OPTION_INT(conf, "unread_bytes_per_client_max", unread_bytes_per_client_max, "128M",   \
                       0, INT64_C(1) << 40, "bytes",                                               \
                       "Limit on the bytes of fetched records and other long responses that one "  \
                       "client has not read yet. Beyond half of it, fetches return less, down to " \
                       "one batch. Beyond all of it, requests fail with THROTTLED, and fetch "     \
                       "streams wait. It does not grow with the machine, because more unread "     \
                       "bytes do not make a slow reader faster. 0: no limit."),                    \
        STI_OPTION_INT(                                                                            \
            conf, "connections_max", connections_max, "-1", -1, 1 << 20, NULL,                     \
            "Limit on open connections. Beyond it, idle connections are closed; if there are "     \
            "none, calls on new connections fail with RESOURCE_EXHAUSTED. All listeners together " \
            "get about three quarters of the open files of the process, and one connection for "   \
            "each 64 KiB of node.memory_bytes_max. -1: only these limits. 0: no limit. Has no "    \
            "effect in transport_grpc_core.so."),                                                  \
        STI_OPTION_INT(conf, "connections_per_address_max", connections_per_address_max, "0", 0,   \
                       1 << 20, NULL,                                                              \
                       "Limit on open connections per client address. 0: no limit. Has no effect " \
                       "in transport_grpc_core.so."),                                              \
        STI_OPTION_INT(conf, "connection_idle_ms", connection_idle_ms, "0", 0, 86400000, "ms",     \
                       "A connection without calls for this long is closed gracefully; clients "   \
                       "reconnect by themselves. 0: never."),                                      \
        STI_OPTION_INT(conf, "keepalive_ms", keepalive_ms, "60000", 1000, 86400000, "ms",          \
                       "A keepalive ping is sent on a connection that was idle for this long."),   \
        STI_OPTION_INT(                                                                            \
            conf, "keepalive_timeout_ms", keepalive_timeout_ms, "20000", 100, 3600000, "ms",       \
            "A connection that does not answer a keepalive ping within this time is closed."),     \
        STI_OPTION_INT(conf, "keepalive_min_interval_ms", keepalive_min_interval_ms, "10000", 0,   \
                       3600000, "ms",                                                              \
                       "Shortest time between two keepalive pings of a client while no data is "   \
                       "sent. Clients that ping more often are disconnected (too_many_pings).")

#endif /* STREAMIT_TRANSPORT_GRPC_API_PLUGIN_H */
