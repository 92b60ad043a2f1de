/* file_sink.c -- appends the values of some topics to a file, one on each line, at least once.
 *
 * The sink reads as a consumer group, and commits a record only after the file is synced. Every
 * failure has one remedy: it leaves the group, and joins again a second later, which reads from the
 * commits. A strand runs all tasks and callbacks one at a time, so nothing needs a lock.
 */
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/uio.h>
#include <unistd.h>

#include "streamit/engine.h"
#include "streamit/gateway.h"
#include "streamit/option_row.h"

#define SINK_OF(task, member)                                                                      \
    ((struct sink *)(void *)((char *)(task)-offsetof(struct sink, member)))

enum { TAG = 1, RETRY_US = 1000000 };

struct conf {
    const char *topics, *path;
};

struct sink {
    const struct sti_host *host;
    const struct conf *conf;
    const struct sti_gateway *gateway;
    struct sti_gateway_client *client; /* NULL after the stop */
    struct sti_strand strand;
    struct sti_task poll, stop;
    struct sti_timer join;
    struct sti_work *running;
    struct sti_err failure;                 /* its code is STI_OK while all is well */
    struct sti_gateway_partition *unsynced; /* has records in the file without a commit; or NULL */
    int64_t offset;                         /* of the last of them */
    int32_t epoch;
    int fd; /* -1 while the sink waits to join */
};

static void file_failed(struct sink *sink, int error)
{
    (void)sti_err_set(&sink->failure, STI_E_IO, "%s: %s", sink->conf->path, strerror(error));
}

static void sync_and_commit(struct sink *sink)
{
    if (sink->unsynced != NULL && sink->failure.code == STI_OK) {
        if (fdatasync(sink->fd) == 0) {
            sink->gateway->commit(sink->unsynced, sink->offset, sink->epoch);
            sink->host->health(sink->host->ctx, "sink_failed", STI_HEALTH_OK, "");
        } else {
            file_failed(sink, errno);
        }
    }
    sink->unsynced = NULL;
}

/* ---- callbacks of the gateway --------------------------------------------------------------- */

static void on_wake(void *user)
{
    struct sink *sink = user;
    sink->host->strand_post(sink->host->ctx, &sink->strand, &sink->poll);
}

static void *on_assigned(void *user, struct sti_gateway_partition *partition, const char *topic,
                         int32_t index)
{
    (void)user, (void)topic, (void)index;
    return partition; /* this sink needs no other state for it */
}

static void on_revoked(void *user, void *partition)
{
    struct sink *sink = user;
    sink->unsynced = sink->unsynced == partition ? NULL : sink->unsynced;
}

static bool on_offered(void *user, void *partition, const struct sti_record *record, int32_t epoch)
{
    struct sink *sink = user;
    char newline = '\n';
    const struct iovec line[] = {{(void *)(uintptr_t)record->value, record->value_len},
                                 {&newline, 1}};

    if (partition != sink->unsynced) {
        sync_and_commit(sink);
    }
    if (sink->failure.code != STI_OK) {
        return false;
    }

    /* This only copies into the page cache. A slow target would need a queue, and `pause`. */
    ssize_t written = writev(sink->fd, line, 2);
    if (written != (ssize_t)record->value_len + 1) {
        file_failed(sink, written < 0 ? errno : ENOSPC);
        (void)!ftruncate(sink->fd, lseek(sink->fd, 0, SEEK_END) - (written < 0 ? 0 : written));
        return false;
    }

    sink->unsynced = partition;
    sink->offset = record->offset;
    sink->epoch = epoch;
    return true;
}

static void on_unsubscribed(void *user, uint64_t tag, int status, const struct sti_err *err)
{
    (void)tag;
    (void)sti_err_set(&((struct sink *)user)->failure, status, "%s", err->msg);
}

static const struct sti_gateway_callbacks callbacks = {.struct_size = sizeof callbacks,
                                                       .wake = on_wake,
                                                       .assigned = on_assigned,
                                                       .revoked = on_revoked,
                                                       .offered = on_offered,
                                                       .unsubscribed = on_unsubscribed};

/* ---- tasks ---------------------------------------------------------------------------------- */

static void retry_if_failed(struct sink *sink)
{
    const struct sti_host *host = sink->host;
    if (sink->failure.code == STI_OK) {
        return;
    }

    host->health(host->ctx, "sink_failed", STI_HEALTH_DEGRADED, sink->failure.msg);
    sink->failure.code = STI_OK;
    sink->gateway->unsubscribe(sink->client, TAG);
    (void)close(sink->fd);
    sink->fd = -1;
    host->timer_arm(host->ctx, &sink->join, sti_now_us(host) + RETRY_US);
}

static void run_join(struct sti_task *task)
{
    struct sink *sink = SINK_OF(task, join.task);
    if (sink->client == NULL) {
        return;
    }

    sink->fd = open(sink->conf->path, O_WRONLY | O_APPEND | O_CLOEXEC);
    if (sink->fd < 0) {
        file_failed(sink, errno);
    } else {
        (void)sink->gateway->join_group(sink->client, sink->conf->topics, TAG, &sink->failure);
    }
    retry_if_failed(sink);
}

static void run_poll(struct sti_task *task)
{
    struct sink *sink = SINK_OF(task, poll);

    if (sink->client != NULL) {
        sink->gateway->poll(sink->client);
        sync_and_commit(sink);
        retry_if_failed(sink);
    }
}

/* This runs twice, because other tasks may have been posted before the client was closed. */
static void run_stop(struct sti_task *task)
{
    struct sink *sink = SINK_OF(task, stop);
    const struct sti_host *host = sink->host;

    if (sink->client != NULL) {
        sink->gateway->close(sink->client);
        sink->client = NULL;
        (void)host->timer_cancel(host->ctx, &sink->join);
        host->strand_post(host->ctx, &sink->strand, task);
        return;
    }

    (void)close(sink->fd);
    host->strand_fini(host->ctx, &sink->strand);
    sti_work_end(sink->running);
}

/* ---- lifecycle ------------------------------------------------------------------------------ */

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    struct sink *sink = malloc(sizeof *sink);
    struct sti_work *running = sti_work_new();
    if (sink == NULL || running == NULL) {
        free(sink);
        sti_work_free(running);
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    *sink = (struct sink){.host = host,
                          .conf = conf,
                          .running = running,
                          .poll.run = run_poll,
                          .stop.run = run_stop,
                          .join = {.task.run = run_join, .strand = &sink->strand},
                          .fd = -1};
    *self = sink;
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    struct sink *sink = self;
    const struct sti_host *host = sink->host;
    char group[128];
    const struct sti_gateway_plugin plugin = {.struct_size = sizeof plugin,
                                              .rights = STI_RIGHT_READ,
                                              .instance = host->instance,
                                              .pattern = sink->conf->topics,
                                              .group = group};
    struct sti_binding binding;

    int rc = host->bind(host->ctx, STI_GATEWAY_ID, NULL, STI_GATEWAY_MAJOR, 1, &binding, err);
    if (rc != STI_OK) {
        return rc;
    }

    (void)snprintf(group, sizeof group, STI_PLUGIN_GROUP_PREFIX "sink.%s", host->instance);
    sink->gateway = sti_gateway_of(&binding);
    host->strand_init(host->ctx, &sink->strand);
    rc = sink->gateway->open_plugin(binding.self, &plugin, &callbacks, sink, &sink->client, err);

    sti_work_begin(sink->running);
    host->strand_post(host->ctx, &sink->strand, rc == STI_OK ? &sink->join.task : &sink->stop);
    if (rc != STI_OK) {
        (void)sti_work_wait(sink->running, UINT32_MAX, NULL);
    }
    return rc;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct sink *sink = self;

    sink->host->strand_post(sink->host->ctx, &sink->strand, &sink->stop);
    return sti_work_wait(sink->running, deadline_ms, err);
}

static void destroy(void *self)
{
    sti_work_free(((struct sink *)self)->running);
    free(self);
}

static const struct sti_lifecycle life = {
    .struct_size = sizeof life, .create = create, .start = start, .stop = stop, .destroy = destroy};

static const struct sti_option *const options[] = {
    STI_OPTION_STRING(struct conf, "topics", topics, NULL, 1, 4096,
                      "Regular expression for the topics.", .flags = STI_OPT_REQUIRED),
    STI_OPTION_STRING(struct conf, "path", path, NULL, 1, 4096, "File to append to; it must exist.",
                      .flags = STI_OPT_REQUIRED),
    NULL};

static const struct sti_requirement gateway = {
    .struct_size = sizeof gateway, .iface = STI_GATEWAY_ID, .major = STI_GATEWAY_MAJOR, .minor = 1};
static const struct sti_requirement *const needs[] = {&gateway, NULL};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {.magic = STI_PLUGIN_MAGIC,
                                                        .struct_size = sizeof sti_plugin,
                                                        .abi_major = STI_ABI_MAJOR,
                                                        .abi_minor = 4,
                                                        .name = "file_sink",
                                                        .version = "0.1.0",
                                                        .license = "Apache-2.0",
                                                        .summary = "Appends records to a file.",
                                                        .options = options,
                                                        .conf_size = sizeof(struct conf),
                                                        .needs = needs,
                                                        .life = &life};
