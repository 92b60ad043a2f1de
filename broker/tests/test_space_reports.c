/* test_space_reports.c -- the reports of disk and replica sizes, and the moves that need them. */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "broker/cluster/cluster.h"
#include "broker/cluster/space.h"
#include "cluster_fixture.h"

/* Each disk has TOTAL bytes. Producers are slowed below 100,000 free bytes, and refused below
 * 50,000. Each of these levels ends a quarter of their distance above where it began. */
enum {
    TOTAL = 1000000,
    RESERVED = 112500,    /* the slowing ends here, and a copy leaves this much free */
    REFUSE_UNTIL = 62500, /* the refusal ends here; a copy that producers need leaves this much */
    TOO_LITTLE = 50,      /* the batch of `replicate` does not fit into this */
    ENOUGH = 500,         /* but into this */
    NO_REPLICA = -1
};

#define WAIT_UNTIL(condition)                                                                      \
    for (int waited_ms = 0; !(condition); waited_ms++) {                                           \
        assert_true(waited_ms < FIX_PATIENCE_S * 1000);                                            \
        usleep(1000);                                                                              \
    }

/* What each of the other nodes responds, by node ID. */
static struct report {
    Streamit__Internal__SpaceResponse message;
    Streamit__Internal__DiskSpace disk, *disks;
    int32_t partition;
    uint64_t size;
    protobuf_c_boolean behind;
} reports[NODES + 1];

/* Set the report of another node. @param size  of its replica of t-0, or NO_REPLICA */
static void set_report(struct fixture *fix, int32_t node, uint64_t free_bytes, int64_t size)
{
    static char storage[] = "storage_mmap";
    static uint8_t id[] = "0123456789abcdef";
    struct report *r = &reports[node];
    size_t count = size != NO_REPLICA;

    pthread_mutex_lock(&fix->fp->mu);
    *r = (struct report){.message = STREAMIT__INTERNAL__SPACE_RESPONSE__INIT,
                         .disk = STREAMIT__INTERNAL__DISK_SPACE__INIT,
                         .disks = &r->disk,
                         .size = (uint64_t)size};
    r->disk.storage = storage;
    r->disk.total_bytes = TOTAL;
    r->disk.free_bytes = free_bytes;
    r->disk.reserved_bytes = RESERVED;

    r->message.n_disks = 1;
    r->message.disks = &r->disks;
    r->message.topic_ids = (ProtobufCBinaryData){.len = 16 * count, .data = id};
    r->message.n_partitions = r->message.n_sizes = r->message.n_behind = count;
    r->message.partitions = &r->partition;
    r->message.sizes = &r->size;
    r->message.behind = &r->behind;
    fix->fp->reports[node] = &r->message.base;
    pthread_mutex_unlock(&fix->fp->mu);
}

/* Change a field of a report while the broker may read it. */
#define REPORT_SET(fix, node, field, value)                                                        \
    do {                                                                                           \
        pthread_mutex_lock(&(fix)->fp->mu);                                                        \
        reports[node].field = (value);                                                             \
        pthread_mutex_unlock(&(fix)->fp->mu);                                                      \
    } while (0)

static bool is_member(struct fixture *fix, int32_t node)
{
    struct broker_controller *c = &((struct broker *)fix->self)->cluster->controller;

    pthread_mutex_lock(&c->mu);
    bool found = broker_member_find(c, node) != NULL;
    pthread_mutex_unlock(&c->mu);
    return found;
}

static void set_free_bytes(struct fixture *fix, uint64_t bytes)
{
    FAKE_SET(fix->fs, space_free, bytes);
    WAIT_UNTIL(broker_disk_free_bytes(broker_disk_find(fix->self, "storage_mmap")) == bytes);
}

static int setup(void **state)
{
    struct fixture *fix = *state = fix_new();

    fix->conf.limits.disk.check_interval_ms = 10;
    fix->conf.defaults.retention_ms = -1;
    FAKE_SET(fix->fs, space_total, TOTAL);
    FAKE_SET(fix->fs, space_free, TOTAL);
    cl_start(fix);
    WAIT_UNTIL(is_member(fix, THIRD));
    return 0;
}

/* ---- reports -------------------------------------------------------------------------------- */

struct collection {
    struct broker_space_waiter waiter;
    const struct catalog_space *space;
    struct flag done;
};

static void on_collected(struct broker_space_waiter *waiter, const struct catalog_space *space)
{
    struct collection *c = STI_CONTAINER_OF(waiter, struct collection, waiter);
    c->space = space;
    flag_raise(&c->done);
}

/* Ask all nodes for new reports, and wait for them. @return a reference */
static const struct catalog_space *collect(struct fixture *fix)
{
    struct collection c = {.waiter.done = on_collected};

    broker_space_await(fix->self, &c.waiter);
    flag_wait(&c.done, 1);
    return c.space;
}

/* The number of nodes that have reported, with this one. Releases `space`. */
static uint32_t count_reports(const struct catalog_space *space)
{
    uint32_t count = space == NULL ? 0 : space->count;
    broker_space_unref(space);
    return count;
}

static void test_only_sizes_lists_the_replicas(void **state)
{
    struct fixture *fix = *state;

    cl_create(fix, "t", cl_self, 1);
    (void)fix_produce(fix, "t", 0, 3);
    set_free_bytes(fix, 700000);

    for (size_t replicas = 0; replicas <= 1; replicas++) {
        uint8_t data[512];
        size_t len;
        assert_int_equal(fake_peer_ask(fix->fp, replicas ? "sizes" : "disks", "", 0, data, &len),
                         STI_OK);

        Streamit__Internal__SpaceResponse *m =
            streamit__internal__space_response__unpack(NULL, len, data);
        assert_string_equal(m->disks[0]->storage, "storage_mmap");
        assert_int_equal(m->disks[0]->free_bytes, 700000);
        assert_int_equal(m->disks[0]->reserved_bytes, RESERVED);
        assert_int_equal(m->n_sizes, replicas);

        if (replicas > 0) {
            assert_int_equal(m->sizes[0], fix_partition(fix, "t", 0).bytes);
            assert_false(m->behind[0]);
        }
        streamit__internal__space_response__free_unpacked(m, NULL);
    }
}

static void test_old_fenced_and_malformed_nodes_have_no_report(void **state)
{
    struct fixture *fix = *state;

    /* SECOND has no report, like a node of an older version. */
    set_report(fix, THIRD, 500000, 7);
    const struct catalog_space *space = collect(fix);
    assert_int_equal(space->count, 2);
    assert_int_equal(space->nodes[1].node, THIRD);
    assert_int_equal(space->nodes[1].disks[0].free_bytes, 500000);
    assert_int_equal(space->nodes[1].replicas[0].bytes, 7);
    broker_space_unref(space);

    /* A partition without its size is malformed. */
    REPORT_SET(fix, THIRD, message.n_sizes, 0);
    assert_int_equal(count_reports(collect(fix)), 1);

    set_report(fix, THIRD, 500000, 7);
    cl_fence(fix, THIRD);
    assert_int_equal(count_reports(collect(fix)), 1);
}

static void test_replicas_are_collected_on_demand(void **state)
{
    struct fixture *fix = *state;

    set_report(fix, SECOND, 500000, 7);

    /* The first call finds nothing, but orders the reports. */
    assert_null(broker_space_get(fix->self, BROKER_SPACE_REPLICAS));
    WAIT_UNTIL(count_reports(broker_space_get(fix->self, BROKER_SPACE_REPLICAS)) == 2);
}

/* ---- copies --------------------------------------------------------------------------------- */

struct append {
    struct sti_replica_append op;
    int status;
    struct flag done;
};

static void on_appended(struct sti_replica_append *op, int status, const struct sti_err *err)
{
    struct append *append = STI_CONTAINER_OF(op, struct append, op);
    (void)err;
    append->status = status;
    flag_raise(&append->done);
}

/* Append one record to t-0 as a follower. @return the status */
static int replicate(struct fixture *fix, uint8_t offset)
{
    struct fake_replication_partition part = fake_replication_partition(fix->fr, "t", 0);
    struct produce_call p;

    /* The CRC covers neither the base offset nor the leader epoch. */
    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 1, 100, 0);
    p.bytes[0][7] = offset;
    memset(p.bytes[0] + 12, 0, 4);

    struct append append = {.op = {.struct_size = sizeof append.op,
                                   .leader_epoch = part.role.leader_epoch,
                                   .slices = p.slices,
                                   .slice_count = 1,
                                   .done = on_appended}};
    assert_int_equal(part.ops->append(part.ctx, &append.op), STI_OK);
    flag_wait(&append.done, 1);
    free(p.bytes[0]);
    return append.status;
}

static void test_a_copy_pauses_before_producers_are_slowed(void **state)
{
    struct fixture *fix = *state;

    cl_create(fix, "t", cl_second, 1);
    cl_move(fix, cl_second_self, 2);
    fix_wait_idle(fix);

    set_free_bytes(fix, RESERVED + TOO_LITTLE);
    assert_int_equal(replicate(fix, 0), STI_E_UNAVAILABLE);
    assert_int_equal(test_host_wait_logged(fix->th, "copy_paused", 1), 1);
    assert_int_equal(test_host_logged(fix->th, "disk_low"), 0);

    set_free_bytes(fix, RESERVED + ENOUGH);
    assert_int_equal(test_host_wait_logged(fix->th, "copy_resumed", 1), 1);
    assert_int_equal(replicate(fix, 0), STI_OK);

    /* Producers wait for a replica that is in sync, so it does not pause. */
    cl_in_sync(fix, cl_second_self, 2);
    WAIT_UNTIL(fake_replication_partition(fix->fr, "t", 0).role.isr_count == 2);
    set_free_bytes(fix, RESERVED - TOO_LITTLE);
    assert_int_equal(replicate(fix, 1), STI_OK);
}

static void test_a_copy_that_producers_need_pauses_later(void **state)
{
    struct fixture *fix = *state;

    cl_create(fix, "t", cl_second, 1);
    cl_move(fix, (const int32_t[]){SECOND, THIRD}, 2);
    cl_in_sync(fix, (const int32_t[]){SECOND, THIRD}, 2);
    assert_int_equal(fix_alter(fix, "t", -1, "min.insync.replicas", "2"), STI_OK);
    cl_move(fix, cl_second_self, 2);
    fix_wait_idle(fix);

    /* Two replicas are in sync, so producers do not need this copy. */
    set_free_bytes(fix, REFUSE_UNTIL + ENOUGH);
    assert_int_equal(replicate(fix, 0), STI_E_UNAVAILABLE);

    /* Now they do, and it may use the reserve. */
    cl_fence(fix, THIRD);
    WAIT_UNTIL(fake_replication_partition(fix->fr, "t", 0).role.isr_count == 1);
    assert_int_equal(replicate(fix, 0), STI_OK);

    set_free_bytes(fix, REFUSE_UNTIL + TOO_LITTLE);
    assert_int_equal(replicate(fix, 1), STI_E_UNAVAILABLE);
}

/* ---- plans ---------------------------------------------------------------------------------- */

static struct {
    struct sti_cluster_change call;
    struct sti_cluster_report report; /* its pointers are invalid */
    struct sti_node_bytes nodes[NODES + 1];
    struct sti_replica_copy copy;
    struct flag done;
} last;

static void on_report(struct sti_cluster_change *call, const struct sti_cluster_report *from)
{
    (void)call;
    last.report = *from;

    for (uint32_t i = 0; i < from->node_count; i++) {
        last.nodes[from->nodes[i]->node_id] = *from->nodes[i];
    }
    if (from->copy_count > 0) {
        last.copy = *from->copies[0];
    }
}

static void on_changed(struct sti_cluster_change *call)
{
    (void)call;
    flag_raise(&last.done);
}

/* Run a change, and keep its results in `last`. @return its status */
static int change(struct fixture *fix, struct sti_cluster_change call)
{
    memset(&last, 0, sizeof last);
    last.call = call;
    last.call.struct_size = sizeof call;
    last.call.visit = on_report;
    last.call.done = on_changed;

    assert_int_equal(fix->vt->change_cluster(fix->self, &last.call, NULL), STI_OK);
    flag_wait(&last.done, 1);
    return last.call.status;
}

/* Move t-0 to one node, or cancel its move with NULL, as Kafka's clients do. @return its status */
static int move_listed(struct fixture *fix, const int32_t *node)
{
    struct sti_cluster_row row = {
        .struct_size = sizeof row, .topic = "t", .replicas = node, .replica_count = node != NULL};
    struct sti_cluster_row *rows[] = {&row};
    const struct sti_cluster_change call = {
        .operation = STI_CLUSTER_MOVE, .rows = rows, .row_count = 1};

    assert_int_equal(change(fix, call), STI_OK);
    last.call.rows = NULL;
    return row.status;
}

static bool is_moving(struct fixture *fix)
{
    uint8_t id[16];
    return cl_agreed(fix, id).target > 0;
}

static bool second_is_leaving(struct fixture *fix)
{
    const struct catalog_image *image = catalog_get(((struct broker *)fix->self)->catalog);
    bool leaving = catalog_node(image, SECOND)->leaving;
    catalog_unref(image);
    return leaving;
}

static const int32_t third[] = {THIRD};
static const struct sti_cluster_change remove_second = {.operation = STI_CLUSTER_REMOVE,
                                                        .node_id = SECOND};

static void test_new_partitions_avoid_a_nearly_full_disk(void **state)
{
    struct fixture *fix = *state;
    struct topic_call t;

    set_report(fix, SECOND, 150000, NO_REPLICA);
    set_report(fix, THIRD, TOTAL, NO_REPLICA);
    assert_int_equal(count_reports(collect(fix)), 3);

    topic_call_init(&t, "t", 3);
    t.call.replication = 1;
    assert_int_equal(topic_call_run(fix, fix->vt->create_topic, &t), STI_OK);
    assert_int_equal(count_reports(collect(fix)), 3);
    assert_int_equal(fix_alter(fix, "t", 6, NULL, NULL), STI_OK);

    const struct catalog_image *image = catalog_get(((struct broker *)fix->self)->catalog);
    assert_int_equal(catalog_replicas_on(image, SECOND), 0);
    assert_int_equal(catalog_replicas_on(image, THIRD), 3);
    catalog_unref(image);
}

static void test_moves_that_do_not_fit_are_refused(void **state)
{
    struct fixture *fix = *state;
    const struct sti_cluster_change calls[] = {
        remove_second,
        {.operation = STI_CLUSTER_MOVE, .topic = "t", .replication = 2},
        {.operation = STI_CLUSTER_MOVE, .topic = "t", .replicas = third, .replica_count = 1}};

    /* The replica would leave 100,000 bytes free on either target, which is less than RESERVED. */
    cl_create(fix, "t", cl_second, 1);
    set_free_bytes(fix, 400000);
    set_report(fix, SECOND, 700000, 300000);
    set_report(fix, THIRD, 400000, NO_REPLICA);

    for (size_t i = 0; i < countof(calls); i++) {
        assert_int_equal(change(fix, calls[i]), STI_E_PRECONDITION);
    }
    assert_non_null(strstr(last.call.err.msg, "node 3"));
    assert_int_equal(move_listed(fix, third), STI_E_INVALID_ARGUMENT);
    assert_false(is_moving(fix) || second_is_leaving(fix));

    /* The very next call sees the space. */
    set_report(fix, THIRD, 500000, NO_REPLICA);
    assert_int_equal(move_listed(fix, third), STI_OK);
    assert_true(is_moving(fix));
}

static void test_a_dry_run_shows_each_node_before_and_after(void **state)
{
    struct fixture *fix = *state;
    struct sti_cluster_change call = remove_second;

    cl_create(fix, "t", cl_second, 1);
    set_free_bytes(fix, 200000);
    set_report(fix, SECOND, 700000, 300000);
    set_report(fix, THIRD, 900000, NO_REPLICA);

    call.flags = STI_CLUSTER_VALIDATE_ONLY;
    assert_int_equal(change(fix, call), STI_OK);
    assert_int_equal(last.nodes[SECOND].before_bytes, 300000);
    assert_int_equal(last.nodes[SECOND].after_bytes, 0);
    assert_int_equal(last.nodes[THIRD].after_bytes, 300000);
    assert_int_equal(last.nodes[THIRD].free_bytes, 900000);
    assert_false(second_is_leaving(fix));
}

static void test_progress_has_the_bytes_and_the_time_left(void **state)
{
    struct fixture *fix = *state;
    const struct sti_cluster_change progress = {.operation = STI_CLUSTER_PROGRESS};

    cl_create(fix, "t", cl_second, 1);
    cl_move(fix, third, 1);
    set_report(fix, SECOND, 700000, 300000);
    set_report(fix, THIRD, 900000, 100000);
    REPORT_SET(fix, THIRD, message.copy_bytes_per_s, 50000);

    assert_int_equal(change(fix, progress), STI_OK);
    assert_int_equal(last.call.changed, 1);
    assert_int_equal(last.copy.node_id, THIRD);
    assert_int_equal(last.copy.total_bytes, 300000);
    assert_int_equal(last.copy.copied_bytes, 100000);
    assert_int_equal(last.report.left_ms, 4000); /* 200,000 bytes at 50,000 per second */

    REPORT_SET(fix, THIRD, message.copies_paused, true);
    assert_int_equal(change(fix, progress), STI_OK);
    assert_true(last.copy.paused);
    assert_int_equal(last.report.left_ms, 0);
}

static void test_a_cancellation_ends_the_removal_that_caused_the_move(void **state)
{
    struct fixture *fix = *state;
    const struct sti_cluster_change cancel = {.operation = STI_CLUSTER_CANCEL};

    /* The move has not begun yet. */
    cl_create(fix, "t", cl_second, 1);
    assert_int_equal(change(fix, remove_second), STI_OK);
    assert_int_equal(change(fix, cancel), STI_OK);
    assert_int_equal(last.report.removals_cancelled, 1);
    assert_false(second_is_leaving(fix));

    /* The move is in progress, and a client of Kafka cancels it. */
    cl_move(fix, third, 1);
    assert_int_equal(change(fix, remove_second), STI_OK);
    assert_int_equal(move_listed(fix, NULL), STI_OK);
    assert_false(is_moving(fix) || second_is_leaving(fix));
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(test_only_sizes_lists_the_replicas),
        TEST(test_old_fenced_and_malformed_nodes_have_no_report),
        TEST(test_replicas_are_collected_on_demand),
        TEST(test_a_copy_pauses_before_producers_are_slowed),
        TEST(test_a_copy_that_producers_need_pauses_later),
        TEST(test_new_partitions_avoid_a_nearly_full_disk),
        TEST(test_moves_that_do_not_fit_are_refused),
        TEST(test_a_dry_run_shows_each_node_before_and_after),
        TEST(test_progress_has_the_bytes_and_the_time_left),
        TEST(test_a_cancellation_ends_the_removal_that_caused_the_move),
    };
    return cmocka_run_group_tests_name("broker_space_reports", tests, NULL, NULL);
}
