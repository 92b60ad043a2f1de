/* state.c -- the state of this node that the other files of the folder read and update. */
#include <stdlib.h>

#include "broker/cluster/cluster.h"
#include "streamit/minmax.h"

uint64_t broker_session_us(const struct broker *broker)
{
    return (uint64_t)broker->cluster->conf->session_timeout_ms * 1000u;
}

void broker_disk_id(const struct broker *broker, uint8_t id[16])
{
    const char *text = broker->host->node->disk_id;
    for (int i = 0; i < 16; i++) {
        const char byte[] = {text[i * 2], text[i * 2 + 1], '\0'};
        id[i] = (uint8_t)strtoul(byte, NULL, 16);
    }
}

bool broker_is_leaving(struct broker *broker)
{
    return atomic_load(&broker->cluster->membership.leaving);
}

void broker_record_contact(struct broker *broker, uint64_t when_us)
{
    uint64_t until = when_us + broker_session_us(broker);
    uint64_t previous = atomic_load(&broker->contact_until_us);
    while (until > previous &&
           !atomic_compare_exchange_weak(&broker->contact_until_us, &previous, until)) {
    }
}

struct broker_member *broker_member_find(const struct broker_controller *c, int32_t id)
{
    struct broker_member *member = c->members;
    while (member != NULL && member->id != id) {
        member = member->next;
    }
    return member;
}

/* Return a local replica with a reference, or NULL. */
static struct broker_partition *replica_find(struct broker *broker, const uint8_t topic_id[16],
                                             int32_t partition)
{
    struct broker_partition *part = NULL;
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic = catalog_find_id(image, topic_id);
    bool found = topic != NULL &&
                 broker_lookup(broker, topic->name, topic_id, partition, &part, NULL) == STI_OK;

    catalog_unref(image);
    return found ? part : NULL;
}

Streamit__Internal__Arrivals *
broker_replica_arrivals_get(struct broker *broker, const uint8_t topic_id[16], int32_t partition)
{
    struct broker_partition *part = replica_find(broker, topic_id, partition);
    if (part == NULL) {
        return NULL;
    }

    Streamit__Internal__Arrivals *arrivals = broker_arrivals_export(part, true);
    broker_partition_unref(part);
    return arrivals;
}

struct broker_replica_end broker_replica_end_get(struct broker *broker, const uint8_t topic_id[16],
                                                 int32_t partition)
{
    struct broker_replica_end end = {.known = false, .epoch = -1};
    struct broker_partition *part = replica_find(broker, topic_id, partition);

    if (part != NULL) {
        struct broker_partition_snapshot snapshot = broker_partition_snapshot(part);
        int code = snapshot.offline_code;
        bool disk_down = broker_disk_is_down(broker_partition_disk(part));
        end.known = snapshot.state == BROKER_PART_ONLINE && !disk_down;
        end.corrupt = code == STI_E_DATA_LOSS;
        end.failed = end.corrupt || disk_down || code == STI_E_IO || code == STI_E_POISONED ||
                     code == STI_E_DISK_FULL;
        end.epoch = snapshot.readable ? snapshot.last_epoch : -1;
        end.start = snapshot.local_start;
        end.end = snapshot.written_end - snapshot.unreadable;
        end.high_watermark = snapshot.high_watermark;
        end.compacted_end = snapshot.compacted.end;
        end.purged_end = MIN(snapshot.compacted.purged_end, snapshot.written_end);
        end.partition_epoch = snapshot.partition_epoch;
        end.epoch_count = broker_epochs_newest(part, end.epochs, BROKER_END_EPOCHS_MAX);

        if (!end.known) {
            /* An election may be waiting for this log. */
            broker_open_queue_prioritize(part);
        }
        broker_partition_unref(part);
    }

    return end;
}
