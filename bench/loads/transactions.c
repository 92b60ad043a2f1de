/* transactions.c -- the loads of transactions.py, with libstreamit and records of 1 KB.
 *
 *     raw_transactions MODE SERVERS TOPIC ID N
 *
 *     loop     transactions of one record for N ms; the partitions take turns
 *     held     the same, and each stays open for 10 ms
 *     visible  like loop, but measures from the commit until a waiting consumer has the record
 *     bulk     N records at full speed, with a commit every 100 ms
 *     stream   the same with one commit at the end
 *     fill     N records in transactions of 250; every 100th is aborted
 *     read     read N records; ID is "committed" or "uncommitted"
 *     silent   leave a transaction with a timeout of N ms open, and wait for a record behind it
 *
 * ID is the transactional id. With "-", the producer is only idempotent, and flushes instead
 * of a commit. The output is one object:
 *
 *     {"count":N,"aborted":N,"per_s":N,"p50_ms":N,"p99_ms":N,"max_ms":N}
 */
#include <math.h>
#include <stdcountof.h>

#include "../../programs/cli/histogram.h"
#include "../raw.h"
#include "streamit/transactions.h"

enum {
    SIZE = 1024,
    VALUES = 1024, /* different ones */
    WARM_UP = 30,
    PARTITIONS_MAX = 16,
    HELD_US = 10000,
    FILL_RECORDS = 250,
    FILL_ABORT_EVERY = 100,
    WAIT_MS = 30000
};

static const char usage[] =
    "raw_transactions loop|held|visible|bulk|stream|fill|read|silent SERVERS TOPIC ID N";

struct run {
    const char *servers, *topic, *id;
    uint64_t n;
    uint8_t *values;
    struct sti_consumer *consumer;
    struct sti_err err;
    /* The result. */
    double begin_s;
    uint64_t count, aborted;
    struct histogram took_us;
};

struct writer {
    struct sti_producer *producer;
    struct sti_producer_topic *topic;
    bool transactional;
    uint64_t sent;
};

static void check(const struct run *run, int rc)
{
    if (rc != STI_OK) {
        (void)fprintf(stderr, "error: %s: %s\n", sti_status_name(rc), run->err.msg);
        exit(EXIT_FAILURE);
    }
}

static void record_since(struct run *run, double begin_s)
{
    histogram_record(&run->took_us, (uint64_t)((raw_now_s() - begin_s) * 1e6));
}

/* ---- clients; each has its own connections, and lives until the exit ------------------------- */

static struct sti_client *client_new(struct run *run)
{
    struct sti_client_config config;
    struct sti_client *client;

    sti_client_config_init(&config);
    config.servers = run->servers;
    check(run, sti_client_new(&client, &config, &run->err));
    return client;
}

static void on_delivery(void *arg, const struct sti_delivery *delivery)
{
    (void)arg;
    if (delivery->status != STI_OK) {
        (void)fprintf(stderr, "error: %s\n", delivery->err->msg);
        _exit(EXIT_FAILURE);
    }
}

static struct writer writer_new(struct run *run, const char *id, uint32_t timeout_ms)
{
    struct sti_producer_config config;
    struct writer w = {.transactional = strcmp(id, "-") != 0};

    sti_producer_config_init(&config);
    config.transactional_id = w.transactional ? id : NULL;
    config.transaction_timeout_ms = timeout_ms;
    config.on_delivery = w.transactional ? NULL : on_delivery; /* a commit reports failures */
    check(run, sti_producer_new(&w.producer, client_new(run), &config, &run->err));
    check(run, sti_producer_topic_open(&w.topic, w.producer, run->topic, &run->err));
    return w;
}

static void consumer_open(struct run *run, int32_t partitions, int64_t offset, bool uncommitted)
{
    struct sti_consumer_config config;
    struct sti_assigned rows[PARTITIONS_MAX];
    size_t count = 0;
    for (int32_t i = 0; i < partitions && i < PARTITIONS_MAX; i++) {
        rows[count++] = (struct sti_assigned){
            .topic = run->topic, .partition = i, .offset = offset, .timestamp_ms = -1};
    }

    sti_consumer_config_init(&config);
    config.read_uncommitted = uncommitted;
    check(run, sti_consumer_new(&run->consumer, client_new(run), &config, rows, count, &run->err));
}

/* ---- steps ----------------------------------------------------------------------------------- */

static size_t receive(struct run *run)
{
    struct sti_records records = {.struct_size = sizeof records};
    check(run, sti_consumer_poll(run->consumer, WAIT_MS, &records, &run->err));
    return records.count;
}

static void begin(struct run *run, struct writer *w)
{
    check(run, w->transactional ? sti_producer_begin(w->producer, &run->err) : STI_OK);
}

static void send_one(struct run *run, struct writer *w)
{
    const struct sti_producer_record record = {
        .partition = (int32_t)(w->sent % (uint64_t)sti_producer_topic_partitions(w->topic)),
        .value = run->values + w->sent % VALUES * SIZE,
        .value_len = SIZE,
        .timestamp_ms = STI_TIMESTAMP_NOW};

    w->sent++;
    check(run, sti_producer_send(w->topic, &record, &run->err));
}

static void flush(struct run *run, struct writer *w)
{
    check(run, sti_producer_flush(w->producer, WAIT_MS, &run->err));
}

static int commit(struct run *run, struct writer *w)
{
    return w->transactional ? sti_producer_commit(w->producer, &run->err)
                            : sti_producer_flush(w->producer, WAIT_MS, &run->err);
}

static void abort_open(struct run *run, struct writer *w)
{
    check(run, sti_producer_abort(w->producer, NULL, &run->err));
    run->aborted++;
}

static void commit_one(struct run *run, struct writer *w)
{
    begin(run, w);
    send_one(run, w);
    check(run, commit(run, w));
}

/* Return a writer that has its producer id and its connections, and start the clock. */
static struct writer warm_writer(struct run *run)
{
    struct writer w = writer_new(run, run->id, 0);

    for (int i = 0; i < WARM_UP; i++) {
        commit_one(run, &w);
    }

    run->begin_s = raw_now_s();
    return w;
}

static bool has_time(const struct run *run)
{
    return (raw_now_s() - run->begin_s) * 1e3 < (double)run->n;
}

/* ---- modes ----------------------------------------------------------------------------------- */

static void run_loop(struct run *run)
{
    for (struct writer w = warm_writer(run); has_time(run); run->count++) {
        double begin_s = raw_now_s();
        commit_one(run, &w);
        record_since(run, begin_s);
    }
}

static void run_held(struct run *run)
{
    for (struct writer w = warm_writer(run); has_time(run); run->count++) {
        double begin_s = raw_now_s();
        begin(run, &w);
        send_one(run, &w);
        flush(run, &w);
        (void)usleep(HELD_US);

        if (commit(run, &w) != STI_OK) {
            abort_open(run, &w);
        }
        record_since(run, begin_s);
    }
}

/* The topic must be empty. */
static void run_visible(struct run *run)
{
    struct writer w = warm_writer(run);

    consumer_open(run, sti_producer_topic_partitions(w.topic), STI_START_BEGINNING, false);
    for (size_t got = 0; got < WARM_UP;) {
        got += receive(run);
    }

    for (run->begin_s = raw_now_s(); has_time(run); run->count++) {
        commit_one(run, &w);
        double begin_s = raw_now_s();
        (void)receive(run);
        record_since(run, begin_s);
    }
}

static void send_all(struct run *run, double commit_s)
{
    for (struct writer w = warm_writer(run); run->count < run->n;) {
        double due_s = raw_now_s() + commit_s;
        begin(run, &w);

        do {
            send_one(run, &w);
        } while (++run->count < run->n && raw_now_s() < due_s);

        double begin_s = raw_now_s();
        check(run, commit(run, &w));
        record_since(run, begin_s);
    }
}

static void run_bulk(struct run *run)
{
    send_all(run, 0.1);
}

static void run_stream(struct run *run)
{
    send_all(run, HUGE_VAL);
}

/* `count` is the number of committed records. */
static void run_fill(struct run *run)
{
    struct writer w = writer_new(run, run->id, 0);
    for (uint64_t number = 0; w.sent < run->n; number++) {
        begin(run, &w);
        for (int i = 0; i < FILL_RECORDS; i++) {
            send_one(run, &w);
        }

        if (number % FILL_ABORT_EVERY == 1) {
            flush(run, &w);
            abort_open(run, &w);
        } else {
            check(run, commit(run, &w));
            run->count += FILL_RECORDS;
        }
    }
}

static void run_read(struct run *run)
{
    consumer_open(run, 1, STI_START_BEGINNING, strcmp(run->id, "uncommitted") == 0);
    for (run->begin_s = raw_now_s(); run->count < run->n;) {
        run->count += receive(run);
    }
}

/* The topic must be empty, and have one partition. */
static void run_silent(struct run *run)
{
    struct writer silent = writer_new(run, run->id, (uint32_t)run->n);
    struct writer other = writer_new(run, "-", 0);

    consumer_open(run, 1, STI_START_BEGINNING, false);
    begin(run, &silent);
    double begin_s = raw_now_s();
    send_one(run, &silent);
    flush(run, &silent);
    commit_one(run, &other);
    run->count = receive(run);
    record_since(run, begin_s);
}

int main(int argc, char **argv)
{
    static const struct {
        const char *name;
        void (*run)(struct run *run);
    } modes[] = {{"loop", run_loop}, {"held", run_held},     {"visible", run_visible},
                 {"bulk", run_bulk}, {"stream", run_stream}, {"fill", run_fill},
                 {"read", run_read}, {"silent", run_silent}};
    static struct run run;

    for (size_t i = 0; argc == 6 && i < countof(modes); i++) {
        if (strcmp(argv[1], modes[i].name) != 0) {
            continue;
        }

        run = (struct run){.servers = argv[2],
                           .topic = argv[3],
                           .id = argv[4],
                           .n = raw_number(argv[5], UINT32_MAX, usage),
                           .values = raw_buffer((size_t)VALUES * SIZE),
                           .begin_s = raw_now_s()};
        modes[i].run(&run);
        (void)printf("{\"count\":%" PRIu64 ",\"aborted\":%" PRIu64
                     ",\"per_s\":%.1f,\"p50_ms\":%.3f,\"p99_ms\":%.3f,\"max_ms\":%.3f}\n",
                     run.count, run.aborted, (double)run.count / (raw_now_s() - run.begin_s),
                     (double)histogram_quantile(&run.took_us, 0.5) / 1e3,
                     (double)histogram_quantile(&run.took_us, 0.99) / 1e3,
                     (double)run.took_us.max / 1e3);
        _exit(fflush(stdout) == 0 ? EXIT_SUCCESS : EXIT_FAILURE); /* the clients still run */
    }

    raw_usage(usage);
}
