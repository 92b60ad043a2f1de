/* consume_records.c -- filters, formats and counts the records of a poll.
 *
 * A reader formats records into its own buffer, and writes whole records under one lock, so that
 * lines never mix. A buffer is written when it is large, or when no more records are ready. With
 * --exec, the buffer is a batch, which consume_group.c gives to the command.
 */
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "consume.h"
#include "lib/base/xalloc.h"

enum { FLUSH_BYTES = 1 << 18 };

void reader_output(struct reader *r)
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
            r->written_end = atomic_fetch_add(&c->pipe.written, n) + n;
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

static void header_add(struct reader *r)
{
    csv_output_header(r->all->csv, &r->csv_line);
    cli_format_line(r->all->format, &r->out, &r->csv_line.text);
}

void reader_output_begin(struct reader *r)
{
    const struct consume *c = r->all;
    struct stat st;

    if (c->csv == NULL || c->quiet || c->exec.command != NULL) {
        return;
    }

    bool is_file = fstat(STDOUT_FILENO, &st) == 0 && S_ISREG(st.st_mode);
    if (is_file && st.st_size > 0 && (fcntl(STDOUT_FILENO, F_GETFL) & O_APPEND) != 0) {
        return; /* an earlier run has written the header */
    }

    /* Excel reads a file as UTF-8 only if it has a byte order mark. Programs behind a pipe would
     * take that for a part of the first name. */
    if (is_file && st.st_size == 0 && !c->is_verbatim) {
        cli_buffer_add(&r->out, "\xef\xbb\xbf", 3);
    }
    header_add(r);
    reader_output(r);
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

/* End the command at a record that cannot be delivered. */
static void fail_at(struct consume *c, const struct sti_records *records, size_t index,
                    const struct sti_err *cause)
{
    struct sti_err err = *cause;

    (void)sti_err_wrap(&err, err.code, "%s at offset %lld of %s-%d",
                       c->selection.common.group != NULL ? "the group stays" : "stopped",
                       (long long)records->records[index].offset, records->topic,
                       records->partition);
    consume_fail(c, err.code, &err);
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

/* Append a record to the reader's buffer. Returns false if the command ends at it. */
static bool format_record(struct reader *r, const struct sti_records *records, size_t index)
{
    struct consume *c = r->all;
    struct sti_err err;
    int rc;

    if (c->filter == NULL) { /* otherwise it is decoded already */
        serde_reader_start(&r->shown, &records->records[index]);
    }

    if (c->csv == NULL) {
        rc = cli_format_record(c->format, &r->out, records->topic, records->partition, &r->shown,
                               &err);
    } else {
        rc = csv_output_row(c->csv, &r->csv_line, records->topic, records->partition, &r->shown,
                            &err);
    }

    /* A command would take the raw bytes, and the group would commit them. */
    const struct sti_err *outage = c->exec.command != NULL ? serde_reader_outage(&r->shown) : NULL;
    if (outage != NULL || rc != STI_OK) {
        fail_at(c, records, index, outage != NULL ? outage : &err);
        return false;
    }

    if (c->csv != NULL) {
        cli_format_line(c->format, &r->out, &r->csv_line.text);
    }
    return true;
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

    if (c->csv != NULL && batch->records == 0) {
        header_add(r); /* each batch is a file */
    }

    bool is_formatted = format_record(r, records, index);
    batch->is_full = batch->records > 0 && r->out.len > (size_t)c->exec.batch_bytes;
    if (!is_formatted || batch->is_full || take(c, 1) == 0) {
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

/* Print and count up to `count` records from index `first` on. Returns how many it has printed. */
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
        if (!format_record(r, records, i)) {
            count = i - first;
            break;
        }

        /* Decoded records can be far larger than their batch. */
        if (r->out.len >= FLUSH_BYTES) {
            reader_output(r);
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

    for (; i < first + count && !consume_is_stopping(c); i++) {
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
        if (miss.is_unknown && c->selection.common.group != NULL) {
            fail_unread(c, records, i);
            break;
        }
        if (matches && emit(r, records, i, 1) == 0) {
            break;
        }
    }

    reader_output(r); /* a rare match should not wait for the end of a long search */
    return i - first;
}

void reader_handle(struct reader *r, const struct sti_records *records)
{
    struct consume *c = r->all;

    if (records->lost_from >= 0) {
        reader_output(r); /* print the earlier records first */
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

    if (c->filter != NULL && c->selection.common.group != NULL && count > 0) {
        consume_note_start(c, records);
    }

    serde_reader_set_topic(&r->shown, records->topic);

    /* One poll can fill many batches. If they take long, a rebalance must not wait for all. */
    do {
        done += (takes_all ? emit : emit_matches)(r, records, done, count - done);
        if (!r->batch.is_full) {
            break;
        }

        reader_commit_at(r, r->batch.ends, r->batch.end_count);
        must_poll = cli_now_us() - polled_us > COMMIT_US;
    } while (done < count && !must_poll && !consume_is_stopping(c));

    if (c->selection.common.group != NULL && done < records->count) {
        reader_put_back(r, records, done, must_poll);
    }

    (void)reader_has_reached_end(r, records);
}
