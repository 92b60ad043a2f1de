/* faultfs.h -- declarations shared by the files of faultfs, which README.md describes.
 *
 * ../powerloss.py and ../faultfs.py also read and write the journal and the control file, so change
 * their layouts on both sides together. All integers are in native byte order.
 */
#ifndef FAULTFS_H
#define FAULTFS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>
#include <sys/uio.h>

#define FAULTFS_JOURNAL_MAGIC UINT64_C(0x314c4e524a534646) /* "FFSJRNL1" */
#define FAULTFS_CONTROL_MAGIC UINT64_C(0x314c52544353464f)
#define FAULTFS_PATH_MAX      4352

/* ---- journal.c: records every change of the folder in a mapped file -------------------------- */

enum faultfs_op {
    FAULTFS_INIT_DIR = 1,  /* existed at startup: id, other = parent folder, name */
    FAULTFS_INIT_FILE = 2, /* the same, and pos = the bytes that are allocated for it */
    FAULTFS_CREATE = 3,    /* id, other = folder, name */
    FAULTFS_MKDIR = 4,     /* id, other = folder, name */
    FAULTFS_UNLINK = 5,    /* id, other = folder, name */
    FAULTFS_RMDIR = 6,     /* id, other = folder, name */
    FAULTFS_RENAME = 7,    /* id, other = folder, name -> name2 in the folder pos */
    FAULTFS_WRITE = 8,     /* id, pos, data; result = bytes written */
    FAULTFS_TRUNC = 9,     /* id, pos = new size */
    FAULTFS_FALLOC = 10,   /* id, pos, other = length */
    FAULTFS_SYNC = 11,     /* id; marks the start of a sync */
    /* The end of a sync: id, other = number of its FAULTFS_SYNC record; result = 0, or a negative
     * errno if the data was dropped. */
    FAULTFS_SYNCED = 12
};

enum faultfs_state { FAULTFS_INTENT = 0, FAULTFS_DONE = 1 };

struct faultfs_record {
    uint32_t len; /* length of the whole record, a multiple of 8 */
    uint8_t op, state;
    uint16_t name_len;
    uint64_t time_ns; /* CLOCK_MONOTONIC */
    uint64_t id, other, pos;
    int64_t result;
    uint32_t data_len;
    uint16_t name2_len, unused;
};

struct faultfs_journal {
    uint64_t magic, capacity;
    _Atomic uint64_t used;  /* bytes in use, including this header */
    _Atomic uint64_t count; /* number of records */
};

bool faultfs_journal_open(const char *path);
bool faultfs_journal_on(void);
void faultfs_lock(void);
void faultfs_unlock(void);
/* Append a record in the state FAULTFS_INTENT.
 * @return the record; its number is stored in *number
 * @locks faultfs_lock held */
struct faultfs_record *faultfs_note(enum faultfs_op op, uint64_t id, uint64_t other, uint64_t pos,
                                    const char *name, const char *name2, const struct iovec *iov,
                                    int iov_count, uint64_t *number);
void faultfs_done(struct faultfs_record *record, int64_t result);

/* ---- objects: IDs of files and folders, by inode --------------------------------------------- */

uint64_t
faultfs_id_new(uint64_t inode); /* Assign a new object ID to an inode. @locks faultfs_lock held */
/* The object ID of an inode, or 0 if it has none. @locks faultfs_lock held */
uint64_t faultfs_id_of(uint64_t inode);

/* ---- rules.c: fails, shortens or delays calls ------------------------------------------------ */

enum faultfs_call {
    FAULTFS_CALL_OPEN = 1 << 0,
    FAULTFS_CALL_READ = 1 << 1,
    FAULTFS_CALL_WRITE = 1 << 2,
    FAULTFS_CALL_SYNC = 1 << 3,
    FAULTFS_CALL_MMAP = 1 << 4,
    FAULTFS_CALL_RENAME = 1 << 5,
    FAULTFS_CALL_UNLINK = 1 << 6,
    FAULTFS_CALL_FALLOC = 1 << 7,
    FAULTFS_CALL_TRUNC = 1 << 8,
    FAULTFS_CALL_MKDIR = 1 << 9,
    FAULTFS_CALL_CLOSE = 1 << 10,
    FAULTFS_CALL_ADVISE = 1 << 11, /* madvise: no path */
    FAULTFS_CALL_DROP = 1 << 12    /* POSIX_FADV_DONTNEED: after any error, the pages just stay */
};

#define FAULTFS_SHORT (-1) /* value of `error`: transfer only half of the bytes */

struct faultfs_rule {
    _Atomic uint32_t active;
    uint32_t calls;       /* bits of enum faultfs_call */
    int32_t error;        /* errno, FAULTFS_SHORT, or 0: none */
    uint32_t delay_us;    /* delay before the call */
    uint32_t per_million; /* probability of the fault; 0: every matching call */
    uint32_t kill;        /* kill the process instead of failing the call */
    uint64_t after;       /* number of matching calls to skip first */
    uint64_t times;       /* number of calls to affect; 0: unlimited */
    _Atomic uint64_t seen, hits, random;
    char path[128]; /* fnmatch pattern for the path relative to the root; "" matches all */
};

/* Positions in a file. It is empty unless from < to. */
struct faultfs_range {
    uint64_t from, to;
};

/* The pages of a file (cache.c). */
struct faultfs_file {
    uint64_t inode, birth_ns;
    struct faultfs_range dirty, failed;
};

enum { FAULTFS_RULES = 16, FAULTFS_FILES = 16381 };
struct faultfs_control {
    uint64_t magic, rules_count;
    struct faultfs_rule rules[FAULTFS_RULES];
    struct faultfs_file files[FAULTFS_FILES]; /* by inode, modulo their number */
};

bool faultfs_control_open(const char *path);
bool faultfs_control_on(void);
struct faultfs_file *faultfs_control_files(void);
/* Apply the rules to a call.
 * @param path  relative to the root; "" if the call has no path
 * @param len  reduced if a rule asks for a short read or write
 * @return 0, or the errno with which the call must fail */
int faultfs_fault(enum faultfs_call call, const char *path, size_t *len);

/* ---- cache.c: the pages of a failed sync. @locks faultfs_lock held --------------------------- */

/* A write is about to happen. @param pos  negative: at the end of the file */
void faultfs_cache_write(int fd, const struct iovec *iov, int count, off_t pos);
/* A sync begins. @return the bytes that it has to write */
struct faultfs_range faultfs_cache_clean(int fd);
/* That sync has failed. */
void faultfs_cache_fail(int fd, struct faultfs_range dirty);
/* @return the part of a range that the disk lacks; from <= to */
struct faultfs_range faultfs_cache_failed(int fd, uint64_t pos, uint64_t len);
/* Drop pages, with the arguments of posix_fadvise. @return the bytes that must become zeros */
struct faultfs_range faultfs_cache_drop(int fd, uint64_t pos, uint64_t len);

/* ---- faultfs.c ------------------------------------------------------------------------------- */

/* Print to standard error which operation faultfs cannot model, and end the process. */
void faultfs_fail(const char *what, const char *path) __attribute__((noreturn));

#endif /* FAULTFS_H */
