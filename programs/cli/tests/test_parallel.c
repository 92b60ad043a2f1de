/* test_parallel.c -- loads overlap, results keep their order, and an error ends the work. */
#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "../parallel.h"

enum { ITEMS = 1000, TOGETHER = 8, FAILING = 100 };

struct items {
    pthread_barrier_t overlap;
    char results[ITEMS];
    ptrdiff_t order[ITEMS];
    size_t visits;
};

static int load(void *ctx, size_t i, void **result, struct sti_err *err)
{
    struct items *items = ctx;

    if (i < TOGETHER) {
        (void)pthread_barrier_wait(&items->overlap);
    }
    if (i >= FAILING) {
        return sti_err_set(err, STI_E_IO, "item %zu", i);
    }

    *result = &items->results[i];
    return STI_OK;
}

static void visit(void *ctx, void *result)
{
    struct items *items = ctx;
    items->order[items->visits++] = (char *)result - items->results;
}

static void test_order_and_first_error(void **state)
{
    static struct items items;
    struct sti_err err;
    (void)state;

    pthread_barrier_init(&items.overlap, NULL, TOGETHER);
    assert_int_equal(cli_parallel(ITEMS, load, visit, &items, &err), STI_E_IO);
    pthread_barrier_destroy(&items.overlap);

    assert_string_equal(err.msg, "item 100");
    assert_int_equal(items.visits, FAILING);
    for (size_t i = 0; i < FAILING; i++) {
        assert_int_equal(items.order[i], i);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_order_and_first_error)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
