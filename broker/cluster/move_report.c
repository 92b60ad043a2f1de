/* move_report.c -- the results of a dry run and of STI_CLUSTER_PROGRESS.
 *
 * A copy is as large as the largest replica of its partition. Nodes copy in parallel, so the time
 * left is that of the slowest node, at its rate of the last seconds.
 */
#include "broker/cluster/move_report.h"

#include <stdlib.h>
#include <string.h>

#include "lib/base/buffer.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

/* A replica that a move has added. */
struct copy {
    struct sti_replica_copy info;
    const uint8_t *topic_id;
    bool in_sync;
};

struct copies {
    struct copy *items; /* sorted by compare_partitions */
    size_t count;
};

static int compare_partitions(const void *a, const void *b)
{
    const struct copy *left = a;
    const struct copy *right = b;

    int order = memcmp(left->topic_id, right->topic_id, 16);
    if (order != 0) {
        return order;
    }
    return (left->info.partition > right->info.partition) -
           (left->info.partition < right->info.partition);
}

/* True if a partition moves, or waits for its turn in the removal of a node. */
static bool has_to_move(const struct catalog_image *image, const struct catalog_partition *p)
{
    for (uint32_t i = 0; i < p->replica_count; i++) {
        const struct catalog_node *node = catalog_node(image, p->replicas[i]);
        if (node != NULL && node->leaving) {
            return true;
        }
    }
    return p->target > 0;
}

/* List the copies without their sizes, and set call->changed. */
static int copies_list(const struct catalog_image *image, struct sti_cluster_change *call,
                       struct copies *out, struct sti_err *err)
{
    struct buffer list = {0};
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;

    if (call->topic != NULL && catalog_find(image, call->topic) == NULL) {
        return sti_err_set(err, STI_E_UNKNOWN_TOPIC, "topic %.200s does not exist", call->topic);
    }

    while ((topic = catalog_next(image, &at)) != NULL) {
        if (call->topic != NULL && strcmp(call->topic, topic->name) != 0) {
            continue;
        }

        for (int32_t i = 0; i < topic->partition_count; i++) {
            const struct catalog_partition *p = &topic->partitions[i];
            call->changed += has_to_move(image, p);

            uint32_t added = p->joining & catalog_replica_mask(p->target);
            for (; added != 0; added &= added - 1) {
                int replica = __builtin_ctz(added);
                const struct copy copy = {.info = {.struct_size = sizeof copy.info,
                                                   .topic = topic->name,
                                                   .partition = i,
                                                   .node_id = p->replicas[replica]},
                                          .topic_id = topic->id,
                                          .in_sync = (p->isr >> replica & 1u) != 0};
                buffer_put(&list, &copy, sizeof copy);
            }
        }
    }

    *out = (struct copies){.items = (void *)list.data, .count = list.len / sizeof(struct copy)};
    if (out->count > 0) {
        qsort(out->items, out->count, sizeof(struct copy), compare_partitions);
    }
    return list.failed ? sti_err_set(err, STI_E_NO_MEMORY, "out of memory") : STI_OK;
}

/* Apply the size of a replica on `node` to all copies of its partition. */
static void copies_add_size(const struct copies *copies, int32_t node,
                            const struct catalog_replica_size *size)
{
    const struct copy key = {.topic_id = size->id, .info.partition = size->partition};
    struct copy *copy = bsearch(&key, copies->items, copies->count, sizeof key, compare_partitions);
    if (copy == NULL) {
        return;
    }

    while (copy > copies->items && compare_partitions(copy - 1, &key) == 0) {
        copy--;
    }

    for (; copy < copies->items + copies->count && compare_partitions(copy, &key) == 0; copy++) {
        copy->info.total_bytes = MAX(copy->info.total_bytes, size->bytes);
        if (copy->in_sync) {
            copy->info.copied_bytes = copy->info.total_bytes;
        } else if (copy->info.node_id == node) {
            copy->info.copied_bytes = size->bytes;
        }
    }
}

/* Fill in the sizes and the pauses. @return the milliseconds left, or 0 if they are unknown */
static int64_t copies_measure(const struct copies *copies, const struct catalog_space *space)
{
    for (uint32_t n = 0; copies->count > 0 && n < space->count; n++) {
        for (uint32_t i = 0; i < space->nodes[n].replica_count; i++) {
            copies_add_size(copies, space->nodes[n].node, &space->nodes[n].replicas[i]);
        }
    }

    double longest_ms = 0;
    size_t estimated = 0;
    for (uint32_t n = 0; n < space->count; n++) {
        const struct broker_copying copying = broker_space_copying(space, n);
        bool advances = copying.bytes_per_s > 0 && !copying.paused;
        double left_bytes = 0;

        for (size_t i = 0; i < copies->count; i++) {
            struct sti_replica_copy *info = &copies->items[i].info;
            if (info->node_id == space->nodes[n].node) {
                uint64_t missing = info->total_bytes - info->copied_bytes;
                info->paused = copying.paused && missing > 0;
                left_bytes += (double)missing;
                estimated += advances || missing == 0;
            }
        }

        if (advances) {
            longest_ms = MAX(longest_ms, 1000 * left_bytes / (double)copying.bytes_per_s);
        }
    }

    bool is_known = estimated == copies->count && longest_ms < (double)INT64_MAX;
    return is_known ? (int64_t)longest_ms : 0;
}

static struct sti_node_bytes node_bytes(const struct catalog_forecast *forecast,
                                        const struct catalog_space *space)
{
    struct sti_node_bytes node = {.struct_size = sizeof node,
                                  .node_id = forecast->node,
                                  .before_bytes = forecast->before_bytes,
                                  .after_bytes = forecast->after_bytes};

    for (uint32_t i = 0; i < space->count; i++) {
        if (space->nodes[i].node == node.node_id) {
            node.free_bytes = space->nodes[i].disks[0].free_bytes;
            node.reported = true;
        }
    }
    return node;
}

static void visit(const struct catalog_image *image, const struct catalog_space *space,
                  const struct catalog_forecast *forecasts, const struct copies *copies,
                  struct sti_cluster_change *call)
{
    struct sti_node_bytes *nodes = xcalloc(image->nodes->count, sizeof *nodes);
    const struct sti_node_bytes **node_pointers = xcalloc(image->nodes->count, sizeof(void *));
    const struct sti_replica_copy **copy_pointers = xcalloc(copies->count, sizeof(void *));
    struct sti_cluster_report report = {.struct_size = sizeof report,
                                        .nodes = node_pointers,
                                        .copies = copy_pointers,
                                        .left_ms = copies_measure(copies, space)};

    for (uint32_t i = 0; i < image->nodes->count; i++) {
        if (!image->nodes->nodes[i]->controller_only) {
            nodes[i] = node_bytes(&forecasts[i], space);
            node_pointers[report.node_count++] = &nodes[i];
        }
    }
    for (size_t i = 0; i < copies->count; i++) {
        copy_pointers[report.copy_count++] = &copies->items[i].info;
    }

    call->visit(call, &report);

    free((void *)copy_pointers);
    free((void *)node_pointers);
    free(nodes);
}

int broker_move_report(const struct catalog_image *image, const struct catalog_space *space,
                       const struct catalog_plan *plan, struct sti_cluster_change *call,
                       struct sti_err *err)
{
    struct catalog_forecast *forecasts = xcalloc(image->nodes->count, sizeof *forecasts);
    struct copies copies = {0};

    /* Moves that have outgrown their disks are reported too. */
    int rc = catalog_forecast(image, space, plan, forecasts, err);
    if (rc == STI_E_PRECONDITION) {
        rc = STI_OK;
    }

    if (rc == STI_OK && call->operation == STI_CLUSTER_PROGRESS) {
        rc = copies_list(image, call, &copies, err);
    }
    if (rc == STI_OK && STI_HAS(call, visit)) {
        visit(image, space, forecasts, &copies, call);
    }

    free(copies.items);
    free(forecasts);
    return rc;
}
