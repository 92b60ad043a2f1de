/* test_arrivals.c -- from when the age of records counts, on the virtual clock. The scenario --ages
 * of the simulation adds clusters, moves and tiering.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/partition/internal.h"
#include "transaction_fixture.h"

#define MINUTE_MS INT64_C(60000)
#define HOUR_MS   (60 * MINUTE_MS)
#define DAY_MS    (24 * HOUR_MS)

static void run_minutes(int64_t minutes)
{
    virtual_host_run(vh, (uint64_t)(minutes * MINUTE_MS * 1000));
}

static void clock_move(int64_t ms)
{
    virtual_node_clock_jump(vnode, ms * 1000);
}

/* Restart, and move the clock while the node is off. */
static void restart_after(struct fixture *fix, int64_t ms)
{
    fix_stop(fix);
    clock_move(ms);
    fix_start(fix);
}

/* The topic "t" keeps records for an hour, and has a segment for each of them. */
static void prepare(struct fixture *fix)
{
    FAKE_SET(fix->fs, segment_batches, 1);
    fix->conf.defaults.retention_ms = HOUR_MS;
    fix->conf.groups.keeps_expired = false; /* so that an offset shows when it expires */
    fix->conf.partitions.retention_check_interval_ms = MINUTE_MS;
    fix_restart(fix);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
}

static void put(struct fixture *fix, int64_t age_ms)
{
    struct produce_call c;

    produce_init(&c, STI_ACKS_QUORUM);
    produce_add(&c, "t", 0, 1, 10, sti_now_ms(&fix->host) - age_ms);
    produce_send(fix, &c);
    produce_wait(&c);
    assert_int_equal(c.rows[0].status, STI_OK);
    produce_fini(&c);
}

#define START_AFTER(minutes, start)                                                                \
    do {                                                                                           \
        run_minutes(minutes);                                                                      \
        assert_int_equal(fix_partition(fix, "t", 0).log_start, start);                             \
    } while (0)

static uint32_t mark_count(struct fixture *fix)
{
    struct broker_partition *part = partition_of(fix, 0);
    uint32_t count = part->arrivals.count;
    broker_partition_unref(part);
    return count;
}

/* Replace the note, or remove it if `text` is NULL. */
static void note_set(struct fixture *fix, const char *text)
{
    blobs_set(&fix->fm->notes, "arrivals", text != NULL ? text : "",
              text != NULL ? strlen(text) : 0);
}

static void late_records_stay_for_one_period(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    put(fix, 30 * DAY_MS);
    START_AFTER(30, 0);
    put(fix, 30 * DAY_MS);
    fix_restart(fix); /* it begins no new period */
    START_AFTER(29, 0);
    START_AFTER(3, 1);
    START_AFTER(27, 1);
    START_AFTER(3, 2);
}

static void a_shorter_retention_deletes_at_once(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    put(fix, 0);
    virtual_host_run(vh, 2000000); /* before the next check */
    assert_int_equal(fix_alter(fix, "t", -1, "retention.ms", "1000"), STI_OK);
    virtual_host_run(vh, 1000);
    START_AFTER(0, 1);
}

static void the_basis_timestamp_is_the_rule_of_kafka(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    assert_int_equal(fix_alter(fix, "t", -1, "retention.basis", "timestamp"), STI_OK);
    put(fix, 2 * HOUR_MS);
    put(fix, 0);
    START_AFTER(2, 1);
}

static void records_from_before_the_upgrade_count_by_timestamps(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    put(fix, 50 * MINUTE_MS);
    put(fix, 40 * MINUTE_MS);
    fix_stop(fix);
    note_set(fix, NULL);
    fix_start(fix);

    put(fix, 30 * DAY_MS);
    START_AFTER(9, 0);
    START_AFTER(3, 1);
    fix_restart(fix);
    START_AFTER(10, 2);
    START_AFTER(37, 2);
    START_AFTER(3, 3);
}

static void an_upgrade_under_a_clock_that_is_ahead(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    put(fix, 0);
    assert_int_equal(commit(fix, NULL, 0, 1), STI_OK);
    fix_stop(fix);
    note_set(fix, NULL);
    clock_move(365 * DAY_MS);
    fix_start(fix);

    START_AFTER(4, 0);
    fix_restart(fix);
    START_AFTER(4, 0);
    assert_int_equal(committed(fix, 0), 1);
}

/* The note is as a power failure leaves it just after the first start of this release. */
static void a_lost_mark_does_not_look_like_an_upgrade(void **state)
{
    struct fixture *fix = *state;
    size_t len;

    prepare(fix);
    fix_stop(fix);
    note_set(fix, NULL);
    fix_start(fix);

    char *first = blobs_get(&fix->fm->notes, "arrivals", &len);
    put(fix, 30 * DAY_MS);
    fix_stop(fix);
    blobs_set(&fix->fm->notes, "arrivals", first, len);
    free(first);

    fix_start(fix);
    START_AFTER(59, 0);
    START_AFTER(3, 1);
}

static void a_corrupted_note_keeps_records(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    put(fix, 30 * DAY_MS);
    run_minutes(50);
    fix_stop(fix);
    note_set(fix, "\xff\xff\xff");
    fix_start(fix);
    START_AFTER(59, 0);
    START_AFTER(3, 1);
}

static void a_short_retention_waits_for_no_whole_interval_after_a_crash(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    put(fix, 0);
    FAKE_SET(fix->fm, note_status, STI_E_IO);
    fix_stop(fix);
    FAKE_SET(fix->fm, note_status, STI_OK);

    fix->conf.defaults.retention_ms = 1000;
    clock_move(2000);
    fix_start(fix);
    virtual_host_run(vh, 900000);
    START_AFTER(0, 0);
    virtual_host_run(vh, 4000000);
    START_AFTER(0, 1);
}

static void a_note_that_failed_is_written_later(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    FAKE_SET(fix->fm, note_status, STI_E_DISK_FULL);
    put(fix, 30 * DAY_MS);
    run_minutes(10);
    FAKE_SET(fix->fm, note_status, STI_OK);
    run_minutes(10);

    FAKE_SET(fix->fm, note_status, STI_E_IO); /* the stop adds nothing */
    fix_stop(fix);
    FAKE_SET(fix->fm, note_status, STI_OK);
    fix_start(fix);
    START_AFTER(39, 0);
    START_AFTER(3, 1);
}

static void a_segment_has_one_mark(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    FAKE_SET(fix->fs, segment_batches, 10);
    for (int i = 0; i < 25; i++) {
        put(fix, 0);
        run_minutes(1);
    }

    assert_int_equal(mark_count(fix), 3);
    START_AFTER(61, 25);
    assert_int_equal(mark_count(fix), 0);
}

/* Offsets are used again after a loss, and the mark of the lost records must not count for them. */
static void a_mark_does_not_cover_a_later_epoch(void **state)
{
    struct fixture *fix = *state;
    Streamit__Internal__Arrivals old = STREAMIT__INTERNAL__ARRIVALS__INIT;

    prepare(fix);
    struct broker_partition *part = partition_of(fix, 0);
    old.n_ends = old.n_epochs = old.n_times_ms = 1;
    old.ends = &(int64_t){100};
    old.epochs = &(int32_t){broker_partition_snapshot(part).leader_epoch - 1};
    old.times_ms = &(int64_t){sti_now_ms(&fix->host) - DAY_MS};
    broker_arrivals_import(part, &old);
    broker_partition_unref(part);

    put(fix, 30 * DAY_MS);
    START_AFTER(59, 0);
    START_AFTER(3, 1);
}

/* As after the restart of a topic in memory: the log is far shorter than its marks. */
static void marks_of_lost_records_hold_up_nothing(void **state)
{
    struct fixture *fix = *state;
    Streamit__Internal__Arrivals old = STREAMIT__INTERNAL__ARRIVALS__INIT;

    prepare(fix);
    struct broker_partition *part = partition_of(fix, 0);
    old.n_ends = old.n_epochs = old.n_times_ms = 1;
    old.ends = &(int64_t){1000000};
    old.epochs = &(int32_t){broker_partition_snapshot(part).leader_epoch - 1};
    old.times_ms = &(int64_t){sti_now_ms(&fix->host)};
    broker_arrivals_import(part, &old);
    broker_partition_unref(part);

    for (int i = 0; i < 8; i++) {
        put(fix, 0);
        run_minutes(10);
    }
    START_AFTER(2, 3);
}

/* ---- wrong clocks ---------------------------------------------------------------------------- */

static void a_clock_that_is_set_after_the_boot(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    fix->conf.groups.retention_ms = fix->conf.transactions.expiration_ms = HOUR_MS;
    put(fix, 0);
    restart_after(fix, 0); /* it was off for ten days, and has the time of its stop */
    run_minutes(2);

    struct producer p = start(fix, "a", 0);
    put(fix, 0);
    assert_int_equal(commit(fix, NULL, 0, 1), STI_OK);
    run_minutes(5);
    clock_move(10 * DAY_MS);
    START_AFTER(12, 1);

    fix_restart(fix);
    START_AFTER(42, 1);
    assert_int_equal(committed(fix, 0), 1);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_DESCRIBE, 0), STI_OK);

    START_AFTER(3, 2);
    assert_int_equal(committed(fix, 0), -1);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_DESCRIBE, 0), STI_E_NOT_FOUND);
}

static void a_clock_that_is_behind_until_the_next_boot(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    fix->conf.groups.retention_ms = HOUR_MS;
    restart_after(fix, -3650 * DAY_MS);
    run_minutes(20);
    put(fix, 0);
    assert_int_equal(commit(fix, NULL, 0, 1), STI_OK);

    restart_after(fix, 3650 * DAY_MS);
    START_AFTER(59, 0);
    assert_int_equal(committed(fix, 0), 1);
    START_AFTER(3, 1);
    assert_int_equal(committed(fix, 0), -1);
}

static void a_clock_that_stays_behind_for_two_runs(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    fix->conf.groups.retention_ms = HOUR_MS;
    restart_after(fix, -10 * DAY_MS);
    run_minutes(20);
    fix_restart(fix);
    put(fix, 0);
    assert_int_equal(commit(fix, NULL, 0, 1), STI_OK);

    restart_after(fix, 10 * DAY_MS);
    START_AFTER(59, 0);
    assert_int_equal(committed(fix, 0), 1);
    START_AFTER(3, 1);
}

/* To the node, this looks like the last test. But here the clock never comes back. */
static void a_clock_that_was_ahead_for_a_run_holds_up_nothing(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    fix->conf.groups.retention_ms = HOUR_MS;
    restart_after(fix, 365 * DAY_MS);
    run_minutes(20);
    restart_after(fix, -365 * DAY_MS);
    put(fix, 0);
    assert_int_equal(commit(fix, NULL, 0, 1), STI_OK);

    for (int i = 0; i < 2; i++) {
        START_AFTER(29, 0);
        fix_restart(fix);
    }
    START_AFTER(4, 1);
    assert_int_equal(committed(fix, 0), -1);
}

static void a_boot_a_year_ahead(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    put(fix, 0);
    restart_after(fix, 365 * DAY_MS);
    START_AFTER(4, 0);
    fix_restart(fix); /* it does not end the pause */
    START_AFTER(4, 0);

    clock_move(-365 * DAY_MS);
    START_AFTER(51, 0);
    START_AFTER(3, 1);
}

static void short_runs_share_one_pause(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    put(fix, 0);
    for (int day = 0; day < 2; day++) {
        restart_after(fix, DAY_MS);
        START_AFTER(4, 0);
    }

    restart_after(fix, DAY_MS);
    START_AFTER(4, 1);
}

/* An operator starts a node whose disk was full, and lowers the retention. */
static void the_pause_after_a_gap_spares_nothing_that_had_expired(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    put(fix, 0);
    run_minutes(30);
    put(fix, 0);
    restart_after(fix, DAY_MS);
    assert_int_equal(fix_alter(fix, "t", -1, "retention.ms", "10m"), STI_OK);
    START_AFTER(1, 1);
}

/* ---- timestamps in the future ---------------------------------------------------------------- */

static void allow_any_timestamp(struct fixture *fix)
{
    assert_int_equal(fix_alter(fix, "t", -1, "message.timestamp.after.max.ms", "10000d"), STI_OK);
}

static void a_record_from_a_clock_that_was_ahead_stops_no_retention(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    clock_move(365 * DAY_MS);
    put(fix, 0);
    run_minutes(2);
    clock_move(-365 * DAY_MS);
    put(fix, 0);

    START_AFTER(57, 0);
    START_AFTER(6, 2);
}

static void a_future_timestamp_counts_from_its_arrival(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    allow_any_timestamp(fix);
    put(fix, -365 * DAY_MS);
    START_AFTER(30, 0);
    put(fix, -365 * DAY_MS); /* in the active segment */
    fix_restart(fix);

    START_AFTER(29, 0);
    START_AFTER(3, 1);
    START_AFTER(27, 1);
    START_AFTER(3, 2);
}

static void a_timestamp_that_is_a_little_ahead_counts(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    put(fix, -30 * MINUTE_MS);
    START_AFTER(89, 0);
    START_AFTER(3, 1);
}

static void the_basis_timestamp_keeps_a_future_record(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    allow_any_timestamp(fix);
    assert_int_equal(fix_alter(fix, "t", -1, "retention.basis", "timestamp"), STI_OK);
    put(fix, -5 * HOUR_MS);
    START_AFTER(359, 0);
    START_AFTER(3, 1);
}

static void a_future_record_from_before_the_upgrade_counts_from_the_start(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    allow_any_timestamp(fix);
    put(fix, -365 * DAY_MS);
    fix_stop(fix);
    note_set(fix, NULL);
    fix_start(fix);

    START_AFTER(59, 0);
    START_AFTER(3, 1);
}

/* The timestamp is right, and the marks of two wrong boots are years apart. */
static void clocks_that_are_behind_delete_no_record_early(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    put(fix, 0);
    restart_after(fix, -3650 * DAY_MS);
    START_AFTER(20, 0);
    restart_after(fix, 1000 * DAY_MS);

    START_AFTER(39, 0);
    START_AFTER(23, 1);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(late_records_stay_for_one_period),
        TEST(a_shorter_retention_deletes_at_once),
        TEST(the_basis_timestamp_is_the_rule_of_kafka),
        TEST(records_from_before_the_upgrade_count_by_timestamps),
        TEST(an_upgrade_under_a_clock_that_is_ahead),
        TEST(a_lost_mark_does_not_look_like_an_upgrade),
        TEST(a_corrupted_note_keeps_records),
        TEST(a_short_retention_waits_for_no_whole_interval_after_a_crash),
        TEST(a_note_that_failed_is_written_later),
        TEST(a_segment_has_one_mark),
        TEST(a_mark_does_not_cover_a_later_epoch),
        TEST(marks_of_lost_records_hold_up_nothing),
        TEST(a_clock_that_is_set_after_the_boot),
        TEST(a_clock_that_is_behind_until_the_next_boot),
        TEST(a_clock_that_stays_behind_for_two_runs),
        TEST(a_clock_that_was_ahead_for_a_run_holds_up_nothing),
        TEST(a_boot_a_year_ahead),
        TEST(short_runs_share_one_pause),
        TEST(the_pause_after_a_gap_spares_nothing_that_had_expired),
        TEST(a_record_from_a_clock_that_was_ahead_stops_no_retention),
        TEST(a_future_timestamp_counts_from_its_arrival),
        TEST(a_timestamp_that_is_a_little_ahead_counts),
        TEST(the_basis_timestamp_keeps_a_future_record),
        TEST(a_future_record_from_before_the_upgrade_counts_from_the_start),
        TEST(clocks_that_are_behind_delete_no_record_early),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
