/* report.c -- tells the operator what the forwarder cannot do: in the log, in metrics, and in health
 * conditions, which `streamit doctor` and the console show. */
#include <inttypes.h>
#include <time.h>

#include "forwarder.h"

enum {
    DETAIL_SIZE = 512,
    TIME_SIZE = 32,
    START_S = 2,         /* the node creates the topics of its configuration file meanwhile */
    AWAY_MIN_S = 3,      /* a shorter break is only a new connection */
    LOST_SHOWN_S = 86400 /* after the last loss */
};

void fwd_report_init(struct forwarder *fwd)
{
    const struct sti_host *host = fwd->host;
    const struct {
        struct sti_metric **metric;
        int type;
        const char *name, *help;
    } rows[] = {
        {&fwd->metrics.records, STI_METRIC_COUNTER, "streamit_forwarder_records_total",
         "Records that the centre has acknowledged, including duplicates"},
        {&fwd->metrics.bytes, STI_METRIC_COUNTER, "streamit_forwarder_bytes_total",
         "Bytes of records that the centre has acknowledged, before compression"},
        {&fwd->metrics.lost, STI_METRIC_COUNTER, "streamit_forwarder_lost_records_total",
         "Records that were deleted at the site before the centre had acknowledged them"},
        {&fwd->metrics.away, STI_METRIC_GAUGE, "streamit_forwarder_away_seconds",
         "Time for which the centre has not responded; 0 while it responds"},
        {&fwd->metrics.waiting, STI_METRIC_GAUGE, "streamit_forwarder_waiting_records",
         "Records of this node's share of the partitions that the centre has not acknowledged"},
        {&fwd->metrics.stopped, STI_METRIC_GAUGE, "streamit_forwarder_stopped_partitions",
         "Partitions that wait because of a record, a schema or a topic of the centre"},
        {&fwd->metrics.skipped, STI_METRIC_COUNTER, "streamit_forwarder_skipped_records_total",
         "Records left out because they came from this site, or followed a skipped refused one"},
        {&fwd->metrics.missing, STI_METRIC_GAUGE, "streamit_forwarder_missing_topics",
         "Names in the option topics that no topic of the site has"}};
    char labels[FWD_GROUP_SIZE];

    fwd->started_us = sti_now_us(host);
    (void)snprintf(labels, sizeof labels, "forwarder=\"%s\"", host->instance);
    for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
        *rows[i].metric = host->metric(host->ctx, rows[i].type, rows[i].name, labels, rows[i].help);
    }
}

/* @return `text` */
static const char *date_format(int64_t ms, char text[TIME_SIZE])
{
    time_t seconds = ms / 1000;
    struct tm date;

    if (gmtime_r(&seconds, &date) == NULL ||
        strftime(text, TIME_SIZE, "%Y-%m-%dT%H:%M:%SZ", &date) == 0) {
        text[0] = '\0';
    }
    return text;
}

/* Write a monotonic time as a date. It is computed from the age, so it is right after the clock was
 * set. @return `text` */
static const char *time_format(const struct forwarder *fwd, uint64_t then_us, char text[TIME_SIZE])
{
    return date_format(sti_now_ms(fwd->host) - (int64_t)((fwd->now_us - then_us) / 1000), text);
}

/* Set a condition, or clear it if `detail` is empty. */
static void condition_set(const struct forwarder *fwd, const char *name, const char *detail)
{
    int level = detail[0] == '\0' ? STI_HEALTH_OK : STI_HEALTH_DEGRADED;
    fwd->host->health(fwd->host->ctx, name, level, detail);
}

/* ---- the centre ----------------------------------------------------------------------------- */

static void away_report(struct forwarder *fwd, uint64_t waiting)
{
    uint64_t away_s = fwd->away_us == 0 ? 0 : (fwd->now_us - fwd->away_us) / FWD_SECOND_US;
    bool is_away = away_s >= AWAY_MIN_S;
    char detail[DETAIL_SIZE] = "";
    char since[TIME_SIZE];

    if (is_away) {
        const char *reason = fwd->last_error[0] != '\0' ? fwd->last_error : "no acknowledgement";
        (void)snprintf(detail, sizeof detail,
                       "the centre %.120s is away since %s (%" PRIu64 " s), and %" PRIu64
                       " %s. Last error: %s",
                       fwd->conf->to, time_format(fwd, fwd->away_us, since), away_s, waiting,
                       waiting == 1 ? "record waits" : "records wait", reason);
    }
    condition_set(fwd, "forwarder_away", detail);
    sti_metric_set(fwd->metrics.away, is_away ? away_s : 0);

    if (is_away && !fwd->is_reported_away) {
        sti_log(fwd->host, STI_LOG_WARN, "forwarder_away", detail, STI_F_STR("to", fwd->conf->to));
    } else if (!is_away && fwd->is_reported_away) {
        sti_log(fwd->host, STI_LOG_INFO, "forwarder_back", "the centre responds again",
                STI_F_STR("to", fwd->conf->to), STI_F_UINT("waiting", waiting));
    }
    fwd->is_reported_away = is_away;
}

/* ---- stopped partitions --------------------------------------------------------------------- */

static void blocked_format(const struct fwd_source *source, char detail[DETAIL_SIZE])
{
    const char *reason = source->refusal.reason;

    if (source->refusal.is_own_cluster) {
        (void)snprintf(detail, DETAIL_SIZE,
                       "the option to names this site's own cluster, so %.249s-%d waits: set it to "
                       "the address of the centre",
                       source->topic, source->index);
        return;
    }
    if (source->refusal.cause == FWD_CAUSE_TOPIC) {
        (void)snprintf(detail, DETAIL_SIZE,
                       "the centre refuses topic %.249s (%.60s), so %.60s-%d waits: create that "
                       "topic there, or allow this site to write to it",
                       source->target, reason, source->topic, source->index);
        return;
    }

    (void)snprintf(detail, DETAIL_SIZE,
                   "the centre stores no records in topic %.249s (%.90s), so %.60s-%d waits: check "
                   "that topic and its brokers there",
                   source->target, reason, source->topic, source->index);
}

/* The command comes before the reason, so that the longest names do not cut it. */
static void trouble_format(const struct forwarder *fwd, const struct fwd_source *source,
                           char detail[DETAIL_SIZE])
{
    char reason[DETAIL_SIZE / 2], date[TIME_SIZE];

    if (source->schemas.error.code != STI_OK) {
        (void)snprintf(detail, DETAIL_SIZE, "the next record of %.200s-%d is not forwarded: %s",
                       source->topic, source->index, source->schemas.error.msg);
        (void)strncat(detail, source->schemas.cause.msg, DETAIL_SIZE - 1 - strlen(detail));
        return;
    }
    if (source->trouble == FWD_BLOCKED) {
        blocked_format(source, detail);
        return;
    }

    if (source->refusal.is_about_time) {
        (void)snprintf(reason, sizeof reason,
                       "its timestamp %s is too far from the centre's time. Check this site's "
                       "clock. To keep the records, raise message.timestamp.after.max.ms or "
                       "message.timestamp.before.max.ms there",
                       date_format(source->refused_timestamp, date));
    } else {
        (void)snprintf(reason, sizeof reason, "%s", source->refusal.reason);
    }
    (void)snprintf(detail, DETAIL_SIZE,
                   "the centre refuses offset %" PRId64 " of %.40s-%d. To skip it and all refused "
                   "records right after it, run `streamit group reset %s --topic %s --partition %d "
                   "--to %" PRId64 "`. Reason: ",
                   source->refused_offset, source->topic, source->index, fwd->group, source->topic,
                   source->index, source->refused_offset + 1);
    (void)strncat(detail, reason, DETAIL_SIZE - 1 - strlen(detail));
}

void fwd_report_trouble(struct forwarder *fwd, const struct fwd_source *source)
{
    char detail[DETAIL_SIZE];

    if (!fwd_source_is_stopped(source) && source->schemas.error.code == STI_OK) {
        sti_log(fwd->host, STI_LOG_INFO, "forwarder_continues", "a stopped partition goes on",
                STI_F_STR("topic", source->topic), STI_F_INT("partition", source->index));
        return;
    }

    trouble_format(fwd, source, detail);
    sti_log(fwd->host, STI_LOG_WARN, "forwarder_stopped", detail, STI_F_STR("topic", source->topic),
            STI_F_INT("partition", source->index));
}

/* Show one stopped partition of a kind. The log has them all. */
static void stopped_report(struct forwarder *fwd, const char *name, const struct fwd_source *first,
                           uint32_t count)
{
    char detail[DETAIL_SIZE] = "";

    if (first != NULL) {
        trouble_format(fwd, first, detail);
    }
    if (count > 1) {
        size_t len = strlen(detail);
        (void)snprintf(detail + len, sizeof detail - len, ". Other such partitions: %u", count - 1);
    }
    condition_set(fwd, name, detail);
}

/* ---- records that are left out -------------------------------------------------------------- */

void fwd_report_loop(struct forwarder *fwd, struct fwd_source *source, int64_t offset)
{
    sti_metric_add(fwd->metrics.skipped, 1);
    if (!source->has_looped) {
        sti_log(fwd->host, STI_LOG_WARN, "forwarder_loop",
                "records that came from this site are not forwarded again. If they came from a "
                "copy of its disk, give that site another name",
                STI_F_STR("topic", source->topic), STI_F_INT("partition", source->index),
                STI_F_INT("offset", offset));
    }
    source->has_looped = true;
}

void fwd_report_skipped(struct forwarder *fwd, struct fwd_source *source)
{
    if (source->skipped_count > 0) {
        sti_log(fwd->host, STI_LOG_WARN, "forwarder_records_skipped",
                "the centre has refused the records after a skipped one, so they were skipped too",
                STI_F_STR("topic", source->topic), STI_F_INT("partition", source->index),
                STI_F_INT("first", source->skipped_first),
                STI_F_INT("last", source->refused_offset),
                STI_F_INT("records", source->skipped_count));
    }
    source->skipped_count = 0;
}

static void origins_report(struct forwarder *fwd)
{
    const struct fwd_origins *origins = &fwd->origins;
    char detail[DETAIL_SIZE] = "";

    if (origins->reader.error.code != STI_OK) {
        (void)snprintf(detail, sizeof detail,
                       "newly assigned partitions wait, because %.150s cannot be read: %s",
                       origins->topic, origins->reader.error.msg);
    } else if (origins->error.code != STI_OK) {
        (void)snprintf(detail, sizeof detail,
                       "duplicates may go unnoticed after a restart, because %.150s cannot be "
                       "written: %s",
                       origins->topic, origins->error.msg);
    }

    condition_set(fwd, "forwarder_origins_failed", detail);
    if (detail[0] != '\0' && !fwd->is_reported_unstored) {
        sti_log(fwd->host, STI_LOG_WARN, "forwarder_origins_failed", detail,
                STI_F_STR("topic", origins->topic));
    }
    fwd->is_reported_unstored = detail[0] != '\0';
}

/* ---- lost records --------------------------------------------------------------------------- */

void fwd_report_lost(struct forwarder *fwd, const struct fwd_source *source, int64_t first,
                     uint64_t count)
{
    fwd->lost_count += count;
    fwd->lost_us = fwd->now_us;
    (void)snprintf(fwd->lost_topic, sizeof fwd->lost_topic, "%s", source->topic);

    sti_metric_add(fwd->metrics.lost, count);
    sti_log(fwd->host, STI_LOG_WARN, "forwarder_records_lost",
            "records were deleted before they were forwarded: raise the retention of the topic",
            STI_F_STR("topic", source->topic), STI_F_INT("partition", source->index),
            STI_F_INT("offset", first), STI_F_UINT("records", count));
}

static void lost_report(struct forwarder *fwd)
{
    char detail[DETAIL_SIZE] = "";
    char last[TIME_SIZE];

    if (fwd->lost_count > 0 && fwd->now_us < fwd->lost_us + LOST_SHOWN_S * FWD_SECOND_US) {
        (void)snprintf(detail, sizeof detail,
                       "retention has deleted %" PRIu64 " %s forwarded, most recently "
                       "at %s in topic %s: raise its retention.bytes or retention.ms",
                       fwd->lost_count,
                       fwd->lost_count == 1 ? "record before it was" : "records before they were",
                       time_format(fwd, fwd->lost_us, last), fwd->lost_topic);
    }
    condition_set(fwd, "forwarder_records_lost", detail);
}

/* ---- names without a topic ------------------------------------------------------------------ */

struct missing {
    const struct forwarder *fwd;
    uint32_t count;
    char names[FWD_TOPIC_MAX + 1]; /* as many as fit */
    uint32_t named_count;
};

static void missing_add(void *ctx, const char *name)
{
    struct missing *missing = ctx;
    const struct forwarder *fwd = missing->fwd;
    if (fwd->gateway->has_topic(fwd->gateway_self, name)) {
        return;
    }

    const char *separator = missing->count++ == 0 ? "" : ", ";
    size_t len = strlen(missing->names);
    if (len + strlen(separator) + strlen(name) < sizeof missing->names) {
        (void)stpcpy(stpcpy(missing->names + len, separator), name);
        missing->named_count++;
    }
}

/* A name may be misspelled. Retention then deletes the records of the topic that was meant, and
 * nothing counts them. */
static void missing_report(struct forwarder *fwd)
{
    struct missing missing = {.fwd = fwd};
    char detail[DETAIL_SIZE] = "";

    if (fwd_is_due(fwd, fwd->started_us + START_S * FWD_SECOND_US)) {
        fwd_topic_names(fwd->conf->topics, missing_add, &missing);
    }
    if (missing.count > 0) {
        (void)snprintf(detail, sizeof detail,
                       "in the option topics of %.100s, %s%s %s no topic yet", fwd->host->instance,
                       missing.names, missing.named_count < missing.count ? " and others" : "",
                       missing.count == 1 ? "matches" : "match");
    }

    condition_set(fwd, "forwarder_topic_missing", detail);
    sti_metric_set(fwd->metrics.missing, missing.count);
    if (missing.count > fwd->missing_count) {
        sti_log(fwd->host, STI_LOG_WARN, "forwarder_topic_missing", detail,
                STI_F_STR("topics", missing.names));
    }
    fwd->missing_count = missing.count;
}

/* ---- all together --------------------------------------------------------------------------- */

void fwd_report(struct forwarder *fwd)
{
    enum { HELD = FWD_BLOCKED + 1, KINDS };
    struct fwd_source *source, *first[KINDS] = {NULL};
    uint32_t counts[KINDS] = {0};
    uint64_t waiting = 0;
    char detail[DETAIL_SIZE] = "";

    /* The gateway gives a member a step each second, so this needs no timer. A successor has the
     * same gauges, so a forwarder that drains leaves them alone. */
    if (fwd->now_us < fwd->report_us || fwd->drain_us != 0) {
        return;
    }
    fwd->report_us = fwd->now_us + FWD_SECOND_US / 2;

    TAILQ_FOREACH (source, &fwd->sources, node) {
        int64_t lag = fwd->gateway->lag(source->partition);
        waiting += (uint64_t)lag;

        bool is_held = source->schemas.error.code != STI_OK;
        if (is_held != source->is_reported_held) {
            source->is_reported_held = is_held;
            fwd_report_trouble(fwd, source);
        }

        /* Retention may have taken all that a stopped partition had. */
        int kind = is_held ? HELD : (int)source->trouble;
        if (lag > 0 && counts[kind]++ == 0) {
            first[kind] = source;
        }
    }

    sti_metric_set(fwd->metrics.waiting, waiting);
    sti_metric_set(fwd->metrics.stopped, counts[FWD_REFUSED] + counts[FWD_BLOCKED] + counts[HELD]);
    away_report(fwd, waiting);
    stopped_report(fwd, "forwarder_record_refused", first[FWD_REFUSED], counts[FWD_REFUSED]);
    stopped_report(fwd, "forwarder_topic_refused", first[FWD_BLOCKED], counts[FWD_BLOCKED]);
    stopped_report(fwd, "forwarder_schema_waits", first[HELD], counts[HELD]);
    origins_report(fwd);
    lost_report(fwd);
    missing_report(fwd);

    if (fwd->group_error.code != STI_OK) {
        (void)snprintf(detail, sizeof detail, "nothing is forwarded, because group %s fails: %s",
                       fwd->group, fwd->group_error.msg);
    }
    condition_set(fwd, "forwarder_group_failed", detail);
}
