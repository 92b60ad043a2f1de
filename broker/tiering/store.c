/* store.c -- requests to the object store, and the probe that tells whether it works.
 *
 * The first use of a store writes a *marker*, store/ID, and commits its ID. A node that does not
 * find the marker has a wrong bucket, prefix or folder. It changes nothing there, and never takes a
 * missing object for lost data.
 *
 * After a failed request no job starts until a probe has found the marker again. So an outage costs
 * one small request every few seconds, however many partitions wait.
 *
 * The store decides the size of a *large get*: the rest of a manifest, page or index, or a block
 * that exceeds a piece. Large gets take turns, so that their buffers have a bound.
 */
#include <inttypes.h>
#include <stdlib.h>

#include "broker/tiering/internal.h"
#include "lib/base/xalloc.h"

enum operation { PUT, GET, LIST, REMOVE };

enum {
    TIMEOUT_MS = 30000, /* of a request, plus the time for its bytes */
    BYTES_PER_MS = 256, /* the lowest rate that is expected of a transfer */
    LIST_MS = 600000,
    PROBE_MS = 10000,
    FIRST_GET = 128 << 10,      /* most manifests and indexes need only this one request */
    LARGE_BYTES_MAX = 64 << 20, /* of all large gets in progress, unless there is only one */
    PROBE_PAUSE_US = 250000,
    PROBE_DOUBLINGS = 4,
    WAKE_US_PER_LOG = 2, /* the periodic task visits every log, so it must not run too often */
    CORRUPTION_SHOWN = 6 /* /ready shows corruption for this many times remote_delete_delay_ms */
};

void tier_wake(struct broker_tiering *tiering)
{
    if (atomic_load(&tiering->started)) {
        broker_periodic_task_schedule(&tiering->periodic_task,
                                      sti_now_us(tiering->broker->host) +
                                          (uint64_t)atomic_load(&tiering->log_count) *
                                              WAKE_US_PER_LOG);
    }
}

/* ---- requests -------------------------------------------------------------------------------- */

static void step_run(struct sti_task *task)
{
    struct tier_io *io = STI_CONTAINER_OF(task, struct tier_io, task);
    io->next(io);
}

void tier_continue(struct tier_io *io, int status, tier_step *next)
{
    const struct sti_host *host = io->tiering->broker->host;
    io->status = status;
    io->next = next;
    io->task.run = step_run;
    host->post(host->ctx, &io->task);
}

static void call_done(struct sti_objects_call *call, int status, const struct sti_err *err)
{
    struct tier_io *io = STI_CONTAINER_OF(call, struct tier_io, call);
    struct broker_tiering *tiering = io->tiering;
    bool failed =
        status == STI_E_UNAVAILABLE || (status == STI_E_TIMED_OUT && !io->has_short_timeout);

    pthread_mutex_lock(&tiering->store.mu);
    list_remove(&io->node);
    tiering->store.ready = tiering->store.ready && !failed;
    pthread_mutex_unlock(&tiering->store.mu);

    if (status != STI_OK) {
        sti_err_set(&io->err, status, "%s", err != NULL ? err->msg : sti_status_text(status));
    }

    if (failed) {
        sti_metric_add(tiering->metrics.failures, 1);
        tier_wake(tiering);
    }
    tier_continue(io, status, io->next);
}

/* Start the request in io->call, whose timeout and other inputs are set. */
static void call_start(struct tier_io *io, enum operation operation, tier_step *next)
{
    struct broker_tiering *tiering = io->tiering;
    struct tier_store *store = &tiering->store;
    uint64_t now_us = sti_now_us(tiering->broker->host);

    /* Work for a client must not outlast the deadline of its request. */
    int rc = io->request == NULL ? STI_OK : broker_request_status_at(io->request, now_us);
    if (rc == STI_OK) {
        uint64_t left_ms = (broker_deadline_us(io->request) - now_us) / 1000 + 1;
        io->has_short_timeout = left_ms < io->call.timeout_ms;
        io->call.timeout_ms = (uint32_t)MIN(io->call.timeout_ms, left_ms);
    }

    io->call.struct_size = sizeof io->call;
    io->call.done = call_done;
    io->next = next;

    pthread_mutex_lock(&store->mu);
    io->objects = store->objects;
    const struct sti_objects *vt = sti_objects_of(&io->objects);

    if (rc != STI_OK) {
        sti_err_set(&io->err, rc, "%s", sti_status_text(rc));
    } else if (store->stopping) {
        rc = sti_err_set(&io->err, STI_E_CANCELLED, "this node is stopping");
    } else if (vt == NULL) {
        rc = sti_err_set(&io->err, STI_E_UNAVAILABLE,
                         "node %d has no object store: add the plugin objects_s3 or objects_folder",
                         tiering->broker->host->node->node_id);
    } else if (operation == PUT) {
        rc = vt->put(store->objects.self, &io->call, &io->err);
    } else if (operation == GET) {
        rc = vt->get(store->objects.self, &io->call, &io->err);
    } else if (operation == LIST) {
        rc = vt->list(store->objects.self, &io->call, &io->err);
    } else {
        rc = vt->remove(store->objects.self, &io->call, &io->err);
    }

    if (rc == STI_OK) {
        list_push_back(&store->calls, &io->node);
        sti_metric_add(tiering->metrics.requests[operation], 1);
    }
    pthread_mutex_unlock(&store->mu);

    if (rc != STI_OK) {
        tier_continue(io, rc, next);
    }
}

static uint32_t timeout_of(uint64_t bytes)
{
    return TIMEOUT_MS + (uint32_t)(bytes / BYTES_PER_MS);
}

void tier_put(struct tier_io *io, const struct sti_slice *slices, uint32_t count, tier_step *next)
{
    io->call = (struct sti_objects_call){.timeout_ms = timeout_of(sti_slices_len(slices, count)),
                                         .key = io->key,
                                         .slices = slices,
                                         .slice_count = count};
    call_start(io, PUT, next);
}

void tier_put_data(struct tier_io *io, uint8_t *data, size_t len, tier_step *next)
{
    free(io->data);
    io->data = data;
    io->slice = sti_slice_borrow(data, len);

    if (data == NULL) {
        tier_continue(io, sti_err_set(&io->err, STI_E_NO_MEMORY, "out of memory"), next);
    } else {
        tier_put(io, &io->slice, 1, next);
    }
}

void tier_list(struct tier_io *io,
               void (*visit)(struct sti_objects_call *call, const char *key, uint64_t len),
               tier_step *next)
{
    io->call = (struct sti_objects_call){.timeout_ms = LIST_MS, .key = io->key, .visit = visit};
    call_start(io, LIST, next);
}

void tier_remove(struct tier_io *io, tier_step *next)
{
    io->call = (struct sti_objects_call){.timeout_ms = TIMEOUT_MS, .key = io->key};
    call_start(io, REMOVE, next);
}

/* @locks store->mu held */
static void calls_cancel(struct tier_store *store)
{
    LIST_FOR_EACH (io, &store->calls, struct tier_io, node) {
        sti_objects_of(&io->objects)->cancel(io->objects.self, &io->call);
    }
}

void tier_store_stop(struct broker_tiering *tiering)
{
    struct tier_store *store = &tiering->store;
    pthread_mutex_lock(&store->mu);
    store->stopping = true;
    calls_cancel(store);
    pthread_mutex_unlock(&store->mu);
}

void tier_store_set(struct broker_tiering *tiering, const struct sti_binding *objects)
{
    struct tier_store *store = &tiering->store;
    const struct sti_objects *vt = sti_objects_of(objects);

    pthread_mutex_lock(&store->mu);
    calls_cancel(store);
    store->objects = *objects;
    store->ready = false;
    store->retry_us = 0;
    (void)snprintf(store->location, sizeof store->location, "%s",
                   vt == NULL ? "" : vt->location(objects->self));
    pthread_mutex_unlock(&store->mu);
    tier_wake(tiering);
}

struct sti_binding tier_store_get(struct broker_tiering *tiering, char location[TIER_LOCATION_SIZE])
{
    pthread_mutex_lock(&tiering->store.mu);
    struct sti_binding objects = tiering->store.objects;

    if (location != NULL) {
        memcpy(location, tiering->store.location, TIER_LOCATION_SIZE);
    }
    pthread_mutex_unlock(&tiering->store.mu);
    return objects;
}

/* ---- the marker ------------------------------------------------------------------------------ */

static uint64_t store_id(const struct broker_tiering *tiering)
{
    const struct catalog_image *image = catalog_get(tiering->broker->catalog);
    uint64_t id = image->store_id;
    catalog_unref(image);
    return id;
}

static void marker_key(char *key, size_t size, uint64_t id)
{
    (void)snprintf(key, size, "store/%016" PRIx64, id);
}

static void marker_read(struct tier_io *io)
{
    struct broker_tiering *tiering = io->tiering;

    if (io->status == STI_E_NOT_FOUND && io->marker_id == 0) { /* the cluster has no marker yet */
        io->status = STI_OK;
    } else if (io->status == STI_E_NOT_FOUND) {
        pthread_mutex_lock(&tiering->store.mu);
        io->status = sti_err_set(&io->err, STI_E_UNAVAILABLE,
                                 "%.100s is not the object store of this cluster: it lacks %s; "
                                 "check the bucket and the prefix, or the folder",
                                 tiering->store.location, io->marker);
        tiering->store.ready = false;
        pthread_mutex_unlock(&tiering->store.mu);
        tier_wake(tiering);
    }

    io->after_marker(io);
}

void tier_confirm(struct tier_io *io, tier_step *next)
{
    io->marker_id = store_id(io->tiering);
    io->after_marker = next;
    marker_key(io->marker, sizeof io->marker, io->marker_id);

    /* It may wait behind the downloads of the cache, which must not make an upload fail. */
    bool is_quick = io == &io->tiering->store.probe || io->request != NULL;
    uint64_t cache_bytes = MIN(io->tiering->cache_bytes_max, TIER_OBJECT_BYTES);
    io->call =
        (struct sti_objects_call){.timeout_ms = is_quick ? PROBE_MS : timeout_of(cache_bytes),
                                  .key = io->marker,
                                  .buffer = &io->byte,
                                  .len = 1};
    call_start(io, GET, marker_read);
}

/* ---- fetching -------------------------------------------------------------------------------- */

void tier_io_clear(struct tier_io *io)
{
    tier_manifest_clear(&io->manifest);
    streamit__internal__remote_index__free_unpacked(io->index, NULL);
    free(io->data);
    io->index = NULL;
    io->data = NULL;
}

static void fetch_received(struct tier_io *io);

/* Get `len` more bytes behind the io->len that are there. */
static void fetch_more(struct tier_io *io, uint64_t len)
{
    uint8_t *data = realloc(io->data, io->len + len);
    if (data == NULL) {
        tier_continue(io, sti_err_set(&io->err, STI_E_NO_MEMORY, "out of memory"), fetch_received);
        return;
    }

    uint64_t pos =
        io->kind == TIER_BLOCKS ? tier_block_pos(io->blocks_of, io->first_block) : io->len;
    io->data = data;
    io->call = (struct sti_objects_call){.timeout_ms = timeout_of(len),
                                         .key = io->key,
                                         .buffer = data + io->len,
                                         .pos = pos,
                                         .len = len};
    call_start(io, GET, fetch_received);
}

static void large_start(struct tier_io *io)
{
    fetch_more(io, io->large_len);
}

/* End the turn of `io` if it has one, queue its next large get unless `len` is 0, and start those
 * that fit. */
static void large_next(struct tier_io *io, uint64_t len)
{
    struct tier_store *store = &io->tiering->store;

    pthread_mutex_lock(&store->mu);
    store->large_bytes -= io->large_len;
    io->large_len = len;

    if (len > 0) {
        list_push_back(&store->large_gets, &io->node);
    }

    LIST_FOR_EACH_SAFE (first, &store->large_gets, struct tier_io, node) {
        if (store->large_bytes > 0 && store->large_bytes + first->large_len > LARGE_BYTES_MAX) {
            break;
        }
        store->large_bytes += first->large_len;
        list_remove(&first->node);
        tier_continue(first, STI_OK, large_start);
    }
    pthread_mutex_unlock(&store->mu);
}

static void fetch_attempt(struct tier_io *io)
{
    uint64_t len = io->kind != TIER_BLOCKS
                       ? FIRST_GET
                       : tier_block_pos(io->blocks_of, io->first_block + io->block_count) -
                             tier_block_pos(io->blocks_of, io->first_block);

    io->tries++;
    io->len = 0;
    (len > TIER_PIECE_BYTES ? large_next : fetch_more)(io, len);
}

/* Decode and check what was received. */
static bool fetch_is_intact(struct tier_io *io)
{
    if (io->kind == TIER_BLOCKS) {
        io->intact = tier_blocks_check(io->blocks_of, io->first_block, io->data, io->len);
        return io->intact > 0;
    }

    if (io->kind == TIER_INDEX) {
        io->index = tier_index_decode(&io->object, io->data, io->len);
        return io->index != NULL;
    }
    return tier_manifest_decode(io->kind, &io->object, io->data, io->len, &io->manifest);
}

/* The object was bad twice, and the marker was looked up. */
static void fetch_failed(struct tier_io *io)
{
    if (io->status == STI_OK) {
        io->status = sti_err_set(&io->err, STI_E_DATA_LOSS, "%s: %.200s",
                                 io->missing ? "missing" : "corrupted", io->key);
    }
    io->after_fetch(io);
}

static void fetch_received(struct tier_io *io)
{
    if (io->status == STI_OK) {
        uint64_t total = io->call.object_len;
        uint64_t len = MIN(io->call.len, total - MIN(total, io->call.pos));
        sti_metric_add(io->tiering->metrics.downloaded, len);

        io->len += len;
        if (io->kind != TIER_BLOCKS && io->call.pos == 0 && io->len < total &&
            total <= (io->kind == TIER_MANIFEST ? TIER_MANIFEST_BYTES : TIER_LIST_BYTES)) {
            large_next(io, total - io->len);
            return;
        }
    }

    io->missing = io->status == STI_E_NOT_FOUND;
    bool bad = io->missing || io->status == STI_E_OFFSET_OUT_OF_RANGE ||
               io->status == STI_E_INVALID_ARGUMENT ||
               (io->status == STI_OK && !fetch_is_intact(io));
    if (bad || io->kind != TIER_BLOCKS || io->status != STI_OK) {
        free(io->data);
        io->data = NULL;
    }

    if (io->large_len > 0) {
        large_next(io, 0);
    }

    if (!bad) {
        io->after_fetch(io);
    } else if (io->tries < 2) {
        fetch_attempt(io);
    } else {
        tier_confirm(io, fetch_failed);
    }
}

void tier_fetch(struct tier_io *io, enum tier_kind kind, const char *folder, int32_t partition,
                const struct tier_object *object, tier_step *next)
{
    tier_key(io->key, kind, folder, partition, object);
    io->kind = kind;
    io->object = *object;
    io->after_fetch = next;
    io->tries = 0;
    tier_io_clear(io);
    fetch_attempt(io);
}

void tier_fetch_blocks(struct tier_io *io, const char *folder, int32_t partition,
                       const struct tier_object *object, const tier_index *index, size_t first,
                       size_t count, tier_step *next)
{
    io->blocks_of = index;
    io->first_block = first;
    io->block_count = count;
    tier_fetch(io, TIER_BLOCKS, folder, partition, object, next);
}

static const char *const alarm_conditions[TIER_ALARMS] = {"remote_data", "remote_set_aside"};

void tier_alarm(struct broker_tiering *tiering, enum tier_alarm alarm, const char *message)
{
    const struct sti_host *host = tiering->broker->host;
    atomic_store(&tiering->alarm_until_us[alarm],
                 sti_now_us(host) +
                     (uint64_t)tiering->conf->delete_delay_ms * CORRUPTION_SHOWN * 1000u);
    host->health(host->ctx, alarm_conditions[alarm], STI_HEALTH_DEGRADED, message);
}

bool tier_alarms_expire(struct broker_tiering *tiering, uint64_t now_us)
{
    const struct sti_host *host = tiering->broker->host;
    bool shown = false;
    for (int i = 0; i < TIER_ALARMS; i++) {
        uint64_t until_us = atomic_load(&tiering->alarm_until_us[i]);
        if (until_us != 0 && now_us >= until_us &&
            atomic_compare_exchange_strong(&tiering->alarm_until_us[i], &until_us, 0)) {
            host->health(host->ctx, alarm_conditions[i], STI_HEALTH_OK, "");
        } else if (until_us != 0) {
            shown = true;
        }
    }
    return shown;
}

void tier_report_corruption(struct tier_io *io, const char *topic, int32_t partition, int64_t from,
                            int64_t to)
{
    struct broker_tiering *tiering = io->tiering;
    const struct sti_host *host = tiering->broker->host;
    const char *name = strrchr(io->key, '/');

    io->status = sti_err_set(
        &io->err, STI_E_DATA_LOSS,
        "%.80s-%d: offsets %" PRId64 " to %" PRId64
        " cannot be read from the object store: %s%.64s is %s",
        topic, partition, from, to - 1, io->key[0] == 'm' ? "the manifest " : "",
        name == NULL ? io->key : name + 1, io->missing ? "missing or incomplete" : "corrupted");
    sti_metric_add(tiering->metrics.corruption, 1);
    sti_log(host, STI_LOG_ERROR, "remote_damage", io->err.msg, STI_F_STR("topic", topic),
            STI_F_INT("partition", partition), STI_F_INT("from_offset", from),
            STI_F_INT("to_offset", to), STI_F_STR("key", io->key));
    tier_alarm(tiering, TIER_ALARM_CORRUPTION, io->err.msg);
}

/* ---- the probe ------------------------------------------------------------------------------- */

/* End a probe. @param verified  the ID of the marker that it has found */
static void probe_end(struct tier_io *io, uint64_t verified)
{
    struct broker_tiering *tiering = io->tiering;
    struct tier_store *store = &tiering->store;
    const struct sti_host *host = tiering->broker->host;
    bool works = io->status == STI_OK;

    if (works) {
        sti_err_clear(&io->err);
    }

    /* This frees only the buffers. The status and the error stay valid. */
    tier_io_clear(io);
    if (io->status != STI_E_CANCELLED && (!works || store->failure.code != STI_OK)) {
        host->health(host->ctx, "object_store", works ? STI_HEALTH_OK : STI_HEALTH_DEGRADED,
                     io->err.msg);
    }
    if (io->status != STI_E_CANCELLED && io->status != store->failure.code) {
        sti_log(host, works ? STI_LOG_INFO : STI_LOG_ERROR,
                works ? "object_store_works" : "object_store_failed",
                works ? "the object store works again" : io->err.msg,
                STI_F_STR("code", sti_status_name(io->status)));
    }

    sti_metric_set(tiering->metrics.store_up, works);

    pthread_mutex_lock(&store->mu);
    store->failure = io->err;
    store->ready = works && io->objects.name == store->objects.name; /* a reload may intervene */
    store->verified = verified;
    store->failures = works ? 0 : MIN(store->failures + 1, PROBE_DOUBLINGS);
    store->retry_us = sti_now_us(host) + ((uint64_t)PROBE_PAUSE_US << store->failures);
    store->probing = false;
    pthread_mutex_unlock(&store->mu);

    tier_wake(tiering);
    sti_work_end(tiering->work);
}

static void probe_read(struct tier_io *io)
{
    probe_end(io, io->marker_id);
}

static void probe_again(struct tier_io *io)
{
    tier_confirm(io, probe_read);
}

static void marker_decided(struct tier_io *io)
{
    struct tier_store *store = &io->tiering->store;
    uint64_t id = store_id(io->tiering);
    bool lost = id != 0 && id != store->candidate; /* another node was first */

    store->candidate = id == 0 ? store->candidate : 0;
    if (lost) {
        tier_remove(io, probe_again);
    } else {
        probe_again(io);
    }
}

static void marker_proposed(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    (void)err;
    tier_continue(&STI_CONTAINER_OF(proposal, struct tier_store, proposal)->probe, status,
                  marker_decided);
}

static void marker_written(struct tier_io *io)
{
    struct tier_store *store = &io->tiering->store;
    size_t len = 0;

    if (io->status != STI_OK) {
        store->candidate = 0;
        probe_end(io, 0);
        return;
    }

    uint8_t *command = catalog_encode_store(store->candidate, "", &len);
    store->proposal.done = marker_proposed;
    broker_propose(io->tiering->broker, &store->proposal, STI_PROPOSAL_FREES_SPACE, command, len);
}

static void marker_create(struct tier_io *io)
{
    static const char text[] = "This object marks the object store of a StreamIt cluster.\n";
    const struct sti_host *host = io->tiering->broker->host;
    struct tier_store *store = &io->tiering->store;
    if (store->candidate != 0) {
        marker_written(io);
        return;
    }

    host->random(host->ctx, &store->candidate, sizeof store->candidate);
    store->candidate |= 1;
    marker_key(io->key, sizeof io->key, store->candidate);
    tier_put_data(io, (uint8_t *)xstrdup(text), strlen(text), marker_written);
}

void tier_store_probe_now(struct broker_tiering *tiering)
{
    pthread_mutex_lock(&tiering->store.mu);
    tiering->store.retry_us = 0;
    pthread_mutex_unlock(&tiering->store.mu);
}

int tier_store_failure(struct broker_tiering *tiering, struct sti_err *err)
{
    pthread_mutex_lock(&tiering->store.mu);
    int rc = tiering->store.failure.code == STI_OK
                 ? STI_OK
                 : sti_err_set(err, STI_E_UNAVAILABLE, "%s", tiering->store.failure.msg);
    pthread_mutex_unlock(&tiering->store.mu);
    return rc;
}

int tier_store_check(struct broker_tiering *tiering, bool needed, struct sti_err *err)
{
    struct tier_store *store = &tiering->store;
    uint64_t id = store_id(tiering);
    bool creates = needed && id == 0;

    pthread_mutex_lock(&store->mu);
    bool ready = store->ready && store->verified == id && !creates;
    bool probes = !ready && !store->probing && sti_now_us(tiering->broker->host) >= store->retry_us;
    store->probing |= probes;
    pthread_mutex_unlock(&store->mu);

    if (probes) {
        sti_work_begin(tiering->work);
        tier_continue(&store->probe, STI_OK, creates ? marker_create : probe_again);
    }

    if (ready) {
        return STI_OK;
    }
    if (tier_store_failure(tiering, err) != STI_OK) {
        return err->code;
    }
    return STI_E_WOULD_BLOCK;
}
