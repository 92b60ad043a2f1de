/* connection.c -- an outgoing connection, and the calls that are in flight on it.
 *
 * A connection is CONNECTING, UP, or WAITING for its next attempt. Calls get their ids and their
 * order under connection->mu. While it is CONNECTING, their messages wait in a queue. One timer
 * handles call timeouts, the connect timeout and the next attempt; it is armed for the earliest.
 *
 * The thread that removes a call from the table runs its `done`. `running` counts the threads that
 * may run callbacks, and hang_up waits for them.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "core.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum { PIECES_INLINE = 16, BUCKETS_MIN = 16, BUCKETS_MAX = 4096 };

enum phase { CONNECTING, UP, WAITING };

struct entry {
    struct entry *chain;   /* the next entry in the bucket */
    struct list_node node; /* in `calls`, or in a list of ended calls */
    struct sti_peer_call *call;
    uint64_t id, bytes, timeout_us;
    uint64_t start_us, due_us; /* due_us is UINT64_MAX without a timeout */
    int status;                /* set when the call is removed from the table */
};

struct sti_peer_connection {
    struct peerconn *core;
    struct list_node node; /* core->mu: in core->connections */
    int32_t node_id;
    char *address;
    bool urgent;
    void (*state)(void *ctx, struct sti_peer_connection *connection,
                  const struct sti_peer_event *event);
    void *ctx;
    atomic_uint running; /* threads that may run a callback */

    pthread_mutex_t mu;
    pthread_cond_t idle; /* signaled when `running` decreases */
    enum phase phase;
    bool hung_up, armed;
    struct peerconn_link *link; /* the current link, with a reference; or NULL */
    struct sti_err reason;      /* why the last attempt has failed, or is about to fail */
    unsigned attempts;          /* consecutive failed attempts */
    uint64_t attempt_us;        /* this attempt's deadline, the next one's start, or UINT64_MAX */
    uint64_t up_us;             /* when the last attempt succeeded */
    struct sti_timer timer;
    uint64_t next_id, bytes;
    uint32_t count, bucket_count;
    struct entry **buckets;
    struct list calls;
    struct peerconn_message *waiting, **waiting_end;
};

/* ---- the table of calls ---------------------------------------------------------------------- */

static void insert(struct sti_peer_connection *c, struct entry *e)
{
    STI_ASSERT_LOCKED(&c->mu);
    struct entry **bucket = &c->buckets[e->id % c->bucket_count];

    e->chain = *bucket;
    *bucket = e;
    list_push_back(&c->calls, &e->node);
    c->count++;
    c->bytes += e->bytes;
}

static struct entry *lookup(const struct sti_peer_connection *c, uint64_t id)
{
    STI_ASSERT_LOCKED(&c->mu);
    struct entry *e = c->buckets[id % c->bucket_count];
    while (e != NULL && e->id != id) {
        e = e->chain;
    }
    return e;
}

/* Remove a call from the table. The caller must then finish it. @locks c->mu held */
static void remove_call(struct sti_peer_connection *c, struct entry *e, int status)
{
    STI_ASSERT_LOCKED(&c->mu);
    struct entry **at = &c->buckets[e->id % c->bucket_count];
    while (*at != e) {
        at = &(*at)->chain;
    }

    *at = e->chain;
    list_remove(&e->node);
    STI_ASSERT(c->count > 0 && c->bytes >= e->bytes);
    c->count--;
    c->bytes -= e->bytes;
    e->status = status;
}

/* Free the entry of a removed call, and run its `done`. @locks none */
static void finish(struct sti_peer_connection *c, struct entry *e, const struct sti_err *err,
                   const struct sti_slice *response, uint32_t response_count)
{
    STI_ASSERT(!list_is_linked(&e->node));
    struct sti_peer_call *call = e->call;
    int status = e->status;

    sti_histogram_record(c->core->seconds, sti_now_us(c->core->host) - e->start_us);
    free(e);
    call->response = response;
    call->response_count = response_count;
    peerconn_call_ended(c->core, PEERCONN_OUT, status);
    call->done(call, status, err);
}

/* Finish a list of removed calls, in order. */
static void finish_all(struct sti_peer_connection *c, struct list *ended, const struct sti_err *err)
{
    LIST_FOR_EACH_SAFE (e, ended, struct entry, node) {
        list_remove(&e->node);
        finish(c, e, err, NULL, 0);
    }
}

/* Move the calls that are due at `now_us` to `ended`; UINT64_MAX moves all. @locks c->mu held */
static void remove_due(struct sti_peer_connection *c, uint64_t now_us, int status,
                       struct list *ended)
{
    STI_ASSERT_LOCKED(&c->mu);

    LIST_FOR_EACH_SAFE (e, &c->calls, struct entry, node) {
        if (e->due_us <= now_us) {
            remove_call(c, e, status);
            list_push_back(ended, &e->node);
        }
    }
}

static void drop_waiting(struct sti_peer_connection *c)
{
    STI_ASSERT_LOCKED(&c->mu);

    while (c->waiting != NULL) {
        struct peerconn_message *message = c->waiting;
        c->waiting = message->next;
        peerconn_message_free(message);
    }
    c->waiting_end = &c->waiting;
}

/* Free the queued messages of calls that have ended, so that the queue stays bounded.
 * @locks c->mu held */
static void prune_waiting(struct sti_peer_connection *c)
{
    STI_ASSERT_LOCKED(&c->mu);
    struct peerconn_message **at = &c->waiting;
    while (*at != NULL) {
        struct peerconn_message *message = *at;
        if (lookup(c, message->id) != NULL) {
            at = &message->next;
        } else {
            *at = message->next;
            peerconn_message_free(message);
        }
    }
    c->waiting_end = at;
}

/* ---- callbacks and the timer ---------------------------------------------------------------- */

/* Return the link's connection, which stays valid until callback_end; NULL after hang_up. */
static struct sti_peer_connection *callback_begin(struct peerconn_link *link)
{
    pthread_mutex_lock(&link->mu);
    struct sti_peer_connection *c = link->connection;
    if (c != NULL) {
        (void)atomic_fetch_add(&c->running, 1);
    }
    pthread_mutex_unlock(&link->mu);
    return c;
}

static void callback_end(struct sti_peer_connection *c)
{
    pthread_mutex_lock(&c->mu);
    STI_ASSERT(atomic_load(&c->running) > 0);
    (void)atomic_fetch_sub(&c->running, 1);
    pthread_cond_broadcast(&c->idle);
    pthread_mutex_unlock(&c->mu);
}

/* Make the timer fire no later than `due_us`. @locks c->mu held */
static void schedule_timer(struct sti_peer_connection *c, uint64_t due_us)
{
    STI_ASSERT_LOCKED(&c->mu);
    const struct sti_host *host = c->core->host;

    if (c->hung_up || due_us == UINT64_MAX) {
        return;
    }

    if (c->armed && c->timer.due_us <= due_us) {
        return;
    }
    if (c->armed && !host->timer_cancel(host->ctx, &c->timer)) {
        return; /* it is firing, and will arm itself again */
    }

    c->armed = true;
    host->timer_arm(host->ctx, &c->timer, due_us);
}

/* Restart the timeouts at the last arrival of a part of a response. On a slow link a response takes
 * any time, and the other responses wait behind it. @locks c->mu held */
static void extend_timeouts(struct sti_peer_connection *c)
{
    STI_ASSERT_LOCKED(&c->mu);
    uint64_t arriving_us = c->phase == UP ? atomic_load(&c->link->arriving_us) : 0;
    LIST_FOR_EACH (e, &c->calls, struct entry, node) {
        e->due_us = MAX(e->due_us, arriving_us + e->timeout_us);
    }
}

static uint64_t next_due_us(const struct sti_peer_connection *c)
{
    uint64_t due_us = c->phase == UP ? UINT64_MAX : c->attempt_us;
    LIST_FOR_EACH (e, &c->calls, struct entry, node) {
        due_us = MIN(due_us, e->due_us);
    }
    return due_us;
}

/* Start to connect. The caller is counted in `running`. @locks none */
static void connect_attempt(struct sti_peer_connection *c)
{
    struct peerconn *core = c->core;
    struct peerconn_link *link = core->ops->new_link(core->engine, c->address);

    pthread_mutex_lock(&c->mu);
    bool hung_up = c->hung_up;
    uint64_t now_us = sti_now_us(core->host);

    if (link != NULL) {
        peerconn_link_ref(link); /* for this function: an open link can close at any time */
        link->urgent = c->urgent;
        link->connection = hung_up ? NULL : c;
    }

    if (!hung_up && link == NULL) {
        (void)sti_err_set(&c->reason, STI_E_UNAVAILABLE, "no memory for a connection to %s",
                          c->address);
        c->attempt_us = now_us + (uint64_t)core->conf->reconnect_max_ms * 1000u;
        schedule_timer(c, c->attempt_us);
    } else if (!hung_up) {
        peerconn_link_ref(link);
        c->link = link;
        c->phase = CONNECTING;
        sti_err_clear(&c->reason);
        c->attempt_us = now_us + (uint64_t)core->conf->connect_timeout_ms * 1000u;
        schedule_timer(c, c->attempt_us);
    }
    pthread_mutex_unlock(&c->mu);

    if (link == NULL) {
        return;
    }

    core->ops->open(link);
    if (hung_up) {
        core->ops->close(link);
    } else if (!peerconn_link_hello(link, c->node_id, STI_OK, "")) {
        core->ops->close(link);
    }

    peerconn_link_unref(link);
}

static void on_timer(struct sti_task *task)
{
    struct sti_peer_connection *c = STI_CONTAINER_OF(task, struct sti_peer_connection, timer.task);
    struct sti_err err;
    struct peerconn_link *timed_out = NULL;
    bool begin = false;
    uint64_t now_us = sti_now_us(c->core->host);

    pthread_mutex_lock(&c->mu);
    (void)atomic_fetch_add(&c->running, 1);
    c->armed = false;
    struct list expired = {0};

    if (!c->hung_up) {
        extend_timeouts(c);
        remove_due(c, now_us, STI_E_TIMED_OUT, &expired);
    }

    prune_waiting(c);

    /* attempt_us ends the backoff while WAITING, and the attempt while CONNECTING. */
    if (!c->hung_up && c->phase != UP && c->attempt_us <= now_us) {
        begin = c->phase == WAITING;
        timed_out = c->phase == CONNECTING ? c->link : NULL;
        c->attempt_us = UINT64_MAX;
    }

    if (timed_out != NULL) {
        peerconn_link_ref(timed_out);
        (void)sti_err_set(&c->reason, STI_E_UNAVAILABLE, "%s did not answer within %lld ms",
                          c->address, (long long)c->core->conf->connect_timeout_ms);
    }

    schedule_timer(c, next_due_us(c));
    pthread_mutex_unlock(&c->mu);

    /* Callbacks run without the lock, because they may start another call. */
    (void)sti_err_set(&err, STI_E_TIMED_OUT, "node %d at %s did not answer in time",
                      (int)c->node_id, c->address);
    finish_all(c, &expired, &err);

    if (timed_out != NULL) {
        c->core->ops->close(timed_out);
        peerconn_link_unref(timed_out);
    }

    if (begin) {
        connect_attempt(c);
    }
    callback_end(c);
}

/* ---- events of a link ------------------------------------------------------------------------ */

static void notify_state(struct sti_peer_connection *c, const struct sti_peer_event *event)
{
    if (c->state != NULL) {
        c->state(c->ctx, c, event);
    }
}

/* Send the queued messages. Calls above the remote limit move to `too_large`. @locks c->mu held */
static void send_waiting(struct sti_peer_connection *c, struct peerconn_link *link,
                         struct list *too_large)
{
    STI_ASSERT_LOCKED(&c->mu);

    while (c->waiting != NULL) {
        struct peerconn_message *message = c->waiting;
        struct entry *e = lookup(c, message->id);
        c->waiting = message->next;

        if (e != NULL && message->payload_len <= link->payload_max) {
            (void)peerconn_link_send(link, message);
            continue;
        }

        peerconn_message_free(message);
        if (e != NULL) {
            remove_call(c, e, STI_E_MESSAGE_TOO_LARGE);
            list_push_back(too_large, &e->node);
        }
    }

    c->waiting_end = &c->waiting;
}

void peerconn_connection_on_hello(struct peerconn_link *link, const struct peerconn_frame *hello)
{
    struct sti_peer_connection *c = callback_begin(link);
    struct peerconn *core = link->core;
    struct sti_err err;
    struct list refused = {0};
    int rc = hello->status;

    if (c == NULL) {
        return;
    }

    sti_err_clear(&err);
    if (rc != STI_OK) {
        (void)sti_err_set(&err, rc, "%s refused the connection: %.180s", c->address, hello->text);
    } else if ((rc = peerconn_cluster_check(core->host, hello->hello.cluster_id, &err)) != STI_OK) {
        (void)sti_err_wrap(&err, rc, "%s", c->address);
    } else if (c->node_id != -1 && link->node_id != c->node_id) {
        rc = sti_err_set(&err, STI_E_PRECONDITION, "%s is node %d, not node %d", c->address,
                         (int)link->node_id, (int)c->node_id);
    } else {
        rc = peerconn_certificate_check(link, &err);
    }

    /* The two differ only if it is this node that refuses. */
    if (rc != hello->status) {
        peerconn_report_refusal(core, c->address, &err);
    }

    pthread_mutex_lock(&c->mu);
    bool up = rc == STI_OK && c->link == link;
    if (up) {
        c->phase = UP;
        c->attempts = 0;
        c->up_us = sti_now_us(c->core->host);
        send_waiting(c, link, &refused);
    } else {
        c->reason = err;
    }
    pthread_mutex_unlock(&c->mu);

    if (up) {
        core->ops->flush(link);
        sti_metric_add(core->connects, 1);
        sti_metric_add(core->metrics[PEERCONN_OUT].links, 1);
        sti_log(core->host, STI_LOG_INFO, "peer_connected", "connected to another node",
                STI_F_INT("node_id", link->node_id), STI_F_STR("address", c->address));
        notify_state(c, &(struct sti_peer_event){.struct_size = sizeof(struct sti_peer_event),
                                                 .state = STI_PEER_UP,
                                                 .node_id = link->node_id,
                                                 .incarnation = hello->hello.incarnation,
                                                 .err = &err});

        /* These calls were accepted before the hello brought the limit of the other node. */
        (void)sti_err_set(&err, STI_E_MESSAGE_TOO_LARGE,
                          "%s accepts requests of at most %llu bytes", c->address,
                          (unsigned long long)link->payload_max);
        finish_all(c, &refused, &err);
    } else {
        core->ops->close(link);
    }

    callback_end(c);
}

void peerconn_connection_on_response(struct peerconn_link *link, const struct peerconn_frame *frame,
                                     struct cursor *cursor)
{
    struct sti_slice inline_slices[PIECES_INLINE], *slices = inline_slices;
    struct sti_err err;
    struct sti_peer_connection *c = callback_begin(link);

    uint32_t pieces = (uint32_t)cursor_count_slices(cursor, frame->payload_len);
    if (pieces > PIECES_INLINE) {
        slices = malloc(pieces * sizeof *slices);
    }

    struct entry *e = NULL;
    if (c != NULL) {
        pthread_mutex_lock(&c->mu);
        e = lookup(c, frame->id);
        if (e != NULL) {
            remove_call(c, e, frame->status);
        }
        pthread_mutex_unlock(&c->mu);
    }

    sti_err_clear(&err);
    if (slices == NULL) {
        pieces = 0;
        cursor->left = 0; /* skip the rest of the message */
        link->core->ops->close(link);
    } else {
        (void)cursor_get_slices(cursor, frame->payload_len, true, slices, pieces);
    }

    if (e != NULL) {
        if (slices == NULL) {
            e->status = STI_E_NO_MEMORY;
        }
        if (e->status != STI_OK) {
            (void)sti_err_set(&err, e->status, "node %d: %.200s", (int)link->node_id, frame->text);
        }

        sti_metric_add(link->core->metrics[PEERCONN_IN].bytes, frame->payload_len);
        finish(c, e, &err, slices, pieces);
    }

    for (uint32_t i = 0; i < pieces; i++) {
        sti_slice_release(&slices[i]);
    }

    if (slices != inline_slices) {
        free(slices);
    }
    if (c != NULL) {
        callback_end(c);
    }
}

/* Return the delay before the next attempt: exponential backoff, with jitter in its upper half. */
static uint64_t backoff_us(struct sti_peer_connection *c)
{
    const struct peerconn_conf *conf = c->core->conf;
    uint64_t ms = (uint64_t)conf->reconnect_min_ms << MIN(c->attempts, 20);
    ms = MIN(ms, (uint64_t)conf->reconnect_max_ms);
    c->attempts++;
    return ms * 500u + c->core->ops->random(c->core->engine) % (ms * 500u + 1u);
}

void peerconn_connection_on_closed(struct peerconn_link *link, const struct sti_err *reason)
{
    struct sti_peer_connection *c = callback_begin(link);
    struct peerconn *core = link->core;
    struct sti_err err = *reason;

    if (c == NULL) {
        return;
    }

    pthread_mutex_lock(&c->mu);
    bool was_up = c->phase == UP;
    if (was_up) {
        (void)sti_err_set(&err, STI_E_CONNECTION_LOST,
                          "node %d at %s: the connection broke: %.150s", (int)c->node_id,
                          c->address, reason->msg);
    } else if (c->reason.code != STI_OK) {
        err = c->reason;
    } else {
        (void)sti_err_set(&err, STI_E_UNAVAILABLE, "cannot connect to %s: %.200s", c->address,
                          reason->msg);
    }

    struct list lost = {0};
    remove_due(c, UINT64_MAX, err.code, &lost);
    c->phase = WAITING;
    c->attempt_us = UINT64_MAX;
    c->reason = err;

    if (was_up) {
        (void)sti_err_set(&c->reason, STI_E_UNAVAILABLE, "%s", err.msg);
    }

    bool ours = c->link == link; /* false after hang_up */
    c->link = NULL;
    drop_waiting(c);
    pthread_mutex_unlock(&c->mu);

    if (was_up) {
        sti_metric_sub(core->metrics[PEERCONN_OUT].links, 1);
    } else {
        sti_metric_add(core->connect_failures, 1);
    }

    sti_log(core->host, was_up ? STI_LOG_WARN : STI_LOG_DEBUG,
            was_up ? "peer_lost" : "peer_unreachable",
            was_up ? "the connection to another node broke" : "another node cannot be reached",
            STI_F_INT("node_id", c->node_id), STI_F_STR("address", c->address),
            STI_F_STR("reason", err.msg));
    notify_state(c, &(struct sti_peer_event){.struct_size = sizeof(struct sti_peer_event),
                                             .state = !was_up && reason->code == STI_E_NOT_FOUND
                                                          ? STI_PEER_GONE
                                                          : STI_PEER_DOWN,
                                             .err = &err});
    finish_all(c, &lost, &err);

    /* Only now may the next attempt start, so that `state` callbacks keep their order. */
    pthread_mutex_lock(&c->mu);
    STI_ASSERT(c->phase == WAITING && c->link == NULL);
    if (!c->hung_up) {
        /* Reconnect at once, because only an attempt shows whether the remote process has ended.
         * Back off if the attempt has failed, or the connection broke right after it was
         * established. */
        uint64_t now = sti_now_us(core->host);
        bool lasted = was_up && now - c->up_us >= (uint64_t)core->conf->reconnect_min_ms * 1000u;
        c->attempt_us = now + (lasted ? 0 : backoff_us(c));
        schedule_timer(c, c->attempt_us);
    }
    pthread_mutex_unlock(&c->mu);

    if (ours) {
        peerconn_link_unref(link);
    }
    callback_end(c);
}

/* ---- the interface -------------------------------------------------------------------------- */

static void connection_free(struct sti_peer_connection *c)
{
    pthread_cond_destroy(&c->idle);
    pthread_mutex_destroy(&c->mu);
    free((void *)c->buckets);
    free(c->address);
    free(c);
}

int peerconn_dial(void *self, const struct sti_peer_dial *args, struct sti_peer_connection **out,
                  struct sti_err *err)
{
    struct peerconn *core = self;
    uint32_t buckets = BUCKETS_MIN;
    *out = NULL;
    if (args->address == NULL || args->address[0] == '\0' ||
        strnlen(args->address, sizeof core->address) >= sizeof core->address) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s: no address to connect to",
                           core->host->instance);
    }
    if (atomic_load(&core->draining)) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "this node is stopping");
    }
    while (buckets < (uint64_t)core->conf->calls_in_flight_max && buckets < BUCKETS_MAX) {
        buckets *= 2;
    }

    struct sti_peer_connection *c = xcalloc(1, sizeof *c);
    char *address = xstrdup(args->address);
    struct entry **table = xcalloc(buckets, sizeof(struct entry *));

    bool has_flags =
        args->struct_size >= offsetof(struct sti_peer_dial, flags) + sizeof args->flags;
    bool urgent = has_flags && (args->flags & STI_PEER_DIAL_URGENT) != 0;
    *c = (struct sti_peer_connection){.core = core,
                                      .node_id = args->node_id,
                                      .address = address,
                                      .urgent = urgent,
                                      .state = args->state,
                                      .ctx = args->ctx,
                                      .phase = WAITING,
                                      .attempt_us = UINT64_MAX,
                                      .timer = {.task = {.run = on_timer}},
                                      .bucket_count = buckets,
                                      .buckets = table};
    c->timer.strand = core->host->urgent; /* timeouts must not wait for a slow disk */
    c->waiting_end = &c->waiting;
    pthread_mutex_init(&c->mu, NULL);
    pthread_cond_init(&c->idle, NULL);

    pthread_mutex_lock(&core->mu);
    list_push_front(&core->connections, &c->node);
    pthread_mutex_unlock(&core->mu);

    (void)atomic_fetch_add(&c->running, 1);
    *out = c;
    connect_attempt(c);
    callback_end(c);
    return STI_OK;
}

static int check_call(const struct sti_peer_connection *c, const struct sti_peer_call *call,
                      uint64_t len, struct sti_err *err)
{
    const struct peerconn_conf *conf = c->core->conf;
    if (!peerconn_name_is_valid(call->service) || !peerconn_name_is_valid(call->method)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a name of a service or method must have 1 to %u printable characters",
                           STI_PEER_NAME_MAX);
    }

    if (call->request_count > STI_PEER_SLICE_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a request of %u slices; the limit is %u",
                           call->request_count, STI_PEER_SLICE_MAX);
    }

    if (len > (uint64_t)conf->message_bytes_max) {
        return sti_err_set(err, STI_E_MESSAGE_TOO_LARGE,
                           "a request of %llu bytes; message_bytes_max is %lld",
                           (unsigned long long)len, (long long)conf->message_bytes_max);
    }

    return STI_OK;
}

/* Check that the connection can accept a call of `len` bytes now. @locks c->mu held */
static int admit(const struct sti_peer_connection *c, uint64_t len, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&c->mu);
    const struct peerconn_conf *conf = c->core->conf;
    uint64_t bytes_max = (uint64_t)conf->bytes_in_flight_max;

    if (atomic_load(&c->core->draining) || c->hung_up) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "this node is stopping");
    }
    if (c->phase == WAITING) {
        return sti_err_set(err, c->reason.code, "%s", c->reason.msg);
    }
    if (c->count >= (uint64_t)conf->calls_in_flight_max) {
        return sti_err_set(err, STI_E_THROTTLED,
                           "too many calls in flight (calls_in_flight_max = %lld) to node %d",
                           (long long)conf->calls_in_flight_max, (int)c->node_id);
    }

    uint64_t unsent = 0;
    if (c->link != NULL) {
        pthread_mutex_lock(&c->link->mu);
        unsent = c->link->unsent;
        pthread_mutex_unlock(&c->link->mu);
    }

    /* These limits never refuse a lone call. Unsent bytes have their own limit, because they
     * can outlast a call that timed out. */
    bool too_much_in_flight = c->bytes > 0 && c->bytes + len > bytes_max;
    bool too_much_unsent = unsent > 0 && unsent + len > bytes_max + bytes_max / 2;
    if (too_much_in_flight || too_much_unsent) {
        return sti_err_set(err, STI_E_THROTTLED,
                           "too many bytes in flight (bytes_in_flight_max = %lld) to node %d",
                           (long long)conf->bytes_in_flight_max, (int)c->node_id);
    }

    if (c->phase == UP && c->link != NULL && len > c->link->payload_max) {
        return sti_err_set(
            err, STI_E_MESSAGE_TOO_LARGE, "a request of %llu bytes; node %d accepts at most %llu",
            (unsigned long long)len, (int)c->node_id, (unsigned long long)c->link->payload_max);
    }

    return STI_OK;
}

int peerconn_call(struct sti_peer_connection *c, struct sti_peer_call *call, struct sti_err *err)
{
    struct peerconn *core = c->core;
    struct peerconn_frame frame = {.kind = PEERCONN_CALL, .timeout_ms = call->timeout_ms};
    uint64_t now_us = sti_now_us(core->host);
    uint64_t len = sti_slices_len(call->request, call->request_count);
    struct peerconn_link *link = NULL;

    call->response = NULL;
    call->response_count = 0;

    int rc = check_call(c, call, len, err);
    if (rc != STI_OK) {
        return rc;
    }

    memcpy(frame.service, call->service, strnlen(call->service, sizeof frame.service - 1));
    memcpy(frame.method, call->method, strnlen(call->method, sizeof frame.method - 1));
    struct entry *e = xmalloc(sizeof *e);

    struct peerconn_message *message =
        peerconn_message_new(&frame, call->request, call->request_count);
    if (message == NULL) {
        rc = sti_err_set(err, STI_E_NO_MEMORY, "no memory for a call of %s", call->method);
        goto undo;
    }

    *e = (struct entry){
        .call = call,
        .bytes = len,
        .timeout_us = call->timeout_ms * UINT64_C(1000),
        .start_us = now_us,
        .due_us = call->timeout_ms == 0 ? UINT64_MAX : now_us + call->timeout_ms * UINT64_C(1000)};

    pthread_mutex_lock(&c->mu);
    rc = admit(c, len, err);
    if (rc != STI_OK) {
        pthread_mutex_unlock(&c->mu);
        goto undo;
    }

    /* IDs must ascend on a link, so the message is numbered and queued under one lock. */
    e->id = ++c->next_id;
    peerconn_message_set_id(message, e->id);
    peerconn_call_started(core, PEERCONN_OUT);
    schedule_timer(c, e->due_us);
    insert(c, e);

    if (c->phase == UP) {
        link = c->link;
        peerconn_link_ref(link);
        (void)peerconn_link_send(link, message); /* if the link is closed, its end fails the call */
    } else {
        message->next = NULL;
        *c->waiting_end = message;
        c->waiting_end = &message->next;
    }
    pthread_mutex_unlock(&c->mu);

    if (link != NULL) {
        core->ops->flush(link);
        peerconn_link_unref(link);
    }

    return STI_OK;

undo:
    if (message != NULL) {
        peerconn_message_free(message);
    }
    free(e);
    return rc;
}

bool peerconn_cancel(struct sti_peer_connection *c, const struct sti_peer_call *call)
{
    struct sti_err err;

    pthread_mutex_lock(&c->mu);
    struct entry *e = LIST_OBJECT(list_first(&c->calls), struct entry, node);
    while (e != NULL && e->call != call) {
        e = LIST_OBJECT(list_next(&c->calls, &e->node), struct entry, node);
    }

    if (e != NULL) {
        remove_call(c, e, STI_E_CANCELLED);
        prune_waiting(c);
    }
    pthread_mutex_unlock(&c->mu);

    if (e == NULL) {
        return false;
    }

    (void)sti_err_set(&err, STI_E_CANCELLED, "the call to node %d was cancelled", (int)c->node_id);
    finish(c, e, &err, NULL, 0);
    return true;
}

void peerconn_sever(struct sti_peer_connection *c)
{
    pthread_mutex_lock(&c->mu);
    struct peerconn_link *link = c->link;
    c->attempts = 0;

    /* No attempt is scheduled while the end of the last link is being reported. One that started
     * now could report UP before that DOWN, and the user would never use the connection again. */
    if (c->phase == WAITING && c->attempt_us != UINT64_MAX && !c->hung_up) {
        c->attempt_us = sti_now_us(c->core->host);
        schedule_timer(c, c->attempt_us);
    }

    if (link != NULL) {
        peerconn_link_ref(link);
    }
    pthread_mutex_unlock(&c->mu);

    if (link != NULL) {
        c->core->ops->close(link);
        peerconn_link_unref(link);
    }
}

void peerconn_hang_up(struct sti_peer_connection *c)
{
    struct peerconn *core = c->core;
    struct sti_err err;

    pthread_mutex_lock(&c->mu);
    c->hung_up = true;
    struct peerconn_link *link = c->link;
    bool was_up = c->phase == UP;
    c->phase = WAITING;
    c->link = NULL;
    drop_waiting(c);

    struct list left = {0};
    remove_due(c, UINT64_MAX, STI_E_CANCELLED, &left);

    if (c->armed && core->host->timer_cancel(core->host->ctx, &c->timer)) {
        c->armed = false;
    }

    /* The link can outlive the connection, so its callbacks must not find it any more. */
    if (link != NULL) {
        pthread_mutex_lock(&link->mu);
        link->connection = NULL;
        pthread_mutex_unlock(&link->mu);
    }
    pthread_mutex_unlock(&c->mu);

    (void)sti_err_set(&err, STI_E_CANCELLED, "the connection to node %d was closed",
                      (int)c->node_id);
    finish_all(c, &left, &err);

    if (link != NULL) {
        if (was_up) {
            sti_metric_sub(core->metrics[PEERCONN_OUT].links, 1);
        }
        core->ops->close(link);
        peerconn_link_unref(link);
    }

    /* Running callbacks, and a timer that could not be cancelled, still use the connection. */
    pthread_mutex_lock(&c->mu);
    while (atomic_load(&c->running) > 0 || c->armed) {
        (void)pthread_cond_wait(&c->idle, &c->mu);
    }
    pthread_mutex_unlock(&c->mu);

    pthread_mutex_lock(&core->mu);
    list_remove(&c->node);
    pthread_mutex_unlock(&core->mu);
    connection_free(c);
}

void peerconn_hang_up_all(struct peerconn *core)
{
    while (!list_is_empty(&core->connections)) {
        sti_log(core->host, STI_LOG_WARN, "peer_not_hung_up",
                "a connection to another node is still in use while its plugin stops");
        peerconn_hang_up(
            LIST_OBJECT(list_first(&core->connections), struct sti_peer_connection, node));
    }
}
