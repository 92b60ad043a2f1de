/* world.c -- see world.h. */
#include "world.h"

#include <stdcountof.h>

#include "streamit/option.h"

extern const struct sti_plugin sti_plugin_schema_registry;
static const struct sti_plugin *const plugin = &sti_plugin_schema_registry;

struct world world;
static int64_t conf[3]; /* memory_bytes_max, cache_bytes_max, timeout_ms */

#define EXPECT(condition)                                                                          \
    do {                                                                                           \
        if (!(condition)) {                                                                        \
            fprintf(stderr, "%s:%d: expected %s\n", __FILE__, __LINE__, #condition);               \
            abort();                                                                               \
        }                                                                                          \
    } while (0)

uint32_t world_below(uint32_t bound)
{
    world.random = world.random * 6364136223846793005u + 1442695040888963407u;
    return (uint32_t)(world.random >> 33) % bound;
}

static bool fault(uint32_t one_in)
{
    return world.has_faults && world_below(one_in) == 0;
}

/* ---- Protobuf ------------------------------------------------------------------------------- */

struct plain_schema {
    struct sr_schema base;
    char text[];
};

/* A text that begins with "!" is not valid. The serialized form has a "#" in front. */
static int plain_parse(const struct sr_input *input, struct sr_budget *budget,
                       struct sr_schema **out, struct sti_err *err)
{
    (void)budget;
    *out = NULL;
    if (input->text[0] == '!') {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "it begins with !");
    }

    struct plain_schema *schema = sti_xcalloc(1, sizeof *schema + input->text_len + 2);
    schema->text[0] = '#';
    memcpy(schema->text + 1, input->text, input->text_len);
    schema->base = (struct sr_schema){.format = &sr_protobuf,
                                      .text = schema->text + 1,
                                      .serialized = schema->text,
                                      .bytes = input->text_len};
    *out = &schema->base;
    return STI_OK;
}

static void plain_free(struct sr_schema *schema)
{
    free(schema);
}

static int plain_same(const struct sr_schema *a, const struct sr_schema *b,
                      struct sr_budget *budget, bool *same, struct sti_err *err)
{
    (void)budget, (void)err;
    *same = strcmp(a->text, b->text) == 0;
    return STI_OK;
}

static int plain_can_read(const struct sr_schema *reader, const struct sr_schema *writer,
                          struct sr_budget *budget, struct sr_messages *messages,
                          struct sti_err *err)
{
    (void)budget, (void)err;
    if (reader->text[0] != writer->text[0]) {
        sr_messages_add(messages, "the first letters differ");
    }
    return STI_OK;
}

const struct sr_format sr_protobuf = {"PROTOBUF", plain_parse, plain_free, plain_same,
                                      plain_can_read};

/* ---- the log -------------------------------------------------------------------------------- */

/* A record on its way to the leader. */
struct world_late {
    struct world_late *next;
    struct world_record record; /* its offset is the expected one, or -1 */
};

static struct world_record record_of(const void *key, size_t key_len, const void *value,
                                     size_t value_len)
{
    return (struct world_record){.offset = -1,
                                 .key = sr_memdup(key, key_len),
                                 .value = sr_memdup(value, value_len),
                                 .key_len = (uint32_t)key_len,
                                 .value_len = (uint32_t)value_len};
}

static void record_free(struct world_record *record)
{
    free(record->key);
    free(record->value);
    *record = (struct world_record){0};
}

/* Append a given record if it has the expected offset. @return its offset, or -1 */
static int64_t log_append(struct world_record *record)
{
    if (record->offset >= 0 && record->offset != world.end) {
        record_free(record);
        world.conflicts++;
        return -1;
    }

    world.log = sti_xrealloc(world.log, (world.count + 1) * sizeof *world.log);
    record->offset = world.end++;
    world.log[world.count++] = *record;
    *record = (struct world_record){0};
    return world.end - 1;
}

static bool log_commit(void)
{
    if (world.committed == world.end) {
        return false;
    }

    const struct world_record *record =
        &world.log[world.count - (size_t)(world.end - world.committed)];
    world.committed++;
    if (world.on_commit != NULL) {
        world.on_commit(record);
    }
    return true;
}

void world_append(const void *key, size_t key_len, const void *value, size_t value_len)
{
    struct world_record record = record_of(key, key_len, value, value_len);

    world.has_topic = true;
    (void)log_append(&record);
    while (log_commit()) {
    }
}

static bool late_step(void)
{
    struct world_late *late = world.late;
    if (late == NULL) {
        return false;
    }

    world.late = late->next;
    if (world_below(2) == 0) {
        (void)log_append(&late->record);
    }
    record_free(&late->record);
    free(late);
    return true;
}

/* ---- the gateway ---------------------------------------------------------------------------- */

enum { SYNCS_MAX = 4096, ENSURES_MAX = 16 };

struct sync {
    uint64_t ticket;
    int64_t target; /* -1: the leader has not been asked yet */
};

enum publishing { NONE, SENT, APPENDED, ENDED };

struct sti_gateway_client {
    const struct sti_gateway_callbacks *callbacks;
    void *user;
    struct world_node *node;
    bool is_woken;

    bool is_subscribed;
    uint64_t tag;
    int64_t position, available; /* -1 without a topic; it may read up to `available` */
    struct sync syncs[SYNCS_MAX];
    size_t sync_count, failed_count; /* the first `failed_count` have timed out */

    uint64_t ensures[ENSURES_MAX];
    size_t ensure_count;
    bool ensure_is_due;

    enum publishing publishing;
    struct world_record record;
    int64_t offset;
    int status;
};

static void client_wake(struct sti_gateway_client *client)
{
    if (!client->is_woken) {
        client->is_woken = true;
        client->callbacks->wake(client->user);
    }
}

static void publish_end(struct sti_gateway_client *client, int status)
{
    if (client->publishing == SENT && status == STI_E_TIMED_OUT) {
        struct world_late *late = sti_xcalloc(1, sizeof *late);
        *late = (struct world_late){.next = world.late, .record = client->record};
        client->record = (struct world_record){0};
        world.late = late;
    }

    world.unknown_outcomes += status == STI_E_TIMED_OUT;
    client->publishing = ENDED;
    client->status = status;
}

static bool publish_step(struct sti_gateway_client *client)
{
    if (client->publishing != SENT && client->publishing != APPENDED) {
        return false;
    }

    if (!world.has_leader || fault(12)) {
        publish_end(client, STI_E_TIMED_OUT);
    } else if (client->publishing == SENT) {
        client->offset = log_append(&client->record);
        client->publishing = APPENDED;
        if (client->offset < 0) {
            publish_end(client, STI_E_PRECONDITION);
        }
    } else if (client->offset < world.committed) {
        /* The gateway's own retry of a stored record is a conflict. */
        publish_end(client, fault(12) ? STI_E_PRECONDITION : STI_OK);
    } else {
        return false;
    }
    return true;
}

static bool read_step(struct sti_gateway_client *client)
{
    bool has_moved = false;
    if (!client->is_subscribed) {
        return false;
    }

    if (client->failed_count < client->sync_count && (!world.has_leader || fault(200))) {
        client->failed_count++;
        return true;
    }
    if (!world.has_leader) {
        return false;
    }

    for (size_t i = 0; i < client->sync_count; i++) {
        has_moved |= client->syncs[i].target < 0;
        client->syncs[i].target =
            client->syncs[i].target < 0 ? world.committed : client->syncs[i].target;
    }
    if (world.has_topic && client->position < 0) {
        client->position = 0;
    }
    if (client->available < world.committed && !client->node->is_lagging) {
        client->available += 1 + world_below((uint32_t)(world.committed - client->available));
        has_moved = true;
    }
    return has_moved;
}

static bool client_step(struct sti_gateway_client *client, uint32_t what)
{
    bool has_moved;

    if (what == 0) {
        has_moved = publish_step(client);
    } else if (what == 1) {
        has_moved = read_step(client);
    } else {
        has_moved = client->ensure_count > 0 && !client->ensure_is_due;
        client->ensure_is_due |= has_moved;
    }

    if (has_moved) {
        client_wake(client);
    }
    return has_moved;
}

static void records_deliver(struct sti_gateway_client *client)
{
    uint64_t tag = client->tag;

    for (size_t i = 0; i < world.count && client->is_subscribed && client->tag == tag; i++) {
        const struct world_record *stored = &world.log[i];
        if (stored->offset >= client->position && stored->offset < client->available) {
            const struct sti_record record = {.offset = stored->offset,
                                              .key = (const uint8_t *)stored->key,
                                              .key_len = stored->key_len,
                                              .value = (const uint8_t *)stored->value,
                                              .value_len = stored->value_len,
                                              .headers = stored->headers,
                                              .headers_len = stored->headers_len,
                                              .header_count = stored->headers_len > 0};
            client->position = stored->offset + 1;
            client->callbacks->record(client->user, tag, SR_TOPIC, 0, &record);
        }
    }

    if (client->tag == tag && client->position >= 0 && client->position < client->available) {
        client->position = client->available;
    }
}

static void syncs_deliver(struct sti_gateway_client *client)
{
    while (client->is_subscribed && client->sync_count > 0) {
        struct sync sync = client->syncs[0];
        bool has_failed = client->failed_count > 0;
        if (!has_failed && (sync.target < 0 || sync.target > client->available)) {
            return;
        }

        struct sti_err err = {0};
        int status = has_failed ? sti_err_set(&err, STI_E_TIMED_OUT, "no leader") : STI_OK;
        memmove(client->syncs, client->syncs + 1, --client->sync_count * sizeof sync);
        client->failed_count -= has_failed;
        client->callbacks->synced(client->user, client->tag, sync.ticket, status, &err);
    }
}

static void gateway_poll(struct sti_gateway_client *client)
{
    struct sti_err err = {0};
    client->is_woken = false;

    if (client->ensure_is_due) {
        uint64_t tag = client->ensures[0];
        memmove(client->ensures, client->ensures + 1, --client->ensure_count * sizeof tag);
        client->ensure_is_due = false;
        world.has_topic = true;
        client->callbacks->ensured(client->user, tag, STI_OK, &err);
    }

    if (client->publishing == ENDED) {
        client->publishing = NONE;
        (void)sti_err_set(&err, client->status, "%s", sti_status_text(client->status));
        client->callbacks->published(client->user, 0, client->status, 0, client->offset, &err);
    }

    records_deliver(client);
    syncs_deliver(client);
}

static int gateway_open(void *self, const struct sti_gateway_plugin *description,
                        const struct sti_gateway_callbacks *callbacks, void *user,
                        struct sti_gateway_client **out, struct sti_err *err)
{
    struct world_node *node = self;
    (void)description, (void)err;

    *out = node->client = sti_xcalloc(1, sizeof **out);
    node->client->callbacks = callbacks;
    node->client->user = user;
    node->client->node = node;
    return STI_OK;
}

static void gateway_close(struct sti_gateway_client *client)
{
    if (client->publishing == SENT) {
        publish_end(client, STI_E_TIMED_OUT);
    }
    client->node->client = NULL;
    free(client);
}

/* Append the name or the value of a header. */
static void header_add(struct world_record *record, const void *data, uint32_t len)
{
    record->headers_len += (uint32_t)sti_varint_put(record->headers + record->headers_len, len);
    memcpy(record->headers + record->headers_len, data, len);
    record->headers_len += len;
}

static int gateway_find_topic(void *self, const char *topic, struct sti_gateway_topic_info *out)
{
    (void)self, (void)topic, (void)out;
    return STI_OK;
}

static int gateway_publish(struct sti_gateway_client *client,
                           const struct sti_gateway_message *message, uint64_t tag,
                           struct sti_err *err)
{
    (void)tag, (void)err;
    EXPECT(client->publishing == NONE);

    client->publishing = SENT;
    client->record = record_of(message->key, message->key_len, message->value, message->value_len);
    if (message->header_count > 0) {
        client->record.offset = strtoll(message->headers[0].value, NULL, 10);
    }
    if (message->header_count > 1) {
        const struct sti_record_header *header = &message->headers[1];
        header_add(&client->record, header->name, header->name_len);
        header_add(&client->record, header->value, header->value_len);
    }
    return STI_OK;
}

static int gateway_subscribe(struct sti_gateway_client *client,
                             const struct sti_gateway_subscription *subscription, uint64_t tag,
                             struct sti_err *err)
{
    (void)err;
    EXPECT(!client->is_subscribed);

    client->is_subscribed = true;
    client->tag = tag;
    client->available = subscription->from == STI_FROM_END ? world.committed : 0;
    client->position = world.has_topic ? client->available : -1;
    return STI_OK;
}

static void gateway_unsubscribe(struct sti_gateway_client *client, uint64_t tag)
{
    if (client->tag == tag) {
        client->is_subscribed = false;
        client->sync_count = client->failed_count = 0;
    }
}

static int gateway_ensure(struct sti_gateway_client *client, const struct sti_gateway_topic *topic,
                          uint64_t tag, struct sti_err *err)
{
    (void)topic, (void)err;
    EXPECT(client->ensure_count < ENSURES_MAX);
    client->ensures[client->ensure_count++] = tag;
    return STI_OK;
}

static int gateway_sync(struct sti_gateway_client *client, uint64_t tag, uint64_t ticket,
                        struct sti_err *err)
{
    (void)err;
    EXPECT(client->is_subscribed && client->tag == tag && client->sync_count < SYNCS_MAX);
    client->syncs[client->sync_count++] = (struct sync){.ticket = ticket, .target = -1};
    return STI_OK;
}

static int64_t gateway_position(struct sti_gateway_client *client, uint64_t tag, int32_t partition)
{
    (void)tag, (void)partition;
    return client->position;
}

static int64_t gateway_skipped_to(struct sti_gateway_client *client, uint64_t tag,
                                  int32_t partition)
{
    (void)client, (void)tag, (void)partition;
    return 0;
}

static int gateway_reserve(void *self, const char *instance, const struct sti_gateway_topic *topic,
                           struct sti_gateway_reservation **out, struct sti_err *err)
{
    (void)self, (void)err;
    EXPECT(instance != NULL && strcmp(topic->name, SR_TOPIC) == 0);
    *out = NULL;
    return STI_OK;
}

static void gateway_unreserve(struct sti_gateway_reservation *reservation)
{
    EXPECT(reservation == NULL);
}

/* Topics that begin with "secret" are denied. */
static int gateway_authorize(void *self, const struct sti_gateway_access *access,
                             struct sti_err *err)
{
    (void)self;
    bool is_denied = access->topic != NULL && strncmp(access->topic, "secret", 6) == 0;
    return is_denied ? sti_err_set(err, STI_E_PERMISSION_DENIED, "denied") : STI_OK;
}

static void gateway_audit(void *self, const struct sti_gateway_access *access)
{
    (void)self;
    EXPECT(access->action != NULL);
}

static const struct sti_gateway gateway = {.close = gateway_close,
                                           .find_topic = gateway_find_topic,
                                           .poll = gateway_poll,
                                           .publish = gateway_publish,
                                           .subscribe = gateway_subscribe,
                                           .unsubscribe = gateway_unsubscribe,
                                           .open_plugin = gateway_open,
                                           .ensure_topic = gateway_ensure,
                                           .sync = gateway_sync,
                                           .position = gateway_position,
                                           .authorize = gateway_authorize,
                                           .audit_change = gateway_audit,
                                           .reserve_topic = gateway_reserve,
                                           .unreserve_topic = gateway_unreserve,
                                           .skipped_to = gateway_skipped_to};

void world_truncate(void)
{
    for (; world.end > world.committed; world.end--) {
        record_free(&world.log[--world.count]);
    }

    for (int i = 0; i < WORLD_NODES; i++) {
        struct sti_gateway_client *client = world.nodes[i].client;
        if (client != NULL && client->publishing == APPENDED && client->offset >= world.end) {
            publish_end(client, STI_E_TIMED_OUT);
            client_wake(client);
        }
    }
}

void world_compact(void)
{
    bool is_loading = false;
    for (int i = 0; i < WORLD_NODES; i++) {
        const struct sti_gateway_client *client = world.nodes[i].client;
        is_loading |= client != NULL && client->is_subscribed &&
                      world.nodes[i].registry->topic.loading != NULL;
    }

    size_t kept = 0;
    for (size_t i = 0; i < world.count; i++) {
        struct world_record *record = &world.log[i];
        bool goes = record->value == NULL && !is_loading && record->offset < world.committed;
        world.removed_tombstones += goes;

        for (size_t k = i + 1; k < world.count && world.log[k].offset < world.committed; k++) {
            goes |=
                record->key_len == world.log[k].key_len && sr_equal(record->key, world.log[k].key);
        }
        if (goes) {
            record_free(record);
        } else {
            world.log[kept++] = *record;
        }
    }
    world.count = kept;
}

/* ---- the host ------------------------------------------------------------------------------- */

static void host_log(void *ctx, int level, const char *event, const char *msg,
                     const struct sti_field *const *fields)
{
    (void)ctx, (void)level, (void)event, (void)msg, (void)fields;
}

static uint64_t host_clock(void *ctx, int clock_id)
{
    (void)ctx, (void)clock_id;
    return world.now_us;
}

static void host_random(void *ctx, void *buffer, size_t len)
{
    (void)ctx;
    memset(buffer, (int)world_below(256), len);
}

static void host_post(void *ctx, struct sti_task *task)
{
    struct world_node *node = ctx;
    EXPECT(node->task_count < countof(node->tasks));
    node->tasks[node->task_count++] = task;
}

static void host_timer_arm(void *ctx, struct sti_timer *timer, uint64_t due_us)
{
    struct world_node *node = ctx;
    EXPECT(node->timer == NULL);
    timer->due_us = due_us;
    node->timer = timer;
}

static bool host_timer_cancel(void *ctx, struct sti_timer *timer)
{
    struct world_node *node = ctx;
    bool was_armed = node->timer == timer;
    node->timer = NULL;
    return was_armed;
}

static int host_bind(void *ctx, const char *iface, const char *instance, uint16_t major,
                     uint16_t minor, struct sti_binding *out, struct sti_err *err)
{
    (void)iface, (void)instance, (void)major, (void)minor, (void)err;
    *out = (struct sti_binding){.vtable = &gateway.iface, .self = ctx};
    return STI_OK;
}

static struct sti_metric *host_metric(void *ctx, int type, const char *name, const char *labels,
                                      const char *help)
{
    (void)ctx, (void)type, (void)name, (void)labels, (void)help;
    return NULL;
}

static void host_resource(void *ctx, struct sti_meter *meter)
{
    (void)ctx, (void)meter;
}

static void host_health(void *ctx, const char *condition, int level, const char *detail)
{
    (void)ctx, (void)condition, (void)level, (void)detail;
}

static bool task_run(struct world_node *node)
{
    if (node->task_count == 0) {
        return false;
    }

    size_t index = world_below((uint32_t)node->task_count);
    struct sti_task *task = node->tasks[index];
    node->tasks[index] = node->tasks[--node->task_count];
    task->run(task);
    return true;
}

static bool timer_fire(struct world_node *node)
{
    struct sti_timer *timer = node->timer;
    if (timer == NULL) {
        return false;
    }

    world.now_us = timer->due_us > world.now_us ? timer->due_us : world.now_us;
    node->timer = NULL;
    host_post(node, &timer->task);
    return true;
}

static void host_cluster_id(void *ctx, char id[STI_CLUSTER_ID_LEN + 1])
{
    (void)ctx;
    id[0] = '\0';
}

static void node_start(struct world_node *node)
{
    void *self;
    node->facts = (struct sti_node){.struct_size = sizeof node->facts, .client_share_percent = 50};
    node->host = (struct sti_host){.struct_size = sizeof node->host,
                                   .ctx = node,
                                   .instance = "schema_registry",
                                   .node = &node->facts,
                                   .log = host_log,
                                   .clock_us = host_clock,
                                   .random = host_random,
                                   .cluster_id = host_cluster_id,
                                   .post = host_post,
                                   .timer_arm = host_timer_arm,
                                   .timer_cancel = host_timer_cancel,
                                   .bind = host_bind,
                                   .metric = host_metric,
                                   .resource_add = host_resource,
                                   .resource_remove = host_resource,
                                   .health = host_health};

    EXPECT(plugin->life->create(&node->host, conf, &self, NULL) == STI_OK);
    EXPECT(plugin->life->start(self, NULL) == STI_OK);
    node->registry = self;
}

static void node_stop(struct world_node *node)
{
    sr_registry_stop(node->registry);
    while (task_run(node)) {
    }

    EXPECT(node->registry->is_stopped && node->client == NULL && node->timer == NULL);
    EXPECT(plugin->life->stop(node->registry, 0, NULL) == STI_OK);
    plugin->life->destroy(node->registry);
}

void world_restart(int node)
{
    node_stop(&world.nodes[node]);
    node_start(&world.nodes[node]);
}

void world_begin(uint64_t seed, int64_t memory_bytes_max)
{
    world = (struct world){.random = seed, .now_us = 1, .has_leader = true};
    conf[0] = memory_bytes_max;
    conf[1] = world_below(2) == 0 ? 0 : 1 << 20;
    conf[2] = 10000;

    for (int i = 0; i < WORLD_NODES; i++) {
        node_start(&world.nodes[i]);
    }
}

void world_end(void)
{
    for (int i = 0; i < WORLD_NODES; i++) {
        node_stop(&world.nodes[i]);
    }
    while (late_step()) {
    }

    for (size_t i = 0; i < world.count; i++) {
        record_free(&world.log[i]);
    }
    free(world.log);
}

enum { MOVES = 6 };

static bool move(struct world_node *node, uint32_t what)
{
    world.now_us++;

    if (what < 3) {
        return node->client != NULL && client_step(node->client, what);
    }
    if (what == 3) {
        return world.has_leader && log_commit();
    }
    return task_run(node) || (what == 4 && timer_fire(node));
}

void world_step(void)
{
    (void)move(&world.nodes[world_below(WORLD_NODES)], world_below(MOVES));
    if (world_below(100) == 0 && world.has_leader) {
        (void)late_step();
    }
}

void world_settle(void)
{
    for (bool has_moved = true; has_moved;) {
        has_moved = world.has_leader && late_step();
        for (uint32_t i = 0; i < WORLD_NODES * MOVES; i++) {
            has_moved |= move(&world.nodes[i / MOVES], i % MOVES);
        }
    }
}

/* ---- HTTP ----------------------------------------------------------------------------------- */

static struct world_call *call_of(const struct sti_http_request *http)
{
    return (struct world_call *)(uintptr_t)http;
}

static bool http_write(const struct sti_http_request *http, const void *data, size_t len)
{
    sr_buffer_printf(&call_of(http)->reply, "%.*s", (int)len, (const char *)data);
    return true;
}

static void http_respond(const struct sti_http_request *http, int status, const char *content_type,
                         const void *body, size_t len)
{
    EXPECT(call_of(http)->status == 0 && status >= 200 && status <= 599 && content_type != NULL);
    call_of(http)->status = status;
    (void)http_write(http, body, len);
}

static void http_add_header(const struct sti_http_request *http, const char *name,
                            const char *value)
{
    (void)http, (void)name, (void)value;
}

static void http_hold(const struct sti_http_request *http)
{
    call_of(http)->holds++;
}

static void http_release(const struct sti_http_request *http)
{
    EXPECT(call_of(http)->holds-- > 0 && call_of(http)->status != 0);
}

static void target_split(struct world_call *call)
{
    char *rest = call->target, *path = strsep(&rest, "?"), *part;
    struct sti_http_request *http = &call->http;

    http->path = call->path = sr_strdup(path);
    while ((part = strsep(&path, "/")) != NULL && http->segment_count < WORLD_SEGMENTS) {
        if (part[0] != '\0') {
            call->segments[http->segment_count++] = part;
        }
    }

    while ((part = strsep(&rest, "&")) != NULL && http->parameter_count < WORLD_PARAMETERS) {
        const char *name = strsep(&part, "="), *value = part == NULL ? "" : part;
        call->parameters[http->parameter_count++] =
            (struct sti_http_field){name, value, strlen(value)};
    }
}

struct world_call *world_call(int node, const char *method, const char *target, const char *body,
                              size_t body_len)
{
    struct world_call *call = sti_xcalloc(1, sizeof *call);
    call->target = sr_strdup(target);
    call->body = sr_memdup(body, body_len);
    call->http = (struct sti_http_request){.struct_size = sizeof call->http,
                                           .self = world.nodes[node].registry,
                                           .state = &call->state,
                                           .principal = "User:anonymous",
                                           .peer = "127.0.0.1:1000",
                                           .listener = "http",
                                           .method = method,
                                           .segments = call->segments,
                                           .parameters = call->parameters,
                                           .body = call->body,
                                           .body_len = body_len,
                                           .respond = http_respond,
                                           .add_header = http_add_header,
                                           .write = http_write,
                                           .hold = http_hold,
                                           .release = http_release};
    target_split(call);

    sr_api_request(&call->http);
    return call;
}

bool world_call_is_done(const struct world_call *call)
{
    return call->status != 0 && call->holds == 0;
}

void world_call_free(struct world_call *call)
{
    EXPECT(world_call_is_done(call));
    sr_buffer_clear(&call->reply);
    free(call->target);
    free(call->path);
    free(call->body);
    free(call);
}
