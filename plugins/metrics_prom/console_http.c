/* console_http.c -- turns an HTTP request into a query of the console, and its result into a
 * response.
 */
#include "console_http.h"

#include <stdlib.h>
#include <string.h>

#include "lib/base/xalloc.h"
#include "lib/httpd/httpd.h"
#include "lib/httpd/login.h"
#include "pages.h"

struct prom_query {
    struct console_query console; /* first */
    struct MHD_Connection *connection;
    const struct httpd_connection *client;
    struct httpd_login login;
    char peer[HTTPD_PEER_SIZE];
};

/* ---- credentials --------------------------------------------------------------------------- */

bool prom_is_local(const struct sockaddr *from, const char *host, bool forwarded)
{
    return httpd_is_loopback(from) && !forwarded && httpd_host_is_loopback(host);
}

static void credentials_fill(struct prom_query *q, const struct httpd_head *head, const char *url)
{
    const struct sti_gateway_login *login = &q->login.from;
    struct sti_credentials *from = &q->console.from;

    *from = (struct sti_credentials){.struct_size = sizeof *from,
                                     .mechanism = "none",
                                     .identity = "",
                                     .peer = q->peer,
                                     .target = url,
                                     .encrypted = httpd_connection_tls(q->client) != NULL};

    /* An auth plugin refuses "unknown". Without one, the header may be meant for a proxy. */
    if (httpd_login_init(&q->login, q->client, head) != NULL) {
        from->mechanism = "unknown";
    } else if (login->secret != NULL) {
        from->mechanism = login->user != NULL ? "plain" : "bearer";
        from->identity = login->user != NULL ? login->user : "";
        from->secret = login->secret;
        from->secret_len = login->secret_len;
    } else if (login->certificate != NULL) {
        from->mechanism = "x509";
        from->identity = login->certificate;
        from->secret = login->subject;
        from->secret_len = (uint32_t)strlen(login->subject);
    }
}

/* ---- queries ------------------------------------------------------------------------------- */

static enum MHD_Result on_argument(void *arg, enum MHD_ValueKind kind, const char *key,
                                   size_t key_len, const char *value, size_t value_len)
{
    const char *text = value == NULL ? "" : value;
    (void)kind;

    /* A value that is not text stays as null, so that an action can refuse it. */
    bool has_zero = strlen(key) != key_len || strlen(text) != value_len;
    json_t *string = has_zero ? NULL : json_string(text);
    (void)json_object_set_new(arg, key, string != NULL ? string : json_null());
    return MHD_YES;
}

static bool is_gone(const struct console_query *console)
{
    return httpd_connection_is_gone(((const struct prom_query *)(const void *)console)->client);
}

static void on_done(struct console_query *console)
{
    MHD_resume_connection(((struct prom_query *)(void *)console)->connection);
}

struct prom_query *prom_query_start(struct console *console, struct MHD_Connection *connection,
                                    const char *url, const struct prom_caller *caller)
{
    struct prom_query *q = xcalloc(1, sizeof *q);

    const struct sockaddr *from =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_CLIENT_ADDRESS)->client_addr;
    const struct httpd_head *head = caller->head;
    q->connection = connection;
    q->client = httpd_connection_of(connection);
    httpd_peer_format(from, q->peer);
    credentials_fill(q, head, url);

    /* For a private page, the console only checks the permission. */
    q->console.what = prom_page_is_private(url) ? "access" : strrchr(url, '/') + 1;
    q->console.args = json_object();
    q->console.local = caller->as_local || prom_is_local(from, head->host, head->forwarded != NULL);
    q->console.foreign = caller->foreign;
    q->console.may_act = caller->may_act;
    q->console.data = caller->body;
    q->console.data_len = caller->body_len;
    q->console.is_gone = is_gone;
    q->console.done = on_done;
    (void)MHD_get_connection_values_n(connection, MHD_GET_ARGUMENT_KIND, on_argument,
                                      q->console.args);

    /* Suspend first: the query may end, and resume the connection, before its start returns. */
    MHD_suspend_connection(connection);
    console_query_start(console, &q->console);
    return q;
}

bool prom_query_succeeded(const struct prom_query *query)
{
    return query->console.status == STI_OK;
}

bool prom_query_has_acted(const struct prom_query *query)
{
    return query->console.may_act && strcmp(query->console.what, "encode") != 0;
}

size_t prom_query_size(const struct prom_query *query)
{
    return query->console.len;
}

const char *prom_query_principal(const struct prom_query *query)
{
    const char *principal = query->console.principal;
    if (principal[0] == '\0' || strcmp(principal, STI_PRINCIPAL_ANONYMOUS) == 0) {
        return NULL;
    }
    return principal;
}

bool prom_query_is_trusted(const struct prom_query *query)
{
    return query->console.local || prom_query_principal(query) != NULL;
}

void prom_query_client(const struct prom_query *query, char client_key[CLIENT_NAME_SIZE])
{
    client_name_of(&query->console.request, client_key);
}

void prom_query_refuse(struct prom_query *query, const struct sti_err *err)
{
    free(query->console.body);
    query->console.body = NULL;
    query->console.status = err->code;
    query->console.err = *err;
}

static unsigned http_status(const struct console_query *q)
{
    switch (q->status) {
    case STI_OK:
        return MHD_HTTP_OK;
    case STI_E_INVALID_ARGUMENT:
        return MHD_HTTP_BAD_REQUEST;
    case STI_E_UNAUTHENTICATED:
        return MHD_HTTP_UNAUTHORIZED;
    case STI_E_PERMISSION_DENIED:
        return MHD_HTTP_FORBIDDEN;
    case STI_E_NOT_FOUND:
    case STI_E_UNKNOWN_TOPIC:
    case STI_E_UNKNOWN_PARTITION:
        return MHD_HTTP_NOT_FOUND;
    case STI_E_UNSUPPORTED:
        return MHD_HTTP_NOT_IMPLEMENTED;
    case STI_E_ALREADY_EXISTS:
    case STI_E_PRECONDITION:
    case STI_E_MESSAGE_TOO_LARGE:
    case STI_E_OFFSET_OUT_OF_RANGE:
        /* A search that retention has overtaken can be retried. An action would fail again. */
        return q->may_act ? MHD_HTTP_CONFLICT : MHD_HTTP_SERVICE_UNAVAILABLE;
    default:
        return MHD_HTTP_SERVICE_UNAVAILABLE;
    }
}

struct MHD_Response *prom_query_response(struct prom_query *query, unsigned *status)
{
    struct console_query *q = &query->console;
    *status = http_status(q);
    if (q->status != STI_OK) {
        json_t *error =
            json_pack("{s:o,s:b}", "error", console_text(q->err.msg), "login", (int)q->login);
        q->body = console_dump(error);
        q->len = q->body == NULL ? 0 : strlen(q->body);
    }

    struct MHD_Response *response =
        MHD_create_response_from_buffer(q->len, q->body, MHD_RESPMEM_MUST_FREE);
    if (response == NULL) {
        return NULL;
    }

    q->body = NULL; /* it belongs to the response now */
    (void)MHD_add_response_header(response, MHD_HTTP_HEADER_CONTENT_TYPE, "application/json");

    /* A GET of `login` makes the browser ask for a password, and then redirects to the page. The
     * login page links to it only if the auth plugin makes no tokens. */
    bool is_login = strcmp(q->what, "login") == 0 && q->data == NULL;
    if (is_login && q->status == STI_OK) {
        *status = MHD_HTTP_SEE_OTHER;
        (void)MHD_add_response_header(response, MHD_HTTP_HEADER_LOCATION, "../");
    } else if ((is_login || strcmp(q->what, "access") == 0) && q->login) {
        (void)MHD_add_response_header(response, MHD_HTTP_HEADER_WWW_AUTHENTICATE, HTTPD_CHALLENGE);
    }

    return response;
}

void prom_query_free(struct prom_query *q)
{
    if (q == NULL) {
        return;
    }

    httpd_login_fini(&q->login);
    free(q->console.body);
    free(q);
}
