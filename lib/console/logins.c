/* logins.c -- passes the passwords that browsers and Prometheus send with each request to the
 * broker.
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
    login_free(login);
    cancel_abandoned(q->console);

    if (status == STI_OK) {
        console_authenticated(q);
    } else {
        console_fail(q, status, &q->err);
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
