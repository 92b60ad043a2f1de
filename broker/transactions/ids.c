/* ids.c -- the transactional ids of a shard: their table, memory, expiry and producer IDs. */
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/coordinator/charge.h"
#include "broker/transactions/shard.h"
#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"

enum {
    ID_BYTES = sizeof(struct txn) + 64, /* with the allocator and the table; plus the name */
    ENTRY_BYTES = 1024, /* with the leader's entry, and the marker while it is written */
    VISITS_MAX = 1000   /* idle ids that one tick drops */
};

/* ---- the table ------------------------------------------------------------------------------- */

/* The secret comes from the host, so a simulation repeats the order of the table. */
static uint64_t hash_of(const struct txn_shard *shard, const char *name)
{
    uint64_t hash[2];
    siphash128(shard->secret, name, strlen(name), hash);
    return hash[0];
}

struct txn *txn_find(const struct txn_shard *shard, const char *id)
{
    HASH_FOR_BUCKET (txn, &shard->ids, hash_of(shard, id), struct txn, by_id) {
        if (strcmp(txn->id, id) == 0) {
            return txn;
        }
    }
    return NULL;
}

static void table_remove(struct txn_shard *shard, struct txn *txn)
{
    hash_table_remove(&shard->ids, &txn->by_id);
    list_remove(&txn->node);
}

static uint64_t id_cost(const char *id)
{
    return ID_BYTES + strlen(id);
}

static uint64_t partitions_cost(uint32_t count)
{
    return (uint64_t)count * ENTRY_BYTES;
}

/* Find or add a client, and count one more id for it. */
static struct txn_client *txn_client_open(struct txn_shard *shard, const char *name)
{
    struct list *list = &shard->clients[hash_of(shard, name) % TXN_INDEX_SIZE];
    LIST_FOR_EACH (client, list, struct txn_client, node) {
        if (strcmp(client->account->owner, name) == 0) {
            client->count++;
            return client;
        }
    }

    struct txn_client *client = xcalloc(1, sizeof *client);
    client->account = xcheck(pool_open(&shard->broker->transactions->state, name));
    client->count = 1;
    list_push_back(list, &client->node);
    return client;
}

static void txn_client_close(struct txn_client *client)
{
    if (--client->count == 0) {
        list_remove(&client->node);
        pool_close(client->account);
        free(client);
    }
}

static void uncharge(struct txn *txn)
{
    if (txn->client != NULL) {
        pool_give(txn->account, txn->charged);
        pool_give(broker_retained_account(txn->account), id_cost(txn->id));
        list_remove(&txn->by_client);
        txn_client_close(txn->client);
    }

    txn->client = NULL;
    txn->account = NULL;
}

/* Charge an id to `client`, which is given, even beyond its limits. */
static void set_client(struct txn *txn, struct txn_client *client)
{
    uncharge(txn);
    txn->client = client;
    txn->account = client->account;

    txn->charged = partitions_cost(txn->partition_count);
    pool_force(txn->account, txn->charged);
    pool_force(broker_retained_account(txn->account), id_cost(txn->id));
}

void txn_free(struct txn *txn)
{
    STI_ASSERT(list_is_empty(&txn->blocked) && list_is_empty(&txn->awaiting_write));

    list_remove(&txn->node);
    list_remove(&txn->by_writer);
    list_remove(&txn->unstored);
    uncharge(txn);
    free(txn->partitions);
    free(txn);
}

void txn_clear(struct txn_shard *shard)
{
    list_move_all(&shard->idle, &shard->active);
    LIST_FOR_EACH_SAFE (txn, &shard->idle, struct txn, node) {
        txn_free(txn);
    }

    LIST_FOR_EACH_SAFE (dropped, &shard->dropped, struct txn, unstored) {
        txn_free(dropped);
    }
    hash_table_fini(&shard->ids);
}

static void relink(struct txn_shard *shard, struct txn *txn)
{
    list_remove(&txn->node);
    list_remove(&txn->by_client);
    list_remove(&txn->by_writer);

    if (txn->state == STI_TRANSACTION_IDLE) {
        list_push_back(&shard->idle, &txn->node);
    } else {
        list_push_back(&shard->active, &txn->node);
        list_push_back(txn_writers(shard, txn->writer.id), &txn->by_writer);
    }
}

int txn_replay(struct txn_shard *shard, const struct sti_record *record, struct sti_err *err)
{
    char client[CLIENT_NAME_SIZE];
    struct txn *txn;

    int rc = txn_record_read(record, &txn, client, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct txn *old = txn_find(shard, txn->id);
    if (old != NULL) {
        table_remove(shard, old);
        txn_free(old);
    }

    if (txn->dropped) {
        txn_free(txn);
        return STI_OK;
    }

    struct txn_client *payer = txn_client_open(shard, client);
    if (!hash_table_add(&shard->ids, &txn->by_id, hash_of(shard, txn->id))) {
        xalloc_fail();
    }

    set_client(txn, payer);
    relink(shard, txn);
    return STI_OK;
}

/* ---- changes --------------------------------------------------------------------------------- */

/* Take an id out of its queue or write, so that it can be queued. */
static struct list_node *mark_dirty(struct txn_shard *shard, struct txn *txn)
{
    shard->changes++;
    txn->dirty = true;
    list_remove(&txn->unstored);
    return &txn->unstored;
}

void txn_changed(struct txn_shard *shard, struct txn *txn)
{
    txn->used_ms = broker_clock_stamp(shard->broker);
    txn->loss_epoch = shard->loss_epoch;
    relink(shard, txn);

    if (!txn->dirty) {
        broker_backlog_add(&shard->base.backlog, txn->account->owner, mark_dirty(shard, txn));
    }
}

/* Drop the id that is idle for longest, if it was idle for `idle_ms`. */
static bool drop_oldest(struct txn_shard *shard, int64_t idle_ms)
{
    struct txn *txn = LIST_OBJECT(list_first(&shard->idle), struct txn, node);
    int64_t now_ms;

    if (txn == NULL || !broker_clock_read(shard->broker, &now_ms) ||
        !broker_clock_is_older(shard->broker, txn->used_ms, now_ms, idle_ms - 1)) {
        return false;
    }

    table_remove(shard, txn);
    uncharge(txn);
    txn->dropped = true;
    list_push_back(&shard->dropped, mark_dirty(shard, txn));
    return true;
}

void txn_expire(struct txn_shard *shard)
{
    int64_t idle_ms = shard->broker->transactions->conf->expiration_ms;
    for (int i = 0; i < VISITS_MAX && drop_oldest(shard, idle_ms); i++) {
    }
}

/* Charge for partitions of an open transaction. */
static int charge(const struct txn_client *client, uint64_t bytes, struct sti_err *err)
{
    enum pool_verdict verdict = state_topic_charge(client->account, bytes);
    if (verdict != POOL_OK) {
        return pool_refusal(client->account, verdict, STI_E_RESOURCE_EXHAUSTED, err);
    }
    return STI_OK;
}

/* Check that a client has room to take over `txn`, or for a new id if that is NULL. No id is
 * dropped to make room: its producer may still repeat a commit, and must get the outcome. */
static int check_room(const struct txn_client *client, const char *id, const struct txn *txn,
                      struct sti_err *err)
{
    struct pool_account *retained = broker_retained_account(client->account);
    uint64_t bytes = id_cost(id);
    enum pool_verdict verdict =
        txn != NULL ? broker_charge_in_use(retained, bytes) : state_topic_charge(retained, bytes);
    if (verdict != POOL_OK) {
        return pool_refusal(retained, verdict, STI_E_RESOURCE_EXHAUSTED, err);
    }
    pool_give(retained, bytes);

    bytes = txn != NULL ? partitions_cost(txn->partition_count) : 0;
    int rc = charge(client, bytes, err);
    if (rc == STI_OK) {
        pool_give(client->account, bytes);
    }
    return rc;
}

int txn_admit(struct txn_shard *shard, const char *id, const struct sti_request *request,
              struct txn **out, struct sti_err *err)
{
    char name[CLIENT_NAME_SIZE];
    client_name_of(request, name);
    struct txn *txn = txn_find(shard, id);
    *out = txn;
    if (txn != NULL && strcmp(txn->account->owner, name) == 0) {
        return STI_OK;
    }

    struct txn_client *client = txn_client_open(shard, name);
    int rc = check_room(client, id, txn, err);
    if (rc != STI_OK) {
        txn_client_close(client);
        return rc;
    }

    if (txn == NULL) {
        txn = txn_new(id);
        if (!hash_table_add(&shard->ids, &txn->by_id, hash_of(shard, id))) {
            xalloc_fail();
        }
    }

    set_client(txn, client);
    *out = txn;
    return STI_OK;
}

int txn_resize(struct txn *txn, uint32_t count, struct sti_err *err)
{
    uint64_t bytes = partitions_cost(count);

    if (count == 0) {
        pool_give(txn->account, txn->charged - bytes);
        free(txn->partitions);
        txn->partitions = NULL;
        txn->partition_count = 0;
        txn->charged = bytes;
        return STI_OK;
    }

    if (count > STI_TRANSACTION_PARTITIONS_MAX) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "a transaction has at most %u partitions",
                           STI_TRANSACTION_PARTITIONS_MAX);
    }

    int rc = charge(txn->client, bytes - txn->charged, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct txn_participant *partitions = realloc(txn->partitions, count * sizeof *partitions);
    if (partitions == NULL) {
        pool_give(txn->account, bytes - txn->charged);
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    txn->partitions = partitions;
    txn->charged = bytes;
    return STI_OK;
}

/* ---- producer IDs ---------------------------------------------------------------------------- */

/* Shutdown does not wait for this: without a quorum it runs only when the metadata closes. After a
 * failure, the next init asks again. @thread any */
static void id_arrived(struct sti_init_producer *call)
{
    struct txn_shard *shard = call->user;
    pthread_mutex_t *mu = &shard->broker->transactions->coordinator.mu;

    pthread_mutex_lock(mu);
    shard->id_requested = false;

    if (call->status == STI_OK) {
        shard->spare_id = producer_id_transactional(call->producer_id, shard->base.index);
        coordinator_post_check(&shard->base);
    }
    pthread_mutex_unlock(mu);
}

bool txn_has_id(struct txn_shard *shard)
{
    pthread_mutex_t *mu = &shard->broker->transactions->coordinator.mu;

    pthread_mutex_lock(mu);
    bool has = shard->spare_id != 0, asks = !has && !shard->id_requested;
    shard->id_requested = shard->id_requested || asks;
    pthread_mutex_unlock(mu);

    if (asks) {
        struct sti_init_producer *call = &shard->id_call;
        *call = (struct sti_init_producer){.struct_size = sizeof *call,
                                           .request = &broker_internal_request,
                                           .done = id_arrived,
                                           .user = shard};

        int rc = broker_init_producer(shard->broker, call, NULL);
        if (rc != STI_OK) {
            call->status = rc;
            id_arrived(call);
        }
    }

    return has;
}

struct txn_producer txn_take_id(struct txn_shard *shard)
{
    struct broker_transactions *all = shard->broker->transactions;

    pthread_mutex_lock(&all->coordinator.mu);
    const struct txn_producer producer = {.id = shard->spare_id, .epoch = all->conf->first_epoch};
    shard->spare_id = 0;
    pthread_mutex_unlock(&all->coordinator.mu);

    (void)txn_has_id(shard); /* request the next one */
    return producer;
}
