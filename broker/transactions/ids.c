/* ids.c -- the transactional ids of a shard: their table, memory, expiry and producer IDs. */
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/coordinator/charge.h"
#include "broker/transactions/shard.h"
#include "lib/base/siphash.h"

enum {
    ID_BYTES = 512,   /* plus the name */
    ROW_BYTES = 1024, /* with the leader's entry, and the marker while it is written */
    SPARE_PART = 8,   /* a new id must leave room for this fraction of what its client holds */
    VISITS_MAX = 1000 /* idle ids that one tick drops */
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

static uint64_t cost_of(const char *id, uint32_t rows)
{
    return ID_BYTES + strlen(id) + (uint64_t)rows * ROW_BYTES;
}

/* Find or add a client, and count one more id for it. Returns NULL if memory has run out. */
static struct txn_owner *owner_open(struct txn_shard *shard, const char *name)
{
    struct list *list = &shard->owners[hash_of(shard, name) % TXN_INDEX_SIZE];
    LIST_FOR_EACH (owner, list, struct txn_owner, node) {
        if (strcmp(owner->account->owner, name) == 0) {
            owner->count++;
            return owner;
        }
    }
    struct txn_owner *owner = calloc(1, sizeof *owner);
    if (owner == NULL ||
        (owner->account = pool_open(&shard->broker->transactions->state, name)) == NULL) {
        free(owner);
        return NULL;
    }
    owner->count = 1;
    list_push_back(list, &owner->node);
    return owner;
}

static void owner_close(struct txn_owner *owner)
{
    if (owner != NULL && --owner->count == 0) {
        list_remove(&owner->node);
        pool_close(owner->account);
        free(owner);
    }
}

static void uncharge(struct txn *txn)
{
    if (txn->owner != NULL) {
        pool_give(txn->account, txn->charged);
        list_remove(&txn->by_owner);
        owner_close(txn->owner);
    }
    txn->owner = NULL;
    txn->account = NULL;
}

/* Make `owner`, which is given, the owner of an id. It has been charged `bytes`. */
static void set_owner(struct txn *txn, struct txn_owner *owner, uint64_t bytes)
{
    uncharge(txn);
    txn->owner = owner;
    txn->account = owner->account;
    txn->charged = bytes;
}

void txn_free(struct txn *txn)
{
    STI_ASSERT(list_is_empty(&txn->blocked) && list_is_empty(&txn->answers));
    list_remove(&txn->node);
    list_remove(&txn->by_writer);
    list_remove(&txn->unstored);
    uncharge(txn);
    free(txn->rows);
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
    list_remove(&txn->by_owner);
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
    char owner[CLIENT_NAME_SIZE];
    struct txn *txn;
    int rc = txn_record_read(record, &txn, owner, err);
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
    struct txn_owner *payer = owner_open(shard, owner);
    if (payer == NULL || !hash_table_add(&shard->ids, &txn->by_id, hash_of(shard, txn->id))) {
        owner_close(payer);
        txn_free(txn);
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    set_owner(txn, payer, cost_of(txn->id, txn->row_count));
    pool_force(txn->account, txn->charged);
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
    txn->used_ms = brk_clock_stamp(shard->broker);
    txn->loss_epoch = shard->loss_epoch;
    relink(shard, txn);
    if (!txn->dirty) {
        brk_backlog_add(&shard->base.backlog, txn->account->owner, mark_dirty(shard, txn));
    }
}

/* Drop the id that is idle for longest, if it was idle for `idle_ms`. */
static bool drop_oldest(struct txn_shard *shard, int64_t idle_ms)
{
    struct txn *txn = LIST_OBJECT(list_first(&shard->idle), struct txn, node);
    int64_t now_ms;
    if (txn == NULL || !brk_clock_read(shard->broker, &now_ms) || now_ms - txn->used_ms < idle_ms) {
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

/* Check the number of ids; the count of `owner` includes the new one. A client may have half of
 * them, and the last eighth is for those that have few. No id is dropped to make room: its producer
 * may still repeat a commit, and must get the outcome. */
static int check_count(const struct txn_shard *shard, const struct txn_owner *owner,
                       struct sti_err *err)
{
    int64_t max = shard->broker->transactions->conf->ids_max;
    bool small = owner->count <= MAX(max / POOL_SMALL_PART, 1);
    bool within = owner->count <= max - max / 2;
    if (within && shard->ids.count < (small ? max : max - max / POOL_RESERVE_PART)) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                       "too many transactional ids are in use; %.60s may have half of "
                       "broker.transactional_ids_per_partition_max = %lld, and an id stays for "
                       "broker.transactional_id_expiration_ms",
                       owner->account->owner, (long long)max);
}

/* Charge an owner, if it has room for `spare` more bytes. */
static int charge(const struct txn_owner *owner, uint64_t bytes, uint64_t spare,
                  struct sti_err *err)
{
    enum pool_verdict verdict = brk_journal_charge(owner->account, bytes + spare);
    if (verdict != POOL_OK) {
        return pool_refusal(owner->account, verdict, STI_E_RESOURCE_EXHAUSTED, err);
    }
    pool_give(owner->account, spare);
    return STI_OK;
}

int txn_admit(struct txn_shard *shard, const char *id, const struct sti_request *request,
              struct txn **out, struct sti_err *err)
{
    char name[CLIENT_NAME_SIZE];
    struct txn *txn = txn_find(shard, id), *fresh = txn == NULL ? txn_new(id) : NULL;
    client_name_of(request, name);
    struct txn_owner *owner = owner_open(shard, name);
    uint64_t bytes = cost_of(id, txn == NULL ? 0 : txn->row_count);
    *out = txn;
    if (owner == NULL || (txn == NULL && fresh == NULL)) {
        free(fresh);
        owner_close(owner);
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    int rc = fresh != NULL ? check_count(shard, owner, err) : STI_OK;
    bool pays = rc == STI_OK && (txn == NULL || txn->owner != owner);
    /* Ids must not take the room for the partitions of their transactions. */
    uint64_t spare = fresh != NULL ? pool_held(owner->account) / SPARE_PART : 0;
    if (pays && (rc = charge(owner, bytes, spare, err)) == STI_OK && fresh != NULL &&
        !hash_table_add(&shard->ids, &fresh->by_id, hash_of(shard, fresh->id))) {
        pool_give(owner->account, bytes);
        rc = sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    if (rc != STI_OK || !pays) {
        free(fresh);
        owner_close(owner);
        return rc;
    }
    *out = fresh != NULL ? fresh : txn;
    set_owner(*out, owner, bytes);
    return STI_OK;
}

int txn_resize(struct txn *txn, uint32_t count, struct sti_err *err)
{
    uint64_t bytes = cost_of(txn->id, count);
    if (count == 0) {
        pool_give(txn->account, txn->charged - bytes);
        free(txn->rows);
        txn->rows = NULL;
        txn->row_count = 0;
        txn->charged = bytes;
        return STI_OK;
    }
    if (count > STI_TRANSACTION_PARTITIONS_MAX) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "a transaction has at most %u partitions",
                           STI_TRANSACTION_PARTITIONS_MAX);
    }
    int rc = charge(txn->owner, bytes - txn->charged, 0, err);
    struct txn_row *rows = rc == STI_OK ? realloc(txn->rows, count * sizeof *rows) : NULL;
    if (rows != NULL) {
        txn->rows = rows;
        txn->charged = bytes;
    } else if (rc == STI_OK) {
        pool_give(txn->account, bytes - txn->charged);
        rc = sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    return rc;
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
                                           .request = &brk_internal_request,
                                           .done = id_arrived,
                                           .user = shard};
        int rc = brk_init_producer(shard->broker, call, NULL);
        if (rc != STI_OK) {
            call->status = rc;
            id_arrived(call);
        }
    }
    return has;
}

struct txn_producer txn_take_id(struct txn_shard *shard)
{
    struct brk_transactions *all = shard->broker->transactions;
    pthread_mutex_lock(&all->coordinator.mu);
    const struct txn_producer producer = {.id = shard->spare_id, .epoch = all->conf->first_epoch};
    shard->spare_id = 0;
    pthread_mutex_unlock(&all->coordinator.mu);
    (void)txn_has_id(shard); /* request the next one */
    return producer;
}
