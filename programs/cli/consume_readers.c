/* consume_readers.c -- starts the readers of `consume`, runs their loop, and prints the summary.
 *
 * Without --until-end and --count, temporary errors are warnings, and the command keeps trying.
 */
#include <stdlib.h>
#include <unistd.h>

#include "consume.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum { WARNING_US = 1000000 }; /* a reader warns at most this often, however many partitions fail */

bool consume_is_stopping(struct consume *c)
{
    pthread_mutex_lock(&c->mu);
    bool count_reached = c->count >= 0 && c->taken >= (uint64_t)c->count;
    bool stop = c->status != STI_OK || c->pipe_closed || c->caught_up || count_reached;
    pthread_mutex_unlock(&c->mu);
    return stop || cli_interrupted;
}

void consume_fail(struct consume *c, int rc, const struct sti_err *err)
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

void reader_warn_or_fail(struct reader *r, const char *topic, int32_t partition,
                         const struct sti_err *err)
{
    struct consume *c = r->all;
    bool endless = !c->selection.common.until_end && c->count < 0;
    bool reading = r->connected && !r->ending;

    if (endless && reading && (err->traits & STI_TRAIT_RETRIABLE) != 0) {
        warn_waiting(r, topic, partition, err);
    } else {
        consume_fail(c, err->code, err);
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
    while (!consume_is_stopping(c) && (!stops_alone || r->left > 0)) {
        int rc = sti_consumer_poll(r->consumer, 0, &records, &err);
        if (rc == STI_E_WOULD_BLOCK) {
            reader_output(r);
            if (reader_has_reached_end(r, NULL)) {
                break;
            }

            rc = sti_consumer_poll(r->consumer, POLL_MS, &records, &err);
            bool prints = !c->quiet && c->exec.command == NULL;
            if (rc == STI_E_WOULD_BLOCK && prints && cli_reader_gone()) {
                break; /* without records, no write would detect the closed pipe */
            }
            if (rc == STI_E_WOULD_BLOCK && c->selection.common.group != NULL) {
                reader_idle(r);
            }
        }

        if (rc == STI_OK) {
            reader_handle(r, &records);
        } else if (rc == STI_E_THROTTLED && (records.flags & STI_RECORDS_IN_LINE) != 0) {
            warn_waiting(r, records.topic, records.partition, &err);
        } else if (rc != STI_E_WOULD_BLOCK) {
            reader_output(r);
            if (!reader_drop_if_deleted(r, rc, records.topic, records.partition)) {
                reader_warn_or_fail(r, records.topic, records.partition, &err);
            }
        }

        if (c->selection.common.group != NULL && cli_now_us() - r->committed_us > COMMIT_US) {
            reader_commit(r);
        }
        reader_check_partitions(r);
    }

    reader_output(r);
    r->ending = true;

    if (c->selection.common.group != NULL) {
        reader_commit(r);
    }
    return NULL;
}

/* ---- starting and stopping ------------------------------------------------------------------- */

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
        reader_take_partitions(r, index, readers);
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
    return rc == STI_OK && s->common.group != NULL ? reader_subscribe(r, err) : rc;
}

/* Explain on a terminal that the command waits for new records. */
static void print_hint(const struct consume *c)
{
    if (!isatty(STDERR_FILENO) || c->cli->json) {
        return;
    }

    const struct selection *s = &c->selection;
    bool starts_at_end = s->last < 0 && s->from.timestamp_ms < 0 && s->from.offset == STI_START_END;
    if (starts_at_end && consume_follows(c)) {
        fputs("Waiting for new records. --from beginning reads the existing ones too.\n", stderr);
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

int consume_run(struct consume *c)
{
    struct sti_err err;
    int32_t started = 0;

    cli_set_exit_summary(c->cli, "read");
    c->began_ms = (int64_t)(cli_real_us() / 1000u);

    int rc = selection_look_up(&c->selection, &err);
    if (rc == STI_OK) {
        consume_note_new_topics(c);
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
        reader_output_begin(&readers[0]);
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
        csv_line_fini(&readers[i].csv_line);
        serde_reader_fini(&readers[i].shown);
    }

    free(readers);
    cli_progress_stop(progress);
    if (cli_filter_review(c->filter)) {
        consume_warn_of_commits(c);
    }
    json_decref(c->starts);
    csv_output_review(c->csv);
    consume_warn_of_new_topics(c);
    if (c->pipe_closed && c->selection.common.group != NULL) {
        cli_line(stderr,
                 "warning: standard output was not read to its end, so group %s gets the last "
                 "records again. --count stops after a number of records",
                 c->selection.common.group);
    }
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
