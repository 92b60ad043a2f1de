/* repair.c -- the controller replaces replicas that have failed for long (repair), and moves
 * replicas off disks that are nearly full (relief).
 *
 * The catalog has the rules: replica_timers.h and catalog_plan_repair. This file adds what pure
 * functions lack: it gives them the time and the reports, proposes the planned moves, and reports
 * what waits.
 *
 * All state here is soft, and starts again in each term. A new controller therefore acts later,
 * never earlier. The catalog says which moves are automatic, so it can still cancel them. Each move
 * names the partition epoch that it was planned in, so it cannot override an operator's.
 *
 * Threads. The periodic task runs on the executor, because a plan reads every partition. At most
 * one command is in flight: a second plan would not see the effect of the first.
 */
#include "broker/cluster/repair.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/replica_timers.h"
#include "broker/cluster/cluster.h"
#include "broker/cluster/space.h"
#include "lib/base/buffer.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum {
    CHECK_US = 1000000,
    NEXT_MOVES_US = 200000, /* small partitions have moved by then */
    IDLE_PLAN_US = 5000000, /* between two plans while nothing can move */
    MOVING_PER_NODE = 2,    /* partitions that are copied at once, for each node of the cluster */
    INDEX_SAMPLES = 16,
    UNBALANCED_FACTOR = 4 /* between the replica counts of two nodes; see find_unbalanced */
};

/* The metadata index at a certain time. */
struct index_sample {
    uint64_t index, time_us;
};

/* What the controller has observed in its term. A buffer that runs out of memory only delays moves.
 * @thread periodic task */
struct observations {
    uint64_t term;
    struct catalog_timers timers;
    struct buffer relieving;                    /* of struct catalog_location */
    struct index_sample samples[INDEX_SAMPLES]; /* newest first */
    uint64_t settled_index;                     /* see struct catalog_repair */
    uint64_t counted_index;                     /* of the image that count_replicas saw last */
    bool moving;                                /* that image has automatic moves */
    bool paused;                                /* there is an outage, or may be one */
    uint64_t plan_us;                           /* the earliest time for the next plan */
};

struct broker_repair {
    struct broker *broker;
    struct broker_periodic_task periodic_task;
    _Atomic int64_t after_ms;
    struct observations seen;

    /* While `proposing`, the next three fields belong to the command in flight. */
    _Atomic bool proposing;
    struct broker_proposal proposal;
    struct catalog_repair_plan proposed;
    const struct catalog_image *proposed_image; /* a reference; `proposed` points into it */

    /* For the metrics: the moves since this process started, and what waits now. */
    _Atomic uint64_t moves[CATALOG_REASONS];
    _Atomic uint32_t waiting[CATALOG_REASONS];
};

/* The names of the reasons in the log, in metrics and in conditions. */
static const char *const reason_names[CATALOG_REASONS] = {
    [CATALOG_NODE_LOST] = "node_lost",
    [CATALOG_DISK_LOST] = "disk_lost",
    [CATALOG_REPLICA_STALLED] = "replica_stalled",
    [CATALOG_DISK_NEARLY_FULL] = "disk_nearly_full",
    [CATALOG_SOURCE_BACK] = "source_back",
    [CATALOG_TARGET_AWAY] = "target_away",
    [CATALOG_TARGET_FULL] = "target_full",
    [CATALOG_WAITS_NOT_DUE] = "not_due",
    [CATALOG_WAITS_OUTAGE] = "outage",
    [CATALOG_WAITS_DRAINED] = "drained",
    [CATALOG_WAITS_NO_LEADER] = "no_leader",
    [CATALOG_WAITS_OPERATOR] = "operator",
    [CATALOG_WAITS_NO_NODE] = "no_node",
    [CATALOG_WAITS_RACK] = "rack",
    [CATALOG_WAITS_REPORT] = "no_report",
    [CATALOG_WAITS_NO_ROOM] = "no_room",
    [CATALOG_WAITS_TURN] = "other_moves",
    [CATALOG_WAITS_NO_RELIEF] = "no_relief"};

/* Show a finding in `streamit doctor`. An empty `detail` removes it. */
static void advise(const struct broker_repair *repair, const char *condition, const char *detail)
{
    const struct sti_host *host = repair->broker->host;
    host->health(host->ctx, condition, detail[0] == '\0' ? STI_HEALTH_OK : STI_HEALTH_ADVICE,
                 detail);
}

/* ---- timers --------------------------------------------------------------------------------- */

/* Advance the timers of the replicas. A plan is due at once if they show something new. */
static void track_failures(struct observations *seen, const struct catalog_space *space,
                           uint64_t now, uint64_t after_us)
{
    struct catalog_timers *timers = &seen->timers;
    uint32_t failures = timers->failure_count;
    uint32_t overdue = timers->overdue_count;

    /* After an outage, nodes return one by one, and the last ones must not be overdue. A reset of
     * the timers instead of this pause would let a flapping node stop all repairs. */
    catalog_timers_update(timers, space, now, after_us, seen->paused);

    if (timers->failure_count != failures || timers->overdue_count != overdue) {
        seen->plan_us = now;
    }

    /* New failures may be an outage. Only the next plan can tell. */
    seen->paused |= timers->failure_count > failures;
}

/* Advance seen->settled_index to an index that is at least `after_us` old. The catalog has no
 * clock, so this is how the age of an operator's move is known. */
static void track_index(struct observations *seen, uint64_t index, uint64_t now, uint64_t after_us)
{
    struct index_sample *samples = seen->samples;
    for (size_t i = 0; i < INDEX_SAMPLES; i++) {
        if (now - samples[i].time_us >= after_us) {
            seen->settled_index = MAX(seen->settled_index, samples[i].index);
        }
    }

    /* At this interval, the oldest sample has been used before it is dropped. */
    if (samples[0].index == 0 || now - samples[0].time_us > after_us / INDEX_SAMPLES) {
        memmove(samples + 1, samples, (INDEX_SAMPLES - 1) * sizeof *samples);
        samples[0] = (struct index_sample){.index = index, .time_us = now};
    }
}

/* ---- reports -------------------------------------------------------------------------------- */

/* Publish what a plan leaves waiting, and log each reason when it begins to apply. */
static void report_waiting(struct broker_repair *repair, const struct catalog_repair_plan *plan)
{
    for (enum catalog_reason reason = CATALOG_WAITS_NOT_DUE; reason < CATALOG_REASONS; reason++) {
        const struct catalog_decision *first = &plan->waiting[reason].first;
        uint32_t count = plan->waiting[reason].count;
        uint32_t before = atomic_exchange(&repair->waiting[reason], count);
        if (count == 0 && before == 0) {
            continue;
        }

        bool of_relief = reason == CATALOG_WAITS_NO_RELIEF;
        char detail[256] = "";
        if (count > 0 && of_relief) {
            (void)snprintf(detail, sizeof detail, "the relief of node %d waits: %s", first->node,
                           catalog_reason_text(reason));
        } else if (count > 0) {
            (void)snprintf(detail, sizeof detail,
                           "the repair of %u partition%s waits, such as %.60s-%d on node %d: %s",
                           count, count == 1 ? "" : "s", first->topic->name, first->partition,
                           first->node, catalog_reason_text(reason));
        }
        if (count > 0 && reason == CATALOG_WAITS_NO_ROOM) {
            size_t len = strlen(detail);
            (void)snprintf(detail + len, sizeof detail - len,
                           "; %" PRIu64 " bytes (%.1f MiB) are missing", plan->missing_bytes,
                           (double)plan->missing_bytes / (1 << 20));
        }

        char condition[48];
        (void)snprintf(condition, sizeof condition, "repair_waits:%s", reason_names[reason]);
        advise(repair, of_relief ? "relief_waits" : condition, detail);

        if (before == 0) {
            sti_log(repair->broker->host, STI_LOG_INFO, "automatic_move_waits", detail,
                    STI_F_STR("reason", reason_names[reason]));
        }
    }
}

static void report_nothing_waits(struct broker_repair *repair)
{
    static const struct catalog_repair_plan empty;

    repair->seen.paused = false;
    report_waiting(repair, &empty);
}

/* Describe a broker that has far fewer replicas than another, as after it was added or has returned.
 * `detail` stays unchanged if there is none.
 * @param counts  the replicas of each of `nodes` */
static void find_unbalanced(const struct catalog_nodes *nodes, const uint32_t *counts, char *detail,
                            size_t size)
{
    for (uint32_t i = 0; i < nodes->count; i++) {
        const struct catalog_node *node = nodes->nodes[i];
        if (node->fenced || node->draining || node->controller_only) {
            continue;
        }

        for (uint32_t k = 0; k < nodes->count; k++) {
            /* The nodes of a small rack rightly have more than those of a large one. */
            const struct catalog_node *other = nodes->nodes[k];
            bool comparable = counts[i] == 0 || strcmp(node->rack, other->rack) == 0;

            if (comparable && !other->fenced && counts[k] > UNBALANCED_FACTOR * counts[i] + 1) {
                (void)snprintf(detail, size, "node %d has %u replicas, but node %d has only %u",
                               other->id, counts[k], node->id, counts[i]);
                return;
            }
        }
    }
}

static int compare_node_id(const void *id, const void *entry)
{
    int32_t a = *(const int32_t *)id;
    int32_t b = (*(const struct catalog_node *const *)entry)->id;
    return (a > b) - (a < b);
}

/* Set seen.moving, and report a cluster that is unbalanced even after the moves in progress. */
static void count_replicas(struct broker_repair *repair, const struct catalog_image *image)
{
    const struct catalog_nodes *nodes = image->nodes;
    uint32_t *counts = xcalloc(nodes->count, sizeof *counts);
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;

    repair->seen.counted_index = image->index;
    repair->seen.moving = false;

    while ((topic = catalog_next(image, &at)) != NULL) {
        for (int32_t i = 0; i < topic->partition_count; i++) {
            const struct catalog_partition *p = &topic->partitions[i];
            repair->seen.moving |= p->move_reason != CATALOG_MOVE_REQUESTED;

            for (uint32_t k = 0; k < catalog_final_replica_count(p); k++) {
                const struct catalog_node *const *found = bsearch(
                    &p->replicas[k], nodes->nodes, nodes->count, sizeof(void *), compare_node_id);
                if (found != NULL) {
                    counts[found - nodes->nodes]++;
                }
            }
        }
    }

    char detail[128] = "";
    find_unbalanced(nodes, counts, detail, sizeof detail);
    advise(repair, "unbalanced", detail);
    free(counts);
}

void broker_repair_collect(struct broker *broker, const struct sti_metrics_visitor *visitor,
                           void *arg)
{
    struct broker_repair *repair = broker->cluster->repair;

    for (enum catalog_reason reason = 0; reason < CATALOG_REASONS; reason++) {
        char labels[48];
        (void)snprintf(labels, sizeof labels, "reason=\"%s\"", reason_names[reason]);

        if (reason < CATALOG_WAITS_NOT_DUE) {
            visitor->value(arg, STI_METRIC_COUNTER, "streamit_automatic_moves_total", labels,
                           "Moves that this node has started, changed or cancelled as controller",
                           (double)atomic_load(&repair->moves[reason]));
        } else {
            visitor->value(arg, STI_METRIC_GAUGE, "streamit_automatic_moves_waiting", labels,
                           "On the controller: partitions that wait for a repair, and disks that "
                           "wait for relief",
                           atomic_load(&repair->waiting[reason]));
        }
    }
}

/* ---- moves ---------------------------------------------------------------------------------- */

/* True if a partition has the replicas of a move, or is moving to them. */
static bool is_applied(const struct catalog_image *image, const struct catalog_move *move)
{
    const struct catalog_topic *topic = catalog_find_id(image, move->id);
    if (topic == NULL || move->partition >= topic->partition_count) {
        return false;
    }

    const struct catalog_partition *p = &topic->partitions[move->partition];
    return catalog_final_replica_count(p) == move->replica_count &&
           memcmp(p->replicas, move->replicas, move->replica_count * sizeof *p->replicas) == 0;
}

/* Log the moves that took effect. The next plan has the others again, if they are still needed. */
static void on_proposed(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    struct broker_repair *repair = STI_CONTAINER_OF(proposal, struct broker_repair, proposal);
    const struct sti_host *host = repair->broker->host;
    if (status != STI_OK) {
        sti_log(host, STI_LOG_DEBUG, "upkeep_refused", err->msg);
    }

    /* A command has one verdict, but each of its moves is applied or refused by itself. */
    const struct catalog_image *image = catalog_get(repair->broker->catalog);
    for (uint32_t i = 0; i < repair->proposed.plan.count; i++) {
        const struct catalog_decision *decision = &repair->proposed.decisions[i];
        if (status != STI_OK && !is_applied(image, &repair->proposed.plan.moves[i])) {
            continue;
        }

        atomic_fetch_add(&repair->moves[decision->reason], 1);
        sti_log(host, STI_LOG_INFO | STI_LOG_EVERY,
                decision->target < 0 ? "automatic_move_cancelled" : "automatic_move_started",
                catalog_reason_text(decision->reason),
                STI_F_STR("reason", reason_names[decision->reason]),
                STI_F_STR("topic", decision->topic->name),
                STI_F_INT("partition", decision->partition), STI_F_INT("node_id", decision->node),
                STI_F_INT("target", decision->target), STI_F_UINT("bytes", decision->bytes));
    }
    catalog_unref(image);

    catalog_repair_plan_fini(&repair->proposed);
    catalog_unref(repair->proposed_image);
    atomic_store(&repair->proposing, false);

    if (status == STI_OK) {
        broker_periodic_task_schedule(&repair->periodic_task, sti_now_us(host) + NEXT_MOVES_US);
    }
}

/* Propose the moves of a plan. Takes ownership of its contents. */
static void propose(struct broker_repair *repair, const struct catalog_image *image,
                    const struct catalog_repair_plan *plan)
{
    STI_ASSERT(!atomic_load(&repair->proposing));
    atomic_store(&repair->proposing, true);
    repair->proposed = *plan;
    repair->proposed_image = catalog_ref(image);
    repair->proposal.done = on_proposed;

    /* The disk that needs relief may be that of this node. */
    size_t len = 0;
    uint8_t *command = catalog_encode_reassign(plan->plan.moves, plan->plan.count, &len);
    broker_propose(repair->broker, &repair->proposal, STI_PROPOSAL_FREES_SPACE, command, len);
}

/* Make a plan, report what it leaves waiting, and propose its moves. */
static void plan_moves(struct broker_repair *repair, const struct catalog_image *image,
                       const struct catalog_space *space, uint64_t now)
{
    struct observations *seen = &repair->seen;
    const struct catalog_repair input = {
        .space = space,
        .failures = seen->timers.failures,
        .failure_count = seen->timers.failure_count,
        .relieving = (const void *)seen->relieving.data,
        .relieving_count = (uint32_t)(seen->relieving.len / sizeof *input.relieving),
        .moving_max = MOVING_PER_NODE * image->nodes->count,
        .settled_index = seen->settled_index};
    struct catalog_repair_plan plan;
    struct sti_err err;

    int rc = catalog_plan_repair(image, &input, &plan, &err);
    if (rc != STI_OK) {
        sti_log(repair->broker->host, STI_LOG_WARN, "upkeep_refused", err.msg);
        return;
    }

    free(seen->relieving.data);
    seen->relieving = (struct buffer){0};
    buffer_put(&seen->relieving, plan.relieving, plan.relieving_count * sizeof *plan.relieving);
    seen->paused = plan.outage;
    report_waiting(repair, &plan);

    if (plan.plan.count > 0) {
        propose(repair, image, &plan);
        return;
    }

    /* An obstacle can last for days, and plans are costly in a large cluster. */
    if (!seen->moving) {
        seen->plan_us = now + IDLE_PLAN_US;
    }
    catalog_repair_plan_fini(&plan);
}

/* ---- the periodic task ---------------------------------------------------------------------- */

/* True if a reported disk may need relief. `space` may be NULL. */
static bool any_nearly_full(const struct catalog_space *space)
{
    for (uint32_t i = 0; space != NULL && i < space->count; i++) {
        for (uint32_t k = 0; k < space->nodes[i].disk_count; k++) {
            const struct catalog_disk *disk = &space->nodes[i].disks[k];
            double free_bytes_min =
                (double)disk->total_bytes * (100 - CATALOG_NEARLY_FULL_PERCENT) / 100;
            if ((double)disk->free_bytes < free_bytes_min) {
                return true;
            }
        }
    }
    return false;
}

/* Say why the controller starts no moves. Returns NULL if it does. */
static const char *why_off(const struct catalog_image *image, uint64_t after_us)
{
    if (after_us == 0) {
        return "failed replicas are not replaced: broker.repair_after_ms is 0";
    }
    if (!catalog_level_finalized(image, CATALOG_LEVEL_REPAIR)) {
        return "failed replicas are not replaced until the upgrade is finalized";
    }
    return NULL;
}

/* Advance the timers, and make a plan if one is due. */
static void check_cluster(struct broker_repair *repair, const struct catalog_image *image,
                          uint64_t now)
{
    struct observations *seen = &repair->seen;
    uint64_t after_us = (uint64_t)atomic_load(&repair->after_ms) * 1000u;

    catalog_timers_follow(&seen->timers, image, now);
    if (seen->counted_index != image->index) {
        count_replicas(repair, image);
    }

    /* The nodes list their replicas only while one is out of sync or may move. The first such
     * reports come later, but the timers of a node that is down need none. */
    const struct catalog_space *disks = broker_space_get(repair->broker, BROKER_SPACE_DISKS);
    bool needs_relief = any_nearly_full(disks) || seen->relieving.len > 0;
    bool may_move = needs_relief || seen->moving;
    bool is_degraded = seen->timers.replicas.count > 0 || image->leaderless > 0;

    const char *off = why_off(image, after_us);
    const struct catalog_space *sizes = NULL;
    if (off == NULL && (may_move || is_degraded)) {
        sizes = broker_space_get(repair->broker, BROKER_SPACE_REPLICAS);
    }

    track_failures(seen, sizes != NULL ? sizes : disks, now, after_us);
    bool any_failed = seen->timers.failure_count > 0 || image->leaderless > 0;

    advise(repair, "repair_waits:off", off != NULL && any_failed ? off : "");
    if (off == NULL) {
        track_index(seen, image->index, now, after_us);
    }

    if (off != NULL || !(may_move || any_failed)) {
        report_nothing_waits(repair);
    } else if (sizes != NULL && now >= seen->plan_us) {
        plan_moves(repair, image, sizes, now);
    }

    broker_space_unref(sizes);
    broker_space_unref(disks);
}

static void observations_reset(struct observations *seen, uint64_t term)
{
    catalog_timers_fini(&seen->timers);
    free(seen->relieving.data);
    *seen = (struct observations){.term = term};
}

static uint64_t repair_run(void *ctx)
{
    struct broker_repair *repair = ctx;
    struct broker *broker = repair->broker;

    uint64_t term;
    bool is_controller = broker_is_controller(broker, &term);
    if (!is_controller || term != repair->seen.term) {
        observations_reset(&repair->seen, term);
    }

    if (!is_controller) {
        report_nothing_waits(repair);
        advise(repair, "repair_waits:off", "");
        advise(repair, "unbalanced", "");
        return BROKER_NEVER;
    }

    /* The image is taken after this test, so that it has the effect of the last command. */
    if (atomic_load(&broker->cluster->started) && !atomic_load(&repair->proposing)) {
        const struct catalog_image *image = catalog_get(broker->catalog);
        if (image->nodes != NULL) {
            check_cluster(repair, image, sti_now_us(broker->host));
        }
        catalog_unref(image);
    }
    return sti_now_us(broker->host) + CHECK_US;
}

void broker_repair_on_leadership(struct broker *broker)
{
    broker_periodic_task_schedule(&broker->cluster->repair->periodic_task,
                                  sti_now_us(broker->host));
}

void broker_repair_reload(struct broker *broker, int64_t after_ms)
{
    atomic_store(&broker->cluster->repair->after_ms, after_ms);
}

void broker_repair_init(struct broker *broker)
{
    struct broker_repair *repair = xcalloc(1, sizeof *repair);

    repair->broker = broker;
    atomic_init(&repair->after_ms, broker->cluster->conf->repair_after_ms);
    broker_periodic_task_init(&repair->periodic_task, broker->host, repair_run, repair);
    broker->cluster->repair = repair;
}

void broker_repair_stop(struct broker *broker)
{
    broker_periodic_task_stop(&broker->cluster->repair->periodic_task);
}

void broker_repair_fini(struct broker *broker)
{
    struct broker_repair *repair = broker->cluster->repair;

    broker_periodic_task_fini(&repair->periodic_task);
    observations_reset(&repair->seen, 0);
    free(repair);
}
