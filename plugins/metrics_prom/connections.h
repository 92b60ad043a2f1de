/* connections.h -- the connections of the HTTP server: which ones are closed, and when.
 *
 * A connection has `timeout_ms` for each request, counted from its opening or from the end of the
 * one before, and again to read the answer. Then it is cut, whatever it sends meanwhile: a client
 * that sends a byte now and then is as useless as a silent one. New connections are always taken:
 * one more than an address may have, or than there may be altogether, costs the one that has been
 * without a request for longest. So a client cannot keep others from checking whether the node is
 * ready.
 *
 * Threads. Connections come and go on the threads of libmicrohttpd and of tls_proxy.h; a timer of
 * the host cuts them on the executor. To cut is to shut the socket down: the library then closes it
 * by itself.
 */
#ifndef MPR_CONNECTIONS_H
#define MPR_CONNECTIONS_H

#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/socket.h>

#include "server.h"

struct mpr_connection;

struct mpr_connections {
    const struct sti_host *host;
    const struct mpr_conf *conf;
    struct sti_metric *cut;
    pthread_mutex_t mu; /* a leaf but for the host's timers */
    pthread_cond_t idle;
    struct mpr_connection *first, *last; /* the one that is without a request for longest first */
    uint32_t count;
    struct sti_timer timer;
    bool armed, stopping;
};

void mpr_connections_init(struct mpr_connections *all, const struct sti_host *host,
                          const struct mpr_conf *conf);
/* All of them are gone. Waits for the timer. */
void mpr_connections_fini(struct mpr_connections *all);

/* One was opened. NULL: no memory, and it is cut at once. */
struct mpr_connection *mpr_connection_open(struct mpr_connections *all, int fd,
                                           const struct sockaddr *from);
/* As mpr_server_encrypted. Accepts NULL. */
bool mpr_connection_encrypted(const struct mpr_connection *connection, const char **name);
/* It has sent a request, or read an answer: its time starts again. */
void mpr_connection_progress(struct mpr_connections *all, struct mpr_connection *connection);
/* Before its socket is closed. Both ignore NULL. */
void mpr_connection_close(struct mpr_connections *all, struct mpr_connection *connection);

#endif /* MPR_CONNECTIONS_H */
