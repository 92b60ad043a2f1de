/* test_oauthbearer.c -- valid, invalid and truncated messages of SASL OAUTHBEARER. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "../oauthbearer.h"

static void test_sasl_messages(void **state)
{
    static const char valid[] = "n,a=x=2Cy=3D,\1host=h\1auth=bearer t\1k=v\1\1";
    static const char *const invalid[] = {"p=x,,\1auth=Bearer t\1\1",
                                          "n,x,\1auth=Bearer t\1\1",
                                          "n,,\1auth=Basic t\1\1",
                                          "n,,\1k=v\1\1",
                                          "n,,\1auth=Bearer t\1\1x",
                                          "n,,\1auth=Bearer \1\1",
                                          "n,,\1auth=Bearer t\1auth=Bearer u\1\1"};
    struct kafka_oauthbearer out;
    (void)state;

    for (size_t i = 0; i < countof(invalid); i++) {
        assert_false(kafka_oauthbearer_parse(invalid[i], strlen(invalid[i]), &out));
    }

    for (size_t len = 0; len <= strlen(valid); len++) {
        assert_int_equal(kafka_oauthbearer_parse(valid, len, &out), len == strlen(valid));
    }

    assert_string_equal(out.authorization_id, "x,y=");
    assert_true(out.token_len == 1 && out.token[0] == 't');
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_sasl_messages)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
