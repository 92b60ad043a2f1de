/* test_replication_isr.c -- one test for each rule of replication, on three nodes in one thread. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "../isr.h"
#include "world.h"

enum { LAG_MAX = 2 * SECOND, ALL = 7 };

/* Partition p is led by node p % 3. */
static struct world *start_with(struct world_conf conf)
{
    conf.seed = conf.seed == 0 ? 1 : conf.seed;
    conf.nodes = 3;
    conf.partitions = conf.partitions == 0 ? 3 : conf.partitions;
    conf.min_insync = conf.min_insync == 0 ? 2 : conf.min_insync;

    struct world *w = world_new(&conf);
    world_run(w, 100 * MS);
    return w;
}

static struct world *start(void)
{
    return start_with((struct world_conf){0});
}

static int64_t committed(const struct world *w, int partition)
{
    return w->agreed[partition].committed_count;
}

/* Everybody agrees, after a while; then the end. */
static void finish(struct world *w)
{
    world_heal(w);
    world_run(w, 10 * SECOND);
    world_check_equal(w);
    world_free(w);
}

static void test_records_flow(void **state)
{
    (void)state;
    struct world *w = start();

    for (int round = 1; round <= 20; round++) {
        for (int i = 0; i < 3; i++) {
            assert_int_equal(world_produce(w, i, i, 10), round * 10);
        }
        world_run(w, 10 * MS);
        for (int i = 0; i < 3; i++) {
            assert_int_equal(committed(w, i), round * 10);
        }
    }
    finish(w);
}

static void test_a_hung_read_does_not_stop_other_partitions(void **state)
{
    (void)state;
    struct world *w = start_with((struct world_conf){.partitions = 6});
    w->hangs_next_read = true;
    assert_int_equal(world_produce(w, 0, 0, 1), 1);
    world_run(w, 100 * MS);
    assert_non_null(w->hung_read);

    assert_int_equal(world_produce(w, 0, 3, 1), 1);
    world_run(w, 40 * SECOND);
    assert_int_equal(committed(w, 3), 1);
    assert_int_equal(w->agreed[3].isr, ALL);

    w->hung_read->done(w->hung_read, STI_E_IO, NULL);
    finish(w);
}

/* With flush.policy=commit a record counts when it is synced. The fake syncs each append. */
static void test_durable_ends(void **state)
{
    (void)state;
    struct world *w = start_with((struct world_conf){.durable = true});

    for (int round = 1; round <= 20; round++) {
        assert_int_equal(world_produce(w, 0, 0, 10), round * 10);
        world_run(w, 20 * MS);
        assert_int_equal(committed(w, 0), round * 10);
    }
    finish(w);
}

/* A response holds a part only, and the follower asks again. */
static void test_small_answers(void **state)
{
    (void)state;
    const char *const options[] = {"fetch_partition_bytes", "4096", "fetch_bytes", "65536", NULL};
    struct world *w = start_with((struct world_conf){.options = options, .partitions = 60});

    for (int i = 0; i < 60; i++) {
        assert_int_equal(world_produce(w, i % 3, i, 1000), 1000);
    }

    world_run(w, SECOND);
    for (int i = 0; i < 60; i++) {
        assert_int_equal(committed(w, i), 1000);
    }
    finish(w);
}

/* Two followers whose disks do not keep up stop fetching, however many partitions have records. */
static void test_a_slow_disk_limits_fetches(void **state)
{
    enum { PARTITIONS = 180, RESPONSE = 65536 };
    (void)state;
    const char *const options[] = {"fetch_bytes", "65536", NULL};
    struct world *w = start_with((struct world_conf){.options = options, .partitions = PARTITIONS});
    world_run(w, SECOND);
    w->holds_appends = PARTITIONS;

    for (int i = 0; i < PARTITIONS; i += 3) {
        assert_true(world_produce(w, 0, i, RESPONSE / ENTRY) > 0);
    }

    world_run(w, SECOND);
    assert_in_range(w->held_bytes, 2 * 8 * RESPONSE, 2 * 9 * RESPONSE + 2 * ENTRY);
    world_release_appends(w);
    world_run(w, 500 * MS);
    assert_int_equal(committed(w, PARTITIONS - 3), RESPONSE / ENTRY);
    assert_int_equal(w->isr_changes, 0);

    finish(w);
}

/* Batches that exceed a message are completed one after the other, not all at the same time. */
static void test_one_batch_in_pieces_at_a_time(void **state)
{
    enum { PARTITIONS = 24, RECORDS = 6000 };
    const struct sti_replication_role *role;
    int most = 0;
    (void)state;
    struct world *w = start_with((struct world_conf){.one_batch = true, .partitions = PARTITIONS});

    for (int i = 0; i < PARTITIONS; i += 3) {
        assert_true(world_produce(w, 0, i, RECORDS) > 0);
    }

    for (int step = 0; step < 500; step++) {
        int unfinished = 0;
        world_run(w, MS / 5);
        for (int i = 0; i < PARTITIONS; i += 3) {
            const struct isr_partition *part = (void *)world_opened(w, 1, i, &role);
            unfinished += part->pieces.len > 0 ? 1 : 0;
        }
        most = MAX(most, unfinished);
    }

    assert_int_equal(most, 1);
    finish(w);
}

/* Append a record to each of the first `count` partitions that node 0 leads. */
static void produce_wide(struct world *w, int count)
{
    for (int i = 0; i < count; i += 3) {
        assert_true(world_produce(w, 0, i, 1) > 0);
    }
}

/* If a validation on the live channel waited for the records of all other partitions, its replica
 * would be behind again by then. */
static void test_busy_partitions_rejoin_the_isr(void **state)
{
    enum { WIDE = 600 };
    (void)state;
    struct world *w = start_with(
        (struct world_conf){.partitions = WIDE + 1, .second_topic = WIDE, .read_us = 500});
    world_run(w, SECOND);
    world_cut(w, 2);

    for (int round = 0; round < 500; round++) {
        if (round == 400) {
            assert_int_equal(w->agreed[0].isr, 3);
            world_heal(w);
        }
        produce_wide(w, WIDE + 1);
        world_run(w, 10 * MS);
    }

    for (int i = 0; i < WIDE; i += 3) {
        assert_int_equal(w->agreed[i].isr, 7);
    }
    finish(w);
}

/* The follower has sent this position on the catch-up channel before it returned to the live
 * channel. */
static void test_an_overtaken_position_is_refused(void **state)
{
    (void)state;
    const struct sti_replication_role *role;
    struct isr_deferred deferred = {.change = NULL};
    struct world *w = start();
    struct isr_partition *part = (void *)world_opened(w, 0, 0, &role);
    struct isr_responder *channel = &part->replicas->node->responder[ISR_CATCH_UP];
    const struct isr_position old = {.leader_epoch = role->leader_epoch,
                                     .last_epoch = -1,
                                     .request_id = 99,
                                     .flags = ISR_VALIDATE};

    pthread_mutex_lock(&part->mu);
    int rc = isr_lead_position(part, channel, atomic_load(&channel->session), &old, 0, &deferred);
    pthread_mutex_unlock(&part->mu);

    assert_int_equal(rc, STI_E_PRECONDITION);
    assert_int_equal(world_produce(w, 0, 0, 1), 1);
    finish(w);
}

/* A follower appends a whole response before it sends the next message. */
static void test_a_response_is_appended_as_a_whole(void **state)
{
    (void)state;

    enum { WIDE = 3000 };
    struct world *w = start_with((struct world_conf){.partitions = WIDE, .append_us = 100});
    world_run(w, SECOND);
    produce_wide(w, WIDE);
    world_run(w, 20 * MS);

    uint64_t before = world_messages(w);
    world_run(w, 50 * MS);
    assert_int_equal(committed(w, 3 * 32), 0);
    assert_true(world_messages(w) - before <= 8); /* the idle fetches of the other leaders */
    finish(w);
}

/* What an idle cluster sends does not depend on how many partitions it has. */
static void test_idle_costs_nothing(void **state)
{
    (void)state;
    uint64_t sent[2];

    for (int i = 0; i < 2; i++) {
        struct world *w = start_with((struct world_conf){.partitions = i == 0 ? 3 : 3000});
        (void)world_produce(w, 0, 0, 1);
        world_run(w, 5 * SECOND);
        uint64_t before = world_messages(w);
        world_run(w, 10 * SECOND);
        sent[i] = world_messages(w) - before;
        finish(w);
    }

    assert_true(sent[0] > 0 && sent[0] <= 300); /* 6 fetches wait, each for half a second */
    assert_true(sent[1] <= sent[0] + 12);
}

/* A follower that is silent holds the watermark back until it has left the ISR, and comes back. */
static void test_a_follower_lags(void **state)
{
    (void)state;
    struct world *w = start();

    world_pause(w, 2, true);
    (void)world_produce(w, 0, 0, 10);
    world_run(w, LAG_MAX - 100 * MS);
    assert_int_equal(committed(w, 0), 0);
    assert_int_equal(w->agreed[0].isr, ALL);

    world_run(w, SECOND / 2);
    assert_int_equal(w->agreed[0].isr, 3);
    assert_int_equal(committed(w, 0), 10);
    assert_int_equal(w->agreed[1].isr, ALL); /* there nothing waits for it */

    (void)world_produce(w, 0, 0, 10);
    world_run(w, 100 * MS);
    assert_int_equal(committed(w, 0), 20);

    world_pause(w, 2, false);
    world_run(w, SECOND);
    assert_int_equal(w->agreed[0].isr, ALL);

    finish(w);
}

/* Nothing is acknowledged with fewer than min.insync.replicas. */
static void test_too_few_replicas(void **state)
{
    (void)state;
    struct world *w = start();

    world_pause(w, 1, true);
    world_pause(w, 2, true);
    (void)world_produce(w, 0, 0, 10);
    world_run(w, LAG_MAX * 2);
    assert_int_equal(w->agreed[0].isr, 1);
    assert_int_equal(committed(w, 0), 0);

    world_pause(w, 1, false);
    world_run(w, SECOND);
    assert_int_equal(w->agreed[0].isr, 3);
    assert_int_equal(committed(w, 0), 10);

    world_pause(w, 2, false);
    finish(w);
}

/* Nobody decides the removal of two followers, so records are acknowledged when both have them. */
static void test_followers_pause_without_a_controller(void **state)
{
    (void)state;
    struct world *w = start();

    w->deaf = true;
    world_pause(w, 1, true);
    world_pause(w, 2, true);
    (void)world_produce(w, 0, 0, 10);
    world_run(w, LAG_MAX * 2);

    world_pause(w, 1, false);
    world_run(w, SECOND);
    assert_int_equal(committed(w, 0), 0);

    world_pause(w, 2, false);
    world_run(w, SECOND);
    assert_int_equal(committed(w, 0), 10);

    w->deaf = false;
    finish(w);
}

/* A leader that was away blames nobody for it. */
static void test_a_paused_leader(void **state)
{
    (void)state;
    struct world *w = start();

    for (int i = 0; i < 10; i++) {
        (void)world_produce(w, 0, 0, 10);
        world_run(w, (uint64_t)i % 3 * MS);
        world_pause(w, 0, true);
        world_run(w, 3 * SECOND);
        world_pause(w, 0, false);
        world_run(w, 500 * MS);
        assert_int_equal(w->agreed[0].isr, ALL);
        assert_int_equal(committed(w, 0), 10 * (i + 1));
    }

    assert_int_equal(w->isr_changes, 0);
    finish(w);
}

/* Two leaders, one after the other, have records that nobody else has got. */
static void test_double_failover(void **state)
{
    (void)state;
    struct world *w = start();

    (void)world_produce(w, 0, 0, 10);
    world_run(w, 100 * MS);
    world_cut(w, 0);
    (void)world_produce(w, 0, 0, 7);
    world_run(w, 50 * MS);
    world_elect(w, 0, 1); /* the controller reaches all of them */
    world_run(w, 5 * MS);
    world_cut(w, 1);
    assert_int_equal(world_produce(w, 1, 0, 5), 15);

    world_run(w, 10 * MS);
    world_elect(w, 0, 2);
    world_run(w, 5 * MS);
    assert_int_equal(world_produce(w, 2, 0, 3), 13);

    world_run(w, 10 * MS);
    assert_int_equal(committed(w, 0), 10);
    world_heal(w);
    world_run(w, SECOND);
    assert_int_equal(committed(w, 0), 13);
    assert_true(w->truncations >= 2);
    assert_int_equal(w->data_losses, 0);

    finish(w);
}

/* A node leads, then another one does, and then it again, and it never heard of the time between.
 * What its followers told it before does not count. */
static void test_older_positions(void **state)
{
    (void)state;
    struct world *w = start();

    (void)world_produce(w, 0, 0, 10);
    world_run(w, SECOND);
    world_cut(w, 2);
    (void)world_produce(w, 0, 0, 5);
    world_run(w, 500 * MS); /* node 1 has it */
    world_pause(w, 0, true);
    world_heal(w);
    world_elect(w, 0, 2);
    world_run(w, 100 * MS); /* and has removed it */
    assert_int_equal(w->disks[1][0].written, 10);

    world_pause(w, 1, true);
    world_elect(w, 0, 0);
    world_run(w, 10 * MS);
    world_pause(w, 0, false);
    world_run(w, 500 * MS);
    assert_int_equal(w->disks[2][0].written, 15);
    assert_int_equal(committed(w, 0), 10);

    world_pause(w, 1, false);
    finish(w);
}

/* A leader is killed; its process starts again with what it had written. */
static void test_restart(void **state)
{
    (void)state;
    struct world *w = start();

    (void)world_produce(w, 0, 0, 10);
    world_run(w, 100 * MS);
    (void)world_produce(w, 0, 0, 10);
    world_kill(w, 0, 50 * MS);
    world_run(w, 100 * MS);

    int leader = w->agreed[0].leader;
    assert_int_equal(w->agreed[0].isr, 6);
    int64_t end = world_produce(w, leader, 0, 10);
    assert_true(end >= 20);

    world_run(w, 100 * MS);
    assert_int_equal(committed(w, 0), end);
    world_start(w, 0);
    world_run(w, SECOND);
    assert_int_equal(w->agreed[0].isr, ALL);

    finish(w);
}

/* A follower has lost its log, and says so. */
static void test_lost_records(void **state)
{
    (void)state;
    struct world *w = start();

    (void)world_produce(w, 0, 0, 10);
    world_run(w, SECOND);
    world_kill(w, 1, 10 * SECOND); /* it is back before anybody notices */
    world_wipe(w, 1, 0);
    world_start(w, 1);
    world_run(w, 100 * MS);
    assert_int_equal(w->isr_changes, 2); /* out, and in again */
    finish(w);
}

/* Old records come at a limited rate, over a connection of their own, and new ones are acknowledged
 * meanwhile. */
static void test_catches_up(void **state)
{
    (void)state;
    const char *const options[] = {"catch_up_bytes_per_s", "240000", /* 10,000 records */
                                   "fetch_partition_bytes", "4096", NULL};
    struct world *w = start_with((struct world_conf){.options = options});

    world_kill(w, 2, 10 * MS);
    world_run(w, 100 * MS);
    (void)world_produce(w, 0, 0, 30000);
    world_run(w, 5 * SECOND);
    assert_int_equal(committed(w, 0), 30000);

    world_start(w, 2);
    for (int i = 0; i < 20; i++) {
        (void)world_produce(w, 1, 1, 10);
        world_run(w, 100 * MS);
        assert_int_equal(committed(w, 1), 10 * (i + 1));
    }

    assert_in_range(w->disks[2][0].written, 15000, 25000);
    assert_int_equal(w->agreed[0].isr, 3);
    assert_int_equal(w->agreed[1].isr, ALL);

    world_run(w, 2 * SECOND);
    assert_int_equal(w->agreed[0].isr, ALL);
    finish(w);
}

/* The cluster's rate counts instead of the option, and another one counts at once. */
static void test_throttled(void **state)
{
    (void)state;
    const char *const options[] = {"fetch_partition_bytes", "4096", NULL};
    struct world *w = start_with((struct world_conf){.options = options});

    world_kill(w, 2, 10 * MS);
    world_run(w, 100 * MS);
    (void)world_produce(w, 0, 0, 30000);
    world_run(w, 5 * SECOND);
    world_start(w, 2);
    world_throttle(w, 2, 24); /* a record a second */
    world_run(w, 10 * SECOND);
    assert_int_equal(w->agreed[0].isr, 3);
    assert_in_range(w->disks[2][0].written, 0, 1000);

    world_throttle(w, 2, 0);
    world_run(w, 2 * SECOND);
    assert_int_equal(w->agreed[0].isr, ALL);

    finish(w);
}

/* Each response takes longer than the timeout of a fetch. The followers stay in the ISR for 30 s,
 * and leave it while a response is in transit. No record is sent twice, so they finish in the time
 * that the link needs. */
static void test_a_slow_link(void **state)
{
    (void)state;
    const char *const options[] = {"fetch_partition_bytes", "240000", NULL};
    struct world *w = start_with((struct world_conf){.options = options});
    world_limit_rate(w, 2500 * ENTRY);
    (void)world_produce(w, 0, 0, 1000);
    world_run(w, 10 * MS);
    (void)world_produce(w, 0, 0, 89000);

    world_run(w, 29 * SECOND);
    assert_int_equal(w->isr_changes, 0);
    world_run(w, 2 * SECOND);
    assert_int_equal(w->agreed[0].isr, 1);

    world_run(w, 6 * SECOND);
    assert_int_equal(w->disks[1][0].written, 90000);
    assert_int_equal(w->disks[2][0].written, 90000);
    finish(w);
}

static void count_log_lines(void *arg, int32_t node_id, const char *event)
{
    int *counts = arg;
    (void)node_id;
    counts[0] += strcmp(event, "isr_shrunk") == 0;
    counts[1] += strcmp(event, "isr_expanded") == 0;
}

static void test_a_slow_follower_that_freezes_leaves_soon(void **state)
{
    (void)state;
    int lines[2] = {0};
    struct world *w = start();
    virtual_host_watch(w->vh, count_log_lines, lines);
    world_limit_rate(w, 2500 * ENTRY);
    (void)world_produce(w, 0, 0, 25000);
    world_run(w, 5 * SECOND);
    assert_int_equal(w->agreed[0].isr, ALL);

    world_pause(w, 2, true);
    world_run(w, LAG_MAX + 300 * MS);
    assert_int_equal(w->agreed[0].isr, 3);

    world_limit_rate(w, 0);
    world_pause(w, 2, false);
    finish(w);
    assert_int_equal(lines[0], 1);
    assert_int_equal(lines[1], 1);
}

/* The last partition gets its first records after 10 s. */
static void test_partitions_share_a_slow_link(void **state)
{
    enum { PARTITIONS = 120, RESPONSE = 65536 };
    (void)state;
    const char *const options[] = {"fetch_bytes", "65536", NULL};
    struct world *w = start_with((struct world_conf){.options = options, .partitions = PARTITIONS});
    world_limit_rate(w, 4 * RESPONSE);
    for (int i = 0; i < PARTITIONS; i += 3) {
        assert_true(world_produce(w, 0, i, RESPONSE / ENTRY) > 0);
    }

    world_run(w, 11 * SECOND);
    assert_int_equal(w->isr_changes, 0);
    assert_int_equal(committed(w, PARTITIONS - 3), RESPONSE / ENTRY);
    finish(w);
}

/* The followers receive all records at once, and need 10 s to append them. */
static void test_partitions_share_a_slow_disk(void **state)
{
    enum { PARTITIONS = 60 };
    (void)state;
    struct world *w = start_with((struct world_conf){.partitions = PARTITIONS});
    w->holds_appends = PARTITIONS;
    produce_wide(w, PARTITIONS);

    for (int i = 0; i < PARTITIONS; i += 3) {
        world_run(w, 500 * MS);
        world_release_partition(w, i);
    }
    assert_int_equal(w->isr_changes, 0);
    finish(w);
}

static void test_other_partitions_do_not_hide_a_stuck_one(void **state)
{
    (void)state;
    struct world *w = start_with((struct world_conf){.partitions = 9});
    (void)world_produce(w, 0, 3, 1);
    world_run(w, SECOND);
    w->holds_appends = 1;
    w->disks[2][3].room = 1;

    for (int i = 0; i < (LAG_MAX + 400 * MS) / (50 * MS); i++) {
        produce_wide(w, 9);
        world_run(w, 50 * MS);
    }
    assert_int_equal(w->agreed[0].isr, 1);
    assert_int_equal(w->agreed[3].isr, 3);
    assert_int_equal(w->agreed[6].isr, ALL);

    w->disks[2][3].room = 0;
    world_release_appends(w);
    finish(w);
}

static void test_a_replica_joins_during_continuous_deletions(void **state)
{
    (void)state;
    struct world *w = start();

    (void)world_produce(w, 0, 0, 2000);
    world_run(w, 200 * MS);
    world_kill(w, 2, 10 * MS);
    world_run(w, 100 * MS);
    world_start(w, 2);

    for (int64_t offset = 1; offset < 2000; offset++) { /* faster than a round trip */
        world_trim(w, 0, 0, offset);
        (void)world_replicated_start(w, 0, 0);
        world_run(w, 100);
    }

    assert_int_equal(w->agreed[0].isr, 7);
    finish(w);
}

/* A new start counts when all that could be elected have it, and a replica joins only with it. */
static void test_full_followers_adopt_the_start(void **state)
{
    (void)state;
    struct world *w = start();

    (void)world_produce(w, 0, 0, 100);
    world_run(w, 100 * MS);
    w->disks[1][0].room = w->disks[2][0].room = 100;
    (void)world_produce(w, 0, 0, 10);
    world_run(w, 60 * SECOND);
    assert_int_equal(w->agreed[0].isr, 1);

    world_kill(w, 1, 10 * MS); /* so that they miss the leader's announcement */
    world_kill(w, 2, 10 * MS);
    world_run(w, SECOND);
    world_trim(w, 0, 0, 50);
    world_start(w, 1);
    world_start(w, 2);
    world_run(w, 10 * SECOND);
    assert_int_equal(committed(w, 0), 110);

    finish(w);
}

/* The leader is further ahead than the followers can store, and deletes only below its
 * watermark. */
static void test_full_followers_catch_up_in_steps(void **state)
{
    (void)state;
    const char *const options[] = {"fetch_partition_bytes", "4096", NULL};
    struct world *w = start_with((struct world_conf){.options = options});
    w->disks[1][0].room = w->disks[2][0].room = 300;
    (void)world_produce(w, 0, 0, 1500);

    for (int step = 0; step < 6; step++) {
        world_run(w, 10 * SECOND);
        world_trim(w, 0, 0, committed(w, 0) - 1);
    }
    assert_int_equal(committed(w, 0), 1500);
    finish(w);
}

/* Node 2 has 100 of 110 records, and has had no room for a minute. */
static struct world *start_with_a_paused_copy(void)
{
    struct world *w = start();

    (void)world_produce(w, 0, 0, 100);
    world_run(w, 100 * MS);
    w->disks[2][0].room = 100;
    w->disks[2][0].is_copy = true;
    (void)world_produce(w, 0, 0, 10);
    world_run(w, 60 * SECOND);
    return w;
}

static void test_a_paused_copy_fetches_rarely(void **state)
{
    (void)state;
    struct world *w = start_with_a_paused_copy();

    w->disks[2][0].refused = 0;
    world_run(w, 60 * SECOND);
    assert_in_range(w->disks[2][0].refused, 10, 12);

    w->disks[2][0].room = 0;
    world_run(w, 6 * SECOND);
    assert_int_equal(w->disks[2][0].written, 110);
    finish(w);
}

static void test_a_paused_copy_adopts_the_start(void **state)
{
    (void)state;
    struct world *w = start_with_a_paused_copy();

    world_kill(w, 2, 10 * MS); /* so that it misses the leader's announcement */
    world_run(w, SECOND);
    world_trim(w, 0, 0, 50);
    world_start(w, 2);
    world_run(w, 10 * SECOND);
    assert_int_equal(w->disks[2][0].written, 110);
    finish(w);
}

static void test_replicated_start(void **state)
{
    (void)state;
    struct world *w = start();

    (void)world_produce(w, 0, 0, 100);
    world_run(w, 100 * MS);
    world_trim(w, 0, 0, 20);
    assert_int_equal(world_replicated_start(w, 0, 0), 0);

    world_run(w, 10 * MS);
    assert_int_equal(world_replicated_start(w, 0, 0), 20);
    assert_int_equal(world_replicated_start(w, 1, 0), -1);

    w->disks[2][0].keeps_start = true;
    world_trim(w, 0, 0, 40);
    world_run(w, 100 * MS);
    assert_int_equal(world_replicated_start(w, 0, 0), 20);

    world_kill(w, 2, 10 * MS);
    world_run(w, 100 * MS);
    assert_int_equal(world_replicated_start(w, 0, 0), 40);

    world_start(w, 2);
    world_run(w, SECOND);
    assert_int_equal(w->agreed[0].isr, 3);

    world_trim(w, 0, 0, 45);
    world_run(w, 5 * SECOND);
    assert_int_equal(world_replicated_start(w, 0, 0), 45); /* it is no longer awaited */

    world_kill(w, 1, 10 * MS);
    world_run(w, 100 * MS);
    assert_int_equal(world_replicated_start(w, 0, 0), -1); /* too few replicas */

    world_start(w, 1);
    w->disks[2][0].keeps_start = false;
    world_trim(w, 0, 0, 50);
    finish(w);
}

/* A replica is about to join when its node comes back with an empty disk. The proposal is repeated,
 * and must not let the new process in. */
static void test_replaced_while_joining(void **state)
{
    (void)state;
    struct world *w = start();

    world_kill(w, 2, 10 * MS);
    world_run(w, 100 * MS);
    (void)world_produce(w, 0, 0, 10);
    w->deaf = true;
    world_start(w, 2);
    world_run(w, SECOND);
    assert_int_equal(w->disks[2][0].written, 10);
    assert_int_equal(w->agreed[0].isr, 3);

    world_kill(w, 2, 10 * MS);
    world_wipe(w, 2, 0);
    w->agreed[0].excused = 0; /* it is not in sync: nobody relies on it */
    world_cut(w, 2);
    world_start(w, 2);
    w->deaf = false;
    world_run(w, SECOND);
    assert_int_equal(w->agreed[0].isr, 3);

    finish(w);
}

/* A replica leaves the ISR by a decision of the cluster: its log is corrupt, say, and its node has
 * reported that. What it stated before does not take it in again, also if nobody writes. */
static void test_a_position_from_before(void **state)
{
    (void)state;
    struct world *w = start();

    (void)world_produce(w, 0, 0, 10);
    world_run(w, SECOND);
    world_cut(w, 2); /* it states nothing any more */
    world_fence(w, 2);
    world_unfence(w, 2);
    world_run(w, 200 * MS);
    assert_int_equal(w->agreed[0].isr, 3);
    finish(w);
}

/* The leader no longer has what a follower lacks. */
static void test_behind_the_start(void **state)
{
    (void)state;
    struct world *w = start();

    world_kill(w, 2, 10 * MS);
    (void)world_produce(w, 0, 0, 100);
    world_run(w, SECOND);
    assert_int_equal(committed(w, 0), 100);

    world_trim(w, 0, 0, 60);
    world_start(w, 2);
    world_run(w, SECOND);
    assert_int_equal(w->disks[2][0].start, 60);
    assert_int_equal(w->disks[1][0].start, 60); /* nothing was produced since */
    finish(w);
}

/* With min.insync.replicas=1 an ISR of one moves the watermark with each append. */
static void test_joins_under_load(void **state)
{
    (void)state;
    struct world *w = start_with((struct world_conf){.min_insync = 1});

    world_pause(w, 1, true);
    world_pause(w, 2, true);

    for (int i = 0; i < 3000; i++) {
        (void)world_produce(w, 0, 0, 10);
        world_run(w, MS);
    }

    assert_int_equal(w->agreed[0].isr, 1);
    assert_true(committed(w, 0) >= 29000);
    world_pause(w, 1, false);
    world_pause(w, 2, false);

    for (int i = 0; i < 5000; i++) {
        (void)world_produce(w, 0, 0, 10);
        world_run(w, MS / 10 + 1);
    }

    assert_int_equal(w->agreed[0].isr, ALL);
    finish(w);
}

extern const struct sti_plugin sti_plugin;

/* What has come of a part that a follower has asked for. */
struct part {
    int status;
    unsigned done;
    int64_t records, log_start;
    uint32_t digest;
};

static void part_done(struct sti_replica_part *op, int status, const struct sti_err *err)
{
    struct part *part = op->user;
    (void)err;

    part->status = status;
    part->done++;

    /* The network splits a response anywhere, also within a record. */
    struct cursor records = cursor_of_slices(op->slices, op->slice_count);
    while (records.left > 0) {
        uint8_t entry[ENTRY];
        int64_t offset = op->offset + part->records++;

        assert_true(cursor_copy(&records, entry, sizeof entry));
        assert_memory_equal(entry, &offset, sizeof offset);
    }
}

/* Have a node ask its leader of partition 0. */
static struct part fetch_part(struct world *w, int node, int64_t offset, int64_t end,
                              uint32_t flags)
{
    const struct sti_replication *vt = (const struct sti_replication *)sti_plugin.provides[0];
    const struct sti_replication_role *role;
    struct sti_replication_partition *opened = world_opened(w, node, 0, &role);
    struct part part = {.done = 0};
    struct sti_replica_part op = {.struct_size = sizeof op,
                                  .flags = flags,
                                  .offset = offset,
                                  .end_offset = end,
                                  .max_bytes = 20 * ENTRY,
                                  .done = part_done,
                                  .user = &part};

    part.status = vt->fetch_part(opened, role->leader, role->leader_epoch, &op);
    if (part.status == STI_OK) {
        assert_int_equal(part.done, 0); /* not within the call */
        world_run(w, 5 * SECOND);
        assert_int_equal(part.done, 1);
    }

    part.log_start = op.log_start;
    part.digest = op.digest;
    return part;
}

/* A follower gets records and checksums of its leader's log, whatever its own position is. */
static void test_parts_of_a_log(void **state)
{
    (void)state;
    struct world *w = start();

    (void)world_produce(w, 0, 0, 100);
    world_run(w, SECOND);
    (void)fetch_part(w, 1, 0, 10, 0); /* connects, if nothing had to catch up */
    world_run(w, SECOND);

    struct part part = fetch_part(w, 1, 40, 50, 0);
    assert_int_equal(part.status, STI_OK);
    assert_int_equal(part.records, 10);
    assert_int_equal(fetch_part(w, 1, 40, 100, 0).records, 20); /* max_bytes */

    part = fetch_part(w, 1, 10, 100, STI_PART_DIGEST);
    assert_int_equal(part.status, STI_OK);
    assert_int_equal(part.records, 0);

    const struct record *log = w->agreed[0].committed;
    assert_int_equal(part.digest, log[10].value + log[99].value); /* as the fake broker makes it */

    /* What is not there, or not acknowledged. */
    assert_int_equal(fetch_part(w, 1, 90, 101, 0).status, STI_E_OFFSET_OUT_OF_RANGE);
    world_trim(w, 0, 0, 20);
    part = fetch_part(w, 1, 0, 10, STI_PART_DIGEST);
    assert_int_equal(part.status, STI_E_OFFSET_OUT_OF_RANGE);
    assert_int_equal(part.log_start, 20);

    /* The leader does not respond: the call ends, and later ones are refused at once. */
    world_cut(w, 0);
    assert_int_not_equal(fetch_part(w, 1, 40, 50, 0).status, STI_OK);
    assert_int_equal(fetch_part(w, 1, 40, 50, 0).status, STI_E_UNAVAILABLE);

    finish(w);
}

static bool serves(struct world *w, int node)
{
    const struct sti_replication_role *role;
    struct sti_replication_partition *part = world_opened(w, node, 0, &role);
    return isr_serve_until(part, role->generation) > virtual_host_now_us(w->vh);
}

static bool redirects(struct world *w, int node)
{
    const struct sti_replication_role *role;
    return isr_can_redirect(world_opened(w, 0, 0, &role), node + 1, 0);
}

/* Write a record. @return true if node 1 has its high watermark soon afterwards */
static bool watermark_is_prompt(struct world *w)
{
    int64_t end = world_produce(w, 0, 0, 1);
    world_run(w, 20 * MS);
    assert_true(w->disks[2][0].high_watermark < end); /* it never has consumers */
    return w->disks[1][0].high_watermark == end;
}

static void test_only_consumers_make_watermarks_urgent(void **state)
{
    (void)state;
    struct world *w = start();

    assert_false(watermark_is_prompt(w));
    assert_true(serves(w, 1));
    world_run(w, 20 * MS);
    assert_int_equal(w->disks[1][0].high_watermark, 1);
    assert_true(watermark_is_prompt(w));

    world_run(w, 11 * SECOND);
    assert_false(watermark_is_prompt(w));
    finish(w);
}

static void test_redirects_end_before_the_follower_stops(void **state)
{
    (void)state;
    struct world *w = start();
    for (int i = 0; i < 50; i++) { /* an idle partition */
        world_run(w, 70 * MS);
        assert_true(redirects(w, 1) && serves(w, 1));
    }

    world_cut(w, 1);
    world_run(w, SECOND);
    assert_true(!redirects(w, 1) && serves(w, 1));

    world_run(w, SECOND);
    assert_false(serves(w, 1));
    assert_true(redirects(w, 2) && serves(w, 2));

    finish(w);
}

/* Count the channels on which node 1 follows the partitions of `leader`. */
static int channels_in_use(const struct world *w, int leader)
{
    const struct sti_replication_role *role;
    unsigned channels = 0;

    for (int i = leader; i < w->conf.partitions; i += 3) {
        const struct isr_partition *part = (void *)world_opened(w, 1, i, &role);
        channels |= 1u << (part->fetcher - part->fetcher->node->fetcher);
    }
    return __builtin_popcount(channels);
}

/* Two nodes use as many live channels as both have threads. */
static void test_channels_follow_the_threads(void **state)
{
    enum { PARTITIONS = 96 };
    (void)state;
    struct world *w =
        start_with((struct world_conf){.partitions = PARTITIONS, .threads = {"8", "8", "2"}});

    for (int i = 0; i < PARTITIONS; i++) {
        assert_int_equal(world_produce(w, i % 3, i, 1), 1);
    }
    world_run(w, 100 * MS);

    for (int i = 0; i < PARTITIONS; i++) {
        assert_int_equal(committed(w, i), 1);
    }
    assert_int_equal(channels_in_use(w, 0), 8);
    assert_int_equal(channels_in_use(w, 2), 2);
    finish(w);
}

static void test_responses_grow_on_a_long_link(void **state)
{
    enum { RECORDS = (6 << 20) / ENTRY };
    (void)state;
    struct world *w = start_with((struct world_conf){.far = true});
    world_run(w, 2 * SECOND);

    assert_int_equal(world_produce(w, 0, 0, RECORDS), RECORDS);
    world_run(w, 400 * MS);
    assert_int_equal(committed(w, 0), RECORDS);
    finish(w);
}

/* Each of the two followers stops at the smallest backlog, plus one response. */
static void test_little_memory_limits_the_backlog(void **state)
{
    enum { PARTITIONS = 30 };
    (void)state;
    struct world *w =
        start_with((struct world_conf){.partitions = PARTITIONS, .memory_bytes = 64 << 20});

    w->holds_appends = PARTITIONS;
    for (int i = 0; i < PARTITIONS; i += 3) {
        assert_true(world_produce(w, 0, i, (512 << 10) / ENTRY) > 0);
    }
    world_run(w, SECOND);
    assert_in_range(w->held_bytes, 2 * (2 << 20), 2 * ((3 << 20) + ENTRY));

    world_release_appends(w);
    finish(w);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_records_flow),
        cmocka_unit_test(test_full_followers_catch_up_in_steps),
        cmocka_unit_test(test_durable_ends),
        cmocka_unit_test(test_channels_follow_the_threads),
        cmocka_unit_test(test_responses_grow_on_a_long_link),
        cmocka_unit_test(test_little_memory_limits_the_backlog),
        cmocka_unit_test(test_small_answers),
        cmocka_unit_test(test_a_slow_disk_limits_fetches),
        cmocka_unit_test(test_one_batch_in_pieces_at_a_time),
        cmocka_unit_test(test_busy_partitions_rejoin_the_isr),
        cmocka_unit_test(test_an_overtaken_position_is_refused),
        cmocka_unit_test(test_a_response_is_appended_as_a_whole),
        cmocka_unit_test(test_a_hung_read_does_not_stop_other_partitions),
        cmocka_unit_test(test_idle_costs_nothing),
        cmocka_unit_test(test_a_follower_lags),
        cmocka_unit_test(test_too_few_replicas),
        cmocka_unit_test(test_followers_pause_without_a_controller),
        cmocka_unit_test(test_a_paused_leader),
        cmocka_unit_test(test_double_failover),
        cmocka_unit_test(test_older_positions),
        cmocka_unit_test(test_restart),
        cmocka_unit_test(test_lost_records),
        cmocka_unit_test(test_behind_the_start),
        cmocka_unit_test(test_catches_up),
        cmocka_unit_test(test_throttled),
        cmocka_unit_test(test_a_slow_link),
        cmocka_unit_test(test_a_slow_follower_that_freezes_leaves_soon),
        cmocka_unit_test(test_partitions_share_a_slow_link),
        cmocka_unit_test(test_partitions_share_a_slow_disk),
        cmocka_unit_test(test_other_partitions_do_not_hide_a_stuck_one),
        cmocka_unit_test(test_full_followers_adopt_the_start),
        cmocka_unit_test(test_a_paused_copy_fetches_rarely),
        cmocka_unit_test(test_a_paused_copy_adopts_the_start),
        cmocka_unit_test(test_replicated_start),
        cmocka_unit_test(test_a_replica_joins_during_continuous_deletions),
        cmocka_unit_test(test_joins_under_load),
        cmocka_unit_test(test_replaced_while_joining),
        cmocka_unit_test(test_a_position_from_before),
        cmocka_unit_test(test_parts_of_a_log),
        cmocka_unit_test(test_only_consumers_make_watermarks_urgent),
        cmocka_unit_test(test_redirects_end_before_the_follower_stops),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
