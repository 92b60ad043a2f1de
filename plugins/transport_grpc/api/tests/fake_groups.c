/* fake_groups.c -- see fake_groups.h. */
#include "fake_groups.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static const struct sti_group_row read[2] = {
    {.struct_size = sizeof read[0],
     .partition = 0,
     .topic = "orders",
     .topic_id = {1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16},
     .offset = 7,
     .last_epoch = 2,
     .metadata = "noted",
     .member_id = "m1",
     .end = 107,
     .lag_ms = 2500},
    {.struct_size = sizeof read[0],
     .partition = 1,
     .topic = "orders",
     .offset = 0,
     .last_epoch = -1,
     .end = -1,
     .lag_ms = -1}};
static const struct sti_group_row *const read_pointers[2] = {&read[0], &read[1]};

/* In a description, the leader of the second partition has not responded. */
static const struct sti_group_row unanswered = {.struct_size = sizeof unanswered,
                                                .partition = 1,
                                                .topic = "orders",
                                                .offset = 3,
                                                .last_epoch = -1,
                                                .status = STI_E_UNAVAILABLE,
                                                .end = -1,
                                                .lag_ms = -1};
static const struct sti_group_row *const described[2] = {&read[0], &unanswered};

static const struct sti_group_member member = {.struct_size = sizeof member,
                                               .epoch = 1,
                                               .id = "m1",
                                               .instance_id = "i1",
                                               .client_id = "billing",
                                               .host = "10.0.0.7"};
static const struct sti_group_member *const members[1] = {&member};
static const struct sti_group_info infos[2] = {{.struct_size = sizeof infos[0],
                                                .state = STI_GROUP_REBALANCING,
                                                .epoch = 4,
                                                .member_count = 1,
                                                .row_count = 2,
                                                .name = "g1",
                                                .members = members,
                                                .rows = described},
                                               {.struct_size = sizeof infos[0], .name = "g2"}};
static const struct sti_group_info *const info_pointers[2] = {&infos[0], &infos[1]};

/* What a call without partitions says. */
static const struct sti_group_row none = {
    .topic = "", .partition = -1, .offset = -1, .last_epoch = -1};

/* @return STI_OK, or how the call is answered */
static int provoked(const char *group, struct sti_err *err, int32_t *leader_hint)
{
    if (group != NULL && strcmp(group, "elsewhere") == 0) {
        *leader_hint = 2;
        return sti_err_set(err, STI_E_COORDINATOR_MOVED, "node 2 coordinates the group");
    }

    if (group != NULL && strcmp(group, "gone") == 0) {
        return sti_err_set(err, STI_E_UNKNOWN_MEMBER, "the member was removed");
    }
    return STI_OK;
}

int fake_groups_poll(struct fake_groups *g, struct sti_group_poll *call, struct sti_err *err)
{
    const struct sti_group_row *last =
        call->owned_count == 0 ? &none : call->owned[call->owned_count - 1];

    if (strcmp(call->group, "busy") == 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the group is being loaded");
    }

    call->status = provoked(call->group, &call->err, &call->leader_hint);

    pthread_mutex_lock(&g->mu);
    snprintf(g->call, sizeof g->call,
             "member '%s' %d instance '%s' topics %u: %s owned %u: %s-%d timeouts %u %u start "
             "%lld %lld",
             call->member_id, (int)call->member_epoch, call->instance_id, call->topic_count,
             call->topic_count == 0 ? "" : call->topics[0], call->owned_count, last->topic,
             (int)last->partition, call->session_timeout_ms, call->rebalance_timeout_ms,
             (long long)call->start.timestamp_ms, (long long)call->start.offset);

    bool waits = call->status == STI_OK && call->member_epoch > 0;
    if (waits && g->waiting_count == FAKE_MEMBERS_MAX) {
        abort();
    }
    if (waits) {
        g->waiting[g->waiting_count++] = call;
    }
    pthread_mutex_unlock(&g->mu);

    if (!waits) {
        call->member = "m1";
        call->epoch = 1;
        call->assigned = read_pointers;
        call->assigned_count = 2;
        call->done(call);
    }

    return STI_OK;
}

/* Answer one member that waits, or with NULL any. @return false: there is none */
static bool respond(struct fake_groups *g, struct sti_group_poll *wanted, int status)
{
    struct sti_group_poll *call = NULL;

    pthread_mutex_lock(&g->mu);
    for (uint64_t i = 0; i < g->waiting_count && call == NULL; i++) {
        if (wanted == NULL || g->waiting[i] == wanted) {
            call = g->waiting[i];
            g->waiting[i] = g->waiting[--g->waiting_count];
        }
    }
    pthread_mutex_unlock(&g->mu);

    if (call == NULL) {
        return false;
    }

    call->status = status;
    call->member = call->member_id;
    call->epoch = call->member_epoch;
    call->unchanged = true;
    call->done(call);
    return true;
}

void fake_groups_cancel(struct fake_groups *g, struct sti_group_poll *call)
{
    pthread_mutex_lock(&g->mu);
    g->cancels++;
    pthread_mutex_unlock(&g->mu);
    (void)respond(g, call, STI_E_CANCELLED);
}

void fake_groups_change(struct fake_groups *g)
{
    while (respond(g, NULL, STI_OK)) {
    }
}

static void row_answer(int32_t operation, struct sti_group_row *row)
{
    if (strcmp(row->topic, "orders") != 0) {
        row->status = STI_E_UNKNOWN_TOPIC;
        row->message = "there is no such topic";
    } else if (operation == STI_GROUP_COMMIT && row->partition == 9) {
        row->status = STI_E_FENCED;
    } else if (operation == STI_GROUP_OFFSETS && row->partition == 0) {
        row->offset = 42;
        row->last_epoch = 5;
        row->metadata = "noted";
    }
}

int fake_groups_call(struct fake_groups *g, struct sti_group_call *call, struct sti_err *err)
{
    const struct sti_group_row *row = call->row_count == 0 ? &none : call->rows[0];
    if (call->group != NULL && strcmp(call->group, "busy") == 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the group is being loaded");
    }

    pthread_mutex_lock(&g->mu);
    snprintf(g->call, sizeof g->call,
             "%d: %s '%s' %d rows %u: %s-%d %lld %d flags %u start %lld %lld", (int)call->operation,
             call->group == NULL ? "all" : call->group,
             call->member_id == NULL ? "none" : call->member_id, (int)call->member_epoch,
             call->row_count, row->topic, (int)row->partition, (long long)row->offset,
             (int)row->last_epoch, call->flags, (long long)call->start.timestamp_ms,
             (long long)call->start.offset);
    g->gone += call->operation == STI_GROUP_GONE;
    pthread_mutex_unlock(&g->mu);

    call->status = provoked(call->group, &call->err, &call->leader_hint);
    for (uint32_t i = 0; call->status == STI_OK && i < call->row_count; i++) {
        row_answer(call->operation, call->rows[i]);
    }

    call->groups = info_pointers;
    call->leader_hint = call->operation == STI_GROUP_LIST ? 2 : call->leader_hint;
    call->group_count = call->operation == STI_GROUP_LIST ? 2 : 1;
    call->done(call);
    return STI_OK;
}
