/* test_transaction_cleanup.c -- transactions with retention, a full disk, snapshots, corruption and
 * compaction, on the virtual clock. Compaction runs on storage_memory, which outlives a restart of
 * the broker.
 */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/compaction/compaction.h"
#include "broker/transactions/shard.h"
#include "transaction_fixture.h"
#include "worker_fixture.h"

extern const struct sti_plugin sti_plugin; /* storage_memory */

enum { CHECK_MS = 100, SECOND_US = 1000000, PURGE_US = 25 * SECOND_US, MIB = 1 << 20 };

/* ---- helpers --------------------------------------------------------------------------------- */

static int64_t put(struct fixture *fix, const char *key)
{
    struct produce_call c;

    produce_init(&c, STI_ACKS_QUORUM);
    c.key = key;
    produce_add(&c, "t", 0, 1, 10, 1000);
    produce_send(fix, &c);
    produce_fini(&c);
    return c.rows[0].status == STI_OK ? c.rows[0].base_offset : c.rows[0].status;
}

/* Write a transaction with one record. */
static void transact(struct fixture *fix, struct producer *p, const char *key, bool commit)
{
    p->key = key;
    SEND(p, 0);
    assert_int_equal(end(fix, p, commit), STI_OK);
    virtual_host_run(vh, MOMENT_US);
}

static void restart_with_snapshot(struct fixture *fix)
{
    struct broker_partition *part = partition_of(fix, 0);
    virtual_host_run(vh, 2 * TICK_US); /* no marker is repeated after that */
    part->producers.behind = 100 * MIB;
    broker_partition_unref(part);
    fix_restart(fix);
}

static void fetch_from(struct fixture *fix, struct fetch_call *f, int64_t offset, int isolation)
{
    fetch_init(f, TIMEOUT_MS);
    fetch_add(f, "t", 0, offset);
    f->call.isolation = isolation;
    fetch_send(fix, f);
}

/* Return the header of the batch that contains an offset. */
static struct sti_batch_header header_at(struct fixture *fix, int64_t offset)
{
    struct fetch_call f;
    struct sti_batch_header header;

    fetch_from(fix, &f, offset, STI_READ_UNCOMMITTED);
    fetch_wait(&f);
    assert_int_equal(
        sti_batch_header_decode(f.rows[0].slices[0].data, STI_BATCH_HEADER_LEN, &header, NULL),
        STI_OK);

    fetch_fini(&f);
    return header;
}

/* Return one letter for each offset: r a record, t a transactional one, a and c markers, . none. */
static const char *shape(struct fixture *fix)
{
    static char text[TEXT_MAX];
    int64_t high = fix_partition(fix, "t", 0).high_watermark;
    for (int64_t offset = 0; offset < high; offset++) {
        struct sti_batch_header h = header_at(fix, offset);
        text[offset] = ".acrt"[h.record_count == 0 ? 0
                               : (h.attributes & STI_BATCH_CONTROL) != 0
                                   ? 1 + h.base_sequence
                                   : 3 + ((h.attributes & STI_BATCH_TRANSACTIONAL) != 0)];
    }

    text[high] = '\0';
    return text;
}

static void listed(struct sti_list_offsets *call)
{
    flag_raise(call->user);
}

/* Call list_offsets with a timestamp, or delete_records with an offset.
 * @return the offset or error */
static int64_t ask(struct fixture *fix, bool deletes, int64_t value)
{
    struct flag done = {0};
    struct sti_list_offsets_row row = {.struct_size = sizeof row,
                                       .topic = "t",
                                       .offset = value,
                                       .timestamp_ms = value,
                                       .flags = STI_OFFSETS_COMMITTED | STI_OFFSETS_EPOCHS,
                                       .known_epoch = -1};
    struct sti_list_offsets_row *rows[] = {&row};
    struct sti_list_offsets call = {.struct_size = sizeof call,
                                    .request = &broker_internal_request,
                                    .rows = rows,
                                    .row_count = 1,
                                    .done = listed,
                                    .user = &done};

    assert_int_equal(
        (deletes ? fix->vt->delete_records : fix->vt->list_offsets)(fix->self, &call, NULL),
        STI_OK);

    flag_wait(&done, 1);
    return row.status == STI_OK ? row.offset : row.status;
}

/* ---- on the fake storage --------------------------------------------------------------------- */

static void test_deletion_stops_at_the_lso(void **state)
{
    struct fixture *fix = *state;

    FAKE_SET(fix->fs, segment_batches, 1);
    fix->conf.partitions.retention_check_interval_ms = CHECK_MS;
    struct producer p = start(fix, "a", 0);
    put(fix, NULL);
    put(fix, NULL);
    SEND(&p, 0);
    put(fix, NULL);
    fix_restart(fix);
    assert_int_equal(ask(fix, true, 3), STI_E_OFFSET_OUT_OF_RANGE);
    assert_int_equal(ask(fix, true, 1), 1);
    assert_int_equal(fix_alter(fix, "t", -1, "retention.bytes", "0"), STI_OK);

    virtual_host_run(vh, SECOND_US);
    assert_int_equal(ask(fix, false, STI_OFFSET_EARLIEST), 2);
    assert_int_equal(ask(fix, true, STI_OFFSET_LATEST), 2);
    assert_int_equal(end(fix, &p, true), STI_OK);

    virtual_host_run(vh, SECOND_US);
    assert_int_equal(ask(fix, false, STI_OFFSET_EARLIEST), 4);
}

static void fill_disk(struct fixture *fix, uint64_t free_bytes)
{
    FAKE_SET(fix->fs, space_total, 1000 * MIB);
    FAKE_SET(fix->fs, space_free, free_bytes);
    virtual_host_run(vh, 2 * SECOND_US);
}

static void test_transactions_end_on_a_full_disk(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0), dead = start(fix, "b", 0);

    SEND(&p, 0);
    SEND(&dead, 0);
    fill_disk(fix, 5 * MIB);
    assert_int_equal(send_one(fix, &p, 0), STI_E_DISK_FULL);
    assert_int_equal(end(fix, &p, true), STI_OK);

    virtual_host_run(vh, TIMEOUT_MS * 1000);
    assert_string_equal(visible(fix, 0), "0 <4");
}

static void test_no_transaction_begins_in_the_rest_of_the_reserve(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", STI_TRANSACTION_EXPLICIT);

    fill_disk(fix, 5 * MIB);
    assert_int_equal(call_once(fix, &p, STI_TRANSACTION_ADD, 0), STI_E_UNAVAILABLE);
    assert_non_null(strstr(p.err.msg, "is full"));

    fill_disk(fix, 900 * MIB);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_ADD, 0), STI_OK);
}

static void replicated(struct sti_replica_append *op, int status, const struct sti_err *err)
{
    (void)err;
    *(int *)op->user = status;
}

static int replicate(struct fixture *fix, int64_t offset, bool transactional)
{
    struct fake_replication_partition part = fake_replication_partition(fix->fr, "t", 0);
    struct produce_call c;
    int status = 1;

    produce_init(&c, STI_ACKS_NONE);
    produce_add(&c, "t", 0, 1, 10, 1000);
    sti_batch_patch(c.bytes[0], offset, c.slices[0].len, part.role.leader_epoch);
    sti_batch_set_transactional(c.bytes[0] + STI_BATCH_PATCH_LEN, c.slices[0].len, transactional);

    struct sti_replica_append op = {.struct_size = sizeof op,
                                    .leader_epoch = part.role.leader_epoch,
                                    .slices = c.slices,
                                    .slice_count = 1,
                                    .done = replicated,
                                    .user = &status};
    assert_int_equal(part.ops->append(part.ctx, &op), STI_OK);

    virtual_host_run(vh, MOMENT_US);
    free(c.bytes[0]);
    return status;
}

static void test_a_full_follower_reaches_the_marker(void **state)
{
    struct fixture *fix = *state;

    (void)start(fix, "a", 0);
    (void)fix_role_begin(fix, "t", 0, 2, 2);
    fill_disk(fix, 5 * MIB);
    uint64_t reserve = broker_disk_find(fix->self, "storage_mmap")->refuse_below;
    assert_int_equal(replicate(fix, 0, true), STI_E_DISK_FULL);

    fill_disk(fix, reserve - MIB);
    assert_int_equal(replicate(fix, 0, false), STI_E_DISK_FULL);
    assert_int_equal(replicate(fix, 0, true), STI_OK);
}

/* Its leader has deleted the offsets of a batch that only this replica had, so no marker follows. */
static void test_a_follower_forgets_a_transaction_whose_batches_are_deleted(void **state)
{
    struct fixture *fix = *state;

    FAKE_SET(fix->fs, segment_batches, 1);
    struct producer p = start(fix, "a", 0);
    SEND(&p, 0);
    SEND(&p, 0);
    (void)fix_role_begin(fix, "t", 0, 2, 2);
    virtual_host_run(vh, MOMENT_US);
    assert_int_equal(replicate(fix, 2, false), STI_OK);

    struct broker_partition *part = partition_of(fix, 0);
    atomic_store(&part->offsets.high_watermark, 3);
    for (int64_t first = 1; first <= 2; first++) {
        broker_retention_follow(part, first);
        virtual_host_run(vh, MOMENT_US);
        assert_int_equal(broker_stable_offset_load(part), first == 1 ? 1 : 3);
    }
    broker_partition_unref(part);
}

static void keep_the_hold(struct sti_task *task)
{
    (void)task;
}

/* The followers have left the ISR, as they do when their disks are full. */
static void assert_deletion_without_followers(struct fixture *fix, bool commit)
{
    FAKE_SET(fix->fs, segment_batches, 1);
    fix->conf.partitions.retention_check_interval_ms = CHECK_MS;
    struct producer p = start(fix, "a", 0), other = start(fix, "b", 0);
    SEND(&p, 0);
    SEND(&p, 0);
    SEND(&other, 0);

    struct broker_partition *part = partition_of(fix, 0);
    struct sti_task hold = {.run = keep_the_hold};
    part->role->min_insync = 2;
    atomic_store(&part->min_insync, 2);
    assert_int_equal(ask(fix, true, STI_OFFSET_LATEST), 0);

    /* Hold the log until the coordinator has stored its decision. */
    assert_true(broker_log_try_pause_appends(part, &hold, BROKER_PAUSE_TASK));
    assert_int_equal(end(fix, &p, commit), STI_OK);

    FAKE_SET(fix->fr, hold, true);
    broker_log_resume_appends(part, BROKER_PAUSE_TASK);
    virtual_host_run(vh, SECOND_US); /* less than the timeout of the transaction */
    assert_int_equal(fix_partition(fix, "t", 0).high_watermark, 3);
    assert_int_equal(ask(fix, true, 1), 1);
    assert_int_equal(fix_alter(fix, "t", -1, "retention.bytes", "0"), STI_OK);

    virtual_host_run(vh, SECOND_US);
    assert_int_equal(atomic_load(&part->offsets.local_start), 2);
    broker_partition_unref(part);
}

static void test_deletion_needs_no_replicated_abort(void **state)
{
    assert_deletion_without_followers(*state, false);
}

static void test_deletion_needs_no_replicated_commit(void **state)
{
    assert_deletion_without_followers(*state, true);
}

/* A group and a transactional id are used while the clock is behind, and are idle while it is
 * ahead. */
static void test_nothing_expires_by_a_clock_that_has_jumped(void **state)
{
    const int64_t jump_us = INT64_C(40) * 24 * 3600 * SECOND_US;
    struct fixture *fix = *state;
    fix->conf.groups.keeps_expired = false;

    fix->conf.partitions.retention_clock_settle_ms = 5000;
    virtual_node_clock_jump(vnode, -jump_us);
    struct producer p = start(fix, "a", 0);
    assert_int_equal(commit(fix, NULL, 0, 1), STI_OK);

    virtual_node_clock_jump(vnode, 2 * jump_us);
    virtual_host_run(vh, 3 * TICK_US);
    virtual_node_clock_jump(vnode, -jump_us);
    virtual_host_run(vh, 70 * SECOND_US); /* a jump also moves the last minute before the start */
    fix_restart(fix);
    virtual_host_run(vh, 3 * TICK_US);
    assert_int_equal(committed(fix, 0), 1);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_DESCRIBE, 0), STI_OK);

    virtual_node_clock_jump(vnode, jump_us); /* this time it stays */
    virtual_host_run(vh, 8 * TICK_US);
    assert_int_equal(committed(fix, 0), -1);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_DESCRIBE, 0), STI_E_NOT_FOUND);
}

/* Step the wall clock, and let a few ticks pass. @return true if deletion by time continues */
static bool step_clock(struct fixture *fix, int64_t step_s)
{
    int64_t now_ms;
    virtual_node_clock_jump(vnode, step_s * SECOND_US);
    virtual_host_run(vh, 3 * TICK_US);
    return broker_clock_read(fix->self, &now_ms);
}

static void test_small_steps_of_the_clock_stop_no_expiry(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    assert_int_equal(commit(fix, NULL, 0, 1), STI_OK);

    assert_true(step_clock(fix, 2));
    assert_true(step_clock(fix, -50));
    assert_true(step_clock(fix, 50));

    fix->conf.groups.keeps_expired = false;
    fix->conf.groups.retention_ms = 1000;
    fix->conf.transactions.expiration_ms = 1000;
    assert_true(step_clock(fix, 2));
    assert_int_equal(committed(fix, 0), -1);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_DESCRIBE, 0), STI_E_NOT_FOUND);
}

static void test_steps_of_the_clock_add_up_only_within_a_minute(void **state)
{
    struct fixture *fix = *state;

    for (int i = 0; i < 3; i++) {
        assert_true(step_clock(fix, 40));
        virtual_host_run(vh, 60 * SECOND_US);
        assert_true(step_clock(fix, 0));
    }

    assert_true(step_clock(fix, 40));
    assert_false(step_clock(fix, 40));
}

static void test_small_steps_do_not_extend_the_pause_after_a_jump(void **state)
{
    struct fixture *fix = *state;

    fix->conf.partitions.retention_clock_settle_ms = 5 * TICK_US / 1000;
    assert_false(step_clock(fix, 3600));
    (void)step_clock(fix, 2);
    assert_true(step_clock(fix, 2));
}

static void test_a_search_by_timestamp(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);

    transact(fix, &p, NULL, true);
    assert_int_equal(ask(fix, false, 1000), 0);
    assert_int_equal(ask(fix, false, 1001), -1);
    assert_int_equal(ask(fix, false, STI_OFFSET_MAX_TIMESTAMP), 1);
}

/* Restart with aborted, merged and open transactions.
 * @return where the loaded snapshot ends, or -1 */
static int64_t restart_and_check(struct fixture *fix)
{
    fix->conf.partitions.transactions_aborted_max = 2;
    struct producer p = start(fix, "a", 0), q = start(fix, "b", 0);

    for (int i = 0; i < 20; i++) {
        transact(fix, &p, NULL, i % 7 == 1);
    }

    SEND(&q, 0);
    transact(fix, &p, NULL, false);
    restart_with_snapshot(fix);
    assert_int_equal(ask(fix, false, STI_OFFSET_LATEST), 40);

    struct broker_partition *part = partition_of(fix, 0);
    int64_t saved_end = part->producers.saved_end;
    broker_partition_unref(part);
    q.sequences[0]--;
    assert_int_equal(send_one(fix, &q, 0), STI_E_IDEMPOTENT_REPLAY);
    assert_int_equal(end(fix, &q, true), STI_OK);
    assert_string_equal(visible(fix, 0), "2 16 30 40 <44");
    return saved_end;
}

static void test_a_snapshot_through_a_restart(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(restart_and_check(fix), 43);
    virtual_host_run(vh, 2 * TICK_US);
    fix_stop(fix);
    fake_storage_blob_set(fix->fs, "t", 0, "producers-0.snapshot", "this is not a snapshot");
    fix_start(fix);
    assert_string_equal(visible(fix, 0), "2 16 30 40 <44");
}

static void test_storage_without_blobs(void **state)
{
    struct fixture *fix = *state;

    fix_stop(fix);
    fix->fs->vtable.iface.caps &= ~(uint64_t)STI_STORAGE_BLOBS;
    fix->fs->vtable.blob_put = NULL;
    fix->fs->vtable.blob_get = NULL;
    fix_start(fix);
    assert_int_equal(restart_and_check(fix), -1);
}

static int corrupt_headers(struct sti_storage_partition *part, int64_t offset, int64_t end_offset,
                           int (*visit)(void *arg, const struct sti_batch_header *header),
                           void *arg, struct sti_err *err)
{
    (void)part, (void)offset, (void)end_offset, (void)visit, (void)arg;
    return sti_err_set(err, STI_E_DATA_LOSS, "corrupted");
}

static void test_a_corrupted_log_fails_and_can_be_deleted(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    struct fetch_call f;

    transact(fix, &p, NULL, true);
    fix->fs->vtable.headers = corrupt_headers;
    restart_with_snapshot(fix);
    fetch_from(fix, &f, 0, STI_READ_COMMITTED);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].status, STI_E_DATA_LOSS);

    fetch_fini(&f);
    assert_int_equal(ask(fix, false, STI_OFFSET_LATEST), STI_E_DATA_LOSS);
    assert_string_equal(shape(fix), "tc");
    assert_int_equal(ask(fix, true, STI_OFFSET_LATEST), 2);
}

/* ---- compaction ------------------------------------------------------------------------------ */

/* storage_memory, with a read whose result a test can hold back. */
static struct {
    struct sti_storage vtable;
    void *conf, *self;
    bool holds;
    struct sti_storage_read *held;
    void (*done)(struct sti_storage_read *op, int status, const struct sti_err *err);
} engine;

static void hold(struct sti_storage_read *op, int status, const struct sti_err *err)
{
    (void)err;
    assert_int_equal(status, STI_OK);
    engine.held = op;
}

static int engine_read(struct sti_storage_partition *store, struct sti_storage_read *op)
{
    if (engine.holds) {
        engine.holds = false;
        engine.done = op->done;
        op->done = hold;
    }
    return ((const struct sti_storage *)(const void *)sti_plugin.provides[0])->read(store, op);
}

static int setup_compacted(void **state)
{
    const struct sti_node facts = {.node_id = 1,
                                   .last_end = STI_END_UNCLEAN,
                                   .data_dir = "/nonexistent",
                                   .disk_id = "00000000000000000000000000000001"};

    vh = virtual_host_new(1);
    struct virtual_node *node = vnode = virtual_node_new(vh, &facts, facts.disk_id);
    struct fixture *fix = *state = fix_new_on(virtual_node_host(node, "broker"));
    engine.conf = calloc(1, sti_plugin.conf_size);
    *(int64_t *)engine.conf = 100 * MIB; /* bytes_max */
    assert_int_equal(sti_plugin.life->create(virtual_node_host(node, "storage_mmap"), engine.conf,
                                             &engine.self, NULL),
                     STI_OK);
    assert_int_equal(sti_plugin.life->start(engine.self, NULL), STI_OK);

    engine.vtable = *(const struct sti_storage *)(const void *)sti_plugin.provides[0];
    engine.vtable.read = engine_read;
    virtual_node_provide(node, "storage_mmap", &engine.vtable.iface, engine.self);
    virtual_node_provide(node, "metadata", &fix->fm->vtable.iface, fix->fm);
    virtual_node_provide(node, "replication", &fix->fr->vtable.iface, fix->fr);
    virtual_node_provide(node, "assignment", &fake_assignment.iface, NULL);
    fix->conf.groups.partitions = 1;
    fix->conf.compaction.interval_ms = fix->conf.partitions.retention_check_interval_ms =
        2 * CHECK_MS;
    fix->conf.compaction.memory_bytes = 10000;
    fix->conf.defaults.cleanup_policy = TOPIC_COMPACT;
    fix->conf.defaults.delete_retention_ms = 0;
    fix->conf.defaults.segment_ms = 60;
    fix_start(fix);
    fix->node.last_end = STI_END_ORDERLY;
    assert_int_equal(fix_create(fix, "t", 1, "min.cleanable.dirty.ratio", "0"), STI_OK);
    return 0;
}

static int teardown_compacted(void **state)
{
    fix_free(*state);
    assert_int_equal(sti_plugin.life->stop(engine.self, 1000, NULL), STI_OK);
    sti_plugin.life->destroy(engine.self);
    free(engine.conf);
    virtual_host_free(vh);
    return 0;
}

static void test_aborted_records_go_first_and_markers_later(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0), q = start(fix, "b", 0);

    assert_int_equal(fix_alter(fix, "t", -1, "delete.retention.ms", "3000"), STI_OK);
    put(fix, "x");
    transact(fix, &p, "x", true);
    transact(fix, &p, "x", false);
    virtual_host_run(vh, SECOND_US);
    q.key = "x";
    SEND(&q, 0);
    transact(fix, &p, "y", true);
    virtual_host_run(vh, SECOND_US);
    assert_string_equal(shape(fix), ".rc.attc");

    virtual_host_run(vh, 2 * SECOND_US);
    assert_string_equal(shape(fix), ".r...ttc");
    assert_int_equal(end(fix, &q, false), STI_OK);

    virtual_host_run(vh, 5 * SECOND_US);
    assert_string_equal(shape(fix), ".r....r..");
}

static void test_the_compaction_lag_counts_from_the_arrival(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_alter(fix, "t", -1, "min.compaction.lag.ms", "5000"), STI_OK);
    for (int i = 0; i < 2; i++) {
        struct produce_call c;
        produce_init(&c, STI_ACKS_QUORUM);
        c.key = "x";
        produce_add(&c, "t", 0, 1, 10, sti_now_ms(&fix->host) - 3600000);
        produce_send(fix, &c);
        produce_fini(&c);
    }

    virtual_host_run(vh, 4 * SECOND_US);
    assert_string_equal(shape(fix), "rr");
    virtual_host_run(vh, 2 * SECOND_US);
    assert_string_equal(shape(fix), ".r");
}

/* A marker is removed like a tombstone. */
static void test_a_horizon_moves_with_a_clock_that_is_set_forward(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);

    fix->conf.partitions.retention_clock_settle_ms = 1000;
    assert_int_equal(fix_alter(fix, "t", -1, "delete.retention.ms", "20s"), STI_OK);
    transact(fix, &p, "x", true);
    put(fix, "y");
    virtual_host_run(vh, 2 * SECOND_US);

    virtual_node_clock_jump(vnode, INT64_C(10) * 86400 * SECOND_US);
    virtual_host_run(vh, 15 * SECOND_US);
    assert_string_equal(shape(fix), "rcr");
    virtual_host_run(vh, 30 * SECOND_US);
    assert_string_equal(shape(fix), "r.r");
}

static void test_a_queue_finishes_what_compaction_has_removed(void **state)
{
    struct fixture *fix = *state;
    struct produce_call c;
    struct offsets o;
    struct worker w;

    queue_create(fix);
    worker_open(fix, &w, NULL);
    put(fix, "x");
    TAKE(&w, 1, "0");
    ACK(&w, RELEASE, 0, 0);
    put(fix, "x");
    produce_init(&c, STI_ACKS_QUORUM);
    c.key = "x";
    produce_add(&c, "t", 0, 2, 10, 1000);
    produce_send(fix, &c);
    produce_fini(&c);
    virtual_host_run(vh, 3 * SECOND_US);
    assert_int_equal(header_at(fix, 2).record_count, 1);

    TAKE(&w, 9, "2-3");
    ACK(&w, GAP, 2, 2);
    ACK(&w, ACCEPT, 3, 3);
    worker_close(&w);
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    assert_int_equal(o.out[0].offset, 4);
}

static void test_no_compaction_begins_during_a_load(void **state)
{
    struct fixture *fix = *state;

    put(fix, "x");
    put(fix, "x");
    struct broker_partition *part = partition_of(fix, 0);
    atomic_store(&broker_cleaner_of(part)->replays, 1);
    virtual_host_run(vh, 30 * SECOND_US);
    assert_string_equal(shape(fix), "rr");

    atomic_store(&broker_cleaner_of(part)->replays, 0);
    broker_partition_unref(part);
    virtual_host_run(vh, 30 * SECOND_US);
    assert_string_equal(shape(fix), ".r");
}

static void test_a_long_log_throttles_its_large_writers(void **state)
{
    static struct broker_backlog backlog;
    static const char *const keys[] = {"a", "b", "c", "d", "e", "f"};
    struct fixture *fix = *state;
    struct broker_partition *part = partition_of(fix, 0);

    backlog.broker = fix->self;
    fix->conf.partitions.coordinator_log_bytes_max = 200;

    for (size_t i = 0; i < countof(keys); i++) {
        put(fix, keys[i]);
    }

    const struct sti_request eve = {.principal = "User:eve"}, bob = {.principal = "User:bob"};
    struct list_node entry = {0};
    uint32_t retry_ms = 0;
    backlog.topic = "t";
    atomic_store(&broker_cleaner_of(part)->replays, 1); /* no compaction begins */

    for (int minute = 0; minute < 2; minute++) {
        virtual_host_run(vh, minute == 0 ? 0 : 60 * SECOND_US);
        broker_backlog_watch(&backlog, part);
        assert_int_equal(broker_backlog_admit(&backlog, &eve, &retry_ms, NULL), STI_OK);

        broker_backlog_add(&backlog, eve.principal, &entry);
        assert_true(broker_backlog_begin(&backlog));
        assert_ptr_equal(broker_backlog_next(&backlog), &entry);

        broker_backlog_charge(&backlog, 51);
        assert_int_equal(broker_backlog_admit(&backlog, &eve, &retry_ms, NULL), STI_E_THROTTLED);
        assert_true(retry_ms > 0);
        assert_int_equal(broker_backlog_admit(&backlog, &bob, &retry_ms, NULL), STI_OK);
    }

    atomic_store(&broker_cleaner_of(part)->replays, 0);
    virtual_host_run(vh, 30 * SECOND_US);
    assert_string_equal(shape(fix), "rrrrrr");

    broker_backlog_watch(&backlog, part);
    assert_false(backlog.is_long);
    assert_int_equal(broker_backlog_admit(&backlog, &eve, &retry_ms, NULL), STI_OK);

    broker_partition_unref(part);
}

static unsigned rolls;

static int count_roll(struct sti_storage_partition *store, struct sti_err *err)
{
    (void)store;
    (void)err;
    rolls++;
    return STI_OK;
}

/* The end of each run causes a check, and a client can have thousands of such partitions. */
static void test_extra_checks_do_not_repeat_retention(void **state)
{
    struct fixture *fix = *state;
    struct broker *broker = fix->self;

    engine.vtable.roll = count_roll;
    assert_int_equal(fix_alter(fix, "t", -1, "max.compaction.lag.ms", "600000"), STI_OK);
    put(fix, "x");
    rolls = 0;

    for (int i = 0; i < 100; i++) {
        broker_periodic_task_schedule(&broker->compaction->periodic_task, virtual_host_now_us(vh));
        virtual_host_run(vh, SECOND_US / 100);
    }
    assert_in_range(rolls, 8, 12); /* five intervals of both periodic tasks */
}

static void test_a_fetch_overlaps_a_compaction(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    struct fetch_call f;
    struct sti_batch_header header;
    enum sti_outcome outcome;

    assert_int_equal(fix_alter(fix, "t", -1, "segment.ms", "1000"), STI_OK);
    int64_t producer_id = p.t.producer_id;
    transact(fix, &p, "x", false);
    assert_string_equal(shape(fix), "ta");

    engine.holds = true;
    fetch_from(fix, &f, 0, STI_READ_COMMITTED);
    virtual_host_run(vh, 3 * SECOND_US);
    assert_string_equal(shape(fix), ".a");

    engine.done(engine.held, STI_OK, NULL);
    fetch_wait(&f);
    assert_int_equal(
        sti_batch_header_decode(f.rows[0].slices[0].data, STI_BATCH_HEADER_LEN, &header, NULL),
        STI_OK);
    assert_int_equal(header.record_count, 0);

    fetch_fini(&f);
    struct broker_partition *part = partition_of(fix, 0);
    assert_int_equal(broker_transaction_outcome(part, part->log, producer_id, 0, NULL, &outcome),
                     STI_OK);
    assert_int_equal(outcome, STI_OUTCOME_ABORT);

    broker_partition_unref(part);
}

/* The last batch stays, so the snapshot still matches the log. */
static const char *snapshot_before_compaction(struct fixture *fix, bool open)
{
    struct producer p = start(fix, "a", 0);

    assert_int_equal(fix_alter(fix, "t", -1, "cleanup.policy", "delete"), STI_OK);
    transact(fix, &p, "x", false);

    if (open) {
        SEND(&p, 0);
    }

    put(fix, "y");
    restart_with_snapshot(fix);
    assert_int_equal(fix_alter(fix, "t", -1, "cleanup.policy", "compact"), STI_OK);

    virtual_host_run(vh, TIMEOUT_MS * 1000 + PURGE_US);
    fix_restart(fix);
    virtual_host_run(vh, MOMENT_US);
    struct broker_partition *part = partition_of(fix, 0);
    assert_int_equal(part->transactions.index.aborted.count + part->transactions.index.open.count,
                     0);

    broker_partition_unref(part);
    return shape(fix);
}

static void test_an_old_snapshot_has_an_aborted_transaction(void **state)
{
    assert_string_equal(snapshot_before_compaction(*state, false), "..r");
}

static void test_an_old_snapshot_has_an_open_transaction(void **state)
{
    assert_string_equal(snapshot_before_compaction(*state, true), "...r.");
}

static void test_offsets_survive_compaction(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    struct broker_partition *part;

    for (int64_t offset = 1; offset <= 3; offset++) { /* committed, aborted and open */
        struct offsets o;
        offsets_init(&o, STI_GROUP_COMMIT, "g", NULL);
        offsets_add(&o, "t", 0, offset);
        o.call.transaction = &p.t;
        o.call.request = &p.request;
        assert_int_equal(offsets_run(fix, &o), STI_OK);
        assert_int_equal(offset == 3 ? STI_OK : end(fix, &p, offset == 1), STI_OK);
        virtual_host_run(vh, SECOND_US);
    }

    for (int round = 0; round < 2;
         round++) { /* while the last one is open, and after its timeout */
        fix_restart(fix);
        assert_int_equal(committed(fix, 0), 1);
        virtual_host_run(vh, TIMEOUT_MS * 1000 + PURGE_US);
    }

    virtual_host_run(vh, 300 * SECOND_US); /* internal topics have their own delete.retention.ms */
    assert_int_equal(
        broker_lookup(fix->self, CATALOG_OFFSETS_TOPIC, broker_any_topic_id, 0, &part, NULL),
        STI_OK);
    struct broker_partition_snapshot snapshot = broker_partition_snapshot(part);
    assert_int_equal(snapshot.compacted.end, snapshot.written_end);

    broker_partition_unref(part);
    fix_restart(fix);
    assert_int_equal(committed(fix, 0), 1);
}

/* Commit an offset in a transaction. @return the result of its end, `seconds` later */
static int end_after(struct fixture *fix, int64_t bytes_max, uint64_t seconds)
{
    struct producer p = start(fix, "a", 0);
    struct offsets o;

    p.timeout_ms = 600000;
    struct producer again = p;
    assert_int_equal(call(fix, &p, STI_TRANSACTION_INIT, 0), STI_OK);

    offsets_init(&o, STI_GROUP_COMMIT, "g", NULL);
    offsets_add(&o, "t", 0, 1);
    o.call.transaction = &p.t;
    o.call.request = &p.request;
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    assert_int_equal(o.rows[0].status, STI_OK);

    again.timeout_ms = 1; /* a repeated init must not make the transaction look younger */
    assert_int_equal(call(fix, &again, STI_TRANSACTION_INIT, 0), STI_OK);
    fix->conf.partitions.coordinator_log_bytes_max = bytes_max;
    virtual_host_run(vh, seconds * SECOND_US);
    return end(fix, &p, true);
}

static void test_an_old_transaction_does_not_block_the_compaction_of_offsets(void **state)
{
    assert_int_equal(end_after(*state, MIB, 35), STI_OK);
    assert_int_equal(end_after(*state, 1, 14), STI_OK);
    assert_int_equal(end_after(*state, 1, 35), STI_E_FENCED);
}

/* A client can make its own markers wait, with other transactions that fill its window. */
static void test_an_evicted_transaction_ends_without_its_marker(void **state)
{
    struct fixture *fix = *state;
    struct broker *broker = fix->self;
    struct broker_partition *part = partition_of(fix, 0);
    struct producer p = start(fix, "a", 0);

    p.key = "k";
    SEND(&p, 0);
    virtual_host_run(vh, TXN_ROUND_US - sti_now_us(broker->host) % TXN_ROUND_US);

    struct txn *txn = NULL;
    for (struct coordinator_shard **shard = broker->transactions->coordinator.shards; txn == NULL;
         shard++) {
        txn = *shard == NULL ? NULL : txn_find(txn_shard_of(*shard), "a");
    }

    struct txn_client *owner = txn->client;
    owner->round = sti_now_us(broker->host) / TXN_ROUND_US;
    owner->flying = TXN_WINDOW;
    assert_int_equal(end(fix, &p, false), STI_OK);

    virtual_host_run(vh, TXN_ROUND_US / 10);
    assert_string_equal(shape(fix), "t");
    broker_transactions_evict(part, INT64_MAX, 1);
    virtual_host_run(vh, TXN_ROUND_US / 10);
    assert_string_equal(shape(fix), "ta");

    broker_partition_unref(part);
}

enum { WRITERS = 3, KEYS = 8, STEPS = 400 };

/* What was written at each offset. */
struct model {
    struct {
        int key, writer; /* writers count from 1; 0 once the transaction has ended */
        bool committed;
    } at[3 * STEPS];
    int64_t end;
};

/* A reader gets only committed records, and the last one of each key. Each aborted transaction that
 * it is told still has its marker. */
static void model_check(struct fixture *fix, const struct model *m)
{
    int64_t seen[KEYS] = {0}, wanted[KEYS] = {0}, stable = ask(fix, false, STI_OFFSET_LATEST);
    for (int64_t offset = 0; offset < stable;) {
        struct fetch_call f;
        struct sti_batch_header h;
        size_t count;

        fetch_from(fix, &f, offset, STI_READ_COMMITTED);
        fetch_wait(&f);
        assert_int_equal(f.rows[0].status, STI_OK);

        const struct sti_aborted *aborted = sti_fetch_aborted(&f.rows[0], &count);
        assert_int_equal(
            sti_batch_header_decode(f.rows[0].slices[0].data, STI_BATCH_HEADER_LEN, &h, NULL),
            STI_OK);

        if (h.record_count > 0 && sti_batch_is_visible(&h, aborted, count)) {
            assert_true(m->at[offset].committed);
            seen[m->at[offset].key] = offset + 1;
        }

        if (count > 0) {
            assert_true((header_at(fix, aborted[0].last_offset).attributes & STI_BATCH_CONTROL) !=
                        0);
        }

        offset = sti_batch_last_offset(&h) + 1;
        fetch_fini(&f);
    }

    for (int64_t offset = 0; offset < stable; offset++) {
        wanted[m->at[offset].key] =
            m->at[offset].committed ? offset + 1 : wanted[m->at[offset].key];
    }
    assert_memory_equal(seen, wanted, sizeof seen);
}

static void model_end(struct fixture *fix, struct model *m, struct producer *p, int writer,
                      bool commit)
{
    int rc = end(fix, p, commit);
    if (rc != STI_OK) { /* after a restart, or without a transaction */
        assert_true(rc == STI_E_MUST_ABORT || rc == STI_E_NO_TRANSACTION);
        assert_int_equal(end(fix, p, false), STI_OK);
    }

    for (int64_t offset = 0; offset < m->end; offset++) {
        if (m->at[offset].writer == writer + 1) {
            m->at[offset].writer = 0;
            m->at[offset].committed = commit && rc == STI_OK;
        }
    }
}

static void test_random_transactions(void **state)
{
    static const char *const keys[KEYS] = {"0", "1", "2", "3", "4", "5", "6", "7"};
    struct fixture *fix = *state;
    struct model m = {.end = 0};
    struct producer writers[WRITERS] = {start(fix, "a", 0), start(fix, "b", 0), start(fix, "c", 0)};

    fix->conf.partitions.transactions_aborted_max = 2;
    for (int step = 1; step <= STEPS; step++) {
        int writer = (int)(virtual_host_random(vh) % WRITERS),
            key = (int)(virtual_host_random(vh) % KEYS);
        struct produce_call c;

        if (virtual_host_random(vh) % 2 == 0) {
            model_end(fix, &m, &writers[writer], writer, key % 2 == 0);
        } else {
            writers[writer].key = keys[key];
            send_begin(fix, &writers[writer], 0, &c);
            produce_fini(&c);
            assert_int_equal(c.rows[0].status, STI_OK);
            m.end = c.rows[0].base_offset + 1;
            m.at[m.end - 1].key = key;
            m.at[m.end - 1].writer = writer + 1;
        }

        virtual_host_run(vh, MOMENT_US);
        if (step % 10 == 0) {
            model_check(fix, &m);
        }
        if (step % 70 == 0) {
            restart_with_snapshot(fix);
        }
    }

    for (int writer = 0; writer < WRITERS; writer++) {
        model_end(fix, &m, &writers[writer], writer, true);
    }

    virtual_host_run(vh, PURGE_US);
    model_check(fix, &m);

    for (int64_t offset = 0; offset < m.end; offset++) {
        assert_int_equal(header_at(fix, offset).attributes & STI_BATCH_TRANSACTIONAL, 0);
    }
}

#define COMPACTED(name) cmocka_unit_test_setup_teardown(name, setup_compacted, teardown_compacted)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(test_deletion_stops_at_the_lso),
        TEST(test_transactions_end_on_a_full_disk),
        TEST(test_no_transaction_begins_in_the_rest_of_the_reserve),
        TEST(test_a_full_follower_reaches_the_marker),
        TEST(test_a_follower_forgets_a_transaction_whose_batches_are_deleted),
        TEST(test_deletion_needs_no_replicated_abort),
        TEST(test_deletion_needs_no_replicated_commit),
        TEST(test_nothing_expires_by_a_clock_that_has_jumped),
        TEST(test_small_steps_of_the_clock_stop_no_expiry),
        TEST(test_steps_of_the_clock_add_up_only_within_a_minute),
        TEST(test_small_steps_do_not_extend_the_pause_after_a_jump),
        TEST(test_a_search_by_timestamp),
        TEST(test_a_snapshot_through_a_restart),
        TEST(test_storage_without_blobs),
        TEST(test_a_corrupted_log_fails_and_can_be_deleted),
        COMPACTED(test_aborted_records_go_first_and_markers_later),
        COMPACTED(test_the_compaction_lag_counts_from_the_arrival),
        COMPACTED(test_a_horizon_moves_with_a_clock_that_is_set_forward),
        COMPACTED(test_an_evicted_transaction_ends_without_its_marker),
        COMPACTED(test_a_long_log_throttles_its_large_writers),
        COMPACTED(test_no_compaction_begins_during_a_load),
        COMPACTED(test_extra_checks_do_not_repeat_retention),
        COMPACTED(test_a_fetch_overlaps_a_compaction),
        COMPACTED(test_a_queue_finishes_what_compaction_has_removed),
        COMPACTED(test_an_old_snapshot_has_an_aborted_transaction),
        COMPACTED(test_an_old_snapshot_has_an_open_transaction),
        COMPACTED(test_offsets_survive_compaction),
        COMPACTED(test_an_old_transaction_does_not_block_the_compaction_of_offsets),
        COMPACTED(test_random_transactions),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
