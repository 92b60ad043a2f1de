/* test_memory.c -- what calls hold is charged to their client, and given back when it is not
 * needed. The transport is the test itself. It never sends a response, like one whose client does
 * not read.
 */
#include <sched.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>
#include <string.h>

#include "codec/status_map.h"
#include "fake_broker.h"
#include "handlers/fetch.h"
#include "handlers/produce.h"
#include "lib/base/encoding.h"
#include "test_host.h"

enum { SHARE = 4 << 20, CALLS_MAX = 200, ROWS = 1000, BYTES_MAX = 1 << 20 };

struct call {
    struct rpc_call rpc; /* first */
    atomic_int code;     /* the gRPC status; -1: not finished */
    char text[320];
    uint64_t response_bytes;
};

static const struct rpc_conf conf = {.host = "127.0.0.1",
                                     .max_message_bytes = BYTES_MAX,
                                     .fetch_response_bytes_max = BYTES_MAX,
                                     .calls_in_flight_max = CALLS_MAX,
                                     .partitions_per_call_max = 10 * (int64_t)ROWS,
                                     .stream_requests_max = 64,
                                     .stream_partitions_max = ROWS,
                                     .memory_bytes_max = 2 * (int64_t)SHARE};
static struct test_host *th;
static struct fake_broker *fb;
static struct rpc_api *api;
static struct call calls[CALLS_MAX + 1];
static size_t call_count, request_len;
static uint8_t request[BYTES_MAX];
static atomic_int reads;

/* ---- the transport ---- */

static void no_event(struct rpc_call *rpc)
{
    (void)rpc;
}

static void wire_read(struct rpc_call *rpc)
{
    (void)rpc;
    (void)atomic_fetch_add(&reads, 1);
}

static bool wire_later(struct rpc_call *rpc)
{
    (void)rpc;
    return false;
}

static int wire_send(struct rpc_call *rpc, struct sti_slice *slices, size_t count)
{
    ((struct call *)(void *)rpc)->response_bytes = sti_slices_len(slices, count);
    for (size_t i = 0; i < count; i++) {
        sti_slice_release(&slices[i]);
    }
    return STI_OK;
}

static int wire_finish(struct rpc_call *rpc, struct sti_slice *slices, size_t count,
                       const struct h2_status *status)
{
    struct call *call = (struct call *)(void *)rpc;
    (void)wire_send(rpc, slices, count);
    (void)snprintf(call->text, sizeof call->text, "%s", status->message);
    atomic_store(&call->code, status->code);
    return STI_OK;
}

static void wire_cut(struct rpc_call *rpc, const struct h2_status *status)
{
    (void)wire_finish(rpc, NULL, 0, status);
}

static const struct rpc_wire wire = {.read = wire_read,
                                     .open = no_event,
                                     .send = wire_send,
                                     .finish = wire_finish,
                                     .cut = wire_cut,
                                     .later = wire_later,
                                     .free = no_event};

static int setup(void **state)
{
    (void)state;

    memset(calls, 0, sizeof calls);
    call_count = request_len = 0;
    th = test_host_new("/", 1);
    fb = fake_broker_new(test_host_for(th, "broker"));
    fake_broker_topic(fb, "t", 1);
    test_host_provide(th, "broker", fake_broker_iface(), fb);
    api = rpc_new(test_host_for(th, "grpc"), &conf, &wire);

    api->claims.pools[NET_CLAIM_WAITING].pool.limits.per_client = 0; /* every call may wait */
    assert_int_equal(rpc_start(api, NULL), STI_OK);
    return 0;
}

static int teardown(void **state)
{
    (void)state;

    fake_broker_release(fb);
    for (size_t i = 0; i < call_count; i++) {
        if (!calls[i].rpc.closed) {
            rpc_closed(&calls[i].rpc);
        }
    }

    assert_int_equal(rpc_wait(api, UINT32_MAX, NULL), STI_OK);
    assert_int_equal(rpc_memory_bytes(api), 0);
    rpc_free(api);
    test_host_free(th);
    fake_broker_free(fb);
    return 0;
}

/* ---- requests ---- */

#define ACKS_LEADER "\x08\x01" /* the fake broker answers such a request before it returns */

/* Append a string literal to the request, `times` times. */
#define ADD(bytes, times) add(bytes, sizeof(bytes) - 1, times)

static void add(const char *bytes, size_t len, size_t times)
{
    for (size_t i = 0; i < times; i++, request_len += len) {
        memcpy(request + request_len, bytes, len);
    }
}

static void deliver(struct call *call)
{
    struct sti_slice message = sti_slice_borrow(request, request_len);
    rpc_received(&call->rpc, &message, 1);
}

/* Begin a call on a connection of its own, and deliver the request unless it is refused. */
static struct call *start(const char *peer, const char *method)
{
    char path[64];

    assert_true(call_count <= CALLS_MAX);
    struct call *call = &calls[call_count++];
    atomic_store(&call->code, -1);
    (void)snprintf(path, sizeof path, "/streamit.v1.StreamIt/%s", method);
    rpc_begin(api, &call->rpc,
              &(struct h2_request){.path = path,
                                   .authority = "",
                                   .peer = peer,
                                   .address = (uint64_t)peer[strcspn(peer, ":") - 1],
                                   .connection = call_count,
                                   .deadline_us = UINT64_MAX});

    if (atomic_load(&call->code) == -1) {
        deliver(call);
    }
    return call;
}

/* Repeat the request until it is refused. Another client is then still served. */
static void flood(const char *method)
{
    struct call *call;

    do {
        call = start("10.0.0.1:1", method);
        assert_true(rpc_memory_bytes(api) < SHARE + SHARE / 4);
    } while (atomic_load(&call->code) != RPC_GRPC_RESOURCE_EXHAUSTED);

    assert_true(call_count > 1);
    assert_string_equal(call->text,
                        "THROTTLED: 10.0.0.1 would exceed its share of bytes of memory for calls "
                        "(node.client_share_percent of plugins.grpc.memory_bytes_max = 4194304)");
    assert_int_not_equal(atomic_load(&start("10.0.0.2:1", method)->code),
                         RPC_GRPC_RESOURCE_EXHAUSTED);
}

/* ---- tests ---- */

static void test_unread_answers_keep_no_rows(void **state)
{
    (void)state;

    ADD(ACKS_LEADER, 1);
    ADD("\x7a\x06\x0a\x01u\x7a\x01x", ROWS); /* to an unknown topic */
    struct call *call = start("10.0.0.1:1", "Produce");
    assert_int_equal(atomic_load(&call->code), RPC_GRPC_OK);
    assert_in_range(rpc_memory_bytes(api), call->response_bytes, call->response_bytes + 4096);
    flood("Produce");
}

static void test_many_offsets_are_encoded_in_a_turn(void **state)
{
    (void)state;

    ADD("\x0a\x01g", 1);
    ADD("\x12\x03\x0a\x01t", 129);

    struct call *call = start("10.0.0.1:1", "FetchOffsets");
    while (atomic_load(&call->code) == -1) {
        (void)sched_yield();
    }

    assert_int_equal(atomic_load(&call->code), RPC_GRPC_OK);
    assert_non_null(call->rpc.posted);
}

static void test_request_above_the_share_is_served_alone(void **state)
{
    (void)state;

    ADD("\x7a\x09\x0a\x04hold\x7a\x01x", 5 * (size_t)ROWS);
    assert_int_equal(atomic_load(&start("10.0.0.1:1", "Produce")->code), -1);
    assert_true(rpc_memory_bytes(api) > SHARE);
    assert_int_equal(atomic_load(&start("10.0.0.1:2", "Produce")->code),
                     RPC_GRPC_RESOURCE_EXHAUSTED);
    assert_null(calls[1].rpc.arena.blocks); /* a refused call keeps none of its headers */
    assert_string_equal(calls[1].rpc.request.peer, "");
}

static void test_unread_refusals_take_no_place(void **state)
{
    (void)state;

    for (int i = 0; i < CALLS_MAX; i++) {
        assert_int_equal(atomic_load(&start("10.0.0.1:1", "Unknown")->code),
                         RPC_GRPC_UNIMPLEMENTED);
    }

    ADD(ACKS_LEADER "\x7a\x06\x0a\x01u\x7a\x01x", 1);
    assert_int_equal(atomic_load(&start("10.0.0.2:1", "Produce")->code), RPC_GRPC_OK);
}

static void test_cancelled_calls_stay_in_the_share(void **state)
{
    (void)state;

    ADD("\x7a\x09\x0a\x04hold\x7a\x01x", 1);
    for (int i = 0; i < CALLS_MAX / 2; i++) {
        rpc_closed(&start("10.0.0.1:1", "Produce")->rpc);
    }

    assert_string_equal(start("10.0.0.1:1", "Produce")->text,
                        "THROTTLED: 10.0.0.1 would exceed its share of calls in flight "
                        "(node.client_share_percent of plugins.grpc.calls_in_flight_max = 100)");
    assert_int_equal(atomic_load(&start("10.0.0.2:1", "Produce")->code), -1);

    fake_broker_release(fb);
    while (atomic_load(&api->active) > 2) {
        (void)sched_yield();
    }
    assert_string_equal(start("10.0.0.1:1", "Produce")->text, "");
}

static struct call *watch(const char *peer, uint64_t address)
{
    struct call *call = &calls[call_count++];

    rpc_begin(api, &call->rpc,
              &(struct h2_request){.path = "/grpc.health.v1.Health/Watch",
                                   .authority = "",
                                   .peer = peer,
                                   .address = address,
                                   .deadline_us = UINT64_MAX});
    return call;
}

static void test_trace_ids_do_not_reveal_the_number_of_calls(void **state)
{
    (void)state;
    const char *first = watch("10.0.0.1:1", 1)->rpc.request.trace_id;
    const char *second = watch("10.0.0.1:1", 1)->rpc.request.trace_id;
    assert_int_equal(strlen(second), 32);
    assert_true(strncmp(first, second, 30) != 0);
}

static void test_largest_address_loses_its_calls_without_credentials(void **state)
{
    enum { LIMIT = CALLS_MAX / RPC_PUBLIC_CALLS_PART + 1 };
    (void)state;
    api->auth = true;
    struct call *oldest = watch("10.0.0.1:1", 1);

    for (int i = 0; i < 3 * LIMIT; i++) {
        (void)watch("10.0.0.2:1", 2);
    }

    struct call *newest = watch("10.0.0.3:1", 3);
    assert_string_equal(oldest->text, "");
    assert_string_equal(newest->text, "");

    size_t open = 0;
    for (size_t i = 0; i < call_count; i++) {
        open += calls[i].text[0] == '\0' ? 1 : 0;
        assert_null(strstr(calls[i].text, "10.0.0"));
    }

    assert_int_equal(open, LIMIT);
}

static void test_waiting_logins_of_one_address_do_not_keep_out_another(void **state)
{
    enum { LIMIT = CALLS_MAX / RPC_PUBLIC_CALLS_PART + 1 };
    (void)state;
    api->auth = true;

    for (int i = 0; i < LIMIT; i++) {
        net_claim_pin(&watch("10.0.0.1:1", 1)->rpc.claim, true); /* as a login that waits */
    }

    assert_string_equal(watch("10.0.0.2:1", 2)->text, "");
    assert_non_null(strstr(calls[0].text, "THROTTLED"));
}

static void test_calls_without_credentials_take_no_memory_of_clients(void **state)
{
    uint64_t total = (uint64_t)conf.memory_bytes_max;
    (void)state;

    api->auth = true;
    struct pool_account *unauthenticated = watch("10.0.0.1:1", 1)->rpc.arena.account;
    api->auth = false; /* the next call needs no credentials */
    pool_force(unauthenticated, total);
    ADD("\x7a\x09\x0a\x04hold\x7a\x01x", 5 * (size_t)ROWS);
    assert_int_equal(atomic_load(&start("10.0.0.2:1", "Produce")->code), -1);
    pool_give(unauthenticated, total);
}

static void test_a_client_far_beyond_its_share_leaves_the_reserve(void **state)
{
    uint64_t total = (uint64_t)conf.memory_bytes_max;
    (void)state;
    struct pool_account *large = net_memory_open(&api->memory, "10.0.0.1");

    pool_force(large, total);
    ADD(ACKS_LEADER "\x7a\x06\x0a\x01u\x7a\x01x", 1);
    assert_int_equal(atomic_load(&start("10.0.0.2:1", "Produce")->code), RPC_GRPC_OK);

    pool_give(large, total);
    pool_close(large);
}

static struct pool_account *last_account; /* borrowed from a call */
static uint64_t last_key;

static void wire_charge(struct rpc_call *rpc, struct pool_account *account, uint64_t key)
{
    (void)rpc;
    last_account = account;
    last_key = key;
}

static struct pool_account *wire_last_account(struct rpc_call *rpc, uint64_t key)
{
    (void)rpc;
    return key == last_key ? last_account : NULL;
}

static void test_last_account_serves_only_its_client(void **state)
{
    static struct rpc_wire keeping;
    (void)state;

    keeping = wire;
    keeping.charge = wire_charge;
    keeping.last_account = wire_last_account;
    api->wire = &keeping;
    ADD(ACKS_LEADER "\x7a\x06\x0a\x01u\x7a\x01x", 1);
    assert_string_equal(start("10.0.0.1:1", "Produce")->rpc.arena.account->owner, "10.0.0.1");
    assert_string_equal(watch("10.0.0.1:1", '1')->rpc.arena.account->owner, "unauthenticated");
    assert_string_equal(start("10.0.0.1:1", "Produce")->rpc.arena.account->owner, "10.0.0.1");
    assert_string_equal(start("10.0.0.2:1", "Produce")->rpc.arena.account->owner, "10.0.0.2");
}

static void add_length(size_t len)
{
    request_len += store_uvarint(request + request_len, len);
}

/* Store a batch in "t" that decompresses to more than STI_BATCH_SMALL_MAX. */
static void produce_large(void)
{
    static const char zeros[STI_BATCH_SMALL_MAX / 256];
    struct sti_batch_builder *builder;
    const uint8_t *data;
    size_t len;

    assert_int_equal(sti_batch_builder_new(&builder, STI_CODEC_ZSTD, 0, NULL), STI_OK);
    for (int i = 0; i < 256; i++) {
        assert_int_equal(
            sti_batch_builder_append(builder, 1, NULL, 0, zeros, sizeof zeros, NULL, 0, NULL),
            STI_OK);
    }

    assert_int_equal(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);
    ADD(ACKS_LEADER "\x7a", 1);
    add_length(4 + uvarint_len(len) + len);
    ADD("\x0a\x01t\x7a", 1);
    add_length(len);
    add((const char *)data, len, 1);
    assert_int_equal(atomic_load(&start("10.0.0.1:1", "Produce")->code), RPC_GRPC_OK);

    sti_batch_builder_free(builder);
    request_len = 0;
}

static void wait_for_running(struct fair_queue *turns, uint32_t count)
{
    for (bool reached = false; !reached; (void)sched_yield()) {
        pthread_mutex_lock(&turns->mu);
        reached = turns->running == count;
        pthread_mutex_unlock(&turns->mu);
    }
}

static void test_a_fetch_of_a_large_batch_waits_in_another_queue(void **state)
{
    static struct fair_queue large;
    (void)state;

    fair_queue_init(&large, api->host, 1, 1);
    api->large = &large;
    produce_large();
    ADD("\x30\x01\x2a\x03\x0a\x01t", 1); /* decode */

    for (int streamed = 0; streamed < 2; streamed++) {
        large.client_keys[large.running++] = 0; /* takes the only slot */
        struct call *call = start("10.0.0.1:1", streamed ? "FetchStream" : "Fetch");

        for (bool waits = false; !waits; (void)sched_yield()) {
            pthread_mutex_lock(&large.mu);
            waits = !list_is_empty(&large.waiting);
            pthread_mutex_unlock(&large.mu);
        }

        wait_for_running(&api->fair_queue, 0);
        fair_queue_leave(&large, 0);
        wait_for_running(&large, 0);
        assert_true(call->response_bytes > STI_BATCH_SMALL_MAX / 256);
    }
}

static void test_waiting_fetches(void **state)
{
    (void)state;
    ADD("\x08\xe0\xa7\x12", 1); /* wait for 300 s */
    ADD("\x2a\x03\x0a\x01t", ROWS / 4);
    flood("Fetch");
    assert_int_equal(fake_broker_facts(fb).waiting, call_count - 1);
}

static void test_errors_of_a_stream_must_fit_into_the_share(void **state)
{
    (void)state;

    ADD("\x2a\x03\x0a\x01t", ROWS);
    struct call *call = start("10.0.0.1:1", "FetchStream");
    pool_force(call->rpc.arena.account, SHARE);

    for (int i = 0; i < ROWS; i++) {
        ((struct rpc_fetch *)call->rpc.state)->partitions[i].offset = 1; /* out of range */
    }

    rpc_fetch_drain(&call->rpc); /* ends the wait */
    pool_give(call->rpc.arena.account, SHARE);
    assert_int_equal(call->response_bytes, 0);
    assert_int_equal(atomic_load(&call->code), RPC_GRPC_RESOURCE_EXHAUSTED);
}

static void test_waiting_fetch_gives_back_its_message(void **state)
{
    (void)state;

    ADD("\x08\xe0\xa7\x12", ROWS);
    ADD("\x2a\x03\x0a\x01t", 1);
    struct call *call = start("10.0.0.1:1", "Fetch");
    assert_int_equal(atomic_load(&call->code), -1);
    assert_int_equal(rpc_memory_bytes(api), call->rpc.arena.charged);
}

static void test_record_beyond_max_bytes_is_charged(void **state)
{
    (void)state;

    ADD(ACKS_LEADER, 1);
    ADD("\x7a\x6b\x0a\x01t\x72\x66\x12\x64", 1);
    ADD("x", 100);
    assert_int_equal(atomic_load(&start("10.0.0.1:1", "Produce")->code), RPC_GRPC_OK);

    request_len = 0;
    ADD("\x18\x01\x30\x01\x2a\x03\x0a\x01t", 1); /* decode one byte */
    assert_true(start("10.0.0.1:1", "Fetch")->rpc.claim.unread.bytes > 100);
}

static void test_refused_raise_keeps_the_charge(void **state)
{
    struct sti_err err;
    (void)state;

    ADD("\x08\xe0\xa7\x12\x2a\x03\x0a\x01t", 1); /* wait for 300 s */
    struct rpc_call *rpc = &start("10.0.0.1:1", "Fetch")->rpc;
    assert_int_equal(
        rpc_client_charge(&start("10.0.0.1:2", "Fetch")->rpc, SHARE / 2, 0, true, &err), STI_OK);

    uint64_t before = rpc_memory_bytes(api);
    assert_int_equal(rpc_client_charge(rpc, SHARE / 4, 0, true, &err), STI_OK);
    assert_int_equal(rpc_client_charge(rpc, SHARE / 3, 0, true, &err), STI_OK);
    assert_int_equal(rpc_client_charge(rpc, SHARE, 0, true, &err), STI_E_THROTTLED);
    assert_int_equal(rpc->claim.unread.bytes, SHARE / 3);
    assert_int_equal(rpc_memory_bytes(api), before + SHARE / 3);
}

static void test_stream_is_slowed_down(void **state)
{
    (void)state;

    ADD("\x08\x01", 1); /* the id */
    ADD("\x7a\x09\x0a\x04hold\x7a\x01x", ROWS);
    atomic_store(&reads, 0);
    struct call *call = start("10.0.0.1:1", "ProduceStream");

    for (request[1] = 2; atomic_load(&reads) == request[1]; request[1]++) {
        if (pool_is_tight(call->rpc.arena.account)) {
            request_len = 13; /* the read was requested before; fill it with one row */
        }
        deliver(call);
    }

    assert_in_range(rpc_memory_bytes(api), SHARE / 2, SHARE);
    assert_int_equal(fake_broker_facts(fb).held, 3);
    assert_int_equal(atomic_load(&call->code), -1);
}

static void test_stream_waits_for_memory(void **state)
{
    (void)state;

    ADD("\x08\x01", 1); /* the id */
    ADD("\x7a\x09\x0a\x04hold\x7a\x01x", ROWS);
    struct pool_account *account = net_memory_open(&api->memory, "10.0.0.1");
    pool_force(account, SHARE - SHARE / 16);

    struct call *call = start("10.0.0.1:1", "ProduceStream");
    int held = (int)fake_broker_facts(fb).held;
    pool_give(account, SHARE - SHARE / 16);
    pool_close(account);
    assert_int_equal(held, 0);

    while (fake_broker_facts(fb).held == 0 && atomic_load(&call->code) == -1) {
        (void)sched_yield();
    }
    assert_int_equal(atomic_load(&call->code), -1);
}

static void do_nothing(struct sti_task *task)
{
    (void)task;
}

static bool a_turn_waits(void)
{
    pthread_mutex_lock(&api->fair_queue.mu);
    bool waits = !list_is_empty(&api->fair_queue.waiting);
    pthread_mutex_unlock(&api->fair_queue.mu);
    return waits;
}

/* Take or give back all turns that the client 10.0.0.1 can have. */
static void occupy(struct fair_queue *turns, bool take)
{
    static struct fair_task held[FAIR_SLOTS_MAX];
    uint64_t owner = client_key_of(&(struct sti_request){.principal = "", .peer = "10.0.0.1:1"});

    for (uint32_t i = 0; i < MIN(turns->per_client_max, turns->max - 1); i++) {
        if (take) {
            held[i] = (struct fair_task){.task.run = do_nothing, .client_key = owner};
            fair_queue_enter(turns, &held[i]);
        } else {
            fair_queue_leave(turns, owner);
        }
    }
}

static void test_cancelled_fetch_keeps_no_rows_while_it_waits(void **state)
{
    (void)state;

    produce_large();
    ADD("\x30\x01\x2a\x03\x0a\x01t", 1); /* decode */
    static struct fair_queue large;
    fair_queue_init(&large, api->host, 2, 1);
    api->large = &large;
    occupy(&large, true);

    for (int streamed = 0; streamed < 2; streamed++) {
        struct call *call = start("10.0.0.1:1", streamed ? "FetchStream" : "Fetch");
        wait_for_running(&api->fair_queue, 0);
        assert_int_equal(fake_broker_facts(fb).slices_out, 1);
        rpc_closed(&call->rpc);
        assert_int_equal(fake_broker_facts(fb).slices_out, 0);
    }

    occupy(&large, false);
}

static void test_queries_end_when_their_caller_has_gone(void **state)
{
    (void)state;

    ADD("\x0a\x01t", 1);
    for (int lists = 0; lists < 2; lists++) {
        request_len = lists ? 0 : request_len; /* a list names no topic */
        occupy(&api->fair_queue, true);
        struct call *gone = start("10.0.0.1:1", lists ? "ListTopics" : "DescribeTopic");
        struct call *open = start("10.0.0.1:1", lists ? "ListTopics" : "DescribeTopic");
        rpc_closed(&gone->rpc);
        occupy(&api->fair_queue, false);
        wait_for_running(&api->fair_queue, 0);
        assert_int_equal(atomic_load(&gone->code), RPC_GRPC_CANCELLED);
        assert_int_equal(atomic_load(&open->code), RPC_GRPC_OK);
    }
}

static void test_files_of_a_waiting_fetch_are_charged(void **state)
{
    struct sti_slice_owner owner = {.ref = NULL};
    struct sti_slice file = {.len = 1, .fd = 0, .owner = &owner};
    struct sti_fetch_row row = {.slices = {file}, .slice_count = 1}, *rows = &row;
    struct sti_err err;
    (void)state;

    api->claims.pools[NET_CLAIM_UNREAD].pool.limits.per_client = 4 << 16;
    ADD("\x08\xe0\xa7\x12\x2a\x03\x0a\x01t", 1); /* wait for 300 s */

    for (int i = 0; i < 5; i++) {
        struct rpc_fetch fetch = {.rpc = &start("10.0.0.1:1", "Fetch")->rpc,
                                  .call = {.rows = &rows, .row_count = 1}};
        assert_int_equal(rpc_fetch_charge_files(&fetch, NULL, &err),
                         i < 4 ? STI_OK : STI_E_THROTTLED);
    }
}

static void test_many_fields_are_decoded_in_a_turn(void **state)
{
    (void)state;

    ADD("\x08\x01\x7a\x09\x0a\x04hold\x7a\x01x", 1); /* 1 is the id or acks */
    ADD("\x40\x00", RPC_PARSE_INLINE_BYTES / 2);
    occupy(&api->fair_queue, true);
    (void)start("10.0.0.1:1", "Produce");
    (void)start("10.0.0.1:1", "ProduceStream");

    uint64_t produces = fake_broker_facts(fb).produces;
    occupy(&api->fair_queue, false);
    assert_int_equal(produces, 0);

    wait_for_running(&api->fair_queue, 0);
    assert_int_equal(fake_broker_facts(fb).held, 2);
}

static void test_only_bytes_outside_of_batches_make_a_message_long(void **state)
{
    enum { LEN = 2 * RPC_PARSE_INLINE_BYTES };
    (void)state;

    for (int records = 0; records < 2; records++) {
        request_len = 0;
        ADD("\x7a", 1);
        add_length(1 + uvarint_len(LEN) + LEN);
        add(records ? "\x72" : "\x7a", 1, 1);
        add_length(LEN);
        struct sti_slice message = sti_slice_borrow(request, request_len + LEN);
        assert_int_equal(rpc_produce_is_long(&message, 1), records);
    }
}

static void test_displaced_calls_take_no_place(void **state)
{
    (void)state;

    ADD("\x08\xe0\xa7\x12\x2a\x03\x0a\x01t", 1); /* wait for 300 s */
    for (int i = 0; i < CALLS_MAX; i++) {
        (void)start("10.0.0.1:1", "Fetch");
    }
    assert_int_equal(atomic_load(&start("10.0.0.2:1", "Fetch")->code), -1);
}

static void test_two_large_clients_leave_places_for_a_small_one(void **state)
{
    (void)state;

    ADD("\x08\xe0\xa7\x12\x2a\x03\x0a\x01t", 1); /* wait for 300 s */
    for (int i = 0; i < CALLS_MAX / 2; i++) {
        (void)start("10.0.0.1:1", "Fetch");
        (void)start("10.0.0.2:1", "Fetch");
    }

    assert_int_equal(atomic_load(&start("10.0.0.3:1", "Fetch")->code), -1);
    assert_string_equal(calls[0].text,
                        "THROTTLED: the node has no room for more calls in flight of "
                        "10.0.0.1 (plugins.grpc.calls_in_flight_max = 200)");
}

static void test_unread_answer_does_not_outlive_its_token(void **state)
{
    (void)state;

    api->auth = true;
    ADD("\x2a\x03\x0a\x01t", 1);
    struct call *stolen = start("10.0.0.1:1", "Fetch"), *other = start("10.0.0.2:1", "Fetch");
    atomic_store(&stolen->rpc.revoked, true);

    for (int i = 0; i < RPC_REVOKED_SWEEPS; i++) {
        assert_int_equal(atomic_load(&stolen->code), RPC_GRPC_OK);
        rpc_sweep_credentials(api);
    }

    assert_int_equal(atomic_load(&stolen->code), RPC_GRPC_UNAUTHENTICATED);
    assert_int_equal(atomic_load(&other->code), RPC_GRPC_OK);
}

static void test_throttled_stream_repeats_in_turns(void **state)
{
    (void)state;

    occupy(&api->fair_queue, true);
    ADD("\x08\xe0\xa7\x12\x2a\x0b\x0a\x09throttled", 1); /* wait for 300 s */
    (void)start("10.0.0.1:1", "FetchStream");

    while (!a_turn_waits() && fake_broker_facts(fb).fetches == 1) {
        (void)sched_yield();
    }

    uint64_t fetches = fake_broker_facts(fb).fetches;
    occupy(&api->fair_queue, false);
    assert_int_equal(fetches, 1);

    while (fake_broker_facts(fb).fetches == 1) {
        (void)sched_yield();
    }
}

/* A compressor for each row would take hundreds of megabytes. */
static void test_rows_of_records_keep_no_builders(void **state)
{
    struct net_arena arena = {.blocks = NULL};
    struct rpc_produce *produce;
    struct rpc_batches batches;
    struct sti_err err;
    uint64_t copied;
    (void)state;

    ADD("\x7a\x04\x20\x01\x72\x00", 5); /* gzip */
    ADD("\x7a\x02\x72\x00", 5);
    struct sti_slice message = sti_slice_borrow(request, request_len);
    assert_int_equal(
        rpc_produce_decode(&arena, RPC_PRODUCE_UNARY, &message, 1, ROWS, &produce, &err), STI_OK);
    assert_int_equal(rpc_records_encode(&arena, produce, 1000, 1, &batches, &copied, &err), STI_OK);
    assert_int_equal(batches.count, 0);
    assert_int_equal(rpc_records_encode(&arena, produce, 100, 1, &batches, &copied, &err),
                     STI_E_MESSAGE_TOO_LARGE); /* all rows together */

    rpc_batches_free(&batches);
    net_arena_fini(&arena);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

static bool is_shared(struct pool_limits limits, size_t batch_len, size_t message_len)
{
    struct sti_slice_owner owner = {.ref = NULL};
    struct sti_slice batch = {.len = batch_len}, message = {.len = message_len, .owner = &owner};
    struct resource_pool pool;

    pool_init(&pool, &limits);
    struct net_arena arena = {.account = pool_open(&pool, "client")};
    net_arena_share(&arena, &batch, &message);
    pool_close(arena.account);
    pool_fini(&pool);
    return batch.owner != NULL;
}

static void test_followers_can_keep_only_a_small_part_of_a_share(void **state)
{
    const struct pool_limits usual = {.total = 1 << 30, .per_client = 512 << 20};
    (void)state;

    assert_true(is_shared(usual, BYTES_MAX - 100, BYTES_MAX));
    assert_false(is_shared(usual, BYTES_MAX / 2, BYTES_MAX));
    assert_false(is_shared(usual, 50 << 20, 50 << 20));
    assert_false(is_shared((struct pool_limits){.per_client = SHARE}, BYTES_MAX, BYTES_MAX));
    assert_false(is_shared((struct pool_limits){.total = SHARE}, BYTES_MAX, BYTES_MAX));
}

static void test_followers_keep_no_message_that_loses_its_charge(void **state)
{
    static uint8_t batch[1000];
    Streamit__V1__ProducePartition row = STREAMIT__V1__PRODUCE_PARTITION__INIT, *rows = &row;
    Streamit__V1__ProduceRequest message = STREAMIT__V1__PRODUCE_REQUEST__INIT;
    struct sti_slice_owner owner = {.ref = NULL};
    struct rpc_payload payload = {.whole = {.data = request, .owner = &owner}, .count = 1};
    struct rpc_produce *produce;
    struct resource_pool pool;
    (void)state;

    row.topic = (char[]){"t"};
    row.batch = (ProtobufCBinaryData){sizeof batch, batch};
    message.n_partitions = 1;
    message.partitions = &rows;
    payload.whole.len = streamit__v1__produce_request__pack(&message, request);
    pool_init(&pool, &(struct pool_limits){.total = 0});

    struct pool_account *account = pool_open(&pool, "client");
    for (int by_services = 0; by_services < 2; by_services++) {
        struct net_arena arena = {.account = account};
        payload.account = by_services ? account : NULL;
        assert_int_equal(rpc_produce_read(&(struct rpc_call){.api = api}, &arena, RPC_PRODUCE_UNARY,
                                          &payload, &produce, NULL),
                         STI_OK);
        assert_ptr_equal(produce->partitions[0].data.slices[0].owner, by_services ? NULL : &owner);
        net_arena_fini(&arena);
    }

    pool_close(account);
    pool_fini(&pool);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(test_unread_answers_keep_no_rows),
        TEST(test_many_offsets_are_encoded_in_a_turn),
        TEST(test_request_above_the_share_is_served_alone),
        TEST(test_unread_refusals_take_no_place),
        TEST(test_cancelled_calls_stay_in_the_share),
        TEST(test_trace_ids_do_not_reveal_the_number_of_calls),
        TEST(test_largest_address_loses_its_calls_without_credentials),
        TEST(test_waiting_logins_of_one_address_do_not_keep_out_another),
        TEST(test_calls_without_credentials_take_no_memory_of_clients),
        TEST(test_a_client_far_beyond_its_share_leaves_the_reserve),
        TEST(test_last_account_serves_only_its_client),
        TEST(test_a_fetch_of_a_large_batch_waits_in_another_queue),
        TEST(test_waiting_fetches),
        TEST(test_errors_of_a_stream_must_fit_into_the_share),
        TEST(test_followers_can_keep_only_a_small_part_of_a_share),
        TEST(test_followers_keep_no_message_that_loses_its_charge),
        TEST(test_waiting_fetch_gives_back_its_message),
        TEST(test_record_beyond_max_bytes_is_charged),
        TEST(test_refused_raise_keeps_the_charge),
        TEST(test_stream_is_slowed_down),
        TEST(test_stream_waits_for_memory),
        TEST(test_cancelled_fetch_keeps_no_rows_while_it_waits),
        TEST(test_queries_end_when_their_caller_has_gone),
        TEST(test_files_of_a_waiting_fetch_are_charged),
        TEST(test_many_fields_are_decoded_in_a_turn),
        TEST(test_only_bytes_outside_of_batches_make_a_message_long),
        TEST(test_displaced_calls_take_no_place),
        TEST(test_two_large_clients_leave_places_for_a_small_one),
        TEST(test_unread_answer_does_not_outlive_its_token),
        TEST(test_throttled_stream_repeats_in_turns),
        TEST(test_rows_of_records_keep_no_builders)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
