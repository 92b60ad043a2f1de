/* test_plugin_marker.c -- the file that says which engine wrote an instance's folder. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "file_trace.h"
#include "lib/datadir/plugin_marker.h"
#include "test_host.h"

static char *dir;

static const struct plugin_marker mapped = {.instance = "store", .engine = "storage_mmap"};
static const struct plugin_marker memory = {.instance = "store", .engine = "storage_memory"};
static const struct plugin_marker second = {.instance = "cache", .engine = "storage_memory"};

/* The call of readdir that brings this to 0 fails. */
static unsigned readdir_countdown;

struct dirent *real_readdir(DIR *listing) __asm__("__real_readdir64");
struct dirent *failing_readdir(DIR *listing) __asm__("__wrap_readdir64");

struct dirent *failing_readdir(DIR *listing)
{
    if (readdir_countdown > 0 && --readdir_countdown == 0) {
        errno = EIO;
        return NULL;
    }
    return real_readdir(listing);
}

static int check(const struct plugin_marker *one, const struct plugin_marker *two,
                 struct sti_err *err)
{
    const struct plugin_marker *const engines[] = {one, two, NULL};
    *err = (struct sti_err){0};
    return plugin_marker_check(dir, engines, (one != NULL ? 1u : 0u) + (two != NULL ? 1u : 0u),
                               err);
}

static void path_of(const char *name, char *out, size_t size)
{
    snprintf(out, size, "%s/%s", dir, name);
}

static void put(const char *name, const char *text, size_t len)
{
    char path[512];

    path_of(name, path, sizeof path);
    int fd = open(path, O_WRONLY | O_CREAT | O_TRUNC, 0640);
    assert_true(fd >= 0);
    assert_int_equal(write(fd, text, len), len);
    close(fd);
}

static size_t get(const char *name, char *text, size_t size)
{
    char path[512];

    path_of(name, path, sizeof path);
    int fd = open(path, O_RDONLY);
    assert_true(fd >= 0);

    ssize_t len = read(fd, text, size);
    assert_true(len >= 0);
    close(fd);
    return (size_t)len;
}

static void folder(const char *name)
{
    char path[512];
    path_of(name, path, sizeof path);
    assert_int_equal(mkdir(path, 0750), 0);
}

/* A folder `store` that storage_mmap has written. */
static void written_by_mapped(void)
{
    struct sti_err err = {0};
    folder("store");
    assert_int_equal(plugin_marker_write(dir, &mapped, &err), STI_OK);
    folder("store/t-0");
}

static void test_a_failed_listing_hides_no_data(void **state)
{
    (void)state;
    struct sti_err err;
    unsigned nth = 0;

    written_by_mapped();
    while (readdir_countdown == 0) {
        readdir_countdown = ++nth;
        assert_int_not_equal(check(&memory, NULL, &err), STI_OK);
    }

    readdir_countdown = 0;
    assert_true(nth > 2);
}

static void test_the_same_engine_is_let_in(void **state)
{
    (void)state;
    struct sti_err err;

    written_by_mapped();
    assert_int_equal(check(&mapped, NULL, &err), STI_OK);
    assert_int_equal(check(&mapped, &second, &err), STI_OK);
    assert_int_equal(plugin_marker_write(dir, &mapped, &err), STI_OK);
    assert_int_equal(check(&mapped, NULL, &err), STI_OK);
}

static void test_another_engine_is_refused_by_name(void **state)
{
    (void)state;
    struct sti_err err;
    char text[700];

    written_by_mapped();
    assert_int_equal(check(&memory, NULL, &err), STI_E_CONFIG);
    snprintf(text, sizeof text,
             "plugins.store loads storage_memory, but %.80s/store holds data of storage_mmap: load "
             "storage_mmap there; see \"Changing an engine\" in docs/guides/operators.md",
             dir);
    assert_string_equal(err.msg, text);
}

static void test_an_instance_that_is_gone_is_refused_by_name(void **state)
{
    (void)state;
    struct sti_err err;
    char text[700];

    written_by_mapped();
    assert_int_equal(check(&second, NULL, &err), STI_E_CONFIG);
    snprintf(text, sizeof text,
             "%.80s/store holds data of storage_mmap, and plugins has no instance store: configure "
             "it; see \"Changing an engine\" in docs/guides/operators.md",
             dir);
    assert_string_equal(err.msg, text);
}

static void test_a_corrupt_folder_is_no_instance(void **state)
{
    (void)state;
    struct sti_err err;
    char from[512], to[512];

    written_by_mapped();
    path_of("store", from, sizeof from);
    path_of("store.damaged-1798250000000", to, sizeof to);
    assert_int_equal(rename(from, to), 0);
    assert_int_equal(check(&mapped, NULL, &err), STI_OK);
}

static void test_an_empty_folder_binds_nobody(void **state)
{
    (void)state;
    struct sti_err err = {0};
    char text[64] = "";

    folder("store");
    assert_int_equal(plugin_marker_write(dir, &mapped, &err), STI_OK);
    assert_int_equal(check(&memory, NULL, &err), STI_OK);
    assert_int_equal(check(NULL, NULL, &err), STI_OK);
    assert_int_equal(plugin_marker_write(dir, &memory, &err), STI_OK);

    size_t len = get("store/engine", text, sizeof text - 1);
    assert_true(len > 0);
    assert_int_equal(strncmp(text, "engine=storage_memory\n", 22), 0);
}

static void test_what_keeps_nothing_gets_no_folder(void **state)
{
    (void)state;
    struct sti_err err = {0};
    char path[512];

    assert_int_equal(plugin_marker_write(dir, &second, &err), STI_OK);
    path_of("cache", path, sizeof path);
    assert_int_equal(access(path, F_OK), -1);
}

static void test_foreign_folders_and_old_ones_say_nothing(void **state)
{
    (void)state;
    struct sti_err err;

    folder("holiday");
    put("holiday/photo", "x", 1);
    folder("store");
    put("store/t-0", "x", 1);
    put("a-file", "x", 1);
    assert_int_equal(check(&memory, NULL, &err), STI_OK);
}

/* Every byte of the file flipped, and the file cut at every length. */
static void test_corruption_of_the_file_is_named(void **state)
{
    (void)state;
    struct sti_err err;
    char text[128], bad[128], where[600];

    written_by_mapped();
    size_t len = get("store/engine", text, sizeof text);
    assert_true(len > 20);

    snprintf(where, sizeof where, "%.100s/store/engine is corrupt: restore it, or remove it", dir);
    for (size_t i = 0; i < len; i++) {
        memcpy(bad, text, len);
        bad[i] = (char)(bad[i] ^ 4);
        put("store/engine", bad, len);
        assert_int_equal(check(&mapped, NULL, &err), STI_E_DATA_LOSS);
        assert_non_null(strstr(err.msg, where));
    }

    put("store/engine", text, 0); /* a loss of power before it was on disk: it says nothing */
    assert_int_equal(check(&memory, NULL, &err), STI_OK);

    for (size_t i = 1; i < len; i++) {
        put("store/engine", text, i);
        assert_int_equal(check(&mapped, NULL, &err), STI_E_DATA_LOSS);
    }

    put("store/engine", text, len);
    assert_int_equal(check(&mapped, NULL, &err), STI_OK);

    /* The remedy that the sentence names. */
    put("store/engine", "?", 1);
    char path[512];
    path_of("store/engine", path, sizeof path);
    assert_int_equal(unlink(path), 0);
    assert_int_equal(check(&mapped, NULL, &err), STI_OK);
    assert_int_equal(plugin_marker_write(dir, &mapped, &err), STI_OK);
    assert_int_equal(get("store/engine", bad, sizeof bad), len);
    assert_memory_equal(bad, text, len);
}

static void test_it_is_synced_before_its_rename(void **state)
{
    (void)state;

    file_trace_start(dir);
    written_by_mapped();
    assert_file_calls("write store/engine.tmp", "sync store/engine.tmp", "rename store/engine");
}

/* A link that returned after its disk was unmounted would stop the next start. */
static void test_a_disk_is_forgotten_durably(void **state)
{
    (void)state;
    char link[512];
    struct sti_err err = {0};
    snprintf(link, sizeof link, "id %s/disk\n", dir);
    folder("store");
    folder("disk");
    put("store/" PLUGIN_MARKER_LINK, link, strlen(link));
    put("disk/" PLUGIN_MARKER_ID, link, strlen(link));

    file_trace_start(dir);
    assert_int_equal(plugin_marker_forget(dir, NULL, 0, &err), STI_OK);
    assert_file_calls("unlink store/folder", "sync store");
}

static int setup(void **state)
{
    (void)state;
    dir = test_dir_new("engine");
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    test_dir_remove(dir);
    return 0;
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_the_same_engine_is_let_in, setup, teardown),
        cmocka_unit_test_setup_teardown(test_another_engine_is_refused_by_name, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_corrupt_folder_is_no_instance, setup, teardown),
        cmocka_unit_test_setup_teardown(test_an_instance_that_is_gone_is_refused_by_name, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_an_empty_folder_binds_nobody, setup, teardown),
        cmocka_unit_test_setup_teardown(test_what_keeps_nothing_gets_no_folder, setup, teardown),
        cmocka_unit_test_setup_teardown(test_foreign_folders_and_old_ones_say_nothing, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_corruption_of_the_file_is_named, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_failed_listing_hides_no_data, setup, teardown),
        cmocka_unit_test_setup_teardown(test_it_is_synced_before_its_rename, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_disk_is_forgotten_durably, setup, teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
