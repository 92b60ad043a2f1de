/* producer_state.c -- the table of idempotent producers, and its snapshot format.
 *
 * The producers of an owner are in a hash table by ID, and in a list ordered by their last batches.
 * The remembered batches of a producer have no gaps, so next_sequence and the record counts give
 * their sequences.
 *
 * A client can send a new producer in every batch, and followers note those on a network thread. So
 * adding or evicting a producer visits neither all tombstones nor all open transactions.
 */
#include "broker/partition/producers/producers.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/buffer.h"
#include "lib/base/cursor.h"
#include "lib/base/encoding.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

struct producer {
    struct producer *next; /* the next producer in the bucket */
    struct list_node age;  /* in by_age */
    int64_t id;
    uint32_t used_s;
    int16_t epoch;
    uint8_t batches;       /* the number of remembered batches, at least 1 */
    uint8_t last : 3;      /* the index of the newest batch in the arrays */
    bool pinned : 1;       /* it has an open transaction, and is neither evicted nor expired */
    int32_t next_sequence; /* the sequence that the next batch must have */
    int32_t records[PRODUCERS_BATCHES];
    int64_t offsets[PRODUCERS_BATCHES]; /* the base offset of each batch */
};

/* What remains of an evicted or expired producer. */
struct producer_tombstone {
    int64_t id; /* or REMOVED */
    uint32_t since_s;
    int16_t epoch;
    uint16_t next; /* the next slot in the bucket, plus 1; 0: none */
};

/* The producers of one owner. */
struct producer_table {
    struct producer **buckets; /* a hash table by ID; its size is 0 or a power of two */
    struct list by_age;        /* ordered by their last batches, the oldest first */
    struct list_node *skipped; /* all producers of by_age up to this one are pinned; or NULL */
    struct producer_tombstone *tombstones; /* the oldest first */
    struct pool_account *account;          /* NULL without a pool */
    uint64_t charged;                      /* what `account` holds for this table */
    uint32_t tag;
    uint32_t bucket_count, count;
    uint32_t tombstone_count, tombstone_capacity; /* the capacity is 0 or a power of two */
    uint32_t tombstone_first, tombstone_end; /* the slot of the oldest, and the next unused one */
};

enum {
    BUCKETS_MIN = 4,
    TOMBSTONES_MIN = PRODUCERS_MIN,
    TOMBSTONES_MAX = 50000, /* the number of a slot has 16 bits */
    REMOVED = -1,
    MALLOC_BYTES = 16, /* the overhead of an allocation */
    SMALL_TABLE_BYTES = 4096,
    PRODUCER_BYTES = sizeof(struct producer) + MALLOC_BYTES,
    TABLE_BYTES = sizeof(struct producer_table) + 128 /* with its slot, account and overheads */
};

/* ---- memory -------------------------------------------------------------------------------- */

/* An eighth more slots than tombstones, so that they are rarely packed. */
static uint32_t slots_for(uint32_t capacity)
{
    return MIN(capacity + capacity / 8, UINT16_MAX);
}

static size_t tombstone_bytes(uint32_t capacity)
{
    return slots_for(capacity) * sizeof(struct producer_tombstone) + capacity * sizeof(uint16_t);
}

static uint64_t table_bytes(const struct producer_table *t)
{
    return TABLE_BYTES + (uint64_t)t->count * PRODUCER_BYTES +
           t->bucket_count * sizeof(struct producer *) + tombstone_bytes(t->tombstone_capacity);
}

/* Charge for `more` bytes than the table has now, unless that was done or exceeds a limit. */
static enum pool_verdict charge(struct producer_table *t, uint64_t more)
{
    uint64_t bytes = table_bytes(t) + more;
    if (t->account == NULL || bytes <= t->charged) {
        return POOL_OK;
    }

    enum pool_verdict verdict = pool_take(t->account, bytes - t->charged);
    if (verdict == POOL_OK) {
        t->charged = bytes;
    }
    return verdict;
}

/* Make the charge equal to the size of the table. */
static void settle(struct producer_table *t)
{
    uint64_t bytes = table_bytes(t);
    if (t->account != NULL && bytes > t->charged) {
        pool_force(t->account, bytes - t->charged);
    } else if (t->account != NULL) {
        pool_give(t->account, t->charged - bytes);
    }
    t->charged = bytes;
}

/* Charge `owner` for the table and `more` bytes, and release the previous account.
 * @return STI_OK; STI_E_THROTTLED, STI_E_NO_MEMORY: nothing has changed */
static int transfer(struct producer_table *t, const char *owner, uint64_t more, struct sti_err *err)
{
    struct pool_account *to = pool_open(t->account->pool, owner);
    if (to == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    uint64_t bytes = table_bytes(t) + more;
    enum pool_verdict verdict;
    if (to == t->account) {
        verdict = charge(t, more);
    } else {
        verdict = pool_take(to, bytes);
    }

    int rc = STI_OK;
    if (verdict != POOL_OK) {
        rc = pool_refusal(to, verdict, STI_E_THROTTLED, err);
    } else if (to != t->account) {
        struct pool_account *from = t->account;
        pool_give(from, t->charged);
        t->account = to;
        t->charged = bytes;
        to = from; /* the table keeps the new account, so the old one is closed */
    }

    pool_close(to);
    return rc;
}

/* The bits of an owner in producers->forgot. IDs without an owner have none. */
static uint64_t forgot_bits(int64_t id)
{
    uint32_t tag = producer_id_tag(id);
    if (tag == 0) {
        return 0;
    }

    /* The tag is a hash already, so two parts of it serve as the hashes of the Bloom filter. */
    return UINT64_C(1) << (tag % 64) | UINT64_C(1) << (tag / 64 % 64);
}

/* True if producers of this ID's owner may have been forgotten for lack of memory. */
static bool may_be_forgotten(const struct producers *producers, int64_t id)
{
    uint64_t bits = forgot_bits(id);
    return bits != 0 && (producers->forgot & bits) == bits;
}

static void mark_forgotten(struct producers *producers, uint64_t bits, uint32_t now_s)
{
    if (bits != 0) {
        producers->forgot |= bits;
        producers->forgot_s = now_s;
    }
}

/* ---- the tables of the owners ---------------------------------------------------------------- */

/* Return the index of the first table whose tag is not below `tag`. */
static uint32_t table_index(const struct producers *producers, uint32_t tag)
{
    uint32_t at = 0;
    for (uint32_t end = producers->table_count; at < end;) {
        uint32_t middle = at + (end - at) / 2;
        if (producers->tables[middle]->tag < tag) {
            at = middle + 1;
        } else {
            end = middle;
        }
    }
    return at;
}

static struct producer_table *table_find(const struct producers *producers, int64_t id)
{
    uint32_t tag = producer_id_tag(id);
    uint32_t at = table_index(producers, tag);

    if (at >= producers->table_count || producers->tables[at]->tag != tag) {
        return NULL;
    }
    return producers->tables[at];
}

static void table_free(struct producer_table *t)
{
    LIST_FOR_EACH_SAFE (p, &t->by_age, struct producer, age) {
        free(p);
    }

    if (t->account != NULL) {
        pool_give(t->account, t->charged);
        pool_close(t->account);
    }

    free((void *)t->buckets);
    free(t->tombstones);
    free(t);
}

/* Find or add the table for an ID. */
static struct producer_table *table_get(struct producers *producers, struct resource_pool *pool,
                                        int64_t id)
{
    struct producer_table *t = table_find(producers, id);
    if (t != NULL) {
        return t;
    }

    const size_t slot = sizeof(struct producer_table *);
    void *tables = xrealloc((void *)producers->tables, (producers->table_count + 1u) * slot);
    producers->tables = (struct producer_table **)tables;
    t = xcalloc(1, sizeof *t);

    /* The log does not name the principal, so the tag pays until producers_claim. */
    char name[CLIENT_NAME_SIZE];
    t->tag = producer_id_tag(id);
    (void)snprintf(name, sizeof name, "producer IDs 0x%" PRIx32 "*", t->tag);

    if (pool != NULL) {
        t->account = xcheck(pool_open(pool, t->tag == 0 ? STI_PRINCIPAL_ANONYMOUS : name));
    }

    uint32_t at = table_index(producers, t->tag);
    memmove((void *)(producers->tables + at + 1), (void *)(producers->tables + at),
            (producers->table_count - at) * slot);
    producers->table_count++;
    producers->tables[at] = t;
    return t;
}

/* End a change of a table: settle its charge, or remove it if it is empty. */
static void table_put(struct producers *producers, struct producer_table *t)
{
    if (t->count > 0 || t->tombstone_count > 0) {
        settle(t);
        return;
    }

    uint32_t at = table_index(producers, t->tag);
    STI_ASSERT(producers->tables != NULL && producers->tables[at] == t);

    /* NOLINTNEXTLINE(clang-analyzer-core.NonNullParamChecker): the array contains `t` */
    memmove((void *)(producers->tables + at), (void *)(producers->tables + at + 1),
            (--producers->table_count - at) * sizeof(struct producer_table *));
    table_free(t);

    if (producers->table_count == 0) {
        free((void *)producers->tables);
        producers->tables = NULL;
    }
}

/* ---- one table ------------------------------------------------------------------------------- */

/* Clients can choose IDs, but they do not know the address of the table. */
static uint32_t hash_of(const struct producer_table *t, int64_t id)
{
    const uint64_t golden = UINT64_C(0x9e3779b97f4a7c15);
    uint64_t hash = ((uint64_t)id ^ (uintptr_t)t) * golden;
    return (uint32_t)((hash ^ hash >> 32) * golden >> 32);
}

static struct producer **bucket_of(const struct producer_table *t, int64_t id)
{
    return &t->buckets[hash_of(t, id) & (t->bucket_count - 1)];
}

/* `t` may be NULL. */
static struct producer *find(const struct producer_table *t, int64_t id)
{
    if (t == NULL || t->count == 0) {
        return NULL;
    }

    struct producer *p = *bucket_of(t, id);
    while (p != NULL && p->id != id) {
        p = p->next;
    }
    return p;
}

/* Return the oldest producer that may be removed, or NULL. */
static struct producer *oldest(struct producer_table *t)
{
    /* Start behind `skipped`, so that an eviction does not visit all open transactions again. */
    struct list_node *node = list_first(&t->by_age);
    if (t->skipped != NULL) {
        node = list_next(&t->by_age, t->skipped);
    }

    while (node != NULL && STI_CONTAINER_OF(node, struct producer, age)->pinned) {
        t->skipped = node;
        node = list_next(&t->by_age, node);
    }
    return LIST_OBJECT(node, struct producer, age);
}

/* Move a producer to the end of by_age. It is then after `skipped`, so `pinned` may change. */
static void make_newest(struct producer_table *t, struct producer *p)
{
    if (t->skipped == &p->age) {
        t->skipped = list_prev(&t->by_age, &p->age);
    }

    if (&p->age != list_last(&t->by_age)) {
        list_remove(&p->age);
        list_push_back(&t->by_age, &p->age);
    }
}

static void rehash(struct producer_table *t, uint32_t count)
{
    struct producer **buckets = (struct producer **)xcalloc(count, sizeof(struct producer *));

    free((void *)t->buckets);
    t->buckets = buckets;
    t->bucket_count = count;

    LIST_FOR_EACH (p, &t->by_age, struct producer, age) {
        struct producer **bucket = bucket_of(t, p->id);
        p->next = *bucket;
        *bucket = p;
    }
}

static struct producer *add(struct producer_table *t, int64_t id)
{
    if (t->count >= t->bucket_count) {
        rehash(t, MAX(BUCKETS_MIN, t->bucket_count * 2));
    }

    struct producer *p = xcalloc(1, sizeof *p);
    struct producer **bucket = bucket_of(t, id);
    p->id = id;
    p->next = *bucket;
    *bucket = p;
    list_push_back(&t->by_age, &p->age);
    t->count++;
    return p;
}

/* ---- tombstones ------------------------------------------------------------------------------ */

/* The buckets follow the slots in one allocation. Each has the number of a slot plus 1, or 0. */
static uint16_t *tombstone_bucket(const struct producer_table *t, int64_t id)
{
    uint16_t *buckets = (uint16_t *)(void *)(t->tombstones + slots_for(t->tombstone_capacity));
    return &buckets[hash_of(t, id) & (t->tombstone_capacity - 1)];
}

/* Return the tombstone of a producer, or NULL. `t` may be NULL. */
static struct producer_tombstone *tombstone_find(const struct producer_table *t, int64_t id)
{
    if (t == NULL || t->tombstone_count == 0) {
        return NULL;
    }

    uint16_t at = *tombstone_bucket(t, id);
    while (at != 0 && t->tombstones[at - 1].id != id) {
        at = t->tombstones[at - 1].next;
    }
    return at == 0 ? NULL : &t->tombstones[at - 1];
}

/* Store a tombstone in the next slot, which must exist. */
static void tombstone_append(struct producer_table *t, struct producer_tombstone tombstone)
{
    uint16_t *bucket = tombstone_bucket(t, tombstone.id);
    tombstone.next = *bucket;
    t->tombstones[t->tombstone_end++] = tombstone;
    *bucket = (uint16_t)t->tombstone_end;
}

/* The slot stays in its bucket, and is not used again before tombstones_pack. */
static void tombstone_remove(struct producer_table *t, struct producer_tombstone *tombstone)
{
    tombstone->id = REMOVED;
    t->tombstone_count--;

    while (t->tombstone_first < t->tombstone_end &&
           t->tombstones[t->tombstone_first].id == REMOVED) {
        t->tombstone_first++;
    }
}

/* Remove the oldest tombstones, until at most `kept` remain. */
static void tombstones_keep(struct producer_table *t, uint32_t kept)
{
    while (t->tombstone_count > kept) {
        tombstone_remove(t, &t->tombstones[t->tombstone_first]);
    }
}

/* Move the tombstones to the first slots, and change the capacity. */
static void tombstones_pack(struct producer_table *t, uint32_t capacity)
{
    uint32_t count = 0;
    for (uint32_t i = t->tombstone_first; i < t->tombstone_end; i++) {
        if (t->tombstones[i].id != REMOVED) {
            t->tombstones[count++] = t->tombstones[i];
        }
    }

    t->tombstones = xrealloc(t->tombstones, tombstone_bytes(capacity));
    t->tombstone_capacity = capacity;

    /* The buckets refer to slots by number, so they must be built again. */
    memset(t->tombstones + slots_for(t->tombstone_capacity), 0,
           t->tombstone_capacity * sizeof(uint16_t));
    t->tombstone_first = 0;
    t->tombstone_end = 0;

    for (uint32_t i = 0; i < count; i++) {
        tombstone_append(t, t->tombstones[i]);
    }
}

/* Add a tombstone. Drop the oldest ones beyond `max`, or if there is no room for more. */
static void tombstone_add(struct producer_table *t, const struct producer_tombstone *tombstone,
                          uint32_t max)
{
    uint32_t capacity = t->tombstone_capacity;
    max = MIN(max, TOMBSTONES_MAX);

    /* Every table gets its first slots. More need room in the pool. */
    bool wants_more = t->tombstone_count == capacity && capacity < max;
    if (wants_more && (capacity == 0 || charge(t, tombstone_bytes(capacity)) == POOL_OK)) {
        tombstones_pack(t, MAX(TOMBSTONES_MIN, capacity * 2));
    }

    max = MIN(max, t->tombstone_capacity);
    if (max == 0) {
        return;
    }

    tombstones_keep(t, max - 1);

    /* Removed tombstones keep their slots until they are packed. */
    if (t->tombstone_end == slots_for(t->tombstone_capacity)) {
        tombstones_pack(t, t->tombstone_capacity);
    }

    tombstone_append(t, *tombstone);
    t->tombstone_count++;
}

static void evict_oldest(struct producers *producers, struct producer_table *t, uint32_t max,
                         uint32_t now_s)
{
    struct producer *p = oldest(t);
    struct producer **at = bucket_of(t, p->id);
    while (*at != p) {
        at = &(*at)->next;
    }

    *at = p->next;
    list_remove(&p->age);
    t->count--;
    producers->count--;

    /* Without a tombstone, a retry of its first batch would be appended again. */
    tombstone_add(t, &(struct producer_tombstone){.id = p->id, .since_s = now_s, .epoch = p->epoch},
                  max);
    free(p);
}

/* Free the parts of the arrays that are mostly unused. */
static void shrink(struct producer_table *t)
{
    uint32_t buckets = t->bucket_count;
    uint32_t capacity = t->tombstone_capacity;

    /* Halve only below a quarter, so that a few additions do not grow the arrays again. */
    while (buckets > BUCKETS_MIN && buckets / 4 > t->count) {
        buckets /= 2;
    }

    while (capacity > TOMBSTONES_MIN && capacity / 4 > t->tombstone_count) {
        capacity /= 2;
    }

    if (buckets < t->bucket_count) {
        rehash(t, buckets);
    }
    if (capacity < t->tombstone_capacity) {
        tombstones_pack(t, capacity);
    }
}

static void expire_table(struct producers *producers, struct producer_table *t,
                         const struct producers_limits *limits, uint32_t now_s)
{
    uint32_t idle_max_s = limits->idle_max_s;
    if (t->account != NULL && pool_is_crowded(t->account)) {
        idle_max_s = MIN(idle_max_s, PRODUCERS_CROWDED_IDLE_S);
    }

    while (t->tombstone_count > 0 &&
           now_s - t->tombstones[t->tombstone_first].since_s > idle_max_s) {
        tombstone_remove(t, &t->tombstones[t->tombstone_first]);
    }

    while (oldest(t) != NULL && now_s - oldest(t)->used_s > idle_max_s) {
        /* An early expiry in a crowded account counts as an eviction. */
        if (now_s - oldest(t)->used_s <= limits->idle_max_s) {
            producers->evicted++;
        }
        evict_oldest(producers, t, limits->max, now_s);
    }

    shrink(t);
    table_put(producers, t);
}

void producers_expire(struct producers *producers, const struct producers_limits *limits,
                      uint32_t now_s)
{
    if (now_s - producers->forgot_s > MIN(limits->idle_max_s, PRODUCERS_CROWDED_IDLE_S)) {
        producers->forgot = 0;
    }

    /* Go backwards, because a table that becomes empty leaves the array. */
    for (uint32_t i = producers->table_count; i > 0 && producers->tables != NULL; i--) {
        expire_table(producers, producers->tables[i - 1], limits, now_s);
    }
}

void producers_forget(struct producers *producers, const struct producers_limits *limits,
                      int64_t offset)
{
    for (uint32_t i = producers->table_count; i > 0 && producers->tables != NULL; i--) {
        struct producer_table *t = producers->tables[i - 1];
        while (oldest(t) != NULL && oldest(t)->offsets[oldest(t)->last] < offset) {
            evict_oldest(producers, t, limits->max, 0);
        }

        while (t->tombstone_count > 0 && t->count < limits->max) {
            tombstone_remove(t, &t->tombstones[t->tombstone_first]);
        }
        table_put(producers, t);
    }
}

void producers_move(struct producers *to, struct producers *from)
{
    producers_clear(to);
    *to = *from;
    *from = (struct producers){0};
}

void producers_clear(struct producers *producers)
{
    for (uint32_t i = 0; i < producers->table_count; i++) {
        table_free(producers->tables[i]);
    }
    free((void *)producers->tables);
    *producers = (struct producers){.evicted = producers->evicted};
}

/* ---- owners ---------------------------------------------------------------------------------- */

bool producers_has(const struct producers *producers, int64_t producer_id)
{
    return find(table_find(producers, producer_id), producer_id) != NULL;
}

void producers_visit(const struct producers *producers,
                     void (*visit)(void *arg, const struct producer_view *producer), void *arg)
{
    for (uint32_t i = 0; i < producers->table_count; i++) {
        LIST_FOR_EACH (p, &producers->tables[i]->by_age, struct producer, age) {
            visit(arg,
                  &(struct producer_view){.id = p->id,
                                          .epoch = p->epoch,
                                          .last_sequence = producers_sequence(p->next_sequence, -1),
                                          .used_s = p->used_s});
        }
    }
}

bool producers_is_claimed(const struct producers *producers, int64_t producer_id, const char *owner)
{
    const struct producer_table *t = table_find(producers, producer_id);
    return t != NULL && t->account != NULL && strcmp(t->account->owner, owner) == 0;
}

void producers_claim(struct producers *producers, int64_t producer_id, const char *owner)
{
    struct producer_table *t = table_find(producers, producer_id);
    if (t != NULL && t->account != NULL) {
        (void)transfer(t, owner, 0, NULL);
    }
}

/* Transactional producers are in the table of IDs without an owner, which any writer can fill. So a
 * large table does not move to such a client if it would then hold over a quarter of its limit. */
static bool is_too_large_for(const struct producer_table *t, const char *owner)
{
    if (t->account == NULL || table_bytes(t) <= SMALL_TABLE_BYTES) {
        return false;
    }

    struct pool_account *to = pool_open(t->account->pool, owner);
    uint64_t per_client = t->account->pool->limits.per_client;
    bool would_move = to != NULL && to != t->account;
    bool large = would_move && per_client != 0 && pool_held(to) + table_bytes(t) > per_client / 4;
    pool_close(to);
    return large;
}

int producers_reserve(struct producers *producers, const struct producers_limits *limits,
                      int64_t producer_id, const char *owner, struct sti_err *err)
{
    /* The batch may be the retry of a forgotten producer, and would then be stored twice. */
    if (may_be_forgotten(producers, producer_id)) {
        return sti_err_set(err, STI_E_THROTTLED,
                           "new producers of %.40s must wait: no room "
                           "for earlier ones (broker.producer_state_bytes_max or "
                           "node.client_share_percent)",
                           owner);
    }

    struct producer_table *t = table_get(producers, limits->pool, producer_id);

    bool large = producer_id_is_transactional(producer_id) && is_too_large_for(t, owner);
    if (large && oldest(t) != NULL) { /* replace a producer, so that the table does not grow */
        uint32_t newest_s = LIST_OBJECT(list_last(&t->by_age), struct producer, age)->used_s;
        producers->evicted++;
        evict_oldest(producers, t, t->tombstone_capacity, newest_s);
        return STI_OK;
    }

    if (large) { /* take over only the newest tombstones: their producers may still retry a batch */
        tombstones_keep(t, t->count + TOMBSTONES_MIN);
        shrink(t);
    }

    if (t->account == NULL) {
        return STI_OK;
    }

    /* In a full table, the new producer takes the memory of the oldest. */
    uint64_t more = t->count < limits->max ? PRODUCER_BYTES : 0;
    int rc = transfer(t, owner, more, err);
    if (rc != STI_OK) {
        table_put(producers, t);
    }

    return rc;
}

/* The most producers that a table may have when one is added. Beyond the total, a table does not
 * grow at all, because clients of an open node can invent any number of tags. */
static uint32_t room_of(struct producer_table *t, const struct producers_limits *limits)
{
    if (t->count >= limits->max) {
        return limits->max;
    }

    enum pool_verdict verdict = charge(t, PRODUCER_BYTES);
    if (verdict == POOL_OK) {
        return limits->max;
    }

    if (verdict == POOL_OVER_TOTAL && t->tag != 0) {
        return t->count;
    }
    return MIN(limits->max, MAX(t->count, PRODUCERS_MIN));
}

/* ---- batches ------------------------------------------------------------------------------- */

/* Return the array index of a remembered batch. The newest one has the age 0. */
static uint32_t batch_slot(const struct producer *p, uint32_t age)
{
    return (p->last + PRODUCERS_BATCHES - age) % PRODUCERS_BATCHES;
}

int32_t producers_sequence(int32_t sequence, int64_t records)
{
    return (int32_t)((uint64_t)(sequence + records) & INT32_MAX);
}

int producers_follows(int32_t epoch, int32_t next, int32_t batch_epoch, int32_t batch_sequence)
{
    if (batch_epoch < epoch) {
        return STI_E_FENCED;
    }

    int32_t expected = batch_epoch == epoch ? next : 0;
    return batch_sequence == expected ? STI_OK : STI_E_OUT_OF_ORDER_SEQUENCE;
}

/* producers_check for a producer that is not in the table. */
static int check_unknown(const struct producer_table *t, const struct sti_batch_header *header)
{
    /* In an epoch that has written before, even sequence 0 may be a retry. */
    const struct producer_tombstone *tombstone = tombstone_find(t, header->producer_id);
    if (tombstone != NULL && header->producer_epoch <= tombstone->epoch) {
        return header->producer_epoch < tombstone->epoch ? STI_E_FENCED : STI_E_UNKNOWN_PRODUCER;
    }
    return header->base_sequence == 0 ? STI_OK : STI_E_UNKNOWN_PRODUCER;
}

int producers_check(const struct producers *producers, const struct sti_batch_header *header,
                    int64_t *first_offset)
{
    const struct producer_table *t = table_find(producers, header->producer_id);
    const struct producer *p = find(t, header->producer_id);
    if (p == NULL) {
        return check_unknown(t, header);
    }

    int rc = producers_follows(p->epoch, p->next_sequence, header->producer_epoch,
                               header->base_sequence);
    if (rc != STI_E_OUT_OF_ORDER_SEQUENCE || header->producer_epoch != p->epoch) {
        return rc;
    }

    /* It may be a retry. Walk back through the remembered batches; as in Kafka, both the first
     * sequence and the number of records must match. */
    int32_t sequence = p->next_sequence;
    for (uint32_t i = 0; i < p->batches; i++) {
        uint32_t at = batch_slot(p, i);
        sequence = producers_sequence(sequence, -(int64_t)p->records[at]);
        if (sequence == header->base_sequence && p->records[at] == header->last_offset_delta + 1) {
            *first_offset = p->offsets[at];
            return STI_E_IDEMPOTENT_REPLAY;
        }
    }

    return rc;
}

bool producers_skips(const struct producers *producers, const struct sti_batch_header *header,
                     int status)
{
    if (status != STI_E_OUT_OF_ORDER_SEQUENCE) {
        return status == STI_E_UNKNOWN_PRODUCER;
    }

    /* Sequences wrap around, so "ahead" means by less than half of their range. */
    const struct producer *p =
        find(table_find(producers, header->producer_id), header->producer_id);
    return header->producer_epoch > p->epoch ||
           producers_sequence(header->base_sequence, -(int64_t)p->next_sequence) < INT32_MAX / 2;
}

bool producers_needs(const struct producers *producers, int64_t producer_id, int64_t offset)
{
    const struct producer *p = find(table_find(producers, producer_id), producer_id);
    if (p == NULL) {
        return may_be_forgotten(producers, producer_id);
    }

    for (uint32_t i = 0; i < p->batches; i++) {
        if (p->offsets[batch_slot(p, i)] == offset) {
            return true;
        }
    }
    return false;
}

/* Add a producer, and evict others of its table as needed.
 * @return the producer; NULL if the node has no room to remember it */
static struct producer *note_new(struct producers *producers, const struct producers_limits *limits,
                                 int64_t id, uint32_t now_s)
{
    struct producer_table *t = table_get(producers, limits->pool, id);

    /* Replicas with more memory keep a producer that this one is about to drop. */
    uint32_t room = room_of(t, limits);
    if (room <= t->count && room < limits->max) {
        mark_forgotten(producers, forgot_bits(id), now_s);
    }

    struct producer *p = NULL;
    if (room > 0) {
        p = add(t, id);
        producers->count++;
        struct producer_tombstone *tombstone = tombstone_find(t, id);
        if (tombstone != NULL) {
            tombstone_remove(t, tombstone);
        }

        /* More than one producer is evicted if the limit was lowered. */
        while (t->count > room && oldest(t) != p) {
            if (now_s - oldest(t)->used_s <= limits->idle_max_s) {
                producers->evicted++;
            }
            evict_oldest(producers, t, limits->max, now_s);
        }
    }

    table_put(producers, t);
    return p;
}

void producers_note(struct producers *producers, const struct producers_limits *limits,
                    const struct sti_batch_header *header, int64_t offset, uint32_t now_s)
{
    if (header->producer_id < 0 || header->base_sequence < 0) {
        return;
    }

    struct producer_table *t = table_find(producers, header->producer_id);
    struct producer *p = find(t, header->producer_id);
    if ((header->attributes & STI_BATCH_CONTROL) != 0) { /* the coordinator fences old epochs */
        if (p != NULL && p->pinned) {
            p->pinned = false;
            t->skipped = NULL; /* it may lie before `skipped`, where all must be pinned */
        }
        return;
    }

    if (p == NULL) {
        p = note_new(producers, limits, header->producer_id, now_s);
        if (p == NULL) {
            return;
        }
    } else {
        make_newest(t, p);
    }

    if (p->epoch != header->producer_epoch || p->next_sequence != header->base_sequence) {
        p->batches = 0; /* the epoch is new, or compaction has removed batches in between */
    }

    p->used_s = now_s;
    p->epoch = (int16_t)header->producer_epoch;
    p->pinned = (header->attributes & STI_BATCH_TRANSACTIONAL) != 0;

    /* The mask only shows the compiler that the index fits its bit field. */
    p->last = (p->last + 1u) % PRODUCERS_BATCHES & 7u;
    p->batches = (uint8_t)MIN(p->batches + 1, PRODUCERS_BATCHES);
    p->records[p->last] = header->last_offset_delta + 1;
    p->offsets[p->last] = offset;
    p->next_sequence =
        producers_sequence(header->base_sequence, (int64_t)header->last_offset_delta + 1);
}

/* ---- snapshots ----------------------------------------------------------------------------- */

/* FORMAT.md describes the layout. There is one entry for each batch, so a snapshot is loaded by
 * passing its entries to producers_note. */
enum { SNAP_VERSION = 1, SNAP_HEAD = 10, SNAP_CRC_FROM = 6, SNAP_ENTRY = 46, SNAP_TAIL = 16 };
enum { SNAP_FORGOT = -2 }; /* the last offset of the entry that has producers->forgot as its ID */

static void put_entry(struct buffer *buf, int64_t id, int32_t epoch, int32_t last_sequence,
                      int64_t last_offset, int32_t offset_delta, bool pinned)
{
    buffer_put64(buf, (uint64_t)id);
    buffer_put16(buf, (uint16_t)epoch);
    buffer_put32(buf, (uint32_t)last_sequence);
    buffer_put64(buf, (uint64_t)last_offset);
    buffer_put32(buf, (uint32_t)offset_delta);

    /* Kafka's timestamp and coordinator epoch are not used. Of its first offset of the open
     * transaction, only the presence counts. */
    buffer_put64(buf, UINT64_MAX);
    buffer_put32(buf, UINT32_MAX);
    buffer_put64(buf, pinned ? 0 : UINT64_MAX);
}

static void put_batches(struct buffer *buf, const struct producer *p)
{
    /* A load replays the batches from the oldest, so first go back to its sequence. */
    int32_t next = p->next_sequence;
    for (uint32_t i = 0; i < p->batches; i++) {
        next = producers_sequence(next, -(int64_t)p->records[batch_slot(p, i)]);
    }

    for (uint32_t i = p->batches; i-- > 0;) {
        uint32_t from = batch_slot(p, i);
        int32_t delta = p->records[from] - 1;
        next = producers_sequence(next, p->records[from]);
        put_entry(buf, p->id, p->epoch, producers_sequence(next, -1), p->offsets[from] + delta,
                  delta, p->pinned);
    }
}

static void put_table(struct buffer *buf, const struct producer_table *t)
{
    for (uint32_t i = t->tombstone_first; i < t->tombstone_end; i++) {
        if (t->tombstones[i].id != REMOVED) {
            put_entry(buf, t->tombstones[i].id, t->tombstones[i].epoch, -1, -1, 0,
                      /* pinned */ false);
        }
    }

    LIST_FOR_EACH (p, &t->by_age, struct producer, age) {
        put_batches(buf, p);
    }
}

uint8_t *producers_save(const struct producers *producers, const struct producers_end *end,
                        size_t *len)
{
    struct buffer buf = {0};

    buffer_put16(&buf, SNAP_VERSION);
    buffer_put32(&buf, 0); /* the checksum */
    buffer_put32(&buf, 0); /* the number of entries */

    for (uint32_t i = 0; i < producers->table_count; i++) {
        put_table(&buf, producers->tables[i]);
    }

    if (producers->forgot != 0) {
        put_entry(&buf, (int64_t)producers->forgot, -1, -1, SNAP_FORGOT, 0, /* pinned */ false);
    }

    buffer_put64(&buf, (uint64_t)end->offset);
    buffer_put32(&buf, (uint32_t)end->leader_epoch);
    buffer_put32(&buf, end->crc);

    if (buf.failed) {
        free(buf.data);
        return NULL;
    }

    store_be32(buf.data + SNAP_CRC_FROM,
               (uint32_t)((buf.len - SNAP_HEAD - SNAP_TAIL) / SNAP_ENTRY));
    store_be32(buf.data + 2, sti_crc32c(0, buf.data + SNAP_CRC_FROM, buf.len - SNAP_CRC_FROM));
    *len = buf.len;
    return buf.data;
}

static int load_entry(struct producers *producers, const struct producers_limits *limits,
                      struct cursor cur, uint32_t now_s)
{
    struct sti_batch_header header = {.producer_id = (int64_t)cursor_get64(&cur)};

    header.producer_epoch = (int16_t)cursor_get16(&cur);
    int32_t last_sequence = (int32_t)cursor_get32(&cur);
    int64_t last_offset = (int64_t)cursor_get64(&cur);
    header.last_offset_delta = (int32_t)cursor_get32(&cur);
    (void)cursor_copy(&cur, NULL, sizeof(uint64_t) + sizeof(uint32_t)); /* unused fields */
    header.attributes = cursor_get64(&cur) == 0 ? STI_BATCH_TRANSACTIONAL : 0;

    if (last_offset == SNAP_FORGOT) {
        mark_forgotten(producers, (uint64_t)header.producer_id, now_s);
        return STI_OK;
    }

    /* A tombstone is stored as a batch without offsets. */
    if (last_offset < 0 && header.producer_id >= 0) {
        struct producer_table *t = table_get(producers, limits->pool, header.producer_id);
        tombstone_add(t,
                      &(struct producer_tombstone){.id = header.producer_id,
                                                   .since_s = now_s,
                                                   .epoch = (int16_t)header.producer_epoch},
                      limits->max);
        table_put(producers, t);
        return STI_OK;
    }

    /* producers_note adds 1 to the delta, which must not overflow. */
    int32_t delta = header.last_offset_delta;
    bool delta_is_valid = delta >= 0 && delta < INT32_MAX && delta <= last_offset;
    if (last_sequence < 0 || !delta_is_valid) {
        return STI_E_DATA_LOSS;
    }

    header.base_sequence = producers_sequence(last_sequence, -(int64_t)header.last_offset_delta);
    producers_note(producers, limits, &header, last_offset - header.last_offset_delta, now_s);
    return STI_OK;
}

int producers_load(struct producers *producers, const struct producers_limits *limits,
                   const uint8_t *data, size_t len, uint32_t now_s, struct producers_end *end)
{
    struct cursor cur = cursor_of_bytes(data, len);
    if (len < SNAP_HEAD + SNAP_TAIL || cursor_get16(&cur) != SNAP_VERSION) {
        return STI_E_DATA_LOSS;
    }

    uint32_t crc = cursor_get32(&cur);
    if (crc != sti_crc32c(0, data + SNAP_CRC_FROM, len - SNAP_CRC_FROM)) {
        return STI_E_DATA_LOSS;
    }

    uint64_t count = cursor_get32(&cur);
    if (count * SNAP_ENTRY != len - SNAP_HEAD - SNAP_TAIL) {
        return STI_E_DATA_LOSS;
    }

    while (cur.left > SNAP_TAIL) {
        int rc = load_entry(producers, limits, cursor_split(&cur, SNAP_ENTRY), now_s);
        if (rc != STI_OK) {
            producers_clear(producers);
            return rc;
        }
    }

    end->offset = (int64_t)cursor_get64(&cur);
    end->leader_epoch = (int32_t)cursor_get32(&cur);
    end->crc = cursor_get32(&cur);
    return STI_OK;
}
