/* recent.c -- keeps the newest batches of a partition for a second, so that the subscribers at its
 * end need no read of their own.
 *
 * A subscriber gets them only if it has the same leader epoch, so its log cannot have diverged from
 * this one. Whatever is not simple, such as an aborted transaction, is left to the leader.
 */
#include "broker/gateway/internal.h"
#include "lib/base/cursor.h"
#include "lib/base/xalloc.h"

enum {
    AGE_MAX_US = 1000000,
    PARTITION_BYTES_MAX = 2 * FORWARD_READ_BYTES,
    NODE_BYTES_MAX = 8 << 20 /* beyond it, subscribers read for themselves */
};

struct batch {
    struct list_node node;
    int64_t base_offset, end_offset;
    int32_t leader_epoch;
    uint64_t added_us;
    size_t len;
    uint8_t data[] __attribute__((counted_by(len)));
};

static struct batch *batch_of(struct list_node *node)
{
    return LIST_OBJECT(node, struct batch, node);
}

/* Drop the oldest batches until at most `bytes_max` are left, and none from before `since_us`. */
static void trim(struct gateway_recent *recent, struct broker_gateway *gateway, uint64_t bytes_max,
                 uint64_t since_us)
{
    LIST_FOR_EACH_SAFE (batch, &recent->batches, struct batch, node) {
        if (recent->bytes <= bytes_max && batch->added_us >= since_us) {
            return;
        }

        recent->bytes -= sizeof *batch + batch->len;
        atomic_fetch_sub(&gateway->recent_bytes, sizeof *batch + batch->len);
        list_remove(&batch->node);
        free(batch);
    }
}

/* Copy the next batch. Its subscribers verify the checksum. @return NULL if there is no whole one */
static struct batch *batch_copy(struct cursor *in, uint64_t now_us)
{
    uint8_t head[STI_BATCH_HEADER_LEN];
    struct sti_batch_header header;
    struct cursor ahead = *in;

    if (!cursor_copy(&ahead, head, sizeof head) ||
        sti_batch_header_decode(head, sizeof head, &header, NULL) != STI_OK ||
        header.total_len > MIN(in->left, (size_t)FORWARD_READ_BYTES)) {
        return NULL;
    }

    struct batch *batch = xmalloc(sizeof *batch + header.total_len);
    *batch = (struct batch){.base_offset = header.base_offset,
                            .end_offset = sti_batch_last_offset(&header) + 1,
                            .leader_epoch = header.leader_epoch,
                            .added_us = now_us,
                            .len = header.total_len};
    (void)cursor_copy(in, batch->data, batch->len);
    return batch;
}

void gateway_recent_add(struct gateway_recent *recent, const struct forward *forward,
                        uint64_t now_us)
{
    struct broker_gateway *gateway = forward->broker->gateway;
    struct cursor in = cursor_of_slices(forward->read.slices, forward->read.slice_count);
    bool is_usable = forward->operation == FORWARD_WAIT && forward->result.status == STI_OK &&
                     forward->read.aborted.len == 0 &&
                     atomic_load(&gateway->recent_bytes) < NODE_BYTES_MAX;
    struct batch *batch;

    pthread_mutex_lock(&recent->mu);
    while (is_usable && (batch = batch_copy(&in, now_us)) != NULL) {
        const struct batch *last = batch_of(list_last(&recent->batches));
        if (last != NULL &&
            (last->end_offset != batch->base_offset || last->leader_epoch != batch->leader_epoch)) {
            trim(recent, gateway, 0, 0);
        }

        list_push_back(&recent->batches, &batch->node);
        recent->bytes += sizeof *batch + batch->len;
        atomic_fetch_add(&gateway->recent_bytes, sizeof *batch + batch->len);
    }

    trim(recent, gateway, is_usable ? PARTITION_BYTES_MAX : 0, now_us - MIN(now_us, AGE_MAX_US));
    pthread_mutex_unlock(&recent->mu);
}

void gateway_recent_fini(struct gateway_recent *recent, struct broker_gateway *gateway)
{
    trim(recent, gateway, 0, 0);
    pthread_mutex_destroy(&recent->mu);
}

bool gateway_recent_read(struct gateway_recent *recent, struct forward *forward, uint64_t now_us)
{
    struct list *batches = &recent->batches;
    size_t len = 0;

    pthread_mutex_lock(&recent->mu);
    struct batch *batch = batch_of(list_last(batches));
    for (; batch != NULL; batch = batch_of(list_prev(batches, &batch->node))) {
        len += batch->len;
        if (batch->base_offset <= forward->offset) {
            break;
        }
    }

    bool is_found = batch != NULL && forward->offset < batch->end_offset &&
                    (forward->last_epoch < 0 || forward->last_epoch == batch->leader_epoch) &&
                    now_us <= batch->added_us + AGE_MAX_US;
    if (is_found) {
        uint8_t *at = forward->received = xmalloc(len);
        forward->read = (struct sti_fetch_row){.slice_count = 1, .diverging_offset = -1};
        forward->read.slices[0] = sti_slice_borrow(at, len);
        for (; batch != NULL; batch = batch_of(list_next(batches, &batch->node))) {
            at = mempcpy(at, batch->data, batch->len);
        }
    }
    pthread_mutex_unlock(&recent->mu);
    return is_found;
}
