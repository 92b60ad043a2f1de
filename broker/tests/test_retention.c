/* test_retention.c -- retention by size and by age, clock jumps, and the resulting log start. */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "broker/partition/internal.h"
#include "broker/recovery/recovery.h"
#include "fixture.h"

/* Two batches a segment, looked at every ten milliseconds. Timestamps count alone, so that a test
 * need not wait: test_arrivals.c has the default. */
static int setup_retention(void **state)
{
    struct fixture *fix = fix_new();

    FAKE_SET(fix->fs, segment_batches, 2);
    fix->conf.partitions.retention_check_interval_ms = 10;
    fix->conf.defaults.retention_ms = -1;
    fix->conf.defaults.retention_basis = TOPIC_AGE_FROM_TIMESTAMP;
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

static const struct sti_request *offsets_caller; /* of offsets_send */

static void offsets_send(struct fixture *fix, offsets_fn fn, struct offsets_call *o,
                         const char *topic, int32_t partition, int64_t argument)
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
    o->call.request = offsets_caller;
    o->call.rows = o->row_ptrs;
    o->call.user = o;
    assert_int_equal(fn(fix->self, &o->call, &err), STI_OK);
}

static const struct sti_list_offsets_row *offsets_run(struct fixture *fix, offsets_fn fn,
                                                      struct offsets_call *o, const char *topic,
                                                      int32_t partition, int64_t argument)
{
    offsets_send(fix, fn, o, topic, partition, argument);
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
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 10);
}

static const int64_t HOUR_MS = 3600000;

static void test_by_age(void **state)
{
    struct fixture *fix = *state;
    struct fetch_call f;
    int64_t now = sti_now_ms(&fix->host);

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    produce_at(fix, now - 2 * HOUR_MS);
    produce_at(fix, now - 2 * HOUR_MS);
    produce_at(fix, now - 2 * HOUR_MS);
    produce_at(fix, now); /* the segment's newest record counts */
    produce_at(fix, now - 2 * HOUR_MS);

    /* Only now: a check between the appends would delete an active segment with old records. */
    assert_int_equal(fix_alter(fix, "t", -1, "retention.ms", "3600000"), STI_OK);
    fix_wait_metric(fix, "streamit_retention_segments_total", 1);
    fix_settle(fix, "t", 0);
    assert_int_equal(fix_partition(fix, "t", 0).log_start, 2);
    assert_int_equal(fake_replication_partition(fix->fr, "t", 0).role.log_start, 2);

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
    unsigned trims = fake_storage_get(fix->fs, &fix->fs->trims);

    for (int i = 0; i < 3; i++) {
        broker_retention_check_now(fix->self, NULL);
        fix_settle(fix, "t", 0);
    }

    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->trims), trims);
    produce_at(fix, now + HOUR_MS / 2);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 6);
}

/* A corrupt log takes no appends, and its records expire even so. */
static void test_corrupt(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    produce_at(fix, sti_now_ms(&fix->host) - HOUR_MS);
    fake_storage_corrupt(fix->fs, "t", 0);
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

static void test_clock_jumps(void **state)
{
    struct fixture *fix = *state;

    restart_with(fix, 24 * HOUR_MS);
    assert_int_equal(fix_create(fix, "t", 1, "retention.ms", "3600000"), STI_OK);
    assert_int_equal(fix_create(fix, "large", 1, "retention.bytes", "0"), STI_OK);

    produce_at(fix, sti_now_ms(&fix->host));
    for (int i = 0; i < 5; i++) {
        broker_retention_check_now(fix->self, NULL);
        atomic_store(&ahead_us, i % 2 == 0 ? 8 * 24 * HOUR_MS * 1000 : 0);
        broker_retention_check_now(fix->self, NULL);
        fix_settle(fix, "t", 0);
        assert_true(test_host_wait_logged(fix->th, "clock_jumped", (unsigned)i + 1) >=
                    (unsigned)i + 1);
    }

    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->trims), 0);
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
    assert_true(test_host_wait_logged(fix->th, "clock_settled", 1) >= 1);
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

    broker_retention_check_now(fix->self, NULL);
    fix_settle(fix, "t", 0);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->trims), 0);

    FAKE_SET(fix->fs, arrived_ms, now - 2 * HOUR_MS);
    fix_wait_metric(fix, "streamit_retention_segments_total", 3);

    /* Storage before 0.4 does not say when they came. */
    FAKE_SET(fix->fs, arrived_ms, 5);
    produce_at(fix, 5);
    broker_retention_check_now(fix->self, NULL);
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
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->trims), 0);
    fake_replication_release(fix->fr);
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

    fake_storage_wait(fix->fs, &fix->fs->trims, 1);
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
    fake_storage_allow_compacted(fix->fs);
    assert_int_equal(fix_create(fix, "compacted", 1, "cleanup.policy", "compact"), STI_OK);

    for (int i = 0; i < 5; i++) {
        produce_at(fix, 1000);
    }

    for (size_t i = 0; i < countof(steps); i++) {
        const struct sti_list_offsets_row *row =
            offsets_run(fix, fix->vt->delete_records, &o, "t", 0, steps[i].before);
        assert_int_equal(row->status, steps[i].status);
        assert_int_equal(row->offset, steps[i].start);
    }

    assert_int_equal(fix_partition(fix, "t", 0).log_start, 5);
    assert_int_equal(fake_replication_partition(fix->fr, "t", 0).role.log_start,
                     5); /* for the replicas */

    produce_at(fix, 1000);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 6);
    assert_int_equal(offsets_run(fix, fix->vt->delete_records, &o, "compacted", 0, 0)->status,
                     STI_E_PRECONDITION);
    assert_int_equal(offsets_run(fix, fix->vt->delete_records, &o, "t", 7, 0)->status,
                     STI_E_UNKNOWN_PARTITION);
    assert_int_equal(
        offsets_run(fix, fix->vt->delete_records, &o, "__consumer_offsets", 0, 0)->status,
        STI_E_INVALID_ARGUMENT);
}

/* Each new start of a log is synced, so a client could write 8 KiB for each record that it has. */
static void test_delete_records_needs_quota(void **state)
{
    static const struct quota_rule rule = {.principal = "User:eve", .rate = {1000}};
    static const void *const rules[] = {&rule};
    static const struct sti_request eve = {.struct_size = sizeof eve,
                                           .principal = "User:eve",
                                           .client_id = "",
                                           .peer = "127.0.0.1:1",
                                           .listener = "",
                                           .trace_id = ""};
    struct fixture *fix = *state;
    struct offsets_call o;

    fix->conf.limits.quota.rules = (struct sti_option_rows){.rows = rules, .count = 1};
    fix_restart(fix);
    const struct broker *broker = fix->self;
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    for (int i = 0; i < 5; i++) {
        produce_at(fix, 1000);
    }

    offsets_caller = &eve;
    assert_int_equal(offsets_run(fix, fix->vt->delete_records, &o, "t", 0, 1)->status, STI_OK);
    assert_int_equal(
        quota_left(&broker->limits->quota, &eve, QUOTA_PRODUCE_BYTES, sti_now_us(broker->host)), 0);
    assert_int_equal(offsets_run(fix, fix->vt->delete_records, &o, "t", 0, 2)->status, STI_OK);

    quota_charge(&broker->limits->quota, &eve, QUOTA_PRODUCE_BYTES, 1000000,
                 sti_now_us(broker->host));
    const struct sti_list_offsets_row *row =
        offsets_run(fix, fix->vt->delete_records, &o, "t", 0, STI_OFFSET_LATEST);
    assert_int_equal(row->status, STI_E_THROTTLED);
    assert_in_range(row->retry_after_ms, 1, 1020000);
    assert_int_equal(fix_partition(fix, "t", 0).log_start, 2);

    /* A repetition writes nothing. */
    assert_int_equal(offsets_run(fix, fix->vt->delete_records, &o, "t", 0, 2)->status, STI_OK);
    offsets_caller = NULL;
}

/* ---- backlogs ------------------------------------------------------------------------------ */

enum { BACKLOG = 6 * BROKER_CHECKS_PER_SESSION, THREADS = 4 };

/* A task that keeps its thread until it is released. */
struct blocker {
    struct sti_task task;
    struct flag begun, released, ended;
};

static void blocker_run(struct sti_task *task)
{
    struct blocker *blocker = STI_CONTAINER_OF(task, struct blocker, task);
    flag_raise(&blocker->begun);
    flag_wait(&blocker->released, 1);
    flag_raise(&blocker->ended);
}

static void blocker_release(struct blocker *blocker)
{
    flag_raise(&blocker->released);
    flag_wait(&blocker->ended, 1);
}

/* Create the topic "t" with BACKLOG records. @return its partition, with a reference */
static struct broker_partition *filled_partition(struct fixture *fix)
{
    struct broker_partition *part;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, BACKLOG);
    fix_settle(fix, "t", 0);
    assert_int_equal(broker_lookup(fix->self, "t", (uint8_t[16]){0}, 0, &part, NULL), STI_OK);
    return part;
}

static void block_strand(struct fixture *fix, struct broker_partition *part,
                         struct blocker *blocker)
{
    *blocker = (struct blocker){.task.run = blocker_run};
    fix->host.strand_post(fix->host.ctx, &part->strand, &blocker->task);
}

static void produce_start(struct fixture *fix, struct produce_call *p)
{
    produce_init(p, STI_ACKS_LEADER);
    produce_add(p, "t", 0, 1, 10, 0);
    produce_send(fix, p);
}

static void test_deletions_take_turns(void **state)
{
    struct fixture *fix = *state;
    struct broker_partition *part = filled_partition(fix);
    struct fair_queue *turns = &part->broker->fair_queues.syncs;
    static struct offsets_call calls[BACKLOG];
    struct blocker blocker;

    block_strand(fix, part, &blocker);
    for (int i = 0; i < BACKLOG; i++) {
        offsets_send(fix, fix->vt->delete_records, &calls[i], "t", 0, i + 1);
    }

    test_host_settle(fix->th, NULL);

    pthread_mutex_lock(&turns->mu);
    bool limited = turns->running < turns->max && !list_is_empty(&turns->waiting);
    pthread_mutex_unlock(&turns->mu);

    blocker_release(&blocker);
    for (int i = 0; i < BACKLOG; i++) {
        flag_wait(&calls[i].done, 1);
        assert_int_equal(calls[i].rows[0].status, STI_OK);
    }

    assert_true(limited);
    assert_int_equal(fix_partition(fix, "t", 0).log_start, BACKLOG);
    broker_partition_unref(part);
}

/* A log stays open when its epoch cannot be raised. The next reopen closes it, and may fail. */
static void test_a_deletion_behind_a_failed_reopen(void **state)
{
    struct fixture *fix = *state;
    struct broker_partition *part = filled_partition(fix);
    struct offsets_call call;
    struct blocker blocker;

    block_strand(fix, part, &blocker);

    pthread_mutex_lock(&part->mu);
    broker_partition_set_state(part, BROKER_PART_OFFLINE,
                               &(struct sti_err){.code = STI_E_TIMED_OUT});
    pthread_mutex_unlock(&part->mu);

    FAKE_SET(fix->fs, open_status, STI_E_IO);
    (void)broker_recovery_run(part->broker);
    offsets_send(fix, fix->vt->delete_records, &call, "t", 0, 1);
    blocker_release(&blocker);
    flag_wait(&call.done, 1);
    assert_int_equal(call.rows[0].status, STI_E_IO);

    broker_partition_unref(part);
}

static _Atomic uint32_t hung;

/* Each deletion takes as long as the interval between two checks. */
static void check_for_stalls(struct broker_deletion *deletion, int status,
                             const struct sti_err *err)
{
    (void)status;
    (void)err;
    hung += broker_progress_check(deletion->part->broker, false).hung;
}

static void test_an_append_behind_deletions_does_not_hang(void **state)
{
    struct fixture *fix = *state;
    struct broker_partition *part = filled_partition(fix);
    struct broker_deletion deletions[BACKLOG];
    struct blocker blocker;
    struct produce_call p;

    block_strand(fix, part, &blocker);
    for (int i = 0; i < BACKLOG; i++) {
        deletions[i] = (struct broker_deletion){.offset = i + 1, .done = check_for_stalls};
        broker_partition_ref(part);
        broker_records_delete(part, &deletions[i]);
    }

    produce_start(fix, &p);
    blocker_release(&blocker);
    produce_wait(&p);
    produce_fini(&p);
    assert_int_equal(hung, 0);

    broker_partition_unref(part);
}

static void test_an_append_without_a_thread_does_not_hang(void **state)
{
    struct fixture *fix = *state;
    struct broker_partition *part = filled_partition(fix);
    struct blocker threads[THREADS], strand;
    struct produce_call p;
    uint32_t count = 0;

    for (int i = 0; i < THREADS; i++) {
        threads[i] = (struct blocker){.task.run = blocker_run};
        fix->host.post(fix->host.ctx, &threads[i].task);
        flag_wait(&threads[i].begun, 1);
    }

    block_strand(fix, part, &strand);
    produce_start(fix, &p);

    for (int i = 0; i < BACKLOG; i++) {
        count += broker_progress_check(fix->self, false).hung;
    }

    for (int i = 0; i < THREADS; i++) {
        blocker_release(&threads[i]);
    }

    blocker_release(&strand);
    produce_wait(&p);
    produce_fini(&p);
    assert_int_equal(count, 0);

    broker_partition_unref(part);
}

static void hold_for_a_move(struct sti_task *task)
{
    (void)broker_log_convert_pause(STI_CONTAINER_OF(task, struct broker_deletion, task)->part,
                                   BROKER_PAUSE_TASK, BROKER_PAUSE_MOVE);
}

static struct broker_stall_counts *counts_of(struct broker_partition *part)
{
    return broker_partition_extension(part, part->broker->recovery->key);
}

static void test_an_append_does_not_hang_while_a_move_holds_it(void **state)
{
    struct fixture *fix = *state;
    struct broker_partition *part = filled_partition(fix);
    struct broker_deletion job = {.task.run = hold_for_a_move, .part = part};
    struct produce_call p;
    uint32_t count = 0;

    assert_true(broker_log_try_pause_appends(part, &job.task, BROKER_PAUSE_TASK));
    test_host_settle(fix->th, &part->strand);
    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, part->topic, part->index, 1, 10, 1000);
    produce_send(fix, &p);

    for (int i = 0; i < BACKLOG; i++) {
        count += broker_progress_check(fix->self, false).hung;
    }

    broker_log_resume_appends(part, BROKER_PAUSE_MOVE);
    produce_wait(&p);
    produce_fini(&p);
    broker_partition_unref(part);
    assert_int_equal(count, 0);
}

static void test_a_sync_does_not_hang_while_its_settings_wait_for_a_thread(void **state)
{
    struct fixture *fix = *state;
    struct broker_partition *part = filled_partition(fix);
    struct topic_config values = part->config.values;
    struct blocker threads[THREADS];
    uint32_t count = 0;

    test_host_settle(fix->th, NULL);
    for (int i = 0; i < THREADS; i++) {
        threads[i] = (struct blocker){.task.run = blocker_run};
        fix->host.post(fix->host.ctx, &threads[i].task);
        flag_wait(&threads[i].begun, 1);
    }

    values.flush_policy = STI_FLUSH_COMMIT;
    broker_partition_update_config(part, &values);

    pthread_mutex_lock(&part->mu);
    atomic_store(&part->offsets.synced_end, 0);
    counts_of(part)->sync.checks = 1; /* a request has waited for the sync */
    pthread_mutex_unlock(&part->mu);

    for (int i = 0; i < BACKLOG; i++) {
        count += broker_progress_check(fix->self, false).hung;
    }

    for (int i = 0; i < THREADS; i++) {
        blocker_release(&threads[i]);
    }

    assert_int_equal(count, 0);
    broker_partition_unref(part);
}

static void test_a_sync_hangs_only_if_its_disk_completes_no_other(void **state)
{
    struct fixture *fix = *state;
    struct broker_partition *part = filled_partition(fix);
    uint32_t with_progress = 0, without = 0;

    pthread_mutex_lock(&part->mu);
    atomic_store(&part->live.acks_need_sync, true);
    atomic_store(&part->offsets.synced_end, 0);
    counts_of(part)->sync.checks = 1; /* a request has waited for the sync */
    pthread_mutex_unlock(&part->mu);

    for (int i = 0; i < BACKLOG; i++) {
        broker_disk_note_progress(part->disk);
        with_progress += broker_progress_check(fix->self, false).hung;
    }

    for (int i = 0; i < BACKLOG; i++) {
        without += broker_progress_check(fix->self, false).hung;
    }

    assert_int_equal(with_progress, 0);
    assert_true(without > 0);
    broker_partition_unref(part);
}

/* Appends wait for a trim, so it must be short however many segments a client deletes. */
static void test_a_long_deletion_runs_in_steps(void **state)
{
    struct fixture *fix = *state;
    struct offsets_call o;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    for (int i = 0; i < 140; i++) { /* 70 segments */
        produce_at(fix, 1000);
    }

    const struct sti_list_offsets_row *row =
        offsets_run(fix, fix->vt->delete_records, &o, "t", 0, 135);
    assert_int_equal(row->status, STI_OK);
    assert_int_equal(row->offset, 135);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->trims), 3);
    assert_int_equal(test_host_logged(fix->th, "records_deleted"), 1);
}

static void test_an_append_does_not_hang_while_its_log_is_synced(void **state)
{
    struct fixture *fix = *state;
    struct broker_partition *part = filled_partition(fix);
    struct produce_call p;
    uint32_t with_progress = 0, without = 0;

    FAKE_SET(fix->fs, hold_appends, true);
    produce_start(fix, &p);
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);

    for (int i = 0; i < BACKLOG; i++) {
        atomic_store(&part->offsets.synced_end, i + 1);
        with_progress += broker_progress_check(fix->self, false).hung;
    }

    for (int i = 0; i < BACKLOG; i++) {
        without += broker_progress_check(fix->self, false).hung;
    }

    fake_storage_release_appends(fix->fs);
    produce_wait(&p);
    produce_fini(&p);
    assert_int_equal(with_progress, 0);
    assert_true(without > 0);

    broker_partition_unref(part);
}

static void load_producers(struct sti_task *task)
{
    struct broker_deletion *job = STI_CONTAINER_OF(task, struct broker_deletion, task);
    broker_producers_invalidate(job->part);
    job->offset = broker_producers_load(job->part, NULL);
}

static void test_a_long_load_of_producers_does_not_hang(void **state)
{
    struct fixture *fix = *state;
    struct broker_partition *part = filled_partition(fix);
    struct broker_deletion job = {.task.run = load_producers, .part = part, .offset = -1};
    struct blocker after;

    for (int i = 0; i < 300; i++) {
        produce_at(fix, 1000);
    }

    fix_settle(fix, "t", 0);

    pthread_mutex_lock(&part->mu);
    part->tasks_ended = 0;
    broker_strand_post(part, &job.task);
    pthread_mutex_unlock(&part->mu);

    block_strand(fix, part, &after);
    blocker_release(&after);
    assert_int_equal(job.offset, STI_OK);
    assert_true(broker_partition_activity(part).tasks_ended > 0);

    broker_partition_unref(part);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup_retention, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(by_bytes),
        TEST(a_long_load_of_producers_does_not_hang),
        TEST(by_age),
        TEST(corrupt),
        TEST(at_start),
        TEST(clock_jumps),
        TEST(clock_settles),
        TEST(early_timestamps),
        TEST(watermark_bounds),
        TEST(trim_fails),
        TEST(offsets),
        TEST(delete_records),
        TEST(delete_records_needs_quota),
        TEST(a_long_deletion_runs_in_steps),
        TEST(an_append_does_not_hang_while_its_log_is_synced),
        TEST(deletions_take_turns),
        TEST(a_deletion_behind_a_failed_reopen),
        TEST(an_append_behind_deletions_does_not_hang),
        TEST(an_append_does_not_hang_while_a_move_holds_it),
        TEST(a_sync_does_not_hang_while_its_settings_wait_for_a_thread),
        TEST(a_sync_hangs_only_if_its_disk_completes_no_other),
        TEST(an_append_without_a_thread_does_not_hang),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
