/* acceptor.h -- a second listening socket for libmicrohttpd, which takes only one.
 *
 * A thread accepts the connections, and gives them to the daemon. Both sockets thus share its
 * thread and its limits.
 */
#ifndef STREAMIT_METRICS_PROM_ACCEPTOR_H
#define STREAMIT_METRICS_PROM_ACCEPTOR_H

struct MHD_Daemon;
struct prom_acceptor;

/* Start accepting on the non-blocking socket `fd`, which is given. `daemon` must outlive the result.
 * @return NULL if no thread or descriptor is left; `fd` is then closed */
struct prom_acceptor *prom_acceptor_start(struct MHD_Daemon *daemon, int fd);
/* Wait for the thread, close the socket, and free the acceptor. It may be NULL. */
void prom_acceptor_stop(struct prom_acceptor *acceptor);

#endif /* STREAMIT_METRICS_PROM_ACCEPTOR_H */
