/* append.c -- appends the queued batches of a partition to its log.
 *
 * Items that were checked wait in a queue. The strand takes all that waits, bounded in number and
 * bytes, gives each batch its offsets, and hands them to storage in one call; meanwhile the next
 * ones gather. That combines many small producers into few large writes. Written items wait for
 * their acks: acks.c.
 *
 *     QUEUED --strand--> APPENDING --storage done--> WAITING --ends move--> DONE
 *
 * Tasks are posted to the strand under part->mu, so that none can follow the one that closes the
 * partition. What must not meet an append (a change of the role, a truncation, the close) holds the
 * log: no append begins from then on, and its task runs when the one under way is over.
 *
 * Inline. A small item is appended and answered on the thread of its request if the queue is empty,
 * the strand is idle and storage need not wait: waking another thread costs more than such a write.
 * `appending` is set before the strand is entered, so a task that holds the log waits for this
 * append like for any other. An append that would have to wait is left to the strand
 * (append_again).
 *
 * An item can be withdrawn (timeout, deletion) while it is QUEUED or WAITING; while APPENDING its
 * bytes belong to storage.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/partition/internal.h"

enum {
    APPEND_BATCHES_MAX = 512,  /* batches of one storage append */
    APPEND_BYTES_MAX = 8 << 20 /* and their bytes, unless one is larger */
};

void brk_batch_set_payload(struct brk_batch *item, const struct sti_slice *slices,
                           uint32_t slice_count)
{
    struct sti_slice *out = item->slices + 1; /* the first is kept free for a stamp */
    uint64_t skip = STI_BATCH_PATCH_LEN;
    uint32_t count = 0;
    for (uint32_t i = 0; i < slice_count; i++) {
        if (slices[i].len <= skip) {
            skip -= slices[i].len;
            continue;
        }
        out[count] = slices[i];
        out[count].data += skip;
        out[count].len -= skip;
        skip = 0;
        count++;
    }
    item->batch.struct_size = sizeof item->batch;
    item->batch.slices = out;
    item->batch.slice_count = count;
    item->batch.len = item->header.total_len;
    item->batch.max_timestamp = item->header.max_timestamp;
}

/* ---- appending ----------------------------------------------------------------------------- */

/* Take from the queue what one append may hold. @locks part->mu held */
static struct brk_batch *queue_take(struct brk_partition *part, uint32_t *count)
{
    struct brk_batch *first = part->append.queue.head, *last = NULL;
    uint64_t bytes = 0;
    *count = 0;
    for (struct brk_batch *item = first; item != NULL; item = item->next) {
        if (*count > 0 &&
            (*count == APPEND_BATCHES_MAX || bytes + item->batch.len > APPEND_BYTES_MAX)) {
            break;
        }
        bytes += item->batch.len;
        item->state = BRK_BATCH_APPENDING;
        last = item;
        (*count)++;
    }
    if (last != NULL) {
        part->append.queue.head = last->next;
        if (part->append.queue.head == NULL) {
            part->append.queue.tail = NULL;
        }
        last->next = NULL;
    }
    return first;
}

static void append_done(struct sti_storage_append *op, int status, const struct sti_err *err);
static void append_over(struct brk_partition *part, bool appended);
static void append_failed(struct brk_partition *part, struct brk_batch *items, int status,
                          const struct sti_err *err);

/* Is this batch of a leader's log, whose offsets this log has, the one that is here? It is not if
 * its epoch ended before, as far as that is known. */
static bool log_has(struct brk_partition *part, const struct sti_append_batch *batch)
{
    int32_t epoch = batch->leader_epoch, found = epoch;
    pthread_mutex_lock(&part->mu);
    bool ended =
        brk_epochs_known(part, epoch) && brk_epochs_end(part, epoch, &found) <= batch->last_offset;
    pthread_mutex_unlock(&part->mu);
    return !ended && found == epoch;
}

void brk_gap_shorten(struct brk_batch *item, int64_t from, int64_t last)
{
    struct sti_append_batch *batch = &item->batch;
    uint8_t gap[STI_BATCH_HEADER_LEN];
    sti_batch_gap(gap, from, last, batch->leader_epoch);
    memcpy(item->stamp, gap + STI_BATCH_PATCH_LEN, sizeof item->stamp);
    item->slices[0] = sti_slice_borrow(item->stamp, sizeof item->stamp);
    batch->slices = item->slices;
    batch->slice_count = 1;
    batch->base_offset = from;
    batch->last_offset = last;
}

/* Give an item its place in the log, behind `offset`. @return as brk_sequence_check */
static int item_place(struct brk_partition *part, struct brk_batch *item, int64_t offset,
                      int32_t epoch, struct sti_err *err)
{
    struct sti_append_batch *batch = &item->batch;
    if (item->copied) {
        if (batch->last_offset < offset && log_has(part, batch)) {
            return STI_E_IDEMPOTENT_REPLAY;
        }
        if (batch->base_offset < offset && offset <= batch->last_offset &&
            item->header.total_len == STI_BATCH_HEADER_LEN) {
            brk_gap_shorten(item, offset, batch->last_offset);
        }
        if (batch->base_offset != offset || batch->leader_epoch > epoch) {
            return sti_err_set(
                err, STI_E_PRECONDITION,
                "%s-%d: a batch at offset %lld in epoch %d does not continue the log, "
                "which ends at %lld in epoch %d",
                part->topic, part->index, (long long)batch->base_offset, batch->leader_epoch,
                (long long)offset, part->epochs.last);
        }
    } else {
        batch->base_offset = offset;
        batch->last_offset = offset + item->header.last_offset_delta;
        batch->leader_epoch = epoch;
        brk_timestamp_append(part, item);
    }
    sti_batch_patch(batch->head, batch->base_offset, batch->len, batch->leader_epoch);
    return brk_sequence_check(part, item, err);
}

/* Items whose batches the log has already wait for their acks. No lock is held. */
static void repeats_wait(struct brk_partition *part, struct brk_batch *items)
{
    uint32_t count = brk_batches_count(items);
    pthread_mutex_lock(&part->mu);
    brk_acks_add(part, items);
    bool poisoned = part->health.poisoned;
    pthread_mutex_unlock(&part->mu);
    sti_metric_add(part->broker->metrics.acks_waiting, count);
    if (poisoned) {
        brk_partition_fail_poisoned(part);
    }
}

/* An item that was taken, but will not be appended. */
static void item_leaves(struct brk_partition *part, struct brk_batch *item, int status,
                        const struct sti_err *err)
{
    item->next = NULL;
    if (status != STI_E_IDEMPOTENT_REPLAY) {
        append_failed(part, item, status, err);
        return;
    }
    item->repeated = true;
    if (item->batch.last_offset < part->append.next_offset) {
        repeats_wait(part, item);
    } else { /* its batch is in the append that is being made, which may fail */
        item->next = part->append.duplicates;
        part->append.duplicates = item;
    }
}

/* Place all items that were taken, in the order of the queue. Those that are not to be appended
 * leave. @return STI_OK; STI_E_NO_MEMORY, STI_E_WOULD_BLOCK: nothing was placed @thread strand */
static int append_place(struct brk_partition *part, struct sti_err *err)
{
    struct sti_append_batch **batches = part->append.few;
    int64_t offset = part->append.next_offset;
    int32_t epoch = part->role->leader_epoch;
    struct brk_batch **at = &part->append.batches;
    part->append.bytes = 0;
    part->append.started_us = sti_now_us(part->broker->host);
    part->append.op = (struct sti_storage_append){
        .struct_size = sizeof part->append.op, .batches = batches, .done = append_done};
    if (part->append.count > BRK_APPEND_FEW) {
        batches = malloc(part->append.count * sizeof(*batches));
        if (batches == NULL) {
            return sti_err_set(err, STI_E_NO_MEMORY, "%s-%d: out of memory", part->topic,
                               part->index);
        }
        part->append.op.batches = batches;
    }
    while (*at != NULL) {
        struct brk_batch *item = *at;
        item->at.taken = brk_stamp(item->started_us, part->append.started_us);
        int rc = item_place(part, item, offset, epoch, err);
        if (rc == STI_E_WOULD_BLOCK) {
            return rc;
        }
        if (rc != STI_OK) {
            *at = item->next;
            item_leaves(part, item, rc, err);
            continue;
        }
        offset = item->batch.last_offset + 1;
        part->append.bytes += item->batch.len;
        batches[part->append.op.batch_count++] = &item->batch;
        at = &item->next;
    }
    return STI_OK;
}

/* Hand the items that were taken to storage. @thread strand */
static void append_start(struct brk_partition *part)
{
    struct sti_err err;
    sti_err_clear(&err);
    if (brk_producers_due(part)) {
        brk_producers_save(part);
    }
    int rc = part->append.assigned ? STI_OK : append_place(part, &err);
    part->append.assigned = false;
    part->append.op.flags = 0;
    if (part->append.batches == NULL) {
        append_over(part, false);
        return;
    }
    if (rc == STI_OK &&
        (rc = brk_disk_check_append(part->disk, part->append.bytes, &err)) != STI_OK) {
        (void)sti_err_wrap(&err, rc, "%.80s-%d", part->topic, part->index);
    }
    if (rc == STI_OK) {
        rc = sti_storage_of(&part->storage)->append(part->store, &part->append.op);
        if (rc != STI_OK) {
            sti_err_set(&err, rc, "%s-%d: the append failed: %s", part->topic, part->index,
                        sti_status_text(rc));
        }
    }
    if (rc != STI_OK) {
        append_done(&part->append.op, rc, &err);
    }
}

/* Move appended items to those that wait for their acks. */
static void append_succeeded(struct brk_partition *part, struct brk_batch *items)
{
    struct brk_metrics *m = &part->broker->metrics;
    uint64_t now = sti_now_us(part->broker->host), records = 0;
    uint32_t count = 0;
    int32_t epoch = -1;
    bool copied = false; /* read now: an answered item is freed */
    pthread_mutex_lock(&part->mu);
    brk_acks_add(part, items);
    for (struct brk_batch *item = items; item != NULL; item = item->next) {
        part->append.next_offset = item->batch.last_offset + 1;
        epoch = item->batch.leader_epoch;
        copied = item->copied;
        item->at.written = brk_stamp(item->started_us, now);
        records += (uint64_t)item->header.record_count;
        count++;
    }
    if (epoch != part->epochs.last) {
        brk_epochs_changed(part, epoch);
    }
    part->producers.behind += part->append.bytes + (uint64_t)count * BRK_BATCH_COST;
    __atomic_store_n(&part->counts.records, part->counts.records + records, __ATOMIC_RELAXED);
    __atomic_store_n(&part->counts.bytes, part->counts.bytes + part->append.bytes,
                     __ATOMIC_RELAXED);
    atomic_store(&part->offsets.written_end, part->append.next_offset);
    int64_t synced = atomic_load(&part->offsets.synced_end);
    uint32_t generation = part->offsets.generation;
    bool poisoned =
        part->health.poisoned; /* the sync may have failed before this item could wait for it */
    pthread_mutex_unlock(&part->mu);
    if (!copied) {
        sti_metric_add(m->produce_batches, count);
        sti_metric_add(m->produce_records, records);
        sti_metric_add(m->produce_bytes, part->append.bytes);
    }
    sti_metric_add(m->acks_waiting, count);
    brk_partition_progress(part, generation, part->append.next_offset, synced);
    if (poisoned) {
        brk_partition_fail_poisoned(part);
    }
}

/* Why storage takes no append: what was queued when damage was found is refused for that, also when
 * the event that tells of it is still under way. The append keeps `store` open. */
static int append_refused(struct brk_partition *part, struct sti_err *err)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    pthread_mutex_lock(&part->mu);
    bool known = part->health.damaged && part->state == BRK_PART_OFFLINE;
    if (known) {
        brk_partition_offline_reason(part, err);
    }
    pthread_mutex_unlock(&part->mu);
    if (known) {
        return err->code;
    }
    sti_storage_of(&part->storage)->state(part->store, &state);
    if ((state.flags & STI_STORAGE_STATE_DAMAGED) != 0) {
        return sti_err_set(err, STI_E_DATA_LOSS,
                           "%s-%d takes no appends: its log is corrupted, see the node's log",
                           part->topic, part->index);
    }
    return STI_E_POISONED;
}

static void append_failed(struct brk_partition *part, struct brk_batch *items, int status,
                          const struct sti_err *err)
{
    struct sti_err damage;
    if (status == STI_E_POISONED) {
        status = append_refused(part, &damage);
        if (status != STI_E_POISONED) {
            err = &damage;
        }
    }
    pthread_mutex_lock(&part->mu);
    for (struct brk_batch *item = items; item != NULL; item = item->next) {
        if (item->row != NULL) {
            item->row->bytes_needed = part->append.op.bytes_needed;
        }
        item->state = BRK_BATCH_DONE;
    }
    pthread_mutex_unlock(&part->mu);
    brk_batches_complete(items, status, err);
}

/* End an append. `appending` becomes false last: until then no other append and no task that holds
 * the log begins. @return whether fetches wait for the new records */
static bool append_ended(struct brk_partition *part)
{
    pthread_mutex_lock(&part->mu);
    bool wake = part->append.wake_pending;
    part->append.active = part->append.is_inline = part->append.wake_pending = false;
    while (part->append.held != NULL) {
        struct sti_task *task = part->append.held;
        part->append.held = task->next;
        brk_strand_post(part, task);
    }
    brk_append_post(part);
    pthread_mutex_unlock(&part->mu);
    return wake;
}

/* The items that were taken have been appended, or have left.
 * @param appended  else the repeated ones among them have not been looked at yet */
static void append_over(struct brk_partition *part, bool appended)
{
    if (part->append.op.batches != part->append.few) {
        free((void *)(uintptr_t)part->append.op.batches);
    }
    if (!appended) {
        brk_acks_resolve(part);
    }
    if (append_ended(part)) {
        brk_wake_fetches(part, BRK_WAKE_INLINE);
    }
}

/* Any thread; often the strand itself, inside the call of append. */
static void append_done(struct sti_storage_append *op, int status, const struct sti_err *err)
{
    struct brk_partition *part = STI_CONTAINER_OF(op, struct brk_partition, append.op);
    struct brk_metrics *m = &part->broker->metrics;
    struct brk_batch *items = part->append.batches, *repeats = part->append.duplicates;
    uint64_t took_us = sti_now_us(part->broker->host) - part->append.started_us;
    part->append.batches = part->append.duplicates = NULL;
    sti_metric_add(m->appends, 1);
    if ((op->flags & STI_APPEND_NO_WAIT) != 0) {
        sti_metric_add(m->appends_inline, 1);
        brk_disk_inline_done(part->disk, took_us);
    }
    struct sti_err why;
    sti_err_clear(&why);
    if (err != NULL) {
        why = *err;
    }
    if (brk_disk_append_done(part->disk, part->append.bytes, status, &why)) {
        (void)sti_err_wrap(&why, status, "%.80s-%d", part->topic, part->index);
    }
    if (status == STI_OK) {
        if (repeats != NULL) {
            repeats_wait(part, repeats);
        }
        append_succeeded(part, items);
    } else {
        if (status == STI_E_DISK_FULL) {
            if (op->bytes_needed == 0) {
                op->bytes_needed = part->append.bytes;
            }
            brk_replica_report_disk_full(part);
        }
        brk_metrics_failed_and_log(part->broker, BRK_CALL_PRODUCE, part->topic, part->index, status,
                                   &why);
        brk_sequence_failed(part, items);
        brk_sequence_failed(part, repeats);
        append_failed(part, items, status, &why);
        append_failed(part, repeats, status, &why);
    }
    append_over(part, status == STI_OK);
}

void brk_append_run(struct sti_task *task)
{
    struct brk_partition *part = STI_CONTAINER_OF(task, struct brk_partition, append.task);
    pthread_mutex_lock(&part->mu);
    bool start = part->append.deferred;
    part->append.posted = part->append.deferred = false;
    if (!part->append.active && part->append.holds == 0) {
        part->append.batches = queue_take(part, &part->append.count);
        part->append.active = start = part->append.batches != NULL;
    }
    pthread_mutex_unlock(&part->mu);
    if (start) {
        append_start(part);
    }
}

/* Leave the items that were taken to the strand. The append stays under way. */
static void append_defer(struct brk_partition *part)
{
    pthread_mutex_lock(&part->mu);
    bool wake =
        part->append.wake_pending; /* by another thread meanwhile: not to wait for this append */
    part->append.is_inline = part->append.wake_pending = false;
    part->append.deferred = part->append.posted = true;
    brk_strand_post(part, &part->append.task);
    pthread_mutex_unlock(&part->mu);
    if (wake) {
        brk_wake_fetches(part, BRK_WAKE_RECORDS);
    }
}

void brk_inline_run(struct sti_task *task)
{
    struct brk_partition *part = STI_CONTAINER_OF(task, struct brk_partition, append.inline_task);
    const struct sti_storage *vt = sti_storage_of(&part->storage);
    struct sti_err err;
    uint64_t bytes = 0;
    for (const struct brk_batch *item = part->append.batches; item != NULL; item = item->next) {
        bytes += item->batch.len;
    }
    if ((vt->iface.caps & STI_STORAGE_NO_WAIT) == 0 || !brk_disk_may_inline(part->disk, bytes) ||
        brk_producers_due(part) || append_place(part, &err) != STI_OK) {
        append_defer(part);
        return;
    }
    if (part->append.batches == NULL) {
        append_over(part, false);
        return;
    }
    part->append.op.flags = STI_APPEND_NO_WAIT;
    int rc = brk_disk_check_append(part->disk, part->append.bytes, &err);
    if (rc == STI_OK) {
        rc = vt->append(part->store, &part->append.op);
    }
    if (rc != STI_OK) {
        part->append.assigned = true;
        append_defer(part); /* there it is told what is wrong */
    }
}

/* May the queue, which begins with these items, be appended on this thread? @locks part->mu held */
static bool may_enter(const struct brk_partition *part, const struct brk_batch *items)
{
    return part->append.queue.head == items && !part->append.posted && !part->append.active &&
           part->append.holds == 0 &&
           !atomic_load_explicit(&part->config.durable, memory_order_relaxed);
}

/* Put items at the end of the queue, and have them appended. @return whether they are to be
 * appended on this thread. @locks part->mu held */
static bool queue_add(struct brk_partition *part, struct brk_batch *items,
                      enum brk_append_mode mode)
{
    *(part->append.queue.tail != NULL ? &part->append.queue.tail->next : &part->append.queue.head) =
        items;
    for (struct brk_batch *item = items; item != NULL; item = item->next) {
        item->state = BRK_BATCH_QUEUED;
        item->copied = (mode & BRK_APPEND_COPIES) != 0;
        part->append.queue.tail = item;
    }
    if (part->state != BRK_PART_ONLINE) {
        brk_open_queue_prioritize(part); /* open_finish goes on */
        return false;
    }
    bool enter = (mode & BRK_APPEND_INLINE) != 0 && may_enter(part, items);
    if (enter) {
        part->append.batches = queue_take(part, &part->append.count);
        part->append.active = part->append.is_inline = true;
    } else {
        brk_append_post(part);
    }
    return enter;
}

/* May these items be appended, as far as the role goes? @locks part->mu held */
static int role_admits(const struct brk_partition *part, const struct brk_batch *items,
                       enum brk_append_mode mode, struct sti_err *err)
{
    int64_t min = atomic_load_explicit(&part->min_insync, memory_order_relaxed);
    if ((mode & BRK_APPEND_COPIES) != 0) {
        return brk_role_check_follower(part, items->copied_epoch, err);
    }
    int rc = brk_role_check_serving(part, -1, err);
    if (rc != STI_OK) {
        if (items->row != NULL && !part->leads) {
            items->row->leader_hint = part->role->leader;
            items->row->leader_epoch = part->role->leader_epoch;
        }
        return rc;
    }
    if (items->acks == STI_ACKS_QUORUM && part->isr_count_min < min) {
        return sti_err_set(err, STI_E_NOT_ENOUGH_REPLICAS,
                           "%s-%d: %u replicas are in sync, min.insync.replicas is %lld",
                           part->topic, part->index, part->isr_count_min, (long long)min);
    }
    return STI_OK;
}

int brk_log_append(struct brk_partition *part, struct brk_batch *items, enum brk_append_mode mode,
                   struct sti_err *err)
{
    const struct sti_host *host = part->broker->host;
    bool enter = false;
    items->at.queued = brk_stamp(items->started_us, sti_now_us(host));
    pthread_mutex_lock(&part->mu);
    int rc = role_admits(part, items, mode, err);
    if (rc != STI_OK) {
        /* nothing was done */
    } else if (part->state == BRK_PART_ONLINE || part->state == BRK_PART_OPENING) {
        enter = queue_add(part, items, mode);
    } else if (part->state == BRK_PART_CLOSED) {
        rc = brk_partition_closed_error(part, err);
    } else {
        rc = part->health.offline_code;
        brk_partition_offline_reason(part, err);
    }
    pthread_mutex_unlock(&part->mu);
    if (enter && !host->strand_try_run(host->ctx, &part->strand, &part->append.inline_task)) {
        append_defer(part);
    }
    return rc;
}

/* Unlink an item from a list. @locks part->mu held */
static bool queue_remove(struct brk_batch_queue *queue, const struct brk_batch *item)
{
    struct brk_batch *before = NULL;
    for (struct brk_batch **at = &queue->head; *at != NULL; before = *at, at = &(*at)->next) {
        if (*at == item) {
            *at = item->next;
            if (queue->tail == item) {
                queue->tail = before;
            }
            return true;
        }
    }
    return false;
}

bool brk_batch_cancel(struct brk_partition *part, struct brk_batch *item)
{
    bool out = false;
    pthread_mutex_lock(&part->mu);
    if (item->state == BRK_BATCH_APPENDING) {
        item->late = true;
    } else if (item->state == BRK_BATCH_QUEUED) {
        out = queue_remove(&part->append.queue, item);
    } else if (item->state == BRK_BATCH_WAITING) {
        out = queue_remove(&part->acks.queue, item);
        sti_metric_sub(part->broker->metrics.acks_waiting, out ? 1 : 0);
    }
    if (out) {
        item->state = BRK_BATCH_DONE;
    }
    pthread_mutex_unlock(&part->mu);
    return out;
}
