/* snapshot.c -- writes snapshots and notes atomically, and checks them when they are read.
 *
 * A node must write a note to join its cluster, and must join before it can free any space. So the
 * temporary file of a note is allocated ahead. On a disk that is nearly full, the two files trade
 * names, and the next write reuses the older one. That frees nothing for other programs to take.
 * Only btrfs still needs the reserve, because it cannot overwrite a small file in place.
 */
#include "snapshot.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "file.h"
#include "lib/base/disk_reserve.h"
#include "lib/base/xalloc.h"
#include "streamit/engine.h"
#include "streamit/fault.h"
#include "streamit/minmax.h"

enum { BUFFER_LEN = 64 * 1024, NEARLY_FULL_BYTES = 16 << 20, JOIN_BYTES = 768 << 10 };

/* A sink that buffers the payload, and computes its checksum. */
struct writer {
    int fd;
    uint64_t pos; /* file position of the next write */
    uint32_t crc;
    size_t buffered;
    uint8_t *buffer;
    const char *path;
};

void metalog_snapshot_name(char name[32], uint64_t index)
{
    (void)snprintf(name, 32, "snapshot-%020" PRIu64, index);
}

static int writer_flush(struct writer *w, struct sti_err *err)
{
    int error = metalog_write_all(w->fd, w->buffer, w->buffered, w->pos);
    if (error != 0) {
        return metalog_io_error(w->path, err, "writing it", error);
    }

    w->pos += w->buffered;
    w->buffered = 0;
    return STI_OK;
}

static int writer_write(void *ctx, const void *data, size_t len, struct sti_err *err)
{
    struct writer *w = ctx;
    const uint8_t *bytes = data;

    w->crc = sti_crc32c(w->crc, data, len);
    while (len > 0) {
        size_t part = MIN(BUFFER_LEN - w->buffered, len);
        memcpy(w->buffer + w->buffered, bytes, part);
        w->buffered += part;
        bytes += part;
        len -= part;

        int rc = w->buffered == BUFFER_LEN ? writer_flush(w, err) : STI_OK;
        if (rc != STI_OK) {
            return rc;
        }
    }

    return STI_OK;
}

/* Write the payload, then the header with its checksum, and sync the file. */
static int snapshot_fill(struct writer *w, uint64_t index, metalog_fill_fn *fill, void *fill_ctx,
                         struct sti_err *err)
{
    uint8_t header[METALOG_SNAPSHOT_HEADER_LEN];
    const struct sti_metadata_sink sink = {.write = writer_write, .ctx = w};

    int rc = fill(fill_ctx, &sink, err);
    if (rc == STI_OK) {
        rc = writer_flush(w, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    sti_command_snapshot_put(
        header, &(struct sti_command_snapshot){.index = index,
                                               .payload_len = w->pos - METALOG_SNAPSHOT_HEADER_LEN,
                                               .payload_crc = w->crc});

    int error = STI_FAULT("metadata.snapshot.before_header");
    if (error == 0) {
        error = metalog_write_all(w->fd, header, sizeof header, 0);
    }
    if (error == 0) {
        error = STI_FAULT("metadata.snapshot.before_sync");
    }
    if (error != 0) {
        return metalog_io_error(w->path, err, "closing it", error);
    }

    /* The file must be durable before the caller gives it its final name. */
    if (fdatasync(w->fd) != 0) {
        return metalog_io_error(w->path, err, "closing it", errno);
    }
    return STI_OK;
}

/* Give the temporary file its final name. @return 0 or an errno */
static int file_install(int dir_fd, const char *tmp, const char *name, bool keeps_old)
{
    /* The exchange fails if there is no old file, and on some file systems. */
    if (keeps_old && renameat2(dir_fd, tmp, dir_fd, name, RENAME_EXCHANGE) == 0) {
        return 0;
    }
    return renameat(dir_fd, tmp, dir_fd, name) == 0 ? 0 : errno;
}

/* Write under the name `tmp`, so that a crash leaves no partial file under the final one.
 * @param fd  given: that file, open for writing; or -1 with errno set
 * @param keeps_old  the replaced file gets the name `tmp` */
static int file_write(int fd, int dir_fd, const char *dir_path, const char *tmp, const char *name,
                      bool keeps_old, uint64_t index, metalog_fill_fn *fill, void *fill_ctx,
                      uint64_t *len, struct sti_err *err)
{
    int error = fd < 0 ? errno : 0;
    char *path = metalog_path_join(dir_path, name);
    struct writer w = {
        .fd = fd, .pos = METALOG_SNAPSHOT_HEADER_LEN, .buffer = xmalloc(BUFFER_LEN), .path = path};
    int rc = STI_OK;
    *len = 0;

    if (fd < 0) {
        rc = metalog_io_error(path, err, "creating it", error);
        goto free_writer;
    }

    rc = snapshot_fill(&w, index, fill, fill_ctx, err);
    (void)close(w.fd);
    STI_CRASH_POINT("metadata.snapshot.before_rename");

    error = rc == STI_OK ? file_install(dir_fd, tmp, name, keeps_old) : 0;
    if (error != 0) {
        rc = metalog_io_error(path, err, "renaming it", error);
    }

    STI_CRASH_POINT("metadata.snapshot.after_rename");
    if (rc != STI_OK) {
        (void)unlinkat(dir_fd, tmp, 0);
    } else if (fsync(dir_fd) != 0) {
        rc = metalog_io_error(path, err, "syncing its folder", errno);
    } else {
        *len = w.pos;
    }

free_writer:
    free(w.buffer);
    free(path);
    return rc;
}

static int snapshot_check(const char *path, const uint8_t *file, uint64_t len, uint64_t index,
                          struct sti_err *err)
{
    struct sti_command_snapshot header;
    struct sti_err cause;
    size_t pos;

    int rc = sti_command_snapshot_get(file, (size_t)len, &header, &pos, &cause);
    if (rc == STI_E_UNSUPPORTED) {
        return sti_err_set(err, rc, "%s: %s", metalog_path_tail(path), cause.msg);
    }
    if (rc != STI_OK) {
        return metalog_corruption(path, err, pos, cause.msg);
    }
    if (header.index != index) {
        return metalog_corruption(path, err, 16, "the header belongs to another file");
    }

    if (header.payload_len != len - METALOG_SNAPSHOT_HEADER_LEN) {
        return metalog_corruption(path, err, len,
                                  "the file has another length than its header says");
    }
    if (header.payload_crc != sti_crc32c(0, file + METALOG_SNAPSHOT_HEADER_LEN,
                                         (size_t)(len - METALOG_SNAPSHOT_HEADER_LEN))) {
        return metalog_corruption(path, err, METALOG_SNAPSHOT_HEADER_LEN,
                                  "the payload's checksum is wrong");
    }

    return STI_OK;
}

static int file_read(int dir_fd, const char *dir_path, const char *name, uint64_t index,
                     uint8_t **file, uint64_t *len, struct sti_err *err)
{
    struct stat st;
    size_t got = 0;
    uint8_t *bytes = NULL;
    int rc;

    *file = NULL;
    *len = 0;

    char *path = metalog_path_join(dir_path, name);
    int fd = openat(dir_fd, name, O_RDONLY | O_CLOEXEC);
    if (fd < 0 || fstat(fd, &st) != 0) {
        rc = metalog_io_error(path, err, "opening it", errno);
        goto close_fd;
    }

    bytes = malloc((size_t)st.st_size + 1);
    if (bytes == NULL) {
        rc = sti_err_set(err, STI_E_NO_MEMORY, "%s: no memory for its %" PRIu64 " bytes",
                         metalog_path_tail(path), (uint64_t)st.st_size);
        goto close_fd;
    }

    int error = metalog_read_upto(fd, bytes, (size_t)st.st_size, 0, &got);
    if (error != 0) {
        rc = metalog_io_error(path, err, "reading it", error);
        goto close_fd;
    }

    rc = snapshot_check(path, bytes, got, index, err);

close_fd:
    if (fd >= 0) {
        (void)close(fd);
    }
    free(path);

    if (rc == STI_OK) {
        *file = bytes;
        *len = got;
    } else {
        free(bytes);
    }

    return rc;
}

int metalog_snapshot_write(int dir_fd, const char *dir_path, uint64_t index, metalog_fill_fn *fill,
                           void *fill_ctx, uint64_t *len, struct sti_err *err)
{
    char name[32], tmp[40];
    metalog_snapshot_name(name, index);
    (void)snprintf(tmp, sizeof tmp, "%s.tmp", name);

    int fd = openat(dir_fd, tmp, O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC, 0640);
    return file_write(fd, dir_fd, dir_path, tmp, name, /* keeps_old */ false, index, fill, fill_ctx,
                      len, err);
}

int metalog_snapshot_read(int dir_fd, const char *dir_path, uint64_t index, uint8_t **file,
                          uint64_t *len, struct sti_err *err)
{
    char name[32];
    metalog_snapshot_name(name, index);
    return file_read(dir_fd, dir_path, name, index, file, len, err);
}

/* ---- notes --------------------------------------------------------------------------------- */

struct note {
    const void *data;
    size_t len;
};

static int note_fill(void *ctx, const struct sti_metadata_sink *sink, struct sti_err *err)
{
    const struct note *note = ctx;
    return sink->write(sink->ctx, note->data, note->len, err);
}

static bool is_nearly_full(int dir_fd)
{
    struct statvfs st;
    return fstatvfs(dir_fd, &st) == 0 && (uint64_t)st.f_bavail * st.f_frsize < NEARLY_FULL_BYTES;
}

/* Prepare an older version of a note to be overwritten with `len` bytes. @return false with errno */
static bool spare_reuse(int dir_fd, int fd, off_t size, off_t len)
{
    /* After a crash, the exchange may not be durable yet, and a write of the pages may have failed. */
    (void)posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED);
    return fsync(dir_fd) == 0 && (size <= len || ftruncate(fd, len) == 0);
}

/* Open the temporary file of a note, with space for `len` bytes if possible.
 * @return a descriptor, or -1 with errno set */
static int spare_open(int dir_fd, const char *tmp, off_t len)
{
    int fd = openat(dir_fd, tmp, O_RDWR | O_CREAT | O_CLOEXEC, 0640);
    if (fd < 0) {
        return -1;
    }

    off_t size = lseek(fd, 0, SEEK_END);
    if (size == 0) {
        metalog_write_in_place(fd);
        (void)fallocate(fd, FALLOC_FL_KEEP_SIZE, 0, len);
    } else if (size < 0 || !spare_reuse(dir_fd, fd, size, len)) {
        int error = errno;
        (void)close(fd);
        errno = error;
        return -1;
    }
    return fd;
}

int metalog_note_write(int dir_fd, const char *dir_path, const char *name, const void *data,
                       size_t len, struct sti_err *err)
{
    struct note note = {.data = data, .len = len};
    char file[STI_METADATA_NOTE_MAX + 8], tmp[STI_METADATA_NOTE_MAX + 16];
    off_t file_len = (off_t)(METALOG_SNAPSHOT_HEADER_LEN + len);
    uint64_t written;
    (void)snprintf(file, sizeof file, "note-%s", name);
    (void)snprintf(tmp, sizeof tmp, "%s.tmp", file);

    /* Other notes are written again and again, and must not use up the reserve. */
    bool is_for_join = strcmp(name, "registration") == 0;
    struct disk_reserve_use use = {.dir_fd = dir_fd, .kept_bytes = is_for_join ? 0 : JOIN_BYTES};
    bool keeps_old = is_nearly_full(dir_fd);
    int rc;
    do {
        rc = file_write(spare_open(dir_fd, tmp, file_len), dir_fd, dir_path, tmp, file, keeps_old,
                        0, note_fill, &note, &written, err);
    } while (disk_reserve_retry(&use, rc == STI_E_DISK_FULL));

    if (rc == STI_OK && faccessat(dir_fd, tmp, F_OK, 0) != 0) {
        int fd = spare_open(dir_fd, tmp, file_len);
        if (fd >= 0) {
            (void)close(fd);
        }
    }
    return rc;
}

int metalog_note_read(int dir_fd, const char *dir_path, const char *name, void **data, size_t *len,
                      struct sti_err *err)
{
    char file[STI_METADATA_NOTE_MAX + 8];
    uint8_t *bytes = NULL;
    uint64_t size;

    *data = NULL;
    *len = 0;
    (void)snprintf(file, sizeof file, "note-%s", name);

    if (faccessat(dir_fd, file, F_OK, 0) != 0 && errno == ENOENT) {
        return sti_err_set(err, STI_E_NOT_FOUND, "there is no note %s", name);
    }

    int rc = file_read(dir_fd, dir_path, file, 0, &bytes, &size, err);
    if (rc == STI_OK && bytes != NULL) {
        *len = (size_t)size - METALOG_SNAPSHOT_HEADER_LEN;
        memmove(bytes, bytes + METALOG_SNAPSHOT_HEADER_LEN, *len);
        *data = bytes;
    }

    return rc;
}
