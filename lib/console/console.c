/* console.c -- starts, authenticates, dispatches and ends the queries of the console. */
#include "internal.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "lib/base/escape.h"

/* ---- arguments and texts ------------------------------------------------------------------- */

const char *con_arg(const struct con_query *q, const char *name)
{
    return json_string_value(json_object_get(q->args, name));
}

int64_t con_number(const struct con_query *q, const char *name, int64_t otherwise)
{
    const char *text = con_arg(q, name);
    char *end = NULL;
    errno = 0;
    int64_t number = text == NULL ? 0 : strtoll(text, &end, 10);
    return end == NULL || end == text || *end != '\0' || errno != 0 ? otherwise : number;
}

json_t *con_text(const char *text)
{
    json_t *out = json_string(text == NULL ? "" : text);
    char *ascii = out != NULL || text == NULL ? NULL : strdup(text);
    for (char *at = ascii; at != NULL && *at != '\0'; at++) {
        *at = (unsigned char)*at < 0x80 ? *at : '?';
    }
    if (ascii != NULL) {
        out = json_string(ascii);
    }
    free(ascii);
    return out;
}

/* ---- places and turns ---------------------------------------------------------------------- */

static struct con_query *query_of(struct sti_task *task)
{
    return STI_CONTAINER_OF(task, struct con_query, task);
}

void con_place_leave(struct con_query *q)
{
    if (q->place != NULL) {
        pool_give(q->place, 1);
        pool_close(q->place);
        q->place = NULL;
    }
}

/* Charge the query to its principal, or to its address while it has none. Errors are in q->err. */
static int place_take(struct con_query *q)
{
    char owner[CLIENT_NAME_SIZE];
    client_name_of(&q->request, owner);
    if (q->place != NULL && strcmp(q->place->owner, owner) == 0) {
        return STI_OK;
    }
    con_place_leave(q);
    struct pool_account *account = pool_open(&q->con->places, owner);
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

/* Run one step of a query, and move the other queries of its owner to the back. */
static void turn_run(struct sti_task *task)
{
    struct con *con = STI_CONTAINER_OF(task, struct con, turn);
    struct con_query *q = LIST_OBJECT(list_pop_front(&con->waiting), struct con_query, node);
    struct list later = {0};
    LIST_FOR_EACH_SAFE (other, &con->waiting, struct con_query, node) {
        if (other->place == q->place) {
            list_remove(&other->node);
            list_push_back(&later, &other->node);
        }
    }
    list_move_all(&con->waiting, &later);
    q->next(q); /* it may free the query */
    con->turn_posted = !list_is_empty(&con->waiting);
    if (con->turn_posted) {
        con->host->strand_post(con->host->ctx, &con->strand, &con->turn);
    }
}

/* Queue the step q->next. A query that has `begun` holds memory, so it passes its owner's others.
 * @thread strand */
static void turn_wait(struct con_query *q, bool begun)
{
    struct con *con = q->con;
    struct list_node *before = NULL;
    LIST_FOR_EACH (other, &con->waiting, struct con_query, node) {
        if (begun && other->place == q->place) {
            break;
        }
        before = &other->node;
    }
    list_insert_after(before != NULL ? before : list_sentinel(&con->waiting), &q->node);
    if (!con->turn_posted) {
        con->turn_posted = true;
        con->host->strand_post(con->host->ctx, &con->strand, &con->turn);
    }
}

static void go_on(struct sti_task *task)
{
    turn_wait(query_of(task), true);
}

void con_continue(struct con_query *q, void (*next)(struct con_query *q))
{
    q->next = next;
    q->task.run = go_on;
    q->con->host->strand_post(q->con->host->ctx, &q->con->strand, &q->task);
}

bool con_is_gone(struct con_query *q)
{
    bool gone = __atomic_load_n(&q->request.cancelled, __ATOMIC_RELAXED) != 0 ||
                (q->is_gone != NULL && q->is_gone(q));
    __atomic_store_n(&q->request.cancelled, gone, __ATOMIC_RELAXED);
    return gone;
}

/* ---- the end of a question ----------------------------------------------------------------- */

static void end(struct con_query *q)
{
    struct con *con = q->con;
    json_decref(q->args);
    q->args = NULL;
    con_place_leave(q);
    q->done(q);
    pthread_mutex_lock(&con->mu);
    con->active--;
    pthread_cond_broadcast(&con->idle);
    pthread_mutex_unlock(&con->mu);
}

void con_fail(struct con_query *q, int status, const struct sti_err *err)
{
    q->status = status;
    q->login = q->con->auth && (status == STI_E_UNAUTHENTICATED ||
                                (status == STI_E_PERMISSION_DENIED && con_is_anonymous(q)));
    if (err != NULL && err != &q->err) {
        q->err = *err;
    }
    if (err == NULL || err->msg[0] == '\0') {
        (void)sti_err_set(&q->err, status, "%s", sti_status_text(status));
    }
    end(q);
}

void con_finish_text(struct con_query *q, char *body, size_t len)
{
    if (body == NULL) {
        con_fail(q, STI_E_NO_MEMORY, NULL);
        return;
    }
    q->body = body;
    q->len = len;
    end(q);
}

char *con_dump(json_t *value)
{
    char *raw = value == NULL ? NULL : json_dumps(value, JSON_COMPACT | JSON_REAL_PRECISION(12));
    char *escaped = escape_copy(raw);
    json_decref(value);
    free(raw);
    char *fitted = escaped == NULL ? NULL : realloc(escaped, strlen(escaped) + 1);
    return fitted != NULL ? fitted : escaped;
}

void con_finish(struct con_query *q, json_t *out)
{
    char *body = con_dump(out);
    con_finish_text(q, body, body == NULL ? 0 : strlen(body));
}

/* ---- its beginning ------------------------------------------------------------------------- */

static void con_login(struct con_query *q)
{
    if (con_is_anonymous(q)) {
        con_fail(q, STI_E_UNAUTHENTICATED, NULL);
    } else {
        con_finish(q, json_pack("{s:s}", "user", q->principal));
    }
}

int con_refused(const struct con_query *q, const char *action, const char *resource,
                const char *name, const struct sti_err *err)
{
    const struct sti_host *host = q->con->host;
    const struct sti_audit event = {.struct_size = sizeof event,
                                    .principal = q->principal,
                                    .peer = q->request.peer,
                                    .listener = host->instance,
                                    .action = action,
                                    .resource = resource,
                                    .name = name,
                                    .reason = err->msg};
    if (q->con->auth) {
        (void)host->audit(host->ctx, &event);
    }
    return err->code;
}

bool con_may_describe(struct con_query *q)
{
    int rc = con_broker(q)->authorize(q->con->broker.self, &q->request, STI_OP_DESCRIBE,
                                      STI_RESOURCE_CLUSTER, "", &q->err);
    if (rc != STI_OK) {
        con_fail(q, rc, &q->err);
    }
    return rc == STI_OK;
}

static void con_access(struct con_query *q)
{
    if (con_may_describe(q)) {
        con_finish(q, json_object());
    }
}

static const struct {
    const char *what;
    void (*answer)(struct con_query *q);
} answers[] = {
    {"cluster", con_cluster}, {"topics", con_topics},   {"topic", con_topic},
    {"node", con_node},       {"groups", con_groups},   {"group", con_group},
    {"records", con_records}, {"record", con_records},  {"users", con_users},
    {"acls", con_users},      {"plugins", con_plugins}, {"transactions", con_transactions}};

/* Look up the broker. It is available from when the node is ready until it drains. */
static int find_broker(struct con *con, struct sti_err *err)
{
    const struct sti_host *host = con->host;
    if (host->node_state(host->ctx) != STI_NODE_READY) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the node is starting or stopping");
    }
    return con->broker.vtable != NULL ? STI_OK
                                      : host->bind(host->ctx, STI_BROKER_ID, NULL, STI_BROKER_MAJOR,
                                                   STI_BROKER_MINOR_MIN, &con->broker, err);
}

/* Find the caller's principal. If the auth plugin has no logins, a browser's password may be a
 * token. */
static int authenticate(struct con_query *q, struct sti_err *err)
{
    if (con_is_forwarded(q)) {
        return STI_OK;
    }
    int rc = con_broker(q)->authenticate(q->con->broker.self, &q->from, q->principal,
                                         sizeof q->principal, err);
    if (rc == STI_E_UNSUPPORTED && strcmp(q->from.mechanism, "plain") == 0) {
        q->from.mechanism = "bearer";
        rc = con_broker(q)->authenticate(q->con->broker.self, &q->from, q->principal,
                                         sizeof q->principal, err);
    }
    return rc == STI_E_UNSUPPORTED ? STI_E_UNAUTHENTICATED : rc;
}

/* Run the handler of a query, or forward it. */
static void dispatch(struct con_query *q)
{
    const struct sti_host *host = q->con->host;
    size_t i = 0, count = sizeof answers / sizeof answers[0];
    while (i < count && strcmp(answers[i].what, q->what) != 0) {
        i++;
    }
    q->node_id = (int32_t)con_number(q, "node", host->node->node_id);
    if (i == count) {
        con_fail(q, STI_E_NOT_FOUND, NULL);
    } else if (con_is_gone(q)) {
        con_fail(q, STI_E_CANCELLED, NULL);
    } else if (q->node_id != host->node->node_id && !con_is_forwarded(q)) {
        con_forward(q);
    } else {
        answers[i].answer(q);
    }
}

void con_authenticated(struct con_query *q)
{
    if (strcmp(q->what, "login") == 0) {
        con_login(q);
    } else if (q->foreign && con_is_anonymous(q)) {
        (void)sti_err_set(&q->err, STI_E_PERMISSION_DENIED, CON_FOREIGN_TEXT);
        con_fail(q, con_refused(q, "describe", "cluster", NULL, &q->err), &q->err);
    } else if (strcmp(q->what, "access") == 0) { /* it is quick, and scrapes wait for it */
        con_access(q);
    } else if (place_take(q) != STI_OK) {
        con_fail(q, q->err.code, &q->err);
    } else {
        q->next = dispatch;
        turn_wait(q, false);
    }
}

static void begin(struct sti_task *task)
{
    struct con_query *q = query_of(task);
    struct sti_err err = {0};
    q->request.received_us = sti_now_us(q->con->host);
    q->request.deadline_us = q->request.received_us + CON_TIMEOUT_MS * 1000u;
    int rc = con_is_gone(q) ? STI_E_CANCELLED : find_broker(q->con, &err);
    if (rc == STI_OK && q->con->auth && !con_is_forwarded(q) &&
        strcmp(q->from.mechanism, "plain") == 0) {
        rc = con_login_start(q, &err);
        if (rc == STI_OK) {
            return;
        }
    }
    if (rc == STI_OK || rc == STI_E_UNSUPPORTED) {
        rc = authenticate(q, &err);
    }
    if (rc == STI_OK) {
        con_authenticated(q);
    } else {
        con_fail(q, rc, &err);
    }
}

void con_query_start(struct con *con, struct con_query *q)
{
    q->con = con;
    q->status = STI_OK;
    q->login = false;
    q->body = NULL;
    q->len = 0;
    q->from.listener = con->host->instance;
    q->request = (struct sti_request){.struct_size = sizeof q->request,
                                      .principal = q->principal,
                                      .client_id = "console",
                                      .peer = q->from.peer == NULL ? "" : q->from.peer,
                                      .listener = con->host->instance,
                                      .trace_id = "",
                                      .connection = q->from.connection};
    sti_err_clear(&q->err);
    pthread_mutex_lock(&con->mu);
    bool open = con->started && !con->closed;
    con->active++;
    pthread_mutex_unlock(&con->mu);
    int rc = open ? place_take(q) : sti_err_set(&q->err, STI_E_UNAVAILABLE, "the node is stopping");
    if (rc == STI_OK) {
        q->task.run = begin;
        con->host->strand_post(con->host->ctx, &con->strand, &q->task);
    } else {
        con_fail(q, rc, &q->err);
    }
}

/* ---- lifecycle ----------------------------------------------------------------------------- */

/* Note that an auth plugin exists. A node that has one always uses it. */
static void on_auth(void *arg, const struct sti_binding *binding)
{
    (void)binding;
    *(bool *)arg = true;
}

bool con_has_auth(const struct sti_host *host)
{
    bool found = false;
    host->each(host->ctx, STI_AUTH_ID, on_auth, &found);
    return found;
}

bool con_authenticates(const struct con *con)
{
    return con->auth;
}

struct con *con_new(const struct sti_host *host, uint64_t total, uint64_t share)
{
    struct con *con = calloc(1, sizeof *con);
    if (con != NULL) {
        con->host = host;
        con->auth = con_has_auth(host);
        con->turn.run = turn_run;
        pool_init(&con->places,
                  &(struct pool_limits){.resource = "console_queries",
                                        .what = "queries of the console",
                                        .total_option = "metrics_prom.queries_max",
                                        .per_client_option =
                                            "node.client_share_percent of metrics_prom.queries_max",
                                        .total = total,
                                        .per_client = share});
        fair_queue_init(&con->readers, host, CON_READERS_MAX, 1);
        pthread_mutex_init(&con->mu, NULL);
        pthread_cond_init(&con->idle, NULL);
    }
    return con;
}

int con_start(struct con *con, bool peers, struct sti_err *err)
{
    con->host->strand_init(con->host->ctx, &con->strand);
    con->started = true;
    pool_publish(&con->places, con->host);
    return peers ? con_peers_serve(con, err) : STI_OK;
}

static bool is_idle(const struct con *con)
{
    return con->active == 0;
}

static bool is_gone(const struct con *con)
{
    return con->strand_gone;
}

static bool wait_until(struct con *con, bool (*is)(const struct con *con), uint32_t deadline_ms)
{
    struct timespec until;
    int rc = 0;
    (void)clock_gettime(CLOCK_MONOTONIC, &until);
    until.tv_sec += deadline_ms / 1000 + 1;
    pthread_mutex_lock(&con->mu);
    while (!is(con) && rc == 0) {
        rc = pthread_cond_clockwait(&con->idle, &con->mu, CLOCK_MONOTONIC, &until);
    }
    bool done = is(con);
    pthread_mutex_unlock(&con->mu);
    return done;
}

static void last_run(struct sti_task *task)
{
    struct con *con = STI_CONTAINER_OF(task, struct con, last);
    if (con->history.armed && !con->host->timer_cancel(con->host->ctx, &con->history.timer)) {
        con->ending = true;
        return;
    }
    con_peers_hang_up(con);
    con->host->strand_fini(con->host->ctx, &con->strand);
    pthread_mutex_lock(&con->mu);
    con->strand_gone = true;
    pthread_cond_broadcast(&con->idle);
    pthread_mutex_unlock(&con->mu);
}

bool con_drain(struct con *con, uint32_t deadline_ms)
{
    pthread_mutex_lock(&con->mu);
    bool first = con->started && !con->closed;
    con->closed = true;
    pthread_mutex_unlock(&con->mu);
    if (first) {
        con_peers_withdraw(con);
        pool_unpublish(&con->places);
    }
    if (!wait_until(con, is_idle, deadline_ms)) {
        return false;
    }
    if (con->started && con->last.run == NULL) {
        con->last.run = last_run;
        con->host->strand_post(con->host->ctx, &con->strand, &con->last);
    }
    return !con->started || wait_until(con, is_gone, deadline_ms);
}

void con_free(struct con *con)
{
    if (con != NULL) {
        pthread_cond_destroy(&con->idle);
        pthread_mutex_destroy(&con->mu);
        fair_queue_fini(&con->readers);
        pool_fini(&con->places);
        free(con);
    }
}
