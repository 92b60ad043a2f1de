/* placer.c -- counts the load of the nodes, and chooses the node for a replica. */
#include "broker/catalog/placer.h"
#include "lib/base/assert.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

/* ---- candidates and their load --------------------------------------------------------------- */

void placer_count_list(struct placer *placer, enum scope scope, const int32_t *replicas,
                       uint32_t replica_count, int32_t sign)
{
    const struct candidate *leader = NULL;
    for (uint32_t i = 0; i < replica_count; i++) {
        struct candidate *c = candidate_of(placer, replicas[i]);

        /* A replica may be on a node that is no candidate, such as one that is down. */
        if (c == NULL) {
            continue;
        }

        c->replicas[scope] += (uint32_t)sign;
        if (i == 0) {
            c->leads[scope] += (uint32_t)sign;
            leader = c;
        } else if (i == 1 && leader != NULL) {
            c->inherits[leader - placer->all][scope] += (uint32_t)sign;
        }
    }
}

void placer_count(struct placer *placer, const struct planned *p, int32_t sign)
{
    placer_focus(placer, p, 1, sign);
    placer_count_list(placer, TOTAL, p->replicas, p->count, sign);

    for (uint32_t i = 0; p->bytes > 0 && i < p->count; i++) {
        struct planned_disk *disk = placer_disk(placer_node(placer, p->replicas[i]), p->storage);
        if (disk == NULL) {
            continue;
        }

        disk->weight += sign * p->weight;
        disk->settled += sign * p->bytes;

        /* A replica that exists keeps its space, whatever is planned for it. */
        if (catalog_replica_index(p->now, p->replicas[i]) < 0) {
            disk->peak += sign * p->bytes;
            disk->copied += sign * p->bytes;
        }
    }
}

void placer_count_topic(struct placer *placer, enum scope scope, const struct catalog_topic *topic)
{
    for (int32_t i = 0; i < topic->partition_count; i++) {
        const struct catalog_partition *p = &topic->partitions[i];
        placer_count_list(placer, scope, p->replicas, catalog_final_replica_count(p), 1);
    }
}

void placer_focus(struct placer *placer, const struct planned *list, uint32_t count, int32_t sign)
{
    for (const struct planned *p = list; p < list + count; p++) {
        placer_count_list(placer, TOPIC, p->replicas, p->count, sign);
    }
}

static void add_node(struct placer *placer, const struct catalog_node *node)
{
    size_t index = placer->node_count++;
    struct candidate *c = &placer->all[index];
    *c = (struct candidate){.node = node,
                            .inherits = placer->inherits + index * placer->image->nodes->count};
    placer->by_id[(uint32_t)node->id % PLACER_SLOTS] = c;

    /* A rack has the index of its first node. */
    while (strcmp(placer->all[c->rack].node->rack, node->rack) != 0) {
        c->rack++;
    }
}

bool placer_init(struct placer *placer, const struct catalog_image *image,
                 const struct catalog_space *space, int32_t excluded_node, size_t wanted)
{
    size_t nodes = image->nodes == NULL ? 0 : image->nodes->count;

    /* Nothing limits the nodes that peers register, and this table grows with their square. */
    void *inherits = calloc(nodes * nodes + 1, sizeof *placer->inherits);
    if (inherits == NULL) {
        return false;
    }

    struct candidate *all = xcalloc(nodes, sizeof *all);
    *placer = (struct placer){.image = image, .all = all, .inherits = inherits};

    for (size_t i = 0; i < nodes; i++) {
        const struct catalog_node *node = image->nodes->nodes[i];
        if (!node->fenced && is_broker(node) && node->id != excluded_node) {
            add_node(placer, node);
        }
    }

    /* A topic can be created while a node is down: its replicas catch up when it returns. */
    for (size_t i = 0; placer->node_count > 0 && placer->node_count < wanted && i < nodes; i++) {
        const struct catalog_node *node = image->nodes->nodes[i];
        if (node->fenced && is_broker(node)) {
            add_node(placer, node);
        }
    }

    placer->count = placer->node_count;
    for (size_t i = 0; i < nodes; i++) {
        if (placer_node(placer, image->nodes->nodes[i]->id) == NULL) {
            add_node(placer, image->nodes->nodes[i]);
        }
    }
    placer_init_disks(placer, space);

    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;

    while (placer->count > 0 && (topic = catalog_next(image, &at)) != NULL) {
        placer_count_topic(placer, TOTAL, topic);
    }
    return true;
}

void placer_fini(struct placer *placer)
{
    for (size_t i = 0; i < placer->node_count; i++) {
        free(placer->all[i].disks);
    }

    hash_table_fini(&placer->topics_by_id);
    free(placer->list);
    free(placer->topics);
    free(placer->all);
    free(placer->inherits);
}

/* ---- choosing a node ------------------------------------------------------------------------- */

void placer_mark_used(struct placer *placer, const struct planned *p, uint32_t at)
{
    for (size_t i = 0; i < placer->count; i++) {
        placer->all[i].used = false;
        placer->all[i].in_rack = 0;
    }

    for (uint32_t r = 0; r < p->count; r++) {
        struct candidate *holder = placer_node(placer, p->replicas[r]);
        if (r == at || holder == NULL) {
            continue;
        }

        holder->used = true;
        for (size_t i = 0; i < placer->count; i++) {
            placer->all[i].in_rack += placer->all[i].rack == holder->rack;
        }
    }
}

uint32_t placer_in_rack(const struct placer *placer, const struct planned *p, uint32_t at,
                        const struct candidate *c)
{
    uint32_t count = 0;
    for (uint32_t i = 0; c != NULL && i < p->count; i++) {
        const struct candidate *holder = placer_node(placer, p->replicas[i]);
        count += i != at && holder != NULL && holder->rack == c->rack;
    }
    return count;
}

bool placer_can_replace(const struct placer *placer, const struct planned *p, uint32_t at,
                        const struct candidate *c)
{
    const struct candidate *old = candidate_of(placer, p->replicas[at]);
    return planned_index(p, c->node->id) == p->count &&
           placer_in_rack(placer, p, at, c) <= placer_in_rack(placer, p, at, old) &&
           placer_room(c, p) == ROOM_AMPLE;
}

/* A cost that falls with each 64 KiB that a node has left for copies. */
static uint32_t lack_of_room(const struct candidate *c, const struct planned *p)
{
    const struct planned_disk *disk = placer_disk(c, p->storage);
    if (disk == NULL) {
        return 0;
    }

    double cost = INT32_MAX - (disk->limit - disk->peak) / (64 << 10);
    cost = MAX(cost, 0);
    return (uint32_t)MIN(cost, UINT32_MAX);
}

/* The costs of putting a replica on a node. The first one in which two nodes differ decides. */
enum cost {
    COST_AVOIDS_LEADING, /* the replica would lead, and the node should not */
    COST_IN_RACK,        /* the other replicas in its rack */
    COST_ROOM,           /* enum room */
    COST_FEW_FREE_BYTES, /* only while space is short */
    COST_TOPIC_LOAD,     /* its share of this topic */
    COST_TOPIC_FAILOVER, /* what it leads of this topic after the leader has failed */
    COST_TOTAL_LOAD,     /* the same two for all topics */
    COST_TOTAL_FAILOVER,
    COST_TOTAL_REPLICAS, /* decides between nodes that lead equally many partitions */
    COSTS
};

/* Compute the costs of `c` for the replica at index `at`, as if it had ample room. */
static void costs_with_room(const struct placer *placer, const struct planned *p, uint32_t at,
                            const struct candidate *c, uint32_t cost[COSTS])
{
    /* The first replica goes where few partitions are led, the others where few are stored. */
    const uint32_t *load = p->count == 0 ? c->leads : c->replicas;

    /* The second replica takes over when the first one fails. */
    const struct candidate *leader = at == 1 ? candidate_of(placer, p->replicas[0]) : NULL;
    bool appends_successor = at == 1 && p->count == 1;

    cost[COST_AVOIDS_LEADING] = at == 0 && catalog_node_avoids_leading(c->node);
    cost[COST_IN_RACK] = c->in_rack;
    cost[COST_ROOM] = ROOM_AMPLE;
    cost[COST_FEW_FREE_BYTES] = placer->by_room ? lack_of_room(c, p) : 0;
    cost[COST_TOPIC_LOAD] = load[TOPIC];
    cost[COST_TOPIC_FAILOVER] = appends_successor ? leads_without(placer, c, leader, TOPIC) : 0;
    cost[COST_TOTAL_LOAD] = load[TOTAL];
    cost[COST_TOTAL_FAILOVER] = leads_without(placer, c, leader, TOTAL);
    cost[COST_TOTAL_REPLICAS] = c->replicas[TOTAL];
}

struct candidate *placer_choose(struct placer *placer, const struct planned *p, uint32_t at)
{
    struct candidate *best = NULL;
    uint32_t best_cost[COSTS] = {0};
    placer_mark_used(placer, p, at);

    for (size_t i = 0; i < placer->count; i++) {
        struct candidate *c = &placer->all[i];
        if (c->used || c->barred || placer_missing(c, p) != 0) {
            continue;
        }

        /* The room takes longest to find, and most nodes lose even if they have it. */
        uint32_t cost[COSTS];
        costs_with_room(placer, p, at, c, cost);
        if (best != NULL && !is_less(cost, best_cost, COSTS)) {
            continue;
        }

        cost[COST_ROOM] = placer_room(c, p);
        if (best == NULL || is_less(cost, best_cost, COSTS)) {
            best = c;
            memcpy(best_cost, cost, sizeof cost);
        }
    }

    return best;
}

/* ---- changing a partition -------------------------------------------------------------------- */

void placer_set(struct placer *placer, struct planned *p, uint32_t at, int32_t node)
{
    /* The leader and the successor may change too, so the whole list is counted again. */
    placer_count(placer, p, -1);
    for (uint32_t i = 0; i < p->count; i++) {
        if (p->replicas[i] == node) {
            p->replicas[i] = p->replicas[at];
        }
    }

    p->replicas[at] = node;
    p->count = MAX(p->count, at + 1u);
    placer_count(placer, p, 1);
}

void placer_set_all(struct placer *placer, struct planned *p, const int32_t *replicas,
                    uint32_t count)
{
    STI_ASSERT(count <= CATALOG_REPLICATION_MAX);

    placer_count(placer, p, -1);
    p->count = count;
    memcpy(p->replicas, replicas, count * sizeof *replicas);
    placer_count(placer, p, 1);
}

void placer_cancel(struct placer *placer, struct planned *p)
{
    const struct catalog_partition *now = p->now;
    uint32_t old = catalog_replica_mask(now->replica_count) & ~now->joining;
    int32_t replicas[CATALOG_REPLICATION_MAX];
    uint32_t count = 0;

    /* An automatic move puts its target in the place of its source. The source gets that place
     * back, so that the preferred leaders stay even. */
    bool in_place = now->move_reason != CATALOG_MOVE_REQUESTED;
    for (uint32_t i = 0; i < now->replica_count; i++) {
        uint32_t sources = old & ~catalog_replica_mask(now->target);
        bool replaced = in_place && (now->joining >> i & 1u) != 0 && sources != 0;
        uint32_t next = replaced ? (uint32_t)__builtin_ctz(sources) : i;
        if ((old >> next & 1u) != 0) {
            replicas[count++] = now->replicas[next];
            old &= ~(1u << next);
        }
    }

    placer_set_all(placer, p, replicas, count);
}

bool placer_grow(struct placer *placer, struct planned *p, uint32_t wanted)
{
    while (p->count < wanted) {
        const struct candidate *best = placer_choose(placer, p, p->count);
        if (best == NULL) {
            return false;
        }
        placer_set(placer, p, p->count, best->node->id);
    }
    return true;
}

void placer_add_move(struct catalog_plan *plan, uint32_t capacity, const struct planned *p,
                     enum catalog_move_reason reason)
{
    STI_ASSERT(plan->count < capacity);

    /* The replica lists follow the moves in the same block, so that the caller frees only one. */
    if (plan->moves == NULL) {
        plan->moves = xmalloc(capacity * (sizeof *plan->moves + sizeof p->replicas));
    }

    int32_t *replicas =
        (int32_t *)(void *)(plan->moves + capacity) + (size_t)plan->count * CATALOG_REPLICATION_MAX;
    memcpy(replicas, p->replicas, sizeof p->replicas);
    plan->moves[plan->count++] = (struct catalog_move){.id = p->topic->id,
                                                       .partition = planned_partition(p),
                                                       .partition_epoch = p->now->epoch,
                                                       .replicas = replicas,
                                                       .replica_count = p->count,
                                                       .reason = reason};
}
