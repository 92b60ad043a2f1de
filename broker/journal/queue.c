/* queue.c -- shares the time of the coordinators among clients.
 *
 * No cost is estimated. The strand notes for which client it works, and charges the time on the
 * host's clock. A client may use SHARE_PERCENT of a strand, and of its places in time->turns. Beyond
 * that it has a *debt*, on that strand or on the node: the time at which its work is paid for is in
 * the future.
 *
 * - A client with a debt *rests* while another client is active there. Turns alone are not enough:
 *   a client that sends one call at a time would wait for a whole call of the other one each time.
 * - A client with a debt on the node is *heavy*. Even if it is alone, its calls need a place, so that
 *   it cannot keep a thread busy in each coordinator.
 */
#include "broker/journal/journal.h"

#include <sys/param.h>

#include "lib/base/owner_key.h"
#include "lib/base/strand.h"

enum {
    /* After this time, waiting calls let the strand's other tasks run. The end of a write is one of
     * them, so each small write of another client can take this much longer. */
    SLICE_US = 100,
    SHARE_PERCENT = 33,     /* a client can have its share of a network thread in addition */
    ACTIVE_US = 100000,     /* a client is active for this long after work for it */
    FREE_US = 5000,         /* a smaller debt causes no rest */
    DEBT_MAX_US = 2000000,  /* a pause of the process is charged too */
    HEAVY_US = 20000,       /* the debt on the node that makes a client heavy */
    KEPT_US = 2 * HEAVY_US, /* debt left after a rest, so that the strands do not resume at once */
    PLACES = 8              /* one client gets at most half of them */
};

/* The time at which work that ends now is paid for, after an earlier debt. */
static uint64_t paid_after(uint64_t paid_us, uint64_t began_us, uint64_t now, uint32_t threads)
{
    uint64_t cost_us = (now - began_us) * 100 / SHARE_PERCENT / threads;
    return MIN(MAX(paid_us, began_us) + cost_us, now + DEBT_MAX_US);
}

/* Threads can race here. The wrong client may then count as active, until the next call. */
static void note_active(struct brk_journal_activity *activity, uint64_t owner, uint64_t now)
{
    uint64_t last_us = atomic_exchange(&activity->last_us, now + ACTIVE_US);
    if (atomic_exchange(&activity->last, owner) != owner) {
        atomic_store(&activity->others_us, last_us);
    }
}

/* The time until which a client other than `owner` is active. */
static uint64_t others_active_us(const struct brk_journal_activity *activity, uint64_t owner)
{
    return atomic_load(atomic_load(&activity->last) == owner ? &activity->others_us
                                                             : &activity->last_us);
}

/* ---- the node -------------------------------------------------------------------------------- */

void brk_journal_time_init(struct brk_journal_time *time, const struct sti_host *host)
{
    time->nobody = ledger_owner_key(NULL);
    turns_init(&time->turns, host, PLACES, MIN(turns_cores_but_one(), (uint32_t)PLACES / 2));
}

void brk_journal_time_fini(struct brk_journal_time *time)
{
    turns_fini(&time->turns);
}

static _Atomic uint64_t *paid_on_node(struct brk_journal_time *time, uint64_t owner)
{
    return &time->paid_us[owner_slot(time->owners, BRK_JOURNAL_CLIENTS, owner)];
}

void brk_journal_time_charge(struct brk_journal_time *time, uint64_t owner, uint64_t began_us,
                             uint64_t now)
{
    if (owner == time->nobody) {
        return;
    }
    _Atomic uint64_t *paid_us = paid_on_node(time, owner);
    uint64_t old = atomic_load(paid_us);
    while (!atomic_compare_exchange_weak(
        paid_us, &old, paid_after(old, began_us, now, time->turns.per_owner_max))) {
    }
    note_active(&time->activity, owner, now);
}

static bool is_heavy(struct brk_journal_time *time, uint64_t owner, uint64_t now)
{
    return atomic_load(paid_on_node(time, owner)) > now + HEAVY_US;
}

/* ---- one strand ------------------------------------------------------------------------------ */

static struct brk_journal_lane *lane_of(struct brk_journal_queue *queue, uint64_t owner)
{
    return &queue->lanes[owner_slot(queue->owners, BRK_JOURNAL_LANES, owner)];
}

uint64_t brk_journal_work_for(struct brk_journal_queue *queue, uint64_t owner)
{
    STI_ASSERT_ON_STRAND(queue->strand);
    uint64_t payer = queue->payer, now = sti_now_us(queue->host);
    if (payer != BRK_JOURNAL_NOBODY) {
        struct brk_journal_lane *lane = lane_of(queue, payer);
        lane->paid_us = paid_after(lane->paid_us, queue->began_us, now, 1);
        brk_journal_time_charge(queue->time, payer, queue->began_us, now);
        note_active(&queue->activity, payer, now);
    }
    queue->payer = owner == queue->time->nobody ? BRK_JOURNAL_NOBODY : owner;
    queue->began_us = now;
    return payer;
}

static void run_for(struct brk_journal_queue *queue, uint64_t owner, struct sti_task *task)
{
    (void)brk_journal_work_for(queue, owner);
    task->run(task);
    (void)brk_journal_work_for(queue, BRK_JOURNAL_NOBODY);
}

/* When the rest of a client ends, or 0 if it may run. @locks queue->mu held */
static uint64_t rest_end(struct brk_journal_queue *queue, struct brk_journal_lane *lane,
                         uint64_t owner, uint64_t now)
{
    struct brk_journal_time *time = queue->time;
    uint64_t here_us =
        queue->count > lane->count ? now + ACTIVE_US : others_active_us(&queue->activity, owner);
    uint64_t node_paid_us = MAX(atomic_load(paid_on_node(time, owner)), KEPT_US) - KEPT_US;
    uint64_t end_us = MAX(MIN(lane->paid_us, here_us),
                          MIN(node_paid_us, others_active_us(&time->activity, owner)));
    lane->resting = end_us > now + (lane->resting ? 0 : FREE_US);
    return lane->resting ? end_us : 0;
}

/* @locks queue->mu held */
static void post(struct brk_journal_queue *queue)
{
    atomic_store(&queue->busy, true);
    if (!queue->posted) {
        queue->posted = true;
        queue->host->strand_post(queue->host->ctx, queue->strand, &queue->task);
    }
}

/* A heavy client has got a place for a lane. @thread executor */
static void place_taken(struct sti_task *task)
{
    struct brk_journal_lane *lane = STI_CONTAINER_OF(task, struct brk_journal_lane, turn.task);
    struct brk_journal_queue *queue = lane->queue;
    pthread_mutex_t *mu = queue->mu;
    pthread_mutex_lock(mu);
    lane->placed_us = sti_now_us(queue->host) + TURN_US;
    list_push_back(&queue->waiting, &lane->node);
    post(queue);
    pthread_mutex_unlock(mu);
}

/* @locks queue->mu held */
static void place_leave(struct brk_journal_queue *queue, struct brk_journal_lane *lane)
{
    if (lane->placed_us != 0) {
        lane->placed_us = 0;
        turns_leave(&queue->time->turns, lane->turn.owner);
    }
}

/* Find the first lane that may run. A heavy one leaves the list until it has a place.
 * @param due_us  out, if the result is NULL: the end of the first rest, or BRK_NEVER
 * @locks queue->mu held */
static struct brk_journal_lane *next_lane(struct brk_journal_queue *queue, uint64_t now,
                                          uint64_t *due_us)
{
    *due_us = BRK_NEVER;
    LIST_FOR_EACH_SAFE (lane, &queue->waiting, struct brk_journal_lane, node) {
        uint64_t end_us = rest_end(queue, lane, lane->owner, now);
        if (end_us != 0) {
            *due_us = MIN(*due_us, end_us);
            place_leave(queue, lane);
        } else if (lane->placed_us == 0 && is_heavy(queue->time, lane->owner, now)) {
            list_remove(&lane->node);
            lane->queue = queue;
            lane->turn = (struct turn){.task.run = place_taken, .owner = lane->owner};
            turns_enter(&queue->time->turns, &lane->turn);
        } else {
            return lane;
        }
    }
    return NULL;
}

/* Take the first call of a lane, and end its turn. @locks queue->mu held */
static struct sti_task *pop(struct brk_journal_queue *queue, struct brk_journal_lane *lane,
                            uint64_t now)
{
    struct sti_task *task = lane->first;
    lane->first = task->next;
    lane->count--;
    queue->count--;
    list_remove(&lane->node);
    if (lane->first != NULL) {
        list_push_back(&queue->waiting, &lane->node);
    }
    if (task == lane->mark) {
        lane->served_us = lane->mark_us;
        lane->mark = lane->last;
        lane->mark_us = now;
    }
    return task;
}

/* Make the timer fire at `due_us` or earlier. */
static void schedule(struct brk_journal_queue *queue, uint64_t due_us)
{
    const struct sti_host *host = queue->host;
    if (due_us < queue->timer_us &&
        (queue->timer_us == BRK_NEVER || host->timer_cancel(host->ctx, &queue->timer))) {
        queue->timer_us = due_us;
        host->timer_arm(host->ctx, &queue->timer, due_us);
    }
}

static void timer_run(struct sti_task *task)
{
    struct brk_journal_queue *queue = STI_CONTAINER_OF(task, struct brk_journal_queue, timer.task);
    queue->timer_us = BRK_NEVER;
    pthread_mutex_lock(queue->mu);
    post(queue);
    pthread_mutex_unlock(queue->mu);
}

/* Run as many calls as are waiting now, so that their changes share a batch. */
static void run(struct sti_task *task)
{
    struct brk_journal_queue *queue = STI_CONTAINER_OF(task, struct brk_journal_queue, task);
    uint64_t now = sti_now_us(queue->host), until_us = now + SLICE_US, due_us;
    pthread_mutex_lock(queue->mu);
    struct brk_journal_lane *lane = next_lane(queue, now, &due_us);
    for (uint32_t left = queue->count; lane != NULL && left > 0 && now < until_us; left--) {
        struct sti_task *call = pop(queue, lane, now);
        uint64_t owner = lane->owner;
        pthread_mutex_unlock(queue->mu);
        run_for(queue, owner, call);
        now = queue->began_us;
        pthread_mutex_lock(queue->mu);
        if (lane->first == NULL || lane->placed_us <= now) {
            place_leave(queue, lane);
        }
        lane = next_lane(queue, now, &due_us);
    }
    queue->posted = false;
    if (lane != NULL) {
        post(queue);
    } else {
        schedule(queue, due_us);
        atomic_store(&queue->busy, queue->count > 0 || queue->timer_us != BRK_NEVER);
    }
    pthread_mutex_unlock(queue->mu);
    queue->ran(queue);
}

/* @locks queue->mu held */
static void push(struct brk_journal_queue *queue, uint64_t owner, struct sti_task *task)
{
    struct brk_journal_lane *lane = lane_of(queue, owner);
    task->next = NULL;
    if (lane->first == NULL) {
        lane->first = lane->mark = task;
        lane->served_us = lane->mark_us = sti_now_us(queue->host);
        lane->owner = owner;
        list_push_back(&queue->waiting, &lane->node);
        post(queue);
    } else {
        lane->last->next = task;
    }
    lane->last = task;
    lane->count++;
    queue->count++;
}

void brk_journal_enqueue(struct brk_journal_queue *queue, const struct sti_request *request,
                         struct sti_task *task)
{
    STI_ASSERT_LOCKED(queue->mu);
    push(queue, ledger_owner_key(request), task);
}

/* A call that has found the strand idle. */
struct attempt {
    struct sti_task task, *call;
    struct brk_journal_queue *queue;
    uint64_t owner;
};

static void attempt_run(struct sti_task *task)
{
    const struct attempt *attempt = STI_CONTAINER_OF(task, struct attempt, task);
    struct brk_journal_queue *queue = attempt->queue;
    struct brk_journal_lane *lane = lane_of(queue, attempt->owner);
    uint64_t now = sti_now_us(queue->host);
    pthread_mutex_lock(queue->mu);
    bool waits = lane->first != NULL || rest_end(queue, lane, attempt->owner, now) != 0 ||
                 is_heavy(queue->time, attempt->owner, now);
    if (waits) {
        push(queue, attempt->owner, attempt->call);
    }
    pthread_mutex_unlock(queue->mu);
    if (!waits) {
        run_for(queue, attempt->owner, attempt->call);
    }
}

bool brk_journal_try_run(struct brk_journal_queue *queue, const struct sti_request *request,
                         struct sti_task *task)
{
    struct attempt attempt = {
        .task.run = attempt_run, .call = task, .queue = queue, .owner = ledger_owner_key(request)};
    return queue->host->strand_try_run(queue->host->ctx, queue->strand, &attempt.task);
}

bool brk_journal_is_behind(struct brk_journal_queue *queue, uint64_t owner, uint64_t at_us)
{
    const struct brk_journal_lane *lane = lane_of(queue, owner);
    pthread_mutex_lock(queue->mu);
    bool behind = lane->first != NULL && lane->served_us < at_us;
    pthread_mutex_unlock(queue->mu);
    return behind;
}

void brk_journal_queue_init(struct brk_journal_queue *queue, struct brk_journal_time *time,
                            struct sti_strand *strand, pthread_mutex_t *mu,
                            void (*ran)(struct brk_journal_queue *queue))
{
    queue->host = time->turns.host;
    queue->time = time;
    queue->strand = queue->timer.strand = strand;
    queue->mu = mu;
    queue->ran = ran;
    queue->task.run = run;
    queue->timer.task.run = timer_run;
    queue->timer_us = BRK_NEVER;
    queue->host->strand_init(queue->host->ctx, strand);
    /* As one owner, all coordinators together leave some threads for other work. */
    strand_set_owner(strand, owner_key("(coordinators)", sizeof "(coordinators)" - 1));
}
