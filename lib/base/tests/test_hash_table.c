/* test_hash_table.c -- growth, equal hashes, and removal during a visit. */
#include <setjmp.h>
#include <stdarg.h>
#include <string.h>

#include "lib/base/hash_table.h"

#include <cmocka.h>

enum { ITEMS = 1000, HASHES = 250 };

struct item {
    uint32_t key;
    struct hash_node node;
};

static void fill(struct hash_table *table)
{
    static struct item items[ITEMS];

    assert_null(hash_table_bucket(table, 1));
    assert_null(hash_table_next(table, NULL));

    for (uint32_t i = 0; i < ITEMS; i++) {
        items[i].key = i;
        assert_true(hash_table_add(table, &items[i].node, UINT64_MAX - i % HASHES));
    }
}

static void test_growth_keeps_the_order_of_equal_hashes(void **state)
{
    struct hash_table table = {.count = 0};
    (void)state;

    fill(&table);
    assert_int_equal(table.bucket_count, 1024);

    for (uint32_t i = 0; i < HASHES; i++) {
        uint32_t expected = i;
        HASH_FOR_BUCKET (item, &table, UINT64_MAX - i, struct item, node) {
            assert_int_equal(item->key, expected);
            expected += HASHES;
        }
        assert_int_equal(expected, ITEMS + i);
    }

    hash_table_fini(&table);
    assert_null(hash_table_next(&table, NULL));
}

static void test_a_visit_may_remove_its_object(void **state)
{
    struct hash_table table = {.count = 0};
    (void)state;

    fill(&table);
    for (uint32_t round = 0; round < 3; round++) {
        uint32_t left = table.count;
        HASH_FOR_EACH (item, &table, struct item, node) {
            left--;
            assert_true(item->key % 3 >= round);
            if (item->key % 3 == round) {
                hash_table_remove(&table, &item->node);
                memset(item, 0xff, sizeof *item);
            }
        }
        assert_int_equal(left, 0);
    }

    assert_int_equal(table.count, 0);
    hash_table_fini(&table);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_growth_keeps_the_order_of_equal_hashes),
        cmocka_unit_test(test_a_visit_may_remove_its_object)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
