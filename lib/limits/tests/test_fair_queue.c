/* test_fair_queue.c -- the order in which tasks start, with a host that only records them. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "lib/limits/fair_queue.h"

enum { COUNT = 16 };

struct bench {
    struct sti_host host;
    struct fair_queue queue;
    struct fair_task all[COUNT];
    char started[COUNT + 1]; /* the clients */
    size_t entered, count;
};

static void post(void *ctx, struct sti_task *task)
{
    struct bench *b = ctx;
    b->started[b->count++] = (char)STI_CONTAINER_OF(task, struct fair_task, task)->client_key;
}

static void begin(struct bench *b, uint32_t max, uint32_t per_client_max, const char *clients)
{
    *b = (struct bench){.host = {.ctx = b, .post = post}};
    fair_queue_init(&b->queue, &b->host, max, per_client_max);

    for (; *clients != '\0'; clients++) {
        b->all[b->entered].client_key = (uint64_t)*clients;
        fair_queue_enter(&b->queue, &b->all[b->entered++]);
    }
}

static void finish(struct bench *b)
{
    for (size_t i = 0; i < b->count; i++) {
        fair_queue_leave(&b->queue, (uint64_t)b->started[i]);
    }
    assert_int_equal(b->count, b->entered);
    fair_queue_fini(&b->queue);
}

static void test_owners_alternate(void **state)
{
    struct bench b;
    (void)state;

    begin(&b, 1, 1, "aaaaabbc");
    assert_string_equal(b.started, "a");
    finish(&b);
    assert_string_equal(b.started, "aabcabaa");
}

static void test_little_memory_limits_the_cpu_slots(void **state)
{
    const struct sti_node node = {.memory_bytes_max = 128 << 20};
    const struct sti_host host = {.abi_minor = 1, .node = &node};
    struct fair_queue queue;
    (void)state;

    fair_queue_init_cpu(&queue, &host);
    assert_int_equal(queue.per_client_max, 1);
    assert_int_equal(queue.max, 2);
    fair_queue_fini(&queue);
}

static void test_last_place_is_for_a_newcomer(void **state)
{
    struct bench b;
    (void)state;

    begin(&b, 4, 4, "aaaaaabbc");
    assert_string_equal(b.started, "aaab");
    finish(&b);
    assert_int_equal(b.started[4], 'c');
}

static void test_limit_of_an_owner(void **state)
{
    struct bench b;
    (void)state;
    begin(&b, 4, 1, "aaabb");
    assert_string_equal(b.started, "ab");
    finish(&b);
}

static void test_limit_of_a_turn(void **state)
{
    struct bench b;
    (void)state;

    begin(&b, 4, 4, "a");
    b.all[1].client_key = 'a';
    fair_queue_enter_limited(&b.queue, &b.all[b.entered++], 1);
    assert_string_equal(b.started, "a");
    finish(&b);
}

static void test_owners_in_one_bucket_alternate(void **state)
{
    static const uint64_t clients[] = {1, 1 + FAIR_BUCKETS, 1 + 2 * FAIR_BUCKETS};
    static const size_t entering[] = {0, 0, 0, 1, 1, 1, 2, 0, 2};
    static const size_t starting[] = {0, 0, 1, 2, 0, 1, 2, 0, 1};
    struct bench b;
    (void)state;

    begin(&b, 1, 1, "");
    for (; b.entered < countof(entering); b.entered++) {
        b.all[b.entered].client_key = clients[entering[b.entered]];
        fair_queue_enter(&b.queue, &b.all[b.entered]);
    }

    for (size_t i = 0; i < b.entered; i++) {
        fair_queue_leave(&b.queue, clients[starting[i]]); /* asserts that this client is running */
    }

    assert_null(b.queue.buckets[1]);
    fair_queue_fini(&b.queue);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_owners_alternate),
                                       cmocka_unit_test(test_little_memory_limits_the_cpu_slots),
                                       cmocka_unit_test(test_last_place_is_for_a_newcomer),
                                       cmocka_unit_test(test_owners_in_one_bucket_alternate),
                                       cmocka_unit_test(test_limit_of_an_owner),
                                       cmocka_unit_test(test_limit_of_a_turn)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
