/* test_raft_log.c -- the Raft log recovers its state after a crash at any system call, and reports
 * corruption as an error. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "../raft_log.h"
#include "lib/metadata_log/tests/faults.h"
#include "lib/metadata_log/tests/model.h"
#include "test_host.h"

enum { RESERVE = 4096, STEPS = 60 };

static const char cluster_id[] = "0123456789abcdef0123456789abcdef";

/* What the library would have been told is durable. */
struct story {
    uint64_t term, vote;
    uint64_t first, last; /* entries; none: last is first - 1 */
    uint64_t terms[400];  /* of each */
    uint64_t snapshot, snapshot_term;
};

static struct quorum_log raft_log;
static char *dir;

static int open_raft_log(struct quorum_stored *stored, struct sti_err *err)
{
    sti_err_clear(err);
    return quorum_log_open(&raft_log, dir, "raft", RESERVE, stored, err);
}

static int fill(void *ctx, const struct sti_metadata_sink *sink, struct sti_err *err)
{
    const struct story *s = ctx;
    struct buffer out = QUORUM_BUFFER;

    buffer_put64(&out, s->snapshot_term);
    buffer_put64(&out, s->snapshot);
    int rc = sink->write(sink->ctx, out.data, out.len, err);
    quorum_buffer_fini(&out);
    return rc;
}

static void put_entry(struct quorum_records *records, uint64_t index, uint64_t term)
{
    char text[40];
    int len = snprintf(text, sizeof text, "%" PRIu64 "/%" PRIu64, index, term);
    quorum_record_entry(records, index, term, 1, text, (size_t)len);
}

/* Write a vote, and some entries, of which the first may replace others. */
static int write_some(struct story *s, unsigned step)
{
    struct quorum_records records = {.bytes = QUORUM_BUFFER};
    struct story next = *s;
    bool uncertain;
    uint64_t from = s->last + 1;

    if (step % 7 == 0 && s->last > s->snapshot + 2) {
        from = s->last - 1; /* another leader knows better */
        next.term++;
    }

    next.vote = step;
    quorum_record_vote(&records, next.term, next.vote);

    for (uint64_t i = from; i < from + 4; i++) {
        put_entry(&records, i, next.term);
        next.terms[i] = next.term;
        next.last = i;
    }

    int rc = quorum_log_write(&raft_log, &records, &uncertain, NULL);
    quorum_buffer_fini(&records.bytes);

    if (rc == STI_OK) {
        *s = next;
    }
    return rc;
}

static int take_snapshot(struct story *s, bool installed)
{
    struct story next = *s;
    bool uncertain;

    next.snapshot = installed ? s->last + 10 : s->last - 1;
    next.snapshot_term = installed ? s->term : s->terms[next.snapshot];
    uint64_t keep = installed || next.snapshot < 5 ? 1 : next.snapshot - 4;
    int rc = quorum_log_snapshot(&raft_log, next.snapshot, installed ? 0 : keep, fill, &next,
                                 &uncertain, NULL);

    if (installed) {
        next.first = next.snapshot + 1;
        next.last = next.snapshot;
    }

    if (rc == STI_OK) {
        *s = next;
    }
    return rc;
}

/* A life of the Raft log, until a call fails or it has ended. @return true: it has become a member
 */
static bool live(struct story *s)
{
    struct quorum_records records = {.bytes = QUORUM_BUFFER};
    struct quorum_stored stored;
    bool uncertain;

    *s = (struct story){.term = 1, .first = 1, .last = 1, .terms = {0, 1}};
    int rc = open_raft_log(&stored, &(struct sti_err){0});
    if (rc != STI_OK) {
        return false;
    }

    quorum_record_vote(&records, 1, 0);
    put_entry(&records, 1, 1);
    rc = quorum_log_begin(&raft_log, cluster_id, 77, false, &records, &stored, &uncertain, NULL);
    quorum_buffer_fini(&records.bytes);
    quorum_stored_fini(&stored);

    bool begun = rc == STI_OK;
    for (unsigned step = 1; rc == STI_OK && step < STEPS; step++) {
        rc = step % 20 == 0  ? take_snapshot(s, true)
             : step % 9 == 0 ? take_snapshot(s, false)
                             : write_some(s, step);
    }

    return begun;
}

/* All that was durable is there; what was under way may be, too. */
static void check(const struct story *s, const struct quorum_stored *stored)
{
    assert_int_equal(stored->raft_id, 77);
    assert_string_equal(stored->cluster_id, cluster_id);
    assert_true(stored->term > s->term || (stored->term == s->term && stored->vote >= s->vote));
    assert_true(stored->snapshot_index >= s->snapshot);

    uint64_t last = stored->count > 0 ? stored->first + stored->count - 1 : stored->snapshot_index;
    assert_true(stored->count == 0 || stored->first <= stored->snapshot_index + 1);

    if (stored->snapshot_index <= s->last) { /* else one from another node was under way */
        assert_true(last >= s->last || stored->term > s->term);
    }

    for (uint64_t i = stored->snapshot_index + 1; i <= last && i <= s->last; i++) {
        const struct quorum_stored_entry *kept = &stored->entries[i - stored->first];
        char text[40];
        int len = snprintf(text, sizeof text, "%" PRIu64 "/%" PRIu64, i, kept->term);
        assert_int_equal(kept->len, len);
        assert_memory_equal(stored->bytes.data + kept->at, text, (size_t)len);
        assert_true(kept->term == s->terms[i] || kept->term > s->term);
    }
}

static void begin(void)
{
    fault_reset();
    dir = test_dir_new("raft-journal");
}

static void end(void)
{
    quorum_log_close(&raft_log);
    fault_reset();
    test_dir_remove(dir);
}

static void test_every_last_call(void **state)
{
    (void)state;
    unsigned changes = 0;
    for (unsigned at = 1; at <= changes + 1; at++) {
        struct story s;
        struct quorum_stored stored;
        struct sti_err err;

        begin();
        fault_die_at(at <= changes || changes == 0 ? at : UINT32_MAX);

        if (changes == 0) {
            fault_reset(); /* the first life has no end, and counts the calls */
        }

        bool begun = live(&s);
        if (changes == 0) {
            changes = fault_changes();
            at = 0;
        }

        quorum_log_close(&raft_log);
        fault_reset();
        assert_int_equal(open_raft_log(&stored, &err), STI_OK);

        if (begun) {
            check(&s, &stored);
        }

        quorum_stored_fini(&stored);
        end();
    }

    assert_true(changes > 100);
}

/* Flip each byte of a file in turn: it is found, or it makes no difference. */
static void flip(const struct story *s, const char *name, size_t stride)
{
    char path[400];
    size_t len;

    (void)snprintf(path, sizeof path, "%s/raft", dir);
    uint8_t *file = model_load(path, name, &len);

    for (size_t at = 0; at < len; at += stride) {
        struct quorum_stored stored;
        struct sti_err err;
        file[at] ^= 0x10;
        model_store(path, name, file, len);

        int rc = open_raft_log(&stored, &err);
        if (rc == STI_OK) {
            check(s, &stored);
            quorum_stored_fini(&stored);
        } else {
            assert_true(rc == STI_E_DATA_LOSS || rc == STI_E_UNSUPPORTED);
            assert_non_null(strstr(err.msg, "raft"));
        }

        quorum_log_close(&raft_log);
        file[at] ^= 0x10;
        model_store(path, name, file, len);
    }

    free(file);
}

static void test_damage(void **state)
{
    (void)state;
    struct story s;
    char name[32];

    begin();
    assert_true(live(&s));
    uint64_t base = raft_log.log.base;
    quorum_log_close(&raft_log);
    metalog_log_name(name, base);
    flip(&s, name, 97);
    metalog_snapshot_name(name, s.snapshot);
    flip(&s, name, 1);
    end();
}

/* A full disk changes nothing, and the same records can be written later. */
static void test_full_disk(void **state)
{
    (void)state;
    struct story s;
    struct quorum_stored stored;
    struct sti_err err;
    struct quorum_records records = {.bytes = QUORUM_BUFFER};
    bool uncertain;

    begin();
    assert_true(live(&s));

    for (uint64_t i = 1; i <= 600; i++) { /* more than a frame takes */
        put_entry(&records, s.last + i, s.term);
    }

    fault_set(FAULT_FALLOCATE, 1, -1, 28);
    fault_set(FAULT_PWRITE, 2, 1, 28);
    assert_int_equal(quorum_log_write(&raft_log, &records, &uncertain, &err), STI_E_DISK_FULL);
    assert_false(uncertain);

    fault_reset();
    assert_int_equal(quorum_log_write(&raft_log, &records, &uncertain, &err), STI_OK);
    quorum_buffer_fini(&records.bytes);
    quorum_log_close(&raft_log);
    assert_int_equal(open_raft_log(&stored, &err), STI_OK);
    assert_int_equal(stored.first + stored.count - 1, s.last + 600);

    quorum_stored_fini(&stored);
    end();
}

static unsigned reads_until_error; /* 0: no read fails */

typedef int read_fn(int fd, void *data, size_t len, uint64_t pos, size_t *got);
read_fn real_read __asm__("__real_metalog_read_upto");
read_fn failing_read __asm__("__wrap_metalog_read_upto");

int failing_read(int fd, void *data, size_t len, uint64_t pos, size_t *got)
{
    if (reads_until_error > 0 && --reads_until_error == 0) {
        *got = 0;
        return EIO;
    }
    return real_read(fd, data, len, pos, got);
}

/* Taken for the end of the log or for corruption, a read error would discard votes and entries. */
static void test_read_errors(void **state)
{
    (void)state;
    struct story s;
    struct quorum_stored stored;
    struct sti_err err;
    unsigned nth = 0;

    begin();
    assert_true(live(&s));
    quorum_log_close(&raft_log);

    do {
        reads_until_error = ++nth;
        int rc = open_raft_log(&stored, &err);
        assert_int_equal(rc, reads_until_error == 0 ? STI_E_IO : STI_OK);
    } while (reads_until_error == 0);

    reads_until_error = 0;
    assert_true(nth > 10);
    check(&s, &stored);
    quorum_stored_fini(&stored);
    end();
}

/* Move a file of the Raft log out of its folder, or back. */
static void set_hidden(const char *name, bool hidden)
{
    char inside[400], outside[400];

    (void)snprintf(inside, sizeof inside, "%s/raft/%.40s", dir, name);
    (void)snprintf(outside, sizeof outside, "%s/%.40s", dir, name);
    assert_int_equal(hidden ? rename(inside, outside) : rename(outside, inside), 0);
}

static void assert_data_loss(const char *message)
{
    struct quorum_stored stored;
    struct sti_err err;

    assert_int_equal(open_raft_log(&stored, &err), STI_E_DATA_LOSS);
    assert_non_null(strstr(err.msg, message));
}

/* A node that started without one of these files could vote twice, or for a leader that lacks
 * committed entries. */
static void test_missing_files(void **state)
{
    (void)state;
    struct story s;
    char logs[3][32], snapshot[32];

    begin();
    assert_true(live(&s));

    /* Each snapshot starts a log file. The last two keep the earlier files, for slow followers. */
    assert_int_equal(take_snapshot(&s, true), STI_OK);
    metalog_log_name(logs[0], raft_log.log.base);
    for (unsigned i = 1; i < 3; i++) {
        bool uncertain;
        assert_int_equal(write_some(&s, STEPS + i), STI_OK);
        s.snapshot = s.last;
        assert_int_equal(
            quorum_log_snapshot(&raft_log, s.snapshot, s.first, fill, &s, &uncertain, NULL),
            STI_OK);
        metalog_log_name(logs[i], raft_log.log.base);
    }
    quorum_log_close(&raft_log);

    metalog_snapshot_name(snapshot, s.snapshot);
    set_hidden(snapshot, true);
    assert_data_loss("are missing");
    set_hidden(snapshot, false);

    set_hidden(logs[1], true);
    assert_data_loss("the next file follows");

    set_hidden(logs[0], true);
    set_hidden(logs[2], true);
    assert_data_loss("a snapshot, but no log");
    end();
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_every_last_call), cmocka_unit_test(test_damage),
        cmocka_unit_test(test_full_disk),       cmocka_unit_test(test_read_errors),
        cmocka_unit_test(test_missing_files),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
