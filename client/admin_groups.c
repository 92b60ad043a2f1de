/* admin_groups.c -- administrative calls for groups. A call about one group goes to its
 * coordinator; the list of groups is collected from all nodes.
 */
#include "internal.h"
#include "streamit/lag.h"
#include "streamit/offsets.h"
#include "streamit/queues.h"

#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

static const char *state_word(Streamit__V1__GroupState state)
{
    static const char *const words[] = {"empty", "stable", "rebalancing", "stalled"};
    return (unsigned)state > 3 ? "unknown" : words[(unsigned)state];
}

/* ---- list ---------------------------------------------------------------------------------- */

/* The result, and the messages that its strings point into. */
struct groups_block {
    struct sti_admin_groups groups;
    struct client_response *responses;
    struct sti_admin_group entries[];
};

static int by_name(const void *a, const void *b)
{
    return strcmp(((const struct sti_admin_group *)a)->name,
                  ((const struct sti_admin_group *)b)->name);
}

/* Merge the responses into one sorted list. A group that has moved meanwhile appears once. Returns
 * NULL if memory runs out. */
static struct groups_block *groups_gather(struct client_response *responses)
{
    size_t count = 0, kept = 0;
    for (const struct client_response *response = responses; response != NULL;
         response = response->next) {
        count += ((const Streamit__V1__ListGroupsResponse *)response->message)->n_groups;
    }

    struct groups_block *block = calloc(1, sizeof *block + (count + 1) * sizeof block->entries[0]);
    if (block == NULL) {
        return NULL;
    }

    count = 0;
    for (const struct client_response *response = responses; response != NULL;
         response = response->next) {
        const Streamit__V1__ListGroupsResponse *m = (const void *)response->message;
        for (size_t i = 0; i < m->n_groups; i++) {
            const Streamit__V1__GroupSummary *g = m->groups[i];
            block->entries[count++] = (struct sti_admin_group){
                .name = g->group,
                .state = state_word(g->state),
                .members = g->members,
                .is_queue = g->type == STREAMIT__V1__GROUP_TYPE__GROUP_QUEUE};
        }
    }

    qsort(block->entries, count, sizeof block->entries[0], by_name);
    for (size_t i = 0; i < count; i++) {
        if (kept == 0 || strcmp(block->entries[kept - 1].name, block->entries[i].name) != 0) {
            block->entries[kept++] = block->entries[i];
        }
    }

    block->responses = responses;
    block->groups = (struct sti_admin_groups){.count = kept,
                                              .groups = block->entries,
                                              .incomplete = client_responses_incomplete(responses)};
    return block;
}

int sti_admin_list_groups(struct sti_client *client, struct sti_admin_groups **out,
                          struct sti_err *err)
{
    Streamit__V1__ListGroupsRequest request = STREAMIT__V1__LIST_GROUPS_REQUEST__INIT;
    struct client_response *responses;

    request.allow_partial = true;
    int rc = client_request_all_nodes(client, CLIENT_LIST_GROUPS, &request.base, &responses, err);

    struct groups_block *block = rc == STI_OK ? groups_gather(responses) : NULL;
    if (rc == STI_OK && block == NULL) {
        client_responses_free(responses);
        rc = client_no_memory(err);
    }

    *out = block == NULL ? NULL : &block->groups;
    return rc;
}

void sti_admin_groups_free(struct sti_admin_groups *groups)
{
    if (groups != NULL) {
        struct groups_block *block = STI_CONTAINER_OF(groups, struct groups_block, groups);
        client_responses_free(block->responses);
        free(block);
    }
}

/* ---- describe, reset ----------------------------------------------------------------------- */

/* After the waits come the offsets, their progress, their failed records, the members and the settings. */
struct group_block {
    struct sti_admin_group_description group; /* first */
    struct sti_admin_member *members;
    struct sti_admin_group_offset *offsets;
    struct sti_admin_queue_partition *progress;
    int64_t *failed;
    struct sti_admin_config *config;
    size_t config_count;
    struct sti_admin_queue queue; /* all zero for a consumer group */
    struct sti_admin_lag_causes causes;
    struct sti_admin_wait waits[];
};

static struct group_block *group_block_new(struct client_request *req, size_t members,
                                           size_t offsets, size_t waits, size_t settings)
{
    struct group_block *block = client_result_new(
        req,
        sizeof *block + waits * sizeof *block->waits +
            offsets * (sizeof *block->offsets + sizeof *block->progress + sizeof *block->failed) +
            members * sizeof *block->members + settings * sizeof *block->config);
    if (block != NULL) {
        block->offsets = (void *)(block->waits + waits);
        block->progress = (void *)(block->offsets + offsets);
        block->failed = (void *)(block->progress + offsets);
        block->members = (void *)(block->failed + offsets);
        block->config = (void *)(block->members + members);
        block->group.members = block->members;
        block->group.offsets = block->offsets;
        block->group.member_count = members;
        block->group.offset_count = offsets;
    }

    return block;
}

static struct sti_admin_group_offset offset_of(const Streamit__V1__GroupPartition *p)
{
    return (struct sti_admin_group_offset){.topic = p->topic,
                                           .member_id = "",
                                           .partition = p->partition,
                                           .committed = p->known_offset_case == 0 ? -1 : p->offset,
                                           .end = -1,
                                           .lag = -1,
                                           .lag_ms = -1};
}

static void causes_fill(struct group_block *block, const Streamit__V1__DescribeGroupResponse *m)
{
    static const char *const kinds[] = {"records", "ahead", "offsets"};
    for (size_t i = 0; i < m->n_waits; i++) {
        const Streamit__V1__GroupWait *from = m->waits[i];
        block->waits[i] = (struct sti_admin_wait){
            .kind = (unsigned)from->kind > 2 ? "unknown" : kinds[from->kind],
            .producer_id = from->producer_id,
            .age_ms = from->age_ms,
            .topic = from->topic,
            .offset = from->offset,
            .partition = from->partition,
            .partition_count = from->partitions};
    }

    block->causes.waits = block->waits;
    block->causes.wait_count = m->n_waits;
    block->causes.awaited_member = m->awaited_member;

    if (m->rebalances != NULL) {
        block->causes.rebalances = m->rebalances->count;
        block->causes.first_ms = m->rebalances->first_ms;
        block->causes.last_ms = m->rebalances->last_ms;
        block->causes.departure = m->rebalances->departure;
    }
}

static void queue_fill(struct group_block *block, const Streamit__V1__DescribeGroupResponse *m)
{
    for (size_t i = 0; i < m->n_partitions; i++) {
        const Streamit__V1__QueueProgress *from = m->partitions[i]->queue;
        if (from != NULL) {
            block->progress[i] =
                (struct sti_admin_queue_partition){.unfinished = from->unfinished,
                                                   .dead_waiting = from->dead_waiting,
                                                   .dead = from->dead};
            block->failed[i] = from->failed;
        }
    }

    block->queue = (struct sti_admin_queue){.partitions = block->progress,
                                            .config_count = m->n_config,
                                            .config = block->config,
                                            .settings_only = m->settings_only != 0,
                                            .failed = block->failed};
}

/* Count the records that a group has yet to finish. Records before the log start are gone. */
static int64_t lag_of(const Streamit__V1__GroupOffset *p, int64_t committed)
{
    return p->queue != NULL ? p->queue->lag : MAX(p->end - MAX(committed, p->log_start), 0);
}

static int describe_parse(struct client_request *req)
{
    const Streamit__V1__DescribeGroupResponse *m = req->response;
    for (size_t i = 0; i < m->n_partitions; i++) {
        if (m->partitions[i]->committed == NULL) {
            return client_malformed(req);
        }
    }

    struct group_block *block =
        group_block_new(req, m->n_members, m->n_partitions, m->n_waits, m->n_config);
    if (block == NULL) {
        return STI_E_NO_MEMORY;
    }

    block->group.name = m->group;
    block->group.state = state_word(m->state);
    block->group.epoch = m->epoch;
    causes_fill(block, m);

    block->config_count = m->n_config;
    for (size_t i = 0; i < m->n_config; i++) {
        block->config[i] = client_config_of(m->config[i]);
    }

    if (m->type == STREAMIT__V1__GROUP_TYPE__GROUP_QUEUE) {
        queue_fill(block, m);
    }

    for (size_t i = 0; i < m->n_members; i++) {
        block->members[i] = (struct sti_admin_member){.id = m->members[i]->member_id,
                                                      .instance_id = m->members[i]->instance_id,
                                                      .client_id = m->members[i]->client_id,
                                                      .host = m->members[i]->host};
    }

    for (size_t i = 0; i < m->n_partitions; i++) {
        struct sti_admin_group_offset *entry = &block->offsets[i];
        *entry = offset_of(m->partitions[i]->committed);
        entry->member_id = m->partitions[i]->member_id;
        entry->end = m->partitions[i]->end;
        entry->read_status = -(int)m->partitions[i]->read_error;
        entry->lag_ms = m->partitions[i]->lag_ms;

        if (entry->end >= 0 && entry->committed >= 0) {
            entry->lag = lag_of(m->partitions[i], entry->committed);
        }
    }

    return STI_OK;
}

int sti_admin_describe_group(struct sti_client *client, const char *group,
                             struct sti_admin_group_description **out, struct sti_err *err)
{
    Streamit__V1__DescribeGroupRequest request = STREAMIT__V1__DESCRIBE_GROUP_REQUEST__INIT;
    struct client_coordinator coordinator = {.conn = NULL};
    struct client_request req = {.method = CLIENT_DESCRIBE_GROUP,
                                 .message = &request.base,
                                 .idempotent = true,
                                 .coordinator = &coordinator,
                                 .parse = describe_parse};

    request.group = (char *)(uintptr_t)group;
    int rc = client_request_run(client, &req, err);
    *out = req.result;
    return rc;
}

const struct sti_admin_lag_causes *
sti_admin_group_lag_causes(const struct sti_admin_group_description *description)
{
    return &((const struct group_block *)(const void *)description)->causes;
}

const struct sti_admin_queue *
sti_admin_group_queue(const struct sti_admin_group_description *description)
{
    const struct group_block *block = (const void *)description;
    return block->queue.partitions == NULL ? NULL : &block->queue;
}

const struct sti_admin_config *
sti_admin_group_config(const struct sti_admin_group_description *description, size_t *count)
{
    const struct group_block *block = (const void *)description;
    *count = block->config_count;
    return block->config;
}

void sti_admin_group_description_free(struct sti_admin_group_description *description)
{
    client_result_free(description);
}

/* Fail a request with the first error among the partitions of its response. */
static int partitions_check(struct client_request *req,
                            Streamit__V1__GroupPartition *const *entries, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        const Streamit__V1__Error *error = entries[i]->error;
        if (error != NULL && error->code != STREAMIT__V1__ERROR_CODE__OK) {
            client_failure_from_error(&req->failure, error);
            return req->failure.err.code;
        }
    }
    return STI_OK;
}

static int reset_parse(struct client_request *req)
{
    const Streamit__V1__ResetOffsetsResponse *m = req->response;
    int rc = partitions_check(req, m->partitions, m->n_partitions);
    if (rc != STI_OK) {
        return rc;
    }

    struct group_block *block = group_block_new(req, 0, m->n_partitions, 0, 0);
    if (block == NULL) {
        return STI_E_NO_MEMORY;
    }

    for (size_t i = 0; i < m->n_partitions; i++) {
        block->offsets[i] = offset_of(m->partitions[i]);
    }
    return STI_OK;
}

int sti_admin_reset_offsets(struct sti_client *client, const char *group,
                            const struct sti_assigned *to, bool dry_run,
                            struct sti_admin_group_description **out, struct sti_err *err)
{
    Streamit__V1__ResetOffsetsRequest request = STREAMIT__V1__RESET_OFFSETS_REQUEST__INIT;
    struct client_coordinator coordinator = {.conn = NULL};
    struct client_request req = {.method = CLIENT_RESET_OFFSETS,
                                 .message = &request.base,
                                 .idempotent = true,
                                 .coordinator = &coordinator,
                                 .parse = reset_parse};

    request.group = (char *)(uintptr_t)group;
    request.topic = (char *)(uintptr_t)to->topic;

    if (to->partition >= 0) {
        request.known_partition_case =
            STREAMIT__V1__RESET_OFFSETS_REQUEST__KNOWN_PARTITION_PARTITION;
        request.partition = to->partition;
    }

    request.timestamp_ms = to->timestamp_ms >= 0 ? to->timestamp_ms : to->offset;
    if (to->timestamp_ms < 0 && to->offset >= 0) {
        request.known_offset_case = STREAMIT__V1__RESET_OFFSETS_REQUEST__KNOWN_OFFSET_OFFSET;
        request.offset = to->offset;
    }

    request.validate_only = dry_run;
    int rc = client_request_run(client, &req, err);

    if (out != NULL) {
        *out = req.result;
    } else {
        client_result_free(req.result);
    }

    return rc;
}

/* ---- alter --------------------------------------------------------------------------------- */

int sti_admin_alter_group(struct sti_client *client, const char *group,
                          const struct sti_admin_setting *settings, size_t count,
                          struct sti_err *err)
{
    Streamit__V1__AlterGroupRequest request = STREAMIT__V1__ALTER_GROUP_REQUEST__INIT;
    struct client_request req = {
        .method = CLIENT_ALTER_GROUP, .message = &request.base, .idempotent = true};

    request.group = (char *)(uintptr_t)group;
    request.n_config = count;
    request.config = client_settings_pack(settings, count);
    int rc = request.config == NULL ? client_no_memory(err) : client_request_run(client, &req, err);
    free(request.config);
    return rc;
}

/* ---- failed records ------------------------------------------------------------------------ */

static int failed_parse(struct client_request *req)
{
    const Streamit__V1__FailedRecordsResponse *m = req->response;
    struct {
        struct sti_admin_failed failed; /* first */
        struct sti_admin_run runs[];
    } *block = client_result_new(req, sizeof *block + m->n_runs * sizeof *block->runs);
    if (block == NULL) {
        return STI_E_NO_MEMORY;
    }

    block->failed =
        (struct sti_admin_failed){.count = m->count, .run_count = m->n_runs, .runs = block->runs};
    for (size_t i = 0; i < m->n_runs; i++) {
        block->runs[i] =
            (struct sti_admin_run){.first = m->runs[i]->first, .last = m->runs[i]->last};
    }
    return STI_OK;
}

int sti_admin_failed_records(struct sti_client *client, const char *group, const char *topic,
                             int32_t partition, struct sti_admin_run offsets,
                             enum sti_admin_failed_action action, struct sti_admin_failed **out,
                             struct sti_err *err)
{
    Streamit__V1__FailedRecordsRequest request = STREAMIT__V1__FAILED_RECORDS_REQUEST__INIT;
    Streamit__V1__OffsetRun run = STREAMIT__V1__OFFSET_RUN__INIT;
    struct client_request req = {.method = CLIENT_FAILED_RECORDS,
                                 .message = &request.base,
                                 .idempotent = true,
                                 .topic = client_topic_get(client, topic),
                                 .partition = partition,
                                 .parse = failed_parse};

    run.first = offsets.first;
    run.last = offsets.last;
    request.group = (char *)(uintptr_t)group;
    request.topic = (char *)(uintptr_t)topic;
    request.partition = partition;
    request.action = (Streamit__V1__FailedAction)action;
    request.offsets = &run;

    int rc = client_request_run(client, &req, err);
    *out = req.result;
    return rc;
}

void sti_admin_failed_free(struct sti_admin_failed *failed)
{
    client_result_free(failed);
}

/* ---- commit -------------------------------------------------------------------------------- */

static int commit_parse(struct client_request *req)
{
    const Streamit__V1__CommitOffsetsResponse *m = req->response;
    return partitions_check(req, m->partitions, m->n_partitions);
}

int sti_admin_commit_offsets(struct sti_client *client, const char *group,
                             const struct sti_admin_commit *rows, size_t count, struct sti_err *err)
{
    Streamit__V1__CommitOffsetsRequest request = STREAMIT__V1__COMMIT_OFFSETS_REQUEST__INIT;
    struct client_coordinator coordinator = {.conn = NULL};
    struct client_request req = {.method = CLIENT_COMMIT_OFFSETS,
                                 .message = &request.base,
                                 .idempotent = true,
                                 .coordinator = &coordinator,
                                 .parse = commit_parse};

    if (count == 0) {
        return STI_OK;
    }

    /* The pointers follow the partitions. */
    Streamit__V1__GroupPartition *partitions = calloc(count, sizeof *partitions + sizeof(void *));
    if (partitions == NULL) {
        return client_no_memory(err);
    }

    request.group = (char *)(uintptr_t)group;
    request.partitions = (void *)(partitions + count);
    request.n_partitions = count;

    for (size_t i = 0; i < count; i++) {
        Streamit__V1__GroupPartition *to = request.partitions[i] = &partitions[i];
        streamit__v1__group_partition__init(to);
        to->topic = (char *)(uintptr_t)rows[i].topic;
        to->partition = rows[i].partition;
        to->known_offset_case = STREAMIT__V1__GROUP_PARTITION__KNOWN_OFFSET_OFFSET;
        to->offset = rows[i].offset;
        to->metadata = (char *)(uintptr_t)(rows[i].metadata != NULL ? rows[i].metadata : "");
    }

    int rc = client_request_run(client, &req, err);
    free(partitions);
    return rc;
}

/* ---- delete -------------------------------------------------------------------------------- */

int sti_admin_delete_group(struct sti_client *client, const char *group, struct sti_err *err)
{
    Streamit__V1__DeleteGroupRequest request = STREAMIT__V1__DELETE_GROUP_REQUEST__INIT;
    struct client_coordinator coordinator = {.conn = NULL};
    struct client_request req = {
        .method = CLIENT_DELETE_GROUP, .message = &request.base, .coordinator = &coordinator};

    request.group = (char *)(uintptr_t)group;
    return client_request_run(client, &req, err);
}

int sti_admin_delete_offsets(struct sti_client *client, const char *group, const char *topic,
                             struct sti_err *err)
{
    Streamit__V1__DeleteOffsetsRequest request = STREAMIT__V1__DELETE_OFFSETS_REQUEST__INIT;
    struct client_coordinator coordinator = {.conn = NULL};
    struct client_request req = {
        .method = CLIENT_DELETE_OFFSETS, .message = &request.base, .coordinator = &coordinator};

    request.group = (char *)(uintptr_t)group;
    request.topic = (char *)(uintptr_t)topic;
    return client_request_run(client, &req, err);
}
