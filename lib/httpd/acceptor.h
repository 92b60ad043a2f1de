/* acceptor.h -- a second listening socket for libmicrohttpd, which takes only one.
 *
 * A thread accepts the connections, and gives them to the daemon. Both sockets thus share its
 * thread and its limits.
 */
#ifndef STREAMIT_LIB_HTTPD_ACCEPTOR_H
#define STREAMIT_LIB_HTTPD_ACCEPTOR_H

struct MHD_Daemon;
struct httpd_acceptor;

/* Start accepting on the non-blocking socket `fd`, which is given. `daemon` must outlive the result.
 * @return NULL if no thread or descriptor is left; `fd` is then closed */
struct httpd_acceptor *httpd_acceptor_start(struct MHD_Daemon *daemon, int fd);
/* Wait for the thread, close the socket, and free the acceptor. It may be NULL. */
void httpd_acceptor_stop(struct httpd_acceptor *acceptor);

#endif /* STREAMIT_LIB_HTTPD_ACCEPTOR_H */
