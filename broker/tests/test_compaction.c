/* test_compaction.c -- compares a compacted topic on a real storage engine with a model in memory.
 *
 * Random producers, some of them idempotent, write and delete keys during continuous compaction.
 * Afterwards a reader must see the same keys as the model, no offset may occur twice, and every
 * possible retry must be recognized. The program is built once for each engine.
 */
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "broker/compaction/offset_map.h"
#include "fixture.h"

extern const struct sti_plugin sti_plugin; /* the engine */

enum { KEYS = 60, PRODUCERS = 4, MAX_RECORDS = 12, RETRIES = 5 };

struct engine {
    char *dir;
    struct test_host *th;
    void *conf, *self;
};

/* Its options have their defaults. */
static void engine_start(struct engine *e)
{
    struct sti_err err;

    e->dir = test_dir_new("compaction");
    e->th = test_host_new(e->dir, 4);
    e->conf = calloc(1, sti_plugin.conf_size);

    for (const struct sti_option *const *o = sti_plugin.options; *o != NULL; o++) {
        void *at = (char *)e->conf + (*o)->offset;
        if ((*o)->type == STI_OPT_INT) {
            char *end;
            long long value = strtoll((*o)->def, &end, 10);
            *(int64_t *)at = value * (1 << (*end == 'K'   ? 10
                                            : *end == 'M' ? 20
                                            : *end == 'G' ? 30
                                                          : 0));
        } else if ((*o)->type == STI_OPT_BOOL) {
            *(bool *)at = strcmp((*o)->def, "true") == 0;
        }
    }

    const struct sti_host *host = test_host_for(e->th, "storage_mmap");
    assert_int_equal(sti_plugin.life->create(host, e->conf, &e->self, &err), STI_OK);
    assert_int_equal(sti_plugin.life->start(e->self, &err), STI_OK);
}

static void engine_stop(struct engine *e)
{
    struct sti_err err;

    assert_int_equal(sti_plugin.life->stop(e->self, FIX_PATIENCE_S * 1000, &err), STI_OK);
    sti_plugin.life->destroy(e->self);
    test_host_free(e->th);
    test_dir_remove(e->dir);
    free(e->conf);
}

static struct engine engine;

/* The engine, with reads that a test can hold back. */
static struct {
    struct sti_storage vtable;
    _Atomic bool wanted; /* hold the next read */
    struct flag count;
    struct sti_storage_partition *stores[2];
    struct sti_storage_read *reads[2];
} held;

static int engine_read(struct sti_storage_partition *store, struct sti_storage_read *read)
{
    return ((const struct sti_storage *)(const void *)sti_plugin.provides[0])->read(store, read);
}

static int read_or_hold(struct sti_storage_partition *store, struct sti_storage_read *read)
{
    if (!atomic_exchange(&held.wanted, false)) {
        return engine_read(store, read);
    }

    held.stores[flag_get(&held.count)] = store;
    held.reads[flag_get(&held.count)] = read;
    flag_raise(&held.count);
    return STI_OK;
}

static void release_reads(void)
{
    for (unsigned i = 0; i < flag_get(&held.count); i++) {
        assert_int_equal(engine_read(held.stores[i], held.reads[i]), STI_OK);
    }
}

static int setup(void **state)
{
    struct fixture *fix = fix_new();

    engine_start(&engine);
    held.vtable = *(const struct sti_storage *)(const void *)sti_plugin.provides[0];
    held.vtable.read = read_or_hold;
    held.count = (struct flag){0};
    test_host_provide(fix->th, "storage_mmap", &held.vtable.iface, engine.self);
    test_host_provide(fix->th, "metadata", &fix->fm->vtable.iface, fix->fm);
    test_host_provide(fix->th, "replication", &fix->fr->vtable.iface, fix->fr);
    test_host_provide(fix->th, "peer", &fix->fp->vtable.iface, fix->fp);
    fix->provided = true;
    fix->conf.compaction.interval_ms = 10;
    fix->conf.defaults.segment_bytes = 16384;
    fix->conf.defaults.cleanup_policy = TOPIC_COMPACT;
    fix->conf.defaults.delete_retention_ms = 0;
    fix_start(fix);
    *state = fix;
    return 0;
}

static int teardown(void **state)
{
    fix_free(*state);
    engine_stop(&engine);
    return 0;
}

/* ---- writing ------------------------------------------------------------------------------- */

struct sent {
    uint8_t *data;
    size_t len;
    int64_t offset;
};

struct writer {
    int64_t id; /* -1: not idempotent */
    int32_t sequence;
    struct sent last[RETRIES]; /* the newest first */
};

struct world {
    int64_t ahead_ms; /* of the timestamps */
    struct fixture *fix;
    const char *topic;
    unsigned seed;
    int64_t end;
    int64_t value[KEYS]; /* of each key; 0: it is deleted */
    struct writer writers[PRODUCERS];
};

static int pick(struct world *w, int count)
{
    return (int)((unsigned)rand_r(&w->seed) % (unsigned)count);
}

static int send_record(struct world *w, const struct sent *sent, int64_t *offset)
{
    struct produce_call p;

    produce_init(&p, STI_ACKS_LEADER);
    p.slices[0] = sti_slice_borrow(sent->data, sent->len);
    p.rows[0] = (struct sti_produce_row){.struct_size = sizeof p.rows[0],
                                         .topic = w->topic,
                                         .slices = &p.slices[0],
                                         .slice_count = 1};
    p.row_ptrs[0] = &p.rows[0];
    p.call.row_count = 1;
    produce_send(w->fix, &p);
    produce_wait(&p);
    *offset = p.rows[0].base_offset;
    return p.rows[0].status;
}

/* One batch of a random producer. */
static void write_records(struct world *w)
{
    struct writer *writer = &w->writers[pick(w, PRODUCERS)];
    struct sti_batch_builder *builder;
    const uint8_t *data;
    int count = 1 + pick(w, MAX_RECORDS);
    char padding[300] = "";

    assert_int_equal(sti_batch_builder_new(&builder, pick(w, 5), 0, NULL), STI_OK);
    sti_batch_builder_producer(builder, writer->id, writer->id < 0 ? -1 : 0,
                               writer->id < 0 ? -1 : writer->sequence);

    for (int i = 0; i < count; i++) {
        int key = pick(w, KEYS);
        bool deletes = pick(w, 5) == 0;
        int64_t value = w->end + i + 1;

        memcpy(padding, &value, sizeof value);
        w->value[key] = deletes ? 0 : value;
        assert_int_equal(sti_batch_builder_append(builder, sti_now_ms(&w->fix->host) + w->ahead_ms,
                                                  &key, sizeof key, deletes ? NULL : padding,
                                                  sizeof value + (size_t)pick(w, 200), NULL, 0,
                                                  NULL),
                         STI_OK);
    }

    struct sent sent = {.offset = w->end};
    assert_int_equal(sti_batch_builder_finish(builder, &data, &sent.len, NULL), STI_OK);
    sent.data = malloc(sent.len);
    memcpy(sent.data, data, sent.len);
    sti_batch_builder_free(builder);

    int64_t offset;
    assert_int_equal(send_record(w, &sent, &offset), STI_OK);
    assert_int_equal(offset, w->end);

    w->end += count;
    writer->sequence += count;
    free(writer->last[RETRIES - 1].data);
    memmove(&writer->last[1], &writer->last[0], sizeof writer->last - sizeof writer->last[0]);
    writer->last[0] = sent;
}

/* ---- reading ------------------------------------------------------------------------------- */

struct seen {
    int64_t value[KEYS];
    int64_t records, tombstones, next;
};

static void read_batch(struct seen *seen, struct sti_batch_iter *iter, const uint8_t *data,
                       size_t len)
{
    struct sti_record record;
    const struct sti_slice slice = sti_slice_borrow(data, len);
    struct sti_batch_header header;
    struct sti_err err;

    assert_int_equal(
        sti_batch_check(&slice, 1, STI_CHECK_CRC | STI_CHECK_RECORDS, len, &header, &err), STI_OK);

    /* The reader may have come so far before the batches around it became one gap. */
    assert_true(header.base_offset == seen->next ||
                (header.base_offset < seen->next && header.record_count == 0));

    seen->next = sti_batch_last_offset(&header) + 1;
    assert_int_equal(sti_batch_iter_init(iter, data, len, 1 << 20, NULL), STI_OK);

    while (sti_batch_iter_next(iter, &record, NULL) == STI_OK) {
        int key;
        assert_int_equal(record.key_len, sizeof key);
        memcpy(&key, record.key, sizeof key);
        seen->value[key] = 0;
        seen->tombstones += record.value == NULL;
        seen->records++;

        if (record.value != NULL) {
            memcpy(&seen->value[key], record.value, sizeof seen->value[key]);
            assert_int_equal(seen->value[key], record.offset + 1);
        }
    }
}

static struct seen read_all(struct world *w)
{
    struct seen seen = {.next = 0};
    struct sti_batch_iter iter = {0};
    for (uint64_t bytes = 1; bytes > 0;) {
        struct fetch_call f;
        fetch_init(&f, 0);
        fetch_add(&f, "t", 0, seen.next);
        fetch_send(w->fix, &f);
        fetch_wait(&f);
        assert_int_equal(f.rows[0].status, STI_OK);

        bytes = f.rows[0].bytes;
        for (uint32_t i = 0; i < f.rows[0].slice_count; i++) {
            const struct sti_slice *slice = &f.rows[0].slices[i];
            for (uint64_t pos = 0; pos < slice->len;) {
                struct sti_batch_header header;
                assert_int_equal(sti_batch_header_decode(slice->data + pos,
                                                         (size_t)(slice->len - pos), &header, NULL),
                                 STI_OK);
                read_batch(&seen, &iter, slice->data + pos, (size_t)header.total_len);
                pos += header.total_len;
            }
        }

        assert_int_equal(f.rows[0].next_offset, seen.next);
        fetch_fini(&f);
    }

    sti_batch_iter_fini(&iter);
    return seen;
}

/* Read until the result equals the model. With delete.retention.ms=0, compaction can remove a
 * record that was just read, and its tombstone before that is read. The next read must lack the
 * record. */
static struct seen read_model(struct world *w)
{
    struct seen seen = read_all(w);
    while (memcmp(seen.value, w->value, sizeof w->value) != 0) {
        struct seen again = read_all(w);
        print_message("compaction has overtaken a read\n");

        for (int key = 0; key < KEYS; key++) {
            if (seen.value[key] != w->value[key]) {
                assert_int_equal(w->value[key], 0);
                assert_int_not_equal(again.value[key], seen.value[key]);
            }
        }
        seen = again;
    }
    return seen;
}

static struct seen check(struct world *w)
{
    struct seen seen = read_model(w);

    assert_int_equal(seen.next, w->end);
    for (int i = 0; i < PRODUCERS; i++) {
        const struct writer *writer = &w->writers[i];
        for (int n = 0; writer->id >= 0 && n < RETRIES && writer->last[n].data != NULL; n++) {
            int64_t offset;
            assert_int_equal(send_record(w, &writer->last[n], &offset), STI_E_IDEMPOTENT_REPLAY);
            assert_int_equal(offset, writer->last[n].offset);
        }
    }
    return seen;
}

static void world_begin(struct world *w, struct fixture *fix, unsigned seed)
{
    *w = (struct world){.fix = fix, .topic = "t", .seed = seed};
    for (int i = 0; i < PRODUCERS; i++) {
        w->writers[i].id = i == 0 ? -1 : 1000 + i;
    }
    assert_int_equal(fix_create(fix, "t", 1, "min.cleanable.dirty.ratio", "0"), STI_OK);
}

static void world_end(struct world *w)
{
    for (int i = 0; i < PRODUCERS * RETRIES; i++) {
        free(w->writers[i / RETRIES].last[i % RETRIES].data);
    }
}

/* Wait until at most `records` are left. */
static struct seen settle(struct world *w, int64_t records)
{
    const struct timespec moment = {.tv_nsec = 20000000};
    struct seen seen = check(w);
    for (int i = 0; seen.records > records && i < FIX_PATIENCE_S * 50; i++) {
        nanosleep(&moment, NULL);
        seen = check(w);
    }

    assert_true(seen.records <= records);
    return seen;
}

static void test_model(void **state)
{
    struct fixture *fix = *state;
    const char *seed = getenv("STREAMIT_SEED");
    struct world w;

    world_begin(&w, fix, seed == NULL ? (unsigned)time(NULL) : (unsigned)strtoul(seed, NULL, 10));
    print_message("STREAMIT_SEED=%u\n", w.seed);

    for (int round = 0; round < 12; round++) {
        for (int i = 0; i < 300; i++) {
            write_records(&w);
        }
        (void)check(&w);
        if (round % 3 == 2 && (sti_plugin.provides[0]->caps & STI_STORAGE_DURABLE) != 0) {
            fix_restart(fix);
        }
    }

    /* What the newest segment has, one record of each key, and no more. */
    (void)settle(&w, KEYS + 400);
    assert_int_equal(test_host_metric(fix->th, "streamit_compactions_failed_total", NULL), 0);

    world_end(&w);
}

/* The log never fills a segment, and no append follows the deadline. */
static void test_idle_log(void **state)
{
    struct fixture *fix = *state;
    struct world w;

    world_begin(&w, fix, 5);
    assert_int_equal(fix_alter(fix, "t", -1, "segment.bytes", "1000000"), STI_OK);

    for (int i = 0; i < 50; i++) {
        write_records(&w);
    }

    assert_true(check(&w).records > KEYS);
    assert_int_equal(fix_alter(fix, "t", -1, "max.compaction.lag.ms", "1"), STI_OK);
    (void)settle(&w, KEYS);

    if ((sti_plugin.provides[0]->caps & STI_STORAGE_DURABLE) != 0) {
        fix_restart(fix);
    }

    write_records(&w);
    (void)check(&w);
    world_end(&w);
}

static void test_future_timestamps_stop_no_compaction(void **state)
{
    struct fixture *fix = *state;
    struct world w;

    world_begin(&w, fix, 5);
    w.ahead_ms = INT64_C(365) * 86400000;
    assert_int_equal(fix_alter(fix, "t", -1, "message.timestamp.after.max.ms", "1000d"), STI_OK);
    assert_int_equal(fix_alter(fix, "t", -1, "segment.bytes", "1000000"), STI_OK);
    assert_int_equal(fix_alter(fix, "t", -1, "min.compaction.lag.ms", "1"), STI_OK);

    for (int i = 0; i < 50; i++) {
        write_records(&w);
    }

    assert_true(check(&w).records > KEYS);
    assert_int_equal(fix_alter(fix, "t", -1, "max.compaction.lag.ms", "1"), STI_OK);
    (void)settle(&w, KEYS);
    world_end(&w);
}

/* There is room for a few keys only: several passes do the same. */
static void test_little_memory(void **state)
{
    struct fixture *fix = *state;
    struct world w;

    fix_stop(fix);
    fix->conf.compaction.memory_bytes = 2 * (24 * 50 + 100);
    fix_start(fix);
    world_begin(&w, fix, 5);

    for (int i = 0; i < 1000; i++) {
        write_records(&w);
    }

    (void)settle(&w, KEYS + 400);
    assert_int_equal(test_host_metric(fix->th, "streamit_compactions_failed_total", NULL), 0);
    world_end(&w);
}

/* ---- fairness ------------------------------------------------------------------------------ */

/* Send a batch of `count` records with the same key. @return the status */
static int send_zeros(struct world *w, int codec, size_t len, int count)
{
    struct sti_batch_builder *builder;
    const uint8_t *data;
    struct sent sent;
    void *zeros = calloc(1, len);

    assert_int_equal(sti_batch_builder_new(&builder, codec, 0, NULL), STI_OK);
    for (int i = 0; i < count; i++) {
        assert_int_equal(sti_batch_builder_append(builder, sti_now_ms(&w->fix->host), &w->end,
                                                  sizeof w->end, zeros, len, NULL, 0, NULL),
                         STI_OK);
    }

    assert_int_equal(sti_batch_builder_finish(builder, &data, &sent.len, NULL), STI_OK);
    sent.data = (uint8_t *)(uintptr_t)data;
    int rc = send_record(w, &sent, &sent.offset);
    w->end += rc == STI_OK ? count : 0;
    sti_batch_builder_free(builder);
    free(zeros);
    return rc;
}

static void test_a_batch_that_cannot_be_compacted_is_refused(void **state)
{
    struct fixture *fix = *state;
    struct world w = {.fix = fix, .topic = "a"};

    fix_stop(fix);
    fix->conf.compaction.memory_bytes = 2 * 25 * 100;
    fix_start(fix);
    assert_int_equal(fix_create(fix, "a", 1, NULL, NULL), STI_OK);
    assert_int_equal(send_zeros(&w, STI_CODEC_NONE, 1, 100), STI_OK);
    assert_int_equal(send_zeros(&w, STI_CODEC_NONE, 1, 101), STI_E_MESSAGE_TOO_LARGE);
    assert_int_equal(send_zeros(&w, STI_CODEC_ZSTD, 1 << 20, 15), STI_OK);
    assert_int_equal(send_zeros(&w, STI_CODEC_ZSTD, 1 << 20, 16), STI_E_MESSAGE_TOO_LARGE);
}

/* Create a topic with a segment of 3 KB that decompresses to 48 MB. Its compaction starts, and
 * stays at its first read. */
static void begin_long_run(struct fixture *fix, const char *topic)
{
    struct world w = {.fix = fix, .topic = topic};
    unsigned before = flag_get(&held.count);

    assert_int_equal(fix_create(fix, topic, 1, NULL, NULL), STI_OK);
    for (int i = 0; i < 12; i++) {
        assert_int_equal(send_zeros(&w, STI_CODEC_ZSTD, 4 << 20, 1), STI_OK);
    }

    held.wanted = true;
    assert_int_equal(send_zeros(&w, STI_CODEC_NONE, 16000, 1), STI_OK); /* closes the segment */
    flag_wait(&held.count, before + 1);
}

static void wait_for_metric(struct fixture *fix, const char *name, uint64_t least)
{
    const struct timespec moment = {.tv_nsec = 2000000};
    for (int i = 0; test_host_metric(fix->th, name, NULL) < least; i++) {
        assert_true(i < FIX_PATIENCE_S * 500);
        nanosleep(&moment, NULL);
    }
}

static void test_a_long_run_does_not_block_another_topic(void **state)
{
    struct fixture *fix = *state;
    struct world w;

    begin_long_run(fix, "a");
    world_begin(&w, fix, 5);

    for (int i = 0; i < 100; i++) {
        write_records(&w);
    }

    wait_for_metric(fix, "streamit_compaction_removed_records_total", 1);
    release_reads();
    fix_wait_metric(fix, "streamit_compaction_dirty_bytes", 0);
    assert_int_equal(test_host_metric(fix->th, "streamit_compactions_failed_total", NULL), 0);
    world_end(&w);
}

static void test_a_run_that_inflates_much_gives_way(void **state)
{
    struct fixture *fix = *state;
    struct world w;

    begin_long_run(fix, "a");
    begin_long_run(fix, "b");
    world_begin(&w, fix, 5);

    for (int i = 0; i < 100; i++) {
        write_records(&w);
    }

    wait_for_metric(fix, "streamit_compaction_dirty_bytes", 12000); /* "t" waits */
    release_reads();
    wait_for_metric(fix, "streamit_compaction_removed_records_total", 1);
    assert_int_equal(test_host_metric(fix->th, "streamit_compactions_failed_total", NULL), 0);
    assert_in_range(test_host_logged(fix->th, "compaction_postponed"), 0, 1); /* one may finish */

    (void)check(&w);
    world_end(&w);
}

/* The second round stays below the dirty ratio, so only the age of its batch can start it. */
static void test_a_false_base_timestamp_does_not_delay_compaction(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, "min.cleanable.dirty.ratio", "1"), STI_OK);
    assert_int_equal(fix_alter(fix, "t", -1, "max.compaction.lag.ms", "1"), STI_OK);

    for (uint64_t round = 0; round < 2; round++) {
        struct produce_call p;
        produce_init(&p, STI_ACKS_LEADER);
        p.key = "key";
        produce_add(&p, "t", 0, round == 0 ? 2 : 1, 10, sti_now_ms(&fix->host));
        produce_rebase(&p, INT64_MAX / 2);
        produce_send(fix, &p);
        produce_wait(&p);
        assert_int_equal(p.rows[0].status, STI_OK);

        produce_fini(&p);
        wait_for_metric(fix, "streamit_compaction_removed_records_total", round + 1);
    }
}

static atomic_int largest_group;
static _Atomic int64_t latest_from;

static int stage_and_count(struct sti_storage_partition *store, int64_t *from, int64_t *to,
                           struct sti_storage_partition **staged, struct sti_err *err)
{
    const struct sti_storage *vt = (const void *)sti_plugin.provides[0];
    int64_t newest_ms;
    uint64_t bytes;
    int count = 0;

    for (int64_t at = *from;
         at < *to && vt->segment(store, at, &at, &bytes, &newest_ms) == STI_OK;) {
        count++;
    }

    atomic_store(&largest_group, MAX(count, atomic_load(&largest_group)));
    atomic_store(&latest_from, *from);
    return vt->stage(store, from, to, staged, err);
}

/* Appends wait while old segments are deleted. Thousands at once would look like a hung disk. */
static void test_many_segments_are_replaced_in_steps(void **state)
{
    enum { SEGMENTS = 80 };
    struct fixture *fix = *state;
    held.vtable.stage = stage_and_count;
    assert_int_equal(fix_create(fix, "t", 1, "cleanup.policy", "delete"), STI_OK);

    for (int i = 0; i < SEGMENTS; i++) {
        struct produce_call p;
        produce_init(&p, STI_ACKS_LEADER);
        p.key = "key";
        produce_add(&p, "t", 0, 1, 10000, sti_now_ms(&fix->host));
        produce_send(fix, &p);
        produce_wait(&p);
        assert_int_equal(p.rows[0].status, STI_OK);
        produce_fini(&p);
    }

    assert_int_equal(fix_alter(fix, "t", -1, "min.cleanable.dirty.ratio", "0"), STI_OK);
    assert_int_equal(fix_alter(fix, "t", -1, "cleanup.policy", "compact"), STI_OK);
    wait_for_metric(fix, "streamit_compaction_removed_records_total", SEGMENTS - 2);
    assert_in_range(atomic_load(&largest_group), 2, 32 + 1); /* a run ends where the syncs are */
    assert_int_equal(atomic_load(&latest_from),
                     0); /* each step includes the empty result of the last */
}

/* Tombstones become longer at their first compaction. A read-only disk has no space for that. */
static void test_growth_does_not_use_the_reserve(void **state)
{
    struct fixture *fix = *state;
    struct world w = {.fix = fix, .topic = "a"};
    struct sti_batch_builder *builder;
    const uint8_t *data;
    struct sent sent;

    if ((sti_plugin.provides[0]->caps & STI_STORAGE_DURABLE) == 0) {
        return;
    }

    fix_stop(fix);
    fix->conf.compaction.interval_ms = 86400000;
    fix_start(fix);
    assert_int_equal(fix_create(fix, "a", 1, "delete.retention.ms", "86400000"), STI_OK);
    assert_int_equal(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL), STI_OK);

    for (int key = 1; key <= 100; key++) {
        assert_int_equal(sti_batch_builder_append(builder, sti_now_ms(&fix->host), &key, sizeof key,
                                                  NULL, 0, NULL, 0, NULL),
                         STI_OK);
    }

    assert_int_equal(sti_batch_builder_finish(builder, &data, &sent.len, NULL), STI_OK);
    sent.data = (uint8_t *)(uintptr_t)data;
    assert_int_equal(send_record(&w, &sent, &sent.offset), STI_OK);

    sti_batch_builder_free(builder);
    assert_int_equal(send_zeros(&w, STI_CODEC_NONE, 16000, 1), STI_OK); /* closes the segment */
    fix_stop(fix);
    fix->conf.compaction.interval_ms = 10;
    fix->conf.limits.disk.refuse_percent = 100;
    fix->conf.limits.disk.refuse_bytes = INT64_MAX;
    fix_start(fix);
    wait_for_metric(fix, "streamit_compactions_failed_total", 1);
}

/* ---- keys ---------------------------------------------------------------------------------- */

static void test_keys(void **state)
{
    static const uint64_t secret[2] = {UINT64_C(0x0706050403020100), UINT64_C(0x0f0e0d0c0b0a0908)};
    struct offset_map keys;
    char key[20];
    int count = 0;
    (void)state;

    assert_true(offset_map_init(&keys, 50000, 1000, secret));
    assert_int_equal(offset_map_get(&keys, "", 0), -1);

    for (;; count++) {
        int len = snprintf(key, sizeof key, "key %d", count);
        if (!offset_map_put(&keys, key, (size_t)len, 1000 + count)) {
            break;
        }
    }

    assert_in_range(count, 1600, 2500);
    assert_true(offset_map_put(&keys, "key 7", 5, 999999)); /* one that it has */
    assert_false(offset_map_put(&keys, "key 7", 5, INT64_C(1) << 33));

    for (int i = 0; i < count; i++) {
        int len = snprintf(key, sizeof key, "key %d", i);
        assert_int_equal(offset_map_get(&keys, key, (size_t)len), i == 7 ? 999999 : 1000 + i);
    }

    assert_int_equal(offset_map_get(&keys, "key 7", 4), -1);
    offset_map_fini(&keys);
}

static void test_the_defaults_follow_the_machine(void **state)
{
    const struct fixture *fix = *state;
    const struct sti_node node = {.memory_bytes_max = UINT64_C(12) << 30}; /* half of 24 GiB */
    const struct sti_host host = {.abi_minor = 1, .node = &node};

    assert_true(offset_map_keys_max(broker_compaction_map_bytes(&host, &fix->conf.compaction)) >=
                10000000);
    assert_int_equal(fix->conf.compaction.bytes_per_s, INT64_MAX);

    /* A small partition takes little of that memory. */
    for (uint64_t keys = 1; keys < 1000; keys++) {
        assert_in_range(offset_map_keys_max(offset_map_bytes_for(keys)), keys, 3 * keys);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_keys),
        cmocka_unit_test_setup_teardown(test_the_defaults_follow_the_machine, setup, teardown),
        cmocka_unit_test_setup_teardown(test_model, setup, teardown),
        cmocka_unit_test_setup_teardown(test_idle_log, setup, teardown),
        cmocka_unit_test_setup_teardown(test_future_timestamps_stop_no_compaction, setup, teardown),
        cmocka_unit_test_setup_teardown(test_little_memory, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_batch_that_cannot_be_compacted_is_refused, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_a_long_run_does_not_block_another_topic, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_many_segments_are_replaced_in_steps, setup, teardown),
        cmocka_unit_test_setup_teardown(test_growth_does_not_use_the_reserve, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_run_that_inflates_much_gives_way, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_false_base_timestamp_does_not_delay_compaction,
                                        setup, teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
