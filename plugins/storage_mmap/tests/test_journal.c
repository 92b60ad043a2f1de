/* test_journal.c -- the shared journal: replay, old entries, failures and limits.
 *
 * A crash is played by copying the instance's folder, and putting the copy back after the stop. A
 * test then spoils the bytes that only the journal had made durable.
 */
#include "log_fixture.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "journal.h"

enum { PARTS = 4, PAYLOAD = 200, BATCH = STI_BATCH_HEADER_LEN + PAYLOAD, COUNT = 5 };

#define AWAIT(condition)                                                                           \
    for (int waited = 0; !(condition); waited++) {                                                 \
        assert_true(waited < 100000);                                                              \
        (void)usleep(200);                                                                         \
    }

static const char *const topics[PARTS] = {"a", "b", "c", "d"};
static struct fixture fx;
static struct sti_storage_partition *parts[PARTS];
static char folder[300], copy[300], journal[400];
static const char *_Atomic failing, *_Atomic blocking;
static _Atomic int error, hits;

static int hook(const char *point)
{
    const char *fails = failing, *blocks = blocking;
    if (blocks != NULL && strcmp(point, blocks) == 0) {
        hits++;
        AWAIT(blocking == NULL);
    }

    if (fails != NULL && strcmp(point, fails) == 0) {
        hits++;
        return error;
    }
    return 0;
}

static uint64_t metric(const char *name)
{
    return test_host_metric(fx.th, name, "storage=\"storage_mmap\"");
}

static uint64_t frames(void)
{
    return metric("streamit_storage_journal_syncs_total");
}

static bool has_state_topic(void)
{
    return access(journal, F_OK) == 0;
}

static struct sti_storage_state state_of(int i)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    fx.api->state(parts[i], &state);
    return state;
}

static int open_part(int i, uint32_t flags)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    return fixture_open(&fx, topics[i], flags, &parts[i], &state);
}

static void append(int i, int32_t epoch)
{
    assert_int_equal(
        fixture_append_epoch(&fx, parts[i], state_of(i).written_end, 1, PAYLOAD, 1, 1, epoch, NULL),
        STI_OK);
}

static void await_synced(int i)
{
    AWAIT(state_of(i).synced_end == state_of(i).written_end);
}

static void commit(int i, int count, int32_t epoch)
{
    while (count-- > 0) {
        append(i, epoch);
        await_synced(i);
    }
}

/* Give each partition COUNT batches. Only the first one is synced in its segment. */
static void begin(void)
{
    fixture_start(&fx);
    for (int i = 0; i < PARTS; i++) {
        assert_int_equal(open_part(i, STI_STORAGE_CREATE), STI_OK);
        commit(i, COUNT, 0);
    }
}

static void stop(void)
{
    for (int i = 0; i < PARTS; i++) {
        if (parts[i] != NULL) {
            (void)fx.api->close(parts[i], NULL);
            parts[i] = NULL;
        }
    }

    if (fx.self != NULL) {
        fixture_stop(&fx);
    }
}

static void crash(void)
{
    int status;
    pid_t pid = fork();
    if (pid == 0) {
        execlp("cp", "cp", "-a", folder, copy, NULL);
        _exit(1);
    }

    assert_int_equal(waitpid(pid, &status, 0), pid);
    assert_int_equal(status, 0);
    stop();
    test_dir_remove(strdup(folder));
    assert_int_equal(rename(copy, folder), 0);
}

/* Fill the bytes after the first batch with `byte`, up to `end`. With `byte` -1, cut them off. */
static void spoil(int i, int byte, size_t end)
{
    char path[400];
    size_t len;

    fixture_segment_path(&fx, topics[i], 0, ".log", path, sizeof path);
    uint8_t *data = fixture_slurp(path, &len);
    memset(data + BATCH, byte, MIN(end, len) - BATCH);
    fixture_spill(path, data, byte < 0 ? BATCH : len);
    free(data);
}

static void expect(int i, int64_t end, int32_t epoch)
{
    struct fixture_read read;

    assert_int_equal(open_part(i, 0), STI_OK);
    assert_int_equal(state_of(i).written_end, end);
    assert_int_equal(state_of(i).last_epoch, epoch);
    assert_int_equal(fixture_read(&fx, parts[i], 0, end, 1 << 20, 0, &read), STI_OK);
    assert_int_equal(fixture_read_check(&read, 0), end);
    fixture_read_release(&read);
}

static int setup(void **state)
{
    (void)state;

    fixture_init(&fx, 4);
    fixture_use_journal(&fx);
    fixture_option(&fx, "idle_close_ms", 3600000);
    (void)snprintf(folder, sizeof folder, "%s/storage_mmap", fx.dir);
    (void)snprintf(copy, sizeof copy, "%s/copy", fx.dir);
    (void)snprintf(journal, sizeof journal, "%s/" SEGLOG_JOURNAL_FILE, folder);
    error = EIO;
    hits = 0;
    sti_fault_set_hook(hook);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    failing = blocking = NULL;
    stop();
    fixture_fini(&fx);
    return 0;
}

static void test_partitions_share_a_sync(void **state)
{
    (void)state;

    begin();
    uint64_t before = frames();
    blocking = "journal.sync";
    append(0, 0);
    AWAIT(hits == 1);

    for (int i = 1; i < PARTS; i++) {
        append(i, 0);
    }

    assert_int_equal(state_of(0).synced_end, COUNT);
    blocking = NULL;

    for (int i = 0; i < PARTS; i++) {
        await_synced(i);
    }

    assert_int_equal(frames(), before + 2);
    assert_int_equal(metric("streamit_storage_syncs_total"), PARTS);
    stop();
    assert_false(has_state_topic());
}

static void test_only_concurrent_syncs_start_it(void **state)
{
    (void)state;

    fixture_option(&fx, "journal_min_partitions", 2);
    begin();
    assert_int_equal(frames(), 0);

    seglog_journal_count_sync(parts[0]->store->journal, 1); /* a sync of another partition */
    AWAIT((commit(0, 1, 0), frames() > 0));
}

static void test_not_for_large_appends_or_without_permission(void **state)
{
    (void)state;

    fx.append_flags = 0;
    fx.settings.segment_bytes = 1 << 20;
    begin();
    fx.append_flags = STI_APPEND_MAY_JOURNAL;
    commit(0, 1, 0);
    assert_int_equal(fixture_append(&fx, parts[0], COUNT + 1, 1, SEGLOG_ENTRY_BYTES_MAX, 1, 1),
                     STI_OK);

    await_synced(0);
    assert_false(has_state_topic());
}

static void test_the_start_restores_partitions_that_nobody_opens(void **state)
{
    (void)state;

    begin();
    crash();
    spoil(0, -1, SIZE_MAX);
    spoil(1, 0, BATCH + 100);
    spoil(2, 0x5a, SIZE_MAX);
    fixture_start(&fx);
    assert_false(has_state_topic());

    crash();
    fixture_start(&fx);

    for (int i = 0; i < PARTS; i++) {
        expect(i, COUNT, 0);
        assert_int_equal(state_of(i).flags, 0);
    }
}

static void test_a_missing_journal_is_a_possible_loss(void **state)
{
    (void)state;
    begin();
    crash();
    spoil(0, -1, SIZE_MAX);
    assert_int_equal(unlink(journal), 0);

    /* The finding outlasts a start that does not open the partition. */
    fixture_start(&fx);
    crash();
    fixture_start(&fx);
    expect(0, 1, 0);
    assert_int_equal(state_of(0).flags, STI_STORAGE_STATE_MAYBE_SHORT);

    /* It also outlasts an open, because the broker may not have reported it yet. */
    crash();
    fixture_start(&fx);
    expect(0, 1, 0);
    assert_int_equal(state_of(0).flags, STI_STORAGE_STATE_MAYBE_SHORT);

    commit(0, 1, 0);
    stop();
    fixture_start(&fx);
    expect(0, 2, 0);
    assert_int_equal(state_of(0).flags, 0);
}

static void test_entries_from_the_tail_cache(void **state)
{
    (void)state;
    struct fixture_read read;

    begin();
    for (int64_t end = COUNT; end < 30; end++) {
        assert_int_equal(fixture_read(&fx, parts[0], end - 1, end, BATCH, STI_READ_MEMORY, &read),
                         STI_OK);
        fixture_read_release(&read);
        commit(0, 1, 0);
    }

    assert_true(seglog_segment_active(parts[0])->file->tail.len >= BATCH);
    crash();
    spoil(0, -1, SIZE_MAX);
    fixture_start(&fx);
    expect(0, 30, 0);
}

/* A file system that copies nothing, after an earlier call was interrupted. */
/* NOLINTBEGIN(bugprone-reserved-identifier,cert-dcl37-c,cert-dcl51-cpp) */
ssize_t __wrap_copy_file_range(int in, off_t *in_pos, int out, off_t *out_pos, size_t len,
                               unsigned flags);
ssize_t __wrap_copy_file_range(int in, off_t *in_pos, int out, off_t *out_pos, size_t len,
                               unsigned flags)
{
    (void)in, (void)in_pos, (void)out, (void)out_pos, (void)len, (void)flags;
    hits++;
    errno = EINTR;
    return 0;
}
/* NOLINTEND(bugprone-reserved-identifier,cert-dcl37-c,cert-dcl51-cpp) */

static void test_the_copy_of_a_truncation_ignores_a_stale_errno(void **state)
{
    (void)state;
    struct fixture_read read;
    fx.settings.segment_bytes = 1 << 20;
    begin();
    assert_int_equal(fixture_append(&fx, parts[0], COUNT, 1, 100000, 1, 1), STI_OK);
    commit(0, 1, 0);

    assert_int_equal(fixture_read(&fx, parts[0], 0, COUNT + 2, 1 << 20, 0, &read), STI_OK);
    assert_int_equal(fx.api->truncate(parts[0], COUNT + 1, NULL), STI_OK);
    fixture_read_release(&read);
    assert_int_equal(hits, 1);

    stop();
    fixture_start(&fx);
    expect(0, COUNT + 1, 0);
}

static bool is_idle(struct fair_queue *queue)
{
    pthread_mutex_lock(&queue->mu);
    bool idle = queue->running == 0;
    pthread_mutex_unlock(&queue->mu);
    return idle;
}

static void test_old_entries_do_not_return(void **state)
{
    (void)state;

    begin();
    assert_int_equal(fx.api->truncate(parts[0], 1, NULL), STI_OK);
    commit(0, 2, 1);
    assert_int_equal(fx.api->reset(parts[1], 0, NULL), STI_OK);
    assert_int_equal(fx.api->discard(parts[2], NULL), STI_OK);
    assert_int_equal(fixture_remove(&fx, topics[2]), STI_OK);

    AWAIT(is_idle(&parts[0]->store->fair_queue)); /* the removal must not disturb the copy */
    assert_int_equal(open_part(2, STI_STORAGE_CREATE), STI_OK); /* with the same topic ID */
    assert_int_equal(fx.api->discard(parts[3], NULL), STI_OK);
    expect(3, COUNT, 0);
    assert_int_equal(fx.api->truncate(parts[3], 0, NULL), STI_OK);

    for (int i = 1; i < PARTS; i++) {
        commit(i, 3, 1);
    }

    crash();
    fixture_start(&fx);

    for (int i = 0; i < PARTS; i++) {
        expect(i, 3, 1);
    }
}

static void test_a_failed_journal_is_deleted_and_not_retried(void **state)
{
    begin();
    error = strcmp(*state, "journal.write") == 0 ? ENOSPC : EIO;
    failing = *state;
    commit(0, 1, 0);
    AWAIT(!has_state_topic());
    assert_int_equal(metric("streamit_storage_syncs_total"), 2 * PARTS);
    assert_int_equal(hits, 1);
    assert_int_equal(fx.failed_count, 0);
}

static void test_it_stays_for_a_segment_that_cannot_be_synced(void **state)
{
    (void)state;

    begin();
    failing = "flush.before_sync";
    assert_int_equal(fx.api->truncate(parts[0], 1, NULL), STI_E_IO);

    failing = NULL;
    stop();
    assert_true(has_state_topic());

    spoil(0, 0, SIZE_MAX);
    error = ENOSPC;
    failing = "journal.replay";
    fixture_start(&fx);
    assert_int_equal(open_part(0, 0), STI_E_DISK_FULL);
    expect(1, COUNT, 0);

    commit(1, 2, 0);
    failing = NULL;
    expect(0, COUNT, 0);

    AWAIT(!has_state_topic());
}

static void test_its_size_is_limited(void **state)
{
    (void)state;

    fixture_option(&fx, "journal_bytes_max",
                   (int64_t)(PARTS * (COUNT - 1) + 1) * SEGLOG_FRAME_ALIGN);
    begin();
    AWAIT(!has_state_topic());
    assert_int_equal(metric("streamit_storage_syncs_total"), 2 * PARTS);
    AWAIT((commit(0, 1, 0), has_state_topic()));
}

static void test_its_age_is_limited(void **state)
{
    (void)state;
    fixture_option(&fx, "idle_close_ms", 10);
    begin();
    assert_true(frames() > 0);
    AWAIT(!has_state_topic() && metric("streamit_storage_open_segments") == 0);
}

static void expect_failed_start(int status)
{
    void *self;

    assert_int_equal(
        sti_plugin.life->create(test_host_for(fx.th, sti_plugin.name), fx.conf, &self, NULL),
        STI_OK);
    assert_int_equal(sti_plugin.life->start(self, NULL), status);

    sti_plugin.life->destroy(self);
    assert_true(has_state_topic());
}

static void test_corruption_stops_the_start(void **state)
{
    (void)state;
    size_t len, last = (size_t)PARTS * (COUNT - 1) * SEGLOG_FRAME_ALIGN;

    begin();
    crash();
    uint8_t *data = fixture_slurp(journal, &len);

    for (size_t pos = 0; pos < last; pos += pos % SEGLOG_FRAME_ALIGN < 24 ? 6 : 5 * 512 - 24) {
        data[pos] ^= 0x10;
        fixture_spill(journal, data, len);
        data[pos] ^= 0x10;
        expect_failed_start(STI_E_DATA_LOSS);
    }

    fixture_spill(journal, data, last + 100); /* an unfinished last frame is no corruption */
    free(data);
    spoil(PARTS - 1, -1, SIZE_MAX);
    fixture_start(&fx);
    expect(PARTS - 1, COUNT - 1, 0);
}

static int first_read_fails(const char *point)
{
    return strcmp(point, "file.pread") == 0 && hits++ == 0 ? EIO : 0;
}

static void test_frames_after_a_bad_first_block_are_restored(void **state)
{
    (void)state;

    begin();
    crash();
    spoil(PARTS - 1, -1, SIZE_MAX);
    sti_fault_set_hook(first_read_fails);
    expect_failed_start(STI_E_IO);
    assert_int_equal(unlink(journal), 0);

    fixture_start(&fx);
    expect(PARTS - 1, COUNT, 0);
}

static void test_a_failed_replay_or_recovery_distrusts_the_page_cache(void **state)
{
    (void)state;
    char marker[400];

    fixture_path(&fx, topics[0], SEGLOG_FILE_SYNC_FAILED, marker, sizeof marker);
    begin();
    crash();
    failing = "journal.replay";
    fixture_start(&fx);
    assert_int_equal(unlink(marker), 0);

    failing = "flush.before_sync";
    assert_int_equal(open_part(0, 0), STI_E_IO);
    assert_int_equal(access(marker, F_OK), 0);

    failing = NULL;
    expect(0, COUNT, 0);
    assert_int_equal(access(marker, F_OK), -1);
}

static void test_a_repeated_removal_releases_it(void **state)
{
    (void)state;

    begin();
    assert_int_equal(fx.api->discard(parts[0], NULL), STI_OK);
    parts[0] = NULL;
    failing = "remove.after_rename";
    assert_int_equal(fixture_remove(&fx, topics[0]), STI_E_IO);
    assert_int_equal(fixture_remove(&fx, topics[0]), STI_OK);

    stop();
    assert_false(has_state_topic());
}

static void test_a_roll_without_descriptors_poisons_nothing(void **state)
{
    (void)state;
    struct rlimit files;

    fx.settings.segment_bytes = (int64_t)(COUNT + 1) * BATCH;
    begin();
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &files), 0);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &(struct rlimit){0, files.rlim_max}), 0);

    int rc = fixture_append_epoch(&fx, parts[0], COUNT, 1, PAYLOAD, 1, 2, 0, NULL);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &files), 0);
    assert_int_equal(rc, STI_E_RESOURCE_EXHAUSTED);

    commit(0, 2, 0);
    assert_int_equal(state_of(0).written_end, COUNT + 2);
    assert_int_equal(fx.failed_count, 0);
}

#define CASE(f, state) cmocka_unit_test_prestate_setup_teardown(f, setup, teardown, state)
int main(void)
{
    static char write_point[] = "journal.write", sync_point[] = "journal.sync";
    const struct CMUnitTest tests[] = {
        CASE(test_partitions_share_a_sync, NULL),
        CASE(test_only_concurrent_syncs_start_it, NULL),
        CASE(test_not_for_large_appends_or_without_permission, NULL),
        CASE(test_the_start_restores_partitions_that_nobody_opens, NULL),
        CASE(test_a_missing_journal_is_a_possible_loss, NULL),
        CASE(test_entries_from_the_tail_cache, NULL),
        CASE(test_the_copy_of_a_truncation_ignores_a_stale_errno, NULL),
        CASE(test_old_entries_do_not_return, NULL),
        CASE(test_a_failed_journal_is_deleted_and_not_retried, write_point),
        CASE(test_a_failed_journal_is_deleted_and_not_retried, sync_point),
        CASE(test_it_stays_for_a_segment_that_cannot_be_synced, NULL),
        CASE(test_its_size_is_limited, NULL),
        CASE(test_its_age_is_limited, NULL),
        CASE(test_corruption_stops_the_start, NULL),
        CASE(test_frames_after_a_bad_first_block_are_restored, NULL),
        CASE(test_a_failed_replay_or_recovery_distrusts_the_page_cache, NULL),
        CASE(test_a_repeated_removal_releases_it, NULL),
        CASE(test_a_roll_without_descriptors_poisons_nothing, NULL),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
