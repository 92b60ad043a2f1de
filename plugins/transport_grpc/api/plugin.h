/* plugin.h -- what the descriptor of every gRPC transport holds: for the one file that has it.
 *
 *     options[] = {GSV_OPTION_ROWS, &opt_its_own, NULL}, .provides = gsv_provides, .needs =
 * gsv_needs
 *
 * Names and defaults of the options are the same for all, so that a configuration changes its
 * `file` and nothing else.
 */
#ifndef STREAMIT_TRANSPORT_GRPC_API_PLUGIN_H
#define STREAMIT_TRANSPORT_GRPC_API_PLUGIN_H

#include "services.h"

/* The interface "streamit.transport". The plugin's instance begins with `struct gsv *`. */
extern const struct sti_iface *const gsv_provides[];
/* The broker. */
extern const struct sti_requirement *const gsv_needs[];

#define GSV_OPTION(name, ...)                                                                      \
    static const struct sti_option opt_##name = {.struct_size = sizeof(struct sti_option),         \
                                                 .key = #name,                                     \
                                                 .offset = offsetof(struct gsv_conf, name),        \
                                                 __VA_ARGS__}

GSV_OPTION(host, .type = STI_OPT_STRING, .def = "0.0.0.0", .max = 250,
           .help = "Address to listen on. 0.0.0.0: all addresses, including IPv6.");
GSV_OPTION(port, .type = STI_OPT_INT, .def = "8080", .min = 0, .max = 65535,
           .help = "TCP port to listen on. 0: any free port.");
GSV_OPTION(advertised_host, .type = STI_OPT_STRING, .max = 250,
           .help = "Host name that clients are told to connect to. Default: `host`; if that is "
                   "0.0.0.0, the address that the client has connected to.");
GSV_OPTION(advertised_port, .type = STI_OPT_INT, .def = "0", .min = 0, .max = 65535,
           .help = "Port that clients are told to connect to. 0: the port of the listener.");
GSV_OPTION(poller_threads, .type = STI_OPT_INT, .def = "1", .min = 1, .max = GSV_POLLERS_MAX,
           .help = "Threads that serve the connections. One is enough for up to two cores.");
GSV_OPTION(
    max_message_bytes, .type = STI_OPT_INT, .def = "16777216", .min = 65536, .max = 1 << 30,
    .unit = "bytes",
    .help = "Limit on the bytes of record batches in one request. Larger requests are refused.");
GSV_OPTION(max_concurrent_streams, .type = STI_OPT_INT, .def = "1024", .min = 1, .max = 1 << 20,
           .help = "Limit on the calls in flight on one connection.");
GSV_OPTION(
    calls_in_flight_max, .type = STI_OPT_INT, .def = "65536", .min = 1, .max = 1 << 24,
    .help = "Limit on the calls in flight on all connections. Further calls fail with THROTTLED.");
GSV_OPTION(partitions_per_call_max, .type = STI_OPT_INT, .def = "4096", .min = 1, .max = 1 << 20,
           .help = "Limit on the partitions in one call.");
GSV_OPTION(fetch_response_bytes_max, .type = STI_OPT_INT, .def = "67108864", .min = 1024,
           .max = 1 << 30, .unit = "bytes",
           .help = "Limit on the bytes of one fetch response. The first batch is returned even if "
                   "it is larger.");
GSV_OPTION(
    memory_bytes_max, .type = STI_OPT_INT, .def = "1G", .min = 0, .max = INT64_C(1) << 40,
    .unit = "bytes",
    .help = "Memory for incoming messages, and for long responses other than stored batches. One "
            "connection may use an eighth of it. When it is used up, clients that send data have "
            "to wait, and requests that need more memory are refused. 0: no limit.");
GSV_OPTION(stream_requests_max, .type = STI_OPT_INT, .def = "64", .min = 1, .max = 65536,
           .help = "Limit on the requests in flight on one produce stream. At the limit, the node "
                   "stops reading from the stream until a request completes.");
GSV_OPTION(stream_partitions_max, .type = STI_OPT_INT, .def = "16384", .min = 1, .max = 1 << 20,
           .help = "Limit on the partitions of one produce stream that have requests in flight, or "
                   "failures that the client has not read yet. Beyond it the stream is closed.");
GSV_OPTION(calls_per_client_max, .type = STI_OPT_INT, .def = "32768", .min = 0, .max = 1 << 24,
           .help = "Limit on the calls in flight of one client, which is a principal, or an "
                   "address without authentication. Beyond it, a new call ends the one that made "
                   "no progress for the longest time. 0: no limit.");
GSV_OPTION(
    waiting_fetches_per_client_max, .type = STI_OPT_INT, .def = "16384", .min = 0, .max = 1 << 24,
    .help = "Limit on the waiting calls of one client: fetches without data, fetch streams, and "
            "members of consumer groups. Further ones fail with THROTTLED. 0: no limit.");
GSV_OPTION(unread_bytes_per_client_max, .type = STI_OPT_INT, .def = "128M", .min = 0,
           .max = INT64_C(1) << 40, .unit = "bytes",
           .help = "Limit on the bytes of fetched records and other long responses that one client "
                   "has not read yet. Beyond it, requests fail with THROTTLED, and fetch streams "
                   "wait. One response is always sent. 0: no limit.");
GSV_OPTION(connections_max, .type = STI_OPT_INT, .def = "15000", .min = 0, .max = 1 << 20,
           .help = "Limit on open connections. Beyond it, idle connections are closed; if there "
                   "are none, calls on new connections fail with RESOURCE_EXHAUSTED. Never more "
                   "than three quarters of the open files that the process may have. 0: no limit. "
                   "Has no effect in transport_grpc.so.");
GSV_OPTION(connections_per_address_max, .type = STI_OPT_INT, .def = "0", .min = 0, .max = 1 << 20,
           .help = "Limit on open connections per client address. 0: no limit. Has no effect in "
                   "transport_grpc.so.");
GSV_OPTION(connection_idle_ms, .type = STI_OPT_INT, .def = "0", .min = 0, .max = 86400000,
           .unit = "ms",
           .help = "A connection without calls for this long is closed gracefully; clients "
                   "reconnect by themselves. 0: never.");
GSV_OPTION(keepalive_ms, .type = STI_OPT_INT, .def = "60000", .min = 1000, .max = 86400000,
           .unit = "ms",
           .help = "A keepalive ping is sent on a connection that was idle for this long.");
GSV_OPTION(
    keepalive_timeout_ms, .type = STI_OPT_INT, .def = "20000", .min = 100, .max = 3600000,
    .unit = "ms",
    .help = "A connection that does not answer a keepalive ping within this time is closed.");
GSV_OPTION(keepalive_min_interval_ms, .type = STI_OPT_INT, .def = "10000", .min = 0, .max = 3600000,
           .unit = "ms",
           .help = "Shortest time between two keepalive pings of a client while no data is sent. "
                   "Clients that ping more often are disconnected (too_many_pings).");

#define GSV_OPTION_ROWS                                                                            \
    &opt_host, &opt_port, &opt_advertised_host, &opt_advertised_port, &opt_poller_threads,         \
        &opt_max_message_bytes, &opt_max_concurrent_streams, &opt_calls_in_flight_max,             \
        &opt_partitions_per_call_max, &opt_fetch_response_bytes_max, &opt_memory_bytes_max,        \
        &opt_stream_requests_max, &opt_stream_partitions_max, &opt_calls_per_client_max,           \
        &opt_waiting_fetches_per_client_max, &opt_unread_bytes_per_client_max,                     \
        &opt_connections_max, &opt_connections_per_address_max, &opt_connection_idle_ms,           \
        &opt_keepalive_ms, &opt_keepalive_timeout_ms, &opt_keepalive_min_interval_ms

#endif /* STREAMIT_TRANSPORT_GRPC_API_PLUGIN_H */
