/* plugin.c -- the descriptor, options, metrics and lifecycle of storage_mmap. */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "journal.h"
#include "lib/base/cores.h"
#include "lib/limits/pool_sizes.h"
#include "storage_mmap.h"
#include "streamit/option_row.h"

#define CONF struct seglog_conf
static const struct sti_option *const options[] = {
    STI_OPTION_STRING(
        CONF, "folder", folder, NULL, 1, 1024,
        "Absolute path of an existing folder for the partitions, usually on a disk of its own. If "
        "that disk is not mounted, a node of a cluster starts without it, and a standalone node "
        "does not start. Default: the folder of the instance in node.data_dir."),
    STI_OPTION_INT(CONF, "max_open_files", max_open_files, "100000", 8, 1000000, NULL,
                   "Limit on open segments; the least recently used one is closed first. Each uses "
                   "one file descriptor, and a second one once a reader searches its index. "
                   "Segments also stay within the open files of the process that connections do "
                   "not need: at most 11/16 of them, and at least 1/16."),
    STI_OPTION_INT(
        CONF, "flush_group_bytes_max", flush_group_bytes_max, "4M", 4096, 1073741824, "bytes",
        "With flush.policy=commit: limit on the bytes that are written but not synced yet; a "
        "single batch may be larger. After a power failure, a gap this close to the end of the log "
        "is an unfinished write and is cut off; a gap further away is reported as corruption."),
    STI_OPTION_INT(
        CONF, "journal_bytes_max", journal_bytes_max, "32M", 0, SEGLOG_JOURNAL_BYTES_MAX, "bytes",
        "With flush.policy=commit: size of each of the two files of the journal, in which "
        "the small appends of all partitions share one sync. A file can grow to 8 times "
        "this size, at most 256 MiB, for many partitions or a slow disk. 0: no journal."),
    STI_OPTION_INT(CONF, "journal_interval_ms", journal_interval_ms, "0", 0, 10000, "ms",
                   "Least time between two syncs of the journal, unless 1 MiB is waiting. "
                   "Acknowledgements wait for the next sync. This spares a memory card. At most 1s "
                   "in a cluster. It applies from feature level 8 on."),
    STI_OPTION_INT(
        CONF, "journal_burst_syncs", journal_burst_syncs, "0", 0, 100000, "syncs",
        "With journal_interval_ms: so many unused syncs are saved, and later need no wait."),
    STI_OPTION_INT(
        CONF, "idle_close_ms", idle_close_ms, "30000", 10, 86400000, "ms",
        "A segment that was not used for this long is synced and closed, and its "
        "reserved disk space is released. A file of the journal is replaced at this age."),
    STI_OPTION_INT(CONF, "reserve_bytes_max", reserve_bytes_max, "1M", 0, 1073741824, "bytes",
                   "Limit on the disk space that is reserved ahead of the writer of a segment. 0: "
                   "none. Up to 8 partitions that fill a segment within 10 seconds "
                   "reserve whole segments instead, each at most 1/128 of the free space."),
    STI_OPTION_INT(CONF, "max_maps", max_maps, "4096", 8, 1000000, NULL,
                   "Limit on memory-mapped segments, including closed ones that slow readers still "
                   "use. Reads that need another one return copies. Linux limits the maps of a "
                   "process (vm.max_map_count)."),
    STI_OPTION_INT(CONF, "tail_cache_bytes", tail_cache_bytes, "-1", -1, 1099511627776, "bytes",
                   "Memory for the newest batches of partitions whose readers keep up: 1 to 32 KiB "
                   "for each. The caches of all instances count against it. 0: always read the "
                   "files." POOL_DEFAULT_HELP),
    STI_OPTION_INT(
        CONF, "scrub_bytes_per_s", scrub_bytes_per_s, "-1", -1, 1099511627776, "bytes",
        "Rate at which stored data is read again in the background (scrub) to find corruption "
        "early. -1: 16 MiB/s, or more if a pass would take over three days. 0: disabled."),
    STI_OPTION_INT(CONF, "scrub_delay_ms", scrub_delay_ms, "60000", 0, 86400000, "ms",
                   "Time from the start of the node until the scrub begins, or continues an "
                   "interrupted pass."),
    STI_OPTION_INT(CONF, "scrub_interval_ms", scrub_interval_ms, "86400000", 1, 31536000000, "ms",
                   "Time from the end of a scrub to the start of the next."),
    NULL};

static void make_metrics(struct seglog_store *store)
{
    const struct sti_host *host = store->host;
    struct seglog_metrics *m = &store->metrics;
    char labels[128];

    (void)snprintf(labels, sizeof labels, "storage=\"%.64s\"", host->instance);
    const struct {
        struct sti_metric **out;
        int type;
        const char *name;
        const char *help;
    } metrics[] = {
        {&m->appended_bytes, STI_METRIC_COUNTER, "streamit_storage_appended_bytes_total",
         "Bytes of batches appended."},
        {&m->appends, STI_METRIC_COUNTER, "streamit_storage_appends_total", "Appends."},
        {&m->rolls, STI_METRIC_COUNTER, "streamit_storage_rolls_total",
         "Segments closed because they were full or too old."},
        {&m->syncs, STI_METRIC_COUNTER, "streamit_storage_syncs_total", "Syncs of segments."},
        {&m->journal_syncs, STI_METRIC_COUNTER, "streamit_storage_journal_syncs_total",
         "Syncs of the journal that partitions with flush.policy=commit share."},
        {&m->sync_errors, STI_METRIC_COUNTER, "streamit_storage_sync_errors_total",
         "Syncs that failed."},
        {&m->open_files, STI_METRIC_GAUGE, "streamit_storage_open_segments", "Open segments."},
        {&m->maps, STI_METRIC_GAUGE, "streamit_storage_mapped_segments", "Memory-mapped segments."},
        {&m->recovered_bytes, STI_METRIC_COUNTER, "streamit_storage_recovered_bytes_total",
         "Bytes of log that recovery read."},
        {&m->truncated_bytes, STI_METRIC_COUNTER, "streamit_storage_truncated_bytes_total",
         "Bytes of unfinished writes that recovery cut off the end of logs."},
        {&m->index_rebuilds, STI_METRIC_COUNTER, "streamit_storage_index_rebuilds_total",
         "Indexes rebuilt from the log."},
        {&m->poisoned, STI_METRIC_COUNTER, "streamit_storage_poisoned_total",
         "Partitions that take no more appends after a failed write or sync."},
        {&m->corrupt_ranges, STI_METRIC_COUNTER, "streamit_storage_damaged_ranges_total",
         "Corrupted ranges found when a partition was opened, by a reader or by the scrub."},
        {&m->disk_full, STI_METRIC_COUNTER, "streamit_storage_disk_full_total",
         "Appends refused because the disk is full."},
        {&m->held_files, STI_METRIC_GAUGE, "streamit_storage_held_segments",
         "Closed or deleted segments that readers still use."},
        {&m->read_bytes, STI_METRIC_COUNTER, "streamit_storage_read_copied_bytes_total",
         "Bytes copied from files to memory, including indexes, headers and checks of CRCs."},
        {&m->slice_bytes, STI_METRIC_COUNTER, "streamit_storage_read_slice_bytes_total",
         "Bytes returned to readers from mapped files, without copying."},
        {&m->scrub_bytes, STI_METRIC_COUNTER, "streamit_storage_scrub_bytes_total",
         "Bytes of stored data that the scrub read."},
        {&m->scrub_passes, STI_METRIC_COUNTER, "streamit_storage_scrub_passes_total",
         "Complete scrubs of all partitions."},
        {&m->scrub_corrupt, STI_METRIC_COUNTER, "streamit_storage_scrub_damaged_total",
         "Corrupted ranges found by the scrub."},
        {&m->scrub_indexes, STI_METRIC_COUNTER, "streamit_storage_scrub_indexes_total",
         "Corrupted indexes that the scrub found and had rebuilt."},
        {&m->scrub_differs, STI_METRIC_COUNTER, "streamit_storage_scrub_differs_total",
         "Batches that were corrupt when the scrub first read them and intact when it read them "
         "again."},
        {&m->scrub_progress, STI_METRIC_GAUGE, "streamit_storage_scrub_progress_timestamp_seconds",
         "Time of the last progress of the scrub, in seconds since 1970 UTC."},
        {&m->log_bytes, STI_METRIC_GAUGE, "streamit_storage_log_bytes",
         "Bytes of log of the open partitions, without indexes."},
        {&m->segments, STI_METRIC_GAUGE, "streamit_storage_segments",
         "Segments of the open partitions."},
        {&m->memory_bytes, STI_METRIC_GAUGE, "streamit_storage_memory_bytes",
         "Bytes of memory used for partitions, without mapped files."},
    };
    for (size_t i = 0; i < countof(metrics); i++) {
        *metrics[i].out =
            host->metric(host->ctx, metrics[i].type, metrics[i].name, labels, metrics[i].help);
    }

    m->tail_bytes =
        host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_storage_tail_cache_bytes", NULL,
                     "Memory for the newest batches of partitions, in all storage instances.");
    m->sync_us = host->histogram(host->ctx, "streamit_storage_sync_seconds", labels,
                                 "Duration of a sync (fdatasync).");
}

/* The limit on background syncs and removals: at most half of the executor's threads. */
static uint32_t background_jobs_max(void)
{
    enum { LEAST = 8 };
    int32_t cores = cores_available();
    return (uint32_t)MIN(MAX(cores, LEAST), FAIR_SLOTS_MAX);
}

static void destroy(void *self)
{
    struct seglog_store *store = self;

    seglog_journal_free(store->journal);
    seglog_folder_release(store);
    sti_work_free(store->work);
    fair_queue_fini(&store->fair_queue);
    fair_queue_fini(&store->reads);
    fair_queue_fini(&store->urgent_syncs);
    pthread_mutex_destroy(&store->awaited.mu);
    pthread_mutex_destroy(&store->files_mu);
    pthread_mutex_destroy(&store->table_mu);
    free(store);
}

/* A cluster takes a disk for hung if acknowledgements wait for some seconds. */
static int check_interval(const struct seglog_store *store, struct sti_err *err)
{
    enum { CLUSTER_INTERVAL_MS_MAX = 1000 };

    if (store->host->node->cluster_count > 0 &&
        store->conf->journal_interval_ms > CLUSTER_INTERVAL_MS_MAX) {
        return sti_err_set(err, STI_E_CONFIG,
                           "plugins.%s.journal_interval_ms: at most 1s in a cluster, which would "
                           "take a longer wait for a disk that hangs",
                           store->host->instance);
    }
    if (store->conf->journal_interval_ms > 0 && store->conf->journal_bytes_max == 0) {
        return sti_err_set(err, STI_E_CONFIG,
                           "plugins.%s.journal_interval_ms has no effect with journal_bytes_max=0: "
                           "remove one of them",
                           store->host->instance);
    }
    return STI_OK;
}

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    *self = NULL;

    struct seglog_store *store = xcalloc(1, sizeof *store);
    store->work = xcheck(sti_work_new());
    store->host = host;
    store->conf = conf;
    store->tail_bytes_max =
        (int64_t)pool_total(host, POOL_TAIL_CACHE, store->conf->tail_cache_bytes);
    store->dir_fd = -1;
    atomic_init(&store->free_bytes, UINT64_MAX);

    pthread_mutex_init(&store->table_mu, NULL);
    pthread_mutex_init(&store->files_mu, NULL);
    pthread_mutex_init(&store->awaited.mu, NULL);
    fair_queue_init(&store->fair_queue, host, background_jobs_max(), FAIR_SLOTS_MAX);
    fair_queue_init(&store->urgent_syncs, host, SEGLOG_AWAITED_SYNCS_MAX, FAIR_SLOTS_MAX);
    fair_queue_init(&store->reads, host, background_jobs_max(), FAIR_SLOTS_MAX);

    int rc = check_interval(store, err);
    if (rc == STI_OK) {
        rc = seglog_folder_claim(store, err);
    }
    if (rc != STI_OK) {
        destroy(store);
        return rc;
    }

    *self = store;
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    struct seglog_store *store = self;

    make_metrics(store);
    descriptors_init(&store->descriptors, store->host);

    int rc = seglog_store_start(store, err);
    if (rc == STI_OK) {
        store->collector.collect = seglog_collect;
        store->host->collector_add(store->host->ctx, &store->collector);
    }
    return rc;
}

static int drain(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    (void)deadline_ms;
    (void)err;
    seglog_scrub_drain(self);
    return STI_OK;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct seglog_store *store = self;
    store->host->collector_remove(store->host->ctx, &store->collector);
    return seglog_store_stop(store, deadline_ms, err);
}

static bool has_separate_disk(void *self)
{
    const char *folder = ((const struct seglog_store *)self)->conf->folder;
    return folder != NULL && folder[0] != '\0';
}

static const struct sti_storage storage = {
    .iface = {.struct_size = sizeof(struct sti_storage),
              .major = STI_STORAGE_MAJOR,
              .minor = STI_STORAGE_MINOR,
              .id = STI_STORAGE_ID,
              .caps = STI_STORAGE_DURABLE | STI_STORAGE_FILES | STI_STORAGE_BLOBS |
                      STI_STORAGE_NO_WAIT},
    .open = seglog_open,
    .configure = seglog_configure,
    .state = seglog_state,
    .append = seglog_append,
    .read = seglog_disk_read,
    .sync = seglog_sync,
    .offset_for_time = seglog_offset_for_time,
    .truncate = seglog_truncate,
    .trim = seglog_trim,
    .segment = seglog_closed_segment,
    .usage = seglog_usage,
    .close = seglog_close,
    .remove = seglog_store_remove,
    .list = seglog_store_list,
    .blob_put = seglog_blob_put,
    .blob_get = seglog_blob_get,
    .has_separate_disk = has_separate_disk,
    .probe = seglog_disk_probe,
    .space = seglog_space,
    .discard = seglog_discard,
    .headers = seglog_headers,
    .reset = seglog_reset,
    .stage = seglog_stage,
    .replace = seglog_replace,
    .damage = seglog_corruption,
    .roll = seglog_roll_expired,
    .inspect = seglog_inspect,
};
static const struct sti_iface *const provides[] = {&storage.iface, NULL};
static const struct sti_lifecycle lifecycle = {.struct_size = sizeof(struct sti_lifecycle),
                                               .create = create,
                                               .start = start,
                                               .drain = drain,
                                               .stop = stop,
                                               .destroy = destroy};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 1,
    .flags = STI_PLUGIN_LIVE,
    .name = "storage_mmap",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Partitions in segment files on disk, read through memory maps.",
    .options = options,
    .conf_size = sizeof(struct seglog_conf),
    .provides = provides,
    .life = &lifecycle,
};
