/* fetch_racks.c -- sends a consumer to a follower in its rack, and back to the leader (KIP-392).
 *
 * partition/readers.c decides which followers can serve. Only leaders look at the option, so two
 * nodes that disagree on it do not send a consumer back and forth.
 */
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/requests/fetch.h"

/* True if this node is drained or stops. Its followers then send their consumers back. */
static bool is_going_away(struct broker *broker)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_node *self = catalog_node(image, broker->host->node->node_id);
    bool drained = self != NULL && catalog_node_avoids_leading(self);
    catalog_unref(image);

    return drained || broker_is_leaving(broker);
}

void broker_fetch_set_rack(struct broker_fetch *f)
{
    const struct sti_fetch *call = f->call;

    if (!f->broker->clustered || call->rack == NULL || call->rack[0] == '\0') {
        return;
    }

    f->rack = call->rack;
    f->in_rack = strcmp(f->rack, f->broker->cluster->conf->rack) == 0 && !is_going_away(f->broker);
}

/* Keep the nodes that are in the consumer's rack, and that it can reach. @return their number */
static uint32_t keep_near(const struct broker_fetch *f, int32_t *nodes, uint32_t count)
{
    const struct catalog_image *image = catalog_get(f->broker->catalog);

    uint32_t kept = 0;
    for (uint32_t i = 0; i < count; i++) {
        const struct catalog_node *node = catalog_node(image, nodes[i]);
        if (node == NULL || node->fenced || catalog_node_avoids_leading(node)) {
            continue;
        }
        if (strcmp(node->rack, f->rack) == 0 &&
            broker_listener_of(node, f->call->request) != NULL) {
            nodes[kept++] = nodes[i];
        }
    }

    catalog_unref(image);
    return kept;
}

bool broker_fetch_redirect(struct broker_fetch_partition *partition)
{
    struct broker_fetch *f = partition->fetch;
    int32_t nodes[CATALOG_REPLICATION_MAX];

    if (!f->broker->requests->conf->follower_reads) {
        return false;
    }

    uint32_t count = broker_serving_followers(partition->part, partition->data->offset, nodes);
    if (count > 0) {
        count = keep_near(f, nodes, count);
    }
    if (count == 0) {
        return false;
    }

    /* All consumers of a partition get the same follower, and share its cache. */
    partition->data->preferred_replica = nodes[(uint32_t)partition->part->index % count];
    partition->reader.redirected = f->respond_now = true;
    sti_metric_add(f->broker->metrics.fetch_redirects, 1);
    return true;
}

/* True for the errors that the log of another replica may not have. */
static bool depends_on_replica(int status)
{
    return status == STI_E_OFFSET_OUT_OF_RANGE || status == STI_E_DATA_LOSS || status == STI_E_IO ||
           status == STI_E_UNAVAILABLE;
}

void broker_fetch_refer_to_leader(struct broker_fetch_partition *partition)
{
    struct sti_fetch_row *out = partition->data;
    if (partition->reader.follows && depends_on_replica(out->status)) {
        out->leader_hint = broker_partition_snapshot(partition->part).leader;
        out->status =
            sti_err_set(&out->err, STI_E_NOT_LEADER,
                        "%s-%d: this follower cannot serve offset %lld: fetch from the leader",
                        partition->part->topic, partition->part->index, (long long)out->offset);
    }

    /* After the error alone, librdkafka stays at a follower as long as the leader is the same. */
    bool knows_leader = out->leader_epoch < 0 || out->leader_epoch == out->current_leader_epoch;
    out->preferred_replica =
        out->status == STI_E_NOT_LEADER && knows_leader ? out->leader_hint : -1;
}
