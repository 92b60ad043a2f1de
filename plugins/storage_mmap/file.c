/* file.c -- opens, maps and closes the files of segments, within the limits of the instance.
 *
 * Files are reference counted, so eviction, retention, truncation and close never disturb a reader.
 * Eviction closes an unused file itself; any other last reference posts the closing to the
 * executor. The plugin itself reads with pread only.
 * Maps are for slices, and their pages are loaded before a slice is returned: a disk error then
 * causes a status here instead of SIGBUS in the reader.
 *
 * Eviction approximates LRU at a bounded cost. Using a file only sets its timestamp, which needs no
 * lock. Eviction examines a few files at the old end of the list, and moves those that were used
 * meanwhile to the front. Files with unsynced data are evicted last, because Linux may forget a
 * write error together with the inode.
 *
 * The limit follows the descriptors that connections leave (lib/limits/descriptors.h). While many
 * files are open, a timer checks it every LIMIT_CHECK_US. Eviction cannot close a file that is
 * lent to slices, so these files have a limit of their own. Beyond it, or beyond max_maps, reads
 * return copies.
 */
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "storage_mmap.h"

#ifndef MADV_POPULATE_READ
#define MADV_POPULATE_READ 22
#endif

enum {
    RESIDENT_PAGES = 1024,
    COLD_APPENDS = 3,     /* appends to a reopened file before space is reserved in it */
    VICTIM_SCAN_MAX = 32, /* files looked at to find one to close */
    EVICT_MAX = 32,       /* files that are evicted at once */
    FILES_MIN = 16,       /* may be open under any limit on descriptors */
    ANCHORS_MAX = 16384,  /* a quarter of the maps that Linux allows by default */
    LIMIT_CHECK_US = 100000
};

static _Thread_local uint64_t copied_bytes;

uint64_t seglog_pread_total(void)
{
    return copied_bytes;
}

int seglog_pread(int fd, void *buf, size_t len, uint64_t pos, bool nowait, size_t *got)
{
    *got = 0;
    int fault = STI_FAULT("file.pread");
    if (fault != 0) {
        return fault;
    }

    while (*got < len) {
        struct iovec iov = {.iov_base = (char *)buf + *got, .iov_len = len - *got};
        ssize_t n;
        if (nowait) {
            n = preadv2(fd, &iov, 1, (off_t)(pos + *got), RWF_NOWAIT);
        } else {
            n = pread(fd, iov.iov_base, iov.iov_len, (off_t)(pos + *got));
        }
        if (n < 0) {
            if (errno == EINTR) {
                continue;
            }

            /* Without RWF_NOWAIT in the file system, any read may wait. But callers take EAGAIN
             * for "repeat it on a thread that may wait", so such a thread must not get it. */
            if (errno == EAGAIN || errno == EOPNOTSUPP) {
                return nowait ? EAGAIN : EIO;
            }
            return errno;
        }

        if (n == 0) {
            break;
        }

        *got += (size_t)n;
        copied_bytes += (uint64_t)n;
    }

    return 0;
}

int seglog_pwrite(int fd, const uint8_t *data, size_t len, uint64_t pos)
{
    for (size_t done = 0; done < len;) {
        ssize_t n = pwrite(fd, data + done, len - done, (off_t)(pos + done));
        if (n == 0 || (n < 0 && errno != EINTR)) {
            return n == 0 ? EIO : errno;
        }
        done += (size_t)MAX(n, 0);
    }
    return 0;
}

int seglog_fd_read(void *ctx, void *buf, size_t len, uint64_t pos, size_t *got)
{
    return seglog_pread(*(const int *)ctx, buf, len, pos, SEGLOG_MAY_WAIT, got);
}

/* ---- references ---------------------------------------------------------------------------- */

static void file_close(struct sti_task *task)
{
    struct seglog_file *file = STI_CONTAINER_OF(task, struct seglog_file, task);
    struct seglog_store *store = file->store;

    uint8_t *map = atomic_load(&file->map);
    if (map != NULL) {
        (void)munmap(map, file->map_len);
        atomic_fetch_sub(&store->map_count, 1);
        sti_metric_sub(store->metrics.maps, 1);
    }

    (void)close(file->log_fd);
    seglog_fd_close(file->index_fd);
    sti_metric_sub(store->metrics.open_files, 1);
    free(file);
    sti_work_end(store->work);
}

struct seglog_file *seglog_file_ref(struct seglog_file *file)
{
    sti_shared_ref(&file->shared);
    return file;
}

void seglog_file_unref(struct seglog_file *file)
{
    if (file != NULL) {
        sti_shared_unref(&file->shared);
    }
}

static void file_on_last_unref(struct sti_shared *shared)
{
    struct seglog_file *file = STI_CONTAINER_OF(shared, struct seglog_file, shared);
    if (file->released) {
        sti_metric_sub(file->store->metrics.held_files, 1);
    }

    /* This may be a network thread, and the close of a deleted file can wait for the disk. */
    file->store->host->post(file->store->host->ctx, &file->task);
}

static void lender_ref(struct sti_slice_owner *owner)
{
    struct seglog_file *file = seglog_file_ref(STI_CONTAINER_OF(owner, struct seglog_file, lender));
    if (atomic_fetch_add(&file->slice_count, 1) == 0) {
        atomic_fetch_add(&file->store->lent_count, 1);
    }
}

static void lender_unref(struct sti_slice_owner *owner)
{
    struct seglog_file *file = STI_CONTAINER_OF(owner, struct seglog_file, lender);
    if (atomic_fetch_sub(&file->slice_count, 1) == 1) {
        atomic_fetch_sub(&file->store->lent_count, 1);
    }
    seglog_file_unref(file);
}

struct sti_slice_owner *seglog_file_lend(struct seglog_file *file)
{
    lender_ref(&file->lender);
    return &file->lender;
}

bool seglog_file_may_lend(const struct seglog_file *file)
{
    const struct seglog_store *store = file->store;

    /* Two descriptors for each file, because its index may be open too. */
    int64_t fit = descriptors_segments_min(&store->descriptors) / 2;
    int64_t most = MIN(MAX(fit, FILES_MIN), 2 * store->conf->max_open_files);
    return file->slice_count > 0 || store->lent_count < most;
}

/* Lock a log file. Every open file holds a shared lock, so an exclusive lock proves that no other
 * descriptor is open, not even one from before an eviction or a close.
 * @param type  F_RDLCK, which may wait briefly, or F_WRLCK, which does not wait */
static bool lock_log(int fd, short type)
{
    struct flock lock = {.l_type = type, .l_whence = SEEK_SET};
    int rc;

    do {
        rc = fcntl(fd, type == F_RDLCK ? F_OFD_SETLKW : F_OFD_SETLK, &lock);
    } while (rc != 0 && errno == EINTR);
    return rc == 0;
}

bool seglog_file_is_unshared(const struct seglog_segment *seg, struct seglog_file *file)
{
    /* One reference is the segment's, and one is the caller's. */
    if (seg->file != file || sti_shared_refs(&file->shared) != 2) {
        return false;
    }

    /* A reader may still use an evicted descriptor, which only its file lock reveals. */
    if (!lock_log(file->log_fd, F_WRLCK)) {
        return false;
    }
    return lock_log(file->log_fd, F_RDLCK);
}

struct seglog_file *seglog_file_new(struct sti_storage_partition *part, int log_fd,
                                    uint32_t size_max)
{
    if (!lock_log(log_fd, F_RDLCK)) {
        return NULL;
    }

    struct seglog_file *file = xcalloc(1, sizeof *file);
    sti_shared_init(&file->shared, file_on_last_unref);
    file->task.run = file_close;
    atomic_init(&file->map, NULL);
    atomic_init(&file->used_us, sti_now_us(part->store->host));
    file->log_fd = log_fd;
    atomic_init(&file->index_fd, -1);
    file->lender = (struct sti_slice_owner){.ref = lender_ref, .unref = lender_unref};
    file->map_len = size_max;
    file->store = part->store;
    sti_work_begin(part->store->work);
    sti_metric_add(part->store->metrics.open_files, 1);
    return file;
}

/* ---- the list of open files ---------------------------------------------------------------- */

/* Insert or move a file at the front of the LRU list. @locks files_mu held */
static void lru_touch(struct seglog_store *store, struct seglog_file *file)
{
    STI_ASSERT_LOCKED(&store->files_mu);
    file->queued_us = atomic_load_explicit(&file->used_us, memory_order_relaxed);
    list_remove(&file->node);
    list_push_front(&store->files, &file->node);
}

/* The file before `node` in the LRU list, or NULL. */
static struct seglog_file *lru_prev(const struct seglog_store *store, const struct list_node *node)
{
    return LIST_OBJECT(list_prev(&store->files, node), struct seglog_file, node);
}

/* Remove a file from the LRU list, if it is in it. @locks files_mu held */
static void lru_remove(struct seglog_file *file)
{
    STI_ASSERT_LOCKED(&file->store->files_mu);

    if (file->part != NULL) {
        list_remove(&file->node);
        file->part = NULL;
        STI_ASSERT(file->store->file_count > 0);
        file->store->file_count--;
        sti_metric_sub(file->store->descriptors.segments, file->index_fd >= 0 ? 2 : 1);
        file->released = true; /* set before the segment's reference is dropped */
        sti_metric_add(file->store->metrics.held_files, 1);
    }
}

struct seglog_file *seglog_file_detach(struct seglog_segment *seg)
{
    struct seglog_file *file = seg->file;
    seg->file = NULL;
    if (file != NULL) {
        file->seg = NULL;
        seglog_tail_free(file);
    }
    return file;
}

void seglog_file_release(struct seglog_file *file)
{
    if (file != NULL) {
        pthread_mutex_lock(&file->store->files_mu);
        lru_remove(file);
        pthread_mutex_unlock(&file->store->files_mu);
        seglog_file_unref(file);
    }
}

void seglog_file_drop(struct sti_storage_partition *part, struct seglog_segment *seg)
{
    pthread_mutex_lock(&part->mu);
    struct seglog_file *file = seglog_file_detach(seg);
    seglog_file_unanchor(part->store, seg);
    pthread_mutex_unlock(&part->mu);
    seglog_file_release(file);
}

void seglog_file_unanchor(struct seglog_store *store, struct seglog_segment *seg)
{
    if (seg->anchor != NULL) {
        (void)munmap(seg->anchor, 1);
        seg->anchor = NULL;
        atomic_fetch_sub(&store->anchor_count, 1);
    }
}

/* Before an eviction, give the segment an `anchor` if it needs one. If that fails, its sync must
 * come soon.
 * @locks part->mu held */
static void anchor(struct sti_storage_partition *part, struct seglog_segment *seg)
{
    bool needed = atomic_load(&part->member.has_entries) && seg->synced_size < seg->size;
    if (!needed || seg->anchor != NULL || part->poisoned) {
        return;
    }

    void *map = MAP_FAILED;
    if (atomic_load(&part->store->anchor_count) < ANCHORS_MAX) {
        map = mmap(NULL, 1, PROT_NONE, MAP_PRIVATE, seg->file->log_fd, 0);
    }

    if (map == MAP_FAILED) {
        seglog_flush_direct(part, part->written_end);
    } else {
        seg->anchor = map;
        atomic_fetch_add(&part->store->anchor_count, 1);
    }
}

/* Detach a file and move it to `evicted`, unless it is pinned or detached already. If write_mu is
 * free, it stays locked until release_evicted has freed what the segment no longer needs.
 * @return true if the file was evicted
 * @locks files_mu held */
static bool evict_one(struct seglog_file *file, struct list *evicted)
{
    STI_ASSERT_LOCKED(&file->store->files_mu);
    struct sti_storage_partition *part = file->part;

    /* write_mu comes before files_mu in the lock order, so waiting for it could deadlock. */
    bool writer = pthread_mutex_trylock(&part->write_mu) == 0;
    struct seglog_file *gone = NULL;

    pthread_mutex_lock(&part->mu);
    struct seglog_segment *seg = file->seg;
    if (seg != NULL && !seg->pinned) {
        anchor(part, seg);
        gone = seglog_file_detach(seg);
    }
    pthread_mutex_unlock(&part->mu);

    if (gone != NULL) {
        lru_remove(gone);
        list_push_front(evicted, &gone->node);
    }

    bool may_shrink = writer && gone != NULL && atomic_load(&part->opened);
    if (may_shrink && (seg->reserved_end > seg->write_size || seg == seglog_segment_active(part))) {
        gone->unreserve_seg = seg; /* write_mu keeps both alive */
        gone->unreserve_part = part;
    } else if (writer) {
        pthread_mutex_unlock(&part->write_mu);
    }

    return gone != NULL;
}

/* Free the reserved space and index buffers of evicted files, and drop their references.
 * @locks files_mu not held */
static void release_evicted(struct list *evicted)
{
    LIST_FOR_EACH_SAFE (file, evicted, struct seglog_file, node) {
        list_remove(&file->node);
        if (file->unreserve_part != NULL) {
            seglog_segment_unreserve(file->unreserve_seg, file->log_fd);
            seglog_index_shrink(file->unreserve_part);
            pthread_mutex_unlock(&file->unreserve_part->write_mu);
        }

        if (sti_shared_refs(&file->shared) > 1) {
            seglog_file_unref(file);
            continue;
        }

        /* A detached file gets no new references. Close it now: the limit does not count it, and a
         * wide request opens files faster than a busy executor closes them. */
        sti_metric_sub(file->store->metrics.held_files, 1);
        file_close(&file->task);
    }
}

/* The cost of evicting a file. A dirty file could lose a write error with its inode. A file that
 * readers use would stay open anyway. */
static unsigned victim_cost(struct seglog_file *file)
{
    bool dirty = atomic_load_explicit(&file->dirty, memory_order_relaxed);
    bool held = sti_shared_refs(&file->shared) > 1;
    return (dirty ? 2u : 0u) + (held ? 1u : 0u);
}

/* Choose the cheapest file at the old end of the LRU list; among equals, the least recently used.
 * Files that were used since their insertion move to the front.
 * @locks files_mu held */
static struct seglog_file *pick_victim(struct seglog_store *store, const struct seglog_file *keep)
{
    STI_ASSERT_LOCKED(&store->files_mu);
    struct seglog_file *victim = NULL;
    struct seglog_file *file = LIST_OBJECT(list_last(&store->files), struct seglog_file, node);
    uint64_t victim_us = 0;
    unsigned lowest_cost = 0;

    for (unsigned scanned = 0; file != NULL && scanned < VICTIM_SCAN_MAX; scanned++) {
        struct seglog_file *before = lru_prev(store, &file->node);
        uint64_t used_us = atomic_load_explicit(&file->used_us, memory_order_relaxed);

        unsigned cost = victim_cost(file);
        bool better = cost < lowest_cost || (cost == lowest_cost && used_us < victim_us);
        if (file != keep && (victim == NULL || better)) {
            victim = file;
            victim_us = used_us;
            lowest_cost = cost;
        }

        if (used_us > file->queued_us) {
            lru_touch(store, file);
        }
        file = before;
    }

    return victim;
}

/* True if the instance must close a file. Of several instances, those with more than an equal part
 * close theirs first.
 * @locks files_mu held */
static bool has_excess(const struct seglog_store *store)
{
    const struct sti_host *host = store->host;
    const struct descriptors *all = &store->descriptors;
    int64_t own = store->file_count;
    int64_t most = descriptors_segments_max(all);
    int64_t used = all->segments != NULL ? gauge_value(all->segments) : own;

    if (own > store->conf->max_open_files) {
        return true;
    }
    if (own <= FILES_MIN || used <= most) {
        return false;
    }

    int64_t instances =
        STI_HAS(host, provider_count) ? host->provider_count(host->ctx, STI_STORAGE_ID) : 1;
    bool above_equal_part = instances <= 1 || own * instances > most;

    /* Far beyond the limit, every instance closes files. */
    return above_equal_part || used > most + descriptors_segments_min(all) / 2;
}

/* If `victim` is an active segment, tell `streamit doctor` which limit closes it.
 * @locks files_mu held */
static void report_crowded(struct seglog_store *store, const struct seglog_file *victim)
{
    char limit[128];
    char detail[256];

    pthread_mutex_lock(&victim->part->mu);
    bool active = victim->part->opened && victim->seg == seglog_segment_active(victim->part);
    pthread_mutex_unlock(&victim->part->mu);

    if (!active) {
        return;
    }

    if (store->crowded_us == 0) {
        if (store->file_count > store->conf->max_open_files) {
            (void)snprintf(limit, sizeof limit, "plugins.%.64s.max_open_files",
                           store->host->instance);
        } else {
            (void)snprintf(limit, sizeof limit, "the limit of %lld open files of the process",
                           (long long)store->descriptors.limit);
        }

        (void)snprintf(detail, sizeof detail,
                       "the files of active partitions are being closed, because %s is too low",
                       limit);
        store->host->health(store->host->ctx, "open_segments", STI_HEALTH_ADVICE, detail);
    }

    store->crowded_us = sti_now_us(store->host) + 1; /* 0 would mean "not lately" */
}

/* Evict up to EVICT_MAX files other than `keep`, until the limits are met.
 * @return the number of evicted files
 * @locks files_mu held */
static unsigned evict_excess(struct seglog_store *store, const struct seglog_file *keep,
                             struct list *evicted)
{
    STI_ASSERT_LOCKED(&store->files_mu);
    unsigned count = 0;

    while (count < EVICT_MAX && has_excess(store)) {
        struct seglog_file *victim = pick_victim(store, keep);
        if (victim == NULL) {
            break;
        }

        report_crowded(store, victim);
        if (!evict_one(victim, evicted)) {
            lru_touch(store, victim); /* the next open or timer tries another one */
            break;
        }
        count++;
    }
    return count;
}

void seglog_file_charge(struct seglog_store *store, int change)
{
    pthread_mutex_lock(&store->files_mu);
    store->file_count = (uint32_t)((int64_t)store->file_count + change);
    struct list evicted = {0};
    (void)evict_excess(store, NULL, &evicted);
    pthread_mutex_unlock(&store->files_mu);

    sti_metric_add(store->metrics.open_files, (uint64_t)(int64_t)change);
    release_evicted(&evicted);
}

/* Evict up to EVICT_MAX idle files. A dirty file is synced instead, and evicted by a later call.
 * @return the number of evicted files
 * @locks files_mu held */
static unsigned evict_idle(struct seglog_store *store, uint64_t now, uint64_t idle_us,
                           struct list *evicted)
{
    STI_ASSERT_LOCKED(&store->files_mu);
    unsigned count = 0;

    struct seglog_file *file = LIST_OBJECT(list_last(&store->files), struct seglog_file, node);
    struct seglog_file *before;
    for (; file != NULL && count < EVICT_MAX; file = before) {
        before = lru_prev(store, &file->node);
        if (atomic_load(&file->used_us) + idle_us > now) {
            if (file->queued_us + idle_us <= now) {
                lru_touch(store, file); /* the next call need not pass it again */
            }
            continue;
        }

        if (atomic_load(&file->dirty)) {
            seglog_flush_request(file->part, INT64_MAX);
        } else if (evict_one(file, evicted)) {
            count++;
        }
    }

    return count;
}

/* @locks files_mu held */
static uint64_t evict_due_us(const struct seglog_store *store, uint64_t now)
{
    if (store->file_count > FILES_MIN) {
        return MIN(store->idle_check_us, now + LIMIT_CHECK_US);
    }
    return store->idle_check_us;
}

static void evict_run(struct seglog_job *job)
{
    struct seglog_store *store = job->store;
    uint64_t idle_us = (uint64_t)store->conf->idle_close_ms * 1000u;
    uint64_t now = sti_now_us(store->host);
    struct list evicted = {0};

    pthread_mutex_lock(&store->files_mu);
    unsigned count = evict_excess(store, NULL, &evicted);
    if (count == 0 && now >= store->idle_check_us) {
        count = evict_idle(store, now, idle_us, &evicted);
        store->idle_check_us = count == EVICT_MAX ? now : now + idle_us / 2;
    }

    if (store->crowded_us != 0 && (now > store->crowded_us + idle_us || store->file_count == 0)) {
        store->crowded_us = 0;
        store->host->health(store->host->ctx, "open_segments", STI_HEALTH_OK, "");
    }

    seglog_sync_time_expire(store, store->file_count == 0 ? now : now - MIN(idle_us, now));

    if (store->stopping || store->file_count == 0) {
        /* An idle instance has no timer. The next open creates one. */
        store->evict_timer = NULL;
        free(job);
    } else {
        /* After a full batch more files may be due, so run again soon. */
        store->evict_us = count == EVICT_MAX ? now + 1000u : evict_due_us(store, now);
        seglog_job_arm(job, store->evict_us);
    }
    pthread_mutex_unlock(&store->files_mu);
    release_evicted(&evicted);
}

/* Arm the timer after a file was added, or bring it forward. @locks files_mu held */
static void evict_schedule(struct seglog_store *store)
{
    uint64_t now = sti_now_us(store->host);
    if (store->stopping) {
        return;
    }

    if (store->evict_timer == NULL) {
        store->evict_timer = seglog_job_new(store, NULL, evict_run);
        store->idle_check_us = now + (uint64_t)store->conf->idle_close_ms * 1000u;
    } else if (evict_due_us(store, now) >= store->evict_us ||
               !seglog_job_cancel(store->evict_timer)) {
        return; /* it fires early enough, or has fired and will arm itself */
    }

    store->evict_us = evict_due_us(store, now);
    seglog_job_arm(store->evict_timer, store->evict_us);
}

/* The segment with that base offset and serial (0: any) if it has files, or NULL.
 * @locks part->mu held */
static struct seglog_segment *segment_of(struct sti_storage_partition *part, int64_t base_offset,
                                         uint64_t serial)
{
    STI_ASSERT_LOCKED(&part->mu);
    uint32_t i = seglog_segment_find(part, base_offset);
    if (i >= part->seg_count) {
        return NULL;
    }

    struct seglog_segment *seg = part->segs[i];
    bool matches = seg->base_offset == base_offset && (serial == 0 || seg->serial == serial);
    return matches && seg->exists ? seg : NULL;
}

/* Attach `file` to its segment, unless another thread has attached one first. Also arm the eviction
 * timer and enforce the limit. The caller keeps its own reference to `file`.
 * @param seg  NULL: look it up by base offset and serial
 * @return a new reference to the segment's file; NULL if the segment no longer exists
 * @locks part->mu and files_mu not held */
static struct seglog_file *attach(struct sti_storage_partition *part, struct seglog_segment *seg,
                                  int64_t base_offset, uint64_t serial, struct seglog_file *file)
{
    struct seglog_store *store = part->store;

    pthread_mutex_lock(&store->files_mu);
    pthread_mutex_lock(&part->mu);
    if (seg == NULL) {
        seg = segment_of(part, base_offset, serial);
    }

    struct seglog_file *now = NULL;
    if (seg != NULL) {
        now = seglog_file_ref(seg->file != NULL ? seg->file : file);
    }

    bool attached = seg != NULL && now == file;
    if (attached) {
        seg->file = seglog_file_ref(file);
        file->seg = seg;
    }
    pthread_mutex_unlock(&part->mu);

    if (!attached) {
        pthread_mutex_unlock(&store->files_mu);
        return now;
    }

    file->part = part;
    lru_touch(store, file);
    store->file_count++;
    sti_metric_add(store->descriptors.segments, 1);
    evict_schedule(store);

    struct list evicted = {0};
    (void)evict_excess(store, file, &evicted);
    pthread_mutex_unlock(&store->files_mu);

    release_evicted(&evicted);
    return now;
}

void seglog_file_attach(struct sti_storage_partition *part, struct seglog_segment *seg,
                        struct seglog_file *file)
{
    seglog_file_unref(attach(part, seg, 0, 0, file));
}

/* True if the names of the segment's files belong to it. */
static bool owns_names(struct sti_storage_partition *part, int64_t base_offset, uint64_t serial)
{
    pthread_mutex_lock(&part->mu);
    const struct seglog_segment *seg = segment_of(part, base_offset, serial);
    bool owns = seg != NULL && !seg->pinned;
    pthread_mutex_unlock(&part->mu);
    return owns;
}

int seglog_file_index(struct sti_storage_partition *part, int64_t base_offset, uint64_t serial,
                      struct seglog_file *file)
{
    struct seglog_store *store = part->store;
    struct list evicted = {0};

    if (file->index_fd >= 0 || !owns_names(part, base_offset, serial)) {
        return file->index_fd;
    }

    int fd = seglog_part_file(part, base_offset, ".index", O_RDONLY);
    if (fd < 0 && errno == ENOENT) {
        pthread_mutex_lock(&part->side_mu); /* excludes a deletion, which would leave an orphan */
        if (owns_names(part, base_offset, serial)) {
            fd = seglog_part_file(part, base_offset, ".index", O_RDWR | O_CREAT);
        }
        pthread_mutex_unlock(&part->side_mu);
    }

    /* Another reader may have opened the index meanwhile. The first descriptor stays. */
    pthread_mutex_lock(&store->files_mu);
    if (fd >= 0 && file->index_fd < 0) {
        file->index_fd = fd;
        fd = -1;

        /* Only files in the LRU list count, because lru_remove subtracts them. */
        sti_metric_add(store->descriptors.segments, file->part != NULL ? 1 : 0);
        (void)evict_excess(store, file, &evicted);
    }
    pthread_mutex_unlock(&store->files_mu);

    seglog_fd_close(fd);
    release_evicted(&evicted);
    return file->index_fd;
}

/* Open the log of a segment. @return 0 or an errno */
static int open_log(const struct sti_storage_partition *part, int64_t base_offset, int *fd)
{
    int rc = STI_FAULT("file.open");
    if (rc != 0) {
        return rc;
    }

    *fd = seglog_part_file(part, base_offset, ".log", O_RDWR);
    if (*fd < 0 && (errno == EROFS || errno == EACCES)) {
        /* A disk that has become read-only can still serve readers. */
        *fd = seglog_part_file(part, base_offset, ".log", O_RDONLY);
    }

    rc = *fd < 0 ? errno : 0;
    STI_CRASH_POINT("file.open.after_log");
    return rc;
}

int seglog_file_acquire(struct sti_storage_partition *part, int64_t base_offset, uint64_t serial,
                        struct seglog_file **out, struct sti_err *err)
{
    STI_DEBUG_ASSERT(!mutex_is_held(&part->side_mu) && !mutex_is_held(&part->store->files_mu));

    *out = NULL;

    pthread_mutex_lock(&part->mu);
    struct seglog_segment *seg = segment_of(part, base_offset, serial);
    if (seg == NULL) {
        pthread_mutex_unlock(&part->mu);
        return sti_err_set(err, STI_E_NOT_FOUND, "%s: the segment was retired", part->name);
    }

    if (seg->file != NULL) {
        *out = seglog_file_ref(seg->file);
        pthread_mutex_unlock(&part->mu);
        atomic_store_explicit(&(*out)->used_us, sti_now_us(part->store->host),
                              memory_order_relaxed);
        return STI_OK;
    }

    /* The open runs without the lock, so `seg` may be freed. The serial finds it again. */
    serial = seg->serial;
    uint32_t size_max = seg->size_max;
    bool dirty = seg->synced_size < seg->size;
    pthread_mutex_unlock(&part->mu);

    int log_fd = -1;
    int rc = open_log(part, base_offset, &log_fd);
    struct seglog_file *file = NULL;
    if (rc == 0) {
        file = seglog_file_new(part, log_fd, size_max);
        if (file == NULL) {
            (void)close(log_fd);
            rc = ENOMEM;
        }
    }

    if (rc == 0) {
        atomic_store(&file->dirty, dirty);
        file->cold_appends = COLD_APPENDS;
        *out = attach(part, NULL, base_offset, serial, file);
        seglog_file_unref(file);
    } else {
        pthread_mutex_lock(&part->mu);
        bool gone = segment_of(part, base_offset, serial) == NULL;
        pthread_mutex_unlock(&part->mu);

        if (!gone) {
            /* The segment is still part of the log, so a missing file is a loss. */
            return sti_err_set(err, rc == ENOENT ? STI_E_DATA_LOSS : sti_errno_status(rc),
                               "%s: open segment %020lld: %s", part->name, (long long)base_offset,
                               strerror(rc));
        }
    }

    if (*out == NULL) {
        return sti_err_set(err, STI_E_NOT_FOUND, "%s: the segment was retired", part->name);
    }
    return STI_OK;
}

/* ---- memory -------------------------------------------------------------------------------- */

/* True if mincore reports that all pages of the range are in memory. */
static bool is_resident(const uint8_t *from, size_t len, size_t page)
{
    unsigned char vec[RESIDENT_PAGES];

    while (len > 0) {
        size_t part_len = MIN(len, RESIDENT_PAGES * page);
        if (mincore((void *)(uintptr_t)from, part_len, vec) != 0) {
            return false;
        }

        for (size_t i = 0; i < (part_len + page - 1) / page; i++) {
            if ((vec[i] & 1u) == 0) {
                return false;
            }
        }

        from += part_len;
        len -= part_len;
    }

    return true;
}

bool seglog_file_may_map(const struct seglog_file *file)
{
    return file->map != NULL || file->store->map_count < file->store->conf->max_maps;
}

/* Map the file, unless it is mapped. @return 0 or an errno */
static int file_map(struct seglog_file *file, uint8_t **out)
{
    struct seglog_store *store = file->store;
    *out = atomic_load_explicit(&file->map, memory_order_acquire);
    if (*out != NULL) {
        return 0;
    }

    int rc = STI_FAULT("file.mmap");
    if (rc != 0) {
        return rc;
    }

    /* The map covers the size limit of the segment, so appends never need a new one. */
    uint8_t *map = mmap(NULL, file->map_len, PROT_READ, MAP_SHARED, file->log_fd, 0);
    if (map == MAP_FAILED) {
        return errno;
    }

    uint8_t *expected = NULL;
    if (!atomic_compare_exchange_strong(&file->map, &expected, map)) {
        /* Another reader has mapped it first. */
        (void)munmap(map, file->map_len);
        *out = expected;
        return 0;
    }

    atomic_fetch_add(&store->map_count, 1);
    sti_metric_add(store->metrics.maps, 1);
    *out = map;
    return 0;
}

int seglog_file_memory(struct seglog_file *file, uint64_t pos, uint64_t len, bool nowait,
                       const uint8_t **out, struct sti_err *err)
{
    uint8_t *map;
    int rc = file_map(file, &map);
    if (rc != 0) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "map a segment: %s", strerror(rc));
    }

    size_t page = (size_t)sysconf(_SC_PAGESIZE);
    uint64_t from = pos - pos % page;
    size_t span = (size_t)(pos + len - from);
    if (nowait && !is_resident(map + from, span, page)) {
        return STI_E_WOULD_BLOCK;
    }

    /* Load the pages now, so that a disk error is a status here and not SIGBUS in the reader. */
    rc = STI_FAULT("file.populate");
    while (rc == 0 && madvise(map + from, span, MADV_POPULATE_READ) != 0) {
        if (errno != EINTR && errno != EAGAIN) {
            rc = errno;
        }
    }

    if (rc != 0) {
        return sti_err_set(err, rc == ENOMEM ? STI_E_NO_MEMORY : STI_E_IO,
                           "read a segment at %llu: %s", (unsigned long long)pos, strerror(rc));
    }

    *out = map + pos;
    return STI_OK;
}

/* ---- copies --------------------------------------------------------------------------------- */

struct copy {
    struct sti_shared shared;     /* must be first */
    struct sti_slice_owner *file; /* from seglog_file_lend, or NULL */
    uint8_t data[];
};

static void copy_free(struct sti_shared *shared)
{
    struct copy *copy = STI_CONTAINER_OF(shared, struct copy, shared);
    if (copy->file != NULL) {
        lender_unref(copy->file);
    }
    free(copy);
}

int seglog_file_copy(struct seglog_file *file, uint64_t pos, uint64_t len, bool keep, bool nowait,
                     struct sti_slice *out, struct sti_err *err)
{
    size_t got = 0;
    struct copy *copy = malloc(sizeof *copy + (size_t)len);
    if (copy == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a copy of %llu bytes",
                           (unsigned long long)len);
    }

    int rc = seglog_pread(file->log_fd, copy->data, (size_t)len, pos, nowait, &got);
    if (rc != 0 || got != len) {
        free(copy);
        if (rc == EAGAIN) {
            return STI_E_WOULD_BLOCK;
        }
        return sti_err_set(err, STI_E_IO, "only %zu of %llu bytes of a segment could be read", got,
                           (unsigned long long)len);
    }

    sti_shared_init(&copy->shared, copy_free);
    copy->file = keep ? seglog_file_lend(file) : NULL;
    *out = (struct sti_slice){.data = copy->data,
                              .len = len,
                              .owner = &copy->shared.owner,
                              .file_pos = keep ? pos : 0,
                              .fd = keep ? file->log_fd : -1};
    return STI_OK;
}

bool seglog_slice_copy(const uint8_t *data, size_t len, struct sti_slice *out)
{
    struct copy *copy = malloc(sizeof *copy + len);
    if (copy == NULL) {
        return false;
    }

    sti_shared_init(&copy->shared, copy_free);
    copy->file = NULL;
    memcpy(copy->data, data, len);
    *out =
        (struct sti_slice){.data = copy->data, .len = len, .owner = &copy->shared.owner, .fd = -1};
    return true;
}
