/* test_heap.c -- what malloc keeps of the memory that a busy node has freed. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdlib.h>
#include <string.h>

#include "../heap.h"

enum { MIB = 1 << 20, BLOCKS_MAX = 320, BUSY_TASKS = 1000 };

static char *blocks[BLOCKS_MAX];

static void allocate(size_t count)
{
    for (size_t i = 0; i < count; i++) {
        blocks[i] = malloc(MIB);
        assert_non_null(blocks[i]);
        memset(blocks[i], 1, MIB);
    }
}

static void release(size_t count)
{
    for (size_t i = 0; i < count; i++) {
        free(blocks[i]);
    }
}

/* Call heap_trim for some periods, with `tasks` tasks between the calls. @return resident MiB */
static size_t run(struct heap *heap, uint64_t tasks)
{
    static uint64_t total;

    for (uint32_t ms = 0; ms < 8000;) {
        total += tasks;
        ms += heap_trim(heap, total);
    }
    return heap_resident_bytes() / MIB;
}

static void test_a_busy_node_keeps_a_little(void **state)
{
    (void)state;
    struct heap heap = {0};

    allocate(64);
    release(64);
    assert_in_range(run(&heap, BUSY_TASKS), 64, 80);
    assert_in_range(run(&heap, 0), 0, 16);
}

static void test_a_busy_node_keeps_only_what_it_was_seen_to_use(void **state)
{
    (void)state;
    struct heap heap = {0};
    allocate(BLOCKS_MAX);
    release(BLOCKS_MAX);
    assert_in_range(run(&heap, BUSY_TASKS), 0, 16);

    allocate(BLOCKS_MAX);
    assert_true(run(&heap, BUSY_TASKS) >= BLOCKS_MAX);
    release(BLOCKS_MAX);
    assert_true(run(&heap, BUSY_TASKS) >= BLOCKS_MAX);
    assert_in_range(run(&heap, 0), 0, 16);
}

static void test_a_small_node_keeps_less(void **state)
{
    (void)state;
    struct heap heap = {.memory_bytes = 64 * MIB};
    allocate(64);
    release(64);
    assert_in_range(run(&heap, BUSY_TASKS), 0, 16);
}

static void test_an_idle_node_sleeps(void **state)
{
    (void)state;
    struct heap heap = {0};

    allocate(BLOCKS_MAX);
    assert_true(run(&heap, 0) >= BLOCKS_MAX);
    assert_int_equal(heap.wait_ms, 2000);
    release(BLOCKS_MAX);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_busy_node_keeps_a_little),
        cmocka_unit_test(test_a_busy_node_keeps_only_what_it_was_seen_to_use),
        cmocka_unit_test(test_a_small_node_keeps_less),
        cmocka_unit_test(test_an_idle_node_sleeps),
    };

    heap_keep_free_memory();
    return cmocka_run_group_tests(tests, NULL, NULL);
}
