/* console_http.h -- HTTP requests for data of the console: /console/WHAT?ARGUMENTS.
 *
 * The connection is suspended while the query runs, so the thread of the HTTP server can serve
 * other requests.
 */
#ifndef STREAMIT_METRICS_PROM_CONSOLE_HTTP_H
#define STREAMIT_METRICS_PROM_CONSOLE_HTTP_H

#include <microhttpd.h>

#include "console/console.h"
#include "lib/httpd/head.h"
#include "lib/limits/resource_pool.h"

struct prom_query;

/* What the server has found out about a request. */
struct prom_caller {
    const struct httpd_head *head;
    bool foreign, may_act; /* as in struct console_query */
    bool as_local;         /* treat the client as if it were on this machine */
    const uint8_t *body;   /* borrowed until the query has ended */
    size_t body_len;
};

/* Suspend the connection and start a query. The connection resumes when the result is ready.
 * @param url  begins with `/console/`, or is a private page */
struct prom_query *prom_query_start(struct console *console, struct MHD_Connection *connection,
                                    const char *url, const struct prom_caller *caller);
bool prom_query_succeeded(const struct prom_query *query);
/* True for an action, except `encode`, which changes nothing and can have a large result. */
bool prom_query_has_acted(const struct prom_query *query);
/* The principal of a query that has ended, or NULL if its caller has not authenticated. */
const char *prom_query_principal(const struct prom_query *query);
/* True if the caller of a query that has ended is local or has authenticated. */
bool prom_query_is_trusted(const struct prom_query *query);
/* The bytes of the result, and the client that they are charged to. The query has succeeded. */
size_t prom_query_size(const struct prom_query *query);
void prom_query_client(const struct prom_query *query, char client_key[CLIENT_NAME_SIZE]);
/* Replace the result by an error. */
void prom_query_refuse(struct prom_query *query, const struct sti_err *err);
/* Turn the result into an HTTP response. @return NULL if memory has run out */
struct MHD_Response *prom_query_response(struct prom_query *query, unsigned *status);
/* Free a query whose HTTP request is complete. */
void prom_query_free(struct prom_query *query);

/* True if a request comes from this machine. It does not count as local if a proxy forwarded it, or
 * if its Host header names another host, as in a DNS rebinding attack. */
bool prom_is_local(const struct sockaddr *from, const char *host, bool forwarded);

#endif /* STREAMIT_METRICS_PROM_CONSOLE_HTTP_H */
