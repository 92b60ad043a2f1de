/* shard.c -- queues groups for a write or a refresh. */
#include "broker/groups/shard.h"

#include "lib/base/xalloc.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

uint64_t group_session_due(struct group_shard *shard, const struct group_member *member,
                           uint64_t now)
{
    uint64_t due_us = member->session_due_us;
    if (due_us > now) {
        return due_us;
    }

    const struct sti_request client = {.principal = group_charged_client(&member->charge)};
    return state_topic_is_behind(&shard->base.calls, client_key_of(&client), due_us)
               ? now + GROUP_RETRY_US
               : due_us;
}

void group_enqueue_refresh(struct group_shard *shard, struct consumer_group *group)
{
    STI_ASSERT_ON_STRAND(&shard->base.strand);
    if (list_is_linked(&group->in_backlog)) {
        return;
    }

    const struct group_charge *payer =
        group->member_count > 0 ? &group->members[0]->charge : &group->charge;

    if (group->calls != NULL && group_call_state(group->calls)->queued.account != NULL) {
        payer = &group_call_state(group->calls)->queued;
    }
    broker_backlog_add(&shard->base.backlog, group_charged_client(payer), &group->in_backlog);
}

void group_mark_dirty(struct group_shard *shard, struct consumer_group *group)
{
    group->dirty = true;
    group_enqueue_refresh(shard, group);
}

/* The name under which work of an owner waits if other clients have caused it by changing topics.
 * That work then delays no call of the owner. @return `name` */
static const char *background_account(const char *owner, char name[CLIENT_NAME_SIZE])
{
    static const char suffix[] = " (topic changes)";
    (void)snprintf(name, CLIENT_NAME_SIZE, "%.*s%s", (int)(CLIENT_NAME_SIZE - sizeof suffix), owner,
                   suffix);
    return name;
}

/* The task of group_refresh_later. Its group may be gone. */
struct refresh {
    struct sti_task task;
    struct group_shard *shard;
    char group[];
};

static void refresh_run(struct sti_task *task)
{
    struct refresh *refresh = STI_CONTAINER_OF(task, struct refresh, task);
    struct group_shard *shard = refresh->shard;
    struct consumer_group *group = shard->base.state == COORDINATOR_SERVING
                                       ? group_find(&shard->groups, refresh->group)
                                       : NULL;

    free(refresh);
    if (group != NULL) {
        group->refresh_queued = false;
        shard->run_refresh(shard, group);
    }
}

void group_refresh_later(struct group_shard *shard, struct consumer_group *group, const char *owner)
{
    if (group->refresh_queued) {
        return;
    }

    size_t len = strlen(group->name) + 1;
    struct refresh *refresh = xmalloc(sizeof *refresh + len);
    *refresh = (struct refresh){.task.run = refresh_run, .shard = shard};
    memcpy(refresh->group, group->name, len);
    group->refresh_queued = true;
    const struct group_charge *payer =
        group->member_count > 0 ? &group->members[0]->charge : &group->charge;
    char name[CLIENT_NAME_SIZE];
    owner = owner[0] != '\0' ? owner : group_charged_client(payer);

    const struct sti_request request = {
        .principal = group_follows_topics(group) ? background_account(owner, name) : owner};
    coordinator_enqueue(&shard->base, &request, &refresh->task);
}
