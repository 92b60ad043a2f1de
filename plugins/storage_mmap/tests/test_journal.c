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
static char folder[300], copy[300], journal[400], second[400];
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

static uint64_t segment_syncs(void)
{
    return metric("streamit_storage_syncs_total");
}

static off_t size_of(const char *path)
{
    struct stat st;
    assert_int_equal(stat(path, &st), 0);
    return st.st_size;
}

static bool has_journal(void)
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

/* Give each partition COUNT batches, each in a frame of its own. No segment is synced. */
static void begin(void)
{
    fixture_start(&fx);
    for (int i = 0; i < PARTS; i++) {
        assert_int_equal(open_part(i, STI_STORAGE_CREATE), STI_OK);
        commit(i, COUNT, 0);
    }
}

/* Wait until the frames up to now have been reported, with the help of the last partition. */
static void await_frames(void)
{
    commit(PARTS - 1, 1, 0);
}

static void append_large(int i)
{
    assert_int_equal(
        fixture_append(&fx, parts[i], state_of(i).written_end, 1, SEGLOG_SMALL_APPEND_MAX, 1, 1),
        STI_OK);
}

/* Let the next arrival at a fault point wait, until `blocking` is NULL again. */
static void block(const char *point)
{
    hits = 0;
    blocking = point;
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
    blocking = NULL;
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
    fixture_option(&fx, "journal_bytes_max", 1 << 20);
    fixture_option(&fx, "idle_close_ms", 3600000);
    (void)snprintf(folder, sizeof folder, "%s/storage_mmap", fx.dir);
    (void)snprintf(copy, sizeof copy, "%s/copy", fx.dir);
    (void)snprintf(journal, sizeof journal, "%s/" SEGLOG_JOURNAL_A, folder);
    (void)snprintf(second, sizeof second, "%s/" SEGLOG_JOURNAL_B, folder);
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
    assert_int_equal(segment_syncs(), 0);
    stop();
    assert_false(has_journal());
}

static void test_not_for_large_appends_or_without_permission(void **state)
{
    (void)state;

    fx.append_flags = 0;
    fx.settings.segment_bytes = 1 << 20;
    begin();
    fx.append_flags = STI_APPEND_MAY_JOURNAL;
    append_large(0);
    await_synced(0);

    AWAIT(frames() > 0);
    assert_int_equal(size_of(journal), SEGLOG_FRAME_ALIGN); /* only the empty first frame */
    assert_int_equal(segment_syncs(), PARTS * COUNT + 1);
}

static void test_a_small_append_need_not_wait(void **state)
{
    (void)state;

    begin();
    block("journal.sync");
    fx.append_flags |= STI_APPEND_NO_WAIT;
    append(0, 0);
    AWAIT(hits == 1);
    append(0, 0);
    assert_int_equal(state_of(0).written_end, COUNT + 2);

    blocking = NULL;
    await_synced(0);
}

static void test_a_roll_waits_for_no_segment(void **state)
{
    (void)state;

    fx.settings.segment_bytes = (int64_t)COUNT * BATCH;
    begin();
    block("flush.before_sync");
    commit(0, COUNT + 1, 0);
    assert_int_equal(state_of(0).segment_count, 3);
    assert_int_equal(segment_syncs(), 0);
}

static void test_a_frame_whose_sync_failed_acknowledges_nothing(void **state)
{
    (void)state;

    begin();
    failing = "journal.sync";
    block("flush.before_sync");
    append(0, 0);

    /* The segments are synced only after the frame was reported. */
    AWAIT(test_host_logged(fx.th, "journal_failed") > 0);
    assert_int_equal(state_of(0).synced_end, COUNT);

    blocking = NULL;
    await_synced(0);
}

static int append_during_the_sync(const char *point)
{
    if (strcmp(point, "flush.after_sync") == 0 && hits++ == 0) {
        append_large(0);
    }
    return 0;
}

static void test_a_sync_does_not_cover_an_append_during_it(void **state)
{
    (void)state;

    fx.settings.segment_bytes = 1 << 20;
    begin();
    sti_fault_set_hook(append_during_the_sync);
    append_large(0);

    AWAIT(state_of(0).synced_end == COUNT + 2);
    assert_int_equal(segment_syncs(), 2);
}

static void test_a_small_append_behind_a_large_one_awaits_both_syncs(void **state)
{
    (void)state;

    fx.settings.segment_bytes = 1 << 20;
    begin();
    block("flush.before_sync");
    append_large(0);
    AWAIT(hits == 1);
    append(0, 0);
    await_frames();
    assert_int_equal(state_of(0).synced_end, COUNT);

    blocking = NULL;
    await_synced(0);
    assert_int_equal(segment_syncs(), 1);
}

static struct seglog_pace *pace(void)
{
    return &((struct seglog_store *)fx.self)->journal->pace;
}

/* Append more bytes than make a disk busy by the least estimate, while a frame is being synced. */
static void append_a_backlog(int i)
{
    enum { SMALL = SEGLOG_SMALL_APPEND_MAX / 2, BACKLOG = 768 << 10 };

    block("journal.sync");
    append(i, 0);
    AWAIT(hits == 1);

    atomic_store(&pace()->round_trip_bytes, 0);
    for (int size = 0; size < BACKLOG; size += SMALL) {
        assert_int_equal(fixture_append(&fx, parts[i], state_of(i).written_end, 1, SMALL, 1, 1),
                         STI_OK);
    }
}

static void test_a_backlog_is_written_once_and_light_appends_return(void **state)
{
    (void)state;

    fx.settings.segment_bytes = 4 << 20;
    begin();
    append_a_backlog(0);

    /* The segment acknowledges all, although no frame has. Another partition stays in the journal. */
    await_synced(0);
    append(1, 0);
    blocking = NULL;
    await_synced(1);
    assert_int_equal(parts[1]->direct_end, 0);
    assert_true(size_of(journal) < 1 << 20 && size_of(second) == 0);

    pthread_mutex_lock(&parts[0]->mu);
    assert_true(parts[0]->member.busy_until_us > 0);
    parts[0]->member.busy_until_us = 0; /* as a second later */
    pthread_mutex_unlock(&parts[0]->mu);

    uint64_t before = segment_syncs();
    commit(0, COUNT, 0);
    assert_int_equal(segment_syncs(), before);
    AWAIT(atomic_load(&pace()->waiting_bytes) == 0);

    int64_t end = state_of(0).written_end;
    crash();
    fixture_start(&fx);
    expect(0, end, 0);
}

static void test_a_backlog_waits_for_the_interval(void **state)
{
    (void)state;

    fixture_option(&fx, "journal_interval_ms", 1);
    fixture_option(&fx, "journal_bytes_max", 8 << 20);
    fx.settings.segment_bytes = 4 << 20;
    begin();
    append_a_backlog(0);
    blocking = NULL;

    await_synced(0);
    assert_int_equal(segment_syncs(), 0);
}

static void test_rare_larger_frames_get_no_padding(void **state)
{
    enum { PAYLOAD_BYTES = 60000, FRAMES = 3 };
    (void)state;

    fx.settings.segment_bytes = 1 << 20;
    fixture_start(&fx);
    assert_int_equal(open_part(0, STI_STORAGE_CREATE), STI_OK);
    AWAIT(frames() > 0);

    for (int i = 0; i < FRAMES; i++) {
        pthread_mutex_lock(&parts[0]->store->journal->mu);
        pace()->synced_us = 0; /* long ago */
        pthread_mutex_unlock(&parts[0]->store->journal->mu);

        assert_int_equal(fixture_append(&fx, parts[0], i, 1, PAYLOAD_BYTES, 1, 1), STI_OK);
        await_synced(0);
    }
    assert_true(size_of(journal) <= (FRAMES + 1) * (off_t)SEGLOG_SMALL_APPEND_MAX);
}

static void test_a_closed_partition_keeps_no_disk_busy(void **state)
{
    (void)state;

    begin();
    block("journal.sync");
    append(0, 0);
    AWAIT(hits == 1);
    assert_int_equal(atomic_load(&pace()->waiting_bytes), BATCH);

    failing = "flush.before_sync";
    assert_int_not_equal(fx.api->close(parts[0], NULL), STI_OK);
    parts[0] = NULL;
    assert_int_equal(atomic_load(&pace()->waiting_bytes), 0);
}

static uint32_t written_behind(int i)
{
    pthread_mutex_lock(&parts[i]->mu);
    uint32_t size = seglog_segment_active(parts[i])->behind_size;
    pthread_mutex_unlock(&parts[i]->mu);
    return size;
}

/* Otherwise the first sync of the segments writes megabytes, and the journal waits for the disk. */
static void test_journaled_appends_are_written_behind(void **state)
{
    enum { PIECE = 512 << 10, SMALL = SEGLOG_SMALL_APPEND_MAX / 2 };
    (void)state;

    fx.settings.segment_bytes = 4 << 20;
    begin();
    for (int size = 0; size < PIECE; size += SMALL) {
        assert_int_equal(fixture_append(&fx, parts[0], state_of(0).written_end, 1, SMALL, 1, 1),
                         STI_OK);
        await_synced(0);
    }

    AWAIT(written_behind(0) == PIECE);
    assert_int_equal(segment_syncs(), 0);
}

static void test_a_frame_acknowledges_nothing_that_was_truncated(void **state)
{
    (void)state;

    begin();
    block("journal.sync");
    append(0, 0);
    AWAIT(hits == 1);
    append(0, 0);
    assert_int_equal(fx.api->truncate(parts[0], COUNT, NULL), STI_OK);
    assert_int_equal(fixture_sync(&fx, parts[0], NULL), STI_OK);

    blocking = NULL;
    await_frames();
    assert_int_equal(state_of(0).synced_end, COUNT);
}

static void test_a_kill_may_undo_a_truncation_but_leaves_no_gap(void **state)
{
    (void)state;

    fx.settings.segment_bytes = 1 << 20;
    begin();
    append_large(0);
    commit(0, 1, 0);

    block("flush.before_sync");
    assert_int_equal(fx.api->truncate(parts[0], 1, NULL), STI_OK);
    AWAIT(hits == 1);
    crash();

    fixture_start(&fx);
    expect(0, COUNT, 0); /* the entry behind the large batch is skipped */
}

static void test_the_replay_creates_missing_segments(void **state)
{
    (void)state;
    char path[400];

    begin();
    crash();
    fixture_segment_path(&fx, topics[0], 0, ".log", path, sizeof path);
    assert_int_equal(unlink(path), 0);

    fixture_start(&fx);
    expect(0, COUNT, 0);
}

static void test_acknowledgements_wait_for_the_interval(void **state)
{
    (void)state;
    const struct sti_host *host = test_host_for(fx.th, sti_plugin.name);

    fixture_option(&fx, "journal_interval_ms", 100);
    fixture_start(&fx);
    assert_int_equal(open_part(0, STI_STORAGE_CREATE), STI_OK);

    uint64_t begin_us = sti_now_us(host);
    commit(0, 3, 0);
    assert_true(sti_now_us(host) - begin_us >= 200000);
    assert_int_equal(segment_syncs(), 0);
}

static void test_saved_syncs_need_no_wait_until_they_are_used(void **state)
{
    (void)state;
    enum { INTERVAL_MS = 10000, BURST = 5 };
    const struct sti_host *host = test_host_for(fx.th, sti_plugin.name);

    fixture_option(&fx, "journal_interval_ms", INTERVAL_MS);
    fixture_option(&fx, "journal_burst_syncs", BURST);
    fixture_start(&fx);
    assert_int_equal(open_part(0, STI_STORAGE_CREATE), STI_OK);
    struct seglog_journal *shared = parts[0]->store->journal;

    uint64_t begin_us = sti_now_us(host);
    commit(0, BURST + 1, 0);
    assert_true(sti_now_us(host) - begin_us < INTERVAL_MS * 1000);

    pthread_mutex_lock(&shared->mu);
    uint64_t next_us = shared->pace.next_us;
    pthread_mutex_unlock(&shared->mu);
    assert_true(next_us >= begin_us + INTERVAL_MS * 1000);
}

static void test_an_evicted_segment_keeps_its_write_errors(void **state)
{
    (void)state;

    fixture_option(&fx, "max_open_files", PARTS - 1);
    begin();
    assert_int_equal(parts[0]->store->anchor_count, 1);

    stop();
    assert_false(has_journal());
}

static void test_a_partition_without_a_token_syncs_itself_and_gets_one_later(void **state)
{
    (void)state;

    error = ENOSPC;
    failing = "journal.token";
    begin();
    assert_int_equal(segment_syncs(), PARTS * COUNT);

    failing = NULL;
    commit(0, 1, 0);
    AWAIT(parts[0]->member.ready);
    commit(0, 1, 0);
    assert_int_equal(segment_syncs(), PARTS * COUNT + 1);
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
    assert_false(has_journal());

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

/* True if the task has nothing to do, and no file is retiring. */
static bool is_quiet(struct seglog_journal *shared)
{
    pthread_mutex_lock(&shared->mu);
    bool quiet = !shared->busy && !shared->retiring;
    pthread_mutex_unlock(&shared->mu);
    return quiet;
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
    AWAIT(!has_journal());
    assert_int_equal(segment_syncs(), PARTS);
    commit(0, 1, 0);
    assert_int_equal(hits, 1);
    assert_int_equal(fx.failed_count, 0);
}

static void test_it_stays_for_a_segment_that_cannot_be_synced(void **state)
{
    (void)state;

    begin();
    failing = "flush.before_sync";
    assert_int_equal(fx.api->reset(parts[0], 100, NULL), STI_E_IO);

    failing = NULL;
    stop();
    assert_true(has_journal());

    spoil(0, 0, SIZE_MAX);
    error = ENOSPC;
    failing = "journal.replay";
    fixture_start(&fx);
    assert_int_equal(open_part(0, 0), STI_E_DISK_FULL);

    failing = NULL;
    expect(1, COUNT, 0);
    commit(1, 2, 0);
    expect(0, COUNT, 0);
    expect(2, COUNT, 0);
    expect(3, COUNT, 0);

    /* The old files are gone now, and new ones take entries. */
    AWAIT((commit(0, 1, 0), parts[0]->member.has_entries));
}

static void test_a_poisoned_partition_keeps_its_file_until_it_is_replayed(void **state)
{
    (void)state;
    enum { LIMIT = 8 * SEGLOG_FRAME_ALIGN };

    fixture_option(&fx, "journal_bytes_max", LIMIT);
    fixture_start(&fx);
    assert_int_equal(open_part(0, STI_STORAGE_CREATE), STI_OK);
    assert_int_equal(open_part(1, STI_STORAGE_CREATE), STI_OK);
    commit(0, COUNT, 0);

    failing = "flush.before_sync";
    append_large(0);
    AWAIT(fx.failed_count == 1);
    failing = NULL;

    /* The other file fills up, and the other partition goes on without the journal. */
    commit(1, 150, 0);
    assert_in_range(size_of(second), 8 * LIMIT, 16 * LIMIT);

    assert_int_equal(fx.api->close(parts[0], NULL), STI_E_IO);
    commit(1, 2, 0);
    assert_int_equal(test_host_logged(fx.th, "journal_full"), 1);

    spoil(0, -1, SIZE_MAX);
    assert_int_equal(open_part(0, 0), STI_OK);
    assert_true(state_of(0).written_end >= COUNT);

    uint64_t before = frames();
    AWAIT((commit(1, 1, 0), frames() > before + 1));
}

static void test_the_hole_of_a_failed_sync_is_no_corruption(void **state)
{
    (void)state;

    fx.settings.segment_bytes = 1 << 20;
    begin();
    block("flush.before_sync");
    failing = blocking;
    append_large(0);
    AWAIT(hits == 1);
    append(0, 0);
    await_frames();

    blocking = NULL;
    AWAIT(fx.failed_count == 1);
    failing = NULL;
    assert_int_equal(fx.api->close(parts[0], NULL), STI_E_IO);

    /* The pages of the large batch were dropped. The replay restores the small one behind it. */
    spoil(0, 0, SIZE_MAX);
    expect(0, COUNT, 0);
}

static void test_an_interval_needs_a_journal(void **state)
{
    (void)state;
    void *self;

    fixture_option(&fx, "journal_interval_ms", 100);
    fixture_option(&fx, "journal_bytes_max", 0);
    assert_int_equal(
        sti_plugin.life->create(test_host_for(fx.th, sti_plugin.name), fx.conf, &self, NULL),
        STI_E_CONFIG);
}

static void test_the_files_take_turns(void **state)
{
    (void)state;
    enum { LIMIT = 8 * SEGLOG_FRAME_ALIGN, APPENDS = 40 };

    fixture_option(&fx, "journal_bytes_max", LIMIT);
    fixture_start(&fx);
    assert_int_equal(open_part(0, STI_STORAGE_CREATE), STI_OK);
    struct seglog_journal *shared = parts[0]->store->journal;

    for (int i = 0; i < APPENDS; i++) {
        commit(0, 1, 0);
        AWAIT(is_quiet(shared));
    }

    assert_in_range(size_of(journal), 1, 2 * LIMIT);
    assert_in_range(size_of(second), 1, 2 * LIMIT);
    assert_in_range(segment_syncs(), APPENDS / 8, APPENDS / 4);

    crash();
    fixture_start(&fx);
    expect(0, APPENDS, 0);
}

static void test_an_idle_journal_keeps_no_records(void **state)
{
    (void)state;
    fixture_option(&fx, "idle_close_ms", 10);
    begin();

    AWAIT(size_of(journal) + size_of(second) == SEGLOG_FRAME_ALIGN);
    AWAIT(is_quiet(parts[0]->store->journal) && metric("streamit_storage_open_segments") == 0);
    assert_null(parts[0]->store->journal->frames[0].data);

    crash();
    fixture_start(&fx);
    expect(0, COUNT, 0);
    assert_int_equal(state_of(0).flags, 0);
}

static void test_it_goes_with_the_last_partition(void **state)
{
    (void)state;

    begin();
    for (int i = 0; i < PARTS; i++) {
        assert_int_equal(fx.api->discard(parts[i], NULL), STI_OK);
        parts[i] = NULL;
        assert_int_equal(fixture_remove(&fx, topics[i]), STI_OK);
    }
    AWAIT(!has_journal() && access(second, F_OK) != 0);
}

static void expect_failed_start(int status)
{
    void *self;

    assert_int_equal(
        sti_plugin.life->create(test_host_for(fx.th, sti_plugin.name), fx.conf, &self, NULL),
        STI_OK);
    assert_int_equal(sti_plugin.life->start(self, NULL), status);

    sti_plugin.life->destroy(self);
    assert_true(has_journal());
}

static void test_corruption_stops_the_start(void **state)
{
    (void)state;
    size_t len, last = (size_t)PARTS * COUNT * SEGLOG_FRAME_ALIGN;

    begin();
    crash();
    uint8_t *data = fixture_slurp(journal, &len);

    for (size_t pos = 0; pos < last; pos += pos % SEGLOG_FRAME_ALIGN < 36 ? 6 : 5 * 4096 - 36) {
        data[pos] ^= 0x10;
        fixture_spill(journal, data, len);
        data[pos] ^= 0x10;
        expect_failed_start(STI_E_DATA_LOSS);
    }

    fixture_spill(journal, data, 0);
    expect_failed_start(STI_E_DATA_LOSS);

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
    assert_false(has_journal());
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
        CASE(test_not_for_large_appends_or_without_permission, NULL),
        CASE(test_the_start_restores_partitions_that_nobody_opens, NULL),
        CASE(test_a_missing_journal_is_a_possible_loss, NULL),
        CASE(test_a_small_append_need_not_wait, NULL),
        CASE(test_a_roll_waits_for_no_segment, NULL),
        CASE(test_a_frame_whose_sync_failed_acknowledges_nothing, NULL),
        CASE(test_a_sync_does_not_cover_an_append_during_it, NULL),
        CASE(test_a_small_append_behind_a_large_one_awaits_both_syncs, NULL),
        CASE(test_a_backlog_is_written_once_and_light_appends_return, NULL),
        CASE(test_a_backlog_waits_for_the_interval, NULL),
        CASE(test_rare_larger_frames_get_no_padding, NULL),
        CASE(test_a_closed_partition_keeps_no_disk_busy, NULL),
        CASE(test_journaled_appends_are_written_behind, NULL),
        CASE(test_a_frame_acknowledges_nothing_that_was_truncated, NULL),
        CASE(test_a_kill_may_undo_a_truncation_but_leaves_no_gap, NULL),
        CASE(test_the_replay_creates_missing_segments, NULL),
        CASE(test_acknowledgements_wait_for_the_interval, NULL),
        CASE(test_saved_syncs_need_no_wait_until_they_are_used, NULL),
        CASE(test_an_evicted_segment_keeps_its_write_errors, NULL),
        CASE(test_a_partition_without_a_token_syncs_itself_and_gets_one_later, NULL),
        CASE(test_the_copy_of_a_truncation_ignores_a_stale_errno, NULL),
        CASE(test_old_entries_do_not_return, NULL),
        CASE(test_a_failed_journal_is_deleted_and_not_retried, write_point),
        CASE(test_a_failed_journal_is_deleted_and_not_retried, sync_point),
        CASE(test_it_stays_for_a_segment_that_cannot_be_synced, NULL),
        CASE(test_a_poisoned_partition_keeps_its_file_until_it_is_replayed, NULL),
        CASE(test_the_hole_of_a_failed_sync_is_no_corruption, NULL),
        CASE(test_an_interval_needs_a_journal, NULL),
        CASE(test_the_files_take_turns, NULL),
        CASE(test_an_idle_journal_keeps_no_records, NULL),
        CASE(test_it_goes_with_the_last_partition, NULL),
        CASE(test_corruption_stops_the_start, NULL),
        CASE(test_frames_after_a_bad_first_block_are_restored, NULL),
        CASE(test_a_failed_replay_or_recovery_distrusts_the_page_cache, NULL),
        CASE(test_a_repeated_removal_releases_it, NULL),
        CASE(test_a_roll_without_descriptors_poisons_nothing, NULL),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
