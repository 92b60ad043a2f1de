/* disk.c -- the disks of the simulated machines.
 *
 * The logs are kept by an instance of storage_memory that lives as long as the disk. This file adds
 * the behaviour of a disk: the synced end lags behind the written end, a power failure truncates a
 * log somewhere between the two, and batches can be corrupted. Calls that wait for the disk take
 * simulated time.
 *
 * With --files, the logs are real files of storage_mmap, and this file only tracks which are open.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "sim.h"
#include "streamit/engine.h"

extern const struct sti_plugin sti_plugin_storage_memory, sti_plugin_storage_mmap;

enum { SYNC_US_MAX = 4000, LAZY_US_MAX = 2000000, APPEND_US_MAX = 2000 };
enum { LONG_SCAN = 20 /* offsets */, SCAN_US_MAX = 20000 };

struct conf { /* the same layout as in storage_memory */
    int64_t bytes_max;
};

struct sim_disk {
    struct sim *sim;
    struct conf conf;
    void *store; /* the instance of storage_memory */
    struct log *logs;
    const struct sti_host *host; /* the host of the process that uses the disk */
    uint64_t hangs_until_us;
};

/* An open partition. It is abandoned when its process is killed. */
struct opened {
    struct sti_timer timer; /* completes syncs */
    struct log *log;
    const struct sti_storage_events *events;
    void *events_ctx;
    const struct sti_host *host;
    bool commit, syncing, closed;
};

struct log {
    struct log *next;
    struct sim_disk *disk;
    /* The partition of storage_memory; also the caller's handle. */
    struct sti_storage_partition *part;
    char topic[64];
    uint8_t topic_id[16];
    int32_t partition;
    struct sti_storage_settings settings; /* as given to storage_memory */
    int64_t synced_end;
    unsigned cuts;         /* number of truncations and resets */
    int64_t bad_from, bad; /* the corrupt offsets are [bad_from, bad) */
    struct opened *opened;
};

static struct log *all_logs[512];
static size_t log_count;

#define MEMORY ((const struct sti_storage *)(const void *)sti_plugin_storage_memory.provides[0])

/* Find the log of a partition handle. @return NULL for a staged log */
static struct log *log_find(const struct sti_storage_partition *part)
{
    size_t i = 0;
    while (i < log_count && all_logs[i]->part != part) {
        i++;
    }
    return i < log_count ? all_logs[i] : NULL;
}

static struct log *log_of(const struct sti_storage_partition *part)
{
    struct log *log = log_find(part);
    if (log == NULL) {
        abort();
    }
    return log;
}

static int64_t written_end(const struct log *log)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    MEMORY->state(log->part, &state);
    return state.written_end;
}

void sim_disk_hang(struct sim_disk *disk, uint64_t until_us)
{
    disk->hangs_until_us = until_us;
}

/* The time for which the disk still hangs. */
static uint64_t hang_us(const struct sim_disk *disk)
{
    uint64_t now_us = virtual_host_now_us(disk->sim->vh);
    return disk->hangs_until_us > now_us ? disk->hangs_until_us - now_us : 0;
}

static void take_time(const struct sim_disk *disk, uint64_t max_us)
{
    uint64_t us = hang_us(disk) + sim_random(disk->sim, max_us);
    const struct timespec time = {.tv_sec = (time_t)(us / 1000000),
                                  .tv_nsec = (long)(us % 1000000) * 1000};
    (void)nanosleep(&time, NULL);
}

/* ---- syncs --------------------------------------------------------------------------------- */

static void sync_log(struct log *log)
{
    unsigned cuts = log->cuts;
    int64_t end = written_end(log);
    take_time(log->disk, SYNC_US_MAX);
    if (cuts == log->cuts && end > log->synced_end) {
        log->synced_end = end;
    }
}

static void want_sync(struct opened *o)
{
    if (!o->syncing && !o->closed && written_end(o->log) > o->log->synced_end) {
        o->syncing = true;
        uint64_t delay_us = o->commit ? 0 : sim_random(o->log->disk->sim, LAZY_US_MAX);
        o->host->timer_arm(o->host->ctx, &o->timer, sti_now_us(o->host) + delay_us);
    }
}

static void on_timer(struct sti_task *task)
{
    struct opened *o =
        (struct opened *)(void *)((char *)task - offsetof(struct opened, timer.task));
    sync_log(o->log);
    if (!o->closed && o->events->synced != NULL) {
        o->events->synced(o->events_ctx, o->log->synced_end);
    }
    o->syncing = false;
    want_sync(o);
}

static int on_sync(struct sti_storage_partition *part, struct sti_storage_sync *op)
{
    struct log *log = log_find(part);
    if (log == NULL) {
        return MEMORY->sync(part, op);
    }
    sync_log(log);
    op->synced_end = log->synced_end;
    op->done(op, STI_OK, NULL);
    return STI_OK;
}

/* ---- the vtable ---------------------------------------------------------------------------- */

static struct log *log_new(struct sim_disk *disk, const struct sti_partition_id *id,
                           struct sti_storage_partition *part)
{
    struct log *log = sim_alloc(sizeof *log);
    log->disk = disk;
    log->part = part;
    log->partition = id->partition;
    memcpy(log->topic_id, id->topic_id, sizeof log->topic_id);
    (void)snprintf(log->topic, sizeof log->topic, "%s", id->topic);
    if (log_count == sizeof all_logs / sizeof all_logs[0]) {
        abort();
    }
    all_logs[log_count++] = log;
    log->next = disk->logs;
    disk->logs = log;
    return log;
}

static struct sti_storage_settings in_memory(const struct sti_storage_settings *settings)
{
    struct sti_storage_settings plain = *settings;
    plain.flush_policy = STI_FLUSH_ONROLL;
    return plain;
}

static int on_open(void *self, const struct sti_storage_open *args,
                   struct sti_storage_partition **part, struct sti_storage_state *state,
                   struct sti_err *err)
{
    struct sim_disk *disk = self;
    struct sti_storage_settings settings = in_memory(args->settings);
    struct sti_storage_open plain = *args;
    plain.settings = &settings;
    take_time(disk, SYNC_US_MAX);
    int rc = MEMORY->open(disk->store, &plain, part, state, err);
    if (rc != STI_OK) {
        return rc;
    }
    struct log *log = disk->logs;
    while (log != NULL && log->part != *part) {
        log = log->next;
    }
    if (log == NULL) {
        log = log_new(disk, args->id, *part);
    }
    struct opened *o = sim_alloc(sizeof *o);
    *o = (struct opened){.timer.task.run = on_timer,
                         .log = log,
                         .events = args->events,
                         .events_ctx = args->events_ctx,
                         .host = disk->host,
                         .commit = args->settings->flush_policy == STI_FLUSH_COMMIT};
    log->opened = o;
    log->settings = settings;
    state->synced_end = log->synced_end;
    want_sync(o);
    return log->bad > log->bad_from ? sti_err_set(err, STI_E_DATA_LOSS, "damaged") : STI_OK;
}

static int on_configure(struct sti_storage_partition *part,
                        const struct sti_storage_settings *settings, struct sti_err *err)
{
    struct sti_storage_settings plain = in_memory(settings);
    log_of(part)->opened->commit = settings->flush_policy == STI_FLUSH_COMMIT;
    return MEMORY->configure(part, &plain, err);
}

static void on_state(struct sti_storage_partition *part, struct sti_storage_state *out)
{
    MEMORY->state(part, out);
    const struct log *log = log_of(part);
    out->synced_end = log->synced_end;
    out->flags |= log->bad > log->bad_from ? STI_STORAGE_STATE_DAMAGED : 0u;
}

static int on_append(struct sti_storage_partition *part, struct sti_storage_append *op)
{
    struct log *log = log_find(part);
    if (log == NULL) {
        return MEMORY->append(part, op);
    }
    if (log->bad > log->bad_from) {
        return STI_E_POISONED;
    }
    if (sim_chance(log->disk->sim, 8) || hang_us(log->disk) > 0) {
        if ((op->flags & STI_APPEND_NO_WAIT) != 0) {
            return STI_E_WOULD_BLOCK;
        }
        take_time(log->disk, APPEND_US_MAX);
    }
    int rc = MEMORY->append(part, op);
    want_sync(log->opened);
    return rc;
}

static void cut_at(struct log *log, int64_t end)
{
    log->cuts++;
    log->synced_end = log->synced_end < end ? log->synced_end : end;
    log->bad = log->bad < end ? log->bad : end;
    log->bad_from = log->bad_from < log->bad ? log->bad_from : log->bad;
}

static int on_truncate(struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    struct log *log = log_of(part);
    take_time(log->disk, APPEND_US_MAX);
    int rc = MEMORY->truncate(part, offset, err);
    if (rc == STI_OK) {
        cut_at(log, offset);
    }
    return rc;
}

static int on_reset(struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    struct log *log = log_of(part);
    int rc = MEMORY->reset(part, offset, err);
    if (rc == STI_OK) {
        log->cuts++;
        log->synced_end = log->bad_from = log->bad = offset;
        log->disk->sim->reached[SIM_RESETS] += sim_is_tiered(log->disk->sim, log->topic);
    }
    return rc;
}

/* A new log start is durable at once, and so are the records before it. */
static int on_trim(struct sti_storage_partition *part, int64_t start, struct sti_err *err)
{
    struct log *log = log_of(part);
    take_time(log->disk, SYNC_US_MAX);
    sim_tiers_trim(log->disk->sim, log->topic, log->partition, MEMORY, part, start);
    int rc = MEMORY->trim(part, start, err);
    if (rc == STI_OK && start > log->synced_end) {
        log->synced_end = written_end(log);
    }
    if (rc == STI_OK && log->bad <= start) {
        log->bad_from = log->bad;
    }
    return rc;
}

/* ---- damage -------------------------------------------------------------------------------- */

static int on_read(struct sti_storage_partition *part, struct sti_storage_read *op)
{
    const struct log *log = log_of(part);
    if (log->bad > log->bad_from && op->offset < log->bad) {
        if (op->offset >= log->bad_from) {
            return STI_E_DATA_LOSS;
        }
        op->end_offset = op->end_offset < log->bad_from ? op->end_offset : log->bad_from;
    }
    return MEMORY->read(part, op);
}

static int on_headers(struct sti_storage_partition *part, int64_t offset, int64_t end_offset,
                      int (*visit)(void *arg, const struct sti_batch_header *header), void *arg,
                      struct sti_err *err)
{
    const struct log *log = log_of(part);
    if (log->disk->sim->transactions && end_offset - offset > LONG_SCAN) {
        take_time(log->disk, SCAN_US_MAX); /* calls arrive while the state of producers is loaded */
    }
    bool bad = log->bad > log->bad_from && offset < log->bad && end_offset > log->bad_from;
    int rc = STI_OK;
    if (!bad || offset < log->bad_from) {
        rc = MEMORY->headers(part, offset, bad ? log->bad_from : end_offset, visit, arg, err);
    }
    return rc == STI_OK && bad ? sti_err_set(err, STI_E_DATA_LOSS, "damaged") : rc;
}

static int on_damage(struct sti_storage_partition *part, int64_t *from, int64_t *to)
{
    const struct log *log = log_of(part);
    *from = log->bad_from;
    *to = log->bad;
    return *to > *from ? STI_OK : STI_E_NOT_FOUND;
}

static int on_replace(struct sti_storage_partition *part, struct sti_storage_partition *staged,
                      struct sti_err *err)
{
    struct log *log = log_of(part);
    struct sti_storage_state state = {.struct_size = sizeof state};
    MEMORY->state(staged, &state);
    take_time(log->disk, SYNC_US_MAX);
    int rc = MEMORY->replace(part, staged, err);
    if (rc == STI_OK && state.log_start <= log->bad_from && state.written_end >= log->bad) {
        log->bad_from = log->bad;
    }
    return rc;
}

struct scrub {
    struct sti_task task;
    struct opened *opened;
    struct log *log;
};

/* Report the corruption to the broker, as a scrub would. */
static void tell_damage(struct sti_task *task)
{
    struct scrub *scrub = (struct scrub *)(void *)task;
    const struct opened *o = scrub->log->opened;
    struct sti_err err;
    if (o == scrub->opened && !o->closed) {
        sti_err_set(&err, STI_E_DATA_LOSS, "damaged");
        o->events->damaged(o->events_ctx, &err);
    }
    free(scrub);
}

static int note_batch(void *arg, const struct sti_batch_header *header)
{
    struct log *log = arg;
    log->bad_from = header->base_offset;
    log->bad = sti_batch_last_offset(header) + 1;
    return 1;
}

void sim_disk_damage(struct sim_disk *disk, int32_t partition)
{
    struct sti_err err;
    struct log *log = disk->logs;
    const char *topic = disk->sim->transactions && partition == 0 ? SIM_LATEST : SIM_TOPIC;
    while (log != NULL && (log->partition != partition || strcmp(log->topic, topic) != 0)) {
        log = log->next;
    }
    if (disk->sim->files || log == NULL || log->opened == NULL || log->synced_end == 0 ||
        log->bad > log->bad_from) {
        return;
    }
    struct sti_storage_state state = {.struct_size = sizeof state};
    MEMORY->state(log->part, &state);
    int64_t first = sim_is_tiered(disk->sim, topic) ? state.log_start : 0;
    if (first >= log->synced_end) {
        return;
    }
    int64_t offset = first + (int64_t)sim_random(disk->sim, (uint64_t)(log->synced_end - first));
    int rc = MEMORY->headers(log->part, offset, offset + 1, note_batch, log, &err);
    if (rc == STI_E_OFFSET_OUT_OF_RANGE) {
        return; /* the record was deleted */
    }
    if (rc != 1) {
        abort();
    }
    sim_note(disk->sim, "%s-%d is damaged from offset %lld to %lld of %lld", log->topic,
             (int)partition, (long long)log->bad_from, (long long)log->bad,
             (long long)written_end(log));
    struct scrub *scrub = sim_alloc(sizeof *scrub);
    *scrub = (struct scrub){.task.run = tell_damage, .opened = log->opened, .log = log};
    disk->host->post(disk->host->ctx, &scrub->task);
}

bool sim_disk_damaged(const struct sim_disk *disk)
{
    const struct log *log = disk->logs;
    while (log != NULL && log->bad == log->bad_from) {
        log = log->next;
    }
    return log != NULL;
}

/* ---- the end of a partition ---------------------------------------------------------------- */

static int close_log(struct sti_storage_partition *part, bool sync, struct sti_err *err)
{
    struct log *log = log_of(part);
    struct opened *o = log->opened;
    o->closed = true;
    if (o->host->timer_cancel(o->host->ctx, &o->timer)) {
        o->syncing = false;
    }
    while (o->syncing) {
        take_time(log->disk, 100);
    }
    if (sync) {
        sync_log(log);
    }
    log->opened = NULL;
    free(o);
    return MEMORY->close(part, err);
}

static int on_close(struct sti_storage_partition *part, struct sti_err *err)
{
    return log_find(part) == NULL ? MEMORY->close(part, err) : close_log(part, true, err);
}

static int on_discard(struct sti_storage_partition *part, struct sti_err *err)
{
    return log_find(part) == NULL ? MEMORY->close(part, err) : close_log(part, false, err);
}

static int on_remove(void *self, const struct sti_partition_id *id, struct sti_err *err)
{
    struct sim_disk *disk = self;
    struct log **at = &disk->logs;
    while (*at != NULL &&
           ((*at)->partition != id->partition || strcmp((*at)->topic, id->topic) != 0)) {
        at = &(*at)->next;
    }
    struct log *log = *at;
    int rc = MEMORY->remove(disk->store, id, err);
    if (rc == STI_OK && log != NULL) {
        *at = log->next;
        size_t i = 0;
        while (all_logs[i] != log) {
            i++;
        }
        all_logs[i] = all_logs[--log_count];
        free(log);
    }
    return rc;
}

static int on_list(void *self, int (*visit)(void *arg, const struct sti_partition_id *id),
                   void *arg, struct sti_err *err)
{
    return MEMORY->list(((struct sim_disk *)self)->store, visit, arg, err);
}

static int on_space(void *self, struct sti_storage_space *out, struct sti_err *err)
{
    return MEMORY->space(((struct sim_disk *)self)->store, out, err);
}

static struct sti_storage vtable;
const struct sti_storage *sim_disk_storage = &vtable;

static void vtable_init(void)
{
    vtable = *MEMORY;
    vtable.iface.caps |= STI_STORAGE_DURABLE;
    vtable.open = on_open;
    vtable.configure = on_configure;
    vtable.state = on_state;
    vtable.append = on_append;
    vtable.sync = on_sync;
    vtable.truncate = on_truncate;
    vtable.reset = on_reset;
    vtable.trim = on_trim;
    vtable.close = on_close;
    vtable.discard = on_discard;
    vtable.remove = on_remove;
    vtable.list = on_list;
    vtable.space = on_space;
    vtable.read = on_read;
    vtable.headers = on_headers;
    vtable.damage = on_damage;
    vtable.replace = on_replace;
}

/* ---- real files ---------------------------------------------------------------------------- */

#define FILES ((const struct sti_storage *)(const void *)sti_plugin_storage_mmap.provides[0])

static struct sim *files_sim;

static int files_open(void *self, const struct sti_storage_open *args,
                      struct sti_storage_partition **part, struct sti_storage_state *state,
                      struct sti_err *err)
{
    int rc = FILES->open(self, args, part, state, err);
    struct sim_disk *disk = files_sim->nodes[0].disk;
    for (int32_t i = 0; i < files_sim->node_count; i++) {
        disk = files_sim->nodes[i].disk->store == self ? files_sim->nodes[i].disk : disk;
    }
    if (*part != NULL) {
        struct log *log = disk->logs;
        while (log != NULL && (log->partition != args->id->partition ||
                               strcmp(log->topic, args->id->topic) != 0)) {
            log = log->next;
        }
        log = log != NULL ? log : log_new(disk, args->id, *part);
        log->part = *part;
    }
    return rc;
}

static int files_close(struct sti_storage_partition *part, struct sti_err *err)
{
    log_of(part)->part = NULL;
    return FILES->close(part, err);
}

static int files_discard(struct sti_storage_partition *part, struct sti_err *err)
{
    log_of(part)->part = NULL;
    return FILES->discard(part, err);
}

static int files_trim(struct sti_storage_partition *part, int64_t start, struct sti_err *err)
{
    const struct log *log = log_of(part);
    sim_tiers_trim(files_sim, log->topic, log->partition, NULL, part, start);
    return FILES->trim(part, start, err);
}

void sim_disk_files(struct sim_disk *disk, struct virtual_node *process, void *store)
{
    static struct sti_storage files;
    files = *FILES;
    files.open = files_open;
    files.close = files_close;
    files.discard = files_discard;
    files.trim = files_trim;
    files_sim = disk->sim;
    disk->store = store;
    sim_disk_storage = &files;
    virtual_node_provide(process, "storage", &files.iface, store);
}

/* ---- disks --------------------------------------------------------------------------------- */

struct sim_disk *sim_disk_new(struct sim *sim)
{
    struct sim_disk *disk = sim_alloc(sizeof *disk);
    struct sti_err err;
    disk->sim = sim;
    disk->conf.bytes_max = INT64_C(1) << 32;
    if (vtable.open == NULL) {
        vtable_init();
    }
    if (sim->files) {
        return disk;
    }
    const struct sti_lifecycle *life = sti_plugin_storage_memory.life;
    if (life->create(sim->host, &disk->conf, &disk->store, &err) != STI_OK ||
        life->start(disk->store, &err) != STI_OK) {
        abort();
    }
    return disk;
}

void sim_disk_attach(struct sim_disk *disk, struct virtual_node *process)
{
    disk->host = virtual_node_host(process, "storage");
    virtual_node_provide(process, "storage", &vtable.iface, disk);
}

static int note_base(void *arg, const struct sti_batch_header *header)
{
    *(int64_t *)arg = header->base_offset;
    return STI_OK;
}

/* Truncate the unsynced part of a log at a random batch. */
static void lose_tail(struct log *log)
{
    struct sti_err err;
    int64_t end = written_end(log);
    if (log->synced_end >= end) {
        return;
    }
    int64_t keep = log->synced_end +
                   (int64_t)sim_random(log->disk->sim, (uint64_t)(end - log->synced_end) + 1);
    if (keep < end &&
        MEMORY->headers(log->part, keep, keep + 1, note_base, &keep, &err) != STI_OK) {
        abort();
    }
    if (MEMORY->truncate(log->part, keep, &err) != STI_OK) {
        abort();
    }
    sim_note(log->disk->sim, "%s-%d loses offsets %lld to %lld", log->topic, (int)log->partition,
             (long long)keep, (long long)end);
}

void sim_disk_crash(struct sim_disk *disk, bool power)
{
    struct sti_err err;
    for (struct log *log = disk->logs; log != NULL; log = log->next) {
        if (disk->sim->files) {
            log->part = NULL;
            continue;
        }
        if (log->opened != NULL) {
            (void)MEMORY->close(log->part, &err);
            log->opened = NULL;
        }
        if (power) {
            lose_tail(log);
            log->synced_end = written_end(log);
        }
    }
}

/* Append the batch that contains `offset` to another log. Returns the offset after it. */
static int64_t copy_batch(const struct log *from, const struct log *to, int64_t offset)
{
    struct sti_slice slice;
    struct sti_batch_header header;
    struct sti_err err;
    struct sti_storage_read read = {.struct_size = sizeof read,
                                    .flags = STI_READ_MEMORY,
                                    .offset = offset,
                                    .end_offset = offset + 1,
                                    .max_bytes = 1,
                                    .slices = &slice,
                                    .slice_max = 1};
    if (sti_storage_read_wait(MEMORY->read, from->part, &read, &err) != STI_OK ||
        sti_batch_header_decode(slice.data, slice.len, &header, &err) != STI_OK) {
        abort();
    }
    struct sti_slice rest =
        sti_slice_borrow(slice.data + STI_BATCH_PATCH_LEN, header.total_len - STI_BATCH_PATCH_LEN);
    struct sti_append_batch batch = {.struct_size = sizeof batch,
                                     .slice_count = 1,
                                     .slices = &rest,
                                     .len = header.total_len,
                                     .base_offset = header.base_offset,
                                     .last_offset = sti_batch_last_offset(&header),
                                     .max_timestamp = header.max_timestamp,
                                     .leader_epoch = header.leader_epoch};
    struct sti_append_batch *batches = &batch;
    struct sti_storage_append append = {
        .struct_size = sizeof append, .batch_count = 1, .batches = &batches};
    memcpy(batch.head, slice.data, sizeof batch.head);
    if (sti_storage_append_wait(MEMORY->append, to->part, &append, &err) != STI_OK) {
        abort();
    }
    sti_slice_release(&slice);
    return batch.last_offset + 1;
}

/* Fill an empty log. The log start may be in the middle of the first batch. */
static void copy_records(const struct log *from, struct log *to)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    struct sti_err err;
    MEMORY->state(from->part, &state);
    int64_t start = state.log_start;
    to->synced_end = start;
    if (start < state.written_end &&
        MEMORY->headers(from->part, start, start + 1, note_base, &to->synced_end, &err) != STI_OK) {
        abort();
    }
    if (start > 0 && MEMORY->reset(to->part, to->synced_end, &err) != STI_OK) {
        abort();
    }
    while (to->synced_end < state.written_end) {
        to->synced_end = copy_batch(from, to, to->synced_end > start ? to->synced_end : start);
    }
    if (start > 0 && MEMORY->trim(to->part, start, &err) != STI_OK) {
        abort();
    }
}

/* Some copies lack the base of a tiered log, like a storage without blobs. */
static void copy_base(const struct log *from, const struct log *to)
{
    static const char name[] = "remote-state";
    struct sti_err err;
    void *data = NULL;
    size_t len;
    if (MEMORY->blob_get(from->part, name, &data, &len, &err) == STI_OK &&
        !sim_chance(from->disk->sim, 3) &&
        MEMORY->blob_put(to->part, name, data, len, &err) != STI_OK) {
        abort();
    }
    free(data);
}

struct sim_disk *sim_disk_copy(const struct sim_disk *disk)
{
    static const struct sti_storage_events events = {.struct_size = sizeof events};
    struct sim_disk *copy = sim_disk_new(disk->sim);
    for (const struct log *log = disk->logs; log != NULL && !disk->sim->files; log = log->next) {
        struct sti_partition_id id = {
            .struct_size = sizeof id, .partition = log->partition, .topic = log->topic};
        const struct sti_storage_open args = {.struct_size = sizeof args,
                                              .flags = STI_STORAGE_CREATE,
                                              .id = &id,
                                              .settings = &log->settings,
                                              .events = &events};
        struct sti_storage_state state = {.struct_size = sizeof state};
        struct sti_storage_partition *part;
        struct sti_err err;
        memcpy(id.topic_id, log->topic_id, sizeof id.topic_id);
        if (MEMORY->open(copy->store, &args, &part, &state, &err) != STI_OK) {
            abort();
        }
        struct log *to = log_new(copy, &id, part);
        to->settings = log->settings;
        copy_records(log, to);
        copy_base(log, to);
        (void)MEMORY->close(part, &err);
    }
    return copy;
}

struct sti_storage_partition *sim_disk_find(struct sim_disk *disk, int32_t partition)
{
    return sim_disk_find_topic(disk, SIM_TOPIC, partition);
}

struct sti_storage_partition *sim_disk_find_topic(struct sim_disk *disk, const char *topic,
                                                  int32_t partition)
{
    for (struct log *log = disk->logs; log != NULL; log = log->next) {
        if (log->partition == partition && strcmp(log->topic, topic) == 0) {
            return log->part;
        }
    }
    return NULL;
}
