/* test_loss.c -- tests recovery after a power failure: holes under each flush policy, wrong leader
 * epochs, and truncated tails that must not reappear.
 *
 * A power failure is simulated by another boot ID in the checkpoint and by zeros in place of
 * unsynced bytes. Fault points count what the writer has synced.
 */
#include <errno.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "log_fixture.h"

#include "journal.h"
#include "lib/base/encoding.h"
#include "storage_mmap.h"

enum { BATCHES = 24, PAYLOAD = 300, LEN = PAYLOAD + 61, GROUP = 4096 };

static struct fixture fx;

static struct {
    _Atomic(const char *) count, fail; /* names of fault points; background jobs read them too */
    _Atomic int counted, error;
} faults;

static int hook(const char *point)
{
    const char *count = faults.count, *fail = faults.fail;
    if (count != NULL && strcmp(point, count) == 0) {
        faults.counted++;
    }
    return fail != NULL && strcmp(point, fail) == 0 ? faults.error : 0;
}

static int setup(void **state)
{
    (void)state;

    fixture_init(&fx, 3);
    fixture_option(&fx, "flush_group_bytes_max", GROUP);
    fixture_start(&fx);
    faults.count = faults.fail = NULL;
    faults.counted = 0;
    sti_fault_set_hook(hook);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    sti_fault_set_hook(NULL);
    fixture_fini(&fx);
    return 0;
}

/* Batches of two records each, with an epoch each. */
static struct sti_storage_partition *filled(const char *topic, int count, const int32_t *epochs)
{
    struct sti_storage_partition *part;
    struct sti_storage_state state = {.struct_size = sizeof state};

    assert_int_equal(fixture_open(&fx, topic, STI_STORAGE_CREATE, &part, &state), STI_OK);
    for (int i = 0; i < count; i++) {
        assert_int_equal(fixture_append_epoch(&fx, part, i * 2, 2, PAYLOAD, 1000 + i, 1,
                                              epochs == NULL ? 0 : epochs[i], NULL),
                         STI_OK);
    }

    assert_int_equal(fixture_sync(&fx, part, NULL),
                     STI_OK); /* from here on no file changes by itself */
    return part;
}

/* Nothing is known of what was synced: the scan begins with the first segment. */
static void unnoted(const char *topic)
{
    char path[300];
    fixture_path(&fx, topic, STI_FILE_RECOVERY, path, sizeof path);
    assert_int_equal(unlink(path), 0);
}

static void patch(const char *topic, int64_t base, size_t pos, const void *bytes, size_t len)
{
    char path[300];
    size_t size;

    fixture_segment_path(&fx, topic, base, ".log", path, sizeof path);
    uint8_t *log = fixture_slurp(path, &size);
    assert_true(pos + len <= size);

    memcpy(log + pos, bytes, len);
    fixture_spill(path, log, size);
    free(log);
}

static void zeros(const char *topic, int batch)
{
    static const uint8_t none[LEN];
    patch(topic, 0, (size_t)batch * LEN, none, LEN);
}

static void note_epochs(const char *topic, const char *text)
{
    char path[300];
    fixture_path(&fx, topic, STI_FILE_EPOCHS, path, sizeof path);
    fixture_spill(path, text, strlen(text));
}

static void set_epoch(const char *topic, int batch, int32_t epoch)
{
    const uint8_t bytes[4] = {(uint8_t)((uint32_t)epoch >> 24), (uint8_t)((uint32_t)epoch >> 16),
                              (uint8_t)((uint32_t)epoch >> 8), (uint8_t)epoch};
    patch(topic, 0, (size_t)batch * LEN + 12, bytes, sizeof bytes);
}

static void close_part(struct sti_storage_partition *part)
{
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
}

/* Open a copy: how, and to which end? A corrupt one must name its range, if one is expected. */
static void assert_opens(const char *topic, int status, int64_t end, int64_t corrupt_from,
                         int64_t corrupt_to)
{
    struct sti_storage_partition *copy;
    struct sti_storage_state state = {.struct_size = sizeof state};
    struct fixture_read read;

    int rc = fixture_open(&fx, topic, 0, &copy, &state);
    if (rc != status || state.written_end != end) {
        fail_msg("opens with %d to %d, expected %d to %d (damage from %d)", rc,
                 (int)state.written_end, status, (int)end, (int)corrupt_from);
    }

    if (status == STI_E_DATA_LOSS && corrupt_from >= 0) {
        char range[64];
        snprintf(range, sizeof range, "offsets %d to %d", (int)corrupt_from, (int)corrupt_to - 1);
        rc = fixture_read(&fx, copy, corrupt_from, end, 1 << 20, 0, &read);
        if (rc != status || strstr(read.msg, range) == NULL) {
            fail_msg("read: %d, %s; expected %s", rc, read.msg, range);
        }
        fixture_read_release(&read);
    } else if (status == STI_OK && end > 0) {
        assert_int_equal(fixture_read(&fx, copy, 0, end, 1 << 20, STI_READ_MEMORY, &read), STI_OK);
        assert_int_equal(fixture_read_check(&read, 0), end);
        fixture_read_release(&read);
    }

    close_part(copy);
}

/* ---- holes --------------------------------------------------------------------------------- */

static void test_a_hole_with_weak_policies(void **unused)
{
    (void)unused;
    struct sti_storage_partition *part = filled("t", BATCHES, NULL);

    for (int policy = STI_FLUSH_ONROLL; policy <= STI_FLUSH_INTERVAL; policy++) {
        for (int hole = 0; hole < BATCHES; hole += 5) {
            fx.settings.flush_policy = policy;
            fixture_copy_folder(&fx, "t", "k");
            zeros("k", hole);
            assert_opens("k", hole == BATCHES - 1 ? STI_OK : STI_E_DATA_LOSS,
                         hole == BATCHES - 1 ? 2 * hole : 2 * BATCHES, 2 * hole, 2 * hole + 2);

            fixture_copy_folder(&fx, "t", "k"); /* the same after a reboot */
            zeros("k", hole);
            fixture_reboot(&fx, "k", 0);
            assert_opens("k", STI_OK, 2 * hole, 0, 0);
            assert_opens("k", STI_OK, 2 * hole, 0, 0); /* and it stays so */
        }
    }

    close_part(part);
}

static void wait_synced(struct sti_storage_partition *part, int64_t end)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    for (int i = 0; i < 20000; i++) {
        fx.api->state(part, &state);
        if (state.synced_end >= end) {
            break;
        }
        usleep(500);
    }
    assert_true(state.synced_end >= end);
}

/* Let a log look as if it was written with the policy `commit`. */
static void give_token(const char *topic)
{
    char path[300];
    fixture_segment_path(&fx, topic, 7, SEGLOG_TOKEN_SUFFIX, path, sizeof path);
    fixture_spill(path, "", 0);
}

/* The policy may have changed since the power failure, for example with an upgrade. */
static void test_a_hole_from_before_commit_is_no_corruption(void **unused)
{
    (void)unused;
    struct sti_storage_partition *part = filled("t", BATCHES, NULL);

    fx.settings.flush_policy = STI_FLUSH_COMMIT;
    fixture_copy_folder(&fx, "t", "k");
    zeros("k", 1);
    fixture_reboot(&fx, "k", 0);
    assert_opens("k", STI_OK, 2, 0, 0);
    close_part(part);
}

/* With commit only the last group can have been unsynced: the writer sees to that. */
static void test_a_hole_with_commit(void **unused)
{
    (void)unused;
    struct sti_storage_partition *part = filled("t", BATCHES, NULL);

    give_token("t");
    fx.settings.flush_policy = STI_FLUSH_COMMIT;
    for (int hole = 0; hole < BATCHES; hole++) {
        bool in_group = (BATCHES - hole) * LEN <= GROUP;
        fixture_copy_folder(&fx, "t", "k");
        zeros("k", hole);
        fixture_reboot(&fx, "k", 0);
        assert_opens("k", in_group ? STI_OK : STI_E_DATA_LOSS, in_group ? 2 * hole : 2 * BATCHES,
                     2 * hole, 2 * hole + 2);

        fixture_copy_folder(&fx, "t", "k"); /* two holes: the distance is from the first */
        zeros("k", hole);
        zeros("k", BATCHES - 2);
        fixture_reboot(&fx, "k", 0);

        if (in_group) {
            assert_opens("k", STI_OK, 2 * (hole < BATCHES - 2 ? hole : BATCHES - 2), 0, 0);
        } else {
            /* The first is corruption; the second lies in the last group. */
            assert_opens("k", STI_E_DATA_LOSS, 2 * (BATCHES - 2), 2 * hole, 2 * hole + 2);
        }

        fixture_copy_folder(&fx, "t", "k"); /* without a reboot nothing explains a hole */
        zeros("k", hole);
        assert_opens("k", hole == BATCHES - 1 ? STI_OK : STI_E_DATA_LOSS,
                     hole == BATCHES - 1 ? 2 * hole : 2 * BATCHES, 2 * hole, 2 * hole + 2);
    }

    close_part(part);
}

/* Below the recovery point everything was synced, whatever the policy. */
static void test_no_cut_below_the_recovery_point(void **unused)
{
    (void)unused;
    struct sti_storage_partition *part = filled("t", 200, NULL);
    struct sti_storage_state state = {.struct_size = sizeof state};
    char path[300];
    int64_t second, newest;
    uint64_t bytes;

    give_token("t");
    assert_int_equal(fx.api->segment(part, 0, &second, &bytes, &newest), STI_OK);
    for (int policy = STI_FLUSH_ONROLL; policy <= STI_FLUSH_COMMIT; policy++) {
        fx.settings.flush_policy = policy;
        fixture_copy_folder(&fx, "t", "k");
        fixture_reboot(&fx, "k", second);
        fixture_segment_path(&fx, "k", second, ".log", path, sizeof path);
        assert_int_equal(unlink(path), 0);

        fixture_copy_folder(&fx, "k", "l");
        fixture_reboot(&fx, "l", 0);
        struct sti_storage_partition *copy;

        /* Known to be synced: damage. Not known: a gap like that is what the policy allows. */
        assert_int_equal(fixture_open(&fx, "l", 0, &copy, &state),
                         policy == STI_FLUSH_COMMIT ? STI_E_DATA_LOSS : STI_OK);
        assert_int_equal(state.written_end, policy == STI_FLUSH_COMMIT ? 400 : second);

        close_part(copy);
    }

    close_part(part);
}

/* A group may end in another segment than it begins in. */
static void test_a_group_over_two_segments(void **unused)
{
    (void)unused;

    fx.settings.segment_bytes = 10 * LEN;
    struct sti_storage_partition *part = filled("t", 14, NULL); /* 10 and 4 batches */
    char path[300];
    give_token("t");
    fx.settings.flush_policy = STI_FLUSH_COMMIT;

    for (int hole = 0; hole < 10; hole++) {
        bool in_group = (14 - hole) * LEN <= GROUP;
        fixture_copy_folder(&fx, "t", "k");
        zeros("k", hole);
        fixture_reboot(&fx, "k", 0);
        assert_opens("k", in_group ? STI_OK : STI_E_DATA_LOSS, in_group ? 2 * hole : 28, 2 * hole,
                     2 * hole + 2);
    }

    /* The end of the first segment is gone, at a batch's end: a gap, not a bad batch. */
    for (int whole = 0; whole < 10; whole++) {
        bool in_group = 4 * LEN <= GROUP;
        fixture_copy_folder(&fx, "t", "k");
        fixture_segment_path(&fx, "k", 0, ".log", path, sizeof path);
        assert_int_equal(truncate(path, whole * LEN), 0);

        fixture_reboot(&fx, "k", 0);
        assert_true(in_group);
        assert_opens("k", STI_OK, 2 * whole, 0, 0);

        fixture_copy_folder(&fx, "t", "k");
        assert_int_equal(truncate(path, whole * LEN), 0);
        unnoted("k");
        assert_opens("k", STI_E_DATA_LOSS, 28, 2 * whole, 20);
    }

    close_part(part);
}

/* ---- the writer's part --------------------------------------------------------------------- */

static uint64_t unsynced(struct sti_storage_partition *part, uint64_t len)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    fx.api->state(part, &state);
    return (uint64_t)(state.written_end - state.synced_end) / 2 * len;
}

static _Atomic bool go;

static void wait_to_go(struct sti_task *task)
{
    (void)task;
    while (!go) {
        usleep(200);
    }
}

static void test_the_writer_keeps_within_a_group(void **unused)
{
    (void)unused;
    struct sti_storage_partition *part;
    struct sti_task busy[3] = {{.run = wait_to_go}, {.run = wait_to_go}, {.run = wait_to_go}};
    const struct sti_host *host = test_host_for(fx.th, sti_plugin.name);
    struct sti_storage_state state = {.struct_size = sizeof state};

    fx.settings.flush_policy = STI_FLUSH_COMMIT;
    assert_int_equal(fixture_open(&fx, "t", STI_STORAGE_CREATE, &part, &state), STI_OK);
    int64_t offset = 0;
    go = false;

    for (int i = 0; i < 3; i++) { /* no thread is left for the job that syncs */
        host->post(host->ctx, &busy[i]);
    }

    for (int i = 0; i < 60; i++) {
        uint32_t batches = 1 + (uint32_t)i % 5;
        assert_int_equal(fixture_append(&fx, part, offset, 2, PAYLOAD, 1000 + i, batches), STI_OK);
        offset += 2 * batches;
        assert_true(unsynced(part, LEN) <= GROUP);
    }

    assert_true(fx.synced_count >= 60 * 3 * LEN / GROUP / 2); /* and was told of it */
    go = true;

    for (int i = 0; i < 3; i++) {
        test_host_settle(fx.th, NULL);
    }

    /* One append of several groups is synced in between, also over a roll. */
    faults.count = "segment.append.sync_group";
    assert_int_equal(fixture_append(&fx, part, offset, 2, PAYLOAD, 2000, 100), STI_OK);
    assert_true(faults.counted >= 100 * LEN / GROUP);

    offset += 200;
    faults.counted = 0; /* a batch larger than a group is not taken apart */
    assert_int_equal(fixture_append(&fx, part, offset, 2, 3 * GROUP, 2000, 1), STI_OK);
    assert_int_equal(faults.counted, 0);

    offset += 2;
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);

    /* A sync that fails there poisons, as any other. */
    faults.fail = "segment.append.sync_group";
    faults.error = EIO;
    assert_int_equal(fixture_append(&fx, part, offset, 2, PAYLOAD, 2000, 100), STI_E_IO);
    assert_int_equal(fixture_append(&fx, part, offset, 2, PAYLOAD, 2000, 1), STI_E_POISONED);

    faults.fail = NULL;
    assert_int_equal(fx.failed_count, 1);
    (void)fx.api->close(part, NULL);

    /* The other policies do not wait. */
    fx.settings.flush_policy = STI_FLUSH_ONROLL;
    faults.counted = 0;
    assert_int_equal(fixture_open(&fx, "u", STI_STORAGE_CREATE, &part, &state), STI_OK);
    assert_int_equal(fixture_append(&fx, part, 0, 2, PAYLOAD, 2000, 100), STI_OK);
    assert_int_equal(faults.counted, 0);

    close_part(part);
}

/* What was cut off must not come back in the midst of what is appended behind the cut: unless the
 * new batches tell by their epoch that the old ones do not belong there, the cut is synced first.
 */
static void test_a_cut_is_synced_before_an_append(void **unused)
{
    (void)unused;
    static const struct {
        int32_t policy, epoch, syncs;
    } cases[] = {{STI_FLUSH_ONROLL, 0, 1}, {STI_FLUSH_ONROLL, 1, 0}, {STI_FLUSH_COMMIT, 1, 1}};

    for (size_t i = 0; i < countof(cases); i++) {
        struct sti_storage_partition *part = filled("t", BATCHES, NULL);
        struct sti_storage_settings settings = fx.settings;
        assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);

        settings.flush_policy = cases[i].policy;
        assert_int_equal(fx.api->configure(part, &settings, NULL), STI_OK);
        for (int waited = 0; cases[i].policy == STI_FLUSH_COMMIT && !part->member.ready; waited++) {
            assert_true(waited < 100000);
            usleep(200);
        }

        faults.count = "flush.before_sync";
        faults.counted = 0;
        assert_int_equal(fx.api->truncate(part, 10, NULL), STI_OK);
        assert_int_equal(faults.counted, 0); /* nobody waits for the disk */
        assert_int_equal(
            fixture_append_epoch(&fx, part, 10, 2, PAYLOAD, 9000, 1, cases[i].epoch, NULL), STI_OK);

        int own = cases[i].policy == STI_FLUSH_COMMIT; /* of the append itself */
        wait_synced(part, own ? 12 : 10);
        assert_int_equal(faults.counted, cases[i].syncs + own);
        assert_int_equal(
            fixture_append_epoch(&fx, part, 12, 2, PAYLOAD, 9000, 1, cases[i].epoch, NULL), STI_OK);
        wait_synced(part, own ? 14 : 10);
        assert_int_equal(faults.counted, cases[i].syncs + 2 * own); /* once */

        close_part(part);
        assert_int_equal(fixture_remove(&fx, "t"), STI_OK);
    }

    /* If the cut cannot be made to last, nothing is written behind it. */
    struct sti_storage_partition *part = filled("t", BATCHES, NULL);
    assert_int_equal(fx.api->truncate(part, 10, NULL), STI_OK);

    faults.fail = "flush.before_sync";
    faults.error = EIO;
    assert_int_equal(fixture_append(&fx, part, 10, 2, PAYLOAD, 9000, 1), STI_E_IO);

    faults.fail = NULL;
    assert_int_equal(fixture_append(&fx, part, 10, 2, PAYLOAD, 9000, 1), STI_E_POISONED);
    (void)fx.api->close(part, NULL);
}

/* A sync makes a truncation last, also where nothing is left to sync. */
static void test_a_sync_covers_a_cut(void **unused)
{
    (void)unused;
    static const int64_t to[] = {10, 0};
    for (size_t i = 0; i < 2; i++) {
        struct sti_storage_partition *part = filled("t", BATCHES, NULL);
        int64_t synced;
        assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
        assert_int_equal(fx.api->truncate(part, to[i], NULL), STI_OK);

        faults.count = "flush.before_sync";
        faults.counted = 0;
        assert_int_equal(fixture_sync(&fx, part, &synced), STI_OK);
        assert_int_equal(synced, to[i]);
        assert_int_equal(faults.counted, 1);
        assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
        assert_int_equal(faults.counted, 1);

        close_part(part);
        assert_int_equal(fixture_remove(&fx, "t"), STI_OK);
    }
}

/* What was not synced when the process died is synced as the policy has it, without an append. And
 * until then nobody says that it was, though the page cache has it. */
static void test_what_a_death_left_is_synced(void **unused)
{
    (void)unused;
    struct sti_storage_partition *part, *copy;
    struct sti_storage_state state = {.struct_size = sizeof state};

    fx.settings.segment_bytes = 10 * LEN;
    part = filled("t", 34, NULL);

    for (int policy = STI_FLUSH_ONROLL; policy <= STI_FLUSH_COMMIT; policy++) {
        fixture_copy_folder(&fx, "t", "k");
        unnoted("k");
        fx.settings.flush_policy = policy;
        assert_int_equal(fixture_open(&fx, "k", 0, &copy, &state), STI_OK);
        assert_int_equal(state.written_end, 68);
        assert_int_equal(state.synced_end, policy == STI_FLUSH_COMMIT ? 68 : 0);

        wait_synced(copy, policy == STI_FLUSH_ONROLL ? 60 : 68); /* the closed ones, or all */
        close_part(copy);
    }

    close_part(part);
}

/* ---- epochs -------------------------------------------------------------------------------- */

static const int32_t rising[BATCHES] = {0, 0, 0, 0, 0, 0, 0, 0, 2, 2, 2, 2,
                                        2, 2, 2, 2, 5, 5, 5, 5, 5, 5, 5, 5};
static const char notes[] = "0\n3\n0 0\n2 16\n5 32\n";

static void test_a_flipped_epoch_is_corruption(void **unused)
{
    (void)unused;
    struct sti_storage_partition *part = filled("t", BATCHES, rising);

    for (int noted = 0; noted < 2; noted++) {
        for (int batch = 0; batch < BATCHES; batch++) {
            for (int bit = 0; bit < 32; bit += bit < 4 ? 1 : 9) {
                int32_t flipped = rising[batch] ^ (int32_t)(1u << bit);
                bool last = batch == BATCHES - 1;

                /* Without notes a rise may come early or late, and what stands at an end is all
                 * that is known of it; with notes nothing else than what was written can be. */
                bool before = batch == 0 || flipped >= rising[batch - 1];
                bool plausible = before && (last ? !noted || flipped < rising[batch]
                                                 : !noted && flipped <= rising[batch + 1] &&
                                                       (batch > 0 || flipped >= 0));

                fixture_copy_folder(&fx, "t", "k");
                set_epoch("k", batch, flipped);

                if (noted) {
                    note_epochs("k", notes);
                }

                if (plausible) {
                    assert_opens("k", STI_OK, 2 * BATCHES, 0, 0);
                } else if (last) { /* nothing sound behind it: the end */
                    assert_opens("k", STI_OK, 2 * batch, 0, 0);
                } else {
                    /* 0 1 0 2: without notes it may be the one or the other. */
                    assert_opens("k", STI_E_DATA_LOSS, 2 * BATCHES, noted ? 2 * batch : -1,
                                 2 * batch + 2);
                }
            }
        }
    }

    close_part(part);
}

/* A note has no checksum: however it is corrupt, it costs no sound batch. */
static void test_a_corrupt_note_costs_nothing(void **unused)
{
    (void)unused;
    struct sti_storage_partition *part = filled("t", BATCHES, rising);

    for (size_t at = 0; at < sizeof notes - 1; at++) {
        for (int bit = 0; bit < 8; bit++) {
            char text[sizeof notes];
            memcpy(text, notes, sizeof notes);

            text[at] = (char)(text[at] ^ (1 << bit));
            if (strstr(text, "2 14") != NULL || strstr(text, "5 30") != NULL) {
                continue; /* just as if the batch before had lost its epoch: nobody can tell */
            }

            fixture_copy_folder(&fx, "t", "k");
            char path[300];
            fixture_path(&fx, "k", STI_FILE_EPOCHS, path, sizeof path);
            fixture_spill(path, text, sizeof notes - 1);
            assert_opens("k", STI_OK, 2 * BATCHES, 0, 0);
        }
    }

    static const char *const others[] = {"",
                                         "0\n0\n",
                                         "0\n1\n9 0\n",
                                         "0\n1\n0 0\n",
                                         "0\n2\n5 0\n2 16\n",
                                         "1\n1\n0 0\n",
                                         "0\n4\n0 0\n2 16\n5 32\n9 4000\n"};
    for (size_t i = 0; i < countof(others); i++) {
        fixture_copy_folder(&fx, "t", "k");
        note_epochs("k", others[i]);
        assert_opens("k", STI_OK, 2 * BATCHES, 0, 0);
    }

    close_part(part);
}

/* The scan begins in the midst of the log, and a rise begins a segment. */
static void test_epochs_over_segments(void **unused)
{
    (void)unused;

    fx.settings.segment_bytes = 8 * LEN; /* each epoch a segment */
    struct sti_storage_partition *part = filled("t", BATCHES, rising);

    for (int i = 0; i < 2; i++) {
        fixture_copy_folder(&fx, "t", "k");
        note_epochs("k", i == 0 ? notes : "0\n1\n0 0\n");
        unnoted("k");
        assert_opens("k", STI_OK, 2 * BATCHES, 0, 0);
    }

    fixture_copy_folder(&fx, "t", "k");
    note_epochs("k", notes);
    const uint8_t seven[4] = {0, 0, 0, 7};
    unnoted("k");
    patch("k", 16, 7 * LEN + 12, seven, 4); /* the last of its segment: its next is in another */
    assert_opens("k", STI_E_DATA_LOSS, 2 * BATCHES, 30, 32);

    fixture_copy_folder(&fx, "t", "k");
    note_epochs("k", notes);
    fixture_reboot(&fx, "k", 32); /* begins with the third segment */
    const uint8_t one[4] = {0, 0, 0, 1};
    patch("k", 32, 12, one, 4);
    assert_opens("k", STI_OK, 32, 0, 0); /* cut: the policy is onroll, and it was not synced */

    close_part(part);
}

/* Of two cuts in a row the first takes the higher epochs, which may come back all the same. */
static void test_two_cuts_in_a_row(void **unused)
{
    (void)unused;
    struct sti_storage_partition *part = filled("t", BATCHES, rising);

    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
    assert_int_equal(fx.api->truncate(part, 20, NULL), STI_OK);
    assert_int_equal(fx.api->truncate(part, 10, NULL), STI_OK);

    faults.count = "flush.before_sync";
    faults.counted = 0;
    assert_int_equal(fixture_append_epoch(&fx, part, 10, 2, PAYLOAD, 9000, 1, 3, NULL), STI_OK);
    assert_int_equal(faults.counted, 1);
    close_part(part);
}

/* ---- other ---------------------------------------------------------------------------------- */

/* Records may hold what looks like a batch. The range of a corruption ends where the next one
 * begins.
 */
static void test_a_batch_in_a_record(void **unused)
{
    (void)unused;
    struct sti_storage_partition *part = filled("t", BATCHES, NULL);
    uint8_t inner[161];

    fixture_copy_folder(&fx, "t", "k");
    assert_int_equal(fixture_batch(inner, 15, 1, 100, 0, 1), sizeof inner);
    patch("k", 0, 7 * LEN + 80, inner,
          sizeof inner); /* in the records of batch 7, whose CRC fails */
    assert_opens("k", STI_E_DATA_LOSS, 2 * BATCHES, 14, 16);
    close_part(part);
}

/* A kill ends a write at a page boundary. A batch in the written records is no sign of corruption,
 * and is not taken for a batch of the log. */
static void test_a_batch_in_an_unfinished_write(void **unused)
{
    (void)unused;

    enum { PAGE = 4096, WHOLE = PAGE / LEN, TORN = WHOLE * LEN };
    struct sti_storage_partition *part = filled("t", BATCHES, NULL);
    uint8_t inner[STI_BATCH_HEADER_LEN];
    char path[300];
    sti_batch_gap(inner, 1000, 1000, 0);
    fixture_copy_folder(&fx, "t", "k");
    unnoted("k");
    patch("k", 0, TORN + STI_BATCH_HEADER_LEN, inner, sizeof inner);
    fixture_segment_path(&fx, "k", 0, ".log", path, sizeof path);
    assert_int_equal(truncate(path, PAGE), 0);
    assert_opens("k", STI_OK, 2 * WHOLE, -1, -1);

    close_part(part);
}

enum { HEAD = STI_BATCH_HEADER_LEN, INNER = 161, VALUE = 3 * INNER, OUTER_MAX = 2 * VALUE };

/* Build the batch at `offset`, whose one record consists of batches for the next offset. */
static size_t nested(uint8_t out[OUTER_MAX], int64_t offset)
{
    struct sti_batch_builder *builder;
    const uint8_t *data;
    uint8_t value[VALUE];
    size_t len;

    for (int at = 0; at < VALUE; at += INNER) {
        assert_int_equal(fixture_batch(value + at, offset + 1, 1, INNER - HEAD, 0, 1), INNER);
    }

    assert_int_equal(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL), STI_OK);
    assert_int_equal(sti_batch_builder_append(builder, 1, NULL, 0, value, VALUE, NULL, 0, NULL),
                     STI_OK);
    assert_int_equal(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);

    sti_batch_patch(memcpy(out, data, len), offset, len, 0);
    sti_batch_builder_free(builder);
    return len;
}

/* Copy topic "t" to "k", with more bytes at the end of its log. */
static void copy_with_tail(const uint8_t *tail, size_t len)
{
    char path[300];

    fixture_copy_folder(&fx, "t", "k");
    fixture_segment_path(&fx, "k", 0, ".log", path, sizeof path);
    FILE *file = fopen(path, "ab");
    assert_int_equal(fwrite(tail, 1, len, file), len);
    assert_int_equal(fclose(file), 0);
}

/* The process was killed while it wrote a batch whose records contain batches. */
static void test_batches_in_an_unfinished_write(void **unused)
{
    (void)unused;
    struct sti_storage_partition *part = filled("t", BATCHES, NULL);
    uint8_t tail[OUTER_MAX];
    size_t len = nested(tail, 2 * BATCHES), first_inner = len - 1 - VALUE;

    copy_with_tail(tail, len - INNER);
    assert_opens("k", STI_OK, 2 * BATCHES, 0, 0);

    /* A client can choose its last bytes so that the CRC also fits the part before a batch. */
    store_be32(tail + 17, sti_crc32c(0, tail + SEGLOG_CRC_FROM, first_inner - SEGLOG_CRC_FROM));
    copy_with_tail(tail, len - INNER);
    assert_opens("k", STI_OK, 2 * BATCHES, 0, 0);
    close_part(part);
}

/* A corrupted length can make a batch look unfinished, although acknowledged ones follow. */
static void test_a_flipped_length_is_corruption(void **unused)
{
    (void)unused;
    struct sti_storage_partition *part = filled("t", BATCHES, NULL);
    uint8_t tail[OUTER_MAX + LEN];
    size_t len = nested(tail, 2 * BATCHES);

    memset(tail + len - 1 - VALUE, 'x', VALUE);
    store_be32(tail + 17, sti_crc32c(0, tail + SEGLOG_CRC_FROM, len - SEGLOG_CRC_FROM));
    len += fixture_batch(tail + len, 2 * BATCHES + 1, 1, PAYLOAD, 0, 1);
    tail[9] ^= 1;
    copy_with_tail(tail, len);
    assert_opens("k", STI_E_DATA_LOSS, 2 * BATCHES + 2, 2 * BATCHES, 2 * BATCHES + 1);

    /* A batch in its records does not hide its true end. */
    len = nested(tail, 2 * BATCHES);
    len += fixture_batch(tail + len, 2 * BATCHES + 1, 1, PAYLOAD, 0, 1);
    tail[9] ^= 1;
    copy_with_tail(tail, len);
    assert_opens("k", STI_E_DATA_LOSS, 2 * BATCHES + 2, 2 * BATCHES, 2 * BATCHES + 1);

    close_part(part);
}

/* The swap file of an unfinished replacement has the size and the CRCs of the old segment, but
 * other offsets. It must not replace the segment. */
static void test_a_swap_file_with_other_offsets(void **unused)
{
    (void)unused;
    char path[300];
    size_t len, len_after;
    struct sti_storage_partition *part = filled("t", 2 * BATCHES, NULL);

    assert_true(part->seg_count > 1);
    uint32_t last_pos = part->segs[0]->last_pos;
    close_part(part);
    fixture_copy_folder(&fx, "t", "k");
    fixture_segment_path(&fx, "k", 0, ".log", path, sizeof path);

    uint8_t *log = fixture_slurp(path, &len);
    fixture_segment_path(&fx, "k", 0, ".log.swap", path, sizeof path);
    log[last_pos + 7] ^= 2;
    fixture_spill(path, log, len);
    log[last_pos + 7] ^= 2;
    assert_opens("k", STI_OK, 4 * BATCHES, 0, 0);

    fixture_segment_path(&fx, "k", 0, ".log", path, sizeof path);
    uint8_t *after = fixture_slurp(path, &len_after);
    assert_int_equal(len_after, len);
    assert_memory_equal(after, log, len);

    free(after);
    free(log);
}

static struct {
    uint64_t bytes, stop_at;
} told;

static int on_recovering(void *ctx, uint64_t bytes)
{
    (void)ctx;
    told.bytes += bytes;
    return told.bytes >= told.stop_at;
}

/* Recovery tells what it reads, and may be given up at any time: the next one does the same. */
static void test_told_and_given_up(void **unused)
{
    (void)unused;
    struct sti_storage_partition *part = filled("t", 200, NULL), *copy;
    struct sti_storage_state state = {.struct_size = sizeof state};

    fx.events.recovering = on_recovering;
    told.stop_at = UINT64_MAX;

    for (int round = 0; round < 6; round++) {
        fixture_copy_folder(&fx, "t", "k");
        unnoted("k");
        told.bytes = 0;
        told.stop_at = (uint64_t)round * 16000u;

        int rc = fixture_open(&fx, "k", 0, &copy, &state);
        if (rc == STI_OK) {
            assert_true(told.bytes < told.stop_at);
            close_part(copy);
        } else {
            assert_int_equal(rc, STI_E_CANCELLED);
            assert_null(copy);
        }

        told.bytes = 0;
        told.stop_at = UINT64_MAX;
        fx.recovered_count = 0;

        if (rc != STI_OK) {
            assert_int_equal(fixture_open(&fx, "k", 0, &copy, &state), STI_OK);
            assert_int_equal(fx.recovered_count, 200);
            assert_true(told.bytes >= 200 * LEN);
            assert_int_equal(state.written_end, 400);
            close_part(copy);
        }
    }

    fx.events.recovering = NULL;
    close_part(part);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(a_hole_with_weak_policies),
        TEST(a_hole_from_before_commit_is_no_corruption),
        TEST(a_hole_with_commit),
        TEST(no_cut_below_the_recovery_point),
        TEST(a_group_over_two_segments),
        TEST(the_writer_keeps_within_a_group),
        TEST(a_cut_is_synced_before_an_append),
        TEST(a_sync_covers_a_cut),
        TEST(what_a_death_left_is_synced),
        TEST(a_flipped_epoch_is_corruption),
        TEST(a_corrupt_note_costs_nothing),
        TEST(epochs_over_segments),
        TEST(two_cuts_in_a_row),
        TEST(a_batch_in_a_record),
        TEST(a_batch_in_an_unfinished_write),
        TEST(batches_in_an_unfinished_write),
        TEST(a_flipped_length_is_corruption),
        TEST(a_swap_file_with_other_offsets),
        TEST(told_and_given_up),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
