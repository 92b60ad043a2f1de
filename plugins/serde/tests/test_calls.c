/* test_calls.c -- the interface streamit.serde with the real worker. The registry is a stand-in,
 * which runs while the worker waits for it. So it can end the worker at an exact point of a call. */
#include <semaphore.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdlib.h>

#include <cmocka.h>

#include "../service.h"
#include "streamit/schemas.h"
#include "tests/lib/test_host.h"

extern const struct sti_plugin sti_plugin_serde;

enum { GOOD = 1, FATAL = 2, UNKNOWN = 3, CALLS = 10 };

static struct fixture {
    struct test_host *th;
    struct service *service;
    const struct sti_serde *serde;
    struct sti_batch_builder *builder;
    sem_t done, gate;
    int signal_number; /* the worker gets it when it asks for FATAL */
    bool has_gate;     /* each lookup waits for `gate` */
    char askers[2 * CALLS];
    size_t asker_count;
    uint64_t synced_us, sync_count; /* a real registry must sync before it denies an id */
    struct buffer out;
} fix;

static const struct sti_request ann = {.struct_size = sizeof ann, .principal = "a", .peer = ""};
static const struct sti_request bob = {.struct_size = sizeof bob, .principal = "b", .peer = ""};

static int registry_get(void *self, const struct sti_schema_query *query, struct sti_err *err)
{
    (void)self;
    if (fix.has_gate) {
        (void)sem_wait(&fix.gate);
        fix.askers[fix.asker_count++] = query->caller.principal[0];
    }
    if (query->id == FATAL) {
        (void)kill(fix.service->worker.pid, fix.signal_number);
    }
    if (query->id >= UNKNOWN && (query->since_us == 0 || query->since_us != fix.synced_us)) {
        fix.synced_us = query->since_us;
        fix.sync_count++;
    }
    if (query->id >= UNKNOWN) {
        return sti_err_set(err, STI_E_NOT_FOUND, "no such schema");
    }

    query->visit(query->arg, "{\"type\":\"AVRO\",\"schemas\":[\"\\\"long\\\"\"]}");
    return STI_OK;
}

static int setup(void **state)
{
    static const struct service_conf conf = {-1, 600000, 600000};
    static const struct sti_schemas registry = {
        .iface = {sizeof registry, STI_SCHEMAS_MAJOR, STI_SCHEMAS_MINOR, STI_SCHEMAS_ID, 0},
        .get = registry_get};
    void *self;
    (void)state;

    fix = (struct fixture){.th = test_host_new("/nonexistent", 4),
                           .serde = (const void *)sti_plugin_serde.provides[0]};
    (void)sem_init(&fix.done, 0, 0);
    (void)sem_init(&fix.gate, 0, 0);
    test_host_provide(fix.th, "registry", &registry.iface, NULL);
    assert_int_equal(sti_batch_builder_new(&fix.builder, STI_CODEC_LZ4, 0, NULL), STI_OK);
    assert_int_equal(
        sti_plugin_serde.life->create(test_host_for(fix.th, "serde"), &conf, &self, NULL), STI_OK);
    fix.service = self;
    return sti_plugin_serde.life->start(self, NULL);
}

static int teardown(void **state)
{
    (void)state;
    assert_int_equal(sti_plugin_serde.life->stop(fix.service, 600000, NULL), STI_OK);
    assert_int_equal(fix.service->worker.pid, 0);
    sti_plugin_serde.life->destroy(fix.service);
    test_host_free(fix.th);
    sti_batch_builder_free(fix.builder);
    free(fix.out.data);
    return 0;
}

/* Each row adds its JSON or its error, and a mark: "?" if it is undecided. */
static void on_row(struct sti_serde_decode *call, const struct sti_serde_row *row)
{
    const char *text = row->value.json != NULL ? row->value.json : row->value.error;
    (void)call;

    buffer_put(&fix.out, text, strlen(text));
    buffer_put8(&fix.out, row->is_undecided ? '?' : ';');
}

static void on_decoded(struct sti_serde_decode *call)
{
    (void)call;
    (void)sem_post(&fix.done);
}

/* A call for one batch. The record at offset i has the schema ids[i], and the value i. */
static struct sti_serde_decode call_of(const uint8_t *ids, size_t count)
{
    struct sti_serde_decode call = {.struct_size = sizeof call,
                                    .flags = STI_SERDE_PARTS,
                                    .request = &ann,
                                    .topic = "t",
                                    .to = (int64_t)count,
                                    .visit = on_row,
                                    .done = on_decoded};

    for (size_t i = 0; i < count; i++) {
        const uint8_t value[] = {0, 0, 0, 0, ids[i], (uint8_t)(2 * i)};
        assert_int_equal(
            sti_batch_builder_append(fix.builder, 1, NULL, 0, value, sizeof value, NULL, 0, NULL),
            STI_OK);
    }
    assert_int_equal(sti_batch_builder_finish(fix.builder, &call.batches, &call.batches_len, NULL),
                     STI_OK);
    return call;
}

/* Repeat a call until it has read all records, or fails. @return its rows */
static const char *decode_all(struct sti_serde_decode *call)
{
    fix.out.len = 0;
    do {
        assert_int_equal(fix.serde->decode(fix.service, call, NULL), STI_OK);
        (void)sem_wait(&fix.done);
        call->from = call->next;
    } while (call->status == STI_OK && call->next < call->to);

    buffer_put8(&fix.out, 0);
    return (const char *)fix.out.data;
}

static void only_the_record_that_crashes_the_worker_stays_bytes(void **state)
{
    struct sti_serde_decode call = call_of((const uint8_t[]){GOOD, GOOD, FATAL, GOOD}, 4);
    (void)state;

    fix.signal_number = SIGTRAP; /* a sanitizer would handle SIGSEGV */
    assert_string_equal(decode_all(&call), "0;1;the decoder has crashed;3;");
    assert_int_equal(test_host_metric(fix.th, "streamit_serde_failures_total", NULL), 2);
}

static void a_kill_fails_one_call_and_blames_no_record(void **state)
{
    struct sti_serde_decode call = call_of((const uint8_t[]){FATAL, GOOD}, 2);
    (void)state;

    fix.signal_number = SIGKILL;
    assert_string_equal(decode_all(&call), "");
    assert_int_equal(call.status, STI_E_UNAVAILABLE);

    fix.signal_number = 0;
    assert_string_equal(decode_all(&call), "0;1;");
}

static void a_filter_hands_over_what_it_cannot_decode(void **state)
{
    struct sti_serde_decode call = call_of((const uint8_t[]){GOOD, GOOD, UNKNOWN}, 3);
    (void)state;

    call.filter = "value > 0";
    assert_string_equal(decode_all(&call), "1;");
    assert_int_equal(call.undecided_count, 1);
    assert_int_equal(call.undecided_offset, 2);

    call.from = 0;
    call.flags |= STI_SERDE_UNDECIDED;
    assert_string_equal(decode_all(&call), "1;no such schema?");
}

static void one_sync_of_the_registry_serves_a_call(void **state)
{
    struct sti_serde_decode call = call_of((const uint8_t[]){UNKNOWN, UNKNOWN + 1, UNKNOWN + 2}, 3);
    (void)state;

    assert_int_equal(fix.serde->decode(fix.service, &call, NULL), STI_OK);
    (void)sem_wait(&fix.done);
    assert_int_equal(fix.sync_count, 1);
}

static void a_batch_beyond_the_limit_is_named(void **state)
{
    struct sti_serde_decode call = call_of((const uint8_t[50]){GOOD}, 50);
    (void)state;

    call.inflated_max = 100;
    assert_string_equal(decode_all(&call), "");
    assert_int_equal(call.status, STI_E_MESSAGE_TOO_LARGE);
    assert_int_equal(call.next, 50);
}

static void a_client_does_not_wait_for_the_backlog_of_another(void **state)
{
    struct sti_serde_decode calls[CALLS], one = call_of((const uint8_t[]){GOOD}, 1);
    (void)state;

    fix.has_gate = true;
    for (size_t i = 0; i < CALLS; i++) {
        calls[i] = one;
        calls[i].request = i == CALLS - 1 ? &bob : &ann;
        assert_int_equal(fix.serde->decode(fix.service, &calls[i], NULL), STI_OK);
    }
    for (size_t i = 0; i < CALLS; i++) {
        (void)sem_post(&fix.gate);
        (void)sem_wait(&fix.done);
    }
    assert_in_range(strcspn(fix.askers, "b"), 1, 2);
}

static void on_value(struct sti_serde_encode *call, uint32_t index, const uint8_t *data, size_t len)
{
    (void)call;
    buffer_put8(&fix.out, (uint8_t)index);
    buffer_put(&fix.out, data, len);
}

static void on_encoded(struct sti_serde_encode *call)
{
    (void)call;
    (void)sem_post(&fix.done);
}

static void encoding_ends_at_the_value_that_does_not_fit(void **state)
{
    const struct sti_serde_value values[] = {{.schema_id = GOOD, .json = "1", .json_len = 1},
                                             {.schema_id = GOOD, .json = "2", .json_len = 1},
                                             {.schema_id = GOOD, .json = "[]", .json_len = 2},
                                             {.schema_id = GOOD, .json = "3", .json_len = 1}};
    struct sti_serde_encode call = {.struct_size = sizeof call,
                                    .value_count = 4,
                                    .request = &ann,
                                    .topic = "t",
                                    .values = values,
                                    .visit = on_value,
                                    .done = on_encoded};
    const uint8_t expected[] = {0, 0, 0, 0, 0, GOOD, 2, 1, 0, 0, 0, 0, GOOD, 4};
    (void)state;

    assert_int_equal(fix.serde->encode(fix.service, &call, NULL), STI_OK);
    (void)sem_wait(&fix.done);
    assert_int_equal(call.status, STI_E_INVALID_ARGUMENT);
    assert_int_equal(call.next, 2);
    assert_int_equal(fix.out.len, sizeof expected);
    assert_memory_equal(fix.out.data, expected, sizeof expected);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {TEST(only_the_record_that_crashes_the_worker_stays_bytes),
                                       TEST(a_kill_fails_one_call_and_blames_no_record),
                                       TEST(a_filter_hands_over_what_it_cannot_decode),
                                       TEST(one_sync_of_the_registry_serves_a_call),
                                       TEST(a_batch_beyond_the_limit_is_named),
                                       TEST(a_client_does_not_wait_for_the_backlog_of_another),
                                       TEST(encoding_ends_at_the_value_that_does_not_fit)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
