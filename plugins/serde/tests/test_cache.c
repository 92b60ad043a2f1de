/* test_cache.c -- the worker's cache of schemas. The test takes the place of the plugin. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

#include "../worker/worker.h"

enum { UNKNOWN_MIN = 1000, SYMBOLS = 100 };

static struct buffer reply;
static size_t reply_pos;

/* Each id below UNKNOWN_MIN is an enum with a name of its own. */
void worker_send(const void *data, size_t len)
{
    if (len != sizeof(struct wire_need)) {
        return;
    }

    uint32_t id = ((const struct wire_need *)data)->id.number;
    char text[4096];
    int used = snprintf(text, sizeof text,
                        "{\"type\":\"AVRO\",\"schemas\":[\"{\\\"type\\\":\\\"enum\\\","
                        "\\\"name\\\":\\\"E%u\\\",\\\"symbols\\\":[\\\"s\\\"",
                        id);
    for (int i = 0; i < SYMBOLS; i++) {
        used += snprintf(text + used, sizeof text - (size_t)used, ",\\\"s%d\\\"", i);
    }
    used += snprintf(text + used, sizeof text - (size_t)used, "]}\"]}");

    const struct wire_schema head = {.len = id < UNKNOWN_MIN ? (size_t)used : 0,
                                     .err.code = id < UNKNOWN_MIN ? STI_OK : STI_E_NOT_FOUND};
    reply.len = reply_pos = 0;
    buffer_put(&reply, &head, sizeof head);
    buffer_put(&reply, text, head.len);
}

void worker_receive(void *data, size_t len)
{
    memcpy(data, reply.data + reply_pos, len);
    reply_pos += len;
}

void worker_out_of_memory(void)
{
    abort();
}

static struct serde_schema *parsed_of(struct job *job, uint32_t number)
{
    const struct known_schema *schema =
        job_schema(job, &(struct sti_schema_id){.number = number}, false, &(struct sti_err){0});
    return schema == NULL ? NULL : schema->parsed;
}

static void the_schemas_of_a_record_stay_however_large_they_are(void **state)
{
    struct job job = {.memory_bytes = 100}; /* so each schema is too large for the cache */
    (void)state;

    /* The references keep a new schema from getting the same address. */
    struct serde_schema *key = serde_schema_ref(parsed_of(&job, 1));
    struct serde_schema *value = serde_schema_ref(parsed_of(&job, 2));
    assert_false(schemas_are_full(&job));

    struct serde_schema *other = serde_schema_ref(parsed_of(&job, 3));
    assert_true(schemas_are_full(&job));
    job.asked_count = 0;
    assert_ptr_equal(parsed_of(&job, 1), key);
    schemas_trim(&job);

    job.asked_count = 0;
    assert_ptr_equal(parsed_of(&job, 1), key);
    assert_ptr_equal(parsed_of(&job, 3), other);
    assert_false(schemas_are_full(&job));
    assert_ptr_not_equal(parsed_of(&job, 2), value);

    serde_schema_unref(key);
    serde_schema_unref(value);
    serde_schema_unref(other);
}

static void unknown_ids_do_not_end_a_job(void **state)
{
    struct job job = {.memory_bytes = 1 << 30};
    (void)state;

    for (uint32_t i = 0; i < 1000; i++) {
        assert_null(parsed_of(&job, UNKNOWN_MIN + i));
        assert_false(schemas_are_full(&job));
    }
    assert_non_null(parsed_of(&job, 1));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_schemas_of_a_record_stay_however_large_they_are),
        cmocka_unit_test(unknown_ids_do_not_end_a_job)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
