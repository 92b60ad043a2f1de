/* server.h -- the HTTP server: one listener, and a thread that never does slow work.
 *
 * libmicrohttpd runs one thread, which also does TLS, and sleeps while it is idle. The number of
 * connections, their memory and the time of each request are limited (connections.h), so a slow or
 * faulty client affects only itself. The plugin creates the listener itself, so that an error can
 * name the address, and so that the port is known at once if the option is 0.
 */
#ifndef MPR_SERVER_H
#define MPR_SERVER_H

#include "lib/tls/tls.h"
#include "streamit/plugin.h"

/* The options of the instance. */
struct mpr_conf {
    const char *address;
    int64_t port;
    struct sti_option_strings host_names;
    int64_t connections_max;
    int64_t connections_per_address_max;
    int64_t response_bytes_max;
    int64_t queries_max;
    int64_t timeout_ms;
    bool console, remote_records;
    struct tls_conf tls;
};

struct mpr_server;
struct con;

/* Listen and serve. Announces the address.
 * @param con  runs queries of the console and checks permissions; NULL: neither is needed. It
 * outlives the server, and is drained before mpr_server_stop
 * @param tls  NULL: plain connections only; else TLS only. It outlives the server
 * @return STI_OK, an error of sti_host.listen, STI_E_NO_MEMORY, STI_E_RESOURCE_EXHAUSTED (no thread) */
int mpr_server_start(struct mpr_server **out, const struct sti_host *host,
                     const struct mpr_conf *conf, struct con *con, struct tls *tls,
                     struct sti_err *err);
/* The port that it listens on. */
uint16_t mpr_server_port(const struct mpr_server *server);
/* Leave new connections to another instance, and wait until the requests in progress are answered. */
void mpr_server_hand_over(struct mpr_server *server, uint32_t deadline_ms);
/* Close listener and connections, end the thread, free. NULL is ignored. */
void mpr_server_stop(struct mpr_server *server);

#endif /* MPR_SERVER_H */
