/* tls_proxy.h -- TLS in front of the HTTP server; exists only if `tls` is not off.
 *
 * libmicrohttpd cannot serve TLS and plain connections on one port. So a proxy thread accepts the
 * connections. It hands a plain connection over as it is. For a TLS connection it hands over one
 * end of a socket pair, and copies between the other end and the client. The first bytes in the
 * pair are the names in the client's certificate, so the two threads share no memory about a
 * connection.
 *
 * The limits and timeouts of connections.h always apply: to the client's socket during the
 * handshake and after the server has closed its end, and to the server's end in between.
 */
#ifndef STREAMIT_METRICS_PROM_TLS_PROXY_H
#define STREAMIT_METRICS_PROM_TLS_PROXY_H

#include "connections.h"

struct MHD_Daemon;
struct mpr_proxy;

/* Start the proxy thread. On success it owns `listener`. The other arguments must stay valid until
 * mpr_proxy_stop.
 * @return NULL if there is no memory, descriptor or thread */
struct mpr_proxy *mpr_proxy_start(int listener, struct tls *tls, struct MHD_Daemon *daemon,
                                  struct mpr_connections *all);
/* Close listener and connections, end the thread, free. NULL is ignored. */
void mpr_proxy_stop(struct mpr_proxy *proxy);
/* Find out whether a socket comes from the proxy. Call it once, before anything is read from it.
 * @param names  out: the names in the client's certificate
 * @return true if the client uses TLS */
bool mpr_proxy_identify(int fd, struct tls_names *names);
/* Accept no more connections. Any thread. */
void mpr_proxy_hand_over(struct mpr_proxy *proxy);

#endif /* STREAMIT_METRICS_PROM_TLS_PROXY_H */
