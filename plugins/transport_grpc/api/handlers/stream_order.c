/* stream_order.c -- a hash table of the partitions of one produce stream. */
#include "stream_order.h"

#include <stdlib.h>
#include <string.h>

#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"

enum { ENTRY_EXTRA_BYTES = 32 /* for malloc and the buckets */ };

struct rpc_order {
    struct sti_produce_order order; /* first: sti_produce_row.order points here */
    int32_t epoch, sequence;        /* the numbers that the next batch will get */
    uint64_t began;                 /* id of the request that started the epoch */
    uint64_t failed;                /* id of the epoch's first failed request; 0: none */
    struct hash_node node;
    uint32_t in_flight; /* batches in progress */
    int32_t partition;
    uint8_t topic_id[16]; /* zero when there is a name */
    char topic[];
};

static size_t entry_bytes(const struct rpc_order *order)
{
    return sizeof *order + strlen(order->topic) + ENTRY_EXTRA_BYTES;
}

static uint64_t partition_hash(const struct sti_produce_row *part)
{
    uint32_t partition = (uint32_t)part->partition;

    /* The client chooses the names, so a keyed hash keeps it from causing collisions. */
    if (part->topic[0] != '\0') {
        return siphash_slot(partition, part->topic, strlen(part->topic));
    }
    return siphash_slot(partition, part->topic_id, sizeof part->topic_id);
}

static bool matches(const struct rpc_order *order, const struct sti_produce_row *part,
                    uint64_t hash)
{
    if (order->node.hash != hash || order->partition != part->partition) {
        return false;
    }
    if (strcmp(order->topic, part->topic) != 0) {
        return false;
    }

    bool has_name = part->topic[0] != '\0';
    return has_name || memcmp(order->topic_id, part->topic_id, sizeof part->topic_id) == 0;
}

/* Remove the entries that have no batches in progress and no failure after `answered`, the last
 * response that the client has read. */
static void remove_idle(struct rpc_order_table *table, uint64_t answered)
{
    HASH_FOR_EACH (order, &table->entries, struct rpc_order, node) {
        if (order->in_flight == 0 && order->failed <= answered) {
            hash_table_remove(&table->entries, &order->node);
            table->bytes -= entry_bytes(order);
            free(order);
        }
    }
}

static struct rpc_order *find(const struct rpc_order_table *table,
                              const struct sti_produce_row *part, uint64_t hash)
{
    HASH_FOR_BUCKET (order, &table->entries, hash, struct rpc_order, node) {
        if (matches(order, part, hash)) {
            return order;
        }
    }
    return NULL;
}

static struct rpc_order *add(struct rpc_order_table *table, const struct sti_produce_row *part,
                             uint64_t hash)
{
    size_t len = strlen(part->topic);
    struct rpc_order *order = xcalloc(1, sizeof *order + len + 1);
    if (!hash_table_add(&table->entries, &order->node, hash)) {
        xalloc_fail();
    }

    order->partition = part->partition;
    memcpy(order->topic, part->topic, len + 1);

    if (len == 0) {
        memcpy(order->topic_id, part->topic_id, sizeof order->topic_id);
    }

    table->bytes += entry_bytes(order);
    return order;
}

static void number(struct rpc_order *order, const struct rpc_produce *produce,
                   struct sti_produce_row *part)
{
    /* After a failure, the broker refuses the rest of the epoch. Once the client has read that
     * failure, what it sends is in order again, and begins a new epoch. */
    if (order->failed != 0 && order->failed <= produce->answered) {
        order->epoch++;
        order->sequence = 0;
        order->began = produce->id;
        order->failed = 0;
    }

    order->in_flight++;
    part->order = &order->order;
    part->order_epoch = order->epoch;
    part->order_sequence = order->sequence;
    part->base_offset = -1; /* until the broker says otherwise */

    /* As with Kafka's sequences, 0 follows 2^31 - 1. */
    order->sequence = (int32_t)(((uint32_t)order->sequence + 1) & INT32_MAX);
}

int rpc_order_table_take(struct rpc_order_table *table, struct rpc_produce *produce,
                         size_t count_max, struct sti_err *err)
{
    for (uint32_t i = 0; i < produce->call.row_count; i++) {
        struct sti_produce_row *part = &produce->partitions[i].data;
        uint64_t hash = partition_hash(part);

        struct rpc_order *order = find(table, part, hash);
        if (order == NULL) {
            /* Idle entries stay for the next request, until the table would grow or is full. */
            if (table->entries.count >= table->entries.bucket_count ||
                table->entries.count >= count_max) {
                remove_idle(table, produce->answered);
            }

            if (table->entries.count >= count_max) {
                rpc_order_table_drop(produce);
                return sti_err_set(
                    err, STI_E_RESOURCE_EXHAUSTED,
                    "ProduceStreamRequest.partitions: more than %zu partitions of the "
                    "stream have requests in flight or unread failures",
                    count_max);
            }
            order = add(table, part, hash);
        }

        number(order, produce, part);
    }

    return STI_OK;
}

void rpc_order_table_drop(struct rpc_produce *produce)
{
    for (uint32_t i = 0; i < produce->call.row_count; i++) {
        struct sti_produce_row *part = &produce->partitions[i].data;
        struct rpc_order *order = (struct rpc_order *)(void *)part->order;
        if (order == NULL) {
            continue;
        }

        /* Requests complete in any order, so keep the lowest id. A failure of an older epoch does
         * not stop the current one. */
        bool failed_in_epoch = part->base_offset < 0 && produce->id >= order->began;
        if (failed_in_epoch && (order->failed == 0 || produce->id < order->failed)) {
            order->failed = produce->id;
        }

        order->in_flight--;
        part->order = NULL;
    }
}

void rpc_order_table_fini(struct rpc_order_table *table)
{
    HASH_FOR_EACH (order, &table->entries, struct rpc_order, node) {
        free(order);
    }
    hash_table_fini(&table->entries);
    table->bytes = 0;
}
