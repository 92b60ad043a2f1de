/* test_pace.c -- what the journal concludes from the durations of its frames. The times are
 * invented, so no disk is needed. */
#include "log_fixture.h"

#include "journal.h"

enum { ROUND_TRIP_US = 2000, REQUEST = 16 << 10, WINDOW = 5 };

static const struct seglog_conf conf = {};
static struct seglog_store store = {.conf = &conf};
static struct seglog_journal journal;
static uint64_t now_us;

static struct seglog_frame frame_of(uint32_t requests)
{
    return (struct seglog_frame){.len = requests * REQUEST, .append_count = requests};
}

/* Sync a frame while others arrive. @return the longest pause before the next frame */
static uint64_t sync_frame(uint32_t requests, uint32_t arrived, uint64_t took_us)
{
    const struct seglog_frame synced = frame_of(requests), open = frame_of(arrived);
    uint64_t end_us = now_us + took_us;

    pthread_mutex_lock(&journal.mu);
    seglog_pace_synced(&journal, &synced, &open, now_us, end_us);
    pthread_mutex_unlock(&journal.mu);

    now_us = MAX(end_us, journal.pace.next_us);
    return now_us - end_us;
}

static bool has_enough(uint32_t requests)
{
    const struct seglog_frame open = frame_of(requests);
    return seglog_pace_has_enough(&journal.pace, &open);
}

static int setup(void **)
{
    journal = (struct seglog_journal){.store = &store, .mu = PTHREAD_MUTEX_INITIALIZER};
    now_us = 1;
    return 0;
}

static void test_one_request_at_a_time_never_waits(void **)
{
    for (int i = 0; i < 100; i++) {
        assert_int_equal(sync_frame(1, 0, ROUND_TRIP_US), 0);
    }
}

static void test_a_split_window_is_joined(void **)
{
    assert_int_equal(sync_frame(2, WINDOW - 2, ROUND_TRIP_US), ROUND_TRIP_US / 2);
    assert_false(has_enough(WINDOW - 1));
    assert_true(has_enough(WINDOW));

    assert_int_equal(sync_frame(WINDOW, 0, ROUND_TRIP_US), ROUND_TRIP_US / 2);
    assert_false(has_enough(WINDOW - 1));
    assert_true(has_enough(WINDOW));
}

static void test_writers_with_their_own_rate_rarely_wait_long(void **)
{
    int long_pauses = 0;
    for (int i = 0; i < 1000; i++) {
        long_pauses += sync_frame(3, 2, ROUND_TRIP_US) > ROUND_TRIP_US / 8;
    }
    assert_in_range(long_pauses, 1, 15);
}

static void test_a_large_frame_leaves_the_disk_no_long_pause(void **)
{
    (void)sync_frame(1, 0, ROUND_TRIP_US);
    assert_true(sync_frame(30, 30, 4 * ROUND_TRIP_US) <= ROUND_TRIP_US / 2);
}

static void test_the_estimate_follows_the_disk_and_survives_a_stall(void **)
{
    enum { LARGE = 64, LARGE_BYTES = LARGE * REQUEST };

    (void)sync_frame(1, 0, ROUND_TRIP_US);
    (void)sync_frame(LARGE, 0, 3 * ROUND_TRIP_US);
    assert_int_equal(journal.pace.round_trip_bytes, LARGE_BYTES / 2);

    (void)sync_frame(LARGE, 0, 500 * ROUND_TRIP_US);
    for (int i = 0; i < 100; i++) {
        (void)sync_frame(1, 0, ROUND_TRIP_US);
    }
    assert_true(journal.pace.round_trip_bytes > LARGE_BYTES / 3);

    /* The volume has used up its credit. */
    for (int i = 0; i < 100; i++) {
        (void)sync_frame(LARGE, 0, 9 * ROUND_TRIP_US);
    }
    assert_int_equal(journal.pace.round_trip_bytes, LARGE_BYTES / 8);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup(test_one_request_at_a_time_never_waits, setup),
        cmocka_unit_test_setup(test_a_split_window_is_joined, setup),
        cmocka_unit_test_setup(test_writers_with_their_own_rate_rarely_wait_long, setup),
        cmocka_unit_test_setup(test_a_large_frame_leaves_the_disk_no_long_pause, setup),
        cmocka_unit_test_setup(test_the_estimate_follows_the_disk_and_survives_a_stall, setup),
    };
    return cmocka_run_group_tests(tests, nullptr, nullptr);
}
