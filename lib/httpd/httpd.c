/* httpd.c -- opens the port, runs libmicrohttpd on it, and hands it over. */
#include "httpd.h"

#include <arpa/inet.h>
#include <gnutls/abstract.h>
#include <netinet/tcp.h>
#include <string.h>
#include <strings.h>
#include <unistd.h>

#include "acceptor.h"
#include "lib/base/address.h"
#include "lib/base/listen.h"
#include "streamit/minmax.h"

enum {
    MEMORY_PER_CONNECTION = 32 * 1024, /* request line, headers and the head of the response */
    UNSENT_BYTES = 64 * 1024, /* in the kernel; they are charged to nobody, and outlast a cut */
    CLOSING = 64              /* connections that were cut and are not closed yet */
};

/* ---- the size of a head -------------------------------------------------------------------- */

/* libmicrohttpd has one pool for a connection. It holds the input, a list of the headers, parameters
 * and cookies, a copy of the cookies, and at last the head of the response. If that does not fit,
 * the connection is closed after the request has had its effect. So we refuse a request unless it
 * leaves room, even if the client has already sent its next one. */
enum {
    RESPONSE_HEAD_BYTES = 5 * 1024,
    READ_AHEAD_BYTES = 3 * 1024, /* beyond a head that is larger than half of the pool */
    ENTRY_BYTES = 64             /* in the list */
};

#define TOO_LARGE "the headers are larger than 24 KiB, or the cookies than 10 KiB"

/* Add what a value needs beside the input. Trailers are input that arrives later. */
static enum MHD_Result on_entry(void *arg, enum MHD_ValueKind kind, const char *name,
                                size_t name_len, const char *value, size_t value_len)
{
    bool is_cookies = kind == MHD_HEADER_KIND && name_len == 6 && strcasecmp(name, "Cookie") == 0;
    (void)value;

    *(size_t *)arg += ENTRY_BYTES;
    *(size_t *)arg += is_cookies || kind == MHD_FOOTER_KIND ? name_len + value_len : 0;
    return MHD_YES;
}

static bool leaves_room(struct MHD_Connection *connection)
{
    const enum MHD_ValueKind kinds =
        MHD_HEADER_KIND | MHD_COOKIE_KIND | MHD_GET_ARGUMENT_KIND | MHD_FOOTER_KIND;
    const union MHD_ConnectionInfo *info =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_REQUEST_HEADER_SIZE);

    size_t used = MAX(info->header_size + READ_AHEAD_BYTES, (size_t)MEMORY_PER_CONNECTION / 2);
    (void)MHD_get_connection_values_n(connection, kinds, on_entry, &used);
    return used + RESPONSE_HEAD_BYTES <= MEMORY_PER_CONNECTION;
}

/* For a request that has not even left room for its refusal. */
static void too_large_send(struct MHD_Connection *connection)
{
    static const char text[] = "HTTP/1.1 431 Request Header Fields Too Large\r\n"
                               "Connection: close\r\nContent-Type: application/json\r\n\r\n"
                               "{\"error_code\":431,\"message\":\"" TOO_LARGE "\"}\n";
    httpd_send_last(connection, text, sizeof text - 1);
}

/* ---- connections and requests -------------------------------------------------------------- */

struct httpd_connection *httpd_connection_of(struct MHD_Connection *connection)
{
    return MHD_get_connection_info(connection, MHD_CONNECTION_INFO_SOCKET_CONTEXT)->socket_context;
}

const char *httpd_header(struct MHD_Connection *connection, const char *name)
{
    return MHD_lookup_connection_value(connection, MHD_HEADER_KIND, name);
}

static void on_connection(void *arg, struct MHD_Connection *connection, void **context,
                          enum MHD_ConnectionNotificationCode what)
{
    struct httpd *server = arg;

    if (what != MHD_CONNECTION_NOTIFY_STARTED) {
        httpd_connection_close(&server->connections, *context);
        server->open--;
        return;
    }

    server->open++;

    /* On any other thread, this call races with the daemon's own use of the listener. */
    if (server->handing_over && server->released < 0) {
        server->released = MHD_quiesce_daemon(server->daemon);
    }

    int fd = MHD_get_connection_info(connection, MHD_CONNECTION_INFO_CONNECTION_FD)->connect_fd;
    const struct sockaddr *from =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_CLIENT_ADDRESS)->client_addr;
    *context = httpd_connection_open(&server->connections, fd, from);

    if (*context != NULL && server->conf.tls != NULL) {
        void *session =
            MHD_get_connection_info(connection, MHD_CONNECTION_INFO_GNUTLS_SESSION)->tls_session;
        httpd_connection_encrypt(*context, server->conf.tls, session, server->conf.tls_refusal);
    }
}

/* Report a new request to the TLS session. @return false if it must not be served */
static bool session_admits(struct MHD_Connection *connection, struct tls_session *session)
{
    const union MHD_ConnectionInfo *info =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_REQUEST_HEADER_SIZE);
    return info != NULL && tls_delivered(session, info->header_size);
}

static void *on_first_line(void *arg, const char *target, struct MHD_Connection *connection)
{
    struct httpd *server = arg;

    if (server->conf.callbacks.begin == NULL) {
        return NULL;
    }
    return server->conf.callbacks.begin(server->conf.arg, target, connection);
}

static enum MHD_Result on_request(void *arg, struct MHD_Connection *connection, const char *url,
                                  const char *method, const char *version, const char *data,
                                  size_t *len, void **context)
{
    struct httpd *server = arg;
    struct httpd_connection *client = httpd_connection_of(connection);
    if (client == NULL) {
        return MHD_NO;
    }

    bool is_new = !client->has_request;
    if (is_new) {
        client->has_request = true;
        client->is_oversized = !leaves_room(connection);
        server->active++;
    } else if (MHD_get_connection_values(connection, MHD_FOOTER_KIND, NULL, NULL) > 0 &&
               !leaves_room(connection)) {
        client->is_oversized = true;
        return MHD_NO;
    }

    if (client->tls != NULL && is_new && !session_admits(connection, client->tls)) {
        return MHD_NO;
    }
    if (client->tls != NULL && *len > 0 && !tls_delivered(client->tls, *len)) {
        return MHD_NO;
    }

    return server->conf.callbacks.request(server->conf.arg, connection, url, method, version, data,
                                          len, context);
}

static void on_completed(void *arg, struct MHD_Connection *connection, void **context,
                         enum MHD_RequestTerminationCode how)
{
    struct httpd *server = arg;
    struct httpd_connection *client = httpd_connection_of(connection);

    if (client != NULL && client->is_oversized && how == MHD_REQUEST_TERMINATED_WITH_ERROR) {
        too_large_send(connection);
    }

    server->conf.callbacks.completed(server->conf.arg, connection, context, how);
    httpd_connection_expect(&server->connections, client, HTTPD_NOTHING);

    if (client != NULL && client->has_request) {
        client->has_request = client->is_oversized = false;
        server->active--;
    }
}

enum MHD_Result httpd_send(struct httpd *server, struct MHD_Connection *connection, unsigned status,
                           struct MHD_Response *response)
{
    httpd_connection_expect(&server->connections, httpd_connection_of(connection), HTTPD_PROGRESS);
    if (response == NULL) {
        return MHD_NO;
    }

    /* The client's next request must reach the server that replaces this one. */
    if (server->handing_over) {
        (void)MHD_add_response_header(response, MHD_HTTP_HEADER_CONNECTION, "close");
    }

    if (MHD_get_response_header(response, MHD_HTTP_HEADER_CACHE_CONTROL) == NULL) {
        (void)MHD_add_response_header(response, MHD_HTTP_HEADER_CACHE_CONTROL, "no-store");
    }
    (void)MHD_add_response_header(response, "X-Content-Type-Options", "nosniff");

    enum MHD_Result result = MHD_queue_response(connection, status, response);
    MHD_destroy_response(response);
    return result;
}

void httpd_send_last(struct MHD_Connection *connection, const char *text, size_t len)
{
    const struct httpd_connection *client = httpd_connection_of(connection);

    /* A TLS session fails when its input ends, and can send nothing afterwards. */
    if (client->tls == NULL) {
        (void)send(client->fd, text, len, MSG_DONTWAIT | MSG_NOSIGNAL);
    }
}

/* ---- lifecycle ----------------------------------------------------------------------------- */

/* Format the address that a socket is bound to: "0.0.0.0:9090" or "[::1]:9090".
 * @return true if it is a loopback address */
static bool address_show(int fd, const char *configured, char out[HTTPD_ADDRESS_SIZE],
                         uint16_t *port)
{
    union listen_address bound;
    socklen_t len = sizeof bound;

    memset(&bound, 0, sizeof bound);
    (void)getsockname(fd, &bound.any, &len);
    *port = ntohs(bound.v4.sin_port); /* at the same place in both families */

    /* As on the other ports, a wildcard is shown as it was configured. */
    if (address_is_wildcard(configured)) {
        address_format(out, HTTPD_ADDRESS_SIZE, configured, *port);
    } else {
        httpd_peer_format(&bound.any, out);
    }

    return httpd_is_loopback(&bound.any);
}

/* libmicrohttpd does not start without a source of certificates. This one fails every handshake;
 * httpd_connection_encrypt replaces it by the files that are in use at that time. */
static int no_certificate(gnutls_session_t, const gnutls_datum_t *, int,
                          const gnutls_pk_algorithm_t *, int, gnutls_pcert_st **, unsigned *,
                          gnutls_privkey_t *)
{
    return -1;
}

/* @return false if it has failed; `fd` then still belongs to the caller */
static bool daemon_start(struct httpd *server, int fd)
{
    const struct httpd_conf *conf = &server->conf;
    unsigned limit = conf->limits.connections_max + conf->suspended_max + CLOSING;

    /* With epoll, libmicrohttpd spins while a handshake waits for the client. */
    unsigned flags = MHD_USE_EPOLL_INTERNAL_THREAD;
    if (conf->tls != NULL) {
        flags = MHD_USE_POLL_INTERNAL_THREAD | MHD_USE_TLS;
    }

    /* Without TLS, the list of options ends before the certificate callback. */
    server->daemon = MHD_start_daemon(
        flags | MHD_ALLOW_SUSPEND_RESUME, 0, NULL, NULL, on_request, server,
        MHD_OPTION_LISTEN_SOCKET, fd, MHD_OPTION_CONNECTION_LIMIT, limit,
        MHD_OPTION_NOTIFY_CONNECTION, on_connection, server, MHD_OPTION_URI_LOG_CALLBACK,
        on_first_line, server, MHD_OPTION_NOTIFY_COMPLETED, on_completed, server,
        MHD_OPTION_CONNECTION_MEMORY_LIMIT, (size_t)MEMORY_PER_CONNECTION,
        conf->tls == NULL ? MHD_OPTION_END : MHD_OPTION_HTTPS_CERT_CALLBACK, no_certificate,
        MHD_OPTION_END);
    return server->daemon != NULL;
}

/* Start the threads. The sockets are given. @return false if a thread is missing */
static bool threads_start(struct httpd *server, const int fds[LISTEN_SOCKETS_MAX])
{
    if (!daemon_start(server, fds[0])) {
        for (int i = 0; i < LISTEN_SOCKETS_MAX && fds[i] >= 0; i++) {
            (void)close(fds[i]);
        }
        return false;
    }

    if (fds[1] < 0) {
        return true;
    }
    server->acceptor = httpd_acceptor_start(server->daemon, fds[1]);
    return server->acceptor != NULL;
}

int httpd_start(struct httpd *server, const struct sti_host *host, const struct httpd_conf *conf,
                struct sti_err *err)
{
    const int unsent = UNSENT_BYTES;
    int fds[LISTEN_SOCKETS_MAX];

    int rc = listen_dual_stack(host->listen, host->ctx, conf->address, conf->port, fds, err);
    if (rc != STI_OK) {
        return rc;
    }

    for (int i = 0; i < LISTEN_SOCKETS_MAX && fds[i] >= 0; i++) { /* connections inherit this */
        (void)setsockopt(fds[i], IPPROTO_TCP, TCP_NOTSENT_LOWAT, &unsent, sizeof unsent);
    }

    server->host = host;
    server->conf = *conf;
    server->released = -1;
    server->names = (struct httpd_names){
        .address = conf->address,
        .more = conf->host_names,
        .loopback = address_show(fds[0], conf->address, server->address, &server->port)};
    (void)gethostname(server->names.machine, sizeof server->names.machine - 1);
    httpd_connections_init(&server->connections, host, &conf->limits);

    if (!threads_start(server, fds)) {
        httpd_stop(server);
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "no HTTP server on %s could be started",
                           server->address);
    }

    host->announce(host->ctx, server->address);
    return STI_OK;
}

/* Give the daemon a connection that has already ended, so that its thread runs on_connection. */
static void daemon_wake(struct httpd *server)
{
    const struct sockaddr_in from = {.sin_family = AF_INET,
                                     .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    int pair[2];

    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, pair) == 0) {
        (void)close(pair[0]);
        (void)MHD_add_connection(server->daemon, pair[1], (const struct sockaddr *)&from,
                                 sizeof from);
    }
}

void httpd_hand_over(struct httpd *server, uint32_t idle_ms, uint32_t deadline_ms)
{
    uint64_t began_us = sti_now_us(server->host);

    httpd_acceptor_stop(server->acceptor);
    server->acceptor = NULL;

    server->handing_over = true;
    daemon_wake(server);

    for (uint64_t ms = 0; ms < deadline_ms; ms = (sti_now_us(server->host) - began_us) / 1000) {
        bool all_closed = server->released >= 0 && server->open == 0;
        if (server->active == 0 && (all_closed || ms >= idle_ms)) {
            return;
        }
        (void)usleep(1000);
    }
}

void httpd_stop(struct httpd *server)
{
    httpd_acceptor_stop(server->acceptor);
    if (server->daemon != NULL) {
        MHD_stop_daemon(server->daemon);
    }

    /* The daemon closes the listener only if it has not given it back. */
    if (server->released >= 0) {
        (void)close(server->released);
    }
    httpd_connections_fini(&server->connections);
}

static enum MHD_Result on_header(void *head, enum MHD_ValueKind kind, const char *name,
                                 const char *value)
{
    (void)kind;
    httpd_head_add(head, name, value == NULL ? "" : value);
    return MHD_YES;
}

void httpd_head_read(struct MHD_Connection *connection, const char *method, struct httpd_head *head)
{
    const struct sockaddr *from =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_CLIENT_ADDRESS)->client_addr;

    *head =
        (struct httpd_head){.is_read = strcmp(method, "GET") == 0 || strcmp(method, "HEAD") == 0,
                            .is_local = httpd_is_loopback(from)};
    (void)MHD_get_connection_values(connection, MHD_HEADER_KIND, on_header, head);

    if (httpd_connection_of(connection)->is_oversized) {
        head->refusal = TOO_LARGE;
        head->is_too_large = true;
    }
}
