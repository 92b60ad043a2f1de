/* test_sync_order.c -- each change is synced before the step that relies on it.
 *
 * A call whose trace ends with a sync must have made its change durable when it returns. Segments
 * have four batches of one record each, so they start at the offsets 0, 4 and 8.
 */
#include "log_fixture.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "file_trace.h"
#include "journal.h"

enum {
    BATCH = 4096,
    PAYLOAD = BATCH - STI_BATCH_HEADER_LEN,
    SMALL_PAYLOAD = 100,
    PATH_BYTES = 400
};

static struct fixture fx;
static struct sti_storage_partition *part;
static char folder[300];
static const char *_Atomic no_space_at; /* a fault point */

static int hook(const char *point)
{
    const char *fails = no_space_at;
    return fails != NULL && strcmp(point, fails) == 0 ? ENOSPC : 0;
}

static struct sti_storage_state part_state(void)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    fx.api->state(part, &state);
    return state;
}

static void open_part(uint32_t flags)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    assert_int_equal(fixture_open(&fx, "t", flags, &part, &state), STI_OK);
}

static void close_part(void)
{
    int rc = fx.api->close(part, NULL);
    part = NULL;
    assert_int_equal(rc, STI_OK);
}

/* Close the partition without a sync or a checkpoint, as a crash does. */
static void discard_part(void)
{
    (void)fx.api->discard(part, NULL);
    part = NULL;
}

static void append(uint32_t batches, size_t payload)
{
    int64_t offset = part_state().written_end;
    assert_int_equal(fixture_append(&fx, part, offset, 1, payload, 1, batches), STI_OK);
}

/* Append a small batch with the policy `commit`, and wait until it counts as synced. */
static void commit(void)
{
    append(1, SMALL_PAYLOAD);
    for (int waited = 0; part_state().synced_end < part_state().written_end; waited++) {
        assert_true(waited < 100000);
        (void)usleep(200);
    }
}

/* Start the trace with a synced log. The stop waits for all background work, such as the close of
 * a file, which would make a truncation copy its segment. */
static void begin(uint32_t batches)
{
    fixture_start(&fx);
    open_part(STI_STORAGE_CREATE);
    append(batches, PAYLOAD);
    close_part();
    fixture_stop(&fx);

    fixture_start(&fx);
    open_part(0);
    file_trace_start(folder);
}

/* Write two batches. They are durable only in the journal. */
static void begin_journal(void)
{
    fixture_use_journal(&fx);
    fixture_start(&fx);

    file_trace_start(folder);
    open_part(STI_STORAGE_CREATE);
    commit();
    commit();
}

static int setup(void **state)
{
    (void)state;

    fixture_init(&fx, 4);
    fx.settings.segment_bytes = INT64_C(4) * BATCH;
    fixture_option(&fx, "idle_close_ms", 3600000);
    (void)snprintf(folder, sizeof folder, "%s/storage_mmap", fx.dir);
    sti_fault_set_hook(hook);
    return 0;
}

static int teardown(void **state)
{
    (void)state;

    no_space_at = NULL;
    if (part != NULL) {
        discard_part();
    }
    fixture_fini(&fx);
    return 0;
}

/* ---- folders and small files ---------------------------------------------------------------- */

static void test_a_new_partition_and_the_folders_above_it(void **state)
{
    (void)state;

    file_trace_start(fx.dir);
    fixture_start(&fx);
    open_part(STI_STORAGE_CREATE);
    assert_file_calls("sync .", "rename */t-0/partition.metadata", "sync */t-0",
                      "sync storage_mmap");
}

/* A link without its ID would look like a wrong disk. */
static void test_a_separate_disk_before_the_link_to_it(void **state)
{
    (void)state;
    char *disk = test_dir_new("disk");
    static char path[PATH_BYTES];
    (void)snprintf(path, sizeof path, "%s/logs", disk);
    assert_int_equal(mkdir(path, 0750), 0);

    const char *option = path;
    memcpy((char *)fx.conf + offsetof(struct seglog_conf, folder), &option, sizeof option);

    char above[PATH_BYTES];
    (void)snprintf(above, sizeof above, "%s/..", disk);
    file_trace_start(above);
    fixture_start(&fx);
    fixture_stop(&fx);
    test_dir_remove(disk);

    assert_file_calls("sync *disk*", "sync *storage*", "rename */logs/folder-id", "sync */logs",
                      "rename */storage_mmap/folder", "sync */storage_mmap");
}

static void test_a_removal(void **state)
{
    (void)state;
    begin(1);
    close_part();

    assert_int_equal(fixture_remove(&fx, "t"), STI_OK);
    assert_file_calls("rename *.deleted", "sync .");
}

static void test_a_blob(void **state)
{
    (void)state;
    begin(1);

    assert_int_equal(fx.api->blob_put(part, "blob", "x", 1, NULL), STI_OK);
    assert_file_calls("write t-0/blob.tmp", "sync t-0/blob.tmp", "rename t-0/blob", "sync t-0");
}

static void test_the_list_of_corrupted_ranges(void **state)
{
    (void)state;
    begin(5);

    const struct seglog_corruption range = {.to_offset = 1, .to_pos = BATCH};
    assert_true(seglog_corruption_found(part, part->segs[0]->serial, -1, &range));
    assert_file_calls("rename t-0/damage", "sync t-0");
}

/* ---- appends -------------------------------------------------------------------------------- */

static void test_segments_before_the_checkpoint_that_lists_them(void **state)
{
    (void)state;
    begin(1);

    append(4, PAYLOAD);
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
    discard_part();
    assert_file_calls("write t-0/*0.log", "sync t-0/*0.log", "sync t-0",
                      "rename t-0/recovery-point", "sync t-0");
}

/* With the policy `commit`, recovery takes a hole before the last group for corruption. */
static void test_a_group_before_the_next_group(void **state)
{
    (void)state;
    fx.settings.flush_policy = STI_FLUSH_COMMIT;
    fixture_option(&fx, "flush_group_bytes_max", BATCH);
    begin(1);

    append(2, PAYLOAD);
    assert_file_calls("write t-0/*0.log", "sync t-0/*0.log", "write t-0/*0.log");
}

static void test_a_group_before_the_next_segment(void **state)
{
    (void)state;
    fx.settings.flush_policy = STI_FLUSH_COMMIT;
    fixture_option(&fx, "flush_group_bytes_max", INT64_C(4) * BATCH);
    begin(1);

    append(8, PAYLOAD);
    assert_file_calls("write t-0/*4.log", "sync t-0/*4.log", "sync t-0", "write t-0/*8.log");
}

/* ---- trim, truncate and reset --------------------------------------------------------------- */

static void test_the_log_start_before_segments_are_deleted(void **state)
{
    (void)state;
    begin(5);

    assert_int_equal(fx.api->trim(part, 4, NULL), STI_OK);
    assert_file_calls("rename t-0/recovery-point", "sync t-0", "rename t-0/log-start-offset",
                      "sync t-0", "unlink t-0/*0.log");
}

static void test_the_log_start_on_a_full_disk(void **state)
{
    (void)state;
    begin(5);

    no_space_at = "small.write";
    assert_int_equal(fx.api->trim(part, 4, NULL), STI_OK);
    assert_file_calls("create t-0/*4.start", "sync t-0", "unlink t-0/*0.log");
}

static void test_each_step_of_a_truncation(void **state)
{
    (void)state;
    begin(5);

    assert_int_equal(fx.api->truncate(part, 2, NULL), STI_OK);
    assert_file_calls("rename t-0/recovery-point", "sync t-0", "unlink t-0/*4.log", "sync t-0",
                      "truncate t-0/*0.log");
}

static void test_the_copy_of_a_truncation_before_it_replaces_the_segment(void **state)
{
    (void)state;
    struct fixture_read read;
    fx.settings.segment_bytes = 1 << 20;
    begin(30);

    /* A large read keeps the file open, so it cannot be truncated in place. */
    assert_int_equal(fixture_read(&fx, part, 0, 30, 1 << 20, 0, &read), STI_OK);
    assert_int_equal(fx.api->truncate(part, 2, NULL), STI_OK);
    fixture_read_release(&read);

    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
    assert_file_calls("write t-0/*0.log.swap", "sync t-0/*0.log.swap", "rename t-0/*0.log",
                      "sync t-0");
}

static void test_each_step_of_a_reset(void **state)
{
    (void)state;
    begin(5);

    assert_int_equal(fx.api->reset(part, 100, NULL), STI_OK);
    assert_file_calls("rename t-0/recovery-point", "sync t-0", "unlink t-0/*4.log",
                      "unlink t-0/*0.log", "sync t-0", "rename t-0/recovery-point");
}

/* ---- replace and recovery ------------------------------------------------------------------- */

static int replace_first_segment(void)
{
    struct sti_storage_partition *staged;
    int64_t from = 0;
    int64_t to = 4;

    assert_int_equal(fx.api->stage(part, &from, &to, &staged, NULL), STI_OK);
    assert_int_equal(fixture_append(&fx, staged, 0, 1, SMALL_PAYLOAD, 1, 4), STI_OK);
    return fx.api->replace(part, staged, NULL);
}

static void test_each_step_of_a_replacement(void **state)
{
    (void)state;
    begin(5);

    assert_int_equal(replace_first_segment(), STI_OK);
    assert_file_calls("write *.deleted/*0.log", "sync *.deleted/*0.log", "rename t-0/*0.log.swap");
    assert_file_calls("rename t-0/*0.log.swap", "sync t-0", "rename t-0/recovery-point");
    assert_file_calls("rename t-0/recovery-point", "sync t-0", "unlink t-0/*0.log");
    assert_file_calls("rename t-0/*0.log", "sync t-0");
}

static void test_a_replacement_that_recovery_completes(void **state)
{
    (void)state;
    begin(5);
    no_space_at = "replace.before_settle";
    assert_int_equal(replace_first_segment(), STI_E_IO);
    discard_part();

    file_trace_start(folder);
    open_part(0);
    assert_file_calls("rename t-0/*0.log", "sync t-0");
}

/* Otherwise the old tail could return in place of records that were acknowledged since. */
static void test_a_tail_that_recovery_cuts(void **state)
{
    (void)state;
    char path[PATH_BYTES];
    begin(5);
    close_part();
    fixture_reboot(&fx, "t", 0);
    fixture_segment_path(&fx, "t", 0, ".log", path, sizeof path);
    assert_int_equal(truncate(path, BATCH + 100), 0);

    file_trace_start(folder);
    open_part(0);
    assert_file_calls("unlink t-0/*4.log", "sync t-0");
    assert_file_calls("truncate t-0/*0.log", "sync t-0/*0.log");
}

/* ---- the journal ---------------------------------------------------------------------------- */

static void test_a_frame_and_the_files_that_its_replay_needs(void **state)
{
    (void)state;

    begin_journal();
    assert_file_calls("create t-0/*.token", "sync t-0", "sync .", "create journal.a");
    assert_file_calls("create journal.b", "sync journal.a", "sync .", "create journal.in-use",
                      "sync .", "write journal.a", "sync journal.a");
}

/* With the token, a replay would write the truncated records over the new ones. */
static void test_the_revocation_of_a_token_before_a_write_behind_a_truncation(void **state)
{
    (void)state;
    begin_journal();

    file_trace_start(folder);
    assert_int_equal(fx.api->truncate(part, 1, NULL), STI_OK);
    commit();
    assert_file_calls("truncate t-0/*0.log", "sync t-0/*0.log", "unlink t-0/*.token", "sync t-0",
                      "write t-0/*0.log");
    assert_file_calls("create t-0/*.token", "sync t-0", "write journal.a");
}

static void test_leaving_the_journal_before_segments_are_deleted(void **state)
{
    (void)state;
    begin_journal();
    append(5, PAYLOAD);

    assert_int_equal(fx.api->truncate(part, 1, NULL), STI_OK);
    assert_file_calls("sync t-0/*5.log", "unlink t-0/*.token", "sync t-0", "unlink t-0/*5.log");
}

/* It could come back at an offset within the old segment, and recovery would end the log there. */
static void test_the_deletion_of_a_failed_new_segment_before_the_next_append(void **state)
{
    (void)state;
    begin_journal();

    no_space_at = "segment.append.write";
    assert_int_equal(fixture_append(&fx, part, 2, 1, (size_t)4 * PAYLOAD, 1, 1), STI_E_DISK_FULL);
    no_space_at = NULL;

    commit();
    assert_file_calls("unlink t-0/*2.log", "sync t-0", "write t-0/*0.log");
}

static void test_leaving_the_journal_before_a_reset(void **state)
{
    (void)state;
    begin_journal();

    assert_int_equal(fx.api->reset(part, 100, NULL), STI_OK);
    assert_file_calls("sync t-0/*0.log", "unlink t-0/*.token", "sync t-0", "unlink t-0/*0.log");
}

static void test_leaving_the_journal_before_a_replacement(void **state)
{
    (void)state;
    fixture_use_journal(&fx);
    fixture_start(&fx);
    open_part(STI_STORAGE_CREATE);
    append(5, PAYLOAD);

    file_trace_start(folder);
    assert_int_equal(replace_first_segment(), STI_OK);
    assert_file_calls("unlink t-0/*.token", "sync t-0", "rename t-0/*0.log.swap");
}

static void test_segments_before_their_file_of_the_journal_is_reused(void **state)
{
    (void)state;
    char path[PATH_BYTES];
    struct stat st = {.st_size = 1};
    fixture_option(&fx, "idle_close_ms", 10);
    begin_journal();

    (void)snprintf(path, sizeof path, "%s/" SEGLOG_JOURNAL_A, folder);
    for (int waited = 0; st.st_size > 0; waited++) {
        assert_true(waited < 100000);
        assert_int_equal(stat(path, &st), 0);
        (void)usleep(200);
    }

    close_part();
    fixture_stop(&fx);
    assert_file_calls("sync t-0/*0.log", "sync t-0", "write journal.b", "sync journal.b",
                      "truncate journal.a", "unlink journal.in-use");
}

/* After a kill, the name of the token may be only in the page cache. */
static void test_the_token_of_an_earlier_process_before_its_first_entry(void **state)
{
    (void)state;
    fixture_use_journal(&fx);
    begin(1);
    close_part();

    file_trace_start(folder);
    open_part(0);
    for (int waited = 0; !part->member.ready; waited++) {
        assert_true(waited < 100000);
        (void)usleep(200);
    }
    assert_file_calls("sync t-0");
}

/* Recovery may change the log, and the journal still has its entries. */
static void test_an_open_while_the_journal_has_old_entries(void **state)
{
    (void)state;
    begin_journal();
    close_part();

    file_trace_start(folder);
    open_part(0);
    commit();
    assert_file_calls("unlink t-0/*.token", "sync t-0", "write t-0/*0.log");
}

static void test_replayed_records_before_the_journal_is_deleted(void **state)
{
    (void)state;
    char path[PATH_BYTES];

    begin_journal();
    discard_part();
    fixture_stop(&fx);
    fixture_segment_path(&fx, "t", 0, ".log", path, sizeof path);
    assert_int_equal(truncate(path, 0), 0); /* only missing records are written */

    file_trace_start(folder);
    fixture_start(&fx);
    assert_file_calls("write t-0/*0.log", "sync t-0/*0.log", "sync t-0", "unlink journal.in-use",
                      "sync .", "truncate journal.a", "sync journal.a", "unlink journal.a");
}

static void test_the_mark_of_a_lost_journal_before_the_evidence_is_deleted(void **state)
{
    (void)state;
    char path[PATH_BYTES];
    begin_journal();
    discard_part();
    fixture_stop(&fx);
    (void)snprintf(path, sizeof path, "%s/" SEGLOG_JOURNAL_B, folder);
    assert_int_equal(unlink(path), 0);

    file_trace_start(folder);
    fixture_start(&fx);
    assert_file_calls("rename t-0/journal-lost", "sync t-0", "unlink journal.in-use");
}

#define CASE(f) cmocka_unit_test_setup_teardown(f, setup, teardown)
int main(void)
{
    const struct CMUnitTest tests[] = {
        CASE(test_a_new_partition_and_the_folders_above_it),
        CASE(test_a_separate_disk_before_the_link_to_it),
        CASE(test_a_removal),
        CASE(test_a_blob),
        CASE(test_the_list_of_corrupted_ranges),
        CASE(test_segments_before_the_checkpoint_that_lists_them),
        CASE(test_a_group_before_the_next_group),
        CASE(test_a_group_before_the_next_segment),
        CASE(test_the_log_start_before_segments_are_deleted),
        CASE(test_the_log_start_on_a_full_disk),
        CASE(test_each_step_of_a_truncation),
        CASE(test_the_copy_of_a_truncation_before_it_replaces_the_segment),
        CASE(test_each_step_of_a_reset),
        CASE(test_each_step_of_a_replacement),
        CASE(test_a_replacement_that_recovery_completes),
        CASE(test_a_tail_that_recovery_cuts),
        CASE(test_a_frame_and_the_files_that_its_replay_needs),
        CASE(test_the_revocation_of_a_token_before_a_write_behind_a_truncation),
        CASE(test_leaving_the_journal_before_segments_are_deleted),
        CASE(test_the_deletion_of_a_failed_new_segment_before_the_next_append),
        CASE(test_leaving_the_journal_before_a_reset),
        CASE(test_leaving_the_journal_before_a_replacement),
        CASE(test_segments_before_their_file_of_the_journal_is_reused),
        CASE(test_the_token_of_an_earlier_process_before_its_first_entry),
        CASE(test_an_open_while_the_journal_has_old_entries),
        CASE(test_replayed_records_before_the_journal_is_deleted),
        CASE(test_the_mark_of_a_lost_journal_before_the_evidence_is_deleted),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
