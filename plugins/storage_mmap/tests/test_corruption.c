/* test_corruption.c -- corrupts every kind of byte in every file of a partition.
 *
 * Bytes are flipped, truncated or deleted at the start, in the middle and at the end; after a clean
 * close and after a kill; with and without a reboot; and under each flush policy. The rules are
 * always the same. A read returns exactly what was written, or an error. Only the corrupted batch
 * is unreadable. Known corruption refuses appends. Recovery truncates only where the interface
 * allows it. After a clean close, the reader itself must detect a batch at a wrong offset.
 */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <glob.h>
#include <inttypes.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "log_fixture.h"

#include "storage_mmap.h"

#define TIME_0 STI_TIMESTAMP_MS_MIN /* of the first batch */

enum {
    RECORDS = 4, /* of a batch */
    PAYLOAD = 200,
    LEN = PAYLOAD + 61,
    PER_SEGMENT = 16384 / LEN,
    SEGMENTS = 3,
    GROUP = 4096,
    BATCHES = PER_SEGMENT * 2 + 20, /* two closed segments and an active one */
    END = BATCHES * RECORDS
};

enum ending { CLEAN, KILLED, REBOOTED, ENDINGS };

static struct fixture fx;

static int setup(void **state)
{
    (void)state;

    (void)setenv("TMPDIR", "/dev/shm", 0); /* nothing here is about the disk's speed */
    fixture_init(&fx, 3);
    fixture_option(&fx, "flush_group_bytes_max", GROUP);
    fixture_start(&fx);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    fixture_fini(&fx);
    return 0;
}

/* ---- files --------------------------------------------------------------------------------- */

static int64_t base_of(int segment)
{
    return (int64_t)segment * PER_SEGMENT * RECORDS;
}

static int batches_of(int segment)
{
    return segment + 1 < SEGMENTS ? PER_SEGMENT : BATCHES - PER_SEGMENT * (SEGMENTS - 1);
}

static void path_of(int segment, const char *suffix, char *out, size_t len)
{
    char name[SEGLOG_NAME_LEN];
    sti_log_name(name, base_of(segment), suffix);
    fixture_path(&fx, "k", name, out, len);
}

/* ---- a partition, and its end -------------------------------------------------------------- */

/* Topics "clean" and "dirty": the same log, closed in order, and as it stands while it is open. */
static struct sti_storage_partition *made(const char *topic)
{
    struct sti_storage_partition *part;
    struct sti_storage_state state = {.struct_size = sizeof state};

    assert_int_equal(fixture_open(&fx, topic, STI_STORAGE_CREATE, &part, &state), STI_OK);
    for (int i = 0; i < BATCHES; i++) {
        assert_int_equal(fixture_append(&fx, part, i * RECORDS, RECORDS, PAYLOAD, TIME_0 + i, 1),
                         STI_OK);
    }

    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
    fx.api->state(part, &state);
    assert_int_equal(state.segment_count, SEGMENTS);
    return part;
}

static void prepare(enum ending ending)
{
    fixture_copy_folder(&fx, ending == CLEAN ? "clean" : "dirty", "k");
    if (ending == REBOOTED) {
        fixture_other_boot(&fx, "k");
    }
}

/* ---- judging ------------------------------------------------------------------------------- */

/* Is the batch `n`, byte for byte, at `data`? */
static bool is_batch(const uint8_t *data, int n)
{
    static uint8_t expected[LEN];
    (void)fixture_batch(expected, (int64_t)n * RECORDS, RECORDS, PAYLOAD, 0, TIME_0 + n);
    return memcmp(expected, data, LEN) == 0;
}

/* What a careful client makes of a read: it checks checksums, and that offsets follow. Returns how
 * many good batches it got from `first` on; *refused says that what came behind was refused, by
 * storage or by the client, rather than at the end. */
static int client_read(struct sti_storage_partition *part, int first, int end, uint64_t max_bytes,
                       bool *refused)
{
    int got = 0;
    *refused = false;
    while (first + got < end && !*refused) {
        struct fixture_read read;
        int64_t at = (int64_t)(first + got) * RECORDS;

        int rc =
            fixture_read(&fx, part, at, (int64_t)end * RECORDS, max_bytes, STI_READ_MEMORY, &read);
        if (rc != STI_OK) {
            assert_int_equal(rc, STI_E_DATA_LOSS);
            assert_non_null(strstr(read.msg, "k-0"));
            assert_true(strstr(read.msg, "position ") != NULL ||
                        strstr(read.msg, ".log is missing") != NULL);
            *refused = true;
            break;
        }

        size_t len, pos = 0;
        uint8_t *data = fixture_read_bytes(&read, &len);
        assert_true(len > 0); /* nothing and no error would be waited for for ever */

        while (pos < len && !*refused) {
            struct sti_batch_header header;
            bool sound =
                sti_batch_header_decode(data + pos, len - pos, &header, NULL) == STI_OK &&
                header.total_len <= len - pos &&
                sti_crc32c(0, data + pos + 21, (size_t)header.total_len - 21) == header.crc &&
                header.base_offset == (int64_t)(first + got) * RECORDS;
            if (sound) { /* then it must be what was written */
                header.leader_epoch = 0;
                data[pos + 12] = data[pos + 13] = data[pos + 14] = data[pos + 15] = 0;
                assert_true(is_batch(data + pos, first + got));
                pos += (size_t)header.total_len;
                got++;
            } else {
                *refused = true;
            }
        }

        free(data);
        fixture_read_release(&read);
    }

    return got;
}

/* Everything but batches from..to-1 is read exactly; none of those is handed out as good. */
static void check_around(struct sti_storage_partition *part, int from, int to, int end)
{
    static const uint64_t sizes[] = {LEN, 3 * LEN + 10, 1 << 20};
    for (size_t i = 0; i < 3; i++) {
        bool refused;
        int got = client_read(part, 0, end, sizes[i], &refused);
        assert_int_equal(got, from < end ? from : end);
        assert_int_equal(refused, from < end);

        for (int n = from; n < to && n < end; n++) {
            got = client_read(part, n, end, sizes[i], &refused);
            assert_int_equal(got, 0);
            assert_true(refused);
        }

        if (to < end) {
            got = client_read(part, to, end, sizes[i], &refused);
            assert_int_equal(got, end - to);
            assert_false(refused);
        }

        for (int n = to + 1; n < end && i == 0; n += 7) { /* from anywhere behind */
            got = client_read(part, n, n + 1, LEN, &refused);
            assert_int_equal(got, 1);
        }
    }
}

static int open_k(struct sti_storage_partition **part, struct sti_storage_state *state)
{
    *part = NULL;
    int rc = fixture_open(&fx, "k", 0, part, state);
    assert_true(rc == STI_OK || rc == STI_E_DATA_LOSS);
    assert_non_null(*part);
    assert_int_equal((state->flags & STI_STORAGE_STATE_DAMAGED) != 0, rc == STI_E_DATA_LOSS);
    return rc;
}

static void close_k(struct sti_storage_partition *part)
{
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
}

/* ---- the log ------------------------------------------------------------------------------- */

/* Which batch of the segment. */
enum where { FIRST, MIDDLE, LAST, WHERES };

static int batch_at(int segment, enum where where)
{
    int count = batches_of(segment);
    return segment * PER_SEGMENT + (where == FIRST ? 0 : where == MIDDLE ? count / 2 : count - 1);
}

/* The outcome of one flipped byte in a segment, for all that may follow. */
static void one_flip(enum ending ending, int segment, enum where where, size_t at, uint8_t mask)
{
    struct sti_storage_partition *part;
    struct sti_storage_state state = {.struct_size = sizeof state};
    char path[300];
    size_t len;
    int bad = batch_at(segment, where);
    bool active = segment == SEGMENTS - 1, epoch = at >= 12 && at < 16;
    bool commit = fx.settings.flush_policy == STI_FLUSH_COMMIT;
    bool in_group = !commit || (BATCHES - bad) * LEN <= GROUP; /* may not have been synced */

    prepare(ending);
    path_of(segment, ".log", path, sizeof path);
    uint8_t *log = fixture_slurp(path, &len);
    log[(size_t)(bad - segment * PER_SEGMENT) * LEN + at] ^= mask;
    fixture_spill(path, log, len);
    free(log);

    int rc = open_k(&part, &state);
    bool scanned = ending != CLEAN && active;

    /* An epoch is part of no record, and no reader goes by it; a scan sees that it falls again. */
    if (epoch && (!scanned || where == LAST)) {
        check_around(part, BATCHES, BATCHES, BATCHES);
    } else if (!scanned) { /* nobody has read it: the reader finds it */
        assert_int_equal(rc, STI_OK);
        assert_int_equal(state.written_end, END);
        check_around(part, bad, bad + 1, BATCHES);
    } else if (where == LAST) { /* an unfinished tail, which is cut */
        assert_int_equal(rc, STI_OK);
        assert_int_equal(state.written_end, (int64_t)bad * RECORDS);
        assert_int_equal(state.truncated_bytes, LEN);
        check_around(part, bad, bad, bad);
        assert_int_equal(fixture_append(&fx, part, (int64_t)bad * RECORDS, 1, 10, 1, 1), STI_OK);
    } else if (ending == REBOOTED && in_group) { /* what a loss of power leaves: cut at the hole */
        assert_int_equal(rc, STI_OK);
        assert_int_equal(state.written_end, (int64_t)bad * RECORDS);
        assert_int_equal(state.truncated_bytes, (uint64_t)(BATCHES - bad) * LEN);
        check_around(part, bad, bad, bad);
    } else { /* damage, named; appends are refused, and to cut there is the way out */
        assert_int_equal(rc, STI_E_DATA_LOSS);
        assert_int_equal(state.written_end, END);
        check_around(part, bad, bad + 1, BATCHES);
        assert_int_equal(fixture_append(&fx, part, END, 1, 10, 1, 1), STI_E_POISONED);
        assert_int_equal(fx.api->truncate(part, (int64_t)bad * RECORDS, NULL), STI_OK);
        assert_int_equal(fixture_append(&fx, part, (int64_t)bad * RECORDS, 1, 10, 1, 1), STI_OK);
    }

    close_k(part);
}

static void make_both(struct sti_storage_partition **dirty)
{
    close_k(made("clean"));
    *dirty = made("dirty");
}

/* Every byte of a header, some of the records, in each place of a closed and the active segment.
 * @return how many cells of the matrix were looked at */
static unsigned flips(enum ending ending, int64_t policy)
{
    struct sti_storage_partition *dirty;
    bool full = getenv("STREAMIT_TEST_FULL") != NULL;
    unsigned cells = 0;

    fx.settings.flush_policy = (int32_t)policy;
    make_both(&dirty);

    for (int segment = 0; segment < SEGMENTS; segment += full ? 1 : SEGMENTS - 1) {
        for (enum where where = FIRST; where < WHERES; where++) {
            bool every = full || (where == MIDDLE && (segment == 0) == (ending == CLEAN));
            for (size_t at = 0; at < LEN; at += at >= 61 ? 67 : every ? 1 : 5, cells++) {
                one_flip(ending, segment, where, at, (uint8_t)(1u << (at % 8)));
                if (at < 12 && every) { /* outside the checksum: more bits of it */
                    one_flip(ending, segment, where, at, 0x41);
                    one_flip(ending, segment, where, at, 0x04);
                }
            }
        }
    }

    close_k(dirty);
    return cells;
}

static void test_flips_after_an_orderly_end(void **unused)
{
    (void)unused;
    assert_true(flips(CLEAN, STI_FLUSH_ONROLL) > 100);
}

static void test_flips_after_a_kill(void **unused)
{
    (void)unused;
    assert_true(flips(KILLED, STI_FLUSH_ONROLL) > 100);
}

static void test_flips_after_a_reboot(void **unused)
{
    (void)unused;
    assert_true(flips(REBOOTED, STI_FLUSH_ONROLL) > 100);
}

static void test_flips_with_the_other_policies(void **unused)
{
    (void)unused;

    assert_true(flips(KILLED, STI_FLUSH_INTERVAL) > 100);
    teardown(NULL);
    setup(NULL);
    assert_true(flips(KILLED, STI_FLUSH_COMMIT) > 100);

    teardown(NULL);
    setup(NULL);
    assert_true(flips(REBOOTED, STI_FLUSH_COMMIT) > 100);
}

/* A segment cut off: between two batches, in the middle of one, to nothing. */
static void test_cuts(void **unused)
{
    static const int keeps[] = {0, 1, 30, 61, 200, LEN, 5 * LEN, 5 * LEN + 7, 5 * LEN + 61};
    struct sti_storage_partition *dirty, *part;
    struct sti_storage_state state = {.struct_size = sizeof state};
    char path[300];
    (void)unused;

    make_both(&dirty);
    for (enum ending ending = CLEAN; ending < ENDINGS; ending++) {
        for (size_t i = 0; i < 2 * countof(keeps); i++) {
            int segment = i % 2 == 0 ? 1 : 2, whole = keeps[i / 2] / LEN;
            int first = segment * PER_SEGMENT, behind = first + batches_of(segment);
            prepare(ending);
            path_of(segment, ".log", path, sizeof path);
            assert_int_equal(truncate(path, keeps[i / 2]), 0);

            int rc = open_k(&part, &state);
            if (segment == 2 && ending != CLEAN) { /* its tail, of which nobody knows more */
                assert_int_equal(rc, STI_OK);
                assert_int_equal(state.written_end, (int64_t)(first + whole) * RECORDS);
                check_around(part, first + whole, first + whole, first + whole);
            } else { /* bytes that were synced are gone, and the end with them is known */
                assert_int_equal(rc, STI_E_DATA_LOSS);
                assert_int_equal(state.written_end, END);
                check_around(part, first + whole, behind, BATCHES);
            }
            close_k(part);
        }
    }

    close_k(dirty);
}

/* Something behind the last batch: a stranger's bytes in a closed or the active segment. */
static void test_bytes_behind(void **unused)
{
    struct sti_storage_partition *dirty, *part;
    struct sti_storage_state state = {.struct_size = sizeof state};
    char path[300];
    (void)unused;

    make_both(&dirty);
    for (enum ending ending = CLEAN; ending < ENDINGS; ending++) {
        for (int segment = 0; segment < SEGMENTS; segment++) {
            prepare(ending);
            path_of(segment, ".log", path, sizeof path);
            int fd = open(path, O_WRONLY | O_APPEND);
            assert_int_equal(write(fd,
                                   "not a batch, not even nearly one, but quite long: "
                                   "more than the header of one would be",
                                   86),
                             86);

            close(fd);
            int rc = open_k(&part, &state);
            assert_int_equal(rc, STI_OK);
            assert_int_equal(state.written_end, END);

            if (segment == SEGMENTS - 1) { /* not what an orderly end has left: read, and cut */
                assert_int_equal(state.truncated_bytes, 86);
                check_around(part, BATCHES, BATCHES, BATCHES);
            } else {
                bool refused;
                int got = client_read(part, 0, (segment + 1) * PER_SEGMENT, LEN, &refused);
                assert_int_equal(got, (segment + 1) * PER_SEGMENT);
                assert_false(refused);
                got = client_read(part, (segment + 1) * PER_SEGMENT, BATCHES, LEN, &refused);
                assert_int_equal(got, BATCHES - (segment + 1) * PER_SEGMENT);
                assert_false(refused);
            }
            close_k(part);
        }
    }

    close_k(dirty);
}

/* A whole segment is gone: the first, a middle one, the last; with its indexes or without them. */
static void test_missing_segments(void **unused)
{
    struct sti_storage_partition *dirty, *part;
    struct sti_storage_state state = {.struct_size = sizeof state};
    char path[300];
    (void)unused;

    make_both(&dirty);
    for (enum ending ending = CLEAN; ending < ENDINGS; ending++) {
        for (int i = 0; i < 2 * SEGMENTS; i++) {
            int segment = i / 2, first = segment * PER_SEGMENT;
            bool last = segment == SEGMENTS - 1, cut = last && ending == REBOOTED;
            prepare(ending);
            path_of(segment, ".log", path, sizeof path);
            assert_int_equal(unlink(path), 0);

            if (i % 2 == 1) {
                path_of(segment, ".index", path, sizeof path);
                assert_int_equal(unlink(path), 0);
                path_of(segment, ".timeindex", path, sizeof path);
                assert_int_equal(unlink(path), 0);
            }

            int rc = open_k(&part, &state);
            if (cut) { /* a loss of power may take what was not synced */
                assert_int_equal(rc, STI_OK);
                assert_int_equal(state.written_end, base_of(segment));
                check_around(part, first, first, first);
            } else if (last) {
                assert_int_equal(rc, STI_E_DATA_LOSS);
                assert_int_equal(state.written_end, ending == CLEAN ? END : base_of(segment) + 1);
                check_around(part, first, first, first);
            } else {
                assert_int_equal(rc, STI_E_DATA_LOSS);
                assert_int_equal(state.written_end, END);
                check_around(part, first, first + PER_SEGMENT, BATCHES);
            }

            struct fixture_read read;
            if (last) { /* reading goes on where the missing segment began, not behind it */
                assert_int_equal(
                    fixture_read(&fx, part, base_of(segment - 1), END, 1 << 20, 0, &read), STI_OK);
                assert_int_equal(read.op.next_offset, base_of(segment));
                fixture_read_release(&read);
            }

            if (!cut && rc != STI_OK) {
                assert_int_equal(
                    fixture_read(&fx, part, base_of(segment), state.written_end, 1 << 20, 0, &read),
                    STI_E_DATA_LOSS);
                assert_int_equal(fixture_append(&fx, part, state.written_end, 1, 10, 1, 1),
                                 STI_E_POISONED);
            }
            close_k(part);
        }
    }

    close_k(dirty);
}

/* A file that is sound and not the one that was written: another topic's, another partition's, or
 * another segment of this one. */
static void test_foreign_segments(void **unused)
{
    struct sti_storage_partition *dirty, *part, *other;
    struct sti_storage_state state = {.struct_size = sizeof state};
    char path[300], from[300];
    size_t len;
    (void)unused;

    make_both(&dirty);
    assert_int_equal(fixture_open(&fx, "other", STI_STORAGE_CREATE, &other, &state), STI_OK);

    for (int i = 0; i < BATCHES; i++) { /* the same offsets and sizes, other records */
        assert_int_equal(fixture_append(&fx, other, i * RECORDS, RECORDS, PAYLOAD, 5000 + i, 1),
                         STI_OK);
    }

    close_k(other);
    for (enum ending ending = CLEAN; ending < ENDINGS; ending++) {
        for (int segment = 0; segment < SEGMENTS - (ending == CLEAN ? 0 : 1); segment++) {
            int first = segment * PER_SEGMENT;
            prepare(ending);
            path_of(segment, ".log", path, sizeof path);
            fixture_segment_path(&fx, "other", base_of(segment), ".log", from, sizeof from);

            uint8_t *data = fixture_slurp(from, &len);
            fixture_spill(path, data, len);
            free(data);
            assert_int_equal(open_k(&part, &state), STI_OK); /* the size is right */
            check_around(part, first, first + batches_of(segment), BATCHES);

            fx.api->state(part, &state);
            assert_int_equal(state.flags, STI_STORAGE_STATE_DAMAGED);
            close_k(part);
            assert_int_equal(open_k(&part, &state), STI_E_DATA_LOSS);

            close_k(part);
        }

        prepare(ending); /* the first two change places */
        path_of(0, ".log", path, sizeof path);
        path_of(1, ".log", from, sizeof from);
        assert_int_equal(renameat2(AT_FDCWD, path, AT_FDCWD, from, RENAME_EXCHANGE), 0);
        assert_int_equal(open_k(&part, &state), STI_OK);
        check_around(part, 0, 2 * PER_SEGMENT, BATCHES);

        close_k(part);
    }

    close_k(dirty);
}

/* Another topic's segment is also found where it is shorter than the one that was written. */
static void test_foreign_segments_that_are_shorter(void **unused)
{
    struct sti_storage_partition *dirty, *part, *other;
    struct sti_storage_state state = {.struct_size = sizeof state};
    char path[300], from[300];
    size_t len;
    (void)unused;

    make_both(&dirty);
    assert_int_equal(fixture_open(&fx, "other", STI_STORAGE_CREATE, &other, &state), STI_OK);

    for (int i = 0; i < BATCHES; i++) {
        assert_int_equal(fixture_append(&fx, other, i * RECORDS, RECORDS, PAYLOAD, 5000 + i, 1),
                         STI_OK);
    }

    close_k(other);
    for (enum ending ending = CLEAN; ending < ENDINGS; ending++) {
        for (int segment = 0; segment < SEGMENTS - (ending == CLEAN ? 0 : 1); segment++) {
            int first = segment * PER_SEGMENT;
            prepare(ending);
            path_of(segment, ".log", path, sizeof path);
            fixture_segment_path(&fx, "other", base_of(segment), ".log", from, sizeof from);

            uint8_t *data = fixture_slurp(from, &len);
            fixture_spill(path, data, len - LEN);
            free(data);

            for (int opened = 0; opened < 2; opened++) {
                assert_int_equal(open_k(&part, &state), STI_E_DATA_LOSS);
                assert_int_equal(state.written_end, END);
                check_around(part, first, first + batches_of(segment), BATCHES);
                close_k(part);
            }
        }
    }

    close_k(dirty);
}

/* After a kill, the newest segment and a closed one have changed places: that is no unfinished
 * tail, and no byte of either is cut. */
static void test_the_newest_segment_is_swapped(void **unused)
{
    struct sti_storage_partition *dirty, *part;
    struct sti_storage_state state = {.struct_size = sizeof state};
    char path[300], newest[300];
    int first = 0, last = (SEGMENTS - 1) * PER_SEGMENT;
    size_t len[2], found;
    (void)unused;

    make_both(&dirty);
    for (enum ending ending = KILLED; ending < ENDINGS; ending++) {
        prepare(ending);
        path_of(0, ".log", path, sizeof path);
        path_of(SEGMENTS - 1, ".log", newest, sizeof newest);
        free(fixture_slurp(path, &len[0]));
        free(fixture_slurp(newest, &len[1]));
        assert_int_equal(renameat2(AT_FDCWD, path, AT_FDCWD, newest, RENAME_EXCHANGE), 0);

        for (int opened = 0; opened < 2; opened++) {
            assert_int_equal(open_k(&part, &state), STI_E_DATA_LOSS);
            assert_true(state.written_end > base_of(SEGMENTS - 1));
            check_around(part, first, PER_SEGMENT, last);
            assert_int_equal(fixture_append(&fx, part, state.written_end, 1, 10, 1, 1),
                             STI_E_POISONED);
            close_k(part);
        }

        free(fixture_slurp(newest, &found));
        assert_int_equal(found, len[0]);
        free(fixture_slurp(path, &found));
        assert_int_equal(found, len[1]);
    }

    close_k(dirty);
}

/* A copy of a segment under a name inside the log is no part of it. */
static void test_copies_under_another_name(void **unused)
{
    struct sti_storage_partition *dirty, *part;
    struct sti_storage_state state = {.struct_size = sizeof state};
    char path[300], from[300], name[SEGLOG_NAME_LEN];
    size_t len;
    (void)unused;

    make_both(&dirty);
    for (enum ending ending = CLEAN; ending < ENDINGS; ending++) {
        for (int segment = 0; segment < SEGMENTS - 1; segment++) {
            prepare(ending);
            path_of(segment, ".log", from, sizeof from);
            sti_log_name(name, RECORDS, ".log"); /* where the second batch begins */
            fixture_path(&fx, "k", name, path, sizeof path);

            uint8_t *data = fixture_slurp(from, &len);
            fixture_spill(path, data, len);
            free(data);
            assert_int_equal(open_k(&part, &state), STI_OK);
            assert_int_equal(state.written_end, END);
            check_around(part, BATCHES, BATCHES, BATCHES);

            close_k(part);
            assert_int_equal(access(path, F_OK), 0);
        }
    }

    close_k(dirty);
}

/* The whole folder is another partition's. */
static void test_foreign_folder(void **unused)
{
    struct sti_storage_partition *dirty, *part;
    struct sti_storage_state state = {.struct_size = sizeof state};
    char path[300];
    (void)unused;

    make_both(&dirty);
    prepare(CLEAN);
    fixture_path(&fx, "k", STI_FILE_RECOVERY, path, sizeof path);
    size_t len;
    char from[300];
    fixture_path(&fx, "clean", STI_FILE_RECOVERY, from, sizeof from);

    uint8_t *data = fixture_slurp(from, &len);
    fixture_spill(path, data, len);
    free(data);
    assert_int_equal(fixture_open(&fx, "k", 0, &part, &state), STI_E_NOT_FOUND);
    assert_null(part);

    fixture_path(&fx, "k", STI_FILE_META, path, sizeof path);
    assert_int_not_equal(access(path, F_OK), 0); /* nor does the folder become this topic's */
    close_k(dirty);
}

/* ---- indexes ------------------------------------------------------------------------------- */

/* Each lookup by time finds the batch that it should. */
static void check_times(struct sti_storage_partition *part)
{
    for (int n = 0; n < BATCHES; n += 3) {
        int64_t offset, found;
        assert_int_equal(fx.api->offset_for_time(part, TIME_0 + n, &offset, &found, NULL), STI_OK);
        assert_int_equal(offset, (int64_t)n * RECORDS);
        assert_int_equal(found, TIME_0 + n);
    }
}

static void check_all(struct sti_storage_partition *part)
{
    int64_t end, newest;
    uint64_t bytes;

    check_around(part, BATCHES, BATCHES, BATCHES);
    check_times(part);

    /* What retention goes by. */
    assert_int_equal(fx.api->segment(part, 0, &end, &bytes, &newest), STI_OK);
    assert_int_equal(end, base_of(1));
    assert_int_equal(newest, TIME_0 + PER_SEGMENT - 1);
}

enum harm { GONE, EMPTY, HALVED, SHORTER, LONGER, FLIPPED, ZEROED, NOISE, HARMS };

static void harm_file(const char *path, enum harm harm, size_t entry, size_t at)
{
    size_t len;
    uint8_t *data = fixture_slurp(path, &len);
    uint8_t *more = realloc(data, len + 3 * entry);

    assert_non_null(more);
    if (harm == GONE) {
        assert_int_equal(unlink(path), 0);
        free(more);
        return;
    }

    size_t keep = harm == EMPTY     ? 0
                  : harm == HALVED  ? len / 2 + 1
                  : harm == SHORTER ? len - entry
                  : harm == LONGER  ? len + 2 * entry
                                    : len;

    for (size_t i = 0; i < len + 3 * entry; i++) {
        if ((harm == LONGER && i >= len) || harm == NOISE) {
            more[i] = (uint8_t)(i * 151 + 7);
        } else if (harm == ZEROED) {
            more[i] = 0;
        }
    }

    if (harm == FLIPPED) {
        more[at % len] ^= (uint8_t)(1u << (at % 8));
    }

    fixture_spill(path, more, keep);
    free(more);
}

/* An index only says where to begin to look: with any of it wrong every read and lookup is right.
 */
static void test_indexes(void **unused)
{
    struct sti_storage_partition *dirty, *part;
    struct sti_storage_state state = {.struct_size = sizeof state};
    char path[300];
    bool full = getenv("STREAMIT_TEST_FULL") != NULL;
    unsigned cells = 0;
    (void)unused;

    make_both(&dirty);
    for (enum ending ending = CLEAN; ending < ENDINGS; ending++) {
        for (int segment = 0; segment < SEGMENTS; segment++) {
            for (int time = 0; time < 2; time++) {
                size_t entry = time == 0 ? 8 : 12, last = 0;
                for (int harm = GONE; harm < HARMS; harm++) {
                    size_t flips = harm == FLIPPED ? (full ? 400 : 3 * entry) : 1;
                    for (size_t i = 0; i < flips; i++, cells++) {
                        size_t len;
                        prepare(ending);
                        path_of(segment, time == 0 ? ".index" : ".timeindex", path, sizeof path);
                        free(fixture_slurp(path, &len));

                        if (len < 3 * entry) {
                            continue; /* the active one after a kill: they wait in memory */
                        }

                        /* First entry, one in the middle, the last. */
                        last = full             ? i
                               : i / entry == 0 ? i
                               : i / entry == 1 ? len / 2 + i
                                                : len - 1 - i % entry;
                        harm_file(path, (enum harm)harm, entry, last);
                        assert_int_equal(open_k(&part, &state), STI_OK);
                        assert_int_equal(state.written_end, END);
                        check_all(part);

                        close_k(part);
                    }
                }
            }
        }
    }

    close_k(dirty);
    assert_true(cells > 300);
}

/* ---- small files --------------------------------------------------------------------------- */

/* Every byte of each small file flipped, the file cut at every length, gone, and not ours. */
static void test_small_files(void **unused)
{
    static const char *const names[] = {STI_FILE_RECOVERY, STI_FILE_LOG_START};
    struct sti_storage_partition *dirty, *part;
    struct sti_storage_state state = {.struct_size = sizeof state};
    char path[300];
    (void)unused;

    make_both(&dirty);
    assert_int_equal(fx.api->trim(dirty, base_of(1) + RECORDS, NULL), STI_OK);
    assert_int_equal(fixture_open(&fx, "clean", 0, &part, &state), STI_OK);
    assert_int_equal(fx.api->trim(part, base_of(1) + RECORDS, NULL), STI_OK);

    close_k(part);
    for (enum ending ending = CLEAN; ending < ENDINGS; ending++) {
        for (int file = 0; file < 2; file++) {
            size_t len = 1;
            for (size_t i = 0; i < 2 * len + 2; i++) {
                prepare(ending);
                fixture_path(&fx, "k", names[file], path, sizeof path);
                uint8_t *text = fixture_slurp(path, &len);

                if (i < len) {
                    text[i] ^= (uint8_t)(1u << (i % 7));
                    fixture_spill(path, text, len);
                } else if (i < 2 * len) {
                    fixture_spill(path, text, i - len);
                } else if (i == 2 * len) {
                    assert_int_equal(unlink(path), 0);
                } else {
                    uint8_t *noise = calloc(1, 10000);
                    assert_non_null(noise);
                    fixture_spill(path, noise, 10000);
                    free(noise);
                }

                free(text);
                assert_int_equal(open_k(&part, &state), STI_OK);
                assert_int_equal(state.written_end, END);
                assert_int_equal(state.log_start, base_of(1) + RECORDS);

                bool refused;
                int got = client_read(part, PER_SEGMENT + 1, BATCHES, 1 << 20, &refused);
                assert_int_equal(got, BATCHES - PER_SEGMENT - 1);

                struct fixture_read read;
                assert_int_equal(fixture_read(&fx, part, base_of(1), END, LEN, 0, &read),
                                 STI_E_OFFSET_OUT_OF_RANGE);

                close_k(part);
            }
        }

        /* Both at once are more than one fault: nothing tells the start, so the segments do. */
        prepare(ending);

        for (int file = 0; file < 2; file++) {
            fixture_path(&fx, "k", names[file], path, sizeof path);
            assert_int_equal(unlink(path), 0);
        }

        unsigned said = test_host_logged(fx.th, "log_start_unknown");
        assert_int_equal(open_k(&part, &state), STI_OK);
        assert_int_equal(state.log_start, base_of(1));
        assert_int_equal(test_host_logged(fx.th, "log_start_unknown"), said + 1);
        assert_int_equal(state.written_end, END);

        close_k(part);
    }

    close_k(dirty);
}

/* Whose folder it is: every byte flipped, cuts, gone. Never another topic's data, never an open
 * that makes a new log over the old one. */
/* Give the partition k the file recovery-point of a build that kept no list of segments. */
static void old_recovery_point(int64_t recovery_point, const char *end)
{
    char path[300], text[200];
    int n = snprintf(text, sizeof text,
                     "1\n%" PRId64 " 00000000-0000-0000-0000-000000000000\n%s\nlog 0 %d\n",
                     recovery_point, end, SEGMENTS);

    n += snprintf(text + n, sizeof text - (size_t)n, "%08" PRIx32 "\n",
                  sti_crc32c(0, text, (size_t)n));
    fixture_path(&fx, "k", STI_FILE_RECOVERY, path, sizeof path);
    fixture_spill(path, text, (size_t)n);
}

static void spoil(int segment, int batch)
{
    char path[300];
    size_t len;

    path_of(segment, ".log", path, sizeof path);
    uint8_t *log = fixture_slurp(path, &len);
    log[(size_t)batch * LEN + 70] ^= 1u;
    fixture_spill(path, log, len);
    free(log);
}

/* The first start of this version, after an end of the earlier one. */
static void test_an_earlier_build(void **unused)
{
    struct sti_storage_partition *dirty, *part;
    struct sti_storage_state state = {.struct_size = sizeof state};
    (void)unused;

    make_both(&dirty);

    /* A loss of power has left a hole behind the recovery point: it is cut there. */
    prepare(REBOOTED);
    old_recovery_point(0, "dirty");
    spoil(1, 1);
    assert_int_equal(open_k(&part, &state), STI_OK);
    assert_int_equal(state.written_end, base_of(1) + RECORDS);

    close_k(part);

    /* What was synced before an orderly stop and is gone is corruption, and no unfinished tail. */
    prepare(CLEAN);
    old_recovery_point(END, "clean 1 2 3 -1 -1");
    spoil(SEGMENTS - 1, batches_of(SEGMENTS - 1) - 1);
    assert_int_equal(open_k(&part, &state), STI_E_DATA_LOSS);

    close_k(part);
    close_k(dirty);
}

static void test_metadata(void **unused)
{
    struct sti_storage_partition *dirty, *part;
    struct sti_storage_state state = {.struct_size = sizeof state};
    char path[300];
    size_t len;
    unsigned opened = 0, refused = 0;
    (void)unused;

    make_both(&dirty);
    prepare(CLEAN);
    assert_int_equal(open_k(&part, &state), STI_OK); /* writes k's own */

    close_k(part);
    fixture_path(&fx, "k", STI_FILE_META, path, sizeof path);
    uint8_t *good = fixture_slurp(path, &len);

    for (size_t i = 0; i < 2 * len; i++) {
        uint8_t *text = fixture_slurp(path, &len);
        memcpy(text, good, len);

        if (i < len) {
            text[i] ^= 1;
        }

        fixture_spill(path, text, i < len ? len : i - len);
        free(text);
        part = NULL;
        int rc = fixture_open(&fx, "k", 0, &part, &state);
        assert_true(rc == STI_OK || rc == STI_E_NOT_FOUND || rc == STI_E_UNSUPPORTED);

        if (rc == STI_OK) {
            assert_int_equal(state.written_end, END);
            close_k(part);
            opened++;
        } else {
            assert_null(part);
            refused++;
        }

        fixture_spill(path, good, len); /* the remedy */
        assert_int_equal(open_k(&part, &state), STI_OK);
        assert_int_equal(state.written_end, END);

        close_k(part);
    }

    free(good);
    assert_true(opened > 0 &&
                refused >= 32); /* a digit of the id: another topic's, or the version */

    close_k(dirty);
}

/* What a truncation leaves that was not done, or strangers. */
static void test_leftovers(void **unused)
{
    static const char *const names[] = {"00000000000000000000.log.swap", "recovery-point.tmp",
                                        "00000000000000000007.log.swap", "leader-epoch-checkpoint",
                                        "stranger"};
    static const char *const texts[] = {"", "\377\1\2garbage", "0\n", "0\n12", "1\n12\n"};
    struct sti_storage_partition *dirty, *part;
    struct sti_storage_state state = {.struct_size = sizeof state};
    char path[300];
    (void)unused;

    make_both(&dirty);
    for (enum ending ending = CLEAN; ending < ENDINGS; ending++) {
        for (size_t i = 0; i < countof(names); i++) {
            for (size_t k = 0; k < countof(texts); k++) {
                prepare(ending);
                fixture_path(&fx, "k", names[i], path, sizeof path);
                fixture_spill(path, texts[k], strlen(texts[k]));
                assert_int_equal(open_k(&part, &state), STI_OK);
                assert_int_equal(state.written_end, END);
                check_around(part, BATCHES, BATCHES, BATCHES);
                assert_int_equal(fixture_append(&fx, part, END, 1, 10, 1, 1), STI_OK);
                close_k(part);
            }
        }
    }

    close_k(dirty);
}

/* One that is gone, or a file where its folder should be, is that one's trouble. */
static void test_folder(void **unused)
{
    struct sti_storage_partition *dirty, *part = NULL;
    struct sti_storage_state state = {.struct_size = sizeof state};
    char path[300];
    (void)unused;

    make_both(&dirty);
    assert_int_equal(fixture_open(&fx, "k", 0, &part, &state), STI_E_NOT_FOUND);
    assert_null(part);

    fixture_path(&fx, "k", "", path, sizeof path);
    path[strlen(path) - 1] = '\0';
    fixture_spill(path, "a file", 6);
    assert_int_not_equal(fixture_open(&fx, "k", 0, &part, &state), STI_OK);
    assert_null(part);
    assert_int_equal(unlink(path), 0);

    prepare(CLEAN); /* brought back */
    assert_int_equal(open_k(&part, &state), STI_OK);
    check_all(part);

    close_k(part);
    assert_int_equal(fixture_append(&fx, dirty, END, 1, 10, 1, 1), STI_OK);
    close_k(dirty);
}

/* What another topic has left, or what cannot say whose it is, does not hinder a new topic, and
 * nothing of it is lost. */
static void test_set_aside(void **unused)
{
    static const char *const marks[] = {"version: 0\ntopic_id: 00112233445566778899aabbccddeeff\n",
                                        "garbage", "version: 9\n"};
    const uint32_t both = STI_STORAGE_CREATE | STI_STORAGE_SET_ASIDE;
    struct sti_storage_partition *dirty, *part = NULL;
    struct sti_storage_state state = {.struct_size = sizeof state};
    char path[300], pattern[340];
    (void)unused;

    make_both(&dirty);
    prepare(CLEAN);
    assert_int_equal(open_k(&part, &state), STI_OK); /* writes k's own mark */

    close_k(part);
    assert_int_equal(fixture_open(&fx, "k", both, &part, &state), STI_E_ALREADY_EXISTS);

    for (size_t i = 0; i < countof(marks); i++) {
        glob_t found;
        size_t len;
        prepare(CLEAN);
        fixture_path(&fx, "k", STI_FILE_META, path, sizeof path);
        fixture_spill(path, marks[i], strlen(marks[i]));
        assert_int_equal(fixture_open(&fx, "k", STI_STORAGE_CREATE, &part, &state),
                         STI_E_ALREADY_EXISTS);
        assert_int_equal(fixture_open(&fx, "k", both, &part, &state), STI_OK);
        assert_int_equal(state.written_end, 0);
        assert_int_equal(fixture_append(&fx, part, 0, 1, 10, 1, 1), STI_OK);

        close_k(part);
        assert_int_equal(test_host_logged(fx.th, "partition_set_aside"), i + 1);
        fixture_path(&fx, "k", "", path, sizeof path);
        path[strlen(path) - 1] = '\0';
        snprintf(pattern, sizeof pattern, "%s.*.aside/" STI_FILE_META, path);
        assert_int_equal(glob(pattern, 0, NULL, &found), 0);
        assert_int_equal(found.gl_pathc, i + 1);

        bool kept = false;
        for (size_t k = 0; k <= i; k++) {
            char *text = (char *)fixture_slurp(found.gl_pathv[k], &len);
            kept = kept || (len == strlen(marks[i]) && memcmp(text, marks[i], len) == 0);
            free(text);
        }

        assert_true(kept);
        globfree(&found);
    }

    close_k(dirty);
}

#define CASE(f) cmocka_unit_test_setup_teardown(f, setup, teardown)
int main(void)
{
    const struct CMUnitTest tests[] = {
        CASE(test_flips_after_an_orderly_end),
        CASE(test_flips_after_a_kill),
        CASE(test_flips_after_a_reboot),
        CASE(test_flips_with_the_other_policies),
        CASE(test_cuts),
        CASE(test_bytes_behind),
        CASE(test_missing_segments),
        CASE(test_foreign_segments),
        CASE(test_foreign_segments_that_are_shorter),
        CASE(test_the_newest_segment_is_swapped),
        CASE(test_copies_under_another_name),
        CASE(test_foreign_folder),
        CASE(test_indexes),
        CASE(test_small_files),
        CASE(test_an_earlier_build),
        CASE(test_metadata),
        CASE(test_leftovers),
        CASE(test_folder),
        CASE(test_set_aside),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
