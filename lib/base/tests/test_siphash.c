/* test_siphash.c -- producer ids have this hash in them, so it must never change. */
#include <setjmp.h>
#include <stdarg.h>

#include "lib/base/siphash.h"

#include <cmocka.h>

static void test_known_values(void **state)
{
    static const uint64_t secret[2] = {1, 2};
    uint64_t hash[2];
    (void)state;

    siphash128(secret, "a text of three words", 21, hash);
    assert_int_equal(hash[0], 0xa27ccd7905749e3eu);
    assert_int_equal(hash[1], 0x4b10abde777e0ce4u);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_known_values)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
