/* draft.c -- changes partitions in a draft, a shallow copy of a topic that then replaces the
 * topic in the next image. Every partition that changes gets a new partition epoch. */
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/internal.h"

int cat_no_memory(struct sti_err *err)
{
    return sti_err_set(err, STI_E_NO_MEMORY, "cluster state: out of memory");
}

const struct cat_topic *cat_find_id_bytes(const struct cat_image *image,
                                          const ProtobufCBinaryData *id)
{
    return id->len == 16 ? cat_find_id(image, id->data) : NULL;
}

struct cat_partition *cat_draft_partitions(struct cat_topic *draft, int32_t more,
                                           const int32_t *replicas, uint64_t index)
{
    size_t old_count = (size_t)draft->partition_count, replication = (size_t)draft->replication;
    struct cat_partition *all = calloc(old_count + (size_t)more + 1, sizeof *all);
    if (all == NULL) {
        return NULL;
    }
    if (old_count > 0) {
        memcpy(all, draft->partitions, old_count * sizeof *all);
    }
    for (size_t i = 0; i < (size_t)more; i++, replicas += replication) {
        all[old_count + i] = (struct cat_partition){.leader = replicas[0],
                                                    .loss_epoch = -1,
                                                    .isr = cat_replica_mask((uint32_t)replication),
                                                    .replica_count = (uint32_t)replication,
                                                    .added = index,
                                                    .replicas = replicas};
    }
    draft->partitions = all;
    draft->partition_count += more;
    return all;
}

bool cat_partition_differs(const struct cat_partition *a, const struct cat_partition *b)
{
    return a->leader != b->leader || a->leader_epoch != b->leader_epoch || a->isr != b->isr ||
           a->eligible != b->eligible || a->doubtful != b->doubtful || a->target != b->target ||
           a->joining != b->joining || a->unsynced != b->unsynced || a->restarted != b->restarted ||
           a->min_insync != b->min_insync || a->replica_count != b->replica_count ||
           a->replicas != b->replicas;
}

bool cat_change_topic(struct cat_image *next, const struct cat_topic *topic, int32_t index,
                      cat_change_fn *change, void *ctx)
{
    struct cat_topic draft = *topic;
    struct cat_partition *partitions = cat_draft_partitions(&draft, 0, NULL, 0);
    int32_t end = index < 0 ? draft.partition_count : index + 1;
    bool changed = false;
    for (int32_t i = index < 0 ? 0 : index; partitions != NULL && i < end; i++) {
        const struct cat_partition previous = partitions[i];
        if (change(ctx, next, &draft, &partitions[i]) ||
            cat_partition_differs(&previous, &partitions[i])) {
            partitions[i].epoch++;
            changed = true;
        }
    }
    bool ok = partitions != NULL && (!changed || cat_image_put(next, topic, &draft));
    free(partitions);
    return ok;
}

bool cat_change_partition(struct cat_image *next, const struct cat_topic *topic, int32_t index,
                          cat_change_fn *change, void *ctx)
{
    if (topic->image_index != next->index) {
        return cat_change_topic(next, topic, index, change, ctx);
    }
    struct cat_topic draft = *topic;
    struct cat_partition current = topic->partitions[index];
    if (change(ctx, next, &draft, &current) ||
        cat_partition_differs(&topic->partitions[index], &current)) {
        current.epoch++;
        cat_image_set(next, topic, index, &current);
    }
    return true;
}

bool cat_change_all(const struct cat_image *image, struct cat_image *next, cat_change_fn *change,
                    void *ctx)
{
    struct cat_cursor at = {0};
    const struct cat_topic *topic;
    bool ok = true;
    while (ok && (topic = cat_next(image, &at)) != NULL) {
        ok = cat_change_topic(next, topic, -1, change, ctx);
    }
    return ok;
}
