/* groups.c -- the queries about consumer groups and queue groups. */
#include "internal.h"
#include "streamit/broker_queues.h"

#include <stdlib.h>
#include <string.h>

#include "lib/base/xalloc.h"

static const char *state_of(const struct sti_group_info *group)
{
    switch (group->state) {
    case STI_GROUP_EMPTY:
        return "empty";
    case STI_GROUP_STABLE:
        return "stable";
    case STI_GROUP_STALLED:
        return "stalled";
    default:
        return "rebalancing";
    }
}

struct group_work {
    struct sti_group_call call; /* first */
    struct sti_group_row row, *rows[1];
};

/* Start a group call. `done` frees it. `group` and `topic` may be NULL. */
static void call(struct console_query *q, int operation, const char *group, const char *topic,
                 void (*done)(struct sti_group_call *call))
{
    const struct sti_broker *broker = console_broker(q);
    struct group_work *work = xcalloc(1, sizeof *work);
    uint32_t list_flags = STI_GROUP_WITH_LAG | STI_GROUP_ALLOW_PARTIAL;
    struct sti_err err = {0};

    work->row = (struct sti_group_row){.struct_size = sizeof work->row, .topic = topic};
    work->rows[0] = &work->row;
    work->call = (struct sti_group_call){.struct_size = sizeof work->call,
                                         .operation = operation,
                                         .request = &q->request,
                                         .group = group,
                                         .member_id = "",
                                         .flags = operation == STI_GROUP_LIST ? list_flags : 0,
                                         .rows = work->rows,
                                         .row_count = topic != NULL,
                                         .done = done,
                                         .user = q};

    int rc = broker->group_call(q->console->broker.self, &work->call, &err);
    if (rc != STI_OK) {
        free(work);
        console_fail(q, rc, &err);
    }
}

/* ---- all groups ---------------------------------------------------------------------------- */

/* The lag of a group as [records, seconds], or null if it is not known. The seconds are negative if
 * the records are only a lower bound. */
static json_t *lag_of(const struct sti_group_info *group)
{
    return group->lag_records >= 0
               ? json_pack("[I,f]", (json_int_t)group->lag_records, (double)group->lag_ms / 1000)
               : json_null();
}

static void on_groups(struct sti_group_call *call)
{
    struct console_query *q = call->user;
    struct sti_err err = call->err;
    int rc = call->status;
    if (rc != STI_OK) {
        free(call);
        console_fail(q, rc, &err);
        return;
    }

    json_t *rows = json_array(), *lag = json_object(), *queues = json_array();
    const char *pattern = console_arg(q, "match");
    json_t *deletable = json_array(); /* without a pattern, the page needs only one */
    json_int_t found = 0;
    for (uint32_t i = 0; i < call->group_count; i++) {
        const struct sti_group_info *group = call->groups[i];
        if (!console_is_wanted(q, group->name)) {
            continue;
        }
        if (++found > CONSOLE_ROWS_MAX) {
            continue;
        }

        json_t *name = console_text(group->name);
        (void)json_object_set_new(lag, json_string_value(name), lag_of(group));

        if (group->kind == STI_GROUP_QUEUE) {
            (void)json_array_append(queues, name);
        }

        bool is_needed = pattern != NULL || json_array_size(deletable) == 0;
        if (is_needed && console_may(q, STI_OP_DELETE, STI_RESOURCE_GROUP, group->name)) {
            (void)json_array_append(deletable, name);
        }

        (void)json_array_append_new(rows, json_pack("[o,s,i,o*]", name, state_of(group),
                                                    (int)group->member_count,
                                                    group->keeps_rebalancing ? json_true() : NULL));
    }

    const char *incomplete = call->err.msg[0] != '\0' ? call->err.msg : NULL;
    json_t *out = json_pack("{s:I,s:o,s:o,s:o,s:i,s:s*,s:o}", "count", found, "groups", rows, "lag",
                            lag, "queues", queues, "next_node", call->leader_hint, "incomplete",
                            incomplete, "deletable", deletable);
    free(call);
    console_finish(q, out);
}

void console_groups(struct console_query *q)
{
    call(q, STI_GROUP_LIST, NULL, console_arg(q, "topic"), on_groups);
}

/* ---- one group ----------------------------------------------------------------------------- */

static json_t *members_of(const struct sti_group_info *group)
{
    json_t *out = json_array();

    for (uint32_t i = 0; i < group->member_count && i < CONSOLE_ROWS_MAX; i++) {
        const struct sti_group_member *member = group->members[i];
        (void)json_array_append_new(out, json_pack("[o,o,o]", console_text(member->id),
                                                   console_text(member->client_id),
                                                   console_text(member->host)));
    }
    return out;
}

static json_t *waits_of(const struct sti_group_info *group)
{
    json_t *out = json_array();

    for (uint32_t i = 0; i < group->wait_count; i++) {
        const struct sti_group_wait *wait = group->waits[i];
        (void)json_array_append_new(
            out, json_pack("{s:b,s:o,s:I,s:o,s:i,s:I,s:i}", "ahead", wait->kind == STI_WAIT_AHEAD,
                           "producer", console_producer_id(wait->producer_id), "ms",
                           (json_int_t)wait->age_ms, "topic", console_text(wait->topic),
                           "partition", wait->partition, "offset", (json_int_t)wait->offset,
                           "partitions", (int)wait->partition_count));
    }
    return out;
}

static json_t *rebalances_of(const struct sti_group_info *group)
{
    if (group->rebalances == NULL) {
        return json_null();
    }

    const struct sti_group_rebalances *from = group->rebalances;
    return json_pack("[I,I,I,o]", (json_int_t)from->count, (json_int_t)from->first_ms,
                     (json_int_t)from->last_ms, console_text(from->departure));
}

/* The row of a queue group ends with [delivered end, unfinished, dead, lag, failed]. */
static json_t *partition_of(const struct sti_group_info *group, const struct sti_group_row *row)
{
    json_t *queue =
        group->kind != STI_GROUP_QUEUE
            ? NULL
            : json_pack("[I,I,I,I,I]", (json_int_t)row->delivered_end, (json_int_t)row->unfinished,
                        (json_int_t)row->dead, (json_int_t)sti_group_row_lag(row),
                        (json_int_t)sti_group_row_failed(row));

    return json_pack("[o,i,I,I,I,o,I,o*]", console_text(row->topic), row->partition,
                     (json_int_t)row->offset, (json_int_t)row->end, (json_int_t)row->lag_ms,
                     console_text(row->member_id), (json_int_t)row->start, queue);
}

static void on_setting(void *rows, const struct sti_topic_config *config)
{
    (void)json_array_append_new(
        rows, json_pack("[s,o,s,o]", config->key, console_text(config->value),
                        config->source == STI_CONFIG_DEFAULT ? "default" : "group",
                        console_text(config->help)));
}

/* This runs before the broker returns. After an error there are no rows. */
static void on_settings(struct sti_group_settings *call)
{
    (void)call;
}

/* The settings that the user may see. Of a consumer group, these are only the ones that are set. */
static json_t *settings_of(struct console_query *q, const struct sti_group_info *group)
{
    uint32_t kind = group->kind == STI_GROUP_QUEUE ? STI_GROUP_SETTINGS_OF_QUEUE
                                                   : STI_GROUP_SETTINGS_OF_CONSUMERS;
    struct sti_group_settings call = {.struct_size = sizeof call,
                                      .operation = STI_GROUP_SETTINGS_DESCRIBE,
                                      .flags = kind,
                                      .request = &q->request,
                                      .group = group->name,
                                      .visit_config = on_setting,
                                      .done = on_settings,
                                      .user = json_array()};
    (void)console_broker(q)->group_settings(q->console->broker.self, &call, NULL);
    return call.user;
}

static void on_group(struct sti_group_call *call)
{
    struct console_query *q = call->user;
    struct sti_err err = call->err;
    json_t *rows = json_array(), *out = NULL;
    int rc = call->status;

    q->node_id = call->leader_hint;
    if (rc == STI_OK && call->group_count > 0) {
        const struct sti_group_info *group = call->groups[0];
        for (uint32_t i = 0; i < group->row_count && i < CONSOLE_ROWS_MAX; i++) {
            (void)json_array_append_new(rows, partition_of(group, group->rows[i]));
        }

        /* The page recognizes a queue group by this key. */
        const char *key = group->kind == STI_GROUP_QUEUE ? "settings" : "consumer_settings";
        json_t *awaited =
            group->awaited_member != NULL ? console_text(group->awaited_member) : NULL;
        out =
            json_pack("{s:o,s:s,s:i,s:o,s:O,s:o,s:o,s:o*,s:o*}", "name", console_text(group->name),
                      "state", state_of(group), "count", (int)group->row_count, "members",
                      members_of(group), "partitions", rows, "waits", waits_of(group), "rebalances",
                      rebalances_of(group), key, settings_of(q, group), "awaited", awaited);
    }

    json_decref(rows);
    free(call);

    if (rc == STI_OK) {
        console_finish(q, out);
    } else if (rc == STI_E_COORDINATOR_MOVED && q->node_id >= 0 && !console_is_forwarded(q)) {
        console_continue(q, console_forward);
    } else {
        console_fail(q, rc, &err);
    }
}

void console_group(struct console_query *q)
{
    const char *name = console_arg(q, "name");
    call(q, STI_GROUP_DESCRIBE, name == NULL ? "" : name, NULL, on_group);
}
