/* partitions.c -- finds repeated partitions, and collects the addresses of new leaders. */
#include "partitions.h"

#include <string.h>
#include <sys/param.h>

#include "lib/base/siphash.h"

enum { PAUSE_MAX_MS = 64, ROWS_PER_MS = 64 };

const char *kfk_row_topic(struct kfk_request *request, const char *name)
{
    _Static_assert((int)KFK_ROW_TOPIC_MAX > (int)STI_TOPIC_NAME_MAX,
                   "a cut name is no topic's name");
    const char *cut = strnlen(name, KFK_ROW_TOPIC_MAX + 1) > KFK_ROW_TOPIC_MAX
                          ? net_arena_strndup(&request->arena, name, KFK_ROW_TOPIC_MAX)
                          : NULL;
    return cut != NULL ? cut : name;
}

bool kfk_seen_init(struct kfk_request *request, struct kfk_seen *seen, size_t count)
{
    size_t size = 4;
    *seen = (struct kfk_seen){.slots = NULL};
    if (count <= 1) {
        return true;
    }
    while (size < 2 * count) {
        size *= 2;
    }
    seen->mask = (uint32_t)(size - 1);
    seen->slots = kfk_alloc(request, size, sizeof *seen->slots);
    return seen->slots != NULL;
}

void kfk_seen_topic(struct kfk_seen *seen, const char *topic, const uint8_t *topic_id)
{
    seen->topic = topic;
    seen->topic_id = topic_id;
    if (seen->slots != NULL) {
        seen->topic_hash = topic_id != NULL ? siphash_slot(0, topic_id, KFK_UUID_LEN)
                                            : siphash_slot(0, topic, strlen(topic));
    }
}

static bool has_topic(const struct kfk_seen *seen, const struct kfk_seen_slot *slot)
{
    return seen->topic_id != NULL
               ? memcmp(slot->topic_id, seen->topic_id, KFK_UUID_LEN) == 0
               : slot->topic == seen->topic || strcmp(slot->topic, seen->topic) == 0;
}

uint32_t kfk_seen_add(struct kfk_seen *seen, int32_t partition, uint32_t row)
{
    if (seen->slots == NULL) {
        return row;
    }
    for (uint64_t at = siphash_slot(seen->topic_hash, &partition, sizeof partition);; at++) {
        struct kfk_seen_slot *slot = &seen->slots[at & seen->mask];
        if (slot->topic == NULL) {
            *slot = (struct kfk_seen_slot){seen->topic, seen->topic_id, partition, row};
            return row;
        }
        if (slot->partition == partition && has_topic(seen, slot)) {
            return slot->row;
        }
    }
}

void kfk_fetch_row_fill(struct sti_fetch_row *row, const struct kfk_fetch_request_topics *topic,
                        const char *name, const struct kfk_fetch_request_partitions *in)
{
    row->struct_size = sizeof *row;
    row->topic = name;
    memcpy(row->topic_id, topic->topic_id, sizeof row->topic_id);
    row->partition = in->partition;
    row->offset = in->fetch_offset;
    row->max_bytes = (uint32_t)MAX(in->partition_max_bytes, 0);
    row->leader_epoch = in->current_leader_epoch;
    row->last_epoch = in->last_fetched_epoch;
    row->preferred_replica = -1;
    row->slice_count = 0;
    row->aborted.len = 0;
}

void kfk_leaders_add(struct kfk_request *request, struct kfk_leaders *leaders, int32_t node_id)
{
    struct kfk_leader leader = {.node_id = node_id};
    for (uint32_t i = 0; i < leaders->count; i++) {
        if (leaders->nodes[i].node_id == node_id) {
            return;
        }
    }
    if (leaders->count < KFK_LEADERS_MAX &&
        kfk_node_find(request, node_id, &leader.host, &leader.port) == STI_OK) {
        leaders->nodes[leaders->count++] = leader;
    }
}

int16_t kfk_partition_error(int status, enum kfk_context context, bool by_id)
{
    if (by_id && status == STI_E_UNKNOWN_TOPIC) {
        return KFK_UNKNOWN_TOPIC_ID;
    }
    return kfk_error(status, context);
}

void kfk_retry(struct kfk_request *request, uint32_t *pause_ms, uint32_t rows,
               void (*step)(struct kfk_request *request))
{
    *pause_ms = MIN(MAX(2 * *pause_ms, 1 + rows / ROWS_PER_MS), PAUSE_MAX_MS);
    kfk_continue(request, *pause_ms, step);
}
