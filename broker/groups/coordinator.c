/* coordinator.c -- connects the groups to the runtime of coordinators: the load and the unload. */
#include "broker/groups/commits.h"
#include "broker/groups/lost_offsets.h"
#include "broker/groups/queue_groups.h"

#include <stdlib.h>

enum { ROOM_RECORDS = 8 /* a load checks the memory of the node after this many records */ };

static bool is_below_total(struct resource_pool *pool)
{
    struct pool_account *nobody = pool_open(pool, "");
    bool fits = nobody != NULL && pool_overdraw(nobody, 1) == POOL_OK;
    if (fits) {
        pool_give(nobody, 1);
    }

    pool_close(nobody);
    return fits;
}

/* A load passes through all earlier states of its partition, and a client can have filled its share
 * in each partition at another time. So only one load at a time may exceed the total of a pool. */
static bool load_has_room(struct group_shard *shard)
{
    struct broker_groups *groups = shard->broker->groups;
    struct group_shard *none = NULL;
    if (shard->base.replay.records % ROOM_RECORDS != 0 ||
        atomic_load(&groups->overdrawing) == shard) {
        return true;
    }

    bool fits = is_below_total(&groups->state) && is_below_total(groups->state.limits.companion);
    return fits || atomic_compare_exchange_strong(&groups->overdrawing, &none, shard);
}

/* Let the next load exceed the limit, if this one has. */
static void overdraft_end(struct group_shard *shard)
{
    (void)atomic_compare_exchange_strong(&shard->broker->groups->overdrawing, &shard, NULL);
}

static int replay(struct coordinator_shard *base, const struct sti_batch_header *header,
                  const struct sti_record *record, struct sti_err *err)
{
    struct group_shard *shard = group_shard_of(base);
    return load_has_room(shard) ? group_replay(shard, header, record, err) : STI_E_THROTTLED;
}

/* Fail all waiting polls and queued commits, and free the groups. */
static void unload(struct coordinator_shard *base, int32_t leader, const struct sti_err *err)
{
    struct group_shard *shard = group_shard_of(base);

    overdraft_end(shard);
    GROUP_FOR_EACH (group, &shard->groups) {
        for (uint32_t k = 0; k < group->member_count; k++) {
            shard->kinds[group->kind]->fail_member(shard, group->members[k], leader, err);
        }
    }

    group_fail_commits(shard, err->code, leader, err);
    group_queue_stores_expire(shard, GROUP_NEVER);
    group_txn_clear(shard);
    group_changes_clear(shard);
    group_clear(&shard->groups);
    shard->sent_groups = NULL;
    group_lags_clear(shard);
}

static bool is_idle(struct coordinator_shard *base)
{
    return list_is_empty(&group_shard_of(base)->writing);
}

static bool may_load(struct coordinator_shard *base)
{
    return atomic_load(&base->coordinator->broker->groups->overdrawing) == NULL;
}

/* Start serving after the replay. If `status` is an error, unload and retry later. */
static bool loaded(struct coordinator_shard *base, int status, const struct sti_err *err)
{
    struct group_shard *shard = group_shard_of(base);
    uint64_t now = sti_now_us(shard->broker->host);
    struct sti_err end_err;

    if (status == STI_OK) {
        status = group_read_end(&shard->groups, &end_err);
        err = &end_err;
    }

    overdraft_end(shard);
    if (status == STI_E_THROTTLED) { /* see load_has_room; the timer starts it again */
        group_txn_clear(shard);
        group_clear(&shard->groups);
        coordinator_schedule(base, now + STATE_TOPIC_WAIT_US);
        return false;
    }

    if (status != STI_OK) {
        sti_log(shard->broker->host, STI_LOG_ERROR, "groups_not_loaded", err->msg,
                STI_F_INT("partition", base->index), STI_F_STR("code", sti_status_name(status)));
        coordinator_reload(base, GROUP_TICK_US);
        return false;
    }

    shard->evict_end = 0;
    GROUP_FOR_EACH (group, &shard->groups) {
        /* The last members may have read any of the topics. */
        for (uint32_t t = 0; group->member_count == 0 && t < group->topic_count; t++) {
            group->topics[t]->used_ms = group->active_ms;
        }
        shard->kinds[group->kind]->loaded(group, now);
    }

    if (!shard->was_loaded) {
        group_evict_after_power_loss(shard);
    }
    shard->was_loaded = true;

    if (shard->groups.by_name.count > 0) {
        sti_log(shard->broker->host, STI_LOG_INFO, "groups_loaded",
                "this node now coordinates these groups", STI_F_INT("partition", base->index),
                STI_F_UINT("groups", shard->groups.by_name.count),
                STI_F_UINT("records", base->replay.records),
                STI_F_UINT("skipped", base->replay.skipped),
                STI_F_UINT("ms", (now - base->replay.started_us) / 1000));
        coordinator_schedule(base, now);
    }

    return true;
}

static const struct group_kind *const kinds[GROUP_KINDS] = {
    [GROUP_SERVER_DRIVEN] = &group_server_driven_kind,
    [GROUP_CLASSIC] = &group_classic_kind,
    [GROUP_QUEUE] = &group_queue_kind,
};

static void check(struct coordinator_shard *base)
{
    struct group_shard *shard = group_shard_of(base);
    if (atomic_exchange(&shard->cancels, false)) {
        group_end_cancelled_polls(shard);
    }

    coordinator_schedule(base, sti_now_us(shard->broker->host) + GROUP_TICK_US);
    if (base->state == COORDINATOR_SERVING) {
        group_txn_settle(shard, false);
    }
}

static void init(struct coordinator_shard *base)
{
    struct group_shard *shard = group_shard_of(base);

    shard->broker = base->coordinator->broker;
    shard->kinds = kinds;
    shard->run_refresh = group_run_refresh;
    shard->groups.pool = &shard->broker->groups->state;
    pool_init(&shard->queued, &(struct pool_limits){.resource = "queued_commit_bytes"});
}

static void fini(struct coordinator_shard *base)
{
    struct group_shard *shard = group_shard_of(base);

    group_clear(&shard->groups);
    group_lags_clear(shard);

    for (int i = 0; i < GROUP_VIEWS; i++) {
        free(shard->views[i].names.data);
    }
    pool_fini(&shard->queued);
}

const struct coordinator_ops group_coordinator_ops = {.key_name = "group",
                                                      .shard_size = sizeof(struct group_shard),
                                                      .writes_after_each_call = true,
                                                      .init = init,
                                                      .fini = fini,
                                                      .replay = replay,
                                                      .loaded = loaded,
                                                      .unload = unload,
                                                      .check = check,
                                                      .tick = group_tick,
                                                      .fill_batch = group_fill_batch,
                                                      .written = group_written,
                                                      .write_started = group_txn_write,
                                                      .task_ended = group_task_ended,
                                                      .is_idle = is_idle,
                                                      .may_load = may_load};
