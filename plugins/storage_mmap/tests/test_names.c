/* test_names.c -- a topic never uses the folder of one whose name differs only in case. */
#include <dirent.h>
#include <fcntl.h>
#include <limits.h>
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>
#include <sys/stat.h>
#include <unistd.h>

#include "storage_fixture.h"

#include "streamit/log_files.h"

enum { CREATE = STI_STORAGE_CREATE | STI_STORAGE_SET_ASIDE, RECORDS = 3 };

static struct fixture fx;
static struct sti_storage_state state = {.struct_size = sizeof state};

/* ---- a file system that ignores case, and keeps the spelling of a new name ------------------- */

static _Atomic bool ignores_case;

int real_openat(int dir_fd, const char *path, int flags, ...) __asm__("__real_openat64");
int folding_openat(int dir_fd, const char *path, int flags, ...) __asm__("__wrap_openat64");
int real_mkdirat(int dir_fd, const char *path, mode_t mode) __asm__("__real_mkdirat");
int folding_mkdirat(int dir_fd, const char *path, mode_t mode) __asm__("__wrap_mkdirat");
int folding_mkdir(const char *path, mode_t mode) __asm__("__wrap_mkdir");

typedef int stat_fn(int dir_fd, const char *path, struct stat *st, int flags);
stat_fn real_fstatat __asm__("__real_fstatat64");
stat_fn folding_fstatat __asm__("__wrap_fstatat64");

typedef int rename_fn(int from_fd, const char *from, int to_fd, const char *to);
rename_fn real_renameat __asm__("__real_renameat");
rename_fn folding_renameat __asm__("__wrap_renameat");

/* Give the first part of a path the spelling that it has in the folder. */
static const char *fold(int dir_fd, const char *path, char out[PATH_MAX])
{
    int fd = ignores_case ? real_openat(dir_fd, ".", O_RDONLY | O_DIRECTORY) : -1;
    DIR *dir = fd < 0 ? NULL : fdopendir(fd);
    if (dir == NULL) {
        return path;
    }

    size_t len = strcspn(path, "/");
    (void)snprintf(out, PATH_MAX, "%s", path);
    for (const struct dirent *entry; (entry = readdir(dir)) != NULL;) {
        if (strlen(entry->d_name) == len && strncasecmp(entry->d_name, path, len) == 0) {
            memcpy(out, entry->d_name, len);
        }
    }

    (void)closedir(dir);
    return out;
}

int folding_openat(int dir_fd, const char *path, int flags, ...)
{
    char folded[PATH_MAX];
    return real_openat(dir_fd, fold(dir_fd, path, folded), flags, 0640);
}

int folding_mkdirat(int dir_fd, const char *path, mode_t mode)
{
    char folded[PATH_MAX];
    return real_mkdirat(dir_fd, fold(dir_fd, path, folded), mode);
}

int folding_mkdir(const char *path, mode_t mode)
{
    char parent[PATH_MAX];
    const char *name = strrchr(path, '/') + 1;
    (void)snprintf(parent, sizeof parent, "%.*s", (int)(name - path), path);

    int dir_fd = real_openat(AT_FDCWD, parent, O_RDONLY | O_DIRECTORY);
    int rc = folding_mkdirat(dir_fd, name, mode);
    (void)close(dir_fd);
    return rc;
}

int folding_fstatat(int dir_fd, const char *path, struct stat *st, int flags)
{
    char folded[PATH_MAX];
    return real_fstatat(dir_fd, fold(dir_fd, path, folded), st, flags);
}

int folding_renameat(int from_fd, const char *from, int to_fd, const char *to)
{
    char folded[PATH_MAX];
    return real_renameat(from_fd, fold(from_fd, from, folded), to_fd, to);
}

/* ---- helpers --------------------------------------------------------------------------------- */

static int setup(void **unused)
{
    (void)unused;
    ignores_case = true;
    fixture_init(&fx, 2);
    fixture_start(&fx);
    return 0;
}

static int teardown(void **unused)
{
    (void)unused;
    fixture_fini(&fx);
    return 0;
}

static void create_with_records(const char *topic)
{
    struct sti_storage_partition *part;
    assert_int_equal(fixture_open(&fx, topic, CREATE, &part, &state), STI_OK);
    assert_int_equal(fixture_append(&fx, part, 0, RECORDS, 10, 1, 1), STI_OK);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
}

static void assert_has_records(const char *topic)
{
    struct sti_storage_partition *part;
    assert_int_equal(fixture_open(&fx, topic, 0, &part, &state), STI_OK);
    assert_int_equal(state.written_end, RECORDS);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
}

/* `Orders` can neither create, open nor remove the folder that its name leads to. */
static void assert_other_spelling_is_refused(void)
{
    struct sti_storage_partition *part;
    char path[PATH_MAX];

    assert_int_equal(fixture_open(&fx, "Orders", CREATE, &part, &state), STI_E_IN_USE);
    assert_int_equal(fixture_open(&fx, "Orders", 0, &part, &state), STI_E_NOT_FOUND);
    assert_int_equal(fixture_remove(&fx, "Orders"), STI_OK);

    fixture_path(&fx, "orders", "", path, sizeof path);
    assert_int_equal(access(path, F_OK), 0);
}

/* ---- tests ----------------------------------------------------------------------------------- */

static void test_the_first_spelling_keeps_its_folder_until_it_is_removed(void **unused)
{
    (void)unused;
    create_with_records("orders");
    assert_other_spelling_is_refused();
    assert_has_records("orders");

    assert_int_equal(fixture_remove(&fx, "orders"), STI_OK);
    create_with_records("Orders");
}

static void test_a_folder_without_a_topic_id_is_not_taken(void **unused)
{
    static const char *const files[] = {STI_FILE_META, STI_FILE_RECOVERY};
    char path[PATH_MAX];
    (void)unused;

    create_with_records("orders");
    for (size_t i = 0; i < countof(files); i++) {
        fixture_path(&fx, "orders", files[i], path, sizeof path);
        assert_int_equal(unlink(path), 0);
    }

    assert_other_spelling_is_refused();
    assert_has_records("orders");
}

/* One request can create both topics at the same time. */
static void test_a_folder_that_is_being_created_is_not_shared(void **unused)
{
    char path[PATH_MAX];
    (void)unused;

    fixture_path(&fx, "orders", "", path, sizeof path);
    assert_int_equal(real_mkdirat(AT_FDCWD, path, 0750), 0);

    assert_other_spelling_is_refused();
    create_with_records("orders");
}

static void test_both_spellings_work_where_case_counts(void **unused)
{
    char path[PATH_MAX];
    (void)unused;

    ignores_case = false;
    create_with_records("orders");

    /* With the folder of an interrupted creation, the spelling is looked up. */
    fixture_path(&fx, "Orders", "", path, sizeof path);
    assert_int_equal(real_mkdirat(AT_FDCWD, path, 0750), 0);
    create_with_records("Orders");

    assert_has_records("Orders");
    assert_int_equal(fixture_remove(&fx, "Orders"), STI_OK);
    assert_has_records("orders");
}

static void test_an_instance_does_not_take_the_folder_of_another(void **unused)
{
    const struct sti_lifecycle *life = sti_plugin.life;
    struct sti_err err = {0};
    void *second = NULL;
    (void)unused;

    int rc = life->create(test_host_for(fx.th, "Storage_mmap"), fx.conf, &second, &err);
    if (rc == STI_OK) {
        rc = life->start(second, &err);
        assert_int_not_equal(rc, STI_OK);
        life->destroy(second);
    }

    assert_int_equal(rc, STI_E_CONFIG);
    assert_non_null(strstr(err.msg, "ignores case"));
}

int main(void)
{
#define CASE(f) cmocka_unit_test_setup_teardown(f, setup, teardown)
    const struct CMUnitTest tests[] = {
        CASE(test_the_first_spelling_keeps_its_folder_until_it_is_removed),
        CASE(test_a_folder_without_a_topic_id_is_not_taken),
        CASE(test_a_folder_that_is_being_created_is_not_shared),
        CASE(test_both_spellings_work_where_case_counts),
        CASE(test_an_instance_does_not_take_the_folder_of_another),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
