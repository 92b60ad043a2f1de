/* discarded.c -- logs the records that a follower truncates, and keeps a copy of them for a day.
 *
 * After a failover, a follower truncates the last moments of the old leader. Nobody has seen those
 * records, so this is silent. Any other truncation may remove acknowledged records. Their batches
 * are first copied to a file in the folder `discarded` of the data folder, in the format of a
 * segment. The copy is a help for an operator: the truncation continues if it fails.
 *
 * The cluster's metadata is on the same disk, so all copies share one budget. A lock on the folder
 * lets one partition at a time measure and use it. The copies are deleted with their topic.
 */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "broker/partition/internal.h"
#include "streamit/engine.h"

enum {
    FAILOVER_MS = 5000, /* the most time between the records that a failover removes */
    KEEP_S = 24 * 60 * 60,
    FREE_DIVISOR = 4, /* all copies take at most this part of the space that is free without them */
    READ_BYTES = 1 << 20
};

/* Open the folder of the copies. Returns NULL if there is none. */
static DIR *folder_open(const struct broker *broker)
{
    char path[PATH_MAX];
    if (broker->host->node->data_dir == NULL) {
        return NULL;
    }
    (void)snprintf(path, sizeof path, "%s/discarded", broker->host->node->data_dir);
    return opendir(path);
}

/* Return the name of the next copy in the folder, or NULL. */
static const char *next_copy(DIR *dir, struct stat *st)
{
    for (const struct dirent *entry; (entry = readdir(dir)) != NULL;) {
        const char *suffix = strrchr(entry->d_name, '.');
        if (suffix != NULL && strcmp(suffix, ".log") == 0 &&
            fstatat(dirfd(dir), entry->d_name, st, AT_SYMLINK_NOFOLLOW) == 0) {
            return entry->d_name;
        }
    }
    return NULL;
}

/* Return the bytes that the copy `own` may have. It exists already if a truncation is repeated. */
static uint64_t room_for(DIR *dir, const char *own)
{
    struct statvfs disk;
    struct stat st;
    uint64_t all = 0, others = 0;
    if (fstatvfs(dirfd(dir), &disk) != 0) {
        return 0;
    }
    for (const char *name; (name = next_copy(dir, &st)) != NULL;) {
        uint64_t bytes = (uint64_t)MAX(st.st_size, st.st_blocks * S_BLKSIZE);
        all += bytes;
        others += strcmp(name, own) == 0 ? 0 : bytes;
    }
    uint64_t budget = ((uint64_t)disk.f_bavail * disk.f_frsize + all) / FREE_DIVISOR;
    return budget - MIN(budget, others);
}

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

/* Copy batches to a file up to `room` bytes. Returns the offset after the last one. */
static int64_t copy_batches(struct brk_partition *part, int fd, int64_t offset, int64_t end,
                            uint64_t room)
{
    struct sti_err err;
    bool ok = room > 0;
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
    int64_t kept = offset;
    DIR *dir = folder_open(part->broker);
    if (dir != NULL) {
        /* A file system without locks still gets the copy. */
        (void)flock(dirfd(dir), LOCK_EX);
        kept = copy_batches(part, fd, offset, end, room_for(dir, strrchr(path, '/') + 1));
        (void)flock(dirfd(dir), LOCK_UN); /* a child process may share the descriptor */
        (void)closedir(dir);
    }
    const struct timespec now = {.tv_sec = brk_clock_stamp(part->broker) / 1000};
    (void)futimens(fd, (const struct timespec[]){now, now});
    kept = kept > offset && fsync(fd) == 0 ? kept : offset;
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

void brk_discarded_remove(const struct brk_partition *part)
{
    char prefix[NAME_MAX];
    DIR *dir = folder_open(part->broker);
    if (dir == NULL) {
        return;
    }
    size_t len = (size_t)snprintf(prefix, sizeof prefix, "%.200s-%d.", part->topic, part->index);
    for (const struct dirent *entry; (entry = readdir(dir)) != NULL;) {
        const char *name = entry->d_name; /* the name of another topic can have the same prefix */
        if (strncmp(name, prefix, len) == 0 &&
            strcmp(name + len + strspn(name + len, "0123456789."), "log") == 0) {
            (void)unlinkat(dirfd(dir), name, 0);
        }
    }
    (void)closedir(dir);
}

void brk_discarded_expire(struct broker *broker, int64_t now_ms)
{
    struct stat st;
    DIR *dir = folder_open(broker);
    if (dir == NULL) {
        return;
    }
    for (const char *name; (name = next_copy(dir, &st)) != NULL;) {
        if (st.st_mtime < now_ms / 1000 - KEEP_S) {
            (void)unlinkat(dirfd(dir), name, 0);
        }
    }
    (void)closedir(dir);
}
