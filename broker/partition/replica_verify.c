/* replica_verify.c -- replicas are compared with their leaders, so that a difference is found while
 * there are copies to go by.
 *
 * Below the high watermark the logs of all replicas are the same, for ever. So a follower computes
 * a checksum over the headers of some batches, asks its leader for the checksum of the same
 * offsets, and goes on behind them. A header has the checksum of its batch; that the batch agrees
 * with it is what the scrub of storage looks at. Segments do not matter: replicas may have
 * different ones. Compacted topics are left out: each replica compacts its log by itself, and a new
 * one copies what others have left.
 *
 * A difference between two intact logs says that something has gone wrong which should be
 * impossible, and not which of the two is right. It is told, and nothing is changed.
 *
 * One ticker goes over all partitions that follow, then pauses for compare_interval_ms. One piece
 * at a time is compared. After it the ticker pauses nine times as long as it took, on both sides,
 * so that a slow disk is left alone for most of the time.
 */
#include <stdlib.h>

#include "broker/partition/internal.h"

enum {
    PIECE_BATCHES = 1024,
    BEGIN_US = 60000000, /* after a start, replicas have other work for a while */
    PAUSE_MIN_US = 10000,
    PAUSE_SHARE = 9, /* the pause, measured in the time that a piece has taken */
    RETRY_US = 1000000,
    TRIES_MAX = 10 /* then the next round has to do */
};

/* ---- the checksum -------------------------------------------------------------------------- */

struct digest {
    uint32_t crc;
    uint32_t left;   /* batches still to come */
    int64_t end, to; /* behind the last batch, and where it has to end at the latest */
    uint64_t bytes;
};

static int digest_add(void *arg, const struct sti_batch_header *header)
{
    struct digest *digest = arg;
    const struct {
        int64_t first, last;
        int32_t epoch;
        uint32_t crc;
    } row = {header->base_offset, sti_batch_last_offset(header), header->leader_epoch, header->crc};
    if (digest->left == 0 || row.last >= digest->to) {
        return 1;
    }
    digest->crc = sti_crc32c(digest->crc, &row, sizeof row);
    digest->end = row.last + 1;
    digest->bytes += header->total_len;
    digest->left--;
    return 0;
}

static int digest_make(const struct brk_partition *part, struct sti_storage_partition *store,
                       int64_t offset, struct digest *digest)
{
    struct sti_err err;
    digest->end = offset;
    int rc = sti_storage_of(&part->storage)
                 ->headers(store, offset, digest->to, digest_add, digest, &err);
    return rc == 1 ? STI_OK : rc;
}

/* The first offset from which on this log is the same as others. What is below it was dropped, or
 * compacted before the topic got another cleanup.policy. */
static int64_t first_offset(struct brk_partition *part, struct sti_storage_partition *store)
{
    brk_compacted_load(part, store);
    pthread_mutex_lock(&part->mu);
    int64_t start = atomic_load(&part->offsets.log_start),
            changed = part->compaction.progress.changed_end;
    pthread_mutex_unlock(&part->mu);
    return MAX(start, changed);
}

int brk_digest(void *ctx, int32_t leader_epoch, struct sti_replica_part *op)
{
    struct brk_partition *part = ctx;
    struct digest digest = {.left = UINT32_MAX, .to = op->end_offset};
    struct sti_err err;
    struct sti_storage_partition *store = brk_partition_read_begin(part);
    if (store == NULL) {
        return STI_E_UNAVAILABLE;
    }
    pthread_mutex_lock(&part->mu);
    int rc = brk_role_check_leader(part, leader_epoch, &err);
    pthread_mutex_unlock(&part->mu);
    op->log_start = first_offset(part, store);
    if (rc == STI_OK && (op->offset < op->log_start ||
                         op->end_offset > atomic_load(&part->offsets.high_watermark))) {
        rc = STI_E_OFFSET_OUT_OF_RANGE;
    }
    if (rc == STI_OK) {
        rc = digest_make(part, store, op->offset, &digest);
    }
    op->digest = digest.crc;
    brk_partition_read_end(part);
    return rc;
}

/* ---- a round ------------------------------------------------------------------------------- */

static void report(struct broker *broker, uint64_t different)
{
    broker->host->health(broker->host->ctx, "replicas_different",
                         different == 0 ? STI_HEALTH_OK : STI_HEALTH_DEGRADED,
                         "replicas on this node differ from their leaders: see the node's log");
}

static void part_end(struct brk_verify *c)
{
    brk_partition_unref(c->part);
    c->part = NULL;
}

/* Go on with the next partition. @return false: the round has seen all */
static bool part_next(struct broker *broker, struct brk_verify *c)
{
    if (c->topics == NULL) {
        c->topic_count = brk_table_all(broker, &c->topics);
        c->topic = 0;
        c->next = 0;
        c->different = 0;
    }
    while (c->part == NULL && c->topic < c->topic_count) {
        c->part = brk_partition_next(c->topics[c->topic], &c->next);
        if (c->part == NULL) {
            brk_topic_unref(c->topics[c->topic++]);
            c->next = 0;
        }
    }
    c->offset = 0;
    c->tries = 0;
    c->again = false;
    return c->part != NULL;
}

static void round_end(struct brk_verify *c)
{
    while (c->topic < c->topic_count) {
        brk_topic_unref(c->topics[c->topic++]);
    }
    free(c->topics);
    c->topics = NULL;
    c->topic_count = c->topic = 0;
}

/* The leader has answered, or has not. @return how long to pause, without an answer */
static void piece_ended(struct broker *broker, struct brk_verify *c, int status)
{
    const struct sti_replica_part *ask = &c->ask;
    bool equal = status == STI_OK && ask->digest == c->digest;
    if (status == STI_E_OFFSET_OUT_OF_RANGE && ask->log_start > c->offset) {
        c->offset = ask->log_start;                  /* retention goes ahead on the leader */
    } else if (equal || status == STI_E_DATA_LOSS) { /* which the leader knows of */
        c->offset = ask->end_offset;
        c->tries = 0;
    } else if (status != STI_OK) {
        c->tries++;
    } else if (c->again) {
        sti_log(broker->host, STI_LOG_ERROR, "replica_differs",
                "this replica differs from its leader although all checksums are correct: compare "
                "the segments of all replicas",
                STI_F_STR("topic", c->part->topic), STI_F_INT("partition", c->part->index),
                STI_F_INT("from_offset", ask->offset), STI_F_INT("to_offset", ask->end_offset));
        sti_metric_add(broker->metrics.replica_differences, 1);
        report(broker, ++c->different);
        c->offset = ask->end_offset;
    }
    c->again = status == STI_OK && !equal && !c->again;
}

static void piece_done(struct sti_replica_part *op, int status, const struct sti_err *err)
{
    struct brk_partition *part = op->user;
    struct broker *broker = part->broker;
    struct brk_verify *c = &broker->partitions->compare;
    uint64_t now_us = sti_now_us(broker->host);
    uint64_t pause_us = (now_us - c->began_us) * PAUSE_SHARE;
    (void)err;
    piece_ended(broker, c, status);
    pause_us = MAX(pause_us, PAUSE_MIN_US);
    brk_ticker_schedule(&c->ticker, now_us + (c->tries > 0 ? RETRY_US : pause_us));
    brk_partition_read_end(part); /* the broker may be gone after it */
    brk_partition_unref(part);
}

/* Ask the leader about the next piece.
 * @return STI_OK: piece_done follows; STI_E_END: there is none; STI_E_UNAVAILABLE: not now */
static int piece_begin(struct broker *broker, struct brk_verify *c)
{
    struct brk_partition *part = c->part;
    struct sti_storage_partition *store = brk_partition_read_begin(part);
    if (store == NULL) {
        return STI_E_END;
    }
    pthread_mutex_lock(&part->mu);
    int32_t leader = part->role->leader, epoch = part->role->leader_epoch;
    bool follows = part->state == BRK_PART_ONLINE && !part->leads && part->electable &&
                   part->repl != NULL && !atomic_load(&part->config.keyed);
    int64_t high = atomic_load(&part->offsets.high_watermark),
            end = atomic_load(&part->offsets.written_end);
    struct digest digest = {.left = PIECE_BATCHES, .to = MIN(high, end)};
    pthread_mutex_unlock(&part->mu);
    int64_t first = first_offset(part, store);
    c->offset = MAX(c->offset, first);
    int rc = STI_E_END;
    if (follows && leader >= 0 && c->offset < digest.to &&
        digest_make(part, store, c->offset, &digest) == STI_OK && digest.end > c->offset) {
        c->digest = digest.crc;
        c->ask = (struct sti_replica_part){.struct_size = sizeof c->ask,
                                           .flags = STI_PART_DIGEST,
                                           .offset = c->offset,
                                           .end_offset = digest.end,
                                           .done = piece_done,
                                           .user = part};
        brk_partition_ref(part);
        rc = brk_replication(broker)->fetch_part(part->repl, leader, epoch, &c->ask);
        if (rc == STI_OK) {
            sti_metric_add(broker->metrics.compared_bytes, digest.bytes);
            return rc;
        }
        brk_partition_unref(part);
    }
    brk_partition_read_end(part);
    return rc;
}

uint64_t brk_verify_run(void *ctx)
{
    struct broker *broker = ctx;
    struct brk_verify *c = &broker->partitions->compare;
    while (c->part != NULL || part_next(broker, c)) {
        c->began_us = sti_now_us(broker->host);
        int rc = c->tries < TRIES_MAX ? piece_begin(broker, c) : STI_E_END;
        if (rc == STI_OK) {
            return BRK_NEVER;
        }
        if (rc != STI_E_END) {
            c->tries++;
            return c->began_us + RETRY_US;
        }
        part_end(c);
    }
    round_end(c);
    report(broker, c->different);
    return sti_now_us(broker->host) +
           (uint64_t)broker->partitions->conf->compare_interval_ms * 1000u;
}

void brk_verify_start(struct broker *broker)
{
    uint64_t pause_us = (uint64_t)broker->partitions->conf->compare_interval_ms * 1000u;
    if (pause_us > 0 && broker->clustered && STI_IFACE_HAS(brk_replication(broker), fetch_part)) {
        brk_ticker_schedule(&broker->partitions->compare.ticker,
                            sti_now_us(broker->host) + MIN(pause_us, BEGIN_US));
    }
}

void brk_verify_stop(struct broker *broker)
{
    brk_ticker_stop(&broker->partitions->compare.ticker);
}

void brk_verify_fini(struct brk_verify *compare)
{
    if (compare->part != NULL) {
        part_end(compare);
    }
    round_end(compare);
    brk_ticker_fini(&compare->ticker);
}
