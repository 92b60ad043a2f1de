/* levels.c -- the feature levels that a cluster finalizes by itself.
 *
 * No node opens a partition or serves a request below CATALOG_LEVEL_SERVING. Until then, clients
 * get the retriable error of a node that is starting. So nothing is stored in a form that the level
 * of that moment would replay differently, and requests need not check the levels up to that one.
 *
 * A node that runs and lacks that level would stop at the command, so the others wait for it. A
 * fenced one does not keep the data closed. Its registration is repeated with that level, which
 * every release applies alike. It keeps its replicas, and can return only with a newer release.
 *
 * A new cluster has no older version to go back to. When all nodes of node.cluster have registered,
 * it finalizes the highest level that they all support. The last node joins after that. A new
 * standalone node finalizes its level at its first start.
 */
#include "broker/cluster/cluster.h"

#include "streamit/minmax.h"

enum { FINALIZE_MS = 60000 /* how long the start of a standalone node waits for its level */ };

uint8_t *broker_level_command(struct broker *broker, uint32_t level, size_t *len)
{
    uint64_t key[2];
    broker->host->random(broker->host->ctx, key, sizeof key);

    const struct catalog_image *image = catalog_get(broker->catalog);
    bool is_new = image->lowest_level >= level;
    catalog_unref(image);
    return catalog_encode_level_and_key(level, key, is_new, len);
}

uint32_t broker_level_due(const struct catalog_image *image, const struct sti_node *self)
{
    bool has_all = image->nodes != NULL && image->nodes->count >= self->cluster_count;
    return MAX(has_all ? image->lowest_level : 0, CATALOG_LEVEL_SERVING);
}

static const struct catalog_node *node_below(const struct catalog_image *image, uint32_t level,
                                             bool fenced)
{
    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        const struct catalog_node *node = image->nodes->nodes[i];
        if (node->level < level && node->fenced == fenced) {
            return node;
        }
    }
    return NULL;
}

const struct catalog_node *broker_level_awaited(const struct catalog_image *image, uint32_t level)
{
    return node_below(image, level, /* fenced */ false);
}

uint8_t *broker_level_step(struct broker *broker, const struct catalog_image *image, uint32_t level,
                           size_t *len)
{
    const struct catalog_node *down = node_below(image, level, /* fenced */ true);
    if (down == NULL) {
        return broker_level_command(broker, level, len);
    }

    /* For the same process, a registration changes neither its fence nor its replicas. It is
     * refused if another process has registered since this image. */
    struct catalog_node raised = *down;
    raised.level = level;
    return catalog_encode_register(
        &(struct catalog_register){.node = &raised, .seen = image->index}, len);
}

static void standalone_done(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    struct broker *broker = proposal->broker;
    if (status != STI_OK) {
        sti_log(broker->host, STI_LOG_ERROR, "level_not_finalized", err->msg,
                STI_F_STR("code", sti_status_name(status)));
    }
    sti_work_end(broker->pending);
}

static bool is_finalized(struct broker *broker, uint32_t level)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    bool finalized = catalog_level_finalized(image, level);
    catalog_unref(image);
    return finalized;
}

int broker_level_start_standalone(struct broker *broker, struct sti_err *err)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    bool is_new = image->index == 0 && broker->host->node->last_end == STI_END_UNCLEAN;
    uint32_t level = is_new ? catalog_level() : CATALOG_LEVEL_SERVING;
    catalog_unref(image);

    if (!is_finalized(broker, level)) {
        struct broker_proposal *proposal = &broker->cluster->membership.proposal;
        size_t len = 0;
        uint8_t *command = broker_level_command(broker, level, &len);

        proposal->done = standalone_done;
        sti_work_begin(broker->pending);
        broker_propose(broker, proposal, STI_PROPOSAL_FREES_SPACE, command, len);

        /* A library that fakes the time of a process can end a timed wait at once. */
        uint64_t until_us = sti_now_us(broker->host) + FINALIZE_MS * UINT64_C(1000);
        while (sti_work_wait(broker->pending, FINALIZE_MS, NULL) != STI_OK &&
               sti_now_us(broker->host) < until_us) {
        }
    }

    if (!is_finalized(broker, CATALOG_LEVEL_SERVING)) {
        return sti_err_set(err, STI_E_IO,
                           "feature level %u could not be stored in the metadata: check the disk "
                           "of the data folder, and start again",
                           level);
    }
    return STI_OK;
}
