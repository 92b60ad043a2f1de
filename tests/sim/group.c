/* group.c -- the members of a consumer group, which together process all partitions.
 *
 * A member polls continuously, which is also its heartbeat. In parallel it processes the records of
 * its partitions and commits offsets. It finds the coordinator through the hints in errors. At
 * random times a member crashes and a new one joins.
 *
 * With --classic the members join, sync and send heartbeats instead of polls. The first of them is
 * static. They give up all partitions in each rebalance, and read their offsets afterwards.
 *
 * With --consumer-protocol they send the heartbeats of KIP-848, which name only what has changed.
 * They keep reading a revoked partition for a while, and sometimes leave. The first of them is
 * static.
 *
 * Invariants:
 *
 * - A member starts a partition at or after the last acknowledged commit, and never after the last
 *   processed record, so no record is skipped.
 * - After a partition is assigned to a member, no previous owner can commit for it.
 * - With heartbeats, a partition that one member reads goes to another only if the first was
 *   removed.
 *
 * The offsets topic is not synced before each acknowledgement, so a power failure of all machines
 * may lose the last commits. Records are then processed again, but none is skipped.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "sim.h"
#include "streamit/broker_classic.h"

enum {
    MEMBERS = 3,
    WAY_US_MAX = 1000,
    SESSION_MS = 3000,
    POLL_PATIENCE_US = 2500000,   /* longer than a third of the session timeout */
    COMMIT_PATIENCE_US = 2500000, /* timeout for the response to a commit */
    BACKOFF_US_MAX = 60000,
    THINK_US_MAX = 40000,
    HEARTBEAT_US = 300000,
    JOIN_PATIENCE_US = 8000000, /* longer than a rebalance */
    REBALANCE_MS = 60000,       /* a member that sends heartbeats always revokes in time */
    LEAVE_ODDS = 25,            /* such a member leaves with 1 in this many heartbeats */
    STALL_ODDS = 80,  /* odds that its heartbeats stop, perhaps for longer than the session */
    RECORDS_MAX = 20, /* records processed in one step */
    CRASH_ODDS = 60,  /* a member crashes after 1 in this many commits */
    LATE_ODDS = 10    /* odds of a commit for a partition that the member has released */
};

#define GROUP "g"

enum { PLAN_MAX = 64 };

/* What the leader of a classic group has decided: a byte for each member and partition. */
struct plan {
    uint32_t count;
    char ids[PLAN_MAX][64];
    uint8_t reads[PLAN_MAX][SIM_PARTITIONS_MAX];
};

struct member;

/* A call in flight. It stays allocated after the member has timed out. */
struct errand {
    struct sti_timer go, back;
    struct sim *sim;
    struct sim_node *node;
    struct lane *lane; /* NULL after the member has timed out */
    struct sti_request request;
    int status;
    int32_t leader_hint;
    struct sti_err err;
    bool commits; /* it is a group_call */
    char member_id[64];
    unsigned life;                         /* of the member when the call was sent */
    unsigned doubts;                       /* the group's `doubts` when the call was sent */
    int64_t committed[SIM_PARTITIONS_MAX]; /* the acknowledged commits when a poll was sent */
    /* The following fields hold the response to a poll. */
    char id[64];
    int32_t epoch;
    bool unchanged, reads[SIM_PARTITIONS_MAX];
    int64_t offsets[SIM_PARTITIONS_MAX];
    struct sti_group_row rows[SIM_PARTITIONS_MAX];
    struct sti_group_row *row_ptrs[SIM_PARTITIONS_MAX];
    const char *topics[1];
    struct sti_group_heartbeat heartbeat;
    struct plan plan; /* in the response to a JOIN, and in a SYNC */
    const struct sti_classic_entry *entries[PLAN_MAX];
    struct sti_classic_entry entry_rows[PLAN_MAX];
    union {
        struct sti_group_classic classic;
        struct sti_group_poll poll;
        struct sti_group_call commit;
    } of;
};

/* One of the two concurrent activities of a member: polling or committing. */
struct lane {
    struct sti_timer timer; /* runs the next step, or the timeout */
    struct member *member;
    struct errand *errand; /* the call in flight */
    void (*step)(struct lane *lane);
    void (*responded)(struct lane *lane, struct errand *errand);
    unsigned target; /* array index of the presumed coordinator */
};

struct member {
    struct sim *sim;
    unsigned number;
    struct lane polls, commits;
    char id[64];
    int32_t epoch;
    bool reads[SIM_PARTITIONS_MAX];
    bool late[SIM_PARTITIONS_MAX]; /* revoked while a commit was in flight */
    int64_t at[SIM_PARTITIONS_MAX];
    /* A classic member, or one that sends heartbeats. */
    unsigned life; /* grows when it is forgotten */
    int next;      /* its next call: STI_CLASSIC_*, or 0 to read its offsets */
    struct plan plan;
    bool assigned[SIM_PARTITIONS_MAX];
    /* Only with heartbeats. A power failure resets the two kinds of epochs to 0. */
    const struct virtual_node *connected; /* the process that got its last heartbeat */
    bool responded;        /* that heartbeat has succeeded, so the next may leave out fields */
    bool must_acknowledge; /* it has not reported that it follows its last assignment */
    int32_t assigned_epochs[SIM_PARTITIONS_MAX]; /* in which it got each partition */
    int32_t replaced_epoch; /* in which another member got a partition that this one was reading */
};

struct sim_group {
    struct member members[MEMBERS];
    uint8_t topic_id[16]; /* from the assignments */
    bool finish;
    uint64_t served_us;
    unsigned doubts; /* how often the last commits and epochs may have been lost */
    int64_t processed[SIM_PARTITIONS_MAX]; /* the highest offset that any member has reached */
    int64_t committed[SIM_PARTITIONS_MAX]; /* the acknowledged commits */
    int32_t given[SIM_PARTITIONS_MAX]; /* the newest epoch in which the partition was assigned */
    char given_to[SIM_PARTITIONS_MAX][64];
    int32_t
        synced[SIM_PARTITIONS_MAX]; /* the newest generation in which a SYNC had the partition */
    unsigned synced_by[SIM_PARTITIONS_MAX];
};

static void arm(const struct sti_host *host, struct sti_timer *timer, uint64_t us)
{
    host->timer_arm(host->ctx, timer, sti_now_us(host) + us);
}

/* ---- calls --------------------------------------------------------------------------------- */

static void send_back(struct errand *errand, int status)
{
    errand->status = status;
    arm(errand->sim->host, &errand->back, sim_random(errand->sim, WAY_US_MAX));
}

/* Run the call on its node. @thread a task of that node */
static void on_go(struct sti_task *task)
{
    struct errand *e = (struct errand *)(void *)((char *)task - offsetof(struct errand, go.task));
    int rc = STI_E_UNAVAILABLE;

    if (e->node->broker != NULL) {
        rc = e->commits        ? sim_broker->group_call(e->node->broker, &e->of.commit, &e->err)
             : e->sim->classic ? sim_broker->group_classic(e->node->broker, &e->of.classic, &e->err)
                               : sim_broker->group_poll(e->node->broker, &e->of.poll, &e->err);
    }
    if (rc != STI_OK) {
        send_back(e, rc);
    }
}

static void on_back(struct sti_task *task)
{
    struct errand *e = (struct errand *)(void *)((char *)task - offsetof(struct errand, back.task));
    struct lane *lane = e->lane;
    if (lane != NULL) {
        lane->errand = NULL;
        (void)e->sim->host->timer_cancel(e->sim->host->ctx, &lane->timer);
        lane->responded(lane, e);
    }
    free(e);
}

static struct errand *errand_new(struct lane *lane)
{
    const struct member *member = lane->member;
    struct errand *e = sim_alloc(sizeof *e);

    e->sim = member->sim;
    e->node = &member->sim->nodes[lane->target];
    e->go.task.run = on_go;
    e->back.task.run = on_back;
    e->leader_hint = -1;
    e->life = member->life;
    e->doubts = member->sim->group->doubts;
    memcpy(e->member_id, member->id, sizeof e->member_id);
    e->request = (struct sti_request){.struct_size = sizeof e->request,
                                      .principal = "User:anonymous",
                                      .client_id = "sim",
                                      .peer = "sim",
                                      .listener = "sim",
                                      .trace_id = "",
                                      .connection = 100 + member->number};
    return e;
}

static void lane_send(struct lane *lane, struct errand *e, uint64_t patience_us)
{
    lane->errand = e;
    e->lane = lane;
    arm(e->sim->host, &lane->timer, patience_us);

    if (e->node->process == NULL) {
        send_back(e, STI_E_UNAVAILABLE); /* connection refused */
    } else {
        arm(virtual_node_host(e->node->process, "clients"), &e->go, sim_random(e->sim, WAY_US_MAX));
    }
}

/* Retry soon, at the hinted node, or else at a random node. */
static void lane_again(struct lane *lane, int32_t hint)
{
    struct sim *sim = lane->member->sim;
    lane->target =
        hint > 0 ? (unsigned)hint - 1 : (unsigned)sim_random(sim, (uint64_t)sim->node_count);
    arm(sim->host, &lane->timer, 1 + sim_random(sim, BACKOFF_US_MAX));
}

static void lane_timer(struct sti_task *task)
{
    struct lane *lane = (struct lane *)(void *)((char *)task - offsetof(struct lane, timer.task));
    if (lane->errand != NULL) { /* timeout */
        lane->errand->lane = NULL;
        lane->errand = NULL;
        lane_again(lane, -1);
        return;
    }
    lane->step(lane);
}

/* Drop the member's partitions, so that it joins again. */
static void forget(struct member *member)
{
    member->id[0] = '\0';
    member->epoch = 0;
    member->life++;
    member->next = STI_CLASSIC_JOIN;
    memset(member->reads, 0, sizeof member->reads);
    memset(member->late, 0, sizeof member->late);
    memset(member->assigned, 0, sizeof member->assigned);
    member->replaced_epoch = 0;
}

/* ---- polls --------------------------------------------------------------------------------- */

static void poll_done(struct sti_group_poll *call)
{
    struct errand *e = call->user;

    e->err = call->err;
    e->leader_hint = call->leader_hint;

    if (call->status == STI_OK) {
        (void)snprintf(e->id, sizeof e->id, "%s", call->member);
        e->epoch = call->epoch;
        e->unchanged = call->unchanged;
    }

    for (uint32_t i = 0; i < call->assigned_count; i++) {
        const struct sti_group_row *row = call->assigned[i];
        memcpy(e->sim->group->topic_id, row->topic_id, sizeof row->topic_id);
        e->reads[row->partition] = true;
        e->offsets[row->partition] = row->offset;
    }

    send_back(e, call->status);
}

static void poll_step(struct lane *lane)
{
    struct member *member = lane->member;
    struct errand *e = errand_new(lane);
    uint32_t owned = 0;

    memcpy(e->committed, member->sim->group->committed, sizeof e->committed);
    for (int32_t p = 0; p < member->sim->partition_count; p++) {
        member->late[p] = member->late[p] && member->commits.errand != NULL;
        if (member->reads[p] || member->late[p]) {
            e->rows[owned] = (struct sti_group_row){
                .struct_size = sizeof e->rows[owned], .topic = SIM_TOPIC, .partition = p};
            e->row_ptrs[owned] = &e->rows[owned];
            owned++;
        }
    }

    e->topics[0] = SIM_TOPIC;
    e->of.poll =
        (struct sti_group_poll){.struct_size = sizeof e->of.poll,
                                .member_epoch = member->epoch,
                                .request = &e->request,
                                .group = GROUP,
                                .member_id = e->member_id,
                                .instance_id = "",
                                .topics = e->topics,
                                .topic_count = 1,
                                .owned = (const struct sti_group_row *const *)(void *)e->row_ptrs,
                                .owned_count = owned,
                                .session_timeout_ms = SESSION_MS,
                                .start = {.offset = -1, .timestamp_ms = STI_OFFSET_EARLIEST},
                                .done = poll_done,
                                .user = e};
    lane_send(lane, e, POLL_PATIENCE_US);
}

/* Start reading a partition that was newly assigned to the member. */
static void begin(struct member *member, const struct errand *e, int32_t p)
{
    struct sim *sim = member->sim;
    struct sim_group *group = sim->group;

    sim_note(sim, "member %u has partition %d from offset %lld on, in epoch %d", member->number,
             (int)p, (long long)e->offsets[p], (int)e->epoch);

    if (e->offsets[p] < e->committed[p] && e->doubts == group->doubts) {
        sim_fail(sim, "member %u begins partition %d at %lld, but %lld was committed",
                 member->number, (int)p, (long long)e->offsets[p], (long long)e->committed[p]);
    }
    if (e->offsets[p] > group->processed[p]) {
        sim_fail(sim, "member %u begins partition %d at %lld, and records from %lld on are missed",
                 member->number, (int)p, (long long)e->offsets[p], (long long)group->processed[p]);
    }

    if (e->epoch > group->given[p] && e->doubts == group->doubts) {
        group->given[p] = e->epoch;
        memcpy(group->given_to[p], e->id, sizeof group->given_to[p]);
    }
    member->at[p] = e->offsets[p];
}

static void poll_answered(struct lane *lane, struct errand *e)
{
    struct member *member = lane->member;

    /* The call is from the member's previous process. */
    if (strcmp(e->member_id, member->id) != 0) {
        lane_again(lane, -1);
        return;
    }

    if (e->status == STI_E_UNKNOWN_MEMBER) {
        sim_note(member->sim, "member %u was removed: %s", member->number, e->err.msg);
        forget(member);
    }

    if (e->status != STI_OK) {
        lane_again(lane, e->leader_hint);
        return;
    }

    memcpy(member->id, e->id, sizeof member->id);
    member->epoch = e->epoch;

    for (int32_t p = 0; p < member->sim->partition_count && !e->unchanged; p++) {
        if (e->reads[p] && !member->reads[p]) {
            begin(member, e, p);
        }
        member->late[p] = !e->reads[p] && (member->reads[p] || member->late[p]);
        member->reads[p] = e->reads[p];
    }

    arm(member->sim->host, &lane->timer, 1);
}

/* ---- work ---------------------------------------------------------------------------------- */

static void commit_done(struct sti_group_call *call)
{
    struct errand *e = call->user;
    e->err = call->err;
    e->leader_hint = call->leader_hint;
    send_back(e, call->status);
}

/* Process some records, and commit the member's offsets. */
static void commit_step(struct lane *lane)
{
    struct member *member = lane->member;
    struct sim *sim = member->sim;
    struct errand *e = errand_new(lane);
    uint32_t count = 0;

    for (int32_t p = 0; p < sim->partition_count; p++) {
        int64_t left = sim_history_end(sim, p) - member->at[p];

        /* A commit without a member ID would set the offsets of an empty group, as an admin tool
         * does. A member of Kafka's protocols may commit any partition. */
        bool late = !member->reads[p] && member->at[p] > 0 && sim_chance(sim, LATE_ODDS) &&
                    member->id[0] != '\0' && !sim->classic && !sim->heartbeats;
        if (!member->reads[p] && !late) {
            continue;
        }

        if (left > 0 && !late) {
            int64_t most = 1 + (int64_t)sim_random(sim, RECORDS_MAX);
            member->at[p] += left < most || sim->group->finish ? left : most;
        }

        if (member->at[p] > sim->group->processed[p]) {
            sim->group->processed[p] = member->at[p];
        }

        e->rows[count] = (struct sti_group_row){.struct_size = sizeof e->rows[count],
                                                .topic = SIM_TOPIC,
                                                .partition = p,
                                                .offset = member->at[p],
                                                .last_epoch = -1};
        e->row_ptrs[count] = &e->rows[count];
        e->committed[p] = sim->group->given[p]; /* the epoch before the commit is sent */
        count++;
    }

    if (count == 0) {
        free(e);
        arm(sim->host, &lane->timer, 1 + sim_random(sim, sim_slowdown(sim) * THINK_US_MAX));
        return;
    }

    e->commits = true;
    e->of.commit =
        (struct sti_group_call){.struct_size = sizeof e->of.commit,
                                .operation = STI_GROUP_COMMIT,
                                .request = &e->request,
                                .group = GROUP,
                                .member_id = e->member_id,
                                .member_epoch = member->epoch,
                                .flags = sim->classic || sim->heartbeats ? STI_GROUP_KAFKA : 0,
                                .rows = e->row_ptrs,
                                .row_count = count,
                                .done = commit_done,
                                .user = e};
    lane_send(lane, e, COMMIT_PATIENCE_US);
}

static void commit_answered(struct lane *lane, struct errand *e)
{
    struct member *member = lane->member;
    struct sim *sim = member->sim;
    struct sim_group *group = sim->group;
    for (uint32_t i = 0; e->status == STI_OK && i < e->of.commit.row_count; i++) {
        const struct sti_group_row *row = &e->rows[i];
        int32_t p = row->partition;

        if (row->status != STI_OK) {
            continue;
        }
        if (e->doubts == group->doubts && e->of.commit.member_epoch < e->committed[p] &&
            strcmp(group->given_to[p], e->member_id) != 0) {
            sim_fail(sim, "member %u commits partition %d in epoch %d, which another has since %d",
                     member->number, (int)p, (int)e->of.commit.member_epoch, (int)e->committed[p]);
        }

        group->served_us = sti_now_us(sim->host);
        if (row->offset > group->committed[p] && e->doubts == group->doubts) {
            group->committed[p] = row->offset;
        }
    }

    if (e->status != STI_OK) {
        lane_again(lane, e->leader_hint);
        return;
    }

    /* A rebalance by heartbeats takes longer, and most of them should complete. */
    if (!group->finish && sim_chance(sim, sim->heartbeats ? 5 * CRASH_ODDS : CRASH_ODDS)) {
        sim_note(sim, "member %u ends, and another one begins", member->number);
        forget(member);
    }

    arm(sim->host, &lane->timer, 1 + sim_random(sim, sim_slowdown(sim) * THINK_US_MAX));
}

/* ---- classic members ------------------------------------------------------------------------ */

static void classic_done(struct sti_group_classic *call)
{
    struct errand *e = call->user;
    const struct sti_classic_result *result = &call->result;

    e->err = call->err;
    e->leader_hint = call->leader_hint;
    e->epoch = result->generation;
    (void)snprintf(e->id, sizeof e->id, "%s", result->member == NULL ? "" : result->member);

    e->plan = (struct plan){.count = result->skip_assignment ? 0 : result->member_count};
    if (e->plan.count > PLAN_MAX) {
        sim_fail(e->sim, "the group has %u members", e->plan.count);
    }

    for (uint32_t i = 0; i < e->plan.count; i++) {
        (void)snprintf(e->plan.ids[i], sizeof e->plan.ids[i], "%s", result->members[i]->name);
    }

    for (uint32_t p = 0; p < (uint32_t)e->sim->partition_count; p++) {
        if (e->plan.count > 0) { /* each generation moves the partitions */
            e->plan.reads[(p + (uint32_t)e->epoch) % e->plan.count][p] = 1;
        }
        e->reads[p] = p < result->assignment_len && result->assignment[p] != 0;
    }

    send_back(e, call->status);
}

/* Ask for the offsets at which the member begins. */
static void offsets_ask(const struct member *member, struct errand *e)
{
    memcpy(e->committed, member->sim->group->committed, sizeof e->committed);
    for (int32_t p = 0; p < member->sim->partition_count; p++) {
        e->rows[p] = (struct sti_group_row){
            .struct_size = sizeof e->rows[p], .topic = SIM_TOPIC, .partition = p};
        e->row_ptrs[p] = &e->rows[p];
    }

    e->commits = true;
    e->of.commit = (struct sti_group_call){.struct_size = sizeof e->of.commit,
                                           .operation = STI_GROUP_OFFSETS,
                                           .request = &e->request,
                                           .group = GROUP,
                                           .member_id = "",
                                           .rows = e->row_ptrs,
                                           .row_count = (uint32_t)member->sim->partition_count,
                                           .done = commit_done,
                                           .user = e};
}

static void classic_step(struct lane *lane)
{
    const struct member *member = lane->member;
    struct errand *e = errand_new(lane);
    bool joins = member->next == STI_CLASSIC_JOIN, syncs = member->next == STI_CLASSIC_SYNC;
    uint32_t count = joins ? 1 : syncs ? member->plan.count : 0;

    e->plan = member->plan;
    for (uint32_t i = 0; i < count; i++) {
        e->entry_rows[i] = (struct sti_classic_entry){.struct_size = sizeof e->entry_rows[i],
                                                      .len = joins ? 0 : SIM_PARTITIONS_MAX,
                                                      .data = e->plan.reads[i],
                                                      .name = joins ? "turns" : e->plan.ids[i]};
        e->entries[i] = &e->entry_rows[i];
    }

    e->of.classic = (struct sti_group_classic){.struct_size = sizeof e->of.classic,
                                               .operation = member->next,
                                               .request = &e->request,
                                               .group = GROUP,
                                               .member_id = e->member_id,
                                               .instance_id = member->number == 0 ? "static" : "",
                                               .protocol_type = "sim",
                                               .entries = e->entries,
                                               .entry_count = count,
                                               .flags = STI_CLASSIC_ID_FIRST | STI_CLASSIC_CAN_SKIP,
                                               .generation = member->epoch,
                                               .session_timeout_ms = SESSION_MS,
                                               .done = classic_done,
                                               .user = e};

    if (member->next == 0) {
        offsets_ask(member, e);
    }
    lane_send(lane, e, joins || syncs ? JOIN_PATIENCE_US : POLL_PATIENCE_US);
}

/* Start reading the partitions of the last SYNC. */
static void classic_begin(struct member *member, struct errand *e)
{
    e->epoch = member->epoch;
    memcpy(e->id, member->id, sizeof e->id);

    for (int32_t p = 0; p < member->sim->partition_count; p++) {
        member->reads[p] = member->assigned[p];
        e->offsets[p] = e->rows[p].offset < 0 ? 0 : e->rows[p].offset;
        if (member->reads[p]) {
            begin(member, e, p);
        }
    }
}

/* In one generation, no two members may get the same partition. */
static void classic_synced(struct member *member, const struct errand *e)
{
    struct sim_group *group = member->sim->group;
    for (int32_t p = 0; p < member->sim->partition_count; p++) {
        member->assigned[p] = e->reads[p];
        if (!e->reads[p] || e->doubts != group->doubts || member->epoch < group->synced[p]) {
            continue;
        }
        if (member->epoch == group->synced[p] && group->synced_by[p] != member->number) {
            sim_fail(member->sim, "members %u and %u have partition %d in generation %d",
                     member->number, group->synced_by[p], (int)p, (int)member->epoch);
        }

        group->synced[p] = member->epoch;
        group->synced_by[p] = member->number;
    }
}

static void classic_answered(struct lane *lane, struct errand *e)
{
    struct member *member = lane->member;
    uint64_t pause_us = 1;

    if (e->life != member->life) { /* the call is from the member's previous process */
        lane_again(lane, -1);
        return;
    }

    if (e->status == STI_E_UNKNOWN_MEMBER || e->status == STI_E_FENCED) {
        sim_note(member->sim, "member %u needs an id: %s", member->number, e->err.msg);
        forget(member);
        memcpy(member->id, e->id, sizeof member->id); /* set with STI_CLASSIC_NEEDS_ID */
    } else if (e->status == STI_E_REBALANCE_IN_PROGRESS || e->status == STI_E_STALE_EPOCH) {
        memset(member->reads, 0, sizeof member->reads);
        member->next = STI_CLASSIC_JOIN;
    } else if (e->status != STI_OK) {
        lane_again(lane, e->leader_hint);
        return;
    } else if (member->next == STI_CLASSIC_JOIN) {
        memcpy(member->id, e->id, sizeof member->id);
        member->epoch = e->epoch;
        member->plan = e->plan;
        member->next = STI_CLASSIC_SYNC;
    } else if (member->next == STI_CLASSIC_SYNC) {
        classic_synced(member, e);
        member->next = 0;
    } else if (member->next == 0) {
        classic_begin(member, e);
        member->next = STI_CLASSIC_HEARTBEAT;
    } else {
        pause_us = HEARTBEAT_US;
    }

    arm(member->sim->host, &lane->timer, pause_us);
}

/* ---- members that send heartbeats ----------------------------------------------------------- */

/* Perhaps stop reading revoked partitions, and list those that the member still owns. */
static void heartbeat_own(struct member *member, struct errand *e, bool all_fields)
{
    struct sim *sim = member->sim;
    uint32_t count = 0;
    bool revoking = false;
    for (int32_t p = 0; p < sim->partition_count; p++) {
        if (member->reads[p] && !member->assigned[p] && sim_chance(sim, 2)) {
            member->reads[p] = false;
            member->late[p] = true;
            sim->reached[SIM_REVOCATIONS]++;
        }

        member->late[p] = member->late[p] && member->commits.errand != NULL;
        if (member->assigned[p] || member->reads[p] || member->late[p]) {
            revoking = revoking || !member->assigned[p];
            e->rows[count] =
                (struct sti_group_row){.struct_size = sizeof e->rows[count], .partition = p};
            memcpy(e->rows[count].topic_id, sim->group->topic_id, sizeof sim->group->topic_id);
            e->row_ptrs[count] = &e->rows[count];
            count++;
        }
    }

    if (all_fields || (member->must_acknowledge && (!revoking || sim_chance(sim, 2)))) {
        e->of.poll.owned = (const struct sti_group_row *const *)(void *)e->row_ptrs;
        e->of.poll.owned_count = count;
        member->must_acknowledge = revoking;
    }
}

static void heartbeat_fill(struct member *member, struct errand *e)
{
    struct sim *sim = member->sim;
    bool is_static = member->number == 0;
    bool all_fields =
        member->epoch == 0 || !member->responded || member->connected != e->node->process;

    member->connected = e->node->process;
    member->responded = false;
    e->topics[0] = SIM_TOPIC;
    e->heartbeat.struct_size = sizeof e->heartbeat;

    e->of.poll = (struct sti_group_poll){.struct_size = sizeof e->of.poll,
                                         .member_epoch = member->epoch,
                                         .request = &e->request,
                                         .group = GROUP,
                                         .member_id = e->member_id,
                                         .instance_id = is_static ? "static" : "",
                                         .topics = all_fields ? e->topics : NULL,
                                         .topic_count = all_fields ? 1 : 0,
                                         .session_timeout_ms = SESSION_MS,
                                         .rebalance_timeout_ms = all_fields ? REBALANCE_MS : 0,
                                         .heartbeat = &e->heartbeat,
                                         .done = poll_done,
                                         .user = e};
    if (!all_fields && !sim->group->finish && member->commits.errand == NULL &&
        sim_chance(sim, LEAVE_ODDS)) {
        sim_note(sim, "member %u leaves, and another one begins", member->number);
        sim->reached[SIM_LEAVES]++;
        e->of.poll.member_epoch = is_static ? STI_MEMBER_PAUSES : STI_MEMBER_LEAVES;
        forget(member);
    } else {
        heartbeat_own(member, e, all_fields);
    }
}

static void heartbeat_step(struct lane *lane)
{
    struct member *member = lane->member;
    struct errand *e = errand_new(lane);

    if (member->next == 0) {
        offsets_ask(member, e);
        e->of.commit.flags = STI_GROUP_KAFKA;
        e->of.commit.member_id = e->member_id;
        e->of.commit.member_epoch = member->epoch;
    } else {
        /* A join without a response may still arrive, and would release partitions. So the member
         * keeps its ID only after a response. */
        if (member->id[0] == '\0') {
            (void)snprintf(e->member_id, sizeof e->member_id, "member-%u-%u", member->number,
                           (unsigned)sim_random(member->sim, UINT32_MAX));
        }
        if (member->epoch == 0) {
            member->id[0] = '\0';
        }
        heartbeat_fill(member, e);
    }

    member->next = STI_CLASSIC_HEARTBEAT;
    lane_send(lane, e, POLL_PATIENCE_US);
}

/* The member has got a new partition. Any earlier owner that still reads it must have been removed.
 * That owner may not know it yet, so heartbeat_accept checks its later answers. */
static void heartbeat_assign(struct member *member, const struct errand *e, int32_t p)
{
    struct sim_group *group = member->sim->group;
    int32_t epoch = member->assigned_epochs[p] = e->doubts == group->doubts ? e->epoch : 0;

    member->sim->reached[SIM_ASSIGNMENTS]++;
    for (struct member *other = group->members; other < group->members + MEMBERS; other++) {
        if (other != member && other->reads[p] && other->assigned_epochs[p] > 0 &&
            other->assigned_epochs[p] <= epoch && other->replaced_epoch == 0) {
            other->replaced_epoch = epoch;
        }
    }
}

static void heartbeat_accept(struct member *member, const struct errand *e)
{
    struct sim *sim = member->sim;
    if (member->replaced_epoch > 0 && e->epoch >= member->replaced_epoch) {
        sim_fail(sim,
                 "member %u is still in the group, but another got a partition that it was reading "
                 "in epoch %d",
                 member->number, (int)member->replaced_epoch);
    }

    sim->reached[SIM_JOINS] += member->epoch == 0;
    member->epoch = e->epoch;
    member->responded = true;
    member->must_acknowledge = member->must_acknowledge || !e->unchanged;

    for (int32_t p = 0; p < sim->partition_count; p++) {
        if (e->reads[p] && !member->assigned[p]) {
            heartbeat_assign(member, e, p);
        }
        member->assigned[p] = e->unchanged ? member->assigned[p] : e->reads[p];
        member->next = member->assigned[p] && !member->reads[p] ? 0 : member->next;
    }
}

/* Start reading the new partitions, at the offsets of this response. */
static void heartbeat_begin(struct member *member, struct errand *e)
{
    memcpy(e->id, member->id, sizeof e->id);
    for (int32_t p = 0; p < member->sim->partition_count; p++) {
        if (member->assigned[p] && !member->reads[p] && e->rows[p].status == STI_OK) {
            e->epoch = member->assigned_epochs[p];
            e->offsets[p] = e->rows[p].offset < 0 ? 0 : e->rows[p].offset;
            if (e->epoch < member->sim->group->given[p]) {
                e->committed[p] = 0; /* a deposed coordinator lacks the commits of later owners */
            }
            member->reads[p] = true;
            begin(member, e, p);
        }
    }
}

static void heartbeat_answered(struct lane *lane, struct errand *e)
{
    struct member *member = lane->member;
    struct sim *sim = member->sim;
    uint64_t pause_us = 1;

    if (e->life != member->life) { /* the call is from the member's previous process */
        lane_again(lane, -1);
        return;
    }

    if (!e->commits && (e->status == STI_E_UNKNOWN_MEMBER || e->status == STI_E_UNKNOWN_EPOCH ||
                        e->status == STI_E_FENCED || e->status == STI_E_PRECONDITION)) {
        sim->reached[SIM_EVICTIONS]++;
        forget(member);
    }

    memcpy(member->id, e->member_id, sizeof member->id);
    if (e->status != STI_OK) {
        sim_note(sim, "member %u: node %d: %s %s", member->number, (int)e->node->id,
                 sti_status_name(e->status), e->err.msg);
        lane_again(lane, e->leader_hint);
        return;
    }

    if (e->commits) {
        heartbeat_begin(member, e);
    } else {
        heartbeat_accept(member, e);
        bool stalls = !sim->group->finish && sim_chance(sim, STALL_ODDS);
        uint64_t max_ms = stalls              ? 2 * SESSION_MS
                          : member->next == 0 ? 0
                                              : e->heartbeat.interval_ms;
        pause_us += sim_random(sim, max_ms * 1000 + 1);
    }

    arm(sim->host, &lane->timer, pause_us);
}

/* ---- entry points --------------------------------------------------------------------------- */

void sim_group_start(struct sim *sim)
{
    sim->group = sim_alloc(sizeof *sim->group);
    for (unsigned i = 0; i < MEMBERS; i++) {
        struct member *member = &sim->group->members[i];
        member->sim = sim;
        member->number = i;
        member->polls = (struct lane){.step = poll_step, .responded = poll_answered};

        if (sim->classic) {
            member->polls = (struct lane){.step = classic_step, .responded = classic_answered};
        } else if (sim->heartbeats) {
            member->polls = (struct lane){.step = heartbeat_step, .responded = heartbeat_answered};
        }

        member->next = STI_CLASSIC_JOIN;
        member->commits = (struct lane){.step = commit_step, .responded = commit_answered};

        struct lane *const lanes[] = {&member->polls, &member->commits};
        for (int k = 0; k < 2; k++) {
            lanes[k]->member = member;
            lanes[k]->timer.task.run = lane_timer;
            lane_again(lanes[k], -1);
        }
    }
}

void sim_group_doubt(struct sim *sim)
{
    if (sim->group != NULL) {
        sim->group->doubts++;
        memset(sim->group->committed, 0, sizeof sim->group->committed);
        memset(sim->group->given, 0, sizeof sim->group->given);
        memset(sim->group->synced, 0, sizeof sim->group->synced);

        for (unsigned i = 0; i < MEMBERS; i++) {
            struct member *member = &sim->group->members[i];
            memset(member->assigned_epochs, 0, sizeof member->assigned_epochs);
            member->replaced_epoch = 0;
        }
    }
}

uint64_t sim_group_served_us(const struct sim *sim)
{
    return sim->group->served_us;
}

void sim_group_finish(struct sim *sim)
{
    sim->group->finish = true;
}

int64_t sim_group_committed(const struct sim *sim, int32_t partition)
{
    return sim->group->committed[partition];
}

/* True if every member has joined, and they share all partitions evenly. */
static bool all_read(const struct sim *sim, bool tell)
{
    int32_t readers[SIM_PARTITIONS_MAX] = {0};
    bool all = true;
    for (unsigned i = 0; i < MEMBERS; i++) {
        const struct member *member = &sim->group->members[i];
        int32_t count = 0;
        for (int32_t p = 0; p < sim->partition_count; p++) {
            count += member->reads[p];
            readers[p] += member->reads[p];
        }

        all = all && member->id[0] != '\0' && count >= sim->partition_count / MEMBERS;
        all = all && (!sim->heartbeats || (member->epoch > 0 && !member->must_acknowledge &&
                                           member->replaced_epoch == 0));

        if (tell) {
            sim_note(sim, "member %u has the id '%s' and %d partitions", i, member->id, (int)count);
        }
    }

    for (int32_t p = 0; p < sim->partition_count; p++) {
        all = all && readers[p] == 1;
    }
    return all;
}

bool sim_group_done(const struct sim *sim, bool tell)
{
    bool done = all_read(sim, tell);

    for (int32_t p = 0; p < sim->partition_count; p++) {
        int64_t end = sim_history_end(sim, p);
        if (sim->group->committed[p] < end) {
            done = false;
            if (tell) {
                sim_note(sim, "partition %d: the group has committed %lld of %lld", (int)p,
                         (long long)sim->group->committed[p], (long long)end);
            }
        }
    }
    return done;
}
