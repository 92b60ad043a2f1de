/* log.c -- the references to an open log, and the holds that keep appends waiting.
 *
 * A close and a move first take the log away from the partition, so that it gets no new users. The
 * last reference then lets them continue.
 */
#include <stdlib.h>

#include "broker/partition/internal.h"

struct broker_log *broker_log_get(struct broker_partition *part)
{
    pthread_mutex_lock(&part->mu);
    struct broker_log *log = part->log == NULL ? NULL : broker_log_ref(part->log);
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
    log->unused = task;
    return atomic_fetch_sub(&log->refs, 1) == 1;
}

int broker_log_close(struct broker_log *log, bool discard, struct sti_err *err)
{
    const struct sti_storage *vt = log->vt;
    int rc = (discard && STI_IFACE_HAS(vt, discard) ? vt->discard : vt->close)(log->store, err);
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
    struct sti_storage_sync sync = {.struct_size = sizeof sync};
    if (STI_IFACE_HAS(vt, inspect) &&
        ((vt->iface.caps & STI_STORAGE_DURABLE) == 0 ||
         sti_storage_sync_wait(vt->sync, log->store, &sync, NULL) == STI_OK)) {
        vt->inspect(log->store, offset);
    }
}

/* ---- holds ----------------------------------------------------------------------------------- */

void broker_holds_post(struct broker_partition *part)
{
    while (part->holds.waiting != NULL) {
        struct sti_task *task = part->holds.waiting;
        part->holds.waiting = task->next;
        broker_strand_post(part, task);
    }
}

void broker_log_hold(struct broker_partition *part, struct sti_task *task, enum broker_hold reason)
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
        broker_strand_post(part, task);
    }
}

bool broker_log_try_hold(struct broker_partition *part, struct sti_task *task,
                         enum broker_hold reason)
{
    pthread_mutex_lock(&part->mu);
    bool open = !broker_is_closing(part);
    if (open) {
        broker_log_hold(part, task, reason);
    }
    pthread_mutex_unlock(&part->mu);
    return open;
}

bool broker_log_convert_hold(struct broker_partition *part, enum broker_hold from,
                             enum broker_hold to)
{
    pthread_mutex_lock(&part->mu);
    bool held = part->holds.counts[from] > 0;
    part->holds.counts[from] -= held;
    part->holds.counts[to] += held;
    pthread_mutex_unlock(&part->mu);
    return held;
}

void broker_log_release(struct broker_partition *part, enum broker_hold reason)
{
    pthread_mutex_lock(&part->mu);
    STI_ASSERT(part->holds.counts[reason] > 0 && !part->append.active);
    part->holds.total--;
    part->holds.counts[reason]--;
    broker_activity_progress(part);
    if (broker_can_append(part)) {
        broker_append_post(part);
    }
    pthread_mutex_unlock(&part->mu);
}
