/* broker.c -- the operations that the scripted broker offers to the plugin, and their checks.
 *
 * The main rule is that every in-sync replica has the records below any high watermark. A call may
 * have been computed before the plugin got its last role, so the checks use only facts that stay
 * true once they hold. Operations take turns in completing before and after they return.
 */
#include "replication_suite.h"

#include <inttypes.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/cursor.h"
#include "streamit/minmax.h"
#include "streamit/record_batch.h"

enum { PAUSE_US = 2000 };

_Atomic long replication_references;

/* Take the lock for an operation. */
static struct replication_replica *enter(void *ctx, const char *operation)
{
    struct replication_replica *r = ctx;
    pthread_mutex_lock(&replication_mu);
    CONFORM_EXPECT(r->open, "%s was called after close had returned", operation);
    return r;
}

static bool takes_turn(void)
{
    static _Atomic unsigned calls;
    return atomic_fetch_add(&calls, 1) % 3 == 0;
}

/* Run an operation on the strand, and release the lock.
 * @param changes_log  the operation waits while the replica is stalled */
static int submit(struct replication_replica *r,
                  void (*run)(struct replication_replica *r, void *op), void *op, bool changes_log)
{
    const struct sti_host *host = replication_nodes[r->node].host;
    struct replication_job *job = replication_job_new(r, run, op), **last = &r->held;
    bool waits = changes_log && r->stalled;
    while (waits && *last != NULL) {
        last = &(*last)->next;
    }

    if (waits) {
        *last = job;
    }
    pthread_mutex_unlock(&replication_mu);

    if (!waits && !(takes_turn() && host->strand_try_run(host->ctx, &r->strand, &job->task))) {
        host->strand_post(host->ctx, &r->strand, &job->task);
    }
    return STI_OK;
}

/* The `err` for a `done`. */
static const struct sti_err *reason(int status, struct sti_err *err)
{
    return sti_err_set(err, status, "an error of the script") == STI_OK ? NULL : err;
}

/* Check the epoch and the role that an operation needs, and apply the failures of the case. */
static int admit(struct replication_replica *r, int32_t leader_epoch, bool as_leader)
{
    bool leads = r->view.leader == r->node;
    if (!r->open) {
        return STI_E_UNAVAILABLE;
    }
    if (leader_epoch != r->view.leader_epoch) {
        return leader_epoch < r->view.leader_epoch ? STI_E_STALE_EPOCH : STI_E_UNKNOWN_EPOCH;
    }
    if (leads != as_leader) {
        return as_leader ? STI_E_NOT_LEADER : STI_E_STALE_EPOCH;
    }

    if (r->failures > 0) {
        r->failures--;
        return STI_E_IO;
    }
    return STI_OK;
}

/* ---- logs ----------------------------------------------------------------------------------- */

int32_t replication_last_epoch(const struct replication_replica *r)
{
    return r->end > r->start ? r->log[r->end / REPLICATION_RECORDS - 1]->epoch : -1;
}

/* Find the largest epoch of a log that is not above `epoch`. @return its end */
static int64_t epoch_end(const struct replication_replica *r, int32_t epoch, int32_t *found)
{
    int64_t count = r->end / REPLICATION_RECORDS;
    while (count > 0 && r->log[count - 1]->epoch > epoch) {
        count--;
    }

    *found = count > 0 ? r->log[count - 1]->epoch : -1;
    return count * REPLICATION_RECORDS;
}

/* True if a replica has the records that `log` has below `end`. */
static bool has(const struct replication_replica *r, const struct replication_batch *const *log,
                int64_t end, bool synced)
{
    int64_t last = (end - 1) / REPLICATION_RECORDS;
    return end <= 0 || ((synced ? r->synced : r->end) >= end && r->log[last] == log[last]);
}

/* Count the replicas that have the records of `of` below `end`. */
static int32_t copies(const struct replication_replica *of, int64_t end, bool synced)
{
    int32_t count = 0;
    for (int32_t node = 1; node <= of->part->replica_count; node++) {
        count += has(&of->part->replicas[node], of->log, end, synced) ? 1 : 0;
    }
    return count;
}

uint32_t replication_digest(const struct replication_replica *r, int64_t offset, int64_t end)
{
    uint32_t digest = 0;
    for (int64_t i = offset / REPLICATION_RECORDS; i * REPLICATION_RECORDS < end; i++) {
        digest = sti_crc32c(digest, &r->log[i]->crc, sizeof r->log[i]->crc);
    }
    return digest;
}

const struct replication_batch *replication_batch_take(const struct replication_partition *part,
                                                       struct cursor *bytes)
{
    uint8_t head[STI_BATCH_HEADER_LEN];
    struct cursor peek = *bytes;
    const struct replication_batch *batch = part->batches;

    CONFORM_EXPECT(cursor_copy(&peek, head, sizeof head), "the records end inside a batch");
    while (batch != NULL && memcmp(batch->data, head, sizeof head) != 0) {
        batch = batch->next;
    }

    CONFORM_EXPECT(batch != NULL, "no leader has written a batch with this header");
    uint8_t *copy = malloc(batch->len);
    CONFORM_CHECK(copy != NULL);
    CONFORM_EXPECT(cursor_copy(bytes, copy, batch->len), "the records end inside a batch");
    CONFORM_EXPECT(memcmp(copy, batch->data, batch->len) == 0,
                   "the batch at %" PRId64 " has other bytes than on the leader", batch->offset);

    free(copy);
    return batch;
}

/* ---- the high watermark and the log start --------------------------------------------------- */

/* Check that the records of a replica below `end` are safe, and make them visible. */
static void commit(struct replication_replica *r, int64_t end)
{
    struct replication_partition *part = r->part;
    if (end <= r->watermark) {
        return;
    }

    CONFORM_EXPECT(end <= r->end, "the high watermark %" PRId64 " is beyond the log, at %" PRId64,
                   end, r->end);
    CONFORM_EXPECT(end % REPLICATION_RECORDS == 0,
                   "the high watermark %" PRId64 " is inside a batch", end);

    for (int32_t node = 1; node <= part->replica_count; node++) {
        const struct replication_replica *member = &part->replicas[node];
        CONFORM_EXPECT(
            (part->state.isr & REPLICATION_BIT(node)) == 0 ||
                has(member, r->log, end, r->view.durable),
            "node %d sets the high watermark %" PRId64 ", but the in-sync replica on node %d "
            "%s records below it",
            r->node, end, node, has(member, r->log, end, false) ? "has not synced" : "lacks");
    }

    CONFORM_EXPECT(
        copies(r, end, r->view.durable) >= r->view.min_insync,
        "fewer than min.insync.replicas have the records below the high watermark %" PRId64, end);

    for (; part->committed_end < end; part->committed_end += REPLICATION_RECORDS) {
        int64_t index = part->committed_end / REPLICATION_RECORDS;
        part->committed[index] = r->log[index];
    }

    r->watermark = end;
    if (r->leader_start > r->start) {
        replication_post(replication_job_new(r, replication_tell_role, NULL));
    }
}

static void lead_to(struct replication_replica *r, int64_t offset, int32_t replicas, int32_t synced)
{
    CONFORM_EXPECT(r->reported || MAX(offset, r->watermark) >= r->inherited,
                   "the first high watermark of a new leader is %" PRId64
                   ", but consumers may have seen %" PRId64,
                   MAX(offset, r->watermark), r->inherited);

    if (offset > r->watermark) {
        commit(r, offset);
        CONFORM_EXPECT(replicas <= copies(r, offset, false) && synced <= copies(r, offset, true),
                       "the high watermark %" PRId64
                       " comes with %d replicas and %d synced ones, but "
                       "there are %d and %d",
                       offset, replicas, synced, copies(r, offset, false), copies(r, offset, true));

        r->copies = replicas;
        r->synced_copies = synced;
    }
}

static void set_high_watermark(void *ctx, uint32_t generation, int64_t offset, int32_t replicas,
                               int32_t synced)
{
    struct replication_replica *r = enter(ctx, "set_high_watermark");
    if (generation == r->generation && r->view.leader == r->node) {
        lead_to(r, offset, replicas, synced);
        r->reported = true;
    } else if (generation == r->generation && !r->forgets) {
        r->leader_watermark = MAX(r->leader_watermark, offset);
        commit(r, MIN(r->leader_watermark, r->end));
        r->reported = true;
    }
    pthread_mutex_unlock(&replication_mu);
}

/* Start a new log at the leader's start, if this one ends before it. */
static void reset_run(struct replication_replica *r, void *unused)
{
    pthread_mutex_lock(&replication_mu);
    if (r->leader_start > r->end && r->view.leader != r->node) {
        r->start = r->end = r->synced = r->watermark = r->leader_start;
        memcpy(r->log, r->part->committed, sizeof r->log);
        r->generation++;
    }
    pthread_mutex_unlock(&replication_mu);
    replication_tell_role(r, unused);
}

static void set_log_start(void *ctx, uint32_t generation, int64_t offset)
{
    struct replication_replica *r = enter(ctx, "set_log_start");
    if (generation == r->generation && r->view.leader != r->node && offset > r->start) {
        CONFORM_EXPECT(offset <= r->part->deleted_end,
                       "set_log_start passes %" PRId64
                       ", but no leader has deleted records up to there",
                       offset);
        r->leader_start = MAX(r->leader_start, offset);
        replication_post(replication_job_new(r, reset_run, NULL));
    }
    pthread_mutex_unlock(&replication_mu);
}

/* ---- reads ---------------------------------------------------------------------------------- */

static void slice_ref(struct sti_slice_owner *owner)
{
    (void)owner;
    CONFORM_EXPECT(atomic_fetch_add(&replication_references, 1) > 0,
                   "a released slice got a new reference");
}

static void slice_unref(struct sti_slice_owner *owner)
{
    (void)owner;
    CONFORM_EXPECT(atomic_fetch_sub(&replication_references, 1) > 0,
                   "a slice was released too often");
}

/* Put each batch into a slice of its own. */
static void fill_slices(const struct replication_replica *r, struct sti_storage_read *read)
{
    static struct sti_slice_owner owner = {.ref = slice_ref, .unref = slice_unref};
    int64_t end = read->end_offset <= 0 ? r->end : MIN(read->end_offset, r->end);
    for (int64_t i = read->offset / REPLICATION_RECORDS;
         i * REPLICATION_RECORDS < end && read->slice_count < read->slice_max; i++) {
        const struct replication_batch *batch = r->log[i];
        if (read->bytes > 0 && read->bytes + batch->len > read->max_bytes) {
            break;
        }

        (void)atomic_fetch_add(&replication_references, 1);
        read->slices[read->slice_count] = sti_slice_borrow(batch->data, batch->len);
        read->slices[read->slice_count++].owner = &owner;
        read->bytes += batch->len;
        read->next_offset = batch->offset + REPLICATION_RECORDS;
        read->last_epoch = batch->epoch;
    }
}

static void read_run(struct replication_replica *r, void *arg)
{
    struct sti_replica_read *op = arg;
    struct sti_err err;
    int32_t epoch = -1;

    pthread_mutex_lock(&replication_mu);
    int status = admit(r, op->leader_epoch, true);
    int64_t end = op->last_epoch < 0 ? r->end : epoch_end(r, op->last_epoch, &epoch);
    bool diverges = status == STI_OK && (op->read->offset > end || epoch != op->last_epoch);
    op->diverging_offset = diverges ? end : -1;
    op->diverging_epoch = diverges ? epoch : -1;
    op->high_watermark = r->watermark;
    op->log_start = r->start;
    op->read->next_offset = op->read->offset;
    op->read->last_epoch = -1;

    if (status == STI_OK && !diverges && op->read->offset < r->start) {
        status = STI_E_OFFSET_OUT_OF_RANGE;
    } else if (status == STI_OK && !diverges) {
        fill_slices(r, op->read);
    }
    pthread_mutex_unlock(&replication_mu);
    op->done(op, status, reason(status, &err));
}

static int replica_read(void *ctx, struct sti_replica_read *op)
{
    struct replication_replica *r = enter(ctx, "read");

    CONFORM_CHECK(op->done != NULL && op->read->slices != NULL && op->read->slice_max >= 1);
    op->read->slice_count = 0;
    op->read->bytes = 0;

    if ((op->flags & STI_REPLICA_MAY_WAIT) != 0 && r->pauses > 0) {
        r->pauses--;
        op->wait_us = PAUSE_US;
        pthread_mutex_unlock(&replication_mu);
        return STI_E_THROTTLED;
    }

    if ((op->read->flags & STI_READ_NO_WAIT) == 0) {
        return submit(r, read_run, op, false);
    }
    pthread_mutex_unlock(&replication_mu);

    if (takes_turn()) {
        return STI_E_WOULD_BLOCK;
    }

    read_run(r, op);
    return STI_OK;
}

static int replica_digest(void *ctx, int32_t leader_epoch, struct sti_replica_part *op)
{
    struct replication_replica *r = enter(ctx, "digest");
    int status = admit(r, leader_epoch, true);

    op->log_start = r->start;
    if (status == STI_OK && (op->offset < r->start || op->end_offset > r->watermark)) {
        status = STI_E_OFFSET_OUT_OF_RANGE;
    } else if (status == STI_OK) {
        op->digest = replication_digest(r, op->offset, op->end_offset);
    }
    pthread_mutex_unlock(&replication_mu);
    return status;
}

/* ---- appends and truncations ---------------------------------------------------------------- */

static int append_batches(struct replication_replica *r, struct cursor bytes)
{
    while (bytes.left > 0) {
        const struct replication_batch *batch = replication_batch_take(r->part, &bytes);
        const struct replication_replica *leader = &r->part->replicas[r->view.leader];

        if (batch->offset > r->end) {
            return STI_E_PRECONDITION;
        }

        if (batch->offset == r->end) {
            CONFORM_EXPECT(leader->view.leader_epoch != r->view.leader_epoch ||
                               has(r, leader->log, r->end, false),
                           "node %d appends at %" PRId64
                           " to a log that diverges from the leader's",
                           r->node, r->end);
            r->log[r->end / REPLICATION_RECORDS] = batch;
            r->end += REPLICATION_RECORDS;
        }
    }

    return STI_OK;
}

static void append_run(struct replication_replica *r, void *arg)
{
    struct sti_replica_append *op = arg;
    struct sti_err err;

    pthread_mutex_lock(&replication_mu);
    int status = admit(r, op->leader_epoch, false);
    if (status == STI_OK) {
        status = append_batches(r, cursor_of_slices(op->slices, op->slice_count));
        r->synced = r->holds_syncs ? r->synced : r->end;
        commit(r, MIN(r->leader_watermark, r->end));
    }

    op->last_epoch = replication_last_epoch(r);
    op->end_offset = r->end;
    int64_t synced = r->synced;
    pthread_mutex_unlock(&replication_mu);

    if (r->handle != NULL) {
        replication_vt()->progress(r->handle, r->generation, op->end_offset, synced);
    }
    op->done(op, status, reason(status, &err));
}

static int replica_append(void *ctx, struct sti_replica_append *op)
{
    CONFORM_CHECK(op->done != NULL && op->slice_count > 0);
    return submit(enter(ctx, "append"), append_run, op, true);
}

static void truncate_run(struct replication_replica *r, void *arg)
{
    struct sti_replica_truncate *op = arg;
    struct sti_err err;
    int32_t epoch;

    pthread_mutex_lock(&replication_mu);
    int status = admit(r, op->leader_epoch, false);
    if (status == STI_OK) {
        int64_t end = MIN(epoch_end(r, op->diverging_epoch, &epoch), op->diverging_offset);
        bool is_in_sync = (r->part->state.isr & REPLICATION_BIT(r->node)) != 0;
        CONFORM_EXPECT(end >= (is_in_sync ? r->part->committed_end : r->watermark),
                       "the truncation of node %d at %" PRId64 " drops committed records", r->node,
                       end);

        r->end = end;
        r->synced = MIN(r->synced, end);
        r->leader_watermark = 0;
        r->generation++;
    }
    pthread_mutex_unlock(&replication_mu);

    if (status == STI_OK) {
        replication_tell_role(r, NULL);
    }
    op->done(op, status, reason(status, &err));
}

static int replica_truncate(void *ctx, struct sti_replica_truncate *op)
{
    CONFORM_CHECK(op->done != NULL && op->diverging_offset >= 0);
    return submit(enter(ctx, "truncate"), truncate_run, op, true);
}

/* ---- changes of the ISR --------------------------------------------------------------------- */

/* The members of a proposal, which must be well-formed. */
static unsigned members_of(const struct replication_replica *r, const struct sti_isr_change *op)
{
    unsigned isr = 0;
    for (uint32_t i = 0; i < op->isr_count; i++) {
        int32_t node = op->isr[i];
        CONFORM_EXPECT(node >= 1 && node <= r->part->replica_count &&
                           (isr & REPLICATION_BIT(node)) == 0,
                       "change_isr names node %d twice, or it has no replica", node);
        isr |= REPLICATION_BIT(node);
    }

    CONFORM_EXPECT((isr & REPLICATION_BIT(r->node)) != 0, "change_isr leaves out the leader");
    CONFORM_EXPECT(op->incarnations != NULL, "change_isr has no incarnations");
    return isr;
}

/* Decide on a proposal, as the controller does. */
static int decide(const struct replication_replica *r, const struct sti_isr_change *op)
{
    struct replication_partition *part = r->part;
    unsigned isr = members_of(r, op);

    if (op->partition_epoch != part->state.partition_epoch) {
        return STI_E_STALE_EPOCH;
    }

    CONFORM_EXPECT(part->state.leader == r->node, "change_isr comes from a follower");
    for (uint32_t i = 0; i < op->isr_count; i++) {
        const struct replication_replica *member = &part->replicas[op->isr[i]];
        const struct sti_host *host = replication_nodes[member->node].host;
        if (host == NULL || host->node->incarnation != op->incarnations[i]) {
            return STI_E_PRECONDITION;
        }

        CONFORM_EXPECT(
            has(member, part->committed, part->committed_end, part->state.durable),
            "node %d is proposed for the ISR, but lacks records below the high watermark "
            "%" PRId64,
            member->node, part->committed_end);
        CONFORM_EXPECT(member->start >= part->confirmed_start,
                       "node %d is proposed for the ISR, but its log starts at %" PRId64
                       ", below the result of replicated_start",
                       member->node, member->start);
    }

    bool removes = (part->state.isr & ~isr) != 0;
    part->removals += removes ? 1 : 0;

    if (part->grows_only && removes) {
        return STI_E_PRECONDITION;
    }

    if (part->refusal == STI_OK) {
        part->state.isr = isr;
        replication_publish(part);
    }
    return part->refusal;
}

static void change_run(struct replication_replica *r, void *arg)
{
    struct sti_isr_change *op = arg;
    struct sti_err err;
    int status;
    REPLICATION_LOCKED(status = r->open ? decide(r, op) : STI_E_UNAVAILABLE);
    op->done(op, status, reason(status, &err));
}

static int change_isr(void *ctx, struct sti_isr_change *op)
{
    CONFORM_CHECK(op->done != NULL);
    return submit(enter(ctx, "change_isr"), change_run, op, false);
}

const struct sti_replication_ops replication_ops = {.struct_size = sizeof replication_ops,
                                                    .set_high_watermark = set_high_watermark,
                                                    .read = replica_read,
                                                    .append = replica_append,
                                                    .truncate = replica_truncate,
                                                    .set_log_start = set_log_start,
                                                    .change_isr = change_isr,
                                                    .digest = replica_digest};
