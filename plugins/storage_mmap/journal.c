/* journal.c -- collects entries in frames, and runs the task that syncs them. See journal.h.
 *
 * Appends that arrive during a sync share the next frame. When the current file is full or old, the
 * other one takes over, and the old one "retires": its partitions sync their segments in the
 * background, and the next frame after that records that it is no longer needed.
 *
 * The journal is never needed for progress. The records of a frame that does not fit become direct.
 * After a failure the journal drains, and all appends are direct until it has new files. Its own
 * failed sync is not retried.
 */
#include "journal.h"

#include <stdlib.h>
#include <string.h>

#include "lib/base/encoding.h"

enum {
    ROUNDS_MAX = 64,            /* frames before the task yields its thread */
    PARTITION_BYTES = 32 << 10, /* of a file for each partition, to be worth its background sync */
    GROWTH = 8,                 /* the factor by which a file may grow while the other retires */
    MEMORY_DIVISOR = 4,    /* of node.memory_bytes_max for a file, because a replay reads both */
    FREE_DIVISOR = 16,     /* a file may take at most this part of the free space */
    BLOCK_BYTES = 4096,
    PAUSE_US = 10000000 /* after a failure */
};

/* ---- starting the task --------------------------------------------------------------------- */

static struct seglog_frame *open_frame(struct seglog_journal *journal)
{
    return &journal->frames[journal->serial % 2];
}

static bool is_unpinned(const struct seglog_journal *journal, int file)
{
    return atomic_load(&journal->files[file].pins) == 0;
}

enum step { STEP_NONE, STEP_CREATE, STEP_SWITCH, STEP_FRAME, STEP_DRAIN, STEP_DELETE };

/* What the task has to do next. @locks journal->mu held; the task does not run, or is the caller */
static enum step next_step(struct seglog_journal *journal)
{
    STI_ASSERT_LOCKED(&journal->mu);
    bool has_slots = open_frame(journal)->slot_count > 0;

    if (journal->state == SEGLOG_JOURNAL_ABSENT) {
        bool creates = (has_slots || journal->wanted) && !journal->paused && !journal->stopping;
        if (creates) {
            return STEP_CREATE;
        }
        return has_slots ? STEP_FRAME : STEP_NONE;
    }

    if (journal->state == SEGLOG_JOURNAL_DRAINING) {
        if (has_slots) {
            return STEP_FRAME;
        }
        bool needed = !is_unpinned(journal, 0) || !is_unpinned(journal, 1) ||
                      !list_is_empty(&journal->unreplayed);
        return needed || journal->paused ? STEP_NONE : STEP_DELETE;
    }

    if (journal->stopping || journal->emptied) {
        return STEP_DRAIN;
    }
    if (journal->aged && !journal->retiring) {
        return STEP_SWITCH;
    }
    bool has_retired = journal->retiring && is_unpinned(journal, !journal->current);
    return has_slots || has_retired ? STEP_FRAME : STEP_NONE;
}

static bool has_enough(struct seglog_journal *journal)
{
    return seglog_pace_has_enough(&journal->pace, open_frame(journal));
}

/* True if the next step is a frame that must wait for next_us. @locks journal->mu held */
static bool is_early(struct seglog_journal *journal, enum step step)
{
    return step == STEP_FRAME && journal->state == SEGLOG_JOURNAL_ACTIVE &&
           journal->pace.next_us != 0 && !has_enough(journal) &&
           sti_now_us(journal->store->host) < journal->pace.next_us;
}

void seglog_journal_wake_and_unlock(struct seglog_journal *journal)
{
    const struct sti_host *host = journal->store->host;
    bool posts = false;

    if (!journal->busy) {
        enum step step = next_step(journal);
        journal->busy = step != STEP_NONE;
        journal->waiting = is_early(journal, step);
        posts = journal->busy && !journal->waiting;

        if (journal->busy) {
            sti_work_begin(journal->store->work);
        }
        if (journal->waiting) {
            host->timer_arm(host->ctx, &journal->pace_timer, journal->pace.next_us);
        }
    } else if (journal->waiting && (journal->stopping || has_enough(journal))) {
        journal->waiting = false;
        posts = host->timer_cancel(host->ctx, &journal->pace_timer);
    }
    pthread_mutex_unlock(&journal->mu);

    if (posts) {
        host->post(host->ctx, &journal->task);
    }
}

/* @locks journal->mu held */
static void age_timer_cancel(struct seglog_journal *journal)
{
    const struct sti_host *host = journal->store->host;
    if (journal->armed && host->timer_cancel(host->ctx, &journal->age_timer)) {
        journal->armed = false;
        sti_work_end(journal->store->work);
    }
}

/* Restart the timer. One that has just fired serves instead. @locks journal->mu held */
static void age_timer_restart(struct seglog_journal *journal, uint64_t delay_us)
{
    const struct sti_host *host = journal->store->host;

    age_timer_cancel(journal);
    journal->aged = false;

    if (!journal->armed && !journal->stopping) {
        journal->armed = true;
        sti_work_begin(journal->store->work);
        host->timer_arm(host->ctx, &journal->age_timer, sti_now_us(host) + delay_us);
    }
}

static void on_age_timer(struct sti_task *task)
{
    struct seglog_journal *journal = STI_CONTAINER_OF(task, struct seglog_journal, age_timer.task);

    pthread_mutex_lock(&journal->mu);
    journal->armed = false;
    journal->aged = !journal->paused;
    journal->paused = false;
    seglog_journal_wake_and_unlock(journal);
    sti_work_end(journal->store->work);
}

/* ---- entries ------------------------------------------------------------------------------- */

static void put_entry(struct seglog_frame *frame, const struct sti_storage_partition *part,
                      uint32_t pos, struct sti_append_batch *const *batches, uint32_t count,
                      uint32_t len)
{
    uint8_t *at = frame->data + frame->len;
    size_t name_len = strlen(part->name);

    store_be64(at, (uint64_t)part->member.token);
    store_be64(at + SEGLOG_ENTRY_BASE_AT, (uint64_t)seglog_segment_active(part)->base_offset);
    store_be32(at + SEGLOG_ENTRY_POS_AT, pos);
    store_be32(at + SEGLOG_ENTRY_LEN_AT, len);
    at[SEGLOG_ENTRY_NAME_LEN_AT] = (uint8_t)name_len;
    at = mempcpy(at + SEGLOG_ENTRY_HEAD, part->name, name_len);

    for (uint32_t i = 0; i < count; i++) {
        at = mempcpy(at, batches[i]->head, STI_BATCH_PATCH_LEN);
        for (uint32_t j = 0; j < batches[i]->slice_count; j++) {
            const struct sti_slice *slice = &batches[i]->slices[j];
            if (slice->len > 0) { /* an empty one may have no memory */
                at = mempcpy(at, slice->data, (size_t)slice->len);
            }
        }
    }

    frame->len = (uint32_t)(at - frame->data);
    frame->append_count++;
}

/* Let `range` wait for the open frame. Consecutive appends share a slot, and so one event. */
static void put_slot(struct seglog_journal *journal, struct sti_storage_partition *part,
                     const struct seglog_range *range)
{
    struct seglog_frame *frame = open_frame(journal);
    struct seglog_member *member = &part->member;

    if (member->frame_serial == journal->serial) {
        struct seglog_range *last = &frame->slots[member->slot].range;
        if (last->to == range->from) {
            last->to = range->to;
            last->end_pos = range->end_pos;
            return;
        }
    }

    if (frame->slot_count == frame->slot_capacity) {
        frame->slot_capacity = MAX(2 * frame->slot_capacity, 64u);
        frame->slots = xrealloc(frame->slots, frame->slot_capacity * sizeof *frame->slots);
    }

    member->frame_serial = journal->serial;
    member->slot = frame->slot_count++;
    frame->slots[member->slot] = (struct seglog_slot){.part = part, .range = *range};
}

bool seglog_journal_add(struct sti_storage_partition *part, uint32_t pos,
                        struct sti_append_batch *const *batches, uint32_t count, uint32_t len)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    struct seglog_journal *journal = part->store->journal;
    const struct seglog_range range = {.from = batches[0]->base_offset,
                                       .to = batches[count - 1]->last_offset + 1,
                                       .end_pos = pos + len};

    pthread_mutex_lock(&journal->mu);
    struct seglog_frame *frame = open_frame(journal);
    bool takes = journal->state != SEGLOG_JOURNAL_DRAINING && !journal->paused &&
                 seglog_frame_reserve(frame, SEGLOG_ENTRY_HEAD + NAME_MAX + len);
    if (takes) {
        put_entry(frame, part, pos, batches, count, len);
        put_slot(journal, part, &range);
        part->member.has_entries = true;
    }

    seglog_journal_wake_and_unlock(journal);
    return takes;
}

static void cancel_slots(struct seglog_frame *frame, const struct sti_storage_partition *part)
{
    for (uint32_t i = 0; i < frame->slot_count; i++) {
        if (frame->slots[i].part == part) {
            frame->slots[i].part = NULL;
        }
    }
}

void seglog_journal_cancel(struct sti_storage_partition *part)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    struct seglog_journal *journal = part->store->journal;
    struct seglog_member *member = &part->member;

    pthread_mutex_lock(&journal->mu);
    if (member->frame_serial == journal->serial) {
        cancel_slots(open_frame(journal), part);
    }
    if (member->frame_serial + 1 >= journal->serial && journal->in_flight) {
        cancel_slots(&journal->frames[(journal->serial + 1) % 2], part);
    }
    member->frame_serial = 0;
    pthread_mutex_unlock(&journal->mu);

    pthread_mutex_lock(&part->mu);
    while (atomic_load(&member->reports) > 0) {
        pthread_cond_wait(&part->changed, &part->mu);
    }
    if (part->settings.flush_policy == STI_FLUSH_COMMIT) {
        part->direct_end = part->written_end;
    }
    pthread_mutex_unlock(&part->mu);
}

/* ---- the steps of the task. Each is called with journal->mu held, and releases it for I/O. -- */

/* Take no more frames, and have the segments synced that pin the files. */
static void drain(struct seglog_journal *journal)
{
    journal->state = SEGLOG_JOURNAL_DRAINING;
    journal->emptied = false;
    pthread_mutex_unlock(&journal->mu);

    seglog_members_sync(journal->store, 0);
    seglog_members_sync(journal->store, 1);
    pthread_mutex_lock(&journal->mu);
}

static void log_failure(const struct seglog_journal *journal, int error)
{
    sti_log(journal->store->host, STI_LOG_WARN, "journal_failed",
            "the shared journal could not be written: each partition is synced separately",
            STI_F_STR("error", strerror(error)));
}

/* No frame may follow a failed one, because a replay would take the gap for corruption. */
static void fail(struct seglog_journal *journal, int error)
{
    log_failure(journal, error);
    journal->has_failed = true;
    drain(journal);
}

static void create_files(struct seglog_journal *journal)
{
    journal->wanted = journal->emptied = journal->aged = false;
    journal->current = 0;
    journal->files[0].first_number = journal->synced_number + 1;
    pthread_mutex_unlock(&journal->mu);
    int rc = seglog_journal_create(journal);
    pthread_mutex_lock(&journal->mu);

    journal->state = SEGLOG_JOURNAL_ACTIVE;
    journal->synced_number++;
    journal->retiring = journal->has_entries = false;
    if (rc != 0) {
        fail(journal, rc);
    }
}

static void delete_files(struct seglog_journal *journal)
{
    bool has_failed = journal->has_failed;

    journal->has_failed = false;
    pthread_mutex_unlock(&journal->mu);
    int rc = seglog_journal_delete(journal);
    seglog_reserve_for_replay(journal->store, 0);
    pthread_mutex_lock(&journal->mu);

    if (rc == 0) {
        journal->state = SEGLOG_JOURNAL_ABSENT;
        journal->has_closed = false;
    } else {
        log_failure(journal, rc);
    }

    if (rc != 0 || has_failed) {
        journal->paused = true;
        age_timer_restart(journal, PAUSE_US);
    }
}

/* Let the other file take over, and begin to retire the current one. */
static void switch_files(struct seglog_journal *journal, bool is_full)
{
    STI_ASSERT(!journal->retiring);
    int old = journal->current;
    struct seglog_journal_file *file = &journal->files[!old];

    age_timer_cancel(journal);
    journal->aged = journal->has_entries = false;
    journal->retiring = true;
    journal->keeps_space = is_full;
    journal->current = !old;
    file->first_number = journal->synced_number + 1;
    file->end = 0;
    pthread_mutex_unlock(&journal->mu);

    /* At a low rate, old frames would not be overwritten soon. They may have deleted records. */
    if (!is_full) {
        seglog_journal_shrink(file, 0);
    }
    seglog_members_sync(journal->store, old);
    pthread_mutex_lock(&journal->mu);
}

/* The size at which a file is full, or with `growth` the size that it must not exceed. */
static uint64_t size_limit(const struct seglog_journal *journal, uint64_t growth)
{
    const struct seglog_store *store = journal->store;
    const struct seglog_journal_file *file = &journal->files[journal->current];

    uint64_t limit = (uint64_t)store->conf->journal_bytes_max;
    limit = MAX(limit * growth, MIN((uint64_t)file->pins * PARTITION_BYTES, limit * GROWTH));
    limit = MIN(limit, (uint64_t)SEGLOG_JOURNAL_BYTES_MAX);

    uint64_t memory_bytes = store->host->node->memory_bytes_max;
    if (memory_bytes > 0) {
        limit = MIN(limit, memory_bytes / MEMORY_DIVISOR);
    }
    return MIN(limit, store->free_bytes / FREE_DIVISOR);
}

/* Switch the files if the current one is full. @return false if `frame` cannot be written */
static bool make_room(struct seglog_journal *journal, const struct seglog_frame *frame)
{
    if (journal->state != SEGLOG_JOURNAL_ACTIVE) {
        return false;
    }

    uint64_t end = journal->files[journal->current].end + frame->len;
    if (!journal->retiring) {
        if (end > size_limit(journal, 1)) {
            switch_files(journal, /* is_full */ true);
        }
        return true;
    }

    /* The frame that ends a retirement always fits, or the journal would stay full. */
    bool fits = end <= size_limit(journal, GROWTH) || is_unpinned(journal, !journal->current);

    /* Closed partitions keep a file for as long as they cannot be opened. */
    bool is_stuck = !fits && !list_is_empty(&journal->unreplayed);
    if (is_stuck && !journal->was_stuck) {
        sti_log(journal->store->host, STI_LOG_WARN, "journal_full",
                "the shared journal is kept for a partition that has failed: until that is opened "
                "or deleted, each partition is synced separately",
                STI_F_STR("partition", LIST_OBJECT(list_first(&journal->unreplayed),
                                                   struct seglog_unreplayed, node)
                                           ->name));
    }
    journal->was_stuck = is_stuck;
    return fits;
}

/* The space that a replay may need: the entries, and a last block for each partition. */
static uint64_t replay_bytes(const struct seglog_journal *journal)
{
    const struct seglog_journal_file *files = journal->files;
    return files[0].size + files[1].size + (uint64_t)(files[0].pins + files[1].pins) * BLOCK_BYTES;
}

/* Write and sync a frame. @return 0 or an errno */
static int sync_frame(struct seglog_journal *journal, struct seglog_frame *frame)
{
    const struct seglog_store *store = journal->store;
    struct seglog_journal_file *other = &journal->files[!journal->current];
    bool retires = journal->retiring && is_unpinned(journal, !journal->current);
    uint64_t oldest = journal->retiring && !retires ? other->first_number
                                                    : journal->files[journal->current].first_number;
    pthread_mutex_unlock(&journal->mu);

    uint64_t begin_us = sti_now_us(store->host);
    int rc = seglog_journal_write(journal, frame, oldest);
    uint64_t end_us = sti_now_us(store->host);

    if (rc == 0 && retires) {
        seglog_journal_shrink(other, journal->keeps_space ? other->end : 0);
    }
    seglog_reserve_for_replay(journal->store, replay_bytes(journal));

    pthread_mutex_lock(&journal->mu);
    if (rc != 0) {
        return rc;
    }

    journal->synced_number++;
    journal->retiring = journal->retiring && !retires;
    seglog_pace_synced(journal, frame, open_frame(journal), begin_us, end_us);

    if (frame->append_count > 0 && !journal->has_entries) {
        journal->has_entries = true;
        age_timer_restart(journal, (uint64_t)store->conf->idle_close_ms * 1000u);
    }
    return 0;
}

/* Report to the partitions of a frame, and empty it. @param file  as for seglog_member_report */
static void report_frame(struct seglog_journal *journal, struct seglog_frame *frame, int file)
{
    /* From here on, a partition cannot cancel its slots, and waits for the reports instead. */
    journal->in_flight = false;
    for (uint32_t i = 0; i < frame->slot_count; i++) {
        if (frame->slots[i].part != NULL) {
            atomic_fetch_add(&frame->slots[i].part->member.reports, 1);
        }
    }
    pthread_mutex_unlock(&journal->mu);

    for (uint32_t i = 0; i < frame->slot_count; i++) {
        if (frame->slots[i].part != NULL) {
            seglog_member_report(&frame->slots[i], file);
        }
    }

    pthread_mutex_lock(&journal->mu);
    frame->len = frame->slot_count = frame->append_count = 0;
}

/* Close the open frame, and sync it if the journal can. */
static void run_frame(struct seglog_journal *journal)
{
    struct seglog_frame *frame = open_frame(journal);
    journal->serial++;
    journal->in_flight = true;

    bool fits = make_room(journal, frame);
    int rc = fits ? sync_frame(journal, frame) : 0;
    report_frame(journal, frame, fits && rc == 0 ? journal->current : -1);

    if (rc != 0) {
        fail(journal, rc);
    }
}

static void run_task(struct seglog_journal *journal)
{
    struct sti_work *work = journal->store->work;

    pthread_mutex_lock(&journal->mu);
    journal->waiting = false;

    for (int round = 0; round < ROUNDS_MAX; round++) {
        enum step step = next_step(journal);
        if (step == STEP_NONE || is_early(journal, step)) {
            break;
        }

        if (step == STEP_FRAME) {
            run_frame(journal);
        } else if (step == STEP_SWITCH) {
            switch_files(journal, /* is_full */ false);
        } else if (step == STEP_CREATE) {
            create_files(journal);
        } else if (step == STEP_DRAIN) {
            drain(journal);
        } else {
            delete_files(journal);
        }
    }

    bool has_entries = journal->state == SEGLOG_JOURNAL_ACTIVE && journal->has_entries;
    if (!has_entries && open_frame(journal)->slot_count == 0) { /* an idle node keeps no memory */
        seglog_frame_free(&journal->frames[0]);
        seglog_frame_free(&journal->frames[1]);
    }

    journal->busy = false;
    seglog_journal_wake_and_unlock(journal);
    sti_work_end(work);
}

static void on_post(struct sti_task *task)
{
    run_task(STI_CONTAINER_OF(task, struct seglog_journal, task));
}

static void on_pace_timer(struct sti_task *task)
{
    run_task(STI_CONTAINER_OF(task, struct seglog_journal, pace_timer.task));
}

/* ---- start and stop ------------------------------------------------------------------------ */

int seglog_journal_start(struct seglog_store *store, struct sti_err *err)
{
    struct seglog_journal *journal = xcalloc(1, sizeof *journal);
    store->journal = journal;

    journal->store = store;
    journal->serial = 2; /* so that no frame has the 0 of a new partition */
    journal->files[0].fd = journal->files[1].fd = -1;
    journal->task.run = on_post;
    journal->pace_timer.task.run = on_pace_timer;
    journal->age_timer.task.run = on_age_timer;
    pthread_mutex_init(&journal->mu, NULL);
    pthread_mutex_init(&journal->replay_mu, NULL);

    bool found = false;
    int rc = seglog_replay_all(journal, &found, err);
    if (rc != STI_OK || !found) {
        return rc;
    }

    /* The files of an earlier process take no new frames. They stay only for a failed replay. */
    pthread_mutex_lock(&journal->mu);
    journal->state = SEGLOG_JOURNAL_DRAINING;
    if (list_is_empty(&journal->unreplayed)) {
        delete_files(journal);
    }

    journal->has_closed = journal->state == SEGLOG_JOURNAL_DRAINING;
    pthread_mutex_unlock(&journal->mu);
    return STI_OK;
}

void seglog_journal_prepare(struct seglog_journal *journal)
{
    pthread_mutex_lock(&journal->mu);
    journal->wanted = journal->state != SEGLOG_JOURNAL_ACTIVE;
    journal->emptied = false;
    seglog_journal_wake_and_unlock(journal);
}

void seglog_journal_empty(struct seglog_journal *journal)
{
    pthread_mutex_lock(&journal->mu);
    journal->wanted = false;
    journal->emptied = true;
    seglog_journal_wake_and_unlock(journal);
}

void seglog_journal_stop(struct seglog_journal *journal)
{
    pthread_mutex_lock(&journal->mu);
    journal->stopping = true;
    journal->paused = false;
    age_timer_cancel(journal);
    seglog_journal_wake_and_unlock(journal);
}

void seglog_journal_free(struct seglog_journal *journal)
{
    if (journal == NULL) {
        return;
    }

    LIST_FOR_EACH_SAFE (closed, &journal->unreplayed, struct seglog_unreplayed, node) {
        free(closed);
    }

    seglog_journal_close_files(journal);
    seglog_frame_free(&journal->frames[0]);
    seglog_frame_free(&journal->frames[1]);
    pthread_mutex_destroy(&journal->mu);
    pthread_mutex_destroy(&journal->replay_mu);
    free(journal);
}
