/* test_pauses.c -- when an owner with a heavy load is paused, and what then waits. Each
 * topic is its own owner here. */
#include <string.h>

#include "broker/journal/journal.h"
#include "broker/partition/stall.h"
#include "pauses_fixture.h"

static void pauses_last_while_they_help(void **state)
{
    struct fixture *fix = *state;
    struct produce_call backlog;
    pause_begin(fix, &backlog);
    assert_in_range(paused_percent(fix, SUFFERS, 8), 46, 52);
    (void)paused_percent(fix, STEADY, 36);
    assert_in_range(paused_percent(fix, STEADY, 32), 1, 2);
    (void)paused_percent(fix, SUFFERS, 40);
    assert_in_range(paused_percent(fix, SUFFERS, 8), 46, 52);
    backlog_end(fix, &backlog, "wide");
    virtual_host_run(vh, 3 * BRK_PERIOD_US);
    assert_int_equal(atomic_load(&part_of(fix, "wide", 0)->load->busy), 0);
    assert_false(atomic_load(&pauses_of(fix)->ticking));
}

/* A flood could otherwise rest in the rare pauses, which it can predict. */
static void rare_pauses_return_when_the_light_writer_becomes_slow(void **state)
{
    struct fixture *fix = *state;
    struct produce_call backlog;
    pause_begin(fix, &backlog);
    (void)paused_percent(fix, STEADY, 68);
    for (int i = 0; !step(fix, STEADY); i++) {
        assert_true(i < 33 * STEPS);
    }
    (void)paused_percent(fix, STEADY, 2);
    (void)paused_percent(fix, SUFFERS, 8);
    assert_in_range(paused_percent(fix, SUFFERS, 8), 46, 52);
    backlog_end(fix, &backlog, "wide");
}

static void a_slow_writer_can_show_a_gain(void **state)
{
    struct fixture *fix = *state;
    struct produce_call backlog;
    pause_begin(fix, &backlog);
    (void)paused_percent(fix, STARVES, 16);
    assert_in_range(paused_percent(fix, STARVES, 8), 46, 52);
    backlog_end(fix, &backlog, "wide");
}

static void the_pause_of_thousands_of_partitions_begins_earlier(void **state)
{
    struct fixture *fix = *state;
    struct produce_call backlog;
    pause_begin(fix, &backlog);
    struct brk_load *load = part_of(fix, "wide", 0)->load;
    atomic_fetch_add(&load->busy, 3000);
    (void)paused_percent(fix, SUFFERS, 2);
    assert_in_range(paused_percent(fix, SUFFERS, 8), 61, 67);
    atomic_fetch_sub(&load->busy, 3000);
    backlog_end(fix, &backlog, "wide");
}

/* The writer shows no gain, and always has partitions that wait. */
static void a_slow_writer_needs_no_gain_on_an_overloaded_node(void **state)
{
    struct fixture *fix = *state;
    struct produce_call backlog;
    pause_begin(fix, &backlog);
    struct brk_load *wide = part_of(fix, "wide", 0)->load, *light = part_of(fix, "light", 0)->load;
    atomic_fetch_add(&wide->busy, 300);
    atomic_fetch_add(&light->busy, 1);
    (void)paused_percent(fix, SPORADIC, 36);
    assert_in_range(paused_percent(fix, SPORADIC, 32), 0, 2); /* as with distant followers */
    atomic_fetch_add(&wide->appending, 300);
    (void)paused_percent(fix, SPORADIC, 4);
    assert_in_range(paused_percent(fix, SPORADIC, 8), 46, 67);
    atomic_fetch_sub(&light->busy, 1);
    (void)paused_percent(fix, STEADY, 36);
    assert_in_range(paused_percent(fix, STEADY, 32), 0, 2);
    atomic_fetch_sub(&wide->appending, 300);
    atomic_fetch_sub(&wide->busy, 300);
    backlog_end(fix, &backlog, "wide");
    assert_int_equal(atomic_load(&wide->appending), 0);
}

static void check_few_pauses(struct fixture *fix, enum writer writer)
{
    struct produce_call backlog;
    pause_begin(fix, &backlog);
    (void)paused_percent(fix, writer, 36);
    assert_in_range(paused_percent(fix, writer, 32), 0, 2);
    backlog_end(fix, &backlog, "wide");
}

static void a_sporadic_writer_causes_few_pauses(void **state)
{
    check_few_pauses(*state, SPORADIC);
}

static void bursts_are_no_gain(void **state)
{
    check_few_pauses(*state, BURSTS);
}

static void a_node_without_authentication_does_not_pause(void **state)
{
    struct fixture *fix = *state;
    struct produce_call backlog;
    assert_int_equal(fix_create(fix, "light", 1, NULL, NULL), STI_OK);
    backlog_begin(fix, &backlog, "wide");
    assert_int_equal(paused_percent(fix, SUFFERS, 4), 0);
    backlog_end(fix, &backlog, "wide");
}

static void lone_and_equal_owners_are_not_paused(void **state)
{
    struct fixture *fix = *state;
    struct produce_call first, second;
    backlog_begin(fix, &first, "wide");
    assert_false(atomic_load(&pauses_of(fix)->ticking));
    backlog_begin(fix, &second, "equal");
    for (int i = 0; i < 4 * STEPS; i++) {
        struct produce_call call;
        produce_init(&call, STI_ACKS_NONE);
        produce_add(&call, i % 2 == 0 ? "wide" : "equal", 0, 1, 10, 1000);
        produce_send(fix, &call);
        produce_wait(&call);
        produce_fini(&call);
        virtual_host_run(vh, STEP_US);
        assert_false(pauses_of(fix)->pausing);
    }
    assert_true(atomic_load(&pauses_of(fix)->ticking));
    backlog_end(fix, &first, "wide");
    backlog_end(fix, &second, "equal");
}

/* Send a batch in a pause, and check that it waits until `finish` has run. */
static void check_append_waits(struct fixture *fix, void (*finish)(struct broker *broker))
{
    struct produce_call backlog, late;
    pause_begin(fix, &backlog);
    produce_init(&late, STI_ACKS_NONE);
    produce_add(&late, "wide", WIDE, 1, 10, 1000);
    produce_send(fix, &late);
    virtual_host_run(vh, STEP_US);
    assert_int_equal(flag_get(&late.done), 0);
    for (int i = 0; i < 4 * BRK_STALL_CHECKS_PER_SESSION; i++) {
        (void)brk_stall_check(fix->self, false);
    }
    assert_int_equal(part_of(fix, "wide", WIDE)->stall.append, 0);
    finish(fix->self);
    virtual_host_run(vh, STEP_US);
    assert_int_equal(flag_get(&late.done), 1);
    assert_int_equal(late.rows[0].status, STI_OK);
    produce_fini(&late);
    backlog_end(fix, &backlog, "wide");
}

static void wait_for_the_end(struct broker *broker)
{
    (void)broker;
    virtual_host_run(vh, PAUSE_US);
}

static void a_produce_announces_the_next_pause(void **state)
{
    struct fixture *fix = *state;
    struct produce_call call;
    assert_int_equal(fix_create(fix, "wide", 1, NULL, NULL), STI_OK);
    struct brk_partition *part = part_of(fix, "wide", 0);
    for (int paused = 0; paused < 2; paused++) {
        atomic_store(&part->load->paused, paused);
        while (paused && brk_pause_ahead_us(part) < 10 * STEP_US) {
            virtual_host_run(vh, STEP_US);
        }
        produce_init(&call, STI_ACKS_LEADER);
        produce_add(&call, "wide", 0, 1, 10, 1000);
        produce_send(fix, &call);
        produce_wait(&call);
        assert_int_equal(call.call.pause_at_us != 0, paused);
        produce_fini(&call);
    }
    virtual_host_run(vh, call.call.pause_at_us - sti_now_us(&fix->host) - 1);
    assert_int_equal(brk_pause_left_us(part), 0);
    virtual_host_run(vh, 1);
    assert_true(brk_pause_left_us(part) > 0);
    assert_int_equal(brk_pause_ahead_us(part), 0);
}

static void an_append_waits_for_the_end_of_the_pause(void **state)
{
    check_append_waits(*state, wait_for_the_end);
}

static void a_stop_ends_the_pause(void **state)
{
    check_append_waits(*state, brk_pauses_stop);
}

/* The state stays OPENING while a reopen waits for its new leader epoch. */
static void reopen_slowly(struct broker *broker)
{
    static const uint8_t no_id[16];
    struct brk_partition *part;
    assert_int_equal(brk_lookup(broker, "wide", no_id, WIDE, &part, NULL), STI_OK);
    pthread_mutex_lock(&part->mu);
    brk_partition_set_state(part, BRK_PART_OPENING, NULL);
    pthread_mutex_unlock(&part->mu);
    virtual_host_run(vh, PAUSE_US);
    assert_int_equal(atomic_load(&part->offsets.written_end), 0);
    pthread_mutex_lock(&part->mu);
    brk_partition_set_state(part, BRK_PART_ONLINE, NULL);
    brk_append_post(part);
    pthread_mutex_unlock(&part->mu);
    brk_partition_unref(part);
}

static void a_paused_append_waits_for_a_reopen(void **state)
{
    check_append_waits(*state, reopen_slowly);
}

/* A failed reopen ends the queued batches. But a new leader epoch then returns those to the queue
 * that were parked for their coordinator. */
static void a_paused_append_does_not_use_a_log_that_failed_to_reopen(void **state)
{
    struct fixture *fix = *state;
    struct produce_call backlog, late;
    struct brk_parked parked = {.queue = {NULL, NULL}};
    pause_begin(fix, &backlog);
    struct brk_partition *part = part_of(fix, "wide", WIDE);
    produce_init(&late, STI_ACKS_NONE);
    produce_add(&late, "wide", WIDE, 1, 10, 1000);
    produce_send(fix, &late);
    pthread_mutex_lock(&part->mu);
    parked.queue = part->append.queue;
    part->append.queue = (struct brk_batch_queue){NULL, NULL};
    list_push_back(&part->transactions.parked, &parked.node);
    brk_partition_set_state(part, BRK_PART_OFFLINE, &(struct sti_err){.code = STI_E_TIMED_OUT});
    pthread_mutex_unlock(&part->mu);
    FAKE_SET(fix->fs, open_status, STI_E_IO);
    (void)brk_reopen_run(fix->self);
    virtual_host_run(vh, STEP_US);
    assert_true(part->store == NULL && part->append.paused);
    brk_joins_clear(part);
    virtual_host_run(vh, PAUSE_US);
    assert_false(part->append.paused);
    assert_int_equal(flag_get(&late.done), 0);
    FAKE_SET(fix->fs, open_status, STI_OK);
    part->health.retry_us = 0;
    (void)brk_reopen_run(fix->self);
    produce_wait(&late);
    assert_int_equal(late.rows[0].status, STI_OK);
    produce_fini(&late);
    backlog_end(fix, &backlog, "wide");
}

static void a_topic_can_be_deleted_in_its_pause(void **state)
{
    struct fixture *fix = *state;
    struct produce_call backlog, late;
    pause_begin(fix, &backlog);
    struct brk_load *load = part_of(fix, "wide", 0)->load;
    produce_init(&late, STI_ACKS_LEADER);
    produce_add(&late, "wide", WIDE, 1, 10, 1000);
    produce_send(fix, &late);
    brk_retention_post(part_of(fix, "wide", WIDE));
    virtual_host_run(vh, STEP_US);
    assert_int_equal(fix_delete(fix, "wide"), STI_OK);
    virtual_host_run(vh, BRK_PERIOD_US);
    assert_int_equal(late.rows[0].status, STI_E_UNKNOWN_TOPIC);
    assert_int_equal(atomic_load(&load->busy), 0);
    produce_fini(&late);
    produce_fini(&backlog);
}

static void check_change_waits(struct fixture *fix, fix_topic_fn *fn, int32_t partitions)
{
    struct produce_call backlog;
    struct topic_call change;
    pause_begin(fix, &backlog);
    struct brk_load *load = part_of(fix, "wide", 0)->load;
    topic_call_init(&change, "wide", partitions);
    topic_call_send(fix, fn, &change);
    virtual_host_run(vh, PAUSE_US / 2);
    assert_int_equal(flag_get(&change.done), 0);
    assert_true(atomic_load(&load->busy) > WIDE);
    flag_wait(&change.done, 1);
    assert_int_equal(change.call.status, STI_OK);
    assert_int_equal(atomic_load(&load->busy), partitions > 0 ? WIDE : 0);
    if (partitions > 0) {
        backlog_end(fix, &backlog, "wide");
    } else {
        produce_fini(&backlog);
    }
}

static void new_partitions_wait(void **state)
{
    struct fixture *fix = *state;
    check_change_waits(fix, fix->vt->alter_topic, WIDE + 2);
}

static void the_removal_of_partitions_waits(void **state)
{
    struct fixture *fix = *state;
    check_change_waits(fix, fix->vt->delete_topic, -1);
}

struct deletion {
    struct brk_deletion base;
    struct flag done;
};

static void deletion_done(struct brk_deletion *base, int status, const struct sti_err *err)
{
    (void)err;
    assert_int_equal(status, STI_OK);
    flag_raise(&STI_CONTAINER_OF(base, struct deletion, base)->done);
}

/* Delete all records of a partition. */
static void deletion_send(struct brk_partition *part, struct deletion *deletion)
{
    *deletion = (struct deletion){.base = {.offset = STI_OFFSET_LATEST, .done = deletion_done}};
    brk_partition_ref(part);
    brk_records_delete(part, &deletion->base);
}

/* Two busy partitions are not heavy, but with a deletion of records they are. */
static void deleting_records_is_a_load(void **state)
{
    struct fixture *fix = *state;
    struct produce_call backlog;
    struct deletion deletion;
    assert_int_equal(fix_create(fix, "light", 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_create(fix, "wide", 2, NULL, NULL), STI_OK);
    (void)fix_produce(fix, "wide", 0, 1);
    FAKE_SET(fix->fr, hold, true);
    produce_init(&backlog, STI_ACKS_QUORUM);
    produce_add(&backlog, "wide", 0, 1, 10, 1000);
    produce_add(&backlog, "wide", 1, 1, 10, 1000);
    produce_send(fix, &backlog);
    virtual_host_run(vh, STEP_US);
    assert_false(atomic_load(&pauses_of(fix)->ticking));
    deletion_send(part_of(fix, "wide", 0), &deletion);
    flag_wait(&deletion.done, 1);
    assert_true(atomic_load(&pauses_of(fix)->ticking));
    fr_release(fix->fr);
    produce_wait(&backlog);
    produce_fini(&backlog);
    assert_int_equal(atomic_load(&part_of(fix, "wide", 0)->load->busy), 0);
}

static void background_syncs_are_a_load(void **state)
{
    struct fixture *fix = *state;
    const char *const topics[] = {"light", "wide"};
    assert_int_equal(fix_create(fix, "light", 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_create(fix, "wide", 1, "flush.policy", "interval"), STI_OK);
    FAKE_SET(fix->fs, auto_sync, false);
    for (int t = 0; t < 2; t++) {
        assert_false(atomic_load(&pauses_of(fix)->ticking));
        for (int i = 0; i < 20; i++) {
            (void)fix_produce(fix, topics[1 - t], 0, 1);
            (void)fix_produce(fix, topics[t], 0, 1);
            fs_sync(fix->fs, topics[t], 0);
        }
    }
    assert_true(atomic_load(&pauses_of(fix)->ticking));
}

static void keep_turn(struct sti_task *task)
{
    (void)task;
}

/* Create a partition whose snapshot waits for a turn, because `others` have all of its owner. */
static struct brk_partition *queue_snapshot(struct fixture *fix, struct turn others[TURNS_MAX])
{
    struct turns *turns = &((struct broker *)fix->self)->partitions->saving;
    assert_int_equal(fix_create(fix, "wide", 1, NULL, NULL), STI_OK);
    struct brk_partition *part = part_of(fix, "wide", 0);
    for (uint32_t i = 0; i < turns->per_owner_max; i++) {
        others[i] = (struct turn){.task.run = keep_turn, .owner = part->parent->owner};
        turns_enter(turns, &others[i]);
    }
    (void)fix_produce(fix, "wide", 0, 1);
    part->producers.behind = UINT32_MAX;
    (void)fix_produce(fix, "wide", 0, 1);
    virtual_host_run(vh, STEP_US);
    return part;
}

static void leave_snapshot_turns(struct brk_partition *part)
{
    struct turns *turns = &part->broker->partitions->saving;
    for (uint32_t i = 0; i < turns->per_owner_max; i++) {
        turns_leave(turns, part->parent->owner);
    }
    virtual_host_run(vh, STEP_US);
}

static void snapshots_take_turns(void **state)
{
    struct turn others[TURNS_MAX];
    struct brk_partition *part = queue_snapshot(*state, others);
    assert_true(atomic_load(&part->producers.saving));
    assert_true(atomic_load(&part->load->snapshot_bytes) > 0);
    leave_snapshot_turns(part);
    assert_false(atomic_load(&part->producers.saving));
    assert_int_equal(atomic_load(&part->load->snapshot_bytes), 0);
}

static void a_snapshot_waits(void **state)
{
    struct turn others[TURNS_MAX];
    struct brk_partition *part = queue_snapshot(*state, others);
    atomic_store(&part->load->paused, true);
    while (brk_pause_left_us(part) < 10 * STEP_US) {
        virtual_host_run(vh, STEP_US);
    }
    leave_snapshot_turns(part);
    assert_true(atomic_load(&part->producers.saving));
    brk_pauses_stop(part->broker);
    virtual_host_run(vh, STEP_US);
    assert_false(atomic_load(&part->producers.saving));
}

static void a_snapshot_is_postponed_while_its_owner_has_many(void **state)
{
    struct fixture *fix = *state;
    assert_int_equal(fix_create(fix, "wide", 1, NULL, NULL), STI_OK);
    struct brk_partition *part = part_of(fix, "wide", 0);
    (void)fix_produce(fix, "wide", 0, 1);
    part->producers.behind = UINT32_MAX;
    for (int room = 0; room < 2; room++) {
        atomic_store(&part->load->snapshot_bytes, room ? 0 : UINT32_MAX);
        (void)fix_produce(fix, "wide", 0, 1);
        virtual_host_run(vh, STEP_US);
        assert_int_equal(brk_producers_snapshot_is_due(part), !room);
    }
}

/* A follower deletes records in its retention task. */
static void the_deletion_of_records_waits(void **state)
{
    struct fixture *fix = *state;
    struct produce_call backlog;
    struct deletion deletion;
    pause_begin(fix, &backlog);
    struct brk_partition *part = part_of(fix, "wide", WIDE);
    deletion_send(part, &deletion);
    brk_retention_post(part);
    virtual_host_run(vh, PAUSE_US / 2);
    assert_int_equal(flag_get(&deletion.done), 0);
    assert_true(part->retention.posted);
    virtual_host_run(vh, PAUSE_US);
    assert_int_equal(flag_get(&deletion.done), 1);
    assert_false(part->retention.posted);
    backlog_end(fix, &backlog, "wide");
}

/* The owner is paused between the append of its batch and the sync. */
static void the_sync_of_a_transaction_waits(void **state)
{
    struct fixture *fix = *state;
    struct producer eve = start(fix, "a", 0);
    struct brk_partition *part = part_of(fix, "t", 0);
    struct produce_call call;
    SEND(&eve, 0);
    FAKE_SET(fix->fs, auto_sync, false);
    FAKE_SET(fix->fs, hold_appends, true);
    send_begin(fix, &eve, 0, &call);
    virtual_host_run(vh, STEP_US);
    atomic_store(&part->load->paused, true);
    while (brk_pause_left_us(part) < 10 * STEP_US) {
        virtual_host_run(vh, STEP_US);
    }
    FAKE_SET(fix->fs, hold_appends, false);
    assert_int_equal(fs_release_appends(fix->fs), 1);
    virtual_host_run(vh, STEP_US);
    assert_int_equal(atomic_load(&part->offsets.synced_end), 1);
    brk_pauses_stop(fix->self);
    produce_wait(&call);
    assert_int_equal(call.rows[0].status, STI_OK);
    produce_fini(&call);
    FAKE_SET(fix->fs, auto_sync, true);
    assert_int_equal(end(fix, &eve, true), STI_OK);
    assert_int_equal(atomic_load(&brk_load_of(fix->self, ledger_owner_key(&eve.request))->busy), 0);
}

static void a_call_at_a_transaction_coordinator_waits(void **state)
{
    struct fixture *fix = *state;
    struct producer eve = start(fix, "a", 0);
    struct brk_pauses *pauses = &((struct broker *)fix->self)->partitions->pauses;
    struct brk_load *load = brk_load_of(fix->self, ledger_owner_key(&eve.request));
    struct brk_partition *part = part_of(fix, "t", 0);
    atomic_store(&part->load->paused, true);
    while (brk_pause_left_us(part) < 10 * STEP_US) {
        virtual_host_run(vh, STEP_US);
    }
    atomic_store(&load->paused, true);
    assert_int_equal(call_once(fix, &eve, STI_TRANSACTION_DESCRIBE, 0), STI_OK);
    assert_true(brk_pause_left_us(part) > 0);
    atomic_store(&pauses->ticking, true);
    brk_ticker_schedule(&pauses->ticker, virtual_host_now_us(vh));
    assert_int_equal(call_once(fix, &eve, STI_TRANSACTION_ADD, 0), STI_OK);
    assert_int_equal(brk_pause_left_us(part), 0);
    assert_int_equal(atomic_load(&load->busy), 0);
}

static void a_client_pays_for_refused_joins(void **state)
{
    enum { CREDIT = 1000 };
    struct fixture *fix = *state;
    struct producer eve = start(fix, "a", 0), shop = start(fix, "b", 0), forged = eve;
    struct produce_call call;
    eve.request.principal = forged.request.principal = "User:eve";
    shop.request.principal = "User:shop";
    int refused = 0, rc;
    do {
        forged.t.producer_id += 1000;
        rc = send_one(fix, &forged, 0);
    } while (rc == STI_E_UNKNOWN_PRODUCER && refused++ < 2 * CREDIT);
    assert_int_equal(refused, CREDIT + 1);
    send_begin(fix, &forged, 0, &call);
    assert_int_equal(call.rows[0].status, STI_E_THROTTLED);
    assert_true(call.rows[0].retry_after_ms > 0);
    assert_string_equal(call.rows[0].err.msg,
                        "t-0: transaction coordinators have refused too many "
                        "batches of User:eve; try again later (broker.pause_heavy_owners)");
    produce_fini(&call);
    SEND(&shop, 0);
    virtual_host_run(vh, STEP_US);
    SEND(&eve, 0);
}

static void a_client_that_only_commits_causes_a_pause(void **state)
{
    struct fixture *fix = *state;
    struct produce_call backlog;
    struct offsets o;
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    for (int i = 0; i == 0 || brk_pause_left_us(part_of(fix, "wide", 0)) == 0; i++) {
        assert_true(i < 4 * STEPS);
        offsets_init(&o, STI_GROUP_COMMIT, "g", NULL);
        offsets_add(&o, "t", 0, i);
        assert_int_equal(offsets_run(fix, &o), STI_OK);
        if (i == 0) {
            backlog_begin(fix, &backlog, "wide");
            virtual_host_run(vh, STEP_US);
            FAKE_SET(fix->fs, auto_sync, true); /* for the commits */
        }
        virtual_host_run(vh, STEP_US);
    }
    backlog_end(fix, &backlog, "wide");
}

static void only_a_backlog_at_a_coordinator_waits(void **state)
{
    static struct brk_backlog backlog;
    struct fixture *fix = *state;
    struct producer eve = {.request = {.principal = "User:eve"}};
    struct brk_load *load = brk_load_of(fix->self, ledger_owner_key(&eve.request));
    struct list_node entries[2] = {0};
    uint64_t due_us;
    backlog.broker = fix->self;
    atomic_store(&load->paused, true);
    while (brk_load_pause_left_us(fix->self, load) < 10 * STEP_US) {
        virtual_host_run(vh, STEP_US);
    }
    for (int i = 0; i < 2; i++) {
        brk_backlog_add(&backlog, "User:eve", &entries[i]);
    }
    assert_true(brk_backlog_begin(&backlog, &due_us));
    assert_ptr_equal(brk_backlog_next(&backlog), &entries[0]);
    brk_backlog_charge(&backlog, BRK_JOURNAL_BATCH_BYTES);
    assert_null(brk_backlog_next(&backlog));
    assert_false(brk_backlog_begin(&backlog, &due_us));
    virtual_host_run(vh, due_us - virtual_host_now_us(vh));
    assert_true(brk_backlog_begin(&backlog, &due_us));
    assert_ptr_equal(brk_backlog_next(&backlog), &entries[1]);
}

static void the_large_writes_of_an_owner_have_one_rate_in_all_coordinators(void **state)
{
    enum { LARGE_BYTES = 8 << 20, SECONDS = 10 };
    static struct brk_backlog backlogs[2];
    struct fixture *fix = *state;
    struct list_node eves[2] = {0}, bobs = {0};
    unsigned large = 0, small = 0;
    uint64_t due_us;
    for (int i = 0; i < 2; i++) {
        backlogs[i].broker = fix->self;
        brk_backlog_add(&backlogs[i], "User:eve", &eves[i]);
    }
    brk_backlog_add(&backlogs[0], "User:bob", &bobs);
    for (unsigned step = 0; step < 100 * SECONDS; step++) {
        struct brk_backlog *backlog = &backlogs[step % 2];
        bool due = brk_backlog_begin(backlog, &due_us), bob_wrote = false;
        for (struct list_node *entry; due && (entry = brk_backlog_next(backlog)) != NULL;) {
            bob_wrote = bob_wrote || entry == &bobs;
            large += entry != &bobs;
            brk_backlog_charge(backlog, entry == &bobs ? 100 : LARGE_BYTES);
            if (entry != &bobs) {
                brk_backlog_add(backlog, "User:eve", entry);
            }
        }
        if (bob_wrote) {
            small++;
            brk_backlog_add(backlog, "User:bob", &bobs);
        }
        virtual_host_run(vh, 10000);
    }
    assert_in_range(large, SECONDS, SECONDS + 5);
    assert_int_equal(small, 100 * SECONDS / 2);
}

static void writes_below_a_turn_have_that_rate_while_owners_compete(void **state)
{
    enum { BYTES = 100000, SECONDS = 4 };
    static struct brk_backlog backlog;
    struct fixture *fix = *state;
    struct produce_call wide;
    struct list_node entry = {0};
    uint64_t bytes = 0;
    backlog.broker = fix->self;
    pause_begin(fix, &wide);
    brk_backlog_add(&backlog, "User:eve", &entry);
    for (unsigned i = 0; i < SECONDS * 1000000 / STEP_US; i++) {
        bytes += journal_write(&backlog, &entry, BYTES);
        (void)step(fix, SUFFERS);
    }
    assert_in_range(bytes / 8000000, SECONDS, SECONDS + 4);
    backlog_end(fix, &wide, "wide");
}

static void small_writes_in_many_coordinators_are_paused(void **state)
{
    enum { COORDINATORS = 5, PERIODS = 10 };
    static struct brk_backlog backlogs[COORDINATORS];
    struct fixture *fix = *state;
    struct producer eve = {.request = {.principal = "User:eve"}};
    struct brk_load *load = brk_load_of(fix->self, ledger_owner_key(&eve.request));
    struct list_node entries[COORDINATORS] = {0};
    unsigned waits = 0;
    uint64_t due_us;
    assert_int_equal(fix_create(fix, "light", 1, NULL, NULL), STI_OK);
    for (int k = 0; k < COORDINATORS; k++) {
        backlogs[k].broker = fix->self;
        brk_backlog_add(&backlogs[k], "User:eve", &entries[k]);
    }
    for (unsigned i = 0; i < PERIODS * STEPS; i++) {
        for (int k = 0; k < COORDINATORS; k++) {
            if (!brk_backlog_begin(&backlogs[k], &due_us)) {
                waits++;
                continue;
            }
            assert_ptr_equal(brk_backlog_next(&backlogs[k]), &entries[k]);
            brk_backlog_hold(&backlogs[k]);
            brk_load_write(fix->self, load);
            brk_backlog_charge(&backlogs[k], 100);
            brk_backlog_add(&backlogs[k], "User:eve", &entries[k]);
        }
        if (records_due(SUFFERS, i, brk_load_pause_left_us(fix->self, load) > 0) > 0) {
            (void)fix_produce(fix, "light", 0, 1);
        }
        virtual_host_run(vh, STEP_US);
        for (int k = 0; k < COORDINATORS; k++) {
            brk_backlog_release(&backlogs[k]);
        }
    }
    assert_in_range(waits * 100 / (COORDINATORS * PERIODS * STEPS), 35, 50);
    assert_int_equal(atomic_load(&load->busy), 0);
}

/* Send one record of zeros to "wide". @param len  at most LARGE */
static void send_zeros(struct fixture *fix, struct produce_call *call, int codec, size_t len)
{
    static const char value[LARGE];
    struct sti_batch_builder *builder = NULL;
    const uint8_t *data = NULL;
    size_t bytes = 0;
    assert_int_equal(sti_batch_builder_new(&builder, codec, 0, NULL), STI_OK);
    assert_int_equal(sti_batch_builder_append(builder, 1000, NULL, 0, value, len, NULL, 0, NULL),
                     STI_OK);
    assert_int_equal(sti_batch_builder_finish(builder, &data, &bytes, NULL), STI_OK);
    produce_init(call, STI_ACKS_LEADER);
    produce_add(call, "wide", 0, 1, bytes, 1000);
    memcpy(call->bytes[0], data, bytes);
    call->slices[0].len = bytes;
    sti_batch_builder_free(builder);
    produce_send(fix, call);
}

static void write_large(struct fixture *fix, int codec)
{
    struct produce_call call;
    send_zeros(fix, &call, codec, LARGE);
    produce_wait(&call);
    assert_int_equal(call.rows[0].status, STI_OK);
    produce_fini(&call);
}

/* Write large batches to one partition, until a pause of its owner begins. */
static void large_pause_begin(struct fixture *fix, int codec)
{
    assert_int_equal(fix_create(fix, "light", 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_create(fix, "wide", 1, NULL, NULL), STI_OK);
    for (int i = 0; brk_pause_left_us(part_of(fix, "wide", 0)) == 0; i++) {
        assert_true(i < 3 * STEPS);
        if (i % 4 == 0) {
            write_large(fix, codec);
        }
        (void)fix_produce(fix, "light", 0, 1);
        virtual_host_run(vh, STEP_US);
    }
}

static void large_batches_are_a_load(void **state)
{
    large_pause_begin(*state, STI_CODEC_NONE);
}

static void tiny_batches_are_a_load(void **state)
{
    enum { BATCHES_PER_S = 100000 }; /* less than 10 MB/s */
    struct fixture *fix = *state;
    assert_int_equal(fix_create(fix, "light", 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_create(fix, "wide", 1, NULL, NULL), STI_OK);
    for (int i = 0; brk_pause_left_us(part_of(fix, "wide", 0)) == 0; i++) {
        assert_true(i < 3 * STEPS);
        for (int k = 0; k < BATCHES_PER_S / (1000000 / STEP_US); k++) {
            (void)fix_produce(fix, "wide", 0, 1);
        }
        (void)fix_produce(fix, "light", 0, 1);
        virtual_host_run(vh, STEP_US);
    }
}

static void compressed_batches_are_a_load_and_wait(void **state)
{
    struct fixture *fix = *state;
    struct produce_call late;
    large_pause_begin(fix, STI_CODEC_GZIP);
    struct brk_load *load = part_of(fix, "wide", 0)->load;
    send_zeros(fix, &late, STI_CODEC_GZIP, LARGE);
    virtual_host_run(vh, STEP_US);
    assert_int_equal(atomic_load(&load->later_bytes), 0); /* it was not decompressed */
    virtual_host_run(vh, PAUSE_US);
    assert_int_equal(flag_get(&late.done), 1);
    assert_int_equal(late.rows[0].status, STI_OK);
    produce_fini(&late);
}

/* Go to the first step of the next period, while "light" is written. */
static void period_skip(struct fixture *fix)
{
    do {
        (void)fix_produce(fix, "light", 0, 1);
        virtual_host_run(vh, STEP_US);
    } while (fix->host.clock_us(fix->host.ctx, STI_CLOCK_REALTIME) % BRK_PERIOD_US >= STEP_US);
    virtual_host_run(vh, STEP_US);
}

static void a_heavy_owner_waits_for_followers_that_work(void **state)
{
    struct fixture *fix = *state;
    struct produce_call late;
    large_pause_begin(fix, STI_CODEC_NONE);
    struct brk_load *load = part_of(fix, "wide", 0)->load;
    fix_role(fix, "wide", 0, 1, 3);
    period_skip(fix);
    for (int i = 0; i < 4; i++) {
        write_large(fix, STI_CODEC_NONE); /* these are replicated at once */
    }
    period_skip(fix);
    FAKE_SET(fix->fr, hold, true);
    assert_int_equal(atomic_load(&load->backlog_max), 8 << 20);
    while (atomic_load(&load->backlog) <= 8 << 20) {
        write_large(fix, STI_CODEC_NONE);
    }
    send_zeros(fix, &late, STI_CODEC_NONE, 1);
    virtual_host_run(vh, STEP_US);
    assert_int_equal(brk_pause_left_us(part_of(fix, "wide", 0)), 0);
    assert_int_equal(flag_get(&late.done), 0);
    period_skip(fix); /* the followers have done nothing, so the limit ends */
    assert_int_equal(flag_get(&late.done), 1);
    assert_int_equal(late.rows[0].status, STI_OK);
    produce_fini(&late);
    fr_release(fix->fr);
    assert_int_equal(atomic_load(&load->backlog), 0);
}

/* Go to `at_us` in the current period, while "light" is written. */
static void period_seek(struct fixture *fix, uint32_t at_us)
{
    while (fix->host.clock_us(fix->host.ctx, STI_CLOCK_REALTIME) % BRK_PERIOD_US < at_us) {
        (void)fix_produce(fix, "light", 0, 1);
        virtual_host_run(vh, STEP_US);
    }
}

/* Let "wide" be heavy in this period, with an append that ends at `end_us`. */
static void write_until(struct fixture *fix, uint32_t end_us)
{
    struct produce_call slow;
    for (int i = 0; i < 4; i++) {
        write_large(fix, STI_CODEC_NONE);
    }
    FAKE_SET(fix->fs, hold_appends, true);
    send_zeros(fix, &slow, STI_CODEC_NONE, LARGE);
    virtual_host_run(vh, STEP_US);
    FAKE_SET(fix->fs, hold_appends, false);
    period_seek(fix, end_us);
    assert_int_equal(fs_release_appends(fix->fs), 1);
    produce_wait(&slow);
    produce_fini(&slow);
    period_skip(fix);
}

static void a_pause_begins_early_after_a_slow_append(void **state)
{
    struct fixture *fix = *state;
    large_pause_begin(fix, STI_CODEC_NONE);
    period_skip(fix);
    write_until(fix, BRK_PERIOD_US * 3 / 4);
    struct brk_partition *part = part_of(fix, "wide", 0);
    assert_int_equal(atomic_load(&part->load->lead_us), BRK_PERIOD_US * 15 / 100);
    write_until(fix, 0);
    assert_true(atomic_load(&part->load->paused));
    assert_int_equal(atomic_load(&part->load->lead_us), 0);
}

static void read_done(struct sti_replica_read *op, int status, const struct sti_err *err)
{
    (void)err;
    assert_int_equal(status, STI_OK);
    flag_raise(op->user);
}

/* Read the first batch of "wide" for a follower. */
static void follower_read(struct fixture *fix)
{
    struct fr_partition leader = fr_partition(fix->fr, "wide", 0);
    struct sti_slice slice;
    struct flag done = {0};
    struct sti_replica_read op = {
        .struct_size = sizeof op,
        .leader_epoch = leader.role.leader_epoch,
        .last_epoch = -1,
        .flags = STI_REPLICA_MAY_WAIT,
        .read = &(struct sti_storage_read){.struct_size = sizeof(struct sti_storage_read),
                                           .flags = STI_READ_MEMORY,
                                           .max_bytes = 1,
                                           .slices = &slice,
                                           .slice_max = 1},
        .done = read_done,
        .user = &done};
    assert_int_equal(leader.ops->read(leader.ctx, &op), STI_OK);
    flag_wait(&done, 1);
    sti_slice_release(&slice);
}

static void a_paused_owner_lets_its_followers_catch_up(void **state)
{
    struct fixture *fix = *state;
    struct produce_call late;
    large_pause_begin(fix, STI_CODEC_NONE);
    struct brk_partition *part = part_of(fix, "wide", 0);
    fix_role(fix, "wide", 0, 1, 2);
    pthread_mutex_lock(&part->mu);
    part->role->isr_count = 1;
    pthread_mutex_unlock(&part->mu);
    period_skip(fix);
    for (int i = 0; i < 4; i++) {
        write_large(fix, STI_CODEC_NONE);
        follower_read(fix);
    }
    period_skip(fix);
    write_large(fix, STI_CODEC_NONE);
    write_large(fix, STI_CODEC_NONE);
    send_zeros(fix, &late, STI_CODEC_NONE, 1);
    virtual_host_run(vh, STEP_US);
    assert_int_equal(brk_pause_left_us(part), 0);
    assert_int_equal(flag_get(&late.done), 0);
    period_skip(fix); /* the follower has read nothing, so the limit ends */
    assert_int_equal(flag_get(&late.done), 1);
    produce_fini(&late);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST_PAUSES(pauses_last_while_they_help),
        TEST_PAUSES(a_slow_writer_can_show_a_gain),
        TEST_PAUSES(the_pause_of_thousands_of_partitions_begins_earlier),
        TEST_PAUSES(a_slow_writer_needs_no_gain_on_an_overloaded_node),
        TEST_PAUSES(a_sporadic_writer_causes_few_pauses),
        TEST_PAUSES(bursts_are_no_gain),
        TEST(a_node_without_authentication_does_not_pause),
        TEST_PAUSES(lone_and_equal_owners_are_not_paused),
        TEST_PAUSES(a_produce_announces_the_next_pause),
        TEST_PAUSES(an_append_waits_for_the_end_of_the_pause),
        TEST_PAUSES(a_stop_ends_the_pause),
        TEST_PAUSES(a_paused_append_waits_for_a_reopen),
        TEST_PAUSES(a_paused_append_does_not_use_a_log_that_failed_to_reopen),
        TEST_PAUSES(a_topic_can_be_deleted_in_its_pause),
        TEST_PAUSES(new_partitions_wait),
        TEST_PAUSES(the_removal_of_partitions_waits),
        TEST_PAUSES(deleting_records_is_a_load),
        TEST_PAUSES(background_syncs_are_a_load),
        TEST_PAUSES(snapshots_take_turns),
        TEST_PAUSES(a_snapshot_waits),
        TEST_PAUSES(a_snapshot_is_postponed_while_its_owner_has_many),
        TEST_PAUSES(the_deletion_of_records_waits),
        TEST_PAUSES(the_sync_of_a_transaction_waits),
        TEST_PAUSES(a_call_at_a_transaction_coordinator_waits),
        TEST_PAUSES(a_client_pays_for_refused_joins),
        TEST_PAUSES(a_client_that_only_commits_causes_a_pause),
        TEST_PAUSES(only_a_backlog_at_a_coordinator_waits),
        TEST_PAUSES(the_large_writes_of_an_owner_have_one_rate_in_all_coordinators),
        TEST_PAUSES(writes_below_a_turn_have_that_rate_while_owners_compete),
        TEST_PAUSES(small_writes_in_many_coordinators_are_paused),
        TEST_PAUSES(rare_pauses_return_when_the_light_writer_becomes_slow),
        TEST_PAUSES(large_batches_are_a_load),
        TEST_PAUSES(tiny_batches_are_a_load),
        TEST_PAUSES(compressed_batches_are_a_load_and_wait),
        TEST_PAUSES(a_heavy_owner_waits_for_followers_that_work),
        TEST_PAUSES(a_pause_begins_early_after_a_slow_append),
        TEST_PAUSES(a_paused_owner_lets_its_followers_catch_up),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
