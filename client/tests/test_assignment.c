/* test_assignment.c -- tests the assignment of a group member after each response: with fixed
 * responses, and with random ones against a model.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "assignment.h"

static char text[512];

static const char *told(const struct client_assignment *assignment)
{
    text[0] = '\0';
    for (size_t i = 0; i < assignment->count; i++) {
        const struct client_assignment_entry *s = &assignment->entries[i];
        size_t len = strlen(text);
        snprintf(text + len, sizeof text - len, "%s%s-%d%c", i == 0 ? "" : " ", s->topic,
                 (int)s->partition, "grt"[s->state]);
    }
    return text;
}

static struct client_assignment_entry entry(const char *topic, int32_t partition, uint8_t id,
                                            int64_t offset)
{
    return (struct client_assignment_entry){
        .topic = topic, .partition = partition, .topic_id = {id}, .offset = offset};
}

/* Do what the application would: start the assigned partitions and release the revoked ones. */
static void apply(struct client_assignment *assignment)
{
    client_assignment_remove(assignment, ENTRY_REVOKED);
    for (size_t i = 0; i < assignment->count; i++) {
        assignment->entries[i].state = ENTRY_READING;
    }
}

static void test_responses(void **state)
{
    struct client_assignment assignment = {.count = 0};
    (void)state;
    struct client_assignment_entry first[] = {entry("b", 0, 1, 5), entry("a", 1, 1, 7),
                                              entry("a", 0, 1, 6)};

    assert_true(client_assignment_update(&assignment, first, 3));
    assert_string_equal(told(&assignment), "a-0g a-1g b-0g");

    /* A partition that was never started is removed at once, or gets the newest offset. */
    struct client_assignment_entry second[] = {entry("a", 1, 1, 8), entry("c", 0, 1, 9)};
    assert_true(client_assignment_update(&assignment, second, 2));
    assert_string_equal(told(&assignment), "a-1g c-0g");
    assert_int_equal(assignment.entries[0].offset, 8);

    apply(&assignment);

    /* A started partition is revoked, and can be assigned again before it is released. */
    struct client_assignment_entry third[] = {entry("c", 0, 1, 100), entry("d", 0, 1, 0)};
    assert_true(client_assignment_update(&assignment, third, 2));
    assert_string_equal(told(&assignment), "a-1t c-0r d-0g");
    assert_int_equal(assignment.entries[1].offset, 9);
    assert_int_equal(client_assignment_count(&assignment, ENTRY_REVOKED), 1);

    struct client_assignment_entry fourth[] = {entry("a", 1, 1, 100)};
    assert_true(client_assignment_update(&assignment, fourth, 1));
    assert_string_equal(told(&assignment), "a-1r c-0t");

    apply(&assignment);
    assert_string_equal(told(&assignment), "a-1r");

    /* A topic that was created again: the old partition goes, the new one comes. */
    struct client_assignment_entry fifth[] = {entry("a", 1, 2, 0)};
    assert_true(client_assignment_update(&assignment, fifth, 1));
    assert_string_equal(told(&assignment), "a-1t a-1g");
    assert_true(client_assignment_update(&assignment, NULL, 0));
    assert_string_equal(told(&assignment), "a-1t");

    apply(&assignment);
    assert_string_equal(told(&assignment), "");
    client_assignment_free(&assignment);
}

enum { PARTITIONS = 40 };

static unsigned some(unsigned below)
{
    static uint64_t number = 7;
    number = number * UINT64_C(6364136223846793005) + 1442695040888963407u;
    return (unsigned)(number >> 33) % below;
}

static void test_random_responses(void **state)
{
    struct client_assignment assignment = {.count = 0};
    int expected[PARTITIONS]; /* -1: not there */
    (void)state;

    for (int i = 0; i < PARTITIONS; i++) {
        expected[i] = -1;
    }

    for (int round = 0; round < 2000; round++) {
        struct client_assignment_entry response[PARTITIONS];
        size_t count = 0;
        for (int i = 0; i < PARTITIONS; i++) {
            bool named = some(3) > 0;
            if (named) {
                response[count++] = entry(i % 2 == 0 ? "x" : "y", i, 1, round);
            }
            expected[i] = expected[i] <= ENTRY_ASSIGNED ? (named ? ENTRY_ASSIGNED : -1)
                                                        : (named ? ENTRY_READING : ENTRY_REVOKED);
        }

        for (size_t i = count; i > 1; i--) { /* in any order */
            size_t other = some((unsigned)i);
            struct client_assignment_entry moved = response[other];
            response[other] = response[i - 1];
            response[i - 1] = moved;
        }

        assert_true(client_assignment_update(&assignment, response, count));
        size_t there = 0;
        for (int i = 0; i < PARTITIONS; i++) {
            there += expected[i] >= 0;
        }

        assert_int_equal(assignment.count, there);
        for (size_t i = 0; i < assignment.count; i++) {
            assert_int_equal(assignment.entries[i].state,
                             expected[assignment.entries[i].partition]);
        }

        if (some(3) == 0) {
            apply(&assignment);
            for (int i = 0; i < PARTITIONS; i++) {
                expected[i] = expected[i] == ENTRY_REVOKED || expected[i] < 0 ? -1 : ENTRY_READING;
            }
        }
    }

    client_assignment_free(&assignment);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_responses),
                                       cmocka_unit_test(test_random_responses)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
