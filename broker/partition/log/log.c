/* log.c -- the references to an open log, and the holds that keep appends waiting.
 *
 * A close and a move first take the log away from the partition, so that it gets no new users. The
 * last reference then lets them continue.
 */
#include <stdlib.h>

#include "broker/partition/internal.h"

struct brk_log *brk_log_get(struct brk_partition *part)
{
    pthread_mutex_lock(&part->mu);
    struct brk_log *log = part->log == NULL ? NULL : brk_log_ref(part->log);
    pthread_mutex_unlock(&part->mu);
    return log;
}

void brk_log_put(struct brk_log *log)
{
    if (atomic_fetch_sub(&log->refs, 1) == 1) {
        struct brk_partition *part = log->part;
        STI_ASSERT(log->unused != NULL);
        pthread_mutex_lock(&part->mu); /* so that the close cannot end the strand during the post */
        brk_strand_post(part, log->unused);
        pthread_mutex_unlock(&part->mu);
    }
}

bool brk_log_retire(struct brk_log *log, struct sti_task *task)
{
    log->unused = task;
    return atomic_fetch_sub(&log->refs, 1) == 1;
}

int brk_log_close(struct brk_log *log, bool discard, struct sti_err *err)
{
    const struct sti_storage *vt = log->vt;
    int rc = (discard && STI_IFACE_HAS(vt, discard) ? vt->discard : vt->close)(log->store, err);
    free(log); /* only now have its events ended */
    return rc;
}

int64_t brk_log_take_lowest_end(struct brk_log *log)
{
    pthread_mutex_lock(&log->part->mu);
    int64_t end = log->lowest_end;
    log->lowest_end = INT64_MAX;
    pthread_mutex_unlock(&log->part->mu);
    return end;
}

uint64_t brk_log_bytes(struct brk_partition *part)
{
    struct brk_log *log = brk_log_get(part);
    if (log == NULL) {
        return 0;
    }
    uint64_t bytes = brk_log_state(log).bytes;
    brk_log_put(log);
    return bytes;
}

static int copy_header(void *arg, const struct sti_batch_header *header)
{
    *(struct sti_batch_header *)arg = *header;
    return 0;
}

int brk_read_header(struct brk_log *log, int64_t offset, struct sti_batch_header *out,
                    struct sti_err *err)
{
    return log->vt->headers(log->store, offset, offset + 1, copy_header, out, err);
}

void brk_corruption_report(struct brk_log *log, int64_t offset)
{
    const struct sti_storage *vt = log->vt;
    struct sti_storage_sync sync = {.struct_size = sizeof sync};
    if (STI_IFACE_HAS(vt, inspect) &&
        ((vt->iface.caps & STI_STORAGE_DURABLE) == 0 ||
         sti_storage_sync_wait(vt->sync, log->store, &sync, NULL) == STI_OK)) {
        vt->inspect(log->store, offset);
    }
}

/* ---- holds ----------------------------------------------------------------------------------- */

void brk_holds_post(struct brk_partition *part)
{
    while (part->holds.waiting != NULL) {
        struct sti_task *task = part->holds.waiting;
        part->holds.waiting = task->next;
        brk_strand_post(part, task);
    }
}

void brk_log_hold(struct brk_partition *part, struct sti_task *task, enum brk_hold reason)
{
    STI_ASSERT_LOCKED(&part->mu);
    struct sti_task **at = &part->holds.waiting;
    part->holds.total++;
    part->holds.counts[reason]++;
    if (part->append.active) {
        STI_ASSERT(task != NULL);
        while (*at != NULL) {
            at = &(*at)->next;
        }
        task->next = NULL;
        *at = task;
    } else if (task != NULL) {
        brk_strand_post(part, task);
    }
}

bool brk_log_try_hold(struct brk_partition *part, struct sti_task *task, enum brk_hold reason)
{
    pthread_mutex_lock(&part->mu);
    bool open = !brk_is_closing(part);
    if (open) {
        brk_log_hold(part, task, reason);
    }
    pthread_mutex_unlock(&part->mu);
    return open;
}

bool brk_log_convert_hold(struct brk_partition *part, enum brk_hold from, enum brk_hold to)
{
    pthread_mutex_lock(&part->mu);
    bool held = part->holds.counts[from] > 0;
    part->holds.counts[from] -= held;
    part->holds.counts[to] += held;
    pthread_mutex_unlock(&part->mu);
    return held;
}

void brk_log_release(struct brk_partition *part, enum brk_hold reason)
{
    pthread_mutex_lock(&part->mu);
    STI_ASSERT(part->holds.counts[reason] > 0 && !part->append.active);
    part->holds.total--;
    part->holds.counts[reason]--;
    brk_activity_progress(part);
    if (brk_can_append(part)) {
        brk_append_post(part);
    }
    pthread_mutex_unlock(&part->mu);
}
