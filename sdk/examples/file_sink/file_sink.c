/* file_sink.c -- appends the values of some topics to a file, one on each line, at least once.
 *
 * streamit/sink.h offers the records, and reports what waits. This file writes them, and commits them
 * after a sync. Every failure has one remedy: close the file, and begin again at the commits a second
 * later. One strand runs all callbacks, so nothing needs a lock.
 */
#include <errno.h>
#include <fcntl.h>
#include <sys/uio.h>
#include <unistd.h>

#include "streamit/alloc.h"
#include "streamit/option_row.h"
#include "streamit/sink.h"

enum { RETRY_US = 1000000 };

struct conf {
    const char *topics, *path;
};

struct file {
    struct sti_sink sink;
    const char *path;
    int fd; /* -1 after a failure */
    uint64_t retry_us;
};

struct partition {
    struct sti_sink_partition part;
    uint64_t count, bytes; /* of its records that are written, but not synced */
    int64_t offset;        /* of the last of them */
    int32_t epoch;
};

static void file_fail(struct file *file, int error)
{
    struct sti_sink *sink = &file->sink;

    (void)snprintf(sink->last_error, sizeof sink->last_error, "%s", strerror(error));
    sink->away_us = sink->away_us == 0 ? sink->now_us : sink->away_us;
    file->retry_us = sink->now_us + RETRY_US;
    (void)close(file->fd);
    file->fd = -1;
}

static bool on_offered(struct sti_sink_partition *part, const struct sti_record *record,
                       int32_t epoch)
{
    struct file *file = (struct file *)part->sink;
    struct partition *partition = (struct partition *)part;
    char newline = '\n';
    const struct iovec line[] = {{(void *)(uintptr_t)record->value, record->value_len},
                                 {&newline, 1}};

    if (file->fd < 0) {
        return false;
    }

    /* This only copies into the page cache. A slow target would need a queue. */
    ssize_t written = writev(file->fd, line, 2);
    if (written != (ssize_t)record->value_len + 1) {
        int error = written < 0 ? errno : ENOSPC;
        (void)!ftruncate(file->fd, lseek(file->fd, 0, SEEK_END) - (written < 0 ? 0 : written));
        file_fail(file, error);
        return false;
    }

    partition->count++;
    partition->bytes += record->value_len;
    partition->offset = record->offset;
    partition->epoch = epoch;
    return true;
}

/* Commit what was written if the file can be synced. Otherwise read it again. */
static void sync_and_commit(struct file *file)
{
    struct sti_sink *sink = &file->sink;
    bool is_synced = false;

    for (struct sti_sink_partition *part = sink->partitions; part != NULL; part = part->next) {
        struct partition *partition = (struct partition *)part;
        if (partition->count == 0) {
            continue;
        }

        if (!is_synced && file->fd >= 0 && fdatasync(file->fd) != 0) {
            file_fail(file, errno);
        }
        is_synced = file->fd >= 0;

        if (is_synced) {
            sti_sink_commit(part, partition->offset, partition->epoch);
            sti_sink_report_delivered(sink, partition->count, partition->bytes);
            sink->away_us = 0;
        } else {
            sink->gateway->rewind(part->handle);
        }
        partition->count = partition->bytes = 0;
    }
}

static void on_step(struct sti_sink *sink)
{
    struct file *file = (struct file *)sink;

    sync_and_commit(file);
    if (file->fd >= 0 || !sti_sink_is_due(sink, file->retry_us)) {
        return;
    }

    file->fd = open(file->path, O_WRONLY | O_APPEND | O_CLOEXEC);
    if (file->fd < 0) {
        file_fail(file, errno);
        (void)sti_sink_is_due(sink, file->retry_us);
        return;
    }

    /* If records wait, only their sync shows that the failure is over. */
    bool has_waiting = false;
    for (struct sti_sink_partition *part = sink->partitions; part != NULL; part = part->next) {
        has_waiting = has_waiting || sink->gateway->lag(part->handle) > 0;
        sti_sink_resume(part);
    }
    sink->away_us = has_waiting ? sink->away_us : 0;
}

static const struct sti_sink_callbacks callbacks = {.struct_size = sizeof callbacks,
                                                    .partition_size = sizeof(struct partition),
                                                    .offered = on_offered,
                                                    .step = on_step};

/* ---- lifecycle ------------------------------------------------------------------------------ */

static int create(const struct sti_host *host, const void *options_conf, void **self,
                  struct sti_err *err)
{
    const struct conf *conf = options_conf;
    const struct sti_sink_conf sink = {.struct_size = sizeof sink,
                                       .topics = conf->topics,
                                       .noun = "the file",
                                       .address = conf->path};
    struct file *file = sti_xmalloc(sizeof *file);

    *file = (struct file){.path = conf->path, .fd = -1};
    int rc = sti_sink_init(&file->sink, host, &sink, &callbacks, err);
    if (rc != STI_OK) {
        free(file);
        return rc;
    }

    *self = file;
    return STI_OK;
}

static void destroy(void *self)
{
    struct file *file = self;

    (void)close(file->fd);
    sti_sink_fini(&file->sink);
    free(file);
}

static const struct sti_lifecycle life = {.struct_size = sizeof life,
                                          .create = create,
                                          .start = sti_sink_start,
                                          .drain = sti_sink_drain,
                                          .stop = sti_sink_stop,
                                          .destroy = destroy};

static const struct sti_option *const options[] = {
    STI_OPTION_STRING(struct conf, "topics", topics, NULL, 1, 4096,
                      "Regular expression for the topics.", .flags = STI_OPT_REQUIRED),
    STI_OPTION_STRING(struct conf, "path", path, NULL, 1, 4096, "File to append to; it must exist.",
                      .flags = STI_OPT_REQUIRED),
    NULL};

static const struct sti_requirement gateway = {
    .struct_size = sizeof gateway, .iface = STI_GATEWAY_ID, .major = STI_GATEWAY_MAJOR, .minor = 2};
static const struct sti_requirement *const needs[] = {&gateway, NULL};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {.magic = STI_PLUGIN_MAGIC,
                                                        .struct_size = sizeof sti_plugin,
                                                        .abi_major = STI_ABI_MAJOR,
                                                        .abi_minor = 5,
                                                        .name = "file_sink",
                                                        .version = "0.1.0",
                                                        .license = "Apache-2.0",
                                                        .summary = "Appends records to a file.",
                                                        .options = options,
                                                        .conf_size = sizeof(struct conf),
                                                        .needs = needs,
                                                        .life = &life};
