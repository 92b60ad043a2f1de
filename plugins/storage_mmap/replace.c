/* replace.c -- replaces closed segments atomically, for compaction and refetches.
 *
 * The new batches are written to a staged log, which is a separate partition. Its folder is named
 * like a deleted one, so that startup removes it after a crash. The replacement has three steps:
 *
 *   - The staged files move into the partition's folder as `<base>.log.swap`. Each old segment
 *     without a new one at the same base offset gets an empty swap file.
 *   - The checkpoint is replaced by one that lists the new segments. This is the commit point.
 *   - The swap files replace the old segments, and the staged indexes follow them.
 *
 * After a crash, the next open installs the swap files that match the checkpoint, and deletes the
 * others. If the checkpoint is lost too, they are deleted only if the segments have their offsets.
 */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "journal.h"
#include "storage_mmap.h"

int seglog_stage(struct sti_storage_partition *part, int64_t *from, int64_t *to,
                 struct sti_storage_partition **staged, struct sti_err *err)
{
    *staged = NULL;

    pthread_mutex_lock(&part->mu);
    uint32_t i = seglog_segment_find(part, *from);
    uint32_t end = i;
    bool found = *from >= part->segs[i]->base_offset && i + 1 < part->seg_count && *to > *from;

    /* Only whole closed segments can be replaced, so the range moves to their bounds. */
    while (end + 1 < part->seg_count && part->segs[end]->base_offset < *to) {
        end++;
    }

    if (found) {
        *from = part->segs[i]->base_offset;
        *to = part->segs[end]->base_offset;
    }
    pthread_mutex_unlock(&part->mu);

    if (!found) {
        return sti_err_set(err, STI_E_NOT_FOUND, "%s: no closed segment holds offset %" PRId64,
                           part->name, *from);
    }

    int rc = seglog_open_staged(part, staged, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = seglog_reset(*staged, *from, err);
    if (rc != STI_OK) {
        (void)seglog_close(*staged, NULL);
        *staged = NULL;
    }

    return rc;
}

/* The old segments, from part->segs[first] on, and the new ones that replace them. */
struct exchange {
    int dir_fd;
    uint32_t first, old_count, new_count;
    struct seglog_segment **old, **fresh;
};

static bool has_successor(const struct exchange *x, int64_t base_offset)
{
    for (uint32_t i = 0; i < x->new_count; i++) {
        if (x->fresh[i]->base_offset == base_offset) {
            return true;
        }
    }
    return false;
}

/* Replace `gone` segments at subscript `first` by `count` others. part->segs must have the
 * capacity.
 * @locks part->mu held */
static void splice_segments(struct sti_storage_partition *part, uint32_t first, uint32_t gone,
                            struct seglog_segment *const *segs, uint32_t count)
{
    STI_ASSERT_LOCKED(&part->mu);
    STI_ASSERT(part->seg_count - gone + count <= part->seg_capacity);

    for (uint32_t i = 0; i < gone; i++) {
        part->bytes -= part->segs[first + i]->size;
    }

    memmove(part->segs + first + count, part->segs + first + gone,
            (part->seg_count - first - gone) * sizeof(*part->segs));
    memcpy(part->segs + first, segs, count * sizeof(*segs));
    part->seg_count = part->seg_count - gone + count;

    for (uint32_t i = 0; i < count; i++) {
        part->bytes += segs[i]->size;
    }
    memset(part->cursors, 0, sizeof part->cursors);
}

/* Make the log of a staged segment a swap file, and open it. @return 0 or an errno */
static int move_in_log(struct sti_storage_partition *part, struct seglog_segment *seg,
                       int staged_fd, int dir_fd)
{
    char name[SEGLOG_NAME_LEN];
    char swap[SEGLOG_NAME_LEN];
    sti_log_name(name, seg->base_offset, ".log");
    sti_log_name(swap, seg->base_offset, ".log.swap");
    if (renameat(staged_fd, name, dir_fd, swap) != 0) {
        return errno;
    }

    /* Readers will see the segment while its name still belongs to the old file. */
    int fd = openat(dir_fd, swap, O_RDWR | O_CLOEXEC | O_NOFOLLOW);
    if (fd < 0) {
        return errno;
    }

    struct seglog_file *file = seglog_file_new(part, fd, seg->size_max);
    if (file == NULL) {
        (void)close(fd);
        return ENOMEM;
    }

    seglog_file_attach(part, seg, file);
    seglog_file_unref(file);
    return 0;
}

/* Move the staged logs into the partition's folder as swap files, and open them.
 * @return 0 or an errno */
static int move_in_swap_files(struct sti_storage_partition *part, const struct exchange *x,
                              int staged_fd)
{
    char swap[SEGLOG_NAME_LEN];
    int rc = STI_FAULT("replace.before_move");

    /* An empty swap file tells recovery to delete the old segment. */
    for (uint32_t i = 0; rc == 0 && i < x->old_count; i++) {
        if (!has_successor(x, x->old[i]->base_offset)) {
            sti_log_name(swap, x->old[i]->base_offset, ".log.swap");
            int fd = openat(x->dir_fd, swap, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0640);
            rc = fd < 0 || close(fd) != 0 ? errno : 0;
        }
    }

    for (uint32_t i = 0; rc == 0 && i < x->new_count; i++) {
        rc = move_in_log(part, x->fresh[i], staged_fd, x->dir_fd);
        STI_CRASH_POINT("replace.between_moves");
    }

    /* The swap files must be durable before the checkpoint refers to them. */
    if (rc == 0 && fsync(x->dir_fd) != 0) {
        return errno;
    }
    return rc;
}

static void remove_swap_files(const struct exchange *x)
{
    char swap[SEGLOG_NAME_LEN];

    for (uint32_t i = 0; i < x->old_count + x->new_count; i++) {
        const struct seglog_segment *seg =
            i < x->old_count ? x->old[i] : x->fresh[i - x->old_count];
        sti_log_name(swap, seg->base_offset, ".log.swap");
        (void)unlinkat(x->dir_fd, swap, 0);
    }
}

/* Replace a segment by its swap file. If the swap file is empty, delete both.
 * @return 0 or an errno */
static int commit_swap_file(struct sti_storage_partition *part, int dir_fd, int64_t base_offset,
                            bool empty)
{
    char name[SEGLOG_NAME_LEN];
    char swap[SEGLOG_NAME_LEN];

    sti_log_name(swap, base_offset, ".log.swap");
    int rc = seglog_segment_unlink(part, base_offset); /* and its indexes */
    STI_CRASH_POINT("replace.between_settled");
    if (rc != 0) {
        return rc;
    }

    /* The swap file goes last: while it exists, the next open repeats these steps. */
    if (empty) {
        rc = unlinkat(dir_fd, swap, 0);
    } else {
        sti_log_name(name, base_offset, ".log");
        rc = renameat(dir_fd, swap, dir_fd, name);
    }
    return rc != 0 ? errno : 0;
}

/* Move the indexes of a staged segment. An index that is missing after a failure is rebuilt. */
static void move_in_indexes(const struct exchange *x, int staged_fd, int64_t base_offset)
{
    char name[SEGLOG_NAME_LEN];
    for (int i = 0; i < 2; i++) {
        sti_log_name(name, base_offset, i == 0 ? ".index" : ".timeindex");
        (void)renameat(staged_fd, name, x->dir_fd, name);
    }
}

/* Install all swap files, after the checkpoint has been replaced. @return 0 or an errno */
static int commit_swap_files(struct sti_storage_partition *part, const struct exchange *x,
                             int staged_fd)
{
    int rc = STI_FAULT("replace.before_settle");
    for (uint32_t i = 0; rc == 0 && i < x->old_count; i++) {
        if (!has_successor(x, x->old[i]->base_offset)) {
            rc = commit_swap_file(part, x->dir_fd, x->old[i]->base_offset, /* empty */ true);
        }
    }

    for (uint32_t i = 0; rc == 0 && i < x->new_count; i++) {
        rc = commit_swap_file(part, x->dir_fd, x->fresh[i]->base_offset, /* empty */ false);
        if (rc == 0) {
            move_in_indexes(x, staged_fd, x->fresh[i]->base_offset);
        }
    }
    if (rc == 0 && fsync(x->dir_fd) != 0) {
        return errno;
    }
    return rc;
}

/* Set *matches if the swap file of `size` bytes is the segment that the checkpoint `entry`
 * describes. A client can choose sizes and CRCs, so the end offset must match too.
 * @return 0 or an errno */
static int compare_with_checkpoint(int dir_fd, const char *swap, off_t size,
                                   const struct sti_log_segment *entry, bool *matches)
{
    struct seglog_walk walk;
    struct sti_batch_header first;
    struct sti_batch_header last;

    *matches = false;
    if (entry->size == 0 || size != (off_t)entry->size) {
        return 0;
    }

    int fd = openat(dir_fd, swap, O_RDONLY | O_CLOEXEC | O_NOFOLLOW);
    if (fd < 0) {
        return errno;
    }

    seglog_walk_init(&walk, fd, entry->size, SEGLOG_MAY_WAIT);
    int rc = seglog_walk_header(&walk, 0, &first, NULL);
    if (rc == STI_OK) {
        rc = seglog_walk_header(&walk, entry->last_pos, &last, NULL);
    }
    (void)close(fd);

    if (rc != STI_OK) {
        return rc == STI_E_IO ? EIO : 0;
    }

    *matches = first.crc == entry->first_crc && last.crc == entry->last_crc &&
               sti_batch_last_offset(&last) + 1 == entry->end_offset;
    return 0;
}

/* Set *end to the offset after the consecutive batches of a file, or to `base_offset` if there are
 * none. Only headers are read.
 * @return 0 or an errno */
static int find_end_offset(const struct sti_storage_partition *part, int64_t base_offset,
                           const char *suffix, int64_t *end)
{
    struct stat st;

    *end = base_offset;
    int fd = seglog_part_file(part, base_offset, suffix, O_RDONLY);
    if (fd < 0 || fstat(fd, &st) != 0) {
        int error = errno;
        seglog_fd_close(fd);
        return error == ENOENT ? 0 : error;
    }

    struct seglog_walk walk;
    uint32_t size = (uint32_t)MIN(st.st_size, (off_t)SEGLOG_POS_MAX);
    seglog_walk_init(&walk, fd, size, SEGLOG_MAY_WAIT);

    int rc = STI_OK;
    for (uint64_t pos = 0; pos < size;) {
        struct sti_batch_header header;
        rc = seglog_walk_header(&walk, pos, &header, NULL);
        if (rc != STI_OK ||
            !seglog_follows(end, header.base_offset, sti_batch_last_offset(&header))) {
            break;
        }
        pos += header.total_len;
    }

    (void)close(fd);
    return rc == STI_E_IO ? EIO : 0;
}

/* @return 0 if the segments have all offsets of a swap file; ENODATA if not; another errno */
static int check_redundant(const struct sti_storage_partition *part, int64_t base_offset)
{
    int64_t swap_end;
    int rc = find_end_offset(part, base_offset, ".log.swap", &swap_end);
    if (rc != 0 || swap_end == base_offset) {
        return rc;
    }
    if (part->seg_count == 0 || part->segs[0]->base_offset > base_offset) {
        return ENODATA;
    }

    int64_t end = part->segs[seglog_segment_find(part, base_offset)]->base_offset;
    while (rc == 0 && end < swap_end) {
        int64_t from = end;
        rc = find_end_offset(part, from, ".log", &end);
        if (rc == 0 && end == from) {
            rc = ENODATA;
        }
    }
    return rc;
}

int seglog_swaps_check_redundant(const struct sti_storage_partition *part, int dir_fd,
                                 struct sti_err *err)
{
    DIR *dir = seglog_dir_list(dir_fd, ".");
    if (dir == NULL) {
        return sti_err_set(err, sti_errno_status(errno), "%s: %s", part->name, strerror(errno));
    }

    int rc = 0;
    int64_t base = 0;
    const struct dirent *entry;
    while (rc == 0 && (entry = seglog_dir_next(dir, &rc)) != NULL) {
        if (sti_log_name_parse(entry->d_name, ".log.swap", &base)) {
            rc = check_redundant(part, base);
        }
    }
    (void)closedir(dir);

    if (rc == ENODATA) {
        return sti_err_set(err, STI_E_IO,
                           "%.80s: " STI_FILE_RECOVERY
                           " is missing or corrupt, and only %020" PRId64
                           ".log.swap has some offsets: see docs/reference/DURABILITY.md",
                           part->name, base);
    }
    if (rc != 0) {
        return sti_err_set(err, sti_errno_status(rc), "%s: check the swap files: %s", part->name,
                           strerror(rc));
    }
    return STI_OK;
}

int seglog_swaps_recover(struct sti_storage_partition *part, int dir_fd,
                         const struct sti_log_segment *listed, uint32_t count)
{
    DIR *dir = seglog_dir_list(dir_fd, ".");
    if (dir == NULL) {
        return errno;
    }

    int rc = 0;
    struct dirent *entry;
    int64_t base;

    while (rc == 0 && (entry = seglog_dir_next(dir, &rc)) != NULL) {
        struct stat st;
        uint32_t i = 0;

        if (!sti_log_name_parse(entry->d_name, ".log.swap", &base)) {
            continue;
        }
        if (fstatat(dir_fd, entry->d_name, &st, AT_SYMLINK_NOFOLLOW) != 0) {
            rc = errno == ENOENT ? 0 : errno;
            continue;
        }

        while (i < count && listed[i].end_offset <= base) {
            i++;
        }

        /* The swap file of a truncation lies after all listed segments. */
        bool inside = i < count && listed[i].base_offset <= base;
        bool committed = false;
        if (inside && listed[i].base_offset == base) {
            rc = compare_with_checkpoint(dir_fd, entry->d_name, st.st_size, &listed[i], &committed);
        } else if (inside) {
            /* A listed segment covers this base offset, so the old one was merged into it. */
            committed = st.st_size == 0;
        }

        if (committed) {
            rc = commit_swap_file(part, dir_fd, base, st.st_size == 0);
        } else if (rc == 0) { /* an unreadable one may be the only copy of its records */
            (void)unlinkat(dir_fd, entry->d_name, 0);
        }
    }

    (void)closedir(dir);
    if (rc == 0 && fsync(dir_fd) != 0) {
        return errno;
    }
    return rc;
}

/* Run the three steps of a replacement. @locks part->write_mu held; the sync job is paused */
static int exchange(struct sti_storage_partition *part, struct exchange *x, int staged_fd,
                    int64_t from, int64_t to, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    int rc = move_in_swap_files(part, x, staged_fd);
    if (rc != 0) {
        goto undo;
    }

    /* The checkpoint is made from part->segs, so that changes first. */
    pthread_mutex_lock(&part->mu);
    splice_segments(part, x->first, x->old_count, x->fresh, x->new_count);
    pthread_mutex_unlock(&part->mu);

    pthread_mutex_lock(&part->side_mu);
    rc = seglog_checkpoint_write(part, MAX(part->recovery_point, to), SEGLOG_CHECKPOINT_DURABLE);
    pthread_mutex_unlock(&part->side_mu);

    if (rc != 0 && sti_errno_status(rc) != STI_E_IO) { /* the old checkpoint is intact */
        pthread_mutex_lock(&part->mu);
        splice_segments(part, x->first, x->new_count, x->old, x->old_count);
        pthread_mutex_unlock(&part->mu);
        goto undo;
    }

    if (rc == 0) {
        rc = commit_swap_files(part, x, staged_fd);
    }
    if (rc != 0) {
        /* Either checkpoint may be on the disk. The swap files stay, and the next open decides. */
        sti_err_set(err, STI_E_IO, "%s: replace: %s", part->name, strerror(rc));
        seglog_poison(part, err);
        return STI_E_IO;
    }

    /* The replaced range may have been corrupted. It is intact now. */
    pthread_mutex_lock(&part->mu);
    bool was_corrupt = part->corrupt;
    seglog_corruption_drop(part, from, to);
    pthread_mutex_unlock(&part->mu);

    if (was_corrupt) {
        seglog_corruption_save(part);
    }
    return STI_OK;

undo:
    remove_swap_files(x);
    return sti_err_set(err, sti_errno_status(rc), "%s: replace: %s", part->name, strerror(rc));
}

/* Unpin a segment and release its file. */
static void unpin_and_close(struct sti_storage_partition *part, struct seglog_segment *seg)
{
    pthread_mutex_lock(&part->mu);
    struct seglog_file *file = seglog_file_detach(seg);
    seg->pinned = false;
    pthread_mutex_unlock(&part->mu);
    seglog_file_release(file);
}

/* Find the segments that cover the offsets [from, to).
 * @return false unless the range consists of whole closed segments
 * @locks part->write_mu held */
static bool find_range(const struct sti_storage_partition *part, int64_t from, int64_t to,
                       struct exchange *x)
{
    STI_ASSERT_LOCKED(&part->write_mu);

    x->first = seglog_segment_find(part, from);
    uint32_t end = x->first;
    while (end < part->seg_count && part->segs[end]->base_offset < to) {
        end++;
    }

    x->old_count = end - x->first;
    return part->segs[x->first]->base_offset == from && end < part->seg_count &&
           part->segs[end]->base_offset == to;
}

static int replace_locked(struct sti_storage_partition *part, struct sti_storage_partition *staged,
                          struct sti_err *err)
{
    struct exchange x = {.new_count = staged->seg_count - 1};
    int64_t from = staged->log_start;
    int64_t to = staged->written_end;

    bool whole = x.new_count > 0 && find_range(part, from, to, &x);
    if (!whole) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "%s: replace %" PRId64 " to %" PRId64
                           ": not a range of whole closed segments",
                           part->name, from, to);
    }
    if (part->poisoned) {
        return sti_err_set(err, STI_E_IO, "%s: replace %" PRId64 " to %" PRId64 ": poisoned",
                           part->name, from, to);
    }

    /* A replay would write old entries into the new segments. */
    int rc = seglog_journal_leave(part, err);

    /* The new checkpoint declares all offsets below `to` synced. */
    if (rc == STI_OK && part->synced_end < to) {
        rc = seglog_flush_now(part, to, err);
    }
    if (rc != STI_OK) {
        if (!seglog_is_retriable(rc)) {
            seglog_poison(part, err); /* otherwise the sync job would retry, and might succeed */
        }
        return rc;
    }

    seglog_segments_grow(part, x.new_count + x.old_count);
    struct seglog_segment **both = xmalloc((x.old_count + x.new_count) * sizeof(*both));

    x.dir_fd = seglog_part_dir(part);
    int staged_fd = seglog_part_dir(staged);
    if (x.dir_fd < 0 || staged_fd < 0) {
        rc = sti_err_set(err, sti_errno_status(errno), "%s: replace: no memory or file descriptors",
                         part->name);
        goto done;
    }

    x.old = both;
    x.fresh = both + x.old_count;
    memcpy(x.old, part->segs + x.first, x.old_count * sizeof(*both));
    memcpy(x.fresh, staged->segs, x.new_count * sizeof(*both));

    /* The staged log keeps only its empty active segment, so that its close frees no others. */
    pthread_mutex_lock(&staged->mu);
    staged->segs[0] = staged->segs[x.new_count];
    staged->seg_count = 1;
    pthread_mutex_unlock(&staged->mu);

    /* Pin them: until the swap files are installed, their names belong to the old segments. */
    for (uint32_t i = 0; i < x.new_count; i++) {
        unpin_and_close(staged, x.fresh[i]);
        x.fresh[i]->serial = ++part->serial_next;
        x.fresh[i]->index_count = SEGLOG_INDEX_UNKNOWN;
        x.fresh[i]->pinned = true;
    }

    rc = exchange(part, &x, staged_fd, from, to, err);
    for (uint32_t i = 0; i < x.new_count; i++) { /* the next user reopens it by name */
        unpin_and_close(part, x.fresh[i]);
    }

    /* Free the segments that are not in part->segs. A poisoned partition has kept the new ones. */
    if (rc == STI_OK || part->poisoned) {
        for (uint32_t i = 0; i < x.old_count; i++) {
            seglog_segment_retire(part, x.old[i]);
        }
    } else {
        for (uint32_t i = 0; i < x.new_count; i++) {
            seglog_segment_retire(part, x.fresh[i]);
        }
    }

done:
    free(both);
    seglog_fd_close(x.dir_fd);
    seglog_fd_close(staged_fd);
    return rc;
}

int seglog_replace(struct sti_storage_partition *part, struct sti_storage_partition *staged,
                   struct sti_err *err)
{
    struct sti_err failure = {0};

    pthread_mutex_lock(&staged->write_mu);
    seglog_flush_pause(staged);

    int rc;
    if (staged->poisoned) {
        rc = sti_err_set(&failure, STI_E_IO,
                         "%s: an earlier write or sync of the staged log failed", part->name);
    } else {
        rc = seglog_flush_now(staged, INT64_MAX, &failure);
    }

    /* Only closed segments move, and the roll completes the indexes of the last one. */
    if (rc == STI_OK && seglog_segment_active(staged)->size > 0) {
        rc = seglog_roll(staged, staged->written_end, &failure);
    }

    if (rc == STI_OK) {
        pthread_mutex_lock(&part->write_mu);
        seglog_flush_pause(part);
        rc = replace_locked(part, staged, &failure);
        seglog_flush_resume(part);
        pthread_mutex_unlock(&part->write_mu);
    }
    pthread_mutex_unlock(&staged->write_mu);

    (void)seglog_discard(staged, NULL);
    if (rc != STI_OK && err != NULL) {
        *err = failure;
    }
    return rc;
}
