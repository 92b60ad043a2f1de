/* lost_offsets.c -- keeps a group from skipping records after a log has lost its end.
 *
 * A commit can outlive the records below it, and new records then get their offsets. Many clients
 * cannot detect that. So each commit is stored with its *commit epoch*: the leader epoch that its
 * partition has at that time. If records may have been lost since, the leader is asked where that
 * epoch ends in its log, and the group continues there at the latest.
 *
 * The correction is not stored. It follows from the commit and the log, so neither new records nor
 * another crash can change it. A queue group compares its own state with the log: see ../queues.
 */
#include "broker/groups/lost_offsets.h"

#include "broker/groups/requests.h"

/* ---- the commit epoch ------------------------------------------------------------------------ */

/* True if this node leads the partition, and its log ends before the offset. */
static bool is_beyond_log_end(struct broker *broker, const struct sti_group_row *entry)
{
    struct broker_partition *part;
    struct sti_err err;

    if (broker_lookup(broker, entry->topic, entry->topic_id, entry->partition, &part, &err) !=
        STI_OK) {
        return false;
    }

    /* The usual commit needs no lock. */
    bool is_beyond = entry->offset > broker_log_end(part) && broker_partition_snapshot(part).leads;
    broker_partition_unref(part);
    return is_beyond;
}

void group_set_commit_epochs(struct broker *broker, const struct consumer_group *group,
                             struct sti_group_call *call)
{
    const struct catalog_image *image = catalog_get(broker->catalog);

    for (uint32_t i = 0; i < call->row_count; i++) {
        struct sti_group_row *entry = call->rows[i];
        group_entry_set_commit_epoch(entry, -1);
        if (call->operation != STI_GROUP_COMMIT || entry->status != STI_OK || entry->offset <= 0) {
            continue;
        }

        const struct catalog_topic *topic = catalog_find_id(image, entry->topic_id);
        if (topic == NULL || entry->partition >= topic->partition_count) {
            continue;
        }

        /* No record before the offset is newer than the current leader. A commit beyond the log end
         * is deliberate and names no record, so it gets no epoch and never moves. Only the leader
         * knows that end: on another coordinator, such a commit moves back after a loss. */
        int32_t epoch = topic->partitions[entry->partition].leader_epoch;
        if (group->kind != GROUP_QUEUE && !is_beyond_log_end(broker, entry)) {
            group_entry_set_commit_epoch(entry, epoch);
        }

        /* The state of a queue has its own epoch, but a start or a reset may lack one. */
        if (group->kind == GROUP_QUEUE && entry->last_epoch < 0 && group_metadata_len(entry) == 0) {
            entry->last_epoch = epoch;
        }
    }

    catalog_unref(image);
}

/* @param catalog  NULL if the topic was deleted */
static int32_t epoch_to_check(const struct broker *broker, const struct catalog_topic *catalog,
                              const struct group_topic *topic, int32_t partition)
{
    int32_t epoch = topic->partitions[partition].commit_epoch;
    if (epoch < 0 || catalog == NULL || partition >= catalog->partition_count) {
        return -1;
    }

    /* A cluster records each loss. A single node raises its epochs whenever one is possible. */
    const struct catalog_partition *p = &catalog->partitions[partition];
    int32_t loss_epoch = broker->clustered ? p->loss_epoch : p->leader_epoch;
    return epoch < loss_epoch ? epoch : -1;
}

int32_t group_epoch_to_check(struct broker *broker, const struct group_topic *topic,
                             int32_t partition)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    int32_t epoch = epoch_to_check(broker, catalog_find_id(image, topic->id), topic, partition);

    catalog_unref(image);
    return epoch;
}

/* ---- reads of offsets ------------------------------------------------------------------------ */

/* The commits that must be compared with their logs. Without a query, they are only counted. */
struct unchecked {
    struct group_offset_query *query;
    size_t count, text_len;
};

/* Collect those of the partitions [first, end) of a topic. */
static void collect_topic(const struct broker *broker, const struct catalog_image *image,
                          const struct group_topic *topic, int32_t first, int32_t end,
                          struct unchecked *out)
{
    const struct catalog_topic *catalog = catalog_find_id(image, topic->id);
    const char *name = NULL;

    for (int32_t i = first; i < end; i++) {
        int32_t epoch = epoch_to_check(broker, catalog, topic, i);
        if (epoch < 0) {
            continue;
        }

        if (name == NULL) {
            name = out->query == NULL ? topic->name : group_query_text(out->query, topic->name);
            out->text_len += strlen(name) + 1;
        }
        out->count++;

        if (out->query != NULL) {
            const struct sti_group_start from = {.offset = topic->partitions[i].offset};
            group_query_add(out->query, name, topic->id, i, from)->commit_epoch = epoch;
        }
    }
}

/* Collect those that a call reads. @param group  may be NULL @param call  NULL: all */
static void collect(struct broker *broker, const struct catalog_image *image,
                    const struct consumer_group *group, const struct sti_group_call *call,
                    struct unchecked *out)
{
    if (group == NULL) {
        return;
    }

    if (call == NULL || call->rows == NULL) {
        for (uint32_t t = 0; t < group->topic_count; t++) {
            collect_topic(broker, image, group->topics[t], 0, group->topics[t]->count, out);
        }
        return;
    }

    for (uint32_t i = 0; i < call->row_count; i++) {
        const struct sti_group_row *entry = call->rows[i];
        const struct group_topic *topic =
            entry->status == STI_OK ? group_find_topic(group, entry->topic) : NULL;
        if (topic != NULL && entry->partition >= 0 && entry->partition < topic->count) {
            collect_topic(broker, image, topic, entry->partition, entry->partition + 1, out);
        }
    }
}

static size_t count_unchecked(struct broker *broker, const struct consumer_group *group,
                              const struct sti_group_call *call)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    struct unchecked found = {.query = NULL};

    collect(broker, image, group, call, &found);
    catalog_unref(image);
    return found.count;
}

/* Take the response of a leader, unless another commit has taken effect since the query.
 * @return true if records below the commit are lost */
static bool take_response(struct group_shard *shard, const struct consumer_group *group,
                          const struct group_log_offset *entry)
{
    struct group_partition *p =
        group_find_partition(group, entry->topic, entry->topic_id, entry->partition);
    if (p == NULL || p->commit_epoch != entry->commit_epoch || entry->epoch_end < 0) {
        return false;
    }

    if (p->offset <= entry->epoch_end) {
        p->commit_epoch = entry->leader_epoch; /* only a later loss needs another check */
        return false;
    }

    /* The commit itself stays, so that a member which polls can tell its application. */
    sti_log(shard->broker->host, STI_LOG_WARN, "group_offset_cut",
            "the log has lost records that a group has read: the group continues earlier",
            STI_F_STR("group", group->name), STI_F_STR("topic", entry->topic),
            STI_F_INT("partition", entry->partition), STI_F_INT("from", p->offset),
            STI_F_INT("to", entry->epoch_end));
    return true;
}

static void on_checked(struct group_offset_query *query)
{
    struct group_shard *shard = query->shard;
    struct sti_group_call *call = query->user;
    struct sti_err err;
    int32_t leader;

    int rc = coordinator_check_serving(&shard->base, &leader, &err);
    const struct consumer_group *group =
        rc == STI_OK ? group_find(&shard->groups, call->group) : NULL;

    /* Keep only the entries with a loss. An offline partition is served with its commit, or it
     * would stop the group in all other partitions too. */
    uint32_t lost = 0, offline = 0;
    for (uint32_t i = 0; group != NULL && i < query->count; i++) {
        offline += query->offsets[i].epoch_end == GROUP_EPOCH_END_UNKNOWN;
        if (take_response(shard, group, &query->offsets[i])) {
            query->offsets[lost++] = query->offsets[i];
        }
    }
    query->count = lost;
    group_query_sort(query);

    if (rc == STI_OK && count_unchecked(shard->broker, group, call) > lost + offline) {
        leader = shard->broker->host->node->node_id;
        rc = sti_err_set(&err, STI_E_UNAVAILABLE,
                         "the group's offsets are being compared with the logs; try again");
    }

    if (rc == STI_OK) {
        rc = group_fetch_offsets(shard, call, /* stable */ false, query, &err);
    }
    if (rc != STI_OK) {
        group_call_end(call, rc, leader, &err);
    }
    group_query_free(query);
}

int group_fetch_checked_offsets(struct group_shard *shard, struct sti_group_call *call, bool stable,
                                struct sti_err *err)
{
    const struct consumer_group *group = group_find(&shard->groups, call->group);
    const struct catalog_image *image = catalog_get(shard->broker->catalog);
    struct unchecked found = {.query = NULL};
    int rc = STI_OK;

    /* Both passes use one image, so that the query has room for what the second one finds. */
    collect(shard->broker, image, group, call, &found);
    if (found.count > 0) {
        rc = group_query_for(shard, call, found.count, found.text_len, on_checked, &found.query,
                             err);
    }
    if (found.query != NULL) {
        collect(shard->broker, image, group, call, &found);
        group_query_send(found.query);
    }
    catalog_unref(image);

    return found.count == 0 ? group_fetch_offsets(shard, call, stable, NULL, err) : rc;
}

/* ---- members that keep running --------------------------------------------------------------- */

static bool has_any_offset(const struct consumer_group *group)
{
    bool any = false;
    for (uint32_t t = 0; !any && t < group->topic_count; t++) {
        any = group_has_offsets(group->topics[t]);
    }
    return any;
}

void group_evict_after_power_loss(struct group_shard *shard)
{
    struct broker *broker = shard->broker;
    if (broker->clustered || broker->host->node->last_end != STI_END_POWER_LOST) {
        return;
    }

    GROUP_FOR_EACH (group, &shard->groups) {
        /* A position can be beyond the loss even if its commit is 0. But without any offset, a
         * member that joins again may start at the end, and so skip more. */
        if (group->member_count == 0 || !has_any_offset(group)) {
            continue;
        }

        /* Backwards, because a removal fills its place with the last member. Clients of the other
         * protocols send leader epochs in their fetches. */
        for (uint32_t i = group->member_count; i > 0; i--) {
            if (i <= group->member_count && group->members[i - 1]->classic != NULL) {
                group_evict(shard, group, group->members[i - 1],
                            "the node has lost power, so the member must read its offsets again");
            }
        }
    }
}
