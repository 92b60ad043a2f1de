/* test_tiered_reads.c -- reads, searches and retention with an object store that answers each
 * request after 50 ms, on a virtual clock. */
#include <stdlib.h>
#include <string.h>

#include "broker/tiering/internal.h"
#include "fixture.h"
#include "gateway_fixture.h"
#include "group_fixture.h"
#include "transaction_fixture.h"
#include "virtual_host.h"
#include "worker_fixture.h"

enum { DELAY_US = 50000, SECOND_US = 1000000, DAY_MS = 86400000, OBJECTS = 1000, WIDE = 100 };

struct virtual_host *vh;
struct virtual_node *vnode;

/* ---- the store ------------------------------------------------------------------------------- */

static struct store {
    const struct sti_host *host;
    struct object {
        char *key;
        uint8_t *data;
        size_t len;
    } objects[OBJECTS];
    unsigned count, gets, waiting, waiting_max, waiting_pages;
    uint64_t delay_us;
} store;

struct store_request {
    struct sti_timer timer;
    struct sti_objects_call *call;
};

static int object_put(const struct sti_objects_call *call)
{
    assert_true(store.count < OBJECTS);
    struct object *object = &store.objects[store.count++];
    *object = (struct object){.key = strdup(call->key),
                              .data = malloc(sti_slices_len(call->slices, call->slice_count))};
    assert_non_null(object->data);

    for (uint32_t i = 0; i < call->slice_count; i++) {
        memcpy(object->data + object->len, call->slices[i].data, call->slices[i].len);
        object->len += call->slices[i].len;
    }
    return STI_OK;
}

static int object_get(struct sti_objects_call *call)
{
    store.gets++;
    for (const struct object *at = store.objects; at < store.objects + store.count; at++) {
        if (strcmp(at->key, call->key) == 0) {
            memcpy(call->buffer, at->data + call->pos, MIN(call->len, at->len - call->pos));
            call->object_len = at->len;
            return STI_OK;
        }
    }
    return STI_E_NOT_FOUND;
}

static int objects_list(struct sti_objects_call *call)
{
    for (const struct object *at = store.objects; at < store.objects + store.count; at++) {
        if (strncmp(at->key, call->key, strlen(call->key)) == 0) {
            call->visit(call, at->key, at->len);
        }
    }
    return STI_OK;
}

/* The inputs of a call show its kind. A remove has no effect. */
static void store_respond(struct sti_task *task)
{
    struct store_request *request = STI_CONTAINER_OF(task, struct store_request, timer.task);
    struct sti_objects_call *call = request->call;

    free(request);
    store.waiting--;
    store.waiting_pages -= strstr(call->key, ".page") != NULL;
    int status = call->slices != NULL   ? object_put(call)
                 : call->buffer != NULL ? object_get(call)
                 : call->visit != NULL  ? objects_list(call)
                                        : STI_OK;
    call->done(call, status, NULL);
}

static int store_call(void *self, struct sti_objects_call *call, struct sti_err *err)
{
    struct store_request *request = malloc(sizeof *request);
    (void)self;
    (void)err;

    assert_non_null(request);
    *request = (struct store_request){.timer.task.run = store_respond, .call = call};
    store.waiting++;
    store.waiting_pages += strstr(call->key, ".page") != NULL;
    store.waiting_max = MAX(store.waiting_max, store.waiting);
    store.host->timer_arm(store.host->ctx, &request->timer,
                          sti_now_us(store.host) + store.delay_us);
    return STI_OK;
}

static void store_cancel(void *self, const struct sti_objects_call *call)
{
    (void)self;
    (void)call;
}

static const char *store_location(void *self)
{
    (void)self;
    return "slow";
}

static const struct sti_objects store_vtable = {
    .iface = {.struct_size = sizeof store_vtable, .major = STI_OBJECTS_MAJOR, .id = STI_OBJECTS_ID},
    .put = store_call,
    .get = store_call,
    .list = store_call,
    .remove = store_call,
    .cancel = store_cancel,
    .location = store_location};

/* ---- the node -------------------------------------------------------------------------------- */

int setup(void **state)
{
    const struct sti_node facts = {.node_id = 1,
                                   .last_end = STI_END_UNCLEAN, /* it finalizes the newest level */
                                   .data_dir = "/nonexistent",
                                   .disk_id = "00000000000000000000000000000001"};

    vh = virtual_host_new(1);
    struct virtual_node *node = vnode =
        virtual_node_new(vh, &facts, "00000000000000000000000000000001");
    struct fixture *fix = fix_new_on(virtual_node_host(node, "broker"));
    store = (struct store){.host = &fix->host, .delay_us = DELAY_US};
    virtual_node_provide(node, "storage_mmap", &fix->fs->vtable.iface, fix->fs);
    virtual_node_provide(node, "metadata", &fix->fm->vtable.iface, fix->fm);
    virtual_node_provide(node, "replication", &fix->fr->vtable.iface, fix->fr);
    virtual_node_provide(node, "objects", &store_vtable.iface, &store);
    fix->fs->auto_sync = true;
    fix->fs->segment_batches = 1;
    fix->conf.tiering.cache_bytes = 8 << 20;
    fix->conf.tiering.delete_delay_ms = DAY_MS; /* no garbage collection adds to the requests */
    fix_start(fix);
    *state = fix;
    return 0;
}

int teardown(void **state)
{
    fix_free(*state);
    virtual_host_free(vh);

    for (unsigned i = 0; i < store.count; i++) {
        free(store.objects[i].key);
        free(store.objects[i].data);
    }
    return 0;
}

static void run_s(uint64_t seconds)
{
    virtual_host_run(vh, seconds * SECOND_US);
}

static void produce(struct fixture *fix, const char *topic, int32_t partition, size_t len,
                    int64_t timestamp_ms)
{
    struct produce_call p;

    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, topic, partition, 1, len, timestamp_ms);
    produce_send(fix, &p);
    produce_fini(&p);
    assert_int_equal(p.rows[0].status, STI_OK);
}

/* Create a topic whose records are only in the store. Record i has the timestamp first_ms + i. */
static void create_remote(struct fixture *fix, const char *topic, int32_t partitions, int records,
                          size_t len, int64_t first_ms)
{
    assert_int_equal(fix_create(fix, topic, partitions, "retention.ms", "-1"), STI_OK);
    for (int i = 0; i < partitions * records; i++) {
        produce(fix, topic, i / records, len, first_ms + i % records);
    }

    assert_int_equal(fix_alter(fix, topic, -1, "remote.storage.enable", "true"), STI_OK);
    assert_int_equal(fix_alter(fix, topic, -1, "local.retention.ms", "1"), STI_OK);
    run_s(30);

    for (int32_t i = 0; i < partitions; i++) {
        assert_int_equal(fix_partition(fix, topic, i).local_start, records);
    }
    store.gets = store.waiting_max = 0;
}

static int64_t past_ms(struct fixture *fix)
{
    return sti_now_ms(&fix->host) - 60000;
}

/* The clock is corrected while the node is off, so no jump tells it about the first object. */
static void test_an_upload_under_a_clock_that_is_ahead_holds_up_no_retention(void **state)
{
    const int64_t year_ms = INT64_C(365) * 86400000;
    struct fixture *fix = *state;

    fix_stop(fix);
    virtual_node_clock_jump(vnode, year_ms * 1000);
    fix_start(fix);
    create_remote(fix, "old", 1, 2, 100, past_ms(fix) - year_ms);

    fix_stop(fix);
    virtual_node_clock_jump(vnode, -year_ms * 1000);
    fix_start(fix);
    assert_int_equal(fix_alter(fix, "old", -1, "retention.ms", "60000"), STI_OK);
    produce(fix, "old", 0, 100, past_ms(fix));
    run_s(50);
    assert_int_equal(fix_partition(fix, "old", 0).log_start, 0);
    run_s(30);
    assert_int_equal(fix_partition(fix, "old", 0).log_start, 3);
}

/* ---- fetches --------------------------------------------------------------------------------- */

/* Fetch from "old" and from "live", which responds at once. @return the status of the first */
static int fetch_both(struct fixture *fix, int64_t *offset)
{
    struct fetch_call f;

    fetch_init(&f, 500);
    fetch_add(&f, "old", 0, *offset);
    fetch_add(&f, "live", 0, 0);
    fetch_send(fix, &f);
    fetch_wait(&f);
    assert_int_equal(f.rows[1].next_offset, 1);

    *offset = f.rows[0].bytes > 0 ? f.rows[0].next_offset : *offset;
    fetch_fini(&f);
    return f.rows[0].status;
}

static void create_both(struct fixture *fix, int records, size_t len)
{
    create_remote(fix, "old", 1, records, len, past_ms(fix));
    assert_int_equal(fix_create(fix, "live", 1, NULL, NULL), STI_OK);
    produce(fix, "live", 0, 10, past_ms(fix));
}

static void test_a_load_outlives_its_fetch_until_it_is_read(void **state)
{
    struct fixture *fix = *state;
    const struct tier_cache *cache = &((struct broker *)fix->self)->tiering->cache;
    int64_t offset = 0;

    create_both(fix, 2, 100);
    assert_int_equal(fetch_both(fix, &offset), STI_OK);
    assert_int_equal(offset, 0);

    run_s(700);
    assert_int_equal(store.gets, 3); /* manifest, index and block */
    assert_int_equal(fetch_both(fix, &offset), STI_OK);
    assert_int_equal(offset, 1);

    run_s(15);
    assert_int_equal(cache->bytes, 0);
    assert_int_equal(fetch_both(fix, &offset), STI_OK);

    run_s(1);
    assert_true(cache->bytes > 0);
    assert_int_equal(fix_delete(fix, "old"), STI_OK);

    run_s(2);
    assert_int_equal(cache->bytes, 0);
}

static void test_a_slow_consumer_reads_ahead(void **state)
{
    struct fixture *fix = *state;
    int64_t offset = 0;
    int fetches = 0;

    fix->fs->segment_batches = 0;
    create_both(fix, 8, TIER_BLOCK_BYTES);

    for (; offset < 8 && fetches < 9; fetches++) {
        assert_int_equal(fetch_both(fix, &offset), STI_OK);
        run_s(12);
    }

    assert_int_equal(offset, 8); /* only the first fetch was empty */
    assert_in_range(store.gets, 3, 2 + 8);
}

static void test_a_fast_consumer_does_not_evict_what_a_slow_one_waits_for(void **state)
{
    struct fixture *fix = *state;
    int64_t offset = 0;

    create_both(fix, 1, TIER_BLOCK_BYTES);
    create_remote(fix, "large", 1, 40, TIER_BLOCK_BYTES, past_ms(fix)); /* more than the cache */
    assert_int_equal(fetch_both(fix, &offset), STI_OK);

    run_s(6);
    for (int64_t at = 0; at < 40;) {
        struct fetch_call f;
        fetch_init(&f, 500);
        fetch_add(&f, "large", 0, at);
        fetch_send(fix, &f);
        fetch_fini(&f);
        assert_true(f.rows[0].next_offset > at);
        at = f.rows[0].next_offset;
    }

    assert_int_equal(fetch_both(fix, &offset), STI_OK);
    assert_int_equal(offset, 1);
}

static void test_a_slow_consumer_gets_the_error_of_its_load(void **state)
{
    struct fixture *fix = *state;
    int64_t offset = 0;

    create_both(fix, 1, 100);
    struct object *log = store.objects;
    while (strstr(log->key, ".log") == NULL) {
        log++;
    }

    log->data[100] ^= 1;
    assert_int_equal(fetch_both(fix, &offset), STI_OK);
    run_s(12);
    assert_int_equal(fetch_both(fix, &offset), STI_E_DATA_LOSS);

    log->data[100] ^= 1;
    assert_int_equal(fetch_both(fix, &offset), STI_OK);
    run_s(12);
    assert_int_equal(fetch_both(fix, &offset), STI_OK);
    assert_int_equal(offset, 1);
}

/* Producers are not needed for a read, and a list takes more memory than its encoding. */
static void test_the_cache_is_charged_what_it_keeps(void **state)
{
    enum { ABORTED = 3 * 20000 };
    static uint8_t producers[1 << 20];
    static int64_t aborted[ABORTED];
    struct fixture *fix = *state;
    const struct tier_cache *cache = &((struct broker *)fix->self)->tiering->cache;
    int64_t offset = 0;
    create_both(fix, 1, 100);

    for (struct object *at = store.objects; at < store.objects + store.count; at++) {
        bool is_index = strstr(at->key, ".index") != NULL;
        if (!is_index && at->key[0] != 'm') {
            continue;
        }

        void *message = broker_frame_unpack(is_index ? &streamit__internal__remote_index__descriptor
                                                     : &streamit__internal__manifest__descriptor,
                                            at->data, at->len);
        assert_non_null(message);

        free(at->data);
        if (is_index) {
            tier_index index = *(tier_index *)message;
            index.aborted = aborted;
            index.n_aborted = ABORTED;
            at->data = broker_frame_pack(&index.base, &at->len);
        } else {
            Streamit__Internal__Manifest m = *(Streamit__Internal__Manifest *)message;
            Streamit__Internal__RemoteState base = *m.state;
            base.producers = (ProtobufCBinaryData){.len = sizeof producers, .data = producers};
            m.state = &base;
            at->data = broker_frame_pack(&m.base, &at->len);
        }
        protobuf_c_message_free_unpacked(message, NULL);
    }

    assert_int_equal(fetch_both(fix, &offset), STI_OK);
    run_s(1);
    assert_in_range(cache->bytes, sizeof aborted, sizeof aborted + (64 << 10));
}

static void test_the_partitions_of_a_fetch_load_side_by_side(void **state)
{
    struct fixture *fix = *state;
    struct fetch_call f;

    create_remote(fix, "t", FIX_ROWS, 1, 100, past_ms(fix));
    fetch_init(&f, 500);

    for (int32_t i = 0; i < FIX_ROWS; i++) {
        fetch_add(&f, "t", i, 0);
    }

    fetch_send(fix, &f);
    fetch_fini(&f);
    run_s(1);
    assert_int_equal(store.waiting_max, FIX_ROWS);
    assert_int_equal(store.gets, 3 * FIX_ROWS);
}

/* ---- searches -------------------------------------------------------------------------------- */

static struct search {
    struct sti_list_offsets call;
    struct sti_request request;
    struct sti_list_offsets_row rows[WIDE], *row_ptrs[WIDE];
    struct flag done;
} search;

static void search_done(struct sti_list_offsets *call)
{
    flag_raise(call->user);
}

/* Search all partitions of "t": the even ones for a time, the odd ones for their largest one. */
static void search_send(struct fixture *fix, int64_t timestamp_ms)
{
    search = (struct search){.call = {.struct_size = sizeof search.call,
                                      .row_count = WIDE,
                                      .request = &search.request,
                                      .rows = search.row_ptrs,
                                      .done = search_done,
                                      .user = &search.done},
                             .request = broker_internal_request};

    for (int32_t i = 0; i < WIDE; i++) {
        search.rows[i] = (struct sti_list_offsets_row){
            .struct_size = sizeof search.rows[i],
            .partition = i,
            .topic = "t",
            .timestamp_ms = i % 2 == 0 ? timestamp_ms : STI_OFFSET_MAX_TIMESTAMP,
            .flags = STI_OFFSETS_EPOCHS,
            .known_epoch = -1};
        search.row_ptrs[i] = &search.rows[i];
    }

    assert_int_equal(fix->vt->list_offsets(fix->self, &search.call, NULL), STI_OK);
}

static void search_check_failed(int status)
{
    assert_int_equal(flag_get(&search.done), 1);
    for (int i = 0; i < WIDE; i++) {
        assert_int_equal(search.rows[i].status, status);
        assert_int_equal(search.rows[i].offset, -1);
        assert_int_equal(search.rows[i].found_ms, -1);
    }
}

static void test_the_partitions_of_a_search_load_side_by_side(void **state)
{
    struct fixture *fix = *state;
    int64_t first_ms = past_ms(fix);

    fix->fs->segment_batches = 0;
    create_remote(fix, "t", WIDE, 3, 100, first_ms);
    search_send(fix, first_ms + 1);
    flag_wait(&search.done, 1);

    for (int i = 0; i < WIDE; i++) {
        assert_int_equal(search.rows[i].status, STI_OK);
        assert_int_equal(search.rows[i].offset, 1 + i % 2);
        assert_int_equal(search.rows[i].found_ms, first_ms + 1 + i % 2);
    }

    assert_int_equal(store.waiting_max, 64);
    assert_int_equal(store.gets, 3 * WIDE);
}

static void test_a_search_ends_if_the_store_hangs(void **state)
{
    struct fixture *fix = *state;

    create_remote(fix, "t", WIDE, 1, 100, past_ms(fix));
    store.delay_us = 15 * (uint64_t)SECOND_US;
    search_send(fix, 0);
    run_s(1);
    search.request.cancelled = 1;
    run_s(1);
    search_check_failed(STI_E_CANCELLED);
    search_send(fix, 0);
    run_s(11); /* the rows share opening_wait_max_ms */
    search_check_failed(STI_E_UNAVAILABLE);
    run_s(15);
}

/* ---- retention ------------------------------------------------------------------------------- */

static void test_retention_of_a_backlog_drops_what_it_would_without_tiering(void **state)
{
    static const char *const topics[] = {"plain", "tiered"};
    static const struct {
        const char *key, *value;
        int64_t log_start;
    } steps[] = {{"retention.ms", "20d", 10}, {"retention.bytes", "5000", 25}};
    struct fixture *fix = *state;

    fix->conf.defaults.retention_basis = TOPIC_AGE_FROM_TIMESTAMP;
    for (int t = 0; t < 2; t++) {
        assert_int_equal(fix_create(fix, topics[t], 1, "retention.ms", "-1"), STI_OK);
        for (int64_t age = 29; age >= 0; age--) {
            produce(fix, topics[t], 0, 1000, past_ms(fix) - age * DAY_MS);
        }
    }

    assert_int_equal(fix_alter(fix, "tiered", -1, "remote.storage.enable", "true"), STI_OK);
    run_s(10);
    assert_int_equal(fix_partition(fix, "tiered", 0).remote_end, 30);

    for (int i = 0; i < 4; i++) {
        const char *topic = topics[i % 2];
        assert_int_equal(fix_alter(fix, topic, -1, steps[i / 2].key, steps[i / 2].value), STI_OK);
        run_s(5);
        assert_int_equal(fix_partition(fix, topic, 0).log_start, steps[i / 2].log_start);
    }
}

static void test_workers_read_from_the_store(void **state)
{
    struct fixture *fix = *state;
    struct worker w[3];

    create_remote(fix, "t", 1, 3, 100, past_ms(fix));
    queue_create(fix);

    for (int i = 0; i < 3; i++) {
        worker_open(fix, &w[i], NULL);
        assert_int_equal(worker_send(&w[i], 1, 5000), STI_OK);
    }

    for (int i = 0; i < 3; i++) {
        int64_t offset = strtol(worker_wait(&w[i]), NULL, 10);
        ACK(&w[i], ACCEPT, offset, offset);
        worker_close(&w[i]);
    }

    assert_int_equal(queue_metric(fix, "g", "accepts_total"), 3);
    assert_true(store.gets > 0);
}

static void test_a_subscription_reads_from_a_slow_store(void **state)
{
    struct fixture *fix = *state;
    struct device device;

    create_remote(fix, "t", 1, 3, 100, past_ms(fix));
    store.delay_us = UINT64_C(5) * SECOND_US; /* longer than one read waits */
    device_login(fix, &device, (struct sti_gateway_login){0});
    assert_events(&device, 1, "User:anonymous ");
    assert_int_equal(device_subscribe(&device, 1, "t", 0, STI_FROM_START, 0), STI_OK);
    assert_events(&device, 4500, "+1 ");
    assert_events(&device, 40000, "t0@0 t0@1 t0@2 ");
    device_close(&device);
}

static void test_a_slow_store_does_not_delay_local_jobs(void **state)
{
    enum { REMOTE = 5 };
    struct fixture *fix = *state;
    struct worker w;
    create_remote(fix, "t", REMOTE, 3, 100, past_ms(fix));
    assert_int_equal(fix_alter(fix, "t", REMOTE + 1, NULL, NULL), STI_OK);
    run_s(2);
    queue_create(fix);
    worker_open(fix, &w, NULL);
    store.delay_us = UINT64_C(3) * SECOND_US;

    uint64_t began_us = virtual_host_now_us(vh);
    (void)fix_produce(fix, "t", REMOTE, 20);
    for (int i = 0; i < 20; i++) {
        assert_int_equal(worker_send(&w, 1, 500), STI_OK);
        assert_int_equal(strtol(worker_wait(&w), NULL, 10), REMOTE);
    }
    assert_in_range(virtual_host_now_us(vh) - began_us, 0, SECOND_US / 4);

    /* The other jobs come later, without an error. */
    store.delay_us = SECOND_US / 2;
    assert_int_equal(worker_send(&w, 1, 15000), STI_OK);
    (void)worker_wait(&w);
    assert_int_equal(w.records, 1);
    worker_close(&w);
    store.delay_us = DELAY_US;
    run_s(5);
}

static void test_dead_letters_are_copied_from_the_store(void **state)
{
    enum { LEN = 5000 };
    struct fixture *fix = *state;
    struct fetch_call f;
    struct worker w;
    create_remote(fix, "t", 1, 3, LEN, past_ms(fix));
    queue_create(fix);
    queue_set(fix, "errors.deadletterqueue.topic.name", "dead");
    queue_set(fix, "errors.deadletterqueue.copy.record.enable", "true");
    fake_storage_allow_compacted(fix->fs);
    assert_int_equal(fix_create(fix, "dead", 1, "cleanup.policy", "compact"), STI_OK); /* refused */

    worker_open(fix, &w, NULL);
    for (int64_t offset = 0; offset < 3; offset++) {
        assert_int_equal(worker_send(&w, 1, 5000), STI_OK);
        (void)worker_wait(&w);
        ACK(&w, REJECT, offset, offset);
    }

    worker_close(&w);
    fix_restart(fix); /* this empties the cache */
    run_s(5);
    assert_int_equal(fix_alter(fix, "dead", -1, "cleanup.policy", "delete"), STI_OK);

    store.gets = 0;
    worker_open(fix, &w, NULL);
    TAKE(&w, 1, "");
    run_s(2);
    assert_int_equal(queue_metric(fix, "g", "dead_letters_total"), 3);
    assert_true(store.gets > 0);

    worker_close(&w);
    for (int64_t offset = 0; offset < 3; offset++) {
        fetch_init(&f, 0);
        fetch_add(&f, "dead", 0, offset);
        fetch_send(fix, &f);
        fetch_wait(&f);
        assert_true((int64_t)f.rows[0].bytes > (f.rows[0].next_offset - offset) * LEN);
        fetch_fini(&f);
    }
}

static void keep_the_hold(struct sti_task *task)
{
    (void)task;
}

/* The followers have left the ISR, as they do when their disks are full. */
static void assert_upload_without_followers(struct fixture *fix, bool commits)
{
    struct producer p = start(fix, "a", 0), other = start(fix, "b", 0);
    assert_int_equal(fix_alter(fix, "t", -1, "retention.ms", "-1"), STI_OK);
    assert_int_equal(fix_alter(fix, "t", -1, "remote.storage.enable", "true"), STI_OK);
    assert_int_equal(fix_alter(fix, "t", -1, "local.retention.bytes", "1"), STI_OK);
    run_s(2);
    SEND(&p, 0);
    SEND(&p, 0);
    SEND(&other, 0);

    /* Hold the log until the coordinator has stored its decision. */
    struct broker_partition *part = partition_of(fix, 0);
    struct sti_task hold = {.run = keep_the_hold};
    part->role->min_insync = 2;
    atomic_store(&part->min_insync, 2);
    assert_true(broker_log_try_pause_appends(part, &hold, BROKER_PAUSE_TASK));
    assert_int_equal(end(fix, &p, commits), STI_OK);
    FAKE_SET(fix->fr, hold, true);
    broker_log_resume_appends(part, BROKER_PAUSE_TASK);

    run_s(6); /* less than the timeout of the other transaction */
    assert_int_equal(broker_stable_offset_load(part), 0);
    broker_partition_unref(part);
    assert_int_equal(fix_partition(fix, "t", 0).local_start, 2);

    FAKE_SET(fix->fr, hold, false);
    produce(fix, "t", 0, 10, past_ms(fix));
    assert_string_equal(visible(fix, 0), commits ? "0 1 <2" : "<2");
}

static void test_an_upload_needs_no_replicated_abort(void **state)
{
    assert_upload_without_followers(*state, false);
}

static void test_an_upload_needs_no_replicated_commit(void **state)
{
    assert_upload_without_followers(*state, true);
}

/* After an unclean election, a replica can have other records at offsets that were uploaded. */
static void test_a_log_continues_the_remote_log_only_with_the_same_epoch(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    produce(fix, "t", 0, 10, past_ms(fix));
    int32_t first = fix_leader(fix, "t", 0, NULL);

    int32_t second = fix_role_begin(fix, "t", 0, 1, 1);
    run_s(1);
    produce(fix, "t", 0, 10, past_ms(fix));

    struct broker_partition *part = partition_of(fix, 0);
    assert_int_equal(broker_log_match(part->log, 1, first), BROKER_CONTINUES);
    assert_int_equal(broker_log_match(part->log, 1, second), BROKER_DIFFERS);
    assert_int_equal(broker_log_match(part->log, 2, first), BROKER_DIFFERS);
    assert_int_equal(broker_log_match(part->log, 2, second), BROKER_CONTINUES);
    assert_int_equal(broker_log_match(part->log, 3, second), BROKER_ENDS_EARLIER);
    broker_partition_unref(part);
}

/* ---- followers ------------------------------------------------------------------------------- */

static void replica_read_done(struct sti_replica_read *op, int status, const struct sti_err *err)
{
    (void)err;
    assert_int_equal(status, STI_OK);
    flag_raise(op->user);
}

/* The records before the log start are deleted, but a log must still continue the remote one. */
static void test_a_follower_must_end_in_the_epoch_of_the_remote_log(void **state)
{
    struct fixture *fix = *state;
    create_remote(fix, "old", 1, 2, 100, past_ms(fix));
    assert_int_equal(fix_alter(fix, "old", -1, "retention.ms", "1000"), STI_OK);
    run_s(30);
    assert_int_equal(fix_partition(fix, "old", 0).log_start, 2);

    fix_role(fix, "old", 0, 1, 1);
    produce(fix, "old", 0, 100, sti_now_ms(&fix->host));

    struct fake_replication_partition leader = fake_replication_partition(fix->fr, "old", 0);
    struct flag done = {0};
    struct sti_slice slice;
    struct sti_storage_read records = {.struct_size = sizeof records,
                                       .offset = 2,
                                       .max_bytes = 1,
                                       .slices = &slice,
                                       .slice_max = 1};
    struct sti_replica_read op = {.struct_size = sizeof op,
                                  .leader_epoch = leader.role.leader_epoch,
                                  .last_epoch = leader.role.leader_epoch,
                                  .read = &records,
                                  .done = replica_read_done,
                                  .user = &done};

    assert_int_equal(leader.ops->read(leader.ctx, &op), STI_OK);
    flag_wait(&done, 1);
    assert_true(op.diverging_offset >= 0);
}

static char upload_detail[400];

static void on_health(void *ctx, const char *condition, int level, const char *detail)
{
    (void)ctx;
    if (level != STI_HEALTH_OK && strcmp(condition, "remote_upload") == 0) {
        snprintf(upload_detail, sizeof upload_detail, "%s", detail);
    }
}

static void test_a_late_upload_names_the_open_transaction(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);

    fix->host.health = on_health;
    p.timeout_ms = 3600000;
    assert_int_equal(call(fix, &p, STI_TRANSACTION_INIT, 0), STI_OK);
    assert_int_equal(fix_alter(fix, "t", -1, "retention.ms", "-1"), STI_OK);
    assert_int_equal(fix_alter(fix, "t", -1, "remote.storage.enable", "true"), STI_OK);
    assert_int_equal(fix_alter(fix, "t", -1, "local.retention.ms", "1"), STI_OK);
    run_s(2);
    SEND(&p, 0);

    run_s(1900);
    assert_non_null(strstr(upload_detail, "t-0 waits for the open transaction at offset 0"));
}

/* ---- deletions ------------------------------------------------------------------------------- */

static int64_t followers_start;

static int64_t on_replicated_start(struct sti_replication_partition *part)
{
    (void)part;
    return followers_start;
}

static void deletion_done(struct sti_list_offsets *call)
{
    flag_raise(call->user);
}

static int delete_before(struct fixture *fix, const char *topic, int64_t offset)
{
    struct flag done = {0};
    struct sti_list_offsets_row row = {.struct_size = sizeof row, .topic = topic, .offset = offset};
    struct sti_list_offsets_row *rows[] = {&row};
    struct sti_list_offsets request = {.struct_size = sizeof request,
                                       .rows = rows,
                                       .row_count = 1,
                                       .done = deletion_done,
                                       .user = &done};

    assert_int_equal(fix->vt->delete_records(fix->self, &request, NULL), STI_OK);
    flag_wait(&done, 1);
    return row.status;
}

static void test_a_deletion_needs_the_followers(void **state)
{
    struct fixture *fix = *state;

    fix->fr->vtable.replicated_start = on_replicated_start;
    assert_int_equal(fix_create(fix, "d", 1, "retention.ms", "-1"), STI_OK);
    produce(fix, "d", 0, 100, past_ms(fix));
    assert_int_equal(delete_before(fix, "d", 1), STI_E_NOT_ENOUGH_REPLICAS);

    /* The log is empty, so nothing is uploaded. */
    assert_int_equal(fix_alter(fix, "d", -1, "remote.storage.enable", "true"), STI_OK);
    assert_int_equal(delete_before(fix, "d", 1), STI_E_NOT_ENOUGH_REPLICAS);
    followers_start = 1;
    assert_int_equal(delete_before(fix, "d", 1), STI_OK);

    /* The cluster state has the log start of a remote log, but only while the topic is tiered. */
    followers_start = 0;
    produce(fix, "d", 0, 100, past_ms(fix));
    assert_int_equal(fix_alter(fix, "d", -1, "local.retention.ms", "1"), STI_OK);
    run_s(30);
    assert_int_equal(delete_before(fix, "d", 1), STI_E_NOT_ENOUGH_REPLICAS);
    followers_start = 1;
    assert_int_equal(delete_before(fix, "d", 1), STI_OK);
}

static void test_deleted_records_stay_deleted_without_tiering(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "d", 1, "remote.storage.enable", "true"), STI_OK);
    assert_int_equal(fix_alter(fix, "d", -1, "remote.log.delete.on.disable", "true"), STI_OK);
    for (int i = 0; i < 5; i++) {
        produce(fix, "d", 0, 100, past_ms(fix));
    }

    /* While the disk refuses to delete them, the deletion is not confirmed. */
    FAKE_SET(fix->fs, trim_status, STI_E_IO);
    assert_int_equal(delete_before(fix, "d", 3), STI_E_TIMED_OUT);
    FAKE_SET(fix->fs, trim_status, STI_OK);
    assert_int_equal(delete_before(fix, "d", 3), STI_OK);

    assert_int_equal(fix_alter(fix, "d", -1, "remote.storage.enable", "false"), STI_OK);
    fix_restart(fix);
    assert_int_equal(fix_partition(fix, "d", 0).log_start, 3);
}

static void (*fake_role)(struct sti_replication_partition *, const struct sti_replication_role *);
static int64_t reported_start, reported_high_watermark;

static void on_role(struct sti_replication_partition *part, const struct sti_replication_role *role)
{
    reported_start = role->log_start;
    fake_role(part, role);
}

/* The fake plugin would move the high watermark of a leader at once. */
static void on_role_without_progress(struct sti_replication_partition *part,
                                     const struct sti_replication_role *role)
{
    (void)part;
    reported_start = role->log_start;
    reported_high_watermark = role->high_watermark;
}

/* Make this node a follower of "t", whose log start is 3. Its disk has refused to trim the log. */
static void create_untrimmed_follower(struct fixture *fix)
{
    fake_role = fix->fr->vtable.role;
    fix->fr->vtable.role = on_role;
    assert_int_equal(fix_create(fix, "t", 1, "remote.storage.enable", "true"), STI_OK);
    for (int i = 0; i < 5; i++) {
        produce(fix, "t", 0, 100, past_ms(fix));
    }

    FAKE_SET(fix->fs, trim_status, STI_E_IO);
    assert_int_equal(delete_before(fix, "t", 3), STI_E_TIMED_OUT);
    assert_int_equal(reported_start, 3);

    (void)fix_role_begin(fix, "t", 0, 2, 2);
    run_s(1);
}

static void test_a_follower_confirms_a_deletion_when_its_log_is_trimmed(void **state)
{
    struct fixture *fix = *state;

    create_untrimmed_follower(fix);
    assert_int_equal(reported_start, 0);

    FAKE_SET(fix->fs, trim_status, STI_OK);
    run_s(400);
    assert_int_equal(reported_start, 3);
}

/* The state after a power failure: the log start is 3 in the cluster state, but the replica has
 * lost its trim and its high watermark. */
static void create_with_old_watermark(struct fixture *fix)
{
    create_untrimmed_follower(fix);

    struct broker_partition *part = partition_of(fix, 0);
    atomic_store(&part->offsets.high_watermark, 0);
    broker_partition_unref(part);
    FAKE_SET(fix->fs, trim_status, STI_OK);
}

/* Otherwise no follower could trim its log and join the ISR, and the watermark would never move. */
static void test_a_leader_begins_with_a_watermark_at_its_log_start(void **state)
{
    struct fixture *fix = *state;

    create_with_old_watermark(fix);
    fix->fr->vtable.role = on_role_without_progress;
    (void)fix_role_begin(fix, "t", 0, 1, 2);
    run_s(1);

    assert_int_equal(reported_start, 3);
    assert_int_equal(reported_high_watermark, 3);
}

static void test_a_follower_trims_its_log_when_the_watermark_arrives(void **state)
{
    struct fixture *fix = *state;

    create_with_old_watermark(fix);
    struct fake_replication_partition follower = fake_replication_partition(fix->fr, "t", 0);
    follower.ops->set_high_watermark(follower.ctx, follower.role.generation, 3, 1, 0);
    follower.ops->set_log_start(follower.ctx, follower.role.generation, 3);
    run_s(1);

    assert_int_equal(reported_start, 3);
}

/* The next leader may collect a page while a slow request of this one is on its way to it. */
static void test_a_deposed_leader_reports_no_lost_page(void **state)
{
    struct fixture *fix = *state;
    struct broker_tiering *tiering = ((struct broker *)fix->self)->tiering;

    tiering->page_objects = 2;
    create_remote(fix, "old", 1, 12, 100, past_ms(fix));

    store.delay_us = 10 * SECOND_US;
    for (struct object *at = store.objects; at < store.objects + store.count; at++) {
        if (strstr(at->key, ".page") != NULL) {
            at->key[0] = '-';
        }
    }
    assert_int_equal(fix_alter(fix, "old", -1, "retention.bytes", "1"), STI_OK);
    for (int i = 0; i < 60 && store.waiting_pages == 0; i++) {
        run_s(1);
    }
    assert_int_equal(store.waiting_pages, 1);

    (void)fix_role_begin(fix, "old", 0, 2, 2);
    run_s(30);
    assert_int_equal(store.waiting_pages, 0);
    assert_int_equal(atomic_load(&tiering->alarm_until_us[TIER_ALARM_CORRUPTION]), 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(test_a_load_outlives_its_fetch_until_it_is_read),
        TEST(test_a_slow_consumer_reads_ahead),
        TEST(test_a_leader_begins_with_a_watermark_at_its_log_start),
        TEST(test_a_follower_trims_its_log_when_the_watermark_arrives),
        TEST(test_a_deposed_leader_reports_no_lost_page),
        TEST(test_an_upload_needs_no_replicated_abort),
        TEST(test_an_upload_needs_no_replicated_commit),
        TEST(test_a_log_continues_the_remote_log_only_with_the_same_epoch),
        TEST(test_workers_read_from_the_store),
        TEST(test_a_subscription_reads_from_a_slow_store),
        TEST(test_a_slow_store_does_not_delay_local_jobs),
        TEST(test_dead_letters_are_copied_from_the_store),
        TEST(test_a_fast_consumer_does_not_evict_what_a_slow_one_waits_for),
        TEST(test_a_slow_consumer_gets_the_error_of_its_load),
        TEST(test_the_cache_is_charged_what_it_keeps),
        TEST(test_the_partitions_of_a_fetch_load_side_by_side),
        TEST(test_the_partitions_of_a_search_load_side_by_side),
        TEST(test_a_late_upload_names_the_open_transaction),
        TEST(test_a_search_ends_if_the_store_hangs),
        TEST(test_an_upload_under_a_clock_that_is_ahead_holds_up_no_retention),
        TEST(test_retention_of_a_backlog_drops_what_it_would_without_tiering),
        TEST(test_a_follower_must_end_in_the_epoch_of_the_remote_log),
        TEST(test_a_deletion_needs_the_followers),
        TEST(test_a_follower_confirms_a_deletion_when_its_log_is_trimmed),
        TEST(test_deleted_records_stay_deleted_without_tiering),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
