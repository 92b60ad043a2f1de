/* test_gateway_group.c -- a plugin as a member of a consumer group, on a virtual clock. */
#include "broker/cluster/cluster.h"
#include "broker/gateway/group_call.h"
#include "broker/groups/groups.h"
#include "gateway_fixture.h"
#include "transaction_fixture.h"

#define GROUP STI_PLUGIN_GROUP_PREFIX "sink"

enum { CHECK_MS = 1100, SETTLE_MS = 3000, PARTITIONS_MAX = 8 };

/* Its events: "<t0" is assigned, ">t0" revoked, "t0@5" taken, and "t0:2..5" skipped. */
static struct sink {
    struct device device;
    struct slot {
        struct sti_gateway_partition *handle; /* NULL: the slot is free */
        char name[16];
        int64_t offset; /* of the last record that was taken */
        int32_t epoch;
    } slots[PARTITIONS_MAX];
    const char *declined; /* the name of a partition whose records it does not take */
    bool commits;         /* each record at once */
} sinks[2], *const sink = &sinks[0];
static struct device *const a = &sinks[0].device, *const b = &sinks[1].device;

static void *on_assigned(void *user, struct sti_gateway_partition *handle, const char *topic,
                         int32_t index)
{
    struct slot *slot = ((struct sink *)user)->slots;

    while (slot->handle != NULL) {
        slot++;
    }
    slot->handle = handle;
    (void)snprintf(slot->name, sizeof slot->name, "%s%d", topic, index);
    device_note(user, "<%s ", slot->name);
    return slot;
}

static void on_revoked(void *user, void *state)
{
    struct slot *slot = state;

    slot->handle = NULL;
    device_note(user, ">%s ", slot->name);
}

static bool on_offered(void *user, void *state, const struct sti_record *record, int32_t epoch)
{
    struct sink *self = user;
    struct slot *slot = state;

    if (self->declined != NULL && strcmp(self->declined, slot->name) == 0) {
        device_note(user, "no ");
        return false;
    }

    slot->offset = record->offset;
    slot->epoch = epoch;
    device_note(user, "%s@%d ", slot->name, (int)record->offset);
    if (self->commits) {
        gateway->commit(slot->handle, record->offset, epoch);
    }
    return true;
}

static void on_skipped(void *user, void *state, int64_t first, int64_t end)
{
    device_note(user, "%s:%d..%d ", ((struct slot *)state)->name, (int)first, (int)end);
}

static void sink_open(struct fixture *fix, struct sink *self, const char *pattern, uint64_t flags)
{
    const struct sti_gateway_plugin plugin = {.struct_size = sizeof plugin,
                                              .rights = STI_RIGHT_READ,
                                              .instance = "sink",
                                              .pattern = pattern,
                                              .group = GROUP,
                                              .flags = flags};
    struct sti_gateway_callbacks callbacks = device_callbacks;

    callbacks.opened = NULL;
    callbacks.subscribed = NULL;
    callbacks.assigned = on_assigned;
    callbacks.revoked = on_revoked;
    callbacks.offered = on_offered;
    callbacks.skipped = on_skipped;

    *self = (struct sink){.device = {.host = &fix->host, .task.run = device_poll}, .commits = true};
    assert_int_equal(
        gateway->open_plugin(fix->self, &plugin, &callbacks, self, &self->device.client, NULL),
        STI_OK);
    assert_int_equal(gateway->join_group(self->device.client, pattern, 1, NULL), STI_OK);
}

static struct slot *slot_of(const char *name)
{
    for (struct slot *slot = sink->slots; slot < sink->slots + PARTITIONS_MAX; slot++) {
        if (slot->handle != NULL && strcmp(slot->name, name) == 0) {
            return slot;
        }
    }
    fail_msg("%s is not assigned", name);
    return sink->slots;
}

static int64_t stored_offset(struct fixture *fix, int32_t partition)
{
    struct offsets o;

    offsets_init(&o, STI_GROUP_OFFSETS, GROUP, NULL);
    offsets_add(&o, "t", partition, 0);
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    return o.rows[0].offset;
}

static int reset(struct fixture *fix, const char *group, int64_t offset)
{
    struct offsets o;

    offsets_init(&o, STI_GROUP_RESET, group, NULL);
    offsets_add(&o, "t", 0, 0);
    o.call.start.offset = offset;
    return offsets_run(fix, &o);
}

/* The sink has both partitions of "t". */
static int setup_sink(void **state)
{
    (void)setup(state);
    assert_int_equal(fix_create(*state, "t", 2, NULL, NULL), STI_OK);
    sink_open(*state, sink, "t|u", STI_GATEWAY_SKIPS_COPIES);
    assert_events(a, SETTLE_MS, "<t0 <t1 ");
    return 0;
}

static int close_all(void **state)
{
    struct broker *broker = ((struct fixture *)*state)->self;

    device_close(a);
    device_close(b);
    virtual_host_run(vh, 6000000);
    assert_int_equal(broker->gateway->pool.used, 0);
    assert_true(list_is_empty(&broker->gateway->members));
    return teardown(state);
}

/* ---- commits -------------------------------------------------------------------------------- */

static void test_only_committed_records_are_not_offered_again(void **state)
{
    struct fixture *fix = *state;

    sink->commits = false;
    fix_produce(fix, "t", 0, 3);
    assert_events(a, SETTLE_MS, "t0@0 t0@1 t0@2 ");
    assert_int_equal(stored_offset(fix, 0), 0);
    assert_int_equal(gateway->lag(slot_of("t0")->handle), 3);

    gateway->commit(slot_of("t0")->handle, 0, slot_of("t0")->epoch);
    gateway->rewind(slot_of("t0")->handle);
    assert_events(a, SETTLE_MS, "t0@1 t0@2 ");
    assert_int_equal(stored_offset(fix, 0), 1);

    /* The last commit is stored although the member leaves at once. */
    gateway->commit(slot_of("t0")->handle, 1, slot_of("t0")->epoch);
    gateway->leave_group(a->client, 1);
    assert_events(a, 100, ">t1 >t0 -1:OK ");
    assert_int_equal(stored_offset(fix, 0), 2);
}

static void test_the_commit_passes_markers_and_aborted_records(void **state)
{
    struct fixture *fix = *state;
    struct producer p = start(fix, "p", 0);

    sink->commits = false;
    SEND(&p, 0);
    assert_int_equal(end(fix, &p, true), STI_OK);
    SEND(&p, 0);
    assert_int_equal(end(fix, &p, false), STI_OK);
    assert_events(a, SETTLE_MS, "t0@0 ");
    assert_int_equal(stored_offset(fix, 0), 0);

    gateway->commit(slot_of("t0")->handle, 0, slot_of("t0")->epoch);
    assert_events(a, SETTLE_MS, "");
    assert_int_equal(stored_offset(fix, 0), 4);
    assert_int_equal(gateway->lag(slot_of("t0")->handle), 0);
}

static void test_the_commit_follows_a_log_that_has_lost_records(void **state)
{
    struct fixture *fix = *state;

    fix_produce(fix, "t", 0, 1);
    fix_produce(fix, "t", 0, 2);
    assert_events(a, SETTLE_MS, "t0@0 t0@1 t0@2 ");
    int32_t old_epoch = slot_of("t0")->epoch;
    device_close(a);

    /* New records pass the old commit before the sink returns. */
    fake_storage_fail(fix->fs, "t", 0);
    fake_storage_cut(fix->fs, "t", 0, 1);
    virtual_host_run(vh, 20000000);
    fix_produce(fix, "t", 0, 3);
    sink_open(fix, sink, "t", STI_GATEWAY_SKIPS_COPIES);
    assert_events(a, SETTLE_MS, "<t0 <t1 t0@1 t0@2 t0@3 ");
    assert_true(slot_of("t0")->epoch > old_epoch);

    fake_storage_fail(fix->fs, "t", 0);
    fake_storage_cut(fix->fs, "t", 0, 1);
    assert_events(a, 20000, "");
    assert_int_equal(stored_offset(fix, 0), 1);
}

/* ---- pauses and deleted records ------------------------------------------------------------- */

static void on_deleted(struct sti_list_offsets *call)
{
    flag_raise(call->user);
}

static void delete_before(struct fixture *fix, int64_t offset)
{
    struct flag done = {0};
    struct sti_list_offsets_row row = {
        .struct_size = sizeof row, .topic = "t", .offset = offset, .known_epoch = -1};
    struct sti_list_offsets_row *rows[] = {&row};
    struct sti_list_offsets call = {.struct_size = sizeof call,
                                    .row_count = 1,
                                    .rows = rows,
                                    .done = on_deleted,
                                    .user = &done};

    assert_int_equal(fix->vt->delete_records(fix->self, &call, NULL), STI_OK);
    flag_wait(&done, 1);
    assert_int_equal(row.status, STI_OK);
}

static void test_a_paused_partition_stops_no_other(void **state)
{
    struct fixture *fix = *state;

    sink->declined = "t0";
    fix_produce(fix, "t", 0, 2);
    assert_events(a, SETTLE_MS, "no ");
    fix_produce(fix, "t", 1, 1);
    assert_events(a, SETTLE_MS, "t1@0 ");
    assert_int_equal(stored_offset(fix, 0), 0);

    sink->declined = NULL;
    gateway->resume_partition(slot_of("t0")->handle);
    assert_events(a, 1, "t0@0 t0@1 ");
}

static void test_deleted_records_are_reported_once_and_during_a_pause(void **state)
{
    struct fixture *fix = *state;

    sink->commits = false;
    fix_produce(fix, "t", 0, 1);
    assert_events(a, 1, "t0@0 ");
    gateway->pause(a->client);
    fix_produce(fix, "t", 0, 2);
    fix_produce(fix, "t", 0, 1);
    delete_before(fix, 3);
    assert_events(a, 7000, "t0:1..3 ");

    gateway->rewind(slot_of("t0")->handle);
    gateway->resume(a->client);
    assert_events(a, SETTLE_MS, "t0@3 ");
    assert_int_equal(stored_offset(fix, 0), 3);
}

/* ---- membership ----------------------------------------------------------------------------- */

static void test_the_member_follows_the_topics(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "u", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "u", 0, 1);
    assert_events(a, SETTLE_MS, "<u0 u0@0 ");

    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_events(a, SETTLE_MS, ">t0 >t1 ");
    assert_int_equal(fix_delete(fix, "u"), STI_OK);
    assert_events(a, SETTLE_MS, ">u0 ");

    assert_int_equal(fix_create(fix, "u", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "u", 0, 1);
    assert_events(a, SETTLE_MS, "<u0 u0@0 ");
}

static void test_a_successor_waits_until_its_predecessor_has_left(void **state)
{
    struct fixture *fix = *state;

    sink_open(fix, &sinks[1], "t", STI_GATEWAY_SKIPS_COPIES);
    fix_produce(fix, "t", 0, 1);
    assert_events(b, SETTLE_MS, "");
    assert_events(a, 0, "t0@0 ");

    device_close(a);
    fix_produce(fix, "t", 0, 1);
    assert_events(b, CHECK_MS, "<t0 <t1 t0@1 ");
}

static void test_a_partition_moves_although_its_records_are_never_committed(void **state)
{
    struct fixture *fix = *state;
    struct reader other;

    sink->commits = false;
    fix_produce(fix, "t", 0, 1);
    fix_produce(fix, "t", 1, 1);
    assert_events(a, 1, "t0@0 t1@0 ");

    reader_init(&other, GROUP, "t");
    reader_await(fix, &other, 1);
    assert_int_equal(other.rows[0].offset, 0);
    assert_events(a, 0, other.rows[0].partition == 0 ? ">t0 " : ">t1 ");
}

static void test_a_reset_moves_a_running_member(void **state)
{
    struct fixture *fix = *state;
    struct reader other;

    sink->declined = "t0";
    fix_produce(fix, "t", 0, 2);
    assert_events(a, SETTLE_MS, "no ");

    sink->declined = NULL;
    assert_int_equal(reset(fix, GROUP, 1), STI_OK);
    assert_events(a, SETTLE_MS, ">t0 >t1 <t0 <t1 t0@1 ");

    reader_init(&other, "g", "t");
    reader_await(fix, &other, 2);
    assert_int_equal(reset(fix, "g", 1), STI_E_PRECONDITION);
}

/* Commit in "u" as a mirror does. */
static int offset_copy(struct fixture *fix, int64_t offset)
{
    struct offsets o;

    offsets_init(&o, STI_GROUP_COMMIT, GROUP, NULL);
    offsets_add(&o, "u", 0, offset);
    o.rows[0].last_epoch = -1;
    return offsets_run(fix, &o);
}

/* Create "u" as a copy with three records. */
static void copy_create(struct fixture *fix)
{
    assert_int_equal(fix_create(fix, "u", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "u", 0, 3);
    assert_int_equal(fix_alter(fix, "u", -1, "append.mode", "mirror"), STI_OK);
}

static void test_a_copy_that_replaces_a_topic_is_never_read(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "u", 1, NULL, NULL), STI_OK);
    assert_events(a, SETTLE_MS, "<u0 ");

    assert_int_equal(fix_delete(fix, "u"), STI_OK);
    copy_create(fix);
    assert_events(a, SETTLE_MS, ">u0 ");
    assert_int_equal(offset_copy(fix, 2), STI_OK);
}

static void test_a_copy_waits_and_continues_at_the_copied_offset(void **state)
{
    struct fixture *fix = *state;

    copy_create(fix);
    assert_events(a, SETTLE_MS, "");

    /* The member goes on with its other topic, and does not notice the mirror. */
    assert_int_equal(offset_copy(fix, 1), STI_OK);
    assert_int_equal(offset_copy(fix, 2), STI_OK);
    fix_produce(fix, "t", 0, 1);
    assert_events(a, SETTLE_MS, "t0@0 ");

    assert_int_equal(fix_alter(fix, "u", -1, "append.mode", "any"), STI_OK);
    assert_int_equal(offset_copy(fix, 3), STI_E_PRECONDITION);
    assert_events(a, SETTLE_MS, "<u0 u0@2 ");

    assert_int_equal(fix_alter(fix, "u", -1, "append.mode", "mirror"), STI_OK);
    assert_events(a, SETTLE_MS, ">u0 ");
}

static void test_a_mirror_never_moves_a_plugin_that_reads_the_copy(void **state)
{
    struct fixture *fix = *state;

    device_close(a);
    copy_create(fix);
    sink_open(fix, &sinks[1], "u", 0);
    assert_events(b, SETTLE_MS, "<u0 u0@0 u0@1 u0@2 ");
    assert_int_equal(offset_copy(fix, 1), STI_E_PRECONDITION);

    device_close(b);
    virtual_host_run(vh, 6000000);
    assert_int_equal(offset_copy(fix, 1), STI_E_PRECONDITION);
}

static void test_the_offsets_of_a_plugin_never_expire(void **state)
{
    struct fixture *fix = *state;

    fix_produce(fix, "t", 0, 1);
    assert_events(a, SETTLE_MS, "t0@0 ");
    device_close(a);
    assert_int_equal(commit(fix, NULL, 0, 1), STI_OK);

    fix->conf.groups.keeps_expired = false;
    fix->conf.groups.retention_ms = 1000;
    virtual_host_run(vh, 10000000);
    assert_int_equal(committed(fix, 0), -1);
    assert_int_equal(stored_offset(fix, 0), 1);
}

static void test_only_a_plugin_with_a_group_can_join(void **state)
{
    device_login(*state, b, (struct sti_gateway_login){.client_id = "sensor"});
    assert_int_equal(gateway->join_group(b->client, "t", 1, NULL), STI_E_INVALID_ARGUMENT);
    assert_int_equal(gateway->join_group(a->client, "(", 2, NULL), STI_E_INVALID_ARGUMENT);
    assert_int_equal(gateway->join_group(a->client, "t", 1, NULL), STI_E_ALREADY_EXISTS);
}

/* ---- calls of other nodes ------------------------------------------------------------------- */

static int32_t served_status;

static void on_respond(struct sti_peer_incoming *incoming, int status, const struct sti_err *err,
                       const struct sti_slice *response, uint32_t count)
{
    struct cursor in = cursor_of_slices(response, count);
    (void)incoming;
    (void)err;

    assert_int_equal(status, STI_OK);
    served_status = (int32_t)cursor_get32(&in);
}

static void test_a_malformed_call_is_refused(void **state)
{
    enum { HEAD_LEN = 25, TEXTS = 8 };
    static const struct sti_peer peer = {.respond = on_respond};
    struct broker *broker = ((struct fixture *)*state)->self;

    /* Each prefix of an empty poll is malformed, and so is the poll with any one byte set. */
    broker->cluster->peer.vtable = &peer.iface;
    for (size_t i = 0; i < 2 * (HEAD_LEN + TEXTS); i++) {
        uint8_t bytes[HEAD_LEN + TEXTS] = {0};
        const struct sti_slice slice = sti_slice_borrow(bytes, i < sizeof bytes ? i : sizeof bytes);
        struct sti_peer_incoming incoming = {.request = &slice, .request_count = 1};

        bytes[i % sizeof bytes] = 0xff;
        served_status = STI_OK;
        group_call_serve(broker, &incoming);
        assert_int_equal(served_status, STI_E_INVALID_ARGUMENT);
    }
}

#define SINK(test) cmocka_unit_test_setup_teardown(test, setup_sink, close_all)

int main(void)
{
    const struct CMUnitTest tests[] = {
        SINK(test_only_committed_records_are_not_offered_again),
        SINK(test_the_commit_passes_markers_and_aborted_records),
        SINK(test_the_commit_follows_a_log_that_has_lost_records),
        SINK(test_a_paused_partition_stops_no_other),
        SINK(test_deleted_records_are_reported_once_and_during_a_pause),
        SINK(test_the_member_follows_the_topics),
        SINK(test_a_successor_waits_until_its_predecessor_has_left),
        SINK(test_a_partition_moves_although_its_records_are_never_committed),
        SINK(test_a_reset_moves_a_running_member),
        SINK(test_a_copy_waits_and_continues_at_the_copied_offset),
        SINK(test_a_copy_that_replaces_a_topic_is_never_read),
        SINK(test_a_mirror_never_moves_a_plugin_that_reads_the_copy),
        SINK(test_the_offsets_of_a_plugin_never_expire),
        SINK(test_only_a_plugin_with_a_group_can_join),
        SINK(test_a_malformed_call_is_refused),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
