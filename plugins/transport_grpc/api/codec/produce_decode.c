/* produce_decode.c -- parses produce requests in place.
 *
 * It makes two passes over the fields. The first only counts the partitions, which bounds all
 * memory: one struct and one slice for each, and one slice for every span. The second fills them.
 * Plain records are only counted, because another thread may have to encode them.
 */
#include "produce_decode.h"

#include <stdcountof.h>
#include <string.h>

#include "streamit/record_batch.h"

enum {
    REQUEST_PARTITIONS = 15,
    PARTITION_TOPIC = 1,
    PARTITION_NUMBER = 2,
    PARTITION_TOPIC_ID = 3,
    PARTITION_COMPRESSION = 4,
    PARTITION_SEQUENCE = 5,
    PARTITION_PRODUCER = 6,
    PARTITION_BY_KEY = 7,
    PARTITION_GAPS = 8,
    PARTITION_COUNT = 9,
    PARTITION_EXPECTED_OFFSET = 10,
    PARTITION_KEEP_OFFSETS = 11,
    PARTITION_RECORDS = 14,
    PARTITION_BATCH = 15,
    PRODUCER_ID = 1,
    PRODUCER_EPOCH = 2,
    TRANSACTION_ID = 1,
    TRANSACTION_PRODUCER_ID = 2,
    TRANSACTION_EPOCH = 3
};

/* The scalars of the two messages. */
enum scalar { ID, ACKS, TIMEOUT_MS, REPLICAS_MIN, REPLICAS_SYNCED_MIN, ANSWERED, SCALARS };

struct layout {
    const char *name;
    uint8_t numbers[SCALARS]; /* their field numbers; 0: the message has no such field */
    uint8_t transaction;
};

static const struct layout layouts[] = {
    [RPC_PRODUCE_UNARY] = {"ProduceRequest", {0, 1, 2, 3, 4, 0}, 5},
    [RPC_PRODUCE_STREAMED] = {"ProduceStreamRequest", {1, 2, 3, 4, 5, 6}, 7}};

static const char *const scalar_names[SCALARS] = {
    "id", "acks", "timeout_ms", "replicas_min", "replicas_synced_min", "answered"};

static int malformed(struct sti_err *err, const char *message, const char *field)
{
    if (field == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s: it is truncated or malformed",
                           message);
    }
    return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s.%s: it is truncated or malformed", message,
                       field);
}

static int count_partitions(const struct layout *layout, const struct sti_slice *spans,
                            size_t count, size_t *out, struct sti_err *err)
{
    struct cursor cur = cursor_of_slices(spans, count);

    *out = 0;
    while (cur.left > 0) {
        uint32_t number;
        uint32_t type;
        if (!rpc_read_key(&cur, &number, &type)) {
            return malformed(err, layout->name, NULL);
        }
        if (!rpc_skip_field(&cur, type)) {
            return malformed(err, layout->name, number == REQUEST_PARTITIONS ? "partitions" : NULL);
        }

        if (number == REQUEST_PARTITIONS) {
            (*out)++;
        }
    }
    return STI_OK;
}

/* Skip the fields of a request or of a partition, while *skipped is within the limit.
 * @param nested_field  REQUEST_PARTITIONS in a request, PARTITION_BATCH in a partition
 * @param skipped  counts their bytes, except those of batches */
static void skim(struct cursor *cur, uint32_t nested_field, uint64_t *skipped)
{
    while (cur->left > 0 && *skipped <= RPC_PARSE_INLINE_BYTES) {
        uint64_t before = cur->left;
        uint32_t number;
        uint32_t type;
        struct cursor value = {.left = 0};

        /* Errors are reported later, when the message is decoded. */
        if (!rpc_read_key(cur, &number, &type)) {
            return;
        }

        bool nested = type == RPC_WIRE_BYTES && number == nested_field;
        if (nested) {
            if (!rpc_read_nested(cur, &value)) {
                return;
            }
        } else if (!rpc_skip_field(cur, type)) {
            return;
        }

        /* A batch is not parsed, so its bytes cost nothing. A partition counts its own fields. */
        *skipped += before - cur->left - value.left;
        if (nested && nested_field == REQUEST_PARTITIONS) {
            skim(&value, PARTITION_BATCH, skipped);
        }
    }
}

bool rpc_produce_is_long(const struct sti_slice *spans, size_t count)
{
    if (sti_slices_len(spans, count) <= RPC_PARSE_INLINE_BYTES) {
        return false;
    }

    uint64_t skipped = 0;
    struct cursor cur = cursor_of_slices(spans, count);
    skim(&cur, REQUEST_PARTITIONS, &skipped);
    return skipped > RPC_PARSE_INLINE_BYTES;
}

static int acks_of(const struct layout *layout, uint64_t value, int32_t *out, struct sti_err *err)
{
    /* The numbers differ from the broker's: a missing field is 0, and must be the safest mode. */
    switch (value) {
    case 0:
        *out = STI_ACKS_QUORUM;
        return STI_OK;
    case 1:
        *out = STI_ACKS_LEADER;
        return STI_OK;
    case 2:
        *out = STI_ACKS_NONE;
        return STI_OK;
    default:
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%s.acks: %llu is not ACKS_QUORUM, ACKS_LEADER or ACKS_NONE",
                           layout->name, (unsigned long long)value);
    }
}

/* Copy a string of at most `max` bytes, and append a zero. */
static int read_text(struct cursor *value, const char *field, char *to, unsigned max,
                     struct sti_err *err)
{
    uint64_t len = value->left;
    if (len > max) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s: %llu bytes, at most %u", field,
                           (unsigned long long)len, max);
    }

    (void)cursor_copy(value, to, len);
    to[len] = '\0';
    if (!rpc_text_valid((const uint8_t *)to, (size_t)len)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s: it is not UTF-8 or holds a zero byte",
                           field);
    }
    return STI_OK;
}

/* ---- a partition ---- */

static int malformed_partition(struct sti_err *err, const char *field)
{
    return malformed(err, "ProducePartition", field);
}

static int read_topic_id(struct cursor *value, struct rpc_produce_partition *partition,
                         struct sti_err *err)
{
    if (value->left != 0 && value->left != sizeof partition->data.topic_id) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "ProducePartition.topic_id: %llu bytes, expected 16",
                           (unsigned long long)value->left);
    }

    /* The last occurrence of a field counts, so an empty id erases an earlier one. */
    memset(partition->data.topic_id, 0, sizeof partition->data.topic_id);
    (void)cursor_copy(value, partition->data.topic_id, value->left);
    return STI_OK;
}

static void set_flag(struct rpc_produce_partition *partition, uint32_t flag, bool on)
{
    if (on) {
        partition->data.flags |= flag;
    } else {
        partition->data.flags &= ~flag;
    }
}

static int read_number(struct cursor *cur, uint32_t number, const char *name,
                       struct rpc_produce_partition *partition, struct sti_err *err)
{
    uint64_t value = 0;
    if (!rpc_read_varint(cur, &value)) {
        return malformed_partition(err, name);
    }

    switch (number) {
    case PARTITION_NUMBER:
        partition->data.partition = (int32_t)(uint32_t)value;
        break;
    case PARTITION_COUNT:
        partition->partition_count = (int32_t)(uint32_t)value;
        break;
    case PARTITION_SEQUENCE:
        partition->sequence = (int32_t)(uint32_t)value;
        break;
    case PARTITION_BY_KEY:
        partition->by_key = value != 0;
        break;
    case PARTITION_EXPECTED_OFFSET:
        /* 0 is a valid offset, so the presence of the field makes the append conditional. */
        partition->data.flags |= STI_PRODUCE_CONDITIONAL;
        partition->data.expected_offset = (int64_t)value;
        break;
    case PARTITION_GAPS:
        set_flag(partition, STI_PRODUCE_GAPS, value != 0);
        break;
    case PARTITION_KEEP_OFFSETS:
        set_flag(partition, STI_PRODUCE_KEEP_OFFSETS, value != 0);
        break;
    default: /* PARTITION_COMPRESSION */
        if (value > STI_CODEC_ZSTD) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "ProducePartition.compression: unknown codec %llu, the last is %d",
                               (unsigned long long)value, STI_CODEC_ZSTD);
        }
        partition->codec = (int32_t)value;
        break;
    }

    return STI_OK;
}

static int read_producer(struct cursor *cur, struct rpc_produce_partition *partition,
                         struct sti_err *err)
{
    partition->has_producer = true;
    while (cur->left > 0) {
        uint32_t number;
        uint32_t type;
        if (!rpc_read_key(cur, &number, &type)) {
            return malformed_partition(err, "producer");
        }

        if (number > PRODUCER_EPOCH) {
            if (!rpc_skip_field(cur, type)) {
                return malformed_partition(err, "producer");
            }
            continue;
        }

        uint64_t value = 0;
        if (type != RPC_WIRE_VARINT || !rpc_read_varint(cur, &value)) {
            return malformed_partition(err, "producer");
        }

        /* Kafka's batch header has 64 bits for the id and 16 for the epoch, both signed. */
        if (value > (number == PRODUCER_ID ? INT64_MAX : INT16_MAX)) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "ProducePartition.producer: its %s is out of range; send the "
                               "response of InitProducer",
                               number == PRODUCER_ID ? "id" : "epoch");
        }

        if (number == PRODUCER_ID) {
            partition->producer_id = (int64_t)value;
        } else {
            partition->producer_epoch = (int32_t)value;
        }
    }

    return STI_OK;
}

/* Check that the fields of a partition fit together. */
static int check_partition(const struct rpc_produce_partition *partition, struct sti_err *err)
{
    if (partition->record_count > 0 && partition->data.slice_count > 0) {
        return sti_err_set(
            err, STI_E_INVALID_ARGUMENT,
            "ProducePartition.records: records and a batch are both given; send one of them");
    }

    /* A finished batch is not divided, and has its producer in its own header. */
    if (partition->record_count == 0 && (partition->by_key || partition->has_producer)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "ProducePartition.%s: it needs `records`",
                           partition->by_key ? "by_key" : "producer");
    }

    /* An offset has a meaning only within one partition. */
    if (partition->by_key &&
        (partition->data.flags & (STI_PRODUCE_CONDITIONAL | STI_PRODUCE_KEEP_OFFSETS)) != 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "ProducePartition.by_key: a conditional append must name its partition");
    }

    if (partition->has_producer && partition->sequence < 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "ProducePartition.sequence: %d is negative; 0 follows 2^31 - 1",
                           (int)partition->sequence);
    }

    return STI_OK;
}

/* The name of a partition's field, for errors; NULL if it is unknown. */
static const char *field_name(uint32_t number)
{
    static const char *const names[] = {[PARTITION_TOPIC] = "topic",
                                        [PARTITION_NUMBER] = "partition",
                                        [PARTITION_TOPIC_ID] = "topic_id",
                                        [PARTITION_COMPRESSION] = "compression",
                                        [PARTITION_SEQUENCE] = "sequence",
                                        [PARTITION_RECORDS] = "records",
                                        [PARTITION_BATCH] = "batch",
                                        [PARTITION_PRODUCER] = "producer",
                                        [PARTITION_BY_KEY] = "by_key",
                                        [PARTITION_GAPS] = "sequence_gaps",
                                        [PARTITION_COUNT] = "partition_count",
                                        [PARTITION_EXPECTED_OFFSET] = "expected_offset",
                                        [PARTITION_KEEP_OFFSETS] = "keep_offsets"};
    return number < countof(names) ? names[number] : NULL;
}

/* Decode the next field of a partition. */
static int read_partition_field(struct cursor *cur, struct rpc_produce_partition *partition,
                                struct sti_slice *slices, size_t slices_max, struct sti_err *err)
{
    uint32_t number;
    uint32_t type;
    if (!rpc_read_key(cur, &number, &type)) {
        return malformed_partition(err, NULL);
    }

    /* Unknown fields are skipped, because a newer client may send them. */
    const char *name = field_name(number);
    if (name == NULL) {
        if (!rpc_skip_field(cur, type)) {
            return malformed_partition(err, NULL);
        }
        return STI_OK;
    }

    bool scalar = number == PARTITION_NUMBER || number == PARTITION_COMPRESSION ||
                  number == PARTITION_SEQUENCE ||
                  (number >= PARTITION_BY_KEY && number <= PARTITION_KEEP_OFFSETS);
    if (type != (scalar ? RPC_WIRE_VARINT : RPC_WIRE_BYTES)) {
        return malformed_partition(err, name);
    }
    if (scalar) {
        return read_number(cur, number, name, partition, err);
    }

    struct cursor value;
    if (!rpc_read_nested(cur, &value)) {
        return malformed_partition(err, name);
    }

    switch (number) {
    case PARTITION_TOPIC:
        return read_text(&value, "ProducePartition.topic", partition->topic, STI_TOPIC_NAME_MAX,
                         err);
    case PARTITION_TOPIC_ID:
        return read_topic_id(&value, partition, err);
    case PARTITION_PRODUCER:
        return read_producer(&value, partition, err);
    case PARTITION_RECORDS:
        /* rpc_records_encode reads them from `body` later, perhaps on another thread. */
        partition->record_count++;
        return STI_OK;
    default: /* PARTITION_BATCH */
        /* The slices need no references: the message stays until the broker is done. */
        partition->data.slice_count =
            (uint32_t)cursor_get_slices(&value, value.left, false, slices, slices_max);
        if (value.failed) {
            return malformed_partition(err, name);
        }
        return STI_OK;
    }
}

/* Decode one partition. Its batch takes the first entries of `slices`, which has `slices_max`. */
static int read_partition(struct cursor *cur, struct rpc_produce_partition *partition,
                          struct sti_slice *slices, size_t slices_max, struct sti_err *err)
{
    partition->body = *cur;
    partition->data.slices = slices;

    while (cur->left > 0) {
        int rc = read_partition_field(cur, partition, slices, slices_max, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    /* Fields can come in any order, so they are compared only at the end. */
    return check_partition(partition, err);
}

/* ---- the message ---- */

static int read_scalar(const struct layout *layout, struct cursor *cur, uint32_t number,
                       uint32_t type, struct rpc_produce *produce, struct sti_err *err)
{
    /* The two request messages have different numbers for the same fields. */
    unsigned which = 0;
    while (which < SCALARS && layout->numbers[which] != number) {
        which++;
    }

    if (which == SCALARS) {
        if (!rpc_skip_field(cur, type)) {
            return malformed(err, layout->name, NULL);
        }
        return STI_OK;
    }

    uint64_t value = 0;
    if (type != RPC_WIRE_VARINT || !rpc_read_varint(cur, &value)) {
        return malformed(err, layout->name, scalar_names[which]);
    }

    switch (which) {
    case ID:
        produce->id = value;
        return STI_OK;
    case ACKS:
        return acks_of(layout, value, &produce->call.acks, err);
    case TIMEOUT_MS:
        produce->call.timeout_ms = (uint32_t)value;
        return STI_OK;
    case REPLICAS_MIN:
        produce->call.replicas_min = (int32_t)(uint32_t)value;
        return STI_OK;
    case REPLICAS_SYNCED_MIN:
        produce->call.replicas_synced_min = (int32_t)(uint32_t)value;
        return STI_OK;
    default:
        produce->answered = value;
        return STI_OK;
    }
}

static int read_transaction_field(struct cursor *cur, struct rpc_transaction *to,
                                  struct sti_err *err)
{
    uint32_t number;
    uint32_t type;
    if (!rpc_read_key(cur, &number, &type)) {
        return malformed(err, "Transaction", NULL);
    }

    if (number == TRANSACTION_ID) {
        struct cursor text;
        if (type != RPC_WIRE_BYTES || !rpc_read_nested(cur, &text)) {
            return malformed(err, "Transaction", "id");
        }
        return read_text(&text, "Transaction.id", to->id, STI_TRANSACTIONAL_ID_MAX, err);
    }

    if (number > TRANSACTION_EPOCH) {
        if (!rpc_skip_field(cur, type)) {
            return malformed(err, "Transaction", NULL);
        }
        return STI_OK;
    }

    uint64_t value = 0;
    if (type != RPC_WIRE_VARINT || !rpc_read_varint(cur, &value)) {
        return malformed(err, "Transaction", NULL);
    }

    if (number == TRANSACTION_PRODUCER_ID) {
        to->transaction.producer_id = (int64_t)value;
    } else {
        to->transaction.epoch = (int32_t)(uint32_t)value;
    }
    return STI_OK;
}

/* If the field is repeated, its values are merged. */
static int read_transaction(struct net_arena *arena, struct cursor *cur,
                            struct rpc_produce *produce, struct sti_err *err)
{
    if (produce->transaction == NULL) {
        produce->transaction = net_arena_alloc(arena, 1, sizeof *produce->transaction);
        if (produce->transaction == NULL) {
            return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a request");
        }
    }

    struct rpc_transaction *to = produce->transaction;
    to->transaction.id = to->id;
    produce->call.transaction = &to->transaction;

    int rc = STI_OK;
    while (rc == STI_OK && cur->left > 0) {
        rc = read_transaction_field(cur, to, err);
    }
    return rc;
}

static struct rpc_produce *produce_new(struct net_arena *arena, size_t partition_count)
{
    struct rpc_produce *produce = net_arena_alloc(arena, 1, sizeof *produce);
    if (produce == NULL) {
        return NULL;
    }

    produce->partitions = net_arena_alloc(arena, partition_count, sizeof *produce->partitions);
    produce->partition_pointers =
        (struct sti_produce_row **)net_arena_alloc(arena, partition_count, sizeof(void *));
    if (produce->partitions == NULL || produce->partition_pointers == NULL) {
        return NULL;
    }

    /* The results start as "none", because a call can fail before the broker sets them. */
    for (size_t i = 0; i < partition_count; i++) {
        struct sti_produce_row *data = &produce->partitions[i].data;
        *data = (struct sti_produce_row){.struct_size = sizeof *data,
                                         .topic = produce->partitions[i].topic,
                                         .base_offset = -1,
                                         .append_time_ms = -1,
                                         .leader_hint = -1,
                                         .log_end = -1,
                                         .refused_record = -1};
        produce->partition_pointers[i] = data;
    }

    produce->call = (struct sti_produce){.struct_size = sizeof produce->call,
                                         .acks = STI_ACKS_QUORUM,
                                         .row_count = (uint32_t)partition_count,
                                         .rows = produce->partition_pointers};
    return produce;
}

static int read_request(struct net_arena *arena, const struct layout *layout, struct cursor *cur,
                        struct rpc_produce *produce, struct sti_slice *slices, size_t slices_max,
                        struct sti_err *err)
{
    size_t i = 0;
    int rc = STI_OK;
    while (rc == STI_OK && cur->left > 0) {
        uint32_t number;
        uint32_t type;
        struct cursor body;

        if (!rpc_read_key(cur, &number, &type)) {
            return malformed(err, layout->name, NULL);
        }

        if (number != REQUEST_PARTITIONS && number != layout->transaction) {
            rc = read_scalar(layout, cur, number, type, produce, err);
            continue;
        }

        if (type != RPC_WIRE_BYTES || !rpc_read_nested(cur, &body)) {
            return malformed(err, layout->name,
                             number == REQUEST_PARTITIONS ? "partitions" : "transaction");
        }

        if (number == layout->transaction) {
            rc = read_transaction(arena, &body, produce, err);
            continue;
        }

        /* The first pass has counted these fields, so the index is within the array. */
        struct rpc_produce_partition *partition = &produce->partitions[i++];
        rc = read_partition(&body, partition, slices, slices_max, err);
        if (rc != STI_OK) {
            return rc;
        }

        slices += partition->data.slice_count;
        slices_max -= partition->data.slice_count;
        produce->by_key |= partition->by_key;
        if (partition->record_count > 0) {
            produce->record_bytes += partition->body.left;
        }
    }

    return rc;
}

int rpc_produce_decode(struct net_arena *arena, enum rpc_produce_kind kind,
                       const struct sti_slice *spans, size_t count, size_t partitions_max,
                       struct rpc_produce **out, struct sti_err *err)
{
    const struct layout *layout = &layouts[kind];
    size_t partition_count;

    *out = NULL;
    int rc = count_partitions(layout, spans, count, &partition_count, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (partition_count == 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s.partitions: no partitions given",
                           layout->name);
    }
    if (partition_count > partitions_max) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "%s.partitions: %zu partitions, at most %zu in one call", layout->name,
                           partition_count, partitions_max);
    }

    /* STI_PRODUCE_ROW_COST covers the broker's state, the order of a stream, and the result. */
    rc = net_arena_reserve(
        arena, partition_count * (sizeof(struct rpc_produce_partition) + STI_PRODUCE_ROW_COST),
        err);
    if (rc != STI_OK) {
        return rc;
    }

    /* Each batch needs one slice, and one more for each boundary between spans that it crosses. */
    struct rpc_produce *produce = produce_new(arena, partition_count);
    struct sti_slice *slices = net_arena_alloc(arena, count + partition_count, sizeof *slices);
    if (produce == NULL || slices == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a request of %zu partitions",
                           partition_count);
    }

    struct cursor cur = cursor_of_slices(spans, count);
    rc = read_request(arena, layout, &cur, produce, slices, count + partition_count, err);
    if (rc != STI_OK) {
        return rc;
    }

    *out = produce;
    return STI_OK;
}
