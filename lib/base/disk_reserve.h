/* disk_reserve.h -- a file whose only purpose is to be shortened when the disk is full.
 *
 * XFS and btrfs need free space to create, rename or overwrite, and so to delete records. The file
 * `reserve` in a folder holds that space. An operation that fails on a full disk releases a part of
 * it and tries again, with twice as much each time. What the operation has not used is taken back
 * at once, before another program can write to it.
 *
 * All state is in the file, so the reserve survives a crash, and anybody may delete it. Any thread
 * that may wait for the disk can call these functions.
 */
#ifndef STREAMIT_LIB_BASE_DISK_RESERVE_H
#define STREAMIT_LIB_BASE_DISK_RESERVE_H

#include <errno.h>
#include <stdbool.h>
#include <stdint.h>

#define DISK_RESERVE_FILE "reserve"

enum { DISK_RESERVE_UNIT = 64 << 10 /* the size of the file is a multiple of this */ };

/* The attempts of one operation. Set the first two fields, and leave the others zero. */
struct disk_reserve_use {
    int dir_fd;
    uint64_t kept_bytes; /* this operation must leave so much of the reserve to others */
    uint64_t had_bytes;  /* the size before the first release; 0: nothing was released */
    uint32_t attempts;
};

/* True for the errors that free space can end. */
static inline bool errno_lacks_space(int error)
{
    return error == ENOSPC || error == EDQUOT;
}

/* The bytes that the reserve holds. A copy without blocks holds none. */
uint64_t disk_reserve_size(int dir_fd);

/* Give the reserve this size, durably, or as much of it as fits. 0 deletes the file.
 * @return 0, or the errno of the call that kept it from growing */
int disk_reserve_resize(int dir_fd, uint64_t bytes);

/* Decide whether to repeat an operation that changes nothing if it fails:
 *
 *     do {
 *         error = operation();
 *     } while (disk_reserve_retry(&use, errno_lacks_space(error)));
 *
 * @return true if space was released. Otherwise the reserve is as full again as the disk allows */
bool disk_reserve_retry(struct disk_reserve_use *use, bool disk_is_full);

/* Truncate a file, with all of the reserve if necessary: a full XFS can refuse even that.
 * @return 0 or an errno */
int disk_reserve_truncate(int dir_fd, int fd, uint64_t size);

/* Find out whether the folder takes a new file of `bytes`, by writing and deleting one.
 * @return 0 or an errno */
int disk_reserve_probe(int dir_fd, uint64_t bytes);

#endif /* STREAMIT_LIB_BASE_DISK_RESERVE_H */
