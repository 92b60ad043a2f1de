/* journal_file.c -- creates, writes and deletes the two files of the journal. See journal.h.
 *
 * A sync is cheapest if the frame overwrites blocks that the file already has, because the file
 * system then has no size and no extents to write. So zeros are written ahead of small frames, and
 * a file that was full keeps its blocks. Nothing reads the files before a failure, so the writes
 * bypass the page cache where the file system allows that.
 */
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "journal.h"
#include "lib/base/encoding.h"

enum {
    FRAME_BYTES_MIN = 16 << 10, /* the first allocation */
    PAD_BYTES_MIN = 256 << 10,
    PAD_BYTES_MAX = 1 << 20,
    PAD_FRAMES = 8 /* fewer frames would not be worth their padding */
};

/* ---- frames in memory ---------------------------------------------------------------------- */

bool seglog_frame_reserve(struct seglog_frame *frame, uint32_t len)
{
    uint32_t used = MAX(frame->len, (uint32_t)SEGLOG_FRAME_HEAD);
    if (used + len > SEGLOG_FRAME_BYTES_MAX) {
        return false;
    }

    if (used + len > frame->capacity) {
        uint32_t capacity = MAX(frame->capacity, (uint32_t)FRAME_BYTES_MIN);
        while (capacity < used + len) {
            capacity *= 2;
        }

        uint8_t *data = aligned_alloc(SEGLOG_FRAME_ALIGN, capacity);
        if (data == NULL) {
            return false;
        }
        if (frame->len > 0) {
            memcpy(data, frame->data, frame->len);
        }

        free(frame->data);
        frame->data = data;
        frame->capacity = capacity;
    }

    frame->len = used;
    return true;
}

void seglog_frame_free(struct seglog_frame *frame)
{
    free(frame->data);
    free(frame->slots);
    *frame = (struct seglog_frame){0};
}

/* Write the header of a frame, and the zeros after it. @return its aligned length */
static uint32_t seal(const struct seglog_journal *journal, struct seglog_frame *frame,
                     uint64_t oldest)
{
    uint8_t *data = frame->data;
    uint32_t aligned = roundup(frame->len, (uint32_t)SEGLOG_FRAME_ALIGN);

    store_be32(data + SEGLOG_FRAME_LEN_AT, frame->len);
    store_be64(data + SEGLOG_FRAME_ID_AT, journal->id);
    memcpy(data + SEGLOG_FRAME_MAGIC_AT, SEGLOG_JOURNAL_MAGIC, sizeof SEGLOG_JOURNAL_MAGIC - 1);
    store_be64(data + SEGLOG_FRAME_NUMBER_AT, journal->synced_number + 1);
    store_be64(data + SEGLOG_FRAME_OLDEST_AT, oldest);
    store_be32(data, sti_crc32c(0, data + SEGLOG_FRAME_LEN_AT, frame->len - SEGLOG_FRAME_LEN_AT));

    memset(data + frame->len, 0, aligned - frame->len);
    return aligned;
}

/* ---- writing ------------------------------------------------------------------------------- */

/* Write zeros at the end of a file, for more frames of this length. A small file gets few.
 * @return 0 or an errno */
static int pad(const struct seglog_pace *pace, struct seglog_journal_file *file, uint32_t frame_len,
               uint64_t begin_us)
{
    static _Alignas(SEGLOG_FRAME_ALIGN) uint8_t zeros[PAD_BYTES_MAX]; /* const would store them */

    /* Larger frames use up their padding soon. That pays only while they follow each other at once,
     * which also fills the file, so that its blocks are used again. */
    bool is_hurried = begin_us < pace->synced_us + pace->round_trip_us;
    uint64_t wanted = MAX((uint64_t)frame_len * PAD_FRAMES, (uint64_t)PAD_BYTES_MIN);
    if (wanted > (is_hurried ? PAD_BYTES_MAX : PAD_BYTES_MIN)) {
        return 0;
    }

    size_t len = (size_t)MIN(file->size, wanted);
    int rc = seglog_pwrite(file->fd, zeros, len, file->size);
    file->size += len;
    return rc;
}

int seglog_journal_write(struct seglog_journal *journal, struct seglog_frame *frame,
                         uint64_t oldest)
{
    struct seglog_store *store = journal->store;
    struct seglog_journal_file *file = &journal->files[journal->current];
    if (!seglog_frame_reserve(frame, 0)) {
        return ENOMEM;
    }

    uint32_t len = seal(journal, frame, oldest);
    uint64_t begin_us = sti_now_us(store->host);
    int rc = STI_FAULT("journal.write");
    if (rc == 0) {
        rc = seglog_pwrite(file->fd, frame->data, len, file->end);
    }

    file->end += len;
    if (rc == 0 && file->end > file->size) {
        file->size = file->end;
        if (frame->append_count > 0) {
            rc = pad(&journal->pace, file, len, begin_us);
        }
    }
    if (rc != 0) {
        return rc;
    }

    rc = STI_FAULT("journal.sync");
    if (rc == 0 && fdatasync(file->fd) != 0) {
        rc = errno;
    }

    seglog_sync_timed(store, begin_us, /* awaited */ frame->append_count > 0);
    sti_metric_add(rc == 0 ? store->metrics.journal_syncs : store->metrics.sync_errors, 1);
    return rc;
}

void seglog_journal_shrink(struct seglog_journal_file *file, uint64_t size)
{
    if (file->size > size && ftruncate(file->fd, (off_t)size) == 0) {
        file->size = size;
    }
}

/* ---- creating and deleting ----------------------------------------------------------------- */

int seglog_journal_set_in_use(const struct seglog_store *store, bool in_use)
{
    if (in_use) {
        int fd = openat(store->dir_fd, SEGLOG_JOURNAL_IN_USE,
                        O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0640);
        if (fd < 0) {
            return errno;
        }
        (void)close(fd);
    } else if ((unlinkat(store->dir_fd, SEGLOG_JOURNAL_IN_USE, 0) != 0 && errno != ENOENT) ||
               (unlinkat(store->dir_fd, SEGLOG_JOURNAL_V1_IN_USE, 0) != 0 && errno != ENOENT)) {
        return errno;
    }

    return fsync(store->dir_fd) == 0 ? 0 : errno;
}

int seglog_journal_create(struct seglog_journal *journal)
{
    const struct seglog_store *store = journal->store;

    for (int i = 0; i < 2; i++) {
        struct seglog_journal_file *file = &journal->files[i];
        file->size = file->end = 0;
        file->fd = openat(store->dir_fd, seglog_journal_name(i),
                          O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC | O_NOFOLLOW, 0640);
        if (file->fd < 0) {
            return errno;
        }
        (void)fcntl(file->fd, F_SETFL, O_DIRECT);
    }

    /* With this frame, a journal that is in use always begins with a valid one. */
    struct seglog_frame empty = {0};
    store->host->random(store->host->ctx, &journal->id, sizeof journal->id);
    int rc = seglog_journal_write(journal, &empty, journal->synced_number + 1);
    seglog_frame_free(&empty);
    if (rc != 0) {
        return rc;
    }

    /* SEGLOG_JOURNAL_IN_USE is created last and deleted first: alone, it means a lost journal. */
    if (fsync(store->dir_fd) != 0) {
        return errno;
    }
    return seglog_journal_set_in_use(store, /* in_use */ true);
}

void seglog_journal_close_files(struct seglog_journal *journal)
{
    for (int i = 0; i < 2; i++) {
        seglog_fd_close(journal->files[i].fd);
        journal->files[i].fd = -1;
    }
}

/* The entries are removed durably before the name. So a process that finds no file can be sure that
 * no power failure brings entries back.
 * @param kept  the bytes that stay until the name is gone
 * @return 0 or an errno */
static int delete_file(const struct seglog_store *store, const char *name, off_t kept)
{
    int fd = openat(store->dir_fd, name, O_WRONLY | O_CLOEXEC | O_NOFOLLOW);
    if (fd < 0) {
        return errno == ENOENT ? 0 : errno;
    }

    int rc = STI_FAULT("journal.delete");
    if (rc == 0 && (ftruncate(fd, kept) != 0 || fdatasync(fd) != 0)) {
        rc = errno;
    }
    if (rc == 0 && unlinkat(store->dir_fd, name, 0) != 0) {
        rc = errno;
    }

    (void)close(fd);
    return rc;
}

int seglog_journal_delete(struct seglog_journal *journal)
{
    seglog_journal_close_files(journal);

    int rc = seglog_journal_set_in_use(journal->store, /* in_use */ false);
    for (int i = 0; rc == 0 && i < 2; i++) {
        rc = delete_file(journal->store, seglog_journal_name(i), 0);
    }

    /* Without its first frame, this file counts as corrupted. */
    if (rc == 0) {
        rc = delete_file(journal->store, SEGLOG_JOURNAL_V1, SEGLOG_FRAME_V1_ALIGN);
    }
    return rc;
}
