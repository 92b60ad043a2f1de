/* journal_engine.c -- a durable engine that differs from storage_mmap: it has one journal for all
 * partitions, no folder per partition, and no descriptors in its slices.
 *
 * It wraps storage_memory, which holds the data. Every change is added to the journal and synced
 * before it completes, and startup replays the journal. The macro SYNC selects how it syncs. NEVER
 * is a bug that the suite must find. UNSEEN and ELSEWHERE are correct, but the suite cannot observe
 * them and must say so.
 *
 * An invalid record at the end of the journal is an unfinished write, and is truncated. One with
 * valid records after it is corruption, and the instance does not start.
 */
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "streamit/plugin.h"
#include "streamit/storage.h"

enum { FDATASYNC, DSYNC, MSYNC, STDIO, UNSEEN, ELSEWHERE, NEVER }; /* values of SYNC */
static const int how = SYNC;
enum kind { CREATE = 1, APPEND, TRUNCATE, RESET, TRIM, BLOB, REMOVE };
enum { MAGIC = 0x6a6f7572, PAGE = 4096 };

struct record {
    uint32_t magic, len; /* of the data behind it */
    uint32_t crc;        /* of everything from `kind` on */
    int32_t kind, partition;
    int32_t epoch;
    int64_t base, last, timestamp; /* of a batch; `base` also of a cut */
    char topic[250], name[65];     /* `name` of a blob */
    uint8_t topic_id[16];
};

struct sti_storage_partition {
    struct sti_storage_partition *real;
    struct record who; /* names it in the journal */
    const struct sti_storage_events *events;
    void *events_ctx;
};

static const struct sti_plugin *real_plugin;
static const struct sti_storage *real;
static const struct sti_host *host;
static pthread_mutex_t mu = PTHREAD_MUTEX_INITIALIZER;
static int journal = -1;
static FILE *journal_stream;
static off_t journal_end;
static uint64_t cut_bytes;
static void *instance;

/* ---- the journal ---------------------------------------------------------------------------- */

static int put(const void *data, size_t len)
{
    if (how == MSYNC) {
        off_t page = journal_end / PAGE * PAGE;
        size_t skip = (size_t)(journal_end - page);

        if (ftruncate(journal, journal_end + (off_t)len) != 0) {
            return -1;
        }

        uint8_t *map = mmap(NULL, skip + len, PROT_READ | PROT_WRITE, MAP_SHARED, journal, page);
        if (map == MAP_FAILED) {
            return -1;
        }

        memcpy(map + skip, data, len);
        int rc = msync(map, skip + len, MS_SYNC);
        (void)munmap(map, skip + len);
        return rc;
    }

    if (how == STDIO) {
        return fwrite(data, 1, len, journal_stream) == len && fflush(journal_stream) == 0
                   ? fsync(journal)
                   : -1;
    }

    if (how == UNSEEN) {
        /* The C library's own function, past the one that the program exports. */
        void *libc = dlopen("libc.so.6", RTLD_NOW);
        long (*call)(long, ...) = (long (*)(long, ...))(uintptr_t)dlsym(libc, "syscall");
        return call(SYS_pwrite64, journal, data, len, journal_end) == (long)len
                   ? (int)call(SYS_fsync, journal)
                   : -1;
    }

    if (pwrite(journal, data, len, journal_end) != (ssize_t)len) {
        return -1;
    }
    return how == DSYNC || how == NEVER ? 0 : fdatasync(journal);
}

/* @locks mu held */
static int add(struct record *record, const void *data, size_t len, struct sti_err *err)
{
    size_t total = sizeof *record + len, skip = offsetof(struct record, kind);
    uint8_t *bytes = malloc(total);
    if (bytes == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "journal: out of memory");
    }

    record->magic = MAGIC;
    record->len = (uint32_t)len;
    memcpy(bytes, record, sizeof *record);
    memcpy(bytes + sizeof *record, len == 0 ? "" : data, len);
    record->crc = sti_crc32c(0, bytes + skip, total - skip);
    memcpy(bytes, record, sizeof *record);

    int rc = put(bytes, total);
    free(bytes);

    if (rc != 0) {
        return sti_err_set(err, STI_E_IO, "journal: %s", strerror(errno));
    }

    journal_end += (off_t)total;
    return STI_OK;
}

static int note(const struct sti_storage_partition *part, enum kind kind, int64_t base,
                const char *name, const void *data, size_t len, struct sti_err *err)
{
    struct record record = part->who;

    record.kind = (int32_t)kind;
    record.base = base;
    (void)snprintf(record.name, sizeof record.name, "%s", name);

    pthread_mutex_lock(&mu);
    int rc = add(&record, data, len, err);
    pthread_mutex_unlock(&mu);
    return rc;
}

static bool is_sound(const uint8_t *at, size_t left, struct record *record)
{
    size_t skip = offsetof(struct record, kind);
    if (left < sizeof *record) {
        return false;
    }

    memcpy(record, at, sizeof *record);
    return record->magic == MAGIC && record->len <= left - sizeof *record &&
           record->crc == sti_crc32c(0, at + skip, sizeof *record + record->len - skip);
}

/* ---- replay --------------------------------------------------------------------------------- */

static const struct sti_storage_settings plain = {
    .struct_size = sizeof plain, .segment_bytes = 1 << 20, .index_interval_bytes = 4096};

static void append_done(struct sti_storage_append *op, int status, const struct sti_err *err)
{
    (void)op;
    (void)status;
    (void)err;
}

static void replay_append(struct sti_storage_partition *part, const struct record *r,
                          const uint8_t *data)
{
    struct sti_slice slice =
        sti_slice_borrow(data + STI_BATCH_PATCH_LEN, r->len - STI_BATCH_PATCH_LEN);
    struct sti_append_batch batch = {.struct_size = sizeof batch,
                                     .slice_count = 1,
                                     .slices = &slice,
                                     .len = r->len,
                                     .base_offset = r->base,
                                     .last_offset = r->last,
                                     .max_timestamp = r->timestamp,
                                     .leader_epoch = r->epoch};
    struct sti_append_batch *batches[] = {&batch};
    struct sti_storage_append op = {
        .struct_size = sizeof op, .batch_count = 1, .batches = batches, .done = append_done};

    memcpy(batch.head, data, sizeof batch.head);
    (void)real->append(part, &op);
}

static void replay_one(const struct record *r, const uint8_t *data)
{
    struct sti_storage_partition *part;
    struct sti_storage_state state = {.struct_size = sizeof state};
    struct sti_partition_id id = {
        .struct_size = sizeof id, .partition = r->partition, .topic = r->topic};
    struct sti_storage_open args = {.struct_size = sizeof args, .id = &id, .settings = &plain};

    memcpy(id.topic_id, r->topic_id, sizeof id.topic_id);
    args.flags = r->kind == CREATE ? STI_STORAGE_CREATE : 0;

    if (r->kind == REMOVE) {
        (void)real->remove(instance, &id, NULL);
        return;
    }

    if (real->open(instance, &args, &part, &state, NULL) != STI_OK) {
        return;
    }

    if (r->kind == APPEND) {
        replay_append(part, r, data);
    } else if (r->kind == RESET) {
        (void)real->reset(part, r->base, NULL);
    } else if (r->kind == TRUNCATE) {
        (void)real->truncate(part, r->base, NULL);
    } else if (r->kind == TRIM) {
        (void)real->trim(part, r->base, NULL);
    } else if (r->kind == BLOB) {
        (void)real->blob_put(part, r->name, data, r->len, NULL);
    }

    (void)real->close(part, NULL);
}

static int replay(struct sti_err *err)
{
    struct stat st;
    struct record r;

    if (fstat(journal, &st) != 0) {
        return sti_err_set(err, STI_E_IO, "journal: %s", strerror(errno));
    }

    size_t size = (size_t)st.st_size, pos = 0;
    uint8_t *bytes = malloc(size + 1);
    if (bytes == NULL || pread(journal, bytes, size, 0) != (ssize_t)size) {
        free(bytes);
        return sti_err_set(err, STI_E_IO, "journal: it cannot be read");
    }

    while (is_sound(bytes + pos, size - pos, &r)) {
        replay_one(&r, bytes + pos + sizeof r);
        pos += sizeof r + r.len;
    }

    for (size_t at = pos; at < size; at++) {
        if (is_sound(bytes + at, size - at, &r)) {
            free(bytes);
            return sti_err_set(err, STI_E_DATA_LOSS, "journal: damaged at byte %zu", pos);
        }
    }

    /* Report the truncation as lost log data if the record was a batch, or may have been one. */
    bool is_other =
        size - pos >= sizeof r && r.kind >= CREATE && r.kind <= REMOVE && r.kind != APPEND;
    free(bytes);
    journal_end = (off_t)pos;
    cut_bytes = is_other ? 0 : size - pos;
    return ftruncate(journal, journal_end) == 0 && fdatasync(journal) == 0
               ? STI_OK
               : sti_err_set(err, STI_E_IO, "journal: %s", strerror(errno));
}

/* ---- the lifecycle -------------------------------------------------------------------------- */

static int open_journal(void)
{
    int parent = open(host->node->data_dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    const char *folder = how == ELSEWHERE ? ".." : host->instance;

    (void)mkdirat(parent, folder, 0750);
    int dir = openat(parent, folder, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    journal =
        openat(dir, "journal", O_RDWR | O_CREAT | O_CLOEXEC | (how == DSYNC ? O_DSYNC : 0), 0640);

    int rc = journal < 0 ? -1 : fsync(dir) | fsync(parent);
    (void)close(dir);
    (void)close(parent);
    return rc;
}

static int j_create(const struct sti_host *given, const void *conf, void **self,
                    struct sti_err *err)
{
    host = given;
    int rc = real_plugin->life->create(given, conf, self, err);
    instance = *self;
    return rc;
}

static int j_start(void *self, struct sti_err *err)
{
    int rc = real_plugin->life->start(self, err);
    if (rc == STI_OK && open_journal() != 0) {
        rc = sti_err_set(err, STI_E_IO, "journal: %s", strerror(errno));
    }
    if (rc == STI_OK) {
        rc = replay(err);
    }
    if (how == NEVER) {
        sti_log(host, STI_LOG_WARN, "journal_not_synced", "a loss of power will lose data");
    }

    if (rc == STI_OK && how == STDIO) {
        journal_stream = fdopen(journal, "r+");
        (void)fseeko(journal_stream, journal_end, SEEK_SET);
    }

    if (rc != STI_OK) {
        (void)close(journal);
        (void)real_plugin->life->stop(self, 30000, NULL); /* destroy follows: no task may be left */
    }
    return rc;
}

static int j_stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    (void)(journal_stream == NULL ? close(journal) : fclose(journal_stream));
    journal_stream = NULL;
    return real_plugin->life->stop(self, deadline_ms, err);
}

/* ---- partitions ----------------------------------------------------------------------------- */

static int j_open(void *self, const struct sti_storage_open *args,
                  struct sti_storage_partition **out, struct sti_storage_state *state,
                  struct sti_err *err)
{
    struct sti_storage_partition *part = calloc(1, sizeof *part);
    struct sti_storage_settings settings = *args->settings;
    struct sti_storage_open own = *args;

    settings.flush_policy = STI_FLUSH_ONROLL;
    own.settings = &settings;
    *out = NULL;

    if (part == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "journal: out of memory");
    }

    int rc = real->open(self, &own, &part->real, state, err);
    if (rc != STI_OK) {
        free(part);
        return rc;
    }

    part->events = args->events;
    part->events_ctx = args->events_ctx;
    part->who.partition = args->id->partition;
    (void)snprintf(part->who.topic, sizeof part->who.topic, "%s", args->id->topic);
    memcpy(part->who.topic_id, args->id->topic_id, sizeof part->who.topic_id);
    state->truncated_bytes = cut_bytes;
    *out = part;
    return (args->flags & STI_STORAGE_CREATE) == 0 ? STI_OK
                                                   : note(part, CREATE, 0, "", NULL, 0, err);
}

static int j_close(struct sti_storage_partition *part, struct sti_err *err)
{
    int rc = real->close(part->real, err);
    free(part);
    return rc;
}

static int j_configure(struct sti_storage_partition *part, const struct sti_storage_settings *given,
                       struct sti_err *err)
{
    struct sti_storage_settings settings = *given;
    settings.flush_policy = STI_FLUSH_ONROLL;
    return real->configure(part->real, &settings, err);
}

static void j_state(struct sti_storage_partition *part, struct sti_storage_state *out)
{
    real->state(part->real, out); /* what is written there is synced here */
}

/* True if the batches continue the log. storage_memory refuses all others. */
static bool follows(struct sti_storage_partition *part, const struct sti_storage_append *op)
{
    struct sti_storage_state state = {.struct_size = sizeof state};

    real->state(part->real, &state);
    int64_t next = state.written_end;
    for (uint32_t i = 0; i < op->batch_count && next >= 0; i++) {
        next = op->batches[i]->base_offset == next ? op->batches[i]->last_offset + 1 : -1;
    }
    return next >= 0;
}

/* The batches reach the journal first. A reader may not see what a loss of power could take back.
 */
static int journal_batches(struct sti_storage_partition *part, const struct sti_storage_append *op,
                           struct sti_err *err)
{
    int rc = STI_OK;
    for (uint32_t i = 0; i < op->batch_count && rc == STI_OK; i++) {
        const struct sti_append_batch *b = op->batches[i];
        struct record r = part->who;

        uint8_t *data = malloc(b->len), *at = data;
        if (data == NULL) {
            return sti_err_set(err, STI_E_NO_MEMORY, "journal: out of memory");
        }

        memcpy(at, b->head, sizeof b->head);
        at += sizeof b->head;

        for (uint32_t k = 0; k < b->slice_count; k++) {
            memcpy(at, b->slices[k].data, (size_t)b->slices[k].len);
            at += b->slices[k].len;
        }

        r.kind = APPEND;
        r.base = b->base_offset;
        r.last = b->last_offset;
        r.timestamp = b->max_timestamp;
        r.epoch = b->leader_epoch;

        pthread_mutex_lock(&mu);
        rc = add(&r, data, (size_t)b->len, err);
        pthread_mutex_unlock(&mu);
        free(data);
    }

    return rc;
}

static int j_append(struct sti_storage_partition *part, struct sti_storage_append *op)
{
    struct sti_err err = {0};
    int rc = follows(part, op) ? journal_batches(part, op, &err) : STI_OK;
    if (rc != STI_OK) {
        op->done(op, rc, &err);
        return STI_OK;
    }
    return real->append(part->real, op);
}

static int j_truncate(struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    int rc = real->truncate(part->real, offset, err);
    return rc == STI_OK ? note(part, TRUNCATE, offset, "", NULL, 0, err) : rc;
}

static int j_reset(struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    int rc = real->reset(part->real, offset, err);
    return rc == STI_OK ? note(part, RESET, offset, "", NULL, 0, err) : rc;
}

static int j_trim(struct sti_storage_partition *part, int64_t new_start, struct sti_err *err)
{
    int rc = real->trim(part->real, new_start, err);
    return rc == STI_OK ? note(part, TRIM, new_start, "", NULL, 0, err) : rc;
}

static int j_blob_put(struct sti_storage_partition *part, const char *name, const void *data,
                      size_t len, struct sti_err *err)
{
    int rc = real->blob_put(part->real, name, data, len, err);
    return rc == STI_OK ? note(part, BLOB, 0, name, data, len, err) : rc;
}

static int j_remove(void *self, const struct sti_partition_id *id, struct sti_err *err)
{
    struct sti_storage_partition part = {.who.partition = id->partition};
    (void)snprintf(part.who.topic, sizeof part.who.topic, "%s", id->topic);
    memcpy(part.who.topic_id, id->topic_id, sizeof part.who.topic_id);
    int rc = real->remove(self, id, err);
    return rc == STI_OK ? note(&part, REMOVE, 0, "", NULL, 0, err) : rc;
}

/* ---- what needs no journal ------------------------------------------------------------------ */

static int j_read(struct sti_storage_partition *part, struct sti_storage_read *op)
{
    return real->read(part->real, op);
}

static int j_sync(struct sti_storage_partition *part, struct sti_storage_sync *op)
{
    return real->sync(part->real, op);
}

static int j_offset_for_time(struct sti_storage_partition *part, int64_t timestamp_ms,
                             int64_t *offset, int64_t *found_ms, struct sti_err *err)
{
    return real->offset_for_time(part->real, timestamp_ms, offset, found_ms, err);
}

static int j_headers(struct sti_storage_partition *part, int64_t offset, int64_t end_offset,
                     int (*visit)(void *arg, const struct sti_batch_header *header), void *arg,
                     struct sti_err *err)
{
    return real->headers(part->real, offset, end_offset, visit, arg, err);
}

static int j_segment(struct sti_storage_partition *part, int64_t offset, int64_t *end_offset,
                     uint64_t *bytes, int64_t *max_timestamp)
{
    return real->segment(part->real, offset, end_offset, bytes, max_timestamp);
}

static void j_usage(struct sti_storage_partition *part, struct sti_storage_usage *out)
{
    real->usage(part->real, out);
}

static int j_blob_get(struct sti_storage_partition *part, const char *name, void **data,
                      size_t *len, struct sti_err *err)
{
    return real->blob_get(part->real, name, data, len, err);
}

/* ---- the descriptor ------------------------------------------------------------------------- */

static struct sti_storage own_vtable = {.open = j_open,
                                        .configure = j_configure,
                                        .state = j_state,
                                        .append = j_append,
                                        .read = j_read,
                                        .sync = j_sync,
                                        .offset_for_time = j_offset_for_time,
                                        .truncate = j_truncate,
                                        .trim = j_trim,
                                        .segment = j_segment,
                                        .usage = j_usage,
                                        .close = j_close,
                                        .remove = j_remove,
                                        .blob_put = j_blob_put,
                                        .blob_get = j_blob_get,
                                        .headers = j_headers,
                                        .reset = j_reset};
static struct sti_lifecycle own_life;
static const struct sti_iface *const own_provides[] = {&own_vtable.iface, NULL};

/* Filled when the library is mapped, from the engine that it wraps. */
STI_PLUGIN_EXPORT struct sti_plugin sti_plugin;

__attribute__((constructor)) static void load_engine(void)
{
    void *library = dlopen(ENGINE, RTLD_NOW | RTLD_LOCAL);
    real_plugin = library == NULL ? NULL : dlsym(library, "sti_plugin");
    if (real_plugin == NULL) {
        return; /* the descriptor stays empty, and is refused */
    }

    real = (const struct sti_storage *)(const void *)real_plugin->provides[0];
    own_vtable.iface = real->iface;
    own_vtable.iface.struct_size = sizeof own_vtable;
    own_vtable.iface.caps = STI_STORAGE_DURABLE | STI_STORAGE_BLOBS;
    own_vtable.list = real->list;
    own_vtable.space = real->space;
    own_life = *real_plugin->life;
    own_life.create = j_create;
    own_life.start = j_start;
    own_life.stop = j_stop;
    sti_plugin = *real_plugin;
    sti_plugin.name = "journal";
    sti_plugin.summary = "A storage engine with one journal.";
    sti_plugin.provides = own_provides;
    sti_plugin.life = &own_life;
}
