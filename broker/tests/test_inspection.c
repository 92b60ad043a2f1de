/* test_inspection.c -- a follower that receives a corrupted batch makes its leader check it.
 *
 * Nodes 1 and 2 have the replicas of the topic "t". The broker runs on a virtual host.
 */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "broker/cluster/cluster.h"
#include "cluster_fixture.h"
#include "virtual_cluster.h"

enum { US = 1000000, MOMENT_US = 1000, END = 3 };

static uint8_t topic_id[] = "0123456789abcdef";

static struct {
    struct fixture *fix;
    unsigned checks;   /* calls of storage's `inspect` */
    int64_t offset;    /* of the last check or request */
    time_t check_s;    /* the duration of a check */
    bool is_corrupt;   /* a check of t-0 finds corruption */
    unsigned requests; /* that the broker has sent */
    int status;        /* of the last response of the broker */
} test;

static void on_inspect(struct sti_storage_partition *store, int64_t offset)
{
    (void)store;
    test.checks++;
    test.offset = offset;

    (void)nanosleep(&(struct timespec){.tv_sec = test.check_s}, NULL);
    if (test.is_corrupt) {
        fake_storage_corrupt(test.fix->fs, "t", 0);
    }
}

static void on_respond(struct sti_peer_incoming *incoming, int status, const struct sti_err *err,
                       const struct sti_slice *response, uint32_t count)
{
    (void)incoming;
    (void)err;
    (void)response;
    (void)count;
    test.status = status;
}

int __real_broker_query_send(struct broker *broker, int32_t node_id, struct sti_peer_call *call,
                             const ProtobufCMessage *message);
int __wrap_broker_query_send(struct broker *broker, int32_t node_id, struct sti_peer_call *call,
                             const ProtobufCMessage *message);

/* The leader runs an older version. */
int __wrap_broker_query_send(struct broker *broker, int32_t node_id, struct sti_peer_call *call,
                             const ProtobufCMessage *message)
{
    if (strcmp(call->method, "inspect") != 0) {
        return __real_broker_query_send(broker, node_id, call, message);
    }

    assert_int_equal(node_id, SECOND);
    test.requests++;
    test.offset = ((const Streamit__Internal__InspectRequest *)(const void *)message)->offset;
    call->done(call, STI_E_UNSUPPORTED, NULL);
    return STI_OK;
}

/* This node leads t-0 and t-1, which have END records each, and follows in t-2. */
static int setup(void **state)
{
    struct fixture *fix = *state = virtual_cluster_new();

    memset(&test, 0, sizeof test);
    test.fix = fix;
    fix->fs->vtable.inspect = on_inspect;
    fix->fp->vtable.respond = on_respond;
    fix->conf.defaults.retention_ms = -1;
    virtual_cluster_start(fix, CATALOG_LEVEL);

    const struct catalog_create create = {
        .name = "t",
        .id = topic_id,
        .partitions = 3,
        .replication = 2,
        .replicas = (const int32_t[]){SELF, SECOND, SELF, SECOND, SECOND, SELF}};
    struct sti_err err;
    uint64_t index;
    size_t len;
    uint8_t *command = catalog_encode_create(&create, &len);
    assert_int_equal(fake_metadata_commit(fix->fm, command, len, &index, &err), STI_OK);
    free(command);

    fix_wait_idle(fix);
    (void)fix_produce(fix, "t", 0, END);
    (void)fix_produce(fix, "t", 1, END);
    return 0;
}

/* @return the status of the response */
static int call(int32_t from, const void *request, size_t len)
{
    const struct sti_slice slice = sti_slice_borrow(request, len);
    struct sti_peer_incoming incoming = {.struct_size = sizeof incoming,
                                         .from_node = from,
                                         .service = "cluster",
                                         .method = "inspect",
                                         .request = &slice,
                                         .request_count = 1};

    test.fix->fp->service.handle(test.fix->fp->service.ctx, &incoming);
    virtual_host_run(vh, MOMENT_US);
    return test.status;
}

static int complain(int32_t from, int32_t partition, int64_t offset)
{
    Streamit__Internal__InspectRequest m = STREAMIT__INTERNAL__INSPECT_REQUEST__INIT;
    uint8_t data[64];

    m.topic_id = (ProtobufCBinaryData){.len = 16, .data = topic_id};
    m.partition = partition;
    m.offset = offset;
    return call(from, data, protobuf_c_message_pack(&m.base, data));
}

/* True if a request after this time causes a check. */
static bool is_checked_after(int32_t partition, uint64_t seconds)
{
    unsigned checks = test.checks;

    virtual_host_run(vh, seconds * US);
    assert_int_equal(complain(SECOND, partition, 0), STI_OK);
    return test.checks > checks;
}

/* ---- the leader ------------------------------------------------------------------------------ */

static void test_only_what_storage_finds_has_an_effect(void **state)
{
    struct fixture *fix = *state;
    uint8_t id[16];
    int32_t epoch = cl_agreed(fix, id).epoch;

    assert_int_equal(complain(SECOND, 0, END - 1), STI_OK);
    assert_int_equal(test.checks, 1);
    assert_int_equal(test.offset, END - 1);
    assert_int_equal(fix_produce(fix, "t", 0, 1), END);
    assert_int_equal(cl_agreed(fix, id).epoch, epoch);

    test.is_corrupt = true;
    assert_true(is_checked_after(0, 10));
    cl_wait_leader(fix, SECOND);
}

static void test_implausible_requests_are_refused(void **state)
{
    (void)state;

    assert_int_equal(call(SECOND, "\xff", 1), STI_E_INVALID_ARGUMENT);
    assert_int_equal(call(SECOND, "", 0), STI_E_INVALID_ARGUMENT);
    assert_int_equal(complain(SECOND, -1, 0), STI_E_UNKNOWN_PARTITION);
    assert_int_equal(complain(SECOND, 3, 0), STI_E_UNKNOWN_PARTITION);
    assert_int_equal(complain(THIRD, 0, 0), STI_E_PRECONDITION);
    assert_int_equal(complain(SECOND, 0, -1), STI_E_PRECONDITION);
    assert_int_equal(complain(SECOND, 0, END), STI_E_PRECONDITION);

    cl_elect(test.fix, SECOND);
    fix_settle(test.fix, "t", 0);
    assert_int_equal(complain(SECOND, 0, 0), STI_E_PRECONDITION);
    assert_int_equal(test.checks, 0);
}

static void test_the_pause_of_a_partition_doubles_up_to_a_limit(void **state)
{
    static const uint64_t pauses_s[] = {10, 20, 40, 80, 160, 320, 640, 1280, 2560, 2560};
    (void)state;

    assert_true(is_checked_after(0, 0));
    for (size_t i = 0; i < countof(pauses_s); i++) {
        assert_false(is_checked_after(0, pauses_s[i] - 1));
        assert_true(is_checked_after(0, 1));
    }
    assert_true(is_checked_after(1, 0));

    /* It starts again once the follower has been silent for as long. */
    assert_true(is_checked_after(0, 2 * 2560 + 1));
    assert_true(is_checked_after(0, 10));
}

static void test_a_node_checks_for_a_tenth_of_its_time(void **state)
{
    (void)state;

    test.check_s = 2;
    assert_true(is_checked_after(0, 0));
    assert_false(is_checked_after(1, 1));
    assert_false(is_checked_after(1, 18));

    test.check_s = 0;
    assert_true(is_checked_after(1, 1));
}

/* ---- the follower ---------------------------------------------------------------------------- */

static void append_done(struct sti_replica_append *op, int status, const struct sti_err *err)
{
    (void)err;
    *(int *)op->user = status;
}

/* Bytes of a batch. */
enum { INTACT = -1, IN_OFFSET = 7, IN_LENGTH = 10, IN_EPOCH = 15, IN_MAGIC = 16, IN_RECORDS = 69 };

/* Append two batches of the leader to t-2, with one record each.
 * @param flipped  the byte of the second one that is wrong */
static int receive(struct fixture *fix, int64_t offset, int flipped)
{
    struct fake_replication_partition part = fake_replication_partition(fix->fr, "t", 2);
    struct produce_call batches;

    produce_init(&batches, STI_ACKS_QUORUM);
    for (int i = 0; i < 2; i++) {
        produce_add(&batches, "t", 2, 1, 10, 1000);
        batches.slices[i] = sti_slice_borrow(batches.bytes[i], batches.slices[i].len);
        sti_batch_patch(batches.bytes[i], offset + i, batches.slices[i].len,
                        part.role.leader_epoch);
    }
    if (flipped != INTACT) {
        batches.bytes[1][flipped] ^= 0x10;
    }

    int status = STI_E_TIMED_OUT;
    struct sti_replica_append op = {.struct_size = sizeof op,
                                    .leader_epoch = part.role.leader_epoch,
                                    .slices = batches.slices,
                                    .slice_count = 2,
                                    .done = append_done,
                                    .user = &status};
    int rc = part.ops->append(part.ctx, &op);
    virtual_host_run(vh, MOMENT_US);

    free(batches.bytes[0]);
    free(batches.bytes[1]);
    return rc != STI_OK ? rc : status;
}

static void test_a_follower_names_the_corrupted_batch(void **state)
{
    static const int places[] = {IN_OFFSET, IN_LENGTH, IN_EPOCH, IN_MAGIC, IN_RECORDS};
    struct fixture *fix = *state;

    for (unsigned i = 0; i < countof(places); i++) {
        int64_t end = 2 * (int64_t)i;
        assert_int_not_equal(receive(fix, end, places[i]), STI_OK);
        assert_int_equal(test.offset, end + 1);

        virtual_host_run(vh, US);
        assert_int_equal(receive(fix, end, INTACT), STI_OK);
        assert_int_equal(test.requests, i + 1);
    }
}

static void test_a_follower_asks_once_a_second(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(receive(fix, 0, IN_RECORDS), STI_E_CORRUPT_BATCH);
    virtual_host_run(vh, US - 2 * MOMENT_US);
    assert_int_equal(receive(fix, 0, IN_RECORDS), STI_E_CORRUPT_BATCH);
    assert_int_equal(test.requests, 1);

    assert_int_equal(receive(fix, 0, IN_RECORDS), STI_E_CORRUPT_BATCH);
    assert_int_equal(test.requests, 2);
}

static bool refuses_appends(struct fixture *fix)
{
    struct broker_partition *part = NULL;
    assert_int_equal(broker_lookup(fix->self, "t", topic_id, 2, &part, NULL), STI_OK);

    bool refuses = broker_partition_snapshot(part).refuses_appends;
    broker_partition_unref(part);
    return refuses;
}

/* The controller replaces a follower that refuses appends. Its successor would get the same batch. */
static void test_a_follower_blames_itself_only_for_a_failed_write(void **state)
{
    struct fixture *fix = *state;

    FAKE_SET(fix->fs, append_status, STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(receive(fix, 0, INTACT), STI_E_RESOURCE_EXHAUSTED);
    assert_true(refuses_appends(fix));

    FAKE_SET(fix->fs, append_status, STI_OK);
    assert_int_equal(receive(fix, 0, INTACT), STI_OK);
    assert_false(refuses_appends(fix));

    /* The first batch is a duplicate, so no successful write follows the refusal. */
    assert_int_equal(receive(fix, 1, IN_OFFSET), STI_E_PRECONDITION);
    assert_false(refuses_appends(fix));
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, virtual_cluster_teardown)
    const struct CMUnitTest tests[] = {
        TEST(only_what_storage_finds_has_an_effect),
        TEST(implausible_requests_are_refused),
        TEST(the_pause_of_a_partition_doubles_up_to_a_limit),
        TEST(a_node_checks_for_a_tenth_of_its_time),
        TEST(a_follower_names_the_corrupted_batch),
        TEST(a_follower_asks_once_a_second),
        TEST(a_follower_blames_itself_only_for_a_failed_write),
    };
    return cmocka_run_group_tests_name("broker_inspection", tests, NULL, NULL);
}
