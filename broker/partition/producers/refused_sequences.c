/* refused_sequences.c -- remembers which sequence of a producer a connection was just refused.
 *
 * With STI_PRODUCE_ANY_SEQUENCE, an unknown producer may continue with any sequence. But a client
 * has several batches in flight. If the first is refused, for example because this node is not the
 * leader yet, the second must not be accepted: the retry of the first would then be out of order.
 *
 * The table belongs to the node, because a refused batch may have no partition. It has a fixed
 * size. A key belongs to one set of slots. If that is full, the client with the most slots in it
 * loses one, so nobody can make the node forget the few refusals of another client. Batches of
 * known producers that succeed never use the table.
 */
#include "broker/partition/internal.h"
#include "lib/base/hash.h"
#include "lib/limits/resource_pool.h"

enum { REMEMBER_US = 30000000, SET_SLOTS = 16, CLIENT_SHIFT = 40 };

/* Return a hash of the connection, the partition, and the producer with its epoch. The bits
 * from CLIENT_SHIFT on depend only on the client. */
static uint64_t key_of(const struct sti_request *request, const struct sti_produce_row *data,
                       const struct sti_batch_header *header)
{
    const int64_t numbers[] = {request == NULL ? 0 : (int64_t)request->connection, data->partition,
                               header->producer_id, header->producer_epoch};
    uint64_t key = hash64_bytes(HASH64_INIT, numbers, sizeof numbers);

    if (broker_id_is_zero(data->topic_id)) {
        key = hash64_text(key, data->topic);
    } else {
        key = hash64_bytes(key, data->topic_id, sizeof data->topic_id);
    }

    const uint64_t low_bits = (UINT64_C(1) << CLIENT_SHIFT) - 1;
    return (client_key_of(request) & ~low_bits) | ((key ^ key >> 32) & low_bits);
}

/* Return the number of slots of a set that belong to the client of `key`. */
static unsigned client_slot_count(const struct broker_refusal *set, uint64_t key)
{
    unsigned count = 0;
    for (unsigned i = 0; i < SET_SLOTS; i++) {
        if (set[i].key >> CLIENT_SHIFT == key >> CLIENT_SHIFT) {
            count++;
        }
    }
    return count;
}

/* Return the slot that has a key, or else the one to replace for it. @locks refusals->mu held */
static struct broker_refusal *slot_of(struct broker_refusals *refusals, uint64_t key,
                                      uint64_t now_us)
{
    struct broker_refusal *set = &refusals->slots[key % (BROKER_REFUSALS / SET_SLOTS) * SET_SLOTS];
    struct broker_refusal *victim = set;
    unsigned most = 0;
    for (struct broker_refusal *slot = set; slot < set + SET_SLOTS; slot++) {
        if (slot->key == key) {
            return slot;
        }

        /* An expired slot goes first, then the oldest one of the client that has the most. */
        unsigned count = SET_SLOTS + 1;
        if (now_us < slot->until_us) {
            count = client_slot_count(set, slot->key);
        }
        if (count > most || (count == most && slot->until_us < victim->until_us)) {
            most = count;
            victim = slot;
        }
    }

    return victim;
}

/* True if the slot has a recent refusal of this key with a lower sequence. Sequences wrap
 * around. */
static bool is_lower(const struct broker_refusal *slot, uint64_t key, int32_t sequence,
                     uint64_t now_us)
{
    int32_t distance = producers_sequence(sequence, -(int64_t)slot->sequence);
    bool is_ahead = distance > 0 && distance < INT32_MAX / 2;

    return slot->key == key && now_us < slot->until_us && is_ahead;
}

/* Decode the header of a batch that may not have been checked. Returns false if it is invalid. */
static bool header_of(const struct sti_produce_row *data, struct sti_batch_header *out)
{
    return sti_batch_check(data->slices, data->slice_count, 0, UINT64_MAX, out, NULL) == STI_OK;
}

void broker_refusal_note(struct broker *broker, const struct sti_request *request,
                         const struct sti_produce_row *data)
{
    struct broker_refusals *refusals = &broker->partitions->refusals;
    struct sti_batch_header header;

    if ((data->flags & STI_PRODUCE_ANY_SEQUENCE) == 0) {
        return;
    }
    if (!header_of(data, &header) || header.producer_id < 0) {
        return;
    }

    uint64_t key = key_of(request, data, &header);
    uint64_t now = sti_now_us(broker->host);

    /* Keep the lowest refused sequence, because the client's retries begin there. */
    pthread_mutex_lock(&refusals->mu);
    struct broker_refusal *slot = slot_of(refusals, key, now);
    if (!is_lower(slot, key, header.base_sequence, now)) {
        *slot = (struct broker_refusal){
            .key = key, .until_us = now + REMEMBER_US, .sequence = header.base_sequence};
    }
    pthread_mutex_unlock(&refusals->mu);
}

bool broker_may_continue_unknown(struct broker *broker, const struct broker_batch *batch)
{
    struct broker_refusals *refusals = &broker->partitions->refusals;
    if (batch->data == NULL || (batch->data->flags & STI_PRODUCE_ANY_SEQUENCE) == 0) {
        return false;
    }

    uint64_t key = key_of(batch->request, batch->data, &batch->header);
    uint64_t now = sti_now_us(broker->host);

    pthread_mutex_lock(&refusals->mu);
    bool refused = is_lower(slot_of(refusals, key, now), key, batch->header.base_sequence, now);
    pthread_mutex_unlock(&refusals->mu);
    return !refused;
}
