/* partitioner.c -- divides a row with `by_key` into one row for each partition of its records.
 *
 * The first pass finds the partition of each record, and the second one copies the records. A new
 * row is a complete ProducePartition, so it can be forwarded as it is.
 *
 * All new rows have the sequence of the old one. So a retry must be divided in exactly the same
 * way, or a partition would take other records for a repetition. Such a row names its partition
 * count.
 */
#include <stdlib.h>
#include <string.h>

#include "lib/base/murmur2.h"
#include "produce.h"

enum { PARTITION_RECORDS = 14, RECORD_KEY = 1, FIELDS_BYTES_MAX = 384 };

/* The records of a row that go to one partition. */
struct share {
    int32_t partition;
    uint32_t record_count;
    size_t bytes;
    uint8_t *body, *end; /* the new row, and the end of what is copied */
};

struct split {
    struct share *shares;
    uint32_t count, capacity;
    uint32_t *slots; /* a hash table by partition: the index of a share plus 1, or 0 */
    size_t mask;
    uint32_t *share_of; /* for each record */
};

static int no_memory(struct sti_err *err)
{
    (void)sti_err_set(err, STI_E_NO_MEMORY, "no memory to divide records by key");
    return STI_E_NO_MEMORY;
}

/* Read the next record of a row that rpc_produce_decode has accepted.
 * @param field  out: its whole field @return false at the end */
static bool next_record(struct cursor *row, struct cursor *field, struct cursor *record)
{
    uint32_t number = 0, type;
    for (*field = *row; rpc_read_key(row, &number, &type); *field = *row) {
        if (number == PARTITION_RECORDS && rpc_read_nested(row, record)) {
            *field = cursor_split(field, field->left - row->left);
            return true;
        }
        (void)rpc_skip_field(row, type);
    }
    return false;
}

/* Hash the key of a record. A malformed record is refused later, when it is encoded.
 * @return STI_OK, STI_E_NOT_FOUND (it has no key), STI_E_NO_MEMORY */
static int key_partition(struct net_arena *arena, struct cursor record, int32_t count, int32_t *out)
{
    struct cursor key = {.failed = true};
    uint32_t number, type;

    while (rpc_read_key(&record, &number, &type) &&
           (number == RECORD_KEY && type == RPC_WIRE_BYTES ? rpc_read_nested(&record, &key)
                                                           : rpc_skip_field(&record, type))) {
    }

    if (key.failed) {
        return STI_E_NOT_FOUND;
    }

    size_t len = (size_t)key.left;
    const uint8_t *data = (const uint8_t *)"";

    if (cursor_count_slices(&key, len) == 1) {
        data = cursor_get_bytes(&key, len);
    } else if (len > 0) {
        uint8_t *copy = net_arena_alloc_raw(arena, len);
        data = copy != NULL && cursor_copy(&key, copy, len) ? copy : NULL;
    }

    if (data == NULL) {
        return STI_E_NO_MEMORY;
    }

    *out = murmur2_partition(data, len, count);
    return STI_OK;
}

/* Choose the partition for the records without a key. A retry must get the same one on any node. */
static int32_t keyless_partition(struct rpc_api *api, const struct rpc_produce *produce,
                                 const struct rpc_produce_partition *partition, int32_t count)
{
    const struct sti_transaction *transaction = produce->call.transaction;
    uint8_t seed[16];

    if (transaction == NULL && !partition->has_producer) {
        return (int32_t)(atomic_fetch_add(&api->keyless_count, 1) % (uint32_t)count);
    }

    store_le64(seed,
               (uint64_t)(transaction != NULL ? transaction->producer_id : partition->producer_id));
    store_le32(seed + 8,
               (uint32_t)(transaction != NULL ? transaction->epoch : partition->producer_epoch));
    store_le32(seed + 12, (uint32_t)partition->sequence);
    return murmur2_partition(seed, sizeof seed, count);
}

/* Find or add the share of a partition. @return NULL if there is no room for it */
static struct share *share_get(struct split *split, int32_t partition)
{
    size_t at = (size_t)(uint32_t)partition * 2654435761u & split->mask;
    while (split->slots[at] != 0 && split->shares[split->slots[at] - 1].partition != partition) {
        at = (at + 1) & split->mask;
    }

    if (split->slots[at] == 0 && split->count < split->capacity) {
        split->shares[split->count].partition = partition;
        split->slots[at] = ++split->count;
    }
    return split->slots[at] == 0 ? NULL : &split->shares[split->slots[at] - 1];
}

static int split_init(struct split *split, struct net_arena *arena,
                      const struct rpc_produce_partition *partition, uint32_t capacity,
                      struct sti_err *err)
{
    uint64_t per_share = sizeof(struct share) + 4 * sizeof(uint32_t) + FIELDS_BYTES_MAX;
    int rc = net_arena_check(arena,
                             partition->body.left + partition->record_count * sizeof(uint32_t) +
                                 capacity * per_share,
                             err);
    if (rc != STI_OK) {
        return rc;
    }

    split->capacity = capacity;
    for (split->mask = 1; split->mask < 2 * (size_t)capacity; split->mask = split->mask * 2 + 1) {
    }

    split->shares = net_arena_alloc(arena, capacity + 1u, sizeof *split->shares);
    split->slots = net_arena_alloc(arena, split->mask + 1, sizeof *split->slots);
    split->share_of = net_arena_alloc(arena, partition->record_count, sizeof *split->share_of);
    return split->shares == NULL || split->slots == NULL || split->share_of == NULL ? no_memory(err)
                                                                                    : STI_OK;
}

/* Find the shares of a row, at most `room`. If the topic is unknown or has too few partitions, all
 * records get the partition -1, and so the broker's error. */
static int split_plan(struct split *split, struct rpc_call *rpc, struct net_arena *arena,
                      const struct rpc_produce *produce, const struct rpc_produce_partition *row,
                      uint32_t room, struct sti_err *err)
{
    struct sti_location at = {
        .kind = STI_LOCATE_PARTITION, .request = &rpc->request, .name = row->topic, .index = -1};
    struct cursor cur = row->body, field, record;

    memcpy(at.topic_id, row->data.topic_id, sizeof at.topic_id);
    (void)rpc_locate(rpc->api, &at);
    int32_t count = row->partition_count == 0 ? at.partition_count : row->partition_count;
    count = count > at.partition_count ? 0 : count;

    int32_t keyless = count == 0 ? -1 : keyless_partition(rpc->api, produce, row, count);
    int rc = split_init(split, arena, row,
                        MIN(MIN(row->record_count, (uint32_t)MAX(count, 1)), room), err);
    for (uint32_t i = 0; rc == STI_OK && next_record(&cur, &field, &record); i++) {
        int32_t partition = keyless;
        if (count > 0 && key_partition(arena, record, count, &partition) == STI_E_NO_MEMORY) {
            return no_memory(err);
        }

        struct share *share = share_get(split, partition);
        if (share == NULL) {
            (void)sti_err_set(
                err, STI_E_RESOURCE_EXHAUSTED,
                "ProducePartition.by_key: the records go to more than %lld partitions "
                "(partitions_per_call_max)",
                (long long)rpc->api->conf->partitions_per_call_max);
            return STI_E_RESOURCE_EXHAUSTED;
        }

        share->record_count++;
        share->bytes += (size_t)field.left;
        split->share_of[i] = (uint32_t)(share - split->shares);
    }

    return rc;
}

/* Write the fields of a new row, and leave room for its records. @return false without memory */
static bool share_begin(struct share *share, struct net_arena *arena,
                        const struct rpc_produce_partition *partition)
{
    static const uint8_t no_id[16];
    Streamit__V1__ProducePartition fields = STREAMIT__V1__PRODUCE_PARTITION__INIT;
    Streamit__V1__InitProducerResponse producer = STREAMIT__V1__INIT_PRODUCER_RESPONSE__INIT;

    fields.topic = (char *)partition->topic;
    fields.partition = share->partition;
    fields.topic_id.data = (uint8_t *)(uintptr_t)partition->data.topic_id;
    fields.topic_id.len =
        memcmp(partition->data.topic_id, no_id, sizeof no_id) == 0 ? 0 : sizeof no_id;
    fields.compression = (Streamit__V1__Compression)partition->codec;
    fields.sequence = partition->sequence;
    fields.sequence_gaps = true;
    producer.producer_id = partition->producer_id;
    producer.producer_epoch = partition->producer_epoch;
    fields.producer = partition->has_producer ? &producer : NULL;

    share->body = net_arena_alloc_raw(
        arena, streamit__v1__produce_partition__get_packed_size(&fields) + share->bytes);
    if (share->body != NULL) {
        share->end = share->body + streamit__v1__produce_partition__pack(&fields, share->body);
    }

    return share->body != NULL;
}

/* Copy the records of a row to its shares, and write a row for each.
 * @return false without memory */
static bool split_copy(const struct split *split, struct net_arena *arena,
                       const struct rpc_produce_partition *partition,
                       struct rpc_produce_partition *out)
{
    struct cursor cur = partition->body, field, record;

    for (uint32_t i = 0; i < split->count; i++) {
        if (!share_begin(&split->shares[i], arena, partition)) {
            return false;
        }
    }

    for (uint32_t i = 0; next_record(&cur, &field, &record); i++) {
        struct share *share = &split->shares[split->share_of[i]];
        size_t len = (size_t)field.left;
        (void)cursor_copy(&field, share->end, len);
        share->end += len;
    }

    for (uint32_t i = 0; i < split->count; i++) {
        const struct share *share = &split->shares[i];
        out[i] = *partition;
        out[i].data.partition = share->partition;
        out[i].data.flags |= STI_PRODUCE_GAPS;
        out[i].record_count = share->record_count;
        out[i].body = cursor_of_bytes(share->body, (size_t)(share->end - share->body));
    }

    return true;
}

static int by_topic_and_producer(const void *a, const void *b)
{
    const struct rpc_produce_partition *x = *(const struct rpc_produce_partition *const *)a;
    const struct rpc_produce_partition *y = *(const struct rpc_produce_partition *const *)b;
    int order = strcmp(x->topic, y->topic);

    order =
        order != 0 ? order : memcmp(x->data.topic_id, y->data.topic_id, sizeof x->data.topic_id);
    return order != 0 ? order
                      : (x->producer_id > y->producer_id) - (x->producer_id < y->producer_id);
}

/* Refuse the rows with a sequence whose retry could not be recognized. */
static int sequences_check(struct net_arena *arena, const struct rpc_produce *produce,
                           struct sti_err *err)
{
    const struct rpc_produce_partition **rows =
        (const struct rpc_produce_partition **)net_arena_alloc(arena, produce->call.row_count,
                                                               sizeof(void *));
    size_t count = 0;

    if (rows == NULL) {
        return no_memory(err);
    }

    for (const struct rpc_produce_partition *partition = produce->partitions;
         partition < produce->partitions + produce->call.row_count; partition++) {
        bool has_sequence = partition->has_producer || produce->call.transaction != NULL;
        if (partition->by_key && partition->partition_count < (has_sequence ? 1 : 0)) {
            return sti_err_set(
                err, STI_E_INVALID_ARGUMENT,
                "ProducePartition.partition_count: %d; `by_key` with `producer` or in a "
                "transaction needs the number of the topic's partitions",
                (int)partition->partition_count);
        }

        if (partition->by_key && has_sequence) {
            rows[count++] = partition;
        }
    }

    qsort((void *)rows, count, sizeof(void *), by_topic_and_producer);
    for (size_t i = 1; i < count; i++) {
        if (by_topic_and_producer((const void *)&rows[i - 1], (const void *)&rows[i]) == 0) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "ProducePartition.by_key: a producer has two rows for %.150s; put "
                               "its records into one",
                               rows[i]->topic);
        }
    }

    return STI_OK;
}

int rpc_produce_split(struct rpc_call *rpc, struct net_arena *arena, struct rpc_produce *produce,
                      struct sti_err *err)
{
    uint32_t before = produce->call.row_count, count = before;
    uint32_t max = (uint32_t)rpc->api->conf->partitions_per_call_max;
    struct split *splits = net_arena_alloc(arena, before, sizeof *splits);

    int rc = splits == NULL ? no_memory(err) : sequences_check(arena, produce, err);
    for (uint32_t i = 0; rc == STI_OK && i < before; i++) {
        if (produce->partitions[i].by_key) {
            rc = split_plan(&splits[i], rpc, arena, produce, &produce->partitions[i],
                            max - count + 1, err);
            count += splits[i].count - 1;
        }
    }

    if (rc != STI_OK) {
        return rc;
    }

    uint64_t row_bytes =
        sizeof(struct rpc_produce_partition) + FIELDS_BYTES_MAX + STI_PRODUCE_ROW_COST;
    if ((rc = net_arena_reserve(arena, produce->record_bytes + count * row_bytes, err)) != STI_OK) {
        return rc;
    }

    struct rpc_produce_partition *rows = net_arena_alloc(arena, count, sizeof *rows), *next = rows;
    produce->partition_pointers =
        (struct sti_produce_row **)net_arena_alloc(arena, count, sizeof(void *));
    if (rows == NULL || produce->partition_pointers == NULL) {
        return no_memory(err);
    }

    for (uint32_t i = 0; i < before; i++) {
        if (!produce->partitions[i].by_key) {
            *next++ = produce->partitions[i];
        } else if (split_copy(&splits[i], arena, &produce->partitions[i], next)) {
            next += splits[i].count;
        } else {
            return no_memory(err);
        }
    }

    for (uint32_t i = 0; i < count; i++) {
        rows[i].data.topic = rows[i].topic;
        produce->partition_pointers[i] = &rows[i].data;
    }

    produce->partitions = rows;
    produce->call.rows = produce->partition_pointers;
    produce->call.row_count = count;
    return STI_OK;
}
