/* follower_read_buffer.c -- serves a follower's read from batches that wait for their
 * acknowledgement.
 *
 * Such a batch is still in the buffer that received it. Sending it from there costs less than
 * mapping it and sending it from the file (decisions/replication.md#speed). The slices of the read
 * share that buffer, so this works only if the transport has named its owner. All other reads go to
 * storage.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/partition/internal.h"

enum {
    FORWARD_BYTES_MIN = 64 << 10, /* smaller batches are cheaper as one range of the file */
    FORWARD_BATCHES_MAX = 16,     /* in one read */
    VISITED_MAX = 64              /* entries of the queue */
};

/* The first bytes of each batch, with its offset and epoch. The received bytes lack those. */
struct heads {
    struct sti_shared shared; /* first */
    uint8_t bytes[FORWARD_BATCHES_MAX][STI_BATCH_PATCH_LEN];
};

static void heads_free(struct sti_shared *shared)
{
    free(shared);
}

static bool is_forwardable(const struct sti_append_batch *entry)
{
    return entry->len >= FORWARD_BYTES_MIN && entry->slice_count == 1 &&
           entry->slices[0].owner != NULL;
}

/* Find the waiting batches that can serve a read. A much shorter result than that of storage would
 * cost the follower a round trip, so it does not count.
 * @return their number @locks part->mu held */
static uint32_t find_batches(const struct broker_partition *part, const struct sti_replica_read *op,
                             const struct sti_append_batch *out[FORWARD_BATCHES_MAX])
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct sti_storage_read *read = op->read;
    const struct broker_batch *batch = part->acks.queue.head;

    /* Each batch takes two slices: its patched head, and the received bytes. */
    uint32_t count_max = MIN(read->slice_max / 2, (uint32_t)FORWARD_BATCHES_MAX);
    uint32_t count = 0;
    int64_t next = read->offset;
    uint64_t bytes = 0;

    for (int i = 0; batch != NULL && i < VISITED_MAX; batch = batch->next, i++) {
        const struct sti_append_batch *entry = &batch->entry;
        if (batch->duplicate || entry->base_offset != next) {
            continue;
        }

        bool is_full = count == count_max || next >= read->end_offset ||
                       (count > 0 && bytes + entry->len > read->max_bytes);
        if (is_full || !is_forwardable(entry) || entry->leader_epoch != op->leader_epoch) {
            break;
        }

        out[count++] = entry;
        bytes += entry->len;
        next = entry->last_offset + 1;
    }

    bool enough = bytes >= read->max_bytes / 2 || next == broker_log_end(part);
    return enough && read->offset >= op->log_start ? count : 0;
}

bool broker_follower_read_buffered(struct broker_partition *part, struct sti_replica_read *op)
{
    const struct sti_append_batch *entries[FORWARD_BATCHES_MAX];
    struct sti_storage_read *read = op->read;

    pthread_mutex_lock(&part->mu);
    uint32_t count = find_batches(part, op, entries);
    if (count == 0) {
        pthread_mutex_unlock(&part->mu);
        return false;
    }

    /* After the unlock, a batch can be acknowledged and freed. So copy its head and take a
     * reference to its bytes now. */
    struct heads *heads = xmalloc(sizeof *heads);
    sti_shared_init(&heads->shared, heads_free);
    for (uint32_t i = 0; i < count; i++) {
        memcpy(heads->bytes[i], entries[i]->head, STI_BATCH_PATCH_LEN);
        read->slices[read->slice_count++] =
            sti_shared_slice(&heads->shared, heads->bytes[i], STI_BATCH_PATCH_LEN);
        read->slices[read->slice_count++] = entries[i]->slices[0];
        sti_slice_ref(&entries[i]->slices[0]);
        read->bytes += entries[i]->len;
        read->next_offset = entries[i]->last_offset + 1;
    }
    pthread_mutex_unlock(&part->mu);

    read->last_epoch = op->leader_epoch;
    sti_shared_unref(&heads->shared);
    return true;
}
