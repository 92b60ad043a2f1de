/* offsets.c -- reads committed offsets, and applies Kafka's rules for commits and deletions. */
#include "broker/groups/admission.h"
#include "broker/groups/commits.h"
#include "broker/groups/requests.h"

#include <stdlib.h>
#include <string.h>

enum { REPEATED_MAX = 1 << 20 /* bytes of metadata that a response may repeat */ };

/* ---- rows ---------------------------------------------------------------------------------- */

void grp_row_clear(struct sti_group_row *row)
{
    row->offset = -1;
    row->last_epoch = -1;
    row->metadata = NULL;
    row->metadata_len = 0;
}

bool grp_row_check(const struct grp_group *group, const struct cat_image *image,
                   struct sti_group_row *row)
{
    const struct cat_topic *cat = cat_find(image, row->topic);
    bool known = brk_id_is_zero(row->topic_id);
    if (cat == NULL || (!known && memcmp(cat->id, row->topic_id, sizeof cat->id) != 0)) {
        grp_row_fail(
            row, STI_E_UNKNOWN_TOPIC,
            cat == NULL
                ? "the topic does not exist"
                : "the topic was deleted and created again: the request refers to the old one");
        return false;
    }
    if (row->partition < 0 || row->partition >= cat->partition_count) {
        grp_row_fail(row, STI_E_UNKNOWN_PARTITION, "the topic has no such partition");
        return false;
    }
    memcpy(row->topic_id, cat->id, sizeof cat->id);
    const struct grp_topic *topic = group == NULL ? NULL : grp_find_topic(group, row->topic);
    if (topic != NULL && memcmp(topic->id, cat->id, sizeof cat->id) != 0) {
        grp_row_fail(row, STI_E_UNKNOWN_TOPIC, "the topic has just been created again; try again");
        return false;
    }
    return true;
}

/* @param strict  a pending partition is an error */
static void row_fill(const struct grp_kind *kind, struct sti_group_row *row,
                     const struct grp_topic *topic, bool strict)
{
    const struct grp_partition *p = &topic->partitions[row->partition];
    memcpy(row->topic_id, topic->id, sizeof topic->id);
    if (strict && p->txn_pending > 0) {
        grp_row_clear(row);
        grp_row_fail(row, STI_E_UNSTABLE_OFFSET,
                     "an open transaction has committed an offset; try again");
        return;
    }
    row->offset = p->offset;
    row->last_epoch = p->last_epoch;
    row->metadata = p->metadata;
    row->metadata_len = p->metadata_len;
    if (kind->describe_offset != NULL) {
        kind->describe_offset(p, row);
    }
}

/* ---- members ------------------------------------------------------------------------------- */

static int member_find(const struct grp_group *group, const struct sti_group_call *call,
                       const struct grp_member **member, struct sti_err *err)
{
    *member = grp_find_member(group, call->member_id);
    return *member != NULL
               ? STI_OK
               : sti_err_set(err, STI_E_UNKNOWN_MEMBER, "group %.80s has no member %.80s",
                             call->group, call->member_id);
}

static int stale_epoch(const struct grp_member *member, int32_t epoch, struct sti_err *err)
{
    return sti_err_set(
        err, epoch > member->notified_epoch ? STI_E_UNKNOWN_EPOCH : STI_E_STALE_EPOCH,
        "member %.80s has epoch %d, not %d", member->id, member->notified_epoch, epoch);
}

int grp_kafka_committer_check(const struct grp_group *group, const struct sti_group_call *call,
                              uint64_t now_us, const struct grp_member **limited,
                              struct sti_err *err)
{
    const struct grp_member *member;
    const char *instance_id = call->instance_id == NULL ? "" : call->instance_id;
    bool in_txn = grp_transaction_of(call) != NULL;
    *limited = NULL;
    if (call->member_epoch < 0 &&
        (group == NULL || group->member_count == 0 ||
         (in_txn && call->member_id[0] == '\0' && instance_id[0] == '\0'))) {
        return STI_OK;
    }
    if (group == NULL) {
        return sti_err_set(err, STI_E_NOT_FOUND, "there is no group %.80s", call->group);
    }
    if (group->classic != NULL) {
        int rc = grp_classic_check_commit(group, call->member_id, instance_id, call->member_epoch,
                                          now_us, err);
        /* As in Kafka, the generation is enough in a transaction: that error ends a producer. */
        return in_txn && rc == STI_E_REBALANCE_IN_PROGRESS ? STI_OK : rc;
    }
    int rc = member_find(group, call, &member, err);
    if (member == NULL) {
        return rc;
    }
    if (call->member_epoch > member->notified_epoch) {
        return stale_epoch(member, call->member_epoch, err);
    }
    /* With `dropped`, an offset could belong to a deleted topic that has the same name. */
    *limited = call->member_epoch < member->notified_epoch || member->dropped != 0 ? member : NULL;
    return STI_OK;
}

/* Check the member that a read of offsets names, if any. */
static int reader_check(const struct grp_group *group, const struct sti_group_call *call,
                        struct sti_err *err)
{
    const struct grp_member *member;
    if (group == NULL || group->member_count == 0 || group->kind != GRP_SERVER_DRIVEN ||
        (call->member_id[0] == '\0' && call->member_epoch < 0)) {
        return STI_OK;
    }
    int rc = member_find(group, call, &member, err);
    return member != NULL && call->member_epoch != member->notified_epoch
               ? stale_epoch(member, call->member_epoch, err)
               : rc;
}

/* ---- reading ------------------------------------------------------------------------------- */

/* False if the topic was deleted. The group drops it only in a later refresh. */
static bool is_current(const struct cat_image *image, const struct grp_topic *topic)
{
    const struct cat_topic *cat = cat_find(image, topic->name);
    return cat != NULL &&
           (brk_id_is_zero(topic->id) || memcmp(cat->id, topic->id, sizeof cat->id) == 0);
}

static void rows_find(const struct grp_shard *shard, const struct grp_group *group,
                      const struct cat_image *image, struct sti_group_call *call, bool strict)
{
    for (uint32_t i = 0; i < call->row_count; i++) {
        struct sti_group_row *row = call->rows[i];
        const struct grp_topic *topic = group == NULL ? NULL : grp_find_topic(group, row->topic);
        grp_row_clear(row);
        if (row->status == STI_OK && topic != NULL && row->partition >= 0 &&
            row->partition < topic->count &&
            (brk_id_is_zero(row->topic_id)
                 ? is_current(image, topic)
                 : memcmp(row->topic_id, topic->id, sizeof topic->id) == 0)) {
            row_fill(shard->kinds[group->kind], row, topic, strict);
        }
    }
}

/* Complete the call with all offsets that the caller may see.
 * @return STI_OK, STI_E_UNAVAILABLE */
static int send_all(const struct grp_shard *shard, const struct grp_group *group,
                    const struct cat_image *image, struct sti_group_call *call, bool strict,
                    struct sti_err *err)
{
    size_t max = 1;
    for (uint32_t t = 0; group != NULL && t < group->topic_count; t++) {
        max += (size_t)group->topics[t]->count;
    }
    struct sti_group_row *rows = calloc(max, sizeof *rows + sizeof(void *));
    if (rows == NULL) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "out of memory");
    }
    const struct sti_group_row **pointers = (void *)(rows + max);
    struct sti_group_info info = {
        .struct_size = sizeof info, .name = call->group, .rows = pointers};
    for (uint32_t t = 0; group != NULL && t < group->topic_count; t++) {
        const struct grp_topic *topic = group->topics[t];
        bool shown = is_current(image, topic) &&
                     brk_is_authorized(shard->broker, call->request, STI_OP_DESCRIBE,
                                       STI_RESOURCE_TOPIC, topic->name);
        for (int32_t i = 0; shown && i < topic->count; i++) {
            if (topic->partitions[i].offset >= 0 ||
                (strict && topic->partitions[i].txn_pending > 0)) {
                struct sti_group_row *row = &rows[info.row_count];
                *row = (struct sti_group_row){
                    .struct_size = sizeof *row, .partition = i, .topic = topic->name};
                row_fill(shard->kinds[group->kind], row, topic, strict);
                pointers[info.row_count++] = row;
            }
        }
    }
    const struct sti_group_info *const groups[] = {&info};
    call->groups = groups;
    call->group_count = 1;
    grp_call_end(call, STI_OK, -1, NULL);
    free(rows);
    return STI_OK;
}

/* Check the rows that rows_find has filled in. The response is encoded on the strand, so repeated
 * rows must not make it far larger than the group. @return STI_OK, STI_E_INVALID_ARGUMENT */
static int repeats_check(const struct grp_group *group, const struct sti_group_call *call,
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

int grp_fetch_offsets(struct grp_shard *shard, struct sti_group_call *call, bool stable,
                      struct sti_err *err)
{
    const struct grp_group *group = grp_find(&shard->groups, call->group);
    const struct cat_image *image = cat_get(shard->broker->catalog);
    bool kafka = (call->flags & STI_GROUP_KAFKA) != 0;
    bool strict =
        !stable && (call->flags & (STI_GROUP_REQUIRE_STABLE | STI_GROUP_AWAIT_STABLE)) != 0;
    int rc = kafka ? reader_check(group, call, err) : STI_OK;
    if (rc == STI_OK && kafka && call->rows == NULL) {
        rc = send_all(shard, group, image, call, strict, err);
    } else if (rc == STI_OK) {
        rows_find(shard, group, image, call, strict);
        rc = repeats_check(group, call, err);
        if (rc == STI_OK) {
            grp_call_end(call, STI_OK, -1, NULL);
        }
    }
    cat_unref(image);
    return rc;
}

/* ---- deleting ------------------------------------------------------------------------------ */

/* True if the valid rows name a partition twice, or one that is being written. Otherwise each
 * tombstone replaces a record that was paid for. */
static bool may_repeat_tombstones(const struct grp_group *group, const struct sti_group_call *call)
{
    bool repeats = false;
    for (int marks = 1; marks >= 0; marks--) { /* the second pass clears the marks */
        for (uint32_t i = 0; i < call->row_count; i++) {
            const struct sti_group_row *row = call->rows[i];
            struct grp_partition *p =
                row->status == STI_OK
                    ? grp_find_partition(group, row->topic, row->topic_id, row->partition)
                    : NULL;
            if (p != NULL) {
                repeats = repeats || (marks && (p->reported || p->commits_pending > 0));
                p->reported = marks;
            }
        }
    }
    return repeats;
}

int grp_delete_partitions(struct grp_shard *shard, struct sti_group_call *call, struct sti_err *err)
{
    struct grp_group *group = grp_find(&shard->groups, call->group);
    if (group == NULL || group->deleting) {
        return sti_err_set(err, STI_E_NOT_FOUND, "there is no group %.80s", call->group);
    }
    if (group->classic != NULL && group->member_count > 0 &&
        strcmp(group->classic->protocol_type, GRP_CONSUMER_TYPE) != 0) {
        return sti_err_set(err, STI_E_PRECONDITION, "group %.80s has members: stop them first",
                           call->group);
    }
    int rc = grp_admit_commit(shard, call, err);
    if (rc != STI_OK) {
        return rc;
    }
    const struct cat_image *image = cat_get(shard->broker->catalog);
    size_t len = 0;
    for (uint32_t i = 0; i < call->row_count; i++) {
        struct sti_group_row *row = call->rows[i];
        grp_row_clear(row);
        if (row->status != STI_OK || !grp_row_check(group, image, row)) {
            continue;
        }
        const struct grp_topic *topic = grp_find_topic(group, row->topic);
        const struct grp_partition *p =
            grp_find_partition(group, row->topic, row->topic_id, row->partition);
        if ((topic != NULL && topic->subscribed) || (p != NULL && p->assignee != NULL)) {
            grp_row_fail(row, STI_E_IN_USE, "a member of the group subscribes to the topic");
        } else if (p == NULL || (p->offset < 0 && p->commits_pending == 0)) {
            grp_row_fail(row, STI_E_NOT_FOUND, "the partition has no offset");
        } else if (len > GRP_WRITE_MAX) {
            grp_row_fail(row, STI_E_RESOURCE_EXHAUSTED, "delete fewer offsets at once");
        } else {
            len += grp_offset_len(group->name, row->topic);
        }
    }
    cat_unref(image);
    if (may_repeat_tombstones(group, call)) {
        rc = grp_quota_check(shard, call->request, &call->retry_after_ms, err);
    }
    if (rc == STI_OK) {
        grp_commit_rows(shard, call, len);
    }
    return rc;
}
