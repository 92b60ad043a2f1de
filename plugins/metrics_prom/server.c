/* server.c -- opens the listener, and serves requests with libmicrohttpd. */
#include "server.h"

#include <arpa/inet.h>
#include <microhttpd.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/param.h>
#include <sys/socket.h>
#include <unistd.h>

#include "acceptor.h"
#include "connections.h"
#include "console_http.h"
#include "host_names.h"
#include "lib/base/address.h"
#include "lib/base/buffer.h"
#include "lib/base/listen.h"
#include "lib/base/xalloc.h"
#include "pages.h"
#include "renderer.h"

enum {
    MEMORY_PER_CONNECTION = 16 * 1024, /* request line, headers and the head of the response */
    UNSENT_BYTES = 64 * 1024, /* in the kernel; they are charged to nobody, and outlast a cut */
    STACK_BYTES = 256 * 1024,
    CLOSING = 64,            /* connections that were cut and are not closed yet */
    IDLE_HANDOVER_MS = 1000, /* how long a replaced server waits for a request on its connections */
    SMALL_BODY_BYTES = 64 * 1024, /* the limit on connections bounds these bodies */
    ADDRESS_LEN = 80
};

#define ACTION_HEADER "StreamIt-Action"

struct prom_server {
    struct sti_collector collector; /* first */
    struct sti_metric *connections;
    const struct sti_host *host;
    struct console *console;
    unsigned flags; /* PROM_* for clients that were not authorized */
    bool remote_records, actions;
    struct prom_names names;
    struct MHD_Daemon *daemon;
    struct prom_acceptor *acceptor; /* of ::1, if the host is localhost; else NULL */
    struct tls *tls;                /* NULL: without TLS */
    struct prom_connections all;
    struct prom_renderer *renderer;
    struct resource_pool responses; /* bytes that clients have not read yet */
    struct sti_metric *requests, *errors;
    uint16_t port;
    _Atomic unsigned active;  /* requests whose response is not sent completely */
    atomic_bool handing_over; /* the next accepted connection is the last one */
    _Atomic unsigned open;    /* connections */
    _Atomic int released;     /* the listener, once the daemon has given it back; else -1 */
};

/* Bytes of the pool `responses` that a request holds. */
struct charge {
    struct pool_account *account;
    uint64_t bytes;
};

/* An action, or a request without a body, from its headers until its response is sent. */
struct request {
    struct prom_query *query;  /* NULL unless it needs the broker */
    struct prom_scrape scrape; /* all zero unless it gets /metrics */
    struct charge response, upload;
    bool is_action;   /* it has passed action_refusal */
    bool is_answered; /* the result of its query has been handed over */
    struct buffer body;
};

/* Format the address that a socket is bound to: "0.0.0.0:9090" or "[::1]:9090".
 * @return true if it is a loopback address */
static bool address_show(int fd, const char *configured, char out[ADDRESS_LEN], uint16_t *port)
{
    union listen_address bound;
    socklen_t len = sizeof bound;

    memset(&bound, 0, sizeof bound);
    (void)getsockname(fd, &bound.any, &len);
    *port = ntohs(bound.v4.sin_port); /* at the same place in both families */

    /* As on the other ports, a wildcard is shown as it was configured. */
    if (address_is_wildcard(configured)) {
        address_format(out, ADDRESS_LEN, configured, *port);
    } else {
        prom_peer_format(&bound.any, out);
    }

    return prom_is_loopback(&bound.any);
}

/* ---- connections --------------------------------------------------------------------------- */

static void on_connection(void *arg, struct MHD_Connection *connection, void **context,
                          enum MHD_ConnectionNotificationCode what)
{
    struct prom_server *server = arg;

    if (what != MHD_CONNECTION_NOTIFY_STARTED) {
        prom_connection_close(&server->all, *context);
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
    *context = prom_connection_open(&server->all, fd, from);

    if (*context != NULL && server->tls != NULL) {
        void *session =
            MHD_get_connection_info(connection, MHD_CONNECTION_INFO_GNUTLS_SESSION)->tls_session;
        prom_connection_encrypt(*context, server->tls, session);
    }
}

static struct prom_connection *client_of(struct MHD_Connection *connection)
{
    return MHD_get_connection_info(connection, MHD_CONNECTION_INFO_SOCKET_CONTEXT)->socket_context;
}

/* Report a new request to the TLS session. @return false if it must not be served */
static bool session_admits(struct MHD_Connection *connection)
{
    struct tls_session *session = prom_connection_tls(client_of(connection));
    const union MHD_ConnectionInfo *info =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_REQUEST_HEADER_SIZE);
    return session != NULL && info != NULL && tls_delivered(session, info->header_size);
}

static void charge_release(const struct charge *charge)
{
    if (charge->bytes > 0) {
        pool_give(charge->account, charge->bytes);
    }
    pool_close(charge->account);
}

static void on_completed(void *arg, struct MHD_Connection *connection, void **context,
                         enum MHD_RequestTerminationCode how)
{
    struct prom_server *server = arg;
    struct request *request = *context;
    (void)how;

    prom_connection_progress(&server->all, client_of(connection));
    if (request == NULL) {
        return;
    }

    charge_release(&request->response);
    charge_release(&request->upload);
    free(request->body.data);
    prom_shared_page_unref(request->scrape.result);
    prom_query_free(request->query);
    free(request);
    *context = NULL;
    server->active--;
}

/* ---- requests ------------------------------------------------------------------------------ */

/* The Content-Security-Policy: load only from this server, and forbid embedding in a frame. */
static const char policy[] =
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/* Send a response and release it. NULL means that memory has run out. */
static enum MHD_Result send_response(struct prom_server *server, struct MHD_Connection *connection,
                                     unsigned status, struct MHD_Response *response)
{
    prom_connection_progress(&server->all, client_of(connection));
    sti_metric_add(server->requests, 1);

    /* 503 is also the regular response of /ready on a node that is not ready. */
    if (status >= MHD_HTTP_BAD_REQUEST && status != MHD_HTTP_SERVICE_UNAVAILABLE) {
        sti_metric_add(server->errors, 1);
    }
    if (response == NULL) {
        return MHD_NO;
    }

    /* The client's next request must reach the server that replaces this one. */
    if (server->handing_over) {
        (void)MHD_add_response_header(response, MHD_HTTP_HEADER_CONNECTION, "close");
    }

    (void)MHD_add_response_header(response, MHD_HTTP_HEADER_CACHE_CONTROL, "no-store");
    (void)MHD_add_response_header(response, "Content-Security-Policy", policy);
    (void)MHD_add_response_header(response, "X-Content-Type-Options", "nosniff");
    (void)MHD_add_response_header(response, "Cross-Origin-Resource-Policy", "same-origin");

    /* A page that has opened the console must not steer it to further searches. */
    (void)MHD_add_response_header(response, "Cross-Origin-Opener-Policy", "same-origin");
    (void)MHD_add_response_header(response, "Referrer-Policy", "no-referrer");

    enum MHD_Result result = MHD_queue_response(connection, status, response);
    MHD_destroy_response(response);
    return result;
}

static enum MHD_Result send_page(struct prom_server *server, struct MHD_Connection *connection,
                                 const struct prom_page *page, enum MHD_ResponseMemoryMode mode)
{
    struct MHD_Response *response = MHD_create_response_from_buffer(page->len, page->body, mode);
    if (response != NULL) {
        (void)MHD_add_response_header(response, MHD_HTTP_HEADER_CONTENT_TYPE, page->content_type);
    }
    if (response != NULL && page->allow != NULL) {
        (void)MHD_add_response_header(response, MHD_HTTP_HEADER_ALLOW, page->allow);
    }
    return send_response(server, connection, page->status, response);
}

/* Respond with a page that is small and quick to build. */
static enum MHD_Result respond(struct prom_server *server, struct MHD_Connection *connection,
                               const char *method, const char *url, unsigned flags)
{
    struct prom_page page;
    prom_page_make(&page, server->host, method, url, flags);
    enum MHD_Result result = send_page(server, connection, &page, MHD_RESPMEM_MUST_COPY);
    free(page.body);
    return result;
}

/* A charge is capped, so that a message that is larger than the limit can still pass.
 * @return STI_OK, STI_E_THROTTLED, STI_E_NO_MEMORY */
static int charge_take(struct prom_server *server, struct charge *charge, const char *client_key,
                       uint64_t len, struct sti_err *err)
{
    const struct pool_limits *limits = &server->responses.limits;

    charge->account = pool_open(&server->responses, client_key);
    if (charge->account == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    uint64_t amount = MIN(len, MIN(limits->per_client, limits->total / 2));
    enum pool_verdict verdict = pool_take(charge->account, amount);
    if (verdict != POOL_OK) {
        return pool_refusal(charge->account, verdict, STI_E_THROTTLED, err);
    }

    charge->bytes = amount;
    return STI_OK;
}

/* Charge a response to its client until it is sent. @return as charge_take */
static int charge(struct prom_server *server, struct MHD_Connection *connection,
                  struct request *request, size_t len, struct sti_err *err)
{
    char client_key[CLIENT_NAME_SIZE];

    if (request->query != NULL) {
        prom_query_client(request->query, client_key);
    } else {
        (void)snprintf(client_key, sizeof client_key, "%s",
                       prom_connection_address(client_of(connection)));
    }
    return charge_take(server, &request->response, client_key, len, err);
}

/* Queue a request for /metrics, and respond when it is resumed. */
static enum MHD_Result serve_metrics(struct prom_server *server, struct MHD_Connection *connection,
                                     struct request *request)
{
    struct prom_scrape *scrape = &request->scrape;
    struct sti_err err = {0};

    if (scrape->connection == NULL) {
        *scrape = (struct prom_scrape){.connection = connection, .client = client_of(connection)};
        return prom_renderer_add(server->renderer, scrape) ? MHD_YES : MHD_NO;
    }

    if (scrape->result == NULL) {
        return MHD_NO;
    }

    /* The page needs no copy: the request keeps its reference until on_completed. */
    if (charge(server, connection, request, scrape->result->page.len, &err) == STI_OK) {
        return send_page(server, connection, &scrape->result->page, MHD_RESPMEM_PERSISTENT);
    }

    /* Release the page now, because nobody is charged for it while the refusal is unread. */
    prom_shared_page_unref(scrape->result);
    scrape->result = NULL;
    const struct prom_page refusal = {.status = MHD_HTTP_SERVICE_UNAVAILABLE,
                                      .content_type = "text/plain",
                                      .body = err.msg,
                                      .len = strlen(err.msg)};
    return send_page(server, connection, &refusal, MHD_RESPMEM_MUST_COPY);
}

static enum MHD_Result serve_query(struct prom_server *server, struct MHD_Connection *connection,
                                   struct request *request)
{
    struct sti_err err = {0};
    unsigned status;

    /* An action has taken effect, so its result must not become a refusal. The limit on rows keeps
     * it small. */
    if (prom_query_succeeded(request->query) && !request->is_action &&
        charge(server, connection, request, prom_query_size(request->query), &err) != STI_OK) {
        prom_query_refuse(request->query, &err);
    }

    request->is_answered = true;
    struct MHD_Response *response = prom_query_response(request->query, &status);

    /* The page shows its buttons when it sees this header. */
    if (response != NULL && server->actions && prom_query_is_trusted(request->query)) {
        (void)MHD_add_response_header(response, ACTION_HEADER, "allowed");
    }
    return send_response(server, connection, status, response);
}

static bool is_read(const char *method)
{
    return strcmp(method, "GET") == 0 || strcmp(method, "HEAD") == 0;
}

/* True if the path belongs to the data of the console. */
static bool is_query(const char *url)
{
    static const char prefix[] = "/console/";
    return strncmp(url, prefix, sizeof prefix - 1) == 0;
}

/* True if the request needs the broker: for data of the console, or to authorize a private page. */
static bool needs_broker(const struct prom_server *server, const char *method, const char *url)
{
    unsigned needs = 0;
    if (is_query(url)) {
        needs = PROM_CONSOLE;
    } else if (prom_page_is_private(url)) {
        needs = PROM_UNAUTHORIZED;
    }
    return (server->flags & needs) != 0 && is_read(method);
}

/* What the headers of a request tell about its sender. */
struct sender {
    const char *host;
    unsigned host_count;
    bool browser;
};

static enum MHD_Result on_header(void *arg, enum MHD_ValueKind kind, const char *key,
                                 const char *value)
{
    struct sender *sender = arg;
    (void)kind;

    if (strcasecmp(key, MHD_HTTP_HEADER_HOST) == 0) {
        /* Several Host headers are ambiguous, and count as none. */
        sender->host_count++;
        sender->host = sender->host_count == 1 ? value : NULL;
    }

    bool is_agent = strcasecmp(key, MHD_HTTP_HEADER_USER_AGENT) == 0 && value != NULL;
    bool names_browser = is_agent && strncmp(value, "Mozilla/", strlen("Mozilla/")) == 0;
    if (names_browser || strcasecmp(key, MHD_HTTP_HEADER_ACCEPT_LANGUAGE) == 0 ||
        strcasecmp(key, MHD_HTTP_HEADER_REFERER) == 0) {
        sender->browser = true;
    }
    return MHD_YES;
}

/* True if the request may come from a foreign web page. With TLS, the browser has checked the name
 * against the node's certificate. */
static bool is_foreign(const struct prom_server *server, struct MHD_Connection *connection)
{
    struct sender sender = {0};
    const struct sockaddr *from =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_CLIENT_ADDRESS)->client_addr;

    (void)MHD_get_connection_values(connection, MHD_HEADER_KIND, on_header, &sender);
    if (server->tls != NULL) {
        return false;
    }

    bool remote_program = !sender.browser && !prom_is_loopback(from);
    return !prom_names_accept(&server->names, sender.host, remote_program);
}

/* True if the option remote_records applies to a request. Records need one of the names that a port
 * on 127.0.0.1 accepts, so their protection does not depend on recognizing a browser. */
static bool counts_as_local(const struct prom_server *server, struct MHD_Connection *connection)
{
    struct sender sender = {0};
    struct prom_names strict = server->names;
    strict.loopback = true;
    (void)MHD_get_connection_values(connection, MHD_HEADER_KIND, on_header, &sender);
    return server->remote_records && prom_names_accept(&strict, sender.host, false);
}

/* True if a page of another origin makes the browser ask for data. That page cannot read the
 * response, but it can measure its time. Another port of this host ("same-site") is another origin
 * too. A link may lead to everything but a query. */
static bool is_cross_site(struct MHD_Connection *connection, const char *url)
{
    const char *site = prom_header(connection, "Sec-Fetch-Site");
    const char *mode = prom_header(connection, "Sec-Fetch-Mode");

    /* Programs do not send the header. "none" means that the user has entered the address. */
    if (site == NULL || strcmp(site, "same-origin") == 0 || strcmp(site, "none") == 0) {
        return false;
    }

    bool link = mode != NULL && strcmp(mode, "navigate") == 0;
    return is_query(url) || (prom_page_is_private(url) && !link);
}

static bool has_body(struct MHD_Connection *connection)
{
    const char *len = prom_header(connection, MHD_HTTP_HEADER_CONTENT_LENGTH);
    return (len != NULL && strcmp(len, "0") != 0) ||
           prom_header(connection, MHD_HTTP_HEADER_TRANSFER_ENCODING) != NULL;
}

static struct request *request_new(struct prom_server *server)
{
    server->active++;
    return xcalloc(1, sizeof(struct request));
}

static bool is_action(const struct prom_server *server, const char *method, const char *url)
{
    return (server->flags & PROM_CONSOLE) != 0 && strcmp(method, "POST") == 0 && is_query(url) &&
           console_is_action(strrchr(url, '/') + 1);
}

/* @return NULL if the headers of a request allow an action, or else the reason */
static const char *action_refusal(const struct prom_server *server,
                                  struct MHD_Connection *connection)
{
    if (!server->actions) {
        return "the console of this node is read-only: set plugins.metrics_prom.console_actions";
    }

    /* A form cannot send this header. A script of another origin needs the consent of the server
     * (CORS), which it never gives. The origin is checked too, because a proxy might give it. */
    if (prom_header(connection, ACTION_HEADER) == NULL) {
        return "an action needs the header " ACTION_HEADER;
    }
    return prom_origin_refusal(&server->names, prom_header(connection, MHD_HTTP_HEADER_HOST),
                               prom_header(connection, "Origin"),
                               prom_header(connection, "Sec-Fetch-Site"));
}

static enum MHD_Result send_error(struct prom_server *server, struct MHD_Connection *connection,
                                  unsigned status, const char *text)
{
    char *body = xcheck(console_dump(json_pack("{s:o}", "error", console_text(text))));
    const struct prom_page page = {
        .status = status, .content_type = "application/json", .body = body, .len = strlen(body)};

    enum MHD_Result result = send_page(server, connection, &page, MHD_RESPMEM_MUST_COPY);
    free(body);
    return result;
}

/* Accept or refuse an action by its headers, before its body is read. */
static enum MHD_Result action_begin(struct prom_server *server, struct MHD_Connection *connection,
                                    void **context)
{
    const char *refusal = action_refusal(server, connection);
    if (refusal != NULL) {
        return send_error(server, connection, MHD_HTTP_FORBIDDEN, refusal);
    }

    const char *length = prom_header(connection, MHD_HTTP_HEADER_CONTENT_LENGTH);
    uint64_t len = length == NULL ? 0 : strtoull(length, NULL, 10);
    if (prom_header(connection, MHD_HTTP_HEADER_TRANSFER_ENCODING) != NULL) {
        return send_error(server, connection, MHD_HTTP_LENGTH_REQUIRED,
                          "the body of an action needs the header Content-Length");
    }
    if (len > CONSOLE_RECORD_MAX) {
        return send_error(server, connection, MHD_HTTP_CONTENT_TOO_LARGE,
                          "the console sends records of at most 16 MiB");
    }

    /* The sender has not authenticated yet. So all large bodies together count as one client, and
     * cannot take the memory that scrapes need. */
    struct charge upload = {0};
    struct sti_err err = {0};
    if (len > SMALL_BODY_BYTES && charge_take(server, &upload, "uploads", len, &err) != STI_OK) {
        charge_release(&upload);
        return send_error(server, connection, MHD_HTTP_SERVICE_UNAVAILABLE, err.msg);
    }

    struct request *request = request_new(server);
    request->upload = upload;
    request->is_action = true;
    *context = request;
    return MHD_YES;
}

/* Keep a piece of an action's body. libmicrohttpd passes no more than its Content-Length. */
static enum MHD_Result body_add(struct MHD_Connection *connection, struct request *request,
                                const char *data, size_t *len)
{
    struct tls_session *session = prom_connection_tls(client_of(connection));
    if (!request->is_action || (session != NULL && !tls_delivered(session, *len))) {
        return MHD_NO;
    }

    buffer_put(&request->body, data, *len);
    *len = 0;
    return request->body.failed ? MHD_NO : MHD_YES;
}

/* libmicrohttpd calls this when the headers have arrived, for each piece of a body, again when the
 * request is complete, and whenever the connection is resumed. A response to the first call closes
 * the connection without reading the body. A later response keeps the connection open. */
static enum MHD_Result on_request(void *arg, struct MHD_Connection *connection, const char *url,
                                  const char *method, const char *version, const char *upload_data,
                                  size_t *upload_data_size, void **context)
{
    struct prom_server *server = arg;
    struct request *request = *context;
    (void)version;

    if (request == NULL && server->tls != NULL && !session_admits(connection)) {
        return MHD_NO;
    }

    if (request == NULL && is_action(server, method, url)) {
        return action_begin(server, connection, context);
    }
    if (request != NULL && *upload_data_size > 0) {
        return body_add(connection, request, upload_data, upload_data_size);
    }

    /* Respond only in the second call, so that the connection can be used again. */
    if (request == NULL && !has_body(connection)) {
        *context = request_new(server);
        return MHD_YES;
    }

    /* A daemon that is stopping drops a response, and may ask again. It is charged only once. */
    if (request != NULL && (request->is_answered || request->response.account != NULL)) {
        return MHD_NO;
    }

    if (is_cross_site(connection, url)) {
        char text[] = "Requests from other sites are refused. Open the console of this node.\n";
        const struct prom_page refusal = {.status = MHD_HTTP_FORBIDDEN,
                                          .content_type = "text/plain",
                                          .body = text,
                                          .len = sizeof text - 1};
        return send_page(server, connection, &refusal, MHD_RESPMEM_MUST_COPY);
    }

    bool foreign = is_foreign(server, connection);
    unsigned flags = server->flags | (foreign ? PROM_FOREIGN : 0);

    /* No page takes a body. Responding now avoids reading it. */
    if (request == NULL) {
        return respond(server, connection, method, url, flags | PROM_HAS_BODY);
    }

    if (request->query != NULL) {
        /* The query has ended, and has resumed the connection. */
        const char *principal = prom_query_principal(request->query);
        if (principal != NULL) {
            prom_connection_authenticated(&server->all, client_of(connection), principal);
        }
        if (!prom_page_is_private(url) || !prom_query_succeeded(request->query)) {
            return serve_query(server, connection, request);
        }
        flags = 0; /* the client is authorized for the private page */
    } else if (request->is_action || needs_broker(server, method, url)) {
        const struct prom_caller caller = {.foreign = foreign,
                                           .may_act = request->is_action,
                                           .as_local = counts_as_local(server, connection),
                                           .body = request->body.data,
                                           .body_len = request->body.len};

        /* A browser repeats a request whose connection closes, and would send a record twice. */
        if (request->is_action) {
            prom_connection_hold(&server->all, client_of(connection));
        }
        request->query = prom_query_start(server->console, connection, url, &caller);
        return MHD_YES;
    }

    bool allowed = (flags & (PROM_UNAUTHORIZED | PROM_FOREIGN)) == 0;
    if (allowed && is_read(method) && strcmp(url, "/metrics") == 0) {
        return serve_metrics(server, connection, request);
    }
    return respond(server, connection, method, url, flags);
}

static void collect(struct sti_collector *collector, const struct sti_metrics_visitor *visitor,
                    void *arg)
{
    struct prom_server *server = (struct prom_server *)(void *)collector;
    const union MHD_DaemonInfo *info =
        MHD_get_daemon_info(server->daemon, MHD_DAEMON_INFO_CURRENT_CONNECTIONS);
    (void)visitor;
    (void)arg;

    if (info != NULL) {
        sti_metric_set(server->connections, info->num_connections);
    }
}

/* Register the collector. Hosts before 0.2 have no collectors, and the gauge then stays 0. */
static void collector_join(struct prom_server *server)
{
    const struct sti_host *host = server->host;
    server->connections = host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_http_connections",
                                       NULL, "Open connections of the HTTP server.");
    server->collector.collect = collect;
    host->collector_add(host->ctx, &server->collector);
}

/* libmicrohttpd does not start without a source of certificates. This one fails every handshake;
 * prom_connection_encrypt replaces it by the files that are in use at that time. */
static int no_certificate(void)
{
    return -1;
}

/* Start the renderer and the daemon.
 * @return false if one is missing; `fd` then still belongs to the caller */
static bool daemon_start(struct prom_server *server, const struct prom_conf *conf, int fd)
{
    /* With epoll, libmicrohttpd spins while a handshake waits for the client. */
    unsigned flags = MHD_USE_EPOLL_INTERNAL_THREAD;
    if (server->tls != NULL) {
        flags = MHD_USE_POLL_INTERNAL_THREAD | MHD_USE_TLS;
    }

    /* A connection that was cut stays open while the renderer or console has it. */
    unsigned limit =
        (unsigned)(2 * conf->connections_max + conf->queries_max) + CONSOLE_LOGINS_MAX + CLOSING;

    server->renderer = prom_renderer_start(server->host, (uint32_t)conf->connections_max);
    if (server->renderer == NULL) {
        return false;
    }

    /* Without TLS, the list of options ends before the certificate callback. */
    server->daemon = MHD_start_daemon(
        flags | MHD_ALLOW_SUSPEND_RESUME, 0, NULL, NULL, on_request, server,
        MHD_OPTION_LISTEN_SOCKET, fd, MHD_OPTION_CONNECTION_LIMIT, limit,
        MHD_OPTION_NOTIFY_CONNECTION, on_connection, server, MHD_OPTION_NOTIFY_COMPLETED,
        on_completed, server, MHD_OPTION_CONNECTION_MEMORY_LIMIT, (size_t)MEMORY_PER_CONNECTION,
        MHD_OPTION_THREAD_STACK_SIZE, (size_t)STACK_BYTES,
        server->tls == NULL ? MHD_OPTION_END : MHD_OPTION_HTTPS_CERT_CALLBACK, no_certificate,
        MHD_OPTION_END);
    return server->daemon != NULL;
}

/* Start the threads. The sockets are given. @return false if a thread is missing */
static bool threads_start(struct prom_server *server, const struct prom_conf *conf,
                          const int fds[LISTEN_SOCKETS_MAX])
{
    if (!daemon_start(server, conf, fds[0])) {
        for (int i = 0; i < LISTEN_SOCKETS_MAX && fds[i] >= 0; i++) {
            (void)close(fds[i]);
        }
        return false;
    }

    if (fds[1] < 0) {
        return true;
    }
    server->acceptor = prom_acceptor_start(server->daemon, fds[1]);
    return server->acceptor != NULL;
}

/* End the threads that have started, and free the server. */
static void server_free(struct prom_server *server)
{
    prom_acceptor_stop(server->acceptor);
    prom_renderer_stop(server->renderer); /* before the daemon: no connection may stay suspended */
    if (server->daemon != NULL) {
        MHD_stop_daemon(server->daemon);
    }

    /* The daemon closes the listener only if it has not given it back. */
    if (server->released >= 0) {
        (void)close(server->released);
    }

    prom_renderer_free(server->renderer);
    prom_connections_fini(&server->all);
    pool_unpublish(&server->responses);
    pool_fini(&server->responses);
    free(server);
}

int prom_server_start(struct prom_server **out, const struct sti_host *host,
                      const struct prom_conf *conf, struct console *console, struct tls *tls,
                      struct sti_err *err)
{
    char address[ADDRESS_LEN];
    const int unsent = UNSENT_BYTES;
    int fds[LISTEN_SOCKETS_MAX];

    *out = NULL;
    struct prom_server *server = xcalloc(1, sizeof *server);

    int rc =
        listen_dual_stack(host->listen, host->ctx, conf->address, (uint16_t)conf->port, fds, err);
    if (rc != STI_OK) {
        free(server);
        return rc;
    }

    for (int i = 0; i < LISTEN_SOCKETS_MAX && fds[i] >= 0; i++) { /* connections inherit this */
        (void)setsockopt(fds[i], IPPROTO_TCP, TCP_NOTSENT_LOWAT, &unsent, sizeof unsent);
    }

    server->host = host;
    server->released = -1;
    server->console = console;
    server->tls = tls;

    if (console != NULL) {
        if (conf->console) {
            server->flags |= PROM_CONSOLE;
        }
        if (console_authenticates(console)) {
            server->flags |= PROM_UNAUTHORIZED;
        }
        server->actions = conf->console && conf->console_actions;
        server->remote_records = conf->remote_records && !console_authenticates(console);
    }

    server->requests = host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_http_requests_total",
                                    NULL, "Requests answered by the HTTP server.");
    server->errors = host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_http_errors_total", NULL,
                                  "Requests answered with an error.");

    server->names = (struct prom_names){
        .address = conf->address,
        .more = conf->host_names,
        .loopback = address_show(fds[0], conf->address, address, &server->port)};
    (void)gethostname(server->names.machine, sizeof server->names.machine - 1);

    prom_connections_init(&server->all, host, conf);
    pool_init_shared(&server->responses, host,
                     &(struct pool_limits){
                         .resource = "http_answer_bytes",
                         .what = "bytes of unread HTTP responses",
                         .total_option = "metrics_prom.response_bytes_max",
                         .total = pool_total(host, POOL_HTTP_RESPONSES, conf->response_bytes_max)});
    pool_publish(&server->responses, host);

    if (!threads_start(server, conf, fds)) {
        server_free(server);
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "no HTTP server on %s could be started",
                           address);
    }

    collector_join(server);
    host->announce(host->ctx, address);
    *out = server;
    return STI_OK;
}

uint16_t prom_server_port(const struct prom_server *server)
{
    return server->port;
}

/* Give the daemon a connection that has already ended, so that its thread runs on_connection. */
static void daemon_wake(struct prom_server *server)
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

void prom_server_hand_over(struct prom_server *server, uint32_t deadline_ms)
{
    uint64_t began_us = sti_now_us(server->host);

    prom_acceptor_stop(server->acceptor);
    server->acceptor = NULL;

    server->handing_over = true;
    daemon_wake(server);

    for (uint64_t ms = 0; ms < deadline_ms; ms = (sti_now_us(server->host) - began_us) / 1000) {
        /* A request may be on its way on an idle connection, so those get some time too. */
        bool accepts = server->released < 0;
        if (server->active == 0) {
            bool all_closed = !accepts && server->open == 0;
            if (all_closed || ms >= IDLE_HANDOVER_MS) {
                return;
            }
        }
        (void)usleep(1000);
    }
}

void prom_server_stop(struct prom_server *server)
{
    if (server != NULL) {
        /* The collector uses the daemon, so it goes first. */
        server->host->collector_remove(server->host->ctx, &server->collector);
        server_free(server);
    }
}
