/* console_http.h -- HTTP requests for data of the console: /console/WHAT?ARGUMENTS.
 *
 * The connection is suspended while the question is answered, so the thread of the HTTP server goes
 * on with other requests.
 */
#ifndef STREAMIT_METRICS_PROM_CONSOLE_HTTP_H
#define STREAMIT_METRICS_PROM_CONSOLE_HTTP_H

#include <microhttpd.h>

#include "lib/console/console.h"

struct mpr_question;

/* Suspend the connection and ask the console. The connection goes on when the answer is there.
 * @param url  with `/console/` at its beginning, or a private page
 * @return NULL: no memory, and the connection is not suspended */
struct mpr_question *mpr_question_ask(struct con *con, struct MHD_Connection *connection,
                                      const char *url);
bool mpr_question_succeeded(const struct mpr_question *question);
/* The answer as a response, NULL without memory. */
struct MHD_Response *mpr_question_response(struct mpr_question *question, unsigned *status);
/* When the request is complete. */
void mpr_question_free(struct mpr_question *question);

/* Does a request come from this machine? Not if it names another host, as one does that a browser
 * makes for a foreign page whose name has been pointed here (DNS rebinding), and not if a proxy
 * has forwarded it. */
bool mpr_is_local(const struct sockaddr *from, const char *host, bool forwarded);

#endif /* STREAMIT_METRICS_PROM_CONSOLE_HTTP_H */
