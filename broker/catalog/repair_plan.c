/* repair_plan.c -- plans the moves that the controller makes by itself.
 *
 * A plan has three steps (decisions/metadata.md#repair-and-relief):
 *
 *     review  Cancel the automatic moves that are not needed any more, or cannot end.
 *     repair  Replace replicas that have failed for long (replica_timers.h).
 *     relief  Move replicas off disks that are nearly full.
 *
 * A move replaces one replica, which the catalog drops only when the new one is in sync. The moves
 * end: a repair leaves one failed replica fewer, and a relief never makes another disk need one.
 * Neither does a repair, unless the producers of its partition are waiting for it. Otherwise it
 * also leaves room for growth, because a copy brings the writes of its partition to the disk.
 */
#include <stdio.h>
#include <stdlib.h>

#include "broker/catalog/placer.h"
#include "lib/base/assert.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

/* Cancellations copy nothing, so moving_max does not limit them. */
enum { CANCELLATIONS_MAX = 64 };

/* A repair leaves room for the data to grow by at most this factor. */
enum { GROWTH_MAX = 2 };

/* In place of a reason: nothing prevents the move. */
#define NO_OBSTACLE CATALOG_NO_REASON

/* A partition in a list that is sorted by `rank`, the lowest first. */
struct ranked {
    struct planned *p;
    double rank;
};

/* What a plan adds to a partition. In the sets, bit i stands for now->replicas[i]. */
struct marks {
    uint32_t failed;  /* the replicas in `failures` */
    uint32_t stalled; /* those of them whose node and disk work */
    uint32_t overdue; /* those that have failed for long enough */
    bool decided;     /* this plan has dealt with the partition */
};

struct repairer {
    struct placer placer;
    const struct catalog_repair *in;
    struct catalog_repair_plan *out;
    uint32_t capacity;        /* of out->plan and out->decisions */
    uint32_t copies, repairs; /* moves that are copying, and the repairs among them */
    struct marks *marks;      /* for each partition */
};

const char *catalog_reason_text(enum catalog_reason reason)
{
    static const char *const texts[CATALOG_REASONS] = {
        [CATALOG_NODE_LOST] =
            "the node has been down or in a crash loop for broker.repair_after_ms",
        [CATALOG_DISK_LOST] = "the disk has been down for broker.repair_after_ms",
        [CATALOG_REPLICA_STALLED] =
            "the replica could not store records or reach its leader for broker.repair_after_ms",
        [CATALOG_DISK_NEARLY_FULL] = "the disk is nearly full",
        [CATALOG_SOURCE_BACK] = "the replica is in sync again, or its node is draining",
        [CATALOG_TARGET_AWAY] = "the new replica has failed",
        [CATALOG_TARGET_FULL] = "the disk of the new replica is nearly full",
        [CATALOG_WAITS_NOT_DUE] = "broker.repair_after_ms has not passed yet",
        [CATALOG_WAITS_OUTAGE] =
            "more than a third of the nodes with replicas are down, or most followers lag",
        [CATALOG_WAITS_DRAINED] = "the node is draining",
        [CATALOG_WAITS_NO_LEADER] = "the partition has no leader to copy from",
        [CATALOG_WAITS_OPERATOR] =
            "an operator has recently moved the partition, or cancelled its move",
        [CATALOG_WAITS_NO_NODE] = "no other node can take a replica",
        [CATALOG_WAITS_RACK] = "the partition would be in fewer racks",
        [CATALOG_WAITS_REPORT] = "a node has not reported its sizes yet",
        [CATALOG_WAITS_NO_ROOM] = "no other node has enough disk space",
        [CATALOG_WAITS_TURN] = "other moves must end first",
        [CATALOG_WAITS_NO_RELIEF] =
            "the disk is nearly full, and no large replica can move to a disk with much more room"};

    STI_ASSERT(reason < CATALOG_REASONS);
    return texts[reason];
}

/* ---- failures ------------------------------------------------------------------------------- */

static struct marks *marks_of(const struct repairer *r, const struct planned *p)
{
    return &r->marks[p - r->placer.list];
}

static bool has_bit(uint32_t set, uint32_t at)
{
    return (set >> at & 1u) != 0;
}

static bool disk_is_down(const struct candidate *c, const struct planned *p)
{
    const struct planned_disk *disk = placer_disk(c, p->storage);
    return disk != NULL && disk->report->down;
}

/* True if the node or the disk of a replica is down. */
static bool is_down(const struct repairer *r, const struct planned *p, int32_t node)
{
    const struct candidate *c = placer_node(&r->placer, node);
    return c == NULL || c->node->fenced || disk_is_down(c, p);
}

/* The set of the replicas that fail. The last in-sync one has no timer, but it may be down too. */
static uint32_t failed_replicas(const struct repairer *r, const struct planned *p)
{
    /* The planned list is faster to read, but lacks the sources of a move. */
    const int32_t *replicas = p->moving ? p->now->replicas : p->replicas;
    uint32_t count = p->moving ? p->now->replica_count : p->count;
    uint32_t failed = marks_of(r, p)->failed;

    for (uint32_t i = 0; i < count; i++) {
        failed |= (uint32_t)is_down(r, p, replicas[i]) << i;
    }
    return failed;
}

/* The set of the replicas that the move in progress has added, and that are not in sync yet. */
static uint32_t copying_replicas(const struct planned *p)
{
    return p->now->joining & catalog_replica_mask(p->now->target) & ~p->now->isr;
}

/* The last in-sync replica stays the leader when its disk fails, but nothing can be copied. */
static bool has_leader(const struct repairer *r, const struct planned *p)
{
    return p->now->leader >= 0 && !is_down(r, p, p->now->leader);
}

/* How full a repair may make a disk, in percent. */
static int repair_percent(const struct planned *p)
{
    bool producers_wait = (uint32_t)__builtin_popcount(p->now->isr) < p->now->min_insync;
    return producers_wait ? CATALOG_URGENT_PERCENT : CATALOG_NEARLY_FULL_PERCENT;
}

static void mark_failures(struct repairer *r)
{
    for (uint32_t i = 0; i < r->in->failure_count; i++) {
        const struct catalog_failure *failure = &r->in->failures[i];
        const struct planned *p = placer_find(&r->placer, failure->id, failure->partition);
        int at = p == NULL ? -1 : catalog_replica_index(p->now, failure->node);
        if (at < 0) {
            continue;
        }

        struct marks *marks = marks_of(r, p);
        marks->failed |= 1u << at;
        marks->stalled |= (uint32_t)(failure->cause == CATALOG_REPLICA_STALLED) << at;
        marks->overdue |= (uint32_t)failure->overdue << at;
    }
}

/* ---- decisions ------------------------------------------------------------------------------ */

static struct catalog_decision decision_of(const struct planned *p, enum catalog_reason reason,
                                           int32_t node)
{
    return (struct catalog_decision){.reason = reason,
                                     .topic = p->topic,
                                     .partition = planned_partition(p),
                                     .node = node,
                                     .target = -1,
                                     .bytes = whole_bytes(p->bytes)};
}

static void add_waiting(struct repairer *r, const struct planned *p, enum catalog_reason reason,
                        int32_t node)
{
    struct catalog_waiting *waiting = &r->out->waiting[reason];
    if (waiting->count++ == 0) {
        waiting->first = decision_of(p, reason, node);
    }
}

static void add_move(struct repairer *r, const struct planned *p, struct catalog_decision decision,
                     enum catalog_move_reason kind)
{
    placer_add_move(&r->out->plan, r->capacity, p, kind);
    r->out->decisions[r->out->plan.count - 1] = decision;
    marks_of(r, p)->decided = true;
}

static bool is_requested_move(const struct planned *p)
{
    return p->now->target > 0 && p->now->move_reason == CATALOG_MOVE_REQUESTED;
}

/* ---- targets -------------------------------------------------------------------------------- */

static int by_value(const void *left, const void *right)
{
    double a = *(const double *)left, b = *(const double *)right;
    return (a > b) - (a < b);
}

/* The factor by which the partitions of a storage could grow until a typical disk is nearly full,
 * if no node had failed. Repairs do not change it, so one cannot justify the next.
 * @param own  the disk of `c` for that storage */
static double estimate_growth(const struct placer *placer, const struct candidate *c,
                              const struct planned_disk *own)
{
    double *rooms = xcalloc(placer->node_count, sizeof *rooms);
    size_t room_count = 0, disk_count = 0;

    for (const struct candidate *n = placer->all; n < placer->all + placer->node_count; n++) {
        const struct planned_disk *disk = placer_disk(n, own->storage);
        if (!is_broker(n->node) && n != c) { /* `c` always counts, so there is a median */
            continue;
        }

        disk_count += disk != NULL || n->report == NULL;
        if (disk != NULL && (!disk->report->down || n == c)) {
            rooms[room_count++] = placer_share(disk, CATALOG_NEARLY_FULL_PERCENT) - disk->foreign;
        }
    }

    double bytes = 0;
    for (const struct planned *p = placer->list; p < placer->list + placer->image->partition_count;
         p++) {
        bytes += placer_disk(c, p->storage) == own ? p->bytes * p->count : 0;
    }

    /* The median, because one huge or crowded disk says little about the others. */
    qsort(rooms, room_count, sizeof *rooms, by_value);
    double room = rooms[(room_count - 1) / 2] * (double)disk_count;
    free(rooms);
    return MAX(1, MIN(room / MAX(bytes, 1), GROWTH_MAX));
}

/* Set `growth` of all disks. It is computed once for each storage. */
static void set_growth(struct placer *placer)
{
    struct candidate *end = placer->all + placer->node_count;

    for (const struct candidate *c = placer->all; c < end; c++) {
        for (uint32_t k = 0; k < c->disk_count; k++) {
            if (c->disks[k].growth > 0) {
                continue;
            }

            double growth = c->disks[k].growth = estimate_growth(placer, c, &c->disks[k]);
            for (const struct candidate *other = c + 1; other < end; other++) {
                struct planned_disk *disk = placer_disk(other, c->disks[k].storage);
                if (disk != NULL) {
                    disk->growth = growth;
                }
            }
        }
    }
}

/* The bytes that an automatic move may put on a disk, if it may fill it to `percent`. */
static double fill_limit(const struct planned_disk *disk, int percent)
{
    double limit = disk->limit;
    if (percent == CATALOG_NEARLY_FULL_PERCENT && limit > disk->foreign) {
        limit = disk->foreign + (limit - disk->foreign) / disk->growth;
    }
    return MIN(limit, placer_share(disk, percent));
}

/* Why `c` cannot take the replica at index `at`. The checks are in the order of the reasons.
 * @param percent  how full its disk may become; CATALOG_RELIEVED_PERCENT stands for a relief */
static enum catalog_reason target_obstacle(const struct repairer *r, const struct planned *p,
                                           uint32_t at, const struct candidate *c, int percent)
{
    int replica = catalog_replica_index(p->now, c->node->id);
    bool unwanted = is_requested_move(p) && replica >= 0 && (p->now->joining >> replica & 1u) == 0;
    if (planned_index(p, c->node->id) < p->count || unwanted || c->node->draining ||
        placer_room(c, p) == ROOM_NO_DISK) {
        return CATALOG_WAITS_NO_NODE;
    }

    /* A repair may make the racks less even, but not fewer. */
    bool is_relief = percent == CATALOG_RELIEVED_PERCENT;
    uint32_t before = placer_in_rack(&r->placer, p, at, placer_node(&r->placer, p->replicas[at]));
    if (placer_in_rack(&r->placer, p, at, c) > before && (before == 0 || is_relief)) {
        return CATALOG_WAITS_RACK;
    }

    const struct planned_disk *disk = placer_disk(c, p->storage);
    if (disk == NULL || (is_relief && disk->uncertain)) {
        return CATALOG_WAITS_REPORT;
    }

    /* A disk that is not measured takes every repair, but it may not be any emptier. */
    bool may_be_full = is_relief && disk->report->total_bytes == 0;
    if (may_be_full || placer_peak_with(disk, c, p) > fill_limit(disk, percent)) {
        return CATALOG_WAITS_NO_ROOM;
    }
    return NO_OBSTACLE;
}

/* Bar the nodes that cannot take the replica at index `at`. Returns NO_OBSTACLE if one can, and
 * otherwise the obstacle of the node that passes the most checks. */
static enum catalog_reason find_targets(struct repairer *r, const struct planned *p, uint32_t at,
                                        int percent)
{
    /* The catalog refuses some partitions any move, such as one with too many replicas. */
    enum catalog_reason best = CATALOG_WAITS_NO_NODE;
    if (catalog_check_move(r->placer.image, p->topic, planned_partition(p), p->replicas, p->count,
                           NULL) != STI_OK) {
        return best;
    }

    for (struct candidate *c = r->placer.all; c < r->placer.all + r->placer.count; c++) {
        enum catalog_reason obstacle = target_obstacle(r, p, at, c, percent);
        c->barred = obstacle != NO_OBSTACLE;
        best = MAX(best, obstacle);
    }
    return best;
}

/* Add what the repair of the replica at index `at` lacks to the plan's missing bytes. It is
 * counted on the disk that is closest to taking it, after the repairs that wait there already. */
static void count_missing_room(struct repairer *r, const struct planned *p, uint32_t at)
{
    int percent = repair_percent(p);
    struct planned_disk *closest = NULL;
    double least = 0;

    for (struct candidate *c = r->placer.all; c < r->placer.all + r->placer.count; c++) {
        if (target_obstacle(r, p, at, c, percent) != CATALOG_WAITS_NO_ROOM) {
            continue;
        }

        struct planned_disk *disk = placer_disk(c, p->storage);
        double missing = placer_peak_with(disk, c, p) + disk->waiting - fill_limit(disk, percent);
        if (closest == NULL || missing < least) {
            closest = disk;
            least = missing;
        }
    }

    if (closest != NULL) {
        r->out->missing_bytes =
            whole_bytes((double)r->out->missing_bytes + MAX(least - closest->missing, 0));
        closest->missing = MAX(closest->missing, least);
        closest->waiting += p->bytes;
    }
}

/* Move the replica at index `at` to the best of the nodes that find_targets has just found. */
static void start_move(struct repairer *r, struct planned *p, uint32_t at,
                       enum catalog_reason reason, enum catalog_move_reason kind)
{
    struct catalog_decision decision = decision_of(p, reason, p->replicas[at]);
    const struct planned *first = p - planned_partition(p);

    placer_focus(&r->placer, first, (uint32_t)p->topic->partition_count, 1);
    const struct candidate *target = placer_choose(&r->placer, p, at);
    STI_ASSERT(target != NULL);
    placer_set(&r->placer, p, at, target->node->id);
    placer_focus(&r->placer, first, (uint32_t)p->topic->partition_count, -1);

    decision.target = target->node->id;
    add_move(r, p, decision, kind);
    r->copies++;
}

/* ---- outages -------------------------------------------------------------------------------- */

/* What the partitions show about a node. */
struct node_state {
    bool works; /* it has a replica that does not fail */
    bool fails; /* it is down now, and a repair would copy one of its replicas */
    bool lags;  /* it is up, and one of its followers is slow */
};

struct survey {
    struct node_state *nodes; /* one for each of placer.all */
    uint32_t followers, lagging;
};

/* True if a repair that is not urgent could replace the replica at index `at`, or does. */
static bool can_move(struct repairer *r, const struct planned *p, uint32_t at)
{
    if (at >= p->count) {
        return true;
    }

    enum catalog_reason obstacle = find_targets(r, p, at, CATALOG_NEARLY_FULL_PERCENT);
    return obstacle == NO_OBSTACLE || obstacle == CATALOG_WAITS_REPORT;
}

static void survey_partition(struct repairer *r, const struct planned *p, uint32_t failed,
                             struct survey *survey)
{
    const struct marks *marks = marks_of(r, p);
    bool led = has_leader(r, p);

    for (uint32_t at = 0; at < p->now->replica_count; at++) {
        const struct candidate *c = placer_node(&r->placer, p->now->replicas[at]);
        if (c == NULL) {
            continue;
        }

        struct node_state *node = &survey->nodes[c - r->placer.all];
        node->works |= !has_bit(failed, at);

        /* An outage stops the timers, so whatever lasts must not count: it would keep the later
         * failures waiting for ever. A copy is out of sync by its nature. */
        bool is_known = c->node->draining || has_bit(marks->overdue | copying_replicas(p), at);
        if (!led || is_known || c->node->id == p->now->leader) {
            continue;
        }

        /* A stalled follower shows no overload, and waiting would not help it. */
        survey->followers++;
        if (has_bit(failed & ~marks->stalled, at)) {
            node->fails = node->fails || can_move(r, p, at);
        } else if (!has_bit(p->now->isr | marks->stalled, at)) {
            node->lags = true;
            survey->lagging++;
        }
    }
}

/* An outage is many nodes that fail now: more than a third, or those of most followers. Their
 * cause is probably shared, and copies would add to it. A single node is never an outage. */
static bool is_outage(const struct placer *placer, const struct survey *survey)
{
    size_t holders = 0;
    size_t failing = 0;
    size_t lagging = 0;

    for (const struct node_state *n = survey->nodes; n < survey->nodes + placer->node_count; n++) {
        holders += n->works || n->fails;
        failing += n->fails;
        lagging += n->lags;
    }

    return (failing > 1 && failing * 3 > holders) ||
           (lagging > 1 && survey->lagging * 2 > survey->followers);
}

/* List the partitions that are moving or have a failed replica, ranked by their live replicas.
 * Also find out whether there is an outage.
 * @param queue  room for all partitions
 * @return their number */
static uint32_t list_for_repair(struct repairer *r, struct ranked *queue)
{
    const struct placer *placer = &r->placer;
    struct survey survey = {.nodes = xcalloc(placer->node_count, sizeof *survey.nodes)};
    uint32_t count = 0;

    for (struct planned *p = placer->list; p < placer->list + placer->image->partition_count; p++) {
        uint32_t failed = failed_replicas(r, p);
        survey_partition(r, p, failed, &survey);

        if (failed != 0 || p->moving) {
            queue[count++] =
                (struct ranked){.p = p, .rank = __builtin_popcount(p->now->isr & ~failed)};
        }
    }

    r->out->outage = is_outage(placer, &survey);
    free(survey.nodes);
    return count;
}

/* ---- review --------------------------------------------------------------------------------- */

/* True if the copies to a node do not fit below `percent` of its disk, and have used the space
 * that there was. Until then, retention may make room. */
static bool is_out_of_space(const struct repairer *r, const struct planned *p, int32_t node,
                            int percent)
{
    const struct planned_disk *disk = placer_disk(placer_node(&r->placer, node), p->storage);
    if (disk == NULL || disk->peak <= fill_limit(disk, percent)) {
        return false;
    }

    double used = (double)disk->report->total_bytes - (double)disk->report->free_bytes;
    return used >= fill_limit(disk, percent) - placer_share(disk, 1);
}

/* Returns a node that an automatic move is leaving, if it need not leave any. Otherwise -1. */
static int32_t source_that_can_stay(const struct repairer *r, const struct planned *p)
{
    const struct catalog_partition *now = p->now;
    int32_t source = -1;

    for (uint32_t i = now->target; i < now->replica_count; i++) {
        const struct candidate *c = placer_node(&r->placer, now->replicas[i]);
        if (c == NULL || has_bit(now->joining, i)) {
            continue;
        }

        /* A node that is only up again may be in a crash loop, or still unable to store records. */
        bool back = now->move_reason == CATALOG_MOVE_REPAIR && has_bit(now->isr, i) &&
                    !is_down(r, p, c->node->id);
        if (c->node->leaving || !(back || c->node->draining)) {
            return -1;
        }
        source = c->node->id;
    }
    return source;
}

static void cancel_move(struct repairer *r, struct planned *p, enum catalog_reason reason,
                        int32_t node)
{
    if (r->out->plan.count < CANCELLATIONS_MAX) {
        placer_focus(&r->placer, p, 1, 1);
        placer_cancel(&r->placer, p);
        placer_focus(&r->placer, p, 1, -1);
        add_move(r, p, decision_of(p, reason, node), p->now->move_reason);
    }
}

/* Cancel a move in progress, or count it if it is copying. One that is stuck does not count,
 * because it must not keep other partitions waiting. After a cancellation, the next plan chooses
 * another target if one is needed. */
static void review_move(struct repairer *r, struct planned *p)
{
    uint32_t added = p->now->joining & catalog_replica_mask(p->now->target);
    if (added == 0 || !has_leader(r, p)) {
        return;
    }

    bool automatic = !is_requested_move(p);
    int32_t source = automatic ? source_that_can_stay(r, p) : -1;
    if (source >= 0) {
        cancel_move(r, p, CATALOG_SOURCE_BACK, source);
        return;
    }

    /* An operator's copy may use a disk until its node pauses it. */
    bool is_repair = p->now->move_reason == CATALOG_MOVE_REPAIR;
    int percent = automatic ? repair_percent(p) : 100;
    uint32_t failed = failed_replicas(r, p);
    bool copies = false;

    for (uint32_t set = copying_replicas(p); set != 0; set &= set - 1) {
        uint32_t at = (uint32_t)__builtin_ctz(set);
        int32_t node = p->replicas[at];

        /* A repair goes straight to another target, because a new one could choose the same. */
        if (automatic && has_bit(marks_of(r, p)->overdue, at) &&
            !(is_repair && find_targets(r, p, at, percent) == NO_OBSTACLE)) {
            cancel_move(r, p, CATALOG_TARGET_AWAY, node);
            return;
        }

        /* The cancellation gives the space back. The same copy does not fit again. */
        bool full = !is_down(r, p, node) && is_out_of_space(r, p, node, percent);
        if (automatic && full) {
            cancel_move(r, p, CATALOG_TARGET_FULL, node);
            return;
        }

        copies = copies || !(has_bit(failed, at) || full);
    }

    r->copies += copies;
    r->repairs += copies && is_repair;
}

/* ---- repair --------------------------------------------------------------------------------- */

/* Why the failed replica at index `at`, on the node `c`, is not replaced now. */
static enum catalog_reason repair_obstacle(struct repairer *r, const struct planned *p, uint32_t at,
                                           const struct candidate *c)
{
    if (c->node->draining) {
        return CATALOG_WAITS_DRAINED;
    }
    if (!has_leader(r, p)) {
        return CATALOG_WAITS_NO_LEADER;
    }
    if (r->out->outage) {
        return CATALOG_WAITS_OUTAGE;
    }
    if (!has_bit(marks_of(r, p)->overdue, at)) {
        return CATALOG_WAITS_NOT_DUE;
    }
    if (p->now->requested > r->in->settled_index) {
        return CATALOG_WAITS_OPERATOR;
    }

    enum catalog_reason obstacle = find_targets(r, p, at, repair_percent(p));
    if (obstacle != NO_OBSTACLE) {
        return obstacle;
    }

    const struct candidate *leader = placer_node(&r->placer, p->now->leader);
    if (leader == NULL || leader->report == NULL || !p->measured) {
        return CATALOG_WAITS_REPORT;
    }

    /* A partition gets one copy at a time, unless the failed replica is itself a copy. */
    uint32_t copying = copying_replicas(p);
    bool busy = copying != 0 && (copying >> at & 1u) == 0;
    return busy || r->repairs >= r->in->moving_max ? CATALOG_WAITS_TURN : NO_OBSTACLE;
}

static enum catalog_reason cause_of(const struct repairer *r, const struct planned *p, uint32_t at,
                                    const struct candidate *c)
{
    if (has_bit(marks_of(r, p)->stalled, at)) {
        return CATALOG_REPLICA_STALLED;
    }
    return !c->node->fenced && disk_is_down(c, p) ? CATALOG_DISK_LOST : CATALOG_NODE_LOST;
}

/* Replace one failed replica of a partition, or record why none is replaced. */
static void repair_partition(struct repairer *r, struct planned *p)
{
    uint32_t failed = failed_replicas(r, p);
    enum catalog_reason closest = CATALOG_WAITS_NOT_DUE;
    uint32_t awaited = p->count;

    for (uint32_t at = 0; at < p->count; at++) {
        const struct candidate *c = placer_node(&r->placer, p->replicas[at]);
        if (c == NULL || c->node->leaving || !has_bit(failed, at)) {
            continue;
        }

        enum catalog_reason obstacle = repair_obstacle(r, p, at, c);
        if (obstacle == NO_OBSTACLE) {
            /* An operator's move stays one, so that no later plan cancels it. */
            start_move(r, p, at, cause_of(r, p, at, c),
                       is_requested_move(p) ? CATALOG_MOVE_REQUESTED : CATALOG_MOVE_REPAIR);
            r->repairs++;
            return;
        }

        if (obstacle >= closest) {
            closest = obstacle;
            awaited = at;
        }
    }

    if (awaited < p->count) {
        add_waiting(r, p, closest, p->replicas[awaited]);
    }
    if (closest == CATALOG_WAITS_NO_ROOM) {
        count_missing_room(r, p, awaited);
    }
}

static int by_rank(const void *left, const void *right)
{
    const struct ranked *a = left;
    const struct ranked *b = right;
    int order = (a->rank > b->rank) - (a->rank < b->rank);
    return order != 0 ? order : (a->p > b->p) - (a->p < b->p);
}

/* Review the moves in progress, and then repair the partitions with the fewest live replicas first.
 * @param queue  room for all partitions */
static void repair_all(struct repairer *r, struct ranked *queue)
{
    uint32_t count = list_for_repair(r, queue);
    qsort(queue, count, sizeof *queue, by_rank);

    for (uint32_t i = 0; i < count; i++) {
        review_move(r, queue[i].p);
    }
    for (uint32_t i = 0; i < count; i++) {
        if (!marks_of(r, queue[i].p)->decided) {
            repair_partition(r, queue[i].p);
        }
    }
}

/* ---- relief --------------------------------------------------------------------------------- */

/* The bytes that a disk must lose for its relief to end. */
static double bytes_to_lose(const struct planned_disk *disk)
{
    return disk->settled - placer_share(disk, CATALOG_RELIEVED_PERCENT);
}

static bool is_nearly_full(const struct planned_disk *disk)
{
    return disk->settled > placer_share(disk, CATALOG_NEARLY_FULL_PERCENT);
}

static bool needs_relief(const struct repairer *r, const struct candidate *c,
                         const struct planned_disk *disk)
{
    if (c->node->draining || disk->report->down || bytes_to_lose(disk) <= 0) {
        return false;
    }

    for (uint32_t i = 0; i < r->in->relieving_count; i++) {
        const struct catalog_location *begun = &r->in->relieving[i];
        if (begun->node == c->node->id && strcmp(begun->storage, disk->storage) == 0) {
            return true;
        }
    }
    return is_nearly_full(disk);
}

/* List the partitions on a disk that are worth a move, the largest first. Returns their number. */
static uint32_t list_for_relief(const struct repairer *r, const struct candidate *c,
                                const struct planned_disk *disk, struct ranked *queue)
{
    /* If every replica of the node were smaller, they would together free less than a quarter of
     * what is needed. So nothing moves because other programs have filled the disk. */
    double bytes_min = bytes_to_lose(disk) / 4 / MAX(c->replicas[TOTAL], 1);

    uint32_t count = 0;
    for (uint32_t i = 0; i < r->placer.image->partition_count; i++) {
        struct planned *p = &r->placer.list[i];
        if (p->bytes >= bytes_min && planned_index(p, c->node->id) < p->count &&
            placer_disk(c, p->storage) == disk) {
            queue[count++] = (struct ranked){.p = p, .rank = -p->bytes};
        }
    }

    qsort(queue, count, sizeof *queue, by_rank);
    return count;
}

/* True if a relief may move the replica that `c` has. Calls find_targets then. */
static bool can_relieve(struct repairer *r, const struct planned *p, const struct candidate *c)
{
    bool at_rest = !marks_of(r, p)->decided && p->now->target == 0 &&
                   p->now->requested <= r->in->settled_index;
    return at_rest && p->measured && has_leader(r, p) &&
           find_targets(r, p, planned_index(p, c->node->id), CATALOG_RELIEVED_PERCENT) ==
               NO_OBSTACLE;
}

/* Move the largest replicas off a disk, and at last the smallest that is enough. */
static void relieve(struct repairer *r, const struct candidate *c, const struct planned_disk *disk,
                    struct ranked *queue)
{
    uint32_t count = list_for_relief(r, c, disk, queue);

    for (uint32_t i = 0; i < count && bytes_to_lose(disk) > 0; i++) {
        if (r->copies >= r->in->moving_max) {
            return;
        }
        if (!can_relieve(r, queue[i].p, c)) {
            continue;
        }

        /* This stops at `i` at the latest, and leaves the targets of the chosen one. */
        uint32_t chosen = count - 1;
        while ((chosen > i && queue[chosen].p->bytes < bytes_to_lose(disk)) ||
               !can_relieve(r, queue[chosen].p, c)) {
            chosen--;
        }

        struct planned *p = queue[chosen].p;
        start_move(r, p, planned_index(p, c->node->id), CATALOG_DISK_NEARLY_FULL,
                   CATALOG_MOVE_RELIEF);
    }

    /* Without a replica that is worth a move, other programs have filled the disk. That is news
     * only if it is much fuller than others, unlike a file system that all nodes share. */
    bool waits = count > 0 ? is_nearly_full(disk) : disk->settled > disk->crowded;
    struct catalog_waiting *waiting = &r->out->waiting[CATALOG_WAITS_NO_RELIEF];
    if (waits && waiting->count++ == 0) {
        waiting->first = (struct catalog_decision){
            .reason = CATALOG_WAITS_NO_RELIEF, .node = c->node->id, .target = -1};
    }
}

static void keep_relieving(struct catalog_repair_plan *out, int32_t node, const char *storage)
{
    out->relieving = xrealloc(out->relieving, (out->relieving_count + 1u) * sizeof *out->relieving);

    struct catalog_location *location = &out->relieving[out->relieving_count++];
    *location = (struct catalog_location){.node = node};
    (void)snprintf(location->storage, sizeof location->storage, "%s", storage);
}

/* A disk that needs relief. */
struct full_disk {
    const struct candidate *c;
    const struct planned_disk *disk;
    double percent;
};

/* Relieve the fullest disks first. @param queue  room for all partitions */
static void relieve_all(struct repairer *r, struct ranked *queue)
{
    struct full_disk *full = NULL;
    size_t count = 0;

    for (const struct candidate *c = r->placer.all; c < r->placer.all + r->placer.count; c++) {
        for (uint32_t k = 0; k < c->disk_count; k++) {
            const struct planned_disk *disk = &c->disks[k];
            if (!needs_relief(r, c, disk)) {
                continue;
            }

            double percent = disk->settled / placer_share(disk, 1);
            full = xrealloc(full, (count + 1) * sizeof *full);
            size_t at = count++;
            for (; at > 0 && full[at - 1].percent < percent; at--) {
                full[at] = full[at - 1];
            }
            full[at] = (struct full_disk){.c = c, .disk = disk, .percent = percent};
        }
    }

    for (size_t i = 0; i < count; i++) {
        keep_relieving(r->out, full[i].c->node->id, full[i].disk->storage);
        if (!r->out->outage && r->copies < r->in->moving_max) {
            relieve(r, full[i].c, full[i].disk, queue);
        }
    }
    free(full);

    /* A missed report does not end a relief. */
    for (uint32_t i = 0; i < r->in->relieving_count; i++) {
        const struct candidate *c = placer_node(&r->placer, r->in->relieving[i].node);
        if (c != NULL && c->report == NULL) {
            keep_relieving(r->out, c->node->id, r->in->relieving[i].storage);
        }
    }
}

/* ---- the plan ------------------------------------------------------------------------------- */

int catalog_plan_repair(const struct catalog_image *image, const struct catalog_repair *repair,
                        struct catalog_repair_plan *out, struct sti_err *err)
{
    uint32_t partitions = image->partition_count;
    struct repairer r = {.in = repair,
                         .out = out,
                         .capacity = MIN(repair->moving_max, partitions) + CANCELLATIONS_MAX};

    *out = (struct catalog_repair_plan){.decisions = NULL};
    if (!placer_init(&r.placer, image, repair->space, -1, 0)) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    placer_load(&r.placer);
    set_growth(&r.placer);
    r.marks = xcalloc(partitions, sizeof *r.marks);
    mark_failures(&r);
    out->decisions = xcalloc(r.capacity, sizeof *out->decisions);

    struct ranked *queue = xcalloc(partitions, sizeof *queue);
    repair_all(&r, queue);
    relieve_all(&r, queue);

    free(queue);
    free(r.marks);
    placer_fini(&r.placer);
    return STI_OK;
}

void catalog_repair_plan_fini(struct catalog_repair_plan *plan)
{
    free(plan->plan.moves);
    free(plan->decisions);
    free(plan->relieving);
    *plan = (struct catalog_repair_plan){.decisions = NULL};
}
