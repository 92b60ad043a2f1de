/* moves.c -- the scenario --moves: topics move back and forth between two disks of each machine.
 *
 * An operator changes the storage of random topics, also of internal ones and of those that still
 * move. Appends and syncs of the new copy may be slow or fail, and so may the removal of a copy.
 * Reads of the old copy are slow, so that some last across the switch. Crashes are aimed at the
 * switch.
 *
 * This file follows a move only by the calls that the disks get, and by the event `replica_moved`.
 */
#include <stdio.h>
#include <stdlib.h>

#include "disk.h"
#include "streamit/engine.h"

enum {
    ALTER_US_MAX = 1500000, /* time between two requests of the operator */
    ALTER_TIMEOUT_MS = 1500,
    DELAY_ODDS = 6,
    DELAY_US_MAX = 200000,
    STALL_ODDS = 12,    /* that a delay is up to STALL_US long */
    STALL_US = 6000000, /* longer than a node may hang before it is fenced */
    ERROR_ODDS = 40,
    READ_US_MAX = 60000,
    SWITCH_US_MAX = 8000, /* about the time of a switch, or of a removal */
    AIM_ODDS = 10,
    WARM_UP_US = 2000000,
    STEP_US = 500000,
    SLOW_SYNCS_MAX = 8,
    SLOW_STEPS_MAX = 180
};

static struct {
    struct sti_timer timer; /* sends the next request */
    struct sim *sim;
    bool disturbed;
    int32_t slow_node; /* the ID of the node with the slow target, until a move has ended; else 0 */
} moves;

/* ---- the operator ---------------------------------------------------------------------------- */

/* A request. Nothing waits for its response: the checks read the outcome from the metadata. */
struct alteration {
    struct sti_task task;
    const struct sim_node *node;
    struct sti_request request;
    struct sti_config_entry entry;
    const struct sti_config_entry *config[1];
    struct sti_topic_change args;
};

static void alter_done(struct sti_topic_change *args)
{
    struct alteration *a = args->user;
    sim_note(a->node->sim, "node %d moves %s to `%s`: %s %s", (int)a->node->id, args->name,
             a->entry.value, sti_status_name(args->status), args->err.msg);
    free(a);
}

/* @thread a task of the node */
static void alter_run(struct sti_task *task)
{
    struct alteration *a = STI_CONTAINER_OF(task, struct alteration, task);
    struct sti_err err = {.code = STI_OK};

    int rc = sim_broker->alter_topic(a->node->broker, &a->args, &err);
    if (rc != STI_OK) {
        a->args.status = rc;
        a->args.err = err;
        alter_done(&a->args);
    }
}

/* Ask a node to move a topic, unless the node is down. `topic` must stay valid. */
static void alter(const struct sim_node *node, const char *topic, enum disk_instance to)
{
    if (node->broker == NULL) {
        return;
    }

    const struct sti_host *host = virtual_node_host(node->process, "clients");
    struct alteration *a = sim_alloc(sizeof *a);
    *a = (struct alteration){.task.run = alter_run,
                             .node = node,
                             .request = {.struct_size = sizeof a->request,
                                         .principal = "User:anonymous",
                                         .client_id = "mover",
                                         .peer = "sim",
                                         .listener = "sim",
                                         .trace_id = ""},
                             .entry = {.key = "storage", .value = disk_names[to]},
                             .config = {&a->entry},
                             .args = {.struct_size = sizeof a->args,
                                      .partitions = -1,
                                      .replication = -1,
                                      .request = &a->request,
                                      .name = topic,
                                      .config = a->config,
                                      .config_count = 1,
                                      .timeout_ms = ALTER_TIMEOUT_MS,
                                      .done = alter_done,
                                      .user = a}};
    host->post(host->ctx, &a->task);
}

/* Move the topic of a random log to its other disk. */
static void alter_next(struct sti_task *task)
{
    const struct sim *sim = moves.sim;
    (void)task;

    if (!moves.disturbed) {
        return;
    }

    const struct sim_node *node = &sim->nodes[sim_random(sim, (uint64_t)sim->node_count)];
    const char *topic = SIM_TOPIC;
    uint64_t seen = 1;
    for (const struct sim_disk *disk = node->disk; disk != NULL; disk = disk_next(disk)) {
        for (const struct log *log = disk->logs; log != NULL; log = log->next) {
            topic = sim_chance(sim, ++seen) ? log->topic : topic;
        }
    }

    alter(node, topic,
          sim_node_wants_storage(node, topic, disk_names[DISK_FIRST]) ? DISK_SECOND : DISK_FIRST);
    sim->host->timer_arm(sim->host->ctx, &moves.timer,
                         sti_now_us(sim->host) + sim_random(sim, ALTER_US_MAX));
}

void sim_moves_disturb(struct sim *sim, bool disturbed)
{
    moves.sim = sim;
    moves.disturbed = sim->moves && disturbed;
    moves.timer.task.run = alter_next;
    alter_next(NULL);
}

/* ---- the disks ------------------------------------------------------------------------------- */

static int32_t node_id_of(const struct sim_disk *disk)
{
    return disk->host->node->node_id;
}

/* The copy of a log on the other disk, or NULL. */
static struct log *other_copy(const struct log *log)
{
    return disk_log(log->disk->other, log->topic, log->partition);
}

static void aim_by_chance(const struct sim_disk *disk)
{
    if (moves.disturbed && sim_chance(disk->sim, AIM_ODDS)) {
        sim_faults_aim(disk->sim, node_id_of(disk), SWITCH_US_MAX);
    }
}

static bool fails_by_chance(struct sim *sim)
{
    bool fails = moves.disturbed && sim_chance(sim, ERROR_ODDS);
    sim->reached[SIM_TARGET_ERRORS] += fails;
    return fails;
}

void moves_on_create(struct log *log)
{
    if (other_copy(log) != NULL) {
        log->role = LOG_TARGET;
        log->disk->sim->reached[SIM_MOVES_STARTED]++;
    }
}

void moves_on_configure(struct log *log)
{
    if (log->role == LOG_TARGET) {
        log->role = LOG_SWITCHING;
        aim_by_chance(log->disk);
    }
}

void moves_on_crash(struct log *log)
{
    if (log->role != LOG_CURRENT) {
        log->disk->sim->reached[log->role == LOG_TARGET ? SIM_COPY_CRASHES : SIM_SWITCH_CRASHES]++;
    }
    log->role = LOG_CURRENT;
}

int moves_on_write(struct log *log, bool is_sync)
{
    struct sim *sim = log->disk->sim;
    uint64_t delay_us = 0;

    if (log->role == LOG_RETIRED && !is_sync) {
        sim_fail(sim, "node %d appends to the old copy of %s-%d", (int)node_id_of(log->disk),
                 log->topic, (int)log->partition);
    }
    if (log->role != LOG_TARGET) {
        return STI_OK;
    }

    /* If records are deleted faster than the target syncs, the copy begins again each time. */
    bool recovered = (sim->deletions || sim->tiered) && log->target_syncs >= SLOW_SYNCS_MAX;

    /* A move syncs once before it holds the appends, and once while it does. */
    if (moves.slow_node == node_id_of(log->disk) && !recovered && is_sync &&
        ++log->target_syncs % 2 == 0) {
        delay_us = STALL_US;
    } else if (moves.disturbed && sim_chance(sim, DELAY_ODDS)) {
        delay_us = sim_random(sim, sim_chance(sim, STALL_ODDS) ? STALL_US : DELAY_US_MAX);
    }

    if (delay_us > 0) {
        sim->reached[SIM_TARGET_DELAYS]++;
        disk_sleep(delay_us);
        disk_check_handle(log->part, log->disk->instance, is_sync ? "sync" : "append");
    }

    log->target_failed = log->target_failed || fails_by_chance(sim);
    return log->target_failed ? STI_E_IO : STI_OK;
}

int moves_on_read(struct log *log, uint32_t flags)
{
    struct sim *sim = log->disk->sim;
    if (!moves.disturbed || other_copy(log) == NULL || sim_chance(sim, 3)) {
        return STI_OK;
    }
    if ((flags & STI_READ_NO_WAIT) != 0) {
        return STI_E_WOULD_BLOCK;
    }

    log->opened->reads++;
    disk_sleep(sim_random(sim, READ_US_MAX));
    log->opened->reads--;
    sim->reached[SIM_SWITCH_READS] += log->role == LOG_RETIRED;
    return STI_OK;
}

int moves_on_remove(const struct sim_disk *disk, const struct sti_partition_id *id,
                    struct sti_err *err)
{
    const struct log *log = disk_log(disk, id->topic, id->partition);
    if (log == NULL || other_copy(log) == NULL) {
        return STI_OK;
    }

    aim_by_chance(disk);
    disk_sleep(sim_random(disk->sim, SWITCH_US_MAX));
    return fails_by_chance(disk->sim) ? sti_err_set(err, STI_E_IO, "the simulated disk fails")
                                      : STI_OK;
}

/* ---- the checks ------------------------------------------------------------------------------ */

/* The replica has switched to this log. It must have all records of the old one, as durably. */
static void check_switch(struct log *log)
{
    struct log *old = other_copy(log);

    log->role = LOG_CURRENT;
    if (old == NULL) {
        return;
    }

    old->role = LOG_RETIRED;
    struct sti_storage_state from = disk_log_state(old), to = disk_log_state(log);
    if (log->target_failed || to.log_start != from.log_start || to.written_end < from.written_end ||
        to.synced_end < from.synced_end) {
        sim_fail(log->disk->sim,
                 "node %d switches %s-%d from offsets %lld to %lld (synced: %lld) to a%s copy with "
                 "%lld to %lld (synced: %lld)",
                 (int)node_id_of(log->disk), log->topic, (int)log->partition,
                 (long long)from.log_start, (long long)from.written_end, (long long)from.synced_end,
                 log->target_failed ? " failed" : "", (long long)to.log_start,
                 (long long)to.written_end, (long long)to.synced_end);
    }
}

void sim_moves_logged(struct sim *sim, int32_t node_id, const char *event)
{
    if (strcmp(event, "replica_moved") != 0) {
        return;
    }

    sim->reached[SIM_MOVES_FINISHED]++;
    moves.slow_node = moves.slow_node == node_id ? 0 : moves.slow_node;

    for (struct sim_disk *disk = sim->nodes[node_id - 1].disk; disk != NULL;
         disk = disk_next(disk)) {
        for (struct log *log = disk->logs; log != NULL; log = log->next) {
            if (log->role == LOG_SWITCHING && log->opened != NULL) { /* a node runs one move */
                check_switch(log);
                return;
            }
        }
    }

    sim_fail(sim, "node %d switches to a copy that lacks the settings of its topic", (int)node_id);
}

static void on_logged_while_slow(void *arg, int32_t node_id, const char *event)
{
    if (strcmp(event, "node_fenced") == 0) {
        sim_fail(arg, "a node is fenced, although only the target of a move is slow");
    }
    sim_moves_logged(arg, node_id, event);
    sim_queues_logged(arg, event);
}

void sim_moves_run_slow(struct sim *sim)
{
    const struct sim_node *node = &sim->nodes[sim_random(sim, (uint64_t)sim->node_count)];

    virtual_host_run(sim->vh, WARM_UP_US);
    virtual_host_watch(sim->vh, on_logged_while_slow, sim);
    sim_note(sim, "the second disk of node %d is slow", (int)node->id);

    moves.slow_node = node->id;
    for (int step = 0; moves.slow_node != 0; step++) {
        if (step == SLOW_STEPS_MAX) {
            sim_fail(sim, "the move to the slow disk of node %d does not end", (int)node->id);
        }
        if (!sim_node_wants_storage(node, SIM_TOPIC, disk_names[DISK_SECOND])) {
            alter(node, SIM_TOPIC, DISK_SECOND);
        }
        virtual_host_run(sim->vh, STEP_US);
    }
}

const char *sim_moves_problem(const struct sim *sim, bool tell)
{
    bool settled = true;
    for (int32_t i = 0; i < sim->node_count; i++) {
        for (const struct sim_disk *disk = sim->nodes[i].disk; disk != NULL;
             disk = disk_next(disk)) {
            const char *name = disk_names[disk->instance];
            for (const struct log *log = disk->logs; log != NULL; log = log->next) {
                bool wanted = sim_node_wants_storage(&sim->nodes[0], log->topic, name);
                settled = settled && wanted;
                if (tell && !wanted) {
                    sim_note(sim, "node %d still has %s-%d in `%s`", (int)i + 1, log->topic,
                             (int)log->partition, name);
                }
            }
        }
    }

    return settled ? NULL : "a replica has a copy in the wrong storage";
}
