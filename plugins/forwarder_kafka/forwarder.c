/* forwarder.c -- what a forwarder does in each step of its sink, from its start to its stop.
 *
 *     take results -> the sink offers records -> replace producers -> resume
 *
 * A producer is replaced when it has failed, or when no acknowledgement has come in time. That one
 * rule covers a dead connection, a link that has become narrow, and librdkafka's fatal errors. A
 * producer that has nothing to do is closed, so an idle site has no threads of librdkafka and sends
 * nothing.
 */
#include "forwarder.h"

enum {
    VERDICT_US = 1000000, /* a failed producer has this long to report which records are at fault */
    RESTART_PAUSE_MIN_US = 100000,
    RESTART_PAUSE_MAX_US = 60000000,
    /* An idle producer wakes three threads each second, but a new one with TLS costs 10 KB of
     * traffic. So it is closed soon only if the last one was closed long ago: 4 MB a day at most. */
    IDLE_MIN_S = 15,
    IDLE_MAX_S = 300,
    RETIRED_MAX = 8, /* producers that still wait for a name server */
    UNUSED_ROUTES_MAX = 100
};

/* ---- producers ------------------------------------------------------------------------------ */

void fwd_fail(struct forwarder *fwd, struct fwd_producer *producer)
{
    if (producer->failed_us == 0) {
        producer->failed_us = fwd->sink.now_us;
    }
}

void fwd_lose_contact(struct forwarder *fwd, struct fwd_producer *producer)
{
    /* Without records, only a new producer can show whether the centre is back. But a firewall may
     * close each idle connection, so such checks are rare. */
    if (producer->flight_count == 0 && producer->failed_us == 0 &&
        fwd_producer_had_contact(producer)) {
        fwd_fail(fwd, producer);
        if (fwd->sink.now_us < fwd->check_us) {
            return;
        }
        fwd->check_us = fwd->sink.now_us + IDLE_MAX_S * FWD_SECOND_US;
    }

    /* The centre may come back with other schema IDs than those of the records in flight. */
    if (producer->flight_count > 0 && json_object_size(fwd->schemas.centre) > 0) {
        fwd_fail(fwd, producer);
    }

    if (fwd->sink.away_us == 0) {
        fwd->sink.away_us = fwd->sink.now_us;
    }
}

static void link_close(struct forwarder *fwd, struct fwd_link *link)
{
    if (link->producer != NULL) {
        fwd_sources_rewind(fwd, link);
        fwd_producer_retire(fwd, link);
    }
}

static void links_close(struct forwarder *fwd)
{
    for (size_t i = 0; i < FWD_LINKS; i++) {
        link_close(fwd, &fwd->links[i]);
    }
}

/* Delay the next producer, twice as long as the last time if the centre has not responded since. */
static void link_back_off(struct forwarder *fwd, struct fwd_link *link)
{
    link->restart_us = fwd->sink.now_us + link->restart_pause_us;
    link->restart_pause_us =
        MIN(MAX(2 * link->restart_pause_us, RESTART_PAUSE_MIN_US), RESTART_PAUSE_MAX_US);
}

static void link_stall(struct forwarder *fwd, struct fwd_link *link)
{
    const struct fwd_producer *producer = link->producer;

    /* If the centre was there, only some partitions may be stuck. The next producers show which. */
    bool had_contact = fwd_producer_had_contact(link->producer);
    if (link->is_single && !had_contact && fwd->sink.away_us == 0) {
        fwd->sink.away_us = fwd->sink.now_us;
    }
    if (had_contact || link->is_single) {
        fwd_sources_stalled(fwd, link, fwd->sink.now_us);
    }
    if (link == &fwd->main && fwd->sink.away_us == 0) {
        fwd->sink.away_us = had_contact ? fwd->sink.now_us : producer->progress_us;
    }
    window_stall(&link->window, producer->flight_bytes > producer->probe_bytes);
    link_close(fwd, link);
}

/* Close the producer of a link if it has failed, is stalled, or is idle. */
static void link_check(struct forwarder *fwd, struct fwd_link *link)
{
    struct fwd_producer *producer = link->producer;

    if (producer->failed_us != 0) {
        if (producer->flight_count == 0 ||
            sti_sink_is_due(&fwd->sink, producer->failed_us + VERDICT_US)) {
            link_close(fwd, link);
            link_back_off(fwd, link);
        }
        return;
    }

    /* librdkafka never forgets a topic, also if the site has deleted it. */
    if (producer->route_count > 2 * fwd->source_count + UNUSED_ROUTES_MAX) {
        link_close(fwd, link);
        return;
    }

    if (producer->flight_count > 0) {
        uint64_t patience_us = window_patience_us(&link->window, producer->flight_bytes);
        uint64_t overtaken_us = TAILQ_FIRST(&producer->flights)->overtaken_us;
        if (overtaken_us != 0 && overtaken_us + patience_us / 2 < producer->progress_us &&
            sti_sink_is_due(&fwd->sink, overtaken_us + patience_us)) {
            fwd_sources_stalled(fwd, link, overtaken_us); /* the link works for the others */
            link_close(fwd, link);
        } else if (sti_sink_is_due(&fwd->sink, producer->progress_us + patience_us)) {
            link_stall(fwd, link);
        }
        return;
    }

    bool is_checking = link == &fwd->main && fwd->sink.away_us != 0;
    if (is_checking && producer->acknowledged_bytes == 0 && fwd_producer_had_contact(producer) &&
        !fwd_sources_need(fwd, link)) {
        fwd->sink.away_us = 0;
    }

    /* A long check begins again too, in case its connection is dead. */
    uint64_t close_us = producer->progress_us + IDLE_MIN_S * FWD_SECOND_US;
    if (link == &fwd->main) {
        uint64_t latest_us = producer->progress_us + IDLE_MAX_S * FWD_SECOND_US;
        close_us = is_checking ? latest_us : MIN(MAX(close_us, fwd->close_us), latest_us);
    }
    if (fwd->schemas.outcome != NULL || !sti_sink_is_due(&fwd->sink, close_us)) {
        return;
    }

    link_close(fwd, link);
    link->window.bytes = MIN(link->window.bytes, WINDOW_BYTES_FIRST);
    if (link == &fwd->main) {
        fwd->close_us = fwd->sink.now_us + 2 * IDLE_MAX_S * FWD_SECOND_US;
    }
}

static void link_open(struct forwarder *fwd, struct fwd_link *link)
{
    struct sti_err err;

    bool is_needed = (link == &fwd->main && fwd->sink.away_us != 0) || fwd_sources_need(fwd, link);
    if (!is_needed || fwd->sink.is_draining || !sti_sink_is_due(&fwd->sink, link->restart_us)) {
        return;
    }

    if (fwd_producers_collect(fwd) >= RETIRED_MAX) {
        (void)sti_err_set(&err, STI_E_UNAVAILABLE, "earlier connections wait for a name server");
    } else if (fwd_producer_open(fwd, link, &err) == STI_OK) {
        fwd_schemas_forget(&fwd->schemas);
        sti_sink_wake(fwd); /* for its first poll */
        return;
    }

    (void)snprintf(fwd->sink.last_error, sizeof fwd->sink.last_error, "%s", err.msg);
    fwd->sink.away_us = fwd->sink.away_us == 0 ? fwd->sink.now_us : fwd->sink.away_us;
    link_back_off(fwd, link);
    (void)sti_sink_is_due(&fwd->sink, MAX(link->restart_us, fwd->sink.now_us + 1));
}

/* ---- callbacks of the sink ------------------------------------------------------------------ */

static int on_start(struct sti_sink *sink, struct sti_err *err)
{
    struct forwarder *fwd = fwd_of(sink);

    fwd->main.window = fwd->trial.window = fwd->single.window = WINDOW_INIT;
    fwd->single.is_single = true;
    fwd->batch_bytes = FWD_BATCH_BYTES;
    fwd_report_init(fwd);

    /* The first producer finds a key that cannot be used, and shows a wrong address or password
     * before there are records. */
    int rc = fwd_producer_open(fwd, &fwd->main, err);
    if (rc != STI_OK) {
        return rc;
    }

    fwd->site =
        (struct fwd_site){sink->host, sink->gateway, sink->gateway_self, sti_sink_wake, sink};
    fwd_origins_init(&fwd->origins, &fwd->site, fwd->conf->site);
    fwd_trials_init(&fwd->trials, &fwd->site);
    fwd_schemas_init(&fwd->schemas, &fwd->site, &fwd->trials, &fwd->conf->registry);
    return STI_OK;
}

/* Results come first, so that a producer which has failed gets no further record. */
static void on_collect(struct sti_sink *sink)
{
    struct forwarder *fwd = fwd_of(sink);

    for (size_t i = 0; i < FWD_LINKS; i++) {
        if (fwd->links[i].producer != NULL) {
            fwd_producer_poll(fwd, &fwd->links[i]);
        }
    }

    bool has_origins = fwd_origins_poll(&fwd->origins, sink->now_us);
    if (fwd_schemas_poll(&fwd->schemas, sink->now_us) || has_origins) {
        fwd_sources_release(fwd);
    }
}

static void on_step(struct sti_sink *sink)
{
    struct forwarder *fwd = fwd_of(sink);

    if (fwd->schemas.outcome != NULL || fwd->schemas.awaits_guid) {
        (void)sti_sink_is_due(sink, sink->now_us + FWD_SCHEMAS_POLL_US);
    }

    for (size_t i = 0; i < FWD_LINKS; i++) {
        if (fwd->links[i].producer != NULL) {
            link_check(fwd, &fwd->links[i]);
        }
        if (fwd->links[i].producer == NULL) {
            link_open(fwd, &fwd->links[i]);
        }
    }
    (void)fwd_producers_collect(fwd);
    fwd_sources_resume(fwd);
}

static bool awaits_acknowledgements(const struct forwarder *fwd)
{
    for (size_t i = 0; i < FWD_LINKS; i++) {
        if (fwd->links[i].producer != NULL && fwd->links[i].producer->flight_count > 0) {
            return true;
        }
    }
    return false;
}

/* Wait for what is in flight, and for the ends of the spans. */
static bool on_drain(struct sti_sink *sink, bool is_late)
{
    struct forwarder *fwd = fwd_of(sink);

    fwd_sources_close(fwd);
    bool waits = (sink->away_us == 0 && awaits_acknowledgements(fwd)) ||
                 fwd_origins_are_writing(&fwd->origins);
    if (waits && !is_late) {
        return false;
    }

    links_close(fwd);
    return true;
}

static void on_close(struct sti_sink *sink)
{
    struct forwarder *fwd = fwd_of(sink);

    links_close(fwd);
    fwd_origins_fini(&fwd->origins);
    fwd_schemas_fini(&fwd->schemas);
}

const struct sti_sink_callbacks fwd_callbacks = {.struct_size = sizeof fwd_callbacks,
                                                 .partition_size = sizeof(struct fwd_source),
                                                 .start = on_start,
                                                 .close = on_close,
                                                 .collect = on_collect,
                                                 .step = on_step,
                                                 .report = fwd_report,
                                                 .drain = on_drain,
                                                 .assigned = fwd_source_assigned,
                                                 .revoked = fwd_source_revoked,
                                                 .offered = fwd_source_offered,
                                                 .deleted = fwd_source_deleted};
