/* logins.c -- passes passwords to the broker: those that programs such as Prometheus send with each
 * request, and those that the login page exchanges for a token.
 *
 * The login page sends the name, a zero byte and the password as the data of the query `login`.
 * No other credentials give a token. A proxy or a browser may add those to the request of a hostile
 * page, and a token would carry that user's rights to every port.
 *
 * The broker decides which login is checked next, so a login gives up its place among the queries.
 * The limit on connections bounds the logins whose callers still wait. The others are cancelled
 * here, and the broker ends them within milliseconds.
 *
 * @thread strand
 */
#include "internal.h"

#include <stdlib.h>

#include "lib/base/xalloc.h"

enum { VISITS = 8 }; /* waiting logins whose callers are checked when one begins or ends */

struct login {
    struct sti_login call;
    struct list_node node; /* in console->logins, until it is cancelled */
};

static void login_free(struct login *login)
{
    explicit_bzero(login, sizeof *login);
    free(login);
}

static void cancel_abandoned(struct console *console)
{
    struct list visited = {0};
    for (int i = 0; i < VISITS && !list_is_empty(&console->logins); i++) {
        struct login *login = LIST_OBJECT(list_pop_front(&console->logins), struct login, node);
        if (console_is_gone(login->call.user)) {
            console->cancelled_logins++;
        } else {
            list_push_back(&visited, &login->node);
        }
    }
    list_move_all(&console->logins, &visited);
}

static void logged_in(struct sti_task *task)
{
    struct console_query *q = STI_CONTAINER_OF(task, struct console_query, task);
    struct login *login = q->work;
    int status = login->call.status;

    q->console->cancelled_logins -= !list_is_linked(&login->node);
    list_remove(&login->node);
    q->err = login->call.err;
    memcpy(q->principal, login->call.token.principal, sizeof q->principal);

    const struct sti_token *token = &login->call.token;
    json_t *issued = NULL;
    if (status == STI_OK && console_wants_token(q)) {
        issued =
            json_pack("{s:o,s:o,s:I}", "user", console_text(token->principal), "token",
                      console_text(token->text), "expires_in_ms", (json_int_t)token->expires_in_ms);
    }

    login_free(login);
    cancel_abandoned(q->console);

    if (status != STI_OK) {
        console_fail(q, status, &q->err);
    } else if (console_wants_token(q)) {
        console_finish(q, issued);
    } else {
        console_authenticated(q);
    }
}

static void on_login(struct sti_login *call)
{
    struct console_query *q = call->user;
    q->task.run = logged_in;
    q->console->host->strand_post(q->console->host->ctx, &q->console->strand, &q->task);
}

int console_login_start(struct console_query *q, struct sti_err *err)
{
    cancel_abandoned(q->console);
    if (q->console->cancelled_logins >= CONSOLE_LOGINS_MAX) {
        (void)sti_err_set(err, STI_E_THROTTLED,
                          "too many logins are waiting: retry, or use a token or a client "
                          "certificate");
        return console_refused(q, "login", "user", NULL, err);
    }

    struct login *login = xmalloc(sizeof *login);
    *login = (struct login){.call = {.struct_size = sizeof login->call,
                                     .request = &q->request,
                                     .credentials = &q->from,
                                     .done = on_login,
                                     .user = q}};
    q->work = login;

    int rc = console_broker(q)->login(q->console->broker.self, &login->call, err);
    if (rc == STI_OK) {
        list_push_back(&q->console->logins, &login->node);
        console_place_leave(q);
    } else {
        login_free(login);
    }

    return rc;
}

void console_token_start(struct console_query *q)
{
    const uint8_t *zero = memchr(q->data, '\0', q->data_len);
    struct sti_err err = {0};
    int rc;

    if (!q->console->auth) {
        rc = sti_err_set(&err, STI_E_UNSUPPORTED, "this node has no users");
    } else if (zero == NULL) {
        rc = sti_err_set(&err, STI_E_INVALID_ARGUMENT,
                         "expected a name, a zero byte and a password");
    } else {
        q->from.mechanism = "plain";
        q->from.identity = (const char *)q->data;
        q->from.secret = zero + 1;
        q->from.secret_len = (uint32_t)(q->data + q->data_len - (zero + 1));
        rc = console_login_start(q, &err);
    }

    if (rc != STI_OK) {
        console_fail(q, rc, &err);
    }
}
