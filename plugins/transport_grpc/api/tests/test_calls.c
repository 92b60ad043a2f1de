/* Calls over loopback, made with gRPC's C core; a fake broker behind the transport. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>
#include <grpc/support/time.h>
#include <netinet/in.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "grpc/health/v1/health.pb-c.h"
#include "grpc_client.h"
#include "served.h"
#include "services.h"

#define API    "/streamit.v1.StreamIt/"
#define HEALTH "/grpc.health.v1.Health/"

enum { LARGE_BYTES = 3 << 20, CALLS_MANY = 1000 };

static int setup(void **state)
{
    *state = served_new("", 8);
    return 0;
}

static int setup_pollers(void **state)
{
    *state = served_new("poller_threads=4", 8);
    return 0;
}

static int setup_small(void **state)
{
    *state = served_new("calls_in_flight_max=12 memory_bytes_max=64M", 8);
    return 0;
}

static int teardown(void **state)
{
    served_free(*state);
    return 0;
}

/* ---- helpers ---- */

static void produce(struct served *f, const char *topic, int32_t partition, int acks,
                    const void *batch, size_t len, struct test_call *call)
{
    Streamit__V1__ProducePartition part = STREAMIT__V1__PRODUCE_PARTITION__INIT;
    Streamit__V1__ProducePartition *parts[] = {&part};
    Streamit__V1__ProduceRequest request = STREAMIT__V1__PRODUCE_REQUEST__INIT;

    part.topic = (char *)topic;
    part.partition = partition;
    part.batch = (ProtobufCBinaryData){len, (uint8_t *)(uintptr_t)batch};
    request.acks = (Streamit__V1__Acks)acks;
    request.n_partitions = 1;
    request.partitions = parts;
    test_call_message(call, f->channel, API "Produce", &request.base);
}

static Streamit__V1__ProduceResponse *produced(const struct test_call *call)
{
    assert_int_equal(call->status, GRPC_STATUS_OK);
    Streamit__V1__ProduceResponse *response =
        streamit__v1__produce_response__unpack(NULL, call->len, call->data);
    assert_non_null(response);
    return response;
}

static size_t fetch_request(uint8_t *out, const char *topic, int64_t offset, uint32_t wait_ms)
{
    Streamit__V1__FetchPartition part = STREAMIT__V1__FETCH_PARTITION__INIT;
    Streamit__V1__FetchPartition *parts[] = {&part};
    Streamit__V1__FetchRequest request = STREAMIT__V1__FETCH_REQUEST__INIT;

    part.topic = (char *)topic;
    part.offset = offset;
    request.max_wait_ms = wait_ms;
    request.n_partitions = 1;
    request.partitions = parts;
    return streamit__v1__fetch_request__pack(&request, out);
}

static Streamit__V1__FetchResponse *fetched(const struct test_call *call)
{
    assert_int_equal(call->status, GRPC_STATUS_OK);
    Streamit__V1__FetchResponse *response =
        streamit__v1__fetch_response__unpack(NULL, call->len, call->data);
    assert_non_null(response);
    return response;
}

static int health(struct served *f, const char *service, grpc_status_code *status)
{
    Grpc__Health__V1__HealthCheckRequest request = GRPC__HEALTH__V1__HEALTH_CHECK_REQUEST__INIT;
    struct test_call call;
    int out = -1;

    request.service = (char *)service;
    test_call_message(&call, f->channel, HEALTH "Check", &request.base);

    *status = call.status;
    if (call.status == GRPC_STATUS_OK) {
        Grpc__Health__V1__HealthCheckResponse *response =
            grpc__health__v1__health_check_response__unpack(NULL, call.len, call.data);
        assert_non_null(response);
        out = (int)response->status;
        grpc__health__v1__health_check_response__free_unpacked(response, NULL);
    }

    test_call_free(&call);
    return out;
}

/* ---- tests ---- */

static void test_produce_fetch(void **state)
{
    struct served *f = *state;
    struct test_call call;
    uint8_t request[256];
    char *batch = malloc(LARGE_BYTES);

    assert_non_null(batch);
    for (size_t i = 0; i < LARGE_BYTES; i++) {
        batch[i] = (char)(i * 7 + (i >> 12));
    }

    for (int acks = 0; acks <= 2; acks++) {
        produce(f, "orders", 0, acks, batch, LARGE_BYTES, &call);
        Streamit__V1__ProduceResponse *response = produced(&call);
        assert_int_equal(response->n_partitions, 1);
        assert_string_equal(response->partitions[0]->topic, "orders");
        assert_null(response->partitions[0]->error);
        assert_int_equal(response->partitions[0]->base_offset, acks);
        assert_int_equal(response->partitions[0]->leader_epoch, 3);
        assert_int_equal(response->partitions[0]->append_time_ms, -1);

        streamit__v1__produce_response__free_unpacked(response, NULL);
        test_call_free(&call);
    }

    size_t len = fetch_request(request, "orders", 1, 0);
    test_call_run(&call, f->channel, API "Fetch", request, len);
    Streamit__V1__FetchResponse *response = fetched(&call);
    assert_int_equal(response->n_partitions, 1);
    assert_int_equal(response->partitions[0]->high_watermark, 3);
    assert_int_equal(response->partitions[0]->batches.len, LARGE_BYTES); /* 3 MiB by default */
    assert_memory_equal(response->partitions[0]->batches.data, batch, LARGE_BYTES);

    streamit__v1__fetch_response__free_unpacked(response, NULL);
    test_call_free(&call);
    free(batch);
    assert_true(test_host_metric(f->th, "streamit_grpc_requests_total",
                                 LISTENER ",method=\"Produce\",code=\"OK\"") == 3);
    assert_true(test_host_metric(f->th, "streamit_grpc_received_bytes_total",
                                 LISTENER ",method=\"Produce\"") > 3 * LARGE_BYTES);
    assert_true(test_host_metric(f->th, "streamit_grpc_sent_bytes_total",
                                 LISTENER ",method=\"Fetch\"") > LARGE_BYTES);
}

static void test_row_errors(void **state)
{
    static const struct {
        const char *topic;
        int code;
    } rows[] = {{"not-leader", STREAMIT__V1__ERROR_CODE__NOT_LEADER},
                {"disk-full", STREAMIT__V1__ERROR_CODE__DISK_FULL},
                {"throttled", STREAMIT__V1__ERROR_CODE__THROTTLED},
                {"nothing", STREAMIT__V1__ERROR_CODE__UNKNOWN_TOPIC}};
    struct served *f = *state;

    for (size_t i = 0; i < countof(rows); i++) {
        struct test_call call;
        produce(f, rows[i].topic, 0, 1, "x", 1, &call);
        Streamit__V1__ProduceResponse *response = produced(&call);
        Streamit__V1__Error *error = response->partitions[0]->error;
        assert_non_null(error);
        assert_int_equal(error->code, rows[i].code);
        assert_string_not_equal(error->message, "");
        assert_string_equal(error->leader_hint, i == 0 ? "other.example:9999" : "");
        assert_int_equal(error->bytes_needed, i == 1 ? 4096 : 0);
        assert_int_equal(error->retry_after_ms, i == 2 ? 7 : 0);
        assert_int_equal(error->retriable, i == 0 || i == 2);
        assert_int_equal(error->refresh, i == 0 || i == 3);
        assert_int_equal(response->partitions[0]->base_offset, -1);

        streamit__v1__produce_response__free_unpacked(response, NULL);
        test_call_free(&call);
    }
}

static void expect(struct served *f, const char *path, const void *request, size_t len,
                   grpc_status_code status, int code, const char *text)
{
    struct test_call call;

    test_call_run(&call, f->channel, path, request, len);
    assert_int_equal(call.status, status);

    if (text != NULL) {
        assert_non_null(strstr(call.text, text));
    }

    if (code != 0) {
        assert_non_null(call.error);
        assert_int_equal(call.error->code, code);
        assert_int_equal(strncmp(call.text, sti_status_name(code), strlen(sti_status_name(code))),
                         0);
    }
    test_call_free(&call);
}

static void test_call_errors(void **state)
{
    struct served *f = *state;
    struct test_call call;
    static const char *const methods[] = {
        API "Produce",       API "Fetch",         API "ListOffsets",     API "CreateTopic",
        API "AlterTopic",    API "DeleteTopic",   API "ListTopics",      API "DescribeTopic",
        API "FindLeader",    API "InitProducer",  API "DescribeCluster", API "ChangeCluster",
        API "DeleteRecords", API "UploadRecords", API "ListRemote",      API "VerifyRemote",
        API "RestoreTopic",  API "ListPlugins",   API "Reload",          HEALTH "Check"};

    for (size_t i = 0; i < countof(methods); i++) {
        expect(f, methods[i], "\xff\xff\xff", 3, GRPC_STATUS_INVALID_ARGUMENT,
               -STI_E_INVALID_ARGUMENT, "malformed");
    }

    expect(f, API "Produce", "", 0, GRPC_STATUS_INVALID_ARGUMENT, -STI_E_INVALID_ARGUMENT,
           "no partition");
    expect(f, API "Fetch", "", 0, GRPC_STATUS_INVALID_ARGUMENT, -STI_E_INVALID_ARGUMENT,
           "no partition");
    expect(f, API "Nothing", "", 0, GRPC_STATUS_UNIMPLEMENTED, -STI_E_UNSUPPORTED, "Nothing");
    expect(f, "/other.Service/Method", "x", 1, GRPC_STATUS_UNIMPLEMENTED, -STI_E_UNSUPPORTED, NULL);

    produce(f, "busy", 0, 1, "x", 1, &call);
    assert_int_equal(call.status, GRPC_STATUS_UNAVAILABLE);
    assert_string_equal(call.text, "UNAVAILABLE: the broker is starting");
    assert_true(call.error->retriable);

    test_call_free(&call);

    /* Too large: refused with the limit's name; far too large: by the transport, unread. */
    size_t len = 16u << 20;
    uint8_t *large = calloc(1, len);
    assert_non_null(large);
    expect(f, API "Produce", large, (4u << 20) + (64u << 10) + 1, GRPC_STATUS_INVALID_ARGUMENT,
           -STI_E_MESSAGE_TOO_LARGE, "max_message_bytes");
    expect(f, API "Produce", large, len, GRPC_STATUS_RESOURCE_EXHAUSTED, 0, NULL);
    expect(f, API "CreateTopic", large, 2u << 20, GRPC_STATUS_INVALID_ARGUMENT,
           -STI_E_MESSAGE_TOO_LARGE, "at most");

    free(large);
}

static void test_request_splits(void **state)
{
    struct served *f = *state;
    uint8_t request[256];

    size_t len = fetch_request(request, "orders", 0, 0);
    for (size_t slice = 1; slice < len; slice += 3) {
        struct test_call call;
        test_call_start(&call, f->channel, API "Fetch", request, len, slice, 10000, NULL);
        test_call_wait(&call);
        assert_int_equal(call.status, GRPC_STATUS_OK);
        test_call_free(&call);
    }

    /* Every cut: a response, mostly a refusal. */
    for (size_t cut = 0; cut < len; cut++) {
        struct test_call call;
        test_call_run(&call, f->channel, API "Fetch", request, cut);
        assert_true(call.status == GRPC_STATUS_OK || call.status == GRPC_STATUS_INVALID_ARGUMENT);
        test_call_free(&call);
    }
}

static void test_context(void **state)
{
    static const char *const second[] = {
        "traceparent", "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01", NULL};
    struct served *f = *state;
    struct test_call call;
    uint8_t request[256];
    size_t len = fetch_request(request, "orders", 0, 0);

    test_call_start(&call, f->channel, API "Fetch", request, len, 0, 10000, second);
    test_call_wait(&call);
    test_call_free(&call);
    struct fake_broker_facts a = fake_broker_facts(f->fb);
    assert_string_equal(a.trace_id, "0123456789abcdef0123456789abcdef");
    assert_string_equal(a.client_id, "");
    assert_string_equal(a.listener, "transport_grpc");
    assert_int_equal(strncmp(a.peer, "127.0.0.1:", 10), 0);
    assert_true(a.deadline_us > a.received_us + 8000000 &&
                a.deadline_us < a.received_us + 11000000);

    static const char *const plain[] = {"x-client-id", "billing",   "x-trace-id", "trace 7",
                                        "traceparent", "00-broken", NULL};
    test_call_start(&call, f->channel, API "Fetch", request, len, 0, 10000, plain);
    test_call_wait(&call);
    test_call_free(&call);

    struct fake_broker_facts b = fake_broker_facts(f->fb);
    assert_string_equal(b.trace_id, "trace 7");
    assert_string_equal(b.client_id, "billing");
    assert_int_equal(a.connection, b.connection);

    /* Another connection. */
    grpc_channel *other = test_channel_new(f->port);
    test_call_run(&call, other, API "Fetch", request, len);
    test_call_free(&call);
    grpc_channel_destroy(other);
    assert_int_not_equal(fake_broker_facts(f->fb).connection, b.connection);
}

static void test_long_poll(void **state)
{
    struct served *f = *state;
    struct test_call waiting, call;
    uint8_t request[256];
    size_t len = fetch_request(request, "orders", 0, 20000);

    test_call_start(&waiting, f->channel, API "Fetch", request, len, 0, 30000, NULL);
    AWAIT(f, waiting, 1);
    produce(f, "orders", 0, 0, "hello", 5, &call);
    test_call_free(&call);
    test_call_wait(&waiting);

    Streamit__V1__FetchResponse *response = fetched(&waiting);
    assert_int_equal(response->partitions[0]->batches.len, 5);
    streamit__v1__fetch_response__free_unpacked(response, NULL);
    test_call_free(&waiting);

    /* Nothing comes: an empty answer after max_wait. */
    len = fetch_request(request, "orders", 1, 30);
    test_call_run(&call, f->channel, API "Fetch", request, len);
    response = fetched(&call);
    assert_int_equal(response->partitions[0]->batches.len, 0);
    assert_int_equal(response->partitions[0]->high_watermark, 1);

    streamit__v1__fetch_response__free_unpacked(response, NULL);
    test_call_free(&call);
    assert_int_equal(fake_broker_facts(f->fb).cancels, 0);
}

static void test_long_poll_gone(void **state)
{
    struct served *f = *state;
    struct test_call waiting;
    uint8_t request[256];
    size_t len = fetch_request(request, "orders", 0, 20000);

    test_call_start(&waiting, f->channel, API "Fetch", request, len, 0, 30000, NULL);
    AWAIT(f, waiting, 1);
    assert_int_equal(grpc_call_cancel(waiting.call, NULL), GRPC_CALL_OK);

    test_call_wait(&waiting);
    assert_int_equal(waiting.status, GRPC_STATUS_CANCELLED);
    AWAIT(f, waiting, 0);
    AWAIT(f, cancels, 1);
    test_call_free(&waiting);

    /* The client's deadline ends the wait as well. */
    test_call_start(&waiting, f->channel, API "Fetch", request, len, 0, 100, NULL);
    test_call_wait(&waiting);
    assert_int_equal(waiting.status, GRPC_STATUS_DEADLINE_EXCEEDED);

    AWAIT(f, waiting, 0);
    AWAIT(f, cancels, 2);
    test_call_free(&waiting);
}

/* Calls that are cancelled while they arrive, wait and are answered. */
static void test_cancel_races(void **state)
{
    struct served *f = *state;
    struct test_call calls[64], call;
    uint8_t request[256];
    size_t len = fetch_request(request, "orders", 1, 1000);

    produce(f, "orders", 0, 1, "x", 1, &call);
    test_call_free(&call);

    for (int round = 0; round < 10; round++) {
        for (int i = 0; i < 64; i++) {
            test_call_start(&calls[i], f->channel, API "Fetch", request, len, 0, 10000, NULL);
            if (i % 3 == 0) {
                assert_int_equal(grpc_call_cancel(calls[i].call, NULL), GRPC_CALL_OK);
            }
        }

        for (int i = 1; i < 64; i += 3) {
            assert_int_equal(grpc_call_cancel(calls[i].call, NULL), GRPC_CALL_OK);
        }

        produce(f, "orders", 0, 0, "x", 1, &call);
        test_call_free(&call);
        len = fetch_request(request, "orders", round + 2, 1000);

        for (int i = 0; i < 64; i++) {
            test_call_wait(&calls[i]);
            assert_true(calls[i].status == GRPC_STATUS_OK ||
                        calls[i].status == GRPC_STATUS_CANCELLED);
            test_call_free(&calls[i]);
        }
    }
}

static void test_many_in_flight(void **state)
{
    struct served *f = *state;
    struct test_call *calls = calloc(CALLS_MANY, sizeof *calls);
    struct test_call call;
    uint8_t request[256];
    size_t len = fetch_request(request, "orders", 0, 20000);

    assert_non_null(calls);
    for (size_t i = 0; i < CALLS_MANY; i++) {
        test_call_start(&calls[i], f->channel, API "Fetch", request, len, 0, 30000, NULL);
    }

    AWAIT(f, waiting, CALLS_MANY);
    produce(f, "orders", 0, 0, "all of you", 10, &call);
    test_call_free(&call);

    for (size_t i = 0; i < CALLS_MANY; i++) {
        test_call_wait(&calls[i]);
        assert_int_equal(calls[i].status, GRPC_STATUS_OK);
        test_call_free(&calls[i]);
    }

    free(calls);
}

/* What pollers take in an order reaches the broker in that order. */
static void test_order(void **state)
{
    struct served *f = *state;

    enum { NUMBERS = 500 };
    struct test_call *calls = calloc(NUMBERS, sizeof *calls);
    grpc_status_code status;
    assert_non_null(calls);

    (void)health(f, "", &status);
    for (uint32_t i = 0; i < NUMBERS; i++) {
        uint32_t number = i + 1;
        uint8_t request[64] = {0x08, 0x01, 0x7a, 13, 0x0a, 5, 'o', 'r', 'd', 'e', 'r', 0x7a, 4};
        memcpy(request + 13, &number, 4);
        test_call_start(&calls[i], f->channel, API "Produce", request, 17, 0, 30000, NULL);
    }

    for (uint32_t i = 0; i < NUMBERS; i++) {
        test_call_wait(&calls[i]);
        assert_int_equal(calls[i].status, GRPC_STATUS_OK);
        test_call_free(&calls[i]);
    }

    assert_int_equal(fake_broker_facts(f->fb).produces, NUMBERS);
    assert_int_equal(fake_broker_facts(f->fb).disorder, 0);
    free(calls);
}

static void test_limit_of_calls(void **state)
{
    struct served *f = *state;
    struct test_call waiting[3], call;
    uint8_t request[256];
    size_t len = fetch_request(request, "orders", 0, 20000);

    for (int i = 0; i < 3; i++) {
        test_call_start(&waiting[i], f->channel, API "Fetch", request, len, 0, 30000, NULL);
    }

    AWAIT(f, waiting, 3);
    test_call_run(&call, f->channel, API "Fetch", request, len);
    assert_int_equal(call.status, GRPC_STATUS_RESOURCE_EXHAUSTED);
    assert_int_equal(call.error->code, STREAMIT__V1__ERROR_CODE__THROTTLED);
    assert_true(call.error->retriable);

    test_call_free(&call);
    for (int i = 0; i < 3; i++) {
        assert_int_equal(grpc_call_cancel(waiting[i].call, NULL), GRPC_CALL_OK);
        test_call_wait(&waiting[i]);
        test_call_free(&waiting[i]);
    }
}

static void test_health(void **state)
{
    struct served *f = *state;
    grpc_status_code status;

    assert_int_equal(health(f, "", &status), 1);
    assert_int_equal(health(f, "streamit.v1.StreamIt", &status), 1);
    assert_int_equal(health(f, "other", &status), -1);
    assert_int_equal(status, GRPC_STATUS_NOT_FOUND);

    __atomic_store_n(&served_node_state, STI_NODE_STARTING, __ATOMIC_RELEASE);
    assert_int_equal(health(f, "", &status), 2);
    __atomic_store_n(&served_node_state, STI_NODE_READY, __ATOMIC_RELEASE);
    assert_int_equal(health(f, "", &status), 1);
}

static void test_drain(void **state)
{
    struct served *f = *state;
    struct test_call waiting, held, call;
    grpc_status_code status;
    struct sti_err err;
    uint8_t request[256];
    static const uint8_t produce_held[] = {0x7a, 9, 0x0a, 4, 'h', 'o', 'l', 'd', 0x7a, 1, 'x'};
    size_t len = fetch_request(request, "orders", 0, 20000);

    test_call_start(&waiting, f->channel, API "Fetch", request, len, 0, 30000, NULL);
    test_call_start(&held, f->channel, API "Produce", produce_held, sizeof produce_held, 0, 30000,
                    NULL);
    AWAIT(f, waiting, 1);
    AWAIT(f, held, 1);

    /* The produce call is not answered: drain says so. The fetch is answered, also on a slow
     * machine. */
    assert_int_equal(served_drain(f, 500, &err), STI_E_TIMED_OUT);
    assert_non_null(strstr(err.msg, "1 calls"));

    test_call_wait(&waiting);
    assert_int_equal(waiting.status, GRPC_STATUS_OK);
    test_call_free(&waiting);
    assert_int_equal(health(f, "", &status), 2);

    produce(f, "orders", 0, 0, "x", 1, &call);
    assert_int_equal(call.status, GRPC_STATUS_UNAVAILABLE);
    assert_string_equal(call.text, "UNAVAILABLE: node 1 is shutting down");

    test_call_free(&call);
    fake_broker_release(f->fb);
    test_call_wait(&held);
    assert_int_equal(held.status, GRPC_STATUS_OK);

    test_call_free(&held);
    assert_int_equal(served_drain(f, 5000, &err), STI_OK);
}

/* Stop without drain: what waits is answered, what the broker keeps is cancelled but waited for. */
static void test_stop_under_load(void **state)
{
    struct served *f = *state;
    struct test_call *calls = calloc(CALLS_MANY, sizeof *calls);
    struct test_call held;
    struct sti_err err;
    uint8_t request[256];
    static const uint8_t produce_held[] = {0x7a, 9, 0x0a, 4, 'h', 'o', 'l', 'd', 0x7a, 1, 'x'};
    size_t len = fetch_request(request, "orders", 0, 20000);

    assert_non_null(calls);
    for (size_t i = 0; i < CALLS_MANY; i++) {
        test_call_start(&calls[i], f->channel, API "Fetch", request, len, 0, 30000, NULL);
    }

    AWAIT(f, waiting, CALLS_MANY);
    test_call_start(&held, f->channel, API "Produce", produce_held, sizeof produce_held, 0, 30000,
                    NULL);
    AWAIT(f, held, 1);
    assert_int_equal(f->plugin->life->stop(f->self, 2000, &err), STI_E_TIMED_OUT);
    assert_non_null(strstr(err.msg, "1 calls"));

    for (size_t i = 0; i < CALLS_MANY; i++) {
        test_call_wait(&calls[i]);
        assert_true(calls[i].status == GRPC_STATUS_OK ||
                    calls[i].status == GRPC_STATUS_UNAVAILABLE ||
                    calls[i].status == GRPC_STATUS_CANCELLED);
        test_call_free(&calls[i]);
    }

    test_call_wait(&held);
    assert_int_not_equal(held.status, GRPC_STATUS_OK);
    test_call_free(&held);
    fake_broker_release(f->fb);
    free(calls);

    /* The kernel would end the process now; the test asks again. */
    assert_int_equal(f->plugin->life->stop(f->self, 5000, &err), STI_OK);
    f->stopped = true;
}

static void test_topics(void **state)
{
    struct served *f = *state;
    struct test_call call;
    Streamit__V1__CreateTopicRequest create = STREAMIT__V1__CREATE_TOPIC_REQUEST__INIT;

    create.name = (char *)"new";
    create.partitions = 2;
    test_call_message(&call, f->channel, API "CreateTopic", &create.base);
    assert_int_equal(call.status, GRPC_STATUS_OK);

    Streamit__V1__CreateTopicResponse *created =
        streamit__v1__create_topic_response__unpack(NULL, call.len, call.data);
    assert_int_equal(created->partitions, 2);
    assert_int_equal(created->replication, 1);
    assert_int_equal(created->topic_id.len, 16);

    streamit__v1__create_topic_response__free_unpacked(created, NULL);
    test_call_free(&call);
    test_call_message(&call, f->channel, API "CreateTopic", &create.base);
    assert_int_equal(call.status, GRPC_STATUS_ALREADY_EXISTS);
    assert_string_equal(call.text, "ALREADY_EXISTS: topic new exists");

    test_call_free(&call);

    Streamit__V1__DescribeTopicRequest describe = STREAMIT__V1__DESCRIBE_TOPIC_REQUEST__INIT;
    describe.name = (char *)"new";
    test_call_message(&call, f->channel, API "DescribeTopic", &describe.base);
    Streamit__V1__DescribeTopicResponse *described =
        streamit__v1__describe_topic_response__unpack(NULL, call.len, call.data);
    assert_int_equal(described->topic->n_partitions, 2);
    assert_null(described->topic->partitions[0]->error);
    assert_int_equal(described->topic->partitions[1]->error->code,
                     STREAMIT__V1__ERROR_CODE__POISONED);
    assert_int_equal(described->topic->partitions[0]->n_isr, 1);
    assert_int_equal(described->topic->config[0]->source, STREAMIT__V1__CONFIG_SOURCE__CONFIG_NODE);

    streamit__v1__describe_topic_response__free_unpacked(described, NULL);
    test_call_free(&call);

    expect(f, API "DeleteTopic", "\x0a\x03new", 5, GRPC_STATUS_OK, 0, NULL);
    expect(f, API "DeleteTopic", "\x0a\x03new", 5, GRPC_STATUS_NOT_FOUND, -STI_E_UNKNOWN_TOPIC,
           NULL);
    expect(f, API "DescribeTopic", "\x0a\x03new", 5, GRPC_STATUS_NOT_FOUND, -STI_E_UNKNOWN_TOPIC,
           "no topic new");
}

static void test_find_leader(void **state)
{
    struct served *f = *state;
    struct test_call call;
    struct sti_endpoint endpoint = {.struct_size = sizeof endpoint};

    test_call_run(&call, f->channel, API "FindLeader", "\x0a\x06orders", 8);
    Streamit__V1__FindLeaderResponse *response =
        streamit__v1__find_leader_response__unpack(NULL, call.len, call.data);
    assert_int_equal(call.status, GRPC_STATUS_OK);
    assert_string_equal(response->host, "broker.example");
    assert_int_equal(response->port, f->port);
    assert_int_equal(response->node_id, 1);

    streamit__v1__find_leader_response__free_unpacked(response, NULL);
    test_call_free(&call);
    const struct sti_transport *vtable =
        (const struct sti_transport *)(const void *)f->plugin->provides[0];
    assert_int_equal(vtable->endpoint(f->self, &endpoint, NULL), STI_OK);
    assert_string_equal(endpoint.host, "broker.example");
    assert_int_equal(endpoint.port, f->port);
}

/* Another node is named by the address that it registered for this listener. */
static void test_other_nodes(void **state)
{
    struct served *f = *state;
    struct test_call call;

    test_call_run(&call, f->channel, API "FindLeader", "\x0a\x0anot-leader", 12);
    Streamit__V1__FindLeaderResponse *leader =
        streamit__v1__find_leader_response__unpack(NULL, call.len, call.data);
    assert_int_equal(leader->node_id, 2);
    assert_string_equal(leader->host, "other.example");
    assert_int_equal(leader->port, 9999);
    assert_int_equal(leader->leader_epoch, 4);

    streamit__v1__find_leader_response__free_unpacked(leader, NULL);
    test_call_free(&call);
    test_call_run(&call, f->channel, API "DescribeTopic", "\x0a\x0anot-leader", 12);
    Streamit__V1__DescribeTopicResponse *topic =
        streamit__v1__describe_topic_response__unpack(NULL, call.len, call.data);
    assert_int_equal(topic->node_id, 1);
    assert_int_equal(topic->n_nodes, 2);
    assert_int_equal(topic->nodes[0]->node_id, 2);
    assert_string_equal(topic->nodes[0]->host, "other.example");
    assert_int_equal(topic->nodes[1]->node_id, 1);
    assert_string_equal(topic->nodes[1]->host, "broker.example");
    assert_int_equal(topic->nodes[1]->port, f->port);

    streamit__v1__describe_topic_response__free_unpacked(topic, NULL);
    test_call_free(&call);
}

static void test_describe_cluster(void **state)
{
    static const char *const nobody[] = {"authorization", "Bearer nobody", NULL};
    struct served *f = *state;
    struct test_call call;

    test_call_run(&call, f->channel, API "DescribeCluster", "", 0);
    Streamit__V1__DescribeClusterResponse *c =
        streamit__v1__describe_cluster_response__unpack(NULL, call.len, call.data);
    assert_string_equal(c->cluster_id, "c1");
    assert_int_equal(c->controller, 2);
    assert_int_equal(c->n_nodes, 3);
    assert_string_equal(c->nodes[0]->address->host, "broker.example");
    assert_int_equal(c->nodes[0]->address->port, f->port);
    assert_int_equal(c->nodes[0]->state, STREAMIT__V1__NODE_STATE__NODE_UP);
    assert_string_equal(c->nodes[0]->rack, "a");
    assert_string_equal(c->nodes[0]->version, "0.1.0");
    assert_true(c->nodes[0]->voter);
    assert_int_equal(c->nodes[0]->leaders, 7);
    assert_int_equal(c->nodes[0]->replicas, 9);
    assert_int_equal(c->nodes[1]->state, STREAMIT__V1__NODE_STATE__NODE_DRAINING);
    assert_string_equal(c->nodes[1]->address->host, "other.example");
    assert_int_equal(c->nodes[1]->address->port, 9999);
    assert_int_equal(c->nodes[2]->state, STREAMIT__V1__NODE_STATE__NODE_FENCED);
    assert_int_equal(c->nodes[2]->address->node_id, 3);
    assert_int_equal(c->nodes[2]->address->port, 0);
    assert_int_equal(c->partitions->total, 20);
    assert_int_equal(c->partitions->offline, 1);
    assert_int_equal(c->partitions->under_replicated, 2);
    assert_int_equal(c->partitions->below_min_insync, 3);
    assert_int_equal(c->partitions->moving, 4);
    assert_int_equal(c->node_id, 1);
    assert_true(c->time_us > 1500000000000000);

    streamit__v1__describe_cluster_response__free_unpacked(c, NULL);
    test_call_free(&call);
    test_call_start(&call, f->channel, API "DescribeCluster", "", 0, 0, 10000, nobody);
    test_call_wait(&call);
    assert_int_equal(call.status, GRPC_STATUS_PERMISSION_DENIED);

    test_call_free(&call);
}

static void test_change_cluster(void **state)
{
    struct served *f = *state;
    struct test_call call;
    int32_t replicas[] = {3, 1};
    Streamit__V1__ChangeClusterRequest change = STREAMIT__V1__CHANGE_CLUSTER_REQUEST__INIT;

    expect(f, API "ChangeCluster", "", 0, GRPC_STATUS_INVALID_ARGUMENT, -STI_E_INVALID_ARGUMENT,
           "unknown operation 0");
    change.operation = STREAMIT__V1__CLUSTER_OPERATION__CLUSTER_DRAIN;
    change.node_id = 2;
    test_call_message(&call, f->channel, API "ChangeCluster", &change.base);

    Streamit__V1__ChangeClusterResponse *changed =
        streamit__v1__change_cluster_response__unpack(NULL, call.len, call.data);
    assert_int_equal(changed->changed, 5);

    streamit__v1__change_cluster_response__free_unpacked(changed, NULL);
    test_call_free(&call);
    assert_string_equal(fake_broker_facts(f->fb).change, "1 node 2 all--1 x0 flags 0: 0 to -1");

    change.operation = STREAMIT__V1__CLUSTER_OPERATION__CLUSTER_MOVE;
    change.node_id = 0;
    change.topic = (char *)"orders";
    change.known_partition_case = STREAMIT__V1__CHANGE_CLUSTER_REQUEST__KNOWN_PARTITION_PARTITION;
    change.partition = 0;
    change.replicas = replicas;
    change.n_replicas = 2;
    change.accept_loss = change.validate_only = true;
    test_call_message(&call, f->channel, API "ChangeCluster", &change.base);
    test_call_free(&call);
    assert_string_equal(fake_broker_facts(f->fb).change, "5 node 0 orders-0 x0 flags 3: 2 to 1");

    change.operation = STREAMIT__V1__CLUSTER_OPERATION__CLUSTER_REMOVE;
    test_call_message(&call, f->channel, API "ChangeCluster", &change.base);
    assert_string_equal(call.text, "PRECONDITION: too few nodes would be left");

    test_call_free(&call);
    change.timeout_ms = 1;
    test_call_message(&call, f->channel, API "ChangeCluster", &change.base);
    assert_int_equal(call.status, GRPC_STATUS_UNAVAILABLE);

    test_call_free(&call);
}

static void test_init_producer(void **state)
{
    struct served *f = *state;
    for (int64_t id = 0, before = -1; id < 3; id++) {
        struct test_call call;
        test_call_run(&call, f->channel, API "InitProducer", "", 0);
        Streamit__V1__InitProducerResponse *response =
            streamit__v1__init_producer_response__unpack(NULL, call.len, call.data);
        assert_int_equal(call.status, GRPC_STATUS_OK);
        assert_non_null(response);
        assert_true(response->producer_id > before);
        assert_int_equal(response->producer_epoch, 5);

        before = response->producer_id;
        streamit__v1__init_producer_response__free_unpacked(response, NULL);
        test_call_free(&call);
    }

    static const char *const texts[] = {"UNAVAILABLE: the broker is starting",
                                        "DISK_FULL: no block of producer ids"};
    for (int i = 0; i < 2; i++) {
        const char *const from[] = {"x-client-id", i == 0 ? "starting" : "failing", NULL};
        struct test_call call;
        test_call_start(&call, f->channel, API "InitProducer", "", 0, 0, 10000, from);
        test_call_wait(&call);
        assert_string_equal(call.text, texts[i]);
        test_call_free(&call);
    }
}

static void test_port_in_use(void **state)
{
    struct served *f = *state;
    struct sti_err err;
    void *second, *conf;
    char port[32], address[64];

    snprintf(port, sizeof port, "port=%d", f->port);
    snprintf(address, sizeof address, "127.0.0.1:%d", f->port);
    assert_int_equal(served_start(f, port, &second, &conf, &err), STI_E_IN_USE);
    assert_non_null(strstr(err.msg, address));
    assert_string_equal(served_announced, address);

    /* An address that is not here. */
    assert_int_equal(served_start(f, "host=192.0.2.1", &second, &conf, &err),
                     STI_E_INVALID_ARGUMENT);
    assert_non_null(strstr(err.msg, "192.0.2.1"));

    /* A second listener beside the first. */
    assert_int_equal(served_start(f, "", &second, &conf, &err), STI_OK);
    assert_int_not_equal(served_port(f, second), f->port);
    assert_int_equal(f->plugin->life->stop(second, 5000, &err), STI_OK);

    f->plugin->life->destroy(second);
    free(conf);
}

/* Not even HTTP: that connection is dropped, others go on. */
static void test_garbage_on_the_wire(void **state)
{
    struct served *f = *state;
    grpc_status_code status;
    uint8_t garbage[4096], response[64];

    for (size_t i = 0; i < sizeof garbage; i++) {
        garbage[i] = (uint8_t)(i * 131 + 7);
    }

    for (int round = 0; round < 3; round++) {
        struct sockaddr_in to = {.sin_family = AF_INET,
                                 .sin_port = htons((uint16_t)f->port),
                                 .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
        int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);

        assert_true(fd >= 0);
        assert_int_equal(connect(fd, (struct sockaddr *)&to, sizeof to), 0);

        if (round > 0) { /* a preface that promises HTTP/2 */
            (void)send(fd, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 24, MSG_NOSIGNAL);
        }

        (void)send(fd, garbage, sizeof garbage, MSG_NOSIGNAL);
        if (round < 2) { /* the last one stays open and silent */
            while (recv(fd, response, sizeof response, 0) > 0) {
            }
        }

        assert_int_equal(health(f, "", &status), 1);
        (void)close(fd);
    }
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(int argc, char **argv)
{
    served_file = argc > 1 ? argv[1] : "";
    const struct CMUnitTest tests[] = {
        TEST(test_produce_fetch),
        TEST(test_row_errors),
        TEST(test_call_errors),
        TEST(test_request_splits),
        TEST(test_context),
        TEST(test_long_poll),
        TEST(test_long_poll_gone),
        TEST(test_cancel_races),
        TEST(test_many_in_flight),
        TEST(test_order),
        cmocka_unit_test_setup_teardown(test_order, setup_pollers, teardown),
        cmocka_unit_test_setup_teardown(test_many_in_flight, setup_pollers, teardown),
        cmocka_unit_test_setup_teardown(test_cancel_races, setup_pollers, teardown),
        cmocka_unit_test_setup_teardown(test_limit_of_calls, setup_small, teardown),
        TEST(test_health),
        TEST(test_drain),
        TEST(test_stop_under_load),
        TEST(test_topics),
        TEST(test_find_leader),
        TEST(test_other_nodes),
        TEST(test_describe_cluster),
        TEST(test_change_cluster),
        TEST(test_init_producer),
        TEST(test_port_in_use),
        TEST(test_garbage_on_the_wire)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
