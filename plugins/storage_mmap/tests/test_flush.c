/* test_flush.c -- tests that the synced end never passes the data that was really synced.
 *
 * Each segment records how many of its bytes a sync has covered. Hooks at fault points force the
 * races.
 */
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "storage_fixture.h"

#include "log_fixture.h"
#include "storage_mmap.h"

enum { PAYLOAD = 939, LEN = PAYLOAD + 61 };

static struct fixture fx;
static struct sti_storage_partition *part;

static int setup_with(uint32_t threads)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    fixture_init(&fx, threads);
    fixture_start(&fx);
    return fixture_open(&fx, "t", STI_STORAGE_CREATE, &part, &state);
}

static int setup(void **state)
{
    (void)state;
    return setup_with(3);
}

static int setup_one_thread(void **state)
{
    (void)state;
    return setup_with(1);
}

static int teardown(void **state)
{
    (void)state;

    sti_fault_set_hook(NULL);
    if (part != NULL) {
        (void)fx.api->close(part, NULL);
    }

    part = NULL;
    fixture_fini(&fx);
    return 0;
}

static void append(int64_t offset, uint32_t batches)
{
    assert_int_equal(fixture_append(&fx, part, offset, 1, PAYLOAD, 1, batches), STI_OK);
}

/* Every byte below the synced end was covered by a sync. @return the synced end */
static int64_t check_truth(void)
{
    bool ok = true;

    pthread_mutex_lock(&part->mu);
    int64_t end = part->synced_end;
    for (uint32_t i = 0; i < part->seg_count; i++) {
        const struct seglog_segment *seg = part->segs[i];
        int64_t covered = seg->base_offset + seg->synced_size / LEN;
        int64_t next = i + 1 < part->seg_count ? part->segs[i + 1]->base_offset : part->written_end;
        int64_t claimed = end < next ? end : next;
        ok = ok && (claimed <= seg->base_offset || covered >= claimed);
    }
    pthread_mutex_unlock(&part->mu);

    assert_true(ok);
    return end;
}

/* ---- an append between the search and the publishing --------------------------------------- */

struct sync_twice {
    struct sti_storage_sync op;
    _Atomic int done, seen_syncs, appended;
    _Atomic bool waits;
};
static struct sync_twice twice;

static void twice_done(struct sti_storage_sync *op, int status, const struct sti_err *err)
{
    (void)err;
    assert_int_equal(status, STI_OK);
    ((struct sync_twice *)(void *)op)->done++;
}

/* Request a second sync during the first, and publish an append during that empty second round. */
static int append_in_the_window(const char *point)
{
    if (strcmp(point, "flush.before_sync") == 0 && twice.seen_syncs++ == 0) {
        twice.op = (struct sti_storage_sync){.struct_size = sizeof twice.op, .done = twice_done};
        assert_int_equal(fx.api->sync(part, &twice.op), STI_OK);
    } else if (strcmp(point, "flush.before_publish") == 0 && twice.seen_syncs == 1 &&
               part->synced_end == part->written_end && twice.appended++ == 0) {
        append(part->written_end, 1);
    }
    return 0;
}

static void test_append_beside_an_empty_round(void **state)
{
    (void)state;

    memset(&twice, 0, sizeof twice);
    append(0, 3);
    sti_fault_set_hook(append_in_the_window);
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);

    for (int i = 0; i < 1000 && twice.done == 0; i++) {
        test_host_settle(fx.th, NULL);
    }

    sti_fault_set_hook(NULL);
    assert_int_equal(twice.done, 1);
    assert_int_equal(twice.appended, 1);
    assert_int_equal(check_truth(), 3);
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
    assert_int_equal(check_truth(), 4);
}

/* ---- a truncation that is being synced ------------------------------------------------------- */

/* A sync request during that sync must wait for it, although no record is unsynced. */
static int ask_meanwhile(const char *point)
{
    if (strcmp(point, "flush.before_sync") == 0 && twice.seen_syncs++ == 0) {
        twice.op = (struct sti_storage_sync){.struct_size = sizeof twice.op, .done = twice_done};
        assert_int_equal(fx.api->sync(part, &twice.op), STI_OK);
        twice.waits = twice.done == 0 && part->segs[0]->cut != 0; /* as would an append */
    }
    return 0;
}

static void test_a_cut_counts_when_it_is_synced(void **state)
{
    (void)state;

    memset(&twice, 0, sizeof twice);
    append(0, 3);
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
    assert_int_equal(fx.api->truncate(part, 1, NULL), STI_OK);

    sti_fault_set_hook(ask_meanwhile);
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);

    for (int i = 0; i < 1000 && twice.done == 0; i++) {
        test_host_settle(fx.th, NULL);
    }

    sti_fault_set_hook(NULL);
    assert_true(twice.waits);
    assert_int_equal(twice.done, 1);
    assert_int_equal(part->segs[0]->cut, 0);
}

/* The next append begins a new segment, so the synced end lies in that one, behind the cut. */
static void test_a_cut_before_a_roll_is_synced(void **state)
{
    (void)state;

    append(0, 16);
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
    assert_int_equal(fx.api->truncate(part, 15, NULL), STI_OK);

    /* Too large for what is left, and of a higher epoch: it does not wait for a sync. */
    assert_int_equal(fixture_append_epoch(&fx, part, 15, 1, PAYLOAD + 500, 1, 1, 9, NULL), STI_OK);
    assert_int_equal(part->seg_count, 2);
    assert_int_not_equal(part->segs[0]->cut, 0);
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
    assert_int_equal(check_truth(), 16);
    assert_int_equal(part->segs[0]->cut, 0);
}

/* The new segment is cut too, and both end at the synced end. */
static void test_two_cuts_at_one_offset_are_synced(void **state)
{
    (void)state;

    append(0, 16);
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
    assert_int_equal(fx.api->truncate(part, 15, NULL), STI_OK);
    assert_int_equal(fixture_append_epoch(&fx, part, 15, 1, PAYLOAD + 500, 1, 1, 9, NULL), STI_OK);
    assert_int_equal(fx.api->truncate(part, 15, NULL), STI_OK);
    assert_int_equal(part->seg_count, 2);
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
    assert_int_equal(part->segs[0]->cut, 0);
    assert_int_equal(part->segs[1]->cut, 0);
}

/* A trim drops the segment that was cut. It can come back, with its old end, until the folder is
 * synced. */
static void test_a_cut_before_a_trim_is_synced(void **state)
{
    (void)state;

    append(0, 3);
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
    assert_int_equal(fx.api->truncate(part, 1, NULL), STI_OK);
    assert_int_equal(fx.api->trim(part, 1, NULL), STI_OK);
    assert_true(part->dir_dirty);
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
    assert_false(part->dir_dirty);
}

/* ---- a dirty segment behind synced ones ---------------------------------------------------- */

struct blocker {
    struct sti_task task;
    pthread_mutex_t mu;
};

static void block(struct sti_task *task)
{
    struct blocker *b = (struct blocker *)(void *)task;
    pthread_mutex_lock(&b->mu);
    pthread_mutex_unlock(&b->mu);
}

/* The end of the log is cut while an older segment is dirty; then the log rolls on before the sync
 * gets a thread. */
static void test_older_segment_is_not_missed(void **state)
{
    (void)state;
    struct blocker blocker = {.task = {.run = block}};
    const struct sti_host *host = test_host_for(fx.th, "storage_mmap");

    pthread_mutex_init(&blocker.mu, NULL);

    pthread_mutex_lock(&blocker.mu);
    host->post(host->ctx, &blocker.task); /* the only thread */
    append(0, 32);                        /* fills two segments */
    assert_int_equal(part->seg_count, 2);
    assert_int_equal(fx.api->truncate(part, 31, NULL), STI_OK);
    assert_int_equal(part->segs[0]->synced_size, 0);

    /* Too large for what is left of the second. */
    assert_int_equal(fixture_append(&fx, part, 31, 1, PAYLOAD + 500, 1, 1), STI_OK);
    assert_int_equal(part->seg_count, 3);
    pthread_mutex_unlock(&blocker.mu);

    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
    assert_int_equal(check_truth(), 32);
    test_host_settle(fx.th, NULL);
    pthread_mutex_destroy(&blocker.mu);
}

/* The first sync of a replacement is that of the staged log; the second one is the partition's. */
static int fail_second_sync(const char *point)
{
    return strcmp(point, "flush.before_sync") == 0 && twice.seen_syncs++ == 1 ? EIO : 0;
}

/* A replacement syncs the segments that it replaces. If that fails, the job must not retry it. */
static void test_failed_sync_of_a_replacement_poisons(void **state)
{
    (void)state;
    struct blocker blocker = {.task = {.run = block}, .mu = PTHREAD_MUTEX_INITIALIZER};
    const struct sti_host *host = test_host_for(fx.th, "storage_mmap");
    struct sti_storage_partition *staged;
    int64_t from = 0, to = 1;

    memset(&twice, 0, sizeof twice);

    pthread_mutex_lock(&blocker.mu);
    host->post(host->ctx, &blocker.task); /* the only thread: the sync of the roll must wait */
    append(0, 20);
    assert_int_equal(fx.api->stage(part, &from, &to, &staged, NULL), STI_OK);
    assert_int_equal(fixture_append(&fx, staged, from, (uint32_t)to, PAYLOAD, 1, 1), STI_OK);

    sti_fault_set_hook(fail_second_sync);
    int rc = fx.api->replace(part, staged, NULL);
    pthread_mutex_unlock(&blocker.mu);

    test_host_settle(fx.th, NULL);
    assert_int_equal(rc, STI_E_IO);
    assert_int_equal(check_truth(), 0);
    assert_true(part->poisoned);
}

/* ---- nothing to sync with ------------------------------------------------------------------ */

static _Atomic int refusals;

static int no_descriptors(const char *point)
{
    return strcmp(point, "file.open") == 0 && refusals-- > 0 ? EMFILE : 0;
}

/* A sync that cannot open its file has not failed: it is retried, and the requests complete. */
static void test_no_descriptor_is_no_failed_sync(void **state)
{
    (void)state;

    append(0, 3);

    pthread_mutex_lock(&part->mu);
    struct seglog_file *file = seglog_file_detach(part->segs[0]);
    pthread_mutex_unlock(&part->mu);

    seglog_file_release(file);
    refusals = 2;
    sti_fault_set_hook(no_descriptors);
    int64_t synced;
    assert_int_equal(fixture_sync(&fx, part, &synced), STI_OK);

    sti_fault_set_hook(NULL);
    assert_int_equal(synced, 3);
    assert_int_equal(check_truth(), 3);
    assert_int_equal(fx.failed_count, 0);
    assert_true(refusals <= 0);
    assert_true(test_host_logged(fx.th, "sync_put_off") > 0);

    append(3, 1);
}

/* ---- many at once -------------------------------------------------------------------------- */

static _Atomic bool stop;

static void *look_up(void *arg)
{
    uint64_t *found = arg;
    while (!stop) {
        int64_t offset, at;
        int rc = fx.api->offset_for_time(part, 1, &offset, &at, NULL);
        assert_true(rc == STI_OK || rc == STI_E_NOT_FOUND);
        struct sti_storage_state state = {.struct_size = sizeof state};
        fx.api->state(part, &state);
        assert_true(state.synced_end <= state.written_end);
        *found += rc == STI_OK ? 1 : 0;
    }
    return NULL;
}

/* Appends, rolls, trims, truncations and syncs beside lookups: the ends stay true. */
static void test_truth_under_load(void **state)
{
    (void)state;
    pthread_t thread;
    uint64_t found = 0;
    int64_t end = 0;

    stop = false;
    assert_int_equal(pthread_create(&thread, NULL, look_up, &found), 0);

    for (int round = 0; round < 300; round++) {
        append(end, 7);
        end += 7;

        if (round % 3 == 0) {
            assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
        }
        if (round % 5 == 0) {
            assert_int_equal(fx.api->trim(part, end - 30 > 0 ? end - 30 : 0, NULL), STI_OK);
        }

        if (round % 11 == 0) {
            assert_int_equal(fx.api->truncate(part, end - 10 > 0 ? end - 10 : 0, NULL), STI_OK);
            end = end - 10 > 0 ? end - 10 : 0;
        }
        (void)check_truth();
    }

    stop = true;
    pthread_join(thread, NULL);
    assert_true(found > 0);
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
    assert_int_equal(check_truth(), end);
}

/* What was written under another policy is synced as soon as the policy is `commit`. */
static void test_commit_holds_for_what_is_written(void **state)
{
    (void)state;

    append(0, 3);
    assert_int_equal(check_truth(), 0);
    struct sti_storage_settings settings = fx.settings;
    settings.flush_policy = STI_FLUSH_COMMIT;
    assert_int_equal(fx.api->configure(part, &settings, NULL), STI_OK);

    const struct timespec moment = {.tv_nsec = 1000000};
    for (int i = 0; i < 10000 && check_truth() < 3; i++) {
        nanosleep(&moment, NULL);
    }
    assert_int_equal(check_truth(), 3);
}

/* ---- a sync of the writer's that fails ----------------------------------------------------- */

static _Atomic int job_syncs, failed_syncs;

static void *append_and_fail(void *arg)
{
    int *rc = arg;
    *rc = fixture_append(&fx, part, 3, 1, PAYLOAD, 1, 1);
    return NULL;
}

static int first_sync_fails(const char *point)
{
    if (strcmp(point, "flush.before_sync") != 0) {
        return 0;
    }
    return failed_syncs++ == 0 ? EIO : 0;
}

static void set_policy(int32_t policy)
{
    pthread_mutex_lock(&part->mu);
    part->settings.flush_policy = policy;
    pthread_mutex_unlock(&part->mu);
}

/* The sync before an append fails; the job, which is wanted too, must not try it again and succeed,
 * however long it takes until the writer has come to poison the partition. */
static void test_failed_group_is_not_tried_again(void **state)
{
    (void)state;
    pthread_t thread;
    int rc = STI_OK;

    append(0, 3);
    ((struct seglog_conf *)(uintptr_t)part->store->conf)->flush_group_bytes_max = 4 * LEN - 1;
    set_policy(STI_FLUSH_COMMIT);
    failed_syncs = 0;
    sti_fault_set_hook(first_sync_fails);

    pthread_mutex_lock(&part->write_mu); /* the writer comes no further than the failure */
    assert_int_equal(pthread_create(&thread, NULL, append_and_fail, &rc), 0);

    const struct timespec moment = {.tv_nsec = 1000000};
    for (int i = 0; i < 100 && failed_syncs < 2; i++) {
        nanosleep(&moment, NULL);
        test_host_settle(fx.th, NULL);
    }
    pthread_mutex_unlock(&part->write_mu);

    pthread_join(thread, NULL);
    test_host_settle(fx.th, NULL);
    sti_fault_set_hook(NULL);
    assert_int_equal(rc, STI_E_IO);
    assert_int_equal(failed_syncs, 1);
    assert_int_equal(check_truth(), 0);
    assert_int_equal(fx.failed_count, 1);
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_E_POISONED);
}

static void refused_done(struct sti_storage_sync *op, int status, const struct sti_err *err)
{
    (void)err;
    assert_int_not_equal(status, STI_OK);
    ((struct sync_twice *)(void *)op)->done++;
}

/* Somebody wants a sync while the writer's own is under way, and fails. */
static int group_sync_fails(const char *point)
{
    if (strcmp(point, "flush.before_sync") == 0) {
        job_syncs++;
    } else if (strcmp(point, "segment.append.sync_group") == 0 && failed_syncs++ == 0) {
        const struct timespec moment = {.tv_nsec = 1000000};
        twice.op = (struct sti_storage_sync){.struct_size = sizeof twice.op, .done = refused_done};
        pthread_mutex_lock(&part->mu);
        seglog_segment_active(part)->cut = 1; /* so that the request has something to sync */
        pthread_mutex_unlock(&part->mu);
        assert_int_equal(fx.api->sync(part, &twice.op), STI_OK);
        for (int i = 0; i < 50 && job_syncs == 0; i++) {
            nanosleep(&moment, NULL);
        }
        return EIO;
    }
    return 0;
}

/* Of two syncs that meet a write error only one is told: none of the job's runs beside the
 * writer's, nor after it has failed. */
static void test_no_job_beside_the_writers_sync(void **state)
{
    (void)state;

    append(0, 12);
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
    seglog_flush_pause(part); /* waits for the job */
    seglog_flush_resume(part);
    set_policy(STI_FLUSH_COMMIT);
    fixture_option(&fx, "flush_group_bytes_max", INT64_C(5) * LEN);
    failed_syncs = job_syncs = 0;
    memset(&twice, 0, sizeof twice);
    sti_fault_set_hook(group_sync_fails);
    assert_int_equal(fixture_append(&fx, part, 12, 1, PAYLOAD, 1, 6), STI_E_IO); /* two segments */

    for (int i = 0; i < 1000 && twice.done == 0; i++) {
        test_host_settle(fx.th, NULL);
    }

    sti_fault_set_hook(NULL);
    assert_int_equal(twice.done, 1);
    assert_int_equal(failed_syncs, 1);
    assert_int_equal(job_syncs, 0);
    assert_int_equal(check_truth(), 12);
    assert_int_equal(fx.failed_count, 1);
}

/* A segment that a truncation cannot remove must not pass as removed: its records are back at the
 * next open. */
static void test_what_cannot_be_removed_is_not_forgotten(void **state)
{
    char path[512], away[520];
    struct sti_storage_state st = {.struct_size = sizeof st};
    (void)state;

    append(0, 20);
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
    fixture_segment_path(&fx, "t", 16, ".log", path, sizeof path);
    (void)snprintf(away, sizeof away, "%s.away", path);
    assert_int_equal(rename(path, away), 0);
    assert_int_equal(mkdir(path, 0700), 0); /* which nobody can unlink */
    assert_int_equal(fx.api->truncate(part, 10, NULL), STI_E_IO);
    assert_int_equal(fx.failed_count, 1);
    assert_int_equal(fx.api->close(part, NULL), STI_E_IO);
    assert_int_equal(rmdir(path), 0);
    assert_int_equal(rename(away, path), 0);
    assert_int_equal(fixture_open(&fx, "t", 0, &part, &st), STI_OK);
    assert_int_equal(st.written_end, 20);
    assert_int_equal(fx.api->truncate(part, 10, NULL), STI_OK);
    assert_int_equal(access(path, F_OK), -1);

    append(10, 1);
}

/* Retention goes by the time of the last append where records have no timestamp. A node that syncs
 * after a crash what the one before it has written must not make it younger. */
static void test_a_sync_changes_no_age(void **state)
{
    const struct timespec old[2] = {{.tv_sec = 1600000000}, {.tv_sec = 1600000000}};
    struct sti_storage_partition *other;
    struct sti_storage_state st = {.struct_size = sizeof st};
    int64_t end, newest;
    uint64_t bytes;
    char path[512];
    (void)state;

    append(0, 20);
    assert_int_equal(fixture_open(&fx, "u", STI_STORAGE_CREATE, &other, &st), STI_OK);
    assert_int_equal(fx.api->close(other, NULL), STI_OK);

    fixture_copy_folder(&fx, "t", "u");
    fixture_reboot(&fx, "u", 0); /* nothing is known to be synced */
    fixture_segment_path(&fx, "u", 0, ".log", path, sizeof path);
    assert_int_equal(utimensat(AT_FDCWD, path, old, 0), 0);
    assert_int_equal(fixture_open(&fx, "u", 0, &other, &st), STI_OK);
    assert_int_equal(fixture_sync(&fx, other, NULL), STI_OK);
    assert_int_equal(fx.api->segment(other, 0, &end, &bytes, &newest), STI_OK);
    assert_int_equal(newest, 1600000000000);
    assert_int_equal(fx.api->close(other, NULL), STI_OK);
}

/* ---- many partitions ----------------------------------------------------------------------- */

static pthread_rwlock_t slow_disk = PTHREAD_RWLOCK_INITIALIZER;

static int wait_for_disk(const char *point)
{
    if (strcmp(point, "flush.before_sync") == 0) {
        pthread_rwlock_rdlock(&slow_disk);
        pthread_rwlock_unlock(&slow_disk);
    }
    return 0;
}

static void test_background_syncs_leave_a_thread_free(void **state)
{
    (void)state;
    static const char *const topics[] = {"a", "b", "c"}; /* one for each thread */
    struct sti_storage_partition *parts[3];
    struct sti_storage_state opened = {.struct_size = sizeof opened};

    part->store->fair_queue.max = 2;
    for (int i = 0; i < 3; i++) {
        assert_int_equal(fixture_open(&fx, topics[i], STI_STORAGE_CREATE, &parts[i], &opened),
                         STI_OK);
        assert_int_equal(fixture_append(&fx, parts[i], 0, 1, PAYLOAD, 1, 1), STI_OK);
    }

    pthread_rwlock_wrlock(&slow_disk);
    sti_fault_set_hook(wait_for_disk);

    for (int i = 0; i < 3; i++) {
        seglog_flush_request(parts[i], 1);
    }

    test_host_settle(fx.th, NULL);
    pthread_rwlock_unlock(&slow_disk);

    for (int i = 0; i < 3; i++) {
        assert_int_equal(fixture_sync(&fx, parts[i], NULL), STI_OK);
        assert_int_equal(fx.api->close(parts[i], NULL), STI_OK);
    }
}

static atomic_uint cache_drops;

/* Replaces the function of libc: what is really cached depends on the machine. */
int posix_fadvise(int fd, off_t offset, off_t len, int advise)
{
    (void)fd;
    cache_drops += advise == POSIX_FADV_DONTNEED && offset == 0 && len == 0 ? 1u : 0u;
    return 0;
}

static void test_only_closed_segments_without_readers_leave_the_cache(void **state)
{
    (void)state;
    static const struct {
        uint32_t flags, batches, drops;
    } steps[] = {{STI_APPEND_NO_READERS, 1, 0}, {STI_APPEND_NO_READERS, 16, 1}, {0, 16, 0}};

    for (size_t i = 0; i < countof(steps); i++) {
        cache_drops = 0;
        fx.append_flags = steps[i].flags;
        append(part->written_end, steps[i].batches); /* a segment holds 16 */
        assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
        assert_int_equal(cache_drops, steps[i].drops);
    }
}

static _Atomic int64_t behind_bytes;
static atomic_int behind_error;

/* Replaces the function of libc. */
int sync_file_range(int fd, off64_t offset, off64_t count, unsigned flags)
{
    (void)fd;
    behind_bytes += offset == behind_bytes && flags == SYNC_FILE_RANGE_WRITE ? count : 0;
    errno = behind_error;
    return errno == 0 ? 0 : -1;
}

/* Append `batches` and wait for the sync job. @return the bytes of all write-behinds so far */
static int64_t append_behind(uint32_t batches, uint64_t not_before_us)
{
    part->store->behind_us = not_before_us;
    append(part->written_end, batches);

    pthread_mutex_lock(&part->mu);
    while (atomic_load(&part->sync_job->state) != SEGLOG_JOB_IDLE) {
        pthread_cond_wait(&part->changed, &part->mu);
    }
    pthread_mutex_unlock(&part->mu);
    return behind_bytes;
}

static void test_write_behind_begins_in_a_small_log(void **state)
{
    enum { PIECE = 512 << 10, HALF = PIECE / 2 / LEN + 1 };
    struct sti_storage_state opened = {.struct_size = sizeof opened};
    (void)state;
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
    fx.settings.segment_bytes = 4 << 20;
    assert_int_equal(fixture_open(&fx, "small", STI_STORAGE_CREATE, &part, &opened), STI_OK);

    behind_bytes = 0;
    assert_int_equal(append_behind(HALF, 0), 0);
    assert_int_equal(append_behind(HALF, 0), PIECE);
    assert_int_equal(part->seg_count, 1);
    assert_int_equal(part->synced_end, 0);
}

static void test_write_behind_syncs_nothing_but_can_fail(void **state)
{
    enum { PIECE = 512 << 10, HALF = PIECE / 2 / LEN + 1 };
    struct sti_storage_settings settings = fx.settings;
    (void)state;
    settings.segment_bytes = 4 << 20;
    append(0, 16);
    assert_int_equal(fx.api->configure(part, &settings, NULL), STI_OK);
    assert_int_equal(append_behind(HALF, 0), 0); /* it begins the second segment */
    assert_int_equal(part->seg_count, 2);
    assert_int_equal(append_behind(HALF, 0), PIECE);
    assert_int_equal(append_behind(2 * HALF, 0), PIECE); /* a large append */
    assert_int_equal(append_behind(1, UINT64_MAX), PIECE);
    assert_int_equal(append_behind(1, 0), 2 * PIECE);

    behind_error = ENOSYS;
    (void)append_behind(HALF, 0);
    assert_int_equal(append_behind(HALF, 0), 3 * PIECE);
    assert_false(part->poisoned);

    behind_error = EIO;
    (void)append_behind(HALF, 0);
    assert_int_equal(append_behind(HALF, 0), 4 * PIECE);

    behind_error = 0;
    assert_true(part->poisoned);
    assert_int_equal(check_truth(), 16);
}

static void test_a_commit_does_not_wait_for_background_syncs(void **state)
{
    (void)state;
    struct fair_queue *background = &part->store->fair_queue;

    pthread_mutex_lock(&background->mu);
    background->client_keys[background->running++] = 0; /* takes the only place */
    background->max = 1;
    pthread_mutex_unlock(&background->mu);

    append(0, 1);
    seglog_flush_request(part, 1);
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK); /* as for a transaction */

    test_host_settle(fx.th, NULL);
    append(1, 1);
    seglog_flush_request(part, 2);

    pthread_mutex_lock(&part->mu);
    part->settings.flush_policy = STI_FLUSH_COMMIT;
    pthread_mutex_unlock(&part->mu);

    append(2, 1);

    pthread_mutex_lock(&part->mu);
    bool waits = part->sync_job->state == SEGLOG_JOB_POSTED && part->sync_job->queue == background;
    pthread_mutex_unlock(&part->mu);

    assert_false(waits);
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
    assert_int_equal(check_truth(), 3);

    fair_queue_leave(background, 0);
}

static _Atomic int publications;

static int count_publications(const char *point)
{
    publications += strcmp(point, "flush.before_publish") == 0;
    return 0;
}

static void test_a_backlog_is_reported_in_steps(void **state)
{
    enum { SEGMENTS = 34, BATCHES = SEGMENTS * 16 };
    (void)state;
    seglog_flush_pause(part);

    for (int i = 0; i < BATCHES; i += 16) {
        append(i, 16);
    }

    assert_int_equal(part->seg_count, SEGMENTS);
    sti_fault_set_hook(count_publications);
    twice = (struct sync_twice){.op = {.struct_size = sizeof twice.op, .done = twice_done}};
    assert_int_equal(fx.api->sync(part, &twice.op), STI_OK);

    seglog_flush_resume(part);
    while (twice.done == 0) {
        test_host_settle(fx.th, NULL);
    }

    assert_int_equal(check_truth(), BATCHES);
    assert_int_equal(publications, 2);
}

#define CASE(f, s) cmocka_unit_test_setup_teardown(f, s, teardown)
int main(void)
{
    const struct CMUnitTest tests[] = {
        CASE(test_append_beside_an_empty_round, setup),
        CASE(test_a_backlog_is_reported_in_steps, setup),
        CASE(test_a_cut_counts_when_it_is_synced, setup),
        CASE(test_a_cut_before_a_roll_is_synced, setup),
        CASE(test_two_cuts_at_one_offset_are_synced, setup),
        CASE(test_a_cut_before_a_trim_is_synced, setup),
        CASE(test_older_segment_is_not_missed, setup_one_thread),
        CASE(test_failed_sync_of_a_replacement_poisons, setup_one_thread),
        CASE(test_no_descriptor_is_no_failed_sync, setup),
        CASE(test_truth_under_load, setup),
        CASE(test_commit_holds_for_what_is_written, setup),
        CASE(test_failed_group_is_not_tried_again, setup),
        CASE(test_no_job_beside_the_writers_sync, setup),
        CASE(test_what_cannot_be_removed_is_not_forgotten, setup),
        CASE(test_a_sync_changes_no_age, setup),
        CASE(test_only_closed_segments_without_readers_leave_the_cache, setup),
        CASE(test_write_behind_syncs_nothing_but_can_fail, setup),
        CASE(test_write_behind_begins_in_a_small_log, setup),
        CASE(test_background_syncs_leave_a_thread_free, setup),
        CASE(test_a_commit_does_not_wait_for_background_syncs, setup),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
