/* queue_resets.c -- keeps queue groups and consumer groups apart, and resets and deletes queues.
 *
 * A reset is a commit without a state, so the coordinator refuses the next write of each leader.
 * But a delivery waits for no write. So the client gets its response only when each node that can
 * lead has dropped its state.
 */
#include "broker/groups/queue_groups.h"

#include <stdlib.h>
#include <string.h>

#include "broker/catalog/group_config.h"
#include "broker/groups/admission.h"
#include "broker/groups/broadcast.h"
#include "broker/groups/commits.h"
#include "lib/base/xalloc.h"

/* ---- kinds ---------------------------------------------------------------------------------- */

int group_check_kind(const struct consumer_group *group, bool of_queue, int refusal,
                     struct sti_err *err)
{
    if (group == NULL || (group->kind == GROUP_QUEUE) == of_queue) {
        return STI_OK;
    }

    /* A new group is server-driven, and can get any kind until it is used. */
    if (group->kind == GROUP_SERVER_DRIVEN && group->member_count == 0 && group_is_empty(group)) {
        return STI_OK;
    }

    return sti_err_set(err, refusal, "group %.80s is a %s group, not a %s group: use another name",
                       group->name, of_queue ? "consumer" : "queue",
                       of_queue ? "queue" : "consumer");
}

void group_make_queue(struct group_shard *shard, struct consumer_group *group)
{
    if (group->kind != GROUP_QUEUE) {
        STI_ASSERT(group->kind == GROUP_SERVER_DRIVEN && group->member_count == 0);
        group->kind = GROUP_QUEUE;
        group->active_ms = broker_clock_stamp(shard->broker);
        (void)group_raise_epoch(group);
        group_mark_dirty(shard, group);
    }
}

bool group_creates_queue(struct group_shard *shard, const struct consumer_group *group,
                         const struct sti_group_call *call)
{
    const struct catalog_image *image = catalog_get(shard->broker->catalog);
    bool wanted = group_is_of_queue(call) || catalog_group_has_queue_settings(image, group->name);
    catalog_unref(image);
    return wanted && group_check_kind(group, true, STI_E_NOT_FOUND, NULL) == STI_OK;
}

uint64_t group_rejoin_left_us(struct group_shard *shard, const struct consumer_group *group)
{
    const struct catalog_image *image = catalog_get(shard->broker->catalog);
    struct group_config config;

    group_config_get(image, group->name, &config);
    catalog_unref(image);
    uint64_t due_us = group->rejoin_us + config.session_timeout_ms * UINT64_C(1000);
    uint64_t now_us = sti_now_us(shard->broker->host);
    return due_us > now_us ? due_us - now_us : 0;
}

static int check_no_workers(struct group_shard *shard, const struct consumer_group *group,
                            struct sti_err *err)
{
    if (group->member_count > 0) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "group %.80s has %u worker%s: stop all workers first; one that was "
                           "killed counts until share.session.timeout.ms has passed",
                           group->name, group->member_count, group->member_count == 1 ? "" : "s");
    }

    if (group->rejoin_us != 0) {
        return sti_err_set(
            err, STI_E_UNAVAILABLE,
            "group %.80s has a new coordinator, which waits share.session.timeout.ms for workers "
            "that may still be running; try again in %u s",
            group->name, (unsigned)(group_rejoin_left_us(shard, group) / 1000000 + 1));
    }

    return STI_OK;
}

int group_queue_check_call(struct group_shard *shard, const struct sti_group_call *call,
                           struct sti_err *err)
{
    const struct consumer_group *group = group_find(&shard->groups, call->group);
    int operation = call->operation;
    bool of_queue = group_is_of_queue(call);
    bool sets = operation == STI_GROUP_COMMIT || operation == STI_GROUP_RESET;
    bool deletes = operation == STI_GROUP_DELETE || operation == STI_GROUP_DELETE_OFFSETS;
    bool needs_kind =
        of_queue || operation == STI_GROUP_COMMIT || operation == STI_GROUP_OFFSETS ||
        (operation == STI_GROUP_DELETE_OFFSETS && (call->flags & STI_GROUP_KAFKA) != 0);

    if (of_queue && group_transaction_of(call) != NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a transaction cannot set the offsets of a queue group");
    }

    int rc = needs_kind ? group_check_kind(group, of_queue, STI_E_NOT_FOUND, err) : STI_OK;
    if (rc != STI_OK) {
        return rc;
    }
    if (group != NULL && group->kind == GROUP_QUEUE) {
        return sets || deletes ? check_no_workers(shard, group, err) : STI_OK;
    }

    /* There is no such queue group yet. Setting offsets creates it. */
    if (of_queue && !sets && operation != STI_GROUP_OFFSETS) {
        rc = sti_err_set(err, STI_E_NOT_FOUND, "there is no group %.80s", call->group);
    }

    return rc;
}

/* ---- the deletion of offsets ---------------------------------------------------------------- */

static void offsets_deleted(struct sti_group_call *tombstones)
{
    struct group_shard *shard = group_shard_of(group_call_state(tombstones)->shard);
    struct consumer_group *group = group_find(&shard->groups, tombstones->group);
    if (group != NULL) {
        group->deleting_offsets = false;
    }

    group_call_end(tombstones->user, tombstones->status, tombstones->leader_hint, &tombstones->err);
    free(tombstones);
}

/* Set the status of each entry, and `matched` in the topics that lose their offsets.
 * @param len  out: about the bytes of the tombstones @return the number of their partitions */
static int32_t mark_deleted(struct group_shard *shard, struct consumer_group *group,
                            struct sti_group_call *call, size_t *len)
{
    const struct catalog_image *image = catalog_get(shard->broker->catalog);
    int32_t count = 0;

    *len = 0;
    for (uint32_t t = 0; t < group->topic_count; t++) {
        group->topics[t]->matched = false;
    }

    for (uint32_t i = 0; i < call->row_count; i++) {
        struct sti_group_row *entry = call->rows[i];
        if (entry->status != STI_OK) {
            continue;
        }

        const struct catalog_topic *catalog = catalog_find(image, entry->topic);
        struct group_topic *topic = group_find_topic(group, entry->topic);

        if (catalog == NULL) {
            group_offset_fail(entry, STI_E_UNKNOWN_TOPIC, "the topic does not exist");
            continue;
        }

        memcpy(entry->topic_id, catalog->id, sizeof entry->topic_id);

        /* A call may name a topic more than once, but it is counted only once. */
        if (topic == NULL || !group_has_offsets(topic)) {
            group_offset_fail(entry, STI_E_NOT_FOUND, "the group has no offsets in the topic");
        } else if (!topic->matched && *len > GROUP_WRITE_MAX) {
            group_offset_fail(entry, STI_E_RESOURCE_EXHAUSTED, "delete fewer offsets at once");
        } else if (!topic->matched) {
            topic->matched = true;
            count += topic->count;
            *len += (size_t)topic->count * group_offset_len(group->name, topic->name);
        }
    }

    catalog_unref(image);
    return count;
}

int group_queue_delete_offsets(struct group_shard *shard, struct sti_group_call *call,
                               struct sti_err *err)
{
    struct consumer_group *group = group_find(&shard->groups, call->group);
    size_t len;

    if (group == NULL || group->deleting) {
        return sti_err_set(err, STI_E_NOT_FOUND, "there is no group %.80s", call->group);
    }

    if (group->deleting_offsets) { /* or each repeated call would queue all tombstones */
        return sti_err_set(err, STI_E_UNAVAILABLE, "the offsets are being deleted; try again");
    }

    struct sti_group_call *tombstones =
        group_internal_call(group->name, "", broker_any_topic_id,
                            mark_deleted(shard, group, call, &len), 0, offsets_deleted);
    if (tombstones == NULL) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "out of memory");
    }

    for (uint32_t i = 0, at = 0; i < call->row_count; i++) {
        const char *name = call->rows[i]->topic;
        struct group_topic *topic =
            call->rows[i]->status == STI_OK ? group_find_topic(group, name) : NULL;
        if (topic == NULL || !topic->matched) {
            continue;
        }

        topic->matched = false;
        for (int32_t k = 0; k < topic->count; k++) {
            struct sti_group_row *entry = tombstones->rows[at++];
            entry->topic = name;
            entry->partition = k;
            memcpy(entry->topic_id, topic->id, sizeof entry->topic_id);
        }

        sti_log(shard->broker->host, STI_LOG_INFO | STI_LOG_EVERY, "group_offsets_deleted",
                "a client deletes the offsets of a queue group in a topic",
                STI_F_STR("group", call->group), STI_F_STR("topic", name),
                STI_F_STR("principal", call->request == NULL ? "" : call->request->principal),
                STI_F_STR("peer", call->request == NULL ? "" : call->request->peer));
    }

    group->deleting_offsets = true;
    tombstones->user = call;
    tombstones->request = call->request;
    group_call_state(tombstones)->shard = &shard->base; /* a client waits for this commit */
    group_commit_offsets(shard, tombstones, len);
    return STI_OK;
}

/* ---- the state at the leaders --------------------------------------------------------------- */

/* A stored reset or deletion. */
struct drop {
    struct coordinator_operation operation;
    struct group_broadcast broadcast;
    struct sti_group_call *call;
};

static void drop_end(struct coordinator_operation *operation)
{
    struct drop *drop = STI_CONTAINER_OF(operation, struct drop, operation);
    group_call_end(drop->call, drop->broadcast.err.code, -1, &drop->broadcast.err);
    free(drop);
}

/* @thread any */
static void on_dropped(struct group_broadcast *broadcast)
{
    struct drop *drop = STI_CONTAINER_OF(broadcast, struct drop, broadcast);
    coordinator_operation_end(&drop->operation, NULL);
}

void group_queue_drop(struct group_shard *shard, struct sti_group_call *call)
{
    struct drop *drop = xmalloc(sizeof *drop);
    *drop = (struct drop){.call = call,
                          .broadcast = {.broker = shard->broker,
                                        .drop_group = call->group,
                                        .client_key = client_key_of(call->request),
                                        .done = on_dropped}};
    coordinator_operation_begin(&shard->base, &drop->operation, drop_end);
    group_broadcast_start(&drop->broadcast);
}
