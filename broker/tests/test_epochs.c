/* test_epochs.c -- leader epochs distinguish lost records from new records at the same offsets. */
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/catalog.h"
#include "broker/partition/internal.h"
#include "fixture.h"

/* What a fetch says whose caller has read up to `offset`, in `last_epoch`. */
struct response {
    int32_t status;
    int64_t diverging_offset;
    int32_t diverging_epoch;
    uint32_t slices;
};

static struct response fetch(struct fixture *fix, int64_t offset, int32_t last_epoch)
{
    struct fetch_call f;

    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, offset);
    f.rows[0].last_epoch = last_epoch;
    fetch_send(fix, &f);
    fetch_wait(&f);

    struct response response = {f.rows[0].status, f.rows[0].diverging_offset,
                                f.rows[0].diverging_epoch, f.rows[0].slice_count};
    fetch_fini(&f);
    return response;
}

static void goes_on(struct fixture *fix, int64_t offset, int32_t last_epoch)
{
    struct response response = fetch(fix, offset, last_epoch);
    assert_int_equal(response.status, STI_OK);
    assert_int_equal(response.diverging_offset, -1);
}

static void diverges(struct fixture *fix, int64_t offset, int32_t last_epoch, int64_t at,
                     int32_t epoch)
{
    struct response response = fetch(fix, offset, last_epoch);

    assert_int_equal(response.status, STI_OK);
    assert_int_equal(response.diverging_offset, at);
    assert_int_equal(response.diverging_epoch, epoch);
    assert_int_equal(response.slices, 0);

    goes_on(fix, at, epoch); /* a fetch from the diverging offset succeeds */
    goes_on(fix, at, last_epoch);
}

/* The node dies, and the log of t-0 comes back with this end. */
static void crash(struct fixture *fix, int64_t end)
{
    fix_stop(fix);
    if (end >= 0) {
        fake_storage_cut(fix->fs, "t", 0, end);
    }

    fix->node.last_end = STI_END_UNCLEAN;
    fix_start(fix);
    fix->node.last_end = STI_END_ORDERLY;
}

static void test_lost_records(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 400);
    fix_produce(fix, "t", 0, 100);
    crash(fix, 400);
    assert_int_equal(fix_partition(fix, "t", 0).leader_epoch, 1);

    diverges(fix, 500, 0, 400, 0); /* before anything new is there */
    assert_int_equal(fetch(fix, 500, -1).status, STI_E_OFFSET_OUT_OF_RANGE);
    goes_on(fix, 400, 0);
    assert_int_equal(fix_produce(fix, "t", 0, 200), 400);

    diverges(fix, 500, 0, 400, 0);
    diverges(fix, 401, 0, 400, 0);
    goes_on(fix, 400, 0);
    goes_on(fix, 600, 1);
    fix_restart(fix);
    assert_int_equal(fix_partition(fix, "t", 0).leader_epoch, 1);

    diverges(fix, 500, 0, 400, 0);
    goes_on(fix, 600, 1);
}

/* No record is lost, so no divergence is reported. */
static void test_a_crash_without_loss(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    for (int32_t epoch = 0; epoch < 4; epoch++) {
        assert_int_equal(fix_produce(fix, "t", 0, 10), 10 * epoch);
        for (int32_t old = 0; old <= epoch; old++) {
            goes_on(fix, 10 * (old + 1), old);
            goes_on(fix, 10 * old + 5, old);
        }
        crash(fix, -1);
    }
    diverges(fix, 25, 1, 20, 1); /* it never ended there: from another log */
}

/* The epochs are copied into a file when the partition is closed. Nothing depends on it. */
static void test_the_copy(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 10);
    fix_restart(fix);
    assert_null(fake_storage_blob(fix->fs, "t", 0, STI_FILE_EPOCHS)); /* there is only one epoch */

    crash(fix, -1);
    FAKE_SET(fix->fs, blob_status, STI_E_DISK_FULL);
    fix_produce(fix, "t", 0, 10); /* a full disk refuses no new epoch */
    goes_on(fix, 10, 0);
    diverges(fix, 15, 0, 10, 0);
    FAKE_SET(fix->fs, blob_status, STI_OK);
    fix_restart(fix);

    char *blob = fake_storage_blob(fix->fs, "t", 0, STI_FILE_EPOCHS);
    assert_string_equal(blob, "0\n2\n0 0\n1 10\n");
    free(blob);
    fake_storage_blob_set(fix->fs, "t", 0, STI_FILE_EPOCHS, "garbled");
    fix_restart(fix);
    diverges(fix, 15, 0, 10, 0);
}

/* Cut again and again, into an epoch that has begun since and below it. */
static void test_several_losses(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    for (int i = 0; i < 5; i++) {
        fix_produce(fix, "t", 0, 10);
    }

    crash(fix, 40);
    fix_produce(fix, "t", 0, 10);
    fix_produce(fix, "t", 0, 10); /* 60, epoch 1 from 40 on */
    crash(fix, 30);
    diverges(fix, 60, 1, 30, 0);
    diverges(fix, 50, 0, 30, 0);
    fix_produce(fix, "t", 0, 50); /* epoch 2 from 30 on */
    diverges(fix, 60, 1, 30, 0);
    diverges(fix, 50, 0, 30, 0);
    goes_on(fix, 60, 2);
    crash(fix, 0);
    diverges(fix, 60, 2, 0, -1);
    fix_produce(fix, "t", 0, 70);
    diverges(fix, 60, 2, 0, -1);
    goes_on(fix, 0, 2);
}

/* Records below the log start cannot be compared, so a consumer continues at the start. */
static void test_a_trimmed_log(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 10);
    crash(fix, -1);
    fix_produce(fix, "t", 0, 90);
    fake_storage_move_start(fix->fs, "t", 0, 50);
    fix_restart(fix);
    diverges(fix, 60, 0, 50, -1);
    goes_on(fix, 50, 0);
    assert_int_equal(fetch(fix, 40, 0).status, STI_E_OFFSET_OUT_OF_RANGE);
}

/* One command, whatever the number of topics, and none after an orderly stop. */
static void test_one_command(void **state)
{
    struct fixture *fix = *state;

    crash(fix, -1);
    assert_int_equal(fix->fm->proposals, 1); /* only the feature level of an empty folder */
    assert_int_equal(fix_create(fix, "t", 3, NULL, NULL), STI_OK);
    assert_int_equal(fix_create(fix, "u", 2, NULL, NULL), STI_OK);

    unsigned before = fix->fm->proposals;
    fix_restart(fix);
    assert_int_equal(fix->fm->proposals, before);

    crash(fix, -1);
    assert_int_equal(fix->fm->proposals, before + 1);
    assert_int_equal(fix_partition(fix, "t", 2).leader_epoch, 1);
    assert_int_equal(fix_partition(fix, "u", 0).leader_epoch, 1);
    assert_int_equal(test_host_logged(fix->th, "epochs_raised"), 1);
}

/* The node is ready while the command waits for the disk; nothing is opened before. */
static void test_a_start_does_not_wait(void **state)
{
    struct fixture *fix = *state;
    struct produce_call p;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_stop(fix);
    FAKE_SET(fix->fm, hold, true);
    fix->node.last_end = STI_END_UNCLEAN;
    fix->lazy = true;

    unsigned opens = fake_storage_get(fix->fs, &fix->fs->opens);
    fix_start(fix);
    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 1, 10, 0);
    produce_send(fix, &p);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->opens), opens);

    FAKE_SET(fix->fm, hold, false);
    assert_int_equal(fake_metadata_release(fix->fm), 1);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_OK);
    assert_int_equal(p.rows[0].leader_epoch, 1);

    produce_fini(&p);
}

/* A full disk refuses the command: what there is can be read, and the rest comes by itself. */
static void test_the_command_fails(void **state)
{
    struct fixture *fix = *state;
    struct produce_call p;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 10);
    fix->conf.partitions.reopen_min_ms = 5;
    fix->conf.partitions.reopen_max_ms = 20;
    FAKE_SET(fix->fm, commit_status, STI_E_DISK_FULL);
    crash(fix, 0);
    assert_true(test_host_logged(fix->th, "epochs_not_raised") >= 1);
    assert_int_equal(fix_partition(fix, "t", 0).status, STI_E_DISK_FULL);
    assert_int_equal(fetch(fix, 0, -1).status, STI_OK);

    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 1, 10, 0);
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_E_DISK_FULL);

    produce_fini(&p);
    FAKE_SET(fix->fm, commit_status, STI_OK);
    fix_wait_metric(fix, "streamit_partitions_offline", 0);
    assert_int_equal(fix_partition(fix, "t", 0).leader_epoch, 1);

    fix_produce(fix, "t", 0, 20);
    diverges(fix, 10, 0, 0, -1);
}

/* An orderly stop does not hide that the epochs are still to be raised. */
static void test_a_stop_before_it_succeeds(void **state)
{
    struct fixture *fix = *state;
    struct sti_err err;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    FAKE_SET(fix->fm, commit_status, STI_E_DISK_FULL);
    crash(fix, -1);
    assert_int_equal(sti_broker_plugin.life->stop(fix->self, 20000, &err), STI_E_DISK_FULL);

    sti_broker_plugin.life->destroy(fix->self);
    fix->started = false;
    FAKE_SET(fix->fm, commit_status, STI_OK);
}

/* The disk may not have what was read: the kernel must not take that for an orderly end. */
static void test_a_stop_after_a_failed_sync(void **state)
{
    struct fixture *fix = *state;

    fix_stop(fix);
    fix->conf.partitions.reopen_min_ms = 0;
    fix_start(fix);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    fix_produce(fix, "t", 0, 10);
    fake_storage_fail(fix->fs, "t", 0);
    fix_stop_unsaved(fix);
}

static void test_a_close_that_fails(void **state)
{
    struct fixture *fix = *state;
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 10);
    FAKE_SET(fix->fs, close_status, STI_E_IO);
    fix_stop_unsaved(fix);
}

/* A partition that is opened again while the node runs has lost records that were read. */
static void test_loss_while_it_runs(void **state)
{
    struct fixture *fix = *state;

    fix_stop(fix);
    fix->conf.partitions.reopen_min_ms = 5;
    fix->conf.partitions.reopen_max_ms = 20;
    fix_start(fix);
    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    assert_int_equal(fix_create(fix, "u", 1, NULL, NULL), STI_OK);

    fix_produce(fix, "t", 0, 10);
    fix_produce(fix, "t", 0, 10);
    fake_storage_cut(fix->fs, "t", 0, 10);
    fake_storage_fail(fix->fs, "t", 0);
    fix_wait_metric(fix, "streamit_partitions_reopened_total", 1);
    assert_int_equal(fix_partition(fix, "t", 0).leader_epoch, 1);
    assert_int_equal(fix_partition(fix, "u", 0).leader_epoch, 0); /* other topics stay */

    diverges(fix, 20, 0, 10, 0);
    assert_int_equal(fix_produce(fix, "t", 0, 30), 10);
    diverges(fix, 20, 0, 10, 0);
    fake_storage_fail(fix->fs, "t", 0); /* nothing is lost this time */
    fix_wait_metric(fix, "streamit_partitions_reopened_total", 2);
    assert_int_equal(fix_partition(fix, "t", 0).leader_epoch, 1);
}

/* ---- restores ------------------------------------------------------------------------------- */

enum { FAR_EPOCH = 90000 }; /* of a node that was restored from the same backup before */

/* Start from a copy of the data folder. The host reports that only once. */
static void restore(struct fixture *fix)
{
    fix_stop(fix);
    fix->node.last_end = STI_END_COPIED;
    fix_start(fix);
    fix->node.last_end = STI_END_ORDERLY;
}

static int32_t leader_epoch(struct fixture *fix)
{
    return fix_partition(fix, "t", 0).leader_epoch;
}

static void test_a_restore_skips_the_epochs_since_the_backup(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 10);
    restore(fix);
    fix_produce(fix, "t", 0, 15);

    for (int32_t crashes = 0; crashes < 1000; crashes += 1 + crashes) {
        diverges(fix, 20, crashes, 10, 0);
    }

    /* It does so only once. */
    int32_t epoch = leader_epoch(fix);
    fix_restart(fix);
    assert_int_equal(leader_epoch(fix), epoch);
    crash(fix, -1);
    assert_int_equal(leader_epoch(fix), epoch + 1);
}

static void test_a_restore_is_remembered_until_the_epochs_are_raised(void **state)
{
    struct fixture *fix = *state;
    struct sti_err err;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 10);
    FAKE_SET(fix->fm, commit_status, STI_E_DISK_FULL);
    restore(fix);
    assert_int_equal(fetch(fix, 20, 1).status, STI_E_UNKNOWN_EPOCH);

    assert_int_equal(sti_broker_plugin.life->stop(fix->self, 20000, &err), STI_E_DISK_FULL);
    sti_broker_plugin.life->destroy(fix->self);
    FAKE_SET(fix->fm, commit_status, STI_OK);
    fix->node.last_end = STI_END_UNCLEAN;
    fix_start(fix);

    fix_produce(fix, "t", 0, 15);
    diverges(fix, 20, 1, 10, 0);
}

static void test_a_reader_from_a_later_epoch_continues_at_the_restore(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 10);
    restore(fix);
    diverges(fix, 20, FAR_EPOCH, 10, 0);

    fix_produce(fix, "t", 0, 5);
    crash(fix, -1);
    fix_produce(fix, "t", 0, 10);
    diverges(fix, 20, FAR_EPOCH, 10, 0);

    /* It has read an even older backup, so no record is certain to be the same. */
    diverges(fix, 5, FAR_EPOCH, 0, -1);
}

/* A snapshot of a block device looks like a crash, so nothing says where the logs differ. */
static void test_a_reader_from_a_later_epoch_skips_nothing_after_a_snapshot(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 10);
    crash(fix, -1);
    fix_produce(fix, "t", 0, 15);
    diverges(fix, 20, 2, 0, -1);
}

static void test_restores_leave_room_below_the_limit_of_tiering(void **state)
{
    struct fixture *fix = *state;
    const int32_t high = (1 << 30) - 1000;
    size_t len;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    uint8_t *command = catalog_encode_recovery_bump(NULL, 0, high, &len);
    fake_metadata_append(fix->fm, command, len);
    free(command);

    restore(fix);
    assert_int_equal(leader_epoch(fix), high + 1);
}

/* ---- the search by itself ------------------------------------------------------------------- */

struct log {
    const int32_t *epochs; /* of batches of 10 records */
    int64_t start, count;
    int64_t damaged; /* batch that cannot be read, -1: none */
    int reads;
};

static void log_state(struct sti_storage_partition *store, struct sti_storage_state *out)
{
    const struct log *log = (const struct log *)(const void *)store;
    out->log_start = log->start;
    out->written_end = log->count * 10;
    out->last_epoch = log->epochs[log->count - 1];
}

static int log_headers(struct sti_storage_partition *store, int64_t offset, int64_t end_offset,
                       int (*visit)(void *arg, const struct sti_batch_header *header), void *arg,
                       struct sti_err *err)
{
    struct log *log = (struct log *)(void *)store;
    struct sti_batch_header header = {.base_offset = offset / 10 * 10,
                                      .last_offset_delta = 9,
                                      .leader_epoch = log->epochs[offset / 10]};

    assert_true(offset >= log->start && offset < end_offset && offset < log->count * 10);
    log->reads++;
    return offset / 10 == log->damaged ? sti_err_set(err, STI_E_DATA_LOSS, "damaged")
                                       : visit(arg, &header);
}

static void end_is(const struct broker_partition *part, int32_t epoch, int64_t end, int32_t found)
{
    int32_t got;
    assert_int_equal(broker_epochs_end(part, epoch, &got), end);
    assert_int_equal(got, found);
}

/* Search a log, and compare every epoch with what a look at all batches says. */
static int search(struct log *log)
{
    struct sti_storage vtable = {.state = log_state, .headers = log_headers};
    struct broker_partition *part = calloc(1, sizeof *part);
    int64_t first = log->start / 10, at = first;
    struct sti_err err;

    pthread_mutex_init(&part->mu, NULL);
    struct broker_log open = {.part = part, .vt = &vtable, .store = (void *)log};
    part->offsets.last_epoch = log->epochs[log->count - 1];
    atomic_store(&part->offsets.local_start, log->start);
    atomic_store(&part->offsets.remote_start, -1);
    atomic_store(&part->offsets.written_end, log->count * 10);

    pthread_mutex_lock(&part->mu);
    assert_true(broker_epochs_known(part, part->offsets.last_epoch));
    assert_false(broker_epochs_known(part, part->offsets.last_epoch - 1));
    pthread_mutex_unlock(&part->mu);

    log->reads = 0;
    assert_int_equal(broker_epochs_load(part, &open, &err), STI_OK);

    pthread_mutex_lock(&part->mu);
    for (int32_t epoch = -1; epoch <= part->offsets.last_epoch + 1 && log->damaged < 0; epoch++) {
        while (at < log->count && log->epochs[at] <= epoch) {
            at++;
        }
        end_is(part, epoch, at == first ? log->start : at * 10,
               at == first ? -1 : log->epochs[at - 1]);
    }

    if (log->damaged >= 0) {
        end_is(part, 0, (log->damaged + 1) * 10, 0); /* up to the next one that can be read */
    }
    pthread_mutex_unlock(&part->mu);

    free(part->epochs.table);
    pthread_mutex_destroy(&part->mu);
    free(part);
    return log->reads;
}

static void test_the_search(void **state)
{
    static int32_t epochs[4000];
    (void)state;

    for (int rises = 0; rises < 8; rises++) {
        for (int i = 1; i < 4000; i++) {
            epochs[i] = epochs[i - 1] + (i % 577 == 0 && i / 577 <= rises ? 1 + i % 3 : 0);
        }
        struct log log = {.epochs = epochs, .count = 4000, .damaged = -1};
        assert_true(search(&log) <= 1 + rises * 20);
        log.start = 577 * 20 + 5;
        (void)search(&log);
    }

    struct log log = {.epochs = epochs, .count = 1000, .damaged = 577};
    (void)search(&log);

    for (log.count = 1, log.damaged = -1; log.count < 50; log.count++) {
        static const int32_t few[50] = {0, 0, 3, 3, 4, 5, 5, 9, 9, 9, 12};
        int32_t all[50];
        for (int i = 0; i < 50; i++) {
            all[i] = i < 11 ? few[i] : 12 + i / 10;
        }
        log.epochs = all;
        (void)search(&log);
    }
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, fix_setup, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(lost_records),
        TEST(a_crash_without_loss),
        TEST(several_losses),
        TEST(a_trimmed_log),
        TEST(one_command),
        TEST(a_start_does_not_wait),
        TEST(the_command_fails),
        TEST(a_stop_before_it_succeeds),
        TEST(a_stop_after_a_failed_sync),
        TEST(a_close_that_fails),
        TEST(loss_while_it_runs),
        TEST(the_copy),
        TEST(a_restore_skips_the_epochs_since_the_backup),
        TEST(a_restore_is_remembered_until_the_epochs_are_raised),
        TEST(a_reader_from_a_later_epoch_continues_at_the_restore),
        TEST(a_reader_from_a_later_epoch_skips_nothing_after_a_snapshot),
        TEST(restores_leave_room_below_the_limit_of_tiering),
        cmocka_unit_test(test_the_search),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
