/* test_histories.c -- random faults on three nodes, drawn from a seed: see world.h for what is
 * checked. A failure prints its seed, which reproduces it:
 *
 *     test_replication_histories SEED [LAST]
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

#include "world.h"

enum { SEEDS = 150, STEPS = 150, NODES = 3, PARTITIONS = 3 };

static unsigned long first_seed = 1, last_seed = SEEDS, seed;

static void step(struct world *w, bool paused[NODES])
{
    int node = (int)world_random(w, NODES), partition = (int)world_random(w, PARTITIONS);
    bool lives = w->processes[node] != NULL;

    uint32_t what = world_random(w, 100);
    if (what < 60) {
        (void)world_produce(w, node, partition, 1 + (int)world_random(w, 20));
    } else if (what < 65 && lives && !paused[node]) {
        world_kill(w, node, world_random(w, 100 * MS));
    } else if (what < 78 && !lives) {
        world_start(w, node);
    } else if (what < 82 && lives) {
        paused[node] = !paused[node];
        world_pause(w, node, paused[node]);
    } else if (what < 86) {
        world_cut(w, node);
    } else if (what < 88) {
        world_cut_link(w, node, (node + 1) % NODES);
    } else if (what < 93) {
        world_heal(w);
    } else if (what < 95 && w->up[node]) {
        world_fence(w, node);
    } else if (what < 98 && lives && !w->up[node]) {
        world_unfence(w, node);
    } else if (lives && w->up[node] && (w->agreed[partition].isr >> node & 1u) != 0) {
        world_elect(w, partition, node);
    }

    if (world_random(w, 10) == 0) {
        world_run(w, world_random(w, 3 * SECOND));
    } else {
        world_run(w, world_random(w, 20 * MS));
    }
}

/* The last to happen: everybody is back. */
static void recover(struct world *w, bool paused[NODES])
{
    for (int i = 0; i < NODES; i++) {
        if (w->processes[i] == NULL) {
            world_start(w, i);
        } else if (paused[i]) {
            world_pause(w, i, false);
        }
    }

    world_heal(w);
    for (int i = 0; i < NODES; i++) {
        if (!w->up[i]) {
            world_unfence(w, i);
        }
    }

    world_run(w, 20 * SECOND);
    for (int i = 0; i < PARTITIONS; i++) {
        (void)world_produce(w, w->agreed[i].leader, i, 1);
    }
    world_run(w, 10 * SECOND);
}

static void history(void)
{
    bool paused[NODES] = {false};
    const char *threads =
        seed % 7 < 3 ? "4" : "1"; /* the third node refuses the further channels */
    struct world *w = world_new(&(struct world_conf){.seed = seed,
                                                     .nodes = NODES,
                                                     .threads = {threads, threads},
                                                     .partitions = PARTITIONS,
                                                     .second_topic = PARTITIONS - 1,
                                                     .min_insync = seed % 3 == 0 ? 1 : 2,
                                                     .durable = seed % 2 == 0,
                                                     .unsteady = seed % 5 != 0,
                                                     .lost_per_million = seed % 4 * 1000});

    for (int i = 0; i < STEPS; i++) {
        step(w, paused);
    }

    recover(w, paused);
    world_check_equal(w);
    assert_int_equal(w->data_losses, 0);

    world_free(w);
}

static void test_histories(void **state)
{
    (void)state;
    for (seed = first_seed; seed <= last_seed; seed++) {
        history();
    }
    assert_true(seed > first_seed);
}

static int name_seed(void **state)
{
    (void)state;
    if (seed <= last_seed) {
        print_error("seed %lu\n", seed);
    }
    return 0;
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test_teardown(test_histories, name_seed)};

    if (argc > 1) {
        first_seed = strtoul(argv[1], NULL, 10);
        last_seed = argc > 2 ? strtoul(argv[2], NULL, 10) : first_seed;
    }
    return cmocka_run_group_tests(tests, NULL, NULL);
}
