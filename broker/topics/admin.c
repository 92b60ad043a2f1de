/* admin.c -- the common path of creating, altering and deleting topics, from proposal to response.
 *
 *     check -> propose -> commit and apply -> open or close partitions -> write the note -> respond
 *
 * The early checks give clear error messages. Those that protect the cluster state are repeated
 * when the command is applied. A successful response means that this node serves the change, and
 * that the other nodes have applied it (cluster/barrier.c).
 *
 * A node applies all committed commands in one step, on the thread that also monitors the cluster.
 * So a limited client has only a few proposals in flight, and its other changes wait here.
 *
 * If a partition of a new topic cannot be opened, the creation is rolled back: the topic is deleted
 * before the call fails. Added partitions and topics that already have records cannot be rolled
 * back, and the deletion can fail too; the error then has the trait INDEFINITE. A topic that is
 * created before the node is serving stays, and its partitions are reopened later
 * (partition/lifecycle/reopen.c). So does any topic in a cluster: other nodes may have acknowledged
 * records.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/placement.h"
#include "broker/cluster/cluster.h"
#include "broker/cluster/space.h"
#include "broker/topics/admin.h"
#include "lib/base/xalloc.h"
#include "lib/limits/client_key.h"

/* A client's next change waits while those in flight cost this much: 30 small ones, or a large
 * one. */
enum { FLYING_COST_MAX = 330 };

/* A placement considers about this many replicas of changes in progress, the newest first. */
enum { PENDING_REPLICAS_MAX = 16384 };

/* A change in progress. `call` is NULL for a deletion that rolls back a creation. */
struct broker_change {
    struct sti_proposal proposal;
    struct broker_change *next; /* in topic->waiting */
    struct broker *broker;
    struct sti_topic_change *call;
    struct broker_change *waiting; /* of a rollback: the calls to respond when it ends */
    struct sti_err failure;
    struct sti_err cause; /* of a rollback: why the creation failed */
    uint8_t *command;
    uint8_t id[16];
    bool creation, deletion, adds;
    struct list_node node; /* in topics->reserved or topics->deletions. @locks admin_mu */
    struct broker_growth growth;
    int32_t reserved_topics, reserved_partitions;
    int32_t reserved_until; /* the topic's partition count after the change */
    bool committed, purged; /* a deletion completes when both are true. @locks admin_mu */
    uint64_t client, cost;  /* the key of a limited caller, and its quota charge; otherwise 0 */
    struct list_node turn;  /* in topics->flying or topics->queued. @locks admin_mu */
};

/* The broker's use of sti_topic_change.state. */
struct call_state {
    struct broker *broker;
    union {
        const struct broker_topic_call_kind *kind; /* until the barrier */
        uint64_t index; /* during the barrier for a validator: what the leaders must have applied */
    };
};
_Static_assert(sizeof(struct call_state) <= sizeof((struct sti_topic_change *)0)->state,
               "the state must fit into the call");

static struct call_state *state_of(struct sti_topic_change *call)
{
    return (struct call_state *)(void *)call->state;
}

/* ---- responding ----------------------------------------------------------------------------- */

/* Take a change off its list, and release what it has reserved. May be called twice.
 * @locks admin_mu held */
static void change_unlink(struct broker *broker, struct broker_change *change)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);

    list_remove(&change->node);
    broker->topics->reserved_topics -= change->reserved_topics;
    broker->topics->reserved_partitions -= change->reserved_partitions;
    change->reserved_topics = change->reserved_partitions = 0;
    STI_ASSERT(broker->topics->reserved_partitions >= 0);
}

void broker_change_applied(struct broker *broker, const struct catalog_topic *topic)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);

    LIST_FOR_EACH_SAFE (change, &broker->topics->reserved, struct broker_change, node) {
        if (memcmp(change->id, topic->id, sizeof change->id) == 0 &&
            topic->partition_count >= change->reserved_until) {
            change_unlink(broker, change);
        }
    }
}

static void change_free(struct broker_change *change)
{
    free(change->growth.replicas);
    free(change->command);
    free(change);
}

static void on_applied_everywhere(void *ctx, bool confirmed)
{
    struct sti_topic_change *call = ctx;
    (void)confirmed;
    call->done(call);
}

static bool alters_validator(struct sti_topic_change *call)
{
    if (state_of(call)->kind->operation != STI_OP_ALTER) {
        return false;
    }

    for (uint32_t i = 0; i < call->config_count; i++) {
        const struct topic_setting *setting = topic_setting_find(call->config[i]->key);
        if (setting != NULL && setting->group == SETTINGS_VALIDATOR) {
            return true;
        }
    }
    return false;
}

/* Success promises that no more records pass unchecked, so a late leader fails the call. */
static void on_validator_applied(void *ctx, bool confirmed)
{
    struct sti_topic_change *call = ctx;
    const struct call_state *state = state_of(call);
    (void)confirmed; /* it includes followers, and leaves out fenced leaders */

    int32_t node_id = broker_unconfirmed_leader(state->broker, call->name, state->index);
    if (node_id >= 0) {
        call->retry_after_ms = BROKER_RETRY_AFTER_MS;
        call->status =
            sti_err_set(&call->err, STI_E_TIMED_OUT,
                        "topic %.60s: the change is stored, but node %d has not confirmed "
                        "it and may still accept records by the old rules: retry when "
                        "that node is reachable",
                        call->name, node_id);
    }
    call->done(call);
}

void broker_topic_call_respond(struct sti_topic_change *call, int status, const struct sti_err *err)
{
    call->status = status;
    if (status != STI_OK && err != NULL) {
        call->err = *err;
    }
    if (status == STI_E_UNAVAILABLE) {
        call->retry_after_ms = BROKER_RETRY_AFTER_MS;
    }
    broker_audit_topic_change(state_of(call)->broker, call, state_of(call)->kind->operation, status,
                              err);

    /* A client that loses the race to create a topic also goes on to use it. */
    bool in_effect = status == STI_OK || status == STI_E_ALREADY_EXISTS;
    if (!in_effect || (call->flags & STI_TOPIC_VALIDATE_ONLY) != 0) {
        call->done(call);
        return;
    }

    struct broker *broker = state_of(call)->broker;
    if (!alters_validator(call)) {
        broker_barrier(broker, on_applied_everywhere, call);
        return;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    state_of(call)->index = image->index;
    catalog_unref(image);
    broker_barrier(broker, on_validator_applied, call);
}

static void respond_to_waiting(struct broker_change *waiting, const struct sti_err *failure)
{
    while (waiting != NULL) {
        struct broker_change *next = waiting->next;
        broker_topic_call_respond(waiting->call, failure->code, failure);
        change_free(waiting);
        waiting = next;
    }
}

void broker_applied_index_schedule(struct broker *broker)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    broker->topics->note_needed = true;
    broker_periodic_task_schedule(&broker->topics->note_task, sti_now_us(broker->host));
}

void broker_changes_take(struct broker_topic *topic, struct broker_change **list)
{
    STI_ASSERT_LOCKED(&topic->broker->admin_mu);
    struct broker_change **end = &topic->waiting;
    while (*end != NULL) {
        end = &(*end)->next;
    }

    *end = *list;
    *list = topic->waiting;
    topic->waiting = NULL;
}

void broker_changes_respond(struct broker_change *list)
{
    struct sti_err none;
    sti_err_clear(&none);
    respond_to_waiting(list, &none);
}

/* Respond to the caller of a finished deletion, or the creation that it has rolled back. */
static void deletion_respond(struct broker_change *change, int status, const struct sti_err *err)
{
    if (change->call != NULL) {
        broker_topic_call_respond(change->call, status, err);
    } else {
        change->cause.traits |= status == STI_OK ? 0 : STI_TRAIT_INDEFINITE;
        respond_to_waiting(change->waiting, &change->cause);
    }
    change_free(change);
}

/* Record that the removal of a topic's files has ended, and complete its committed deletions. */
static void deletions_respond(struct broker *broker, const uint8_t id[16],
                              const struct sti_err *failure)
{
    struct list ready = {0};

    pthread_mutex_lock(&broker->admin_mu);
    LIST_FOR_EACH_SAFE (change, &broker->topics->deletions, struct broker_change, node) {
        if (memcmp(change->id, id, sizeof change->id) == 0) {
            change->purged = true;
            change->failure = *failure;
            if (change->committed) {
                list_remove(&change->node);
                list_push_front(&ready, &change->node);
            }
        }
    }
    pthread_mutex_unlock(&broker->admin_mu);

    LIST_FOR_EACH_SAFE (change, &ready, struct broker_change, node) {
        deletion_respond(change, change->failure.code, &change->failure);
    }
}

void broker_deletion_purged(struct broker *broker, const uint8_t id[16])
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    LIST_FOR_EACH (change, &broker->topics->deletions, struct broker_change, node) {
        change->purged = change->purged || memcmp(change->id, id, sizeof change->id) == 0;
    }
}

/* Handle the result of a deletion's proposal. A successful deletion completes only after the
 * files are removed.
 * @thread the metadata plugin's */
static void deletion_done(struct sti_proposal *proposal, int status, const struct sti_err *err)
{
    struct broker_change *change = STI_CONTAINER_OF(proposal, struct broker_change, proposal);
    struct broker *broker = change->broker;

    pthread_mutex_lock(&broker->admin_mu);
    change->committed = true;

    bool response = status != STI_OK || change->purged;
    if (response) {
        list_remove(&change->node);
    }
    pthread_mutex_unlock(&broker->admin_mu);

    if (status != STI_OK) {
        deletion_respond(change, status, err);
    } else if (response) {
        deletion_respond(change, change->failure.code, &change->failure);
    }
}

static bool roll_back(struct broker_topic *topic, struct broker_change *waiting,
                      const struct sti_err *failure);

/* Fail calls whose change is committed, but whose partitions could not all be opened. */
static void changes_fail(struct broker_topic *topic, struct broker_change *waiting,
                         const struct sti_err *failure)
{
    if (waiting != NULL && !roll_back(topic, waiting, failure)) {
        struct sti_err reported = *failure;
        reported.traits |= STI_TRAIT_INDEFINITE;
        respond_to_waiting(waiting, &reported);
    }
}

void broker_change_settled(struct broker_topic *topic, struct broker_change *waiting, bool gone,
                           const struct sti_err *failure)
{
    if (!gone && failure->code != STI_OK) {
        changes_fail(topic, waiting, failure);
        return;
    }

    respond_to_waiting(waiting, failure); /* a client may delete the topic from here on */
    if (gone) {
        deletions_respond(topic->broker, topic->id, failure);
    }
}

/* Respond to a call whose proposal has failed. An alteration that was computed from outdated
 * settings, or paid for too few partitions, runs again instead. So does a creation with a chosen ID
 * whose name is taken, because its own earlier attempt may have taken it. */
static void call_rejected(const struct broker_change *change, int status, const struct sti_err *err)
{
    struct sti_topic_change *call = change->call;
    bool alters = status == STI_E_STALE_EPOCH && state_of(call)->kind->operation == STI_OP_ALTER;
    bool creates =
        status == STI_E_ALREADY_EXISTS && change->creation && !broker_id_is_zero(call->topic_id);
    struct sti_err cause;

    if (!alters && !creates) {
        broker_topic_call_respond(call, status, err);
    } else if (broker_topic_call_run(change->broker, call, state_of(call)->kind, &cause) !=
               STI_OK) {
        broker_topic_call_respond(call, cause.code, &cause);
    }
}

/* Handle the result of a creation's or alteration's proposal. The call completes when the
 * partitions are open and the note is written.
 * @thread the metadata plugin's */
static void change_done(struct sti_proposal *proposal, int status, const struct sti_err *err)
{
    struct broker_change *change = STI_CONTAINER_OF(proposal, struct broker_change, proposal);
    struct broker *broker = change->broker;
    struct sti_topic_change *call = change->call;
    struct sti_err failure;

    sti_err_clear(&failure);

    pthread_mutex_lock(&broker->admin_mu);
    change_unlink(broker, change); /* in case the command was not applied */

    if (status != STI_OK) {
        pthread_mutex_unlock(&broker->admin_mu);
        call_rejected(change, status, err);
        change_free(change);
        return;
    }

    struct broker_topic *topic = NULL;
    bool waits = false;
    const struct catalog_topic *catalog = catalog_find_id(broker->catalog->image, change->id);
    if (catalog != NULL) {
        call->partition_count = catalog->partition_count;
        call->replication_factor = catalog->replication;
        memcpy(call->topic_id, catalog->id, sizeof call->topic_id);
        topic = broker_topic_get(broker, catalog->name);

        /* The partitions may be open already, while the note is not written yet. */
        bool unnoted = topic != NULL && topic->undone && topic->first_failure.code == STI_OK;
        if (unnoted && topic->pending == 0) {
            broker_applied_index_schedule(broker);
        }

        if (topic != NULL && (topic->pending > 0 || unnoted)) {
            change->next = topic->waiting;
            topic->waiting = change;
            waits = true;

            /* Some partitions may still be in the queue from the start of the node. */
            for (int32_t i = 0; i < topic->partition_count; i++) {
                if (topic->partitions[i] != NULL) {
                    broker_open_queue_prioritize(topic->partitions[i]);
                }
            }
        } else if (topic != NULL && change->adds) { /* the failure may be from long ago */
            failure = topic->first_failure;
        }
    }
    pthread_mutex_unlock(&broker->admin_mu);

    if (!waits && failure.code != STI_OK) {
        changes_fail(topic, change, &failure);
    } else if (!waits) {
        respond_to_waiting(change, &failure);
    }

    broker_topic_unref(topic);
}

/* ---- proposals in flight -------------------------------------------------------------------- */

static int change_submit(struct broker_change *change, struct sti_err *err)
{
    const struct sti_binding *metadata = &change->broker->metadata;
    return sti_metadata_of(metadata)->propose(metadata->self, &change->proposal, err);
}

static void change_ended(struct broker_change *change, int status, const struct sti_err *err)
{
    (change->deletion ? deletion_done : change_done)(&change->proposal, status, err);
}

/* True if a client may propose another change. @locks admin_mu held */
static bool client_has_room(struct broker *broker, uint64_t client)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    uint64_t cost = 0;
    LIST_FOR_EACH (change, &broker->topics->flying, struct broker_change, turn) {
        cost += change->client == client ? change->cost : 0;
    }
    return cost < FLYING_COST_MAX;
}

/* Count a change as in flight, or else queue it. @return false if it is queued */
static bool turn_begin(struct broker_change *change)
{
    struct broker *broker = change->broker;

    pthread_mutex_lock(&broker->admin_mu);
    bool room = client_has_room(broker, change->client);
    list_push_back(room ? &broker->topics->flying : &broker->topics->queued, &change->turn);
    pthread_mutex_unlock(&broker->admin_mu);
    return room;
}

/* Remove `ended` from the changes in flight, unless it is NULL.
 * @return the next change of the client, which is now in flight; NULL if none can be */
static struct broker_change *turn_next(struct broker *broker, uint64_t client,
                                       struct broker_change *ended)
{
    struct broker_change *next = NULL;

    pthread_mutex_lock(&broker->admin_mu);
    if (ended != NULL) {
        list_remove(&ended->turn);
    }

    LIST_FOR_EACH (change, &broker->topics->queued, struct broker_change, turn) {
        if (change->client == client) {
            next = client_has_room(broker, client) ? change : NULL;
            break;
        }
    }

    if (next != NULL) {
        list_remove(&next->turn);
        list_push_back(&broker->topics->flying, &next->turn);
    }
    pthread_mutex_unlock(&broker->admin_mu);
    return next;
}

/* End the turn of a change whose proposal has ended with `status`, and propose the next ones of its
 * client. Without a controller they fail at once, instead of timing out one after another. */
static void turn_end(struct broker_change *change, int status)
{
    struct broker *broker = change->broker;
    bool stuck = status == STI_E_TIMED_OUT || status == STI_E_NOT_CONTROLLER;

    struct broker_change *next = turn_next(broker, change->client, change);
    while (next != NULL) {
        struct sti_err err;
        int rc = stuck ? sti_err_set(&err, STI_E_UNAVAILABLE,
                                     "the cluster did not commit an earlier change; try again")
                       : change_submit(next, &err);
        struct broker_change *failed = rc == STI_OK ? NULL : next;

        next = turn_next(broker, change->client, failed);
        if (failed != NULL) {
            change_ended(failed, rc, &err);
        }
    }
}

/* @thread the metadata plugin's */
static void proposal_done(struct sti_proposal *proposal, int status, const struct sti_err *err)
{
    struct broker_change *change = STI_CONTAINER_OF(proposal, struct broker_change, proposal);
    if (change->cost > 0) {
        turn_end(change, status);
    }
    change_ended(change, status, err);
}

/* ---- the calls ------------------------------------------------------------------------------ */

void broker_topic_call_init(struct broker *broker, struct sti_topic_change *call,
                            const struct broker_topic_call_kind *kind)
{
    call->flags &= call->request == NULL ? UINT32_MAX : ~BROKER_TOPIC_INTERNAL;
    *state_of(call) = (struct call_state){.broker = broker, .kind = kind};
    call->status = STI_OK;
    call->partition_count = 0;
    call->replication_factor = 0;
    call->retry_after_ms = 0;

    bool takes_id = kind->operation == STI_OP_CREATE || (call->flags & STI_TOPIC_MATCH_ID) != 0;
    if (!takes_id || call->request == NULL) {
        memset(call->topic_id, 0, sizeof call->topic_id);
    }

    call->refused = STI_TOPIC_PART_NONE;
    sti_err_clear(&call->err);
}

/* List a change that adds partitions until it is applied. If it reserves them, check the limits
 * again. So the changes of one node cannot exceed a limit together. */
static int change_reserve(struct broker *broker, struct broker_change *change, struct sti_err *err)
{
    struct sti_topic_change *call = change->call;
    int32_t more = change->growth.partitions;
    int rc = STI_OK;

    pthread_mutex_lock(&broker->admin_mu);
    if (change->growth.reserves) {
        rc = broker_topic_limits_check(broker, call, "", more, change->creation, err);
    }

    if (rc == STI_OK && change->growth.reserves) {
        change->reserved_topics = change->creation ? 1 : 0;
        change->reserved_partitions = more;
        broker->topics->reserved_topics += change->reserved_topics;
        broker->topics->reserved_partitions += more;
    }

    if (rc == STI_OK) {
        change->reserved_until = call->partitions;
        list_push_front(&broker->topics->reserved, &change->node);
    }
    pthread_mutex_unlock(&broker->admin_mu);
    return rc;
}

/* Allocate a change. `command` is given, and may be NULL: the result is then NULL too. */
static struct broker_change *change_new(struct broker *broker, const uint8_t id[16],
                                        uint8_t *command, size_t len, enum broker_change_kind kind)
{
    if (command == NULL) {
        return NULL;
    }

    struct broker_change *change = xcalloc(1, sizeof *change);
    change->broker = broker;
    change->command = command;
    change->creation = kind == BROKER_CHANGE_CREATE;
    change->deletion = kind == BROKER_CHANGE_DELETE;
    memcpy(change->id, id, sizeof change->id);
    change->adds = kind == BROKER_CHANGE_CREATE || kind == BROKER_CHANGE_ADD_PARTITIONS;
    change->proposal = (struct sti_proposal){.struct_size = sizeof change->proposal,
                                             .flags = change->adds ? 0 : STI_PROPOSAL_FREES_SPACE,
                                             .command = command,
                                             .len = len,
                                             .done = proposal_done};
    return change;
}

/* Propose a change. It is freed here after an error, and otherwise when it completes. */
static int change_send(struct broker_change *change, struct sti_err *err)
{
    struct broker *broker = change->broker;

    if (change->deletion) {
        pthread_mutex_lock(&broker->admin_mu);
        list_push_front(&broker->topics->deletions, &change->node);
        pthread_mutex_unlock(&broker->admin_mu);
    }

    int rc = change->growth.partitions > 0 ? change_reserve(broker, change, err) : STI_OK;
    if (rc == STI_OK && (change->cost == 0 || turn_begin(change))) {
        rc = change_submit(change, err);
        if (rc != STI_OK && change->cost > 0) {
            turn_end(change, rc);
        }
    }

    if (rc != STI_OK) {
        pthread_mutex_lock(&broker->admin_mu);
        change_unlink(broker, change);
        pthread_mutex_unlock(&broker->admin_mu);
        change_free(change);
    }

    return rc;
}

int broker_change_propose(struct broker *broker, struct sti_topic_change *call,
                          const uint8_t id[16], uint8_t *command, size_t len,
                          struct broker_quota_charge quota_charge, enum broker_change_kind kind,
                          struct broker_growth growth, struct sti_err *err)
{
    struct broker_change *change = change_new(broker, id, command, len, kind);
    if (change == NULL) {
        free(growth.replicas);
        return sti_err_set(err, STI_E_NO_MEMORY, "topic %s: out of memory", call->name);
    }

    change->growth = growth;
    change->call = call;
    change->client = client_key(quota_charge.caller, strlen(quota_charge.caller));
    change->cost = broker_quota_charge_cost(quota_charge);
    return change_send(change, err);
}

/* If `waiting` contains the creation of the topic, delete the topic and complete the calls
 * afterwards. The topic stays if a producer may have written to it.
 * @return false if no deletion was proposed; the caller then completes `waiting` */
static bool roll_back(struct broker_topic *topic, struct broker_change *waiting,
                      const struct sti_err *failure)
{
    struct broker *broker = topic->broker;
    struct broker_partition *part;
    bool created = false;
    bool unused = !broker->clustered && atomic_load(&broker->state) == BROKER_SERVING;

    for (const struct broker_change *change = waiting; change != NULL; change = change->next) {
        created = created || change->creation;
    }

    if (!created || !unused) {
        return false;
    }

    /* Each partition is suspended, so that no record arrives between this check and the
     * deletion. */
    for (int32_t at = 0; (part = broker_partition_next(topic, &at)) != NULL;) {
        bool is_empty = broker_partition_suspend_if_empty(part, failure);
        broker_partition_unref(part);
        if (!is_empty) {
            return false;
        }
    }

    size_t len = 0;
    uint8_t *command = catalog_encode_delete(topic->id, &len);
    struct broker_change *change =
        change_new(broker, topic->id, command, len, BROKER_CHANGE_DELETE);
    if (change == NULL) {
        return false;
    }

    change->waiting = waiting;
    change->cause = *failure;
    return change_send(change, NULL) == STI_OK;
}

int32_t broker_topic_default_replication(const struct broker *broker,
                                         const struct catalog_image *image)
{
    /* The nodes of a new cluster register one after the other, and the first topic must wait for
     * them. Later, a node of node.cluster that is not registered has been removed. */
    const uint64_t forming_us = 20000000;
    bool forming = sti_now_us(broker->host) < atomic_load(&broker->topics->joined_us) + forming_us;

    if ((broker->partitions->replication.vtable->caps & STI_REPLICATION_MANY) == 0) {
        return 1;
    }
    return catalog_default_replication(image, forming ? broker->host->node->cluster_count : 0);
}

/* Copy the replica lists of the changes in progress, in the form that catalog_place takes. Without
 * them, all topics of one request would get the same leader.
 * @return the caller frees it; NULL if there are none
 * @locks admin_mu held */
static int32_t *pending_replicas(struct broker *broker)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    if (list_is_empty(&broker->topics->reserved)) {
        return NULL;
    }

    int32_t *lists = xcalloc(PENDING_REPLICAS_MAX, sizeof *lists);
    size_t used = 0;
    LIST_FOR_EACH (change, &broker->topics->reserved, struct broker_change, node) {
        const struct broker_growth *growth = &change->growth;
        size_t count = (size_t)growth->replication;

        for (size_t i = 0; i < (size_t)growth->partitions; i++) {
            if (used + 1 + count >= PENDING_REPLICAS_MAX) {
                return lists;
            }
            lists[used] = growth->replication;
            memcpy(lists + used + 1, growth->replicas + i * count, count * sizeof *lists);
            used += 1 + count;
        }
    }
    return lists;
}

int32_t *broker_topic_place(struct broker *broker, const struct sti_topic_change *call,
                            const char *storage, int32_t partitions, int32_t replication,
                            uint32_t min_insync, struct sti_err *err)
{
    int32_t *replicas = calloc((size_t)partitions * (size_t)replication + 1u, sizeof *replicas);
    if (replicas == NULL) {
        (void)sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
        return NULL;
    }

    if (partitions > 0 && call->replicas != NULL) {
        return memcpy(replicas, call->replicas, call->replica_count * sizeof *replicas);
    }

    /* Under the lock, each change is either in the image or pending. */
    pthread_mutex_lock(&broker->admin_mu);
    const struct catalog_image *image = catalog_get(broker->catalog);
    int32_t *pending = pending_replicas(broker);
    pthread_mutex_unlock(&broker->admin_mu);

    const struct catalog_space *space = broker_space_get(broker, BROKER_SPACE_DISKS);
    const struct catalog_placement placement = {.topic = call->name,
                                                .self = broker->host->node->node_id,
                                                .storage = storage,
                                                .partitions = partitions,
                                                .replication = replication,
                                                .pending = pending,
                                                .space = space};
    int rc = catalog_place(image, &placement, replicas, err);
    broker_space_unref(space);
    free(pending);

    /* If any chosen node is down, all partitions have the same nodes. So the first one decides. */
    if (rc == STI_OK && partitions > 0 && image->nodes != NULL) {
        uint32_t up = 0;
        for (int32_t i = 0; i < replication; i++) {
            up += catalog_node_is_up(image, replicas[i]);
        }

        if (up < min_insync && up < (uint32_t)replication) {
            rc = sti_err_set(err, STI_E_UNAVAILABLE,
                             "replication %d with min.insync.replicas=%u needs %u nodes that are "
                             "up, but only %u can take partitions now",
                             replication, min_insync, min_insync, up);
        }
    }
    catalog_unref(image);
    if (rc != STI_OK) {
        free(replicas);
        replicas = NULL;
    }
    return replicas;
}

/* Partitions need ALTER, and settings need ALTER_CONFIGS. The audit log and a refusal name
 * ALTER_CONFIGS only if it decides, because the rules about ALTER would give another result. */
static int call_authorize(struct broker *broker, const struct sti_topic_change *call, int operation,
                          struct sti_err *err)
{
    const struct sti_request *request = call->request;
    bool grows = call->partitions != -1 || (call->flags & STI_TOPIC_MUST_GROW) != 0;
    if (operation == STI_OP_ALTER && (!grows || call->config_count > 0)) {
        int resource = call->name[0] == '\0' ? STI_RESOURCE_CLUSTER : STI_RESOURCE_TOPIC;
        bool may_alter = broker_is_authorized(broker, request, STI_OP_ALTER, resource, call->name);
        bool may_configure =
            broker_is_authorized(broker, request, STI_OP_ALTER_CONFIGS, resource, call->name);
        if (may_alter != may_configure && (may_alter || !grows)) {
            operation = STI_OP_ALTER_CONFIGS;
        }
    }
    return broker_authorize(broker, request, operation, call->name, err);
}

/* True if the topic of a call does not exist, and the client may know that. */
static bool is_visibly_missing(struct broker *broker, const struct sti_topic_change *call)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    bool missing = catalog_find(image, call->name) == NULL;
    catalog_unref(image);

    return missing && broker_is_authorized(broker, call->request, STI_OP_DESCRIBE,
                                           STI_RESOURCE_TOPIC, call->name);
}

int broker_topic_call_run(struct broker *broker, struct sti_topic_change *call,
                          const struct broker_topic_call_kind *kind, struct sti_err *err)
{
    struct sti_err cause;
    int rc = broker_node_check_serving(broker, err);
    if (rc != STI_OK) {
        return rc;
    }

    sti_err_clear(&cause);
    broker_topic_call_init(broker, call, kind);

    rc = broker_request_enter(broker, call->request, sti_now_us(broker->host),
                              &call->retry_after_ms, &cause);
    if (rc == STI_OK && (call->flags & STI_TOPIC_DEFAULTS) == 0) {
        rc = broker_topic_set_error_part(call, STI_TOPIC_PART_NAME,
                                         broker_topic_name_check(call->name, &cause));
    } else if (rc == STI_OK && (kind->operation != STI_OP_ALTER || call->name[0] != '\0')) {
        rc = sti_err_set(&cause, STI_E_INVALID_ARGUMENT,
                         "to change the defaults of all topics, leave out the topic name");
    }

    if (rc == STI_OK) {
        rc = call_authorize(broker, call, kind->operation, &cause);
    }

    /* Kafka's clients delete a topic "if it exists" by ignoring this error. */
    bool kafka_deletes = kind->operation == STI_OP_DELETE && (call->flags & STI_TOPIC_LENIENT) != 0;
    if (rc == STI_E_PERMISSION_DENIED && kafka_deletes && is_visibly_missing(broker, call)) {
        rc = sti_err_set(&cause, STI_E_UNKNOWN_TOPIC, "topic %s does not exist", call->name);
    }

    /* A proposal would wait until this node has contact again. Its client goes on at another node
     * meanwhile, so it could bring back a topic that the client has deleted by then. */
    if (rc == STI_OK) {
        rc = broker_check_last_known(broker, &cause);
    }

    if (rc == STI_OK) {
        char caller[CLIENT_NAME_SIZE];
        broker_owner_of(broker, call->request, caller);
        rc = kind->run(broker, call, caller, &cause);
    }

    /* Clients can take these errors for success, so they must not come from outdated metadata. */
    bool depends_on_existence = rc == STI_E_UNKNOWN_TOPIC || rc == STI_E_ALREADY_EXISTS;
    if (depends_on_existence && broker_check_metadata_current(broker, &cause) != STI_OK) {
        rc = STI_E_UNAVAILABLE;
    }

    if (rc != STI_OK) {
        broker_topic_call_respond(call, rc, &cause);
    }
    return STI_OK;
}
