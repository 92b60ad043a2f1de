/* report.c -- explains what stops a forwarder, and reports the records that it leaves out. The sink
 * shows that to the operator. */
#include <time.h>

#include "forwarder.h"

enum { DETAIL_SIZE = 512, TIME_SIZE = 32, LABELS_SIZE = 128 };

void fwd_report_init(struct forwarder *fwd)
{
    const struct sti_host *host = fwd->sink.host;
    char labels[LABELS_SIZE];

    (void)snprintf(labels, sizeof labels, "forwarder=\"%s\"", host->instance);
    fwd->skipped = host->metric(
        host->ctx, STI_METRIC_COUNTER, "streamit_forwarder_skipped_records_total", labels,
        "Records left out because they came from this site, or followed a skipped refused one");
}

/* ---- stopped partitions --------------------------------------------------------------------- */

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

static void blocked_format(const struct fwd_source *source, char detail[DETAIL_SIZE])
{
    const char *reason = source->refusal.reason;

    if (source->refusal.is_own_cluster) {
        (void)snprintf(detail, DETAIL_SIZE,
                       "the option to names this site's own cluster, so %.249s-%d waits: set it to "
                       "the address of the centre",
                       source->part.topic, source->part.index);
        return;
    }
    if (source->refusal.cause == FWD_CAUSE_TOPIC) {
        (void)snprintf(detail, DETAIL_SIZE,
                       "the centre refuses topic %.249s (%.60s), so %.60s-%d waits: create that "
                       "topic there, or allow this site to write to it",
                       source->target, reason, source->part.topic, source->part.index);
        return;
    }

    (void)snprintf(detail, DETAIL_SIZE,
                   "the centre stores no records in topic %.249s (%.90s), so %.60s-%d waits: check "
                   "that topic and its brokers there",
                   source->target, reason, source->part.topic, source->part.index);
}

void fwd_report_trouble(struct fwd_source *source)
{
    enum sti_sink_obstacle obstacle = STI_SINK_RECORD;
    char text[DETAIL_SIZE], date[TIME_SIZE];

    if (source->schemas.error.code != STI_OK) {
        obstacle = STI_SINK_SCHEMA;
        (void)snprintf(text, sizeof text, "the next record of %.200s-%d is not forwarded: %s",
                       source->part.topic, source->part.index, source->schemas.error.msg);
        (void)strncat(text, source->schemas.cause.msg, sizeof text - 1 - strlen(text));
    } else if (!fwd_source_is_stopped(source)) {
        sti_sink_report_obstacle(&source->part, STI_SINK_CLEAR, 0, NULL);
        return;
    } else if (source->trouble == FWD_BLOCKED) {
        obstacle = STI_SINK_TARGET;
        blocked_format(source, text);
    } else if (source->refusal.is_about_time) {
        (void)snprintf(text, sizeof text,
                       "its timestamp %s is too far from the centre's time. Check this site's "
                       "clock. To keep the records, raise message.timestamp.after.max.ms or "
                       "message.timestamp.before.max.ms there",
                       date_format(source->refused_timestamp, date));
    } else {
        (void)snprintf(text, sizeof text, "%s", source->refusal.reason);
    }
    sti_sink_report_obstacle(&source->part, obstacle, source->refused_offset, text);
}

/* ---- records that are left out -------------------------------------------------------------- */

void fwd_report_loop(struct forwarder *fwd, struct fwd_source *source, int64_t offset)
{
    sti_metric_add(fwd->skipped, 1);
    if (!source->has_looped) {
        sti_log(fwd->sink.host, STI_LOG_WARN, "forwarder_loop",
                "records that came from this site are not forwarded again. If they came from a "
                "copy of its disk, give that site another name",
                STI_F_STR("topic", source->part.topic), STI_F_INT("partition", source->part.index),
                STI_F_INT("offset", offset));
    }
    source->has_looped = true;
}

void fwd_report_skipped(struct forwarder *fwd, struct fwd_source *source)
{
    if (source->skipped_count > 0) {
        sti_log(fwd->sink.host, STI_LOG_WARN, "forwarder_records_skipped",
                "the centre has refused the records after a skipped one, so they were skipped too",
                STI_F_STR("topic", source->part.topic), STI_F_INT("partition", source->part.index),
                STI_F_INT("first", source->skipped_first),
                STI_F_INT("last", source->refused_offset),
                STI_F_INT("records", source->skipped_count));
    }
    source->skipped_count = 0;
}

/* ---- origins and schemas -------------------------------------------------------------------- */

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

    int level = detail[0] == '\0' ? STI_HEALTH_OK : STI_HEALTH_DEGRADED;
    fwd->sink.host->health(fwd->sink.host->ctx, "forwarder_origins_failed", level, detail);
    if (detail[0] != '\0' && !fwd->is_reported_unstored) {
        sti_log(fwd->sink.host, STI_LOG_WARN, "forwarder_origins_failed", detail,
                STI_F_STR("topic", origins->topic));
    }
    fwd->is_reported_unstored = detail[0] != '\0';
}

void fwd_report(struct sti_sink *sink)
{
    struct forwarder *fwd = fwd_of(sink);
    struct fwd_source *source;

    FWD_SOURCES_FOREACH (source, fwd) {
        fwd_report_trouble(source);
    }
    origins_report(fwd);
}
