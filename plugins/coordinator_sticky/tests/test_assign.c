/* test_assign.c -- each topic is spread over the members. The suite of the interface
 * (programs/conformance/assignment) checks the totals and the number of moves. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "../assign.h"
#include "streamit/minmax.h"

enum { MEMBERS = 6, TOPICS = 3, SIZE_MOST = 40 };

/* A group in which every member subscribes to all topics. */
struct group {
    uint32_t sizes[TOPICS];
    uint32_t owners[TOPICS * SIZE_MOST];
};

static void begin(struct group *g, uint32_t a, uint32_t b, uint32_t c)
{
    *g = (struct group){.sizes = {a, b, c}};
    memset(g->owners, 0xff, sizeof g->owners);
}

/* Assign the partitions to the first `count` members; the others have left.
 * @return the largest difference between two members within one topic */
static uint32_t assign(struct group *g, uint32_t count)
{
    static const uint32_t all[TOPICS] = {0, 1, 2};
    static const char *const names[MEMBERS] = {"a", "b", "c", "d", "e", "f"};
    struct sti_assignment_member members[MEMBERS];
    struct sti_assignment_topic topics[TOPICS];
    const struct sti_assignment_member *member_list[MEMBERS];
    const struct sti_assignment_topic *topic_list[TOPICS];
    const struct group before = *g;
    struct sti_assignment_input input = {.member_count = MEMBERS,
                                         .topic_count = TOPICS,
                                         .members = member_list,
                                         .topics = topic_list,
                                         .current = before.owners};
    struct sti_err err;
    uint32_t spread = 0;

    for (uint32_t m = 0; m < MEMBERS; m++) {
        members[m] = (struct sti_assignment_member){.topic_count = m < count ? TOPICS : 0,
                                                    .member_id = names[m],
                                                    .instance_id = "",
                                                    .topics = all};
        member_list[m] = &members[m];
    }

    for (uint32_t t = 0; t < TOPICS; t++) {
        topics[t] = (struct sti_assignment_topic){
            .first = input.partition_count, .partition_count = g->sizes[t], .name = names[t]};
        topic_list[t] = &topics[t];
        input.partition_count += g->sizes[t];
    }

    assert_int_equal(cst_assign(NULL, &input, g->owners, &err), STI_OK);
    for (uint32_t t = 0; t < TOPICS; t++) {
        uint32_t held[MEMBERS] = {0}, least = UINT32_MAX, most = 0;
        for (uint32_t p = 0; p < g->sizes[t]; p++) {
            held[g->owners[topics[t].first + p]]++;
        }

        for (uint32_t m = 0; m < count; m++) {
            least = MIN(least, held[m]);
            most = MAX(most, held[m]);
        }
        spread = MAX(spread, most - least);
    }

    return spread;
}

static void test_a_second_member_gets_half_of_each_topic(void **state)
{
    (void)state;
    struct group g;
    begin(&g, 8, 40, 2);
    assign(&g, 1);
    assert_int_equal(assign(&g, 2), 0);
}

/* No partition moves only to even out a topic, so a small difference can remain. */
static void test_topics_stay_spread_while_members_come_and_go(void **state)
{
    (void)state;
    static const uint32_t sizes[] = {1, 3, 8, 12, SIZE_MOST};
    static const uint32_t counts[] = {1, 2, 3, 4, 5, 6, 5, 4, 2, 5, 1, 4, 3, 6, 2};
    enum { SIZES = countof(sizes) };
    for (uint32_t i = 0; i < SIZES * SIZES * SIZES; i++) {
        struct group g;
        begin(&g, sizes[i % SIZES], sizes[i / SIZES % SIZES], sizes[i / SIZES / SIZES]);
        for (size_t k = 0; k < countof(counts); k++) {
            assert_in_range(assign(&g, counts[k]), 0, 3);
        }
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_second_member_gets_half_of_each_topic),
        cmocka_unit_test(test_topics_stay_spread_while_members_come_and_go),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
