/* test_address.c -- the address that a listener advertises. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stdint.h>

#include "lib/base/address.h"

#include <cmocka.h>

static void test_a_wildcard_is_never_advertised(void **state)
{
    static const char *const wildcards[] = {"", "0.0.0.0", "::", "[::]"};
    char host[256] = "";
    (void)state;

    for (size_t i = 0; i < countof(wildcards); i++) {
        assert_false(address_advertised_host(host, sizeof host, NULL, wildcards[i]));
        assert_string_not_equal(host, wildcards[i]);
        assert_true(address_advertised_host(host, sizeof host, "a.example", wildcards[i]));
        assert_string_equal(host, "a.example");
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_a_wildcard_is_never_advertised)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
