/* test_bootstrap.c -- starts of a cluster whose votes have left the nodes of node.cluster.
 *
 * Nodes 1 to 3 are listed. The clusters run in one thread, on a virtual clock.
 */
#include <setjmp.h>
#include <stdarg.h>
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
    };

    if (argc > 1) {
        cmocka_set_test_filter(argv[1]);
    }
    return cmocka_run_group_tests(tests, NULL, NULL);
}
