/* stream_order.c -- a hash table of the partitions of one produce stream. */
#include "stream_order.h"

#include <stdlib.h>
#include <string.h>

#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"

enum { ENTRY_EXTRA_BYTES = 32 /* for malloc and the buckets */ };

struct rpc_order {
    struct sti_produce_order order; /* must be the first member: row->order points here */
    int32_t epoch, sequence;        /* the numbers that the next row will get */
    uint64_t began;                 /* id of the request that started the epoch */
    uint64_t failed;                /* id of the epoch's first failed request; 0: none */
    struct hash_node node;
    uint32_t rows; /* rows in progress */
    int32_t partition;
    uint8_t topic_id[16]; /* zero when there is a name */
    char topic[];
};

static size_t entry_bytes(const struct rpc_order *order)
{
    return sizeof *order + strlen(order->topic) + ENTRY_EXTRA_BYTES;
}

static uint64_t row_hash(const struct sti_produce_row *row)
{
    uint32_t partition = (uint32_t)row->partition;
    return row->topic[0] != '\0' ? siphash_slot(partition, row->topic, strlen(row->topic))
                                 : siphash_slot(partition, row->topic_id, sizeof row->topic_id);
}

static bool matches(const struct rpc_order *order, const struct sti_produce_row *row, uint64_t hash)
{
    return order->node.hash == hash && order->partition == row->partition &&
           strcmp(order->topic, row->topic) == 0 &&
           (row->topic[0] != '\0' ||
            memcmp(order->topic_id, row->topic_id, sizeof row->topic_id) == 0);
}

/* Remove the entries that have no rows in progress and no failure after `answered`, the last
 * response that the client has read. */
static void sweep(struct rpc_order_table *table, uint64_t answered)
{
    HASH_FOR_EACH (order, &table->entries, struct rpc_order, node) {
        if (order->rows == 0 && order->failed <= answered) {
            hash_table_remove(&table->entries, &order->node);
            table->bytes -= entry_bytes(order);
            free(order);
        }
    }
}

static struct rpc_order *find(const struct rpc_order_table *table,
                              const struct sti_produce_row *row, uint64_t hash)
{
    HASH_FOR_BUCKET (order, &table->entries, hash, struct rpc_order, node) {
        if (matches(order, row, hash)) {
            return order;
        }
    }
    return NULL;
}

static struct rpc_order *add(struct rpc_order_table *table, const struct sti_produce_row *row,
                             uint64_t hash)
{
    size_t len = strlen(row->topic);
    struct rpc_order *order = xcalloc(1, sizeof *order + len + 1);
    if (!hash_table_add(&table->entries, &order->node, hash)) {
        xalloc_fail();
    }

    order->partition = row->partition;
    memcpy(order->topic, row->topic, len + 1);

    if (len == 0) {
        memcpy(order->topic_id, row->topic_id, sizeof order->topic_id);
    }

    table->bytes += entry_bytes(order);
    return order;
}

static void number(struct rpc_order *order, const struct rpc_produce *produce,
                   struct sti_produce_row *row)
{
    if (order->failed != 0 && order->failed <= produce->answered) {
        order->epoch++;
        order->sequence = 0;
        order->began = produce->id;
        order->failed = 0;
    }

    order->rows++;
    row->order = &order->order;
    row->order_epoch = order->epoch;
    row->order_sequence = order->sequence;
    row->base_offset = -1; /* until the broker says otherwise */
    order->sequence = (int32_t)(((uint32_t)order->sequence + 1) & INT32_MAX);
}

int rpc_order_table_take(struct rpc_order_table *table, struct rpc_produce *produce,
                         size_t count_max, struct sti_err *err)
{
    int rc = STI_OK;
    for (uint32_t i = 0; rc == STI_OK && i < produce->call.row_count; i++) {
        struct sti_produce_row *row = &produce->partitions[i].data;
        uint64_t hash = row_hash(row);

        struct rpc_order *order = find(table, row, hash);
        if (order == NULL && (table->entries.count >= table->entries.bucket_count ||
                              table->entries.count >= count_max)) {
            sweep(table, produce->answered); /* before the table grows */
        }

        if (order == NULL && table->entries.count >= count_max) {
            rc = sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                             "ProduceStreamRequest.partitions: more than %zu partitions of the "
                             "stream have requests in flight or unread failures",
                             count_max);
        } else if (order == NULL) {
            order = add(table, row, hash);
        }

        if (rc == STI_OK) {
            number(order, produce, row);
        }
    }

    if (rc != STI_OK) {
        rpc_order_table_drop(produce);
    }
    return rc;
}

void rpc_order_table_drop(struct rpc_produce *produce)
{
    for (uint32_t i = 0; i < produce->call.row_count; i++) {
        struct sti_produce_row *row = &produce->partitions[i].data;
        struct rpc_order *order = (struct rpc_order *)(void *)row->order;
        if (order == NULL) {
            continue;
        }
        if (row->base_offset < 0 && produce->id >= order->began &&
            (order->failed == 0 || produce->id < order->failed)) {
            order->failed = produce->id;
        }

        order->rows--;
        row->order = NULL;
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
