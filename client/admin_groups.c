/* admin_groups.c -- administrative calls for consumer groups. A call about one group goes to its
 * coordinator; the list of groups is collected from all nodes.
 */
#include "internal.h"
#include "streamit/lag.h"

#include <stdlib.h>
#include <string.h>

static const char *state_word(Streamit__V1__GroupState state)
{
    static const char *const words[] = {"empty", "stable", "rebalancing", "stalled"};
    return (unsigned)state > 3 ? "unknown" : words[(unsigned)state];
}

static int malformed(struct cl_failure *failure, const char *what, bool parsed)
{
    return parsed ? sti_err_set(&failure->err, STI_E_NO_MEMORY, "client: out of memory")
                  : sti_err_set(&failure->err, STI_E_INTERNAL, "%s: malformed response", what);
}

/* ---- list ---------------------------------------------------------------------------------- */

/* The result, and the messages that its strings point into. */
struct groups_block {
    struct sti_admin_groups groups;
    struct cl_reply *replies;
    struct sti_admin_group rows[];
};

static int by_name(const void *a, const void *b)
{
    return strcmp(((const struct sti_admin_group *)a)->name,
                  ((const struct sti_admin_group *)b)->name);
}

/* Merge the responses into one sorted list. A group that has moved meanwhile appears once. Returns
 * NULL if memory runs out. */
static struct groups_block *groups_gather(struct cl_reply *replies)
{
    size_t count = 0, kept = 0;
    for (const struct cl_reply *reply = replies; reply != NULL; reply = reply->next) {
        count += ((const Streamit__V1__ListGroupsResponse *)reply->message)->n_groups;
    }
    struct groups_block *block = calloc(1, sizeof *block + (count + 1) * sizeof block->rows[0]);
    if (block == NULL) {
        return NULL;
    }
    count = 0;
    for (const struct cl_reply *reply = replies; reply != NULL; reply = reply->next) {
        const Streamit__V1__ListGroupsResponse *m = (const void *)reply->message;
        for (size_t i = 0; i < m->n_groups; i++) {
            const Streamit__V1__GroupSummary *g = m->groups[i];
            block->rows[count++] = (struct sti_admin_group){
                .name = g->group, .state = state_word(g->state), .members = g->members};
        }
    }
    qsort(block->rows, count, sizeof block->rows[0], by_name);
    for (size_t i = 0; i < count; i++) {
        if (kept == 0 || strcmp(block->rows[kept - 1].name, block->rows[i].name) != 0) {
            block->rows[kept++] = block->rows[i];
        }
    }
    block->replies = replies;
    block->groups = (struct sti_admin_groups){.count = kept, .groups = block->rows};
    return block;
}

int sti_admin_list_groups(struct sti_client *client, struct sti_admin_groups **out,
                          struct sti_err *err)
{
    Streamit__V1__ListGroupsRequest request = STREAMIT__V1__LIST_GROUPS_REQUEST__INIT;
    struct cl_reply *replies;
    int rc = cl_request_all_nodes(client, CL_LIST_GROUPS, &request.base,
                                  &streamit__v1__list_groups_response__descriptor, &replies, err);
    struct groups_block *block = rc == STI_OK ? groups_gather(replies) : NULL;
    if (rc == STI_OK && block == NULL) {
        cl_replies_free(replies);
        rc = sti_err_set(err, STI_E_NO_MEMORY, "client: out of memory");
    }
    *out = block == NULL ? NULL : &block->groups;
    return rc;
}

void sti_admin_groups_free(struct sti_admin_groups *groups)
{
    if (groups != NULL) {
        struct groups_block *block = STI_CONTAINER_OF(groups, struct groups_block, groups);
        cl_replies_free(block->replies);
        free(block);
    }
}

/* ---- describe, reset ----------------------------------------------------------------------- */

/* The result, and the message that its strings point into. */
struct group_block {
    struct sti_admin_group_description group;         /* first */
    Streamit__V1__DescribeGroupResponse *description; /* either this message or `reset` is set */
    Streamit__V1__ResetOffsetsResponse *reset;
    struct sti_admin_member *members;
    struct sti_admin_group_offset *offsets;
    struct sti_admin_lag_causes causes;
    struct sti_admin_wait waits[];
};

struct group_request {
    struct cl_request req;
    struct cl_coordinator coordinator;
    struct group_block *block;
};

static struct group_block *group_block_new(size_t members, size_t offsets, size_t waits)
{
    struct group_block *block = calloc(1, sizeof *block + waits * sizeof *block->waits);
    if (block != NULL) {
        block->members = calloc(members + 1, sizeof *block->members);
        block->offsets = calloc(offsets + 1, sizeof *block->offsets);
        if (block->members == NULL || block->offsets == NULL) {
            sti_admin_group_description_free(&block->group);
            return NULL;
        }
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
    block->causes.member_waits = m->member_waits != 0;
    if (m->rebalances != NULL) {
        block->causes.rebalances = m->rebalances->count;
        block->causes.first_ms = m->rebalances->first_ms;
        block->causes.last_ms = m->rebalances->last_ms;
        block->causes.departure = m->rebalances->departure;
    }
}

static int describe_parse(struct cl_request *req, const uint8_t *data, size_t len,
                          struct cl_failure *failure)
{
    struct group_request *group = STI_CONTAINER_OF(req, struct group_request, req);
    Streamit__V1__DescribeGroupResponse *m =
        streamit__v1__describe_group_response__unpack(NULL, len, data);
    bool good = m != NULL;
    for (size_t i = 0; good && i < m->n_partitions; i++) {
        good = m->partitions[i]->committed != NULL;
    }
    struct group_block *block =
        good ? group_block_new(m->n_members, m->n_partitions, m->n_waits) : NULL;
    if (block == NULL) {
        if (m != NULL) {
            streamit__v1__describe_group_response__free_unpacked(m, NULL);
        }
        return malformed(failure, "DescribeGroup", good);
    }
    block->description = m;
    block->group.name = m->group;
    block->group.state = state_word(m->state);
    block->group.epoch = m->epoch;
    causes_fill(block, m);
    for (size_t i = 0; i < m->n_members; i++) {
        block->members[i] = (struct sti_admin_member){.id = m->members[i]->member_id,
                                                      .instance_id = m->members[i]->instance_id,
                                                      .client_id = m->members[i]->client_id,
                                                      .host = m->members[i]->host};
    }
    for (size_t i = 0; i < m->n_partitions; i++) {
        struct sti_admin_group_offset *row = &block->offsets[i];
        *row = offset_of(m->partitions[i]->committed);
        row->member_id = m->partitions[i]->member_id;
        row->end = m->partitions[i]->end;
        row->read_status = -(int)m->partitions[i]->read_error;
        row->lag_ms = m->partitions[i]->lag_ms;
        if (row->end >= 0 && row->committed >= 0) {
            int64_t start = m->partitions[i]->log_start;
            int64_t next = row->committed > start ? row->committed : start;
            row->lag = row->end > next ? row->end - next : 0;
        }
    }
    group->block = block;
    return STI_OK;
}

int sti_admin_describe_group(struct sti_client *client, const char *group,
                             struct sti_admin_group_description **out, struct sti_err *err)
{
    Streamit__V1__DescribeGroupRequest request = STREAMIT__V1__DESCRIBE_GROUP_REQUEST__INIT;
    struct group_request op = {.req = {.method = CL_DESCRIBE_GROUP,
                                       .message = &request.base,
                                       .idempotent = true,
                                       .due_us = cl_due_us(client->config.timeout_ms),
                                       .coordinator = &op.coordinator,
                                       .parse = describe_parse}};
    request.group = (char *)(uintptr_t)group;
    int rc = cl_request_run(client, &op.req, err);
    *out = rc == STI_OK ? &op.block->group : NULL;
    return rc;
}

const struct sti_admin_lag_causes *
sti_admin_group_lag_causes(const struct sti_admin_group_description *description)
{
    return &((const struct group_block *)(const void *)description)->causes;
}

void sti_admin_group_description_free(struct sti_admin_group_description *description)
{
    if (description == NULL) {
        return;
    }
    struct group_block *block = STI_CONTAINER_OF(description, struct group_block, group);
    if (block->description != NULL) {
        streamit__v1__describe_group_response__free_unpacked(block->description, NULL);
    }
    if (block->reset != NULL) {
        streamit__v1__reset_offsets_response__free_unpacked(block->reset, NULL);
    }
    free(block->members);
    free(block->offsets);
    free(block);
}

static int reset_parse(struct cl_request *req, const uint8_t *data, size_t len,
                       struct cl_failure *failure)
{
    struct group_request *group = STI_CONTAINER_OF(req, struct group_request, req);
    Streamit__V1__ResetOffsetsResponse *m =
        streamit__v1__reset_offsets_response__unpack(NULL, len, data);
    struct group_block *block = m == NULL ? NULL : group_block_new(0, m->n_partitions, 0);
    int rc = block == NULL ? malformed(failure, "ResetOffsets", m != NULL) : STI_OK;
    for (size_t i = 0; block != NULL && rc == STI_OK && i < m->n_partitions; i++) {
        block->offsets[i] = offset_of(m->partitions[i]);
        if (m->partitions[i]->error != NULL) {
            cl_failure_from_error(failure, m->partitions[i]->error);
            rc = failure->err.code;
        }
    }
    if (rc != STI_OK || block == NULL) {
        if (m != NULL) {
            streamit__v1__reset_offsets_response__free_unpacked(m, NULL);
        }
        sti_admin_group_description_free(block == NULL ? NULL : &block->group);
        return rc;
    }
    block->reset = m;
    group->block = block;
    return STI_OK;
}

int sti_admin_reset_offsets(struct sti_client *client, const char *group,
                            const struct sti_assigned *to, bool dry_run,
                            struct sti_admin_group_description **out, struct sti_err *err)
{
    Streamit__V1__ResetOffsetsRequest request = STREAMIT__V1__RESET_OFFSETS_REQUEST__INIT;
    struct group_request op = {.req = {.method = CL_RESET_OFFSETS,
                                       .message = &request.base,
                                       .idempotent = true,
                                       .due_us = cl_due_us(client->config.timeout_ms),
                                       .coordinator = &op.coordinator,
                                       .parse = reset_parse}};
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
    int rc = cl_request_run(client, &op.req, err);
    if (out != NULL) {
        *out = rc == STI_OK ? &op.block->group : NULL;
    } else if (rc == STI_OK) {
        sti_admin_group_description_free(&op.block->group);
    }
    return rc;
}

/* ---- delete -------------------------------------------------------------------------------- */

int sti_admin_delete_group(struct sti_client *client, const char *group, struct sti_err *err)
{
    Streamit__V1__DeleteGroupRequest request = STREAMIT__V1__DELETE_GROUP_REQUEST__INIT;
    struct cl_coordinator coordinator = {.conn = NULL};
    struct cl_request req = {.method = CL_DELETE_GROUP,
                             .message = &request.base,
                             .due_us = cl_due_us(client->config.timeout_ms),
                             .coordinator = &coordinator,
                             .parse = cl_parse_nothing};
    request.group = (char *)(uintptr_t)group;
    return cl_request_run(client, &req, err);
}

int sti_admin_delete_offsets(struct sti_client *client, const char *group, const char *topic,
                             struct sti_err *err)
{
    Streamit__V1__DeleteOffsetsRequest request = STREAMIT__V1__DELETE_OFFSETS_REQUEST__INIT;
    struct cl_coordinator coordinator = {.conn = NULL};
    struct cl_request req = {.method = CL_DELETE_OFFSETS,
                             .message = &request.base,
                             .due_us = cl_due_us(client->config.timeout_ms),
                             .coordinator = &coordinator,
                             .parse = cl_parse_nothing};
    request.group = (char *)(uintptr_t)group;
    request.topic = (char *)(uintptr_t)topic;
    return cl_request_run(client, &req, err);
}
