/* between.c -- observes and disturbs the calls of a leader: to the coordinator, and for dead
 * letters.
 *
 * Some calls are late, and some lose their response. Some writes arrive once more, seconds later,
 * as one that has timed out would. The linker redirects both functions to this file (--wrap).
 */
#include <stdlib.h>

#include "broker/queues/dead_letter.h"
#include "queues.h"
#include "streamit/engine.h"

enum {
    LATE_ODDS = 8,
    LOST_ODDS = 32,
    REPEAT_ODDS = 8,
    FAULT_ODDS = 200,
    LETTER_FAILS_ODDS = 8,
    LATE_US_MAX = 50000,
    REPEAT_US_MAX = 3000000,
    FAULT_US_MAX = 2000
};

/* A copy of a call to the coordinator. */
struct relay {
    struct sti_timer timer;
    struct sim_node *node;
    struct broker *broker;
    struct group_queue_store copy;
    struct group_queue_store *call;   /* NULL if this is a repetition */
    const struct simqueue_term *term; /* NULL for a load */
    bool must_fail;
    uint64_t asked_us;
    struct group_queue_range ranges[];
};

static struct sim *observed;

void simqueue_observe(struct sim *sim)
{
    observed = sim;
}

static void relay_note(const struct relay *relay)
{
    const struct group_queue_store *copy = &relay->copy;
    enum simtxn_log log = simqueue_log_of(observed, copy->topic_id, copy->partition);

    sim_note(observed, "node %d %s %s-%d in epoch %d: end %lld of epoch %d, %u ranges: %s %s",
             (int)relay->node->id,
             relay->term == NULL   ? "loads"
             : relay->call != NULL ? "writes"
                                   : "repeats",
             simtxn_partitions[log].topic, (int)copy->partition, (int)copy->leader_epoch,
             (long long)copy->state.end, (int)copy->state.last_epoch, copy->state.range_count,
             sti_status_name(copy->status), copy->status == STI_OK ? "" : copy->err.msg);
}

static void relay_done(struct group_queue_store *copy)
{
    struct relay *relay = STI_CONTAINER_OF(copy, struct relay, copy);
    struct group_queue_store *call = relay->call;

    if (copy->status == STI_OK && relay->must_fail) {
        sim_fail(observed, "the coordinator takes a write of node %d with an old epoch or version",
                 (int)relay->node->id);
    }

    observed->reached[SIM_FENCED_WRITES] += relay->must_fail && copy->status == STI_E_STALE_EPOCH;
    if (copy->status == STI_OK && relay->term != NULL) {
        simqueue_history_stored(relay->term, &copy->state, relay->asked_us);
    }
    if (simqueue_misbehaves(observed, LOST_ODDS)) {
        copy->status = sti_err_set(&copy->err, STI_E_TIMED_OUT, "the answer is lost");
    }

    relay_note(relay);
    if (call != NULL) {
        if (copy->status == STI_OK && relay->term == NULL) {
            simqueue_history_loaded(relay->node, copy, relay->asked_us);
            call->state = copy->state;
            call->version = copy->version;
        }

        call->status = copy->status;
        call->err = copy->err;
        call->done(call);
    }

    free(relay);
}

static void relay_send(struct sti_task *task);

static struct relay *relay_new(struct broker *broker, const struct group_queue_store *call,
                               const struct simqueue_term *term)
{
    uint32_t count = term != NULL ? call->state.range_count : 0;
    uint32_t shelved = term != NULL && call->state.shelf_id != 0 ? term->shelf_count : 0;
    struct relay *relay = sim_alloc(sizeof *relay + (count + shelved) * sizeof *relay->ranges);

    relay->timer.task.run = relay_send;
    relay->node = &observed->nodes[broker->host->node->node_id - 1];
    relay->broker = broker;
    relay->term = term;
    relay->copy = *call;
    relay->copy.group = SIMQUEUE_GROUP;
    relay->copy.state.ranges = relay->ranges;
    relay->copy.done = relay_done;

    for (uint32_t i = 0; i < count; i++) {
        relay->ranges[i] = call->state.ranges[i];
    }

    /* The checks need the shelf of each write. It is only sent with the write that replaces it. */
    relay->copy.state.shelf = relay->ranges + count;
    relay->copy.state.shelf_count = shelved;
    for (uint32_t i = 0; i < shelved; i++) {
        relay->ranges[count + i] = term->shelf[i];
    }
    return relay;
}

static void relay_later(struct relay *relay, uint64_t max_us)
{
    const struct sti_host *host = relay->broker->host;
    host->timer_arm(host->ctx, &relay->timer, sti_now_us(host) + sim_random(observed, max_us));
}

SIM_WRAP(void, group_queue_store, struct broker *broker, struct group_queue_store *call)
{
    const struct sim_node *node = &observed->nodes[broker->host->node->node_id - 1];
    const struct simqueue_term *term =
        call->operation == GROUP_QUEUE_WRITE ? simqueue_history_writes(node, call) : NULL;
    if (term != NULL && sim_chance(observed, REPEAT_ODDS)) {
        struct relay *repetition = relay_new(broker, call, term);
        repetition->copy.payer = NULL;
        relay_later(repetition, REPEAT_US_MAX);
    }
    if (simqueue_misbehaves(observed, FAULT_ODDS)) {
        sim_faults_aim(observed, node->id, FAULT_US_MAX);
    }
    struct relay *relay = relay_new(broker, call, term);
    relay->call = call;
    if (simqueue_misbehaves(observed, LATE_ODDS)) {
        relay_later(relay, LATE_US_MAX);
    } else {
        relay_send(&relay->timer.task);
    }
}

static void relay_send(struct sti_task *task)
{
    struct relay *relay = STI_CONTAINER_OF(task, struct relay, timer.task);
    if (relay->call == NULL && relay->node->stopping) {
        free(relay);
        return;
    }

    relay->asked_us = sti_now_us(observed->host);
    relay->must_fail = relay->term != NULL && relay->term->fenced;
    __real_group_queue_store(relay->broker, &relay->copy);
}

SIM_WRAP(void, queue_dead_letters_write, struct broker *broker, struct queue_dead_letters *call)
{
    if (observed->queues->has_dead_letters && simqueue_misbehaves(observed, LETTER_FAILS_ODDS)) {
        call->written = call->dropped = 0;
        call->status = sti_err_set(&call->err, STI_E_TIMED_OUT, "the dead letters are lost");
        call->done(call);
    } else {
        __real_queue_dead_letters_write(broker, call);
    }
}
