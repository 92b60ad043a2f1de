/* test_transaction_offsets.c -- offsets of the group "g" that are committed in transactions. */
#include <stdio.h>
#include <string.h>

#include "broker/groups/commits.h"
#include "broker/groups/shard.h"
#include "transaction_fixture.h"

static void txn_commit_init(struct offsets *o, struct producer *p, const struct reader *r,
                            int32_t partition, int64_t offset)
{
    offsets_init(o, STI_GROUP_COMMIT, "g", r);
    offsets_add(o, "t", partition, offset);
    o->rows[0].metadata = "note";
    o->call.transaction = &p->t;
    o->call.request = &p->request;
}

static int txn_commit(struct fixture *fix, struct producer *p, const struct reader *r,
                      int32_t partition, int64_t offset)
{
    struct offsets o;
    txn_commit_init(&o, p, r, partition, offset);
    int rc = offsets_run(fix, &o);
    return rc != STI_OK ? rc : o.rows[0].status;
}

#define TXN_COMMIT(p, r, partition, offset)                                                        \
    assert_int_equal(txn_commit(fix, p, r, partition, offset), STI_OK)
#define END(p, commit) assert_int_equal(end(fix, p, commit), STI_OK)

/* Return the offset of a partition, or the error of its row. */
static int64_t stable(struct fixture *fix, int32_t partition, uint32_t flag)
{
    struct offsets o;

    offsets_init(&o, STI_GROUP_OFFSETS, "g", NULL);
    offsets_add(&o, "t", partition, 0);
    o.call.flags = flag;
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    return o.rows[0].status != STI_OK ? o.rows[0].status : o.rows[0].offset;
}

static void send_call(struct fixture *fix, struct offsets *o)
{
    assert_int_equal(fix->vt->group_call(fix->self, &o->call, NULL), STI_OK);
    virtual_host_run(vh, MOMENT_US);
}

static void offsets_count_with_the_commit_marker(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    struct offsets o;

    assert_int_equal(commit(fix, NULL, 0, 1), STI_OK);
    for (int64_t offset = 2; offset < 6; offset++) { /* aborts and commits; two with a restart */
        bool commits = offset % 2 == 1;
        int64_t before = committed(fix, 0);
        TXN_COMMIT(&p, NULL, 0, 100);
        TXN_COMMIT(&p, NULL, 0, offset);

        if (offset > 3) {
            fix_restart(fix);
        }

        assert_int_equal(committed(fix, 0), before);
        assert_int_equal(stable(fix, 0, STI_GROUP_REQUIRE_STABLE), STI_E_UNSTABLE_OFFSET);
        assert_int_equal(stable(fix, 1, STI_GROUP_AWAIT_STABLE), -1);

        END(&p, commits);
        assert_int_equal(stable(fix, 0, STI_GROUP_AWAIT_STABLE), commits ? offset : before);
        fix_restart(fix);
        assert_int_equal(stable(fix, 0, STI_GROUP_REQUIRE_STABLE), commits ? offset : before);
    }

    TXN_COMMIT(&p, NULL, 1, 7);
    offsets_init(&o, STI_GROUP_OFFSETS, "g", NULL);
    o.call.flags = STI_GROUP_KAFKA | STI_GROUP_REQUIRE_STABLE;
    o.call.rows = NULL;
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    assert_true(o.count == 2 && o.out[0].status == STI_OK && o.out[0].metadata_len == 4);
    assert_int_equal(o.out[1].status, STI_E_UNSTABLE_OFFSET);
    assert_int_equal(stable(fix, 1, STI_GROUP_AWAIT_STABLE), STI_E_UNSTABLE_OFFSET);

    virtual_host_run(vh, TIMEOUT_MS * 1000);
    assert_int_equal(stable(fix, 1, STI_GROUP_REQUIRE_STABLE), -1);
}

/* Another node may have taken over, and committed later offsets. */
static void a_coordinator_that_cannot_write_gives_no_stable_offset(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    struct offsets o;

    TXN_COMMIT(&p, NULL, 0, 7);
    END(&p, true);
    assert_int_equal(stable(fix, 0, STI_GROUP_AWAIT_STABLE), 7);
    int32_t index = shard_of_g(fix)->base.index;

    for (int32_t i = 0; i < 2; i++) { /* the second load replays the write of the first read */
        fix_role_begin(fix, BROKER_OFFSETS_TOPIC, index, fix->node.node_id, 2);
        virtual_host_run(vh, TICK_US);
        assert_int_equal(stable(fix, 0, STI_GROUP_REQUIRE_STABLE), 7);
    }

    fix->fr->hold = true;
    offsets_init(&o, STI_GROUP_OFFSETS, "g", NULL);
    offsets_add(&o, "t", 0, 0);
    o.call.flags = STI_GROUP_REQUIRE_STABLE;
    send_call(fix, &o);
    assert_int_equal(committed(fix, 0), 7); /* other reads do not wait */

    fix_role_begin(fix, BROKER_OFFSETS_TOPIC, index, 2, 2);
    flag_wait(&o.done, 1);
    assert_int_not_equal(o.call.status, STI_OK);
}

static void the_later_record_wins(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0), q = start(fix, "b", 0);

    TXN_COMMIT(&p, NULL, 0, 1);
    TXN_COMMIT(&p, NULL, 1, 1);
    assert_int_equal(commit(fix, NULL, 0, 2), STI_OK);

    TXN_COMMIT(&q, NULL, 1, 3);
    END(&q, true);
    END(&p, true);

    for (int i = 0; i < 2; i++) {
        assert_int_equal(stable(fix, 0, STI_GROUP_AWAIT_STABLE), 2);
        assert_int_equal(stable(fix, 1, STI_GROUP_AWAIT_STABLE), 3);
        fix_restart(fix);
    }
}

static void a_commit_overtakes_no_earlier_one(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    struct offsets o;

    TXN_COMMIT(&p, NULL, 0, 1);
    shard_of_g(fix)->retry_us = sti_now_us(&fix->host) + TICK_US;
    offsets_init(&o, STI_GROUP_COMMIT, "g", NULL);
    offsets_add(&o, "t", 0, 2);
    send_call(fix, &o);
    TXN_COMMIT(&p, NULL, 0, 3);
    END(&p, true);
    flag_wait(&o.done, 1);
    assert_int_equal(stable(fix, 0, STI_GROUP_AWAIT_STABLE), 3);
}

static void a_refused_commit_changes_nothing(void **state)
{
    struct fixture *fix = *state;
    struct producer zombie = start(fix, "a", 0), p = start(fix, "a", 0);
    struct producer old = start(fix, "b", STI_TRANSACTION_EXPLICIT);
    struct offsets o;

    txn_commit_init(&o, &p, NULL, 0, 1);
    offsets_add(&o, "t", 2, 1);
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    assert_true(o.rows[0].status == STI_E_CANCELLED && o.rows[1].status == STI_E_UNKNOWN_PARTITION);

    txn_commit_init(&o, &zombie, NULL, 0, 1);
    assert_int_equal(offsets_run(fix, &o), STI_E_FENCED);
    assert_true(o.call.transaction_refused);
    assert_int_equal(txn_commit(fix, &old, NULL, 0, 1), STI_E_NO_TRANSACTION);

    p.t.id = "b";
    assert_int_equal(txn_commit(fix, &p, NULL, 0, 1), STI_E_UNKNOWN_PRODUCER);
    assert_int_equal(stable(fix, 0, STI_GROUP_REQUIRE_STABLE), -1);

    virtual_host_run(vh, 2 * TICK_US);
    assert_int_equal(atomic_load(&((struct broker *)fix->self)->groups->state.used), 0);
}

static void a_pending_partition_goes_to_no_grpc_member(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    struct reader a, b;

    for (int64_t round = 1; round <= 3; round++) { /* the last one restarts a static member */
        reader_init(&a, "g", "t");
        a.call.instance_id = "i";
        reader_await(fix, &a, 2);
        TXN_COMMIT(&p, &a, 1, round);

        if (round < 3) {
            leave(fix, &a);
        }
        if (round == 2) {
            fix_restart(fix);
        }

        reader_init(&b, "g", "t");
        b.call.instance_id = "i";
        reader_await(fix, &b, 1);
        assert_int_equal(b.rows[0].partition, 0);
        assert_int_equal(txn_commit(fix, &p, &a, 1, 9), STI_E_UNKNOWN_MEMBER);
        assert_int_equal(txn_commit(fix, &p, &b, 1, 9), STI_E_FENCED);

        END(&p, true);
        reader_await(fix, &b, 2);
        assert_int_equal(b.rows[1].offset, round);

        leave(fix, &b);
    }
}

static void a_kafka_member_gets_a_pending_partition(void **state)
{
    static struct sti_group_heartbeat heartbeat = {.struct_size = sizeof heartbeat};
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    struct reader r;
    struct offsets o;

    TXN_COMMIT(&p, NULL, 0, 1);
    reader_init(&r, "g", "t");
    snprintf(r.id, sizeof r.id, "k");
    r.call.heartbeat = &heartbeat;
    reader_await(fix, &r, 2);

    const int32_t epochs[] = {r.epoch + 1, r.epoch, -1}; /* the last one names no member */
    for (int i = 0; i < 3; i++) {
        txn_commit_init(&o, &p, i < 2 ? &r : NULL, 0, i);
        o.call.flags = STI_GROUP_KAFKA;
        o.call.member_epoch = epochs[i];
        assert_int_equal(offsets_run(fix, &o), i == 0 ? STI_E_UNKNOWN_EPOCH : STI_OK);
    }

    txn_commit_init(&o, &p, &r, 0, 9);
    o.call.flags = STI_GROUP_KAFKA;
    o.call.member_epoch = r.epoch - 1; /* it did not have the partition then */
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    assert_int_equal(o.rows[0].status, STI_E_STALE_EPOCH);

    END(&p, true);
    assert_int_equal(stable(fix, 0, STI_GROUP_AWAIT_STABLE), 2);
}

static void reset_deletion_and_expiry_wait(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    struct offsets o;

    fix->conf.groups.keeps_expired = false;
    fix->conf.groups.retention_ms = 1000;
    TXN_COMMIT(&p, NULL, 0, 1);
    offsets_init(&o, STI_GROUP_RESET, "g", NULL);
    offsets_add(&o, "t", 0, 0);
    assert_int_equal(offsets_run(fix, &o), STI_E_UNSTABLE_OFFSET);
    assert_int_equal(expired_groups, 0);

    offsets_init(&o, STI_GROUP_DELETE, "g", NULL);
    send_call(fix, &o);
    assert_int_equal(flag_get(&o.done), 0);

    END(&p, true);
    flag_wait(&o.done, 1);
    assert_int_equal(o.call.status, STI_OK);

    fix_restart(fix);
    assert_int_equal(committed(fix, 0), -1);
    TXN_COMMIT(&p, NULL, 0, 1);
    offsets_init(&o, STI_GROUP_DELETE, "g", NULL);
    send_call(fix, &o);
    fix_restart(fix); /* it ends the wait */
    assert_int_equal(o.call.status, STI_E_UNAVAILABLE);
}

static void later_transactions_do_not_starve_a_read(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0), q = start(fix, "b", 0);
    struct offsets o;

    TXN_COMMIT(&p, NULL, 0, 1);
    offsets_init(&o, STI_GROUP_OFFSETS, "g", NULL);
    offsets_add(&o, "t", 0, 0);
    o.call.flags = STI_GROUP_AWAIT_STABLE;
    send_call(fix, &o);
    TXN_COMMIT(&q, NULL, 0, 2);
    END(&p, true);
    flag_wait(&o.done, 1);
    assert_true(o.rows[0].status == STI_OK && o.rows[0].offset == 1);
}

static void a_read_that_resumes_after_a_reload_is_not_stable(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    struct offsets o;

    TXN_COMMIT(&p, NULL, 0, 1);
    offsets_init(&o, STI_GROUP_OFFSETS, "g", NULL);
    offsets_add(&o, "t", 0, 0);
    o.call.flags = STI_GROUP_AWAIT_STABLE;
    send_call(fix, &o);

    struct state_topic_queue *queue = &shard_of_g(fix)->base.calls;
    queue->posted = true; /* its calls wait */
    shard_of_g(fix)->base.leader_epoch--;
    virtual_host_run(vh, TICK_US);
    assert_true(shard_of_g(fix)->base.state == COORDINATOR_SERVING && flag_get(&o.done) == 0);

    fix->host.strand_post(fix->host.ctx, queue->strand, &queue->task);
    flag_wait(&o.done, 1);
    assert_int_equal(o.rows[0].status, STI_E_UNSTABLE_OFFSET);
}

/* A check would find that the caller has gone. The timer is kept from running. */
static void a_marker_checks_only_the_waiting_calls_of_its_group(void **state)
{
    struct fixture *fix = *state;
    const struct broker *broker = fix->self;
    struct producer p = start(fix, "a", 0), q = start(fix, "b", 0);
    struct offsets o, other;

    TXN_COMMIT(&p, NULL, 0, 1);
    txn_commit_init(&other, &q, NULL, 0, 2);
    other.call.group = "e"; /* in the same shard */
    assert_int_equal(offsets_run(fix, &other), STI_OK);

    struct group_shard *shard = shard_of_g(fix);
    struct sti_request gone = p.request;
    offsets_init(&o, STI_GROUP_OFFSETS, "g", NULL);
    offsets_add(&o, "t", 0, 0);
    o.call.flags = STI_GROUP_AWAIT_STABLE;
    o.call.request = &gone;
    send_call(fix, &o);
    shard->base.rest_us = sti_now_us(broker->host) + 2 * TICK_US;
    gone.cancelled = 1;
    END(&q, true);
    virtual_host_run(vh, MOMENT_US);
    assert_true(list_is_empty(&group_find(&shard->groups, "e")->txn_commits));
    assert_int_equal(flag_get(&o.done), 0);

    END(&p, true);
    virtual_host_run(vh, MOMENT_US);
    assert_int_equal(flag_get(&o.done), 1);
}

static void many_waiting_calls_of_a_group_are_resumed(void **state)
{
    enum { CALLS = 70 };
    static struct offsets o[CALLS];
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    TXN_COMMIT(&p, NULL, 0, 1);

    for (int i = 0; i < CALLS; i++) {
        offsets_init(&o[i], STI_GROUP_OFFSETS, "g", NULL);
        offsets_add(&o[i], "t", 0, 0);
        o[i].call.flags = STI_GROUP_AWAIT_STABLE;
        assert_int_equal(fix->vt->group_call(fix->self, &o[i].call, NULL), STI_OK);
    }

    END(&p, true);
    virtual_host_run(vh, MOMENT_US);

    for (int i = 0; i < CALLS; i++) {
        assert_true(flag_get(&o[i].done) == 1 && o[i].rows[0].offset == 1);
    }
}

static void a_deleted_topic_takes_its_pending_offsets_along(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);

    TXN_COMMIT(&p, NULL, 0, 1);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);

    virtual_host_run(vh, TICK_US);
    assert_int_equal(commit(fix, NULL, 1, 2), STI_OK);
    END(&p, true);

    for (int i = 0; i < 2; i++) {
        virtual_host_run(vh, MOMENT_US);
        assert_int_equal(stable(fix, 0, STI_GROUP_REQUIRE_STABLE), -1);
        assert_int_equal(committed(fix, 1), 2);
        fix_restart(fix);
    }
}

/* The batch has "g" when it finds that a topic of "i" is deleted. That cancels a write of a
 * producer whose earlier transaction has ended, which a partition of "g" waits for. */
static void a_cancelled_write_puts_no_group_into_a_batch_twice(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    struct reader a, b, c;
    struct offsets o;

    assert_int_equal(fix_create(fix, "u", 1, NULL, NULL), STI_OK);
    TXN_COMMIT(&p, NULL, 1, 1);
    reader_init(&a, "g", "t");
    reader_await(fix, &a, 1);

    struct group_shard *shard = shard_of_g(fix);
    shard->base.rest_us = sti_now_us(&fix->host) + 2 * TICK_US; /* the shard learns of no marker */
    shard->base.check_posted = true;
    END(&p, true);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_ADD_GROUP, 0), STI_OK);

    FAKE_SET(fix->fr, hold, true);
    txn_commit_init(&o, &p, NULL, 0, 1);
    o.call.group = "i";
    o.rows[0].topic = "u";
    send_call(fix, &o);
    assert_int_equal(fix_delete(fix, "u"), STI_OK);

    shard->retry_us = GROUP_NEVER;
    reader_init(&b, "i", "t");
    reader_send(fix, &b);
    reader_init(&c, "g", "t");
    reader_send(fix, &c);
    shard->retry_us = 0;
    assert_int_equal(committed(fix, 0), 0); /* any call starts the write */
    assert_int_equal(flag_get(&o.done), 1);

    shard->base.check_posted = false;
    FAKE_SET(fix->fr, hold, false);
    fake_replication_release(fix->fr);
    flag_wait(&b.done, 1);
    flag_wait(&c.done, 1);
    assert_int_equal(stable(fix, 1, STI_GROUP_AWAIT_STABLE), 1);
}

static void a_batch_that_is_not_acknowledged_stays_pending(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    struct offsets o;

    TXN_COMMIT(&p, NULL, 0, 1);
    FAKE_SET(fix->fr, hold, true);
    txn_commit_init(&o, &p, NULL, 1, 2);
    send_call(fix, &o);
    flag_wait(&o.done, 1);
    assert_int_equal(o.call.status, STI_E_UNAVAILABLE);

    FAKE_SET(fix->fr, hold, false);
    END(&p, true);
    assert_int_equal(stable(fix, 1, STI_GROUP_AWAIT_STABLE), 2);
}

static void a_delayed_commit_is_refused(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", STI_TRANSACTION_EXPLICIT | STI_TRANSACTION_SAME_CONNECTION);
    struct offsets o;

    assert_int_equal(call(fix, &p, STI_TRANSACTION_ADD_GROUP, 0), STI_OK);
    virtual_host_run(vh, TICK_US);

    const uint64_t connections[] = {1, 1, 2};
    for (int i = 0; i < 3; i++) {
        p.request.connection = connections[i];
        p.request.received_us = sti_now_us(&fix->host);
        txn_commit_init(&o, &p, NULL, 0, i);
        send_call(fix, &o);
        assert_int_equal(o.call.status, i == 1 ? STI_OK : STI_E_UNAVAILABLE);
        assert_int_equal(o.call.leader_hint, i == 1 ? -1 : 1);
        virtual_host_run(vh, TICK_US);
    }

    END(&p, true);
    assert_int_equal(stable(fix, 0, STI_GROUP_AWAIT_STABLE), 1);
}

static void pending_offsets_count_against_the_limit(void **state)
{
    struct fixture *fix = *state;

    fix->conf.groups.bytes_max = fix_total_for(fix, 20000);
    fix_restart(fix);
    struct producer eve = start(fix, "a", 0), bob = start(fix, "b", 0);
    int count = 0;
    eve.request.principal = "User:eve";

    while (txn_commit(fix, &eve, NULL, 0, count) == STI_OK) {
        count++;
    }

    assert_in_range(count, 2, 20000 / GROUP_TXN_COMMIT_BYTES);
    fix_restart(fix);
    assert_int_equal(txn_commit(fix, &eve, NULL, 0, 1), STI_E_RESOURCE_EXHAUSTED);

    TXN_COMMIT(&bob, NULL, 1, 1);
    END(&bob, true);
    assert_int_equal(stable(fix, 1, STI_GROUP_AWAIT_STABLE), 1);

    END(&eve, false);
    virtual_host_run(vh, MOMENT_US);
    TXN_COMMIT(&eve, NULL, 0, 1);
}

static uint64_t held_by(struct fixture *fix, const char *owner)
{
    struct pool_account *account = pool_open(&((struct broker *)fix->self)->groups->state, owner);
    uint64_t held = pool_held(account) + pool_held(account->companion);
    pool_close(account);
    return held;
}

static void a_commit_pays_for_its_batch_until_it_is_written(void **state)
{
    enum { BUILDER_BYTES = 4096 };
    struct fixture *fix = *state;
    struct producer eve = start(fix, "a", 0);
    struct offsets o;
    eve.request.principal = "User:eve";
    TXN_COMMIT(&eve, NULL, 0, 1);

    uint64_t before = held_by(fix, "User:eve");
    shard_of_g(fix)->retry_us = sti_now_us(&fix->host) + TICK_US;
    txn_commit_init(&o, &eve, NULL, 0, 2);
    send_call(fix, &o);

    uint64_t waiting = held_by(fix, "User:eve") - before;
    virtual_host_run(vh, 2 * TICK_US);
    flag_wait(&o.done, 1);
    assert_int_equal(o.call.status, STI_OK);
    assert_true(waiting > GROUP_TXN_COMMIT_BYTES + BUILDER_BYTES);
    assert_in_range(held_by(fix, "User:eve") - before, GROUP_TXN_COMMIT_BYTES, BUILDER_BYTES);
}

static void a_load_does_not_charge_pending_offsets_to_the_owner_of_their_topic(void **state)
{
    struct fixture *fix = *state;
    struct producer eve = start(fix, "a", 0), bob = start(fix, "b", 0);
    struct offsets o;

    eve.request.principal = "User:eve";
    bob.request.principal = "User:bob";
    TXN_COMMIT(&bob, NULL, 1, 1);
    END(&bob, true);
    assert_int_equal(stable(fix, 1, STI_GROUP_AWAIT_STABLE), 1);

    uint64_t before = held_by(fix, "User:bob");
    for (int64_t offset = -1; offset < 1; offset++) { /* the first is a tombstone */
        txn_commit_init(&o, &eve, NULL, 0, offset);
        o.rows[0].metadata = NULL;
        o.call.flags = STI_GROUP_KAFKA;
        o.call.member_epoch = -1;
        assert_int_equal(offsets_run(fix, &o), STI_OK);
    }

    fix_restart(fix);
    assert_int_equal(stable(fix, 0, STI_GROUP_REQUIRE_STABLE), STI_E_UNSTABLE_OFFSET);
    assert_int_equal(held_by(fix, "User:bob"), before);
    assert_true(held_by(fix, "User:eve") > GROUP_TXN_COMMIT_BYTES);
}

static void marked(struct broker_marker *marker, int status)
{
    (void)marker;
    (void)status;
}

/* Any producer can send markers to a partition whose groups are not loaded yet. */
static void markers_do_not_delay_a_load(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    static struct broker_marker markers[3];

    assert_int_equal(commit(fix, NULL, 0, 1), STI_OK);
    FAKE_SET(fix->fr, hold, true);
    struct group_shard *shard = shard_of_g(fix);
    struct broker_partition *part = shard->base.part;

    struct fake_replication_partition replica =
        fake_replication_partition(fix->fr, BROKER_OFFSETS_TOPIC, part->index);
    for (int i = 0; i < 3; i++) { /* the watermark is always one marker behind */
        int64_t end = atomic_load(&part->offsets.written_end);
        markers[i].done = marked;
        broker_partition_ref(part);
        broker_marker_init(&markers[i], part,
                           &(struct broker_decision){.producer_id = p.t.producer_id});
        assert_int_equal(broker_log_append(part, &markers[i].batch, BROKER_APPEND_NEW, NULL),
                         STI_OK);

        virtual_host_run(vh, MOMENT_US);
        replica.ops->set_high_watermark(replica.ctx, replica.role.generation, end, 1, 1);
        shard->base.leader_epoch -= i == 0; /* the next tick starts a new load */
        virtual_host_run(vh, TICK_US);
        assert_int_equal(shard->base.state, i == 0 ? COORDINATOR_LOADING : COORDINATOR_SERVING);
    }

    FAKE_SET(fix->fr, hold, false);
    fake_replication_release(fix->fr);
    assert_int_equal(committed(fix, 0), 1);
}

static void lag_skips_markers_and_aborted_batches(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    struct offsets o;

    SEND(&p, 0);
    TXN_COMMIT(&p, NULL, 0, 1);
    END(&p, true);
    SEND(&p, 0);
    END(&p, false);

    for (int open = 0; open < 2; open++) {
        virtual_host_run(vh, MOMENT_US);
        assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
        assert_true(o.out[0].offset == 1 && o.out[0].start == 4 && o.out[0].end == 4 + open);
        assert_int_equal(o.out[0].lag_ms > 0, open);
        SEND(&p, 0);
    }

    offsets_init(&o, STI_GROUP_RESET, "g", NULL);
    offsets_add(&o, "t", 0, 0);
    o.call.start = (struct sti_group_start){.timestamp_ms = STI_OFFSET_LATEST, .offset = -1};
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    assert_int_equal(committed(fix, 0), 4);
}

/* Return the kind of the group's only wait, which must be for `p`; or -1. */
static int32_t wait_kind(struct fixture *fix, const struct producer *p)
{
    struct offsets o;
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    assert_true(o.waits == 0 || (o.waits == 1 && o.wait.producer_id == p->t.producer_id));
    return o.waits == 0 ? -1 : o.wait.kind;
}

static void a_description_has_only_old_transactions_that_delay_the_group(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    for (int i = 0; i < 3; i++) { /* one is always open, but each is short */
        SEND(&p, 0);
        assert_int_equal(commit(fix, NULL, 0, 2 * i), STI_OK);
        virtual_host_run(vh, 4000000);
        assert_int_equal(wait_kind(fix, &p), -1);
        END(&p, true);
    }

    SEND(&p, 0);
    virtual_host_run(vh, 5100000);

    const int32_t kinds[] = {STI_WAIT_AHEAD, STI_WAIT_RECORDS, STI_WAIT_RECORDS, -1};
    for (int i = 0; i < 4; i++) { /* at a record, a marker, the transaction, and behind it */
        assert_int_equal(commit(fix, NULL, 0, 4 + i), STI_OK);
        assert_int_equal(wait_kind(fix, &p), kinds[i]);
    }

    END(&p, false);
    TXN_COMMIT(&p, NULL, 1, 0);
    assert_int_equal(wait_kind(fix, &p), -1);

    virtual_host_run(vh, 5100000);
    assert_int_equal(wait_kind(fix, &p), STI_WAIT_OFFSETS);
    END(&p, true);
    virtual_host_run(vh, MOMENT_US);
    assert_int_equal(wait_kind(fix, &p), -1);
}

/* The load finds the commit in the log, so the end of its write must not add it too. */
static void a_commit_that_is_written_during_a_reload_counts_once(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0), q = start(fix, "b", 0);
    struct offsets o;

    TXN_COMMIT(&q, NULL, 1, 1);
    TXN_COMMIT(&p, NULL, 0, 1);
    FAKE_SET(fix->fs, hold_appends, true); /* the unload cannot cancel the write */
    txn_commit_init(&o, &p, NULL, 1, 2);
    send_call(fix, &o);

    shard_of_g(fix)->base.leader_epoch--;
    virtual_host_run(vh, TICK_US);
    FAKE_SET(fix->fs, hold_appends, false);
    assert_int_equal(fake_storage_release_appends(fix->fs), 1);
    flag_wait(&o.done, 1);
    virtual_host_run(vh, TICK_US);

    END(&p, true);
    assert_int_equal(stable(fix, 0, STI_GROUP_AWAIT_STABLE), 1);
    assert_int_equal(stable(fix, 1, STI_GROUP_REQUIRE_STABLE), STI_E_UNSTABLE_OFFSET);
}

struct late_settle {
    struct sti_task task;
    struct group_shard *shard;
};

/* Look for markers as a shard does that has not noticed an election yet. */
static void late_settle_run(struct sti_task *task)
{
    struct group_shard *shard = STI_CONTAINER_OF(task, struct late_settle, task)->shard;

    shard->base.leader_epoch--;
    group_txn_settle(shard, true);
    shard->base.leader_epoch++;
}

static void a_marker_of_a_later_leader_epoch_applies_no_commit(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "a", 0);
    TXN_COMMIT(&p, NULL, 0, 1);
    virtual_host_run(vh, MOMENT_US);

    struct group_shard *shard = shard_of_g(fix);
    shard->base.check_posted = true; /* the marker does not wake the shard */
    END(&p, true);
    virtual_host_run(vh, MOMENT_US);

    struct late_settle late = {.task.run = late_settle_run, .shard = shard};
    fix->host.strand_post(fix->host.ctx, &shard->base.strand, &late.task);
    virtual_host_run(vh, RETRY_US);
    shard->base.check_posted = false;

    assert_false(list_is_empty(&shard->unmarked));
    assert_int_equal(stable(fix, 0, STI_GROUP_AWAIT_STABLE), 1);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(offsets_count_with_the_commit_marker),
        TEST(a_description_has_only_old_transactions_that_delay_the_group),
        TEST(the_later_record_wins),
        TEST(a_commit_overtakes_no_earlier_one),
        TEST(a_coordinator_that_cannot_write_gives_no_stable_offset),
        TEST(a_refused_commit_changes_nothing),
        TEST(a_pending_partition_goes_to_no_grpc_member),
        TEST(a_kafka_member_gets_a_pending_partition),
        TEST(reset_deletion_and_expiry_wait),
        TEST(later_transactions_do_not_starve_a_read),
        TEST(a_read_that_resumes_after_a_reload_is_not_stable),
        TEST(a_marker_checks_only_the_waiting_calls_of_its_group),
        TEST(many_waiting_calls_of_a_group_are_resumed),
        TEST(a_deleted_topic_takes_its_pending_offsets_along),
        TEST(a_cancelled_write_puts_no_group_into_a_batch_twice),
        TEST(a_batch_that_is_not_acknowledged_stays_pending),
        TEST(a_delayed_commit_is_refused),
        TEST(pending_offsets_count_against_the_limit),
        TEST(a_commit_pays_for_its_batch_until_it_is_written),
        TEST(a_load_does_not_charge_pending_offsets_to_the_owner_of_their_topic),
        TEST(markers_do_not_delay_a_load),
        TEST(lag_skips_markers_and_aborted_batches),
        TEST(a_commit_that_is_written_during_a_reload_counts_once),
        TEST(a_marker_of_a_later_leader_epoch_applies_no_commit),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
