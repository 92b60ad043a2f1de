/* myplugin: a minimal replication plugin for partitions with one replica.
 *
 * A replication plugin reports the high watermark of a partition to the broker. Consumers may read
 * up to that offset. With one replica, it is the end of the local log. A plugin that supports more
 * replicas sets STI_REPLICATION_MANY, reads and appends through `ops`, and calls other nodes
 * through "streamit.peer".
 *
 * streamit/replication.h has the contract of every function.
 */
#include <stdlib.h>

#include "streamit/plugin.h"
#include "streamit/replication.h"

struct sti_replication_partition {
    const struct sti_replication_ops *ops;
    void *ctx;
    bool durable_ends; /* flush.policy=commit: only synced records count */
};

/* The broker calls this for each append, on any thread. It must not block. */
static void progress(struct sti_replication_partition *part, uint32_t generation,
                     int64_t written_end, int64_t synced_end)
{
    bool durable = __atomic_load_n(&part->durable_ends, __ATOMIC_RELAXED);
    int64_t end = durable ? synced_end : written_end;

    /* The broker also learns how many replicas have written, and have synced, up to `end`. */
    const int32_t written_replicas = 1;
    int32_t synced_replicas = synced_end >= end ? 1 : 0;
    part->ops->set_high_watermark(part->ctx, generation, end, written_replicas, synced_replicas);
}

static void role(struct sti_replication_partition *part, const struct sti_replication_role *now)
{
    /* `progress` may run on another thread at the same time. */
    __atomic_store_n(&part->durable_ends, now->durable_ends, __ATOMIC_RELAXED);
    progress(part, now->generation, now->written_end, now->synced_end);
}

static int open_partition(void *self, const struct sti_replication_open *args,
                          struct sti_replication_partition **out, struct sti_err *err)
{
    (void)self;

    *out = NULL;
    if (args->role->replica_count > 1) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "%s-%d: myplugin keeps one replica", args->topic,
                           args->partition);
    }

    struct sti_replication_partition *part =
        (struct sti_replication_partition *)calloc(1, sizeof(struct sti_replication_partition));
    if (part == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "%s-%d: out of memory", args->topic,
                           args->partition);
    }

    part->ops = args->ops;
    part->ctx = args->ctx;
    *out = part;

    /* Report the first high watermark now, so that existing records become readable. */
    role(part, args->role);
    return STI_OK;
}

static void close_partition(struct sti_replication_partition *part)
{
    free(part);
}

/* ---- lifecycle: an instance has no state of its own */

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    (void)conf;
    (void)err;
    *self = (void *)(uintptr_t)host;
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    (void)self;
    (void)err;
    return STI_OK;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    (void)self;
    (void)deadline_ms;
    (void)err;
    return STI_OK;
}

static void destroy(void *self)
{
    (void)self;
}

static const struct sti_replication replication = {
    .iface = {.struct_size = sizeof(struct sti_replication),
              .major = STI_REPLICATION_MAJOR,
              .minor = STI_REPLICATION_MINOR,
              .id = STI_REPLICATION_ID,
              .caps = 0},
    .open = open_partition,
    .role = role,
    .progress = progress,
    .close = close_partition,
};
static const struct sti_iface *const provides[] = {&replication.iface, NULL};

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
    .summary = "One replica: what is stored on this node is safe.",
    .provides = provides,
    .life = &life,
};
