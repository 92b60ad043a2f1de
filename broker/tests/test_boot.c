/* test_boot.c -- restarts of a node on its existing metadata and files. */
#include <stdlib.h>
#include <string.h>

#include "fixture.h"

static void test_log_is_there_again(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 2, "flush.policy", "commit"), STI_OK);
    FAKE_SET(fix->fs, auto_sync, true);
    assert_int_equal(fix_produce(fix, "t", 1, 3), 0);

    fix_restart(fix);
    assert_int_equal(fix_partition(fix, "t", 1).high_watermark, 3);
    assert_int_equal(fake_storage_settings(fix->fs).flush_policy, STI_FLUSH_COMMIT);
    assert_int_equal(fix_produce(fix, "t", 1, 1), 3);

    fake_metadata_compact(fix->fm); /* the same from a snapshot */
    fix_restart(fix);
    assert_int_equal(fix_partition(fix, "t", 1).high_watermark, 4);
    assert_int_equal(fix_produce(fix, "t", 0, 1), 0);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->creates), 2);
}

static void test_lost_partition(void **state)
{
    struct fixture *fix = *state;
    struct produce_call p;
    struct fetch_call f;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 1);
    fix_stop(fix);
    fake_storage_lose(fix->fs, "t", 0);
    fix_start(fix); /* and does start */
    assert_int_equal(fix_partition(fix, "t", 0).status, STI_E_DATA_LOSS);
    assert_int_equal(test_host_metric(fix->th, "streamit_partitions_offline", NULL), 1);
    assert_int_equal(test_host_logged(fix->th, "partition_offline"), 1);

    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 1, 10, 0);
    produce_add(&p, "t", 1, 1, 10, 0);
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_E_DATA_LOSS);
    assert_string_equal(p.rows[0].err.msg,
                        "t-0: its data is missing on storage storage_mmap: no such partition; "
                        "restore the folder, or delete the topic");
    assert_int_equal(p.rows[1].status, STI_OK);

    produce_fini(&p);
    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    assert_int_equal(f.rows[0].status, STI_E_DATA_LOSS);

    fetch_fini(&f);
    assert_false(fake_storage_has(fix->fs, "t", 0)); /* nothing was made in its place */
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
}

/* Wait until storage has been compared with the cluster state. @return whether that will be
 * repeated */
static bool wait_compared(struct fixture *fix)
{
    const struct timespec moment = {.tv_nsec = 100000};
    struct broker_periodic_task *periodic_task =
        &((struct broker *)fix->self)->topics->orphans.periodic_task;
    bool over = false, again = false;

    for (int i = 0; i < FIX_PATIENCE_S * 10000 && !over && !again; i++) {
        nanosleep(&moment, NULL);
        pthread_mutex_lock(&periodic_task->mu);
        over = !periodic_task->running && !periodic_task->armed;
        again = periodic_task->armed &&
                atomic_load(&periodic_task->due_us) > sti_now_us(&fix->host) + 1000000u;
        pthread_mutex_unlock(&periodic_task->mu);
    }

    assert_true(over || again);
    return again;
}

/* The metadata has lost its end: what storage still has is named. */
static void test_orphans(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "kept", 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_create(fix, "lost", 2, NULL, NULL), STI_OK);
    assert_false(wait_compared(fix));

    fix_stop(fix);
    fake_metadata_drop_last(fix->fm);
    fix_start(fix);
    assert_true(wait_compared(fix));

    fix_stop(fix);
    assert_int_equal(test_host_logged(fix->th, "topic_orphaned"), 1);
    assert_int_equal(test_host_logged(fix->th, "topics_orphaned"), 1);

    /* One that was on its way out when storage listed it is none. */
    fake_storage_lose(fix->fs, "lost", 0);
    FAKE_SET(fix->fs, lose_between_lists, true);
    fix_start(fix);
    assert_false(wait_compared(fix));

    FAKE_SET(fix->fs, lose_between_lists, false);
    assert_int_equal(test_host_logged(fix->th, "topic_orphaned"), 1);
}

/* A storage that is not durable begins empty, and that is no loss. */
static void test_lost_memory(void **state)
{
    struct fixture *fix = *state;

    fix->fs->vtable.iface.caps = 0;
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 5);
    fix_stop(fix);
    fake_storage_lose(fix->fs, "t", 0);
    fix_start(fix);
    assert_int_equal(fix_partition(fix, "t", 0).status, STI_OK);
    assert_int_equal(fix_produce(fix, "t", 0, 1), 0);
}

/* What it was made of is told by the epoch: a caller with the old one is refused, whatever offset
 * it asks for. */
static void test_memory_raises_the_epoch(void **state)
{
    struct fixture *fix = *state;
    struct fetch_call f;

    fix->fs->vtable.iface.caps = 0;
    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 5);
    assert_int_equal(fix_partition(fix, "t", 0).leader_epoch, 0);

    for (int32_t epoch = 1; epoch <= 2; epoch++) {
        if (epoch == 2) {
            fake_metadata_compact(fix->fm); /* the same from a snapshot */
        }

        fix_stop(fix);
        fake_storage_lose(fix->fs, "t", 0);
        fake_storage_lose(fix->fs, "t", 1);
        fix_start(fix);
        assert_int_equal(fix_partition(fix, "t", 0).leader_epoch, epoch);
        assert_int_equal(fix_partition(fix, "t", 1).leader_epoch, epoch);
        assert_int_equal(test_host_logged(fix->th, "epochs_raised"), (unsigned)epoch);
    }

    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 5);
    fetch_send(fix, &f);
    assert_int_equal(f.rows[0].status, STI_E_OFFSET_OUT_OF_RANGE);

    fetch_fini(&f);
    for (int records = 0; records <= 9; records += 9) { /* empty, and with that offset again */
        if (records > 0) {
            assert_int_equal(fix_produce(fix, "t", 0, records), 0);
        }

        fetch_init(&f, 60000); /* answered at once */
        fetch_add(&f, "t", 0, 5);
        f.rows[0].last_epoch = 1; /* what it has read is of the log before */
        fetch_send(fix, &f);
        fetch_wait(&f);
        assert_int_equal(f.rows[0].status, STI_OK);
        assert_int_equal(f.rows[0].slice_count, 0);
        assert_int_equal(f.rows[0].diverging_offset, 0);
        assert_int_equal(f.rows[0].diverging_epoch, -1);
        assert_int_equal(f.rows[0].current_leader_epoch, 2);

        fetch_fini(&f);
    }

    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 5); /* there again, and another record */
    f.rows[0].leader_epoch = 0;
    fetch_send(fix, &f);
    assert_int_equal(f.rows[0].status, STI_E_STALE_EPOCH);
    assert_int_equal(f.rows[0].slice_count, 0);

    fetch_fini(&f);
    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 5);
    f.rows[0].last_epoch = 2;
    fetch_send(fix, &f);
    assert_int_equal(f.rows[0].status, STI_OK);
    assert_int_equal(f.rows[0].diverging_offset, -1);
    assert_int_equal(f.rows[0].slice_count, 1);

    fetch_fini(&f);
}

/* A durable log goes on, and so does its epoch: nothing is committed at its start. */
static void test_durable_keeps_the_epoch(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 5);
    fix_restart(fix);
    assert_int_equal(fix_partition(fix, "t", 0).leader_epoch, 0);
    assert_int_equal(test_host_logged(fix->th, "epochs_raised"), 0);
}

/* A topic stays where it was made, also when the node's default names another instance. */
static void test_a_topic_stays_on_its_storage(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 5);
    fix_stop(fix);
    fix->conf.defaults.storage = "elsewhere";
    fix_start(fix);
    assert_int_equal(fix_partition(fix, "t", 0).status, STI_OK);
    assert_int_equal(fix_partition(fix, "t", 0).high_watermark, 5);
}

/* Created in the log, but the node died before the storage was made, or before that was noted. */
static void test_unfinished_creation(void **state)
{
    struct fixture *fix = *state;

    FAKE_SET(fix->fm, note_status, STI_E_IO);
    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK); /* answered all the same */

    /* A proposal that completes during the first write of the note causes a second one. */
    unsigned failed = test_host_logged(fix->th, "topic_note_failed");
    assert_in_range(failed, 1, 2);

    fix_stop(fix); /* tries once more */
    assert_in_range(test_host_logged(fix->th, "topic_note_failed"), failed + 1, 3);
    FAKE_SET(fix->fm, note_status, STI_OK);
    fake_storage_lose(fix->fs, "t", 1);
    fix_start(fix);
    assert_int_equal(fix_partition(fix, "t", 1).status, STI_OK);
    assert_true(fake_storage_has(fix->fs, "t", 1));

    fix_produce(fix, "t", 1, 1);
    fix_stop(fix); /* noted by now: from here on it is a loss */
    fake_storage_lose(fix->fs, "t", 1);
    fix_start(fix);
    assert_int_equal(fix_partition(fix, "t", 1).status, STI_E_DATA_LOSS);
}

static void test_unfinished_growth(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    FAKE_SET(fix->fm, note_status, STI_E_IO);
    assert_int_equal(fix_alter(fix, "t", 3, NULL, NULL), STI_OK);

    fix_stop(fix);
    FAKE_SET(fix->fm, note_status, STI_OK);
    fake_storage_lose(fix->fs, "t", 0); /* existed before the growth */
    fake_storage_lose(fix->fs, "t", 2);
    fix_start(fix);
    assert_int_equal(fix_partition(fix, "t", 0).status, STI_E_DATA_LOSS);
    assert_int_equal(fix_partition(fix, "t", 1).status, STI_OK);
    assert_int_equal(fix_partition(fix, "t", 2).status, STI_OK);
}

static void test_unfinished_deletion(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 1);
    FAKE_SET(fix->fs, remove_status, STI_E_IO); /* as if the node had died in between */
    assert_int_equal(fix_delete(fix, "t"), STI_E_IO);

    fake_metadata_compact(fix->fm);
    fix_stop(fix);
    assert_true(fake_storage_has(fix->fs, "t", 0));

    FAKE_SET(fix->fs, remove_status, STI_OK);
    unsigned removes = fake_storage_get(fix->fs, &fix->fs->removes);
    fix_start(fix); /* does not wait for it */
    fake_storage_wait(fix->fs, &fix->fs->removes, removes + 2);
    fix_wait_idle(fix);
    assert_false(fake_storage_has(fix->fs, "t", 0));
    assert_false(fake_storage_has(fix->fs, "t", 1));
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_produce(fix, "t", 0, 1), 0);
}

/* Two topics of one name never meet, also where the node has forgotten that it had deleted the
 * files of the first one. */
static void test_a_deletion_is_repeated(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    FAKE_SET(fix->fm, note_status, STI_E_IO);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    assert_int_equal(fix_produce(fix, "t", 1, 3), 0);

    for (int life = 0; life < 2; life++) {
        unsigned removes = fake_storage_get(fix->fs, &fix->fs->removes);
        fix_restart(fix);
        assert_int_equal(fake_storage_get(fix->fs, &fix->fs->removes),
                         life == 0 ? removes + 2 : removes);
        assert_int_equal(fix_partition(fix, "t", 1).high_watermark, 3);
        FAKE_SET(fix->fm, note_status, STI_OK);
        fix_restart(fix);
    }
}

/* The failing note stands for a node that is down while a client creates and deletes topics. */
static void test_missed_deletions_are_bounded(void **state)
{
    enum { PARTITIONS_MAX = 8 };
    struct fixture *fix = *state;
    fix->conf.topics.partitions_max = PARTITIONS_MAX;
    fix_restart(fix);
    assert_int_equal(fix_create(fix, "old", 2, NULL, NULL), STI_OK);

    FAKE_SET(fix->fm, note_status, STI_E_IO);
    for (int i = 0; i < 5; i++) {
        assert_int_equal(fix_create(fix, "new", 3, NULL, NULL), STI_OK);
        assert_int_equal(fix_delete(fix, "new"), STI_OK);
    }

    assert_int_equal(fix_alter(fix, "old", 6, NULL, NULL), STI_OK);
    assert_int_equal(fix_delete(fix, "old"), STI_OK);
    unsigned removes = fake_storage_get(fix->fs, &fix->fs->removes);
    fix_restart(fix);
    fix_wait_idle(fix);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->removes), removes + PARTITIONS_MAX + 2);
}

/* A partition that could not be created is created later, and one that was is a loss, whatever
 * became of others. */
static void test_what_is_left_is_noted(void **state)
{
    struct fixture *fix = *state;

    fix->conf.partitions.reopen_min_ms = 0;
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    FAKE_SET(fix->fs, open_topic, "t");
    FAKE_SET(fix->fs, open_status, STI_E_DISK_FULL);
    assert_int_equal(fix_alter(fix, "t", 2, NULL, NULL), STI_E_DISK_FULL);
    assert_int_equal(fix_create(fix, "u", 1, NULL, NULL), STI_OK); /* notes t-1 as not done */

    fix_stop(fix);
    FAKE_SET(fix->fs, open_status, STI_OK);
    fake_storage_lose(fix->fs, "u", 0);
    fix_start(fix);
    assert_int_equal(fix_partition(fix, "t", 1).status, STI_OK);
    assert_int_equal(fix_partition(fix, "u", 0).status, STI_E_DATA_LOSS);

    fix_stop(fix);
    fake_storage_lose(fix->fs, "t", 1);
    fix_start(fix);
    assert_int_equal(fix_partition(fix, "t", 1).status, STI_E_DATA_LOSS);
}

static void test_corrupt_is_readable(void **state)
{
    struct fixture *fix = *state;
    struct fetch_call f;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 2);
    fix_stop(fix);
    FAKE_SET(fix->fs, open_status, STI_E_DATA_LOSS);
    fix_start(fix);
    assert_int_equal(fix_partition(fix, "t", 0).status, STI_E_DATA_LOSS);

    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    assert_int_equal(f.rows[0].status, STI_OK);
    assert_int_equal(f.rows[0].slice_count, 1);

    fetch_fini(&f);
    FAKE_SET(fix->fs, open_status, STI_OK);
}

static void start_fails(struct fixture *fix, int status)
{
    struct sti_err err;

    sti_err_clear(&err);
    assert_int_equal(sti_broker_plugin.life->create(&fix->host, &fix->conf, &fix->self, &err),
                     STI_OK);
    assert_int_equal(sti_broker_plugin.life->start(fix->self, &err), status);
    assert_int_equal(err.code, status);

    sti_broker_plugin.life->destroy(fix->self);
    fix->self = NULL;
}

static void test_metadata_does_not_open(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_stop(fix);
    FAKE_SET(fix->fm, open_status, STI_E_DATA_LOSS);
    start_fails(fix, STI_E_DATA_LOSS);
    FAKE_SET(fix->fm, open_status, STI_OK);
    fake_metadata_append(fix->fm, "\xff", 1);
    start_fails(fix, STI_E_DATA_LOSS);
    fake_metadata_drop_last(fix->fm);

    size_t len;
    char *note = blobs_get(&fix->fm->notes, "done", &len);
    blobs_set(&fix->fm->notes, "done", "\xff\xff", 2);
    start_fails(fix, STI_E_DATA_LOSS);
    blobs_set(&fix->fm->notes, "done", note, len);
    free(note);
    fix_start(fix);
    assert_int_equal(fix_produce(fix, "t", 0, 1), 0);
}

static void test_many_topics(void **state)
{
    enum { MANY = 200 };
    struct fixture *fix = *state;
    char name[16];

    for (int i = 0; i < MANY; i++) {
        snprintf(name, sizeof name, "topic-%03d", i);
        assert_int_equal(fix_create(fix, name, 2, NULL, NULL), STI_OK);
    }

    fix_restart(fix);
    assert_int_equal(test_host_metric(fix->th, "streamit_partitions", NULL), 2 * MANY);
    assert_int_equal(fix_produce(fix, "topic-123", 1, 1), 0);
}

static int snapshot_write(void *ctx, const void *data, size_t len, struct sti_err *err)
{
    (void)err;
    buffer_put(ctx, data, len);
    return STI_OK;
}

/* Commit a command that the broker learns of only through a snapshot. `command` is given. */
static void commit_by_snapshot(struct fixture *fix, uint8_t *command, size_t len)
{
    const struct catalog_image *image = catalog_get(((struct broker *)fix->self)->catalog);
    struct catalog remote = {.mu = PTHREAD_MUTEX_INITIALIZER};
    struct buffer before = {0}, after = {0};
    struct sti_metadata_sink sink = {.write = snapshot_write, .ctx = &before};
    struct catalog_image *next;
    struct sti_err err;
    int verdict;

    assert_int_equal(catalog_snapshot(image, &sink, &err), STI_OK);
    assert_int_equal(catalog_restore(image->index, before.data, before.len, &remote.image, &err),
                     STI_OK);

    catalog_unref(image);
    uint64_t index = ++fix->fm->index;
    assert_int_equal(catalog_apply(remote.image, index, command, len, &next, &verdict, &err),
                     STI_OK);
    assert_int_equal(verdict, STI_OK);

    catalog_publish(&remote, next);
    sink.ctx = &after;
    assert_int_equal(catalog_snapshot(next, &sink, &err), STI_OK);

    catalog_unref(next);
    assert_int_equal(fix->fm->fsm->restore(fix->fm->fsm_ctx, index, after.data, after.len, &err),
                     STI_OK);

    free(before.data);
    free(after.data);
    free(command);
}

/* A node that has started from a snapshot falls behind, and gets a newer one. */
static void test_altered_between_snapshots(void **state)
{
    struct fixture *fix = *state;
    const struct catalog_setting setting = {.key = "segment.bytes", .value = "2000000"};
    struct topic_call t;
    size_t len = 0;

    topic_call_init(&t, "t", 1);
    assert_int_equal(topic_call_run(fix, fix->vt->create_topic, &t), STI_OK);
    fake_metadata_compact(fix->fm);
    fix_restart(fix);

    struct catalog_alter alter = {.id = t.call.topic_id, .settings = &setting, .setting_count = 1};
    uint8_t *command = catalog_encode_alter(&alter, &len);
    commit_by_snapshot(fix, command, len);
    fix_settle(fix, "t", 0);
    assert_int_equal(fake_storage_settings(fix->fs).segment_bytes, 2000000);

    alter = (struct catalog_alter){
        .id = alter.id, .partitions = 2, .replicas = &fix->node.node_id, .replica_count = 1};
    command = catalog_encode_alter(&alter, &len);
    commit_by_snapshot(fix, command, len);
    assert_int_equal(fix_produce(fix, "t", 1, 1), 0);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, fix_setup, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(log_is_there_again),
        TEST(altered_between_snapshots),
        TEST(lost_partition),
        TEST(orphans),
        TEST(lost_memory),
        TEST(unfinished_creation),
        TEST(unfinished_growth),
        TEST(unfinished_deletion),
        TEST(a_deletion_is_repeated),
        TEST(missed_deletions_are_bounded),
        TEST(what_is_left_is_noted),
        TEST(corrupt_is_readable),
        TEST(metadata_does_not_open),
        TEST(many_topics),
        TEST(memory_raises_the_epoch),
        TEST(durable_keeps_the_epoch),
        TEST(a_topic_stays_on_its_storage),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
