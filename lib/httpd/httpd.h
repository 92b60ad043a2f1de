/* httpd.h -- the HTTP server of the console and of transport_http, on libmicrohttpd.
 *
 * It has the port, TLS, the limits and timeouts of connections (connections.h), and the handover to
 * a successor. Its user gets the requests, and responds with the functions of libmicrohttpd.
 *
 * Threads. libmicrohttpd runs one thread, which also does TLS, and sleeps while it is idle. All
 * callbacks run there, so they must not wait: suspend the connection instead. On `localhost`, a
 * second thread accepts on ::1.
 */
#ifndef STREAMIT_LIB_HTTPD_HTTPD_H
#define STREAMIT_LIB_HTTPD_HTTPD_H

#include <microhttpd.h>

#include "connections.h"
#include "head.h"
#include "host_names.h"

enum {
    HTTPD_ADDRESS_SIZE = 80,
    HTTPD_HANDOVER_MS = 1000 /* the `idle_ms` of a server that a reload replaces */
};

/* What the user of a server does. The first argument of each is httpd_conf.arg. */
struct httpd_callbacks {
    /* Optional. The first line of a request has arrived; `target` is not decoded, and includes the
     * query. @return the first value of the request's context */
    void *(*begin)(void *arg, const char *target, struct MHD_Connection *connection);
    /* This runs when the headers have arrived, for each piece of a body, again when the request is
     * complete, and whenever the connection is resumed. A response to the first call closes the
     * connection without reading the body. A response to a piece is not possible. */
    MHD_AccessHandlerCallback request;
    /* The response is sent, or the connection has ended. */
    MHD_RequestCompletedCallback completed;
};

/* What these pointers point to must outlive the server. */
struct httpd_conf {
    const char *address;
    uint16_t port;
    struct sti_option_strings host_names;
    struct tls *tls;         /* NULL: plain connections only; else TLS only */
    const char *tls_refusal; /* the whole response for a client that does not use TLS */
    struct httpd_limits limits;
    uint32_t suspended_max; /* connections that may stay suspended after they were cut */
    struct httpd_callbacks callbacks;
    void *arg;
};

/* A server, in its user's memory. The user may read the first group, and use `connections`. */
struct httpd {
    struct httpd_conf conf;
    struct httpd_names names;
    struct httpd_connections connections;
    char address[HTTPD_ADDRESS_SIZE]; /* "0.0.0.0:9090" or "[::1]:9090" */
    uint16_t port;

    const struct sti_host *host;
    struct MHD_Daemon *daemon;
    struct httpd_acceptor *acceptor; /* of ::1, if the host is localhost; else NULL */
    _Atomic unsigned active;         /* requests whose response is not sent completely */
    _Atomic unsigned open;           /* connections */
    atomic_bool handing_over;        /* the next accepted connection is the last one */
    _Atomic int released;            /* the listener, once the daemon has given it back; else -1 */
};

/* Listen, serve, and announce the address. `server` must be all zero. Only in a plugin's `start`.
 * @return STI_OK, an error of sti_host.listen, STI_E_RESOURCE_EXHAUSTED (no thread) */
[[nodiscard]] int httpd_start(struct httpd *server, const struct sti_host *host,
                              const struct httpd_conf *conf, struct sti_err *err);
/* Stop accepting, and wait until the requests in progress are answered. It may be called again.
 * @param idle_ms  how long to wait for requests that are on their way on idle connections */
void httpd_hand_over(struct httpd *server, uint32_t idle_ms, uint32_t deadline_ms);
/* Close the port and all connections, and end the threads. No connection may be suspended. */
void httpd_stop(struct httpd *server);

/* Send a response and release it. It forbids caching, and guessing the type of the content.
 * @param response  NULL if memory has run out; the connection is then closed */
enum MHD_Result httpd_send(struct httpd *server, struct MHD_Connection *connection, unsigned status,
                           struct MHD_Response *response);

/* Inside `completed`: try to send a short text on a plain connection that is being closed. */
void httpd_send_last(struct MHD_Connection *connection, const char *text, size_t len);

/* The server's own state of a connection. It is NULL if memory has run out. */
struct httpd_connection *httpd_connection_of(struct MHD_Connection *connection);
/* Read the head of a request. Its strings are valid until the request is completed. */
void httpd_head_read(struct MHD_Connection *connection, const char *method,
                     struct httpd_head *head);
/* The value of the first header with this name, or NULL. */
const char *httpd_header(struct MHD_Connection *connection, const char *name);

#endif /* STREAMIT_LIB_HTTPD_HTTPD_H */
