/* partitioner.c -- chooses the partition of a record. */
#include "lib/base/murmur2.h"
#include "producer.h"

enum {
    STICKY_BYTES = 16384,
    STICKY_CHOICES = 8,
    LOOKUP_MS = 1000 /* between lookups of missing leaders; each partition adds a millisecond */
};

uint32_t sti_murmur2(const void *data, size_t len)
{
    return murmur2(data, len);
}

int32_t sti_partition_of_key(const void *key, size_t len, int32_t count)
{
    return murmur2_partition(key, len, count);
}

void producer_sticky_move(struct sti_producer_topic *topic)
{
    const struct partition *best = NULL;
    for (int32_t i = 1, choices = 0; i < topic->usable && choices < STICKY_CHOICES; i++) {
        const struct partition *other = topic->parts[(topic->sticky + i) % topic->usable];
        if (!other->offline) {
            choices++;
            best = best == NULL || other->load < best->load ? other : best;
        }
    }

    if (best != NULL) {
        topic->sticky = best->index;
    }
    topic->sticky_bytes = 0;
}

void producer_sticky_advance(struct partition *part, uint64_t bytes)
{
    struct sti_producer_topic *topic = part->topic;
    if (topic->sticky != part->index) {
        return;
    }

    topic->sticky_bytes =
        bytes > STICKY_BYTES - topic->sticky_bytes ? STICKY_BYTES : topic->sticky_bytes + bytes;
    if (topic->sticky_bytes < STICKY_BYTES) {
        return;
    }

    producer_sticky_move(topic);

    /* Nothing is sent to a partition without a leader, so only a lookup shows its return. */
    if (topic->any_offline && client_now_us() >= topic->lookup_us) {
        topic->lookup_us = client_due_us(LOOKUP_MS + (uint32_t)topic->usable);
        client_topic_refresh_start(topic->topic);
    }
}

int producer_choose_partition(const struct sti_producer_topic *topic, int32_t wanted,
                              const struct sti_producer_record *record, struct sti_err *err)
{
    if (wanted < STI_PARTITION_ANY || wanted >= topic->usable) {
        return sti_err_set(
            err, STI_E_UNKNOWN_PARTITION, "topic %s has %d partition%s; there is no partition %d",
            topic->topic->name, topic->usable, topic->usable == 1 ? "" : "s", wanted);
    }

    if (wanted >= 0) {
        return wanted;
    }

    return record->key != NULL ? sti_partition_of_key(record->key, record->key_len, topic->usable)
                               : topic->sticky;
}
