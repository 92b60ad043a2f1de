/* test_gateway.c -- the gateway on a virtual clock.
 *
 * Most tests run twice. The second time, each request is encoded for another node, and comes back
 * to this one as a peer call.
 */
#include <limits.h>
#include <stdcountof.h>

#include "broker/clients/clients.h"
#include "broker/cluster/cluster.h"
#include "broker/gateway/forward.h"
#include "broker/requests/requests.h"
#include "broker/users/users.h"
#include "gateway_fixture.h"
#include "group_fixture.h"
#include "lib/base/buffer.h"
#include "lib/base/cursor.h"
#include "lib/base/murmur2.h"
#include "lib/base/xalloc.h"
#include "transaction_fixture.h"

enum { CHECK_MS = 1100, DEVICES = 50, VALUE_MAX = 1 << 20 };

static struct device devices[DEVICES], *const a = &devices[0], *const b = &devices[1];

/* ---- the other node ------------------------------------------------------------------------- */

/* The fields of a response that a test makes up. The others are 0. */
struct forgery {
    int32_t status;
    uint16_t message_len;
    int64_t base_offset;
};

static struct wire {
    bool is_used;
    int refusals[BROKER_LANES]; /* the status of each call on that lane */
    unsigned calls[BROKER_LANES];
    unsigned losses;               /* the next responses that do not arrive */
    size_t damage_pos;             /* 0, or 1 + the byte that is wrong in each response to a read */
    const struct forgery *forgery; /* NULL, or what replaces each response */
    bool has_new_operation; /* requests without a batch name an operation that does not exist */
} wire;

struct exchange {
    struct sti_peer_incoming incoming;
    struct sti_slice request[2];
    struct sti_peer_call *call;
    enum broker_lane lane;
    uint8_t *bytes;
};

/* NOLINTBEGIN(bugprone-reserved-identifier): the linker defines these names */
void __real_forward_send(struct forward *forward);
void __wrap_forward_send(struct forward *forward);
int __wrap_broker_lane_call(struct broker *broker, int32_t node_id, enum broker_lane lane,
                            struct sti_peer_call *call);

void __wrap_forward_send(struct forward *forward)
{
    struct broker *broker = forward->broker;

    forward->leader = 2;
    broker->clustered = wire.is_used;
    __real_forward_send(forward);
    broker->clustered = false;
}

static uint8_t *forgery_encode(const struct forgery *forgery, size_t *len)
{
    enum { BEFORE_MESSAGE = 5, AFTER_OFFSET = 32 };
    static const uint8_t zeros[AFTER_OFFSET];
    struct buffer out = {0};

    buffer_put32(&out, (uint32_t)forgery->status);
    buffer_put(&out, zeros, BEFORE_MESSAGE);
    buffer_put16(&out, forgery->message_len);
    for (size_t i = 0; i < forgery->message_len; i++) {
        buffer_put8(&out, 'x');
    }
    buffer_put64(&out, (uint64_t)forgery->base_offset);
    buffer_put(&out, zeros, AFTER_OFFSET);

    *len = out.len;
    return out.data;
}

static void on_respond(struct sti_peer_incoming *incoming, int status, const struct sti_err *err,
                       const struct sti_slice *response, uint32_t count)
{
    struct exchange *exchange = STI_CONTAINER_OF(incoming, struct exchange, incoming);
    size_t len;
    uint8_t *bytes = wire.forgery != NULL ? forgery_encode(wire.forgery, &len)
                                          : xcheck(slices_join(response, count, &len));
    const struct sti_slice halves[] = {sti_slice_borrow(bytes, len / 2),
                                       sti_slice_borrow(bytes + len / 2, len - len / 2)};

    if (wire.losses > 0) {
        wire.losses--;
        status = STI_E_CONNECTION_LOST;
    }
    if (exchange->lane == BROKER_LANE_READS && wire.damage_pos > 0 && wire.damage_pos <= len) {
        bytes[wire.damage_pos - 1] ^= 0x80;
    }

    exchange->call->response = halves;
    exchange->call->response_count = 2;
    exchange->call->done(exchange->call, status, err);
    free(bytes);
    free(exchange->bytes);
    free(exchange);
}

int __wrap_broker_lane_call(struct broker *broker, int32_t node_id, enum broker_lane lane,
                            struct sti_peer_call *call)
{
    enum { OPERATION_FROM_END = 13 };
    static const struct sti_peer peer = {.respond = on_respond};
    size_t len;

    assert_int_equal(node_id, 2);
    wire.calls[lane]++;
    if (wire.refusals[lane] != STI_OK) {
        return wire.refusals[lane];
    }

    struct exchange *exchange = xmalloc(sizeof *exchange);
    uint8_t *bytes = xcheck(slices_join(call->request, call->request_count, &len));
    if (wire.has_new_operation) {
        bytes[len - OPERATION_FROM_END] = FORWARD_OPERATIONS;
    }

    *exchange = (struct exchange){
        .incoming = {.method = call->method, .request = exchange->request, .request_count = 2},
        .request = {sti_slice_borrow(bytes, 25), sti_slice_borrow(bytes + 25, len - 25)},
        .call = call,
        .lane = lane,
        .bytes = bytes};
    broker->cluster->peer.vtable = &peer.iface;
    forward_serve(broker, &exchange->incoming);
    return STI_OK;
}
/* NOLINTEND(bugprone-reserved-identifier) */

/* ---- a node that starts --------------------------------------------------------------------- */

static unsigned early_checks; /* the next checks, which find that the node is not serving yet */

/* NOLINTBEGIN(bugprone-reserved-identifier): the linker defines these names */
int __real_broker_node_check_serving(struct broker *broker, struct sti_err *err);
int __wrap_broker_node_check_serving(struct broker *broker, struct sti_err *err);

int __wrap_broker_node_check_serving(struct broker *broker, struct sti_err *err)
{
    if (early_checks == 0) {
        return __real_broker_node_check_serving(broker, err);
    }

    early_checks--;
    return sti_err_set(err, STI_E_UNAVAILABLE, "the node is starting");
}
/* NOLINTEND(bugprone-reserved-identifier) */

/* ---- users ---------------------------------------------------------------------------------- */

static struct guard {
    bool is_revoked;
    int denied;         /* an operation */
    bool saw_encrypted; /* in the last credentials */
    bool gives_plugin;  /* each client becomes "Plugin:store" */
} guard;

static bool has_secret(const struct sti_credentials *credentials, const char *secret)
{
    return credentials->secret_len == strlen(secret) &&
           memcmp(credentials->secret, secret, strlen(secret)) == 0;
}

static int guard_authenticate(void *self, const struct sti_credentials *credentials,
                              char *principal, size_t size, struct sti_err *err)
{
    (void)self;
    guard.saw_encrypted = credentials->encrypted;
    if (strcmp(credentials->mechanism, "x509") == 0) {
        const char *subject = credentials->secret;
        (void)snprintf(principal, size, "Cert:%s",
                       subject != NULL ? subject : credentials->identity);
        return STI_OK;
    }

    (void)snprintf(principal, size, guard.gives_plugin ? "Plugin:store" : "User:eve");
    return has_secret(credentials, "token") && !guard.is_revoked
               ? STI_OK
               : sti_err_set(err, STI_E_UNAUTHENTICATED, "no");
}

static int guard_login(void *self, const struct sti_credentials *credentials, struct sti_token *out,
                       struct sti_err *err)
{
    (void)self;
    *out = (struct sti_token){.principal = "User:eve", .text = "token"};
    if (guard.gives_plugin) {
        (void)snprintf(out->principal, sizeof out->principal, "Plugin:store");
    }
    return has_secret(credentials, "right") ? STI_OK
                                            : sti_err_set(err, STI_E_UNAUTHENTICATED, "no");
}

static int guard_authorize(void *self, const struct sti_request *request, int operation,
                           int resource, const char *name, struct sti_err *err)
{
    (void)self;
    (void)resource;
    (void)name;

    if (strcmp(request->principal, "Plugin:store") == 0 && operation == guard.denied) {
        return sti_err_set(err, STI_E_PERMISSION_DENIED, "a rule denies it");
    }
    if (strcmp(request->listener, "devices") != 0) {
        return STI_OK;
    }
    assert_string_equal(request->principal, "User:eve");
    assert_string_equal(request->peer, "127.0.0.1:1");
    return operation == guard.denied ? sti_err_set(err, STI_E_PERMISSION_DENIED, "no") : STI_OK;
}

/* Give the running node an auth plugin, and open `a` with a password. */
static void secure(struct fixture *fix)
{
    static const struct sti_auth auth = {
        .iface = {.struct_size = sizeof auth, .caps = STI_AUTH_MANAGED | STI_AUTH_PLUGINS},
        .authenticate = guard_authenticate,
        .authorize = guard_authorize,
        .login = guard_login};
    struct broker *broker = fix->self;

    device_close(a);
    guard = (struct guard){0};
    broker->limits->auth = (struct sti_binding){.vtable = &auth.iface, .name = "guard"};
    broker->limits->has_auth = true;
    device_login(fix, a, (struct sti_gateway_login){.user = "eve", .secret = "right"});
}

/* ---- helpers -------------------------------------------------------------------------------- */

static void device_open(struct fixture *fix, struct device *device)
{
    device_login(fix, device, (struct sti_gateway_login){.client_id = "sensor"});
    assert_events(device, 1, "User:anonymous ");
}

/* The topic "t" has two partitions, and `a` is open. */
static int setup_with(void **state, bool is_remote)
{
    wire = (struct wire){.is_used = is_remote};
    (void)setup(state);
    assert_int_equal(fix_create(*state, "t", 2, NULL, NULL), STI_OK);
    device_open(*state, a);
    return 0;
}

static int setup_here(void **state)
{
    return setup_with(state, false);
}

static int setup_there(void **state)
{
    return setup_with(state, true);
}

static int close_all(void **state)
{
    struct broker *broker = ((struct fixture *)*state)->self;

    broker->clustered = false;
    for (int i = 0; i < DEVICES; i++) {
        device_close(&devices[i]);
    }
    virtual_host_run(vh, 5000000);
    assert_int_equal(broker->gateway->pool.used, 0);
    assert_int_equal(broker->requests->copies.used, 0);
    assert_int_equal(broker->gateway->tails.count, 0);
    return teardown(state);
}

static int publish(struct device *device, uint64_t tag, const char *topic, int32_t partition,
                   const char *key, size_t len)
{
    static char value[VALUE_MAX];
    const struct sti_gateway_message message = {.struct_size = sizeof message,
                                                .partition = partition,
                                                .topic = topic,
                                                .key = key,
                                                .key_len = key == NULL ? 0 : strlen(key),
                                                .value = value,
                                                .value_len = len};
    return gateway->publish(device->client, &message, tag, NULL);
}

#define PUBLISH(...)   assert_int_equal(publish(__VA_ARGS__), STI_OK)
#define SUBSCRIBE(...) assert_int_equal(device_subscribe(__VA_ARGS__), STI_OK)

/* Publish to t-0 until that would block. @return the number of records */
static unsigned fill(struct device *device, size_t len)
{
    unsigned count = 0;
    while (count < 20000 && publish(device, 0, "t", 0, NULL, len) == STI_OK) {
        count++;
    }
    assert_int_equal(publish(device, 0, "t", 0, NULL, len), STI_E_WOULD_BLOCK);
    return count;
}

static void produce_compressed(struct fixture *fix, int codec, int count, size_t value_len)
{
    struct sti_batch_builder *builder;
    struct produce_call p;
    char *value = xcalloc(1, value_len);
    const uint8_t *data;
    size_t len;

    assert_int_equal(sti_batch_builder_new(&builder, codec, 1, NULL), STI_OK);
    for (int i = 0; i < count; i++) {
        assert_int_equal(
            sti_batch_builder_append(builder, 1, NULL, 0, value, value_len, NULL, 0, NULL), STI_OK);
    }
    assert_int_equal(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);

    produce_init(&p, STI_ACKS_QUORUM);
    produce_add(&p, "t", 0, 1, 1, 1);
    p.slices[0] = sti_slice_borrow(data, len);
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_OK);

    produce_fini(&p);
    sti_batch_builder_free(builder);
    free(value);
}

static void pause_now(struct device *device)
{
    gateway->pause(device->client);
}

static void unsubscribe_now(struct device *device)
{
    gateway->unsubscribe(device->client, 1);
}

/* ---- publishing ----------------------------------------------------------------------------- */

static void test_a_record_arrives_unchanged(void **state)
{
    struct fixture *fix = *state;
    char text[] = "keyvaluenh";
    const struct sti_record_header header = {text + 8, text + 9, 1, 1};
    const struct sti_gateway_message message = {sizeof message, 1, "t", text, text + 3, 3, 5,
                                                &header,        1, 0};

    fix_produce(fix, "t", 1, 2);
    SUBSCRIBE(a, 1, "t", STI_PARTITION_ALL, STI_FROM_END, 0);
    assert_events(a, 1, "+1 ");
    assert_int_equal(gateway->publish(a->client, &message, 7, NULL), STI_OK);
    memset(text, 0, sizeof text);
    assert_events(a, 1, "7=1@2 t1@2 ");
    assert_string_equal(a->last, "key value n=h");

    const struct sti_request who = {.principal = "User:anonymous",
                                    .client_id = "sensor",
                                    .peer = "127.0.0.1:2",
                                    .listener = "devices"};
    struct sti_usage *usage = broker_client_usage_open(fix->self, &who, "");
    assert_true(usage->connections == 1 && usage->counters[STI_USAGE_REQUESTS] == 2);
    assert_true(usage->counters[STI_USAGE_BYTES_IN] == 10 &&
                usage->counters[STI_USAGE_BYTES_OUT] >= 10);
    device_close(a);
    assert_int_equal(usage->connections, 0);
    broker_client_usage_close(fix->self, usage);
}

static void test_results_keep_their_order_and_records_share_batches(void **state)
{
    struct fixture *fix = *state;

    fix->fs->hold_appends = true;
    PUBLISH(a, 1, "t", 0, NULL, 1);
    PUBLISH(a, 2, "none", 0, NULL, 1);
    PUBLISH(a, 3, "t", 1, NULL, 1);
    PUBLISH(a, 4, "t", 2, NULL, 1);
    PUBLISH(a, 5, "", 0, NULL, 1);
    PUBLISH(a, 6, "t", 0, NULL, 1);
    PUBLISH(a, 7, "t", -3, NULL, 1);
    assert_events(a, 1, "");
    fake_storage_release_append(fix->fs, "t", 1);
    assert_events(a, 1, "");
    fake_storage_release_append(fix->fs, "t", 0);
    assert_events(a, 1,
                  "1=0@0 2=UNKNOWN_TOPIC 3=1@0 4=UNKNOWN_PARTITION 5=INVALID_ARGUMENT 6=0@1 "
                  "7=UNKNOWN_PARTITION ");
    assert_int_equal(fix->fs->batches_max, 1);
}

static void test_an_acknowledgement_waits_for_the_followers(void **state)
{
    struct fixture *fix = *state;

    fix->fr->hold = true;
    PUBLISH(a, 1, "t", 0, NULL, 1);
    assert_events(a, 10000, "");
    assert_int_equal(fix_partition(fix, "t", 0).log_end, 1);

    fake_replication_release(fix->fr);
    assert_events(a, 1, "1=0@0 ");
}

/* The node begins to serve in the middle of a round, after it has refused only the first record. */
static void test_no_record_overtakes_one_that_is_retried(void **state)
{
    assert_int_equal(fix_create(*state, "u", 1, NULL, NULL), STI_OK);
    PUBLISH(a, 1, "t", 0, NULL, 1);
    PUBLISH(a, 2, "u", 0, NULL, 1);
    PUBLISH(a, 3, "t", 0, NULL, 1);

    early_checks = 1;
    assert_events(a, 100, "1=0@0 2=0@0 3=0@1 ");
    assert_int_equal(early_checks, 0);
}

static void test_keys_choose_partitions_as_in_kafka(void **state)
{
    assert_int_equal(fix_create(*state, "wide", 100, NULL, NULL), STI_OK);
    int64_t expected[100] = {0};
    for (int i = 0; i < 300; i++) {
        char key[16];
        expected[murmur2_partition(key, (size_t)snprintf(key, sizeof key, "%d", i), 100)]++;
        PUBLISH(a, 0, "wide", STI_PARTITION_ANY, key, 1);
    }

    virtual_host_run(vh, 100000);
    for (int32_t i = 0; i < 100; i++) {
        assert_int_equal(fix_partition(*state, "wide", i).log_end, expected[i]);
    }
}

static void test_records_without_a_key_stay_in_one_partition(void **state)
{
    for (int i = 0; i < 10; i++) {
        PUBLISH(a, 0, "t", STI_PARTITION_ANY, NULL, 1);
        virtual_host_run(vh, 1000);
    }

    int64_t first = fix_partition(*state, "t", 0).log_end;
    assert_true(first == 0 || first == 10);
    assert_int_equal(a->stored, 10);
}

static void test_a_batch_of_256_kib_gets_no_further_record(void **state)
{
    (void)state;
    for (unsigned is_full = 0; is_full <= 1; is_full++) {
        wire.calls[BROKER_LANE_APPENDS] = 0;
        PUBLISH(a, 1, "t", 0, NULL, is_full ? 256 << 10 : 255 << 10);
        PUBLISH(a, 2, "t", 0, NULL, 1);
        virtual_host_run(vh, 1000);
        assert_int_equal(wire.calls[BROKER_LANE_APPENDS], 1 + is_full);
    }
}

static void test_only_the_records_at_fault_fail(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_alter(fix, "t", -1, "max.message.bytes", "2000"), STI_OK);
    for (unsigned i = 0; i < 5; i++) {
        PUBLISH(a, i, "t", 0, NULL, i == 2 ? 3000 : 900);
    }
    assert_events(a, 1, "0=0@0 1=0@1 2=MESSAGE_TOO_LARGE 3=0@2 4=0@3 ");

    /* The rules of a topic refuse a batch in the same way as a validator. */
    assert_int_equal(fix_alter(fix, "t", -1, "append.mode", "conditional"), STI_OK);
    const struct sti_record_header first = {STI_EXPECTED_OFFSET_HEADER, "0",
                                            sizeof STI_EXPECTED_OFFSET_HEADER - 1, 1};
    const struct sti_gateway_message valid = {.struct_size = sizeof valid,
                                              .partition = 1,
                                              .topic = "t",
                                              .headers = &first,
                                              .header_count = 1};
    PUBLISH(a, 5, "t", 1, NULL, 1);
    assert_int_equal(gateway->publish(a->client, &valid, 6, NULL), STI_OK);
    assert_events(a, 1, "5=INVALID_ARGUMENT 6=1@0 ");
}

static void test_a_refused_timestamp_fails_only_its_record(void **state)
{
    struct fixture *fix = *state;
    struct sti_gateway_message message = {.struct_size = sizeof message, .topic = "t"};

    assert_int_equal(fix_alter(fix, "t", -1, "message.timestamp.after.max.ms", "60000"), STI_OK);
    for (unsigned i = 0; i < 3; i++) {
        message.timestamp_ms = sti_now_ms(&fix->host) + (i == 1 ? 61000 : 60000);
        assert_int_equal(gateway->publish(a->client, &message, i, NULL), STI_OK);
    }
    assert_events(a, 1, "0=0@0 1=INVALID_TIMESTAMP 2=0@1 ");
}

static void test_a_record_without_a_timestamp_gets_the_time_of_the_node(void **state)
{
    assert_int_equal(fix_alter(*state, "t", -1, "message.timestamp.before.max.ms", "1000"), STI_OK);
    PUBLISH(a, 1, "t", 0, NULL, 1);
    assert_events(a, 1, "1=0@0 ");
}

/* The topic may have been created through another node a moment ago. */
static void test_in_a_cluster_an_unknown_topic_is_awaited_for_half_a_second(void **state)
{
    struct broker *broker = ((struct fixture *)*state)->self;

    broker->clustered = true;
    PUBLISH(a, 1, "none", 0, NULL, 1);
    assert_events(a, 499, "");
    assert_events(a, 251, "1=UNKNOWN_TOPIC ");

    SUBSCRIBE(a, 2, "none", 0, STI_FROM_END, 0);
    assert_events(a, 499, "");
    assert_events(a, 2, "-2:UNKNOWN_TOPIC ");
}

static void test_a_missing_topic_is_created(void **state)
{
    struct fixture *fix = *state;

    fix->conf.topics.auto_create_topics = true;
    fix->conf.topics.auto_create_kafka_only = true;
    PUBLISH(a, 1, "new", 0, NULL, 1);
    PUBLISH(a, 2, "t", 0, NULL, 1);
    PUBLISH(a, 3, "new", 0, NULL, 1);
    assert_events(a, 100, "1=0@0 2=0@0 3=0@1 ");
}

static void test_records_wait_for_a_leader_until_their_timeout(void **state)
{
    fix_role(*state, "t", 0, 2, 2);
    PUBLISH(a, 1, "t", 0, NULL, 1);
    assert_events(a, 29000, "");
    PUBLISH(a, 2, "t", 0, NULL, 1);
    assert_events(a, 2000, "1=TIMED_OUT ");

    fix_role(*state, "t", 0, 1, 1);
    PUBLISH(a, 3, "t", 0, NULL, 1);
    assert_events(a, 300, "2=0@0 3=0@1 ");
}

static void test_a_client_chooses_its_timeout(void **state)
{
    device_login(*state, b, (struct sti_gateway_login){.timeout_ms = 2000});
    fix_role(*state, "t", 0, 2, 2);
    PUBLISH(b, 1, "t", 0, NULL, 1);
    assert_events(b, 1999, "User:anonymous ");
    assert_events(b, 251, "1=TIMED_OUT ");
}

static void test_failures_of_the_connection_are_retried(void **state)
{
    (void)state;
    wire.refusals[BROKER_LANE_APPENDS] = STI_E_PERMISSION_DENIED;
    PUBLISH(a, 1, "t", 0, NULL, 1);
    assert_events(a, 1000, "");
    assert_in_range(wire.calls[BROKER_LANE_APPENDS], 4, 13);

    wire.refusals[BROKER_LANE_APPENDS] = STI_OK;
    wire.losses = 1;
    assert_events(a, 600, "1=0@1 ");
}

static void test_a_malformed_response_fails_its_records(void **state)
{
    enum { MESSAGE_SIZE = sizeof((struct sti_err *)NULL)->msg };
    static const struct {
        struct forgery response;
        const char *events;
    } rows[] = {{{.status = STI_E_PERMISSION_DENIED, .message_len = MESSAGE_SIZE - 1},
                 "1=PERMISSION_DENIED "},
                {{.status = STI_E_PERMISSION_DENIED, .message_len = MESSAGE_SIZE}, "1=INTERNAL "},
                {{.status = STI_OK, .base_offset = 7}, "1=0@7 "},
                {{.status = 1}, "1=INTERNAL "},
                /* The offsets of a batch could overflow. */
                {{.status = STI_OK, .base_offset = INT64_MAX - INT32_MAX + 1}, "1=INTERNAL "}};
    (void)state;

    for (size_t i = 0; i < countof(rows); i++) {
        wire.forgery = &rows[i].response;
        PUBLISH(a, 1, "t", 0, NULL, 1);
        assert_events(a, 1, rows[i].events);
    }
}

static void test_a_leader_refuses_an_unknown_operation(void **state)
{
    (void)state;
    wire.has_new_operation = true;
    SUBSCRIBE(a, 1, "t", 0, STI_FROM_END, 0);
    assert_events(a, 1, "-1:INVALID_ARGUMENT ");
}

static void test_waiting_records_have_limits(void **state)
{
    struct broker *broker = ((struct fixture *)*state)->self;

    assert_int_equal(fill(a, 1), 1024);
    assert_events(a, 1, "writable ");
    assert_int_equal(fill(a, 100000), 6);
    virtual_host_run(vh, 1000);
    assert_int_equal(a->stored, 1030);

    /* The connections of one client share its limit, even after their close. */
    broker->gateway->pool.limits.per_client = 100000;
    fix_role(*state, "t", 0, 2, 2);
    assert_int_equal(fill(a, 60000), 1);
    device_close(a);
    device_open(*state, b);
    assert_int_equal(fill(b, 1), 0);

    fix_role(*state, "t", 0, 1, 1);
    assert_events(b, 300, "writable ");
    PUBLISH(b, 1, "t", 0, NULL, 1);
    assert_events(b, 1, "1=0@1031 ");
}

static void test_a_quota_delays_records_beyond_their_timeout(void **state)
{
    static const struct quota_rule rule = {.client_id = "sensor", .rate = {1000}};
    static const void *const rules[] = {&rule};
    struct fixture *fix = *state;

    fix->conf.limits.quota.rules = (struct sti_option_rows){.rows = rules, .count = 1};
    assert_int_equal(sti_broker_plugin.life->reload(fix->self, &fix->conf, NULL), STI_OK);
    PUBLISH(a, 1, "t", 0, NULL, 60000);
    assert_events(a, 1, "1=0@0 ");
    PUBLISH(a, 2, "t", 0, NULL, 1);
    assert_events(a, 40000, "");
    assert_events(a, 22000, "2=0@1 ");
}

static void test_a_stop_ends_what_closed_clients_have_left(void **state)
{
    struct fixture *fix = *state;

    fix_role(fix, "t", 0, 2, 2);
    SUBSCRIBE(a, 1, "t", STI_PARTITION_ALL, STI_FROM_START, 0);
    PUBLISH(a, 1, "t", 0, NULL, 1);
    assert_events(a, 1000, "+1 ");
    device_close(a);

    uint64_t began_us = virtual_host_now_us(vh);
    fix_restart(fix);
    assert_in_range(virtual_host_now_us(vh) - began_us, 0, 500000);
}

/* ---- subscribing ---------------------------------------------------------------------------- */

static void test_where_a_subscription_begins(void **state)
{
    struct fixture *fix = *state;

    fix_produce(fix, "t", 0, 2);
    fix_produce(fix, "t", 0, 2);
    SUBSCRIBE(a, 1, "t", 0, 1, 0);
    assert_events(a, 1, "+1 t0@1 t0@2 t0@3 ");
    fake_storage_move_start(fix->fs, "t", 0, 2);
    SUBSCRIBE(a, 2, "t", 0, STI_FROM_START, 0);
    assert_events(a, 1, "+2 t0@2 t0@3 ");

    SUBSCRIBE(a, 3, "t", 0, 5, 0);
    SUBSCRIBE(a, 4, "t", 2, 0, 0);
    SUBSCRIBE(a, 5, "none", 0, 0, 0);
    assert_events(a, 1, "+3 -4:UNKNOWN_PARTITION -5:UNKNOWN_TOPIC -3:OFFSET_OUT_OF_RANGE ");
    assert_int_equal(device_subscribe(a, 1, "t", 0, 0, 0), STI_E_ALREADY_EXISTS);
    assert_int_equal(device_subscribe(a, 3, "t", 0, -3, 0), STI_E_INVALID_ARGUMENT);
    assert_int_equal(device_subscribe(a, 3, "t/#", 0, 0, 0), STI_E_INVALID_ARGUMENT);
}

static void test_subscriptions_have_limits(void **state)
{
    struct broker *broker = ((struct fixture *)*state)->self;

    for (unsigned i = 0; i < 256; i++) {
        SUBSCRIBE(a, i, "t", 0, 0, 0);
    }
    assert_int_equal(device_subscribe(a, 256, "t", 0, 0, 0), STI_E_RESOURCE_EXHAUSTED);

    device_open(*state, b);
    broker->gateway->pool.limits.per_client = broker->gateway->pool.used;
    SUBSCRIBE(b, 1, "t", 0, 0, 0);
    assert_events(b, 1, "-1:RESOURCE_EXHAUSTED ");
}

static void test_compressed_batches_of_each_size(void **state)
{
    produce_compressed(*state, STI_CODEC_GZIP, 2, 10);
    produce_compressed(*state, STI_CODEC_SNAPPY, 2, 200000);
    produce_compressed(*state, STI_CODEC_ZSTD, 2, 9 << 20);
    produce_compressed(*state, STI_CODEC_LZ4, 1, 10);
    SUBSCRIBE(a, 1, "t", 0, 1, 0);
    assert_events(a, 1, "+1 t0@1 t0@2 t0@3 t0@4 t0@5 t0@6 ");
}

static void test_only_committed_records_arrive(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "p", 0);

    SUBSCRIBE(a, 1, "t", 0, STI_FROM_START, 0);
    SEND(&p, 0);
    fix_produce(fix, "t", 0, 1);
    assert_events(a, CHECK_MS, "+1 ");
    assert_int_equal(end(fix, &p, false), STI_OK);
    assert_events(a, 50, "t0@1 ");

    SEND(&p, 0);
    assert_int_equal(end(fix, &p, true), STI_OK);
    assert_events(a, 50, "t0@3 ");
}

static void test_the_end_is_before_an_open_transaction(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "p", 0);

    fix_produce(fix, "t", 0, 1);
    SEND(&p, 0);
    SUBSCRIBE(a, 1, "t", 0, STI_FROM_END, 0);
    assert_events(a, 1, "+1 ");
    assert_int_equal(end(fix, &p, true), STI_OK);
    assert_events(a, 50, "t0@1 ");
}

static void test_the_fetch_quota_of_a_subscriber_applies(void **state)
{
    static const struct quota_rule rule = {.client_id = "sensor", .rate[QUOTA_FETCH_BYTES] = 1000};
    static const void *const rules[] = {&rule};
    struct fixture *fix = *state;

    fix->conf.limits.quota.rules = (struct sti_option_rows){.rows = rules, .count = 1};
    assert_int_equal(sti_broker_plugin.life->reload(fix->self, &fix->conf, NULL), STI_OK);
    PUBLISH(a, 1, "t", 0, NULL, 60000);
    SUBSCRIBE(a, 1, "t", 0, STI_FROM_START, 0);
    virtual_host_run(vh, 1000);
    assert_int_equal(a->records, 1);

    fix_produce(fix, "t", 0, 1);
    virtual_host_run(vh, 40000000);
    assert_int_equal(a->records, 1);
    virtual_host_run(vh, 22000000);
    assert_int_equal(a->records, 2);
}

static void test_a_client_has_at_most_four_reads(void **state)
{
    enum { PARTITIONS = 5 };
    struct fixture *fix = *state;

    assert_int_equal(fix_alter(fix, "t", PARTITIONS, NULL, NULL), STI_OK);
    for (int32_t i = 0; i < PARTITIONS; i++) {
        fix_produce(fix, "t", i, 1);
    }

    fix->fs->hold_reads = true;
    SUBSCRIBE(a, 1, "t", STI_PARTITION_ALL, STI_FROM_START, 0);
    assert_events(a, 1, "+1 ");
    fix->fs->hold_reads = false;
    assert_int_equal(fake_storage_release_reads(fix->fs), 4);

    virtual_host_run(vh, 1000);
    assert_int_equal(a->records, PARTITIONS);
}

static void test_topics_grow_vanish_and_return(void **state)
{
    struct fixture *fix = *state;

    device_open(fix, b);
    SUBSCRIBE(a, 1, "t", STI_PARTITION_ALL, STI_FROM_END, 0);
    SUBSCRIBE(b, 1, "t", STI_PARTITION_ALL, STI_FROM_END, STI_SUBSCRIBE_AWAIT_TOPIC);
    assert_events(a, 1, "+1 ");
    assert_int_equal(fix_alter(fix, "t", 3, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 2, 1);
    assert_events(a, CHECK_MS, "t2@0 ");

    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 1);
    assert_events(a, CHECK_MS, "-1:UNKNOWN_TOPIC ");

    SUBSCRIBE(b, 2, "u", 0, STI_FROM_END, STI_SUBSCRIBE_AWAIT_TOPIC);
    assert_events(b, 1, "+1 t2@0 t0@0 +2 ");
    assert_int_equal(fix_create(fix, "u", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "u", 0, 1);
    assert_events(b, CHECK_MS, "u0@0 ");
}

static void test_a_partition_without_a_leader_stops_no_other(void **state)
{
    SUBSCRIBE(a, 1, "t", STI_PARTITION_ALL, STI_FROM_START, 0);
    fix_produce(*state, "t", 0, 1);
    assert_events(a, 1, "+1 t0@0 ");
    fix_role(*state, "t", 0, 2, 2);
    assert_events(a, 60000, "");
    fix_produce(*state, "t", 1, 1);
    assert_events(a, 20, "t1@0 ");

    fix_role(*state, "t", 0, 1, 1);
    fix_produce(*state, "t", 0, 1);
    assert_events(a, 300, "t0@1 ");
}

static void test_a_subscription_follows_a_log_that_has_lost_records(void **state)
{
    struct fixture *fix = *state;

    fix_produce(fix, "t", 0, 1);
    fix_produce(fix, "t", 0, 2);
    device_open(fix, b);
    SUBSCRIBE(a, 1, "t", 0, STI_FROM_START, 0);
    SUBSCRIBE(b, 1, "t", 0, STI_FROM_END, 0);
    assert_events(a, 1, "+1 t0@0 t0@1 t0@2 ");

    /* The partition is opened again, with a shorter log. Only `a` has an epoch to compare. */
    gateway->pause(a->client);
    fake_storage_fail(fix->fs, "t", 0);
    fake_storage_cut(fix->fs, "t", 0, 1);
    assert_events(b, 20000, "+1 ");
    fix_produce(fix, "t", 0, 3);
    gateway->resume(a->client);
    assert_events(a, CHECK_MS, "t0@1 t0@2 t0@3 ");
    assert_events(b, 0, "t0@1 t0@2 t0@3 ");
}

static void test_a_subscription_follows_a_log_that_has_lost_all_records(void **state)
{
    struct fixture *fix = *state;

    fix_produce(fix, "t", 0, 2);
    SUBSCRIBE(a, 1, "t", 0, STI_FROM_START, 0);
    assert_events(a, 1, "+1 t0@0 t0@1 ");

    gateway->pause(a->client);
    fake_storage_fail(fix->fs, "t", 0);
    fake_storage_cut(fix->fs, "t", 0, 0);
    assert_events(a, 20000, "");
    fix_produce(fix, "t", 0, 3);
    gateway->resume(a->client);
    assert_events(a, CHECK_MS, "t0@0 t0@1 t0@2 ");
}

static void test_a_paused_client_keeps_its_place_but_no_memory(void **state)
{
    struct broker *broker = ((struct fixture *)*state)->self;

    SUBSCRIBE(a, 1, "t", 0, 0, 0);
    assert_events(a, 1, "+1 ");
    a->then = pause_now;
    produce_compressed(*state, STI_CODEC_LZ4, 4, 100000);
    assert_events(a, 1, "t0@0 ");
    assert_true(broker->requests->copies.used > 400000);
    gateway->resume(a->client);
    assert_events(a, CHECK_MS, "t0@1 ");
    assert_int_equal(broker->requests->copies.used, 0);

    a->then = NULL;
    gateway->resume(a->client);
    assert_events(a, 1, "t0@2 t0@3 ");
}

static void test_callbacks_may_unsubscribe_and_close(void **state)
{
    device_open(*state, b);
    SUBSCRIBE(a, 1, "t", 0, 0, 0);
    SUBSCRIBE(b, 1, "t", 0, 0, 0);
    assert_events(a, 1, "+1 ");
    a->then = unsubscribe_now;
    b->then = device_close;
    fix_produce(*state, "t", 0, 3);
    assert_events(a, CHECK_MS, "t0@0 ");
    assert_events(b, 0, "+1 t0@0 ");

    a->then = device_close;
    unsigned count = fill(a, 100000);
    assert_events(a, 1, "0=0@3 ");
    assert_int_equal(fix_partition(*state, "t", 0).log_end, 3 + count);
}

static void test_subscribers_share_one_wait_and_little_memory(void **state)
{
    struct broker *broker = ((struct fixture *)*state)->self;

    for (int i = 1; i < DEVICES; i++) {
        device_open(*state, &devices[i]);
        SUBSCRIBE(&devices[i], 1, "t", 0, STI_FROM_END, 0);
        assert_events(&devices[i], 1, "+1 ");
    }
    memset(wire.calls, 0, sizeof wire.calls);
    assert_events(a, 10000, "");
    assert_int_equal(wire.calls[BROKER_LANE_READS], 0);
    assert_int_equal(wire.calls[BROKER_LANE_WAITS], 2);
    assert_int_equal(a->wakes, 1);

    broker->requests->copies.limits.per_client = 2 << 20;
    fix_produce(*state, "t", 0, 1);
    virtual_host_run(vh, 1000);
    assert_in_range(wire.calls[BROKER_LANE_READS], 1, 8);
    virtual_host_run(vh, 80000);
    for (int i = 1; i < DEVICES; i++) {
        assert_events(&devices[i], 0, "t0@0 ");
    }
}

static void test_records_arrive_if_no_request_can_wait(void **state)
{
    wire.refusals[BROKER_LANE_WAITS] = STI_E_THROTTLED;
    SUBSCRIBE(a, 1, "t", 0, STI_FROM_END, 0);
    assert_events(a, 1, "+1 ");
    fix_produce(*state, "t", 0, 1);
    assert_events(a, 300, "t0@0 ");
}

static void test_records_arrive_while_the_wait_hangs(void **state)
{
    struct fixture *fix = *state;

    SUBSCRIBE(a, 1, "t", 0, STI_FROM_END, 0);
    assert_events(a, 1, "+1 ");
    fix->fs->hold_reads = true;
    fix_produce(fix, "t", 0, 1);
    assert_events(a, 1, "");
    fix->fs->hold_reads = false;
    assert_events(a, 12000, "t0@0 ");
    assert_int_equal(fake_storage_release_reads(fix->fs), 1);
}

static void test_corrupted_responses_deliver_no_wrong_record(void **state)
{
    enum { BATCH_POS = 51, CRC_POS = BATCH_POS + 17, LEN = BATCH_POS + STI_BATCH_HEADER_LEN + 8 };
    (void)state;

    PUBLISH(a, 1, "t", 0, NULL, 1);
    assert_events(a, 1, "1=0@0 ");
    for (wire.damage_pos = 1; wire.damage_pos <= LEN; wire.damage_pos++) {
        SUBSCRIBE(a, 1, "t", 0, 0, 0);
        virtual_host_run(vh, 1000);
        if (wire.damage_pos > CRC_POS) {
            assert_string_equal(a->events, "+1 -1:DATA_LOSS ");
        }
        a->events[0] = '\0';
        gateway->unsubscribe(a->client, 1);
    }
}

/* ---- logins and rights ---------------------------------------------------------------------- */

static void test_a_client_id_becomes_printable(void **state)
{
    struct fixture *fix = *state;
    const struct sti_request who = {.principal = "User:anonymous",
                                    .client_id = "a?b?",
                                    .peer = "127.0.0.1:2",
                                    .listener = "devices"};

    device_close(a);
    device_login(fix, a, (struct sti_gateway_login){.client_id = "a\tb\xc3"});
    assert_events(a, 1, "User:anonymous ");

    struct sti_usage *usage = broker_client_usage_open(fix->self, &who, "");
    assert_int_equal(usage->connections, 1);
    broker_client_usage_close(fix->self, usage);
}

static void test_kinds_of_logins(void **state)
{
    char long_name[300] = "";
    const struct {
        struct sti_gateway_login login;
        const char *events;
    } rows[] = {
        {{.secret = "token"}, "User:eve "},
        {{.certificate = "app"}, "Cert:app "},
        {{.certificate = "app", .subject = "CN=app"}, "Cert:CN=app "},
        {{.certificate = "app", .user = "eve", .secret = "wrong"}, "ended:UNAUTHENTICATED "},
        {{.certificate = memset(long_name, 'a', 256)}, "ended:UNAUTHENTICATED "},
        {{.user = "eve"}, "ended:UNAUTHENTICATED "}};

    secure(*state);
    assert_int_equal(publish(a, 1, "t", 0, NULL, 1), STI_E_WOULD_BLOCK);
    SUBSCRIBE(a, 1, "t", 0, 0, 0);
    assert_events(a, 10, "writable +1 ");

    for (size_t i = 0; i < countof(rows); i++) {
        device_login(*state, b, rows[i].login);
        assert_events(b, CHECK_MS, rows[i].events);
        device_close(b);
    }

    device_login(*state, b, (struct sti_gateway_login){.user = "eve", .secret = "right"});
    device_close(b);
    assert_events(b, CHECK_MS, "");
}

static void test_a_secret_has_a_limit(void **state)
{
    static char secret[UINT16_MAX + 1];
    struct fixture *fix = *state;

    memset(secret, 'x', UINT16_MAX);
    device_login(fix, b, (struct sti_gateway_login){.secret = secret});

    const struct sti_gateway_callbacks callbacks = {.struct_size = sizeof callbacks,
                                                    .wake = device_wake};
    const struct sti_gateway_login longer = {.struct_size = sizeof longer,
                                             .listener = "devices",
                                             .secret = secret,
                                             .secret_len = sizeof secret};
    struct device *refused = &devices[2];
    *refused = (struct device){.host = &fix->host, .task.run = device_poll};
    assert_int_equal(gateway->open(fix->self, &longer, &callbacks, refused, &refused->client, NULL),
                     STI_E_INVALID_ARGUMENT);
}

/* The auth plugin refuses secrets that were sent in plain text. */
static void test_a_login_is_encrypted_only_if_its_transport_says_so(void **state)
{
    secure(*state);
    assert_events(a, 10, "User:eve ");
    assert_false(guard.saw_encrypted);

    device_login(*state, b,
                 (struct sti_gateway_login){.secret = "token", .flags = STI_GATEWAY_ENCRYPTED});
    assert_events(b, 1, "User:eve ");
    assert_true(guard.saw_encrypted);
}

static void test_rights_and_logins_are_revoked(void **state)
{
    secure(*state);
    SUBSCRIBE(a, 1, "t", 1, 0, 0);
    assert_events(a, 10, "User:eve +1 ");
    guard.denied = STI_OP_READ;
    PUBLISH(a, 1, "t", 0, NULL, 1);
    assert_events(a, CHECK_MS, "1=0@0 -1:PERMISSION_DENIED ");

    guard.denied = STI_OP_WRITE;
    PUBLISH(a, 2, "t", 0, NULL, 1);
    PUBLISH(a, 3, "none", 0, NULL, 1);
    assert_events(a, 1, "2=PERMISSION_DENIED 3=PERMISSION_DENIED ");

    fix_role(*state, "t", 0, 2, 2);
    guard = (struct guard){.is_revoked = true};
    PUBLISH(a, 4, "t", 0, NULL, 1);
    assert_events(a, CHECK_MS, "ended:UNAUTHENTICATED ");
    assert_int_equal(publish(a, 5, "t", 0, NULL, 1), STI_E_UNAUTHENTICATED);
    fix_role(*state, "t", 0, 1, 1);
    assert_events(a, CHECK_MS, "");
    assert_int_equal(fake_storage_check_dense(((struct fixture *)*state)->fs, "t", 0), 1);
}

/* ---- patterns ------------------------------------------------------------------------------- */

#define SUBSCRIBE_PATTERN(device, tag, pattern, from)                                              \
    SUBSCRIBE(device, tag, pattern, STI_PARTITION_ALL, from, STI_SUBSCRIBE_PATTERN)

static void create_with_record(struct fixture *fix, const char *topic)
{
    assert_int_equal(fix_create(fix, topic, 1, NULL, NULL), STI_OK);
    fix_produce(fix, topic, 0, 1);
}

static void test_a_pattern_follows_the_topics(void **state)
{
    struct fixture *fix = *state;

    fix_produce(fix, "t", 0, 1);
    create_with_record(fix, "tt");
    SUBSCRIBE_PATTERN(a, 1, "t|s\\..*", STI_FROM_END);
    assert_events(a, 1, "+1 ");
    fix_produce(fix, "t", 0, 1);
    fix_produce(fix, "tt", 0, 1);
    assert_events(a, 1, "t0@1 ");

    create_with_record(fix, "s.a");
    create_with_record(fix, "sxa");
    assert_events(a, CHECK_MS, "s.a0@0 ");
    assert_int_equal(fix_alter(fix, "t", 3, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 2, 1);
    assert_events(a, CHECK_MS, "t2@0 ");

    assert_int_equal(fix_delete(fix, "s.a"), STI_OK);
    create_with_record(fix, "s.a");
    assert_events(a, CHECK_MS, "s.a0@0 ");
}

static void test_a_pattern_matches_no_internal_topic(void **state)
{
    assert_int_equal(commit(*state, NULL, 0, 0), STI_OK);
    assert_int_equal(fix_create(*state, STI_PLUGIN_TOPIC_PREFIX "p.state", 1, NULL, NULL), STI_OK);
    create_with_record(*state, "_schemas");
    fix_produce(*state, "t", 1, 1);
    SUBSCRIBE_PATTERN(a, 1, ".*", STI_FROM_START);
    assert_events(a, CHECK_MS, "+1 t1@0 ");
    assert_int_equal(((struct broker *)((struct fixture *)*state)->self)->gateway->tails.count, 2);
}

static void test_a_pattern_is_checked(void **state)
{
    const uint64_t flag = STI_SUBSCRIBE_PATTERN;
    (void)state;

    assert_int_equal(device_subscribe(a, 1, "(", STI_PARTITION_ALL, STI_FROM_END, flag),
                     STI_E_INVALID_ARGUMENT);
    assert_int_equal(device_subscribe(a, 1, "t", 0, STI_FROM_END, flag), STI_E_INVALID_ARGUMENT);
    assert_int_equal(device_subscribe(a, 1, "t", STI_PARTITION_ALL, 0, flag),
                     STI_E_INVALID_ARGUMENT);
    SUBSCRIBE_PATTERN(a, 1, "none", STI_FROM_END);
    assert_events(a, 1, "+1 ");
}

static unsigned audit_count;

static int count_audit(void *ctx, const struct sti_audit *event)
{
    (void)ctx;
    (void)event;
    audit_count++;
    return STI_OK;
}

static void test_a_pattern_leaves_out_forbidden_topics_in_silence(void **state)
{
    struct fixture *fix = *state;
    struct broker *broker = fix->self;

    secure(fix);
    assert_events(a, 10, "User:eve ");
    guard.denied = STI_OP_READ;
    fix_produce(fix, "t", 0, 1);
    fix->host.audit = count_audit;
    audit_count = 0;
    SUBSCRIBE_PATTERN(a, 1, "t", STI_FROM_END);
    assert_events(a, 3 * CHECK_MS, "+1 ");
    assert_int_equal(audit_count, 0);

    /* A new rule opens the topic from its end. */
    guard.denied = 0;
    atomic_fetch_add(&broker->users->loaded, 1);
    assert_events(a, CHECK_MS, "");
    fix_produce(fix, "t", 0, 1);
    assert_events(a, 1, "t0@1 ");

    guard.denied = STI_OP_READ;
    fix_produce(fix, "t", 0, 1);
    assert_events(a, 3 * CHECK_MS, "");
    assert_events(a, 5 * CHECK_MS, "");
    assert_int_equal(broker->gateway->tails.count, 0);
}

/* ---- outcomes, quotas and conditions -------------------------------------------------------- */

static bool is_unknown(const struct device *device)
{
    return (device->err.traits & STI_TRAIT_INDEFINITE) != 0;
}

static void test_a_refusal_after_a_lost_response_is_an_unknown_outcome(void **state)
{
    secure(*state);
    assert_events(a, 10, "User:eve ");
    wire.losses = 1;
    PUBLISH(a, 1, "t", 0, NULL, 1);
    assert_events(a, 1, "");
    guard.denied = STI_OP_WRITE;
    assert_events(a, 100, "1=PERMISSION_DENIED ");
    assert_true(is_unknown(a));

    PUBLISH(a, 2, "t", 0, NULL, 1);
    assert_events(a, 1, "2=PERMISSION_DENIED ");
    assert_false(is_unknown(a));
}

static void test_a_timeout_is_a_refusal_if_nothing_was_sent(void **state)
{
    (void)state;
    wire.refusals[BROKER_LANE_APPENDS] = STI_E_UNAVAILABLE;
    PUBLISH(a, 1, "t", 0, NULL, 1);
    assert_events(a, 31000, "1=TIMED_OUT ");
    assert_false(is_unknown(a));

    wire.refusals[BROKER_LANE_APPENDS] = STI_OK;
    wire.forgery = &(struct forgery){.status = STI_E_NOT_LEADER};
    PUBLISH(a, 2, "t", 0, NULL, 1);
    assert_events(a, 31000, "2=TIMED_OUT ");
    assert_true(is_unknown(a));
    wire.forgery = NULL;
}

static void quota_configure(struct fixture *fix, struct quota_rule rule)
{
    static struct quota_rule kept;
    static const void *const rules[] = {&kept};

    kept = rule;
    fix->conf.limits.quota.rules = (struct sti_option_rows){.rows = rules, .count = 1};
    assert_int_equal(sti_broker_plugin.life->reload(fix->self, &fix->conf, NULL), STI_OK);
}

static void test_a_client_can_ask_that_a_quota_refuses_it(void **state)
{
    quota_configure(*state, (struct quota_rule){.principal = "*", .rate = {1000, 1000}});
    device_login(*state, b, (struct sti_gateway_login){.flags = STI_GATEWAY_QUOTA_FAILS});
    PUBLISH(b, 1, "t", 0, NULL, 60000);
    assert_events(b, 1, "User:anonymous 1=0@0 ");
    SUBSCRIBE(b, 1, "t", 0, STI_FROM_START, 0);
    assert_events(b, 1, "+1 t0@0 ");
    assert_int_equal(gateway->retry_after_ms(b->client), 0);

    PUBLISH(b, 2, "t", 0, NULL, 1);
    assert_events(b, 1, "2=THROTTLED ");
    assert_false(is_unknown(b));
    assert_in_range(gateway->retry_after_ms(b->client), 1000, 61000);

    gateway->unsubscribe(b->client, 1);
    SUBSCRIBE(b, 2, "t", 0, STI_FROM_START, 0);
    assert_events(b, 62000, "+2 -2:THROTTLED ");
    assert_int_equal(gateway->retry_after_ms(b->client), 0);
}

static void unordered_open(struct fixture *fix, struct device *device)
{
    device_login(fix, device, (struct sti_gateway_login){.flags = STI_GATEWAY_UNORDERED});
    assert_events(device, 1, "User:anonymous ");
}

static void test_a_stuck_partition_delays_no_other_of_an_unordered_client(void **state)
{
    unordered_open(*state, b);
    fix_role(*state, "t", 0, 2, 2);
    PUBLISH(b, 1, "t", 0, NULL, 1);
    assert_events(b, 20000, "");
    assert_in_range(b->wakes, 1, 400);

    PUBLISH(b, 2, "t", 0, NULL, 1);
    PUBLISH(b, 3, "t", 1, NULL, 1);
    assert_events(b, 1, "3=1@0 ");
    assert_events(b, 11000, "1=TIMED_OUT ");

    /* A new record does not overtake one that pauses before its retry. */
    fix_role(*state, "t", 0, 1, 1);
    PUBLISH(b, 4, "t", 0, NULL, 1);
    assert_events(b, 300, "2=0@0 4=0@1 ");
}

static void test_an_unordered_client_has_one_batch_for_each_partition(void **state)
{
    struct fixture *fix = *state;

    unordered_open(fix, b);
    fix->fr->hold = true;
    PUBLISH(b, 1, "t", 0, NULL, 1);
    assert_events(b, 1, "");
    PUBLISH(b, 2, "t", 0, NULL, 1);
    PUBLISH(b, 3, "t", 1, NULL, 1);
    PUBLISH(b, 4, "t", 2, NULL, 1);
    assert_events(b, 1, "4=UNKNOWN_PARTITION ");
    assert_int_equal(fix_partition(fix, "t", 0).log_end, 1);
    assert_int_equal(fix_partition(fix, "t", 1).log_end, 1);

    /* The records of a closed client are still stored. */
    device_close(b);
    fix->fr->hold = false;
    fake_replication_release(fix->fr);
    virtual_host_run(vh, 1000);
    assert_int_equal(fix_partition(fix, "t", 0).log_end, 2);
}

static void test_the_records_of_a_stuck_partition_leave_room_for_others(void **state)
{
    unordered_open(*state, b);
    fix_role(*state, "t", 0, 2, 2);
    for (int i = 0; i < 10000; i++) { /* the most of one request over HTTP */
        PUBLISH(b, 0, "t", 0, NULL, 1);
    }
    PUBLISH(b, 1, "t", 1, NULL, 1);
    assert_events(b, 1, "1=1@0 ");
    unsigned more = fill(b, 1);
    assert_in_range(more, 1, 16384 - 10000);

    fix_role(*state, "t", 0, 1, 1);
    virtual_host_run(vh, 300000);
    assert_int_equal(b->stored, 10001 + more);
}

static void test_a_megabyte_of_an_unordered_client_needs_one_append(void **state)
{
    struct fixture *fix = *state;

    unordered_open(fix, b);
    fix->fs->hold_appends = true;
    for (int i = 0; i < 3000; i++) {
        PUBLISH(b, 0, "t", 0, NULL, 330);
    }
    assert_events(b, 1, "");

    fake_storage_release_append(fix->fs, "t", 0);
    virtual_host_run(vh, 1000);
    assert_int_equal(b->stored, 3000);
}

static void test_an_unordered_client_keeps_its_order_while_the_node_starts(void **state)
{
    unordered_open(*state, b);
    early_checks = 2;
    PUBLISH(b, 1, "t", 0, NULL, 1);
    assert_events(b, 1, "");
    PUBLISH(b, 2, "t", 0, NULL, 1);
    assert_events(b, 100, "1=0@0 2=0@1 ");
}

static void publish_at(struct device *device, uint64_t tag, const char *topic, const char *offset)
{
    const struct sti_record_header header = {.name = STI_GATEWAY_OFFSET_HEADER,
                                             .name_len = strlen(STI_GATEWAY_OFFSET_HEADER),
                                             .value = offset,
                                             .value_len = (uint32_t)strlen(offset)};
    const struct sti_gateway_message message = {
        .struct_size = sizeof message, .topic = topic, .headers = &header, .header_count = 1};
    assert_int_equal(gateway->publish(device->client, &message, tag, NULL), STI_OK);
}

static void test_a_conditional_record_is_alone_and_its_conflict_is_named(void **state)
{
    assert_int_equal(fix_create(*state, "c", 1, "append.mode", "conditional"), STI_OK);
    publish_at(a, 1, "c", "0");
    publish_at(a, 2, "c", "0");
    publish_at(a, 3, "c", "1");
    publish_at(a, 4, "c", "x");
    assert_events(a, 1, "1=0@0 2=PRECONDITION 3=0@1 4=INVALID_ARGUMENT ");
    assert_int_equal(wire.calls[BROKER_LANE_APPENDS], wire.is_used ? 4 : 0);

    /* The retry conflicts with the first attempt. */
    wire.losses = 1;
    publish_at(a, 5, "c", "2");
    assert_events(a, 100, wire.is_used ? "5=PRECONDITION " : "5=0@2 ");
    assert_int_equal(is_unknown(a), wire.is_used);
}

static void test_records_are_spread_unless_they_have_a_key(void **state)
{
    char expected[100];
    (void)state;

    for (int i = 0; i < 4; i++) {
        PUBLISH(a, 1, "t", STI_PARTITION_SPREAD, NULL, 1);
    }
    assert_events(a, 1, "1=0@0 1=1@0 1=0@1 1=1@1 ");

    int32_t partition = murmur2_partition("k", 1, 2);
    (void)snprintf(expected, sizeof expected, "2=%d@2 2=%d@3 ", partition, partition);
    PUBLISH(a, 2, "t", STI_PARTITION_SPREAD, "k", 1);
    PUBLISH(a, 2, "t", STI_PARTITION_SPREAD, "k", 1);
    assert_events(a, 1, expected);
}

/* ---- syncs ---------------------------------------------------------------------------------- */

#define SYNC(device, tag, sync_tag)                                                                \
    assert_int_equal(gateway->sync((device)->client, tag, sync_tag, NULL), STI_OK)

static void test_a_sync_follows_all_earlier_records(void **state)
{
    wire.refusals[BROKER_LANE_WAITS] = STI_E_THROTTLED;
    fix_produce(*state, "t", 0, 2);
    SUBSCRIBE(a, 1, "t", STI_PARTITION_ALL, STI_FROM_START, 0);
    assert_int_equal(gateway->position(a->client, 1, 0), -1);
    SYNC(a, 1, 1);
    assert_events(a, 1, "+1 t0@0 t0@1 sync1@2 ");

    fix_produce(*state, "t", 1, 1);
    SYNC(a, 1, 2);
    assert_events(a, 1, "t1@0 sync2@2 ");
    assert_int_equal(gateway->position(a->client, 1, 1), 1);
    assert_int_equal(gateway->position(a->client, 1, 2), -1);
    assert_int_equal(gateway->sync(a->client, 2, 0, NULL), STI_E_NOT_FOUND);
}

static void test_syncs_share_one_request_and_have_a_limit(void **state)
{
    (void)state;
    SUBSCRIBE(a, 1, "t", 0, STI_FROM_END, 0);
    assert_events(a, 1, "+1 ");

    unsigned before = wire.calls[BROKER_LANE_READS];
    SYNC(a, 1, 1);
    SYNC(a, 1, 2);
    SYNC(a, 1, 3);
    assert_events(a, 1, "sync1@0 sync2@0 sync3@0 ");
    assert_int_equal(wire.calls[BROKER_LANE_READS], before + 1);

    for (int i = 0; i < 4096; i++) {
        SYNC(a, 1, 1);
    }
    assert_int_equal(gateway->sync(a->client, 1, 0, NULL), STI_E_RESOURCE_EXHAUSTED);
    gateway->unsubscribe(a->client, 1);
    assert_events(a, 1, "");
}

static void test_a_sync_does_not_use_an_older_answer(void **state)
{
    fix_produce(*state, "t", 0, 1);
    SUBSCRIBE(a, 1, "t", 0, STI_FROM_START, 0);
    gateway->pause(a->client);
    SYNC(a, 1, 1);
    assert_events(a, 1, "+1 ");

    /* The record is so large that the first read cannot have the next one. */
    PUBLISH(a, 1, "t", 0, NULL, 200000);
    assert_events(a, 1, "1=0@1 ");
    SYNC(a, 1, 2);
    gateway->resume(a->client);
    assert_events(a, 1, "t0@0 sync1@1 t0@1 sync2@2 ");
}

static void test_a_sync_passes_markers_and_does_not_wait_for_a_transaction(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "p", 0);

    SEND(&p, 0);
    SUBSCRIBE(a, 1, "t", 0, STI_FROM_START, 0);
    SYNC(a, 1, 1);
    assert_events(a, 1, "+1 sync1@0 ");

    assert_int_equal(end(fix, &p, false), STI_OK);
    virtual_host_run(vh, 1000);
    SYNC(a, 1, 2);
    assert_events(a, 1, "sync2@2 ");
}

static void test_a_sync_without_a_leader_times_out_and_the_next_one_works(void **state)
{
    SUBSCRIBE(a, 1, "t", 0, STI_FROM_START, 0);
    assert_events(a, 1, "+1 ");
    fix_role(*state, "t", 0, 2, 2);
    SYNC(a, 1, 1);
    assert_events(a, 29999, "");
    SYNC(a, 1, 2);
    assert_events(a, 5, "sync1:TIMED_OUT ");
    assert_non_null(strstr(a->err.msg, "t-0"));

    fix_role(*state, "t", 0, 1, 1);
    assert_events(a, 300, "sync2@0 ");
}

static void test_a_sync_finds_a_new_topic_and_fails_with_its_subscription(void **state)
{
    SUBSCRIBE(a, 1, "new", 0, STI_FROM_START, STI_SUBSCRIBE_AWAIT_TOPIC);
    SYNC(a, 1, 1);
    assert_events(a, 1, "+1 sync1@-1 ");

    assert_int_equal(fix_create(*state, "new", 1, NULL, NULL), STI_OK);
    fix_produce(*state, "new", 0, 1);
    SYNC(a, 1, 2);
    assert_events(a, 1, "new0@0 sync2@1 ");

    SUBSCRIBE(a, 2, "t", 0, 5, 0);
    SYNC(a, 2, 3);
    assert_events(a, 1, "+2 sync3:OFFSET_OUT_OF_RANGE -2:OFFSET_OUT_OF_RANGE ");
}

static void test_a_sync_of_a_pattern_includes_new_topics_and_partitions(void **state)
{
    SUBSCRIBE_PATTERN(a, 1, "t|u", STI_FROM_END);
    assert_events(a, 1, "+1 ");
    create_with_record(*state, "u");
    SYNC(a, 1, 1);
    assert_events(a, 1, "u0@0 sync1@-1 ");

    assert_int_equal(fix_alter(*state, "t", 3, NULL, NULL), STI_OK);
    fix_produce(*state, "t", 2, 1);
    SYNC(a, 1, 2);
    assert_events(a, 1, "t2@0 sync2@-1 ");
}

/* ---- plugins -------------------------------------------------------------------------------- */

enum { ALL_RIGHTS = STI_RIGHT_READ | STI_RIGHT_WRITE | STI_RIGHT_CREATE };

#define TEXTS(...) ((const char *const[]){__VA_ARGS__, NULL})

static int plugin_open(struct fixture *fix, struct device *device, uint32_t rights,
                       const char *topic, const char *pattern)
{
    const struct sti_gateway_plugin plugin = {.struct_size = sizeof plugin,
                                              .rights = rights,
                                              .instance = "store",
                                              .topics = TEXTS(topic),
                                              .pattern = pattern};

    *device = (struct device){.host = &fix->host, .task.run = device_poll};
    int rc =
        gateway->open_plugin(fix->self, &plugin, &device_callbacks, device, &device->client, NULL);
    if (rc == STI_OK) {
        assert_events(device, 1, "Plugin:store ");
    }
    return rc;
}

static int ensure(struct device *device, uint64_t tag, const char *name, int32_t partitions,
                  const char *const *settings)
{
    const struct sti_gateway_topic topic = {sizeof topic, partitions, name, settings};
    return gateway->ensure_topic(device->client, &topic, tag, NULL);
}

static void test_a_plugin_may_do_only_what_it_declares(void **state)
{
    struct fixture *fix = *state;

    fix->conf.topics.auto_create_topics = true;
    assert_int_equal(plugin_open(fix, b, ALL_RIGHTS, "__consumer_offsets", NULL),
                     STI_E_INVALID_ARGUMENT);
    assert_int_equal(plugin_open(fix, b, ALL_RIGHTS, NULL, "("), STI_E_INVALID_ARGUMENT);
    assert_int_equal(plugin_open(fix, b, 8, "t", NULL), STI_E_INVALID_ARGUMENT);

    assert_int_equal(plugin_open(fix, b, STI_RIGHT_WRITE, "t", "x.|_.*"), STI_OK);
    PUBLISH(b, 1, "t", 0, NULL, 1);
    PUBLISH(b, 2, "x1", 0, NULL, 1);
    PUBLISH(b, 3, "x12", 0, NULL, 1);
    PUBLISH(b, 4, "__consumer_offsets", 0, NULL, 1);
    assert_events(b, 100, "1=0@0 2=UNKNOWN_TOPIC 3=PERMISSION_DENIED 4=PERMISSION_DENIED ");

    SUBSCRIBE(b, 1, "t", 0, 0, 0);
    assert_int_equal(ensure(b, 2, "x1", 1, NULL), STI_OK);
    assert_events(b, 1, "topic2:PERMISSION_DENIED -1:PERMISSION_DENIED ");
    SUBSCRIBE_PATTERN(b, 1, ".*", STI_FROM_START);
    assert_events(b, 1, "+1 ");
}

static void test_a_deny_rule_stops_a_plugin_and_an_idle_one_sleeps(void **state)
{
    secure(*state);
    assert_int_equal(plugin_open(*state, b, ALL_RIGHTS, "t", NULL), STI_OK);
    unsigned wakes = b->wakes;
    assert_events(b, 3 * CHECK_MS, "");
    assert_int_equal(b->wakes, wakes);

    PUBLISH(b, 1, "t", 0, NULL, 1);
    assert_events(b, 1, "1=0@0 ");
    guard.denied = STI_OP_WRITE;
    PUBLISH(b, 2, "t", 0, NULL, 1);
    assert_events(b, 1, "2=PERMISSION_DENIED ");

    /* An auth plugin that does not know plugins would refuse them everything. */
    struct broker *broker = ((struct fixture *)*state)->self;
    const struct sti_iface *known = broker->limits->auth.vtable;
    struct sti_auth older = *sti_auth_of(&broker->limits->auth);
    older.iface.caps &= ~(uint64_t)STI_AUTH_PLUGINS;
    broker->limits->auth.vtable = &older.iface;
    PUBLISH(b, 3, "t", 0, NULL, 1);
    assert_events(b, 1, "3=0@1 ");
    broker->limits->auth.vtable = known;
}

static void on_logged_in(struct sti_login *call)
{
    (void)call;
}

static void test_no_client_becomes_a_plugin(void **state)
{
    struct fixture *fix = *state;
    const struct sti_credentials credentials = {.struct_size = sizeof credentials,
                                                .mechanism = "plain",
                                                .identity = "eve",
                                                .secret = "right",
                                                .secret_len = 5,
                                                .peer = "",
                                                .listener = ""};
    struct sti_login call = {.struct_size = sizeof call,
                             .request = &broker_internal_request,
                             .credentials = &credentials,
                             .done = on_logged_in};

    secure(fix);
    guard.gives_plugin = true;
    device_login(fix, b, (struct sti_gateway_login){.secret = "token"});
    assert_events(b, 10, "ended:UNAUTHENTICATED ");

    assert_int_equal(broker_login(fix->self, &call, NULL), STI_OK);
    virtual_host_run(vh, 2000000);
    assert_int_equal(call.status, STI_E_UNAUTHENTICATED);
    assert_string_equal(call.token.principal, "");
}

static void test_only_a_quota_that_names_a_plugin_limits_it(void **state)
{
    const struct quota_rule defaults[] = {{.principal = "*", .rate = {1000}},
                                          {.client_id = "*", .rate = {1000}}};

    assert_int_equal(plugin_open(*state, b, ALL_RIGHTS, "t", NULL), STI_OK);
    for (size_t i = 0; i < 4; i++) {
        quota_configure(*state, defaults[i / 2]);
        PUBLISH(b, 1, "t", 0, NULL, 60000);
        virtual_host_run(vh, 1000);
        assert_int_equal(b->stored, i + 1);
    }

    b->events[0] = '\0';
    quota_configure(*state, (struct quota_rule){.principal = "Plugin:store", .rate = {1000}});
    PUBLISH(b, 1, "t", 0, NULL, 60000);
    assert_events(b, 1, "1=0@4 ");
    PUBLISH(b, 2, "t", 0, NULL, 1);
    assert_events(b, 1000, "");
    assert_true(gateway->retry_after_ms(b->client) > 0);
    assert_events(b, 62000, "2=0@5 ");
}

static void test_a_topic_is_created_once_and_then_compared(void **state)
{
    const char *const *settings = TEXTS("append.mode=conditional", "retention.ms=5000");

    assert_int_equal(plugin_open(*state, b, ALL_RIGHTS, NULL, ".*"), STI_OK);
    assert_int_equal(ensure(a, 1, "state", 1, settings), STI_OK);
    assert_int_equal(ensure(b, 1, "state", 1, settings), STI_OK);
    assert_events(a, 100, "topic1:OK ");
    assert_events(b, 0, "topic1:OK ");
    publish_at(b, 1, "state", "1");
    assert_events(b, 1, "1=PRECONDITION ");

    assert_int_equal(ensure(b, 2, "t", 0, TEXTS("append.mode=any")), STI_OK);
    assert_events(b, 100, "topic2:OK ");
    assert_int_equal(ensure(b, 3, "t", 1, TEXTS("append.mode=conditional")), STI_OK);
    assert_events(b, 1, "topic3:PRECONDITION ");
    assert_string_equal(
        b->err.msg,
        "topic t has partitions=2 instead of 1, append.mode=any instead of conditional");

    assert_int_equal(ensure(b, 4, "large", INT32_MAX, NULL), STI_OK);
    virtual_host_run(vh, 1000);
    assert_true(b->err.code != STI_OK && strstr(b->err.msg, "partitions") != NULL);
}

static void test_a_claimed_topic_is_guarded_until_its_release(void **state)
{
    struct fixture *fix = *state;
    const char *const *settings = TEXTS("append.mode=any", "retention.ms=-1");

    assert_int_equal(ensure(a, 1, "plain", 1, settings), STI_OK);
    assert_events(a, 100, "topic1:OK ");
    assert_int_equal(fix_delete(fix, "plain"), STI_OK); /* a client claims nothing */

    assert_int_equal(plugin_open(fix, b, ALL_RIGHTS, "state", NULL), STI_OK);
    assert_int_equal(ensure(b, 1, "state", 1, settings), STI_OK);
    assert_events(b, 100, "topic1:OK ");
    assert_int_equal(fix_delete(fix, "state"), STI_E_PRECONDITION);
    assert_int_equal(fix_alter(fix, "state", 2, NULL, NULL), STI_E_INVALID_ARGUMENT);
    assert_int_equal(fix_alter(fix, "state", -1, "retention.ms", "1"), STI_E_INVALID_ARGUMENT);
    assert_int_equal(fix_alter(fix, "state", -1, "append.mode", NULL), STI_E_INVALID_ARGUMENT);
    assert_int_equal(fix_alter(fix, "state", -1, CATALOG_CLAIM, "x"), STI_E_INVALID_ARGUMENT);
    assert_int_equal(fix_alter(fix, "state", -1, "segment.ms", "5000"), STI_OK);

    assert_int_equal(fix_alter(fix, "state", -1, CATALOG_CLAIM, NULL), STI_OK);
    assert_int_equal(fix_alter(fix, "state", -1, "append.mode", NULL), STI_OK);
    assert_int_equal(ensure(b, 2, "state", 1, settings), STI_OK);
    assert_events(b, 100, "topic2:OK ");
    assert_int_equal(fix_delete(fix, "state"), STI_E_PRECONDITION);

    assert_int_equal(fix_alter(fix, "state", -1, CATALOG_CLAIM, NULL), STI_OK);
    assert_int_equal(fix_delete(fix, "state"), STI_OK);
}

static void on_verdict(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    (void)proposal, (void)err;
    b->err.code = status;
}

static void test_a_reserved_topic_is_claimed_as_it_is(void **state)
{
    struct fixture *fix = *state;
    struct broker *broker = fix->self;
    const struct sti_gateway_topic topic = {sizeof topic, 1, "state", TEXTS("retention.ms=-1")};
    struct sti_gateway_reservation *reservation;

    fix->conf.topics.auto_create_topics = true;
    assert_int_equal(gateway->reserve_topic(broker, "store", &topic, &reservation, NULL), STI_OK);
    PUBLISH(a, 1, "state", 0, NULL, 1);
    assert_events(a, 1000, "1=UNKNOWN_TOPIC ");

    assert_int_equal(fix_create(fix, "state", 1, "retention.ms", "5000"), STI_OK);
    virtual_host_run(vh, 1000000);
    gateway->unreserve_topic(reservation);
    assert_int_equal(fix_delete(fix, "state"), STI_E_PRECONDITION);
    assert_int_equal(fix_alter(fix, "state", -1, "retention.ms", "6000"), STI_OK);
    assert_int_equal(fix_alter(fix, "state", -1, "retention.ms", "-1"), STI_OK);
    assert_int_equal(fix_alter(fix, "state", -1, "retention.ms", "6000"), STI_E_INVALID_ARGUMENT);

    /* This deletion was checked by a node that did not know the claim yet. */
    struct broker_proposal deletion = {.done = on_verdict};
    const struct catalog_image *image = catalog_get(broker->catalog);
    size_t len;
    uint8_t *command = catalog_encode_delete(catalog_find(image, "state")->id, &len);
    catalog_unref(image);
    broker_propose(broker, &deletion, 0, command, len);
    virtual_host_run(vh, 1000000);
    assert_int_equal(b->err.code, STI_E_PRECONDITION);
}

static void test_ensure_topic_has_limits_and_a_timeout(void **state)
{
    (void)state;
    assert_int_equal(ensure(a, 1, "a b", 1, NULL), STI_E_INVALID_ARGUMENT);
    assert_int_equal(ensure(a, 1, "n", 1, TEXTS("retention.ms")), STI_E_INVALID_ARGUMENT);
    assert_int_equal(ensure(a, 1, "n", 1, TEXTS("no.such=1")), STI_E_INVALID_ARGUMENT);
    assert_int_equal(ensure(a, 1, "n", 1, TEXTS("retention.ms=x")), STI_E_INVALID_ARGUMENT);

    early_checks = UINT_MAX;
    assert_int_equal(ensure(a, 1, "n", 1, NULL), STI_OK);
    assert_events(a, 29999, "");
    assert_events(a, 5, "topic1:TIMED_OUT ");
    assert_non_null(strstr(a->err.msg, "the node is starting"));
    early_checks = 0;

    /* The client is closed while these are in progress. */
    for (int i = 0; i < 16; i++) {
        assert_int_equal(ensure(a, 1, "n", 1, NULL), STI_OK);
    }
    assert_int_equal(ensure(a, 1, "n", 1, NULL), STI_E_RESOURCE_EXHAUSTED);
    gateway->poll(a->client);
}

static void test_a_plugin_asks_for_the_rights_of_a_client(void **state)
{
    struct fixture *fix = *state;
    struct sti_gateway_access access = {.struct_size = sizeof access,
                                        .operation = STI_GATEWAY_DELETE,
                                        .principal = "User:eve",
                                        .peer = "127.0.0.1:1",
                                        .listener = "devices",
                                        .topic = ""};
    struct sti_err err;

    assert_int_equal(gateway->authorize(fix->self, &access, NULL), STI_OK);
    secure(fix);
    guard.denied = STI_OP_DELETE;
    for (access.flags = 0; access.flags <= STI_GATEWAY_QUIET; access.flags++) {
        access.topic = "";
        assert_int_equal(gateway->authorize(fix->self, &access, &err), STI_E_PERMISSION_DENIED);
        assert_string_equal(err.msg, "User:eve may not delete topic ");
        access.topic = NULL;
        assert_int_equal(gateway->authorize(fix->self, &access, &err), STI_E_PERMISSION_DENIED);
        assert_string_equal(err.msg, "User:eve may not delete the cluster");
    }
    assert_int_equal(gateway->authorize(fix->self, &access, NULL), STI_E_INVALID_ARGUMENT);

    access.flags = 0;
    access.operation = STI_GATEWAY_ALTER;
    assert_int_equal(gateway->authorize(fix->self, &access, NULL), STI_OK);
    early_checks = 1;
    assert_int_equal(gateway->authorize(fix->self, &access, NULL), STI_E_UNAVAILABLE);

    /* The auth plugin would allow this. */
    access.principal = "Plugin:store";
    access.listener = "store";
    assert_int_equal(gateway->authorize(fix->self, &access, NULL), STI_E_PERMISSION_DENIED);
}

#define HERE(test) cmocka_unit_test_setup_teardown(test, setup_here, close_all)
#define THERE(test)                                                                                \
    {                                                                                              \
#test " (forwarded)", test, setup_there, close_all, NULL                                   \
    }
#define BOTH(test) HERE(test), THERE(test)

int main(void)
{
    const struct CMUnitTest tests[] = {
        BOTH(test_a_record_arrives_unchanged),
        BOTH(test_results_keep_their_order_and_records_share_batches),
        BOTH(test_an_acknowledgement_waits_for_the_followers),
        BOTH(test_no_record_overtakes_one_that_is_retried),
        BOTH(test_keys_choose_partitions_as_in_kafka),
        HERE(test_records_without_a_key_stay_in_one_partition),
        THERE(test_a_batch_of_256_kib_gets_no_further_record),
        BOTH(test_only_the_records_at_fault_fail),
        BOTH(test_a_refused_timestamp_fails_only_its_record),
        HERE(test_a_record_without_a_timestamp_gets_the_time_of_the_node),
        HERE(test_in_a_cluster_an_unknown_topic_is_awaited_for_half_a_second),
        HERE(test_a_missing_topic_is_created),
        BOTH(test_records_wait_for_a_leader_until_their_timeout),
        HERE(test_a_client_chooses_its_timeout),
        THERE(test_failures_of_the_connection_are_retried),
        THERE(test_a_malformed_response_fails_its_records),
        THERE(test_a_leader_refuses_an_unknown_operation),
        HERE(test_waiting_records_have_limits),
        BOTH(test_a_quota_delays_records_beyond_their_timeout),
        BOTH(test_a_stop_ends_what_closed_clients_have_left),
        BOTH(test_where_a_subscription_begins),
        HERE(test_subscriptions_have_limits),
        BOTH(test_compressed_batches_of_each_size),
        BOTH(test_only_committed_records_arrive),
        BOTH(test_the_end_is_before_an_open_transaction),
        BOTH(test_the_fetch_quota_of_a_subscriber_applies),
        HERE(test_a_client_has_at_most_four_reads),
        BOTH(test_topics_grow_vanish_and_return),
        BOTH(test_a_partition_without_a_leader_stops_no_other),
        BOTH(test_a_subscription_follows_a_log_that_has_lost_records),
        BOTH(test_a_subscription_follows_a_log_that_has_lost_all_records),
        BOTH(test_a_paused_client_keeps_its_place_but_no_memory),
        BOTH(test_callbacks_may_unsubscribe_and_close),
        THERE(test_subscribers_share_one_wait_and_little_memory),
        THERE(test_records_arrive_if_no_request_can_wait),
        HERE(test_records_arrive_while_the_wait_hangs),
        THERE(test_corrupted_responses_deliver_no_wrong_record),
        HERE(test_a_client_id_becomes_printable),
        HERE(test_kinds_of_logins),
        HERE(test_a_secret_has_a_limit),
        HERE(test_a_login_is_encrypted_only_if_its_transport_says_so),
        BOTH(test_rights_and_logins_are_revoked),
        BOTH(test_a_pattern_follows_the_topics),
        HERE(test_a_pattern_matches_no_internal_topic),
        HERE(test_a_pattern_is_checked),
        BOTH(test_a_pattern_leaves_out_forbidden_topics_in_silence),
        THERE(test_a_refusal_after_a_lost_response_is_an_unknown_outcome),
        THERE(test_a_timeout_is_a_refusal_if_nothing_was_sent),
        BOTH(test_a_client_can_ask_that_a_quota_refuses_it),
        BOTH(test_a_stuck_partition_delays_no_other_of_an_unordered_client),
        BOTH(test_an_unordered_client_has_one_batch_for_each_partition),
        BOTH(test_the_records_of_a_stuck_partition_leave_room_for_others),
        BOTH(test_a_megabyte_of_an_unordered_client_needs_one_append),
        BOTH(test_an_unordered_client_keeps_its_order_while_the_node_starts),
        BOTH(test_a_conditional_record_is_alone_and_its_conflict_is_named),
        HERE(test_records_are_spread_unless_they_have_a_key),
        BOTH(test_a_sync_follows_all_earlier_records),
        THERE(test_syncs_share_one_request_and_have_a_limit),
        BOTH(test_a_sync_does_not_use_an_older_answer),
        BOTH(test_a_sync_passes_markers_and_does_not_wait_for_a_transaction),
        BOTH(test_a_sync_without_a_leader_times_out_and_the_next_one_works),
        BOTH(test_a_sync_finds_a_new_topic_and_fails_with_its_subscription),
        HERE(test_a_sync_of_a_pattern_includes_new_topics_and_partitions),
        BOTH(test_a_plugin_may_do_only_what_it_declares),
        BOTH(test_a_deny_rule_stops_a_plugin_and_an_idle_one_sleeps),
        HERE(test_no_client_becomes_a_plugin),
        BOTH(test_only_a_quota_that_names_a_plugin_limits_it),
        HERE(test_a_topic_is_created_once_and_then_compared),
        HERE(test_a_claimed_topic_is_guarded_until_its_release),
        HERE(test_a_reserved_topic_is_claimed_as_it_is),
        HERE(test_ensure_topic_has_limits_and_a_timeout),
        HERE(test_a_plugin_asks_for_the_rights_of_a_client),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
