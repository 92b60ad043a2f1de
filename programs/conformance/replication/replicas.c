/* replicas.c -- the cases with three nodes, for plugins with STI_REPLICATION_MANY.
 *
 * A plugin may remove a replica from the ISR at any time, for example on a busy machine. So a case
 * that needs a certain ISR lets the controller refuse all changes.
 */
#include "replication_suite.h"

#include <inttypes.h>
#include <sys/param.h>
#include <unistd.h>

#include "lib/base/cursor.h"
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

static bool is_in_sync(const struct rep_replica *r)
{
    return (r->part->state.isr & REP_BIT(r->node)) != 0;
}

/* Start the nodes and a partition whose replicas all have some records. Its ISR is fixed. */
static struct rep_partition *begin(struct cfm *cfm, bool durable, int32_t min_insync)
{
    rep_begin(cfm, REP_NODES);
    struct rep_partition *part = rep_partition(REP_NODES);
    part->state.durable = durable;
    part->state.min_insync = min_insync;
    part->refusal = FIXED;
    rep_write(&rep_open(part)->replicas[1], 5, SMALL);
    rep_await_equal(part);
    return part;
}

/* End all faults, and wait until the partition has recovered. */
static void heal(struct rep_partition *part)
{
    REP_LOCKED(part->refusal = STI_OK);
    for (struct rep_replica *r = &part->replicas[1]; r <= &part->replicas[REP_NODES]; r++) {
        REP_LOCKED(r->deaf = r->forgets = r->holds_syncs = false);
        rep_stall(r, false);
        rep_announce(r);
        rep_sync(r);
    }
    rep_await_equal(part);
}

static void end(struct rep_partition *part)
{
    cfm_step("after the last fault");
    heal(part);
    rep_end();
}

/* Write records, and wait until node 2 has them. */
static void write_to_second(struct rep_partition *part)
{
    rep_write(&part->replicas[1], 3, SMALL);
    REP_AWAIT(part->replicas[2].end == part->replicas[1].end, "node 2 does not get the records");
}

/* Stall a follower, and wait until the plugin has removed it from the ISR. */
static void fall_behind(struct rep_replica *r)
{
    REP_LOCKED(r->part->refusal = STI_OK);
    rep_stall(r, true);
    rep_write(&r->part->replicas[1], 3, SMALL);
    REP_AWAIT(!is_in_sync(r), "node %d appends nothing, but stays in the ISR", r->node);
}

static void await_committed(const struct rep_replica *leader)
{
    REP_AWAIT(leader->watermark == leader->end,
              "the high watermark stays at %" PRId64 ", but all in-sync replicas can have %" PRId64,
              leader->watermark, leader->end);
}

void rep_case_copies(struct cfm *cfm)
{
    struct rep_partition *parts[2 * REP_NODES];
    rep_begin(cfm, REP_NODES);
    for (int32_t i = 0; i < 2 * REP_NODES; i++) {
        parts[i] = rep_partition(REP_NODES);
        parts[i]->state.leader = 1 + i % REP_NODES;
        parts[i]->refusal = FIXED;
        rep_open(parts[i]);
    }
    for (unsigned i = 0; i < 60 * cfm->rounds; i++) {
        struct rep_partition *part = parts[cfm_below(cfm, 2 * REP_NODES)];
        rep_write(&part->replicas[part->state.leader], 1 + cfm_below(cfm, 4),
                  1 + cfm_below(cfm, 20000));
    }
    uint64_t most = STI_IFACE_HAS(rep_vt(), batch_bytes_max)
                        ? rep_vt()->batch_bytes_max(rep_nodes[1].subject.self)
                        : LARGE;
    CFM_EXPECT(most > BATCH_OVERHEAD, "batch_bytes_max is %" PRIu64, most);
    rep_write(&parts[0]->replicas[1], 1, (size_t)MIN(most, LARGE) - BATCH_OVERHEAD);
    for (int32_t i = 0; i < 2 * REP_NODES; i++) {
        rep_await_equal(parts[i]);
    }
    rep_end();
}

void rep_case_slow_follower(struct cfm *cfm)
{
    struct rep_partition *part = begin(cfm, false, 1);
    rep_stall(&part->replicas[3], true);
    write_to_second(part);
    REP_AWAIT(part->removals > 0, "node 3 appends nothing, but no smaller ISR is proposed");
    (void)usleep(QUIET_US);
    end(part);
}

void rep_case_synced_copies(struct cfm *cfm)
{
    struct rep_partition *part = begin(cfm, true, 1);
    struct rep_replica *leader = &part->replicas[1];
    for (int32_t node = 1; node <= REP_NODES; node++) {
        struct rep_replica *late = &part->replicas[node];
        cfm_step("node %d syncs last", node);
        REP_LOCKED(late->holds_syncs = true);
        rep_write(leader, 1, SMALL);
        (void)usleep(QUIET_US);
        REP_LOCKED(late->holds_syncs = false);
        rep_sync(late);
        rep_await_equal(part);
        REP_LOCKED(CFM_EQ(leader->copies, REP_NODES), CFM_EQ(leader->synced_copies, REP_NODES));
    }
    end(part);
}

void rep_case_isr(struct cfm *cfm)
{
    struct rep_partition *part = begin(cfm, false, 1);
    fall_behind(&part->replicas[3]);
    for (int i = 0; i < 10; i++) {
        rep_write(&part->replicas[1], 20, 5000);
        await_committed(&part->replicas[1]);
    }
    end(part);
}

/* The controller seems not to answer, so the slow replica could still be elected. */
void rep_case_pending_removal(struct cfm *cfm)
{
    struct rep_partition *part = begin(cfm, false, 1);
    unsigned before;
    REP_LOCKED(part->refusal = STI_E_TIMED_OUT, before = part->removals);
    rep_stall(&part->replicas[3], true);
    write_to_second(part);
    REP_AWAIT(part->removals > before, "node 3 appends nothing, but no smaller ISR is proposed");
    REP_AWAIT(part->removals > before + 1, "a change with an unknown outcome is not repeated");
    write_to_second(part);
    (void)usleep(QUIET_US);
    end(part);
}

/* The controller has added a replica, which could be elected, but the leader does not learn it. */
void rep_case_pending_join(struct cfm *cfm)
{
    struct rep_partition *part = begin(cfm, false, 1);
    struct rep_replica *leader = &part->replicas[1], *joining = &part->replicas[3];
    rep_node_stop(3);
    rep_announce(leader);
    rep_write(leader, 3, SMALL);
    await_committed(leader);
    REP_LOCKED(leader->deaf = part->grows_only = true, part->refusal = STI_OK);
    rep_node_start(3);
    REP_AWAIT(is_in_sync(joining), "a replica has caught up, but does not join the ISR");
    rep_stall(joining, true);
    write_to_second(part);
    (void)usleep(QUIET_US);
    end(part);
}

void rep_case_min_insync(struct cfm *cfm)
{
    struct rep_partition *part = begin(cfm, false, REP_NODES);
    fall_behind(&part->replicas[3]);
    rep_announce(&part->replicas[1]);
    write_to_second(part);
    (void)usleep(QUIET_US);
    end(part);
}

void rep_case_new_leader(struct cfm *cfm)
{
    struct rep_partition *part = begin(cfm, false, 1);
    REP_LOCKED(part->replicas[2].forgets = true);
    rep_write(&part->replicas[1], 3, SMALL);
    await_committed(&part->replicas[1]);
    REP_LOCKED(part->replicas[3].deaf = true);
    rep_elect(part, 2);
    (void)usleep(QUIET_US);
    end(part);
}

/* Each of the three logs gets records that the others lack, in an epoch of its own. */
void rep_case_diverged(struct cfm *cfm)
{
    struct rep_partition *part = begin(cfm, false, 1);
    for (unsigned last = 2; last <= 6; last += 2) { /* the last log is shorter, equal, longer */
        cfm_step("the last leader has %u new batches, the others 4", last);
        for (int32_t node = 1; node <= REP_NODES; node++) {
            rep_stall(&part->replicas[node], true);
        }
        for (int32_t node = 1; node <= REP_NODES; node++) {
            rep_elect(part, node);
            rep_write(&part->replicas[node], node == REP_NODES ? last : 4, SMALL);
        }
        for (int32_t node = 1; node <= REP_NODES; node++) {
            rep_announce(&part->replicas[node]);
            rep_stall(&part->replicas[node], false);
        }
        rep_await_equal(part);
    }
    end(part);
}

static void await_start(const struct rep_replica *r)
{
    REP_AWAIT(r->start == r->part->deleted_end,
              "the log of node %d starts at %" PRId64 ", the leader's at %" PRId64, r->node,
              r->start, r->part->deleted_end);
}

void rep_case_log_start(struct cfm *cfm)
{
    struct rep_partition *part = begin(cfm, false, 1);
    rep_node_stop(3);
    rep_write(&part->replicas[1], 5, SMALL);
    await_committed(&part->replicas[1]);
    rep_delete(part);
    await_start(&part->replicas[2]);
    cfm_step("node 3 returns with a log that ends before the leader's begins");
    rep_write(&part->replicas[1], 2, SMALL);
    rep_node_start(3);
    await_start(&part->replicas[3]);
    end(part);
}

/* Call replicated_start on a leader, and check its result. */
static void confirm_start(struct rep_replica *leader, void *unused)
{
    struct rep_partition *part = leader->part;
    int64_t start = rep_vt()->replicated_start(leader->handle);
    (void)unused;
    pthread_mutex_lock(&rep_mu);
    for (struct rep_replica *r = &part->replicas[1]; r <= &part->replicas[REP_NODES]; r++) {
        CFM_EXPECT(!is_in_sync(r) || start <= r->start,
                   "replicated_start is %" PRId64 ", but the in-sync replica on node %d starts at "
                   "%" PRId64,
                   start, r->node, r->start);
    }
    part->confirmed_start = MAX(part->confirmed_start, start);
    pthread_mutex_unlock(&rep_mu);
}

void rep_case_replicated_start(struct cfm *cfm)
{
    struct rep_partition *part = begin(cfm, false, 1);
    struct rep_replica *leader = &part->replicas[1];
    if (!STI_IFACE_HAS(rep_vt(), replicated_start)) {
        cfm_skip("the plugin has no replicated_start");
    }
    /* Node 3 deletes only below its own high watermark, which stays behind. */
    REP_LOCKED(part->replicas[3].forgets = true);
    rep_write(leader, 3, SMALL);
    await_committed(leader);
    rep_delete(part);
    await_start(&part->replicas[2]);
    rep_call(leader, confirm_start, NULL);
    REP_LOCKED(part->replicas[3].forgets = false);
    rep_write(leader, 1, SMALL);
    for (int64_t due_ms = rep_due_ms(); part->confirmed_start < part->deleted_end;) {
        REP_LOCKED(CFM_EXPECT(rep_pause(due_ms), "replicated_start does not reach the log start"));
        rep_call(leader, confirm_start, NULL);
    }
    end(part);
}

void rep_case_node_restart(struct cfm *cfm)
{
    struct rep_partition *part = begin(cfm, false, 1);
    rep_write(&part->replicas[1], 5, SMALL);
    rep_elect(part, 2);
    for (int32_t node = 1; node <= REP_NODES; node += 2) { /* the old leader, and a follower */
        rep_node_stop(node);
        rep_write(&part->replicas[2], 5, SMALL);
        rep_node_start(node);
    }
    end(part);
}

void rep_case_retries(struct cfm *cfm)
{
    struct rep_partition *part = begin(cfm, false, 1);
    struct rep_replica *leader = &part->replicas[1];
    unsigned *const counts[] = {&leader->failures, &leader->pauses, &part->replicas[2].failures};
    static const char *const steps[] = {"reads fail", "reads are postponed", "appends fail"};
    for (size_t i = 0; i < sizeof counts / sizeof counts[0]; i++) {
        cfm_step("%s", steps[i]);
        REP_LOCKED(*counts[i] = 3);
        rep_write(leader, 2, SMALL);
        rep_await_equal(part);
    }
    end(part);
}

void rep_case_close(struct cfm *cfm)
{
    struct rep_partition *part = begin(cfm, false, 1);
    struct rep_replica *leader = &part->replicas[1], *follower = &part->replicas[3];
    cfm_step("a follower is closed during an append");
    rep_stall(follower, true);
    rep_write(leader, 3, SMALL);
    REP_AWAIT(follower->held != NULL, "node 3 does not append the records");
    rep_close(follower);
    CFM_STATUS(rep_try_open(follower), STI_OK);
    rep_await_equal(part);
    cfm_step("the leader is closed during reads");
    rep_write(leader, 50, SMALL);
    rep_close(leader);
    CFM_STATUS(rep_try_open(leader), STI_OK);
    rep_elect(part, 1);
    end(part);
}

/* ---- fetch_part ----------------------------------------------------------------------------- */

struct part_call {
    struct sti_replica_part op; /* must be first */
    struct rep_replica *follower;
    int64_t end; /* of the records that have arrived */
    int status;
    bool done;
};

static void part_done(struct sti_replica_part *op, int status, const struct sti_err *err)
{
    struct part_call *call = (struct part_call *)(void *)op;
    bool has_records = status == STI_OK && (op->flags & STI_PART_DIGEST) == 0;
    struct cursor bytes = cursor_of_slices(op->slices, has_records ? op->slice_count : 0);
    pthread_mutex_lock(&rep_mu);
    CFM_EXPECT(!call->done, "`done` of fetch_part was called twice");
    for (call->end = op->offset; bytes.left > 0; call->end += REP_RECORDS) {
        CFM_EQ(rep_batch_take(call->follower->part, &bytes)->offset, call->end);
    }
    call->status = cfm_answered("fetch_part", status, err);
    call->done = true;
    pthread_mutex_unlock(&rep_mu);
}

/* Call fetch_part until the leader is reached. @return the status of `done` */
static int fetch_part(struct part_call *call, uint32_t flags, int64_t offset, int64_t end_offset)
{
    for (int64_t due_ms = rep_due_ms();;) {
        call->op = (struct sti_replica_part){.struct_size = sizeof call->op,
                                             .flags = flags,
                                             .offset = offset,
                                             .end_offset = end_offset,
                                             .max_bytes = 1 << 20,
                                             .done = part_done};
        REP_LOCKED(call->done = false);
        int rc = rep_vt()->fetch_part(call->follower->handle, 1, 0, &call->op);
        if (rc == STI_OK) {
            REP_AWAIT(call->done, "`done` of fetch_part was not called");
            rc = call->status;
        } else {
            CFM_STATUS(rc, STI_E_UNAVAILABLE);
        }
        if (rc != STI_E_UNAVAILABLE && rc != STI_E_TIMED_OUT && rc != STI_E_CONNECTION_LOST) {
            return rc;
        }
        REP_LOCKED(CFM_EXPECT(rep_pause(due_ms), "fetch_part does not reach the leader"));
    }
}

void rep_case_fetch_part(struct cfm *cfm)
{
    struct rep_partition *part = begin(cfm, false, 1);
    struct part_call call = {.follower = &part->replicas[2]};
    const int64_t from = REP_RECORDS, to = 4 * from;
    if (!STI_IFACE_HAS(rep_vt(), fetch_part)) {
        cfm_skip("the plugin has no fetch_part");
    }
    CFM_STATUS(fetch_part(&call, 0, from, to), STI_OK);
    CFM_EXPECT(call.end > from && call.end <= to,
               "the records from %" PRId64 " to %" PRId64 " end at %" PRId64, from, to, call.end);
    CFM_STATUS(fetch_part(&call, STI_PART_DIGEST, from, to), STI_OK);
    REP_LOCKED(CFM_EQ(call.op.digest, rep_digest(&part->replicas[1], from, to)));
    rep_delete(part);
    for (uint32_t flags = 0; flags <= STI_PART_DIGEST; flags++) {
        CFM_STATUS(fetch_part(&call, flags, from, to), STI_E_OFFSET_OUT_OF_RANGE);
        CFM_EQ(call.op.log_start, part->deleted_end);
    }
    end(part);
}

/* ---- consumers on followers ----------------------------------------------------------------- */

/* Like the broker, these two hold the lock that the operations take. */
static bool can_redirect(const struct rep_replica *r, int32_t node, int64_t offset)
{
    return rep_vt()->can_redirect(r->handle, node, offset);
}

static bool serves(const struct rep_replica *r)
{
    return rep_vt()->serve_until(r->handle, r->generation) > sti_now_us(rep_nodes[r->node].host);
}

static struct rep_partition *begin_with_consumers(struct cfm *cfm)
{
    struct rep_partition *part = begin(cfm, false, 1);
    bool has_slots = STI_IFACE_HAS(rep_vt(), can_redirect);
    CFM_EXPECT(has_slots == STI_IFACE_HAS(rep_vt(), serve_until),
               "the plugin has only one of can_redirect and serve_until");
    if (!has_slots) {
        cfm_skip("the plugin has no can_redirect and no serve_until");
    }
    return part;
}

void rep_case_can_redirect(struct cfm *cfm)
{
    struct rep_partition *part = begin_with_consumers(cfm);
    struct rep_replica *leader = &part->replicas[1];
    REP_AWAIT(can_redirect(leader, 3, 0) && can_redirect(leader, 3, leader->end),
              "can_redirect refuses a follower that has all records");
    REP_LOCKED(CFM_EXPECT(!can_redirect(&part->replicas[2], 3, 0), "a follower redirects"));
    rep_delete(part);
    REP_AWAIT(!can_redirect(leader, 3, 0), "can_redirect accepts an offset that was deleted");
    rep_stall(&part->replicas[2], true);
    rep_write(leader, 1, SMALL);
    REP_LOCKED(CFM_EXPECT(!can_redirect(leader, 2, leader->end),
                          "can_redirect accepts an offset beyond the follower's log"));
    rep_node_stop(3);
    REP_AWAIT(!can_redirect(leader, 3, leader->start),
              "can_redirect accepts a node that has stopped");
    rep_node_start(3);
    end(part);
}

void rep_case_serve_until(struct cfm *cfm)
{
    struct rep_partition *part = begin_with_consumers(cfm);
    struct rep_replica *first = &part->replicas[1], *follower = &part->replicas[3];
    REP_AWAIT(serves(follower), "a follower that has all records does not serve");
    REP_LOCKED(CFM_EXPECT(!serves(first), "serve_until is not 0 on a leader"));
    cfm_step("the leader does not learn of its new epoch");
    REP_LOCKED(first->deaf = true);
    rep_elect(part, 1);
    rep_announce(follower);
    (void)usleep(QUIET_US);
    REP_LOCKED(CFM_EXPECT(!serves(follower), "a follower serves before its log was compared"));
    REP_LOCKED(first->deaf = false);
    rep_announce(first);
    REP_AWAIT(serves(follower), "a follower does not serve in a new epoch");
    cfm_step("the follower does not learn that its leader has stopped");
    REP_LOCKED(follower->deaf = true);
    rep_elect(part, 2);
    rep_node_stop(1);
    REP_AWAIT(!serves(follower), "a follower still serves without its leader");
    rep_node_start(1);
    end(part);
}

/* ---- random faults -------------------------------------------------------------------------- */

/* Let a simulated network lose messages. */
static void lose_messages(uint32_t per_million)
{
    const struct sti_host *host = rep_nodes[1].host;
    const struct sti_peer_sim_weather weather = {.struct_size = sizeof weather,
                                                 .lost_per_million = per_million,
                                                 .delay_max_us = 200,
                                                 .detect_us = 10000};
    struct sti_binding sim;
    if (host->bind(host->ctx, STI_PEER_SIM_ID, NULL, STI_PEER_SIM_MAJOR, 0, &sim, NULL) == STI_OK) {
        ((const struct sti_peer_sim *)(const void *)sim.vtable)->weather(sim.self, &weather);
    }
}

static void random_step(struct cfm *cfm, struct rep_partition *part)
{
    static const int refusals[] = {STI_OK, STI_OK, STI_E_TIMED_OUT, FIXED};
    struct rep_replica *r = &part->replicas[1 + cfm_below(cfm, REP_NODES)];
    struct rep_replica *leader = &part->replicas[part->state.leader];
    bool on = cfm_one_in(cfm, 4);
    switch (cfm_below(cfm, 16)) {
    case 0:
        REP_LOCKED(r->deaf = false);
        rep_elect(part, r->node);
        break;
    case 1:
        rep_stall(r, on);
        break;
    case 2:
        REP_LOCKED(r->holds_syncs = on);
        rep_sync(r);
        break;
    case 3:
        REP_LOCKED(r->deaf = on);
        rep_announce(r);
        break;
    case 4:
        REP_LOCKED(r->failures = on ? 1 : 0, r->pauses = 1);
        break;
    case 5:
        REP_LOCKED(part->refusal = refusals[cfm_below(cfm, 4)]);
        break;
    case 6:
        rep_delete(part);
        if (STI_IFACE_HAS(rep_vt(), replicated_start)) {
            rep_call(leader, confirm_start, NULL);
        }
        break;
    case 7: /* the controller removes a follower, as after a fault of its disk */
        REP_LOCKED(part->state.isr &= r == leader ? ~0u : ~REP_BIT(r->node), rep_publish(part));
        break;
    default: /* a deposed leader writes too */
        rep_write(on ? r : leader, 1 + cfm_below(cfm, 3), 1 + cfm_below(cfm, 2000));
    }
}

void rep_case_random_faults(struct cfm *cfm)
{
    for (unsigned round = 0; round < cfm->rounds; round++) {
        struct rep_partition *parts[RANDOM_PARTITIONS];
        rep_begin(cfm, REP_NODES);
        for (int i = 0; i < RANDOM_PARTITIONS; i++) {
            parts[i] = rep_partition(REP_NODES);
            parts[i]->state.durable = cfm_one_in(cfm, 2);
            parts[i]->state.min_insync = 1 + (int32_t)cfm_below(cfm, 2);
            rep_open(parts[i]);
        }
        lose_messages(LOST_PER_MILLION);
        for (unsigned step = 0; step < RANDOM_STEPS; step++) {
            cfm_step("round %u, step %u", round, step);
            random_step(cfm, parts[cfm_below(cfm, RANDOM_PARTITIONS)]);
            (void)usleep(cfm_below(cfm, 1500));
        }
        lose_messages(0);
        cfm_step("round %u, after the last fault", round);
        for (int i = 0; i < RANDOM_PARTITIONS; i++) {
            heal(parts[i]);
        }
        rep_end();
    }
}
