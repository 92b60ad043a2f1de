/* test_deletion.c -- deleting a topic while requests for it are in flight. */
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "fixture.h"

static struct fixture *with_topic(void **state, const char *key, const char *value)
{
    struct fixture *fix = *state;
    assert_int_equal(fix_create(fix, "t", 1, key, value), STI_OK);
    return fix;
}

static void start(struct fixture *fix, struct produce_call *p, int acks)
{
    produce_init(p, acks);
    produce_add(p, "t", 0, 1, 10, 0);
    produce_send(fix, p);
}

static void delete_start(struct fixture *fix, struct topic_call *t)
{
    topic_call_init(t, "t", -1);
    topic_call_send(fix, fix->vt->delete_topic, t);
}

static void test_wakes_fetches(void **state)
{
    struct fixture *fix = with_topic(state, NULL, NULL);
    struct fetch_call f;

    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    fix_wait_delayed(fix, 1);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);

    fetch_wait(&f);
    assert_int_equal(f.rows[0].status, STI_E_UNKNOWN_TOPIC);
    assert_string_equal(f.rows[0].err.msg, "topic t is being deleted");

    fetch_fini(&f);
    assert_false(fake_storage_has(fix->fs, "t", 0));
    assert_int_equal(fix_delete(fix, "t"), STI_E_UNKNOWN_TOPIC);
}

/* The name is free when the call is answered, and its successor is another topic. */
static void test_create_again(void **state)
{
    struct fixture *fix = with_topic(state, NULL, NULL);

    for (int i = 0; i < 30; i++) {
        assert_int_equal(fix_produce(fix, "t", 0, 2), 0);
        assert_int_equal(fix_delete(fix, "t"), STI_OK);
        assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    }
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->removes), 1 + 29 * 2);
}

/* Rows in every state: queued, appending, waiting. Storage answers for what it holds. */
static void test_rows_in_every_state(void **state)
{
    struct fixture *fix = with_topic(state, "flush.policy", "commit");
    struct produce_call waiting, appending, queued;
    struct topic_call t;

    start(fix, &waiting, STI_ACKS_QUORUM);
    fix_wait_metric(fix, "streamit_produce_acks_waiting", 1);
    FAKE_SET(fix->fs, hold_appends, true);
    start(fix, &appending, STI_ACKS_NONE);
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);
    start(fix, &queued, STI_ACKS_NONE);
    delete_start(fix, &t);
    produce_wait(&waiting);
    produce_wait(&queued);
    assert_int_equal(waiting.rows[0].status, STI_E_UNKNOWN_TOPIC);
    assert_int_equal(queued.rows[0].status, STI_E_UNKNOWN_TOPIC);
    assert_string_equal(queued.rows[0].err.msg, "t-0 is being deleted");
    assert_int_equal(flag_get(&appending.done), 0);
    assert_int_equal(flag_get(&t.done), 0);

    fake_storage_release_appends(fix->fs);
    produce_wait(&appending);
    assert_int_equal(appending.rows[0].status, STI_OK);

    flag_wait(&t.done, 1);
    assert_int_equal(t.call.status, STI_OK);
    produce_fini(&waiting);
    produce_fini(&appending);
    produce_fini(&queued);
}

/* An append that ends after the deletion and then waits for an ack that will never come. */
static void test_last_append_is_answered(void **state)
{
    struct fixture *fix = with_topic(state, NULL, NULL);
    struct produce_call p;
    struct topic_call t;

    FAKE_SET(fix->fr, hold, true);
    FAKE_SET(fix->fs, hold_appends, true);
    start(fix, &p, STI_ACKS_QUORUM);
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);
    delete_start(fix, &t);
    fake_storage_release_appends(fix->fs);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_E_UNKNOWN_TOPIC);

    produce_fini(&p);
    flag_wait(&t.done, 1);
    assert_int_equal(test_host_metric(fix->th, "streamit_produce_acks_waiting", NULL), 0);
}

/* Storage stays open under a read; the deletion waits for it without holding a thread. */
static void test_reads_under_way(void **state)
{
    enum { READS = 8 }; /* more than the host has threads */
    struct fixture *fix = *state;
    struct fetch_call f[READS];
    struct topic_call t[READS];
    char names[READS][8];

    for (int i = 0; i < READS; i++) {
        snprintf(names[i], sizeof names[i], "r%d", i);
        assert_int_equal(fix_create(fix, names[i], 1, NULL, NULL), STI_OK);
        fix_produce(fix, names[i], 0, 1);
    }

    FAKE_SET(fix->fs, hold_reads, true);
    for (int i = 0; i < READS; i++) {
        fetch_init(&f[i], 0);
        fetch_add(&f[i], names[i], 0, 0);
        fetch_send(fix, &f[i]);
        topic_call_init(&t[i], names[i], -1);
        topic_call_send(fix, fix->vt->delete_topic, &t[i]);
    }

    test_host_settle(fix->th, NULL);
    for (int i = 0; i < READS; i++) {
        assert_int_equal(flag_get(&t[i].done), 0);
    }

    assert_int_equal(fake_storage_release_reads(fix->fs), READS);
    for (int i = 0; i < READS; i++) {
        fetch_wait(&f[i]);
        assert_int_equal(f[i].rows[0].slice_count, 1);
        flag_wait(&t[i].done, 1);
        assert_int_equal(t[i].call.status, STI_OK);
        fetch_fini(&f[i]); /* the slice outlives the topic */
    }
}

static void commit_command(struct fixture *fix, uint8_t *command, size_t len)
{
    struct sti_err err;
    uint64_t index;
    assert_int_equal(fake_metadata_commit(fix->fm, command, len, &index, &err), STI_OK);
    free(command);
}

/* Commit the creation or the deletion of "t", as if another node had proposed it. */
static void commit_foreign(struct fixture *fix, const char id[16], bool create)
{
    const struct catalog_create args = {.name = "t",
                                        .id = (const uint8_t *)id,
                                        .partitions = 1,
                                        .replication = 1,
                                        .replicas = &fix->node.node_id};
    size_t len = 0;
    uint8_t *command =
        create ? catalog_encode_create(&args, &len) : catalog_encode_delete(args.id, &len);
    commit_command(fix, command, len);
}

/* Only the proposing node refuses a name that is being deleted. Elsewhere, the new topic waits. */
static void test_successor_waits_for_the_close(void **state)
{
    struct fixture *fix = *state;
    struct fetch_call f;
    struct produce_call p;

    commit_foreign(fix, "the first topic.", true);
    fix_wait_idle(fix);
    fix_produce(fix, "t", 0, 1);
    FAKE_SET(fix->fs, hold_reads, true);
    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    fake_storage_wait(fix->fs, &fix->fs->reads_held, 1);

    unsigned opens = fake_storage_get(fix->fs, &fix->fs->opens_begun);
    commit_foreign(fix, "the first topic.", false);
    commit_foreign(fix, "the second topic", true);
    start(fix, &p, STI_ACKS_QUORUM);
    commit_foreign(fix, "the second topic", false); /* deleted while it waits */
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_E_UNKNOWN_TOPIC);

    produce_fini(&p);
    commit_foreign(fix, "the third topic.", true);
    start(fix, &p, STI_ACKS_QUORUM);
    fix_settle(fix, "t", 0);

    unsigned early = fake_storage_get(fix->fs, &fix->fs->opens_begun) - opens;
    assert_int_equal(fake_storage_release_reads(fix->fs), 1);
    fetch_wait(&f);
    fetch_fini(&f);
    produce_wait(&p);
    assert_int_equal(early, 0);
    assert_int_equal(p.rows[0].status, STI_OK);

    produce_fini(&p);
    fix_wait_idle(fix);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 1);
    assert_int_equal(test_host_logged(fix->th, "partition_offline"), 0);
}

/* Commit the creation of a topic of an owner. Its name is its ID. */
static void commit_owned(struct fixture *fix, const char name[16], const char *owner,
                         int32_t partitions)
{
    const int32_t self = fix->node.node_id, replicas[] = {self, self, self};
    const struct catalog_create args = {.name = name,
                                        .id = (const uint8_t *)name,
                                        .partitions = partitions,
                                        .replication = 1,
                                        .replicas = replicas,
                                        .owner = owner};
    size_t len = 0;
    uint8_t *command = catalog_encode_create(&args, &len);
    commit_command(fix, command, len);
}

static void commit_deletion(struct fixture *fix, const char name[16])
{
    size_t len = 0;
    uint8_t *command = catalog_encode_delete((const uint8_t *)name, &len);
    commit_command(fix, command, len);
}

static int32_t local_partitions(struct fixture *fix, const char *name)
{
    struct broker_topic *topic = broker_topic_get(fix->self, name);
    int32_t count = topic->partition_count;
    broker_topic_unref(topic);
    return count;
}

/* A node that catches up gets the churn of an owner faster than it can remove the partitions. */
static void test_new_partitions_wait_for_a_backlog_of_removals(void **state)
{
    static const char slow[] = "slow-to-remove.", grown[] = "grown-meanwhile",
                      brief[] = "briefly-created", fresh[] = "still-exists...",
                      other[] = "another-owner..";
    struct fixture *fix = *state;
    struct fetch_call f;

    fix->conf.topics.partitions_max = 2;
    commit_owned(fix, slow, "User:eve", 3);
    commit_owned(fix, grown, "User:eve", 1);
    fix_wait_idle(fix);
    fix_produce(fix, slow, 0, 1);
    FAKE_SET(fix->fs, hold_reads, true);
    fetch_init(&f, 0);
    fetch_add(&f, slow, 0, 0);
    fetch_send(fix, &f);
    fake_storage_wait(fix->fs, &fix->fs->reads_held, 1);
    commit_deletion(fix, slow);
    commit_owned(fix, brief, "User:eve", 3);

    int32_t early = local_partitions(fix, brief);
    commit_deletion(fix, brief);
    commit_owned(fix, fresh, "User:eve", 2);
    commit_owned(fix, other, "User:bob", 2);

    const struct catalog_alter alter = {.id = (const uint8_t *)grown,
                                        .partitions = 2,
                                        .replicas = &fix->node.node_id,
                                        .replica_count = 1};
    size_t len = 0;
    uint8_t *command = catalog_encode_alter(&alter, &len);
    commit_command(fix, command, len);
    early += local_partitions(fix, fresh) + local_partitions(fix, grown);
    assert_int_equal(fix_produce(fix, other, 1, 1), 0);
    assert_int_equal(fake_storage_release_reads(fix->fs), 1);

    fetch_wait(&f);
    fetch_fini(&f);
    assert_int_equal(early, 1);

    fix_wait_idle(fix);
    assert_int_equal(fix_produce(fix, fresh, 1, 1), 0);
    assert_int_equal(fix_produce(fix, grown, 1, 1), 0);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->removes), 3);

    fix->conf.topics.partitions_max = 100;
    assert_int_equal(fix_create(fix, brief, 1, NULL, NULL), STI_OK); /* its name is free */
}

/* A removal lasts until the stop closes another partition. */
static struct {
    struct sti_storage plain;
    struct flag removing, closed;
} slow_removal;

static int slow_remove(void *self, const struct sti_partition_id *id, struct sti_err *err)
{
    flag_raise(&slow_removal.removing);
    flag_wait(&slow_removal.closed, 1);
    return slow_removal.plain.remove(self, id, err);
}

static int close_ends_removal(struct sti_storage_partition *part, struct sti_err *err)
{
    if (flag_get(&slow_removal.removing) > 0) {
        flag_raise(&slow_removal.closed);
    }
    return slow_removal.plain.close(part, err);
}

/* Postponed partitions have no files. The next start must create them, and not report a loss. */
static void test_restart_while_partitions_are_postponed(void **state)
{
    static const char slow[] = "slow-to-remove.", fresh[] = "still-exists...",
                      other[] = "another-owner..", later[] = "the-later-one..";
    struct fixture *fix = *state;

    fix_stop(fix);
    slow_removal.plain = fix->fs->vtable;
    fix->fs->vtable.remove = slow_remove;
    fix->fs->vtable.close = close_ends_removal;
    fix->conf.topics.partitions_max = 1;
    fix_start(fix);
    fix_wait_serving(fix);
    commit_owned(fix, slow, "User:eve", 2);
    commit_owned(fix, other, "User:bob", 1);
    fix_wait_idle(fix);
    commit_deletion(fix, slow);
    flag_wait(&slow_removal.removing, 1);
    commit_owned(fix, fresh, "User:eve", 2);
    commit_owned(fix, later, "User:eve", 3); /* the note has the rows of this topic first */
    fix_stop(fix);
    assert_false(fake_storage_has(fix->fs, fresh, 1));

    fix_start(fix);
    fix_wait_serving(fix);
    fix_wait_idle(fix);
    assert_int_equal(fix_produce(fix, fresh, 0, 1), 0);
    assert_int_equal(fix_produce(fix, fresh, 1, 1), 0);
    assert_int_equal(fix_produce(fix, later, 2, 1), 0);
    assert_false(fake_storage_has(fix->fs, slow, 0));
    assert_int_equal(test_host_logged(fix->th, "partition_offline"), 0);
}

static void test_close_fails(void **state)
{
    struct fixture *fix = with_topic(state, NULL, NULL);

    FAKE_SET(fix->fs, close_status, STI_E_IO);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_false(fake_storage_has(fix->fs, "t", 0));
    assert_int_equal(test_host_logged(fix->th, "partition_close_failed"), 1);

    FAKE_SET(fix->fs, close_status, STI_OK);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
}

static void test_successor_waits_for_a_removal_at_the_start(void **state)
{
    struct fixture *fix = *state;

    commit_foreign(fix, "the first topic.", true);
    fix_wait_idle(fix);
    fix_stop(fix);

    const struct catalog_create second = {.name = "t",
                                          .id = (const uint8_t *)"the second topic",
                                          .partitions = 1,
                                          .replication = 1,
                                          .replicas = &fix->node.node_id};
    size_t len = 0;
    uint8_t *command = catalog_encode_delete((const uint8_t *)"the first topic.", &len);
    fake_metadata_append(fix->fm, command, len);
    free(command);
    command = catalog_encode_create(&second, &len);
    fake_metadata_append(fix->fm, command, len);
    free(command);
    FAKE_SET(fix->fs, hold_removes, true);

    unsigned opens = fake_storage_get(fix->fs, &fix->fs->opens_begun);
    fix->lazy = true;
    fix_start(fix);
    fix_settle(fix, "t", 0);

    unsigned early = fake_storage_get(fix->fs, &fix->fs->opens_begun) - opens;
    FAKE_SET(fix->fs, hold_removes, false);
    fix_produce(fix, "t", 0, 1);
    assert_int_equal(early, 0);
}

static void pause_or_fail(int round)
{
    const struct timespec moment = {.tv_nsec = 1000000};
    assert_true(round < FIX_PATIENCE_S * 1000);
    nanosleep(&moment, NULL);
}

static void wait_removed(struct fixture *fix, const char *topic)
{
    for (int i = 0; fake_storage_has(fix->fs, topic, 0); i++) {
        pause_or_fail(i);
    }
}

/* Storage would rename the old folder, and its records would then stay permanently. */
static void test_successor_removes_the_log_that_is_left(void **state)
{
    struct fixture *fix = with_topic(state, NULL, NULL);

    fix->conf.partitions.reopen_min_ms = 0; /* no retries */
    fix_produce(fix, "t", 0, 3);
    FAKE_SET(fix->fs, remove_status, STI_E_IO);
    assert_int_equal(fix_delete(fix, "t"), STI_E_IO);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_E_IO);

    FAKE_SET(fix->fs, remove_status, STI_OK);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_produce(fix, "t", 0, 1), 0);
}

static void test_remove_fails(void **state)
{
    struct fixture *fix = with_topic(state, NULL, NULL);
    struct topic_call t;

    FAKE_SET(fix->fs, remove_status, STI_E_IO);
    topic_call_init(&t, "t", -1);
    assert_int_equal(topic_call_run(fix, fix->vt->delete_topic, &t), STI_E_IO);
    assert_string_equal(t.call.err.msg, "the fake does not remove");

    fix_stop(fix);
    FAKE_SET(fix->fs, remove_status, STI_OK); /* the next start goes on with it */
    fix->conf.partitions.reopen_min_ms = 1;
    fix_start(fix);
    wait_removed(fix, "t");
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    /* ... and so does a node that runs, after any number of failures. */
    unsigned removes = fake_storage_get(fix->fs, &fix->fs->removes);
    FAKE_SET(fix->fs, remove_status, STI_E_IO);
    assert_int_equal(fix_delete(fix, "t"), STI_E_IO);
    for (int i = 0; fake_storage_get(fix->fs, &fix->fs->removes) < removes + 3; i++) {
        pause_or_fail(i);
    }

    FAKE_SET(fix->fs, remove_status, STI_OK);
    wait_removed(fix, "t");
    assert_int_equal(test_host_logged(fix->th, "topic_orphaned"), 0);
}

/* ---- a disk that hangs ---------------------------------------------------------------------- */

static bool is_separate(void *self)
{
    (void)self;
    return true;
}

static void disk_set_down(struct fixture *fix, bool down)
{
    const struct broker *broker = fix->self;

    FAKE_SET(fix->fs, space_status, down ? STI_E_TIMED_OUT : STI_OK);
    for (int i = 0; broker_disk_is_down(broker->limits->disks->disks[0]) != down; i++) {
        pause_or_fail(i);
    }
}

/* Restart with a separate disk, and create "t" with three records on it. */
static struct fixture *with_separate_disk(void **state)
{
    struct fixture *fix = *state;

    fix_stop(fix);
    fix->fs->vtable.has_separate_disk = is_separate;
    fix->conf.partitions.reopen_min_ms = 1;
    fix->conf.limits.disk.check_interval_ms = 1;
    fix_start(fix);

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 3);
    return fix;
}

static void test_files_go_although_the_deletion_is_no_longer_listed(void **state)
{
    struct fixture *fix = with_separate_disk(state);

    disk_set_down(fix, true);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    for (int i = 0; i < CATALOG_DELETED_MAX; i++) {
        char name[16];
        snprintf(name, sizeof name, "%015d", i);
        commit_owned(fix, name, "", 1);
        commit_deletion(fix, name);
    }
    fix_wait_idle(fix);
    assert_true(fake_storage_has(fix->fs, "t", 0));

    disk_set_down(fix, false);
    wait_removed(fix, "t");
}

/* The close hangs first, and the node finds out later that the disk is the cause. */
static void test_nothing_waits_for_a_close_on_a_hung_disk(void **state)
{
    struct fixture *fix = with_separate_disk(state);
    struct topic_call t;

    FAKE_SET(fix->fs, hold_removes, true);
    delete_start(fix, &t);
    fix_wait_metric(fix, "streamit_topics", 0);
    int refusal = fix_create(fix, "t", 1, NULL, NULL);
    commit_foreign(fix, "the second topic", true);
    unsigned early = flag_get(&t.done);

    /* The fake has only this disk, so the new topic shows that it has stopped waiting by going
     * offline. */
    disk_set_down(fix, true);
    flag_wait(&t.done, 1);
    fix_wait_metric(fix, "streamit_partitions_offline", 1);

    FAKE_SET(fix->fs, hold_removes, false);
    assert_int_equal(refusal, STI_E_UNAVAILABLE);
    assert_int_equal(early, 0);
    assert_int_equal(t.call.status, STI_OK);

    disk_set_down(fix, false);
    assert_int_equal(test_host_wait_logged(fix->th, "partition_reopened", 1), 1);
    assert_int_equal(fix_produce(fix, "t", 0, 1), 0);
}

/* ---- what runs inside done
 * ----------------------------------------------------------------------- */

static int admin_free; /* 0: a lock of the broker was held */

static void done_looks_for_locks(struct sti_produce *call)
{
    struct produce_call *p = call->user;
    struct broker *broker = NULL;
    struct timespec until;

    clock_gettime(CLOCK_REALTIME, &until);
    until.tv_sec += FIX_PATIENCE_S;
    memcpy(&broker, p->rows[7].topic_id, sizeof broker);

    admin_free = pthread_mutex_timedlock(&broker->admin_mu, &until) == 0;
    if (admin_free) {
        pthread_mutex_unlock(&broker->admin_mu);
    }
    flag_raise(&p->done);
}

static void test_no_lock_across_done(void **state)
{
    struct fixture *fix = with_topic(state, "flush.policy", "commit");
    struct produce_call p;

    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 1, 10, 0);
    p.call.done = done_looks_for_locks;
    memcpy(p.rows[7].topic_id, &fix->self, sizeof fix->self);
    produce_send(fix, &p);
    fix_wait_metric(fix, "streamit_produce_acks_waiting", 1);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);

    produce_fini(&p);
    assert_true(admin_free);
}

/* ---- stopping
 * ------------------------------------------------------------------------------------ */

static void test_stop_with_rows(void **state)
{
    struct fixture *fix = with_topic(state, "flush.policy", "commit");
    struct produce_call waiting, saved;

    start(fix, &waiting, STI_ACKS_LEADER);
    fix_wait_metric(fix, "streamit_produce_acks_waiting", 1);
    fix_stop(fix);

    /* Written, but nothing told: the outcome is unknown, and no "nothing was done". */
    assert_int_equal(waiting.rows[0].status, STI_E_TIMED_OUT);
    assert_true((waiting.rows[0].err.traits & STI_TRAIT_INDEFINITE) != 0);

    produce_fini(&waiting);
    fix_start(fix);
    FAKE_SET(fix->fs, sync_on_close, true);
    start(fix, &saved, STI_ACKS_LEADER);
    fix_wait_metric(fix, "streamit_produce_acks_waiting", 1);
    fix_stop(fix);
    assert_int_equal(saved.rows[0].status, STI_OK); /* the close has synced it */

    produce_fini(&saved);
}

static void test_slow_health(void *ctx, const char *condition, int level, const char *detail)
{
    const struct timespec moment = {.tv_nsec = 2000000};
    (void)ctx;
    (void)condition;
    (void)level;
    (void)detail;
    nanosleep(&moment, NULL);
}

/* Whatever a closing partition still does, it does before the stop returns. */
static void test_stop_waits_for_the_last_word(void **state)
{
    struct fixture *fix = *state;

    fix->host.health = test_slow_health;
    fix->conf.partitions.retention_check_interval_ms = 10;
    assert_int_equal(fix_create(fix, "t", 4, NULL, NULL), STI_OK);

    for (int i = 0; i < 5; i++) {
        fix_restart(fix);
    }
    assert_int_equal(fix_produce(fix, "t", 3, 1), 0);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, fix_setup, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(wakes_fetches),
        TEST(create_again),
        TEST(rows_in_every_state),
        TEST(last_append_is_answered),
        TEST(reads_under_way),
        TEST(close_fails),
        TEST(successor_waits_for_a_removal_at_the_start),
        TEST(remove_fails),
        TEST(successor_removes_the_log_that_is_left),
        TEST(files_go_although_the_deletion_is_no_longer_listed),
        TEST(nothing_waits_for_a_close_on_a_hung_disk),
        TEST(no_lock_across_done),
        TEST(stop_with_rows),
        TEST(stop_waits_for_the_last_word),
        TEST(successor_waits_for_the_close),
        TEST(new_partitions_wait_for_a_backlog_of_removals),
        TEST(restart_while_partitions_are_postponed),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
