/* state.c -- the state of this node that the other files of the folder read and update. */
#include <stdlib.h>

#include <sys/param.h>

#include "broker/cluster/cluster.h"

uint64_t brk_session_us(const struct broker *broker)
{
    return (uint64_t)broker->cluster->conf->session_timeout_ms * 1000u;
}

void brk_disk_id(const struct broker *broker, uint8_t id[16])
{
    const char *text = broker->host->node->disk_id;
    for (int i = 0; i < 16; i++) {
        const char byte[] = {text[i * 2], text[i * 2 + 1], '\0'};
        id[i] = (uint8_t)strtoul(byte, NULL, 16);
    }
}

bool brk_is_leaving(struct broker *broker)
{
    return atomic_load(&broker->cluster->membership.leaving);
}

void brk_record_contact(struct broker *broker, uint64_t when_us)
{
    uint64_t until = when_us + brk_session_us(broker),
             previous = atomic_load(&broker->contact_until_us);
    while (until > previous &&
           !atomic_compare_exchange_weak(&broker->contact_until_us, &previous, until)) {
    }
}

struct brk_member *brk_member_find(const struct brk_controller *c, int32_t id)
{
    struct brk_member *member = c->members;
    while (member != NULL && member->id != id) {
        member = member->next;
    }
    return member;
}

struct brk_replica_end brk_replica_end_get(struct broker *broker, const uint8_t topic_id[16],
                                           int32_t partition)
{
    struct brk_replica_end end = {.known = false, .epoch = -1};
    struct brk_partition *part = NULL;
    const struct cat_image *image = cat_get(broker->catalog);
    const struct cat_topic *topic = cat_find_id(image, topic_id);
    if (topic != NULL &&
        brk_lookup(broker, topic->name, topic_id, partition, &part, NULL) == STI_OK) {
        struct brk_partition_snapshot snapshot = brk_partition_snapshot(part);
        int code = snapshot.offline_code;
        end.known = snapshot.state == BRK_PART_ONLINE;
        end.damaged = code == STI_E_DATA_LOSS;
        end.failed =
            end.damaged || code == STI_E_IO || code == STI_E_POISONED || code == STI_E_DISK_FULL;
        end.epoch = snapshot.readable ? snapshot.last_epoch : -1;
        end.start = snapshot.local_start;
        end.end = snapshot.written_end - snapshot.unreadable;
        end.high_watermark = snapshot.high_watermark;
        end.compacted_end = snapshot.compacted.end;
        end.purged_end = MIN(snapshot.compacted.purged_end, snapshot.written_end);
        end.partition_epoch = snapshot.partition_epoch;
        if (!end.known) {
            brk_open_queue_prioritize(part);
        }
        brk_partition_unref(part);
    }
    cat_unref(image);
    return end;
}
