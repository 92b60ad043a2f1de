/* test_hash.c -- the checksums of deleted ids are stored, so their hash must never change. */
#include <setjmp.h>
#include <stdarg.h>

#include "plugins/schema_registry/support.h"

#include <cmocka.h>

static void test_known_values(void **state)
{
    static const struct sr_hash_key key = {{1, 2}};
    (void)state;

    assert_int_equal(sr_hash(&key, 0, "", 0), 0xda6a5e17da3b77b0u);
    assert_int_equal(sr_hash(&key, 3, "12345678", 8), 0x88aab69a9f1ea4c0u);
    assert_int_equal(sr_hash_string(&key, 4, "a text of three words"), 0xc4b346c4af22457bu);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_known_values)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
