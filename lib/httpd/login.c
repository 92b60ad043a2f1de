/* login.c -- see login.h. */
#include "login.h"

#include "lib/base/xalloc.h"
#include "parse.h"

const char *httpd_login_init(struct httpd_login *login, const struct httpd_connection *client,
                             const struct httpd_head *head)
{
    const struct tls_session *tls = httpd_connection_tls(client);

    if (tls != NULL && tls_name(tls) != NULL) {
        login->from.certificate = tls_name(tls);
        login->from.subject = tls_subject(tls);
    }
    if (head->authorization == NULL) {
        return NULL;
    }

    login->size = strlen(head->authorization);
    login->memory = xstrdup(head->authorization);
    return httpd_parse_authorization(login->memory, &login->from);
}

void httpd_login_fini(struct httpd_login *login)
{
    if (login->memory != NULL) {
        explicit_bzero(login->memory, login->size);
        free(login->memory);
    }
}

bool httpd_login_is_automatic(const struct httpd_login *login)
{
    const struct sti_gateway_login *from = &login->from;
    return from->user != NULL || (from->secret == NULL && from->certificate != NULL);
}
