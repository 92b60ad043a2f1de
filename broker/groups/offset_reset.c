/* offset_reset.c -- where a group begins in a topic that is new to it, and offsets that an operator
 * sets.
 *
 * Both ask the leaders first, since the answer depends on the logs. What they say is stored like
 * any commit.
 */
#include "broker/groups/shard.h"

#include <stdlib.h>
#include <string.h>

/* A call that stores what an ask has found, for a group; the ask stays until it has ended. */
static struct sti_group_call *call_of(struct grp_offset_query *ask, const char *group,
                                      void (*done)(struct sti_group_call *call))
{
    static const uint8_t any[16];
    struct sti_group_call *call = grp_own_call(group, "", any, (int32_t)ask->count, 0, done);
    for (uint32_t i = 0; call != NULL && i < ask->count; i++) {
        struct sti_group_row *row = call->rows[i];
        row->topic = ask->rows[i].topic;
        row->partition = ask->rows[i].partition;
        row->offset = ask->rows[i].offset;
        row->last_epoch = ask->rows[i].last_epoch;
        row->end = ask->rows[i].end;
        row->lag_ms = -1;
        row->status = ask->rows[i].status;
        memcpy(row->topic_id, ask->rows[i].topic_id, sizeof row->topic_id);
    }
    if (call != NULL) {
        call->user = ask;
    }
    return call;
}

/* ---- a new topic --------------------------------------------------------------------------- */

static struct grp_topic *topic_of(const struct grp_offset_query *ask, struct grp_group **group)
{
    *group = ask->generation == ask->shard->generation
                 ? grp_find(&ask->shard->groups, ask->rows[0].group)
                 : NULL;
    struct grp_topic *topic = *group == NULL ? NULL : grp_topic(*group, ask->rows[0].topic);
    bool same = topic != NULL && memcmp(topic->id, ask->rows[0].topic_id, sizeof topic->id) == 0;
    return same ? topic : NULL;
}

static void begin_found(struct grp_offset_query *ask);

static void begin_stored(struct sti_group_call *call)
{
    struct grp_offset_query *ask = call->user;
    struct grp_group *group;
    struct grp_topic *topic = topic_of(ask, &group);
    bool stored = call->status == STI_OK;
    free(call);
    if (topic != NULL && !stored) { /* again, and not where the log ends by then */
        begin_found(ask);
        return;
    }
    if (topic != NULL) {
        topic->asking = false;
        topic->ready = true;
        grp_work(ask->shard, group);
    }
    free(ask);
}

/* If a leader has not answered, the timer of the shard asks again. */
static void begin_found(struct grp_offset_query *ask)
{
    struct grp_shard *shard = ask->shard;
    struct grp_group *group;
    struct grp_topic *topic = topic_of(ask, &group);
    bool known = topic != NULL && !group->going;
    for (uint32_t i = 0; i < ask->count; i++) {
        known = known && ask->rows[i].status == STI_OK;
    }
    struct sti_group_call *call = known ? call_of(ask, group->name, begin_stored) : NULL;
    for (uint32_t i = 0; call != NULL && i < ask->count; i++) { /* a member was faster */
        const struct grp_partition *p = &topic->partitions[ask->rows[i].partition];
        call->rows[i]->status = p->offset >= 0 || p->writes > 0 ? STI_E_NOT_FOUND : STI_OK;
    }
    if (call != NULL) {
        grp_commit(shard, call);
        return;
    }
    if (topic != NULL) {
        topic->asking = false;
        grp_shard_want(shard, sti_now_us(shard->broker->host) + GRP_RETRY_US);
    }
    free(ask);
}

void grp_begin_topic(struct grp_shard *shard, struct grp_group *group, struct grp_topic *topic,
                     const struct sti_group_start *from, bool expected)
{
    struct grp_offset_query *ask = grp_offset_query_new(
        shard, (size_t)topic->count, strlen(group->name) + strlen(topic->name) + 2, begin_found);
    if (ask == NULL) {
        return; /* the timer tries again */
    }
    const char *group_name = grp_offset_query_text(ask, group->name);
    const char *topic_name = grp_offset_query_text(ask, topic->name);
    struct sti_group_start start = *from;
    if (expected && start.offset < 0 && start.timestamp_ms == STI_OFFSET_LATEST) {
        start.timestamp_ms = STI_OFFSET_EARLIEST; /* when the group subscribed, that was the end */
    }
    for (int32_t i = 0; i < topic->count; i++) {
        if (topic->partitions[i].offset < 0) {
            grp_offset_query_add(ask, topic_name, topic->id, i, start)->group = group_name;
        }
    }
    topic->asking = true;
    grp_offset_query_send(ask);
}

/* ---- offsets that an operator sets --------------------------------------------------------- */

static void reset_end(struct grp_offset_query *ask, const struct sti_group_call *stored, int status,
                      int32_t leader, const struct sti_err *err)
{
    struct sti_group_call *call = ask->user;
    const struct sti_group_info info = {
        .struct_size = sizeof info,
        .name = call->group,
        .row_count = stored == NULL ? 0 : stored->row_count,
        .rows = stored == NULL ? NULL
                               : (const struct sti_group_row *const *)(const void *)stored->rows};
    const struct sti_group_info *const infos[] = {&info};
    if (status == STI_OK) {
        call->groups = infos;
        call->group_count = 1;
    }
    grp_call_end(call, status, leader, err);
    free(ask);
}

static void reset_stored(struct sti_group_call *call)
{
    reset_end(call->user, call, call->status, call->leader_hint, &call->err);
    free(call);
}

/* May the offsets of the group be set? */
static int reset_check(const struct grp_shard *shard, const char *name, struct grp_group **group,
                       struct sti_err *err)
{
    *group = grp_find(&shard->groups, name);
    if (*group != NULL && (*group)->going) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the group is being deleted; try again");
    }
    if (*group != NULL && (*group)->member_count > 0) {
        return sti_err_set(err, STI_E_PRECONDITION, "group %.80s has %u members: stop them first",
                           name, (*group)->member_count);
    }
    return STI_OK;
}

static void reset_found(struct grp_offset_query *ask)
{
    struct grp_shard *shard = ask->shard;
    const struct sti_group_call *call = ask->user;
    struct grp_group *group = NULL;
    struct sti_err err;
    int32_t leader;
    int rc = grp_shard_serves(shard, &leader, &err);
    if (rc == STI_OK) {
        rc = reset_check(shard, call->group, &group, &err);
    }
    for (uint32_t i = 0; rc == STI_OK && i < ask->count; i++) {
        if (ask->rows[i].status != STI_OK) {
            rc = sti_err_set(&err, STI_E_UNAVAILABLE, "%s-%d: its leader does not answer: %s",
                             ask->rows[i].topic, ask->rows[i].partition,
                             sti_status_text(ask->rows[i].status));
        }
    }
    struct sti_group_call *stored = rc == STI_OK ? call_of(ask, call->group, reset_stored) : NULL;
    if (rc == STI_OK &&
        (stored == NULL || (group = grp_get(&shard->groups, call->group)) == NULL)) {
        rc = sti_err_set(&err, STI_E_UNAVAILABLE, "out of memory");
    }
    if (rc != STI_OK || group == NULL || (call->flags & STI_GROUP_VALIDATE_ONLY) != 0) {
        reset_end(ask, stored, rc, leader, &err);
        free(stored);
        return;
    }
    group->active_ms = sti_now_ms(shard->broker->host); /* else it may expire before it is stored */
    grp_refresh(shard, group);
    for (uint32_t i = 0; i < ask->count; i++) {
        (void)grp_topic_put(group, ask->rows[i].topic, ask->rows[i].topic_id,
                            ask->rows[i].partition + 1);
    }
    grp_call_state(stored)->shard = shard; /* a client waits */
    grp_commit(shard, stored);
}

void grp_reset(struct grp_shard *shard, struct sti_group_call *call)
{
    const struct cat_image *image = cat_get(shard->broker->catalog);
    struct grp_group *group;
    struct grp_offset_query *ask = NULL;
    struct sti_err err;
    size_t rows = 0, text = 0;
    int rc = reset_check(shard, call->group, &group, &err);
    for (uint32_t i = 0; rc == STI_OK && i < call->row_count; i++) {
        const struct sti_group_row *row = call->rows[i];
        const struct cat_topic *topic = cat_find(image, row->topic);
        if (topic != NULL && row->partition >= -1 && row->partition < topic->partition_count) {
            rows += row->partition == -1 ? (size_t)topic->partition_count : 1;
        } else {
            rc = sti_err_set(&err, topic == NULL ? STI_E_UNKNOWN_TOPIC : STI_E_UNKNOWN_PARTITION,
                             topic == NULL ? "topic %.249s does not exist"
                                           : "topic %.249s has no partition %d",
                             row->topic, row->partition);
        }
        text += strlen(row->topic) + 1;
    }
    if (rc == STI_OK && (ask = grp_offset_query_new(shard, rows, text, reset_found)) == NULL) {
        rc = sti_err_set(&err, STI_E_UNAVAILABLE, "out of memory");
    }
    for (uint32_t i = 0; ask != NULL && i < call->row_count; i++) {
        const struct sti_group_row *row = call->rows[i];
        const struct cat_topic *topic = cat_find(image, row->topic);
        const char *name = grp_offset_query_text(ask, row->topic);
        for (int32_t p = 0; p < topic->partition_count; p++) {
            if (row->partition == -1 || row->partition == p) {
                (void)grp_offset_query_add(ask, name, topic->id, p, call->start);
            }
        }
    }
    cat_unref(image);
    if (ask == NULL) {
        grp_call_end(call, rc, -1, &err);
    } else {
        ask->user = call;
        grp_offset_query_send(ask);
    }
}
