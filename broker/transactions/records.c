/* records.c -- the records of __transaction_state. One holds the whole state of an id;
 * docs/internals/FORMAT.md has the layout. */
#include <stdlib.h>
#include <string.h>

#include "broker/coordinator/record_fields.h"
#include "broker/transactions/shard.h"
#include "lib/base/xalloc.h"

enum {
    KEY_VERSION = 1000 /* not one of Kafka's */,
    VALUE_VERSION = 0,
    FIXED_LEN = 160 /* with a batch header */
};

#define REPLICATED_BIT UINT32_C(0x80000000) /* in a partition's number; 0.2.0 ignores it */

struct txn *txn_new(const char *id)
{
    size_t size = strlen(id) + 1;
    struct txn *txn = xcalloc(1, sizeof *txn + size);
    txn->current.id = txn->previous.id = txn->writer.id = -1;
    memcpy(txn->id, id, size);
    return txn;
}

static void put_producer(struct buffer *out, struct txn_producer producer)
{
    buffer_put64(out, (uint64_t)producer.id);
    buffer_put16(out, (uint16_t)producer.epoch);
}

static struct txn_producer get_producer(struct cursor *in)
{
    int64_t id = (int64_t)cursor_get64(in);
    return (struct txn_producer){.id = id, .epoch = (int16_t)cursor_get16(in)};
}

static void put_value(struct buffer *out, const struct txn *txn)
{
    buffer_put16(out, VALUE_VERSION);
    put_producer(out, txn->current);
    put_producer(out, txn->previous);
    put_producer(out, txn->writer);
    buffer_put8(out, (uint8_t)txn->previous_outcome);
    buffer_put8(out, (uint8_t)txn->state);
    buffer_put8(out, (uint8_t)txn->outcome);
    buffer_put64(out, txn->number);
    buffer_put32(out, txn->timeout_ms);
    buffer_put32(out, (uint32_t)txn->loss_epoch);
    buffer_put64(out, (uint64_t)txn->started_ms);
    buffer_put64(out, (uint64_t)txn->used_ms);
    put_text(out, txn->account->owner);
    buffer_put32(out, txn->partition_count);

    for (uint32_t i = 0; i < txn->partition_count; i++) {
        const struct broker_participant *entry = &txn->partitions[i].participant;
        buffer_put(out, entry->topic_id, sizeof entry->topic_id);
        buffer_put32(out, (uint32_t)entry->partition |
                              (txn->partitions[i].replicated ? REPLICATED_BIT : 0));
        buffer_put32(out, (uint32_t)entry->leader_epoch);
        buffer_put64(out, entry->added);
        buffer_put8(out, entry->is_volatile);
    }
}

size_t txn_record_len(const struct txn *txn)
{
    return FIXED_LEN +
           (txn == NULL ? 0 : strlen(txn->id) + (size_t)txn->partition_count * TXN_PARTICIPANT_LEN);
}

int txn_record_write(struct sti_batch_builder *builder, const struct txn *txn, int64_t now_ms,
                     struct sti_err *err)
{
    struct buffer out = {0};
    bool has_value = txn != NULL && !txn->dropped;

    buffer_put16(&out, KEY_VERSION);
    put_text(&out, txn == NULL ? "" : txn->id);
    size_t key_len = out.len;

    if (has_value) {
        put_value(&out, txn);
    }

    int rc;
    if (out.failed) {
        rc = sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    } else {
        rc = sti_batch_builder_append(builder, now_ms, out.data, key_len,
                                      has_value ? out.data + key_len : NULL, out.len - key_len,
                                      NULL, 0, err);
    }

    free(out.data);
    return rc;
}

static int get_value(struct cursor *in, struct txn *txn, char owner[CLIENT_NAME_SIZE])
{
    if (cursor_get16(in) != VALUE_VERSION) {
        return STI_E_UNSUPPORTED;
    }

    txn->current = get_producer(in);
    txn->previous = get_producer(in);
    txn->writer = get_producer(in);
    txn->previous_outcome = (enum sti_outcome)cursor_get8(in);
    txn->state = (enum sti_transaction_state)cursor_get8(in);
    txn->outcome = (enum sti_outcome)cursor_get8(in);
    txn->number = cursor_get64(in);
    txn->timeout_ms = cursor_get32(in);
    txn->loss_epoch = (int32_t)cursor_get32(in);
    txn->started_ms = (int64_t)cursor_get64(in);
    txn->used_ms = (int64_t)cursor_get64(in);
    get_text(in, (int16_t)cursor_get16(in), owner, CLIENT_NAME_SIZE);

    uint32_t count = cursor_get32(in);
    if (in->failed || count > in->left / TXN_PARTICIPANT_LEN ||
        txn->state > STI_TRANSACTION_ABORTING || txn->started_ms < 0 || txn->used_ms < 0) {
        return STI_E_CORRUPT_BATCH;
    }

    if (count > 0) {
        txn->partitions = calloc(count, sizeof *txn->partitions);
        if (txn->partitions == NULL) {
            return STI_E_NO_MEMORY;
        }
    }

    for (; txn->partition_count < count; txn->partition_count++) {
        struct broker_participant *entry = &txn->partitions[txn->partition_count].participant;
        (void)cursor_copy(in, entry->topic_id, sizeof entry->topic_id);
        uint32_t partition = cursor_get32(in);
        entry->partition = (int32_t)(partition & ~REPLICATED_BIT);
        txn->partitions[txn->partition_count].replicated = (partition & REPLICATED_BIT) != 0;
        entry->leader_epoch = (int32_t)cursor_get32(in);
        entry->added = cursor_get64(in);
        entry->is_volatile = cursor_get8(in) != 0;
    }

    return STI_OK;
}

int txn_record_read(const struct sti_record *record, struct txn **out, char owner[CLIENT_NAME_SIZE],
                    struct sti_err *err)
{
    struct cursor key = cursor_of_bytes(record->key, record->key_len);
    struct cursor value = cursor_of_bytes(record->value, record->value_len);
    char id[STI_TRANSACTIONAL_ID_MAX + 1];
    bool known = cursor_get16(&key) == KEY_VERSION;

    get_text(&key, (int16_t)cursor_get16(&key), id, sizeof id);
    struct txn *txn = *out = txn_new(id);

    int rc = STI_OK;
    if (!known) {
        rc = STI_E_UNSUPPORTED;
    } else if (key.failed) {
        rc = STI_E_CORRUPT_BATCH;
    } else if (record->value != NULL) {
        rc = get_value(&value, txn, owner);
    }
    if (rc != STI_OK) {
        free(txn); /* it has no entries */
        *out = NULL;
        return sti_err_set(err, rc, "the record of a transactional id cannot be read: %s",
                           sti_status_name(rc));
    }

    txn->dropped = record->value == NULL;
    return STI_OK;
}
