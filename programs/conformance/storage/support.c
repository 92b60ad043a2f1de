/* support.c -- starts the node of a case, records events, and makes the synchronous calls of the
 * storage interface on the threads that it requires.
 */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "lib/base/timespec.h"
#include "lib/base/xalloc.h"
#include "support.h"

uint32_t storage_response_s = 30;

/* ---- waiting -------------------------------------------------------------------------------- */

void storage_waiter_init(struct storage_waiter *w)
{
    (void)pthread_mutex_init(&w->mu, NULL);
    (void)pthread_cond_init(&w->cond, NULL);
    w->over = false;
}

void storage_waiter_fini(struct storage_waiter *w)
{
    (void)pthread_cond_destroy(&w->cond);
    (void)pthread_mutex_destroy(&w->mu);
}

void storage_waiter_end(struct storage_waiter *w)
{
    pthread_mutex_lock(&w->mu);
    w->over = true;
    pthread_cond_broadcast(&w->cond);
    pthread_mutex_unlock(&w->mu);
}

bool storage_waiter_wait(struct storage_waiter *w)
{
    enum { SLICE_MS = 100 }; /* a stall of the process uses up only one slice of the timeout */
    uint32_t slices = storage_response_s * 1000 / SLICE_MS;

    pthread_mutex_lock(&w->mu);
    while (!w->over && slices > 0) {
        struct timespec due = timespec_in_ms(CLOCK_MONOTONIC, SLICE_MS);
        if (pthread_cond_clockwait(&w->cond, &w->mu, CLOCK_MONOTONIC, &due) != 0) {
            slices--;
        }
    }

    bool over = w->over;
    pthread_mutex_unlock(&w->mu);
    return over;
}

struct job {
    struct sti_task task; /* must be the first member */
    struct storage_waiter w;
    void (*fn)(void *arg);
    void *arg;
};

static void job_run(struct sti_task *task)
{
    struct job *job = (struct job *)(void *)task;
    job->fn(job->arg);
    storage_waiter_end(&job->w);
}

void storage_run(struct fixture *fixture, struct sti_strand *strand, void (*fn)(void *arg),
                 void *arg)
{
    const struct sti_host *host = fixture->conform->host;
    struct job job = {.task = {.run = job_run}, .fn = fn, .arg = arg};

    storage_waiter_init(&job.w);
    if (strand != NULL) {
        host->strand_post(host->ctx, strand, &job.task);
    } else {
        host->post(host->ctx, &job.task);
    }

    CONFORM_EXPECT(storage_waiter_wait(&job.w), "a call did not return within %u s",
                   storage_response_s);
    storage_waiter_fini(&job.w);
}

static void nothing(void *arg)
{
    (void)arg;
}

void storage_settle(struct fixture *fixture)
{
    storage_run(fixture, NULL, nothing, NULL);
}

/* ---- statuses ------------------------------------------------------------------------------- */

int storage_documented(const char *what, int status, const int *list, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        if (list[i] == status) {
            return status;
        }
    }

    CONFORM_EXPECT(status == STI_OK || status == STI_E_NO_MEMORY,
                   "%s ended with %s, which storage.h does not name for it", what,
                   sti_status_name(status));
    return status;
}

int storage_agree(const char *what, int status, const struct sti_err *err)
{
    if (status != STI_OK) {
        CONFORM_EXPECT(err->code == status && err->msg[0] != '\0',
                       "%s returned %s, and its error object says %s \"%s\"", what,
                       sti_status_name(status), sti_status_name(err->code), err->msg);
    }
    return conform_responded(what, status, err);
}

/* ---- the node ------------------------------------------------------------------------------- */

/* Closed partitions are kept, so that late events are detected. */
static struct storage_part *parts;
static pthread_mutex_t parts_mu = PTHREAD_MUTEX_INITIALIZER;

static void started(struct fixture *fixture, struct conform *conform)
{
    fixture->conform = conform;
    storage_response_s = conform->response_s;
    fixture->api = sti_storage_of(&conform->subject);
    fixture->self = conform->subject.self;
    fixture->settings = (struct sti_storage_settings){.struct_size = sizeof fixture->settings,
                                                      .flush_policy = STI_FLUSH_ONROLL,
                                                      .segment_bytes = 16384,
                                                      .flush_interval_ms = 20,
                                                      .index_interval_bytes = 512};
}

void storage_start(struct fixture *fixture, struct conform *conform)
{
    conform_start(conform);
    started(fixture, conform);
}

int storage_try_start(struct fixture *fixture, struct conform *conform)
{
    int rc = conform_try_start(conform);
    if (rc == STI_OK) {
        started(fixture, conform);
    }
    return rc;
}

bool storage_durable(const struct fixture *fixture)
{
    return (fixture->conform->caps & STI_STORAGE_DURABLE) != 0;
}

void storage_stop(struct fixture *fixture)
{
    storage_settle(fixture);
    conform_stop(fixture->conform);
    storage_calls_end();

    while (parts != NULL) {
        struct storage_part *p = parts;
        parts = p->next;
        free(p);
    }
}

void storage_restart(struct fixture *fixture)
{
    struct sti_storage_settings settings = fixture->settings;
    storage_stop(fixture);
    storage_start(fixture, fixture->conform);
    fixture->settings = settings;
}

/* ---- events --------------------------------------------------------------------------------- */

static void on_recovered(void *ctx, const struct sti_batch_header *header)
{
    struct storage_part *p = ctx;

    CONFORM_EXPECT(atomic_load(&p->opening), "a `recovered` event came outside of open");
    CONFORM_EXPECT(header->base_offset >= p->recovered_next,
                   "`recovered` events are not in offset order: %" PRId64 " after %" PRId64,
                   header->base_offset, p->recovered_next - 1);

    p->recovered_next = sti_batch_last_offset(header) + 1;
    (void)atomic_fetch_add(&p->recovered_count, 1);

    if (p->on_recovered != NULL) {
        p->on_recovered(p, header);
    }
}

static void on_synced(void *ctx, int64_t synced_end)
{
    struct storage_part *p = ctx;

    CONFORM_EXPECT(!atomic_load(&p->closed), "a `synced` event came after close had returned");
    CONFORM_EXPECT(atomic_fetch_add(&p->inside_synced, 1) == 0,
                   "two `synced` events of one partition at a time");

    atomic_store(&p->synced, synced_end);
    (void)atomic_fetch_add(&p->synced_count, 1);

    if (p->on_synced != NULL) {
        p->on_synced(p, synced_end);
    }
    (void)atomic_fetch_sub(&p->inside_synced, 1);
}

static void on_syncing(void *ctx, uint32_t flags)
{
    struct storage_part *p = ctx;
    int step = (flags & STI_SYNCING_BEGINS) != 0 ? 1 : -1;

    CONFORM_EXPECT(!atomic_load(&p->closed), "a `syncing` event came after close had returned");
    CONFORM_EXPECT(atomic_fetch_add(&p->syncs[(flags & STI_SYNCING_AWAITED) != 0], step) + step >=
                       0,
                   "a `syncing` event ended a sync that had not begun");
}

static void on_failed(void *ctx, const struct sti_err *err)
{
    struct storage_part *p = ctx;

    CONFORM_EXPECT(!atomic_load(&p->closed), "a `failed` event came after close had returned");
    CONFORM_EXPECT(atomic_fetch_add(&p->inside_failed, 1) == 0,
                   "two `failed` events of one partition at a time");
    CONFORM_EXPECT(err != NULL && err->code != STI_OK && err->msg[0] != '\0',
                   "a `failed` event does not say by what");

    atomic_store(&p->failed_code, err->code);
    (void)atomic_fetch_add(&p->failed_count, 1);
    (void)atomic_fetch_sub(&p->inside_failed, 1);
}

static void on_corruption(void *ctx, const struct sti_err *err)
{
    struct storage_part *p = ctx;

    CONFORM_EXPECT(!atomic_load(&p->closed), "a `damaged` event came after close had returned");
    CONFORM_EXPECT(atomic_fetch_add(&p->inside_corrupt, 1) == 0,
                   "two `damaged` events of one partition at a time");
    CONFORM_EXPECT(err != NULL && err->code == STI_E_DATA_LOSS && err->msg[0] != '\0',
                   "a `damaged` event does not say what is corrupt");
    CONFORM_CHECK(atomic_load(&p->opening) || p->part == NULL ||
                  (storage_state(p).flags & STI_STORAGE_STATE_DAMAGED) != 0);

    (void)atomic_fetch_add(&p->corrupt_count, 1);
    (void)atomic_fetch_sub(&p->inside_corrupt, 1);
}

/* ---- open, close, remove, list -------------------------------------------------------------- */

static struct sti_partition_id id_of(const char *topic, int32_t partition, uint8_t topic_id)
{
    struct sti_partition_id id = {.struct_size = sizeof id, .partition = partition, .topic = topic};
    memset(id.topic_id, topic_id, sizeof id.topic_id);
    return id;
}

struct open_call {
    struct fixture *fixture;
    struct sti_storage_open args;
    struct sti_storage_partition **part;
    struct sti_storage_state *state;
    struct sti_err err;
    int rc;
};

static void open_run(void *arg)
{
    struct open_call *call = arg;
    call->rc = call->fixture->api->open(call->fixture->self, &call->args, call->part, call->state,
                                        &call->err);
}

static int open_part(struct fixture *fixture, struct storage_part *p, const char *topic,
                     int32_t partition, uint8_t topic_id, uint32_t flags, struct storage_part **out)
{
    struct sti_partition_id id = id_of(topic, partition, topic_id);

    p->fixture = fixture;
    p->opened = (struct sti_storage_state){.struct_size = sizeof p->opened};
    p->events = (struct sti_storage_events){.struct_size = sizeof p->events,
                                            .recovered = on_recovered,
                                            .synced = on_synced,
                                            .failed = on_failed,
                                            .damaged = on_corruption,
                                            .syncing = on_syncing};
    atomic_store(&p->opening, true);

    struct open_call call = {.fixture = fixture,
                             .args = {.struct_size = sizeof call.args,
                                      .flags = flags,
                                      .id = &id,
                                      .settings = &fixture->settings,
                                      .events = &p->events,
                                      .events_ctx = p},
                             .part = &p->part,
                             .state = &p->opened};
    *out = NULL;
    storage_run(fixture, NULL, open_run, &call);
    atomic_store(&p->opening, false);

    int rc = STORAGE_DOCUMENTED("open", storage_agree("open", call.rc, &call.err),
                                STI_E_ALREADY_EXISTS, STI_E_NOT_FOUND, STI_E_DATA_LOSS, STI_E_IO,
                                STI_E_DISK_FULL, STI_E_IN_USE, STI_E_RESOURCE_EXHAUSTED,
                                STI_E_UNSUPPORTED, STI_E_INVALID_ARGUMENT);
    if (rc != STI_OK && rc != STI_E_DATA_LOSS) {
        CONFORM_EXPECT(p->part == NULL, "a failed open left a partition");
        free(p);
        return rc;
    }

    CONFORM_EXPECT(p->part != NULL, "open returned %s without a partition", sti_status_name(rc));
    CONFORM_EQ(rc == STI_E_DATA_LOSS, (p->opened.flags & STI_STORAGE_STATE_DAMAGED) != 0);
    p->open_status = rc;
    fixture->conform->host->strand_init(fixture->conform->host->ctx, &p->strand);
    *out = p;
    return rc;
}

static struct storage_part *part_new(void)
{
    struct storage_part *p = xcalloc(1, sizeof *p);
    return p;
}

int storage_open_id(struct fixture *fixture, const char *topic, int32_t partition, uint8_t topic_id,
                    uint32_t flags, struct storage_part **out)
{
    return open_part(fixture, part_new(), topic, partition, topic_id, flags, out);
}

int storage_open_hooked(struct fixture *fixture, const char *topic, uint8_t topic_id,
                        uint32_t flags,
                        void (*on_recovered_batch)(struct storage_part *p,
                                                   const struct sti_batch_header *header),
                        void *user, struct storage_part **out)
{
    struct storage_part *p = part_new();
    p->on_recovered = on_recovered_batch;
    p->user = user;
    return open_part(fixture, p, topic, 0, topic_id, flags, out);
}

int storage_open(struct fixture *fixture, const char *topic, uint32_t flags,
                 struct storage_part **out)
{
    return storage_open_id(fixture, topic, 0, (uint8_t)topic[0], flags, out);
}

struct storage_part *storage_created(struct fixture *fixture, const char *topic)
{
    struct storage_part *p;

    CONFORM_STATUS(storage_open(fixture, topic, STI_STORAGE_CREATE, &p), STI_OK);
    CONFORM_CHECK(p != NULL);
    CONFORM_EQ(p->opened.written_end, 0);
    CONFORM_EQ(p->opened.log_start, 0);
    CONFORM_EQ(p->opened.last_epoch, -1);
    CONFORM_EQ(p->opened.bytes, 0);
    CONFORM_EQ(p->opened.flags, 0);
    return p;
}

struct storage_part *storage_opened(struct fixture *fixture, const char *topic)
{
    struct storage_part *p;
    CONFORM_STATUS(storage_open(fixture, topic, 0, &p), STI_OK);
    return p;
}

struct close_call {
    struct storage_part *p;
    struct sti_err err;
    int rc;
};

static void close_run(void *arg)
{
    struct close_call *call = arg;
    struct fixture *fixture = call->p->fixture;

    call->rc = fixture->api->close(call->p->part, &call->err);
    atomic_store(&call->p->closed, true);
    CONFORM_EXPECT(atomic_load(&call->p->syncs[0]) == 0 && atomic_load(&call->p->syncs[1]) == 0,
                   "close returned, but no `syncing` event has ended a sync that had begun");
    fixture->conform->host->strand_fini(fixture->conform->host->ctx, &call->p->strand);
}

int storage_close(struct storage_part *p)
{
    struct close_call call = {.p = p};

    storage_run(p->fixture, &p->strand, close_run, &call);
    p->part = NULL;

    pthread_mutex_lock(&parts_mu);
    p->next = parts; /* kept until the node ends */
    parts = p;
    pthread_mutex_unlock(&parts_mu);
    return STORAGE_DOCUMENTED("close", storage_agree("close", call.rc, &call.err), STI_E_IO);
}

void storage_closed(struct storage_part *p)
{
    CONFORM_STATUS(storage_close(p), STI_OK);
}

struct remove_call {
    struct fixture *fixture;
    struct sti_partition_id id;
    struct sti_err err;
    int rc;
};

static void remove_run(void *arg)
{
    struct remove_call *call = arg;
    call->rc = call->fixture->api->remove(call->fixture->self, &call->id, &call->err);
}

int storage_remove_id(struct fixture *fixture, const char *topic, int32_t partition,
                      uint8_t topic_id)
{
    struct remove_call call = {.fixture = fixture, .id = id_of(topic, partition, topic_id)};
    storage_run(fixture, NULL, remove_run, &call);
    return STORAGE_DOCUMENTED("remove", storage_agree("remove", call.rc, &call.err), STI_E_IO,
                              STI_E_IN_USE);
}

int storage_remove(struct fixture *fixture, const char *topic)
{
    return storage_remove_id(fixture, topic, 0, (uint8_t)topic[0]);
}

struct list_call {
    struct fixture *fixture;
    int (*visit)(void *arg, const struct sti_partition_id *id);
    void *arg;
    struct sti_err err;
    int rc;
};

static void list_run(void *arg)
{
    struct list_call *call = arg;
    call->rc = call->fixture->api->list(call->fixture->self, call->visit, call->arg, &call->err);
}

int storage_list(struct fixture *fixture,
                 int (*visit)(void *arg, const struct sti_partition_id *id), void *arg)
{
    struct list_call call = {.fixture = fixture, .visit = visit, .arg = arg};
    storage_run(fixture, NULL, list_run, &call);
    return call.rc;
}

/* ---- calls that return their status --------------------------------------------------------- */

struct sti_storage_state storage_state(struct storage_part *p)
{
    struct sti_storage_state state;
    memset(&state, 0xa5, sizeof state);
    state.struct_size = sizeof state;
    p->fixture->api->state(p->part, &state);
    return state;
}

/* The arguments and results of a synchronous call. */
struct plain_call {
    struct storage_part *p;
    const struct sti_storage_settings *settings;
    int64_t in, *out_a, *out_b;
    uint64_t *bytes;
    const char *name;
    const void *data;
    void **got;
    size_t len, *got_len;
    struct sti_storage_usage usage;
    struct sti_err err;
    int rc;
};

static void space_run(void *arg)
{
    struct plain_call *call = arg;
    call->usage.struct_size = sizeof call->usage;
    call->p->fixture->api->usage(call->p->part, &call->usage);
}

struct sti_storage_usage storage_usage(struct storage_part *p)
{
    struct plain_call call = {.p = p};
    storage_run(p->fixture, NULL, space_run, &call);
    return call.usage;
}

static void configure_run(void *arg)
{
    struct plain_call *call = arg;
    call->rc = call->p->fixture->api->configure(call->p->part, call->settings, &call->err);
}

int storage_configure(struct storage_part *p, const struct sti_storage_settings *settings)
{
    struct plain_call call = {.p = p, .settings = settings};
    storage_run(p->fixture, &p->strand, configure_run, &call);
    return STORAGE_DOCUMENTED("configure", storage_agree("configure", call.rc, &call.err),
                              STI_E_UNSUPPORTED);
}

static void time_run(void *arg)
{
    struct plain_call *call = arg;
    call->rc = call->p->fixture->api->offset_for_time(call->p->part, call->in, call->out_a,
                                                      call->out_b, &call->err);
}

int storage_time(struct storage_part *p, int64_t timestamp, int64_t *offset, int64_t *found)
{
    struct plain_call call = {.p = p, .in = timestamp, .out_a = offset, .out_b = found};
    storage_run(p->fixture, NULL, time_run, &call);
    return STORAGE_DOCUMENTED("offset_for_time",
                              storage_agree("offset_for_time", call.rc, &call.err), STI_E_NOT_FOUND,
                              STI_E_IO, STI_E_DATA_LOSS, STI_E_RESOURCE_EXHAUSTED);
}

struct headers_call {
    struct storage_part *p;
    int64_t offset, end_offset;
    int (*visit)(void *arg, const struct sti_batch_header *header);
    void *arg;
    struct sti_err err;
    int rc;
};

static void headers_run(void *arg)
{
    struct headers_call *call = arg;
    call->rc = call->p->fixture->api->headers(call->p->part, call->offset, call->end_offset,
                                              call->visit, call->arg, &call->err);
}

int storage_headers(struct storage_part *p, int64_t offset, int64_t end_offset,
                    int (*visit)(void *arg, const struct sti_batch_header *header), void *arg)
{
    struct headers_call call = {
        .p = p, .offset = offset, .end_offset = end_offset, .visit = visit, .arg = arg};
    storage_run(p->fixture, NULL, headers_run, &call);
    return call.rc;
}

static void truncate_run(void *arg)
{
    struct plain_call *call = arg;
    call->rc = call->p->fixture->api->truncate(call->p->part, call->in, &call->err);
}

int storage_truncate(struct storage_part *p, int64_t offset)
{
    struct plain_call call = {.p = p, .in = offset};
    storage_run(p->fixture, &p->strand, truncate_run, &call);
    return STORAGE_DOCUMENTED("truncate", storage_agree("truncate", call.rc, &call.err), STI_E_IO,
                              STI_E_DISK_FULL, STI_E_INVALID_ARGUMENT, STI_E_RESOURCE_EXHAUSTED);
}

static void reset_run(void *arg)
{
    struct plain_call *call = arg;
    call->rc = call->p->fixture->api->reset(call->p->part, call->in, &call->err);
}

int storage_reset(struct storage_part *p, int64_t offset)
{
    struct plain_call call = {.p = p, .in = offset};
    storage_run(p->fixture, &p->strand, reset_run, &call);
    return STORAGE_DOCUMENTED("reset", storage_agree("reset", call.rc, &call.err), STI_E_IO,
                              STI_E_DISK_FULL, STI_E_INVALID_ARGUMENT, STI_E_RESOURCE_EXHAUSTED);
}

static void roll_run(void *arg)
{
    struct plain_call *call = arg;
    call->rc = call->p->fixture->api->roll(call->p->part, &call->err);
}

int storage_roll(struct storage_part *p)
{
    struct plain_call call = {.p = p};
    storage_run(p->fixture, &p->strand, roll_run, &call);
    return STORAGE_DOCUMENTED("roll", storage_agree("roll", call.rc, &call.err), STI_E_IO,
                              STI_E_DISK_FULL, STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY);
}

struct stage_call {
    struct storage_part *p;
    int64_t from, to;
    struct sti_storage_partition *staged;
    struct sti_err err;
    int rc;
};

static void stage_run(void *arg)
{
    struct stage_call *call = arg;
    call->rc = call->p->fixture->api->stage(call->p->part, &call->from, &call->to, &call->staged,
                                            &call->err);
}

static void replace_run(void *arg)
{
    struct stage_call *call = arg;
    call->rc = call->p->fixture->api->replace(call->p->part, call->staged, &call->err);
}

/* Destroy the strand of a partition. This must be the last task on that strand. */
static void strand_end(void *arg)
{
    struct storage_part *p = arg;
    p->fixture->conform->host->strand_fini(p->fixture->conform->host->ctx, &p->strand);
}

int storage_rewrite(struct storage_part *p, struct storage_model *m, int64_t from, int64_t to,
                    bool copy)
{
    struct stage_call call = {.p = p, .from = from, .to = to};

    storage_run(p->fixture, NULL, stage_run, &call);
    int rc =
        STORAGE_DOCUMENTED("stage", storage_agree("stage", call.rc, &call.err), STI_E_NOT_FOUND,
                           STI_E_IO, STI_E_DISK_FULL, STI_E_RESOURCE_EXHAUSTED);
    if (rc != STI_OK) {
        return rc;
    }

    CONFORM_CHECK(call.from <= from && call.to > from && call.staged != NULL);
    struct storage_model all = {0};
    storage_model_rewrite(m, call.from, call.to, copy, &all);
    struct storage_part staged = {.fixture = p->fixture, .part = call.staged};
    p->fixture->conform->host->strand_init(p->fixture->conform->host->ctx, &staged.strand);

    for (size_t i = storage_model_find(&all, call.from); i < storage_model_find(&all, call.to);
         i++) {
        CONFORM_STATUS(storage_append(&staged, &all.batches[i], 1, NULL), STI_OK);
    }

    CONFORM_EQ(storage_state(&staged).written_end, call.to);
    storage_run(p->fixture, &staged.strand, strand_end, &staged);

    if (p->on_staged != NULL) {
        p->on_staged(p, call.from, call.to);
    }

    storage_run(p->fixture, &p->strand, replace_run, &call);
    rc =
        STORAGE_DOCUMENTED("replace", storage_agree("replace", call.rc, &call.err),
                           STI_E_PRECONDITION, STI_E_IO, STI_E_DISK_FULL, STI_E_RESOURCE_EXHAUSTED);

    struct storage_model other = rc == STI_OK ? *m : all;
    if (rc == STI_OK) {
        *m = all;
    }

    storage_model_fini(&other);
    return rc;
}

static void trim_run(void *arg)
{
    struct plain_call *call = arg;
    call->rc = call->p->fixture->api->trim(call->p->part, call->in, &call->err);
}

int storage_trim(struct storage_part *p, int64_t new_start)
{
    struct plain_call call = {.p = p, .in = new_start};
    storage_run(p->fixture, &p->strand, trim_run, &call);
    return STORAGE_DOCUMENTED("trim", storage_agree("trim", call.rc, &call.err),
                              STI_E_OFFSET_OUT_OF_RANGE, STI_E_IO, STI_E_DISK_FULL);
}

static void segment_run(void *arg)
{
    struct plain_call *call = arg;
    call->rc = call->p->fixture->api->segment(call->p->part, call->in, call->out_a, call->bytes,
                                              call->out_b);
}

int storage_segment(struct storage_part *p, int64_t offset, int64_t *end_offset, uint64_t *bytes,
                    int64_t *max_timestamp)
{
    struct plain_call call = {
        .p = p, .in = offset, .out_a = end_offset, .bytes = bytes, .out_b = max_timestamp};
    storage_run(p->fixture, &p->strand, segment_run, &call);
    return STORAGE_DOCUMENTED("segment", call.rc, STI_E_NOT_FOUND);
}

static void blob_put_run(void *arg)
{
    struct plain_call *call = arg;
    call->rc = call->p->fixture->api->blob_put(call->p->part, call->name, call->data, call->len,
                                               &call->err);
}

int storage_blob_put(struct storage_part *p, const char *name, const void *data, size_t len)
{
    struct plain_call call = {.p = p, .name = name, .data = data, .len = len};
    storage_run(p->fixture, NULL, blob_put_run, &call);
    return STORAGE_DOCUMENTED("blob_put", storage_agree("blob_put", call.rc, &call.err), STI_E_IO,
                              STI_E_DISK_FULL, STI_E_INVALID_ARGUMENT, STI_E_RESOURCE_EXHAUSTED);
}

static void blob_get_run(void *arg)
{
    struct plain_call *call = arg;
    call->rc = call->p->fixture->api->blob_get(call->p->part, call->name, call->got, call->got_len,
                                               &call->err);
}

int storage_blob_get(struct storage_part *p, const char *name, void **data, size_t *len)
{
    struct plain_call call = {.p = p, .name = name, .got = data, .got_len = len};

    *data = NULL;
    *len = 0;
    storage_run(p->fixture, NULL, blob_get_run, &call);
    return STORAGE_DOCUMENTED("blob_get", storage_agree("blob_get", call.rc, &call.err),
                              STI_E_NOT_FOUND, STI_E_IO, STI_E_INVALID_ARGUMENT,
                              STI_E_RESOURCE_EXHAUSTED);
}
