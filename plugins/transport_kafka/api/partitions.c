/* partitions.c -- finds repeated partitions, and collects the addresses of new leaders. */
#include "partitions.h"

#include <string.h>

#include "lib/base/siphash.h"
#include "streamit/minmax.h"

enum { PAUSE_MAX_MS = 64, PARTITIONS_PER_MS = 64 };

const char *kafka_partition_topic(struct kafka_request *request, const char *name)
{
    _Static_assert((int)KAFKA_PARTITION_TOPIC_MAX > (int)STI_TOPIC_NAME_MAX,
                   "a cut name is no topic's name");
    const char *cut = strnlen(name, KAFKA_PARTITION_TOPIC_MAX + 1) > KAFKA_PARTITION_TOPIC_MAX
                          ? net_arena_strndup(&request->arena, name, KAFKA_PARTITION_TOPIC_MAX)
                          : NULL;
    return cut != NULL ? cut : name;
}

bool kafka_seen_init(struct kafka_request *request, struct kafka_seen *seen, size_t count)
{
    size_t size = 4;

    *seen = (struct kafka_seen){.slots = NULL};
    if (count <= 1) {
        return true;
    }

    while (size < 2 * count) {
        size *= 2;
    }

    seen->mask = (uint32_t)(size - 1);
    seen->slots = kafka_alloc(request, size, sizeof *seen->slots);
    return seen->slots != NULL;
}

void kafka_seen_topic(struct kafka_seen *seen, const char *topic, const uint8_t *topic_id)
{
    seen->topic = topic;
    seen->topic_id = topic_id;

    if (seen->slots != NULL) {
        seen->topic_hash = topic_id != NULL ? siphash_slot(0, topic_id, KAFKA_UUID_LEN)
                                            : siphash_slot(0, topic, strlen(topic));
    }
}

static bool has_topic(const struct kafka_seen *seen, const struct kafka_seen_slot *slot)
{
    return seen->topic_id != NULL
               ? memcmp(slot->topic_id, seen->topic_id, KAFKA_UUID_LEN) == 0
               : slot->topic == seen->topic || strcmp(slot->topic, seen->topic) == 0;
}

uint32_t kafka_seen_add(struct kafka_seen *seen, int32_t partition, uint32_t entry)
{
    if (seen->slots == NULL) {
        return entry;
    }

    for (uint64_t at = siphash_slot(seen->topic_hash, &partition, sizeof partition);; at++) {
        struct kafka_seen_slot *slot = &seen->slots[at & seen->mask];
        if (slot->topic == NULL) {
            *slot = (struct kafka_seen_slot){seen->topic, seen->topic_id, partition, entry};
            return entry;
        }

        if (slot->partition == partition && has_topic(seen, slot)) {
            return slot->entry;
        }
    }
}

void kafka_fetch_partition_fill(struct sti_fetch_row *partition,
                                const struct kafka_fetch_request_topics *topic, const char *name,
                                const struct kafka_fetch_request_partitions *in)
{
    partition->struct_size = sizeof *partition;
    partition->topic = name;
    memcpy(partition->topic_id, topic->topic_id, sizeof partition->topic_id);
    partition->partition = in->partition;
    partition->offset = in->fetch_offset;
    partition->max_bytes = (uint32_t)MAX(in->partition_max_bytes, 0);
    partition->leader_epoch = in->current_leader_epoch;
    partition->last_epoch = in->last_fetched_epoch;
    partition->preferred_replica = -1;
    partition->slice_count = 0;
    partition->aborted.len = 0;
}

void kafka_leaders_add(struct kafka_request *request, struct kafka_leaders *leaders,
                       int32_t node_id)
{
    struct kafka_leader leader = {.node_id = node_id};
    for (uint32_t i = 0; i < leaders->count; i++) {
        if (leaders->nodes[i].node_id == node_id) {
            return;
        }
    }

    if (leaders->count < KAFKA_LEADERS_MAX &&
        kafka_node_find(request, node_id, &leader.host, &leader.port) == STI_OK) {
        leaders->nodes[leaders->count++] = leader;
    }
}

int16_t kafka_partition_error(int status, enum kafka_context context, bool by_id)
{
    if (by_id && status == STI_E_UNKNOWN_TOPIC) {
        return KAFKA_UNKNOWN_TOPIC_ID;
    }
    return kafka_error(status, context);
}

void kafka_retry(struct kafka_request *request, uint32_t *pause_ms, uint32_t count,
                 void (*step)(struct kafka_request *request))
{
    *pause_ms = MIN(MAX(2 * *pause_ms, 1 + count / PARTITIONS_PER_MS), PAUSE_MAX_MS);
    kafka_continue(request, *pause_ms, step);
}
