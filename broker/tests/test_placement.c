/* test_placement.c -- placing new partitions, and planning reassignments. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/placement.h"
#include "fixture.h"
#include "streamit/minmax.h"

enum { NODES = 10, PARTITIONS = 60 };

struct world {
    struct catalog catalog;
    uint64_t index;
};

static int apply(struct world *w, uint8_t *command, size_t len)
{
    struct catalog_image *next;
    struct sti_err err;
    int verdict = STI_OK;

    assert_non_null(command);
    assert_int_equal(
        catalog_apply(w->catalog.image, w->index + 1, command, len, &next, &verdict, &err), STI_OK);

    w->index++;
    free(command);
    catalog_publish(&w->catalog, next);
    return verdict;
}

static void join(struct world *w, int32_t id, const char *rack, bool controller_only)
{
    const struct catalog_node node = {.id = id,
                                      .incarnation = 1,
                                      .level = CATALOG_LEVEL,
                                      .controller_only = controller_only,
                                      .address = "",
                                      .rack = rack,
                                      .version = ""};
    const struct catalog_register reg = {.node = &node};
    size_t len;
    uint8_t *command = catalog_encode_register(&reg, &len);
    assert_int_equal(apply(w, command, len), STI_OK);
}

/* As the controller does. */
static void change(struct world *w, int32_t id, enum catalog_node_action action)
{
    size_t len;
    uint8_t *command = catalog_encode_node(id, 0, action, 1, &len);
    assert_int_equal(apply(w, command, len), STI_OK);
}

static void create_on(struct world *w, const char *name, uint8_t id, int32_t partitions,
                      int32_t replication, const int32_t *replicas)
{
    uint8_t topic_id[16] = {id};
    size_t len;
    const struct catalog_create topic = {.name = name,
                                         .id = topic_id,
                                         .partitions = partitions,
                                         .replication = replication,
                                         .replicas = replicas};
    uint8_t *command = catalog_encode_create(&topic, &len);
    assert_int_equal(apply(w, command, len), STI_OK);
}

static int place(const struct world *w, const char *name, int32_t partitions, int32_t replication,
                 int32_t *out, struct sti_err *err)
{
    const struct catalog_placement placement = {
        .topic = name, .self = 1, .partitions = partitions, .replication = replication};
    return catalog_place(w->catalog.image, &placement, out, err);
}

static void create_sized(struct world *w, const char *name, uint8_t id, int32_t partitions,
                         int32_t replication)
{
    int32_t replicas[PARTITIONS * 5];
    struct sti_err err;

    assert_int_equal(place(w, name, partitions, replication, replicas, &err), STI_OK);
    create_on(w, name, id, partitions, replication, replicas);
}

static void create(struct world *w, const char *name, uint8_t id, int32_t replication)
{
    create_sized(w, name, id, PARTITIONS, replication);
}

/* Carry a plan out: every new replica comes into sync at once. @return how many partitions moved */
static uint32_t carry_out(struct world *w, const struct catalog_selection *wish)
{
    const struct catalog_image *image = catalog_get(&w->catalog);
    struct catalog_plan plan;
    struct sti_err err;
    size_t len;

    assert_int_equal(catalog_plan(image, wish, &plan, &err), STI_OK);
    for (uint32_t i = 0; i < plan.count; i++) {
        const struct catalog_move *row = &plan.moves[i];
        uint8_t *command = catalog_encode_reassign(row, 1, &len);
        assert_int_equal(apply(w, command, len), STI_OK);

        const struct catalog_partition *p =
            &catalog_find_id(w->catalog.image, row->id)->partitions[row->partition];
        const struct catalog_isr all = {.id = row->id,
                                        .partition = row->partition,
                                        .partition_epoch = p->epoch,
                                        .leader_epoch = p->leader_epoch,
                                        .nodes = p->replicas,
                                        .count = p->replica_count};

        if (p->target > 0) {
            command = catalog_encode_isr(&all, 1, &len);
            assert_int_equal(apply(w, command, len), STI_OK);
        }
    }

    free(plan.moves);
    catalog_unref(image);
    return plan.count;
}

/* Do all nodes from `first` to `last` have as many replicas, and lead as many partitions, to one or
 * two? Racks are "a" for odd ids and "b" for even ones: no partition has all replicas in one. */
static void assert_even(const struct world *w, int32_t first, int32_t last)
{
    uint32_t replicas[NODES] = {0}, leads[NODES] = {0};
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;

    while ((topic = catalog_next(w->catalog.image, &at)) != NULL) {
        for (int32_t i = 0; i < topic->partition_count; i++) {
            const struct catalog_partition *p = &topic->partitions[i];
            uint32_t odd = 0;
            assert_int_equal(p->target, 0);

            leads[p->replicas[0]]++;
            for (uint32_t k = 0; k < p->replica_count; k++) {
                assert_true(p->replicas[k] >= first && p->replicas[k] <= last);
                replicas[p->replicas[k]]++;
                odd += (uint32_t)p->replicas[k] % 2u;
            }
            assert_true(p->replica_count == 1 || (odd > 0 && odd < p->replica_count));
        }
    }

    for (int32_t i = first + 1; i <= last; i++) {
        assert_in_range(replicas[i] + 2u - replicas[first], 0, 4);
        assert_in_range(leads[i] + 2u - leads[first], 0, 4);
    }
}

static struct world *begin(void **state)
{
    struct world *w = *state;
    for (int32_t i = 1; i <= 4; i++) {
        join(w, i, i % 2 == 0 ? "b" : "a", false);
    }

    join(w, 9, "c", true); /* gets nothing */
    return w;
}

static int setup(void **state)
{
    struct world *w = calloc(1, sizeof *w);

    assert_non_null(w);
    pthread_mutex_init(&w->catalog.mu, NULL);
    w->catalog.image = catalog_image_copy(NULL, 0);
    *state = w;
    return 0;
}

static int teardown(void **state)
{
    struct world *w = *state;
    catalog_unref(w->catalog.image);
    pthread_mutex_destroy(&w->catalog.mu);
    free(w);
    return 0;
}

static void test_new_partitions(void **state)
{
    struct world *w = begin(state);
    int32_t replicas[5];
    struct sti_err err;

    create(w, "t", 1, 3);
    create(w, "u", 2, 2);
    assert_even(w, 1, 4);
    assert_int_equal(place(w, "new", 1, 5, replicas, &err), STI_E_UNAVAILABLE);
    assert_int_equal(catalog_check_replication(w->catalog.image, 1, 5, &err),
                     STI_E_INVALID_ARGUMENT);
    assert_int_equal(catalog_check_replication(w->catalog.image, 5, 5, &err), STI_OK);
}

static void test_a_node_that_is_down_gets_replicas_only_if_needed(void **state)
{
    struct world *w = begin(state);

    change(w, 1, CATALOG_FENCE);
    create(w, "three", 1, 3);
    assert_int_equal(catalog_replicas_on(w->catalog.image, 1), 0);

    create(w, "four", 2, 4);
    assert_int_equal(catalog_replicas_on(w->catalog.image, 1), PARTITIONS);
    const struct catalog_topic *topic = catalog_find(w->catalog.image, "four");

    for (int32_t i = 0; i < PARTITIONS; i++) {
        const struct catalog_partition *p = &topic->partitions[i];
        assert_in_range(p->leader, 2, 4);
        assert_int_equal(p->isr, 15u & ~(1u << catalog_replica_index(p, 1)));
    }

    int32_t replicas[3];
    struct sti_err err;

    for (int32_t id = 2; id <= 4; id++) {
        change(w, id, CATALOG_FENCE);
    }

    assert_int_equal(place(w, "new", 1, 3, replicas, &err), STI_E_UNAVAILABLE);
}

static void test_the_offsets_topic_does_not_prevent_a_removal(void **state)
{
    struct world *w = *state;
    const struct catalog_selection removal = {.partition = -1, .excluded_node = 3};

    for (int32_t id = 1; id <= 3; id++) {
        join(w, id, "", false);
    }

    create(w, CATALOG_OFFSETS_TOPIC, 1, 3);
    assert_int_equal(carry_out(w, &removal), PARTITIONS);
    assert_int_equal(catalog_find(w->catalog.image, CATALOG_OFFSETS_TOPIC)->replication, 2);
    assert_int_equal(catalog_replicas_on(w->catalog.image, 3), 0);
}

static void test_the_default_replication_follows_the_brokers(void **state)
{
    struct world *w = *state;

    assert_int_equal(catalog_default_replication(w->catalog.image, 0), 1);
    join(w, 1, "", false);
    assert_int_equal(catalog_default_replication(w->catalog.image, 0), 1);
    assert_int_equal(catalog_default_replication(w->catalog.image, 3), 3);

    join(w, 2, "", false);
    join(w, 9, "", true);
    assert_int_equal(catalog_default_replication(w->catalog.image, 3), 2);

    join(w, 3, "", false);
    change(w, 3, CATALOG_FENCE);
    assert_int_equal(catalog_default_replication(w->catalog.image, 3), 3);

    join(w, 4, "", false);
    assert_int_equal(catalog_default_replication(w->catalog.image, 3), 3);
}

/* Two nodes are added, and filled. What is even stays as it is. */
static void test_balance(void **state)
{
    struct world *w = begin(state);
    const struct catalog_selection wish = {.partition = -1, .excluded_node = -1, .balance = true};

    create(w, "t", 1, 3);
    create(w, "u", 2, 1);
    assert_int_equal(carry_out(w, &wish), 0);

    join(w, 5, "a", false);
    join(w, 6, "b", false);
    assert_true(carry_out(w, &wish) > 0);
    assert_even(w, 1, 6);
    assert_int_equal(carry_out(w, &wish), 0);
}

/* Every node has a replica of everything, so the busiest one is often the preferred leader. */
static void test_fill_a_fourth_node(void **state)
{
    struct world *w = *state;
    const struct catalog_selection wish = {.partition = -1, .excluded_node = -1, .balance = true};

    for (int32_t i = 1; i <= 3; i++) {
        join(w, i, "", false);
    }

    create(w, "t", 1, 3);
    join(w, 4, "", false);
    assert_true(carry_out(w, &wish) > 0);
    assert_even(w, 1, 4);
    assert_int_equal(carry_out(w, &wish), 0);
}

static void test_a_node_goes(void **state)
{
    struct world *w = begin(state);
    const struct catalog_selection wish = {.partition = -1, .excluded_node = 4};
    struct catalog_plan plan;
    struct sti_err err;

    create(w, "t", 1, 3);
    assert_int_equal(carry_out(w, &wish), PARTITIONS * 3 / 4);
    change(w, 4, CATALOG_REMOVE);
    assert_null(catalog_node(w->catalog.image, 4));

    const struct catalog_selection next = {.partition = -1, .excluded_node = 3};
    assert_int_equal(catalog_plan(w->catalog.image, &next, &plan, &err), STI_E_PRECONDITION);
    assert_null(plan.moves);
}

static void test_more_replicas_and_back(void **state)
{
    struct world *w = begin(state);
    struct catalog_selection wish = {
        .topic = "t", .partition = -1, .excluded_node = -1, .replication = 3};
    struct catalog_plan plan;
    struct sti_err err;

    create(w, "t", 1, 1);
    create(w, "u", 2, 1);
    assert_int_equal(carry_out(w, &wish), PARTITIONS);
    assert_int_equal(catalog_find(w->catalog.image, "t")->replication, 3);
    assert_int_equal(catalog_find(w->catalog.image, "u")->partitions[0].replica_count, 1);

    wish.replication = 1;
    assert_int_equal(carry_out(w, &wish), PARTITIONS);
    assert_int_equal(catalog_find(w->catalog.image, "t")->partitions[7].replica_count, 1);

    /* A move that has not ended is undone. */
    const struct catalog_partition was = catalog_find(w->catalog.image, "t")->partitions[0];
    int32_t had = was.replicas[0], other = had % 4 + 1;
    wish = (struct catalog_selection){
        .topic = "t", .replicas = &other, .replica_count = 1, .excluded_node = -1};
    assert_int_equal(catalog_plan(w->catalog.image, &wish, &plan, &err), STI_OK);
    assert_int_equal(plan.count, 1);

    size_t len;
    uint8_t *command = catalog_encode_reassign(plan.moves, 1, &len);
    free(plan.moves);
    assert_int_equal(apply(w, command, len), STI_OK);
    assert_int_equal(catalog_find(w->catalog.image, "t")->partitions[0].replica_count, 2);

    wish = (struct catalog_selection){.partition = -1, .excluded_node = -1, .cancel = true};
    assert_int_equal(carry_out(w, &wish), 1);
    assert_int_equal(catalog_find(w->catalog.image, "t")->partitions[0].replica_count, 1);
    assert_int_equal(catalog_find(w->catalog.image, "t")->partitions[0].replicas[0], had);

    wish.topic = "none";
    assert_int_equal(catalog_plan(w->catalog.image, &wish, &plan, &err), STI_E_UNKNOWN_TOPIC);
}

/* ---- balance within each topic -------------------------------------------------------------- */

enum { SIZES = 40, REPLICAS = -1, LEADERS = 0 };

static const struct catalog_selection balance_all = {
    .partition = -1, .excluded_node = -1, .balance = true};

/* The largest difference between two of the nodes 1 to `nodes`.
 * @param name  a topic; NULL: all together
 * @param what  REPLICAS, LEADERS, or a node: the leaders after that node has failed */
static uint32_t spread(const struct world *w, const char *name, int32_t nodes, int32_t what)
{
    uint32_t counts[NODES] = {0}, least = UINT32_MAX, most = 0;
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;

    while ((topic = catalog_next(w->catalog.image, &at)) != NULL) {
        bool selected = name == NULL || strcmp(name, topic->name) == 0;
        for (int32_t i = 0; selected && i < topic->partition_count; i++) {
            const struct catalog_partition *p = &topic->partitions[i];
            counts[p->replicas[p->replicas[0] == what]]++;
            for (uint32_t k = 1; what == REPLICAS && k < p->replica_count; k++) {
                counts[p->replicas[k]]++;
            }
        }
    }

    for (int32_t node = 1; node <= nodes; node++) {
        least = node == what ? least : MIN(least, counts[node]);
        most = MAX(most, counts[node]);
    }
    return most - least;
}

/* The name of the topic with `size` partitions. It is valid until the next call. */
static const char *sized(int32_t size)
{
    static char name[16];
    (void)snprintf(name, sizeof name, "t%d", size);
    return name;
}

static void create_all_sizes(struct world *w, int32_t replication)
{
    for (int32_t size = 1; size <= SIZES; size++) {
        create_sized(w, sized(size), (uint8_t)size, size, replication);
    }
}

/* @param slack  the largest difference between the survivors of a failure */
static void assert_topics_even(const struct world *w, int32_t nodes, uint32_t slack)
{
    for (int32_t size = 1; size <= SIZES; size++) {
        bool replicated = catalog_find(w->catalog.image, sized(size))->replication > 1;
        assert_in_range(spread(w, sized(size), nodes, REPLICAS), 0, 1);
        assert_in_range(spread(w, sized(size), nodes, LEADERS), 0, 1);
        for (int32_t failed = 1; replicated && failed <= nodes; failed++) {
            assert_in_range(spread(w, sized(size), nodes, failed), 0, slack);
        }
    }
}

/* With more than three nodes, not every survivor has a replica to take over. A balance does not
 * copy data to change that, and with two replicas it then has little choice. */
static uint32_t slack_after_balance(int32_t nodes, int32_t replication)
{
    return nodes == 3 ? 1 : replication == 3 ? 3 : SIZES;
}

/* Replace the world with one that has the nodes 1 to `nodes` and no topics. */
static struct world *restart(void **state, int32_t nodes)
{
    teardown(state);
    setup(state);

    for (int32_t id = 1; id <= nodes; id++) {
        join(*state, id, "", false);
    }
    return *state;
}

static void test_each_new_topic_is_even_also_after_a_failure(void **state)
{
    for (int32_t nodes = 3; nodes <= 6; nodes++) {
        for (int32_t replication = 1; replication <= 3; replication++) {
            struct world *w = restart(state, nodes);
            create_all_sizes(w, replication);
            /* On more nodes, even replicas can exclude an even failover
             * (decisions/metadata.md#placement). */
            uint32_t slack = nodes == 3 ? 1 : replication == 2 ? 3 : nodes == 4 ? 1 : 2;
            assert_topics_even(w, nodes, slack);
            assert_in_range(spread(w, NULL, nodes, LEADERS), 0, 1);
            assert_in_range(spread(w, NULL, nodes, REPLICAS), 0, 4);
        }
    }
}

static void test_the_survivors_share_the_leaders_of_a_fenced_node(void **state)
{
    struct world *w = restart(state, 3);
    uint32_t leads[NODES] = {0};

    create(w, "t", 1, 3);
    change(w, 2, CATALOG_FENCE);

    for (int32_t i = 0; i < PARTITIONS; i++) {
        leads[catalog_find(w->catalog.image, "t")->partitions[i].leader]++;
    }

    assert_int_equal(leads[1], PARTITIONS / 2);
    assert_int_equal(leads[3], PARTITIONS / 2);
}

/* Every list has the same successor, as an older version has placed them. */
static void test_elections_spread_a_failover_from_their_level_on(void **state)
{
    int32_t replicas[SIZES * 3];

    for (int32_t i = 0; i < SIZES * 3; i++) {
        replicas[i] = 1 + (i / 3 + i % 3) % 3;
    }

    for (int run = 0; run < 12; run++) {
        bool finalized = run % 2 == 1;
        int32_t failed = 1 + run / 2 % 3;
        struct world *w = restart(state, 3);
        size_t len;

        if (finalized) {
            uint8_t *command = catalog_encode_level(CATALOG_LEVEL_SPREAD_FAILOVER, &len);
            assert_int_equal(apply(w, command, len), STI_OK);
        }

        for (int32_t size = 1; size <= SIZES; size++) {
            create_on(w, sized(size), (uint8_t)size, size, 3, replicas);
        }

        uint64_t elections = w->catalog.image->elections;
        change(w, failed, run < 6 ? CATALOG_FENCE : CATALOG_DRAIN);

        for (int32_t size = 1; size <= SIZES; size++) {
            const struct catalog_partition *all =
                catalog_find(w->catalog.image, sized(size))->partitions;
            int32_t leads[NODES] = {0};
            for (const struct catalog_partition *p = all; p < all + size; p++) {
                bool moved = p->replicas[0] == failed;
                assert_true(p->leader == p->replicas[moved] || (moved && finalized));
                assert_int_equal(p->leader_epoch, moved);
                elections += moved;
                leads[p->leader]++;
            }

            assert_int_equal(leads[failed], 0);
            assert_true(!finalized || abs(size - 2 * leads[1 + failed % 3]) <= 1);
        }
        assert_int_equal(w->catalog.image->elections, elections);
    }
}

/* Node 3 leads least, but it is not in sync. */
static void test_a_failover_is_spread_only_over_the_isr(void **state)
{
    struct world *w = restart(state, 3);
    size_t len;
    uint8_t *command = catalog_encode_level(CATALOG_LEVEL_SPREAD_FAILOVER, &len);

    assert_int_equal(apply(w, command, len), STI_OK);
    create_on(w, "t", 1, 2, 3, (const int32_t[]){1, 2, 3, 2, 1, 3});
    change(w, 3, CATALOG_FENCE);
    change(w, 3, CATALOG_UNFENCE);
    change(w, 1, CATALOG_FENCE);
    assert_int_equal(catalog_find(w->catalog.image, "t")->partitions[0].leader, 2);
}

static void test_the_survivors_share_topics_of_one_partition(void **state)
{
    for (int32_t replication = 2; replication <= 3; replication++) {
        struct world *w = restart(state, 3);
        for (int32_t i = 1; i <= PARTITIONS; i++) {
            create_sized(w, sized(i), (uint8_t)i, 1, replication);
        }
        for (int32_t failed = 1; failed <= 3; failed++) {
            assert_in_range(spread(w, NULL, 3, failed), 0, 2);
        }
    }
}

static void test_an_empty_node_gets_only_its_share_of_a_new_topic(void **state)
{
    struct world *w = restart(state, 3);

    create(w, "old", 1, 3);
    join(w, 4, "", false);
    create_sized(w, "new", 2, 12, 3);
    assert_int_equal(spread(w, "new", 4, LEADERS), 0);
    assert_int_equal(spread(w, "new", 4, REPLICAS), 0);
}

static void test_added_partitions_even_out_their_topic(void **state)
{
    struct world *w = restart(state, 3);
    int32_t replicas[2];
    struct sti_err err;

    create_on(w, "t", 1, 4, 1, (const int32_t[]){1, 1, 2, 2});
    create_on(w, "u", 2, 5, 1, (const int32_t[]){3, 3, 3, 3, 3});
    assert_int_equal(place(w, "t", 2, 1, replicas, &err), STI_OK);
    assert_int_equal(replicas[0], 3);
    assert_int_equal(replicas[1], 3);
}

/* A single node becomes a cluster, which then grows and shrinks. */
static void test_balance_evens_out_each_topic(void **state)
{
    for (int32_t replication = 1; replication <= 3; replication++) {
        const struct catalog_selection grow = {
            .partition = -1, .excluded_node = -1, .replication = replication};
        struct world *w = restart(state, 1);

        create_all_sizes(w, 1);
        join(w, 2, "", false);

        for (int32_t nodes = 3; nodes <= 6; nodes++) {
            join(w, nodes, "", false);
            carry_out(w, &grow);
            assert_true(carry_out(w, &balance_all) > 0);
            assert_topics_even(w, nodes, slack_after_balance(nodes, replication));
            assert_in_range(spread(w, NULL, nodes, REPLICAS), 0, 1);
            assert_in_range(spread(w, NULL, nodes, LEADERS), 0, 2);
            assert_int_equal(carry_out(w, &balance_all), 0);
        }

        for (int32_t node = 6; node > 3; node--) {
            carry_out(w, &(struct catalog_selection){.partition = -1, .excluded_node = node});
            change(w, node, CATALOG_REMOVE);
        }

        carry_out(w, &balance_all);
        assert_topics_even(w, 3, 1);
    }
}

/* In these lists each node has a single successor. */
static void test_balance_varies_the_successors(void **state)
{
    for (int32_t replication = 2; replication <= 3; replication++) {
        struct world *w = restart(state, 3);
        int32_t replicas[SIZES * 3];

        for (int32_t i = 0; i < SIZES * replication; i++) {
            replicas[i] = 1 + (i / replication + i % replication) % 3;
        }

        for (int32_t size = 1; size <= SIZES; size++) {
            create_on(w, sized(size), (uint8_t)size, size, replication, replicas);
        }

        carry_out(w, &balance_all);
        assert_topics_even(w, 3, 1);
    }
}

/* A trade of successors must not cost a copy. */
static void test_balance_copies_only_the_share_of_a_new_node(void **state)
{
    struct world *w = restart(state, 3);
    struct catalog_plan plan;
    struct sti_err err;

    create(w, "t", 1, 3);
    join(w, 4, "", false);
    carry_out(w, &balance_all);

    for (int32_t failed = 1; failed <= 4; failed++) {
        assert_int_equal(spread(w, "t", 4, failed), 0);
    }

    join(w, 5, "", false);
    assert_int_equal(catalog_plan(w->catalog.image, &balance_all, &plan, &err), STI_OK);

    uint32_t copies = 0;
    for (const struct catalog_move *move = plan.moves; move < plan.moves + plan.count; move++) {
        const struct catalog_topic *topic = catalog_find(w->catalog.image, "t");
        for (uint32_t i = 0; i < move->replica_count; i++) {
            copies +=
                catalog_replica_index(&topic->partitions[move->partition], move->replicas[i]) < 0;
        }
    }

    free(plan.moves);
    assert_int_equal(copies, PARTITIONS * 3 / 5);
}

/* Node 1 leads two partitions more than node 3, but they share none. */
static void test_balance_hands_leaders_along_a_chain(void **state)
{
    struct world *w = restart(state, 4);
    create_on(w, "t", 1, 4, 2, (const int32_t[]){1, 2, 1, 4, 2, 3, 4, 3});
    assert_int_equal(carry_out(w, &balance_all), 2);
    assert_int_equal(spread(w, "t", 4, LEADERS), 0);
}

/* Nodes 1 and 2 share a rack, and so do 3 and 4, and 5 and 6. */
static void join_three_racks(struct world *w)
{
    static const char *const racks[] = {"a", "b", "c"};

    for (int32_t id = 1; id <= 6; id++) {
        join(w, id, racks[(id - 1) / 2], false);
    }
}

static void assert_in_three_racks(const struct world *w, const char *name)
{
    const struct catalog_topic *topic = catalog_find(w->catalog.image, name);

    for (int32_t i = 0; i < topic->partition_count; i++) {
        unsigned racks = 0;
        for (uint32_t k = 0; k < topic->partitions[i].replica_count; k++) {
            racks |= 1u << (topic->partitions[i].replicas[k] - 1) / 2;
        }
        assert_int_equal(racks, 7);
    }
}

static void test_balance_spreads_an_even_topic_over_the_racks(void **state)
{
    struct world *w = *state;
    join_three_racks(w);
    create_on(w, "t", 1, 2, 3, (const int32_t[]){1, 2, 3, 4, 5, 6});

    assert_int_equal(carry_out(w, &balance_all), 2);
    assert_in_three_racks(w, "t");
    assert_int_equal(carry_out(w, &balance_all), 0);
}

static void test_fewer_replicas_keep_all_racks(void **state)
{
    struct world *w = *state;
    const struct catalog_selection three = {
        .topic = "t", .partition = -1, .replication = 3, .excluded_node = -1};
    join_three_racks(w);
    create_on(w, "t", 1, 1, 4, (const int32_t[]){1, 2, 3, 5});

    assert_int_equal(carry_out(w, &three), 1);
    assert_in_three_racks(w, "t");
}

static size_t refused_count; /* calloc fails for this many elements; 0: never */

void *real_calloc(size_t count, size_t size) __asm__("__real_calloc");
/* The linker also redirects the references of shared libraries, so this cannot be hidden. */
__attribute__((visibility("default"))) void *failing_calloc(size_t count,
                                                            size_t size) __asm__("__wrap_calloc");

void *failing_calloc(size_t count, size_t size)
{
    return count > 0 && count == refused_count ? NULL : real_calloc(count, size);
}

static void test_no_memory_for_the_table_of_node_pairs(void **state)
{
    struct world *w = begin(state);
    const struct catalog_selection all = {.partition = -1, .excluded_node = -1, .balance = true};
    struct catalog_plan plan;
    int32_t replicas[3];
    struct sti_err err;

    create(w, "t", 1, 3);
    const struct catalog_image *image = w->catalog.image;
    size_t nodes = image->nodes->count;

    refused_count = nodes * nodes + 1;
    int placed = place(w, "new", 1, 3, replicas, &err);
    int planned = catalog_plan(image, &all, &plan, &err);
    refused_count = 0;

    assert_int_equal(placed, STI_E_NO_MEMORY);
    assert_int_equal(planned, STI_E_NO_MEMORY);
    assert_null(plan.moves);
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(new_partitions),
        TEST(balance),
        TEST(balance_spreads_an_even_topic_over_the_racks),
        TEST(fewer_replicas_keep_all_racks),
        TEST(fill_a_fourth_node),
        TEST(a_node_goes),
        TEST(more_replicas_and_back),
        TEST(a_node_that_is_down_gets_replicas_only_if_needed),
        TEST(the_offsets_topic_does_not_prevent_a_removal),
        TEST(the_default_replication_follows_the_brokers),
        TEST(each_new_topic_is_even_also_after_a_failure),
        TEST(the_survivors_share_the_leaders_of_a_fenced_node),
        TEST(elections_spread_a_failover_from_their_level_on),
        TEST(a_failover_is_spread_only_over_the_isr),
        TEST(the_survivors_share_topics_of_one_partition),
        TEST(an_empty_node_gets_only_its_share_of_a_new_topic),
        TEST(added_partitions_even_out_their_topic),
        TEST(balance_evens_out_each_topic),
        TEST(balance_varies_the_successors),
        TEST(balance_copies_only_the_share_of_a_new_node),
        TEST(balance_hands_leaders_along_a_chain),
        TEST(no_memory_for_the_table_of_node_pairs),
    };
    return cmocka_run_group_tests_name("broker_placement", tests, NULL, NULL);
}
