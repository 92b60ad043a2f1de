/* cmd_watch.c -- `streamit watch`: live throughput per topic, the busiest first.
 *
 * A sample describes each topic once, and a rate is the difference between two samples. Topics are
 * matched by id, so a topic that was deleted and created again starts at 0. A failed sample prints
 * an error, and the next rate covers the gap. The server keeps no state for this command.
 */
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include "cli.h"

enum { OPT_TOPIC = CLI_OPT_OWN, OPT_INTERVAL, OPT_COUNT, TOPICS_NAMED_MAX = 64, ROWS_DEFAULT = 24 };

/* A topic in one sample. */
struct row {
    char name[256];
    uint8_t topic_id[16];
    uint32_t partitions, offline; /* `offline` counts partitions that accept no appends */
    uint64_t records;             /* records that can be read now */
    uint64_t bytes;               /* size on disk */
    double records_per_s, bytes_per_s;
    struct sti_admin_description *description; /* owned */
};

struct sample {
    uint64_t at_us; /* monotonic; 0: none yet */
    size_t count;
    struct row *rows; /* sorted by rate for printing, by id for comparing */
};

struct watch {
    struct cli *cli;
    const char *topics[TOPICS_NAMED_MAX]; /* the requested topics; none: all */
    size_t topic_count;
    int64_t interval_ms, count; /* count 0: unlimited */
    bool screen;                /* standard output is a terminal: each table replaces the last */
    struct sample last;
};

static void sample_free(struct sample *sample)
{
    for (size_t i = 0; i < sample->count; i++) {
        sti_admin_description_free(sample->rows[i].description);
    }

    free(sample->rows);
    memset(sample, 0, sizeof *sample);
}

/* Describe one topic into the next row. A topic that was deleted meanwhile is left out, with an
 * error message if the user named it. */
static int sample_topic(struct watch *w, const char *name, struct sample *sample,
                        struct sti_err *err)
{
    struct sti_admin_description *d = NULL;
    int rc = sti_admin_describe_topic(w->cli->client, name, &d, err);
    if (rc == STI_E_UNKNOWN_TOPIC && w->last.at_us != 0) {
        if (w->topic_count > 0) {
            (void)cli_error(rc, err);
        }
        return STI_OK;
    }

    if (rc != STI_OK) {
        return rc;
    }

    struct row *row = &sample->rows[sample->count++];
    memset(row, 0, sizeof *row);
    snprintf(row->name, sizeof row->name, "%s", d->name);
    memcpy(row->topic_id, d->topic_id, sizeof row->topic_id);
    row->partitions = (uint32_t)d->partition_count;

    for (size_t i = 0; i < d->partition_count; i++) {
        const struct sti_admin_partition *p = &d->partitions[i];
        row->offline += p->status != STI_OK;
        row->bytes += p->bytes;
        if (p->high_watermark >= 0 && p->log_start >= 0 && p->high_watermark >= p->log_start) {
            row->records += (uint64_t)(p->high_watermark - p->log_start);
        }
    }

    row->description = d;
    return STI_OK;
}

static int sample_take(struct watch *w, struct sample *sample, struct sti_err *err)
{
    struct sti_admin_topics *topics = NULL;
    size_t count = w->topic_count;
    int rc = STI_OK;

    memset(sample, 0, sizeof *sample);
    if (count == 0) {
        rc = sti_admin_list_topics(w->cli->client, &topics, err);
        count = rc == STI_OK ? topics->count : 0;
    }

    sample->rows = calloc(count + 1, sizeof *sample->rows);
    if (rc == STI_OK && sample->rows == NULL) {
        rc = sti_err_set(err, STI_E_NO_MEMORY, "no memory for %zu topics", count);
    }

    sample->at_us = cli_now_us();
    for (size_t i = 0; rc == STI_OK && sample->rows != NULL && i < count; i++) {
        rc = sample_topic(w, topics == NULL ? w->topics[i] : topics->topics[i].name, sample, err);
    }

    if (topics != NULL) {
        sti_admin_topics_free(topics);
    }
    if (rc != STI_OK) {
        sample_free(sample);
    }

    return rc;
}

static int by_id(const void *left, const void *right)
{
    const struct row *a = left, *b = right;
    return memcmp(a->topic_id, b->topic_id, sizeof a->topic_id);
}

/* Add the growth of a partition to the rates of its topic. */
static void partition_rates(struct row *topic, const struct sti_admin_partition *now,
                            const struct sti_admin_partition *before, double seconds)
{
    /* After a sample without a leader, the whole log would look new. */
    if (before->high_watermark < 0) {
        return;
    }

    if (now->high_watermark > before->high_watermark) {
        topic->records_per_s += (double)(now->high_watermark - before->high_watermark) / seconds;
    }

    /* Replicas differ in size, because each deletes and compacts its own segments. */
    if (now->leader == before->leader && now->bytes > before->bytes) {
        topic->bytes_per_s += (double)(now->bytes - before->bytes) / seconds;
    }
}

/* Compute the rates since the previous sample. A log that has shrunk gets the rate 0. */
static void sample_rates(struct sample *now, struct sample *before)
{
    qsort(before->rows, before->count, sizeof *before->rows, by_id);
    double seconds = (double)(now->at_us - before->at_us) / 1e6;

    for (size_t i = 0; i < now->count; i++) {
        struct row *row = &now->rows[i];
        const struct row *was =
            bsearch(row, before->rows, before->count, sizeof *before->rows, by_id);

        for (uint32_t p = 0; p < row->partitions; p++) {
            const struct sti_admin_partition *partition = &row->description->partitions[p];
            const struct sti_admin_partition empty = {.leader = partition->leader};
            bool is_new = was == NULL || p >= was->partitions;

            partition_rates(row, partition, is_new ? &empty : &was->description->partitions[p],
                            seconds);
        }
    }
}

static int busiest_first(const void *left, const void *right)
{
    const struct row *a = left, *b = right;
    if (a->records_per_s != b->records_per_s) {
        return a->records_per_s > b->records_per_s ? -1 : 1;
    }
    return strcmp(a->name, b->name);
}

static struct row sample_total(const struct sample *sample)
{
    struct row total;

    memset(&total, 0, sizeof total);
    snprintf(total.name, sizeof total.name, "%zu topic%s", sample->count,
             sample->count == 1 ? "" : "s");

    for (size_t i = 0; i < sample->count; i++) {
        const struct row *row = &sample->rows[i];
        total.partitions += row->partitions;
        total.offline += row->offline;
        total.records += row->records;
        total.bytes += row->bytes;
        total.records_per_s += row->records_per_s;
        total.bytes_per_s += row->bytes_per_s;
    }

    return total;
}

static json_t *row_json(const struct row *row)
{
    return json_pack("{s:i,s:i,s:f,s:f,s:I,s:I}", "partitions", (int)row->partitions, "offline",
                     (int)row->offline, "records_per_s", row->records_per_s, "bytes_per_s",
                     row->bytes_per_s, "records", (json_int_t)row->records, "bytes",
                     (json_int_t)row->bytes);
}

/* Return the first `most` rows of a sample as JSON. */
static json_t *rows_json(const struct sample *sample, size_t most)
{
    json_t *rows = json_array();

    for (size_t i = 0; i < sample->count && i < most; i++) {
        json_t *row = row_json(&sample->rows[i]);
        json_object_set_new(row, "name", json_string(sample->rows[i].name));
        json_array_append_new(rows, row);
    }
    return rows;
}

/* Return how many topics fit on the terminal, beside the heading, the total, an error and the
 * cursor. */
static size_t rows_max(const struct watch *w)
{
    struct winsize size;
    if (!w->screen) {
        return SIZE_MAX;
    }
    if (ioctl(STDOUT_FILENO, TIOCGWINSZ, &size) != 0 || size.ws_row == 0) {
        size.ws_row = ROWS_DEFAULT;
    }
    return size.ws_row > 5 ? (size_t)size.ws_row - 4u : 1u;
}

static void print_table(const struct watch *w, const struct sample *sample)
{
    static const struct cli_column columns[] = {{"TOPIC", "name", CLI_COLUMN_CUT},
                                                {"PARTITIONS", "partitions", CLI_COLUMN_OPTIONAL},
                                                {"OFFLINE", "offline", 0},
                                                {"RECORDS/S", "records_per_s", 0},
                                                {"MB/S", "bytes_per_s", CLI_COLUMN_MB},
                                                {"RECORDS", "records", 0},
                                                {"MB", "bytes", CLI_COLUMN_MB},
                                                {NULL, NULL, 0}};
    struct row total = sample_total(sample);
    json_t *rows = rows_json(sample, rows_max(w)), *last = row_json(&total);

    json_object_set_new(last, "name", json_string(total.name));
    json_array_append_new(rows, last);

    if (w->screen) {
        fputs("\033[H\033[J", stdout); /* to the upper left corner, and clear what is below */
    }

    cli_print_table(rows, columns);
    json_decref(rows);

    if (!w->screen) {
        putchar('\n');
    }
}

/* Take a sample, and print the rates unless it is the first one. */
static int sample_and_print(struct watch *w, struct sti_err *err)
{
    struct sample now;
    int rc = sample_take(w, &now, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (w->last.at_us != 0) {
        sample_rates(&now, &w->last);
        qsort(now.rows, now.count, sizeof *now.rows, busiest_first);

        if (w->cli->json) {
            struct row total = sample_total(&now);
            cli_print_json(json_pack("{s:I,s:o,s:o}", "time_ms",
                                     (json_int_t)(cli_real_us() / 1000u), "total", row_json(&total),
                                     "topics", rows_json(&now, SIZE_MAX)));
        } else {
            print_table(w, &now);
        }
        fflush(stdout);
    }

    sample_free(&w->last);
    w->last = now;
    return STI_OK;
}

static int watch_loop(struct watch *w)
{
    struct sti_err err;
    int rc = sample_and_print(w, &err);
    if (rc != STI_OK) { /* a failure at the start suggests a wrong address or name */
        return cli_error(rc, &err);
    }

    for (int64_t i = 0; w->count == 0 || i < w->count; i++) {
        (void)poll(NULL, 0, (int)w->interval_ms);
        rc = sample_and_print(w, &err);
        if (rc != STI_OK) {
            (void)cli_error(rc, &err);
        }
        if (ferror(stdout)) {
            return CLI_OK; /* main reports the error */
        }
    }

    return rc == STI_OK ? CLI_OK : CLI_FAILED;
}

static int run_watch(struct cli *cli, int argc, char **argv)
{
    struct watch w = {.cli = cli, .interval_ms = 1000};
    int status, option;

    cli->arguments = TOPICS_NAMED_MAX / 2;
    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        bool ok = true;
        if (option == OPT_INTERVAL) {
            ok = cli_number(cli, "interval-ms", optarg, 10, 3600000, &w.interval_ms);
        } else if (option == OPT_COUNT) {
            ok = cli_number(cli, "count", optarg, 1, INT64_MAX, &w.count);
        } else if (w.topic_count == TOPICS_NAMED_MAX / 2) {
            return cli_usage(cli, "--topic: more than %d topics", TOPICS_NAMED_MAX / 2);
        } else {
            w.topics[w.topic_count++] = optarg;
        }

        if (!ok) {
            return CLI_USAGE;
        }
    }

    if (option == CLI_MUST_EXIT) {
        return status;
    }

    for (; optind < argc; optind++) {
        w.topics[w.topic_count++] = argv[optind];
    }

    if (cli_connect(cli) != CLI_OK) {
        return CLI_FAILED;
    }

    w.screen = !cli->json && isatty(STDOUT_FILENO);
    status = watch_loop(&w);
    sample_free(&w.last);
    return status;
}

static const struct cli_option watch_options[] = {
    {"topic", "T", OPT_TOPIC,
     "only this topic, repeatable, also as argument (default: all topics)"},
    {"interval-ms", "N", OPT_INTERVAL, "refresh interval (default 1000)"},
    {"count", "N", OPT_COUNT, "stop after N tables (default: run until interrupted)"},
    {"name", "T", OPT_TOPIC, NULL},
    {0},
};
const struct cli_command cli_watch = {
    "watch", "live throughput per topic, busiest first",
    "RECORDS/S counts new records since the last refresh, MB/S the growth of the logs on disk,\n"
    "OFFLINE the partitions that accept no records. On a terminal each table replaces the "
    "previous\n"
    "one and shows what fits; with --json each table is one line.\n\n"
    "Example:\n"
    "  streamit watch --interval-ms 2000\n",
    run_watch, watch_options};
