/* dump.h -- what the files of `streamit dump` share.
 *
 * dump inspects the files of a node, which may be running. It opens them read-only, takes no lock
 * and contacts no server. It parses them with libstreamit-batch, as the storage engines do. Memory
 * is bounded for any input: a window of the log, a page of each index, and with --records one
 * batch.
 *
 * A node may be writing meanwhile. So the recovery point is read before the files that it
 * describes, and the size of an index before that of its log. A file that has disappeared or shrunk
 * does not count as corrupt.
 */
#ifndef STREAMIT_CLI_DUMP_H
#define STREAMIT_CLI_DUMP_H

#include <limits.h>

#include "cli.h"
#include "streamit/log_files.h"

struct dump {
    const struct cli *cli;
    bool verify, records, quiet;
    bool has_named_journal; /* the warning on the shared journal was printed */
    uint64_t partitions, files, batches, record_count, corrupt, warnings, failures;
};

/* A file that is being inspected. Only its first corruption is reported. */
struct dump_file {
    char path[PATH_MAX];
    bool corrupt;
};

enum { DUMP_OPEN_MAX = 1024 };

/* The folder of a partition, and the state against which its files are checked. */
struct dump_partition {
    const char *dir; /* as the user named it */
    int dir_fd;
    int64_t log_start;    /* -1: not known */
    int64_t synced_end;   /* all offsets below this were synced; 0: not known */
    bool clean;           /* the log was closed cleanly */
    bool epochs_known;    /* there is a leader-epoch-checkpoint */
    bool epochs_reloaded; /* the checkpoint was reloaded once, in case a node has changed it */
    struct sti_epoch_entry *epochs;
    size_t epoch_count;
    struct sti_log_segment *listed; /* the segments that the recovery point file lists */
    size_t listed_count;
    struct sti_aborted open[DUMP_OPEN_MAX]; /* the transactions without a marker so far */
    size_t open_count;
};

/* A segment, and the state that is carried over from the previous one. */
struct dump_segment {
    int64_t base_offset; /* -1: the file name has none */
    bool last;           /* no other segment follows */
    int64_t expected;    /* base offset of the next batch, -1: any */
    int32_t epoch;       /* of the last batch, -1: none */
};

/* ---- dump_out.c */

/* Initialize `file`, and print its name and `kind`. Prints nothing if `kind` is NULL, and no size
 * if `size` is negative. */
void dump_file_begin(struct dump *dump, struct dump_file *file, const char *dir, const char *name,
                     const char *kind, int64_t size);
/* Print a line about a file, and free `members`. In JSON, "type" and "file" come first. */
void dump_line(const struct dump *dump, const struct dump_file *file, const char *type,
               json_t *members);
/* Report corruption at `pos`, unless the file already has some. */
STI_PRINTF(4, 5)
void dump_corruption(struct dump *dump, struct dump_file *file, uint64_t pos, const char *fmt, ...);
/* Print a warning about position `pos` of a file. */
STI_PRINTF(4, 5)
void dump_warning(struct dump *dump, const struct dump_file *file, uint64_t pos, const char *fmt,
                  ...);
/* Report the errno value of a failed read. ENOENT is only a warning: the file was removed. */
void dump_failure(struct dump *dump, const struct dump_file *file, int error);
/* Print the totals, and return the exit status. */
int dump_end(struct dump *dump);

/* An sti_log_read_fn: read up to `len` bytes at `pos` from the descriptor that `ctx` points to.
 * @return 0 or an errno value; EINTR after an interrupt */
int dump_read(void *ctx, void *buf, size_t len, uint64_t pos, size_t *got);
/* Get the size of an open file. After an error, *size is unchanged.
 * @return 0 or an errno value; EINVAL: not a regular file */
int dump_file_size(int fd, uint64_t *size);
/* Read a whole file and add a terminating zero. The caller frees *data.
 * @return 0 or an errno value; EFBIG: over `max` bytes; EINVAL: not a regular file */
int dump_read_small(int dir_fd, const char *name, size_t max, char **data, size_t *len);

/* ---- dump_log.c */

/* Print a .log file, and with --verify check its two indexes against it. */
void dump_log(struct dump *dump, struct dump_partition *part, const char *name,
              struct dump_segment *seg);
/* Print the transactions that have no marker in the segments that were printed. */
void dump_open_transactions(struct dump *dump, const struct dump_partition *part);
/* Check one index of a segment against its log, without reporting on the log. */
void dump_verify_index(struct dump *dump, const struct dump_partition *part, int64_t base_offset,
                       bool by_time);

/* ---- dump_index.c */

/* Print the entries of an .index or .timeindex. */
void dump_index(struct dump *dump, const struct dump_partition *part, const char *name,
                int64_t base_offset, bool by_time);

/* A cursor over an index, which advances with the batches of its log. */
struct dump_cursor {
    struct dump_file file;
    int fd, error; /* `error` is the errno value of a failed open */
    bool by_time, present, more;
    uint64_t size, at; /* the file's size, and the position of the current entry */
    int64_t base_offset;
    struct sti_index_entry index; /* the current entry */
    struct sti_time_entry time;
    struct sti_index_entry index_before;
    struct sti_time_entry time_before;
    int64_t max_timestamp; /* highest timestamp of the batches so far; -1: none */
    size_t buf_len;
    uint64_t buf_pos;
    uint8_t buf[512 * STI_TIME_ENTRY_LEN];
};
/* Open an index of a segment. dump_cursor_end reports a missing one. */
void dump_cursor_open(struct dump_cursor *cursor, const struct dump_partition *part,
                      int64_t base_offset, bool by_time);
/* Check the entries up to the valid batch at `pos`. */
void dump_cursor_batch(struct dump *dump, struct dump_cursor *cursor, uint64_t pos,
                       const struct sti_batch_header *header);
/* Skip the entries that point into a corrupt range, which ends at `pos` and `offset`. */
void dump_cursor_skip(struct dump *dump, struct dump_cursor *cursor, uint64_t pos, int64_t offset);
/* Check the rest of the index at the end of the log, and close it.
 * @param lenient  entries past the end are only a warning, because recovery rebuilds the index
 * @param closed   the segment is closed, so the time index must end with its highest timestamp */
void dump_cursor_end(struct dump *dump, struct dump_cursor *cursor, bool lenient, bool closed);

/* ---- dump_partition.c */

/* Read the small files of a partition's folder. With `show`, also print and check them. */
void dump_partition_load(struct dump *dump, struct dump_partition *part, int dir_fd,
                         const char *dir, bool show);
/* Free what dump_partition_load has allocated. */
void dump_partition_free(struct dump_partition *part);
/* Return false if a batch's leader epoch contradicts the checkpoint, whose epoch is then in
 * *expected (-1: none). */
bool dump_epoch_matches(struct dump_partition *part, int64_t base_offset, int32_t epoch,
                        int32_t *expected);
/* Return the entry of a segment in part->listed, or NULL. */
const struct sti_log_segment *dump_listed(const struct dump_partition *part, int64_t base_offset);
/* Print and check the folder of a partition. `names` are its files, sorted. */
void dump_partition_folder(struct dump *dump, int dir_fd, const char *dir, char *const *names,
                           size_t count);
/* Print and check one file of a partition. Returns false if the name is not that of such a file. */
bool dump_partition_file(struct dump *dump, int dir_fd, const char *dir, const char *name);

/* ---- cmd_dump.c */

/* Like sti_log_file_kind, but anything that is not a regular file is STI_LOG_FILE_OTHER. */
int dump_file_kind(int dir_fd, const char *name, int64_t *base_offset);
/* Return true if the folder has a .log file with a higher base offset. */
bool dump_has_later_log(int dir_fd, int64_t base_offset);
/* Return true if `text` is longer than `suffix` and ends with it. */
bool dump_ends_with(const char *text, const char *suffix);

/* ---- dump_command.c */

/* Print and check a metadata log, a snapshot, or the identity or plugin marker file. Returns false
 * if the name is not that of such a file. */
bool dump_command_file(struct dump *dump, int dir_fd, const char *dir, const char *name);

#endif /* STREAMIT_CLI_DUMP_H */
