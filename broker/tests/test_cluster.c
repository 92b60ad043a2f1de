/* test_cluster.c -- a clustered node: its registration, its readiness, and the controller. */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "broker/cluster/cluster.h"
#include "fixture.h"
#include "streamit/internal/control.pb-c.h"

enum { SELF = 1, OTHER = 2, THIRD = 3, SESSION_MS = 100 };

/* Wait for a fact of the cluster state. */
static void wait_image(struct fixture *fix, bool (*is)(const struct catalog_image *image))
{
    struct broker *broker = fix->self;
    const struct timespec moment = {.tv_nsec = 1000000};
    bool found = false;
    for (int i = 0; !found && i < FIX_PATIENCE_S * 1000; i++) {
        const struct catalog_image *image = catalog_get(broker->catalog);
        found = is(image);
        catalog_unref(image);
        nanosleep(&moment, NULL);
    }
    assert_true(found);
}

static struct fixture *cluster_new(void)
{
    struct fixture *fix = fix_new();
    fix->fm->vtable.iface.caps = STI_METADATA_REPLICATED;
    fix->conf.cluster.session_timeout_ms = SESSION_MS;
    fix->node.incarnation = 100;
    return fix;
}

/* A process of this incarnation registers. @return the verdict */
static int registers_at(struct fixture *fix, int32_t id, uint64_t incarnation, uint8_t disk,
                        const char *address)
{
    struct catalog_node node = {.id = id,
                                .disk_id = {disk},
                                .incarnation = incarnation,
                                .level = CATALOG_LEVEL,
                                .address = address,
                                .rack = "",
                                .version = "test"};
    const struct catalog_register reg = {
        .node = &node, .known = &incarnation, .known_count = 1, .seen = UINT64_MAX};
    struct sti_err err;
    uint64_t index;
    size_t len;
    uint8_t *command = catalog_encode_register(&reg, &len);
    int rc = fake_metadata_commit(fix->fm, command, len, &index, &err);

    free(command);
    return rc;
}

/* Another node does. */
static int other_registers(struct fixture *fix, int32_t id, uint64_t incarnation, uint8_t disk)
{
    return registers_at(fix, id, incarnation, disk, "localhost:8181");
}

/* Wait until the broker lists a node as a member. The peer plugin sees the dial before that. */
static void wait_dialed(struct fixture *fix, int32_t id)
{
    struct broker_controller *c = &((struct broker *)fix->self)->cluster->controller;
    const struct timespec moment = {.tv_nsec = 1000000};
    bool dialed = false;
    for (int i = 0; !dialed && i < FIX_PATIENCE_S * 1000; i++) {
        pthread_mutex_lock(&c->mu);
        const struct broker_member *member = broker_member_find(c, id);
        dialed = member != NULL && member->connection != NULL;
        pthread_mutex_unlock(&c->mu);
        nanosleep(&moment, NULL);
    }
    assert_true(dialed);
}

/* ---- registration -------------------------------------------------------------------------- */

static void test_serves_after_registration(void **state)
{
    struct fixture *fix = cluster_new();
    struct topic_call t;
    (void)state;

    fix->fm->hold = true;
    fix_start(fix);
    topic_call_init(&t, "orders", 1);
    assert_int_equal(fix->vt->create_topic(fix->self, &t.call, &t.err), STI_E_UNAVAILABLE);

    for (unsigned held = 0; held == 0;) { /* the registration */
        test_host_settle(fix->th, NULL);
        pthread_mutex_lock(&fix->fm->mu);
        held = fix->fm->held_count;
        pthread_mutex_unlock(&fix->fm->mu);
    }

    assert_int_equal(fake_metadata_release(fix->fm), 1);
    assert_int_equal(test_host_wait_logged(fix->th, "node_joined", 1), 1);
    assert_int_equal(atomic_load(&((struct broker *)fix->self)->state), BROKER_SERVING);

    fix_wait_serving(fix);
    size_t len;
    char *note = blobs_get(&fix->fm->notes, "registration", &len);
    assert_non_null(note);

    free(note);
    assert_int_equal(fix_create(fix, "orders", 2, NULL, NULL), STI_OK);
    (void)fix_produce(fix, "orders", 0, 3);
    assert_int_equal(fix->fr->nodes, 1);

    /* The next process is known by the note, and leads again, in a new epoch. */
    int32_t epoch = fix_leader(fix, "orders", 0, NULL);
    fix_stop(fix);
    fix->node.incarnation = 101;
    fix_start(fix);
    fix_wait_serving(fix);

    int32_t leader = -1;
    assert_true(fix_leader(fix, "orders", 0, &leader) > epoch);
    assert_int_equal(leader, SELF);
    assert_int_equal(fix_produce(fix, "orders", 0, 1), 3);

    fix_free(fix);
}

static bool self_is_fenced(const struct catalog_image *image)
{
    return catalog_node(image, SELF) != NULL && catalog_node(image, SELF)->fenced;
}

static void test_id_in_use(void **state)
{
    struct fixture *fix = cluster_new();
    struct sti_err err;
    uint64_t index;
    size_t len;
    (void)state;

    fix->fm->propose_status = STI_E_UNAVAILABLE;
    fix_start(fix);
    assert_int_equal(other_registers(fix, SELF, 7, 9), STI_OK);

    FAKE_SET(fix->fm, propose_status, STI_OK);
    assert_true(test_host_wait_logged(fix->th, "node_id_in_use", 1) >= 1);
    assert_int_equal(atomic_load(&((struct broker *)fix->self)->state), BROKER_CREATED);

    uint8_t *command = catalog_encode_node(SELF, 7, CATALOG_FENCE, 0, &len);
    assert_int_equal(fake_metadata_commit(fix->fm, command, len, &index, &err), STI_OK);
    free(command);
    fix_wait_serving(fix);
    fix_free(fix);
}

/* ---- nodes that require authentication ------------------------------------------------------ */

static void registers_with(struct fixture *fix, int32_t id, bool secured)
{
    const struct catalog_node node = {.id = id,
                                      .secured = secured,
                                      .incarnation = 7,
                                      .level = CATALOG_LEVEL,
                                      .address = "localhost:8181",
                                      .rack = "",
                                      .version = "test"};
    const struct catalog_register reg = {.node = &node, .seen = UINT64_MAX};
    struct sti_err err;
    uint64_t index;
    size_t len;
    uint8_t *command = catalog_encode_register(&reg, &len);

    assert_int_equal(fake_metadata_commit(fix->fm, command, len, &index, &err), STI_OK);
    free(command);
}

static bool self_refuses(const struct catalog_image *image)
{
    return catalog_node(image, SELF) != NULL && catalog_node(image, SELF)->refuses;
}

static void test_a_secured_minority_does_not_stop_an_open_cluster(void **state)
{
    struct fixture *fix = cluster_new();
    (void)state;

    fix_start(fix);
    fix_wait_serving(fix);
    registers_with(fix, OTHER, false);
    registers_with(fix, THIRD, true);
    fix_stop(fix);
    fix->node.incarnation = 101;
    fix_start(fix);
    fix_wait_serving(fix);
    assert_int_equal(broker_check_auth_plugin(fix->self, NULL), STI_OK);

    registers_with(fix, OTHER, true);
    wait_image(fix, self_refuses);
    fix_free(fix);
}

static void test_new_nodes_do_not_open_a_secured_cluster(void **state)
{
    struct fixture *fix = cluster_new();
    (void)state;

    fix->fm->propose_status = STI_E_UNAVAILABLE;
    fix_start(fix);
    registers_with(fix, THIRD, true);
    registers_with(fix, OTHER, false);
    registers_with(fix, THIRD + 1, false);
    registers_with(fix, THIRD + 2, false);
    FAKE_SET(fix->fm, propose_status, STI_OK);
    fix_wait_serving(fix);
    assert_int_equal(broker_check_auth_plugin(fix->self, NULL), STI_E_UNAVAILABLE);
    fix_free(fix);
}

/* ---- a stop in order ----------------------------------------------------------------------- */

static void test_leaves_in_order(void **state)
{
    struct fixture *fix = cluster_new();
    struct sti_err err;
    (void)state;

    fix->conf.cluster.session_timeout_ms = 600000; /* a node without contact hands over nothing */
    fix_start(fix);
    fix_wait_serving(fix);
    assert_int_equal(other_registers(fix, OTHER, 7, 9), STI_OK);

    wait_dialed(fix, OTHER);
    fake_peer_state(fix->fp, OTHER, STI_PEER_UP, 7);
    assert_int_equal(sti_broker_plugin.life->drain(fix->self, 60000, &err), STI_OK);

    wait_image(fix, self_is_fenced);
    assert_int_equal(fix->fm->leader, OTHER);
    fix_free(fix);
}

/* ---- contact ------------------------------------------------------------------------------- */

/* A paused leader wakes: others may lead by now, and it must not answer as the leader. */
static void test_refuses_without_contact(void **state)
{
    struct fixture *fix = cluster_new();
    struct broker *broker;
    struct produce_call p;
    struct topic_call t;
    Streamit__Internal__Ping m = STREAMIT__INTERNAL__PING__INIT;
    uint8_t data[96], out[256];
    size_t len;
    (void)state;

    /* As on a machine that has just booted: the monotonic clock shows less than a session. */
    fix->conf.cluster.session_timeout_ms = (int64_t)(sti_now_us(&fix->host) / 1000) + 600000;
    fix_start(fix);
    fix_wait_serving(fix);
    broker = fix->self;
    assert_int_equal(other_registers(fix, OTHER, 7, 9), STI_OK);

    fix->fr->vtable.iface.caps |= STI_REPLICATION_MANY;
    topic_call_init(&t, "t", 1);
    t.call.replication = 2;
    assert_int_equal(topic_call_run(fix, fix->vt->create_topic, &t), STI_OK);

    (void)fix_produce(fix, "t", 0, 1);
    struct fetch_call f;
    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 1);
    fetch_send(fix, &f);
    fix_wait_delayed(fix, 1);
    atomic_store(&broker->contact_until_us, 1);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].status, STI_E_UNAVAILABLE);

    fetch_fini(&f);

    /* Retention overtakes a read. A later leader may still have the offset. */
    FAKE_SET(fix->fs, read_status, STI_E_OFFSET_OUT_OF_RANGE);
    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].status, STI_E_UNAVAILABLE);
    assert_int_equal(f.rows[0].high_watermark, -1);
    FAKE_SET(fix->fs, read_status, STI_OK);

    fetch_fini(&f);
    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 1, 10, 1000);
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_E_UNAVAILABLE);

    produce_fini(&p);

    /* The others may have created or deleted a topic meanwhile. */
    assert_int_equal(fix_delete(fix, "other"), STI_E_UNAVAILABLE);
    topic_call_init(&t, "t", 1);
    t.call.replication = 2;
    assert_int_equal(topic_call_run(fix, fix->vt->create_topic, &t), STI_E_UNAVAILABLE);

    /* A change that waited here could undo what its client has done elsewhere by then. */
    assert_int_equal(fix_create(fix, "late", 1, NULL, NULL), STI_E_UNAVAILABLE);

    len = streamit__internal__ping__pack(&m, data); /* of an old controller */
    assert_int_equal(fake_peer_ask(fix->fp, "ping", data, len, out, &len), STI_OK);
    assert_true(broker_is_cut_off(broker, sti_now_us(&fix->host)));

    m.term = 1; /* it has not heard this process since: the ping may be an old one */
    m.heard = fix->node.incarnation;
    m.heard_us = 1;
    len = streamit__internal__ping__pack(&m, data);
    assert_int_equal(fake_peer_ask(fix->fp, "ping", data, len, out, &len), STI_OK);

    uint64_t later_us = (uint64_t)fix->conf.cluster.session_timeout_ms * 1000u + 2;
    assert_true(broker_is_cut_off(broker, later_us));
    m.heard_us = sti_now_us(&fix->host);
    len = streamit__internal__ping__pack(&m, data);
    assert_int_equal(fake_peer_ask(fix->fp, "ping", data, len, out, &len), STI_OK);
    assert_false(broker_is_cut_off(broker, later_us));

    (void)fix_produce(fix, "t", 0, 1);
    fix_free(fix);
}

/* ---- the controller ------------------------------------------------------------------------ */

static bool other_is_fenced(const struct catalog_image *image)
{
    return catalog_node(image, OTHER)->fenced;
}

static bool other_is_up(const struct catalog_image *image)
{
    return !catalog_node(image, OTHER)->fenced;
}

static void lead(struct fixture *fix, bool leads, uint64_t term)
{
    fix->fm->fsm->leadership(fix->fm->fsm_ctx, leads, term);
}

/* Respond to the next ping of a node. */
static void respond_to_ping(struct fixture *fix, int32_t id, uint64_t incarnation, uint64_t applied,
                            bool stopping)
{
    Streamit__Internal__PingResponse m = STREAMIT__INTERNAL__PING_RESPONSE__INIT;
    const struct timespec moment = {.tv_nsec = 1000000};
    uint8_t data[64];

    m.incarnation = incarnation;
    m.applied = applied;
    m.stopping = stopping;

    size_t len = streamit__internal__ping_response__pack(&m, data);
    for (int i = 0; !fake_peer_respond(fix->fp, id, true, STI_OK, data, len); i++) {
        assert_true(i < FIX_PATIENCE_S * 1000);
        nanosleep(&moment, NULL);
    }
}

static struct fixture *controller_new(void)
{
    struct fixture *fix = cluster_new();

    fix->conf.cluster.session_timeout_ms = 600000; /* a slow machine is no silent node */
    fix_start(fix);
    fix_wait_serving(fix);
    assert_int_equal(other_registers(fix, OTHER, 7, 9), STI_OK);

    wait_dialed(fix, OTHER);
    return fix;
}

static void test_freshness_without_a_controller(void **state)
{
    (void)state;
    struct fixture *fix = controller_new();
    struct broker *broker = fix->self;

    assert_int_equal(other_registers(fix, THIRD, 8, 10), STI_OK);
    wait_dialed(fix, THIRD);
    assert_int_equal(broker_metadata_freshness(broker, NULL), STI_METADATA_CURRENT);

    /* Both other nodes are silent, so they probably go on without this one. */
    atomic_store(&broker->contact_until_us, sti_now_us(&fix->host) - 1);
    assert_int_equal(broker_metadata_freshness(broker, NULL), STI_METADATA_STALE);

    fake_peer_state(fix->fp, OTHER, STI_PEER_UP, 7);
    respond_to_ping(fix, OTHER, 7, 1, false);
    assert_int_equal(broker_metadata_freshness(broker, NULL), STI_METADATA_LAST_KNOWN);

    /* A node with a newer state proves it. */
    fake_peer_state(fix->fp, THIRD, STI_PEER_UP, 8);
    respond_to_ping(fix, THIRD, 8, 1000, false);
    assert_int_equal(broker_metadata_freshness(broker, NULL), STI_METADATA_STALE);

    /* It counts only while it responds. */
    struct broker_controller *c = &broker->cluster->controller;
    pthread_mutex_lock(&c->mu);
    broker_member_find(c, THIRD)->responded_us = 0;
    pthread_mutex_unlock(&c->mu);
    assert_int_equal(broker_metadata_freshness(broker, NULL), STI_METADATA_LAST_KNOWN);

    fix_free(fix);
}

static void test_only_possible_successors_are_guessed(void **state)
{
    (void)state;
    struct fixture *fix = controller_new();
    struct broker *broker = fix->self;
    int32_t self = fix->node.node_id;
    int32_t replicas[] = {self, OTHER};
    struct catalog_partition led = {.leader = self, .replicas = replicas, .isr = 1, .eligible = 2};
    struct catalog_partition leaderless = {.leader = -1, .replicas = replicas, .eligible = 2};

    uint64_t contact_until_us = atomic_exchange(&broker->contact_until_us, 1);
    assert_int_equal(broker_guess_leader(broker, &led, false), OTHER);
    for (int i = 0; i < 64; i++) {
        assert_int_equal(broker_guess_leader(broker, &leaderless, true), -1);
    }

    atomic_store(&broker->contact_until_us, contact_until_us);
    lead(fix, true, 5);
    fake_peer_state(fix->fp, OTHER, STI_PEER_GONE, 0);
    wait_image(fix, other_is_fenced);
    lead(fix, false, 6);

    atomic_store(&broker->contact_until_us, 1);
    assert_int_equal(broker_guess_leader(broker, &led, false), self);

    fix_free(fix);
}

static int three_voters(void *self,
                        void (*visit)(void *arg, const struct sti_metadata_member *member),
                        void *arg)
{
    (void)self;
    const int32_t ids[] = {SELF, OTHER, THIRD};
    for (size_t i = 0; i < 3; i++) {
        visit(arg, &(struct sti_metadata_member){.node_id = ids[i], .voter = true});
    }
    return STI_OK;
}

static void test_no_leader_is_guessed_during_a_slow_election(void **state)
{
    (void)state;
    struct fixture *fix = controller_new();
    struct broker *broker = fix->self;
    int32_t replicas[] = {SELF, THIRD};
    struct catalog_partition led = {.leader = SELF, .replicas = replicas, .isr = 3};

    assert_int_equal(other_registers(fix, THIRD, 8, 10), STI_OK);
    wait_dialed(fix, THIRD);
    fix->fm->vtable.members = three_voters;

    atomic_store(&broker->contact_until_us, 1);
    assert_int_equal(broker_guess_leader(broker, &led, false), THIRD);

    /* Two of three voters know of no change, so the silent one cannot have been elected. */
    fake_peer_state(fix->fp, OTHER, STI_PEER_UP, 7);
    respond_to_ping(fix, OTHER, 7, 1, false);
    assert_int_equal(broker_guess_leader(broker, &led, false), SELF);

    fix_free(fix);
}

static void test_a_node_that_stays_alone_admits_clients(void **state)
{
    (void)state;
    struct fixture *fix = cluster_new();
    fix_start(fix);
    fix_wait_serving(fix);
    assert_int_equal(other_registers(fix, OTHER, 7, 9), STI_OK);
    wait_dialed(fix, OTHER);

    struct broker *broker = fix->self;
    atomic_store(&broker->contact_until_us,
                 sti_now_us(&fix->host) - 15 * broker_session_us(broker));
    assert_int_equal(broker_metadata_freshness(broker, NULL), STI_METADATA_LAST_KNOWN);

    /* Without a quorum, it may never catch up with a node that is ahead. */
    fake_peer_state(fix->fp, OTHER, STI_PEER_UP, 7);
    respond_to_ping(fix, OTHER, 7, 1000, false);
    assert_int_equal(broker_metadata_freshness(broker, NULL), STI_METADATA_LAST_KNOWN);

    fix_free(fix);
}

static void test_a_silent_node_delays_changes_once(void **state)
{
    struct fixture *fix = controller_new();
    struct broker_controller *c = &((struct broker *)fix->self)->cluster->controller;
    (void)state;
    fake_peer_state(fix->fp, OTHER, STI_PEER_UP, 7);

    FAKE_SET(c, barrier_timeout_us, 1000);
    assert_int_equal(fix_create(fix, "first", 1, NULL, NULL), STI_OK);
    assert_int_equal(test_host_wait_logged(fix->th, "change_not_confirmed", 1), 1);

    FAKE_SET(c, barrier_timeout_us, UINT32_MAX);
    assert_int_equal(fix_create(fix, "second", 1, NULL, NULL), STI_OK);

    /* Once it has caught up, changes wait for it again, also in a new term. */
    respond_to_ping(fix, OTHER, 7, 1000, false);
    lead(fix, true, 5);
    FAKE_SET(c, barrier_timeout_us, 1000);
    assert_int_equal(fix_create(fix, "third", 1, NULL, NULL), STI_OK);
    assert_int_equal(test_host_logged(fix->th, "change_not_confirmed"), 2);
    fix_free(fix);
}

static int setting_reset(struct fixture *fix, const char *topic, const char *key)
{
    struct topic_call t;
    topic_call_init(&t, topic, -1);
    topic_call_set(&t, key, NULL);
    return topic_call_run(fix, fix->vt->alter_topic, &t);
}

static void create_on(struct fixture *fix, const char *topic, int32_t node_id)
{
    struct topic_call t;

    topic_call_init(&t, topic, 1);
    t.call.replication = 1;
    t.call.replica_count = 1;
    t.call.replicas = &node_id;
    assert_int_equal(topic_call_run(fix, fix->vt->create_topic, &t), STI_OK);
}

static void test_only_confirmed_leaders_are_found_without_a_controller(void **state)
{
    (void)state;
    struct fixture *fix = controller_new();
    struct broker *broker = fix->self;
    struct sti_node_info leader = {.struct_size = sizeof leader};
    struct sti_err err;

    assert_int_equal(other_registers(fix, THIRD, 8, 10), STI_OK);
    wait_dialed(fix, THIRD);
    create_on(fix, "near", OTHER);
    create_on(fix, "far", THIRD);

    atomic_store(&broker->contact_until_us, sti_now_us(&fix->host) - 1);
    fake_peer_state(fix->fp, OTHER, STI_PEER_UP, 7);
    respond_to_ping(fix, OTHER, 7, 1, false);

    assert_int_equal(fix->vt->find_leader(broker, NULL, "near", 0, &leader, &err), STI_OK);
    assert_int_equal(leader.node_id, OTHER);
    assert_int_equal(fix->vt->find_leader(broker, NULL, "far", 0, &leader, &err),
                     STI_E_UNAVAILABLE);

    fix_free(fix);
}

static void test_a_change_of_a_validator_needs_every_leader(void **state)
{
    struct fixture *fix = controller_new();
    struct broker_controller *c = &((struct broker *)fix->self)->cluster->controller;
    (void)state;
    fake_peer_state(fix->fp, OTHER, STI_PEER_UP, 7);
    create_on(fix, "near", fix->node.node_id);
    create_on(fix, "far", OTHER);

    FAKE_SET(c, barrier_timeout_us, 1000);
    assert_int_equal(setting_reset(fix, "far", "validator"), STI_E_TIMED_OUT);
    assert_int_equal(setting_reset(fix, "far", "validator.config"), STI_E_TIMED_OUT);
    assert_int_equal(setting_reset(fix, "far", "retention.ms"), STI_OK);
    assert_int_equal(setting_reset(fix, "near", "validator"), STI_OK);

    respond_to_ping(fix, OTHER, 7, 1000, false);
    assert_int_equal(setting_reset(fix, "far", "validator"), STI_OK);
    fix_free(fix);
}

static void test_a_response_that_overtakes_the_monitor_fences_no_node(void **state)
{
    (void)state;
    struct fixture *fix = controller_new();
    struct broker *broker = fix->self;
    struct broker_controller *c = &broker->cluster->controller;
    const struct timespec moment = {.tv_nsec = 20000000};

    fake_peer_state(fix->fp, OTHER, STI_PEER_UP, 7);
    lead(fix, true, 5);
    respond_to_ping(fix, OTHER, 7, 1000, false);

    /* The monitor waits for the lock, while the response to a ping is recorded. */
    pthread_mutex_lock(&c->mu);
    struct broker_member *member = broker_member_find(c, OTHER);
    broker_periodic_task_schedule(&c->monitor, sti_now_us(broker->host));
    nanosleep(&moment, NULL);
    member->heard_us = member->applying_us = sti_now_us(broker->host);

    /* Wait for that run, and for any command that it proposes. */
    c->due_us = 0;
    for (int i = 0; c->due_us == 0 || member->deciding; i++) {
        pthread_mutex_unlock(&c->mu);
        assert_true(i < FIX_PATIENCE_S * 50);
        nanosleep(&moment, NULL);
        pthread_mutex_lock(&c->mu);
    }
    pthread_mutex_unlock(&c->mu);

    assert_int_equal(test_host_logged(fix->th, "node_fenced"), 0);
    fix_free(fix);
}

static void test_fences_what_is_gone(void **state)
{
    struct fixture *fix = controller_new();
    (void)state;

    /* Seen before it became the controller. */
    fake_peer_state(fix->fp, OTHER, STI_PEER_GONE, 0);
    lead(fix, true, 5);
    wait_image(fix, other_is_fenced);

    /* The same process responds: something else had refused the connection. */
    fake_peer_state(fix->fp, OTHER, STI_PEER_UP, 7);
    respond_to_ping(fix, OTHER, 7, 1000, false);
    wait_image(fix, other_is_up);

    /* Another process responds, and is not registered yet. */
    fake_peer_state(fix->fp, OTHER, STI_PEER_DOWN, 0);
    fake_peer_state(fix->fp, OTHER, STI_PEER_UP, 8);
    wait_image(fix, other_is_fenced);
    assert_int_equal(other_registers(fix, OTHER, 8, 9), STI_OK);

    wait_image(fix, other_is_up);
    fix_free(fix);
}

/* An attempt to connect that began while the node was down can hang for longer than a session. */
static void test_dials_again_when_a_node_registers(void **state)
{
    (void)state;
    struct fixture *fix = controller_new();
    const struct timespec moment = {.tv_nsec = 1000000};
    unsigned severed = 0;

    assert_int_equal(other_registers(fix, OTHER, 8, 9), STI_OK);

    for (int i = 0; severed == 0 && i < FIX_PATIENCE_S * 1000; i++) {
        nanosleep(&moment, NULL);
        pthread_mutex_lock(&fix->fp->mu);
        severed = fix->fp->nodes[OTHER].severed;
        pthread_mutex_unlock(&fix->fp->mu);
    }
    assert_int_equal(severed, 1);
    fix_free(fix);
}

/* This node lags: it connects to process 9 before it learns that 8 had registered. */
static void test_fences_what_was_replaced_before_it_was_known(void **state)
{
    struct fixture *fix = controller_new();
    (void)state;

    fake_peer_state(fix->fp, OTHER, STI_PEER_UP, 9);
    assert_int_equal(other_registers(fix, OTHER, 8, 9), STI_OK);
    test_host_settle(fix->th, NULL);
    lead(fix, true, 5);
    respond_to_ping(fix, OTHER, 9, 1000, false);
    wait_image(fix, other_is_fenced);
    fix_free(fix);
}

/* It comes back with an empty disk, and is the controller before anybody has fenced the process
 * that had its id. */
static void test_the_controller_has_a_new_disk(void **state)
{
    struct fixture *fix = cluster_new();
    (void)state;

    fix->fm->propose_status = STI_E_UNAVAILABLE;
    fix_start(fix);
    assert_int_equal(registers_at(fix, SELF, 7, 9, "localhost:8081"), STI_OK);

    FAKE_SET(fix->fm, propose_status, STI_OK);
    lead(fix, true, 5);
    fix_wait_serving(fix);
    assert_int_equal(test_host_logged(fix->th, "node_fenced"), 1);
    fix_free(fix);
}

static void test_unfences_what_has_caught_up(void **state)
{
    struct fixture *fix = controller_new();
    struct broker *broker = fix->self;
    (void)state;

    lead(fix, true, 5);
    fake_peer_state(fix->fp, OTHER, STI_PEER_GONE, 0);
    wait_image(fix, other_is_fenced);
    const struct catalog_image *image = catalog_get(broker->catalog);
    uint64_t changed = catalog_node(image, OTHER)->changed;
    catalog_unref(image);
    fake_peer_state(fix->fp, OTHER, STI_PEER_UP, 7);
    respond_to_ping(fix, OTHER, 7, changed - 1, false); /* it has not seen that it was fenced */
    fake_peer_state(fix->fp, OTHER, STI_PEER_UP, 7);    /* a new connection is pinged at once */
    respond_to_ping(fix, OTHER, 7, changed, true);      /* it stops */
    test_host_settle(fix->th, fix->host.urgent);
    image = catalog_get(broker->catalog);
    assert_true(other_is_fenced(image));

    catalog_unref(image);
    fake_peer_state(fix->fp, OTHER, STI_PEER_UP, 7);
    respond_to_ping(fix, OTHER, 7, changed, false);
    wait_image(fix, other_is_up);
    fix_free(fix);
}

static void test_fences_what_is_silent(void **state)
{
    struct fixture *fix = cluster_new();
    (void)state;

    fix_start(fix);
    fix_wait_serving(fix);
    assert_int_equal(other_registers(fix, OTHER, 7, 9), STI_OK);

    wait_dialed(fix, OTHER);
    fake_peer_state(fix->fp, OTHER, STI_PEER_UP, 7);
    lead(fix, true, 5);
    wait_image(fix, other_is_fenced);
    assert_true(test_host_wait_logged(fix->th, "node_fenced", 1) >= 1);

    /* Without leadership nothing is decided. */
    lead(fix, false, 6);
    assert_int_equal(other_registers(fix, THIRD, 7, 9), STI_OK);

    wait_dialed(fix, THIRD);
    fake_peer_state(fix->fp, THIRD, STI_PEER_GONE, 0);
    test_host_settle(fix->th, fix->host.urgent);
    const struct catalog_image *image = catalog_get(((struct broker *)fix->self)->catalog);
    assert_true(catalog_node_is_up(image, THIRD));

    catalog_unref(image);
    fix_free(fix);
}

/* Who is right is decided by the majority. */
static void test_a_clock_differs(void **state)
{
    struct fixture *fix = cluster_new();
    struct broker *broker;
    Streamit__Internal__Ping m = STREAMIT__INTERNAL__PING__INIT;
    uint8_t data[96], out[256];
    size_t len;
    (void)state;

    fix_start(fix);
    fix_wait_serving(fix);
    broker = fix->self;
    m.term = 1;
    m.clock_ms = sti_now_ms(&fix->host) - 100000;
    len = streamit__internal__ping__pack(&m, data);
    assert_int_equal(fake_peer_ask(fix->fp, "ping", data, len, out, &len), STI_OK);
    assert_true(atomic_load(&broker->clock_differs));

    m.clock_ms = sti_now_ms(&fix->host) + 1000;
    len = streamit__internal__ping__pack(&m, data);
    assert_int_equal(fake_peer_ask(fix->fp, "ping", data, len, out, &len), STI_OK);
    assert_false(atomic_load(&broker->clock_differs));
    assert_int_equal(test_host_logged(fix->th, "clock_differs"), 2);

    fix_free(fix);
}

static void test_answers_pings(void **state)
{
    struct fixture *fix = cluster_new();
    uint8_t out[256];
    size_t len = 0;
    (void)state;

    fix_start(fix);
    fix_wait_serving(fix);
    assert_int_equal(fake_peer_ask(fix->fp, "ping", "", 0, out, &len), STI_OK);

    Streamit__Internal__PingResponse *m = streamit__internal__ping_response__unpack(NULL, len, out);
    assert_non_null(m);
    assert_int_equal(m->incarnation, 100);
    assert_true(m->applied >= 1);
    assert_false(m->stopping);
    assert_true(m->deposed); /* the ping has term 0, and this node knows term 1 */

    streamit__internal__ping_response__free_unpacked(m, NULL);
    assert_int_equal(fake_peer_ask(fix->fp, "nonsense", "", 0, out, &len), STI_E_UNSUPPORTED);
    fix_free(fix);
}

static int still_starting(void *ctx)
{
    (void)ctx;
    return STI_NODE_STARTING;
}

/* The node may be killed before it has registered: the next process must know of the power loss. */
static void test_a_power_loss_is_noted_at_once(void **state)
{
    struct fixture *fix = cluster_new();
    struct sti_err err;
    void *data = NULL;
    size_t len = 0;
    (void)state;

    fix->node.last_end = STI_END_POWER_LOST;
    fix->host.node_state = still_starting;
    fix_start(fix);
    assert_int_equal(fix->fm->vtable.note_get(fix->fm, "registration", &data, &len, &err), STI_OK);

    Streamit__Internal__Registration *note =
        streamit__internal__registration__unpack(NULL, len, data);
    assert_non_null(note);
    assert_true(note->power_lost);

    streamit__internal__registration__free_unpacked(note, NULL);
    free(data);
    fix_free(fix);
}

/* ---- doubtful replicas --------------------------------------------------------------------- */

static struct catalog_partition first_partition(struct fixture *fix)
{
    const struct catalog_image *image = catalog_get(((struct broker *)fix->self)->catalog);
    struct catalog_partition p = catalog_find(image, "t")->partitions[0];
    catalog_unref(image);
    return p;
}

static bool has_leader(const struct catalog_image *image)
{
    return catalog_find(image, "t")->partitions[0].leader >= 0;
}

/* Power was lost everywhere, and there is no controller yet. This node has three records. */
static struct fixture *leaderless_new(void)
{
    struct fixture *fix = controller_new();
    struct topic_call t;

    topic_call_init(&t, "t", 1);
    fix->fr->vtable.iface.caps |= STI_REPLICATION_MANY;
    t.call.replication = 2;
    assert_int_equal(topic_call_run(fix, fix->vt->create_topic, &t), STI_OK);

    (void)fix_produce(fix, "t", 0, 3);
    fix_stop(fix);
    fix->node.incarnation = 101;
    fix->node.last_end = STI_END_POWER_LOST;
    fix_start(fix);
    fix_wait_serving(fix);

    struct catalog_partition p = first_partition(fix);
    assert_int_equal(p.leader, OTHER);

    /* It comes back after a power loss too, and this node had left the ISR. */
    const struct catalog_report report = {.id = t.call.topic_id,
                                          .partition_epoch = p.epoch,
                                          .node = OTHER,
                                          .incarnation = 7,
                                          .state = CATALOG_MAY_LACK_RECORDS};
    struct sti_err err;
    uint64_t index;
    size_t len;
    uint8_t *command = catalog_encode_report(&report, &len);
    assert_int_equal(fake_metadata_commit(fix->fm, command, len, &index, &err), STI_OK);

    free(command);
    assert_int_equal(first_partition(fix).leader, -1);
    wait_dialed(fix, OTHER);

    /* The fake holds one call. A query that this node has begun as a follower must not take it. */
    broker_follower_query_stop(fix->self);
    fake_peer_state(fix->fp, OTHER, STI_PEER_UP, 7);

    for (int i = 0;
         i < FIX_PATIENCE_S * 1000 && !broker_replica_end_get(fix->self, t.call.topic_id, 0).known;
         i++) {
        nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
    }

    return fix;
}

/* The same response for each partition of the next question. */
static void other_reports(struct fixture *fix, struct broker_replica_end log)
{
    enum { ROWS = 1000 };
    Streamit__Internal__EndsResponse m = STREAMIT__INTERNAL__ENDS_RESPONSE__INIT;
    Streamit__Internal__ReplicaEnd end = STREAMIT__INTERNAL__REPLICA_END__INIT, *rows[ROWS];
    uint8_t data[ROWS * 32];

    for (m.rows = rows; m.n_rows < ROWS; m.n_rows++) {
        rows[m.n_rows] = &end;
    }

    end.known = log.known;
    end.failed = log.failed;
    end.damaged = log.corrupt;
    end.epoch = log.epoch;
    end.end = log.end;
    end.high_watermark = log.high_watermark;

    size_t len = streamit__internal__ends_response__pack(&m, data);
    while (!fake_peer_respond(fix->fp, OTHER, false, STI_OK, data, len)) {
        test_host_settle(fix->th, NULL);
    }
}

/* The other node has the longer log, or an empty one. */
static struct catalog_partition elect_a_doubtful_one(bool other_is_longer)
{
    struct fixture *fix = leaderless_new();

    lead(fix, true, 5);
    other_reports(fix, (struct broker_replica_end){.known = true,
                                                   .epoch = other_is_longer ? 0 : -1,
                                                   .end = other_is_longer ? 4 : 0});
    wait_image(fix, has_leader);

    struct catalog_partition p = first_partition(fix);
    fix_free(fix);
    return p;
}

static void test_the_longest_log_leads(void **state)
{
    (void)state;
    struct catalog_partition p = elect_a_doubtful_one(true);
    assert_int_equal(p.leader, OTHER);
    assert_int_equal(p.loss_epoch, p.leader_epoch);
    assert_int_equal(elect_a_doubtful_one(false).leader, SELF);
}

static void test_a_replica_reports_its_epochs_for_an_election(void **state)
{
    struct fixture *fix = leaderless_new();
    const struct catalog_image *image = catalog_get(((struct broker *)fix->self)->catalog);
    const uint8_t *id = catalog_find(image, "t")->id;
    (void)state;

    for (int i = 0; broker_replica_end_get(fix->self, id, 0).epoch_count < 0; i++) {
        assert_true(i < FIX_PATIENCE_S * 1000);
        nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
    }

    Streamit__Internal__EndsRequest request = STREAMIT__INTERNAL__ENDS_REQUEST__INIT;
    Streamit__Internal__ReplicaOf row = STREAMIT__INTERNAL__REPLICA_OF__INIT, *rows[] = {&row};
    uint8_t data[64], out[256];
    row.topic_id = (ProtobufCBinaryData){16, (uint8_t *)(uintptr_t)id};
    request.rows = rows;
    request.n_rows = 1;
    size_t len = streamit__internal__ends_request__pack(&request, data);
    assert_int_equal(fake_peer_ask(fix->fp, "ends", data, len, out, &len), STI_OK);

    Streamit__Internal__EndsResponse *m = streamit__internal__ends_response__unpack(NULL, len, out);
    assert_false(m->rows[0]->epochs_pending);
    assert_int_equal(m->rows[0]->n_epochs, 1);
    assert_int_equal(m->rows[0]->epochs[0], m->rows[0]->epoch);
    assert_int_equal(m->rows[0]->epoch_starts[0], 0);

    streamit__internal__ends_response__free_unpacked(m, NULL);
    catalog_unref(image);
    fix_free(fix);
}

/* The log of this node has three records. */
static void test_a_corrupt_log_yields_to_one_that_has_its_records(void **state)
{
    struct fixture *fix = leaderless_new();
    struct broker_replica_end missing = {.failed = true, .corrupt = true, .epoch = -1};
    (void)state;

    lead(fix, true, 5);
    missing.high_watermark = 4;
    other_reports(fix, missing);
    missing.high_watermark = 3;
    other_reports(fix, missing); /* the question is repeated only if nobody was elected */
    wait_image(fix, has_leader);
    assert_int_equal(first_partition(fix).leader, SELF);
    fix_free(fix);
}

static void test_an_unclean_election_passes_over_a_failed_replica(void **state)
{
    static const struct {
        struct broker_replica_end other;
        int32_t leader;
    } cases[] = {
        {{.known = true, .epoch = -1}, SELF},
        {{.known = true, .end = 4}, OTHER},
        {{.failed = true, .end = 4}, SELF},
        {{.failed = true, .corrupt = true, .end = 4}, SELF},
    };
    (void)state;

    for (size_t i = 0; i < countof(cases); i++) {
        struct fixture *fix = leaderless_new();
        assert_int_equal(fix_alter(fix, "t", -1, "unclean.leader.election.enable", "true"), STI_OK);
        lead(fix, true, 5);
        other_reports(fix,
                      (struct broker_replica_end){.known = false}); /* it is still being opened */
        other_reports(fix, cases[i].other);
        wait_image(fix, has_leader);
        assert_int_equal(first_partition(fix).leader, cases[i].leader);
        fix_free(fix);
    }
}

static bool one_was_elected(const struct catalog_image *image)
{
    return image->leaderless == 1000;
}

/* One round asks about 1,000 partitions. The other node has 1,001, and has lost them. */
static void test_partitions_that_cannot_be_decided_block_no_others(void **state)
{
    struct fixture *fix = controller_new();
    (void)state;
    fix->conf.topics.partitions_per_topic_max = 2002;
    assert_int_equal(fix_create(fix, "t", 2002, "unclean.leader.election.enable", "true"), STI_OK);

    /* A registration severs a connection that is not up, and the fake peer does not dial again. */
    fake_peer_state(fix->fp, OTHER, STI_PEER_UP, 8);
    assert_int_equal(other_registers(fix, OTHER, 8, 9), STI_OK);

    lead(fix, true, 5);
    other_reports(fix, (struct broker_replica_end){.failed = true});
    other_reports(fix, (struct broker_replica_end){.known = true});
    wait_image(fix, one_was_elected);
    fix_free(fix);
}

/* ---- describing ---------------------------------------------------------------------------- */

struct seen {
    struct sti_cluster_info info;
    struct sti_cluster_node nodes[4];
    char hosts[4][64];
};

static void on_cluster(void *arg, const struct sti_cluster_info *info)
{
    struct seen *seen = arg;

    assert_true(info->node_count <= 4);
    seen->info = *info;
    for (uint32_t i = 0; i < info->node_count; i++) {
        seen->nodes[i] = *info->nodes[i];
        snprintf(seen->hosts[i], sizeof seen->hosts[i], "%s", info->nodes[i]->host);
    }
}

static void test_describes_the_cluster(void **state)
{
    struct fixture *fix = controller_new();
    const struct sti_request request = {
        .struct_size = sizeof request, .principal = "", .listener = "grpc"};
    const struct catalog_listener listener = {.name = "grpc", .host = "other", .port = 8180};
    struct catalog_node node = {.id = OTHER,
                                .disk_id = {9},
                                .incarnation = 7,
                                .level = CATALOG_LEVEL,
                                .address = "localhost:8181",
                                .rack = "r",
                                .version = "test",
                                .listener_count = 1,
                                .listeners = &listener};
    const struct catalog_register reg = {.node = &node};
    struct sti_node_info info = {.struct_size = sizeof info};
    struct seen seen;
    struct sti_err err;
    char host[256];
    uint64_t index;
    size_t len;
    (void)state;

    assert_int_equal(fix->vt->find_node(fix->self, &request, OTHER, host, &info), STI_E_NOT_FOUND);
    uint8_t *command = catalog_encode_register(&reg, &len);
    assert_int_equal(fake_metadata_commit(fix->fm, command, len, &index, &err), STI_OK);

    free(command);
    assert_int_equal(fix->vt->find_node(fix->self, &request, OTHER, host, &info), STI_OK);
    assert_string_equal(host, "other");
    assert_int_equal(info.port, 8180);
    assert_int_equal(fix->vt->find_node(fix->self, NULL, OTHER, host, &info), STI_E_NOT_FOUND);
    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    assert_int_equal(fix->vt->describe_cluster(fix->self, &request, on_cluster, &seen, &err),
                     STI_OK);
    assert_int_equal(seen.info.node_count, 2);
    assert_int_equal(seen.info.controller, SELF);
    assert_int_equal(seen.info.partitions, 2);
    assert_int_equal(seen.info.offline + seen.info.under_replicated + seen.info.moving, 0);
    assert_int_equal(seen.nodes[0].leads, 1);
    assert_int_equal(seen.nodes[1].leads, 1);
    assert_string_equal(seen.hosts[0], "");
    assert_string_equal(seen.hosts[1], "other");

    fake_peer_state(fix->fp, OTHER, STI_PEER_GONE, 0);
    lead(fix, true, 5);
    wait_image(fix, other_is_fenced);
    assert_int_equal(fix->vt->describe_cluster(fix->self, &request, on_cluster, &seen, &err),
                     STI_OK);
    assert_int_equal(seen.nodes[1].state, STI_NODE_IS_FENCED);
    assert_int_equal(seen.info.offline, 1);

    fix_free(fix);
}

static void test_describes_a_node_alone(void **state)
{
    struct fixture *fix = fix_new();
    struct seen seen;
    struct sti_err err;
    (void)state;

    fix_start(fix);
    assert_int_equal(fix_create(fix, "t", 3, NULL, NULL), STI_OK);
    assert_int_equal(fix->vt->describe_cluster(fix->self, NULL, on_cluster, &seen, &err), STI_OK);
    assert_int_equal(seen.info.node_count, 1);
    assert_int_equal(seen.nodes[0].node_id, SELF);
    assert_int_equal(seen.nodes[0].leads, 3);
    assert_int_equal(seen.nodes[0].state, STI_NODE_IS_UP);
    assert_int_equal(seen.info.partitions, 3);
    assert_int_equal(seen.info.offline, 0);

    fix_free(fix);
}

/* ---- changes ------------------------------------------------------------------------------- */

struct change_call {
    struct sti_cluster_change call;
    struct flag done;
    pthread_t thread; /* that ran `done` */
};

static void on_change(struct sti_cluster_change *call)
{
    struct change_call *c = call->user;
    c->thread = pthread_self();
    flag_raise(&c->done);
}

/* @return its status */
static int change(struct fixture *fix, struct sti_cluster_change wanted, int32_t *changed)
{
    struct change_call c = {.call = wanted};
    struct sti_err err;

    c.call.struct_size = sizeof c.call;
    c.call.done = on_change;
    c.call.user = &c;
    assert_int_equal(fix->vt->change_cluster(fix->self, &c.call, &err), STI_OK);

    flag_wait(&c.done, 1);
    *changed = c.call.changed;
    return c.call.status;
}

static void test_an_operator_accepts_a_loss(void **state)
{
    static const struct {
        struct broker_replica_end other;
        int32_t leader;
    } cases[] = {
        {{.known = true, .epoch = -1}, SELF},
        {{.known = true, .end = 4}, OTHER},
        {{.known = true, .epoch = 1, .end = 2}, OTHER},
        {{.corrupt = true, .end = 4}, OTHER},
        {{.corrupt = true, .end = 3}, SELF},
        {{.known = false}, -1}, /* it is still being opened */
    };
    (void)state;

    for (size_t i = 0; i < countof(cases); i++) {
        struct fixture *fix = leaderless_new();
        struct change_call c = {.call = {.struct_size = sizeof c.call,
                                         .operation = STI_CLUSTER_ELECT,
                                         .done = on_change,
                                         .user = &c}};
        int32_t changed;

        assert_int_equal(change(fix, c.call, &changed), STI_OK);
        assert_int_equal(changed, 0);
        c.call.flags = STI_CLUSTER_ACCEPT_LOSS;
        assert_int_equal(fix->vt->change_cluster(fix->self, &c.call, NULL), STI_OK);

        other_reports(fix, cases[i].other);
        flag_wait(&c.done, 1);
        assert_int_equal(first_partition(fix).leader, cases[i].leader);
        assert_int_equal(c.call.status, cases[i].leader < 0 ? STI_E_UNAVAILABLE : STI_OK);
        assert_true(cases[i].leader >= 0 || strstr(c.call.err.msg, "t-0: node 2") != NULL);

        fix_free(fix);
    }
}

static bool other_leads_nothing(const struct catalog_image *image)
{
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;
    bool leads = false;
    while ((topic = catalog_next(image, &at)) != NULL) {
        for (int32_t i = 0; i < topic->partition_count; i++) {
            leads = leads || topic->partitions[i].leader == OTHER;
        }
    }
    return !leads;
}

static bool other_is_gone(const struct catalog_image *image)
{
    return catalog_node(image, OTHER) == NULL;
}

static void test_operators_change_nodes(void **state)
{
    struct fixture *fix = controller_new();
    struct broker *broker = fix->self;
    struct sti_cluster_change drain = {.operation = STI_CLUSTER_DRAIN, .node_id = OTHER};
    struct sti_cluster_change undrain = {.operation = STI_CLUSTER_UNDRAIN, .node_id = OTHER};
    struct sti_cluster_change elect = {.operation = STI_CLUSTER_ELECT};
    struct sti_cluster_change away = {.operation = STI_CLUSTER_REMOVE, .node_id = OTHER};
    struct topic_call t;
    int32_t changed;
    (void)state;

    fix->fr->vtable.iface.caps |= STI_REPLICATION_MANY;
    topic_call_init(&t, "t", 4);
    t.call.replication = 2;
    assert_int_equal(topic_call_run(fix, fix->vt->create_topic, &t), STI_OK);

    drain.flags = STI_CLUSTER_VALIDATE_ONLY;
    assert_int_equal(change(fix, drain, &changed), STI_OK);
    assert_int_equal(changed, 2);

    drain.flags = 0;
    assert_int_equal(change(fix, drain, &changed), STI_OK);
    wait_image(fix, other_leads_nothing);
    assert_int_equal(change(fix, undrain, &changed), STI_OK);
    assert_int_equal(change(fix, elect, &changed), STI_OK);
    assert_int_equal(changed, 2);
    assert_int_equal(first_partition(fix).leader, first_partition(fix).replicas[0]);

    /* Two replicas need two nodes. */
    assert_int_equal(change(fix, away, &changed), STI_E_PRECONDITION);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_int_equal(change(fix, away, &changed), STI_OK);

    lead(fix, true, 5);
    wait_image(fix, other_is_gone);
    assert_int_equal(change(fix, away, &changed), STI_E_NOT_FOUND);
    assert_int_equal(atomic_load(&broker->state), BROKER_SERVING);

    fix_free(fix);
}

static void commit(struct fixture *fix, uint8_t *command, const size_t *len)
{
    struct sti_err err;
    uint64_t index;
    assert_int_equal(fake_metadata_commit(fix->fm, command, *len, &index, &err), STI_OK);
    free(command);
}

static void test_a_drain_fails_while_the_node_leads(void **state)
{
    struct fixture *fix = controller_new();
    struct topic_call t;
    int32_t changed;
    size_t len;
    (void)state;

    fix->fr->vtable.iface.caps |= STI_REPLICATION_MANY;
    topic_call_init(&t, "t", 1);
    t.call.replication = 2;
    assert_int_equal(topic_call_run(fix, fix->vt->create_topic, &t), STI_OK);

    struct catalog_partition p = first_partition(fix);
    const int32_t nodes[] = {p.leader, SELF + OTHER - p.leader};
    struct catalog_isr isr = {.id = t.call.topic_id,
                              .partition_epoch = p.epoch,
                              .leader_epoch = p.leader_epoch,
                              .nodes = nodes,
                              .count = 1};
    commit(fix, catalog_encode_isr(&isr, 1, &len), &len);

    struct sti_cluster_change drain = {
        .operation = STI_CLUSTER_DRAIN, .node_id = p.leader, .flags = STI_CLUSTER_VALIDATE_ONLY};
    assert_int_equal(change(fix, drain, &changed), STI_E_PRECONDITION);

    drain.flags = 0;
    assert_int_equal(change(fix, drain, &changed), STI_E_PRECONDITION);
    isr.partition_epoch++;
    isr.count = 2;
    commit(fix, catalog_encode_isr(&isr, 1, &len), &len);
    assert_int_equal(change(fix, drain, &changed), STI_OK);
    assert_int_equal(changed, 1);
    assert_int_equal(first_partition(fix).leader, nodes[1]);

    fix_free(fix);
}

static void test_a_plan_leaves_the_thread_of_its_caller(void **state)
{
    static const int32_t operations[] = {STI_CLUSTER_MOVE, STI_CLUSTER_REMOVE};
    struct fixture *fix = controller_new();
    (void)state;

    for (size_t i = 0; i < countof(operations); i++) {
        struct change_call c = {.call = {.struct_size = sizeof c.call,
                                         .operation = operations[i],
                                         .flags = STI_CLUSTER_VALIDATE_ONLY,
                                         .node_id = OTHER,
                                         .done = on_change,
                                         .user = &c}};

        assert_int_equal(fix->vt->change_cluster(fix->self, &c.call, NULL), STI_OK);
        flag_wait(&c.done, 1);
        assert_false(pthread_equal(c.thread, pthread_self()));
    }

    fix_free(fix);
}

static void test_a_leaving_node_without_replicas_refuses_metadata(void **state)
{
    struct fixture *fix = cluster_new();
    size_t len;
    (void)state;

    fix->conf.cluster.session_timeout_ms = 600000;
    fix_start(fix);
    fix_wait_serving(fix);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    /* The test, not the controller, takes the steps of the removal. */
    struct broker *broker = fix->self;
    broker_periodic_task_stop(&broker->cluster->maintenance.periodic_task);
    commit(fix, catalog_encode_node(SELF, 0, CATALOG_REMOVE, 0, &len), &len);
    assert_int_equal(broker_check_metadata_current(fix->self, NULL), STI_OK);

    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_int_equal(broker_check_metadata_current(fix->self, NULL), STI_E_UNAVAILABLE);
    assert_int_equal(broker_check_last_known(fix->self, NULL), STI_OK);
    fix_free(fix);
}

static void test_a_removal_that_needs_a_loss_says_so(void **state)
{
    struct fixture *fix = controller_new();
    struct change_call c = {.call = {.struct_size = sizeof c.call,
                                     .operation = STI_CLUSTER_REMOVE,
                                     .node_id = OTHER,
                                     .done = on_change,
                                     .user = &c}};
    size_t len;
    (void)state;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    commit(fix, catalog_encode_node(OTHER, 7, CATALOG_FENCE, 0, &len), &len);
    assert_int_equal(fix->vt->change_cluster(fix->self, &c.call, NULL), STI_OK);

    flag_wait(&c.done, 1);
    assert_int_equal(c.call.status, STI_E_PRECONDITION);
    assert_non_null(strstr(c.call.err.msg, "topic elect-leaders --topic t --allow-data-loss"));

    const struct catalog_image *image = catalog_get(((struct broker *)fix->self)->catalog);
    assert_true(catalog_node(image, OTHER)->leaving);
    catalog_unref(image);
    fix_free(fix);
}

/* The controller moves replicas away from a node that goes, and then takes it out. */
static void test_a_node_is_emptied(void **state)
{
    struct fixture *fix = controller_new();
    struct sti_cluster_change away = {.operation = STI_CLUSTER_REMOVE, .node_id = OTHER};
    struct sti_cluster_change move = {.operation = STI_CLUSTER_MOVE, .topic = "t"};
    const int32_t other[] = {OTHER};
    int32_t changed;
    (void)state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    move.replicas = other;
    move.replica_count = 1;
    assert_int_equal(change(fix, move, &changed), STI_OK);
    assert_int_equal(changed, 1);
    assert_int_equal(first_partition(fix).target, 1);

    move = (struct sti_cluster_change){.operation = STI_CLUSTER_CANCEL};
    assert_int_equal(change(fix, move, &changed), STI_OK);
    assert_int_equal(changed, 1);
    assert_int_equal(first_partition(fix).replica_count, 1);

    const struct sti_cluster_change finalize = {.operation = STI_CLUSTER_FINALIZE};
    assert_int_equal(change(fix, finalize, &changed), STI_OK);
    assert_int_equal(changed, CATALOG_LEVEL);
    assert_int_equal(change(fix, away, &changed), STI_OK);

    lead(fix, true, 5);
    wait_image(fix, other_is_gone);
    fix_free(fix);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_serves_after_registration),
        cmocka_unit_test(test_id_in_use),
        cmocka_unit_test(test_a_secured_minority_does_not_stop_an_open_cluster),
        cmocka_unit_test(test_new_nodes_do_not_open_a_secured_cluster),
        cmocka_unit_test(test_leaves_in_order),
        cmocka_unit_test(test_refuses_without_contact),
        cmocka_unit_test(test_only_confirmed_leaders_are_found_without_a_controller),
        cmocka_unit_test(test_freshness_without_a_controller),
        cmocka_unit_test(test_only_possible_successors_are_guessed),
        cmocka_unit_test(test_no_leader_is_guessed_during_a_slow_election),
        cmocka_unit_test(test_a_node_that_stays_alone_admits_clients),
        cmocka_unit_test(test_a_leaving_node_without_replicas_refuses_metadata),
        cmocka_unit_test(test_a_response_that_overtakes_the_monitor_fences_no_node),
        cmocka_unit_test(test_a_silent_node_delays_changes_once),
        cmocka_unit_test(test_a_change_of_a_validator_needs_every_leader),
        cmocka_unit_test(test_fences_what_is_gone),
        cmocka_unit_test(test_dials_again_when_a_node_registers),
        cmocka_unit_test(test_fences_what_was_replaced_before_it_was_known),
        cmocka_unit_test(test_the_controller_has_a_new_disk),
        cmocka_unit_test(test_unfences_what_has_caught_up),
        cmocka_unit_test(test_fences_what_is_silent),
        cmocka_unit_test(test_answers_pings),
        cmocka_unit_test(test_a_clock_differs),
        cmocka_unit_test(test_a_power_loss_is_noted_at_once),
        cmocka_unit_test(test_the_longest_log_leads),
        cmocka_unit_test(test_a_replica_reports_its_epochs_for_an_election),
        cmocka_unit_test(test_a_corrupt_log_yields_to_one_that_has_its_records),
        cmocka_unit_test(test_partitions_that_cannot_be_decided_block_no_others),
        cmocka_unit_test(test_an_unclean_election_passes_over_a_failed_replica),
        cmocka_unit_test(test_describes_the_cluster),
        cmocka_unit_test(test_describes_a_node_alone),
        cmocka_unit_test(test_an_operator_accepts_a_loss),
        cmocka_unit_test(test_operators_change_nodes),
        cmocka_unit_test(test_a_drain_fails_while_the_node_leads),
        cmocka_unit_test(test_a_plan_leaves_the_thread_of_its_caller),
        cmocka_unit_test(test_a_removal_that_needs_a_loss_says_so),
        cmocka_unit_test(test_a_node_is_emptied),
    };
    return cmocka_run_group_tests_name("broker_cluster", tests, NULL, NULL);
}
