/* test_minmax.c -- MIN and MAX evaluate each argument once, also when they are nested. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "streamit/minmax.h"

static int tick(int *clock)
{
    return ++*clock;
}

static void a_clock_is_read_once(void **state)
{
    int clock = 0;

    (void)state;
    assert_int_equal(MIN(tick(&clock), 10), 1);
    assert_int_equal(MAX(0, tick(&clock)), 2);
    assert_int_equal(MAX(MIN(tick(&clock), 10), MIN(-1, 1)), 3);
    assert_int_equal(clock, 3);
}

static void the_wider_type_decides(void **state)
{
    const uint32_t narrow = 7;
    const uint64_t wide = UINT64_C(1) << 32;

    (void)state;
    assert_int_equal(MIN(narrow, wide), narrow);
    assert_int_equal(MAX(narrow, wide), wide);
    assert_true(MAX(0, 0.5) > 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_clock_is_read_once),
        cmocka_unit_test(the_wider_type_decides),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
