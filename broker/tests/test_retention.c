/* test_retention.c -- retention by size and by age, clock jumps, and the resulting log start. */
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "fixture.h"

/* Two batches a segment, looked at every ten milliseconds. */
static int setup_retention(void **state)
{
    struct fixture *fix = fix_new();
    FAKE_SET(fix->fs, segment_batches, 2);
    fix->conf.partitions.retention_check_interval_ms = 10;
    fix->conf.defaults.retention_ms = -1;
    fix_start(fix);
    *state = fix;
    return 0;
}

static void produce_at(struct fixture *fix, int64_t timestamp_ms)
{
    struct produce_call p;
    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 1, 1000, timestamp_ms);
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_OK);
    produce_fini(&p);
}

struct offsets_call {
    struct sti_list_offsets call;
    struct sti_list_offsets_row rows[4], *row_ptrs[4];
    struct flag done;
};

static void offsets_done(struct sti_list_offsets *call)
{
    flag_raise(&((struct offsets_call *)call->user)->done);
}

typedef int (*offsets_fn)(void *self, struct sti_list_offsets *call, struct sti_err *err);

static const struct sti_list_offsets_row *offsets_run(struct fixture *fix, offsets_fn fn,
                                                      struct offsets_call *o, const char *topic,
                                                      int32_t partition, int64_t argument)
{
    struct sti_err err;
    *o = (struct offsets_call){
        .call = {.struct_size = sizeof o->call, .row_count = 1, .done = offsets_done}};
    o->rows[0] = (struct sti_list_offsets_row){.struct_size = sizeof o->rows[0],
                                               .partition = partition,
                                               .topic = topic,
                                               .offset = argument,
                                               .timestamp_ms = argument};
    o->row_ptrs[0] = &o->rows[0];
    o->call.rows = o->row_ptrs;
    o->call.user = o;
    assert_int_equal(fn(fix->self, &o->call, &err), STI_OK);
    flag_wait(&o->done, 1);
    return &o->rows[0];
}

static const struct sti_list_offsets_row *offset_of(struct fixture *fix, struct offsets_call *o,
                                                    const char *topic, int32_t partition,
                                                    int64_t timestamp_ms)
{
    return offsets_run(fix, fix->vt->list_offsets, o, topic, partition, timestamp_ms);
}

static void test_by_bytes(void **state)
{
    struct fixture *fix = *state;
    struct offsets_call o;
    struct fetch_call f;
    assert_int_equal(fix_create(fix, "t", 1, "retention.bytes", "3000"), STI_OK);
    for (int i = 0; i < 10; i++) { /* a batch has some 1,070 bytes, a segment two */
        produce_at(fix, 1000 + i);
    }
    fix_wait_metric(fix, "streamit_retention_segments_total", 3);
    const struct sti_list_offsets_row *row = offset_of(fix, &o, "t", 0, STI_OFFSET_EARLIEST);
    assert_int_equal(row->offset, 6); /* dropping one more would leave less than 3,000 */
    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 5);
    fetch_send(fix, &f);
    assert_int_equal(f.rows[0].status, STI_E_OFFSET_OUT_OF_RANGE);
    assert_int_equal(f.rows[0].log_start, 6);
    fetch_fini(&f);
    assert_int_equal(fs_check_dense(fix->fs, "t", 0), 10);
}

static const int64_t HOUR_MS = 3600000;

static void test_by_age(void **state)
{
    struct fixture *fix = *state;
    struct fetch_call f;
    int64_t now = sti_now_ms(&fix->host);
    assert_int_equal(fix_create(fix, "t", 1, "retention.ms", "3600000"), STI_OK);
    produce_at(fix, now - 2 * HOUR_MS);
    produce_at(fix, now - 2 * HOUR_MS);
    produce_at(fix, now - 2 * HOUR_MS);
    produce_at(fix, now); /* the segment's newest record counts */
    produce_at(fix, now - 2 * HOUR_MS);
    fix_wait_metric(fix, "streamit_retention_segments_total", 1);
    fix_settle(fix, "t", 0);
    assert_int_equal(fix_partition(fix, "t", 0).log_start, 2);
    assert_int_equal(fr_partition(fix->fr, "t", 0).role.log_start, 2);
    /* The active segment is deleted too. A consumer at the log end continues there. */
    assert_int_equal(fix_alter(fix, "t", -1, "retention.ms", "0"), STI_OK);
    fix_wait_metric(fix, "streamit_retention_segments_total", 3);
    fix_settle(fix, "t", 0);
    assert_int_equal(fix_partition(fix, "t", 0).log_start, 5);
    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 5);
    fetch_send(fix, &f);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].status, STI_OK);
    fetch_fini(&f);
    /* An empty log is left alone. */
    unsigned trims = fs_get(fix->fs, &fix->fs->trims);
    for (int i = 0; i < 3; i++) {
        brk_retention_check_now(fix->self, NULL);
        fix_settle(fix, "t", 0);
    }
    assert_int_equal(fs_get(fix->fs, &fix->fs->trims), trims);
    produce_at(fix, now + HOUR_MS / 2);
    assert_int_equal(fs_check_dense(fix->fs, "t", 0), 6);
}

/* A damaged log takes no appends, and its records expire even so. */
static void test_damaged(void **state)
{
    struct fixture *fix = *state;
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    produce_at(fix, sti_now_ms(&fix->host) - HOUR_MS);
    fs_damage(fix->fs, "t", 0);
    assert_int_equal(fix_alter(fix, "t", -1, "retention.ms", "1000"), STI_OK);
    fix_wait_metric(fix, "streamit_retention_segments_total", 1);
}

/* Not a full interval after the start. */
static void test_at_start(void **state)
{
    struct fixture *fix = *state;
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    produce_at(fix, sti_now_ms(&fix->host) - 2 * HOUR_MS);
    fix_stop(fix);
    fix->conf.partitions.retention_check_interval_ms = 24 * HOUR_MS;
    fix->conf.defaults.retention_ms = HOUR_MS;
    fix_start(fix);
    fix_wait_metric(fix, "streamit_retention_segments_total", 1);
}

/* ---- clocks */

static _Atomic int64_t ahead_us; /* of the wall clock */
static uint64_t (*plain_clock)(void *ctx, int clock_id);

static uint64_t moved_clock(void *ctx, int clock_id)
{
    uint64_t now = plain_clock(ctx, clock_id);
    return clock_id == STI_CLOCK_REALTIME ? now + (uint64_t)atomic_load(&ahead_us) : now;
}

static void restart_with(struct fixture *fix, int64_t settle_ms)
{
    fix_stop(fix);
    atomic_store(&ahead_us, 0);
    plain_clock = test_host_for(fix->th, "broker")->clock_us;
    fix->host.clock_us = moved_clock;
    fix->conf.partitions.retention_clock_settle_ms = settle_ms;
    fix_start(fix);
}

static void wait_logged(struct fixture *fix, const char *event, unsigned at_least)
{
    const struct timespec moment = {.tv_nsec = 1000000};
    for (int i = 0; i < FIX_PATIENCE_S * 1000 && test_host_logged(fix->th, event) < at_least; i++) {
        nanosleep(&moment, NULL);
    }
    assert_true(test_host_logged(fix->th, event) >= at_least);
}

static void test_clock_jumps(void **state)
{
    struct fixture *fix = *state;
    restart_with(fix, 24 * HOUR_MS);
    assert_int_equal(fix_create(fix, "t", 1, "retention.ms", "3600000"), STI_OK);
    assert_int_equal(fix_create(fix, "large", 1, "retention.bytes", "0"), STI_OK);
    produce_at(fix, sti_now_ms(&fix->host));
    for (int i = 0; i < 5; i++) {
        brk_retention_check_now(fix->self, NULL);
        atomic_store(&ahead_us, i % 2 == 0 ? 8 * 24 * HOUR_MS * 1000 : 0);
        brk_retention_check_now(fix->self, NULL);
        fix_settle(fix, "t", 0);
        wait_logged(fix, "clock_jumped", (unsigned)i + 1);
    }
    assert_int_equal(fs_get(fix->fs, &fix->fs->trims), 0);
    for (int i = 0; i < 3; i++) {
        assert_int_equal(fix_produce(fix, "large", 0, 1), i);
    }
    fix_wait_metric(fix, "streamit_retention_segments_total", 1); /* retention by size continues */
    assert_int_equal(fix_partition(fix, "t", 0).log_start, 0);
    assert_int_equal(test_host_logged(fix->th, "clock_settled"), 0);
}

static void test_clock_settles(void **state)
{
    struct fixture *fix = *state;
    restart_with(fix, 20);
    assert_int_equal(fix_create(fix, "t", 1, "retention.ms", "3600000"), STI_OK);
    produce_at(fix, sti_now_ms(&fix->host));
    atomic_store(&ahead_us, 2 * HOUR_MS * 1000);
    fix_wait_metric(fix, "streamit_retention_segments_total", 1);
    wait_logged(fix, "clock_settled", 1);
    assert_int_equal(test_host_logged(fix->th, "clock_jumped"), 1);
    assert_int_equal(test_host_metric(fix->th, "streamit_clock_jumps_total", NULL), 1);
}

/* Seconds instead of milliseconds: kept from their arrival, and the client is warned of once. */
static void test_early_timestamps(void **state)
{
    struct fixture *fix = *state;
    int64_t now = sti_now_ms(&fix->host);
    FAKE_SET(fix->fs, arrived_ms, now);
    assert_int_equal(fix_create(fix, "t", 1, "retention.ms", "3600000"), STI_OK);
    for (int i = 0; i < 4; i++) {
        produce_at(fix, now / 1000);
    }
    produce_at(fix, -1);
    assert_int_equal(test_host_logged(fix->th, "timestamp_too_early"), 1);
    assert_int_equal(test_host_metric(fix->th, "streamit_produce_timestamps_early_total", NULL), 4);
    brk_retention_check_now(fix->self, NULL);
    fix_settle(fix, "t", 0);
    assert_int_equal(fs_get(fix->fs, &fix->fs->trims), 0);
    FAKE_SET(fix->fs, arrived_ms, now - 2 * HOUR_MS);
    fix_wait_metric(fix, "streamit_retention_segments_total", 3);
    /* Storage before 0.4 does not say when they came. */
    FAKE_SET(fix->fs, arrived_ms, 5);
    produce_at(fix, 5);
    brk_retention_check_now(fix->self, NULL);
    fix_settle(fix, "t", 0);
    assert_int_equal(fix_partition(fix, "t", 0).log_start, 5);
}

/* Nothing above the high watermark goes. */
static void test_watermark_bounds(void **state)
{
    struct fixture *fix = *state;
    FAKE_SET(fix->fr, hold, true);
    assert_int_equal(fix_create(fix, "t", 1, "retention.bytes", "0"), STI_OK);
    for (int i = 0; i < 6; i++) {
        produce_at(fix, 1000);
    }
    fix_settle(fix, "t", 0);
    assert_int_equal(fs_get(fix->fs, &fix->fs->trims), 0);
    fr_release(fix->fr);
    fix_wait_metric(fix, "streamit_retention_segments_total", 2);
    fix_settle(fix, "t", 0);
    assert_int_equal(fix_partition(fix, "t", 0).log_start, 4);
}

static void test_trim_fails(void **state)
{
    struct fixture *fix = *state;
    FAKE_SET(fix->fs, trim_status, STI_E_IO);
    assert_int_equal(fix_create(fix, "t", 1, "retention.bytes", "0"), STI_OK);
    for (int i = 0; i < 4; i++) {
        produce_at(fix, 1000);
    }
    fs_wait(fix->fs, &fix->fs->trims, 1);
    fix_settle(fix, "t", 0);
    assert_true(test_host_logged(fix->th, "retention_failed") > 0);
    assert_int_equal(fix_partition(fix, "t", 0).log_start, 0);
    fix_restart(fix); /* stopping beside a timer that fires is no problem */
}

static void test_offsets(void **state)
{
    struct fixture *fix = *state;
    struct offsets_call o;
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    produce_at(fix, 100);
    produce_at(fix, 200);
    produce_at(fix, 300);
    const struct sti_list_offsets_row *row = offset_of(fix, &o, "t", 0, STI_OFFSET_LATEST);
    assert_int_equal(row->offset, 3);
    assert_int_equal(row->found_ms, -1);
    assert_int_equal(row->leader_epoch, 0);
    row = offset_of(fix, &o, "t", 0, 150);
    assert_int_equal(row->offset, 1);
    assert_int_equal(row->found_ms, 200);
    row = offset_of(fix, &o, "t", 0, 301); /* all are older */
    assert_int_equal(row->status, STI_OK);
    assert_int_equal(row->offset, -1);
    FAKE_SET(fix->fr, hold, true);
    produce_at(fix, 400); /* not yet for consumers */
    row = offset_of(fix, &o, "t", 0, 400);
    assert_int_equal(row->status, STI_OK);
    assert_int_equal(row->offset, -1);
    row = offset_of(fix, &o, "t", 0, -3);
    assert_int_equal(row->status, STI_E_INVALID_ARGUMENT);
    assert_string_equal(row->err.msg, "timestamp -3: expected -1 (end), -2 (start) or a time");
    assert_int_equal(offset_of(fix, &o, "t", 1, 0)->status, STI_E_UNKNOWN_PARTITION);
    assert_int_equal(offset_of(fix, &o, "u", 0, 0)->status, STI_E_UNKNOWN_TOPIC);
    assert_int_equal(fix_create(fix, "off", 1, NULL, NULL), STI_OK);
    FAKE_SET(fix->fs, open_status, STI_E_IO);
    (void)fix_alter(fix, "off", 2, NULL, NULL);
    assert_int_equal(offset_of(fix, &o, "off", 1, STI_OFFSET_LATEST)->status, STI_E_IO);
    assert_int_equal(offset_of(fix, &o, "off", 1, 5)->status, STI_E_IO);
}

/* A client deletes records: up to the offset exactly, and never what cannot be read yet. */
static void test_delete_records(void **state)
{
    struct fixture *fix = *state;
    struct offsets_call o;
    static const struct {
        int64_t before;
        int status;
        int64_t start;
    } steps[] = {{3, STI_OK, 3},
                 {2, STI_OK, 3},
                 {6, STI_E_OFFSET_OUT_OF_RANGE, -1},
                 {-5, STI_E_OFFSET_OUT_OF_RANGE, -1},
                 {STI_OFFSET_LATEST, STI_OK, 5}};
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_create(fix, "compacted", 1, "cleanup.policy", "compact"), STI_OK);
    for (int i = 0; i < 5; i++) {
        produce_at(fix, 1000);
    }
    for (size_t i = 0; i < sizeof steps / sizeof steps[0]; i++) {
        const struct sti_list_offsets_row *row =
            offsets_run(fix, fix->vt->delete_records, &o, "t", 0, steps[i].before);
        assert_int_equal(row->status, steps[i].status);
        assert_int_equal(row->offset, steps[i].start);
    }
    assert_int_equal(fix_partition(fix, "t", 0).log_start, 5);
    assert_int_equal(fr_partition(fix->fr, "t", 0).role.log_start, 5); /* for the replicas */
    produce_at(fix, 1000);
    assert_int_equal(fs_check_dense(fix->fs, "t", 0), 6);
    assert_int_equal(offsets_run(fix, fix->vt->delete_records, &o, "compacted", 0, 0)->status,
                     STI_E_PRECONDITION);
    assert_int_equal(offsets_run(fix, fix->vt->delete_records, &o, "t", 7, 0)->status,
                     STI_E_UNKNOWN_PARTITION);
    assert_int_equal(
        offsets_run(fix, fix->vt->delete_records, &o, "__consumer_offsets", 0, 0)->status,
        STI_E_INVALID_ARGUMENT);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup_retention, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(by_bytes),    TEST(by_age),        TEST(damaged),          TEST(at_start),
        TEST(clock_jumps), TEST(clock_settles), TEST(early_timestamps), TEST(watermark_bounds),
        TEST(trim_fails),  TEST(offsets),       TEST(delete_records),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
