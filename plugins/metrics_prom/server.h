/* server.h -- serves the pages and the console on the HTTP server of lib/httpd.
 *
 * The thread of that server never does slow work: a request that needs the broker or /metrics
 * suspends its connection.
 */
#ifndef PROM_SERVER_H
#define PROM_SERVER_H

#include "lib/tls/tls.h"
#include "streamit/plugin.h"

/* The options of the instance. */
struct prom_conf {
    const char *address;
    int64_t port;
    struct sti_option_strings host_names;
    int64_t connections_max;
    int64_t connections_per_address_max;
    int64_t response_bytes_max;
    int64_t queries_max;
    int64_t timeout_ms;
    bool console, console_actions, remote_records;
    struct tls_conf tls;
};

struct prom_server;
struct console;

/* Listen and serve. Announces the address.
 * @param console  runs queries of the console and checks permissions; NULL: neither is needed. It
 * outlives the server, and is drained before prom_server_stop
 * @param tls  NULL: plain connections only; else TLS only. It outlives the server
 * @return STI_OK, an error of sti_host.listen, STI_E_NO_MEMORY, STI_E_RESOURCE_EXHAUSTED (no
 *         thread) */
[[nodiscard]] int prom_server_start(struct prom_server **out, const struct sti_host *host,
                                    const struct prom_conf *conf, struct console *console,
                                    struct tls *tls, struct sti_err *err);
/* The port that it listens on. */
uint16_t prom_server_port(const struct prom_server *server);
/* Leave new connections to another instance, and wait until the requests in progress are
 * answered. */
void prom_server_hand_over(struct prom_server *server, uint32_t deadline_ms);
/* Close listener and connections, end the thread, free. NULL is ignored. */
void prom_server_stop(struct prom_server *server);

#endif /* PROM_SERVER_H */
