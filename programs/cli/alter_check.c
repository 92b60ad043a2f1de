/* alter_check.c -- asks before a change of topic settings that deletes records at once.
 *
 * These changes do: a retention that is shorter, begins to apply or counts from timestamps alone,
 * compaction of a topic that has records without a key, and the end of tiering.
 * The console's losses.js has the same rules.
 *
 * Every count is an upper bound. Retention deletes only whole segments, a record can be younger
 * than its timestamp, and offsets also count markers. What is not known counts as lost.
 */
#include "alter_check.h"

#include <inttypes.h>
#include <string.h>
#include <sys/param.h>

#include "ask.h"
#include "call.h"
#include "lib/base/retention_unit.h"
#include "lib/base/units.h"
#include "parallel.h"
#include "streamit/move.h"

enum {
    SOON_MS = 60000,        /* a record that expires within this time counts too */
    SCAN_BYTES = 256 << 20, /* the search for records without a key ends after this many */
    RECORD_BYTES = 64,      /* what a record costs in that search, besides its data */
    POLL_MS = 200
};

enum cause { BY_AGE, BY_SIZE, BY_COMPACTION, BY_TIERING, CAUSES };

static const char *const cause_keys[CAUSES] = {"retention.ms", "retention.bytes", "cleanup.policy",
                                               "remote.storage.enable"};

static const char basis_key[] = "retention.basis";

struct check {
    const struct cli *cli;
    const struct cli_settings *given;
    bool of_defaults;
    struct sti_admin_description *defaults; /* NULL: they are not known */
    int64_t scan_bytes_left;
    bool deletes, needs_yes, lacks_unit;
};

/* What a change does to one topic. */
struct effect {
    const char *values[CAUSES]; /* after the change; NULL: not known */
    bool applies[CAUSES];
    int64_t keep_ms, keep_bytes;
    int64_t records[CAUSES], lost, total;
    int unknown_count; /* partitions whose leader has not responded */
};

/* ---- the settings before and after ---------------------------------------------------------- */

static const struct sti_admin_setting *given_find(const struct cli_settings *given, const char *key)
{
    for (size_t i = given->count; i > 0; i--) {
        if (strcmp(given->rows[i - 1].key, key) == 0) {
            return &given->rows[i - 1];
        }
    }
    return NULL;
}

/* @return NULL if the user may not see the settings */
static const struct sti_admin_config *config_find(const struct sti_admin_description *d,
                                                  const char *key)
{
    for (size_t i = 0; d != NULL && i < d->config_count; i++) {
        if (strcmp(d->config[i].key, key) == 0) {
            return &d->config[i];
        }
    }
    return NULL;
}

static const char *value_of(const struct sti_admin_description *d, const char *key)
{
    const struct sti_admin_config *config = config_find(d, key);
    return config == NULL ? NULL : config->value;
}

/* Return the value that a topic has after the change, or NULL if it is not known. */
static const char *value_after(const struct check *c, const struct sti_admin_description *topic,
                               const char *key)
{
    const struct sti_admin_setting *given = given_find(c->given, key);
    const struct sti_admin_config *now = config_find(topic, key);
    const char *source = now == NULL ? "" : now->source;

    if (given == NULL || (c->of_defaults && strcmp(source, "topic") == 0)) {
        return value_of(topic, key);
    }
    if (given->value != NULL) {
        return given->value;
    }
    if (now != NULL && strcmp(source, c->of_defaults ? "cluster" : "topic") != 0) {
        return now->value; /* there is nothing to remove */
    }
    return value_of(c->defaults, key);
}

/* Return a limit, or INT64_MAX if there is none. */
static int64_t limit_of(const char *unit, const char *value, int64_t if_unknown)
{
    int64_t limit;
    if (value == NULL || !units_parse(unit, value, &limit)) {
        return if_unknown;
    }
    return limit < 0 ? INT64_MAX : limit;
}

static bool has_word(const char *value, const char *word, bool if_unknown)
{
    return value == NULL ? if_unknown : strcasestr(value, word) != NULL;
}

/* Find the causes for which the topic loses records that it would have kept. */
static void causes_find(const struct check *c, const struct sti_admin_description *topic,
                        struct effect *e)
{
    const char *before[CAUSES];
    bool is_given[CAUSES];
    for (int i = 0; i < CAUSES; i++) {
        before[i] = value_of(topic, cause_keys[i]);
        e->values[i] = value_after(c, topic, cause_keys[i]);
        is_given[i] = given_find(c->given, cause_keys[i]) != NULL;
    }

    const char *policy = e->values[BY_COMPACTION];
    bool deletes = has_word(policy, "delete", true);
    bool begins = is_given[BY_COMPACTION] && !has_word(before[BY_COMPACTION], "delete", false);
    int64_t old_ms = begins ? INT64_MAX : limit_of("ms", before[BY_AGE], INT64_MAX);
    int64_t old_bytes = begins ? INT64_MAX : limit_of("bytes", before[BY_SIZE], INT64_MAX);

    e->keep_ms = limit_of("ms", e->values[BY_AGE], 0);
    e->keep_bytes = limit_of("bytes", e->values[BY_SIZE], 0);
    e->applies[BY_AGE] = deletes && (begins || is_given[BY_AGE]) && e->keep_ms < old_ms;
    if (given_find(c->given, basis_key) != NULL && deletes && e->keep_ms < INT64_MAX) {
        e->applies[BY_AGE] |= has_word(value_after(c, topic, basis_key), "timestamp", true) &&
                              !has_word(value_of(topic, basis_key), "timestamp", false);
    }
    e->applies[BY_SIZE] = deletes && (begins || is_given[BY_SIZE]) && e->keep_bytes < old_bytes;
    e->applies[BY_COMPACTION] = is_given[BY_COMPACTION] && has_word(policy, "compact", true) &&
                                !has_word(before[BY_COMPACTION], "compact", false);
    e->applies[BY_TIERING] = is_given[BY_TIERING] && has_word(before[BY_TIERING], "true", true) &&
                             !has_word(e->values[BY_TIERING], "true", false);
}

static bool lacks_unit(const struct sti_admin_setting *given)
{
    return given != NULL && given->value != NULL &&
           given->value[strspn(given->value, "0123456789+-. \t")] == '\0';
}

/* True if the command line leaves no doubt that the user wants this loss. */
static bool is_meant(const struct check *c, enum cause cause)
{
    const char *key = cause == BY_TIERING ? "remote.log.delete.on.disable" : cause_keys[cause];
    const struct sti_admin_setting *given = given_find(c->given, key);
    if (given == NULL || given->value == NULL || cause == BY_COMPACTION) {
        return false;
    }

    if (cause == BY_AGE && given_find(c->given, basis_key) != NULL) {
        return false; /* a unit says nothing about the other cause */
    }

    return cause == BY_TIERING || !lacks_unit(given);
}

/* ---- counting -------------------------------------------------------------------------------- */

/* Count the records before the first one that is young enough to stay. */
static int64_t count_expired(const struct check *c, const char *topic,
                             const struct sti_admin_partition *p, int64_t keep_ms)
{
    int64_t since_ms = (int64_t)(cli_real_us() / 1000u) + SOON_MS - keep_ms, first;

    int rc = sti_admin_list_offset(c->cli->client, topic, p->partition, MAX(since_ms, 0), &first,
                                   &(struct sti_err){0});
    if (rc != STI_OK || first < 0) {
        first = p->high_watermark;
    }
    return MAX(MIN(first, p->high_watermark) - p->log_start, 0);
}

/* Count the records without a key, and those that were not read. */
static int64_t count_keyless(struct check *c, const char *topic,
                             const struct sti_admin_partition *p)
{
    const struct sti_assigned from = {
        .topic = topic, .partition = p->partition, .offset = p->log_start, .timestamp_ms = -1};
    struct sti_consumer *consumer = NULL;
    struct sti_consumer_config config;
    struct sti_err err;
    int64_t next = p->log_start, keyless = 0;

    sti_consumer_config_init(&config);
    config.timeout_ms = c->cli->timeout_ms;
    config.read_uncommitted = true; /* an open transaction would stop the search */

    int rc = c->scan_bytes_left > 0
                 ? sti_consumer_new(&consumer, c->cli->client, &config, &from, 1, &err)
                 : STI_E_END;
    uint64_t read_us = cli_now_us();
    while (rc == STI_OK && next < p->high_watermark && c->scan_bytes_left > 0) {
        struct sti_records records;
        rc = sti_consumer_poll(consumer, POLL_MS, &records, &err);
        for (size_t i = 0; rc == STI_OK && i < records.count; i++) {
            const struct sti_record *r = &records.records[i];
            keyless += r->key == NULL && r->offset < p->high_watermark;
            c->scan_bytes_left -= (int64_t)r->key_len + r->value_len + RECORD_BYTES;
        }

        if (rc == STI_OK) {
            read_us = cli_now_us();
        }
        bool has_time = cli_now_us() - read_us < c->cli->timeout_ms * UINT64_C(1000);
        if (rc == STI_OK || (rc == STI_E_WOULD_BLOCK && has_time)) {
            rc = sti_consumer_position(consumer, topic, p->partition, &next, &err);
        }
    }

    sti_consumer_close(consumer);
    return keyless + MAX(p->high_watermark - MAX(next, p->log_start), 0);
}

static void partition_count(struct check *c, const struct sti_admin_description *topic,
                            size_t index, struct effect *e)
{
    const struct sti_admin_partition *p = &topic->partitions[index];
    const struct sti_admin_tiers *tiers = sti_admin_partition_tiers(topic, index);
    int64_t all = p->high_watermark - p->log_start, records[CAUSES] = {0};

    if (p->log_start < 0 || p->high_watermark < 0) {
        e->unknown_count++;
        return;
    }
    if (all <= 0) {
        return;
    }

    if (e->applies[BY_AGE]) {
        records[BY_AGE] = count_expired(c, topic->name, p, e->keep_ms);
    }
    if (e->applies[BY_SIZE] && p->bytes + tiers->remote_bytes > (uint64_t)e->keep_bytes) {
        records[BY_SIZE] = all;
    }
    if (e->applies[BY_COMPACTION]) {
        records[BY_COMPACTION] = count_keyless(c, topic->name, p);
    }
    if (e->applies[BY_TIERING]) {
        records[BY_TIERING] = MAX(tiers->local_start - p->log_start, 0);
    }

    for (int i = 0; i < CAUSES; i++) {
        e->records[i] += records[i];
    }

    /* All causes but compaction delete the oldest records. */
    int64_t oldest = MAX(records[BY_AGE], records[BY_SIZE]);
    oldest = MAX(oldest, records[BY_TIERING]);
    e->lost += MIN(oldest + records[BY_COMPACTION], all);
    e->total += all;
}

/* ---- the question ---------------------------------------------------------------------------- */

static void cause_print(const struct effect *e, enum cause cause)
{
    const char *key = cause_keys[cause];
    char limit[UNITS_TEXT_MAX];

    if (e->values[cause] == NULL) {
        cli_line(stderr, "  %s: the value that applies afterwards is not known", key);
    } else if (cause == BY_AGE) {
        units_text("ms", e->keep_ms, limit);
        bool has_unit = limit[strspn(limit, "0123456789")] != '\0';
        cli_line(stderr, "  %s: records are kept for %s%s", key, limit, has_unit ? "" : "ms");
    } else if (cause == BY_SIZE) {
        units_text("bytes", e->keep_bytes, limit);
        cli_line(stderr, "  %s: a partition keeps its newest %s bytes", key, limit);
    } else if (cause == BY_COMPACTION) {
        cli_line(stderr,
                 "  %s: compaction deletes up to %" PRId64 " without a key, and later also the "
                 "older values of each key",
                 key, e->records[cause]);
    } else {
        cli_line(stderr, "  %s: the records in the object store are deleted", key);
    }
}

static void topic_check(void *ctx, const struct sti_admin_description *topic)
{
    struct check *c = ctx;
    struct effect e = {0};
    bool applies = false;

    causes_find(c, topic, &e);
    for (int i = 0; i < CAUSES; i++) {
        applies = applies || e.applies[i];
    }
    for (size_t i = 0; applies && i < topic->partition_count; i++) {
        partition_count(c, topic, i, &e);
    }
    if (e.lost == 0 && e.unknown_count == 0) {
        return;
    }

    c->deletes = true;
    cli_line(stderr, "topic %s: this deletes up to %" PRId64 " of %" PRId64 " records at once",
             topic->name, e.lost, e.total);
    if (e.unknown_count > 0) {
        cli_line(stderr, "  not counted: %d partition%s whose leader does not respond",
                 e.unknown_count, e.unknown_count == 1 ? "" : "s");
    }

    for (enum cause cause = 0; cause < CAUSES; cause++) {
        if (e.applies[cause] && (e.records[cause] > 0 || e.unknown_count > 0)) {
            cause_print(&e, cause);
            c->needs_yes = c->needs_yes || !is_meant(c, cause);
            c->lacks_unit = c->lacks_unit || lacks_unit(given_find(c->given, cause_keys[cause]));
        }
    }
}

/* Let the server check the change, so that its refusal comes before any question. */
static int validate(const struct cli *cli, const char *topic, const struct cli_settings *settings,
                    uint32_t flags, struct sti_err *err)
{
    Streamit__V1__AlterTopicRequest request = STREAMIT__V1__ALTER_TOPIC_REQUEST__INIT;
    Streamit__V1__ConfigEntry entries[CLI_SETTINGS_MAX], *pointers[CLI_SETTINGS_MAX];
    json_t *response = NULL;

    for (size_t i = 0; i < settings->count; i++) {
        const struct sti_admin_setting *row = &settings->rows[i];
        pointers[i] = &entries[i];
        streamit__v1__config_entry__init(&entries[i]);
        entries[i].key = (char *)(uintptr_t)row->key;
        entries[i].value = (char *)(uintptr_t)(row->value == NULL ? "" : row->value);
        entries[i].reset = row->value == NULL;
    }

    request.name = (char *)(uintptr_t)(topic == NULL ? "" : topic);
    request.defaults = topic == NULL;
    request.n_config = settings->count;
    request.config = pointers;
    request.allow_data_loss = (flags & STI_ALTER_ALLOW_DATA_LOSS) != 0;
    request.validate_only = true;

    int rc = cli_try_call(cli, "AlterTopic", &request.base, STI_CALL_IDEMPOTENT, &response, err);
    json_decref(response);
    return rc;
}

static int topics_check(struct check *c, const char *name, struct sti_err *err)
{
    struct sti_client *client = c->cli->client;
    struct sti_admin_description *topic = NULL;

    if (name == NULL) {
        return cli_each_topic(client, topic_check, c, err);
    }

    int rc = sti_admin_describe_topic(client, name, &topic, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* A refusal would be a line in the audit log, so ask only if a setting is removed. */
    bool needs_defaults = false;
    for (int i = 0; i <= CAUSES; i++) {
        const struct sti_admin_setting *given =
            given_find(c->given, i < CAUSES ? cause_keys[i] : basis_key);
        needs_defaults = needs_defaults || (given != NULL && given->value == NULL);
    }
    if (needs_defaults) {
        (void)sti_admin_describe_topic(client, NULL, &c->defaults, &(struct sti_err){0});
    }

    topic_check(c, topic);
    sti_admin_description_free(c->defaults);
    sti_admin_description_free(topic);
    return STI_OK;
}

int cli_alter_check(const struct cli *cli, const char *topic, const struct cli_settings *settings,
                    uint32_t flags, struct sti_err *err)
{
    struct check c = {
        .cli = cli, .given = settings, .of_defaults = topic == NULL, .scan_bytes_left = SCAN_BYTES};
    bool may_delete = given_find(settings, basis_key) != NULL;

    for (int i = 0; i < CAUSES; i++) {
        may_delete = may_delete || given_find(settings, cause_keys[i]) != NULL;
    }
    if (!may_delete) {
        return STI_OK;
    }

    int rc = validate(cli, topic, settings, flags, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = topics_check(&c, topic, err);
    if (rc != STI_OK) {
        return sti_err_wrap(err, rc, "count the records to delete (--yes skips that)");
    }

    if (c.deletes && cli_can_ask()) {
        return cli_ask("Change the settings? The deletion cannot be undone.")
                   ? STI_OK
                   : sti_err_set(err, STI_E_CANCELLED, "nothing was changed");
    }
    if (c.needs_yes) {
        return sti_err_set(
            err, STI_E_PRECONDITION,
            "nothing was changed, because it would delete records: confirm with "
            "--yes%s",
            c.lacks_unit ? "; a shorter retention needs only a unit, as in retention.ms=30d" : "");
    }
    return STI_OK;
}

void cli_retention_warn(const struct cli_settings *settings)
{
    for (size_t i = 0; i < settings->count; i++) {
        const struct sti_admin_setting *given = &settings->rows[i];
        struct sti_err err;

        if (given->value != NULL &&
            retention_unit_check(given->key, given->value, &err) != STI_OK) {
            cli_line(stderr, "warning: %s: %s", given->key, err.msg);
        }
    }
}
