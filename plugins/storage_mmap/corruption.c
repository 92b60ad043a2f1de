/* corruption.c -- stores and reports the corrupted ranges of a log.
 *
 * Recovery reads only the data after the recovery point, so it would not find corruption that the
 * scrub or a reader found earlier in the log. Such ranges are stored in the file `damage`, and the
 * next open checks them again. It drops a range that has been restored or deleted. An invalid file
 * counts as absent; the next scrub then finds the corruption again.
 *
 * Each range has the CRC of its corrupted bytes. While that CRC is unchanged, the range stays
 * corrupted. This is needed for a wrong leader epoch, which the batch's own CRC does not detect.
 */
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "storage_mmap.h"

enum { CHECK_BUF = 64 * 1024 };

/* ---- the list ------------------------------------------------------------------------------ */

/* Insert a range, sorted by offset.
 * @return false if it is known already, or memory has run out
 * @locks part->mu held */
static bool add_range(struct sti_storage_partition *part, const struct seglog_corruption *range)
{
    STI_ASSERT_LOCKED(&part->mu);
    uint32_t at = 0;
    for (uint32_t i = 0; i < part->corruption_count; i++) {
        const struct seglog_corruption *known = &part->corruption[i];
        if (known->base_offset == range->base_offset && known->from_pos == range->from_pos) {
            return false;
        }
        if (known->from_offset <= range->from_offset) {
            at++;
        }
    }

    struct seglog_corruption *grown =
        realloc(part->corruption, (part->corruption_count + 1) * sizeof(*part->corruption));
    if (grown == NULL) {
        return false;
    }

    memmove(grown + at + 1, grown + at, (part->corruption_count - at) * sizeof *grown);
    grown[at] = *range;
    part->corruption = grown;
    part->corruption_count++;
    part->corrupt = true;
    return true;
}

void seglog_corruption_drop(struct sti_storage_partition *part, int64_t from, int64_t to)
{
    STI_ASSERT_LOCKED(&part->mu);
    uint32_t kept = 0;
    for (uint32_t i = 0; i < part->corruption_count; i++) {
        if (part->corruption[i].from_offset < from || part->corruption[i].from_offset >= to) {
            part->corruption[kept++] = part->corruption[i];
        }
    }

    part->corruption_count = kept;
    if (kept == 0) {
        free(part->corruption);
        part->corruption = NULL;
        part->corrupt = false;
    }
}

int seglog_corruption(struct sti_storage_partition *part, int64_t *from, int64_t *to)
{
    pthread_mutex_lock(&part->mu);
    bool found = part->corruption_count > 0;
    if (found) {
        *from = part->corruption[0].from_offset;
        *to = part->corruption[0].to_offset;
    }
    pthread_mutex_unlock(&part->mu);
    return found ? STI_OK : STI_E_NOT_FOUND;
}

bool seglog_corruption_skip(struct sti_storage_partition *part, int64_t base_offset, uint32_t *pos,
                            int64_t *next_offset)
{
    bool skipped = false;

    /* The flag is atomic, so an intact log costs no lock. */
    if (!part->corrupt) {
        return false;
    }

    pthread_mutex_lock(&part->mu);
    for (uint32_t i = 0; i < part->corruption_count; i++) {
        const struct seglog_corruption *known = &part->corruption[i];
        if (known->base_offset == base_offset && known->from_pos == *pos && known->to_pos > *pos) {
            *pos = known->to_pos;
            *next_offset = known->to_offset;
            skipped = true;
        }
    }
    pthread_mutex_unlock(&part->mu);
    return skipped;
}

/* ---- the file ------------------------------------------------------------------------------ */

void seglog_corruption_save(struct sti_storage_partition *part)
{
    char *text = xmalloc(STI_DAMAGE_FILE_MAX);
    size_t len = 0;

    /* side_mu covers both the snapshot and the write, so an older list never replaces a newer
     * one. */
    pthread_mutex_lock(&part->side_mu);
    pthread_mutex_lock(&part->mu);
    uint32_t count = MIN(part->corruption_count, STI_DAMAGE_RANGES_MAX);
    if (count > 0) {
        for (uint32_t i = 0; i < count; i++) {
            const struct seglog_corruption *known = &part->corruption[i];
            const struct sti_damage_range line = {.base_offset = known->base_offset,
                                                  .from_offset = known->from_offset,
                                                  .to_offset = known->to_offset,
                                                  .from_pos = known->from_pos,
                                                  .to_pos = known->to_pos,
                                                  .crc = known->crc};
            (void)sti_damage_put(text, STI_DAMAGE_FILE_MAX, &len, &line);
        }
        (void)sti_damage_put(text, STI_DAMAGE_FILE_MAX, &len, NULL);
    }
    pthread_mutex_unlock(&part->mu);

    int rc = 0;
    int dir_fd = seglog_part_dir(part);
    if (dir_fd >= 0 && count > 0) {
        rc = sti_file_replace(dir_fd, STI_FILE_DAMAGE, text, len, /* durable */ true);
    } else if (dir_fd < 0 || (unlinkat(dir_fd, STI_FILE_DAMAGE, 0) != 0 && errno != ENOENT)) {
        rc = errno;
    }

    seglog_fd_close(dir_fd);
    pthread_mutex_unlock(&part->side_mu);

    free(text);
    if (rc != 0) {
        sti_log(part->store->host, STI_LOG_WARN, "damage_not_noted",
                "the file " STI_FILE_DAMAGE
                " could not be written: after a restart, the corruption is found by the next scrub",
                STI_F_STR("partition", part->name), STI_F_STR("error", strerror(rc)));
    }
}

/* The CRC of the bytes of a range; 0 if they cannot be read. */
static uint32_t fingerprint(const struct seglog_corruption *range, int fd, uint8_t *buf)
{
    uint32_t crc = 0;
    for (uint32_t pos = range->from_pos; pos < range->to_pos;) {
        size_t got;
        size_t want = MIN(range->to_pos - pos, (uint32_t)CHECK_BUF);
        if (seglog_pread(fd, buf, want, pos, SEGLOG_MAY_WAIT, &got) != 0 || got == 0) {
            return 0;
        }
        crc = sti_crc32c(crc, buf, got);
        pos += (uint32_t)got;
    }
    return crc;
}

/* True if the bytes of the range have changed, and are now valid batches for all its offsets. */
static bool is_valid_again(struct sti_storage_partition *part, const struct seglog_segment *seg,
                           const struct seglog_corruption *range)
{
    struct seglog_file *file;
    struct sti_log_walk walk;
    struct sti_batch_header header;
    uint64_t pos = range->from_pos;
    int64_t next = range->from_offset;

    if (seglog_file_acquire(part, seg->base_offset, seg->serial, &file, NULL) != STI_OK) {
        return false;
    }

    uint8_t *buf = xmalloc(CHECK_BUF);
    sti_log_walk_init(&walk, seglog_fd_read, &file->log_fd, buf, CHECK_BUF, seg->size);

    /* Unchanged bytes stay corrupted even with valid CRCs, which do not cover the leader epoch. */
    bool same = range->crc != 0 && fingerprint(range, file->log_fd, buf) == range->crc;
    while (!same && pos < range->to_pos) {
        if (sti_log_walk_prove(&walk, pos, &header, NULL) != STI_OK) {
            break;
        }
        if (!seglog_follows(&next, header.base_offset, sti_batch_last_offset(&header))) {
            break;
        }
        pos += header.total_len;
    }

    seglog_file_unref(file);
    free(buf);
    return pos == range->to_pos && next == range->to_offset;
}

/* Check a stored range again, and record it if it is still corrupted.
 * @return false if it has been deleted or restored */
static bool restore_range(struct sti_storage_partition *part, struct seglog_corruption range)
{
    uint32_t i = seglog_segment_find(part, range.from_offset);
    const struct seglog_segment *seg = part->segs[i];

    /* A trim or a truncation may have removed the range. */
    if (range.to_offset <= part->log_start || range.from_offset >= part->written_end ||
        range.from_offset < seg->base_offset) {
        return false;
    }
    if (range.from_pos == range.to_pos && seg->base_offset == range.from_offset && seg->size > 0) {
        return false; /* a missing file has been restored */
    }

    if (seg->base_offset != range.base_offset) { /* the whole file is missing */
        range.base_offset = seg->base_offset;
        range.from_pos = range.to_pos = seg->size;
    } else if (range.to_pos > seg->size) { /* the file is still too short */
        range.to_pos = seg->size;
        range.from_pos = MIN(range.from_pos, seg->size);
    } else if (is_valid_again(part, seg, &range)) {
        return false;
    }

    pthread_mutex_lock(&part->mu);
    bool added = add_range(part, &range);
    pthread_mutex_unlock(&part->mu);

    /* If the range was known, recovery has found and logged it. */
    if (added) {
        seglog_corruption_log(part, &range);
    }
    return true;
}

void seglog_corruption_load(struct sti_storage_partition *part, int dir_fd)
{
    char *text;
    size_t len;
    bool stale = false;

    if (sti_file_read(dir_fd, STI_FILE_DAMAGE, STI_DAMAGE_FILE_MAX, &text, &len) != 0) {
        return;
    }

    struct sti_damage_range line;
    size_t at = 0;
    int rc;

    while ((rc = sti_damage_next(text, len, &at, &line, NULL)) == STI_OK) {
        struct seglog_corruption range = {.base_offset = line.base_offset,
                                          .from_offset = line.from_offset,
                                          .to_offset = line.to_offset,
                                          .from_pos = line.from_pos,
                                          .to_pos = line.to_pos,
                                          .crc = line.crc};
        if (!restore_range(part, range)) {
            stale = true;
        }
    }

    free(text);
    if (rc != STI_E_END || stale) {
        seglog_corruption_save(part);
    }
}

/* ---- reporting ------------------------------------------------------------------------------ */

void seglog_corruption_text(const struct sti_storage_partition *part,
                            const struct seglog_corruption *range, struct sti_err *err)
{
    int64_t last = range->to_offset - 1;

    if (range->from_pos < range->to_pos) {
        (void)sti_err_set(err, STI_E_DATA_LOSS,
                          "%.120s: offsets %" PRId64 " to %" PRId64 " are corrupted: %020" PRId64
                          ".log: position %" PRIu32,
                          part->name, range->from_offset, last, range->base_offset,
                          range->from_pos);
    } else if (range->from_offset == range->base_offset) {
        (void)sti_err_set(err, STI_E_DATA_LOSS,
                          "%.120s: offsets %" PRId64 " to %" PRId64 " are missing: %020" PRId64
                          ".log is missing or empty",
                          part->name, range->from_offset, last, range->base_offset);
    } else {
        (void)sti_err_set(err, STI_E_DATA_LOSS,
                          "%.120s: offsets %" PRId64 " to %" PRId64 " are missing: %020" PRId64
                          ".log is missing, or %020" PRId64
                          ".log was truncated at position %" PRIu32,
                          part->name, range->from_offset, last, range->from_offset,
                          range->base_offset, range->from_pos);
    }
}

void seglog_corruption_log(struct sti_storage_partition *part,
                           const struct seglog_corruption *range)
{
    sti_metric_add(part->store->metrics.corrupt_ranges, 1);
    sti_log(part->store->host, STI_LOG_ERROR, "log_damaged",
            "stored data is corrupted: appends are refused, and reads skip the corrupted offsets",
            STI_F_STR("partition", part->name), STI_F_INT("segment", range->base_offset),
            STI_F_UINT("position", range->from_pos), STI_F_INT("from_offset", range->from_offset),
            STI_F_INT("to_offset", range->to_offset));
}

bool seglog_corruption_found(struct sti_storage_partition *part, uint64_t serial, int fd,
                             const struct seglog_corruption *range)
{
    struct sti_err err;
    struct seglog_corruption stored = *range;
    uint8_t *buf = xmalloc(CHECK_BUF);

    stored.crc = fd < 0 ? 0 : fingerprint(range, fd, buf);
    free(buf);

    pthread_mutex_lock(&part->mu);
    uint32_t i = seglog_segment_find(part, range->base_offset);
    bool applies =
        part->segs[i]->serial == serial && !part->poisoned && range->to_offset > part->log_start;
    bool added = false;
    if (applies) {
        added = add_range(part, &stored);
    }
    pthread_mutex_unlock(&part->mu);

    if (!added) {
        return false; /* known already, deleted meanwhile, or poisoned */
    }

    seglog_corruption_save(part);
    seglog_corruption_log(part, range);
    seglog_corruption_text(part, range, &err);

    if (part->events != NULL && STI_HAS(part->events, damaged)) {
        part->events->damaged(part->events_ctx, &err);
    }
    return true;
}
