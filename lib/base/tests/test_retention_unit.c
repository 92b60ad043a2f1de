/* test_retention_unit.c -- which numbers need a unit. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <string.h>

#include "lib/base/retention_unit.h"

#include <cmocka.h>

static void test_small_numbers_need_a_unit(void **state)
{
    static const char *const rows[][3] = {{"retention_ms", "30", "\"30ms\""},
                                          {"retention.ms", " 3599999 ", "\"3599999ms\""},
                                          {"retention.ms", "0", "\"0ms\""},
                                          {"retention_bytes", "500", "\"500B\""},
                                          {"delete.retention.ms", "7", "\"7ms\""},
                                          {"min_compaction_lag_ms", "1", "\"1ms\""},
                                          {"offsets_retention_ms", "10080", "\"10080ms\""},
                                          {"producer.id.expiration.ms", "86400", "\"86400ms\""},
                                          {"transactional_id_expiration_ms", "3600", "\"3600ms\""},
                                          {"session_expiry_ms", "86400", "\"86400ms\""}};
    struct sti_err err;
    (void)state;

    for (size_t i = 0; i < countof(rows); i++) {
        assert_int_equal(retention_unit_check(rows[i][0], rows[i][1], &err), STI_E_CONFIG);
        assert_non_null(strstr(err.msg, rows[i][2]));
    }
}

static void test_other_values_pass(void **state)
{
    static const char *const rows[][2] = {
        {"retention_ms", "30ms"},       {"retention_ms", "-1"},
        {"retention_ms", "3600000"},    {"retention_ms", "unlimited"},
        {"retention.bytes", "1B"},      {"retention.bytes", "1000000"},
        {"min.compaction.lag.ms", "0"}, {"retention_check_interval_ms", "30"},
        {"local.retention.ms", "1"}};
    (void)state;

    for (size_t i = 0; i < countof(rows); i++) {
        assert_int_equal(retention_unit_check(rows[i][0], rows[i][1], NULL), STI_OK);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_small_numbers_need_a_unit),
                                       cmocka_unit_test(test_other_values_pass)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
