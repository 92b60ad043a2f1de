/* consume.h -- what the files of `streamit consume` share.
 *
 * Each reader is a thread with a consumer. It has some of the partitions, or with --group it is a
 * member. Only that thread calls the functions that take a reader.
 */
#ifndef STREAMIT_CLI_CONSUME_H
#define STREAMIT_CLI_CONSUME_H

#include <pthread.h>

#include "cli.h"
#include "csv_output.h"
#include "decoder.h"
#include "filter.h"
#include "lib/base/buffer.h"
#include "pipe.h"
#include "selection.h"

enum { POLL_MS = 200, REFRESH_MS = 2000, COMMIT_US = 1000000 };

/* --exec and its options. */
struct exec_options {
    const char *command; /* NULL: records go to standard output */
    int64_t timeout_ms, batch_bytes, batch_records;
    bool has_limits; /* one of these three was given */
};

struct consume {
    struct cli *cli;
    struct selection selection;
    int64_t parallel, count;
    struct sti_assigned until;
    bool has_time_range; /* --until is a time that selects records, and ends no partition */
    bool has_from;       /* --from was given */
    int64_t began_ms;    /* wall clock */
    bool quiet;
    struct exec_options exec;
    struct cli_filter *filter;
    struct cli_format *format;
    struct csv_output *csv; /* NULL, or it makes the lines of `format` */
    bool is_verbatim;       /* CSV gets nothing that only a spreadsheet needs */
    struct cli_decoder decoder;
    struct pipe_writer pipe; /* standard output */
    pthread_mutex_t mu;      /* protects standard output and the fields below */
    uint64_t taken;          /* records counted against --count */
    json_t *matches; /* the partitions that are read because of a pattern, as TOPIC/PARTITION */
    json_t *starts;  /* of a group with a filter: the first offset read, by TOPIC --partition N */
    uint64_t records, bytes;
    uint64_t first_us, last_us;
    struct histogram latency_us;
    int status;
    bool pipe_closed;
    _Atomic bool *seems_new; /* by source: the group has neither offsets nor records; or NULL */
    bool exec_failed;        /* no further command starts */
    bool noted_early;        /* a record before the time of --from was printed */
    bool caught_up;          /* the group has read up to `ends` */
    struct sti_err err;
    struct cli_progress *below; /* the progress line, if records go to the terminal too */
};

/* A partition that a reader has from the start. */
struct assignment {
    struct selected_partition *partition;
    enum { ASSIGNMENT_OFFLINE, ASSIGNMENT_READING, ASSIGNMENT_FINISHED } state;

    /* In the reader's first assignment of a named topic, the partitions that it takes when they are
     * added: the next one, and the distance between them. Otherwise `step` is 0. */
    int32_t next_added, step;
};

/* With --exec: the records in a reader's buffer. */
struct batch {
    uint64_t records, bytes; /* as the summary counts them */
    bool is_full;
    struct sti_assigned first; /* its first record */
    struct sti_assigned *ends; /* what to commit after it, for each of its partitions */
    size_t end_count;
};

struct reader {
    struct consume *all;
    pthread_t thread;
    struct sti_consumer *consumer;
    struct serde_reader shown; /* the record that is being filtered or printed */
    struct csv_line csv_line;
    struct buffer out;
    int64_t written_end; /* where its last write ends in consume.pipe */
    struct batch batch;
    struct assignment *assignments; /* none in a group */
    size_t assignment_count;
    size_t left, offline_count; /* the assignments that are not finished, and the offline ones */
    bool is_first;
    uint64_t added_checked_us, listed_us;
    uint64_t offline_checked_us, offline_warned_us;
    uint64_t committed_us; /* in a group: time of the last commit */
    uint64_t warned_us;
    bool connected; /* a server has responded, so its address is right */
    bool ending;    /* there will be no retry */
    bool is_ahead;  /* its positions are past records that nobody has taken: it must not commit */
};

/* ---- consume_readers.c ---- */

/* True if the readers should end. @thread any */
bool consume_is_stopping(struct consume *c);
/* End the command with an error, unless it has one. @thread any */
void consume_fail(struct consume *c, int rc, const struct sti_err *err);
/* Warn of a temporary error if the command has no end. Otherwise end the command.
 * @param topic  NULL: the error belongs to no partition */
void reader_warn_or_fail(struct reader *r, const char *topic, int32_t partition,
                         const struct sti_err *err);
/* Read until the command ends, and print the summary. @return the exit status */
int consume_run(struct consume *c);

/* ---- consume_records.c ---- */

/* Write what a reader has formatted. A batch for --exec waits for the next commit instead. */
void reader_output(struct reader *r);
/* Write what comes before all records on standard output. */
void reader_output_begin(struct reader *r);
/* Deliver the records of a poll, as far as the options select them. */
void reader_handle(struct reader *r, const struct sti_records *records);

/* ---- consume_group.c ---- */

/* Keep the records from index `first` on out of the group's commits.
 * @param again  a later poll returns them; otherwise their partition is paused */
void reader_put_back(struct reader *r, const struct sti_records *records, size_t first, bool again);
/* Deliver the buffer to standard output or to the command, then commit. It is not an error if
 * another member now owns a partition, or if its topic was deleted.
 * @param offsets  NULL: the consumer's positions, so all records of the last poll must be handled */
void reader_commit_at(struct reader *r, const struct sti_assigned *offsets, size_t count);
/* Commit the positions between two polls. The member stays in the group while its pipe is unread. */
void reader_commit(struct reader *r);
/* Join the group. */
[[nodiscard]] int reader_subscribe(struct reader *r, struct sti_err *err);
/* Commit after an empty poll, and check whether --until-end is reached. */
void reader_idle(struct reader *r);
/* Note where a group with a filter has begun to read the partition of these records. */
void consume_note_start(struct consume *c, const struct sti_records *records);
/* Say how the group gets the records again that a mistaken filter has passed over. */
void consume_warn_of_commits(const struct consume *c);
/* Note the topics in which --until-end may find nothing, because they are new to the group. */
void consume_note_new_topics(struct consume *c);
/* Only the read shows where the group has started: in a topic that was deleted and created again,
 * it has no offsets either, but starts at the beginning. */
void consume_warn_of_new_topics(const struct consume *c);

/* ---- consume_partitions.c ---- */

/* Check --until-end outside a group, for the partition of `records` or with NULL for all. Markers
 * and aborted records move a position without a result of the poll. Returns true if all partitions
 * are finished. */
bool reader_has_reached_end(struct reader *r, const struct sti_records *records);
/* Return true if the command itself must look for new topics and partitions. */
bool consume_follows(const struct consume *c);
/* Stop reading a partition if the error says that it was deleted, and only a pattern has selected
 * it. A new topic with the same name is then a new match. Returns false for any other error. */
bool reader_drop_if_deleted(struct reader *r, int rc, const char *topic, int32_t partition);
/* Do the checks that are due between two polls. */
void reader_check_partitions(struct reader *r);
/* Give a reader each `readers`th partition, from the one at `index` on. */
void reader_take_partitions(struct reader *r, int32_t index, int32_t readers);

#endif /* STREAMIT_CLI_CONSUME_H */
