/* backups.c -- a whole cluster starts from backups of any age, and a standby restores its topic.
 *
 * The object store does not go back with the cluster. It then has the only copy of the records that
 * were uploaded since the backup. A standby node, which is a cluster of its own, must find all of
 * them with `topic restore`. No topic that it has restored may lose an object, and the cluster must
 * go on uploading without an operator.
 *
 * Each call here runs the simulation until it has succeeded.
 */
#include <stdio.h>
#include <stdlib.h>

#include "sim.h"
#include "streamit/engine.h"
#include "streamit/record_batch.h"

enum {
    ROUNDS = 3,
    AGE_MAX = 4, /* uploads between a backup and the next one */
    RECORDS_MAX = 1024,
    LOGS_MAX = 2 * ROUNDS + 1,
    TIMEOUT_MS = 1500,
    STEP_US = 10000,
    SWEPT_US = 2500000, /* the store is garbage-collected this long after a commit */
    ATTEMPTS_MAX = 300
};

static const char topic[] = "archive";

static const struct sti_request request = {.struct_size = sizeof request,
                                           .principal = "User:anonymous",
                                           .client_id = "sim",
                                           .peer = "sim",
                                           .listener = "sim",
                                           .trace_id = ""};

struct backups {
    struct sim *sim;
    struct sim_node *standby;
    struct sim_node copies[ROUNDS][SIM_NODES_MAX];
    uint32_t written, first_waiting; /* the records between them have not been uploaded */
    bool uploaded[RECORDS_MAX], found[RECORDS_MAX];
    uint8_t ids[LOGS_MAX][16]; /* of the logs in the store */
    uint32_t log_count, restored_count;
};

struct call {
    struct sti_task task; /* must be first */
    struct backups *backups;
    const char *what;
    int (*start)(struct call *call, void *broker);
    struct sim_node *node;
    bool done;
    int status;
    struct sti_err err;
    void *args;
};

/* ---- calls ----------------------------------------------------------------------------------- */

static void call_end(struct call *call, int status, const struct sti_err *err)
{
    call->status = status;
    call->err = *err;
    call->done = true;
}

static void call_run(struct sti_task *task)
{
    struct call *call = STI_CONTAINER_OF(task, struct call, task);
    int rc = call->start(call, call->node->broker);
    if (rc != STI_OK) {
        call_end(call, rc, &call->err);
    }
}

/* Run a call on one of `count` nodes after the other until it succeeds. */
static void call_until_ok(struct call *call, struct sim_node *nodes, int32_t count)
{
    struct sim *sim = call->backups->sim;

    call->task.run = call_run;
    for (int attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
        call->node = &nodes[attempt % count];
        call->done = call->node->broker == NULL;
        call->status = STI_E_UNAVAILABLE;

        if (!call->done) {
            const struct sti_host *host = virtual_node_host(call->node->process, "clients");
            host->post(host->ctx, &call->task);
        }

        do {
            virtual_host_run(sim->vh, STEP_US);
        } while (!call->done);

        if (call->status == STI_OK || call->status == STI_E_ALREADY_EXISTS) {
            return;
        }
        if (attempt == ATTEMPTS_MAX / 2) { /* outages of the store can follow each other for long */
            sim_store_disturb(sim, false);
        }
        virtual_host_run(sim->vh, (uint64_t)attempt * 1000u);
    }

    sim_fail(sim, "%s fails: %s %s", call->what, sti_status_name(call->status), call->err.msg);
}

static void create_done(struct sti_topic_change *args)
{
    call_end(args->user, args->status, &args->err);
}

static int create_start(struct call *call, void *broker)
{
    return sim_broker->create_topic(broker, call->args, &call->err);
}

static void topic_create(struct backups *backups)
{
    static const struct sti_config_entry entries[] = {
        {.key = "remote.storage.enable", .value = "true"},
        {.key = "flush.policy", .value = "commit"}};
    const struct sti_config_entry *config[] = {&entries[0], &entries[1]};
    struct call call = {.backups = backups, .what = "create-topic", .start = create_start};

    call.args = &(struct sti_topic_change){.struct_size = sizeof(struct sti_topic_change),
                                           .partitions = 1,
                                           .replication = backups->sim->replication,
                                           .request = &request,
                                           .name = topic,
                                           .config = config,
                                           .config_count = 2,
                                           .timeout_ms = TIMEOUT_MS,
                                           .done = create_done,
                                           .user = &call};
    call_until_ok(&call, backups->sim->nodes, backups->sim->node_count);
}

static void produce_done(struct sti_produce *args)
{
    call_end(args->user, args->rows[0]->status, &args->rows[0]->err);
}

static int produce_start(struct call *call, void *broker)
{
    return sim_broker->produce(broker, call->args, &call->err);
}

/* Write a batch. The value of each record is its number. */
static void produce(struct backups *backups)
{
    struct sim *sim = backups->sim;
    struct sti_batch_builder *builder;
    const uint8_t *data;
    size_t len;

    if (sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL) != STI_OK) {
        abort();
    }

    for (uint64_t count = 1 + sim_random(sim, 3); count > 0; count--, backups->written++) {
        if (backups->written == RECORDS_MAX ||
            sti_batch_builder_append(builder, sti_now_ms(sim->host), NULL, 0, &backups->written,
                                     sizeof backups->written, NULL, 0, NULL) != STI_OK) {
            abort();
        }
    }

    if (sti_batch_builder_finish(builder, &data, &len, NULL) != STI_OK) {
        abort();
    }

    struct sti_slice slice = sti_slice_borrow(data, len);
    struct sti_produce_row row = {
        .struct_size = sizeof row, .topic = topic, .slices = &slice, .slice_count = 1};
    struct sti_produce_row *rows[] = {&row};
    struct call call = {.backups = backups, .what = "produce", .start = produce_start};
    call.args = &(struct sti_produce){.struct_size = sizeof(struct sti_produce),
                                      .acks = STI_ACKS_QUORUM,
                                      .timeout_ms = TIMEOUT_MS,
                                      .row_count = 1,
                                      .request = &request,
                                      .rows = rows,
                                      .done = produce_done,
                                      .user = &call};
    call_until_ok(&call, sim->nodes, sim->node_count);
    sti_batch_builder_free(builder);
}

struct upload {
    struct call call; /* must be first */
    struct sti_list_offsets args;
    struct sti_list_offsets_row row, *rows[1];
};

static void upload_done(struct sti_list_offsets *args)
{
    call_end(args->user, args->rows[0]->status, &args->rows[0]->err);
}

static int upload_start(struct call *call, void *broker)
{
    struct upload *upload = STI_CONTAINER_OF(call, struct upload, call);

    upload->row = (struct sti_list_offsets_row){.struct_size = sizeof upload->row,
                                                .topic = topic,
                                                .known_epoch = -1,
                                                .offset = STI_OFFSET_LATEST};
    upload->rows[0] = &upload->row;
    upload->args = (struct sti_list_offsets){.struct_size = sizeof upload->args,
                                             .row_count = 1,
                                             .request = &request,
                                             .rows = upload->rows,
                                             .done = upload_done,
                                             .user = call};
    return sim_broker->upload_records(broker, &upload->args, &call->err);
}

static void uploaded_note(struct backups *backups)
{
    while (backups->first_waiting < backups->written) {
        backups->uploaded[backups->first_waiting++] = true;
    }
}

static void produce_and_upload(struct backups *backups)
{
    struct upload upload = {.call = {.backups = backups, .what = "upload", .start = upload_start}};
    produce(backups);
    call_until_ok(&upload.call, backups->sim->nodes, backups->sim->node_count);
    uploaded_note(backups);
}

static bool has_manifest_since(const struct sim *sim, uint64_t since_us)
{
    struct sim_object **all = sim_store_list(sim, "manifests/");
    bool has = false;
    for (size_t i = 0; all[i] != NULL; i++) {
        has = has || all[i]->put_us >= since_us;
    }

    free((void *)all);
    return has;
}

/* Start an upload, and return when the store has its manifest, which is not committed yet. */
static void upload_until_manifest(struct backups *backups)
{
    struct sim *sim = backups->sim;

    produce(backups);
    uint64_t since_us = virtual_host_now_us(sim->vh);

    for (int32_t i = 0; i < sim->node_count; i++) {
        const struct sti_host *host = virtual_node_host(sim->nodes[i].process, "clients");
        struct upload *upload = sim_alloc(sizeof *upload); /* its process is killed */
        upload->call =
            (struct call){.task.run = call_run, .start = upload_start, .node = &sim->nodes[i]};
        host->post(host->ctx, &upload->call.task);
    }

    for (uint64_t us = 0; us < SWEPT_US; us += 1000) {
        virtual_host_run(sim->vh, 1000);
        if (has_manifest_since(sim, since_us)) {
            uploaded_note(backups);
            return;
        }
    }
}

/* ---- the standby ----------------------------------------------------------------------------- */

static void log_visited(struct sti_remote_call *args, const struct sti_remote_topic *log)
{
    struct backups *backups = ((struct call *)args->user)->backups;

    if (args->operation == STI_REMOTE_LIST) {
        if (backups->log_count == LOGS_MAX) {
            sim_fail(backups->sim, "the store has more logs than the cluster had histories");
        }
        memcpy(backups->ids[backups->log_count++], log->id, sizeof log->id);
    }
}

static void partition_visited(struct sti_remote_call *args, const struct sti_remote_partition *info)
{
    if (info->err.code != STI_OK) {
        sim_fail(((struct call *)args->user)->backups->sim, "the standby finds: %s", info->err.msg);
    }
}

static void remote_done(struct sti_remote_call *args)
{
    call_end(args->user, args->status, &args->err);
}

static int remote_start(struct call *call, void *broker)
{
    return sim_broker->remote(broker, call->args, &call->err);
}

/* Run a call whose operation and names are set. */
static void standby_call(struct backups *backups, const char *what, struct sti_remote_call *args)
{
    struct call call = {.backups = backups, .what = what, .start = remote_start, .args = args};

    args->struct_size = sizeof *args;
    args->request = &request;
    args->partition = args->replication = -1;
    args->visit_topic = log_visited;
    args->visit_partition = partition_visited;
    args->done = remote_done;
    args->user = &call;
    call_until_ok(&call, backups->standby, 1);
}

static void fetch_done(struct sti_fetch *args)
{
    struct call *call = args->user;
    struct sti_fetch_row *row = args->rows[0];
    struct sti_batch_iter iter = {0};
    struct sti_record record;

    for (uint32_t i = 0; i < row->slice_count; i++) {
        const struct sti_slice *slice = &row->slices[i];
        for (size_t at = 0; at < slice->len; at += (size_t)iter.header.total_len) {
            if (sti_batch_iter_init(&iter, slice->data + at, slice->len - at, 0, NULL) != STI_OK) {
                abort();
            }

            while (sti_batch_iter_next(&iter, &record, NULL) == STI_OK) {
                uint32_t number;
                memcpy(&number, record.value, sizeof number);
                call->backups->found[number] = true;
                row->offset = record.offset + 1;
            }
        }
    }

    sti_batch_iter_fini(&iter);
    sti_fetch_release(args);
    call_end(call, row->status, &row->err);
}

static int fetch_start(struct call *call, void *broker)
{
    struct sti_fetch *args = call->args;
    memset(args->state, 0, sizeof args->state);
    return sim_broker->fetch(broker, args, &call->err);
}

static void standby_read(struct backups *backups, const char *name)
{
    struct sti_fetch_row row = {.struct_size = sizeof row,
                                .topic = name,
                                .max_bytes = 1 << 20,
                                .leader_epoch = -1,
                                .last_epoch = -1};
    struct sti_fetch_row *rows[] = {&row};
    struct call call = {.backups = backups, .what = "a read of a copy", .start = fetch_start};

    call.args = &(struct sti_fetch){.struct_size = sizeof(struct sti_fetch),
                                    .flags = STI_FETCH_MEMORY,
                                    .request = &request,
                                    .rows = rows,
                                    .row_count = 1,
                                    .max_bytes = row.max_bytes,
                                    .min_bytes = 1,
                                    .max_wait_ms = TIMEOUT_MS,
                                    .done = fetch_done,
                                    .user = &call};

    for (int reads = 0;
         reads < RECORDS_MAX && (row.offset == 0 || row.offset != row.high_watermark); reads++) {
        call_until_ok(&call, backups->standby, 1);
    }
}

/* Verify the copies so far, and restore each log again. Together they have all uploaded records. */
static void standby_check(struct backups *backups)
{
    char name[16];

    for (uint32_t i = 0; i < backups->restored_count; i++) {
        (void)snprintf(name, sizeof name, "copy%u", i);
        standby_call(backups, "verify-remote",
                     &(struct sti_remote_call){.operation = STI_REMOTE_VERIFY, .topic = name});
    }

    backups->log_count = 0;
    memset(backups->found, 0, sizeof backups->found);
    standby_call(backups, "list-remote",
                 &(struct sti_remote_call){.operation = STI_REMOTE_LIST, .topic = topic});

    for (uint32_t i = 0; i < backups->log_count; i++) {
        struct sti_remote_call args = {
            .operation = STI_REMOTE_RESTORE, .topic = topic, .new_name = name};
        (void)snprintf(name, sizeof name, "copy%u", backups->restored_count++);
        memcpy(args.id, backups->ids[i], sizeof args.id);
        standby_call(backups, "restore-topic", &args);
        standby_read(backups, name);
    }

    for (uint32_t i = 0; i < backups->written; i++) {
        if (backups->uploaded[i] && !backups->found[i]) {
            sim_fail(backups->sim, "record %u was uploaded, but no restore finds it", i);
        }
    }
}

/* Start a standalone node in the first free place. */
static struct sim_node *standby_boot(struct sim *sim)
{
    int32_t count = sim->node_count;
    struct sim_node *node = &sim->nodes[count];

    sim->node_count = 1;
    sim_node_init(sim, node, count + 1);
    sim_node_boot(node);
    sim->node_count = count;
    return node;
}

/* ---- the scenario ---------------------------------------------------------------------------- */

/* Stop the cluster, perhaps during an upload. Start it again, perhaps from any backup so far. */
static void disaster(struct backups *backups, int round)
{
    struct sim *sim = backups->sim;
    bool interrupts = sim_chance(sim, 2), goes_back = !interrupts || sim_chance(sim, 2);
    const struct sim_node *copies = backups->copies[sim_random(sim, (uint64_t)round + 1)];

    if (interrupts) {
        upload_until_manifest(backups);
    }

    for (int32_t i = 0; i < sim->node_count; i++) {
        sim_node_kill(&sim->nodes[i], false);
    }

    standby_check(backups);
    for (int32_t i = 0; i < sim->node_count; i++) {
        if (goes_back) { /* a backup can be used again */
            const struct sim_node copy = sim_node_copy(&copies[i]);
            sim->nodes[i].data_dir = copy.data_dir;
            sim->nodes[i].disk = copy.disk;
        }
        sim_node_boot(&sim->nodes[i]);
    }

    backups->first_waiting = backups->written;
}

int64_t sim_backups_run(struct sim *sim)
{
    struct backups *backups = sim_alloc(sizeof *backups);

    backups->sim = sim;
    backups->standby = standby_boot(sim);
    topic_create(backups);

    for (int round = 0; round < ROUNDS; round++) {
        if (sim_chance(sim, 2)) {
            produce(backups);
        }

        for (int32_t i = 0; i < sim->node_count; i++) {
            backups->copies[round][i] = sim_node_copy(&sim->nodes[i]);
            backups->copies[round][i].process = NULL;
        }

        for (uint64_t age = sim_random(sim, AGE_MAX + 1); age > 0; age--) {
            produce_and_upload(backups);
        }

        virtual_host_run(sim->vh, sim_chance(sim, 2) ? SWEPT_US : 0);
        disaster(backups, round);
        sim_store_disturb(sim, sim_chance(sim, 3));
        produce_and_upload(backups);
        sim_store_disturb(sim, false);
        virtual_host_run(sim->vh, SWEPT_US);
    }

    standby_check(backups);
    return backups->written;
}
