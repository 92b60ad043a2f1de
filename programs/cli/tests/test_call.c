/* test_call.c -- the conversion of messages to JSON, and the arguments of a generic call. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <string.h>

#include <cmocka.h>

#include "call.h"
#include "lib/base/xalloc.h"
#include "streamit/base64.h"

/* ---- what call.c uses of others ---- */

int cli_connect(struct cli *cli)
{
    (void)cli;
    return CLI_FAILED;
}

int cli_error(int code, const struct sti_err *err)
{
    (void)err;
    fail_msg("error %d", code);
    return CLI_FAILED;
}

json_t *cli_json_name(const char *name)
{
    return json_string(name);
}

char *cli_base64(const uint8_t *data, size_t len)
{
    char *text = xcalloc(1, STI_BASE64_LEN(len) + 1);
    (void)sti_base64_encode(text, data, len, true);
    return text;
}

/* ---- tests ---- */

static void assert_has(const ProtobufCMessage *message, const char *part)
{
    json_t *json = cli_message_json(message);
    char *text = json_dumps(json, JSON_COMPACT);

    if (strstr(text, part) == NULL) {
        fail_msg("%s lacks %s", text, part);
    }
    free(text);
    json_decref(json);
}

static void test_absent_fields_are_null(void **state)
{
    Streamit__V1__ProduceResult result = STREAMIT__V1__PRODUCE_RESULT__INIT;
    (void)state;

    assert_has(&result.base, "\"error\":null");
    assert_has(&result.base, "\"log_end\":null");
    assert_has(&result.base, "\"topic\":\"\"");

    result.known_log_end_case = STREAMIT__V1__PRODUCE_RESULT__KNOWN_LOG_END_LOG_END;
    result.log_end = INT64_MIN;
    assert_has(&result.base, "\"log_end\":-9223372036854775808");
}

static void test_lists_enums_and_bytes(void **state)
{
    Streamit__V1__MissingNode known = STREAMIT__V1__MISSING_NODE__INIT, newer = known;
    Streamit__V1__ListClientsResponse list = STREAMIT__V1__LIST_CLIENTS_RESPONSE__INIT;
    Streamit__V1__FetchResult fetched = STREAMIT__V1__FETCH_RESULT__INIT;
    (void)state;

    known.node_id = -1;
    newer.code = (Streamit__V1__ErrorCode)999;
    list.missing_nodes = (Streamit__V1__MissingNode *[]){&known, &newer};
    list.n_missing_nodes = 2;
    assert_has(&list.base, "\"clients\":[],\"has_more\":false");
    assert_has(&list.base, "[{\"node_id\":-1,\"code\":\"OK\"},{\"node_id\":0,\"code\":999}]");

    fetched.batches = (ProtobufCBinaryData){2, (uint8_t[]){0, 255}};
    assert_has(&fetched.base, "\"batches\":\"AP8=\"");
}

static int call(const char *method, const char *request, uint32_t flags)
{
    void *response;
    size_t len;
    return sti_admin_call(NULL, method, request, strlen(request), flags, &response, &len, NULL);
}

static void test_invalid_calls_are_not_sent(void **state)
{
    (void)state;

    assert_int_equal(call("Nothing", "", 0), STI_E_INVALID_ARGUMENT);
    assert_int_equal(call("FetchStream", "", 0), STI_E_INVALID_ARGUMENT);
    assert_int_equal(call("ListClients", "\xff", 0), STI_E_INVALID_ARGUMENT);
    assert_int_equal(call("ListClients", "", 0x80), STI_E_INVALID_ARGUMENT);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_absent_fields_are_null),
                                       cmocka_unit_test(test_lists_enums_and_bytes),
                                       cmocka_unit_test(test_invalid_calls_are_not_sent)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
