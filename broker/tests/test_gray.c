/* test_gray.c -- a leader without followers: when it hands over, to which replica, and how long.
 * Disks that hang. And the queries of clients, which must not make a healthy node look impaired.
 *
 * The watchdog is stopped, and the tests make its checks.
 */
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "broker/cluster/cluster.h"
#include "broker/recovery/recovery.h"
#include "broker/requests/requests.h"
#include "cluster_fixture.h"
#include "lib/limits/resource_pool.h"

enum { ALONE_CHECKS = 6, RESTART_CHECKS = 28, PATIENT_CHECKS = 60, MANY_CHECKS = 200 };

static const uint8_t topic_id[] = "0123456789abcdef";

static void commit(struct fixture *fix, uint8_t *command, const size_t *len)
{
    struct sti_err err;
    uint64_t index;
    assert_int_equal(fake_metadata_commit(fix->fm, command, *len, &index, &err), STI_OK);
    free(command);
}

static void pause_or_fail(int attempt)
{
    assert_true(attempt < FIX_PATIENCE_S * 1000);
    nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
}

/* Make the controller ping a node, and respond if a ping waits. */
static void respond_to_ping(struct fixture *fix, int32_t node, const uint8_t *data, size_t len)
{
    pthread_mutex_lock(&fix->fp->mu);
    bool dialed = fix->fp->nodes[node].dialed;
    pthread_mutex_unlock(&fix->fp->mu);

    if (dialed) {
        fake_peer_state(fix->fp, node, STI_PEER_UP, 100u + (uint64_t)node);
        (void)fake_peer_respond(fix->fp, node, true, STI_OK, data, len);
    }
}

/* The tests run the watchdog's checks themselves, and only one thread may do that. */
static void watchdog_stop(struct fixture *fix)
{
    broker_periodic_task_stop(&((struct broker *)fix->self)->cluster->watchdog.periodic_task);
}

static struct fixture *cluster_new(void)
{
    struct fixture *fix = fix_new();

    fix->fr->vtable.iface.caps |= STI_REPLICATION_MANY;
    fix->conf.cluster.leader_rebalance_interval_ms = 1;
    cl_start(fix);
    watchdog_stop(fix);
    return fix;
}

/* Create the topic t with two partitions of three replicas. */
static void create(struct fixture *fix, const int32_t replicas[6])
{
    const struct catalog_create topic = {
        .name = "t", .id = topic_id, .partitions = 2, .replication = 3, .replicas = replicas};
    size_t len = 0;
    commit(fix, catalog_encode_create(&topic, &len), &len);
}

static const int32_t self_leads[] = {SELF, SECOND, THIRD, SELF, SECOND, THIRD};

/* Wait until the replica of t-0 has the role that the cluster state gives it. */
static void wait_role(struct fixture *fix)
{
    uint8_t id[16];
    int32_t epoch = cl_agreed(fix, id).epoch;
    for (int i = 0; broker_replica_end_get(fix->self, id, 0).partition_epoch != epoch; i++) {
        pause_or_fail(i);
    }
}

/* This node leads t-0 and t-1, and is the only member of the ISR of t-0. */
static struct fixture *alone_new(void)
{
    struct fixture *fix = cluster_new();

    create(fix, self_leads);
    fix_wait_idle(fix);
    cl_in_sync(fix, cl_self, 1);
    wait_role(fix);
    return fix;
}

/* A node registers again after its process was killed. */
static void crash(struct fixture *fix, int32_t id)
{
    const uint64_t known = 100 + (uint64_t)id;
    const struct catalog_node node = {.id = id,
                                      .disk_id = {(uint8_t)id},
                                      .incarnation = known + 100,
                                      .level = CATALOG_LEVEL,
                                      .address = "",
                                      .rack = "",
                                      .version = ""};
    const struct catalog_register reg = {.node = &node,
                                         .known = &known,
                                         .known_count = 1,
                                         .end = CATALOG_END_KILLED,
                                         .seen = UINT64_MAX};
    size_t len = 0;

    commit(fix, catalog_encode_level(CATALOG_LEVEL, &len), &len);
    commit(fix, catalog_encode_register(&reg, &len), &len);
    wait_role(fix);
}

static void read_done(struct sti_replica_read *op, int status, const struct sti_err *err)
{
    (void)status;
    (void)err;
    flag_raise(op->user);
}

static void follower_reads(struct fixture *fix, int32_t partition)
{
    struct fake_replication_partition leader = fake_replication_partition(fix->fr, "t", partition);
    struct sti_slice slice;
    struct flag done = {0};
    struct sti_replica_read op = {
        .struct_size = sizeof op,
        .leader_epoch = leader.role.leader_epoch,
        .last_epoch = -1,
        .read = &(struct sti_storage_read){.struct_size = sizeof(struct sti_storage_read),
                                           .flags = STI_READ_MEMORY,
                                           .max_bytes = 1024,
                                           .slices = &slice,
                                           .slice_max = 1},
        .done = read_done,
        .user = &done};

    assert_int_equal(leader.ops->read(leader.ctx, &op), STI_OK);
    flag_wait(&done, 1);
}

/* Returns the number of checks before the one that hands over, at most MANY_CHECKS.
 * @param read  the partition that a follower reads before each check, or -1 */
static int quiet_checks(struct fixture *fix, int32_t read)
{
    for (int i = 0; i < MANY_CHECKS; i++) {
        if (read >= 0) {
            follower_reads(fix, read);
        }
        if (broker_progress_check(fix->self, true).handed_over > 0) {
            return i;
        }
    }
    return MANY_CHECKS;
}

static void test_hands_over_when_no_follower_reads(void **state)
{
    struct fixture *fix = alone_new();
    (void)state;

    assert_int_equal(quiet_checks(fix, 0), MANY_CHECKS);
    follower_reads(fix, 0);
    assert_int_equal(quiet_checks(fix, -1), ALONE_CHECKS);

    cl_wait_leader(fix, SECOND);
    fix_free(fix);
}

static void test_is_patient_with_followers_that_read_other_partitions(void **state)
{
    struct fixture *fix = alone_new();
    (void)state;
    assert_int_equal(quiet_checks(fix, 1), PATIENT_CHECKS);
    fix_free(fix);
}

static void test_is_patient_after_a_restart_but_not_after_a_fence(void **state)
{
    (void)state;

    for (int restarts = 0; restarts < 2; restarts++) {
        struct fixture *fix = alone_new();
        size_t len = 0;
        assert_int_equal(broker_progress_check(fix->self, false).handed_over, 0);

        if (restarts) {
            crash(fix, SECOND);
        } else {
            cl_fence(fix, SECOND);
            commit(fix, catalog_encode_node(SECOND, 100 + SECOND, CATALOG_UNFENCE, 0, &len), &len);
            wait_role(fix);
        }

        assert_int_equal(quiet_checks(fix, -1), restarts ? RESTART_CHECKS : ALONE_CHECKS);
        fix_free(fix);
    }
}

static void test_a_restarted_replica_is_no_heir(void **state)
{
    struct fixture *fix = alone_new();
    uint8_t id[16];
    (void)state;

    crash(fix, SECOND);
    assert_int_equal(cl_agreed(fix, id).eligible, 6);
    assert_int_equal(quiet_checks(fix, -1), ALONE_CHECKS);

    cl_wait_leader(fix, THIRD);
    fix_free(fix);
}

static void test_keeps_a_partition_whose_other_replicas_have_all_restarted(void **state)
{
    struct fixture *fix = alone_new();
    (void)state;

    crash(fix, SECOND);
    crash(fix, THIRD);
    assert_int_equal(quiet_checks(fix, -1), MANY_CHECKS);
    fix_free(fix);
}

/* Followers cannot fetch from a log that is not open. */
static void test_keeps_a_partition_that_is_being_opened(void **state)
{
    struct fixture *fix = alone_new();
    (void)state;

    fix_stop(fix);
    fix->lazy = true;
    FAKE_SET(fix->fs, hold_opens, true);
    unsigned begun = fake_storage_get(fix->fs, &fix->fs->opens_begun);
    fix_start(fix);
    watchdog_stop(fix);
    fake_storage_wait(fix->fs, &fix->fs->opens_begun, begun + 1);
    assert_int_equal(quiet_checks(fix, -1), MANY_CHECKS);
    fix_free(fix);
}

/* ---- a disk that is down -------------------------------------------------------------------- */

/* Wait until t-0 has this set of in-sync replicas. */
static struct catalog_partition wait_isr(struct fixture *fix, uint32_t isr)
{
    uint8_t id[16];
    for (int i = 0; cl_agreed(fix, id).isr != isr; i++) {
        pause_or_fail(i);
    }
    return cl_agreed(fix, id);
}

/* This node is one of two in-sync replicas of t-0, until the check of its disk returns `status`. */
static struct fixture *disk_down_new(int status)
{
    struct fixture *fix = cluster_new();

    create(fix, self_leads);
    fix_wait_idle(fix);
    cl_in_sync(fix, cl_self_second, 2);
    wait_role(fix);

    FAKE_SET(fix->fs, space_status, status);
    return fix;
}

static void test_a_replica_on_a_stalled_disk_stays_eligible(void **state)
{
    struct fixture *fix = disk_down_new(STI_E_TIMED_OUT);
    (void)state;

    assert_int_equal(wait_isr(fix, 2).eligible, 1);
    assert_false(broker_replica_end_get(fix->self, topic_id, 0).known);
    fix_free(fix);
}

static void test_a_replica_on_a_failed_disk_is_remembered(void **state)
{
    struct fixture *fix = disk_down_new(STI_E_IO);
    (void)state;

    struct catalog_partition p = wait_isr(fix, 2);
    assert_int_equal(p.eligible, 0);
    assert_int_equal(p.may_lack_records, 1);
    fix_free(fix);
}

static void test_a_replaced_disk_is_filled_although_the_isr_is_too_small(void **state)
{
    struct fixture *fix = disk_down_new(STI_E_TIMED_OUT);
    (void)state;

    (void)wait_isr(fix, 2);
    fix_stop(fix);
    FAKE_SET(fix->fs, space_status, STI_OK);
    fake_storage_lose(fix->fs, "t", 0);
    cl_start(fix);

    for (int i = 0; !broker_replica_end_get(fix->self, topic_id, 0).known; i++) {
        pause_or_fail(i);
    }
    assert_int_equal(wait_isr(fix, 2).eligible, 0);
    fix_free(fix);
}

static void test_the_last_member_on_a_stalled_disk_hands_over(void **state)
{
    struct fixture *fix = cluster_new();
    uint8_t id[16];
    (void)state;

    create(fix, self_leads);
    fix_wait_idle(fix);
    cl_fence(fix, THIRD);
    cl_in_sync(fix, cl_self, 1);
    wait_role(fix);

    FAKE_SET(fix->fs, space_status, STI_E_TIMED_OUT);
    for (int i = 0; cl_agreed(fix, id).leader != SECOND; i++) {
        assert_int_equal(broker_progress_check(fix->self, true).handed_over, 0);
        pause_or_fail(i);
    }

    assert_int_equal(cl_agreed(fix, id).eligible, 1);
    fix_free(fix);
}

/* ---- a disk that hangs ---------------------------------------------------------------------- */

enum { URGENT_CHECKS = 8, HUNG_CHECKS = 20, STUCK_CHECKS = 12 };

static _Atomic uint64_t probes_ended, metadata_operation;
static _Atomic bool probe_hangs, is_separate;

static uint64_t fake_probe(void *self)
{
    (void)self;
    return probe_hangs ? probes_ended : ++probes_ended;
}

static uint64_t fake_disk_operation(void *self)
{
    (void)self;
    return metadata_operation;
}

static bool fake_has_separate_disk(void *self)
{
    (void)self;
    return is_separate;
}

/* This node leads t-0 and t-1, and all replicas are in sync. */
static struct fixture *watched_new(bool separate)
{
    struct fixture *fix = fix_new();

    is_separate = separate;
    probe_hangs = false;
    metadata_operation = 0;
    fix->fs->vtable.probe = fake_probe;
    fix->fs->vtable.has_separate_disk = fake_has_separate_disk;
    fix->fm->vtable.disk_operation = fake_disk_operation;
    fix->fr->vtable.iface.caps |= STI_REPLICATION_MANY;
    cl_start(fix);
    watchdog_stop(fix);

    create(fix, self_leads);
    fix_wait_idle(fix);
    return fix;
}

static struct broker_disk *disk_of(struct fixture *fix)
{
    return ((struct broker *)fix->self)->limits->disks->disks[0];
}

/* Returns how many checks pass before one finds a hang, or `max` if none of so many does. */
static int checks_until_hung(struct fixture *fix, int max)
{
    int count = 0;
    while (count < max && !broker_progress_check(fix->self, true).replicated &&
           !disk_of(fix)->hangs) {
        count++;
    }
    return count;
}

static void append_start(struct fixture *fix, struct produce_call *p, int acks)
{
    produce_init(p, acks);
    produce_add(p, "t", 0, 1, 10, 1000);
    produce_send(fix, p);
}

static int append_wait(struct produce_call *p)
{
    produce_wait(p);
    produce_fini(p);
    return p->rows[0].status;
}

static void test_an_idle_disk_hangs_but_a_slow_one_does_not(void **state)
{
    struct fixture *fix = watched_new(false);
    (void)state;

    /* The metadata log waits all the time, but the slow probes show progress. */
    probe_hangs = true;
    metadata_operation = 1;
    for (int i = 0; i < 3; i++) {
        probes_ended++;
        assert_int_equal(checks_until_hung(fix, HUNG_CHECKS), HUNG_CHECKS);
    }

    metadata_operation = 0;
    assert_int_equal(checks_until_hung(fix, MANY_CHECKS), 1);

    /* The disk stays silent for a while after the hang. */
    probe_hangs = false;
    assert_int_equal(broker_progress_check(fix->self, true).silent_disks, BROKER_DATA_DISK_BIT);
    assert_int_equal(checks_until_hung(fix, HUNG_CHECKS), HUNG_CHECKS);
    assert_int_equal(broker_progress_check(fix->self, true).silent_disks, 0);
    fix_free(fix);
}

static void test_the_metadata_log_hangs(void **state)
{
    struct fixture *fix = watched_new(false);
    (void)state;

    assert_int_equal(checks_until_hung(fix, MANY_CHECKS), MANY_CHECKS);
    metadata_operation = 1;
    assert_int_equal(checks_until_hung(fix, MANY_CHECKS), HUNG_CHECKS);
    fix_free(fix);
}

static void test_a_read_hangs(void **state)
{
    struct fixture *fix = watched_new(false);
    struct produce_call p;
    struct fetch_call f;
    (void)state;

    append_start(fix, &p, STI_ACKS_QUORUM);
    assert_int_equal(append_wait(&p), STI_OK);
    fix_settle(fix, "t", 0);
    assert_int_equal(checks_until_hung(fix, 1), 1);

    FAKE_SET(fix->fs, would_block, 1);
    FAKE_SET(fix->fs, hold_reads, true);
    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    fake_storage_wait(fix->fs, &fix->fs->reads_held, 1);
    int passed = checks_until_hung(fix, MANY_CHECKS);

    FAKE_SET(fix->fs, hold_reads, false);
    fake_storage_release_reads(fix->fs);
    fetch_wait(&f);
    fetch_fini(&f);
    assert_int_equal(passed, HUNG_CHECKS);
    assert_int_equal(checks_until_hung(fix, MANY_CHECKS), MANY_CHECKS);
    fix_free(fix);
}

static void test_progress_excuses_an_append_for_a_limited_time(void **state)
{
    struct fixture *fix = watched_new(false);
    struct produce_call p;
    (void)state;

    assert_int_equal(checks_until_hung(fix, 1), 1);
    FAKE_SET(fix->fs, hold_appends, true);
    append_start(fix, &p, STI_ACKS_LEADER);
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);
    test_host_settle(fix->th, NULL);
    int without_progress = checks_until_hung(fix, MANY_CHECKS);

    int with_progress = without_progress;
    do {
        broker_disk_note_progress(disk_of(fix));
    } while (++with_progress < MANY_CHECKS && checks_until_hung(fix, 1) == 1);

    fake_storage_release_appends(fix->fs);
    assert_int_equal(append_wait(&p), STI_OK);
    assert_int_equal(without_progress, URGENT_CHECKS);
    assert_int_equal(with_progress, STUCK_CHECKS);
    fix_free(fix);
}

static void test_progress_does_not_excuse_an_inline_append(void **state)
{
    struct fixture *fix = watched_new(false);
    struct broker_partition *part;
    struct broker_progress_report found;
    struct produce_call p;
    int passed = 0, silent = 0;
    (void)state;

    FAKE_SET(fix->fs, hold_appends, true);
    append_start(fix, &p, STI_ACKS_LEADER);
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);
    test_host_settle(fix->th, NULL);

    assert_int_equal(broker_lookup(fix->self, "t", topic_id, 0, &part, NULL), STI_OK);
    pthread_mutex_lock(&part->mu);
    part->append.is_inline = true;
    pthread_mutex_unlock(&part->mu);
    broker_partition_unref(part);

    do {
        broker_disk_note_progress(disk_of(fix));
        found = broker_progress_check(fix->self, true);
        silent += found.hung == 0 && found.silent_disks != 0;
    } while (found.hung == 0 && ++passed < MANY_CHECKS);

    fake_storage_release_appends(fix->fs);
    assert_int_equal(append_wait(&p), STI_OK);
    fix_free(fix);
    assert_int_equal(passed, URGENT_CHECKS);
    assert_int_equal(silent, BROKER_CHECKS_PER_SESSION);
}

static void test_appends_that_a_move_holds_show_no_hang(void **state)
{
    struct fixture *fix = watched_new(false);
    struct broker_partition *part;
    struct produce_call p;
    (void)state;

    assert_int_equal(broker_lookup(fix->self, "t", topic_id, 0, &part, NULL), STI_OK);
    assert_true(broker_log_try_pause_appends(part, NULL, BROKER_PAUSE_MOVE));
    append_start(fix, &p, STI_ACKS_LEADER);
    test_host_settle(fix->th, NULL);
    int during_copy = checks_until_hung(fix, MANY_CHECKS);

    /* The switch has no time limit of its own, so the same append counts then. */
    assert_true(broker_log_convert_pause(part, BROKER_PAUSE_MOVE, BROKER_PAUSE_SWITCH));
    int during_switch = checks_until_hung(fix, MANY_CHECKS);

    broker_log_resume_appends(part, BROKER_PAUSE_SWITCH);
    broker_partition_unref(part);
    assert_int_equal(append_wait(&p), STI_OK);
    fix_free(fix);
    assert_int_equal(during_copy, MANY_CHECKS);
    assert_int_equal(during_switch, URGENT_CHECKS);
}

static void test_cached_reads_beside_a_hung_one_are_no_progress(void **state)
{
    struct fixture *fix = watched_new(false);
    struct broker_disk *disk = disk_of(fix);
    int passed = 0;
    (void)state;

    assert_int_equal(checks_until_hung(fix, 1), 1);
    probe_hangs = true;
    probes_ended++;
    broker_disk_call_begin(disk, BROKER_DISK_READ);
    while (passed < MANY_CHECKS && checks_until_hung(fix, 2) == 2) {
        passed += 2;
        broker_disk_call_begin(disk, BROKER_DISK_READ);
        broker_disk_call_end(disk, BROKER_DISK_READ);
    }

    /* The end of the slow read is progress. */
    (void)checks_until_hung(fix, 1);
    broker_disk_call_end(disk, BROKER_DISK_READ);
    int after_its_end = checks_until_hung(fix, 1);

    fix_free(fix);
    assert_int_equal(passed, HUNG_CHECKS);
    assert_int_equal(after_its_end, 1);
}

static void test_only_a_replaced_leader_disconnects_clients(void **state)
{
    static const int32_t replicas[2][6] = {{SECOND, SELF, THIRD, SECOND, SELF, THIRD},
                                           {SELF, SECOND, THIRD, SECOND, SELF, THIRD}};
    (void)state;

    for (int leads = 0; leads < 2; leads++) {
        struct fixture *fix = cluster_new();
        struct broker_partition *part;
        int disconnects = 0;

        create(fix, replicas[leads]);
        fix_wait_idle(fix);
        assert_false(broker_progress_check(fix->self, false).clients_wait);

        FAKE_SET(fix->fs, space_status, STI_E_TIMED_OUT);
        assert_int_equal(broker_lookup(fix->self, "t", topic_id, 0, &part, NULL), STI_OK);
        struct broker_activity now = {0};
        for (int i = 0; !now.given_up || now.elected; i++) {
            pause_or_fail(i);
            now = broker_partition_activity(part);
        }
        broker_partition_unref(part);

        for (int i = 0; i < MANY_CHECKS; i++) {
            disconnects += broker_progress_check(fix->self, false).clients_wait;
        }
        fix_free(fix);
        assert_int_equal(disconnects, leads);
    }
}

static void test_a_stalled_node_releases_its_producers(void **state)
{
    struct fixture *fix = watched_new(false);
    struct produce_call written, active, queued;
    (void)state;

    FAKE_SET(fix->fr, hold, true);
    append_start(fix, &written, STI_ACKS_QUORUM);
    fix_settle(fix, "t", 0);

    unsigned appends = fake_storage_get(fix->fs, &fix->fs->appends);
    FAKE_SET(fix->fs, hold_appends, true);
    append_start(fix, &active, STI_ACKS_LEADER);
    fake_storage_wait(fix->fs, &fix->fs->appends, appends + 1);
    append_start(fix, &queued, STI_ACKS_LEADER);

    cl_fence(fix, SELF);
    for (int i = 0; i < MANY_CHECKS; i++) {
        (void)broker_watchdog_run(fix->self);
    }

    assert_int_equal(append_wait(&written), STI_E_NOT_LEADER);
    assert_true((written.rows[0].err.traits & STI_TRAIT_INDEFINITE) != 0);
    assert_int_equal(append_wait(&queued), STI_E_UNAVAILABLE);

    /* Storage still uses the records of this one. */
    assert_int_equal(fake_storage_release_appends(fix->fs), 1);
    (void)append_wait(&active);
    fix_free(fix);
}

/* Let another node respond to pings until this one knows whether its disk is silent. */
static void reports_silence(struct fixture *fix, int32_t node, bool silent)
{
    Streamit__Internal__PingResponse m = STREAMIT__INTERNAL__PING_RESPONSE__INIT;
    uint8_t data[64];

    m.incarnation = 100u + (uint64_t)node;
    m.applied = 1000;
    m.silent_disks = silent ? broker_disk_bit(disk_of(fix)) : 0;
    size_t len = streamit__internal__ping_response__pack(&m, data);

    for (int i = 0; broker_node_disk_is_silent(fix->self, node, disk_of(fix)) != silent; i++) {
        respond_to_ping(fix, node, data, len);
        pause_or_fail(i);
    }
}

static void test_replicas_that_hang_together_stay_in_sync(void **state)
{
    struct fixture *fix = watched_new(true);
    struct broker_partition *part;
    (void)state;

    fix->fm->fsm->leadership(fix->fm->fsm_ctx, true, 5);
    reports_silence(fix, SECOND, true);
    reports_silence(fix, THIRD, true);
    probe_hangs = true;
    assert_true(checks_until_hung(fix, MANY_CHECKS) < MANY_CHECKS);

    assert_int_equal(broker_lookup(fix->self, "t", topic_id, 0, &part, NULL), STI_OK);
    bool paused = broker_replica_check_disk(part);
    broker_partition_unref(part);
    assert_false(paused);

    /* One healthy replica is a reason to leave. A separate disk does not stall the node. */
    reports_silence(fix, SECOND, false);
    assert_int_equal(broker_progress_check(fix->self, true).hung, 0);
    assert_int_equal(wait_isr(fix, 6).leader, SECOND);
    fix_free(fix);
}

static void test_the_last_member_hands_over_only_to_a_disk_that_works(void **state)
{
    struct fixture *fix = watched_new(true);
    uint8_t id[16];
    (void)state;

    cl_in_sync(fix, cl_self, 1);
    wait_role(fix);
    fix->fm->fsm->leadership(fix->fm->fsm_ctx, true, 5);
    reports_silence(fix, SECOND, true);

    probe_hangs = true;
    for (int i = 0; cl_agreed(fix, id).leader == SELF; i++) {
        (void)broker_progress_check(fix->self, disk_of(fix)->hangs);
        pause_or_fail(i);
    }

    assert_int_equal(cl_agreed(fix, id).leader, THIRD);
    fix_free(fix);
}

static void test_the_first_node_to_find_a_shared_hang_is_not_fenced(void **state)
{
    struct fixture *fix = watched_new(false);
    struct broker *broker = fix->self;
    (void)state;

    fix->fm->fsm->leadership(fix->fm->fsm_ctx, true, 5);
    reports_silence(fix, SECOND, true);
    reports_silence(fix, THIRD, true);
    probe_hangs = true;
    for (int i = 0; broker_impairment_of(broker, SELF) == NULL; i++) {
        (void)broker_watchdog_run(broker);
        broker_periodic_task_schedule(&broker->cluster->controller.monitor,
                                      sti_now_us(broker->host));
        pause_or_fail(i);
    }

    struct broker_surroundings around = broker_surroundings_get(broker, sti_now_us(broker->host));
    assert_true(around.not_fenced);
    assert_false(around.other_healthy);
    fix_free(fix);
}

/* ---- the controller ------------------------------------------------------------------------- */

/* Make the controller ping the second node, and answer. */
static void second_answers(struct fixture *fix, bool followers_lost)
{
    Streamit__Internal__PingResponse m = STREAMIT__INTERNAL__PING_RESPONSE__INIT;
    uint8_t data[64];

    m.incarnation = 100 + SECOND;
    m.applied = 1000;
    m.followers_lost = followers_lost;
    size_t len = streamit__internal__ping_response__pack(&m, data);

    for (int i = 0; (broker_impairment_of(fix->self, SECOND) != NULL) != followers_lost; i++) {
        respond_to_ping(fix, SECOND, data, len);
        pause_or_fail(i);
    }
}

static struct catalog_partition second_partition(struct fixture *fix)
{
    const struct catalog_image *image = catalog_get(((struct broker *)fix->self)->catalog);
    struct catalog_partition p = catalog_find(image, "t")->partitions[1];
    catalog_unref(image);
    return p;
}

static void test_a_leader_that_lost_its_followers_is_not_preferred(void **state)
{
    static const int32_t replicas[] = {SECOND, SELF, THIRD, THIRD, SELF, SECOND};
    struct fixture *fix = cluster_new();
    uint8_t id[16];
    size_t len = 0;
    (void)state;

    create(fix, replicas);
    fix_wait_idle(fix);
    fix->fm->fsm->leadership(fix->fm->fsm_ctx, true, 5);
    second_answers(fix, true);
    cl_elect(fix, SELF);

    /* When t-1 is back at its preferred leader, the controller has considered t-0 too. */
    const struct catalog_elect row = {.id = topic_id,
                                      .partition = 1,
                                      .partition_epoch = second_partition(fix).epoch,
                                      .leader = SELF};
    commit(fix, catalog_encode_elect(&row, 1, 0, &len), &len);

    for (int i = 0; second_partition(fix).leader != THIRD; i++) {
        pause_or_fail(i);
    }

    assert_int_equal(cl_agreed(fix, id).leader, SELF);
    second_answers(fix, false);
    cl_wait_leader(fix, SECOND);
    fix_free(fix);
}

/* Run the controller's background work once. @return the partitions of t that SECOND leads then */
static int maintain(struct fixture *fix)
{
    struct broker *broker = fix->self;
    int count = 0;

    (void)broker_maintenance_run(broker);
    for (int i = 0; atomic_load(&broker->cluster->maintenance.busy); i++) {
        pause_or_fail(i);
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic = catalog_find(image, "t");
    for (int32_t i = 0; i < topic->partition_count; i++) {
        count += topic->partitions[i].leader == SECOND;
    }

    catalog_unref(image);
    return count;
}

static void test_one_interval_elects_all_preferred_leaders(void **state)
{
    enum { PARTITIONS = 1001 }; /* more than fit into one command */
    static int32_t replicas[2 * PARTITIONS];
    static struct catalog_elect rows[PARTITIONS];
    const struct catalog_create topic = {.name = "t",
                                         .id = topic_id,
                                         .partitions = PARTITIONS,
                                         .replication = 2,
                                         .replicas = replicas};
    struct fixture *fix = cluster_new();
    struct broker *broker = fix->self;
    size_t len = 0;
    (void)state;
    broker_periodic_task_stop(&broker->cluster->maintenance.periodic_task);
    fix->conf.cluster.leader_rebalance_interval_ms = 86400000;

    for (int32_t i = 0; i < 2 * PARTITIONS; i++) {
        replicas[i] = i % 2 == 0 ? SECOND : THIRD;
    }

    commit(fix, catalog_encode_create(&topic, &len), &len);
    for (int32_t i = 0, epoch = second_partition(fix).epoch; i < PARTITIONS; i++) {
        rows[i] = (struct catalog_elect){
            .id = topic_id, .partition = i, .partition_epoch = epoch, .leader = THIRD};
    }

    commit(fix, catalog_encode_elect(rows, PARTITIONS, 0, &len), &len);
    fix->fm->fsm->leadership(fix->fm->fsm_ctx, true, 5);
    assert_int_equal(maintain(fix), 0);

    broker->cluster->maintenance.balance_us = 1; /* the interval has passed */
    assert_int_equal(maintain(fix), PARTITIONS - 1);
    assert_int_equal(maintain(fix), PARTITIONS);
    assert_true(broker->cluster->maintenance.balance_us > sti_now_us(broker->host));

    fix_free(fix);
}

/* ---- the queries of clients ---------------------------------------------------------------- */

struct positions {
    struct sti_peer_incoming incoming; /* first */
    struct flag done;
    _Atomic bool responded;
};

static void on_positions(struct sti_peer_incoming *incoming, int status, const struct sti_err *err,
                         const struct sti_slice *response, uint32_t count)
{
    struct positions *p = (struct positions *)(void *)incoming;
    (void)err;
    (void)response;
    atomic_store(&p->responded, status == STI_OK && count == 1);
    flag_raise(&p->done);
}

/* Another node asks for a search by time. */
static void ask_positions(struct fixture *fix, struct positions *p, const char *owner)
{
    Streamit__Internal__PositionsRequest m = STREAMIT__INTERNAL__POSITIONS_REQUEST__INIT;
    Streamit__Internal__PositionOf row = STREAMIT__INTERNAL__POSITION_OF__INIT, *rows[] = {&row};
    uint8_t data[64];

    row.offset = -1;
    m.rows = rows;
    m.n_rows = 1;
    m.owner = (char *)(uintptr_t)owner;

    const struct sti_slice slice =
        sti_slice_borrow(data, streamit__internal__positions_request__pack(&m, data));
    *p = (struct positions){
        .incoming = {.method = "positions", .request = &slice, .request_count = 1}};
    fix->fp->service.handle(fix->fp->service.ctx, &p->incoming);
}

static void keep_turn(struct sti_task *task)
{
    (void)task;
}

static void test_searches_for_other_nodes_take_the_turns_of_their_clients(void **state)
{
    struct fixture *fix = fix_new();
    const struct sti_request eve = {.principal = "User:eve"};
    struct fair_task turn = {.task.run = keep_turn, .client_key = client_key_of(&eve)};
    struct positions slow, other;
    (void)state;

    cl_start(fix);
    struct fair_queue *turns = &((struct broker *)fix->self)->fair_queues.reads;
    turns->per_client_max = 1;
    fix->fp->vtable.respond = on_positions;
    fair_queue_enter(turns, &turn);
    ask_positions(fix, &slow, eve.principal);
    ask_positions(fix, &other, ""); /* an older version names no client */
    flag_wait(&other.done, 1);
    test_host_settle(fix->th, NULL);
    assert_true(other.responded && !slow.responded);

    fair_queue_leave(turns, turn.client_key);
    flag_wait(&slow.done, 1);
    fix_free(fix);
}

static void on_query(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    (void)err;
    *(int *)call->user = status;
}

/* The fake peer counts a query on the connection of the pings as a violation. */
static void test_queries_have_their_own_connection(void **state)
{
    struct fixture *fix = fix_new();
    int status = STI_OK;
    struct sti_peer_call call = {.method = "positions", .done = on_query, .user = &status};
    (void)state;

    cl_start(fix);
    for (int i = 0; broker_query_call(fix->self, SECOND, &call) != STI_OK; i++) {
        pthread_mutex_lock(&fix->fp->mu);
        fix->fp->nodes[SECOND].up = true;
        pthread_mutex_unlock(&fix->fp->mu);
        pause_or_fail(i);
    }

    fix_free(fix);
    assert_int_equal(status, STI_E_CANCELLED);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_hands_over_when_no_follower_reads),
        cmocka_unit_test(test_is_patient_with_followers_that_read_other_partitions),
        cmocka_unit_test(test_is_patient_after_a_restart_but_not_after_a_fence),
        cmocka_unit_test(test_a_restarted_replica_is_no_heir),
        cmocka_unit_test(test_keeps_a_partition_whose_other_replicas_have_all_restarted),
        cmocka_unit_test(test_keeps_a_partition_that_is_being_opened),
        cmocka_unit_test(test_a_replica_on_a_stalled_disk_stays_eligible),
        cmocka_unit_test(test_a_replica_on_a_failed_disk_is_remembered),
        cmocka_unit_test(test_a_replaced_disk_is_filled_although_the_isr_is_too_small),
        cmocka_unit_test(test_the_last_member_on_a_stalled_disk_hands_over),
        cmocka_unit_test(test_an_idle_disk_hangs_but_a_slow_one_does_not),
        cmocka_unit_test(test_the_metadata_log_hangs),
        cmocka_unit_test(test_a_read_hangs),
        cmocka_unit_test(test_progress_excuses_an_append_for_a_limited_time),
        cmocka_unit_test(test_progress_does_not_excuse_an_inline_append),
        cmocka_unit_test(test_appends_that_a_move_holds_show_no_hang),
        cmocka_unit_test(test_cached_reads_beside_a_hung_one_are_no_progress),
        cmocka_unit_test(test_only_a_replaced_leader_disconnects_clients),
        cmocka_unit_test(test_a_stalled_node_releases_its_producers),
        cmocka_unit_test(test_replicas_that_hang_together_stay_in_sync),
        cmocka_unit_test(test_the_last_member_hands_over_only_to_a_disk_that_works),
        cmocka_unit_test(test_the_first_node_to_find_a_shared_hang_is_not_fenced),
        cmocka_unit_test(test_a_leader_that_lost_its_followers_is_not_preferred),
        cmocka_unit_test(test_one_interval_elects_all_preferred_leaders),
        cmocka_unit_test(test_searches_for_other_nodes_take_the_turns_of_their_clients),
        cmocka_unit_test(test_queries_have_their_own_connection),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
