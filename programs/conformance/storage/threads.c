/* threads.c -- tests concurrent calls, and that callbacks run without a lock of the engine.
 *
 * Several threads post calls to the executor, so that up to CONFORM_THREADS calls are in the engine
 * at once. A batch's contents depend only on its number, so a reader can check them by itself.
 */
#include <inttypes.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "cases.h"
#include "lib/base/xalloc.h"

enum { RECORDS = 3, THREADS_MAX = 8 };

static struct storage_batch nth(int64_t i)
{
    return (struct storage_batch){.base = i * RECORDS,
                                  .records = RECORDS,
                                  .len = 200 + (uint32_t)(i * 37 % 900),
                                  .timestamp = 1000 + i};
}

struct shared {
    struct fixture *fixture;
    struct storage_part *p;
    _Atomic int64_t written; /* number of batches appended so far */
    _Atomic bool over;
    _Atomic unsigned blob_writers; /* that have not ended */
    int64_t until;
    bool trims; /* the log is trimmed and truncated during the reads */
};

struct worker {
    pthread_t thread;
    struct shared *s;
    uint64_t random;
    _Atomic unsigned done; /* number of completed iterations */
};

static uint32_t dice(struct worker *w, uint32_t below)
{
    w->random = w->random * UINT64_C(6364136223846793005) + UINT64_C(1442695040888963407);
    return (uint32_t)(w->random >> 33) % below;
}

static void start(struct worker *w, struct shared *s, uint64_t seed, void *(*run)(void *))
{
    w->s = s;
    w->random = seed;
    atomic_store(&w->done, 0);
    CONFORM_CHECK(pthread_create(&w->thread, NULL, run, w) == 0);
}

/* Wait until each worker has completed one iteration. Otherwise a fast writer could finish before
 * they start. */
static void wait_for_all(struct worker *workers, unsigned count)
{
    struct timespec span = {.tv_nsec = 1000000};

    conform_step("waiting for the threads beside the writer");
    for (unsigned i = 0; i < count; i++) {
        while (atomic_load(&workers[i].done) == 0) {
            (void)nanosleep(&span, NULL); /* the timeout of the case ends this loop */
        }
    }
}

static void join(struct worker *w)
{
    CONFORM_CHECK(pthread_join(w->thread, NULL) == 0);
}

/* ---- beside an appending strand ------------------------------------------------------------- */

/* Check that a read holds consecutive batches with the contents that their numbers determine. */
static int64_t check_batches(const struct storage_read *read, int64_t offset)
{
    size_t len, pos = 0;
    uint8_t *got = storage_bytes(read, &len);
    static const size_t longest = 1200;
    uint8_t *want = xmalloc(longest);
    int64_t i = offset / RECORDS;

    for (; pos < len; i++) {
        struct storage_batch b = nth(i);
        storage_encode(&b, want);
        CONFORM_EXPECT(pos + b.len <= len && memcmp(got + pos, want, b.len) == 0,
                       "a read beside appends returned other bytes for the batch at %" PRId64,
                       b.base);
        pos += b.len;
    }

    free(want);
    free(got);
    return i * RECORDS;
}

static void *chase(void *arg)
{
    struct worker *w = arg;
    struct storage_read read;
    int64_t next = 0;
    while (next < w->s->until * RECORDS) {
        int64_t end = atomic_load(&w->s->written) * RECORDS;
        uint32_t flags = dice(w, 2) == 0 ? STI_READ_MEMORY : 0u;
        flags |= dice(w, 3) == 0 ? STI_READ_NO_WAIT : 0u;
        int rc = storage_read(w->s->p, next, end, 1 + dice(w, 9000), flags, &read);
        CONFORM_CHECK(rc == STI_OK || (rc == STI_E_WOULD_BLOCK && (flags & STI_READ_NO_WAIT) != 0));

        if (rc == STI_OK) {
            int64_t after = check_batches(&read, next);
            CONFORM_CHECK(after <= end && (after > next || next == end));
            next = after;
            storage_release(&read);
        }
        w->done++;
    }

    return NULL;
}

static void *seek(void *arg)
{
    struct worker *w = arg;
    struct storage_read read;
    int64_t offset, found;

    while (!atomic_load(&w->s->over)) {
        int64_t batches = atomic_load(&w->s->written);
        if (batches == 0) {
            continue;
        }

        int64_t i = dice(w, (uint32_t)batches);
        CONFORM_STATUS(
            storage_read(w->s->p, i * RECORDS + 1, batches * RECORDS, 1, STI_READ_MEMORY, &read),
            STI_OK);
        CONFORM_EQ(check_batches(&read, i * RECORDS + 1), (i + 1) * RECORDS);
        storage_release(&read);
        CONFORM_STATUS(storage_time(w->s->p, 1000 + i, &offset, &found), STI_OK);
        CONFORM_EQ(offset, i * RECORDS);
        CONFORM_EQ(found, 1000 + i);
        w->done++;
    }

    return NULL;
}

static void *sync_often(void *arg)
{
    struct worker *w = arg;
    while (!atomic_load(&w->s->over)) {
        int64_t before = atomic_load(&w->s->written) * RECORDS, synced;
        CONFORM_STATUS(storage_sync(w->s->p, &synced), STI_OK);
        CONFORM_EXPECT(synced >= before,
                       "a sync ended with synced end %" PRId64 ", though %" PRId64
                       " had been written before it",
                       synced, before);
        w->done++;
    }
    return NULL;
}

static void *watch(void *arg)
{
    struct worker *w = arg;
    int64_t written = 0, synced = 0;
    while (!atomic_load(&w->s->over)) {
        int64_t before = atomic_load(&w->s->written) * RECORDS;
        struct sti_storage_state state = storage_state(w->s->p);
        CONFORM_CHECK(state.written_end >= before && state.written_end >= written);
        CONFORM_CHECK(state.synced_end >= synced && state.synced_end <= state.written_end);

        CONFORM_EQ(state.written_end % RECORDS, 0);
        written = state.written_end;
        synced = state.synced_end;
        CONFORM_CHECK(storage_usage(w->s->p).bytes > 0 || before == 0);
        w->done++;
    }

    return NULL;
}

enum { BLOB_BYTES_MAX = 5000, BLOB_KINDS = 250, BLOB_WRITES_MIN = 25 };

/* All bytes of a blob are equal, and determine its length. */
static size_t blob_len(uint8_t byte)
{
    return 10 + (size_t)byte * 19;
}

/* Check that the blob comes from a single write. Returns false if it does not exist. */
static bool check_blob(struct shared *s)
{
    uint8_t *got;
    size_t len;

    int rc = storage_blob_get(s->p, "checkpoint", (void **)&got, &len);
    if (rc == STI_E_NOT_FOUND) {
        return false;
    }

    CONFORM_STATUS(rc, STI_OK);
    for (size_t i = 0; i < len; i++) {
        CONFORM_EXPECT(got[i] == got[0], "a blob mixes two writes");
    }

    CONFORM_EXPECT(len > 0 && len == blob_len(got[0]), "a blob has the length of another write");
    free(got);
    return true;
}

static void *write_blobs(void *arg)
{
    struct worker *w = arg;
    uint8_t data[BLOB_BYTES_MAX];

    while (!atomic_load(&w->s->over) || w->done < BLOB_WRITES_MIN) {
        uint8_t byte = (uint8_t)dice(w, BLOB_KINDS);
        memset(data, byte, sizeof data);
        CONFORM_STATUS(storage_blob_put(w->s->p, "checkpoint", data, blob_len(byte)), STI_OK);
        CONFORM_EXPECT(check_blob(w->s), "a blob is missing after it was written");
        w->done++;
    }

    w->s->blob_writers--;
    return NULL;
}

/* Writers spend their time in writes, so only a thread that never writes reads during each one. */
static void *read_blobs(void *arg)
{
    struct worker *w = arg;
    bool existed = false;
    while (atomic_load(&w->s->blob_writers) > 0) {
        bool exists = check_blob(w->s);
        CONFORM_EXPECT(exists || !existed, "a blob is missing while it is replaced");
        existed = exists;
        w->done++;
    }
    return NULL;
}

void storage_case_beside_appends(struct conform *conform)
{
    struct fixture fixture;
    static void *(*const runs[])(void *) = {chase,      chase,       seek,        sync_often, watch,
                                            sync_often, write_blobs, write_blobs, read_blobs};
    struct worker workers[countof(runs)];
    unsigned count = (conform->caps & STI_STORAGE_BLOBS) != 0 ? 9 : 6;

    storage_start(&fixture, conform);
    for (uint32_t round = 0; round < conform->rounds; round++) {
        fixture.settings.flush_policy = storage_durable(&fixture) ? (int32_t)(round % 3) : 0;
        struct shared s = {.fixture = &fixture,
                           .p = storage_created(&fixture, "t"),
                           .blob_writers = 2,
                           .until = 400};

        for (unsigned i = 0; i < count; i++) {
            start(&workers[i], &s, conform_below(conform, UINT32_MAX), runs[i]);
        }

        for (int64_t i = 0; i < s.until; i += 2) {
            struct storage_batch pair[2] = {nth(i), nth(i + 1)};
            CONFORM_STATUS(storage_append(s.p, pair, 2, NULL), STI_OK);
            atomic_store(&s.written, i + 2);
        }

        wait_for_all(workers, count);
        join(&workers[0]);
        join(&workers[1]);
        atomic_store(&s.over, true);

        for (unsigned i = 2; i < count; i++) {
            join(&workers[i]);
        }

        storage_closed(s.p);
        CONFORM_STATUS(storage_remove(&fixture, "t"), STI_OK);
    }

    storage_stop(&fixture);
}

/* ---- beside trim and truncate --------------------------------------------------------------- */

/* Read while the log is trimmed and truncated. Each result must be whole, and must not change while
 * its slices are held. */
static void *read_and_hold(void *arg)
{
    struct worker *w = arg;
    struct storage_read held[4];
    uint8_t *bytes[4] = {NULL};
    size_t lens[4];

    while (!atomic_load(&w->s->over)) {
        struct sti_storage_state state = storage_state(w->s->p);
        unsigned k = dice(w, 4);
        if (bytes[k] != NULL) {
            size_t len;
            uint8_t *now = storage_bytes(&held[k], &len);
            CONFORM_EXPECT(len == lens[k] && memcmp(now, bytes[k], len) == 0,
                           "bytes of a slice have changed while it was held");

            free(now);
            free(bytes[k]);
            bytes[k] = NULL;
            storage_release(&held[k]);
        }

        if (state.written_end == state.log_start) {
            continue;
        }

        int64_t offset = state.log_start + dice(w, (uint32_t)(state.written_end - state.log_start));
        int rc = storage_read(w->s->p, offset, state.written_end, 1 + dice(w, 20000),
                              dice(w, 2) == 0 ? STI_READ_MEMORY : 0u, &held[k]);
        CONFORM_EXPECT(rc == STI_OK || rc == STI_E_OFFSET_OUT_OF_RANGE,
                       "a read of %" PRId64 " beside cuts ended with %s: %s", offset,
                       sti_status_name(rc), held[k].err.msg);

        if (rc == STI_OK && held[k].op.slice_count > 0) {
            (void)storage_walk(&held[k], offset);
            bytes[k] = storage_bytes(&held[k], &lens[k]);
        } else if (rc == STI_OK) {
            /* The read is empty, so a truncation must have moved the end below the offset. */
            CONFORM_CHECK(w->s->trims);
        }
        w->done++;
    }

    for (unsigned k = 0; k < 4; k++) {
        if (bytes[k] != NULL) {
            free(bytes[k]);
            storage_release(&held[k]);
        }
    }

    return NULL;
}

static void *ask_times(void *arg)
{
    struct worker *w = arg;
    while (!atomic_load(&w->s->over)) {
        int64_t offset, found, timestamp = 900 + dice(w, 3000);
        int rc = storage_time(w->s->p, timestamp, &offset, &found);
        CONFORM_CHECK(rc == STI_OK || rc == STI_E_NOT_FOUND);
        CONFORM_CHECK(rc != STI_OK || (found >= timestamp && offset >= 0));
        CONFORM_STATUS(storage_sync(w->s->p, NULL), STI_OK);
        w->done++;
    }
    return NULL;
}

void storage_case_beside_cuts(struct conform *conform)
{
    struct fixture fixture;
    struct worker workers[4];

    storage_start(&fixture, conform);
    fixture.settings.segment_bytes = 8192;

    for (uint32_t round = 0; round < conform->rounds; round++) {
        struct shared s = {.fixture = &fixture, .p = storage_created(&fixture, "t"), .trims = true};
        struct storage_model m = {0};
        int32_t epoch = 0;

        for (unsigned i = 0; i < 4; i++) {
            start(&workers[i], &s, conform_below(conform, UINT32_MAX),
                  i < 3 ? read_and_hold : ask_times);
        }

        for (int i = 0; i < 250; i++) {
            struct storage_batch b = {.base = m.end,
                                      .records = 3,
                                      .len = 200 + conform_below(conform, 1500),
                                      .timestamp = 1000 + m.end,
                                      .epoch = epoch};

            CONFORM_STATUS(storage_append(s.p, &b, 1, NULL), STI_OK);
            storage_model_add(&m, &b);

            if (i % 9 == 8) {
                m.log_start += (m.end - m.log_start) / 5;
                CONFORM_STATUS(storage_trim(s.p, m.log_start), STI_OK);
            }

            if (i % 7 == 6 && m.batches[m.count - 4].base > m.log_start) {
                int64_t cut = m.batches[m.count - 1 - conform_below(conform, 4)].base;
                CONFORM_STATUS(storage_truncate(s.p, cut), STI_OK);
                storage_model_truncate(&m, cut);
                epoch++;
            }
        }

        wait_for_all(workers, 4);
        atomic_store(&s.over, true);

        for (unsigned i = 0; i < 4; i++) {
            join(&workers[i]);
        }

        storage_model_check(&m, s.p);
        storage_closed(s.p);

        if (storage_durable(&fixture)) { /* the files must hold the same log */
            s.p = storage_opened(&fixture, "t");
            storage_model_check(&m, s.p);
            storage_closed(s.p);
        }

        storage_model_fini(&m);
        CONFORM_STATUS(storage_remove(&fixture, "t"), STI_OK);
    }

    storage_stop(&fixture);
}

/* ---- partitions beside each other ----------------------------------------------------------- */

static void *own_partition(void *arg)
{
    struct worker *w = arg;
    struct fixture *fixture = w->s->fixture;
    struct storage_part *p;
    struct storage_model m = {0};
    int32_t index = (int32_t)(w->random % 1000);

    CONFORM_STATUS(storage_open_id(fixture, "own", index, 1, STI_STORAGE_CREATE, &p), STI_OK);
    for (int i = 0; i < 120; i++) {
        struct storage_batch b = {.base = m.end,
                                  .records = 2,
                                  .len = 200 + dice(w, 2000),
                                  .timestamp = 1000 + m.end,
                                  .epoch = index};

        CONFORM_STATUS(storage_append(p, &b, 1, NULL), STI_OK);
        storage_model_add(&m, &b);

        if (i % 30 == 29) {
            CONFORM_STATUS(storage_sync(p, NULL), STI_OK);
            m.log_start = m.batches[m.count / 3].base;
            CONFORM_STATUS(storage_trim(p, m.log_start), STI_OK);
            storage_model_check(&m, p);
        }

        if (i % 50 == 49) {
            storage_closed(p);
            CONFORM_STATUS(storage_open_id(fixture, "own", index, 1, 0, &p), STI_OK);
        }
        w->done++;
    }

    storage_model_check(&m, p);
    storage_closed(p);
    CONFORM_STATUS(storage_remove_id(fixture, "own", index, 1), STI_OK);
    storage_model_fini(&m);
    return NULL;
}

void storage_case_beside_partitions(struct conform *conform)
{
    struct fixture fixture;
    struct worker workers[THREADS_MAX];

    storage_start(&fixture, conform);
    for (uint32_t round = 0; round < conform->rounds; round++) {
        struct shared s = {.fixture = &fixture};
        for (unsigned i = 0; i < THREADS_MAX; i++) {
            start(&workers[i], &s, conform_below(conform, 1000000) * 1000u + i, own_partition);
        }
        for (unsigned i = 0; i < THREADS_MAX; i++) {
            join(&workers[i]);
        }
    }
    storage_stop(&fixture);
}

/* ---- callbacks ------------------------------------------------------------------------------ */

/* A gate blocks a callback while the case makes other calls. */
struct gate {
    pthread_mutex_t mu;
    pthread_cond_t cond;
    bool inside, open;
};

static void gate_hold(struct gate *g)
{
    pthread_mutex_lock(&g->mu);
    g->inside = true;
    pthread_cond_broadcast(&g->cond);

    while (!g->open) {
        pthread_cond_wait(&g->cond, &g->mu);
    }
    pthread_mutex_unlock(&g->mu);
}

static void gate_wait(struct gate *g)
{
    pthread_mutex_lock(&g->mu);
    while (!g->inside) {
        pthread_cond_wait(&g->cond, &g->mu);
    }
    pthread_mutex_unlock(&g->mu);
}

static void gate_open(struct gate *g)
{
    pthread_mutex_lock(&g->mu);
    g->open = true;
    pthread_cond_broadcast(&g->cond);
    pthread_mutex_unlock(&g->mu);
}

/* Make the calls that do not need the partition's strand, while a callback is blocked. */
static void call_without_strand(struct storage_part *p)
{
    struct storage_read read;
    int64_t offset, found;
    void *data;
    size_t len;

    conform_step("state while a callback is under way");
    (void)storage_state(p);
    conform_step("a read while a callback is under way");
    CONFORM_STATUS(storage_read(p, 0, 3, 1, STI_READ_MEMORY, &read), STI_OK);
    CONFORM_EQ(storage_walk(&read, 0), 3);
    storage_release(&read);

    int rc = storage_read(p, 0, 3, 1, STI_READ_NO_WAIT | STI_READ_MEMORY, &read);
    CONFORM_CHECK(rc == STI_OK || rc == STI_E_WOULD_BLOCK);
    storage_release(&read);
    conform_step("offset_for_time while a callback is under way");
    CONFORM_STATUS(storage_time(p, 1000, &offset, &found), STI_OK);
    (void)storage_usage(p);

    if ((p->fixture->conform->caps & STI_STORAGE_BLOBS) != 0) {
        conform_step("blobs while a callback is under way");
        CONFORM_STATUS(storage_blob_put(p, "x", "y", 1), STI_OK);
        CONFORM_STATUS(storage_blob_get(p, "x", &data, &len), STI_OK);
        free(data);
    }
}

struct gated {
    struct storage_pending op;
    struct gate gate;
};

static void hold_response(struct storage_pending *op)
{
    struct gated *g = (struct gated *)(void *)op;
    gate_hold(&g->gate);
}

static void gated_init(struct gated *g)
{
    memset(g, 0, sizeof *g);
    (void)pthread_mutex_init(&g->gate.mu, NULL);
    (void)pthread_cond_init(&g->gate.cond, NULL);
    g->op.on_response = hold_response;
}

void storage_case_callbacks_hold_no_lock(struct conform *conform)
{
    struct fixture fixture;
    struct gated append, read, sync;
    struct storage_batch b = nth(1), c = nth(2), first = nth(0);

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");
    CONFORM_STATUS(storage_append(p, &first, 1, NULL), STI_OK);

    /* Block the `done` of an append. */
    gated_init(&append);
    storage_append_begin(p, &b, &append.op);
    gate_wait(&append.gate);
    call_without_strand(p);
    gate_open(&append.gate);
    CONFORM_STATUS(storage_pending_end(&append.op), STI_OK);

    /* Block the `done` of a read. The strand stays free. */
    gated_init(&read);
    storage_read_begin(p, 0, 3, &read.op);
    gate_wait(&read.gate);
    call_without_strand(p);
    conform_step("an append while a read's callback is under way");
    CONFORM_STATUS(storage_append(p, &c, 1, NULL), STI_OK);
    CONFORM_STATUS(storage_sync(p, NULL), STI_OK);
    CONFORM_STATUS(storage_truncate(p, c.base), STI_OK);
    CONFORM_STATUS(storage_append(p, &c, 1, NULL), STI_OK);
    CONFORM_STATUS(storage_trim(p, 0), STI_OK);
    gate_open(&read.gate);
    CONFORM_STATUS(storage_pending_end(&read.op), STI_OK);

    /* Block the `done` of a sync. Another sync is allowed to wait for it. */
    gated_init(&sync);
    storage_sync_begin(p, &sync.op);
    gate_wait(&sync.gate);
    call_without_strand(p);

    struct storage_batch d = nth(3);
    conform_step("an append while a sync's callback is under way");
    CONFORM_STATUS(storage_append(p, &d, 1, NULL), STI_OK);
    gate_open(&sync.gate);
    CONFORM_STATUS(storage_pending_end(&sync.op), STI_OK);
    storage_closed(p);
    storage_stop(&fixture);
}

static void hold_event(struct storage_part *p, int64_t synced_end)
{
    (void)synced_end;
    gate_hold(p->user);
}

void storage_case_events_hold_no_lock(struct conform *conform)
{
    struct fixture fixture;
    struct gate gate = {.mu = PTHREAD_MUTEX_INITIALIZER, .cond = PTHREAD_COND_INITIALIZER};
    struct storage_pending first = {0};

    storage_start(&fixture, conform);
    fixture.settings.flush_policy = STI_FLUSH_COMMIT;
    struct storage_part *p = storage_created(&fixture, "t");
    p->user = &gate;
    p->on_synced = hold_event;

    /* The event may run inside the append and block the strand. Calls that do not need the strand
     * must still complete. */
    struct storage_batch b = nth(0);
    storage_append_begin(p, &b, &first);
    gate_wait(&gate);
    call_without_strand(p);
    gate_open(&gate);
    CONFORM_STATUS(storage_pending_end(&first), STI_OK);

    for (int64_t i = 1; i < 4; i++) {
        b = nth(i);
        CONFORM_STATUS(storage_append(p, &b, 1, NULL), STI_OK);
    }

    CONFORM_STATUS(storage_sync(p, NULL), STI_OK);
    storage_closed(p);
    storage_stop(&fixture);
}

/* ---- ends ----------------------------------------------------------------------------------- */

void storage_case_close_ends_calls(struct conform *conform)
{
    struct fixture fixture;
    struct storage_pending syncs[8];

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");
    int64_t end = 0;
    for (uint32_t round = 0; round < 20 * conform->rounds; round++) {
        CONFORM_STATUS(storage_append_like(p, end, 1, 1000 + conform_below(conform, 500), 1, 30, 0),
                       STI_OK);
        end += 30;
        unsigned count = 1 + conform_below(conform, 8);
        memset(syncs, 0, sizeof syncs);

        for (unsigned i = 0; i < count; i++) {
            storage_sync_begin(p, &syncs[i]);
        }

        for (unsigned i = 0; i < count; i++) {
            storage_pending_begun(&syncs[i]);
        }

        storage_closed(p);
        for (unsigned i = 0; i < count; i++) {
            CONFORM_EXPECT(storage_pending_completed(&syncs[i]),
                           "close returned before a sync had its answer");
            CONFORM_STATUS(storage_pending_end(&syncs[i]), STI_OK);
        }

        p = storage_opened(&fixture, "t");
        CONFORM_EQ(p->opened.written_end, end);
        CONFORM_CHECK(p->opened.synced_end == end || !storage_durable(&fixture));
    }

    storage_closed(p);
    storage_stop(&fixture);
}
