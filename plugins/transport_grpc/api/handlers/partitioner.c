/* partitioner.c -- divides a request's entry with `by_key` into one entry for each partition.
 *
 * The first pass finds the partition of each record, and the second one copies the records. A new
 * entry is a complete ProducePartition, so it can be forwarded as it is.
 *
 * All new entries have the sequence of the old one. So a retry must be divided in exactly the same
 * way, or a partition would mistake other records for duplicates. That is why an entry with a
 * sequence names its partition count.
 */
#include <stdlib.h>
#include <string.h>

#include "lib/base/murmur2.h"
#include "produce.h"

enum { PARTITION_RECORDS = 14, RECORD_KEY = 1, FIELDS_BYTES_MAX = 384 };

/* The records of an entry that go to one partition. */
struct bucket {
    int32_t partition;
    uint32_t record_count;
    size_t bytes;
    uint8_t *body, *end; /* the new entry, and the end of what is copied */
};

struct split {
    struct bucket *buckets;
    uint32_t count, capacity;
    uint32_t *slots; /* a hash table by partition: the index of a bucket plus 1, or 0 */
    size_t mask;
    uint32_t *bucket_of; /* for each record */
};

static int no_memory(struct sti_err *err)
{
    (void)sti_err_set(err, STI_E_NO_MEMORY, "no memory to divide records by key");
    return STI_E_NO_MEMORY;
}

/* Read the next record of an entry that rpc_produce_decode has accepted.
 * @param field  out: its whole field @return false at the end */
static bool next_record(struct cursor *entry, struct cursor *field, struct cursor *record)
{
    uint32_t number = 0;
    uint32_t type;
    for (*field = *entry; rpc_read_key(entry, &number, &type); *field = *entry) {
        if (number == PARTITION_RECORDS && rpc_read_nested(entry, record)) {
            *field = cursor_split(field, field->left - entry->left);
            return true;
        }
        (void)rpc_skip_field(entry, type);
    }
    return false;
}

/* Hash the key of a record. A malformed record is refused later, when it is encoded.
 * @return STI_OK, STI_E_NOT_FOUND (it has no key), STI_E_NO_MEMORY */
static int key_partition(struct net_arena *arena, struct cursor record, int32_t count, int32_t *out)
{
    struct cursor key = {.failed = true};
    uint32_t number;
    uint32_t type;

    /* Read to the end: if the key occurs twice, the last one is stored, and must be hashed. */
    while (rpc_read_key(&record, &number, &type)) {
        if (number == RECORD_KEY && type == RPC_WIRE_BYTES) {
            if (!rpc_read_nested(&record, &key)) {
                break;
            }
        } else if (!rpc_skip_field(&record, type)) {
            break;
        }
    }

    if (key.failed) {
        return STI_E_NOT_FOUND;
    }

    /* The hash needs the key in one piece. An empty key is still a key. */
    size_t len = (size_t)key.left;
    const uint8_t *data = (const uint8_t *)"";
    if (cursor_count_slices(&key, len) == 1) {
        data = cursor_get_bytes(&key, len);
    } else if (len > 0) {
        uint8_t *copy = net_arena_alloc_raw(arena, len);
        if (copy == NULL || !cursor_copy(&key, copy, len)) {
            return STI_E_NO_MEMORY;
        }
        data = copy;
    }

    if (data == NULL) {
        return STI_E_NO_MEMORY;
    }

    /* This is the hash of Kafka's Java producer, so a key gets the same partition from both. */
    *out = murmur2_partition(data, len, count);
    return STI_OK;
}

/* Choose the partition for the records without a key. A retry must get the same one on any node. */
static int32_t keyless_partition(struct rpc_api *api, const struct rpc_produce *produce,
                                 const struct rpc_produce_partition *partition, int32_t count)
{
    const struct sti_transaction *transaction = produce->call.transaction;

    /* Without a sequence, retries are not recognized anyway, so round robin is enough. */
    if (transaction == NULL && !partition->has_producer) {
        return (int32_t)(atomic_fetch_add(&api->keyless_count, 1) % (uint32_t)count);
    }

    int64_t producer_id = partition->producer_id;
    int32_t epoch = partition->producer_epoch;
    if (transaction != NULL) {
        producer_id = transaction->producer_id;
        epoch = transaction->epoch;
    }

    /* These three are the same in a retry, and differ in the producer's next request. */
    uint8_t seed[16];
    store_le64(seed, (uint64_t)producer_id);
    store_le32(seed + 8, (uint32_t)epoch);
    store_le32(seed + 12, (uint32_t)partition->sequence);
    return murmur2_partition(seed, sizeof seed, count);
}

/* Find or add the bucket of a partition. @return NULL if there is no room for it */
static struct bucket *bucket_get(struct split *split, int32_t partition)
{
    /* A multiplicative hash with linear probing. At most half of the slots are used, so the loop
     * ends. */
    size_t at = (size_t)(uint32_t)partition * 2654435761u & split->mask;
    while (split->slots[at] != 0 && split->buckets[split->slots[at] - 1].partition != partition) {
        at = (at + 1) & split->mask;
    }

    if (split->slots[at] == 0) {
        if (split->count >= split->capacity) {
            return NULL;
        }
        split->buckets[split->count].partition = partition;
        split->slots[at] = ++split->count;
    }
    return &split->buckets[split->slots[at] - 1];
}

static int split_init(struct split *split, struct net_arena *arena,
                      const struct rpc_produce_partition *partition, uint32_t capacity,
                      struct sti_err *err)
{
    uint64_t per_bucket = sizeof(struct bucket) + 4 * sizeof(uint32_t) + FIELDS_BYTES_MAX;
    int rc = net_arena_check(arena,
                             partition->body.left + partition->record_count * sizeof(uint32_t) +
                                 capacity * per_bucket,
                             err);
    if (rc != STI_OK) {
        return rc;
    }

    split->capacity = capacity;
    split->mask = 1;
    while (split->mask < 2 * (size_t)capacity) {
        split->mask = split->mask * 2 + 1;
    }

    split->buckets = net_arena_alloc(arena, capacity + 1u, sizeof *split->buckets);
    split->slots = net_arena_alloc(arena, split->mask + 1, sizeof *split->slots);
    split->bucket_of = net_arena_alloc(arena, partition->record_count, sizeof *split->bucket_of);
    if (split->buckets == NULL || split->slots == NULL || split->bucket_of == NULL) {
        return no_memory(err);
    }
    return STI_OK;
}

/* Find the buckets of an entry, at most `room`. If the topic is unknown or has too few partitions,
 * all records get the partition -1, and so the broker's error. */
static int split_plan(struct split *split, struct rpc_call *rpc, struct net_arena *arena,
                      const struct rpc_produce *produce, const struct rpc_produce_partition *entry,
                      uint32_t room, struct sti_err *err)
{
    struct sti_location at = {
        .kind = STI_LOCATE_PARTITION, .request = &rpc->request, .name = entry->topic, .index = -1};
    memcpy(at.topic_id, entry->data.topic_id, sizeof at.topic_id);
    (void)rpc_locate(rpc->api, &at);

    /* The client's count comes first, because the topic may grow between a request and its
     * retry. */
    int32_t count = entry->partition_count == 0 ? at.partition_count : entry->partition_count;
    if (count > at.partition_count) {
        count = 0;
    }

    int32_t keyless = -1;
    if (count != 0) {
        keyless = keyless_partition(rpc->api, produce, entry, count);
    }

    uint32_t partitions_max = MIN(entry->record_count, (uint32_t)MAX(count, 1));
    int rc = split_init(split, arena, entry, MIN(partitions_max, room), err);
    if (rc != STI_OK) {
        return rc;
    }

    struct cursor cur = entry->body;
    struct cursor field;
    struct cursor record;
    for (uint32_t i = 0; next_record(&cur, &field, &record); i++) {
        int32_t partition = keyless;
        if (count > 0 && key_partition(arena, record, count, &partition) == STI_E_NO_MEMORY) {
            return no_memory(err);
        }

        struct bucket *bucket = bucket_get(split, partition);
        if (bucket == NULL) {
            (void)sti_err_set(
                err, STI_E_RESOURCE_EXHAUSTED,
                "ProducePartition.by_key: the records go to more than %lld partitions "
                "(partitions_per_call_max)",
                (long long)rpc->api->conf->partitions_per_call_max);
            return STI_E_RESOURCE_EXHAUSTED;
        }

        bucket->record_count++;
        bucket->bytes += (size_t)field.left;
        split->bucket_of[i] = (uint32_t)(bucket - split->buckets);
    }

    return STI_OK;
}

/* Write the fields of a new entry, and leave room for its records. @return false without memory */
static bool bucket_begin(struct bucket *bucket, struct net_arena *arena,
                         const struct rpc_produce_partition *partition)
{
    static const uint8_t no_id[16];
    Streamit__V1__ProducePartition fields = STREAMIT__V1__PRODUCE_PARTITION__INIT;
    Streamit__V1__InitProducerResponse producer = STREAMIT__V1__INIT_PRODUCER_RESPONSE__INIT;

    fields.topic = (char *)partition->topic;
    fields.partition = bucket->partition;
    fields.compression = (Streamit__V1__Compression)partition->codec;
    if (memcmp(partition->data.topic_id, no_id, sizeof no_id) != 0) {
        fields.topic_id.data = (uint8_t *)(uintptr_t)partition->data.topic_id;
        fields.topic_id.len = sizeof no_id;
    }

    /* The client has one sequence for the topic, so each partition sees only some of its
     * numbers. */
    fields.sequence = partition->sequence;
    fields.sequence_gaps = true;
    if (partition->has_producer) {
        producer.producer_id = partition->producer_id;
        producer.producer_epoch = partition->producer_epoch;
        fields.producer = &producer;
    }

    bucket->body = net_arena_alloc_raw(
        arena, streamit__v1__produce_partition__get_packed_size(&fields) + bucket->bytes);
    if (bucket->body == NULL) {
        return false;
    }

    bucket->end = bucket->body + streamit__v1__produce_partition__pack(&fields, bucket->body);
    return true;
}

/* Copy the records of an entry to its buckets, and write an entry for each.
 * @return false without memory */
static bool split_copy(const struct split *split, struct net_arena *arena,
                       const struct rpc_produce_partition *partition,
                       struct rpc_produce_partition *out)
{
    for (uint32_t i = 0; i < split->count; i++) {
        if (!bucket_begin(&split->buckets[i], arena, partition)) {
            return false;
        }
    }

    /* Each record is copied as a whole field, in the order of the request. */
    struct cursor cur = partition->body;
    struct cursor field;
    struct cursor record;
    for (uint32_t i = 0; next_record(&cur, &field, &record); i++) {
        struct bucket *bucket = &split->buckets[split->bucket_of[i]];
        size_t len = (size_t)field.left;
        (void)cursor_copy(&field, bucket->end, len);
        bucket->end += len;
    }

    for (uint32_t i = 0; i < split->count; i++) {
        const struct bucket *bucket = &split->buckets[i];
        out[i] = *partition;
        out[i].data.partition = bucket->partition;
        out[i].data.flags |= STI_PRODUCE_GAPS;
        out[i].record_count = bucket->record_count;
        out[i].body = cursor_of_bytes(bucket->body, (size_t)(bucket->end - bucket->body));
    }

    return true;
}

static int by_topic_and_producer(const void *a, const void *b)
{
    const struct rpc_produce_partition *x = *(const struct rpc_produce_partition *const *)a;
    const struct rpc_produce_partition *y = *(const struct rpc_produce_partition *const *)b;

    int order = strcmp(x->topic, y->topic);
    if (order != 0) {
        return order;
    }

    order = memcmp(x->data.topic_id, y->data.topic_id, sizeof x->data.topic_id);
    if (order != 0) {
        return order;
    }

    return (x->producer_id > y->producer_id) - (x->producer_id < y->producer_id);
}

/* Refuse the entries with a sequence whose retry could not be recognized. */
static int sequences_check(struct net_arena *arena, const struct rpc_produce *produce,
                           struct sti_err *err)
{
    const struct rpc_produce_partition **entries =
        (const struct rpc_produce_partition **)net_arena_alloc(arena, produce->call.row_count,
                                                               sizeof(void *));
    if (entries == NULL) {
        return no_memory(err);
    }

    size_t count = 0;
    for (uint32_t i = 0; i < produce->call.row_count; i++) {
        const struct rpc_produce_partition *partition = &produce->partitions[i];
        if (!partition->by_key) {
            continue;
        }

        /* A count of 0 means all partitions, and their number can change before a retry. */
        bool has_sequence = partition->has_producer || produce->call.transaction != NULL;
        if (partition->partition_count < (has_sequence ? 1 : 0)) {
            return sti_err_set(
                err, STI_E_INVALID_ARGUMENT,
                "ProducePartition.partition_count: %d; `by_key` with `producer` or in a "
                "transaction needs the number of the topic's partitions",
                (int)partition->partition_count);
        }

        if (has_sequence) {
            entries[count++] = partition;
        }
    }

    /* Sorting finds duplicates without comparing each pair. */
    qsort((void *)entries, count, sizeof(void *), by_topic_and_producer);
    for (size_t i = 1; i < count; i++) {
        if (by_topic_and_producer((const void *)&entries[i - 1], (const void *)&entries[i]) == 0) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "ProducePartition.by_key: a producer has two rows for %.150s; put "
                               "its records into one",
                               entries[i]->topic);
        }
    }

    return STI_OK;
}

int rpc_produce_split(struct rpc_call *rpc, struct net_arena *arena, struct rpc_produce *produce,
                      struct sti_err *err)
{
    uint32_t before = produce->call.row_count;
    struct split *splits = net_arena_alloc(arena, before, sizeof *splits);
    if (splits == NULL) {
        return no_memory(err);
    }

    int rc = sequences_check(arena, produce, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* Plan all entries first, so that the limits are checked before any record is copied. */
    uint32_t max = (uint32_t)rpc->api->conf->partitions_per_call_max;
    uint32_t count = before;
    for (uint32_t i = 0; i < before; i++) {
        if (!produce->partitions[i].by_key) {
            continue;
        }

        /* The new entries replace the old one, so its place is free too. */
        rc = split_plan(&splits[i], rpc, arena, produce, &produce->partitions[i], max - count + 1,
                        err);
        if (rc != STI_OK) {
            return rc;
        }
        count += splits[i].count - 1;
    }

    uint64_t entry_bytes =
        sizeof(struct rpc_produce_partition) + FIELDS_BYTES_MAX + STI_PRODUCE_ROW_COST;
    rc = net_arena_reserve(arena, produce->record_bytes + count * entry_bytes, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct rpc_produce_partition *entries = net_arena_alloc(arena, count, sizeof *entries);
    produce->partition_pointers =
        (struct sti_produce_row **)net_arena_alloc(arena, count, sizeof(void *));
    if (entries == NULL || produce->partition_pointers == NULL) {
        return no_memory(err);
    }

    struct rpc_produce_partition *next = entries;
    for (uint32_t i = 0; i < before; i++) {
        if (!produce->partitions[i].by_key) {
            *next++ = produce->partitions[i];
        } else if (split_copy(&splits[i], arena, &produce->partitions[i], next)) {
            next += splits[i].count;
        } else {
            return no_memory(err);
        }
    }

    /* The copies still point to the topic names in the old entries. */
    for (uint32_t i = 0; i < count; i++) {
        entries[i].data.topic = entries[i].topic;
        produce->partition_pointers[i] = &entries[i].data;
    }

    produce->partitions = entries;
    produce->call.rows = produce->partition_pointers;
    produce->call.row_count = count;
    return STI_OK;
}
