/* leader.c -- computes the high watermark and the in-sync replicas from the positions of the
 * followers.
 *
 * The high watermark is the smallest end in the ISR. An end counts when its replica has stated it
 * in this leader epoch, and its log was found to agree with this one up to there. While a change of
 * the ISR is pending the old ISR and the new one count, and both need min.insync.replicas members.
 *
 * Lag. `behind` is an end that this log had, and that a replica has yet to reach. When it does, the
 * end of that moment is the next one. So `ticks` says how long records have waited for a replica,
 * also when records come all the time, and an append reads no clock.
 *
 * A replica outside the ISR may join when it has reached the high watermark. While an ISR of one
 * replica moves that with each append, nobody would ever reach it. So a replica that is `close`
 * holds the high watermark back until it has joined, or is found to lag.
 */
#include <stdlib.h>

#include "isr.h"

struct isr_change {
    struct sti_isr_change op;   /* first */
    struct isr_partition *part; /* with a reference */
    bool grows;
    uint64_t incarnations[]; /* and behind them the nodes, and the lost ones */
};

static int64_t end_of(const struct isr_partition *part, int64_t written_end, int64_t synced_end)
{
    return part->durable ? synced_end : written_end;
}

/* Does its position count? */
static bool is_known(const struct isr_replica *r)
{
    return r->matched && r->session == atomic_load(&r->serve->session);
}

/* ---- the high watermark --------------------------------------------------------------------- */

/* How many replicas have everything below the high watermark. */
static void count_copies(const struct isr_partition *part, struct isr_after *after)
{
    int64_t high = part->high_watermark;
    after->replicas = part->written_end >= high ? 1 : 0;
    after->synced = part->synced_end >= high ? 1 : 0;
    for (const struct isr_replica *r = part->replicas; r != NULL; r = r->next) {
        if (r->is_replica && is_known(r)) {
            after->replicas += r->written_end >= high ? 1 : 0;
            after->synced += r->synced_end >= high ? 1 : 0;
        }
    }
}

static void advance(struct isr_partition *part, struct isr_after *after)
{
    int64_t low = end_of(part, part->written_end, part->synced_end);
    uint32_t members = 1;
    for (const struct isr_replica *r = part->replicas; r != NULL; r = r->next) {
        bool counts = r->in_isr || (part->next_count > 0 && r->in_next);
        bool known = is_known(r);
        if (counts && !known) {
            return;
        }
        if (counts || (r->close && known)) {
            int64_t end = end_of(part, r->written_end, r->synced_end);
            low = MIN(low, end);
        }
        members += r->in_isr ? 1 : 0;
    }
    int64_t min = part->min_insync;
    /* The first one that is told takes no account of a smaller ISR to come: all members have what
     * is below it, and consumers may have seen it already. */
    bool enough =
        part->isr_count >= min && (part->next_count == 0 || part->next_count >= min || !part->told);
    bool moves = enough && low > part->high_watermark;
    /* With too few members nobody knows which records of the leader before were acknowledged: no
     * end is told that may lie below them. */
    bool unclear = !moves && low > part->high_watermark;
    if (members < part->isr_count || (!moves && part->told) || unclear) {
        return;
    }
    if (moves) {
        part->high_watermark = low;
    }
    part->told = true;
    after->watermark = true;
    after->generation = part->generation;
    after->offset = part->high_watermark;
    count_copies(part, after);
    for (struct isr_replica *r = part->replicas; r != NULL; r = r->next) {
        if (is_known(r)) {
            isr_serve_news(r, ISR_WATERMARK, after);
        }
    }
}

/* ---- the ISR -------------------------------------------------------------------------------- */

/* The process that has stated a replica's position. 0: it does not count any more */
static uint64_t process_of(const struct isr_replica *r)
{
    struct isr_serve *serve = r->serve;
    if (!is_known(r)) {
        return 0;
    }
    pthread_mutex_lock(&serve->mu);
    uint64_t incarnation = is_known(r) ? serve->incarnation : 0;
    pthread_mutex_unlock(&serve->mu);
    return incarnation;
}

/* A replica may be out since its log was damaged, or replaced by an empty one. So what it stated
 * counts only if it knew by then that it is out.
 * @param process  that is to join: what is known of the replica holds for this one only */
static bool may_join(const struct isr_partition *part, const struct isr_replica *r,
                     uint64_t process)
{
    int64_t end = end_of(part, r->written_end, r->synced_end);
    return r->is_replica && process != 0 && r->knows >= r->out_since && r->ticks <= 1 &&
           end >= part->high_watermark && end >= part->takeover_end && atomic_load(&r->node->up) &&
           atomic_load(&r->node->incarnation) == process;
}

static void change_done(struct sti_isr_change *op, int status, const struct sti_err *err);

/* Propose what the replicas' in_next says. Without memory the next tick does. */
static void propose(struct isr_partition *part, struct isr_after *after)
{
    uint32_t count = part->next_count, lost_max = part->isr_count;
    struct isr_change *change =
        calloc(1, sizeof *change + count * sizeof(uint64_t) + (count + lost_max) * sizeof(int32_t));
    if (change == NULL) {
        return;
    }
    int32_t *nodes = (int32_t *)(void *)(change->incarnations + count), *lost = nodes + count;
    const struct sti_node *self = part->isr->host->node;
    uint32_t n = 1;
    nodes[0] = self->node_id;
    change->incarnations[0] = self->incarnation;
    change->op = (struct sti_isr_change){.struct_size = sizeof change->op,
                                         .partition_epoch = part->partition_epoch,
                                         .isr = nodes,
                                         .isr_count = count,
                                         .done = change_done,
                                         .incarnations = change->incarnations,
                                         .lost = lost};
    for (const struct isr_replica *r = part->replicas; r != NULL; r = r->next) {
        if (r->in_next) {
            nodes[n] = r->node->id;
            change->incarnations[n++] = r->next_process;
        } else if (r->in_isr && r->lost) {
            lost[change->op.lost_count++] = r->node->id;
        }
    }
    change->grows = count > part->isr_count;
    change->part = part;
    (void)atomic_fetch_add(&part->refs, 1);
    part->change = after->change = change;
}

/* Is the ISR to be another one? */
static void consider(struct isr_partition *part, struct isr_after *after)
{
    uint32_t count = 1;
    bool differs = false;
    if (part->next_count > 0 || part->refused) {
        return;
    }
    for (struct isr_replica *r = part->replicas; r != NULL; r = r->next) {
        r->next_process = r->in_isr ? atomic_load(&r->node->incarnation) : process_of(r);
        r->in_next =
            r->in_isr ? r->ticks <= ISR_LAG_TICKS && !r->lost : may_join(part, r, r->next_process);
        differs = differs || r->in_next != r->in_isr;
        count += r->in_next ? 1 : 0;
    }
    if (differs) {
        part->next_count = count;
        propose(part, after);
    }
}

/* See the top. @return whether the next tick has to look at it */
static bool measure(const struct isr_partition *part, struct isr_replica *r)
{
    int64_t own = end_of(part, part->written_end, part->synced_end);
    int64_t end = is_known(r) ? end_of(part, r->written_end, r->synced_end) : -1;
    if (r->behind >= 0 && end >= r->behind) {
        r->close =
            !r->in_isr && r->ticks <= 1 && end >= part->takeover_end && atomic_load(&r->node->up);
        r->behind = -1;
        r->ticks = 0;
    }
    if (r->behind < 0 && end < own) {
        r->behind = own;
    }
    return r->is_replica && (r->behind >= 0 || !r->in_isr);
}

static void watch(struct isr_partition *part)
{
    struct isr *isr = part->isr;
    if (part->watched || atomic_load(&part->closed) || atomic_load(&isr->stopping)) {
        return;
    }
    part->watched = true;
    pthread_mutex_lock(&isr->mu);
    isr_move_to(&isr->watched, &part->watch);
    if (!isr->tick_armed) {
        isr->tick_armed = true;
        isr_arm(isr, &isr->tick,
                sti_now_us(isr->host) +
                    (uint64_t)isr->conf->replica_lag_max_ms * 1000u / ISR_LAG_TICKS);
    }
    pthread_mutex_unlock(&isr->mu);
}

/* Ends have moved, here or there. */
static void settle(struct isr_partition *part, struct isr_after *after)
{
    bool keep = false;
    for (struct isr_replica *r = part->replicas; r != NULL; r = r->next) {
        keep = measure(part, r) || keep;
    }
    advance(part, after);
    consider(part, after);
    if (keep || part->next_count > 0) {
        watch(part);
    }
}

static void change_done(struct sti_isr_change *op, int status, const struct sti_err *err)
{
    struct isr_change *change = (struct isr_change *)(void *)op;
    struct isr_partition *part = change->part;
    struct isr_after after = {.change = NULL};
    bool refused = status == STI_E_INVALID_ARGUMENT || status == STI_E_PRECONDITION ||
                   status == STI_E_NOT_LEADER || status == STI_E_UNKNOWN_TOPIC;
    (void)err;
    pthread_mutex_lock(&part->mu);
    if (part->change == change) { /* else `role` has told of a newer epoch */
        part->change = NULL;
        if (refused) {
            part->next_count = 0;
            part->refused = true;
            advance(part, &after);
        }
        watch(part);
    }
    pthread_mutex_unlock(&part->mu);
    if (status == STI_OK) {
        sti_metric_add(change->grows ? part->isr->metrics.expands : part->isr->metrics.shrinks, 1);
    }
    isr_after(part, &after);
    free(change);
    isr_unref(part);
}

void isr_after(struct isr_partition *part, struct isr_after *after)
{
    while (after->serve != NULL) {
        struct isr_serve *serve = after->serve;
        after->serve = serve->after_next;
        isr_serve_go(serve);
    }
    if (after->fetch != NULL) {
        isr_fetch_pump(after->fetch);
    }
    if (after->watermark && isr_enter(part)) {
        part->ops->set_high_watermark(part->ctx, after->generation, after->offset, after->replicas,
                                      after->synced);
        isr_leave(part);
    }
    if (after->change != NULL) {
        struct sti_isr_change *op = &after->change->op;
        int rc = STI_E_UNAVAILABLE;
        if (isr_enter(part)) {
            rc = part->ops->change_isr(part->ctx, op);
            isr_leave(part);
        }
        if (rc != STI_OK) {
            change_done(op, rc, NULL);
        }
    }
}

/* ---- with time ------------------------------------------------------------------------------ */

/* @param late  the tick itself was: a node that seems to lag may not have been heard
 * @return how many records the replica lacks that is furthest behind */
static uint64_t tick_one(struct isr_partition *part, bool late)
{
    struct isr_after after = {.change = NULL};
    int64_t lag = 0;
    pthread_mutex_lock(&part->mu);
    part->watched = false;
    if (part->leads && !atomic_load(&part->closed)) {
        for (struct isr_replica *r = part->replicas; r != NULL; r = r->next) {
            r->ticks = late || r->behind < 0 ? 0 : (uint8_t)MIN(r->ticks + 1, UINT8_MAX);
            r->close = r->close && r->ticks <= 1 && atomic_load(&r->node->up);
            int64_t lacks = r->is_replica ? part->written_end - r->written_end : 0;
            lag = MAX(lag, lacks);
        }
        part->refused = false;
        if (part->next_count > 0 && part->change == NULL) {
            propose(part, &after);
        }
        settle(part, &after);
    }
    pthread_mutex_unlock(&part->mu);
    isr_after(part, &after);
    return (uint64_t)lag;
}

void isr_tick(struct sti_task *task)
{
    struct isr *isr = STI_CONTAINER_OF(task, struct isr, tick.task);
    struct list todo = {0};
    uint64_t lag = 0;
    pthread_mutex_lock(&isr->mu);
    uint64_t slack_us = (uint64_t)isr->conf->replica_lag_max_ms * 1000u / ISR_LAG_TICKS;
    bool late = sti_now_us(isr->host) > isr->tick.due_us + slack_us;
    isr->tick_armed = false;
    list_move_all(&todo, &isr->watched);
    while (!list_is_empty(&todo)) {
        struct isr_partition *part =
            LIST_OBJECT(list_pop_front(&todo), struct isr_partition, watch);
        (void)atomic_fetch_add(&part->refs, 1);
        pthread_mutex_unlock(&isr->mu);
        uint64_t lacks = tick_one(part, late);
        lag = MAX(lag, lacks);
        isr_unref(part);
        pthread_mutex_lock(&isr->mu);
    }
    pthread_mutex_unlock(&isr->mu);
    sti_metric_set(isr->metrics.lag_records, lag);
    isr_task_ended(isr);
}

/* ---- role ----------------------------------------------------------------------------------- */

static void forget(struct isr_replica *r)
{
    r->matched = r->asks = r->check = r->close = r->lost = false;
    r->session = 0;
    r->behind = -1;
    r->ticks = 0;
    isr_serve_forget(r);
}

static struct isr_replica *replica_of(const struct isr_partition *part, int32_t node)
{
    struct isr_replica *r = part->replicas;
    while (r != NULL && r->node->id != node) {
        r = r->next;
    }
    return r;
}

static void replica_add(struct isr_partition *part, int32_t id)
{
    struct isr_node *node = isr_node(part->isr, id);
    struct isr_replica *r = node == NULL ? NULL : calloc(1, sizeof *r);
    if (r == NULL) {
        sti_log(part->isr->host, STI_LOG_ERROR, "replica_not_served",
                "no memory for the state of a follower: it cannot join the in-sync replicas until "
                "the next change",
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_INT("node", id));
        return;
    }
    r->part = part;
    r->node = node;
    r->serve = &node->serve[ISR_LIVE];
    r->behind = -1;
    r->next = part->replicas;
    part->replicas = r;
}

static void take_replicas(struct isr_partition *part, const struct sti_replication_role *role,
                          bool newer)
{
    for (uint32_t i = 0; i < role->replica_count; i++) {
        int32_t id = role->replicas[i];
        if (id != role->node && replica_of(part, id) == NULL) {
            replica_add(part, id);
        }
    }
    for (struct isr_replica *r = part->replicas; r != NULL; r = r->next) {
        bool is_replica = isr_contains(role->replicas, role->replica_count, r->node->id);
        bool in_isr = isr_contains(role->isr, role->isr_count, r->node->id);
        if (!in_isr && (r->in_isr || newer)) {
            r->out_since = role->partition_epoch;
        }
        r->is_replica = is_replica;
        r->in_isr = in_isr;
        r->lost = false;
        r->close = r->close && !in_isr;
        if (!is_replica) {
            forget(r);
        }
    }
    part->isr_count = role->isr_count;
    part->next_count = 0;
    part->change = NULL;
}

static void count_under_replicated(struct isr_partition *part, bool under)
{
    if (part->under_replicated != under) {
        sti_metric_add(part->isr->metrics.under_replicated, under ? 1u : (uint64_t)-1);
        part->under_replicated = under;
    }
}

void isr_lead(struct isr_partition *part, const struct sti_replication_role *role, bool newer,
              struct isr_after *after)
{
    bool start_moved = role->log_start > part->log_start;
    bool changed = newer || role->partition_epoch != part->partition_epoch;
    part->log_start = role->log_start;
    part->partition_epoch = role->partition_epoch;
    if (newer) {
        for (struct isr_replica *r = part->replicas; r != NULL; r = r->next) {
            forget(r);
        }
        part->high_watermark = role->high_watermark;
        part->takeover_end = part->written_end;
        part->told = part->refused = false;
    }
    if (changed) {
        take_replicas(part, role, newer);
        count_under_replicated(part, role->isr_count < role->replica_count);
    }
    /* At once: the next leader must not bring deleted records back. */
    for (struct isr_replica *r = part->replicas; r != NULL && start_moved; r = r->next) {
        if (is_known(r)) {
            isr_serve_news(r, ISR_RECORDS, after);
        }
    }
    settle(part, after);
}

void isr_lead_end(struct isr_partition *part)
{
    for (struct isr_replica *r = part->replicas; r != NULL; r = r->next) {
        forget(r);
    }
    part->next_count = 0;
    part->change = NULL;
    count_under_replicated(part, false);
}

/* ---- ends ----------------------------------------------------------------------------------- */

void isr_lead_progress(struct isr_partition *part, struct isr_after *after)
{
    bool keep = false;
    for (struct isr_replica *r = part->replicas; r != NULL; r = r->next) {
        if (r->asks && r->written_end < part->written_end) {
            isr_serve_news(r, ISR_RECORDS, after);
        }
        keep = measure(part, r) || keep;
    }
    advance(part, after);
    if (keep) {
        watch(part);
    }
}

/* Its position counts, and has changed. */
static void followed(struct isr_replica *r, struct isr_after *after)
{
    r->lost = r->in_isr && r->written_end < r->part->high_watermark;
    settle(r->part, after);
}

void isr_lead_matched(struct isr_replica *r, struct isr_after *after)
{
    r->check = false;
    r->matched = true;
    followed(r, after);
}

int isr_lead_position(struct isr_partition *part, struct isr_serve *serve, uint64_t session,
                      const struct isr_position *position, struct isr_after *after)
{
    struct isr_replica *r = replica_of(part, serve->node->id);
    bool check = (position->flags & ISR_CHECK) != 0;
    if (atomic_load(&part->closed) || !part->leads) {
        return STI_E_NOT_LEADER;
    }
    if (position->leader_epoch != part->leader_epoch) {
        return position->leader_epoch < part->leader_epoch ? STI_E_STALE_EPOCH
                                                           : STI_E_UNKNOWN_EPOCH;
    }
    if (r == NULL || !r->is_replica || session != atomic_load(&serve->session) ||
        (!check && (r->serve != serve || r->session != session))) {
        return STI_E_PRECONDITION;
    }
    if (check) {
        isr_serve_forget(r);
        r->serve = serve;
        r->matched = false;
        r->check = true;
        r->session = session;
        r->knows = position->partition_epoch;
        r->written_end = r->synced_end = 0;
    }
    r->written_end = MAX(r->written_end, position->written_end);
    r->synced_end = MAX(r->synced_end, position->synced_end);
    if (position->ask != 0) {
        r->ask = position->ask;
        r->asks = true;
        r->last_epoch = position->last_epoch;
    }
    if (check) {
        isr_serve_news(r, ISR_FIRST, after);
        settle(part, after); /* it lags until the logs are found to agree */
        return STI_OK;
    }
    if (r->asks && r->written_end < part->written_end) {
        isr_serve_news(r, ISR_RECORDS, after);
    }
    if (r->matched) {
        followed(r, after);
    }
    return STI_OK;
}
