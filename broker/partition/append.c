/* append.c -- appends the queued batches of a partition to its log.
 *
 * Validated batches wait in a queue. The strand takes as many as the limits allow, assigns their
 * offsets, and passes them to storage in one call. New batches collect in the meantime, so many
 * small requests become few large writes. Written batches wait for acknowledgement in acks.c.
 *
 *     QUEUED --strand--> APPENDING --storage done--> WAITING --offsets move--> DONE
 *
 * Tasks are posted to the strand under part->mu, so that none can follow the task that closes the
 * partition. A role change, a truncation and the close must not overlap an append. They pause
 * appends (broker_log_pause_appends): no new append starts, and their task runs when the active one
 * has ended.
 *
 * Inline appends. A small batch is appended on the thread of its request if the queue is empty, the
 * strand is idle and storage does not block. Waking another thread would cost more than the write.
 * append.active is set before the strand is entered, so a task that pauses appends waits for an
 * inline append too. An inline append that would block is deferred to the strand. With
 * flush.policy=commit it only writes: storage syncs on another thread, and then sends an event.
 *
 * A timeout can cancel a batch that is QUEUED or WAITING. Storage uses an APPENDING batch.
 */
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>

#include "broker/catalog/catalog.h"
#include "broker/partition/internal.h"

enum {
    APPEND_BATCHES_MAX = 512,   /* the most batches in one storage append */
    APPEND_BYTES_MAX = 8 << 20, /* the most bytes, unless a single batch is larger */
};

/* Remove from the queue as many batches as one append may contain. @locks part->mu held */
static struct broker_batch *queue_take(struct broker_partition *part, uint32_t *count)
{
    STI_ASSERT_LOCKED(&part->mu);
    struct broker_batch *first = part->append.queue.head;
    struct broker_batch *last = NULL;
    uint64_t bytes = 0;

    *count = 0;
    for (struct broker_batch *batch = first; batch != NULL; batch = batch->next) {
        /* The first batch is always taken, or one above the byte limit would block the queue. */
        bool is_full = *count == APPEND_BATCHES_MAX || bytes + batch->entry.len > APPEND_BYTES_MAX;
        if (*count > 0 && is_full) {
            break;
        }

        bytes += batch->entry.len;
        STI_ASSERT(batch->state == BROKER_BATCH_QUEUED);
        batch->state = BROKER_BATCH_APPENDING;
        last = batch;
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
static void append_finish(struct broker_partition *part, bool appended);
static void append_failed(struct broker_partition *part, struct broker_batch *batches, int status,
                          const struct sti_err *err);

/* True if this log already contains a replicated batch that lies below its end. The batch differs
 * from the local one if its epoch is known to have ended earlier in this log. */
static bool log_contains(struct broker_partition *part, const struct sti_append_batch *entry)
{
    int32_t epoch = entry->leader_epoch;
    int32_t found = epoch;

    pthread_mutex_lock(&part->mu);
    bool ended = broker_epochs_known(part, epoch) &&
                 broker_epochs_end(part, epoch, &found) <= entry->last_offset;
    pthread_mutex_unlock(&part->mu);
    return !ended && found == epoch;
}

void broker_gap_shorten(struct broker_batch *batch, int64_t from, int64_t last)
{
    struct sti_append_batch *entry = &batch->entry;
    uint8_t gap[STI_BATCH_HEADER_LEN];

    /* Such a batch is only a header, so `stamp` can replace all of its received bytes. */
    sti_batch_gap(gap, from, last, entry->leader_epoch);
    memcpy(batch->stamp, gap + STI_BATCH_PATCH_LEN, sizeof batch->stamp);
    batch->slices[0] = sti_slice_borrow(batch->stamp, sizeof batch->stamp);
    entry->slices = batch->slices;
    entry->slice_count = 1;
    entry->base_offset = from;
    entry->last_offset = last;
}

/* Assign offsets to a batch, starting at `offset`. A replicated batch must already start there.
 * @return STI_E_PRECONDITION if it does not, or the result of broker_verification_check or
 *         broker_sequence_check */
static int batch_admit(struct broker_partition *part, struct broker_batch *batch, int64_t offset,
                       int32_t epoch, struct sti_err *err)
{
    struct sti_append_batch *entry = &batch->entry;

    if (batch->replicated) {
        if (entry->last_offset < offset && log_contains(part, entry)) {
            return STI_E_IDEMPOTENT_REPLAY;
        }

        /* Compaction on the leader leaves empty batches, and one may span the end of this log. */
        if (entry->base_offset < offset && offset <= entry->last_offset &&
            batch->header.total_len == STI_BATCH_HEADER_LEN) {
            broker_gap_shorten(batch, offset, entry->last_offset);
        }

        if (entry->base_offset != offset || entry->leader_epoch > epoch) {
            return sti_err_set(
                err, STI_E_PRECONDITION,
                "%s-%d: a batch at offset %lld in epoch %d does not continue the log, "
                "which ends at %lld in epoch %d",
                part->topic, part->index, (long long)entry->base_offset, entry->leader_epoch,
                (long long)offset, part->offsets.last_epoch);
        }
    } else {
        if ((batch->header.attributes & STI_BATCH_TRANSACTIONAL) != 0) {
            int rc = broker_verification_check(part, batch, err);
            if (rc != STI_OK) {
                return rc;
            }
        }

        entry->base_offset = offset;
        entry->last_offset = offset + batch->header.last_offset_delta;
        entry->leader_epoch = epoch;
        broker_timestamp_append(part, batch);
    }

    /* The CRC covers neither the offset nor the epoch, so it stays valid. */
    sti_batch_patch(entry->head, entry->base_offset, entry->len, entry->leader_epoch);
    return broker_sequence_check(part, batch, err);
}

/* Let duplicates wait for the acknowledgement of their originals. A batch with BROKER_UNWRITTEN
 * waits likewise for the one before it.
 * @locks none */
static void duplicates_wait(struct broker_partition *part, struct broker_batch *batches)
{
    uint32_t count = broker_batches_count(batches);

    pthread_mutex_lock(&part->mu);
    broker_acks_add(part, batches);
    bool poisoned = part->poisoned;
    pthread_mutex_unlock(&part->mu);

    sti_metric_add(part->broker->metrics.acks_waiting, count);

    /* A poisoned log completes no further sync, so they could wait forever. */
    if (poisoned) {
        broker_partition_fail_poisoned(part);
    }
}

/* Handle a batch that is left out of the append, because it is a duplicate, must wait or was
 * refused. */
static void skip_batch(struct broker_partition *part, struct broker_batch *batch, int status,
                       const struct sti_err *err)
{
    batch->next = NULL;
    if (status == BROKER_MUST_DELAY) {
        broker_verification_delay(part, batch);
        return;
    }

    if (status != STI_E_IDEMPOTENT_REPLAY && status != BROKER_UNWRITTEN) {
        append_failed(part, batch, status, err);
        return;
    }

    batch->duplicate = status == STI_E_IDEMPOTENT_REPLAY;
    if (batch->entry.last_offset < part->append.next_offset) {
        duplicates_wait(part, batch);
    } else { /* it waits for a batch of the current append, which may still fail */
        batch->next = part->appending.duplicates;
        part->appending.duplicates = batch;
    }
}

/* On a follower without consumers, only compaction reads whole segments. */
static uint32_t append_hints(const struct broker_partition *part)
{
    const struct broker_batch *first = part->appending.batches;
    bool follows = first != NULL && first->replicated;
    bool unread = follows && !atomic_load(&part->live.compacts) &&
                  !broker_readers_use_follower(&part->readers, part->append.started_us);
    uint32_t hints = unread ? STI_APPEND_NO_READERS : 0;

    if (atomic_load(&part->live.acks_need_sync)) {
        hints |= STI_APPEND_MAY_JOURNAL;
    }
    return hints;
}

static void entries_free(struct broker_partition *part)
{
    if (part->appending.op.batches != part->appending.few) {
        free((void *)(uintptr_t)part->appending.op.batches);
    }
}

/* Assign offsets to the batches of the append, and remove duplicates and refused batches.
 * @return STI_OK; STI_E_WOULD_BLOCK: nothing was assigned
 * @thread strand */
static int append_assign_offsets(struct broker_partition *part, struct sti_err *err)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    struct sti_append_batch **entries = part->appending.few;
    int64_t offset = part->append.next_offset;
    int32_t epoch = part->role->leader_epoch;
    struct broker_batch **at = &part->appending.batches;

    part->appending.bytes = 0;
    part->append.started_us = sti_now_us(part->broker->host);
    part->appending.op = (struct sti_storage_append){.struct_size = sizeof part->appending.op,
                                                     .batches = entries,
                                                     .done = append_done,
                                                     .flags = append_hints(part)};

    if (part->appending.count > BROKER_APPEND_FEW) {
        entries = xmalloc(part->appending.count * sizeof(*entries));
        part->appending.op.batches = entries;
    }

    while (*at != NULL) {
        struct broker_batch *batch = *at;
        batch->stamps.taken = broker_stamp(batch->started_us, part->append.started_us);

        int rc = batch_admit(part, batch, offset, epoch, err);
        if (rc == STI_E_WOULD_BLOCK) {
            entries_free(part);
            return rc;
        }

        /* A batch that is left out uses no offsets, so the log gets no gap. */
        if (rc != STI_OK) {
            *at = batch->next;
            skip_batch(part, batch, rc, err);
            continue;
        }

        offset = batch->entry.last_offset + 1;
        part->appending.bytes += batch->entry.len;
        entries[part->appending.op.batch_count++] = &batch->entry;
        at = &batch->next;
    }

    return STI_OK;
}

/* Find out whether the active append may use the space below the read-only threshold. Consumers
 * must be able to commit, and transactions to end: retention waits for that. A follower needs the
 * batches before a marker too, and may use half of the space for them.
 * @param kept_bytes  out: what it must leave of that space */
static bool may_use_reserve(const struct broker_partition *part, uint64_t *kept_bytes)
{
    uint32_t all = UINT32_MAX;
    uint32_t any = 0;
    for (const struct broker_batch *batch = part->appending.batches; batch != NULL;
         batch = batch->next) {
        all &= batch->header.attributes;
        any |= batch->header.attributes;
    }

    *kept_bytes = 0;
    if (catalog_is_state_topic(part->topic) || (all & STI_BATCH_CONTROL) != 0) {
        return true;
    }

    *kept_bytes = atomic_load(&part->disk->refuse_below) / 2;
    return (any & STI_BATCH_TRANSACTIONAL) != 0 && part->appending.batches->replicated;
}

/* Check that the disk has space for a replica that a move has added. Replication repeats the append
 * until it fits. @thread strand */
static int check_disk_for_copy(struct broker_partition *part, struct sti_err *err)
{
    struct broker_disk *disk = part->disk;
    uint64_t bytes = part->appending.bytes;

    /* If its own producers wait for the copy, it may slow those of other topics, but not stop them. */
    bool needed = disk != NULL && (int32_t)part->role->isr_count < part->role->min_insync;
    if (needed && broker_disk_free_bytes(disk) >= disk->refuse_until + bytes) {
        disk->copies.admitted_bytes += bytes;
        return broker_disk_check_append(disk, bytes, err);
    }
    return broker_disk_check_copy(disk, bytes, err);
}

/* Check that the disk has space for the active append. */
static int check_disk(struct broker_partition *part, struct sti_err *err)
{
    if (part->copying) {
        return check_disk_for_copy(part, err);
    }

    int rc = broker_disk_check_append(part->disk, part->appending.bytes, err);
    uint64_t kept_bytes;
    if (part->disk == NULL || !may_use_reserve(part, &kept_bytes)) {
        return rc;
    }

    /* Another program may fill the disk between two measurements. */
    if (kept_bytes == 0) {
        part->appending.op.flags |= STI_APPEND_MAY_USE_RESERVE;
    }
    if (rc != STI_E_DISK_FULL) {
        return rc;
    }

    if (catalog_is_state_topic(part->topic)) {
        atomic_store(&part->disk->has_state_topic, true);
    }
    if (!broker_disk_has_reserve(part->disk, part->appending.bytes + kept_bytes)) {
        return rc;
    }
    sti_err_clear(err);
    return STI_OK;
}

/* Pass the batches of the active append to storage. @thread strand */
static void append_start(struct broker_partition *part)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    struct sti_err err;

    sti_err_clear(&err);

    /* This comes first: assigning offsets adds unwritten batches to the producer state. */
    if (broker_producers_snapshot_is_due(part)) {
        broker_producers_save(part);
    }

    /* A deferred inline append may have its offsets. A second check would find duplicates. */
    int rc = STI_OK;
    if (!part->appending.assigned) {
        rc = append_assign_offsets(part, &err);
    }
    part->appending.assigned = false;
    part->appending.op.flags &= ~STI_APPEND_NO_WAIT;

    if (part->appending.batches == NULL) {
        append_finish(part, /* appended */ false);
        return;
    }

    if (rc != STI_OK) {
        goto failed;
    }

    rc = check_disk(part, &err);
    if (rc != STI_OK) {
        (void)sti_err_wrap(&err, rc, "%.80s-%d", part->topic, part->index);
        goto failed;
    }

    broker_compacted_note_copies(part, part->appending.batches);
    rc = part->log->vt->append(part->log->store, &part->appending.op);
    if (rc != STI_OK) {
        sti_err_set(&err, rc, "%s-%d: the append failed: %s", part->topic, part->index,
                    sti_status_text(rc));
        goto failed;
    }
    return;

failed:
    /* Storage calls append_done only for an append that it has accepted. */
    append_done(&part->appending.op, rc, &err);
}

/* Advance the log end offset, and move the written batches to the acknowledgement queue. */
static void append_succeeded(struct broker_partition *part, struct broker_batch *batches,
                             uint64_t now)
{
    struct broker_metrics *m = &part->broker->metrics;
    uint64_t records = 0;
    uint32_t count = 0;
    int32_t epoch = -1;
    bool replicated = false; /* copied here, because an acknowledged batch is freed */

    pthread_mutex_lock(&part->mu);
    part->append.failed = false;
    broker_acks_add(part, batches);

    for (struct broker_batch *batch = batches; batch != NULL; batch = batch->next) {
        STI_ASSERT(batch->entry.base_offset == part->append.next_offset);
        part->append.next_offset = batch->entry.last_offset + 1;

        if (batch->header.record_count == 0) {
            broker_compacted_on_empty_batch(&part->compaction, part->append.next_offset);
        }

        epoch = batch->entry.leader_epoch;
        replicated = batch->replicated;
        batch->stamps.written = broker_stamp(batch->started_us, now);
        records += (uint64_t)batch->header.record_count;
        count++;
    }

    if (epoch != part->offsets.last_epoch) {
        broker_epochs_changed(part, epoch);
    }

    broker_producers_on_append(&part->producers, part->appending.bytes, count);
    broker_readers_on_append(&part->readers, part->appending.bytes);
    atomic_store(&part->offsets.written_end, part->append.next_offset);

    int64_t synced = atomic_load(&part->offsets.synced_end);
    uint32_t generation = part->offsets.generation;

    /* A sync may have failed before these batches were in the queue. */
    bool poisoned = part->poisoned;
    pthread_mutex_unlock(&part->mu);

    /* Only the leader counts, or a sum over the cluster would include every copy. */
    if (!replicated) {
        sti_metric_add(m->produce_batches, count);
        sti_metric_add(m->produce_records, records);
        sti_metric_add(m->produce_bytes, part->appending.bytes);

        /* Only the active append writes these counters, so they need no atomic addition. */
        __atomic_store_n(&part->counts.records, part->counts.records + records, __ATOMIC_RELAXED);
        __atomic_store_n(&part->counts.bytes, part->counts.bytes + part->appending.bytes,
                         __ATOMIC_RELAXED);
    }

    sti_metric_add(m->acks_waiting, count);
    broker_partition_progress(part, generation, part->append.next_offset, synced);

    if (poisoned) {
        broker_partition_fail_poisoned(part);
    }
}

/* Find out why storage returned STI_E_POISONED. Corruption is reported as such, even if its event
 * has not arrived yet. The active append keeps `log` open.
 * @return the offline reason or STI_E_DATA_LOSS if the log is corrupted, else STI_E_POISONED */
static int refusal_reason(struct broker_partition *part, struct sti_err *err)
{
    struct sti_storage_state state = {.struct_size = sizeof state};

    pthread_mutex_lock(&part->mu);
    bool known = part->corrupt && part->state == BROKER_PART_OFFLINE;
    if (known) {
        broker_partition_offline_reason(part, err);
    }
    pthread_mutex_unlock(&part->mu);

    if (known) {
        return err->code;
    }

    state = broker_log_state(part->log);
    if ((state.flags & STI_STORAGE_STATE_DAMAGED) != 0) {
        return sti_err_set(err, STI_E_DATA_LOSS,
                           "%s-%d takes no appends: its log is corrupted, see the node's log",
                           part->topic, part->index);
    }

    return STI_E_POISONED;
}

static void append_failed(struct broker_partition *part, struct broker_batch *batches, int status,
                          const struct sti_err *err)
{
    struct sti_err corruption;

    if (status == STI_E_POISONED) {
        status = refusal_reason(part, &corruption);
        if (status != STI_E_POISONED) {
            err = &corruption;
        }
    }

    pthread_mutex_lock(&part->mu);
    for (struct broker_batch *batch = batches; batch != NULL; batch = batch->next) {
        if (batch->data != NULL) {
            batch->data->bytes_needed = part->appending.op.bytes_needed;
        }
        batch->state = BROKER_BATCH_DONE;
    }
    pthread_mutex_unlock(&part->mu);
    broker_batches_complete(batches, status, err);
}

/* Clear append.active, and post the tasks that waited for that.
 * @return true if fetches must be woken */
static bool append_end(struct broker_partition *part)
{
    pthread_mutex_lock(&part->mu);
    STI_ASSERT(part->append.active);
    bool wake = part->append.wake_pending;
    broker_activity_progress(part);
    part->append.active = false;
    part->append.is_inline = false;
    part->append.wake_pending = false;

    /* Tasks that pause appends go first, so that a busy producer cannot starve them. */
    broker_pauses_post(part);
    broker_append_post(part);
    pthread_mutex_unlock(&part->mu);
    return wake;
}

/* End the active append.
 * @param appended  false if nothing was written; duplicates may then be ready for
 * acknowledgement */
static void append_finish(struct broker_partition *part, bool appended)
{
    entries_free(part);
    if (!appended) {
        broker_acks_resolve(part);
    }
    if (append_end(part)) {
        broker_wake_fetches(part, BROKER_WAKE_INLINE);
    }
}

/* How often the calling thread has waited in the kernel. Preemption does not count. */
static long thread_waits(void)
{
    struct rusage usage;
    return getrusage(RUSAGE_THREAD, &usage) == 0 ? usage.ru_nvcsw : 0;
}

/* Until this time, the thread calls thread_waits before each inline append. That is a system call,
 * so a thread begins with it only after a slow append. */
static _Thread_local uint64_t counts_waits_until_us;

/* Return the value of appending.waits for an inline append that begins; -1 if it is not counted. */
static long inline_waits(const struct broker_partition *part)
{
    return part->append.started_us < counts_waits_until_us ? thread_waits() : -1;
}

/* Report to the disk whether an inline append has waited for it. A thread that has only lost its
 * CPU says nothing about the disk. */
static void inline_done(struct broker_partition *part, uint64_t took_us)
{
    bool slow = took_us > BROKER_INLINE_SLOW_US;
    bool waited = slow && part->appending.waits >= 0 && thread_waits() != part->appending.waits;
    if (slow) { /* after a pause, the first appends are counted too */
        uint64_t pause_us = (uint64_t)BROKER_INLINE_PAUSE_US * (waited ? 2 : 1);
        counts_waits_until_us = part->append.started_us + took_us + pause_us;
    }

    sti_metric_add(part->broker->metrics.appends_inline, 1);
    broker_disk_inline_done(part->disk, waited);
}

/* The completion callback of storage. It runs on any thread, often inside the call of append. */
static void append_done(struct sti_storage_append *op, int status, const struct sti_err *err)
{
    struct broker_partition *part = STI_CONTAINER_OF(op, struct broker_partition, appending.op);
    struct broker_metrics *m = &part->broker->metrics;
    struct broker_batch *batches = part->appending.batches;
    struct broker_batch *duplicates = part->appending.duplicates;
    uint64_t now = sti_now_us(part->broker->host);
    uint64_t took_us = now - part->append.started_us;

    part->appending.batches = NULL;
    part->appending.duplicates = NULL;
    sti_metric_add(m->appends, 1);

    if ((op->flags & STI_APPEND_NO_WAIT) != 0) {
        inline_done(part, took_us);
    }

    struct sti_err reason;
    sti_err_clear(&reason);

    if (err != NULL) {
        reason = *err;
    }
    if (broker_disk_append_done(part->disk, part->appending.bytes, status, &reason)) {
        (void)sti_err_wrap(&reason, status, "%.80s-%d", part->topic, part->index);
    }

    if (status == STI_OK) {
        /* Queue the duplicates first, so that they are acknowledged with their originals. */
        if (duplicates != NULL) {
            duplicates_wait(part, duplicates);
        }
        append_succeeded(part, batches, now);
    } else {
        if (status == STI_E_DISK_FULL) {
            if (op->bytes_needed == 0) {
                op->bytes_needed = part->appending.bytes;
            }
            broker_replica_report_disk_full(part);
        }

        broker_metrics_failed_and_log(part->broker, BROKER_CALL_PRODUCE, part->topic, part->index,
                                      status, &reason);

        /* UNAVAILABLE is a copy that pauses, which is not a failure of this replica. */
        pthread_mutex_lock(&part->mu);
        part->append.failed = status != STI_E_UNAVAILABLE;
        pthread_mutex_unlock(&part->mu);

        /* The sequences were noted before the write. Undo that, or a retry would be taken for a
         * duplicate of a batch that is not stored. */
        broker_sequence_failed(part, batches);
        broker_sequence_failed(part, duplicates);
        append_failed(part, batches, status, &reason);
        append_failed(part, duplicates, status, &reason);
    }

    append_finish(part, status == STI_OK);
}

void broker_append_run(struct sti_task *task)
{
    struct broker_partition *part = STI_CONTAINER_OF(task, struct broker_partition, append.task);

    pthread_mutex_lock(&part->mu);
    bool start = part->appending.deferred;
    part->append.posted = false;
    part->appending.deferred = false;

    /* A reopen may have begun or failed. The end of a reopen posts this task again. */
    bool is_open = part->state != BROKER_PART_OPENING && part->log != NULL;
    if (is_open && !part->append.active && !broker_appends_are_paused(&part->append_pauses)) {
        part->appending.batches = queue_take(part, &part->appending.count);
        start = part->appending.batches != NULL;
        part->append.active = start;
    }
    pthread_mutex_unlock(&part->mu);

    if (start) {
        append_start(part);
    }
}

/* Pass an inline append on to the strand. The append stays active. */
static void append_defer(struct broker_partition *part)
{
    pthread_mutex_lock(&part->mu);

    /* If another thread has moved the watermark, its fetches must not wait for this append. */
    bool wake = part->append.wake_pending;
    part->append.is_inline = false;
    part->append.wake_pending = false;
    part->appending.deferred = true;
    part->append.posted = true;
    broker_strand_post(part, &part->append.task);
    pthread_mutex_unlock(&part->mu);

    if (wake) {
        broker_wake_fetches(part, BROKER_WAKE_RECORDS);
    }
}

void broker_inline_run(struct sti_task *task)
{
    struct broker_partition *part =
        STI_CONTAINER_OF(task, struct broker_partition, append.inline_task);
    STI_ASSERT_ON_STRAND(&part->strand);
    const struct sti_storage *vt = part->log->vt;
    struct sti_err err;
    uint64_t bytes = 0;

    for (const struct broker_batch *batch = part->appending.batches; batch != NULL;
         batch = batch->next) {
        bytes += batch->entry.len;
    }

    /* This thread serves other connections too, so it must not wait for the disk. */
    bool may_block = (vt->iface.caps & STI_STORAGE_NO_WAIT) == 0 ||
                     !broker_disk_may_inline(part->disk, bytes) ||
                     broker_producers_snapshot_is_due(part);
    if (may_block) {
        append_defer(part);
        return;
    }

    /* This fails if the producer state, or the original of a duplicate, must be read first. */
    if (append_assign_offsets(part, &err) != STI_OK) {
        append_defer(part);
        return;
    }

    if (part->appending.batches == NULL) {
        append_finish(part, /* appended */ false);
        return;
    }

    part->appending.op.flags |= STI_APPEND_NO_WAIT;
    part->appending.waits = inline_waits(part);

    int rc = check_disk(part, &err);
    if (rc == STI_OK) {
        rc = vt->append(part->log->store, &part->appending.op);
    }

    if (rc != STI_OK) {
        part->appending.assigned = true;
        append_defer(part); /* the strand tries again, and reports any error */
    }
}

/* True if these batches are first in the queue and may be appended inline. @locks part->mu held */
static bool can_inline(const struct broker_partition *part, const struct broker_batch *batches)
{
    STI_ASSERT_LOCKED(&part->mu);
    bool is_next =
        part->append.queue.head == batches && !part->append.posted && !part->append.active;

    return is_next && !broker_appends_are_paused(&part->append_pauses);
}

/* Add batches to the queue, and start an append if possible.
 * @return true if the caller must run the append inline
 * @locks part->mu held */
static bool queue_add(struct broker_partition *part, struct broker_batch *batches,
                      enum broker_append_mode mode)
{
    STI_ASSERT_LOCKED(&part->mu);

    if (part->append.queue.tail != NULL) {
        part->append.queue.tail->next = batches;
    } else {
        part->append.queue.head = batches;
    }

    for (struct broker_batch *batch = batches; batch != NULL; batch = batch->next) {
        batch->state = BROKER_BATCH_QUEUED;
        batch->replicated = (mode & BROKER_APPEND_REPLICATED) != 0;
        batch->delayed = NULL;
        batch->prev = part->append.queue.tail;
        part->append.queue.tail = batch;
    }

    if (!broker_can_append(part)) {
        broker_open_queue_prioritize(part); /* the append starts when the partition is open */
        return false;
    }

    bool run_inline = (mode & BROKER_APPEND_INLINE) != 0 && can_inline(part, batches);
    if (run_inline) {
        part->appending.batches = queue_take(part, &part->appending.count);
        part->append.active = true;
        part->append.is_inline = true;
    } else {
        broker_append_post(part);
    }

    return run_inline;
}

/* Check that the role and the size of the ISR allow the append. @locks part->mu held */
static int check_role_and_isr(const struct broker_partition *part,
                              const struct broker_batch *batches, enum broker_append_mode mode,
                              struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->mu);
    int64_t min = atomic_load_explicit(&part->min_insync, memory_order_relaxed);

    if ((mode & BROKER_APPEND_REPLICATED) != 0) {
        return broker_role_check_follower(part, batches->replicated_epoch, err);
    }

    int rc = broker_role_check_serving(part, -1, err);
    if (rc != STI_OK) {
        /* With the hint, the client finds the leader without a metadata request. */
        if (batches->data != NULL && !part->leads) {
            batches->data->leader_hint = part->role->leader;
            batches->data->leader_epoch = part->role->leader_epoch;
        }
        return rc;
    }

    /* As in Kafka, min.insync.replicas binds only producers that wait for all replicas. */
    if (batches->acks == STI_ACKS_QUORUM && part->role->isr_count < min) {
        return sti_err_set(
            err, STI_E_NOT_ENOUGH_REPLICAS, "%s-%d: %u %s in sync, min.insync.replicas is %lld",
            part->topic, part->index, part->role->isr_count,
            part->role->isr_count == 1 ? "replica is" : "replicas are", (long long)min);
    }

    return STI_OK;
}

int broker_log_append(struct broker_partition *part, struct broker_batch *batches,
                      enum broker_append_mode mode, struct sti_err *err)
{
    const struct sti_host *host = part->broker->host;
    bool run_inline = false;

    batches->stamps.queued = broker_stamp(batches->started_us, sti_now_us(host));

    pthread_mutex_lock(&part->mu);
    int rc = check_role_and_isr(part, batches, mode, err);
    if (rc != STI_OK) {
        if (rc == STI_E_NOT_ENOUGH_REPLICAS &&
            (batches->header.attributes & STI_BATCH_CONTROL) != 0) {
            broker_marker_refused(part, batches->header.producer_id);
        }
    } else if (broker_can_append(part) || part->state == BROKER_PART_OPENING) {
        run_inline = queue_add(part, batches, mode);
    } else if (part->state == BROKER_PART_CLOSED) {
        rc = broker_partition_closed_error(part, err);
    } else {
        rc = part->offline_code;
        broker_partition_offline_reason(part, err);
    }
    pthread_mutex_unlock(&part->mu);

    /* The strand may be busy with another task. The append then waits behind it. */
    if (run_inline && !host->strand_try_run(host->ctx, &part->strand, &part->append.inline_task)) {
        append_defer(part);
    }
    return rc;
}

/* Remove a batch without a search, because one request can cancel thousands in a long queue.
 * @locks part->mu held */
static void queue_remove(struct broker_batch_queue *queue, const struct broker_batch *batch)
{
    struct broker_batch *before = queue->head == batch ? NULL : batch->prev;
    struct broker_batch **at = before == NULL ? &queue->head : &before->next;
    STI_ASSERT(*at == batch);

    *at = batch->next;
    if (batch->next != NULL) {
        batch->next->prev = before;
    } else {
        queue->tail = before;
    }
}

bool broker_batch_cancel(struct broker_partition *part, struct broker_batch *batch)
{
    pthread_mutex_lock(&part->mu);
    bool out = batch->state == BROKER_BATCH_QUEUED || batch->state == BROKER_BATCH_WAITING;

    if (batch->state == BROKER_BATCH_APPENDING) {
        /* Storage uses its memory, so it can complete only after the write. */
        batch->timed_out = true;
    } else if (batch->state == BROKER_BATCH_QUEUED && batch->delayed != NULL) {
        queue_remove(&batch->delayed->queue, batch);
        if (batch->delayed->queue.head == NULL) {
            list_remove(&batch->delayed->node);
        }
    } else if (batch->state == BROKER_BATCH_QUEUED) {
        queue_remove(&part->append.queue, batch);
    } else if (batch->state == BROKER_BATCH_WAITING) {
        queue_remove(&part->acks.queue, batch);
        sti_metric_sub(part->broker->metrics.acks_waiting, 1);
    }

    if (out) {
        batch->state = BROKER_BATCH_DONE;
    }
    pthread_mutex_unlock(&part->mu);
    return out;
}
