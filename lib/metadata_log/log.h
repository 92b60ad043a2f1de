/* log.h -- appends commands to one log file, and replays them.
 *
 * The file has a header and frames, each at a multiple of 512 bytes (streamit/command_log.h). A
 * frame holds the commands that one sync made durable. A frame is written only after the previous
 * one was synced, so only the last frame of the last file can be incomplete.
 *
 * Space is reserved after the end of the file, so that a command can be committed on a full disk.
 * But btrfs needs a new block to change one that a snapshot shares, or one of a log that 0.7.0 has
 * created. So the folder also has a reserve of the same size (lib/base/disk_reserve.h). Both survive
 * a stop or a crash. A log belongs to one thread at a time.
 *
 * "An I/O status" is STI_E_DISK_FULL, STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY or STI_E_IO.
 */
#ifndef STREAMIT_LIB_METADATA_LOG_LOG_H
#define STREAMIT_LIB_METADATA_LOG_LOG_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "streamit/command_log.h"
#include "streamit/status.h"

enum {
    METALOG_SECTOR = STI_COMMAND_SECTOR,
    METALOG_LOG_HEADER_LEN = STI_COMMAND_LOG_HEADER_LEN,
    METALOG_FRAME_HEADER_LEN = STI_COMMAND_FRAME_HEAD_LEN,
    METALOG_FRAME_OVERHEAD = STI_COMMAND_FRAME_OVERHEAD,
    METALOG_COMMAND_OVERHEAD = STI_COMMAND_OVERHEAD,
    METALOG_GROUP_COUNT_MAX = STI_COMMAND_COUNT_MAX, /* commands in one frame */
    METALOG_GROUP_BYTES_MAX = 1024 * 1024 /* their bytes; one command may be this large */
};

#define METALOG_FRAME_LEN_MAX STI_COMMAND_FRAME_LEN_MAX

/* A command to append; the bytes are borrowed. */
struct metalog_command {
    const void *data;
    size_t len;
};

/* A replay calls this for each command. An error ends the replay and is returned. */
typedef int metalog_visit_fn(void *arg, uint64_t index, const void *command, size_t len,
                             struct sti_err *err);

struct metalog_log {
    int fd;                 /* -1: not open */
    int dir_fd;             /* borrowed */
    char *path;             /* owned */
    uint64_t base;          /* index of the last command before this file */
    uint64_t end_index;     /* index of the last command; `base` if the file is empty */
    uint64_t pos;           /* position of the next frame; a multiple of METALOG_SECTOR */
    uint64_t last_pos;      /* position of the last frame; 0: there is none */
    uint64_t reserved_pos;  /* disk space is allocated up to this position */
    uint64_t reserve_bytes; /* space to keep allocated after `pos` */
    uint64_t cut_bytes;     /* length of the incomplete tail that the replay found */
    uint8_t *frame;         /* owned; a buffer for one frame */
    size_t frame_capacity;
    bool space_low; /* the disk is too full to refill the reserve */
    bool ready;     /* `pos` is the verified end, so appends are allowed */
};

/* Create an empty log that follows index `base`: write a temporary file, sync it, rename it, and
 * sync the folder. After a failure, the log is closed.
 * @param uncertain  out: the file may or may not exist after a crash, so the caller must not append
 * to an older log either
 * @return STI_OK, an I/O status */
[[nodiscard]] int metalog_log_create(struct metalog_log *log, int dir_fd, const char *dir_path,
                                     uint64_t base, uint64_t reserve_bytes, bool *uncertain,
                                     struct sti_err *err);
/* Open an existing log and check its header. After a failure, the log is closed.
 * @return STI_OK, STI_E_DATA_LOSS, STI_E_UNSUPPORTED (format version), an I/O status */
[[nodiscard]] int metalog_log_open(struct metalog_log *log, int dir_fd, const char *dir_path,
                                   uint64_t base, uint64_t reserve_bytes, struct sti_err *err);
/* Check every frame, visit every command with an index above `after`, and find the end of the log.
 * The file is not changed; metalog_log_recover_tail does that.
 * @return STI_OK, STI_E_DATA_LOSS (with file and position), an I/O status, an error of `visit` */
[[nodiscard]] int metalog_log_replay(struct metalog_log *log, uint64_t after,
                                     metalog_visit_fn *visit, void *arg, struct sti_err *err);
/* Prepare a replayed log for appends: truncate an incomplete tail, and reserve space. A failed
 * sync may have left the last frame in the page cache only, so it is written again if the disk
 * lacks it, and synced.
 * @return STI_OK, an I/O status */
[[nodiscard]] int metalog_log_recover_tail(struct metalog_log *log, struct sti_err *err);
/* Append `count` commands as one frame, and sync it. Their indexes start at end_index + 1.
 * @param uncertain  out: the sync failed, or a partial frame could not be removed. No append is
 * allowed until the file has been replayed. If false, a failure has changed nothing.
 * @return STI_OK, STI_E_MESSAGE_TOO_LARGE (no commands, or too much for a frame), an I/O status */
[[nodiscard]] int metalog_log_append(struct metalog_log *log,
                                     const struct metalog_command *commands, size_t count,
                                     bool *uncertain, struct sti_err *err);
/* Refill the reserved space, and update `space_low`. metalog_log_append calls this itself. */
void metalog_log_reserve(struct metalog_log *log);
/* Free the reserved space, before a new log replaces this one. Does nothing unless the log is
 * `ready`, because recovery may still need the bytes after `pos`. */
void metalog_log_release_reserve(struct metalog_log *log);
/* Close the log without changing its file. The log may be closed already. */
void metalog_log_close(struct metalog_log *log);
/* Write the file name "log-<base in 20 digits>". */
void metalog_log_name(char name[32], uint64_t base);

#endif /* STREAMIT_LIB_METADATA_LOG_LOG_H */
