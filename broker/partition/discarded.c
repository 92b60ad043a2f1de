/* discarded.c -- logs the records that a follower truncates, and keeps a copy of them for a day.
 *
 * After a failover, a follower truncates the last moments of the old leader. Nobody has seen those
 * records, so this is silent. Any other truncation may remove acknowledged records. Their batches
 * are first copied to a file in the folder `discarded` of the data folder, in the format of a
 * segment. The copy is a help for an operator: the truncation continues if it fails.
 */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "broker/partition/internal.h"
#include "streamit/engine.h"

enum {
    FAILOVER_MS = 5000, /* the most time between the records that a failover removes */
    KEEP_S = 24 * 60 * 60,
    FREE_DIVISOR = 4, /* one copy takes at most this part of the free space */
    READ_BYTES = 1 << 20
};

static bool write_all(int fd, const uint8_t *data, uint64_t len)
{
    while (len > 0) {
        ssize_t written = write(fd, data, len);
        if (written <= 0 && errno != EINTR) {
            return false;
        }
        data += MAX(written, 0);
        len -= (uint64_t)MAX(written, 0);
    }
    return true;
}

/* Copy batches to a file as far as the disk has room. Returns the offset after the last one. */
static int64_t copy_batches(struct brk_partition *part, int fd, int64_t offset, int64_t end)
{
    struct statvfs disk;
    struct sti_err err;
    bool ok = fstatvfs(fd, &disk) == 0;
    uint64_t room = ok ? (uint64_t)disk.f_bavail * disk.f_frsize / FREE_DIVISOR : 0;
    while (ok && offset < end) {
        struct sti_slice slice;
        struct sti_storage_read op = {.struct_size = sizeof op,
                                      .flags = STI_READ_MEMORY,
                                      .offset = offset,
                                      .end_offset = end,
                                      .max_bytes = READ_BYTES,
                                      .slices = &slice,
                                      .slice_max = 1};
        if (sti_storage_read_wait(sti_storage_of(&part->storage)->read, part->store, &op, &err) !=
                STI_OK ||
            op.slice_count == 0) {
            break;
        }
        ok = slice.len <= room && op.next_offset > offset && write_all(fd, slice.data, slice.len);
        room -= ok ? slice.len : 0;
        offset = ok ? op.next_offset : offset;
        sti_slice_release(&slice);
    }
    return offset;
}

/* Copy the records from `offset` to `end` to a new file, whose name is written to `path`.
 * @return the offset after the last record that was copied; without records there is no file */
static int64_t keep(struct brk_partition *part, int64_t offset, int64_t end, char path[PATH_MAX])
{
    const char *data_dir = part->broker->host->node->data_dir;
    if (data_dir == NULL || (part->storage.vtable->caps & STI_STORAGE_DURABLE) == 0) {
        return offset;
    }
    (void)snprintf(path, PATH_MAX, "%s/discarded", data_dir);
    (void)mkdir(path, 0750);
    (void)snprintf(path, PATH_MAX, "%s/discarded/%.200s-%d.%d.%lld.log", data_dir, part->topic,
                   part->index, part->role->leader_epoch, (long long)offset);
    int fd = open(path, O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0640);
    if (fd < 0) {
        return offset;
    }
    int64_t kept = copy_batches(part, fd, offset, end);
    kept = fsync(fd) == 0 ? kept : offset;
    (void)close(fd);
    if (kept == offset) {
        (void)unlink(path);
    }
    return kept;
}

void brk_discarded_keep(struct brk_partition *part, int64_t offset)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    struct sti_batch_header first, last;
    struct sti_err err;
    char path[PATH_MAX];
    int64_t start = atomic_load(&part->offsets.log_start);
    int64_t end = atomic_load(&part->offsets.written_end);
    offset = MAX(offset, start);
    pthread_mutex_lock(&part->mu);
    bool loss = part->role->loss_epoch > part->epochs.last;
    bool committed = offset < part->offsets.former_high;
    pthread_mutex_unlock(&part->mu);
    if (offset >= end ||
        (!loss && !committed &&
         brk_read_header(part, part->store, offset, &first, &err) == STI_OK &&
         brk_read_header(part, part->store, end - 1, &last, &err) == STI_OK &&
         (double)last.max_timestamp - (double)first.max_timestamp <= FAILOVER_MS)) {
        return;
    }
    int64_t kept = keep(part, offset, end, path);
    sti_log(part->broker->host, STI_LOG_WARN | STI_LOG_EVERY, "records_discarded",
            "a leader was elected that lacks these records, so this replica deletes them; the "
            "file keeps them for a day, up to kept_offset",
            STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
            STI_F_INT("offset", offset), STI_F_INT("end_offset", end),
            STI_F_INT("kept_offset", kept), STI_F_STR("file", kept > offset ? path : ""));
}

void brk_discarded_expire(struct broker *broker, int64_t now_ms)
{
    char path[PATH_MAX];
    if (!broker->clustered || broker->host->node->data_dir == NULL) {
        return;
    }
    (void)snprintf(path, sizeof path, "%s/discarded", broker->host->node->data_dir);
    DIR *dir = opendir(path);
    if (dir == NULL) {
        return;
    }
    for (const struct dirent *entry; (entry = readdir(dir)) != NULL;) {
        const char *suffix = strrchr(entry->d_name, '.');
        struct stat st;
        if (suffix != NULL && strcmp(suffix, ".log") == 0 &&
            fstatat(dirfd(dir), entry->d_name, &st, AT_SYMLINK_NOFOLLOW) == 0 &&
            st.st_mtime < now_ms / 1000 - KEEP_S) {
            (void)unlinkat(dirfd(dir), entry->d_name, 0);
        }
    }
    (void)closedir(dir);
}
