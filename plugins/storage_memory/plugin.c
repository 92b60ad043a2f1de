/* plugin.c -- the descriptor, options and lifecycle of storage_memory. */
#include <stdio.h>
#include <stdlib.h>

#include "lib/base/xalloc.h"
#include "storage_memory.h"
#include "streamit/option_row.h"

#define CONF struct memlog_conf
static const struct sti_option *const options[] = {
    STI_OPTION_INT(
        CONF, "bytes_max", bytes_max, "256M", 1048576, INT64_C(1) << 46, "bytes",
        "Memory limit for all partitions of this instance. Appends beyond it are refused."),
    NULL};

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    (void)err;

    struct memlog_store *store = xcalloc(1, sizeof *store);
    store->work = xcheck(sti_work_new());
    store->host = host;
    store->conf = conf;
    pthread_mutex_init(&store->mu, NULL);
    *self = store;
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    struct memlog_store *store = self;
    char labels[128];
    (void)err;

    (void)snprintf(labels, sizeof labels, "storage=\"%.64s\"", store->host->instance);
    store->bytes_metric = store->host->metric(
        store->host->ctx, STI_METRIC_GAUGE, "streamit_storage_memory_bytes", labels,
        "Memory used for segments, including deleted ones that readers still use.");
    store->refused_metric = store->host->metric(store->host->ctx, STI_METRIC_COUNTER,
                                                "streamit_storage_memory_refused_total", labels,
                                                "Appends refused because bytes_max was reached.");
    return STI_OK;
}

/* Free all partitions, and wait until readers have released their slices. @thread main */
static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct memlog_store *store = self;
    for (size_t i = 0; i < MEMLOG_BUCKETS; i++) {
        while (store->parts[i] != NULL) {
            struct sti_storage_partition *part = store->parts[i];
            store->parts[i] = part->next;
            memlog_part_free(part);
        }
    }
    return sti_work_wait(store->work, deadline_ms, err);
}

static void destroy(void *self)
{
    struct memlog_store *store = self;
    sti_work_free(store->work);
    pthread_mutex_destroy(&store->mu);
    free(store);
}

static const struct sti_storage storage = {
    .iface = {.struct_size = sizeof(struct sti_storage),
              .major = STI_STORAGE_MAJOR,
              .minor = STI_STORAGE_MINOR,
              .id = STI_STORAGE_ID,
              .caps = STI_STORAGE_BLOBS | STI_STORAGE_NO_WAIT},
    .open = memlog_open,
    .configure = memlog_configure,
    .state = memlog_state,
    .append = memlog_append,
    .read = memlog_read,
    .sync = memlog_sync,
    .offset_for_time = memlog_offset_for_time,
    .truncate = memlog_truncate,
    .trim = memlog_trim,
    .segment = memlog_closed_segment,
    .usage = memlog_usage,
    .close = memlog_close,
    .remove = memlog_remove,
    .list = memlog_list,
    .blob_put = memlog_blob_put,
    .blob_get = memlog_blob_get,
    .space = memlog_space,
    .headers = memlog_headers,
    .reset = memlog_reset,
    .stage = memlog_stage,
    .replace = memlog_replace,
    .roll = memlog_roll,
};
static const struct sti_iface *const provides[] = {&storage.iface, NULL};
static const struct sti_lifecycle lifecycle = {.struct_size = sizeof(struct sti_lifecycle),
                                               .create = create,
                                               .start = start,
                                               .stop = stop,
                                               .destroy = destroy};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 0,
    .flags = STI_PLUGIN_LIVE,
    .name = "storage_memory",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Partitions in memory, lost when the process ends.",
    .options = options,
    .conf_size = sizeof(struct memlog_conf),
    .provides = provides,
    .life = &lifecycle,
};
