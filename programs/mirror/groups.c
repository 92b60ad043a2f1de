/* groups.c -- copies the committed offsets of groups, and names the groups that it cannot copy.
 *
 * An offset is stored with its metadata, but without a leader epoch. Java would take the source's
 * epoch for a truncation. A group that is ahead of the copy gets the end of the copy. A group that
 * has had a member in the target may have moved there already, so its offsets only move forward.
 *
 * A permanent error affects only its group, but makes --finish fail. Queue groups always have one,
 * because librdkafka cannot read their state.
 *
 * The groups of forwarders need not match --groups: without their offsets, the forwarders of the
 * target would send all records again when they take over.
 */
#include "mirror.h"
#include "streamit/gateway.h"
#include "streamit/offsets.h"
#include "streamit/queues.h"

enum {
    COMMIT_PARTITIONS_MAX = 100,
    RELEASE_MS = 5000, /* for a forwarder of the target to notice that a topic has become a copy */
    REQUESTS_MAX = 256 /* in flight to the source */
};

/* A selected group of the source. */
struct group {
    struct hash_node node;
    bool listed;        /* it is in the latest list */
    bool may_be_queue;  /* it is a queue group, or uses group.protocol=streams */
    bool has_members;   /* in the source */
    bool left_out;      /* a permanent error has been reported, and no copy has succeeded since */
    bool ahead;         /* the target keeps a higher offset, and that has been reported */
    int64_t refused_ms; /* since when the target refuses the offsets of a forwarder, or 0 */
    char name[];
};

/* ---- the list of groups ---- */

static bool is_of_forwarder(const char *name)
{
    static const char prefix[] = STI_PLUGIN_GROUP_PREFIX "forwarder.";
    return strncmp(name, prefix, sizeof prefix - 1) == 0;
}

/* Mark a group as listed, if the options select it. The first call for a list sets its state. */
static void group_add(struct mirror *m, const char *name, bool may_be_queue, bool has_members)
{
    const struct options *options = &m->options;
    bool is_excluded =
        options->exclude_groups != NULL && options_match(&options->exclude_groups_regex, name);
    if (is_excluded || !(is_of_forwarder(name) || options_match(&options->groups_regex, name))) {
        return;
    }

    uint64_t hash = hash64_text(HASH64_INIT, name);
    struct group *group = NULL;
    HASH_FOR_BUCKET (known, &m->groups, hash, struct group, node) {
        if (strcmp(known->name, name) == 0) {
            group = known;
        }
    }
    if (group == NULL) {
        size_t size = strlen(name) + 1;
        group = xcalloc(1, sizeof *group + size);
        memcpy(group->name, name, size);
        if (!hash_table_add(&m->groups, &group->node, hash)) {
            xalloc_fail();
        }
    }

    if (!group->listed) {
        group->listed = true;
        group->may_be_queue = may_be_queue;
        group->has_members = has_members;
    }
}

/* After an error, the groups of the brokers that have responded are listed.
 * @param expired  list those that StreamIt keeps for a reader that returns, instead of the others */
static int consumer_groups_list(struct mirror *m, bool expired, struct sti_err *err)
{
    rd_kafka_event_t *event = NULL;
    int rc = source_groups_list(m, expired, &event, err);
    if (rc != STI_OK) {
        rd_kafka_event_destroy(event);
        return rc;
    }

    size_t count = 0;
    const rd_kafka_ListConsumerGroups_result_t *result =
        rd_kafka_event_ListConsumerGroups_result(event);
    const rd_kafka_ConsumerGroupListing_t **groups =
        rd_kafka_ListConsumerGroups_result_valid(result, &count);
    for (size_t i = 0; i < count; i++) {
        bool is_empty = expired || rd_kafka_ConsumerGroupListing_state(groups[i]) ==
                                       RD_KAFKA_CONSUMER_GROUP_STATE_EMPTY;
        group_add(m, rd_kafka_ConsumerGroupListing_group_id(groups[i]), false, !is_empty);
    }

    const rd_kafka_error_t **errors = rd_kafka_ListConsumerGroups_result_errors(result, &count);
    if (count > 0) {
        rc = source_error(rd_kafka_error_code(errors[0]), "list groups", err);
    }
    rd_kafka_event_destroy(event);
    return rc;
}

/* Only rd_kafka_list_groups returns all kinds of groups. It cannot replace consumer_groups_list,
 * because it forgets the error of one broker when the next one responds. */
static int other_groups_list(struct mirror *m, struct sti_err *err)
{
    const struct rd_kafka_group_list *list = NULL;
    rd_kafka_resp_err_t code =
        rd_kafka_list_groups(m->source.lister, NULL, &list, source_timeout_ms(m));

    if (list != NULL) {
        for (int i = 0; i < list->group_cnt; i++) {
            /* DescribeGroups calls a group dead if it does not use the classic protocol. */
            const struct rd_kafka_group_info *info = &list->groups[i];
            bool is_classic =
                info->err == RD_KAFKA_RESP_ERR_NO_ERROR && strcmp(info->state, "Dead") != 0;
            group_add(m, info->group, !is_classic, false);
        }
        rd_kafka_group_list_destroy(list);
    }
    return source_error(code, "list groups", err);
}

/* Bring m->groups up to date. */
static void groups_list(struct mirror *m)
{
    HASH_FOR_EACH (group, &m->groups, struct group, node) {
        group->listed = false;
    }

    struct sti_err err;
    int rc = consumer_groups_list(m, /* expired */ false, &err);
    if (rc == STI_OK) {
        rc = consumer_groups_list(m, /* expired */ true, &err);
    }
    if (rc == STI_OK) {
        rc = other_groups_list(m, &err);
    }
    if (rc != STI_OK) {
        report_error(m, rc, &err);
        source_lister_close(&m->source);
    }

    HASH_FOR_EACH (group, &m->groups, struct group, node) {
        if (!group->listed) {
            hash_table_remove(&m->groups, &group->node);
            free(group);
        }
    }
}

void groups_free(struct mirror *m)
{
    HASH_FOR_EACH (group, &m->groups, struct group, node) {
        hash_table_remove(&m->groups, &group->node);
        free(group);
    }
    hash_table_fini(&m->groups);
}

/* ---- the target ---- */

static int by_partition(const void *a, const void *b)
{
    const struct sti_admin_group_offset *x = a, *y = b;
    int order = strcmp(x->topic, y->topic);
    return order != 0 ? order : x->partition - y->partition;
}

/* @param target  NULL if the target does not have the group
 * @return -1 if there is no offset */
static int64_t committed_offset(const struct sti_admin_group_description *target, const char *topic,
                                int32_t partition)
{
    if (target == NULL || target->offset_count == 0) {
        return -1;
    }

    const struct sti_admin_group_offset key = {.topic = topic, .partition = partition};
    const struct sti_admin_group_offset *found =
        bsearch(&key, target->offsets, target->offset_count, sizeof key, by_partition);
    return found == NULL ? -1 : found->committed;
}

/* Metadata that the target refuses is left out. */
static int offsets_commit(struct mirror *m, const char *name,
                          const struct sti_admin_commit *commits, size_t count, bool is_last,
                          struct sti_err *err)
{
    int rc = sti_admin_commit_offsets(m->target, name, commits, count, err);
    if (rc != STI_E_INVALID_ARGUMENT) {
        return rc;
    }

    rc = STI_OK;
    for (size_t i = 0; rc == STI_OK && i < count; i++) {
        struct sti_admin_commit commit = commits[i];
        rc = sti_admin_commit_offsets(m->target, name, &commit, 1, err);
        if (rc != STI_E_INVALID_ARGUMENT) {
            continue;
        }

        if (is_last) {
            report_line("group %s: the metadata of %s-%d is left out: %s", name, commit.topic,
                        commit.partition, err->msg);
        }
        commit.metadata = NULL;
        rc = sti_admin_commit_offsets(m->target, name, &commit, 1, err);
    }
    return rc;
}

/* Describe a group of the target, and check that it accepts offsets.
 * @param out  stays NULL if there is no such group; the caller frees it, also after an error */
static int target_group_read(struct mirror *m, const char *name,
                             struct sti_admin_group_description **out, struct sti_err *err)
{
    int rc = sti_admin_describe_group(m->target, name, out, err);
    if (rc != STI_OK) {
        return rc == STI_E_NOT_FOUND ? STI_OK : rc;
    }

    if (sti_admin_group_queue(*out) != NULL) {
        return sti_err_set(err, STI_E_PRECONDITION, "it is a queue group in the target");
    }
    /* A forwarder may read other topics while its copies wait. The target decides about that. */
    if ((*out)->member_count > 0 && !is_of_forwarder(name)) {
        return sti_err_set(err, STI_E_PRECONDITION, "it has members in the target");
    }
    return STI_OK;
}

/* The end of the copy of a partition, or -1 if it is not being copied. */
static int64_t copy_end(struct mirror *m, const rd_kafka_topic_partition_t *source)
{
    int64_t end = -1;

    state_lock();
    const struct partition *part = partition_find(m, source->topic, source->partition);
    if (part != NULL && partition_is_copying(part)) {
        end = part->acked;
    }
    state_unlock();
    return end;
}

/* The offset that the target should get for one of the source. Negative if there is none. */
static int64_t offset_in_copy(struct mirror *m, const rd_kafka_topic_partition_t *source)
{
    int64_t end = copy_end(m, source);
    return MIN(source->offset, end);
}

/* Keep --finish waiting while a forwarder of the source has a backlog. Nobody stops it with the
 * applications, so both clusters would send those records. */
static int backlog_check(struct mirror *m, const struct group *group,
                         const rd_kafka_topic_partition_list_t *offsets, struct sti_err *err)
{
    bool runs = group->has_members && is_of_forwarder(group->name);

    for (int i = 0; runs && i < offsets->cnt; i++) {
        const rd_kafka_topic_partition_t *source = &offsets->elems[i];
        if (source->offset < copy_end(m, source)) {
            return sti_err_set(err, STI_E_UNAVAILABLE,
                               "%.70s has not sent all of %.50s-%d in the source. Wait, or remove "
                               "that forwarder there, and the target sends the rest",
                               group->name, source->topic, source->partition);
        }
    }
    return STI_OK;
}

/* @param is_last  also store the offsets that have not changed, because their metadata may have */
static int offsets_store(struct mirror *m, struct group *group,
                         const rd_kafka_topic_partition_list_t *offsets, bool is_last,
                         struct sti_err *err)
{
    bool reads_copies = false;
    for (int i = 0; i < offsets->cnt; i++) {
        if (offsets->elems[i].err != RD_KAFKA_RESP_ERR_NO_ERROR) {
            return source_error(offsets->elems[i].err, group->name, err);
        }
        reads_copies = reads_copies || offset_in_copy(m, &offsets->elems[i]) >= 0;
    }
    if (!reads_copies) {
        return STI_OK;
    }

    struct sti_admin_group_description *target = NULL;
    int rc = target_group_read(m, group->name, &target, err);

    /* Members in the target may have made progress, which a copy must not undo. */
    bool only_forward = target != NULL && target->epoch > 0;

    struct sti_admin_commit *commits = must(calloc((size_t)offsets->cnt, sizeof *commits));
    size_t count = 0;
    bool is_ahead = false;
    for (int i = 0; rc == STI_OK && i < offsets->cnt; i++) {
        const rd_kafka_topic_partition_t *source = &offsets->elems[i];
        int64_t offset = offset_in_copy(m, source);
        int64_t committed = committed_offset(target, source->topic, source->partition);
        if (offset < 0 || (offset == committed && !is_last)) {
            continue;
        }
        if (only_forward && offset < committed) {
            is_ahead = is_ahead || source->offset < committed;
            continue;
        }

        struct sti_admin_commit *commit = &commits[count++];
        commit->topic = source->topic;
        commit->partition = source->partition;
        commit->offset = offset;
        if (source->metadata != NULL) {
            commit->metadata = must(strndup(source->metadata, source->metadata_size));
        }
    }
    sti_admin_group_description_free(target);

    if (is_ahead && !group->ahead) {
        report_line("warning: group %s keeps its higher offsets, because it has had members in the "
                    "target. To use those of the source, delete the group in the target",
                    group->name);
    }
    group->ahead = is_ahead;

    for (size_t i = 0; rc == STI_OK && i < count; i += COMMIT_PARTITIONS_MAX) {
        m->link.active_ms = now_ms();
        rc = offsets_commit(m, group->name, &commits[i], MIN(count - i, COMMIT_PARTITIONS_MAX),
                            is_last, err);
    }

    for (size_t i = 0; i < count; i++) {
        free((void *)(uintptr_t)commits[i].metadata);
    }
    free(commits);
    return rc;
}

/* ---- the copy ---- */

/* Ask the source for the offsets of a group. @return the queue for source_await */
static rd_kafka_queue_t *offsets_request(struct mirror *m, const char *name)
{
    /* librdkafka 2.0 aborts if it reaches the coordinator after a request has timed out. So the
     * request gets the longest timeout, and batch_copy ends it by closing the client. */
    enum { TIMEOUT_MS = 3600 * 1000 };
    char reason[200];
    rd_kafka_AdminOptions_t *options =
        rd_kafka_AdminOptions_new(m->source.offsets, RD_KAFKA_ADMIN_OP_LISTCONSUMERGROUPOFFSETS);
    (void)rd_kafka_AdminOptions_set_request_timeout(options, TIMEOUT_MS, reason, sizeof reason);

    rd_kafka_queue_t *queue = rd_kafka_queue_new(m->source.offsets);
    rd_kafka_ListConsumerGroupOffsets_t *request =
        rd_kafka_ListConsumerGroupOffsets_new(name, NULL);
    rd_kafka_ListConsumerGroupOffsets(m->source.offsets, &request, 1, options, queue);

    rd_kafka_ListConsumerGroupOffsets_destroy(request);
    rd_kafka_AdminOptions_destroy(options);
    return queue;
}

/* Wait for the response to offsets_request, and store its offsets. */
static int group_copy(struct mirror *m, struct group *group, rd_kafka_queue_t *queue,
                      int64_t due_ms, bool is_last, struct sti_err *err)
{
    rd_kafka_event_t *event = NULL;
    const rd_kafka_topic_partition_list_t *offsets = NULL;
    int64_t left_ms = due_ms - now_ms();
    int rc = source_await(queue, (int)MAX(left_ms, 0), group->name, &event, err);
    if (rc == STI_OK) {
        size_t count = 0;
        const rd_kafka_group_result_t **results = rd_kafka_ListConsumerGroupOffsets_result_groups(
            rd_kafka_event_ListConsumerGroupOffsets_result(event), &count);
        STI_ASSERT(count == 1);
        offsets = rd_kafka_group_result_partitions(results[0]);
        rc = source_error(rd_kafka_error_code(rd_kafka_group_result_error(results[0])), group->name,
                          err);
    } else if (event != NULL &&
               rd_kafka_event_error(event) == RD_KAFKA_RESP_ERR_GROUP_ID_NOT_FOUND) {
        rc = STI_OK; /* it was deleted, or is of a kind that has no committed offsets */
    }

    if (rc == STI_OK && offsets != NULL && offsets->cnt > 0) {
        rc = offsets_store(m, group, offsets, is_last, err);
        if (rc == STI_OK && is_last && m->options.finish) {
            report_error(m, backlog_check(m, group, offsets, err), err);
        }
    } else if (rc == STI_OK && group->may_be_queue) {
        rc = sti_err_set(err, STI_E_UNSUPPORTED,
                         "it is a queue group (share group), or a streams group without offsets. "
                         "Set its start with `streamit group alter` or `streamit group reset`");
    }
    rd_kafka_event_destroy(event);
    return rc;
}

/* Note a refusal by the target. @return true if it may just be too early for a forwarder's group */
static bool may_be_released(struct group *group)
{
    group->refused_ms = group->refused_ms == 0 ? now_ms() : group->refused_ms;
    return is_of_forwarder(group->name) && now_ms() - group->refused_ms < RELEASE_MS;
}

/* Copy up to REQUESTS_MAX groups. Their requests share the round trips to the source. */
static void batch_copy(struct mirror *m, struct group *const *groups, size_t count, bool is_last)
{
    if (count == 0) {
        return;
    }

    struct sti_err err;
    int rc = source_offsets_open(&m->source, groups[0]->name, &err);
    if (rc != STI_OK) {
        report_error(m, rc, &err);
        return;
    }

    rd_kafka_queue_t *queues[REQUESTS_MAX];
    for (size_t i = 0; i < count; i++) {
        queues[i] = offsets_request(m, groups[i]->name);
    }

    int64_t due_ms = now_ms() + source_timeout_ms(m);
    bool has_failed = false;
    for (size_t i = 0; i < count; i++) {
        struct group *group = groups[i];

        rc = group_copy(m, group, queues[i], due_ms, is_last, &err);
        if (rc == STI_OK) {
            group->left_out = false;
            group->refused_ms = 0;
        } else if (rc == STI_E_PRECONDITION && may_be_released(group)) {
            m->warnings++; /* without a message: it only keeps this round from being the last */
        } else if (error_is_temporary(&err)) {
            report_error(m, rc, &err);
            has_failed = true;
        } else if (!group->left_out) {
            group->left_out = true;
            report_line("warning: group %s is not copied: %s", group->name, err.msg);
        }
    }

    if (has_failed) {
        source_offsets_close(&m->source);
    }
}

/* Count the groups that are left out. They make --finish fail before it opens a topic, so that it
 * can run again. */
static void left_out_check(struct mirror *m, bool finishes)
{
    const char *example = NULL;
    size_t count = 0;
    HASH_FOR_EACH (group, &m->groups, struct group, node) {
        if (group->left_out) {
            example = group->name;
            count++;
        }
    }

    m->groups_left_out = count;
    if (example == NULL || !finishes) {
        return;
    }

    struct sti_err err;
    int rc = sti_err_set(&err, STI_E_PRECONDITION,
                         "cannot finish, because groups are not copied (%zu, such as %.80s): fix "
                         "the causes in the warnings above, or use --exclude-groups",
                         count, example);
    report_error(m, rc, &err);
}

void groups_copy(struct mirror *m, bool is_last)
{
    bool finishes = is_last && m->options.finish;
    if (m->options.groups == NULL && finishes) {
        report_line("warning: no group is copied, because --groups is not given. Forwarders of "
                    "the target send all copied records");
    }
    if (m->options.groups == NULL || m->ending) {
        return;
    }

    groups_list(m);

    struct group *batch[REQUESTS_MAX] = {NULL};
    size_t count = 0;
    HASH_FOR_EACH (group, &m->groups, struct group, node) {
        batch[count++] = group;
        if (count == REQUESTS_MAX) {
            batch_copy(m, batch, count, is_last);
            count = 0;
        }
    }
    batch_copy(m, batch, count, is_last);

    left_out_check(m, finishes);
}
