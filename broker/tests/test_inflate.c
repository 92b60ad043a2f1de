/* test_inflate.c -- produce requests with compressed batches: turns, order, limit, cancellation. */
#include <sched.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "fixture.h"
#include "lib/limits/resource_pool.h"

enum { VALUE_LEN = 10000 };

static struct sti_request from(const char *principal, uint64_t connection)
{
    return (struct sti_request){.struct_size = sizeof(struct sti_request),
                                .principal = principal,
                                .client_id = "",
                                .peer = "127.0.0.1:1",
                                .listener = "test",
                                .trace_id = "",
                                .connection = connection};
}

/* Send `rows` batches of one record to partition 0 of "t". */
static void send_zeros(struct fixture *fix, struct produce_call *p, const struct sti_request *r,
                       int codec, int rows, size_t value_len)
{
    void *value = calloc(1, value_len);
    struct sti_batch_builder *builder = NULL;
    const uint8_t *data = NULL;
    size_t len = 0;

    assert_int_equal(sti_batch_builder_new(&builder, codec, 0, NULL), STI_OK);
    assert_int_equal(sti_batch_builder_append(builder, sti_now_ms(&fix->host), NULL, 0, value,
                                              value_len, NULL, 0, NULL),
                     STI_OK);
    assert_int_equal(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);

    produce_init(p, STI_ACKS_LEADER);
    for (int i = 0; i < rows; i++) {
        produce_add(p, "t", 0, 1, VALUE_LEN, -1);
        assert_true(len <= p->slices[i].len);
        memcpy(p->bytes[i], data, len);
        p->slices[i].len = len;
    }

    sti_batch_builder_free(builder);
    free(value);
    p->call.request = r;
    produce_send(fix, p);
}

static void send_rows(struct fixture *fix, struct produce_call *p, const struct sti_request *r,
                      int codec, int rows)
{
    send_zeros(fix, p, r, codec, rows, VALUE_LEN);
}

/* Turns of a client that last until the test ends them. */
struct busy {
    struct fair_task turn;
    struct flag started;
};

static void on_busy(struct sti_task *task)
{
    flag_raise(&STI_CONTAINER_OF(task, struct busy, turn.task)->started);
}

static void test_a_busy_client_delays_only_its_connection(void **state)
{
    enum { BUSY = 3 };
    struct fixture *fix = *state;
    struct fair_queue *turns = &((struct broker *)fix->self)->fair_queues.cpu;
    struct sti_request heavy = from("User:heavy", 1), gone = heavy, second = from("User:heavy", 2);
    struct sti_request other = from("User:other", 1 + BROKER_SHARDS);
    static struct produce_call first, cancelled, behind, plain, polite;
    struct busy busy[BUSY];
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    turns->max = BUSY + 1;
    turns->per_client_max = BUSY; /* as on a machine with three cores */

    for (int i = 0; i < BUSY; i++) {
        busy[i] = (struct busy){.turn = {.task.run = on_busy, .client_key = client_key_of(&heavy)}};
        fair_queue_enter(turns, &busy[i].turn);
        flag_wait(&busy[i].started, 1);
    }

    send_rows(fix, &first, &heavy, STI_CODEC_ZSTD, 1);
    send_rows(fix, &cancelled, &gone, STI_CODEC_ZSTD, 2);
    send_rows(fix, &behind, &heavy, STI_CODEC_NONE, 1);
    send_rows(fix, &plain, &second, STI_CODEC_NONE, 1);
    produce_fini(&plain);
    send_rows(fix, &polite, &other, STI_CODEC_ZSTD, 1);
    produce_fini(&polite);
    __atomic_store_n(&gone.cancelled, 1, __ATOMIC_RELAXED);

    for (int i = 0; i < BUSY; i++) {
        fair_queue_leave(turns, client_key_of(&heavy));
    }

    produce_fini(&first);
    produce_fini(&cancelled);
    produce_fini(&behind);
    assert_int_equal(plain.rows[0].base_offset, 0);
    assert_int_equal(polite.rows[0].base_offset, 1);
    assert_int_equal(first.rows[0].base_offset, 2);
    assert_int_equal(cancelled.rows[0].status, STI_E_CANCELLED);
    assert_int_equal(cancelled.rows[1].status, STI_E_CANCELLED);
    assert_int_equal(behind.rows[0].base_offset, 3);
}

static void test_a_request_has_a_limit(void **state)
{
    struct fixture *fix = *state;
    struct sti_request r = from("User:heavy", 1);
    struct produce_call p;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix->conf.requests.inflate_bytes_max = 2 * VALUE_LEN;
    send_rows(fix, &p, &r, STI_CODEC_ZSTD, 4);
    produce_fini(&p);

    for (int i = 0; i < 4; i++) {
        assert_int_equal(p.rows[i].status, i < 2 ? STI_OK : STI_E_THROTTLED);
        assert_int_equal(p.rows[i].retry_after_ms > 0, i >= 2);
    }

    assert_string_equal(p.rows[2].err.msg,
                        "t-0: this request of User:heavy decompresses to too many bytes "
                        "(broker.inflate_bytes_max = 20000); send the batch again");
}

static void wait_for_waiters(struct fair_queue *queue, size_t count)
{
    for (size_t found = 0; found < count; (void)sched_yield()) {
        found = 0;
        pthread_mutex_lock(&queue->mu);
        for (struct list_node *node = list_first(&queue->waiting); node != NULL;
             node = list_next(&queue->waiting, node)) {
            found++;
        }
        pthread_mutex_unlock(&queue->mu);
    }
}

static void on_found(struct sti_list_offsets *call)
{
    flag_raise(call->user);
}

static struct sti_list_offsets_row row_of_time(int64_t timestamp_ms)
{
    return (struct sti_list_offsets_row){.struct_size = sizeof(struct sti_list_offsets_row),
                                         .topic = "t",
                                         .timestamp_ms = timestamp_ms};
}

static struct sti_list_offsets search_of(const struct sti_request *r,
                                         struct sti_list_offsets_row **row, struct flag *found)
{
    return (struct sti_list_offsets){.struct_size = sizeof(struct sti_list_offsets),
                                     .request = r,
                                     .rows = row,
                                     .row_count = 1,
                                     .done = on_found,
                                     .user = found};
}

static void test_only_large_batches_wait_for_the_single_slot(void **state)
{
    struct fixture *fix = *state;
    struct fair_queue *queue = &((struct broker *)fix->self)->fair_queues.large;
    static struct busy held = {.turn.task.run = on_busy};
    struct sti_request heavy = from("User:heavy", 1), other = from("User:other", 2);
    struct sti_request second = from("User:heavy", 3);
    static struct produce_call large, small;
    static struct flag found;
    struct sti_list_offsets_row row = row_of_time(1), *rows[] = {&row};
    struct sti_list_offsets search = search_of(&other, rows, &found);

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    ((struct broker *)fix->self)->fair_queues.cpu.per_client_max = 1;
    send_zeros(fix, &large, &heavy, STI_CODEC_ZSTD, 1, STI_BATCH_SMALL_MAX);
    produce_fini(&large);
    fair_queue_enter(queue, &held.turn);
    flag_wait(&held.started, 1);
    send_zeros(fix, &large, &heavy, STI_CODEC_ZSTD, 1, STI_BATCH_SMALL_MAX);
    assert_int_equal(broker_list_offsets(fix->self, &search, NULL), STI_OK);

    wait_for_waiters(queue, 2);
    send_rows(fix, &small, &second, STI_CODEC_ZSTD, 1);
    produce_fini(&small);
    struct sti_list_offsets_row late = row_of_time(INT64_MAX), *late_rows[] = {&late};
    struct sti_list_offsets quick = search_of(&other, late_rows, &found);
    assert_int_equal(broker_list_offsets(fix->self, &quick, NULL), STI_OK);

    flag_wait(&found, 1);
    fair_queue_leave(queue, held.turn.client_key);
    produce_fini(&large);
    flag_wait(&found, 2);
    assert_int_equal(small.rows[0].base_offset, 1);
    assert_int_equal(large.rows[0].base_offset, 2);
    assert_int_equal(row.status, STI_OK);
    assert_int_equal(row.offset, 0);
}

/* A search that waits for its turn at a large batch. */
struct waiting_search {
    struct fair_queue *turns;
    struct sti_request request;
    struct busy held;
    struct flag found;
    struct sti_list_offsets_row row, *rows[1];
    struct sti_list_offsets call;
};

static struct waiting_search *search_behind_a_turn(struct fixture *fix)
{
    static struct produce_call large;
    static struct waiting_search s;

    s = (struct waiting_search){.turns = &((struct broker *)fix->self)->fair_queues.large,
                                .request = from("User:heavy", 1),
                                .row = row_of_time(1),
                                .rows = {&s.row},
                                .call = search_of(&s.request, s.rows, &s.found)};
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    send_zeros(fix, &large, &s.request, STI_CODEC_ZSTD, 1, STI_BATCH_SMALL_MAX);
    produce_fini(&large);
    s.held.turn = (struct fair_task){.task.run = on_busy, .client_key = client_key_of(&s.request)};
    fair_queue_enter(s.turns, &s.held.turn);
    flag_wait(&s.held.started, 1);
    assert_int_equal(broker_list_offsets(fix->self, &s.call, NULL), STI_OK);

    wait_for_waiters(s.turns, 1);
    return &s;
}

/* Give the search its turn, and return its result. */
static int search_status(struct waiting_search *s)
{
    assert_int_equal(flag_get(&s->found), 0);
    fair_queue_leave(s->turns, s->held.turn.client_key);
    flag_wait(&s->found, 1);
    return s->row.status;
}

static void test_a_waiting_search_does_not_keep_its_log_open(void **state)
{
    struct fixture *fix = *state;
    struct waiting_search *s = search_behind_a_turn(fix);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    fake_storage_wait(fix->fs, &fix->fs->removes, 1);
    assert_int_equal(search_status(s), STI_E_UNAVAILABLE);
}

static void test_a_search_that_was_cancelled_while_it_waited_reads_nothing(void **state)
{
    struct waiting_search *s = search_behind_a_turn(*state);
    __atomic_store_n(&s->request.cancelled, 1, __ATOMIC_RELAXED);
    assert_int_equal(search_status(s), STI_E_CANCELLED);
}

static void test_a_request_without_a_deadline_does_not_wait_forever(void **state)
{
    struct fixture *fix = *state;
    struct fair_queue *turns = &((struct broker *)fix->self)->fair_queues.cpu;
    struct sti_request r = from("User:heavy", 1);
    struct busy held = {.turn = {.task.run = on_busy, .client_key = client_key_of(&r)}};
    struct produce_call p;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    r.flags = STI_REQUEST_DELAY;
    fix->conf.requests.produce_timeout_ms = 1;
    turns->per_client_max = 1;
    fair_queue_enter(turns, &held.turn);
    flag_wait(&held.started, 1);
    send_rows(fix, &p, &r, STI_CODEC_ZSTD, 1);
    (void)usleep(202000); /* the limit of check_queue_time */
    fair_queue_leave(turns, held.turn.client_key);
    produce_fini(&p);
    assert_int_equal(p.rows[0].status, STI_E_TIMED_OUT);
    assert_non_null(strstr(p.rows[0].err.msg, "(broker.produce_timeout_ms = 1)"));
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, fix_setup, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(a_busy_client_delays_only_its_connection),
        TEST(a_request_has_a_limit),
        TEST(only_large_batches_wait_for_the_single_slot),
        TEST(a_waiting_search_does_not_keep_its_log_open),
        TEST(a_search_that_was_cancelled_while_it_waited_reads_nothing),
        TEST(a_request_without_a_deadline_does_not_wait_forever)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
