/* groups.c -- copies the committed offsets of groups.
 *
 * An offset is stored with its metadata, but without a leader epoch. Java would take the
 * source's epoch for a truncation. A group that is ahead of the copy gets the end of the copy. A group that
 * has had a member in the target has moved, and is left alone. So is a queue group of the target.
 * librdkafka does not list those of the source.
 */
#include "mirror.h"
#include "streamit/offsets.h"
#include "streamit/queues.h"

enum { COMMIT_ROWS_MAX = 100 };

static int by_partition(const void *a, const void *b)
{
    const struct sti_admin_group_offset *x = a, *y = b;
    int order = strcmp(x->topic, y->topic);
    return order != 0 ? order : x->partition - y->partition;
}

/* @param group  NULL if the target does not have the group */
static bool is_committed(const struct sti_admin_group_description *group,
                         const struct sti_admin_commit *at)
{
    const struct sti_admin_group_offset key = {.topic = at->topic, .partition = at->partition};
    const struct sti_admin_group_offset *found =
        group == NULL || group->offset_count == 0
            ? NULL
            : bsearch(&key, group->offsets, group->offset_count, sizeof key, by_partition);
    return found != NULL && found->committed == at->offset;
}

/* Commit the rows, and free their metadata. Metadata that the target refuses is left out. */
static int rows_commit(struct mirror *m, const char *name, const struct sti_admin_commit *rows,
                       size_t count, bool is_last, struct sti_err *err)
{
    int rc = sti_admin_commit_offsets(m->target, name, rows, count, err);
    bool one_by_one = rc == STI_E_INVALID_ARGUMENT;
    rc = one_by_one ? STI_OK : rc;
    for (size_t i = 0; i < count; i++) {
        struct sti_admin_commit row = rows[i];
        if (one_by_one && rc == STI_OK &&
            (rc = sti_admin_commit_offsets(m->target, name, &row, 1, err)) ==
                STI_E_INVALID_ARGUMENT) {
            if (is_last) {
                report_line("group %s: the metadata of %s-%d is left out: %s", name, row.topic,
                            row.partition, err->msg);
            }
            row.metadata = NULL;
            rc = sti_admin_commit_offsets(m->target, name, &row, 1, err);
        }
        free((void *)(uintptr_t)rows[i].metadata);
    }
    return rc;
}

/* @param is_last  also store the offsets that have not changed, because their metadata may have
 * @return STI_E_PRECONDITION if the group must be left alone */
static int offsets_store(struct mirror *m, const char *name,
                         const rd_kafka_topic_partition_list_t *offsets, bool is_last,
                         struct sti_err *err)
{
    struct sti_admin_commit rows[COMMIT_ROWS_MAX] = {0};
    size_t count = 0;
    struct sti_admin_group_description *group = NULL;
    int rc = sti_admin_describe_group(m->target, name, &group, err);
    if (rc == STI_OK && sti_admin_group_queue(group) != NULL) {
        rc = sti_err_set(err, STI_E_PRECONDITION, "it is a queue group in the target");
    } else if (rc == STI_OK && (group->epoch > 0 || group->member_count > 0)) {
        rc = sti_err_set(err, STI_E_PRECONDITION, "it has had a member in the target");
    } else if (rc == STI_E_NOT_FOUND) {
        rc = STI_OK;
    }
    for (int i = 0; rc == STI_OK && offsets != NULL && i < offsets->cnt; i++) {
        const rd_kafka_topic_partition_t *row = &offsets->elems[i];
        const struct partition *part = partition_find(m, row->topic, row->partition);
        if (part == NULL || !part->running || part->comparing) {
            continue;
        }
        struct sti_admin_commit at = {.topic = row->topic,
                                      .partition = row->partition,
                                      .offset = MIN(row->offset, part->end)};
        report_error(m, source_error(row->err, name, err), err);
        if (row->err == RD_KAFKA_RESP_ERR_NO_ERROR && at.offset >= 0 &&
            (is_last || !is_committed(group, &at))) {
            at.metadata =
                row->metadata == NULL ? NULL : must(strndup(row->metadata, row->metadata_size));
            rows[count++] = at;
        }
        if (count == COMMIT_ROWS_MAX) {
            rc = rows_commit(m, name, rows, count, is_last, err);
            count = 0;
        }
    }
    sti_admin_group_description_free(group);
    return count > 0 ? rows_commit(m, name, rows, count, is_last, err) : rc;
}

static int group_copy(struct mirror *m, const char *name, bool is_last, struct sti_err *err)
{
    rd_kafka_queue_t *queue = rd_kafka_queue_new(m->source.admin);
    rd_kafka_ListConsumerGroupOffsets_t *request =
        rd_kafka_ListConsumerGroupOffsets_new(name, NULL);
    rd_kafka_event_t *event = NULL;
    const rd_kafka_group_result_t **results = NULL;
    size_t count = 0;
    rd_kafka_ListConsumerGroupOffsets(m->source.admin, &request, 1, NULL, queue);
    rd_kafka_ListConsumerGroupOffsets_destroy(request);
    int rc = source_await(m, queue, name, &event, err);
    if (rc == STI_OK) {
        results = rd_kafka_ListConsumerGroupOffsets_result_groups(
            rd_kafka_event_ListConsumerGroupOffsets_result(event), &count);
    }
    if (count > 0 &&
        (rc = source_error(rd_kafka_error_code(rd_kafka_group_result_error(results[0])), name,
                           err)) == STI_OK) {
        rc = offsets_store(m, name, rd_kafka_group_result_partitions(results[0]), is_last, err);
    }
    rd_kafka_event_destroy(event);
    return rc;
}

void groups_copy(struct mirror *m, bool is_last)
{
    rd_kafka_event_t *event = NULL;
    const rd_kafka_ConsumerGroupListing_t **groups = NULL;
    size_t count = 0, error_count = 0;
    struct sti_err err;
    if (m->options.groups == NULL || m->failure.code != STI_OK) {
        return;
    }
    int rc = source_groups_list(m, &event, &err);
    if (rc == STI_OK) {
        const rd_kafka_ListConsumerGroups_result_t *result =
            rd_kafka_event_ListConsumerGroups_result(event);
        const rd_kafka_error_t **errors =
            rd_kafka_ListConsumerGroups_result_errors(result, &error_count);
        groups = rd_kafka_ListConsumerGroups_result_valid(result, &count);
        rc = error_count == 0 ? rc
                              : source_error(rd_kafka_error_code(errors[0]), "list groups", &err);
    }
    report_error(m, rc, &err);
    bool is_complete = rc == STI_OK;
    for (size_t i = 0; i < count && m->failure.code == STI_OK; i++) {
        const char *name = rd_kafka_ConsumerGroupListing_group_id(groups[i]);
        rc = options_match(&m->options.groups_regex, name) ? group_copy(m, name, is_last, &err)
                                                           : STI_OK;
        if (rc != STI_E_PRECONDITION) {
            report_error(m, rc, &err);
        } else if (is_last) {
            report_line("group %s: skipped, because %s", name, err.msg);
        }
    }
    rd_kafka_event_destroy(event);
    if (!is_complete) {
        source_lister_close(&m->source);
    }
}
