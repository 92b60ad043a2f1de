/* test_membership.c -- the feature levels that are finalized without an operator, the contact of a
 * controller, and the registration after a restart. */
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#include "broker/cluster/cluster.h"
#include "cluster_fixture.h"
#include "streamit/internal/control.pb-c.h"

static const struct timespec moment = {.tv_nsec = 1000000};

/* Prepare one of `count` configured nodes. */
static struct fixture *one_of(uint32_t count)
{
    struct fixture *fix = fix_new();

    fix->fm->vtable.iface.caps |= STI_METADATA_REPLICATED;
    fix->fr->vtable.iface.caps |= STI_REPLICATION_MANY;
    fix->conf.cluster.session_timeout_ms = 600000;
    fix->node.incarnation = 100 + SELF;
    fix->node.cluster_count = count;
    return fix;
}

/* Start the first node of a new cluster. */
static struct fixture *first_of(uint32_t count)
{
    struct fixture *fix = one_of(count);
    fix_start(fix);
    fix_wait_serving(fix);
    return fix;
}

static uint32_t level_of(struct fixture *fix)
{
    const struct catalog_image *image = catalog_get(((struct broker *)fix->self)->catalog);
    uint32_t level = image->level;
    catalog_unref(image);
    return level;
}

static void test_a_new_cluster_finalizes_its_level(void **state)
{
    struct fixture *fix = first_of(2);
    (void)state;

    assert_int_equal(level_of(fix), CATALOG_LEVEL_SERVING); /* the other node may be older */

    cl_join(fix, SECOND);
    for (int i = 0; level_of(fix) != CATALOG_LEVEL; i++) {
        assert_true(i < FIX_PATIENCE_S * 1000);
        nanosleep(&moment, NULL);
    }
    fix_free(fix);
}

static void test_the_last_node_serves_after_that(void **state)
{
    struct fixture *fix = first_of(1);
    (void)state;
    assert_int_equal(level_of(fix), CATALOG_LEVEL);
    fix_free(fix);
}

static struct flag blames_second;

static void on_health(void *ctx, const char *condition, int level, const char *detail)
{
    (void)ctx;
    if (strcmp(condition, "cluster") == 0 && level == STI_HEALTH_NOT_READY &&
        strstr(detail, "node 2 is too old") != NULL) {
        flag_raise(&blames_second);
    }
}

/* Start a node whose log has the second node at `level`, and no finalized level. */
static struct fixture *start_beside(uint32_t level)
{
    struct fixture *fix = one_of(2);
    const struct catalog_node node = {.id = SECOND,
                                      .disk_id = {SECOND},
                                      .incarnation = 100 + SECOND,
                                      .level = level,
                                      .address = "second",
                                      .rack = "",
                                      .version = ""};
    size_t len;

    uint8_t *command = catalog_encode_register(&(struct catalog_register){.node = &node}, &len);
    fake_metadata_append(fix->fm, command, len);
    free(command);
    fix->host.health = on_health;
    fix_start(fix);
    return fix;
}

static void test_an_upgrade_that_was_never_finalized_keeps_the_way_back(void **state)
{
    struct fixture *fix = start_beside(CATALOG_LEVEL_SERVING);
    (void)state;

    fix_wait_serving(fix);
    assert_int_equal(level_of(fix), CATALOG_LEVEL_SERVING);
    fix_free(fix);
}

static void test_an_old_node_is_awaited_until_it_is_fenced(void **state)
{
    struct fixture *fix = start_beside(CATALOG_LEVEL_SERVING - 1);
    (void)state;

    flag_wait(&blames_second, 1);
    assert_int_equal(broker_node_check_serving(fix->self, NULL), STI_E_UNAVAILABLE);
    assert_int_equal(level_of(fix), CATALOG_LEVEL_FIRST);

    cl_fence(fix, SECOND);
    fix_wait_serving(fix);

    const struct catalog_image *image = catalog_get(((struct broker *)fix->self)->catalog);
    const struct catalog_node *second = catalog_node(image, SECOND);
    assert_int_equal(image->level, CATALOG_LEVEL_SERVING);
    assert_true(second->fenced);
    assert_int_equal(second->incarnation, 100 + SECOND); /* so its replicas stay valid */
    assert_string_equal(second->address, "second");
    catalog_unref(image);
    fix_free(fix);
}

static void test_a_standalone_node_starts_only_with_the_level(void **state)
{
    const struct sti_lifecycle *life = sti_broker_plugin.life;
    struct fixture *fix = fix_new();
    struct sti_err err;
    (void)state;

    test_host_provide(fix->th, "storage_mmap", &fix->fs->vtable.iface, fix->fs);
    test_host_provide(fix->th, "metadata", &fix->fm->vtable.iface, fix->fm);
    test_host_provide(fix->th, "replication", &fix->fr->vtable.iface, fix->fr);
    fix->provided = true;

    fix->fm->commit_status = STI_E_IO;
    assert_int_equal(life->create(&fix->host, &fix->conf, &fix->self, &err), STI_OK);
    assert_int_equal(life->start(fix->self, &err), STI_E_IO);
    life->destroy(fix->self);

    fix->fm->commit_status = STI_OK;
    fix_start(fix);
    assert_int_equal(level_of(fix), CATALOG_LEVEL_SERVING);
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
        cmocka_unit_test(test_an_upgrade_that_was_never_finalized_keeps_the_way_back),
        cmocka_unit_test(test_an_old_node_is_awaited_until_it_is_fenced),
        cmocka_unit_test(test_a_standalone_node_starts_only_with_the_level),
        cmocka_unit_test(test_a_deposed_controller_has_no_contact),
        cmocka_unit_test(test_new_topics_do_not_keep_a_restarted_controller_out),
    };
    return cmocka_run_group_tests_name("broker_membership", tests, NULL, NULL);
}
