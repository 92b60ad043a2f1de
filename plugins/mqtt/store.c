/* store.c -- writes and reads the topic of the retained messages. store.h has the contract.
 *
 * One client of the gateway serves all connections, on a strand. It takes the requests that wait,
 * and runs them as a round:
 *
 *     load ---> create the topic ---> write ---> sync ---> wake the connections
 *
 * Only the sync is needed in each round. It reads the round's own writes back, so the next round
 * knows how much memory is left. Memory changes only by records of the topic, so all nodes agree.
 * A round that fails leaves nothing behind, and the next one opens what is missing.
 *
 * Other nodes can take the last free bytes at the same moment. So a message is refused at the
 * limit, but one that is in the topic already is kept up to twice the limit.
 *
 * An expired message is not delivered, but it stays in memory until its room is needed. A round then
 * clears it with a tombstone, so the limit bounds the topic too. If another node replaces that very
 * message during the round, the tombstone can clear the new one.
 *
 * The messages of a deleted topic are hidden at once. When the cluster state has changed, a sweep
 * follows the next sync, and clears them in a round of its own. A timer makes sure of that sync.
 */
#include "store.h"

#include <pthread.h>
#include <time.h>

#include "headers.h"
#include "index.h"
#include "names.h"
#include "streamit/minmax.h"

#define TOPIC_HEADER "mqtt-topic"
#define COMPACTED    "cleanup.policy=compact"

enum {
    SUBSCRIPTION_TAG = 1,
    OVERHEAD_BYTES = 32,     /* of a message, in the allocator and the index */
    HEADER_PREFIX_BYTES = 6, /* the two lengths of a stored header, at most */
    QUEUE_BYTES_MAX = 8 << 20,
    OWN_HEADERS = 2,       /* that precede those of the message */
    TOMBSTONES_MAX = 4096, /* that the store adds to one round */
    TICK_US = 10000000,
    TOPIC_LAG_MS = 60000 /* a message without a stamp waits this long for its topic to be known */
};

enum step { IDLE, LOADING, CREATING, WRITING, SYNCING };

struct store {
    const struct sti_host *host;
    const struct sti_binding *binding; /* or NULL */
    const struct sti_gateway *gateway; /* or NULL */
    void *gateway_self;
    uint64_t bytes_max;
    char topic[TOPIC_SIZE];
    struct sti_gateway_reservation *reservation;
    struct sti_strand strand;
    struct sti_task task;
    struct sti_timer timer;
    atomic_bool is_posted, is_stopping;
    struct sti_meter meter;
    _Atomic uint64_t bytes, refusals;

    /* No function of the gateway's client is called under the lock. */
    pthread_mutex_t mu;
    pthread_cond_t changed;
    struct index messages; /* of struct retained. The strand reads it without the lock */
    struct store_request *queue, **queue_end;
    size_t queued_bytes;     /* including those of the round */
    int64_t first_expiry_ms; /* no message expires earlier */
    bool has_stopped;

    /* Only the strand uses the rest. */
    struct sti_gateway_client *client;
    bool has_ended, is_subscribed;
    bool is_loaded, is_created;
    bool has_caught_up;  /* since memory was emptied */
    bool is_stale;       /* memory differs from the topic, which must be read again */
    bool has_dropped;    /* memory lacks records, because of the limit */
    int64_t last_offset; /* that memory has; -1: none */

    struct stamp stamp;   /* of its own topic */
    uint64_t swept_index; /* of the cluster state; 0: a sweep is due */
    bool has_leftovers;   /* the last sweep may not have cleared all */
    bool is_timer_armed;

    enum step step;
    struct store_request *round, *next_write;
    size_t awaited;         /* callbacks of this step */
    bool is_blocked;        /* until `writable` */
    bool checks_only;       /* see ensure_topic */
    struct sti_err failure; /* of this step */
};

static bool is_write(const struct store_request *request)
{
    return request->message.key != NULL;
}

static struct bytes name_of(const struct store_request *request)
{
    return (struct bytes){request->message.key, request->message.key_len};
}

/* ---- the messages in memory ------------------------------------------------------------------ */

static struct retained *message_at(const struct store *store, size_t at)
{
    return (struct retained *)(void *)store->messages.items[at];
}

static const struct retained *message_find(const struct store *store, struct bytes name)
{
    return mqtt_index_get(&store->messages, mqtt_index_lower_bound(&store->messages, name), name);
}

static void messages_clear(struct store *store)
{
    pthread_mutex_lock(&store->mu);
    for (size_t i = 0; i < store->messages.count; i++) {
        free(message_at(store, i));
    }
    store->messages.count = 0;
    store->bytes = 0;
    store->first_expiry_ms = INT64_MAX;
    pthread_mutex_unlock(&store->mu);
}

/* Copy bytes to *at, and advance that. @return the copy */
static void *keep(uint8_t **at, const void *data, size_t len)
{
    uint8_t *copy = *at;

    if (len > 0) {
        memcpy(copy, data, len);
    }
    *at += len;
    return copy;
}

/* Take the first header of a record if it has this name. @return its value, or no bytes */
static struct bytes take_header(struct sti_record *record, const char *wanted)
{
    const uint8_t *value, *pos = record->headers, *end = pos + record->headers_len;
    const char *name;
    uint32_t name_len;
    int64_t len;

    if (record->header_count == 0 ||
        sti_record_header_next(&pos, end, &name, &name_len, &value, &len) != STI_OK || len <= 0 ||
        !bytes_equal((struct bytes){(const uint8_t *)name, name_len}, bytes_of(wanted))) {
        return (struct bytes){0};
    }

    record->headers = pos;
    record->headers_len = (uint32_t)(end - pos);
    record->header_count--;
    return (struct bytes){value, (size_t)len};
}

/* @return NULL if the record clears its name, or cannot be kept */
static struct retained *message_new(struct store *store, const struct sti_record *stored)
{
    struct sti_record record = *stored;
    const struct bytes topic = take_header(&record, TOPIC_HEADER);
    const struct bytes stamp = take_header(&record, STAMP_HEADER);
    if (topic.len == 0 || topic.len >= TOPIC_SIZE) {
        return NULL;
    }

    size_t size = sizeof(struct retained) + topic.len + 1 + record.key_len + record.value_len +
                  record.headers_len;
    bool fits = store->bytes + size <= 2 * store->bytes_max;
    struct retained *message = fits ? malloc(size) : NULL;
    if (message == NULL) {
        store->has_dropped = true;
        return NULL;
    }

    uint8_t *at = message->data;
    record.key = keep(&at, record.key, record.key_len);
    record.value = keep(&at, record.value, record.value_len);
    record.headers = keep(&at, record.headers, record.headers_len);
    message->topic = keep(&at, topic.data, topic.len);
    *at = '\0';

    (void)mqtt_stamp_find(store->binding, store->topic, &store->stamp);
    message->stamp = mqtt_stamp_decode(stamp, &store->stamp);
    if (!mqtt_stamp_is_known(&message->stamp)) {
        store->has_leftovers |=
            mqtt_stamp_find(store->binding, message->topic, &message->stamp) != STI_OK;
    }

    message->name = (struct bytes){record.key, record.key_len};
    message->record = record;
    message->expires_ms = mqtt_marks_of(&record).expires_ms;
    message->size = size + OVERHEAD_BYTES;
    return message;
}

/* Replace the message of a name. `message` is given, and may be NULL. */
static void message_set(struct store *store, struct bytes name, struct retained *message)
{
    size_t at = mqtt_index_lower_bound(&store->messages, name);
    struct retained *old = mqtt_index_get(&store->messages, at, name);

    pthread_mutex_lock(&store->mu);
    if (old != NULL && message != NULL) {
        store->messages.items[at] = &message->name;
    } else if (old != NULL) {
        mqtt_index_remove(&store->messages, at);
    } else if (message != NULL) {
        mqtt_index_insert(&store->messages, at, &message->name);
    }
    if (message != NULL) {
        store->first_expiry_ms = MIN(store->first_expiry_ms, message->expires_ms);
    }
    pthread_mutex_unlock(&store->mu);

    store->bytes += message != NULL ? message->size : 0;
    store->bytes -= old != NULL ? old->size : 0;
    free(old);
}

bool mqtt_store_visit(struct store *store, struct bytes prefix, struct bytes from,
                      bool (*visit)(void *arg, const struct retained *message), void *arg)
{
    struct stamp_scan scan = {.gateway = store->binding};
    bool continues = true;

    pthread_mutex_lock(&store->mu);
    size_t at = mqtt_index_lower_bound(&store->messages, from.len > 0 ? from : prefix);
    for (; continues && at < store->messages.count; at++) {
        struct retained *message = message_at(store, at);
        if (!bytes_begin_with(message->name, prefix)) {
            break;
        }
        if (mqtt_stamp_is_current(&scan, message->topic, &message->stamp)) {
            continues = visit(arg, message);
        }
    }
    pthread_mutex_unlock(&store->mu);

    return continues;
}

/* ---- callbacks of the gateway ---------------------------------------------------------------- */

/* Have the task run. @thread any */
static void post(void *user)
{
    struct store *store = user;

    if (!atomic_exchange(&store->is_posted, true)) {
        store->host->strand_post(store->host->ctx, &store->strand, &store->task);
    }
}

static void on_record(void *user, uint64_t tag, const char *topic, int32_t partition,
                      const struct sti_record *record)
{
    struct store *store = user;
    const struct bytes name = {record->key, record->key_len};
    (void)tag, (void)topic, (void)partition;

    /* Offsets go back if the topic was deleted and created again, or has lost its end. A gap
     * means that compaction has overtaken this node, and may have removed a tombstone. */
    store->is_stale |= record->offset <= store->last_offset;
    store->is_stale |= store->has_caught_up && record->offset > store->last_offset + 1;
    store->last_offset = record->offset;

    if (name.len <= RETAINED_NAME_MAX && mqtt_is_text(name) && mqtt_is_name(name)) {
        bool has_message = record->value_len > 0 && record->header_count > 0;
        message_set(store, name, has_message ? message_new(store, record) : NULL);
    }
}

/* Note the result of a call that a step waits for. */
static void on_result(struct store *store, int status, const struct sti_err *err)
{
    store->awaited--;
    if (status != STI_OK) {
        (void)sti_err_set(&store->failure, status, "%s", err->msg);
    }
}

static void on_synced(void *user, uint64_t tag, uint64_t sync_tag, int status,
                      const struct sti_err *err)
{
    struct store *store = user;
    (void)sync_tag;

    store->is_loaded = status == STI_OK;
    if (status == STI_OK) {
        int64_t end = store->gateway->position(store->client, tag, 0);
        store->is_stale |= store->last_offset >= 0 && end <= store->last_offset;
        store->is_created &= end >= 0;
        store->has_caught_up = true;
    }
    on_result(store, status, err);
}

static void on_ensured(void *user, uint64_t tag, int status, const struct sti_err *err)
{
    struct store *store = user;
    (void)tag;

    store->is_created = status == STI_OK;
    on_result(store, status, err);
}

static void on_published(void *user, uint64_t tag, int status, int32_t partition, int64_t offset,
                         const struct sti_err *err)
{
    struct store *store = user;
    struct store_request *request = (struct store_request *)(uintptr_t)tag;
    (void)partition, (void)offset;

    store->awaited--;
    if (status != STI_OK) {
        store->is_created &= status != STI_E_UNKNOWN_TOPIC;
        (void)sti_err_set(&request->result, status, "cannot write %.100s: %s", store->topic,
                          err->msg);
    }
}

static void on_writable(void *user)
{
    ((struct store *)user)->is_blocked = false;
}

static void on_unsubscribed(void *user, uint64_t tag, int status, const struct sti_err *err)
{
    struct store *store = user;
    (void)tag, (void)status, (void)err;

    store->is_subscribed = store->is_loaded = false;
}

static void on_ended(void *user, int status, const struct sti_err *err)
{
    struct store *store = user;

    store->has_ended = true;
    (void)sti_err_set(&store->failure, status, "%s", err->msg);
}

static const struct sti_gateway_callbacks callbacks = {.struct_size = sizeof callbacks,
                                                       .wake = post,
                                                       .ended = on_ended,
                                                       .published = on_published,
                                                       .writable = on_writable,
                                                       .record = on_record,
                                                       .unsubscribed = on_unsubscribed,
                                                       .synced = on_synced,
                                                       .ensured = on_ensured};

/* ---- the calls of a round. An error is in store->failure. ------------------------------------- */

static int client_open(struct store *store)
{
    const struct sti_gateway_plugin plugin = {.struct_size = sizeof plugin,
                                              .rights = STI_RIGHT_READ | STI_RIGHT_WRITE |
                                                        STI_RIGHT_CREATE,
                                              .instance = store->host->instance,
                                              .topics = (const char *const[]){store->topic, NULL}};

    if (store->gateway == NULL) {
        return sti_err_set(&store->failure, STI_E_UNSUPPORTED, "the node has no gateway");
    }
    return store->gateway->open_plugin(store->gateway_self, &plugin, &callbacks, store,
                                       &store->client, &store->failure);
}

static void client_close(struct store *store)
{
    if (store->client != NULL) {
        store->gateway->close(store->client);
    }

    store->client = NULL;
    store->has_ended = store->is_subscribed = store->is_loaded = store->is_blocked = false;
    store->awaited = 0;
}

/* Read the topic from its start, into empty memory. A missing topic stays missing. */
static int subscribe(struct store *store)
{
    const struct sti_gateway_subscription subscription = {.struct_size = sizeof subscription,
                                                          .topic = store->topic,
                                                          .from = STI_FROM_START,
                                                          .flags = STI_SUBSCRIBE_AWAIT_TOPIC};

    store->gateway->unsubscribe(store->client, SUBSCRIPTION_TAG);
    messages_clear(store);
    store->last_offset = -1;
    store->swept_index = 0;
    store->is_stale = store->has_caught_up = store->has_dropped = false;

    int rc =
        store->gateway->subscribe(store->client, &subscription, SUBSCRIPTION_TAG, &store->failure);
    store->is_subscribed = rc == STI_OK;
    return rc;
}

static void begin_sync(struct store *store)
{
    if (store->client == NULL && client_open(store) != STI_OK) {
        return;
    }
    if ((!store->is_subscribed || store->is_stale) && subscribe(store) != STI_OK) {
        return;
    }

    if (store->gateway->sync(store->client, SUBSCRIPTION_TAG, 0, &store->failure) == STI_OK) {
        store->awaited++;
    }
}

/* Each start reads the active segment in full, because it is never compacted. So a new topic gets
 * small ones. An operator may change that, and `checks_only` then asks only for the rest. */
static void ensure_topic(struct store *store)
{
    const char *const settings[] = {COMPACTED, store->checks_only ? NULL : "segment.bytes=4194304",
                                    NULL};
    const struct sti_gateway_topic topic = {
        .struct_size = sizeof topic, .partitions = 1, .name = store->topic, .settings = settings};

    if (store->gateway->ensure_topic(store->client, &topic, 0, &store->failure) == STI_OK) {
        store->awaited++;
    }
}

/* The bytes by which a write increases the memory, at most. @param old  what it replaces, or NULL */
static uint64_t growth_of(const struct store_request *request, const struct retained *old)
{
    const struct sti_gateway_message *message = &request->message;
    if (message->value == NULL) {
        return 0;
    }

    /* A value of the same size always replaces the old one, even in a store that is full. */
    uint64_t len = message->value_len;
    for (size_t i = OWN_HEADERS; i < message->header_count; i++) {
        len += (uint64_t)message->headers[i].name_len + message->headers[i].value_len;
    }
    if (old != NULL) {
        uint64_t old_len = (uint64_t)old->record.value_len + old->record.headers_len;
        return len > old_len ? len - old_len + message->header_count * HEADER_PREFIX_BYTES : 0;
    }

    return sizeof *old + OVERHEAD_BYTES + message->headers[0].value_len + message->key_len + len +
           message->header_count * HEADER_PREFIX_BYTES;
}

/* Put a tombstone at the start of the round. It is released, so the end of the round frees it. */
static void round_add_tombstone(struct store *store, struct bytes name)
{
    struct store_request *tombstone = sti_xcheck(calloc(1, sizeof *tombstone + name.len));

    tombstone->message =
        (struct sti_gateway_message){.struct_size = sizeof tombstone->message,
                                     .topic = store->topic,
                                     .key = memcpy(tombstone + 1, name.data, name.len),
                                     .key_len = name.len};
    tombstone->is_released = tombstone->is_own = true;
    tombstone->next = store->round;
    store->round = tombstone;
}

/* Add tombstones for expired messages to the round. @return the bytes that they free */
static uint64_t clear_expired(struct store *store, int64_t now_ms)
{
    int64_t first_expiry_ms = INT64_MAX;
    uint64_t freed = 0;

    for (size_t i = 0, count = 0; i < store->messages.count; i++) {
        const struct retained *message = message_at(store, i);

        first_expiry_ms = MIN(first_expiry_ms, message->expires_ms); /* a tombstone can fail */
        if (message->expires_ms <= now_ms && count++ < TOMBSTONES_MAX) {
            round_add_tombstone(store, message->name);
            freed += message->size;
        }
    }

    pthread_mutex_lock(&store->mu);
    store->first_expiry_ms = first_expiry_ms;
    pthread_mutex_unlock(&store->mu);
    return freed;
}

static void ignore_topic(void *arg, const struct sti_gateway_topic_info *topic)
{
    (void)arg, (void)topic;
}

/* @return the index of the cluster state; swept_index if no sweep is due */
static uint64_t index_to_sweep(const struct store *store)
{
    return store->gateway->list_topics(store->gateway_self, store->swept_index, ignore_topic, NULL);
}

/* Begin a round that clears the messages of deleted topics, if there are any. */
static void sweep(struct store *store)
{
    uint64_t index = index_to_sweep(store);
    if (index == store->swept_index) {
        return;
    }

    struct stamp_scan scan = {.gateway = store->binding};
    int64_t now_ms = sti_now_ms(store->host);
    store->swept_index = index;
    store->has_leftovers = false;

    pthread_mutex_lock(&store->mu);
    for (size_t i = 0, count = 0; i < store->messages.count && count < TOMBSTONES_MAX; i++) {
        struct retained *message = message_at(store, i);
        if (mqtt_stamp_is_current(&scan, message->topic, &message->stamp)) {
            continue;
        }

        /* A topic can also be missing because this node is behind the others. */
        bool has_existed = mqtt_stamp_is_known(&message->stamp)
                               ? message->stamp.created_index <= index
                               : message->record.timestamp < now_ms - TOPIC_LAG_MS;
        store->has_leftovers = true;
        if (has_existed && scan.status != STI_E_UNAVAILABLE) {
            round_add_tombstone(store, message->name);
            count++;
        }
    }
    pthread_mutex_unlock(&store->mu);

    store->next_write = store->round;
    store->step = store->round != NULL ? WRITING : IDLE;
}

/* Decide which writes of the round fit. */
static void admit_writes(struct store *store)
{
    int64_t now_ms = sti_now_ms(store->host);
    uint64_t added = 0, freed = 0;
    bool may_clear = store->first_expiry_ms <= now_ms;

    (void)mqtt_stamp_find(store->binding, store->topic, &store->stamp);
    for (struct store_request *request = store->round; request != NULL; request = request->next) {
        if (!is_write(request)) {
            continue;
        }
        request->message.topic = store->topic;
        mqtt_stamp_encode(&request->stamp, &store->stamp, request->stamp_header);

        /* The room of an expired message counts only once: when clear_expired frees it. */
        const struct retained *old = message_find(store, name_of(request));
        uint64_t growth = growth_of(request, old != NULL && old->expires_ms > now_ms ? old : NULL);
        uint64_t needed = store->bytes + added + growth;
        if (growth > 0 && needed > store->bytes_max && may_clear) {
            may_clear = false;
            freed = clear_expired(store, now_ms);
        }
        if (growth == 0 || needed <= store->bytes_max + freed) {
            added += growth;
            continue;
        }

        /* The message is in its own topic, so an older one must not pass for the newest. That may
         * be in memory, or among the writes of this round. */
        request->is_skipped = old == NULL && added == 0;
        request->message.value = NULL;
        request->message.value_len = request->message.header_count = 0;
        store->refusals++;
        (void)sti_err_set(&request->result, STI_E_RESOURCE_EXHAUSTED,
                          "the message is stored, but not retained: clear retained messages, or "
                          "raise " RETAINED_LIMIT_OPTION);
    }
}

static void continue_writes(struct store *store)
{
    for (; store->next_write != NULL; store->next_write = store->next_write->next) {
        struct store_request *request = store->next_write;
        struct sti_err err;

        if (!is_write(request) || request->is_skipped) {
            continue;
        }

        int rc =
            store->gateway->publish(store->client, &request->message, (uintptr_t)request, &err);
        if (rc == STI_E_WOULD_BLOCK) {
            store->is_blocked = true;
            return;
        }
        if (rc == STI_OK) {
            store->awaited++;
        } else {
            request->result = err;
        }
    }
}

/* ---- rounds ---------------------------------------------------------------------------------- */

static bool round_has_writes(const struct store *store)
{
    const struct store_request *request = store->round;

    while (request != NULL && !is_write(request)) {
        request = request->next;
    }
    return request != NULL;
}

/* Give store->failure to the writes of the round, or to its syncs, and clear it. */
static void round_fail(struct store *store, bool writes)
{
    for (struct store_request *request = store->round; request != NULL; request = request->next) {
        if (is_write(request) == writes && request->result.code == STI_OK) {
            (void)sti_err_set(&request->result, store->failure.code, "cannot use %.100s: %s",
                              store->topic, store->failure.msg);
        }
    }
    sti_err_clear(&store->failure);
}

static void round_report(struct store *store)
{
    const struct sti_host *host = store->host;
    const char *fault = NULL;
    bool has_clients = false;

    for (struct store_request *request = store->round; request != NULL; request = request->next) {
        int code = request->result.code;
        has_clients |= !request->is_own;
        if (code != STI_OK && code != STI_E_RESOURCE_EXHAUSTED && code != STI_E_MESSAGE_TOO_LARGE) {
            fault = request->result.msg;
        }
    }
    if (!has_clients) {
        return;
    }
    if (fault == NULL && store->has_dropped) {
        fault = "this node lacks retained messages: they need over twice " RETAINED_LIMIT_OPTION;
    }

    host->health(host->ctx, "mqtt_retained", fault != NULL ? STI_HEALTH_DEGRADED : STI_HEALTH_OK,
                 fault != NULL ? fault : "");
}

/* Hand the requests of the round back to their connections. */
static void round_end(struct store *store)
{
    pthread_mutex_lock(&store->mu);
    while (store->round != NULL) {
        struct store_request *request = store->round;

        store->round = request->next;
        store->queued_bytes -= request->size;
        if (request->is_released) {
            free(request);
            continue;
        }
        atomic_store(&request->is_done, true);
        if (request->conn != NULL) {
            request->conn->wake(request->conn);
        }
    }
    pthread_cond_broadcast(&store->changed);
    pthread_mutex_unlock(&store->mu);

    store->next_write = NULL;
    store->step = IDLE;
}

static void round_take(struct store *store)
{
    pthread_mutex_lock(&store->mu);
    store->round = store->queue;
    store->queue = NULL;
    store->queue_end = &store->queue;
    pthread_mutex_unlock(&store->mu);
}

/* Begin the step after the one that has ended. @return false if no request waits */
static bool advance(struct store *store)
{
    bool has_failed = store->failure.code != STI_OK;

    switch (store->step) {
    case IDLE:
        round_take(store);
        if (store->round == NULL) {
            return false;
        }
        store->step = round_has_writes(store) ? LOADING : SYNCING;
        if (store->step == SYNCING || !store->is_loaded || store->is_stale) {
            begin_sync(store);
        }
        break;

    case LOADING:
        if (has_failed) {
            const struct sti_err failure = store->failure;
            round_fail(store, true);
            store->failure = failure;
            store->step = SYNCING;
            break;
        }
        store->step = CREATING;
        store->checks_only = false;
        if (!store->is_created) {
            ensure_topic(store);
        }
        break;

    case CREATING:
        if (store->failure.code == STI_E_PRECONDITION && !store->checks_only) {
            sti_err_clear(&store->failure);
            store->checks_only = true;
            ensure_topic(store);
            break;
        }
        store->step = WRITING;
        if (has_failed) {
            round_fail(store, true);
        } else {
            admit_writes(store);
            store->next_write = store->round;
        }
        break;

    case WRITING:
        continue_writes(store);
        if (store->next_write == NULL && store->awaited == 0) {
            store->step = SYNCING;
            begin_sync(store);
        }
        break;

    case SYNCING:
        if (store->is_stale && !has_failed) {
            begin_sync(store);
            break;
        }
        if (has_failed) {
            round_fail(store, false);
        }
        round_report(store);
        round_end(store);
        if (!has_failed) {
            sweep(store);
        }
        break;
    }
    return true;
}

/* The client has ended, so no result of the round will come. */
static void round_abandon(struct store *store)
{
    const struct sti_err failure = store->failure;

    client_close(store);
    round_fail(store, true);
    store->failure = failure;
    round_fail(store, false);
    round_end(store);
}

static void run_stop(struct store *store)
{
    client_close(store);
    round_end(store);
    round_take(store);
    round_end(store);

    /* A tick that is on its way posts the task again. */
    if (store->is_timer_armed && !store->host->timer_cancel(store->host->ctx, &store->timer)) {
        return;
    }
    store->is_timer_armed = false;

    /* A wake may have posted the task once more, and only its last run may end the strand. */
    if (atomic_exchange(&store->is_posted, true)) {
        return;
    }

    store->host->strand_fini(store->host->ctx, &store->strand);
    pthread_mutex_lock(&store->mu);
    store->has_stopped = true;
    pthread_cond_broadcast(&store->changed);
    pthread_mutex_unlock(&store->mu);
}

static void run(struct sti_task *task)
{
    struct store *store = (struct store *)(void *)((char *)task - offsetof(struct store, task));

    atomic_store(&store->is_posted, false);
    if (atomic_load(&store->is_stopping)) {
        run_stop(store);
        return;
    }

    if (store->client != NULL) {
        store->gateway->poll(store->client);
    }
    if (store->has_ended) {
        round_abandon(store);
    }

    while (store->awaited == 0 && !store->is_blocked && advance(store)) {
    }
}

static void timer_arm(struct store *store)
{
    store->is_timer_armed = true;
    store->host->timer_arm(store->host->ctx, &store->timer, sti_now_us(store->host) + TICK_US);
}

/* Ask for a sync if a sweep is due, since a node may have no clients that do. */
static void tick(struct sti_task *task)
{
    struct store *store =
        (struct store *)(void *)((char *)task - offsetof(struct store, timer.task));

    store->is_timer_armed = false;
    if (atomic_load(&store->is_stopping)) {
        post(store);
        return;
    }

    if (store->has_leftovers) {
        store->swept_index = 0;
    }
    if (store->step == IDLE &&
        mqtt_stamp_find(store->binding, store->topic, &store->stamp) == STI_OK &&
        index_to_sweep(store) != store->swept_index) {
        struct store_request *sync = mqtt_store_sync_new(NULL);
        sync->is_own = true;
        mqtt_store_submit(store, sync);
        mqtt_store_release(store, sync);
    }
    timer_arm(store);
}

/* ---- requests -------------------------------------------------------------------------------- */

struct store_request *mqtt_store_write_new(struct store *store, const struct sti_connection *conn,
                                           struct bytes name,
                                           const struct sti_gateway_message *message)
{
    size_t count = OWN_HEADERS + message->header_count, topic_size = strlen(message->topic) + 1;
    size_t size = sizeof(struct store_request) + count * sizeof *message->headers + topic_size +
                  name.len + message->value_len;
    for (size_t i = 0; i < message->header_count; i++) {
        size += (size_t)message->headers[i].name_len + message->headers[i].value_len;
    }

    struct store_request *request = malloc(size);
    if (request == NULL) {
        return NULL;
    }
    *request = (struct store_request){.size = size, .conn = conn};

    uint8_t *at = (uint8_t *)(request->headers + count);
    request->headers[0] = (struct sti_record_header){.name = TOPIC_HEADER,
                                                     .value = keep(&at, message->topic, topic_size),
                                                     .name_len = sizeof TOPIC_HEADER - 1,
                                                     .value_len = (uint32_t)topic_size - 1};
    request->headers[1] = (struct sti_record_header){.name = STAMP_HEADER,
                                                     .value = request->stamp_header,
                                                     .name_len = sizeof STAMP_HEADER - 1,
                                                     .value_len = STAMP_HEADER_BYTES};
    (void)mqtt_stamp_find(store->binding, message->topic, &request->stamp);

    for (size_t i = OWN_HEADERS; i < count; i++) {
        struct sti_record_header *header = &request->headers[i];
        *header = message->headers[i - OWN_HEADERS];
        header->name = keep(&at, header->name, header->name_len);
        header->value = keep(&at, header->value, header->value_len);
    }

    struct sti_gateway_message *copy = &request->message;
    copy->struct_size = sizeof *copy;
    copy->key = keep(&at, name.data, name.len);
    copy->key_len = name.len;
    copy->timestamp_ms = sti_now_ms(store->host); /* its expiry counts from now */
    if (message->value != NULL) {
        copy->value = keep(&at, message->value, message->value_len);
        copy->value_len = message->value_len;
        copy->headers = request->headers;
        copy->header_count = count;
    }
    return request;
}

struct store_request *mqtt_store_sync_new(const struct sti_connection *conn)
{
    struct store_request *request = sti_xcheck(malloc(sizeof *request));

    *request = (struct store_request){.size = sizeof *request, .conn = conn};
    return request;
}

int mqtt_store_check(struct store *store, struct store_request *write, bool needs_room)
{
    int rc = STI_OK;

    pthread_mutex_lock(&store->mu);
    if (store->queued_bytes >= QUEUE_BYTES_MAX) {
        rc = STI_E_THROTTLED;
    } else if (needs_room && store->first_expiry_ms > write->message.timestamp_ms) {
        uint64_t growth = growth_of(write, message_find(store, name_of(write)));
        if (growth > 0 && store->bytes + growth > store->bytes_max) {
            rc = STI_E_RESOURCE_EXHAUSTED;
            store->refusals++;
        }
    }
    pthread_mutex_unlock(&store->mu);

    write->has_place = rc == STI_OK;
    return rc;
}

void mqtt_store_submit(struct store *store, struct store_request *request)
{
    request->is_submitted = true;

    /* Its message may have created the topic. */
    if (is_write(request) && !mqtt_stamp_is_known(&request->stamp)) {
        (void)mqtt_stamp_find(store->binding, request->headers[0].value, &request->stamp);
    }

    pthread_mutex_lock(&store->mu);
    bool has_room = request->has_place || store->queued_bytes < QUEUE_BYTES_MAX;
    if (has_room) {
        *store->queue_end = request;
        store->queue_end = &request->next;
        store->queued_bytes += request->size;
    }
    pthread_mutex_unlock(&store->mu);

    if (has_room) {
        post(store);
        return;
    }

    (void)sti_err_set(&request->result, STI_E_THROTTLED,
                      "too many retained messages wait for %.100s", store->topic);
    atomic_store(&request->is_done, true);
}

void mqtt_store_release(struct store *store, struct store_request *request)
{
    pthread_mutex_lock(&store->mu);
    bool is_in_use = request->is_submitted && !atomic_load(&request->is_done);
    request->is_released = true;
    pthread_mutex_unlock(&store->mu);

    if (!is_in_use) {
        free(request);
    }
}

/* ---- lifecycle ------------------------------------------------------------------------------- */

static void measure(struct sti_meter *meter, struct sti_meter_reading *out)
{
    const struct store *store = (void *)((char *)meter - offsetof(struct store, meter));

    out->name = "mqtt_retained_bytes";
    out->what = "bytes of retained MQTT messages";
    out->total_option = RETAINED_LIMIT_OPTION;
    out->total = store->bytes_max;
    out->used = store->bytes;
    out->refusals = store->refusals;
}

struct store *mqtt_store_new(const struct sti_host *host, const struct sti_binding *gateway,
                             uint64_t bytes_max)
{
    struct store *store = sti_xcheck(calloc(1, sizeof *store));

    store->host = host;
    store->binding = gateway;
    store->bytes_max = bytes_max;
    store->first_expiry_ms = INT64_MAX;
    if (gateway != NULL) {
        store->gateway = sti_gateway_of(gateway);
        store->gateway_self = gateway->self;
    }
    (void)snprintf(store->topic, sizeof store->topic, STI_PLUGIN_TOPIC_PREFIX "%s.retained",
                   host->instance);

    store->queue_end = &store->queue;
    store->task.run = run;
    store->timer = (struct sti_timer){.task.run = tick, .strand = &store->strand};
    store->meter.measure = measure;
    pthread_mutex_init(&store->mu, NULL);
    pthread_cond_init(&store->changed, NULL);
    host->strand_init(host->ctx, &store->strand);
    host->resource_add(host->ctx, &store->meter);
    return store;
}

int mqtt_store_reserve(struct store *store, struct sti_err *err)
{
    const struct sti_gateway_topic topic = {.struct_size = sizeof topic,
                                            .partitions = 1,
                                            .name = store->topic,
                                            .settings = (const char *const[]){COMPACTED, NULL}};

    timer_arm(store);
    return store->gateway->reserve_topic(store->gateway_self, store->host->instance, &topic,
                                         &store->reservation, err);
}

/* Wait until no request is left, or until the strand has ended. @return false after the deadline */
static bool wait_for(struct store *store, bool the_stop, uint32_t deadline_ms)
{
    struct timespec until;
    bool has_time = true;

    (void)clock_gettime(CLOCK_MONOTONIC, &until);
    int64_t ns = until.tv_nsec + (int64_t)deadline_ms * 1000000;
    until.tv_sec += (time_t)(ns / 1000000000);
    until.tv_nsec = (long)(ns % 1000000000);

    pthread_mutex_lock(&store->mu);
    while (has_time && (the_stop ? !store->has_stopped : store->queued_bytes > 0)) {
        has_time =
            pthread_cond_clockwait(&store->changed, &store->mu, CLOCK_MONOTONIC, &until) == 0;
    }
    pthread_mutex_unlock(&store->mu);

    return has_time;
}

void mqtt_store_drain(struct store *store, uint32_t deadline_ms)
{
    (void)wait_for(store, false, deadline_ms);
}

int mqtt_store_free(struct store *store, uint32_t deadline_ms, struct sti_err *err)
{
    atomic_store(&store->is_stopping, true);
    post(store);
    if (!wait_for(store, true, deadline_ms)) {
        return sti_err_set(err, STI_E_TIMED_OUT, "the task of the retained messages has not ended");
    }

    if (store->reservation != NULL) {
        store->gateway->unreserve_topic(store->reservation);
    }
    store->host->resource_remove(store->host->ctx, &store->meter);
    messages_clear(store);
    free(store->messages.items);
    pthread_cond_destroy(&store->changed);
    pthread_mutex_destroy(&store->mu);
    free(store);
    return STI_OK;
}
