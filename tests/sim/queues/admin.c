/* admin.c -- starts the scenario --queues, and leads it through its stages.
 *
 * The administrator sets the group up. During the faults it tries to reset and delete the group,
 * which must fail because workers run. Then it waits until the queue has drained, and checks every
 * committed record. In some seeds it then dismisses the workers, resets the group, and checks a
 * second pass.
 */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>

#include "broker/partition/partition.h"
#include "queues.h"
#include "streamit/engine.h"

enum {
    SETTINGS_MAX = 8,
    NUMBER_SIZE = 12,
    RECORDS_MAX = 8,
    PLAIN_KEYS = 8,
    FIRST_PLAIN_KEY = 1000, /* no transaction has these keys */
    THINK_US_MAX = 300000,
    RESET_ODDS = 4,
    RESET_RECORDS_MAX = 40
};

struct client {
    struct sti_task task;
    struct simtxn_link link;
    void (*run)(struct simtxn_link *link);
};

static void on_start(struct sti_task *task)
{
    struct client *client = STI_CONTAINER_OF(task, struct client, task);
    client->run(&client->link);
}

static void start(struct sim *sim, const char *role, unsigned number,
                  void (*run)(struct simtxn_link *link))
{
    struct client *client = sim_alloc(sizeof *client);
    *client = (struct client){.task.run = on_start, .run = run};
    simtxn_link_init(&client->link, sim, role, number);
    sim->host->post(sim->host->ctx, &client->task);
}

/* Write records outside of transactions. They are not synced, so a power failure loses some. */
static void producer_run(struct simtxn_link *link)
{
    struct sim *sim = link->sim;
    for (uint32_t serial = 1; !sim->queues->finish; simtxn_sleep(sim, THINK_US_MAX)) {
        struct simtxn_value values[RECORDS_MAX];
        uint32_t count = 1 + (uint32_t)sim_random(sim, RECORDS_MAX);
        for (uint32_t i = 0; i < count; i++) {
            values[i] = (struct simtxn_value){
                .serial = serial++,
                .key = (uint16_t)(FIRST_PLAIN_KEY + sim_random(sim, PLAIN_KEYS))};
        }
        (void)simtxn_produce(link, NULL, simqueue_random_log(sim), -1, values, count);
    }
    sim->queues->produces = false;
}

/* ---- settings -------------------------------------------------------------------------------- */

struct settings {
    struct sti_group_settings args;
    struct sti_config_entry entries[SETTINGS_MAX];
    const struct sti_config_entry *config[SETTINGS_MAX];
};

static void settings_done(struct sti_group_settings *args)
{
    struct simtxn_call *call = args->user;
    if (args->status == STI_E_CONFIG) {
        sim_fail(call->sim, "the settings of the group are refused: %s", args->err.msg);
    }
    simtxn_call_respond(call, args->status, -1, &args->err);
}

static int settings_send(struct simtxn_call *call, void *broker)
{
    return sim_broker->group_settings(broker, call->more, &call->err);
}

/* Change settings, until they apply on every node.
 * @param config "key", "value" and so on; static */
static void alter(struct simtxn_link *link, const char *const *config)
{
    for (unsigned node = 0; node < (unsigned)link->sim->node_count;) {
        link->targets[SIMTXN_TO_GROUP] = node;
        struct simtxn_call *call = simtxn_call_new(link, SIMTXN_TO_GROUP, settings_send);
        struct settings *s = call->more = sim_alloc(sizeof *s);

        s->args = (struct sti_group_settings){.struct_size = sizeof s->args,
                                              .operation = STI_GROUP_SETTINGS_ALTER,
                                              .request = &call->request,
                                              .group = SIMQUEUE_GROUP,
                                              .config = s->config,
                                              .done = settings_done,
                                              .user = call};
        for (size_t i = 0; config[2 * i] != NULL; i++) {
            s->entries[i] =
                (struct sti_config_entry){.key = config[2 * i], .value = config[2 * i + 1]};
            s->config[s->args.config_count++] = &s->entries[i];
        }
        node += simtxn_call_run(link) == STI_OK;
    }
}

static const char *text_of(uint32_t number)
{
    char *text = sim_alloc(NUMBER_SIZE);
    (void)snprintf(text, NUMBER_SIZE, "%u", number);
    return text;
}

static void set_up(struct simtxn_link *link)
{
    struct sim *sim = link->sim;
    struct sim_queues *q = sim->queues;

    q->count_limit = 2 + (uint32_t)sim_random(sim, 4);
    q->unfinished_max = sim_chance(sim, 2) ? 10 : 1000;
    q->backoff_ms = sim_chance(sim, 2) ? 0 : 100;
    q->starts_at_latest = !sim->loses_offsets && sim_chance(sim, 2);
    q->has_dead_letters = !sim_chance(sim, 5);
    q->copies_records = sim_chance(sim, 2);

    const char *const config[] = {"share.record.lock.duration.ms",
                                  text_of(SIMQUEUE_LOCK_MS),
                                  "share.delivery.count.limit",
                                  text_of(q->count_limit),
                                  "share.partition.max.record.locks",
                                  text_of(q->unfinished_max),
                                  "share.retry.backoff.ms",
                                  text_of(q->backoff_ms),
                                  "share.auto.offset.reset",
                                  q->starts_at_latest ? "latest" : "earliest",
                                  "errors.deadletterqueue.topic.name",
                                  q->has_dead_letters ? SIM_COPIES : NULL,
                                  "errors.deadletterqueue.copy.record.enable",
                                  q->copies_records ? "true" : "false",
                                  NULL};
    alter(link, config);

    const struct catalog_image *image =
        catalog_get(((struct broker *)sim->nodes[0].broker)->catalog);

    for (enum simtxn_log log = 0; log < SIMTXN_LOGS; log = simqueue_next(log)) {
        memcpy(q->logs[log].topic_id, catalog_find(image, simtxn_partitions[log].topic)->id, 16);
    }
    catalog_unref(image);
}

/* ---- calls about the group ------------------------------------------------------------------- */

struct rows {
    struct sti_group_row of[SIMTXN_LOGS], *listed[SIMTXN_LOGS];
};

static void group_done(struct sti_group_call *args)
{
    struct simtxn_call *call = args->user;
    struct rows *rows = call->more;
    int status = args->status;
    for (uint32_t i = 0; status == STI_OK && i < args->row_count; i++) {
        status = args->rows[i]->status;
    }

    if (status == STI_OK && args->operation == STI_GROUP_DESCRIBE) {
        for (uint32_t i = 0; i < args->groups[0]->row_count; i++) {
            const struct sti_group_row *row = args->groups[0]->rows[i];
            rows->of[simqueue_log_of(call->sim, row->topic_id, row->partition)] = *row;
        }
    } else if (status == STI_OK && !call->sim->queues->dismissed) {
        sim_fail(call->sim, "node %d resets or deletes the group (operation %d) while workers run",
                 (int)call->node->id, (int)args->operation);
    }

    simtxn_call_respond(call, status, args->leader_hint, &args->err);
}

static int group_send(struct simtxn_call *call, void *broker)
{
    return sim_broker->group_call(broker, &call->offsets.args, &call->err);
}

/* Make one attempt. @param starts  for COMMIT: the new offset of each log */
static int group_call(struct simtxn_link *link, int operation, const int64_t *starts)
{
    struct simtxn_call *call = simtxn_call_new(link, SIMTXN_TO_GROUP, group_send);
    struct rows *rows = call->more = sim_alloc(sizeof *rows);
    struct sti_group_call *args = &call->offsets.args;

    *args = (struct sti_group_call){.struct_size = sizeof *args,
                                    .operation = operation,
                                    .request = &call->request,
                                    .group = SIMQUEUE_GROUP,
                                    .member_id = "",
                                    .member_epoch = -1,
                                    .flags = STI_GROUP_OF_QUEUE,
                                    .rows = rows->listed,
                                    .start = {.offset = -1, .timestamp_ms = STI_OFFSET_EARLIEST},
                                    .done = group_done,
                                    .user = call};

    for (enum simtxn_log log = 0; log < SIMTXN_LOGS; log = simqueue_next(log)) {
        rows->of[log] = (struct sti_group_row){.struct_size = sizeof rows->of[log],
                                               .topic = simtxn_partitions[log].topic,
                                               .partition = simtxn_partitions[log].index,
                                               .offset = starts != NULL ? starts[log] : 0,
                                               .last_epoch = -1};

        if (operation == STI_GROUP_COMMIT ||
            (log == SIMTXN_ORDERS && operation != STI_GROUP_DELETE &&
             operation != STI_GROUP_DESCRIBE)) {
            rows->listed[args->row_count++] = &rows->of[log];
        }
    }

    return simtxn_call_run(link);
}

static void attempt_reset(struct simtxn_link *link)
{
    static const int operations[] = {STI_GROUP_COMMIT, STI_GROUP_RESET, STI_GROUP_DELETE,
                                     STI_GROUP_DELETE_OFFSETS};
    int operation = operations[sim_random(link->sim, countof(operations))];
    link->sim->reached[SIM_REFUSED_RESETS] += group_call(link, operation, NULL) != STI_OK;
}

static void reset(struct simtxn_link *link)
{
    /* A new coordinator refuses resets for one session timeout. */
    static const char *const config[] = {"share.session.timeout.ms", "3000",
                                         "share.heartbeat.interval.ms", "1000", NULL};
    struct sim *sim = link->sim;
    int64_t starts[SIMTXN_LOGS] = {0};

    sim->queues->problem = "the group without workers cannot be reset";
    sim->queues->dismissed = true;
    alter(link, config);

    while (sim->queues->absent < SIMQUEUE_WORKERS) {
        simtxn_sleep(sim, THINK_US_MAX);
    }

    for (enum simtxn_log log = 0; log < SIMTXN_LOGS; log = simqueue_next(log)) {
        int64_t start = simtxn_replicas_end(sim, log) - (int64_t)sim_random(sim, RESET_RECORDS_MAX);
        starts[log] = start > 0 ? start : 0;
        simqueue_history_reset(sim, log, starts[log]);
    }

    while (group_call(link, STI_GROUP_COMMIT, starts) != STI_OK) {
        simtxn_sleep(sim, THINK_US_MAX);
    }

    for (enum simtxn_log log = 0; log < SIMTXN_LOGS; log = simqueue_next(log)) {
        simqueue_history_fence(sim, log, link->call->request.received_us);
    }

    sim->reached[SIM_GROUP_RESETS]++;
    sim->queues->dismissed = sim->queues->starts_at_latest = false;
}

/* ---- after the last fault -------------------------------------------------------------------- */

/* True if the stored state has finished every offset.
 * @param dead receives its count for each log */
static bool is_drained(struct simtxn_link *link, int64_t *dead)
{
    const struct sim *sim = link->sim;
    if (sim->queues->produces || !simtxn_writers_done(sim) ||
        group_call(link, STI_GROUP_DESCRIBE, NULL) != STI_OK) {
        return false;
    }

    const struct rows *rows = link->call->more;
    for (enum simtxn_log log = 0; log < SIMTXN_LOGS; log = simqueue_next(log)) {
        const struct sti_group_row *row = &rows->of[log];
        dead[log] = row->dead;

        if (sim->queues->logs[log].assigned_ms == 0) {
            /* workers also fetch without an assignment, but the checks need its time */
            return false;
        }

        if (row->unfinished != 0 || row->offset != simtxn_replicas_end(sim, log)) {
            sim_note(sim, "%s-%d is finished up to %lld of %lld, with %lld unfinished records",
                     simtxn_partitions[log].topic, (int)row->partition, (long long)row->offset,
                     (long long)simtxn_replicas_end(sim, log), (long long)row->unfinished);
            return false;
        }
    }

    return simtxn_replicas_settled(sim, false);
}

/* Check the dead letters of a log from `*next` on. */
static void dead_letters_read(struct sim *sim, enum simtxn_log log, int64_t *next)
{
    struct sti_storage_partition *store =
        sim_disk_find_topic(sim->nodes[0].disk, SIM_COPIES, simtxn_partitions[log].index);
    struct sti_batch_iter iter = {0};
    while (*next < simtxn_replicas_end(sim, log)) {
        struct sti_slice slice;
        struct sti_record letter;
        struct sti_err err;

        struct sti_storage_read read = {.struct_size = sizeof read,
                                        .flags = STI_READ_MEMORY,
                                        .offset = *next,
                                        .end_offset = simtxn_replicas_end(sim, log),
                                        .max_bytes = 1,
                                        .slices = &slice,
                                        .slice_max = 1};
        if (sti_storage_read_wait(sim_disk_storage->read, store, &read, &err) != STI_OK ||
            sti_batch_iter_init(&iter, slice.data, slice.len, STI_BATCH_INFLATED_MAX, &err) !=
                STI_OK) {
            sim_fail(sim, "the dead letters cannot be read: %s", err.msg);
        }

        while (sti_batch_iter_next(&iter, &letter, &err) == STI_OK) {
            simqueue_history_dead_letter(sim, &letter);
        }

        *next = read.next_offset;
        sti_slice_release(&slice);
    }

    sti_batch_iter_fini(&iter);
}

/* Check each committed record of a log that the group had to deliver. */
static void log_check(struct simtxn_link *link, enum simtxn_log log, int64_t end,
                      int64_t counted_dead)
{
    struct sim *sim = link->sim;
    const struct sim_queues *q = sim->queues;
    const struct simtxn_fetched *fetched;
    int64_t dead = 0;

    /* The start `earliest` is behind the records that were deleted before. */
    bool began_later = log == SIMTXN_RECENT && !q->starts_at_latest && !q->logs[log].was_reset;
    for (int64_t offset = began_later ? q->logs[log].assigned_start : q->logs[log].start;
         offset < end;) {
        if (simtxn_fetch(link, log, (struct simtxn_position){offset, -1}, &fetched) != STI_OK) {
            continue;
        }

        for (; offset < fetched->log_start; offset++) {
            if (simtxn_history_committed_at(sim, log, offset) >
                (q->starts_at_latest ? q->logs[log].assigned_transaction : 0)) {
                dead += simqueue_history_check(
                    sim, log, &(struct simtxn_record){.offset = offset, .leader_epoch = -1});
            }
        }

        for (size_t i = 0; i < fetched->range.count; i++) {
            const struct simtxn_record *record = &fetched->range.records[i];
            if (record->offset < end &&
                (!q->starts_at_latest || record->timestamp_ms > q->logs[log].assigned_ms)) {
                dead += simqueue_history_check(sim, log, record);
            }
        }
        offset = fetched->next.offset;
    }

    if (dead > counted_dead) {
        sim_fail(sim, "%s-%d has %lld dead records, and the group counts %lld",
                 simtxn_partitions[log].topic, (int)simtxn_partitions[log].index, (long long)dead,
                 (long long)counted_dead);
    }
}

/* @param ends  for each log, the offset up to which it was checked */
static void drain_and_check(struct simtxn_link *link, int64_t *ends)
{
    struct sim *sim = link->sim;
    int64_t dead[SIMTXN_LOGS];

    sim->queues->problem = "the queue has not drained";
    while (!is_drained(link, dead)) {
        simtxn_sleep(sim, THINK_US_MAX);
    }

    sim->queues->problem = "the logs cannot be read";
    for (enum simtxn_log log = 0; log < SIMTXN_LOGS; log = simqueue_next(log)) {
        ends[log] = simtxn_replicas_end(sim, log);
    }

    for (enum simtxn_log log = SIMTXN_COPIES; log < SIMTXN_LATEST; log++) {
        dead_letters_read(sim, log, &ends[log]);
    }

    for (enum simtxn_log log = 0; log < SIMTXN_LOGS; log = simqueue_next(log)) {
        log_check(link, log, ends[log], dead[log]);
    }
}

static void admin_run(struct simtxn_link *link)
{
    struct sim *sim = link->sim;
    int64_t ends[SIMTXN_LOGS] = {0};

    set_up(link);
    sim->queues->produces = true;
    start(sim, "producer", 0, producer_run);
    start(sim, "straggler", 0, simqueue_straggler_run);

    for (unsigned i = 0; i < SIMQUEUE_WORKERS; i++) {
        start(sim, "worker", i, simqueue_worker_run);
    }

    for (; !sim->queues->finish; simtxn_sleep(sim, THINK_US_MAX)) {
        /* A coordinator that has lost the whole group cannot know about its workers. */
        if (sim->queues->joined && !sim->loses_offsets) {
            attempt_reset(link);
        }
    }

    drain_and_check(link, ends);
    if (sim_chance(sim, RESET_ODDS)) {
        reset(link);
        drain_and_check(link, ends);
    }

    sim->queues->problem = NULL;
}

/* ---- entry points ---------------------------------------------------------------------------- */

void sim_queues_init(struct sim *sim)
{
    sim->queues = sim_alloc(sizeof *sim->queues);
    sim->queues->problem = "the administrator has no answer";
    sim->loses_offsets = sim->loses && sim->seed % 16 == 15;
    simqueue_observe(sim);
}

void sim_queues_start(struct sim *sim)
{
    start(sim, "admin", 0, admin_run);
    for (int i = 0; !sim->queues->produces; i++) {
        if (i == SIMTXN_CREATE_S * 100) {
            sim_fail(sim, "the group could not be set up within %d s", SIMTXN_CREATE_S);
        }
        virtual_host_run(sim->vh, 10000);
    }
}

void sim_queues_logged(struct sim *sim, const char *event)
{
    sim->reached[SIM_DELETION_REPORTS] += strcmp(event, "queue_records_deleted") == 0;
    sim->reached[SIM_DROP_REPORTS] += strcmp(event, "queue_records_dropped") == 0;
}

void sim_queues_finish(struct sim *sim)
{
    sim->queues->finish = true;
}

const char *sim_queues_problem(const struct sim *sim)
{
    return sim->queues->problem;
}
