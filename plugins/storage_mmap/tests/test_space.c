/* test_space.c -- tests the report of free space, the release of reserved space, spare segments
 * and padding.
 *
 * The linker wraps fstatvfs, so that a test can set its result.
 */
#include "storage_fixture.h"

#include <errno.h>
#include <sched.h>
#include <semaphore.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "../storage_mmap.h"
#include "log_fixture.h"
#include "streamit/fault.h"

int __real_fstatvfs64(int fd, struct statvfs *st);
int __wrap_fstatvfs64(int fd, struct statvfs *st);

/* The task of the reserve reads this too. */
static struct {
    _Atomic bool on;
    _Atomic uint64_t total, free, reserved, inodes, free_inodes;
    _Atomic int error;
} told;

static sem_t blocked, released;
static _Atomic bool next_call_blocks;

static void block(struct sti_task *task)
{
    (void)task;
    (void)sem_post(&blocked);
    (void)sem_wait(&released);
}

int __wrap_fstatvfs64(int fd, struct statvfs *st)
{
    if (atomic_exchange(&next_call_blocks, false)) {
        block(NULL);
    }

    if (told.error != 0) {
        errno = told.error;
        return -1;
    }

    int rc = __real_fstatvfs64(fd, st);
    if (told.on) {
        st->f_frsize = 4096;
        st->f_blocks = told.total / 4096;
        st->f_bavail = told.free / 4096;
        st->f_bfree = (told.free + told.reserved) / 4096;
        st->f_files = told.inodes;
        st->f_favail = told.free_inodes;
    }
    return rc;
}

static struct fixture fx;

static int setup(void **state)
{
    (void)state;

    memset(&told, 0, sizeof told);
    fixture_init(&fx, 2);
    fx.settings.segment_bytes = 1 << 24;
    fixture_start(&fx);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    told.on = false;
    told.error = 0;
    fixture_fini(&fx);
    return 0;
}

static void wait_for_reserve(void)
{
    const struct seglog_store *store = fx.self;
    while (atomic_load(&store->reserve.requests) > 0) {
        (void)sched_yield();
    }
}

/* Measure, with no other measurement before or after it. */
static struct sti_storage_space space(void)
{
    struct sti_storage_space out = {.struct_size = sizeof out};
    struct sti_err err = {0};

    wait_for_reserve();
    assert_int_equal(fx.api->space(fx.self, &out, &err), STI_OK);
    assert_int_equal(out.struct_size, sizeof out);
    wait_for_reserve();
    return out;
}

/* Bytes that are allocated behind the end of a partition's only segment. */
static uint64_t reserved(const char *topic)
{
    char path[512];
    struct stat st;

    fixture_path(&fx, topic, "00000000000000000000.log", path, sizeof path);
    assert_int_equal(stat(path, &st), 0);
    uint64_t blocks = (uint64_t)st.st_blocks * 512u, size = (uint64_t)st.st_size;
    return blocks > size ? blocks - size : 0;
}

static struct sti_storage_partition *partition_with(const char *topic, uint32_t batches)
{
    struct sti_storage_partition *part;
    struct sti_storage_state state = {.struct_size = sizeof state};
    assert_int_equal(fixture_open(&fx, topic, STI_STORAGE_CREATE, &part, &state), STI_OK);
    assert_int_equal(fixture_append(&fx, part, 0, 1, 1000, 1000, batches), STI_OK);
    return part;
}

/* Nobody has used it for long. */
static void make_idle(struct sti_storage_partition *part)
{
    pthread_mutex_lock(&part->mu);
    struct seglog_file *file = seglog_segment_active(part)->file;
    assert_non_null(file);
    atomic_store(&file->used_us, 0);
    pthread_mutex_unlock(&part->mu);
}

static void test_tells_the_file_system(void **state)
{
    (void)state;

    told.on = true;
    told.total = UINT64_C(1) << 40;
    told.free = UINT64_C(123) << 20;
    struct sti_storage_space got = space();
    assert_int_equal(got.total_bytes, told.total);
    assert_int_equal(got.free_bytes, told.free);

    /* What only root may use is not part of the size. */
    told.reserved = UINT64_C(1) << 30;
    got = space();
    assert_int_equal(got.total_bytes, told.total - told.reserved);
    assert_int_equal(got.free_bytes, told.free);
    told.reserved = 0;

    struct sti_err err = {0};
    told.error = EIO;
    assert_int_equal(fx.api->space(fx.self, &got, &err), STI_E_IO);
    assert_non_null(strstr(err.msg, "storage_mmap: cannot read its free disk space: "));
    assert_int_equal(got.total_bytes, 0);
}

static void test_scarce_inodes_count_as_space(void **state)
{
    (void)state;

    told.on = true;
    told.total = told.free = UINT64_C(1) << 30;
    told.inodes = 1024;
    told.free_inodes = 0; /* as on some versions of CephFS, which has no limit */
    assert_int_equal(space().free_bytes, told.free);

    told.free_inodes = 128;
    assert_int_equal(space().free_bytes, told.free);
    told.free_inodes = 32;
    assert_int_equal(space().free_bytes, 32 << 20);

    told.free = 1 << 20;
    assert_int_equal(space().free_bytes, told.free);
    told.free_inodes = 0;
    assert_int_equal(space().free_bytes, 0);
}

static void test_quiet_partitions_give_back(void **state)
{
    (void)state;
    struct sti_storage_partition *quiet = partition_with("quiet", 200);
    struct sti_storage_partition *busy = partition_with("busy", 200);
    uint64_t kept = reserved("quiet");

    assert_true(kept >= 65536);
    told.on = true;
    told.total = UINT64_C(1) << 36;
    told.free = UINT64_C(1) << 35;
    make_idle(quiet);
    (void)space(); /* there is plenty: nothing changes */
    assert_int_equal(reserved("quiet"), kept);

    told.free = UINT64_C(1) << 30;
    (void)space();
    assert_true(reserved("quiet") < 4096);
    assert_true(reserved("busy") >= 65536);

    /* What was given back is reserved again by the next append. */
    told.free = told.total;
    (void)space();
    assert_int_equal(fixture_append(&fx, quiet, 200, 1, 1000, 1000, 1), STI_OK);
    assert_true(reserved("quiet") >= 65536);

    struct fixture_read read;
    assert_int_equal(fixture_read(&fx, quiet, 0, 201, 1 << 24, STI_READ_MEMORY, &read), STI_OK);
    assert_int_equal(fixture_read_check(&read, 0), 201);

    fixture_read_release(&read);
    assert_int_equal(fx.api->close(quiet, NULL), STI_OK);
    assert_int_equal(fx.api->close(busy, NULL), STI_OK);
}

static void test_reopened_segment_reserves_only_if_it_stays_open(void **state)
{
    (void)state;
    struct sti_storage_partition *part = partition_with("wide", 1);
    struct sti_storage_state opened = {.struct_size = sizeof opened};

    assert_int_equal(fx.api->close(part, NULL), STI_OK);
    assert_int_equal(fixture_open(&fx, "wide", 0, &part, &opened), STI_OK);
    seglog_file_drop(part, seglog_segment_active(part)); /* as an eviction does */

    for (int64_t offset = 1; offset <= 4; offset++) {
        assert_true(reserved("wide") < 4096);
        assert_int_equal(fixture_append(&fx, part, offset, 1, 1000, 1000, 1), STI_OK);
    }

    assert_true(reserved("wide") >= 65536);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
}

/* A sixty-fourth of what is free at the most; with nothing free, exactly what is written. */
static void test_reserves_less_when_scarce(void **state)
{
    (void)state;

    told.on = true;
    told.total = UINT64_C(64) << 20;
    told.free = UINT64_C(1) << 20;
    (void)space();

    struct sti_storage_partition *part = partition_with("little", 300);
    assert_true(reserved("little") <= 16384 + 4096);
    told.free = 0;
    (void)space();
    assert_int_equal(fixture_append(&fx, part, 300, 1, 1000, 1000, 100), STI_OK);
    assert_true(reserved("little") < 4096);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
}

/* A partition that is thrown away is not synced: that would take as long as the disk is slow. */
static void test_discard_syncs_nothing(void **state)
{
    (void)state;
    struct sti_storage_partition *part = partition_with("gone", 100);
    const char *labels = "storage=\"storage_mmap\"";
    uint64_t syncs = test_host_metric(fx.th, "streamit_storage_syncs_total", labels);

    assert_int_equal(fixture_remove(&fx, "gone"), STI_E_IN_USE);
    struct fixture_read read; /* a slice outlives it */
    assert_int_equal(fixture_read(&fx, part, 0, 100, 1 << 24, STI_READ_MEMORY, &read), STI_OK);
    assert_int_equal(fx.api->discard(part, NULL), STI_OK);
    assert_int_equal(test_host_metric(fx.th, "streamit_storage_syncs_total", labels), syncs);
    assert_int_equal(fixture_remove(&fx, "gone"), STI_OK);

    test_host_settle(fx.th, NULL);
    assert_int_equal(fixture_read_check(&read, 0), 100);
    fixture_read_release(&read);

    /* Without a removal it is what a death of the process leaves: all of it. */
    struct sti_storage_state opened = {.struct_size = sizeof opened};
    part = partition_with("stays", 100);
    assert_int_equal(fx.api->discard(part, NULL), STI_OK);
    assert_int_equal(fixture_open(&fx, "stays", 0, &part, &opened), STI_OK);
    assert_int_equal(opened.written_end, 100);
    assert_true(opened.recovered_bytes > 0);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
    assert_true(test_host_metric(fx.th, "streamit_storage_syncs_total", labels) > syncs);
}

/* No byte can be written: not a small file, not an index entry. */
static int nothing_is_written(const char *point)
{
    return strncmp(point, "small.", 6) == 0 || strncmp(point, "index.", 6) == 0 ? ENOSPC : 0;
}

/* A log opens on a full disk whatever its side files say: clean or not, indexes gone, metadata
 * garbled. What could not be written is, when there is room again. */
static void test_opens_when_nothing_can_be_written(void **state)
{
    (void)state;
    char meta[512], index[512];
    struct sti_storage_state opened = {.struct_size = sizeof opened};
    struct fixture_read read;
    struct sti_storage_partition *part = partition_with("t", 200);

    fixture_path(&fx, "t", "partition.metadata", meta, sizeof meta);
    fixture_path(&fx, "t", "00000000000000000000.index", index, sizeof index);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);

    for (int round = 0; round < 3; round++) { /* after an orderly end, then after none */
        FILE *file = fopen(meta, "w");
        assert_non_null(file);
        assert_true(fputs("no such thing\n", file) >= 0);
        assert_int_equal(fclose(file), 0);

        (void)remove(index);
        sti_fault_set_hook(nothing_is_written);
        assert_int_equal(fixture_open(&fx, "t", 0, &part, &opened), STI_OK);
        assert_int_equal(opened.written_end, 200);
        assert_int_equal(opened.flags, 0);
        assert_int_equal(fixture_read(&fx, part, 100, 200, 1 << 24, STI_READ_MEMORY, &read),
                         STI_OK);
        assert_int_equal(fixture_read_check(&read, 100), 200);

        fixture_read_release(&read);
        assert_int_equal(round == 2 ? STI_OK : fx.api->discard(part, NULL), STI_OK);
        sti_fault_set_hook(NULL);
    }

    assert_int_equal(fixture_append(&fx, part, 200, 1, 1000, 1000, 1), STI_OK);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
    assert_int_equal(fixture_open(&fx, "t", 0, &part, &opened), STI_OK);
    assert_int_equal(opened.written_end, 201);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
}

/* On a full disk a trim drops segments, since it is to make room; also the newest one. The start of
 * the log survives, though no byte of it could be written. */
static void test_trims_when_nothing_can_be_written(void **state)
{
    (void)state;
    struct sti_storage_state opened = {.struct_size = sizeof opened};
    struct sti_storage_partition *part = partition_with("t", 200);
    static const int64_t starts[] = {100, 200};

    for (int i = 0; i < 2; i++) {
        sti_fault_set_hook(nothing_is_written);
        assert_int_equal(fx.api->trim(part, starts[i], NULL), STI_OK);
        fx.api->state(part, &opened);
        assert_int_equal(opened.log_start, starts[i]);
        assert_int_equal(fx.api->discard(part, NULL), STI_OK); /* as a death would leave it */

        sti_fault_set_hook(NULL);
        assert_int_equal(fixture_open(&fx, "t", 0, &part, &opened), STI_OK);
        assert_int_equal(opened.log_start, starts[i]);
        assert_int_equal(opened.written_end, 200);
        assert_int_equal(opened.flags, 0);
    }

    assert_int_equal(opened.bytes, 0);
    char marker[512];
    fixture_path(&fx, "t", "00000000000000000200.start", marker, sizeof marker);
    assert_int_equal(access(marker, F_OK), 0);
    assert_int_equal(fixture_append(&fx, part, 200, 10, 1000, 1000, 1), STI_OK);
    assert_int_equal(fx.api->trim(part, 201, NULL), STI_OK); /* there is room again */
    assert_int_not_equal(access(marker, F_OK), 0);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
    assert_int_equal(fixture_open(&fx, "t", 0, &part, &opened), STI_OK);
    assert_int_equal(opened.log_start, 201);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
}

/* ---- spare segments ------------------------------------------------------------------------ */

enum { BIG = 100000 }; /* the payload of a batch; 20 of them fill a segment of 2 MiB */

static bool has_spare(const char *topic)
{
    char path[512];
    fixture_path(&fx, topic, STI_FILE_SPARE ".log.tmp", path, sizeof path);
    return access(path, F_OK) == 0;
}

/* Wait until the spare job has run, and its timer is cancelled. */
static void finish_spare_job(struct sti_storage_partition *part)
{
    pthread_mutex_lock(&part->mu);
    struct seglog_job *job = part->spare.job;
    while (job != NULL && atomic_load(&job->state) != SEGLOG_JOB_IDLE && !seglog_job_cancel(job)) {
        pthread_cond_wait(&part->changed, &part->mu);
    }
    pthread_mutex_unlock(&part->mu);
}

/* A partition that has written more than half a segment at once. */
static struct sti_storage_partition *fast_partition(const char *topic)
{
    struct sti_storage_partition *part;
    struct sti_storage_state state = {.struct_size = sizeof state};

    fx.settings.segment_bytes = 2 << 20;
    assert_int_equal(fixture_open(&fx, topic, STI_STORAGE_CREATE, &part, &state), STI_OK);
    assert_int_equal(fixture_append(&fx, part, 0, 1, BIG, 1000, 11), STI_OK);

    finish_spare_job(part);
    return part;
}

static int no_reservation(const char *point)
{
    return strcmp(point, "segment.reserve") == 0 ? EIO : 0;
}

static void test_a_roll_takes_the_spare(void **state)
{
    (void)state;
    struct fixture_read read;
    struct sti_storage_state opened = {.struct_size = sizeof opened};
    struct sti_storage_partition *part = fast_partition("t"), *copy;

    assert_true(has_spare("t"));
    fixture_copy_folder(&fx, "t", "killed");
    assert_int_equal(fixture_open(&fx, "killed", 0, &copy, &opened), STI_OK);
    assert_int_equal(opened.written_end, 11);
    assert_false(has_spare("killed"));
    assert_int_equal(fx.api->close(copy, NULL), STI_OK);
    assert_int_equal(fixture_append(&fx, part, 11, 1, BIG, 1000, 9), STI_OK);

    sti_fault_set_hook(no_reservation);
    int rc = fixture_append(&fx, part, 20, 1, BIG, 1000, 20);
    sti_fault_set_hook(NULL);
    assert_int_equal(rc, STI_OK);
    assert_int_equal(fixture_read(&fx, part, 20, 40, 1 << 24, STI_READ_MEMORY, &read), STI_OK);
    assert_int_equal(fixture_read_check(&read, 20), 40);

    fixture_read_release(&read);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
    assert_false(has_spare("t"));
}

static void test_a_spare_that_is_not_empty_is_dropped(void **state)
{
    (void)state;
    char path[512];
    struct fixture_read read;
    struct sti_storage_partition *part = fast_partition("t");

    fixture_path(&fx, "t", STI_FILE_SPARE ".log.tmp", path, sizeof path);
    assert_int_equal(truncate(path, 100), 0);
    assert_int_equal(fixture_append(&fx, part, 11, 1, BIG, 1000, 9), STI_OK);
    assert_int_equal(fixture_append(&fx, part, 20, 1, BIG, 1000, 20), STI_OK);
    assert_int_equal(fixture_read(&fx, part, 20, 40, 1 << 24, STI_READ_MEMORY, &read), STI_OK);
    assert_int_equal(fixture_read_check(&read, 20), 40);

    fixture_read_release(&read);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
}

static void test_few_partitions_have_a_spare_and_only_while_fast(void **state)
{
    (void)state;
    struct sti_storage_partition *parts[9];

    for (int i = 0; i < 9; i++) {
        const char topic[] = {(char)('a' + i), '\0'};
        parts[i] = fast_partition(topic);
        assert_int_equal(has_spare(topic), i < 8);
    }

    pthread_mutex_lock(&parts[0]->mu);
    parts[0]->spare.until_us = 0; /* its time is over */
    seglog_job_post(parts[0]->spare.job, &parts[0]->store->fair_queue);
    pthread_mutex_unlock(&parts[0]->mu);

    finish_spare_job(parts[0]);
    assert_false(has_spare("a"));
    assert_true(reserved("a") < 65536);
    assert_int_equal(parts[0]->store->fast_count, 7);

    for (int i = 0; i < 9; i++) {
        assert_int_equal(fx.api->discard(parts[i], NULL), STI_OK);
    }

    told.on = true; /* a disk with little free space has no spares */
    told.total = told.free = UINT64_C(100) << 20;
    (void)space();
    parts[0] = fast_partition("small");
    assert_false(has_spare("small"));
    assert_int_equal(parts[0]->store->fast_count, 0);
    assert_int_equal(fx.api->discard(parts[0], NULL), STI_OK);
}

/* ---- padding ------------------------------------------------------------------------------- */

/* Open a copy of the partition "t" as a kill leaves it, after `len` bytes at `pos` were set to
 * `byte`. @return the status of the open */
static int open_changed(const char *topic, size_t pos, size_t len, int byte,
                        struct sti_storage_state *opened)
{
    enum { PADDING_BYTES = 8192 };
    char path[512];
    size_t size;
    struct sti_storage_partition *part;

    fixture_copy_folder(&fx, "t", topic);
    fixture_segment_path(&fx, topic, 0, ".log", path, sizeof path);
    uint8_t *bytes = fixture_slurp(path, &size);

    /* Version 0.6.0 has left padding after the last batch. */
    bytes = realloc(bytes, size + PADDING_BYTES);
    assert_non_null(bytes);
    memset(bytes + size, STI_LOG_PADDING, PADDING_BYTES);
    size += PADDING_BYTES;
    assert_true(pos + len <= size);

    memset(bytes + pos, byte, len);
    fixture_spill(path, bytes, size);
    free(bytes);
    int rc = fixture_open(&fx, topic, 0, &part, opened);
    assert_int_equal(fx.api->discard(part, NULL), STI_OK);
    return rc;
}

static void test_padding_is_no_loss_and_hides_none(void **state)
{
    (void)state;
    struct sti_storage_state opened = {.struct_size = sizeof opened};

    fx.settings.flush_policy = STI_FLUSH_COMMIT;
    fx.settings.segment_bytes = 60000;
    struct sti_storage_partition *part = partition_with("t", 10);
    size_t len = fixture_batch(NULL, 0, 1, 1000, 0, 1000), end = 11 * len;
    assert_int_equal(fixture_append(&fx, part, 10, 1, 1000, 1000, 1), STI_OK);
    assert_int_equal(fixture_sync(&fx, part, &opened.synced_end), STI_OK);
    assert_int_equal(open_changed("whole", end, len, STI_LOG_PADDING, &opened), STI_OK);
    assert_int_equal(opened.written_end, 11);
    assert_int_equal(opened.truncated_bytes, 0);
    assert_int_equal(open_changed("torn", end - len + 20, len - 20, STI_LOG_PADDING, &opened),
                     STI_OK);
    assert_int_equal(opened.written_end, 10);
    assert_in_range(opened.truncated_bytes, 17, 20);
    assert_int_equal(open_changed("zeros", end - len, len, 0, &opened), STI_OK);
    assert_int_equal(opened.truncated_bytes, len);
    assert_int_equal(open_changed("hole", len, len, STI_LOG_PADDING, &opened), STI_E_DATA_LOSS);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
}

static void test_a_probe_is_in_progress_only_once_it_has_a_thread(void **state)
{
    struct sti_task backlog = {.run = block};
    (void)state;

    (void)sem_init(&blocked, 0, 0);
    (void)sem_init(&released, 0, 0);
    fixture_init(&fx, 1);
    fixture_start(&fx);

    const struct sti_host *host = ((struct seglog_store *)fx.self)->host;
    host->post(host->ctx, &backlog);
    (void)sem_wait(&blocked);
    uint64_t before = fx.api->probe(fx.self);
    uint64_t ended_while_queued = fx.api->probe(fx.self) - before;

    next_call_blocks = true;
    (void)sem_post(&released);
    (void)sem_wait(&blocked);
    before = fx.api->probe(fx.self);
    uint64_t ended_while_running = fx.api->probe(fx.self) - before;

    (void)sem_post(&released);
    fixture_fini(&fx);
    assert_int_equal(ended_while_queued, 1);
    assert_int_equal(ended_while_running, 0);
}

/* Measure until the reserve has its size. @return the share of groups */
static uint64_t settled_share(void)
{
    (void)space();
    return space().reserve_bytes;
}

static void test_the_reserve_covers_a_replay_and_the_groups(void **state)
{
    (void)state;
    enum { LEAST = 1 << 20 };
    struct seglog_store *store = fx.self;

    told.on = true;
    told.total = 64 * LEAST;
    told.free = 32 * LEAST;
    struct sti_storage_partition *part = partition_with("t", 1);

    for (uint64_t replay = 0; replay < 2 * LEAST; replay += LEAST / 4 - 4096) {
        seglog_reserve_for_replay(store, replay);
        assert_int_equal(settled_share(), LEAST / 2);
        assert_true(disk_reserve_size(store->dir_fd) >= replay + LEAST / 2);
    }

    seglog_reserve_for_replay(store, 0);
    assert_int_equal(settled_share(), LEAST / 2);
    assert_int_equal(disk_reserve_size(store->dir_fd), LEAST);

    /* An instance without partitions must be empty. */
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
    assert_int_equal(fixture_remove(&fx, "t"), STI_OK);
    int dir_fd = dup(store->dir_fd);
    fixture_stop(&fx);
    assert_int_equal(disk_reserve_size(dir_fd), 0);
    (void)close(dir_fd);
    fixture_start(&fx);
}

/* Retention would never reach a segment that keeps getting records. */
static void test_a_segment_from_a_clock_that_was_ahead_is_closed(void **state)
{
    (void)state;
    int64_t end, newest_ms;
    uint64_t bytes;

    fx.settings.segment_ms = 3600000;
    struct sti_storage_partition *part = partition_with("t", 1);
    part->first_ms += INT64_C(365) * 86400000;

    assert_int_equal(fixture_append(&fx, part, 1, 1, 100, 1000, 1), STI_OK);
    assert_int_equal(fx.api->segment(part, 0, &end, &bytes, &newest_ms), STI_OK);
    assert_int_equal(end, 1);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_probe_is_in_progress_only_once_it_has_a_thread),
        cmocka_unit_test_setup_teardown(test_tells_the_file_system, setup, teardown),
        cmocka_unit_test_setup_teardown(test_scarce_inodes_count_as_space, setup, teardown),
        cmocka_unit_test_setup_teardown(test_quiet_partitions_give_back, setup, teardown),
        cmocka_unit_test_setup_teardown(test_reopened_segment_reserves_only_if_it_stays_open, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_reserves_less_when_scarce, setup, teardown),
        cmocka_unit_test_setup_teardown(test_opens_when_nothing_can_be_written, setup, teardown),
        cmocka_unit_test_setup_teardown(test_trims_when_nothing_can_be_written, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_segment_from_a_clock_that_was_ahead_is_closed, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_the_reserve_covers_a_replay_and_the_groups, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_discard_syncs_nothing, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_roll_takes_the_spare, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_spare_that_is_not_empty_is_dropped, setup, teardown),
        cmocka_unit_test_setup_teardown(test_few_partitions_have_a_spare_and_only_while_fast, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_padding_is_no_loss_and_hides_none, setup, teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
