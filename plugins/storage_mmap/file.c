/* file.c -- opens, maps and closes the files of segments, within the limits of the instance.
 *
 * Files are reference counted, so eviction, retention, truncation and close never disturb a reader.
 * The last reference posts the closing to the executor. The plugin itself reads with pread only.
 * Maps are for slices, and their pages are loaded before a slice is returned: a disk error then
 * causes a status here instead of SIGBUS in the reader.
 *
 * Eviction approximates LRU at a bounded cost. Using a file only sets its timestamp, which needs no
 * lock. Eviction examines a few files at the old end of the list, and moves those that were used
 * meanwhile to the front. Files with unsynced data are evicted last, because Linux may forget a
 * write error together with the inode.
 *
 * Readers can keep files open after eviction. These have a second limit of the same size; beyond
 * it, reads return copies. All maps count against max_maps.
 */
#include <errno.h>
#include <fcntl.h>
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
    SWEEP_MAX = 32        /* files that one turn of the idle sweep closes */
};

static _Thread_local uint64_t copied_bytes;

uint64_t smm_pread_total(void)
{
    return copied_bytes;
}

int smm_pread(int fd, void *buf, size_t len, uint64_t pos, bool nowait, size_t *got)
{
    *got = 0;
    int fault = STI_FAULT("file.pread");
    if (fault != 0) {
        return fault;
    }
    while (*got < len) {
        struct iovec iov = {.iov_base = (char *)buf + *got, .iov_len = len - *got};
        ssize_t n = nowait ? preadv2(fd, &iov, 1, (off_t)(pos + *got), RWF_NOWAIT)
                           : pread(fd, iov.iov_base, iov.iov_len, (off_t)(pos + *got));
        if (n < 0) {
            if (errno == EINTR) {
                continue;
            }
            return errno == EOPNOTSUPP ? EAGAIN : errno;
        }
        if (n == 0) {
            break;
        }
        *got += (size_t)n;
        copied_bytes += (uint64_t)n;
    }
    return 0;
}

int smm_fd_read(void *ctx, void *buf, size_t len, uint64_t pos, size_t *got)
{
    return smm_pread(*(const int *)ctx, buf, len, pos, false, got);
}

/* ---- references ---------------------------------------------------------------------------- */

static void file_close(struct sti_task *task)
{
    struct smm_file *file = STI_CONTAINER_OF(task, struct smm_file, task);
    struct smm_store *store = file->store;
    uint8_t *map = atomic_load(&file->map);
    if (map != NULL) {
        (void)munmap(map, file->map_len);
        atomic_fetch_sub(&store->map_count, 1);
        sti_metric_sub(store->metrics.maps, 1);
    }
    (void)close(file->log_fd);
    smm_fd_close(file->index_fd);
    sti_metric_sub(store->metrics.open_files, 1);
    free(file);
    sti_work_end(store->work);
}

struct smm_file *smm_file_ref(struct smm_file *file)
{
    sti_shared_ref(&file->shared);
    return file;
}

void smm_file_unref(struct smm_file *file)
{
    if (file != NULL) {
        sti_shared_unref(&file->shared);
    }
}

static void file_on_last_unref(struct sti_shared *shared)
{
    struct smm_file *file = STI_CONTAINER_OF(shared, struct smm_file, shared);
    if (file->released) {
        atomic_fetch_sub(&file->store->held_count, 1);
        sti_metric_sub(file->store->metrics.held_files, 1);
    }
    file->store->host->post(file->store->host->ctx, &file->task);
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

bool smm_file_is_unshared(const struct smm_segment *seg, struct smm_file *file)
{
    if (seg->file != file || sti_shared_refs(&file->shared) != 2 ||
        !lock_log(file->log_fd, F_WRLCK)) {
        return false;
    }
    return lock_log(file->log_fd, F_RDLCK);
}

struct smm_file *smm_file_new(struct sti_storage_partition *part, int log_fd, int index_fd,
                              uint32_t size_max)
{
    struct smm_file *file = lock_log(log_fd, F_RDLCK) ? calloc(1, sizeof *file) : NULL;
    if (file == NULL) {
        return NULL;
    }
    sti_shared_init(&file->shared, file_on_last_unref);
    file->task.run = file_close;
    atomic_init(&file->map, NULL);
    atomic_init(&file->used_us, sti_now_us(part->store->host));
    file->log_fd = log_fd;
    file->index_fd = index_fd;
    file->map_len = size_max;
    file->store = part->store;
    sti_work_begin(part->store->work);
    sti_metric_add(part->store->metrics.open_files, 1);
    return file;
}

/* ---- the list of open files ---------------------------------------------------------------- */

/* Insert or move a file at the front of the LRU list. @locks files_mu held */
static void lru_touch(struct smm_store *store, struct smm_file *file)
{
    STI_ASSERT_LOCKED(&store->files_mu);
    file->queued_us = atomic_load_explicit(&file->used_us, memory_order_relaxed);
    list_remove(&file->node);
    list_push_front(&store->files, &file->node);
}

/* The file before `node` in the LRU list, or NULL. */
static struct smm_file *lru_prev(const struct smm_store *store, const struct list_node *node)
{
    return LIST_OBJECT(list_prev(&store->files, node), struct smm_file, node);
}

/* Remove a file from the LRU list, if it is in it. @locks files_mu held */
static void lru_remove(struct smm_file *file)
{
    STI_ASSERT_LOCKED(&file->store->files_mu);
    if (file->part != NULL) {
        list_remove(&file->node);
        file->part = NULL;
        STI_ASSERT(file->store->file_count > 0);
        file->store->file_count--;
        file->released = true; /* set before the segment's reference is dropped */
        atomic_fetch_add(&file->store->held_count, 1);
        sti_metric_add(file->store->metrics.held_files, 1);
    }
}

struct smm_file *smm_file_detach(struct smm_segment *seg)
{
    struct smm_file *file = seg->file;
    seg->file = NULL;
    if (file != NULL) {
        file->seg = NULL;
    }
    return file;
}

void smm_file_release(struct smm_file *file)
{
    if (file != NULL) {
        pthread_mutex_lock(&file->store->files_mu);
        lru_remove(file);
        pthread_mutex_unlock(&file->store->files_mu);
        smm_file_unref(file);
    }
}

void smm_file_drop(struct sti_storage_partition *part, struct smm_segment *seg)
{
    pthread_mutex_lock(&part->mu);
    struct smm_file *file = smm_file_detach(seg);
    pthread_mutex_unlock(&part->mu);
    smm_file_release(file);
}

/* Detach a file and move it to `evicted`, unless it is pinned or detached already. If it has
 * reserved space and write_mu is free, write_mu stays locked until release_evicted has freed that
 * space.
 * @return true if the file was evicted
 * @locks files_mu held */
static bool evict_one(struct smm_file *file, struct list *evicted)
{
    STI_ASSERT_LOCKED(&file->store->files_mu);
    struct sti_storage_partition *part = file->part;
    bool writer = pthread_mutex_trylock(&part->write_mu) == 0;
    struct smm_file *gone = NULL;
    pthread_mutex_lock(&part->mu);
    struct smm_segment *seg = file->seg;
    if (seg != NULL && !seg->pinned) {
        gone = smm_file_detach(seg);
    }
    pthread_mutex_unlock(&part->mu);
    if (gone != NULL) {
        lru_remove(gone);
        list_push_front(evicted, &gone->node);
    }
    if (writer && gone != NULL && seg->reserved_end > seg->write_size) {
        gone->unreserve_seg = seg; /* write_mu keeps both alive */
        gone->unreserve_part = part;
    } else if (writer) {
        pthread_mutex_unlock(&part->write_mu);
    }
    return gone != NULL;
}

/* Free the reserved space of evicted files, and drop their references. @locks files_mu not held */
static void release_evicted(struct list *evicted)
{
    LIST_FOR_EACH_SAFE (file, evicted, struct smm_file, node) {
        list_remove(&file->node);
        if (file->unreserve_part != NULL) {
            smm_segment_unreserve(file->unreserve_seg, file->log_fd);
            pthread_mutex_unlock(&file->unreserve_part->write_mu);
        }
        smm_file_unref(file);
    }
}

/* The cost of evicting a file. A dirty file could lose a write error with its inode. A file that
 * readers use would stay open anyway. */
static unsigned victim_cost(struct smm_file *file)
{
    bool dirty = atomic_load_explicit(&file->dirty, memory_order_relaxed);
    bool held = sti_shared_refs(&file->shared) > 1;
    return (dirty ? 2u : 0u) + (held ? 1u : 0u);
}

/* Choose the cheapest file at the old end of the LRU list; among equals, the least recently used.
 * Files that were used since their insertion move to the front.
 * @locks files_mu held */
static struct smm_file *pick_victim(struct smm_store *store, const struct smm_file *keep)
{
    STI_ASSERT_LOCKED(&store->files_mu);
    struct smm_file *victim = NULL,
                    *file = LIST_OBJECT(list_last(&store->files), struct smm_file, node);
    uint64_t victim_us = 0;
    unsigned lowest_cost = 0;
    for (unsigned scanned = 0; file != NULL && scanned < VICTIM_SCAN_MAX; scanned++) {
        struct smm_file *before = lru_prev(store, &file->node);
        uint64_t used_us = atomic_load_explicit(&file->used_us, memory_order_relaxed);
        unsigned cost = victim_cost(file);
        if (file != keep && (victim == NULL || cost < lowest_cost ||
                             (cost == lowest_cost && used_us < victim_us))) {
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

/* Evict files other than `keep` until the limit is met. @locks files_mu held */
static void evict_excess(struct smm_store *store, const struct smm_file *keep, struct list *evicted)
{
    STI_ASSERT_LOCKED(&store->files_mu);
    while (store->file_count > (uint64_t)store->files_max) {
        struct smm_file *victim = pick_victim(store, keep);
        if (victim == NULL || !evict_one(victim, evicted)) {
            break; /* the next open retries */
        }
    }
}

void smm_file_charge(struct smm_store *store, int change)
{
    pthread_mutex_lock(&store->files_mu);
    store->file_count = (uint32_t)((int64_t)store->file_count + change);
    struct list evicted = {0};
    evict_excess(store, NULL, &evicted);
    pthread_mutex_unlock(&store->files_mu);
    sti_metric_add(store->metrics.open_files, (uint64_t)(int64_t)change);
    release_evicted(&evicted);
}

/* Evict up to SWEEP_MAX idle files. A dirty file is synced instead, and evicted by a later sweep.
 * @return the number of evicted files
 * @locks files_mu held */
static unsigned sweep_some(struct smm_store *store, uint64_t now, uint64_t idle_us,
                           struct list *evicted)
{
    STI_ASSERT_LOCKED(&store->files_mu);
    unsigned count = 0;
    struct smm_file *file = LIST_OBJECT(list_last(&store->files), struct smm_file, node), *before;
    for (; file != NULL && count < SWEEP_MAX; file = before) {
        before = lru_prev(store, &file->node);
        if (atomic_load(&file->used_us) + idle_us > now) {
            continue;
        }
        if (atomic_load(&file->dirty)) {
            smm_flush_request(file->part, INT64_MAX);
        } else if (evict_one(file, evicted)) {
            count++;
        }
    }
    return count;
}

static void sweep_run(struct smm_job *job)
{
    struct smm_store *store = job->store;
    uint64_t idle_us = (uint64_t)store->conf->idle_close_ms * 1000u;
    uint64_t now = sti_now_us(store->host);
    struct list evicted = {0};
    pthread_mutex_lock(&store->files_mu);
    unsigned count = sweep_some(store, now, idle_us, &evicted);
    if (store->stopping || store->file_count == 0) {
        store->sweep = NULL;
        free(job);
    } else {
        smm_job_arm(job, count == SWEEP_MAX ? now + 1000u : now + idle_us / 2);
    }
    pthread_mutex_unlock(&store->files_mu);
    release_evicted(&evicted);
}

/* The segment with that base offset and serial (0: any) if it has files, or NULL.
 * @locks part->mu held */
static struct smm_segment *segment_of(struct sti_storage_partition *part, int64_t base_offset,
                                      uint64_t serial)
{
    STI_ASSERT_LOCKED(&part->mu);
    uint32_t i = smm_segment_find(part, base_offset);
    struct smm_segment *seg = i < part->seg_count ? part->segs[i] : NULL;
    return seg != NULL && seg->base_offset == base_offset &&
                   (serial == 0 || seg->serial == serial) && seg->exists
               ? seg
               : NULL;
}

/* Attach `file` to its segment, unless another thread has attached one first. Also start the idle
 * sweep and enforce the limit. The caller keeps its own reference to `file`.
 * @param seg  NULL: look it up by base offset and serial
 * @return a new reference to the segment's file; NULL if the segment no longer exists
 * @locks part->mu and files_mu not held */
static struct smm_file *attach(struct sti_storage_partition *part, struct smm_segment *seg,
                               int64_t base_offset, uint64_t serial, struct smm_file *file)
{
    struct smm_store *store = part->store;
    pthread_mutex_lock(&store->files_mu);
    pthread_mutex_lock(&part->mu);
    if (seg == NULL) {
        seg = segment_of(part, base_offset, serial);
    }
    struct smm_file *now = seg == NULL         ? NULL
                           : seg->file != NULL ? smm_file_ref(seg->file)
                                               : smm_file_ref(file);
    bool attached = seg != NULL && now == file;
    if (attached) {
        seg->file = smm_file_ref(file);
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
    if (store->sweep == NULL && !store->stopping) {
        store->sweep = smm_job_new(store, NULL, sweep_run);
        if (store->sweep != NULL) {
            smm_job_arm(store->sweep,
                        sti_now_us(store->host) + (uint64_t)store->conf->idle_close_ms * 1000u);
        }
    }
    struct list evicted = {0};
    evict_excess(store, file, &evicted);
    pthread_mutex_unlock(&store->files_mu);
    release_evicted(&evicted);
    return now;
}

void smm_file_attach(struct sti_storage_partition *part, struct smm_segment *seg,
                     struct smm_file *file)
{
    smm_file_unref(attach(part, seg, 0, 0, file));
}

/* Open the offset index. A missing one is created empty and rebuilt at its first use, unless the
 * segment was deleted meanwhile.
 * @return a descriptor, or -1 */
static int open_index(struct sti_storage_partition *part, int dir_fd, int64_t base_offset,
                      uint64_t serial)
{
    char name[SMM_NAME_LEN];
    sti_log_name(name, base_offset, ".index");
    int fd = openat(dir_fd, name, O_RDWR | O_CLOEXEC | O_NOFOLLOW);
    if (fd < 0 && errno == ENOENT) {
        pthread_mutex_lock(&part->side_mu);
        pthread_mutex_lock(&part->mu);
        bool exists = segment_of(part, base_offset, serial) != NULL;
        pthread_mutex_unlock(&part->mu);
        if (exists) {
            fd = openat(dir_fd, name, O_RDWR | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0640);
        }
        pthread_mutex_unlock(&part->side_mu);
    }
    return fd;
}

/* Open the log and the offset index of a segment. @return 0 or an errno */
static int open_files(struct sti_storage_partition *part, int64_t base_offset, uint64_t serial,
                      int *log_fd, int *index_fd)
{
    char name[SMM_NAME_LEN];
    *log_fd = *index_fd = -1;
    int fault = STI_FAULT("file.open");
    int dir_fd = fault != 0 ? -1 : smm_part_dir(part);
    if (dir_fd < 0) {
        return fault != 0 ? fault : errno;
    }
    sti_log_name(name, base_offset, ".log");
    *log_fd = openat(dir_fd, name, O_RDWR | O_CLOEXEC | O_NOFOLLOW);
    if (*log_fd < 0 && (errno == EROFS || errno == EACCES)) {
        *log_fd = openat(dir_fd, name, O_RDONLY | O_CLOEXEC | O_NOFOLLOW);
    }
    int rc = *log_fd < 0 ? errno : 0;
    STI_CRASH_POINT("file.open.after_log");
    if (rc == 0) {
        *index_fd = open_index(part, dir_fd, base_offset, serial);
    }
    (void)close(dir_fd);
    return rc;
}

bool smm_file_may_hold(const struct sti_storage_partition *part)
{
    return atomic_load_explicit(&part->store->held_count, memory_order_relaxed) <
           part->store->files_max;
}

int smm_file_acquire(struct sti_storage_partition *part, int64_t base_offset, uint64_t serial,
                     struct smm_file **out, struct sti_err *err)
{
    STI_ASSERT(!mutex_is_held(&part->side_mu) && !mutex_is_held(&part->store->files_mu));
    *out = NULL;
    pthread_mutex_lock(&part->mu);
    struct smm_segment *seg = segment_of(part, base_offset, serial);
    if (seg == NULL) {
        pthread_mutex_unlock(&part->mu);
        return sti_err_set(err, STI_E_NOT_FOUND, "%s: the segment was retired", part->name);
    }
    if (seg->file != NULL) {
        *out = smm_file_ref(seg->file);
        pthread_mutex_unlock(&part->mu);
        atomic_store_explicit(&(*out)->used_us, sti_now_us(part->store->host),
                              memory_order_relaxed);
        return STI_OK;
    }
    serial = seg->serial;
    uint32_t size_max = seg->size_max;
    bool dirty = seg->synced_size < seg->size;
    pthread_mutex_unlock(&part->mu);
    int log_fd, index_fd;
    int rc = open_files(part, base_offset, serial, &log_fd, &index_fd);
    struct smm_file *file = rc == 0 ? smm_file_new(part, log_fd, index_fd, size_max) : NULL;
    if (rc == 0 && file == NULL) {
        (void)close(log_fd);
        (void)close(index_fd);
        rc = ENOMEM;
    }
    if (rc == 0) {
        atomic_store(&file->dirty, dirty);
        file->cold_appends = COLD_APPENDS;
        *out = attach(part, NULL, base_offset, serial, file);
        smm_file_unref(file);
    } else {
        pthread_mutex_lock(&part->mu);
        bool gone = segment_of(part, base_offset, serial) == NULL;
        pthread_mutex_unlock(&part->mu);
        if (!gone) {
            return sti_err_set(err, rc == ENOENT ? STI_E_DATA_LOSS : sti_errno_status(rc),
                               "%s: open segment %020lld: %s", part->name, (long long)base_offset,
                               strerror(rc));
        }
    }
    return *out != NULL
               ? STI_OK
               : sti_err_set(err, STI_E_NOT_FOUND, "%s: the segment was retired", part->name);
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

/* Map the file, unless it is mapped. @return 0 or an errno; EMFILE if max_maps is reached */
static int file_map(struct smm_file *file, uint8_t **out)
{
    struct smm_store *store = file->store;
    *out = atomic_load_explicit(&file->map, memory_order_acquire);
    if (*out != NULL) {
        return 0;
    }
    int rc = STI_FAULT("file.mmap");
    if (rc == 0 && atomic_fetch_add(&store->map_count, 1) >= store->conf->max_maps) {
        atomic_fetch_sub(&store->map_count, 1);
        rc = EMFILE;
    }
    if (rc != 0) {
        return rc;
    }
    uint8_t *map = mmap(NULL, file->map_len, PROT_READ, MAP_SHARED, file->log_fd, 0);
    if (map == MAP_FAILED) {
        rc = errno;
        atomic_fetch_sub(&store->map_count, 1);
        return rc;
    }
    uint8_t *expected = NULL;
    if (!atomic_compare_exchange_strong(&file->map, &expected, map)) {
        (void)munmap(map, file->map_len);
        atomic_fetch_sub(&store->map_count, 1);
        *out = expected;
        return 0;
    }
    sti_metric_add(store->metrics.maps, 1);
    *out = map;
    return 0;
}

int smm_file_memory(struct smm_file *file, uint64_t pos, uint64_t len, bool nowait,
                    const uint8_t **out, struct sti_err *err)
{
    uint8_t *map;
    int rc = file_map(file, &map);
    if (rc == EMFILE) {
        rc = sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                         "slow readers hold too many segments, max_maps = %lld is reached: try "
                         "again later",
                         (long long)file->store->conf->max_maps);
        if (err != NULL) {
            err->traits |= STI_TRAIT_RETRIABLE;
        }
        return rc;
    }
    if (rc != 0) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "map a segment: %s", strerror(rc));
    }
    size_t page = (size_t)sysconf(_SC_PAGESIZE);
    uint64_t from = pos - pos % page;
    size_t span = (size_t)(pos + len - from);
    if (nowait && !is_resident(map + from, span, page)) {
        return STI_E_WOULD_BLOCK;
    }
    rc = STI_FAULT("file.populate");
    while (rc == 0 && madvise(map + from, span, MADV_POPULATE_READ) != 0) {
        rc = errno == EINTR || errno == EAGAIN ? 0 : errno;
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
    struct sti_shared shared; /* must be first */
    struct smm_file *file;    /* a reference, or NULL */
    uint8_t data[];
};

static void copy_free(struct sti_shared *shared)
{
    struct copy *copy = STI_CONTAINER_OF(shared, struct copy, shared);
    smm_file_unref(copy->file);
    free(copy);
}

int smm_file_copy(struct smm_file *file, uint64_t pos, uint64_t len, bool keep, bool nowait,
                  struct sti_slice *out, struct sti_err *err)
{
    size_t got = 0;
    struct copy *copy = malloc(sizeof *copy + (size_t)len);
    if (copy == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a copy of %llu bytes",
                           (unsigned long long)len);
    }
    int rc = smm_pread(file->log_fd, copy->data, (size_t)len, pos, nowait, &got);
    if (rc != 0 || got != len) {
        free(copy);
        return rc == EAGAIN
                   ? STI_E_WOULD_BLOCK
                   : sti_err_set(err, STI_E_IO, "only %zu of %llu bytes of a segment could be read",
                                 got, (unsigned long long)len);
    }
    sti_shared_init(&copy->shared, copy_free);
    copy->file = keep ? smm_file_ref(file) : NULL;
    *out = (struct sti_slice){.data = copy->data,
                              .len = len,
                              .owner = &copy->shared.owner,
                              .file_pos = keep ? pos : 0,
                              .fd = keep ? file->log_fd : -1};
    return STI_OK;
}
