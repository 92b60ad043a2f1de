/* test_cluster.c -- clusters of three and more instances in one thread, on a virtual clock.
 *
 *   test_metadata_raft_cluster                the tests, with some hundred seeds
 *   test_metadata_raft_cluster SEED [COUNT]   histories of these seeds alone
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "../internal.h"
#include "cluster.h"

enum { SEEDS = STREAMIT_SANITIZED ? 25 : 100 };

static void start_all(struct cluster *cluster)
{
    for (unsigned i = 0; i < cluster->count; i++) {
        if (cluster->nodes[i].process == NULL) {
            node_start(&cluster->nodes[i]);
        }
    }
}

static void test_first_start(void **state)
{
    (void)state;
    struct cluster *cluster = cluster_new(1, 3, 3, NULL);

    start_all(cluster);
    cluster_wait_members(cluster, 3, 3, 1500);
    cluster_commit(cluster, 100, 5000);
    cluster_settle(cluster, 1000);
    assert_int_equal(cluster->refused + cluster->unknown, 0);
    cluster_free(cluster);
}

static void test_commands_in_few_entries_cause_a_snapshot(void **state)
{
    static const char *const sets[] = {"snapshot_log_entries=1024", NULL};
    (void)state;
    struct cluster *cluster = cluster_new(1, 3, 3, sets);

    start_all(cluster);
    cluster_wait_members(cluster, 3, 3, 1500);

    for (int i = 0; i < 1100; i++) {
        node_propose(&cluster->nodes[0]);
    }

    cluster_run(cluster, 2000);
    const struct quorum *quorum = cluster->nodes[0].metadata;
    assert_in_range(quorum_raft_snapshot(&quorum->raft).index, 1, 100);
    cluster_free(cluster);
}

static struct cluster *formed(unsigned count, unsigned listed, unsigned voters)
{
    static const char *const five[] = {"voters_max=5", NULL};
    struct cluster *cluster =
        cluster_new(count * 10 + listed, count, listed, voters == 5 ? five : NULL);

    start_all(cluster);
    cluster_wait_members(cluster, voters, count, 5000);
    cluster_commit(cluster, 20, 5000);
    return cluster;
}

/* Stands between an instance and its peer plugin, and counts the calls. */
static struct {
    struct sti_peer vtable;
    const struct sti_peer *real;
    unsigned calls;
    bool hides_flag; /* like a leader that does not accept results in responses */
} spy;

static int spy_call(struct sti_peer_connection *connection, struct sti_peer_call *call,
                    struct sti_err *err)
{
    enum { FLAGS_POS = 16, PARTS = 3 };

    spy.calls++;
    if (spy.hides_flag && strcmp(call->method, "message") == 0) {
        ((uint8_t *)(uintptr_t)call->request[0].data)[FLAGS_POS] &= PARTS;
    }
    return spy.real->call(connection, call, err);
}

/* Run for `ms`. @return the calls that this node has made meanwhile */
static unsigned run_spied(struct node *node, uint64_t ms)
{
    struct quorum *quorum = node->metadata;

    spy.real = sti_peer_of(&quorum->peer);
    spy.vtable = *spy.real;
    spy.vtable.call = spy_call;
    spy.calls = 0;

    quorum->peer.vtable = &spy.vtable.iface;
    cluster_run(node->cluster, ms);
    quorum->peer.vtable = &spy.real->iface;
    return spy.calls;
}

static void test_a_heartbeat_and_its_result_are_one_call(void **state)
{
    (void)state;
    struct cluster *cluster = formed(3, 3, 3);
    cluster_run(cluster, 1000);
    struct node *leader = cluster_leader(cluster);
    uint64_t term = leader->leads;

    /* 100 heartbeats. A result is a call only if the follower's strand was busy. */
    assert_in_range(run_spied(&cluster->nodes[leader->id % 3], 5000), 0, 10);
    assert_int_equal(leader->leads, term);

    /* A leader without results would step down. */
    spy.hides_flag = true;
    assert_in_range(run_spied(leader, 5000), 180, 220);
    spy.hides_flag = false;
    assert_int_equal(leader->leads, term);
    cluster_free(cluster);
}

/* Nodes that are not listed get a copy, and no vote before one is free. */
static void test_members(void **state)
{
    (void)state;
    struct cluster *cluster = formed(5, 3, 3);
    struct node *leader = cluster_leader(cluster);

    assert_int_equal(cluster_remove(cluster, leader->id), STI_E_PRECONDITION);
    assert_int_equal(cluster_remove(cluster, 77), STI_E_NOT_FOUND);
    struct node *removed = &cluster->nodes[leader->id % 3];
    node_kill(removed);
    assert_int_equal(cluster_remove(cluster, removed->id), STI_OK);

    cluster_wait_members(cluster, 3, 4, 5000);
    cluster_commit(cluster, 20, 5000);

    /* It is not taken back, since its place is another's. */
    node_start(removed);
    cluster_run(cluster, 3000);
    assert_int_equal(cluster_members(cluster, false), 4);

    cluster_free(cluster);
}

/* A new node repeats its hellos faster than the members can finish a handshake with it. */
static void test_join_with_slow_handshakes(void **state)
{
    (void)state;
    struct cluster *cluster = cluster_new(1, 4, 3, NULL);

    cluster->nodes[3].accept_delay_ms = 400;
    start_all(cluster);
    cluster_wait_members(cluster, 3, 4, 5000);
    node_kill(&cluster->nodes[3]);
    cluster_commit(cluster, 20, 5000);
    node_start(&cluster->nodes[3]);
    cluster_settle(cluster, 5000);
    assert_int_equal(cluster->nodes[3].machine.index, cluster->index_max);
    cluster_free(cluster);
}

static void count_removals(void *arg, int32_t node_id, const char *event)
{
    (void)node_id;
    *(unsigned *)arg += strcmp(event, "metadata_removed") == 0;
}

/* The leader sends nothing to a removed node, and a node without a vote starts no election. */
static void test_removed_standby_notices(void **state)
{
    (void)state;
    unsigned removals = 0;
    struct cluster *cluster = formed(4, 3, 3);

    virtual_host_watch(cluster->vh, count_removals, &removals);
    assert_int_equal(cluster_remove(cluster, 4), STI_OK);
    cluster_run(cluster, 5000);
    assert_int_equal(cluster_members(cluster, false), 3);
    assert_int_equal(removals, 1);
    cluster_free(cluster);
}

/* With two nodes one votes: two votes would survive no failure at all. */
static void test_two_nodes(void **state)
{
    (void)state;
    struct cluster *cluster = formed(2, 2, 1);

    cluster_run(cluster, 3000);
    assert_int_equal(cluster_members(cluster, true), 1);
    cluster_settle(cluster, 1000);
    cluster_free(cluster);
}

/* A node that comes back with an empty disk is a new member, and votes in the place of the old. */
static void test_new_disks(void **state)
{
    (void)state;
    struct cluster *cluster = formed(3, 3, 3);

    for (unsigned i = 0; i < 3; i++) {
        node_kill(&cluster->nodes[i]);
        node_replace_disk(&cluster->nodes[i]);
        node_start(&cluster->nodes[i]);
        cluster_run(cluster, 2000);
        cluster_wait_members(cluster, 3, 3, 5000);
        cluster_commit(cluster, 20, 5000);
        cluster_settle(cluster, 2000);
    }

    assert_int_equal(cluster->unknown, 0);
    cluster_free(cluster);
}

/* The nth node after the leader. */
static struct node *follower(struct cluster *cluster, unsigned nth)
{
    return &cluster->nodes[((unsigned)cluster_leader(cluster)->id - 1 + nth) % cluster->count];
}

static void replace(struct node *node)
{
    node_kill(node);
    node_replace_disk(node);
    node_start(node);
}

/* The new member dies at each moment of its joining. The two other nodes must go on. */
static void test_replaced_twice(void **state)
{
    (void)state;
    struct cluster *cluster = formed(3, 3, 3);

    virtual_host_sync_time(cluster->vh, 4000);
    for (uint64_t ms = 0; ms < 80; ms += 2) {
        struct node *node = follower(cluster, 1);
        replace(node);
        cluster_run(cluster, ms);
        node_kill(node);
        cluster_commit(cluster, 2, 5000);
        node_replace_disk(node);
        node_start(node);
        cluster_wait_members(cluster, 3, 3, 20000);
    }

    assert_int_equal(cluster->refused, 0);
    cluster_free(cluster);
}

/* A later member with the same node id is gone. The original member must stay. */
static void test_a_dead_duplicate_does_not_remove_the_node(void **state)
{
    (void)state;
    unsigned removals = 0;
    struct cluster *cluster = cluster_new(1, 4, 3, NULL);

    virtual_host_watch(cluster->vh, count_removals, &removals);
    for (unsigned i = 0; i < 3; i++) {
        node_start(&cluster->nodes[i]);
    }

    cluster_wait_members(cluster, 3, 3, 5000);
    struct node *node = &cluster->nodes[cluster_leader(cluster)->id % 3];
    struct node *duplicate = &cluster->nodes[3];
    duplicate->id = node->id;
    node_start(duplicate);
    cluster_wait_members(cluster, 3, 4, 5000);
    node_kill(duplicate);
    node_kill(node);
    cluster_run(cluster, 5000);
    node_start(node);
    cluster_run(cluster, 5000);
    assert_int_equal(removals, 0);
    assert_true(cluster_has_members(cluster, 3, 4));

    cluster_free(cluster);
}

static void test_two_of_five_replaced(void **state)
{
    (void)state;
    struct cluster *cluster = formed(5, 5, 5);

    replace(follower(cluster, 1));
    replace(follower(cluster, 2));
    cluster_wait_members(cluster, 5, 5, 5000);
    assert_true(cluster_has_members(cluster, 5, 5));
    cluster_free(cluster);
}

/* The leader is cut off when it gets the request, and for longer than a proposal may take. */
static void test_removal_outlasts_a_timeout(void **state)
{
    (void)state;
    struct cluster *cluster = formed(4, 3, 3);

    node_kill(&cluster->nodes[3]);
    cluster_cut(cluster_leader(cluster), true);
    assert_int_equal(cluster_remove(cluster, 4), STI_OK);

    cluster_run(cluster, 12000);
    cluster_heal(cluster);
    cluster_wait_members(cluster, 3, 3, 5000);
    cluster_free(cluster);
}

/* Nodes 4 and 5 vote, but node.cluster does not list them. */
static void test_unlisted_voters(void **state)
{
    static const char *const sets[] = {"voters_max=5", NULL};
    (void)state;
    struct cluster *cluster = cluster_new(1, 6, 3, sets);

    for (unsigned i = 0; i < 5; i++) {
        node_start(&cluster->nodes[i]);
    }

    cluster_wait_members(cluster, 5, 5, 5000);
    cluster_run(cluster, 1000);

    for (unsigned i = 0; i < 5; i++) {
        node_kill(&cluster->nodes[i]);
    }

    for (unsigned i = 2; i < 5; i++) {
        node_start(&cluster->nodes[i]);
    }

    cluster_commit(cluster, 5, 5000);
    while (cluster_leader(cluster)->id < 4) {
        node_resign(cluster_leader(cluster));
        cluster_commit(cluster, 20, 5000);
    }

    node_start(&cluster->nodes[5]);
    cluster_wait_members(cluster, 5, 6, 5000);
    cluster_settle(cluster, 5000);
    assert_true(cluster_leader(cluster)->id >= 4);

    cluster_free(cluster);
}

/* The leader sends again what a restored follower had acknowledged, and stays the leader. */
static void test_restored_follower(void **state)
{
    (void)state;

    for (int noticed = 0; noticed < 2; noticed++) {
        struct cluster *cluster = formed(3, 3, 3);
        struct node *leader = cluster_leader(cluster), *node = follower(cluster, 1);
        uint64_t term = leader->leads;
        char *copy = node_back_up(node);

        cluster_commit(cluster, 20, 5000);
        node_kill(node);
        cluster_run(cluster, noticed ? 1000 : 0);
        node_restore(node, copy, noticed);
        node_start(node);
        cluster_settle(cluster, 2000);
        assert_int_equal(leader->leads, term);

        cluster_run(cluster, 500);
        node_kill(leader); /* the node votes again */
        cluster_commit(cluster, 20, 5000);
        cluster_free(cluster);
    }
}

/* Commit while one follower is down. Then pause the leader, restore the other follower, and start
 * both: they are a majority that lacks committed commands.
 * @param restarted  the restored node has run again since the copy was made
 * @return the restored node */
static struct node *forget_commands(struct cluster *cluster, bool noticed, bool restarted)
{
    struct node *leader = cluster_leader(cluster);
    struct node *node = follower(cluster, 1), *other = follower(cluster, 2);

    cluster_run(cluster, 500);
    char *copy = node_back_up(node);

    if (restarted) {
        node_kill(node);
        node_start(node);
        cluster_run(cluster, 1000);
    }

    node_kill(other);
    cluster_commit(cluster, 20, 5000);
    virtual_node_pause(leader->process, true);
    node_kill(node);
    node_restore(node, copy, noticed);
    node_start(node);
    node_start(other);
    cluster_run(cluster, 3000);
    return node;
}

/* The host notices the copy, or the node that was down does. A restart changes nothing. */
static void test_restored_node_waits(void **state)
{
    (void)state;

    for (int noticed = 0; noticed < 2; noticed++) {
        struct cluster *cluster = formed(3, 3, 3);
        struct node *leader = cluster_leader(cluster);
        struct node *node = forget_commands(cluster, noticed, !noticed);

        node_kill(node);
        node_start(node);
        cluster_run(cluster, 3000);
        assert_ptr_equal(cluster_leader(cluster), leader);

        virtual_node_pause(leader->process, false);
        cluster_commit(cluster, 20, 10000);
        cluster_settle(cluster, 5000);
        cluster_free(cluster);
    }
}

/* The restored node has seen the best log, but that node fails before it is elected. */
static void test_restored_node_votes_for_the_best_log(void **state)
{
    (void)state;
    struct cluster *cluster = formed(3, 3, 3);
    struct node *leader = cluster_leader(cluster);

    (void)forget_commands(cluster, true, false);
    node_kill(leader);
    node_start(leader);
    cluster_run(cluster, 300);
    node_kill(leader);
    cluster_run(cluster, 5000);
    assert_null(cluster_leader(cluster));

    node_start(leader);
    cluster_commit(cluster, 20, 10000);
    cluster_settle(cluster, 5000);
    cluster_free(cluster);
}

static void count_alarms(void *arg, int32_t node_id, const char *event)
{
    (void)node_id;
    *(unsigned *)arg += strcmp(event, "metadata_diverged") == 0;
}

/* Nobody can notice this copy. The node that has everything keeps running, and keeps it. */
static void test_contradicting_leader_is_refused(void **state)
{
    (void)state;
    unsigned alarms = 0;
    struct cluster *cluster = formed(3, 3, 3);
    struct node *leader = cluster_leader(cluster);

    virtual_host_watch(cluster->vh, count_alarms, &alarms);
    (void)forget_commands(cluster, false, false);
    virtual_node_pause(leader->process, false);
    cluster_run(cluster, 3000);
    assert_int_equal(alarms, 1);
    assert_int_equal(leader->machine.index, cluster->index_max);
    cluster_free(cluster);
}

static void test_all_folders_are_moved(void **state)
{
    (void)state;

    for (unsigned count = 2; count <= 5; count++) {
        struct cluster *cluster = formed(count, count, count == 2 ? 1 : count == 5 ? 5 : 3);
        for (unsigned i = 0; i < count; i++) {
            node_kill(&cluster->nodes[i]);
            node_restore(&cluster->nodes[i], node_back_up(&cluster->nodes[i]), true);
            cluster_run(cluster, 300);
        }

        start_all(cluster);
        cluster_commit(cluster, 20, 5000);
        cluster_settle(cluster, 5000);
        assert_int_equal(cluster->refused + cluster->unknown, 0);
        cluster_free(cluster);
    }
}

/* The copy names a voter that no longer exists. */
static void test_restored_after_a_replacement(void **state)
{
    (void)state;
    struct cluster *cluster = formed(3, 3, 3);
    struct node *node = follower(cluster, 1);
    char *copy = node_back_up(node);

    replace(follower(cluster, 2));
    cluster_wait_members(cluster, 3, 3, 5000);
    cluster_commit(cluster, 20, 5000);
    node_kill(node);
    node_restore(node, copy, true);
    node_start(node);
    cluster_settle(cluster, 5000);
    assert_int_equal(node->machine.index, cluster->index_max);

    cluster_free(cluster);
}

/* Leadership moves when it is asked to, and no caller notices. */
static void test_resign(void **state)
{
    (void)state;
    struct cluster *cluster = formed(3, 3, 3);

    for (int i = 0; i < 5; i++) {
        struct node *leader = cluster_leader(cluster);
        node_resign(leader);
        cluster_commit(cluster, 20, 2000);
        assert_ptr_not_equal(cluster_leader(cluster), leader);
    }

    assert_int_equal(cluster->refused + cluster->unknown, 0);
    cluster_free(cluster);
}

/* The response to a pre-vote carries a term that no node has yet. */
static void receive_late_pre_vote(struct quorum *quorum, struct quorum_event *event)
{
    (void)event;
    struct raft_message message = {.type = RAFT_REQUEST_VOTE_RESULT};
    message.request_vote_result = (struct raft_request_vote_result){
        .version = 2, .term = raft_current_term(&quorum->raft) + 1, .pre_vote = true};
    struct buffer bytes = QUORUM_BUFFER;

    quorum_message_put(&quorum->io, &message, &bytes);
    quorum_io_receive(&quorum->io, quorum->self.raft_id + 1, bytes.data, bytes.len);
    quorum_buffer_fini(&bytes);
}

static void test_late_pre_vote_starts_no_election(void **state)
{
    (void)state;
    struct cluster *cluster = formed(3, 3, 3);
    const struct node *leader = cluster_leader(cluster);
    uint64_t term = leader->leads;

    struct quorum_event events[3];
    for (unsigned i = 0; i < 3; i++) {
        quorum_post(cluster->nodes[i].metadata, &events[i], receive_late_pre_vote);
    }
    cluster_run(cluster, 3000);

    assert_int_equal(leader->leads, term);
    cluster_free(cluster);
}

static unsigned votes_sent, votes_requested;

static void count_votes(void *ctx, raft_id to, const struct buffer *message)
{
    (void)ctx;
    (void)to;
    votes_sent += message->data[0] == RAFT_REQUEST_VOTE_RESULT;
    votes_requested += message->data[0] == RAFT_REQUEST_VOTE;
}

/* A candidate of the next term asks for the vote. Its log ends at `last_index`. */
static void request_vote(struct quorum *quorum, raft_index last_index)
{
    raft_id candidate = quorum->self.raft_id + 1;
    struct raft_message message = {.type = RAFT_REQUEST_VOTE};
    message.request_vote = (struct raft_request_vote){.version = 2,
                                                      .term = quorum->io.term + 1,
                                                      .candidate_id = candidate,
                                                      .last_log_index = last_index,
                                                      .last_log_term = quorum->io.last_term,
                                                      .disrupt_leader = true};
    struct buffer bytes = QUORUM_BUFFER;

    quorum_message_put(&quorum->io, &message, &bytes);
    quorum_io_receive(&quorum->io, candidate, bytes.data, bytes.len);
    quorum_buffer_fini(&bytes);
}

static void receive_vote_request(struct quorum *quorum, struct quorum_event *event)
{
    (void)event;
    request_vote(quorum, quorum->io.next - 1);
}

static void receive_vote_request_of_short_log(struct quorum *quorum, struct quorum_event *event)
{
    (void)event;
    request_vote(quorum, quorum->io.next - 2);
}

/* A candidate that lacks an entry tries again before this node's timeout. It can never win, so this
 * node must stand all the same. */
static void test_a_refused_candidate_delays_no_election(void **state)
{
    (void)state;
    struct cluster *cluster = formed(3, 3, 3);
    struct node *leader = cluster_leader(cluster), *rival = follower(cluster, 2);
    struct quorum *quorum = follower(cluster, 1)->metadata;
    struct quorum_event event;

    cluster_run(cluster, 200);
    cluster_cut(leader, true);
    node_kill(rival);
    quorum->io.send = count_votes;
    votes_requested = 0;

    for (int i = 0; i < 5; i++) {
        quorum_post(quorum, &event, receive_vote_request_of_short_log);
        cluster_run(cluster, 300);
        assert_int_equal(quorum->io.vote, 0);
    }
    assert_true(votes_requested > 0);
    cluster_free(cluster);
}

/* After a power failure, the node could vote again in the same term. The second request arrives
 * during the sync of the first vote, and needs a sync of its own. */
static void test_a_vote_is_sent_only_when_it_is_durable(void **state)
{
    (void)state;
    struct cluster *cluster = formed(3, 3, 3);
    struct node *voter = follower(cluster, 1);
    struct quorum *quorum = voter->metadata;
    struct quorum_event event;

    cluster_run(cluster, 200);
    quorum->io.send = count_votes;
    votes_sent = 0;
    uint64_t start_us = virtual_host_now_us(cluster->vh);

    for (uint64_t i = 1; i <= 2; i++) {
        virtual_node_hang_syncs(voter->process, start_us + i * 100000);
        quorum_post(quorum, &event, receive_vote_request);
        cluster_run(cluster, 40);
    }
    assert_int_equal(quorum->io.vote, quorum->self.raft_id + 1);
    assert_int_equal(votes_sent, 0);

    cluster_run(cluster, 100);
    assert_int_equal(votes_sent, 1);

    cluster_run(cluster, 100);
    assert_int_equal(votes_sent, 2);
    cluster_free(cluster);
}

static void report_snapshot(struct quorum *quorum, struct quorum_event *event)
{
    (void)event;
    quorum_proposals_restored(quorum, raft_current_term(&quorum->raft));
}

/* The snapshot may contain the command. Sent again in the next term, it would be applied twice. */
static void test_a_snapshot_ends_the_proposals_of_its_term(void **state)
{
    (void)state;
    struct cluster *cluster = formed(3, 3, 3);
    struct node *node = follower(cluster, 1);
    struct quorum_event event;

    cluster_run(cluster, 200);
    virtual_node_pause(cluster_leader(cluster)->process, true);
    node_propose(node);
    cluster_run(cluster, 10);
    assert_int_equal(cluster->unknown, 0);

    quorum_post(node->metadata, &event, report_snapshot);
    cluster_run(cluster, 10);
    assert_int_equal(cluster->unknown, 1);
    cluster_free(cluster);
}

/* The others begin an election when the process of the leader has ended, and do not wait for their
 * timers. */
static void test_fast_failover(void **state)
{
    (void)state;
    struct cluster *cluster = formed(3, 3, 3);

    for (int i = 0; i < 5; i++) {
        struct node *leader = cluster_leader(cluster);
        node_kill(leader);
        cluster_run(cluster, 200);
        assert_non_null(cluster_leader(cluster));
        node_start(leader);
        cluster_run(cluster, 1000);
    }
    cluster_free(cluster);
}

/* Run for 10 ms. A sync that begins meanwhile takes `sync_ms` on the nodes in the mask `slow`. */
static void step_with_slow_disks(struct cluster *cluster, unsigned slow, uint64_t sync_ms)
{
    uint64_t until_us = virtual_host_now_us(cluster->vh) + sync_ms * 1000;
    for (unsigned i = 0; i < cluster->count; i++) {
        if ((slow >> i & 1u) != 0 && cluster->nodes[i].process != NULL) {
            virtual_node_hang_syncs(cluster->nodes[i].process, until_us);
        }
    }
    cluster_run(cluster, 10);
}

enum leader_failure { CRASHES, FALLS_SILENT, CRASHES_AHEAD_OF_A_FOLLOWER, LEADER_FAILURES };

/* Return the time from the failure of the leader until the next one has committed an entry. */
static uint64_t failover_ms(struct cluster *cluster, enum leader_failure failure, unsigned slow,
                            uint64_t sync_ms)
{
    struct node *leader = cluster_leader(cluster);
    cluster_run(cluster, 200);

    if (failure == FALLS_SILENT) {
        cluster_cut(leader, true);
    } else if (failure == CRASHES_AHEAD_OF_A_FOLLOWER) {
        cluster_cut_between(leader, follower(cluster, 1));
        node_propose(leader);
        cluster_run(cluster, 10);
    }
    node_kill(leader);
    if (failure != FALLS_SILENT) {
        cluster_heal(cluster);
    }

    uint64_t ms = 0;
    for (; cluster_leader(cluster) == NULL && ms < 120000; ms += 10) {
        step_with_slow_disks(cluster, slow, sync_ms);
    }
    return ms;
}

/* A sync takes several election timeouts, on all or some of the voters that remain. */
static void test_elections_succeed_on_slow_disks(void **state)
{
    static const struct {
        unsigned voters, slow;
    } cases[] = {{3, 0x6}, {3, 0x2}, {3, 0x4}, {5, 0x1e}, {5, 0x18}};
    (void)state;

    for (size_t i = 0; i < countof(cases); i++) {
        for (enum leader_failure failure = 0; failure < LEADER_FAILURES; failure++) {
            struct cluster *cluster = formed(cases[i].voters, cases[i].voters, cases[i].voters);
            assert_int_equal(cluster_leader(cluster)->id, 1);

            assert_in_range(failover_ms(cluster, failure, cases[i].slow, 1800), 0, 25000);
            cluster_free(cluster);
        }
    }
}

/* The disks hang during a split vote. The next election does not wait as long again. */
static void test_an_election_follows_soon_after_a_stall(void **state)
{
    (void)state;
    struct cluster *cluster = formed(3, 3, 3);
    cluster_run(cluster, 200);

    step_with_slow_disks(cluster, 7, 60000);
    node_kill(cluster_leader(cluster));
    cluster_run(cluster, 59000);
    assert_null(cluster_leader(cluster));

    cluster_run(cluster, 8000);
    assert_non_null(cluster_leader(cluster));
    cluster_free(cluster);
}

/* The role does not return to the first voters while others have not had it. */
static void test_the_voters_lead_in_turn(void **state)
{
    (void)state;
    struct cluster *cluster = formed(5, 3, 5);
    unsigned led = 0;
    for (int i = 0; i < 5; i++) {
        cluster_run(cluster, 1000);
        struct node *leader = cluster_leader(cluster);
        assert_non_null(leader);
        led |= 1u << leader->id;
        node_kill(leader);
        cluster_run(cluster, 200);
        node_start(leader);
    }

    assert_int_equal(__builtin_popcount(led), 5);
    cluster_free(cluster);
}

/* The entries that a node has missed exceed message_bytes_max. */
static void test_a_long_message_is_split(void **state)
{
    (void)state;
    struct cluster *cluster = formed(3, 3, 3);
    struct node *leader = cluster_leader(cluster), *other = &cluster->nodes[leader->id % 3];

    node_kill(other);
    for (int i = 0; i < 3000; i++) {
        node_propose(leader);
    }

    cluster_settle(cluster, 5000);
    cluster_commit(cluster, 1, 5000);
    node_start(other);
    cluster_settle(cluster, 5000);
    assert_int_equal(other->machine.index, cluster->index_max);

    cluster_free(cluster);
}

static void test_proposals_leave_room_on_the_link_to_the_leader(void **state)
{
    (void)state;
    struct cluster *cluster = formed(3, 3, 3);
    struct node *other = &cluster->nodes[cluster_leader(cluster)->id % 3];

    cluster_cut(other, true);
    for (int i = 0; i < 50; i++) {
        node_propose(other);
        cluster_run(cluster, 1);
    }

    assert_in_range(((const struct quorum *)other->metadata)->proposals.calls, 1, 16);
    cluster_heal(cluster);
    cluster_run(cluster, 3000);
    assert_int_equal(cluster->acknowledged, cluster->proposed);

    cluster_free(cluster);
}

static bool all_up(const struct cluster *cluster)
{
    unsigned up = 0;
    for (unsigned i = 0; i < cluster->count; i++) {
        up += cluster->nodes[i].process != NULL;
    }
    return up == cluster->count;
}

/* One disk at a time: the next may fail when the node of the last votes again. */
static void replace_if_safe(struct node *node)
{
    struct cluster *cluster = node->cluster;
    if (all_up(cluster) && cluster_has_members(cluster, 3, cluster->count)) {
        replace(node);
        cluster_run(cluster, 300);
    }
}

/* Make a copy if there is none, and otherwise restore it. @return the unused copy, or NULL */
static char *back_up_or_restore(struct node *node, char *copy)
{
    if (copy == NULL) {
        return node_back_up(node);
    }
    if (node->process != NULL) {
        node_kill(node);
    }

    node_restore(node, copy, true);
    node_start(node);
    return NULL;
}

/* Start or end a fault. @param restored  the node that is restored; NULL: disks are replaced */
static void random_fault(struct cluster *cluster, struct node *restored, char **copy)
{
    struct node *node = &cluster->nodes[cluster_random(cluster, cluster->count)];

    switch (cluster_random(cluster, 7)) {
    case 0:
        if (node->process != NULL) {
            node_kill(node);
        }
        break;
    case 1:
    case 2:
        if (node->process == NULL) {
            node_start(node);
        }
        break;
    case 3:
        cluster_cut(node, cluster_random(cluster, 2) == 0);
        break;
    case 4:
        cluster_heal(cluster);
        break;
    case 5:
        if (restored != NULL) {
            *copy = back_up_or_restore(restored, *copy);
        } else {
            replace_if_safe(node);
        }
        break;
    default:
        cluster_lose(cluster, cluster_random(cluster, 2) == 0 ? 0 : 20000);
    }
}

/* Crashes, cuts, losses and new or restored disks at random; then everything but one node works
 * again, and the cluster must, too.
 * @return number of commands that were acknowledged */
static uint32_t history(uint64_t seed, bool verbose)
{
    static const char *const sets[] = {"snapshot_log_entries=100", "proposal_timeout_ms=5000",
                                       NULL};
    unsigned count = seed % 4 == 0 ? 5 : 3;
    struct cluster *cluster = cluster_new(seed, count, count, sets);

    virtual_host_jitter(cluster->vh, 200);
    virtual_host_sync_time(cluster->vh, seed % 8 == 3 ? 400000 : 4000); /* a disk may be slow */
    start_all(cluster);

    if (seed % 5 != 0) { /* else faults meet a cluster that is being formed */
        cluster_wait_members(cluster, 3, count, 6500);
    }

    /* In these histories, one node goes back in time again and again, and no disk is replaced. */
    struct node *restored = seed % 5 == 2 ? &cluster->nodes[seed % count] : NULL;
    char *copy = NULL;
    for (int round = 0; round < 40; round++) {
        random_fault(cluster, restored, &copy);
        if (seed % 8 == 0) { /* votes move all the time */
            struct node *moved = &cluster->nodes[cluster_random(cluster, count)];
            moved->description.rack[0] = "abc"[cluster_random(cluster, 3)];
        }

        for (uint64_t ms = cluster_random(cluster, 600); ms > 0; ms -= ms < 10 ? ms : 10) {
            struct node *node = &cluster->nodes[cluster_random(cluster, count)];
            if (node->process != NULL) {
                node_propose(node);
            }
            cluster_run(cluster, 10);
        }
    }

    free(copy);
    start_all(cluster);
    cluster_heal(cluster);
    cluster_lose(cluster, 0);
    cluster_wait_members(cluster, 3, count, 30000);

    if (restored != NULL) { /* it votes only when it has caught up */
        cluster_commit(cluster, 5, 30000);
        cluster_settle(cluster, 30000);
        cluster_run(cluster, 3000);
    }

    node_kill(&cluster->nodes[cluster_random(cluster, count)]);
    cluster_commit(cluster, 20, 30000);
    start_all(cluster);
    cluster_settle(cluster, 30000);

    if (verbose) {
        printf("seed %" PRIu64 ": %u commands: %u acknowledged, %u refused, %u unknown; hash "
               "%016" PRIx64 "\n",
               seed, cluster->proposed, cluster->acknowledged, cluster->refused, cluster->unknown,
               virtual_host_hash(cluster->vh));
    }

    uint32_t acknowledged = cluster->acknowledged;
    cluster_free(cluster);
    return acknowledged;
}

/* Give each node the rack that one letter names. */
static void set_racks(struct cluster *cluster, const char *racks)
{
    for (unsigned i = 0; racks[i] != '\0'; i++) {
        cluster->nodes[i].description.rack[0] = racks[i];
    }
}

/* Start a cluster without racks, in which the first nodes vote. */
static struct cluster *start_with_voters(uint64_t seed, unsigned count, unsigned voters)
{
    static const char *const three[] = {NULL}, *const five[] = {"voters_max=5", NULL};
    struct cluster *cluster = cluster_new(seed, count, voters, voters == 5 ? five : three);

    for (unsigned i = 0; i < voters; i++) {
        node_start(&cluster->nodes[i]);
    }
    cluster_wait_members(cluster, voters, voters, 5000);

    start_all(cluster);
    cluster_wait_members(cluster, voters, count, 5000);
    return cluster;
}

/* Check the racks of the voters after `ms`, in the order of the nodes. */
static void assert_voting_racks(struct cluster *cluster, uint64_t ms, const char *expected)
{
    char racks[NODES_MAX + 1] = "";

    cluster_run(cluster, ms);
    for (unsigned i = 0, len = 0; i < cluster->count; i++) {
        if (node_votes(&cluster->nodes[i], cluster_leader(cluster))) {
            racks[len++] = cluster->nodes[i].description.rack[0];
        }
    }
    assert_string_equal(racks, expected);
}

static void test_votes_follow_the_racks(void **state)
{
    static const struct {
        const char *racks, *voting;
    } cases[] = {{"aabbcc", "abc"}, {"aaabbc", "abc"}, {"aaabbb", "aab"}, {"aaabbc", "aabbc"}};
    (void)state;

    for (size_t i = 0; i < countof(cases); i++) {
        struct cluster *cluster = start_with_voters(i + 1, 6, (unsigned)strlen(cases[i].voting));
        struct node *leader = cluster_leader(cluster);
        const struct quorum *quorum = leader->metadata;

        set_racks(cluster, cases[i].racks);
        assert_voting_racks(cluster, 1000, cases[i].voting);

        raft_index end = quorum->io.next;
        cluster_run(cluster, 2000);
        assert_int_equal(quorum->io.next, end); /* the votes are at rest */
        assert_ptr_equal(cluster_leader(cluster), leader);
        cluster_free(cluster);
    }
}

static void test_a_vote_waits_for_its_node(void **state)
{
    struct cluster *cluster = start_with_voters(1, 4, 3);
    (void)state;

    virtual_node_hang_syncs(cluster->nodes[3].process, virtual_host_now_us(cluster->vh) + 5000000);
    node_propose(&cluster->nodes[0]);
    cluster_run(cluster, 100);

    set_racks(cluster, "aabc");
    assert_voting_racks(cluster, 3000, "aab");
    assert_voting_racks(cluster, 4000, "abc");
    cluster_free(cluster);
}

static void test_a_dead_voter_is_replaced(void **state)
{
    (void)state;

    for (int dedicated = 0; dedicated < 2; dedicated++) {
        struct cluster *cluster = start_with_voters(1, 5, 3);
        struct node *node = &cluster->nodes[1];
        node->description.controller_only = dedicated;
        set_racks(cluster, "abcab");

        node_kill(node);
        assert_voting_racks(cluster, 25000, "abc");
        assert_voting_racks(cluster, 7000, "acb");

        node_start(node);
        assert_voting_racks(cluster, 3000, dedicated ? "abc" : "acb");
        cluster_free(cluster);
    }
}

static void test_a_rack_that_is_down_keeps_its_vote(void **state)
{
    struct cluster *cluster = start_with_voters(1, 5, 3);
    (void)state;

    set_racks(cluster, "abcab");
    node_kill(&cluster->nodes[2]);
    assert_voting_racks(cluster, 40000, "abc");

    /* Its return makes up for the loss of another rack. */
    node_kill(&cluster->nodes[0]);
    node_kill(&cluster->nodes[3]);
    node_start(&cluster->nodes[2]);
    cluster_commit(cluster, 5, 5000);
    cluster_free(cluster);
}

static void test_a_removal_does_not_wait_for_a_rack_that_is_down(void **state)
{
    struct cluster *cluster = start_with_voters(1, 4, 3);
    (void)state;

    set_racks(cluster, "abcb");
    node_kill(&cluster->nodes[2]);
    assert_int_equal(cluster_remove(cluster, cluster->nodes[1].id), STI_OK);
    assert_voting_racks(cluster, 3000, "acb");
    cluster_free(cluster);
}

static void test_no_rack_gets_three_of_five_votes(void **state)
{
    struct cluster *cluster = start_with_voters(1, 6, 5);
    (void)state;

    set_racks(cluster, "aabbca");
    node_kill(&cluster->nodes[3]);
    assert_voting_racks(cluster, 40000, "aabbc");

    assert_int_equal(cluster_remove(cluster, cluster->nodes[3].id), STI_OK);
    assert_voting_racks(cluster, 5000, "abc");

    const struct quorum *quorum = cluster_leader(cluster)->metadata;
    raft_index end = quorum->io.next;
    cluster_run(cluster, 2000);
    assert_int_equal(quorum->io.next, end); /* the votes are at rest */
    cluster_free(cluster);
}

static void test_a_rack_fails_while_a_vote_moves_in_another(void **state)
{
    struct cluster *cluster = start_with_voters(1, 4, 3);
    (void)state;

    /* The move begins before the leader notices the failure. */
    set_racks(cluster, "abcb");
    cluster_run(cluster, 1000);
    virtual_node_hang_syncs(cluster->nodes[2].process, UINT64_MAX / 2);
    cluster->nodes[1].description.rack[0] = '\0';
    cluster_run(cluster, 500);
    assert_int_equal(cluster_members(cluster, true), 4);

    set_racks(cluster, "abcb");
    assert_voting_racks(cluster, 5000, "abc");
    cluster_free(cluster);
}

/* The leader reaches only the node that it demotes, and then dies. */
static void test_the_leader_dies_during_a_demotion(void **state)
{
    (void)state;

    for (uint64_t seed = 1; seed <= 10; seed++) {
        struct cluster *cluster = start_with_voters(seed, 4, 3);
        struct node *leader = &cluster->nodes[0];

        set_racks(cluster, "aabc");
        for (int step = 0; node_votes(&cluster->nodes[1], leader); step++) {
            assert_true(step < 100000);
            virtual_host_run(cluster->vh, 10);
        }

        cluster_cut_between(leader, &cluster->nodes[2]);
        cluster_cut_between(leader, &cluster->nodes[3]);
        cluster_run(cluster, 100);
        node_kill(leader);

        cluster_commit(cluster, 5, 5000);
        cluster_free(cluster);
    }
}

/* An operator who sees three voters may stop one of them. */
static void test_a_vote_is_reported_only_when_it_is_committed(void **state)
{
    (void)state;

    for (uint64_t seed = 1; seed <= 10; seed++) {
        struct cluster *cluster = cluster_new(seed, 3, 3, NULL);

        start_all(cluster);
        for (int step = 0; cluster_members(cluster, true) < 3; step++) {
            assert_true(step < 200000);
            virtual_host_run(cluster->vh, 10);
        }

        struct node *leader = cluster_leader(cluster);
        cluster_cut(leader, true);
        node_kill(leader);

        cluster_commit(cluster, 5, 10000);
        cluster_free(cluster);
    }
}

static void test_histories(void **state)
{
    (void)state;
    for (uint64_t seed = 1; seed <= SEEDS; seed++) {
        assert_true(history(seed, false) > 20);
    }
}

/* A node that is killed here frees nothing. LeakSanitizer asks this function. */
int __lsan_is_turned_off(void); /* NOLINT(bugprone-reserved-identifier,cert-dcl*) */
__attribute__((visibility("default"))) int
__lsan_is_turned_off(void) /* NOLINT(bugprone-reserved-identifier,cert-dcl*) */
{
    return 1;
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_first_start),
        cmocka_unit_test(test_commands_in_few_entries_cause_a_snapshot),
        cmocka_unit_test(test_a_heartbeat_and_its_result_are_one_call),
        cmocka_unit_test(test_members),
        cmocka_unit_test(test_join_with_slow_handshakes),
        cmocka_unit_test(test_removed_standby_notices),
        cmocka_unit_test(test_two_nodes),
        cmocka_unit_test(test_new_disks),
        cmocka_unit_test(test_resign),
        cmocka_unit_test(test_late_pre_vote_starts_no_election),
        cmocka_unit_test(test_a_vote_is_sent_only_when_it_is_durable),
        cmocka_unit_test(test_a_snapshot_ends_the_proposals_of_its_term),
        cmocka_unit_test(test_fast_failover),
        cmocka_unit_test(test_elections_succeed_on_slow_disks),
        cmocka_unit_test(test_an_election_follows_soon_after_a_stall),
        cmocka_unit_test(test_a_refused_candidate_delays_no_election),
        cmocka_unit_test(test_the_voters_lead_in_turn),
        cmocka_unit_test(test_a_long_message_is_split),
        cmocka_unit_test(test_proposals_leave_room_on_the_link_to_the_leader),
        cmocka_unit_test(test_replaced_twice),
        cmocka_unit_test(test_a_dead_duplicate_does_not_remove_the_node),
        cmocka_unit_test(test_two_of_five_replaced),
        cmocka_unit_test(test_removal_outlasts_a_timeout),
        cmocka_unit_test(test_unlisted_voters),
        cmocka_unit_test(test_restored_follower),
        cmocka_unit_test(test_restored_node_waits),
        cmocka_unit_test(test_restored_node_votes_for_the_best_log),
        cmocka_unit_test(test_contradicting_leader_is_refused),
        cmocka_unit_test(test_all_folders_are_moved),
        cmocka_unit_test(test_restored_after_a_replacement),
        cmocka_unit_test(test_votes_follow_the_racks),
        cmocka_unit_test(test_a_rack_that_is_down_keeps_its_vote),
        cmocka_unit_test(test_a_removal_does_not_wait_for_a_rack_that_is_down),
        cmocka_unit_test(test_no_rack_gets_three_of_five_votes),
        cmocka_unit_test(test_a_rack_fails_while_a_vote_moves_in_another),
        cmocka_unit_test(test_a_vote_waits_for_its_node),
        cmocka_unit_test(test_a_dead_voter_is_replaced),
        cmocka_unit_test(test_the_leader_dies_during_a_demotion),
        cmocka_unit_test(test_a_vote_is_reported_only_when_it_is_committed),
        cmocka_unit_test(test_histories),
    };
    uint64_t seed = argc > 1 ? strtoull(argv[1], NULL, 10) : 0;

    uint64_t count = argc > 2 ? strtoull(argv[2], NULL, 10) : 1;
    for (uint64_t i = 0; argc > 1 && i < count; i++) {
        (void)history(seed + i, true);
    }
    return argc > 1 ? 0 : cmocka_run_group_tests(tests, NULL, NULL);
}
