/* history.c -- records what the clients observe, and checks it.
 *
 * An offset that was acknowledged or read must keep its record forever. All clients therefore share
 * one table, and any conflicting observation is a failure. At the end, the logs of all replicas are
 * compared with this table and, byte by byte, with each other. Every record that a producer has
 * sent must be in the log exactly once, and in order.
 */
#include <stdlib.h>
#include <string.h>

#include "sim.h"
#include "streamit/record_batch.h"

enum { EPOCHS_MAX = 4096, READ_BYTES = 1 << 20 };

struct trusted_addresses {
    uint64_t *values; /* indexed by offset; 0: not observed */
    int64_t room, end;
    struct {
        int32_t epoch, node_id;
    } leaders[EPOCHS_MAX];
    uint32_t leader_count;
};

struct sim_history {
    struct trusted_addresses partitions[SIM_PARTITIONS_MAX];
};

void sim_history_init(struct sim *sim)
{
    sim->history = sim_alloc(sizeof *sim->history);
}

void sim_history_record(struct sim *sim, int32_t partition, int64_t offset, uint64_t value,
                        const char *source)
{
    struct trusted_addresses *known = &sim->history->partitions[partition];
    if (offset < 0) {
        sim_fail(sim, "partition %d: a record has no offset by %s", (int)partition, source);
    }

    while (offset >= known->room) {
        int64_t room = known->room == 0 ? 1024 : 2 * known->room;
        known->values = realloc(known->values, (size_t)room * sizeof *known->values);
        if (known->values == NULL) {
            abort();
        }

        memset(known->values + known->room, 0,
               (size_t)(room - known->room) * sizeof *known->values);
        known->room = room;
    }

    if (known->values[offset] != 0 && known->values[offset] != value) {
        sim_fail(sim, "offset %lld of partition %d was %llx, and is %llx by %s", (long long)offset,
                 (int)partition, (unsigned long long)known->values[offset],
                 (unsigned long long)value, source);
    }

    known->values[offset] = value;
    known->end = offset >= known->end ? offset + 1 : known->end;
}

void sim_history_leader(struct sim *sim, int32_t partition, int32_t epoch, int32_t node_id)
{
    struct trusted_addresses *known = &sim->history->partitions[partition];
    uint32_t i = 0;
    while (i < known->leader_count && known->leaders[i].epoch != epoch) {
        i++;
    }

    if (i < known->leader_count) {
        if (known->leaders[i].node_id != node_id) {
            sim_fail(sim, "nodes %d and %d both lead partition %d in epoch %d",
                     (int)known->leaders[i].node_id, (int)node_id, (int)partition, (int)epoch);
        }
    } else if (i < EPOCHS_MAX) {
        known->leaders[i].epoch = epoch;
        known->leaders[i].node_id = node_id;
        known->leader_count++;
    }
}

int64_t sim_history_end(const struct sim *sim, int32_t partition)
{
    return sim->history->partitions[partition].end;
}

/* ---- at the end ---------------------------------------------------------------------------- */

struct copy {
    uint8_t *bytes;
    size_t len;
};

static void read_done(struct sti_storage_read *op, int status, const struct sti_err *err)
{
    (void)op;
    (void)status;
    (void)err;
}

/* The highest log start of a partition. A deletion that failed may have reached some replicas. */
static int64_t common_start(const struct sim *sim, int32_t partition)
{
    int64_t start = 0;
    for (int32_t i = 0; i < sim->node_count; i++) {
        struct sti_storage_partition *part = sim_disk_find(sim->nodes[i].disk, partition);
        struct sti_storage_state state = {.struct_size = sizeof state};
        if (part != NULL) {
            sim_disk_storage->state(part, &state);
        }
        start = state.log_start > start ? state.log_start : start;
    }
    return start;
}

static void copy_log(struct sim *sim, const struct sim_node *node, int32_t partition,
                     struct copy *out)
{
    struct sti_storage_partition *part = sim_disk_find(node->disk, partition);
    struct sti_storage_state state = {.struct_size = sizeof state};
    struct sti_slice slice = {0};

    sim_disk_storage->state(part, &state);
    struct sti_storage_read op = {.struct_size = sizeof op,
                                  .flags = STI_READ_MEMORY,
                                  .offset = common_start(sim, partition),
                                  .end_offset = state.written_end,
                                  .max_bytes = READ_BYTES,
                                  .slices = &slice,
                                  .slice_max = 1,
                                  .done = read_done};
    while (op.offset < state.written_end) {
        if (sim_disk_storage->read(part, &op) != STI_OK || op.slice_count != 1 ||
            slice.data == NULL) {
            sim_fail(sim, "node %d: partition %d cannot be read at %lld", (int)node->id,
                     (int)partition, (long long)op.offset);
        }

        out->bytes = realloc(out->bytes, out->len + (size_t)slice.len);
        if (out->bytes == NULL) {
            abort();
        }

        memcpy(out->bytes + out->len, slice.data, (size_t)slice.len);
        out->len += (size_t)slice.len;
        op.offset = op.next_offset;
        sti_slice_release(&slice);
    }
}

/* Check one record of the final log. `next` holds the next expected number of each producer. */
static void check_record(struct sim *sim, int32_t partition, int64_t offset, uint64_t value,
                         uint32_t *next, uint32_t producers)
{
    sim_history_record(sim, partition, offset, value, "the log");
    uint32_t producer = (uint32_t)(value >> 32) - 1, number = (uint32_t)value;
    if (producer >= producers || number != next[producer]) {
        sim_fail(sim, "partition %d has record %u of producer %u at %lld, where %u has to follow",
                 (int)partition, number, producer, (long long)offset,
                 producer < producers ? next[producer] : 0);
    }
    next[producer]++;
}

static void check_log(struct sim *sim, int32_t partition, const struct copy *log, uint32_t *next,
                      uint32_t producers)
{
    struct sti_batch_iter iter = {0};
    struct sti_record record;
    struct sti_err err;
    struct sti_batch_header first = {.base_offset = 0};
    int64_t end = 0;

    if (sim->deletions || sim->tiered) { /* the history has the deleted and the remote records */
        first.base_offset = common_start(sim, partition);
        (void)sti_batch_header_decode(log->bytes, log->len, &first, &err);
    }

    for (; end < first.base_offset; end++) {
        check_record(sim, partition, end, sim->history->partitions[partition].values[end], next,
                     producers);
    }

    for (size_t at = 0; at < log->len; at += (size_t)iter.header.total_len) {
        if (sti_batch_iter_init(&iter, log->bytes + at, log->len - at, STI_BATCH_INFLATED_MAX,
                                &err) != STI_OK ||
            iter.header.base_offset != end) {
            sim_fail(sim, "partition %d is broken at %lld", (int)partition, (long long)end);
        }

        while (sti_batch_iter_next(&iter, &record, &err) == STI_OK) {
            uint64_t value;
            memcpy(&value, record.value, sizeof value);
            check_record(sim, partition, record.offset, value, next, producers);
        }
        end = sti_batch_last_offset(&iter.header) + 1;
    }

    sti_batch_iter_fini(&iter);
    if (end < sim_history_end(sim, partition)) {
        sim_fail(sim, "partition %d ends at %lld, and clients were told of records up to %lld",
                 (int)partition, (long long)end, (long long)sim_history_end(sim, partition));
    }
}

/* Two replicas of a partition must be the same, byte by byte. */
static void compare(struct sim *sim, int32_t partition, const struct sim_node *a,
                    const struct copy *of_a, const struct sim_node *b, const struct copy *of_b)
{
    size_t at = 0;
    while (at < of_a->len && at < of_b->len) {
        struct sti_batch_header ha = {0}, hb = {0};
        struct sti_err err;

        if (sti_batch_header_decode(of_a->bytes + at, of_a->len - at, &ha, &err) != STI_OK ||
            sti_batch_header_decode(of_b->bytes + at, of_b->len - at, &hb, &err) != STI_OK ||
            ha.total_len != hb.total_len ||
            memcmp(of_a->bytes + at, of_b->bytes + at, (size_t)ha.total_len) != 0) {
            sim_fail(sim,
                     "nodes %d and %d differ in partition %d: offsets %lld and %lld, epochs %d and "
                     "%d, producers %lld and %lld, sequences %d and %d",
                     (int)a->id, (int)b->id, (int)partition, (long long)ha.base_offset,
                     (long long)hb.base_offset, ha.leader_epoch, hb.leader_epoch,
                     (long long)ha.producer_id, (long long)hb.producer_id, ha.base_sequence,
                     hb.base_sequence);
        }
        at += (size_t)ha.total_len;
    }

    if (of_a->len != of_b->len) {
        sim_fail(sim, "nodes %d and %d have %zu and %zu bytes of partition %d", (int)a->id,
                 (int)b->id, of_a->len, of_b->len, (int)partition);
    }
}

void sim_history_check(struct sim *sim, const uint32_t *counts, uint32_t producers)
{
    uint32_t *next = sim_alloc(producers * sizeof *next);

    for (int32_t p = 0; p < sim->partition_count; p++) {
        struct copy first = {0};
        const struct sim_node *holder = NULL;
        for (int32_t i = 0; i < sim->node_count; i++) {
            struct copy copy = {0};
            if (sim_disk_find(sim->nodes[i].disk, p) == NULL) {
                continue;
            }

            copy_log(sim, &sim->nodes[i], p, &copy);
            if (holder == NULL) {
                holder = &sim->nodes[i];
                first = copy;
                continue;
            }

            compare(sim, p, holder, &first, &sim->nodes[i], &copy);
            free(copy.bytes);
        }

        check_log(sim, p, &first, next, producers);
        free(first.bytes);
    }

    for (uint32_t i = 0; i < producers; i++) {
        if (next[i] != counts[i]) {
            sim_fail(sim, "producer %u has sent %u records, and %u are there", i, counts[i],
                     next[i]);
        }
    }

    free(next);
}

/* Equal end offsets alone do not prove that the logs are equal. */
bool sim_history_settled(const struct sim *sim, bool tell)
{
    bool settled = true;
    for (int32_t p = 0; p < sim->partition_count; p++) {
        int32_t replicas = 0;
        int64_t end = -1;
        for (int32_t i = 0; i < sim->node_count; i++) {
            struct sti_storage_partition *part = sim_disk_find(sim->nodes[i].disk, p);
            struct sti_storage_state state = {.struct_size = sizeof state};

            if (part == NULL) {
                continue;
            }

            sim_disk_storage->state(part, &state);
            settled = settled && (end < 0 || state.written_end == end) &&
                      sim_node_isr(&sim->nodes[i], p) == (uint32_t)sim->replication;
            end = state.written_end;
            replicas++;

            if (tell) {
                sim_note(sim, "node %d has partition %d up to %lld, epoch %d, and knows %u in sync",
                         (int)sim->nodes[i].id, (int)p, (long long)end, (int)state.last_epoch,
                         sim_node_isr(&sim->nodes[i], p));
            }
        }
        settled = settled && replicas == sim->replication;
    }

    return settled;
}
