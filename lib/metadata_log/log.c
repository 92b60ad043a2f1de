/* log.c -- creates a command log, appends frames, and separates a torn write from corruption. */
#include "log.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "file.h"
#include "lib/base/assert.h"
#include "lib/base/disk_reserve.h"
#include "lib/base/encoding.h"
#include "lib/base/rewrite.h"
#include "lib/base/xalloc.h"
#include "streamit/engine.h"
#include "streamit/fault.h"

enum {
    SCAN_BLOCK = 64 * 1024,
    RESERVE_SLACK = 8192 /* blocks of a file that the file system may use for itself */
};

void metalog_log_name(char name[32], uint64_t base)
{
    (void)snprintf(name, 32, "log-%020" PRIu64, base);
}

static uint64_t round_up(uint64_t pos)
{
    return (pos + METALOG_SECTOR - 1) / METALOG_SECTOR * METALOG_SECTOR;
}

/* Make the frame buffer at least `len` bytes long. */
static int grow_frame_buffer(struct metalog_log *log, size_t len, struct sti_err *err)
{
    if (len <= log->frame_capacity) {
        return STI_OK;
    }

    uint8_t *frame = realloc(log->frame, len);
    if (frame == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "%s: no memory for a frame of %zu bytes",
                           metalog_path_tail(log->path), len);
    }

    log->frame = frame;
    log->frame_capacity = len;
    return STI_OK;
}

/* A full disk yields as much reserve as fits. Without fallocate, the log works without a
 * reserve. */
void metalog_log_reserve(struct metalog_log *log)
{
    uint64_t ahead = log->reserved_pos > log->pos ? log->reserved_pos - log->pos : 0;

    (void)disk_reserve_resize(log->dir_fd, log->reserve_bytes);

    log->space_low = false;
    if (ahead > log->reserve_bytes / 2) {
        return;
    }

    for (uint64_t len = log->reserve_bytes; len > ahead && len >= METALOG_SECTOR; len /= 2) {
        if (fallocate(log->fd, FALLOC_FL_KEEP_SIZE, (off_t)log->pos, (off_t)len) == 0) {
            log->reserved_pos = log->pos + len;
            return;
        }

        if (sti_errno_status(errno) != STI_E_DISK_FULL) {
            return;
        }
        log->space_low = true;
    }
}

/* Allocate space for a frame of `len` bytes before it is written. A partial frame would have to be
 * truncated, which would also free the reserve.
 * @return 0, or the errno value of a full disk */
static int allocate_frame_space(struct metalog_log *log, uint64_t len)
{
    if (log->pos + len <= log->reserved_pos ||
        fallocate(log->fd, FALLOC_FL_KEEP_SIZE, (off_t)log->pos, (off_t)len) == 0) {
        return 0;
    }
    return sti_errno_status(errno) == STI_E_DISK_FULL ? errno : 0; /* the write reports others */
}

static void log_init(struct metalog_log *log, int dir_fd, const char *dir_path, uint64_t base,
                     uint64_t reserve_bytes)
{
    char name[32];

    metalog_log_name(name, base);
    *log = (struct metalog_log){.fd = -1,
                                .dir_fd = dir_fd,
                                .base = base,
                                .end_index = base,
                                .pos = METALOG_LOG_HEADER_LEN,
                                .reserved_pos = METALOG_LOG_HEADER_LEN,
                                .reserve_bytes = reserve_bytes};

    log->path = metalog_path_join(dir_path, name);
}

int metalog_log_create(struct metalog_log *log, int dir_fd, const char *dir_path, uint64_t base,
                       uint64_t reserve_bytes, bool *uncertain, struct sti_err *err)
{
    char name[32], tmp[40];
    uint8_t header[METALOG_LOG_HEADER_LEN];
    const char *what = "creating it";

    *uncertain = false;
    log_init(log, dir_fd, dir_path, base, reserve_bytes);
    metalog_log_name(name, base);
    (void)snprintf(tmp, sizeof tmp, "%s.tmp", name);
    sti_command_log_header_put(header, base);

    int error = 0;
    log->fd = openat(dir_fd, tmp, O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC, 0640);
    if (log->fd < 0) {
        error = errno;
    }

    if (error == 0) {
        what = "writing its header";
        metalog_write_in_place(log->fd);
        error = STI_FAULT("metadata.log.before_header");
    }

    if (error == 0) {
        error = metalog_write_all(log->fd, header, sizeof header, 0);
    }

    if (error == 0) {
        what = "syncing it";
        metalog_log_reserve(log);
        error = STI_FAULT("metadata.log.before_sync");
    }

    /* Sync before the rename, so that a crash cannot leave a log without a header. */
    if (error == 0 && fdatasync(log->fd) != 0) {
        error = errno;
    }
    if (error == 0) {
        error = STI_FAULT("metadata.log.before_rename");
    }

    if (error == 0) {
        what = "renaming it";
        if (renameat(dir_fd, tmp, dir_fd, name) != 0) {
            error = errno;
        }
    }

    STI_CRASH_POINT("metadata.log.after_rename");
    if (error == 0 && fsync(dir_fd) != 0) {
        what = "syncing its folder";
        error = errno;
        *uncertain = true;
    }

    if (error == 0) {
        log->ready = true;
        return STI_OK;
    }

    int rc = metalog_io_error(log->path, err, what, error);
    if (!*uncertain) {
        (void)unlinkat(dir_fd, tmp, 0);
    }

    metalog_log_close(log);
    return rc;
}

static int log_check_header(const struct metalog_log *log, struct sti_err *err)
{
    uint8_t header[METALOG_LOG_HEADER_LEN];
    size_t got;

    int error = metalog_read_upto(log->fd, header, sizeof header, 0, &got);
    if (error != 0) {
        return metalog_io_error(log->path, err, "reading its header", error);
    }

    struct sti_err cause;
    uint64_t base;
    size_t pos;

    int rc = sti_command_log_header_get(header, got, &base, &pos, &cause);
    if (rc == STI_E_UNSUPPORTED) {
        return sti_err_set(err, rc, "%s: %s", metalog_path_tail(log->path), cause.msg);
    }
    if (rc != STI_OK) {
        return metalog_corruption(log->path, err, pos, cause.msg);
    }

    return base == log->base
               ? STI_OK
               : metalog_corruption(log->path, err, 16, "the header belongs to another file");
}

int metalog_log_open(struct metalog_log *log, int dir_fd, const char *dir_path, uint64_t base,
                     uint64_t reserve_bytes, struct sti_err *err)
{
    char name[32];
    log_init(log, dir_fd, dir_path, base, reserve_bytes);
    metalog_log_name(name, base);

    int rc;
    log->fd = openat(dir_fd, name, O_RDWR | O_CLOEXEC);
    if (log->fd < 0) {
        rc = metalog_io_error(log->path, err, "opening it", errno);
    } else {
        rc = log_check_header(log, err);
    }

    if (rc != STI_OK) {
        metalog_log_close(log);
    }
    return rc;
}

static bool all_zero(const uint8_t *data, size_t len)
{
    size_t i = 0;
    while (i < len && data[i] == 0) {
        i++;
    }
    return i == len;
}

/* Read the frame at `pos` into the frame buffer, and check it.
 * @param state  out: STI_FRAME_*
 * @return STI_OK, an I/O status */
static int frame_read(struct metalog_log *log, uint64_t pos, struct sti_command_frame *header,
                      int *state, struct sti_err *err)
{
    size_t got;

    *state = STI_FRAME_BAD;
    *header = (struct sti_command_frame){0};

    int rc = grow_frame_buffer(log, METALOG_SECTOR, err);
    if (rc != STI_OK) {
        return rc;
    }

    int error = metalog_read_upto(log->fd, log->frame, METALOG_SECTOR, pos, &got);
    if (error != 0) {
        return metalog_io_error(log->path, err, "reading a frame", error);
    }

    *state = sti_command_frame_head(log->frame, got, header);
    if (*state != STI_FRAME_SOUND) {
        return STI_OK;
    }

    rc = grow_frame_buffer(log, header->len, err);
    if (rc != STI_OK) {
        return rc;
    }

    error = metalog_read_upto(log->fd, log->frame, header->len, pos, &got);
    if (error != 0) {
        return metalog_io_error(log->path, err, "reading a frame", error);
    }

    *state = sti_command_frame_judge(log->frame, got, header);
    return STI_OK;
}

/* Scan from `pos` to the end of the file for non-zero bytes, and for a later intact frame.
 * @return STI_OK, an I/O status */
static int scan_tail(struct metalog_log *log, uint64_t pos, uint64_t size, bool *data_found,
                     bool *frame_found, struct sti_err *err)
{
    struct sti_command_frame header;
    int state;
    uint8_t *block = xmalloc(SCAN_BLOCK);
    int rc = STI_OK;

    *data_found = false;
    *frame_found = false;

    for (uint64_t at = pos; rc == STI_OK && !*frame_found && at < size; at += SCAN_BLOCK) {
        size_t got;
        int error = metalog_read_upto(log->fd, block, SCAN_BLOCK, at, &got);
        if (error != 0) {
            rc = metalog_io_error(log->path, err, "scanning it", error);
            break;
        }

        *data_found = *data_found || !all_zero(block, got);
        for (size_t i = at == pos ? METALOG_SECTOR : 0;
             rc == STI_OK && !*frame_found && i + METALOG_FRAME_HEADER_LEN <= got;
             i += METALOG_SECTOR) {
            if (sti_command_frame_head(block + i, got - i, &header) == STI_FRAME_SOUND &&
                header.first > log->end_index) {
                rc = frame_read(log, at + i, &header, &state, err);
                *frame_found = rc == STI_OK && state == STI_FRAME_SOUND;
            }
        }
    }

    free(block);
    return rc;
}

/* Decide whether the invalid frame at log->pos is the end of the log, a torn write or corruption.
 * @return STI_OK, STI_E_DATA_LOSS, an I/O status */
static int classify_tail(struct metalog_log *log, int state, struct sti_err *err)
{
    struct stat st;
    bool data_found, frame_found;

    if (fstat(log->fd, &st) != 0) {
        return metalog_io_error(log->path, err, "asking its size", errno);
    }

    uint64_t size = (uint64_t)st.st_size;
    int rc = scan_tail(log, log->pos, size, &data_found, &frame_found, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (frame_found) {
        return metalog_corruption(log->path, err, log->pos,
                                  "a corrupted frame is followed by intact ones");
    }
    if (state == STI_FRAME_BAD) {
        return metalog_corruption(log->path, err, log->pos, "the frame's checksum is wrong");
    }

    log->cut_bytes = data_found ? size - log->pos : 0;
    return STI_OK;
}

/* Visit the commands of the intact frame in the frame buffer. */
static int frame_visit(struct metalog_log *log, const struct sti_command_frame *header,
                       uint64_t after, metalog_visit_fn *visit, void *arg, struct sti_err *err)
{
    const uint8_t *command;
    size_t at = 0, len;
    uint32_t taken = 0;
    int rc;

    while ((rc = sti_command_next(log->frame, header, &taken, &at, &command, &len)) == STI_OK) {
        uint64_t index = header->first + taken - 1;
        rc = index > after ? visit(arg, index, command, len, err) : STI_OK;
        if (rc != STI_OK) {
            return rc;
        }
    }

    return rc == STI_E_END
               ? STI_OK
               : metalog_corruption(log->path, err, log->pos, "its commands do not fill the frame");
}

int metalog_log_replay(struct metalog_log *log, uint64_t after, metalog_visit_fn *visit, void *arg,
                       struct sti_err *err)
{
    for (;;) {
        struct sti_command_frame header;
        int state;

        int rc = frame_read(log, log->pos, &header, &state, err);
        if (rc != STI_OK) {
            return rc;
        }
        if (state != STI_FRAME_SOUND) {
            return classify_tail(log, state, err);
        }
        if (header.first != log->end_index + 1) {
            return metalog_corruption(log->path, err, log->pos,
                                      "the frame's index does not follow");
        }

        rc = frame_visit(log, &header, after, visit, arg, err);
        if (rc != STI_OK) {
            return rc;
        }

        log->end_index += header.count;
        log->last_pos = log->pos;
        log->pos += round_up(header.len);
    }
}

/* Return a lower bound for the allocated size of the file. An earlier process may have reserved
 * space, which is usable even if the disk is full now. */
static uint64_t existing_reserve_end(const struct metalog_log *log)
{
    struct stat st;
    uint64_t blocks = fstat(log->fd, &st) == 0 ? (uint64_t)st.st_blocks * 512u : 0;
    return blocks > log->pos + RESERVE_SLACK ? blocks - RESERVE_SLACK : log->pos;
}

int metalog_log_recover_tail(struct metalog_log *log, struct sti_err *err)
{
    struct stat st;
    if (fstat(log->fd, &st) != 0) {
        return metalog_io_error(log->path, err, "asking its size", errno);
    }

    STI_CRASH_POINT("metadata.tail.before_cut");

    /* Truncate even a tail of zeros, so that the space after the end is newly allocated. */
    if ((uint64_t)st.st_size > log->pos) {
        int error = disk_reserve_truncate(log->dir_fd, log->fd, log->pos);
        if (error != 0) {
            return metalog_io_error(log->path, err, "cutting its tail", error);
        }
    }

    STI_CRASH_POINT("metadata.tail.after_cut");
    log->reserved_pos = existing_reserve_end(log);
    metalog_log_reserve(log);

    if (log->last_pos > 0) {
        struct sti_command_frame header;
        int state;

        int rc = frame_read(log, log->last_pos, &header, &state, err);
        if (rc != STI_OK) {
            return rc;
        }

        struct rewrite_piece frame = {.data = log->frame, .pos = log->last_pos, .len = header.len};
        struct disk_reserve_use use = {.dir_fd = log->dir_fd};
        int error;
        do {
            error = state == STI_FRAME_SOUND
                        ? rewrite_pieces(log->fd, &frame, 1, /* has_failed */ false)
                        : EIO;
        } while (disk_reserve_retry(&use, errno_lacks_space(error)));

        if (error != 0) {
            return metalog_io_error(log->path, err, "writing its last frame again", error);
        }
    }

    STI_CRASH_POINT("metadata.tail.before_sync");
    if (fdatasync(log->fd) != 0) {
        return metalog_io_error(log->path, err, "syncing it", errno);
    }

    log->ready = true;
    return STI_OK;
}

/* Build a frame of `count` commands in the frame buffer. @return its length with padding */
static size_t frame_build(struct metalog_log *log, const struct metalog_command *commands,
                          size_t count, size_t len)
{
    uint8_t *frame = log->frame;
    size_t padded = (size_t)round_up(len);
    uint8_t *at = frame + METALOG_FRAME_HEADER_LEN;
    for (size_t i = 0; i < count; i++) {
        store_be32(at, (uint32_t)commands[i].len);
        memcpy(at + METALOG_COMMAND_OVERHEAD, commands[i].data, commands[i].len);
        at += METALOG_COMMAND_OVERHEAD + commands[i].len;
    }

    memset(frame + len, 0, padded - len);
    sti_command_frame_seal(frame, (uint32_t)len, (uint32_t)count, log->end_index + 1);
    return padded;
}

/* Write the frame buffer. A fault point splits the write in two, to test torn writes. */
static int append_frame(struct metalog_log *log, size_t len)
{
    size_t half = STI_FAULT("metadata.append.short") == 0 ? 0 : len / 2;
    if (half > 0) {
        int error = metalog_write_all(log->fd, log->frame, half, log->pos);
        if (error == 0) {
            error = STI_FAULT("metadata.append.half");
        }
        if (error != 0) {
            return error;
        }
    }

    return metalog_write_all(log->fd, log->frame + half, len - half, log->pos + half);
}

static int append_once(struct metalog_log *log, const struct metalog_command *commands,
                       size_t count, bool *uncertain, struct sti_err *err)
{
    size_t len = METALOG_FRAME_OVERHEAD;

    *uncertain = false;
    for (size_t i = 0; i < count; i++) {
        len += METALOG_COMMAND_OVERHEAD + commands[i].len;
    }

    if (count == 0 || count > METALOG_GROUP_COUNT_MAX || len > METALOG_FRAME_LEN_MAX) {
        return sti_err_set(err, STI_E_MESSAGE_TOO_LARGE, "%zu commands of %zu bytes in one frame",
                           count, len);
    }

    int rc = grow_frame_buffer(log, (size_t)round_up(len), err);
    if (rc != STI_OK) {
        return rc;
    }

    STI_ASSERT(log->pos % METALOG_SECTOR == 0 && log->end_index >= log->base);
    size_t padded = frame_build(log, commands, count, len);

    int error = allocate_frame_space(log, padded);
    if (error != 0) {
        return metalog_io_error(log->path, err, "appending to it", error);
    }

    error = STI_FAULT("metadata.append.before_write");
    if (error == 0) {
        error = append_frame(log, padded);
    }

    if (error != 0) {
        rc = metalog_io_error(log->path, err, "appending to it", error);
        STI_CRASH_POINT("metadata.append.before_undo");

        /* Remove the partial frame, so that a refused command cannot appear after a restart. */
        if (disk_reserve_truncate(log->dir_fd, log->fd, log->pos) != 0 || fdatasync(log->fd) != 0) {
            *uncertain = true;
            log->ready = false;
            return rc;
        }

        log->reserved_pos = log->pos;
        return rc;
    }

    error = STI_FAULT("metadata.append.before_sync");
    if (error == 0 && fdatasync(log->fd) != 0) {
        error = errno;
    }

    STI_CRASH_POINT("metadata.append.after_sync");
    if (error != 0) {
        *uncertain = true;
        log->ready = false;
        return sti_err_set(err, STI_E_IO, "%s: position %" PRIu64 ": syncing it: %s",
                           metalog_path_tail(log->path), log->pos, strerror(error));
    }

    log->last_pos = log->pos;
    log->pos += padded;
    log->end_index += count;
    return STI_OK;
}

int metalog_log_append(struct metalog_log *log, const struct metalog_command *commands,
                       size_t count, bool *uncertain, struct sti_err *err)
{
    struct disk_reserve_use use = {.dir_fd = log->dir_fd};
    int rc;

    metalog_log_reserve(log);
    do {
        rc = append_once(log, commands, count, uncertain, err);
    } while (disk_reserve_retry(&use, rc == STI_E_DISK_FULL && !*uncertain));

    /* The removal of a partial frame has freed the space after it. */
    if (log->ready && log->reserved_pos <= log->pos) {
        metalog_log_reserve(log);
    }
    return rc;
}

void metalog_log_release_reserve(struct metalog_log *log)
{
    if (log->fd >= 0 && log->ready) {
        /* Truncation frees the reserve. A failure only wastes space. */
        (void)!ftruncate(log->fd, (off_t)log->pos);
        log->reserved_pos = log->pos;
    }
}

void metalog_log_close(struct metalog_log *log)
{
    if (log->fd >= 0) {
        (void)close(log->fd);
    }

    free(log->path);
    free(log->frame);
    *log = (struct metalog_log){.fd = -1};
}
