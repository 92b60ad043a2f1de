/* test_mixed_groups.c -- classic members and those of KIP-848 in one group, on a virtual clock.
 *
 * The consumers here follow the rules of real clients. Whenever one starts to read a partition, the
 * test checks that no other one reads it.
 */
#include <stdio.h>
#include <stdlib.h>

#include "broker/groups/shard.h"
#include "broker/users/users.h"
#include "group_fixture.h"

enum {
    CONSUMERS = 5,
    PARTITIONS = 12,
    ALL = (1 << PARTITIONS) - 1,
    SESSION_MS = 6000,
    REBALANCE_MS = 20000,
    STEP_US = 50000,
    SETTLE_STEPS = 400,
    CALM_STEPS = 10, /* the last of those, in which no member may join */
    ID_SIZE = 80,
    TOPICS_LEN = 9 /* the bytes that put_topics writes */
};

enum protocol { STOPPED, EAGER, COOPERATIVE, KIP_848, PROTOCOLS };

struct consumer {
    enum protocol protocol;
    char id[ID_SIZE], sent_id[ID_SIZE], instance_id[2];
    int32_t epoch;            /* or the generation */
    uint32_t reads, assigned; /* one bit for each partition */
    int next;                 /* its next classic operation */
    int status;               /* of its last call */
    bool waits;
    const struct sti_request *request; /* of its classic calls */
    struct sti_group_classic call;
    struct sti_classic_entry entries[ROWS_MAX];
    const struct sti_classic_entry *entry_ptrs[ROWS_MAX];
    char names[ROWS_MAX][ID_SIZE];
    uint8_t bytes[ROWS_MAX][96];
    struct sti_group_poll poll;
    struct sti_group_heartbeat heartbeat;
    struct sti_group_row rows[PARTITIONS];
    const struct sti_group_row *row_ptrs[PARTITIONS];
};

static const struct sti_request request = {.struct_size = sizeof request,
                                           .principal = "User:a",
                                           .client_id = "test",
                                           .peer = "127.0.0.1:1",
                                           .listener = "test",
                                           .trace_id = ""};
static struct fixture *fix;
static struct consumer consumers[CONSUMERS];
static struct consumer *const a = &consumers[0], *const b = &consumers[1], *const c = &consumers[2];
static uint8_t topic_id[16];
static uint32_t lost_percent;  /* of the responses */
static unsigned joins, starts; /* the classic joins so far, and the starts with KIP-848 */

/* A random number from 0 to limit - 1. */
static uint32_t random_below(uint32_t limit)
{
    return (uint32_t)(virtual_host_random(vh) % limit);
}

static struct consumer_group *group(void)
{
    return group_find(&shard_of_g(fix)->groups, "g");
}

/* A consumer reads new partitions at once, and releases the others in a later step. */
static void take(struct consumer *self, uint32_t assigned)
{
    for (const struct consumer *other = consumers; other < consumers + CONSUMERS; other++) {
        if (other != self && (other->reads & assigned) != 0) {
            fail_msg("%s and %s read the partitions %#x", self->id, other->id,
                     other->reads & assigned);
        }
    }
    self->assigned = assigned;
    self->reads |= assigned;
}

/* ---- classic consumers ---- */

static void put_topics(struct buffer *out)
{
    buffer_put16(out, 1);
    buffer_put32(out, 1);
    put_text(out, "t");
}

/* Add a subscription with owned partitions to the next call, or an assignment. */
static void add_entry(struct consumer *self, const char *name, uint32_t partitions, bool subscribes)
{
    uint32_t i = self->call.entry_count++;
    struct buffer out = {.len = 0};

    put_topics(&out);
    if (subscribes) {
        buffer_put32(&out, 0); /* user data */
        buffer_put32(&out, 1);
        put_text(&out, "t");
    }

    buffer_put32(&out, (uint32_t)__builtin_popcount(partitions));
    for (uint32_t p = 0; p < PARTITIONS; p++) {
        if ((partitions >> p & 1) != 0) {
            buffer_put32(&out, p);
        }
    }

    snprintf(self->names[i], ID_SIZE, "%s", name);
    self->entries[i] = (struct sti_classic_entry){.struct_size = sizeof self->entries[i],
                                                  .name = self->names[i],
                                                  .data = memcpy(self->bytes[i], out.data, out.len),
                                                  .len = (uint32_t)out.len};
    self->entry_ptrs[i] = &self->entries[i];
    free(out.data);
}

/* Read the partitions of an entry that add_entry has written. */
static uint32_t partitions_in(const uint8_t *data, uint32_t len, bool subscribes)
{
    struct cursor in = cursor_of_bytes(data, len);
    uint32_t partitions = 0;

    (void)cursor_split(&in, subscribes ? 2 * TOPICS_LEN + 2 : TOPICS_LEN);
    for (uint32_t left = cursor_get32(&in); left > 0; left--) {
        partitions |= 1u << cursor_get32(&in);
    }
    return partitions;
}

/* Assign round robin. A partition that another member still reads waits for the next round. */
static void lead(struct consumer *self, const struct sti_classic_result *result)
{
    uint32_t owned[ROWS_MAX], busy = 0;

    assert_true(result->member_count <= ROWS_MAX);
    for (uint32_t i = 0; i < result->member_count; i++) {
        owned[i] = partitions_in(result->members[i]->data, result->members[i]->len, true);
        busy |= owned[i];
    }

    self->call.entry_count = 0;
    for (uint32_t i = 0; i < result->member_count; i++) {
        uint32_t share = 0;
        for (uint32_t p = i; p < PARTITIONS; p += result->member_count) {
            share |= 1u << p;
        }
        add_entry(self, result->members[i]->name, share & (owned[i] | ~busy), false);
    }
}

static void classic_done(struct sti_group_classic *call)
{
    struct consumer *self = call->user;
    const struct sti_classic_result *result = &call->result;

    assert_int_not_equal(call->status, STI_E_PRECONDITION); /* that ends a consumer */
    self->waits = false;
    self->status = random_below(100) < lost_percent ? STI_E_UNAVAILABLE : call->status;

    if (self->status == STI_OK && call->operation == STI_CLASSIC_JOIN) {
        snprintf(self->id, ID_SIZE, "%s", result->member);
        self->epoch = result->generation;
        self->next = STI_CLASSIC_SYNC;
        lead(self, result);
    } else if (self->status == STI_OK && call->operation == STI_CLASSIC_SYNC) {
        take(self, partitions_in(result->assignment, result->assignment_len, false));
        self->next = self->reads == self->assigned ? STI_CLASSIC_HEARTBEAT : STI_CLASSIC_JOIN;
    } else if (self->status == STI_E_UNKNOWN_MEMBER) {
        assert_int_equal(self->reads, 0); /* a running member is never removed */
        snprintf(self->id, ID_SIZE, "%s",
                 call->refusal == STI_CLASSIC_NEEDS_ID ? result->member : "");
        self->next = STI_CLASSIC_JOIN;
    } else if (self->status == STI_E_REBALANCE_IN_PROGRESS || self->status == STI_E_STALE_EPOCH ||
               call->operation == STI_CLASSIC_SYNC) {
        self->next = STI_CLASSIC_JOIN;
    }
}

static void classic_send(struct consumer *self, int operation)
{
    if (operation == STI_CLASSIC_JOIN) {
        /* An eager consumer releases all partitions, a cooperative one those that it has lost. */
        self->reads &= self->protocol == EAGER ? 0 : self->assigned;
        self->call.entry_count = 0;
        add_entry(self, "test", self->reads, true);
        joins++;
    }

    memcpy(self->sent_id, self->id, ID_SIZE);
    self->call = (struct sti_group_classic){.struct_size = sizeof self->call,
                                            .operation = operation,
                                            .request = self->request,
                                            .group = "g",
                                            .member_id = self->sent_id,
                                            .instance_id = self->instance_id,
                                            .protocol_type = "consumer",
                                            .protocol = "test",
                                            .entries = self->entry_ptrs,
                                            .entry_count = self->call.entry_count,
                                            .flags = STI_CLASSIC_ID_FIRST,
                                            .generation = self->epoch,
                                            .session_timeout_ms = SESSION_MS,
                                            .rebalance_timeout_ms = REBALANCE_MS,
                                            .done = classic_done,
                                            .user = self};
    self->waits = true;
    assert_int_equal(fix->vt->group_classic(fix->self, &self->call, NULL), STI_OK);
}

/* ---- consumers of KIP-848 ---- */

static void heartbeat_done(struct sti_group_poll *poll)
{
    struct consumer *self = poll->user;
    uint32_t assigned = 0;

    self->waits = false;
    self->status = random_below(100) < lost_percent ? STI_E_UNAVAILABLE : poll->status;

    if (self->status == STI_OK && !poll->unchanged) {
        for (uint32_t i = 0; i < poll->assigned_count; i++) {
            assigned |= 1u << poll->assigned[i]->partition;
            memcpy(topic_id, poll->assigned[i]->topic_id, sizeof topic_id);
        }
        self->epoch = poll->epoch;
        take(self, assigned);
    } else if (self->status == STI_E_UNKNOWN_MEMBER || self->status == STI_E_UNKNOWN_EPOCH) {
        assert_int_equal(self->reads, 0);
        self->epoch = 0;
    }
}

static void heartbeat_send(struct consumer *self, int32_t epoch)
{
    static const char *const topics[] = {"t"};

    self->heartbeat.struct_size = sizeof self->heartbeat;
    self->poll = (struct sti_group_poll){.struct_size = sizeof self->poll,
                                         .request = &request,
                                         .group = "g",
                                         .member_id = self->id,
                                         .instance_id = self->instance_id,
                                         .member_epoch = epoch,
                                         .topics = topics,
                                         .topic_count = 1,
                                         .owned = self->row_ptrs,
                                         .session_timeout_ms = SESSION_MS,
                                         .rebalance_timeout_ms = REBALANCE_MS,
                                         .heartbeat = &self->heartbeat,
                                         .done = heartbeat_done,
                                         .user = self};

    for (int32_t p = 0; p < PARTITIONS; p++) {
        self->rows[p] = (struct sti_group_row){.struct_size = sizeof self->rows[p], .partition = p};
        memcpy(self->rows[p].topic_id, topic_id, sizeof topic_id);
        if ((self->reads >> p & 1) != 0) {
            self->row_ptrs[self->poll.owned_count++] = &self->rows[p];
        }
    }

    self->waits = true;
    assert_int_equal(fix->vt->group_poll(fix->self, &self->poll, NULL), STI_OK);
}

/* ---- consumers of any protocol ---- */

/* Start a consumer. If it was running, it has crashed. */
static void start(struct consumer *self, enum protocol protocol, bool is_static)
{
    assert_false(self->waits);
    *self = (struct consumer){.protocol = protocol, .next = STI_CLASSIC_JOIN, .request = &request};
    self->instance_id[0] = (char)(is_static ? 'a' + (self - consumers) : 0);
    if (protocol == KIP_848) {
        snprintf(self->id, ID_SIZE, "member-%u", ++starts);
    }
}

static void stop(struct consumer *self)
{
    bool is_static = self->instance_id[0] != '\0';

    self->reads = 0;
    if (self->protocol == KIP_848) {
        heartbeat_send(self, is_static ? STI_MEMBER_PAUSES : STI_MEMBER_LEAVES);
    } else if (self->protocol != STOPPED && !is_static) {
        classic_send(self, STI_CLASSIC_LEAVE);
    }
    self->protocol = STOPPED;
}

/* Make the next call, if the last one has ended. */
static void act(struct consumer *self)
{
    if (self->waits || self->protocol == STOPPED) {
        return;
    }

    if (self->protocol == KIP_848) {
        /* It may be slow to release the partitions that it has lost. */
        if (random_below(2) == 0) {
            self->reads &= self->assigned;
        }
        heartbeat_send(self, self->epoch);
    } else {
        classic_send(self, self->next);
    }
}

/* Let one consumer make some calls. @return the status of the last one */
static int run(struct consumer *self, int steps)
{
    for (int i = 0; i < steps; i++) {
        act(self);
        virtual_host_run(vh, STEP_US);
    }
    return self->status;
}

/* Run all consumers until dead members have expired. Then all partitions must be read, and the
 * group must be calm and of the right kind. */
static void settle(void)
{
    uint32_t read = 0;
    unsigned joins_before_calm = 0;
    bool is_classic = true;

    for (int step = 0; step < SETTLE_STEPS; step++) {
        if (step < SETTLE_STEPS - CALM_STEPS) {
            joins_before_calm = joins;
        }
        for (int i = 0; i < CONSUMERS; i++) {
            act(&consumers[i]);
        }
        virtual_host_run(vh, STEP_US);
    }

    for (int i = 0; i < CONSUMERS; i++) {
        assert_true(consumers[i].protocol == STOPPED || consumers[i].status == STI_OK);
        read |= consumers[i].reads;
        is_classic = is_classic && consumers[i].protocol != KIP_848;
    }

    assert_int_equal(read, ALL);
    assert_int_equal(joins, joins_before_calm);
    assert_int_equal(group()->kind, is_classic ? GROUP_CLASSIC : GROUP_SERVER_DRIVEN);
}

/* Begin a test with a stable group of the consumers a and b. */
static void begin(void **state, enum protocol first, enum protocol second, bool is_static)
{
    fix = *state;
    memset(consumers, 0, sizeof consumers);
    lost_percent = 0;

    assert_int_equal(fix_create(fix, "t", PARTITIONS, NULL, NULL), STI_OK);
    start(a, first, is_static);
    start(b, second, is_static);
    settle();
}

static void hold_writes(bool holds)
{
    fix->fs->hold_appends = holds;
    if (!holds) {
        (void)fake_storage_release_appends(fix->fs);
    }
}

/* ---- tests ---- */

enum event {
    START_OR_CRASH, /* the consumer starts; if it runs, it crashes first */
    START_OR_STOP,
    STOP,
    HOLD_WRITES,
    REFUSE_WRITES,
    NEW_COORDINATOR,
    NEW_COORDINATOR_IF_REFUSING,
    NOTHING,
    ALLOW_WRITES,
    EVENTS
};

static enum event random_event(void)
{
    enum { TOTAL_WEIGHT = 200 };
    static const uint32_t weights[EVENTS] = {
        [START_OR_CRASH] = 1,
        [START_OR_STOP] = 7,
        [STOP] = 6,
        [HOLD_WRITES] = 1,
        [REFUSE_WRITES] = 2,
        [NEW_COORDINATOR] = 1,
        [NEW_COORDINATOR_IF_REFUSING] = 22,
        [NOTHING] = 130,
        [ALLOW_WRITES] = 30,
    };

    enum event event = 0;
    for (uint32_t left = random_below(TOTAL_WEIGHT); left >= weights[event]; event++) {
        left -= weights[event];
    }
    return event;
}

static void replace_coordinator(void)
{
    hold_writes(false);
    fix_restart(fix);
    fix->fs->append_refuse = STI_OK;
}

/* Start or stop a consumer, delay or fail the writes, or replace the coordinator.
 * @param newest  a consumer starts with this protocol or an older one */
static void disturb(enum protocol newest)
{
    struct consumer *self = &consumers[random_below(CONSUMERS)];
    enum event event = random_event();

    /* A consumer cannot start or stop during its call. */
    bool concerns_consumer = event == START_OR_CRASH || event == START_OR_STOP || event == STOP;
    if (concerns_consumer && self->waits) {
        event = NEW_COORDINATOR_IF_REFUSING;
    }

    switch (event) {
    case START_OR_CRASH:
    case START_OR_STOP:
        if (event == START_OR_CRASH || self->protocol == STOPPED) {
            bool is_static = self == a || self == b;
            start(self, (enum protocol)(EAGER + random_below(newest)), is_static);
        } else {
            stop(self);
        }
        break;
    case STOP:
        stop(self);
        break;
    case HOLD_WRITES:
        hold_writes(true);
        break;
    case REFUSE_WRITES:
        fix->fs->append_refuse = STI_E_UNAVAILABLE;
        break;
    case NEW_COORDINATOR:
        replace_coordinator();
        break;
    case NEW_COORDINATOR_IF_REFUSING:
        if (fix->fs->append_refuse != STI_OK) {
            replace_coordinator();
        }
        break;
    case ALLOW_WRITES:
        hold_writes(false);
        fix->fs->append_refuse = STI_OK;
        break;
    default:
        break;
    }
}

static void a_partition_never_has_two_readers(void **state)
{
    enum { ROUNDS = 16, ROUNDS_MAX = 100, STEPS = 600, MIXED_STEPS_MIN = ROUNDS * STEPS / 10 };
    unsigned mixed_steps = 0;

    begin(state, COOPERATIVE, EAGER, false);
    for (int round = 0; round < ROUNDS_MAX; round++) {
        if (round >= ROUNDS && mixed_steps > MIXED_STEPS_MIN) {
            break;
        }

        lost_percent = 3;
        for (int step = 0; step < STEPS; step++) {
            uint32_t read_by[PROTOCOLS] = {0};

            disturb(round % 2 == 0 ? KIP_848 : COOPERATIVE);
            for (int i = 0; i < CONSUMERS; i++) {
                if (random_below(3) == 0) {
                    act(&consumers[i]);
                }
                read_by[consumers[i].protocol] |= consumers[i].reads;
            }

            virtual_host_run(vh, STEP_US);
            mixed_steps += read_by[KIP_848] != 0 && (read_by[EAGER] | read_by[COOPERATIVE]) != 0;
        }

        lost_percent = 0;
        fix->fs->append_refuse = STI_OK;
        hold_writes(false);
        if (!c->waits) { /* somebody must be there to read */
            start(c, COOPERATIVE, false);
        }
        settle();
    }

    /* The test proves little unless both kinds of member often read at the same time. */
    assert_true(mixed_steps > MIXED_STEPS_MIN);
}

static void a_partition_between_two_cooperative_rounds_stays_with_its_reader(void **state)
{
    begin(state, COOPERATIVE, STOPPED, false);
    start(b, COOPERATIVE, false);
    (void)run(b, 2);
    start(c, KIP_848, false);
    assert_int_equal(run(c, 1), STI_E_UNAVAILABLE); /* the group is rebalancing */

    assert_int_equal(run(a, 3), STI_OK);
    assert_true(a->reads == ALL && a->assigned != ALL);
    assert_int_equal(run(c, 5), STI_OK);
    assert_int_equal(c->reads, 0);

    settle();
    assert_int_equal(__builtin_popcount(c->reads), PARTITIONS / 3);
}

static void a_new_coordinator_makes_only_a_member_with_an_old_assignment_join(void **state)
{
    begin(state, EAGER, KIP_848, false);
    start(c, KIP_848, false);
    settle();

    unsigned before = joins;
    fix_restart(fix);
    settle();
    assert_int_equal(joins, before);

    stop(c);
    virtual_host_run(vh, STEP_US);
    fix_restart(fix);
    settle();
    assert_int_equal(joins, before + 1);
}

static void a_static_member_keeps_its_partitions_and_fences_its_predecessor(void **state)
{
    begin(state, EAGER, EAGER, true);
    uint32_t share = a->reads;

    for (int i = 0; i < 2; i++) {
        /* c goes on as the old process of a, which restarts with the other protocol. */
        *c = *a;
        c->reads = 0;
        start(a, i == 0 ? KIP_848 : EAGER, true);
        assert_int_equal(run(a, 2), STI_OK);
        assert_int_equal(a->reads, share);
        assert_int_equal(run(c, 1), STI_E_FENCED);

        start(c, STOPPED, false);
        start(b, i == 0 ? KIP_848 : EAGER, true);
        fix_restart(fix);
        settle();
    }
}

/* A plain commit and one in a transaction must both end with `status`. */
static void assert_commit(const struct consumer *self, int32_t generation, int status)
{
    const struct sti_transaction transaction = {.id = "a", .producer_id = INT64_C(1) << 52};
    struct offsets o;

    for (int in_txn = 0; in_txn < 2; in_txn++) {
        offsets_init(&o, STI_GROUP_COMMIT, "g", NULL);
        o.call.flags = STI_GROUP_KAFKA;
        o.call.member_id = self->id;
        o.call.instance_id = self->instance_id;
        o.call.member_epoch = generation;
        if (in_txn) { /* without rows, its coordinator is not asked */
            o.call.transaction = &transaction;
        } else {
            offsets_add(&o, "t", 0, 5);
        }

        assert_int_equal(offsets_run(fix, &o), status);
        assert_int_equal(o.rows[0].status, STI_OK);
    }
}

static void the_commit_of_a_replaced_static_member_is_fenced(void **state)
{
    begin(state, EAGER, KIP_848, true);
    for (enum protocol successor = EAGER; successor <= KIP_848; successor++) {
        const struct consumer replaced = *a;
        start(a, successor, true);
        settle();
        assert_commit(&replaced, replaced.epoch, STI_E_FENCED);
    }
}

static bool topics_are_hidden;

static int hide_topics(void *self, const struct sti_request *from, int operation, int resource,
                       const char *name, struct sti_err *err)
{
    (void)self;
    (void)operation;
    (void)name;
    bool denies = topics_are_hidden && strcmp(from->principal, "User:eve") == 0 &&
                  resource == STI_RESOURCE_TOPIC;
    return denies ? sti_err_set(err, STI_E_PERMISSION_DENIED, "no rule") : STI_OK;
}

static void a_classic_member_reads_a_topic_that_it_is_granted_later(void **state)
{
    static const struct sti_auth guard = {
        .iface = {.struct_size = sizeof guard, .caps = STI_AUTH_MANAGED}, .authorize = hide_topics};
    struct sti_request eve = request;
    eve.principal = "User:eve";

    begin(state, EAGER, KIP_848, false);
    struct broker *broker = fix->self;
    broker->limits->auth.vtable = &guard.iface;
    broker->limits->has_auth = true;

    unsigned before = joins;
    atomic_fetch_add(&broker->users->loaded, 1);
    settle();
    assert_int_equal(joins, before); /* new rules disturb no member that has all its topics */

    for (int restarts = 0; restarts < 2; restarts++) {
        topics_are_hidden = true;
        start(c, EAGER, false);
        c->request = &eve;

        /* The fake assignor ignores subscriptions, so some partitions have no reader now. */
        for (int step = 0; step < SETTLE_STEPS; step++) {
            (void)run(&consumers[step % 3], 1);
        }
        before = joins;
        assert_int_equal(run(c, 3), STI_OK);
        assert_int_equal(joins, before);
        assert_int_equal(c->reads, 0);

        topics_are_hidden = false;
        atomic_fetch_add(&broker->users->loaded, 1);
        if (restarts) {
            fix_restart(fix);
        }
        settle();
        assert_int_equal(__builtin_popcount(c->reads), PARTITIONS / 3);

        stop(c);
        settle();
    }
}

static void a_member_can_commit_until_it_releases_partitions(void **state)
{
    begin(state, EAGER, EAGER, false);
    int32_t first = a->epoch;

    start(c, KIP_848, false);
    assert_int_equal(run(c, 1), STI_OK);
    assert_commit(a, first, STI_OK);
    assert_int_equal(run(a, 3), STI_OK);
    assert_commit(a, first, STI_E_STALE_EPOCH);

    /* The two generations outlast the member of KIP-848. */
    stop(c);
    virtual_host_run(vh, STEP_US);
    assert_commit(a, a->epoch, STI_OK);
    assert_commit(b, first, STI_OK);

    assert_int_equal(run(b, 2), STI_OK);
    assert_int_equal(group()->kind, GROUP_CLASSIC);
    assert_commit(a, a->epoch, STI_OK);
    settle();
}

static void a_classic_member_that_does_not_release_is_removed(void **state)
{
    begin(state, EAGER, STOPPED, false);
    start(b, KIP_848, false);
    a->reads = 0; /* its application hangs, and only the heartbeats go on */

    for (int ms = 0; ms < REBALANCE_MS + 1000; ms += STEP_US / 1000) {
        assert_true(b->reads == 0 || ms >= REBALANCE_MS);
        classic_send(a, STI_CLASSIC_HEARTBEAT);
        assert_int_equal(run(b, 1), STI_OK);
    }
    assert_int_equal(b->reads, ALL);
}

static void a_revocation_that_is_taken_back_has_no_deadline(void **state)
{
    begin(state, EAGER, KIP_848, false);

    /* A member comes and goes between two heartbeats of the others. */
    start(c, KIP_848, false);
    assert_int_equal(run(c, 1), STI_OK);
    assert_true(group()->moving > 0);
    stop(c);
    virtual_host_run(vh, STEP_US);
    assert_int_equal(group()->moving, 0);

    for (int ms = 0; ms < REBALANCE_MS + 1000; ms += STEP_US / 1000) {
        act(a);
        assert_int_equal(run(b, 1), STI_OK);
    }
    assert_int_equal(a->reads | b->reads, ALL);
}

static void the_id_that_a_classic_member_was_given_is_reserved(void **state)
{
    begin(state, KIP_848, STOPPED, false);
    start(b, EAGER, false);
    assert_int_equal(run(b, 1), STI_E_UNKNOWN_MEMBER);

    start(c, KIP_848, false);
    memcpy(c->id, b->id, ID_SIZE);
    (void)run(c, 1);
    assert_int_equal(run(b, 1), STI_OK);
    assert_int_equal(group()->member_count, 2);
    assert_int_equal(c->status, STI_E_INVALID_ARGUMENT);
}

static void a_join_that_is_not_stored_ends_at_its_deadline_or_when_cancelled(void **state)
{
    begin(state, KIP_848, STOPPED, false);
    hold_writes(true);
    start(b, EAGER, true);
    start(c, EAGER, true);
    act(b);
    act(c);
    virtual_host_run(vh, STEP_US);

    fix->vt->group_classic_cancel(fix->self, &c->call);
    (void)run(a, 10);
    assert_true(b->waits && c->status == STI_E_CANCELLED);
    (void)run(a, 100);
    assert_int_equal(b->status, STI_E_UNAVAILABLE);

    hold_writes(false);
    settle();
}

static void a_refused_join_leaves_the_group_classic(void **state)
{
    begin(state, EAGER, EAGER, false);
    fix->conf.groups.members_max = 2;
    start(c, KIP_848, false);
    assert_int_equal(run(c, 1), STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(run(a, 1), STI_OK);
    assert_int_equal(group()->kind, GROUP_CLASSIC);
}

static void a_grpc_member_cannot_replace_a_classic_one(void **state)
{
    struct reader r;

    begin(state, EAGER, KIP_848, true);
    reader_init(&r, "g", "t");
    r.call.instance_id = a->instance_id;
    assert_int_equal(reader_poll(fix, &r), STI_E_PRECONDITION);
    settle();
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(a_partition_between_two_cooperative_rounds_stays_with_its_reader),
        TEST(a_new_coordinator_makes_only_a_member_with_an_old_assignment_join),
        TEST(a_static_member_keeps_its_partitions_and_fences_its_predecessor),
        TEST(the_commit_of_a_replaced_static_member_is_fenced),
        TEST(a_classic_member_reads_a_topic_that_it_is_granted_later),
        TEST(a_member_can_commit_until_it_releases_partitions),
        TEST(a_classic_member_that_does_not_release_is_removed),
        TEST(a_revocation_that_is_taken_back_has_no_deadline),
        TEST(the_id_that_a_classic_member_was_given_is_reserved),
        TEST(a_join_that_is_not_stored_ends_at_its_deadline_or_when_cancelled),
        TEST(a_refused_join_leaves_the_group_classic),
        TEST(a_grpc_member_cannot_replace_a_classic_one),
        TEST(a_partition_never_has_two_readers)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
