/* request.c -- a question to any server, to a partition's leader or to a group's owner, asked until
 * there is an answer.
 *
 *     start -> attempt -> done, or: failure that may be repeated -> alarm -> attempt ...
 *
 * With several servers an attempt gets half a second, the next one twice as much, and so on, so
 * that a server that hangs does not hide those that work. Where another server may do better it is
 * asked at once. That includes a topic that is unknown: a new one is not known to all servers at
 * the same time.
 *
 * A client that never reached a server gives up soon when all of them refuse it.
 */
#include "internal.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#define ATTEMPT_MIN_US 500000u
#define SILENT_US      2000000u

static void attempt(struct cl_ask *ask);

static void ask_end(struct cl_ask *ask, const struct sti_err *err)
{
    struct sti_client *client = ask->client;
    grpc_slice_unref(ask->packed);
    ask->done(ask, err); /* first: what it starts keeps a free from seeing nothing under way */
    pthread_mutex_lock(&client->mu);
    if (--client->asking == 0) {
        pthread_cond_broadcast(&client->idle);
    }
    pthread_mutex_unlock(&client->mu);
}

static void ask_unlink(struct cl_ask *ask)
{
    pthread_mutex_lock(&ask->client->mu);
    list_remove(&ask->node);
    pthread_mutex_unlock(&ask->client->mu);
}

/* ---- the owner of a group ------------------------------------------------------------------ */

struct cl_conn *cl_owner_conn(struct sti_client *client, struct cl_owner *owner,
                              const struct cl_conn *after)
{
    pthread_mutex_lock(&client->mu);
    struct cl_conn *conn = owner->conn;
    pthread_mutex_unlock(&client->mu);
    return conn != NULL ? conn : cl_conn_any(client, after);
}

bool cl_owner_heard(struct sti_client *client, struct cl_owner *owner, struct cl_conn *from,
                    const struct cl_failure *failure)
{
    struct cl_conn *next = from; /* it answers for the group, if only with a refusal */
    uint64_t now = cl_now_us();
    if (failure != NULL && failure->err.code != STI_E_UNAUTHENTICATED &&
        (failure->err.traits & (STI_TRAIT_REFRESH | STI_TRAIT_RETRIABLE)) != 0) {
        next = failure->leader_hint[0] == '\0' ? NULL : cl_conn_get(client, failure->leader_hint);
    }
    pthread_mutex_lock(&client->mu);
    if (failure != NULL && failure->err.code == STI_E_TIMED_OUT) {
        owner->silent = from;
        owner->silent_until_us = now + SILENT_US;
    }
    if (next != from && next == owner->silent && now < owner->silent_until_us) {
        next = NULL;
    }
    owner->conn = next;
    pthread_mutex_unlock(&client->mu);
    return next != NULL && next != from;
}

/* ---- attempts ------------------------------------------------------------------------------ */

/* How long to wait before the next attempt. @return false: it is no use */
static bool may_repeat(struct cl_ask *ask, uint64_t *wait_us)
{
    const struct sti_err *err = &ask->failure.err;
    if (ask->once || ask->failure.expired) {
        *wait_us = 0;
        return !ask->once;
    }
    uint32_t tried = ++ask->failures;
    bool moved =
        ask->owner != NULL && cl_owner_heard(ask->client, ask->owner, ask->conn, &ask->failure);
    bool others = tried < atomic_load(&ask->client->conn_count);
    bool unknown = err->code == STI_E_UNKNOWN_TOPIC || err->code == STI_E_UNKNOWN_PARTITION;
    bool better = ask->owner == NULL ? err->code != STI_E_THROTTLED && !ask->fixed : moved;
    if (ask->topic != NULL && (err->traits & STI_TRAIT_REFRESH) != 0) {
        better = cl_topic_moved(ask->topic, ask->partition, ask->conn, &ask->failure);
    }
    *wait_us =
        others && better ? 0 : cl_backoff_us(ask->client, tried - 1, ask->failure.retry_after_ms);
    if (unknown && ask->idempotent) {
        return ask->topic != NULL ? cl_topic_lags(ask->topic, err->code, NULL) : others;
    }
    if (err->code == STI_E_UNAVAILABLE &&
        cl_nobody_there(ask->client, ask->began_us, &ask->failure.err)) {
        return false;
    }
    cl_tell_waiting(ask->client, ask->began_us);
    return cl_may_retry(err->traits, ask->idempotent);
}

static void ask_failed(struct cl_ask *ask)
{
    uint64_t wait;
    bool useful = may_repeat(ask, &wait);
    pthread_mutex_lock(&ask->client->mu);
    bool cancelled = ask->cancelled;
    bool again = !cancelled && useful && cl_now_us() + wait < ask->due_us;
    if (again) {
        cl_alarm_start(ask->client, &ask->retry, cl_now_us() + wait);
    }
    pthread_mutex_unlock(&ask->client->mu);
    if (!again) {
        if (cancelled) {
            uint32_t unknown = ask->failure.err.traits & STI_TRAIT_INDEFINITE;
            ask->failure.err.code = STI_E_CANCELLED;
            ask->failure.err.traits = unknown;
        }
        struct sti_err err = ask->failure.err;
        ask_unlink(ask);
        ask_end(ask, &err);
    }
}

static void retry_fire(struct cl_alarm *alarm, bool cancelled)
{
    struct cl_ask *ask = STI_CONTAINER_OF(alarm, struct cl_ask, retry);
    if (cancelled) {
        ask_failed(ask);
    } else {
        attempt(ask);
    }
}

static void attempt_done(struct cl_call *call, grpc_byte_buffer *in,
                         const struct cl_failure *failure)
{
    struct cl_ask *ask = STI_CONTAINER_OF(call, struct cl_ask, call);
    size_t len = 0;
    memset(&ask->failure, 0, sizeof ask->failure);
    if (failure != NULL) {
        ask->failure = *failure;
        ask_failed(ask);
        return;
    }
    uint8_t *data = cl_gather(in, &len);
    int rc = data == NULL ? sti_err_set(&ask->failure.err, STI_E_NO_MEMORY,
                                        "client: no memory for an answer of %zu bytes", len)
                          : ask->parse(ask, data, len, &ask->failure);
    if (ask->secret && data != NULL) {
        explicit_bzero(data, len);
    }
    free(data);
    if (rc != STI_OK) {
        ask_failed(ask);
        return;
    }
    if (ask->owner != NULL) {
        (void)cl_owner_heard(ask->client, ask->owner, ask->conn, NULL);
    }
    ask_unlink(ask);
    ask_end(ask, NULL);
}

static void attempt(struct cl_ask *ask)
{
    uint64_t due = ask->due_us;
    /* A server that refused the token gets the login: it certainly accepts its own tokens. */
    if (!ask->fixed && ask->failure.err.code != STI_E_UNAUTHENTICATED) {
        ask->conn = ask->topic != NULL   ? cl_topic_leader(ask->topic, ask->partition)
                    : ask->owner != NULL ? cl_owner_conn(ask->client, ask->owner, ask->conn)
                                         : cl_conn_any(ask->client, ask->conn);
    }
    if (ask->idempotent && atomic_load(&ask->client->conn_count) > 1) {
        uint32_t doubled =
            ask->failures + (ask->owner != NULL ? 2u : 0u); /* it may wait for acks */
        uint64_t most = cl_now_us() + ((uint64_t)ATTEMPT_MIN_US << (doubled < 16 ? doubled : 16));
        due = MIN(due, most);
    }
    ask->call.done = attempt_done;
    cl_call_start(&ask->call, ask->conn, ask->method, grpc_raw_byte_buffer_create(&ask->packed, 1),
                  due + CL_DEADLINE_SLACK_US);
}

int cl_parse_nothing(struct cl_ask *ask, const uint8_t *data, size_t len,
                     struct cl_failure *failure)
{
    (void)ask;
    (void)data;
    (void)len;
    (void)failure;
    return STI_OK;
}

/* ---- the interface ------------------------------------------------------------------------- */

void cl_ask_start(struct sti_client *client, struct cl_ask *ask)
{
    size_t len = protobuf_c_message_get_packed_size(ask->request);
    ask->client = client;
    ask->packed = ask->secret ? cl_secret_slice(len) : grpc_slice_malloc(len);
    (void)protobuf_c_message_pack(ask->request, GRPC_SLICE_START_PTR(ask->packed));
    memset(&ask->call, 0, sizeof ask->call);
    memset(&ask->retry, 0, sizeof ask->retry);
    ask->retry.fire = retry_fire;
    ask->retry.for_leader = ask->topic != NULL;
    ask->began_us = cl_now_us();
    ask->failures = 0;
    ask->failure.err.code = STI_OK;
    pthread_mutex_lock(&client->mu);
    client->asking++;
    bool refused = ask->cancelled = ask->cancelled || client->stopping;
    if (!refused) {
        list_push_front(&client->asks, &ask->node);
    }
    pthread_mutex_unlock(&client->mu);
    if (refused) {
        struct sti_err err;
        sti_err_set(&err, STI_E_CANCELLED, "client: the call was cancelled before it was sent");
        err.traits = 0;
        ask_end(ask, &err);
    } else {
        attempt(ask);
    }
}

/* @locks client->mu held */
static void cancel(struct sti_client *client, struct cl_ask *ask)
{
    ask->cancelled = true;
    if (list_is_linked(&ask->node)) { /* it has been started, and has not ended */
        cl_call_cancel(client, &ask->call);
        cl_alarm_cancel(client, &ask->retry);
    }
}

void cl_ask_cancel(struct sti_client *client, struct cl_ask *ask)
{
    pthread_mutex_lock(&client->mu);
    cancel(client, ask);
    pthread_mutex_unlock(&client->mu);
}

void cl_asks_cancel(struct sti_client *client, bool for_good)
{
    pthread_mutex_lock(&client->mu);
    client->stopping = client->stopping || for_good;
    LIST_FOR_EACH (ask, &client->asks, struct cl_ask, node) {
        cancel(client, ask);
    }
    while (for_good && client->asking > 0) {
        pthread_cond_wait(&client->idle, &client->mu);
    }
    pthread_mutex_unlock(&client->mu);
}

struct waiter {
    pthread_mutex_t mu;
    pthread_cond_t cond;
    bool done;
    int rc;
    struct sti_err *err;
};

static void waiter_done(struct cl_ask *ask, const struct sti_err *err)
{
    struct waiter *w = ask->arg;
    pthread_mutex_lock(&w->mu);
    w->rc = err == NULL ? STI_OK : err->code;
    if (err != NULL && w->err != NULL) {
        *w->err = *err;
    }
    w->done = true;
    pthread_cond_signal(&w->cond);
    pthread_mutex_unlock(&w->mu);
}

int cl_ask_run(struct sti_client *client, struct cl_ask *ask, struct sti_err *err)
{
    struct waiter w = {.rc = STI_OK, .err = err};
    if (cl_on_poll_thread(client)) {
        return sti_err_set(err, STI_E_WOULD_BLOCK, "not from a callback: the call would wait");
    }
    pthread_mutex_init(&w.mu, NULL);
    cl_cond_init(&w.cond);
    ask->done = waiter_done;
    ask->arg = &w;
    cl_ask_start(client, ask);
    pthread_mutex_lock(&w.mu);
    while (!w.done) {
        pthread_cond_wait(&w.cond, &w.mu);
    }
    pthread_mutex_unlock(&w.mu);
    pthread_mutex_destroy(&w.mu);
    pthread_cond_destroy(&w.cond);
    return w.rc;
}
