/* maintenance.c -- changes of the cluster by an operator, or by the controller in the background.
 *
 *     drain, undrain, remove    one command, which changes the state of the node
 *     elect, move, cancel       one entry per partition, in as many commands as needed
 *     finalize                  one command, which sets the feature level of the cluster
 *     progress                  no command: see move_report.c
 *
 * A call that places replicas first collects the sizes from all nodes (space.c). A cancellation
 * first ends the removals that would start its moves again.
 *
 * A call completes when its commands have been applied on this node. Replicas move afterwards.
 * A drain fails if the node still leads then, and a removal if it cannot end without a data loss.
 *
 * In the background, the controller moves replicas off a node that is being removed, and removes
 * the node once it has none. It also returns partitions to their preferred leaders, which lose them
 * at each restart, unless they are impaired.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/placement.h"
#include "broker/cluster/cluster.h"
#include "broker/cluster/move_report.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum {
    ENTRIES_MAX = 1000, /* the most entries in one command */
    CHECK_US = 1000000, /* the interval of the controller's background work */
    MOVING_MAX = 500    /* no more replicas move off a node while this many partitions are moving */
};

/* An operator's call in progress. */
struct change {
    struct broker_proposal proposal;
    struct sti_cluster_change *call;
    const struct catalog_image *image; /* the entries point into this image */
    struct broker_space_waiter waiter;
    const struct catalog_space *space; /* a reference; NULL unless the call needs sizes */
    struct catalog_plan moves;
    int32_t *kept_nodes; /* whose removal a cancellation still has to end */
    uint32_t kept_count;
    struct broker_log_search search;
    struct fair_task planning;
    struct catalog_elect *elects;
    uint32_t elect_count, at; /* `at` is the number of entries proposed so far */
    bool listed;              /* the call lists partitions, and they have been checked */
};

/* ---- elections ------------------------------------------------------------------------------ */

/* True if an election would change the leader: to the preferred one, or uncleanly from none. */
static bool is_electable(const struct catalog_image *image, const struct catalog_partition *p,
                         bool accept_loss)
{
    if (p->leader < 0) {
        return accept_loss && catalog_replicas_up(image, p) != 0;
    }

    const struct catalog_node *first = catalog_node(image, p->replicas[0]);
    bool can_lead = first != NULL && !first->fenced && !catalog_node_avoids_leading(first);
    bool in_sync = (p->isr & 1u) != 0;
    return can_lead && in_sync && p->leader != p->replicas[0];
}

/* Which partitions get another leader. */
struct elect_filter {
    const struct catalog_topic *only; /* NULL: all topics */
    int32_t drained;                /* -1, or the node whose partitions other replicas take over */
    bool accept_loss;               /* include partitions without a leader */
    struct broker *unless_impaired; /* if set, skip preferred leaders that are impaired */
};

/* Build an election for each partition that the filter selects.
 * @return the elections, which the caller frees */
static struct catalog_elect *select_elections(const struct catalog_image *image,
                                              const struct elect_filter *filter, uint32_t *count)
{
    struct catalog_elect *entries = xcalloc(image->partition_count, sizeof *entries);
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;

    *count = 0;
    while ((topic = catalog_next(image, &at)) != NULL) {
        if (filter->only != NULL && filter->only != topic) {
            continue;
        }

        for (int32_t i = 0; i < topic->partition_count; i++) {
            const struct catalog_partition *p = &topic->partitions[i];

            /* Only a drain names the new leader here. */
            int32_t next = -1;
            if (filter->drained >= 0) {
                if (p->leader == filter->drained) {
                    next = catalog_successor(image, p);
                }
                if (next < 0) {
                    continue;
                }
            } else if (!is_electable(image, p, filter->accept_loss)) {
                continue;
            }

            /* An impaired node would only have to hand the partition over again. */
            if (filter->unless_impaired != NULL &&
                broker_impairment_of(filter->unless_impaired, p->replicas[0]) != NULL) {
                continue;
            }

            entries[(*count)++] = (struct catalog_elect){
                .id = topic->id, .partition = i, .partition_epoch = p->epoch, .leader = next};
        }
    }

    return entries;
}

/* ---- draining and removing nodes ------------------------------------------------------------ */

/* True if a partition keeps a drain or a removal from reaching its goal. */
static bool is_obstacle(const struct catalog_image *image, const struct catalog_partition *p,
                        const struct sti_cluster_change *call)
{
    if (call->operation == STI_CLUSTER_DRAIN) {
        bool dry_run = (call->flags & STI_CLUSTER_VALIDATE_ONLY) != 0;
        return p->leader == call->node_id && (!dry_run || catalog_successor(image, p) < 0);
    }

    int replica = catalog_replica_index(p, call->node_id);
    if (p->leader >= 0 || replica < 0 || catalog_node_is_up(image, call->node_id)) {
        return false;
    }

    /* The node is down with the only good copy, so there is nothing to move the records from. */
    return (p->isr | p->eligible | p->may_lack_records) == 1u << replica;
}

/* Check the outcome of a drain or a removal. The node keeps its new state after an error.
 * @return STI_OK, STI_E_PRECONDITION */
static int check_outcome(struct broker *broker, const struct sti_cluster_change *call,
                         struct sti_err *err)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;
    const char *name = NULL;
    int count = 0;

    while ((topic = catalog_next(image, &at)) != NULL) {
        for (int32_t i = 0; i < topic->partition_count; i++) {
            if (is_obstacle(image, &topic->partitions[i], call)) {
                name = topic->name;
                count++;
            }
        }
    }

    if (name != NULL && call->operation == STI_CLUSTER_DRAIN) {
        sti_err_set(
            err, STI_E_PRECONDITION,
            "node %d keeps leading %d partition%s of topic %.60s: no other "
            "replica can take over. Add replicas with `topic reassign` or wait until they are in "
            "sync, and drain again; or undrain it",
            call->node_id, count, count == 1 ? "" : "s, for example", name);
    } else if (name != NULL) {
        /* The beginning of a long name could be the name of another topic. */
        sti_err_set(err, STI_E_PRECONDITION,
                    "the removal cannot end: only node %d has the records of %d partition%s. Start "
                    "it, or give them up with `streamit topic elect-leaders --topic %.80s "
                    "--allow-data-loss`",
                    call->node_id, count, count == 1 ? "" : "s",
                    strlen(name) <= 80 ? name : "TOPIC");
    }

    catalog_unref(image);
    return name == NULL ? STI_OK : STI_E_PRECONDITION;
}

static bool is_kept(const struct change *change, int32_t node)
{
    for (uint32_t i = 0; i < change->kept_count; i++) {
        if (change->kept_nodes[i] == node) {
            return true;
        }
    }
    return false;
}

/* A cancellation returns a partition to its old replicas. If the node of one is being removed, the
 * controller would start the move again. So add such nodes to those whose removal ends. */
static void keep_leaving_nodes(struct change *change, const struct catalog_partition *p)
{
    for (uint32_t i = 0; i < p->replica_count; i++) {
        const struct catalog_node *node = catalog_node(change->image, p->replicas[i]);
        bool is_old_replica = (p->joining >> i & 1u) == 0;
        bool is_leaving = node != NULL && node->leaving;
        if (!is_old_replica || !is_leaving || is_kept(change, node->id)) {
            continue;
        }

        change->kept_nodes =
            xrealloc(change->kept_nodes, (change->kept_count + 1) * sizeof(int32_t));
        change->kept_nodes[change->kept_count++] = node->id;
    }
}

/* The same for a topic, or for all with NULL. Moves that wait for their turn count too. */
static void keep_leaving_nodes_of_topics(struct change *change, const struct catalog_topic *only)
{
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;

    while ((topic = catalog_next(change->image, &at)) != NULL) {
        for (int32_t i = 0; (only == NULL || topic == only) && i < topic->partition_count; i++) {
            keep_leaving_nodes(change, &topic->partitions[i]);
        }
    }
}

/* ---- lists of partitions -------------------------------------------------------------------- */

static bool lists_partitions(const struct sti_cluster_change *call)
{
    return call->rows != NULL && call->operation >= STI_CLUSTER_ELECT &&
           call->operation <= STI_CLUSTER_CANCEL;
}

/* Returns NULL and sets the status if the entry's partition does not exist. */
static const struct catalog_topic *entry_topic(const struct catalog_image *image,
                                               struct sti_cluster_row *entry)
{
    const struct catalog_topic *topic = catalog_find(image, entry->topic);
    if (topic == NULL) {
        entry->status = sti_err_set(&entry->err, STI_E_UNKNOWN_TOPIC, "topic %.200s does not exist",
                                    entry->topic);
    } else if (entry->partition < 0 || entry->partition >= topic->partition_count) {
        entry->status =
            sti_err_set(&entry->err, STI_E_UNKNOWN_PARTITION, "topic %.200s has no partition %d",
                        entry->topic, entry->partition);
        return NULL;
    }
    return topic;
}

/* True if a partition is in the state that an entry asks for, or is moving there. */
static bool entry_is_reached(const struct sti_cluster_change *call,
                             const struct sti_cluster_row *entry, const struct catalog_partition *p)
{
    if (call->operation == STI_CLUSTER_ELECT) {
        return (call->flags & STI_CLUSTER_ACCEPT_LOSS) != 0 ? p->leader >= 0
                                                            : p->leader == p->replicas[0];
    }
    if (call->operation == STI_CLUSTER_CANCEL || entry->replicas == NULL) {
        return p->target == 0;
    }

    return entry->replica_count == catalog_final_replica_count(p) &&
           memcmp(entry->replicas, p->replicas, entry->replica_count * sizeof *p->replicas) == 0;
}

static int entry_elect(struct change *change, const struct catalog_topic *topic,
                       struct sti_cluster_row *entry)
{
    const struct catalog_partition *p = &topic->partitions[entry->partition];
    bool accept_loss = (change->call->flags & STI_CLUSTER_ACCEPT_LOSS) != 0;

    if (entry_is_reached(change->call, entry, p)) {
        return sti_err_set(&entry->err, STI_E_NOT_FOUND, "no election is needed");
    }
    if (!is_electable(change->image, p, accept_loss)) {
        return sti_err_set(&entry->err, STI_E_PRECONDITION,
                           accept_loss ? "no replica is up"
                                       : "the preferred leader is down, draining or not in sync");
    }

    change->elects[change->elect_count++] = (struct catalog_elect){
        .id = topic->id, .partition = entry->partition, .partition_epoch = p->epoch, .leader = -1};
    return STI_OK;
}

/* @param spare  room for the replicas of one partition */
static int entry_move(struct change *change, const struct catalog_topic *topic,
                      struct sti_cluster_row *entry, int32_t *spare)
{
    const struct catalog_partition *p = &topic->partitions[entry->partition];
    bool cancels = change->call->operation == STI_CLUSTER_CANCEL || entry->replicas == NULL;
    struct catalog_move move = {.id = topic->id,
                                .partition = entry->partition,
                                .partition_epoch = p->epoch,
                                .replicas = cancels ? spare : entry->replicas,
                                .replica_count = cancels ? 0 : entry->replica_count};

    if (entry_is_reached(change->call, entry, p)) {
        if (cancels) {
            return sti_err_set(&entry->err, STI_E_NOT_FOUND, "no reassignment is in progress");
        }
        return STI_OK;
    }

    /* A cancellation is a move to the replicas that the reassignment did not add. */
    for (uint32_t i = 0; cancels && i < p->replica_count; i++) {
        if ((p->joining >> i & 1u) == 0) {
            spare[move.replica_count++] = p->replicas[i];
        }
    }

    int rc = catalog_check_move(change->image, topic, move.partition, move.replicas,
                                move.replica_count, &entry->err);
    if (rc != STI_OK) {
        return rc;
    }

    bool keeps_replication = !cancels && (change->call->flags & STI_CLUSTER_KEEP_REPLICATION) != 0;
    if (keeps_replication && move.replica_count != catalog_final_replica_count(p)) {
        return sti_err_set(
            &entry->err, STI_E_PRECONDITION,
            "the replication factor would change from %u to %u, which the request forbids",
            catalog_final_replica_count(p), entry->replica_count);
    }

    if (cancels) {
        keep_leaving_nodes(change, p);
    }
    change->moves.moves[change->moves.count++] = move;
    return STI_OK;
}

/* True if a move gives a partition a replica that it does not have yet. */
static bool adds_replica(const struct catalog_partition *p, const int32_t *replicas, uint32_t count)
{
    for (uint32_t i = 0; replicas != NULL && i < count; i++) {
        if (catalog_replica_index(p, replicas[i]) < 0) {
            return true;
        }
    }
    return false;
}

/* Refuse all entries that add a replica, unless they fit together. The others need no space. */
static void entries_check_room(struct change *change)
{
    const struct catalog_image *image = change->image;
    struct sti_err err;

    int rc = catalog_forecast(image, change->space, &change->moves, NULL, &err);
    if (rc == STI_OK) {
        return;
    }

    int status = rc == STI_E_PRECONDITION ? STI_E_INVALID_ARGUMENT : rc;
    for (uint32_t i = 0; i < change->call->row_count; i++) {
        struct sti_cluster_row *entry = change->call->rows[i];
        const struct catalog_topic *topic =
            entry->status == STI_OK ? entry_topic(image, entry) : NULL;
        if (topic != NULL && adds_replica(&topic->partitions[entry->partition], entry->replicas,
                                          entry->replica_count)) {
            entry->status = sti_err_set(&entry->err, status, "%s", err.msg);
        }
    }

    uint32_t count = 0;
    for (uint32_t i = 0; i < change->moves.count; i++) {
        const struct catalog_move move = change->moves.moves[i];
        const struct catalog_topic *topic = catalog_find_id(image, move.id);
        if (!adds_replica(&topic->partitions[move.partition], move.replicas, move.replica_count)) {
            change->moves.moves[count++] = move;
        }
    }
    change->moves.count = count;
}

/* Check the listed partitions, and plan the change of those that pass. */
static int entries_plan(struct change *change, struct sti_err *err)
{
    struct sti_cluster_change *call = change->call;
    size_t room = (size_t)call->row_count + 1;
    int32_t *spare = NULL;

    if (call->operation == STI_CLUSTER_ELECT) {
        change->elects = calloc(room, sizeof *change->elects);
    } else {
        /* After the moves, the block has room for the replica lists of cancellations. */
        change->moves.moves =
            calloc(room, sizeof(struct catalog_move) + CATALOG_REPLICATION_MAX * sizeof *spare);
        if (change->moves.moves != NULL) {
            spare = (int32_t *)(void *)(change->moves.moves + room);
        }
    }

    if (change->elects == NULL && spare == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    for (size_t i = 0; i < call->row_count; i++) {
        struct sti_cluster_row *entry = call->rows[i];
        sti_err_clear(&entry->err);

        const struct catalog_topic *topic = entry_topic(change->image, entry);
        if (topic == NULL) {
            continue;
        }

        if (spare == NULL) {
            entry->status = entry_elect(change, topic, entry);
        } else {
            entry->status = entry_move(change, topic, entry, spare + i * CATALOG_REPLICATION_MAX);
        }
    }

    if (change->space != NULL) {
        entries_check_room(change);
    }

    call->changed = (int32_t)(change->elect_count + change->moves.count);
    change->listed = true;
    return STI_OK;
}

/* Pass an error on to the entries that were not carried out. A command has only one verdict, and
 * its other entries are applied all the same, so each entry is compared with the new state. */
static void entries_fail(struct broker *broker, struct sti_cluster_change *call, int status,
                         const struct sti_err *err)
{
    const struct catalog_image *image = catalog_get(broker->catalog);

    for (uint32_t i = 0; i < call->row_count; i++) {
        struct sti_cluster_row *entry = call->rows[i];
        const struct catalog_topic *topic =
            entry->status == STI_OK ? entry_topic(image, entry) : NULL;
        if (topic != NULL && !entry_is_reached(call, entry, &topic->partitions[entry->partition])) {
            entry->status = status;
            entry->err = *err;
        }
    }
    catalog_unref(image);
}

/* ---- calls ---------------------------------------------------------------------------------- */

static bool changes_nothing(const struct sti_cluster_change *call)
{
    return call->operation == STI_CLUSTER_PROGRESS ||
           (call->flags & STI_CLUSTER_VALIDATE_ONLY) != 0;
}

static void on_applied_everywhere(void *ctx, bool confirmed)
{
    struct sti_cluster_change *call = ctx;
    (void)confirmed;
    call->done(call);
}

static void change_end(struct change *change, int status, const struct sti_err *err)
{
    struct sti_cluster_change *call = change->call;
    struct broker *broker = change->proposal.broker;
    const struct sti_request *request = call->request;

    /* The command only marks the node. Whether that had its effect shows in the new image. */
    struct sti_err outcome;
    if (status == STI_OK &&
        (call->operation == STI_CLUSTER_DRAIN || call->operation == STI_CLUSTER_REMOVE)) {
        status = check_outcome(broker, call, &outcome);
        err = &outcome;
    }

    /* A call that lists partitions gets its errors in their entries. */
    call->status = change->listed ? STI_OK : status;
    if (status != STI_OK && change->listed) {
        entries_fail(broker, call, status, err);
    } else if (status != STI_OK) {
        call->err = *err;
    }

    if (!changes_nothing(call)) {
        sti_log(broker->host, status == STI_OK ? STI_LOG_INFO | STI_LOG_EVERY : STI_LOG_INFO,
                status == STI_OK ? "cluster_changed" : "cluster_change_refused",
                status == STI_OK ? "an operator has changed the cluster" : err->msg,
                STI_F_INT("operation", call->operation), STI_F_INT("node_id", call->node_id),
                STI_F_INT("partitions", call->changed),
                STI_F_STR("principal", request == NULL ? "" : request->principal),
                STI_F_STR("peer", request == NULL ? "" : request->peer));
    }

    catalog_unref(change->image);
    free(change->moves.moves);
    free(change->elects);
    free(change->kept_nodes);
    broker_space_unref(change->space);
    free(change);

    if (call->status == STI_OK && !changes_nothing(call)) {
        /* The client's next request may go to another node, which should show the change. */
        broker_barrier(broker, on_applied_everywhere, call);
    } else {
        call->done(call);
    }
}

/* Propose the next entries, or complete the call after the last entry or an error. */
static void change_next(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    struct change *change = STI_CONTAINER_OF(proposal, struct change, proposal);
    uint32_t all = change->moves.count + change->elect_count;
    uint32_t count = MIN(all - change->at, ENTRIES_MAX);
    size_t len = 0;
    uint8_t *command;

    if (status == STI_OK && change->kept_count > 0) {
        int32_t node = change->kept_nodes[--change->kept_count];
        command = catalog_encode_node(node, 0, CATALOG_UNDRAIN, 0, &len);
        broker_propose(proposal->broker, proposal, 0, command, len);
        return;
    }

    if (status != STI_OK || count == 0) {
        change_end(change, status, err);
        return;
    }

    if (change->elects != NULL) {
        command = catalog_encode_elect(change->elects + change->at, count, 0, &len);
    } else {
        command = catalog_encode_reassign(change->moves.moves + change->at, count, &len);
    }

    change->at += count;
    broker_propose(proposal->broker, proposal, 0, command, len);
}

/* Continue after the search for the longest logs. Nothing is elected unless it decided every
 * entry. */
static void change_search_done(struct broker_log_search *search, int status,
                               const struct sti_err *err)
{
    struct change *change = STI_CONTAINER_OF(search, struct change, search);
    change_next(&change->proposal, status, err);
}

/* Check a drain, undrain or remove call, and encode its command. */
static int change_node(struct change *change, uint8_t **command, size_t *len, struct sti_err *err)
{
    static const enum catalog_node_action actions[] = {[STI_CLUSTER_DRAIN] = CATALOG_DRAIN,
                                                       [STI_CLUSTER_UNDRAIN] = CATALOG_UNDRAIN,
                                                       [STI_CLUSTER_REMOVE] = CATALOG_REMOVE};
    struct sti_cluster_change *call = change->call;
    const struct catalog_image *image = change->image;
    const struct catalog_selection selection = {
        .partition = -1, .excluded_node = call->node_id, .space = change->space};

    const struct catalog_node *node = catalog_node(image, call->node_id);
    if (node == NULL) {
        return sti_err_set(err, STI_E_NOT_FOUND, "the cluster has no node %d", call->node_id);
    }

    if (call->operation == STI_CLUSTER_REMOVE) {
        int rc = catalog_plan(image, &selection, &change->moves, err);
        call->changed = (int32_t)change->moves.count;
        if (rc != STI_OK) {
            return rc;
        }
    }

    if (call->operation == STI_CLUSTER_DRAIN) {
        uint32_t count;
        change->elects =
            select_elections(image, &(struct elect_filter){.drained = call->node_id}, &count);

        call->changed = (int32_t)count;
        change->elect_count =
            node->draining ? count : 0; /* only the first drain elects by itself */
    }

    *command = catalog_encode_node(call->node_id, 0, actions[call->operation], 0, len);
    return STI_OK;
}

static int change_partitions(struct change *change, struct sti_err *err)
{
    struct sti_cluster_change *call = change->call;
    const struct catalog_topic *topic =
        call->topic == NULL ? NULL : catalog_find(change->image, call->topic);
    bool unconstrained = call->replicas == NULL && call->replication == 0;
    const struct catalog_selection selection = {
        .topic = call->topic,
        .partition = call->replicas == NULL ? -1 : call->partition,
        .replication = call->replication,
        .replicas = call->replicas,
        .replica_count = call->replica_count,
        .excluded_node = -1,
        .balance = call->operation == STI_CLUSTER_MOVE && unconstrained,
        .cancel = call->operation == STI_CLUSTER_CANCEL,
        .space = change->space};

    if (selection.cancel) {
        keep_leaving_nodes_of_topics(change, topic);
    }

    if (call->operation != STI_CLUSTER_ELECT) {
        int rc = catalog_plan(change->image, &selection, &change->moves, err);
        call->changed = (int32_t)change->moves.count;
        return rc;
    }

    if (call->topic != NULL && topic == NULL) {
        return sti_err_set(err, STI_E_UNKNOWN_TOPIC, "topic %.249s does not exist", call->topic);
    }

    const struct elect_filter filter = {
        .only = topic, .drained = -1, .accept_loss = (call->flags & STI_CLUSTER_ACCEPT_LOSS) != 0};
    change->elects = select_elections(change->image, &filter, &change->elect_count);
    call->changed = (int32_t)change->elect_count;
    return STI_OK;
}

/* The highest feature level that any node supports. With this level, even a node of the old release
 * can report which nodes still need the upgrade. */
static uint32_t newest_level(const struct catalog_image *image)
{
    uint32_t level = catalog_level();
    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        level = MAX(level, image->nodes->nodes[i]->level);
    }
    return level;
}

static int change_authorize(struct broker *broker, const struct sti_cluster_change *call,
                            struct sti_err *err)
{
    static const char *const verbs[] = {"alter",
                                        "drain",
                                        "undrain",
                                        "remove",
                                        "elect leaders",
                                        "reassign",
                                        "cancel reassignment",
                                        "finalize upgrade"};
    const char *action =
        verbs[(uint32_t)call->operation <= STI_CLUSTER_FINALIZE ? call->operation : 0];
    char name[STI_TOPIC_NAME_MAX + 8] = "";

    if (call->operation == STI_CLUSTER_PROGRESS) {
        return broker_authorize(broker, call->request, STI_OP_DESCRIBE, "", err);
    }

    if ((call->flags & STI_CLUSTER_VALIDATE_ONLY) != 0) {
        action = "dry run";
    } else if (call->operation == STI_CLUSTER_ELECT &&
               (call->flags & STI_CLUSTER_ACCEPT_LOSS) != 0) {
        action = "elect leaders with data loss";
    }

    if (call->operation <= STI_CLUSTER_REMOVE) {
        (void)snprintf(name, sizeof name, "node %d", call->node_id);
    } else if (call->topic != NULL) {
        (void)snprintf(name, sizeof name, "topic %.249s", call->topic);
    }

    return broker_authorize_action(broker, call->request, STI_OP_ALTER, STI_RESOURCE_CLUSTER, name,
                                   action, err);
}

/* Give the caller the details of a planned change. */
static int change_report(struct change *change, struct sti_err *err)
{
    struct sti_cluster_change *call = change->call;

    if (change->space != NULL && changes_nothing(call)) {
        return broker_move_report(change->image, change->space, &change->moves, call, err);
    }

    if (change->kept_count > 0 && STI_HAS(call, visit)) {
        const struct sti_cluster_report report = {
            .struct_size = sizeof report, .removals_cancelled = (int32_t)change->kept_count};
        call->visit(call, &report);
    }
    return STI_OK;
}

/* Plan an authorized change, and begin to carry it out. */
static void change_start(struct change *change)
{
    struct broker *broker = change->proposal.broker;
    struct sti_cluster_change *call = change->call;
    struct sti_err cause;
    uint8_t *command = NULL;
    size_t len = 0;
    int rc = STI_OK;

    sti_err_clear(&cause);
    change->image = catalog_get(broker->catalog);
    if (call->operation == STI_CLUSTER_FINALIZE) {
        uint32_t level = newest_level(change->image);
        call->changed = (int32_t)level;
        command = broker_level_command(broker, level, &len); /* refused if a node is too old */
    } else if (lists_partitions(call)) {
        rc = entries_plan(change, &cause);
    } else if (change->image->nodes == NULL) {
        rc = sti_err_set(&cause, STI_E_PRECONDITION, "this node is not part of a cluster");
    } else if (call->operation <= STI_CLUSTER_REMOVE) {
        rc = change_node(change, &command, &len, &cause);
    } else if (call->operation != STI_CLUSTER_PROGRESS) {
        rc = change_partitions(change, &cause);
    }

    if (rc == STI_OK) {
        rc = change_report(change, &cause);
    }

    if (rc != STI_OK || changes_nothing(call)) {
        free(command);
        change_end(change, rc, &cause);
    } else if (command != NULL) {
        change->moves.count = 0; /* the plan of a removal is only a check; the controller moves */
        broker_propose(broker, &change->proposal, 0, command, len);
    } else if (change->elect_count > 0) {
        change->search = (struct broker_log_search){.image = change->image,
                                                    .partitions = change->elects,
                                                    .count = change->elect_count,
                                                    .forced = true,
                                                    .done = change_search_done};
        broker_find_longest_logs(broker, &change->search);
    } else {
        change_next(&change->proposal, STI_OK, &cause);
    }
}

static void change_start_on_executor(struct sti_task *task)
{
    struct change *change = STI_CONTAINER_OF(task, struct change, planning.task);
    struct broker *broker = change->proposal.broker;
    uint64_t client = change->planning.client_key;

    change_start(change); /* may free it */

    fair_queue_leave(&broker->fair_queues.cpu, client);
    sti_work_end(broker->pending);
}

static void on_space_reported(struct broker_space_waiter *waiter, const struct catalog_space *space)
{
    struct change *change = STI_CONTAINER_OF(waiter, struct change, waiter);
    struct broker *broker = change->proposal.broker;

    if (space == NULL) {
        struct sti_err err;
        change_end(change, sti_err_set(&err, STI_E_UNAVAILABLE, "this node is stopping"), &err);
        return;
    }

    change->space = space;
    change->planning.task.run = change_start_on_executor;
    change->planning.client_key = client_key_of(change->call->request);
    sti_work_begin(broker->pending);
    fair_queue_enter(&broker->fair_queues.cpu, &change->planning);
}

static bool needs_sizes(const struct sti_cluster_change *call)
{
    if (call->operation != STI_CLUSTER_MOVE) {
        return call->operation == STI_CLUSTER_REMOVE || call->operation == STI_CLUSTER_PROGRESS;
    }

    /* A list may have only cancellations. */
    bool moves = !lists_partitions(call);
    for (uint32_t i = 0; !moves && i < call->row_count; i++) {
        moves = call->rows[i]->replicas != NULL;
    }
    return moves;
}

int broker_change_cluster(void *self, struct sti_cluster_change *call, struct sti_err *err)
{
    struct broker *broker = self;
    uint32_t retry_after_ms;
    int rc =
        broker_request_enter(broker, call->request, sti_now_us(broker->host), &retry_after_ms, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct change *change = xcalloc(1, sizeof *change);
    call->changed = 0;
    change->call = call;
    change->proposal.broker = broker;
    change->proposal.done = change_next;

    struct sti_err cause;
    sti_err_clear(&cause);
    rc = change_authorize(broker, call, &cause);
    if (rc != STI_OK) {
        change_end(change, rc, &cause);
        return STI_OK;
    }

    /* Placing replicas can take a second, which is too long for a network thread. The other
     * changes are quick, and must also work while a hung disk occupies the executor. */
    if (broker->clustered && needs_sizes(call)) {
        change->waiter.done = on_space_reported;
        broker_space_await(broker, &change->waiter);
    } else {
        change_start(change);
    }
    return STI_OK;
}

/* ---- background work of the controller ------------------------------------------------------ */

static void maintenance_done(struct broker_proposal *proposal, int status,
                             const struct sti_err *err)
{
    struct broker *broker = proposal->broker;
    if (status != STI_OK) {
        sti_log(broker->host, STI_LOG_DEBUG, "upkeep_refused", err->msg);
    }
    atomic_store(&broker->cluster->maintenance.busy, false);
}

/* Propose a command in the background. `command` is given; NULL means out of memory. */
static void maintenance_propose(struct broker *broker, uint8_t *command, size_t len)
{
    atomic_store(&broker->cluster->maintenance.busy, true);
    broker->cluster->maintenance.proposal.done = maintenance_done;
    broker_propose(broker, &broker->cluster->maintenance.proposal, 0, command, len);
}

/* Set the node ID at `arg` to -1 if that node is a member of the metadata quorum. */
static void on_member(void *arg, const struct sti_metadata_member *member)
{
    int32_t *node = arg;
    if (*node == member->node_id) {
        *node = -1;
    }
}

/* Remove a node that has no replicas: first from the metadata quorum, then from the cluster
 * state. */
static void remove_node(struct broker *broker, const struct catalog_node *node, uint64_t term)
{
    const struct sti_metadata *metadata = sti_metadata_of(&broker->metadata);
    int32_t id = node->id;
    struct sti_err err;
    size_t len = 0;

    if (STI_IFACE_HAS(metadata, members)) {
        (void)metadata->members(broker->metadata.self, on_member, &id);
    }

    bool in_quorum = id == -1;
    if (in_quorum && node->id == broker->host->node->node_id) {
        metadata->resign(broker->metadata.self); /* the next controller removes this node */
    } else if (in_quorum) {
        if (metadata->remove(broker->metadata.self, node->id, &err) != STI_OK) {
            sti_log(broker->host, STI_LOG_WARN, "node_not_removed", err.msg,
                    STI_F_INT("node_id", node->id));
        }
    } else {
        uint8_t *command = catalog_encode_node(node->id, 0, CATALOG_REMOVE, term, &len);
        maintenance_propose(broker, command, len);
    }
}

/* Start up to `count_max` moves off a node. Without fresh sizes, the next run does that. */
static void move_off_node(struct broker *broker, const struct catalog_image *image, int32_t node,
                          uint32_t count_max)
{
    const struct catalog_space *space = broker_space_get(broker, BROKER_SPACE_REPLICAS);
    if (space == NULL) {
        return;
    }

    /* The partitions may have grown since the removal was accepted. Those that fit still move. */
    const struct catalog_selection selection = {
        .partition = -1, .excluded_node = node, .partial = true, .space = space};
    struct catalog_plan plan;
    struct sti_err err;
    size_t len = 0;

    if (catalog_plan(image, &selection, &plan, &err) != STI_OK) {
        sti_log(broker->host, STI_LOG_WARN, "node_not_removed", err.msg,
                STI_F_INT("node_id", node));
    } else if (plan.count > 0) {
        uint8_t *command = catalog_encode_reassign(plan.moves, MIN(plan.count, count_max), &len);
        maintenance_propose(broker, command, len);
    }

    free(plan.moves);
    broker_space_unref(space);
}

/* Take the next step in removing a node: move some of its replicas, or remove it if it has none. */
static void evacuate_node(struct broker *broker, const struct catalog_image *image,
                          const struct catalog_node *node, uint64_t term)
{
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;
    uint32_t moving = 0;

    while ((topic = catalog_next(image, &at)) != NULL) {
        for (int32_t i = 0; i < topic->partition_count; i++) {
            moving += topic->partitions[i].target > 0;
        }
    }

    if (catalog_replicas_on(image, node->id) == 0) {
        remove_node(broker, node, term);
    } else if (moving < MOVING_MAX) {
        move_off_node(broker, image, node->id, MOVING_MAX - moving);
    }
}

/* Propose the next command of a round of elections. A round has at most as many entries as were due
 * at its start, so it also ends if the elections fail. @return true if the round has ended */
static bool balance_leaders(struct broker *broker, const struct catalog_image *image, uint64_t term)
{
    uint32_t *left = &broker->cluster->maintenance.balance_elections;
    uint32_t count;
    size_t len = 0;
    const struct elect_filter filter = {.drained = -1, .unless_impaired = broker};
    struct catalog_elect *entries = select_elections(image, &filter, &count);

    *left = *left == 0 ? count : MIN(*left, count);
    count = MIN(*left, ENTRIES_MAX);
    *left -= count;

    if (count > 0) {
        uint8_t *command = catalog_encode_elect(entries, count, term, &len);
        maintenance_propose(broker, command, len);
    }

    free(entries);
    return *left == 0;
}

uint64_t broker_maintenance_run(void *ctx)
{
    struct broker *broker = ctx;
    uint64_t interval = (uint64_t)broker->cluster->conf->leader_rebalance_interval_ms * 1000u;
    uint64_t now = sti_now_us(broker->host);
    uint64_t term;

    if (!broker_is_controller(broker, &term)) {
        broker->cluster->maintenance.balance_us = 0;
        broker->cluster->maintenance.balance_elections = 0;
        return BROKER_NEVER;
    }

    /* A new controller waits a whole interval before it moves leaders. */
    if (broker->cluster->maintenance.balance_us == 0) {
        broker->cluster->maintenance.balance_us = interval == 0 ? BROKER_NEVER : now + interval;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        /* One command at a time: a second plan would not see the effect of the first. */
        if (image->nodes->nodes[i]->leaving && !atomic_load(&broker->cluster->maintenance.busy)) {
            evacuate_node(broker, image, image->nodes->nodes[i], term);
        }
    }

    if (now >= broker->cluster->maintenance.balance_us &&
        !atomic_load(&broker->cluster->maintenance.busy) && balance_leaders(broker, image, term)) {
        broker->cluster->maintenance.balance_us = now + interval;
    }

    catalog_unref(image);
    return now + CHECK_US;
}
