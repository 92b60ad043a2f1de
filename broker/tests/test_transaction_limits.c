/* test_transaction_limits.c -- the rights of transactions, and what one user may hold and write. */
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>
#include <time.h>

#include "broker/groups/groups.h"
#include "broker/partition/internal.h"
#include "broker/requests/requests.h"
#include "broker/transactions/shard.h"
#include "transaction_fixture.h"

static int denied_resource, denied_operation; /* eve lacks this right */

static int authorize(void *self, const struct sti_request *request, int operation, int resource,
                     const char *name, struct sti_err *err)
{
    (void)self, (void)name;
    return strcmp(request->principal, "User:eve") == 0 && resource == denied_resource &&
                   operation == denied_operation
               ? sti_err_set(err, STI_E_PERMISSION_DENIED, "no rule")
               : STI_OK;
}

static struct sti_auth guard = {.iface = {.struct_size = sizeof guard}, .authorize = authorize};

static struct producer user(const char *principal, const char *id)
{
    struct producer p = {.t = {.id = id, .producer_id = -1}, .request = broker_internal_request};
    p.request.principal = principal;
    return p;
}

static struct producer start_as(struct fixture *fix, const char *principal, const char *id)
{
    struct producer p = user(principal, id);
    (void)fix_create(fix, "t", 2, NULL, NULL);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_INIT, 0), STI_OK);
    return p;
}

/* Return the nth id of one shard. */
static const char *id_of(struct fixture *fix, int n)
{
    static char ids[64][32];
    const struct broker *broker = fix->self;
    int32_t index = -1, leader;
    for (int i = 0; index != 0; i++) {
        snprintf(ids[n], sizeof ids[n], "%d-%d", n, i);
        assert_int_equal(state_topic_find(&broker->transactions->coordinator.topic, ids[n], &index,
                                          &leader, NULL),
                         STI_OK);
    }
    return ids[n];
}

static int stage(struct fixture *fix, struct producer *p, const char *group, struct offsets *o)
{
    offsets_init(o, STI_GROUP_COMMIT, group, NULL);
    offsets_add(o, "t", 0, 1);
    o->call.transaction = &p->t;
    o->call.request = &p->request;
    int rc = offsets_run(fix, o);
    return rc != STI_OK ? rc : o->rows[0].status;
}

static void deny(int resource, int operation)
{
    denied_resource = resource;
    denied_operation = operation;
}

static void each_call_needs_its_right(void **state)
{
    enum { ID = STI_RESOURCE_TRANSACTIONAL_ID };
    static const int needs[][3] = {
        {STI_TRANSACTION_FIND, ID, STI_OP_DESCRIBE},
        {STI_TRANSACTION_DESCRIBE, ID, STI_OP_DESCRIBE},
        {STI_TRANSACTION_INIT, ID, STI_OP_WRITE},
        {STI_TRANSACTION_ADD, ID, STI_OP_WRITE},
        {STI_TRANSACTION_ADD_GROUP, ID, STI_OP_WRITE},
        {STI_TRANSACTION_ADD_GROUP, STI_RESOURCE_GROUP, STI_OP_READ},
        {STI_TRANSACTION_END, ID, STI_OP_WRITE},
        {STI_TRANSACTION_ABORT, ID, STI_OP_DELETE},
        {STI_TRANSACTION_ABORT_PRODUCER, STI_RESOURCE_CLUSTER, STI_OP_ALTER},
        {STI_TRANSACTION_PRODUCERS, STI_RESOURCE_TOPIC, STI_OP_READ}};
    struct fixture *fix = *state;
    struct broker *broker = fix->self;
    struct producer eve = start_as(fix, "User:eve", "a");
    struct produce_call c;
    struct offsets o;
    SEND(&eve, 0);
    broker->limits->auth.vtable = &guard.iface;
    broker->limits->has_auth = true;

    for (size_t i = 0; i < countof(needs); i++) {
        deny(needs[i][1], needs[i][2]);
        assert_int_equal(call(fix, &eve, needs[i][0], 0), STI_E_PERMISSION_DENIED);
    }

    assert_int_equal(stage(fix, &eve, "g", &o), STI_E_PERMISSION_DENIED); /* by the topic */
    assert_false(o.call.transaction_refused);
    deny(ID, STI_OP_WRITE);
    assert_int_equal(stage(fix, &eve, "g", &o), STI_E_PERMISSION_DENIED);
    assert_true(o.call.transaction_refused);

    produce_init(&c, STI_ACKS_QUORUM);
    c.rows[0] = (struct sti_produce_row){.struct_size = sizeof c.rows[0], .topic = "t"};
    c.row_ptrs[0] = &c.rows[0];
    c.call.row_count = 1;
    c.call.transaction = &eve.t;
    c.call.request = &eve.request;
    assert_int_equal(fix->vt->produce(fix->self, &c.call, NULL), STI_E_PERMISSION_DENIED);

    deny(STI_RESOURCE_TOPIC, STI_OP_WRITE);
    assert_int_equal(send_one(fix, &eve, 1), STI_E_PERMISSION_DENIED);
    assert_int_equal(call(fix, &eve, STI_TRANSACTION_ADD, 1), STI_OK);
    assert_int_equal(call(fix, &eve, STI_TRANSACTION_LIST, 0), STI_OK);
    assert_true(eve.visits == 1 && eve.state == STI_TRANSACTION_OPEN && eve.rows == 1);

    deny(STI_RESOURCE_TOPIC, STI_OP_DESCRIBE);
    assert_int_equal(call(fix, &eve, STI_TRANSACTION_DESCRIBE, 0), STI_OK);
    assert_int_equal(eve.rows, 0);

    deny(ID, STI_OP_DESCRIBE);
    assert_int_equal(call(fix, &eve, STI_TRANSACTION_LIST, 0), STI_OK);
    assert_int_equal(eve.visits, 0);

    broker->limits->has_auth = false;
}

static void a_user_neither_uses_up_nor_replaces_the_ids_of_others(void **state)
{
    struct fixture *fix = *state;

    fix->conf.limits.retained_bytes_max = fix_total_for(fix, 4000);
    fix_restart(fix);
    (void)start_as(fix, "User:bob", "other");
    struct producer bob = start_as(fix, "User:bob", id_of(fix, 0)), eve;

    int count = 0;
    do {
        eve = user("User:eve", id_of(fix, ++count));
    } while (call(fix, &eve, STI_TRANSACTION_INIT, 0) == STI_OK);

    assert_in_range(count - 1, 8, 12);
    fix_restart(fix);
    assert_int_equal(call(fix, &eve, STI_TRANSACTION_INIT, 0), STI_E_RESOURCE_EXHAUSTED);

    (void)start_as(fix, "User:bob", id_of(fix, 20));
    virtual_host_run(vh, UINT64_C(3601000000));
    assert_int_equal(call(fix, &eve, STI_TRANSACTION_INIT, 0), STI_E_RESOURCE_EXHAUSTED);

    SEND(&bob, 0);
    fix->conf.transactions.expiration_ms = 3600000;
    virtual_host_run(vh, 2 * TICK_US);
    assert_int_equal(call(fix, &eve, STI_TRANSACTION_INIT, 0), STI_OK);
}

static void ids_and_verifications_have_limits(void **state)
{
    struct fixture *fix = *state;

    fix->conf.transactions.bytes_max = fix_total_for(fix, 1600);
    fix->conf.limits.retained_bytes_max = fix_total_for(fix, 600);
    fix_restart(fix);
    struct producer eve = start_as(fix, "User:eve", "a"), more = user("User:eve", "b");
    SEND(&eve, 0);
    assert_int_equal(send_one(fix, &eve, 1), STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(call(fix, &more, STI_TRANSACTION_INIT, 0), STI_E_RESOURCE_EXHAUSTED);

    struct producer bob = start_as(fix, "User:bob", "c");
    assert_int_equal(end(fix, &eve, true), STI_OK);
    struct broker *broker = fix->self;
    struct pool_account *asked = pool_open(&broker->transactions->verifications, "User:eve");
    pool_force(asked, 1600);
    virtual_host_run(vh, MOMENT_US);
    assert_int_equal(send_one(fix, &eve, 0), STI_E_THROTTLED);

    SEND(&bob, 0);
    pool_give(asked, 1600);
    pool_close(asked);
}

/* The restart with lower limits stands for a failover. */
static void loaded_state_beyond_a_limit_does_not_stop_another_client(void **state)
{
    struct fixture *fix = *state;
    for (char id[] = "a"; id[0] <= 'j'; id[0]++) {
        (void)start_as(fix, "User:eve", id);
    }

    fix->node.client_share_percent = 40;
    fix->conf.limits.retained_bytes_max = 3000;
    fix_restart(fix);
    virtual_host_run(vh, TICK_US);

    struct producer eve = user("User:eve", "x"), bob = start_as(fix, "User:bob", "y");
    assert_int_equal(call(fix, &eve, STI_TRANSACTION_INIT, 0), STI_E_RESOURCE_EXHAUSTED);
    SEND(&bob, 0);
}

static void open_transactions_keep_their_owner_after_a_restart(void **state)
{
    struct fixture *fix = *state;

    fix->conf.partitions.transactions_open_max = 64;
    struct producer bob = start_as(fix, "User:bob", "b"), eve;
    int count = 0;
    do {
        eve = start_as(fix, "User:eve", id_of(fix, ++count));
    } while (send_one(fix, &eve, 0) == STI_OK);

    assert_int_equal(count - 1, 56);
    fix_restart(fix);
    virtual_host_run(vh, TICK_US / 4); /* in steps of four, the questions would take 1.4 s */
    assert_int_equal(send_one(fix, &eve, 0), STI_E_THROTTLED);
    SEND(&bob, 0);
}

static struct broker_verification *questions[32];
static unsigned question_count;

static void keep_question(struct broker *broker, struct broker_verification *question)
{
    (void)broker;
    assert_true(question_count < sizeof questions / sizeof(struct broker_verification *));
    questions[question_count++] = question;
}

/* Let the test answer the questions of leaders. @return the callbacks to restore */
static const struct broker_partitions_callbacks *keep_questions(struct broker_partitions *parts)
{
    static struct broker_partitions_callbacks keeping;
    const struct broker_partitions_callbacks *usual = parts->callbacks;

    keeping = *usual;
    keeping.ask = keep_question;
    parts->callbacks = &keeping;
    question_count = 0;
    return usual;
}

static void transactions_of_unknown_owners_keep_the_reserve_closed(void **state)
{
    struct fixture *fix = *state;
    struct broker_partitions *parts = ((struct broker *)fix->self)->partitions;
    struct producer eve = start_as(fix, "User:eve", "first"); /* creates the topic for id_of */
    int count = 0;

    fix->conf.partitions.transactions_open_max = 16;
    do {
        eve = start_as(fix, "User:eve", id_of(fix, ++count));
    } while (send_one(fix, &eve, 0) == STI_OK);

    const struct broker_partitions_callbacks *usual = keep_questions(parts);
    fix_role(fix, "t", 0, 1, 1);
    virtual_host_run(vh, MOMENT_US);
    parts->callbacks = usual;
    assert_int_equal(send_one(fix, &eve, 0), STI_E_THROTTLED);
    assert_int_equal(question_count, 14); /* all of them, because the partition is nearly full */

    for (unsigned i = 0; i < question_count; i++) {
        questions[i]->status = STI_E_UNAVAILABLE;
        questions[i]->done(questions[i]);
    }
}

/* The first questions fail. They must not keep the other transactions from their turn. */
static void a_new_leader_asks_about_a_few_transactions_at_a_time(void **state)
{
    enum { AT_A_TIME = 4, OPEN = 3 * AT_A_TIME };
    struct fixture *fix = *state;
    struct broker_partitions *parts = ((struct broker *)fix->self)->partitions;
    int64_t ids[OPEN];

    char id[] = "a";
    for (int i = 0; i < OPEN; i++, id[0]++) {
        struct producer eve = start_as(fix, "User:eve", id);
        SEND(&eve, 0);
        ids[i] = eve.t.producer_id;
    }

    const struct broker_partitions_callbacks *usual = keep_questions(parts);
    fix_role(fix, "t", 0, 1, 1);

    for (unsigned i = 0; i < OPEN; i++) {
        if (i % AT_A_TIME == 0) {
            virtual_host_run(vh, 6 * MOMENT_US);
            assert_int_equal(question_count, i + AT_A_TIME);
        }
        assert_int_equal(questions[i]->producer_id, ids[i]);
        questions[i]->status = STI_E_UNAVAILABLE;
        questions[i]->done(questions[i]);
    }

    parts->callbacks = usual;
}

static void late_batch_done(struct broker_batch *batch, int status, const struct sti_err *err)
{
    (void)batch, (void)err;
    assert_int_equal(status, STI_E_TIMED_OUT);
}

static void a_batch_that_has_timed_out_causes_no_question(void **state)
{
    struct fixture *fix = *state;
    struct broker_partitions *parts = ((struct broker *)fix->self)->partitions;
    struct producer eve = start_as(fix, "User:eve", "a");
    struct broker_partition *part = partition_of(fix, 0);
    struct broker_batch batch = {.request = &eve.request,
                                 .header.producer_id = eve.t.producer_id,
                                 .timed_out = true,
                                 .done = late_batch_done};
    const struct broker_partitions_callbacks *usual = keep_questions(parts);

    assert_int_equal(broker_verification_check(part, &batch, NULL), BROKER_MUST_DELAY);
    broker_verification_delay(part, &batch);
    parts->callbacks = usual;
    assert_true(question_count == 0 && part->transactions.entry_count == 0);

    broker_partition_unref(part);
}

static void writes_count_against_the_quota(void **state)
{
    static const struct quota_rule rule = {.principal = "User:eve", .rate = {500}};
    static const void *const rules[] = {&rule};
    struct fixture *fix = *state;

    fix->conf.limits.quota.rules = (struct sti_option_rows){.rows = rules, .count = 1};
    fix_restart(fix);
    struct producer open = start_as(fix, "User:eve", "a"), eve = start_as(fix, "User:eve", "b");
    struct producer bob = start_as(fix, "User:bob", "c");
    assert_int_equal(call(fix, &open, STI_TRANSACTION_ADD, 0), STI_OK);

    int count = 0;
    while (count < 1000 && end(fix, &eve, false) == STI_OK) {
        count++;
    }

    assert_in_range(count, 10, 200);
    assert_int_equal(call(fix, &eve, STI_TRANSACTION_INIT, 0), STI_E_THROTTLED);
    assert_int_equal(call(fix, &open, STI_TRANSACTION_ADD, 1), STI_E_THROTTLED);
    assert_int_equal(end(fix, &open, true), STI_OK);

    SEND(&bob, 0);
}

enum { FLOOD = 50 };
static struct flag answers;
static unsigned place; /* of bob's response */

static void flood_answered(struct sti_transaction_call *call)
{
    flag_raise(&answers);
    place = call->user != NULL ? flag_get(&answers) : place;
}

static void clients_take_turns(void **state)
{
    static struct sti_transaction_call calls[FLOOD];
    struct fixture *fix = *state;
    struct producer eve = user("User:eve", "a"), bob = start_as(fix, "User:bob", "a");

    eve.t.id = id_of(fix, 0);
    virtual_host_run(vh, TICK_US);

    for (int i = 0; i < FLOOD; i++) {
        bool last = i == FLOOD - 1;
        calls[i] = (struct sti_transaction_call){.struct_size = sizeof calls[i],
                                                 .operation = STI_TRANSACTION_ABORT,
                                                 .request = last ? &bob.request : &eve.request,
                                                 .transaction = eve.t,
                                                 .done = flood_answered,
                                                 .user = last ? &bob : NULL};
        assert_int_equal(fix->vt->transaction(fix->self, &calls[i], NULL), STI_OK);
    }

    flag_wait(&answers, FLOOD);
    assert_in_range(place, 1, 2);
}

static void keep_turn(struct sti_task *task)
{
    (void)task;
}

static void a_client_lists_and_describes_one_at_a_time(void **state)
{
    static const int operations[] = {STI_TRANSACTION_LIST, STI_TRANSACTION_DESCRIBE,
                                     STI_TRANSACTION_PRODUCERS};
    struct fixture *fix = *state;
    struct producer eve = user("User:eve", "a"), bob = start_as(fix, "User:bob", "b");
    struct fair_queue *turns = &((struct broker *)fix->self)->transactions->inquiring;
    struct fair_task running = {.task.run = keep_turn, .client_key = client_key_of(&eve.request)};
    struct sti_transaction_row row = {.struct_size = sizeof row, .topic = "t"}, *rows[] = {&row};
    struct sti_transaction_call calls[3];
    unsigned before = flag_get(&answers);

    fair_queue_enter(turns, &running);
    for (int i = 0; i < 3; i++) {
        calls[i] = (struct sti_transaction_call){.struct_size = sizeof calls[i],
                                                 .operation = operations[i],
                                                 .request = &eve.request,
                                                 .transaction = eve.t,
                                                 .rows = rows,
                                                 .row_count = 1,
                                                 .done = flood_answered};
        assert_int_equal(fix->vt->transaction(fix->self, &calls[i], NULL), STI_OK);
        assert_int_equal(call(fix, &bob, operations[i], 0), STI_OK);
    }

    virtual_host_run(vh, MOMENT_US);
    assert_int_equal(flag_get(&answers), before);
    fair_queue_leave(turns, running.client_key);
    flag_wait(&answers, before + 3);
    assert_true(calls[0].status == STI_OK && calls[1].status == STI_E_NOT_FOUND &&
                calls[2].status == STI_OK);
}

static void a_listing_in_slices_shows_each_id_once(void **state)
{
    enum { IDS = 600 };
    struct fixture *fix = *state;
    struct producer p = start_as(fix, "User:eve", "a");
    struct broker *broker = fix->self;
    char id[16];
    int32_t index, leader;

    for (int i = 0, count = 0; count < IDS; i++) {
        snprintf(id, sizeof id, "%d", i);
        (void)state_topic_find(&broker->transactions->coordinator.topic, id, &index, &leader, NULL);
        p = user("User:eve", id);

        if (index == 0) {
            assert_int_equal(call(fix, &p, STI_TRANSACTION_INIT, 0), STI_OK);
            assert_int_equal(call(fix, &p, STI_TRANSACTION_ADD, 0), STI_OK);
            count++;
        }
    }

    p.t.id = ""; /* no pattern */
    assert_int_equal(call(fix, &p, STI_TRANSACTION_LIST, 0), STI_OK);
    assert_int_equal(p.visits, IDS);

    p.t.id = "(.?){1000}"; /* it is slow, so the listing takes many slices */
    assert_int_equal(call(fix, &p, STI_TRANSACTION_LIST, 0), STI_OK);
    assert_int_equal(p.visits, IDS);

    slow_down(&txn_shard_of(((struct broker *)fix->self)->transactions->coordinator.shards[0])
                   ->base.calls);
    p.request.deadline_us = virtual_host_now_us(vh) + IDS * UINT64_C(50);
    assert_int_equal(call(fix, &p, STI_TRANSACTION_LIST, 0), STI_E_TIMED_OUT);
}

static void batches_with_a_stolen_producer_id_do_not_delay_its_owner(void **state)
{
    static struct produce_call calls[FLOOD + 1];
    static struct producer thieves[FLOOD];
    struct fixture *fix = *state;
    struct producer bob = start_as(fix, "User:bob", "b");
    const struct broker *broker = fix->self;

    for (int i = 0; i < FLOOD; i++) {
        thieves[i] = user("User:eve", id_of(fix, i));
        thieves[i].t.producer_id = bob.t.producer_id;
        send_begin(fix, &thieves[i], 0, &calls[i]);
    }

    send_begin(fix, &bob, 0, &calls[FLOOD]);
    for (int i = 0; i <= FLOOD; i++) {
        produce_fini(&calls[i]);
        assert_int_equal(calls[i].rows[0].status, i < FLOOD ? STI_E_UNKNOWN_PRODUCER : STI_OK);
    }

    /* The leader has refused the last ones itself: it had already asked for bob. */
    assert_null(strstr(calls[FLOOD - 1].rows[0].err.msg, "expired"));
    assert_int_equal(atomic_load(&broker->transactions->verifications.used), 0);
}

static void pending_offsets_hold_back_no_other_reader(void **state)
{
    struct fixture *fix = *state;
    struct producer eve = start_as(fix, "User:eve", "a"), bob = start_as(fix, "User:bob", "b");
    struct fetch_call f;
    struct offsets o;

    assert_int_equal(stage(fix, &eve, "e", &o), STI_OK); /* in the partition of "g" */
    assert_int_equal(stage(fix, &bob, "g", &o), STI_OK);
    assert_int_equal(end(fix, &bob, true), STI_OK);

    virtual_host_run(vh, MOMENT_US);
    assert_int_equal(committed(fix, 0), 1);
    fetch_init(&f, 0);
    fetch_add(&f, BROKER_OFFSETS_TOPIC, 'g' % 2, 0);
    f.call.isolation = STI_READ_COMMITTED;
    fetch_send(fix, &f);
    fetch_wait(&f);
    assert_true(f.rows[0].next_offset == 3 && f.rows[0].last_stable == 3);

    fetch_fini(&f);
    fix_restart(fix);
    assert_int_equal(committed(fix, 0), 1);
}

static void markers_that_keep_failing_are_sent_less_often(void **state)
{
    struct fixture *fix = *state;

    (void)start_as(fix, "User:bob", "creates the topics");
    struct producer eve = start_as(fix, "User:eve", id_of(fix, 0));
    struct broker_partition *part = partition_of(fix, 0);
    const struct broker *broker = fix->self;
    const struct txn *txn =
        txn_find(txn_shard_of(broker->transactions->coordinator.shards[0]), eve.t.id);
    static const uint64_t steps[][2] = {{10000000, 1000000}, {MOMENT_US, 20000}};

    for (int i = 0; i < 2; i++) { /* the next transaction begins with short pauses again */
        SEND(&eve, 0);
        atomic_store(&part->min_insync, 2);
        assert_int_equal(end(fix, &eve, true), STI_OK);

        virtual_host_run(vh, steps[i][0]);
        uint64_t due_us = txn->due_us;
        virtual_host_run(vh, due_us + 1000 - virtual_host_now_us(vh));
        assert_in_range(txn->due_us - due_us, steps[i][1], steps[i][1] + 1000);
        assert_int_equal(call(fix, &eve, STI_TRANSACTION_ABORT, 0), STI_E_NO_TRANSACTION);
        assert_non_null(strstr(eve.err.msg, "already committed"));

        atomic_store(&part->min_insync, 1);
        virtual_host_run(vh, steps[i][1] + MOMENT_US);
        assert_int_equal(txn->state, STI_TRANSACTION_IDLE);
    }

    broker_partition_unref(part);
}

static uint32_t count_markers(const struct txn *txn, enum txn_marker state)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < txn->partition_count; i++) {
        count += txn->partitions[i].marker == state;
    }
    return count;
}

static void markers_have_a_window_that_a_stalled_partition_cannot_block(void **state)
{
    enum { WIDE = TXN_WINDOW + 2 };
    struct fixture *fix = *state;
    const struct broker *broker = fix->self;
    fix->conf.topics.partitions_per_topic_max = fix->conf.topics.partitions_max = 2 * WIDE;
    assert_int_equal(fix_create(fix, "t", WIDE, NULL, NULL), STI_OK);

    (void)start_as(fix, "User:bob", "creates the topics");
    struct producer eve = start_as(fix, "User:eve", id_of(fix, 0));
    struct producer bob = start_as(fix, "User:bob", id_of(fix, 1));
    const struct txn *txn =
        txn_find(txn_shard_of(broker->transactions->coordinator.shards[0]), eve.t.id);

    for (int i = 0; i < WIDE; i++) {
        assert_int_equal(call(fix, &eve, STI_TRANSACTION_ADD, i), STI_OK);
    }

    assert_int_equal(call(fix, &bob, STI_TRANSACTION_ADD, WIDE - 1), STI_OK);
    struct broker_partition *stalled = partition_of(fix, 0);

    pthread_mutex_lock(&stalled->mu);
    broker_log_pause_appends(stalled, NULL, BROKER_PAUSE_TASK);
    pthread_mutex_unlock(&stalled->mu);

    virtual_host_run(vh, TXN_ROUND_US - virtual_host_now_us(vh) % TXN_ROUND_US);
    assert_int_equal(end(fix, &eve, false), STI_OK);
    assert_int_equal(end(fix, &bob, false), STI_OK);

    virtual_host_run(vh, MOMENT_US);
    assert_int_equal(count_markers(txn, TXN_MARKER_SENT), TXN_WINDOW);
    assert_int_equal(count_markers(txn, TXN_MARKER_WRITTEN), 0);
    assert_int_equal(txn_find(txn_shard_of(broker->transactions->coordinator.shards[0]), bob.t.id)
                         ->partition_count,
                     0);

    virtual_host_run(vh, TXN_ROUND_US);
    assert_int_equal(count_markers(txn, TXN_MARKER_WRITTEN), WIDE - TXN_WINDOW);
    broker_log_resume_appends(stalled, BROKER_PAUSE_TASK);
    virtual_host_run(vh, MOMENT_US);
    assert_int_equal(txn->state, STI_TRANSACTION_IDLE);
    assert_int_equal(txn->client->flying, 0);

    broker_partition_unref(stalled);
}

static void a_leader_with_many_markers_takes_one_for_each_partition(void **state)
{
    struct fixture *fix = *state;
    const struct broker *broker = fix->self;
    struct producer eve[2];

    (void)start_as(fix, "User:bob", "creates the topics");
    for (int i = 0; i < 2; i++) {
        eve[i] = start_as(fix, "User:eve", id_of(fix, i));
        assert_int_equal(call(fix, &eve[i], STI_TRANSACTION_ADD, 0), STI_OK);
    }

    struct broker_partition *stalled = partition_of(fix, 0);
    atomic_store(&broker->partitions->markers, TXN_MARKERS_HELD);

    pthread_mutex_lock(&stalled->mu);
    broker_log_pause_appends(stalled, NULL, BROKER_PAUSE_TASK);
    pthread_mutex_unlock(&stalled->mu);

    assert_int_equal(end(fix, &eve[0], false), STI_OK);
    assert_int_equal(end(fix, &eve[1], false), STI_OK);
    virtual_host_run(vh, MOMENT_US);
    assert_int_equal(atomic_load(&stalled->transactions.markers), 1);

    broker_log_resume_appends(stalled, BROKER_PAUSE_TASK);
    virtual_host_run(vh, TXN_ROUND_US);

    for (int i = 0; i < 2; i++) {
        const struct txn *txn =
            txn_find(txn_shard_of(broker->transactions->coordinator.shards[0]), eve[i].t.id);
        assert_int_equal(txn->state, STI_TRANSACTION_IDLE);
    }

    assert_int_equal(atomic_load(&broker->partitions->markers), TXN_MARKERS_HELD);
    broker_partition_unref(stalled);
}

struct overtaking {
    struct txn_shard *shard;
    unsigned dirty; /* the transactions that still waited for a write at the response */
    struct flag done;
};

static void count_dirty(struct sti_transaction_call *call)
{
    struct overtaking *o = call->user;
    LIST_FOR_EACH (txn, &o->shard->active, struct txn, node) {
        o->dirty += txn->dirty;
    }
    flag_raise(&o->done);
}

static void a_change_does_not_wait_for_the_wide_transactions_of_another_user(void **state)
{
    enum { WIDE = 4, ROWS = 5000 }; /* each uses up a turn, and all fit into one batch */
    struct fixture *fix = *state;
    const struct broker *broker = fix->self;
    (void)start_as(fix, "User:bob", "creates the topics");

    struct producer bob = start_as(fix, "User:bob", id_of(fix, WIDE));
    struct overtaking o = {.shard = txn_shard_of(broker->transactions->coordinator.shards[0])};

    for (int i = 0; i < WIDE; i++) {
        struct producer eve = start_as(fix, "User:eve", id_of(fix, i));
        assert_int_equal(call(fix, &eve, STI_TRANSACTION_ADD, 0), STI_OK);
    }

    LIST_FOR_EACH (txn, &o.shard->active, struct txn, node) {
        assert_int_equal(txn_resize(txn, ROWS, NULL), STI_OK);
        while (txn->partition_count < ROWS) {
            txn->partitions[txn->partition_count++] = txn->partitions[0];
        }
    }

    for (int i = 0; i < WIDE; i++) {
        txn_changed(o.shard, txn_find(o.shard, id_of(fix, i)));
    }

    o.shard->base.backlog.shared_us = BROKER_NEVER;
    struct sti_transaction_call init = {.struct_size = sizeof init,
                                        .operation = STI_TRANSACTION_INIT,
                                        .request = &bob.request,
                                        .transaction = bob.t,
                                        .timeout_ms = TIMEOUT_MS,
                                        .done = count_dirty,
                                        .user = &o};
    assert_int_equal(fix->vt->transaction(fix->self, &init, NULL), STI_OK);

    flag_wait(&o.done, 1);
    assert_int_equal(init.status, STI_OK);
    assert_int_equal(o.dirty, WIDE - 1);
}

/* The tombstone of an expired id and the first record of its successor wait for the same batch. */
static void a_tombstone_is_written_before_the_next_use_of_its_id(void **state)
{
    struct fixture *fix = *state;
    const struct broker *broker = fix->self;

    (void)start_as(fix, "User:bob", "creates the topics");
    struct producer bob = start_as(fix, "User:bob", id_of(fix, 0));
    struct txn_shard *shard = txn_shard_of(broker->transactions->coordinator.shards[0]);
    txn_find(shard, bob.t.id)->used_ms -= fix->conf.transactions.expiration_ms;
    txn_expire(shard);
    assert_false(list_is_empty(&shard->dropped));

    bob = user("User:bob", id_of(fix, 0));
    assert_int_equal(call(fix, &bob, STI_TRANSACTION_INIT, 0), STI_OK);
    fix_restart(fix);
    assert_int_equal(call(fix, &bob, STI_TRANSACTION_DESCRIBE, 0), STI_OK);
}

/* The records of lower numbers may have waited for their turn, and may never be stored. */
static void a_load_continues_above_the_stored_numbers(void **state)
{
    struct fixture *fix = *state;

    (void)start_as(fix, "User:bob", "creates the topics");
    struct producer bob = start_as(fix, "User:bob", id_of(fix, 0));
    txn_shard_of(((struct broker *)fix->self)->transactions->coordinator.shards[0])->counter = 1000;
    assert_int_equal(call(fix, &bob, STI_TRANSACTION_ADD, 0), STI_OK);

    fix_restart(fix);
    assert_int_equal(call(fix, &bob, STI_TRANSACTION_DESCRIBE, 0), STI_OK);
    assert_int_equal(
        txn_shard_of(((struct broker *)fix->self)->transactions->coordinator.shards[0])->counter,
        1001);
}

static void lists_of_aborted_transactions_end_a_fetch(void **state)
{
    enum { COUNT = 16 };
    struct fixture *fix = *state;
    struct producer eves[COUNT];
    (void)start_as(fix, "User:bob", "creates the topics");

    for (int i = 0; i < COUNT; i++) {
        eves[i] = start_as(fix, "User:eve", id_of(fix, i));
        SEND(&eves[i], 0);
        SEND(&eves[i], 1);
    }

    for (int i = 0; i < COUNT; i++) {
        assert_int_equal(end(fix, &eves[i], false), STI_OK);
    }

    virtual_host_run(vh, MOMENT_US);
    for (uint32_t more = 0; more < 2; more++) {
        struct fetch_call f;
        fetch_init(&f, 0);
        fetch_add(&f, "t", 0, COUNT - 1);
        fetch_add(&f, "t", 1, COUNT - 1);
        f.rows[0].max_bytes = f.rows[1].max_bytes = 1;
        f.call.max_bytes = (uint32_t)(COUNT * sizeof(struct sti_aborted)) + more;
        f.call.isolation = STI_READ_COMMITTED;
        fetch_send(fix, &f);
        fetch_wait(&f);
        assert_int_equal(f.rows[0].aborted.len, COUNT * sizeof(struct sti_aborted));
        assert_int_equal(f.rows[1].status, STI_OK);
        assert_int_equal(f.rows[1].slice_count, more);

        fetch_fini(&f);
    }
}

static void fetch_committed(struct fixture *fix, struct fetch_call *f,
                            const struct sti_request *request)
{
    fetch_init(f, 0);
    fetch_add(f, "t", 0, 0);
    f->call.isolation = STI_READ_COMMITTED;
    f->call.request = request;
    fetch_send(fix, f);
    fetch_wait(f);
}

static void lists_of_aborted_transactions_have_limits(void **state)
{
    struct fixture *fix = *state;

    fix->conf.requests.fetch_copy_bytes_max = fix_total_for(fix, sizeof(struct sti_aborted));
    fix_restart(fix);
    struct producer eve = start_as(fix, "User:eve", "a"), bob = user("User:bob", "b");
    struct sti_request delaying = eve.request;
    struct fetch_call held, f;
    SEND(&eve, 0);
    assert_int_equal(end(fix, &eve, false), STI_OK);

    virtual_host_run(vh, MOMENT_US);
    fetch_committed(fix, &held, &eve.request);
    fetch_committed(fix, &f, &eve.request);
    assert_int_equal(f.rows[0].status, STI_E_THROTTLED);
    assert_non_null(
        strstr(f.rows[0].err.msg, "node.client_share_percent of broker.fetch_copy_bytes_max"));

    fetch_fini(&f);
    delaying.flags |= STI_REQUEST_DELAY;
    fetch_committed(fix, &f, &delaying);
    assert_int_equal(f.rows[0].status, STI_OK);
    assert_int_equal(f.rows[0].slice_count, 0);

    fetch_fini(&f);
    fetch_committed(fix, &f, &bob.request);
    assert_int_equal(f.rows[0].aborted.len, sizeof(struct sti_aborted));

    fetch_fini(&f);
    fetch_fini(&held);
    fetch_committed(fix, &f, &eve.request);
    assert_int_equal(f.rows[0].aborted.len, sizeof(struct sti_aborted));

    fetch_fini(&f);
}

static void syncs_wait_for_their_turn(void **state)
{
    struct fixture *fix = *state;
    struct producer eve = start_as(fix, "User:eve", "a");
    struct broker_partition *part = partition_of(fix, 0);
    struct fair_queue *syncing = &part->broker->partitions->syncing;
    struct produce_call c;

    SEND(&eve, 0);
    FAKE_SET(fix->fs, auto_sync, false);
    syncing->client_keys[syncing->running++] = 0; /* takes the only place */
    syncing->max = 1;
    send_begin(fix, &eve, 0, &c);
    virtual_host_run(vh, MOMENT_US);
    assert_int_equal(atomic_load(&part->offsets.synced_end), 1);

    fair_queue_leave(syncing, 0);
    produce_fini(&c);
    assert_int_equal(c.rows[0].status, STI_OK);
    assert_int_equal(syncing->running, 0);

    broker_partition_unref(part);
}

static void scans_for_aborted_transactions_wait_for_their_turn(void **state)
{
    struct fixture *fix = *state;

    fix->conf.partitions.transactions_aborted_max = 2;
    struct producer eve = start_as(fix, "User:eve", "a");
    struct broker *broker = fix->self;
    struct fair_queue *scanning = &broker->fair_queues.reads;
    struct fetch_call f;

    for (int i = 0; i < 3; i++) { /* the first two are merged */
        SEND(&eve, 0);
        assert_int_equal(end(fix, &eve, false), STI_OK);
    }

    virtual_host_run(vh, MOMENT_US);
    scanning->client_keys[scanning->running++] = 0; /* takes the only place */
    scanning->max = 1;
    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 0);
    f.call.isolation = STI_READ_COMMITTED;
    fetch_send(fix, &f);
    virtual_host_run(vh, MOMENT_US);
    assert_int_equal(f.rows[0].slice_count, 0);

    fair_queue_leave(scanning, 0);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].aborted.len, 3 * sizeof(struct sti_aborted));

    fetch_fini(&f);
}

static void a_stolen_producer_id_with_many_epochs_does_not_delay_its_owner(void **state)
{
    struct fixture *fix = *state;

    enum { COUNT = 80 };
    static struct produce_call calls[COUNT + 1];
    static struct producer thieves[COUNT];
    (void)start_as(fix, "User:bob", "creates the topics");

    struct producer bob = start_as(fix, "User:bob", id_of(fix, 0));
    struct producer eve = user("User:eve", id_of(fix, 1));
    eve.t.producer_id = bob.t.producer_id; /* her id then takes it for its previous producer */
    assert_int_equal(call(fix, &eve, STI_TRANSACTION_INIT, 0), STI_OK);

    for (int i = 0; i < COUNT; i++) {
        thieves[i] = eve;
        thieves[i].t.producer_id = bob.t.producer_id;
        thieves[i].t.epoch = i;
        send_begin(fix, &thieves[i], 0, &calls[i]);
    }

    send_begin(fix, &bob, 0, &calls[COUNT]);
    for (int i = 0; i <= COUNT; i++) {
        produce_fini(&calls[i]);
    }

    assert_int_equal(calls[0].rows[0].status, STI_E_FENCED);
    assert_int_equal(calls[1].rows[0].status, STI_E_UNKNOWN_PRODUCER); /* bob has joined by then */
    assert_int_equal(calls[COUNT - 1].rows[0].status, STI_E_UNAVAILABLE);
    assert_int_equal(calls[COUNT].rows[0].status, STI_OK);
}

static void each_producer_has_its_own_delayed_batches(void **state)
{
    struct fixture *fix = *state;
    struct producer p[2] = {start(fix, "a", 0), start(fix, "b", 0)};
    struct broker_partition *part = partition_of(fix, 0);
    struct produce_call calls[2];

    virtual_host_jitter(vh, 2000);
    for (int i = 0; i < 2; i++) {
        send_begin(fix, &p[i], 0, &calls[i]);
    }

    for (int i = 0; i < MOMENT_US && list_is_empty(&part->transactions.delayed); i++) {
        virtual_host_run(vh, 1);
    }

    virtual_host_jitter(vh, 0);
    struct broker_unverified *delayed =
        LIST_OBJECT(list_first(&part->transactions.delayed), struct broker_unverified, node);
    assert_non_null(delayed);

    struct broker_batch *batch = delayed->queue.head;
    assert_ptr_equal(batch, delayed->queue.tail);
    int late = batch->header.producer_id == p[1].t.producer_id;
    assert_true(broker_batch_cancel(part, batch));
    assert_false(list_is_linked(&delayed->node));

    batch->done(batch, STI_E_TIMED_OUT, &(struct sti_err){.code = STI_E_TIMED_OUT});
    for (int i = 0; i < 2; i++) {
        produce_fini(&calls[i]);
        assert_int_equal(calls[i].rows[0].status, i == late ? STI_E_TIMED_OUT : STI_OK);
    }

    p[late].sequences[0] = 0;
    SEND(&p[late], 0);
    broker_partition_unref(part);
}

/* Check a batch of one producer `times` times. @return the CPU time, in units of clock() */
static int64_t check_join(struct broker_partition *part, int64_t producer_id, int times)
{
    struct broker_batch batch = {.request = &broker_internal_request,
                                 .header.producer_id = producer_id};
    clock_t began = clock(); /* clock_gettime is virtual here */

    for (int i = 0; i < times; i++) {
        assert_int_equal(broker_verification_check(part, &batch, NULL), BROKER_MUST_DELAY);
    }
    return clock() - began;
}

/* A linear search makes the newest producer hundreds of times as expensive as the oldest. The test
 * compares CPU times, and only the most favourable round counts, so a busy machine does not affect
 * it. */
static void a_batch_does_not_pay_for_the_transactions_of_others(void **state)
{
    enum { JOINS = 5000, TIMES = 500, ROUNDS = 9, FACTOR = 25 };
    struct fixture *fix = *state;
    int64_t oldest = 0, newest = INT64_MAX;
    fix->conf.partitions.transactions_open_max = 2 * JOINS;

    struct producer p = start(fix, "a", 0);
    SEND(&p, 0);
    assert_int_equal(end(fix, &p, true), STI_OK);

    virtual_host_run(vh, MOMENT_US);
    struct broker_partition *part = partition_of(fix, 0);

    for (int64_t id = 1; id <= JOINS; id++) {
        (void)check_join(part, id, 1);
    }

    for (int i = 0; i < ROUNDS; i++) {
        int64_t first = check_join(part, 1, TIMES), last = check_join(part, JOINS, TIMES);
        oldest = MAX(oldest, first);
        newest = MIN(newest, last);
    }

    broker_verification_clear(part);
    broker_partition_unref(part);
    assert_true(newest <= oldest * FACTOR);
}

static void descriptions_of_producers_do_not_keep_appends_waiting(void **state)
{
    struct fixture *fix = *state;
    struct producer eve = start_as(fix, "User:eve", "a");
    struct broker_partition *part = partition_of(fix, 0);
    struct sti_task other = {.run = keep_turn}; /* the description of another client */
    struct produce_call c;

    assert_int_equal(broker_producers_pause_appends(part, &other, NULL), STI_OK);
    assert_int_equal(call(fix, &eve, STI_TRANSACTION_PRODUCERS, 0), STI_OK);
    send_begin(fix, &eve, 0, &c);
    assert_int_equal(call(fix, &eve, STI_TRANSACTION_PRODUCERS, 0), STI_E_THROTTLED);

    broker_log_resume_appends(part, BROKER_PAUSE_DESCRIBE);
    produce_fini(&c);
    assert_int_equal(c.rows[0].status, STI_OK);
    assert_int_equal(call(fix, &eve, STI_TRANSACTION_PRODUCERS, 0), STI_OK);

    broker_partition_unref(part);
}

static void aborted_transactions_have_a_limit_and_free_their_memory(void **state)
{
    struct fixture *fix = *state;
    struct broker_partitions *parts = ((struct broker *)fix->self)->partitions;
    struct txnindex_limits limits = {.spans_max = 10000,
                                     .pool = &parts->producer_bytes,
                                     .shares = &parts->span_bytes,
                                     .high_watermark = INT64_MAX};
    struct txnindex logs[2] = {{.account = NULL}, {.account = NULL}};

    parts->span_bytes.limits.per_client = 3000;
    for (limits.client_key = 0; limits.client_key < 2; limits.client_key++) {
        struct txnindex *log = &logs[limits.client_key];
        for (int64_t offset = 0; offset < 400; offset++) {
            const struct sti_batch_header header = {.attributes =
                                                        offset % 2 == 0 ? 0 : STI_BATCH_CONTROL};
            assert_true(txnindex_reserve(log, &limits));
            txnindex_note(log, &limits, &header, offset);
        }
        assert_int_equal(log->aborted.count, 64);
    }

    txnindex_clear(&logs[0]);
    txnindex_trim(&logs[1], 400);
    assert_in_range(atomic_load(&parts->span_bytes.used), 1, 1000);

    txnindex_clear(&logs[1]);
}

static void a_long_transaction_needs_no_scan_of_merged_aborts(void **state)
{
    struct fixture *fix = *state;

    fix->conf.partitions.transactions_aborted_max = 4;
    struct producer slow = start_as(fix, "User:eve", "a"), eve = start_as(fix, "User:eve", "b");
    struct broker_partition *part = partition_of(fix, 0);
    enum sti_outcome outcome;
    int64_t since = 0, id = slow.t.producer_id;
    SEND(&eve, 0);

    for (int i = 0; i < 8; i++) {
        if (i == 1) {
            SEND(&slow, 0); /* offset 3, within the first merged span */
        }
        assert_int_equal(end(fix, &eve, false), STI_OK);
        SEND(&eve, 0);
    }

    assert_int_equal(broker_transaction_outcome(part, NULL, id, 3, &since, &outcome), STI_OK);
    assert_int_equal(end(fix, &slow, false), STI_OK);
    assert_int_equal(end(fix, &eve, true), STI_OK);
    assert_string_equal(visible(fix, 0), "17 <20");
    assert_int_equal(broker_transaction_outcome(part, NULL, id, 3, NULL, &outcome),
                     STI_E_WOULD_BLOCK);
    assert_int_equal(broker_transaction_outcome(part, NULL, id, 3, &since, &outcome), STI_OK);
    assert_int_equal(outcome, STI_OUTCOME_ABORT);

    broker_partition_unref(part);
}

static void a_user_has_a_part_of_the_reserve_of_a_full_disk(void **state)
{
    struct fixture *fix = *state;
    struct producer eve = start_as(fix, "User:eve", "a"), bob = start_as(fix, "User:bob", "b");
    struct producer wide = start_as(fix, "User:eve", "c");
    struct broker_partition *empty = partition_of(fix, 1);
    struct offsets o;

    SEND(&bob, 0);
    assert_int_equal(stage(fix, &bob, "g", &o), STI_OK);
    assert_int_equal(call(fix, &wide, STI_TRANSACTION_ADD, 1), STI_OK);

    FAKE_SET(fix->fs, space_total, 2000000); /* the reserve is 5 % */
    FAKE_SET(fix->fs, space_free, 60000);
    virtual_host_run(vh, 2 * TICK_US);

    int count = 0;
    while (count < 1000 && call(fix, &eve, STI_TRANSACTION_INIT, 0) == STI_OK) {
        count++;
    }

    assert_in_range(count, 100, 500); /* more than a 16th, because nobody else needs the space */
    assert_int_equal(stage(fix, &eve, "g", &o), STI_E_THROTTLED);
    assert_int_equal(end(fix, &wide, true), STI_OK);
    assert_int_equal(end(fix, &bob, true), STI_OK);
    assert_string_equal(visible(fix, 0), "0 <2");
    assert_int_equal(call(fix, &bob, STI_TRANSACTION_INIT, 0), STI_OK);
    assert_int_equal(atomic_load(&empty->offsets.written_end), 0);

    FAKE_SET(fix->fs, space_free, 1900000);
    virtual_host_run(vh, 2 * TICK_US);
    assert_int_equal(atomic_load(&empty->offsets.written_end), 1);
    assert_int_equal(call(fix, &eve, STI_TRANSACTION_INIT, 0), STI_OK);

    broker_partition_unref(empty);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(each_call_needs_its_right),
        TEST(a_user_neither_uses_up_nor_replaces_the_ids_of_others),
        TEST(ids_and_verifications_have_limits),
        TEST(loaded_state_beyond_a_limit_does_not_stop_another_client),
        TEST(open_transactions_keep_their_owner_after_a_restart),
        TEST(transactions_of_unknown_owners_keep_the_reserve_closed),
        TEST(a_new_leader_asks_about_a_few_transactions_at_a_time),
        TEST(a_batch_that_has_timed_out_causes_no_question),
        TEST(writes_count_against_the_quota),
        TEST(clients_take_turns),
        TEST(a_client_lists_and_describes_one_at_a_time),
        TEST(a_listing_in_slices_shows_each_id_once),
        TEST(batches_with_a_stolen_producer_id_do_not_delay_its_owner),
        TEST(pending_offsets_hold_back_no_other_reader),
        TEST(markers_that_keep_failing_are_sent_less_often),
        TEST(markers_have_a_window_that_a_stalled_partition_cannot_block),
        TEST(a_leader_with_many_markers_takes_one_for_each_partition),
        TEST(a_change_does_not_wait_for_the_wide_transactions_of_another_user),
        TEST(a_tombstone_is_written_before_the_next_use_of_its_id),
        TEST(a_load_continues_above_the_stored_numbers),
        TEST(lists_of_aborted_transactions_end_a_fetch),
        TEST(lists_of_aborted_transactions_have_limits),
        TEST(syncs_wait_for_their_turn),
        TEST(scans_for_aborted_transactions_wait_for_their_turn),
        TEST(a_stolen_producer_id_with_many_epochs_does_not_delay_its_owner),
        TEST(each_producer_has_its_own_delayed_batches),
        TEST(a_batch_does_not_pay_for_the_transactions_of_others),
        TEST(descriptions_of_producers_do_not_keep_appends_waiting),
        TEST(aborted_transactions_have_a_limit_and_free_their_memory),
        TEST(a_long_transaction_needs_no_scan_of_merged_aborts),
        TEST(a_user_has_a_part_of_the_reserve_of_a_full_disk),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
