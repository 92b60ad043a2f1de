/* forwarder.c -- the steps of a forwarder, from its start to its stop.
 *
 * A step looks at the whole state and does whatever is due, so a wake carries no event:
 *
 *     take results -> poll the gateway, which offers records -> replace producers -> resume -> report
 *
 * A producer is replaced when it has failed, or when no acknowledgement has come in time. That one
 * rule covers a dead connection, a link that has become narrow, and librdkafka's fatal errors. A
 * producer that has nothing to do is closed, so an idle site has no threads of librdkafka and sends
 * nothing.
 */
#include <time.h>

#include "forwarder.h"

enum {
    GROUP_TAG = 1,
    JOIN_PAUSE_S = 2,
    VERDICT_US = 1000000, /* a failed producer has this long to report which records are at fault */
    RESTART_PAUSE_MIN_US = 100000,
    RESTART_PAUSE_MAX_US = 60000000,
    /* An idle producer wakes three threads each second, but a new one with TLS costs 10 KB of
     * traffic. So it is closed soon only if the last one was closed long ago: 4 MB a day at most. */
    IDLE_MIN_S = 15,
    IDLE_MAX_S = 300,
    RETIRED_MAX = 8, /* producers that still wait for a name server */
    UNUSED_ROUTES_MAX = 100,
    DRAIN_MS_MAX = 3000
};

/* ---- producers ------------------------------------------------------------------------------ */

void fwd_fail(struct forwarder *fwd, struct fwd_producer *producer)
{
    if (producer->failed_us == 0) {
        producer->failed_us = fwd->now_us;
    }
}

void fwd_lose_contact(struct forwarder *fwd, struct fwd_producer *producer)
{
    /* Without records, only a new producer can show whether the centre is back. But a firewall may
     * close each idle connection, so such checks are rare. */
    if (producer->flight_count == 0 && producer->failed_us == 0 &&
        fwd_producer_had_contact(producer)) {
        fwd_fail(fwd, producer);
        if (fwd->now_us < fwd->check_us) {
            return;
        }
        fwd->check_us = fwd->now_us + IDLE_MAX_S * FWD_SECOND_US;
    }

    /* The centre may come back with other schema IDs than those of the records in flight. */
    if (producer->flight_count > 0 && json_object_size(fwd->schemas.centre) > 0) {
        fwd_fail(fwd, producer);
    }

    if (fwd->away_us == 0) {
        fwd->away_us = fwd->now_us;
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
    link->restart_us = fwd->now_us + link->restart_pause_us;
    link->restart_pause_us =
        MIN(MAX(2 * link->restart_pause_us, RESTART_PAUSE_MIN_US), RESTART_PAUSE_MAX_US);
}

static void link_stall(struct forwarder *fwd, struct fwd_link *link)
{
    const struct fwd_producer *producer = link->producer;

    /* If the centre was there, only some partitions may be stuck. The next producers show which. */
    bool had_contact = fwd_producer_had_contact(link->producer);
    if (link->is_single && !had_contact && fwd->away_us == 0) {
        fwd->away_us = fwd->now_us;
    }
    if (had_contact || link->is_single) {
        fwd_sources_stalled(fwd, link, fwd->now_us);
    }
    if (link == &fwd->main && fwd->away_us == 0) {
        fwd->away_us = had_contact ? fwd->now_us : producer->progress_us;
    }
    window_stall(&link->window, producer->flight_bytes > producer->probe_bytes);
    link_close(fwd, link);
}

/* Close the producer of a link if it has failed, is stalled, or is idle. */
static void link_check(struct forwarder *fwd, struct fwd_link *link)
{
    struct fwd_producer *producer = link->producer;

    if (producer->failed_us != 0) {
        if (producer->flight_count == 0 || fwd_is_due(fwd, producer->failed_us + VERDICT_US)) {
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
            fwd_is_due(fwd, overtaken_us + patience_us)) {
            fwd_sources_stalled(fwd, link, overtaken_us); /* the link works for the others */
            link_close(fwd, link);
        } else if (fwd_is_due(fwd, producer->progress_us + patience_us)) {
            link_stall(fwd, link);
        }
        return;
    }

    bool is_checking = link == &fwd->main && fwd->away_us != 0;
    if (is_checking && producer->acknowledged_bytes == 0 && fwd_producer_had_contact(producer) &&
        !fwd_sources_need(fwd, link)) {
        fwd->away_us = 0;
    }

    /* A long check begins again too, in case its connection is dead. */
    uint64_t close_us = producer->progress_us + IDLE_MIN_S * FWD_SECOND_US;
    if (link == &fwd->main) {
        uint64_t latest_us = producer->progress_us + IDLE_MAX_S * FWD_SECOND_US;
        close_us = is_checking ? latest_us : MIN(MAX(close_us, fwd->close_us), latest_us);
    }
    if (fwd->schemas.outcome != NULL || !fwd_is_due(fwd, close_us)) {
        return;
    }

    link_close(fwd, link);
    link->window.bytes = MIN(link->window.bytes, WINDOW_BYTES_FIRST);
    if (link == &fwd->main) {
        fwd->close_us = fwd->now_us + 2 * IDLE_MAX_S * FWD_SECOND_US;
    }
}

static void link_open(struct forwarder *fwd, struct fwd_link *link)
{
    struct sti_err err;

    bool is_needed = (link == &fwd->main && fwd->away_us != 0) || fwd_sources_need(fwd, link);
    if (!is_needed || fwd->drain_us != 0 || !fwd_is_due(fwd, link->restart_us)) {
        return;
    }

    if (fwd_producers_collect(fwd) >= RETIRED_MAX) {
        (void)sti_err_set(&err, STI_E_UNAVAILABLE, "earlier connections wait for a name server");
    } else if (fwd_producer_open(fwd, link, &err) == STI_OK) {
        fwd_schemas_forget(&fwd->schemas);
        fwd_wake(fwd); /* for its first poll */
        return;
    }

    (void)snprintf(fwd->last_error, sizeof fwd->last_error, "%s", err.msg);
    fwd->away_us = fwd->away_us == 0 ? fwd->now_us : fwd->away_us;
    link_back_off(fwd, link);
    (void)fwd_is_due(fwd, MAX(link->restart_us, fwd->now_us + 1));
}

/* ---- the group ------------------------------------------------------------------------------ */

static void notify(struct forwarder *fwd, bool *flag)
{
    pthread_mutex_lock(&fwd->mu);
    *flag = true;
    pthread_cond_broadcast(&fwd->changed);
    pthread_mutex_unlock(&fwd->mu);
}

static void on_unsubscribed(void *user, uint64_t tag, int status, const struct sti_err *err)
{
    struct forwarder *fwd = user;
    (void)tag;

    fwd_sources_free(fwd);
    fwd->is_member = false;
    fwd->join_us = fwd->now_us + JOIN_PAUSE_S * FWD_SECOND_US;

    if (status != STI_OK && status != fwd->group_error.code) {
        sti_log(fwd->host, STI_LOG_WARN, "forwarder_group_failed", err->msg,
                STI_F_STR("group", fwd->group));
    }
    fwd->group_error = *err;
}

static const struct sti_gateway_callbacks callbacks = {.struct_size = sizeof callbacks,
                                                       .wake = fwd_wake,
                                                       .unsubscribed = on_unsubscribed,
                                                       .assigned = fwd_source_assigned,
                                                       .revoked = fwd_source_revoked,
                                                       .offered = fwd_source_offered,
                                                       .skipped = fwd_source_skipped};

static void group_join(struct forwarder *fwd)
{
    struct sti_err err;

    if (fwd->is_member || !fwd_is_due(fwd, fwd->join_us)) {
        return;
    }

    int rc = fwd->gateway->join_group(fwd->client, fwd->conf->topics, GROUP_TAG, &err);
    fwd->is_member = rc == STI_OK;
    if (rc != STI_OK) {
        on_unsubscribed(fwd, GROUP_TAG, rc, &err);
        (void)fwd_is_due(fwd, fwd->join_us);
    }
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

/* Wait a little for what is in flight, so that the next member does not send it again, and for the ends
 * of the spans. Then leave. */
static void group_leave(struct forwarder *fwd)
{
    fwd_sources_close(fwd);
    bool waits = (fwd->away_us == 0 && awaits_acknowledgements(fwd)) ||
                 fwd_origins_are_writing(&fwd->origins);

    if (!fwd->is_member) {
        notify(fwd, &fwd->has_drained);
    } else if (!fwd->is_leaving && (!waits || fwd_is_due(fwd, fwd->drain_us))) {
        fwd->is_leaving = true;
        links_close(fwd);
        fwd->gateway->leave_group(fwd->client, GROUP_TAG);
    }
}

/* ---- steps ---------------------------------------------------------------------------------- */

void fwd_wake(void *self)
{
    struct forwarder *fwd = self;

    if (!atomic_exchange(&fwd->is_woken, true)) {
        fwd->host->strand_post(fwd->host->ctx, &fwd->strand, &fwd->step);
    }
}

static void timer_set(struct forwarder *fwd)
{
    const struct sti_host *host = fwd->host;

    /* A timer that cannot be cancelled expires now, and its step sets it again. */
    if (fwd->next_us < fwd->timer_us &&
        (fwd->timer_us == FWD_NEVER || host->timer_cancel(host->ctx, &fwd->timer))) {
        fwd->timer_us = fwd->next_us;
        host->timer_arm(host->ctx, &fwd->timer, fwd->timer_us);
    }
}

static void step(struct forwarder *fwd)
{
    if (fwd->client == NULL) {
        return;
    }
    fwd->now_us = sti_now_us(fwd->host);
    fwd->next_us = FWD_NEVER;

    /* Results come first, so that a producer which has failed gets no further record. */
    for (size_t i = 0; i < FWD_LINKS; i++) {
        if (fwd->links[i].producer != NULL) {
            fwd_producer_poll(fwd, &fwd->links[i]);
        }
    }
    bool has_origins = fwd_origins_poll(&fwd->origins, fwd->now_us);
    if (fwd_schemas_poll(&fwd->schemas, fwd->now_us) || has_origins) {
        fwd_sources_release(fwd);
    }
    fwd->gateway->poll(fwd->client);
    if (fwd->schemas.outcome != NULL) {
        (void)fwd_is_due(fwd, fwd->now_us + FWD_SCHEMAS_POLL_US);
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

    if (fwd->drain_us == 0) {
        group_join(fwd);
    } else {
        group_leave(fwd);
    }
    fwd_report(fwd);
    timer_set(fwd);
}

static void on_wake(struct sti_task *task)
{
    struct forwarder *fwd = FWD_OF(task, step);

    atomic_store(&fwd->is_woken, false);
    step(fwd);
}

static void on_timer(struct sti_task *task)
{
    struct forwarder *fwd = FWD_OF(task, timer.task);

    fwd->timer_us = FWD_NEVER;
    step(fwd);
}

/* ---- lifecycle ------------------------------------------------------------------------------ */

static void on_drain(struct sti_task *task)
{
    struct forwarder *fwd = FWD_OF(task, drain);

    fwd->drain_us = sti_now_us(fwd->host) + fwd->drain_ms * UINT64_C(1000);
    step(fwd);
}

static void on_end(struct sti_task *task)
{
    struct forwarder *fwd = FWD_OF(task, end);

    fwd->host->strand_fini(fwd->host->ctx, &fwd->strand);
    notify(fwd, &fwd->has_ended);
}

static void on_stop(struct sti_task *task)
{
    struct forwarder *fwd = FWD_OF(task, stop);
    const struct sti_host *host = fwd->host;

    links_close(fwd);
    fwd_sources_free(fwd);
    fwd_origins_fini(&fwd->origins);
    fwd_schemas_fini(&fwd->schemas);
    fwd->gateway->close(fwd->client);
    fwd->client = NULL;
    (void)host->timer_cancel(host->ctx, &fwd->timer);

    /* Nothing can post a step now, so this task is the last one. */
    host->strand_post(host->ctx, &fwd->strand, &fwd->end);
}

/* Wait until the strand has set a flag. @return false after the deadline */
static bool await(struct forwarder *fwd, const bool *flag, uint32_t deadline_ms)
{
    struct timespec until;
    int rc = 0;

    (void)clock_gettime(CLOCK_MONOTONIC, &until);
    long nanoseconds = until.tv_nsec + (long)(deadline_ms % 1000) * 1000000;
    until.tv_sec += deadline_ms / 1000 + nanoseconds / 1000000000;
    until.tv_nsec = nanoseconds % 1000000000;

    pthread_mutex_lock(&fwd->mu);
    while (!*flag && rc == 0) {
        rc = pthread_cond_timedwait(&fwd->changed, &fwd->mu, &until);
    }
    bool is_set = *flag;
    pthread_mutex_unlock(&fwd->mu);
    return is_set;
}

static int client_open(struct forwarder *fwd, struct sti_err *err)
{
    const struct sti_host *host = fwd->host;
    const struct sti_gateway_plugin plugin = {.struct_size = sizeof plugin,
                                              .rights = STI_RIGHT_READ,
                                              .instance = host->instance,
                                              .pattern = fwd->conf->topics,
                                              .group = fwd->group};
    struct sti_binding binding;
    struct sti_err cause;

    int rc = host->bind(host->ctx, STI_GATEWAY_ID, NULL, STI_GATEWAY_MAJOR, 2, &binding, err);
    if (rc != STI_OK) {
        return rc;
    }

    fwd->gateway = sti_gateway_of(&binding);
    fwd->gateway_self = binding.self;
    rc = fwd->gateway->open_plugin(binding.self, &plugin, &callbacks, fwd, &fwd->client, &cause);
    if (rc == STI_E_INVALID_ARGUMENT) {
        return sti_err_set(err, STI_E_CONFIG, "topics: %s", cause.msg);
    }
    return rc == STI_OK ? STI_OK : sti_err_set(err, rc, "%s", cause.msg);
}

int fwd_start(void *self, struct sti_err *err)
{
    struct forwarder *fwd = self;
    const struct sti_host *host = fwd->host;

    fwd->step.run = on_wake;
    fwd->drain.run = on_drain;
    fwd->stop.run = on_stop;
    fwd->end.run = on_end;
    fwd->timer = (struct sti_timer){.task.run = on_timer, .strand = &fwd->strand};
    fwd->timer_us = FWD_NEVER;
    fwd->main.window = fwd->trial.window = fwd->single.window = WINDOW_INIT;
    fwd->single.is_single = true;
    fwd->batch_bytes = FWD_BATCH_BYTES;
    TAILQ_INIT(&fwd->sources);
    fwd_report_init(fwd);

    /* No wake posts a step until all is ready. The first producer finds a key that cannot be used,
     * and shows a wrong address or password before there are records. */
    fwd->is_woken = true;
    int rc = fwd_producer_open(fwd, &fwd->main, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = client_open(fwd, err);
    if (rc != STI_OK) {
        fwd_producer_retire(fwd, &fwd->main);
        fwd_producers_abandon(fwd, UINT32_MAX);
        return rc;
    }

    fwd->site = (struct fwd_site){host, fwd->gateway, fwd->gateway_self, fwd_wake, fwd};
    fwd_origins_init(&fwd->origins, &fwd->site, fwd->conf->site);
    fwd_schemas_init(&fwd->schemas, &fwd->site, &fwd->conf->registry);

    host->strand_init(host->ctx, &fwd->strand);
    host->strand_post(host->ctx, &fwd->strand, &fwd->step);
    return STI_OK;
}

int fwd_drain(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct forwarder *fwd = self;
    (void)err;

    /* What is not committed in time is only sent again, so a late drain is no error. */
    fwd->drain_ms = MIN(deadline_ms / 4, DRAIN_MS_MAX);
    fwd->host->strand_post(fwd->host->ctx, &fwd->strand, &fwd->drain);
    (void)await(fwd, &fwd->has_drained, MIN(deadline_ms / 2, 2 * DRAIN_MS_MAX));
    return STI_OK;
}

int fwd_stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct forwarder *fwd = self;

    fwd->host->strand_post(fwd->host->ctx, &fwd->strand, &fwd->stop);
    if (!await(fwd, &fwd->has_ended, deadline_ms)) {
        return sti_err_set(err, STI_E_TIMED_OUT, "the forwarder's last task has not run in time");
    }

    fwd_producers_abandon(fwd, deadline_ms);
    return STI_OK;
}
