/* spare.c -- prepares the next segment of a fast partition in the background.
 *
 * To create a file or to reserve space, the file system may have to read from the disk, and that
 * read waits behind the running syncs. Reserving in the background does not help for the active
 * segment, because fallocate locks the file against writes. So a job creates the files of the next
 * segment under temporary names, and reserves all its space. A roll then only renames them.
 *
 * A partition is fast while it writes at a rate that fills a segment within FILL_US. When it has
 * not been fast for that long, the job deletes the spare files and frees the reserved space of the
 * active segment. At most FAST_MAX partitions are fast, and each reserves at most 2/FREE_DIVISOR
 * of the free space.
 *
 * The spare files never have data. While part->spare.bytes is 0, only the job touches them;
 * otherwise only the writer does. Without them, a roll creates the files itself.
 */
#include <errno.h>
#include <fcntl.h>
#include <stdcountof.h>
#include <stdio.h>
#include <sys/stat.h>
#include <unistd.h>

#include "storage_mmap.h"

enum {
    FILL_US = 10000000,
    SAMPLES = 16, /* measurements of the rate in one segment */
    FAST_MAX = 8,
    FREE_DIVISOR = 128,
    RETRY_US = 100000 /* delay if the writer is busy when the space is to be freed */
};

/* The log is first, as in seglog_segment_create. */
static const struct {
    const char *name, *suffix;
} files[] = {{STI_FILE_SPARE ".log.tmp", ".log"},
             {STI_FILE_SPARE ".index.tmp", ".index"},
             {STI_FILE_SPARE ".timeindex.tmp", ".timeindex"}};
#define FILE_COUNT (countof(files))

/* ---- the files ----------------------------------------------------------------------------- */

void seglog_spare_unlink(int dir_fd)
{
    for (size_t i = 0; i < FILE_COUNT; i++) {
        (void)unlinkat(dir_fd, files[i].name, 0);
    }
}

/* Create the files, and reserve `len` bytes for the log. @return false if that failed */
static bool create_files(const struct sti_storage_partition *part, uint32_t len)
{
    int dir_fd = seglog_part_dir(part);
    if (dir_fd < 0) {
        return false;
    }

    bool ok = true;
    for (size_t i = 0; ok && i < FILE_COUNT; i++) {
        int fd = openat(dir_fd, files[i].name, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0640);
        ok = fd >= 0;
        if (ok && i == 0) { /* the log */
            ok = fallocate(fd, FALLOC_FL_KEEP_SIZE, 0, len) == 0;
        }
        seglog_fd_close(fd);
    }

    if (!ok) {
        seglog_spare_unlink(dir_fd);
    }

    seglog_fd_close(dir_fd);
    return ok;
}

/* Another program may have changed the spare. Its bytes must not become part of the log. */
static bool spare_is_empty(int dir_fd)
{
    struct stat st;
    return fstatat(dir_fd, STI_FILE_SPARE ".log.tmp", &st, AT_SYMLINK_NOFOLLOW) == 0 &&
           S_ISREG(st.st_mode) && st.st_size == 0;
}

uint32_t seglog_spare_take(struct sti_storage_partition *part, int dir_fd, int64_t base_offset)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    char name[SEGLOG_NAME_LEN];
    uint32_t bytes = atomic_load(&part->spare.bytes);
    size_t renamed = 0;

    sti_log_name(name, base_offset, ".log");
    if (bytes == 0 || faccessat(dir_fd, name, F_OK, 0) == 0 || errno != ENOENT) {
        return 0; /* a rename would replace an existing log */
    }

    if (!spare_is_empty(dir_fd)) {
        seglog_spare_drop(part);
        return 0;
    }

    for (; renamed < FILE_COUNT; renamed++) {
        sti_log_name(name, base_offset, files[renamed].suffix);
        if (renameat(dir_fd, files[renamed].name, dir_fd, name) != 0) {
            seglog_spare_unlink(dir_fd);
            break;
        }
    }

    /* The log is enough: the caller creates an index that is missing. */
    atomic_store(&part->spare.bytes, 0);
    return renamed > 0 ? bytes : 0;
}

void seglog_spare_drop(struct sti_storage_partition *part)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    if (atomic_load(&part->spare.bytes) == 0) {
        return;
    }

    int dir_fd = seglog_part_dir(part);
    if (dir_fd >= 0) {
        seglog_spare_unlink(dir_fd);
        (void)close(dir_fd);
        atomic_store(&part->spare.bytes, 0);
    }
}

/* ---- the job ------------------------------------------------------------------------------- */

void seglog_spare_end(struct sti_storage_partition *part)
{
    seglog_spare_drop(part);

    pthread_mutex_lock(&part->mu);
    if (part->spare.step > 0) {
        part->spare.step = 0;
        atomic_fetch_sub(&part->store->fast_count, 1);
    }
    pthread_mutex_unlock(&part->mu);
}

/* Create the spare files of a fast partition, or free the space of one that is no longer fast. */
static void spare_run(struct seglog_job *job)
{
    struct sti_storage_partition *part = job->part;
    struct seglog_spare *spare = &part->spare;
    uint64_t now_us = sti_now_us(part->store->host);

    pthread_mutex_lock(&part->mu);
    bool fast = now_us < spare->until_us;
    uint32_t len = spare->step;
    pthread_mutex_unlock(&part->mu);

    if (fast && atomic_load(&spare->bytes) == 0) {
        if (create_files(part, len)) {
            atomic_store(&spare->bytes, len);
        }
    } else if (!fast && pthread_mutex_trylock(&part->write_mu) == 0) {
        /* Waiting for the lock could deadlock: a close holds it while it waits for this job. */
        seglog_space_unreserve(part);
        seglog_spare_end(part);
        pthread_mutex_unlock(&part->write_mu);
    }

    /* The timer frees the space even if no append ever follows. */
    pthread_mutex_lock(&part->mu);
    if (spare->step > 0 && !part->closing) {
        seglog_job_arm(job, MAX(spare->until_us, now_us + RETRY_US));
    } else {
        atomic_store(&job->state, SEGLOG_JOB_IDLE);
    }

    pthread_cond_broadcast(&part->changed);
    pthread_mutex_unlock(&part->mu);
}

/* ---- the rate ------------------------------------------------------------------------------ */

/* Take one of the instance's places for fast partitions. @return false if none is free */
static bool take_place(struct seglog_store *store)
{
    if (atomic_fetch_add(&store->fast_count, 1) < FAST_MAX) {
        return true;
    }
    atomic_fetch_sub(&store->fast_count, 1);
    return false;
}

/* Let the partition reserve `step` bytes at once for a while, and have the spare files created. */
static void mark_fast(struct sti_storage_partition *part, uint32_t step, uint64_t now_us)
{
    struct seglog_spare *spare = &part->spare;
    uint64_t idle_us = (uint64_t)part->store->conf->idle_close_ms * 1000u;

    pthread_mutex_lock(&part->mu);
    if (spare->job == NULL) {
        spare->job = seglog_job_new(part->store, part, spare_run);
    }

    if (spare->step > 0 || take_place(part->store)) {
        spare->step = step;
        spare->until_us = now_us + MIN((uint64_t)FILL_US, idle_us);

        /* If the spare files are used up, an armed job runs now instead of at its time. */
        bool idle = atomic_load(&spare->job->state) == SEGLOG_JOB_IDLE;
        if (!idle && atomic_load(&spare->bytes) == 0) {
            idle = seglog_job_cancel(spare->job);
        }
        if (idle) {
            seglog_job_post(spare->job, &part->store->fair_queue);
        }
    }
    pthread_mutex_unlock(&part->mu);
}

void seglog_spare_count(struct sti_storage_partition *part, uint64_t len)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    struct seglog_store *store = part->store;
    struct seglog_spare *spare = &part->spare;
    uint64_t usual = (uint64_t)store->conf->reserve_bytes_max;
    uint64_t segment = (uint64_t)MIN(part->settings.segment_bytes, (int64_t)SEGLOG_POS_MAX);

    if (spare->sample_bytes == 0) {
        spare->sample_us = sti_now_us(store->host);
    }

    spare->sample_bytes += len;
    if (spare->sample_bytes < MAX(segment / SAMPLES, usual)) {
        return;
    }

    uint64_t now_us = sti_now_us(store->host);
    uint64_t step = MIN(segment, atomic_load(&store->free_bytes) / FREE_DIVISOR);
    bool fast = now_us - spare->sample_us <= FILL_US * spare->sample_bytes / segment;
    spare->sample_bytes = 0;

    if (!fast || part->staged) {
        return;
    }

    bool reserves_more = usual > 0 && step > usual;
    if (reserves_more && !atomic_load(&store->no_fallocate)) {
        mark_fast(part, (uint32_t)step, now_us);
    }
}
