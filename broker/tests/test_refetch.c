/* test_refetch.c -- the refetch of corrupted logs, and the comparison of replicas.
 *
 * This node has a replica of t-0, and node 2 leads it or soon will. The log of node 2 is a copy
 * from before the corruption. Staging is built from the operations of the fake storage.
 */
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "broker/partition/partition.h"
#include "cluster_fixture.h"

enum {
    BATCHES = 7,
    RECORDS = 5, /* of a batch */
    SEGMENT = 2, /* batches */
    END = BATCHES * RECORDS,
    BEHIND = SEGMENT * RECORDS /* where the second segment begins, */
};

/* All under `mu`. */
static struct {
    pthread_mutex_t mu;
    struct fixture *fix;
    struct sti_storage plain; /* the fake's own functions */
    const struct sti_storage_events *events;
    void *events_ctx;
    struct sti_slice copy[BATCHES]; /* of the leader, a batch each */
    uint32_t copy_count;
    int64_t copy_end[BATCHES];
    uint32_t digest;
    int64_t bad_from, bad_to;
    int refuse;  /* parts still to refuse */
    int status;  /* of those */
    int strange; /* checksums still to falsify */
    unsigned asked, asked_digests, replaced;
    int32_t asked_epoch; /* the highest leader epoch of a request */
} test = {.mu = PTHREAD_MUTEX_INITIALIZER};

static unsigned get(const unsigned *counter)
{
    pthread_mutex_lock(&test.mu);
    unsigned value = *counter;
    pthread_mutex_unlock(&test.mu);
    return value;
}

/* ---- storage ------------------------------------------------------------------------------- */

static void nothing_synced(void *ctx, int64_t end)
{
    (void)ctx;
    (void)end;
}

static const struct sti_storage_events quiet = {.struct_size = sizeof quiet,
                                                .synced = nothing_synced};

static void read_done(struct sti_storage_read *op, int status, const struct sti_err *err)
{
    (void)op;
    (void)err;
    assert_int_equal(status, STI_OK);
}

static void append_done(struct sti_storage_append *op, int status, const struct sti_err *err)
{
    (void)op;
    (void)err;
    assert_int_equal(status, STI_OK);
}

/* @return how many batches there are from `offset` to `end`, each a slice with a reference */
static uint32_t batches_read(struct sti_storage_partition *part, int64_t offset, int64_t end,
                             struct sti_slice *slices)
{
    struct sti_storage_read op = {.struct_size = sizeof op,
                                  .offset = offset,
                                  .end_offset = end,
                                  .max_bytes = UINT64_MAX,
                                  .slices = slices,
                                  .slice_max = BATCHES,
                                  .done = read_done};

    assert_int_equal(test.plain.read(part, &op), STI_OK);
    return op.slice_count;
}

static void batches_append(struct sti_storage_partition *part, struct sti_slice *slices,
                           uint32_t count)
{
    for (uint32_t i = 0; i < count; i++) {
        struct sti_batch_header header;
        assert_int_equal(sti_batch_header_decode(slices[i].data, slices[i].len, &header, NULL),
                         STI_OK);

        struct sti_slice payload = sti_slice_borrow(slices[i].data + STI_BATCH_PATCH_LEN,
                                                    slices[i].len - STI_BATCH_PATCH_LEN);
        struct sti_append_batch batch = {.struct_size = sizeof batch,
                                         .slice_count = 1,
                                         .slices = &payload,
                                         .len = slices[i].len,
                                         .base_offset = header.base_offset,
                                         .last_offset = sti_batch_last_offset(&header),
                                         .max_timestamp = header.max_timestamp,
                                         .leader_epoch = header.leader_epoch};
        struct sti_append_batch *batches = &batch;
        struct sti_storage_append op = {
            .struct_size = sizeof op, .batch_count = 1, .batches = &batches, .done = append_done};
        memcpy(batch.head, slices[i].data, sizeof batch.head);
        assert_int_equal(test.plain.append(part, &op), STI_OK);

        sti_slice_release(&slices[i]);
    }
}

static int on_open(void *self, const struct sti_storage_open *args,
                   struct sti_storage_partition **part, struct sti_storage_state *state,
                   struct sti_err *err)
{
    test.events = args->events;
    test.events_ctx = args->events_ctx;
    return test.plain.open(self, args, part, state, err);
}

static int on_corruption(struct sti_storage_partition *part, int64_t *from, int64_t *to)
{
    (void)part;

    pthread_mutex_lock(&test.mu);
    *from = test.bad_from;
    *to = test.bad_to;
    pthread_mutex_unlock(&test.mu);
    return *to > *from ? STI_OK : STI_E_NOT_FOUND;
}

static int on_stage(struct sti_storage_partition *part, int64_t *from, int64_t *to,
                    struct sti_storage_partition **staged, struct sti_err *err)
{
    const struct sti_partition_id id = {.struct_size = sizeof id, .topic = "staged"};
    const struct sti_storage_settings settings = {.struct_size = sizeof settings};
    const struct sti_storage_open args = {.struct_size = sizeof args,
                                          .flags = STI_STORAGE_CREATE,
                                          .id = &id,
                                          .settings = &settings,
                                          .events = &quiet};
    struct sti_storage_state state = {.struct_size = sizeof state};
    (void)part;

    if (*from >= BATCHES / SEGMENT * BEHIND) {
        return sti_err_set(err, STI_E_NOT_FOUND, "the newest segment");
    }

    *from = *from / BEHIND * BEHIND;
    *to = (*to + BEHIND - 1) / BEHIND * BEHIND;
    assert_int_equal(test.plain.open(test.fix->fs, &args, staged, &state, err), STI_OK);
    return test.plain.reset(*staged, *from, err);
}

static int on_replace(struct sti_storage_partition *part, struct sti_storage_partition *staged,
                      struct sti_err *err)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    struct sti_slice fresh[BATCHES], behind[BATCHES];

    test.plain.state(staged, &state);
    uint32_t fresh_count = batches_read(staged, state.log_start, state.written_end, fresh);
    uint32_t behind_count = batches_read(part, state.written_end, INT64_MAX, behind);
    assert_int_equal(test.plain.truncate(part, state.log_start, err), STI_OK);

    batches_append(part, fresh, fresh_count);
    batches_append(part, behind, behind_count);

    pthread_mutex_lock(&test.mu);
    test.bad_from = test.bad_to;
    test.replaced++;
    pthread_mutex_unlock(&test.mu);
    return test.plain.close(staged, err);
}

static int on_truncate(struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    pthread_mutex_lock(&test.mu);
    test.bad_from = test.bad_to = offset <= test.bad_from ? 0 : test.bad_to;
    pthread_mutex_unlock(&test.mu);
    return test.plain.truncate(part, offset, err);
}

/* ---- the leader ---------------------------------------------------------------------------- */

struct response {
    struct sti_task task;
    struct sti_replica_part *op;
};

static void respond_run(struct sti_task *task)
{
    struct response *response = (struct response *)(void *)task;
    struct sti_replica_part *op = response->op;

    free(response);

    pthread_mutex_lock(&test.mu);
    bool digest = (op->flags & STI_PART_DIGEST) != 0;
    int status = !digest && test.refuse > 0 ? test.status : STI_OK;
    test.refuse -= !digest && test.refuse > 0 ? 1 : 0;
    op->log_start = 0;
    op->slice_count = 0;

    if (digest) {
        assert_int_equal(op->offset, 0);
        assert_int_equal(op->end_offset, END);
        op->digest = test.digest + (test.strange > 0 ? 1u : 0u);
        test.strange--;
        test.asked_digests++;
    } else {
        test.asked++;
        uint32_t i = 0;
        while (test.copy_end[i] <= op->offset) {
            i++;
        }
        op->slices = &test.copy[i];
        op->slice_count = status == STI_OK ? 1 : 0; /* a batch each time */
    }
    pthread_mutex_unlock(&test.mu);
    op->done(op, status, NULL);
}

static int on_fetch_part(struct sti_replication_partition *part, int32_t leader,
                         int32_t leader_epoch, struct sti_replica_part *op)
{
    struct response *response = calloc(1, sizeof *response);
    (void)part;

    assert_non_null(response);
    assert_int_equal(leader, SECOND);

    /* A partition gets its role before the image is published, so teardown checks the epoch. */
    pthread_mutex_lock(&test.mu);
    test.asked_epoch = leader_epoch > test.asked_epoch ? leader_epoch : test.asked_epoch;
    pthread_mutex_unlock(&test.mu);

    response->task.run = respond_run;
    response->op = op;
    test.fix->host.post(test.fix->host.ctx, &response->task);
    return STI_OK;
}

/* ---- the tests ----------------------------------------------------------------------------- */

static void leader_read_done(struct sti_replica_read *op, int status, const struct sti_err *err)
{
    (void)op;
    (void)err;
    assert_int_equal(status, STI_OK);
}

/* Node 2 has what this one has now. */
static void take_copy(struct fixture *fix)
{
    struct fake_replication_partition part = fake_replication_partition(fix->fr, "t", 0);
    struct sti_replica_read read = {
        .struct_size = sizeof read,
        .leader_epoch = part.role.leader_epoch,
        .last_epoch = -1,
        .done = leader_read_done,
        .read = &(struct sti_storage_read){.struct_size = sizeof(struct sti_storage_read),
                                           .slices = test.copy,
                                           .slice_max = BATCHES,
                                           .max_bytes = UINT64_MAX}};

    assert_int_equal(part.ops->read(part.ctx, &read), STI_OK);
    assert_int_equal(read.read->slice_count, BATCHES);

    for (int i = 0; i < BATCHES; i++) {
        test.copy_end[i] = (i + 1) * RECORDS;
    }

    test.copy_count = BATCHES;
    struct sti_replica_part all = {.struct_size = sizeof all, .end_offset = END};
    assert_int_equal(part.ops->digest(part.ctx, part.role.leader_epoch, &all), STI_OK);

    test.digest = all.digest;
    all.end_offset++;
    assert_int_equal(part.ops->digest(part.ctx, part.role.leader_epoch, &all),
                     STI_E_OFFSET_OUT_OF_RANGE);
    assert_int_equal(part.ops->digest(part.ctx, part.role.leader_epoch + 1, &all),
                     STI_E_UNKNOWN_EPOCH);
}

static int setup_with(void **state, int64_t compare_interval_ms)
{
    struct fixture *fix = fix_new();

    *state = test.fix = fix;
    fix->conf.partitions.reopen_min_ms = 1;
    fix->conf.partitions.compare_interval_ms = compare_interval_ms;
    fix->fs->segment_batches = SEGMENT;
    test.plain = fix->fs->vtable;
    fix->fs->vtable.open = on_open;
    fix->fs->vtable.damage = on_corruption;
    fix->fs->vtable.stage = on_stage;
    fix->fs->vtable.replace = on_replace;
    fix->fs->vtable.truncate = on_truncate;
    fix->fr->vtable.fetch_part = on_fetch_part;
    cl_start(fix);
    cl_create(fix, "t", cl_self, 1);

    for (int i = 0; i < BATCHES; i++) {
        fix_produce(fix, "t", 0, RECORDS);
    }

    cl_move(fix, cl_self_second, 2);
    fix_settle(fix, "t", 0);
    cl_in_sync(fix, cl_self_second, 2);
    fix_settle(fix, "t", 0);
    take_copy(fix);
    return 0;
}

static int setup(void **state)
{
    return setup_with(state, 0);
}

static int setup_compared(void **state)
{
    return setup_with(state, 1);
}

static int teardown(void **state)
{
    uint8_t id[16];
    int32_t epoch = cl_agreed(*state, id).leader_epoch;
    int rc = fix_teardown(state);

    assert_true(test.asked_epoch <= epoch);
    test.asked_epoch = 0;

    for (uint32_t i = 0; i < test.copy_count; i++) {
        sti_slice_release(&test.copy[i]);
    }

    test.copy_count = 0;
    test.asked = test.asked_digests = test.replaced = 0;
    test.refuse = 0;
    test.strange = 0;
    return rc;
}

static void damage(int64_t from, int64_t to)
{
    struct sti_err err;

    pthread_mutex_lock(&test.mu);
    test.bad_from = from;
    test.bad_to = to;
    pthread_mutex_unlock(&test.mu);

    sti_err_set(&err, STI_E_DATA_LOSS, "offsets are damaged");
    test.events->damaged(test.events_ctx, &err);
}

/* The log is open again, follows node 2, and was never copied as a whole. */
static void expect_refetched(struct fixture *fix, int64_t end)
{
    fix_wait_metric(fix, "streamit_partitions_reopened_total", 1);
    fix_settle(fix, "t", 0);
    assert_int_equal(test_host_metric(fix->th, "streamit_partitions_offline", NULL), 0);
    assert_int_equal(fake_replication_partition(fix->fr, "t", 0).role.leader, SECOND);
    assert_int_equal(fake_replication_partition(fix->fr, "t", 0).role.written_end, end);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), end);
    assert_int_equal(test_host_logged(fix->th, "replica_replaced"), 0);
}

/* Both batches of the corrupt segment are fetched, and no other. */
static void test_closed_segment(void **state)
{
    struct fixture *fix = *state;

    damage(BEHIND, BEHIND + RECORDS);
    expect_refetched(fix, END);
    assert_int_equal(get(&test.asked), SEGMENT);
    assert_int_equal(get(&test.replaced), 1);
    assert_int_equal(test_host_metric(fix->th, "streamit_replica_repaired_bytes_total", NULL),
                     test.copy[2].len + test.copy[3].len);
}

static void use_transactions(struct fixture *fix)
{
    atomic_store(&((struct broker *)fix->self)->partitions->has_transactions, true);
}

/* The leader may have aborted batches that a snapshot does not list. */
static void test_snapshots_are_dropped(void **state)
{
    struct fixture *fix = *state;

    use_transactions(fix);
    fake_storage_blob_set(fix->fs, "t", 0, "producers-1.snapshot", "old");
    test_closed_segment(state);
    char *snapshot = fake_storage_blob(fix->fs, "t", 0, "producers-1.snapshot");
    assert_string_equal(snapshot, "");
    free(snapshot);
}

/* The leader has a transactional batch whose marker this replica has removed. */
static void test_a_batch_without_its_marker(void **state)
{
    struct fixture *fix = *state;
    struct broker_partition *part;
    uint8_t *batch = (uint8_t *)(uintptr_t)test.copy[3].data;

    use_transactions(fix);
    assert_int_equal(broker_lookup(fix->self, "t", broker_any_topic_id, 0, &part, NULL), STI_OK);

    pthread_mutex_lock(&part->mu);
    part->compaction.progress.purged_end = END;
    pthread_mutex_unlock(&part->mu);

    broker_partition_unref(part);
    sti_batch_set_transactional(batch + STI_BATCH_PATCH_LEN, test.copy[3].len, true);
    damage(BEHIND, BEHIND + RECORDS);
    expect_refetched(fix, BEHIND);
    assert_int_equal(get(&test.replaced), 0);
}

/* The newest segment cannot be replaced. Everything before the corruption stays. */
static void test_newest_segment(void **state)
{
    struct fixture *fix = *state;
    damage(END - RECORDS, END);
    expect_refetched(fix, END - RECORDS);
    assert_int_equal(get(&test.asked), 0);
    assert_int_equal(test_host_logged(fix->th, "log_cut_at_damage"), 1);
}

/* The leader cannot be reached, or its log is corrupt there as well: nothing is cut. */
static void test_leader_fails(void **state)
{
    struct fixture *fix = *state;

    test.refuse = 3;
    test.status = STI_E_DATA_LOSS;
    damage(BEHIND, BEHIND + RECORDS);
    expect_refetched(fix, END);
    assert_int_equal(get(&test.asked), 3 + SEGMENT);
    assert_int_equal(test_host_logged(fix->th, "log_cut_at_damage"), 0);
}

/* The leader has other batches there, as compaction may leave them. */
static void test_other_batches(void **state)
{
    struct fixture *fix = *state;
    test.copy_end[1] = BEHIND + 1; /* so that this one is sent */
    damage(BEHIND, BEHIND + RECORDS);
    expect_refetched(fix, BEHIND);
    assert_int_equal(get(&test.replaced), 0);
}

/* Wait until the leader was asked for `count` checksums. */
static void wait_digests(unsigned count)
{
    const struct timespec moment = {.tv_nsec = 100000};
    for (int i = 0; get(&test.asked_digests) < count && i < FIX_PATIENCE_S * 10000; i++) {
        nanosleep(&moment, NULL);
    }
    assert_true(get(&test.asked_digests) >= count);
}

static void test_compared(void **state)
{
    struct fixture *fix = *state;

    test.strange = 1; /* the role may have changed meanwhile: it is looked at again */
    cl_elect(fix, SECOND);
    wait_digests(3);
    assert_true(test_host_metric(fix->th, "streamit_replica_compared_bytes_total", NULL) > 0);
    assert_int_equal(test_host_metric(fix->th, "streamit_replica_differences_total", NULL), 0);
    assert_int_equal(test_host_logged(fix->th, "replica_differs"), 0);
}

/* A difference is reported after a second check. The log is not changed. */
static void test_different(void **state)
{
    struct fixture *fix = *state;

    test.strange = 2;
    cl_elect(fix, SECOND);
    wait_digests(3);
    assert_int_equal(test_host_logged(fix->th, "replica_differs"), 1);
    assert_int_equal(test_host_metric(fix->th, "streamit_replica_differences_total", NULL), 1);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), END);
    assert_int_equal(fake_replication_partition(fix->fr, "t", 0).role.leader, SECOND);
}

#define TEST(name, setup) cmocka_unit_test_setup_teardown(test_##name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(closed_segment, setup),        TEST(newest_segment, setup),
        TEST(snapshots_are_dropped, setup), TEST(a_batch_without_its_marker, setup),
        TEST(leader_fails, setup),          TEST(other_batches, setup),
        TEST(compared, setup_compared),     TEST(different, setup_compared),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
