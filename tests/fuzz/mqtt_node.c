/* mqtt_node.c -- the node around fuzz_mqtt.c. mqtt_node.h has the contract. */
#include "mqtt_node.h"

#include "fuzz.h"
#include "streamit/alloc.h"
#include "streamit/minmax.h"

enum { TASKS_MAX = 16, CLIENTS_MAX = 16, READERS_MAX = 32, METRICS_MAX = 16, EPOCH = 1 };

static const char *const names[TOPIC_COUNT] = {"t", "r", "f", "__plugin.mqtt.retained",
                                               "__plugin.mqtt.sessions"};

struct log {
    struct sti_record *records;
    int64_t end;
};

/* A subscription. It is unused while it has no log. */
struct reader {
    const struct log *log;
    uint64_t tag;
    int64_t next;
    bool follows, has_begun;
};

/* A callback that waits for `poll`. */
struct result {
    enum { PUBLISHED, ENSURED, SYNCED, DROPPED } kind;
    uint64_t tag, value;
};

struct sti_gateway_client {
    struct sti_gateway_callbacks callbacks;
    void *user;
    bool is_open, is_woken;
    struct reader readers[READERS_MAX];
    struct result *results;
    size_t result_count, delivered_count;
};

static struct {
    uint64_t now_us;
    uint8_t random;
    bool denies, runs_at_once, is_running;
    struct sti_task *tasks[TASKS_MAX];
    size_t task_count, metric_count;
    struct sti_timer *timers[TASKS_MAX];
    struct sti_metric metrics[METRICS_MAX];
    struct log logs[TOPIC_COUNT];
    struct sti_gateway_client clients[CLIENTS_MAX];
} node;

/* ---- topics */

static enum mqtt_node_topic topic_of(const char *name)
{
    enum mqtt_node_topic topic = TOPIC_T;

    while (topic < TOPIC_COUNT && strcmp(names[topic], name) != 0) {
        topic++;
    }
    return topic;
}

static void wake(struct sti_gateway_client *client)
{
    if (client->is_open && !client->is_woken) {
        client->is_woken = true;
        client->callbacks.wake(client->user);
    }
}

static const uint8_t *copy_of(const uint8_t *data, size_t len)
{
    return data != NULL ? memcpy(sti_xmalloc(MAX(len, 1)), data, len) : NULL;
}

void mqtt_node_append(enum mqtt_node_topic topic, const struct sti_record *record)
{
    struct log *log = &node.logs[topic];

    log->records = sti_xrealloc(log->records, (size_t)(log->end + 1) * sizeof *record);
    struct sti_record *copy = memcpy(&log->records[log->end], record, sizeof *record);
    copy->offset = log->end++;
    copy->key = copy_of(record->key, record->key_len);
    copy->value = copy_of(record->value, record->value_len);
    copy->headers = copy_of(record->headers, record->headers_len);

    for (size_t i = 0; i < CLIENTS_MAX; i++) {
        wake(&node.clients[i]);
    }
}

int64_t mqtt_node_end(enum mqtt_node_topic topic)
{
    return node.logs[topic].end;
}

static int find_topic(void *self, const char *name, struct sti_gateway_topic_info *out)
{
    enum mqtt_node_topic topic = topic_of(name);
    (void)self;

    if (topic == TOPIC_COUNT) {
        return STI_E_UNKNOWN_TOPIC;
    }
    out->name = names[topic];
    out->partitions = topic <= TOPIC_F ? 2 : 1;
    out->created_index = 1u + topic;
    memset(out->id, 1 + (int)topic, sizeof out->id);
    return STI_OK;
}

static bool has_topic(void *self, const char *name)
{
    (void)self;
    return topic_of(name) != TOPIC_COUNT;
}

static uint64_t list_topics(void *self, uint64_t known_index,
                            void (*visit)(void *arg, const struct sti_gateway_topic_info *topic),
                            void *arg)
{
    for (size_t i = TOPIC_T; i <= TOPIC_F && known_index != TOPIC_COUNT; i++) {
        struct sti_gateway_topic_info info = {.struct_size = sizeof info};

        (void)find_topic(self, names[i], &info);
        visit(arg, &info);
    }
    return TOPIC_COUNT;
}

static int reserve_topic(void *self, const char *instance, const struct sti_gateway_topic *topic,
                         struct sti_gateway_reservation **out, struct sti_err *err)
{
    (void)self, (void)instance, (void)topic, (void)err;
    *out = NULL;
    return STI_OK;
}

static int authorize(void *self, const struct sti_gateway_access *access, struct sti_err *err)
{
    (void)self, (void)access;
    return node.denies ? sti_err_set(err, STI_E_PERMISSION_DENIED, "denied") : STI_OK;
}

/* ---- clients */

static int open_plugin(void *self, const struct sti_gateway_plugin *plugin,
                       const struct sti_gateway_callbacks *callbacks, void *user,
                       struct sti_gateway_client **out, struct sti_err *err)
{
    struct sti_gateway_client *client = node.clients;
    (void)self, (void)plugin, (void)err;

    while (client->is_open) {
        FUZZ_EXPECT(++client < node.clients + CLIENTS_MAX);
    }
    *client = (struct sti_gateway_client){.callbacks = *callbacks, .user = user, .is_open = true};
    *out = client;
    return STI_OK;
}

static void client_close(struct sti_gateway_client *client)
{
    free(client->results);
    *client = (struct sti_gateway_client){0};
}

static int result_add(struct sti_gateway_client *client, struct result result)
{
    client->results = sti_xrealloc(client->results, (client->result_count + 1) * sizeof result);
    client->results[client->result_count++] = result;
    wake(client);
    return STI_OK;
}

static int ensure_topic(struct sti_gateway_client *client, const struct sti_gateway_topic *topic,
                        uint64_t tag, struct sti_err *err)
{
    (void)topic, (void)err;
    return result_add(client, (struct result){ENSURED, tag, 0});
}

static int publish(struct sti_gateway_client *client, const struct sti_gateway_message *m,
                   uint64_t tag, struct sti_err *err)
{
    enum mqtt_node_topic topic = topic_of(m->topic);
    struct sti_batch_builder *builder;
    struct sti_batch_iter records = {0};
    struct sti_record record;
    const uint8_t *batch;
    size_t len;

    if (topic == TOPIC_COUNT) {
        return sti_err_set(err, STI_E_UNKNOWN_TOPIC, "no such topic");
    }

    FUZZ_EXPECT(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, err) == STI_OK);
    FUZZ_EXPECT(sti_batch_builder_append(builder, m->timestamp_ms, m->key, m->key_len, m->value,
                                         m->value_len, m->headers, m->header_count, err) == STI_OK);
    FUZZ_EXPECT(sti_batch_builder_finish(builder, &batch, &len, err) == STI_OK);

    const struct sti_slice slice = sti_slice_borrow(batch, len);
    FUZZ_EXPECT(sti_batch_iter_init_slices(&records, &slice, 1, len, err) == STI_OK);
    FUZZ_EXPECT(sti_batch_iter_next(&records, &record, err) == STI_OK);
    mqtt_node_append(topic, &record);

    sti_batch_iter_fini(&records);
    sti_batch_builder_free(builder);
    return result_add(client, (struct result){PUBLISHED, tag, (uint64_t)mqtt_node_end(topic) - 1});
}

static struct reader *reader_find(struct sti_gateway_client *client, uint64_t tag)
{
    for (size_t i = 0; i < READERS_MAX; i++) {
        if (client->readers[i].log != NULL && client->readers[i].tag == tag) {
            return &client->readers[i];
        }
    }
    return NULL;
}

static int reader_add(struct sti_gateway_client *client, const char *name, struct reader reader)
{
    struct reader *place = client->readers;

    FUZZ_EXPECT(has_topic(NULL, name) && reader_find(client, reader.tag) == NULL);
    while (place->log != NULL) {
        FUZZ_EXPECT(++place < client->readers + READERS_MAX);
    }

    *place = reader;
    place->log = &node.logs[topic_of(name)];
    place->next =
        reader.next == STI_FROM_END ? place->log->end : MIN(MAX(reader.next, 0), place->log->end);
    wake(client);
    return STI_OK;
}

static int subscribe(struct sti_gateway_client *client,
                     const struct sti_gateway_subscription *subscription, uint64_t tag,
                     struct sti_err *err)
{
    (void)err;
    return reader_add(client, subscription->topic,
                      (struct reader){.tag = tag, .next = subscription->from});
}

static int follow(struct sti_gateway_client *client, const struct sti_gateway_start *start,
                  uint64_t tag, struct sti_err *err)
{
    (void)err;
    FUZZ_EXPECT(start->partition == 0 || start->partition == 1);
    return reader_add(client, start->topic,
                      (struct reader){.tag = tag, .next = start->offset, .follows = true});
}

static void unsubscribe(struct sti_gateway_client *client, uint64_t tag)
{
    struct reader *reader = reader_find(client, tag);

    if (reader != NULL) {
        reader->log = NULL;
    }
    for (size_t i = 0; i < client->result_count; i++) {
        if (client->results[i].kind == SYNCED && client->results[i].tag == tag) {
            client->results[i].kind = DROPPED;
        }
    }
}

static int sync_reader(struct sti_gateway_client *client, uint64_t tag, uint64_t sync_tag,
                       struct sti_err *err)
{
    (void)err;
    FUZZ_EXPECT(reader_find(client, tag) != NULL);
    return result_add(client, (struct result){SYNCED, tag, sync_tag});
}

static int64_t position(struct sti_gateway_client *client, uint64_t tag, int32_t partition)
{
    const struct reader *reader = reader_find(client, tag);

    (void)partition;
    return reader != NULL ? reader->next : -1;
}

static void reader_deliver(const struct sti_gateway_client *client, struct reader *reader)
{
    const struct sti_gateway_callbacks *callbacks = &client->callbacks;
    bool has_news = !reader->has_begun || reader->next < reader->log->end;

    reader->has_begun = true;
    if (reader->follows && reader->next == 0) {
        callbacks->advanced(client->user, reader->tag, 0, ++reader->next, -1, true);
    }

    while (reader->log != NULL && reader->next < reader->log->end) {
        const struct sti_record record = reader->log->records[reader->next++];
        if (reader->follows) {
            callbacks->followed(client->user, reader->tag, 0, &record, EPOCH);
        } else {
            callbacks->record(client->user, reader->tag, names[reader->log - node.logs], 0,
                              &record);
        }
    }

    if (reader->log != NULL && reader->follows && has_news) {
        callbacks->advanced(client->user, reader->tag, 0, reader->next, EPOCH, false);
    }
}

static void client_poll(struct sti_gateway_client *client)
{
    static const struct sti_err no_error;
    const struct sti_gateway_callbacks *callbacks = &client->callbacks;
    size_t end = client->result_count;

    client->is_woken = false;
    for (size_t i = 0; i < READERS_MAX; i++) {
        if (client->readers[i].log != NULL) {
            reader_deliver(client, &client->readers[i]);
        }
    }

    while (client->is_open && client->delivered_count < end) {
        const struct result result = client->results[client->delivered_count++];

        if (result.kind == PUBLISHED) {
            callbacks->published(client->user, result.tag, STI_OK, 0, (int64_t)result.value,
                                 &no_error);
        } else if (result.kind == ENSURED) {
            callbacks->ensured(client->user, result.tag, STI_OK, &no_error);
        } else if (result.kind == SYNCED) {
            callbacks->synced(client->user, result.tag, result.value, STI_OK, &no_error);
        }
    }
}

static const struct sti_gateway gateway = {.close = client_close,
                                           .poll = client_poll,
                                           .publish = publish,
                                           .subscribe = subscribe,
                                           .unsubscribe = unsubscribe,
                                           .open_plugin = open_plugin,
                                           .ensure_topic = ensure_topic,
                                           .sync = sync_reader,
                                           .position = position,
                                           .authorize = authorize,
                                           .has_topic = has_topic,
                                           .reserve_topic = reserve_topic,
                                           .find_topic = find_topic,
                                           .list_topics = list_topics,
                                           .follow = follow};

/* ---- tasks and time */

static void tasks_run(void)
{
    if (node.is_running) {
        return;
    }

    node.is_running = true;
    while (node.task_count > 0) {
        struct sti_task *task = node.tasks[0];

        memmove(node.tasks, node.tasks + 1, --node.task_count * sizeof(struct sti_task *));
        task->run(task);
    }
    node.is_running = false;
}

static void host_strand_post(void *ctx, struct sti_strand *strand, struct sti_task *task)
{
    (void)ctx, (void)strand;

    FUZZ_EXPECT(node.task_count < TASKS_MAX);
    node.tasks[node.task_count++] = task;
    if (node.runs_at_once) {
        tasks_run();
    }
}

static bool host_timer_cancel(void *ctx, struct sti_timer *timer)
{
    (void)ctx;

    for (size_t i = 0; i < TASKS_MAX; i++) {
        if (node.timers[i] == timer) {
            node.timers[i] = NULL;
            return true;
        }
    }
    return false;
}

static void host_timer_arm(void *ctx, struct sti_timer *timer, uint64_t due_us)
{
    struct sti_timer **place = node.timers;

    (void)host_timer_cancel(ctx, timer);
    while (*place != NULL) {
        FUZZ_EXPECT(++place < node.timers + TASKS_MAX);
    }
    timer->due_us = due_us;
    *place = timer;
}

/* @return NULL if no timer is due by then */
static struct sti_timer *timer_first(uint64_t until_us)
{
    struct sti_timer *first = NULL;

    for (size_t i = 0; i < TASKS_MAX; i++) {
        if (node.timers[i] != NULL && node.timers[i]->due_us <= until_us) {
            first = node.timers[i];
            until_us = first->due_us;
        }
    }
    return first;
}

void mqtt_node_run(void)
{
    uint64_t until_us = node.now_us + 1000000;
    struct sti_timer *timer;

    tasks_run();
    while ((timer = timer_first(until_us)) != NULL) {
        node.now_us = MAX(node.now_us, timer->due_us);
        (void)host_timer_cancel(NULL, timer);
        host_strand_post(NULL, timer->strand, &timer->task);
        tasks_run();
    }
    node.now_us = until_us;
}

void mqtt_node_run_at_once(bool at_once)
{
    tasks_run();
    node.runs_at_once = at_once;
}

static uint64_t host_clock_us(void *ctx, int clock_id)
{
    (void)ctx, (void)clock_id;
    return node.now_us;
}

/* ---- the rest of the host */

static void host_log(void *ctx, int level, const char *event, const char *msg,
                     const struct sti_field *const *fields)
{
    (void)ctx, (void)level, (void)event, (void)msg, (void)fields;
}

static void host_random(void *ctx, void *buf, size_t len)
{
    (void)ctx;
    memset(buf, ++node.random, len);
}

static void host_strand(void *ctx, struct sti_strand *strand)
{
    (void)ctx, (void)strand;
}

static int host_bind(void *ctx, const char *iface, const char *instance, uint16_t major,
                     uint16_t minor_min, struct sti_binding *out, struct sti_err *err)
{
    (void)ctx, (void)iface, (void)instance, (void)major, (void)minor_min, (void)err;
    *out = (struct sti_binding){.vtable = &gateway.iface};
    return STI_OK;
}

static void host_meter(void *ctx, struct sti_meter *meter)
{
    (void)ctx, (void)meter;
}

static struct sti_metric *host_metric(void *ctx, int type, const char *name, const char *labels,
                                      const char *help)
{
    (void)ctx, (void)type, (void)name, (void)labels, (void)help;
    return &node.metrics[node.metric_count++ % METRICS_MAX];
}

/* No client can take a store beyond its limit, or keep the plugin from its topics. */
static void host_health(void *ctx, const char *condition, int level, const char *detail)
{
    (void)ctx, (void)detail;
    FUZZ_EXPECT(level == STI_HEALTH_OK || strcmp(condition, "mqtt_sessions_waiting") == 0 ||
                strcmp(condition, "mqtt_records_lost") == 0);
}

const struct sti_host mqtt_node_host = {.struct_size = sizeof mqtt_node_host,
                                        .instance = "mqtt",
                                        .log = host_log,
                                        .clock_us = host_clock_us,
                                        .random = host_random,
                                        .strand_init = host_strand,
                                        .strand_post = host_strand_post,
                                        .strand_fini = host_strand,
                                        .timer_arm = host_timer_arm,
                                        .timer_cancel = host_timer_cancel,
                                        .bind = host_bind,
                                        .metric = host_metric,
                                        .resource_add = host_meter,
                                        .resource_remove = host_meter,
                                        .health = host_health};

void mqtt_node_init(bool denies)
{
    memset(&node, 0, sizeof node);
    node.now_us = 5000000;
    node.denies = denies;
    for (enum mqtt_node_topic topic = TOPIC_T; topic <= TOPIC_F; topic++) {
        mqtt_node_append(topic, &(struct sti_record){0});
    }
}

void mqtt_node_fini(void)
{
    FUZZ_EXPECT(node.task_count == 0 && timer_first(UINT64_MAX) == NULL);
    for (size_t i = 0; i < CLIENTS_MAX; i++) {
        FUZZ_EXPECT(!node.clients[i].is_open);
    }

    for (struct log *log = node.logs; log < node.logs + TOPIC_COUNT; log++) {
        for (int64_t i = 0; i < log->end; i++) {
            free((void *)(uintptr_t)log->records[i].key);
            free((void *)(uintptr_t)log->records[i].value);
            free((void *)(uintptr_t)log->records[i].headers);
        }
        free(log->records);
    }
}
