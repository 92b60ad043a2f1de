/* verify.c -- confirms corruption that a reader has found, before it is recorded.
 *
 * The batch is checked again without the page cache. Only bytes that were read and are wrong count
 * as corruption (corruption.c). A read error, a transient memory error, or a segment that has
 * changed meanwhile does not.
 *
 * A read that finds a wrong CRC does this itself, before it returns. After an invalid header, the
 * position may be wrong too. So that reader gets STI_E_DATA_LOSS at once, and a job follows the
 * headers from the start of the segment to the position.
 *
 * A partition runs one such job at a time and at most one per second, so that a reader's retries
 * cost little. A dropped request is repeated by the next reader, or the scrub finds the corruption.
 */
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "lib/base/rewrite.h"
#include "storage_mmap.h"

enum { ALIGN = 4096, PAUSE_US = 1000000 };

/* ---- reading without the page cache --------------------------------------------------------- */

int seglog_direct_read(void *ctx, void *buf, size_t len, uint64_t pos, size_t *got)
{
    struct seglog_direct *direct = ctx;

    *got = 0;
    if (direct->direct_fd < 0) {
        /* The next best thing. Pages that are dirty or mapped stay in the cache. */
        (void)posix_fadvise(direct->fd, (off_t)pos, (off_t)len, POSIX_FADV_DONTNEED);
        return seglog_pread(direct->fd, buf, len, pos, SEGLOG_MAY_WAIT, got);
    }

    /* O_DIRECT needs an aligned position, length and buffer. */
    uint64_t from = pos - pos % ALIGN;
    size_t span = ((size_t)(pos + len - from) + ALIGN - 1) / ALIGN * ALIGN;
    size_t read_len;
    int rc =
        seglog_pread(direct->direct_fd, direct->aligned, span, from, SEGLOG_MAY_WAIT, &read_len);
    if (rc == 0 && read_len > pos - from) {
        *got = MIN(read_len - (size_t)(pos - from), len);
        memcpy(buf, direct->aligned + (pos - from), *got);
    }

    return rc;
}

void seglog_direct_begin(struct seglog_direct *direct, const struct sti_storage_partition *part,
                         int64_t base, int fd)
{
    char name[SEGLOG_NAME_LEN];
    uint8_t probe[ALIGN] __attribute__((aligned(ALIGN)));

    *direct = (struct seglog_direct){.fd = fd, .direct_fd = -1};
    direct->aligned = xcheck(aligned_alloc(ALIGN, SEGLOG_DIRECT_BYTES + 2 * ALIGN));

    int dir_fd = seglog_part_dir(part);
    if (dir_fd >= 0) {
        sti_log_name(name, base, ".log");
        direct->direct_fd = openat(dir_fd, name, O_RDONLY | O_DIRECT | O_CLOEXEC | O_NOFOLLOW);
        (void)close(dir_fd);
    }

    /* A file system may accept O_DIRECT at the open, and refuse only the read. */
    if (direct->direct_fd >= 0 && pread(direct->direct_fd, probe, sizeof probe, 0) < 0 &&
        errno == EINVAL) {
        (void)close(direct->direct_fd); /* direct reads are not supported */
        direct->direct_fd = -1;
    }
}

void seglog_direct_end(struct seglog_direct *direct)
{
    seglog_fd_close(direct->direct_fd);
    free(direct->aligned);
}

/* ---- verification --------------------------------------------------------------------------- */

/* The position to verify, and the state of the walk to it. */
struct place {
    struct sti_storage_partition *part;
    int64_t base_offset, next_base; /* the segment's first offset and end offset */
    uint64_t serial;
    uint32_t size, target; /* published bytes; the position to verify */
    uint32_t pos, prev;    /* positions of the current and the previous batch */
    int64_t expected, prev_base;
};

/* Fill `p` for a walk from the start of a segment to the position `target`.
 * @return false if the segment has changed or is being replaced, or the partition is poisoned
 * @locks part->mu held */
static bool snapshot_place(struct sti_storage_partition *part, int64_t base_offset, uint64_t serial,
                           uint32_t target, struct place *p)
{
    STI_ASSERT_LOCKED(&part->mu);
    uint32_t i = seglog_segment_find(part, base_offset);
    const struct seglog_segment *seg = part->segs[i];

    *p = (struct place){.part = part,
                        .base_offset = base_offset,
                        .serial = serial,
                        .size = seg->size,
                        .target = target,
                        .expected = base_offset};
    p->next_base = seglog_segment_end(part, i);
    return seg->serial == serial && seg->exists && !seg->pinned && !part->poisoned;
}

/* Follow the headers from the start of the segment to the target, or to the first invalid one.
 * @return STI_OK, STI_E_IO */
static int walk_to_target(struct place *p, int fd)
{
    struct seglog_walk walk;
    struct sti_batch_header header;

    seglog_walk_init(&walk, fd, p->size, SEGLOG_MAY_WAIT);
    for (;;) {
        if (seglog_corruption_skip(p->part, p->base_offset, &p->pos, &p->expected)) {
            p->prev = p->pos;
            continue;
        }

        if (p->pos >= p->size || p->pos >= p->target) {
            return STI_OK;
        }

        int rc = seglog_walk_header(&walk, p->pos, &header, NULL);
        if (rc == STI_E_DATA_LOSS) {
            return STI_OK;
        }
        if (rc != STI_OK) {
            return STI_E_IO;
        }
        if (!seglog_follows(&p->expected, header.base_offset, sti_batch_last_offset(&header))) {
            return STI_OK;
        }

        p->prev = p->pos;
        p->prev_base = header.base_offset;
        p->pos += (uint32_t)header.total_len;
    }
}

/* Find the corrupted range: it starts with the previous batch, with the batch at p->pos, or with
 * offsets that are missing at the end of the segment.
 * @return true if corruption is confirmed */
static bool is_corrupted(struct place *p, struct sti_log_walk *walk,
                         struct seglog_corruption *range)
{
    struct sti_batch_header header;
    uint64_t found;
    int rc = STI_OK;

    /* A wrong length or offset in the previous batch makes an intact one look invalid. */
    if (p->prev < p->pos) {
        rc = sti_log_walk_prove(walk, p->prev, &header, NULL);
        if (rc == STI_E_DATA_LOSS) {
            p->pos = p->prev;
            p->expected = p->prev_base;
        } else if (rc != STI_OK || header.base_offset != p->prev_base ||
                   sti_batch_last_offset(&header) + 1 != p->expected) {
            /* The disk does not confirm the header that led here. */
            return false;
        }
    }

    *range = (struct seglog_corruption){.base_offset = p->base_offset,
                                        .from_offset = p->expected,
                                        .to_offset = p->next_base,
                                        .from_pos = p->pos,
                                        .to_pos = p->size};

    if (p->pos >= p->size) {
        return p->expected < p->next_base;
    }
    if (rc == STI_OK) {
        rc = sti_log_walk_prove(walk, p->pos, &header, NULL);
    }
    bool invalid = rc == STI_E_DATA_LOSS || (rc == STI_OK && header.base_offset != p->expected);
    if (!invalid) {
        return false;
    }

    /* Without a later valid batch, the range reaches the end of the segment. */
    rc = sti_log_walk_find(walk, (uint64_t)p->pos + 1, p->expected, &found, &header, NULL);
    if (rc == STI_OK) {
        range->to_pos = (uint32_t)found;
        range->to_offset = header.base_offset;
    }

    return (rc == STI_OK || rc == STI_E_NOT_FOUND) && range->to_offset > range->from_offset;
}

static void verify_place(struct place *p)
{
    struct sti_log_walk walk;
    struct seglog_direct direct;
    struct seglog_file *file;
    struct seglog_corruption range;

    if (seglog_file_acquire(p->part, p->base_offset, p->serial, &file, NULL) != STI_OK) {
        return; /* the scrub reports a missing file */
    }

    uint8_t *buf = xmalloc(SEGLOG_DIRECT_BYTES);
    if (walk_to_target(p, file->log_fd) == STI_OK) {
        seglog_direct_begin(&direct, p->part, p->base_offset, file->log_fd);
        sti_log_walk_init(&walk, seglog_direct_read, &direct, buf, SEGLOG_DIRECT_BYTES, p->size);
        if (is_corrupted(p, &walk, &range)) {
            (void)seglog_corruption_found(p->part, p->serial, file->log_fd, &range);
        } else if (!p->part->poisoned) {
            /* Only the page cache is wrong. Let the next reader get the batch from the disk. */
            (void)posix_fadvise(file->log_fd, p->pos - p->pos % REWRITE_ALIGN, 2 * REWRITE_ALIGN,
                                POSIX_FADV_DONTNEED);
        }
        seglog_direct_end(&direct);
    }

    seglog_file_unref(file);
    free(buf);
}

void seglog_verify_now(struct sti_storage_partition *part, int64_t base_offset, uint64_t serial,
                       uint32_t pos, int64_t offset)
{
    struct place place;

    pthread_mutex_lock(&part->mu);
    bool exists = snapshot_place(part, base_offset, serial, pos, &place);
    pthread_mutex_unlock(&part->mu);

    if (exists) {
        place.pos = place.prev = pos;
        place.expected = offset;
        verify_place(&place);
    }
}

static void verify_run(struct seglog_job *job)
{
    struct sti_storage_partition *part = job->part;
    struct place place;

    pthread_mutex_lock(&part->mu);
    bool exists =
        snapshot_place(part, part->verify_base, part->verify_serial, part->verify_pos, &place);
    pthread_mutex_unlock(&part->mu);

    if (exists) {
        verify_place(&place);
    }

    pthread_mutex_lock(&part->mu);
    atomic_store(&job->state, SEGLOG_JOB_IDLE);
    pthread_cond_broadcast(&part->changed);
    pthread_mutex_unlock(&part->mu);
}

void seglog_verify_schedule(struct sti_storage_partition *part, int64_t base_offset,
                            uint64_t serial, uint32_t pos)
{
    uint64_t now = sti_now_us(part->store->host);

    pthread_mutex_lock(&part->mu);
    if (part->verify_job == NULL && !part->closing) {
        part->verify_job = seglog_job_new(part->store, part, verify_run);
    }

    bool idle =
        part->verify_job != NULL && atomic_load(&part->verify_job->state) == SEGLOG_JOB_IDLE;
    bool may_start = idle && !part->closing && !part->poisoned;
    bool too_soon = part->verify_us != 0 && now - part->verify_us < PAUSE_US;
    if (may_start && !too_soon) {
        part->verify_base = base_offset;
        part->verify_serial = serial;
        part->verify_pos = pos;
        part->verify_us = now;
        seglog_job_post(part->verify_job, &part->store->fair_queue);
    }
    pthread_mutex_unlock(&part->mu);
}
