/* test_storage_template.c -- errors of the storage template that conformance does not require. */
#include "storage_fixture.h"

static void test_a_truncation_below_the_log_is_refused(void **state)
{
    struct fixture fx;
    struct sti_storage_partition *part;
    struct sti_storage_state opened = {.struct_size = sizeof opened};
    (void)state;

    fixture_init(&fx, 1);
    fixture_start(&fx);
    assert_int_equal(fixture_open(&fx, "t", STI_STORAGE_CREATE, &part, &opened), STI_OK);
    assert_int_equal(fx.api->reset(part, 10, NULL), STI_OK);

    /* First without a segment, then with one. The append shows that the log end has not moved. */
    for (int64_t end = 10; end < 12; end++) {
        assert_int_equal(fx.api->truncate(part, 0, NULL), STI_E_OFFSET_OUT_OF_RANGE);
        assert_int_equal(fixture_append(&fx, part, end, 1, 100, 1, 1), STI_OK);
    }

    assert_int_equal(fx.api->close(part, NULL), STI_OK);
    fixture_fini(&fx);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_truncation_below_the_log_is_refused),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
