/* test_election_model.c -- explores every sequence of events for one partition and a spare node.
 *
 * The cluster state machine, the choice among logs and the planner of repairs are the real code.
 * The logs and their replication are a model. No event is forced to follow another: a node that is
 * dead, slow or cut off simply takes no step, and any node can be fenced at any time. So a crash
 * needs no event of its own, only the start after it does.
 *
 * The invariants are those of docs/reference/DURABILITY.md:
 *   - A new leader has every acknowledged record. Only an unclean election may lose one: if two
 *     replicas have lost such records since the ISR was last large enough, or if a record that had
 *     a single in-sync copy is gone.
 *   - Once all nodes and disks work, the partition gets a leader. It needs an operator only if the
 *     last replica that had all records has lost its disk.
 *   - No repair begins or is cancelled without a leader.
 *   - A move drops a replica only after the in-sync replicas that remain have synced what it has
 *     synced. Exempt are the records since the last other change of the partition, and a new replica
 *     that is not in sync.
 *
 * Restored snapshots and corrupt logs are not in the model: see test_elections.c.
 */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/replica_timers.h"
#include "broker/cluster/cluster.h"
#include "explore.h"
#include "fixture.h"
#include "lib/base/buffer.h"
#include "lib/base/hash.h"
#include "lib/base/hash_table.h"
#include "lib/base/xalloc.h"

enum { NODES = 4, SPARE = NODES - 1, WRITES_MAX = 2, QUICK_DEPTH = 6, FULL_DEPTH = 11 };
enum { QUICK_REPAIR_DEPTH = 5, FULL_REPAIR_DEPTH = 8 };

/* Nodes that have only another topic, so that two failures are not an outage. */
enum { BYSTANDERS = 3 };

static const uint8_t topic_id[16] = {1};
static bool tracks_syncs; /* see struct world */

/* ---- the cluster state ---------------------------------------------------------------------- */

/* What distinguishes two images. Epochs and incarnations only grow, so they are left out. */
struct metadata_key {
    int32_t leader, replicas[NODES];
    uint32_t replica_count, isr, eligible, may_lack_records, restarted, target, joining, fenced;
    uint32_t syncing;
    enum catalog_move_reason move_reason;
};

/* The first image that had a key. It stands for all others. */
struct metadata {
    struct hash_node node;
    struct metadata_key key;
    struct catalog_image *image;
    const struct catalog_topic *topic;
    struct buffer snapshot; /* an image can have only one successor, so commands get a copy */
    /* The planner's move with the disk of each node down, and with none. It is computed once. */
    struct repair {
        bool planned;
        const struct transition *transition; /* NULL: no move */
    } * repairs;
};

/* The result of a command. Many states share an image, so it is computed once. */
struct transition {
    struct hash_node node;
    const struct metadata *from, *to;
    uint8_t *command;
    size_t len;
    bool new_epoch, unclean;
    bool reports_sync;
};

static struct hash_table all_metadata, all_transitions;

static int snapshot_write(void *ctx, const void *data, size_t len, struct sti_err *err)
{
    (void)err;
    buffer_put(ctx, data, len);
    return STI_OK;
}

/* Takes the reference to `image`. */
static const struct metadata *metadata_of(struct catalog_image *image)
{
    const struct catalog_topic *topic = catalog_find_id(image, topic_id);
    const struct catalog_partition *p = topic->partitions;
    struct metadata_key key = {.leader = p->leader,
                               .replica_count = p->replica_count,
                               .isr = p->isr,
                               .eligible = p->eligible,
                               .may_lack_records = p->may_lack_records,
                               .restarted = p->restarted,
                               .target = p->target,
                               .joining = p->joining,
                               .syncing = p->syncing,
                               .move_reason = p->move_reason};
    memcpy(key.replicas, p->replicas, p->replica_count * sizeof *p->replicas);
    for (int32_t id = 0; id < NODES; id++) {
        key.fenced |= catalog_node_is_up(image, id) ? 0 : 1u << id;
    }

    uint64_t hash = hash64_bytes(HASH64_INIT, &key, sizeof key);
    HASH_FOR_BUCKET (old, &all_metadata, hash, struct metadata, node) {
        if (memcmp(&old->key, &key, sizeof key) == 0) {
            catalog_unref(image);
            return old;
        }
    }

    struct metadata *metadata = xmalloc(sizeof *metadata);
    *metadata = (struct metadata){.key = key, .image = image, .topic = topic};
    metadata->repairs = xcalloc(NODES + 1, sizeof *metadata->repairs);
    const struct sti_metadata_sink sink = {.write = snapshot_write, .ctx = &metadata->snapshot};
    assert_int_equal(catalog_snapshot(image, &sink, NULL), STI_OK);
    assert_true(hash_table_add(&all_metadata, &metadata->node, hash));
    return metadata;
}

/* Returns the successor of `image`, and releases that. The command may be refused. */
static struct catalog_image *image_after(struct catalog_image *image, const uint8_t *command,
                                         size_t len)
{
    struct catalog catalog = {.mu = PTHREAD_MUTEX_INITIALIZER, .image = image};
    struct catalog_image *next;
    struct sti_err err;
    int verdict;

    assert_int_equal(catalog_apply(image, image->index + 1, command, len, &next, &verdict, &err),
                     STI_OK);
    catalog_publish(&catalog, next);
    return next;
}

/* Takes the command. */
static struct transition *transition_of(const struct metadata *from, uint8_t *command, size_t len)
{
    uint64_t hash = hash64_bytes(from->node.hash, command, len);
    HASH_FOR_BUCKET (old, &all_transitions, hash, struct transition, node) {
        if (old->from == from && old->len == len && memcmp(old->command, command, len) == 0) {
            free(command);
            return old;
        }
    }

    struct catalog_image *image;
    struct sti_err err;
    assert_int_equal(
        catalog_restore(from->image->index, from->snapshot.data, from->snapshot.len, &image, &err),
        STI_OK);
    image = image_after(image, command, len);

    const struct catalog_partition *before = from->topic->partitions;
    const struct catalog_partition *after = catalog_find_id(image, topic_id)->partitions;
    struct transition *transition = xmalloc(sizeof *transition);
    *transition = (struct transition){.from = from,
                                      .command = command,
                                      .len = len,
                                      .new_epoch = after->leader_epoch != before->leader_epoch,
                                      .unclean = after->loss_epoch != before->loss_epoch};
    transition->to = metadata_of(image);
    assert_true(hash_table_add(&all_transitions, &transition->node, hash));
    return transition;
}

static int metadata_clear(void **state)
{
    (void)state;

    HASH_FOR_EACH (transition, &all_transitions, struct transition, node) {
        hash_table_remove(&all_transitions, &transition->node);
        free(transition->command);
        free(transition);
    }
    HASH_FOR_EACH (metadata, &all_metadata, struct metadata, node) {
        hash_table_remove(&all_metadata, &metadata->node);
        catalog_unref(metadata->image);
        free(metadata->snapshot.data);
        free(metadata->repairs);
        free(metadata);
    }

    tracks_syncs = false;
    hash_table_fini(&all_transitions);
    hash_table_fini(&all_metadata);
    return 0;
}

/* ---- logs ----------------------------------------------------------------------------------- */

/* A record is known by its offset and its epoch. Unused elements are zero. */
struct log {
    uint8_t end;
    uint8_t epochs[WRITES_MAX];
};

struct world {
    const struct metadata *metadata;
    struct log logs[NODES], acknowledged;
    uint8_t writes;
    uint8_t epoch;   /* counts only the leader epochs that have a record */
    bool epoch_used; /* the current leader epoch has one */
    uint8_t losers;  /* the set of nodes that have lost records since the ISR was large enough */
    /* The next two stay zero unless `tracks_syncs`, because they multiply the states. */
    uint8_t synced[NODES]; /* the synced end of each log */
    uint8_t settled;       /* the acknowledged records at the last change of the partition */
};

static const struct catalog_partition *partition(const struct world *w)
{
    return w->metadata->topic->partitions;
}

static bool is_in(const struct world *w, uint32_t set, int32_t node)
{
    int replica = catalog_replica_index(partition(w), node);
    return replica >= 0 && (set >> replica & 1u) != 0;
}

static uint8_t common_end(const struct log *a, const struct log *b)
{
    uint8_t end = 0;
    while (end < a->end && end < b->end && a->epochs[end] == b->epochs[end]) {
        end++;
    }
    return end;
}

static void log_truncate(struct log *log, uint8_t end)
{
    while (log->end > end) {
        log->epochs[--log->end] = 0;
    }
}

/* The number of acknowledged records that a node has. */
static uint8_t kept_by(const struct world *w, int32_t node)
{
    return common_end(&w->logs[node], &w->acknowledged);
}

static void lose_records(struct world *w, int32_t node, uint8_t end)
{
    if (end < kept_by(w, node)) {
        w->losers |= (uint8_t)(1u << node);
    }
    log_truncate(&w->logs[node], end);
}

/* The leader acknowledges as early as it may, which puts the most at stake. */
static void acknowledge(struct world *w)
{
    const struct catalog_partition *p = partition(w);
    if (p->leader < 0 || (uint32_t)__builtin_popcount(p->isr) < p->min_insync) {
        return;
    }

    /* Enough replicas are in sync again, so no earlier failure excuses a loss. */
    w->losers = 0;

    struct log everywhere = w->logs[p->leader];
    for (uint32_t set = p->isr; set != 0; set &= set - 1) {
        const struct log *log = &w->logs[p->replicas[__builtin_ctz(set)]];
        log_truncate(&everywhere, common_end(&everywhere, log));
    }
    if (everywhere.end > w->acknowledged.end) {
        w->acknowledged = everywhere;
    }
}

/* True if DURABILITY.md allows the loss of the records that the leader lacks. */
static bool loss_is_allowed(const struct world *w)
{
    if (__builtin_popcount(w->losers) >= 2) {
        return true;
    }

    /* A replica outside the ISR may happen to have the record. It must win, unless the leader has a
     * later record there: that one could just as well be the acknowledged one. */
    const struct log *elected = &w->logs[partition(w)->leader];
    uint8_t lost = kept_by(w, partition(w)->leader);
    bool has_later_record = elected->epochs[lost] > w->acknowledged.epochs[lost];

    for (int32_t node = 0; node < NODES; node++) {
        if (kept_by(w, node) > lost && !has_later_record) {
            return false;
        }
    }
    return partition(w)->min_insync == 1;
}

/* True if the change from `before` to `w` has dropped a synced record that is not synced on every
 * member of the ISR. */
static bool drops_synced_copy(const struct world *before, const struct world *w)
{
    const struct catalog_partition *p = partition(before);
    uint32_t copies = ~p->joining | p->isr | p->eligible | p->may_lack_records;
    uint8_t dropped_end = 0;
    uint8_t remaining_end = WRITES_MAX;

    for (int32_t node = 0; node < NODES; node++) {
        uint8_t end = (uint8_t)MIN(w->synced[node], kept_by(w, node));
        if (is_in(w, partition(w)->isr, node)) {
            remaining_end = (uint8_t)MIN(remaining_end, end);
        } else if (is_in(before, copies, node) && !is_in(w, UINT32_MAX, node)) {
            dropped_end = (uint8_t)MAX(dropped_end, end);
        }
    }
    return remaining_end < MIN(dropped_end, w->settled);
}

/* @return as explore_model.step */
static const char *follow(struct world *w, const struct transition *transition)
{
    const struct world before = *w;
    w->metadata = transition->to;
    if (tracks_syncs && w->metadata != before.metadata && !transition->reports_sync) {
        w->settled = w->acknowledged.end;
    }
    if (drops_synced_copy(&before, w)) {
        return "a move drops a synced copy before its replacement is synced";
    }

    w->epoch_used = w->epoch_used && !transition->new_epoch;

    int32_t leader = partition(w)->leader;
    if (leader >= 0 && kept_by(w, leader) < w->acknowledged.end) {
        if (!transition->unclean || !loss_is_allowed(w)) {
            return "the leader lacks an acknowledged record";
        }
        log_truncate(&w->acknowledged, kept_by(w, leader));
    }
    return NULL;
}

/* Apply a command, which this function frees. @return as explore_model.step */
static const char *commit(struct world *w, uint8_t *command, const size_t *len)
{
    return follow(w, transition_of(w->metadata, command, *len));
}

/* ---- events --------------------------------------------------------------------------------- */

/* Each event returns as explore_model.step does. */

static const char *append(struct world *w, int32_t node)
{
    if (node == partition(w)->leader && w->writes < WRITES_MAX) {
        w->writes++;
        w->epoch = (uint8_t)(w->epoch + !w->epoch_used);
        w->epoch_used = true;
        w->logs[node].epochs[w->logs[node].end++] = w->epoch;
    }
    return NULL;
}

/* A follower truncates a log that has diverged, or else copies one record. */
static const char *fetch(struct world *w, int32_t node)
{
    if (partition(w)->leader < 0) {
        return NULL;
    }

    const struct log *leader = &w->logs[partition(w)->leader];
    struct log *log = &w->logs[node];
    uint8_t end = common_end(log, leader);
    if (end < log->end) {
        log_truncate(log, end);
    } else if (end < leader->end) {
        log->epochs[log->end++] = leader->epochs[end];
    }
    return NULL;
}

/* The leader removes a member for any reason, or adds a replica that has caught up. A handover adds
 * an eligible replica without seeing its log (recovery/handover.c). */
static const char *change_isr(struct world *w, int32_t node)
{
    const struct catalog_partition *p = partition(w);
    if (p->leader < 0 || node == p->leader) {
        return NULL;
    }

    const struct log *log = &w->logs[node];
    bool caught_up =
        common_end(log, &w->logs[p->leader]) == log->end && kept_by(w, node) == w->acknowledged.end;
    if (!is_in(w, p->isr | (p->eligible & ~p->restarted), node) && !caught_up) {
        return NULL;
    }

    int32_t nodes[NODES];
    uint64_t incarnations[NODES];
    struct catalog_isr isr = {.id = topic_id,
                              .partition_epoch = p->epoch,
                              .leader_epoch = p->leader_epoch,
                              .nodes = nodes,
                              .incarnations = incarnations};
    for (int32_t id = 0; id < NODES; id++) {
        if (is_in(w, p->isr, id) != (id == node)) {
            incarnations[isr.count] = catalog_node(w->metadata->image, id)->incarnation;
            nodes[isr.count++] = id;
        }
    }

    size_t len;
    return commit(w, catalog_encode_isr(&isr, 1, &len), &len);
}

static const char *toggle_fence(struct world *w, int32_t node)
{
    bool up = catalog_node_is_up(w->metadata->image, node);
    size_t len;
    return commit(w, catalog_encode_node(node, 0, up ? CATALOG_FENCE : CATALOG_UNFENCE, 0, &len),
                  &len);
}

static const char *start(struct world *w, struct catalog_node node, enum catalog_node_end end)
{
    const uint64_t known = node.incarnation++;
    const struct catalog_register reg = {
        .node = &node, .known = &known, .known_count = 1, .end = end, .seen = UINT64_MAX};
    size_t len;
    return commit(w, catalog_encode_register(&reg, &len), &len);
}

static const char *restart(struct world *w, int32_t node)
{
    return start(w, *catalog_node(w->metadata->image, node), CATALOG_END_STOPPED);
}

static const char *crash(struct world *w, int32_t node)
{
    return start(w, *catalog_node(w->metadata->image, node), CATALOG_END_KILLED);
}

static const char *lose_power(struct world *w, int32_t node)
{
    return start(w, *catalog_node(w->metadata->image, node), CATALOG_END_POWER_LOST);
}

/* Repeated, this event loses any number of records. */
static const char *lose_power_and_record(struct world *w, int32_t node)
{
    uint8_t synced_end = catalog_syncs_commits(w->metadata->topic) ? kept_by(w, node) : 0;
    synced_end = (uint8_t)MAX(synced_end, w->synced[node]);
    if (w->logs[node].end == synced_end) {
        return NULL;
    }

    lose_records(w, node, (uint8_t)(w->logs[node].end - 1));
    return lose_power(w, node);
}

static const char *lose_disk(struct world *w, int32_t node)
{
    struct catalog_node replaced = *catalog_node(w->metadata->image, node);
    if (!replaced.fenced) {
        return NULL; /* the cluster refuses the new disk until then */
    }

    replaced.disk_id[0]++;
    lose_records(w, node, 0);
    return start(w, replaced, CATALOG_END_KILLED);
}

static const char *report(struct world *w, int32_t node, enum catalog_replica_state state)
{
    const struct catalog_report entry = {.id = topic_id,
                                         .partition_epoch = partition(w)->epoch,
                                         .node = node,
                                         .incarnation =
                                             catalog_node(w->metadata->image, node)->incarnation,
                                         .state = state};
    size_t len;
    return commit(w, catalog_encode_report(&entry, &len), &len);
}

static const char *stall_disk(struct world *w, int32_t node)
{
    return report(w, node, CATALOG_BEHIND);
}

/* The disk keeps its data, as when it is not mounted. */
static const char *fail_disk(struct world *w, int32_t node)
{
    int replica = catalog_replica_index(partition(w), node);
    return report(
        w, node,
        catalog_failure_state(w->metadata->image, partition(w), replica, /* corrupt */ false));
}

/* Move the first replica to the spare node or back. Either cancels the other. */
static const char *move(struct world *w, int32_t node)
{
    if (node != partition(w)->replicas[0]) {
        return NULL;
    }

    const int32_t replicas[] = {node == SPARE ? 0 : SPARE, 1, 2};
    const struct catalog_move entry = {.id = topic_id,
                                       .partition_epoch = partition(w)->epoch,
                                       .replicas = replicas,
                                       .replica_count = (uint32_t)w->metadata->topic->replication};
    size_t len;
    return commit(w, catalog_encode_reassign(&entry, 1, &len), &len);
}

/* Lower the replication factor, so that only this replica remains. */
static const char *keep_only(struct world *w, int32_t node)
{
    const struct catalog_move entry = {.id = topic_id,
                                       .partition_epoch = partition(w)->epoch,
                                       .replicas = &node,
                                       .replica_count = 1};
    size_t len;
    return tracks_syncs ? commit(w, catalog_encode_reassign(&entry, 1, &len), &len) : NULL;
}

/* Storage syncs a log in the background, or at a normal stop. */
static const char *sync_log(struct world *w, int32_t node)
{
    if (tracks_syncs) {
        w->synced[node] = w->logs[node].end;
    }
    return NULL;
}

/* A replica syncs its log, and reports that. The cluster must ignore a report that it does not
 * wait for. */
static const char *report_sync(struct world *w, int32_t node)
{
    const struct catalog_report entry = {.id = topic_id,
                                         .partition_epoch = partition(w)->epoch,
                                         .node = node,
                                         .incarnation =
                                             catalog_node(w->metadata->image, node)->incarnation};
    size_t len;
    uint8_t *command = catalog_encode_synced(&entry, 1, &len);
    struct transition *transition = transition_of(w->metadata, command, len);
    transition->reports_sync = true;

    (void)sync_log(w, node);
    return follow(w, transition);
}

static uint32_t reasons_seen; /* the set of the reasons of all automatic moves */

/* Plan after all waiting times have passed. Returns NULL if nothing moves.
 * @param disk_down  the node that has reported its disk as down, or NODES */
static const struct transition *plan_repair(const struct metadata *from, int32_t disk_down)
{
    static const struct catalog_disk disks[] = {{.storage = "d"}, {.storage = "d", .down = true}};
    const struct catalog_replica_size size = {.id = {topic_id[0]}};
    struct catalog_node_space reports[NODES];
    for (int32_t id = 0; id < NODES; id++) {
        reports[id] = (struct catalog_node_space){.node = id,
                                                  .disks = &disks[id == disk_down],
                                                  .disk_count = 1,
                                                  .replicas = &size,
                                                  .replica_count = 1};
    }

    const struct catalog_space space = {.nodes = reports, .count = NODES};
    struct catalog_timers timers = {.image = NULL};
    catalog_timers_follow(&timers, from->image, 1);
    catalog_timers_update(&timers, &space, 1, 0, false);

    const struct catalog_repair input = {.space = &space,
                                         .failures = timers.failures,
                                         .failure_count = timers.failure_count,
                                         .moving_max = 1,
                                         .settled_index = UINT64_MAX};
    struct catalog_repair_plan out;
    assert_int_equal(catalog_plan_repair(from->image, &input, &out, NULL), STI_OK);

    const struct transition *transition = NULL;
    if (out.plan.count > 0) {
        size_t len;
        uint8_t *command = catalog_encode_reassign(out.plan.moves, out.plan.count, &len);
        transition = transition_of(from, command, len);
        reasons_seen |= 1u << out.decisions[0].reason;
    }

    catalog_repair_plan_fini(&out);
    catalog_timers_fini(&timers);
    return transition;
}

/* The controller begins or cancels a repair. A report may be late, so any disk can seem down. */
static const char *repair(struct world *w, int32_t disk_down)
{
    struct repair *known = &w->metadata->repairs[disk_down];
    if (!known->planned) {
        *known =
            (struct repair){.planned = true, .transition = plan_repair(w->metadata, disk_down)};
    }

    if (known->transition == NULL) {
        return NULL;
    }
    if (known->transition->to == w->metadata) {
        return "an automatic move changes nothing, and would be planned for ever";
    }
    return partition(w)->leader < 0 ? "a partition without a leader is moved"
                                    : follow(w, known->transition);
}

/* The high watermark is 0, because a crash can lose it. */
static struct broker_replica_end end_of(const struct log *log, bool disk_down)
{
    struct broker_replica_end end = {
        .known = !disk_down, .failed = disk_down, .epoch = -1, .end = log->end};
    for (uint8_t offset = 0; offset < log->end; offset++) {
        if (log->epochs[offset] != end.epoch) {
            end.epoch = log->epochs[offset];
            end.epochs[end.epoch_count++] =
                (struct sti_epoch_entry){.epoch = end.epoch, .start_offset = offset};
        }
    }
    return end;
}

/* Compare the logs, after all waiting times have passed.
 * @param disks_down  the set of nodes whose disk hangs or fails at that moment */
static const char *compare_logs(struct world *w, uint32_t disks_down, bool forced)
{
    const struct catalog_partition *p = partition(w);
    if (!forced && !broker_log_election_is_due(w->metadata->image, w->metadata->topic, p)) {
        return NULL;
    }

    struct broker_replica_end ends[NODES] = {0};
    uint32_t up = catalog_replicas_up(w->metadata->image, p);
    for (uint32_t set = up; set != 0; set &= set - 1) {
        int replica = __builtin_ctz(set);
        int32_t node = p->replicas[replica];
        ends[replica] = end_of(&w->logs[node], (disks_down >> node & 1u) != 0);
    }

    const struct broker_log_election election = {
        .partition = p, .ends = ends, .up = up, .sessions = UINT64_MAX, .forced = forced};
    struct catalog_elect entry = {.id = topic_id, .partition_epoch = p->epoch, .leader = -1};
    int32_t awaited;
    if (broker_log_elect(&election, &entry, &awaited) != STI_OK) {
        return NULL;
    }

    size_t len;
    return commit(w, catalog_encode_elect(&entry, 1, 0, &len), &len);
}

static const struct {
    const char *(*run)(struct world *w, int32_t node);
    const char *text;
} node_events[] = {
    {append, "appends a record"},
    {fetch, "fetches"},
    {change_isr, "joins or leaves the ISR"},
    {toggle_fence, "is fenced or unfenced"},
    {restart, "restarts"},
    {crash, "starts after a crash"},
    {lose_power, "starts after a power failure"},
    {lose_power_and_record, "loses power and a record"},
    {lose_disk, "starts with an empty disk"},
    {stall_disk, "reports a stalled disk"},
    {fail_disk, "reports a failed disk"},
    {move, "begins to move its replica"},
    {keep_only, "is to be the only replica"},
    {sync_log, "syncs its log"},
    {report_sync, "reports a sync"},
};

/* The events of each node come first, then a comparison for each set of disks that are down, and
 * then a plan with the disk of each node down, and with none. */
enum {
    NODE_EVENTS = NODES * countof(node_events),
    FIRST_PLAN = NODE_EVENTS + (1 << NODES),
    EVENTS = FIRST_PLAN + NODES + 1
};

/* ---- the model ------------------------------------------------------------------------------ */

static const char *step(void *state, unsigned event)
{
    struct world *w = state;
    const struct world before = *w;
    int32_t node = (int32_t)(event % NODES);

    const char *violation = NULL;
    if (event >= FIRST_PLAN) {
        violation = repair(w, (int32_t)(event - FIRST_PLAN));
    } else if (event >= NODE_EVENTS) {
        violation = compare_logs(w, event - NODE_EVENTS, /* forced */ false);
    } else if (is_in(w, UINT32_MAX, node)) {
        violation = node_events[event / NODES].run(w, node);
    }
    if (violation != NULL || memcmp(w, &before, sizeof before) == 0) {
        return violation;
    }

    acknowledge(w);
    for (int32_t id = 0; id < NODES; id++) {
        if (!is_in(w, UINT32_MAX, id)) {
            log_truncate(&w->logs[id], 0); /* the replica has moved away */
        }
        w->synced[id] = (uint8_t)MIN(w->synced[id], w->logs[id].end);
    }
    return NULL;
}

static const char *check_recovery(const void *state)
{
    struct world w = *(const struct world *)state;

    /* The search reaches these steps too, and reports their violations with the sequence. */
    for (int32_t node = 0; node < NODES && partition(&w)->leader < 0; node++) {
        if (!catalog_node_is_up(w.metadata->image, node)) {
            (void)toggle_fence(&w, node);
        }
    }

    const struct catalog_partition *p = partition(&w);
    (void)compare_logs(&w, 0, /* forced */ (p->isr | p->eligible | p->may_lack_records) == 0);
    return partition(&w)->leader < 0 ? "there is no leader once all nodes and disks work" : NULL;
}

static void print_set(const struct world *w, const char *name, uint32_t set)
{
    printf(" %s=", name);
    for (int32_t node = 0; node < NODES; node++) {
        putchar(is_in(w, set, node) ? '0' + node : '.');
    }
}

static void print_log(const struct log *log)
{
    putchar(' ');
    for (int i = 0; i < WRITES_MAX; i++) {
        putchar(i < log->end ? 'a' + log->epochs[i] - 1 : '.');
    }
}

static void print(const void *state, unsigned event)
{
    const struct world *w = state;
    const struct catalog_partition *p = partition(w);

    if (event < NODE_EVENTS) {
        printf("  node %u %-29s", event % NODES, node_events[event / NODES].text);
    } else if (event >= FIRST_PLAN) {
        printf("  plan, with the disks 0x%x down       ",
               (1u << (event - FIRST_PLAN)) % (1u << NODES));
    } else {
        printf("  election, with the disks 0x%x down   ", event - NODE_EVENTS);
    }

    printf(" leader=%-2d", p->leader);
    print_set(w, "up", catalog_replicas_up(w->metadata->image, p));
    print_set(w, "isr", p->isr);
    print_set(w, "eligible", p->eligible);
    print_set(w, "may_lack", p->may_lack_records);

    printf(" logs");
    for (int32_t node = 0; node < NODES; node++) {
        print_log(&w->logs[node]);
    }
    printf(" acknowledged");
    print_log(&w->acknowledged);
    putchar('\n');
}

static void prepare(struct catalog_image **image, uint8_t *command, const size_t *len)
{
    *image = image_after(*image, command, *len);
    free(command);
}

static struct world world_with(int32_t replication, const struct catalog_setting *setting,
                               int32_t bystanders)
{
    struct catalog_image *image = catalog_image_copy(NULL, 0);
    size_t len;

    for (int32_t id = 0; id < NODES + bystanders; id++) {
        const struct catalog_node node = {.id = id,
                                          .incarnation = 1,
                                          .level = CATALOG_LEVEL,
                                          .address = "",
                                          .rack = "",
                                          .version = ""};
        prepare(&image, catalog_encode_register(&(struct catalog_register){.node = &node}, &len),
                &len);
    }
    prepare(&image, catalog_encode_level(CATALOG_LEVEL, &len), &len);

    const struct catalog_create topic = {.name = "t",
                                         .id = topic_id,
                                         .partitions = 1,
                                         .replication = replication,
                                         .replicas = (const int32_t[]){0, 1, 2},
                                         .settings = setting,
                                         .setting_count = setting != NULL};
    prepare(&image, catalog_encode_create(&topic, &len), &len);

    const struct catalog_create other = {.name = "other",
                                         .id = (const uint8_t[16]){2},
                                         .partitions = 1,
                                         .replication = bystanders,
                                         .replicas =
                                             (const int32_t[]){NODES, NODES + 1, NODES + 2}};
    if (bystanders > 0) {
        prepare(&image, catalog_encode_create(&other, &len), &len);
    }
    return (struct world){.metadata = metadata_of(image)};
}

static void check_from(const char *name, struct world initial, unsigned events, unsigned depth)
{
    const struct explore_model model = {.name = name,
                                        .state_size = sizeof initial,
                                        .event_count = events,
                                        .step = step,
                                        .check = check_recovery,
                                        .print = print};
    assert_true(explore(&model, &initial, depth) > 1000);
}

static void check_topic(const char *name, int32_t replication,
                        const struct catalog_setting *setting)
{
    unsigned depth = getenv("STREAMIT_TEST_FULL") != NULL ? FULL_DEPTH : QUICK_DEPTH;
    check_from(name, world_with(replication, setting, 0), FIRST_PLAN, depth);
}

/* Plans multiply the states. So this search is shorter, and begins with an acknowledged record and
 * a repair in progress. */
static void check_repair(const char *name, int32_t replication)
{
    struct world w = world_with(replication, NULL, BYSTANDERS);

    assert_null(append(&w, 0));
    for (int32_t node = 1; node < replication; node++) {
        assert_null(fetch(&w, node));
    }
    acknowledge(&w);

    assert_null(toggle_fence(&w, 0));
    assert_null(repair(&w, NODES));
    assert_true(w.acknowledged.end == 1 && partition(&w)->joining != 0);

    reasons_seen = 0;
    check_from(name, w, EVENTS,
               getenv("STREAMIT_TEST_FULL") != NULL ? FULL_REPAIR_DEPTH : QUICK_REPAIR_DEPTH);
    assert_int_equal(reasons_seen, 1u << CATALOG_NODE_LOST | 1u << CATALOG_DISK_LOST |
                                       1u << CATALOG_SOURCE_BACK | 1u << CATALOG_TARGET_AWAY);
}

/* This search begins with a record that only the first replica has synced, and with its move. */
static void check_move(const char *name, int32_t replication)
{
    struct world w = world_with(replication, NULL, 0);
    tracks_syncs = true;

    assert_null(append(&w, 0));
    for (int32_t node = 1; node < replication; node++) {
        assert_null(fetch(&w, node));
    }
    acknowledge(&w);
    assert_null(sync_log(&w, 0));
    assert_null(move(&w, 0));

    check_from(name, w, FIRST_PLAN,
               getenv("STREAMIT_TEST_FULL") != NULL ? FULL_REPAIR_DEPTH : QUICK_DEPTH);
}

static void test_three_replicas(void **state)
{
    (void)state;
    check_topic("three replicas", 3, NULL);
}

static void test_three_replicas_that_sync(void **state)
{
    (void)state;
    check_topic("flush.policy=commit", 3,
                &(struct catalog_setting){.key = "flush.policy", .value = "commit"});
}

static void test_two_replicas(void **state)
{
    (void)state;
    check_topic("two replicas", 2, NULL);
}

static void test_repair_of_three_replicas(void **state)
{
    (void)state;
    check_repair("repair of three replicas", 3);
}

static void test_repair_of_two_replicas(void **state)
{
    (void)state;
    check_repair("repair of two replicas", 2);
}

static void test_move_of_one_replica(void **state)
{
    (void)state;
    check_move("move of one replica", 1);
}

static void test_move_of_two_replicas(void **state)
{
    (void)state;
    check_move("move of two replicas", 2);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(test_three_replicas, metadata_clear),
        cmocka_unit_test_teardown(test_three_replicas_that_sync, metadata_clear),
        cmocka_unit_test_teardown(test_two_replicas, metadata_clear),
        cmocka_unit_test_teardown(test_repair_of_three_replicas, metadata_clear),
        cmocka_unit_test_teardown(test_repair_of_two_replicas, metadata_clear),
        cmocka_unit_test_teardown(test_move_of_one_replica, metadata_clear),
        cmocka_unit_test_teardown(test_move_of_two_replicas, metadata_clear),
    };
    return cmocka_run_group_tests_name("broker_election_model", tests, NULL, NULL);
}
