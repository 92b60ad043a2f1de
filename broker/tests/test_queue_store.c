/* test_queue_store.c -- the stored state of queue groups: encoding, fencing, limits, other
 * nodes. */
#include <stdcountof.h>
#include <stdlib.h>

#include "cluster_fixture.h"
#include "fake_storage.h"
#include "queue_group_calls.h"
#include "streamit/internal/control.pb-c.h"

static const struct group_queue_range some_ranges[] = {{2, 4, 1, GROUP_QUEUE_DELIVER},
                                                       {5, 5, 0, GROUP_QUEUE_DELIVER},
                                                       {8, 9, 5, GROUP_QUEUE_EXHAUSTED}};
static const struct group_queue_state some = {
    .end = 12, .range_count = 3, .ranges = some_ranges, .dead = 7};
static struct group_queue_range loaded[GROUP_QUEUE_RANGES_MAX]; /* of the last load */
static unsigned drops;

static void count_drop(struct broker *broker, const char *group)
{
    (void)broker;
    assert_string_equal(group, "g");
    drops++;
}

/* The tests act as the leader, so the real one must not load their states. */
/* NOLINTBEGIN(bugprone-reserved-identifier,cert-dcl37-c,cert-dcl51-cpp) */
void __wrap_broker_queues_resume(struct broker *broker, const char *group,
                                 const uint8_t topic_id[16], int32_t partition, const char *payer);

void __wrap_broker_queues_resume(struct broker *broker, const char *group,
                                 const uint8_t topic_id[16], int32_t partition, const char *payer)
{
    (void)broker, (void)group, (void)topic_id, (void)partition, (void)payer;
}
/* NOLINTEND(bugprone-reserved-identifier,cert-dcl37-c,cert-dcl51-cpp) */

static void stored(struct group_queue_store *call)
{
    if (call->status == STI_OK && call->operation == GROUP_QUEUE_LOAD) {
        call->state.ranges =
            memcpy(loaded, call->state.ranges, call->state.range_count * sizeof *loaded);
    }
}

/* The leader of a partition of "t". */
static struct group_queue_store leader_of(struct fixture *fix, int32_t partition)
{
    struct group_queue_store call = {
        .group = "g", .partition = partition, .payer = &eve, .done = stored};
    call.leader_epoch = cl_agreed(fix, call.topic_id).leader_epoch;
    return call;
}

/* Write a state, or with NULL load it, and let a little time pass.
 * @return the status, or PENDING */
static int store(struct fixture *fix, struct group_queue_store *call,
                 const struct group_queue_state *state)
{
    call->operation = state == NULL ? GROUP_QUEUE_LOAD : GROUP_QUEUE_WRITE;
    call->state = state == NULL ? (struct group_queue_state){.end = -1} : *state;
    call->sequence++;
    call->status = PENDING;
    group_queue_store(fix->self, call);
    virtual_host_run(vh, RETRY_US);
    return call->status;
}

/* Give "g" start offsets in "t", and no workers.
 * @return the leader of partition 0, after its load */
static struct group_queue_store begin(struct fixture *fix, int32_t partitions)
{
    struct worker w;

    assert_int_equal(fix_create(fix, "t", partitions, NULL, NULL), STI_OK);
    assert_int_equal(worker_join(fix, &w, "t"), partitions);
    worker_leave(fix, &w);
    struct group_queue_store call = leader_of(fix, 0);
    assert_int_equal(store(fix, &call, NULL), STI_OK);

    ((struct broker *)fix->self)->groups->drop_queue = count_drop;
    drops = 0;
    return call;
}

static void expect_state(const struct group_queue_state *a, const struct group_queue_state *b)
{
    assert_true(a->end == b->end && a->last_epoch == b->last_epoch && a->dead == b->dead);
    assert_int_equal(a->range_count, b->range_count);

    for (uint32_t i = 0; i < a->range_count; i++) {
        const struct group_queue_range *x = &a->ranges[i], *y = &b->ranges[i];
        assert_true(x->first == y->first && x->last == y->last && x->fate == y->fate &&
                    x->delivery_count == y->delivery_count);
    }
}

/* A state with ranges of 17 bytes each. */
static struct group_queue_state wide_state(uint32_t count)
{
    static struct group_queue_range ranges[GROUP_QUEUE_RANGES_MAX + 1];

    for (int64_t i = 0; i < count; i++) {
        ranges[i] = (struct group_queue_range){(2 * i) << 45, (2 * i + 1) << 45, UINT16_MAX,
                                               GROUP_QUEUE_REJECTED};
    }

    return (struct group_queue_state){
        .end = INT64_MAX, .last_epoch = INT32_MAX, .range_count = count, .ranges = ranges};
}

static void release_writes(struct fixture *fix)
{
    FAKE_SET(fix->fr, hold, false);
    fake_replication_release(fix->fr);
    virtual_host_run(vh, RETRY_US);
}

/* ---- the encoding ---- */

static void the_encoding_is_fixed_and_has_an_exact_length(void **state)
{
    (void)state;
    static const uint8_t bytes[] = {0, 0, 0, 0, 0, 0, 0, 9, 3, 4, 12, 1,
                                    7, 3, 2, 2, 4, 0, 0, 0, 2, 1, 22, 0};
    struct buffer out = {.len = 0};

    group_queue_encode(&out, &(struct group_queue_record){
                                 .version = 9, .leader_epoch = 3, .sequence = 4, .state = some});
    assert_int_equal(out.len, sizeof bytes - 1);
    assert_memory_equal(out.data, bytes, out.len);

    for (size_t len = 0; len <= sizeof bytes; len++) {
        assert_int_equal(group_queue_is_valid(bytes, len, 2), len == out.len);
    }

    assert_false(group_queue_is_valid(bytes, out.len, 3));
    free(out.data);
}

static void an_invalid_state_is_refused(void **state)
{
    struct fixture *fix = *state;
    static const struct group_queue_range seconds[] = {
        {4, 5, 0, 0}, {0, 0, 0, 0}, {7, 6, 0, 0}, {7, 12, 0, 0}};
    struct group_queue_store call = begin(fix, 1);

    for (size_t i = 0; i < countof(seconds); i++) {
        const struct group_queue_range ranges[] = {some_ranges[0], seconds[i]};
        const struct group_queue_state bad = {.end = 12, .range_count = 2, .ranges = ranges};
        assert_int_equal(store(fix, &call, &bad), STI_E_INVALID_ARGUMENT);
    }

    const struct group_queue_state too_long = wide_state(GROUP_QUEUE_RANGES_MAX + 1);
    assert_int_equal(store(fix, &call, &too_long), STI_E_INVALID_ARGUMENT);
}

static void the_largest_state_survives_a_restart(void **state)
{
    struct fixture *fix = *state;
    const struct group_queue_state largest = wide_state(GROUP_QUEUE_RANGES_MAX);
    struct group_queue_store call = begin(fix, 1);

    call.payer = NULL;
    assert_int_equal(store(fix, &call, &largest), STI_OK);
    reload(fix);
    assert_int_equal(store(fix, &call, NULL), STI_OK);
    expect_state(&call.state, &largest);
}

/* The last worker has left after the last write, so compaction leaves the offset before its
 * group. */
static void the_record_of_the_group_may_follow_its_state(void **state)
{
    struct fixture *fix = *state;
    struct group_queue_store call = begin(fix, 1);
    struct group_table table = {.pool = NULL};
    struct sti_batch_iter iter = {.pos = NULL};
    struct sti_batch_builder *builder;
    struct sti_record record;
    const uint8_t *data;
    size_t len;

    assert_int_equal(store(fix, &call, &some), STI_OK);
    struct consumer_group *group = group_find(&shard_of_g(fix)->groups, "g");
    const struct group_partition *p = group->topics[0]->partitions;
    const struct sti_group_row row = {.topic = "t",
                                      .offset = p->offset,
                                      .metadata = p->metadata,
                                      .metadata_len = p->metadata_len};
    assert_int_equal(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL), STI_OK);
    assert_int_equal(group_write_offset(builder, "g", group, &row, NULL, 1, NULL), STI_OK);
    assert_int_equal(group_write_group(builder, group, 1, NULL), STI_OK);
    assert_int_equal(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);
    assert_int_equal(sti_batch_iter_init(&iter, data, len, STI_BATCH_INFLATED_MAX, NULL), STI_OK);

    while (sti_batch_iter_next(&iter, &record, NULL) == STI_OK) {
        assert_int_equal(group_read_record(&table, &record, NULL), STI_OK);
    }

    assert_int_equal(group_read_end(&table, NULL), STI_OK);
    group = group_find(&table, "g");
    assert_int_equal(group->kind, GROUP_QUEUE);
    assert_int_equal(group_queue_count(group->topics[0]->partitions, 3).unfinished, 5);

    sti_batch_iter_fini(&iter);
    sti_batch_builder_free(builder);
    group_clear(&table);
}

/* ---- fencing ---- */

static void a_load_fences_earlier_writers(void **state)
{
    struct fixture *fix = *state;
    struct group_queue_store first = begin(fix, 1), second = first, third = first;

    assert_int_equal(store(fix, &first, &some), STI_OK);
    assert_int_equal(store(fix, &second, NULL), STI_OK); /* in the same leader epoch */
    expect_state(&second.state, &some);
    assert_int_equal(store(fix, &first, &some), STI_E_STALE_EPOCH);

    third.leader_epoch++; /* the metadata of the coordinator is behind */
    assert_int_equal(store(fix, &third, NULL), STI_OK);
    virtual_host_run(vh, 10 * TICK_US);
    assert_int_equal(store(fix, &second, &some), STI_E_STALE_EPOCH);
    assert_int_equal(store(fix, &second, NULL), STI_E_STALE_EPOCH);
    assert_int_equal(store(fix, &third, &some), STI_OK);

    third.leader_epoch++; /* each epoch needs its own load */
    assert_int_equal(store(fix, &third, &some), STI_E_STALE_EPOCH);
}

static void a_new_coordinator_continues_the_version_and_the_sequence(void **state)
{
    struct fixture *fix = *state;
    struct group_queue_store call = begin(fix, 1), late = call;

    call.sequence++;
    assert_int_equal(store(fix, &call, &some), STI_OK);
    reload(fix);
    assert_int_equal(store(fix, &late, &some), STI_E_STALE_EPOCH);
    assert_int_equal(store(fix, &call, &some), STI_OK);

    fix->node.last_end = STI_END_UNCLEAN; /* this raises the leader epochs */
    reload(fix);
    assert_int_equal(store(fix, &call, &some), STI_E_STALE_EPOCH);
}

static void a_queue_continues_after_the_leader_epoch_has_gone_back(void **state)
{
    struct fixture *fix = *state;
    struct group_queue_store call = begin(fix, 1), lost = call;

    lost.leader_epoch += 10;
    assert_int_equal(store(fix, &lost, NULL), STI_OK);
    assert_int_equal(store(fix, &lost, &some), STI_OK);

    reload(fix);
    assert_int_equal(store(fix, &call, NULL), STI_E_STALE_EPOCH);
    virtual_host_run(vh, 5 * TICK_US);
    assert_int_equal(store(fix, &call, NULL), STI_OK);
    expect_state(&call.state, &some);
}

static void resets_and_deletions_fence_the_leader(void **state)
{
    struct fixture *fix = *state;
    static const int changes[] = {STI_GROUP_COMMIT, STI_GROUP_RESET, STI_GROUP_DELETE_OFFSETS,
                                  STI_GROUP_DELETE};
    struct group_queue_store call = begin(fix, 1);

    fix_produce(fix, "t", 0, 20);
    for (int i = 0; i < 4; i++) {
        drops = 0;
        assert_int_equal(store(fix, &call, &some), STI_OK);
        assert_int_equal(queue_call(fix, changes[i], 3), STI_OK);
        assert_int_equal(drops, 1);

        if (i >= 2) {
            assert_int_equal(store(fix, &call, NULL), STI_E_NOT_FOUND);
            assert_int_equal(queue_call(fix, STI_GROUP_COMMIT, 3), STI_OK);
        }

        struct group_queue_store old = call;
        assert_int_equal(store(fix, &old, &some), STI_E_STALE_EPOCH);
        assert_int_equal(store(fix, &call, NULL), STI_OK);
        assert_true(call.state.end == 3 && call.state.range_count == 0);
        assert_int_equal(store(fix, &old, &some), STI_E_STALE_EPOCH);
    }
}

static void a_call_needs_its_group_topic_and_partition(void **state)
{
    struct fixture *fix = *state;
    struct group_queue_store call = begin(fix, 1), other = leader_of(fix, 1);
    struct worker w;

    assert_int_equal(store(fix, &other, NULL), STI_E_NOT_FOUND);
    other.partition = -1;
    assert_int_equal(store(fix, &other, NULL), STI_E_INVALID_ARGUMENT);

    other = call;
    other.group = "h";
    assert_int_equal(store(fix, &other, NULL), STI_E_NOT_FOUND);
    assert_int_equal(commit_as(fix, &eve, "h", 0, NULL), STI_OK);
    assert_int_equal(store(fix, &other, NULL), STI_E_PRECONDITION);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(worker_join(fix, &w, "t"), 1);
    assert_int_equal(store(fix, &call, &some), STI_E_NOT_FOUND);
}

/* ---- the shelf ---- */

static const struct group_queue_range failed_ranges[] = {{0, 1, 5, GROUP_QUEUE_FAILED},
                                                         {6, 6, 5, GROUP_QUEUE_FAILED}};

/* Write `some` with a shelf. @return that state for later writes, which only name the shelf */
static struct group_queue_state store_shelf(struct fixture *fix, struct group_queue_store *call)
{
    struct group_queue_state with_shelf = some;

    with_shelf.shelf_id = call->sequence + 1;
    with_shelf.shelf = failed_ranges;
    with_shelf.shelf_count = 2;
    assert_int_equal(store(fix, call, &with_shelf), STI_OK);

    with_shelf.shelf_count = 0;
    return with_shelf;
}

static const struct group_partition *partition_of_g(struct fixture *fix)
{
    return group_find(&shard_of_g(fix)->groups, "g")->topics[0]->partitions;
}

static void a_shelf_survives_later_writes_and_restarts(void **state)
{
    struct fixture *fix = *state;
    const struct group_queue_range all[] = {failed_ranges[0], some_ranges[0], some_ranges[1],
                                            failed_ranges[1], some_ranges[2]};
    const struct group_queue_state whole = {.end = 12, .range_count = 5, .ranges = all, .dead = 7};
    struct group_queue_store call = begin(fix, 1);
    struct group_queue_state later = store_shelf(fix, &call);

    for (int i = 0; i < 2; i++) {
        assert_int_equal(store(fix, &call, &later), STI_OK);
        reload(fix);
        assert_int_equal(group_queue_count(partition_of_g(fix), 1).failed, 2);
    }

    later.shelf_id++;
    assert_int_equal(store(fix, &call, &later), STI_E_STALE_EPOCH);

    for (int i = 0; i < 2; i++) {
        assert_int_equal(store(fix, &call, NULL), STI_OK);
        expect_state(&call.state, &whole);
        reload(fix);
    }
}

/* The failed batch may be in the log all the same, with the tombstone of the shelf. */
static void a_shelf_is_written_again_after_a_failed_commit(void **state)
{
    struct fixture *fix = *state;
    struct group_queue_store call = begin(fix, 1), rival = call;
    const struct group_queue_state later = store_shelf(fix, &call);
    unsigned bytes[2];

    FAKE_SET(fix->fs, append_status, STI_E_UNAVAILABLE);
    assert_true(store(fix, &rival, NULL) < 0);
    FAKE_SET(fix->fs, append_status, STI_OK);
    virtual_host_run(vh, TICK_US);

    for (int i = 0; i < 2; i++) {
        unsigned before = fix->fs->memory;
        assert_int_equal(store(fix, &call, &later), STI_OK);
        bytes[i] = fix->fs->memory - before;
    }
    assert_true(bytes[0] > bytes[1] + partition_of_g(fix)->shelf->len);
}

/* Replay what compaction leaves of the one shelf and the one offset of "g". The table is trimmed
 * between them. @return the failed records, or -1 if the shelf has ended with a tombstone */
static int64_t failed_after_compaction(struct fixture *fix)
{
    const struct fake_storage_log *log =
        fake_storage_log_find(fix->fs, BROKER_OFFSETS_TOPIC, 'g' % 2);
    struct sti_record record, last[2] = {{.key = NULL}}; /* of the shelf, and of the offset */
    struct group_table table = {.pool = NULL};

    for (const struct fake_storage_batch *b = log->batches; b != NULL; b = b->next) {
        struct sti_batch_iter iter = {.pos = NULL};
        assert_int_equal(sti_batch_iter_init(&iter, b->bytes, b->len, STI_BATCH_INFLATED_MAX, NULL),
                         STI_OK);
        while (sti_batch_iter_next(&iter, &record, NULL) == STI_OK) {
            struct cursor key = cursor_of_bytes(record.key, record.key_len);
            unsigned kind = cursor_get16(&key);
            if (kind == 1003 || kind == 1) {
                last[kind == 1] = record;
            }
        }
        sti_batch_iter_fini(&iter);
    }

    assert_non_null(last[0].key);
    if (last[0].value == NULL) {
        return -1;
    }

    for (int i = 0; i < 2; i++) {
        table.added = UINT32_MAX;
        assert_int_equal(group_read_record(&table, &last[i], NULL), STI_OK);
    }
    assert_int_equal(group_read_end(&table, NULL), STI_OK);
    int64_t failed = group_queue_count(group_find(&table, "g")->topics[0]->partitions, 0).failed;
    group_clear(&table);
    return failed;
}

static void a_shelf_survives_compaction_and_ends_with_its_state(void **state)
{
    struct fixture *fix = *state;
    static const int changes[] = {STI_GROUP_RESET, STI_GROUP_DELETE_OFFSETS, STI_GROUP_DELETE};
    struct group_queue_store call = begin(fix, 1);

    fix_produce(fix, "t", 0, 20);
    for (int i = 0; i < 4; i++) {
        assert_int_equal(queue_call(fix, STI_GROUP_COMMIT, 0), STI_OK);
        call.leader_epoch = leader_of(fix, 0).leader_epoch;
        assert_int_equal(store(fix, &call, NULL), STI_OK);
        const struct group_queue_state later = store_shelf(fix, &call);
        assert_int_equal(store(fix, &call, &later), STI_OK);
        assert_int_equal(failed_after_compaction(fix), 3);

        reload(fix);
        assert_int_equal(i < 3 ? queue_call(fix, changes[i], 3) : fix_delete(fix, "t"), STI_OK);
        virtual_host_run(vh, 10 * TICK_US);
        assert_int_equal(failed_after_compaction(fix), -1);
    }
}

/* ---- writes ---- */

static void partitions_share_a_batch_and_wait_for_it(void **state)
{
    struct fixture *fix = *state;
    struct group_queue_store calls[8], rival = begin(fix, 8);

    for (int i = 0; i < 8; i++) {
        calls[i] = leader_of(fix, i);
        assert_int_equal(store(fix, &calls[i], NULL), STI_OK);
    }

    unsigned appends = fake_storage_get(fix->fs, &fix->fs->appends);
    FAKE_SET(fix->fr, hold, true);

    for (int i = 0; i < 8; i++) {
        assert_int_equal(store(fix, &calls[i], &some), PENDING);
    }

    assert_int_equal(store(fix, &rival, NULL), STI_E_UNAVAILABLE);
    release_writes(fix);

    for (int i = 0; i < 8; i++) {
        assert_int_equal(calls[i].status, STI_OK);
    }
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->appends), appends + 2);
}

static void a_stuck_write_ends_in_time_or_with_its_coordinator(void **state)
{
    struct fixture *fix = *state;
    struct group_queue_store call = begin(fix, 1);

    FAKE_SET(fix->fr, hold, true);
    assert_int_equal(store(fix, &call, &some), PENDING);
    virtual_host_run(vh, 4000000);
    assert_int_equal(call.status, STI_E_TIMED_OUT);

    release_writes(fix);
    assert_int_equal(call.status, STI_E_TIMED_OUT);
    assert_int_equal(store(fix, &call, &some), STI_OK);

    FAKE_SET(fix->fr, hold, true);
    assert_int_equal(store(fix, &call, &some), PENDING);
    fix_role(fix, BROKER_OFFSETS_TOPIC, 'g' % 2, 2, 1);
    virtual_host_run(vh, RETRY_US);
    assert_true(call.status < 0);
}

static void a_client_over_its_memory_limit_can_finish_records(void **state)
{
    struct fixture *fix = *state;

    fix->conf.limits.retained_bytes_max = fix_total_for(fix, 20000);
    reload(fix);
    struct group_queue_store call = begin(fix, 2), other = leader_of(fix, 1);
    struct group_queue_state wide = wide_state(4000);
    const struct pool_account *account = group_g(fix)->charge.account;
    wide.range_count = 3000;
    assert_int_equal(store(fix, &call, &wide), STI_OK);
    assert_true(pool_held(account) > 50000);

    wide.range_count = 4000;
    assert_int_equal(store(fix, &call, &wide), STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(store(fix, &other, NULL), STI_OK);
    assert_int_equal(store(fix, &other, &some), STI_OK);

    wide.range_count = 2900;
    assert_int_equal(store(fix, &call, &wide), STI_OK);
    assert_int_equal(store(fix, &call, &some), STI_OK);
    assert_true(pool_held(account) < 5000);
}

static void only_large_states_wait_for_the_quota(void **state)
{
    struct fixture *fix = *state;
    const struct group_queue_state wide = wide_state(2000);

    limit_eve(fix);
    struct group_queue_store call = begin(fix, 1);
    assert_int_equal(store(fix, &call, &wide), STI_OK);
    assert_int_equal(store(fix, &call, &wide), STI_E_THROTTLED);
    assert_int_equal(store(fix, &call, &some), STI_OK);

    call.payer = &bob;
    assert_int_equal(store(fix, &call, &wide), STI_OK);
}

static void listed(struct sti_group_call *call)
{
    assert_int_equal(call->group_count, 1);
    assert_int_equal(call->groups[0]->kind, STI_GROUP_QUEUE);
    assert_int_equal(call->groups[0]->lag_records, 6 + 8);
}

static void lag_counts_unfinished_and_undelivered_records(void **state)
{
    struct fixture *fix = *state;
    struct group_queue_store call = begin(fix, 1);
    struct offsets o;

    fix_produce(fix, "t", 0, 20);
    assert_int_equal(store(fix, &call, &some), STI_OK);
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);

    const struct sti_group_row *row = o.out;
    assert_true(row->offset == 2 && row->delivered_end == 12 && row->end == 20);
    assert_true(row->unfinished == 6 && row->dead_waiting == 2 && row->dead == 7);
    assert_int_equal(row->lag_records, 6 + 8);
    assert_null(row->metadata);

    queue_call_init(&o, STI_GROUP_OFFSETS, 0);
    assert_int_equal(call_once(fix, &o), STI_OK);
    assert_true(o.rows[0].offset == 2 && o.rows[0].delivered_end == 12 &&
                o.rows[0].metadata == NULL);

    virtual_host_run(vh, 6 * TICK_US);
    offsets_init(&o, STI_GROUP_LIST, NULL, NULL);
    o.call.flags = STI_GROUP_WITH_LAG;
    o.call.done = listed;
    assert_int_equal(call_once(fix, &o), STI_OK);
}

/* ---- other nodes ---- */

/* Make the node one of three. It coordinates "g", and the second node "f". They lead t-0 and
 * t-1. */
static void cluster_begin(struct fixture *fix)
{
    const struct catalog_create create = {.name = BROKER_OFFSETS_TOPIC,
                                          .id = (const uint8_t *)"the offsets topic",
                                          .partitions = 2,
                                          .replication = 1,
                                          .replicas = cl_second_self};
    struct sti_err err;
    uint64_t index;
    size_t len = 0;

    virtual_node_provide(vnode, "peer", &fix->fp->vtable.iface, fix->fp);
    cl_restart(fix);
    cl_join(fix, SECOND);
    cl_join(fix, THIRD);

    uint8_t *command = catalog_encode_create(&create, &len);
    assert_int_equal(fake_metadata_commit(fix->fm, command, len, &index, &err), STI_OK);
    free(command);
    cl_create(fix, "t", cl_self_second, 2);
    virtual_host_run(vh, 3 * TICK_US);
    ((struct broker *)fix->self)->groups->drop_queue = count_drop;
    drops = 0;
}

static void a_partition_without_a_leader_delays_no_worker(void **state)
{
    struct fixture *fix = *state;
    struct worker w;

    cluster_begin(fix);
    cl_fence(fix, SECOND);
    uint64_t began_us = virtual_host_now_us(vh);
    assert_int_equal(worker_join(fix, &w, "t"), 1);
    assert_true(virtual_host_now_us(vh) < began_us + GROUP_RETRY_US);
    assert_true(w.beat.interval_ms < 1000);
}

static void produce_now(struct fixture *fix, const char *topic)
{
    struct produce_call p;

    produce_init(&p, STI_ACKS_QUORUM);
    produce_add(&p, topic, 0, 4, 1, sti_now_ms(&fix->host));
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_OK);

    produce_fini(&p);
    virtual_host_run(vh, 5 * TICK_US);
}

static void a_partition_without_a_leader_starts_at_the_time_of_the_join(void **state)
{
    struct fixture *fix = *state;
    configure(fix, "share.auto.offset.reset", "latest");
    for (int32_t count = 1; count <= 2; count++) {
        const char *topic = count == 1 ? "t" : "u";
        struct worker w;
        assert_int_equal(fix_create(fix, topic, count, NULL, NULL), STI_OK);
        assert_int_equal(worker_join(fix, &w, "missing"), 0); /* this creates the offsets topic */

        produce_now(fix, topic);
        const struct catalog_image *image = catalog_get(((struct broker *)fix->self)->catalog);
        int32_t *leader = (int32_t *)(uintptr_t)&catalog_find(image, topic)->partitions[0].leader;
        *leader = -1; /* a single node has no elections */
        assert_int_equal(worker_join(fix, &w, topic), count - 1);

        produce_now(fix, topic);
        *leader = SELF;
        catalog_unref(image);
        virtual_host_run(vh, TICK_US);
        assert_int_equal(worker_beat(fix, &w), count);
        assert_int_equal(w.r.rows[0].offset, 4);
    }
}

static void a_reset_waits_until_each_node_has_confirmed_or_is_fenced(void **state)
{
    struct fixture *fix = *state;
    struct offsets o;

    cluster_begin(fix);
    queue_call_init(&o, STI_GROUP_COMMIT, 0);
    assert_int_equal(call_once(fix, &o), PENDING);

    flag_wait(&o.done, 1);
    assert_int_equal(o.call.status, STI_E_UNAVAILABLE);
    assert_non_null(strstr(o.call.err.msg, "node 2 has not confirmed"));
    assert_int_equal(call_once(fix, &o), PENDING);

    fake_peer_state(fix->fp, SECOND, STI_PEER_UP, 100 + SECOND);
    virtual_host_run(vh, 2 * GROUP_RETRY_US);
    assert_true(fake_peer_respond(fix->fp, SECOND, false, STI_OK, NULL, 0));

    virtual_host_run(vh, 2 * GROUP_RETRY_US);
    assert_int_equal(o.call.status, PENDING);
    cl_fence(fix, THIRD);
    virtual_host_run(vh, 2 * GROUP_RETRY_US);
    assert_int_equal(o.call.status, STI_OK);
}

static void calls_between_nodes_survive_bad_messages_and_a_kill(void **state)
{
    struct fixture *fix = *state;
    Streamit__Internal__QueueStoreRequest m = STREAMIT__INTERNAL__QUEUE_STORE_REQUEST__INIT;
    uint8_t empty[14] = {0}, request[128], response[128];
    size_t response_len;

    cluster_begin(fix);
    assert_int_equal(queue_call(fix, STI_GROUP_COMMIT, 5), STI_E_UNAVAILABLE); /* it is stored */
    struct group_queue_store call = leader_of(fix, 0);
    m.group = (char[]){"g"};
    m.topic_id = (ProtobufCBinaryData){sizeof call.topic_id, call.topic_id};
    m.state = (ProtobufCBinaryData){sizeof empty, empty};
    m.loads = true;

    size_t len = protobuf_c_message_pack(&m.base, request);
    for (size_t cut = 0; cut <= len; cut++) {
        assert_int_equal(
            fake_peer_ask(fix->fp, "queue_store", request, cut, response, &response_len) == STI_OK,
            cut == len);
    }

    call.group = "f";
    assert_int_equal(store(fix, &call, NULL), STI_E_UNAVAILABLE);
    fake_peer_state(fix->fp, SECOND, STI_PEER_UP, 100 + SECOND);

    for (size_t cut = 0; cut <= response_len; cut++) {
        assert_int_equal(store(fix, &call, NULL), PENDING);
        assert_true(fake_peer_respond(fix->fp, SECOND, false, STI_OK, response, cut));
        assert_int_equal(call.status == STI_OK, cut == response_len);
    }

    assert_int_equal(call.state.end, 5);
    assert_int_equal(store(fix, &call, &some), PENDING);
    fake_peer_state(fix->fp, SECOND, STI_PEER_GONE, 0);
    assert_int_equal(call.status, STI_E_CONNECTION_LOST);
    assert_int_equal(fake_peer_ask(fix->fp, "queue_change", "\n\1g", 2, response, &response_len),
                     STI_E_UNAVAILABLE);
    assert_int_equal(fake_peer_ask(fix->fp, "queue_change", "\n\1g", 3, response, &response_len),
                     STI_OK);
    assert_int_equal(drops, 2);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(the_encoding_is_fixed_and_has_an_exact_length),
        TEST(an_invalid_state_is_refused),
        TEST(the_largest_state_survives_a_restart),
        TEST(the_record_of_the_group_may_follow_its_state),
        TEST(a_load_fences_earlier_writers),
        TEST(a_new_coordinator_continues_the_version_and_the_sequence),
        TEST(a_queue_continues_after_the_leader_epoch_has_gone_back),
        TEST(resets_and_deletions_fence_the_leader),
        TEST(a_call_needs_its_group_topic_and_partition),
        TEST(a_shelf_survives_later_writes_and_restarts),
        TEST(a_shelf_is_written_again_after_a_failed_commit),
        TEST(a_shelf_survives_compaction_and_ends_with_its_state),
        TEST(partitions_share_a_batch_and_wait_for_it),
        TEST(a_stuck_write_ends_in_time_or_with_its_coordinator),
        TEST(a_client_over_its_memory_limit_can_finish_records),
        TEST(only_large_states_wait_for_the_quota),
        TEST(lag_counts_unfinished_and_undelivered_records),
        TEST(a_partition_without_a_leader_delays_no_worker),
        TEST(a_partition_without_a_leader_starts_at_the_time_of_the_join),
        TEST(a_reset_waits_until_each_node_has_confirmed_or_is_fenced),
        TEST(calls_between_nodes_survive_bad_messages_and_a_kill),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
