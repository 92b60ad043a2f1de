/* log.c -- the references to an open log, and the pauses that keep appends waiting.
 *
 * A close and a move first take the log away from the partition, so that it gets no new users. The
 * last reference then lets them continue.
 */
#include <stdlib.h>

#include "broker/partition/internal.h"

struct broker_log *broker_log_get(struct broker_partition *part)
{
    pthread_mutex_lock(&part->mu);
    struct broker_log *log = part->log;
    if (log != NULL) {
        (void)broker_log_ref(log);
    }
    pthread_mutex_unlock(&part->mu);
    return log;
}

void broker_log_put(struct broker_log *log)
{
    if (atomic_fetch_sub(&log->refs, 1) == 1) {
        struct broker_partition *part = log->part;
        STI_ASSERT(log->unused != NULL);
        pthread_mutex_lock(&part->mu); /* so that the close cannot end the strand during the post */
        broker_strand_post(part, log->unused);
        pthread_mutex_unlock(&part->mu);
    }
}

bool broker_log_retire(struct broker_log *log, struct sti_task *task)
{
    log->unused = task; /* first, because another thread may then drop the last reference */
    return atomic_fetch_sub(&log->refs, 1) == 1;
}

int broker_log_close(struct broker_log *log, bool discard, struct sti_err *err)
{
    const struct sti_storage *vt = log->vt;
    int rc;

    if (discard && STI_IFACE_HAS(vt, discard)) {
        rc = vt->discard(log->store, err);
    } else {
        rc = vt->close(log->store, err);
    }

    free(log); /* only now have its events ended */
    return rc;
}

int64_t broker_log_take_lowest_end(struct broker_log *log)
{
    pthread_mutex_lock(&log->part->mu);
    int64_t end = log->lowest_end;
    log->lowest_end = INT64_MAX;
    pthread_mutex_unlock(&log->part->mu);
    return end;
}

uint64_t broker_log_bytes(struct broker_partition *part)
{
    struct broker_log *log = broker_log_get(part);
    if (log == NULL) {
        return 0;
    }

    uint64_t bytes = broker_log_state(log).bytes;
    broker_log_put(log);
    return bytes;
}

static int copy_header(void *arg, const struct sti_batch_header *header)
{
    *(struct sti_batch_header *)arg = *header;
    return 0;
}

int broker_read_header(struct broker_log *log, int64_t offset, struct sti_batch_header *out,
                       struct sti_err *err)
{
    return log->vt->headers(log->store, offset, offset + 1, copy_header, out, err);
}

void broker_corruption_report(struct broker_log *log, int64_t offset)
{
    const struct sti_storage *vt = log->vt;
    if (!STI_IFACE_HAS(vt, inspect)) {
        return;
    }

    if ((vt->iface.caps & STI_STORAGE_DURABLE) != 0) {
        struct sti_storage_sync sync = {.struct_size = sizeof sync};
        if (sti_storage_sync_wait(vt->sync, log->store, &sync, NULL) != STI_OK) {
            return;
        }
    }

    vt->inspect(log->store, offset);
}

/* ---- pauses ---------------------------------------------------------------------------------- */

void broker_pauses_post(struct broker_partition *part)
{
    while (part->append_pauses.waiting != NULL) {
        struct sti_task *task = part->append_pauses.waiting;
        part->append_pauses.waiting = task->next;
        broker_strand_post(part, task);
    }
}

void broker_log_pause_appends(struct broker_partition *part, struct sti_task *task,
                              enum broker_pause_reason reason)
{
    STI_ASSERT_LOCKED(&part->mu);
    struct sti_task **at = &part->append_pauses.waiting;

    part->append_pauses.total++;
    part->append_pauses.counts[reason]++;

    /* Storage may complete an append after its task has returned, so the strand alone does not keep
     * `task` from overlapping it. */
    if (part->append.active) {
        STI_ASSERT(task != NULL);
        while (*at != NULL) {
            at = &(*at)->next;
        }
        task->next = NULL;
        *at = task;
    } else if (task != NULL) {
        broker_strand_post(part, task);
    }
}

bool broker_log_try_pause_appends(struct broker_partition *part, struct sti_task *task,
                                  enum broker_pause_reason reason)
{
    pthread_mutex_lock(&part->mu);
    bool open = !broker_is_closing(part);
    if (open) {
        broker_log_pause_appends(part, task, reason);
    }
    pthread_mutex_unlock(&part->mu);
    return open;
}

bool broker_log_convert_pause(struct broker_partition *part, enum broker_pause_reason from,
                              enum broker_pause_reason to)
{
    pthread_mutex_lock(&part->mu);
    bool paused = part->append_pauses.counts[from] > 0;
    if (paused) {
        part->append_pauses.counts[from]--;
        part->append_pauses.counts[to]++;
    }
    pthread_mutex_unlock(&part->mu);
    return paused;
}

void broker_log_resume_appends(struct broker_partition *part, enum broker_pause_reason reason)
{
    pthread_mutex_lock(&part->mu);
    STI_ASSERT(part->append_pauses.counts[reason] > 0 && !part->append.active);
    part->append_pauses.total--;
    part->append_pauses.counts[reason]--;
    broker_activity_progress(part);

    if (broker_can_append(part)) {
        broker_append_post(part);
    }
    pthread_mutex_unlock(&part->mu);
}
