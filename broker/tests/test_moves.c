/* test_moves.c -- partitions with and without a local replica, and replicas that move. */
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "broker/compaction/compaction.h"
#include "broker/topics/admin.h"
#include "cluster_fixture.h"
#include "streamit/internal/cluster.pb-c.h"
#include "streamit/internal/control.pb-c.h"

static void start(struct fixture *fix, struct produce_call *p)
{
    produce_init(p, STI_ACKS_LEADER);
    produce_add(p, "t", 0, 1, 10, 0);
    produce_send(fix, p);
}

/* NOT_LEADER, with this hint. @param written  the records may be stored */
static void expect_moved(struct produce_call *p, int32_t leader, bool written)
{
    produce_wait(p);
    assert_int_equal(p->rows[0].status, STI_E_NOT_LEADER);
    assert_int_equal(p->rows[0].leader_hint, leader);
    assert_int_equal((p->rows[0].err.traits & STI_TRAIT_INDEFINITE) != 0, written);
    produce_fini(p);
}

static void value_visit(void *arg, int type, const char *name, const char *labels, const char *help,
                        double value)
{
    (void)type;
    (void)help;

    if (strcmp(name, "streamit_topic_produced_records_total") == 0 &&
        strcmp(labels, "topic=\"t\"") == 0) {
        *(double *)arg = value;
    }
}

/* Records of topic t that its metrics count. */
static int produced(struct fixture *fix)
{
    const struct sti_metrics_visitor visitor = {.struct_size = sizeof visitor,
                                                .value = value_visit};
    double records = -1;
    test_host_collect(fix->th, &visitor, &records);
    return (int)records;
}

/* ---- elsewhere ----------------------------------------------------------------------------- */

/* Nothing is opened, counted or reported of a partition that other nodes have; callers learn who
 * leads it. */
static void test_elsewhere(void **state)
{
    static const int32_t nodes[] = {SECOND, SELF, THIRD};
    struct fixture *fix = *state;
    struct produce_call p;
    struct fetch_call f;

    cl_create(fix, "t", nodes, 3);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->opens), 1);
    start(fix, &p);
    produce_wait(&p);
    assert_string_equal(p.rows[0].err.msg, "t-0: node 2 leads it, not this one");
    expect_moved(&p, SECOND, false);

    fetch_init(&f, 60000);
    fetch_add(&f, "t", 2, 0);
    fetch_send(fix, &f);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].status, STI_E_NOT_LEADER);
    assert_int_equal(f.rows[0].leader_hint, THIRD);
    assert_int_equal(f.rows[0].current_leader_epoch, 0);

    fetch_fini(&f);
    assert_int_equal(fix_produce(fix, "t", 1, 1), 0);
    struct sti_partition_info info = fix_partition(fix, "t", 0);
    assert_int_equal(info.leader, SECOND);
    assert_int_equal(info.high_watermark, -1);
    assert_int_equal(fix_partition(fix, "t", 1).high_watermark, 1);
    assert_int_equal(test_host_metric(fix->th, "streamit_partitions_offline", NULL), 0);

    cl_restart(fix);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->opens), 2);
    assert_int_equal(fix_produce(fix, "t", 1, 1), 1);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_false(fake_storage_has(fix->fs, "t", 1));
}

/* Other nodes may have acknowledged records by the time that a local open fails. */
static void test_failed_creation_stays(void **state)
{
    struct fixture *fix = *state;
    struct topic_call t;

    FAKE_SET(fix->fs, open_status, STI_E_IO);
    topic_call_init(&t, "t", NODES);
    t.call.replication = 1;
    assert_int_equal(topic_call_run(fix, fix->vt->create_topic, &t), STI_E_IO);
    assert_true((t.call.err.traits & STI_TRAIT_INDEFINITE) != 0);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
}

static void test_a_topic_that_grew_elsewhere_leaves_nothing(void **state)
{
    struct fixture *fix = *state;
    const struct catalog_alter alter = {.id = (const uint8_t *)"0123456789abcdef",
                                        .partitions = 2,
                                        .replicas = cl_second,
                                        .replica_count = 1};
    struct sti_err err;
    uint64_t index;
    size_t len = 0;

    cl_create(fix, "t", cl_second, 1);
    uint8_t *command = catalog_encode_alter(&alter, &len);
    assert_int_equal(fake_metadata_commit(fix->fm, command, len, &index, &err), STI_OK);

    free(command);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
}

/* A topic that has nothing here is created, altered and deleted like any other. */
static void test_a_topic_elsewhere(void **state)
{
    struct fixture *fix = *state;

    cl_create(fix, "t", cl_second, 1);
    assert_int_equal(fix_alter(fix, "t", -1, "retention.ms", "5"), STI_OK);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_int_equal(fix_create(fix, "u", 3, NULL, NULL), STI_OK); /* one on each node */
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->opens), 1);
    assert_int_equal(fix_alter(fix, "u", 6, NULL, NULL), STI_OK);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->opens), 2);
    assert_int_equal(fix_delete(fix, "u"), STI_OK);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->removes), 2);
}

/* ---- moving -------------------------------------------------------------------------------- */

static void test_moves_in_and_out(void **state)
{
    struct fixture *fix = *state;

    cl_create(fix, "t", cl_second, 1);
    cl_move(fix, cl_self, 1);
    fix_wait_idle(fix);
    assert_true(fake_storage_has(fix->fs, "t", 0));

    struct fake_replication_partition part = fake_replication_partition(fix->fr, "t", 0);
    assert_int_equal(part.role.leader, SECOND);
    cl_in_sync(fix, cl_second_self, 2); /* now it is the only replica, and leads */
    fix_settle(fix, "t", 0);
    assert_int_equal(fix_produce(fix, "t", 0, 3), 0);

    cl_move(fix, cl_second, 1);
    fix_wait_idle(fix);
    assert_true(fake_storage_has(fix->fs, "t", 0)); /* until the other one has all */

    cl_in_sync(fix, cl_self_second, 2);
    fix_wait_idle(fix);
    assert_false(fake_storage_has(fix->fs, "t", 0));
    assert_int_equal(produced(fix), 3);

    struct produce_call p;
    start(fix, &p);
    expect_moved(&p, SECOND, false);
}

/* Requests that wait while the partition leaves learn who has it now. */
static void test_requests_while_it_leaves(void **state)
{
    struct fixture *fix = *state;
    struct produce_call appending, queued, late;
    struct fetch_call f;

    cl_create(fix, "t", cl_self, 1);
    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    fix_wait_delayed(fix, 1);
    FAKE_SET(fix->fs, hold_appends, true);
    start(fix, &appending);
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);
    start(fix, &queued);
    cl_move(fix, cl_second, 1);
    cl_in_sync(fix, cl_self_second, 2);
    start(fix, &late);
    expect_moved(&late, SECOND, false);
    assert_int_equal(fake_storage_release_appends(fix->fs), 1);

    FAKE_SET(fix->fs, hold_appends, false);
    produce_wait(&appending); /* acks=leader: it was one when it was written, or was not any more */
    assert_true(appending.rows[0].status == STI_OK ||
                (appending.rows[0].err.traits & STI_TRAIT_INDEFINITE) != 0);

    produce_fini(&appending);
    expect_moved(&queued, SECOND, false);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].status, STI_E_NOT_LEADER);

    fetch_fini(&f);
    fix_wait_idle(fix);
    assert_false(fake_storage_has(fix->fs, "t", 0));
}

/* It comes back while its old files are still being removed: it begins from nothing, after that. */
static void test_back_before_it_has_left(void **state)
{
    struct fixture *fix = *state;
    struct produce_call appending;

    cl_create(fix, "t", cl_self, 1);
    assert_int_equal(fix_produce(fix, "t", 0, 3), 0);
    FAKE_SET(fix->fs, hold_appends, true);
    start(fix, &appending);
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);
    cl_move(fix, cl_second, 1);
    cl_in_sync(fix, cl_self_second, 2); /* leaves, behind the append */

    for (int i = 0; i < 3; i++) {
        cl_move(fix, cl_second_self, 2);
        cl_move(fix, cl_second, 1);
    }

    cl_move(fix, cl_second_self, 2);
    assert_int_equal(fake_storage_release_appends(fix->fs), 1);
    FAKE_SET(fix->fs, hold_appends, false);
    produce_fini(&appending);
    fix_wait_idle(fix);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 0);
    assert_int_equal(fake_replication_partition(fix->fr, "t", 0).role.leader, SECOND);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->creates), 2);
}

/* Missing files are created for a replica that nobody relies on. The only one has lost records, and
 * says so. */
static void test_missing_files(void **state)
{
    struct fixture *fix = *state;

    cl_create(fix, "t", cl_second, 1);
    cl_move(fix, cl_second_self, 2);
    fix_wait_idle(fix);
    fix_stop(fix);
    fake_storage_lose(fix->fs, "t", 0);
    cl_start(fix);
    assert_true(fake_storage_has(fix->fs, "t", 0));
    assert_int_equal(test_host_metric(fix->th, "streamit_partitions_offline", NULL), 0);

    cl_move(fix, cl_self, 1);
    cl_in_sync(fix, cl_second_self, 2);
    fix_wait_idle(fix);
    fix_stop(fix);
    fake_storage_lose(fix->fs, "t", 0);
    cl_start(fix);
    assert_false(fake_storage_has(fix->fs, "t", 0));
    assert_int_equal(test_host_metric(fix->th, "streamit_partitions_offline", NULL), 1);
}

/* A follower that is restarted still has its watermark: it may be elected next, and would tell
 * consumers to begin at the start of the log. */
static void test_the_watermark_is_noted(void **state)
{
    struct fixture *fix = *state;

    cl_create(fix, "t", cl_self, 1);
    fix_produce(fix, "t", 0, 5);
    cl_move(fix, cl_second_self, 2);
    cl_in_sync(fix, cl_second_self, 2);
    cl_elect(fix, SECOND);
    cl_restart(fix);
    assert_int_equal(fake_replication_partition(fix->fr, "t", 0).role.leader, SECOND);
    assert_int_equal(fake_replication_partition(fix->fr, "t", 0).role.high_watermark, 5);
}

/* t-0 moves away while the node is down. */
static void move_while_down(struct fixture *fix)
{
    uint8_t id[16];

    cl_create(fix, "t", cl_self, 1);
    fix_produce(fix, "t", 0, 5);
    cl_move(fix, cl_self_second, 2);
    cl_in_sync(fix, cl_self_second, 2);
    cl_fence(fix, SELF);
    (void)cl_agreed(fix, id);
    fix_stop(fix);
    cl_move(fix, cl_second, 1);
}

/* Files that nobody needs any more go after the start. */
static void test_moved_while_down(void **state)
{
    struct fixture *fix = *state;

    move_while_down(fix);
    cl_start(fix);
    assert_int_equal(test_host_wait_logged(fix->th, "replica_removed", 1), 1);

    fix_wait_idle(fix);
    assert_false(fake_storage_has(fix->fs, "t", 0));
}

static void wait_removed(struct fixture *fix)
{
    const struct timespec moment = {.tv_nsec = 1000000};
    for (int i = 0; fake_storage_has(fix->fs, "t", 0); i++) {
        assert_true(i < FIX_PATIENCE_S * 1000);
        nanosleep(&moment, NULL);
    }
}

/* t-0 has five records, and moves away while storage removes nothing. */
static void move_without_removal(struct fixture *fix)
{
    fix_stop(fix);
    fix->conf.partitions.reopen_min_ms = 1;
    cl_start(fix);
    cl_create(fix, "t", cl_self, 1);
    fix_produce(fix, "t", 0, 5);

    FAKE_SET(fix->fs, remove_status, STI_E_IO);
    cl_move(fix, cl_second, 1);
    cl_in_sync(fix, cl_self_second, 2);
    assert_true(test_host_wait_logged(fix->th, "partition_close_failed", 1) >= 1);
}

static void test_a_failed_removal_is_repeated(void **state)
{
    struct fixture *fix = *state;

    move_without_removal(fix);
    FAKE_SET(fix->fs, remove_status, STI_OK);
    wait_removed(fix);
    assert_int_equal(test_host_logged(fix->th, "replica_kept"), 0);
}

static void test_a_late_removal_spares_a_replica_that_is_back(void **state)
{
    struct fixture *fix = *state;

    move_without_removal(fix);
    cl_move(fix, cl_second_self, 2);
    fix_wait_idle(fix);

    FAKE_SET(fix->fs, remove_status, STI_OK);
    struct broker *broker = fix->self;
    broker_periodic_task_stop(&broker->topics->orphans.periodic_task);
    (void)broker_orphans_run(broker);
    fix_wait_idle(fix);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 5);
}

static void test_a_replica_that_was_left_goes_with_its_topic(void **state)
{
    struct fixture *fix = *state;

    move_without_removal(fix);
    (void)fix_delete(fix, "t"); /* it fails if it meets a retry of the removal */
    FAKE_SET(fix->fs, remove_status, STI_OK);
    wait_removed(fix);
    assert_int_equal(test_host_logged(fix->th, "topic_orphaned"), 0);
}

static bool is_separate(void *self)
{
    (void)self;
    return true;
}

static void test_a_disk_that_was_down_at_the_start_is_searched_later(void **state)
{
    struct fixture *fix = *state;

    move_while_down(fix);
    fix->fs->vtable.has_separate_disk = is_separate;
    fix->conf.limits.disk.check_interval_ms = 1;
    FAKE_SET(fix->fs, space_status, STI_E_TIMED_OUT);
    cl_start(fix);
    test_host_settle(fix->th, NULL);
    assert_true(fake_storage_has(fix->fs, "t", 0));

    FAKE_SET(fix->fs, space_status, STI_OK);
    wait_removed(fix);
}

/* Metadata that was restored from a backup may be older than the files: they stay. */
static void test_moved_by_old_metadata(void **state)
{
    struct fixture *fix = *state;
    Streamit__Internal__Marks marks = STREAMIT__INTERNAL__MARKS__INIT;
    Streamit__Internal__Mark mark = STREAMIT__INTERNAL__MARK__INIT, *rows = &mark;
    uint8_t bytes[64], id[16];

    move_while_down(fix);
    (void)cl_agreed(fix, id);
    mark.topic_id = (ProtobufCBinaryData){.len = sizeof id, .data = id};
    mark.partition_epoch = 1000;
    marks.n_rows = 1;
    marks.rows = &rows;

    size_t len = streamit__internal__marks__pack(&marks, bytes);
    blobs_set(&fix->fm->notes, "watermarks", bytes, len);
    cl_start(fix);
    assert_int_equal(test_host_wait_logged(fix->th, "replica_kept", 1), 1);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 5);
}

static void delete_while_down(struct fixture *fix, const uint8_t id[16])
{
    size_t len;
    uint8_t *command = catalog_encode_delete(id, &len);
    fake_metadata_append(fix->fm, command, len);
    free(command);
}

/* Delete t while the node is down, and then so many other topics that the metadata forgets it. */
static void miss_many_deletions(struct fixture *fix)
{
    uint8_t id[16];
    cl_create(fix, "t", cl_self, 1);
    fix_produce(fix, "t", 0, 5);
    (void)cl_agreed(fix, id);
    fix_stop(fix);
    delete_while_down(fix, id);

    for (int i = 0; i < CATALOG_DELETED_MAX; i++) {
        const struct catalog_create create = {
            .name = "other", .id = id, .partitions = 1, .replication = 1, .replicas = cl_second};
        size_t len;

        memcpy(id, &i, sizeof i);
        uint8_t *command = catalog_encode_create(&create, &len);
        fake_metadata_append(fix->fm, command, len);
        free(command);
        delete_while_down(fix, id);
    }
}

static void test_many_missed_deletions_leave_no_files(void **state)
{
    struct fixture *fix = *state;
    miss_many_deletions(fix);
    cl_start(fix);
    assert_false(fake_storage_has(fix->fs, "t", 0));
}

/* Files that were not in use in the last run may belong to lost metadata. */
static void test_many_missed_deletions_keep_orphans(void **state)
{
    struct fixture *fix = *state;
    miss_many_deletions(fix);
    blobs_set(&fix->fm->notes, "watermarks", "", 0);
    cl_start(fix);
    assert_true(fake_storage_has(fix->fs, "t", 0));
}

/* ---- a start ------------------------------------------------------------------------------- */

/* With several nodes the registration raises the leader epochs, not the start. */
static void test_nothing_is_raised(void **state)
{
    struct fixture *fix = *state;

    cl_create(fix, "t", cl_self, 1);
    fix_stop(fix);
    fix->node.last_end = STI_END_UNCLEAN;
    unsigned proposals = fix->fm->proposals;
    cl_start(fix);
    assert_int_equal(fix_leader(fix, "t", 0, NULL), 0);
    assert_int_equal(fix->fm->proposals, proposals + 1); /* a block of producer IDs */
    assert_int_equal(fix_produce(fix, "t", 0, 1), 0);
}

static int produce_status(struct fixture *fix)
{
    struct produce_call p;

    start(fix, &p);
    produce_wait(&p);
    int status = p.rows[0].status;
    produce_fini(&p);
    return status;
}

static void test_a_full_disk_is_final_without_a_successor(void **state)
{
    struct fixture *fix = *state;

    cl_create(fix, "t", cl_self, 1);
    cl_move(fix, cl_self_second, 2); /* node 2 is not in sync */
    fix_settle(fix, "t", 0);

    FAKE_SET(fix->fs, append_status, STI_E_DISK_FULL);
    assert_int_equal(produce_status(fix), STI_E_DISK_FULL);
}

/* If all disks are full, leadership comes back. */
static void test_a_full_disk_is_final_after_a_handover(void **state)
{
    struct fixture *fix = *state;

    cl_create(fix, "t", cl_self, 1);
    cl_move(fix, cl_self_second, 2);
    cl_in_sync(fix, cl_self_second, 2);
    fix_settle(fix, "t", 0);

    /* Every batch may be retried for as long as the handover takes. */
    FAKE_SET(fix->fs, append_status, STI_E_DISK_FULL);
    FAKE_SET(fix->fm, hold, true);
    int first = produce_status(fix);
    int second = produce_status(fix);
    FAKE_SET(fix->fm, hold, false);
    (void)fake_metadata_release(fix->fm);
    assert_int_equal(first, STI_E_UNAVAILABLE);
    assert_int_equal(second, STI_E_UNAVAILABLE);

    cl_wait_leader(fix, SECOND);
    cl_in_sync(fix, cl_self_second, 2);
    cl_elect(fix, SELF);
    fix_settle(fix, "t", 0);
    assert_int_equal(produce_status(fix), STI_E_DISK_FULL);
}

/* The report names a partition epoch, so any other change makes the cluster refuse it. */
static void test_the_report_of_a_full_disk_survives_a_change_of_the_isr(void **state)
{
    static const int32_t all[] = {SELF, SECOND, THIRD};
    struct fixture *fix = *state;

    cl_create(fix, "t", cl_self, 1);
    cl_move(fix, all, 3);
    cl_in_sync(fix, all, 3);
    fix_settle(fix, "t", 0);

    FAKE_SET(fix->fs, append_status, STI_E_DISK_FULL);
    FAKE_SET(fix->fm, hold, true);
    int status = produce_status(fix);
    fix_settle(fix, "t", 0); /* the report is proposed on the strand */
    cl_in_sync(fix, cl_self_second, 2);

    FAKE_SET(fix->fm, hold, false);
    (void)fake_metadata_release(fix->fm);
    assert_int_equal(status, STI_E_UNAVAILABLE);
    cl_wait_leader(fix, SECOND);
}

/* Its log is intact, so it can lead again if its successor loses its disk. */
static void test_a_leader_with_a_full_disk_stays_eligible(void **state)
{
    struct fixture *fix = *state;
    uint8_t id[16];

    cl_create(fix, "t", cl_self, 1);
    cl_move(fix, cl_self_second, 2);
    cl_in_sync(fix, cl_self_second, 2);
    assert_int_equal(fix_alter(fix, "t", -1, "min.insync.replicas", "2"), STI_OK);

    fix_settle(fix, "t", 0);
    FAKE_SET(fix->fs, append_status, STI_E_DISK_FULL);
    assert_int_equal(produce_status(fix), STI_E_UNAVAILABLE);
    cl_wait_leader(fix, SECOND);

    struct catalog_partition now = cl_agreed(fix, id);
    assert_int_equal(now.isr, 1u << 1); /* bit i stands for cl_self_second[i] */
    assert_int_equal(now.eligible, 1u << 0);
}

/* The number of in-sync replicas that the leader of t-0 needs. */
static int32_t needed_in_sync(struct fixture *fix)
{
    struct broker_partition *part = NULL;
    struct sti_err err;

    fix_settle(fix, "t", 0);
    assert_int_equal(broker_lookup(fix->self, "t", broker_any_topic_id, 0, &part, &err), STI_OK);
    int32_t needed = broker_partition_snapshot(part).min_insync;

    broker_partition_unref(part);
    return needed;
}

static int require_two_in_sync(struct fixture *fix, uint32_t flags)
{
    struct topic_call t;

    topic_call_init(&t, "t", -1);
    topic_call_set(&t, "min.insync.replicas", "2");
    t.call.flags |= flags;
    return topic_call_run(fix, fix->vt->alter_topic, &t);
}

/* A single node accepts the value from Kafka's clients. It applies from the moment that the
 * partition has a second replica. */
static void test_min_insync_waits_for_more_replicas(void **state)
{
    struct fixture *fix = *state;
    uint8_t id[16];

    cl_create(fix, "t", cl_self, 1);
    assert_int_equal(require_two_in_sync(fix, 0), STI_E_INVALID_ARGUMENT);
    assert_int_equal(require_two_in_sync(fix, STI_TOPIC_LENIENT), STI_OK);
    assert_int_equal(needed_in_sync(fix), 1);

    /* Older nodes compute this value too. */
    assert_int_equal(cl_agreed(fix, id).min_insync, 2);

    cl_join(fix, SECOND);
    assert_int_equal(require_two_in_sync(fix, STI_TOPIC_LENIENT), STI_E_INVALID_ARGUMENT);
    assert_int_equal(needed_in_sync(fix), 1);

    cl_move(fix, cl_self_second, 2);
    assert_int_equal(needed_in_sync(fix), 2);
    cl_in_sync(fix, cl_self_second, 2);
    assert_int_equal(needed_in_sync(fix), 2);
    cl_in_sync(fix, cl_self, 1);
    assert_int_equal(needed_in_sync(fix), 2);
}

static int setup_alone(void **state)
{
    struct fixture *fix = fix_new();
    *state = fix;
    cl_start_alone(fix);
    return 0;
}

static int setup(void **state)
{
    struct fixture *fix = fix_new();
    *state = fix;
    cl_start(fix);
    return 0;
}

/* ---- new replicas of a compacted topic ----------------------------------------------------- */

enum { COMPACTED = 3 /* partitions */ };

/* Create the compacted topic "t" on node 2, and add a replica of each partition to this node. */
static void follow_compacted(struct fixture *fix)
{
    static const int32_t leaders[COMPACTED] = {SECOND, SECOND, SECOND};
    const struct catalog_setting policy = {"cleanup.policy", "compact"};
    const struct catalog_create create = {.name = "t",
                                          .id = (const uint8_t *)"0123456789abcdef",
                                          .partitions = COMPACTED,
                                          .replication = 1,
                                          .replicas = leaders,
                                          .settings = &policy,
                                          .setting_count = 1};
    struct catalog_move rows[COMPACTED];
    struct sti_err err;
    uint8_t id[16];
    uint64_t index;
    size_t len = 0;
    uint8_t *command = catalog_encode_create(&create, &len);

    assert_int_equal(fake_metadata_commit(fix->fm, command, len, &index, &err), STI_OK);
    free(command);

    for (int32_t i = 0; i < COMPACTED; i++) {
        rows[i] = (struct catalog_move){.id = create.id,
                                        .partition = i,
                                        .partition_epoch = cl_agreed(fix, id).epoch,
                                        .replicas = cl_second_self,
                                        .replica_count = 2};
    }

    command = catalog_encode_reassign(rows, COMPACTED, &len);
    assert_int_equal(fake_metadata_commit(fix->fm, command, len, &index, &err), STI_OK);
    free(command);
    fix_wait_idle(fix);
}

/* Run the checks until node 2 has got their call. Answer row i if known[i] is '+'.
 * @return the partitions that are still unchecked, one bit each */
static unsigned check_stale(struct fixture *fix, const char *known)
{
    const struct timespec moment = {.tv_nsec = 100000};
    Streamit__Internal__EndsResponse m = STREAMIT__INTERNAL__ENDS_RESPONSE__INIT;
    Streamit__Internal__ReplicaEnd ends[COMPACTED], *rows[COMPACTED];
    unsigned unchecked = 0;
    size_t len = 0;

    for (m.rows = rows; known[m.n_rows] != '\0'; m.n_rows++) {
        streamit__internal__replica_end__init(rows[m.n_rows] = &ends[m.n_rows]);
        ends[m.n_rows].known = known[m.n_rows] == '+';
    }

    uint8_t *data = catalog_pack(&m.base, &len);
    for (int i = 0; !fake_peer_respond(fix->fp, SECOND, false, STI_OK, data, len); i++) {
        assert_true(i < FIX_PATIENCE_S * 10000);
        nanosleep(&moment, NULL); /* the node may not have dialed yet */
        FAKE_SET(fix->fp, nodes[SECOND].up, true);
        (void)((struct broker *)fix->self)->cluster->follower_query.periodic_task.run(fix->self);
    }

    free(data);
    for (int32_t i = 0; i < COMPACTED; i++) {
        struct broker_partition *part;
        fix_settle(fix, "t", i);
        assert_int_equal(broker_lookup(fix->self, "t", broker_any_topic_id, i, &part, NULL),
                         STI_OK);
        unchecked |= (unsigned)broker_partition_snapshot(part).unchecked << i;
        broker_partition_unref(part);
    }

    return unchecked;
}

/* One call checks all stale replicas of a leader, and each gets its own row of the response. */
static void test_stale_replicas_share_a_call(void **state)
{
    struct fixture *fix = *state;
    struct broker *broker = fix->self;

    broker_follower_query_stop(broker); /* the test runs it */
    follow_compacted(fix);
    assert_int_equal(check_stale(fix, "++"), 7); /* a response that lacks a row is ignored */
    assert_int_equal(check_stale(fix, "++-"), 4);
    assert_int_equal(check_stale(fix, "+"), 0);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(elsewhere),
        TEST(failed_creation_stays),
        TEST(a_topic_elsewhere),
        TEST(a_topic_that_grew_elsewhere_leaves_nothing),
        TEST(stale_replicas_share_a_call),
        TEST(moves_in_and_out),
        TEST(requests_while_it_leaves),
        TEST(back_before_it_has_left),
        TEST(missing_files),
        TEST(the_watermark_is_noted),
        TEST(moved_while_down),
        TEST(a_failed_removal_is_repeated),
        TEST(a_late_removal_spares_a_replica_that_is_back),
        TEST(a_replica_that_was_left_goes_with_its_topic),
        TEST(a_disk_that_was_down_at_the_start_is_searched_later),
        TEST(moved_by_old_metadata),
        TEST(many_missed_deletions_leave_no_files),
        TEST(many_missed_deletions_keep_orphans),
        TEST(nothing_is_raised),
        TEST(a_leader_with_a_full_disk_stays_eligible),
        TEST(a_full_disk_is_final_without_a_successor),
        TEST(a_full_disk_is_final_after_a_handover),
        TEST(the_report_of_a_full_disk_survives_a_change_of_the_isr),
        cmocka_unit_test_setup_teardown(test_min_insync_waits_for_more_replicas, setup_alone,
                                        fix_teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
