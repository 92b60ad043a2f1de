/* trouble.c -- decides how a source goes on after a failure, and reports it.
 *
 * Everything is retried, after a pause of half the time for which it has failed. While no request
 * succeeds, the retries of all sources share one such pause, so a receiver that is away gets few
 * requests however many partitions there are. A source that keeps failing while others are delivered
 * has trouble of its own, and delays nobody.
 */
#include <inttypes.h>

#include "forwarder.h"

enum {
    DETAIL_SIZE = 512,
    PAUSE_MIN_US = 100000,
    PAUSE_MAX_S = 15,
    REFUSED_PAUSE_MAX_S = 60,
    QUIET_S = 3 /* shorter trouble is not reported */
};

/* The time of the next attempt. It is a little random, so that nodes do not retry in step. */
static uint64_t retry_us_of(const struct hook_forwarder *fwd, uint64_t since_us, uint64_t max_s)
{
    const struct sti_host *host = fwd->sink.host;
    uint64_t pause_us = MAX((fwd->sink.now_us - since_us) / 2, PAUSE_MIN_US);
    uint8_t chance;

    pause_us = MIN(pause_us, max_s * HOOK_SECOND_US);
    host->random(host->ctx, &chance, sizeof chance);
    return fwd->sink.now_us + pause_us - pause_us * chance / 1024;
}

static bool has_lasted(const struct hook_source *source)
{
    return source->trouble_us != 0 &&
           hook_of(source)->sink.now_us >= source->trouble_us + QUIET_S * HOOK_SECOND_US;
}

/* @return true if the trouble has lasted long enough for a report */
static bool back_off(struct hook_source *source, uint64_t max_s)
{
    const struct hook_forwarder *fwd = hook_of(source);

    if (source->trouble_us == 0) {
        source->trouble_us = fwd->sink.now_us;
    }
    source->suspects_receiver = false;
    source->retry_us = retry_us_of(fwd, source->trouble_us, max_s);
    return has_lasted(source);
}

bool hook_source_is_due(struct hook_source *source)
{
    struct hook_forwarder *fwd = hook_of(source);
    uint64_t due_us = MAX(source->retry_us, fwd->quiet_us);

    return sti_sink_is_due(&fwd->sink,
                           source->suspects_receiver ? MAX(due_us, fwd->probe_us) : due_us);
}

void hook_source_begins(struct hook_source *source)
{
    struct hook_forwarder *fwd = hook_of(source);

    if (source->suspects_receiver && fwd->failing_us != 0) {
        fwd->probe_us = retry_us_of(fwd, fwd->failing_us, PAUSE_MAX_S);
    }
}

/* ---- the end of trouble --------------------------------------------------------------------- */

static void receiver_responded(struct hook_forwarder *fwd)
{
    fwd->failing_us = fwd->probe_us = fwd->sink.away_us = 0;
}

void hook_source_clear(struct hook_source *source)
{
    if (source->trouble_us != 0) {
        sti_sink_report_obstacle(&source->part, STI_SINK_CLEAR, 0, NULL);
    }
    source->trouble_us = source->retry_us = 0;
    source->suspects_receiver = false;
    source->refusal.offset = -1;
}

void hook_trouble_review(struct hook_forwarder *fwd)
{
    for (struct sti_sink_partition *part = fwd->sink.partitions; part != NULL; part = part->next) {
        if (((struct hook_source *)part)->suspects_receiver) {
            return;
        }
    }
    receiver_responded(fwd);
}

void hook_source_delivered(struct hook_source *source)
{
    struct hook_forwarder *fwd = hook_of(source);

    fwd->delivered_us = fwd->sink.now_us;
    receiver_responded(fwd);
    source->dead_letter_count = 0;
    hook_source_clear(source);
}

/* ---- trouble with a record ------------------------------------------------------------------ */

void hook_source_stop(struct hook_source *source, const char *why)
{
    char detail[DETAIL_SIZE];

    (void)snprintf(detail, sizeof detail, "%s; %s", source->refusal.reason, why);
    (void)back_off(source, REFUSED_PAUSE_MAX_S);
    sti_sink_report_obstacle(&source->part, STI_SINK_RECORD, source->refusal.offset, detail);
    source->refusal.offset = -1;
}

void hook_source_refuse(struct hook_source *source, const struct hook_refusal *refusal)
{
    const struct hook_conf *conf = hook_of(source)->conf;

    source->refusal = *refusal;
    source->last_max = refusal->offset;
    source->suspects_receiver = false;

    if (conf->dead_letter_topic == NULL) {
        hook_source_stop(source, "the option dead_letter_topic would set such records aside");
    } else if (source->dead_letter_count >= conf->dead_letters_max) {
        hook_source_stop(source, "it follows dead_letters_max dead letters in a row");
    }
}

void hook_source_postpone(struct hook_source *source, const char *why)
{
    char detail[DETAIL_SIZE];

    if (back_off(source, PAUSE_MAX_S)) {
        (void)snprintf(detail, sizeof detail, "the next record of %.200s-%d is not forwarded: %s",
                       source->part.topic, source->part.index, why);
        sti_sink_report_obstacle(&source->part, STI_SINK_SCHEMA, 0, detail);
    }
}

/* ---- trouble with the receiver -------------------------------------------------------------- */

static void target_report(struct hook_source *source, const char *reason, const char *remedy)
{
    char detail[DETAIL_SIZE];

    (void)snprintf(detail, sizeof detail,
                   "the receiver %.100s does not take the records of %.100s-%d (%.100s): %.150s",
                   hook_of(source)->address, source->part.topic, source->part.index, reason,
                   remedy);
    sti_sink_report_obstacle(&source->part, STI_SINK_TARGET, 0, detail);
}

/* True if others were delivered since a source began to fail. */
static bool fails_alone(const struct hook_source *source)
{
    return source->trouble_us != 0 && hook_of(source)->delivered_us > source->trouble_us;
}

/* True if a batch is searched for a record that the receiver fails on, as databases do. The halves
 * have new ids, so a short failure or a gateway's error about all requests does not begin that. */
static bool is_searched(const struct hook_source *source, const struct hook_response *response)
{
    bool is_suspect = response->status == 500 || (response->status > 500 && fails_alone(source));
    return is_suspect && (source->records_max > 0 || has_lasted(source));
}

static void request_retry(struct hook_source *source, const struct hook_request *request,
                          const struct hook_response *response)
{
    struct hook_forwarder *fwd = hook_of(source);
    bool is_alone = fails_alone(source);
    bool is_lasting = back_off(source, PAUSE_MAX_S);
    const char *remedy = is_alone
                             ? "it has taken others since, so look in its log for the cause"
                             : "it may fail on all records, so look in its log before you skip one";
    char detail[DETAIL_SIZE];

    source->suspects_receiver = !is_alone;
    if (!is_alone && fwd->failing_us == 0) {
        fwd->failing_us = fwd->sink.now_us;
    }

    if (response->verdict == HOOK_MISDIRECTED) {
        fwd->sink.away_us = 0;
        target_report(source, response->reason,
                      "check the options url, credentials, headers and secret. Redirects are not "
                      "followed");
        return;
    }

    if (!is_alone) {
        fwd->sink.away_us = fwd->sink.away_us != 0 ? fwd->sink.away_us : fwd->sink.now_us;
        (void)snprintf(fwd->sink.last_error, sizeof fwd->sink.last_error,
                       response->retry_after_s > 0 ? "%s, with Retry-After" : "%s",
                       response->reason);
    }

    if (is_lasting && request->record_count == 1 && (is_alone || response->status >= 500)) {
        (void)snprintf(detail, sizeof detail, "%s; %s", response->reason, remedy);
        sti_sink_report_obstacle(&source->part, STI_SINK_RECORD, request->first, detail);
    } else if (is_lasting && is_alone) {
        (void)snprintf(detail, sizeof detail,
                       "the batch has the offsets %" PRId64 " to %" PRId64 "; %s", request->first,
                       request->last, remedy);
        target_report(source, response->reason, detail);
    } else if (!is_alone) {
        sti_sink_report_obstacle(&source->part, STI_SINK_CLEAR, 0, NULL);
    }
}

void hook_source_failed(struct hook_source *source, const struct hook_request *request,
                        const struct hook_response *response, int32_t leader_epoch)
{
    struct hook_forwarder *fwd = hook_of(source);
    struct hook_refusal refusal = {.offset = request->first, .leader_epoch = leader_epoch};

    /* Half of the batch goes at a time, until its end is reached or one record is refused alone. */
    source->last_max = request->last;
    if (response->verdict == HOOK_REFUSED && request->record_count > 1) {
        receiver_responded(fwd);
        source->records_max = (request->record_count + 1) / 2;
        return;
    }
    if (request->record_count > 1 && is_searched(source, response)) {
        source->records_max = (request->record_count + 1) / 2;
        source->suspects_receiver = false;
        return;
    }

    /* The body may quote a record, so it stays out of the conditions, which /ready shows to all. */
    hook_target_quote(&source->slot->secrets->target, response->body,
                      MIN(response->body_len, HOOK_EXCERPT_LEN), refusal.excerpt);
    if (source->trouble_us == 0) {
        sti_log(fwd->sink.host, STI_LOG_INFO, "forwarder_request_failed", response->reason,
                STI_F_STR("topic", source->part.topic), STI_F_INT("partition", source->part.index),
                STI_F_INT("offset", request->first), STI_F_STR("response", refusal.excerpt));
    }

    if (response->verdict == HOOK_REFUSED) {
        receiver_responded(fwd);
        memcpy(refusal.reason, response->reason, sizeof refusal.reason);
        hook_source_refuse(source, &refusal);
    } else {
        request_retry(source, request, response);
    }
}
