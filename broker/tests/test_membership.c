/* test_membership.c -- the feature level of a new cluster, the contact of a controller, and the
 * registration after a restart. */
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#include "broker/cluster/cluster.h"
#include "cluster_fixture.h"
#include "streamit/internal/control.pb-c.h"

static const struct timespec moment = {.tv_nsec = 1000000};

/* Start the first node of a new cluster with `count` configured nodes. */
static struct fixture *first_of(uint32_t count)
{
    struct fixture *fix = fix_new();

    fix->fm->vtable.iface.caps |= STI_METADATA_REPLICATED;
    fix->fr->vtable.iface.caps |= STI_REPLICATION_MANY;
    fix->conf.cluster.session_timeout_ms = 600000;
    fix->node.incarnation = 100 + SELF;
    fix->node.cluster_count = count;
    fix_start(fix);
    fix_wait_serving(fix);
    return fix;
}

static bool is_finalized(struct fixture *fix)
{
    const struct catalog_image *image = catalog_get(((struct broker *)fix->self)->catalog);
    bool finalized = catalog_level_finalized(image, CATALOG_LEVEL);
    catalog_unref(image);
    return finalized;
}

static void on_quota_stored(struct sti_access *call)
{
    flag_raise(call->user);
}

static int store_quota(struct fixture *fix)
{
    const struct sti_request request = {.struct_size = sizeof request, .client_id = ""};
    const struct sti_quota quota = {
        .struct_size = sizeof quota, .name = "User:eve", .fetch_bytes_per_s = 1};
    const struct sti_access_command command = {.struct_size = sizeof command,
                                               .operation = STI_ACCESS_SET_QUOTA,
                                               .user = "",
                                               .quota = &quota};
    struct flag done = {0};
    struct sti_access call = {.struct_size = sizeof call,
                              .request = &request,
                              .command = &command,
                              .done = on_quota_stored,
                              .user = &done};

    assert_int_equal(fix->vt->access(fix->self, &call, NULL), STI_OK);
    flag_wait(&done, 1);
    return call.status;
}

/* Until then, its features get an error that clients retry. */
static void test_a_new_cluster_finalizes_its_level(void **state)
{
    struct fixture *fix = first_of(2);
    (void)state;

    assert_false(is_finalized(fix)); /* the other node may be older */
    assert_int_equal(fix_create(fix, "t", 1, "segment.jitter.ms", "1"), STI_E_UNAVAILABLE);
    assert_int_equal(store_quota(fix), STI_E_UNAVAILABLE);

    cl_join(fix, SECOND);
    for (int i = 0; !is_finalized(fix); i++) {
        assert_true(i < FIX_PATIENCE_S * 1000);
        nanosleep(&moment, NULL);
    }

    assert_int_equal(store_quota(fix), STI_OK);
    fix_free(fix);
}

static void test_the_last_node_serves_after_that(void **state)
{
    struct fixture *fix = first_of(1);
    (void)state;
    assert_true(is_finalized(fix));
    fix_free(fix);
}

/* Make the controller ping the second node, and wait for the end of that check. */
static void cause_ping(struct fixture *fix)
{
    struct broker_controller *c = &((struct broker *)fix->self)->cluster->controller;
    bool dialed = false, held = false, told = false;
    for (int i = 0; !held; i++) {
        assert_true(i < FIX_PATIENCE_S * 1000);
        if (dialed && !told) {
            fake_peer_state(fix->fp, SECOND, STI_PEER_UP, 100 + SECOND); /* it is pinged at once */
            told = true;
        }

        nanosleep(&moment, NULL);
        pthread_mutex_lock(&fix->fp->mu);
        dialed = fix->fp->nodes[SECOND].dialed;
        held = fix->fp->nodes[SECOND].held[true] != NULL;
        pthread_mutex_unlock(&fix->fp->mu);
    }

    pthread_mutex_lock(&c->mu); /* the check holds this lock */
    pthread_mutex_unlock(&c->mu);
}

static void respond_to_ping(struct fixture *fix, bool deposed)
{
    Streamit__Internal__PingResponse m = STREAMIT__INTERNAL__PING_RESPONSE__INIT;
    uint8_t data[64];

    m.incarnation = 100 + SECOND;
    m.applied = 1000;
    m.deposed = deposed;
    size_t len = streamit__internal__ping_response__pack(&m, data);
    assert_true(fake_peer_respond(fix->fp, SECOND, true, STI_OK, data, len));
    cause_ping(fix);
}

/* A controller wakes after a pause. The next one may have fenced it meanwhile. */
static void test_a_deposed_controller_has_no_contact(void **state)
{
    struct fixture *fix = first_of(2);
    struct broker *broker = fix->self;
    uint64_t later_us = broker_session_us(broker) + 2; /* only a new contact lasts that long */
    (void)state;

    cl_join(fix, SECOND);
    fix->fm->fsm->leadership(fix->fm->fsm_ctx, true, 5);
    cause_ping(fix);
    atomic_store(&broker->contact_until_us, 1);
    respond_to_ping(fix, true);
    assert_true(broker_is_cut_off(broker, later_us));

    respond_to_ping(fix, false);
    assert_false(broker_is_cut_off(broker, later_us));
    fix_free(fix);
}

enum { OVERTAKEN_MAX = 30 };
static int (*fake_propose)(void *, struct sti_proposal *, struct sti_err *);
static _Atomic uint8_t overtaken; /* the number of proposals that a new topic has overtaken */

/* Commit a new topic on this node just before each of the first proposals. */
static int propose_late(void *self, struct sti_proposal *proposal, struct sti_err *err)
{
    if (overtaken < OVERTAKEN_MAX) {
        const uint8_t id[16] = {++overtaken};
        char name[8];
        snprintf(name, sizeof name, "t%d", id[0]);
        const struct catalog_create create = {
            .name = name, .id = id, .partitions = 1, .replication = 1, .replicas = cl_self};
        size_t len = 0;
        uint64_t index;
        uint8_t *command = catalog_encode_create(&create, &len);
        (void)fake_metadata_commit(self, command, len, &index, err);
        free(command);
    }
    return fake_propose(self, proposal, err);
}

/* No other controller fences the previous process of a node that is the controller itself. */
static void test_new_topics_do_not_keep_a_restarted_controller_out(void **state)
{
    struct fixture *fix = first_of(1);
    (void)state;

    fix_stop(fix);
    fake_propose = fix->fm->vtable.propose;
    fix->fm->vtable.propose = propose_late;
    fix->node.incarnation++;
    fix_start(fix);
    fix->fm->fsm->leadership(fix->fm->fsm_ctx, true, 5);
    fix_wait_serving(fix);
    fix_free(fix);
    assert_in_range(overtaken, 1, OVERTAKEN_MAX - 1);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_new_cluster_finalizes_its_level),
        cmocka_unit_test(test_the_last_node_serves_after_that),
        cmocka_unit_test(test_a_deposed_controller_has_no_contact),
        cmocka_unit_test(test_new_topics_do_not_keep_a_restarted_controller_out),
    };
    return cmocka_run_group_tests_name("broker_membership", tests, NULL, NULL);
}
