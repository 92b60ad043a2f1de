/* offsets.c -- reads committed offsets, and applies Kafka's rules for commits and deletions. */
#include "broker/groups/admission.h"
#include "broker/groups/commits.h"
#include "broker/groups/requests.h"
#include "lib/base/xalloc.h"

#include <stdlib.h>
#include <string.h>

enum { REPEATED_MAX = 1 << 20 /* bytes of metadata that a response may repeat */ };

/* ---- entries ------------------------------------------------------------------------------- */

void group_offset_clear_result(struct sti_group_row *entry)
{
    entry->offset = -1;
    entry->last_epoch = -1;
    entry->metadata = NULL;
    entry->metadata_len = 0;
}

bool group_offset_check(const struct consumer_group *group, const struct catalog_image *image,
                        struct sti_group_row *entry)
{
    const struct catalog_topic *catalog = catalog_find(image, entry->topic);
    bool any_id = broker_id_is_zero(entry->topic_id);
    if (catalog == NULL ||
        (!any_id && memcmp(catalog->id, entry->topic_id, sizeof catalog->id) != 0)) {
        group_offset_fail(
            entry, STI_E_UNKNOWN_TOPIC,
            catalog == NULL
                ? "the topic does not exist"
                : "the topic was deleted and created again: the request refers to the old one");
        return false;
    }

    if (entry->partition < 0 || entry->partition >= catalog->partition_count) {
        group_offset_fail(entry, STI_E_UNKNOWN_PARTITION, "the topic has no such partition");
        return false;
    }

    memcpy(entry->topic_id, catalog->id, sizeof catalog->id);

    /* The group may still have the offsets of a deleted topic with this name. */
    const struct group_topic *topic = group == NULL ? NULL : group_find_topic(group, entry->topic);
    if (topic != NULL && memcmp(topic->id, catalog->id, sizeof catalog->id) != 0) {
        group_offset_fail(entry, STI_E_UNKNOWN_TOPIC,
                          "the topic has just been created again; try again");
        return false;
    }

    return true;
}

/* @param strict  a pending partition is an error */
static void offset_fill(const struct group_kind *kind, struct sti_group_row *entry,
                        const struct group_topic *topic, bool strict,
                        const struct group_offset_query *losses)
{
    const struct group_partition *p = &topic->partitions[entry->partition];

    memcpy(entry->topic_id, topic->id, sizeof topic->id);
    if (strict && p->txn_pending > 0) {
        group_offset_clear_result(entry);
        group_offset_fail(entry, STI_E_UNSTABLE_OFFSET,
                          "an open transaction has committed an offset; try again");
        return;
    }

    entry->offset = p->offset;
    entry->last_epoch = p->last_epoch;
    entry->metadata = p->metadata;
    entry->metadata_len = p->metadata_len;

    const struct group_log_offset *loss =
        losses == NULL ? NULL : group_query_find(losses, topic->id, entry->partition);
    if (loss != NULL) {
        entry->offset = loss->epoch_end;
        entry->last_epoch = -1;
    }

    if (kind->describe_offset != NULL) {
        kind->describe_offset(p, entry);
    }
}

/* ---- members ------------------------------------------------------------------------------- */

static int member_find(const struct consumer_group *group, const struct sti_group_call *call,
                       const struct group_member **member, struct sti_err *err)
{
    *member = group_find_member(group, call->member_id);
    return *member != NULL
               ? STI_OK
               : sti_err_set(err, STI_E_UNKNOWN_MEMBER, "group %.80s has no member %.80s",
                             call->group, call->member_id);
}

/* True also for a static classic member that was replaced. It must be fenced: after UNKNOWN_MEMBER
 * it would join again, and fence its successor. */
static bool names_classic_member(const struct consumer_group *group, const char *member_id,
                                 const char *instance_id)
{
    const struct group_member *member = group_find_member(group, member_id);
    if (member != NULL || instance_id[0] == '\0') {
        return member != NULL && member->classic != NULL;
    }

    /* If the successor uses KIP-848, only the id shows the protocol: see new_id. */
    const struct group_member *successor = group_find_instance(group, instance_id);
    size_t len = strlen(instance_id);
    bool has_classic_id = strncmp(member_id, instance_id, len) == 0 && member_id[len] == '-';
    return successor != NULL && (successor->classic != NULL || has_classic_id);
}

static int stale_epoch(const struct group_member *member, int32_t epoch, struct sti_err *err)
{
    return sti_err_set(
        err, epoch > member->notified_epoch ? STI_E_UNKNOWN_EPOCH : STI_E_STALE_EPOCH,
        "member %.80s has epoch %d, not %d", member->id, member->notified_epoch, epoch);
}

int group_kafka_committer_check(const struct consumer_group *group,
                                const struct sti_group_call *call, uint64_t now_us,
                                const struct group_member **limited, struct sti_err *err)
{
    const struct group_member *member;
    const char *instance_id = call->instance_id == NULL ? "" : call->instance_id;
    bool in_txn = group_transaction_of(call) != NULL;

    *limited = NULL;

    /* A consumer that assigns its own partitions has no epoch, and may use an empty group. */
    bool is_empty = group == NULL || group->member_count == 0;
    bool is_anonymous_txn = in_txn && call->member_id[0] == '\0' && instance_id[0] == '\0';
    if (call->member_epoch < 0 && (is_empty || is_anonymous_txn)) {
        return STI_OK;
    }
    if (group == NULL) {
        return sti_err_set(err, STI_E_NOT_FOUND, "there is no group %.80s", call->group);
    }

    if (group->classic != NULL || names_classic_member(group, call->member_id, instance_id)) {
        int rc = group_classic_check_commit(group, call->member_id, instance_id, call->member_epoch,
                                            now_us, err);
        /* As in Kafka, the generation is enough in a transaction: that error ends a producer. */
        return in_txn && rc == STI_E_REBALANCE_IN_PROGRESS ? STI_OK : rc;
    }

    int rc = member_find(group, call, &member, err);
    if (member == NULL) {
        return rc;
    }
    if ((call->flags & STI_GROUP_BY_GENERATION) != 0) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "member %.80s has an epoch, not a generation",
                           member->id);
    }
    if (call->member_epoch > member->notified_epoch) {
        return stale_epoch(member, call->member_epoch, err);
    }

    /* With `dropped`, an offset could belong to a deleted topic that has the same name. */
    *limited = call->member_epoch < member->notified_epoch || member->dropped != 0 ? member : NULL;
    return STI_OK;
}

/* Check the member that a read of offsets names, if any. */
static int reader_check(const struct consumer_group *group, const struct sti_group_call *call,
                        struct sti_err *err)
{
    const struct group_member *member;
    if (group == NULL || group->member_count == 0 || group->kind != GROUP_SERVER_DRIVEN) {
        return STI_OK;
    }
    if (call->member_id[0] == '\0' && call->member_epoch < 0) {
        /* An admin client reads offsets without being a member. */
        return STI_OK;
    }

    int rc = member_find(group, call, &member, err);
    return member != NULL && member->classic == NULL && call->member_epoch != member->notified_epoch
               ? stale_epoch(member, call->member_epoch, err)
               : rc;
}

/* ---- reading ------------------------------------------------------------------------------- */

bool group_topic_is_current(const struct catalog_image *image, const struct group_topic *topic)
{
    const struct catalog_topic *catalog = catalog_find(image, topic->name);
    return catalog != NULL && (broker_id_is_zero(topic->id) ||
                               memcmp(catalog->id, topic->id, sizeof catalog->id) == 0);
}

static void offsets_find(const struct group_shard *shard, const struct consumer_group *group,
                         const struct catalog_image *image, struct sti_group_call *call,
                         bool strict, const struct group_offset_query *losses)
{
    for (uint32_t i = 0; i < call->row_count; i++) {
        struct sti_group_row *entry = call->rows[i];
        const struct group_topic *topic =
            group == NULL ? NULL : group_find_topic(group, entry->topic);

        group_offset_clear_result(entry);
        bool has_partition =
            topic != NULL && entry->partition >= 0 && entry->partition < topic->count;
        if (entry->status != STI_OK || !has_partition) {
            continue;
        }

        /* The group may still have the offsets of a deleted topic with the same name. */
        bool is_same_topic;
        if (broker_id_is_zero(entry->topic_id)) {
            is_same_topic = group_topic_is_current(image, topic);
        } else {
            is_same_topic = memcmp(entry->topic_id, topic->id, sizeof topic->id) == 0;
        }
        if (is_same_topic) {
            offset_fill(shard->kinds[group->kind], entry, topic, strict, losses);
        }
    }
}

/* Complete the call with all offsets that the caller may see. */
static void send_all(const struct group_shard *shard, const struct consumer_group *group,
                     const struct catalog_image *image, struct sti_group_call *call, bool strict,
                     const struct group_offset_query *losses)
{
    size_t max = 1;
    for (uint32_t t = 0; group != NULL && t < group->topic_count; t++) {
        max += (size_t)group->topics[t]->count;
    }

    struct sti_group_row *entries = xcalloc(max, sizeof *entries + sizeof(void *));
    const struct sti_group_row **pointers = (void *)(entries + max);
    struct sti_group_info info = {
        .struct_size = sizeof info, .name = call->group, .rows = pointers};
    for (uint32_t t = 0; group != NULL && t < group->topic_count; t++) {
        const struct group_topic *topic = group->topics[t];
        bool shown = group_topic_is_current(image, topic) &&
                     broker_is_authorized(shard->broker, call->request, STI_OP_DESCRIBE,
                                          STI_RESOURCE_TOPIC, topic->name);
        for (int32_t i = 0; shown && i < topic->count; i++) {
            /* A strict caller must also learn of a first offset whose transaction is still open. */
            if (topic->partitions[i].offset >= 0 ||
                (strict && topic->partitions[i].txn_pending > 0)) {
                struct sti_group_row *entry = &entries[info.row_count];
                *entry = (struct sti_group_row){
                    .struct_size = sizeof *entry, .partition = i, .topic = topic->name};
                offset_fill(shard->kinds[group->kind], entry, topic, strict, losses);
                pointers[info.row_count++] = entry;
            }
        }
    }

    const struct sti_group_info *const groups[] = {&info};
    call->groups = groups;
    call->group_count = 1;
    group_call_end(call, STI_OK, -1, NULL);
    free(entries);
}

/* Check the entries that offsets_find has filled in. The response is encoded on the strand, so
 * repeated entries must not make it far larger than the group. @return STI_OK,
 * STI_E_INVALID_ARGUMENT */
static int repeats_check(const struct consumer_group *group, const struct sti_group_call *call,
                         struct sti_err *err)
{
    size_t len = 0, max = REPEATED_MAX;
    for (uint32_t i = 0; i < call->row_count; i++) {
        len += call->rows[i]->metadata_len;
    }

    for (uint32_t t = 0; len > max && t < group->topic_count; t++) {
        for (int32_t i = 0; i < group->topics[t]->count; i++) {
            max += group->topics[t]->partitions[i].metadata_len;
        }
    }

    return len <= max ? STI_OK
                      : sti_err_set(err, STI_E_INVALID_ARGUMENT,
                                    "the request names partitions repeatedly");
}

int group_fetch_offsets(struct group_shard *shard, struct sti_group_call *call, bool stable,
                        const struct group_offset_query *losses, struct sti_err *err)
{
    const struct consumer_group *group = group_find(&shard->groups, call->group);
    const struct catalog_image *image = catalog_get(shard->broker->catalog);
    bool kafka = (call->flags & STI_GROUP_KAFKA) != 0;
    bool strict =
        !stable && (call->flags & (STI_GROUP_REQUIRE_STABLE | STI_GROUP_AWAIT_STABLE)) != 0;

    int rc = kafka ? reader_check(group, call, err) : STI_OK;
    if (rc == STI_OK && kafka && call->rows == NULL) {
        send_all(shard, group, image, call, strict, losses);
    } else if (rc == STI_OK) {
        offsets_find(shard, group, image, call, strict, losses);
        rc = repeats_check(group, call, err);
        if (rc == STI_OK) {
            group_call_end(call, STI_OK, -1, NULL);
        }
    }

    catalog_unref(image);
    return rc;
}

/* ---- deleting ------------------------------------------------------------------------------ */

/* True if the valid entries name a partition twice, or one that is being written. Otherwise each
 * tombstone replaces a record that was paid for. */
static bool may_repeat_tombstones(const struct consumer_group *group,
                                  const struct sti_group_call *call)
{
    bool repeats = false;
    for (int marks = 1; marks >= 0; marks--) { /* the second pass clears the marks */
        for (uint32_t i = 0; i < call->row_count; i++) {
            const struct sti_group_row *entry = call->rows[i];
            struct group_partition *p =
                entry->status == STI_OK
                    ? group_find_partition(group, entry->topic, entry->topic_id, entry->partition)
                    : NULL;
            if (p != NULL) {
                if (marks && (p->reported || p->commits_pending > 0)) {
                    repeats = true;
                }
                p->reported = marks;
            }
        }
    }

    return repeats;
}

static bool has_opaque_subscription(const struct consumer_group *group)
{
    for (uint32_t i = 0; group->classic != NULL && i < group->member_count; i++) {
        if (group->members[i]->classic->opaque) {
            return true;
        }
    }
    return false;
}

int group_delete_partitions(struct group_shard *shard, struct sti_group_call *call,
                            struct sti_err *err)
{
    struct consumer_group *group = group_find(&shard->groups, call->group);
    if (group == NULL || group->deleting) {
        return sti_err_set(err, STI_E_NOT_FOUND, "there is no group %.80s", call->group);
    }

    /* The topics that members read are known only if they use Kafka's consumer protocol. */
    if (group->classic != NULL && group->member_count > 0 &&
        strcmp(group->classic->protocol_type, GROUP_CONSUMER_TYPE) != 0) {
        return sti_err_set(err, STI_E_PRECONDITION, "group %.80s has members: stop them first",
                           call->group);
    }

    int rc = group_admit_commit(shard, call, err);
    if (rc != STI_OK) {
        return rc;
    }

    const struct catalog_image *image = catalog_get(shard->broker->catalog);
    bool may_read_all = has_opaque_subscription(group);
    size_t len = 0;
    for (uint32_t i = 0; i < call->row_count; i++) {
        struct sti_group_row *entry = call->rows[i];
        group_offset_clear_result(entry);

        if (entry->status != STI_OK || !group_offset_check(group, image, entry)) {
            continue;
        }

        const struct group_topic *topic = group_find_topic(group, entry->topic);
        const struct group_partition *p =
            group_find_partition(group, entry->topic, entry->topic_id, entry->partition);

        /* A member of KIP-848 that has unsubscribed needs no offset to give up its partitions. */
        bool is_held =
            p != NULL && p->assignee != NULL && (group->classic != NULL || !p->assignee->kafka);
        if (may_read_all || is_held || (topic != NULL && topic->subscribed)) {
            group_offset_fail(entry, STI_E_IN_USE, "a member of the group subscribes to the topic");
        } else if (p == NULL || (p->offset < 0 && p->commits_pending == 0)) {
            group_offset_fail(entry, STI_E_NOT_FOUND, "the partition has no offset");
        } else if (len > GROUP_WRITE_MAX) {
            group_offset_fail(entry, STI_E_RESOURCE_EXHAUSTED, "delete fewer offsets at once");
        } else {
            len += group_offset_len(group->name, entry->topic);
        }
    }

    catalog_unref(image);
    if (may_repeat_tombstones(group, call)) {
        rc = group_quota_check(shard, call->request, &call->retry_after_ms, err);
    }
    if (rc == STI_OK) {
        group_commit_offsets(shard, call, len);
    }

    return rc;
}
