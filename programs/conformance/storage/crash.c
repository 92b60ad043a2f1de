/* crash.c -- tests what survives a kill or a power failure at any moment.
 *
 * In each "life", a child starts a node and runs random operations on one partition. It reports the
 * start and the end of each operation through a pipe, and dies at a random moment. The parent then
 * opens the same folder and checks it.
 *
 * In the case `crash`, the child is killed. Every completed operation must be present, byte for
 * byte. The operation in progress may be present or not; of an append, a prefix of whole batches
 * may survive.
 *
 * In the case `power_loss`, unsynced data may be lost. The log must still reach the highest synced
 * end that the engine has reported, and may hold only appended data. Creations, removals, trims and
 * blobs must survive as after a kill. An unsynced truncation may be undone: the old tail then
 * replaces the new one, and the two are never mixed. The power also fails during some recoveries.
 */
#include <errno.h>
#include <inttypes.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "cases.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum kind {
    NOTE_READY,
    NOTE_BATCH, /* a batch of the next append */
    NOTE_APPEND,
    NOTE_TRUNCATE,
    NOTE_TRIM,
    NOTE_RESET,
    NOTE_REPLACE, /* from `offset` to `to` */
    NOTE_BLOB,
    NOTE_SYNC,
    NOTE_CREATE,
    NOTE_REMOVE,
    NOTE_SYNCED /* the engine has reported that the log is synced up to `offset` */
};

/* A message through the pipe. It is smaller than PIPE_BUF, so it is never split. */
struct note {
    uint32_t kind;
    bool done; /* false: the operation is about to start */
    struct storage_batch batch;
    int64_t offset, to;
    uint32_t byte, len; /* for a blob: its fill byte and length */
};

enum { BATCHES_MAX = 8, OPS_MAX = 400, COMMITS = 5, LIVES = 25, LOSSES = 15, CALLS_MAX = 1200 };

/* The expected state of the partition. Each child inherits a copy. */
struct story {
    struct conform *conform;
    struct fixture fixture;
    struct storage_model m;
    bool exists;
    uint8_t topic_id;
    int32_t epoch;
    bool blob_there;
    uint32_t blob_byte, blob_len;
    uint64_t seed; /* the seed of the next child */
    int fd;
    bool power;     /* simulate a power failure instead of a kill */
    uint32_t calls; /* file calls until the power fails */
    int64_t synced; /* the highest reported synced end; the log must reach it */
    /* An unsynced truncation: its offset, and the log before it. */
    bool loose;
    int64_t loose_at;
    struct storage_model old;
    /* The operation that was in progress when the child died. */
    struct note under_way;
    struct storage_batch batches[BATCHES_MAX];
    uint32_t batch_count;
};

/* ---- the life ------------------------------------------------------------------------------- */

static void report(struct story *s, struct note note)
{
    ssize_t n = write(s->fd, &note, sizeof note);
    CONFORM_EXPECT(n == (ssize_t)sizeof note, "a note could not be written: %s", strerror(errno));
}

static void report_done(struct story *s, struct note *note)
{
    note->done = true;
    report(s, *note);
}

/* Report a synced end that the engine has announced. @thread any */
static void claim(struct storage_part *p, int64_t synced_end)
{
    report(p->user, (struct note){.kind = NOTE_SYNCED, .done = true, .offset = synced_end});
}

static void staged(struct storage_part *p, int64_t from, int64_t to)
{
    report(p->user, (struct note){.kind = NOTE_REPLACE, .offset = from, .to = to});
}

/* Report every synced end that the engine announces from now on. */
static struct storage_part *listen(struct story *s, struct storage_part *p)
{
    p->user = s;
    p->on_staged = staged;

    if (s->power) {
        p->on_synced = claim;
        claim(p, storage_state(p).synced_end);
    }
    return p;
}

static void live_append(struct story *s, struct storage_part *p)
{
    struct conform *conform = s->conform;
    struct storage_batch batches[BATCHES_MAX];
    uint32_t count = 1 + conform_below(conform, BATCHES_MAX);
    int64_t next = s->m.end;

    s->epoch += conform_one_in(conform, 10) ? 1 : 0;
    for (uint32_t i = 0; i < count; i++) {
        uint32_t records = 1 + conform_below(conform, 5);
        uint32_t len = storage_len_min(records) +
                       conform_below(conform, conform_one_in(conform, 20) ? 30000 : 1500);

        batches[i] = (struct storage_batch){.base = next,
                                            .records = records,
                                            .len = storage_len_fit(records, len),
                                            .timestamp = 1000 + next,
                                            .epoch = s->epoch};

        if (conform_one_in(conform, 20)) {
            batches[i] = storage_gap(next, records = 1 + conform_below(conform, 300), s->epoch);
        }

        next += records;
        report(s, (struct note){.kind = NOTE_BATCH, .batch = batches[i]});
    }

    struct note note = {.kind = NOTE_APPEND};
    report(s, note);
    CONFORM_STATUS(storage_append(p, batches, count, NULL), STI_OK);
    report_done(s, &note);

    for (uint32_t i = 0; i < count; i++) {
        storage_model_add(&s->m, &batches[i]);
    }

    /* Often wait as a producer does, so that the next operation finds the append synced. */
    bool waits = s->fixture.settings.flush_policy == STI_FLUSH_COMMIT && next % 4 != 0;
    while (waits && storage_state(p).synced_end < next) {
        (void)usleep(50);
    }
}

static void live_sync(struct story *s, struct storage_part *p)
{
    struct note note = {.kind = NOTE_SYNC};
    report(s, note);
    CONFORM_STATUS(storage_sync(p, &note.offset), STI_OK);
    report_done(s, &note);
    s->loose = false;
}

static void live_replace(struct story *s, struct storage_part *p)
{
    struct storage_model *m = &s->m;
    int64_t from = m->log_start + conform_below(s->conform, (uint32_t)(m->end - m->log_start) + 1);
    if (STI_IFACE_HAS(s->fixture.api, replace) &&
        storage_rewrite(p, m, from, from + 1 + conform_below(s->conform, 300), false) == STI_OK) {
        struct note note = {.kind = NOTE_READY};
        report_done(s, &note);
    }
}

static void live_cut(struct story *s, struct storage_part *p)
{
    struct storage_model *m = &s->m;
    if (s->loose) {
        live_sync(s, p);
    }

    size_t first = storage_model_find(m, m->log_start + 1);
    if (conform_one_in(s->conform, 10)) {
        struct note note = {.kind = NOTE_RESET};
        note.offset =
            m->log_start + conform_below(s->conform, (uint32_t)(m->end - m->log_start) * 2 + 9);
        report(s, note);
        CONFORM_STATUS(storage_reset(p, note.offset), STI_OK);
        report_done(s, &note);
        storage_model_reset(m, note.offset);
    } else if (conform_one_in(s->conform, 2) || first >= m->count ||
               m->batches[first].base < m->log_start) {
        struct note note = {.kind = NOTE_TRIM};
        note.offset =
            m->log_start + conform_below(s->conform, (uint32_t)(m->end - m->log_start) / 3 + 1);
        report(s, note);
        CONFORM_STATUS(storage_trim(p, note.offset), STI_OK);
        report_done(s, &note);
        m->log_start = note.offset;
    } else {
        struct note note = {.kind = NOTE_TRUNCATE};
        note.offset =
            m->batches[m->count - 1 - conform_below(s->conform, (uint32_t)(m->count - first)) / 4]
                .base;
        report(s, note);
        CONFORM_STATUS(storage_truncate(p, note.offset), STI_OK);

        /* With this policy, even a kill may undo the truncation until the next sync. */
        if (!s->power && s->fixture.settings.flush_policy == STI_FLUSH_COMMIT) {
            int64_t synced_end;
            CONFORM_STATUS(storage_sync(p, &synced_end), STI_OK);
        }

        report_done(s, &note);
        s->loose = s->power;
        storage_model_truncate(m, note.offset);
        s->epoch++;
    }
}

static void live_blob(struct story *s, struct storage_part *p)
{
    struct note note = {.kind = NOTE_BLOB};

    note.byte = conform_below(s->conform, 256);
    note.len = conform_below(s->conform, 20000);
    uint8_t *data = xmalloc(note.len + 1u);

    memset(data, (int)note.byte, note.len);
    report(s, note);
    CONFORM_STATUS(storage_blob_put(p, "leader-epoch-checkpoint", data, note.len), STI_OK);
    report_done(s, &note);
    free(data);
}

/* Remove the partition, and create it again with another topic ID. */
static struct storage_part *live_remove(struct story *s, struct storage_part *p)
{
    struct note note = {.kind = NOTE_REMOVE};

    storage_closed(p);
    report(s, note);
    CONFORM_STATUS(storage_remove_id(&s->fixture, "t", 0, s->topic_id), STI_OK);
    report_done(s, &note);
    storage_model_fini(&s->m);
    s->loose = false;
    s->topic_id++;
    note = (struct note){.kind = NOTE_CREATE};
    report(s, note);
    CONFORM_STATUS(storage_open_id(&s->fixture, "t", 0, s->topic_id, STI_STORAGE_CREATE, &p),
                   STI_OK);
    report_done(s, &note);
    return listen(s, p);
}

/* Close the partition and open it again. The close syncs the whole log. */
static struct storage_part *live_reopen(struct story *s, struct storage_part *p)
{
    storage_closed(p);
    report(s, (struct note){.kind = NOTE_SYNC, .done = true, .offset = s->m.end});
    s->loose = false;
    CONFORM_STATUS(storage_open_id(&s->fixture, "t", 0, s->topic_id, 0, &p), STI_OK);
    return listen(s, p);
}

static void live(void *arg, int fd)
{
    struct story *s = arg;
    struct storage_part *p;

    s->fd = fd;
    s->conform->random = s->seed;

    if (s->power) {
        conform_power_watch(s->conform, s->calls);
    }

    storage_start(&s->fixture, s->conform);
    s->fixture.settings.segment_bytes = INT64_C(4096) << conform_below(s->conform, 6);
    s->fixture.settings.flush_policy = (int32_t)conform_below(s->conform, 3);
    s->fixture.settings.flush_interval_ms = 5;

    if (!s->exists) {
        report(s, (struct note){.kind = NOTE_CREATE});
        CONFORM_STATUS(storage_open_id(&s->fixture, "t", 0, s->topic_id, STI_STORAGE_CREATE, &p),
                       STI_OK);
        report(s, (struct note){.kind = NOTE_CREATE, .done = true});
    } else {
        CONFORM_STATUS(storage_open_id(&s->fixture, "t", 0, s->topic_id, 0, &p), STI_OK);
    }

    report(s, (struct note){.kind = NOTE_READY, .done = true});
    (void)listen(s, p);

    for (int i = 0; i < OPS_MAX; i++) {
        uint32_t dice = conform_below(s->conform, 100);
        if (dice < 70) {
            live_append(s, p);
        } else if (dice < 80) {
            live_cut(s, p);
        } else if (dice < 88) {
            live_sync(s, p);
        } else if (dice < 89) {
            live_replace(s, p);
        } else if (dice < 90) {
            p = live_reopen(s, p);
        } else if (dice < 97) {
            if ((s->conform->caps & STI_STORAGE_BLOBS) != 0) {
                live_blob(s, p);
            }
        } else {
            p = live_remove(s, p);
        }

        if (s->power) {
            claim(p, storage_state(p).synced_end);
        }
    }

    if (s->power) {
        conform_power_cut();
    }
    (void)pause(); /* wait to be killed */
}

/* ---- after it ------------------------------------------------------------------------------- */

/* Save the log before a truncation, which a power failure may undo. */
static void keep_old(struct story *s, int64_t offset)
{
    storage_model_fini(&s->old);
    for (size_t i = 0; i < s->m.count; i++) {
        s->old.end = s->m.batches[i].base;
        storage_model_add(&s->old, &s->m.batches[i]);
    }

    s->old.log_start = s->m.log_start;
    s->loose = true;
    s->loose_at = offset;
}

static void rewrite(struct storage_model *m, const struct note *note)
{
    struct storage_model after = {0};
    storage_model_rewrite(m, note->offset, note->to, false, &after);
    storage_model_fini(m);
    *m = after;
}

static void take_rewritten(struct story *s)
{
    rewrite(&s->m, &s->under_way);
    /* If the truncation is undone, the old tail returns, but replacements below it remain. */
    if (s->loose && s->under_way.to <= s->loose_at) {
        rewrite(&s->old, &s->under_way);
    }
}

static void note_done(struct story *s, const struct note *note)
{
    switch (note->kind) {
    case NOTE_READY:
        if (s->under_way.kind == NOTE_REPLACE) {
            take_rewritten(s);
        }
        break;

    case NOTE_APPEND:
        for (uint32_t i = 0; i < s->batch_count; i++) {
            storage_model_add(&s->m, &s->batches[i]);
        }
        break;

    case NOTE_TRUNCATE:
        if (s->power) {
            keep_old(s, note->offset);
        }
        storage_model_truncate(&s->m, note->offset);
        s->synced = MIN(note->offset, s->synced);
        break;

    case NOTE_SYNC:
        s->synced = MAX(note->offset, s->synced);
        s->loose = false;
        break;

    case NOTE_TRIM:
        s->m.log_start = note->offset;
        break;

    case NOTE_RESET:
        storage_model_reset(&s->m, note->offset);
        s->synced = note->offset;
        break;

    case NOTE_BLOB:
        s->blob_there = true;
        s->blob_byte = note->byte;
        s->blob_len = note->len;
        break;

    case NOTE_REMOVE:
        storage_model_fini(&s->m);
        s->exists = s->blob_there = s->loose = false;
        s->synced = 0;
        break;

    case NOTE_CREATE:
        s->exists = true;
        break;

    default:
        break;
    }

    s->under_way = (struct note){.kind = NOTE_READY};
    s->batch_count = 0;
}

static void take_note(struct story *s, const struct note *note)
{
    if (note->kind == NOTE_SYNCED) {
        s->synced = MAX(note->offset, s->synced);
        s->loose = s->loose && s->synced <= s->loose_at;
    } else if (note->done) {
        note_done(s, note);
        s->topic_id = (uint8_t)(s->topic_id + (note->kind == NOTE_REMOVE ? 1 : 0));
    } else if (note->kind == NOTE_BATCH) {
        CONFORM_CHECK(s->batch_count < BATCHES_MAX);
        s->batches[s->batch_count++] = note->batch;
    } else {
        s->under_way = *note;
    }
}

/* Read up to `most` notes, or until the pipe is closed. @return the number of notes */
static unsigned read_notes(struct story *s, int fd, unsigned most)
{
    struct note note;
    unsigned count = 0;
    while (count < most) {
        struct pollfd poll_fd = {.fd = fd, .events = POLLIN};
        CONFORM_EXPECT(poll(&poll_fd, 1, 30000) == 1,
                       "the process to be killed does nothing for 30 s");

        ssize_t n = read(fd, &note, sizeof note);
        if (n == 0) {
            break;
        }

        CONFORM_CHECK(n == (ssize_t)sizeof note);
        take_note(s, &note);
        count++;
    }

    return count;
}

static void wait_us(uint32_t us)
{
    struct timespec span = {.tv_sec = us / 1000000, .tv_nsec = us % 1000000 * 1000};
    while (nanosleep(&span, &span) != 0) {
    }
}

static const char *end_of(const struct story *s)
{
    return s->power ? "a loss of power" : "a crash";
}

/* Check that recovery reports only batches that were appended, and in order. */
static void check_recovered(struct storage_part *p, const struct sti_batch_header *header)
{
    const struct story *s = p->user;
    size_t i = storage_model_find(&s->m, header->base_offset);
    const struct storage_batch *b = NULL;

    if (i < s->m.count) {
        b = &s->m.batches[i];
    }

    for (uint32_t k = 0; b == NULL && k < s->batch_count; k++) {
        if (s->batches[k].base == header->base_offset) {
            b = &s->batches[k];
        }
    }

    i = storage_model_find(&s->old, header->base_offset);
    if (s->loose && i < s->old.count && s->old.batches[i].epoch == header->leader_epoch) {
        b = &s->old.batches[i];
    }

    /* An interrupted truncation may or may not have taken effect, so either batch is valid. */
    CONFORM_EXPECT(
        b != NULL && b->base == header->base_offset && b->len == header->total_len &&
            b->epoch == header->leader_epoch && storage_last(b) == sti_batch_last_offset(header),
        "recovery shows a batch at %" PRId64 " that was never appended", header->base_offset);
}

/* After a power failure, check that the synced data survived, and cut the model to the log's
 * end. */
static void settle_loss(struct story *s, const struct sti_storage_state *state)
{
    struct storage_model *m = &s->m;
    const struct note *n = &s->under_way;
    int64_t end = state->written_end, synced = s->synced;
    if (s->loose && end > s->loose_at && state->last_epoch <= storage_model_epoch(&s->old)) {
        struct storage_model undone = s->old; /* the truncation was undone */
        s->old = *m;
        *m = undone;
    }

    s->loose = false;
    if (n->kind == NOTE_TRUNCATE && n->offset < synced) {
        synced = n->offset;
    }

    CONFORM_EXPECT(end >= synced,
                   "the log ends at %" PRId64
                   " after a loss of power; the engine had said that it is "
                   "synced up to %" PRId64,
                   end, synced);

    /* A trim beyond the synced end may stop at the end of the surviving log. */
    if (n->kind == NOTE_TRIM && n->offset > end && state->log_start == end) {
        m->log_start = end;
    }

    m->log_start = MIN(m->log_start, end);
    size_t i = storage_model_find(m, end);
    bool at_boundary = i == m->count || m->batches[i].base == end || end == m->log_start;
    CONFORM_EXPECT(end <= m->end && at_boundary,
                   "the log ends at %" PRId64 " after a loss of power, where no batch has ended",
                   end);

    storage_model_truncate(m, end);
}

/* Decide from the engine's state how far the interrupted operation got, and update the model. */
static void settle_ends(struct story *s, const struct sti_storage_state *state)
{
    struct storage_model *m = &s->m;
    const struct note *n = &s->under_way;
    if (n->kind == NOTE_APPEND) {
        for (uint32_t i = 0; i < s->batch_count && state->written_end > m->end; i++) {
            storage_model_add(m, &s->batches[i]);
        }
    } else if (n->kind == NOTE_TRUNCATE && state->written_end >= n->offset) {
        size_t i =
            storage_model_find(m, state->written_end); /* the truncation may be partly done */
        CONFORM_CHECK(i == m->count || m->batches[i].base == state->written_end);
        storage_model_truncate(m, state->written_end);
    } else if (n->kind == NOTE_RESET && state->log_start == n->offset &&
               state->written_end == n->offset && state->last_epoch == -1) {
        storage_model_reset(m, n->offset);
        s->synced = n->offset;
    } else if (n->kind == NOTE_RESET) { /* an interrupted reset leaves a prefix, possibly empty */
        size_t i = storage_model_find(m, state->written_end);

        /* An earlier trim beyond the synced end may stop at the end of the surviving log. */
        if (s->power && state->written_end >= s->synced && state->written_end < m->log_start) {
            m->log_start = state->written_end;
        }

        CONFORM_CHECK(state->written_end <= m->end && state->log_start == m->log_start);
        CONFORM_CHECK(i == m->count || m->batches[i].base == state->written_end ||
                      state->written_end == m->log_start);

        storage_model_truncate(m, state->written_end);
        s->synced = 0;
    } else if (n->kind == NOTE_TRIM && state->log_start == n->offset) {
        m->log_start = n->offset;
    }

    if (s->power) {
        settle_loss(s, state);
    }

    CONFORM_EXPECT(state->written_end >= m->end,
                   "the log ends at %" PRId64 " after a crash; everything below %" PRId64
                   " had been appended",
                   state->written_end, m->end);

    CONFORM_EQ(state->written_end, m->end);
    CONFORM_EQ(state->log_start, m->log_start);
    CONFORM_EQ(state->flags, 0);
}

static void check_blob(struct story *s, struct storage_part *p)
{
    uint8_t *data;
    size_t len;
    int rc = storage_blob_get(p, "leader-epoch-checkpoint", (void **)&data, &len);
    bool fresh = s->under_way.kind == NOTE_BLOB;

    if (rc == STI_E_NOT_FOUND) {
        CONFORM_EXPECT(!s->blob_there, "a blob that had been put is gone after %s", end_of(s));
        return;
    }

    CONFORM_STATUS(rc, STI_OK);
    bool is_old = s->blob_there && len == s->blob_len;
    bool is_new = fresh && len == s->under_way.len;
    for (size_t i = 0; i < len; i++) {
        is_old = is_old && data[i] == s->blob_byte;
        is_new = is_new && data[i] == s->under_way.byte;
    }

    CONFORM_EXPECT(is_old || is_new, "a blob of %zu bytes is there after %s that nobody has put",
                   len, end_of(s));

    if (is_new) {
        s->blob_byte = s->under_way.byte;
        s->blob_len = s->under_way.len;
    }

    s->blob_there = true;
    free(data);
}

/* Open the partition after the child has died. Create it if it is allowed to be missing. */
static struct storage_part *open_after(struct story *s)
{
    struct storage_part *p = NULL;
    bool creating = s->under_way.kind == NOTE_CREATE, removing = s->under_way.kind == NOTE_REMOVE;

    int rc = storage_open_hooked(&s->fixture, "t", s->topic_id, 0, check_recovered, s, &p);
    if (rc == STI_E_NOT_FOUND && (creating || removing || !s->exists)) {
        s->topic_id = (uint8_t)(s->topic_id + (removing ? 1 : 0));
        storage_model_fini(&s->m);
        s->blob_there = false;
        s->synced = 0;
        CONFORM_STATUS(storage_open_id(&s->fixture, "t", 0, s->topic_id, STI_STORAGE_CREATE, &p),
                       STI_OK);
    } else {
        CONFORM_EXPECT(rc != STI_E_NOT_FOUND, "a partition that had been created is gone after %s",
                       end_of(s));
        CONFORM_STATUS(rc, STI_OK);
        CONFORM_EXPECT(s->exists || creating, "a removed partition is there again after %s",
                       end_of(s));
    }

    s->exists = true;
    return p;
}

static int see_first(void *arg, const struct sti_batch_header *header)
{
    *(struct sti_batch_header *)arg = *header;
    return 1;
}

/* Decide from its first batch whether the interrupted replacement took effect. */
static void settle_replaced(struct story *s, struct storage_part *p)
{
    const struct note *n = &s->under_way;
    if (n->kind == NOTE_REPLACE) {
        struct sti_batch_header header = {0};
        int64_t offset = MAX(n->offset, s->m.log_start);
        if (s->power && p->opened.written_end <= offset) {
            return; /* the range is lost; settle_loss checks that it was not synced */
        }

        const struct storage_batch *old = &s->m.batches[storage_model_find(&s->m, offset)];
        CONFORM_EQ(storage_headers(p, offset, offset + 1, see_first, &header), 1);

        /* Compare the base offset too: a gap that absorbed earlier batches differs only in that. */
        if (header.base_offset != old->base || header.total_len != old->len ||
            sti_batch_last_offset(&header) != storage_last(old)) {
            take_rewritten(s);
        }
    }
}

static void check_life(struct story *s)
{
    conform_step("opening after %s", end_of(s));
    storage_start(&s->fixture, s->conform);
    struct storage_part *p = open_after(s);
    struct sti_storage_state state = p->opened;
    settle_replaced(s, p);
    settle_ends(s, &state);

    bool appending = s->under_way.kind == NOTE_APPEND || s->batch_count > 0;
    bool truncating = s->under_way.kind == NOTE_TRUNCATE || s->under_way.kind == NOTE_RESET;
    CONFORM_EXPECT(state.truncated_bytes == 0 || s->power || appending || truncating,
                   "open has cut %" PRIu64 " bytes, though no append was under way",
                   state.truncated_bytes);

    storage_model_check(&s->m, p);
    if ((s->conform->caps & STI_STORAGE_BLOBS) != 0) {
        check_blob(s, p);
    }

    s->under_way = (struct note){.kind = NOTE_READY};
    s->batch_count = 0;

    /* Appends must work again, and must survive a clean close. */
    s->epoch = storage_model_epoch(&s->m) + 1;
    struct storage_batch b = {
        .base = s->m.end, .records = 2, .len = 300, .timestamp = 5000, .epoch = s->epoch};
    CONFORM_STATUS(storage_append(p, &b, 1, NULL), STI_OK);
    storage_model_add(&s->m, &b);

    if (conform_one_in(s->conform, 3)) {
        storage_closed(p);
        p = NULL;
        CONFORM_STATUS(storage_open_id(&s->fixture, "t", 0, s->topic_id, 0, &p), STI_OK);
        storage_model_check(&s->m, p);
    }

    storage_closed(p);
    storage_stop(&s->fixture);
    s->synced = s->m.end;
}

void storage_case_crash(struct conform *conform)
{
    struct story s = {.conform = conform, .topic_id = 1};
    for (uint32_t life = 0; life < LIVES * conform->rounds; life++) {
        int fd;

        /* One child in four is killed early, so that the kill may hit its recovery. */
        unsigned most = conform_one_in(conform, 4) ? 0 : 1 + conform_below(conform, 600);
        uint32_t after_us = conform_below(conform, most == 0 ? 30000 : 3000);

        conform_step("life %u", life);
        s.seed = ((uint64_t)conform_below(conform, UINT32_MAX) << 32) +
                 conform_below(conform, UINT32_MAX);
        pid_t pid = conform_fork(live, &s, &fd);
        (void)read_notes(&s, fd, most);
        wait_us(after_us);
        conform_kill(pid);
        (void)read_notes(&s, fd, UINT32_MAX);
        (void)close(fd);
        check_life(&s);
    }

    storage_model_fini(&s.m);
}

/* ---- the same without power ----------------------------------------------------------------- */

/* A child that only recovers the partition, until the power fails. */
static void live_recovery(void *arg, int fd)
{
    struct story *s = arg;
    struct storage_part *p;
    (void)fd;

    conform_power_watch(s->conform, s->calls);
    storage_start(&s->fixture, s->conform);

    /* An engine may also recover at its start, for partitions that nobody opens. */
    if (s->calls % 3 != 0 && storage_open_id(&s->fixture, "t", 0, s->topic_id, 0, &p) == STI_OK) {
        storage_closed(p);
    }

    storage_stop(&s->fixture);
    conform_power_cut();
}

/* A child that loses all unsynced data right after some small appends with the policy `commit`. An
 * engine may have a separate path for these, such as a journal. In a random life, a roll or a sync
 * request soon syncs the same records again, which hides a fault of that path. */
static void live_commits(void *arg, int fd)
{
    struct story *s = arg;
    struct storage_part *p;

    s->fd = fd;
    conform_power_watch(s->conform, UINT32_MAX);
    storage_start(&s->fixture, s->conform);
    s->fixture.settings.segment_bytes = 1 << 20;
    s->fixture.settings.flush_policy = STI_FLUSH_COMMIT;
    CONFORM_STATUS(storage_open_id(&s->fixture, "t", 0, s->topic_id, 0, &p), STI_OK);
    (void)listen(s, p);

    for (int64_t offset = s->m.end; offset < s->m.end + COMMITS; offset++) {
        struct storage_batch batch = {
            .base = offset, .records = 1, .len = 300, .timestamp = 5000, .epoch = s->epoch};
        struct note note = {.kind = NOTE_APPEND};
        report(s, (struct note){.kind = NOTE_BATCH, .batch = batch});
        report(s, note);
        CONFORM_STATUS(storage_append(p, &batch, 1, NULL), STI_OK);
        report_done(s, &note);

        while (storage_state(p).synced_end <= offset) {
            (void)usleep(50);
        }
        claim(p, offset + 1);
    }

    conform_power_cut_all();
}

/* Run a child until the power fails, within `calls` file calls. Then install the surviving files.
 */
static void lose_power(struct story *s, void (*run)(void *arg, int fd), uint32_t calls)
{
    int fd;

    s->calls = 1 + conform_below(s->conform, calls);
    s->seed = ((uint64_t)conform_below(s->conform, UINT32_MAX) << 32) +
              conform_below(s->conform, UINT32_MAX);
    pid_t pid = conform_fork(run, s, &fd);
    (void)read_notes(s, fd, UINT32_MAX);
    (void)close(fd);
    conform_kill(pid);
    conform_power_back(s->conform);
}

void storage_case_power_loss(struct conform *conform)
{
    struct story s = {.conform = conform, .topic_id = 1, .power = true};

    conform_power_begin(conform);
    for (uint32_t life = 0; life < LOSSES * conform->rounds; life++) {
        conform_step("life %u", life);
        lose_power(&s, live, conform_one_in(conform, 4) ? 60 : CALLS_MAX);
        while (conform_one_in(conform, 3)) {
            conform_step("recovering after a loss of power in life %u", life);
            lose_power(&s, live_recovery, 60);
        }
        check_life(&s);
    }

    conform_step("a life of small commits");
    lose_power(&s, live_commits, CALLS_MAX);
    check_life(&s);

    conform_power_end();
    storage_model_fini(&s.old);
    storage_model_fini(&s.m);
}
