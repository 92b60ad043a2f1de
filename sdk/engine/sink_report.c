/* sink_report.c -- tells the operator what a sink cannot do: in the log, in metrics, and in health
 * conditions, which `streamit doctor` and the console show. */
#include <inttypes.h>
#include <stdcountof.h>
#include <time.h>

#include "sink_private.h"
#include "streamit/alloc.h"

enum {
    TIME_SIZE = 32,
    START_S = 2,          /* the node creates the topics of its configuration file meanwhile */
    AWAY_MIN_S = 3,       /* a shorter break is only a new connection */
    LOST_SHOWN_S = 86400, /* after the last loss */
    DEAD_LETTERS_SHOWN_S = 3600,
    OBSTACLES = STI_SINK_SCHEMA + 1
};

void sti_sink_report_init(struct sti_sink *sink)
{
    const struct sti_host *host = sink->host;
    struct sti_sink_private *own = sink->private_part;
    const struct {
        struct sti_metric **metric;
        int type;
        const char *name, *help;
    } rows[] = {
        {&own->metrics.records, STI_METRIC_COUNTER, "streamit_forwarder_records_total",
         "Records that the target has acknowledged, including duplicates"},
        {&own->metrics.bytes, STI_METRIC_COUNTER, "streamit_forwarder_bytes_total",
         "Bytes of records that the target has acknowledged, before compression"},
        {&own->lost.metric, STI_METRIC_COUNTER, "streamit_forwarder_lost_records_total",
         "Records that were deleted before the target had acknowledged them"},
        {&own->metrics.away, STI_METRIC_GAUGE, "streamit_forwarder_away_seconds",
         "Time for which the target, a centre or a URL, has been away; 0 while it works"},
        {&own->metrics.waiting, STI_METRIC_GAUGE, "streamit_forwarder_waiting_records",
         "Records of this node's share of the partitions that the target has not acknowledged"},
        {&own->metrics.stopped, STI_METRIC_GAUGE, "streamit_forwarder_stopped_partitions",
         "Partitions that wait because of a record, a schema or a refusal of the target"},
        {&own->metrics.missing, STI_METRIC_GAUGE, "streamit_forwarder_missing_topics",
         "Names in a forwarder's options that no topic has"}};
    char labels[SINK_GROUP_SIZE];

    own->started_us = sink->now_us;
    (void)snprintf(labels, sizeof labels, "forwarder=\"%s\"", host->instance);
    for (size_t i = 0; i < countof(rows); i++) {
        *rows[i].metric = host->metric(host->ctx, rows[i].type, rows[i].name, labels, rows[i].help);
    }

    if (own->conf.dead_letter_topic != NULL) {
        own->dead_letters.metric = host->metric(
            host->ctx, STI_METRIC_COUNTER, "streamit_forwarder_dead_letters_total", labels,
            "Records that went to the dead-letter topic instead of the target");
    }
}

/* Write a monotonic time as a date. It is computed from the age, so it is right after the clock was
 * set. @return `text` */
static const char *time_format(const struct sti_sink *sink, uint64_t then_us, char text[TIME_SIZE])
{
    time_t seconds = (sti_now_ms(sink->host) - (int64_t)((sink->now_us - then_us) / 1000)) / 1000;
    struct tm date;

    if (gmtime_r(&seconds, &date) == NULL ||
        strftime(text, TIME_SIZE, "%Y-%m-%dT%H:%M:%SZ", &date) == 0) {
        text[0] = '\0';
    }
    return text;
}

/* Set a condition, or clear it if `detail` is empty. */
static void condition_set(const struct sti_sink *sink, const char *name, const char *detail)
{
    int level = detail[0] == '\0' ? STI_HEALTH_OK : STI_HEALTH_DEGRADED;
    sink->host->health(sink->host->ctx, name, level, detail);
}

/* ---- the target ----------------------------------------------------------------------------- */

void sti_sink_report_delivered(struct sti_sink *sink, uint64_t count, uint64_t bytes)
{
    sti_metric_add(sink->private_part->metrics.records, count);
    sti_metric_add(sink->private_part->metrics.bytes, bytes);
}

static void away_report(struct sti_sink *sink, uint64_t waiting)
{
    struct sti_sink_private *own = sink->private_part;
    const struct sti_sink_conf *conf = &own->conf;
    uint64_t away_s = sink->away_us == 0 ? 0 : (sink->now_us - sink->away_us) / SINK_SECOND_US;
    bool is_away = away_s >= AWAY_MIN_S;
    char detail[SINK_DETAIL_SIZE] = "";
    char since[TIME_SIZE];

    if (is_away) {
        const char *reason = sink->last_error[0] != '\0' ? sink->last_error : "no acknowledgement";
        (void)snprintf(detail, sizeof detail,
                       "%.20s %.120s is away since %s (%" PRIu64 " s), and %" PRIu64
                       " %s. Last error: %s",
                       conf->noun, conf->address, time_format(sink, sink->away_us, since), away_s,
                       waiting, waiting == 1 ? "record waits" : "records wait", reason);
    }
    condition_set(sink, "forwarder_away", detail);
    sti_metric_set(own->metrics.away, is_away ? away_s : 0);

    if (is_away && !own->is_reported_away) {
        sti_log(sink->host, STI_LOG_WARN, "forwarder_away", detail, STI_F_STR("to", conf->address));
    } else if (!is_away && own->is_reported_away) {
        (void)snprintf(detail, sizeof detail, "%s responds again", conf->noun);
        sti_log(sink->host, STI_LOG_INFO, "forwarder_back", detail, STI_F_STR("to", conf->address),
                STI_F_UINT("waiting", waiting));
    }
    own->is_reported_away = is_away;
}

/* ---- stopped partitions --------------------------------------------------------------------- */

/* The command comes before the reason, so that the longest names do not cut it. */
static void skip_format(const struct sti_sink_partition *part, int64_t offset,
                        char detail[SINK_DETAIL_SIZE])
{
    const struct sti_sink_private *own = part->sink->private_part;
    bool skips_runs = (own->conf.flags & STI_SINK_SKIPS_RUNS) != 0;

    (void)snprintf(detail, SINK_DETAIL_SIZE,
                   "%.20s %s offset %" PRId64 " of %.40s-%d. To skip it%s, run `streamit group "
                   "reset %s --topic %s --partition %d --to %" PRId64 "`. Reason: ",
                   own->conf.noun, skips_runs ? "refuses" : "has not taken", offset, part->topic,
                   part->index, skips_runs ? " and all refused records right after it" : "",
                   own->group, part->topic, part->index, offset + 1);
}

void sti_sink_report_obstacle(struct sti_sink_partition *part, enum sti_sink_obstacle obstacle,
                              int64_t offset, const char *text)
{
    struct sink_entry *entry = SINK_OWNER(sink_entry, part, part);
    const struct sti_host *host = part->sink->host;
    bool is_news = obstacle != entry->obstacle ||
                   (obstacle == STI_SINK_RECORD && offset != entry->obstacle_offset);

    free(entry->detail);
    entry->detail = NULL;
    entry->obstacle = obstacle;
    entry->obstacle_offset = offset;

    if (obstacle != STI_SINK_CLEAR) {
        char detail[SINK_DETAIL_SIZE] = "";
        if (obstacle == STI_SINK_RECORD) {
            skip_format(part, offset, detail);
        }
        (void)strncat(detail, text, sizeof detail - 1 - strlen(detail));
        entry->detail = sti_xstrdup(detail);
    }

    if (is_news && obstacle == STI_SINK_CLEAR) {
        sti_log(host, STI_LOG_INFO, "forwarder_continues", "a stopped partition goes on",
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index));
    } else if (is_news) {
        sti_log(host, STI_LOG_WARN, "forwarder_stopped", entry->detail,
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index));
    }
}

/* Name the stopped partitions of a kind after the first one, as far as they fit. */
static void others_append(const struct sti_sink *sink, enum sti_sink_obstacle kind,
                          char detail[SINK_DETAIL_SIZE])
{
    uint32_t count = 0;

    for (struct sti_sink_partition *part = sink->partitions; part != NULL; part = part->next) {
        const struct sink_entry *entry = SINK_OWNER(sink_entry, part, part);
        char offset[48] = "", place[SINK_DETAIL_SIZE];

        if (entry->obstacle != kind || sink->gateway->lag(part->handle) <= 0 || count++ == 0) {
            continue;
        }
        if (kind == STI_SINK_RECORD) {
            (void)snprintf(offset, sizeof offset, "offset %" PRId64 " of ", entry->obstacle_offset);
        }

        size_t len = strlen(detail);
        int place_len =
            snprintf(place, sizeof place, "%s %s%s-%d", count == 2 ? ", among them" : ",", offset,
                     part->topic, part->index);
        if (len + (size_t)place_len >= SINK_DETAIL_SIZE) {
            return;
        }
        memcpy(detail + len, place, (size_t)place_len + 1);
    }
}

/* Explain one stopped partition of each kind. The log has them all. @return the records that wait */
static uint64_t partitions_report(struct sti_sink *sink)
{
    static const char *const names[OBSTACLES] = {[STI_SINK_RECORD] = "forwarder_record_refused",
                                                 [STI_SINK_TARGET] = "forwarder_topic_refused",
                                                 [STI_SINK_SCHEMA] = "forwarder_schema_waits"};
    const char *first[OBSTACLES] = {NULL};
    uint32_t counts[OBSTACLES] = {0}, stopped = 0;
    uint64_t waiting = 0;

    for (struct sti_sink_partition *part = sink->partitions; part != NULL; part = part->next) {
        const struct sink_entry *entry = SINK_OWNER(sink_entry, part, part);
        int64_t lag = sink->gateway->lag(part->handle);
        waiting += (uint64_t)lag;

        /* Retention may have taken all that a stopped partition had. */
        if (lag > 0 && counts[entry->obstacle]++ == 0) {
            first[entry->obstacle] = entry->detail;
        }
    }

    for (int kind = STI_SINK_CLEAR + 1; kind < OBSTACLES; kind++) {
        char detail[SINK_DETAIL_SIZE] = "";
        if (first[kind] != NULL) {
            (void)snprintf(detail, sizeof detail, "%s", first[kind]);
        }
        if (counts[kind] > 1) {
            size_t len = strlen(detail);
            (void)snprintf(detail + len, sizeof detail - len, ". Other such partitions: %u",
                           counts[kind] - 1);
            others_append(sink, (enum sti_sink_obstacle)kind, detail);
        }
        condition_set(sink, names[kind], detail);
        stopped += counts[kind];
    }

    sti_metric_set(sink->private_part->metrics.waiting, waiting);
    sti_metric_set(sink->private_part->metrics.stopped, stopped);
    return waiting;
}

/* ---- lost records and dead letters ---------------------------------------------------------- */

static void tally_add(struct sink_tally *tally, const struct sti_sink_partition *part,
                      uint64_t count)
{
    tally->count += count;
    tally->last_us = part->sink->now_us;
    (void)snprintf(tally->topic, sizeof tally->topic, "%s", part->topic);
    sti_metric_add(tally->metric, count);
}

static bool is_recent(const struct sti_sink *sink, const struct sink_tally *tally, uint64_t shown_s)
{
    return tally->count > 0 && sink->now_us < tally->last_us + shown_s * SINK_SECOND_US;
}

void sti_sink_report_lost(struct sti_sink_partition *part, int64_t first, uint64_t count)
{
    tally_add(&part->sink->private_part->lost, part, count);
    sti_log(part->sink->host, STI_LOG_WARN, "forwarder_records_lost",
            "records were deleted before they were forwarded, by retention, by delete-records or "
            "with their topic",
            STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
            STI_F_INT("offset", first), STI_F_UINT("records", count));
}

static void lost_report(const struct sti_sink *sink)
{
    const struct sink_tally *lost = &sink->private_part->lost;
    char detail[SINK_DETAIL_SIZE] = "";
    char last[TIME_SIZE];

    if (is_recent(sink, lost, LOST_SHOWN_S)) {
        (void)snprintf(
            detail, sizeof detail,
            "retention, delete-records or the deletion of a topic has deleted %" PRIu64
            " %s forwarded, most recently "
            "at %s in topic %s: if it was retention, raise its retention.bytes or retention.ms",
            lost->count, lost->count == 1 ? "record before it was" : "records before they were",
            time_format(sink, lost->last_us, last), lost->topic);
    }
    condition_set(sink, "forwarder_records_lost", detail);
}

void sti_sink_report_dead_letter(struct sti_sink_partition *part, int64_t offset,
                                 const char *reason)
{
    struct sti_sink_private *own = part->sink->private_part;

    tally_add(&own->dead_letters, part, 1);
    (void)snprintf(own->dead_letter_reason, sizeof own->dead_letter_reason, "%s", reason);
    sti_log(part->sink->host, STI_LOG_WARN, "forwarder_dead_letters",
            "a record went to the dead-letter topic", STI_F_STR("topic", part->topic),
            STI_F_INT("partition", part->index), STI_F_INT("offset", offset),
            STI_F_STR("reason", reason));
}

static void dead_letters_report(const struct sti_sink *sink)
{
    const struct sti_sink_private *own = sink->private_part;
    const struct sink_tally *dead = &own->dead_letters;
    char detail[SINK_DETAIL_SIZE] = "";
    char last[TIME_SIZE];

    if (is_recent(sink, dead, DEAD_LETTERS_SHOWN_S)) {
        (void)snprintf(detail, sizeof detail,
                       "%" PRIu64 " %s went to the dead-letter topic %.120s, most recently at %s "
                       "from topic %.80s. Reason: %s",
                       dead->count, dead->count == 1 ? "record" : "records",
                       own->conf.dead_letter_topic, time_format(sink, dead->last_us, last),
                       dead->topic, own->dead_letter_reason);
    }
    condition_set(sink, "forwarder_dead_letters", detail);
}

/* ---- names without a topic ------------------------------------------------------------------ */

struct missing {
    const struct sti_sink *sink;
    uint32_t count;
    char names[SINK_TOPIC_MAX + 1]; /* as many as fit */
    uint32_t named_count;
};

static void missing_add(void *ctx, const char *name)
{
    struct missing *missing = ctx;
    const struct sti_sink *sink = missing->sink;
    if (sink->gateway->has_topic(sink->gateway_self, name)) {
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
static void missing_report(struct sti_sink *sink)
{
    struct sti_sink_private *own = sink->private_part;
    struct missing missing = {.sink = sink};
    char detail[SINK_DETAIL_SIZE] = "";

    if (!own->has_settled) {
        sti_metric_set(own->metrics.missing, 0); /* a predecessor may have set it */
        return;
    }

    sti_sink_topic_names(own->conf.topics, missing_add, &missing);
    const char *options = "option topics";
    uint32_t source_count = missing.count;
    if (own->conf.dead_letter_topic != NULL) {
        missing_add(&missing, own->conf.dead_letter_topic);
    }
    if (missing.count > source_count) {
        options =
            source_count == 0 ? "option dead_letter_topic" : "options topics and dead_letter_topic";
    }

    if (missing.count > 0) {
        (void)snprintf(detail, sizeof detail, "in the %s of %.100s, %s%s %s no topic yet", options,
                       sink->host->instance, missing.names,
                       missing.named_count < missing.count ? " and others" : "",
                       missing.count == 1 ? "matches" : "match");
    }

    condition_set(sink, "forwarder_topic_missing", detail);
    sti_metric_set(own->metrics.missing, missing.count);
    if (missing.count > own->missing_count) {
        sti_log(sink->host, STI_LOG_WARN, "forwarder_topic_missing", detail,
                STI_F_STR("topics", missing.names));
    }
    own->missing_count = missing.count;
}

/* ---- all together --------------------------------------------------------------------------- */

void sti_sink_report(struct sti_sink *sink)
{
    struct sti_sink_private *own = sink->private_part;
    char detail[SINK_DETAIL_SIZE] = "";

    if (!own->has_settled && sti_sink_is_due(sink, own->started_us + START_S * SINK_SECOND_US)) {
        own->has_settled = true;
        own->report_us = 0;
    }

    /* The gateway gives a member a step each second, so this needs no timer. */
    if (sink->now_us < own->report_us) {
        return;
    }
    own->report_us = sink->now_us + SINK_SECOND_US / 2;

    if (own->callbacks->report != NULL) {
        own->callbacks->report(sink);
    }
    sti_sink_backlogs_update(sink);
    away_report(sink, partitions_report(sink));
    lost_report(sink);
    dead_letters_report(sink);
    missing_report(sink);

    if (own->group_error.code != STI_OK) {
        (void)snprintf(detail, sizeof detail, "nothing is forwarded, because group %s fails: %s",
                       own->group, own->group_error.msg);
    }
    condition_set(sink, "forwarder_group_failed", detail);
}
