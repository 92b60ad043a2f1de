/* replicas.c -- checks each replica after the last fault.
 *
 * The outcome of a batch is that of the next marker of its producer. This file finds it in the log,
 * without the code of the broker. The state of the replica and the history must agree with it.
 */
#include <stdio.h>
#include <stdlib.h>

#include "broker/groups/groups.h"
#include "broker/partition/partition.h"
#include "broker/partition/producers/producers.h"
#include "streamit/engine.h"
#include "txn.h"

struct batch {
    struct sti_batch_header header;
    struct sti_slice slice;
};

struct replica {
    struct sim *sim;
    enum simtxn_log log;
    char name[64];
    struct sti_storage_partition *store;
    struct sti_storage_state state;
    struct batch *batches;
    size_t count;
};

struct broker_partition *simtxn_partition_of(const struct sim_node *node,
                                             struct simtxn_partition of)
{
    struct broker_partition *part = NULL;
    struct sti_err err;

    return node->broker != NULL && broker_lookup(node->broker, of.topic, broker_any_topic_id,
                                                 of.index, &part, &err) == STI_OK
               ? part
               : NULL;
}

static int64_t end_of(const struct sim_node *node, struct simtxn_partition of)
{
    struct sti_storage_partition *store = sim_disk_find_topic(node->disk, of.topic, of.index);
    struct sti_storage_state state = {.struct_size = sizeof state};

    if (store != NULL) {
        sim_disk_storage->state(store, &state);
    }
    return state.written_end;
}

int64_t simtxn_replicas_end(const struct sim *sim, enum simtxn_log log)
{
    const struct simtxn_partition of = simtxn_partitions[log];
    return end_of(sim_last_replica(sim, of.topic, of.index), of);
}

static bool is_settled(const struct sim *sim, struct simtxn_partition of, bool tell)
{
    bool settled = true;
    for (int32_t i = 0; i < sim->node_count; i++) {
        if (!sim_node_is_replica(&sim->nodes[i], of.topic, of.index)) {
            continue;
        }

        struct broker_partition *part = simtxn_partition_of(&sim->nodes[i], of);
        int64_t end = end_of(&sim->nodes[i], of), stable = -1;
        struct broker_partition_snapshot snapshot = {.leads = true};
        uint32_t open = 0;
        if (part != NULL) {
            snapshot = broker_partition_snapshot(part);
            stable = broker_stable_offset_load(part);
            open = part->transactions.index.open.count;
            broker_partition_unref(part);
        }
        /* A follower may get the last high watermark only with the next record. */
        settled = settled && (snapshot.leads ? stable == end : stable >= 0 && open == 0) &&
                  end == end_of(sim_last_replica(sim, of.topic, of.index), of);
        if (tell) {
            sim_note(sim,
                     "node %d has %s-%d up to %lld, stable up to %lld; node %d leads, %u in sync",
                     (int)i + 1, of.topic, (int)of.index, (long long)end, (long long)stable,
                     (int)snapshot.leader, snapshot.isr_count);
        }
    }

    return settled;
}

bool simtxn_replicas_settled(const struct sim *sim, bool tell)
{
    bool settled = true;
    for (enum simtxn_log log = 0; log < SIMTXN_LOGS; log++) {
        settled = is_settled(sim, simtxn_partitions[log], tell) && settled;
    }

    for (int32_t p = 0; p < SIM_OFFSETS_PARTITIONS; p++) {
        settled =
            is_settled(sim, (struct simtxn_partition){BROKER_OFFSETS_TOPIC, p}, tell) && settled;
    }

    for (int32_t p = 0; p < PRODUCER_ID_COORDINATORS; p++) {
        settled = is_settled(sim, (struct simtxn_partition){CATALOG_TRANSACTIONS_TOPIC, p}, tell) &&
                  settled;
    }
    return settled;
}

/* ---- the log of one replica ------------------------------------------------------------------ */

static void read_batches(struct replica *r)
{
    r->batches =
        sim_alloc((size_t)(r->state.written_end - r->state.log_start) * sizeof *r->batches);

    for (int64_t offset = r->state.log_start; offset < r->state.written_end;) {
        struct batch *batch = &r->batches[r->count++];
        struct sti_err err;
        struct sti_storage_read read = {.struct_size = sizeof read,
                                        .flags = STI_READ_MEMORY,
                                        .offset = offset,
                                        .end_offset = r->state.written_end,
                                        .max_bytes = 1,
                                        .slices = &batch->slice,
                                        .slice_max = 1};

        if (sti_storage_read_wait(sim_disk_storage->read, r->store, &read, &err) != STI_OK ||
            sti_batch_header_decode(batch->slice.data, batch->slice.len, &batch->header, &err) !=
                STI_OK) {
            sim_fail(r->sim, "%s cannot be read at %lld", r->name, (long long)offset);
        }
        offset = read.next_offset;
    }
}

static bool is_marker_of(const struct batch *batch, const struct sti_batch_header *header)
{
    return (batch->header.attributes & STI_BATCH_CONTROL) != 0 &&
           batch->header.producer_id == header->producer_id;
}

/* True if the log commits this batch of a transaction. */
static bool is_committed(const struct replica *r, size_t index)
{
    const struct sti_batch_header *header = &r->batches[index].header;
    size_t before = index, after = index;
    while (before > 0 && !is_marker_of(&r->batches[before], header)) {
        before--;
    }

    if (!r->sim->loses && is_marker_of(&r->batches[before], header) &&
        r->batches[before].header.producer_epoch > header->producer_epoch) {
        sim_fail(r->sim, "%s has a batch at %lld, after the marker that has ended its epoch",
                 r->name, (long long)header->base_offset);
    }

    while (after < r->count && !is_marker_of(&r->batches[after], header)) {
        after++;
    }

    if (after == r->count) {
        sim_fail(r->sim, "%s has no marker for offset %lld", r->name,
                 (long long)header->base_offset);
    }
    return r->batches[after].header.base_sequence == 1;
}

/* @param aborted  what the state of the replica has for the whole log */
static void check_batches(struct replica *r, const struct buffer *aborted)
{
    struct simtxn_range range = {.from = r->state.log_start, .to = r->state.written_end};
    for (size_t i = 0; i < r->count; i++) {
        const struct batch *batch = &r->batches[i];
        if ((batch->header.attributes & STI_BATCH_CONTROL) != 0 ||
            batch->header.record_count == 0) {
            continue;
        }

        bool committed =
            (batch->header.attributes & STI_BATCH_TRANSACTIONAL) == 0 || is_committed(r, i);
        if (committed != sti_batch_is_visible(&batch->header, (const void *)aborted->data,
                                              aborted->len / sizeof(struct sti_aborted))) {
            sim_fail(r->sim, "%s has %s offset %lld, and its state differs", r->name,
                     committed ? "committed" : "aborted", (long long)batch->header.base_offset);
        }
        if (committed) {
            simtxn_range_add(r->sim, &range, batch->slice.data, batch->slice.len);
        }
    }

    simtxn_history_read(r->sim, r->log, &range, r->name);
    free(range.records);
}

/* @return false if compaction or retention has changed the log while it was read, so that nothing
 *         was checked */
static bool check_replica(struct sim *sim, const struct sim_node *node, enum simtxn_log log)
{
    const struct simtxn_partition of = simtxn_partitions[log];
    if (!sim_node_is_replica(node, of.topic, of.index)) {
        return true;
    }

    struct replica r = {.sim = sim,
                        .log = log,
                        .store = sim_disk_find_topic(node->disk, of.topic, of.index),
                        .state.struct_size = sizeof r.state};
    struct broker_partition *part = simtxn_partition_of(node, of);
    struct buffer aborted = {0};
    uint64_t version = atomic_load(&part->transactions.version);
    (void)snprintf(r.name, sizeof r.name, "the log of node %d for %s-%d", (int)node->id, of.topic,
                   (int)of.index);
    sim_disk_storage->state(r.store, &r.state);
    read_batches(&r);

    int rc = broker_aborted_find(part, part->log, r.state.log_start, r.state.written_end, &aborted);
    struct sti_storage_state now = {.struct_size = sizeof now};
    sim_disk_storage->state(r.store, &now);
    bool unchanged =
        version == atomic_load(&part->transactions.version) && now.log_start == r.state.log_start;
    broker_partition_unref(part);

    if (unchanged && rc != STI_OK) {
        sim_fail(sim, "%s has no state of its transactions", r.name);
    }
    if (unchanged) {
        check_batches(&r, &aborted);
    }

    for (size_t i = 0; i < r.count; i++) {
        sti_slice_release(&r.batches[i].slice);
    }

    free(r.batches);
    free(aborted.data);
    return unchanged;
}

void simtxn_replicas_check(struct sim *sim)
{
    for (enum simtxn_log log = 0; log < SIMTXN_LOGS; log++) {
        bool has_dead_letters = sim->queues != NULL && log >= SIMTXN_COPIES && log < SIMTXN_LATEST;
        for (int32_t i = 0; i < sim->node_count && !has_dead_letters; i++) {
            while (!check_replica(sim, &sim->nodes[i], log)) {
            }
        }
    }
}
