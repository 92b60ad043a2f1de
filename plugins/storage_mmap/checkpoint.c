/* checkpoint.c -- reads and writes the small text files of a partition. Each is replaced
 * atomically.
 *
 * streamit/log_files.h defines their formats. An invalid checkpoint or offset file counts as
 * absent; recovery then has to scan more.
 */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <unistd.h>

#include "storage_mmap.h"

void seglog_fd_close(int fd)
{
    if (fd >= 0) {
        (void)close(fd);
    }
}

DIR *seglog_dir_list(int dir_fd, const char *name)
{
    int fd = openat(dir_fd, name, O_RDONLY | O_DIRECTORY | O_CLOEXEC | O_NOFOLLOW);
    DIR *dir = fd < 0 ? NULL : fdopendir(fd);
    if (dir == NULL) {
        int saved = errno;
        seglog_fd_close(fd);
        errno = saved;
    }
    return dir;
}

struct dirent *seglog_dir_next(DIR *dir, int *error)
{
    errno = 0;
    struct dirent *entry = readdir(dir);
    *error = entry == NULL ? errno : 0;
    return entry;
}

int seglog_dir_check_case(int dir_fd, const char *name)
{
    DIR *dir = seglog_dir_list(dir_fd, ".");
    if (dir == NULL) {
        return errno;
    }

    /* A file system that knows case can have several spellings, so only the exact one ends this. */
    int rc = ENOENT;
    int list_error = 0;
    const struct dirent *entry;
    while (rc != 0 && (entry = seglog_dir_next(dir, &list_error)) != NULL) {
        if (strcasecmp(entry->d_name, name) == 0) {
            rc = strcmp(entry->d_name, name) == 0 ? 0 : SEGLOG_OTHER_CASE;
        }
    }

    (void)closedir(dir);
    return list_error != 0 ? list_error : rc;
}

int seglog_meta_write(int dir_fd, const uint8_t topic_id[16])
{
    char text[80];
    int n = sti_meta_format(text, sizeof text, topic_id);
    return sti_file_replace(dir_fd, STI_FILE_META, text, (size_t)n, /* durable */ true);
}

int seglog_meta_read(int dir_fd, uint8_t topic_id[16])
{
    char *text;
    size_t len;

    int rc = sti_file_read(dir_fd, STI_FILE_META, STI_SMALL_FILE_MAX, &text, &len);
    if (rc != 0) {
        return rc == EFBIG ? EPROTO : rc;
    }

    int parsed = sti_meta_parse(text, len, topic_id, NULL, NULL);
    free(text);
    if (parsed == STI_OK) {
        return 0;
    }
    return parsed == STI_E_UNSUPPORTED ? EPROTONOSUPPORT : EPROTO;
}

/* The checkpoint's entry for segment `i`. @locks part->mu held */
static struct sti_log_segment describe(const struct sti_storage_partition *part, uint32_t i)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct seglog_segment *seg = part->segs[i];
    bool active = i + 1 == part->seg_count;

    /* A segment gets its own timestamp and epoch only at the roll. */
    return (struct sti_log_segment){.base_offset = seg->base_offset,
                                    .end_offset = seglog_segment_end(part, i),
                                    .max_timestamp =
                                        active ? part->index.max_timestamp : seg->max_timestamp,
                                    .size = seg->size,
                                    .last_epoch = active ? part->last_epoch : seg->last_epoch,
                                    .first_crc = seg->first_crc,
                                    .last_pos = seg->last_pos,
                                    .last_crc = seg->last_crc};
}

/* True if the checkpoint in a folder has exactly this text. */
static bool checkpoint_equals(int dir_fd, const char *text, size_t len)
{
    char *stored;
    size_t stored_len;
    if (sti_file_read(dir_fd, STI_FILE_RECOVERY, len, &stored, &stored_len) != 0) {
        return false;
    }

    bool equal = stored_len == len && memcmp(stored, text, len) == 0;
    free(stored);
    return equal;
}

/* Replace the checkpoint. The close of an unchanged partition saves the two syncs.
 * @return 0 or an errno */
static int checkpoint_store(const struct sti_storage_partition *part, const char *text, size_t len,
                            bool clean, bool durable)
{
    int dir_fd = seglog_part_dir(part);
    if (dir_fd < 0) {
        return errno;
    }

    bool unchanged = clean && checkpoint_equals(dir_fd, text, len);
    int rc = unchanged ? 0 : sti_file_replace(dir_fd, STI_FILE_RECOVERY, text, len, durable);
    seglog_fd_close(dir_fd);
    return rc;
}

int seglog_checkpoint_write(struct sti_storage_partition *part, int64_t synced_end,
                            enum seglog_checkpoint_kind kind)
{
    bool clean = kind == SEGLOG_CHECKPOINT_CLEAN;
    bool durable = kind != SEGLOG_CHECKPOINT_BOOT_ID;
    struct sti_recovery_point point = {.clean = clean, .has_log = true};

    memcpy(point.boot_id, part->store->boot_id, sizeof point.boot_id);
    memcpy(point.topic_id, part->topic_id, sizeof point.topic_id);
    point.partition = part->partition;

    pthread_mutex_lock(&part->mu);
    uint32_t capacity = part->seg_count;
    pthread_mutex_unlock(&part->mu);

    struct sti_log_segment *entries = xcalloc(capacity, sizeof *entries);

    pthread_mutex_lock(&part->mu);
    uint32_t closed = part->seg_count == 0 ? 0 : part->seg_count - 1;

    /* A segment that was added meanwhile is left to a later checkpoint. */
    for (uint32_t i = 0; i < part->seg_count && i < capacity; i++) {
        struct sti_log_segment entry = describe(part, i);
        bool synced_and_kept = entry.end_offset <= synced_end && entry.end_offset > part->log_start;
        bool listed = i < closed ? synced_and_kept : clean;
        if (listed) {
            entries[point.segment_count++] = entry;
        }
    }

    point.recovery_point = synced_end;
    point.log_start = part->log_start;
    pthread_mutex_unlock(&part->mu);

    size_t size = STI_RECOVERY_HEAD_MAX + point.segment_count * (size_t)STI_RECOVERY_SEGMENT_MAX;
    char *text = xmalloc(size);
    int len = sti_recovery_point_format(text, size, &point, entries);
    int rc = len < 0 ? ENOMEM : checkpoint_store(part, text, (size_t)len, clean, durable);
    free(text);
    free(entries);

    if (rc == 0) {
        part->recovery_point = synced_end;
        part->boot_recorded = true;
    }
    return rc;
}

int seglog_checkpoint_read(int dir_fd, struct sti_recovery_point *point,
                           struct sti_log_segment **segments)
{
    char *text;
    size_t len;
    size_t at;

    *point = (struct sti_recovery_point){.boot_id = ""};
    *segments = NULL;

    int rc = sti_file_read(dir_fd, STI_FILE_RECOVERY, STI_RECOVERY_FILE_MAX, &text, &len);
    if (rc != 0) {
        bool is_missing_or_invalid = rc == ENOENT || rc == EFBIG || rc == ELOOP;
        return is_missing_or_invalid ? 0 : rc;
    }

    if (sti_recovery_point_parse(text, len, point, &at, NULL, NULL) == STI_OK) {
        *segments = calloc(point->segment_count + 1u, sizeof **segments);
        uint32_t count = 0;
        while (*segments != NULL && sti_recovery_segment_next(text, &at, &(*segments)[count])) {
            count++;
        }
        point->segment_count = count; /* 0 without memory: recovery scans everything */
        rc = *segments == NULL ? ENOMEM : 0;
    }

    free(text);
    return rc;
}

int seglog_offset_write(int dir_fd, const char *name, int64_t offset)
{
    char text[40];
    int n = sti_offset_format(text, sizeof text, offset);
    return sti_file_replace(dir_fd, name, text, (size_t)n, /* durable */ true);
}

bool seglog_offset_read(int dir_fd, const char *name, int64_t *offset)
{
    char *text;
    size_t len;

    if (sti_file_read(dir_fd, name, STI_SMALL_FILE_MAX, &text, &len) != 0) {
        return false;
    }

    bool ok = sti_offset_parse(text, len, offset, NULL, NULL) == STI_OK;
    free(text);
    return ok;
}
