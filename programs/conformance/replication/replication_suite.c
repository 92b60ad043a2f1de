/* replication_suite.c -- the suite of streamit.replication: its cases with one node, and the
 * list. */
#include "replication_suite.h"

#include <stdcountof.h>

enum { SMALL = 100, WRITERS = 4, WRITES = 500 };

static struct replication_replica *only_replica(void)
{
    return &replication_partition(1)->replicas[1];
}

static void case_open(struct conform *conform)
{
    replication_begin(conform, 1);
    for (unsigned batches = 0; batches <= 3; batches += 3) {
        struct replication_replica *r = only_replica();
        replication_write(r, batches, SMALL);
        replication_await_equal(replication_open(r->part));
        replication_close(r);
        replication_await_equal(replication_open(r->part));
    }
    replication_end();
}

static void case_written_end(struct conform *conform)
{
    replication_begin(conform, 1);
    struct replication_replica *r = only_replica();
    r->holds_syncs = true;
    replication_open(r->part);

    for (unsigned i = 1; i <= 5; i++) {
        replication_write(r, i, SMALL);
        replication_await_equal(r->part);
        REPLICATION_LOCKED(CONFORM_EQ(r->copies, 1));
    }
    replication_end();
}

static void case_synced_end(struct conform *conform)
{
    replication_begin(conform, 1);
    struct replication_replica *r = only_replica();
    r->holds_syncs = r->part->state.durable = true;
    replication_write(r, 2, SMALL);
    replication_open(r->part);

    for (unsigned i = 0; i < 5; i++) {
        replication_write(r, i, SMALL);
        replication_sync(r);
        replication_await_equal(r->part);
        REPLICATION_LOCKED(CONFORM_EQ(r->synced_copies, 1));
    }

    conform_step("the flush policy changes");
    replication_write(r, 2, SMALL);
    REPLICATION_LOCKED(r->part->state.durable = false);
    replication_announce(r);
    replication_await_equal(r->part);
    replication_end();
}

static void case_generations(struct conform *conform)
{
    replication_begin(conform, 1);
    struct replication_replica *r = only_replica();
    r->part->state.durable = true;
    replication_write(&replication_open(r->part)->replicas[1], 2, SMALL);
    replication_await_equal(r->part);
    conform_step("a report arrives late");
    replication_vt()->progress(r->handle, r->generation, REPLICATION_RECORDS, 0);
    REPLICATION_LOCKED(r->holds_syncs = true);
    replication_write(r, 5, SMALL);
    conform_step("a new generation has a shorter log, and a report of the old one arrives");

    uint32_t old = r->generation;
    int64_t old_end = r->end;
    REPLICATION_LOCKED(r->end = r->synced, r->holds_syncs = false);
    replication_elect(r->part, 1);
    replication_vt()->progress(r->handle, old, old_end, old_end);
    replication_await_equal(r->part);
    replication_write(r, 1, SMALL);
    replication_await_equal(r->part);
    replication_end();
}

static void case_partitions(struct conform *conform)
{
    struct replication_replica *replicas[REPLICATION_PARTITIONS_MAX];

    replication_begin(conform, 1);
    for (unsigned i = 0; i < REPLICATION_PARTITIONS_MAX; i++) {
        replicas[i] = only_replica();
        replication_open(replicas[i]->part);
    }

    for (unsigned i = 0; i < 500; i++) {
        struct replication_replica *r =
            replicas[conform_below(conform, REPLICATION_PARTITIONS_MAX)];
        replication_write(r, 1, SMALL);
        if (conform_one_in(conform, 25)) {
            replication_close(r);
            replication_open(r->part);
        }
    }

    for (unsigned i = 0; i < REPLICATION_PARTITIONS_MAX; i++) {
        replication_await_equal(replicas[i]->part);
    }
    replication_end();
}

static void *write_on(void *replica)
{
    replication_write(replica, WRITES, SMALL);
    return NULL;
}

static void case_threads(struct conform *conform)
{
    pthread_t writers[WRITERS];

    replication_begin(conform, 1);
    for (unsigned round = 0; round < conform->rounds; round++) {
        struct replication_replica *r = only_replica();
        replication_open(r->part);

        for (unsigned i = 0; i < WRITERS; i++) {
            CONFORM_EQ(pthread_create(&writers[i], NULL, write_on, r), 0);
        }

        for (unsigned i = 0; i < 10; i++) {
            replication_elect(r->part, 1);
        }

        for (unsigned i = 0; i < WRITERS; i++) {
            pthread_join(writers[i], NULL);
        }
        replication_await_equal(r->part);
    }

    replication_end();
}

static void case_one_replica(struct conform *conform)
{
    if ((conform->caps & STI_REPLICATION_MANY) != 0) {
        conform_skip("only for plugins without STI_REPLICATION_MANY");
    }

    replication_begin(conform, 1);
    CONFORM_STATUS(replication_try_open(&replication_partition(2)->replicas[1]), STI_E_UNSUPPORTED);
    replication_end();
}

#define ONE(id, text)                                                                              \
    {                                                                                              \
        .name = #id, .promise = (text), .run = case_##id                                           \
    }
#define MANY(id, text)                                                                             \
    {                                                                                              \
        .name = #id, .promise = text, .run = replication_case_##id, .caps = STI_REPLICATION_MANY   \
    }

static const struct conform_case cases[] = {
    ONE(open, "a leader sets a high watermark after each open, also for an empty log"),
    ONE(written_end, "the high watermark follows the written end"),
    ONE(synced_end, "with durable_ends it follows the synced end"),
    ONE(generations, "late reports, and those of an older generation, have no effect"),
    ONE(partitions, "each partition has its own high watermark"),
    ONE(threads, "progress is called on several threads, and during role"),
    ONE(one_replica, "more than one replica is refused without STI_REPLICATION_MANY"),
    MANY(copies, "followers get the leader's batches unchanged, and its high watermark"),
    MANY(slow_follower, "the high watermark waits for every in-sync replica"),
    MANY(synced_copies, "with durable_ends it waits until every one has synced"),
    MANY(isr, "a follower that falls behind leaves the ISR, and joins it after catching up"),
    MANY(pending_removal,
         "a removal is proposed until it is decided, and the replica still counts"),
    MANY(pending_join, "a replica counts from the proposal that adds it"),
    MANY(min_insync, "the high watermark stands still below min.insync.replicas"),
    MANY(new_leader, "a new leader sets no high watermark below that of the old one"),
    MANY(diverged, "a follower drops the records that its leader lacks, and no others"),
    MANY(log_start, "followers get the log start, also if their log ends before it"),
    MANY(replicated_start, "replicated_start waits for every in-sync replica"),
    MANY(node_restart, "a restarted node catches up and joins with its new incarnation"),
    MANY(retries, "failed and postponed operations are repeated"),
    MANY(close, "no operation is called after close, also if others are outstanding"),
    MANY(fetch_part, "fetch_part returns the leader's records, its checksum, or its log start"),
    MANY(can_redirect, "consumers are sent only to a follower that has their offset, and fetches"),
    MANY(serve_until, "a follower serves only after a comparison, and while it hears its leader"),
    MANY(random_faults, "no committed record is lost in random elections, stalls and errors"),
};
static const char *const cap_names[] = {"STI_REPLICATION_MANY", NULL};

const struct conform_suite conform_replication_suite = {.name = "replication",
                                                        .iface = STI_REPLICATION_ID,
                                                        .major = STI_REPLICATION_MAJOR,
                                                        .minor_min = 0,
                                                        .cases = cases,
                                                        .case_count = countof(cases),
                                                        .cap_names = cap_names};
