/* The order of the produce calls of a connection, also when the executor works on some of them. The
 * transport is the test itself. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>
#include <string.h>
#include <unistd.h>

#include "fake_broker.h"
#include "rpc.h"
#include "streamit/record_batch.h"
#include "streamit/v1/streamit.pb-c.h"
#include "test_host.h"

enum { CALLS = 400, CONNECTIONS = 3, LARGE = 50000, SMALL = 10 };

struct call {
    struct rpc_call rpc; /* first */
    int64_t offset;      /* that it was answered with */
};

static struct call calls[CALLS];
static atomic_int answered, freed, charged;

static void no_event(struct rpc_call *rpc)
{
    (void)rpc;
}

static int wire_finish(struct rpc_call *rpc, struct sti_slice *slices, size_t count,
                       const struct h2_status *status)
{
    assert_int_equal(status->code, H2_GRPC_OK);
    assert_int_equal(count, 1);
    Streamit__V1__ProduceResponse *response =
        streamit__v1__produce_response__unpack(NULL, (size_t)slices[0].len, slices[0].data);
    assert_non_null(response);

    ((struct call *)(void *)rpc)->offset = response->partitions[0]->base_offset;
    streamit__v1__produce_response__free_unpacked(response, NULL);
    (void)atomic_fetch_add(&answered, 1);
    return STI_OK;
}

static void wire_cut(struct rpc_call *rpc, const struct h2_status *status)
{
    (void)rpc;
    fail_msg("%s", status->message);
}

static void wire_free(struct rpc_call *rpc)
{
    (void)rpc;
    (void)atomic_fetch_add(&freed, 1);
}

static bool limits_time(void *self)
{
    (void)self;
    return true;
}

static uint32_t charge_time(void *self, const struct sti_request *request, uint64_t time_us)
{
    (void)self;
    (void)request;
    (void)time_us;
    (void)atomic_fetch_add(&charged, 1);
    return 0;
}

static const struct rpc_wire wire = {
    .read = no_event, .open = no_event, .finish = wire_finish, .cut = wire_cut, .free = wire_free};

/* A message that stays until the end of the test. */
static void owner_count(struct sti_slice_owner *owner)
{
    (void)owner;
}
static struct sti_slice_owner owner = {owner_count, owner_count};

/* The kinds are a plain batch, a compressed one, and records to encode on this thread or on the
 * executor. */
static size_t request_pack(int kind, int32_t partition, uint8_t **out)
{
    static uint8_t value[LARGE];
    Streamit__V1__ProducePartition part = STREAMIT__V1__PRODUCE_PARTITION__INIT;
    Streamit__V1__ProducePartition *parts[] = {&part};
    Streamit__V1__ProduceRequest request = STREAMIT__V1__PRODUCE_REQUEST__INIT;
    Streamit__V1__Record record = STREAMIT__V1__RECORD__INIT;
    Streamit__V1__Record *records[] = {&record};
    struct sti_batch_builder *builder;
    const uint8_t *batch;
    int codec = kind == 1 ? STI_CODEC_GZIP : STI_CODEC_NONE;

    assert_int_equal(sti_batch_builder_new(&builder, codec, 0, NULL), STI_OK);
    assert_int_equal(sti_batch_builder_append(builder, 1, NULL, 0, value, LARGE, NULL, 0, NULL),
                     STI_OK);
    assert_int_equal(sti_batch_builder_finish(builder, &batch, &part.batch.len, NULL), STI_OK);

    part.batch.data = (uint8_t *)(uintptr_t)batch;
    part.topic = (char *)(uintptr_t) "orders";
    part.partition = partition;

    if (kind > 1) {
        part.batch.len = 0;
        part.n_records = 1;
        part.records = records;
        record.known_value_case = STREAMIT__V1__RECORD__KNOWN_VALUE_VALUE;
        record.value = (ProtobufCBinaryData){kind == 2 ? SMALL : LARGE, value};
    }

    request.n_partitions = 1;
    request.partitions = parts;
    *out = malloc(streamit__v1__produce_request__get_packed_size(&request));
    assert_non_null(*out);

    size_t len = streamit__v1__produce_request__pack(&request, *out);
    sti_batch_builder_free(builder);
    return len;
}

static void await(atomic_int *count)
{
    for (int i = 0; i < 20000 && atomic_load(count) < CALLS; i++) {
        (void)usleep(1000);
    }
    assert_true(atomic_load(count) >= CALLS);
}

static void test_order(void **state)
{
    const struct rpc_conf conf = {.host = "127.0.0.1",
                                  .max_message_bytes = 1 << 20,
                                  .calls_in_flight_max = 2 * CALLS,
                                  .partitions_per_call_max = 1};
    struct test_host *th = test_host_new("/", 4);
    struct fake_broker *fb = fake_broker_new(test_host_for(th, "broker"));
    struct sti_slice messages[4 * CONNECTIONS];
    struct rpc_api *api;
    struct sti_err err;
    int64_t next[CONNECTIONS] = {0};
    (void)state;

    fake_broker_topic(fb, "orders", CONNECTIONS);
    test_host_provide(th, "broker", fake_broker_iface(), fb);
    api = rpc_new(test_host_for(th, "transport"), &conf, &wire);
    assert_int_equal(rpc_start(api, &err), STI_OK);

    for (int i = 0; i < 4 * CONNECTIONS; i++) {
        uint8_t *request;
        size_t len = request_pack(i % 4, i / 4, &request);
        messages[i] = sti_slice_borrow(request, len);
        messages[i].owner = &owner;
    }

    for (int i = 0; i < CALLS; i++) {
        int connection = i % CONNECTIONS;
        const struct h2_request request = {.path = "/streamit.v1.StreamIt/Produce",
                                           .authority = "",
                                           .peer = "",
                                           .connection = (uint64_t)connection * RPC_SHARDS,
                                           .deadline_us = UINT64_MAX};

        rpc_begin(api, &calls[i].rpc, &request);
        rpc_received(&calls[i].rpc, &messages[connection * 4 + (i * 7 + i / 5) % 4], 1);
    }

    await(&answered);
    for (int i = 0; i < CALLS; i++) {
        assert_int_equal(calls[i].offset, next[i % CONNECTIONS]++);
        rpc_closed(&calls[i].rpc);
    }

    await(&freed);
    assert_int_equal(rpc_wait(api, 5000, &err), STI_OK);
    rpc_free(api);
    test_host_free(th);
    fake_broker_free(fb);

    for (int i = 0; i < 4 * CONNECTIONS; i++) {
        free((void *)(uintptr_t)messages[i].data);
    }
}

static void test_many_errors_are_encoded_in_a_turn(void **state)
{
    enum { ROWS = 9, ROW_LEN = 5 };
    const struct rpc_conf conf = {.host = "127.0.0.1",
                                  .max_message_bytes = 1 << 20,
                                  .calls_in_flight_max = 2 * CALLS,
                                  .partitions_per_call_max = ROWS};
    const struct h2_request request = {.path = "/streamit.v1.StreamIt/Produce",
                                       .authority = "",
                                       .peer = "",
                                       .deadline_us = UINT64_MAX};
    struct test_host *th = test_host_new("/", 4);
    struct fake_broker *fb = fake_broker_new(test_host_for(th, "broker"));
    uint8_t rows[ROWS][ROW_LEN];
    struct sti_slice message = sti_slice_borrow(rows, sizeof rows);
    struct rpc_api *api;
    (void)state;

    for (int i = 0; i < ROWS; i++) { /* partition 0 of the unknown topic x */
        memcpy(rows[i], (uint8_t[]){0x7a, 3, 0x0a, 1, 'x'}, ROW_LEN);
    }

    memset(calls, 0, sizeof calls);
    answered = freed = charged = 0;
    struct sti_broker broker = *(const struct sti_broker *)(const void *)fake_broker_iface();
    broker.limits_time = limits_time;
    broker.charge_time = charge_time;
    test_host_provide(th, "broker", &broker.iface, fb);
    api = rpc_new(test_host_for(th, "transport"), &conf, &wire);
    assert_int_equal(rpc_start(api, NULL), STI_OK);

    for (int i = 0; i < CALLS; i++) {
        rpc_begin(api, &calls[i].rpc, &request);
        rpc_received(&calls[i].rpc, &message, 1);
    }

    await(&answered);
    await(&charged);

    for (int i = 0; i < CALLS; i++) {
        rpc_closed(&calls[i].rpc);
    }

    await(&freed);
    assert_int_equal(rpc_wait(api, 5000, NULL), STI_OK);
    rpc_free(api);
    test_host_free(th);
    fake_broker_free(fb);
}

static struct sti_task *posted;

static void post_one(void *ctx, struct sti_task *task)
{
    (void)ctx;
    assert_null(posted);
    posted = task;
}

/* Everything takes a whole turn. */
static uint64_t slow_clock_us(void *ctx, int clock_id)
{
    static _Atomic uint64_t now_us;
    (void)ctx;
    (void)clock_id;
    return atomic_fetch_add(&now_us, FAIR_SLICE_US);
}

static void test_queued_calls_do_not_extend_a_turn(void **state)
{
    const struct rpc_conf conf = {.host = "127.0.0.1",
                                  .max_message_bytes = 1 << 20,
                                  .calls_in_flight_max = 2 * CALLS,
                                  .partitions_per_call_max = 1};
    const struct h2_request request = {.path = "/streamit.v1.StreamIt/Produce",
                                       .authority = "",
                                       .peer = "",
                                       .deadline_us = UINT64_MAX};
    struct test_host *th = test_host_new("/", 1);
    struct fake_broker *fb = fake_broker_new(test_host_for(th, "broker"));
    uint8_t *bytes[2];
    const size_t lens[] = {request_pack(3, 0, &bytes[0]), request_pack(2, 0, &bytes[1])};
    struct rpc_api *api;
    int turns = 0;
    (void)state;

    memset(calls, 0, sizeof calls);
    answered = freed = 0;
    fake_broker_topic(fb, "orders", 1);
    test_host_provide(th, "broker", fake_broker_iface(), fb);

    struct sti_host host = *test_host_for(th, "transport");
    host.post = post_one;
    host.clock_us = slow_clock_us;
    api = rpc_new(&host, &conf, &wire);
    assert_int_equal(rpc_start(api, NULL), STI_OK);

    for (int i = 0; i < CALLS; i++) { /* only the first one needs the executor */
        struct sti_slice message = sti_slice_borrow(bytes[i > 0], lens[i > 0]);
        rpc_begin(api, &calls[i].rpc, &request);
        rpc_received(&calls[i].rpc, &message, 1);
    }

    for (struct sti_task *task; (task = posted) != NULL; turns++) {
        posted = NULL;
        task->run(task);
    }

    await(&answered);
    for (int i = 0; i < CALLS; i++) {
        assert_int_equal(calls[i].offset, i);
        rpc_closed(&calls[i].rpc);
    }

    await(&freed);
    assert_int_equal(rpc_wait(api, UINT32_MAX, NULL), STI_OK);
    rpc_free(api);
    test_host_free(th);
    fake_broker_free(fb);
    free(bytes[0]);
    free(bytes[1]);
    assert_int_equal(turns, CALLS);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_order),
                                       cmocka_unit_test(test_queued_calls_do_not_extend_a_turn),
                                       cmocka_unit_test(test_many_errors_are_encoded_in_a_turn)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
