/* test_fetch.c -- fetch requests: immediate responses, waiting, limits and cancellation. */
#include <stdlib.h>
#include <string.h>

#include "broker/requests/fetch.h"
#include "fixture.h"
#include "lib/limits/resource_pool.h"

static struct fixture *with_topic(void **state, int32_t partitions)
{
    struct fixture *fix = *state;
    assert_int_equal(fix_create(fix, "t", partitions, NULL, NULL), STI_OK);
    return fix;
}

/* First offset of the batch in a slice. */
static int64_t slice_base(const struct sti_slice *slice)
{
    struct sti_batch_header header;
    assert_int_equal(sti_batch_header_decode(slice->data, slice->len, &header, NULL), STI_OK);
    return header.base_offset;
}

static void test_at_once(void **state)
{
    struct fixture *fix = with_topic(state, 1);
    struct fetch_call f;

    fix_produce(fix, "t", 0, 3);
    fix_produce(fix, "t", 0, 2);
    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 1);
    fetch_send(fix, &f);
    assert_int_equal(flag_get(&f.done), 1); /* on this very thread */
    assert_int_equal(f.rows[0].status, STI_OK);
    assert_int_equal(f.rows[0].slice_count, 2);
    assert_int_equal(slice_base(&f.rows[0].slices[0]), 0); /* the batch that contains 1 */
    assert_int_equal(f.rows[0].high_watermark, 5);
    assert_int_equal(f.rows[0].last_stable, 5);
    assert_int_equal(f.rows[0].log_start, 0);
    assert_int_equal(f.rows[0].current_leader_epoch, 0);
    assert_int_equal(f.rows[0].bytes, f.rows[0].slices[0].len + f.rows[0].slices[1].len);
    assert_int_equal(f.rows[0].next_offset, 5);
    assert_int_equal(f.rows[0].next_last_epoch, 0);

    fetch_fini(&f);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->reads_no_wait), 1);
    fetch_init(&f, 0); /* at the end, and not willing to wait */
    fetch_add(&f, "t", 0, 5);
    fetch_send(fix, &f);
    assert_int_equal(f.rows[0].status, STI_OK);
    assert_int_equal(f.rows[0].bytes, 0);
    assert_int_equal(f.rows[0].next_offset, 5);
    assert_int_equal(f.rows[0].next_last_epoch, -1);

    fetch_fini(&f);
}

static void test_woken(void **state)
{
    struct fixture *fix = with_topic(state, 2);
    struct fetch_call f;

    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    fetch_add(&f, "t", 1, 0);
    fetch_send(fix, &f);
    assert_int_equal(flag_get(&f.done), 0);

    fix_wait_delayed(fix, 1);
    fix_produce(fix, "t", 1, 4);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].bytes, 0);
    assert_int_equal(f.rows[1].slice_count, 1);
    assert_int_equal(f.rows[1].high_watermark, 4);

    fetch_fini(&f);
    assert_int_equal(test_host_metric(fix->th, "streamit_fetch_parked", NULL), 0);
}

/* However many wait, news wakes only the fetches that it concerns. */
static void test_only_those_concerned_wake(void **state)
{
    enum { OTHERS = 2000 };
    struct fixture *fix = with_topic(state, 3);
    struct fetch_call *others = calloc(OTHERS, sizeof *others), f;
    assert_non_null(others);

    for (int i = 0; i < OTHERS; i++) {
        fetch_init(&others[i], 60000);
        fetch_add(&others[i], "t", 1 + i % 2, 0);
        fetch_send(fix, &others[i]);
    }

    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    fix_wait_delayed(fix, OTHERS + 1);
    fix_wait_metric(fix, "streamit_requests_waiting", OTHERS + 1);

    unsigned reads = fake_storage_get(fix->fs, &fix->fs->reads);
    fix_produce(fix, "t", 0, 1);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].slice_count, 1);

    fetch_fini(&f);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->reads), reads + 1);
    assert_int_equal(test_host_metric(fix->th, "streamit_fetch_parked", NULL), OTHERS);

    for (int i = 0; i < OTHERS; i++) {
        assert_int_equal(flag_get(&others[i].done), 0);
        fix->vt->fetch_cancel(fix->self, &others[i].call);
        fetch_fini(&others[i]);
    }

    fix_wait_metric(fix, "streamit_requests_waiting", 0);
    assert_int_equal(test_host_metric(fix->th, "streamit_requests_expired_total", NULL), 0);
    free(others);
}

static void test_time_is_up(void **state)
{
    struct fixture *fix = with_topic(state, 1);
    struct fetch_call f;

    fetch_init(&f, 1);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].status, STI_OK);
    assert_int_equal(f.rows[0].bytes, 0);

    fetch_fini(&f);
    fix->conf.requests.fetch_wait_max_ms = 1; /* the node's limit holds too */
    fetch_init(&f, 4000000000u);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    fetch_fini(&f);
}

static void test_min_bytes(void **state)
{
    struct fixture *fix = with_topic(state, 1);
    struct fetch_call f;

    fix_produce(fix, "t", 0, 1);
    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    f.call.min_bytes = 150; /* a batch of one record has some 80 */
    fetch_send(fix, &f);
    fix_wait_delayed(fix, 1);
    assert_int_equal(flag_get(&f.done), 0);

    fix_produce(fix, "t", 0, 1);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].slice_count, 2);

    fetch_fini(&f);

    /* More than max_bytes can never come: no reason to wait. */
    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    f.call.min_bytes = 1000;
    f.call.max_bytes = 10;
    fetch_send(fix, &f);
    assert_int_equal(flag_get(&f.done), 1);
    assert_int_equal(f.rows[0].slice_count, 1);

    fetch_fini(&f);
}

/* What comes is counted, over all partitions; nothing is read again until it is enough. */
static void test_min_bytes_are_counted(void **state)
{
    enum { OTHERS = 3, ROUNDS = 10 };
    struct fixture *fix = with_topic(state, 3);
    struct fetch_call f, others[OTHERS];
    fix_produce(fix, "t", 0, 1);

    struct sti_partition_info info = fix_partition(fix, "t", 0);
    uint64_t len = info.bytes; /* of one batch */
    assert_true(len > 0);

    for (int i = 0; i < OTHERS; i++) {
        fetch_init(&others[i], 60000);
        fetch_add(&others[i], "t", 0, 1);
        fetch_add(&others[i], "t", 1, 0);
        others[i].call.min_bytes = 1 << 20;
        fetch_send(fix, &others[i]);
    }

    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    fetch_add(&f, "t", 1, 0);
    f.call.min_bytes = (uint32_t)(len * (2 * ROUNDS + 1));
    fetch_send(fix, &f);
    fix_wait_delayed(fix, OTHERS + 1);

    unsigned reads = fake_storage_get(fix->fs, &fix->fs->reads);
    for (int i = 0; i < ROUNDS; i++) {
        assert_int_equal(flag_get(&f.done), 0);
        assert_int_equal(fake_storage_get(fix->fs, &fix->fs->reads), reads);
        fix_produce(fix, "t", 0, 1);
        fix_produce(fix, "t", 2, 1); /* does not count */
        fix_produce(fix, "t", 1, 1);
    }

    fetch_wait(&f);
    assert_int_equal(f.rows[0].next_offset, ROUNDS + 1);
    assert_int_equal(f.rows[1].next_offset, ROUNDS);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->reads), reads + 2);

    fetch_fini(&f);
    for (int i = 0; i < OTHERS; i++) {
        assert_int_equal(flag_get(&others[i].done), 0);
        fix->vt->fetch_cancel(fix->self, &others[i].call);
        fetch_fini(&others[i]);
    }
}

/* With a watermark that moves between two appends too: the last move counts all of them. */
static void test_min_bytes_behind_a_watermark(void **state)
{
    struct fixture *fix = with_topic(state, 1);
    struct fetch_call f;

    fix_produce(fix, "t", 0, 1);
    uint32_t len = (uint32_t)fix_partition(fix, "t", 0).bytes;
    FAKE_SET(fix->fr, hold, true);
    fix_produce(fix, "t", 0, 1);
    fix_produce(fix, "t", 0, 1);
    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    f.call.min_bytes = 3 * len;
    fetch_send(fix, &f);
    fix_wait_delayed(fix, 1);
    assert_int_equal(flag_get(&f.done), 0);

    fake_replication_release(fix->fr);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].next_offset, 3);

    fetch_fini(&f);
}

/* There is more than a row may return: to wait would bring nothing. */
static void test_more_than_fits(void **state)
{
    struct fixture *fix = with_topic(state, 2);
    struct fetch_call f;

    fix_produce(fix, "t", 0, 1);
    fix_produce(fix, "t", 0, 1);
    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    fetch_add(&f, "t", 1, 0);
    f.rows[0].max_bytes = 1;
    f.call.min_bytes = 1 << 20;
    fetch_send(fix, &f);
    assert_int_equal(flag_get(&f.done), 1);
    assert_int_equal(f.rows[0].slice_count, 1);
    assert_int_equal(f.rows[0].next_offset, 1);

    fetch_fini(&f);
}

static void nothing_more(struct sti_fetch *call)
{
    (void)call;
}

/* However many there are: the clients of Kafka do not take a partition twice either. */
static void test_a_partition_twice(void **state)
{
    enum { MANY = 1000 };
    struct fixture *fix = with_topic(state, MANY);
    struct sti_fetch_row *rows = calloc(MANY, sizeof *rows);
    struct sti_fetch_row **row_ptrs = (struct sti_fetch_row **)calloc(MANY, sizeof(*row_ptrs));
    struct fetch_call f;
    assert_non_null(rows);
    assert_non_null(row_ptrs);

    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 0);

    for (int32_t i = 0; i < MANY; i++) {
        rows[i] = f.rows[0];
        rows[i].partition = i;
        row_ptrs[i] = &rows[i];
    }

    f.call.rows = row_ptrs;
    f.call.done = nothing_more;

    for (uint32_t count = 2; count <= MANY; count += count < 40 ? 1 : 160) {
        f.call.row_count = count;
        for (int32_t of = 0; of <= 1; of++) {
            rows[count - 1].partition = of == 0 ? (int32_t)(count - 2) : (int32_t)(count - 1);
            int rc = fix->vt->fetch(fix->self, &f.call, &f.err);
            assert_int_equal(rc, of == 0 ? STI_E_INVALID_ARGUMENT : STI_OK);
            assert_true(of == 1 || strstr(f.err.msg, "twice") != NULL);
        }
    }

    assert_int_equal(test_host_metric(fix->th, "streamit_fetch_partitions_in_flight", NULL), 0);
    free((void *)row_ptrs);
    free(rows);
}

static void big(struct fixture *fix, int32_t partition)
{
    struct produce_call p;
    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", partition, 1, 1000, 0);
    produce_send(fix, &p);
    produce_fini(&p);
}

static void test_limits(void **state)
{
    struct fixture *fix = with_topic(state, 3);
    struct fetch_call f;

    for (int32_t i = 0; i < 3; i++) {
        big(fix, i);
        big(fix, i);
    }

    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 0);
    fetch_add(&f, "t", 1, 0);
    fetch_add(&f, "t", 2, 0);
    f.rows[0].max_bytes = 10; /* of the row: its first batch comes whole */
    f.call.max_bytes = 2500;
    fetch_send(fix, &f);
    assert_int_equal(f.rows[0].slice_count, 1);
    assert_int_equal(f.rows[1].slice_count, 1);
    assert_int_equal(f.rows[2].slice_count, 0); /* would pass the call's limit */
    assert_int_equal(f.rows[2].status, STI_OK);
    assert_int_equal(f.rows[2].high_watermark, 2);

    fetch_fini(&f);
    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 0);
    fetch_add(&f, "t", 1, 0);
    f.call.max_bytes = 1;
    fetch_send(fix, &f);
    assert_int_equal(f.rows[0].slice_count, 1);
    assert_int_equal(f.rows[1].slice_count, 0);

    fetch_fini(&f);
    fix->conf.requests.fetch_bytes_max = 1500; /* the node's limit */
    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 0);
    fetch_add(&f, "t", 1, 0);
    fetch_send(fix, &f);
    assert_int_equal(f.rows[0].slice_count + f.rows[1].slice_count, 1);

    fetch_fini(&f);
}

static void test_watermark_bounds(void **state)
{
    struct fixture *fix = with_topic(state, 1);
    struct fetch_call f;

    fix_produce(fix, "t", 0, 2);
    FAKE_SET(fix->fr, hold, true);
    fix_produce(fix, "t", 0, 3); /* written, not safe */
    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    assert_int_equal(f.rows[0].slice_count, 1);
    assert_int_equal(f.rows[0].high_watermark, 2);

    fetch_fini(&f);
    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 4); /* between watermark and end: legal, and waits */
    fetch_send(fix, &f);
    fix_wait_delayed(fix, 1);
    fake_replication_release(fix->fr);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].slice_count, 1);
    assert_int_equal(f.rows[0].high_watermark, 5);

    fetch_fini(&f);
}

static void test_refusals(void **state)
{
    struct fixture *fix = with_topic(state, 4);
    struct fetch_call f;

    for (int32_t i = 0; i < 4; i++) {
        fix_produce(fix, "t", i, 2);
    }

    fetch_init(&f, 60000);
    assert_int_equal(fix->vt->fetch(fix->self, &f.call, &f.err), STI_E_INVALID_ARGUMENT);
    assert_string_equal(f.err.msg, "fetch: no partitions");

    fetch_add(&f, "t", 0, 3);
    fetch_add(&f, "t", 1, -1);
    fetch_add(&f, "nope", 0, 0);
    fetch_add(&f, "t", 4, 0);
    fetch_add(&f, "t", 2, 0);
    f.rows[4].leader_epoch = 1;
    fetch_add(&f, "t", 0, 0);
    f.rows[5].topic_id[0] = 1;
    fetch_add(&f, "t", 3, 0);
    f.rows[6].leader_epoch = 0;
    fetch_send(fix, &f); /* an error answers at once, and the sound row has its data */
    assert_int_equal(flag_get(&f.done), 1);
    assert_int_equal(f.rows[0].status, STI_E_OFFSET_OUT_OF_RANGE);
    assert_string_equal(f.rows[0].err.msg,
                        "t-0: offset 3 is outside the log, which starts at 0 and ends at 2");
    assert_int_equal(f.rows[0].high_watermark, 2);
    assert_int_equal(f.rows[0].log_start, 0);
    assert_int_equal(f.rows[1].status, STI_E_OFFSET_OUT_OF_RANGE);
    assert_int_equal(f.rows[2].status, STI_E_UNKNOWN_TOPIC);
    assert_int_equal(f.rows[3].status, STI_E_UNKNOWN_PARTITION);
    assert_int_equal(f.rows[4].status, STI_E_UNKNOWN_EPOCH);
    assert_string_equal(f.rows[4].err.msg,
                        "t-2: the request has leader epoch 1, the current one is 0");
    assert_int_equal(f.rows[5].status, STI_E_UNKNOWN_TOPIC);
    assert_int_equal(f.rows[6].status, STI_OK);
    assert_int_equal(f.rows[6].slice_count, 1);

    fetch_fini(&f);
}

static void test_storage_errors(void **state)
{
    static const int codes[] = {STI_E_DATA_LOSS, STI_E_IO, STI_E_RESOURCE_EXHAUSTED};
    struct fixture *fix = with_topic(state, 1);
    struct fetch_call f;

    fix_produce(fix, "t", 0, 2);
    for (int i = 0; i < 3; i++) {
        FAKE_SET(fix->fs, read_status, codes[i]);
        fetch_init(&f, 60000);
        fetch_add(&f, "t", 0, 0);
        fetch_send(fix, &f);
        assert_int_equal(f.rows[0].status, codes[i]);
        assert_non_null(strstr(f.rows[0].err.msg, "t-0: offset 0: "));
        fetch_fini(&f);
    }

    FAKE_SET(fix->fs, read_status, STI_E_OFFSET_OUT_OF_RANGE); /* trimmed a moment ago */
    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    assert_int_equal(f.rows[0].status, STI_E_OFFSET_OUT_OF_RANGE);

    fetch_fini(&f);
}

/* Storage has moved the log start, but the broker has not seen that yet. Both the fetch error and
 * list offsets must report the new start. */
static void test_beside_a_trim(void **state)
{
    struct fixture *fix = with_topic(state, 1);
    struct fetch_call f;

    fix_produce(fix, "t", 0, 2);
    fix_produce(fix, "t", 0, 2);
    fake_storage_move_start(fix->fs, "t", 0, 2);
    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].status, STI_E_OFFSET_OUT_OF_RANGE);
    assert_string_equal(f.rows[0].err.msg,
                        "t-0: offset 0 is outside the log, which starts at 2 and ends at 4");
    assert_int_equal(f.rows[0].log_start, 2);
    assert_int_equal(fix_partition(fix, "t", 0).log_start, 2);

    fetch_fini(&f);
}

/* What would wait is read on the executor, and only that once. */
static void test_would_block(void **state)
{
    struct fixture *fix = with_topic(state, 2);
    struct fetch_call f;

    fix_produce(fix, "t", 0, 2);
    fix_produce(fix, "t", 1, 2);
    FAKE_SET(fix->fs, would_block, 1);
    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    fetch_add(&f, "t", 1, 0);
    fetch_send(fix, &f);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].slice_count, 1);
    assert_int_equal(f.rows[1].slice_count, 1);

    fetch_fini(&f);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->reads), 3);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->reads_no_wait), 1);
}

static void test_slow_read(void **state)
{
    struct fixture *fix = with_topic(state, 2);
    struct fetch_call f;

    fix_produce(fix, "t", 0, 2);
    fix_produce(fix, "t", 1, 2);
    FAKE_SET(fix->fs, hold_reads, true);
    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    fetch_add(&f, "t", 1, 0);
    fetch_send(fix, &f);
    assert_int_equal(flag_get(&f.done), 0);
    assert_int_equal(fake_storage_release_reads(fix->fs), 1);

    fetch_wait(&f);
    assert_int_equal(f.rows[0].slice_count + f.rows[1].slice_count, 2);
    fetch_fini(&f);
}

/* ---- giving up
 * ----------------------------------------------------------------------------------- */

static void test_cancel_delayed(void **state)
{
    struct fixture *fix = with_topic(state, 1);
    struct fetch_call f;

    fix_produce(fix, "t", 0, 1);
    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    f.call.min_bytes = 1 << 20;
    fetch_send(fix, &f);
    fix_wait_delayed(fix, 1);

    unsigned reads = fake_storage_get(fix->fs, &fix->fs->reads);
    fix->vt->fetch_cancel(fix->self, &f.call);
    fetch_wait(&f);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->reads), reads);
    assert_int_equal(f.rows[0].status, STI_E_CANCELLED);
    assert_string_equal(f.rows[0].err.msg, "fetch: the client has disconnected");

    fetch_fini(&f);
}

static void test_cancel_while_reading(void **state)
{
    struct fixture *fix = with_topic(state, 1);
    struct fetch_call f;

    fix_produce(fix, "t", 0, 2);
    FAKE_SET(fix->fs, hold_reads, true);
    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    fix->vt->fetch_cancel(fix->self, &f.call);
    assert_int_equal(flag_get(&f.done), 0);

    fake_storage_release_reads(fix->fs);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].status, STI_E_CANCELLED);
    assert_int_equal(f.rows[0].slice_count, 0); /* what was read has been released */

    fetch_fini(&f);
}

static void test_drain_wakes(void **state)
{
    struct fixture *fix = with_topic(state, 1);
    struct fetch_call f;

    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    fix_wait_delayed(fix, 1);
    assert_int_equal(sti_broker_plugin.life->drain(fix->self, 1000, &f.err), STI_OK);

    fetch_wait(&f);
    assert_int_equal(f.rows[0].status, STI_OK);
    assert_int_equal(f.rows[0].bytes, 0);

    fetch_fini(&f);
    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    assert_int_equal(fix->vt->fetch(fix->self, &f.call, &f.err), STI_E_UNAVAILABLE);
}

static void test_many_wait(void **state)
{
    enum { MANY = 100 };
    struct fixture *fix = with_topic(state, 2);
    struct fetch_call *f = calloc(MANY, sizeof *f);
    assert_non_null(f);

    for (int i = 0; i < MANY; i++) {
        fetch_init(&f[i], 60000);
        fetch_add(&f[i], "t", 0, 0);
        if (i % 2 == 0) {
            fetch_add(&f[i], "t", 1, 0);
        }
        f[i].call.min_bytes = i % 4 == 0 ? 150 : 1; /* a quarter wants more than one batch */
        fetch_send(fix, &f[i]);
    }

    fix_wait_delayed(fix, MANY);
    fix_produce(fix, "t", 0, 1);
    fix_wait_delayed(fix, MANY / 4);
    fix_produce(fix, "t", 1, 1);

    for (int i = 0; i < MANY; i++) {
        fetch_fini(&f[i]);
    }
    free(f);
}

static void do_nothing(struct sti_task *task)
{
    (void)task;
}

/* Occupy all turns of the client of fetch_init, or give them back. */
static void turns_hold_of(struct fair_queue *turns, bool hold)
{
    static struct fair_task held[FAIR_SLOTS_MAX];

    for (uint32_t i = 0; i < turns->per_client_max; i++) {
        if (hold) {
            held[i] = (struct fair_task){.task.run = do_nothing, .client_key = client_key_of(NULL)};
            fair_queue_enter(turns, &held[i]);
        } else {
            fair_queue_leave(turns, client_key_of(NULL));
        }
    }
}

static void turns_hold(struct fixture *fix, bool hold)
{
    turns_hold_of(&((struct broker *)fix->self)->fair_queues.cpu, hold);
}

/* Send fetches for partition 0 of "t", and wait until they are delayed. */
static struct fetch_call *delay_many(struct fixture *fix, int count)
{
    struct fetch_call *f = calloc((size_t)count, sizeof *f);

    assert_non_null(f);
    for (int i = 0; i < count; i++) {
        fetch_init(&f[i], 300000);
        fetch_add(&f[i], "t", 0, 0);
        fetch_send(fix, &f[i]);
    }

    fix_wait_delayed(fix, (uint64_t)count);
    return f;
}

static void finish_many(struct fetch_call *f, int count, uint32_t slices)
{
    for (int i = 0; i < count; i++) {
        fetch_wait(&f[i]);
        assert_int_equal(f[i].rows[0].slice_count, slices);
        fetch_fini(&f[i]);
    }
    free(f);
}

static const struct sti_request bob = {.struct_size = sizeof bob,
                                       .principal = "User:bob",
                                       .client_id = "",
                                       .peer = "",
                                       .listener = "",
                                       .trace_id = ""};

static void test_reads_from_disk_take_turns(void **state)
{
    struct fixture *fix = with_topic(state, 1);
    struct fair_queue *reading = &((struct broker *)fix->self)->fair_queues.reads;
    struct fetch_call f[2];

    fix_produce(fix, "t", 0, 1);
    turns_hold_of(reading, true);

    for (int i = 0; i < 2; i++) {
        FAKE_SET(fix->fs, would_block, 1);
        fetch_init(&f[i], 0);
        f[i].call.request = i == 0 ? NULL : &bob;
        fetch_add(&f[i], "t", 0, 0);
        fetch_send(fix, &f[i]);
    }

    fetch_wait(&f[1]);
    test_host_settle(fix->th, NULL);
    unsigned done = flag_get(&f[0].done);
    turns_hold_of(reading, false);

    for (int i = 0; i < 2; i++) {
        fetch_wait(&f[i]);
        assert_int_equal(f[i].rows[0].slice_count, 1);
        fetch_fini(&f[i]);
    }

    assert_int_equal(done, 0);
}

/* The fake's slices have no file, so they are copies if it claims to have files. */
static void test_copies_of_storage_have_a_share(void **state)
{
    struct fixture *fix = *state;
    struct fetch_call f[4];

    fix->conf.requests.fetch_copy_bytes_max = fix_total_for(fix, 130000);
    fix_stop(fix);
    fix->fs->vtable.iface.caps |= STI_STORAGE_FILES;
    fix_start(fix);
    (void)with_topic(state, 3);

    for (int32_t i = 0; i < 3; i++) {
        struct produce_call p;
        produce_init(&p, STI_ACKS_LEADER);
        produce_add(&p, "t", i, 1, 40000, 0);
        produce_send(fix, &p);
        produce_wait(&p);
        produce_fini(&p);
    }

    for (int i = 0; i < 4; i++) {
        fetch_init(&f[i], 0);
        f[i].call.request = i == 3 ? &bob : NULL;
        for (int32_t partition = 0; partition < 3; partition++) {
            fetch_add(&f[i], "t", partition, 0);
        }
        fetch_send(fix, &f[i]);
        fetch_wait(&f[i]);
    }

    assert_true(f[0].rows[1].slice_count == 1 && f[0].rows[2].slice_count == 0);
    assert_int_equal(f[0].rows[2].status, STI_OK); /* the response only ends early */
    assert_true(f[1].rows[0].slice_count == 1 && f[1].rows[1].slice_count == 0);
    assert_int_equal(f[2].rows[0].status, STI_E_THROTTLED);
    assert_int_equal(f[3].rows[1].slice_count, 1);

    for (int i = 0; i < 4; i++) {
        fetch_fini(&f[i]);
    }
    assert_int_equal(atomic_load(&((struct broker *)fix->self)->requests->copies.used), 0);
}

static void test_a_woken_fetch_waits_for_the_disk_in_a_turn(void **state)
{
    struct fixture *fix = with_topic(state, 1);
    struct fair_queue *reading = &((struct broker *)fix->self)->fair_queues.reads;
    struct fetch_call *f = delay_many(fix, 2);

    turns_hold_of(reading, true);
    FAKE_SET(fix->fs, would_block, 2);
    fix_produce(fix, "t", 0, 1);
    test_host_settle(fix->th, NULL);

    unsigned done = flag_get(&f[0].done) + flag_get(&f[1].done);
    turns_hold_of(reading, false);
    finish_many(f, 2, 1);
    assert_int_equal(done, 0);
}

static void test_reading_the_same_records_again_takes_turns(void **state)
{
    struct fixture *fix = with_topic(state, 1);
    struct fetch_call f[2];

    fix_produce(fix, "t", 0, 1);
    for (int i = 0; i < 2; i++) {
        fetch_init(&f[i], 300000);
        fetch_add(&f[i], "t", 0, 0);
        f[i].call.min_bytes = 150; /* a batch of one record has some 80 */
        fetch_send(fix, &f[i]);
    }

    fix_wait_delayed(fix, 2);
    turns_hold(fix, true);
    fix_produce(fix, "t", 0, 1);
    test_host_settle(fix->th, NULL);

    unsigned done = flag_get(&f[0].done) + flag_get(&f[1].done);
    turns_hold(fix, false);

    for (int i = 0; i < 2; i++) {
        fetch_wait(&f[i]);
        assert_int_equal(f[i].rows[0].slice_count, 2);
        fetch_fini(&f[i]);
    }

    assert_true(done <= 1); /* the appending thread may serve one */
}

static void test_a_client_with_many_fetches_takes_turns(void **state)
{
    enum { MANY = BROKER_FETCH_PARTITIONS_FREE + 1 };
    struct fixture *fix = with_topic(state, 2);
    struct fetch_call own, twice, other;
    fix_produce(fix, "t", 1, 1);
    turns_hold(fix, true);

    struct fetch_call *many = delay_many(fix, MANY); /* these need no turn */
    fetch_init(&own, 0);
    fetch_add(&own, "t", 1, 0);
    fetch_send(fix, &own);
    fetch_init(&twice, 300000);
    fetch_add(&twice, "t", 1, 0);
    fetch_add(&twice, "t", 1, 0);
    fetch_send(fix, &twice);
    fetch_init(&other, 0);
    other.call.request = &bob;
    fetch_add(&other, "t", 1, 0);
    fetch_send(fix, &other);

    unsigned own_done = flag_get(&own.done), other_done = flag_get(&other.done);
    turns_hold(fix, false);
    fix_produce(fix, "t", 0, 1);
    finish_many(many, MANY, 1);
    fetch_wait(&own);
    assert_int_equal(own.rows[0].slice_count, 1);

    fetch_wait(&twice);
    assert_int_equal(twice.rows[0].status, STI_E_INVALID_ARGUMENT);
    fetch_fini(&twice);
    fetch_fini(&own);
    fetch_fini(&other);
    assert_int_equal(own_done, 0);
    assert_int_equal(other_done, 1);
}

enum { LONG_LIST = 3 * BROKER_FETCH_CHECKS_MAX + 1 };

/* Append while no turn is free, so that only the first rows of a long list are checked. */
static struct fetch_call *leave_unchecked(struct fixture *fix)
{
    struct fetch_call *f = delay_many(fix, LONG_LIST);

    turns_hold(fix, true);
    fix_produce(fix, "t", 0, 1);
    fix_wait_delayed(fix, LONG_LIST - BROKER_FETCH_CHECKS_MAX);
    assert_int_equal(flag_get(&f[0].done), 0);
    return f;
}

static void test_a_long_list_is_checked_in_turns(void **state)
{
    struct fixture *fix = with_topic(state, 1);
    struct fetch_call *f = leave_unchecked(fix);
    turns_hold(fix, false);
    finish_many(f, LONG_LIST, 1);
    assert_int_equal(test_host_metric(fix->th, "streamit_fetch_parked", NULL), 0);
}

static void test_drain_wakes_unchecked_rows(void **state)
{
    struct fixture *fix = with_topic(state, 1);
    struct fetch_call *f = leave_unchecked(fix);
    assert_int_equal(sti_broker_plugin.life->drain(fix->self, 1000, NULL), STI_OK);
    finish_many(f, LONG_LIST, 1);
    turns_hold(fix, false);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, fix_setup, fix_teardown)

/* Of batches without records, only one at the end of the log stays, and it loses its codec. */
static void test_only_empty_batches(void **state)
{
    uint8_t log[2][STI_BATCH_HEADER_LEN];
    struct sti_batch_header header;
    const struct fixture *fix = *state;
    struct sti_fetch call = {.request = NULL};
    struct broker_fetch f = {.broker = fix->self, .call = &call};
    struct broker_partition part = {.broker = fix->self};
    struct broker_fetch_partition partition = {.fetch = &f, .part = &part};

    sti_batch_gap(log[0], 0, 4, 1);
    sti_batch_gap(log[1], 5, 9, 2);
    log[1][22] |= STI_CODEC_GZIP;

    for (int64_t end = 10; end <= 11; end++) {
        struct sti_slice slices[] = {sti_slice_borrow(log[0], sizeof log[0]),
                                     sti_slice_borrow(log[1], sizeof log[1])};
        f.read = (struct sti_storage_read){.slices = slices,
                                           .slice_count = 2,
                                           .bytes = sizeof log,
                                           .next_offset = 10,
                                           .end_offset = end};
        assert_int_equal(broker_fetch_drop_empty(&partition, end == 10, NULL), STI_OK);
        assert_int_equal(f.read.slice_count, end == 10 ? 1 : 0);
        assert_int_equal(atomic_load(&f.broker->requests->copies.used), f.read.bytes);

        if (f.read.slice_count > 0) {
            assert_int_equal(sti_batch_check(slices, 1, STI_CHECK_CRC, f.read.bytes, &header, NULL),
                             STI_OK);
            assert_int_equal(header.attributes, 0);
            assert_int_equal(sti_batch_last_offset(&header), 9);
            sti_slice_release(&slices[0]);
        }
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(at_once),
        TEST(woken),
        TEST(only_those_concerned_wake),
        TEST(time_is_up),
        TEST(min_bytes),
        TEST(min_bytes_are_counted),
        TEST(min_bytes_behind_a_watermark),
        TEST(more_than_fits),
        TEST(a_partition_twice),
        TEST(limits),
        TEST(refusals),
        TEST(storage_errors),
        TEST(watermark_bounds),
        TEST(beside_a_trim),
        TEST(would_block),
        TEST(slow_read),
        TEST(cancel_delayed),
        TEST(cancel_while_reading),
        TEST(drain_wakes),
        TEST(many_wait),
        TEST(reads_from_disk_take_turns),
        TEST(copies_of_storage_have_a_share),
        TEST(a_woken_fetch_waits_for_the_disk_in_a_turn),
        TEST(reading_the_same_records_again_takes_turns),
        TEST(a_client_with_many_fetches_takes_turns),
        TEST(a_long_list_is_checked_in_turns),
        TEST(drain_wakes_unchecked_rows),
        TEST(only_empty_batches),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
