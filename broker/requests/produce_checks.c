/* produce_checks.c -- checks a produced batch, before it is queued at its partition.
 *
 *     its condition -> its size -> its format -> the rules of the topic -> the validator
 *
 * The check of the format decompresses and decodes all records, once. A rule that needs the records
 * gets a copy of that iterator, so a topic without such a rule does not read them again. With
 * broker_batch_refuse a rule names a record and a reason, and spares the retry of a stored batch.
 *
 * The records of a mirror were accepted by their source, perhaps under other settings. A refusal
 * would stop the copy forever. So only the limits of replication and compaction apply to them.
 */
#include <string.h>

#include "broker/compaction/compaction.h"
#include "broker/requests/offset_header.h"
#include "broker/requests/produce.h"
#include "broker/topics/validators.h"
#include "lib/limits/pool_sizes.h"

/* A mirror can skip offsets quickly. This leaves enough of them for all later appends. */
#define EXPECTED_OFFSET_MAX (INT64_C(1) << 62)

/* The part of node.memory_bytes_max for one decompressed batch. Its compaction needs it twice
 * more. */
enum { DECOMPRESSED_PERCENT = 20 };

enum { NO_TIMESTAMP = -1 };

/* Check the condition that a partition has in its flags. */
static int condition_check(struct broker_batch *batch, struct sti_err *err)
{
    const struct sti_produce_row *data = batch->data;
    struct broker_partition *part = batch->part;

    /* A mirrored batch needs a condition too. */
    if (!batch->conditional || data->expected_offset < 0 ||
        data->expected_offset > EXPECTED_OFFSET_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%.80s-%d: expected_offset is missing, or is not from 0 to 2^62",
                           part->topic, part->index);
    }
    batch->expected_offset = data->expected_offset;

    if (!batch->mirrored) {
        return STI_OK;
    }

    /* A copy is exempt from the rules of its topic, so it needs the right that sets that mode. */
    return broker_authorize(part->broker, batch->request, STI_OP_ALTER, "", err);
}

static int size_check(const struct broker_batch *batch, uint64_t len, struct sti_err *err)
{
    const struct broker_partition *part = batch->part;
    uint64_t max = (uint64_t)atomic_load_explicit(&broker_live_config(part)->max_message_bytes,
                                                  memory_order_relaxed);
    if (len > max && !batch->mirrored) {
        sti_metric_add(part->broker->metrics.refused_message_bytes, 1);
        return sti_err_set(err, STI_E_MESSAGE_TOO_LARGE,
                           "%s-%d: a batch of %llu bytes exceeds max.message.bytes = %llu",
                           part->topic, part->index, (unsigned long long)len,
                           (unsigned long long)max);
    }

    /* A batch that no follower can fetch would stop the replication of its partition. */
    uint64_t replicable = broker_replicable_bytes_max(part->broker);
    if (len > replicable) {
        sti_metric_add(part->broker->metrics.refused_message_bytes, 1);
        return sti_err_set(err, STI_E_MESSAGE_TOO_LARGE,
                           "%s-%d: a batch of %llu bytes cannot be replicated, the limit is %llu: "
                           "raise message_bytes_max of the peer plugin on all nodes",
                           part->topic, part->index, (unsigned long long)len,
                           (unsigned long long)replicable);
    }

    return STI_OK;
}

/* Refuse a batch that decompresses to more than the node's memory allows. The check of the format
 * has only two fixed limits, so a node with little memory decompresses a large batch twice.
 * @thread in the slot for large batches */
__attribute__((noinline)) static int
memory_check(struct broker_produce *p, const struct broker_batch *batch, struct sti_err *err)
{
    const struct sti_host *host = p->broker->host;
    size_t max = pool_decompressed_max(host, DECOMPRESSED_PERCENT);
    if (max == STI_BATCH_INFLATED_MAX) {
        /* format_check applies this limit anyway. */
        return STI_OK;
    }

    struct sti_batch_iter records = {0};
    int rc = sti_batch_iter_init_slices(&records, batch->data->slices, batch->data->slice_count,
                                        max, err);
    sti_batch_iter_fini(&records);
    if (rc == STI_OK) {
        return STI_OK;
    }

    const struct broker_partition *part = batch->part;
    p->inflated += max;
    if (rc != STI_E_MESSAGE_TOO_LARGE) {
        return sti_err_wrap(err, rc, "%s-%d", part->topic, part->index);
    }

    char client[CLIENT_NAME_SIZE];
    client_name_of(batch->request, client);
    sti_limit_reached(host, "node.memory_bytes_max", client);
    return sti_err_set(
        err, rc,
        "%.80s-%d: the batch decompresses to more than %zu bytes, which is the limit "
        "for this node's memory (node.memory_bytes_max): send smaller batches",
        part->topic, part->index, max);
}

/* Check the CRC and the records of a batch, and decode its header.
 * @param records  out: at the first record */
static int format_check(struct broker_produce *p, struct broker_batch *batch, uint64_t len,
                        bool queued, struct sti_batch_iter *records, struct sti_err *err)
{
    struct broker_partition *part = batch->part;
    bool compacts = atomic_load_explicit(&broker_live_config(part)->compacts, memory_order_relaxed);

    uint32_t checks = STI_CHECK_CRC | STI_CHECK_PRODUCER | STI_CHECK_RECORDS;
    if (!p->large || p->validated) {
        checks |= STI_CHECK_SMALL;
    }
    if (batch->mirrored) {
        checks |= STI_CHECK_SPARSE; /* its source may have been compacted */
    }

    uint64_t inflated = 0;
    int rc = sti_batch_check_and_iter(batch->data->slices, batch->data->slice_count, checks, len,
                                      &batch->header, &inflated, records, err);
    if (rc == STI_E_MESSAGE_TOO_LARGE && p->validated) {
        /* Nothing can interrupt a validator, so it must not get the only slot for large batches. */
        p->inflated += inflated;
        return sti_err_wrap(err, rc, "%.80s-%d has a validator, and needs smaller batches",
                            part->topic, part->index);
    }
    if (rc == STI_E_MESSAGE_TOO_LARGE && queued && !p->large) {
        return BROKER_FOUND_LARGE;
    }

    p->inflated += inflated;
    if (rc != STI_OK) {
        return sti_err_wrap(err, rc, "%s-%d", part->topic, part->index);
    }

    if (compacts) {
        rc = broker_compaction_check_batch(part, &batch->header, inflated, err);
        if (rc != STI_OK) {
            sti_metric_add(part->broker->metrics.refused_message_bytes, 1);
            return rc;
        }
    }

    bool has_producer = batch->transaction != NULL || batch->header.producer_id >= 0 ||
                        (batch->header.attributes & STI_BATCH_TRANSACTIONAL) != 0;
    if (has_producer) {
        return broker_transaction_check(batch, err);
    }
    return STI_OK;
}

/* ---- the rules of the topic ------------------------------------------------------------------ */

/* Return the oldest timestamp of a batch, which its header does not have; INT64_MAX if it has
 * none. */
__attribute__((noinline)) static int64_t oldest_timestamp(struct sti_batch_iter records)
{
    struct sti_record record;
    int64_t oldest = INT64_MAX;
    while (sti_batch_iter_next(&records, &record, NULL) == STI_OK) {
        if (record.timestamp != NO_TIMESTAMP) {
            oldest = MIN(oldest, record.timestamp);
        }
    }
    return oldest;
}

static bool has_invalid_timestamp(const struct broker_live_config *config,
                                  const struct sti_record *record, int64_t now)
{
    uint64_t before_max = (uint64_t)atomic_load(&config->timestamp_before);
    uint64_t after_max = (uint64_t)atomic_load(&config->timestamp_after);
    int64_t at = record->timestamp;

    /* The differences are unsigned, because a client's timestamp could overflow them. */
    bool late = at > now && (uint64_t)at - (uint64_t)now > after_max;
    bool early = at != NO_TIMESTAMP && at < now && (uint64_t)now - (uint64_t)at > before_max;
    return (late || early) && atomic_load(&config->timestamp_type) == TOPIC_CREATE_TIME;
}

/* Return the index of the first record whose timestamp the topic does not accept, or -1. */
__attribute__((noinline)) static int32_t first_invalid_timestamp(struct broker_partition *part,
                                                                 struct sti_batch_iter records)
{
    int64_t now = sti_now_ms(part->broker->host);
    struct sti_record record;

    for (int32_t i = 0; sti_batch_iter_next(&records, &record, NULL) == STI_OK; i++) {
        if (has_invalid_timestamp(broker_live_config(part), &record, now)) {
            return i;
        }
    }
    return -1;
}

static uint64_t record_size(const struct sti_record *record)
{
    return (uint64_t)record->key_len + record->value_len + record->headers_len;
}

/* Name all records of a refused batch that break a rule. A Kafka client takes the others for good. */
__attribute__((noinline, cold)) static void refused_records_name(struct broker_batch *batch,
                                                                 struct sti_batch_iter records)
{
    const struct broker_live_config *config = broker_live_config(batch->part);
    bool is_compressed = (batch->header.attributes & STI_BATCH_CODEC_MASK) != 0;
    bool needs_offset = atomic_load(&config->append_mode) != TOPIC_APPEND_ANY &&
                        (batch->data->flags & STI_PRODUCE_CONDITIONAL) == 0;
    int64_t now = sti_now_ms(batch->part->broker->host);
    struct sti_record record;
    uint32_t count = 0;

    for (int32_t i = 0; sti_batch_iter_next(&records, &record, NULL) == STI_OK; i++) {
        if ((batch->refused && i == batch->refused_record) ||
            (record.key == NULL && atomic_load(&config->compacts)) ||
            (is_compressed &&
             record_size(&record) > atomic_load(&config->max_decompressed_bytes)) ||
            (needs_offset && broker_offset_header_parse(&record) < 0) ||
            has_invalid_timestamp(config, &record, now)) {
            batch->data->name_refused(batch->data, count++, i);
        }
    }
}

__attribute__((noinline)) static void keys_check(struct broker_batch *batch,
                                                 struct sti_batch_iter records)
{
    struct sti_record record;

    for (int32_t i = 0; sti_batch_iter_next(&records, &record, NULL) == STI_OK; i++) {
        if (record.key == NULL) {
            broker_batch_refuse(batch, i, "it has no key, which cleanup.policy=compact needs");
            return;
        }
    }
}

__attribute__((noinline)) static void
record_sizes_check(struct broker_batch *batch, struct sti_batch_iter records, uint32_t max)
{
    struct sti_record record;

    for (int32_t i = 0; sti_batch_iter_next(&records, &record, NULL) == STI_OK; i++) {
        uint64_t len = record_size(&record);
        if (len > max) {
            broker_batch_refuse(batch, i,
                                "its %llu bytes exceed max.decompressed.message.bytes = %u",
                                (unsigned long long)len, max);
            return;
        }
    }
}

/* Take the condition of a batch from the headers of its records, which must count up. */
__attribute__((noinline)) static void condition_read(struct broker_batch *batch,
                                                     struct sti_batch_iter records)
{
    struct sti_record record;

    batch->conditional = true;
    for (int32_t i = 0; !batch->refused && sti_batch_iter_next(&records, &record, NULL) == STI_OK;
         i++) {
        int64_t offset = broker_offset_header_parse(&record);
        if (offset < 0) {
            broker_batch_refuse(batch, i,
                                "append.mode=conditional needs the header %s with a decimal offset",
                                STI_EXPECTED_OFFSET_HEADER);
        } else if (i == 0) {
            batch->expected_offset = offset;
        } else if (offset - i != batch->expected_offset) {
            broker_batch_refuse(batch, i,
                                "expected offset %lld does not follow the previous record",
                                (long long)offset);
        }
    }
}

static void mode_check(struct broker_batch *batch, int mode, const struct sti_batch_iter *records)
{
    if (batch->mirrored && mode != TOPIC_APPEND_MIRROR) {
        broker_batch_refuse(batch, -1, "keep_offsets needs a topic with append.mode=mirror");
    } else if (!batch->mirrored && mode == TOPIC_APPEND_MIRROR) {
        broker_batch_refuse(
            batch, -1,
            "the topic is being copied from another cluster (append.mode=mirror), and "
            "takes no other records until `streamit-mirror --finish`");
    } else if (batch->mirrored && batch->header.producer_id >= 0) {
        broker_batch_refuse(batch, -1, "a batch with keep_offsets cannot have a producer id");
    } else if (batch->transaction != NULL) {
        broker_batch_refuse(batch, -1, "a conditional append cannot be part of a transaction");
    } else if (!batch->conditional) {
        /* The Kafka protocol has no field for the condition. */
        condition_read(batch, *records);
    }
}

static int rules_check(struct broker_batch *batch, const struct sti_batch_iter *records,
                       struct sti_err *err)
{
    const struct broker_live_config *config = broker_live_config(batch->part);
    int mode = atomic_load_explicit(&config->append_mode, memory_order_relaxed);
    if (mode != TOPIC_APPEND_ANY || batch->conditional) {
        mode_check(batch, mode, records);
    }

    /* A refusal takes effect only after the check for duplicates, so it is no error here. */
    if (batch->mirrored || batch->refused) {
        return STI_OK;
    }

    if (atomic_load_explicit(&config->compacts, memory_order_relaxed)) {
        keys_check(batch, *records);
        if (batch->refused) {
            return STI_OK;
        }
    }

    uint32_t record_max =
        atomic_load_explicit(&config->max_decompressed_bytes, memory_order_relaxed);
    if (record_max < STI_BATCH_INFLATED_MAX &&
        (batch->header.attributes & STI_BATCH_CODEC_MASK) != 0) {
        record_sizes_check(batch, *records, record_max);
        if (batch->refused) {
            return STI_OK;
        }
    }

    /* Finding the oldest timestamp reads all records again, so it is done only for a limit. */
    bool limits_age =
        atomic_load_explicit(&config->timestamp_before, memory_order_relaxed) < INT64_MAX &&
        atomic_load_explicit(&config->timestamp_type, memory_order_relaxed) == TOPIC_CREATE_TIME;
    int64_t oldest = limits_age ? oldest_timestamp(*records) : INT64_MAX;

    int rc = broker_timestamp_check(batch, oldest, err);
    if (rc != STI_OK) {
        batch->data->refused_record = first_invalid_timestamp(batch->part, *records);
    }
    return rc;
}

int broker_produce_check_batch(struct broker_produce *p, struct broker_batch *batch, bool queued,
                               struct sti_err *err)
{
    const struct sti_produce_row *data = batch->data;
    struct sti_batch_iter records = {0};
    uint64_t len = sti_slices_len(data->slices, data->slice_count);

    batch->conditional = (data->flags & STI_PRODUCE_CONDITIONAL) != 0;
    batch->mirrored = (data->flags & STI_PRODUCE_KEEP_OFFSETS) != 0;
    batch->refused = false; /* a paused partition is checked again */

    /* The old value of `validated` has chosen the fair queue in which the request runs. */
    bool may_validate = p->validated;
    p->validated =
        atomic_load_explicit(&broker_live_config(batch->part)->validated, memory_order_relaxed) &&
        !batch->mirrored;
    if (p->validated && !may_validate) {
        return BROKER_NEEDS_FAIR_QUEUE;
    }

    int rc;
    if (batch->conditional || batch->mirrored) {
        rc = condition_check(batch, err);
        if (rc != STI_OK) {
            goto out;
        }
    }

    rc = size_check(batch, len, err);
    if (rc != STI_OK) {
        goto out;
    }

    if (p->large) {
        rc = memory_check(p, batch, err);
        if (rc != STI_OK) {
            goto out;
        }
    }

    rc = format_check(p, batch, len, queued, &records, err);
    if (rc != STI_OK) {
        goto out;
    }

    rc = rules_check(batch, &records, err);
    if ((rc != STI_OK || batch->refused) && (data->flags & STI_PRODUCE_NAME_REFUSED) != 0) {
        refused_records_name(batch, records);
    }
    if (rc != STI_OK) {
        goto out;
    }

    if (p->validated && !batch->refused) {
        rc = broker_validator_check_batch(batch, &records, p->slot, &batch->data->retry_after_ms,
                                          err);
        if (data->retry_after_ms > 0) {
            rc = BROKER_VALIDATOR_WAITS;
        }
    }

out:
    sti_batch_iter_fini(&records);
    return rc;
}
