/* test_watch.c -- fetches with a watch: which rows they read, and what wakes them. */
#include <stdlib.h>
#include <string.h>

#include "broker/requests/fetch.h"
#include "fixture.h"

enum { ROWS = 4, LONG_MS = 60000 };

struct follower {
    struct fixture *fix;
    struct sti_watch *watch;
    struct fetch_call f; /* its rows are those of the watch */
};

static void update(struct follower *w, int32_t partition, int64_t offset)
{
    w->f.rows[partition].offset = offset;
    assert_int_equal(w->fix->vt->watch_update(w->fix->self, w->watch, &w->f.rows[partition]),
                     STI_OK);
}

static void send_next(struct follower *w, uint32_t max_wait_ms)
{
    w->f.done.raised = 0;
    w->f.call.state[0] = w->f.call.state[1] = NULL;
    w->f.call.max_wait_ms = max_wait_ms;
    fetch_send(w->fix, &w->f);
}

/* Wait for the fetch, and compare the partitions of its rows. "1*" is a row with records, and "1!"
 * one with an error. */
static void expect(struct follower *w, const char *rows)
{
    char got[2 * ROWS + 1] = "", *at = got;

    fetch_wait(&w->f);
    for (uint32_t i = 0; i < w->f.call.row_count; i++) {
        const struct sti_fetch_row *row = w->f.call.rows[i];
        *at++ = (char)('0' + row->partition);
        if (row->status != STI_OK || row->slice_count > 0) {
            *at++ = row->status != STI_OK ? '!' : '*';
        }
    }

    sti_fetch_release(&w->f.call);
    assert_string_equal(got, rows);
}

static void expect_now(struct follower *w, const char *rows)
{
    send_next(w, 0);
    expect(w, rows);
}

/* Produce, and wait until the watch has been told. */
static void produce(struct follower *w, int32_t partition)
{
    fix_produce(w->fix, "t", partition, 1);
    fix_settle(w->fix, "t", partition);
}

static int setup(void **state)
{
    struct follower *w = calloc(1, sizeof *w);

    assert_non_null(w);
    assert_int_equal(fix_setup(state), 0);
    w->fix = *state;
    *state = w;
    assert_int_equal(fix_create(w->fix, "t", ROWS, NULL, NULL), STI_OK);

    fetch_init(&w->f, 0);
    w->f.call.watch = w->watch = w->fix->vt->watch_open(w->fix->self);

    for (int32_t i = 0; i < ROWS; i++) {
        fetch_add(&w->f, "t", i, 0);
        update(w, i, 0);
    }

    expect_now(w, "0123");
    return 0;
}

static int teardown(void **state)
{
    struct follower *w = *state;
    w->fix->vt->watch_close(w->fix->self, w->watch);
    *state = w->fix;
    free(w);
    return fix_teardown(state);
}

static void test_only_rows_with_news_are_read(void **state)
{
    struct follower *w = *state;

    expect_now(w, "");
    send_next(w, LONG_MS);
    fix_wait_delayed(w->fix, 1);
    produce(w, 2);
    expect(w, "2*");
    expect_now(w, "2*"); /* the caller has not moved on */

    update(w, 2, 1);
    expect_now(w, "2");
    produce(w, 1); /* between two fetches */
    produce(w, 3);
    w->fix->vt->watch_remove(w->fix->self, w->watch, &w->f.rows[3]);
    send_next(w, LONG_MS);
    expect(w, "1*");
}

static void test_min_bytes_count_over_all_rows(void **state)
{
    struct follower *w = *state;

    produce(w, 0);
    expect_now(w, "0*");
    w->f.call.min_bytes = 3 * (uint32_t)w->f.rows[0].bytes;
    update(w, 0, 1);
    send_next(w, LONG_MS);
    produce(w, 3);
    produce(w, 3);
    assert_int_equal(flag_get(&w->f.done), 0);

    produce(w, 1);
    expect(w, "03*1*");
}

static void test_rows_take_turns(void **state)
{
    struct follower *w = *state;

    w->f.call.max_bytes = 1;
    for (int32_t i = 0; i < 3; i++) {
        produce(w, i);
    }

    expect_now(w, "0*12");
    expect_now(w, "1*20");
    update(w, 2, 0);
    expect_now(w, "0*12");
}

static void test_a_new_leader_is_news(void **state)
{
    struct follower *w = *state;

    send_next(w, LONG_MS);
    fix_role(w->fix, "t", 1, 2, 2);
    expect(w, "1!");
    assert_int_equal(w->f.rows[1].status, STI_E_NOT_LEADER);
    expect_now(w, "1!");
}

static void test_a_deleted_topic_is_news(void **state)
{
    struct follower *w = *state;

    assert_int_equal(fix_delete(w->fix, "t"), STI_OK);
    fix_wait_idle(w->fix);
    assert_int_equal(fix_create(w->fix, "t", ROWS, NULL, NULL), STI_OK);

    send_next(w, LONG_MS);
    fetch_wait(&w->f);

    for (int i = 0; i < ROWS; i++) {
        assert_int_equal(w->f.rows[i].status, STI_E_UNKNOWN_TOPIC);
    }

    send_next(w, 0);
    fetch_wait(&w->f);

    for (int i = 0; i < ROWS; i++) {
        assert_int_equal(w->f.rows[i].status, STI_OK);
    }
}

static void test_cancel(void **state)
{
    struct follower *w = *state;

    send_next(w, LONG_MS);
    fix_wait_delayed(w->fix, 1);
    w->fix->vt->fetch_cancel(w->fix->self, &w->f.call);
    expect(w, "");

    produce(w, 0);
    expect_now(w, "0*");
}

static void test_a_refused_fetch_has_no_rows(void **state)
{
    struct follower *w = *state;

    fetch_add(&w->f, "t", 0, 0); /* a second row of partition 0 */
    assert_int_equal(w->fix->vt->watch_update(w->fix->self, w->watch, &w->f.rows[ROWS]), STI_OK);
    update(w, 0, 0);
    assert_int_equal(w->fix->vt->fetch(w->fix->self, &w->f.call, NULL), STI_E_INVALID_ARGUMENT);
    assert_int_equal(w->f.call.row_count, 0);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(only_rows_with_news_are_read),
        TEST(min_bytes_count_over_all_rows),
        TEST(rows_take_turns),
        TEST(a_new_leader_is_news),
        TEST(a_deleted_topic_is_news),
        TEST(cancel),
        TEST(a_refused_fetch_has_no_rows),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
