/* replication_suite.c -- the suite of streamit.replication: its cases with one node, and the list. */
#include "replication_suite.h"

enum { SMALL = 100, WRITERS = 4, WRITES = 500 };

static struct rep_replica *only_replica(void)
{
    return &rep_partition(1)->replicas[1];
}

static void case_open(struct cfm *cfm)
{
    rep_begin(cfm, 1);
    for (unsigned batches = 0; batches <= 3; batches += 3) {
        struct rep_replica *r = only_replica();
        rep_write(r, batches, SMALL);
        rep_await_equal(rep_open(r->part));
        rep_close(r);
        rep_await_equal(rep_open(r->part));
    }
    rep_end();
}

static void case_written_end(struct cfm *cfm)
{
    rep_begin(cfm, 1);
    struct rep_replica *r = only_replica();
    r->holds_syncs = true;
    rep_open(r->part);
    for (unsigned i = 1; i <= 5; i++) {
        rep_write(r, i, SMALL);
        rep_await_equal(r->part);
        REP_LOCKED(CFM_EQ(r->copies, 1));
    }
    rep_end();
}

static void case_synced_end(struct cfm *cfm)
{
    rep_begin(cfm, 1);
    struct rep_replica *r = only_replica();
    r->holds_syncs = r->part->state.durable = true;
    rep_write(r, 2, SMALL);
    rep_open(r->part);
    for (unsigned i = 0; i < 5; i++) {
        rep_write(r, i, SMALL);
        rep_sync(r);
        rep_await_equal(r->part);
        REP_LOCKED(CFM_EQ(r->synced_copies, 1));
    }
    cfm_step("the flush policy changes");
    rep_write(r, 2, SMALL);
    REP_LOCKED(r->part->state.durable = false);
    rep_announce(r);
    rep_await_equal(r->part);
    rep_end();
}

static void case_generations(struct cfm *cfm)
{
    rep_begin(cfm, 1);
    struct rep_replica *r = only_replica();
    r->part->state.durable = true;
    rep_write(&rep_open(r->part)->replicas[1], 2, SMALL);
    rep_await_equal(r->part);
    cfm_step("a report arrives late");
    rep_vt()->progress(r->handle, r->generation, REP_RECORDS, 0);
    REP_LOCKED(r->holds_syncs = true);
    rep_write(r, 5, SMALL);
    cfm_step("a new generation has a shorter log, and a report of the old one arrives");
    uint32_t old = r->generation;
    int64_t old_end = r->end;
    REP_LOCKED(r->end = r->synced, r->holds_syncs = false);
    rep_elect(r->part, 1);
    rep_vt()->progress(r->handle, old, old_end, old_end);
    rep_await_equal(r->part);
    rep_write(r, 1, SMALL);
    rep_await_equal(r->part);
    rep_end();
}

static void case_partitions(struct cfm *cfm)
{
    struct rep_replica *replicas[REP_PARTITIONS_MAX];
    rep_begin(cfm, 1);
    for (unsigned i = 0; i < REP_PARTITIONS_MAX; i++) {
        replicas[i] = only_replica();
        rep_open(replicas[i]->part);
    }
    for (unsigned i = 0; i < 500; i++) {
        struct rep_replica *r = replicas[cfm_below(cfm, REP_PARTITIONS_MAX)];
        rep_write(r, 1, SMALL);
        if (cfm_one_in(cfm, 25)) {
            rep_close(r);
            rep_open(r->part);
        }
    }
    for (unsigned i = 0; i < REP_PARTITIONS_MAX; i++) {
        rep_await_equal(replicas[i]->part);
    }
    rep_end();
}

static void *write_on(void *replica)
{
    rep_write(replica, WRITES, SMALL);
    return NULL;
}

static void case_threads(struct cfm *cfm)
{
    pthread_t writers[WRITERS];
    rep_begin(cfm, 1);
    for (unsigned round = 0; round < cfm->rounds; round++) {
        struct rep_replica *r = only_replica();
        rep_open(r->part);
        for (unsigned i = 0; i < WRITERS; i++) {
            CFM_EQ(pthread_create(&writers[i], NULL, write_on, r), 0);
        }
        for (unsigned i = 0; i < 10; i++) {
            rep_elect(r->part, 1);
        }
        for (unsigned i = 0; i < WRITERS; i++) {
            pthread_join(writers[i], NULL);
        }
        rep_await_equal(r->part);
    }
    rep_end();
}

static void case_one_replica(struct cfm *cfm)
{
    if ((cfm->caps & STI_REPLICATION_MANY) != 0) {
        cfm_skip("only for plugins without STI_REPLICATION_MANY");
    }
    rep_begin(cfm, 1);
    CFM_STATUS(rep_try_open(&rep_partition(2)->replicas[1]), STI_E_UNSUPPORTED);
    rep_end();
}

#define ONE(id, text)                                                                              \
    {                                                                                              \
        .name = #id, .promise = (text), .run = case_##id                                           \
    }
#define MANY(id, text)                                                                             \
    {                                                                                              \
        .name = #id, .promise = text, .run = rep_case_##id, .caps = STI_REPLICATION_MANY           \
    }

static const struct cfm_case cases[] = {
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

const struct cfm_suite cfm_replication_suite = {.name = "replication",
                                                .iface = STI_REPLICATION_ID,
                                                .major = STI_REPLICATION_MAJOR,
                                                .minor_min = 0,
                                                .cases = cases,
                                                .case_count = sizeof cases / sizeof cases[0],
                                                .cap_names = cap_names};
