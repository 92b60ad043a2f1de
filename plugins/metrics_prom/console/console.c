/* console.c -- starts, authenticates, dispatches and ends the queries of the console. */
#include "internal.h"

#include <errno.h>
#include <fnmatch.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "lib/base/escape.h"
#include "lib/base/xalloc.h"

/* ---- arguments and texts ------------------------------------------------------------------- */

const char *console_arg(const struct console_query *q, const char *name)
{
    return json_string_value(json_object_get(q->args, name));
}

int64_t console_number(const struct console_query *q, const char *name, int64_t otherwise)
{
    const char *text = console_arg(q, name);
    if (text == NULL) {
        return otherwise;
    }

    char *end;
    errno = 0;
    int64_t number = strtoll(text, &end, 10);
    if (end == text || *end != '\0' || errno != 0) {
        return otherwise;
    }
    return number;
}

bool console_is_wanted(const struct console_query *q, const char *name)
{
    const char *find = console_arg(q, "find"), *pattern = console_arg(q, "match");

    if (find != NULL && strcasestr(name, find) == NULL) {
        return false;
    }
    return pattern == NULL || fnmatch(pattern, name, 0) == 0;
}

json_t *console_text(const char *text)
{
    json_t *out = json_string(text == NULL ? "" : text);
    if (out != NULL || text == NULL) {
        return out;
    }

    /* Jansson accepts only UTF-8, but a name from a client may contain any bytes. */
    char *ascii = strdup(text);
    if (ascii == NULL) {
        return NULL;
    }
    for (char *at = ascii; *at != '\0'; at++) {
        if ((unsigned char)*at >= 0x80) {
            *at = '?';
        }
    }

    out = json_string(ascii);
    free(ascii);
    return out;
}

/* ---- places and steps ---------------------------------------------------------------------- */

static struct console_query *query_of(struct sti_task *task)
{
    return STI_CONTAINER_OF(task, struct console_query, task);
}

void console_place_leave(struct console_query *q)
{
    if (q->place != NULL) {
        pool_give(q->place, 1);
        pool_close(q->place);
        q->place = NULL;
    }
}

/* Charge the query to its principal, or to its address while it has none. Errors are in q->err. */
static int place_take(struct console_query *q)
{
    char client[CLIENT_NAME_SIZE];

    client_name_of(&q->request, client);
    if (q->place != NULL && strcmp(q->place->owner, client) == 0) {
        return STI_OK;
    }

    console_place_leave(q);
    struct pool_account *account = pool_open(&q->console->places, client);
    if (account == NULL) {
        return sti_err_set(&q->err, STI_E_NO_MEMORY, "out of memory");
    }

    enum pool_verdict verdict = pool_take(account, 1);
    if (verdict != POOL_OK) {
        int rc = pool_refusal(account, verdict, STI_E_THROTTLED, &q->err);
        pool_close(account);
        return rc;
    }

    q->place = account;
    return STI_OK;
}

/* Run one step of a query, and move the other queries of its client to the back. */
static void step_run(struct sti_task *task)
{
    struct console *console = STI_CONTAINER_OF(task, struct console, step);
    struct console_query *q =
        LIST_OBJECT(list_pop_front(&console->waiting), struct console_query, node);
    struct list later = {0};

    LIST_FOR_EACH_SAFE (other, &console->waiting, struct console_query, node) {
        if (other->place == q->place) {
            list_remove(&other->node);
            list_push_back(&later, &other->node);
        }
    }

    list_move_all(&console->waiting, &later);
    q->next(q); /* it may free the query */

    console->step_posted = !list_is_empty(&console->waiting);
    if (console->step_posted) {
        console->host->strand_post(console->host->ctx, &console->strand, &console->step);
    }
}

/* Queue the step q->next. A query that has `begun` holds memory, so it passes its client's others.
 * @thread strand */
static void step_enqueue(struct console_query *q, bool begun)
{
    struct console *console = q->console;
    struct list_node *before = NULL;
    LIST_FOR_EACH (other, &console->waiting, struct console_query, node) {
        if (begun && other->place == q->place) {
            break;
        }
        before = &other->node;
    }

    list_insert_after(before != NULL ? before : list_sentinel(&console->waiting), &q->node);
    if (!console->step_posted) {
        console->step_posted = true;
        console->host->strand_post(console->host->ctx, &console->strand, &console->step);
    }
}

static void go_on(struct sti_task *task)
{
    step_enqueue(query_of(task), true);
}

void console_continue(struct console_query *q, void (*next)(struct console_query *q))
{
    q->next = next;
    q->task.run = go_on;
    q->console->host->strand_post(q->console->host->ctx, &q->console->strand, &q->task);
}

bool console_is_gone(struct console_query *q)
{
    bool gone = __atomic_load_n(&q->request.cancelled, __ATOMIC_RELAXED) != 0 ||
                (q->is_gone != NULL && q->is_gone(q));
    __atomic_store_n(&q->request.cancelled, gone, __ATOMIC_RELAXED);
    return gone;
}

/* ---- the end of a question ----------------------------------------------------------------- */

static void end(struct console_query *q)
{
    struct console *console = q->console;

    json_decref(q->args);
    q->args = NULL;
    console_place_leave(q);
    q->done(q);

    pthread_mutex_lock(&console->mu);
    console->active--;
    pthread_cond_broadcast(&console->idle);
    pthread_mutex_unlock(&console->mu);
}

void console_fail(struct console_query *q, int status, const struct sti_err *err)
{
    q->status = status;
    q->login = q->console->auth && (status == STI_E_UNAUTHENTICATED ||
                                    (status == STI_E_PERMISSION_DENIED && console_is_anonymous(q)));

    if (err != NULL && err != &q->err) {
        q->err = *err;
    }
    if (err == NULL || err->msg[0] == '\0') {
        (void)sti_err_set(&q->err, status, "%s", sti_status_text(status));
    }
    end(q);
}

void console_finish_text(struct console_query *q, char *body, size_t len)
{
    if (body == NULL) {
        console_fail(q, STI_E_NO_MEMORY, NULL);
        return;
    }

    q->body = body;
    q->len = len;
    end(q);
}

char *console_dump(json_t *value)
{
    char *raw = value == NULL ? NULL : json_dumps(value, JSON_COMPACT | JSON_REAL_PRECISION(12));
    char *escaped = escape_copy(raw);

    json_decref(value);
    free(raw);
    char *fitted = escaped == NULL ? NULL : realloc(escaped, strlen(escaped) + 1);
    return fitted != NULL ? fitted : escaped;
}

void console_finish(struct console_query *q, json_t *out)
{
    char *body = console_dump(out);
    console_finish_text(q, body, body == NULL ? 0 : strlen(body));
}

/* ---- its beginning ------------------------------------------------------------------------- */

static void console_login(struct console_query *q)
{
    if (console_is_anonymous(q)) {
        console_fail(q, STI_E_UNAUTHENTICATED, NULL);
    } else {
        console_finish(q, json_pack("{s:s}", "user", q->principal));
    }
}

int console_refused(const struct console_query *q, const char *action, const char *resource,
                    const char *name, const struct sti_err *err)
{
    const struct sti_host *host = q->console->host;
    const struct sti_audit event = {.struct_size = sizeof event,
                                    .principal = q->principal,
                                    .peer = q->request.peer,
                                    .listener = host->instance,
                                    .action = action,
                                    .resource = resource,
                                    .name = name,
                                    .reason = err->msg};

    if (q->console->auth) {
        (void)host->audit(host->ctx, &event);
    }
    return err->code;
}

bool console_may_describe(struct console_query *q)
{
    int rc = console_broker(q)->authorize(q->console->broker.self, &q->request, STI_OP_DESCRIBE,
                                          STI_RESOURCE_CLUSTER, "", &q->err);
    if (rc != STI_OK) {
        console_fail(q, rc, &q->err);
    }
    return rc == STI_OK;
}

static void console_access(struct console_query *q)
{
    if (console_may_describe(q)) {
        console_finish(q, json_object());
    }
}

static const struct {
    const char *what;
    void (*respond)(struct console_query *q);
} handlers[] = {{"cluster", console_cluster}, {"topics", console_topics},
                {"topic", console_topic},     {"node", console_node},
                {"groups", console_groups},   {"group", console_group},
                {"records", console_records}, {"record", console_records},
                {"users", console_users},     {"acls", console_users},
                {"plugins", console_plugins}, {"transactions", console_transactions},
                {"schema", console_schema},   {"moves", console_moves},
                {"clients", console_clients}, {"subjects", console_subjects},
                {"session", console_session}, {"quotas", console_users},
                {"rights", console_rights},   {"settings", console_settings},
                {"outline", console_outline}, {"filter", console_filter}};

/* Look up the broker. It is available from when the node is ready until it drains. */
static int find_broker(struct console *console, struct sti_err *err)
{
    const struct sti_host *host = console->host;
    if (host->node_state(host->ctx) != STI_NODE_READY) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the node is starting or stopping");
    }

    return console->broker.vtable != NULL
               ? STI_OK
               : host->bind(host->ctx, STI_BROKER_ID, NULL, STI_BROKER_MAJOR, STI_BROKER_MINOR_MIN,
                            &console->broker, err);
}

/* Find the caller's principal. If the auth plugin has no logins, a browser's password may be a
 * token. */
static int authenticate(struct console_query *q, struct sti_err *err)
{
    if (console_is_forwarded(q)) {
        return STI_OK;
    }

    int rc = console_broker(q)->authenticate(q->console->broker.self, &q->from, q->principal,
                                             sizeof q->principal, err);
    if (rc == STI_E_UNSUPPORTED && strcmp(q->from.mechanism, "plain") == 0) {
        q->from.mechanism = "bearer";
        rc = console_broker(q)->authenticate(q->console->broker.self, &q->from, q->principal,
                                             sizeof q->principal, err);
    }
    return rc == STI_E_UNSUPPORTED ? STI_E_UNAUTHENTICATED : rc;
}

/* Run the handler of a query, or forward it. */
static void dispatch(struct console_query *q)
{
    const struct sti_host *host = q->console->host;
    size_t i = 0, count = countof(handlers);
    while (i < count && strcmp(handlers[i].what, q->what) != 0) {
        i++;
    }

    /* The time to match a name grows with the length of the pattern. */
    const char *pattern = console_arg(q, "match");
    if (pattern != NULL && strlen(pattern) > STI_TOPIC_NAME_MAX) {
        (void)sti_err_set(&q->err, STI_E_INVALID_ARGUMENT, "a pattern may have at most %d bytes",
                          STI_TOPIC_NAME_MAX);
        console_fail(q, q->err.code, &q->err);
        return;
    }

    q->node_id = (int32_t)console_number(q, "node", host->node->node_id);
    if (i == count) {
        console_fail(q, STI_E_NOT_FOUND, NULL);
    } else if (console_is_gone(q)) {
        console_fail(q, STI_E_CANCELLED, NULL);
    } else if (q->node_id != host->node->node_id && !console_is_forwarded(q)) {
        console_forward(q);
    } else {
        handlers[i].respond(q);
    }
}

void console_authenticated(struct console_query *q)
{
    if (strcmp(q->what, "login") == 0) {
        console_login(q);
    } else if (console_wants_logout(q)) {
        console_logout(q);
    } else if (q->foreign && console_is_anonymous(q)) {
        (void)sti_err_set(&q->err, STI_E_PERMISSION_DENIED, CONSOLE_FOREIGN_TEXT);
        console_fail(q, console_refused(q, "describe", "cluster", NULL, &q->err), &q->err);
    } else if (strcmp(q->what, "access") == 0) { /* it is quick, and scrapes wait for it */
        console_access(q);
    } else if (place_take(q) != STI_OK) {
        console_fail(q, q->err.code, &q->err);
    } else {
        q->next = console_is_action(q->what) ? console_act : dispatch;
        step_enqueue(q, false);
    }
}

static void begin(struct sti_task *task)
{
    struct console_query *q = query_of(task);
    struct sti_err err = {0};

    q->request.received_us = sti_now_us(q->console->host);
    q->request.deadline_us = q->request.received_us + CONSOLE_TIMEOUT_MS * 1000u;

    if (console_is_gone(q)) {
        console_fail(q, STI_E_CANCELLED, &err);
        return;
    }

    int rc = find_broker(q->console, &err);

    if (rc == STI_OK && console_wants_token(q) && !console_is_forwarded(q)) {
        console_token_start(q);
        return;
    }

    /* Like a password, the token is in the data, because a proxy may replace the header. */
    if (console_wants_logout(q)) {
        q->from.mechanism = "bearer";
        q->from.identity = "";
        q->from.secret = q->data;
        q->from.secret_len = (uint32_t)q->data_len;
    }

    /* The node that forwards a query has already authenticated its caller. */
    bool needs_auth = q->console->auth && !console_is_forwarded(q);
    if (rc == STI_OK && needs_auth && strcmp(q->from.mechanism, "plain") == 0) {
        rc = console_login_start(q, &err);
        if (rc == STI_OK) {
            return; /* the query continues when the login completes */
        }
    }

    /* STI_E_UNSUPPORTED means that the auth plugin has no logins. */
    if (rc == STI_OK || rc == STI_E_UNSUPPORTED) {
        rc = authenticate(q, &err);
    }

    if (rc == STI_OK) {
        console_authenticated(q);
    } else {
        console_fail(q, rc, &err);
    }
}

void console_query_start(struct console *console, struct console_query *q)
{
    q->console = console;
    q->status = STI_OK;
    q->login = false;
    q->body = NULL;
    q->len = 0;
    q->from.listener = console->host->instance;
    q->request = (struct sti_request){.struct_size = sizeof q->request,
                                      .principal = q->principal,
                                      .client_id = "console",
                                      .peer = q->from.peer == NULL ? "" : q->from.peer,
                                      .listener = console->host->instance,
                                      .trace_id = "",
                                      .connection = q->from.connection};
    sti_err_clear(&q->err);

    pthread_mutex_lock(&console->mu);
    bool open = console->started && !console->closed;
    console->active++;
    pthread_mutex_unlock(&console->mu);

    int rc = open ? place_take(q) : sti_err_set(&q->err, STI_E_UNAVAILABLE, "the node is stopping");
    if (rc == STI_OK) {
        q->task.run = begin;
        console->host->strand_post(console->host->ctx, &console->strand, &q->task);
    } else {
        console_fail(q, rc, &q->err);
    }
}

/* ---- lifecycle ----------------------------------------------------------------------------- */

/* Note that an auth plugin exists. A node that has one always uses it. */
static void on_auth(void *arg, const struct sti_binding *binding)
{
    (void)binding;
    *(bool *)arg = true;
}

bool console_has_auth(const struct sti_host *host)
{
    bool found = false;
    host->each(host->ctx, STI_AUTH_ID, on_auth, &found);
    return found;
}

bool console_authenticates(const struct console *console)
{
    return console->auth;
}

struct console *console_new(const struct sti_host *host, uint64_t total, uint64_t per_client)
{
    struct console *console = xcalloc(1, sizeof *console);
    console->host = host;
    console->auth = console_has_auth(host);
    console->step.run = step_run;
    pool_init(&console->places,
              &(struct pool_limits){.resource = "console_queries",
                                    .what = "queries of the console",
                                    .total_option = "metrics_prom.queries_max",
                                    .per_client_option =
                                        "node.client_share_percent of metrics_prom.queries_max",
                                    .total = total,
                                    .per_client = per_client});
    fair_queue_init(&console->readers, host, CONSOLE_READERS_MAX, 1);
    pthread_mutex_init(&console->mu, NULL);
    pthread_cond_init(&console->idle, NULL);

    return console;
}

/* The console needs the interface, so the binding stays valid. */
static void on_serde(void *arg, const struct sti_binding *binding)
{
    struct console *console = arg;
    if (console->serde.vtable == NULL && binding->vtable->major == STI_SERDE_MAJOR) {
        console->serde = *binding;
    }
}

int console_start(struct console *console, bool peers, struct sti_err *err)
{
    console->host->each(console->host->ctx, STI_SERDE_ID, on_serde, console);
    console->host->strand_init(console->host->ctx, &console->strand);
    console->started = true;
    pool_publish(&console->places, console->host);
    return peers ? console_peers_serve(console, err) : STI_OK;
}

static bool is_idle(const struct console *console)
{
    return console->active == 0;
}

static bool is_gone(const struct console *console)
{
    return console->strand_gone;
}

static bool wait_until(struct console *console, bool (*is)(const struct console *console),
                       uint32_t deadline_ms)
{
    struct timespec until;
    int rc = 0;

    (void)clock_gettime(CLOCK_MONOTONIC, &until);
    until.tv_sec += deadline_ms / 1000 + 1;

    pthread_mutex_lock(&console->mu);
    while (!is(console) && rc == 0) {
        rc = pthread_cond_clockwait(&console->idle, &console->mu, CLOCK_MONOTONIC, &until);
    }

    bool done = is(console);
    pthread_mutex_unlock(&console->mu);
    return done;
}

static void last_run(struct sti_task *task)
{
    struct console *console = STI_CONTAINER_OF(task, struct console, last);
    if (console->history.armed &&
        !console->host->timer_cancel(console->host->ctx, &console->history.timer)) {
        console->ending = true;
        return;
    }

    console_peers_hang_up(console);
    console->host->strand_fini(console->host->ctx, &console->strand);

    pthread_mutex_lock(&console->mu);
    console->strand_gone = true;
    pthread_cond_broadcast(&console->idle);
    pthread_mutex_unlock(&console->mu);
}

bool console_drain(struct console *console, uint32_t deadline_ms)
{
    pthread_mutex_lock(&console->mu);
    bool first = console->started && !console->closed;
    console->closed = true;
    pthread_mutex_unlock(&console->mu);

    if (first) {
        console_peers_withdraw(console);
        pool_unpublish(&console->places);
    }

    if (!wait_until(console, is_idle, deadline_ms)) {
        return false;
    }

    if (console->started && console->last.run == NULL) {
        console->last.run = last_run;
        console->host->strand_post(console->host->ctx, &console->strand, &console->last);
    }
    return !console->started || wait_until(console, is_gone, deadline_ms);
}

void console_free(struct console *console)
{
    if (console != NULL) {
        pthread_cond_destroy(&console->idle);
        pthread_mutex_destroy(&console->mu);
        fair_queue_fini(&console->readers);
        pool_fini(&console->places);
        free(console);
    }
}
