/* test_files.c -- tests the limits on open files and maps, eviction, and files held by readers. */
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>

#include "storage_fixture.h"

#include "storage_mmap.h"

enum { THREADS = 3, OPEN_MAX = 8, SEGMENTS = 20, PAYLOAD = 16000, LEN = PAYLOAD + 61 };

static struct fixture fx;
static struct sti_storage_partition *part;

/* One batch a segment; all synced, so that no file is kept for its unsynced bytes. */
static int setup(void **state)
{
    struct sti_storage_state st = {.struct_size = sizeof st};
    (void)state;

    fixture_init(&fx, THREADS);
    fixture_option(&fx, "max_open_files", OPEN_MAX);
    fixture_option(&fx, "max_maps", 12);
    fixture_option(&fx, "tail_cache_bytes", 0);
    fixture_option(&fx, "idle_close_ms", 86400000);
    fixture_option(&fx, "scrub_bytes_per_s", 0);
    fixture_start(&fx);
    assert_int_equal(fixture_open(&fx, "t", STI_STORAGE_CREATE, &part, &st), STI_OK);

    for (int i = 0; i < SEGMENTS; i++) {
        assert_int_equal(fixture_append(&fx, part, i, 1, PAYLOAD, 1 + i, 1), STI_OK);
    }

    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
    assert_int_equal(part->seg_count, SEGMENTS);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    sti_fault_set_hook(NULL);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
    fixture_fini(&fx);
    return 0;
}

static uint64_t metric(const char *name)
{
    return test_host_metric(fx.th, name, "storage=\"storage_mmap\"");
}

static void touch(int64_t offset)
{
    struct fixture_read read;
    assert_int_equal(fixture_read(&fx, part, offset, offset + 1, LEN, 0, &read), STI_OK);
    assert_int_equal(read.op.bytes, LEN);
    fixture_read_release(&read);
}

static bool is_open(int segment)
{
    pthread_mutex_lock(&part->mu);
    bool open = part->segs[segment]->file != NULL;
    pthread_mutex_unlock(&part->mu);
    return open;
}

static unsigned open_count(void)
{
    unsigned count = 0;
    for (int i = 0; i < SEGMENTS; i++) {
        count += is_open(i) ? 1 : 0;
    }
    return count;
}

/* A file that is used now and then outlives any number that are used once. */
static void test_what_is_used_stays_open(void **state)
{
    (void)state;

    for (int round = 0; round < 10; round++) {
        for (int i = 2; i < SEGMENTS; i++) {
            touch(0);
            touch(1);
            assert_true(is_open(0) && is_open(1));
            touch(i);
            assert_true(is_open(i));
            assert_true(open_count() <= OPEN_MAX);
        }
    }
    assert_int_equal(metric("streamit_storage_mapped_segments"), 0);
}

/* Everything in between was read later than these: they are the ones that were closed. */
static void test_the_longest_unused_goes(void **state)
{
    (void)state;

    for (int i = 0; i < OPEN_MAX; i++) {
        touch(i);
    }

    (void)usleep(2000);
    for (int i = 2; i < OPEN_MAX; i++) {
        touch(i);
    }

    touch(OPEN_MAX);
    touch(OPEN_MAX + 1);
    assert_false(is_open(0));
    assert_false(is_open(1));

    for (int i = 2; i <= OPEN_MAX + 1; i++) {
        assert_true(is_open(i));
    }
}

static pthread_barrier_t executor_barrier;

static void occupy_thread(struct sti_task *task)
{
    (void)task;
    (void)pthread_barrier_wait(&executor_barrier);
    (void)pthread_barrier_wait(&executor_barrier);
}

/* A wide fetch opens files faster than a busy executor would close them. */
static void test_eviction_closes_without_the_executor(void **state)
{
    static struct sti_task tasks[THREADS];
    const struct sti_host *host = part->store->host;
    (void)state;

    assert_int_equal(pthread_barrier_init(&executor_barrier, NULL, THREADS + 1), 0);
    for (int i = 0; i < THREADS; i++) {
        tasks[i].run = occupy_thread;
        host->post(host->ctx, &tasks[i]);
    }
    (void)pthread_barrier_wait(&executor_barrier);

    for (int i = 0; i < 10 * SEGMENTS; i++) {
        struct seglog_file *file;
        assert_int_equal(seglog_file_acquire(part, i % SEGMENTS, 0, &file, NULL), STI_OK);
        seglog_file_unref(file);
    }
    uint64_t open = metric("streamit_storage_open_segments");
    (void)pthread_barrier_wait(&executor_barrier);

    /* Files of the setup may still wait for the executor. */
    assert_in_range(open, OPEN_MAX, OPEN_MAX + SEGMENTS);
}

/* Files that readers have let go are closed by the executor. */
static void settle_maps(void)
{
    for (int i = 0; i < 2000 && metric("streamit_storage_mapped_segments") > OPEN_MAX; i++) {
        test_host_settle(fx.th, NULL);
    }
}

/* What slow readers hold is counted, and its maps are bounded: the next read gets a copy. */
static void test_maps_held_by_readers(void **state)
{
    enum { HELD = 12 };
    struct fixture_read held[HELD], read;
    (void)state;

    for (int i = 0; i < HELD; i++) {
        assert_int_equal(fixture_read(&fx, part, i, i + 1, LEN, STI_READ_MEMORY, &held[i]), STI_OK);
    }

    assert_int_equal(metric("streamit_storage_mapped_segments"), HELD);
    assert_true(open_count() <= OPEN_MAX);
    assert_in_range(metric("streamit_storage_held_segments"), HELD - OPEN_MAX, HELD);
    assert_int_equal(fixture_read(&fx, part, HELD, HELD + 1, LEN, STI_READ_MEMORY, &read), STI_OK);
    assert_int_equal(fixture_read_check(&read, HELD), HELD + 1);
    assert_int_equal(read.slices[0].fd, -1);
    assert_int_equal(metric("streamit_storage_mapped_segments"), HELD);

    fixture_read_release(&read);
    touch(HELD); /* without a map it goes on */

    for (int i = 0; i < HELD; i++) {
        assert_int_equal(fixture_read_check(&held[i], i), i + 1);
        fixture_read_release(&held[i]);
    }

    assert_int_equal(metric("streamit_storage_held_segments"), 0);
    settle_maps();
    assert_int_equal(fixture_read(&fx, part, HELD, HELD + 1, LEN, STI_READ_MEMORY, &read), STI_OK);

    fixture_read_release(&read);
}

/* Segments borrow the descriptors that connections do not use, and return them without a
 * request. */
static void test_few_descriptors(void **state)
{
    struct rlimit before, low;
    struct sti_storage_state st = {.struct_size = sizeof st};
    (void)state;

    assert_int_equal(fx.api->close(part, NULL), STI_OK);
    fixture_stop(&fx);
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &before), 0);

    low = before;
    low.rlim_cur = 256;
    fixture_option(&fx, "max_open_files", 1024);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &low), 0);

    fixture_start(&fx);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &before), 0);
    assert_int_equal(fixture_open(&fx, "t", 0, &part, &st), STI_OK);

    for (int i = 0; i < SEGMENTS; i++) {
        touch(i);
    }

    const struct descriptors *all = &part->store->descriptors;
    assert_int_equal(open_count(), SEGMENTS);
    assert_int_equal(descriptors_borrowed(all), SEGMENTS - 16);

    sti_metric_add(all->connections, 192);
    while (descriptors_borrowed(all) > 0) {
        (void)usleep(1000);
    }

    assert_int_equal(open_count(), 16);
    touch(0);
    assert_int_equal(open_count(), 16);
}

/* Slices without memory: a range of the file each, no map, and a reference on the open file. As
 * many closed segments as may be open are kept for slow readers; then all get copies, which keep
 * nothing open. */
static void test_files_held_by_readers(void **state)
{
    struct fixture_read held[SEGMENTS];
    int files = 0;
    (void)state;

    for (int i = 0; i < SEGMENTS; i++) {
        assert_int_equal(fixture_read(&fx, part, i, i + 1, LEN, 0, &held[i]), STI_OK);
        assert_int_equal(held[i].op.slice_count, 1);
        assert_true((held[i].slices[0].data == NULL) == (held[i].slices[0].fd >= 0));
        files += held[i].slices[0].fd >= 0;
    }

    assert_in_range(files, OPEN_MAX + 1, 2 * OPEN_MAX);
    assert_int_equal(metric("streamit_storage_mapped_segments"), 0);
    assert_in_range(metric("streamit_storage_held_segments"), OPEN_MAX, 2 * OPEN_MAX);
    assert_int_equal(fixture_append(&fx, part, SEGMENTS, 1, PAYLOAD, 1, 1), STI_OK);

    touch(SEGMENTS);
    for (int i = 0; i < SEGMENTS; i++) {
        assert_int_equal(fixture_read_check(&held[i], i), i + 1);
        fixture_read_release(&held[i]);
    }

    assert_int_equal(metric("streamit_storage_held_segments"), 0);
}

/* The bytes of a slice are those of the map, and the engine copies none of a trusted batch:
 * headers, and entries of the index, are all that it looks at. */
static void test_slices_are_not_copied(void **state)
{
    struct fixture_read read;
    (void)state;

    pthread_mutex_lock(&part->mu);
    for (int i = 0; i < SEGMENTS; i++) {
        part->segs[i]->appended_until_us = UINT64_MAX; /* also on a slow machine */
    }
    pthread_mutex_unlock(&part->mu);

    for (int round = 0; round < 2; round++) {
        uint64_t copied = metric("streamit_storage_read_copied_bytes_total");
        uint64_t sliced = metric("streamit_storage_read_slice_bytes_total");

        for (int64_t at = 0; at < SEGMENTS; at++) {
            settle_maps();
            assert_int_equal(fixture_read(&fx, part, at, at + 1, LEN, STI_READ_MEMORY, &read),
                             STI_OK);
            struct seglog_file *file =
                STI_CONTAINER_OF(read.slices[0].owner, struct seglog_file, lender);
            assert_ptr_equal(read.slices[0].data, file->map + read.slices[0].file_pos);
            fixture_read_release(&read);
        }

        copied = metric("streamit_storage_read_copied_bytes_total") - copied;
        sliced = metric("streamit_storage_read_slice_bytes_total") - sliced;
        assert_int_equal(sliced, SEGMENTS * LEN);
        assert_true(copied <= SEGMENTS * 2048);
    }
}

/* Append a small batch, and read it. @return the bytes that the read has copied from the file */
static uint64_t follow(int64_t offset, uint64_t fresh_until_us)
{
    struct fixture_read read;

    assert_int_equal(fixture_append(&fx, part, offset, 1, 10, 1, 1), STI_OK);

    pthread_mutex_lock(&part->mu);
    seglog_segment_active(part)->fresh_until_us = fresh_until_us;
    pthread_mutex_unlock(&part->mu);

    uint64_t before = seglog_pread_total();
    assert_int_equal(fixture_read(&fx, part, offset, INT64_MAX, LEN, 0, &read), STI_OK);
    assert_int_equal(fixture_read_check(&read, offset), offset + 1);

    fixture_read_release(&read);
    return seglog_pread_total() - before;
}

static void test_fresh_batches_are_not_read_again(void **state)
{
    (void)state;
    (void)follow(SEGMENTS, UINT64_MAX); /* leaves a cursor */
    assert_int_equal(follow(SEGMENTS + 1, UINT64_MAX), 0);
    assert_true(follow(SEGMENTS + 2, 0) > 0);
}

static long blocks_read(void)
{
    struct rusage usage;
    assert_int_equal(getrusage(RUSAGE_THREAD, &usage), 0);
    return usage.ru_inblock;
}

/* Read like the broker: first without waiting. Only the second attempt may use the disk. */
static void test_only_reads_that_may_wait_use_the_disk(void **state)
{
    enum { BATCHES = 200 };
    struct sti_storage_partition *cold;
    struct sti_storage_state st = {.struct_size = sizeof st};
    struct fixture_read read;
    (void)state;
    fx.settings.segment_bytes = 8 << 20;
    assert_int_equal(fixture_open(&fx, "c", STI_STORAGE_CREATE, &cold, &st), STI_OK);
    assert_int_equal(fixture_append(&fx, cold, 0, 1, PAYLOAD, 1, BATCHES), STI_OK);
    assert_int_equal(fixture_sync(&fx, cold, NULL), STI_OK);

    pthread_mutex_lock(&cold->mu);
    cold->segs[0]->fresh_until_us = 0;
    int evicted = posix_fadvise(cold->segs[0]->file->log_fd, 0, 0, POSIX_FADV_DONTNEED);
    pthread_mutex_unlock(&cold->mu);
    assert_int_equal(evicted, 0);

    /* The code that checks a read may be on the disk too, so it runs once before. */
    assert_int_equal(fixture_read(&fx, part, 0, 1, LEN, 0, &read), STI_OK);
    assert_int_equal(fixture_read_check(&read, 0), 1);
    fixture_read_release(&read);

    long blocks = 0;
    for (int64_t offset = 0; offset < BATCHES;) {
        const uint64_t max_bytes = 64 << 10;
        long before = blocks_read();
        int rc = offset == 0
                     ? STI_E_WOULD_BLOCK
                     : fixture_read(&fx, cold, offset, BATCHES, max_bytes, STI_READ_NO_WAIT, &read);
        blocks += blocks_read() - before;
        if (rc != STI_OK) {
            assert_int_equal(fixture_read(&fx, cold, offset, BATCHES, max_bytes, 0, &read), STI_OK);
        }

        before = blocks_read();
        offset = fixture_read_check(&read, offset);
        blocks += blocks_read() - before;
        fixture_read_release(&read);
    }
    assert_int_equal(fx.api->close(cold, NULL), STI_OK);
    assert_int_equal(blocks, 0);
}

/* Only a read that searches the index file leaves it open. */
static void test_an_active_partition_has_one_descriptor(void **state)
{
    struct sti_storage_partition *active;
    struct sti_storage_state st = {.struct_size = sizeof st};
    struct sti_storage_usage usage = {.struct_size = sizeof usage};
    struct fixture_read read;
    (void)state;

    fx.settings.segment_bytes = 1 << 20;
    assert_int_equal(fixture_open(&fx, "a", STI_STORAGE_CREATE, &active, &st), STI_OK);
    assert_int_equal(fixture_append(&fx, active, 0, 1, 600, 1, 400), STI_OK);
    assert_true(active->index.flushed > 0);

    int64_t offset, found_ms;
    assert_int_equal(fx.api->offset_for_time(active, 100, &offset, &found_ms, NULL), STI_OK);
    assert_int_equal(offset, 99);

    fx.api->usage(active, &usage);
    assert_int_equal(usage.open_files, 1);
    assert_int_equal(fixture_read(&fx, active, 99, 100, 1, STI_READ_NO_WAIT, &read),
                     STI_E_WOULD_BLOCK);
    assert_int_equal(fixture_read(&fx, active, 99, 100, 1, 0, &read), STI_OK);
    assert_int_equal(fixture_read_check(&read, 99), 100);

    fixture_read_release(&read);
    fx.api->usage(active, &usage);
    assert_int_equal(usage.open_files, 2);
    assert_int_equal(fixture_sync(&fx, active, NULL), STI_OK);

    for (int i = 0; i < SEGMENTS; i++) {
        touch(i);
    }

    fx.api->usage(active, &usage);
    assert_int_equal(usage.open_files, 0);
    assert_in_range(usage.memory_bytes, 1, 2048);
    assert_int_equal(gauge_value(part->store->descriptors.segments), OPEN_MAX);
    assert_int_equal(fx.api->close(active, NULL), STI_OK);
}

/* A segment that is evicted gives its reserved space back. */
static void test_eviction_gives_space_back(void **state)
{
    struct sti_storage_partition *parts[OPEN_MAX + 2];
    struct sti_storage_state st = {.struct_size = sizeof st};
    (void)state;

    fx.settings.segment_bytes = 1 << 20;
    for (int i = 0; i < OPEN_MAX + 2; i++) {
        char topic[8];
        (void)snprintf(topic, sizeof topic, "p%d", i);
        assert_int_equal(fixture_open(&fx, topic, STI_STORAGE_CREATE, &parts[i], &st), STI_OK);
        assert_int_equal(fixture_append(&fx, parts[i], 0, 1, 100, 1, 1), STI_OK);
        assert_true(parts[i]->segs[0]->reserved_end > parts[i]->segs[0]->size);
        assert_int_equal(fixture_sync(&fx, parts[i], NULL), STI_OK);
    }

    assert_null(parts[0]->segs[0]->file);
    assert_int_equal(parts[0]->segs[0]->reserved_end, parts[0]->segs[0]->size);

    for (int i = 0; i < OPEN_MAX + 2; i++) {
        assert_int_equal(fixture_append(&fx, parts[i], 1, 1, 100, 1, 1), STI_OK);
        assert_int_equal(fx.api->close(parts[i], NULL), STI_OK);
    }
}

/* A segment never stands on the list without the file that it was made with: whoever found it so
 * would open by name what a truncation is about to replace, and from then on the log would be
 * written to a file that no name leads to. Here nobody can be given a file for a while. */
static void *cut_it(void *arg)
{
    (void)arg;
    return (void *)(intptr_t)fx.api->truncate(part, SEGMENTS - 1, NULL);
}

static bool stands_without_file(void)
{
    pthread_mutex_lock(&part->mu);
    struct seglog_segment *seg = seglog_segment_active(part);
    bool bare = seg->exists && seg->pinned && seg->file == NULL;
    pthread_mutex_unlock(&part->mu);
    return bare;
}

static void test_a_cut_brings_its_file(void **state)
{
    pthread_t thread;
    void *rc;
    bool bare = false;
    struct stat by_name, by_file;
    char name[64], path[400];
    struct sti_storage_state st = {.struct_size = sizeof st};
    struct fixture_read read;
    (void)state;

    touch(SEGMENTS - 1); /* its file is open */

    pthread_mutex_lock(&part->store->files_mu);
    assert_int_equal(pthread_create(&thread, NULL, cut_it, NULL), 0);

    for (int i = 0; i < 200 && !bare; i++) {
        bare = stands_without_file();
        (void)usleep(1000);
    }
    pthread_mutex_unlock(&part->store->files_mu);

    assert_int_equal(pthread_join(thread, &rc), 0);
    assert_int_equal((intptr_t)rc, STI_OK);
    assert_false(bare);
    assert_int_equal(fixture_append(&fx, part, SEGMENTS - 1, 1, PAYLOAD, 1, 1), STI_OK);

    (void)snprintf(name, sizeof name, "%020d.log", SEGMENTS - 1);
    fixture_path(&fx, "t", name, path, sizeof path);
    assert_int_equal(fixture_read(&fx, part, SEGMENTS - 1, SEGMENTS, LEN, 0, &read), STI_OK);
    assert_int_equal(fstat(read.slices[0].fd, &by_file), 0);
    assert_int_equal(stat(path, &by_name), 0);
    assert_int_equal(by_file.st_ino, by_name.st_ino);

    fixture_read_release(&read);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
    assert_int_equal(fixture_open(&fx, "t", 0, &part, &st), STI_OK);
    assert_int_equal(st.written_end, SEGMENTS);

    touch(SEGMENTS - 1);
}

static int cut_before_view(const char *point)
{
    if (strcmp(point, "read.before_view") == 0) {
        sti_fault_set_hook(NULL);
        assert_int_equal(fx.api->truncate(part, SEGMENTS - 1, NULL), STI_OK);
    }
    return 0;
}

/* The log ends at the very offset by the time the read looks: nothing is there, and no
 * corruption. */
static void test_a_read_that_a_cut_overtakes(void **state)
{
    struct fixture_read read;
    (void)state;

    sti_fault_set_hook(cut_before_view);
    assert_int_equal(fixture_read(&fx, part, SEGMENTS - 1, SEGMENTS, LEN, 0, &read), STI_OK);
    assert_null(sti_fault_set_hook(NULL));
    assert_int_equal(read.op.slice_count, 0);
    assert_int_equal(read.op.bytes, 0);

    fixture_read_release(&read);
    touch(SEGMENTS - 2);
}

static int trim_while_it_opens(const char *point)
{
    if (strcmp(point, "file.open.after_log") == 0) {
        sti_fault_set_hook(NULL);
        assert_int_equal(fx.api->trim(part, 1, NULL), STI_OK);
    }
    return 0;
}

/* Who opens a segment that goes at the same time leaves no index of it behind. */
static void test_an_open_that_a_trim_overtakes(void **state)
{
    struct sti_storage_state st = {.struct_size = sizeof st};
    struct fixture_read read;
    char name[64], path[400];
    (void)state;

    assert_int_equal(fx.api->close(part, NULL), STI_OK);
    assert_int_equal(fixture_open(&fx, "t", 0, &part, &st), STI_OK);
    sti_fault_set_hook(trim_while_it_opens);
    assert_int_equal(fixture_read(&fx, part, 0, 1, LEN, 0, &read), STI_E_OFFSET_OUT_OF_RANGE);
    assert_null(sti_fault_set_hook(NULL));

    (void)snprintf(name, sizeof name, "%020d.index", 0);
    fixture_path(&fx, "t", name, path, sizeof path);
    assert_int_not_equal(access(path, F_OK), 0);

    touch(1);
}

static int no_descriptor(const char *point)
{
    return strcmp(point, "small.write") == 0 ? EMFILE : 0;
}

/* A replacement that cannot write its checkpoint leaves the log unchanged. */
static void test_a_replacement_without_descriptors(void **state)
{
    struct sti_storage_partition *staged;
    int64_t from = 0, to = 2;
    (void)state;

    assert_int_equal(fx.api->stage(part, &from, &to, &staged, NULL), STI_OK);
    assert_int_equal(fixture_append(&fx, staged, from, (uint32_t)(to - from), PAYLOAD, 1, 1),
                     STI_OK);

    sti_fault_set_hook(no_descriptor);
    assert_int_equal(fx.api->replace(part, staged, NULL), STI_E_RESOURCE_EXHAUSTED);
    sti_fault_set_hook(NULL);
    touch(0);
    touch(1);
    assert_int_equal(fixture_append(&fx, part, SEGMENTS, 1, PAYLOAD, 1, 1), STI_OK);
}

/* All new segments of a replacement are open at the same time, so a long one makes them larger. */
static void test_a_long_replacement_has_few_segments(void **state)
{
    enum { BATCHES = 160 };
    struct sti_storage_partition *staged;
    int64_t from = 0, to = 2;
    (void)state;
    assert_int_equal(fx.api->stage(part, &from, &to, &staged, NULL), STI_OK);

    for (int i = 0; i < BATCHES; i += 16) {
        assert_int_equal(fixture_append(&fx, staged, i, 1, PAYLOAD, 1, 16), STI_OK);
    }

    assert_in_range(staged->seg_count, 128, BATCHES - 16);
    assert_int_equal(fx.api->close(staged, NULL), STI_OK);
}

#define CASE(f) cmocka_unit_test_setup_teardown(f, setup, teardown)
int main(void)
{
    const struct CMUnitTest tests[] = {
        CASE(test_what_is_used_stays_open),
        CASE(test_the_longest_unused_goes),
        CASE(test_eviction_closes_without_the_executor),
        CASE(test_maps_held_by_readers),
        CASE(test_files_held_by_readers),
        CASE(test_slices_are_not_copied),
        CASE(test_fresh_batches_are_not_read_again),
        CASE(test_eviction_gives_space_back),
        CASE(test_only_reads_that_may_wait_use_the_disk),
        CASE(test_few_descriptors),
        CASE(test_an_active_partition_has_one_descriptor),
        CASE(test_a_replacement_without_descriptors),
        CASE(test_a_long_replacement_has_few_segments),
        CASE(test_a_cut_brings_its_file),
        CASE(test_a_read_that_a_cut_overtakes),
        CASE(test_an_open_that_a_trim_overtakes),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
