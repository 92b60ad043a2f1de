/* test_racks.c -- consumers with a rack: when a leader redirects them, and what a follower serves.
 *
 * This node is in rack "a", and node 2 in rack "b". Partition t-0 has the offsets 0 to 2, and the
 * high watermark 2.
 */
#include <stdcountof.h>
#include <stdlib.h>

#include "broker/partition/partition.h"
#include "cluster_fixture.h"

enum { LONG_MS = 60000, SOON_US = 20000 };

static struct fixture *fix;
static struct fetch_call f;
static struct sti_fetch_row *const row = &f.rows[0];
static struct sti_request request;
static _Atomic bool has_contact, log_matches;

static bool can_redirect(struct sti_replication_partition *part, int32_t node, int64_t offset)
{
    (void)part;
    (void)node;
    (void)offset;
    return has_contact;
}

static uint64_t serve_until(struct sti_replication_partition *part, uint32_t generation)
{
    (void)part;
    (void)generation;
    if (!log_matches) {
        return 0;
    }
    return has_contact ? sti_now_us(&fix->host) + SOON_US : 1;
}

static void commit(uint8_t *command, const size_t *len)
{
    struct sti_err err;
    uint64_t index;

    assert_int_equal(fake_metadata_commit(fix->fm, command, *len, &index, &err), STI_OK);
    free(command);
}

static void join_second(void)
{
    const struct catalog_listener listener = {.name = "kafka", .host = "second", .port = 9092};
    const struct catalog_node node = {.id = SECOND,
                                      .disk_id = {SECOND},
                                      .incarnation = 100 + SECOND,
                                      .level = CATALOG_LEVEL,
                                      .listeners = &listener,
                                      .listener_count = 1,
                                      .address = "",
                                      .rack = "b",
                                      .version = ""};
    size_t len;
    commit(catalog_encode_register(&(struct catalog_register){.node = &node}, &len), &len);
}

static void set_watermark(int64_t offset)
{
    struct fake_replication_partition part = fake_replication_partition(fix->fr, "t", 0);
    part.ops->set_high_watermark(part.ctx, part.role.generation, offset, 2, 0);
}

static void elect(int32_t leader)
{
    fix_role(fix, "t", 0, leader, 2);
    set_watermark(2);
}

static int setup(void **state)
{
    *state = fix = fix_new();
    fix->conf.cluster.rack = "a";
    fix->fr->vtable.can_redirect = can_redirect;
    fix->fr->vtable.serve_until = serve_until;
    has_contact = true;
    log_matches = true;
    request = broker_internal_request;
    request.listener = "kafka";
    cl_start(fix);
    join_second();
    cl_create(fix, "t", cl_self, 1);
    FAKE_SET(fix->fr, hold, true);

    for (int i = 0; i < 3; i++) {
        fix_produce(fix, "t", 0, 1);
    }

    elect(SELF);
    return 0;
}

static void prepare(const char *rack, int64_t offset, uint32_t max_wait_ms)
{
    fetch_init(&f, max_wait_ms);
    fetch_add(&f, "t", 0, offset);
    f.call.rack = rack;
    f.call.request = &request;
}

static void send_next(void)
{
    f.done.raised = 0;
    f.call.state[0] = f.call.state[1] = NULL;
    fetch_send(fix, &f);
}

static void watch_begin(void)
{
    f.call.watch = fix->vt->watch_open(fix->self);
    assert_int_equal(fix->vt->watch_update(fix->self, f.call.watch, row), STI_OK);
}

/* Wait for the fetch, and check its row. */
#define assert_row(code, replica, next)                                                            \
    do {                                                                                           \
        fetch_wait(&f);                                                                            \
        assert_int_equal(f.call.row_count, 1);                                                     \
        assert_int_equal(row->status, code);                                                       \
        assert_int_equal(row->preferred_replica, replica);                                         \
        assert_int_equal(row->next_offset, next);                                                  \
        sti_fetch_release(&f.call);                                                                \
    } while (0)

static void fetch(const char *rack, int64_t offset)
{
    prepare(rack, offset, LONG_MS);
    send_next();
}

static void test_a_leader_redirects(void **state)
{
    (void)state;

    fetch("b", 0);
    assert_row(STI_OK, SECOND, 0);

    fetch("b", 4);
    assert_row(STI_E_OFFSET_OUT_OF_RANGE, -1, 4);
    prepare("b", 2, LONG_MS);
    watch_begin();

    for (int i = 0; i < 2; i++) { /* the row does not wait at the end of the log */
        send_next();
        assert_row(STI_OK, SECOND, 2);
    }

    fix->vt->watch_close(fix->self, f.call.watch);
    fix_wait_metric(fix, "streamit_fetch_redirects_total", 3);
}

static void test_a_leader_serves_without_a_suitable_follower(void **state)
{
    static const char *const racks[] = {NULL, "", "a", "c"};
    (void)state;

    for (size_t i = 0; i < countof(racks); i++) {
        fetch(racks[i], 0);
        assert_row(STI_OK, -1, 2);
    }

    for (int reason = 0; reason < 3; reason++) {
        has_contact = reason != 0;
        request.listener = reason == 1 ? "other" : "kafka";
        fix->conf.requests.follower_reads = reason != 2;
        prepare("b", 0, 0);
        send_next();
        assert_row(STI_OK, -1, 2);
    }
}

static void test_a_follower_serves_below_its_watermark(void **state)
{
    (void)state;

    elect(SECOND);
    fetch("a", 0);
    assert_row(STI_OK, -1, 2);

    fix_wait_metric(fix, "streamit_fetch_follower_bytes_total", row->bytes);
    prepare("a", 3, 0);
    send_next();
    assert_row(STI_OK, -1, 3);

    fetch("a", 2);
    fix_wait_delayed(fix, 1);
    set_watermark(3);
    assert_row(STI_OK, -1, 3);
}

static void test_a_follower_leaves_errors_to_the_leader(void **state)
{
    (void)state;

    fix_role(fix, "t", 0, SECOND, 2);
    fetch("a", 0);
    assert_row(STI_E_NOT_LEADER, SECOND, 0); /* it has no watermark of this leader yet */

    set_watermark(2);
    fetch(NULL, 0);
    assert_row(STI_E_NOT_LEADER, -1, 0);

    fetch("c", 0);
    assert_row(STI_E_NOT_LEADER, SECOND, 0);
    fetch("a", 4);
    assert_row(STI_E_NOT_LEADER, SECOND, 4);

    prepare("a", 0, 0);
    row->leader_epoch = 0;
    send_next();
    assert_row(STI_E_NOT_LEADER, -1, 0);

    fake_storage_move_start(fix->fs, "t", 0, 1); /* only the read notices this */
    fetch("a", 0);
    assert_row(STI_E_NOT_LEADER, SECOND, 0);

    FAKE_SET(fix->fs, read_status, STI_E_IO);
    fetch("a", 1);
    assert_row(STI_E_NOT_LEADER, SECOND, 1);
}

static void test_waits_end_without_the_leader(void **state)
{
    (void)state;

    elect(SECOND);
    fetch("a", 2);
    fix_wait_delayed(fix, 1);
    has_contact = false;
    assert_row(STI_E_NOT_LEADER, SECOND, 2);

    has_contact = true;
    prepare("a", 2, 0);
    watch_begin();
    send_next();
    assert_row(STI_OK, -1, 2); /* the row is quiet from now on */

    f.call.max_wait_ms = LONG_MS;
    send_next();
    fix_wait_delayed(fix, 1);
    has_contact = false;
    assert_row(STI_E_NOT_LEADER, SECOND, 2);

    fix->vt->watch_close(fix->self, f.call.watch);
}

/* A stop waits for them, also if a fetch from the leader has failed meanwhile. */
static void test_a_follower_remembers_its_consumers(void **state)
{
    (void)state;

    elect(SECOND);
    uint64_t before_us = sti_now_us(&fix->host);
    fetch("a", 0);
    assert_row(STI_OK, -1, 2);

    log_matches = false;
    fetch("a", 2);
    assert_row(STI_E_NOT_LEADER, SECOND, 2);

    struct broker_topic **topics;
    int32_t at = 0;
    assert_int_equal(broker_table_all(fix->self, &topics), 1);
    struct broker_partition *part = broker_partition_next(topics[0], &at);
    assert_true(broker_follower_has_consumers(part, before_us));

    broker_partition_unref(part);
    broker_topic_unref(topics[0]);
    free(topics);
}

static void append_done(struct sti_replica_append *op, int status, const struct sti_err *err)
{
    (void)status;
    (void)err;
    flag_raise(op->user);
}

/* The cluster state of this node does not have the topic of the transactions yet. */
static void test_a_follower_hides_the_first_transaction(void **state)
{
    struct sti_batch_builder *builder;
    struct flag done = {0};
    const uint8_t *data;
    size_t len;
    (void)state;

    elect(SECOND);
    struct fake_replication_partition part = fake_replication_partition(fix->fr, "t", 0);
    assert_int_equal(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL), STI_OK);
    assert_int_equal(sti_batch_builder_append(builder, 1, NULL, 0, "v", 1, NULL, 0, NULL), STI_OK);

    sti_batch_builder_producer(builder, producer_id_transactional(1, 0), 0, 0);
    assert_int_equal(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);
    sti_batch_set_transactional((uint8_t *)(uintptr_t)data + STI_BATCH_PATCH_LEN, len, true);
    sti_batch_patch((uint8_t *)(uintptr_t)data, 3, len, part.role.leader_epoch);

    const struct sti_slice slice = sti_slice_borrow(data, len);
    struct sti_replica_append op = {.struct_size = sizeof op,
                                    .leader_epoch = part.role.leader_epoch,
                                    .slices = &slice,
                                    .slice_count = 1,
                                    .done = append_done,
                                    .user = &done};
    assert_int_equal(part.ops->append(part.ctx, &op), STI_OK);

    flag_wait(&done, 1);
    sti_batch_builder_free(builder);
    set_watermark(4);
    prepare("a", 0, LONG_MS);
    f.call.isolation = STI_READ_COMMITTED;
    send_next();
    assert_row(STI_OK, -1, 3);
    assert_int_equal(row->high_watermark, 4);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(a_leader_redirects),
        TEST(a_leader_serves_without_a_suitable_follower),
        TEST(a_follower_serves_below_its_watermark),
        TEST(a_follower_leaves_errors_to_the_leader),
        TEST(waits_end_without_the_leader),
        TEST(a_follower_remembers_its_consumers),
        TEST(a_follower_hides_the_first_transaction),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
