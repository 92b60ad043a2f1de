/* calls.c -- carries the calls of the clients to the nodes, and their responses back.
 *
 * A client that has no response in time abandons its connection, and continues on a new one. Some
 * connections break at once. Their calls still arrive, perhaps during a later transaction.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "call.h"
#include "streamit/engine.h"
#include "streamit/record_batch.h"

enum {
    WAY_US_MAX = 1000, /* one-way network delay */
    LATE_US_MAX = 300000,
    NOTICE_US_MAX = 3000, /* until a client notices that its connection is broken */
    BREAK_ODDS = 16,
    PATIENCE_STEP_US = 400000,
    PATIENCE_STEPS = 5,
    BACKOFF_US_MAX = 100000,
    TIMEOUT_MS = 1500,
    FETCH_WAIT_MS = 300,
    FETCH_BYTES_MAX = 30000,
    SESSION_MS = 1000,
    PADDED_BYTES = 600 /* of a value in the logs that need many segments */
};

const struct simtxn_partition simtxn_partitions[SIMTXN_LOGS] = {{SIM_TOPIC, 0},  {SIM_TOPIC, 1},
                                                                {SIM_COPIES, 0}, {SIM_COPIES, 1},
                                                                {SIM_LATEST, 0}, {SIM_RECENT, 0}};

static uint64_t connections;

/* ---- the way --------------------------------------------------------------------------------- */

static void arm(const struct sti_host *host, struct sti_timer *timer, uint64_t us)
{
    host->timer_arm(host->ctx, timer, sti_now_us(host) + us);
}

static void call_free(struct simtxn_call *call)
{
    if (call != NULL) {
        sti_batch_builder_free(call->builder);
        free(call->fetched.range.records);
        free(call->more);
        free(call);
    }
}

void simtxn_call_respond(struct simtxn_call *call, int status, int32_t leader_hint,
                         const struct sti_err *err)
{
    call->status = status;
    call->leader_hint = leader_hint;

    if (status != STI_OK && err != NULL) {
        call->err = *err;
    }
    arm(call->sim->host, &call->back, sim_random(call->sim, WAY_US_MAX));
}

/* @thread a task of the node */
static void on_go(struct sti_task *task)
{
    struct simtxn_call *call = STI_CONTAINER_OF(task, struct simtxn_call, go.task);

    call->request.received_us = sti_now_us(call->sim->host);
    int rc = call->node->broker == NULL ? STI_E_UNAVAILABLE : call->send(call, call->node->broker);
    if (rc != STI_OK) {
        simtxn_call_respond(call, rc, -1, NULL);
    }
}

static void on_back(struct sti_task *task)
{
    struct simtxn_call *call = STI_CONTAINER_OF(task, struct simtxn_call, back.task);
    if (call->link == NULL) {
        sim_note(call->sim, "node %d answers the abandoned connection %llu: %s",
                 (int)call->node->id, (unsigned long long)call->request.connection,
                 sti_status_name(call->status));
        call_free(call);
        return;
    }

    sim_space_count(call->sim, call->status);
    call->responded = true;
    pthread_cond_signal(&call->link->responded);
}

static void on_timeout(struct sti_task *task)
{
    pthread_cond_signal(&STI_CONTAINER_OF(task, struct simtxn_link, timer.task)->responded);
}

struct simtxn_call *simtxn_call_new(struct simtxn_link *link, unsigned destination,
                                    int (*send)(struct simtxn_call *call, void *broker))
{
    call_free(link->call);
    struct simtxn_call *call = link->call = sim_alloc(sizeof *call);
    call->sim = link->sim;
    call->node = &link->sim->nodes[link->targets[destination]];
    call->link = link;
    call->send = send;
    call->destination = destination;
    call->go.task.run = on_go;
    call->back.task.run = on_back;
    call->request = (struct sti_request){.struct_size = sizeof call->request,
                                         .principal = "User:anonymous",
                                         .client_id = link->name,
                                         .peer = "sim",
                                         .listener = "sim",
                                         .trace_id = "",
                                         .connection = link->connection};
    return call;
}

static void abandon(struct simtxn_link *link)
{
    sim_note(link->sim, "%s abandons connection %llu to node %d", link->name,
             (unsigned long long)link->connection, (int)link->call->node->id);
    link->call->link = NULL;
    link->call = NULL;
    link->connection = ++connections;
}

/* Wait for the response, the timeout, or the end of the node's process. */
static void await_response(struct simtxn_link *link)
{
    const struct sti_host *host = link->sim->host;
    const struct simtxn_call *call = link->call;
    const struct virtual_node *process = call->node->process;

    pthread_mutex_lock(&link->mu);
    for (int i = 0; i < PATIENCE_STEPS && !call->responded && call->node->process == process; i++) {
        arm(host, &link->timer, PATIENCE_STEP_US);
        pthread_cond_wait(&link->responded, &link->mu);
        (void)host->timer_cancel(host->ctx, &link->timer);
    }
    pthread_mutex_unlock(&link->mu);
}

int simtxn_call_run(struct simtxn_link *link)
{
    struct sim *sim = link->sim;
    struct simtxn_call *call = link->call;
    unsigned *target = &link->targets[call->destination];
    bool breaks = link->breaks && sim_chance(sim, BREAK_ODDS);

    if (call->node->process == NULL) {
        simtxn_call_respond(call, STI_E_UNAVAILABLE, -1, NULL); /* connection refused */
    } else {
        arm(virtual_node_host(call->node->process, "clients"), &call->go,
            sim_random(sim, breaks && sim_chance(sim, 2) ? LATE_US_MAX : WAY_US_MAX));
    }

    if (breaks) {
        *target =
            sim_chance(sim, 2) ? *target : (unsigned)sim_random(sim, (uint64_t)sim->node_count);
        abandon(link);
        simtxn_sleep(sim, NOTICE_US_MAX);
        return STI_E_CONNECTION_LOST;
    }

    await_response(link);
    if (call->responded && call->status == STI_OK) {
        return STI_OK;
    }

    *target = call->responded && call->leader_hint > 0
                  ? (unsigned)call->leader_hint - 1
                  : (unsigned)sim_random(sim, (uint64_t)sim->node_count);

    if (!call->responded) {
        abandon(link);
        return STI_E_TIMED_OUT;
    }

    sim_note(sim, "%s: node %d: %s %s", link->name, (int)call->node->id,
             sti_status_name(call->status), call->err.msg);

    bool is_validated =
        sim->validated && call->builder != NULL && call->destination < SIMTXN_COPIES;
    if ((call->status == STI_E_INVALID_ARGUMENT && !is_validated) ||
        call->status == STI_E_CORRUPT_BATCH || call->status == STI_E_UNSUPPORTED ||
        call->status == STI_E_INTERNAL) {
        sim_fail(sim, "node %d refuses a call of %s: %s", (int)call->node->id, link->name,
                 call->err.msg);
    }

    simtxn_sleep(sim, call->leader_hint > 0 ? BACKOFF_US_MAX / 5 : BACKOFF_US_MAX);
    return call->status;
}

void simtxn_link_init(struct simtxn_link *link, struct sim *sim, const char *role, unsigned number)
{
    link->sim = sim;
    link->rack = sim_rack_of(sim, number);
    link->timer.task.run = on_timeout;
    link->connection = ++connections;
    (void)snprintf(link->name, sizeof link->name, "%s%u", role, number);
    pthread_mutex_init(&link->mu, NULL);
    pthread_cond_init(&link->responded, NULL);
}

void simtxn_sleep(const struct sim *sim, uint64_t max_us)
{
    uint64_t us = 1 + sim_random(sim, max_us);
    const struct timespec time = {.tv_sec = (time_t)(us / 1000000),
                                  .tv_nsec = (long)(us % 1000000) * 1000};
    (void)nanosleep(&time, NULL);
}

/* ---- topics ---------------------------------------------------------------------------------- */

static void topic_done(struct sti_topic_change *args)
{
    simtxn_call_respond(args->user, args->status == STI_E_ALREADY_EXISTS ? STI_OK : args->status,
                        -1, &args->err);
}

static int topic_send(struct simtxn_call *call, void *broker)
{
    return sim_broker->create_topic(broker, &call->topic.args, &call->err);
}

int simtxn_create_topic(struct simtxn_link *link, const char *topic, int32_t partitions,
                        const char *const *config)
{
    struct simtxn_call *call = simtxn_call_new(link, SIMTXN_ORDERS, topic_send);
    uint32_t count = 0;
    for (; *config != NULL; config += 2, count++) {
        call->topic.entries[count] =
            (struct sti_config_entry){.key = config[0], .value = config[1]};
        call->topic.config[count] = &call->topic.entries[count];
    }

    for (int i = 0; sim_is_tiered(link->sim, topic) && i < SIM_TIER_SETTINGS; i++) {
        call->topic.config[count++] = &link->sim->tier_settings[i];
    }

    if (link->sim->validated && strcmp(topic, SIM_TOPIC) == 0) {
        call->topic.config[count++] = &sim_validator_setting;
    }

    call->topic.args = (struct sti_topic_change){.struct_size = sizeof call->topic.args,
                                                 .partitions = partitions,
                                                 .replication = link->sim->replication,
                                                 .request = &call->request,
                                                 .name = topic,
                                                 .config = call->topic.config,
                                                 .config_count = count,
                                                 .timeout_ms = TIMEOUT_MS,
                                                 .done = topic_done,
                                                 .user = call};
    return simtxn_call_run(link);
}

static void deletion_done(struct sti_list_offsets *args)
{
    simtxn_call_respond(args->user, args->rows[0]->status, -1, &args->rows[0]->err);
}

static int deletion_send(struct simtxn_call *call, void *broker)
{
    call->request.deadline_us = call->request.received_us + TIMEOUT_MS * UINT64_C(1000);
    return sim_broker->delete_records(broker, &call->deletion.args, &call->err);
}

int simtxn_delete(struct simtxn_link *link)
{
    struct simtxn_call *call = simtxn_call_new(link, SIMTXN_RECENT, deletion_send);

    call->deletion.rows[0] = &call->deletion.row;
    call->deletion.row = (struct sti_list_offsets_row){
        .struct_size = sizeof call->deletion.row, .topic = SIM_RECENT, .offset = STI_OFFSET_LATEST};
    call->deletion.args = (struct sti_list_offsets){.struct_size = sizeof call->deletion.args,
                                                    .row_count = 1,
                                                    .request = &call->request,
                                                    .rows = call->deletion.rows,
                                                    .done = deletion_done,
                                                    .user = call};
    return simtxn_call_run(link);
}

/* ---- producers ------------------------------------------------------------------------------- */

static void transaction_done(struct sti_transaction_call *args)
{
    bool added = args->status != STI_OK || args->row_count == 0 || args->rows[0]->status == STI_OK;
    simtxn_call_respond(args->user, added ? args->status : args->rows[0]->status, args->leader_hint,
                        &args->err);
}

static int transaction_send(struct simtxn_call *call, void *broker)
{
    return sim_broker->transaction(broker, &call->transaction.args, &call->err);
}

int simtxn_coordinate(struct simtxn_link *link, int operation, struct sti_transaction *producer,
                      uint32_t argument)
{
    struct simtxn_call *call = simtxn_call_new(link, SIMTXN_TO_COORDINATOR, transaction_send);
    struct sti_transaction_call *args = &call->transaction.args;

    *args = (struct sti_transaction_call){.struct_size = sizeof *args,
                                          .operation = operation,
                                          .request = &call->request,
                                          .transaction = *producer,
                                          .rows = call->transaction.rows,
                                          .timeout_ms = argument,
                                          .group = SIMTXN_GROUP,
                                          .commit = argument == 1,
                                          .done = transaction_done,
                                          .user = call};
    if (operation == STI_TRANSACTION_ADD) {
        call->transaction.rows[args->row_count++] = &call->transaction.row;
        call->transaction.row =
            (struct sti_transaction_row){.struct_size = sizeof call->transaction.row,
                                         .partition = simtxn_partitions[argument].index,
                                         .topic = simtxn_partitions[argument].topic};
    }

    sim_note(link->sim, "%s asks node %d: operation %d (%u) of %s, producer %lld, epoch %d",
             link->name, (int)call->node->id, operation, argument, producer->id,
             (long long)producer->producer_id, (int)producer->epoch);

    int rc = simtxn_call_run(link);
    if (rc == STI_OK && (operation == STI_TRANSACTION_INIT || operation == STI_TRANSACTION_END)) {
        producer->producer_id = args->producer_id;
        producer->epoch = args->epoch;
    }

    return rc;
}

static void produce_done(struct sti_produce *args)
{
    const struct sti_produce_row *row = args->rows[0];
    simtxn_call_respond(args->user, row->status == STI_E_IDEMPOTENT_REPLAY ? STI_OK : row->status,
                        row->leader_hint, &row->err);
}

static int produce_send(struct simtxn_call *call, void *broker)
{
    return sim_broker->produce(broker, &call->produce.args, &call->err);
}

static struct sti_slice batch_make(struct simtxn_call *call, int32_t sequence,
                                   const struct simtxn_value *values, uint32_t count)
{
    uint8_t value[PADDED_BYTES] = {0};
    const uint8_t *data = NULL;
    size_t len = 0;

    int rc = sti_batch_builder_new(&call->builder, STI_CODEC_NONE, 0, NULL);
    for (uint32_t i = 0; rc == STI_OK && i < count; i++) {
        memcpy(value, &values[i], sizeof *values);
        rc = sti_batch_builder_append(
            call->builder, sti_now_ms(call->sim->host), &values[i].key, sizeof values[i].key, value,
            call->destination >= SIMTXN_LATEST ? sizeof value : sizeof *values, NULL, 0, NULL);
    }

    if (rc == STI_OK) {
        sti_batch_builder_producer(call->builder, call->producer.producer_id, call->producer.epoch,
                                   sequence);
        rc = sti_batch_builder_finish(call->builder, &data, &len, NULL);
    }

    if (rc != STI_OK) {
        abort();
    }

    sti_batch_set_transactional((uint8_t *)(uintptr_t)data + STI_BATCH_PATCH_LEN, len,
                                sequence >= 0);
    return sti_slice_borrow(data, len);
}

int simtxn_produce(struct simtxn_link *link, const struct sti_transaction *producer,
                   enum simtxn_log log, int32_t sequence, const struct simtxn_value *values,
                   uint32_t count)
{
    struct simtxn_call *call = simtxn_call_new(link, log, produce_send);
    struct sti_produce_row *row = call->produce.rows[0] = &call->produce.row;

    call->producer =
        producer != NULL ? *producer : (struct sti_transaction){.producer_id = -1, .epoch = -1};
    bool old = (call->producer.flags & STI_TRANSACTION_EXPLICIT) != 0;
    call->produce.slice = batch_make(call, sequence, values, count);
    *row = (struct sti_produce_row){.struct_size = sizeof *row,
                                    .partition = simtxn_partitions[log].index,
                                    .topic = simtxn_partitions[log].topic,
                                    .slices = &call->produce.slice,
                                    .slice_count = 1,
                                    .flags = old ? STI_PRODUCE_ANY_SEQUENCE : 0};
    call->produce.args =
        (struct sti_produce){.struct_size = sizeof call->produce.args,
                             .acks = STI_ACKS_QUORUM,
                             .timeout_ms = TIMEOUT_MS,
                             .row_count = 1,
                             .request = &call->request,
                             .rows = call->produce.rows,
                             .done = produce_done,
                             .user = call,
                             .transaction = producer != NULL ? &call->producer : NULL};

    int rc = simtxn_call_run(link);
    if (rc == STI_OK && producer != NULL) {
        sim_note(link->sim, "%s: node %d has %s-%d@%lld+%u of transaction %u", link->name,
                 (int)call->node->id, row->topic, (int)row->partition, (long long)row->base_offset,
                 count, values[0].transaction);
        simtxn_history_acknowledged(link->sim, log, row->base_offset, row->leader_epoch, values,
                                    count);
    }

    return rc;
}

/* ---- readers --------------------------------------------------------------------------------- */

static void take_committed(struct simtxn_call *call, const struct sti_slice *slice)
{
    struct sti_batch_header header;
    size_t count;
    const struct sti_aborted *aborted = sti_fetch_aborted(&call->fetch.row, &count);

    for (size_t at = 0; at < slice->len; at += (size_t)header.total_len) {
        if (sti_batch_header_decode(slice->data + at, slice->len - at, &header, NULL) != STI_OK) {
            sim_fail(call->sim, "node %d sends a broken batch", (int)call->node->id);
        }
        if (sti_batch_is_visible(&header, aborted, count)) {
            simtxn_range_add(call->sim, &call->fetched.range, slice->data + at, slice->len - at);
        }
    }
}

static void fetch_done(struct sti_fetch *args)
{
    struct simtxn_call *call = args->user;
    const struct sti_fetch_row *row = args->rows[0];
    enum simtxn_log log = (enum simtxn_log)call->destination;
    char source[32];

    call->fetched = (struct simtxn_fetched){.range = {.from = row->offset, .to = row->offset},
                                            .next = {row->offset, row->last_epoch},
                                            .log_start = row->log_start,
                                            .last_stable = row->last_stable,
                                            .high_watermark = row->high_watermark,
                                            .leader_epoch = row->current_leader_epoch};

    for (uint32_t i = 0; i < row->slice_count; i++) {
        take_committed(call, &row->slices[i]);
        call->fetched.range.to = row->next_offset;
        call->fetched.next = (struct simtxn_position){row->next_offset, row->next_last_epoch};
    }

    if (sim_racks_check(call->node, row)) {
        call->fetched.last_stable = -1; /* it may be below that of the leader */
    }

    sti_fetch_release(args);
    if (row->status == STI_OK && row->diverging_offset >= 0) {
        call->fetched.next = (struct simtxn_position){row->diverging_offset, row->diverging_epoch};
    } else if (row->status == STI_E_OFFSET_OUT_OF_RANGE) {
        call->fetched.next = (struct simtxn_position){row->log_start, -1};
    }

    (void)snprintf(source, sizeof source, "a fetch from node %d", (int)call->node->id);
    simtxn_history_read(call->sim, log, &call->fetched.range, source);
    simtxn_history_stable(call->sim, log, row->last_stable, "the last stable offset");
    simtxn_history_stable(call->sim, log, row->log_start, "the log start");
    simtxn_call_respond(call, row->status == STI_E_OFFSET_OUT_OF_RANGE ? STI_OK : row->status,
                        row->leader_hint, &row->err);
}

static int fetch_send(struct simtxn_call *call, void *broker)
{
    return sim_broker->fetch(broker, &call->fetch.args, &call->err);
}

int simtxn_fetch(struct simtxn_link *link, enum simtxn_log log, struct simtxn_position at,
                 const struct simtxn_fetched **out)
{
    struct simtxn_call *call = simtxn_call_new(link, log, fetch_send);
    uint32_t bytes = 1 + (uint32_t)sim_random(link->sim, FETCH_BYTES_MAX);

    call->fetch.rows[0] = &call->fetch.row;
    call->fetch.row = (struct sti_fetch_row){.struct_size = sizeof call->fetch.row,
                                             .partition = simtxn_partitions[log].index,
                                             .topic = simtxn_partitions[log].topic,
                                             .offset = at.offset < 0 ? 0 : at.offset,
                                             .max_bytes = bytes,
                                             .leader_epoch = -1,
                                             .last_epoch = at.last_epoch};
    call->fetch.args = (struct sti_fetch){.struct_size = sizeof call->fetch.args,
                                          .flags = STI_FETCH_MEMORY,
                                          .request = &call->request,
                                          .rows = call->fetch.rows,
                                          .row_count = 1,
                                          .max_bytes = bytes,
                                          .min_bytes = 1,
                                          .max_wait_ms = FETCH_WAIT_MS,
                                          .isolation = STI_READ_COMMITTED,
                                          .rack = link->rack,
                                          .done = fetch_done,
                                          .user = call};
    *out = &call->fetched;

    int rc = simtxn_call_run(link);
    if (rc == STI_OK && call->fetch.row.preferred_replica > 0) {
        link->targets[log] = (unsigned)call->fetch.row.preferred_replica - 1;
    }
    return rc;
}

/* ---- the group ------------------------------------------------------------------------------- */

static void poll_done(struct sti_group_poll *args)
{
    struct simtxn_call *call = args->user;
    struct simtxn_member member = {.epoch = args->epoch, .unchanged = args->unchanged};

    if (args->status == STI_OK) {
        (void)snprintf(member.id, sizeof member.id, "%s", args->member);
        for (uint32_t i = 0; i < args->assigned_count; i++) {
            const struct sti_group_row *row = args->assigned[i];
            member.reads[row->partition] = true;
            member.positions[row->partition] =
                (struct simtxn_position){row->offset, row->last_epoch};
        }
        call->member = member;
    }
    simtxn_call_respond(call, args->status, args->leader_hint, &args->err);
}

static int poll_send(struct simtxn_call *call, void *broker)
{
    return sim_broker->group_poll(broker, &call->poll.args, &call->err);
}

int simtxn_poll(struct simtxn_link *link, struct simtxn_member *member)
{
    static const char *const topics[] = {SIM_TOPIC};
    struct simtxn_call *call = simtxn_call_new(link, SIMTXN_TO_GROUP, poll_send);
    uint32_t count = 0;

    call->member = *member;
    for (int32_t p = 0; p < SIMTXN_INPUTS; p++) {
        call->poll.owned[p] = (struct sti_group_row){
            .struct_size = sizeof call->poll.owned[p], .topic = SIM_TOPIC, .partition = p};
        if (member->reads[p]) {
            call->poll.rows[count++] = &call->poll.owned[p];
        }
    }

    call->poll.args =
        (struct sti_group_poll){.struct_size = sizeof call->poll.args,
                                .member_epoch = member->epoch,
                                .request = &call->request,
                                .group = SIMTXN_GROUP,
                                .member_id = call->member.id,
                                .instance_id = "",
                                .topics = topics,
                                .topic_count = 1,
                                .owned = call->poll.rows,
                                .owned_count = count,
                                .session_timeout_ms = SESSION_MS,
                                .start = {.offset = -1, .timestamp_ms = STI_OFFSET_EARLIEST},
                                .done = poll_done,
                                .user = call};

    int rc = simtxn_call_run(link);
    if (rc == STI_OK) {
        *member = call->member;
    }
    return rc;
}

static void offsets_done(struct sti_group_call *args)
{
    simtxn_call_respond(args->user, args->status == STI_OK ? args->rows[0]->status : args->status,
                        args->leader_hint, &args->err);
}

static int offsets_send(struct simtxn_call *call, void *broker)
{
    return sim_broker->group_call(broker, &call->offsets.args, &call->err);
}

static struct simtxn_call *offsets_new(struct simtxn_link *link, int operation, int32_t partition)
{
    struct simtxn_call *call = simtxn_call_new(link, SIMTXN_TO_GROUP, offsets_send);

    call->offsets.rows[0] = &call->offsets.row;
    call->offsets.row = (struct sti_group_row){
        .struct_size = sizeof call->offsets.row, .topic = SIM_TOPIC, .partition = partition};
    call->offsets.args = (struct sti_group_call){.struct_size = sizeof call->offsets.args,
                                                 .operation = operation,
                                                 .request = &call->request,
                                                 .group = SIMTXN_GROUP,
                                                 .member_id = call->member.id,
                                                 .rows = call->offsets.rows,
                                                 .row_count = 1,
                                                 .done = offsets_done,
                                                 .user = call};
    return call;
}

int simtxn_commit_offset(struct simtxn_link *link, const struct sti_transaction *producer,
                         const struct simtxn_member *member, int32_t partition,
                         struct simtxn_position at)
{
    struct simtxn_call *call = offsets_new(link, STI_GROUP_COMMIT, partition);
    call->producer = *producer;
    if ((producer->flags & STI_TRANSACTION_EXPLICIT) != 0) {
        call->producer.flags |= STI_TRANSACTION_SAME_CONNECTION;
    }

    call->member = *member;
    call->offsets.row.offset = at.offset;
    call->offsets.row.last_epoch = at.last_epoch;
    call->offsets.args.member_epoch = member->epoch;
    call->offsets.args.transaction = &call->producer;
    sim_note(link->sim, "%s sends node %d the offset %lld of partition %d", link->name,
             (int)call->node->id, (long long)at.offset, (int)partition);
    return simtxn_call_run(link);
}

int simtxn_read_offset(struct simtxn_link *link, int32_t partition, struct simtxn_position *out)
{
    struct simtxn_call *call = offsets_new(link, STI_GROUP_OFFSETS, partition);

    call->offsets.args.flags =
        sim_chance(link->sim, 2) ? STI_GROUP_AWAIT_STABLE : STI_GROUP_REQUIRE_STABLE;

    int rc = simtxn_call_run(link);
    if (rc == STI_OK) {
        *out = (struct simtxn_position){call->offsets.row.offset, call->offsets.row.last_epoch};
    }
    return rc;
}
