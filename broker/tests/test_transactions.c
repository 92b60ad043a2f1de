/* test_transactions.c -- transactions on one node, on the virtual clock. "t" has two partitions. */
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/catalog.h"
#include "broker/partition/internal.h"
#include "broker/transactions/shard.h"
#include "cluster_fixture.h"
#include "transaction_fixture.h"

static void test_commit_and_abort(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);

    SEND(&p, 0);
    SEND(&p, 1);
    fix_produce(fix, "t", 0, 1);
    assert_string_equal(visible(fix, 0), "<0");
    assert_int_equal(call(fix, &p, STI_TRANSACTION_LIST, 0), STI_OK);
    assert_true(p.visits == 1 && p.state == STI_TRANSACTION_OPEN && p.rows == 2);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_PRODUCERS, 0), STI_OK);
    assert_int_equal(p.visits, 1);

    struct producer before = p;
    assert_int_equal(end(fix, &p, true), STI_OK);
    SEND(&p, 0); /* at once: it waits for the markers */
    SEND(&p, 1);
    assert_int_equal(send_one(fix, &before, 0), STI_E_FENCED);
    assert_int_equal(end(fix, &before, false), STI_E_NO_TRANSACTION);
    assert_int_equal(end(fix, &before, true), STI_OK); /* a repeated commit */
    assert_int_equal(before.t.epoch, p.t.epoch);
    assert_string_equal(visible(fix, 0), "0 1 <3");
    assert_int_equal(end(fix, &p, false), STI_OK);
    assert_int_equal(end(fix, &p, true), STI_E_NO_TRANSACTION);
    assert_string_equal(visible(fix, 0), "0 1 <5");
    assert_string_equal(visible(fix, 1), "0 <4");
}

static void test_a_commit_wakes_a_reader_and_batches_keep_their_order(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    struct produce_call c[4];
    struct fetch_call f;

    for (int i = 0; i < 4; i++) {
        send_begin(fix, &p, 0, &c[i]);
    }

    for (int i = 0; i < 4; i++) {
        produce_fini(&c[i]);
        assert_int_equal(c[i].rows[0].base_offset, i);
    }

    fetch_init(&f, 5000);
    fetch_add(&f, "t", 0, 0);
    f.call.isolation = STI_READ_COMMITTED;
    f.call.min_bytes = 200;
    fetch_send(fix, &f);
    virtual_host_run(vh, MOMENT_US);
    assert_int_equal(flag_get(&f.done), 0);
    assert_int_equal(end(fix, &p, true), STI_OK);

    virtual_host_run(vh, MOMENT_US);
    assert_int_equal(flag_get(&f.done), 1);
    assert_int_equal(f.rows[0].next_offset, 5);

    fetch_fini(&f);
}

static void test_fencing_timeout_and_operators(void **state)
{
    struct fixture *fix = *state;
    struct producer zombie = start(fix, "a", 0);

    SEND(&zombie, 0);
    struct producer p = start(fix, "a", 0), thief = p;
    assert_string_equal(visible(fix, 0), "<2");
    assert_int_equal(send_one(fix, &zombie, 0), STI_E_FENCED);
    assert_int_equal(end(fix, &zombie, true), STI_E_FENCED);
    assert_int_equal(call(fix, &zombie, STI_TRANSACTION_INIT, 0), STI_E_FENCED);

    SEND(&p, 0);
    thief.t.id = "b";
    assert_int_equal(send_one(fix, &thief, 0), STI_E_UNKNOWN_PRODUCER);

    virtual_host_run(vh, TIMEOUT_MS * 1000);
    assert_string_equal(visible(fix, 0), "<4");

    for (int operation = STI_TRANSACTION_ABORT; operation <= STI_TRANSACTION_ABORT_PRODUCER;
         operation++) {
        assert_int_equal(end(fix, &p, true), STI_E_FENCED);
        assert_int_equal(call(fix, &p, STI_TRANSACTION_INIT, 0), STI_OK);
        assert_int_equal(call(fix, &p, operation, 0), STI_E_NO_TRANSACTION);
        SEND(&p, 0);
        assert_int_equal(call(fix, &p, operation, 0), STI_OK);
    }

    assert_string_equal(visible(fix, 0), "<8");
}

static void test_a_refused_transaction_takes_no_offset(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);

    SEND(&p, 1);
    for (int i = 0; i < 2; i++) {
        assert_int_equal(fix_alter(fix, "t", -1, "append.mode", i == 0 ? "mirror" : "conditional"),
                         STI_OK);
        assert_int_equal(send_one(fix, &p, 0), STI_E_INVALID_ARGUMENT);
        assert_int_equal(end(fix, &p, false), STI_OK);
        virtual_host_run(vh, MOMENT_US);
        assert_string_equal(visible(fix, 0), "<0");
        assert_string_equal(visible(fix, 1), "<2"); /* an open transaction still gets its marker */
    }

    assert_int_equal(fix_alter(fix, "t", -1, "append.mode", "any"), STI_OK);
    SEND(&p, 0);
}

static void test_restart(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);

    SEND(&p, 0);
    assert_int_equal(end(fix, &p, false), STI_OK);
    SEND(&p, 0);
    fix_restart(fix);
    assert_string_equal(visible(fix, 0), "<2");

    SEND(&p, 0);
    SEND(&p, 1);
    struct producer before = p;
    assert_int_equal(end(fix, &p, true), STI_OK);

    fix_restart(fix);
    assert_int_equal(end(fix, &before, true), STI_OK);
    assert_memory_equal(visible(fix, 0), "2 3 <", 5); /* markers may be repeated */
    assert_memory_equal(visible(fix, 1), "0 <", 3);
}

static void test_old_protocol_and_a_delayed_commit(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", STI_TRANSACTION_EXPLICIT), delayed = p;

    assert_int_equal(send_one(fix, &p, 0), STI_E_NO_TRANSACTION);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_ADD, 0), STI_OK);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_ADD_GROUP, 0), STI_OK);

    SEND(&p, 0);
    p.request.connection = 2;
    assert_int_equal(end(fix, &p, true), STI_OK);
    assert_int_equal(p.t.epoch, delayed.t.epoch);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_ADD, 0), STI_OK);

    SEND(&p, 0);
    assert_int_equal(call_once(fix, &delayed, STI_TRANSACTION_END, true), STI_E_UNAVAILABLE);
    assert_int_equal(delayed.leader_hint, 1);
    assert_int_equal(end(fix, &p, false), STI_OK);
    assert_string_equal(visible(fix, 0), "0 <4");
    assert_int_equal(send_one(fix, &p, 0), STI_E_NO_TRANSACTION);
}

static void marked(struct broker_marker *marker, int status)
{
    marker->number = (uint64_t)-status;
}

static void test_a_marker_of_another_transaction(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    struct broker_marker marker = {.done = marked};

    SEND(&p, 0);
    struct broker_partition *part = partition_of(fix, 0);
    broker_marker_init(
        &marker, part,
        &(struct broker_decision){.producer_id = p.t.producer_id, .number = 12345, .commit = true});
    assert_int_equal(broker_log_append(part, &marker.batch, BROKER_APPEND_NEW, NULL), STI_OK);
    assert_string_equal(visible(fix, 0), "<0");
    assert_int_equal(marker.number, -STI_E_UNAVAILABLE);
}

static void test_the_next_batch_does_not_delay_a_marker(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);

    SEND(&p, 0);
    struct broker_partition *part = partition_of(fix, 0);
    broker_verification_clear(part);    /* like a new leader whose first question has failed */
    atomic_store(&part->min_insync, 2); /* the first marker fails, so the batch comes before it */
    assert_int_equal(end(fix, &p, true), STI_OK);

    atomic_store(&part->min_insync, 1);
    broker_partition_unref(part);
    SEND(&p, 0);
    assert_memory_equal(visible(fix, 0), "0 <", 3);
}

/* Markers wait until their id is stored, so a producer must not be able to keep changing it. */
static void test_an_abort_waits_for_the_markers_of_the_last_transaction(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);

    SEND(&p, 0);
    struct broker_partition *part = partition_of(fix, 0);
    atomic_store(&part->min_insync, 2); /* the markers fail */
    assert_int_equal(end(fix, &p, true), STI_OK);

    int32_t epoch = p.t.epoch;
    assert_int_equal(end(fix, &p, false), STI_E_CONCURRENT_TRANSACTIONS);
    atomic_store(&part->min_insync, 1);
    broker_partition_unref(part);
    assert_int_equal(end(fix, &p, false), STI_OK);
    assert_int_equal(p.t.epoch, epoch + 1);
}

static void test_an_ending_transaction_shows_the_partitions_that_it_waits_for(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);

    SEND(&p, 0);
    SEND(&p, 1);
    struct broker_partition *part = partition_of(fix, 0);
    atomic_store(&part->min_insync, 2); /* its marker fails */
    broker_partition_unref(part);
    assert_int_equal(end(fix, &p, true), STI_OK);

    virtual_host_run(vh, MOMENT_US);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_DESCRIBE, 0), STI_OK);
    assert_int_equal(p.state, STI_TRANSACTION_COMMITTING);
    assert_int_equal(p.rows, 1);
}

static void test_a_transaction_that_the_coordinator_has_lost(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);

    SEND(&p, 0);
    fix_stop(fix);
    fake_storage_cut(fix->fs, CATALOG_TRANSACTIONS_TOPIC,
                     (int32_t)(p.t.producer_id % PRODUCER_ID_COORDINATORS), 0);
    fix_start(fix);
    virtual_host_run(vh, TICK_US);
    assert_string_equal(visible(fix, 0), "<2");
}

/* The open batch could also be of a later transaction, whose records the coordinator has lost. */
static void test_a_loss_cancels_an_unfinished_commit_of_the_old_protocol(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", STI_TRANSACTION_EXPLICIT);

    assert_int_equal(call(fix, &p, STI_TRANSACTION_ADD, 0), STI_OK);
    SEND(&p, 0);
    struct broker_partition *part = partition_of(fix, 0);
    atomic_store(&part->min_insync, 2); /* the markers fail */
    assert_int_equal(end(fix, &p, true), STI_OK);

    fix->loss = true;
    (void)fix_role_begin(fix, CATALOG_TRANSACTIONS_TOPIC,
                         (int32_t)(p.t.producer_id % PRODUCER_ID_COORDINATORS), 1, 2);
    virtual_host_run(vh, TICK_US);
    atomic_store(&part->min_insync, 1);
    broker_partition_unref(part);
    virtual_host_run(vh, TICK_US);
    assert_string_equal(visible(fix, 0), "<2");
}

static void test_a_loss_at_a_single_coordinator_aborts_what_is_open(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    SEND(&p, 0);

    fix->loss = true;
    (void)fix_role_begin(fix, CATALOG_TRANSACTIONS_TOPIC,
                         (int32_t)(p.t.producer_id % PRODUCER_ID_COORDINATORS), 1, 1);
    virtual_host_run(vh, TICK_US);

    assert_int_not_equal(end(fix, &p, true), STI_OK);
    assert_string_equal(visible(fix, 0), "<2");
}

/* The partition of the coordinator keeps the epoch of that loss when it gets more replicas. */
static void test_an_old_loss_of_a_single_replica_cancels_no_commit(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", STI_TRANSACTION_EXPLICIT);
    int32_t index = (int32_t)(p.t.producer_id % PRODUCER_ID_COORDINATORS);

    fix->loss = true;
    (void)fix_role_begin(fix, CATALOG_TRANSACTIONS_TOPIC, index, 1, 1);
    fix->loss = false;
    virtual_host_run(vh, TICK_US);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_ADD, 0), STI_OK);

    SEND(&p, 0);
    struct broker_partition *part = partition_of(fix, 0);
    atomic_store(&part->min_insync, 2); /* the markers fail */
    assert_int_equal(end(fix, &p, true), STI_OK);

    (void)fix_role_begin(fix, CATALOG_TRANSACTIONS_TOPIC, index, 1, 2);
    virtual_host_run(vh, TICK_US);
    atomic_store(&part->min_insync, 1);
    broker_partition_unref(part);
    virtual_host_run(vh, TICK_US);
    assert_string_equal(visible(fix, 0), "0 <2");
}

/* The partition may have lost an abort marker. In the old protocol, the coordinator's open
 * transaction could then be the next one of the same epoch, whose commit would expose the batch. */
static void test_a_loss_at_a_partition_aborts_what_is_open(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", STI_TRANSACTION_EXPLICIT);

    assert_int_equal(call(fix, &p, STI_TRANSACTION_ADD, 0), STI_OK);
    SEND(&p, 0);

    (void)fix_role_begin(fix, "t", 0, 1, 2);
    virtual_host_run(vh, TICK_US);
    assert_string_equal(visible(fix, 0), "<0");

    fix->loss = true;
    (void)fix_role_begin(fix, "t", 0, 1, 2);
    virtual_host_run(vh, TICK_US);
    assert_string_equal(visible(fix, 0), "<2");
}

/* It may have been deposed, and the new coordinator may have ended the transaction. */
static void test_a_coordinator_that_cannot_replicate_confirms_nothing(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", STI_TRANSACTION_EXPLICIT);
    int32_t index = (int32_t)(p.t.producer_id % PRODUCER_ID_COORDINATORS);

    (void)fix_role_begin(fix, CATALOG_TRANSACTIONS_TOPIC, index, 1, 2);
    virtual_host_run(vh, TICK_US);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_ADD, 0), STI_OK);
    assert_int_equal(call_once(fix, &p, STI_TRANSACTION_ADD, 0), STI_OK);

    /* The repeated request changes no state, so only this rule makes it wait for a write. */
    FAKE_SET(fix->fr, hold, true);
    assert_int_equal(call_once(fix, &p, STI_TRANSACTION_ADD, 0), STI_E_UNAVAILABLE);

    FAKE_SET(fix->fr, hold, false);
    fake_replication_release(fix->fr);
}

static void test_the_lso_waits_for_the_watermark(void **state)
{
    (void)state;
    struct txnindex log = {.account = NULL};
    const struct txnindex_limits limits = {.spans_max = 4, .high_watermark = 1};
    struct sti_batch_header header = {.producer_id = 7, .attributes = STI_BATCH_TRANSACTIONAL};

    for (int64_t offset = 0; offset < 2; offset++) {
        assert_true(txnindex_reserve(&log, &limits));
        txnindex_note(&log, &limits, &header, offset);
        header.attributes |= STI_BATCH_CONTROL;
    }

    size_t len = 1, used;
    uint8_t *data = txnindex_save(&log, calloc(1, 1), &len);
    txnindex_clear(&log);
    assert_int_equal(txnindex_load(&log, &limits, data, len, &used), STI_OK);
    assert_true(used == len - 1 && log.aborted.count == 1);
    assert_true(txnindex_stable(&log, 1) == 0 && txnindex_is_pending(&log, 7, 0, 1));
    assert_true(txnindex_stable(&log, 2) == 2 && !txnindex_is_pending(&log, 7, 0, 2));

    txnindex_clear(&log);
    free(data);
}

static void test_a_single_replica_is_synced(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);

    SEND(&p, 0);
    FAKE_SET(fix->fs, auto_sync, false);
    SEND(&p, 0);
    struct broker_partition *part = partition_of(fix, 0);
    assert_int_equal(atomic_load(&part->offsets.synced_end), 2);
    broker_partition_unref(part);
}

static void test_limits_and_the_last_epoch(void **state)
{
    struct fixture *fix = *state;

    fix->conf.partitions.transactions_aborted_max = fix->conf.partitions.transactions_open_max = 2;
    fix->conf.transactions.first_epoch = TXN_EPOCH_LAST - 2;
    assert_int_equal(fix_create(fix, "t", 2, "producers.per.partition.max", "1"), STI_OK);

    struct producer p = start(fix, "a", 0), q = start(fix, "b", 0), r = start(fix, "c", 0);
    int64_t first_id = p.t.producer_id;
    SEND(&q, 0);

    for (int i = 0; i < 7; i++) {
        SEND(&p, 0);
        assert_int_equal(send_one(fix, &r, 0), STI_E_THROTTLED);
        assert_int_equal(end(fix, &p, i % 3 == 1), STI_OK);
    }

    assert_true(p.t.producer_id != first_id);
    assert_string_equal(visible(fix, 0), "<0");
    SEND(&q, 0); /* it was not evicted */
    assert_int_equal(end(fix, &q, true), STI_OK);
    assert_string_equal(visible(fix, 0), "0 3 9 15 <17");
}

static void test_a_failed_write_and_a_deleted_topic(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);

    SEND(&p, 0);
    FAKE_SET(fix->fs, append_status, STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(call_once(fix, &p, STI_TRANSACTION_END, true), STI_E_UNAVAILABLE);

    FAKE_SET(fix->fs, append_status, STI_OK);
    virtual_host_run(vh, TICK_US);
    assert_string_equal(visible(fix, 0), "<0");
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_int_equal(end(fix, &p, true), STI_OK);

    virtual_host_run(vh, MOMENT_US);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_DESCRIBE, 0), STI_OK);
    assert_int_equal(p.state, STI_TRANSACTION_IDLE);

    fix->conf.transactions.expiration_ms = 1000;
    virtual_host_run(vh, 3 * TICK_US);
    fix_restart(fix);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_DESCRIBE, 0), STI_E_NOT_FOUND);
}

/* Delete "t", let its ID leave the list of deleted topics, and give that ID to a new "t". A node of
 * an earlier version can propose that. */
static void use_the_id_again(struct fixture *fix)
{
    uint8_t id[16];
    uint64_t index;
    size_t len = 0;
    struct sti_err err;
    const struct catalog_image *image = catalog_get(((struct broker *)fix->self)->catalog);

    memcpy(id, catalog_find(image, "t")->id, sizeof id);
    catalog_unref(image);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);

    for (int i = 0; i < CATALOG_DELETED_MAX; i++) {
        assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
        assert_int_equal(fix_delete(fix, "t"), STI_OK);
    }

    const struct catalog_create again = {
        .name = "t", .id = id, .partitions = 1, .replication = 1, .replicas = &fix->node.node_id};
    uint8_t *command = catalog_encode_create(&again, &len);
    assert_int_equal(fake_metadata_commit(fix->fm, command, len, &index, &err), STI_OK);

    free(command);
    virtual_host_run(vh, MOMENT_US);
}

/* The new topic has fewer partitions. It gets no marker, because its owner could make that fail. */
static void test_a_topic_id_is_used_again(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);

    SEND(&p, 0);
    SEND(&p, 1);
    use_the_id_again(fix);
    assert_int_equal(end(fix, &p, true), STI_OK);

    virtual_host_run(vh, MOMENT_US);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_DESCRIBE, 0), STI_OK);
    assert_int_equal(p.state, STI_TRANSACTION_IDLE);
    assert_string_equal(visible(fix, 0), "<0");
}

static void test_a_transaction_writes_to_both_topics_of_an_id(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);

    SEND(&p, 0);
    use_the_id_again(fix);
    p.sequences[0] = 0;
    SEND(&p, 0);
    assert_int_equal(end(fix, &p, true), STI_OK);
    assert_string_equal(visible(fix, 0), "0 <2");
}

static void test_a_volatile_replica_restarts(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);

    fix->fs->vtable.iface.caps &= ~(uint64_t)STI_STORAGE_DURABLE;
    SEND(&p, 0);
    fix_restart(fix);
    assert_int_equal(end(fix, &p, true), STI_E_MUST_ABORT);
    assert_int_equal(end(fix, &p, false), STI_OK);
    assert_in_range(strtol(strchr(visible(fix, 0), '<') + 1, NULL, 10), 2, 3);
    assert_int_equal(visible(fix, 0)[0], '<');
}

/* librdkafka numbers its next batch like one that it has abandoned in an abort. */
static void test_a_sequence_of_an_ended_transaction_is_no_retry(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", STI_TRANSACTION_EXPLICIT);

    assert_int_equal(call(fix, &p, STI_TRANSACTION_ADD, 0), STI_OK);
    for (int i = 0; i <= PRODUCERS_BATCHES; i++) {
        SEND(&p, 0);
    }

    struct producer again = p;
    assert_int_equal(end(fix, &p, false), STI_OK);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_ADD, 0), STI_OK);

    for (int sent = 0; sent < 2; sent++) { /* before the first batch, and after it */
        again.sequences[0] = PRODUCERS_BATCHES;
        assert_int_equal(send_one(fix, &again, 0), STI_E_MUST_ABORT);
        again.sequences[0] = 0; /* no remembered batch matches */
        assert_int_equal(send_one(fix, &again, 0), STI_E_MUST_ABORT);
        SEND(&p, 0);
    }

    again.sequences[0] = PRODUCERS_BATCHES + 1;
    assert_int_equal(send_one(fix, &again, 0), STI_E_IDEMPOTENT_REPLAY);
    again.sequences[0] = p.sequences[0] + 1;
    assert_int_equal(send_one(fix, &again, 0), STI_E_OUT_OF_ORDER_SEQUENCE);
}

/* Open a transaction, and restart the node after 2 s with its clock moved.
 * @return the whole seconds from there until the abort */
static int seconds_left(struct fixture *fix, int64_t jump_s)
{
    enum { SECOND_US = 1000000 };
    struct producer p = start(fix, "a", 0);
    int seconds = -1;
    SEND(&p, 0);
    virtual_host_run(vh, 2 * SECOND_US);
    fix_stop(fix);
    virtual_node_clock_jump(vnode, jump_s * SECOND_US);
    fix_start(fix);
    virtual_host_run(vh, SECOND_US / 2);

    do {
        assert_int_equal(call(fix, &p, STI_TRANSACTION_DESCRIBE, 0), STI_OK);
        virtual_host_run(vh, SECOND_US);
    } while (++seconds < 20 && p.state == STI_TRANSACTION_OPEN);
    return seconds;
}

static void test_a_timeout_continues_after_a_load(void **state)
{
    assert_int_equal(seconds_left(*state, 0), TIMEOUT_MS / 1000 - 2);
    assert_int_equal(seconds_left(*state, 600), 5);
    assert_int_equal(seconds_left(*state, 86400), TIMEOUT_MS / 1000 - 2); /* it may be wrong */
    assert_int_equal(seconds_left(*state, -2 * 86400), TIMEOUT_MS / 1000);
}

static void apply_command(struct fixture *fix, uint8_t *command, const size_t *len)
{
    uint64_t index;
    struct sti_err err;
    assert_int_equal(fake_metadata_commit(fix->fm, command, *len, &index, &err), STI_OK);
    free(command);
    virtual_host_run(vh, MOMENT_US);
}

static void test_a_loss_counts_after_a_reassignment_to_one_replica(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", STI_TRANSACTION_EXPLICIT);
    uint8_t id[16];
    size_t len = 0;

    cl_join(fix, SELF);
    cl_join(fix, SECOND);
    cl_move(fix, cl_self_second, 2);
    cl_in_sync(fix, cl_self_second, 2);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_ADD, 0), STI_OK);

    cl_elect(fix, SECOND);
    cl_in_sync(fix, cl_second, 1);
    cl_fence(fix, SECOND);
    const struct catalog_elect unclean = {
        .id = id, .partition_epoch = cl_agreed(fix, id).epoch, .leader = SELF, .accept_loss = true};
    apply_command(fix, catalog_encode_elect(&unclean, 1, 0, &len), &len);
    cl_move(fix, cl_self, 1);
    assert_int_equal(cl_agreed(fix, id).replica_count, 1);

    fix_restart(fix);
    assert_int_equal(end(fix, &p, true), STI_E_MUST_ABORT);
}

/* Continue as a cluster of one node, with flush.policy=onroll for "t". */
static struct producer start_in_cluster(struct fixture *fix, uint32_t flags)
{
    fix_stop(fix);
    virtual_node_provide(vnode, "peer", &fix->fp->vtable.iface, fix->fp);
    cl_start_alone(fix);
    assert_int_equal(fix_create(fix, "t", 2, "flush.policy", "onroll"), STI_OK);
    virtual_host_run(vh, TICK_US);
    return start(fix, "a", flags);
}

static void set_policy(struct fixture *fix, const char *topic, const char *policy)
{
    const struct catalog_image *image = catalog_get(((struct broker *)fix->self)->catalog);
    const struct catalog_setting setting = {.key = "flush.policy", .value = policy};
    const struct catalog_alter alter = {
        .id = catalog_find(image, topic)->id, .settings = &setting, .setting_count = 1};
    size_t len = 0;

    /* A client could change an internal topic only through the cluster's defaults. */
    apply_command(fix, catalog_encode_alter(&alter, &len), &len);
    catalog_unref(image);
}

/* The sync that ends the mark `unsynced` fails in these tests, until they set `storage_sync`. */
static int (*storage_sync)(struct sti_storage_partition *store, struct sti_storage_sync *op);

static int sync_or_fail(struct sti_storage_partition *store, struct sti_storage_sync *op)
{
    return storage_sync != NULL ? storage_sync(store, op) : STI_E_DISK_FULL;
}

/* Until the replicas have reported a sync, a power failure would count as a loss. */
static void assert_commit_waits_for(struct fixture *fix, const char *topic)
{
    fix->conf.partitions.reopen_min_ms = 100;
    struct producer p = start_in_cluster(fix, 0);
    struct producer aborted = start(fix, "b", 0);
    const struct sti_storage plain = fix->fs->vtable;

    SEND(&p, 0);
    SEND(&aborted, 1);
    set_policy(fix, topic, "onroll");
    storage_sync = NULL;
    fix->fs->vtable.sync = sync_or_fail;
    set_policy(fix, topic, "commit");

    assert_int_equal(end(fix, &p, true), STI_E_CONCURRENT_TRANSACTIONS);
    assert_non_null(strstr(p.err.msg, topic));
    assert_int_equal(call(fix, &p, STI_TRANSACTION_DESCRIBE, 0), STI_OK);
    assert_int_equal(p.state, STI_TRANSACTION_OPEN);
    assert_int_equal(end(fix, &aborted, false), STI_OK);

    storage_sync = plain.sync;
    virtual_host_run(vh, TICK_US);
    assert_int_equal(end(fix, &p, true), STI_OK);
}

static void test_a_commit_waits_for_a_topic_that_begins_to_sync(void **state)
{
    assert_commit_waits_for(*state, "t");
}

static void test_a_commit_waits_for_a_coordinator_that_begins_to_sync(void **state)
{
    assert_commit_waits_for(*state, CATALOG_TRANSACTIONS_TOPIC);
}

static void test_a_mark_that_cannot_end_stops_no_commit(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start_in_cluster(fix, 0);
    const struct sti_storage plain = fix->fs->vtable;
    uint8_t id[16];

    SEND(&p, 0);
    storage_sync = NULL;
    fix->fs->vtable.sync = sync_or_fail;
    set_policy(fix, "t", "commit");
    set_policy(fix, "t", "onroll");
    storage_sync = plain.sync;

    assert_int_equal(cl_agreed(fix, id).unsynced, 1);
    assert_int_equal(end(fix, &p, true), STI_OK);
}

/* The replica that is away keeps its mark, and may join the ISR before the marker is written. */
static void test_a_commit_is_acknowledged_after_its_markers_while_a_replica_is_marked(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start_in_cluster(fix, 0);
    uint8_t id[16];

    cl_join(fix, SECOND);
    cl_move(fix, cl_self_second, 2);
    set_policy(fix, "t", "commit");
    assert_int_equal(cl_agreed(fix, id).unsynced, 2);

    SEND(&p, 0);
    struct broker_partition *part = partition_of(fix, 0);
    atomic_store(&part->min_insync, 2); /* the marker fails */
    assert_int_equal(end(fix, &p, true), STI_E_CONCURRENT_TRANSACTIONS);
    assert_true((p.err.traits & STI_TRAIT_INDEFINITE) != 0);
    assert_int_equal(end(fix, &p, true), STI_E_CONCURRENT_TRANSACTIONS);

    atomic_store(&part->min_insync, 1);
    broker_partition_unref(part);
    assert_int_equal(end(fix, &p, true), STI_OK);
}

static void test_old_ids_stay_and_keep_room_for_their_transactions(void **state)
{
    struct fixture *fix = *state;

    fix->conf.transactions.bytes_max = fix_total_for(fix, 4000);
    fix->conf.limits.retained_bytes_max = fix->conf.transactions.bytes_max;
    fix_restart(fix);
    struct producer first = start(fix, "first", 0), more;

    char id[] = "A";
    do {
        more = (struct producer){.t = {.id = id, .producer_id = -1}, .request = first.request};
        id[0]++;
    } while (call(fix, &more, STI_TRANSACTION_INIT, 0) == STI_OK);

    assert_int_equal(more.err.code, STI_E_RESOURCE_EXHAUSTED);
    SEND(&first, 0);
}

static void snapshots_wait_for_their_turn(void **state)
{
    struct fixture *fix = *state;
    struct broker *broker = fix->self;
    struct fair_queue *syncs = &broker->fair_queues.syncs;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    struct broker_partition *part = partition_of(fix, 0);
    syncs->client_keys[syncs->running++] = 0; /* takes the only slot */
    syncs->max = 1;
    (void)fix_produce(fix, "t", 0, 1);
    part->producers.behind = UINT32_MAX;
    (void)fix_produce(fix, "t", 0, 1);
    virtual_host_run(vh, MOMENT_US);
    assert_true(atomic_load(&broker->partitions->snapshot_bytes) > 0);

    fair_queue_leave(syncs, 0);
    virtual_host_run(vh, MOMENT_US);
    assert_false(atomic_load(&part->producers.saving));
    assert_int_equal(atomic_load(&broker->partitions->snapshot_bytes), 0);

    broker_partition_unref(part);
}

static int refuse_sync(struct sti_storage_partition *part, struct sti_storage_sync *op)
{
    (void)part;
    (void)op;
    return STI_E_RESOURCE_EXHAUSTED;
}

/* Without a second replica, only the sync protects the batch. */
static void test_a_failed_sync_fails_the_batch_at_once(void **state)
{
    struct fixture *fix = *state;
    const struct sti_storage working = fix->fs->vtable;
    struct producer p = start(fix, "a", 0);
    struct produce_call c;

    SEND(&p, 0);
    virtual_host_run(vh, MOMENT_US);

    FAKE_SET(fix->fs, auto_sync, false);
    fix->fs->vtable.sync = refuse_sync;
    send_begin(fix, &p, 0, &c);
    produce_fini(&c);
    fix->fs->vtable.sync = working.sync;
    assert_int_equal(c.rows[0].status, STI_E_TIMED_OUT);
    assert_non_null(strstr(c.rows[0].err.msg, "could not be synced"));

    SEND(&p, 0);
}

/* A coordinator that served what it has read so far would forget the open transaction. */
static void test_a_failed_load_is_retried(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);

    SEND(&p, 0);
    fix_stop(fix);
    FAKE_SET(fix->fs, read_status, STI_E_IO);
    fix_start(fix);
    virtual_host_run(vh, TICK_US);
    assert_int_equal(call_once(fix, &p, STI_TRANSACTION_END, true), STI_E_UNAVAILABLE);

    FAKE_SET(fix->fs, read_status, STI_OK);
    assert_int_equal(end(fix, &p, true), STI_OK);
    virtual_host_run(vh, MOMENT_US);
    assert_memory_equal(visible(fix, 0), "0 <", 3); /* markers may be repeated */
}

static void test_a_verification_counts_for_one_producer_epoch(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    SEND(&p, 0);

    struct producer ahead = p;
    ahead.t.epoch++;
    ahead.sequences[0] = 0;
    assert_int_equal(send_one(fix, &ahead, 0), STI_E_FENCED);

    /* Only the request names the other epoch. */
    struct produce_call c;
    produce_init(&c, STI_ACKS_QUORUM);
    produce_add(&c, "t", 0, 1, 10, 1000);
    uint8_t *rest = c.bytes[0] + STI_BATCH_PATCH_LEN;
    sti_batch_number(rest, c.slices[0].len, p.t.producer_id, p.t.epoch, 1);
    sti_batch_set_transactional(rest, c.slices[0].len, true);
    c.call.transaction = &ahead.t;
    c.call.request = &ahead.request;

    produce_send(fix, &c);
    produce_fini(&c);
    assert_int_equal(c.rows[0].status, STI_E_INVALID_ARGUMENT);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(snapshots_wait_for_their_turn),
        TEST(test_commit_and_abort),
        TEST(test_a_refused_transaction_takes_no_offset),
        TEST(test_a_commit_wakes_a_reader_and_batches_keep_their_order),
        TEST(test_fencing_timeout_and_operators),
        TEST(test_restart),
        TEST(test_old_protocol_and_a_delayed_commit),
        TEST(test_a_marker_of_another_transaction),
        TEST(test_the_next_batch_does_not_delay_a_marker),
        TEST(test_an_abort_waits_for_the_markers_of_the_last_transaction),
        TEST(test_an_ending_transaction_shows_the_partitions_that_it_waits_for),
        TEST(test_a_transaction_that_the_coordinator_has_lost),
        TEST(test_a_loss_cancels_an_unfinished_commit_of_the_old_protocol),
        TEST(test_a_loss_at_a_single_coordinator_aborts_what_is_open),
        TEST(test_a_loss_at_a_partition_aborts_what_is_open),
        TEST(test_a_coordinator_that_cannot_replicate_confirms_nothing),
        TEST(test_an_old_loss_of_a_single_replica_cancels_no_commit),
        TEST(test_the_lso_waits_for_the_watermark),
        TEST(test_a_single_replica_is_synced),
        TEST(test_limits_and_the_last_epoch),
        TEST(test_a_failed_write_and_a_deleted_topic),
        TEST(test_a_topic_id_is_used_again),
        TEST(test_a_transaction_writes_to_both_topics_of_an_id),
        TEST(test_a_volatile_replica_restarts),
        TEST(test_a_sequence_of_an_ended_transaction_is_no_retry),
        TEST(test_a_timeout_continues_after_a_load),
        TEST(test_a_loss_counts_after_a_reassignment_to_one_replica),
        TEST(test_a_commit_waits_for_a_topic_that_begins_to_sync),
        TEST(test_a_commit_waits_for_a_coordinator_that_begins_to_sync),
        TEST(test_a_mark_that_cannot_end_stops_no_commit),
        TEST(test_a_commit_is_acknowledged_after_its_markers_while_a_replica_is_marked),
        TEST(test_old_ids_stay_and_keep_room_for_their_transactions),
        TEST(test_a_failed_sync_fails_the_batch_at_once),
        TEST(test_a_failed_load_is_retried),
        TEST(test_a_verification_counts_for_one_producer_epoch),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
