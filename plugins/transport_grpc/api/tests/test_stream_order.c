/* How the rows of a stream are numbered, and for which partitions the count is kept. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>
#include <stdio.h>
#include <string.h>

#include "handlers/stream_order.h"

enum { ROWS = 3 };

struct request {
    struct rpc_produce produce;
    struct rpc_produce_partition rows[ROWS];
};

static struct request *request_new(uint64_t id, uint64_t answered, const char *topic,
                                   int32_t first_partition)
{
    struct request *r = calloc(1, sizeof *r);

    assert_non_null(r);
    r->produce.id = id;
    r->produce.answered = answered;
    r->produce.partitions = r->rows;
    r->produce.call.row_count = ROWS;

    for (int32_t i = 0; i < ROWS; i++) {
        (void)snprintf(r->rows[i].topic, sizeof r->rows[i].topic, "%s", topic);
        r->rows[i].data.topic = r->rows[i].topic;
        r->rows[i].data.partition = first_partition + i;
    }
    return r;
}

/* The request is answered; every row was appended but the one at `failed`. */
static void done(struct request *r, int failed)
{
    for (int i = 0; i < ROWS; i++) {
        r->rows[i].data.base_offset = i == failed ? -1 : 0;
    }

    rpc_order_table_drop(&r->produce);
    assert_null(r->rows[0].data.order);
    free(r);
}

/* The numbers of one row. */
static void check_numbers(const struct request *r, int i, int32_t epoch, int32_t sequence)
{
    assert_int_equal(r->rows[i].data.order_epoch, epoch);
    assert_int_equal(r->rows[i].data.order_sequence, sequence);
}

static void test_keys(void **state)
{
    struct rpc_order_table orders = {.bytes = 0};
    struct sti_err err;
    (void)state;
    struct request *a = request_new(1, 0, "a", 0), *b = request_new(2, 0, "b", 0);
    struct request *again = request_new(3, 0, "a", 1);
    struct request *by_id = request_new(4, 0, "", 0), *other_id = request_new(5, 0, "", 0);

    memset(other_id->rows[0].data.topic_id, 7, 16);
    assert_int_equal(rpc_order_table_take(&orders, &a->produce, 100, &err), STI_OK);
    assert_int_equal(rpc_order_table_take(&orders, &b->produce, 100, &err), STI_OK);
    assert_int_equal(rpc_order_table_take(&orders, &again->produce, 100, &err), STI_OK);
    assert_int_equal(rpc_order_table_take(&orders, &by_id->produce, 100, &err), STI_OK);
    assert_int_equal(rpc_order_table_take(&orders, &other_id->produce, 100, &err), STI_OK);
    assert_ptr_equal(a->rows[1].data.order, again->rows[0].data.order);
    assert_ptr_not_equal(a->rows[0].data.order, b->rows[0].data.order);
    assert_ptr_not_equal(by_id->rows[0].data.order, other_id->rows[0].data.order);
    assert_ptr_equal(by_id->rows[1].data.order, other_id->rows[1].data.order);
    assert_int_equal(orders.entries.count, 3 + 3 + 1 + 3 + 1);
    check_numbers(a, 1, 0, 0);
    check_numbers(again, 0, 0, 1);
    check_numbers(again, 2, 0, 0);

    done(a, -1);
    done(b, -1);
    done(again, -1);
    done(by_id, -1);
    done(other_id, -1);
    rpc_order_table_fini(&orders);
    assert_int_equal(orders.entries.count, 0);
}

static struct request *take(struct rpc_order_table *orders, uint64_t id, uint64_t answered,
                            const char *topic, int32_t partition)
{
    struct sti_err err;
    struct request *r = request_new(id, answered, topic, partition);
    assert_int_equal(rpc_order_table_take(orders, &r->produce, 100, &err), STI_OK);
    return r;
}

/* A new epoch begins when the client has read of the first failure in the present one. What was in
 * progress when it began does not begin another. */
static void test_epochs(void **state)
{
    struct rpc_order_table orders = {.bytes = 0};
    struct request *r[8];
    (void)state;

    for (uint64_t i = 1; i < 5; i++) {
        r[i] = take(&orders, i, 0, "t", 0);
        check_numbers(r[i], 0, 0, (int32_t)i - 1);
    }

    done(r[3], 0);
    done(r[2], 0);
    done(r[1], -1);
    r[5] = take(&orders, 5, 1, "t", 0);
    check_numbers(r[5], 0, 0, 4);

    r[6] = take(&orders, 6, 2, "t", 0);
    check_numbers(r[6], 0, 1, 0);
    check_numbers(r[6], 1, 0, 5); /* of another partition */

    done(r[4], 0);
    done(r[5], 0);
    r[7] = take(&orders, 7, 5, "t", 0);
    check_numbers(r[7], 0, 1, 1);

    done(r[6], 0);
    done(r[7], 0);
    r[1] = take(&orders, 8, 7, "t", 0);
    check_numbers(r[1], 0, 2, 0);

    done(r[1], -1);
    rpc_order_table_fini(&orders);
}

/* 10,000 partitions pass, and few are kept; one with a failure is, until the client has read of it.
 */
static void test_what_is_kept(void **state)
{
    struct rpc_order_table orders = {.bytes = 0};
    (void)state;

    done(take(&orders, 1, 0, "failed", 0), 2);
    for (uint64_t id = 2; id < 3500; id++) {
        done(take(&orders, id, 0, "t", (int32_t)id * ROWS), -1);
        assert_true(orders.entries.count <= 100);
    }

    struct request *late = take(&orders, 4000, 0, "failed", 0);
    check_numbers(late, 2, 0, 1);
    check_numbers(late, 1, 0, 0); /* counted again */

    done(late, -1);
    for (uint64_t id = 4001; id < 5000; id++) {
        done(take(&orders, id, 1, "t", (int32_t)id * ROWS), -1);
    }

    late = take(&orders, 6000, 1, "failed", 0);
    check_numbers(late, 2, 0, 0);
    done(late, -1);
    rpc_order_table_fini(&orders);
}

static void test_limit(void **state)
{
    struct rpc_order_table orders = {.bytes = 0};
    struct request *held[33];
    struct sti_err err;
    (void)state;

    for (uint64_t i = 0; i < 33; i++) {
        held[i] = request_new(i + 1, 0, "t", (int32_t)i * ROWS);
        assert_int_equal(rpc_order_table_take(&orders, &held[i]->produce, 99, &err), STI_OK);
    }

    struct request *more = request_new(100, 0, "t", 98);
    assert_int_equal(rpc_order_table_take(&orders, &more->produce, 99, &err),
                     STI_E_RESOURCE_EXHAUSTED);
    assert_null(more->rows[0].data.order); /* which exists, and was let go */
    assert_non_null(strstr(err.msg, "99"));

    done(held[0], -1);
    assert_int_equal(rpc_order_table_take(&orders, &more->produce, 99, &err), STI_OK);
    done(more, -1);

    for (size_t i = 1; i < 33; i++) {
        done(held[i], -1);
    }
    rpc_order_table_fini(&orders);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_keys), cmocka_unit_test(test_epochs),
                                       cmocka_unit_test(test_what_is_kept),
                                       cmocka_unit_test(test_limit)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
