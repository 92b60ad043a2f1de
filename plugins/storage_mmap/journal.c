/* journal.c -- writes, drains and deletes the journal, and keeps its members. See journal.h.
 *
 * One task at a time takes the posted sync jobs, and runs them as one frame. Jobs that arrive
 * meanwhile share the next frame. The journal is never needed for progress: after any failure it
 * drains, and the jobs sync their own segments. Its own failed sync is not retried.
 */
#include "journal.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "lib/base/encoding.h"

enum {
    FRAME_BYTES = 1 << 20,
    FRAME_JOBS = 1024,
    ENTRY_MAX = SEGLOG_ENTRY_HEAD + NAME_MAX + SEGLOG_ENTRY_BYTES_MAX,
    PAD_BYTES = 256 << 10, /* zeros after the last frame, so that a sync need not write the size */
    PAD_WRITE = 16384,     /* as in segment.c */
    PINS_MAX = 16384,      /* a quarter of the maps that Linux allows by default */
    FREE_DIVISOR = 8,      /* the journal may take at most this part of the free space */
    BUSY_US = 100000,
    RESUME_US = 10000000
};

/* The frame that is being made, and its running jobs. */
struct seglog_frame {
    uint32_t len, count;
    struct sti_storage_partition *parts[FRAME_JOBS];
    struct seglog_unsynced ranges[FRAME_JOBS];
    uint8_t data[FRAME_BYTES];
};

/* ---- when it is used ----------------------------------------------------------------------- */

/* Keep using the journal for a while, if `count` partitions at once are many. */
static void note_syncs(struct seglog_journal *journal, int64_t count)
{
    if (count >= journal->store->conf->journal_min_partitions) {
        journal->busy_until_us = sti_now_us(journal->store->host) + BUSY_US;
    }
}

void seglog_journal_count_sync(struct seglog_journal *journal, int change)
{
    note_syncs(journal, atomic_fetch_add(&journal->syncing, change) + change);
}

bool seglog_journal_is_wanted(const struct seglog_journal *journal)
{
    const struct seglog_store *store = journal->store;
    uint64_t now_us = sti_now_us(store->host);
    uint64_t most = (uint64_t)store->conf->journal_bytes_max;

    /* The journal writes each byte twice, which pays only while many partitions sync. */
    bool busy = now_us < journal->busy_until_us || store->conf->journal_min_partitions == 0;
    if (!busy || most == 0) {
        return false;
    }

    bool has_space = most <= store->free_bytes / FREE_DIVISOR;
    return has_space && !journal->draining && now_us >= journal->resume_us;
}

static bool may_delete(const struct seglog_journal *journal)
{
    STI_ASSERT_LOCKED(&journal->mu);
    return journal->draining && journal->pins == 0 && list_is_empty(&journal->unreplayed) &&
           !journal->undeletable;
}

/* Post the task if it has work, and unlock journal->mu. */
static void wake_and_unlock(struct seglog_journal *journal)
{
    const struct sti_host *host = journal->store->host;
    bool post = !journal->posted &&
                (!list_is_empty(&journal->jobs) || journal->expired || may_delete(journal));

    if (post) {
        journal->posted = true;
    }
    pthread_mutex_unlock(&journal->mu);

    if (post) {
        sti_work_begin(journal->store->work);
        host->post(host->ctx, &journal->task);
    }
}

void seglog_journal_post(struct seglog_job *job)
{
    STI_ASSERT(job->state == SEGLOG_JOB_IDLE || job->state == SEGLOG_JOB_RUNNING);
    struct seglog_journal *journal = job->store->journal;

    atomic_store(&job->state, SEGLOG_JOB_POSTED);
    job->queue = NULL;

    pthread_mutex_lock(&journal->mu);
    list_push_back(&journal->jobs, &job->fair_task.node);
    wake_and_unlock(journal);
}

/* ---- members ------------------------------------------------------------------------------- */

struct seglog_member *seglog_member_new(const char *name)
{
    struct seglog_member *member = xcalloc(1, sizeof *member + strlen(name) + 1);
    memcpy(member->name, name, strlen(name) + 1);
    return member;
}

void seglog_journal_join(struct sti_storage_partition *part)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    const struct sti_host *host = part->store->host;
    bool joins = part->member == NULL && part->settings.flush_policy == STI_FLUSH_COMMIT &&
                 seglog_journal_is_wanted(part->store->journal);
    if (!joins || STI_FAULT("journal.join") != 0) {
        return;
    }

    char marker[SEGLOG_NAME_LEN];
    struct seglog_member *member = seglog_member_new(part->name);
    host->random(host->ctx, &member->token, sizeof member->token);
    member->token &= INT64_MAX; /* the marker is named like a segment, without a sign */
    member->base_offset = seglog_segment_active(part)->base_offset;
    sti_log_name(marker, member->token, SEGLOG_JOURNAL_SUFFIX);

    int dir_fd = seglog_part_dir(part);
    int fd = -1;
    if (dir_fd >= 0) {
        fd = openat(dir_fd, marker, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0640);
    }
    seglog_fd_close(dir_fd);

    if (fd < 0) {
        free(member);
        return;
    }

    (void)close(fd);

    pthread_mutex_lock(&part->mu);
    part->member = member;
    part->dir_dirty = true; /* so the next sync is its own, and makes the marker durable */
    pthread_mutex_unlock(&part->mu);
}

/* Delete the marker of a member. @return 0 or an errno */
static int unmark(const struct sti_storage_partition *part)
{
    char marker[SEGLOG_NAME_LEN];
    char path[NAME_MAX + 1 + SEGLOG_NAME_LEN];
    STI_ASSERT(part->member->pin == NULL);
    sti_log_name(marker, part->member->token, SEGLOG_JOURNAL_SUFFIX);
    (void)snprintf(path, sizeof path, "%s/%s", part->name, marker);
    return unlinkat(part->store->dir_fd, path, 0) == 0 || errno == ENOENT ? 0 : errno;
}

static struct seglog_member *take_member(struct sti_storage_partition *part)
{
    pthread_mutex_lock(&part->mu);
    struct seglog_member *member = part->member;
    part->member = NULL;
    pthread_mutex_unlock(&part->mu);
    return member;
}

/* Delete the marker durably. Without a free descriptor it stays. @return 0 or an errno */
static int unmark_durably(const struct sti_storage_partition *part)
{
    int dir_fd = seglog_part_dir(part);
    if (dir_fd < 0) {
        return errno;
    }

    int rc = unmark(part);
    if (rc == 0) {
        rc = STI_FAULT("journal.leave");
    }
    if (rc == 0) {
        rc = fsync(dir_fd);
    }
    (void)close(dir_fd);

    /* The marker may be gone, so no failure here is safe to retry. */
    return rc == 0 ? 0 : EIO;
}

int seglog_journal_leave(struct sti_storage_partition *part, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    if (part->member == NULL) {
        return STI_OK;
    }

    /* Sync first: without the marker, the segment has the only copy that counts. */
    int rc = STI_OK;
    if (part->member->pin != NULL && !part->poisoned) {
        rc = seglog_flush_active(part, err);
    }

    if (rc == STI_OK) {
        int saved = part->poisoned ? EIO : unmark_durably(part);
        if (saved == 0) {
            free(take_member(part));
            return STI_OK;
        }
        rc = sti_err_set(err, sti_errno_status(saved), "%s: %s", part->name, strerror(saved));
    }

    if (!seglog_is_retriable(rc)) {
        rc = sti_err_wrap(err, STI_E_IO, "leave the journal");
        seglog_poison(part, err);
    }
    return rc;
}

/* Keep the journal from being deleted until the segment `fd` is synced.
 * @return false if that is not possible */
static bool pin(struct seglog_journal *journal, struct sti_storage_partition *part, int fd)
{
    if (part->member->pin != NULL) {
        return true;
    }

    pthread_mutex_lock(&journal->mu);
    bool full = journal->pins >= PINS_MAX;
    pthread_mutex_unlock(&journal->mu);

    if (full) {
        return false;
    }

    /* The map is never read. It keeps the inode in memory, and with it any write error. */
    void *map = mmap(NULL, 1, PROT_NONE, MAP_PRIVATE, fd, 0);
    if (map == MAP_FAILED) {
        return false;
    }

    pthread_mutex_lock(&part->mu);
    part->member->pin = map;
    pthread_mutex_unlock(&part->mu);

    pthread_mutex_lock(&journal->mu);
    journal->pins++;
    pthread_mutex_unlock(&journal->mu);
    return true;
}

/* @param unreplayed  given: a member that keeps the file instead; or NULL */
static void release_pin(struct seglog_journal *journal, void *map, struct seglog_member *unreplayed)
{
    (void)munmap(map, 1);

    pthread_mutex_lock(&journal->mu);
    STI_ASSERT(journal->pins > 0);
    journal->pins--;

    if (unreplayed != NULL) {
        unreplayed->pin = NULL;
        list_push_back(&journal->unreplayed, &unreplayed->node);
    }
    wake_and_unlock(journal);
}

void seglog_journal_unpin(struct sti_storage_partition *part, int64_t base_offset)
{
    void *map = NULL;

    pthread_mutex_lock(&part->mu);
    struct seglog_member *member = part->member;

    /* After a failed sync, a later one proves nothing. */
    if (member != NULL && member->base_offset == base_offset && !part->poisoned) {
        STI_ASSERT(seglog_segment_active(part)->synced_size >= member->size);
        map = member->pin;
        member->pin = NULL;
        member->refused = false;
    }
    pthread_mutex_unlock(&part->mu);

    if (map != NULL) {
        release_pin(part->store->journal, map, NULL);
    }
}

void seglog_journal_close(struct sti_storage_partition *part)
{
    if (part->member != NULL && part->member->pin != NULL) {
        /* The segment is not synced, so the next open needs the entries. */
        struct seglog_member *member = take_member(part);
        release_pin(part->store->journal, member->pin, member);
    } else if (part->member != NULL) {
        (void)unmark(part); /* the next open repeats that, and makes it durable */
        free(take_member(part));
    }
}

void seglog_journal_forget(struct seglog_journal *journal, const char *name)
{
    pthread_mutex_lock(&journal->mu);
    LIST_FOR_EACH_SAFE (member, &journal->unreplayed, struct seglog_member, node) {
        if (strcmp(member->name, name) == 0) {
            list_remove(&member->node);
            free(member);
        }
    }

    /* An instance whose last partition was removed must be empty. */
    if (!journal->expired && journal->size > 0 && journal->pins == 0) {
        journal->expired = true;
    }
    wake_and_unlock(journal);
}

/* ---- the file ------------------------------------------------------------------------------ */

/* Write the header of a frame of `len` bytes, and the zeros after it. @return its aligned length */
static uint32_t seal(const struct seglog_journal *journal, uint8_t *data, uint32_t len)
{
    uint32_t aligned = roundup(len, (uint32_t)SEGLOG_FRAME_ALIGN);

    store_be32(data + SEGLOG_FRAME_LEN_AT, len);
    store_be64(data + SEGLOG_FRAME_ID_AT, journal->id);
    store_be32(data, sti_crc32c(0, data + SEGLOG_FRAME_LEN_AT, len - SEGLOG_FRAME_LEN_AT));
    memset(data + len, 0, aligned - len);
    return aligned;
}

static void close_file(struct seglog_journal *journal)
{
    seglog_fd_close(journal->fd);
    free(journal->frame);
    journal->fd = -1;
    journal->frame = NULL;
}

/* @return 0 or an errno */
static int open_file(struct seglog_journal *journal)
{
    journal->fd =
        openat(journal->store->dir_fd, SEGLOG_JOURNAL_FILE, O_RDWR | O_CLOEXEC | O_NOFOLLOW);
    return journal->fd < 0 ? errno : 0;
}

/* Create the file with its first frame, and arm the timer. @return 0 or an errno */
static int create_file(struct seglog_journal *journal)
{
    const struct seglog_store *store = journal->store;
    const struct sti_host *host = store->host;
    uint8_t first[SEGLOG_FRAME_ALIGN];

    host->random(host->ctx, &journal->id, sizeof journal->id);
    memcpy(first + SEGLOG_FRAME_HEAD, SEGLOG_JOURNAL_MAGIC, sizeof SEGLOG_JOURNAL_MAGIC);
    (void)seal(journal, first, SEGLOG_FRAME_HEAD + sizeof SEGLOG_JOURNAL_MAGIC);
    journal->frame = xmalloc(sizeof *journal->frame);

    /* SEGLOG_JOURNAL_IN_USE is created last and deleted first: alone, it means a lost journal. */
    int rc = sti_file_replace(store->dir_fd, SEGLOG_JOURNAL_FILE, first, sizeof first,
                              /* durable */ true);
    if (rc == 0) {
        rc = open_file(journal);
    }
    if (rc == 0) {
        rc = seglog_journal_set_in_use(store, /* in_use */ true);
    }

    if (rc != 0) {
        if (seglog_journal_set_in_use(store, /* in_use */ false) == 0) {
            (void)unlinkat(store->dir_fd, SEGLOG_JOURNAL_FILE, 0);
        }
        close_file(journal);
        return rc;
    }

    journal->size = journal->padded_end = sizeof first;

    pthread_mutex_lock(&journal->mu);
    if (!journal->armed && !journal->stopping) {
        journal->armed = true;
        sti_work_begin(store->work);
        host->timer_arm(host->ctx, &journal->timer,
                        sti_now_us(host) + (uint64_t)store->conf->idle_close_ms * 1000u);
    }
    pthread_mutex_unlock(&journal->mu);
    return 0;
}

static void note_failure(struct seglog_journal *journal, int error)
{
    journal->resume_us = sti_now_us(journal->store->host) + RESUME_US;
    sti_log(journal->store->host, STI_LOG_WARN, "journal_failed",
            "the shared journal could not be written: each partition is synced separately",
            STI_F_STR("error", strerror(error)));
}

/* @return 0 or an errno */
static int truncate_and_unlink(struct seglog_journal *journal)
{
    int rc = 0;
    if (journal->fd < 0) {
        rc = open_file(journal);
    }
    if (rc != 0) {
        return rc;
    }

    rc = seglog_journal_set_in_use(journal->store, /* in_use */ false);
    if (rc != 0) {
        return rc;
    }

    rc = STI_FAULT("journal.delete");
    if (rc != 0) {
        return rc;
    }

    /* The first frame stays, because a file without it counts as corrupted. */
    if (ftruncate(journal->fd, SEGLOG_FRAME_ALIGN) != 0 || fdatasync(journal->fd) != 0) {
        return errno;
    }
    if (unlinkat(journal->store->dir_fd, SEGLOG_JOURNAL_FILE, 0) != 0) {
        return errno;
    }
    return 0;
}

/* The entries are removed durably before the name. So a process that finds no file can be sure that
 * no power failure brings entries back. */
static void delete_file(struct seglog_journal *journal)
{
    int rc = truncate_and_unlink(journal);
    close_file(journal);

    if (rc == 0) {
        journal->size = 0;
        journal->draining = false;
    } else {
        /* It stays draining, so partitions sync their own segments until the next start. */
        journal->undeletable = true;
        note_failure(journal, rc);
    }
}

/* Take no more frames, and have the segments synced that pin the file. */
static void drain(struct seglog_journal *journal)
{
    struct seglog_store *store = journal->store;
    if (journal->size == 0 || atomic_exchange(&journal->draining, true)) {
        return;
    }

    for (uint32_t i = 0; i < SEGLOG_BUCKETS; i++) {
        pthread_mutex_lock(&store->table_mu);
        for (struct sti_storage_partition *part = store->table[i]; part != NULL;
             part = part->table_next) {
            if (atomic_load(&part->opened)) {
                /* Offset 0 raises no target, so this adds a sync only where there is a pin. */
                seglog_flush_request(part, 0);
            }
        }
        pthread_mutex_unlock(&store->table_mu);
    }
}

/* ---- frames -------------------------------------------------------------------------------- */

/* True for whole batches with valid CRCs. After a write error, a read can return older bytes. */
static bool are_batches(const uint8_t *data, size_t len)
{
    struct sti_batch_header header;

    while (len > 0) {
        if (sti_batch_header_decode(data, len, &header, NULL) != STI_OK || header.total_len > len) {
            return false;
        }

        uint32_t crc = sti_crc32c(0, data + SEGLOG_CRC_FROM, header.total_len - SEGLOG_CRC_FROM);
        if (crc != header.crc) {
            return false;
        }

        data += header.total_len;
        len -= header.total_len;
    }
    return true;
}

/* Copy the unsynced bytes of a partition into the frame. Its sync job is running.
 * @return false if the job must go on without the journal */
static bool add_entry(struct seglog_journal *journal, struct sti_storage_partition *part)
{
    struct seglog_frame *frame = journal->frame;
    struct seglog_unsynced range;
    struct seglog_file *file;
    size_t name_len = strlen(part->name);
    size_t got;
    uint8_t *entry = frame->data + frame->len;
    uint8_t *bytes = entry + SEGLOG_ENTRY_HEAD + name_len;
    STI_ASSERT(frame->len + ENTRY_MAX <= FRAME_BYTES);

    /* Check again: the partition may have changed while its job was queued. */
    pthread_mutex_lock(&part->mu);
    bool ok = seglog_flush_may_journal(part, &range);
    bool cached = ok && seglog_tail_copy(seglog_segment_active(part)->file, bytes, range.len);
    pthread_mutex_unlock(&part->mu);

    if (!ok || seglog_file_acquire(part, part->member->base_offset, 0, &file, NULL) != STI_OK) {
        return false;
    }

    if (!cached) {
        int rc = seglog_pread(file->log_fd, bytes, range.len, range.pos, SEGLOG_MAY_WAIT, &got);
        ok = rc == 0 && got == range.len && are_batches(bytes, got);
    }
    if (ok) {
        ok = pin(journal, part, file->log_fd);
    }
    seglog_file_unref(file);
    if (!ok) {
        return false;
    }

    store_be64(entry, (uint64_t)part->member->token);
    store_be64(entry + SEGLOG_ENTRY_BASE_AT, (uint64_t)part->member->base_offset);
    store_be32(entry + SEGLOG_ENTRY_POS_AT, range.pos);
    store_be32(entry + SEGLOG_ENTRY_LEN_AT, range.len);
    entry[SEGLOG_ENTRY_NAME_LEN_AT] = (uint8_t)name_len;
    memcpy(entry + SEGLOG_ENTRY_HEAD, part->name, entry[SEGLOG_ENTRY_NAME_LEN_AT]);

    frame->len = (uint32_t)(bytes + range.len - frame->data);
    frame->parts[frame->count] = part;
    frame->ranges[frame->count++] = range;
    return true;
}

/* Write and sync the frame. Its bytes are undefined afterwards. @return 0 or an errno */
static int write_frame(struct seglog_journal *journal)
{
    const struct seglog_store *store = journal->store;
    uint8_t *data = journal->frame->data;
    uint64_t end = journal->size + seal(journal, data, journal->frame->len);

    int rc = STI_FAULT("journal.write");
    if (rc == 0) {
        rc = seglog_pwrite(journal->fd, data, end - journal->size, journal->size);
    }

    if (end > journal->padded_end) { /* a small journal gets little padding */
        memset(data, 0, PAD_WRITE);
        journal->padded_end = end;
        while (rc == 0 && journal->padded_end < end + MIN(end, PAD_BYTES)) {
            size_t len = PAD_WRITE - journal->padded_end % PAD_WRITE;
            rc = seglog_pwrite(journal->fd, data, len, journal->padded_end);
            journal->padded_end += len;
        }
    }

    if (rc != 0) {
        return rc;
    }

    uint64_t begin_us = sti_now_us(store->host);
    rc = STI_FAULT("journal.sync");
    if (rc == 0 && fdatasync(journal->fd) != 0) {
        rc = errno;
    }

    sti_histogram_record(store->metrics.sync_us, sti_now_us(store->host) - begin_us);
    sti_metric_add(rc == 0 ? store->metrics.journal_syncs : store->metrics.sync_errors, 1);

    if (rc == 0) {
        journal->size = end;
    }
    return rc;
}

/* Start the next posted job, and free abandoned ones. @return its partition, or NULL */
static struct sti_storage_partition *next_job(struct seglog_journal *journal)
{
    for (;;) {
        int expected = SEGLOG_JOB_POSTED;
        pthread_mutex_lock(&journal->mu);
        struct seglog_job *job =
            LIST_OBJECT(list_pop_front(&journal->jobs), struct seglog_job, fair_task.node);
        pthread_mutex_unlock(&journal->mu);

        if (job == NULL) {
            return NULL;
        }
        if (atomic_compare_exchange_strong(&job->state, &expected, SEGLOG_JOB_RUNNING)) {
            return job->part;
        }
        free(job);
    }
}

/* Run as many jobs as fit into one frame. */
static void run_frame(struct seglog_journal *journal)
{
    struct sti_storage_partition *part;
    int rc = 0;

    if (journal->size == 0 && seglog_journal_is_wanted(journal)) {
        rc = create_file(journal);
        if (rc != 0) {
            note_failure(journal, rc);
        }
    }

    /* Without a file, each job syncs its own segment. */
    struct seglog_frame *frame = journal->frame;
    if (frame == NULL) {
        while ((part = next_job(journal)) != NULL) {
            seglog_flush_journaled(part, NULL);
        }
        return;
    }

    frame->len = SEGLOG_FRAME_HEAD;
    frame->count = 0;
    while (frame->count < FRAME_JOBS && frame->len + ENTRY_MAX <= FRAME_BYTES) {
        part = next_job(journal);
        if (part == NULL) {
            break;
        }
        if (!add_entry(journal, part)) {
            seglog_flush_journaled(part, NULL);
        }
    }

    if (frame->count > 0) {
        rc = write_frame(journal);
        if (rc != 0) {
            note_failure(journal, rc);
        }
    }

    /* These partitions sync no segments now, so the frame must show that they are still busy. */
    note_syncs(journal, frame->count);
    for (uint32_t i = 0; i < frame->count; i++) {
        seglog_flush_journaled(frame->parts[i], rc == 0 ? &frame->ranges[i] : NULL);
    }

    /* No frame may follow a failed one: a replay would take the gap for corruption. */
    if (rc != 0 || journal->size >= (uint64_t)journal->store->conf->journal_bytes_max) {
        drain(journal);
    }
}

static void run_task(struct sti_task *task)
{
    struct seglog_journal *journal = STI_CONTAINER_OF(task, struct seglog_journal, task);
    struct sti_work *work = journal->store->work;

    pthread_mutex_lock(&journal->mu);
    bool has_jobs = !list_is_empty(&journal->jobs);
    bool deletes = may_delete(journal);
    bool drains = journal->expired || journal->stopping;
    journal->expired = false;
    pthread_mutex_unlock(&journal->mu);

    /* Delete first, so that the waiting jobs can start a new file. */
    if (deletes) {
        delete_file(journal);
    }
    if (has_jobs) {
        run_frame(journal);
    }
    if (drains) {
        drain(journal);
    }

    pthread_mutex_lock(&journal->mu);
    journal->posted = false;
    wake_and_unlock(journal);
    sti_work_end(work);
}

static void on_timer(struct sti_task *task)
{
    struct seglog_journal *journal = STI_CONTAINER_OF(task, struct seglog_journal, timer.task);

    pthread_mutex_lock(&journal->mu);
    journal->armed = false;
    journal->expired = true;
    wake_and_unlock(journal);
    sti_work_end(journal->store->work);
}

/* ---- start and stop ------------------------------------------------------------------------ */

int seglog_journal_start(struct seglog_store *store, struct sti_err *err)
{
    struct seglog_journal *journal = xcalloc(1, sizeof *journal);
    store->journal = journal;

    journal->store = store;
    journal->fd = -1;
    journal->task.run = run_task;
    journal->timer.task.run = on_timer;
    pthread_mutex_init(&journal->mu, NULL);
    pthread_mutex_init(&journal->replay_mu, NULL);

    int rc = seglog_replay_all(journal, err);
    if (rc == STI_OK && journal->size == 0) {
        rc = seglog_replay_check_missing(store, err);
    }

    /* The file of an earlier process takes no new frames. It stays only for a failed replay. */
    journal->draining = journal->size > 0;
    if (rc == STI_OK && journal->draining && list_is_empty(&journal->unreplayed)) {
        delete_file(journal);
    }
    return rc;
}

void seglog_journal_stop(struct seglog_journal *journal)
{
    const struct sti_host *host = journal->store->host;

    pthread_mutex_lock(&journal->mu);
    journal->stopping = true;
    journal->expired = journal->posted || journal->size > 0;

    if (journal->armed && host->timer_cancel(host->ctx, &journal->timer)) {
        sti_work_end(journal->store->work);
    }
    wake_and_unlock(journal);
}

void seglog_journal_free(struct seglog_journal *journal)
{
    if (journal != NULL) {
        LIST_FOR_EACH_SAFE (member, &journal->unreplayed, struct seglog_member, node) {
            free(member);
        }
        close_file(journal);
        pthread_mutex_destroy(&journal->mu);
        pthread_mutex_destroy(&journal->replay_mu);
        free(journal);
    }
}
