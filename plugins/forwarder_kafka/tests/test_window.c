/* test_window.c -- the window on a model of a link: it sends all of it, and waits for the result. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "../window.h"

struct link {
    uint64_t bytes_per_s, delay_us;
};

static uint64_t time_of(struct link link, uint64_t bytes)
{
    return bytes * 1000000 / link.bytes_per_s + link.delay_us;
}

/* Send for some time. @return the part of the link's rate that was acknowledged, in percent */
static uint64_t use(struct window *window, struct link link, uint64_t seconds)
{
    uint64_t now_us = 0, acknowledged = 0;

    while (now_us < seconds * 1000000) {
        uint64_t bytes = window->bytes;
        uint64_t took_us = time_of(link, bytes);
        uint64_t patience_us = window_patience_us(window, bytes);

        assert_in_range(bytes, WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
        if (took_us > patience_us) {
            window_stall(window, true);
            now_us += patience_us;
        } else {
            window_acknowledge(window, bytes, took_us, false);
            acknowledged += bytes;
            now_us += took_us;
        }
    }
    return acknowledged * 100 * 1000 / (link.bytes_per_s * now_us / 1000);
}

static void test_the_window_fills_a_narrow_link_with_a_long_delay(void **state)
{
    struct window window = WINDOW_INIT;
    (void)state;

    assert_in_range(use(&window, (struct link){32000, 600000}, 60), 90, 100);
    assert_in_range(window.bytes, 32000 * 10, 32000 * 15);
}

static void test_the_window_follows_a_link_that_changes(void **state)
{
    struct window window = WINDOW_INIT;
    (void)state;

    (void)use(&window, (struct link){100000000, 200}, 1);
    assert_int_equal(window.bytes, WINDOW_BYTES_MAX);
    assert_in_range(use(&window, (struct link){300, 600000}, 1200), 80, 100);
    assert_in_range(use(&window, (struct link){32000, 600000}, 120), 85, 100);
}

static void test_a_slow_probe_or_a_small_record_does_not_shrink_the_window(void **state)
{
    struct window window = WINDOW_INIT;
    (void)state;

    window_acknowledge(&window, 100, 60000000, true);
    window_acknowledge(&window, 100, 600000, false);
    window_stall(&window, false);
    assert_int_equal(window.bytes, WINDOW_BYTES_FIRST);
}

static void test_a_large_record_gets_the_time_that_it_needs(void **state)
{
    (void)state;

    for (uint64_t rate = 3600; rate < 10000000; rate *= 3) {
        struct window window = WINDOW_INIT;
        struct link link = {rate, 600000};

        assert_true(window_patience_us(&window, 1 << 20) > time_of(link, 1 << 20));
        (void)use(&window, link, 60);
        assert_true(window_patience_us(&window, 1 << 20) > time_of(link, 1 << 20));
    }
}

static void test_a_fast_link_needs_less_memory(void **state)
{
    struct window window = WINDOW_INIT;
    (void)state;

    assert_true(window_has_room(&window, 1, 1 << 20, 1 << 20));
    assert_false(window_has_room(&window, 1, 1 << 20, 0));

    (void)use(&window, (struct link){1000000, 600000}, 60);
    assert_true(window_has_room(&window, 10000, 3 << 20, 0));
    assert_false(window_has_room(&window, WINDOW_RECORDS_MAX, 1, 0));
    assert_false(window_has_room(&window, 4, WINDOW_BYTES_MAX, WINDOW_BYTES_MAX));

    (void)use(&window, (struct link){100000000, 200}, 1);
    assert_false(window_has_room(&window, 10000, 1, 0));
    assert_false(window_has_room(&window, 1, 3 << 20, 0));
}

static void test_weeks_of_stalls_keep_the_patience_bounded(void **state)
{
    struct window window = WINDOW_INIT;
    (void)state;

    assert_in_range(window_patience_us(&window, 100), 20000000, 21000000);
    for (int i = 0; i < 100000; i++) {
        window_stall(&window, false);
    }
    assert_int_equal(window_patience_us(&window, 100), 310000000);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_the_window_fills_a_narrow_link_with_a_long_delay),
        cmocka_unit_test(test_the_window_follows_a_link_that_changes),
        cmocka_unit_test(test_a_slow_probe_or_a_small_record_does_not_shrink_the_window),
        cmocka_unit_test(test_a_large_record_gets_the_time_that_it_needs),
        cmocka_unit_test(test_a_fast_link_needs_less_memory),
        cmocka_unit_test(test_weeks_of_stalls_keep_the_patience_bounded),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
