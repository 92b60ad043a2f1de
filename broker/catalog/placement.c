/* placement.c -- chooses the nodes for new partitions, and plans the moves that an operator requests.
 *
 * Nodes that are down get replicas of new partitions only if too few nodes are up.
 *
 * A plan changes the replica lists of existing partitions. First, each list gets the required
 * number of usable nodes. If those copies do not fit, they are planned again by size. A balance
 * then makes only moves that fit.
 */
#include "broker/catalog/placer.h"
#include "broker/catalog/storage_needs.h"
#include "lib/base/assert.h"
#include "lib/base/xalloc.h"
#include "streamit/auth.h"
#include "streamit/minmax.h"

static int32_t brokers(const struct catalog_image *image)
{
    int32_t count = 0;
    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        if (is_broker(image->nodes->nodes[i])) {
            count++;
        }
    }
    return count;
}

/* ---- new partitions ------------------------------------------------------------------------- */

int32_t catalog_default_replication(const struct catalog_image *image, uint32_t expected)
{
    /* Expected nodes count, or the first topics of a new cluster would get too few replicas. */
    uint32_t registered = image->nodes == NULL ? 0 : image->nodes->count;
    int32_t count = brokers(image) + (int32_t)(expected > registered ? expected - registered : 0);
    return count == 0 ? 1 : MIN(count, CATALOG_REPLICATION_DEFAULT);
}

int catalog_check_replication(const struct catalog_image *image, uint32_t expected,
                              int32_t replication, struct sti_err *err)
{
    uint32_t nodes = 0;
    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        if (!image->nodes->nodes[i]->controller_only) {
            nodes++;
        }
    }

    nodes = MAX(nodes, expected);
    if (nodes > 0 && (uint32_t)replication > nodes) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "replication %d exceeds the number of nodes in the cluster, %u",
                           replication, nodes);
    }
    if (replication > CATALOG_REPLICATION_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a partition has at most %d replicas",
                           CATALOG_REPLICATION_MAX);
    }

    return STI_OK;
}

/* Fill the empty replica lists of new partitions. There must be enough candidates. */
static void place_new(struct placer *placer, struct planned *list, uint32_t count,
                      uint32_t replication)
{
    /* The leaders come first, because the successors depend on all of them. */
    for (uint32_t i = 0; i < count; i++) {
        (void)placer_grow(placer, &list[i], 1);
    }

    for (uint32_t i = 0; i < count; i++) {
        (void)placer_grow(placer, &list[i], replication);
    }

    /* The balance adds the lists to the topic's counts itself, so take them out first. */
    placer_focus(placer, list, count, -1);
    placer_balance_new(placer, list, count);
}

int catalog_place(const struct catalog_image *image, const struct catalog_placement *placement,
                  int32_t *out, struct sti_err *err)
{
    int32_t partitions = placement->partitions;
    int32_t replication = placement->replication;

    /* A standalone node does not register, and has every replica itself. */
    if (image->nodes == NULL || image->nodes->count == 0 || partitions <= 0) {
        for (int32_t i = 0; i < partitions * replication; i++) {
            out[i] = placement->self;
        }
        return STI_OK;
    }

    const struct catalog_topic *topic = catalog_find(image, placement->topic);
    struct planned *list = calloc((size_t)partitions, sizeof *list);
    if (list == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    struct placer placer;
    if (!placer_init(&placer, image, placement->space, -1, (size_t)replication)) {
        free(list);
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    int rc = STI_OK;
    if ((size_t)replication > MIN(placer.count, (size_t)CATALOG_REPLICATION_MAX)) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE,
                         "replication %d needs as many nodes, but only %zu can take partitions now",
                         replication, placer.count);
        goto done;
    }

    /* Partitions that are added to a topic even out those that it has. */
    if (topic != NULL) {
        placer_count_topic(&placer, TOPIC, topic);
    }

    /* Without the pending lists, topics that are created together would get the same nodes. */
    for (const int32_t *at = placement->pending; at != NULL && at[0] > 0; at += 1 + at[0]) {
        placer_count_list(&placer, TOTAL, at + 1, (uint32_t)at[0], 1);
    }

    const char *storage =
        topic == NULL ? placement->storage : catalog_setting(topic, "storage", NULL);
    for (int32_t i = 0; i < partitions; i++) {
        list[i].storage = placer_storage(&placer, storage);
    }

    place_new(&placer, list, (uint32_t)partitions, (uint32_t)replication);
    for (int32_t i = 0; i < partitions; i++, out += replication) {
        memcpy(out, list[i].replicas, (size_t)replication * sizeof *out);
    }

done:
    placer_fini(&placer);
    free(list);
    return rc;
}

/* ---- plans ---------------------------------------------------------------------------------- */

static void replica_remove(struct planned *p, uint32_t at)
{
    p->count--;
    memmove(&p->replicas[at], &p->replicas[at + 1], (p->count - at) * sizeof p->replicas[0]);
}

/* The index of the replica to drop first: one that is out of sync, else one in the rack that has
 * most, on the busiest node. */
static uint32_t least_needed(struct placer *placer, const struct planned *p)
{
    enum { COSTS = 4 };
    uint32_t best = 0;
    uint32_t best_cost[COSTS] = {0};
    for (uint32_t i = 0; i < p->count; i++) {
        int replica = catalog_replica_index(p->now, p->replicas[i]);
        const struct candidate *c = candidate_of(placer, p->replicas[i]);

        placer_mark_used(placer, p, i);

        /* A node that is no candidate, because it is down, counts as the busiest. */
        bool out_of_sync = replica < 0 || (p->now->isr >> replica & 1u) == 0;
        uint32_t cost[COSTS] = {out_of_sync, UINT32_MAX, UINT32_MAX, UINT32_MAX};
        if (c != NULL) {
            cost[1] = c->in_rack;
            cost[2] = c->replicas[TOPIC];
            cost[3] = c->replicas[TOTAL];
        }

        /* A tie drops the later replica, so the preferred leader stays. */
        if (!is_less(cost, best_cost, COSTS)) {
            best = i;
            memcpy(best_cost, cost, sizeof cost);
        }
    }

    return best;
}

/* Drop the nodes that must not keep a replica, then shrink or grow the list to `wanted` replicas.
 * Returns false if too few nodes are up. */
static bool resize_replicas(struct placer *placer, struct planned *p, uint32_t wanted,
                            int32_t excluded_node)
{
    placer_count(placer, p, -1);
    for (uint32_t i = p->count; i-- > 0;) {
        const struct catalog_node *node = catalog_node(placer->image, p->replicas[i]);
        if (node == NULL || !is_broker(node) || node->id == excluded_node) {
            replica_remove(p, i);
        }
    }

    while (p->count > wanted) {
        replica_remove(p, least_needed(placer, p));
    }

    placer_count(placer, p, 1);
    return placer_grow(placer, p, wanted);
}

/* Plan the replicas of one selected partition. Returns false if too few nodes are up. */
static bool plan_one(struct placer *placer, const struct catalog_selection *selection,
                     struct planned *p)
{
    if (selection->replicas == NULL && !selection->cancel) {
        int32_t wanted = selection->replication > 0 ? selection->replication : (int32_t)p->count;

        /* An internal topic follows the number of brokers, so it does not prevent a removal. */
        if (selection->excluded_node >= 0 && catalog_is_internal(p->topic)) {
            const struct catalog_node *node = catalog_node(placer->image, selection->excluded_node);
            int32_t left = brokers(placer->image);
            if (node != NULL && is_broker(node)) {
                left--;
            }
            wanted = MIN(wanted, MAX(left, (int32_t)catalog_min_insync(p->topic, p->count)));
        }
        return resize_replicas(placer, p, (uint32_t)wanted, selection->excluded_node);
    }

    if (selection->replicas != NULL) {
        placer_set_all(placer, p, selection->replicas, selection->replica_count);
    } else {
        placer_cancel(placer, p);
    }
    return true;
}

static bool needs_move(const struct planned *p)
{
    return p->count != catalog_final_replica_count(p->now) ||
           memcmp(p->replicas, p->now->replicas, p->count * sizeof p->replicas[0]) != 0;
}

/* Check that the engine of a node can keep the settings of a partition. `c` may be NULL. */
static int engine_check(const struct candidate *c, const struct planned *p, struct sti_err *err)
{
    uint32_t missing = placer_missing(c, p);
    if (c == NULL || missing == 0) {
        return STI_OK;
    }

    return sti_err_set(err, STI_E_PRECONDITION, "%.100s-%d cannot move to node %d: its storage %s",
                       p->topic->name, planned_partition(p), c->node->id,
                       catalog_storage_problem(missing));
}

/* The same for the planned replicas. */
static int engines_check(const struct placer *placer, const struct planned *p, struct sti_err *err)
{
    int rc = STI_OK;
    for (uint32_t i = 0; rc == STI_OK && i < p->count; i++) {
        rc = engine_check(placer_node(placer, p->replicas[i]), p, err);
    }
    return rc;
}

/* Say why a partition has not found enough nodes. @return STI_E_PRECONDITION */
static int too_few_nodes(const struct placer *placer, const struct planned *p, struct sti_err *err)
{
    for (size_t i = 0; i < placer->count; i++) {
        if (engine_check(&placer->all[i], p, err) != STI_OK) {
            return STI_E_PRECONDITION;
        }
    }

    return sti_err_set(err, STI_E_PRECONDITION,
                       "%s-%d needs more nodes: only %zu can take partitions now", p->topic->name,
                       planned_partition(p), placer->count);
}

/* Plan the selected partitions of one topic. */
static int plan_topic(struct placer *placer, const struct catalog_selection *selection,
                      struct planned *list, uint32_t count, struct sti_err *err)
{
    placer_focus(placer, list, count, 1);

    for (uint32_t i = 0; i < count; i++) {
        if (!plan_one(placer, selection, &list[i])) {
            return too_few_nodes(placer, &list[i], err);
        }
        if (engines_check(placer, &list[i], err) != STI_OK) {
            return STI_E_PRECONDITION;
        }
    }

    /* A list that changes anyway may also change its order, unless the operator has given it. */
    for (bool changed = selection->replicas == NULL && !selection->cancel; changed;) {
        changed = false;
        for (uint32_t i = 0; i < count; i++) {
            if (needs_move(&list[i]) && placer_choose_successor(placer, &list[i])) {
                changed = true;
            }
        }
    }

    placer_focus(placer, list, count, -1);
    return STI_OK;
}

static void undo(struct placer *placer, struct planned *p)
{
    placer_set_all(placer, p, p->now->replicas, catalog_final_replica_count(p->now));
}

static int largest_first(const void *left, const void *right)
{
    const struct planned *a = *(struct planned *const *)left;
    const struct planned *b = *(struct planned *const *)right;
    int order = (a->bytes < b->bytes) - (a->bytes > b->bytes);
    return order != 0 ? order : (a > b) - (a < b);
}

/* Plan the moves again, and give up even counts to make them fit: the largest partition goes first,
 * to the node with the most room. @return as placer_check_space */
static int plan_by_size(struct placer *placer, const struct catalog_selection *selection,
                        struct planned *list, uint32_t count, struct sti_err *err)
{
    struct planned **moving = xcalloc(count, sizeof *moving);
    uint32_t moves = 0;
    for (struct planned *p = list; p < list + count; p++) {
        if (needs_move(p)) {
            moving[moves++] = p;
            placer_focus(placer, p, 1, 1);
            undo(placer, p);
            placer_focus(placer, p, 1, -1);
        }
    }
    qsort(moving, moves, sizeof *moving, largest_first);

    uint32_t left_out = 0;
    placer->by_room = true;
    for (uint32_t i = 0; i < moves; i++) {
        placer_focus(placer, moving[i], 1, 1);
        (void)plan_one(placer, selection, moving[i]); /* the first plan has found enough nodes */
        if (selection->partial && placer_check_space(placer, err) != STI_OK) {
            undo(placer, moving[i]);
            left_out++;
        }
        placer_focus(placer, moving[i], 1, -1);
    }

    placer->by_room = false;
    free(moving);
    return moves > 0 && left_out == moves ? STI_E_PRECONDITION : placer_check_space(placer, err);
}

/* Fill `out` with a move for each partition whose planned replicas differ from the current ones. */
static void plan_end(const struct planned *list, uint32_t count, struct catalog_plan *out)
{
    uint32_t moves = 0;
    for (uint32_t i = 0; i < count; i++) {
        moves += needs_move(&list[i]);
    }

    for (uint32_t i = 0; i < count; i++) {
        if (needs_move(&list[i])) {
            placer_add_move(out, moves, &list[i], CATALOG_MOVE_REQUESTED);
        }
    }
}

static int selection_check(const struct catalog_image *image,
                           const struct catalog_selection *selection,
                           const struct catalog_topic **topic, struct sti_err *err)
{
    *topic = selection->topic == NULL ? NULL : catalog_find(image, selection->topic);
    if (selection->topic != NULL && *topic == NULL) {
        return sti_err_set(err, STI_E_UNKNOWN_TOPIC, "topic %.249s does not exist",
                           selection->topic);
    }
    if (*topic != NULL && selection->partition >= (*topic)->partition_count) {
        return sti_err_set(err, STI_E_UNKNOWN_PARTITION, "topic %s has %d partition%s",
                           (*topic)->name, (*topic)->partition_count,
                           (*topic)->partition_count == 1 ? "" : "s");
    }
    if (selection->replica_count > CATALOG_REPLICATION_MAX ||
        selection->replication > CATALOG_REPLICATION_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a partition has at most %d replicas",
                           CATALOG_REPLICATION_MAX);
    }

    return STI_OK;
}

int catalog_plan(const struct catalog_image *image, const struct catalog_selection *selection,
                 struct catalog_plan *out, struct sti_err *err)
{
    const struct catalog_topic *only;
    struct placer placer;

    *out = (struct catalog_plan){.count = 0};
    int rc = selection_check(image, selection, &only, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (!placer_init(&placer, image, selection->space, selection->excluded_node, 0)) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    placer_load(&placer);

    /* The other partitions are counted now, so the list keeps only the selected ones. */
    struct planned *list = placer.list;
    uint32_t count = 0;
    for (const struct planned *p = list; p < list + image->partition_count; p++) {
        bool in_topic = only == NULL || only == p->topic;
        if (in_topic &&
            (selection->partition < 0 || selection->partition == planned_partition(p))) {
            memmove(&list[count++], p, sizeof *p);
        }
    }

    for (uint32_t first = 0, end = 0; rc == STI_OK && first < count; first = end) {
        while (end < count && list[end].topic == list[first].topic) {
            end++;
        }
        rc = plan_topic(&placer, selection, list + first, end - first, err);
    }

    if (rc == STI_OK && placer_check_space(&placer, NULL) != STI_OK) {
        rc = plan_by_size(&placer, selection, list, count, err);
    }

    if (rc == STI_OK) {
        if (selection->balance) {
            placer_balance(&placer, list, count);
        }
        plan_end(list, count, out);
    }

    placer_fini(&placer);
    return rc;
}

/* ---- the effect of a plan -------------------------------------------------------------------- */

/* Add the planned replicas of a partition to `sums`, which has an entry for each of placer->all. */
static void forecast_partition(const struct placer *placer, const struct planned *p,
                               struct catalog_forecast *sums)
{
    uint64_t bytes = whole_bytes(p->bytes);

    for (uint32_t i = 0; i < p->now->replica_count; i++) {
        const struct candidate *c = placer_node(placer, p->now->replicas[i]);
        if (c != NULL && c->report == NULL) {
            sums[c - placer->all].before_bytes += bytes;
        }
    }

    for (uint32_t i = 0; i < p->count; i++) {
        const struct candidate *c = placer_node(placer, p->replicas[i]);
        if (c == NULL) {
            continue;
        }

        sums[c - placer->all].after_bytes += bytes;
        if (catalog_replica_index(p->now, c->node->id) < 0) {
            sums[c - placer->all].copied_bytes += bytes;
        }
    }
}

/* Correct the sums of a node by its report: a complete replica that stays keeps its own size. */
static void forecast_reported(const struct placer *placer, const struct candidate *c,
                              struct catalog_forecast *sum)
{
    for (uint32_t i = 0; c->report != NULL && i < c->report->replica_count; i++) {
        const struct catalog_replica_size *size = &c->report->replicas[i];
        const struct planned *p = placer_find(placer, size->id, size->partition);

        sum->before_bytes += size->bytes;
        if (p != NULL && !size->behind && planned_index(p, c->node->id) < p->count) {
            sum->after_bytes -= whole_bytes(p->bytes) - size->bytes;
        }
    }
}

static void forecast_nodes(const struct placer *placer, struct catalog_forecast *out)
{
    struct catalog_forecast *sums = xcalloc(placer->node_count, sizeof *sums);
    for (uint32_t i = 0; i < placer->image->partition_count; i++) {
        forecast_partition(placer, &placer->list[i], sums);
    }

    for (size_t i = 0; i < placer->node_count; i++) {
        const struct candidate *c = placer_node(placer, placer->image->nodes->nodes[i]->id);
        STI_ASSERT(c != NULL);
        out[i] = sums[c - placer->all];
        out[i].node = c->node->id;
        forecast_reported(placer, c, &out[i]);
    }
    free(sums);
}

int catalog_forecast(const struct catalog_image *image, const struct catalog_space *space,
                     const struct catalog_plan *plan, struct catalog_forecast *out,
                     struct sti_err *err)
{
    struct placer placer;
    if (!placer_init(&placer, image, space, -1, 0)) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    placer_load(&placer);

    int rc = STI_OK;
    for (uint32_t i = 0; i < plan->count; i++) {
        const struct catalog_move *move = &plan->moves[i];
        struct planned *p = placer_find(&placer, move->id, move->partition);
        if (p != NULL && move->replica_count > 0 &&
            move->replica_count <= CATALOG_REPLICATION_MAX) {
            placer_focus(&placer, p, 1, 1);
            placer_set_all(&placer, p, move->replicas, move->replica_count);
            placer_focus(&placer, p, 1, -1);
            if (rc == STI_OK) {
                rc = engines_check(&placer, p, err);
            }
        }
    }

    if (out != NULL) {
        forecast_nodes(&placer, out);
    }

    if (rc == STI_OK) {
        rc = placer_check_space(&placer, err);
    }
    placer_fini(&placer);
    return rc;
}
