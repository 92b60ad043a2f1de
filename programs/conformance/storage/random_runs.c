/* random_runs.c -- compares long random runs with a simple model.
 *
 * Each step applies an operation to one of a few partitions and to its model, and compares the two.
 * Slices are held for a while and checked again, to detect bytes that change under a reader.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cases.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum { PARTITIONS = 3, BLOB_NAMES = 3, HELD = 4, STEPS = 500 };

static const char *const blob_names[BLOB_NAMES] = {"leader-epoch-checkpoint", "a", "0.snapshot-9"};

struct held {
    struct storage_read read;
    uint8_t *bytes; /* a copy from the time of the read; NULL if this slot is free */
    size_t len;
};

struct member {
    char topic[8];
    uint8_t topic_id;
    struct storage_part *p;
    struct storage_model m;
    int32_t epoch;
    struct {
        bool there;
        uint8_t byte;
        size_t len;
    } blobs[BLOB_NAMES];
};

struct world {
    struct fixture fixture;
    struct conform *conform;
    bool reopens, blobs;
    struct member members[PARTITIONS];
    struct held held[HELD];
};

/* ---- what is held --------------------------------------------------------------------------- */

static void check_and_release(struct held *h)
{
    if (h->bytes != NULL) {
        size_t len;
        uint8_t *now = storage_bytes(&h->read, &len);
        CONFORM_EXPECT(len == h->len && memcmp(now, h->bytes, len) == 0,
                       "bytes of a slice have changed while it was held");

        free(now);
        free(h->bytes);
        h->bytes = NULL;
        storage_release(&h->read);
    }
}

static void hold(struct world *w, struct storage_read *read)
{
    struct held *h = &w->held[conform_below(w->conform, HELD)];
    check_and_release(h);
    h->read = *read;
    h->read.op.slices = h->read.slices;
    h->bytes = storage_bytes(&h->read, &h->len);
}

/* ---- steps ---------------------------------------------------------------------------------- */

static void randomize_settings(struct world *w)
{
    static const int64_t segment_bytes[] = {2000, 4096, 16384, 65536, 1 << 20};
    struct conform *conform = w->conform;

    w->fixture.settings.segment_bytes = segment_bytes[conform_below(conform, 5)];
    w->fixture.settings.index_interval_bytes = 1 << (4 + conform_below(conform, 10));
    w->fixture.settings.flush_policy =
        storage_durable(&w->fixture) ? (int32_t)conform_below(conform, 3) : 0;
    w->fixture.settings.flush_interval_ms = 1 + conform_below(conform, 10);
}

static void step_append(struct world *w, struct member *v)
{
    struct conform *conform = w->conform;
    struct storage_batch batches[40];
    uint32_t count_max = conform_one_in(conform, 10) ? 40 : 6;
    uint32_t count = 1 + conform_below(conform, count_max);
    int64_t next = v->m.end;

    if (conform_one_in(conform, 10)) {
        v->epoch++;
    }

    for (uint32_t i = 0; i < count; i++) {
        uint32_t records = 1 + conform_below(conform, 5);
        uint32_t least = storage_len_min(records);
        uint32_t more = 900;
        if (conform_one_in(conform, 30)) {
            more = 20000;
        } else if (conform_one_in(conform, 3)) {
            more = 20;
        }

        batches[i] = (struct storage_batch){
            .base = next,
            .records = records,
            .len = storage_len_fit(records, least + conform_below(conform, more)),
            .timestamp = 1000 + next + conform_below(conform, 50),
            .epoch = v->epoch};

        if (conform_one_in(conform, 20)) {
            records = 1 + conform_below(conform, 300);
            batches[i] = storage_gap(next, records, v->epoch);
        }
        next += records;
    }

    conform_step("append of %u batches at %" PRId64 " to %s", count, v->m.end, v->topic);
    CONFORM_STATUS(storage_append(v->p, batches, count, NULL), STI_OK);

    for (uint32_t i = 0; i < count; i++) {
        storage_model_add(&v->m, &batches[i]);
    }
}

static void step_read(struct world *w, struct member *v)
{
    struct conform *conform = w->conform;
    const struct storage_model *m = &v->m;
    struct storage_read read;
    int64_t offset = m->log_start + conform_below(conform, (uint32_t)(m->end - m->log_start + 1));
    int64_t end = conform_one_in(conform, 2)
                      ? m->end
                      : offset + conform_below(conform, (uint32_t)(m->end - offset + 1));
    uint64_t max_bytes = 1 + conform_below(conform, conform_one_in(conform, 2) ? 2000 : 100000);
    uint32_t flags = conform_one_in(conform, 2) ? STI_READ_MEMORY : 0u;
    uint32_t slices = conform_one_in(conform, 4) ? 1 + conform_below(conform, 3) : STORAGE_SLICES;

    flags |= conform_one_in(conform, 3) ? STI_READ_NO_WAIT : 0u;
    conform_step("read of %s at %" PRId64 " below %" PRId64 ", %" PRIu64 " bytes, flags %u",
                 v->topic, offset, end, max_bytes, flags);

    int rc = storage_read_max(v->p, offset, end, max_bytes, flags, slices, &read);
    if (rc == STI_E_WOULD_BLOCK && (flags & STI_READ_NO_WAIT) != 0) {
        return;
    }

    CONFORM_STATUS(rc, STI_OK);
    storage_model_check_bytes(m, &read, offset, end, max_bytes);

    if (conform_one_in(conform, 4) && read.op.slice_count > 0) {
        hold(w, &read);
    } else {
        storage_release(&read);
    }
}

static void step_read_outside(struct world *w, struct member *v)
{
    struct storage_read read;
    int64_t below = v->m.log_start - 1 - (int64_t)conform_below(w->conform, 10);
    CONFORM_STATUS(storage_read(v->p, below, v->m.end, 100, 0, &read), STI_E_OFFSET_OUT_OF_RANGE);
    CONFORM_STATUS(storage_read(v->p, v->m.end + 1, v->m.end + 9, 100, 0, &read),
                   STI_E_OFFSET_OUT_OF_RANGE);
}

static void step_time(struct world *w, struct member *v)
{
    const struct storage_model *m = &v->m;
    int64_t timestamp = 900 + conform_below(w->conform, (uint32_t)(m->end + 200)), offset, found;
    size_t i = storage_model_find(m, m->log_start);

    conform_step("offset_for_time(%" PRId64 ") of %s", timestamp, v->topic);
    int rc = storage_time(v->p, timestamp, &offset, &found);

    while (i < m->count && m->batches[i].timestamp < timestamp) {
        i++;
    }

    CONFORM_STATUS(rc, i == m->count ? STI_E_NOT_FOUND : STI_OK);
    if (i < m->count) {
        CONFORM_EQ(offset, m->batches[i].base < m->log_start ? m->log_start : m->batches[i].base);
        CONFORM_EQ(found, m->batches[i].timestamp);
    }
}

static void step_trim(struct world *w, struct member *v)
{
    struct storage_model *m = &v->m;
    int64_t all = m->end - m->log_start, end, newest;
    uint64_t bytes;
    int64_t start = m->log_start + conform_below(w->conform, (uint32_t)(all + 1));

    if (conform_one_in(w->conform, 3) &&
        storage_segment(v->p, 0, &end, &bytes, &newest) == STI_OK) {
        start = end; /* trim to a segment boundary, as retention does */
    } else if (!conform_one_in(w->conform, 10)) {
        start = m->log_start + (start - m->log_start) / 8;
    }

    conform_step("trim of %s to %" PRId64, v->topic, start);
    CONFORM_STATUS(storage_trim(v->p, start), STI_OK);
    m->log_start = MAX(start, m->log_start);
}

static void step_truncate(struct world *w, struct member *v)
{
    struct storage_model *m = &v->m;
    size_t first = storage_model_find(m, m->log_start);
    first += first < m->count && m->batches[first].base < m->log_start ? 1 : 0;
    if (first < m->count) {
        size_t left = m->count - first;
        size_t i = conform_one_in(w->conform, 8)
                       ? first + conform_below(w->conform, (uint32_t)left)
                       : m->count - 1 - conform_below(w->conform, (uint32_t)left) / 6;
        int64_t offset = m->batches[i].base;

        if (m->batches[i].records > 1) {
            CONFORM_STATUS(storage_truncate(v->p, offset + 1), STI_E_INVALID_ARGUMENT);
        }

        conform_step("truncate of %s to %" PRId64, v->topic, offset);
        CONFORM_STATUS(storage_truncate(v->p, offset), STI_OK);
        storage_model_truncate(m, offset);
        v->epoch++;
    }
}

static void step_reset(struct world *w, struct member *v)
{
    int64_t offset =
        v->m.log_start + conform_below(w->conform, (uint32_t)(v->m.end - v->m.log_start) * 2 + 9);
    conform_step("reset of %s to %" PRId64, v->topic, offset);
    CONFORM_STATUS(storage_reset(v->p, offset), STI_OK);
    storage_model_reset(&v->m, offset);
}

static void step_replace(struct world *w, struct member *v)
{
    struct storage_model *m = &v->m;
    if (STI_IFACE_HAS(w->fixture.api, replace) && m->count > 0) {
        int64_t first = m->batches[0].base > m->log_start ? m->batches[0].base : m->log_start;
        int64_t from = first + conform_below(w->conform, (uint32_t)(m->end - first + 1));
        int64_t to = from + 1 + conform_below(w->conform, (uint32_t)(m->end - from + 1));
        conform_step("replacement of %s from %" PRId64 " to %" PRId64, v->topic, from, to);
        int rc = storage_rewrite(v->p, m, from, to, conform_one_in(w->conform, 4));
        CONFORM_CHECK(rc == STI_OK || rc == STI_E_NOT_FOUND);
    }
}

static void step_sync(struct member *v)
{
    int64_t synced;
    conform_step("sync of %s", v->topic);
    CONFORM_STATUS(storage_sync(v->p, &synced), STI_OK);
    CONFORM_EQ(synced, v->m.end);
}

static void step_blob(struct world *w, struct member *v)
{
    unsigned i = conform_below(w->conform, BLOB_NAMES);
    uint8_t *data;
    size_t len;

    conform_step("blob %s of %s", blob_names[i], v->topic);
    if (conform_one_in(w->conform, 2)) {
        v->blobs[i].there = true;
        v->blobs[i].byte = (uint8_t)conform_below(w->conform, 256);
        v->blobs[i].len = conform_below(w->conform, conform_one_in(w->conform, 5) ? 100000 : 300);
        data = xmalloc(v->blobs[i].len + 1);

        memset(data, v->blobs[i].byte, v->blobs[i].len);
        CONFORM_STATUS(storage_blob_put(v->p, blob_names[i], data, v->blobs[i].len), STI_OK);
        free(data);
        return;
    }

    int rc = storage_blob_get(v->p, blob_names[i], (void **)&data, &len);
    CONFORM_STATUS(rc, v->blobs[i].there ? STI_OK : STI_E_NOT_FOUND);

    if (rc == STI_OK) {
        CONFORM_EQ(len, v->blobs[i].len);
        for (size_t at = 0; at < len; at++) {
            CONFORM_EQ(data[at], v->blobs[i].byte);
        }
        free(data);
    }
}

static void check_state(const struct member *v, const struct sti_storage_state *state)
{
    CONFORM_EQ(state->written_end, v->m.end);
    CONFORM_EQ(state->log_start, v->m.log_start);
    CONFORM_EQ(state->flags, 0);
    CONFORM_EXPECT(state->synced_end >= 0 && state->synced_end <= v->m.end,
                   "the synced end %" PRId64 " lies behind the written end %" PRId64,
                   state->synced_end, v->m.end);
}

static void reopen_one(struct world *w, struct member *v, uint32_t flags)
{
    randomize_settings(w);
    conform_step("open of %s", v->topic);
    CONFORM_STATUS(storage_open_id(&w->fixture, v->topic, 0, v->topic_id, flags, &v->p), STI_OK);
    check_state(v, &v->p->opened);
}

/* Reopen one partition, or restart the node and reopen all partitions. */
static void step_reopen(struct world *w, struct member *v)
{
    bool all = conform_one_in(w->conform, 3);

    for (unsigned i = 0; i < PARTITIONS; i++) {
        if (all || v == &w->members[i]) {
            conform_step("close of %s", w->members[i].topic);
            storage_closed(w->members[i].p);
            w->members[i].p = NULL;
        }
    }

    if (all) {
        for (unsigned i = 0; i < HELD; i++) {
            check_and_release(&w->held[i]);
        }
        conform_step("restart of the node");
        storage_restart(&w->fixture);
    }

    for (unsigned i = 0; i < PARTITIONS; i++) {
        if (w->members[i].p == NULL) {
            reopen_one(w, &w->members[i], 0);
            CONFORM_EQ(w->members[i].p->opened.synced_end, w->members[i].m.end);
            storage_model_check(&w->members[i].m, w->members[i].p);
        }
    }
}

/* Remove a partition, and create it again with another topic ID. */
static void step_remove(struct world *w, struct member *v)
{
    struct storage_part *none;

    conform_step("remove of %s", v->topic);
    storage_closed(v->p);
    CONFORM_STATUS(storage_remove_id(&w->fixture, v->topic, 0, v->topic_id), STI_OK);
    CONFORM_STATUS(storage_open_id(&w->fixture, v->topic, 0, v->topic_id, 0, &none),
                   STI_E_NOT_FOUND);
    v->topic_id++;
    v->epoch = 0;
    storage_model_fini(&v->m);
    memset(v->blobs, 0, sizeof v->blobs);
    reopen_one(w, v, STI_STORAGE_CREATE);
}

static void step(struct world *w)
{
    struct member *v = &w->members[conform_below(w->conform, PARTITIONS)];
    uint32_t dice = conform_below(w->conform, 1000);
    if (dice < 340) {
        step_append(w, v);
    } else if (dice < 720) {
        step_read(w, v);
    } else if (dice < 740) {
        step_read_outside(w, v);
    } else if (dice < 800) {
        step_time(w, v);
    } else if (dice < 840) {
        step_trim(w, v);
    } else if (dice < 877) {
        step_truncate(w, v);
    } else if (dice < 880) {
        step_reset(w, v);
    } else if (dice < 890) {
        step_replace(w, v);
    } else if (dice < 910) {
        step_sync(v);
    } else if (dice < 950) {
        if (w->blobs) {
            step_blob(w, v);
        }
    } else if (dice < 965) {
        randomize_settings(w);
        conform_step("configure of %s", v->topic);
        CONFORM_STATUS(storage_configure(v->p, &w->fixture.settings), STI_OK);
    } else if (dice < 995) {
        if (w->reopens) {
            step_reopen(w, v);
        }
    } else {
        step_remove(w, v);
    }

    if (v->p != NULL) {
        struct sti_storage_state state = storage_state(v->p);
        check_state(v, &state);
    }
}

static void run(struct conform *conform, bool reopens)
{
    static struct world world;
    struct world *w = &world;

    memset(w, 0, sizeof *w);
    w->conform = conform;
    w->reopens = reopens;
    w->blobs = (conform->caps & STI_STORAGE_BLOBS) != 0;
    storage_start(&w->fixture, conform);

    for (unsigned i = 0; i < PARTITIONS; i++) {
        struct member *v = &w->members[i];
        (void)snprintf(v->topic, sizeof v->topic, "r%u", i);
        v->topic_id = 1;
        reopen_one(w, v, STI_STORAGE_CREATE);
    }

    for (int i = 0; i < STEPS; i++) {
        step(w);
    }

    for (unsigned i = 0; i < PARTITIONS; i++) {
        storage_model_check(&w->members[i].m, w->members[i].p);
        CONFORM_EQ(atomic_load(&w->members[i].p->failed_count), 0);
        storage_closed(w->members[i].p);
        CONFORM_STATUS(
            storage_remove_id(&w->fixture, w->members[i].topic, 0, w->members[i].topic_id), STI_OK);
        storage_model_fini(&w->members[i].m);
    }

    for (unsigned i = 0; i < HELD; i++) {
        check_and_release(&w->held[i]);
    }
    storage_stop(&w->fixture);
}

void storage_case_random_ops(struct conform *conform)
{
    for (uint32_t i = 0; i < 4 * conform->rounds; i++) {
        run(conform, false);
    }
}

void storage_case_random_reopens(struct conform *conform)
{
    for (uint32_t i = 0; i < 4 * conform->rounds; i++) {
        run(conform, true);
    }
}
