/* pauses_fixture.h -- a heavy topic "wide" and a topic "light", on a virtual clock. */
#ifndef STREAMIT_BROKER_TESTS_PAUSES_FIXTURE_H
#define STREAMIT_BROKER_TESTS_PAUSES_FIXTURE_H

#include "broker/journal/journal.h"
#include "broker/partition/internal.h"
#include "transaction_fixture.h"

enum { WIDE = 8, STEPS = 40, STEP_US = BRK_PERIOD_US / STEPS, PAUSE_US = BRK_PERIOD_US / 2 };
enum { LARGE = 512 << 10 }; /* the length of a large record */

/* How the topic "light" gets records. */
enum writer {
    STEADY,   /* one in each step */
    SUFFERS,  /* as STEADY in a pause of "wide", and otherwise one in every fourth step */
    STARVES,  /* one in each tick of a pause of "wide", and otherwise none */
    SPORADIC, /* one in every second period */
    BURSTS    /* many in one step of each period, at the time of the pause */
};

static inline struct brk_pauses *pauses_of(struct fixture *fix)
{
    return &((struct broker *)fix->self)->partitions->pauses;
}

/* The fixture has no auth plugin. */
static inline int setup_pauses(void **state)
{
    int rc = setup(state);
    pauses_of(*state)->enabled = true;
    return rc;
}

#define TEST_PAUSES(name) cmocka_unit_test_setup_teardown(name, setup_pauses, teardown)

static inline struct brk_partition *part_of(struct fixture *fix, const char *topic, int32_t index)
{
    static const uint8_t no_id[16];
    struct brk_partition *part;
    assert_int_equal(brk_lookup(fix->self, topic, no_id, index, &part, NULL), STI_OK);
    brk_partition_unref(part); /* the table has a reference too */
    return part;
}

/* Create a topic whose first WIDE partitions wait for a sync. It has one more partition. */
static inline void backlog_begin(struct fixture *fix, struct produce_call *call, const char *topic)
{
    assert_int_equal(fix_create(fix, topic, WIDE + 1, "flush.policy", "commit"), STI_OK);
    FAKE_SET(fix->fs, auto_sync, false);
    produce_init(call, STI_ACKS_LEADER);
    for (int i = 0; i < WIDE; i++) {
        produce_add(call, topic, i, 1, 10, 1000);
    }
    produce_send(fix, call);
}

static inline void backlog_end(struct fixture *fix, struct produce_call *call, const char *topic)
{
    for (int i = 0; i < WIDE; i++) {
        fs_sync(fix->fs, topic, i);
    }
    produce_wait(call);
    produce_fini(call);
}

static inline unsigned records_due(enum writer writer, uint64_t step, bool paused)
{
    switch (writer) {
    case SUFFERS:
        return paused || step % 4 == 0;
    case STARVES:
        return paused && step % (STEPS / BRK_PERIOD_TICKS) == 1;
    case SPORADIC:
        return step % (2 * STEPS) == STEPS + 3;
    case BURSTS:
        return step % STEPS == STEPS * 3 / 4 ? 20 : 0;
    default:
        return 1;
    }
}

/* Write to "light", and once in a period to "wide". @return true if "wide" was paused */
static inline bool step(struct fixture *fix, enum writer writer)
{
    uint64_t step = fix->host.clock_us(fix->host.ctx, STI_CLOCK_REALTIME) / STEP_US;
    bool paused = brk_pause_left_us(part_of(fix, "wide", 0)) > 0;
    struct produce_call call;
    if (step % STEPS == 5) {
        produce_init(&call, STI_ACKS_NONE);
        produce_add(&call, "wide", 0, 1, 10, 1000);
        produce_send(fix, &call);
        produce_wait(&call);
        produce_fini(&call);
    }
    for (unsigned i = records_due(writer, step, paused); i > 0; i--) {
        (void)fix_produce(fix, "light", 0, 1);
    }
    virtual_host_run(vh, STEP_US);
    return paused;
}

static inline unsigned paused_percent(struct fixture *fix, enum writer writer, unsigned periods)
{
    unsigned paused = 0;
    for (unsigned i = 0; i < periods * STEPS; i++) {
        paused += step(fix, writer);
    }
    return paused * 100 / (periods * STEPS);
}

/* Go to the start of a pause of "wide". */
static inline void pause_begin(struct fixture *fix, struct produce_call *backlog)
{
    assert_int_equal(fix_create(fix, "light", 1, NULL, NULL), STI_OK);
    backlog_begin(fix, backlog, "wide");
    for (int i = 0; !step(fix, SUFFERS); i++) {
        assert_true(i < 4 * STEPS);
    }
}

/* Write `entry` as often as the backlog allows, at most ten times. @return the bytes written */
static inline uint64_t journal_write(struct brk_backlog *backlog, struct list_node *entry,
                                     size_t bytes)
{
    uint64_t due_us, written = 0;
    for (int k = 0; k < 10 && brk_backlog_begin(backlog, &due_us); k++) {
        assert_ptr_equal(brk_backlog_next(backlog), entry);
        brk_backlog_charge(backlog, bytes);
        brk_backlog_add(backlog, "User:eve", entry);
        written += bytes;
    }
    return written;
}

#endif /* STREAMIT_BROKER_TESTS_PAUSES_FIXTURE_H */
