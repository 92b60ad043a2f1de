/* placement.c -- chooses the nodes for new partitions, and plans reassignments.
 *
 * Each replica goes to the node with the fewest replicas. The first replica, which is the preferred
 * leader, goes to the node with the fewest preferred leaders. The replicas of a partition go to
 * different racks as long as unused racks are left. Nodes that are down get replicas of new
 * partitions only if too few nodes are up.
 *
 * A plan changes the replica lists of existing partitions. First, each list gets the required
 * number of usable nodes. To balance, replicas then move from busier nodes to others until no move
 * reduces the difference. A reassignment in progress counts as complete.
 */
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "broker/catalog/catalog.h"

struct candidate {
    const struct cat_node *node;
    uint32_t replicas, leads;
    bool used; /* the node has a replica of the partition that is being placed */
};

static struct candidate *candidate_of(struct candidate *all, size_t count, int32_t node)
{
    for (size_t i = 0; i < count; i++) {
        if (all[i].node->id == node) {
            return &all[i];
        }
    }
    return NULL;
}

/* Add (`sign` 1) or subtract (`sign` -1) a list of replicas from the load of the candidates. */
static void count_list(struct candidate *all, size_t count, const int32_t *replicas,
                       uint32_t replica_count, int32_t sign)
{
    for (uint32_t i = 0; i < replica_count; i++) {
        struct candidate *c = candidate_of(all, count, replicas[i]);
        if (c != NULL) {
            c->replicas += (uint32_t)sign;
            c->leads += i == 0 ? (uint32_t)sign : 0u;
        }
    }
}

static void count_loads(const struct cat_image *image, struct candidate *all, size_t count)
{
    struct cat_cursor at = {0};
    const struct cat_topic *topic;
    while ((topic = cat_next(image, &at)) != NULL) {
        for (int32_t i = 0; i < topic->partition_count; i++) {
            const struct cat_partition *p = &topic->partitions[i];
            count_list(all, count, p->replicas, cat_final_replica_count(p), 1);
        }
    }
}

/* Returns the nodes that can take partitions now, or NULL if out of memory. The caller frees
 * them. */
static struct candidate *candidates(const struct cat_image *image, int32_t excluded_node,
                                    size_t *count)
{
    size_t nodes = image->nodes == NULL ? 0 : image->nodes->count;
    struct candidate *all = calloc(nodes + 1u, sizeof *all);
    *count = 0;
    for (size_t i = 0; all != NULL && i < nodes; i++) {
        const struct cat_node *node = image->nodes->rows[i];
        if (!node->fenced && !node->controller_only && !node->leaving &&
            node->id != excluded_node) {
            all[(*count)++].node = node;
        }
    }
    return all;
}

/* True if the node may get replicas while it is up. */
static bool is_broker(const struct cat_node *node)
{
    return !node->controller_only && !node->leaving;
}

static int32_t brokers(const struct cat_image *image)
{
    int32_t count = 0;
    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        count += is_broker(image->nodes->rows[i]);
    }
    return count;
}

/* Add brokers that are down, until there are `wanted` candidates. One node must be up, to lead. */
static void add_fenced(const struct cat_image *image, struct candidate *all, size_t *count,
                       size_t wanted)
{
    for (uint32_t i = 0; *count > 0 && *count < wanted && i < image->nodes->count; i++) {
        const struct cat_node *node = image->nodes->rows[i];
        if (node->fenced && is_broker(node)) {
            all[(*count)++].node = node;
        }
    }
}

static bool rack_is_used(const struct candidate *all, size_t count, const char *rack)
{
    for (size_t i = 0; i < count; i++) {
        if (all[i].used && strcmp(all[i].node->rack, rack) == 0) {
            return true;
        }
    }
    return false;
}

/* The cost of choosing a node; the lowest wins. In order of weight: the node avoids leading, its
 * rack is already used, its load. */
static uint64_t cost(const struct candidate *all, size_t count, const struct candidate *c,
                     bool leads)
{
    uint64_t load = leads ? (uint64_t)c->leads << 24 | (c->replicas & 0xffffffu)
                          : (uint64_t)c->replicas << 24 | (c->leads & 0xffffffu);
    return (uint64_t)(leads && cat_node_avoids_leading(c->node)) << 63 |
           (uint64_t)rack_is_used(all, count, c->node->rack) << 62 | (load & (UINT64_MAX >> 2));
}

static struct candidate *choose(struct candidate *all, size_t count, bool leads)
{
    struct candidate *best = NULL;
    uint64_t best_cost = 0;
    for (size_t i = 0; i < count; i++) {
        uint64_t own = all[i].used ? UINT64_MAX : cost(all, count, &all[i], leads);
        if (!all[i].used && (best == NULL || own < best_cost)) {
            best = &all[i];
            best_cost = own;
        }
    }
    return best;
}

int32_t cat_default_replication(const struct cat_image *image, uint32_t expected)
{
    uint32_t registered = image->nodes == NULL ? 0 : image->nodes->count;
    int32_t count = brokers(image) + (int32_t)(expected > registered ? expected - registered : 0);
    return count == 0 ? 1 : MIN(count, CAT_REPLICATION_DEFAULT);
}

int cat_check_replication(const struct cat_image *image, uint32_t expected, int32_t replication,
                          struct sti_err *err)
{
    uint32_t nodes = 0;
    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        nodes += image->nodes->rows[i]->controller_only ? 0 : 1;
    }
    nodes = MAX(nodes, expected);
    if (nodes > 0 && (uint32_t)replication > nodes) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "replication %d exceeds the number of nodes in the cluster, %u",
                           replication, nodes);
    }
    return STI_OK;
}

int cat_place(const struct cat_image *image, int32_t self, int32_t partitions, int32_t replication,
              int32_t *out, struct sti_err *err)
{
    size_t nodes = image->nodes == NULL ? 0 : image->nodes->count, count;
    struct candidate *all = candidates(image, -1, &count);
    if (all == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    int rc = STI_OK;
    if (nodes > 0) {
        add_fenced(image, all, &count, (size_t)replication);
    }
    if (nodes > 0 && partitions > 0 && (size_t)replication > count) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE,
                         "replication %d needs as many nodes, but only %zu can take partitions now",
                         replication, count);
    }
    if (rc == STI_OK && partitions > 0) {
        count_loads(image, all, count);
    }
    for (int32_t p = 0; rc == STI_OK && p < partitions; p++) {
        for (size_t i = 0; i < count; i++) {
            all[i].used = false;
        }
        for (int32_t r = 0; r < replication; r++) {
            struct candidate *best = nodes == 0 ? NULL : choose(all, count, r == 0);
            *out++ = best == NULL ? self : best->node->id;
            if (best != NULL) {
                best->used = true;
                best->replicas++;
                best->leads += r == 0 ? 1u : 0u;
            }
        }
    }
    free(all);
    return rc;
}

/* ---- plans ---------------------------------------------------------------------------------- */

/* A partition and its planned replicas. */
struct planned {
    const struct cat_topic *topic;
    const struct cat_partition *now;
    uint32_t count;
    int32_t replicas[CAT_REPLICATION_MAX];
};

static void mark_used(struct candidate *all, size_t count, const struct planned *p)
{
    for (size_t i = 0; i < count; i++) {
        all[i].used = false;
    }
    for (uint32_t i = 0; i < p->count; i++) {
        struct candidate *c = candidate_of(all, count, p->replicas[i]);
        if (c != NULL) {
            c->used = true;
        }
    }
}

static void replica_remove(struct planned *p, uint32_t at)
{
    memmove(&p->replicas[at], &p->replicas[at + 1], (--p->count - at) * sizeof p->replicas[0]);
}

/* The index of the replica to drop first: one that is out of sync, else the one on the busiest
 * node. */
static uint32_t least_needed(struct candidate *all, size_t count, const struct planned *p)
{
    uint32_t best = p->count - 1;
    uint64_t best_cost = 0;
    for (uint32_t i = 0; i < p->count; i++) {
        int replica = cat_replica_index(p->now, p->replicas[i]);
        const struct candidate *c = candidate_of(all, count, p->replicas[i]);
        bool in_sync = replica >= 0 && (p->now->isr >> replica & 1u) != 0;
        uint64_t own = (uint64_t)!in_sync << 40 | (c == NULL ? UINT32_MAX : c->replicas);
        if (own > best_cost) {
            best = i;
            best_cost = own;
        }
    }
    return best;
}

/* Drop the nodes that must not keep a replica, then shrink or grow the list to `wanted` replicas.
 * Returns false if too few nodes are up. */
static bool resize_replicas(const struct cat_image *image, struct candidate *all, size_t count,
                            struct planned *p, int32_t wanted, int32_t excluded_node)
{
    for (uint32_t i = p->count; i-- > 0;) {
        const struct cat_node *node = cat_node(image, p->replicas[i]);
        if (node == NULL || node->leaving || node->controller_only || node->id == excluded_node) {
            replica_remove(p, i);
        }
    }
    while (p->count > (uint32_t)wanted) {
        replica_remove(p, least_needed(all, count, p));
    }
    while (p->count < (uint32_t)wanted) {
        mark_used(all, count, p);
        struct candidate *best = choose(all, count, p->count == 0);
        if (best == NULL) {
            return false;
        }
        p->replicas[p->count++] = best->node->id;
    }
    return true;
}

/* Move one replica, at index `first` or later, to a node that has at least two replicas fewer.
 * Returns false if there is no such node. */
static bool move_replica(struct candidate *all, size_t count, struct planned *p, uint32_t first)
{
    struct candidate *from = NULL, *to = NULL;
    uint32_t at = 0;
    mark_used(all, count, p);
    for (uint32_t i = first; i < p->count; i++) {
        struct candidate *c = candidate_of(all, count, p->replicas[i]);
        if (c != NULL && (from == NULL || c->replicas > from->replicas)) {
            from = c;
            at = i;
        }
    }
    if (from != NULL) {
        from->used = false; /* its rack becomes available */
        to = choose(all, count, false);
    }
    if (to == NULL || to == from || from->replicas < to->replicas + 2u ||
        (at == 0 && from->leads <= to->leads)) { /* the new node would lead too many partitions */
        return false;
    }
    p->replicas[at] = to->node->id;
    return true;
}

/* Move one replica. If the preferred leader cannot move, another replica may. */
static bool balance_replicas(struct candidate *all, size_t count, struct planned *p)
{
    return move_replica(all, count, p, 0) || move_replica(all, count, p, 1);
}

/* Make another replica the preferred leader, if its node leads at least two partitions fewer. */
static bool balance_leader(struct candidate *all, size_t count, struct planned *p)
{
    const struct candidate *first = candidate_of(all, count, p->replicas[0]);
    for (uint32_t i = 1; first != NULL && i < p->count; i++) {
        const struct candidate *c = candidate_of(all, count, p->replicas[i]);
        if (c != NULL && first->leads >= c->leads + 2u) {
            int32_t node = p->replicas[0];
            p->replicas[0] = p->replicas[i];
            p->replicas[i] = node;
            return true;
        }
    }
    return false;
}

static void balance(struct candidate *all, size_t count, struct planned *list, uint32_t planned)
{
    bool changed = true;
    for (int pass = 0; changed && pass < CAT_REPLICATION_MAX; pass++) {
        changed = false;
        for (uint32_t i = 0; i < planned; i++) {
            struct planned previous = list[i];
            if (balance_replicas(all, count, &list[i]) || balance_leader(all, count, &list[i])) {
                count_list(all, count, previous.replicas, previous.count, -1);
                count_list(all, count, list[i].replicas, list[i].count, 1);
                changed = true;
            }
        }
    }
}

/* Plan the replicas of one selected partition. Returns false if too few nodes are up. */
static bool plan_one(const struct cat_image *image, const struct cat_selection *selection,
                     struct candidate *all, size_t count, struct planned *p)
{
    const struct cat_partition *now = p->now;
    p->count = cat_final_replica_count(now);
    memcpy(p->replicas, now->replicas, p->count * sizeof p->replicas[0]);
    count_list(all, count, p->replicas, p->count, -1);
    bool ok = true;
    if (selection->replicas != NULL) {
        p->count = selection->replica_count;
        memcpy(p->replicas, selection->replicas, p->count * sizeof p->replicas[0]);
    } else if (selection->cancel) {
        p->count = 0;
        for (uint32_t i = 0; i < now->replica_count; i++) {
            if ((now->joining >> i & 1u) == 0) {
                p->replicas[p->count++] = now->replicas[i];
            }
        }
    } else {
        int32_t wanted = selection->replication > 0 ? selection->replication : (int32_t)p->count;
        /* The offsets topic follows the number of brokers, so it does not prevent a removal. */
        if (selection->excluded_node >= 0 && strcmp(p->topic->name, CAT_OFFSETS_TOPIC) == 0) {
            const struct cat_node *node = cat_node(image, selection->excluded_node);
            int32_t left = brokers(image) - (node != NULL && is_broker(node));
            wanted = MIN(wanted, MAX(left, (int32_t)cat_min_insync(p->topic, p->count)));
        }
        ok = resize_replicas(image, all, count, p, wanted, selection->excluded_node);
    }
    count_list(all, count, p->replicas, p->count, 1);
    return ok;
}

static bool needs_move(const struct planned *p)
{
    return p->count != cat_final_replica_count(p->now) ||
           memcmp(p->replicas, p->now->replicas, p->count * sizeof p->replicas[0]) != 0;
}

/* Fill `out` with a move for each partition whose planned replicas differ from the current ones. */
static int plan_end(const struct planned *list, uint32_t planned, struct cat_plan *out,
                    struct sti_err *err)
{
    uint32_t count = 0, at = 0;
    for (uint32_t i = 0; i < planned; i++) {
        count += needs_move(&list[i]);
    }
    size_t row = sizeof *out->rows + sizeof list->replicas;
    out->rows = count == 0 ? NULL : malloc(count * row);
    out->count = out->rows == NULL ? 0 : count;
    int32_t *replicas = (int32_t *)(void *)(out->rows + out->count);
    for (uint32_t i = 0; out->rows != NULL && i < planned; i++) {
        const struct planned *p = &list[i];
        if (needs_move(p)) {
            memcpy(replicas, p->replicas, sizeof p->replicas);
            out->rows[at++] =
                (struct cat_move){.id = p->topic->id,
                                  .partition = (int32_t)(p->now - p->topic->partitions),
                                  .partition_epoch = p->now->epoch,
                                  .replicas = replicas,
                                  .replica_count = p->count};
            replicas += CAT_REPLICATION_MAX;
        }
    }
    return count > 0 && out->rows == NULL ? sti_err_set(err, STI_E_NO_MEMORY, "out of memory")
                                          : STI_OK;
}

static int selection_check(const struct cat_image *image, const struct cat_selection *selection,
                           const struct cat_topic **topic, struct sti_err *err)
{
    *topic = selection->topic == NULL ? NULL : cat_find(image, selection->topic);
    if (selection->topic != NULL && *topic == NULL) {
        return sti_err_set(err, STI_E_UNKNOWN_TOPIC, "topic %.249s does not exist",
                           selection->topic);
    }
    if (*topic != NULL && selection->partition >= (*topic)->partition_count) {
        return sti_err_set(err, STI_E_UNKNOWN_PARTITION, "topic %s has %d partitions",
                           (*topic)->name, (*topic)->partition_count);
    }
    if (selection->replica_count > CAT_REPLICATION_MAX ||
        selection->replication > CAT_REPLICATION_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a partition has at most %d replicas",
                           CAT_REPLICATION_MAX);
    }
    return STI_OK;
}

int cat_plan(const struct cat_image *image, const struct cat_selection *selection,
             struct cat_plan *out, struct sti_err *err)
{
    const struct cat_topic *only, *topic;
    struct cat_cursor at = {0};
    uint32_t planned = 0;
    size_t count;
    *out = (struct cat_plan){.count = 0};
    int rc = selection_check(image, selection, &only, err);
    if (rc != STI_OK) {
        return rc;
    }
    struct candidate *all = candidates(image, selection->excluded_node, &count);
    struct planned *list = calloc(image->partition_count + 1u, sizeof *list);
    if (all == NULL || list == NULL) {
        rc = sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    } else {
        count_loads(image, all, count);
    }
    while (list != NULL && rc == STI_OK && (topic = cat_next(image, &at)) != NULL) {
        for (int32_t i = 0; rc == STI_OK && i < topic->partition_count; i++) {
            bool selected = (only == NULL || only == topic) &&
                            (selection->partition < 0 || selection->partition == i);
            list[planned] = (struct planned){.topic = topic, .now = &topic->partitions[i]};
            if (selected && !plan_one(image, selection, all, count, &list[planned++])) {
                rc = sti_err_set(err, STI_E_PRECONDITION,
                                 "%s-%d needs more nodes: only %zu can take partitions now",
                                 topic->name, i, count);
            }
        }
    }
    if (rc == STI_OK && selection->balance) {
        balance(all, count, list, planned);
    }
    if (rc == STI_OK) {
        rc = plan_end(list, planned, out, err);
    }
    free(all);
    free(list);
    return rc;
}
