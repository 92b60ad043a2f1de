/* test_charges.c -- what requests are charged to their client, and where they are encoded.
 *
 * The clock stands still, and the test's thread runs the loop.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <unistd.h>

#include "../connection.h"
#include "lib/base/encoding.h"
#include "lib/net/net_internal.h"
#include "streamit/minmax.h"
#include "streamit/record_batch.h"
#include "test_host.h"

enum { CLIENT = 1, NOW_US = 1000000, HEADER = 14 };
enum { FAILS = 1 << 20, FETCH_WAIT_MS = 500 };

static const struct kafka_conf conf = {.max_message_bytes = 1 << 20,
                                       .requests_per_connection_max = 1,
                                       .unread_bytes_per_client_max = 1 << 20};
static struct kafka_listener listener;
static struct test_host *th;
static struct sti_host host;
static struct net_conn *conn;
static int pair[2];
static struct sti_timer *armed;
static uint64_t armed_us;
static struct sti_task *posted;
static int steps;
static int fetch_status, produce_status; /* what the broker returns */
/* The calls that the broker has not completed. */
static struct sti_produce *open_produce;
static struct sti_fetch *open_fetch;
static struct kafka_request *open_query;
static struct sti_group_call *open_deletion;
static struct sti_transaction_call *open_transaction;

static uint64_t frozen_clock(void *ctx, int clock_id)
{
    (void)ctx;
    (void)clock_id;
    return NOW_US;
}

static void timer_arm(void *ctx, struct sti_timer *timer, uint64_t due_us)
{
    (void)ctx;
    armed = timer;
    armed_us = due_us;
}

static void post(void *ctx, struct sti_task *task)
{
    (void)ctx;
    posted = task;
}

static int authenticate(void *self, const struct sti_credentials *credentials, char *principal,
                        size_t size, struct sti_err *err)
{
    (void)self;
    (void)credentials;
    (void)err;
    (void)snprintf(principal, size, "%s", STI_PRINCIPAL_ANONYMOUS);
    return STI_OK;
}

static int group_call(void *self, struct sti_group_call *call, struct sti_err *err)
{
    (void)self;
    (void)err;

    if (call->operation == STI_GROUP_DELETE_OFFSETS) {
        open_deletion = call;
    } else {
        call->done(call);
    }
    return STI_OK;
}

static int produce(void *self, struct sti_produce *call, struct sti_err *err)
{
    (void)self;
    (void)err;

    if (produce_status != STI_OK) {
        return produce_status;
    }

    if (call->row_count == 1) {
        open_produce = call;
    } else {
        call->done(call);
    }
    return STI_OK;
}

static int fetch(void *self, struct sti_fetch *call, struct sti_err *err)
{
    (void)self;
    (void)err;

    for (uint32_t i = 0; i < call->row_count; i++) { /* every partition is empty */
        *call->rows[i] = (struct sti_fetch_row){
            .struct_size = sizeof *call->rows[i], .topic = "", .diverging_offset = -1};
    }

    open_fetch = call;
    return fetch_status;
}

static void fetch_cancel(void *self, struct sti_fetch *call)
{
    (void)self;
    assert_ptr_equal(call, open_fetch);
}

static int transaction(void *self, struct sti_transaction_call *call, struct sti_err *err)
{
    (void)self;
    (void)err;
    open_transaction = call;
    return STI_OK;
}

/* The generation of the request is FAILS, or the error code of its response. */
static void handle_heartbeat(struct kafka_request *request)
{
    const struct kafka_heartbeat_request *body = request->body;
    struct kafka_heartbeat_response *response = request->response;

    response->error_code = (int16_t)body->generation_id;
    if (body->generation_id == FAILS) {
        assert_non_null(kafka_alloc(request, 1, FAILS));
        kafka_disconnect(request, "it has failed");
    } else {
        kafka_respond(request);
    }
}

/* The assignment exceeds the limit for one request. Its bytes do not exist, so a copy would
 * crash. */
static void handle_sync(struct kafka_request *request)
{
    struct kafka_sync_group_response *response = request->response;
    response->assignment = (struct kafka_bytes){(const uint8_t *)"", 300 << 20};
    kafka_respond(request);
}

/* The item needs a MiB for each byte of the group id. */
static void leave_item(struct kafka_request *request, uint32_t i)
{
    const struct kafka_leave_group_request *body = request->body;
    (void)i;
    assert_non_null(kafka_alloc(request, strlen(body->group_id), 1 << 20));
    kafka_each_next(request);
}

static void handle_leave(struct kafka_request *request)
{
    kafka_each(request, 1, leave_item, kafka_respond);
}

static void handle_query(struct kafka_request *request)
{
    open_query = request;
}

/* Version 0 is throttled once. */
static void handle_produce(struct kafka_request *request)
{
    if (request->version > 0) {
        kafka_handle_produce(request);
    } else if (++steps == 1) {
        kafka_continue(request, 1, handle_produce);
    } else {
        kafka_respond_nothing(request);
    }
}

const struct kafka_served *kafka_served_find(int16_t key)
{
    static const struct kafka_served apis[] = {
        {&kafka_schema_heartbeat, handle_heartbeat, 0},
        {&kafka_schema_sync_group, handle_sync, 0},
        {&kafka_schema_leave_group, handle_leave, 0},
        {&kafka_schema_produce, handle_produce, KAFKA_API_OVERLAPS},
        {&kafka_schema_fetch, kafka_handle_fetch, 0},
        {&kafka_schema_offset_delete, kafka_handle_offset_delete, 0},
        {&kafka_schema_describe_groups, handle_query, KAFKA_API_QUERY},
        {&kafka_schema_end_txn, kafka_handle_end_txn, 0},
        {&kafka_schema_list_groups, kafka_handle_list_groups, 0}};
    const struct kafka_served *api = apis;

    while (api->schema->key != key) {
        api++;
    }
    return api;
}

static struct sti_usage *open_no_usage(void *self, const struct sti_request *request,
                                       const char *software)
{
    (void)self;
    (void)request;
    (void)software;
    return NULL;
}

static int setup(void **state)
{
    static const struct sti_broker broker = {.authenticate = authenticate,
                                             .group_call = group_call,
                                             .produce = produce,
                                             .fetch = fetch,
                                             .fetch_cancel = fetch_cancel,
                                             .transaction = transaction,
                                             .usage_open = open_no_usage};
    static uint8_t read_area[KAFKA_READ_BYTES];
    const struct net_conf net_conf = {.loops = 1};
    (void)state;

    th = test_host_new("/tmp", 1);
    host = *test_host_for(th, "kafka");
    host.clock_us = frozen_clock;
    host.timer_arm = timer_arm;
    host.post = post;
    listener = (struct kafka_listener){.host = &host,
                                       .conf = &conf,
                                       .broker.vtable = &broker.iface,
                                       .read_areas = read_area,
                                       .work = sti_work_new()};
    net_memory_init(&listener.memory, &host, 0);
    fair_queue_init(&listener.fair_queue, &host, 2, 1);
    net_unread_init(&listener.unread, &host, (uint64_t)conf.unread_bytes_per_client_max);
    kafka_metrics_init(&listener);
    fetch_status = produce_status = STI_OK;
    assert_int_equal(net_new(&host, &net_conf, &kafka_protocol, &listener, &listener.net, NULL),
                     STI_OK);

    net_current_loop = listener.net->loops;
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, pair), 0);
    conn = net_conn_new(listener.net, pair[0]);
    conn->address_hash = CLIENT;
    net_accept_admit(&conn->task);
    net_loop_pass(conn->loop);
    return 0;
}

static int teardown(void **state)
{
    (void)state;

    atomic_store(&listener.net->loops->stop_requested, STOP_ABORT);
    net_loop_pass(listener.net->loops);
    net_current_loop = NULL;
    net_free(listener.net);
    fair_queue_fini(&listener.fair_queue);
    pool_fini(&listener.unread.pool);
    net_memory_fini(&listener.memory);
    sti_work_free(listener.work);
    (void)close(pair[1]);
    test_host_free(th);
    return 0;
}

/* Send a request of version 0 whose body is zero, except for `number` at `pos`. */
static void send_request(const struct kafka_schema *api, size_t pos, uint32_t number, size_t len)
{
    static uint8_t frame[HEADER + (80 << 10)];

    memset(frame, 0, sizeof frame);
    store_be32(frame, (uint32_t)(HEADER - KAFKA_SIZE_BYTES + len));
    store_be16(frame + KAFKA_SIZE_BYTES, (uint16_t)api->key);
    store_be32(frame + HEADER + pos, number);
    assert_int_equal(write(pair[1], frame, HEADER + len), HEADER + len);
}

static void await_response(void)
{
    static uint8_t response[64 << 10];
    while (read(pair[1], response, sizeof response) < 0) {
        net_loop_pass(conn->loop);
    }
}

/* Send a Produce v3 with `rows` batches. */
static void send_batches(uint32_t rows)
{
    /* The body begins with no transactional id, acks=1, a timeout, and one topic without a name. */
    enum { ROWS_POS = HEADER + 14, BATCH_LEN = 61, ROW_LEN = 8 + BATCH_LEN, ROWS_MAX = 1025 };
    static uint8_t frame[ROWS_POS + 4 + ROWS_MAX * ROW_LEN];
    uint32_t len = ROWS_POS + 4 + rows * ROW_LEN;
    store_be32(frame, len - KAFKA_SIZE_BYTES);
    store_be16(frame + KAFKA_SIZE_BYTES + 2, 3);
    store_be32(frame + HEADER, 0xffff0001);
    store_be32(frame + HEADER + 8, 1);
    store_be32(frame + ROWS_POS, rows);

    for (uint8_t *batch = frame + ROWS_POS + 12; batch < frame + len; batch += ROW_LEN) {
        store_be32(batch - 4, BATCH_LEN);
        store_be32(batch + 8, BATCH_LEN - 12);
        batch[16] = 2;            /* the magic byte */
        batch[BATCH_LEN - 1] = 1; /* the number of records */
    }

    assert_int_equal(write(pair[1], frame, len), len);
}

static void test_a_failed_request_keeps_no_memory(void **state)
{
    const struct kafka_conn *kafka = STI_CONTAINER_OF(conn, struct kafka_conn, base);
    (void)state;

    conn->blocked = true; /* as if earlier responses were unread */
    conn->events |= EPOLLOUT;
    send_request(&kafka_schema_heartbeat, 2, FAILS, 8);
    net_loop_pass(conn->loop);
    assert_int_equal(kafka->active, 1);
    assert_int_equal(
        LIST_OBJECT(list_first(&kafka->queue), struct kafka_request, node)->arena.charged, 0);
}

static void test_a_response_beyond_the_limit_is_not_built(void **state)
{
    uint8_t response[1];
    ssize_t got;
    (void)state;

    send_request(&kafka_schema_sync_group, 0, 0, 12);
    do {
        net_loop_pass(listener.net->loops);
    } while ((got = read(pair[1], response, sizeof response)) < 0);
    assert_int_equal(got, 0);
}

static void test_the_executor_encodes_a_long_response(void **state)
{
    (void)state;
    posted = NULL;
    send_request(&kafka_schema_leave_group, 0, 0x00026162, 6); /* the group "ab" */
    await_response();
    assert_null(posted);

    send_request(&kafka_schema_leave_group, 0, 0x00046162, 8); /* "ab" and two zero bytes */
    net_loop_pass(conn->loop);
    assert_non_null(posted);
    net_current_loop = NULL;
    posted->run(posted);
    net_current_loop = listener.net->loops;
    await_response();
}

static void fire_timer(void)
{
    struct sti_timer *timer = armed;
    armed = NULL;
    assert_non_null(timer);
    timer->task.run(&timer->task);
    net_loop_pass(listener.net->loops);
}

static void test_a_request_of_a_closed_connection_continues(void **state)
{
    (void)state;

    send_request(&kafka_schema_produce, 0, 0, 10);
    net_loop_pass(conn->loop);
    net_conn_close(conn);
    net_loop_pass(conn->loop);
    assert_int_equal(steps, 1);

    fire_timer();
    assert_int_equal(steps, 2);
}

/* Let the request reach the broker, and then act as another thread. */
static void leave_loop(void)
{
    net_loop_pass(conn->loop);
    net_current_loop = NULL;
}

static void assert_that_the_loop_encodes(const struct kafka_request *request)
{
    uint8_t response[256];

    assert_int_equal(request->out_bytes, 0);
    net_current_loop = conn->loop;

    do {
        net_loop_pass(conn->loop);
    } while (read(pair[1], response, sizeof response) < 0);
}

static void test_coordinators_encode_no_items_of_a_request(void **state)
{
    (void)state;
    send_request(&kafka_schema_offset_delete, 0, 0, 6);
    leave_loop();
    open_deletion->done(open_deletion);
    assert_that_the_loop_encodes(open_deletion->user);

    send_request(&kafka_schema_end_txn, 0, 0, 13);
    leave_loop();
    open_transaction->done(open_transaction);
    assert_that_the_loop_encodes(open_transaction->user);
}

static void test_the_loop_encodes_the_errors_of_a_produce_request(void **state)
{
    /* Version 3 with acks=1: one topic, one partition, and the header of a batch. */
    enum { BATCH = HEADER + 26, LEN = BATCH + STI_BATCH_HEADER_LEN };
    static const uint8_t frame[LEN] = {[3] = LEN - KAFKA_SIZE_BYTES,
                                       [7] = 3,
                                       [HEADER + 3] = 1,
                                       [HEADER + 11] = 1,
                                       [HEADER + 17] = 1,
                                       [BATCH - 1] = STI_BATCH_HEADER_LEN,
                                       [BATCH + 11] = STI_BATCH_HEADER_LEN - 12,
                                       [BATCH + 16] = STI_BATCH_MAGIC,
                                       [LEN - 1] = 1};
    (void)state;
    assert_int_equal(write(pair[1], frame, LEN), LEN);

    leave_loop();
    open_produce->rows[0]->status = STI_E_UNKNOWN_TOPIC;
    open_produce->done(open_produce);
    assert_that_the_loop_encodes(open_produce->user);
}

/* Let a Fetch v4 of `rows` partitions reach the broker. */
static void send_fetch(uint32_t rows)
{
    /* The body begins with five limits and options, and one topic without a name. */
    enum { ROWS_POS = HEADER + 23, ROW_LEN = 16, ROWS_MAX = 1000 };
    static uint8_t frame[ROWS_POS + 4 + ROWS_MAX * ROW_LEN];
    uint32_t len = ROWS_POS + 4 + rows * ROW_LEN;
    store_be32(frame, len - KAFKA_SIZE_BYTES);
    store_be16(frame + KAFKA_SIZE_BYTES, (uint16_t)kafka_schema_fetch.key);
    store_be16(frame + KAFKA_SIZE_BYTES + 2, 4);
    store_be32(frame + HEADER, UINT32_MAX); /* a consumer */
    store_be32(frame + HEADER + 4, FETCH_WAIT_MS);
    store_be32(frame + HEADER + 8, 1); /* min_bytes */
    store_be32(frame + HEADER + 17, 1);
    store_be32(frame + ROWS_POS, rows);

    for (uint32_t i = 0; i < rows; i++) {
        store_be32(frame + ROWS_POS + 4 + (size_t)i * ROW_LEN, i);
    }

    open_fetch = NULL;
    assert_int_equal(write(pair[1], frame, len), len);

    for (int i = 0; i < 10 && open_fetch == NULL; i++) {
        net_loop_pass(conn->loop);
    }
    assert_non_null(open_fetch);
}

static void complete_fetch_on_another_thread(void)
{
    net_current_loop = NULL;
    open_fetch->done(open_fetch);
    net_current_loop = listener.net->loops;
}

static void test_a_fetch_of_a_closed_connection_is_not_encoded(void **state)
{
    (void)state;

    send_fetch(1000);
    net_conn_close(conn);
    net_loop_pass(listener.net->loops);
    complete_fetch_on_another_thread();
    assert_int_equal(((const struct kafka_request *)open_fetch->user)->out_bytes, 0);
    net_loop_pass(listener.net->loops);
}

static void test_a_long_poll_is_not_taken_for_a_hung_read(void **state)
{
    enum { OVERDUE_MS = NOW_US / 1000 - FETCH_WAIT_MS };
    (void)state;

    send_fetch(1);
    ((struct kafka_request *)open_fetch->user)->context.received_us = 0;
    kafka_disconnect_waiting(&listener, OVERDUE_MS + 1);
    net_loop_pass(listener.net->loops);
    assert_false(conn->closed);

    kafka_disconnect_waiting(&listener, OVERDUE_MS);
    net_loop_pass(listener.net->loops);
    assert_true(conn->closed);

    complete_fetch_on_another_thread();
    net_loop_pass(listener.net->loops);
}

static void test_only_a_slow_query_ends_when_its_client_closes(void **state)
{
    (void)state;

    send_request(&kafka_schema_describe_groups, 0, 0, 4);
    net_loop_pass(conn->loop);
    assert_int_equal(shutdown(pair[1], SHUT_WR), 0);

    net_loop_pass(conn->loop);
    assert_int_equal(kafka_protocol.check(conn), 2 * NOW_US);
    assert_true(conn->paused && !conn->close_on_eof);

    open_query->context.received_us = 0;
    (void)kafka_protocol.check(conn);
    assert_true(conn->close_on_eof);

    while (open_query->context.cancelled == 0) {
        net_loop_pass(listener.net->loops);
    }

    kafka_respond_nothing(open_query);
    net_loop_pass(listener.net->loops);
}

static void test_refused_fetches_are_repeated(void **state)
{
    (void)state;

    fetch_status = STI_E_THROTTLED;
    send_fetch(1);

    for (int i = 1; i < 10; i++) {
        fire_timer();
    }

    assert_int_equal(armed_us, NOW_US + 64000);
    fetch_status = STI_OK;
    fire_timer();
    open_fetch->done(open_fetch);
    await_response();
}

/* The broker reads every row of a Produce request before it refuses it. */
static void test_a_wide_produce_retries_less_often(void **state)
{
    enum { ROWS = 1000 };
    (void)state;
    produce_status = STI_E_THROTTLED;
    armed = NULL;
    send_batches(ROWS);

    for (int i = 0; i < 10 && armed == NULL; i++) {
        net_loop_pass(conn->loop);
    }

    assert_int_equal(armed_us, NOW_US + 16000);
    for (int i = 0; i < 1 + 10; i++) {
        fire_timer();
    }

    assert_int_equal(armed_us, NOW_US + 64000);
    produce_status = STI_OK;
    fire_timer();
    await_response();
}

static void test_fetches_beyond_the_unread_limit_wait(void **state)
{
    struct pool_account *unread = STI_CONTAINER_OF(conn, struct kafka_conn, base)->session.unread;
    (void)state;

    pool_force(unread, 5 << 18); /* the limit, and the quarter for tiny responses */
    send_fetch(1);
    open_fetch->rows[0]->slices[0] = sti_slice_borrow("batch", 5);
    open_fetch->rows[0]->slice_count = 1;
    complete_fetch_on_another_thread();
    net_loop_pass(conn->loop);
    assert_int_equal(armed_us, NOW_US + 20000);

    fire_timer();
    await_response();
    pool_give(unread, 5 << 18);
}

/* Send `count` Produce requests of 200 KiB, as far as the node reads them. Add their calls to
 * `calls`. */
static void flood(size_t count, size_t *sent, struct sti_produce **calls, size_t *call_count)
{
    enum { ROWS_POS = HEADER + 14, BATCH_POS = ROWS_POS + 12, LEN = 200 << 10 };
    static uint8_t frame[LEN];
    store_be32(frame, LEN - KAFKA_SIZE_BYTES);
    store_be16(frame + KAFKA_SIZE_BYTES + 2, 3);
    store_be32(frame + HEADER, 0xffffffff); /* no transactional id, acks=all */
    store_be32(frame + HEADER + 8, 1);
    store_be32(frame + ROWS_POS, 1);
    store_be32(frame + BATCH_POS - 4, LEN - BATCH_POS);
    store_be32(frame + BATCH_POS + 8, LEN - BATCH_POS - 12);
    frame[BATCH_POS + 16] = 2; /* the magic byte */
    frame[BATCH_POS + 60] = 1; /* the number of records */

    for (int pass = 0; pass < 1000; pass++) {
        size_t len = MIN(count * LEN - *sent, LEN - *sent % LEN);
        ssize_t written = write(pair[1], frame + *sent % LEN, MIN(len, 32 << 10));
        *sent += (size_t)MAX(written, 0);

        open_produce = NULL;
        assert_int_equal(eventfd_write(conn->loop->wake_fd, 1), 0); /* the pass must not wait */
        net_loop_pass(conn->loop);
        if (posted != NULL) {
            struct sti_task *task = posted;
            posted = NULL;
            task->run(task);
        }
        if (open_produce != NULL) {
            calls[(*call_count)++] = open_produce;
        }
    }
}

static void test_a_producer_is_slowed_to_the_speed_of_its_acks(void **state)
{
    enum { REQUESTS = 5 };
    static struct kafka_conf pipelined;
    struct sti_produce *calls[REQUESTS];
    size_t sent = 0, count = 0;
    (void)state;
    pipelined = conf;
    pipelined.requests_per_connection_max = 128;
    listener.conf = &pipelined;
    posted = NULL;

    flood(REQUESTS, &sent, calls, &count);
    size_t before_ack = count;
    calls[0]->done(calls[0]);
    flood(REQUESTS, &sent, calls, &count);
    for (size_t i = 1; i < count; i++) {
        calls[i]->done(calls[i]);
    }

    assert_int_equal(before_ack, 3);
    assert_int_equal(count, 5); /* each ack makes room for two */
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_a_producer_is_slowed_to_the_speed_of_its_acks, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_a_fetch_of_a_closed_connection_is_not_encoded, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_a_long_poll_is_not_taken_for_a_hung_read, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_only_a_slow_query_ends_when_its_client_closes, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_a_wide_produce_retries_less_often, setup, teardown),
        cmocka_unit_test_setup_teardown(test_refused_fetches_are_repeated, setup, teardown),
        cmocka_unit_test_setup_teardown(test_fetches_beyond_the_unread_limit_wait, setup, teardown),
        cmocka_unit_test_setup_teardown(test_coordinators_encode_no_items_of_a_request, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_the_loop_encodes_the_errors_of_a_produce_request,
                                        setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_response_beyond_the_limit_is_not_built, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_the_executor_encodes_a_long_response, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_failed_request_keeps_no_memory, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_request_of_a_closed_connection_continues, setup,
                                        teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
