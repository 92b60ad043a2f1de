/* replicas.c -- the cases with three nodes, for plugins with STI_REPLICATION_MANY.
 *
 * A plugin may remove a replica from the ISR at any time, for example on a busy machine. So a case
 * that needs a certain ISR lets the controller refuse all changes.
 */
#include "replication_suite.h"

#include <inttypes.h>
#include <stdcountof.h>
#include <unistd.h>

#include "lib/base/cursor.h"
#include "streamit/minmax.h"
#include "streamit/peer_sim.h"

enum {
    SMALL = 100,
    LARGE = 5 << 20,
    BATCH_OVERHEAD = 100, /* at least the bytes of a batch without its value */
    QUIET_US = 30000,     /* time for a plugin to do something wrong */
    FIXED = STI_E_PRECONDITION,
    RANDOM_PARTITIONS = 3,
    RANDOM_STEPS = 400,
    LOST_PER_MILLION = 2000
};

static bool is_in_sync(const struct replication_replica *r)
{
    return (r->part->state.isr & REPLICATION_BIT(r->node)) != 0;
}

/* Start the nodes and a partition whose replicas all have some records. Its ISR is fixed. */
static struct replication_partition *begin(struct conform *conform, bool durable,
                                           int32_t min_insync)
{
    replication_begin(conform, REPLICATION_NODES);
    struct replication_partition *part = replication_partition(REPLICATION_NODES);
    part->state.durable = durable;
    part->state.min_insync = min_insync;
    part->refusal = FIXED;
    replication_write(&replication_open(part)->replicas[1], 5, SMALL);
    replication_await_equal(part);
    return part;
}

/* End all faults, and wait until the partition has recovered. */
static void heal(struct replication_partition *part)
{
    REPLICATION_LOCKED(part->refusal = STI_OK);
    for (struct replication_replica *r = &part->replicas[1];
         r <= &part->replicas[REPLICATION_NODES]; r++) {
        REPLICATION_LOCKED(r->deaf = r->forgets = r->holds_syncs = false);
        replication_stall(r, false);
        replication_announce(r);
        replication_sync(r);
    }
    replication_await_equal(part);
}

static void end(struct replication_partition *part)
{
    conform_step("after the last fault");
    heal(part);
    replication_end();
}

/* Write records, and wait until node 2 has them. */
static void write_to_second(struct replication_partition *part)
{
    replication_write(&part->replicas[1], 3, SMALL);
    REPLICATION_AWAIT(part->replicas[2].end == part->replicas[1].end,
                      "node 2 does not get the records");
}

/* Stall a follower, and wait until the plugin has removed it from the ISR. */
static void fall_behind(struct replication_replica *r)
{
    REPLICATION_LOCKED(r->part->refusal = STI_OK);
    replication_stall(r, true);
    replication_write(&r->part->replicas[1], 3, SMALL);
    REPLICATION_AWAIT(!is_in_sync(r), "node %d appends nothing, but stays in the ISR", r->node);
}

static void await_committed(const struct replication_replica *leader)
{
    REPLICATION_AWAIT(leader->watermark == leader->end,
                      "the high watermark stays at %" PRId64
                      ", but all in-sync replicas can have %" PRId64,
                      leader->watermark, leader->end);
}

void replication_case_copies(struct conform *conform)
{
    struct replication_partition *parts[2 * REPLICATION_NODES];

    replication_begin(conform, REPLICATION_NODES);
    for (int32_t i = 0; i < 2 * REPLICATION_NODES; i++) {
        parts[i] = replication_partition(REPLICATION_NODES);
        parts[i]->state.leader = 1 + i % REPLICATION_NODES;
        parts[i]->refusal = FIXED;
        replication_open(parts[i]);
    }

    for (unsigned i = 0; i < 60 * conform->rounds; i++) {
        struct replication_partition *part = parts[conform_below(conform, 2 * REPLICATION_NODES)];
        replication_write(&part->replicas[part->state.leader], 1 + conform_below(conform, 4),
                          1 + conform_below(conform, 20000));
    }

    uint64_t most = STI_IFACE_HAS(replication_vt(), batch_bytes_max)
                        ? replication_vt()->batch_bytes_max(replication_nodes[1].subject.self)
                        : LARGE;
    CONFORM_EXPECT(most > BATCH_OVERHEAD, "batch_bytes_max is %" PRIu64, most);

    replication_write(&parts[0]->replicas[1], 1, (size_t)MIN(most, LARGE) - BATCH_OVERHEAD);
    for (int32_t i = 0; i < 2 * REPLICATION_NODES; i++) {
        replication_await_equal(parts[i]);
    }
    replication_end();
}

void replication_case_slow_follower(struct conform *conform)
{
    struct replication_partition *part = begin(conform, false, 1);

    replication_stall(&part->replicas[3], true);
    write_to_second(part);
    REPLICATION_AWAIT(part->removals > 0, "node 3 appends nothing, but no smaller ISR is proposed");
    (void)usleep(QUIET_US);
    end(part);
}

void replication_case_synced_copies(struct conform *conform)
{
    struct replication_partition *part = begin(conform, true, 1);
    struct replication_replica *leader = &part->replicas[1];
    for (int32_t node = 1; node <= REPLICATION_NODES; node++) {
        struct replication_replica *late = &part->replicas[node];
        conform_step("node %d syncs last", node);
        REPLICATION_LOCKED(late->holds_syncs = true);
        replication_write(leader, 1, SMALL);
        (void)usleep(QUIET_US);
        REPLICATION_LOCKED(late->holds_syncs = false);
        replication_sync(late);
        replication_await_equal(part);
        REPLICATION_LOCKED(CONFORM_EQ(leader->copies, REPLICATION_NODES),
                           CONFORM_EQ(leader->synced_copies, REPLICATION_NODES));
    }

    end(part);
}

void replication_case_isr(struct conform *conform)
{
    struct replication_partition *part = begin(conform, false, 1);

    fall_behind(&part->replicas[3]);
    for (int i = 0; i < 10; i++) {
        replication_write(&part->replicas[1], 20, 5000);
        await_committed(&part->replicas[1]);
    }
    end(part);
}

/* The controller seems not to respond, so the slow replica could still be elected. */
void replication_case_pending_removal(struct conform *conform)
{
    struct replication_partition *part = begin(conform, false, 1);
    unsigned before;

    REPLICATION_LOCKED(part->refusal = STI_E_TIMED_OUT, before = part->removals);
    replication_stall(&part->replicas[3], true);
    write_to_second(part);
    REPLICATION_AWAIT(part->removals > before,
                      "node 3 appends nothing, but no smaller ISR is proposed");
    REPLICATION_AWAIT(part->removals > before + 1,
                      "a change with an unknown outcome is not repeated");
    write_to_second(part);
    (void)usleep(QUIET_US);
    end(part);
}

/* The controller has added a replica, which could be elected, but the leader does not learn it. */
void replication_case_pending_join(struct conform *conform)
{
    struct replication_partition *part = begin(conform, false, 1);
    struct replication_replica *leader = &part->replicas[1], *joining = &part->replicas[3];

    replication_node_stop(3);
    replication_announce(leader);
    replication_write(leader, 3, SMALL);
    await_committed(leader);
    REPLICATION_LOCKED(leader->deaf = part->grows_only = true, part->refusal = STI_OK);
    replication_node_start(3);
    REPLICATION_AWAIT(is_in_sync(joining), "a replica has caught up, but does not join the ISR");
    replication_stall(joining, true);
    write_to_second(part);
    (void)usleep(QUIET_US);
    end(part);
}

void replication_case_min_insync(struct conform *conform)
{
    struct replication_partition *part = begin(conform, false, REPLICATION_NODES);

    fall_behind(&part->replicas[3]);
    replication_announce(&part->replicas[1]);
    write_to_second(part);
    (void)usleep(QUIET_US);
    end(part);
}

void replication_case_new_leader(struct conform *conform)
{
    struct replication_partition *part = begin(conform, false, 1);

    REPLICATION_LOCKED(part->replicas[2].forgets = true);
    replication_write(&part->replicas[1], 3, SMALL);
    await_committed(&part->replicas[1]);
    REPLICATION_LOCKED(part->replicas[3].deaf = true);
    replication_elect(part, 2);
    (void)usleep(QUIET_US);
    end(part);
}

/* Each of the three logs gets records that the others lack, in an epoch of its own. */
void replication_case_diverged(struct conform *conform)
{
    struct replication_partition *part = begin(conform, false, 1);

    for (unsigned last = 2; last <= 6; last += 2) { /* the last log is shorter, equal, longer */
        conform_step("the last leader has %u new batches, the others 4", last);
        for (int32_t node = 1; node <= REPLICATION_NODES; node++) {
            replication_stall(&part->replicas[node], true);
        }

        for (int32_t node = 1; node <= REPLICATION_NODES; node++) {
            replication_elect(part, node);
            replication_write(&part->replicas[node], node == REPLICATION_NODES ? last : 4, SMALL);
        }

        for (int32_t node = 1; node <= REPLICATION_NODES; node++) {
            replication_announce(&part->replicas[node]);
            replication_stall(&part->replicas[node], false);
        }
        replication_await_equal(part);
    }

    end(part);
}

static void await_start(const struct replication_replica *r)
{
    REPLICATION_AWAIT(r->start == r->part->deleted_end,
                      "the log of node %d starts at %" PRId64 ", the leader's at %" PRId64, r->node,
                      r->start, r->part->deleted_end);
}

void replication_case_log_start(struct conform *conform)
{
    struct replication_partition *part = begin(conform, false, 1);

    replication_node_stop(3);
    replication_write(&part->replicas[1], 5, SMALL);
    await_committed(&part->replicas[1]);
    replication_delete(part);
    await_start(&part->replicas[2]);
    conform_step("node 3 returns with a log that ends before the leader's begins");
    replication_write(&part->replicas[1], 2, SMALL);
    replication_node_start(3);
    await_start(&part->replicas[3]);
    end(part);
}

/* Call replicated_start on a leader, and check its result. */
static void confirm_start(struct replication_replica *leader, void *unused)
{
    struct replication_partition *part = leader->part;
    int64_t start = replication_vt()->replicated_start(leader->handle);
    (void)unused;

    pthread_mutex_lock(&replication_mu);
    for (struct replication_replica *r = &part->replicas[1];
         r <= &part->replicas[REPLICATION_NODES]; r++) {
        CONFORM_EXPECT(!is_in_sync(r) || start <= r->start,
                       "replicated_start is %" PRId64
                       ", but the in-sync replica on node %d starts at "
                       "%" PRId64,
                       start, r->node, r->start);
    }

    part->confirmed_start = MAX(part->confirmed_start, start);
    pthread_mutex_unlock(&replication_mu);
}

void replication_case_replicated_start(struct conform *conform)
{
    struct replication_partition *part = begin(conform, false, 1);
    struct replication_replica *leader = &part->replicas[1];

    if (!STI_IFACE_HAS(replication_vt(), replicated_start)) {
        conform_skip("the plugin has no replicated_start");
    }

    /* Node 3 deletes only below its own high watermark, which stays behind. */
    REPLICATION_LOCKED(part->replicas[3].forgets = true);
    replication_write(leader, 3, SMALL);
    await_committed(leader);
    replication_delete(part);
    await_start(&part->replicas[2]);
    replication_call(leader, confirm_start, NULL);
    REPLICATION_LOCKED(part->replicas[3].forgets = false);
    replication_write(leader, 1, SMALL);

    for (int64_t due_ms = replication_due_ms(); part->confirmed_start < part->deleted_end;) {
        REPLICATION_LOCKED(CONFORM_EXPECT(replication_pause(due_ms),
                                          "replicated_start does not reach the log start"));
        replication_call(leader, confirm_start, NULL);
    }

    end(part);
}

void replication_case_node_restart(struct conform *conform)
{
    struct replication_partition *part = begin(conform, false, 1);

    replication_write(&part->replicas[1], 5, SMALL);
    replication_elect(part, 2);

    for (int32_t node = 1; node <= REPLICATION_NODES;
         node += 2) { /* the old leader, and a follower */
        replication_node_stop(node);
        replication_write(&part->replicas[2], 5, SMALL);
        replication_node_start(node);
    }
    end(part);
}

void replication_case_retries(struct conform *conform)
{
    struct replication_partition *part = begin(conform, false, 1);
    struct replication_replica *leader = &part->replicas[1];
    unsigned *const counts[] = {&leader->failures, &leader->pauses, &part->replicas[2].failures};
    static const char *const steps[] = {"reads fail", "reads are postponed", "appends fail"};

    for (size_t i = 0; i < countof(counts); i++) {
        conform_step("%s", steps[i]);
        REPLICATION_LOCKED(*counts[i] = 3);
        replication_write(leader, 2, SMALL);
        replication_await_equal(part);
    }
    end(part);
}

void replication_case_close(struct conform *conform)
{
    struct replication_partition *part = begin(conform, false, 1);
    struct replication_replica *leader = &part->replicas[1], *follower = &part->replicas[3];

    conform_step("a follower is closed during an append");
    replication_stall(follower, true);
    replication_write(leader, 3, SMALL);
    REPLICATION_AWAIT(follower->held != NULL, "node 3 does not append the records");
    replication_close(follower);
    CONFORM_STATUS(replication_try_open(follower), STI_OK);
    replication_await_equal(part);
    conform_step("the leader is closed during reads");
    replication_write(leader, 50, SMALL);
    replication_close(leader);
    CONFORM_STATUS(replication_try_open(leader), STI_OK);
    replication_elect(part, 1);
    end(part);
}

/* ---- fetch_part ----------------------------------------------------------------------------- */

struct part_call {
    struct sti_replica_part op; /* must be first */
    struct replication_replica *follower;
    int64_t end; /* of the records that have arrived */
    int status;
    bool done;
};

static void part_done(struct sti_replica_part *op, int status, const struct sti_err *err)
{
    struct part_call *call = (struct part_call *)(void *)op;
    bool has_records = status == STI_OK && (op->flags & STI_PART_DIGEST) == 0;
    struct cursor bytes = cursor_of_slices(op->slices, has_records ? op->slice_count : 0);

    pthread_mutex_lock(&replication_mu);
    CONFORM_EXPECT(!call->done, "`done` of fetch_part was called twice");

    for (call->end = op->offset; bytes.left > 0; call->end += REPLICATION_RECORDS) {
        CONFORM_EQ(replication_batch_take(call->follower->part, &bytes)->offset, call->end);
    }

    call->status = conform_responded("fetch_part", status, err);
    call->done = true;
    pthread_mutex_unlock(&replication_mu);
}

/* Call fetch_part until the leader is reached. @return the status of `done` */
static int fetch_part(struct part_call *call, uint32_t flags, int64_t offset, int64_t end_offset)
{
    for (int64_t due_ms = replication_due_ms();;) {
        call->op = (struct sti_replica_part){.struct_size = sizeof call->op,
                                             .flags = flags,
                                             .offset = offset,
                                             .end_offset = end_offset,
                                             .max_bytes = 1 << 20,
                                             .done = part_done};
        REPLICATION_LOCKED(call->done = false);

        int rc = replication_vt()->fetch_part(call->follower->handle, 1, 0, &call->op);
        if (rc == STI_OK) {
            REPLICATION_AWAIT(call->done, "`done` of fetch_part was not called");
            rc = call->status;
        } else {
            CONFORM_STATUS(rc, STI_E_UNAVAILABLE);
        }

        if (rc != STI_E_UNAVAILABLE && rc != STI_E_TIMED_OUT && rc != STI_E_CONNECTION_LOST) {
            return rc;
        }

        REPLICATION_LOCKED(
            CONFORM_EXPECT(replication_pause(due_ms), "fetch_part does not reach the leader"));
    }
}

void replication_case_fetch_part(struct conform *conform)
{
    struct replication_partition *part = begin(conform, false, 1);
    struct part_call call = {.follower = &part->replicas[2]};
    const int64_t from = REPLICATION_RECORDS, to = 4 * from;

    if (!STI_IFACE_HAS(replication_vt(), fetch_part)) {
        conform_skip("the plugin has no fetch_part");
    }

    CONFORM_STATUS(fetch_part(&call, 0, from, to), STI_OK);
    CONFORM_EXPECT(call.end > from && call.end <= to,
                   "the records from %" PRId64 " to %" PRId64 " end at %" PRId64, from, to,
                   call.end);

    CONFORM_STATUS(fetch_part(&call, STI_PART_DIGEST, from, to), STI_OK);
    REPLICATION_LOCKED(
        CONFORM_EQ(call.op.digest, replication_digest(&part->replicas[1], from, to)));
    replication_delete(part);

    for (uint32_t flags = 0; flags <= STI_PART_DIGEST; flags++) {
        CONFORM_STATUS(fetch_part(&call, flags, from, to), STI_E_OFFSET_OUT_OF_RANGE);
        CONFORM_EQ(call.op.log_start, part->deleted_end);
    }
    end(part);
}

/* ---- consumers on followers ----------------------------------------------------------------- */

/* Like the broker, these two hold the lock that the operations take. */
static bool can_redirect(const struct replication_replica *r, int32_t node, int64_t offset)
{
    return replication_vt()->can_redirect(r->handle, node, offset);
}

static bool serves(const struct replication_replica *r)
{
    return replication_vt()->serve_until(r->handle, r->generation) >
           sti_now_us(replication_nodes[r->node].host);
}

static struct replication_partition *begin_with_consumers(struct conform *conform)
{
    struct replication_partition *part = begin(conform, false, 1);
    bool has_slots = STI_IFACE_HAS(replication_vt(), can_redirect);

    CONFORM_EXPECT(has_slots == STI_IFACE_HAS(replication_vt(), serve_until),
                   "the plugin has only one of can_redirect and serve_until");

    if (!has_slots) {
        conform_skip("the plugin has no can_redirect and no serve_until");
    }
    return part;
}

void replication_case_can_redirect(struct conform *conform)
{
    struct replication_partition *part = begin_with_consumers(conform);
    struct replication_replica *leader = &part->replicas[1];

    REPLICATION_AWAIT(can_redirect(leader, 3, 0) && can_redirect(leader, 3, leader->end),
                      "can_redirect refuses a follower that has all records");
    REPLICATION_LOCKED(
        CONFORM_EXPECT(!can_redirect(&part->replicas[2], 3, 0), "a follower redirects"));
    replication_delete(part);
    REPLICATION_AWAIT(!can_redirect(leader, 3, 0),
                      "can_redirect accepts an offset that was deleted");
    replication_stall(&part->replicas[2], true);
    replication_write(leader, 1, SMALL);
    REPLICATION_LOCKED(CONFORM_EXPECT(!can_redirect(leader, 2, leader->end),
                                      "can_redirect accepts an offset beyond the follower's log"));
    replication_node_stop(3);
    REPLICATION_AWAIT(!can_redirect(leader, 3, leader->start),
                      "can_redirect accepts a node that has stopped");
    replication_node_start(3);
    end(part);
}

void replication_case_serve_until(struct conform *conform)
{
    struct replication_partition *part = begin_with_consumers(conform);
    struct replication_replica *first = &part->replicas[1], *follower = &part->replicas[3];

    REPLICATION_AWAIT(serves(follower), "a follower that has all records does not serve");
    REPLICATION_LOCKED(CONFORM_EXPECT(!serves(first), "serve_until is not 0 on a leader"));
    conform_step("the leader does not learn of its new epoch");
    REPLICATION_LOCKED(first->deaf = true);
    replication_elect(part, 1);
    replication_announce(follower);
    (void)usleep(QUIET_US);
    REPLICATION_LOCKED(
        CONFORM_EXPECT(!serves(follower), "a follower serves before its log was compared"));
    REPLICATION_LOCKED(first->deaf = false);
    replication_announce(first);
    REPLICATION_AWAIT(serves(follower), "a follower does not serve in a new epoch");
    conform_step("the follower does not learn that its leader has stopped");
    REPLICATION_LOCKED(follower->deaf = true);
    replication_elect(part, 2);
    replication_node_stop(1);
    REPLICATION_AWAIT(!serves(follower), "a follower still serves without its leader");
    replication_node_start(1);
    end(part);
}

/* ---- random faults -------------------------------------------------------------------------- */

/* Let a simulated network lose messages. */
static void lose_messages(uint32_t per_million)
{
    const struct sti_host *host = replication_nodes[1].host;
    const struct sti_peer_sim_weather weather = {.struct_size = sizeof weather,
                                                 .lost_per_million = per_million,
                                                 .delay_max_us = 200,
                                                 .detect_us = 10000};
    struct sti_binding sim;

    if (host->bind(host->ctx, STI_PEER_SIM_ID, NULL, STI_PEER_SIM_MAJOR, 0, &sim, NULL) == STI_OK) {
        ((const struct sti_peer_sim *)(const void *)sim.vtable)->weather(sim.self, &weather);
    }
}

static void random_step(struct conform *conform, struct replication_partition *part)
{
    static const int refusals[] = {STI_OK, STI_OK, STI_E_TIMED_OUT, FIXED};
    struct replication_replica *r = &part->replicas[1 + conform_below(conform, REPLICATION_NODES)];
    struct replication_replica *leader = &part->replicas[part->state.leader];
    bool on = conform_one_in(conform, 4);

    switch (conform_below(conform, 16)) {
    case 0:
        REPLICATION_LOCKED(r->deaf = false);
        replication_elect(part, r->node);
        break;
    case 1:
        replication_stall(r, on);
        break;
    case 2:
        REPLICATION_LOCKED(r->holds_syncs = on);
        replication_sync(r);
        break;
    case 3:
        REPLICATION_LOCKED(r->deaf = on);
        replication_announce(r);
        break;
    case 4:
        REPLICATION_LOCKED(r->failures = on ? 1 : 0, r->pauses = 1);
        break;
    case 5:
        REPLICATION_LOCKED(part->refusal = refusals[conform_below(conform, 4)]);
        break;
    case 6:
        replication_delete(part);
        if (STI_IFACE_HAS(replication_vt(), replicated_start)) {
            replication_call(leader, confirm_start, NULL);
        }
        break;
    case 7: /* the controller removes a follower, as after a fault of its disk */
        REPLICATION_LOCKED(part->state.isr &= r == leader ? ~0u : ~REPLICATION_BIT(r->node),
                           replication_publish(part));
        break;
    default: /* a deposed leader writes too */
        replication_write(on ? r : leader, 1 + conform_below(conform, 3),
                          1 + conform_below(conform, 2000));
    }
}

void replication_case_random_faults(struct conform *conform)
{
    for (unsigned round = 0; round < conform->rounds; round++) {
        struct replication_partition *parts[RANDOM_PARTITIONS];
        replication_begin(conform, REPLICATION_NODES);

        for (int i = 0; i < RANDOM_PARTITIONS; i++) {
            parts[i] = replication_partition(REPLICATION_NODES);
            parts[i]->state.durable = conform_one_in(conform, 2);
            parts[i]->state.min_insync = 1 + (int32_t)conform_below(conform, 2);
            replication_open(parts[i]);
        }

        lose_messages(LOST_PER_MILLION);
        for (unsigned step = 0; step < RANDOM_STEPS; step++) {
            conform_step("round %u, step %u", round, step);
            random_step(conform, parts[conform_below(conform, RANDOM_PARTITIONS)]);
            (void)usleep(conform_below(conform, 1500));
        }

        lose_messages(0);
        conform_step("round %u, after the last fault", round);

        for (int i = 0; i < RANDOM_PARTITIONS; i++) {
            heal(parts[i]);
        }
        replication_end();
    }
}
