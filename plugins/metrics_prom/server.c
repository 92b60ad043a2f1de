/* server.c -- decides what each request of the console's port gets. */
#include "server.h"

#include <stdlib.h>
#include <string.h>

#include "console_http.h"
#include "lib/base/buffer.h"
#include "lib/base/xalloc.h"
#include "lib/httpd/httpd.h"
#include "lib/httpd/web_pages.h"
#include "pages.h"
#include "renderer.h"
#include "streamit/minmax.h"

enum { SMALL_BODY_BYTES = 64 * 1024 }; /* the limit on connections bounds these bodies */
enum { LOGIN_BYTES_MAX = 16384 };      /* as for a password in a header */

#define ACTION_HEADER "StreamIt-Action"

struct prom_server {
    const struct sti_host *host;
    struct console *console;
    unsigned flags; /* PROM_* for clients that were not authorized */
    bool remote_records, actions;
    struct httpd http;
    struct prom_renderer *renderer;
    struct resource_pool responses; /* bytes that clients have not read yet */
    struct sti_metric *requests, *errors;
};

/* Bytes of the pool `responses` that a request holds. */
struct charge {
    struct pool_account *account;
    uint64_t bytes;
};

/* An action, a login, or a request without a body, from its headers until its response is sent. */
struct request {
    struct prom_query *query;  /* NULL unless it needs the broker */
    struct prom_scrape scrape; /* all zero unless it gets /metrics */
    struct charge response, upload;
    bool is_action;   /* it has passed action_refusal */
    bool is_login;    /* or a logout: its body has a password or a token */
    bool is_answered; /* the result of its query has been handed over */
    struct buffer body;
};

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
    struct request *request = *context;
    (void)arg, (void)connection, (void)how;

    if (request == NULL) {
        return;
    }

    charge_release(&request->response);
    charge_release(&request->upload);

    /* A small body may have a password. */
    if (request->body.data != NULL) {
        explicit_bzero(request->body.data, MIN(request->body.len, SMALL_BODY_BYTES));
    }
    free(request->body.data);
    prom_shared_page_unref(request->scrape.result);
    prom_query_free(request->query);
    free(request);
    *context = NULL;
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
    sti_metric_add(server->requests, 1);

    /* 503 is also the regular response of /ready on a node that is not ready. */
    if (status >= MHD_HTTP_BAD_REQUEST && status != MHD_HTTP_SERVICE_UNAVAILABLE) {
        sti_metric_add(server->errors, 1);
    }
    if (response == NULL) {
        return MHD_NO;
    }

    (void)MHD_add_response_header(response, "Content-Security-Policy", policy);
    (void)MHD_add_response_header(response, "Cross-Origin-Resource-Policy", "same-origin");

    /* A page that has opened the console must not steer it to further searches. */
    (void)MHD_add_response_header(response, "Cross-Origin-Opener-Policy", "same-origin");
    (void)MHD_add_response_header(response, "Referrer-Policy", "no-referrer");

    return httpd_send(&server->http, connection, status, response);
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
                       httpd_connection_address(httpd_connection_of(connection)));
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
        *scrape = (struct prom_scrape){.connection = connection,
                                       .client = httpd_connection_of(connection)};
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
    if (prom_query_succeeded(request->query) && !prom_query_has_acted(request->query) &&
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

/* True if the path belongs to the data of the console. */
static bool is_query(const char *url)
{
    static const char prefix[] = "/console/";
    return strncmp(url, prefix, sizeof prefix - 1) == 0;
}

/* True if a GET needs the broker: for data of the console, or to authorize a private page. */
static bool needs_broker(const struct prom_server *server, const char *url)
{
    unsigned needs = 0;
    if (is_query(url)) {
        needs = PROM_CONSOLE;
    } else if (prom_page_is_private(url)) {
        needs = PROM_UNAUTHORIZED;
    }
    return (server->flags & needs) != 0;
}

/* True if a page of another origin makes the browser ask for data. That page cannot read the
 * response, but it can measure its time. A link may lead to everything but a query. */
static bool is_cross_site(const struct httpd_head *head, const char *url)
{
    return httpd_is_cross_origin(head) &&
           (is_query(url) || (prom_page_is_private(url) && !httpd_is_navigation(head)));
}

/* @return the name of the console's query that a POST asks for; "" for other requests */
static const char *posted_query(const struct prom_server *server, const char *method,
                                const char *url)
{
    bool is_post = (server->flags & PROM_CONSOLE) != 0 && strcmp(method, "POST") == 0;
    return is_post && is_query(url) ? strrchr(url, '/') + 1 : "";
}

/* @return NULL if the headers of a request allow an action, or else the reason */
static const char *action_refusal(const struct prom_server *server,
                                  struct MHD_Connection *connection, const struct httpd_head *head)
{
    if (!server->actions) {
        return "the console of this node is read-only: set plugins.metrics_prom.console_actions";
    }

    /* A form cannot send this header. A script of another origin needs the consent of the server
     * (CORS), which it never gives. The origin is checked too, because a proxy might give it. */
    if (httpd_header(connection, ACTION_HEADER) == NULL) {
        return "an action needs the header " ACTION_HEADER;
    }
    if (!httpd_is_same_origin(head)) {
        return "only the console's own page can make changes. A reverse proxy must pass on the "
               "headers Host, with its port, and Sec-Fetch-Site";
    }

    /* A login is no proof against DNS rebinding, because a proxy may add it. */
    if (!httpd_origin_is_safe(head, &server->http.names)) {
        return "without HTTPS, the console makes no changes under this host name: use localhost or "
               "an IP address, or add the name to plugins.metrics_prom.host_names";
    }
    return NULL;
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
                                    const struct httpd_head *head, void **context)
{
    const char *refusal = action_refusal(server, connection, head);
    if (refusal != NULL) {
        return send_error(server, connection, MHD_HTTP_FORBIDDEN, refusal);
    }

    uint64_t len = head->body_len;
    if (len == HTTPD_CHUNKED) {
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

    struct request *request = xcalloc(1, sizeof(struct request));
    request->upload = upload;
    request->is_action = true;
    *context = request;
    return MHD_YES;
}

/* Accept or refuse a login or a logout by its headers. It changes no data, so it needs no option. It
 * needs no known host name either: after DNS rebinding, a page still lacks the secret. */
static enum MHD_Result login_begin(struct prom_server *server, struct MHD_Connection *connection,
                                   const struct httpd_head *head, void **context)
{
    /* Otherwise any page could make its visitors guess passwords. See action_refusal. */
    if (httpd_header(connection, ACTION_HEADER) == NULL) {
        return send_error(server, connection, MHD_HTTP_FORBIDDEN,
                          "a login needs the header " ACTION_HEADER);
    }

    if (head->body_len == 0 || head->body_len > LOGIN_BYTES_MAX) {
        return send_error(server, connection, MHD_HTTP_BAD_REQUEST,
                          "a login needs a body with a Content-Length of 1 to 16384 bytes");
    }

    struct request *request = xcalloc(1, sizeof(struct request));
    request->is_login = true;
    *context = request;
    return MHD_YES;
}

/* Keep a piece of a body. libmicrohttpd passes no more than its Content-Length. */
static enum MHD_Result body_add(struct request *request, const char *data, size_t *len)
{
    if (!request->is_action && !request->is_login) {
        return MHD_NO;
    }

    buffer_put(&request->body, data, *len);
    *len = 0;
    return request->body.failed ? MHD_NO : MHD_YES;
}

/* See httpd_callbacks.request. */
static enum MHD_Result on_request(void *arg, struct MHD_Connection *connection, const char *url,
                                  const char *method, const char *version, const char *upload_data,
                                  size_t *upload_data_size, void **context)
{
    struct prom_server *server = arg;
    struct request *request = *context;
    (void)version;

    if (request != NULL && *upload_data_size > 0) {
        return body_add(request, upload_data, upload_data_size);
    }

    struct httpd_head head;
    httpd_head_read(connection, method, &head);
    if (request == NULL && head.refusal != NULL) {
        return send_error(server, connection, httpd_refusal_status(&head), head.refusal);
    }

    const char *posted = posted_query(server, method, url);
    if (request == NULL && console_is_action(posted)) {
        return action_begin(server, connection, &head, context);
    }
    if (request == NULL && (strcmp(posted, "login") == 0 || strcmp(posted, "logout") == 0)) {
        return login_begin(server, connection, &head, context);
    }

    /* Respond only in the second call, so that the connection can be used again. */
    if (request == NULL && head.body_len == 0) {
        *context = xcalloc(1, sizeof(struct request));
        return MHD_YES;
    }

    /* A daemon that is stopping drops a response, and may ask again. It is charged only once. */
    if (request != NULL && (request->is_answered || request->response.account != NULL)) {
        return MHD_NO;
    }

    if (is_cross_site(&head, url)) {
        char text[] = "Requests from other sites are refused. Open the console of this node.\n";
        const struct prom_page refusal = {.status = MHD_HTTP_FORBIDDEN,
                                          .content_type = "text/plain",
                                          .body = text,
                                          .len = sizeof text - 1};
        return send_page(server, connection, &refusal, MHD_RESPMEM_MUST_COPY);
    }

    /* With TLS, the browser has checked the name against the node's certificate. */
    const struct httpd_names *names = &server->http.names;
    bool foreign = server->http.conf.tls == NULL && !httpd_host_is_safe(&head, names);
    unsigned flags = server->flags | (foreign ? PROM_FOREIGN : 0);

    /* No page takes a body. Responding now avoids reading it. */
    if (request == NULL) {
        return respond(server, connection, method, url, flags | PROM_HAS_BODY);
    }

    if (request->query != NULL) {
        /* The query has ended, and has resumed the connection. */
        const char *principal = prom_query_principal(request->query);
        if (principal != NULL) {
            httpd_connection_authenticated(&server->http.connections,
                                           httpd_connection_of(connection), principal);
        }
        if (!prom_page_is_private(url) || !prom_query_succeeded(request->query)) {
            return serve_query(server, connection, request);
        }
        flags = 0; /* the client is authorized for the private page */
    } else if (request->is_action || request->is_login ||
               (head.is_read && needs_broker(server, url))) {
        bool as_local = server->remote_records && httpd_names_know(names, head.host);
        const struct prom_caller caller = {.head = &head,
                                           .foreign = foreign,
                                           .may_act = request->is_action,
                                           .as_local = as_local,
                                           .body = request->body.data,
                                           .body_len = request->body.len};

        /* A browser repeats a request whose connection closes, and would send a record twice. */
        if (request->is_action) {
            httpd_connection_expect(&server->http.connections, httpd_connection_of(connection),
                                    HTTPD_SERVER);
        }
        request->query = prom_query_start(server->console, connection, url, &caller);
        return MHD_YES;
    }

    bool allowed = (flags & (PROM_UNAUTHORIZED | PROM_FOREIGN)) == 0;
    if (allowed && head.is_read && strcmp(url, "/metrics") == 0) {
        return serve_metrics(server, connection, request);
    }
    return respond(server, connection, method, url, flags);
}

static void server_free(struct prom_server *server)
{
    prom_renderer_free(server->renderer);
    pool_unpublish(&server->responses);
    pool_fini(&server->responses);
    free(server);
}

static int listen_for_clients(struct prom_server *server, const struct prom_conf *conf,
                              struct tls *tls, struct sti_err *err)
{
    const struct sti_host *host = server->host;
    const struct httpd_conf http = {
        .address = conf->address,
        .port = (uint16_t)conf->port,
        .host_names = conf->host_names,
        .tls = tls,
        .tls_refusal = "HTTP/1.1 400 Bad Request\r\nConnection: close\r\n"
                       "Content-Type: text/plain\r\nContent-Length: 37\r\n\r\n"
                       "this port requires TLS: use https://\n",
        .limits = {.section = "metrics_prom",
                   .connections_max = (uint32_t)conf->connections_max,
                   .per_address_max = (uint32_t)conf->connections_per_address_max,
                   .stall_ms = (uint32_t)conf->timeout_ms,
                   .idle_ms = (uint32_t)conf->timeout_ms,
                   .open = host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_http_connections",
                                        NULL, "Open connections of the HTTP server."),
                   .cut =
                       host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_http_cut_total", NULL,
                                    "Connections closed because they sent no request in time, "
                                    "or to make room for others.")},
        .suspended_max = (uint32_t)(conf->connections_max + conf->queries_max) + CONSOLE_LOGINS_MAX,
        .callbacks = {.request = on_request, .completed = on_completed},
        .arg = server};

    return httpd_start(&server->http, host, &http, err);
}

int prom_server_start(struct prom_server **out, const struct sti_host *host,
                      const struct prom_conf *conf, struct console *console, struct tls *tls,
                      struct sti_err *err)
{
    struct prom_server *server = xcalloc(1, sizeof *server);

    *out = NULL;
    server->host = host;
    server->console = console;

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

    pool_init_shared(&server->responses, host,
                     &(struct pool_limits){
                         .resource = "http_answer_bytes",
                         .what = "bytes of unread HTTP responses",
                         .total_option = "metrics_prom.response_bytes_max",
                         .total = pool_total(host, POOL_HTTP_RESPONSES, conf->response_bytes_max)});
    pool_publish(&server->responses, host);

    server->renderer = prom_renderer_start(host, (uint32_t)conf->connections_max);
    if (server->renderer == NULL) {
        server_free(server);
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "no thread for /metrics could be started");
    }

    int rc = listen_for_clients(server, conf, tls, err);
    if (rc != STI_OK) {
        prom_renderer_stop(server->renderer);
        server_free(server);
        return rc;
    }

    *out = server;
    return STI_OK;
}

uint16_t prom_server_port(const struct prom_server *server)
{
    return server->http.port;
}

void prom_server_hand_over(struct prom_server *server, uint32_t deadline_ms)
{
    httpd_hand_over(&server->http, HTTPD_HANDOVER_MS, deadline_ms);
}

void prom_server_stop(struct prom_server *server)
{
    if (server != NULL) {
        prom_renderer_stop(server->renderer); /* first, because no connection may stay suspended */
        httpd_stop(&server->http);
        server_free(server);
    }
}
