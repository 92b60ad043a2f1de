/* replication_ops.c -- the operations that a partition offers to its replication plugin
 * (replication.h).
 *
 * On a leader, the plugin reads batches for the followers and proposes ISR changes (isr.c). On a
 * follower, it appends the leader's batches, truncates a diverging log, and moves the high
 * watermark and the log start offset.
 *
 * Each change of a follower's log names its leader epoch or generation, and has no effect in
 * another one. The strand checks this, because the role cannot change while it runs.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/catalog.h"
#include "broker/partition/internal.h"
#include "lib/base/cursor.h"
#include "lib/base/strand.h"

static int not_open(const struct broker_partition *part, struct sti_err *err)
{
    return sti_err_set(err, STI_E_UNAVAILABLE, "%s-%d is not open", part->topic, part->index);
}

/* ---- read ---------------------------------------------------------------------------------- */

static bool may_wait(const struct sti_replica_read *op)
{
    return (op->flags & STI_REPLICA_MAY_WAIT) != 0;
}

static void read_done(struct sti_storage_read *read, int status, const struct sti_err *err)
{
    struct sti_replica_read *op = read->user;
    struct broker_log *log = op->state;

    if (status == STI_E_IO) {
        (void)broker_replica_report_read_error(log->part);
    }
    broker_log_put(log);
    op->done(op, status, err);
}

/* True if a follower may truncate its log at the divergence point in `op`. A corrupted range hides
 * epochs, and the follower may have the only copy of their records. A leader whose next role is
 * waiting may just have reported a loss. */
static bool divergence_is_certain(const struct broker_partition *part,
                                  const struct sti_replica_read *op)
{
    STI_ASSERT_LOCKED(&part->mu);
    bool corrupt = part->corrupt || broker_is_corrupt(part);
    return part->next_role == NULL && (!corrupt || op->diverging_epoch == op->last_epoch);
}

/* True if the log of a follower differs from this one. `op` then has the divergence point.
 * @locks part->mu held */
static bool follower_diverges(const struct broker_partition *part, struct sti_replica_read *op)
{
    /* An empty log has no epoch. After a loss of records it can begin above this log's end. */
    if (op->last_epoch < 0) {
        op->diverging_offset = broker_log_end(part);
        return op->read->offset > op->diverging_offset;
    }

    bool diverges = broker_epochs_diverge(part, op->read->offset, op->last_epoch,
                                          &op->diverging_offset, &op->diverging_epoch);

    if (broker_has_remote(part) && op->read->offset == broker_log_start(part)) {
        /* A log with other records before this offset would not continue the remote log. */
        const struct catalog_remote *remote = broker_remote_committed(part);
        op->diverging_offset = broker_epochs_end(part, op->last_epoch, &op->diverging_epoch);
        diverges = remote->end == op->read->offset && remote->last_epoch != op->last_epoch;
    }

    /* The logs also diverge if this log lacks the follower's last epoch. Only the follower knows
     * where that epoch starts. */
    return diverges || (op->diverging_offset >= 0 && op->diverging_epoch != op->last_epoch);
}

/* Check the role, and fill in the offsets and the divergence point of a follower's read.
 * @return STI_E_WOULD_BLOCK if the epochs must be loaded first; STI_E_UNAVAILABLE if this log may
 * have lost records that the follower has; else as broker_role_check_leader */
static int read_prepare(struct broker_partition *part, struct sti_replica_read *op)
{
    struct sti_err err;
    bool diverges = false;

    pthread_mutex_lock(&part->mu);
    int rc = broker_role_check_leader(part, op->leader_epoch, &err);

    /* Even a refused read shows hung_disk.c that followers reach this node. */
    part->follower_read = true;

    if (atomic_load(&part->broker->partitions->checks_without_read) != 0) {
        atomic_store(&part->broker->partitions->checks_without_read, 0);
    }

    op->high_watermark = broker_high_watermark(part);

    /* After a deletion, the start of a remote log is the higher one until the next trim. */
    op->log_start = MAX(broker_local_start(part), broker_log_start(part));
    op->diverging_offset = -1;
    op->diverging_epoch = -1;

    /* A follower must not start a new log without a remote snapshot. */
    bool waits = broker_start_is_unknown(part) && op->read->offset < op->log_start;
    if (rc == STI_OK) {
        if (part->records_lost || waits || broker_is_given_up(part)) {
            rc = STI_E_UNAVAILABLE;
        } else if (op->last_epoch >= 0 && !broker_epochs_known(part, op->last_epoch)) {
            rc = STI_E_WOULD_BLOCK;
        } else {
            diverges = follower_diverges(part, op);
        }
    }

    if (!diverges && broker_start_is_unknown(part)) {
        op->log_start = 0; /* a follower would take the local start for a deletion */
    }

    /* A truncation cannot be undone, so in doubt the follower must try again later. */
    if (diverges && !divergence_is_certain(part, op)) {
        diverges = false;
        rc = STI_E_UNAVAILABLE;
    }
    pthread_mutex_unlock(&part->mu);

    if (!diverges) {
        op->diverging_offset = -1;
        op->diverging_epoch = -1;
    }
    return rc;
}

static void blocking_read_done(struct sti_storage_read *read, int status, const struct sti_err *err)
{
    const struct sti_replica_read *op = read->user;
    const struct broker_log *log = op->state;

    broker_disk_call_end(log->disk, BROKER_DISK_READ);
    read_done(read, status, err);
}

/* Pass a read to storage. The watchdog sees one that may wait for the disk. */
static int read_from_log(struct broker_log *log, struct sti_storage_read *read)
{
    if ((read->flags & STI_READ_NO_WAIT) != 0) {
        return log->vt->read(log->store, read);
    }

    read->done = blocking_read_done;
    broker_disk_call_begin(log->disk, BROKER_DISK_READ);
    int rc = log->vt->read(log->store, read);
    if (rc != STI_OK) {
        broker_disk_call_end(log->disk, BROKER_DISK_READ);
    }
    return rc;
}

static int replica_read(void *ctx, struct sti_replica_read *op)
{
    struct broker_partition *part = ctx;
    struct broker_log *log = broker_log_get(part);
    struct sti_err err;

    if (log == NULL) {
        return STI_E_UNAVAILABLE;
    }

    int rc = read_prepare(part, op);
    if (rc == STI_E_WOULD_BLOCK && (op->read->flags & STI_READ_NO_WAIT) == 0) {
        rc = broker_epochs_load(part, log, &err);
        if (rc == STI_OK) {
            rc = read_prepare(part, op);
        }
    }

    op->state = log; /* read_done drops the reference */
    if (op->read->end_offset <= 0) {
        op->read->end_offset = INT64_MAX;
    }

    op->read->done = read_done;
    op->read->user = op;
    op->read->slice_count = 0;
    op->read->bytes = 0;

    if (rc != STI_OK) {
        broker_log_put(log);
        return rc;
    }

    /* A follower that diverges gets no records: it must truncate first. */
    if (op->diverging_offset >= 0) {
        read_done(op->read, STI_OK, NULL);
        return STI_OK;
    }

    /* Refetches and comparisons of replicas do not set the flag, and read the log. */
    if (may_wait(op) && broker_follower_read_buffered(part, op)) {
        read_done(op->read, STI_OK, NULL);
        return STI_OK;
    }

    rc = read_from_log(log, op->read);
    if (rc != STI_OK) {
        broker_log_put(log);
    }

    return rc;
}

/* ---- append -------------------------------------------------------------------------------- */

/* Return the length of the batch at the cursor, or 0 if there is no valid header. */
static uint64_t batch_len(struct cursor c)
{
    uint8_t head[STI_BATCH_HEADER_LEN];
    struct sti_batch_header header;

    if (!cursor_copy(&c, head, sizeof head)) {
        return 0;
    }
    if (sti_batch_header_decode(head, sizeof head, &header, NULL) != STI_OK) {
        return 0;
    }
    return header.total_len;
}

/* Free a set whose batches have ended. The caller still has the set's reference to the
 * partition. */
static void set_free(struct broker_replicated_set *set)
{
    /* Appends are paused at once, so that no append of a new leader comes first. */
    if (set->raise_start != NULL &&
        !broker_log_try_pause_appends(set->part, set->raise_start, BROKER_PAUSE_TASK)) {
        free(set->raise_start);
        broker_partition_unref(set->part);
    }
    free(set);
}

static void replicated_done(struct broker_batch *batch, int status, const struct sti_err *err)
{
    struct broker_replicated_set *set =
        STI_CONTAINER_OF(batch, struct broker_replicated_batch, batch)->set;
    struct sti_replica_append *op = set->op;
    struct broker_partition *part = set->part;
    bool stored = status == STI_OK || status == STI_E_IDEMPOTENT_REPLAY;

    if (!stored && !atomic_exchange(&set->failed, true)) {
        set->err = *err;
        set->err.code = status; /* storage may leave `err` empty */
    }

    /* The last batch completes the operation for all. */
    if (atomic_fetch_sub(&set->pending, 1) > 1) {
        return;
    }

    pthread_mutex_lock(&part->mu);
    op->last_epoch = part->offsets.last_epoch;
    op->end_offset = broker_log_end(part);
    pthread_mutex_unlock(&part->mu);

    /* No CRC covers the offset and the epoch of a batch. If one is corrupted, the batch does not
     * continue the log. */
    struct sti_err reason = set->err;
    if (reason.code == STI_E_PRECONDITION) {
        part->broker->partitions->callbacks->received_corruption(part, op->end_offset);
    }

    set_free(set);
    op->done(op, reason.code, reason.code == STI_OK ? NULL : &reason);
    broker_partition_unref(part);
}

/* Initialize a batch from the bytes at the cursor, and check its CRC. Advances the cursor and
 * *free_slices. @return the result of sti_batch_check */
static int replicated_init(struct broker_replicated_batch *copy, struct cursor *c,
                           struct sti_slice **free_slices)
{
    struct sti_slice *slices = *free_slices;
    struct broker_batch *batch = &copy->batch;
    uint64_t len = batch_len(*c);
    size_t count = cursor_get_slices(c, len, /* ref */ false, slices + 1, SIZE_MAX);
    struct sti_err err;

    *free_slices += count + 1;
    int rc = sti_batch_check(slices + 1, count, STI_CHECK_CRC, len, &batch->header, &err);

    /* It waits for no acknowledgement: the watermark moves only after this follower reports it. */
    batch->done = replicated_done;
    batch->acks = STI_ACKS_NONE;
    batch->slices = slices;
    broker_batch_set_payload(batch, slices + 1, (uint32_t)count);
    batch->entry.base_offset = batch->header.base_offset;
    batch->entry.last_offset = sti_batch_last_offset(&batch->header);
    batch->entry.leader_epoch = batch->header.leader_epoch;
    return rc;
}

/* Count the batches, and the slices that they need. Returns false unless the bytes consist of one
 * or more whole batches. */
static bool count_batches(struct cursor c, uint32_t *count, size_t *slices)
{
    *count = 0;
    *slices = 0;

    while (c.left > 0) {
        uint64_t len = batch_len(c);
        if (len == 0 || len > c.left) {
            break;
        }

        *slices += cursor_count_slices(&c, len) + 1; /* slice 0 of a batch is reserved */
        (void)cursor_copy(&c, NULL, len);
        (*count)++;
    }
    return c.left == 0 && *count > 0;
}

int broker_replicated_set_parse(const struct sti_slice *from, uint32_t from_count,
                                struct broker_replicated_set **out)
{
    struct cursor c = cursor_of_slices(from, from_count);
    uint32_t count;
    size_t slice_count;

    *out = NULL;
    if (!count_batches(c, &count, &slice_count)) {
        return STI_E_CORRUPT_BATCH;
    }

    /* The peer chooses this size, so a failure must not end the node. */
    size_t batches_len = count * sizeof(struct broker_replicated_batch);
    struct broker_replicated_set *set =
        calloc(1, sizeof *set + batches_len + slice_count * sizeof(struct sti_slice));
    if (set == NULL) {
        return STI_E_NO_MEMORY;
    }

    struct sti_slice *slices = (struct sti_slice *)(void *)((char *)set->batches + batches_len);
    int rc = STI_OK;
    set->count = count;
    for (uint32_t i = 0; i < count && rc == STI_OK; i++) {
        set->batches[i].set = set;
        set->batches[i].batch.next = i + 1 < count ? &set->batches[i + 1].batch : NULL;
        rc = replicated_init(&set->batches[i], &c, &slices);
    }

    if (rc != STI_OK) {
        free(set);
        return rc;
    }

    *out = set;
    return STI_OK;
}

/* Return the offset of the first corrupted batch of a read from `offset` on. A read can span
 * segments, and the header of that batch may be wrong. So this is the end of the intact ones. */
static int64_t find_corrupt_batch(const struct sti_slice *from, uint32_t from_count, int64_t offset)
{
    struct cursor c = cursor_of_slices(from, from_count);
    struct sti_slice *slices = xcalloc(from_count + 1u, sizeof *slices);

    for (uint64_t len = batch_len(c); len > 0 && len <= c.left; len = batch_len(c)) {
        struct sti_batch_header header;
        size_t count = cursor_get_slices(&c, len, /* ref */ false, slices, from_count);
        if (sti_batch_check(slices, count, STI_CHECK_CRC, len, &header, NULL) != STI_OK) {
            break;
        }

        bool continues = header.base_offset <= offset && offset <= sti_batch_last_offset(&header);
        if (!continues) {
            break;
        }
        offset = sti_batch_last_offset(&header) + 1;
    }

    free(slices);
    return offset;
}

int broker_parse_from_leader(struct broker_partition *part, int64_t offset,
                             const struct sti_slice *slices, uint32_t count,
                             struct broker_replicated_set **out)
{
    int rc = broker_replicated_set_parse(slices, count, out);
    if (rc != STI_OK && rc != STI_E_NO_MEMORY) {
        part->broker->partitions->callbacks->received_corruption(
            part, find_corrupt_batch(slices, count, offset));
    }
    return rc;
}

/* True if the log is empty and starts in the middle of the given batch. This happens when a client
 * has deleted records on the leader up to the middle of a batch. */
static bool log_starts_within(const struct broker_partition *part, const struct broker_batch *first)
{
    int64_t end = broker_log_end(part);
    bool spans_end = first->entry.base_offset < end && end <= first->entry.last_offset;

    /* A batch without records is shortened instead: see broker_gap_shorten. */
    bool has_records = first->header.total_len > STI_BATCH_HEADER_LEN;
    return broker_local_start(part) == end && spans_end && has_records;
}

static int lower_start(struct broker_partition *part, struct broker_replicated_set *set);

static int replica_append(void *ctx, struct sti_replica_append *op)
{
    struct broker_partition *part = ctx;
    struct broker_replicated_set *set;
    struct sti_err err;

    int rc =
        broker_parse_from_leader(part, broker_log_end(part), op->slices, op->slice_count, &set);
    if (rc != STI_OK) {
        return rc;
    }

    set->op = op;
    set->part = part;
    atomic_init(&set->pending, set->count);
    bool small = sti_slices_len(op->slices, op->slice_count) <=
                 (uint64_t)part->broker->partitions->conf->inline_append_bytes_max;

    for (uint32_t i = 0; i < set->count; i++) {
        set->batches[i].batch.part = part;
        set->batches[i].batch.replicated_epoch = op->leader_epoch;

        /* An empty batch causes a write of the cleaner checkpoint, which would block. */
        if (set->batches[i].batch.header.record_count <= 0) {
            small = false;
        }
    }

    broker_partition_ref(part);
    if (log_starts_within(part, &set->batches[0].batch)) {
        rc = lower_start(part, set);
    } else {
        enum broker_append_mode mode = BROKER_APPEND_REPLICATED;
        if (small && !part->copying) { /* only the strand checks the room for a copy */
            mode |= BROKER_APPEND_INLINE;
        }
        rc = broker_log_append(part, &set->batches[0].batch, mode, &err);
    }

    if (rc != STI_OK) {
        broker_partition_unref(part);
        free(set);
    }
    return rc;
}

/* ---- truncation and reset -------------------------------------------------------------------- */

/* A change of a follower's log that must not overlap an append. */
struct exclusive_task {
    struct sti_task task;              /* must be first */
    struct broker_partition *part;     /* holds a reference */
    struct sti_replica_truncate *op;   /* for truncate_run */
    struct broker_replicated_set *set; /* for lower_start_run */
    int64_t start;                     /* for reset_run: the leader's log start offset */
    uint32_t generation; /* for reset_run: the generation in which `start` was received */
};

/* Copy a change, and run it on the strand with appends paused.
 * @return STI_OK, STI_E_UNAVAILABLE (the partition is closing) */
static int exclusive_post(const struct exclusive_task *from)
{
    struct exclusive_task *exclusive = xmalloc(sizeof *exclusive);
    *exclusive = *from;
    broker_partition_ref(from->part);

    if (broker_log_try_pause_appends(from->part, &exclusive->task, BROKER_PAUSE_TASK)) {
        return STI_OK;
    }

    broker_partition_unref(from->part);
    free(exclusive);
    return STI_E_UNAVAILABLE;
}

/* Find the offset at which the log must be truncated. Fails with STI_E_DATA_LOSS if that would
 * delete committed records without an accepted data loss.
 * @thread strand, with appends paused */
static int find_truncation_offset(struct broker_partition *part,
                                  const struct sti_replica_truncate *op, int64_t *end,
                                  struct sti_err *err)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    int32_t epoch;

    pthread_mutex_lock(&part->mu);
    int rc = broker_role_check_follower(part, op->leader_epoch, err);
    if (rc == STI_OK && part->log == NULL) {
        rc = not_open(part, err);
    }

    bool known = broker_epochs_known(part, op->diverging_epoch);
    pthread_mutex_unlock(&part->mu);

    if (rc == STI_OK && !known) {
        rc = broker_epochs_load(part, part->log, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    /* The logs can agree only up to where the epoch ends in the shorter one (KIP-279). */
    pthread_mutex_lock(&part->mu);
    *end = broker_epochs_end(part, op->diverging_epoch, &epoch);
    *end = MIN(*end, op->diverging_offset);
    *end = MAX(*end, op->log_start); /* deleted records cannot be compared, or lost */

    /* True if the cluster has accepted a data loss after the last batch of this log. */
    bool loss = part->role->loss_epoch > part->offsets.last_epoch;
    pthread_mutex_unlock(&part->mu);

    int64_t high = broker_high_watermark(part);
    if (*end < high && !loss) {
        return sti_err_set(err, STI_E_DATA_LOSS,
                           "%s-%d: the leader's log differs from this one from offset %lld on, but "
                           "records below %lld are acknowledged",
                           part->topic, part->index, (long long)*end, (long long)high);
    }

    return STI_OK;
}

/* True if a truncation at `end` keeps no record that both logs still have. `end` may then lie
 * inside a batch or below this log, and the records before it may differ from the leader's. */
static bool keeps_nothing(const struct broker_partition *part,
                          const struct sti_replica_truncate *op, int64_t end)
{
    int64_t start = broker_local_start(part);
    bool loss = part->role->loss_epoch > part->offsets.last_epoch;
    bool at_leader_start = end > 0 && end == op->log_start;
    bool all_lost = loss && start > 0 && end <= start;

    return at_leader_start || all_lost || (broker_has_remote(part) && end < start);
}

static void truncate_run(struct sti_task *task)
{
    struct exclusive_task *exclusive = STI_CONTAINER_OF(task, struct exclusive_task, task);
    struct sti_replica_truncate *op = exclusive->op;
    struct broker_partition *part = exclusive->part;
    struct sti_err err;
    struct broker_log_change change = {.reason = BROKER_CHANGE_LEADER};

    free(exclusive);
    int rc = find_truncation_offset(part, op, &change.valid_end, &err);
    if (rc == STI_OK) {
        bool restarts = keeps_nothing(part, op, change.valid_end);
        if (restarts) {
            change.kind = BROKER_RESET;
            change.offset = broker_remote_restart_offset(part, op->log_start);
        } else {
            change.kind = BROKER_TRUNCATE;
            change.offset = change.valid_end;
        }
        rc = broker_log_change(part, &change, &err);
    }

    broker_log_resume_appends(part, BROKER_PAUSE_TASK);
    op->done(op, rc, rc == STI_OK ? NULL : &err);
    broker_partition_unref(part);
}

static int replica_truncate(void *ctx, struct sti_replica_truncate *op)
{
    return exclusive_post(
        &(struct exclusive_task){.task.run = truncate_run, .part = ctx, .op = op});
}

/* Start an empty log at the leader's log start offset, because the leader has deleted the records
 * that this follower needs next. */
static void reset_run(struct sti_task *task)
{
    struct exclusive_task *exclusive = STI_CONTAINER_OF(task, struct exclusive_task, task);
    struct broker_partition *part = exclusive->part;
    struct sti_err err;

    /* The role and the log may have changed while this task waited. */
    pthread_mutex_lock(&part->mu);
    int64_t start = exclusive->start;
    int64_t end = broker_log_end(part);
    bool current = exclusive->generation == part->offsets.generation && !part->leads;
    bool needed = current && start > end && !broker_has_remote(part) && broker_can_change(part);
    pthread_mutex_unlock(&part->mu);

    free(exclusive);
    const struct broker_log_change change = {
        .kind = BROKER_RESET, .reason = BROKER_CHANGE_LEADER, .offset = start, .valid_end = end};

    int rc = STI_OK;
    if (needed) {
        rc = broker_log_change(part, &change, &err);
    }
    if (rc != STI_OK) { /* the leader's next response causes a retry */
        sti_log(part->broker->host, STI_LOG_ERROR, "log_not_renewed", err.msg,
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index));
    }

    broker_log_resume_appends(part, BROKER_PAUSE_TASK);
    if (rc == STI_OK && !needed) { /* an append may have reached the leader's start meanwhile */
        broker_retention_post(part);
    }
    broker_partition_unref(part);
}

/* Move the start forward again after lower_start_run. If the first batch was not appended, the log
 * is still empty and ends below the published offsets, so it is restarted at these. */
static void raise_start_run(struct sti_task *task)
{
    struct exclusive_task *exclusive = STI_CONTAINER_OF(task, struct exclusive_task, task);
    struct broker_partition *part = exclusive->part;
    int64_t end = broker_log_end(part);
    struct sti_err err;

    free(exclusive);
    if (part->log != NULL && part->append.next_offset < end) {
        /* If this fails too, the lower offsets are published, as after a restart of the node. */
        const struct broker_log_change change = {
            .kind = BROKER_RESET, .reason = BROKER_CHANGE_RAISE_START, .offset = end};
        (void)broker_log_change(part, &change, &err);
    }

    broker_log_resume_appends(part, BROKER_PAUSE_TASK);
    broker_retention_post(part);
    broker_partition_unref(part);
}

/* Restart the empty log at the base offset of the first batch, and append the batches. The lower
 * start is hidden from the replication plugin, which would otherwise fetch deleted records. The
 * task and its reference then pass to the set, for raise_start_run. */
static void lower_start_run(struct sti_task *task)
{
    struct exclusive_task *exclusive = STI_CONTAINER_OF(task, struct exclusive_task, task);
    struct broker_partition *part = exclusive->part;
    struct broker_replicated_set *set = exclusive->set;
    struct broker_batch *first = &set->batches[0].batch;
    struct sti_replica_append *op = set->op;
    struct sti_err err;
    int rc = STI_OK;

    sti_err_clear(&err);
    task->run = raise_start_run;
    set->raise_start = task;

    pthread_mutex_lock(&part->mu);
    bool needed = !part->leads && broker_can_change(part) && log_starts_within(part, first);
    pthread_mutex_unlock(&part->mu);

    if (needed) {
        const struct broker_log_change change = {.kind = BROKER_RESET,
                                                 .reason = BROKER_CHANGE_LOWER_START,
                                                 .offset = first->entry.base_offset};
        rc = broker_log_change(part, &change, &err);
    }

    /* This only queues the batches. They are written when appends resume. */
    if (rc == STI_OK) {
        rc = broker_log_append(part, first, BROKER_APPEND_REPLICATED, &err);
    }

    broker_log_resume_appends(part, BROKER_PAUSE_TASK);
    if (rc != STI_OK) {
        set_free(set);
        op->done(op, rc, &err);
        broker_partition_unref(part);
    }
}

static int lower_start(struct broker_partition *part, struct broker_replicated_set *set)
{
    return exclusive_post(
        &(struct exclusive_task){.task.run = lower_start_run, .part = part, .set = set});
}

/* ---- the interface --------------------------------------------------------------------------- */

static void set_log_start(void *ctx, uint32_t generation, int64_t offset)
{
    struct broker_partition *part = ctx;

    pthread_mutex_lock(&part->mu);
    bool current = generation == part->offsets.generation && !part->leads;
    bool behind = current && offset > broker_log_end(part);
    bool tiered = broker_has_remote(part);

    /* A tiered replica trims only below its remote snapshot, and checks again when it gets one. */
    int64_t start = MIN(offset, broker_high_watermark(part));
    if (tiered) {
        const Streamit__Internal__RemoteState *snapshot = broker_remote_snapshot(part);
        start = snapshot == NULL ? -1 : MIN(MIN(start, snapshot->end), broker_log_start(part));
    }
    bool trims = current && start > broker_local_start(part);

    if (current) {
        part->offsets.leader_start = MAX(part->offsets.leader_start, offset);
    }
    pthread_mutex_unlock(&part->mu);

    if (behind && tiered) {
        /* The new log starts when broker/tiering has fetched the remote snapshot. */
        part->broker->partitions->callbacks->remote_changed(part, /* attach */ false);
    } else if (behind) {
        /* This fails only if the partition is closing. */
        (void)exclusive_post(&(struct exclusive_task){
            .task.run = reset_run, .part = part, .start = offset, .generation = generation});
    } else if (trims) {
        broker_retention_post(part);
    }
}

static const struct sti_replication_ops ops = {
    .struct_size = sizeof(struct sti_replication_ops),
    .set_high_watermark = broker_set_high_watermark,
    .read = replica_read,
    .append = replica_append,
    .truncate = replica_truncate,
    .set_log_start = set_log_start,
    .change_isr = broker_isr_change,
    .digest = broker_replica_digest,
};

int broker_replication_open(struct broker_partition *part, struct sti_err *err)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    struct broker *broker = part->broker;
    struct sti_replication_role role = broker_replication_role(part);
    struct sti_replication_open args = {.struct_size = sizeof args,
                                        .partition = part->index,
                                        .topic = part->topic,
                                        .ops = &ops,
                                        .ctx = part,
                                        .role = &role,
                                        .owner = strand_client_key(&part->strand)};
    struct sti_replication_partition *repl = NULL;

    memcpy(args.topic_id, part->topic_id, sizeof args.topic_id);
    int rc =
        broker_replication(broker)->open(broker->partitions->replication.self, &args, &repl, err);

    pthread_mutex_lock(&part->mu);
    part->repl = repl;
    pthread_mutex_unlock(&part->mu);

    if (rc == STI_OK) {
        broker_replication_notify(part); /* a sync may have completed during the open */
    }
    return rc;
}

int broker_fetch_from_leader(struct broker_log *log,
                             const struct broker_partition_snapshot *snapshot,
                             struct sti_replica_part *op)
{
    const struct broker_partition *part = log->part;
    if (part->repl == NULL) {
        return STI_E_UNAVAILABLE;
    }

    return broker_replication(part->broker)
        ->fetch_part(part->repl, snapshot->leader, snapshot->leader_epoch, op);
}
