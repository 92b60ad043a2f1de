/* cmd_produce.c -- `streamit produce`: sends records from a file or standard input (input.h), or
 * generated ones.
 *
 * Latency is measured from the time at which a record was due, so that a stalled server shows in
 * it. With --rate that is its scheduled time, otherwise the time at which it was read or generated.
 * A record's `opaque` carries its due time and its size.
 *
 * The first failed record or an interrupt stops the sending. The command then waits for the records
 * that were already sent. With --transactional-id it aborts instead.
 *
 * With --skip-refused, each record has a batch of its own, because a refusal fails a whole batch.
 * `opaque` then points to a struct numbered.
 */
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cli.h"
#include "decoder.h"
#include "input.h"
#include "lib/base/assert.h"
#include "lib/base/escape.h"
#include "lib/base/xalloc.h"
#include "load_generator.h"
#include "recent_schema.h"

enum {
    OPT_PARTITION = CLI_OPT_OWN,
    OPT_FILE,
    OPT_KEY,
    OPT_KEY_FIELD,
    OPT_SEPARATOR,
    OPT_COLUMNS,
    OPT_CSV_SEPARATOR,
    OPT_CSV_VERBATIM,
    OPT_DECIMAL_MARK,
    OPT_DELIMITER,
    OPT_RATE,
    OPT_SIZE,
    OPT_COUNT,
    OPT_DURATION,
    OPT_ACKS,
    OPT_COMPRESSION,
    OPT_LINGER,
    OPT_BATCH,
    OPT_NO_IDEMPOTENCE,
    OPT_NULL_VALUE,
    OPT_FORMAT,
    OPT_HEADER,
    OPT_WHOLE_FILE,
    OPT_KEEP_PARTITIONS,
    OPT_TRANSACTIONAL_ID,
    OPT_TRANSACTION_TIMEOUT,
    OPT_SKIP_REFUSED,
    OPT_KEY_SCHEMA,
    OPT_VALUE_SCHEMA,
    FLUSH_MS = 100
};

struct produce {
    struct cli *cli;
    const char *topic;
    struct input_options input;       /* its path is NULL if --file is not given */
    struct cli_decoder decoder;       /* for its registry */
    const char *schemas[INPUT_PARTS]; /* --key-schema and --value-schema, or NULL */
    bool whole_file, skip_refused;
    int64_t partition, rate, size, count, duration_s;
    struct sti_producer_config config;
    struct sti_producer *producer;
    struct sti_producer_topic *handle;
    /* The poll thread writes these, and the progress line reads them. They are final after the
     * close. */
    uint64_t acked, acked_bytes;
    _Atomic uint64_t failed;
    uint64_t first_due_us, last_ack_us;
    struct histogram latency_us;
    _Atomic int failing, status; /* the first failure; `status` is set once `err` is filled */
    struct sti_err err;
    uint64_t sent;
};

/* The low bits of `opaque` are the size of key and value. The other bits are the due time in
 * microseconds, modulo 4.7 hours, so ages up to half of that are correct. */
enum { SIZE_BITS = 30 };
#define SIZE_MASK ((UINT64_C(1) << SIZE_BITS) - 1)

struct numbered {
    void *opaque;
    uint64_t number; /* of the record in the input, from 1 */
};

static void *opaque_of(uint64_t due_us, size_t size)
{
    return (void *)(uintptr_t)(due_us << SIZE_BITS | (size & SIZE_MASK));
}

static uint64_t opaque_age_us(uint64_t opaque, uint64_t now_us)
{
    uint64_t age = (now_us << SIZE_BITS) - (opaque & ~SIZE_MASK);
    return age > UINT64_MAX / 2 ? 0 : age >> SIZE_BITS; /* 0: acknowledged early */
}

/* Count failed records, and keep the first error. A report and a send may call this concurrently.
 */
static void failed(struct produce *p, int status, const struct sti_err *err, uint64_t count)
{
    int none = STI_OK;

    p->failed += count;
    if (atomic_compare_exchange_strong(&p->failing, &none, status)) {
        p->err = *err;
        p->status = status;
    }
}

static void on_delivery(void *arg, const struct sti_delivery *delivery)
{
    struct produce *p = arg;
    uint64_t now = cli_now_us();

    if (delivery->status != STI_OK) {
        failed(p, delivery->status, delivery->err, delivery->count);
        return;
    }

    if (delivery->lost_end >= 0) {
        fprintf(
            stderr,
            "%swarning: %s-%d: the server has lost acknowledged records, at offsets below %lld; "
            "new records start at %lld\n",
            isatty(STDERR_FILENO) ? "\r\033[K" : "", delivery->topic, delivery->partition,
            (long long)delivery->lost_end, (long long)delivery->base_offset);
    }

    uint64_t bytes = 0;
    for (uint32_t i = 0; i < delivery->count; i++) {
        uint64_t opaque = (uint64_t)(uintptr_t)delivery->opaques[i];
        bytes += opaque & SIZE_MASK;
        histogram_record(&p->latency_us, opaque_age_us(opaque, now));
    }

    p->last_ack_us = now;
    __atomic_fetch_add(&p->acked_bytes, bytes, __ATOMIC_RELAXED);
    __atomic_fetch_add(&p->acked, delivery->count, __ATOMIC_RELAXED);
}

static void on_numbered_delivery(void *arg, const struct sti_delivery *delivery)
{
    struct produce *p = arg;
    struct numbered *record = delivery->opaques[0];
    struct sti_delivery plain = *delivery;
    STI_ASSERT(delivery->count == 1);

    if (delivery->refused_record == 0) {
        char reason[sizeof delivery->err->msg];
        (void)escape_text(reason, sizeof reason, delivery->err->msg, strlen(delivery->err->msg));
        fprintf(stderr, "%swarning: skipped input record %llu: %s\n",
                isatty(STDERR_FILENO) ? "\r\033[K" : "", (unsigned long long)record->number,
                reason);
        p->failed++;
    } else {
        plain.opaques = &record->opaque;
        on_delivery(p, &plain);
    }

    free(record);
}

static int send_numbered(const struct produce *p, struct sti_producer_record record,
                         struct sti_err *err)
{
    struct numbered *numbered = xmalloc(sizeof *numbered);

    *numbered = (struct numbered){record.opaque, p->sent + 1};
    record.opaque = numbered;

    int rc = sti_producer_send(p->handle, &record, err);
    if (rc != STI_OK) {
        free(numbered);
    }
    return rc;
}

/* Send one record, and record a failure. */
static int send_one(struct produce *p, struct sti_producer_record *record, uint64_t due_us)
{
    struct sti_err err;

    record->opaque = opaque_of(due_us, record->key_len + record->value_len);
    if (p->first_due_us == 0) {
        p->first_due_us = due_us;
    }

    int rc = p->skip_refused ? send_numbered(p, *record, &err)
                             : sti_producer_send(p->handle, record, &err);
    if (rc == STI_OK) {
        p->sent++;
    } else {
        failed(p, rc, &err, 1);
    }
    return rc;
}

/* Return true if another record should be sent. */
static bool should_send(const struct produce *p, uint64_t started_us)
{
    if (cli_interrupted || p->status != STI_OK) {
        return false;
    }
    if (p->count >= 0 && p->sent >= (uint64_t)p->count) {
        return false;
    }
    return p->duration_s < 0 || cli_now_us() < started_us + (uint64_t)p->duration_s * 1000000u;
}

/* With --rate, wait until the next record is due. Returns false if the run ends first. */
static bool await_due(const struct produce *p, uint64_t started_us, uint64_t *due_us)
{
    if (p->rate <= 0) {
        *due_us = cli_now_us();
        return true;
    }

    *due_us = load_due_us(started_us, p->sent, (double)p->rate);
    if (p->duration_s >= 0 && *due_us >= started_us + (uint64_t)p->duration_s * 1000000u) {
        load_wait(started_us + (uint64_t)p->duration_s * 1000000u);
        return false;
    }

    load_wait(*due_us);
    return !cli_interrupted;
}

/* Random bytes must not get among records with a schema. */
static int generated_check(const struct produce *p, struct sti_err *err)
{
    const struct input_options *in = &p->input;
    uint32_t id = 0;

    int rc = in->find_schema != NULL ? in->find_schema(in->arg, INPUT_VALUE, &id, err) : STI_OK;
    if (rc == STI_OK && id != 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "the topic has a schema (--schema-registry '' ignores it), but --size "
                           "generates random bytes");
    }
    return rc == STI_OK && in->check_raw != NULL ? in->check_raw(in->arg, INPUT_VALUE, err) : rc;
}

/* Send generated records of --size incompressible bytes. */
static void produce_generated(struct produce *p)
{
    size_t key_len = p->input.key != NULL ? strlen(p->input.key) : 0;
    struct load_values values;
    struct sti_err err;

    int rc = generated_check(p, &err);
    if (rc == STI_OK) {
        rc = load_values_init(&values, (size_t)p->size, &err);
    }
    if (rc != STI_OK) {
        failed(p, rc, &err, 1);
        return;
    }

    uint64_t started = cli_now_us(), due_us; /* the time to make the values is no latency */
    while (should_send(p, started) && await_due(p, started, &due_us)) {
        struct sti_producer_record record = {.partition = (int32_t)p->partition,
                                             .key = p->input.key,
                                             .key_len = key_len,
                                             .value = load_values_next(&values),
                                             .value_len = values.size,
                                             .timestamp_ms = STI_TIMESTAMP_NOW,
                                             .headers = p->input.headers,
                                             .header_count = p->input.header_count};
        if (send_one(p, &record, due_us) != STI_OK) {
            break;
        }
    }

    load_values_fini(&values);
}

static int partition_check(const struct produce *p, int64_t partition, struct sti_err *err)
{
    int32_t count = sti_producer_topic_partitions(p->handle);
    return partition < count ? STI_OK
                             : sti_err_set(err, STI_E_UNKNOWN_PARTITION,
                                           "topic %s has %d partition%s; there is no partition %d",
                                           p->topic, count, count == 1 ? "" : "s", (int)partition);
}

/* Warn of the columns of a CSV file that were not checked, and of the rows that were not sent. */
static void csv_review(const struct csv_input *csv)
{
    const char *first = NULL;
    size_t unknown = 0;

    for (size_t i = 0; i < csv->column_count; i++) {
        const struct serde_field *column = &csv->columns[i];
        if (column->is_unknown && column->name[0] != '\0' && unknown++ == 0) {
            first = column->name;
        }
    }

    if (unknown > 0) {
        char more[40];
        (void)snprintf(more, sizeof more, " and %zu more", unknown - 1);
        cli_line(stderr, "warning: the schema lacks the column \"%.60s\"%s: such cells are strings",
                 first, unknown > 1 ? more : "");
    }
    if (csv->empty_row_count > 0) {
        cli_line(stderr, "warning: skipped %llu row%s with only empty cells",
                 (unsigned long long)csv->empty_row_count, csv->empty_row_count == 1 ? "" : "s");
    }
}

static void produce_input(struct produce *p)
{
    struct input input;
    struct sti_err err;
    struct sti_producer_record record;
    uint64_t started = cli_now_us(), due_us;

    /* The size of a compressed batch is checked when the batch is finished. */
    uint64_t record_max = p->config.codec == STI_CODEC_NONE
                              ? sti_producer_topic_message_bytes_max(p->handle)
                              : STI_BATCH_INFLATED_MAX;

    int rc = input_open(&input, &p->input, (size_t)record_max, &err);
    while (rc == STI_OK && should_send(p, started)) {
        rc = input_next(&input, &record, &err);
        if (rc == STI_E_WOULD_BLOCK) {
            rc = STI_OK;
            continue; /* check the stop conditions, then wait again */
        }

        if (rc != STI_OK || !await_due(p, started, &due_us)) {
            break;
        }
        if (p->partition >= 0) {
            record.partition = (int32_t)p->partition;
        }

        rc = partition_check(p, record.partition, &err);
        if (rc != STI_OK) {
            (void)lines_wrap_error(&input.lines, rc, &err);
        } else if (send_one(p, &record, due_us) != STI_OK) {
            break;
        }
    }

    if (rc == STI_E_MESSAGE_TOO_LARGE && p->config.codec == STI_CODEC_NONE) {
        size_t len = strlen(err.msg);
        (void)snprintf(err.msg + len, sizeof err.msg - len,
                       ": compress it (--compression), or raise max.message.bytes of the topic");
    }

    /* An empty line is an empty value, but an editor may have added those at the end. */
    bool is_text = input.is_plain && p->input.separator_len == 0 && p->input.delimiter_len == 0;
    if (rc == STI_E_END && is_text && input.empty_lines > 0 &&
        input.empty_lines < input.lines.number) {
        fprintf(stderr, "warning: the input ends with %llu empty line%s: each is an empty record\n",
                (unsigned long long)input.empty_lines, input.empty_lines == 1 ? "" : "s");
    }

    csv_review(&input.csv);
    if (rc != STI_OK && rc != STI_E_END && !cli_interrupted) {
        failed(p, rc, &err, 1);
    }
    input_close(&input);
}

static int producer_open(struct produce *p, struct sti_err *err)
{
    p->config.delivery_timeout_ms = p->cli->timeout_ms;
    if (p->skip_refused) {
        p->config.batch_bytes = 1;
    } else if (p->config.transactional_id == NULL) {
        p->config.flags = STI_PRODUCER_STOP_AT_FAILURE; /* store only a prefix of the input */
    }

    p->config.on_delivery = p->skip_refused ? on_numbered_delivery : on_delivery;
    p->config.arg = p;

    int rc = sti_producer_new(&p->producer, p->cli->client, &p->config, err);
    if (rc == STI_OK) {
        rc = sti_producer_topic_open(&p->handle, p->producer, p->topic, err);
    }
    if (rc == STI_OK) {
        rc = partition_check(p, p->partition, err);
    }

    return rc == STI_OK && p->config.transactional_id != NULL ? sti_producer_begin(p->producer, err)
                                                              : rc;
}

/* Commit if all input was sent and stored, and otherwise abort. Returns true after a commit. */
static bool end_transaction(struct produce *p)
{
    const char *id = p->config.transactional_id;
    struct sti_err err;

    while (p->status == STI_OK && !cli_interrupted &&
           sti_producer_flush(p->producer, FLUSH_MS, NULL) == STI_E_TIMED_OUT) {
        /* check the stop conditions, then wait again */
    }

    bool commits = p->status == STI_OK && !cli_interrupted;
    if (commits && sti_producer_commit(p->producer, &err) == STI_OK) {
        cli_await_markers(p->cli, id);
        return true;
    }

    if (!commits) {
        sti_err_set(&err, STI_E_CANCELLED, "interrupted; the transaction is aborted");
    }

    failed(p, err.code, &err, commits ? 1 : 0);
    if (commits && (sti_transaction_remedy(&err) == STI_REMEDY_RETRY ||
                    (err.traits & STI_TRAIT_INDEFINITE) != 0)) {
        fputs("warning: the transaction may be committed or not; check the topic before you send "
              "the records again\n",
              stderr);
    } else if (sti_producer_abort(p->producer, NULL, NULL) == STI_OK) {
        cli_await_markers(p->cli, id);
    }

    return false;
}

static int produce_run(struct produce *p)
{
    struct cli *cli = p->cli;
    struct sti_err err;
    bool committed = false;

    cli_set_exit_summary(cli, "sent");
    int rc = producer_open(p, &err);
    cli_enable_graceful_stop();

    if (rc == STI_OK) {
        /* Show no progress line while a person types, because it would overwrite the input. */
        bool typed = p->size < 0 && strcmp(p->input.path, "-") == 0 && isatty(STDIN_FILENO) != 0;
        if (typed && isatty(STDERR_FILENO)) {
            fputs("Type records, one per line. Ctrl-D ends.\n", stderr);
        }

        struct cli_progress *progress = NULL;
        if (!typed) {
            progress = cli_progress_start("acknowledged", &p->acked, &p->acked_bytes);
        }

        if (p->size >= 0) {
            produce_generated(p);
        } else {
            produce_input(p);
        }

        if (p->config.transactional_id != NULL) {
            committed = end_transaction(p);
        } else {
            /* The delivery timeout ends this wait, and reports the reason for each record. */
            (void)sti_producer_flush(p->producer, UINT32_MAX, NULL);
        }

        sti_producer_close(p->producer, 0);
        cli_progress_stop(progress);
    } else {
        sti_producer_close(p->producer, 0);
        failed(p, rc, &err, 1);
    }

    rc = p->status;
    if (p->config.transactional_id != NULL && !committed) {
        /* Without the commit, even the acknowledged records do not count as delivered. */
        p->failed += p->acked;
        p->acked = p->acked_bytes = 0;
    }

    uint64_t elapsed_us = p->last_ack_us > p->first_due_us ? p->last_ack_us - p->first_due_us : 0;
    struct cli_summary summary = {.verb = "sent",
                                  .records = p->acked,
                                  .bytes = p->acked_bytes,
                                  .errors = p->failed,
                                  .seconds = (double)elapsed_us / 1e6,
                                  .latency_us = &p->latency_us};

    if (rc != STI_OK) {
        (void)cli_error(rc, &p->err);
    }

    cli_print_summary(cli, &summary);

    /* A committed transaction is a success despite a signal, or a script would send it again. */
    if (cli_interrupted && !committed) {
        return CLI_INTERRUPTED;
    }
    return rc == STI_OK ? CLI_OK : CLI_FAILED;
}

/* Parse --header NAME=VALUE. Returns false after printing a usage error. */
static bool take_header(struct produce *p, const char *text)
{
    struct input_options *in = &p->input;
    const char *equals = strchr(text, '=');
    if (equals == NULL || equals == text) {
        (void)cli_usage(p->cli, "--header: expected NAME=VALUE, found \"%s\"", text);
        return false;
    }

    in->headers = xrealloc(in->headers, (in->header_count + 1) * sizeof *in->headers);
    in->headers[in->header_count++] =
        (struct sti_record_header){.name = text,
                                   .name_len = (uint32_t)(equals - text),
                                   .value = equals + 1,
                                   .value_len = (uint32_t)strlen(equals + 1)};
    return true;
}

/* Handle an input option. Returns false after printing a usage error. */
static bool take_input_option(struct produce *p, int option, char *value)
{
    static const char *const forms[] = {"lines", "json", "csv", NULL}; /* enum input_form */
    struct input_options *in = &p->input;
    int form;

    switch (option) {
    case OPT_FILE:
        in->path = value;
        return true;
    case OPT_KEY:
        in->key = value;
        return true;
    case OPT_KEY_FIELD:
        in->key_field = value;
        return true;
    case OPT_COLUMNS:
        in->csv.columns = value;
        return true;
    case OPT_CSV_SEPARATOR:
        return cli_csv_separator(p->cli, value, &in->csv.separator);
    case OPT_CSV_VERBATIM:
        in->csv.is_verbatim = true;
        return true;
    case OPT_DECIMAL_MARK:
        in->csv.decimal_mark = value[0];
        return cli_word(p->cli, "decimal-mark", value, (const char *[]){".", ",", NULL}) >= 0;
    case OPT_KEY_SCHEMA:
        p->schemas[INPUT_KEY] = value;
        return true;
    case OPT_VALUE_SCHEMA:
        p->schemas[INPUT_VALUE] = value;
        return true;
    case OPT_SEPARATOR:
        in->separator = value;
        if (value[0] == '\0') {
            (void)cli_usage(p->cli, "--key-separator: must not be empty");
            return false;
        }
        return cli_unescape(p->cli, "key-separator", value, &in->separator_len);
    case OPT_DELIMITER:
        in->delimiter = value;
        if (value[0] == '\0') {
            (void)cli_usage(p->cli,
                            "--delimiter: must not be empty; --whole-file sends one record");
            return false;
        }
        return cli_unescape(p->cli, "delimiter", value, &in->delimiter_len);
    case OPT_NULL_VALUE:
        in->null_value = value;
        return true;
    case OPT_FORMAT:
        form = cli_word(p->cli, "format", value, forms);
        in->form = form >= 0 ? (enum input_form)form : INPUT_LINES;
        return form >= 0;
    case OPT_HEADER:
        return take_header(p, value);
    case OPT_WHOLE_FILE:
        p->whole_file = true;
        return true;
    case OPT_KEEP_PARTITIONS:
        in->keep_partitions = true;
        return true;
    default:
        return cli_decoder_option(&p->decoder, option, value);
    }
}

/* Handle one option. Returns false after printing a usage error. */
static bool take_option(struct produce *p, int option, char *value)
{
    struct cli *cli = p->cli;
    int64_t number = 0;
    bool ok = true;
    switch (option) {
    case OPT_PARTITION:
        ok = cli_number(cli, "partition", value, 0, INT32_MAX, &p->partition);
        break;
    case OPT_RATE:
        ok = cli_number(cli, "rate", value, 1, 1000000000, &p->rate);
        break;
    case OPT_SIZE:
        ok = cli_number(cli, "size", value, 0, 1 << 30, &p->size);
        break;
    case OPT_COUNT:
        ok = cli_number(cli, "count", value, 0, INT64_MAX, &p->count);
        break;
    case OPT_DURATION:
        ok = cli_number(cli, "duration-s", value, 0, 1000000000, &p->duration_s);
        break;
    case OPT_ACKS:
        p->config.acks = cli_acks(cli, value);
        ok = p->config.acks >= 0;
        break;
    case OPT_COMPRESSION:
        p->config.codec = cli_word(cli, "compression", value, cli_codec_words);
        ok = p->config.codec >= 0;
        break;
    case OPT_LINGER:
        ok = cli_number(cli, "linger-ms", value, 0, 3600000, &number);
        p->config.linger_ms = (uint32_t)number;
        break;
    case OPT_BATCH:
        ok = cli_number(cli, "batch-bytes", value, 1, 1 << 30, &number);
        p->config.batch_bytes = (uint32_t)number;
        break;
    case OPT_TRANSACTIONAL_ID:
        p->config.transactional_id = value;
        break;
    case OPT_TRANSACTION_TIMEOUT:
        ok = cli_quantity(cli, "transaction-timeout", "ms", value, 1, INT32_MAX, &number);
        p->config.transaction_timeout_ms = (uint32_t)number;
        break;
    case OPT_SKIP_REFUSED:
        p->skip_refused = true;
        break;
    case OPT_NO_IDEMPOTENCE:
        p->config.idempotence = STI_IDEMPOTENCE_OFF;
        break;
    default:
        ok = take_input_option(p, option, value);
        break;
    }

    return ok;
}

static int schema_get(void *arg, const struct sti_schema_id *id, struct serde_schema **out,
                      struct sti_err *err)
{
    const struct produce *p = arg;
    return cli_decoder_find(&p->decoder, id, out, err);
}

/* Get the latest id of a subject. "latest" stands for the topic's subject. */
static int schema_latest(const struct produce *p, enum input_part part, const char *subject,
                         uint32_t *id, struct sti_err *err)
{
    const struct registry_module *module;
    struct registry *registry;
    char of_topic[512];

    if (strcmp(subject, "latest") == 0) {
        (void)snprintf(of_topic, sizeof of_topic, "%s-%s", p->topic,
                       part == INPUT_KEY ? "key" : "value");
        subject = of_topic;
    }

    int rc = cli_decoder_registry(&p->decoder, &module, &registry, err);
    return rc == STI_OK ? module->latest(registry, subject, id, err) : rc;
}

/* Refuse text for a topic that has no subject, but records with a schema. Such a topic may have
 * several kinds of records, and a text can fit the wrong one, so the user must choose. */
static int recent_schema_check(void *arg, enum input_part part, struct sti_err *err)
{
    struct produce *p = arg;
    const char *name = expression_subject_names[part];
    struct sti_schema_id id;
    char text[STI_GUID_TEXT_SIZE];

    if (!recent_schema_find(p->cli, &p->decoder, p->topic, (enum expression_subject)part, &id)) {
        return STI_OK;
    }

    (void)sti_schema_id_format(&id, text);
    return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                       "the topic's newest %ss have the schema %s: encode with --%s-schema %s, or "
                       "send raw bytes with --schema-registry ''",
                       name, text, name, id.has_guid ? "SUBJECT" : text);
}

/* Get the id of the topic's schema, or 0 if there is no such subject or no registry. */
static int topic_schema_find(void *arg, enum input_part part, uint32_t *id, struct sti_err *err)
{
    int rc = schema_latest(arg, part, "latest", id, err);

    if (rc == STI_E_NOT_FOUND || rc == STI_E_UNSUPPORTED) {
        *id = 0;
        return STI_OK;
    }
    return rc == STI_OK
               ? rc
               : sti_err_wrap(err, rc,
                              "the topic may have a schema (--schema-registry '' ignores it)");
}

/* Find the id for --key-schema or --value-schema. Returns the exit status. */
static int schema_find(struct produce *p, enum input_part part)
{
    const char *subject = p->schemas[part];
    const char *option = part == INPUT_KEY ? "key-schema" : "value-schema";
    if (subject == NULL) {
        return CLI_OK;
    }
    if (p->decoder.registry == NULL && p->decoder.own == NULL) {
        return cli_usage(p->cli, "--%s cannot be used with --schema-registry ''", option);
    }
    if (p->size >= 0) {
        return cli_usage(p->cli, "--size generates records: it cannot be used with a schema");
    }

    if (subject[strspn(subject, "0123456789")] == '\0') {
        int64_t id;
        if (!cli_number(p->cli, option, subject, 1, INT32_MAX, &id)) {
            return CLI_USAGE;
        }
        p->input.schema_ids[part] = (uint32_t)id;
        return CLI_OK;
    }

    if (cli_connect(p->cli) != CLI_OK) {
        return CLI_FAILED;
    }

    struct sti_err err;
    int rc = schema_latest(p, part, subject, &p->input.schema_ids[part], &err);
    return rc == STI_OK ? CLI_OK : cli_error(rc, &err);
}

/* Open the registry if the input may need it. Returns the exit status. */
static int schemas_open(struct produce *p)
{
    bool has_schema = p->schemas[INPUT_KEY] != NULL || p->schemas[INPUT_VALUE] != NULL;

    /* The registry of a profile is for all topics, so only the option implies a schema. */
    if (!has_schema && p->input.form != INPUT_JSON && p->decoder.url != NULL) {
        if (p->decoder.url[0] == '\0') {
            return CLI_OK;
        }
        p->schemas[INPUT_VALUE] = "latest";
    }

    int status = cli_decoder_open(p->cli, &p->decoder);
    p->input.get_schema = schema_get;
    p->input.arg = p;
    p->input.find_schema = topic_schema_find;
    p->input.check_raw = recent_schema_check;
    if (status == CLI_OK) {
        status = schema_find(p, INPUT_KEY);
    }
    return status == CLI_OK ? schema_find(p, INPUT_VALUE) : status;
}

/* Like conflict_of, for CSV and --key-field. */
static const char *field_conflict_of(const struct produce *p)
{
    const struct input_options *in = &p->input;
    const struct csv_options *csv = &in->csv;

    if (in->key_field != NULL && (in->key != NULL || in->separator != NULL)) {
        return "--key-field cannot be used with --key or --key-separator";
    }
    if (in->key_field != NULL && in->form == INPUT_JSON) {
        return "--format json is for the output of `consume`, which has its keys: leave it out to "
               "use --key-field with JSON lines";
    }

    if (in->form == INPUT_CSV) {
        if (p->whole_file || in->separator != NULL) {
            return "--format csv cannot be used with --whole-file or --key-separator; --key-field "
                   "names the column of the key";
        }
        bool ends_with_cr = in->delimiter_len == 1 && in->delimiter[0] == '\r';
        return in->delimiter == NULL || ends_with_cr
                   ? NULL
                   : "--csv-separator separates cells. With --format csv, --delimiter can only be "
                     "'\\r', for rows that end with CR alone";
    }

    if (in->key_field != NULL && in->null_value != NULL) {
        return "--null-value cannot be used with --key-field: a null value has no fields";
    }
    bool has_csv_option = csv->columns != NULL || csv->separator != '\0' ||
                          csv->decimal_mark != '\0' || csv->is_verbatim;
    return has_csv_option
               ? "--columns, --csv-separator, --csv-verbatim and --decimal-mark need --format csv"
               : NULL;
}

/* Return the message for options that contradict each other, or NULL. */
static const char *conflict_of(const struct produce *p)
{
    const struct input_options *in = &p->input;
    bool json = in->form == INPUT_JSON;
    bool text = in->separator != NULL || in->null_value != NULL;
    bool reads_input = in->path != NULL || text || in->form != INPUT_LINES || p->whole_file ||
                       in->delimiter != NULL || in->key_field != NULL;
    const char *conflict = field_conflict_of(p);

    if (conflict != NULL) {
        return conflict;
    }
    if (p->size >= 0 && reads_input) {
        return "--size generates records: it cannot be used with --file, --format, --whole-file, "
               "--delimiter, --key-separator, --key-field or --null-value";
    }
    if (p->whole_file && in->delimiter != NULL) {
        return "--whole-file cannot be used with --delimiter";
    }
    if (json && (text || p->whole_file)) {
        return "--format json cannot be used with --whole-file, --key-separator or --null-value: "
               "each line has its key and value";
    }
    if (in->key != NULL && (json || in->separator != NULL)) {
        return "--key cannot be used with --key-separator or --format json: each line has its key";
    }

    if (in->keep_partitions && (!json || p->partition >= 0)) {
        return "--keep-partitions needs --format json, and no --partition";
    }
    if (p->config.transactional_id == NULL) {
        if (p->config.transaction_timeout_ms != 0) {
            return "--transaction-timeout needs --transactional-id";
        }
        return NULL;
    }
    if (p->config.acks != STI_PRODUCER_ACKS_QUORUM ||
        p->config.idempotence == STI_IDEMPOTENCE_OFF || p->skip_refused) {
        return "--transactional-id needs --acks quorum, and cannot be used with --no-idempotence "
               "or --skip-refused";
    }

    return NULL;
}

static int run(struct cli *cli, int argc, char **argv)
{
    struct produce *p = xcalloc(1, sizeof *p);
    int status = CLI_FAILED, option;

    p->cli = cli;
    p->partition = p->size = p->count = p->duration_s = -1;
    sti_producer_config_init(&p->config);

    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        if (!take_option(p, option, optarg)) {
            status = CLI_USAGE;
            option = CLI_MUST_EXIT;
            break;
        }
    }

    const char *conflict = conflict_of(p);
    p->topic = cli->topic;

    if (option != CLI_MUST_EXIT && !cli_topic_given(cli)) {
        status = CLI_USAGE;
    } else if (option != CLI_MUST_EXIT && conflict != NULL) {
        status = cli_usage(cli, "%s", conflict);
    } else if (option != CLI_MUST_EXIT) {
        if (p->whole_file) {
            p->input.form = INPUT_WHOLE;
        }
        if (p->input.path == NULL) {
            p->input.path = "-";
        }

        status = schemas_open(p);
        if (status == CLI_OK) {
            status = cli_connect(cli) == CLI_OK ? produce_run(p) : CLI_FAILED;
        }
    }

    cli_decoder_close(&p->decoder);
    free(p->input.headers);
    free(p);
    return status;
}

static const struct cli_option produce_options[] = {
    CLI_TOPIC_OPTIONS,
    {"partition", "P", OPT_PARTITION,
     "this partition; default: hash of the key; records without a key are spread batch by batch"},
    {"file", "F", OPT_FILE, "each line of F is a record (default: standard input, as with -)"},
    {"delimiter", "S", OPT_DELIMITER,
     "records end at S, such as \\n or \\0, and no byte is changed (default: lines of text)"},
    {"whole-file", NULL, OPT_WHOLE_FILE, "the file is one record, newlines included"},
    {"format", "F", OPT_FORMAT,
     "lines (default), also for JSON lines; csv: each row becomes a JSON object; json: objects as "
     "`consume --format json` prints them"},
    {"columns", "A,B", OPT_COLUMNS,
     "with csv: the names of the columns, if the file has no header"},
    {"csv-separator", "C", OPT_CSV_SEPARATOR,
     "with csv: the character between cells (default: the comma, semicolon, \\t or | of the "
     "header)"},
    {"decimal-mark", "C", OPT_DECIMAL_MARK,
     "with csv: . or , in the columns that are numbers in the schema (default .)"},
    {"csv-verbatim", NULL, OPT_CSV_VERBATIM,
     "with csv: keep the apostrophe that marks a cell such as '007 or '=1 as text"},
    {"keep-partitions", NULL, OPT_KEEP_PARTITIONS,
     "with json: send each record to the partition that it had"},
    {"key", "K", OPT_KEY, "the key of every record (default: no key)"},
    {"key-field", "NAME", OPT_KEY_FIELD,
     "the key is this column, or this field of a JSON line, such as id or customer.id"},
    {"key-separator", "S", OPT_SEPARATOR,
     "a line is KEY S VALUE; the key ends at the first S, such as : or \\t; a line without S is an "
     "error"},
    {"null-value", "TEXT", OPT_NULL_VALUE,
     "a value that is TEXT becomes null, which deletes the key in a compacted topic; with csv, "
     "such a cell does"},
    {"header", "NAME=VALUE", OPT_HEADER, "add a header to each record; can be repeated"},
    {"value-schema", "S", OPT_VALUE_SCHEMA,
     "encode JSON values as Avro, Protobuf or JSON Schema. S is a schema id, a subject, or latest "
     "for the subject TOPIC-value"},
    {"key-schema", "S", OPT_KEY_SCHEMA, "like --value-schema, for keys and TOPIC-key"},
    CLI_REGISTRY_OPTIONS("the schema registry (default: that of the profile, or else the cluster's "
                         "own; '' for none). Without a schema or "
                         "--format json, a URL implies --value-schema latest"),
    {"size", "B", OPT_SIZE, "instead of a file: records of B incompressible bytes"},
    {"rate", "N", OPT_RATE, "records per second (default: unlimited)"},
    {"count", "N", OPT_COUNT, "stop after N records"},
    {"duration-s", "N", OPT_DURATION, "stop after N seconds"},
    {"acks", "A", OPT_ACKS, "none, leader or quorum (default quorum); Kafka: 0, 1, all"},
    {"compression", "C", OPT_COMPRESSION, "none, gzip, snappy, lz4 or zstd (default none)"},
    {"linger-ms", "N", OPT_LINGER, "wait N ms for more records, for larger batches (default 0)"},
    {"batch-bytes", "B", OPT_BATCH, "close a batch at B bytes (default 1048576)"},
    {"no-idempotence", NULL, OPT_NO_IDEMPOTENCE,
     "do not retry when a record may already be stored. By default, with acks quorum, a retry does "
     "not store a record twice"},
    {"skip-refused", NULL, OPT_SKIP_REFUSED,
     "warn and continue if the topic's validator refuses a record. This is slower: each record is "
     "a batch"},
    {"transactional-id", "ID", OPT_TRANSACTIONAL_ID,
     "send all input as one transaction; an error or an interrupt aborts it. A running producer "
     "with the same ID is fenced"},
    {"transaction-timeout", "D", OPT_TRANSACTION_TIMEOUT,
     "the servers abort a longer transaction (default 60s)"},
    {0},
};
const struct cli_command cli_produce = {
    "produce", "send lines of a file, or generated records",
    "--format json keeps keys, headers, null values and timestamps. To copy a topic, use\n"
    "`streamit copy`.\n"
    "A line ends with LF or CR LF, and a byte order mark is removed. --delimiter and --whole-file\n"
    "change no byte. An empty line is an empty value; with --key-separator, --format json or a\n"
    "schema it is skipped.\n"
    "Compressed files, Avro containers, indented JSON, and CSV with a line break in a cell are not "
    "read as lines: the error names the command that loads them.\n"
    "A cell of CSV is a string, unless the schema gives its column another type. With a schema, an "
    "empty cell is null if that is allowed, else an empty string or the field's default. An "
    "optional property of a JSON Schema is left out. Empty rows are skipped.\n"
    "If the registry has the subject TOPIC-value or TOPIC-key, that part must be JSON, and is\n"
    "encoded with it. The command fails if it cannot ask the registry. It also fails if there is "
    "no such subject, but the topic's newest records have a schema.\n"
    "Protobuf uses the first message of the schema. With --format json, \"value_message\" and "
    "\"key_message\" name another one, as `consume` does.\n"
    "The command stops at the first record that fails, or when records wait for --timeout-ms and\n"
    "none is acknowledged.\n"
    "A summary follows on standard error; with --json it is the last line of standard output.\n\n"
    "Example:\n"
    "  streamit produce orders --file orders.txt --key-separator : --compression zstd\n"
    "  streamit produce orders --file orders.csv --format csv --key-field id\n",
    run, produce_options};
