/* test_sync_order.c -- a put and a remove are durable when they complete. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <semaphore.h>
#include <stdlib.h>
#include <string.h>

#include "file_trace.h"
#include "streamit/objects.h"
#include "test_host.h"

extern const struct sti_plugin sti_plugin_objects_folder;
static const struct sti_plugin *const plugin = &sti_plugin_objects_folder;

static char *dir;
static struct test_host *th;
static void *self;
static const struct sti_objects *api;
static sem_t completed;
static int result;

static void done(struct sti_objects_call *call, int status, const struct sti_err *err)
{
    (void)call;
    (void)err;
    result = status;
    sem_post(&completed);
}

/* Trace one call until it completes. */
static void run(int (*start)(void *, struct sti_objects_call *, struct sti_err *), const char *key)
{
    const struct sti_slice content = sti_slice_borrow("x", 1);
    struct sti_objects_call call = {.struct_size = sizeof call,
                                    .timeout_ms = 60000,
                                    .key = key,
                                    .slices = &content,
                                    .slice_count = 1,
                                    .done = done};

    file_trace_start(dir);
    assert_int_equal(start(self, &call, NULL), STI_OK);
    assert_int_equal(sem_wait(&completed), 0);
    assert_int_equal(result, STI_OK);
}

static void test_a_put_syncs_its_file_and_each_folder_above_it(void **state)
{
    (void)state;

    run(api->put, "a/b/c");
    assert_file_calls("write ~tmp/*", "sync ~tmp/*", "rename a/b/c", "sync a/b", "sync a",
                      "sync .");
}

static void test_a_remove_syncs_the_folder_that_remains(void **state)
{
    (void)state;
    run(api->put, "d/1");
    run(api->put, "d/2");

    run(api->remove, "d/1");
    assert_file_calls("unlink d/1", "sync d");

    run(api->remove, "d/2");
    assert_file_calls("unlink d", "sync .");
}

static int setup(void **state)
{
    dir = test_dir_new("objects");
    th = test_host_new(dir, 1);
    api = (const struct sti_objects *)(const void *)plugin->provides[0];
    sem_init(&completed, 0, 0);

    const int64_t calls_max = 1;
    char *conf = *state = calloc(1, plugin->conf_size);
    for (const struct sti_option *const *option = plugin->options; *option != NULL; option++) {
        if (strcmp((*option)->key, "path") == 0) {
            memcpy(conf + (*option)->offset, &dir, sizeof dir);
        } else if (strcmp((*option)->key, "calls_max") == 0) {
            memcpy(conf + (*option)->offset, &calls_max, sizeof calls_max);
        }
    }

    assert_int_equal(plugin->life->create(test_host_for(th, plugin->name), conf, &self, NULL),
                     STI_OK);
    return plugin->life->start(self, NULL);
}

static int teardown(void **state)
{
    assert_int_equal(plugin->life->stop(self, 60000, NULL), STI_OK);
    plugin->life->destroy(self);
    free(*state);

    sem_destroy(&completed);
    test_host_free(th);
    test_dir_remove(dir);
    return 0;
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_put_syncs_its_file_and_each_folder_above_it),
        cmocka_unit_test(test_a_remove_syncs_the_folder_that_remains),
    };
    return cmocka_run_group_tests(tests, setup, teardown);
}
