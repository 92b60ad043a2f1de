/* sizes.c -- reports the sizes of partitions, for the broker and for metrics. */
#include <dirent.h>
#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "storage_mmap.h"

/* Fill in everything except disk_bytes, without I/O. @thread any */
static void memory_usage(struct sti_storage_partition *part, struct sti_storage_usage *usage,
                         uint32_t *segments)
{
    pthread_mutex_lock(&part->mu);
    *segments = part->seg_count;
    usage->bytes = part->bytes;
    usage->memory_bytes =
        sizeof *part + strlen(part->name) + 1 + 2 * sizeof(struct seglog_job) +
        part->seg_capacity * sizeof(*part->segs) + part->seg_count * sizeof(struct seglog_segment) +
        part->index.capacity * SEGLOG_INDEX_ENTRY + part->index.time_capacity * SEGLOG_TIME_ENTRY;

    for (uint32_t i = 0; i < part->seg_count; i++) {
        const struct seglog_file *file = part->segs[i]->file;
        if (file != NULL) {
            usage->open_files += file->index_fd >= 0 ? 2 : 1;
            if (atomic_load(&file->map) != NULL) {
                usage->maps++;
            }
            usage->memory_bytes += sizeof *file + file->tail.capacity;
        }
    }
    pthread_mutex_unlock(&part->mu);
}

void seglog_usage(struct sti_storage_partition *part, struct sti_storage_usage *out)
{
    struct sti_storage_usage usage = {.struct_size = sizeof usage};
    uint32_t segments;

    memory_usage(part, &usage, &segments);
    DIR *dir = seglog_dir_list(part->store->dir_fd, part->name);
    struct dirent *entry;

    while (dir != NULL && (entry = readdir(dir)) != NULL) {
        struct stat st;
        if (fstatat(dirfd(dir), entry->d_name, &st, AT_SYMLINK_NOFOLLOW) == 0 &&
            S_ISREG(st.st_mode)) {
            /* Unlike the size, the blocks include reserved space. */
            usage.disk_bytes += (uint64_t)st.st_blocks * 512u;
        }
    }

    if (dir != NULL) {
        (void)closedir(dir);
    }
    sti_result_copy(out, &usage);
}

uint64_t seglog_measure(struct seglog_store *store)
{
    uint64_t bytes = 0;
    uint64_t memory = sizeof *store;
    uint64_t segments = 0;

    /* The lock is released after each bucket, so that opens and closes wait only briefly. */
    for (uint32_t i = 0; i < SEGLOG_BUCKETS; i++) {
        pthread_mutex_lock(&store->table_mu);
        for (struct sti_storage_partition *part = store->table[i]; part != NULL;
             part = part->table_next) {
            struct sti_storage_usage usage = {.struct_size = sizeof usage};
            uint32_t count = 0;

            /* Recovery changes the segments without locks. */
            if (atomic_load(&part->opened)) {
                memory_usage(part, &usage, &count);
            }

            bytes += usage.bytes;
            memory += usage.memory_bytes;
            segments += count;
        }
        pthread_mutex_unlock(&store->table_mu);
    }

    sti_metric_set(store->metrics.log_bytes, bytes);
    sti_metric_set(store->metrics.memory_bytes, memory);
    sti_metric_set(store->metrics.segments, segments);
    return bytes;
}

void seglog_collect(struct sti_collector *collector, const struct sti_metrics_visitor *visitor,
                    void *arg)
{
    (void)visitor;
    (void)arg;
    (void)seglog_measure(STI_CONTAINER_OF(collector, struct seglog_store, collector));
}
