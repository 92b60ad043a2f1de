/* console_http.h -- HTTP requests for data of the console: /console/WHAT?ARGUMENTS.
 *
 * The connection is suspended while the query runs, so the thread of the HTTP server can serve
 * other requests.
 */
#ifndef STREAMIT_METRICS_PROM_CONSOLE_HTTP_H
#define STREAMIT_METRICS_PROM_CONSOLE_HTTP_H

#include <microhttpd.h>

#include "lib/console/console.h"
#include "lib/limits/resource_pool.h"

struct mpr_query;

/* Suspend the connection and start a query. The connection resumes when the result is ready.
 * @param url      begins with `/console/`, or is a private page
 * @param foreign  as in struct con_query
 * @param as_local treat the client as if it were on this machine
 * @return NULL if memory has run out; the connection is then not suspended */
struct mpr_query *mpr_query_start(struct con *con, struct MHD_Connection *connection,
                                  const char *url, bool foreign, bool as_local);
bool mpr_query_succeeded(const struct mpr_query *query);
/* The principal of a query that has ended, or NULL if its caller has not authenticated. */
const char *mpr_query_principal(const struct mpr_query *query);
/* The bytes of the result, and the client that they are charged to. The query has succeeded. */
size_t mpr_query_size(const struct mpr_query *query);
void mpr_query_owner(const struct mpr_query *query, char owner[CLIENT_NAME_SIZE]);
/* Replace the result by an error. */
void mpr_query_refuse(struct mpr_query *query, const struct sti_err *err);
/* Turn the result into an HTTP response. @return NULL if memory has run out */
struct MHD_Response *mpr_query_response(struct mpr_query *query, unsigned *status);
/* Free a query whose HTTP request is complete. */
void mpr_query_free(struct mpr_query *query);

/* True if a request comes from this machine. It does not count as local if a proxy forwarded it, or
 * if its Host header names another host, as in a DNS rebinding attack. */
bool mpr_is_local(const struct sockaddr *from, const char *host, bool forwarded);

#endif /* STREAMIT_METRICS_PROM_CONSOLE_HTTP_H */
