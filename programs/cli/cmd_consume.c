/* cmd_consume.c -- `streamit consume`: prints the records of a partition or a topic.
 *
 * Each reader is a thread with a consumer and some of the partitions. It formats records into its
 * own buffer, and writes whole records under one lock, so that lines never mix. A buffer is written
 * when it is large, or when no more records are ready.
 *
 * --until-end gets the end offsets once, before reading. A partition is finished when it reaches
 * its end offset. Without it, the readers also take the partitions that are added later.
 *
 * A partition that is offline at the start does not delay the others. Its reader checks it every
 * second, and looks up its start and end when it has a leader.
 *
 * Without --until-end and --count, temporary errors are warnings, and the command keeps trying.
 *
 * With --group, each reader is a group member. It commits every second, when a partition is
 * revoked, and at the end, always after writing the records. --until-end then waits until the group
 * has committed the end offsets.
 */
#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cli.h"
#include "decoder.h"
#include "filter.h"
#include "lib/base/buffer.h"
#include "lib/base/xalloc.h"
#include "parallel.h"

enum {
    OPT_PARTITION = CLI_OPT_OWN,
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
    FLUSH_BYTES = 1 << 18,
    POLL_MS = 200,
    REFRESH_MS = 2000,
    OFFLINE_CHECK_US = 1000000,
    COMMIT_US = 1000000,
    WARNING_US = 1000000 /* a reader warns at most this often, however many partitions fail */
};

struct consume {
    struct cli *cli;
    struct cli_source source;
    int64_t partition, parallel, count;
    int64_t last; /* start this many records before the end; -1: use `from` */
    struct sti_assigned from, until;
    bool has_from;    /* --from was given */
    int64_t began_ms; /* wall clock */
    int64_t *starts;  /* outside a group: the first offset to read, by partition */
    bool quiet;
    struct cli_filter *filter;
    struct cli_format *format;
    struct cli_decoder decoder;
    pthread_mutex_t mu; /* protects standard output and the fields below */
    uint64_t taken;     /* records counted against --count */
    uint64_t records, bytes;
    uint64_t first_us, last_us;
    struct histogram latency_us;
    int status;
    bool pipe_closed;
    bool caught_up; /* the group has read up to `ends` */
    struct sti_err err;
    struct cli_progress *below; /* the progress line, if records go to the terminal too */
};

struct reader {
    struct consume *all;
    pthread_t thread;
    struct sti_assigned *assigned;
    size_t count;
    int32_t next_partition,
        step; /* its partitions that do not exist yet: the first, the distance */
    struct sti_consumer *consumer;
    struct buffer out;
    size_t left; /* partitions that have not reached their end */
    bool *finished;
    int32_t *offline; /* its partitions that are not assigned yet; `left` includes them */
    size_t offline_count;
    uint64_t offline_checked_us, offline_warned_us;
    uint64_t committed_us; /* in a group: time of the last commit */
    uint64_t warned_us;
    bool connected; /* a server has responded, so its address is right */
    bool ending;    /* there will be no retry */
};

static bool stopping(struct consume *c)
{
    pthread_mutex_lock(&c->mu);
    bool count_reached = c->count >= 0 && c->taken >= (uint64_t)c->count;
    bool stop = c->status != STI_OK || c->pipe_closed || c->caught_up || count_reached;
    pthread_mutex_unlock(&c->mu);
    return stop || cli_interrupted;
}

/* Write what a reader has formatted. */
static void output(struct reader *r)
{
    struct consume *c = r->all;
    size_t pos = 0;

    if (r->out.len == 0) {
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

static void tally(struct consume *c, const struct sti_record *records, size_t count)
{
    uint64_t now = cli_now_us(), bytes = 0;
    int64_t real_ms = (int64_t)(cli_real_us() / 1000u);

    pthread_mutex_lock(&c->mu);
    for (size_t i = 0; i < count; i++) {
        int64_t age = real_ms - records[i].timestamp;
        bytes += records[i].key_len + (uint64_t)records[i].value_len;
        histogram_record(&c->latency_us, age > 0 ? (uint64_t)age * 1000u : 0);
    }

    c->records += count;
    c->bytes += bytes;
    c->last_us = now;
    pthread_mutex_unlock(&c->mu);
}

/* Finish the partition r->assigned[i] if its position has moved to its end offset. */
static void check_end(struct reader *r, size_t i)
{
    const struct sti_assigned *a = &r->assigned[i];
    if (r->finished[i]) {
        return;
    }

    int64_t next;
    if (sti_consumer_position(r->consumer, a->topic, a->partition, &next, NULL) != STI_OK) {
        return;
    }

    if (next != a->offset && next >= r->all->source.ends[a->partition]) {
        r->finished[i] = true;
        r->left--;
        (void)sti_consumer_pause(r->consumer, a->topic, a->partition, NULL);
    }
}

/* Check --until-end outside a group, for one partition or with -1 for all. Markers and aborted
 * records move a position without a result of the poll. Returns true if all partitions are
 * finished. */
static bool reached(struct reader *r, int32_t partition)
{
    bool ends = r->all->source.until_end && r->all->source.group == NULL;
    for (size_t i = 0; ends && i < r->count; i++) {
        if (partition < 0 || r->assigned[i].partition == partition) {
            check_end(r, i);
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
    bool endless = !c->source.until_end && c->count < 0;
    bool reading = r->connected && !r->ending;

    if (endless && reading && (err->traits & STI_TRAIT_RETRIABLE) != 0) {
        warn_waiting(r, topic, partition, err);
    } else {
        failed(c, err->code, err);
    }
}

/* Write the buffer, then commit. It is not an error if another member now owns a partition, or if
 * its topic was deleted. */
static void commit(struct reader *r)
{
    struct sti_err err;

    output(r);

    pthread_mutex_lock(&r->all->mu);
    bool written = !r->all->pipe_closed;
    pthread_mutex_unlock(&r->all->mu);

    /* After a commit of records that were never written, the group would skip them. */
    if (written) {
        int rc = sti_consumer_commit(r->consumer, NULL, 0, &err);
        bool reassigned = rc == STI_E_FENCED || rc == STI_E_UNKNOWN_MEMBER;
        bool deleted = rc == STI_E_UNKNOWN_TOPIC || rc == STI_E_UNKNOWN_PARTITION;
        if (rc != STI_OK && !reassigned && !deleted) {
            warn_or_fail(r, NULL, -1, &err);
        }
    }

    r->committed_us = cli_now_us();
}

static void on_rebalance(void *arg, enum sti_rebalance what, const struct sti_assigned *partitions,
                         size_t count)
{
    struct reader *r = arg;

    r->connected = true;
    if (what == STI_REBALANCE_REVOKED) {
        commit(r);
    }

    for (size_t i = 0; what == STI_REBALANCE_LOST && i < count; i++) {
        fprintf(stderr, "warning: %s-%d: removed from the group; records may be read twice\n",
                partitions[i].topic, partitions[i].partition);
    }
}

static int subscribe(struct reader *r, struct sti_err *err)
{
    const struct consume *c = r->all;
    struct sti_subscription subscription;

    sti_subscription_init(&subscription);
    subscription.group = c->source.group;
    subscription.topics = &c->source.topic;
    subscription.topic_count = 1;
    subscription.start_offset = c->from.offset;
    subscription.start_timestamp_ms = c->from.timestamp_ms;
    subscription.commit_interval_ms = 0;
    subscription.on_rebalance = on_rebalance;
    subscription.arg = r;
    return sti_consumer_subscribe(r->consumer, &subscription, err);
}

/* Commit after an empty poll, and check whether --until-end is reached. */
static void group_idle(struct reader *r)
{
    struct consume *c = r->all;
    struct sti_err err;
    bool caught_up = false;

    commit(r);
    if (c->source.until_end &&
        cli_source_caught_up(c->cli, &c->source, &caught_up, &err) != STI_OK) {
        failed(c, err.code, &err);
    }

    if (caught_up) {
        pthread_mutex_lock(&c->mu);
        c->caught_up = true;
        pthread_mutex_unlock(&c->mu);
    }
}

/* ---- reading ------------------------------------------------------------------------------- */

/* Print and count up to `count` records from index `first` on. Returns how many --count allowed. */
static size_t emit(struct reader *r, const struct sti_records *records, size_t first, size_t count)
{
    struct consume *c = r->all;

    count = take(c, count);
    if (count == 0) {
        return 0;
    }

    for (size_t i = first; !c->quiet && i < first + count; i++) {
        cli_format_record(c->format, &r->out, records->topic, records->partition,
                          &records->records[i]);

        /* Decoded records can be far larger than their batch. */
        if (r->out.len >= FLUSH_BYTES) {
            output(r);
        }
    }

    tally(c, &records->records[first], count);
    return count;
}

/* Emit the matches among the first `count` records. Returns how many were emitted or skipped. */
static size_t emit_matches(struct reader *r, const struct sti_records *records, size_t count)
{
    struct consume *c = r->all;
    size_t i = 0;

    for (; i < count && !stopping(c); i++) {
        bool matches = cli_filter_matches(c->filter, &c->decoder, &records->records[i]);
        if (matches && emit(r, records, i, 1) == 0) {
            break;
        }
    }

    output(r); /* a rare match should not wait for the end of a long search */
    return i;
}

static void handle(struct reader *r, const struct sti_records *records)
{
    struct consume *c = r->all;
    struct sti_err err;

    if (records->lost_from >= 0) {
        output(r); /* print the earlier records first */
        cli_warn_lost(records);
    }

    size_t count = cli_source_before_end(&c->source, records);
    count = c->filter == NULL ? emit(r, records, 0, count) : emit_matches(r, records, count);

    if (c->source.group != NULL && count < records->count &&
        cli_rewind(r->consumer, records, count, &err) != STI_OK) {
        failed(c, err.code, &err);
    }

    (void)reached(r, records->partition);
}

/* Return true if the command itself must look for new partitions. */
static bool follows_topic(const struct consume *c)
{
    return c->source.group == NULL && c->partition < 0 && !c->source.until_end;
}

/* Start to read this reader's share of the partitions that were added, from their beginning. */
static void assign_added(struct reader *r)
{
    struct sti_err err;
    int32_t count = sti_consumer_topic_partitions(r->consumer, r->all->source.topic);
    for (; r->next_partition < count && !stopping(r->all); r->next_partition += r->step) {
        struct sti_assigned added = {.topic = r->all->source.topic,
                                     .partition = r->next_partition,
                                     .offset = STI_START_BEGINNING,
                                     .timestamp_ms = -1};

        output(r); /* the assignment can wait for a leader */
        int rc = sti_consumer_assign(r->consumer, &added, 1, &err);
        if (rc != STI_OK) {
            warn_or_fail(r, added.topic, added.partition, &err);
            return;
        }
    }
}

/* Get the offset --last records before the end, but not before the start of the log. */
static int last_offset(struct consume *c, int32_t partition, int64_t *offset, struct sti_err *err)
{
    int64_t begin = 0, end = c->source.ends[partition];
    int rc = cli_list_offset(c->cli, &c->source, partition, STI_START_BEGINNING, &begin, err);
    if (rc == STI_OK && !c->source.until_end) {
        rc = cli_list_offset(c->cli, &c->source, partition, STI_START_END, &end, err);
    }

    *offset = end - begin > c->last ? end - c->last : begin;
    return rc;
}

/* Resolve the starting position to an offset, so that a partition without records to read is
 * finished at once. */
static int start_offset(struct consume *c, const struct sti_assigned *from, int32_t partition,
                        int64_t *offset, struct sti_err *err)
{
    if (c->last >= 0) {
        return last_offset(c, partition, offset, err);
    }

    int64_t at = from->timestamp_ms >= 0 ? from->timestamp_ms : from->offset;
    int rc = STI_OK;
    *offset = from->offset;
    if (from->timestamp_ms >= 0 || from->offset < 0) {
        rc = cli_list_offset(c->cli, &c->source, partition, at, offset, err);
    }
    if (rc == STI_OK && *offset < 0) {
        rc = cli_list_offset(c->cli, &c->source, partition, STI_START_END, offset, err);
    }

    if (rc == STI_OK && c->source.until_end && *offset > c->source.ends[partition]) {
        /* An offset within an open transaction exists, but has nothing to read. */
        int64_t high = -1;
        rc = sti_admin_list_offset(c->cli->client, c->source.topic, partition, STI_START_END, &high,
                                   err);
        *offset = *offset <= high ? c->source.ends[partition] : *offset;
    }

    return rc;
}

/* Append a partition to r->assigned. Returns false instead if --until-end leaves nothing to read.
 * An offset past the end is passed on, so that the server reports the error. */
static bool reader_add(struct reader *r, int32_t partition, int64_t offset)
{
    const struct cli_source *source = &r->all->source;
    if (source->until_end && offset == source->ends[partition]) {
        return false;
    }

    r->assigned[r->count++] = (struct sti_assigned){
        .topic = source->topic, .partition = partition, .offset = offset, .timestamp_ms = -1};
    return true;
}

/* Start to read a partition that was offline. */
static int assign_returned(struct reader *r, int32_t partition, struct sti_err *err)
{
    struct consume *c = r->all;

    /* Producers may have found the new leader first, and their records are new too. */
    struct sti_assigned from = c->from;
    if (from.offset == STI_START_END) {
        from.timestamp_ms = c->began_ms;
    }

    int64_t offset = 0;
    int rc = cli_source_find_end(c->cli, &c->source, partition, err);
    if (rc == STI_OK) {
        rc = start_offset(c, &from, partition, &offset, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    if (!reader_add(r, partition, offset)) {
        r->left--;
        return STI_OK;
    }

    rc = sti_consumer_assign(r->consumer, &r->assigned[r->count - 1], 1, err);
    if (rc != STI_OK) {
        r->count--;
    }
    return rc;
}

/* Name a partition that is still offline: at once, and again after each timeout. */
static void report_offline(struct reader *r)
{
    struct consume *c = r->all;
    uint64_t now = cli_now_us();

    char more[48] = "";
    if (r->offline_count > 1) {
        snprintf(more, sizeof more, " (and %zu more)", r->offline_count - 1);
    }

    struct sti_err err;
    (void)sti_err_set(&err, STI_E_UNAVAILABLE,
                      "%.120s-%d%s has no leader that responds; see `streamit doctor`",
                      c->source.topic, r->offline[0], more);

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
    struct consume *c = r->all;
    struct sti_admin_description *d = NULL;
    struct sti_err err;

    output(r); /* the lookups can wait */
    int rc = sti_admin_describe_topic(c->cli->client, c->source.topic, &d, &err);

    for (size_t i = r->offline_count; rc == STI_OK && i > 0; i--) {
        int32_t p = r->offline[i - 1];
        if ((size_t)p < d->partition_count && cli_partition_is_offline(&d->partitions[p])) {
            continue;
        }

        rc = assign_returned(r, p, &err);
        if (rc == STI_OK) {
            r->offline[i - 1] = r->offline[--r->offline_count];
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

static void *reader_main(void *arg)
{
    struct reader *r = arg;
    struct consume *c = r->all;
    struct sti_records records;
    struct sti_err err;

    /* A member of a group cannot stop at the end of its partitions: it may be assigned others. */
    bool stops_alone = c->source.until_end && c->source.group == NULL;
    while (!stopping(c) && (!stops_alone || r->left > 0)) {
        int rc = sti_consumer_poll(r->consumer, 0, &records, &err);
        if (rc == STI_E_WOULD_BLOCK) {
            output(r);
            if (reached(r, -1)) {
                break;
            }

            rc = sti_consumer_poll(r->consumer, POLL_MS, &records, &err);
            if (rc == STI_E_WOULD_BLOCK && !c->quiet && cli_reader_gone()) {
                break; /* without records, no write would detect the closed pipe */
            }
            if (rc == STI_E_WOULD_BLOCK && c->source.group != NULL) {
                group_idle(r);
            }
        }

        if (rc == STI_OK) {
            handle(r, &records);
        } else if (rc == STI_E_THROTTLED && (records.flags & STI_RECORDS_IN_LINE) != 0) {
            warn_waiting(r, records.topic, records.partition, &err);
        } else if (rc != STI_E_WOULD_BLOCK) {
            output(r);
            warn_or_fail(r, records.topic, records.partition, &err);
        }

        if (c->source.group != NULL && cli_now_us() - r->committed_us > COMMIT_US) {
            commit(r);
        }
        if (follows_topic(c)) {
            assign_added(r);
        }
        if (r->offline_count > 0 && cli_now_us() - r->offline_checked_us > OFFLINE_CHECK_US) {
            check_offline(r);
        }
    }

    output(r);
    r->ending = true;

    if (c->source.group != NULL) {
        commit(r);
    }
    return NULL;
}

/* ---- starting and stopping ------------------------------------------------------------------- */

static int start_load(void *ctx, size_t partition, void **result, struct sti_err *err)
{
    struct consume *c = ctx;
    (void)result;

    if (c->source.skips_offline && c->source.skipped[partition]) {
        return STI_OK;
    }
    return start_offset(c, &c->from, (int32_t)partition, &c->starts[partition], err);
}

static int starts_look_up(struct consume *c, struct sti_err *err)
{
    size_t count = (size_t)c->source.partition_count;
    c->starts = calloc(count + 1, sizeof *c->starts);
    if (c->starts == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    if (c->partition >= 0) {
        return start_load(c, (size_t)c->partition, NULL, err);
    }
    return cli_parallel(count, start_load, NULL, c, err);
}

static int reader_open(struct consume *c, struct reader *r, int32_t index, int32_t readers,
                       struct sti_err *err)
{
    struct sti_consumer_config config;
    int rc = STI_OK;
    r->all = c;
    r->connected = c->source.partition_count > 0; /* a pattern is not looked up */
    r->assigned = calloc((size_t)c->source.partition_count, sizeof *r->assigned);
    r->finished = calloc((size_t)c->source.partition_count, sizeof *r->finished);
    r->offline = calloc((size_t)c->source.partition_count, sizeof *r->offline);
    if (r->assigned == NULL || r->finished == NULL || r->offline == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    for (int32_t p = index; c->source.group == NULL && p < c->source.partition_count;
         p += readers) {
        if (c->partition >= 0 && c->partition != p) {
            continue;
        }

        if (c->source.skips_offline && c->source.skipped[p]) {
            r->offline[r->offline_count++] = p;
        } else {
            (void)reader_add(r, p, c->starts[p]);
        }
    }
    r->left = r->count + r->offline_count;
    r->step = readers;
    r->next_partition = index + (int32_t)r->left * readers;

    sti_consumer_config_init(&config);
    config.timeout_ms = c->cli->timeout_ms;
    config.read_uncommitted = c->source.uncommitted;
    if (r->left > 0 || c->source.group != NULL) {
        rc = sti_consumer_new(&r->consumer, c->cli->client, &config, r->assigned, r->count, err);
    }
    return rc == STI_OK && c->source.group != NULL ? subscribe(r, err) : rc;
}

/* Explain on a terminal that the command waits for new records. */
static void print_hint(const struct consume *c)
{
    if (!isatty(STDERR_FILENO) || c->cli->json) {
        return;
    }

    bool starts_at_end = c->last < 0 && c->from.timestamp_ms < 0 && c->from.offset == STI_START_END;
    if (starts_at_end && !c->source.until_end && c->source.group == NULL) {
        fputs("Waiting for new records. --from beginning reads the existing ones too.\n", stderr);
    }
}

/* Warn if --until-end will find nothing, because the group is new and starts at the end. */
static void warn_of_new_group(const struct consume *c)
{
    const struct cli_source *source = &c->source;
    if (source->group == NULL || !source->until_end || source->until != NULL || c->has_from) {
        return;
    }

    struct sti_admin_group_description *group = NULL;
    int rc = sti_admin_describe_group(c->cli->client, source->group, &group, &(struct sti_err){0});
    bool is_new = rc == STI_OK || rc == STI_E_NOT_FOUND;
    for (size_t i = 0; rc == STI_OK && i < group->offset_count; i++) {
        if (group->offsets[i].committed >= 0 &&
            strcmp(group->offsets[i].topic, source->topic) == 0) {
            is_new = false;
        }
    }
    sti_admin_group_description_free(group);

    if (is_new) {
        cli_line(
            stderr,
            "warning: group %s has no offsets in %s, so it starts at the end. To read the "
            "existing records, use another group with --from beginning, or `streamit group reset`",
            source->group, source->topic);
    }
}

/* Return the number of readers to start. Without a group, each needs a partition of its own. */
static int32_t reader_count(const struct consume *c)
{
    if (c->source.group != NULL) {
        return (int32_t)c->parallel;
    }

    int64_t partitions = c->partition >= 0 ? 1 : c->source.partition_count;
    return (int32_t)(c->parallel < partitions ? c->parallel : partitions);
}

static int consume_run(struct consume *c)
{
    struct sti_err err;
    int32_t started = 0;

    cli_set_exit_summary(c->cli, "read");
    c->began_ms = (int64_t)(cli_real_us() / 1000u);
    c->source.skips_offline = c->source.group == NULL && c->partition < 0;

    /* A pattern is not looked up: the group resolves it. */
    int rc = STI_OK;
    if (strpbrk(c->source.topic, "*?") == NULL) {
        rc = cli_source_look_up(c->cli, &c->source, c->partition, &err);
    }
    if (rc == STI_OK && c->source.group == NULL) {
        rc = starts_look_up(c, &err);
    }
    if (rc == STI_OK) {
        warn_of_new_group(c);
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
    if (rc == STI_OK) {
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
        free(readers[i].assigned);
        free(readers[i].finished);
        free(readers[i].offline);
        free(readers[i].out.data);
    }

    free(readers);
    cli_progress_stop(progress);
    cli_filter_warn_missing(c->filter);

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
                           enum decode_as *out)
{
    static const char *const words[] = {"auto", "bytes", "integer", NULL};

    int index = cli_word(cli, name, value, words);
    if (index < 0) {
        return false;
    }

    *out = (enum decode_as)index;
    return true;
}

static bool take_option(struct consume *c, struct texts *texts, int option, const char *value)
{
    static const char *const isolations[] = {"committed", "uncommitted", NULL};
    int isolation;

    switch (option) {
    case OPT_ISOLATION:
        isolation = cli_word(c->cli, "isolation", value, isolations);
        c->source.uncommitted = isolation == 1;
        return isolation >= 0;
    case OPT_PARTITION:
        return cli_number(c->cli, "partition", value, 0, INT32_MAX, &c->partition);
    case OPT_PARALLEL:
        return cli_number(c->cli, "parallel", value, 1, 256, &c->parallel);
    case OPT_FROM:
        return cli_start(c->cli, "from", value, &c->from);
    case OPT_LAST:
        return cli_number(c->cli, "last", value, 0, INT64_MAX, &c->last);
    case OPT_GROUP:
        c->source.group = value;
        return true;
    case OPT_COUNT:
        return cli_number(c->cli, "count", value, 0, INT64_MAX, &c->count);
    case OPT_FILTER:
        return cli_filter_add(c->cli, &c->filter, value);
    case OPT_UNTIL:
        c->source.until_end = true;
        c->source.until = &c->until;
        return cli_start(c->cli, "until", value, &c->until);
    case OPT_UNTIL_END:
        c->source.until_end = true;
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
    const struct sti_assigned *from = &c->from, *until = c->source.until;

    if (from->timestamp_ms < 0 && from->offset == STI_START_END) {
        return c->source.until_end;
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

/* Return true if the options are consistent; otherwise print a usage error. */
static bool check(const struct consume *c)
{
    bool pattern = c->source.topic != NULL && strpbrk(c->source.topic, "*?") != NULL;
    bool group = c->source.group != NULL;

    const char *wrong = NULL;
    if (group && c->partition >= 0) {
        wrong = "--partition does not go with --group, which assigns partitions";
    } else if (group && c->last >= 0) {
        wrong = "--last does not go with --group, which continues at its committed offsets";
    } else if (c->has_from && c->last >= 0) {
        wrong = "give --from or --last, not both";
    } else if (pattern && (!group || c->source.until_end)) {
        wrong = "a pattern as topic needs --group, and does not go with --until-end or --until";
    } else if (c->source.until != NULL && is_before(&c->until, &c->from)) {
        wrong = "--until is before --from";
    } else if (!group && is_empty_range(c)) {
        wrong = "the read would stop where it starts: give an earlier --from, or a later --until";
    }

    if (wrong != NULL) {
        (void)cli_usage(c->cli, "%s", wrong);
        return false;
    }
    return cli_topic_given(c->cli);
}

static int run(struct cli *cli, int argc, char **argv)
{
    struct consume *c = xcalloc(1, sizeof *c);
    struct texts texts = {NULL, NULL};
    int status = CLI_FAILED, option;

    c->cli = cli;
    c->partition = c->count = c->last = -1;
    c->parallel = 1;
    c->from = (struct sti_assigned){.offset = STI_START_END, .timestamp_ms = -1};
    pthread_mutex_init(&c->mu, NULL);

    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        c->has_from = c->has_from || option == OPT_FROM;
        if (!take_option(c, &texts, option, optarg)) {
            status = CLI_USAGE;
            option = CLI_MUST_EXIT;
            break;
        }
    }

    /* A read from the end to the end would make the topic seem empty. A group has its offsets. */
    bool ends_alone = c->source.until_end && c->source.group == NULL;
    if ((c->source.until != NULL || ends_alone) && !c->has_from) {
        c->from.offset = STI_START_BEGINNING;
    }

    c->source.topic = cli->topic;
    if (option != CLI_MUST_EXIT) {
        status = CLI_USAGE;
        if (check(c)) {
            const char *usual = cli->json ? "json" : "value";
            c->format = cli_format_parse(cli, texts.format != NULL ? texts.format : usual,
                                         texts.delimiter, &c->decoder);
        }

        if (c->format != NULL) {
            status = cli_decoder_open(cli, &c->decoder);
        }
        if (status == CLI_OK) {
            cli->refresh_ms = follows_topic(c) ? REFRESH_MS : 0;
            status = cli_connect(cli) == CLI_OK ? consume_run(c) : CLI_FAILED;
        }

        cli_format_free(c->format);
        cli_decoder_close(&c->decoder);
    }

    pthread_mutex_destroy(&c->mu);
    cli_filter_free(c->filter);
    free(c->starts);
    free(c->source.skipped);
    free(c->source.ends);
    free(c);
    return status;
}

static const struct cli_option consume_options[] = {
    CLI_TOPIC_OPTIONS,
    {"partition", "P", OPT_PARTITION, "this partition only"},
    {"from", "W", OPT_FROM, CLI_START_HELP " (default end: new records only)"},
    {"last", "N", OPT_LAST,
     "start N records before the end of each partition; aborted records and the markers of "
     "transactions count too"},
    {"count", "N", OPT_COUNT, "stop after N records"},
    {"until-end", NULL, OPT_UNTIL_END,
     "stop at what was the end when the command started; see also --isolation. Without a group, "
     "--from then defaults to beginning"},
    {"until", "W", OPT_UNTIL,
     "like --until-end, but stop each partition before this offset, or before its first record at "
     "or after this time. --from then defaults to beginning"},
    {"filter", "CONDITION", OPT_FILTER,
     "print and count only the records that match; repeatable, and all must match. A group commits "
     "the other records too"},
    {"group", "G", OPT_GROUP,
     "read as a member of this consumer group, which stores how far it has read. --from applies to "
     "topics that are new to the group. The topic may be a pattern with * and ?"},
    {"isolation", "I", OPT_ISOLATION,
     "committed: skip aborted records, and read only up to the oldest open transaction; "
     "uncommitted: read all records (default committed)"},
    {"parallel", "N", OPT_PARALLEL,
     "number of parallel readers, or members of the group (default 1)"},
    {"format", "F", OPT_FORMAT,
     "value (default), json, or a pattern: %t topic, %p partition, %o offset, %k key, %v value, %T "
     "timestamp, %% a percent sign"},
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
    "consume", "read records of a topic",
    "--format and --delimiter accept the escapes \\n, \\t, \\r, \\0, \\xHH and \\\\. In JSON a key "
    "or\n"
    "value that is not UTF-8 becomes key_base64 or value_base64. On a terminal, control\n"
    "characters in records are escaped, except for newlines and tabs.\n"
    "A key or value that cannot be decoded is printed unchanged. The reason is in a warning,\n"
    "or in JSON in key_error or value_error.\n"
    "A condition begins with key, value, header.NAME, key.FIELD or value.FIELD. Then comes\n"
    "=TEXT (equals), !=TEXT, or ~TEXT (contains, ignoring the case of A to Z). TEXT may be in "
    "JSON's quotes. FIELD is a path\n"
    "in the JSON as it is shown, such as items.0.price; without the index, any element may match.\n"
    "\" && \" joins conditions. A text or name that looks like an expression is refused, for "
    "example one with |, parentheses, or the words and, or, not. Put it in JSON's quotes: "
    "'value.\"first name\"~\"a or b\"'.\n"
    "With --count or --until-end, an outage of --timeout-ms is an error. Otherwise the command\n"
    "warns and keeps trying.\n"
    "A summary follows on standard error; with --json it is the last line of standard output.\n"
    "Its latency is the time from a record's timestamp to its receipt.\n\n"
    "Example:\n"
    "  streamit consume orders --from beginning --until-end --format '%p %o %k=%v'\n"
    "  streamit consume orders --from -2h --until -1h --filter value.status=PAID\n"
    "  streamit consume orders --last 10 --until-end\n",
    run, consume_options};
