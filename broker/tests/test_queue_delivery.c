/* test_queue_delivery.c -- the delivery to queue groups on one node, on the virtual clock.
 *
 * The linker sends the calls of the coordinator through this file, which can hold them or fail
 * them. Each test begins with the workers `a` and `b` on one empty partition.
 */
#include <stdcountof.h>
#include <string.h>

#include "broker/queues/internal.h"
#include "cluster_fixture.h"
#include "group_users.h"
#include "transaction_fixture.h"
#include "worker_fixture.h"

enum { HELD_MAX = 100, LONG_MS = 15000 };

static struct fixture *fix;
static struct worker a, b;
static struct seen {
    int status; /* of each call of the coordinator */
    bool holds;
    struct group_queue_store *held[HELD_MAX];
    unsigned held_count, loads, writes;
    unsigned loss_lines, not_stored_lines, cut_lines;
    uint64_t lost; /* the sum in the log */
    char condition[500];
    int expired_lines;
    int denied; /* an enum sti_resource */
} seen;

/* NOLINTBEGIN(bugprone-reserved-identifier,cert-dcl37-c,cert-dcl51-cpp) */
void __real_group_queue_store(struct broker *broker, struct group_queue_store *store);
void __wrap_group_queue_store(struct broker *broker, struct group_queue_store *store);

void __wrap_group_queue_store(struct broker *broker, struct group_queue_store *store)
{
    ++*(store->operation == GROUP_QUEUE_LOAD ? &seen.loads : &seen.writes);
    if (seen.holds) {
        assert_true(seen.held_count < HELD_MAX);
        seen.held[seen.held_count++] = store;
    } else if (seen.status != STI_OK) {
        store->status = sti_err_set(&store->err, seen.status, "injected");
        store->done(store);
    } else {
        __real_group_queue_store(broker, store);
    }
}
/* NOLINTEND(bugprone-reserved-identifier,cert-dcl37-c,cert-dcl51-cpp) */

static void run_ms(uint64_t ms)
{
    virtual_host_run(vh, ms * 1000);
}

static void release_stores(void)
{
    seen.holds = false;
    while (seen.held_count > 0) {
        __real_group_queue_store(fix->self, seen.held[--seen.held_count]);
    }
}

static void on_log(void *ctx, int level, const char *event, const char *msg,
                   const struct sti_field *const *fields)
{
    (void)ctx, (void)level, (void)msg;
    seen.not_stored_lines += strcmp(event, "queue_state_not_stored") == 0;
    seen.expired_lines += strcmp(event, "queue_locks_expired") == 0;
    seen.cut_lines += strcmp(event, "queue_state_cut") == 0;

    if (strstr(event, "queue_records_") == event) {
        seen.loss_lines++;
        seen.lost += fields[1]->value.u;
    }
}

static bool log_enabled(void *ctx, int level)
{
    (void)ctx, (void)level;
    return true;
}

static void on_health(void *ctx, const char *condition, int level, const char *detail)
{
    (void)ctx;
    if (strcmp(condition, "dead_letters") == 0) {
        snprintf(seen.condition, sizeof seen.condition, "%s", level == STI_HEALTH_OK ? "" : detail);
    }
}

static void open_both(void)
{
    worker_open(fix, &a, &eve);
    worker_open(fix, &b, &bob);
}

static void close_both(void)
{
    worker_close(&a);
    worker_close(&b);
    run_ms(50);
}

static int setup_queue(void **state)
{
    (void)setup(state);
    fix = *state;
    seen = (struct seen){0};
    fix->host.log = on_log;
    fix->host.log_enabled = log_enabled;
    fix->host.health = on_health;
    assert_int_equal(fix_create(fix, "t", 1, "retention.ms", "-1"), STI_OK);

    queue_create(fix);
    open_both();
    return 0;
}

static int teardown_queue(void **state)
{
    close_both();
    return teardown(state);
}

static void put(int batches, int records)
{
    for (int i = 0; i < batches; i++) {
        (void)fix_produce(fix, "t", 0, records);
    }
}

static void grow(int32_t partitions)
{
    close_both();
    assert_int_equal(fix_alter(fix, "t", partitions, NULL, NULL), STI_OK);
    run_ms(2000);
    queue_create(fix);
    open_both();
}

static void delay(struct worker *w, uint32_t max_records)
{
    assert_int_equal(worker_send(w, max_records, LONG_MS), STI_OK);
    run_ms(10);
    assert_false(worker_is_done(w));
}

static const char *got_within(struct worker *w, uint64_t ms)
{
    run_ms(ms);
    return worker_is_done(w) ? w->got : "no response";
}

static struct broker *node(void)
{
    return fix->self;
}

#define METRIC(name, value) assert_int_equal(queue_metric(fix, "g", name), value)
#define REFUSED(w, type, offset, status)                                                           \
    assert_int_equal(worker_ack(w, STI_QUEUE_##type, offset, offset), STI_E_##status)

/* ---- locks ----------------------------------------------------------------------------------- */

static void workers_share_a_partition(void **state)
{
    (void)state;

    put(4, 5);
    TAKE(&a, 2, "0-1");
    b.call.flags = 0;
    TAKE(&b, 4, "2-9");
    REFUSED(&b, RELEASE, 1, PRECONDITION);
    ACK(&a, RELEASE, 1, 1);
    ACK(&b, ACCEPT, 2, 9);
    TAKE(&b, 2, "1x2 10-14");
    assert_int_equal(b.batches, 2);

    REFUSED(&a, RELEASE, 1, PRECONDITION);
    ACK(&a, ACCEPT, 2, 3);
    METRIC("deliveries_total", 16);
    METRIC("accepts_total", 8);
    METRIC("releases_total", 1);
}

static void a_lock_ends_by_time_or_with_its_session(void **state)
{
    (void)state;

    queue_set(fix, "share.record.lock.duration.ms", "1000");
    put(1, 2);
    TAKE(&a, 2, "0-1");
    assert_int_equal(a.call.lock_ms, 1000);

    delay(&b, 2);
    assert_string_equal(got_within(&b, 900), "no response");
    ACK(&a, RENEW, 1, 1);
    assert_string_equal(got_within(&b, 150), "0x2");

    REFUSED(&a, ACCEPT, 0, PRECONDITION);
    queue_set(fix, "share.renew.acknowledge.enable", "false");
    REFUSED(&a, RENEW, 1, PRECONDITION);
    worker_close(&a);
    TAKE(&b, 2, "1x2");
    worker_open(fix, &a, &eve);
    METRIC("expired_locks_total", 2);
}

static void a_late_worker_gets_what_it_can_finish(void **state)
{
    (void)state;

    queue_set(fix, "share.record.lock.duration.ms", "1000");
    queue_set(fix, "share.partition.max.record.locks", "20");
    put(3, 20);
    a.call.flags = 0;
    TAKE(&a, 15, "0-19");
    run_ms(900);
    ACK(&a, RENEW, 0, 19);
    run_ms(900);
    ACK(&a, ACCEPT, 0, 19);
    TAKE(&a, 15, "20-39");
    run_ms(1800);
    REFUSED(&a, ACCEPT, 20, PRECONDITION);
    assert_int_equal(seen.expired_lines, 1);

    TAKE(&a, 15, "20-24x2");
    run_ms(450);
    ACK(&a, ACCEPT, 20, 24);
    TAKE(&a, 15, "25-29x2");
    ACK(&a, ACCEPT, 25, 29); /* it is quick again */
    TAKE(&a, 15, "30-39x2");
    ACK(&a, ACCEPT, 30, 39);
    TAKE(&a, 15, "40-59");
}

static void released_records_come_back_together(void **state)
{
    static const char *const deliveries[] = {"0-2", "0-2x2", "0-2x3", "0-2x4"};
    (void)state;

    put(1, 3);
    for (int i = 0; i < 4; i++) {
        TAKE(&a, 9, deliveries[i]);
        ACK(&a, RELEASE, 0, 2);
    }
    TAKE(&a, 9, "0x5");
}

static void crash_with(uint32_t max_records, const char *expected)
{
    TAKE(&a, max_records, expected);
    close_both();
    run_ms(500); /* the backoff of a suspect */
    open_both();
}

static void a_batch_takes_two_polls_after_three_crashes(void **state)
{
    (void)state;

    put(1, 20);
    crash_with(20, "0-19");
    crash_with(20, "0-19x2");
    crash_with(20, "0-19x3");

    a.call.flags = 0;
    TAKE(&a, 5, "0-9x4");
    ACK(&a, ACCEPT, 0, 9);
    TAKE(&a, 5, "10-19x4");
}

static void crashes_halve_a_poll_from_half_of_the_limit(void **state)
{
    static const char *const polls[] = {"0-7", "0-7x2", "0-7x3", "0-7x4", "0-3x5", "0-1x6", "0x7"};
    (void)state;

    queue_set(fix, "share.delivery.count.limit", "7");
    put(8, 1);
    for (int i = 0; i < 7; i++) {
        crash_with(8, polls[i]);
    }
}

static void a_worker_does_not_wait_between_suspects(void **state)
{
    static const char *const together[] = {"0-3", "0-3x2", "0-3x3"};
    static const char *const alone[] = {"0x4", "1x4", "2x4", "3x4"};
    (void)state;

    cl_join(fix, SELF);
    cl_join(fix, SECOND);
    put(1, 4);
    for (int i = 0; i < 3; i++) {
        TAKE(&a, 9, together[i]);
        close_both();
        open_both();
    }

    for (int i = 0; i < 4; i++) {
        TAKE(&a, 1, alone[i]);
        run_ms(250);
        ACK(&a, ACCEPT, i, i);
    }
}

static void the_backoff_follows_a_lost_lock(void **state)
{
    (void)state;
    queue_set(fix, "share.retry.backoff.ms", "1000");
    queue_set(fix, "share.record.lock.duration.ms", "1000");
    put(1, 1);
    TAKE(&a, 1, "0");

    close_both();
    open_both();
    delay(&a, 1);
    assert_string_equal(got_within(&a, 850), "no response");
    assert_string_equal(got_within(&a, 150), "0x2");

    delay(&b, 1); /* for the lock, and twice the backoff */
    assert_string_equal(got_within(&b, 2800), "no response");
    assert_string_equal(got_within(&b, 300), "0x3");
}

static void the_last_retry_is_alone(void **state)
{
    (void)state;

    queue_set(fix, "share.delivery.count.limit", "3");
    grow(2);
    put(1, 2);
    TAKE(&a, 9, "0-1");
    ACK(&a, RELEASE, 0, 1);
    TAKE(&a, 9, "0-1x2");
    (void)fix_produce(fix, "t", 1, 1);
    ACK(&a, RELEASE, 0, 1);
    put(1, 2);
    TAKE(&a, 9, "0x3");
    TAKE(&a, 9, "1:0");
    TAKE(&a, 9, "1x3");
    TAKE(&a, 9, "2-3");
}

static void a_backoff_doubles_and_outlives_the_sessions(void **state)
{
    (void)state;

    queue_set(fix, "share.retry.backoff.ms", "1000");
    put(1, 1);
    TAKE(&a, 1, "0");

    for (uint64_t ms = 1000; ms <= 2000; ms *= 2) {
        ACK(&a, RELEASE, 0, 0);
        close_both();
        open_both();
        delay(&a, 1);
        assert_string_equal(got_within(&a, ms - 150), "no response");
        assert_string_equal(got_within(&a, 150), ms == 1000 ? "0x2" : "0x3");
    }
}

static void the_limit_counts_records_and_not_their_distance(void **state)
{
    (void)state;

    queue_set(fix, "share.partition.max.record.locks", "3");
    put(1, 100);
    TAKE(&a, 1, "0");

    for (int i = 1; i < 41; i += 2) {
        (void)worker_take(&b, 9);
        ACK(&b, ACCEPT, i, i + 1);
    }

    TAKE(&b, 9, "41-42");
    delay(&b, 9);
    METRIC("limited_fetches_total", 1);
    queue_set(fix, "share.partition.max.record.locks", "4");
    assert_string_equal(got_within(&b, 1000), "43");
}

static void only_the_writes_of_large_states_are_paced(void **state)
{
    enum { RANGES = 4000, WRITES = 100 };
    static struct sti_queue_ack odd[RANGES];
    (void)state;
    put(1, 2 * RANGES);
    TAKE(&a, 2 * RANGES, "0-7999");

    for (int64_t i = 0; i < RANGES; i++) {
        odd[i] =
            (struct sti_queue_ack){.first = 2 * i + 1, .last = 2 * i + 1, .type = STI_QUEUE_ACCEPT};
    }

    a.row.acks = odd;
    a.row.ack_count = RANGES;
    a.call.row_count = 1;
    TAKE(&a, 0, "");

    uint64_t began_us = virtual_host_now_us(vh);
    for (int64_t i = 0; i < WRITES; i++) {
        ACK(&a, ACCEPT, 2 * i, 2 * i);
    }

    assert_in_range(virtual_host_now_us(vh) - began_us, 95000,
                    110000); /* 2 ms each, less the burst */
    ACK(&a, ACCEPT, 0, 2 * RANGES - WRITES - 1);
    began_us = virtual_host_now_us(vh);

    for (int64_t i = 2 * RANGES - WRITES; i < 2 * RANGES; i += 2) {
        ACK(&a, ACCEPT, i, i);
    }
    assert_in_range(virtual_host_now_us(vh) - began_us, 0, 25000);
}

static void cancelled_and_returned_deliveries_do_not_count(void **state)
{
    (void)state;

    delay(&a, 1);
    fix->vt->queue_cancel(fix->self, &a.call);
    assert_string_equal(got_within(&a, 1), "");

    put(1, 1);
    FAKE_SET(fix->fs, hold_reads, true);
    delay(&a, 1);
    fix->vt->queue_cancel(fix->self, &a.call);
    (void)fake_storage_release_reads(fix->fs);
    assert_string_equal(got_within(&a, 1), "");

    TAKE(&a, 1, "0");
    delay(&b, 1);
    fix->vt->queue_return(fix->self, a.call.session, 0);
    assert_string_equal(got_within(&b, 1), "0");
}

static void a_forgotten_partition_keeps_its_locks(void **state)
{
    (void)state;
    struct sti_queue_row *twice[] = {&a.row, &a.row};

    put(1, 3);
    TAKE(&a, 2, "0-1");
    worker_prepare(&a, STI_QUEUE_RELEASE, 0, 1);
    a.call.rows = twice;
    a.call.row_count = 2;
    TAKE(&a, 1, "");
    assert_int_equal(a.call.status, STI_E_INVALID_ARGUMENT);

    a.call.rows = a.rows;
    a.row.flags = STI_QUEUE_ROW_FORGET;
    ACK(&a, ACCEPT, 0, 0);
    TAKE(&a, 9, "");
    TAKE(&b, 9, "2");
    a.row.flags = 0;
    ACK(&a, ACCEPT, 1, 1);
    assert_int_equal(a.call.session->session_parts.count, 0);

    a.row.partition = 7;
    REFUSED(&a, ACCEPT, 0, UNKNOWN_PARTITION);
}

/* ---- turns and costs ------------------------------------------------------------------------- */

static void a_thousand_workers_take_turns(void **state)
{
    (void)state;

    enum { WORKERS = 1000 };
    static struct worker many[WORKERS];
    TAKE(&a, 1, "");

    for (int i = 0; i < WORKERS; i++) {
        worker_open(fix, &many[i], &bob);
        delay(&many[i], 1);
    }

    unsigned reads = fix->fs->reads;
    put(WORKERS / 100, 100);

    for (int i = 0; i < WORKERS; i++) {
        assert_int_equal(strtol(worker_wait(&many[i]), NULL, 10), i);
    }

    assert_in_range(fix->fs->reads - reads, WORKERS, WORKERS + 5);
    seen.holds = true;

    for (int i = 0; i < WORKERS; i++) {
        worker_prepare(&many[i], STI_QUEUE_ACCEPT, i, i);
        assert_int_equal(worker_send(&many[i], 0, 0), STI_OK);
        run_ms(1);
    }

    release_stores();
    for (int i = 0; i < WORKERS; i++) {
        (void)worker_wait(&many[i]);
        assert_int_equal(many[i].row.status, STI_OK);
        worker_close(&many[i]);
    }

    assert_int_equal(seen.writes, 2);
}

static void idle_partitions_cost_little_and_busy_ones_take_turns(void **state)
{
    (void)state;

    grow(300);
    seen.holds = true;
    TAKE(&a, 1, "");
    assert_int_equal(seen.held_count, 64);

    release_stores();
    TAKE(&a, 1, "");
    assert_int_equal(seen.loads, 300);
    assert_true(list_is_empty(&a.call.session->ready));

    HASH_FOR_EACH (queue, &a.call.session->group->queues, struct queue_partition, node) {
        assert_null(queue->active_state);
    }

    (void)fix_produce(fix, "t", 7, 3);
    (void)fix_produce(fix, "t", 299, 3);
    TAKE(&a, 1, "7:0");
    TAKE(&a, 1, "299:0");
    TAKE(&a, 3, "7:1-2 299:1");
    close_both();
    assert_true(list_is_empty(&node()->queues->groups));

    open_both();
}

static void a_lasting_error_is_repeated_after_a_pause(void **state)
{
    (void)state;

    grow(2);
    fix_role(fix, "t", 1, 2, 2);
    TAKE(&a, 1, "NOT_LEADER");
    delay(&a, 1);
    assert_string_equal(got_within(&a, 100), "NOT_LEADER");

    delay(&a, 1);
    put(1, 1);
    assert_string_equal(got_within(&a, 1), "0");
    assert_int_equal(worker_send(&a, 1, 0), STI_OK);
    assert_string_equal(got_within(&a, 1), "NOT_LEADER");
}

static void a_slow_read_delays_others_only_briefly(void **state)
{
    (void)state;

    TAKE(&a, 1, "");
    put(1, 2);
    FAKE_SET(fix->fs, hold_reads, true);
    delay(&a, 1);
    FAKE_SET(fix->fs, hold_reads, false);
    delay(&b, 1);
    assert_string_equal(got_within(&b, 50), "0");

    (void)fake_storage_release_reads(fix->fs);
    assert_string_equal(got_within(&a, 1), "1");
}

/* ---- the coordinator ------------------------------------------------------------------------- */

static void acknowledgements_wait_for_their_write(void **state)
{
    (void)state;

    put(1, 2);
    TAKE(&a, 1, "0");
    seen.holds = true;
    worker_prepare(&a, STI_QUEUE_ACCEPT, 0, 0);
    delay(&a, 1);
    TAKE(&b, 1, "1"); /* `a` has locked nothing yet */
    worker_prepare(&b, STI_QUEUE_ACCEPT, 0, 0);
    delay(&b, 0);
    put(1, 1);
    release_stores();
    assert_string_equal(got_within(&a, 10), "2");
    assert_true(worker_is_done(&b) && a.row.status == STI_OK && b.row.status == STI_OK);
}

static void locks_outlive_the_coordinator(void **state)
{
    (void)state;

    put(1, 3);
    TAKE(&a, 2, "0-1");
    seen.status = STI_E_UNAVAILABLE;
    REFUSED(&a, RELEASE, 0, TIMED_OUT);
    assert_true(seen.not_stored_lines > 0 && seen.writes < 40);

    ACK(&a, RENEW, 1, 1);
    TAKE(&b, 9, "2"); /* the count of offset 0 is not stored */
    seen.status = STI_OK;
    fix_role(fix, BROKER_OFFSETS_TOPIC, 'g' % 2, 2, 2);
    fix_role(fix, BROKER_OFFSETS_TOPIC, 'g' % 2, 1, 1);
    ACK(&a, ACCEPT, 1, 1);
    TAKE(&b, 9, "0x2");
    assert_int_equal(seen.loads, 1);
}

static void a_refused_write_loads_again(void **state)
{
    (void)state;

    put(1, 1);
    TAKE(&a, 1, "0");
    seen.status = STI_E_STALE_EPOCH;
    REFUSED(&a, ACCEPT, 0, TIMED_OUT);
    seen.status = STI_OK;
    TAKE(&b, 1, "0");
}

static void a_reset_and_a_deletion_drop_the_state(void **state)
{
    (void)state;
    struct offsets o;

    put(1, 3);
    TAKE(&a, 9, "0-2");
    offsets_init(&o, STI_GROUP_COMMIT, "g", NULL);
    offsets_add(&o, "t", 0, 1);
    o.call.flags = STI_GROUP_OF_QUEUE;
    assert_int_equal(offsets_run(fix, &o), STI_OK);

    REFUSED(&a, ACCEPT, 1, PRECONDITION);
    TAKE(&b, 9, "1-2");
    assert_int_equal(operate(fix, &o, STI_GROUP_DELETE), STI_OK);

    REFUSED(&b, ACCEPT, 1, PRECONDITION);
    delay(&a, 9);
    assert_string_equal(got_within(&a, 10000), "no response");
    assert_in_range(seen.loads, 3, 40);

    queue_create(fix);
    assert_string_equal(worker_wait(&a), "0-2");
    assert_int_equal(operate(fix, &o, STI_GROUP_DELETE), STI_OK);
    assert_int_equal(commit(fix, NULL, 0, 1), STI_OK);

    TAKE(&a, 9, "NOT_FOUND");
}

/* ---- the partition --------------------------------------------------------------------------- */

static void a_new_leader_continues_from_the_stored_state(void **state)
{
    (void)state;

    put(1, 3);
    TAKE(&a, 3, "0-2");
    ACK(&a, ACCEPT, 0, 0);
    ACK(&a, RELEASE, 1, 1);
    TAKE(&a, 3, "1x2");
    delay(&b, 1);
    fix_role(fix, "t", 0, 2, 2);
    assert_string_equal(got_within(&b, 1), "NOT_LEADER");

    REFUSED(&a, ACCEPT, 2, NOT_LEADER);
    assert_true(a.row.leader_hint == 2 && b.call.fetched[0]->leader_hint == 2);
    fix_role(fix, "t", 0, 1, 1);
    ACK(&a, ACCEPT, 0, 0); /* before the load */
    REFUSED(&a, ACCEPT, 2, PRECONDITION);
    TAKE(&b, 9, "1x2 2");
}

static void the_state_is_cut_where_the_log_has_lost_its_tail(void **state)
{
    (void)state;

    put(3, 2);
    TAKE(&a, 9, "0-5");
    ACK(&a, ACCEPT, 1, 4);

    for (int kept = 2; kept >= 0; kept -= 2) { /* a topic in memory keeps nothing */
        close_both();
        fix_stop(fix);
        fake_storage_cut(fix->fs, "t", 0, kept);
        fix->node.last_end = STI_END_UNCLEAN;
        fix_start(fix);
        put(1, 9);
        open_both();
        TAKE(&a, 20, kept > 0 ? "0x2 2-10" : "0-8");
    }

    assert_int_equal(seen.cut_lines, 2);
}

static void deleted(struct sti_list_offsets *deletion)
{
    assert_int_equal(deletion->rows[0]->status, STI_OK);
    flag_raise(deletion->user);
}

static void delete_before(int64_t offset)
{
    struct flag done = {0};
    struct sti_list_offsets_row row = {.struct_size = sizeof row,
                                       .topic = "t",
                                       .offset = offset,
                                       .known_epoch = -1},
                                *rows[] = {&row};
    struct sti_list_offsets deletion = {.struct_size = sizeof deletion,
                                        .rows = rows,
                                        .row_count = 1,
                                        .done = deleted,
                                        .user = &done};

    assert_int_equal(fix->vt->delete_records(fix->self, &deletion, NULL), STI_OK);
    flag_wait(&done, 1);
}

static void deleted_records_are_counted_and_logged(void **state)
{
    (void)state;
    fix->fs->segment_batches = 1;
    put(4, 2);
    TAKE(&a, 3, "0-2");
    ACK(&a, RELEASE, 0, 0);

    delete_before(6);
    TAKE(&b, 9, "6-7");
    ACK(&a, ACCEPT, 1, 1);
    ACK(&a, RELEASE, 2, 2);
    run_ms(6000);
    METRIC("deleted_records_total", 5);
    assert_int_equal(seen.lost, 5);
}

static void a_topic_that_is_created_again_starts_again(void **state)
{
    (void)state;

    put(1, 2);
    TAKE(&a, 2, "0-1");
    delay(&b, 1);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_string_equal(got_within(&b, 1), "UNKNOWN_TOPIC");
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    put(1, 1);
    REFUSED(&a, ACCEPT, 0, UNKNOWN_TOPIC);
    TAKE(&a, 1, "UNKNOWN_TOPIC");
    grow(2);
    TAKE(&a, 2, "0");
}

static void only_committed_records_are_delivered(void **state)
{
    (void)state;
    struct producer p = start(fix, "p", 0);
    struct offsets o;

    for (int i = 0; i < 200; i++) {
        SEND(&p, 0);
    }

    put(1, 1);
    delay(&a, 1);
    assert_int_equal(end(fix, &p, false), STI_OK);
    assert_string_equal(got_within(&a, 100), "200");

    for (int i = 0; i < 45; i++) { /* later, aborts make more runs than a row has slices */
        SEND(&p, 0);
        assert_int_equal(end(fix, &p, i < 5 || i % 2 == 0), STI_OK);
        run_ms(50);
    }

    TAKE(&a, 5, "202 204 206 208 210");
    assert_int_equal(a.batches, 9); /* the markers between them stay */

    while (worker_take(&a, 100)[0] != '\0') {
        assert_int_equal(a.batches, a.records);
    }

    METRIC("deliveries_total", 26);
    ACK(&a, ACCEPT, 200, 290);
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    assert_int_equal(o.out[0].offset, 292);
}

static void a_drain_ends_all_waits(void **state)
{
    (void)state;

    put(1, 1);
    TAKE(&a, 1, "0");
    seen.status = STI_E_UNAVAILABLE;
    worker_prepare(&a, STI_QUEUE_ACCEPT, 0, 0);
    delay(&a, 1);
    delay(&b, 1);
    assert_int_equal(sti_broker_plugin.life->drain(fix->self, 1000, NULL), STI_OK);
    assert_string_equal(got_within(&b, 1), "");
    assert_true(worker_is_done(&a) && a.row.status == STI_E_TIMED_OUT);
    assert_int_equal(worker_send(&b, 1, 0), STI_E_UNAVAILABLE);
}

/* ---- dead letters ---------------------------------------------------------------------------- */

static void the_log_has_the_sum_of_all_drops(void **state)
{
    (void)state;

    fix->conf.groups.keeps_failed = false;
    queue_set(fix, "share.delivery.count.limit", "1");
    put(1, 20);
    TAKE(&a, 20, "0-19");

    for (int i = 0; i < 19; i++) {
        ACK(&a, REJECT, i, i);
    }

    close_both();
    run_ms(11000);
    assert_true(list_is_empty(&node()->queues->groups));
    assert_true(seen.lost == 20 && seen.loss_lines == 2);

    METRIC("dropped_records_total", 20);
    METRIC("failed_records_total", 0);
    open_both();
    TAKE(&a, 1, "");
}

static void a_record_waits_for_its_dead_letter(void **state)
{
    (void)state;

    fake_storage_allow_compacted(fix->fs);
    assert_int_equal(fix_create(fix, "dead", 1, "cleanup.policy", "compact"), STI_OK);
    queue_set(fix, "errors.deadletterqueue.topic.name", "dead");
    put(1, 2);
    TAKE(&a, 2, "0-1");
    ACK(&a, REJECT, 0, 1);
    TAKE(&b, 2, "");
    close_both();
    fix_role(fix, "t", 0, 1, 1); /* a new epoch of the same leader needs no worker either */
    run_ms(3000);
    METRIC("dead_letters_waiting", 2);
    assert_non_null(strstr(seen.condition, "compact"));
    assert_int_equal(fix_alter(fix, "dead", -1, "cleanup.policy", "delete"), STI_OK);

    run_ms(3000);
    assert_int_equal(fix_partition(fix, "dead", 0).high_watermark, 2);
    METRIC("dead_letters_waiting", 0);
    METRIC("dead_letters_total", 2);
    assert_string_equal(seen.condition, "");
    assert_true(list_is_empty(&node()->queues->groups));

    open_both();
    queue_set(fix, "errors.deadletterqueue.topic.name", "t");
    TAKE(&a, 1, "PERMISSION_DENIED");
}

static void an_idle_session_repeats_no_load(void **state)
{
    (void)state;
    static const int failures[] = {STI_E_NOT_FOUND, STI_E_UNAVAILABLE};
    put(1, 1);

    for (size_t i = 0; i < countof(failures); i++) {
        seen.status = failures[i];
        TAKE(&a, 1, "");
        run_ms(3000);
        unsigned loads = seen.loads;
        run_ms(10000);
        assert_int_equal(seen.loads, loads);
    }

    seen.status = STI_OK;
    TAKE(&a, 1, "0");
}

static void each_worker_pays_for_its_dead_letters(void **state)
{
    (void)state;
    static const struct quota_rule rule = {.principal = "User:eve",
                                           .rate[QUOTA_PRODUCE_BYTES] = 2000};
    static const void *const rules[] = {&rule};
    fix->conf.limits.quota.rules = (struct sti_option_rows){.rows = rules, .count = 1};
    assert_int_equal(quota_set(&node()->limits->quota, &fix->conf.limits.quota, NULL), STI_OK);
    assert_int_equal(fix_create(fix, "dead", 1, NULL, NULL), STI_OK);
    queue_set(fix, "errors.deadletterqueue.topic.name", "dead");
    queue_set(fix, "share.delivery.count.limit", "1");
    put(30, 20);

    /* Eve rejects some records, and leaves with the locks of the others. */
    TAKE(&a, 300, "0-299");
    TAKE(&b, 300, "300-599");
    ACK(&a, REJECT, 0, 149);
    worker_close(&a);
    ACK(&b, REJECT, 300, 599);
    run_ms(3000);
    worker_open(fix, &a, &eve);
    assert_in_range(fix_partition(fix, "dead", 0).high_watermark, 301, 400);

    run_ms(60000);
    assert_int_equal(fix_partition(fix, "dead", 0).high_watermark, 600);
}

static void a_new_leader_needs_no_worker_for_dead_letters(void **state)
{
    (void)state;
    fake_storage_allow_compacted(fix->fs);
    assert_int_equal(fix_create(fix, "dead", 1, "cleanup.policy", "compact"), STI_OK);
    queue_set(fix, "errors.deadletterqueue.topic.name", "dead");
    put(1, 2);
    TAKE(&a, 2, "0-1");
    ACK(&a, REJECT, 0, 1);
    close_both();

    fix_role(fix, "t", 0, 2, 2);
    fix_role(fix, BROKER_OFFSETS_TOPIC, 'g' % 2, 2, 2);
    run_ms(3000);
    assert_true(list_is_empty(&node()->queues->groups));
    open_both(); /* they make no call */

    fix_role(fix, "t", 0, 1, 1);
    fix_role(fix, BROKER_OFFSETS_TOPIC, 'g' % 2, 1, 1);
    run_ms(10000);
    METRIC("dead_letters_waiting", 2);
    assert_non_null(strstr(seen.condition, "compact"));

    assert_int_equal(fix_alter(fix, "dead", -1, "cleanup.policy", "delete"), STI_OK);
    run_ms(10000);
    assert_int_equal(fix_partition(fix, "dead", 0).high_watermark, 2);
    assert_int_equal(seen.loads, 2);
}

/* ---- failed records -------------------------------------------------------------------------- */

/* Apply an action with the session of `b`, which has room for two runs.
 * @return such as "3: 0-1 4-4", or the name of an error */
static const char *handle_failed(int action, int64_t first, int64_t last)
{
    static char text[80];
    struct sti_queue_lock runs[2];
    struct sti_queue_failed failed = {.struct_size = sizeof failed,
                                      .action = action,
                                      .topic = "",
                                      .first = first,
                                      .last = last,
                                      .runs = runs,
                                      .run_max = 2};

    b.row.failed = &failed;
    b.row.ack_count = 0;
    b.call.row_count = 1;
    TAKE(&b, 0, "");
    b.row.failed = NULL;

    int status = b.call.status != STI_OK ? b.call.status : b.row.status;
    int len = snprintf(text, sizeof text, "%d:", (int)failed.count);
    for (uint32_t i = 0; i < failed.run_count; i++) {
        len += snprintf(text + len, sizeof text - (size_t)len, " %d-%d", (int)runs[i].first,
                        (int)runs[i].last);
    }
    return status == STI_OK ? text : sti_status_name(status);
}

#define FAILED(action, first, last, expected)                                                      \
    assert_string_equal(handle_failed(STI_QUEUE_FAILED_##action, first, last), expected)

/* Of the offsets 0 to 6, only 2 and 5 are finished. The others have failed. */
static void fail_five_of_seven(void)
{
    queue_set(fix, "share.delivery.count.limit", "1");
    put(7, 1);
    TAKE(&a, 7, "0-6");
    ACK(&a, ACCEPT, 2, 2);
    ACK(&a, ACCEPT, 5, 5);
    ACK(&a, REJECT, 0, 1);
    ACK(&a, RELEASE, 3, 4);
    run_ms(31000); /* the last lock expires */
}

static void a_failed_record_can_be_retried_or_discarded(void **state)
{
    (void)state;
    fail_five_of_seven();
    METRIC("failed_records_total", 5);
    FAILED(LIST, 0, INT64_MAX, "5: 0-1 3-4");
    FAILED(LIST, 4, INT64_MAX, "2: 4-4 6-6");
    FAILED(RETRY, 2, 1, "INVALID_ARGUMENT");
    FAILED(DISCARD + 1, 0, 9, "INVALID_ARGUMENT");

    put(1, 1);
    TAKE(&a, 9, "7");
    FAILED(DISCARD, 0, 0, "1: 0-0");
    FAILED(RETRY, 0, 3, "2: 1-1 3-3");
    ACK(&a, ACCEPT, 7, 7); /* the workers keep their locks */

    TAKE(&b, 9, "1 3");
    ACK(&b, ACCEPT, 1, 1);
    ACK(&b, RELEASE, 3, 3);
    run_ms(50);
    FAILED(LIST, 0, INT64_MAX, "3: 3-4 6-6");
}

static void failed_records_and_their_retry_outlive_the_leader(void **state)
{
    (void)state;
    fail_five_of_seven();
    close_both();
    run_ms(6000); /* for the last line of the log */
    assert_true(list_is_empty(&node()->queues->groups));

    fix_role(fix, "t", 0, 1, 1);
    open_both();
    TAKE(&a, 9, "");
    FAILED(RETRY, 3, 3, "1: 3-3");

    fix_role(fix, "t", 0, 1, 2);
    FAILED(LIST, 0, INT64_MAX, "4: 0-1 4-4");
    TAKE(&a, 9, "3");

    /* A retry that is not stored is not confirmed. */
    seen.status = STI_E_UNAVAILABLE;
    FAILED(RETRY, 0, 0, "TIMED_OUT");
    seen.status = STI_OK;
}

static void a_deleted_failed_record_is_reported(void **state)
{
    (void)state;
    fix->fs->segment_batches = 1;
    fail_five_of_seven();

    delete_before(4);
    FAILED(LIST, 0, INT64_MAX, "2: 4-4 6-6");
    METRIC("deleted_records_total", 3);
}

static void only_a_full_state_of_failed_records_stops_deliveries(void **state)
{
    (void)state;
    enum { POLL = 10000 };
    queue_set(fix, "share.delivery.count.limit", "1");
    put(GROUP_QUEUE_RANGES_MAX / 1000 + 1, 1000);

    for (int64_t next = 0; next < GROUP_QUEUE_RANGES_MAX;) {
        int64_t first = next;
        (void)worker_take(&a, POLL);
        assert_in_range(a.records, 1, POLL);
        next += a.records;
        ACK(&a, RELEASE, first, next - 1);
        run_ms(50);
    }
    TAKE(&a, POLL, "");

    fix_role(fix, "t", 0, 1, 1);
    FAILED(DISCARD, 0, 1, "2: 0-1");
    TAKE(&a, POLL, "100000-100001");
}

static void rejected_records_do_not_stop_deliveries(void **state)
{
    (void)state;
    enum { POLL = 10000, ALL = GROUP_QUEUE_RANGES_MAX + POLL };
    put(ALL / 1000, 1000);

    for (int64_t next = 0; next < ALL; next += a.records) {
        (void)worker_take(&a, POLL);
        uint32_t records = a.records;
        assert_in_range(records, 1, POLL);
        ACK(&a, REJECT, next, next + records - 1);
        run_ms(50);
        a.records = records;
    }

    int64_t failed = queue_metric(fix, "g", "failed_records_total");
    assert_in_range(failed, GROUP_QUEUE_RANGES_MAX / 2, GROUP_QUEUE_RANGES_MAX / 2 + POLL);
    METRIC("dropped_records_total", ALL - failed);
}

static void a_record_that_is_too_large_for_its_dead_letter_is_kept(void **state)
{
    (void)state;
    struct produce_call p;

    assert_int_equal(fix_create(fix, "dead", 1, "max.message.bytes", "1k"), STI_OK);
    queue_set(fix, "errors.deadletterqueue.topic.name", "dead");
    put(1, 1);
    produce_init(&p, STI_ACKS_QUORUM);
    produce_add(&p, "t", 0, 20, 2000, sti_now_ms(&fix->host));
    produce_send(fix, &p);
    produce_wait(&p);
    produce_fini(&p);
    put(1, 1);

    TAKE(&a, 22, "0-21");
    ACK(&a, REJECT, 0, 21);
    run_ms(1000);
    METRIC("dead_letters_total", 22);
    FAILED(LIST, 0, INT64_MAX, "20: 1-20");
}

/* Fail every second one of `count` new records, and accept the others. */
static void fail_scattered(int count)
{
    enum { POLL = 1000 };
    static struct sti_queue_ack acks[POLL];

    queue_set(fix, "share.delivery.count.limit", "1");
    put(count / POLL, POLL);
    for (int first = 0; first < count; first += POLL) {
        (void)worker_take(&a, POLL);
        assert_int_equal(a.records, POLL);
        for (int i = 0; i < POLL; i++) {
            acks[i] = (struct sti_queue_ack){.first = first + i,
                                             .last = first + i,
                                             .type = i % 2 ? STI_QUEUE_ACCEPT : STI_QUEUE_RELEASE};
        }
        worker_prepare(&a, STI_QUEUE_ACCEPT, first, first);
        a.row.acks = acks;
        a.row.ack_count = POLL;
        TAKE(&a, 0, "");
        assert_int_equal(a.row.status, STI_OK);
        run_ms(200);
    }
}

/* Deliver and acknowledge one new record. @return the bytes that store this */
static size_t bytes_of_job(int type, int64_t offset)
{
    put(1, 1);
    (void)worker_take(&a, 1);
    unsigned before = fix->fs->memory;
    assert_int_equal(worker_ack(&a, type, offset, offset), STI_OK);
    run_ms(200);
    return fix->fs->memory - before;
}

static void failed_records_do_not_enlarge_other_writes(void **state)
{
    (void)state;
    enum { RECORDS = 198000, FAILURES = 256 };
    int64_t next = RECORDS;
    size_t bytes = 0;

    fail_scattered(RECORDS);
    assert_in_range(bytes_of_job(STI_QUEUE_ACCEPT, next++), 1, 250);

    for (int i = 0; i < FAILURES; i++) {
        bytes += bytes_of_job(STI_QUEUE_RELEASE, next++);
        assert_in_range(bytes_of_job(STI_QUEUE_ACCEPT, next++), 1, 450);
    }
    assert_in_range(bytes / FAILURES, 1, 6000);

    /* A write does not visit the old ones either, even if the first has failed again. */
    FAILED(RETRY, 0, 0, "1: 0-0");
    TAKE(&a, 1, "0");
    ACK(&a, RELEASE, 0, 0);
    run_ms(1000);
    const struct queue_group *group =
        LIST_OBJECT(list_first(&node()->queues->groups), struct queue_group, node);
    HASH_FOR_EACH (queue, &group->queues, struct queue_partition, node) {
        const struct queue_records *records = &queue->active_state->records;
        assert_int_equal(records->live_from, records->count);
    }

    /* The write that replaces the shelf fails at first. */
    seen.status = STI_E_UNAVAILABLE;
    FAILED(DISCARD, 2, 2, "TIMED_OUT");
    seen.status = STI_OK;
    run_ms(3000);
    unsigned loads = seen.loads;
    (void)bytes_of_job(STI_QUEUE_RELEASE, next);
    assert_int_equal(seen.loads, loads);

    close_both();
    fix_restart(fix);
    run_ms(2000);
    open_both();
    FAILED(LIST, 0, INT64_MAX, "99256: 0-0 4-4");
}

/* ---- limits ---------------------------------------------------------------------------------- */

static int deny_eve(void *self, const struct sti_request *request, int operation, int resource,
                    const char *name, struct sti_err *err)
{
    (void)self, (void)operation, (void)name, (void)err;
    return request == &eve && resource == seen.denied ? STI_E_PERMISSION_DENIED : STI_OK;
}

static void rights_are_checked_after_a_wait(void **state)
{
    (void)state;
    static const struct sti_auth guard = {.iface.struct_size = sizeof guard, .authorize = deny_eve};
    struct sti_queue_session *session;

    node()->limits->auth.vtable = &guard.iface;
    node()->limits->has_auth = true;

    for (int i = 0; i < 2; i++) {
        seen.denied = -1;
        delay(&a, 1);
        delay(&b, 1);
        seen.denied = i == 0 ? STI_RESOURCE_TOPIC : STI_RESOURCE_GROUP;
        put(1, 1);
        assert_string_equal(got_within(&a, 1), i == 0 ? "PERMISSION_DENIED" : "");
        assert_string_equal(got_within(&b, 1), i == 0 ? "0" : "1");

        REFUSED(&a, ACCEPT, 0, PERMISSION_DENIED);
        run_ms(100); /* the pause after an error */
    }

    assert_int_equal(fix->vt->queue_open(fix->self, &eve, "g", &session, NULL),
                     STI_E_PERMISSION_DENIED);
    node()->limits->has_auth = false;
}

static void the_quota_pays_for_what_is_sent(void **state)
{
    (void)state;
    static const struct quota_rule rule = {.principal = "User:eve",
                                           .rate[QUOTA_FETCH_BYTES] = 9000};
    static const void *const rules[] = {&rule};
    struct quota *quota = &node()->limits->quota;

    fix->conf.limits.quota.rules = (struct sti_option_rows){.rows = rules, .count = 1};
    assert_int_equal(quota_set(quota, &fix->conf.limits.quota, NULL), STI_OK);
    put(10, 2);
    uint64_t before = quota_left(quota, &eve, QUOTA_FETCH_BYTES, virtual_host_now_us(vh));
    TAKE(&a, 1, "0");
    assert_in_range(before - quota_left(quota, &eve, QUOTA_FETCH_BYTES, virtual_host_now_us(vh)), 1,
                    a.call.fetched[0]->bytes + 1); /* the rest is rounded down */

    TAKE(&b, 20, "1-19");
    delay(&a, 1);
    delay(&b, 1);
    (void)quota_charge(quota, &eve, QUOTA_FETCH_BYTES, 1000000, virtual_host_now_us(vh));
    put(1, 2);
    assert_string_equal(got_within(&b, 1), "20");
    assert_string_equal(worker_wait(&a), "");
    assert_int_equal(worker_send(&a, 1, 0), STI_E_THROTTLED);

    worker_prepare(&a, STI_QUEUE_ACCEPT, 0, 0);
    TAKE(&a, 1, "");
    METRIC("accepts_total", 1);
}

static void a_client_without_memory_does_not_stop_others(void **state)
{
    (void)state;
    struct pool_account *account = pool_open(&node()->groups->state, eve.principal);
    struct sti_queue_session *session;

    TAKE(&a, 1, "");
    put(1, 5000);
    uint64_t filled = account->pool->limits.per_client - 20000;
    pool_force(account, filled);
    (void)worker_take(&a, 5000);
    assert_in_range(a.records, 1, 16);

    pool_force(account, 20000);
    assert_int_equal(fix->vt->queue_open(fix->self, &eve, "g", &session, NULL),
                     STI_E_RESOURCE_EXHAUSTED);

    (void)worker_take(&b, 5000);
    assert_int_equal(a.records + b.records, 5000);
    pool_give(account, filled + 20000);
    close_both();
    assert_in_range(pool_held(account), 0, 500); /* the stored state */

    pool_close(account);
    open_both();
}

static void locks_leave_memory_for_workers_and_other_partitions(void **state)
{
    (void)state;
    grow(2);
    struct pool_account *account = pool_open(&node()->groups->state, eve.principal);
    uint64_t share = account->pool->limits.per_client, filled = share / 4 * 3 - 60000;
    pool_force(account, filled);
    put(1, 9000);

    int64_t locked = 0;
    while (worker_take(&a, 5000)[0] != '\0') {
        locked += a.records;
    }
    assert_in_range(locked, 500, 2500);

    /* Even with a full share, the first partition does not block the second. */
    pool_force(account, share / 2);
    (void)fix_produce(fix, "t", 1, 3);
    TAKE(&a, 5, "1:0-2");

    /* One slow job does not keep the memory of the others. */
    uint64_t held = pool_held(account);
    ACK(&a, ACCEPT, 1, locked - 1);
    assert_true(pool_held(account) + (uint64_t)locked * sizeof(struct queue_record) / 2 < held);

    pool_give(account, filled + share / 2);
    pool_close(account);
}

static void the_series_of_groups_are_limited(void **state)
{
    (void)state;
    struct sti_queue_session *sessions[2];

    fix->conf.topics.metrics_topics_max = 2;
    for (int i = 0; i < 2; i++) {
        const char *first = i == 0 ? "x" : "y", *second = i == 0 ? "y" : "x";
        assert_int_equal(fix->vt->queue_open(fix->self, &eve, first, &sessions[0], NULL), STI_OK);
        assert_int_equal(fix->vt->queue_open(fix->self, &eve, second, &sessions[1], NULL), STI_OK);

        fix->vt->queue_close(fix->self, sessions[0]);
        fix->vt->queue_close(fix->self, sessions[1]);
        run_ms(1);
        assert_int_equal(queue_metric(fix, first, "accepts_total"), 0);
        assert_int_equal(queue_metric(fix, second, "accepts_total"), -1);
    }
}

#define QUEUE_TEST(name) cmocka_unit_test_setup_teardown(name, setup_queue, teardown_queue)

int main(void)
{
    const struct CMUnitTest tests[] = {
        QUEUE_TEST(workers_share_a_partition),
        QUEUE_TEST(a_lock_ends_by_time_or_with_its_session),
        QUEUE_TEST(a_late_worker_gets_what_it_can_finish),
        QUEUE_TEST(released_records_come_back_together),
        QUEUE_TEST(a_batch_takes_two_polls_after_three_crashes),
        QUEUE_TEST(crashes_halve_a_poll_from_half_of_the_limit),
        QUEUE_TEST(a_worker_does_not_wait_between_suspects),
        QUEUE_TEST(the_backoff_follows_a_lost_lock),
        QUEUE_TEST(the_last_retry_is_alone),
        QUEUE_TEST(locks_leave_memory_for_workers_and_other_partitions),
        QUEUE_TEST(a_backoff_doubles_and_outlives_the_sessions),
        QUEUE_TEST(the_limit_counts_records_and_not_their_distance),
        QUEUE_TEST(only_the_writes_of_large_states_are_paced),
        QUEUE_TEST(cancelled_and_returned_deliveries_do_not_count),
        QUEUE_TEST(a_forgotten_partition_keeps_its_locks),
        QUEUE_TEST(a_thousand_workers_take_turns),
        QUEUE_TEST(idle_partitions_cost_little_and_busy_ones_take_turns),
        QUEUE_TEST(a_lasting_error_is_repeated_after_a_pause),
        QUEUE_TEST(a_slow_read_delays_others_only_briefly),
        QUEUE_TEST(acknowledgements_wait_for_their_write),
        QUEUE_TEST(locks_outlive_the_coordinator),
        QUEUE_TEST(a_refused_write_loads_again),
        QUEUE_TEST(a_reset_and_a_deletion_drop_the_state),
        QUEUE_TEST(a_new_leader_continues_from_the_stored_state),
        QUEUE_TEST(the_state_is_cut_where_the_log_has_lost_its_tail),
        QUEUE_TEST(deleted_records_are_counted_and_logged),
        QUEUE_TEST(a_topic_that_is_created_again_starts_again),
        QUEUE_TEST(only_committed_records_are_delivered),
        QUEUE_TEST(a_drain_ends_all_waits),
        QUEUE_TEST(the_log_has_the_sum_of_all_drops),
        QUEUE_TEST(a_record_waits_for_its_dead_letter),
        QUEUE_TEST(a_failed_record_can_be_retried_or_discarded),
        QUEUE_TEST(failed_records_and_their_retry_outlive_the_leader),
        QUEUE_TEST(failed_records_do_not_enlarge_other_writes),
        QUEUE_TEST(a_deleted_failed_record_is_reported),
        QUEUE_TEST(only_a_full_state_of_failed_records_stops_deliveries),
        QUEUE_TEST(rejected_records_do_not_stop_deliveries),
        QUEUE_TEST(a_record_that_is_too_large_for_its_dead_letter_is_kept),
        QUEUE_TEST(an_idle_session_repeats_no_load),
        QUEUE_TEST(each_worker_pays_for_its_dead_letters),
        QUEUE_TEST(a_new_leader_needs_no_worker_for_dead_letters),
        QUEUE_TEST(rights_are_checked_after_a_wait),
        QUEUE_TEST(the_quota_pays_for_what_is_sent),
        QUEUE_TEST(a_client_without_memory_does_not_stop_others),
        QUEUE_TEST(the_series_of_groups_are_limited),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
