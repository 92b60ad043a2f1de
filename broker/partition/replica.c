/* replica.c -- connects a partition with its replication plugin (replication.h).
 *
 * The plugin is told of the role, and of the ends of the log as they move. It reads for the
 * replicas of other nodes, and where this node follows, it appends what the leader has, cuts what
 * the leader has not, and moves the high watermark and the start of the log. Where this node leads,
 * it proposes who is in sync: isr.c.
 *
 * Whatever changes the log of a follower names the leader epoch or the generation that it belongs
 * to, and has no effect in another one. That is looked at again on the strand, where the role
 * cannot change meanwhile.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/catalog.h"
#include "broker/partition/internal.h"
#include "lib/base/cursor.h"

/* Copies may be so much longer than produce calls and still be appended on the thread of their
 * connection: several calls come in one message, and to receive it took that thread as long. */
enum { COPIED_HERE = 4 };

/* The replication plugin works on a partition only while that is open. */
static int not_open(const struct brk_partition *part, struct sti_err *err)
{
    return sti_err_set(err, STI_E_UNAVAILABLE, "%s-%d is not open", part->topic, part->index);
}

/* ---- read ---------------------------------------------------------------------------------- */

static void read_done(struct sti_storage_read *read, int status, const struct sti_err *err)
{
    struct sti_replica_read *op = STI_CONTAINER_OF(read, struct sti_replica_read, read);
    brk_partition_read_end(op->state);
    op->done(op, status, err);
}

/* Answer as much as is known without the records. @return STI_E_WOULD_BLOCK: the epochs of the log
 * have to be read first */
static int read_prepare(struct brk_partition *part, struct sti_replica_read *op)
{
    struct sti_err err;
    bool diverges = false;
    pthread_mutex_lock(&part->mu);
    int rc = brk_role_check_leader(part, op->leader_epoch, &err);
    op->high_watermark = atomic_load(&part->offsets.high_watermark);
    op->log_start = atomic_load(&part->offsets.log_start);
    op->diverging_offset = op->diverging_epoch = -1;
    if (rc == STI_OK && op->last_epoch >= 0 && !brk_epochs_known(part, op->last_epoch)) {
        rc = STI_E_WOULD_BLOCK;
    } else if (rc == STI_OK) {
        /* An epoch that this log lacks began behind a point that only the replica knows, also if
         * an older one goes on here beyond its end. */
        diverges = brk_epochs_diverge(part, op->read.offset, op->last_epoch, &op->diverging_offset,
                                      &op->diverging_epoch) ||
                   (op->diverging_offset >= 0 && op->diverging_epoch != op->last_epoch);
    }
    pthread_mutex_unlock(&part->mu);
    if (!diverges) {
        op->diverging_offset = op->diverging_epoch = -1;
    }
    return rc;
}

static int replica_read(void *ctx, struct sti_replica_read *op)
{
    struct brk_partition *part = ctx;
    struct sti_storage_partition *store = brk_partition_read_begin(part);
    struct sti_err err;
    if (store == NULL) {
        return STI_E_UNAVAILABLE;
    }
    int rc = read_prepare(part, op);
    if (rc == STI_E_WOULD_BLOCK && (op->read.flags & STI_READ_NO_WAIT) == 0 &&
        (rc = brk_epochs_load(part, store, &err)) == STI_OK) {
        rc = read_prepare(part, op);
    }
    op->state = part;
    op->read.struct_size = sizeof op->read;
    if (op->read.end_offset <= 0) {
        op->read.end_offset = INT64_MAX;
    }
    op->read.done = read_done;
    op->read.slice_count = 0;
    op->read.bytes = 0;
    if (rc == STI_OK && op->diverging_offset >= 0) {
        read_done(&op->read, STI_OK, NULL);
        return STI_OK;
    }
    if (rc == STI_OK) {
        rc = sti_storage_of(&part->storage)->read(store, &op->read);
    }
    if (rc != STI_OK) {
        brk_partition_read_end(part);
    }
    return rc;
}

/* ---- append -------------------------------------------------------------------------------- */

/* The length of the batch at a position, 0: there is none. */
static uint64_t batch_len(struct cursor c)
{
    uint8_t head[STI_BATCH_HEADER_LEN];
    struct sti_batch_header header;
    return cursor_copy(&c, head, sizeof head) &&
                   sti_batch_header_decode(head, sizeof head, &header, NULL) == STI_OK
               ? header.total_len
               : 0;
}

static void copy_done(struct brk_batch *item, int status, const struct sti_err *err)
{
    struct brk_copies *all = STI_CONTAINER_OF(item, struct brk_copy, item)->all;
    struct sti_replica_append *op = all->op;
    struct brk_partition *part = all->part;
    bool there = status == STI_OK || status == STI_E_IDEMPOTENT_REPLAY;
    if (!there && !atomic_exchange(&all->failed, true)) {
        all->err = *err;
        all->err.code = status; /* storage may give no sentence */
    }
    if (atomic_fetch_sub(&all->pending, 1) > 1) {
        return;
    }
    pthread_mutex_lock(&part->mu);
    op->last_epoch = part->epochs.last;
    op->end_offset = atomic_load(&part->offsets.written_end);
    pthread_mutex_unlock(&part->mu);
    struct sti_err why = all->err;
    bool widened = all->widened && why.code == STI_OK;
    free(all);
    op->done(op, why.code, why.code == STI_OK ? NULL : &why);
    if (widened) {
        brk_retention_post(part);
    }
    brk_partition_unref(part);
}

/* Make an item of the batch at a position.
 * @param room  for its slices; moves on behind them @return STI_OK, or what is wrong with the batch
 */
static int copy_init(struct brk_copy *copy, struct cursor *c, struct sti_slice **room)
{
    struct sti_slice *slices = *room;
    struct brk_batch *item = &copy->item;
    uint64_t len = batch_len(*c);
    size_t count = cursor_get_slices(c, len, false, slices + 1, SIZE_MAX);
    struct sti_err err;
    *room += count + 1;
    int rc = sti_batch_check(slices + 1, count, STI_CHECK_CRC, len, &item->header, &err);
    item->done = copy_done;
    item->acks = STI_ACKS_NONE;
    item->slices = slices;
    brk_batch_set_payload(item, slices + 1, (uint32_t)count);
    item->batch.base_offset = item->header.base_offset;
    item->batch.last_offset = sti_batch_last_offset(&item->header);
    item->batch.leader_epoch = item->header.leader_epoch;
    return rc;
}

/* Count batches, and the slices that they take. @return false: there is something else */
static bool copies_count(struct cursor c, uint32_t *count, size_t *slices)
{
    uint64_t len;
    *count = 0;
    *slices = 0;
    while (c.left > 0 && (len = batch_len(c)) > 0 && len <= c.left) {
        *slices += cursor_count_slices(&c, len) + 1; /* the first is kept free */
        (void)cursor_copy(&c, NULL, len);
        (*count)++;
    }
    return c.left == 0 && *count > 0;
}

int brk_copies_new(const struct sti_slice *from, uint32_t from_count, struct brk_copies **out)
{
    struct cursor c = cursor_of_slices(from, from_count);
    uint32_t count;
    size_t slice_count;
    *out = NULL;
    if (!copies_count(c, &count, &slice_count)) {
        return STI_E_CORRUPT_BATCH;
    }
    size_t rows_len = count * sizeof(struct brk_copy);
    struct brk_copies *all =
        calloc(1, sizeof *all + rows_len + slice_count * sizeof(struct sti_slice));
    if (all == NULL) {
        return STI_E_NO_MEMORY;
    }
    struct sti_slice *slices = (struct sti_slice *)(void *)((char *)all->rows + rows_len);
    int rc = STI_OK;
    all->count = count;
    for (uint32_t i = 0; i < count && rc == STI_OK; i++) {
        all->rows[i].all = all;
        all->rows[i].item.next = i + 1 < count ? &all->rows[i + 1].item : NULL;
        rc = copy_init(&all->rows[i], &c, &slices);
    }
    if (rc != STI_OK) {
        free(all);
        return rc;
    }
    *out = all;
    return STI_OK;
}

/* Does this log have nothing yet, and begin within the first of these batches? It does where a
 * client has deleted records up to the middle of a batch on the leader. */
static bool begins_within(const struct brk_partition *part, const struct brk_batch *first)
{
    int64_t end = atomic_load(&part->offsets.written_end);
    return atomic_load(&part->offsets.log_start) == end && first->batch.base_offset < end &&
           end <= first->batch.last_offset && first->header.total_len > STI_BATCH_HEADER_LEN;
}

static int widen(struct brk_partition *part, struct brk_copies *all);

static int replica_append(void *ctx, struct sti_replica_append *op)
{
    struct brk_partition *part = ctx;
    struct brk_copies *all;
    struct sti_err err;
    int rc = brk_copies_new(op->slices, op->slice_count, &all);
    if (rc != STI_OK) {
        return rc;
    }
    all->op = op;
    all->part = part;
    atomic_init(&all->pending, all->count);
    for (uint32_t i = 0; i < all->count; i++) {
        all->rows[i].item.part = part;
        all->rows[i].item.copied_epoch = op->leader_epoch;
    }
    bool here = sti_slices_len(op->slices, op->slice_count) <=
                COPIED_HERE * (uint64_t)part->broker->partitions->conf->inline_append_bytes_max;
    brk_partition_ref(part);
    if (begins_within(part, &all->rows[0].item)) {
        rc = widen(part, all);
    } else {
        rc = brk_log_append(part, &all->rows[0].item,
                            here ? BRK_APPEND_COPIES | BRK_APPEND_INLINE : BRK_APPEND_COPIES, &err);
    }
    if (rc != STI_OK) {
        brk_partition_unref(part);
        free(all);
    }
    return rc;
}

/* ---- truncate, begin a new log ------------------------------------------------------------- */

/* A change of a follower's log other than a plain append. */
struct cut {
    struct sti_task task;
    struct brk_partition *part;      /* with a reference */
    struct sti_replica_truncate *op; /* NULL: begin a new log at `start` */
    struct brk_copies *copies;       /* or where these do */
    int64_t start;                   /* of the leader's log, */
    uint32_t generation;             /* and when that was told */
};

/* Run a cut, which is copied, on the strand without an append under way.
 * @return STI_OK, STI_E_NO_MEMORY, STI_E_UNAVAILABLE */
static int cut_post(const struct cut *cut)
{
    struct cut *job = malloc(sizeof *job);
    if (job == NULL) {
        return STI_E_NO_MEMORY;
    }
    *job = *cut;
    brk_partition_ref(cut->part);
    if (brk_log_try_hold(cut->part, &job->task)) {
        return STI_OK;
    }
    brk_partition_unref(cut->part);
    free(job);
    return STI_E_UNAVAILABLE;
}

/* Where is the log to be cut? @thread strand, which holds the log */
static int truncate_where(struct brk_partition *part, const struct sti_replica_truncate *op,
                          int64_t *end, struct sti_err *err)
{
    int32_t epoch;
    pthread_mutex_lock(&part->mu);
    int rc = brk_role_check_follower(part, op->leader_epoch, err);
    if (rc == STI_OK && part->store == NULL) {
        rc = not_open(part, err);
    }
    bool known = brk_epochs_known(part, op->diverging_epoch);
    pthread_mutex_unlock(&part->mu);
    if (rc == STI_OK && !known) {
        rc = brk_epochs_load(part, part->store, err);
    }
    if (rc != STI_OK) {
        return rc;
    }
    pthread_mutex_lock(&part->mu);
    *end = brk_epochs_end(part, op->diverging_epoch, &epoch);
    *end = MIN(*end, op->diverging_offset);
    bool loss = part->role->loss_epoch > part->epochs.last; /* accepted after this log's end */
    pthread_mutex_unlock(&part->mu);
    int64_t high = atomic_load(&part->offsets.high_watermark);
    if (*end < high && !loss) {
        return sti_err_set(err, STI_E_DATA_LOSS,
                           "%s-%d: the leader's log differs from this one from offset %lld on, but "
                           "records below %lld are acknowledged",
                           part->topic, part->index, (long long)*end, (long long)high);
    }
    int64_t written = atomic_load(&part->offsets.written_end);
    if (loss && *end < written) {
        sti_log(part->broker->host, STI_LOG_WARN | STI_LOG_EVERY, "records_discarded",
                "a leader was elected that lacks these records, so this replica deletes them",
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_INT("offset", *end), STI_F_INT("end_offset", written));
    }
    return STI_OK;
}

/* The log ends elsewhere now: a new generation begins. What is below its start was acknowledged. */
static void ends_change(struct brk_partition *part)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    sti_storage_of(&part->storage)->state(part->store, &state);
    pthread_mutex_lock(&part->mu);
    part->offsets.generation++;
    part->append.next_offset = state.written_end;
    part->fetch.mark = 0;
    atomic_store(&part->offsets.written_end, state.written_end);
    atomic_store(&part->offsets.synced_end, state.synced_end);
    int64_t high = atomic_load(&part->offsets.high_watermark);
    high = MAX(high, state.log_start);
    atomic_store(&part->offsets.high_watermark, MIN(high, state.written_end));
    atomic_store(&part->offsets.log_start, state.log_start);
    brk_epochs_changed(part, state.last_epoch);
    pthread_mutex_unlock(&part->mu);
    brk_producers_forget(part);
    brk_replication_notify(part);
}

static int keep_start(void *arg, const struct sti_batch_header *header)
{
    *(int64_t *)arg = header->base_offset;
    return 0;
}

/* Records below the high watermark go. Compaction may have put one batch in the place of several
 * there: the log is cut where a batch begins. @thread strand, which holds the log */
static int truncate_below(struct brk_partition *part, int64_t *end, struct sti_err *err)
{
    int64_t start = *end;
    int rc = sti_storage_of(&part->storage)
                 ->headers(part->store, *end, *end + 1, keep_start, &start, err);
    *end = MIN(start, *end);
    return rc == STI_OK || rc == STI_E_DATA_LOSS ? brk_compacted_truncate(part, *end, err) : rc;
}

static void truncate_run(struct sti_task *task)
{
    struct cut *job = STI_CONTAINER_OF(task, struct cut, task);
    struct sti_replica_truncate *op = job->op;
    struct brk_partition *part = job->part;
    struct sti_err err;
    int64_t end;
    free(job);
    int rc = truncate_where(part, op, &end, &err);
    if (rc == STI_OK && end < atomic_load(&part->offsets.high_watermark)) {
        rc = truncate_below(part, &end, &err);
    }
    if (rc == STI_OK) {
        rc = sti_storage_of(&part->storage)->truncate(part->store, end, &err);
    }
    if (rc == STI_OK) {
        ends_change(part);
    }
    brk_log_release(part);
    op->done(op, rc, rc == STI_OK ? NULL : &err);
    brk_partition_unref(part);
}

static int replica_truncate(void *ctx, struct sti_replica_truncate *op)
{
    return cut_post(&(struct cut){.task.run = truncate_run, .part = ctx, .op = op});
}

/* The leader no longer has what would follow in this log: begin a new one where the leader's does.
 */
static void renew_run(struct sti_task *task)
{
    struct cut *job = STI_CONTAINER_OF(task, struct cut, task);
    struct brk_partition *part = job->part;
    struct sti_err err;
    pthread_mutex_lock(&part->mu);
    int64_t start = job->start, end = atomic_load(&part->offsets.written_end);
    bool wanted = job->generation == part->offsets.generation && !part->leads && start > end &&
                  part->store != NULL && !part->health.poisoned;
    pthread_mutex_unlock(&part->mu);
    free(job);
    int rc = wanted ? sti_storage_of(&part->storage)->reset(part->store, start, &err) : STI_OK;
    if (rc != STI_OK) { /* the leader's next answer tries again */
        sti_log(part->broker->host, STI_LOG_ERROR, "log_not_renewed", err.msg,
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index));
    } else if (wanted) {
        ends_change(part);
        sti_log(part->broker->host, STI_LOG_INFO, "log_renewed",
                "the leader has deleted the records that this replica needs next: the replica "
                "starts with an empty log at the leader's first record",
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_INT("log_end", end), STI_F_INT("log_start", start));
    }
    brk_log_release(part);
    if (rc == STI_OK && !wanted) { /* an append that ended meanwhile has reached the start */
        brk_retention_post(part);
    }
    brk_partition_unref(part);
}

/* Begin the log where the first batch does, and append. Only storage hears of that start:
 * copy_done has it moved to the leader's again. The replication plugin would ask for records that
 * the leader has deleted. */
static void widen_run(struct sti_task *task)
{
    struct cut *job = STI_CONTAINER_OF(task, struct cut, task);
    struct brk_partition *part = job->part;
    struct brk_copies *all = job->copies;
    struct brk_batch *first = &all->rows[0].item;
    struct sti_replica_append *op = all->op;
    struct sti_err err;
    int rc = STI_OK;
    sti_err_clear(&err);
    free(job);
    pthread_mutex_lock(&part->mu);
    bool wanted =
        !part->leads && part->store != NULL && !part->health.poisoned && begins_within(part, first);
    pthread_mutex_unlock(&part->mu);
    if (wanted) {
        const struct sti_storage *vt = sti_storage_of(&part->storage);
        struct sti_storage_state state = {.struct_size = sizeof state};
        rc = vt->reset(part->store, first->batch.base_offset, &err);
        vt->state(part->store, &state);
        pthread_mutex_lock(&part->mu);
        part->append.next_offset = state.written_end;
        pthread_mutex_unlock(&part->mu);
        brk_producers_opened(part, &state);
        all->widened = rc == STI_OK;
    }
    if (rc == STI_OK) {
        rc = brk_log_append(part, first, BRK_APPEND_COPIES, &err);
    }
    brk_log_release(part);
    if (rc != STI_OK) {
        free(all);
        op->done(op, rc, &err);
        brk_partition_unref(part);
    }
    brk_partition_unref(part);
}

static int widen(struct brk_partition *part, struct brk_copies *all)
{
    return cut_post(&(struct cut){.task.run = widen_run, .part = part, .copies = all});
}

/* ---- ends and role ------------------------------------------------------------------------- */

static void set_log_start(void *ctx, uint32_t generation, int64_t offset)
{
    struct brk_partition *part = ctx;
    pthread_mutex_lock(&part->mu);
    bool current = generation == part->offsets.generation && !part->leads;
    int64_t high = atomic_load(&part->offsets.high_watermark), start = MIN(offset, high);
    bool behind = current && offset > atomic_load(&part->offsets.written_end);
    bool trims = current && start > atomic_load(&part->offsets.log_start);
    if (current) {
        part->offsets.leader_start = MAX(part->offsets.leader_start, offset);
    }
    pthread_mutex_unlock(&part->mu);
    if (behind) {
        /* Without memory the leader's next answer tries again. */
        (void)cut_post(&(struct cut){
            .task.run = renew_run, .part = part, .start = offset, .generation = generation});
    } else if (trims) {
        brk_retention_post(part);
    }
}

static const struct sti_replication_ops ops = {
    .struct_size = sizeof(struct sti_replication_ops),
    .set_high_watermark = brk_high_watermark,
    .read = replica_read,
    .append = replica_append,
    .truncate = replica_truncate,
    .set_log_start = set_log_start,
    .change_isr = brk_isr_change,
    .digest = brk_digest,
};

int brk_replication_open(struct brk_partition *part, struct sti_err *err)
{
    struct broker *broker = part->broker;
    struct sti_replication_role role = brk_replication_role(part);
    struct sti_replication_open args = {.struct_size = sizeof args,
                                        .partition = part->index,
                                        .topic = part->topic,
                                        .ops = &ops,
                                        .ctx = part,
                                        .role = &role};
    struct sti_replication_partition *repl = NULL;
    memcpy(args.topic_id, part->topic_id, sizeof args.topic_id);
    int rc = brk_replication(broker)->open(broker->partitions->replication.self, &args, &repl, err);
    pthread_mutex_lock(&part->mu);
    part->repl = repl;
    pthread_mutex_unlock(&part->mu);
    if (rc == STI_OK) {
        brk_replication_notify(part); /* what was synced meanwhile */
    }
    return rc;
}
