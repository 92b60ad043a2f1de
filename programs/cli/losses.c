/* losses.c -- for `streamit doctor`: what the loss of each node and of each rack would stop.
 *
 * The cluster survives a loss if a majority of the voters remains, and min.insync.replicas of each
 * partition. Only nodes that are up and replicas that are in sync count, so the result also says
 * whether a node or rack can be stopped now.
 */
#include "losses.h"
#include "lib/base/xalloc.h"

#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

static bool is_lost(const struct loss *loss, const struct sti_admin_node *node)
{
    return loss->whole_rack ? strcmp(node->rack, loss->node->rack) == 0 : node == loss->node;
}

/* Count those of the nodes with these ids that a loss takes. */
static long count_lost(const struct sti_admin_cluster *c, const struct loss *loss,
                       const int32_t *ids, uint32_t count)
{
    const struct sti_admin_node *end = loss->whole_rack ? c->nodes + c->node_count : loss->node + 1;
    long lost = 0;

    for (const struct sti_admin_node *node = loss->node; node < end; node++) {
        for (uint32_t i = 0; i < count; i++) {
            lost += ids[i] == node->node_id && is_lost(loss, node);
        }
    }
    return lost;
}

static void add_loss(struct losses *losses, const struct sti_admin_node *first, bool whole_rack)
{
    const struct sti_admin_cluster *c = losses->cluster;
    struct loss loss = {.node = first, .whole_rack = whole_rack, .topics = json_array()};
    int remaining = 0;

    for (const struct sti_admin_node *node = c->nodes; node < c->nodes + c->node_count; node++) {
        bool is_up = strcmp(node->state, "fenced") != 0;
        if (is_lost(&loss, node)) {
            loss.voters += node->voter;
            loss.any_up |= is_up;
        } else if (is_up) {
            remaining += node->voter;
        }
    }

    loss.voters_survive = 2 * remaining > losses->voters;
    losses->items[losses->count++] = loss;
}

static bool is_first_in_rack(const struct sti_admin_cluster *c, size_t index)
{
    for (size_t i = 0; i < index; i++) {
        if (strcmp(c->nodes[i].rack, c->nodes[index].rack) == 0) {
            return false;
        }
    }
    return true;
}

void losses_init(struct losses *losses, const struct sti_admin_cluster *cluster)
{
    *losses = (struct losses){.cluster = cluster,
                              .items = xcalloc(2 * cluster->node_count + 1, sizeof *losses->items)};

    for (size_t i = 0; i < cluster->node_count; i++) {
        losses->voters += cluster->nodes[i].voter;
    }

    for (size_t i = 0; i < cluster->node_count; i++) {
        add_loss(losses, &cluster->nodes[i], false);
    }

    for (size_t i = 0; i < cluster->node_count; i++) {
        if (cluster->nodes[i].rack[0] != '\0' && is_first_in_rack(cluster, i)) {
            add_loss(losses, &cluster->nodes[i], true);
            losses->racks++;
        }
    }
}

void losses_fini(struct losses *losses)
{
    for (size_t i = 0; i < losses->count; i++) {
        json_decref(losses->items[i].topics);
    }
    free(losses->items);
}

/* ---- topics ---- */

static long min_insync_of(const struct sti_admin_description *topic)
{
    long minimum = 1;

    for (size_t i = 0; i < topic->config_count; i++) {
        if (strcmp(topic->config[i].key, "min.insync.replicas") == 0) {
            minimum = strtol(topic->config[i].value, NULL, 10);
        }
    }
    return MIN(minimum, topic->replication);
}

/* The number of replicas that a partition can have with at most `per_rack` in each rack. */
static long room_in_racks(const struct sti_admin_cluster *c, long per_rack)
{
    long room = 0;

    for (size_t i = 0; i < c->node_count; i++) {
        long earlier = 0;
        for (size_t k = 0; k < i; k++) {
            earlier += strcmp(c->nodes[k].rack, c->nodes[i].rack) == 0;
        }
        room += earlier < per_rack;
    }
    return room;
}

enum rack_risk losses_check_topic(struct losses *losses, const struct sti_admin_description *topic)
{
    const struct sti_admin_cluster *c = losses->cluster;
    long needed = min_insync_of(topic);
    bool needs_rack = false;

    for (struct loss *loss = losses->items; loss < losses->items + losses->count; loss++) {
        bool stops = false;

        for (size_t i = 0; i < topic->partition_count; i++) {
            const struct sti_admin_partition *p = &topic->partitions[i];
            long in_sync = (long)p->isr_count - count_lost(c, loss, p->isr, p->isr_count);
            long spare = (long)p->replica_count - needed;

            stops |= in_sync < needed || p->leader < 0;
            needs_rack |= spare > 0 && count_lost(c, loss, p->replicas, p->replica_count) > spare;
        }

        if (stops) {
            json_array_append_new(loss->topics, json_string(topic->name));
        }
    }

    if (!needs_rack || losses->racks < 2) {
        return RACK_RISK_NONE;
    }
    bool fits = room_in_racks(c, topic->replication - needed) >= topic->replication;
    return fits ? RACK_RISK_PLACEMENT : RACK_RISK_TOO_FEW;
}

/* ---- output ---- */

json_t *losses_json(const struct losses *losses)
{
    json_t *all = json_array();

    for (const struct loss *loss = losses->items; loss < losses->items + losses->count; loss++) {
        bool survives = loss->voters_survive && json_array_size(loss->topics) == 0;
        json_t *name =
            loss->whole_rack ? cli_json_name(loss->node->rack) : json_integer(loss->node->node_id);

        json_array_append_new(all, json_pack("{s:o,s:b,s:b,s:b,s:O}",
                                             loss->whole_rack ? "rack" : "node", name, "up",
                                             loss->any_up, "survives", survives, "voters_survive",
                                             loss->voters_survive, "stopped_topics", loss->topics));
    }
    return all;
}

static void print_fatal(const json_t *loss, const char *kind)
{
    const json_t *name = json_object_get(loss, kind);
    char id[24];
    (void)snprintf(id, sizeof id, "%lld", (long long)json_integer_value(name));

    size_t topics = json_array_size(json_object_get(loss, "stopped_topics"));
    char cause[64] = "too few voters remain";
    if (json_is_true(json_object_get(loss, "voters_survive"))) {
        (void)snprintf(cause, sizeof cause, "writes to %zu topic%s stop", topics,
                       topics == 1 ? "" : "s");
    }

    cli_line(stdout, "survives the loss of %s %s: no, %s", kind,
             json_is_string(name) ? json_string_value(name) : id, cause);
}

/* @param kind  "node" or "rack" */
static void print_kind(const json_t *all, const char *kind)
{
    size_t survived = 0, fatal = 0;

    for (size_t i = 0; i < json_array_size(all); i++) {
        const json_t *loss = json_array_get(all, i);
        if (json_object_get(loss, kind) == NULL || !json_is_true(json_object_get(loss, "up"))) {
            continue;
        }

        if (json_is_true(json_object_get(loss, "survives"))) {
            survived++;
        } else {
            print_fatal(loss, kind);
            fatal++;
        }
    }

    if (survived > 0) {
        cli_line(stdout, "survives the loss of any %s %s: yes", fatal > 0 ? "other" : "one", kind);
    }
}

void losses_print(const json_t *all)
{
    print_kind(all, "node");
    print_kind(all, "rack");
}
