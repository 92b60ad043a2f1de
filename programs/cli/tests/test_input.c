/* test_input.c -- tests that each input format yields exact records, or an error that names the
 * line.
 */
#include <fcntl.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>

#include "input.h"

static char path[] = "/tmp/streamit-input-XXXXXX";
static struct input input;

static void open_text(const struct input_options *options, const char *text, size_t max)
{
    struct sti_err err;
    int fd = open(path, O_WRONLY | O_TRUNC);

    assert_true(fd >= 0);
    assert_int_equal(write(fd, text, strlen(text)), (ssize_t)strlen(text));
    close(fd);
    assert_int_equal(input_open(&input, options, max, &err), STI_OK);
}

static void expect_bytes(const void *data, size_t len, const char *expected, size_t expected_len)
{
    if (expected == NULL) {
        assert_null(data);
    } else {
        assert_non_null(data);
        assert_int_equal(len, expected_len);
        assert_memory_equal(data, expected, len);
    }
}

static struct sti_producer_record expect(const char *key, const char *value)
{
    struct sti_producer_record record;
    struct sti_err err;

    sti_err_clear(&err);
    int rc = input_next(&input, &record, &err);
    assert_string_equal(err.msg, "");
    assert_int_equal(rc, STI_OK);
    expect_bytes(record.key, record.key_len, key, key == NULL ? 0 : strlen(key));
    expect_bytes(record.value, record.value_len, value, value == NULL ? 0 : strlen(value));
    return record;
}

static void expect_error(int code, const char *text)
{
    struct sti_producer_record record;
    struct sti_err err;

    assert_int_equal(input_next(&input, &record, &err), code);
    if (strstr(err.msg, text) == NULL) {
        fail_msg("\"%s\" is not in \"%s\"", text, err.msg);
    }
}

static void expect_end(void)
{
    struct sti_producer_record record;
    struct sti_err err;
    assert_int_equal(input_next(&input, &record, &err), STI_E_END);
    input_close(&input);
}

static void test_a_key_ends_at_the_first_separator(void **state)
{
    struct sti_record_header header = {"h", "1", 1, 1};
    struct input_options options = {.path = path,
                                    .separator = "::",
                                    .separator_len = 2,
                                    .null_value = "NULL",
                                    .headers = &header,
                                    .header_count = 1};
    (void)state;

    open_text(&options, "a::b::c\n::\nk::NULL\nno key:\n", 100);
    struct sti_producer_record record = expect("a", "b::c");
    assert_ptr_equal(record.headers, &header);
    assert_int_equal(record.timestamp_ms, STI_TIMESTAMP_NOW);
    assert_int_equal(record.partition, STI_PARTITION_ANY);
    expect("", "");
    expect("k", NULL);
    expect_error(STI_E_INVALID_ARGUMENT, "line 4: the line does not contain the --key-separator");

    input_close(&input);
}

static void test_a_whole_file_is_one_record(void **state)
{
    struct input_options options = {.path = path, .form = INPUT_WHOLE};
    (void)state;

    open_text(&options, "<a>\n</a>\n", 9);
    expect(NULL, "<a>\n</a>\n");
    expect_end();

    open_text(&options, "", 9);
    expect(NULL, "");
    expect_end();

    open_text(&options, "<a>\n</a>\n\n", 9);
    expect_error(STI_E_MESSAGE_TOO_LARGE, "longer than the largest message, 9 bytes");
    input_close(&input);
}

static void test_json_carries_every_byte(void **state)
{
    struct sti_record_header more = {"h", "1", 1, 1};
    struct input_options options = {.path = path,
                                    .form = INPUT_JSON,
                                    .keep_partitions = true,
                                    .headers = &more,
                                    .header_count = 1};
    (void)state;

    open_text(&options,
              "{\"topic\":\"t\",\"partition\":3,\"offset\":7,\"timestamp\":1700000000000,"
              "\"key_base64\":\"/wA=\",\"value_base64\":\"/w==\",\"headers\":[{\"name\":\"n\","
              "\"value\":null},{\"name_base64\":\"/w==\",\"value\":\"\\u0000\\n\"}]}\r\n"
              "\n"
              "{\"records\":2,\"bytes\":4,\"seconds\":0.1,\"records_per_s\":20,\"mb_per_s\":0.0,"
              "\"errors\":0,\"latency_ms\":{}}\n"
              "{\"partition\":0,\"key\":null,\"value\":\"\"}",
              100);

    struct sti_producer_record record;
    struct sti_err err;
    assert_int_equal(input_next(&input, &record, &err), STI_OK);
    expect_bytes(record.key, record.key_len, "\xff\0", 2);
    expect_bytes(record.value, record.value_len, "\xff", 1);
    assert_int_equal(record.partition, 3);
    assert_int_equal(record.timestamp_ms, 1700000000000);
    assert_int_equal(record.header_count, 3);
    assert_null(record.headers[0].value);
    expect_bytes(record.headers[1].name, record.headers[1].name_len, "\xff", 1);
    expect_bytes(record.headers[1].value, record.headers[1].value_len, "\0\n", 2);
    assert_string_equal(record.headers[2].name, "h");

    for (int i = 0; i < 2; i++) { /* the empty line, and what `consume --json` ends with */
        assert_int_equal(input_next(&input, &record, &err), STI_E_WOULD_BLOCK);
    }

    expect(NULL, "");
    expect_end();
}

static void test_json_that_is_no_record_is_refused(void **state)
{
    static const struct {
        const char *line, *why;
    } cases[] = {
        {"hello", "expected a JSON object"},
        {"[1]", "expected a JSON object"},
        {"{\"value\":\"v\"} x", "expected a JSON object"},
        {"{\"value\":1}", "\"value\" must be a string or null"},
        {"{\"key\":\"k\"}", "expected either \"value\" or \"value_base64\""},
        {"{\"value\":\"v\",\"value_base64\":\"\"}", "expected either"},
        {"{\"val\":\"v\"}", "unknown member \"val\""},
        {"{\"path\":\"/\",\"latency_ms\":12}", "unknown member \"path\""},
        {"{\"value\":\"v\",\"latency_ms\":{}}", "unknown member \"latency_ms\""},
        {"{\"value_base64\":\"=\"}", "\"value_base64\" is no base64"},
        {"{\"value_base64\":\"a===\"}", "no base64"},
        {"{\"value_base64\":\"ab c\"}", "no base64"},
        {"{\"value\":\"v\",\"timestamp\":\"now\"}", "\"timestamp\" must be a whole number"},
        {"{\"value\":\"v\",\"partition\":-1}", "\"partition\" must be a whole number from 0"},
        {"{\"value\":\"v\",\"headers\":{\"a\":\"b\"}}", "\"headers\" must be an array"},
        {"{\"value\":\"v\",\"headers\":[1]}", "a header must be an object"},
        {"{\"value\":\"v\",\"headers\":[{\"name\":null,\"value\":null}]}", "is null"},
        {"{\"value\":\"v\"}", "no \"partition\""},
        {"{\"partition\":0,\"value\":\"12345678901\"}",
         "11 bytes, longer than the largest message, 10 bytes"},
    };
    struct input_options options = {.path = path, .form = INPUT_JSON, .keep_partitions = true};
    (void)state;

    for (size_t i = 0; i < countof(cases); i++) {
        char text[200];
        (void)snprintf(text, sizeof text, "{\"partition\":0,\"value\":\"v\"}\n%s\n", cases[i].line);
        open_text(&options, text, 10);
        expect(NULL, "v");
        bool large = strstr(cases[i].why, "largest") != NULL;
        expect_error(large ? STI_E_MESSAGE_TOO_LARGE : STI_E_INVALID_ARGUMENT, cases[i].why);
        input_close(&input);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_key_ends_at_the_first_separator),
        cmocka_unit_test(test_a_whole_file_is_one_record),
        cmocka_unit_test(test_json_carries_every_byte),
        cmocka_unit_test(test_json_that_is_no_record_is_refused),
    };

    int fd = mkstemp(path);
    if (fd < 0) {
        return 1;
    }

    close(fd);
    int failed = cmocka_run_group_tests(tests, NULL, NULL);
    unlink(path);
    return failed;
}
