/* disk.c -- the disks of the simulated machines.
 *
 * The logs are kept by an instance of storage_memory that lives as long as the disk. This file adds
 * the behaviour of a disk: the synced end lags behind the written end, a power failure truncates a
 * log somewhere between the two, and batches can be corrupted. Calls that wait for the disk take
 * simulated time.
 *
 * With --files, the logs are real files of storage_mmap, and this file only tracks which are open.
 */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "disk.h"
#include "streamit/engine.h"

extern const struct sti_plugin sti_plugin_storage_memory, sti_plugin_storage_mmap;

enum { SYNC_US_MAX = 4000, LAZY_US_MAX = 2000000, APPEND_US_MAX = 2000 };
enum { LONG_SCAN = 20 /* offsets */, SCAN_US_MAX = 20000 };

/* A log that `stage` has returned, until it is closed. */
struct staged {
    struct staged *next;
    const struct sti_storage_partition *part;
    const struct sim_disk *disk;
};

const char *const disk_names[DISK_INSTANCES] = {"storage", "second"};

static struct sim *current;
static struct staged *all_staged;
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

/* Return the link to a staged log. It points to NULL if there is none. */
static struct staged **staged_find(const struct sti_storage_partition *part)
{
    struct staged **at = &all_staged;
    while (*at != NULL && (*at)->part != part) {
        at = &(*at)->next;
    }
    return at;
}

static void staged_forget(const struct sti_storage_partition *part)
{
    struct staged **at = staged_find(part), *staged = *at;
    if (staged == NULL) {
        sim_fail(current, "a staged log is closed twice");
    }

    *at = staged->next;
    free(staged);
}

/* The disk of a log, which may be staged. @return NULL if the log is not open */
static const struct sim_disk *disk_of(const struct sti_storage_partition *part)
{
    const struct log *log = log_find(part);
    if (log != NULL) {
        return log->opened != NULL ? log->disk : NULL;
    }

    const struct staged *staged = *staged_find(part);
    return staged != NULL ? staged->disk : NULL;
}

void disk_check_handle(const struct sti_storage_partition *part, enum disk_instance instance,
                       const char *call)
{
    const struct sim_disk *disk = disk_of(part);
    if (disk == NULL || disk->instance != instance) {
        sim_fail(current, "`%s` is called for a log %s", call,
                 disk == NULL ? "that is closed" : "of another storage instance");
    }
}

struct log *disk_log(const struct sim_disk *disk, const char *topic, int32_t partition)
{
    struct log *log = disk != NULL ? disk->logs : NULL;
    while (log != NULL && (log->partition != partition || strcmp(log->topic, topic) != 0)) {
        log = log->next;
    }
    return log;
}

/* The log of a partition on either disk of a machine, or NULL. Of two, prefer the one in use. */
static struct log *log_in_use(const struct sim_disk *disk, const char *topic, int32_t partition)
{
    struct log *first = disk_log(disk, topic, partition);
    struct log *second = disk_log(disk->other, topic, partition);

    return first == NULL ||
                   (second != NULL && second->opened != NULL && second->role == LOG_CURRENT)
               ? second
               : first;
}

struct sti_storage_state disk_log_state(const struct log *log)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    MEMORY->state(log->part, &state);
    state.synced_end = log->synced_end;
    return state;
}

static int64_t written_end(const struct log *log)
{
    return disk_log_state(log).written_end;
}

void sim_disk_hang(struct sim_disk *disk, uint64_t until_us)
{
    for (; disk != NULL; disk = disk_next(disk)) {
        disk->hangs_until_us = until_us;
    }
}

/* The time for which the disk still hangs. */
static uint64_t hang_us(const struct sim_disk *disk)
{
    uint64_t now_us = virtual_host_now_us(disk->sim->vh);
    return disk->hangs_until_us > now_us ? disk->hangs_until_us - now_us : 0;
}

void disk_sleep(uint64_t us)
{
    const struct timespec time = {.tv_sec = (time_t)(us / 1000000),
                                  .tv_nsec = (long)(us % 1000000) * 1000};
    (void)nanosleep(&time, NULL);
}

static void take_time(const struct sim_disk *disk, uint64_t max_us)
{
    disk_sleep(hang_us(disk) + sim_random(disk->sim, max_us));
}

/* ---- syncs --------------------------------------------------------------------------------- */

static void sync_log(struct log *log)
{
    unsigned cuts = log->cuts;
    int64_t end = written_end(log);

    uint64_t now_us = virtual_host_now_us(log->disk->sim->vh);
    if (log->disk->syncs_hang_until_us > now_us) {
        disk_sleep(log->disk->syncs_hang_until_us - now_us);
    }

    take_time(log->disk, SYNC_US_MAX + log->disk->slow_sync_us);
    if (!log->disk->failed && cuts == log->cuts && end > log->synced_end) {
        log->synced_end = end;
    }
}

static void want_sync(struct opened *o)
{
    if (!o->syncing && !o->closed && written_end(o->log) > o->log->synced_end) {
        o->syncing = true;
        uint64_t delay_us =
            o->commit && !o->log->disk->failed ? 0 : sim_random(o->log->disk->sim, LAZY_US_MAX);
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

    int rc = moves_on_write(log, true);
    if (rc == STI_OK) {
        sync_log(log);
        rc = log->disk->failed ? STI_E_IO : STI_OK;
    }

    op->synced_end = log->synced_end;
    op->done(op, rc, NULL);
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

    if (log_count == countof(all_logs)) {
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
    bool is_new = disk_log(disk, args->id->topic, args->id->partition) == NULL;
    take_time(disk, SYNC_US_MAX + (is_new ? disk->slow_create_us : 0));
    if (disk->failed) {
        *part = NULL;
        return sti_err_set(err, STI_E_IO, "the disk has failed");
    }

    if (is_new && disk->refuses_logs) {
        *part = NULL;
        return sti_err_set(err, STI_E_DISK_FULL, "no inodes are left on the simulated disk");
    }
    if ((args->flags & STI_STORAGE_CREATE) != 0 &&
        disk_log(disk, args->id->topic, args->id->partition) == NULL &&
        space_check(disk, SPACE_BLOCK_BYTES, err) != STI_OK) {
        *part = NULL;
        return STI_E_DISK_FULL;
    }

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
        moves_on_create(log);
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
    moves_on_configure(log_of(part));
    return MEMORY->configure(part, &plain, err);
}

static void on_state(struct sti_storage_partition *part, struct sti_storage_state *out)
{
    MEMORY->state(part, out);
    const struct log *log = log_of(part);
    out->synced_end = log->synced_end;
    out->flags |= log->bad > log->bad_from ? STI_STORAGE_STATE_DAMAGED : 0u;
}

static int append_if_space(const struct sim_disk *disk, struct sti_storage_partition *part,
                           struct sti_storage_append *op)
{
    struct sti_err err;
    uint64_t bytes = 0;
    for (uint32_t i = 0; i < op->batch_count; i++) {
        bytes += op->batches[i]->len;
    }

    if (space_check(disk, bytes, &err) == STI_OK) {
        return MEMORY->append(part, op);
    }
    if ((op->flags & STI_APPEND_NO_WAIT) != 0) {
        return STI_E_WOULD_BLOCK;
    }

    op->bytes_needed = bytes;
    op->done(op, err.code, &err);
    return STI_OK;
}

static int on_append(struct sti_storage_partition *part, struct sti_storage_append *op)
{
    struct log *log = log_find(part);
    if (log == NULL) {
        return append_if_space(disk_of(part), part, op);
    }
    if (log->disk->failed || moves_on_write(log, false) != STI_OK) {
        return STI_E_IO;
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

    for (uint32_t i = 0; log->disk->sim->queues != NULL && i < op->batch_count; i++) {
        sim_queues_epoch_seen(log->disk->sim, log->topic, log->partition,
                              op->batches[i]->leader_epoch, op->batches[i]->base_offset);
    }

    int rc = append_if_space(log->disk, part, op);
    if (log->opened != NULL) { /* it may be closed once `done` has run */
        want_sync(log->opened);
    }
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
    int rc = space_check(log->disk, SPACE_BLOCK_BYTES, err);
    rc = rc == STI_OK ? MEMORY->truncate(part, offset, err) : rc;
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
        log->disk->sim->reached[SIM_RESETS] +=
            log->role == LOG_CURRENT && sim_is_tiered(log->disk->sim, log->topic);
    }
    return rc;
}

static bool frees_segment(struct sti_storage_partition *part, int64_t start)
{
    int64_t end, max_timestamp;
    uint64_t bytes;
    return MEMORY->segment(part, 0, &end, &bytes, &max_timestamp) == STI_OK && end <= start;
}

/* A new log start is durable at once, and so are the records before it. */
static int on_trim(struct sti_storage_partition *part, int64_t start, struct sti_err *err)
{
    struct log *log = log_of(part);

    take_time(log->disk, SYNC_US_MAX);
    if (log->disk->limited && !frees_segment(part, start) &&
        space_check(log->disk, SPACE_BLOCK_BYTES, err) != STI_OK) {
        return STI_E_DISK_FULL;
    }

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

static int on_blob_put(struct sti_storage_partition *part, const char *name, const void *data,
                       size_t len, struct sti_err *err)
{
    int rc = space_check(disk_of(part), SPACE_BLOCK_BYTES + len, err);
    return rc == STI_OK ? MEMORY->blob_put(part, name, data, len, err) : rc;
}

/* ---- corruption ---------------------------------------------------------------------------- */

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

/* Only the reads of a broker take time, and not those of the checks. */
static int on_broker_read(struct sti_storage_partition *part, struct sti_storage_read *op)
{
    int rc = moves_on_read(log_of(part), op->flags);
    return rc == STI_OK ? on_read(part, op) : rc;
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

static int on_corruption(struct sti_storage_partition *part, int64_t *from, int64_t *to)
{
    const struct log *log = log_of(part);
    *from = log->bad_from;
    *to = log->bad;
    return *to > *from ? STI_OK : STI_E_NOT_FOUND;
}

static int on_stage(struct sti_storage_partition *part, int64_t *from, int64_t *to,
                    struct sti_storage_partition **out, struct sti_err *err)
{
    int rc = MEMORY->stage(part, from, to, out, err);
    if (rc == STI_OK) {
        struct staged *staged = sim_alloc(sizeof *staged);
        *staged = (struct staged){.next = all_staged, .part = *out, .disk = disk_of(part)};
        all_staged = staged;
    }
    return rc;
}

static int on_replace(struct sti_storage_partition *part, struct sti_storage_partition *staged,
                      struct sti_err *err)
{
    struct log *log = log_of(part);
    struct sti_storage_state state = {.struct_size = sizeof state};

    disk_check_handle(staged, log->disk->instance, "replace");
    staged_forget(staged);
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
static void tell_corruption(struct sti_task *task)
{
    struct scrub *scrub = (struct scrub *)(void *)task;
    const struct opened *o = scrub->log->opened;
    struct sti_err err;

    if (o == scrub->opened && !o->closed && o->events->damaged != NULL) {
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

void sim_disk_corrupt(struct sim_disk *disk, int32_t partition)
{
    struct sti_err err;
    const char *topic = disk->sim->transactions && partition == 0 ? SIM_LATEST : SIM_TOPIC;

    struct log *log = log_in_use(disk, topic, partition);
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

    sim_note(disk->sim, "%s-%d is corrupt from offset %lld to %lld of %lld", log->topic,
             (int)partition, (long long)log->bad_from, (long long)log->bad,
             (long long)written_end(log));
    struct scrub *scrub = sim_alloc(sizeof *scrub);
    *scrub = (struct scrub){.task.run = tell_corruption, .opened = log->opened, .log = log};
    disk->host->post(disk->host->ctx, &scrub->task);
}

bool sim_disk_is_corrupt(const struct sim_disk *disk)
{
    bool damaged = false;
    for (; disk != NULL; disk = disk_next(disk)) {
        for (const struct log *log = disk->logs; log != NULL; log = log->next) {
            damaged = damaged || log->bad != log->bad_from;
        }
    }
    return damaged;
}

/* ---- the end of a partition ---------------------------------------------------------------- */

static int close_log(struct sti_storage_partition *part, bool sync, struct sti_err *err)
{
    struct log *log = log_find(part);
    if (log == NULL) {
        staged_forget(part);
        return MEMORY->close(part, err);
    }

    struct opened *o = log->opened;
    if (o->closed || o->reads > 0) {
        sim_fail(current, "%s-%d is closed %s", log->topic, (int)log->partition,
                 o->closed ? "twice" : "during a read");
    }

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
    return close_log(part, true, err);
}

static int on_discard(struct sti_storage_partition *part, struct sti_err *err)
{
    return close_log(part, false, err);
}

static int on_remove(void *self, const struct sti_partition_id *id, struct sti_err *err)
{
    struct sim_disk *disk = self;
    if (moves_on_remove(disk, id, err) != STI_OK) {
        return STI_E_IO;
    }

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
        all_logs[i] = all_logs[--log_count]; /* it is not freed: a scrub may still refer to it */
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
    const struct sim_disk *disk = self;
    if (disk->failed) {
        return sti_err_set(err, STI_E_IO, "the disk has failed");
    }
    if (!disk->limited) {
        return MEMORY->space(disk->store, out, err);
    }

    *out = space_measure(disk);
    return STI_OK;
}

static bool on_has_separate_disk(void *self)
{
    return ((const struct sim_disk *)self)->sim->separate_disks;
}

static uint64_t on_probe(void *self)
{
    struct sim_disk *disk = self;
    bool syncs_hang = disk->syncs_hang_until_us > virtual_host_now_us(disk->sim->vh);

    disk->probes += hang_us(disk) == 0 && !syncs_hang;
    return disk->probes;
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
    vtable.damage = on_corruption;
    vtable.stage = on_stage;
    vtable.replace = on_replace;
    vtable.blob_put = on_blob_put;
    vtable.has_separate_disk = on_has_separate_disk;
    vtable.probe = current->lasting || current->repairs ? on_probe : NULL; /* it is optional */
}

/* ---- real files ---------------------------------------------------------------------------- */

#define FILES ((const struct sti_storage *)(const void *)sti_plugin_storage_mmap.provides[0])

static int files_open(void *self, const struct sti_storage_open *args,
                      struct sti_storage_partition **part, struct sti_storage_state *state,
                      struct sti_err *err)
{
    int rc = FILES->open(self, args, part, state, err);
    struct sim_disk *disk = current->nodes[0].disk;
    for (int32_t i = 0; i < current->node_count; i++) {
        disk = current->nodes[i].disk->store == self ? current->nodes[i].disk : disk;
    }

    if (*part != NULL) {
        struct log *log = disk_log(disk, args->id->topic, args->id->partition);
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
    sim_tiers_trim(current, log->topic, log->partition, NULL, part, start);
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
    disk->store = store;
    sim_disk_storage = &files;
    virtual_node_provide(process, "storage", &files.iface, store);
}

/* ---- disks --------------------------------------------------------------------------------- */

static struct sim_disk *disk_new(struct sim *sim, enum disk_instance instance)
{
    struct sim_disk *disk = sim_alloc(sizeof *disk);
    struct sti_err err;

    disk->sim = current = sim;
    disk->instance = instance;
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

struct sim_disk *sim_disk_new(struct sim *sim)
{
    struct sim_disk *disk = disk_new(sim, DISK_FIRST);

    if (sim->moves) {
        disk->other = disk_new(sim, DISK_SECOND);
        disk->other->other = disk;
    }
    return disk;
}

void sim_disk_attach(struct sim_disk *disk, struct virtual_node *process)
{
    struct sti_storage for_broker = vtable;

    for_broker.read = on_broker_read;
    for (; disk != NULL; disk = disk_next(disk)) {
        const char *name = disk_names[disk->instance];
        disk->host = virtual_node_host(process, name);
        virtual_node_provide(process, name,
                             &disk_checked_vtable(&for_broker, disk->instance)->iface, disk);
    }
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

static void crash(struct sim_disk *disk, bool power)
{
    struct sti_err err;

    for (struct log *log = disk->logs; log != NULL; log = log->next) {
        if (disk->sim->files) {
            log->part = NULL;
            continue;
        }

        moves_on_crash(log);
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

void sim_disk_crash(struct sim_disk *disk, bool power)
{
    for (; disk != NULL; disk = disk_next(disk)) {
        crash(disk, power);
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
    const struct log *log = log_in_use(disk, topic, partition);
    return log != NULL ? log->part : NULL;
}
