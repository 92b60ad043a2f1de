/* groups.c -- the queries about consumer groups. */
#include "internal.h"

#include <stdlib.h>
#include <string.h>

static const char *state_of(const struct sti_group_info *group)
{
    return group->state == STI_GROUP_EMPTY     ? "empty"
           : group->state == STI_GROUP_STABLE  ? "stable"
           : group->state == STI_GROUP_STALLED ? "stalled"
                                               : "rebalancing";
}

static bool has_causes(const struct sti_group_info *group)
{
    return group->struct_size > offsetof(struct sti_group_info, member_waits);
}

/* Start a group call. `done` frees it. */
static void call(struct con_query *q, int operation, const char *group,
                 void (*done)(struct sti_group_call *call))
{
    const struct sti_broker *broker = con_broker(q);
    struct sti_group_call *work = calloc(1, sizeof *work);
    struct sti_err err = {0};
    int rc = STI_E_NO_MEMORY;
    if (work != NULL) {
        *work = (struct sti_group_call){.struct_size = sizeof *work,
                                        .operation = operation,
                                        .request = &q->request,
                                        .group = group,
                                        .member_id = "",
                                        .done = done,
                                        .user = q};
        rc = broker->group_call(q->con->broker.self, work, &err);
    }
    if (rc != STI_OK) {
        free(work);
        con_fail(q, rc, &err);
    }
}

/* ---- all groups ---------------------------------------------------------------------------- */

/* The metrics have the lag of all groups, so it is filtered by what the broker has listed. */
struct lag {
    json_t *groups, *topics; /* the keys are the names that the caller may describe */
    json_t *rows;            /* labels -> [records, seconds] */
};

/* Read one label, such as group="g", and advance `at`.
 * @return true if it begins with `prefix`, and its value is a key of `names` */
static bool label_is_in(const char **at, const char *prefix, const json_t *names)
{
    char value[1024];
    size_t len = 0;
    if (strncmp(*at, prefix, strlen(prefix)) != 0) {
        return false;
    }
    const char *from = *at + strlen(prefix);
    for (; *from != '"' && *from != '\0' && len + 1 < sizeof value; from++) {
        from += from[0] == '\\' && from[1] != '\0';
        value[len++] = *from;
    }
    value[len] = '\0';
    *at = from + (*from == '"');
    return *from == '"' && json_object_get(names, value) != NULL;
}

/* Collect the lag of a group from the metrics, where the broker updates it every few seconds. */
static void on_lag(void *arg, int type, const char *name, const char *labels, const char *help,
                   double value)
{
    static const char *const names[] = {"streamit_group_lag_records", "streamit_group_lag_seconds"};
    struct lag *lag = arg;
    (void)type;
    (void)help;
    for (size_t i = 0; i < 2; i++) {
        const char *at = labels;
        if (strcmp(name, names[i]) == 0 && labels != NULL &&
            label_is_in(&at, "group=\"", lag->groups) &&
            label_is_in(&at, ",topic=\"", lag->topics)) {
            json_t *row = json_object_get(lag->rows, labels);
            if (row == NULL && json_object_set_new(lag->rows, labels, json_pack("[n,n]")) == 0) {
                row = json_object_get(lag->rows, labels);
            }
            (void)json_array_set_new(row, i, json_real(value));
        }
    }
}

static void on_topic(void *arg, const struct sti_topic_info *topic)
{
    (void)json_object_set_new(arg, topic->name, json_null());
}

/* Add the lag to the list of groups in q->work. If the topics cannot be listed, it stays empty. */
static void add_lag(struct con_query *q)
{
    static const struct sti_metrics_visitor visitor = {.struct_size = sizeof visitor,
                                                       .value = on_lag};
    const struct sti_host *host = q->con->host;
    json_t *out = q->work, *rows = json_object_get(out, "groups");
    struct lag lag = {json_object(), json_object(), json_object_get(out, "lag")};
    for (size_t i = 0; i < json_array_size(rows); i++) {
        const char *name = json_string_value(json_array_get(json_array_get(rows, i), 0));
        (void)json_object_set_new(lag.groups, name, json_null());
    }
    if (json_array_size(rows) > 0 && !con_is_gone(q) &&
        con_broker(q)->list_topics(q->con->broker.self, &q->request, on_topic, lag.topics,
                                   &(struct sti_err){0}) == STI_OK) {
        host->metrics_visit(host->ctx, &visitor, &lag);
    }
    json_decref(lag.groups);
    json_decref(lag.topics);
    con_finish(q, out);
}

static void on_groups(struct sti_group_call *call)
{
    struct con_query *q = call->user;
    struct sti_err err = call->err;
    int rc = call->status;
    if (rc != STI_OK) {
        free(call);
        con_fail(q, rc, &err);
        return;
    }
    json_t *rows = json_array();
    for (uint32_t i = 0; i < call->group_count && i < CON_ROWS_MAX; i++) {
        const struct sti_group_info *group = call->groups[i];
        (void)json_array_append_new(
            rows, json_pack("[o,s,i,o*]", con_text(group->name), state_of(group),
                            (int)group->member_count,
                            has_causes(group) && group->keeps_rebalancing ? json_true() : NULL));
    }
    q->work =
        json_pack("{s:I,s:o,s:{}}", "count", (json_int_t)call->group_count, "groups", rows, "lag");
    free(call);
    con_continue(q, add_lag);
}

void con_groups(struct con_query *q)
{
    call(q, STI_GROUP_LIST, NULL, on_groups);
}

/* ---- one group ----------------------------------------------------------------------------- */

static json_t *members_of(const struct sti_group_info *group)
{
    json_t *out = json_array();
    for (uint32_t i = 0; i < group->member_count && i < CON_ROWS_MAX; i++) {
        const struct sti_group_member *member = group->members[i];
        (void)json_array_append_new(out,
                                    json_pack("[o,o,o]", con_text(member->id),
                                              con_text(member->client_id), con_text(member->host)));
    }
    return out;
}

static json_t *waits_of(const struct sti_group_info *group)
{
    json_t *out = json_array();
    for (uint32_t i = 0; STI_HAS(group, waits) && i < group->wait_count; i++) {
        const struct sti_group_wait *wait = group->waits[i];
        (void)json_array_append_new(
            out, json_pack("{s:b,s:o,s:I,s:o,s:i,s:I,s:i}", "ahead", wait->kind == STI_WAIT_AHEAD,
                           "producer", con_producer_id(wait->producer_id), "ms",
                           (json_int_t)wait->age_ms, "topic", con_text(wait->topic), "partition",
                           wait->partition, "offset", (json_int_t)wait->offset, "partitions",
                           (int)wait->partition_count));
    }
    return out;
}

static json_t *rebalances_of(const struct sti_group_info *group)
{
    if (!STI_HAS(group, rebalances)) {
        return json_null();
    }
    const struct sti_group_rebalances *from = group->rebalances;
    return json_pack("[I,I,I,o]", (json_int_t)from->count, (json_int_t)from->first_ms,
                     (json_int_t)from->last_ms, con_text(from->departure));
}

static void on_group(struct sti_group_call *call)
{
    struct con_query *q = call->user;
    struct sti_err err = call->err;
    json_t *rows = json_array(), *out = NULL;
    int rc = call->status;
    q->node_id = call->leader_hint;
    if (rc == STI_OK && call->group_count > 0) {
        const struct sti_group_info *group = call->groups[0];
        for (uint32_t i = 0; i < group->row_count && i < CON_ROWS_MAX; i++) {
            const struct sti_group_row *row = group->rows[i];
            (void)json_array_append_new(
                rows,
                json_pack("[o,i,I,I,I,o,I]", con_text(row->topic), row->partition,
                          (json_int_t)row->offset, (json_int_t)row->end, (json_int_t)row->lag_ms,
                          con_text(row->member_id), (json_int_t)row->start));
        }
        out = json_pack("{s:o,s:s,s:i,s:o,s:O,s:o,s:o,s:o*}", "name", con_text(group->name),
                        "state", state_of(group), "count", (int)group->row_count, "members",
                        members_of(group), "partitions", rows, "waits", waits_of(group),
                        "rebalances", rebalances_of(group), "memberWaits",
                        has_causes(group) && group->member_waits ? json_true() : NULL);
    }
    json_decref(rows);
    free(call);
    if (rc == STI_OK) {
        con_finish(q, out);
    } else if (rc == STI_E_COORDINATOR_MOVED && q->node_id >= 0 && !con_is_forwarded(q)) {
        con_continue(q, con_forward);
    } else {
        con_fail(q, rc, &err);
    }
}

void con_group(struct con_query *q)
{
    const char *name = con_arg(q, "name");
    call(q, STI_GROUP_DESCRIBE, name == NULL ? "" : name, on_group);
}
