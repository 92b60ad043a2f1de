/* myplugin: a minimal metadata plugin that stores the commands of a single node in one file.
 *
 * The file <data_dir>/<instance>/commands is a sequence of records: length, CRC-32C, command.
 * Proposals that arrive during a write share the next write and sync. At startup, all commands are
 * applied again. A plugin for production also needs snapshots (see `fsm->snapshot`), so that the
 * file does not grow without limit.
 *
 * streamit/metadata.h has the contract of every function.
 */
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "streamit/engine.h"
#include "streamit/metadata.h"
#include "streamit/plugin.h"
#include "streamit/record_batch.h" /* sti_crc32c */

struct head {
    uint32_t len, crc;
};

struct item {
    struct item *next;
    struct sti_proposal *proposal;
};

struct engine {
    const struct sti_host *host;
    struct sti_work *work; /* counts the task while it is posted or running */
    struct sti_task task;
    int dir_fd, fd;
    const struct sti_metadata_fsm *fsm;
    void *fsm_ctx;
    uint64_t index; /* index of the last command */
    off_t end;      /* size of the file */
    int failed;     /* errno of a failed sync or truncation; all later proposals fail with it */
    pthread_mutex_t mu;
    bool opened, closed, busy; /* guarded by mu, like the queue */
    struct item *queue, **queue_end;
};

/* ---- writing */

/* Append the commands of `items` to the file, and sync it. @return 0 or an errno value */
static int write_items(struct engine *engine, const struct item *items)
{
    size_t len = 0;
    for (const struct item *i = items; i != NULL; i = i->next) {
        len += sizeof(struct head) + (size_t)i->proposal->len;
    }

    uint8_t *bytes = (uint8_t *)malloc(len);
    if (bytes == NULL) {
        return ENOMEM;
    }

    uint8_t *at = bytes;
    for (const struct item *i = items; i != NULL; i = i->next) {
        size_t command_len = (size_t)i->proposal->len;
        struct head head = {(uint32_t)command_len,
                            sti_crc32c(0, i->proposal->command, command_len)};
        memcpy(at, &head, sizeof head);
        memcpy(at + sizeof head, i->proposal->command, command_len);
        at += sizeof head + command_len;
    }

    ssize_t n = pwrite(engine->fd, bytes, len, engine->end);
    int rc = 0;
    if (n < 0) {
        rc = errno;
    } else if ((size_t)n < len) {
        rc = ENOSPC; /* a short write sets no errno */
    }
    free(bytes);

    if (rc != 0) {
        /* Remove a partial write, so that the next start does not apply it. */
        if (ftruncate(engine->fd, engine->end) != 0) {
            engine->failed = errno;
        }
        return rc;
    }

    if (fdatasync(engine->fd) != 0) {
        engine->failed = errno; /* the contents on disk are now unknown */
        return engine->failed;
    }

    engine->end += (off_t)len;
    return 0;
}

static void complete(struct engine *engine, struct sti_proposal *proposal, int error)
{
    struct sti_err err;
    int verdict = STI_OK;

    sti_err_clear(&err);
    if (error != 0) {
        verdict =
            sti_err_set(&err, sti_errno_status(error), "write the command: %s", strerror(error));
    } else {
        /* A command that the broker rejects uses up its index too, as it will in a replay. */
        proposal->index = ++engine->index;
        int rc = engine->fsm->apply(engine->fsm_ctx, engine->index, proposal->command,
                                    (size_t)proposal->len, &verdict, &err);
        if (rc != STI_OK) {
            verdict = rc;
        }
    }

    proposal->done(proposal, verdict, verdict == STI_OK ? NULL : &err);
}

/* Write and apply the queued proposals until the queue is empty. Only one such task runs at a time.
 */
static void run(struct sti_task *task)
{
    struct engine *engine = STI_CONTAINER_OF(task, struct engine, task);

    for (;;) {
        /* Take the whole queue, so that its commands share one sync. */
        pthread_mutex_lock(&engine->mu);
        struct item *items = engine->queue;
        engine->queue = NULL;
        engine->queue_end = &engine->queue;
        engine->busy = items != NULL;
        pthread_mutex_unlock(&engine->mu);

        if (items == NULL) {
            break;
        }

        int error = engine->failed;
        if (error == 0) {
            error = write_items(engine, items);
        }

        /* Apply only after the sync: nobody may see a change that a crash could undo. */
        while (items != NULL) {
            struct item *item = items;
            items = item->next;
            complete(engine, item->proposal, error);
            free(item);
        }
    }

    sti_work_end(engine->work);
}

static int propose(void *self, struct sti_proposal *proposal, struct sti_err *err)
{
    struct engine *engine = (struct engine *)self;
    if (proposal->len > STI_METADATA_COMMAND_MAX) {
        return sti_err_set(err, STI_E_MESSAGE_TOO_LARGE, "a command of %" PRIu64 " bytes",
                           proposal->len);
    }

    struct item *item = (struct item *)calloc(1, sizeof(struct item));
    if (item == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a command");
    }

    item->proposal = proposal;

    pthread_mutex_lock(&engine->mu);
    if (!engine->opened || engine->closed) {
        pthread_mutex_unlock(&engine->mu);
        free(item);
        return sti_err_set(err, STI_E_UNAVAILABLE, "the metadata is not open");
    }

    *engine->queue_end = item;
    engine->queue_end = &item->next;

    /* Count the task under the lock, so that close_log cannot miss it. */
    bool idle = !engine->busy;
    engine->busy = true;
    if (idle) {
        sti_work_begin(engine->work);
    }
    pthread_mutex_unlock(&engine->mu);

    if (idle) {
        engine->host->post(engine->host->ctx, &engine->task);
    }
    return STI_OK;
}

/* ---- reading */

/* Apply the commands in the file, and truncate an incomplete tail. Only the last write can be
 * incomplete, because each write is synced before the next. This function also treats a corrupt
 * command in the middle as the tail. A plugin for production must detect that case and return
 * STI_E_DATA_LOSS. */
static int replay(struct engine *engine, struct sti_err *err)
{
    char *bytes;
    size_t len;
    int rc = sti_file_read(engine->dir_fd, "commands", SIZE_MAX / 2, &bytes, &len);
    if (rc != 0) {
        return sti_err_set(err, sti_errno_status(rc), "commands: %s", strerror(rc));
    }

    size_t pos = 0;
    while (rc == STI_OK && len - pos >= sizeof(struct head)) {
        struct head head;
        int verdict;
        const char *command = bytes + pos + sizeof head;

        /* A power failure can leave zeros at the end, and their checksum would be right. */
        memcpy(&head, bytes + pos, sizeof head);
        if (head.len == 0 || head.len > len - pos - sizeof head ||
            sti_crc32c(0, command, head.len) != head.crc) {
            break;
        }

        rc = engine->fsm->apply(engine->fsm_ctx, ++engine->index, command, head.len, &verdict, err);
        pos += sizeof head + head.len;
    }

    free(bytes);
    engine->end = (off_t)pos;
    if (rc != STI_OK) {
        return rc;
    }

    if (pos < len) {
        sti_log(engine->host, STI_LOG_WARN, "commands_cut", "the last commands were unfinished",
                STI_F_UINT("bytes", len - pos));
    }

    /* Sync even if nothing is cut: the last process may have died before its own sync. */
    if (ftruncate(engine->fd, engine->end) != 0 || fdatasync(engine->fd) != 0) {
        return sti_err_set(err, sti_errno_status(errno), "commands: %s", strerror(errno));
    }
    return STI_OK;
}

static int open_log(void *self, const struct sti_metadata_fsm *fsm, void *fsm_ctx,
                    struct sti_err *err)
{
    struct engine *engine = (struct engine *)self;
    if (engine->opened) {
        return sti_err_set(err, STI_E_PRECONDITION, "the metadata was opened before");
    }

    engine->fsm = fsm;
    engine->fsm_ctx = fsm_ctx;

    int rc = replay(engine, err);
    if (rc != STI_OK) {
        return rc;
    }

    fsm->leadership(fsm_ctx, true, 1); /* the only node is always the leader */

    pthread_mutex_lock(&engine->mu);
    engine->opened = true;
    pthread_mutex_unlock(&engine->mu);
    return STI_OK;
}

static void close_log(void *self)
{
    struct engine *engine = (struct engine *)self;

    pthread_mutex_lock(&engine->mu);
    engine->closed = true;
    pthread_mutex_unlock(&engine->mu);

    /* There is no deadline: the state machine must not be called after this returns. */
    while (sti_work_wait(engine->work, 1000, NULL) != STI_OK) {
    }
}

static bool is_leader(void *self, uint64_t *term, int32_t *leader_id)
{
    struct engine *engine = (struct engine *)self;

    pthread_mutex_lock(&engine->mu);
    bool opened = engine->opened;
    pthread_mutex_unlock(&engine->mu);

    if (term != NULL) {
        *term = 1;
    }
    if (leader_id != NULL) {
        *leader_id = engine->host->node->node_id;
    }
    return opened;
}

/* ---- notes */

static int note_put(void *self, const char *name, const void *data, size_t len, struct sti_err *err)
{
    char file[STI_METADATA_NOTE_MAX + 8];
    (void)snprintf(file, sizeof file, "note-%s", name);

    const bool durable = true;
    int rc = sti_file_replace(((struct engine *)self)->dir_fd, file, data, len, durable);
    if (rc != 0) {
        return sti_err_set(err, sti_errno_status(rc), "%s: %s", file, strerror(rc));
    }
    return STI_OK;
}

static int note_get(void *self, const char *name, void **data, size_t *len, struct sti_err *err)
{
    char file[STI_METADATA_NOTE_MAX + 8];
    (void)snprintf(file, sizeof file, "note-%s", name);

    char *text;
    int rc = sti_file_read(((struct engine *)self)->dir_fd, file, SIZE_MAX / 2, &text, len);
    *data = text;
    if (rc != 0) {
        int status = rc == ENOENT ? STI_E_NOT_FOUND : sti_errno_status(rc);
        return sti_err_set(err, status, "%s: %s", file, strerror(rc));
    }
    return STI_OK;
}

/* ---- lifecycle */

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    struct engine *engine = (struct engine *)calloc(1, sizeof(struct engine));
    (void)conf;

    *self = engine;
    if (engine == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "%s: out of memory", host->instance);
    }

    engine->work = sti_work_new();
    if (engine->work == NULL) {
        free(engine);
        return sti_err_set(err, STI_E_NO_MEMORY, "%s: out of memory", host->instance);
    }

    engine->host = host;
    engine->task.run = run;
    engine->queue_end = &engine->queue;
    pthread_mutex_init(&engine->mu, NULL);
    return STI_OK;
}

/* Create the folder and the file. Sync their parent folders, so that both survive a power failure.
 */
static int start(void *self, struct sti_err *err)
{
    struct engine *engine = (struct engine *)self;
    const struct sti_host *host = engine->host;
    int parent = open(host->node->data_dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);

    (void)mkdirat(parent, host->instance, 0750);
    engine->dir_fd = openat(parent, host->instance, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    engine->fd = openat(engine->dir_fd, "commands", O_RDWR | O_CREAT | O_CLOEXEC, 0640);

    /* If a folder could not be opened, opening the file has failed too. */
    int rc = 0;
    if (engine->fd < 0 || fsync(engine->dir_fd) != 0 || fsync(parent) != 0) {
        rc = errno;
    }
    (void)close(parent);

    if (rc != 0) {
        (void)close(engine->fd);
        (void)close(engine->dir_fd);
        return sti_err_set(err, sti_errno_status(rc), "%s/%s: %s", host->node->data_dir,
                           host->instance, strerror(rc));
    }

    return STI_OK;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct engine *engine = (struct engine *)self;
    (void)deadline_ms;
    (void)err;

    (void)close(engine->fd);
    (void)close(engine->dir_fd);
    return STI_OK;
}

static void destroy(void *self)
{
    struct engine *engine = (struct engine *)self;
    sti_work_free(engine->work);
    pthread_mutex_destroy(&engine->mu);
    free(engine);
}

static const struct sti_metadata metadata = {
    .iface = {.struct_size = sizeof(struct sti_metadata),
              .major = STI_METADATA_MAJOR,
              .minor = STI_METADATA_MINOR,
              .id = STI_METADATA_ID,
              .caps = 0},
    .open = open_log,
    .close = close_log,
    .propose = propose,
    .is_leader = is_leader,
    .note_put = note_put,
    .note_get = note_get,
    .members = NULL,
};
static const struct sti_iface *const provides[] = {&metadata.iface, NULL};

static const struct sti_lifecycle life = {.struct_size = sizeof(struct sti_lifecycle),
                                          .create = create,
                                          .start = start,
                                          .stop = stop,
                                          .destroy = destroy};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 0, /* the oldest ABI version that the plugin needs */
    .name = "myplugin",
    .version = "0.1.0",
    .license = "Apache-2.0",
    .summary = "Keeps the metadata of a single node in one file.",
    .provides = provides,
    .life = &life,
};
