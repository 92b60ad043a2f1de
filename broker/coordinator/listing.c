/* listing.c -- decides what this node adds to a list of all groups or transactional ids.
 *
 * Each node lists the shards that it leads, and names the next node. The list is complete only if
 * every partition of the state topic has a leader that has loaded it. So the cluster state says
 * which shards a node must visit, and one that is not loaded yet fails the listing.
 *
 * Waiting does not help if a partition has no leader or is offline, or if there is no quorum. An
 * operator needs the list most then, so a caller may accept a part of it, with the reason.
 */
#include "broker/cluster/cluster.h"
#include "broker/coordinator/coordinator.h"

static bool is_offline(const struct state_topic *state_topic, int32_t index)
{
    struct broker_partition *part = NULL;
    if (broker_lookup(state_topic->broker, state_topic->name, broker_any_topic_id, index, &part,
                      NULL) != STI_OK) {
        return false;
    }

    bool offline = broker_partition_snapshot(part).state == BROKER_PART_OFFLINE;
    broker_partition_unref(part);
    return offline;
}

int coordinator_listing_begin(const struct coordinator *coordinator, bool allow_partial,
                              struct coordinator_listing *listing, struct sti_err *err)
{
    struct broker *broker = coordinator->broker;
    int32_t self = broker->host->node->node_id;
    bool is_current = broker_check_metadata_current(broker, NULL) == STI_OK;
    bool lacks_quorum = !is_current && broker_is_cut_off(broker, sti_now_us(broker->host));

    *listing = (struct coordinator_listing){.next_node = self,
                                            .skips_unavailable = allow_partial && lacks_quorum};

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic = catalog_find(image, coordinator->topic.name);
    int32_t count = topic == NULL ? 0 : MIN(topic->partition_count, COORDINATOR_SHARDS_MAX);
    int32_t unavailable = 0;
    int32_t first_leader = -1;
    bool has_offline = false;
    uint32_t nearest = UINT32_MAX;

    for (int32_t i = 0; i < count; i++) {
        int32_t leader = topic->partitions[i].leader;

        /* Without a quorum, a dead node stays the leader. The client would wait for it in vain. */
        bool is_silent = listing->skips_unavailable && leader >= 0 && leader != self &&
                         !broker_confirm_leadership(broker, &leader, 1);
        if (leader < 0 || is_silent) {
            unavailable++;
            continue;
        }

        if (first_leader < 0) {
            first_leader = leader;
        }
        if (leader == self && is_offline(&coordinator->topic, i)) {
            has_offline = true;
            unavailable++;
        } else if (leader == self) {
            listing->shards[i / 8] |= (uint8_t)(1u << i % 8);
        }

        uint32_t distance = (uint32_t)leader - (uint32_t)self - 1u; /* lower ids wrap around */
        if (distance < nearest) {
            nearest = distance;
            listing->next_node = leader;
        }
    }
    catalog_unref(image);

    if (listing->skips_unavailable) {
        (void)sti_err_set(&listing->omission, STI_OK,
                          "node %d has no contact to a quorum of voters, so only the coordinators "
                          "that respond are asked",
                          self);
        return STI_OK;
    }

    /* An outdated cluster state must not tell the client that there are no other coordinators. */
    if (listing->next_node == self && !is_current) {
        listing->next_node = -1;
    }

    /* A client asks every leader, so one error tells it of a partition that has none. Kafka's tools
     * then still show what the other nodes list. */
    bool must_fail = has_offline || first_leader < 0 || first_leader == self;
    if (unavailable == 0 || !(allow_partial || must_fail)) {
        return STI_OK;
    }

    (void)sti_err_set(&listing->omission, STI_OK,
                      "%d of %d partitions of %s have no leader or are offline", unavailable, count,
                      coordinator->topic.name);
    if (allow_partial) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_UNAVAILABLE, "the list would be incomplete: %.200s",
                       listing->omission.msg);
}

int32_t coordinator_listing_next(const struct coordinator_listing *listing, int32_t from)
{
    for (int32_t i = from; i < COORDINATOR_SHARDS_MAX; i++) {
        if ((listing->shards[i / 8] >> i % 8 & 1) != 0) {
            return i;
        }
    }
    return -1;
}
