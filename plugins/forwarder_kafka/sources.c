/* sources.c -- takes the records of the assigned partitions, and commits what the centre has.
 *
 * The forwarder keeps no record. A source that cannot send leaves the next one in the log, and after
 * a failure it reads again from its commit.
 *
 * The centre refuses whole batches. To find the record at fault, a source sends half as many records
 * at a time after each refusal, until one is refused alone. All records before that one are
 * acknowledged then, so the command that skips it loses nothing else.
 *
 *     FINE --a batch is refused--> SEARCHING --one record is refused--> REFUSED
 *       '--the topic is refused--> BLOCKED           each returns to FINE with acknowledgements
 */
#include <inttypes.h>

#include "forwarder.h"

enum {
    ORIGIN_SIZE = FWD_SITE_MAX + FWD_TOPIC_MAX + 64,
    TARGET_SIZE = 2 * FWD_TOPIC_MAX, /* a name that is cut here is too long for the centre anyway */
    RETRY_MIN_S = 2,
    RETRY_TOPIC_MAX_S = 300,
    RETRY_RECORD_MAX_S = 3600, /* each attempt sends the whole record */
    BURST_US = 250000          /* what the limit on the rate lets pass at once */
};

/* ---- assignments ---------------------------------------------------------------------------- */

static void target_format(const struct fwd_conf *conf, const char *topic, char out[TARGET_SIZE])
{
    size_t len = 0;

    /* The option was checked, so a brace begins {site} or {topic}. */
    for (const char *at = conf->target; *at != '\0' && len < TARGET_SIZE - 1; at++) {
        if (*at == '{') {
            const char *text = at[1] == 's' ? conf->site : topic;
            size_t text_len = MIN(strlen(text), TARGET_SIZE - 1 - len);
            memcpy(out + len, text, text_len);
            len += text_len;
            at = strchr(at, '}');
        } else {
            out[len++] = *at;
        }
    }
    out[len] = '\0';
}

static uint32_t text_hash(const char *text)
{
    return (uint32_t)rd_kafka_msg_partitioner_murmur2(NULL, text, strlen(text), INT32_MAX, NULL,
                                                      NULL);
}

void *fwd_source_assigned(void *user, struct sti_gateway_partition *partition, const char *topic,
                          int32_t index)
{
    struct forwarder *fwd = user;
    char target[TARGET_SIZE];

    target_format(fwd->conf, topic, target);
    struct fwd_source *source = sti_xcalloc(1, sizeof *source + strlen(target) + 1);
    memcpy(source->target, target, strlen(target) + 1);
    source->partition = partition;
    source->topic = topic;
    source->index = index;
    source->taken.offset = -1;
    source->link = &fwd->main;
    TAILQ_INIT(&source->flights);

    /* Sites that share a topic start at different partitions of it. */
    source->spread = (text_hash(fwd->conf->site) ^ text_hash(topic)) + (uint32_t)index;

    TAILQ_INSERT_TAIL(&fwd->sources, source, node);
    fwd->source_count++;
    fwd->group_error.code = STI_OK;
    return source;
}

/* Leave the flights of a source to their producer, and count those that the log no longer has. */
static void flights_drop(struct forwarder *fwd, struct fwd_source *source)
{
    struct fwd_flight *flight;
    uint64_t lost_count = 0;

    TAILQ_FOREACH (flight, &source->flights, in_source) {
        flight->source = NULL;
        lost_count += flight->offset < source->deleted_end;
    }
    if (lost_count > 0) {
        fwd_report_lost(fwd, source, TAILQ_FIRST(&source->flights)->offset, lost_count);
    }

    TAILQ_INIT(&source->flights);
    source->flight_count = 0;
    source->taken.offset = -1;
}

void fwd_source_revoked(void *user, void *state)
{
    struct forwarder *fwd = user;
    struct fwd_source *source = state;

    flights_drop(fwd, source);
    TAILQ_REMOVE(&fwd->sources, source, node);
    fwd->source_count--;
    free(source);
}

void fwd_sources_free(struct forwarder *fwd)
{
    for (struct fwd_source *source = TAILQ_FIRST(&fwd->sources), *next; source != NULL;
         source = next) {
        next = TAILQ_NEXT(source, node);
        fwd_source_revoked(fwd, source);
    }
}

/* ---- trouble -------------------------------------------------------------------------------- */

static void trouble_set(struct forwarder *fwd, struct fwd_source *source, enum fwd_trouble trouble)
{
    bool is_news = trouble != source->trouble;
    bool was_stopped = fwd_source_is_stopped(source);

    source->trouble = trouble;
    source->retry_us = 0;
    if (is_news) {
        source->trouble_us = fwd->now_us;
    }
    if (is_news && (was_stopped || fwd_source_is_stopped(source))) {
        fwd_report_trouble(fwd, source);
    }

    /* A fault that has lasted long is not repaired soon, and each attempt costs traffic. */
    if (fwd_source_is_stopped(source)) {
        uint64_t max_s = trouble == FWD_REFUSED ? RETRY_RECORD_MAX_S : RETRY_TOPIC_MAX_S;
        uint64_t pause_us =
            MAX((fwd->now_us - source->trouble_us) / 4, RETRY_MIN_S * FWD_SECOND_US);
        source->retry_us = fwd->now_us + MIN(pause_us, max_s * FWD_SECOND_US);
    }
}

/* Block the sources that have records for a topic, so that they do not each find that out. */
static void topic_refused(struct forwarder *fwd, struct fwd_source *first, rd_kafka_resp_err_t code)
{
    struct fwd_source *source;

    TAILQ_FOREACH (source, &fwd->sources, node) {
        bool has_records = source == first || source->is_paused || source->flight_count > 0;
        if (has_records && source->link == first->link &&
            strcmp(source->target, first->target) == 0) {
            source->refusal = code;
            source->suspect_count = source->flights_max = 1;
            source->is_judged = true;
            trouble_set(fwd, source, FWD_BLOCKED);
        }
    }
}

void fwd_source_refused(struct forwarder *fwd, struct fwd_source *source, rd_kafka_resp_err_t code,
                        int64_t offset, size_t batch_count)
{
    enum fwd_cause cause = fwd_cause_of(code);
    if (cause == FWD_CAUSE_PRODUCER || source->is_judged) {
        return;
    }

    fwd->away_us = 0; /* a refusal is a response too */
    source->link->restart_pause_us = 0;
    if (cause == FWD_CAUSE_TOPIC) {
        topic_refused(fwd, source, code);
        return;
    }

    bool is_alone = batch_count == 1 && source->flight_count == 1;
    source->is_judged = true;
    source->refusal = code;
    source->refused_offset = offset;
    source->suspect_count = MAX(source->flight_count, 1);
    source->flights_max = MAX(source->flight_count / 2, 1);
    trouble_set(fwd, source, is_alone ? FWD_REFUSED : FWD_SEARCHING);
}

void fwd_source_skipped(void *user, void *state, int64_t first, int64_t end)
{
    struct forwarder *fwd = user;
    struct fwd_source *source = state;

    source->deleted_end = end;
    fwd_report_lost(fwd, source, first, (uint64_t)(end - first));

    if (source->trouble == FWD_REFUSED && source->refused_offset < end) {
        trouble_set(fwd, source, FWD_SEARCHING);
    }
}

/* ---- sending -------------------------------------------------------------------------------- */

/* Move a source to the link that suits it. It keeps its link while it has flights there. */
static void link_choose(struct forwarder *fwd, struct fwd_source *source)
{
    struct fwd_link *link = source->trouble == FWD_FINE ? &fwd->main : &fwd->trial;

    if (link != source->link && source->flight_count == 0) {
        source->link = link;
        source->route = NULL;
        source->is_judged = false;
    }
}

/* True if nothing in the source itself keeps it from sending. */
static bool is_ready(struct forwarder *fwd, struct fwd_source *source)
{
    link_choose(fwd, source);
    if (source->trouble == FWD_FINE) {
        return source->link == &fwd->main;
    }
    return source->link == &fwd->trial && source->flight_count < source->flights_max &&
           fwd_is_due(fwd, source->retry_us);
}

static bool can_send(struct forwarder *fwd, struct fwd_source *source)
{
    return is_ready(fwd, source) && source->link->producer != NULL &&
           fwd_link_has_room(source->link);
}

/* True if no source should send now. Pausing the client keeps its reads, unlike pausing a source. */
static bool must_pause(struct forwarder *fwd)
{
    const struct fwd_producer *producer = fwd->main.producer;
    bool is_full = producer != NULL && producer->failed_us == 0 && !fwd_link_has_room(&fwd->main);

    return is_full || fwd->drain_us != 0 || !fwd_is_due(fwd, fwd->send_us);
}

static void client_pause(struct forwarder *fwd, bool pauses)
{
    if (pauses && !fwd->is_paused) {
        fwd->gateway->pause(fwd->client);
    } else if (!pauses && fwd->is_paused) {
        fwd->gateway->resume(fwd->client);
    }
    fwd->is_paused = pauses;
}

static void rate_charge(struct forwarder *fwd, uint32_t bytes)
{
    uint64_t rate = (uint64_t)fwd->conf->bytes_per_s;

    if (rate > 0) {
        uint64_t earliest_us = fwd->now_us - MIN(fwd->now_us, BURST_US);
        uint64_t credit = bytes * FWD_SECOND_US + fwd->rate_remainder;

        fwd->send_us = MAX(fwd->send_us, earliest_us) + credit / rate;
        fwd->rate_remainder = credit % rate;
    }
}

/* True if a record has been at this site before. Each forwarder on its way has added an origin. */
static bool has_own_origin(const struct forwarder *fwd, const struct sti_record *record)
{
    size_t site_len = strlen(fwd->conf->site);
    const uint8_t *at = record->headers, *value;
    const char *name;
    uint32_t name_len;
    int64_t value_len;

    while (record->header_count > 0 &&
           sti_record_header_next(&at, record->headers + record->headers_len, &name, &name_len,
                                  &value, &value_len) == STI_OK) {
        bool is_origin =
            name_len == strlen(FWD_ORIGIN_HEADER) && memcmp(name, FWD_ORIGIN_HEADER, name_len) == 0;
        if (is_origin && value_len > (int64_t)site_len && value[site_len] == '/' &&
            memcmp(value, fwd->conf->site, site_len) == 0) {
            return true;
        }
    }
    return false;
}

/* Send a record of a source that can send. @return false if it must wait */
static bool record_send(struct forwarder *fwd, struct fwd_source *source,
                        const struct sti_record *record, int32_t epoch)
{
    struct fwd_producer *producer = source->link->producer;
    char origin[ORIGIN_SIZE];

    if (source->route == NULL) {
        source->route = fwd_route_get(producer, source->target);
    }
    if (source->route == NULL) {
        fwd_fail(fwd, producer);
        fwd_source_refused(fwd, source, RD_KAFKA_RESP_ERR_TOPIC_EXCEPTION, record->offset, 1);
        return false;
    }

    int32_t slot = fwd_route_slot(source->route, record, source->spread);
    if (!fwd_route_is_open(source->route, slot, fwd->now_us)) {
        source->awaited_slot = slot;
        return false;
    }

    struct fwd_flight *flight = sti_xcalloc(1, sizeof *flight);
    *flight = (struct fwd_flight){.source = source,
                                  .route = source->route,
                                  .offset = record->offset,
                                  .previous = source->taken,
                                  .spread = source->spread,
                                  .slot = slot};
    (void)snprintf(origin, sizeof origin, "%s/%s/%" PRId32 "/%" PRId32 "/%" PRId64, fwd->conf->site,
                   source->topic, source->index, epoch, record->offset);

    rd_kafka_resp_err_t code = fwd_producer_send(fwd, producer, flight, record, origin);
    if (code != RD_KAFKA_RESP_ERR_NO_ERROR) {
        free(flight);
        fwd_fail(fwd, producer);
        fwd_source_refused(fwd, source, code, record->offset, 0);
        return false;
    }

    TAILQ_INSERT_TAIL(&source->flights, flight, in_source);
    source->flight_count++;
    rate_charge(fwd, flight->bytes);
    return true;
}

bool fwd_source_offered(void *user, void *state, const struct sti_record *record,
                        int32_t leader_epoch)
{
    struct forwarder *fwd = user;
    struct fwd_source *source = state;

    source->awaited_slot = -1;
    if (!has_own_origin(fwd, record) &&
        (!can_send(fwd, source) || !record_send(fwd, source, record, leader_epoch))) {
        source->is_paused = true;
        return false;
    }

    source->taken = (struct fwd_mark){record->offset, leader_epoch};
    if (source->flight_count == 0) {
        fwd->gateway->commit(source->partition, record->offset, leader_epoch);
    }

    client_pause(fwd, must_pause(fwd));
    return true;
}

void fwd_source_acknowledged(struct forwarder *fwd, struct fwd_flight *flight)
{
    struct fwd_source *source = flight->source;
    if (source == NULL) {
        return;
    }

    bool was_first = flight == TAILQ_FIRST(&source->flights);
    TAILQ_REMOVE(&source->flights, flight, in_source);
    source->flight_count--;

    /* Partitions of the centre acknowledge in any order, so commit only up to the oldest flight. */
    if (was_first) {
        const struct fwd_flight *oldest = TAILQ_FIRST(&source->flights);
        struct fwd_mark mark = oldest == NULL ? source->taken : oldest->previous;
        fwd->gateway->commit(source->partition, mark.offset, mark.epoch);
    }

    /* An acknowledgement from a producer that has failed says nothing about the suspects. */
    if (source->trouble != FWD_FINE && !source->is_judged && --source->suspect_count == 0) {
        trouble_set(fwd, source, FWD_FINE);
    }
}

/* ---- steps ---------------------------------------------------------------------------------- */

void fwd_sources_rewind(struct forwarder *fwd, const struct fwd_link *link)
{
    struct fwd_source *source;

    TAILQ_FOREACH (source, &fwd->sources, node) {
        if (source->link != link) {
            continue;
        }

        if (source->flight_count > 0) {
            flights_drop(fwd, source);
            fwd->gateway->rewind(source->partition);
        }
        source->route = NULL;
        source->is_judged = false;
    }
}

bool fwd_sources_need(struct forwarder *fwd, const struct fwd_link *link)
{
    struct fwd_source *source;

    TAILQ_FOREACH (source, &fwd->sources, node) {
        if (source->is_paused && is_ready(fwd, source) && source->link == link) {
            return true;
        }
    }
    return false;
}

void fwd_sources_resume(struct forwarder *fwd)
{
    struct fwd_source *source;

    TAILQ_FOREACH (source, &fwd->sources, node) {
        if (!source->is_paused || !can_send(fwd, source)) {
            continue;
        }

        if (source->route == NULL ||
            fwd_route_is_open(source->route, source->awaited_slot, fwd->now_us)) {
            source->is_paused = false;
            fwd->gateway->resume_partition(source->partition);
        }
    }

    client_pause(fwd, must_pause(fwd));
}
