/* space.c -- reports free disk space, and releases reserved space when the disk is nearly full.
 *
 * Reserved space speeds up appends, but other partitions cannot use it. Normally a partition keeps
 * its reservation until it has been idle for idle_close_ms. When space is scarce, seglog_space
 * releases the reservations of all idle partitions. New reservations are limited to a fraction of
 * the free space.
 *
 * Small segments can use up the inodes long before the bytes. Without an inode, not even retention
 * works. So when inodes are scarce, no larger part of the disk counts as free than of them.
 *
 * The functions run on any executor thread and never wait for a writer: a partition whose write_mu
 * is locked keeps its reservation.
 */
#include <errno.h>
#include <fcntl.h>
#include <linux/magic.h>
#include <string.h>
#include <sys/statfs.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "storage_mmap.h"

enum {
    SCARCE_DIVISOR = 8,             /* space is scarce if less than 1/8 and SCARCE_BYTES are free */
    STEP_DIVISOR = 64,              /* a reservation takes at most 1/64 of the free space */
    IDLE_US = 1000000,              /* a file that was unused for this long counts as idle */
    UNRESERVE_INTERVAL_US = 2000000 /* the least time between two releases */
};
#define SCARCE_BYTES (UINT64_C(2) << 30)

uint64_t seglog_space_step(const struct seglog_store *store, uint64_t step)
{
    uint64_t limit = atomic_load_explicit(&store->free_bytes, memory_order_relaxed) / STEP_DIVISOR;
    return MIN(step, limit);
}

void seglog_space_start(struct seglog_store *store)
{
    /* btrfs frees an extent only as a whole, so what a segment has not used would never return. */
    struct statfs st;
    store->no_fallocate = fstatfs(store->dir_fd, &st) == 0 && st.f_type == BTRFS_SUPER_MAGIC;
}

void seglog_space_unreserve(struct sti_storage_partition *part)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    struct seglog_segment *seg = seglog_segment_active(part); /* write_mu keeps it alive */
    if (!seg->exists || seg->reserved_end <= seg->write_size) {
        return;
    }

    /* The file may be closed, and seglog_file_acquire could evict another one for it. */
    int fd = seglog_part_file(part, seg->base_offset, ".log", O_RDWR);
    if (fd >= 0) {
        seglog_segment_unreserve(seg, fd);
        (void)close(fd);
    }
}

/* Free the reserved space of an idle partition. @locks table_mu held, which keeps `part` alive */
static void unreserve_if_idle(struct sti_storage_partition *part, uint64_t now_us)
{
    STI_ASSERT_LOCKED(&part->store->table_mu);
    if (!atomic_load(&part->opened) || pthread_mutex_trylock(&part->write_mu) != 0) {
        return;
    }

    pthread_mutex_lock(&part->mu);
    struct seglog_segment *seg = part->seg_count == 0 ? NULL : seglog_segment_active(part);
    bool busy =
        seg != NULL && seg->file != NULL && atomic_load(&seg->file->used_us) + IDLE_US > now_us;
    pthread_mutex_unlock(&part->mu);

    if (seg != NULL && !busy) {
        seglog_space_unreserve(part);
        seglog_spare_drop(part);
    }
    pthread_mutex_unlock(&part->write_mu);
}

/* Free the reserved space of all idle partitions. table_mu is released after each bucket. */
static void unreserve_all(struct seglog_store *store)
{
    uint64_t now_us = sti_now_us(store->host);
    uint64_t last = atomic_load(&store->unreserved_us);
    if ((last != 0 && now_us < last + UNRESERVE_INTERVAL_US) ||
        !atomic_compare_exchange_strong(&store->unreserved_us, &last, now_us)) {
        return; /* too soon, or another thread is doing it */
    }

    for (uint32_t i = 0; i < SEGLOG_BUCKETS; i++) {
        pthread_mutex_lock(&store->table_mu);
        for (struct sti_storage_partition *part = store->table[i]; part != NULL;
             part = part->table_next) {
            unreserve_if_idle(part, now_us);
        }
        pthread_mutex_unlock(&store->table_mu);
    }
}

int seglog_space_measure(struct seglog_store *store, struct sti_storage_space *out,
                         struct sti_err *err)
{
    struct statvfs st;
    int rc = STI_FAULT("space.statvfs");
    if (rc == 0 && fstatvfs(store->dir_fd, &st) != 0) {
        rc = errno;
    }
    if (rc != 0) {
        return sti_err_set(err, STI_E_IO, "%s: cannot read its free disk space: %s",
                           store->host->instance, strerror(rc));
    }

    /* Blocks that are reserved for root are neither used nor ours. Without them, the used share is
     * the one that `df` shows, and an empty disk does not count as partly full. */
    uint64_t reserved = st.f_bfree > st.f_bavail ? st.f_bfree - st.f_bavail : 0;
    out->total_bytes = (st.f_blocks - MIN(reserved, st.f_blocks)) * st.f_frsize;
    out->free_bytes = (uint64_t)st.f_bavail * st.f_frsize;

    /* A file system without a limit of inodes reports none at all, or never a free one. */
    if (st.f_favail > 0) {
        atomic_store(&store->counts_inodes, true);
    }

    bool few_inodes =
        atomic_load(&store->counts_inodes) && st.f_favail < st.f_files / SCARCE_DIVISOR;
    if (few_inodes) {
        double part = (double)st.f_favail / (double)st.f_files;
        out->free_bytes = MIN(out->free_bytes, (uint64_t)(part * (double)out->total_bytes));
    }

    /* A node that has started without a free inode learns of the limit from a failed write. */
    bool refused_inode = store->reserve.refusal == ENOSPC && st.f_files > 0 && st.f_favail == 0;
    bool inodes_limit = out->free_bytes < (uint64_t)st.f_bavail * st.f_frsize || refused_inode;
    out->limit = inodes_limit ? STI_SPACE_INODES : STI_SPACE_BYTES;

    bool had_few_inodes = atomic_exchange(&store->few_inodes, few_inodes);
    if (few_inodes && !had_few_inodes) {
        sti_log(store->host, STI_LOG_WARN, "inodes_low",
                "the file system has few free inodes: its free space counts as equally low",
                STI_F_UINT("free_inodes", st.f_favail), STI_F_UINT("inodes", st.f_files));
    }

    atomic_store_explicit(&store->free_bytes, out->free_bytes, memory_order_relaxed);
    return STI_OK;
}

int seglog_space(void *self, struct sti_storage_space *out, struct sti_err *err)
{
    struct seglog_store *store = self;
    struct sti_storage_space space = {.struct_size = sizeof space};

    int rc = seglog_disk_check(store, err);
    if (rc == STI_OK) {
        rc = seglog_space_measure(store, &space, err);
    }

    /* Measure again after the release, so that reservations do not make the disk look full. */
    bool scarce =
        space.free_bytes < SCARCE_BYTES && space.free_bytes < space.total_bytes / SCARCE_DIVISOR;
    if (rc == STI_OK && scarce) {
        unreserve_all(store);
        rc = seglog_space_measure(store, &space, err);
    }

    if (rc == STI_OK) {
        seglog_reserve_report(store, &space);
    }
    sti_result_copy(out, &space);
    return rc;
}
