/* cmd_bench.c -- the options and reports of `streamit bench`.
 *
 * The four commands share one option table. Every report includes its settings. --histogram saves
 * the latency distribution, so that runs can be merged; --timeline shows when the slow records
 * occurred.
 */
#include <errno.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "bench.h"
#include "lib/base/xalloc.h"

enum { LABEL_COLUMNS = 13 };
enum {
    OPT_PRODUCERS = CLI_OPT_OWN,
    OPT_CONSUMERS,
    OPT_CLIENTS,
    OPT_SIZE,
    OPT_KEYS,
    OPT_RATE,
    OPT_COUNT,
    OPT_DURATION,
    OPT_WARM_UP,
    OPT_ONE,
    OPT_ACKS,
    OPT_COMPRESSION,
    OPT_LINGER,
    OPT_BATCH,
    OPT_WINDOW,
    OPT_FETCH,
    OPT_PREFETCH,
    OPT_HISTOGRAM,
    OPT_NO_IDEMPOTENCE,
    OPT_TIMELINE
};

static const char *const kind_names[] = {"produce", "consume", "latency", "end-to-end"};

/* ---- the report ---------------------------------------------------------------------------- */

static json_t *latencies(const struct histogram *h)
{
    return json_pack("{s:f,s:f,s:f,s:f,s:f,s:f}", "p50", (double)histogram_quantile(h, 0.5) / 1e3,
                     "p95", (double)histogram_quantile(h, 0.95) / 1e3, "p99",
                     (double)histogram_quantile(h, 0.99) / 1e3, "p999",
                     (double)histogram_quantile(h, 0.999) / 1e3, "p9999",
                     (double)histogram_quantile(h, 0.9999) / 1e3, "max", (double)h->max / 1e3);
}

static json_t *settings(const struct bench *b)
{
    json_t *out =
        json_pack("{s:s,s:s,s:I,s:I}", "server", b->cli->server, "topic", b->topic, "clients",
                  (json_int_t)b->clients, "timeout_ms", (json_int_t)b->cli->timeout_ms);

    if (b->producers > 0) {
        json_object_update_new(
            out, json_pack("{s:I,s:I,s:I,s:I,s:I,s:b,s:s,s:s,s:I,s:I,s:I}", "producers",
                           (json_int_t)b->producers, "size", (json_int_t)b->size, "keys",
                           (json_int_t)b->keys, "rate", (json_int_t)b->rate, "warm_up_ms",
                           (json_int_t)b->warm_up_ms, "one_at_a_time", b->one_at_a_time, "acks",
                           cli_acks_words[b->producer.acks], "compression",
                           cli_codec_words[b->producer.codec], "linger_ms",
                           (json_int_t)b->producer.linger_ms, "batch_bytes",
                           (json_int_t)b->producer.batch_bytes, "window_bytes",
                           (json_int_t)b->producer.window_bytes));
    }

    if (b->consumers > 0) {
        json_object_update_new(out,
                               json_pack("{s:I,s:I,s:I}", "consumers", (json_int_t)b->consumers,
                                         "fetch_bytes", (json_int_t)b->consumer.fetch_bytes,
                                         "prefetch_bytes", (json_int_t)b->consumer.prefetch_bytes));
    }

    return out;
}

static json_t *report(const struct bench *b)
{
    double per_s = b->seconds > 0 ? 1.0 / b->seconds : 0;
    json_t *out =
        json_pack("{s:s,s:I,s:I,s:f,s:f,s:f,s:I}", "bench", kind_names[b->kind], "records",
                  (json_int_t)b->records, "bytes", (json_int_t)b->bytes, "seconds", b->seconds,
                  "records_per_s", (double)b->records * per_s, "mb_per_s",
                  (double)b->bytes * per_s / 1e6, "errors", (json_int_t)b->errors);

    if (b->producers > 0) {
        json_object_set_new(out, "latency_ms", latencies(&b->ack_us));
    }
    if (b->late_us.count > 0) {
        json_object_set_new(out, "late_ms", latencies(&b->late_us));
    }
    if (b->kind == BENCH_END_TO_END) {
        json_object_set_new(out, "end_to_end_ms", latencies(&b->delivered_us));
    }

    json_object_set_new(out, "cpu_s",
                        json_pack("{s:f,s:f}", "user", b->user_s, "system", b->system_s));
    json_object_set_new(out, "settings", settings(b));
    return out;
}

static void print_latency(FILE *out, const char *name, const struct histogram *h)
{
    if (h->count > 0) {
        fprintf(
            out, "%-12s p50 %.3f  p95 %.3f  p99 %.3f  p99.9 %.3f  p99.99 %.3f  max %.3f ms\n", name,
            (double)histogram_quantile(h, 0.5) / 1e3, (double)histogram_quantile(h, 0.95) / 1e3,
            (double)histogram_quantile(h, 0.99) / 1e3, (double)histogram_quantile(h, 0.999) / 1e3,
            (double)histogram_quantile(h, 0.9999) / 1e3, (double)h->max / 1e3);
    }
}

static void print_report(FILE *out, const struct bench *b)
{
    double per_s = b->seconds > 0 ? 1.0 / b->seconds : 0;
    json_t *under = settings(b);
    const char *key;
    json_t *value;

    fprintf(out, "%-12s %llu records, %.1f MB in %.3f s: %.0f records/s, %.1f MB/s, %llu errors\n",
            kind_names[b->kind], (unsigned long long)b->records, (double)b->bytes / 1e6, b->seconds,
            (double)b->records * per_s, (double)b->bytes * per_s / 1e6,
            (unsigned long long)b->errors);
    print_latency(out, "due to ack", &b->ack_us);
    print_latency(out, "end to end", &b->delivered_us);
    print_latency(out, "sent late", &b->late_us);
    fprintf(out, "%-12s %.2f s user, %.2f s system\nsettings    ", "client CPU", b->user_s,
            b->system_s);
    json_object_foreach(under, key, value)

    {
        char *text = json_dumps(value, JSON_ENCODE_ANY);
        fprintf(out, " %s=%s", key, json_is_string(value) ? json_string_value(value) : text);
        free(text);
    }

    fprintf(out, "\n");
    json_decref(under);
}

static void print_text(const struct bench *b)
{
    char *text = NULL;
    size_t len;

    FILE *out = open_memstream(&text, &len);
    if (out != NULL) {
        print_report(out, b);
        if (fclose(out) == 0) {
            cli_print_wrapped(text, LABEL_COLUMNS);
        }
        free(text);
    }
}

/* ---- files --------------------------------------------------------------------------------- */

struct output {
    const char *path; /* NULL: not requested */
    FILE *file;
    void (*write)(const struct bench *b, FILE *file);
};
enum { OUTPUT_HISTOGRAM, OUTPUT_TIMELINE, OUTPUTS };

static void write_histograms(const struct bench *b, FILE *file)
{
    (void)fputs("{\"ack_us\":", file);
    histogram_write_json(&b->ack_us, file);
    (void)fputs(",\"late_us\":", file);
    histogram_write_json(&b->late_us, file);
    (void)fputs(",\"end_to_end_us\":", file);
    histogram_write_json(&b->delivered_us, file);
    (void)fputs("}\n", file);
}

/* One line for each interval with records. `time` comes first and has the format of the node's log,
 * so that sort(1) merges both. */
static void write_timeline(const struct bench *b, FILE *file)
{
    for (int64_t i = 0; i < b->duration_s * BENCH_INTERVALS_PER_S; i++) {
        uint64_t records = b->timeline[i].records;
        uint64_t us = b->measured_real_us + (uint64_t)i * BENCH_INTERVAL_US;
        time_t seconds = (time_t)(us / 1000000u);
        struct tm tm;
        char text[32];

        if (records > 0 && gmtime_r(&seconds, &tm) != NULL &&
            strftime(text, sizeof text, "%Y-%m-%dT%H:%M:%S", &tm) > 0) {
            (void)fprintf(file, "{\"time\":\"%s.%06uZ\",\"records\":%llu,\"max_ms\":%.3f}\n", text,
                          (unsigned)(us % 1000000u), (unsigned long long)records,
                          (double)b->timeline[i].max_us / 1e3);
        }
    }
}

/* Print errno for a file. Returns CLI_FAILED. */
static int file_error(const char *path)
{
    struct sti_err err;
    (void)sti_err_set(&err, STI_E_IO, "%s: %s", path, strerror(errno));
    return cli_error(STI_E_IO, &err);
}

/* Open the output files before the run, so that a bad path fails early. Returns the exit status. */
static int outputs_open(struct output *outputs)
{
    for (int i = 0; i < OUTPUTS; i++) {
        if (outputs[i].path != NULL) {
            outputs[i].file = fopen(outputs[i].path, "we");
            if (outputs[i].file == NULL) {
                return file_error(outputs[i].path);
            }
        }
    }
    return CLI_OK;
}

/* Write and close the open output files. Returns the exit status. */
static int outputs_write(const struct bench *b, struct output *outputs)
{
    int status = CLI_OK;
    for (int i = 0; i < OUTPUTS; i++) {
        if (outputs[i].file != NULL) {
            outputs[i].write(b, outputs[i].file);
            bool bad = ferror(outputs[i].file) != 0;
            if (fclose(outputs[i].file) != 0 || bad) {
                status = file_error(outputs[i].path);
            }
        }
    }
    return status;
}

/* ---- options ------------------------------------------------------------------------------- */

struct number_option {
    int option;
    const char *name;
    int64_t min, max;
};

static const struct number_option numbers[] = {
    {OPT_PRODUCERS, "producers", 1, BENCH_THREADS_MAX},
    {OPT_CONSUMERS, "consumers", 1, BENCH_THREADS_MAX},
    {OPT_CLIENTS, "clients", 1, BENCH_THREADS_MAX},
    {OPT_SIZE, "size", 0, 1 << 30},
    {OPT_KEYS, "keys", 0, INT64_MAX},
    {OPT_RATE, "rate", 1, 1000000000},
    {OPT_COUNT, "count", 1, INT64_MAX},
    {OPT_DURATION, "duration-s", 1, 1000000},
    {OPT_WARM_UP, "warm-up-ms", 0, 3600000},
    {OPT_LINGER, "linger-ms", 0, 3600000},
    {OPT_BATCH, "batch-bytes", 1, 1 << 30},
    {OPT_WINDOW, "window-bytes", 1, INT64_MAX},
    {OPT_FETCH, "fetch-bytes", 1, 1 << 30},
    {OPT_PREFETCH, "prefetch-bytes", 1, INT64_MAX},
};

static void set_number(struct bench *b, int option, int64_t value)
{
    switch (option) {
    case OPT_PRODUCERS:
        b->producers = value;
        break;
    case OPT_CONSUMERS:
        b->consumers = value;
        break;
    case OPT_CLIENTS:
        b->clients = value;
        break;
    case OPT_SIZE:
        b->size = value;
        break;
    case OPT_KEYS:
        b->keys = value;
        break;
    case OPT_RATE:
        b->rate = value;
        break;
    case OPT_COUNT:
        b->count = value;
        break;
    case OPT_DURATION:
        b->duration_s = value;
        break;
    case OPT_WARM_UP:
        b->warm_up_ms = value;
        break;
    case OPT_LINGER:
        b->producer.linger_ms = (uint32_t)value;
        break;
    case OPT_BATCH:
        b->producer.batch_bytes = (uint32_t)value;
        break;
    case OPT_WINDOW:
        b->producer.window_bytes = (uint64_t)value;
        break;
    case OPT_FETCH:
        b->consumer.fetch_bytes = (uint32_t)value;
        break;
    default:
        b->consumer.prefetch_bytes = (uint64_t)value;
        break;
    }
}

/* Handle one option. Returns false after printing a usage error. */
static bool take_option(struct bench *b, struct output *outputs, int option, const char *value)
{
    for (size_t i = 0; i < countof(numbers); i++) {
        int64_t number;
        if (numbers[i].option == option) {
            if (!cli_number(b->cli, numbers[i].name, value, numbers[i].min, numbers[i].max,
                            &number)) {
                return false;
            }
            set_number(b, option, number);
            return true;
        }
    }

    switch (option) {
    case OPT_NO_IDEMPOTENCE:
        b->producer.idempotence = STI_IDEMPOTENCE_OFF;
        return true;
    case OPT_ONE:
        b->one_at_a_time = true;
        return true;
    case OPT_ACKS:
        b->producer.acks = cli_acks(b->cli, value);
        return b->producer.acks >= 0;
    case OPT_COMPRESSION:
        b->producer.codec = cli_word(b->cli, "compression", value, cli_codec_words);
        return b->producer.codec >= 0;
    default:
        outputs[option == OPT_HISTOGRAM ? OUTPUT_HISTOGRAM : OUTPUT_TIMELINE].path = value;
        return true;
    }
}

/* Check the combination of options. Returns CLI_OK, or CLI_USAGE after printing the error. */
static int check(const struct bench *b, const struct output *outputs)
{
    if (!cli_topic_given(b->cli)) {
        return CLI_USAGE;
    }
    if (b->producers > 0 && b->count < 0 && b->duration_s < 0) {
        return cli_usage(b->cli, "--count or --duration-s is missing");
    }
    if (b->kind == BENCH_LATENCY && b->rate == 0 && !b->one_at_a_time) {
        return cli_usage(b->cli, "--rate or --one-at-a-time is missing: at which load?");
    }
    if (b->one_at_a_time && (b->rate > 0 || b->kind != BENCH_LATENCY)) {
        return cli_usage(b->cli, "--one-at-a-time goes with latency only, and without --rate");
    }

    if (outputs[OUTPUT_TIMELINE].path != NULL && b->duration_s < 0) {
        return cli_usage(b->cli, "--timeline needs --duration-s");
    }
    if (b->kind == BENCH_END_TO_END && b->size < BENCH_STAMP_BYTES) {
        return cli_usage(b->cli, "--size: at least %d bytes, which hold the time it was due",
                         BENCH_STAMP_BYTES);
    }

    return CLI_OK;
}

/* The four commands share this table. Their help texts describe the options that apply. */
static const struct cli_option options[] = {
    CLI_TOPIC_OPTIONS_WITH(NULL),
    {"clients", "N", OPT_CLIENTS, NULL},
    {"count", "N", OPT_COUNT, NULL},
    {"histogram", "F", OPT_HISTOGRAM, NULL},
    {"consumers", "N", OPT_CONSUMERS, NULL},
    {"fetch-bytes", "B", OPT_FETCH, NULL},
    {"prefetch-bytes", "B", OPT_PREFETCH, NULL},
    {"producers", "N", OPT_PRODUCERS, NULL},
    {"size", "B", OPT_SIZE, NULL},
    {"keys", "N", OPT_KEYS, NULL},
    {"rate", "N", OPT_RATE, NULL},
    {"duration-s", "N", OPT_DURATION, NULL},
    {"warm-up-ms", "N", OPT_WARM_UP, NULL},
    {"one-at-a-time", NULL, OPT_ONE, NULL},
    {"acks", "A", OPT_ACKS, NULL},
    {"compression", "C", OPT_COMPRESSION, NULL},
    {"linger-ms", "N", OPT_LINGER, NULL},
    {"batch-bytes", "B", OPT_BATCH, NULL},
    {"window-bytes", "B", OPT_WINDOW, NULL},
    {"no-idempotence", NULL, OPT_NO_IDEMPOTENCE, NULL},
    {"timeline", "F", OPT_TIMELINE, NULL},
    {0},
};

/* Return true if an option applies to this kind of run. */
static bool applies(enum bench_kind kind, int option)
{
    bool of_consumers = option == OPT_CONSUMERS || option == OPT_FETCH || option == OPT_PREFETCH;
    bool of_both = option == OPT_CLIENTS || option == OPT_COUNT || option == OPT_HISTOGRAM;
    return of_both || kind == BENCH_END_TO_END || of_consumers == (kind == BENCH_CONSUME);
}

static const char *option_name(int option)
{
    for (size_t i = 0; options[i].name != NULL; i++) {
        if (options[i].code == option) {
            return options[i].name;
        }
    }
    return "";
}

static int measure(struct bench *b, struct output *outputs)
{
    if (outputs[OUTPUT_TIMELINE].path != NULL) {
        b->timeline = calloc((size_t)b->duration_s * BENCH_INTERVALS_PER_S, sizeof *b->timeline);
        if (b->timeline == NULL) {
            return cli_error(STI_E_NO_MEMORY, NULL);
        }
    }

    if (cli_connect(b->cli) != CLI_OK || outputs_open(outputs) != CLI_OK) {
        return CLI_FAILED;
    }

    int rc = bench_run(b);
    if (rc != STI_OK) {
        (void)cli_error(rc, &b->err);
    }

    /* A run that failed after its start still reports what it has measured. */
    if (b->started && b->cli->json) {
        cli_print_json(report(b));
    } else if (b->started) {
        print_text(b);
    }

    int written = outputs_write(b, outputs);

    if (cli_interrupted) {
        return CLI_INTERRUPTED;
    }
    return rc == STI_OK ? written : CLI_FAILED;
}

static int run_kind(enum bench_kind kind, struct cli *cli, int argc, char **argv)
{
    struct output outputs[OUTPUTS] = {[OUTPUT_HISTOGRAM] = {.write = write_histograms},
                                      [OUTPUT_TIMELINE] = {.write = write_timeline}};
    int status = CLI_FAILED, option;

    struct bench *b = xcalloc(1, sizeof *b);

    b->cli = cli;
    b->kind = kind;
    b->producers = kind != BENCH_CONSUME;
    b->consumers = kind == BENCH_CONSUME || kind == BENCH_END_TO_END;
    b->clients = 1;
    b->size = 1024;
    b->count = b->duration_s = -1;
    sti_producer_config_init(&b->producer);
    sti_consumer_config_init(&b->consumer);

    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        if (!applies(kind, option)) {
            status = cli_usage(cli, "--%s does not apply to this command", option_name(option));
            break;
        }

        if (!take_option(b, outputs, option, optarg)) {
            status = CLI_USAGE;
            break;
        }
    }

    if (option == -1) {
        b->topic = cli->topic;
        status = check(b, outputs);
        if (status == CLI_OK) {
            status = measure(b, outputs);
        }
    }

    free(b->timeline);
    free(b);
    return status;
}

static int run_produce(struct cli *cli, int argc, char **argv)
{
    return run_kind(BENCH_PRODUCE, cli, argc, argv);
}

static int run_consume(struct cli *cli, int argc, char **argv)
{
    return run_kind(BENCH_CONSUME, cli, argc, argv);
}

static int run_latency(struct cli *cli, int argc, char **argv)
{
    return run_kind(BENCH_LATENCY, cli, argc, argv);
}

static int run_end_to_end(struct cli *cli, int argc, char **argv)
{
    return run_kind(BENCH_END_TO_END, cli, argc, argv);
}

#define COMMON_HELP                                                                                \
    "  --topic T             the topic, also as the first argument; it must exist\n"               \
    "  --clients N           connections; the producers and consumers share them (default 1)\n"    \
    "  --histogram F         write all latencies to the file F, as JSON\n"
#define RATE_HELP                                                                                  \
    "  --rate N              records per second, of all producers (default: unlimited)\n"
#define PRODUCER_HELP                                                                              \
    "  --producers N         number of producers (default 1); each writes to one partition, and\n" \
    "                        several share one if the topic has fewer than N\n"                    \
    "  --size B              incompressible bytes of a record (default 1024)\n"                    \
    "  --keys N              each record has one of N keys, at random (default 0: no key)\n"       \
    "  --count N             stop after N records\n"                                               \
    "  --duration-s N        stop after N seconds\n"                                               \
    "  --warm-up-ms N        records that were due in the first N ms are not measured (default "   \
    "0)\n"                                                                                         \
    "  --acks A              none, leader or quorum (default quorum)\n"                            \
    "  --compression C       none, gzip, snappy, lz4 or zstd (default none)\n"                     \
    "  --linger-ms N, --batch-bytes B, --window-bytes B    as in libstreamit\n"                    \
    "  --no-idempotence      send without a producer id; only acks quorum uses one\n"              \
    "  --timeline F          write a JSON line to the file F for every 10 ms: how many records\n"  \
    "                        were due in it, and the longest time to an ack in ms\n"
#define CONSUMER_HELP                                                                              \
    "  --consumers N         number of consumers, which share the partitions (default 1)\n"        \
    "  --fetch-bytes B, --prefetch-bytes B                 as in libstreamit\n"

const struct cli_command cli_bench_produce = {
    "bench produce", "how fast records are written",
    COMMON_HELP RATE_HELP PRODUCER_HELP
    "\nExample:\n  streamit bench produce --topic t --size 100 --count 5000000 --acks leader\n",
    run_produce, options};

const struct cli_command cli_bench_consume = {
    "bench consume", "how fast records are read",
    COMMON_HELP CONSUMER_HELP "  --count N             stop after N records, not at the end\n"
                              "\nExample:\n  streamit bench consume --topic t --consumers 4\n",
    run_consume, options};

const struct cli_command cli_bench_latency = {
    "bench latency", "time from send to acknowledgement",
    COMMON_HELP
    "  --rate N              records per second, of all producers (required, or --one-at-a-time)\n"
    "  --one-at-a-time       send a record when the last one is acknowledged\n" PRODUCER_HELP
    "\nWith --rate, the latency of a record is measured from the time at which it should be sent, "
    "so\n"
    "a stall shows in every record that it delays.\n"
    "\nExample:\n  streamit bench latency --topic t --rate 20000 --duration-s 10 --acks leader\n",
    run_latency, options};

const struct cli_command cli_bench_end_to_end = {
    "bench end-to-end", "time from send to a waiting consumer",
    COMMON_HELP RATE_HELP PRODUCER_HELP CONSUMER_HELP
    "\nFails if an acknowledged record does not arrive. Each record contains its time, so only "
    "one\n"
    "such run can write to a topic at a time.\n"
    "\nExample:\n"
    "  streamit bench end-to-end --topic t --rate 20000 --duration-s 10 --acks leader\n",
    run_end_to_end, options};
