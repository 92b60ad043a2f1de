/* fuzz_mqtt.c -- fuzzes a connection of the plugin mqtt, with its mapping and its retained messages.
 *
 * An input has one byte each for the failures of the node, the step at which the connection ends,
 * and the length of a key. Then come the key, which delivered records get, also as their headers,
 * and the client's bytes. The store has a gateway that gives it its own records back.
 */
#include <sys/param.h>

#include "fuzz.h"
#include "plugins/mqtt/session.h"
#include "programs/conformance/protocol/memory_listener.h"

enum {
    LOGIN_FAILS = 1,
    PUBLISH_FAILS = 2,
    SUBSCRIBE_FAILS = 4,
    SLOW = 8,
    BLOCKS = 16,
    PIECE_SHIFT = 5
};

extern const struct sti_plugin sti_plugin_mqtt;

static uint8_t *key; /* a separate allocation, so that the sanitizer detects any overrun */
static size_t key_len;

/* ---- the gateway of the store. It calls back at once, which the store allows. */

static const struct sti_gateway_callbacks *store_callbacks;
static void *store;
static int64_t log_end;
static const struct sti_err no_error;

static int open_plugin(void *self, const struct sti_gateway_plugin *plugin,
                       const struct sti_gateway_callbacks *callbacks, void *user,
                       struct sti_gateway_client **out, struct sti_err *err)
{
    (void)self, (void)plugin, (void)err;
    store_callbacks = callbacks;
    *out = store = user;
    return STI_OK;
}

static void ignore(struct sti_gateway_client *client)
{
    (void)client;
}

static int subscribe(struct sti_gateway_client *client,
                     const struct sti_gateway_subscription *subscription, uint64_t tag,
                     struct sti_err *err)
{
    (void)client, (void)subscription, (void)tag, (void)err;
    return STI_OK;
}

static void unsubscribe(struct sti_gateway_client *client, uint64_t tag)
{
    (void)client, (void)tag;
}

static int ensure_topic(struct sti_gateway_client *client, const struct sti_gateway_topic *topic,
                        uint64_t tag, struct sti_err *err)
{
    (void)client, (void)topic, (void)err;
    store_callbacks->ensured(store, tag, STI_OK, &no_error);
    return STI_OK;
}

static int publish(struct sti_gateway_client *client, const struct sti_gateway_message *m,
                   uint64_t tag, struct sti_err *err)
{
    struct sti_batch_builder *builder;
    struct sti_batch_iter records = {0};
    struct sti_record record;
    const uint8_t *batch;
    size_t len;
    (void)client;

    FUZZ_EXPECT(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, err) == STI_OK);
    FUZZ_EXPECT(sti_batch_builder_append(builder, m->timestamp_ms, m->key, m->key_len, m->value,
                                         m->value_len, m->headers, m->header_count, err) == STI_OK);
    FUZZ_EXPECT(sti_batch_builder_finish(builder, &batch, &len, err) == STI_OK);

    const struct sti_slice slice = sti_slice_borrow(batch, len);
    FUZZ_EXPECT(sti_batch_iter_init_slices(&records, &slice, 1, len, err) == STI_OK);
    FUZZ_EXPECT(sti_batch_iter_next(&records, &record, err) == STI_OK);
    record.offset = log_end++;
    store_callbacks->record(store, 0, m->topic, 0, &record);
    store_callbacks->published(store, tag, STI_OK, 0, record.offset, &no_error);

    sti_batch_iter_fini(&records);
    sti_batch_builder_free(builder);
    return STI_OK;
}

static int sync_now(struct sti_gateway_client *client, uint64_t tag, uint64_t sync_tag,
                    struct sti_err *err)
{
    (void)client, (void)err;
    store_callbacks->synced(store, tag, sync_tag, STI_OK, &no_error);
    return STI_OK;
}

static int64_t position(struct sti_gateway_client *client, uint64_t tag, int32_t partition)
{
    (void)client, (void)tag, (void)partition;
    return log_end;
}

static bool has_topic(void *self, const char *topic)
{
    (void)self;
    return topic[0] != 'm';
}

static int find_topic(void *self, const char *topic, struct sti_gateway_topic_info *out)
{
    (void)self;
    out->id[0] = (uint8_t)topic[0];
    return STI_OK;
}

static uint64_t list_topics(void *self, uint64_t known_index,
                            void (*visit)(void *arg, const struct sti_gateway_topic_info *topic),
                            void *arg)
{
    (void)self, (void)known_index, (void)visit, (void)arg;
    return 1;
}

static int authorize(void *self, const struct sti_gateway_access *access, struct sti_err *err)
{
    (void)self, (void)access, (void)err;
    return STI_OK;
}

static int reserve_topic(void *self, const char *instance, const struct sti_gateway_topic *topic,
                         struct sti_gateway_reservation **out, struct sti_err *err)
{
    (void)self, (void)instance, (void)topic, (void)err;
    *out = NULL;
    return STI_OK;
}

static const struct sti_gateway gateway = {.close = ignore,
                                           .poll = ignore,
                                           .publish = publish,
                                           .subscribe = subscribe,
                                           .unsubscribe = unsubscribe,
                                           .open_plugin = open_plugin,
                                           .ensure_topic = ensure_topic,
                                           .sync = sync_now,
                                           .position = position,
                                           .has_topic = has_topic,
                                           .find_topic = find_topic,
                                           .list_topics = list_topics,
                                           .authorize = authorize,
                                           .reserve_topic = reserve_topic};

/* ---- a host without threads, time or chance */

static void host_log(void *ctx, int level, const char *event, const char *msg,
                     const struct sti_field *const *fields)
{
    (void)ctx, (void)level, (void)event, (void)msg, (void)fields;
}

static uint64_t host_clock_us(void *ctx, int clock_id)
{
    (void)ctx, (void)clock_id;
    return 5000000;
}

static void host_random(void *ctx, void *buf, size_t len)
{
    (void)ctx;
    memset(buf, 7, len);
}

static void host_strand(void *ctx, struct sti_strand *strand)
{
    (void)ctx, (void)strand;
}

static void host_strand_post(void *ctx, struct sti_strand *strand, struct sti_task *task)
{
    (void)ctx, (void)strand;
    task->run(task);
}

static void host_timer_arm(void *ctx, struct sti_timer *timer, uint64_t due_us)
{
    (void)ctx, (void)timer, (void)due_us;
}

static bool host_timer_cancel(void *ctx, struct sti_timer *timer)
{
    (void)ctx, (void)timer;
    return true;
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

static void host_health(void *ctx, const char *condition, int level, const char *detail)
{
    (void)ctx, (void)condition, (void)detail;
    FUZZ_EXPECT(level == STI_HEALTH_OK); /* no client can take the store beyond its limit */
}

static const struct sti_host host = {.struct_size = sizeof host,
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
                                     .resource_add = host_meter,
                                     .resource_remove = host_meter,
                                     .health = host_health};

/* ---- a connection */

static void record_with_key(const struct sti_connection *conn, uint64_t tag, const char *topic,
                            int32_t partition, const struct sti_record *record)
{
    struct sti_record changed = *record;

    if (record->key_len > 0) {
        changed.key = changed.headers = key;
        changed.key_len = changed.headers_len = (uint32_t)key_len;
        changed.header_count = 1;
    }
    mqtt_protocol.record(conn, tag, strcmp(topic, MQTT_ALL_TOPICS) == 0 ? "t" : topic, partition,
                         &changed);
}

/* Run a connection in a new instance. */
static struct memory_result run(const struct memory_script *script, const uint8_t *data, size_t len)
{
    static const struct mapping_rule rule = {.filter = "t/+/r/#", .topic = "r", .place = ""};
    static const void *const rules[] = {&rule};
    static const struct mqtt_conf conf = {
        .rules = {1, rules}, .fallback_topic = "f", .retained_bytes_max = 1024};
    const struct sti_lifecycle *life = sti_plugin_mqtt.life;
    struct sti_protocol protocol = mqtt_protocol;
    struct sti_binding binding = {.vtable = &protocol.iface};

    protocol.record = record_with_key;
    log_end = 0;
    FUZZ_EXPECT(life->create(&host, &conf, &binding.self, NULL) == STI_OK);
    FUZZ_EXPECT(life->start(binding.self, NULL) == STI_OK);

    const struct memory_result result = memory_listener_run(&binding, &host, script, data, len);
    FUZZ_EXPECT(result.violation == NULL);
    FUZZ_EXPECT(((const struct mqtt *)binding.self)->clients.count == 0);

    FUZZ_EXPECT(life->stop(binding.self, 1000, NULL) == STI_OK);
    life->destroy(binding.self);
    return result;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    uint8_t how = fuzz_byte(&data, &len), end_after = fuzz_byte(&data, &len);
    key_len = fuzz_byte(&data, &len);
    if (key_len >= len) {
        return 0;
    }

    key = malloc(MAX(key_len, 1));
    FUZZ_EXPECT(key != NULL);
    memcpy(key, data, key_len);
    data += key_len;
    len -= key_len;

    struct memory_script script = {
        .login_status = how & LOGIN_FAILS ? STI_E_UNAUTHENTICATED : STI_OK,
        .publish_status = how & PUBLISH_FAILS ? STI_E_PERMISSION_DENIED : STI_OK,
        .subscribe_status = how & SUBSCRIBE_FAILS ? STI_E_PERMISSION_DENIED : STI_OK,
        .admit_status = how & BLOCKS ? STI_E_WOULD_BLOCK : STI_OK,
        .is_slow = (how & SLOW) != 0};

    /* It must not matter where TCP splits the input. But that decides when late results come. */
    const struct memory_result whole = run(&script, data, len);
    script.piece_len = 1 + (size_t)(how >> PIECE_SHIFT);
    const struct memory_result split = run(&script, data, len);
    FUZZ_EXPECT(script.is_slow ||
                (whole.records_hash == split.records_hash && whole.sent_hash == split.sent_hash));

    /* Nothing that its own topic has refused is retained. */
    FUZZ_EXPECT(script.publish_status == STI_OK || log_end == 0);

    script.end_after = 1u + end_after / 2u;
    script.breaks = end_after % 2 == 1;
    script.end_status = script.breaks ? STI_OK : STI_E_UNAVAILABLE;
    (void)run(&script, data, len);

    free(key);
    return 0;
}
