/* ids.c -- the transactional ids of a shard: their table, memory, expiry and producer IDs. */
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/transactions/shard.h"
#include "lib/base/siphash.h"

enum {
    ID_BYTES = 448,  /* plus the name */
    ROW_BYTES = 512, /* with what the leader of the partition keeps */
    BUCKETS_MIN = 16,
    REPLACE_AFTER_MS = 3600000, /* an id that was idle for so long makes room for a new one */
    VISITS_MAX = 1000           /* idle ids that one task looks at */
};

void txn_schedule(struct txn_shard *shard, uint64_t due_us)
{
    STI_ASSERT_ON_STRAND(&shard->strand);
    const struct sti_host *host = shard->broker->host;
    if (shard->ending || shard->timer_us <= due_us) {
        return;
    }
    if (shard->timer_us != BRK_NEVER && !host->timer_cancel(host->ctx, &shard->timer)) {
        return; /* the task is already posted, and schedules the next run itself */
    }
    shard->timer_us = due_us;
    host->timer_arm(host->ctx, &shard->timer, due_us);
}

void txn_post_check(struct txn_shard *shard)
{
    const struct brk_transactions *all = shard->broker->transactions;
    const struct sti_host *host = shard->broker->host;
    STI_ASSERT_LOCKED(&all->mu);
    if (!shard->check_posted && !all->stopping) {
        shard->check_posted = true;
        host->strand_post(host->ctx, &shard->strand, &shard->check_task);
    }
}

/* ---- the table ------------------------------------------------------------------------------- */

/* Return the link that points to an id, or the end of its bucket. The table must have buckets. */
static struct txn **link_of(const struct txn_shard *shard, const char *id)
{
    uint64_t hash[2];
    siphash128(shard->secret, id, strlen(id), hash);
    struct txn **at = &shard->buckets[hash[0] & (shard->bucket_count - 1)];
    while (*at != NULL && strcmp((*at)->id, id) != 0) {
        at = &(*at)->next;
    }
    return at;
}

struct txn *txn_find(const struct txn_shard *shard, const char *id)
{
    return shard->count == 0 ? NULL : *link_of(shard, id);
}

/* Add an id that is not in the table. Returns false if memory has run out. */
static bool table_add(struct txn_shard *shard, struct txn *txn)
{
    if (shard->count == shard->bucket_count) {
        struct txn **old = shard->buckets;
        uint32_t count = MAX(BUCKETS_MIN, shard->count * 2);
        struct txn **buckets = (struct txn **)calloc(count, sizeof(struct txn *));
        if (buckets == NULL) {
            return false;
        }
        shard->buckets = buckets;
        shard->bucket_count = count;
        for (uint32_t i = 0; i < shard->count; i++) {
            for (struct txn *moved = old[i], *next; moved != NULL; moved = next) {
                next = moved->next;
                moved->next = NULL;
                *link_of(shard, moved->id) = moved;
            }
        }
        free((void *)old);
    }
    *link_of(shard, txn->id) = txn;
    shard->count++;
    return true;
}

static void table_remove(struct txn_shard *shard, struct txn *txn)
{
    *link_of(shard, txn->id) = txn->next;
    shard->count--;
    list_remove(&txn->node);
}

static uint64_t cost_of(const char *id, uint32_t rows)
{
    return ID_BYTES + strlen(id) + (uint64_t)rows * ROW_BYTES;
}

static void uncharge(struct txn *txn)
{
    if (txn->account != NULL) {
        ledger_give(txn->account, txn->charged);
        ledger_close(txn->account);
    }
    txn->account = NULL;
}

void txn_free(struct txn *txn)
{
    STI_ASSERT(list_is_empty(&txn->blocked));
    list_remove(&txn->node);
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
    LIST_FOR_EACH_SAFE (dropped, &shard->dirty, struct txn, unstored) {
        txn_free(dropped);
    }
    free((void *)shard->buckets);
    shard->buckets = NULL;
    shard->bucket_count = shard->count = 0;
}

static void relink(struct txn_shard *shard, struct txn *txn)
{
    list_remove(&txn->node);
    list_push_back(txn->state == STI_TRANSACTION_IDLE ? &shard->idle : &shard->active, &txn->node);
}

int txn_replay(struct txn_shard *shard, const struct sti_record *record, struct sti_err *err)
{
    char owner[LEDGER_OWNER_SIZE];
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
    txn->account = ledger_open(&shard->broker->transactions->state, owner);
    if (txn->account == NULL || !table_add(shard, txn)) {
        txn_free(txn);
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    txn->charged = cost_of(txn->id, txn->row_count);
    ledger_force(txn->account, txn->charged);
    relink(shard, txn);
    return STI_OK;
}

/* ---- changes --------------------------------------------------------------------------------- */

static void mark_dirty(struct txn_shard *shard, struct txn *txn)
{
    if (txn->change == 0) {
        txn->change = ++shard->changes;
        list_remove(&txn->unstored);
        list_push_back(&shard->dirty, &txn->unstored);
    }
}

void txn_changed(struct txn_shard *shard, struct txn *txn)
{
    txn->used_ms = sti_now_ms(shard->broker->host);
    txn->loss_epoch = shard->loss_epoch;
    relink(shard, txn);
    mark_dirty(shard, txn);
}

/* Drop the oldest id that was idle for `idle_ms`, of one account or with NULL of any. */
static bool drop_oldest(struct txn_shard *shard, const struct ledger_account *account,
                        int64_t idle_ms)
{
    int64_t now_ms = sti_now_ms(shard->broker->host);
    uint32_t visits = 0;
    LIST_FOR_EACH (txn, &shard->idle, struct txn, node) {
        if (now_ms - txn->used_ms < idle_ms || visits++ == VISITS_MAX ||
            atomic_load(&shard->broker->clock_differs)) {
            break;
        }
        if (account == NULL || txn->account == account) {
            table_remove(shard, txn);
            uncharge(txn);
            txn->dropped = true;
            mark_dirty(shard, txn);
            return true;
        }
    }
    return false;
}

void txn_expire(struct txn_shard *shard)
{
    int64_t idle_ms = shard->broker->transactions->conf->expiration_ms;
    for (int i = 0; i < VISITS_MAX && drop_oldest(shard, NULL, idle_ms); i++) {
    }
}

/* Check the number of ids. The last eighth is for clients that hold little. */
static int check_count(struct txn_shard *shard, const struct ledger_account *account,
                       struct sti_err *err)
{
    int64_t max = shard->broker->transactions->conf->ids_max;
    bool small = ledger_held(account) <= (uint64_t)max / LEDGER_SMALL_PART * ID_BYTES;
    if (shard->count < (small ? max : max - max / LEDGER_RESERVE_PART) ||
        drop_oldest(shard, NULL, REPLACE_AFTER_MS)) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                       "too many transactional ids were used in the last hour "
                       "(broker.transactional_ids_per_partition_max = %lld)",
                       (long long)max);
}

/* Charge an account. For a new id, an old one of the account may make room. */
static int charge(struct txn_shard *shard, struct ledger_account *account, uint64_t bytes,
                  bool is_new, struct sti_err *err)
{
    enum ledger_verdict verdict = ledger_take(account, bytes);
    /* A client with many ids keeps half of its share free for the partitions of its transactions. */
    if (is_new && (verdict != LEDGER_OK || ledger_is_tight(account)) &&
        drop_oldest(shard, account, REPLACE_AFTER_MS) && verdict != LEDGER_OK) {
        verdict = ledger_take(account, bytes);
    }
    return verdict == LEDGER_OK ? STI_OK
                                : ledger_refusal(account, verdict, STI_E_RESOURCE_EXHAUSTED, err);
}

int txn_admit(struct txn_shard *shard, const char *id, const struct sti_request *request,
              struct txn **out, struct sti_err *err)
{
    char owner[LEDGER_OWNER_SIZE];
    struct txn *txn = txn_find(shard, id), *fresh = txn == NULL ? txn_new(id) : NULL;
    ledger_owner_of(request, owner);
    struct ledger_account *account = ledger_open(&shard->broker->transactions->state, owner);
    uint64_t bytes = cost_of(id, txn == NULL ? 0 : txn->row_count);
    int rc = account == NULL || (txn == NULL && fresh == NULL)
                 ? sti_err_set(err, STI_E_NO_MEMORY, "out of memory")
             : fresh != NULL ? check_count(shard, account, err)
                             : STI_OK;
    bool pays = rc == STI_OK && (txn == NULL || txn->account != account);
    if (pays && (rc = charge(shard, account, bytes, fresh != NULL, err)) == STI_OK &&
        fresh != NULL && !table_add(shard, fresh)) {
        ledger_give(account, bytes);
        rc = sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    *out = txn;
    if (rc != STI_OK || !pays) {
        free(fresh);
        ledger_close(account);
        return rc;
    }
    *out = txn = fresh != NULL ? fresh : txn;
    uncharge(txn);
    txn->account = account;
    txn->charged = bytes;
    return STI_OK;
}

int txn_resize(struct txn *txn, uint32_t count, struct sti_err *err)
{
    uint64_t bytes = cost_of(txn->id, count);
    if (count == 0) {
        ledger_give(txn->account, txn->charged - bytes);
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
    int rc = charge(NULL, txn->account, bytes - txn->charged, false, err);
    struct txn_row *rows = rc == STI_OK ? realloc(txn->rows, count * sizeof *rows) : NULL;
    if (rows != NULL) {
        txn->rows = rows;
        txn->charged = bytes;
    } else if (rc == STI_OK) {
        ledger_give(txn->account, bytes - txn->charged);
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
    pthread_mutex_t *mu = &shard->broker->transactions->mu;
    pthread_mutex_lock(mu);
    shard->id_requested = false;
    if (call->status == STI_OK) {
        shard->spare_id = producer_id_transactional(call->producer_id, shard->index);
        txn_post_check(shard);
    }
    pthread_mutex_unlock(mu);
}

bool txn_has_id(struct txn_shard *shard)
{
    pthread_mutex_t *mu = &shard->broker->transactions->mu;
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
    pthread_mutex_lock(&all->mu);
    const struct txn_producer producer = {.id = shard->spare_id, .epoch = all->conf->first_epoch};
    shard->spare_id = 0;
    pthread_mutex_unlock(&all->mu);
    (void)txn_has_id(shard); /* request the next one */
    return producer;
}
