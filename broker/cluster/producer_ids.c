/* producer_ids.c -- allocates the IDs of idempotent producers.
 *
 * This file counts serial numbers, and calls them IDs. Once the cluster has a key, a client gets
 * its number scrambled and marked with its owner (partition/producers/producers.h).
 *
 * A node obtains IDs in blocks. The command for a block names its first ID, and is refused if that
 * ID was already allocated. So no block is ever handed out twice; the unused IDs are lost when the
 * process ends. A node requests its first block when it joins a cluster, so that producers can
 * start while the cluster has no quorum. On a standalone node, the first producer waits for it.
 * Later blocks are requested before the current one runs out.
 *
 * The first ID of a block is derived from the wall clock, because the metadata may be restored from
 * a backup that lacks recent blocks. Partitions still remember those producers. They would treat
 * the first batch of a new producer with the same ID as a retry, and acknowledge but drop it.
 *
 * Each block is twice as large as the previous one. The commands use the space that is reserved for
 * a full disk, and clients that request very many IDs must not exhaust it.
 *
 * If a block cannot be committed, the waiting calls fail, and the next call retries. A command with
 * an unknown outcome wastes at most one block. No call waits while the node has no controller.
 */
#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "broker/cluster/cluster.h"
#include "broker/limits/limits.h"
#include "broker/partition/producers/producers.h"
#include "streamit/minmax.h"

enum { BLOCK_FIRST = 1000, BLOCK_MAX = 1 << 30, IDS_PER_MS = 1000 };

/* The broker's use of sti_init_producer.state. */
struct call_state {
    struct sti_init_producer *next; /* in the list of waiting or completed calls */
};
_Static_assert(sizeof(struct call_state) <= sizeof((struct sti_init_producer *)0)->state,
               "the state must fit into the call");

static struct call_state *state_of(struct sti_init_producer *call)
{
    return (struct call_state *)(void *)call->state;
}

/* Returns the next free ID, or -1 if there is none. @locks ids->mu held */
static int64_t id_take(struct broker_producer_ids *ids)
{
    STI_ASSERT_LOCKED(&ids->mu);

    if (ids->current.next == ids->current.end) {
        ids->current = ids->spare;
        ids->spare = (struct broker_id_range){0};
    }
    return ids->current.next == ids->current.end ? -1 : ids->current.next++;
}

/* Returns true if the caller must request a block: at most a quarter of the last block is left, and
 * no request is in progress.
 * @locks ids->mu held */
static bool block_request_begin(struct broker_producer_ids *ids)
{
    STI_ASSERT_LOCKED(&ids->mu);
    int64_t left = ids->current.end - ids->current.next + ids->spare.end - ids->spare.next;
    bool needed = left <= ids->count / 8 && !ids->in_progress;
    ids->in_progress = ids->in_progress || needed;
    return needed;
}

/* Complete a call that has its serial number or its error. @locks none */
static void respond(struct broker *broker, struct sti_init_producer *call)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    if (call->status == STI_OK && catalog_has_producer_key(image)) {
        const char *principal = call->request == NULL ? NULL : call->request->principal;
        uint32_t tag = producer_id_tag_of(image->producer_key, principal);
        call->producer_id = producer_id_make(image->producer_key, tag, call->producer_id);
    }

    catalog_unref(image);
    call->done(call);
}

static void respond_to_all(struct broker *broker, struct sti_init_producer *call)
{
    while (call != NULL) {
        struct sti_init_producer *next = state_of(call)->next;
        respond(broker, call);
        call = next;
    }
}

static void fail_without_quorum(struct sti_init_producer *call)
{
    call->status = sti_err_set(&call->err, STI_E_UNAVAILABLE,
                               "this node has no producer IDs left, and gets new ones only from a "
                               "quorum of voters, which it cannot reach; try again");
}

/* End the request for a block: complete the waiting calls with IDs, or with the error. Returns true
 * if the caller must request another block. */
static bool block_request_end(struct broker_producer_ids *ids, int status,
                              const struct sti_err *err)
{
    struct sti_init_producer *responded = NULL;
    bool retry = status == STI_E_PRECONDITION; /* another node took these IDs first */

    pthread_mutex_lock(&ids->mu);
    if (status == STI_OK) {
        ids->spare = (struct broker_id_range){ids->requested_id, ids->requested_id + ids->count};
        ids->count = ids->count < BLOCK_MAX ? ids->count * 2 : BLOCK_MAX;
    }

    while (!retry && ids->waiting != NULL) {
        struct sti_init_producer *call = ids->waiting;
        int64_t id = status == STI_OK ? id_take(ids) : -1;
        if (status == STI_OK && id == -1) {
            break;
        }

        ids->waiting = state_of(call)->next;
        state_of(call)->next = responded;
        responded = call;
        call->producer_id = id;

        call->status = status;
        if (status == STI_E_NOT_CONTROLLER || status == STI_E_TIMED_OUT) {
            fail_without_quorum(call); /* for the client, nothing was done */
        } else if (status != STI_OK) {
            call->err = *err;
        }
    }

    ids->in_progress = retry;
    retry = retry || (status == STI_OK && block_request_begin(ids));
    pthread_mutex_unlock(&ids->mu);

    respond_to_all(ids->broker, responded);
    return retry;
}

static void block_request(struct broker_producer_ids *ids);

static void block_done(struct sti_proposal *proposal, int status, const struct sti_err *err)
{
    struct broker_producer_ids *ids =
        STI_CONTAINER_OF(proposal, struct broker_producer_ids, proposal);

    free((void *)(uintptr_t)proposal->command);
    if (block_request_end(ids, status, err)) {
        block_request(ids);
    }
}

/* Propose the command for the next block. @locks none */
static void block_request(struct broker_producer_ids *ids)
{
    struct broker *broker = ids->broker;
    struct sti_err err;
    size_t len = 0;

    sti_err_clear(&err);
    const struct catalog_image *image = catalog_get(broker->catalog);
    int64_t now = sti_now_ms(broker->host) * IDS_PER_MS;
    ids->requested_id = MAX(now, image->next_producer_id);
    catalog_unref(image);

    uint8_t *command = catalog_encode_producer_ids(ids->requested_id, ids->count, &len);

    /* The command may use the reserved space, so that a full disk does not block topics in
     * memory. */
    ids->proposal = (struct sti_proposal){.struct_size = sizeof ids->proposal,
                                          .flags = STI_PROPOSAL_FREES_SPACE,
                                          .command = command,
                                          .len = len,
                                          .done = block_done};

    int rc = command == NULL ? sti_err_set(&err, STI_E_NO_MEMORY, "out of memory")
                             : sti_metadata_of(&broker->metadata)
                                   ->propose(broker->metadata.self, &ids->proposal, &err);
    if (rc != STI_OK) {
        free(command);
        (void)block_request_end(ids, rc, &err);
    }
}

void broker_producer_ids_reserve(struct broker *broker)
{
    struct broker_producer_ids *ids = &broker->cluster->producer_ids;

    pthread_mutex_lock(&ids->mu);
    bool request = block_request_begin(ids);
    pthread_mutex_unlock(&ids->mu);

    if (request) {
        block_request(ids);
    }
}

static int authorize(struct broker *broker, const struct sti_init_producer *call,
                     struct sti_err *err)
{
    static const char action[] = "init producer";

    bool can_decide = broker->limits->has_auth &&
                      (broker->limits->auth.vtable->caps & STI_AUTH_PRODUCER_IDS) != 0;
    if (call->needs_permission && can_decide) {
        return broker_authorize_action(broker, call->request, STI_OP_IDEMPOTENT_WRITE,
                                       STI_RESOURCE_CLUSTER, "", action, err);
    }
    return broker_audit_unrestricted(broker, call->request, action, STI_RESOURCE_CLUSTER, err);
}

int broker_init_producer(void *self, struct sti_init_producer *call, struct sti_err *err)
{
    struct broker *broker = self;
    struct broker_producer_ids *ids = &broker->cluster->producer_ids;

    int rc = broker_request_enter(broker, call->request, sti_now_us(broker->host),
                                  &call->retry_after_ms, err);
    if (rc != STI_OK) {
        return rc;
    }
    rc = authorize(broker, call, err);
    if (rc != STI_OK) {
        return rc;
    }

    call->status = STI_OK;
    call->producer_epoch = 0;
    sti_err_clear(&call->err);

    pthread_mutex_lock(&ids->mu);
    call->producer_id = id_take(ids);

    /* Once the lock is released, another thread may complete a waiting call at any time. */
    bool waits = call->producer_id == -1;
    if (waits && broker_is_cut_off(broker, sti_now_us(broker->host))) {
        fail_without_quorum(call);
        waits = false;
    } else if (waits) {
        state_of(call)->next = ids->waiting;
        ids->waiting = call;
    }

    bool request = block_request_begin(ids);
    pthread_mutex_unlock(&ids->mu);

    if (request) {
        block_request(ids);
    }
    if (!waits) {
        respond(broker, call);
    }

    return STI_OK;
}

void broker_producer_ids_init(struct broker *broker)
{
    broker->cluster->producer_ids.broker = broker;
    broker->cluster->producer_ids.count = BLOCK_FIRST;
    pthread_mutex_init(&broker->cluster->producer_ids.mu, NULL);
}
