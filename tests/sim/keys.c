/* keys.c -- a compacted topic with one partition, for scenarios in which keys are deleted.
 *
 * The functions run the simulation until their call has succeeded.
 */
#include <stdcountof.h>
#include <stdlib.h>

#include "sim.h"
#include "streamit/engine.h"
#include "streamit/minmax.h"
#include "streamit/record_batch.h"

enum { VALUE_BYTES = 400, TIMEOUT_MS = 1500, STEP_US = 10000, ATTEMPTS_MAX = 300 };

static const char topic[] = "keys";

static const struct sti_request request = {.struct_size = sizeof request,
                                           .principal = "User:anonymous",
                                           .client_id = "sim",
                                           .peer = "sim",
                                           .listener = "sim",
                                           .trace_id = ""};

struct call {
    struct sti_task task; /* must be first */
    struct sim_node *node;
    bool done;
    int status;
    struct sti_err err;
    struct sti_topic_change create;
    struct sti_produce produce;
};

static void call_end(struct call *call, int status)
{
    call->status = status;
    call->done = true;
}

/* Run a call on one node after the other until it succeeds. All nodes must be running. */
static void call_until_ok(struct sim *sim, struct call *call)
{
    for (int attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
        call->node = &sim->nodes[attempt % sim->node_count];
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
        virtual_host_run(sim->vh, (uint64_t)attempt * 1000u);
    }

    sim_fail(sim, "all nodes refuse a call: %s", sti_status_name(call->status));
}

static void create_done(struct sti_topic_change *args)
{
    call_end(args->user, args->status);
}

static void create_run(struct sti_task *task)
{
    struct call *call = (struct call *)(void *)task;
    int rc = sim_broker->create_topic(call->node->broker, &call->create, &call->err);
    if (rc != STI_OK) {
        call_end(call, rc);
    }
}

void sim_topic_create_partitioned(struct sim *sim, const char *name, int32_t partitions,
                                  const struct sti_config_entry *const *config, uint32_t count)
{
    struct call call = {.task.run = create_run};

    call.create = (struct sti_topic_change){.struct_size = sizeof call.create,
                                            .partitions = partitions,
                                            .replication = sim->replication,
                                            .request = &request,
                                            .name = name,
                                            .config = config,
                                            .config_count = count,
                                            .timeout_ms = TIMEOUT_MS,
                                            .done = create_done,
                                            .user = &call};
    call_until_ok(sim, &call);
}

void sim_topic_create(struct sim *sim, const char *name,
                      const struct sti_config_entry *const *config, uint32_t count)
{
    sim_topic_create_partitioned(sim, name, 1, config, count);
}

void sim_keys_create(struct sim *sim)
{
    static const struct sti_config_entry entries[] = {
        {.key = "cleanup.policy", .value = "compact"},
        {.key = "segment.bytes", .value = "16k"},
        {.key = "delete.retention.ms", .value = "0"},
        {.key = "min.cleanable.dirty.ratio", .value = "0.01"}};
    const struct sti_config_entry *config[] = {&entries[0], &entries[1], &entries[2], &entries[3]};
    sim_topic_create(sim, topic, config, countof(entries));
}

static void produce_done(struct sti_produce *args)
{
    call_end(args->user, args->rows[0]->status);
}

static void produce_run(struct sti_task *task)
{
    struct call *call = (struct call *)(void *)task;
    int rc = sim_broker->produce(call->node->broker, &call->produce, &call->err);
    if (rc != STI_OK) {
        call_end(call, rc);
    }
}

/* Write one batch to the first partition of any topic. @return its base offset */
static int64_t write_keys(struct sim *sim, const char *name, int32_t acks, uint32_t keys,
                          bool tombstones)
{
    static const uint8_t value[VALUE_BYTES];
    struct sti_batch_builder *builder;
    const uint8_t *data;
    size_t len;

    if (sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL) != STI_OK) {
        abort();
    }

    for (; keys != 0; keys &= keys - 1) {
        uint8_t key = (uint8_t)__builtin_ctz(keys);
        if (sti_batch_builder_append(builder, MAX(sti_now_ms(sim->host) - sim->timestamp_lag_ms, 0),
                                     &key, 1, tombstones ? NULL : value,
                                     tombstones ? 0 : sizeof value, NULL, 0, NULL) != STI_OK) {
            abort();
        }
    }

    if (sti_batch_builder_finish(builder, &data, &len, NULL) != STI_OK) {
        abort();
    }

    struct sti_slice slice = sti_slice_borrow(data, len);
    struct sti_produce_row row = {
        .struct_size = sizeof row, .topic = name, .slices = &slice, .slice_count = 1};
    struct sti_produce_row *rows[] = {&row};
    struct call call = {.task.run = produce_run};
    call.produce = (struct sti_produce){.struct_size = sizeof call.produce,
                                        .acks = acks,
                                        .timeout_ms = TIMEOUT_MS,
                                        .row_count = 1,
                                        .request = &request,
                                        .rows = rows,
                                        .done = produce_done,
                                        .user = &call};
    call_until_ok(sim, &call);
    sti_batch_builder_free(builder);
    return row.base_offset;
}

int64_t sim_keys_write(struct sim *sim, uint32_t keys, bool tombstones)
{
    return write_keys(sim, topic, STI_ACKS_QUORUM, keys, tombstones);
}

int64_t sim_topic_fill(struct sim *sim, const char *name, int32_t acks, uint32_t batches)
{
    int64_t offset = -1;
    for (uint32_t i = 0; i < batches; i++) {
        offset = write_keys(sim, name, acks, UINT32_MAX, false);
    }
    return offset;
}

struct sim_keys sim_keys_stored(const struct sim_node *node)
{
    struct sim_keys stored = {0};
    struct sti_storage_state state = {.struct_size = sizeof state};
    struct sti_batch_iter iter = {0};

    struct sti_storage_partition *part = sim_disk_find_topic(node->disk, topic, 0);
    if (part != NULL) {
        sim_disk_storage->state(part, &state);
    }

    for (stored.end = state.log_start; stored.end < state.written_end;) {
        struct sti_slice slice;
        struct sti_record record;
        struct sti_err err;
        struct sti_storage_read read = {.struct_size = sizeof read,
                                        .flags = STI_READ_MEMORY,
                                        .offset = stored.end,
                                        .end_offset = state.written_end,
                                        .max_bytes = 1,
                                        .slices = &slice,
                                        .slice_max = 1};

        if (sti_storage_read_wait(sim_disk_storage->read, part, &read, &err) != STI_OK ||
            sti_batch_iter_init(&iter, slice.data, slice.len, 0, &err) != STI_OK) {
            abort();
        }

        while (sti_batch_iter_next(&iter, &record, &err) == STI_OK) {
            uint32_t key = 1u << record.key[0];
            stored.mentioned |= key;
            stored.live = record.value != NULL ? stored.live | key : stored.live & ~key;
        }

        stored.end = read.next_offset;
        sti_slice_release(&slice);
    }

    sti_batch_iter_fini(&iter);
    return stored;
}
