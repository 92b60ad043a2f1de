/* test_slow_follower.c -- which followers the leaders report as slow, and name in a timeout. */
#include <stdcountof.h>

#include "../isr.h"
#include "world_internal.h"

enum { SLOW_US = 60 * MS, ENOUGH_S = 32 /* for a report to begin or to end */ };

static unsigned warnings;

static void on_logged(void *arg, int32_t node_id, const char *event)
{
    (void)arg;
    (void)node_id;
    warnings += strcmp(event, "follower_slow") == 0;
}

/* Partition p is led by node p % nodes. */
static struct world *start(struct world_conf conf)
{
    conf.seed = 1;
    conf.min_insync = 2;

    struct world *w = world_new(&conf);
    warnings = 0;
    virtual_host_watch(w->vh, on_logged, NULL);
    world_run(w, SECOND);
    return w;
}

/* Produce like a client with acks=all, which waits for each record. */
static void load(struct world *w, int seconds)
{
    for (int step = 0; step < seconds * 10; step++) {
        for (int p = 0; p < w->conf.partitions; p++) {
            int leader = w->agreed[p].leader;
            if (w->disks[leader][p].written == w->agreed[p].committed_count) {
                assert_true(world_produce(w, leader, p, 1) > 0);
            }
        }
        world_run(w, 100 * MS);
    }
}

/* The nodes that a leader reports, as bits. */
static unsigned reported_by(const struct world *w, int leader)
{
    struct isr *isr = w->processes[leader]->isr;
    unsigned bits = 0;

    for (const struct isr_node *node = atomic_load(&isr->nodes); node != NULL; node = node->next) {
        bits |= (unsigned)node->speed.slow << (node->id - 1);
    }
    return bits;
}

static void assert_warnings_and_free(struct world *w, unsigned expected_warnings)
{
    assert_int_equal(warnings, expected_warnings);
    memset(w->sync_us, 0, sizeof w->sync_us);
    world_run(w, 10 * SECOND);
    world_free(w);
}

static void test_a_slow_follower_is_reported_until_it_recovers(void **state)
{
    struct world *w = start((struct world_conf){.nodes = 3, .partitions = 3, .durable = true});
    (void)state;

    w->sync_us[2] = SLOW_US;
    load(w, ENOUGH_S);
    assert_int_equal(reported_by(w, 0), 1u << 2);
    assert_int_equal(reported_by(w, 1), 1u << 2);
    assert_int_equal(reported_by(w, 2), 0);
    assert_int_equal(w->isr_changes, 0);

    w->sync_us[2] = 0;
    load(w, ENOUGH_S);
    assert_int_equal(reported_by(w, 0) | reported_by(w, 1), 0);
    assert_warnings_and_free(w, 2);
}

static void test_reports_and_their_timer_end_without_load(void **state)
{
    struct world *w = start((struct world_conf){.nodes = 5, .partitions = 1, .durable = true});
    (void)state;

    w->sync_us[3] = w->sync_us[4] = SLOW_US;
    load(w, ENOUGH_S);
    assert_int_equal(reported_by(w, 0), 1u << 3 | 1u << 4);

    world_run(w, ENOUGH_S * SECOND);
    assert_int_equal(reported_by(w, 0), 0);
    assert_false(((struct isr *)w->processes[0]->isr)->tick_armed);
    assert_warnings_and_free(w, 2);
}

static void test_a_delay_that_is_longer_than_a_window(void **state)
{
    static const char *const options[] = {"replica_lag_max_ms", "10000", NULL};
    struct world *w = start(
        (struct world_conf){.nodes = 3, .partitions = 1, .durable = true, .options = options});
    (void)state;

    w->sync_us[2] = 9 * SECOND;
    load(w, 2 * ENOUGH_S);
    assert_int_equal(reported_by(w, 0), 1u << 2);
    assert_warnings_and_free(w, 1);
}

static void test_no_report_unless_one_follower_is_the_cause(void **state)
{
    static const long sync_ms[][3] = {
        {0, 100, 300}, /* both followers are slow */
        {90, 0, 60},   /* the leader is even slower */
        {0, 0, 10},    /* the delay is small */
    };
    (void)state;

    for (size_t i = 0; i < countof(sync_ms); i++) {
        struct world *w = start((struct world_conf){.nodes = 3, .partitions = 1, .durable = true});
        for (int node = 0; node < 3; node++) {
            w->sync_us[node] = sync_ms[i][node] * MS;
        }
        load(w, ENOUGH_S);
        assert_warnings_and_free(w, 0);
    }
}

static void test_short_delays_do_not_add_up(void **state)
{
    struct world *w = start((struct world_conf){.nodes = 3, .partitions = 1, .durable = true});
    (void)state;

    for (int i = 0; i < 4; i++) {
        w->sync_us[2] = SLOW_US;
        load(w, 8);
        w->sync_us[2] = 0;
        load(w, 12);
    }

    w->sync_us[2] = SLOW_US;
    for (int i = 0; i < 6; i++) {
        load(w, 1);
        world_run(w, 20 * SECOND);
    }
    assert_warnings_and_free(w, 0);
}

/* Node 0 leads partition 0 with follower 1, and partition 3 with follower 2. */
static void test_two_replicas(void **state)
{
    struct world *w =
        start((struct world_conf){.nodes = 3, .partitions = 4, .durable = true, .pairs = true});
    (void)state;

    w->sync_us[1] = w->sync_us[2] = SLOW_US;
    load(w, ENOUGH_S);
    assert_int_equal(warnings, 0);

    w->sync_us[1] = 0;
    load(w, ENOUGH_S);
    assert_int_equal(reported_by(w, 0), 1u << 2);
    assert_int_equal(reported_by(w, 1), 0); /* it has no other follower */
    assert_warnings_and_free(w, 1);
}

static void test_followers_behind(void **state)
{
    struct world *w = start((struct world_conf){.nodes = 3, .partitions = 1});
    struct sti_replication_partition *leader = w->processes[0]->replicas[0].repl;
    int32_t nodes[2];
    (void)state;

    w->disks[1][0].keeps_start = true;
    load(w, 1);
    world_trim(w, 0, 0, 5);
    world_run(w, SECOND);
    assert_int_equal(REPLICATION->followers_behind(leader, 5, 0, nodes, 2), 1);
    assert_int_equal(nodes[0], 2);

    world_cut(w, 2);
    int64_t end = world_produce(w, 0, 0, 1);
    assert_int_equal(REPLICATION->followers_behind(leader, 0, end, nodes, 2), 2);
    assert_int_equal(REPLICATION->followers_behind(leader, 0, end, nodes, 1), 1);
    world_run(w, SECOND);
    assert_int_equal(REPLICATION->followers_behind(leader, 0, end, nodes, 2), 1);
    assert_int_equal(nodes[0], 3);

    /* Outside of the ISR it delays nothing. */
    load(w, ENOUGH_S);
    assert_int_equal(REPLICATION->followers_behind(leader, 0, end, nodes, 2), 0);
    assert_warnings_and_free(w, 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_slow_follower_is_reported_until_it_recovers),
        cmocka_unit_test(test_reports_and_their_timer_end_without_load),
        cmocka_unit_test(test_a_delay_that_is_longer_than_a_window),
        cmocka_unit_test(test_no_report_unless_one_follower_is_the_cause),
        cmocka_unit_test(test_short_delays_do_not_add_up),
        cmocka_unit_test(test_two_replicas),
        cmocka_unit_test(test_followers_behind),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
