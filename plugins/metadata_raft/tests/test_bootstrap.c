/* test_bootstrap.c -- starts of a cluster whose votes have left the nodes of node.cluster.
 *
 * Nodes 1 to 3 are listed. The clusters run in one thread, on a virtual clock.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>
#include <string.h>

#include "../internal.h"
#include "cluster.h"

/* Sets of nodes. */
enum { N1 = 1, N2 = 2, N3 = 4, N4 = 8, N5 = 16, N6 = 32, LISTED = N1 | N2 | N3 };

/* The nodes that have logged each event. */
static struct events {
    unsigned founded, joined, called;
} logged;

static void on_log(void *arg, int32_t node_id, const char *event)
{
    unsigned node = 1u << (node_id - 1);
    (void)arg;

    logged.founded |= strcmp(event, "cluster_founded") == 0 ? node : 0;
    logged.joined |= strcmp(event, "cluster_joined") == 0 ? node : 0;
    logged.called |= strcmp(event, "cluster_exists") == 0 ? node : 0;
}

static void each(struct cluster *cluster, unsigned nodes, void (*action)(struct node *node))
{
    for (unsigned i = 0; i < cluster->count; i++) {
        if ((nodes >> i & 1u) != 0) {
            action(&cluster->nodes[i]);
        }
    }
}

static void lose(struct node *node)
{
    node_kill(node);
    node_replace_disk(node);
}

static struct cluster *watched(uint64_t seed, unsigned count)
{
    static const char *const sets[] = {"snapshot_log_entries=100", NULL};
    struct cluster *cluster = cluster_new(seed, count, 3, sets);

    for (unsigned i = 0; i < count; i++) {
        cluster->nodes[i].reconnect_max_ms = 500; /* the default */
    }

    logged = (struct events){0};
    virtual_host_watch(cluster->vh, on_log, NULL);
    return cluster;
}

/* Start the listed nodes, and then `others`. */
static void form(struct cluster *cluster, unsigned others)
{
    each(cluster, LISTED, node_start);
    cluster_wait_members(cluster, 3, 3, 5000);
    each(cluster, others, node_start);
    cluster_wait_members(cluster, 3, 3 + (unsigned)__builtin_popcount(others), 5000);
    logged = (struct events){0};
}

/* Put nodes 4 and 5 into racks of their own. The voters are then 1, 4 and 5. */
static void move_votes(struct cluster *cluster)
{
    for (unsigned i = 0; i < 5; i++) {
        cluster->nodes[i].description.rack[0] = "aaabc"[i];
    }

    cluster_run(cluster, 1000);
    for (unsigned i = 0; i < 5; i++) {
        assert_int_equal(node_votes(&cluster->nodes[i], &cluster->nodes[3]), i == 0 || i >= 3);
    }
}

static struct cluster *with_moved_votes(uint64_t seed)
{
    struct cluster *cluster = watched(seed, 5);
    form(cluster, N4 | N5);
    move_votes(cluster);
    return cluster;
}

/* Lose the listed nodes, and wait until the others dial them with their longest backoff. */
static struct cluster *without_listed_nodes(uint64_t seed)
{
    struct cluster *cluster = with_moved_votes(seed);
    each(cluster, LISTED, lose);
    cluster_run(cluster, 5000);
    return cluster;
}

static void assert_one_cluster(struct cluster *cluster)
{
    cluster_run(cluster, 5000);
    assert_int_equal(logged.founded, 0);
    assert_int_equal(logged.joined, LISTED);

    cluster_wait_members(cluster, 3, cluster->count, 5000);
    cluster_commit(cluster, 5, 5000);
    cluster_settle(cluster, 5000);
}

static void assert_all_wait(struct cluster *cluster)
{
    cluster_run(cluster, 15000);
    assert_int_equal(logged.founded | logged.joined, 0);
}

/* ---- restarts -------------------------------------------------------------------------------- */

static void take_snapshot(struct cluster *cluster)
{
    cluster_commit(cluster, 150, 10000);
    cluster_settle(cluster, 1000);
}

static void change_address(struct node *node)
{
    (void)snprintf(node->address, sizeof node->address, "127.0.1.%d:1", (int)node->id);
}

static void test_unlisted_voters_find_each_other(void **state)
{
    enum { IN_LOG, IN_BOTH, IN_SNAPSHOT, PLACES };
    static const size_t in_snapshot[PLACES] = {0, 4, 5}; /* members */
    (void)state;

    for (int i = 0; i < 2 * PLACES; i++) {
        int place = i % PLACES;
        bool addresses_change = i >= PLACES;
        struct cluster *cluster = watched(1, 5);
        struct node *four = &cluster->nodes[3], *five = &cluster->nodes[4];

        form(cluster, N4);
        if (place == IN_BOTH) {
            take_snapshot(cluster);
        }
        node_start(five);
        cluster_wait_members(cluster, 3, 5, 5000);
        move_votes(cluster);
        if (place == IN_SNAPSHOT) {
            take_snapshot(cluster);
        }

        /* Only the log has the new address of node 4, and nobody has that of node 5. */
        if (addresses_change) {
            node_kill(four);
            change_address(four);
            node_start(four);
            cluster_run(cluster, 2000);
        }
        each(cluster, LISTED | N4 | N5, node_kill);
        if (addresses_change) {
            change_address(five);
        }

        each(cluster, N4 | N5, node_start);
        const struct quorum *quorum = four->metadata;
        assert_int_equal(quorum->members.count, in_snapshot[place]);

        cluster_commit(cluster, 5, 5000);
        cluster_free(cluster);
    }
}

static bool dials(const struct node *node, const struct node *other)
{
    const struct quorum_link *link = ((const struct quorum *)node->metadata)->links;
    while (link != NULL && strcmp(link->address, other->address) != 0) {
        link = link->next;
    }
    return link != NULL;
}

static void test_a_removed_member_of_the_log_is_not_dialed(void **state)
{
    (void)state;
    struct cluster *cluster = watched(1, 5);
    struct node *node = &cluster->nodes[1];

    form(cluster, N4 | N5);
    each(cluster, N4 | N5, node_kill);
    assert_int_equal(cluster_remove(cluster, 4), STI_OK);
    cluster_wait_members(cluster, 3, 4, 5000);

    node_kill(node);
    cluster_cut(node, true);
    node_start(node);
    cluster_run(cluster, 200);
    assert_false(dials(node, &cluster->nodes[3]));
    assert_true(dials(node, &cluster->nodes[4]));

    cluster_heal(cluster);
    assert_int_equal(cluster_remove(cluster, 5), STI_OK);
    cluster_run(cluster, 15000);
    assert_false(dials(node, &cluster->nodes[4]));
    cluster_free(cluster);
}

/* ---- empty nodes ----------------------------------------------------------------------------- */

static void test_a_first_start_waits_only_for_a_call(void **state)
{
    static const struct {
        const char *host;
        uint64_t wait_ms;
    } cases[] = {{"localhost", 1000},
                 {"127.0.0.1", 1000},
                 {"[::1]", 1000},
                 {"10.0.0.1", 3000},
                 {"localhost2", 3000}};
    (void)state;

    for (size_t i = 0; i < countof(cases); i++) {
        struct cluster *cluster = watched(1, 3);
        for (unsigned n = 0; n < 3; n++) {
            struct node *node = &cluster->nodes[n];
            (void)snprintf(node->address, sizeof node->address, "%s:%u", cases[i].host, n + 1);
        }

        /* The time counts from the start of the last node. */
        each(cluster, N1 | N2, node_start);
        cluster_run(cluster, 5000);
        each(cluster, N3, node_start);
        cluster_run(cluster, cases[i].wait_ms - 10);
        assert_int_equal(logged.founded, 0);

        cluster_wait_members(cluster, 3, 3, 500);
        cluster_run(cluster, 15000);
        assert_int_equal(logged.founded, N1);
        assert_int_equal(logged.called, 0);
        cluster_free(cluster);
    }
}

static void test_new_nodes_join_one_at_a_time(void **state)
{
    (void)state;
    struct cluster *cluster = without_listed_nodes(1);

    for (unsigned i = 0; i < 3; i++) {
        node_start(&cluster->nodes[i]);
        cluster_run(cluster, 2000);
        assert_true((logged.joined >> i & 1u) != 0);
    }

    assert_one_cluster(cluster);
    cluster_free(cluster);
}

/* They start at each moment of the backoff of the callers. */
static void test_new_nodes_start_together(void **state)
{
    (void)state;

    for (uint64_t seed = 1; seed <= 10; seed++) {
        struct cluster *cluster = without_listed_nodes(seed);

        cluster_run(cluster, 50 * seed);
        each(cluster, LISTED, node_start);
        assert_one_cluster(cluster);
        assert_int_equal(logged.called, 0);
        cluster_free(cluster);
    }
}

static void test_listed_nodes_die_one_by_one_without_racks(void **state)
{
    (void)state;
    struct cluster *cluster = watched(1, 6);

    form(cluster, N4 | N5 | N6);
    for (unsigned i = 0; i < 3; i++) {
        lose(&cluster->nodes[i]);
        cluster_run(cluster, 35000);
    }

    each(cluster, LISTED, node_start);
    assert_one_cluster(cluster);
    cluster_free(cluster);
}

/* Node 4 has restarted, so it has applied no member. The new node 1 must not complete its
 * majority. */
static void test_callers_without_a_majority(void **state)
{
    (void)state;
    struct cluster *cluster = without_listed_nodes(1);

    each(cluster, N4 | N5, node_kill);
    each(cluster, N4 | LISTED, node_start);
    assert_all_wait(cluster);
    assert_int_equal(logged.called, LISTED);
    assert_null(cluster_leader(cluster));

    each(cluster, N5, node_start);
    assert_one_cluster(cluster);
    cluster_free(cluster);
}

/* Node 1 would create the cluster, and hears no call. Node 2 has told it that it is empty before
 * the call arrives, and node 3 starts afterwards. */
static void test_a_call_to_one_node_stops_all(void **state)
{
    (void)state;
    struct cluster *cluster = without_listed_nodes(1);
    struct node *caller = &cluster->nodes[3];

    each(cluster, N4 | N5, node_kill);
    each(cluster, N1 | N2, node_start);
    cluster_run(cluster, 2000);

    cluster_cut_between(caller, &cluster->nodes[0]);
    cluster_cut_between(caller, &cluster->nodes[2]);
    node_start(caller);
    cluster_run(cluster, 500);
    each(cluster, N3, node_start);

    assert_all_wait(cluster);
    assert_int_equal(logged.called, N2);
    cluster_free(cluster);
}

/* The caller may only be down. The folders stay empty, so a restart is enough for a new cluster. */
static void test_a_removed_node_calls(void **state)
{
    (void)state;
    struct cluster *cluster = watched(1, 4);

    form(cluster, N4);
    assert_int_equal(cluster_remove(cluster, 4), STI_OK);
    cluster_run(cluster, 5000);
    each(cluster, LISTED, lose);
    each(cluster, LISTED, node_start);
    assert_all_wait(cluster);
    assert_int_equal(logged.called, LISTED);

    each(cluster, N4, node_kill);
    assert_all_wait(cluster);

    for (unsigned i = 0; i < 3; i++) {
        node_kill(&cluster->nodes[i]);
        node_start(&cluster->nodes[i]);
    }
    cluster_wait_members(cluster, 3, 3, 1500);
    assert_int_equal(logged.founded, N1);
    cluster_free(cluster);
}

/* A new cluster has the listed addresses, and the old one still calls them. */
static void test_node_cluster_counts_more_than_a_caller(void **state)
{
    (void)state;

    for (int has_leader = 0; has_leader < 2; has_leader++) {
        struct cluster *cluster = without_listed_nodes(1);
        struct node *node = &cluster->nodes[1];

        each(cluster, N4 | N5, node_kill);
        form(cluster, 0);
        each(cluster, has_leader ? N4 | N5 : N4, node_start);
        cluster_run(cluster, 3000);

        /* The call arrives before the listed nodes respond. */
        lose(node);
        virtual_node_pause(cluster->nodes[0].process, true);
        virtual_node_pause(cluster->nodes[2].process, true);
        node_start(node);
        cluster_run(cluster, 600);
        virtual_node_pause(cluster->nodes[0].process, false);
        virtual_node_pause(cluster->nodes[2].process, false);
        cluster_run(cluster, 10000);
        assert_string_equal(virtual_node_cluster_id(node->process),
                            virtual_node_cluster_id(cluster->nodes[0].process));

        /* The callers' connections to that node are still open, but make nobody a member. */
        each(cluster, has_leader ? N4 | N5 : N4, node_kill);
        assert_true(cluster_has_members(cluster, 3, 3));
        cluster_free(cluster);
    }
}

static void test_a_node_without_its_metadata_is_not_empty(void **state)
{
    (void)state;
    struct cluster *cluster = watched(1, 3);
    struct node *node = &cluster->nodes[1];
    char cluster_id[sizeof node->cluster_id];

    form(cluster, 0);
    (void)snprintf(cluster_id, sizeof cluster_id, "%s", virtual_node_cluster_id(node->process));
    each(cluster, LISTED, lose);
    memcpy(node->cluster_id, cluster_id, sizeof cluster_id);

    each(cluster, LISTED, node_start);
    assert_all_wait(cluster);
    cluster_free(cluster);
}

/* The peer plugin reports node 4, but the hello has the identity of node 5. */
static void test_a_caller_with_a_false_identity_changes_nothing(void **state)
{
    (void)state;
    struct cluster *cluster = without_listed_nodes(1);

    each(cluster, N5, node_kill);
    ((struct quorum *)cluster->nodes[3].metadata)->self.node_id = 5;
    each(cluster, LISTED, node_start);
    cluster_run(cluster, 1500);

    assert_int_equal(logged.founded, N1);
    assert_int_equal(logged.joined, N2 | N3);
    assert_false(dials(&cluster->nodes[0], &cluster->nodes[3]));
    cluster_free(cluster);
}

/* Only nodes 1 and 2 have the last commands. With a vote of the new node 2, node 3 would lead
 * without them. */
static void test_an_empty_node_does_not_vote_as_its_predecessor(void **state)
{
    (void)state;
    struct cluster *cluster = watched(1, 3);

    form(cluster, 0);
    each(cluster, N3, node_kill);
    cluster_commit(cluster, 5, 5000);
    uint64_t old_id = ((const struct quorum *)cluster->nodes[1].metadata)->self.raft_id;
    each(cluster, N1, node_kill);
    each(cluster, N2, lose);

    each(cluster, N2 | N3, node_start);
    cluster_run(cluster, 15000);
    assert_int_equal(logged.joined, N2);
    const struct quorum *successor = cluster->nodes[1].metadata;
    assert_int_not_equal(successor->self.raft_id, old_id);
    assert_int_equal(successor->io.vote, 0);
    assert_null(cluster_leader(cluster));

    each(cluster, N1, node_start);
    cluster_wait_members(cluster, 3, 3, 5000);
    cluster_settle(cluster, 5000);
    cluster_free(cluster);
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
        cmocka_unit_test(test_unlisted_voters_find_each_other),
        cmocka_unit_test(test_a_removed_member_of_the_log_is_not_dialed),
        cmocka_unit_test(test_a_first_start_waits_only_for_a_call),
        cmocka_unit_test(test_new_nodes_join_one_at_a_time),
        cmocka_unit_test(test_new_nodes_start_together),
        cmocka_unit_test(test_listed_nodes_die_one_by_one_without_racks),
        cmocka_unit_test(test_callers_without_a_majority),
        cmocka_unit_test(test_a_call_to_one_node_stops_all),
        cmocka_unit_test(test_a_removed_node_calls),
        cmocka_unit_test(test_node_cluster_counts_more_than_a_caller),
        cmocka_unit_test(test_a_node_without_its_metadata_is_not_empty),
        cmocka_unit_test(test_a_caller_with_a_false_identity_changes_nothing),
        cmocka_unit_test(test_an_empty_node_does_not_vote_as_its_predecessor),
    };

    if (argc > 1) {
        cmocka_set_test_filter(argv[1]);
    }
    return cmocka_run_group_tests(tests, NULL, NULL);
}
