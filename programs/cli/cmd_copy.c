/* cmd_copy.c -- `streamit copy`: copies the records of a topic to another one, exactly once.
 *
 * One thread is a member of the group and a transactional producer. Each transaction has the copies
 * of some polls, and the offsets after them. It is committed after --commit-interval, before a
 * partition is revoked, and at the end. An abort moves the consumer back to its committed offsets,
 * so the next transaction copies the same records again.
 *
 * A transaction is always begun, because an empty one costs nothing.
 *
 * Temporary errors are warnings. With --until-end they end the command after --timeout-ms.
 */
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "decoder.h"
#include "lib/base/buffer.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum {
    OPT_TO_TOPIC = CLI_OPT_OWN,
    OPT_GROUP,
    OPT_FROM,
    OPT_UNTIL_END,
    OPT_KEEP_PARTITIONS,
    OPT_INTERVAL,
    OPT_ID,
    OPT_COMPRESSION,
    TRANSACTION_TIMEOUT_MS = 10000,
    WINDOW_BYTES = 4 << 20, /* a commit waits for these, which must take less than the timeout */
    POLL_MS = 100
};

struct copy {
    struct cli *cli;
    struct cli_source source;
    struct sti_assigned from;
    const char *to_topic;
    const char *id; /* --transactional-id; NULL: not given */
    bool keep_partitions;
    int64_t interval_ms;
    struct sti_producer_config config;
    struct sti_producer *producer;
    struct sti_producer_topic *target;
    struct sti_consumer *consumer;
    struct cli_decoder decoder;
    struct serde_reader reader;
    bool has_subject[SERDE_PARTS]; /* the target has one for its keys, and for its values */
    struct buffer headers;         /* struct sti_record_header, of one record */
    size_t assigned;               /* partitions that this member has */
    struct {
        uint64_t records, bytes;
        uint64_t since_us;   /* when it got its first record */
    } open;                  /* the current transaction */
    uint64_t records, bytes; /* committed; the progress line reads them */
    uint64_t started_us, committed_us;
    uint64_t failing_us; /* the first abort since the last commit; 0: none */
    struct histogram latency_us;
    struct sti_err failure; /* ends the command unless its code is STI_OK */
};

/* ---- transactions ---------------------------------------------------------------------------- */

static void fail(struct copy *c, const struct sti_err *err)
{
    if (c->failure.code == STI_OK) {
        c->failure = *err;
    }
}

/* Return true after a warning if a call should be repeated. The library has already retried it for
 * --timeout-ms. */
static bool retries(const struct copy *c, int rc, const struct sti_err *err)
{
    bool retriable = rc != STI_OK && sti_transaction_remedy(err) == STI_REMEDY_RETRY;
    if (!retriable || c->source.until_end || cli_interrupted) {
        return false;
    }

    cli_line(stderr, "warning: still waiting: %s", err->msg);
    return true;
}

static void begin(struct copy *c)
{
    struct sti_err err;
    int rc;

    do {
        rc = sti_producer_begin(c->producer, &err);
    } while (retries(c, rc, &err));

    if (rc != STI_OK) {
        fail(c, &err);
    }
}

/* Abort after an error. If its cause is temporary, continue at the committed offsets. */
static void recover(struct copy *c, const struct sti_err *cause)
{
    struct sti_err err;
    uint64_t now = cli_now_us();
    int rc;

    c->open.records = c->open.bytes = 0;
    c->failing_us = c->failing_us != 0 ? c->failing_us : now;
    if (cause->code != STI_E_MUST_ABORT ||
        (c->source.until_end && now - c->failing_us > c->cli->timeout_ms * UINT64_C(1000))) {
        fail(c, cause); /* closing the producer aborts */
        return;
    }

    cli_line(stderr, "warning: a transaction is aborted, and will be repeated: %s", cause->msg);
    do {
        rc = sti_producer_abort(c->producer, c->consumer, &err);
    } while (retries(c, rc, &err));

    if (rc != STI_OK) {
        fail(c, &err);
        return;
    }

    for (int32_t p = 0; c->source.until_end && p < c->source.partition_count; p++) {
        (void)sti_consumer_resume(c->consumer, c->source.topic, p, NULL); /* see cli_rewind */
    }
    begin(c);
}

/* Commit the copies together with the consumer's positions. */
static void commit(struct copy *c)
{
    struct sti_err err;
    int rc;

    do {
        rc = sti_producer_send_offsets(c->producer, c->consumer, NULL, 0, &err);
    } while (retries(c, rc, &err));

    if (rc == STI_OK) {
        do {
            rc = sti_producer_commit(c->producer, &err);
        } while (retries(c, rc, &err));
    }

    if (rc != STI_OK) {
        recover(c, &err);
        return;
    }

    if (c->open.records > 0) {
        c->committed_us = cli_now_us();
        histogram_record(&c->latency_us, c->committed_us - c->open.since_us);
    }

    __atomic_fetch_add(&c->records, c->open.records, __ATOMIC_RELAXED);
    __atomic_fetch_add(&c->bytes, c->open.bytes, __ATOMIC_RELAXED);
    c->open.records = c->open.bytes = c->failing_us = 0;
    begin(c);
}

static bool has_copies(const struct copy *c)
{
    return c->open.records > 0 && c->failure.code == STI_OK;
}

/* After STI_REBALANCE_LOST the next commit fails, and the transaction is repeated. */
static void on_rebalance(void *arg, enum sti_rebalance what, const struct sti_assigned *partitions,
                         size_t count)
{
    struct copy *c = arg;
    (void)partitions;

    if (what == STI_REBALANCE_REVOKED && has_copies(c)) {
        commit(c);
    }
    c->assigned = what == STI_REBALANCE_ASSIGNED ? c->assigned + count : c->assigned - count;
}

/* ---- records --------------------------------------------------------------------------------- */

/* Refuse a key or value that the target's consumers could not decode. */
static int schemas_check(struct copy *c, int32_t partition, const struct sti_record *record,
                         struct sti_err *err)
{
    serde_reader_start(&c->reader, record);

    for (int which = 0; which < SERDE_PARTS; which++) {
        const char *name = expression_subject_names[which];
        const struct serde_part *part =
            c->has_subject[which] ? serde_reader_part(&c->reader, (enum expression_subject)which)
                                  : NULL;
        if (part == NULL || part->data == NULL || part->is_json) {
            continue;
        }

        const struct sti_err *outage = serde_reader_outage(&c->reader);
        if (outage != NULL) {
            return sti_err_set(err, outage->code, "%s", outage->msg);
        }
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%.40s-%d, offset %lld: the %s fits no schema of %.40s. "
                           "`streamit consume | streamit produce` encodes JSON, and "
                           "--schema-registry '' copies any bytes",
                           c->source.topic, partition, (long long)record->offset, name,
                           c->to_topic);
    }
    return STI_OK;
}

static int send_copy(struct copy *c, int32_t partition, const struct sti_record *record,
                     struct sti_err *err)
{
    const uint8_t *pos = record->headers, *value;
    struct sti_record_header header;
    int64_t len;

    c->headers.len = 0;
    for (uint32_t i = 0; i < record->header_count; i++) {
        if (sti_record_header_next(&pos, record->headers + record->headers_len, &header.name,
                                   &header.name_len, &value, &len) != STI_OK) {
            return sti_err_set(err, STI_E_DATA_LOSS, "%s-%d: offset %lld has a malformed header",
                               c->source.topic, partition, (long long)record->offset);
        }

        header.value = len < 0 ? NULL : value;
        header.value_len = len < 0 ? 0 : (uint32_t)len;
        cli_buffer_add(&c->headers, &header, sizeof header);
    }

    const struct sti_producer_record copy = {
        .partition = c->keep_partitions ? partition : STI_PARTITION_ANY,
        .key = record->key,
        .key_len = record->key_len,
        .value = record->value,
        .value_len = record->value_len,
        .timestamp_ms = record->timestamp,
        .headers = (const struct sti_record_header *)(const void *)c->headers.data,
        .header_count = record->header_count};

    if (c->open.records++ == 0) {
        c->open.since_us = cli_now_us();
    }

    c->open.bytes += record->key_len + (uint64_t)record->value_len;
    return sti_producer_send(c->target, &copy, err);
}

static void send_copies(struct copy *c, const struct sti_records *records)
{
    struct sti_err err;
    size_t count = cli_source_before_end(&c->source, records);
    int rc = STI_OK;

    if (records->lost_from >= 0) {
        cli_warn_lost(records);
    }

    for (size_t i = 0; rc == STI_OK && i < count; i++) {
        rc = schemas_check(c, records->partition, &records->records[i], &err);
        if (rc == STI_OK) {
            rc = send_copy(c, records->partition, &records->records[i], &err);
        }
    }

    if (rc == STI_OK && count < records->count) {
        rc = cli_rewind(c->consumer, records, count, &err);
    }
    if (rc != STI_OK) {
        recover(c, &err);
    }
}

/* Check --until-end after an empty poll. Returns true if the group has reached the end. */
static bool at_end(struct copy *c)
{
    struct sti_err err;
    bool caught_up = false;
    if (!has_copies(c) && cli_source_caught_up(c->cli, &c->source, 1, &caught_up, &err) != STI_OK) {
        fail(c, &err);
    } else if (!caught_up && (has_copies(c) || c->assigned > 0)) {
        commit(c); /* also without copies: markers and aborted records move the positions */
    }
    return caught_up;
}

static void copy_records(struct copy *c)
{
    struct sti_records records;
    struct sti_err err;
    bool ended = false;
    while (!ended && !cli_interrupted && c->failure.code == STI_OK) {
        int rc =
            sti_consumer_poll(c->consumer, (uint32_t)MIN(c->interval_ms, POLL_MS), &records, &err);

        if (c->failure.code != STI_OK) { /* in on_rebalance */
            break;
        }

        if (rc == STI_OK) {
            send_copies(c, &records);
        } else if (rc == STI_E_WOULD_BLOCK) {
            ended = c->source.until_end && at_end(c);
        } else if (rc == STI_E_THROTTLED && (records.flags & STI_RECORDS_IN_LINE) != 0) {
            cli_line(stderr, "warning: still waiting: %s", err.msg);
        } else if (!retries(c, rc, &err)) {
            fail(c, &err);
        }

        if (has_copies(c) && cli_now_us() - c->open.since_us >= (uint64_t)c->interval_ms * 1000u) {
            commit(c);
        }
    }

    if (has_copies(c)) {
        commit(c);
    }
}

/* ---- starting and stopping ------------------------------------------------------------------- */

static int producer_open(struct copy *c, struct sti_err *err)
{
    c->config.transaction_timeout_ms = TRANSACTION_TIMEOUT_MS;
    c->config.delivery_timeout_ms = c->cli->timeout_ms;
    c->config.window_bytes = WINDOW_BYTES;

    int rc = sti_producer_new(&c->producer, c->cli->client, &c->config, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = sti_producer_topic_open(&c->target, c->producer, c->to_topic, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (c->keep_partitions &&
        sti_producer_topic_partitions(c->target) < c->source.partition_count) {
        return sti_err_set(err, STI_E_UNKNOWN_PARTITION,
                           "--keep-partitions: topic %s has %d partitions, but topic %s only %d",
                           c->source.topic, c->source.partition_count, c->to_topic,
                           sti_producer_topic_partitions(c->target));
    }

    return sti_producer_begin(c->producer, err);
}

static int consumer_open(struct copy *c, struct sti_err *err)
{
    struct sti_consumer_config config;
    struct sti_subscription subscription;

    sti_consumer_config_init(&config);
    config.timeout_ms = c->cli->timeout_ms;

    sti_subscription_init(&subscription);
    subscription.group = c->source.group;
    subscription.topics = &c->source.topic;
    subscription.topic_count = 1;
    subscription.instance_id = c->id; /* after a restart, replace the old member at once */
    subscription.start_offset = c->from.offset;
    subscription.start_timestamp_ms = c->from.timestamp_ms;
    subscription.commit_interval_ms = 0; /* offsets are committed only in the transaction */
    subscription.on_rebalance = on_rebalance;
    subscription.arg = c;

    int rc = sti_consumer_new(&c->consumer, c->cli->client, &config, NULL, 0, err);
    if (rc != STI_OK) {
        return rc;
    }
    return sti_consumer_subscribe(c->consumer, &subscription, err);
}

/* Find out whether the target has subjects. */
static int subjects_find(struct copy *c, struct sti_err *err)
{
    const struct registry_module *module;
    struct registry *registry;

    int rc = cli_decoder_registry(&c->decoder, &module, &registry, err);
    for (int which = 0; rc == STI_OK && which < SERDE_PARTS; which++) {
        char subject[512];
        (void)snprintf(subject, sizeof subject, "%s-%s", c->to_topic,
                       expression_subject_names[which]);

        rc = module->latest(registry, subject, &(uint32_t){0}, err);
        c->has_subject[which] = rc == STI_OK;
        rc = rc == STI_E_NOT_FOUND ? STI_OK : rc;
    }
    if (rc != STI_OK && rc != STI_E_UNSUPPORTED) {
        return sti_err_wrap(err, rc,
                            "the target may have a schema (--schema-registry '' ignores it)");
    }

    c->reader = cli_decoder_reader(&c->decoder);
    c->reader.needs_certainty = true;
    serde_reader_set_topic(&c->reader, c->to_topic);
    return STI_OK;
}

/* Open both sides of the copy. The caller closes them, also after an error. */
static int copy_open(struct copy *c, struct sti_err *err)
{
    int rc = cli_source_look_up(c->cli, &c->source, err);
    if (rc == STI_OK) {
        rc = subjects_find(c, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    rc = producer_open(c, err);
    if (rc != STI_OK) {
        return rc;
    }
    return consumer_open(c, err);
}

static int copy_run(struct copy *c)
{
    struct sti_err err;
    char id[256];
    uint64_t random = cli_real_us();

    (void)!getentropy(&random, sizeof random);

    /* Copies of one group must have different ids, or they would fence each other. */
    snprintf(id, sizeof id, "copy-%.200s-%016llx", c->source.group, (unsigned long long)random);
    c->config.transactional_id = c->id != NULL ? c->id : id;
    cli_set_exit_summary(c->cli, "copied");

    if (copy_open(c, &err) != STI_OK) {
        fail(c, &err);
    }

    cli_enable_graceful_stop();
    c->started_us = c->committed_us = cli_now_us();
    struct cli_progress *progress = cli_progress_start("copied", &c->records, &c->bytes);
    copy_records(c);
    sti_producer_close(c->producer, MIN(c->cli->timeout_ms, TRANSACTION_TIMEOUT_MS));
    sti_consumer_close(c->consumer);

    bool failed = c->failure.code != STI_OK;
    if (!failed) {
        cli_await_markers(c->cli, c->config.transactional_id);
    }

    cli_progress_stop(progress);
    if (failed) {
        (void)cli_error(c->failure.code, &c->failure);
    }

    struct cli_summary summary = {.verb = "copied",
                                  .records = c->records,
                                  .bytes = c->bytes,
                                  .errors = failed ? 1 : 0,
                                  .seconds = (double)(c->committed_us - c->started_us) / 1e6,
                                  .latency_us = &c->latency_us};
    cli_print_summary(c->cli, &summary);

    if (cli_interrupted) {
        return CLI_INTERRUPTED;
    }
    return failed ? CLI_FAILED : CLI_OK;
}

/* ---- options --------------------------------------------------------------------------------- */

/* Handle one option. Returns false after printing a usage error. */
static bool take_option(struct copy *c, int option, const char *value)
{
    switch (option) {
    case OPT_TO_TOPIC:
        c->to_topic = value;
        return true;
    case OPT_GROUP:
        c->source.group = value;
        return true;
    case OPT_FROM:
        return cli_start(c->cli, "from", value, &c->from);
    case OPT_UNTIL_END:
        c->source.until_end = true;
        return true;
    case OPT_KEEP_PARTITIONS:
        c->keep_partitions = true;
        return true;
    case OPT_INTERVAL:
        return cli_quantity(c->cli, "commit-interval", "ms", value, 1, TRANSACTION_TIMEOUT_MS / 2,
                            &c->interval_ms);
    case OPT_ID:
        c->id = value;
        return true;
    case OPT_COMPRESSION:
        c->config.codec = cli_word(c->cli, "compression", value, cli_codec_words);
        return c->config.codec >= 0;
    default:
        return cli_decoder_option(&c->decoder, option, value);
    }
}

/* Returns CLI_CONTINUE or the exit status. */
static int parse(struct copy *c, int argc, char **argv)
{
    int status, option;

    while ((option = cli_next_option(c->cli, argc, argv, &status)) >= 0) {
        if (!take_option(c, option, optarg)) {
            return CLI_USAGE;
        }
    }

    if (option == CLI_MUST_EXIT) {
        return status;
    }
    if (!cli_topic_given(c->cli)) {
        return CLI_USAGE;
    }

    c->source.topic = c->cli->topic;
    if (c->to_topic == NULL || c->source.group == NULL) {
        return cli_usage(c->cli, "%s is missing", c->to_topic == NULL ? "--to-topic" : "--group");
    }

    return strcmp(c->to_topic, c->source.topic) == 0
               ? cli_usage(c->cli, "--topic and --to-topic must differ")
               : CLI_CONTINUE;
}

static int run(struct cli *cli, int argc, char **argv)
{
    struct copy *c = xcalloc(1, sizeof *c);

    c->cli = cli;
    c->from = (struct sti_assigned){.offset = STI_START_BEGINNING, .timestamp_ms = -1};
    c->interval_ms = 100;
    c->decoder.is_strict = true;
    sti_producer_config_init(&c->config);

    int status = parse(c, argc, argv);
    if (status == CLI_CONTINUE) {
        status = cli_decoder_open(cli, &c->decoder);
        if (status == CLI_OK) {
            status = cli_connect(cli) == CLI_OK ? copy_run(c) : CLI_FAILED;
        }
    }

    serde_reader_fini(&c->reader);
    cli_decoder_close(&c->decoder);
    free(c->source.ends);
    free(c->headers.data);
    free(c);
    return status;
}

static const struct cli_option copy_options[] = {
    CLI_TOPIC_OPTIONS,
    {"to-topic", "U", OPT_TO_TOPIC, "an existing topic to write to, in the same cluster"},
    {"group", "G", OPT_GROUP,
     "the consumer group that stores how far the copy has come; use another group for each target "
     "topic"},
    {"from", "W", OPT_FROM,
     CLI_START_HELP " (default beginning). It applies if the topic is new to the group"},
    {"until-end", NULL, OPT_UNTIL_END,
     "stop at what was the end when the command started, or before a transaction that was open "
     "then"},
    {"keep-partitions", NULL, OPT_KEEP_PARTITIONS,
     "send each record to the partition that it had, which keeps the order of all records "
     "(default: hash of the key)"},
    {"commit-interval", "D", OPT_INTERVAL, "time between commits, at most 5s (default 100ms)"},
    {"transactional-id", "ID", OPT_ID,
     "a name for this process. After a crash, a copy with the same name continues at once; others "
     "wait for about 10 s (default: copy-GROUP- and a random number)"},
    {"compression", "C", OPT_COMPRESSION, "none, gzip, snappy, lz4 or zstd (default none)"},
    CLI_REGISTRY_OPTIONS(
        "if the target has a subject in this registry, records without its schemas are "
        "refused (default: the cluster's own; '': none)"),
    {0},
};
const struct cli_command cli_copy = {
    "copy", "copy a topic to another, each record exactly once",
    "Keys, values, headers and timestamps are kept. Records and offsets are committed in one "
    "transaction, so a consumer of committed records gets each copy once, also after a crash. Run "
    "the command again to continue. Several copies with the same group share the partitions.\n"
    "With --until-end, an outage of --timeout-ms is an error. Otherwise the command warns and "
    "keeps trying.\n"
    "A summary follows on standard error; with --json it is the last line of standard output. Its "
    "latency is the time from the first record of a transaction to its commit.\n\n"
    "Example:\n"
    "  streamit copy orders --to-topic archive --group archiver --until-end\n",
    run, copy_options};
