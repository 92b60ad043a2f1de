/* test_producers.c -- the producer state: retries, gaps, limits and snapshots. */
#include <malloc.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "broker/partition/producers/producers.h"

static const struct producers_limits LIMITS = {.max = 4, .idle_max_s = 100};

static struct sti_batch_header batch(int64_t id, int32_t epoch, int32_t sequence, int32_t records)
{
    return (struct sti_batch_header){.producer_id = id,
                                     .producer_epoch = epoch,
                                     .base_sequence = sequence,
                                     .last_offset_delta = records - 1,
                                     .record_count = records};
}

/* What a leader does with a batch; `end` is that of its log. */
static int append(struct producers *p, int64_t *end, struct sti_batch_header header)
{
    int64_t first = -1;
    int rc = producers_check(p, &header, &first);
    if (rc == STI_OK) {
        producers_note(p, &LIMITS, &header, *end, 0);
        *end += header.last_offset_delta + 1;
    }
    return rc;
}

static void check_replay(const struct producers *p, struct sti_batch_header header, int64_t offset)
{
    int64_t first = -1;
    assert_int_equal(producers_check(p, &header, &first), STI_E_IDEMPOTENT_REPLAY);
    assert_int_equal(first, offset);
}

static void test_retries(void **state)
{
    struct producers p = {.tables = NULL};
    int64_t end = 1000;
    (void)state;

    for (int32_t i = 0; i < 7; i++) {
        assert_int_equal(append(&p, &end, batch(7, 0, i * 10, 10)), STI_OK);
    }

    for (int32_t i = 2; i < 7; i++) {
        check_replay(&p, batch(7, 0, i * 10, 10), 1000 + i * 10);
        assert_true(producers_needs(&p, 7, 1000 + i * 10));
    }

    assert_false(producers_needs(&p, 7, 1010));
    assert_false(producers_needs(&p, 8, 1060));
    assert_int_equal(append(&p, &end, batch(7, 0, 10, 10)), STI_E_OUT_OF_ORDER_SEQUENCE); /* old */
    assert_int_equal(append(&p, &end, batch(7, 0, 60, 9)), STI_E_OUT_OF_ORDER_SEQUENCE);
    assert_int_equal(append(&p, &end, batch(7, 0, 71, 1)), STI_E_OUT_OF_ORDER_SEQUENCE); /* a gap */
    assert_int_equal(append(&p, &end, batch(7, 0, 70, 1)), STI_OK);
    assert_int_equal(end, 1071);

    producers_clear(&p);
}

static void test_epochs(void **state)
{
    struct producers p = {.tables = NULL};
    int64_t end = 0;
    (void)state;

    assert_int_equal(append(&p, &end, batch(1, 3, 5, 1)), STI_E_UNKNOWN_PRODUCER);
    assert_int_equal(append(&p, &end, batch(1, 3, 0, 5)), STI_OK);
    assert_int_equal(append(&p, &end, batch(1, 2, 0, 5)), STI_E_FENCED);
    assert_int_equal(append(&p, &end, batch(1, 4, 5, 5)), STI_E_OUT_OF_ORDER_SEQUENCE);
    assert_int_equal(append(&p, &end, batch(1, 4, 0, 5)), STI_OK);
    check_replay(&p, batch(1, 4, 0, 5), 5);
    assert_int_equal(append(&p, &end, batch(1, 3, 0, 5)), STI_E_FENCED);
    assert_int_equal(append(&p, &end, batch(1, 4, 5, 5)), STI_OK);
    producers_clear(&p);
}

/* Behind sequence 2^31-1 comes 0, also inside a batch. */
static void test_sequences_wrap(void **state)
{
    struct producers p = {.tables = NULL};
    struct sti_batch_header first = batch(1, 0, INT32_MAX - 14, 10);
    int64_t end = 10;
    (void)state;

    producers_note(&p, &LIMITS, &first, 0, 0);
    assert_int_equal(append(&p, &end, batch(1, 0, INT32_MAX - 4, 10)), STI_OK); /* to 4 */
    assert_int_equal(append(&p, &end, batch(1, 0, 0, 1)), STI_E_OUT_OF_ORDER_SEQUENCE);
    assert_int_equal(append(&p, &end, batch(1, 0, 5, 1)), STI_OK);
    check_replay(&p, first, 0);
    check_replay(&p, batch(1, 0, INT32_MAX - 4, 10), 10);
    check_replay(&p, batch(1, 0, 5, 1), 20);

    producers_clear(&p);

    first = batch(1, 0, INT32_MAX - 9, 10); /* ends with the last one */
    producers_note(&p, &LIMITS, &first, 0, 0);
    assert_int_equal(append(&p, &end, batch(1, 0, 0, 1)), STI_OK);
    check_replay(&p, first, 0);

    producers_clear(&p);
}

/* The old epoch ends where the sequences wrap, so the new one seems to continue it. */
static void test_a_batch_of_a_new_epoch_is_no_retry(void **state)
{
    struct producers p = {.tables = NULL};
    const struct sti_batch_header old = batch(1, 0, INT32_MAX - 9, 10);
    const struct sti_batch_header same_sequence = batch(1, 1, INT32_MAX - 9, 10);
    int64_t end = 10;
    (void)state;

    producers_note(&p, &LIMITS, &old, 0, 0);
    assert_int_equal(append(&p, &end, same_sequence), STI_E_OUT_OF_ORDER_SEQUENCE);
    assert_true(producers_skips(&p, &same_sequence, STI_E_OUT_OF_ORDER_SEQUENCE));

    assert_int_equal(append(&p, &end, batch(1, 1, 0, 1)), STI_OK);
    assert_int_equal(append(&p, &end, same_sequence), STI_E_OUT_OF_ORDER_SEQUENCE);
    producers_clear(&p);
}

/* The producer whose last batch is the oldest goes first. It is not taken for a new one. */
static void test_evictions(void **state)
{
    struct producers p = {.tables = NULL};
    int64_t end = 0;
    (void)state;

    for (int64_t id = 1; id <= 4; id++) {
        assert_int_equal(append(&p, &end, batch(id, 1, 0, 1)), STI_OK);
    }

    assert_int_equal(append(&p, &end, batch(1, 1, 1, 1)), STI_OK);
    assert_int_equal(p.evicted, 0);
    assert_int_equal(append(&p, &end, batch(5, 0, 0, 1)), STI_OK); /* in place of 2 */
    assert_int_equal(p.evicted, 1);
    assert_int_equal(p.count, 4);
    check_replay(&p, batch(1, 1, 0, 1), 0);
    check_replay(&p, batch(3, 1, 0, 1), 2);
    assert_int_equal(append(&p, &end, batch(2, 1, 0, 1)), STI_E_UNKNOWN_PRODUCER); /* a retry */
    assert_int_equal(append(&p, &end, batch(2, 1, 1, 1)), STI_E_UNKNOWN_PRODUCER);
    assert_int_equal(append(&p, &end, batch(2, 0, 0, 1)), STI_E_FENCED);
    assert_int_equal(append(&p, &end, batch(2, 2, 0, 1)), STI_OK); /* in place of 3 */
    assert_int_equal(append(&p, &end, batch(3, 1, 0, 1)), STI_E_UNKNOWN_PRODUCER);

    for (int64_t id = 10; id < 100; id++) {
        assert_int_equal(append(&p, &end, batch(id, 0, 0, 1)), STI_OK);
        assert_int_equal(p.count, LIMITS.max);
    }

    assert_int_equal(append(&p, &end, batch(95, 0, 0, 1)), STI_E_UNKNOWN_PRODUCER);
    assert_int_equal(append(&p, &end, batch(91, 0, 0, 1)), STI_OK); /* nothing is known of it */
    producers_clear(&p);
}

static int note_and_check(struct producers *p, const struct producers_limits *limits,
                          struct sti_batch_header header, int64_t checked_id)
{
    const struct sti_batch_header retry = batch(checked_id, 0, 0, 1);
    int64_t first;
    producers_note(p, limits, &header, 0, 0);
    return producers_check(p, &retry, &first);
}

/* If each new producer visited the tombstones or the open transactions, this would take minutes. */
static void test_a_flood_of_new_producers(void **state)
{
    enum { OPEN = 25000, IDLE = 25000, MAX = OPEN + IDLE, END_ID = OPEN + IDLE + 3 * MAX };
    const struct producers_limits limits = {.max = MAX, .idle_max_s = 100};
    struct producers p = {.tables = NULL};
    (void)state;

    for (int64_t id = 0; id < END_ID; id++) {
        struct sti_batch_header header = batch(id, 0, 0, 1);
        header.attributes = id < OPEN ? STI_BATCH_TRANSACTIONAL : 0;

        int64_t last_tombstone = id - IDLE - MAX + 1;
        if (last_tombstone > OPEN) {
            assert_int_equal(note_and_check(&p, &limits, header, last_tombstone - id % 2),
                             id % 2 == 0 ? STI_E_UNKNOWN_PRODUCER : STI_OK);
        } else {
            assert_int_equal(note_and_check(&p, &limits, header, 0), STI_E_IDEMPOTENT_REPLAY);
        }
    }

    /* A producer that returns frees its own tombstone, so the oldest one stays. */
    for (int64_t id = END_ID - MAX; id < END_ID; id++) {
        assert_int_equal(note_and_check(&p, &limits, batch(id, 1, 0, 1), END_ID - IDLE - MAX),
                         STI_E_UNKNOWN_PRODUCER);
    }

    /* After its marker, a producer is evicted first again. */
    struct sti_batch_header marker = batch(7, 0, 0, 1);
    marker.attributes = STI_BATCH_TRANSACTIONAL | STI_BATCH_CONTROL;
    assert_int_equal(note_and_check(&p, &limits, marker, 7), STI_E_IDEMPOTENT_REPLAY);
    assert_int_equal(note_and_check(&p, &limits, batch(END_ID, 0, 0, 1), 7),
                     STI_E_UNKNOWN_PRODUCER);

    producers_expire(&p, &limits, 101);
    assert_int_equal(p.count, OPEN - 1);
    producers_clear(&p);
}

/* This would take minutes if a batch in a transaction made the next eviction visit them all. */
static void test_new_producers_between_transactional_batches(void **state)
{
    enum { OPEN = 50000 };
    const struct producers_limits limits = {.max = OPEN + 1, .idle_max_s = 100};
    struct producers p = {.tables = NULL};
    (void)state;

    for (int32_t i = 0; i < 3 * OPEN; i++) { /* open all, then write twice in each */
        int32_t round = i / OPEN, id = round == 1 ? OPEN - 1 - i % OPEN : i % OPEN;
        struct sti_batch_header header = batch(id, 0, round, 1);
        header.attributes = STI_BATCH_TRANSACTIONAL;
        producers_note(&p, &limits, &header, i, 0);

        if (round > 0) {
            header = batch(i, 0, 0, 1);
            producers_note(&p, &limits, &header, i, 0);
            assert_int_equal(p.count, OPEN + 1);
            assert_true(producers_has(&p, id));
        }
    }

    producers_clear(&p);
}

static void test_expiry(void **state)
{
    struct producers p = {.tables = NULL};
    struct sti_batch_header one = batch(1, 0, 0, 1), two = batch(2, 0, 0, 1);
    int64_t first;
    (void)state;

    producers_note(&p, &LIMITS, &one, 0, 10);
    producers_note(&p, &LIMITS, &two, 1, 60);
    producers_expire(&p, &LIMITS, 110);
    assert_int_equal(p.count, 2);

    producers_expire(&p, &LIMITS, 111);
    assert_int_equal(p.count, 1);
    assert_int_equal(producers_check(&p, &one, &first), STI_E_UNKNOWN_PRODUCER);

    producers_expire(&p, &LIMITS, 211);
    assert_int_equal(p.count, 0);
    assert_int_equal(producers_check(&p, &one, &first), STI_E_UNKNOWN_PRODUCER);

    producers_expire(&p, &LIMITS, 212); /* and as long again */
    assert_int_equal(producers_check(&p, &one, &first), STI_OK);
    assert_int_equal(producers_check(&p, &two, &first), STI_E_UNKNOWN_PRODUCER);
    assert_int_equal(p.evicted, 0);

    producers_expire(&p, &LIMITS, 1000);
    assert_null(p.tables); /* nothing is left */
}

/* ---- snapshots ----------------------------------------------------------------------------- */

static const struct producers_end END = {
    .offset = 0x1122334455, .leader_epoch = 7, .crc = 0xfedcba98};

static void load(struct producers *p, const struct producers *from)
{
    struct producers_end end = {.offset = 0};
    size_t len;
    uint8_t *data = producers_save(from, &END, &len);

    assert_non_null(data);
    assert_int_equal(producers_load(p, &LIMITS, data, len, 0, &end), STI_OK);
    assert_memory_equal(&end, &END, sizeof end);
    free(data);
}

/* Assert that two states contain the same producers in the same order. */
static void check_same(const struct producers *a, const struct producers *b)
{
    size_t a_len, b_len;
    uint8_t *a_data = producers_save(a, &END, &a_len), *b_data = producers_save(b, &END, &b_len);

    assert_int_equal(a_len, b_len);
    assert_memory_equal(a_data, b_data, a_len);
    free(a_data);
    free(b_data);
}

/* Kafka reads this file. */
static void test_layout(void **state)
{
    static const uint8_t expected[] = {
        0,    1,    0,    0,    0,    0,   0,   0,   0,   2, /* version, checksum, rows */
        0,    0,    0,    0,    0,    0,   1,   2,   0,   3, /* id, epoch */
        0,    0,    0,    8,                                 /* last sequence */
        0,    0,    0,    0,    0,    0,   0,   108, 0,   0,    0,    8, /* last offset, delta */
        255,  255,  255,  255,  255,  255, 255, 255,                     /* timestamp */
        255,  255,  255,  255,                                           /* coordinator epoch */
        255,  255,  255,  255,  255,  255, 255, 255,                     /* transaction */
        0,    0,    0,    0,    0,    0,   1,   2,   0,   3,             /* the next batch */
        0,    0,    0,    9,    0,    0,   0,   0,   0,   0,    0,    109,  0,
        0,    0,    0,    255,  255,  255, 255, 255, 255, 255,  255,  255,  255,
        255,  255,  255,  255,  255,  255, 255, 255, 255, 255,  0,    0,    0,
        0x11, 0x22, 0x33, 0x44, 0x55, 0,   0,   0,   7,   0xfe, 0xdc, 0xba, 0x98};
    struct producers p = {.tables = NULL};
    int64_t end = 100;
    size_t len;
    (void)state;

    assert_int_equal(append(&p, &end, batch(0x102, 3, 0, 9)), STI_OK);
    assert_int_equal(append(&p, &end, batch(0x102, 3, 9, 1)), STI_OK);
    uint8_t *data = producers_save(&p, &END, &len);
    assert_int_equal(len, sizeof expected);

    memset(data + 2, 0, 4);
    assert_memory_equal(data, expected, len);
    free(data);
    producers_clear(&p);
}

static void test_corrupt_snapshots(void **state)
{
    struct producers p = {.tables = NULL}, q = {.tables = NULL};
    struct producers_end end;
    int64_t at = 0;
    size_t len;
    (void)state;

    for (int64_t id = 0; id < 6; id++) {
        assert_int_equal(append(&p, &at, batch(id, 0, 0, 3)), STI_OK);
    }

    uint8_t *data = producers_save(&p, &END, &len);
    for (size_t i = 0; i < len; i++) {
        data[i] ^= 0x40;
        assert_int_equal(producers_load(&q, &LIMITS, data, len, 0, &end), STI_E_DATA_LOSS);
        data[i] ^= 0x40;
        assert_int_equal(producers_load(&q, &LIMITS, data, i, 0, &end), STI_E_DATA_LOSS);
        assert_null(q.tables);
    }

    free(data);
    producers_clear(&p);
}

/* A random log: its state is the same whether it is read from the beginning or from a snapshot at
 * any point, and what it says of a retry is where the log has the batch. */
static void test_random_logs(void **state)
{
    enum { BATCHES = 300, PRODUCERS = 8 };
    struct sti_batch_header log[BATCHES];
    (void)state;
    srandom(1);

    for (int run = 0; run < 200; run++) {
        struct producers all = {.tables = NULL}, some = {.tables = NULL};
        int32_t next[PRODUCERS] = {0}, epoch[PRODUCERS] = {0};
        int64_t end = 0, first;
        int saved = (int)(random() % BATCHES);

        for (int i = 0; i < PRODUCERS; i++) {
            next[i] = random() % 2 == 0 ? 0 : INT32_MAX - (int32_t)(random() % 40);
        }

        for (int i = 0; i < BATCHES; i++) {
            int who = (int)(random() % PRODUCERS);
            if (random() % 20 == 0) {
                epoch[who]++;
                next[who] = 0;
            }

            log[i] = batch(who, epoch[who], next[who], 1 + (int32_t)(random() % 20));
            log[i].base_offset = end;
            next[who] = (int32_t)(((int64_t)next[who] + log[i].last_offset_delta + 1) & INT32_MAX);
            end += log[i].last_offset_delta + 1;

            if (i == saved) {
                load(&some, &all);
            }

            producers_note(&all, &LIMITS, &log[i], log[i].base_offset, 0);
            check_replay(&all, log[i], log[i].base_offset);

            if (i >= saved) {
                producers_note(&some, &LIMITS, &log[i], log[i].base_offset, 0);
            }
        }

        check_same(&all, &some);
        for (int i = 0; i < BATCHES; i++) {
            int rc = producers_check(&all, &log[i], &first);
            assert_int_not_equal(rc, STI_OK);
            assert_true(rc != STI_E_IDEMPOTENT_REPLAY || first == log[i].base_offset);
        }

        producers_clear(&all);
        producers_clear(&some);
    }
}

/* ---- owners -------------------------------------------------------------------------------- */

static int64_t owned(int64_t owner, int64_t number)
{
    return INT64_C(1) << PRODUCER_ID_OWNED_BIT | owner << PRODUCER_ID_TAG_SHIFT | number;
}

/* An owner evicts only its own producers and tombstones, also after a snapshot. */
static void test_owners_are_separate(void **state)
{
    struct producers p = {.tables = NULL}, q = {.tables = NULL};
    int64_t end = 0;
    (void)state;

    for (int64_t i = 0; i < 5; i++) {
        assert_int_equal(append(&p, &end, batch(owned(2, i), 0, 0, 1)), STI_OK);
    }

    for (int64_t i = 0; i < 300; i++) {
        int64_t id = i % 3 == 0 ? i : owned(i % 3 == 1 ? 1 : 3, i);
        assert_int_equal(append(&p, &end, batch(id, 0, 0, 1)), STI_OK);
    }

    load(&q, &p);
    check_same(&p, &q);
    assert_int_equal(q.count, 4 * LIMITS.max);
    assert_int_equal(append(&q, &end, batch(owned(2, 0), 0, 0, 1)), STI_E_UNKNOWN_PRODUCER);

    for (int64_t i = 1; i < 5; i++) {
        check_replay(&q, batch(owned(2, i), 0, 0, 1), i);
    }

    producers_clear(&p);
    producers_clear(&q);
}

enum { SHARE = 64 << 10, TOTAL = 4 * SHARE };

static struct producers_limits generous_topic(struct resource_pool *pool)
{
    pool_init(pool, &(struct pool_limits){.what = "bytes",
                                          .total_option = "total",
                                          .per_client_option = "share",
                                          .total = TOTAL,
                                          .per_client = SHARE});
    return (struct producers_limits){.max = 10000000, .idle_max_s = 86400, .pool = pool};
}

static uint64_t used(struct resource_pool *pool)
{
    struct pool_usage usage;
    pool_usage(pool, &usage);
    return usage.used;
}

static void note(struct producers *p, const struct producers_limits *limits, int64_t id)
{
    struct sti_batch_header header = batch(id, 0, 0, 1);
    producers_note(p, limits, &header, 0, 0);
}

/* A leader refuses new producers at the share. The room returns when they have been idle. */
static void test_share_on_a_leader(void **state)
{
    struct resource_pool pool;
    const struct producers_limits limits = generous_topic(&pool);
    struct producers parts[2] = {{.tables = NULL}};
    int64_t count = 0;
    (void)state;

    assert_int_equal(producers_reserve(parts, &limits, owned(2, 0), "b", NULL), STI_OK);
    note(parts, &limits, owned(2, 0));

    while (producers_reserve(parts, &limits, owned(1, count), "a", NULL) == STI_OK) {
        note(parts, &limits, owned(1, count++));
        assert_true(count < SHARE / 128);
    }

    assert_int_equal(parts[0].count, count + 1);
    assert_int_equal(producers_reserve(parts + 1, &limits, owned(1, 0), "a", NULL),
                     STI_E_THROTTLED);
    assert_null(parts[1].tables);

    producers_expire(parts, &limits, PRODUCERS_CROWDED_IDLE_S);
    assert_int_equal(parts[0].count, count + 1);
    producers_expire(parts, &limits, PRODUCERS_CROWDED_IDLE_S + 1);
    assert_int_equal(parts[0].count, 1);
    assert_true(producers_has(parts, owned(2, 0)));
    assert_true(used(&pool) < SHARE / 4);
    assert_int_equal(producers_reserve(parts + 1, &limits, owned(1, 0), "a", NULL), STI_OK);

    producers_clear(parts);
    producers_clear(parts + 1);
    assert_int_equal(used(&pool), 0);

    pool_fini(&pool);
}

/* Client "a" fills tables with invented IDs. The transactions of "b" must not take them all
 * over. */
static void test_a_transaction_does_not_pay_for_the_producers_of_others(void **state)
{
    enum { PARTITIONS = 8, INVENTED = SHARE / 128 / PARTITIONS / 2 };
    struct resource_pool pool;
    const struct producers_limits limits = generous_topic(&pool);
    struct producers parts[PARTITIONS] = {{.tables = NULL}};
    struct pool_account *b = pool_open(&pool, "b");
    const int64_t transactional = producer_id_transactional(1, 0);
    (void)state;

    for (int i = 0; i < PARTITIONS; i++) {
        for (int64_t id = 0; id < INVENTED; id++) {
            assert_int_equal(producers_reserve(&parts[i], &limits, id, "a", NULL), STI_OK);
            note(&parts[i], &limits, id);
        }
        assert_int_equal(producers_reserve(&parts[i], &limits, transactional, "b", NULL), STI_OK);
        note(&parts[i], &limits, transactional);
        assert_true(producers_has(&parts[i], transactional));
    }

    assert_in_range(pool_held(b), 1, SHARE / 4 + 1024);
    assert_int_equal(parts[PARTITIONS - 1].count, INVENTED);

    for (int i = 0; i < PARTITIONS; i++) {
        producers_clear(&parts[i]);
    }

    pool_close(b);
    assert_int_equal(used(&pool), 0);
    pool_fini(&pool);
}

/* The same after the producers of "a" have expired, so that none can be replaced. */
static void test_a_transaction_does_not_pay_for_the_tombstones_of_others(void **state)
{
    enum { PARTITIONS = 16, INVENTED = SHARE / 128 / 2 };
    struct resource_pool pool;
    const struct producers_limits limits = generous_topic(&pool);
    struct producers parts[PARTITIONS] = {{.tables = NULL}};
    struct pool_account *b = pool_open(&pool, "b");
    const int64_t transactional = producer_id_transactional(1, 0);
    (void)state;

    for (int i = 0; i < PARTITIONS; i++) {
        for (int64_t id = 0; id < INVENTED; id++) {
            assert_int_equal(producers_reserve(&parts[i], &limits, id, "a", NULL), STI_OK);
            note(&parts[i], &limits, id);
        }

        producers_expire(&parts[i], &limits, limits.idle_max_s + 1);
        assert_int_equal(producers_reserve(&parts[i], &limits, transactional, "b", NULL), STI_OK);
        note(&parts[i], &limits, transactional);
        const struct sti_batch_header retry = batch(INVENTED - 1, 0, 0, 1);
        int64_t first;
        assert_int_equal(producers_check(&parts[i], &retry, &first), STI_E_UNKNOWN_PRODUCER);
    }

    assert_in_range(pool_held(b), 1, SHARE / 4 + PARTITIONS * 1024);
    for (int i = 0; i < PARTITIONS; i++) {
        producers_clear(&parts[i]);
    }

    pool_close(b);
    assert_int_equal(used(&pool), 0);
    pool_fini(&pool);
}

/* A follower cannot refuse batches. It keeps the newest producers of an owner at its share. */
static void test_share_on_a_follower(void **state)
{
    enum { PARTITIONS = 4, MANY = 5000 };
    struct resource_pool pool;
    const struct producers_limits limits = generous_topic(&pool);
    struct producers parts[PARTITIONS] = {{.tables = NULL}};
    (void)state;

    for (int i = 0; i < PARTITIONS; i++) {
        note(&parts[i], &limits, owned(2, 0));
        for (int64_t n = 0; n < MANY; n++) {
            note(&parts[i], &limits, owned(1, n));
        }
        assert_true(producers_has(&parts[i], owned(1, MANY - PRODUCERS_MIN)));
        assert_true(producers_has(&parts[i], owned(2, 0)));
    }

    assert_in_range(used(&pool), SHARE, SHARE + SHARE / 4);
    for (int64_t owner = 3; owner < MANY; owner++) { /* invented tags */
        note(parts, &limits, owned(owner, 0));
    }

    assert_in_range(used(&pool), SHARE, TOTAL + 1024);
    assert_true(producers_has(parts, owned(2, 0)));

    for (int i = 0; i < PARTITIONS; i++) {
        producers_clear(&parts[i]);
    }

    assert_int_equal(used(&pool), 0);
    pool_fini(&pool);
}

/* What a leader does with the first batch of a producer, before it notes it. */
static int admit(struct producers *p, const struct producers_limits *limits, int64_t id)
{
    struct sti_batch_header header = batch(id, 0, 0, 1);
    int64_t first;
    int rc = producers_check(p, &header, &first);
    return rc == STI_OK ? producers_reserve(p, limits, id, "a", NULL) : rc;
}

/* A follower had no room for some producers. As the leader, it must not take them for new ones. */
static void test_forgotten_producers_are_not_new(void **state)
{
    enum { MANY = 40 };
    (void)state;

    for (int node_is_full = 0; node_is_full < 2; node_is_full++) {
        struct resource_pool pool;
        const struct producers_limits limits = generous_topic(&pool);
        struct producers p = {.tables = NULL}, restarted = {.tables = NULL};
        char name[32];

        (void)snprintf(name, sizeof name, "producer IDs 0x%x*",
                       (unsigned)producer_id_tag(owned(1, 0)));
        struct pool_account *filler = pool_open(&pool, node_is_full ? "b" : name);
        pool_force(filler, node_is_full ? TOTAL : SHARE);

        for (int64_t n = 0; n < MANY; n++) {
            note(&p, &limits, owned(1, n));
        }

        pool_give(filler, node_is_full ? TOTAL : SHARE);
        pool_close(filler);
        load(&restarted, &p);
        producers_expire(&p, &limits, PRODUCERS_CROWDED_IDLE_S);

        for (int64_t n = 0; n < MANY; n++) {
            assert_int_not_equal(admit(&p, &limits, owned(1, n)), STI_OK);
            assert_int_not_equal(admit(&restarted, &limits, owned(1, n)), STI_OK);
            assert_true(producers_needs(&p, owned(1, n), 0));
        }

        assert_int_equal(admit(&p, &limits, owned(2, 0)), STI_OK);
        producers_expire(&p, &limits, PRODUCERS_CROWDED_IDLE_S + 1);
        assert_int_equal(admit(&p, &limits, owned(1, MANY)), STI_OK);

        producers_clear(&p);
        producers_clear(&restarted);
        pool_fini(&pool);
    }
}

/* 10,000 partitions with 10 producers each: at most 200 bytes for each of them. */
static void test_memory(void **state)
{
    enum { PARTITIONS = 10000, PRODUCERS = 10, BYTES_MAX = 200 };
    const struct producers_limits limits = {.max = 1000, .idle_max_s = 100};
    struct producers *all = calloc(PARTITIONS, sizeof *all);
    (void)state;
    assert_non_null(all);

    size_t before = mallinfo2().uordblks;
    for (int64_t id = 0; id < PRODUCERS; id++) {
        struct sti_batch_header header = batch(id, 0, 0, 1);
        for (int i = 0; i < PARTITIONS; i++) {
            producers_note(&all[i], &limits, &header, 0, 0);
        }
    }

    size_t bytes = mallinfo2().uordblks - before + PARTITIONS * sizeof *all;
    print_message("%zu bytes a producer and partition\n", bytes / PARTITIONS / PRODUCERS);
    assert_true(bytes <= (size_t)PARTITIONS * PRODUCERS * BYTES_MAX);

    for (int i = 0; i < PARTITIONS; i++) {
        producers_clear(&all[i]);
    }
    free(all);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_retries),
        cmocka_unit_test(test_epochs),
        cmocka_unit_test(test_sequences_wrap),
        cmocka_unit_test(test_evictions),
        cmocka_unit_test(test_a_flood_of_new_producers),
        cmocka_unit_test(test_new_producers_between_transactional_batches),
        cmocka_unit_test(test_expiry),
        cmocka_unit_test(test_layout),
        cmocka_unit_test(test_corrupt_snapshots),
        cmocka_unit_test(test_random_logs),
        cmocka_unit_test(test_owners_are_separate),
        cmocka_unit_test(test_share_on_a_leader),
        cmocka_unit_test(test_a_transaction_does_not_pay_for_the_producers_of_others),
        cmocka_unit_test(test_a_transaction_does_not_pay_for_the_tombstones_of_others),
        cmocka_unit_test(test_share_on_a_follower),
        cmocka_unit_test(test_forgotten_producers_are_not_new),
        cmocka_unit_test(test_memory),
        cmocka_unit_test(test_a_batch_of_a_new_epoch_is_no_retry),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
