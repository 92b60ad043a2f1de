/* mirrors.c -- two mirrors copy the same source into one partition, as streamit-mirror does.
 *
 * The source is a function: it begins above 2^32, lacks a third of its offsets, and each record has
 * its offset as value. The mirrors cut their batches differently. They do not wait for responses,
 * so late attempts are common. Each continues at the highest log end that a response has named.
 */
#include <stdlib.h>

#include "sim.h"
#include "streamit/engine.h"
#include "streamit/minmax.h"
#include "streamit/record_batch.h"

#define SOURCE_START ((INT64_C(1) << 32) + 5)

enum {
    MIRRORS = 2,
    OFFSETS_MAX = 6,
    PAUSE_US_MAX = 60000,
    WAY_US_MAX = 20000,
    TIMEOUT_MS = 1500,
    WAIT_S = 30
};

static struct mirror {
    struct sti_timer timer;
    struct sim *sim;
    int32_t target; /* array index of the presumed leader; -1: none */
    int64_t end;
} mirrors[MIRRORS];

static int64_t source_end = INT64_MAX;

struct call {
    struct sti_timer go;
    struct mirror *mirror;
    struct sim_node *node;
    struct sti_batch_builder *builder;
    int64_t end;
    struct sti_slice slice;
    struct sti_produce_row row, *rows[1];
    struct sti_produce args;
};

/* Return the offset of the source's first record from `offset` on. */
static int64_t source_next(int64_t offset)
{
    offset = MAX(offset, SOURCE_START);
    return offset % 9 < 3 ? offset - offset % 9 + 3 : offset;
}

static void call_free(struct call *call)
{
    sti_batch_builder_free(call->builder);
    free(call);
}

static void call_done(struct sti_produce *args)
{
    struct call *call = args->user;
    struct mirror *mirror = call->mirror;
    const struct sti_produce_row *row = &call->row;
    if (row->status == STI_E_INVALID_ARGUMENT ||
        (row->status == STI_OK && row->base_offset != row->expected_offset)) {
        sim_fail(mirror->sim, "the copy of offset %lld has got offset %lld %s",
                 (long long)row->expected_offset, (long long)row->base_offset, row->err.msg);
    }

    int64_t end = row->status == STI_OK ? call->end : row->log_end;
    mirror->end = MAX(mirror->end, end);
    mirror->target = end >= 0 ? call->node->id - 1 : -1;
    call_free(call);
}

static void call_run(struct sti_task *task)
{
    struct call *call = STI_CONTAINER_OF(task, struct call, go.task);
    if (call->node->broker == NULL ||
        sim_broker->produce(call->node->broker, &call->args, NULL) != STI_OK) {
        call_free(call);
    }
}

static void batch_make(struct call *call, int64_t from)
{
    const uint8_t *data;
    size_t len;

    if (sti_batch_builder_new(&call->builder, STI_CODEC_NONE, 0, NULL) != STI_OK) {
        abort();
    }

    sti_batch_builder_rewrite(
        call->builder,
        &(struct sti_batch_header){.last_offset_delta = (int32_t)(call->end - 1 - from),
                                   .max_timestamp = -1,
                                   .producer_id = -1,
                                   .total_len = STI_BATCH_HEADER_LEN});

    for (int64_t at = source_next(from); at < call->end; at = source_next(at + 1)) {
        const struct sti_record record = {.offset = at - from,
                                          .timestamp = sti_now_ms(call->mirror->sim->host),
                                          .value = (const uint8_t *)&at,
                                          .value_len = sizeof at};
        if (sti_batch_builder_keep(call->builder, &record, NULL) != STI_OK) {
            abort();
        }
    }

    if (sti_batch_builder_finish(call->builder, &data, &len, NULL) != STI_OK) {
        abort();
    }
    call->slice = sti_slice_borrow(data, len);
}

static void arm(const struct sti_host *host, struct sti_timer *timer, uint64_t us)
{
    host->timer_arm(host->ctx, timer, sti_now_us(host) + us);
}

static void mirror_step(struct sti_task *task)
{
    struct mirror *mirror = STI_CONTAINER_OF(task, struct mirror, timer.task);
    struct sim *sim = mirror->sim;

    if (mirror->end >= source_end) {
        return;
    }

    arm(sim->host, &mirror->timer, 1 + sim_random(sim, PAUSE_US_MAX));
    struct sim_node *node =
        &sim->nodes[mirror->target >= 0 ? (uint64_t)mirror->target
                                        : sim_random(sim, (uint64_t)sim->node_count)];
    mirror->target = -1;

    if (node->process == NULL) {
        return;
    }

    int64_t end = MAX(mirror->end, SOURCE_START) + 1 + (int64_t)sim_random(sim, OFFSETS_MAX);
    struct call *call = sim_alloc(sizeof *call);
    *call = (struct call){.go.task.run = call_run,
                          .mirror = mirror,
                          .node = node,
                          .end = MIN(MIN(end, source_end), mirror->end + INT32_MAX),
                          .rows = {&call->row}};
    batch_make(call, mirror->end);
    call->row =
        (struct sti_produce_row){.struct_size = sizeof call->row,
                                 .topic = SIM_COPIES,
                                 .slices = &call->slice,
                                 .slice_count = 1,
                                 .flags = STI_PRODUCE_CONDITIONAL | STI_PRODUCE_KEEP_OFFSETS,
                                 .expected_offset = mirror->end};
    call->args = (struct sti_produce){.struct_size = sizeof call->args,
                                      .acks = STI_ACKS_QUORUM,
                                      .timeout_ms = TIMEOUT_MS,
                                      .row_count = 1,
                                      .rows = call->rows,
                                      .done = call_done,
                                      .user = call};
    arm(virtual_node_host(node->process, "clients"), &call->go, sim_random(sim, WAY_US_MAX));
}

void sim_mirrors_start(struct sim *sim)
{
    static const char *const policies[] = {"onroll", "interval", "commit"};
    const struct sti_config_entry mode = {.key = "append.mode", .value = "mirror"};
    const struct sti_config_entry flush = {.key = "flush.policy",
                                           .value = policies[sim->flush_policy]};

    sim_topic_create(sim, SIM_COPIES, (const struct sti_config_entry *[]){&mode, &flush},
                     sim->defaults ? 1 : 2);
    for (int i = 0; i < MIRRORS; i++) {
        mirrors[i] = (struct mirror){.timer.task.run = mirror_step, .sim = sim};
        arm(sim->host, &mirrors[i].timer, 1);
    }
}

static void replica_check(const struct sim *sim, const struct sim_node *node)
{
    struct sti_storage_partition *part = sim_disk_find_topic(node->disk, SIM_COPIES, 0);
    struct sti_batch_iter iter = {0};
    int64_t next = source_next(0);

    for (int64_t offset = 0; offset < source_end;) {
        struct sti_slice slice;
        struct sti_record record;
        struct sti_err err;
        struct sti_storage_read read = {.struct_size = sizeof read,
                                        .flags = STI_READ_MEMORY,
                                        .offset = offset,
                                        .end_offset = source_end,
                                        .max_bytes = 1,
                                        .slices = &slice,
                                        .slice_max = 1};

        if (sti_storage_read_wait(sim_disk_storage->read, part, &read, &err) != STI_OK ||
            read.slice_count == 0 ||
            sti_batch_iter_init(&iter, slice.data, slice.len, 0, &err) != STI_OK) {
            sim_fail(sim, "node %d cannot read the copy at %lld", (int)node->id, (long long)offset);
        }

        for (; sti_batch_iter_next(&iter, &record, &err) == STI_OK; next = source_next(next + 1)) {
            if (record.offset != next || memcmp(record.value, &next, sizeof next) != 0) {
                sim_fail(sim, "the copy on node %d differs at %lld", (int)node->id,
                         (long long)next);
            }
        }

        offset = read.next_offset;
        sti_slice_release(&slice);
    }

    sti_batch_iter_fini(&iter);
    if (next < source_end) {
        sim_fail(sim, "the copy on node %d lacks offset %lld", (int)node->id, (long long)next);
    }
}

static bool is_copied(const struct sim *sim)
{
    bool copied = mirrors[0].end == source_end && mirrors[1].end == source_end;
    for (int32_t i = 0; copied && i < sim->node_count; i++) {
        struct sti_storage_partition *part = sim_disk_find_topic(sim->nodes[i].disk, SIM_COPIES, 0);
        struct sti_storage_state state = {.struct_size = sizeof state};
        if (part != NULL) {
            sim_disk_storage->state(part, &state);
        }
        copied = state.written_end == source_end;
    }
    return copied;
}

void sim_mirrors_check(struct sim *sim)
{
    source_end = MAX(MAX(mirrors[0].end, mirrors[1].end), SOURCE_START) + 2 * (int64_t)OFFSETS_MAX;
    for (int i = 0; !is_copied(sim); i++) {
        if (i == WAIT_S * 10) {
            sim_fail(sim, "the mirrors stay at %lld and %lld", (long long)mirrors[0].end,
                     (long long)mirrors[1].end);
        }
        virtual_host_run(sim->vh, 100000);
    }

    for (int32_t i = 0; i < sim->node_count; i++) {
        replica_check(sim, &sim->nodes[i]);
    }
}
