/* test_sources.c -- a source commits exactly the records before its oldest one in flight. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "../forwarder.h"

enum { FLIGHTS = 4, ORDERS = 4 * 3 * 2 };

/* The offsets have gaps, as in a topic with transactions. */
static const struct fwd_mark marks[FLIGHTS + 1] = {{9, 1}, {10, 1}, {12, 1}, {13, 2}, {20, 3}};
static struct fwd_mark committed;

/* The engine's own function needs a partition that the engine has allocated. */
void __wrap_sti_sink_commit(struct sti_sink_partition *partition, int64_t offset,
                            int32_t leader_epoch);
void __wrap_sti_sink_commit(struct sti_sink_partition *partition, int64_t offset,
                            int32_t leader_epoch)
{
    (void)partition;
    committed = (struct fwd_mark){offset, leader_epoch};
}

/* The first mark is committed, and the others are in flight. */
static void source_fill(struct fwd_source *source, struct fwd_flight flights[FLIGHTS])
{
    for (int i = 0; i < FLIGHTS; i++) {
        flights[i] = (struct fwd_flight){
            .source = source, .offset = marks[i + 1].offset, .previous = marks[i]};
        TAILQ_INSERT_TAIL(&source->flights, &flights[i], in_source);
    }

    source->flight_count = FLIGHTS;
    source->taken = marks[FLIGHTS];
    committed = marks[0];
}

static void test_acknowledgements_in_every_order(void **state)
{
    struct forwarder fwd = {0};
    struct fwd_flight flights[FLIGHTS];

    (void)state;
    struct fwd_source *source = sti_xcalloc(1, sizeof *source);
    struct fwd_origin origin = {0};
    source->part.sink = &fwd.sink;
    source->origin = &origin;
    TAILQ_INIT(&source->flights);

    for (int order = 0; order < ORDERS; order++) {
        int waiting[FLIGHTS] = {0, 1, 2, 3};
        source_fill(source, flights);

        /* Each digit of `order` chooses one of the flights that still wait. */
        for (int count = FLIGHTS, digits = order; count > 0; digits /= count--) {
            int chosen = digits % count;
            fwd_source_acknowledged(&fwd, &flights[waiting[chosen]]);
            waiting[chosen] = waiting[count - 1];

            int oldest = FLIGHTS;
            for (int i = 0; i < count - 1; i++) {
                oldest = MIN(oldest, waiting[i]);
            }
            assert_int_equal(committed.offset, marks[oldest].offset);
            assert_int_equal(committed.epoch, marks[oldest].epoch);
        }
    }

    free(source);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_acknowledgements_in_every_order)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
