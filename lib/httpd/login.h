/* login.h -- the credentials of a request: a password, a token or a client certificate.
 *
 * The header Authorization takes precedence over a certificate. A header that is not understood is
 * an error, so it never passes for a certificate or for an anonymous request.
 */
#ifndef STREAMIT_LIB_HTTPD_LOGIN_H
#define STREAMIT_LIB_HTTPD_LOGIN_H

#include "connections.h"
#include "head.h"
#include "streamit/gateway.h"

/* The value of WWW-Authenticate that makes a browser ask for a password. */
#define HTTPD_CHALLENGE "Basic realm=\"StreamIt\", charset=\"UTF-8\""

struct httpd_login {
    struct sti_gateway_login from;
    char *memory; /* has the user and the secret */
    size_t size;
};

/* Set the certificate, subject, user and secret of login->from, which start zeroed. Call
 * httpd_login_fini also after an error.
 * @return NULL, or why the header Authorization is not valid */
const char *httpd_login_init(struct httpd_login *login, const struct httpd_connection *client,
                             const struct httpd_head *head);
/* Overwrite and free the secret. */
void httpd_login_fini(struct httpd_login *login);

/* True for a password or a certificate. A browser adds these by itself, also to the form of a
 * foreign page. CORS would only hide the response, after the request has had its effect. */
bool httpd_login_is_automatic(const struct httpd_login *login);

#endif /* STREAMIT_LIB_HTTPD_LOGIN_H */
