/* groups.c -- the queries about consumer groups. */
#include "internal.h"

#include <stdlib.h>
#include <string.h>

struct groups {
    struct sti_group_call call; /* first */
    json_t *lag;                /* labels -> [records, seconds] */
};

static const char *state_of(const struct sti_group_info *group)
{
    return group->state == STI_GROUP_EMPTY     ? "empty"
           : group->state == STI_GROUP_STABLE  ? "stable"
           : group->state == STI_GROUP_STALLED ? "stalled"
                                               : "rebalancing";
}

/* Collect the lag of a group from the metrics, where the broker updates it every few seconds. */
static void on_lag(void *arg, int type, const char *name, const char *labels, const char *help,
                   double value)
{
    static const char *const names[] = {"streamit_group_lag_records", "streamit_group_lag_seconds"};
    (void)type;
    (void)help;
    for (size_t i = 0; i < 2; i++) {
        if (strcmp(name, names[i]) == 0 && labels != NULL) {
            json_t *row = json_object_get(arg, labels);
            if (row == NULL) {
                row = json_pack("[n,n]");
                (void)json_object_set_new(arg, labels, row);
            }
            (void)json_array_set_new(row, i, json_real(value));
        }
    }
}

static void on_groups(struct sti_group_call *call)
{
    struct groups *work = (struct groups *)(void *)call;
    struct con_query *q = call->user;
    json_t *lag = work->lag, *rows = json_array();
    int rc = call->status;
    struct sti_err err = call->err;
    json_int_t count = call->group_count;
    for (uint32_t i = 0; rc == STI_OK && i < call->group_count && i < CON_ROWS_MAX; i++) {
        const struct sti_group_info *group = call->groups[i];
        (void)json_array_append_new(rows, json_pack("[o,s,i]", con_text(group->name),
                                                    state_of(group), (int)group->member_count));
    }
    free(work);
    if (rc == STI_OK) {
        con_finish(q, json_pack("{s:I,s:o,s:o}", "count", count, "groups", rows, "lag", lag));
    } else {
        json_decref(rows);
        json_decref(lag);
        con_fail(q, rc, &err);
    }
}

/* Start a group call. It takes over `work`; NULL means that memory has run out. */
static void call(struct con_query *q, struct groups *work, int operation, const char *group,
                 void (*done)(struct sti_group_call *call))
{
    const struct sti_broker *broker = con_broker(q);
    struct sti_err err = {0};
    int rc = work == NULL ? STI_E_NO_MEMORY : STI_E_UNSUPPORTED;
    if (work != NULL && STI_IFACE_HAS(broker, group_call)) {
        work->call = (struct sti_group_call){.struct_size = sizeof work->call,
                                             .operation = operation,
                                             .request = &q->request,
                                             .group = group,
                                             .member_id = "",
                                             .done = done,
                                             .user = q};
        rc = broker->group_call(q->con->broker.self, &work->call, &err);
    }
    if (rc != STI_OK) {
        json_decref(work == NULL ? NULL : work->lag);
        free(work);
        con_fail(q, rc, &err);
    }
}

void con_groups(struct con_query *q)
{
    static const struct sti_metrics_visitor visitor = {.struct_size = sizeof visitor,
                                                       .value = on_lag};
    const struct sti_host *host = q->con->host;
    struct groups *work = calloc(1, sizeof *work);
    if (work != NULL) {
        work->lag = json_object();
        host->metrics_visit(host->ctx, &visitor, work->lag);
    }
    call(q, work, STI_GROUP_LIST, NULL, on_groups);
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
        out = json_pack("{s:o,s:s,s:i,s:o,s:O}", "name", con_text(group->name), "state",
                        state_of(group), "count", (int)group->row_count, "members",
                        members_of(group), "partitions", rows);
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
    call(q, calloc(1, sizeof(struct groups)), STI_GROUP_DESCRIBE, name == NULL ? "" : name,
         on_group);
}
