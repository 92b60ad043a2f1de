/* test_replica.c -- the operations of a replication plugin, driven by a plain one: partition t-0
 * and t-1 of this node play leader and follower, and the test carries records between them. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "broker/partition/internal.h"
#include "fixture.h"
#include "lib/base/cursor.h"
#include "streamit/engine.h"
#include "streamit/internal/cluster.pb-c.h"

enum { SELF = 1, OTHER = 2 };

static struct sti_storage real_storage;

/* Runs once, when this thread has read the state of a log and has not used it yet. */
static _Thread_local struct {
    void (*run)(struct fixture *fix);
    struct fixture *fix;
} after_state;

static void state_with_hook(struct sti_storage_partition *store, struct sti_storage_state *out)
{
    void (*run)(struct fixture * fix) = after_state.run;

    real_storage.state(store, out);
    after_state.run = NULL;
    if (run != NULL) {
        run(after_state.fix);
    }
}

static int setup(void **state)
{
    struct fixture *fix = fix_new();

    *state = after_state.fix = fix;
    real_storage = fix->fs->vtable;
    fix->fs->vtable.state = state_with_hook;
    fix_start(fix);
    FAKE_SET(fix->fr, hold, true); /* the test moves the high watermark */
    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    return 0;
}

/* One of the two leads from now on, in the next epoch. */
static void elect(struct fixture *fix, int32_t leader)
{
    fix_role(fix, "t", leader, SELF, 2);
    fix_role(fix, "t", 1 - leader, OTHER, 2);
}

static struct fake_replication_partition part_of(struct fixture *fix, int32_t partition)
{
    return fake_replication_partition(fix->fr, "t", partition);
}

static void safe(struct fixture *fix, int32_t partition, int64_t offset)
{
    struct fake_replication_partition part = part_of(fix, partition);
    part.ops->set_high_watermark(part.ctx, part.role.generation, offset, 2, 0);
}

struct outcome {
    struct flag done;
    int status;
    struct sti_err err;
};

static int outcome_wait(struct outcome *outcome, int rc)
{
    if (rc != STI_OK) {
        return rc;
    }
    flag_wait(&outcome->done, 1);
    return outcome->status;
}

static void outcome_set(struct outcome *outcome, int status, const struct sti_err *err)
{
    outcome->status = status;
    outcome->err = err == NULL ? (struct sti_err){.code = STI_OK} : *err;
    flag_raise(&outcome->done);
}

static void read_done(struct sti_replica_read *op, int status, const struct sti_err *err)
{
    outcome_set(op->user, status, err);
}

static void append_done(struct sti_replica_append *op, int status, const struct sti_err *err)
{
    outcome_set(op->user, status, err);
}

static void truncate_done(struct sti_replica_truncate *op, int status, const struct sti_err *err)
{
    outcome_set(op->user, status, err);
}

static int read_from(const struct fake_replication_partition *leader, struct sti_replica_read *op,
                     int64_t offset, int32_t last_epoch, struct sti_slice *slices,
                     uint32_t slice_max)
{
    struct outcome outcome = {.status = 0};
    static struct sti_storage_read records; /* the caller reads its results */

    records = (struct sti_storage_read){.struct_size = sizeof(struct sti_storage_read),
                                        .flags = STI_READ_MEMORY,
                                        .offset = offset,
                                        .max_bytes = 1 << 20,
                                        .slices = slices,
                                        .slice_max = slice_max};
    *op = (struct sti_replica_read){.struct_size = sizeof *op,
                                    .leader_epoch = leader->role.leader_epoch,
                                    .last_epoch = last_epoch,
                                    .read = &records,
                                    .done = read_done,
                                    .user = &outcome};
    return outcome_wait(&outcome, leader->ops->read(leader->ctx, op));
}

static int append_to(const struct fake_replication_partition *follower,
                     struct sti_replica_append *op, int32_t leader_epoch,
                     const struct sti_slice *slices, uint32_t count)
{
    struct outcome outcome = {.status = 0};

    *op = (struct sti_replica_append){.struct_size = sizeof *op,
                                      .leader_epoch = leader_epoch,
                                      .slices = slices,
                                      .slice_count = count,
                                      .done = append_done,
                                      .user = &outcome};
    return outcome_wait(&outcome, follower->ops->append(follower->ctx, op));
}

static int truncate_at(const struct fake_replication_partition *follower, int64_t offset,
                       int32_t epoch, int64_t leader_start)
{
    struct outcome outcome = {.status = 0};
    struct sti_replica_truncate op = {.struct_size = sizeof op,
                                      .leader_epoch = follower->role.leader_epoch,
                                      .diverging_offset = offset,
                                      .diverging_epoch = epoch,
                                      .log_start = leader_start,
                                      .done = truncate_done,
                                      .user = &outcome};
    return outcome_wait(&outcome, follower->ops->truncate(follower->ctx, &op));
}

static int truncate_to(const struct fake_replication_partition *follower, int64_t offset,
                       int32_t epoch)
{
    return truncate_at(follower, offset, epoch, 0);
}

/* What a replication plugin does: fetch from the leader until there is nothing more, and cut where
 * the logs part. @return how often it was cut */
static int replicate(struct fixture *fix, int32_t from)
{
    struct fake_replication_partition leader = part_of(fix, from),
                                      follower = part_of(fix, 1 - from);
    int64_t offset = follower.role.written_end;
    int32_t epoch = follower.role.last_epoch;
    int cuts = 0;

    for (;;) {
        struct sti_slice slices[8];
        struct sti_replica_read read;
        struct sti_replica_append append;

        assert_int_equal(read_from(&leader, &read, offset, epoch, slices, 8), STI_OK);
        if (read.diverging_offset >= 0) {
            assert_int_equal(truncate_to(&follower, read.diverging_offset, read.diverging_epoch),
                             STI_OK);
            follower = part_of(fix, 1 - from);
            offset = follower.role.written_end;
            epoch = follower.role.last_epoch;
            cuts++;
            continue;
        }

        if (read.read->bytes == 0) {
            return cuts;
        }

        assert_int_equal(
            append_to(&follower, &append, leader.role.leader_epoch, slices, read.read->slice_count),
            STI_OK);

        for (uint32_t i = 0; i < read.read->slice_count; i++) {
            sti_slice_release(&slices[i]);
        }

        offset = append.end_offset;
        epoch = append.last_epoch;
        assert_int_equal(offset, read.read->next_offset);
        assert_int_equal(epoch, read.read->last_epoch);
    }
}

/* Both logs hold the same bytes. */
static void same(struct fixture *fix)
{
    int64_t end = fake_storage_check_dense(fix->fs, "t", 0);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 1), end);
    assert_true(fake_storage_same(fix->fs, "t", 0, 1));
}

/* Read as for an ordinary fetch, and compare the result with that of storage.
 * @return how many of its slices belong to `buffer` */
static uint32_t forwarded(struct fixture *fix, struct sti_shared *buffer, int64_t offset,
                          uint64_t max_bytes)
{
    struct fake_replication_partition leader = part_of(fix, 0);
    struct sti_slice slices[2][8];
    struct sti_replica_read ops[2];
    struct sti_storage_read records[2];
    uint8_t *bytes[2];
    size_t len;
    uint32_t before = sti_shared_refs(buffer), shared = 0;

    for (int i = 0; i < 2; i++) {
        struct outcome outcome = {.status = 0};
        records[i] = (struct sti_storage_read){.struct_size = sizeof(struct sti_storage_read),
                                               .flags = STI_READ_MEMORY,
                                               .offset = offset,
                                               .max_bytes = max_bytes,
                                               .slices = slices[i],
                                               .slice_max = 8};
        ops[i] = (struct sti_replica_read){.struct_size = sizeof *ops,
                                           .leader_epoch = leader.role.leader_epoch,
                                           .last_epoch = -1,
                                           .read = &records[i],
                                           .done = read_done,
                                           .user = &outcome,
                                           .flags = i == 0 ? 0 : STI_REPLICA_MAY_WAIT};
        assert_int_equal(outcome_wait(&outcome, leader.ops->read(leader.ctx, &ops[i])), STI_OK);

        shared = sti_shared_refs(buffer) - before;
        assert_true(i == 1 || shared == 0);
        bytes[i] = slices_join(slices[i], ops[i].read->slice_count, &len);
        assert_int_equal(len, ops[i].read->bytes);

        for (uint32_t j = 0; j < ops[i].read->slice_count; j++) {
            sti_slice_release(&slices[i][j]);
        }
    }

    assert_int_equal(len, ops[0].read->bytes);
    assert_memory_equal(bytes[0], bytes[1], len);
    assert_int_equal(ops[0].read->next_offset, ops[1].read->next_offset);
    assert_int_equal(ops[0].read->last_epoch, ops[1].read->last_epoch);

    free(bytes[0]);
    free(bytes[1]);
    return shared;
}

static void test_waiting_batches_are_forwarded(void **state)
{
    enum { LARGE = 100000, CALLS = 5 };
    struct fixture *fix = *state;
    struct produce_call calls[CALLS];
    struct sti_shared buffer;
    sti_shared_init(&buffer, NULL); /* the test keeps its reference */
    elect(fix, 0);

    for (unsigned i = 0; i < CALLS; i++) { /* large, large, small, large without an owner, large */
        produce_init(&calls[i], STI_ACKS_QUORUM);
        produce_add(&calls[i], "t", 0, 1, i == 2 ? 10 : LARGE, 0);
        calls[i].slices[0].owner = i == 3 ? NULL : &buffer.owner;
        produce_send(fix, &calls[i]);
        fix_wait_metric(fix, "streamit_produce_acks_waiting", i + 1);

        if (i == 1) {
            assert_int_equal(forwarded(fix, &buffer, 0, 1 << 20), 2);
        }
    }

    assert_int_equal(forwarded(fix, &buffer, 0, 1 << 20), 0); /* storage returns much more */
    assert_int_equal(forwarded(fix, &buffer, 0, LARGE + 1000), 1);
    assert_int_equal(forwarded(fix, &buffer, 1, 1), 1);
    assert_int_equal(forwarded(fix, &buffer, 2, 1), 0);
    assert_int_equal(forwarded(fix, &buffer, 3, 1), 0);
    assert_int_equal(forwarded(fix, &buffer, 4, 1 << 20), 1);

    elect(fix, 0); /* the batches go on waiting, and keep their epoch */
    assert_int_equal(forwarded(fix, &buffer, 4, 1 << 20), 0);

    safe(fix, 0, CALLS);
    for (unsigned i = 0; i < CALLS; i++) {
        produce_fini(&calls[i]);
    }

    assert_int_equal(forwarded(fix, &buffer, 4, 1 << 20), 0);
    assert_int_equal(sti_shared_refs(&buffer), 1);
}

static void test_a_follower_copies(void **state)
{
    struct fixture *fix = *state;
    for (int32_t epoch = 1; epoch < 4; epoch++) {
        elect(fix, 0);
        for (int i = 0; i < 20; i++) {
            fix_produce(fix, "t", 0, 1 + i % 3);
        }
        assert_int_equal(replicate(fix, 0), 0);
        same(fix);
    }

    /* It knows the epochs of its leader, and can lead. */
    int64_t end = fake_storage_check_dense(fix->fs, "t", 1);
    safe(fix, 1, end + 100); /* further than its log */
    assert_int_equal(fix_partition(fix, "t", 1).high_watermark, end);

    elect(fix, 1);
    assert_int_equal(fix_produce(fix, "t", 1, 1), end);
    assert_int_equal(replicate(fix, 1), 0);

    same(fix);
}

static void test_appends_are_repeated(void **state)
{
    struct fixture *fix = *state;
    struct sti_slice slices[8];
    struct sti_replica_read read;
    struct sti_replica_append append;

    elect(fix, 0);
    for (int i = 0; i < 4; i++) {
        fix_produce(fix, "t", 0, 10);
    }

    struct fake_replication_partition leader = part_of(fix, 0), follower = part_of(fix, 1);
    assert_int_equal(read_from(&leader, &read, 0, -1, slices, 8), STI_OK);

    for (int i = 0; i < 2; i++) {
        assert_int_equal(append_to(&follower, &append, 1, slices, read.read->slice_count), STI_OK);
        assert_int_equal(append.end_offset, 40);
        assert_int_equal(append.last_epoch, 1);
    }

    same(fix);

    /* Of another epoch, corrupt, or not what follows. */
    assert_int_equal(append_to(&follower, &append, 0, slices, 1), STI_E_STALE_EPOCH);
    assert_int_equal(append_to(&follower, &append, 2, slices, 1), STI_E_UNKNOWN_EPOCH);
    assert_int_equal(append_to(&leader, &append, 1, slices, 1), STI_E_STALE_EPOCH);

    slices[0].len--;
    assert_int_equal(append_to(&follower, &append, 1, slices, 1), STI_E_CORRUPT_BATCH);
    slices[0].len++;
    uint8_t other[1000];
    struct sti_slice changed = sti_slice_borrow(other, slices[0].len);
    assert_true(slices[0].len <= sizeof other);

    memcpy(other, slices[0].data, slices[0].len);
    other[STI_BATCH_PATCH_LEN - 1] = 0; /* its epoch: the log has another batch there */
    assert_int_equal(append_to(&follower, &append, 1, &changed, 1), STI_OK); /* not known */

    other[STI_BATCH_PATCH_LEN - 1] = 2;
    assert_int_equal(append_to(&follower, &append, 1, &changed, 1), STI_E_PRECONDITION);
    assert_int_equal(truncate_to(&follower, 0, 0), STI_OK);
    assert_int_equal(read.read->slice_count, 4); /* one for each batch */
    assert_int_equal(append_to(&follower, &append, 1, &slices[1], 1), STI_E_PRECONDITION);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 1), 0);

    for (uint32_t i = 0; i < read.read->slice_count; i++) {
        sti_slice_release(&slices[i]);
    }
}

static bool appended_here(struct fixture *fix)
{
    pthread_mutex_lock(&fix->fs->mu);
    bool here = pthread_equal(fix->fs->append_thread, pthread_self()) != 0;
    pthread_mutex_unlock(&fix->fs->mu);
    return here;
}

/* Small copies are appended on the caller's thread as soon as the strand is idle, large ones never.
 */
static void test_small_copies_are_appended_here(void **state)
{
    struct fixture *fix = *state;
    bool here = false;
    for (int i = 0; i < 10000 && !here; i++) {
        elect(fix, 0);
        fix_produce(fix, "t", 0, 1);
        assert_int_equal(replicate(fix, 0), 0);
        here = appended_here(fix);
    }

    assert_true(here);
    fix->conf.partitions.inline_append_bytes_max = 100;

    for (int i = 0; i < 10; i++) {
        elect(fix, 0);
        fix_produce(fix, "t", 0, 20);
        assert_int_equal(replicate(fix, 0), 0);
        assert_false(appended_here(fix));
    }

    same(fix);
}

/* The inline append of many batches passes to the strand, which loads the producers. A leak on that
 * path shows with AddressSanitizer. */
static void test_many_copies_wait_for_the_producer_state(void **state)
{
    enum { BATCHES = 12 };
    struct fixture *fix = *state;
    struct sti_slice slices[BATCHES];
    struct sti_replica_read read;
    struct sti_replica_append append;
    elect(fix, 0);

    for (int i = 0; i < BATCHES; i++) {
        struct produce_call call;
        produce_init(&call, STI_ACKS_LEADER);
        produce_add(&call, "t", 0, 1, 10, 0);
        sti_batch_number(call.bytes[0] + STI_BATCH_PATCH_LEN, call.slices[0].len, 7, 0, i);
        produce_send(fix, &call);
        produce_fini(&call);
    }

    struct fake_replication_partition leader = part_of(fix, 0), follower = part_of(fix, 1);
    assert_int_equal(read_from(&leader, &read, 0, -1, slices, BATCHES), STI_OK);

    for (int i = 0; i < 10; i++) {
        assert_int_equal(truncate_to(&follower, 0, 0), STI_OK); /* drops the state */
        assert_int_equal(append_to(&follower, &append, 1, slices, BATCHES), STI_OK);
        same(fix);
    }

    for (int i = 0; i < BATCHES; i++) {
        sti_slice_release(&slices[i]);
    }
}

static bool appended_without_readers(struct fixture *fix)
{
    pthread_mutex_lock(&fix->fs->mu);
    bool hint = (fix->fs->append_flags & STI_APPEND_NO_READERS) != 0;
    pthread_mutex_unlock(&fix->fs->mu);
    return hint;
}

static void test_only_a_follower_has_no_readers(void **state)
{
    struct fixture *fix = *state;

    elect(fix, 0);
    fix_produce(fix, "t", 0, 1);
    assert_false(appended_without_readers(fix));
    assert_int_equal(replicate(fix, 0), 0);
    assert_true(appended_without_readers(fix));
}

/* The leader has compacted its log: one batch stands for what this log ends with and for what would
 * follow. */
static void test_a_gap_across_the_end(void **state)
{
    struct fixture *fix = *state;
    struct sti_replica_append append;
    uint8_t bytes[STI_BATCH_HEADER_LEN] = {0};
    const struct sti_slice gap = sti_slice_borrow(bytes, sizeof bytes);

    elect(fix, 0);
    fix_produce(fix, "t", 0, 10);
    assert_int_equal(replicate(fix, 0), 0);

    struct fake_replication_partition follower = part_of(fix, 1);
    sti_batch_gap(bytes, 4, 24, 1);

    for (int i = 0; i < 2; i++) { /* the second time it has all of it */
        assert_int_equal(append_to(&follower, &append, 1, &gap, 1), STI_OK);
        assert_int_equal(append.end_offset, 25);
        assert_int_equal(fake_storage_check_dense(fix->fs, "t", 1), 25);
    }

    sti_batch_gap(bytes, 26, 30, 1);
    assert_int_equal(append_to(&follower, &append, 1, &gap, 1), STI_E_PRECONDITION);
}

/* The topic is not compacted, so after a restart only the checkpoint shows that the log has
 * gaps. */
static void test_a_copied_gap_is_remembered(void **state)
{
    struct fixture *fix = *state;
    struct sti_replica_append append;
    uint8_t bytes[STI_BATCH_HEADER_LEN] = {0};
    const struct sti_slice gap = sti_slice_borrow(bytes, sizeof bytes);

    elect(fix, 0);
    struct fake_replication_partition follower = part_of(fix, 1);
    sti_batch_gap(bytes, 0, 24, 1);
    assert_int_equal(append_to(&follower, &append, 1, &gap, 1), STI_OK);

    fix_restart(fix);
    struct broker_partition *part = part_of(fix, 1).ctx;
    broker_compacted_load(part->log);

    pthread_mutex_lock(&part->mu);
    int64_t end = broker_compacted_empty_end(part);
    pthread_mutex_unlock(&part->mu);
    assert_int_equal(end, 25);
}

/* An append that fails is over, also if the log had a part of it before. */
static void test_failed_appends(void **state)
{
    struct fixture *fix = *state;
    struct sti_slice slices[8];
    struct sti_replica_read read;
    struct sti_replica_append append;

    elect(fix, 0);
    for (int i = 0; i < 4; i++) {
        fix_produce(fix, "t", 0, 10);
    }

    struct fake_replication_partition leader = part_of(fix, 0), follower = part_of(fix, 1);
    assert_int_equal(read_from(&leader, &read, 0, -1, slices, 8), STI_OK);
    assert_int_equal(append_to(&follower, &append, 1, slices, 2), STI_OK);

    FAKE_SET(fix->fs, append_status, STI_E_DISK_FULL);
    assert_int_equal(append_to(&follower, &append, 1, slices, 4), STI_E_DISK_FULL);
    assert_int_equal(append.end_offset, 20);

    FAKE_SET(fix->fs, append_status, STI_OK);
    assert_int_equal(append_to(&follower, &append, 1, slices, 4), STI_OK);
    same(fix);

    for (uint32_t i = 0; i < read.read->slice_count; i++) {
        sti_slice_release(&slices[i]);
    }
}

/* The old leader had records that were not replicated. As a follower it truncates them. */
static void test_logs_part(void **state)
{
    struct fixture *fix = *state;

    elect(fix, 0);
    fix_produce(fix, "t", 0, 10);
    fix_produce(fix, "t", 0, 10);
    assert_int_equal(replicate(fix, 0), 0);

    safe(fix, 0, 20);
    fix_produce(fix, "t", 0, 10); /* not replicated */
    elect(fix, 1);
    fix_produce(fix, "t", 1, 5);
    assert_int_equal(replicate(fix, 1), 1);

    same(fix);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 25);
    elect(fix, 0);
    assert_int_equal(fix_produce(fix, "t", 0, 5), 25);
    assert_int_equal(replicate(fix, 0), 0);

    same(fix);
}

/* The follower was leader for a while, with a shorter log. No other replica has that epoch, and on
 * the leader an older epoch extends beyond the follower's end. */
static void test_an_epoch_of_its_own(void **state)
{
    struct fixture *fix = *state;

    elect(fix, 0);
    fix_produce(fix, "t", 0, 10);
    assert_int_equal(replicate(fix, 0), 0);

    fix_produce(fix, "t", 0, 90); /* not replicated */
    elect(fix, 1);
    fix_produce(fix, "t", 1, 20); /* neither is this */
    elect(fix, 0);
    assert_int_equal(replicate(fix, 0), 1);

    same(fix);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 1), 100);
}

/* What was acknowledged is not cut, unless the cluster has accepted its loss. */
static void test_acknowledged_records_stay(void **state)
{
    struct fixture *fix = *state;

    elect(fix, 0);
    for (int i = 0; i < 3; i++) {
        fix_produce(fix, "t", 0, 10);
    }

    safe(fix, 0, 20);
    elect(fix, 1);
    struct fake_replication_partition follower = part_of(fix, 0);
    assert_int_equal(truncate_to(&follower, 10, 1), STI_E_DATA_LOSS);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 30);
    assert_int_equal(truncate_to(&follower, 20, 1), STI_OK);

    fix->loss = true;
    elect(fix, 1);
    follower = part_of(fix, 0);
    assert_int_equal(truncate_to(&follower, 10, 1), STI_OK);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 10);
    assert_int_equal(fix_partition(fix, "t", 0).high_watermark, 10);

    follower.role.leader_epoch--;
    assert_int_equal(truncate_to(&follower, 0, 0), STI_E_STALE_EPOCH);
}

/* Make partition 0 a follower with 30 committed records, after an accepted loss. */
static struct fake_replication_partition follow_after_a_loss(struct fixture *fix)
{
    elect(fix, 0);
    for (int i = 0; i < 3; i++) {
        fix_produce(fix, "t", 0, 10);
    }

    safe(fix, 0, 30);
    fix->loss = true;
    elect(fix, 1);
    return part_of(fix, 0);
}

static void test_no_truncation_without_the_cleaner_checkpoint(void **state)
{
    struct fixture *fix = *state;

    FAKE_SET(fix->fs, unreadable_blob, "compaction-point");
    fix_restart(fix);
    struct fake_replication_partition follower = follow_after_a_loss(fix);
    assert_int_equal(truncate_to(&follower, 10, 1), STI_E_IO);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 30);

    FAKE_SET(fix->fs, unreadable_blob, NULL);
    assert_int_equal(truncate_to(&follower, 10, 1), STI_OK);
}

/* After two unclean elections, the leader's epoch can end inside a batch of this log. */
static void test_truncation_inside_a_batch(void **state)
{
    struct fixture *fix = *state;

    elect(fix, 0);
    fix_produce(fix, "t", 0, 10);
    fix_produce(fix, "t", 0, 10);
    elect(fix, 1);

    struct fake_replication_partition follower = part_of(fix, 0);
    assert_int_equal(follower.role.high_watermark, 0);
    assert_int_equal(truncate_to(&follower, 13, 1), STI_OK);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 10);
}

static void test_a_failed_truncation_publishes_its_effect(void **state)
{
    struct fixture *fix = *state;
    struct fake_replication_partition follower = follow_after_a_loss(fix);

    FAKE_SET(fix->fs, truncate_status, STI_E_IO);
    assert_int_equal(truncate_to(&follower, 30, 1), STI_E_IO); /* the end stays */
    assert_int_equal(part_of(fix, 0).role.generation, follower.role.generation);
    assert_int_equal(truncate_to(&follower, 10, 1), STI_E_IO);
    assert_int_equal(part_of(fix, 0).role.generation, follower.role.generation + 1);
    assert_int_equal(part_of(fix, 0).role.written_end, 10);
    assert_int_equal(fix_partition(fix, "t", 0).high_watermark, 10);

    elect(fix, 0);
    assert_int_equal(fix_produce(fix, "t", 0, 1), 10);
}

/* A truncation waits for the append under way, and the next one for it. */
static void test_truncation_beside_appends(void **state)
{
    struct fixture *fix = *state;
    struct outcome outcome = {.status = 0};
    struct produce_call p;

    elect(fix, 0);
    fix_produce(fix, "t", 0, 10);
    FAKE_SET(fix->fs, hold_appends, true);
    produce_init(&p, STI_ACKS_QUORUM);
    produce_add(&p, "t", 0, 10, 10, 0);
    produce_send(fix, &p);
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);
    (void)fix_role_begin(fix, "t", 0, OTHER, 2);

    struct fake_replication_partition part = part_of(fix, 0);
    struct sti_replica_truncate op = {.struct_size = sizeof op,
                                      .leader_epoch = part.role.leader_epoch + 1,
                                      .diverging_offset = 0,
                                      .done = truncate_done,
                                      .user = &outcome};
    assert_int_equal(part.ops->truncate(part.ctx, &op), STI_OK);
    assert_int_equal(flag_get(&outcome.done), 0);
    assert_int_equal(fake_storage_release_appends(fix->fs), 1);
    assert_int_equal(outcome_wait(&outcome, STI_OK), STI_OK);

    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_E_NOT_LEADER);
    produce_fini(&p);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 0);
}

/* Offsets that were given again: what was said of the old records does not count for the new. */
static void test_late_events(void **state)
{
    struct fixture *fix = *state;
    struct produce_call leader, quorum;

    assert_int_equal(fix_alter(fix, "t", -1, "flush.policy", "commit"), STI_OK);
    elect(fix, 0);
    produce_init(&leader, STI_ACKS_NONE);
    produce_add(&leader, "t", 0, 10, 10, 0);
    produce_send(fix, &leader);
    produce_fini(&leader);
    fake_storage_sync(fix->fs, "t", 0);

    struct fake_replication_partition old = part_of(fix, 0);
    elect(fix, 1);
    struct fake_replication_partition follower = part_of(fix, 0);
    assert_int_equal(truncate_to(&follower, 0, 0), STI_OK);

    elect(fix, 0);
    produce_init(&leader, STI_ACKS_LEADER);
    produce_add(&leader, "t", 0, 5, 10, 0);
    produce_send(fix, &leader);
    produce_init(&quorum, STI_ACKS_QUORUM);
    produce_add(&quorum, "t", 0, 5, 10, 0);
    produce_send(fix, &quorum);
    fix_wait_metric(fix, "streamit_produce_acks_waiting", 2);
    fake_storage_sync_late(fix->fs, "t", 0, 10);
    old.ops->set_high_watermark(old.ctx, old.role.generation, 10, 2, 2);
    assert_int_equal(flag_get(&leader.done) + flag_get(&quorum.done), 0);
    assert_int_equal(fix_partition(fix, "t", 0).high_watermark, -1); /* not known in this epoch */

    fake_storage_sync(fix->fs, "t", 0);
    produce_wait(&leader);
    assert_int_equal(leader.rows[0].status, STI_OK);
    assert_int_equal(flag_get(&quorum.done), 0);

    safe(fix, 0, 10);
    produce_wait(&quorum);
    assert_int_equal(quorum.rows[0].status, STI_OK);

    produce_fini(&leader);
    produce_fini(&quorum);
}

/* A follower drops what its leader no longer has. */
static void test_log_start(void **state)
{
    struct fixture *fix = *state;

    FAKE_SET(fix->fs, segment_batches, 1);
    elect(fix, 0);

    for (int i = 0; i < 4; i++) {
        fix_produce(fix, "t", 0, 10);
    }

    assert_int_equal(replicate(fix, 0), 0);
    struct fake_replication_partition leader = part_of(fix, 0), follower = part_of(fix, 1);
    safe(fix, 0, 40);
    safe(fix, 1, 30);
    leader.ops->set_log_start(leader.ctx, leader.role.generation, 50);
    follower.ops->set_log_start(follower.ctx, follower.role.generation - 1, 50);
    follower.ops->set_log_start(follower.ctx, follower.role.generation, 20);
    fix_wait_metric(fix, "streamit_retention_segments_total", 2);
    fix_settle(fix, "t", 0);
    fix_settle(fix, "t", 1);
    assert_int_equal(fix_partition(fix, "t", 0).log_start, 0);
    assert_int_equal(fix_partition(fix, "t", 1).log_start, 20);

    /* A client has deleted records up to the middle of a segment, and another one past the high
     * watermark of this replica. */
    follower.ops->set_log_start(follower.ctx, follower.role.generation, 25);
    fix_settle(fix, "t", 1);
    assert_int_equal(fix_partition(fix, "t", 1).log_start, 25);

    follower.ops->set_log_start(follower.ctx, follower.role.generation, 35);
    fix_settle(fix, "t", 1);
    assert_int_equal(fix_partition(fix, "t", 1).log_start, 30);

    /* That was the start of a leader that leads no more. */
    elect(fix, 0);
    safe(fix, 1, 40);
    broker_retention_check_now(fix->self, NULL);
    fix_settle(fix, "t", 1);
    assert_int_equal(fix_partition(fix, "t", 1).log_start, 30);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 1), 40);
}

/* It was away for so long that the leader has nothing that would follow in its log. */
static void test_a_new_log_begins(void **state)
{
    struct fixture *fix = *state;

    elect(fix, 0);
    fix_produce(fix, "t", 0, 10);
    assert_int_equal(replicate(fix, 0), 0);

    for (int i = 0; i < 4; i++) {
        fix_produce(fix, "t", 0, 10);
    }

    struct fake_replication_partition old = part_of(fix, 1);
    for (int i = 0; i < 2; i++) { /* as with each response of the leader */
        old.ops->set_log_start(old.ctx, old.role.generation, 30);
    }

    do { /* it may wait for an append that ends */
        fix_settle(fix, "t", 1);
    } while (part_of(fix, 1).role.generation == old.role.generation);

    fix_settle(fix, "t", 1);
    struct fake_replication_partition follower = part_of(fix, 1);
    assert_int_equal(follower.role.generation, old.role.generation + 1);
    assert_int_equal(follower.role.log_start, 30);
    assert_int_equal(follower.role.written_end, 30);
    assert_int_equal(follower.role.high_watermark, 30);
    assert_int_equal(follower.role.last_epoch, -1);
    assert_int_equal(replicate(fix, 0), 0);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 1), 50);

    elect(fix, 1); /* and it can lead */
    assert_int_equal(fix_produce(fix, "t", 1, 1), 50);
    assert_int_equal(fix_partition(fix, "t", 1).log_start, 30);
}

/* A client has deleted records up to the middle of a batch, which a replica without records needs
 * first. */
static void test_a_new_log_begins_within_a_batch(void **state)
{
    struct fixture *fix = *state;

    elect(fix, 0);
    for (int i = 0; i < 4; i++) {
        fix_produce(fix, "t", 0, 10);
    }

    struct fake_replication_partition old = part_of(fix, 1);
    old.ops->set_log_start(old.ctx, old.role.generation, 25);

    do {
        fix_settle(fix, "t", 1);
    } while (part_of(fix, 1).role.generation == old.role.generation);

    fix_settle(fix, "t", 1);
    struct fake_replication_partition follower = part_of(fix, 1);
    assert_int_equal(follower.role.written_end, 25);
    assert_int_equal(replicate(fix, 0), 0);
    assert_int_equal(part_of(fix, 1).role.generation, follower.role.generation);

    safe(fix, 1, 40); /* with the leader's response, as its start */
    follower.ops->set_log_start(follower.ctx, follower.role.generation, 25);
    fix_settle(fix, "t", 1);
    assert_int_equal(fix_partition(fix, "t", 1).log_start, 25);

    elect(fix, 1);
    assert_int_equal(fix_produce(fix, "t", 1, 1), 40);
}

/* Let the empty log of t-1 start at 25, and try to append the leader's batch at 20. It must fail.
 * Then t-1 leads, and must continue at its start. */
static void check_start_after_failure(struct fixture *fix, int32_t epoch, int status)
{
    struct sti_replica_read read;
    struct sti_replica_append append;
    struct sti_slice slice;

    elect(fix, 0);
    fix_produce(fix, "t", 0, 20);
    fix_produce(fix, "t", 0, 10);
    struct fake_replication_partition leader = part_of(fix, 0), follower = part_of(fix, 1);
    assert_int_equal(truncate_at(&follower, 25, -1, 25), STI_OK);
    assert_int_equal(read_from(&leader, &read, 25, -1, &slice, 1), STI_OK);

    FAKE_SET(fix->fs, append_status, STI_E_DISK_FULL);
    assert_int_equal(append_to(&follower, &append, epoch, &slice, 1), status);
    FAKE_SET(fix->fs, append_status, STI_OK);
    sti_slice_release(&slice);
    elect(fix, 1);
    assert_int_equal(fix_produce(fix, "t", 1, 1), 25);
    assert_int_equal(fix_partition(fix, "t", 1).log_start, 25);
}

static void test_the_start_stays_if_its_batch_fails(void **state)
{
    check_start_after_failure(*state, 1, STI_E_DISK_FULL);
}

static void test_the_start_stays_if_its_batch_is_stale(void **state)
{
    check_start_after_failure(*state, 0, STI_E_STALE_EPOCH);
}

/* The leader has deleted the records at which the logs diverge. Its start lies inside a batch of
 * the follower, and it may not know the follower's epoch any more. */
static void test_logs_diverge_below_the_start(void **state)
{
    struct fixture *fix = *state;

    elect(fix, 0);
    for (int i = 0; i < 4; i++) {
        fix_produce(fix, "t", 0, 10);
    }

    assert_int_equal(replicate(fix, 0), 0);
    safe(fix, 1, 20);
    struct fake_replication_partition follower = part_of(fix, 1);
    assert_int_equal(truncate_at(&follower, 15, -1, 15), STI_E_DATA_LOSS);
    assert_int_equal(truncate_at(&follower, 25, -1, 25), STI_OK);

    follower = part_of(fix, 1);
    assert_int_equal(follower.role.log_start, 25);
    assert_int_equal(follower.role.written_end, 25);
    assert_int_equal(follower.role.last_epoch, -1);
    assert_int_equal(replicate(fix, 0), 0);
    assert_int_equal(truncate_at(&follower, 35, follower.role.leader_epoch, 35), STI_OK);
    assert_int_equal(part_of(fix, 1).role.written_end, 35);

    /* An empty log has no epoch, and diverges if it begins above the leader's end. */
    struct fake_replication_partition leader = part_of(fix, 0);
    struct sti_replica_read read;
    struct sti_slice slice;
    assert_int_equal(read_from(&leader, &read, 73, -1, &slice, 1), STI_OK);
    assert_int_equal(read.diverging_offset, 40);
}

/* ---- earlier generations and epochs -------------------------------------------------------- */

static struct sti_storage_sync *held_sync;
static struct flag sync_held;

static int hold_sync(struct sti_storage_partition *store, struct sti_storage_sync *op)
{
    (void)store;
    held_sync = op;
    flag_raise(&sync_held);
    return STI_OK;
}

/* Storage would block the thread of such an append. */
static void test_appends_await_the_sync_of_a_truncation(void **state)
{
    struct fixture *fix = *state;
    struct produce_call p;

    assert_int_equal(fix_alter(fix, "t", -1, "flush.policy", "commit"), STI_OK);
    FAKE_SET(fix->fs, auto_sync, true);
    elect(fix, 0);
    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 10, 10, 0);
    produce_send(fix, &p);
    produce_wait(&p);
    produce_fini(&p);

    elect(fix, 1);
    fix->fs->vtable.sync = hold_sync;
    struct fake_replication_partition follower = part_of(fix, 0);
    assert_int_equal(truncate_to(&follower, 0, 0), STI_OK);
    flag_wait(&sync_held, 1);

    /* The strand is free meanwhile: it changes the role and a setting, and the append stays queued. */
    unsigned appends = fake_storage_get(fix->fs, &fix->fs->appends);
    elect(fix, 0);
    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 5, 10, 0);
    produce_send(fix, &p);
    assert_int_equal(fix_alter(fix, "t", -1, "retention.ms", "100000"), STI_OK);
    fake_storage_wait(fix->fs, &fix->fs->configures, 4);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->appends), appends);

    sync_held = (struct flag){0};
    held_sync->done(held_sync, STI_OK, NULL);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_OK);
    assert_int_equal(p.rows[0].base_offset, 0);
    produce_fini(&p);
}

/* Let t-0 follow a leader that has none of its records. */
static void lose_all_records(struct fixture *fix)
{
    elect(fix, 1);
    struct fake_replication_partition follower = part_of(fix, 0);
    assert_int_equal(truncate_to(&follower, 0, 0), STI_OK);
}

static int64_t synced_end(struct fixture *fix)
{
    struct broker_partition *part = part_of(fix, 0).ctx;
    return atomic_load(&part->offsets.synced_end);
}

/* The next records at these offsets would be acknowledged without a sync. */
static void test_a_sync_from_before_a_truncation_does_not_count(void **state)
{
    struct fixture *fix = *state;
    struct produce_call p;

    fix->fs->vtable.sync = hold_sync;
    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 10, 10, 0);
    p.rows[0].flags = BROKER_PRODUCE_SYNC_IF_ALONE;
    produce_send(fix, &p);
    flag_wait(&sync_held, 1);
    fix->fs->vtable.sync = real_storage.sync;

    lose_all_records(fix);
    produce_fini(&p);

    held_sync->synced_end = 10;
    held_sync->done(held_sync, STI_OK, NULL);
    assert_int_equal(synced_end(fix), 0);
}

static void test_a_truncation_overtakes_a_sync_event(void **state)
{
    struct fixture *fix = *state;
    fix_produce(fix, "t", 0, 10);

    after_state.run = lose_all_records;
    fake_storage_sync(fix->fs, "t", 0);
    assert_int_equal(synced_end(fix), 0);
}

/* Append a batch of this epoch to the follower t-1. */
static int copy_batch(struct fixture *fix, int64_t offset, int64_t end, int32_t epoch)
{
    struct fake_replication_partition follower = part_of(fix, 1);
    struct sti_replica_append append;
    uint8_t bytes[STI_BATCH_HEADER_LEN] = {0};
    const struct sti_slice slice = sti_slice_borrow(bytes, sizeof bytes);

    sti_batch_gap(bytes, offset, end - 1, epoch);
    return append_to(&follower, &append, follower.role.leader_epoch, &slice, 1);
}

/* Let t-1 follow in epoch 3, with ten offsets of epoch 1 and ten of epoch 2. */
static void copy_two_epochs(struct fixture *fix)
{
    for (int i = 0; i < 3; i++) {
        elect(fix, 0);
    }
    assert_int_equal(copy_batch(fix, 0, 10, 1), STI_OK);
    assert_int_equal(copy_batch(fix, 10, 20, 2), STI_OK);
}

/* Search the epochs of t-1 on this thread, and return the end of one. */
static int64_t epoch_end(struct fixture *fix, int32_t epoch)
{
    struct broker_partition *part = part_of(fix, 1).ctx;
    struct sti_err err;
    int32_t found;
    assert_int_equal(broker_epochs_load(part, part->log, &err), STI_OK);

    pthread_mutex_lock(&part->mu);
    int64_t end = broker_epochs_end(part, epoch, &found);
    pthread_mutex_unlock(&part->mu);
    return end;
}

static void test_a_copy_must_fit_the_epochs(void **state)
{
    struct fixture *fix = *state;
    copy_two_epochs(fix);
    assert_int_equal(epoch_end(fix, 1), 10);

    assert_int_equal(copy_batch(fix, 10, 20, 1), STI_E_PRECONDITION); /* not a repetition */
    assert_int_equal(copy_batch(fix, 20, 30, 4), STI_E_PRECONDITION); /* newer than its leader */
}

static void move_second_epoch(struct fixture *fix)
{
    struct fake_replication_partition follower = part_of(fix, 1);
    assert_int_equal(truncate_to(&follower, 10, 1), STI_OK);
    assert_int_equal(copy_batch(fix, 10, 30, 1), STI_OK);
    assert_int_equal(copy_batch(fix, 30, 40, 2), STI_OK);
}

static void test_a_truncation_overtakes_a_search_of_epochs(void **state)
{
    struct fixture *fix = *state;
    copy_two_epochs(fix);

    after_state.run = move_second_epoch;
    assert_int_equal(epoch_end(fix, 1), 30);
}

static void copy_third_epoch(struct fixture *fix)
{
    assert_int_equal(copy_batch(fix, 20, 30, 3), STI_OK);
}

static void test_an_append_overtakes_a_search_of_epochs(void **state)
{
    struct fixture *fix = *state;
    copy_two_epochs(fix);

    after_state.run = copy_third_epoch;
    assert_int_equal(epoch_end(fix, 2), 20);
}

/* The follower may have the only copy of an epoch that the corruption hides. */
static void test_a_corrupt_leader_does_not_deny_an_epoch(void **state)
{
    struct fixture *fix = *state;
    struct sti_replica_read read;
    struct sti_slice slice;

    fix_produce(fix, "t", 0, 10);
    elect(fix, 0);
    struct fake_replication_partition leader = part_of(fix, 0);
    struct broker_partition *part = leader.ctx;

    pthread_mutex_lock(&part->mu);
    part->corrupt = true;
    pthread_mutex_unlock(&part->mu);

    assert_int_equal(read_from(&leader, &read, 20, 1, &slice, 1), STI_E_UNAVAILABLE);
    assert_int_equal(read_from(&leader, &read, 20, 0, &slice, 1), STI_OK);
    assert_int_equal(read.diverging_offset, 10);
}

static void test_without_a_loss_a_truncation_keeps_the_start(void **state)
{
    struct fixture *fix = *state;
    elect(fix, 0);
    struct fake_replication_partition follower = part_of(fix, 1);
    assert_int_equal(truncate_at(&follower, 20, -1, 20), STI_OK);
    assert_int_equal(copy_batch(fix, 20, 30, 1), STI_OK);

    assert_int_equal(truncate_to(&follower, 20, 1), STI_OK);
    assert_int_equal(part_of(fix, 1).role.log_start, 20);
}

/* An append delays a new role, and behind it the reset to the start of the old leader. */
static void test_an_election_overtakes_a_reset(void **state)
{
    struct fixture *fix = *state;
    elect(fix, 0);

    struct fake_replication_partition old = part_of(fix, 1);
    uint8_t bytes[STI_BATCH_HEADER_LEN] = {0};
    const struct sti_slice slice = sti_slice_borrow(bytes, sizeof bytes);
    struct outcome outcome = {.status = 0};
    struct sti_replica_append append = {.struct_size = sizeof append,
                                        .leader_epoch = 1,
                                        .slices = &slice,
                                        .slice_count = 1,
                                        .done = append_done,
                                        .user = &outcome};

    sti_batch_gap(bytes, 0, 9, 1);
    FAKE_SET(fix->fs, hold_appends, true);
    assert_int_equal(old.ops->append(old.ctx, &append), STI_OK);
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);

    int32_t epoch = fix_role_begin(fix, "t", 1, OTHER, 2);
    old.ops->set_log_start(old.ctx, old.role.generation, 50);
    assert_int_equal(fake_storage_release_appends(fix->fs), 1);
    flag_wait(&outcome.done, 1);

    old.role.leader_epoch = epoch;
    assert_int_equal(truncate_to(&old, 10, 1), STI_OK); /* it runs after both */
    assert_int_equal(part_of(fix, 1).role.written_end, 10);
}

/* ---- in-sync replicas ---------------------------------------------------------------------- */

/* Another node has created topic "r": this node leads, OTHER follows, and both are needed. */
static void create_replicated(struct fixture *fix, int32_t partitions)
{
    static char name[] = "r", key[] = "min.insync.replicas", value[] = "2";
    static uint8_t id[16] = {7};
    int32_t replicas[] = {SELF, OTHER, SELF, OTHER, SELF, OTHER};
    Streamit__Internal__Command command = STREAMIT__INTERNAL__COMMAND__INIT;
    Streamit__Internal__CreateTopic topic = STREAMIT__INTERNAL__CREATE_TOPIC__INIT;
    Streamit__Internal__Setting setting = STREAMIT__INTERNAL__SETTING__INIT, *settings = &setting;
    uint8_t bytes[256];
    uint64_t index;
    struct sti_err err;

    setting.key = key;
    setting.value = value;
    topic.name = name;
    topic.topic_id = (ProtobufCBinaryData){.len = sizeof id, .data = id};
    topic.partitions = partitions;
    topic.replication = 2;
    topic.n_replicas = (size_t)partitions * 2;
    topic.replicas = replicas;
    topic.n_settings = 1;
    topic.settings = &settings;
    command.version = 2;
    command.command_case = STREAMIT__INTERNAL__COMMAND__COMMAND_CREATE_TOPIC;
    command.create_topic = &topic;

    size_t len = streamit__internal__command__pack(&command, bytes);
    assert_int_equal(fake_metadata_commit(fix->fm, bytes, len, &index, &err), STI_OK);
    fix_wait_idle(fix);
}

static void isr_done(struct sti_isr_change *op, int status, const struct sti_err *err)
{
    outcome_set(op->user, status, err);
}

static int produce_quorum(struct fixture *fix, int32_t partition)
{
    struct produce_call p;

    produce_init(&p, STI_ACKS_QUORUM);
    produce_add(&p, "r", partition, 1, 10, 0);
    produce_send(fix, &p);
    produce_wait(&p);

    int status = p.rows[0].status;
    produce_fini(&p);
    return status;
}

/* Propose an ISR of SELF and `more` others, and wait unless the metadata log holds it. */
static int change_isr(struct fixture *fix, struct sti_isr_change *op, struct outcome *outcome,
                      int32_t partition_epoch, uint32_t more)
{
    static const int32_t nodes[] = {SELF, OTHER, 3};
    struct fake_replication_partition part = fake_replication_partition(fix->fr, "r", 0);

    *outcome = (struct outcome){.status = 0};
    *op = (struct sti_isr_change){.struct_size = sizeof *op,
                                  .partition_epoch = partition_epoch,
                                  .isr = nodes,
                                  .isr_count = 1 + more,
                                  .done = isr_done,
                                  .user = outcome};
    int rc = part.ops->change_isr(part.ctx, op);
    return fix->fm->held_count > 0 ? rc : outcome_wait(outcome, rc);
}

/* Return the size of the ISR in this partition epoch. */
static uint32_t isr_count(struct fixture *fix, int32_t partition_epoch)
{
    do { /* it may wait for an append that ends */
        fix_settle(fix, "r", 0);
    } while (fake_replication_partition(fix->fr, "r", 0).role.partition_epoch < partition_epoch);
    return fake_replication_partition(fix->fr, "r", 0).role.isr_count;
}

static void test_isr_changes(void **state)
{
    struct fixture *fix = *state;
    struct sti_isr_change op;
    struct outcome outcome;

    FAKE_SET(fix->fr, hold, false);
    create_replicated(fix, 1);
    assert_int_equal(produce_quorum(fix, 0), STI_OK);
    assert_int_equal(change_isr(fix, &op, &outcome, 0, 2), STI_E_INVALID_ARGUMENT);
    assert_int_equal(change_isr(fix, &op, &outcome, 1, 0), STI_E_STALE_EPOCH);
    assert_int_equal(produce_quorum(fix, 0), STI_OK);

    /* A smaller ISR refuses no records before it is in force: nobody may be there to decide. */
    FAKE_SET(fix->fm, commit_status, STI_E_TIMED_OUT);
    assert_int_equal(change_isr(fix, &op, &outcome, 0, 0), STI_E_TIMED_OUT);
    assert_int_equal(produce_quorum(fix, 0), STI_OK);

    FAKE_SET(fix->fm, commit_status, STI_OK);
    assert_int_equal(change_isr(fix, &op, &outcome, 0, 0), STI_OK);
    assert_int_equal(isr_count(fix, 1), 1);
    assert_int_equal(change_isr(fix, &op, &outcome, 0, 0), STI_E_STALE_EPOCH);

    FAKE_SET(fix->fm, hold, true);
    assert_int_equal(change_isr(fix, &op, &outcome, 1, 1), STI_OK);
    assert_int_equal(produce_quorum(fix, 0), STI_E_NOT_ENOUGH_REPLICAS);
    assert_int_equal(fake_metadata_release(fix->fm), 1);
    assert_int_equal(outcome_wait(&outcome, STI_OK), STI_OK);
    assert_int_equal(isr_count(fix, 2), 2);
    assert_int_equal(produce_quorum(fix, 0), STI_OK);

    fix_role(fix, "r", 0, OTHER, 2);
    assert_int_equal(change_isr(fix, &op, &outcome, 3, 0), STI_E_NOT_LEADER);
}

/* Changes that come while one is under way are one command, and each has its own outcome. */
static void test_isr_changes_together(void **state)
{
    static const int32_t nodes[] = {SELF, OTHER};
    static const uint64_t restarted[] = {1, 2};
    struct fixture *fix = *state;
    struct sti_isr_change ops[3];
    struct outcome outcomes[3] = {{.status = 0}};

    create_replicated(fix, 3);
    FAKE_SET(fix->fm, hold, true);
    unsigned proposals = fix->fm->proposals;

    for (int32_t i = 0; i < 3; i++) {
        struct fake_replication_partition part = fake_replication_partition(fix->fr, "r", i);
        ops[i] = (struct sti_isr_change){.struct_size = sizeof ops[i],
                                         .isr = nodes,
                                         .isr_count = 1,
                                         .incarnations = i < 2 ? NULL : restarted,
                                         .done = isr_done,
                                         .user = &outcomes[i]};
        assert_int_equal(part.ops->change_isr(part.ctx, &ops[i]), STI_OK);
    }

    assert_int_equal(fix->fm->proposals, proposals + 1);
    assert_int_equal(fake_metadata_release(fix->fm), 1);
    assert_int_equal(outcome_wait(&outcomes[0], STI_OK), STI_OK);
    assert_int_equal(outcome_wait(&outcomes[1], STI_OK), STI_E_STALE_EPOCH); /* it was made */
    assert_int_equal(outcome_wait(&outcomes[2], STI_OK), STI_E_PRECONDITION);
    assert_int_equal(fix->fm->proposals, proposals + 2);
    assert_int_equal(fix_partition(fix, "r", 1).isr_count, 1);
    assert_int_equal(fix_partition(fix, "r", 2).isr_count, 2);

    FAKE_SET(fix->fr, hold, false);
    assert_int_equal(produce_quorum(fix, 2), STI_OK); /* the refused one does not count */
}

/* The smaller ISR of a later proposal may still take effect. */
static void test_a_refusal_counts_only_in_its_partition_epoch(void **state)
{
    struct fixture *fix = *state;
    struct sti_isr_change ops[2];
    struct outcome outcomes[2];
    static const int32_t nodes[] = {SELF};
    static const uint64_t restarted[] = {1};

    create_replicated(fix, 1);
    FAKE_SET(fix->fm, hold, true);

    struct fake_replication_partition part = fake_replication_partition(fix->fr, "r", 0);
    outcomes[0] = (struct outcome){.status = 0};
    ops[0] = (struct sti_isr_change){.struct_size = sizeof ops[0],
                                     .isr = nodes,
                                     .isr_count = 1,
                                     .incarnations = restarted,
                                     .done = isr_done,
                                     .user = &outcomes[0]};
    assert_int_equal(part.ops->change_isr(part.ctx, &ops[0]), STI_OK);

    fix_role(fix, "r", 0, SELF, 2);
    assert_int_equal(change_isr(fix, &ops[1], &outcomes[1], 0, 0), STI_E_STALE_EPOCH);
    assert_int_equal(change_isr(fix, &ops[1], &outcomes[1], 1, 0), STI_OK);

    (void)fake_metadata_release(fix->fm);
    assert_int_equal(outcome_wait(&outcomes[0], STI_OK), STI_E_PRECONDITION);
    assert_int_equal(outcome_wait(&outcomes[1], STI_OK), STI_E_STALE_EPOCH);
    assert_int_equal(((struct broker_partition *)part.ctx)->isr_count_min, 1);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(a_follower_copies),
        TEST(waiting_batches_are_forwarded),
        TEST(appends_are_repeated),
        TEST(small_copies_are_appended_here),
        TEST(many_copies_wait_for_the_producer_state),
        TEST(only_a_follower_has_no_readers),
        TEST(a_gap_across_the_end),
        TEST(a_copied_gap_is_remembered),
        TEST(failed_appends),
        TEST(logs_part),
        TEST(an_epoch_of_its_own),
        TEST(acknowledged_records_stay),
        TEST(no_truncation_without_the_cleaner_checkpoint),
        TEST(truncation_inside_a_batch),
        TEST(a_failed_truncation_publishes_its_effect),
        TEST(truncation_beside_appends),
        TEST(late_events),
        TEST(appends_await_the_sync_of_a_truncation),
        TEST(log_start),
        TEST(a_new_log_begins),
        TEST(a_new_log_begins_within_a_batch),
        TEST(the_start_stays_if_its_batch_fails),
        TEST(the_start_stays_if_its_batch_is_stale),
        TEST(logs_diverge_below_the_start),
        TEST(isr_changes),
        TEST(isr_changes_together),
        TEST(a_sync_from_before_a_truncation_does_not_count),
        TEST(a_truncation_overtakes_a_sync_event),
        TEST(a_copy_must_fit_the_epochs),
        TEST(a_truncation_overtakes_a_search_of_epochs),
        TEST(an_append_overtakes_a_search_of_epochs),
        TEST(a_corrupt_leader_does_not_deny_an_epoch),
        TEST(without_a_loss_a_truncation_keeps_the_start),
        TEST(an_election_overtakes_a_reset),
        TEST(a_refusal_counts_only_in_its_partition_epoch),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
