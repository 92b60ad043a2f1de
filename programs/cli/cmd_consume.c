/* cmd_consume.c -- `streamit consume`: prints the records of topics, or of some partitions.
 *
 * Each reader is a thread with a consumer and some of the partitions. It formats records into its
 * own buffer, and writes whole records under one lock, so that lines never mix. A buffer is written
 * when it is large, or when no more records are ready.
 *
 * --until-end gets the end offsets once, before reading. A partition is finished when it reaches
 * its end offset. Without it, the readers also take the partitions that are added later: they share
 * those of a named topic, and the first reader lists the topics for new matches of the patterns.
 * A match that is deleted is dropped with a warning. selection.h says what is read at the start.
 *
 * A partition that is offline at the start does not delay the others. Its reader checks it every
 * second, and looks up its start and end when it has a leader.
 *
 * Without --until-end and --count, temporary errors are warnings, and the command keeps trying.
 *
 * With --group, each reader is a group member. It commits every second, when a partition is
 * revoked, and at the end, always after writing the records. --until-end then waits until the group
 * has committed the end offsets.
 *
 * With --exec, the buffer is a batch, and nothing is written before a commit is due or the batch is
 * full. The reader then runs the command, and commits if that succeeds. Otherwise the consumer's
 * positions are ahead of what was taken, so the reader never commits again.
 */
#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "cli.h"
#include "decoder.h"
#include "exec.h"
#include "filter.h"
#include "lib/base/buffer.h"
#include "lib/base/xalloc.h"
#include "selection.h"

enum {
    OPT_TOPIC = CLI_OPT_OWN,
    OPT_PARTITION,
    OPT_PARALLEL,
    OPT_FROM,
    OPT_LAST,
    OPT_COUNT,
    OPT_UNTIL_END,
    OPT_UNTIL,
    OPT_FILTER,
    OPT_FORMAT,
    OPT_DELIMITER,
    OPT_QUIET,
    OPT_GROUP,
    OPT_ISOLATION,
    OPT_KEY_AS,
    OPT_VALUE_AS,
    OPT_EXEC,
    OPT_EXEC_TIMEOUT,
    OPT_BATCH_BYTES,
    OPT_BATCH_RECORDS,
    FLUSH_BYTES = 1 << 18,
    BATCH_BYTES_DEFAULT = 1 << 20,
    BATCH_BYTES_MAX = 1 << 30,
    EXEC_TIMEOUT_MS_DEFAULT = 300000,
    EXEC_TIMEOUT_MS_MAX = 7 * 24 * 3600 * 1000,
    POLL_MS = 200,
    REFRESH_MS = 2000,
    PARTITION_KEY_SIZE = 272, /* TOPIC/PARTITION */
    OFFLINE_CHECK_US = 1000000,
    COMMIT_US = 1000000,
    WARNING_US = 1000000 /* a reader warns at most this often, however many partitions fail */
};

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
    struct cli_decoder decoder;
    pthread_mutex_t mu; /* protects standard output and the fields below */
    uint64_t taken;     /* records counted against --count */
    json_t *matches;    /* the partitions that are read because of a pattern, as TOPIC/PARTITION */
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
    struct buffer out;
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

static bool stopping(struct consume *c)
{
    pthread_mutex_lock(&c->mu);
    bool count_reached = c->count >= 0 && c->taken >= (uint64_t)c->count;
    bool stop = c->status != STI_OK || c->pipe_closed || c->caught_up || count_reached;
    pthread_mutex_unlock(&c->mu);
    return stop || cli_interrupted;
}

/* Write what a reader has formatted. A batch for --exec waits for the next commit instead. */
static void output(struct reader *r)
{
    struct consume *c = r->all;
    size_t pos = 0;

    if (r->out.len == 0 || c->exec.command != NULL) {
        return;
    }

    pthread_mutex_lock(&c->mu);
    cli_progress_pause(c->below);

    while (pos < r->out.len && !c->pipe_closed) {
        ssize_t n = write(STDOUT_FILENO, r->out.data + pos, r->out.len - pos);
        if (n >= 0) {
            pos += (size_t)n;
        } else if (errno == EPIPE) {
            c->pipe_closed = true; /* the pipe's reader has exited: not an error */
        } else if (errno != EINTR) {
            c->pipe_closed = true;
            c->status = sti_err_set(&c->err, STI_E_IO, "standard output: %s", strerror(errno));
        }
    }

    cli_progress_resume(c->below, r->out.data[r->out.len - 1] == '\n');
    pthread_mutex_unlock(&c->mu);
    r->out.len = 0;
}

/* Reserve up to `count` records within --count, and return their number. */
static size_t take(struct consume *c, size_t count)
{
    pthread_mutex_lock(&c->mu);
    if (c->count >= 0) {
        uint64_t left = (uint64_t)c->count > c->taken ? (uint64_t)c->count - c->taken : 0;
        if (count >= left) {
            count = (size_t)left;
        }
    }

    c->taken += count;
    pthread_mutex_unlock(&c->mu);
    return count;
}

/* Say once that a time in --from is only a position. A group's offsets override it, so earlier
 * records are no surprise there. The caller holds c->mu. */
static void note_early(struct consume *c, const struct sti_record *record)
{
    int64_t since_ms = c->selection.from.timestamp_ms;

    if (since_ms >= 0 && record->timestamp < since_ms && !c->noted_early &&
        c->selection.common.group == NULL) {
        c->noted_early = true;
        cli_line(stderr, "warning: records before the time of --from are included, because "
                         "timestamps are out of order; add --until TIME to leave them out");
    }
}

/* Count records for the summary, and return their bytes. */
static uint64_t tally(struct consume *c, const struct sti_record *records, size_t count)
{
    uint64_t now = cli_now_us(), bytes = 0;
    int64_t real_ms = (int64_t)(cli_real_us() / 1000u);

    pthread_mutex_lock(&c->mu);
    for (size_t i = 0; i < count; i++) {
        int64_t age = real_ms - records[i].timestamp;
        bytes += records[i].key_len + (uint64_t)records[i].value_len;
        histogram_record(&c->latency_us, age > 0 ? (uint64_t)age * 1000u : 0);
        note_early(c, &records[i]);
    }

    c->records += count;
    c->bytes += bytes;
    c->last_us = now;
    pthread_mutex_unlock(&c->mu);
    return bytes;
}

static void assignment_finish(struct reader *r, struct assignment *assignment)
{
    r->offline_count -= assignment->state == ASSIGNMENT_OFFLINE;
    r->left -= assignment->state != ASSIGNMENT_FINISHED;
    assignment->state = ASSIGNMENT_FINISHED;
}

static bool assignment_is(const struct assignment *assignment, const char *topic, int32_t partition)
{
    const struct selected_partition *p = assignment->partition;
    return p->index == partition && strcmp(p->source->topic, topic) == 0;
}

/* Finish an assignment if its position has moved to its end offset. */
static void check_end(struct reader *r, struct assignment *assignment)
{
    const struct selected_partition *p = assignment->partition;
    if (assignment->state != ASSIGNMENT_READING) {
        return;
    }

    int64_t next;
    if (sti_consumer_position(r->consumer, p->source->topic, p->index, &next, NULL) != STI_OK) {
        return;
    }

    if (next != p->start && next >= p->source->ends[p->index]) {
        assignment_finish(r, assignment);
        (void)sti_consumer_pause(r->consumer, p->source->topic, p->index, NULL);
    }
}

/* Check --until-end outside a group, for the partition of `records` or with NULL for all. Markers
 * and aborted records move a position without a result of the poll. Returns true if all partitions
 * are finished. */
static bool reached(struct reader *r, const struct sti_records *records)
{
    const struct cli_source *common = &r->all->selection.common;
    bool ends = common->until_end && common->group == NULL;

    for (size_t i = 0; ends && i < r->assignment_count; i++) {
        if (records == NULL ||
            assignment_is(&r->assignments[i], records->topic, records->partition)) {
            check_end(r, &r->assignments[i]);
        }
    }
    return ends && r->left == 0;
}

/* ---- as a member of a group ---------------------------------------------------------------- */

static void failed(struct consume *c, int rc, const struct sti_err *err)
{
    pthread_mutex_lock(&c->mu);
    if (c->status == STI_OK) {
        c->status = rc;
        c->err = *err;
    }
    pthread_mutex_unlock(&c->mu);
}

static void warn_waiting(struct reader *r, const char *topic, int32_t partition,
                         const struct sti_err *err)
{
    uint64_t now = cli_now_us();
    if (r->warned_us != 0 && now - r->warned_us < WARNING_US) {
        return;
    }

    r->warned_us = now;
    if (topic != NULL) {
        cli_line(stderr, "warning: %s-%d: still waiting: %s", topic, partition, err->msg);
    } else {
        cli_line(stderr, "warning: still waiting: %s", err->msg);
    }
}

/* Warn of a temporary error if the command has no end. Otherwise end the command.
 * @param topic  NULL: the error belongs to no partition */
static void warn_or_fail(struct reader *r, const char *topic, int32_t partition,
                         const struct sti_err *err)
{
    struct consume *c = r->all;
    bool endless = !c->selection.common.until_end && c->count < 0;
    bool reading = r->connected && !r->ending;

    if (endless && reading && (err->traits & STI_TRAIT_RETRIABLE) != 0) {
        warn_waiting(r, topic, partition, err);
    } else {
        failed(c, err->code, err);
    }
}

/* Empty the batch. Unless the command has taken them, its records do not count. */
static void batch_clear(struct reader *r, bool is_taken)
{
    struct consume *c = r->all;

    pthread_mutex_lock(&c->mu);
    if (is_taken) {
        c->last_us = cli_now_us();
    } else {
        c->taken -= r->batch.records;
        c->records -= r->batch.records;
        c->bytes -= r->batch.bytes;
    }
    pthread_mutex_unlock(&c->mu);

    r->batch = (struct batch){.ends = r->batch.ends};
    r->out.len = 0;
}

/* Give the batch to the command. None starts after an interrupt, or after another one has failed. */
static void batch_run(struct reader *r)
{
    struct consume *c = r->all;
    const struct batch *batch = &r->batch;
    struct sti_err cause, err;

    pthread_mutex_lock(&c->mu);
    bool starts = !c->exec_failed && !cli_interrupted;
    pthread_mutex_unlock(&c->mu);

    int rc = STI_E_CANCELLED;
    if (starts) {
        rc = cli_exec_run(c->exec.command, r->out.data, r->out.len, (uint32_t)c->exec.timeout_ms,
                          &cause);
    }

    if (starts && rc != STI_OK) {
        (void)sti_err_set(
            &err, rc, "%s. Its batch is not committed: %llu record%s, from offset %lld of %s-%d",
            cause.msg, (unsigned long long)batch->records, batch->records == 1 ? "" : "s",
            (long long)batch->first.offset, batch->first.topic, batch->first.partition);
        failed(c, rc, &err);

        pthread_mutex_lock(&c->mu);
        c->exec_failed = true;
        pthread_mutex_unlock(&c->mu);
    }

    r->is_ahead = r->is_ahead || rc != STI_OK;
    batch_clear(r, rc == STI_OK);
}

/* Write the buffer or run the command, then commit. It is not an error if another member now owns a
 * partition, or if its topic was deleted.
 * @param offsets  NULL: the consumer's positions, so all records of the last poll must be handled */
static void commit_at(struct reader *r, const struct sti_assigned *offsets, size_t count)
{
    struct sti_err err;

    output(r);
    if (r->batch.records > 0) {
        batch_run(r);
    }

    pthread_mutex_lock(&r->all->mu);
    bool written = !r->all->pipe_closed && !r->is_ahead;
    pthread_mutex_unlock(&r->all->mu);

    /* After a commit of records that were never written, the group would skip them. */
    if (written) {
        int rc = sti_consumer_commit(r->consumer, offsets, count, &err);
        bool reassigned = rc == STI_E_FENCED || rc == STI_E_UNKNOWN_MEMBER;
        bool deleted = rc == STI_E_UNKNOWN_TOPIC || rc == STI_E_UNKNOWN_PARTITION;
        if (rc != STI_OK && !reassigned && !deleted) {
            warn_or_fail(r, NULL, -1, &err);
        }
    }

    r->committed_us = cli_now_us();
}

static void commit(struct reader *r)
{
    commit_at(r, NULL, 0);
}

static void on_rebalance(void *arg, enum sti_rebalance what, const struct sti_assigned *partitions,
                         size_t count)
{
    struct reader *r = arg;

    r->connected = true;
    if (what == STI_REBALANCE_REVOKED) {
        commit(r);
    }
    if (what == STI_REBALANCE_LOST && r->batch.records > 0) {
        batch_clear(r, false); /* the next owner of the partitions reads these records */
    }

    for (size_t i = 0; what == STI_REBALANCE_LOST && i < count; i++) {
        fprintf(stderr, "warning: %s-%d: removed from the group; records may be read twice\n",
                partitions[i].topic, partitions[i].partition);
    }
}

static int subscribe(struct reader *r, struct sti_err *err)
{
    const struct selection *s = &r->all->selection;

    /* A read that has an end takes no topic that is created later, so it gives only names. */
    bool has_words = selection_is_left_to_group(s);
    size_t count = has_words ? s->word_count : s->source_count;
    const char **topics = xcalloc(count, sizeof *topics);
    for (size_t i = 0; i < count; i++) {
        topics[i] = has_words ? s->words[i] : s->sources[i].topic;
    }

    struct sti_subscription subscription;
    sti_subscription_init(&subscription);
    subscription.group = s->common.group;
    subscription.topics = topics;
    subscription.topic_count = (uint32_t)count;
    subscription.start_offset = s->from.offset;
    subscription.start_timestamp_ms = s->from.timestamp_ms;
    subscription.commit_interval_ms = 0;
    subscription.on_rebalance = on_rebalance;
    subscription.arg = r;

    /* A member does not poll while its command runs. It must keep its partitions meanwhile, or
     * another one would run the same batch. */
    if (r->all->exec.command != NULL) {
        uint32_t exec_ms = (uint32_t)r->all->exec.timeout_ms + CLI_EXEC_GRACE_MS;
        subscription.max_poll_interval_ms += exec_ms;
        subscription.rebalance_timeout_ms += exec_ms;
        r->committed_us = cli_now_us(); /* the first batch gets time to fill too */
    }

    int rc = sti_consumer_subscribe(r->consumer, &subscription, err);
    free(topics);
    return rc;
}

/* Commit after an empty poll, and check whether --until-end is reached. */
static void group_idle(struct reader *r)
{
    struct consume *c = r->all;
    const struct selection *s = &c->selection;
    struct sti_err err;
    bool caught_up = false;

    commit(r);
    if (s->common.until_end &&
        cli_source_caught_up(c->cli, s->sources, s->source_count, &caught_up, &err) != STI_OK) {
        failed(c, err.code, &err);
    }

    if (caught_up) {
        pthread_mutex_lock(&c->mu);
        c->caught_up = true;
        pthread_mutex_unlock(&c->mu);
    }
}

/* ---- reading ------------------------------------------------------------------------------- */

/* End the command at a record whose schema could not be fetched. */
static void fail_at(struct consume *c, const struct sti_records *records, size_t index,
                    const struct sti_err *outage)
{
    struct sti_err err = *outage;

    (void)sti_err_wrap(&err, err.code, "the group stays at offset %lld of %s-%d",
                       (long long)records->records[index].offset, records->topic,
                       records->partition);
    failed(c, err.code, &err);
}

/* End the command at a record that the filter could not read. The filter has printed why. */
static void fail_unread(struct consume *c, const struct sti_records *records, size_t index)
{
    struct sti_err err;

    (void)sti_err_set(
        &err, STI_E_PRECONDITION,
        "--filter cannot read it. To skip it, run `streamit group reset %s --topic %s "
        "--partition %d --to %lld`",
        c->selection.common.group, records->topic, records->partition,
        (long long)records->records[index].offset + 1);
    fail_at(c, records, index, &err);
}

static void format_record(struct reader *r, const struct sti_records *records, size_t index)
{
    if (r->all->filter == NULL) { /* otherwise it is decoded already */
        serde_reader_start(&r->shown, &records->records[index]);
    }
    cli_format_record(r->all->format, &r->out, records->topic, records->partition, &r->shown);
}

static struct sti_assigned place_of(const struct sti_records *records, int64_t offset)
{
    return (struct sti_assigned){.topic = records->topic,
                                 .partition = records->partition,
                                 .epoch = records->epoch,
                                 .offset = offset,
                                 .timestamp_ms = -1};
}

/* Add a record to the batch. Returns false if it must wait for the next one, or the command ends. */
static bool batch_add(struct reader *r, const struct sti_records *records, size_t index)
{
    struct consume *c = r->all;
    struct batch *batch = &r->batch;
    size_t len_before = r->out.len;

    if (batch->is_full) {
        return false;
    }

    /* The command would take the raw bytes, and the group would commit them. */
    format_record(r, records, index);
    const struct sti_err *outage = serde_reader_outage(&r->shown);
    if (outage != NULL) {
        fail_at(c, records, index, outage);
    }

    batch->is_full = batch->records > 0 && r->out.len > (size_t)c->exec.batch_bytes;
    if (outage != NULL || batch->is_full || take(c, 1) == 0) {
        r->out.len = len_before;
        return false;
    }

    if (batch->records++ == 0) {
        batch->first = place_of(records, records->records[index].offset);
    }
    batch->is_full = batch->records == (uint64_t)c->exec.batch_records;
    return true;
}

/* Note that the batch has the records of a partition up to the index `end`. */
static void batch_set_end(struct batch *batch, const struct sti_records *records, size_t end)
{
    size_t i = 0;
    while (i < batch->end_count && (batch->ends[i].partition != records->partition ||
                                    strcmp(batch->ends[i].topic, records->topic) != 0)) {
        i++;
    }

    if (i == batch->end_count) {
        batch->ends = xrealloc(batch->ends, ++batch->end_count * sizeof *batch->ends);
    }
    batch->ends[i] = place_of(records, records->records[end - 1].offset + 1);
}

/* Like emit, for --exec. It also stops when the batch is full. */
static size_t emit_to_batch(struct reader *r, const struct sti_records *records, size_t first,
                            size_t count)
{
    size_t added = 0;
    while (added < count && batch_add(r, records, first + added)) {
        added++;
    }

    if (added > 0) {
        r->batch.bytes += tally(r->all, &records->records[first], added);
        batch_set_end(&r->batch, records, first + added);
    }
    return added;
}

/* Print and count up to `count` records from index `first` on. Returns how many --count allowed. */
static size_t emit(struct reader *r, const struct sti_records *records, size_t first, size_t count)
{
    struct consume *c = r->all;

    if (c->exec.command != NULL) {
        return emit_to_batch(r, records, first, count);
    }

    count = take(c, count);
    if (count == 0) {
        return 0;
    }

    for (size_t i = first; !c->quiet && i < first + count; i++) {
        format_record(r, records, i);

        /* Decoded records can be far larger than their batch. */
        if (r->out.len >= FLUSH_BYTES) {
            output(r);
        }
    }

    (void)tally(c, &records->records[first], count);
    return count;
}

/* Timestamps can be out of order, so a record of the range may come after later ones. */
static bool is_in_time_range(const struct consume *c, const struct sti_record *record)
{
    int64_t since_ms = c->selection.from.timestamp_ms;
    return !c->has_time_range || (record->timestamp < c->until.timestamp_ms &&
                                  (since_ms < 0 || record->timestamp >= since_ms));
}

/* Emit the matches among `count` records from index `first` on. Returns how many were emitted or
 * skipped. */
static size_t emit_matches(struct reader *r, const struct sti_records *records, size_t first,
                           size_t count)
{
    struct consume *c = r->all;
    size_t i = first;

    for (; i < first + count && !stopping(c); i++) {
        const struct sti_record *record = &records->records[i];
        struct serde_miss miss = {0};
        serde_reader_start(&r->shown, record);
        bool matches =
            is_in_time_range(c, record) &&
            (c->filter == NULL || cli_filter_matches(c->filter, &r->shown, records, &miss));

        /* A group would commit the record, and never see whether it matches. */
        if (miss.outage != NULL && c->selection.common.group != NULL) {
            fail_at(c, records, i, miss.outage);
            break;
        }
        if (miss.is_unknown && c->exec.command != NULL) {
            fail_unread(c, records, i);
            break;
        }
        if (matches && emit(r, records, i, 1) == 0) {
            break;
        }
    }

    output(r); /* a rare match should not wait for the end of a long search */
    return i - first;
}

/* Keep the records from index `first` on out of the group's commits.
 * @param again  a later poll returns them; otherwise their partition is paused */
static void put_back(struct reader *r, const struct sti_records *records, size_t first, bool again)
{
    struct sti_err err;

    int rc = cli_rewind(r->consumer, records, first, &err);
    if (rc == STI_OK && again) {
        rc = sti_consumer_resume(r->consumer, records->topic, records->partition, &err);
    }

    if (rc != STI_OK) {
        r->is_ahead = true;
        failed(r->all, rc, &err);
    }
}

static void handle(struct reader *r, const struct sti_records *records)
{
    struct consume *c = r->all;

    if (records->lost_from >= 0) {
        output(r); /* print the earlier records first */
        cli_warn_lost(records);
    }

    /* A topic that has come later has no source, but then the read has no end either. */
    const struct cli_source *source = selection_source(&c->selection, records->topic);
    size_t count = source == NULL ? records->count : cli_source_before_end(source, records);
    bool takes_all = c->filter == NULL && !c->has_time_range;
    uint64_t polled_us = cli_now_us();
    size_t done = 0;
    bool must_poll = false;

    if (c->seems_new != NULL && source != NULL && count > 0) {
        c->seems_new[source - c->selection.sources] = false;
    }

    serde_reader_set_topic(&r->shown, records->topic);

    /* One poll can fill many batches. If they take long, a rebalance must not wait for all. */
    do {
        done += (takes_all ? emit : emit_matches)(r, records, done, count - done);
        if (!r->batch.is_full) {
            break;
        }

        commit_at(r, r->batch.ends, r->batch.end_count);
        must_poll = cli_now_us() - polled_us > COMMIT_US;
    } while (done < count && !must_poll && !stopping(c));

    if (c->selection.common.group != NULL && done < records->count) {
        put_back(r, records, done, must_poll);
    }

    (void)reached(r, records);
}

/* ---- partitions that come and go ------------------------------------------------------------ */

/* Return true if the command itself must look for new topics and partitions. */
static bool follows(const struct consume *c)
{
    return c->selection.common.group == NULL && !c->selection.common.until_end;
}

static int assign(struct reader *r, const char *topic, int32_t partition, int64_t offset,
                  struct sti_err *err)
{
    struct sti_assigned assigned = {
        .topic = topic, .partition = partition, .offset = offset, .timestamp_ms = -1};

    output(r); /* the assignment can wait for a leader */
    return sti_consumer_assign(r->consumer, &assigned, 1, err);
}

/* Start to read this reader's part of the partitions that were added to named topics. */
static void assign_added(struct reader *r)
{
    struct sti_err err;

    for (struct assignment *assignment = r->assignments;
         assignment < r->assignments + r->assignment_count; assignment++) {
        const char *topic = assignment->partition->source->topic;
        int32_t count =
            assignment->step > 0 ? sti_consumer_topic_partitions(r->consumer, topic) : 0;

        for (; assignment->next_added < count && !stopping(r->all);
             assignment->next_added += assignment->step) {
            if (assign(r, topic, assignment->next_added, STI_START_BEGINNING, &err) != STI_OK) {
                warn_or_fail(r, topic, assignment->next_added, &err);
                break;
            }
        }
    }
    r->added_checked_us = cli_now_us();
}

/* Note whether a partition of a match is being read. Returns true if that is a change. */
static bool match_set(struct consume *c, const char *topic, int32_t partition, bool is_read)
{
    char key[PARTITION_KEY_SIZE];
    snprintf(key, sizeof key, "%s/%d", topic, partition);

    pthread_mutex_lock(&c->mu);
    bool was_read = json_object_get(c->matches, key) != NULL;
    if (is_read) {
        json_object_set_new(c->matches, key, json_true());
    } else {
        json_object_del(c->matches, key);
    }
    pthread_mutex_unlock(&c->mu);
    return was_read != is_read;
}

/* Start to read the partitions of a match that no reader has, from their beginning. */
static void assign_match(struct reader *r, const struct sti_admin_topic *topic)
{
    struct consume *c = r->all;
    struct sti_err err;

    for (int32_t p = 0; p < topic->partitions && !stopping(c); p++) {
        if (!selection_has_partition(&c->selection, p) || !match_set(c, topic->name, p, true)) {
            continue;
        }

        /* After an error, the next listing tries again. */
        int rc = assign(r, topic->name, p, STI_START_BEGINNING, &err);
        if (rc != STI_OK) {
            (void)match_set(c, topic->name, p, false);
            if (rc != STI_E_UNKNOWN_TOPIC && rc != STI_E_UNKNOWN_PARTITION) {
                warn_or_fail(r, topic->name, p, &err);
            }
            return;
        }
    }
}

/* List the topics, and read what is new among the matches of the patterns. */
static void assign_matches(struct reader *r)
{
    struct consume *c = r->all;
    struct sti_admin_topics *list = NULL;
    struct sti_err err;

    output(r); /* the listing can wait */
    if (sti_admin_list_topics(c->cli->client, &list, &err) != STI_OK) {
        warn_or_fail(r, NULL, -1, &err);
    }

    for (size_t i = 0; list != NULL && i < list->count; i++) {
        if (selection_is_match(&c->selection, list->topics[i].name)) {
            assign_match(r, &list->topics[i]);
        }
    }

    sti_admin_topics_free(list);
    r->listed_us = cli_now_us();
}

/* Stop reading a partition if the error says that it was deleted, and only a pattern has selected
 * it. A new topic with the same name is then a new match. Returns false for any other error. */
static bool drop_if_deleted(struct reader *r, int rc, const char *topic, int32_t partition)
{
    struct consume *c = r->all;

    bool is_deleted = rc == STI_E_UNKNOWN_TOPIC || rc == STI_E_UNKNOWN_PARTITION;
    if (!is_deleted || topic == NULL || c->selection.common.group != NULL ||
        !selection_is_match(&c->selection, topic)) {
        return false;
    }

    cli_line(stderr, "warning: %s-%d: the topic was deleted", topic, partition);
    for (size_t i = 0; i < r->assignment_count; i++) {
        if (assignment_is(&r->assignments[i], topic, partition)) {
            assignment_finish(r, &r->assignments[i]);
        }
    }

    (void)match_set(c, topic, partition, false);
    (void)sti_consumer_unassign(r->consumer, topic, partition, NULL);
    return true;
}

/* False if --until-end leaves nothing to read. An offset past the end is passed on, so that the
 * server reports the error. */
static bool has_records(const struct selected_partition *p)
{
    return !p->source->until_end || p->start != p->source->ends[p->index];
}

/* Start to read a partition that was offline. */
static int assign_returned(struct reader *r, struct assignment *assignment, struct sti_err *err)
{
    struct consume *c = r->all;
    struct selected_partition *p = assignment->partition;

    /* Producers may have found the new leader first, and their records are new too. */
    struct sti_assigned from = c->selection.from;
    if (from.offset == STI_START_END) {
        from.timestamp_ms = c->began_ms;
    }

    int rc = selection_locate(&c->selection, &from, p, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (!has_records(p)) {
        assignment_finish(r, assignment);
        return STI_OK;
    }

    rc = assign(r, p->source->topic, p->index, p->start, err);
    if (rc == STI_OK) {
        assignment->state = ASSIGNMENT_READING;
        r->offline_count--;
    }
    return rc;
}

/* Name a partition that is still offline: at once, and again after each timeout. */
static void report_offline(struct reader *r)
{
    struct consume *c = r->all;
    uint64_t now = cli_now_us();

    const struct assignment *first = r->assignments;
    while (first->state != ASSIGNMENT_OFFLINE) {
        first++;
    }

    char more[48] = "";
    if (r->offline_count > 1) {
        snprintf(more, sizeof more, " (and %zu more)", r->offline_count - 1);
    }

    struct sti_err err;
    (void)sti_err_set(&err, STI_E_UNAVAILABLE,
                      "%.120s-%d%s has no leader that responds; see `streamit doctor`",
                      first->partition->source->topic, first->partition->index, more);

    if (r->offline_warned_us == 0) {
        cli_line(stderr, "warning: %s. Reading the other partitions meanwhile", err.msg);
        r->offline_warned_us = now;
    } else if (now - r->offline_warned_us >= c->cli->timeout_ms * UINT64_C(1000)) {
        warn_or_fail(r, NULL, -1, &err);
        r->offline_warned_us = now;
    }
}

/* Assign the offline partitions that have a leader now. */
static void check_offline(struct reader *r)
{
    struct sti_admin_description *d = NULL;
    struct sti_err err;
    int rc = STI_OK;

    output(r); /* the lookups can wait */
    for (size_t i = 0; rc == STI_OK && i < r->assignment_count; i++) {
        const struct selected_partition *p = r->assignments[i].partition;
        if (r->assignments[i].state != ASSIGNMENT_OFFLINE) {
            continue;
        }

        /* The assignments of a topic follow each other, so one description serves them all. */
        if (d == NULL || strcmp(d->name, p->source->topic) != 0) {
            sti_admin_description_free(d);
            d = NULL;
            rc = sti_admin_describe_topic(r->all->cli->client, p->source->topic, &d, &err);
        }

        if (rc == STI_OK && ((size_t)p->index >= d->partition_count ||
                             !cli_partition_is_offline(&d->partitions[p->index]))) {
            rc = assign_returned(r, &r->assignments[i], &err);
        }
        if (drop_if_deleted(r, rc, p->source->topic, p->index)) {
            rc = STI_OK;
        }
    }
    sti_admin_description_free(d);

    if (rc != STI_OK) {
        warn_or_fail(r, NULL, -1, &err);
    } else if (r->offline_count > 0) {
        report_offline(r);
    }
    r->offline_checked_us = cli_now_us();
}

/* Do the checks that are due between two polls. */
static void check_partitions(struct reader *r)
{
    uint64_t now = cli_now_us();
    bool lists = r->is_first && r->all->selection.pattern_count > 0;

    if (follows(r->all) && now - r->added_checked_us > POLL_MS * UINT64_C(1000)) {
        assign_added(r);
    }
    if (follows(r->all) && lists && now - r->listed_us > REFRESH_MS * UINT64_C(1000)) {
        assign_matches(r);
    }
    if (r->offline_count > 0 && now - r->offline_checked_us > OFFLINE_CHECK_US) {
        check_offline(r);
    }
}

static void *reader_main(void *arg)
{
    struct reader *r = arg;
    struct consume *c = r->all;
    struct sti_records records;
    struct sti_err err;

    /* A member of a group cannot stop at the end of its partitions: it may be assigned others. */
    bool stops_alone = c->selection.common.until_end && c->selection.common.group == NULL;
    while (!stopping(c) && (!stops_alone || r->left > 0)) {
        int rc = sti_consumer_poll(r->consumer, 0, &records, &err);
        if (rc == STI_E_WOULD_BLOCK) {
            output(r);
            if (reached(r, NULL)) {
                break;
            }

            rc = sti_consumer_poll(r->consumer, POLL_MS, &records, &err);
            bool prints = !c->quiet && c->exec.command == NULL;
            if (rc == STI_E_WOULD_BLOCK && prints && cli_reader_gone()) {
                break; /* without records, no write would detect the closed pipe */
            }
            if (rc == STI_E_WOULD_BLOCK && c->selection.common.group != NULL) {
                group_idle(r);
            }
        }

        if (rc == STI_OK) {
            handle(r, &records);
        } else if (rc == STI_E_THROTTLED && (records.flags & STI_RECORDS_IN_LINE) != 0) {
            warn_waiting(r, records.topic, records.partition, &err);
        } else if (rc != STI_E_WOULD_BLOCK) {
            output(r);
            if (!drop_if_deleted(r, rc, records.topic, records.partition)) {
                warn_or_fail(r, records.topic, records.partition, &err);
            }
        }

        if (c->selection.common.group != NULL && cli_now_us() - r->committed_us > COMMIT_US) {
            commit(r);
        }
        check_partitions(r);
    }

    output(r);
    r->ending = true;

    if (c->selection.common.group != NULL) {
        commit(r);
    }
    return NULL;
}

/* ---- starting and stopping ------------------------------------------------------------------- */

/* Give a reader each `readers`th partition, from the one at `index` on. */
static void assignments_take(struct reader *r, int32_t index, int32_t readers)
{
    struct consume *c = r->all;
    const struct selection *s = &c->selection;

    for (size_t i = (size_t)index; i < s->partition_count; i += (size_t)readers) {
        struct selected_partition *p = &s->partitions[i];
        struct assignment *assignment = &r->assignments[r->assignment_count++];

        assignment->partition = p;
        if (p->is_offline) {
            assignment->state = ASSIGNMENT_OFFLINE;
        } else {
            assignment->state = has_records(p) ? ASSIGNMENT_READING : ASSIGNMENT_FINISHED;
        }
        r->offline_count += assignment->state == ASSIGNMENT_OFFLINE;
        r->left += assignment->state != ASSIGNMENT_FINISHED;

        if (selection_is_match(s, p->source->topic)) {
            (void)match_set(c, p->source->topic, p->index, true);
        } else if (s->range_count == 0 && p->index < readers) {
            /* The first partitions of a topic have different readers, which take turns. */
            int32_t count = p->source->partition_count;
            assignment->step = MIN(readers, count);
            assignment->next_added = count + p->index;
        }
    }
}

static int reader_open(struct consume *c, struct reader *r, int32_t index, int32_t readers,
                       struct sti_err *err)
{
    const struct selection *s = &c->selection;
    size_t assignments_max = s->partition_count / (size_t)readers + 1;

    r->all = c;
    r->shown = cli_decoder_reader(&c->decoder);
    r->is_first = index == 0;
    r->connected = s->source_count > 0 || s->listed != NULL;
    r->listed_us = cli_now_us();
    r->assignments = xcalloc(assignments_max, sizeof *r->assignments);
    if (s->common.group == NULL) {
        assignments_take(r, index, readers);
    }
    if (s->common.group == NULL && s->common.until_end && r->left == 0) {
        return STI_OK;
    }

    struct sti_assigned *assigned = xcalloc(assignments_max, sizeof *assigned);
    size_t count = 0;
    for (size_t i = 0; i < r->assignment_count; i++) {
        const struct selected_partition *p = r->assignments[i].partition;
        if (r->assignments[i].state == ASSIGNMENT_READING) {
            assigned[count++] = (struct sti_assigned){.topic = p->source->topic,
                                                      .partition = p->index,
                                                      .offset = p->start,
                                                      .timestamp_ms = -1};
        }
    }

    struct sti_consumer_config config;
    sti_consumer_config_init(&config);
    config.timeout_ms = c->cli->timeout_ms;
    config.read_uncommitted = s->common.uncommitted;

    int rc = sti_consumer_new(&r->consumer, c->cli->client, &config, assigned, count, err);
    free(assigned);
    return rc == STI_OK && s->common.group != NULL ? subscribe(r, err) : rc;
}

/* Explain on a terminal that the command waits for new records. */
static void print_hint(const struct consume *c)
{
    if (!isatty(STDERR_FILENO) || c->cli->json) {
        return;
    }

    const struct selection *s = &c->selection;
    bool starts_at_end = s->last < 0 && s->from.timestamp_ms < 0 && s->from.offset == STI_START_END;
    if (starts_at_end && follows(c)) {
        fputs("Waiting for new records. --from beginning reads the existing ones too.\n", stderr);
    }
}

/* @param group  NULL: it does not exist */
static bool has_offsets(const struct sti_admin_group_description *group, const char *topic)
{
    for (size_t i = 0; group != NULL && i < group->offset_count; i++) {
        if (group->offsets[i].committed >= 0 && strcmp(group->offsets[i].topic, topic) == 0) {
            return true;
        }
    }
    return false;
}

/* Note the topics in which --until-end may find nothing, because they are new to the group. */
static void new_topics_note(struct consume *c)
{
    const struct selection *s = &c->selection;
    const char *name = s->common.group;
    if (name == NULL || !s->common.until_end || s->common.until != NULL || c->has_from) {
        return;
    }

    struct sti_admin_group_description *group = NULL;
    int rc = sti_admin_describe_group(c->cli->client, name, &group, &(struct sti_err){0});
    c->seems_new = xcalloc(s->source_count + 1, sizeof *c->seems_new);
    for (size_t i = 0; (rc == STI_OK || rc == STI_E_NOT_FOUND) && i < s->source_count; i++) {
        c->seems_new[i] = !has_offsets(group, s->sources[i].topic);
    }
    sti_admin_group_description_free(group);
}

/* Only the read shows where the group has started: in a topic that was deleted and created again,
 * it has no offsets either, but starts at the beginning. */
static void new_topics_warn(const struct consume *c)
{
    const struct selection *s = &c->selection;

    for (size_t i = 0; c->seems_new != NULL && c->caught_up && i < s->source_count; i++) {
        if (c->seems_new[i]) {
            cli_line(
                stderr,
                "warning: group %s had no offsets in %s, so it has started at the end. To read the "
                "existing records, use another group with --from beginning, or `streamit "
                "group reset`",
                s->common.group, s->sources[i].topic);
        }
    }
}

/* Return the number of readers to start. Without a group, each needs a partition of its own, but
 * one must wait for a pattern that has no match yet. */
static int32_t reader_count(const struct consume *c)
{
    if (c->selection.common.group != NULL) {
        return (int32_t)c->parallel;
    }

    int64_t partitions = MAX((int64_t)c->selection.partition_count, 1);
    return (int32_t)MIN(c->parallel, partitions);
}

static int consume_run(struct consume *c)
{
    struct sti_err err;
    int32_t started = 0;

    cli_set_exit_summary(c->cli, "read");
    c->began_ms = (int64_t)(cli_real_us() / 1000u);

    int rc = selection_look_up(&c->selection, &err);
    if (rc == STI_OK) {
        new_topics_note(c);
    }

    /* After a failed lookup, start no readers but still print the summary. */
    int32_t count = rc == STI_OK ? reader_count(c) : 0;
    struct reader *readers = calloc((size_t)count + 1u, sizeof *readers);
    if (readers == NULL) {
        return cli_error(STI_E_NO_MEMORY, NULL);
    }

    for (int32_t i = 0; rc == STI_OK && i < count; i++) {
        rc = reader_open(c, &readers[i], i, count, &err);
    }

    cli_enable_graceful_stop();
    if (rc == STI_OK) {
        print_hint(c);
    }

    c->first_us = cli_now_us();
    struct cli_progress *progress = NULL;
    if (rc == STI_OK && c->exec.command == NULL) { /* a command may write to the terminal */
        progress = cli_progress_start("read", &c->records, &c->bytes);
    }
    c->below = isatty(STDOUT_FILENO) ? progress : NULL;

    for (; rc == STI_OK && started < count; started++) {
        if (readers[started].consumer == NULL) {
            continue;
        }

        if (pthread_create(&readers[started].thread, NULL, reader_main, &readers[started]) != 0) {
            rc = sti_err_set(&err, STI_E_INTERNAL, "a thread cannot be started");

            /* Stop the readers that already run, or joining them could take forever. */
            pthread_mutex_lock(&c->mu);
            c->status = rc;
            pthread_mutex_unlock(&c->mu);
            break;
        }
    }

    for (int32_t i = 0; i < started; i++) {
        if (readers[i].consumer != NULL) {
            pthread_join(readers[i].thread, NULL);
        }
    }

    for (int32_t i = 0; i < count; i++) {
        sti_consumer_close(readers[i].consumer);
        free(readers[i].assignments);
        free(readers[i].out.data);
        free(readers[i].batch.ends);
        serde_reader_fini(&readers[i].shown);
    }

    free(readers);
    cli_progress_stop(progress);
    cli_filter_review(c->filter);
    new_topics_warn(c);
    free(c->seems_new);

    if (rc == STI_OK && c->status != STI_OK) {
        rc = c->status;
        err = c->err;
    }

    if (rc != STI_OK) {
        (void)cli_error(rc, &err);
    }

    struct cli_summary summary = {
        .verb = "read",
        .records = c->records,
        .bytes = c->bytes,
        .errors = rc == STI_OK ? 0 : 1,
        .seconds = c->last_us > c->first_us ? (double)(c->last_us - c->first_us) / 1e6 : 0,
        .latency_us = &c->latency_us};
    cli_print_summary(c->cli, &summary);

    if (cli_interrupted) {
        return CLI_INTERRUPTED;
    }
    return rc == STI_OK ? CLI_OK : CLI_FAILED;
}

/* ---- options ------------------------------------------------------------------------------- */

struct texts {
    const char *format, *delimiter;
};

static bool take_decode_as(const struct cli *cli, const char *name, const char *value,
                           enum serde_as *out)
{
    static const char *const words[] = {"auto", "bytes", "integer", NULL};

    int index = cli_word(cli, name, value, words);
    if (index < 0) {
        return false;
    }

    *out = (enum serde_as)index;
    return true;
}

static bool take_exec_option(const struct cli *cli, struct exec_options *exec, int option,
                             const char *value)
{
    exec->has_limits = exec->has_limits || option != OPT_EXEC;

    switch (option) {
    case OPT_EXEC_TIMEOUT:
        return cli_quantity(cli, "exec-timeout", "ms", value, 1, EXEC_TIMEOUT_MS_MAX,
                            &exec->timeout_ms);
    case OPT_BATCH_BYTES:
        return cli_number(cli, "batch-bytes", value, 1, BATCH_BYTES_MAX, &exec->batch_bytes);
    case OPT_BATCH_RECORDS:
        return cli_number(cli, "batch-records", value, 1, INT64_MAX, &exec->batch_records);
    default:
        break;
    }

    if (exec->command != NULL || value[0] == '\0') {
        (void)cli_usage(cli, "--exec takes exactly one command, in quotes");
        return false;
    }
    exec->command = value;
    return true;
}

static bool take_option(struct consume *c, struct texts *texts, int option, const char *value)
{
    static const char *const isolations[] = {"committed", "uncommitted", NULL};
    int isolation;

    switch (option) {
    case OPT_ISOLATION:
        isolation = cli_word(c->cli, "isolation", value, isolations);
        c->selection.common.uncommitted = isolation == 1;
        return isolation >= 0;
    case OPT_TOPIC:
        selection_add_topics(&c->selection, value);
        return true;
    case OPT_PARTITION:
        return selection_add_partitions(&c->selection, value);
    case OPT_PARALLEL:
        return cli_number(c->cli, "parallel", value, 1, CLI_EXEC_RUNNING_MAX, &c->parallel);
    case OPT_FROM:
        return cli_start(c->cli, "from", value, &c->selection.from);
    case OPT_LAST:
        return cli_number(c->cli, "last", value, 0, INT64_MAX, &c->selection.last);
    case OPT_GROUP:
        c->selection.common.group = value;
        return true;
    case OPT_COUNT:
        return cli_number(c->cli, "count", value, 0, INT64_MAX, &c->count);
    case OPT_FILTER:
        return cli_filter_add(c->cli, &c->filter, value);
    case OPT_UNTIL:
        c->selection.common.until_end = true;
        c->selection.common.until = &c->until;
        return cli_start(c->cli, "until", value, &c->until);
    case OPT_UNTIL_END:
        c->selection.common.until_end = true;
        return true;
    case OPT_KEY_AS:
        return take_decode_as(c->cli, "key-as", value, &c->decoder.key_as);
    case OPT_VALUE_AS:
        return take_decode_as(c->cli, "value-as", value, &c->decoder.value_as);
    case CLI_OPT_REGISTRY:
    case CLI_OPT_REGISTRY_CA:
    case CLI_OPT_REGISTRY_USER:
    case CLI_OPT_REGISTRY_PASSWORD_FILE:
        return cli_decoder_option(&c->decoder, option, value);
    case OPT_EXEC:
    case OPT_EXEC_TIMEOUT:
    case OPT_BATCH_BYTES:
    case OPT_BATCH_RECORDS:
        return take_exec_option(c->cli, &c->exec, option, value);
    case OPT_FORMAT:
        texts->format = value;
        return true;
    case OPT_DELIMITER:
        texts->delimiter = value;
        return true;
    default:
        c->quiet = true;
        return true;
    }
}

/* Compare two times or two offsets. Other positions are not known yet, and give false. */
static bool is_before(const struct sti_assigned *a, const struct sti_assigned *b)
{
    if (a->timestamp_ms >= 0) {
        return a->timestamp_ms < b->timestamp_ms;
    }
    return a->offset >= 0 && a->offset < b->offset;
}

/* True if no topic has a record between --from and the end of the read. */
static bool is_empty_range(const struct consume *c)
{
    const struct sti_assigned *from = &c->selection.from, *until = c->selection.common.until;

    if (from->timestamp_ms < 0 && from->offset == STI_START_END) {
        return c->selection.common.until_end;
    }
    if (until == NULL) {
        return false;
    }
    if (until->timestamp_ms >= 0) {
        return until->timestamp_ms == from->timestamp_ms;
    }
    return until->offset == STI_START_BEGINNING ||
           (from->timestamp_ms < 0 && until->offset == from->offset);
}

/* Let a time in --until select records, and not end the partitions. A group would then commit
 * records that it has not printed, and --last counts back from a position. */
static void time_range_set(struct consume *c)
{
    struct selection *s = &c->selection;

    c->has_time_range = s->common.until != NULL && c->until.timestamp_ms >= 0 &&
                        s->common.group == NULL && s->last < 0;
    if (c->has_time_range) {
        s->common.until = NULL;
    }
}

/* True if a pattern has a range such as [0-9], which the servers do not know. */
static bool has_bracket(const struct selection *s)
{
    for (size_t i = 0; i < s->word_count; i++) {
        if (strchr(s->words[i], '[') != NULL) {
            return true;
        }
    }
    return false;
}

/* Return true if the options are consistent; otherwise print a usage error. */
static bool check(const struct consume *c)
{
    const struct selection *s = &c->selection;
    bool group = s->common.group != NULL;

    const char *wrong = NULL;
    if (group && s->range_count > 0) {
        wrong = "--partition does not go with --group, which assigns partitions";
    } else if (group && c->selection.last >= 0) {
        wrong = "--last does not go with --group, which continues at its committed offsets";
    } else if (c->exec.command != NULL && !group) {
        wrong = "--exec needs --group, which stores what the command has taken";
    } else if (c->exec.command != NULL && c->quiet) {
        wrong = "--quiet does not go with --exec, which gives the records to its command";
    } else if (c->exec.command == NULL && c->exec.has_limits) {
        wrong = "--batch-bytes, --batch-records and --exec-timeout need --exec";
    } else if (c->has_from && c->selection.last >= 0) {
        wrong = "give --from or --last, not both";
    } else if (selection_is_left_to_group(s) && has_bracket(s)) {
        wrong = "with --group, a pattern may have only the wildcards * and ?";
    } else if (c->selection.common.until != NULL && is_before(&c->until, &c->selection.from)) {
        wrong = "--until is before --from";
    } else if (!group && is_empty_range(c)) {
        wrong = "the read would stop where it starts: give an earlier --from, or a later --until";
    } else if (s->word_count == 0) {
        wrong = "the name of the topic is missing";
    }

    if (wrong != NULL) {
        (void)cli_usage(c->cli, "%s", wrong);
    }
    return wrong == NULL;
}

static bool prints_to_terminal(const struct consume *c)
{
    return c->exec.command == NULL && isatty(STDOUT_FILENO);
}

/* Without --format, a record is printed with its topic if it could be from several, as grep does
 * with files. */
static const char *default_format(const struct consume *c)
{
    const struct selection *s = &c->selection;
    if (c->cli->json) {
        return "json";
    }

    /* Scripts that read one pattern as a group rely on getting only the values. */
    bool is_script = s->common.group != NULL && !prints_to_terminal(c);
    bool is_ambiguous = s->word_count > 1 || (s->pattern_count > 0 && !is_script);
    return is_ambiguous ? "%t\t%v" : "value";
}

static int run(struct cli *cli, int argc, char **argv)
{
    struct consume *c = xcalloc(1, sizeof *c);
    struct texts texts = {NULL, NULL};
    int status = CLI_FAILED, option;

    c->cli = cli;
    c->selection.cli = cli;
    c->count = c->selection.last = -1;
    c->matches = json_object();
    c->parallel = 1;
    c->exec = (struct exec_options){.timeout_ms = EXEC_TIMEOUT_MS_DEFAULT,
                                    .batch_bytes = BATCH_BYTES_DEFAULT,
                                    .batch_records = INT64_MAX};
    c->selection.from = (struct sti_assigned){.offset = STI_START_END, .timestamp_ms = -1};
    pthread_mutex_init(&c->mu, NULL);

    cli->arguments = argc;
    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        c->has_from = c->has_from || option == OPT_FROM;
        if (!take_option(c, &texts, option, optarg)) {
            status = CLI_USAGE;
            option = CLI_MUST_EXIT;
            break;
        }
    }

    /* A read from the end to the end would make the topic seem empty. A group has its offsets. */
    bool ends_alone = c->selection.common.until_end && c->selection.common.group == NULL;
    if ((c->selection.common.until != NULL || ends_alone) && !c->has_from) {
        c->selection.from.offset = STI_START_BEGINNING;
    }

    if (option != CLI_MUST_EXIT) {
        while (optind < argc) {
            selection_add_topics(&c->selection, argv[optind++]);
        }

        status = CLI_USAGE;
        if (check(c)) {
            const char *usual = default_format(c);
            time_range_set(c);
            c->format = cli_format_parse(cli, texts.format != NULL ? texts.format : usual,
                                         texts.delimiter, prints_to_terminal(c));
        }

        if (c->format != NULL) {
            bool needs_schemas = c->filter != NULL || c->exec.command != NULL;
            c->decoder.is_strict = needs_schemas && c->selection.common.group != NULL;
            status = cli_decoder_open(cli, &c->decoder);
        }
        if (status == CLI_OK) {
            /* Only the lookups of the library show the new partitions of a named topic. */
            const struct selection *s = &c->selection;
            bool may_grow = s->range_count == 0 && s->word_count > s->pattern_count;
            cli->refresh_ms = follows(c) && may_grow ? REFRESH_MS : 0;
            status = cli_connect(cli) == CLI_OK ? consume_run(c) : CLI_FAILED;
        }

        cli_format_free(c->format);
        cli_decoder_close(&c->decoder);
    }

    pthread_mutex_destroy(&c->mu);
    cli_filter_free(c->filter);
    json_decref(c->matches);
    selection_fini(&c->selection);
    free(c);
    return status;
}

static const struct cli_option consume_options[] = {
    {"topic", "T", OPT_TOPIC, "a topic or a pattern, also just T; repeatable, or with commas"},
    {"name", "T", OPT_TOPIC, NULL},
    {"partition", "P", OPT_PARTITION, "only these partitions of each topic: 3, or 0,2,4-7"},
    {"from", "W", OPT_FROM, CLI_START_HELP " (default end: new records only)"},
    {"last", "N", OPT_LAST,
     "start N records before the end of each partition; aborted records and the markers of "
     "transactions count too"},
    {"count", "N", OPT_COUNT, "stop after N records"},
    {"until-end", NULL, OPT_UNTIL_END,
     "stop at what was the end when the command started; see also --isolation. Without a group, "
     "--from then defaults to beginning"},
    {"until", "W", OPT_UNTIL,
     "like --until-end, but only the records before this offset or time. Timestamps can be out of "
     "order, so a time still reads to the end; with --group or --last, it stops at the first later "
     "record. "
     "--from then defaults to beginning"},
    {"filter", "FILTER", OPT_FILTER,
     "print and count only the records that match; repeatable, and all must match. A group commits "
     "the other records too"},
    {"group", "G", OPT_GROUP,
     "read as a member of this consumer group, which stores how far it has read. --from applies to "
     "topics that are new to the group"},
    {"exec", "COMMAND", OPT_EXEC,
     "with --group: run this shell command for each batch, with the records as its standard input. "
     "The batch is committed if the command reads all of it and exits with status 0. Otherwise "
     "consume fails, and the group reads the batch again"},
    {"batch-bytes", "B", OPT_BATCH_BYTES,
     "with --exec: limit of a batch; a larger record goes alone (default 1M)"},
    {"batch-records", "N", OPT_BATCH_RECORDS,
     "with --exec: limit of the records in a batch (default: unlimited)"},
    {"exec-timeout", "D", OPT_EXEC_TIMEOUT,
     "kill the command of --exec if a batch takes longer than this (default 5m)"},
    {"isolation", "I", OPT_ISOLATION,
     "committed: skip aborted records, and read only up to the oldest open transaction; "
     "uncommitted: read all records (default committed)"},
    {"parallel", "N", OPT_PARALLEL,
     "number of parallel readers, or members of the group (default 1)"},
    {"format", "F", OPT_FORMAT,
     "value (default), json, or a pattern: %t topic, %p partition, %o offset, %k key, %v value, %h "
     "headers as a=1,b=2, %h{NAME} the value of one header, %d time in ISO 8601 (UTC), %T time in "
     "milliseconds since 1970, %% a percent sign"},
    {"delimiter", "S", OPT_DELIMITER,
     "print S after each record instead of a newline; '' prints nothing"},
    CLI_REGISTRY_OPTIONS(
        "show Avro, JSON Schema and Protobuf records as JSON, with the schemas of "
        "this registry (default: that of the profile, or else the cluster's own; '' for none)"),
    {"key-as", "A", OPT_KEY_AS,
     "auto (default): by its schema, if there is a registry; bytes: unchanged; integer: signed and "
     "big-endian"},
    {"value-as", "A", OPT_VALUE_AS, "like --key-as, for values"},
    {"quiet", NULL, OPT_QUIET, "print no records, only the summary"},
    {0},
};
const struct cli_command cli_consume = {
    "consume", "read records of topics",
    "A pattern has * and ?, as in the shell; put it in quotes. It skips internal topics. Without "
    "--until-end, a topic that is created later is read from its beginning. Records are in order "
    "only within a partition.\n"
    "With several topics or a pattern, the default format is '%t\\t%v', which starts each line "
    "with the topic. A group with one pattern does that only on a terminal.\n\n"
    "--format and --delimiter accept the escapes \\n, \\t, \\r, \\0, \\xHH and \\\\. In JSON a key "
    "or\n"
    "value that is not UTF-8 becomes key_base64 or value_base64. On a terminal, control\n"
    "characters in records are escaped, except for newlines and tabs.\n"
    "A key or value that cannot be decoded is printed unchanged. The reason is in a warning,\n"
    "or in JSON in key_error or value_error.\n"
    "A filter compares FIELD, key, value, key.FIELD or header.NAME with =, !=, <, <=, >, >= or\n"
    "~ (contains, ignoring the case of A to Z). FIELD is a path in the value's JSON, such as\n"
    "items.0.price; without the index, any element may match. A word or a quoted text alone is\n"
    "found in the key, the value and the headers. Join these with and, or, not and parentheses.\n"
    "Numbers are compared exactly, and times in ISO 8601 as times (default zone: UTC).\n"
    "Put a text or name that looks like an expression in JSON's quotes: "
    "'\"first name\" ~ \"a or b\"'.\n"
    "A group commits what it has written to a pipe, even if the reader then fails. --exec does "
    "not. Its batch starts when it is full, or after about a second. Each --parallel member runs "
    "one command at a time. An interrupt waits for the running commands; a second one ends them.\n"
    "With --count or --until-end, an outage of --timeout-ms is an error. Otherwise the command\n"
    "warns and keeps trying.\n"
    "A summary follows on standard error; with --json it is the last line of standard output.\n"
    "Its latency is the time from a record's timestamp to its receipt.\n\n"
    "Example:\n"
    "  streamit consume orders --from beginning --until-end --format '%p %o %k=%v'\n"
    "  streamit consume orders --from -2h --until -1h --filter value.status=PAID\n"
    "  streamit consume orders --until-end --filter 'total > 490 or vip = true'\n"
    "  streamit consume orders --last 10 --until-end\n"
    "  streamit consume orders --group zip --until-end --exec 'gzip >> orders.gz'\n"
    "  streamit consume 'order*' --partition 0-2 --from 2026-12-18 --until-end\n",
    run, consume_options};
