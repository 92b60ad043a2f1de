/* report.c -- tells the operator what the forwarder cannot do: in the log, in metrics, and in health
 * conditions, which `streamit doctor` and the console show. */
#include <inttypes.h>
#include <time.h>

#include "forwarder.h"

enum {
    DETAIL_SIZE = 512,
    TIME_SIZE = 32,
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
         "Partitions whose next record or whose topic the centre refuses"}};
    char labels[FWD_GROUP_SIZE];

    (void)snprintf(labels, sizeof labels, "forwarder=\"%s\"", host->instance);
    for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
        *rows[i].metric = host->metric(host->ctx, rows[i].type, rows[i].name, labels, rows[i].help);
    }
}

/* Write a monotonic time as a date. It is computed from the age, so it is right after the clock was
 * set. @return `text` */
static const char *time_format(const struct forwarder *fwd, uint64_t then_us, char text[TIME_SIZE])
{
    time_t seconds = (sti_now_ms(fwd->host) - (int64_t)((fwd->now_us - then_us) / 1000)) / 1000;
    struct tm date;

    if (gmtime_r(&seconds, &date) == NULL ||
        strftime(text, TIME_SIZE, "%Y-%m-%dT%H:%M:%SZ", &date) == 0) {
        text[0] = '\0';
    }
    return text;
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

/* The command comes before the reason, so that the longest names do not cut it. */
static void trouble_format(const struct forwarder *fwd, const struct fwd_source *source,
                           char detail[DETAIL_SIZE])
{
    const char *reason = rd_kafka_err2str(source->refusal);

    if (source->trouble == FWD_BLOCKED) {
        (void)snprintf(detail, DETAIL_SIZE,
                       "the centre refuses topic %.249s (%.60s), so %.60s-%d waits: create that "
                       "topic there, or allow this site to write to it",
                       source->target, reason, source->topic, source->index);
        return;
    }

    (void)snprintf(detail, DETAIL_SIZE,
                   "the centre refuses offset %" PRId64 " of %.40s-%d. To skip it, run `streamit "
                   "group reset %s --topic %s --partition %d --to %" PRId64 "`. Reason: %s",
                   source->refused_offset, source->topic, source->index, fwd->group, source->topic,
                   source->index, source->refused_offset + 1, reason);
}

void fwd_report_trouble(struct forwarder *fwd, const struct fwd_source *source)
{
    char detail[DETAIL_SIZE];

    if (!fwd_source_is_stopped(source)) {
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

/* A name may be misspelled, or its topic may not be in use yet. Only the operator knows which, so
 * this is advice: `streamit doctor` shows it, but the node stays healthy. */
static void missing_report(struct forwarder *fwd)
{
    struct missing missing = {.fwd = fwd};
    char detail[DETAIL_SIZE] = "";

    fwd_topic_names(fwd->conf->topics, missing_add, &missing);
    if (missing.count > 0) {
        (void)snprintf(detail, sizeof detail,
                       "in the option topics of %.100s, %s%s %s no topic yet", fwd->host->instance,
                       missing.names, missing.named_count < missing.count ? " and others" : "",
                       missing.count == 1 ? "matches" : "match");
    }

    fwd->host->health(fwd->host->ctx, "forwarder_topic_missing",
                      missing.count > 0 ? STI_HEALTH_ADVICE : STI_HEALTH_OK, detail);
    if (missing.count > fwd->missing_count) {
        sti_log(fwd->host, STI_LOG_INFO, "forwarder_topic_missing", detail,
                STI_F_STR("topics", missing.names));
    }
    fwd->missing_count = missing.count;
}

/* ---- all together --------------------------------------------------------------------------- */

void fwd_report(struct forwarder *fwd)
{
    const struct fwd_source *source, *first[FWD_BLOCKED + 1] = {NULL};
    uint32_t counts[FWD_BLOCKED + 1] = {0};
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

        /* Retention may have taken all that a stopped partition had. */
        if (lag > 0 && counts[source->trouble]++ == 0) {
            first[source->trouble] = source;
        }
    }

    sti_metric_set(fwd->metrics.waiting, waiting);
    sti_metric_set(fwd->metrics.stopped, counts[FWD_REFUSED] + counts[FWD_BLOCKED]);
    away_report(fwd, waiting);
    stopped_report(fwd, "forwarder_record_refused", first[FWD_REFUSED], counts[FWD_REFUSED]);
    stopped_report(fwd, "forwarder_topic_refused", first[FWD_BLOCKED], counts[FWD_BLOCKED]);
    lost_report(fwd);
    missing_report(fwd);

    if (fwd->group_error.code != STI_OK) {
        (void)snprintf(detail, sizeof detail, "nothing is forwarded, because group %s fails: %s",
                       fwd->group, fwd->group_error.msg);
    }
    condition_set(fwd, "forwarder_group_failed", detail);
}
