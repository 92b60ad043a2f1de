/* draft.c -- changes partitions in a draft, a shallow copy of a topic that then replaces the
 * topic in the next image. Every partition that changes gets a new partition epoch. */
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/internal.h"
#include "lib/base/xalloc.h"

const struct catalog_topic *catalog_find_id_bytes(const struct catalog_image *image,
                                                  const ProtobufCBinaryData *id)
{
    return id->len == 16 ? catalog_find_id(image, id->data) : NULL;
}

struct catalog_partition *catalog_draft_partitions(struct catalog_topic *draft, int32_t more,
                                                   const int32_t *replicas, uint64_t index)
{
    size_t old_count = (size_t)draft->partition_count;
    size_t replication = (size_t)draft->replication;
    struct catalog_partition *all = xcalloc(old_count + (size_t)more, sizeof *all);

    if (old_count > 0) {
        memcpy(all, draft->partitions, old_count * sizeof *all);
    }

    /* A new partition has no records, so all its replicas start in sync. */
    for (size_t i = 0; i < (size_t)more; i++, replicas += replication) {
        all[old_count + i] =
            (struct catalog_partition){.leader = replicas[0],
                                       .loss_epoch = -1,
                                       .isr = catalog_replica_mask((uint32_t)replication),
                                       .replica_count = (uint32_t)replication,
                                       .added = index,
                                       .replicas = replicas};
    }

    draft->partitions = all;
    draft->partition_count += more;
    return all;
}

bool catalog_partition_differs(const struct catalog_partition *a, const struct catalog_partition *b)
{
    return a->leader != b->leader || a->leader_epoch != b->leader_epoch || a->isr != b->isr ||
           a->eligible != b->eligible || a->may_lack_records != b->may_lack_records ||
           a->target != b->target || a->joining != b->joining || a->syncing != b->syncing ||
           a->unsynced != b->unsynced || a->restarted != b->restarted ||
           a->min_insync != b->min_insync || a->replica_count != b->replica_count ||
           a->replicas != b->replicas;
}

void catalog_change_topic(struct catalog_image *next, const struct catalog_topic *topic,
                          int32_t index, catalog_change_fn *change, void *ctx)
{
    struct catalog_topic draft = *topic;
    struct catalog_partition *partitions = catalog_draft_partitions(&draft, 0, NULL, 0);
    int32_t end = index < 0 ? draft.partition_count : index + 1;
    bool changed = false;

    for (int32_t i = index < 0 ? 0 : index; i < end; i++) {
        const struct catalog_partition previous = partitions[i];
        bool needs_epoch = change(ctx, next, &draft, &partitions[i]);
        if (needs_epoch || catalog_partition_differs(&previous, &partitions[i])) {
            partitions[i].epoch++;
            changed = true;
        }
    }

    /* An unchanged topic stays shared with the last image, so catalog_diff skips it. */
    if (changed) {
        catalog_image_put(next, topic, &draft);
    }
    free(partitions);
}

void catalog_change_partition(struct catalog_image *next, const struct catalog_topic *topic,
                              int32_t index, catalog_change_fn *change, void *ctx)
{
    if (topic->image_index != next->index) {
        catalog_change_topic(next, topic, index, change, ctx);
        return;
    }

    /* This command has copied the topic already, and no reader has seen the copy. */
    struct catalog_topic draft = *topic;
    struct catalog_partition current = topic->partitions[index];
    bool needs_epoch = change(ctx, next, &draft, &current);
    if (needs_epoch || catalog_partition_differs(&topic->partitions[index], &current)) {
        current.epoch++;
        catalog_image_set(next, topic, index, &current);
    }
}

void catalog_change_all(const struct catalog_image *image, struct catalog_image *next,
                        catalog_change_fn *change, void *ctx)
{
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;

    while ((topic = catalog_next(image, &at)) != NULL) {
        catalog_change_topic(next, topic, -1, change, ctx);
    }
}
