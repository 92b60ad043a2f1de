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
 *       |--no response in time--> SUSPECT --an error, or none again--> BLOCKED
 *       '--the topic is refused--> BLOCKED           each returns to FINE with acknowledgements
 *
 * That command resets the group to the next offset, which assigns the partition again. The new source
 * is SKIPPING: it sends one record at a time, and gives up each that is refused, until one is accepted
 * or the backlog of the last refusal ends. Nothing else can show where a run ends without storing a
 * record out of order.
 */
#include <inttypes.h>

#include "forwarder.h"

enum {
    TARGET_SIZE = 2 * FWD_TOPIC_MAX, /* a name that is cut here is too long for the centre anyway */
    RETRY_TOPIC_MAX_S = 300,
    RETRY_RECORD_MAX_S = 3600, /* each attempt sends the whole record */
    BURST_US = 250000          /* what the limit on the rate lets pass at once */
};

static const struct fwd_refusal invalid_name = {.cause = FWD_CAUSE_TOPIC, .reason = "invalid name"};
static const struct fwd_refusal silence = {
    .cause = FWD_CAUSE_PARTITION,
    .reason = "no response; a partition may have no leader that this site can reach"};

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

void fwd_source_assigned(struct sti_sink_partition *part)
{
    struct forwarder *fwd = fwd_of(part->sink);
    struct fwd_source *source = fwd_source_of(part);
    struct sti_gateway_assignment assignment = {.struct_size = sizeof assignment};
    char target[TARGET_SIZE];

    target_format(fwd->conf, part->topic, target);
    source->target = sti_xstrdup(target);
    source->taken.offset = -1;
    source->link = &fwd->main;
    TAILQ_INIT(&source->flights);

    fwd->sink.gateway->describe_partition(part->handle, &assignment);
    source->origin = fwd_origin_acquire(&fwd->origins, part->topic, part->index, part->topic_id);
    source->schemas = (struct fwd_schema_use){.topic = part->topic, .target = source->target};
    source->first_commit = assignment.committed;
    source->first_end = -1;
    source->spread = fwd_spread_of(fwd->conf->site, part->topic, part->index);
    fwd->source_count++;
}

/* Leave the flights of a source to their producer, and count those that the log no longer has. */
static void flights_drop(struct fwd_source *source)
{
    struct fwd_flight *flight;
    uint64_t lost_count = 0;

    TAILQ_FOREACH (flight, &source->flights, in_source) {
        flight->source = NULL;
        lost_count += flight->offset < source->part.deleted_end;
    }
    if (lost_count > 0) {
        sti_sink_report_lost(&source->part, TAILQ_FIRST(&source->flights)->offset, lost_count);
    }

    TAILQ_INIT(&source->flights);
    source->flight_count = 0;
    source->taken.offset = -1;
}

void fwd_source_revoked(struct sti_sink_partition *part)
{
    struct forwarder *fwd = fwd_of(part->sink);
    struct fwd_source *source = fwd_source_of(part);

    flights_drop(source);
    fwd_report_skipped(fwd, source);
    fwd_origin_release(source->origin);
    fwd_trial_release(source->schemas.trial);
    fwd->source_count--;
    free(source->target);
}

/* ---- trouble -------------------------------------------------------------------------------- */

/* An offset after a record that its log has reached. */
static int64_t log_end_of(struct forwarder *fwd, const struct fwd_source *source, int64_t offset)
{
    struct sti_gateway_assignment assignment = {.struct_size = sizeof assignment};

    fwd->sink.gateway->describe_partition(source->part.handle, &assignment);
    return MAX(assignment.committed + fwd->sink.gateway->lag(source->part.handle), offset + 1);
}

static void trouble_set(struct forwarder *fwd, struct fwd_source *source, enum fwd_trouble trouble)
{
    bool is_news = trouble != source->trouble;

    source->trouble = trouble;
    source->retry_us = 0;
    if (is_news) {
        source->trouble_us = fwd->sink.now_us;
        fwd_report_skipped(fwd, source);
    }
    fwd_report_trouble(source);

    if (fwd_source_is_stopped(source)) {
        uint64_t max_s = trouble == FWD_REFUSED ? RETRY_RECORD_MAX_S : RETRY_TOPIC_MAX_S;
        source->retry_us = fwd_retry_us(fwd->sink.now_us, source->trouble_us, max_s);
    }
    if (trouble == FWD_REFUSED) {
        fwd_origin_set_refused(&fwd->origins, source->origin, source->refused_offset + 1,
                               log_end_of(fwd, source, source->refused_offset));
    } else if (trouble == FWD_FINE) {
        fwd_origin_set_refused(&fwd->origins, source->origin, 0, 0);
    }
}

/* Let a source send one record at a time, until one is acknowledged. */
static void single_out(struct forwarder *fwd, struct fwd_source *source, enum fwd_trouble trouble)
{
    source->suspect_count = source->flights_max = 1;
    trouble_set(fwd, source, trouble);
}

static void block(struct forwarder *fwd, struct fwd_source *source, struct fwd_refusal refusal)
{
    source->refusal = refusal;
    source->is_judged = true;
    single_out(fwd, source, FWD_BLOCKED);
}

void fwd_sources_refused(struct forwarder *fwd, const struct fwd_flight *flight,
                         struct fwd_refusal refusal, size_t batch_count)
{
    struct fwd_source *source = flight->source;
    enum fwd_cause cause = refusal.cause;
    bool is_question = flight->slot < 0;

    if (cause == FWD_CAUSE_PRODUCER || (!is_question && (source == NULL || source->is_judged))) {
        return;
    }
    fwd->sink.away_us = 0; /* a refusal is a response too */

    /* Block the sources that have records for the topic, so that they do not each find that out. */
    if (is_question || cause == FWD_CAUSE_TOPIC) {
        FWD_SOURCES_FOREACH (source, fwd) {
            bool has_records = source == flight->source || source->flight_count > 0 ||
                               (source->part.is_paused && !source->is_held);
            if (has_records && source->route == flight->route) {
                source->link->restart_pause_us = 0;
                block(fwd, source, refusal);
            }
        }
        return;
    }

    source->link->restart_pause_us = 0;
    if (cause == FWD_CAUSE_PARTITION) {
        block(fwd, source, refusal);
        return;
    }

    bool is_alone = batch_count == 1 && source->flight_count == 1;
    source->is_judged = true;
    source->refusal = refusal;
    source->refused_offset = flight->offset;
    source->refused_timestamp = flight->timestamp;
    source->suspect_count = MAX(source->flight_count, 1);
    source->flights_max = MAX(source->flight_count / 2, 1);
    trouble_set(fwd, source, is_alone ? FWD_REFUSED : FWD_SEARCHING);
}

void fwd_sources_stalled(struct forwarder *fwd, const struct fwd_link *link, uint64_t sent_us)
{
    const struct fwd_flight *oldest = TAILQ_FIRST(&link->producer->flights);
    struct fwd_source *source;

    FWD_SOURCES_FOREACH (source, fwd) {
        const struct fwd_flight *first = TAILQ_FIRST(&source->flights);
        bool has_asked =
            oldest->slot < 0 && source->route == oldest->route && source->part.is_paused;
        if (source->link != link || !(has_asked || (first != NULL && first->sent_us <= sent_us))) {
            continue;
        }

        if (!link->is_single) {
            single_out(fwd, source, FWD_SUSPECT);
        } else if (fwd->sink.away_us == 0) {
            block(fwd, source, silence);
        } else if (source->trouble == FWD_SUSPECT) {
            trouble_set(fwd, source, FWD_FINE); /* the whole centre is away */
        }
    }
}

void fwd_source_deleted(struct sti_sink_partition *part)
{
    struct forwarder *fwd = fwd_of(part->sink);
    struct fwd_source *source = fwd_source_of(part);

    if (source->trouble == FWD_REFUSED && source->refused_offset < part->deleted_end) {
        fwd_origin_set_refused(&fwd->origins, source->origin, 0, 0);
        trouble_set(fwd, source, FWD_SEARCHING);
    }
}

/* ---- sending -------------------------------------------------------------------------------- */

static struct fwd_link *link_for(struct forwarder *fwd, const struct fwd_source *source)
{
    if (source->trouble == FWD_FINE) {
        return &fwd->main;
    }
    return source->trouble == FWD_SEARCHING ? &fwd->trial : &fwd->single;
}

/* True if nothing in the source itself keeps it from sending. This moves it to the link that suits it,
 * once it has no flights on the old one. */
static bool is_ready(struct forwarder *fwd, struct fwd_source *source)
{
    struct fwd_link *link = link_for(fwd, source);

    if (link != source->link && source->flight_count == 0) {
        source->link = link;
        source->route = NULL;
        source->is_judged = false;
    }
    if (source->is_held || source->link != link) {
        return false;
    }
    return source->trouble == FWD_FINE || (source->flight_count < source->flights_max &&
                                           sti_sink_is_due(&fwd->sink, source->retry_us));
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

    return is_full || !sti_sink_is_due(&fwd->sink, fwd->send_us);
}

static void rate_charge(struct forwarder *fwd, uint32_t bytes)
{
    uint64_t rate = (uint64_t)fwd->conf->bytes_per_s;

    if (rate > 0) {
        uint64_t earliest_us = fwd->sink.now_us - MIN(fwd->sink.now_us, BURST_US);
        uint64_t credit = bytes * FWD_SECOND_US + fwd->rate_remainder;

        fwd->send_us = MAX(fwd->send_us, earliest_us) + credit / rate;
        fwd->rate_remainder = credit % rate;
    }
}

/* Give a copy of a flight to the producer of a source. @return NULL if it does not take it */
static struct fwd_flight *flight_send(struct forwarder *fwd, struct fwd_source *source,
                                      const struct fwd_flight *model,
                                      const struct sti_record *record, const char *origin)
{
    struct fwd_producer *producer = source->link->producer;
    struct fwd_flight *flight = memcpy(sti_xcalloc(1, sizeof *flight), model, sizeof *flight);

    struct fwd_refusal refusal = fwd_producer_send(fwd, producer, flight, record, origin);
    if (refusal.cause == FWD_CAUSE_NONE) {
        return flight;
    }

    if (flight->slot >= 0 || atomic_load(&flight->route->partition_count) == 0) {
        source->part.is_paused = true;
        fwd_fail(fwd, producer);
        fwd_sources_refused(fwd, flight, refusal, 0);
    }
    free(flight);
    return NULL;
}

/* The number of partitions of a source's topic at the centre; 0 while that is being found out. */
static int32_t partition_count_of(struct forwarder *fwd, struct fwd_source *source)
{
    if (source->route == NULL) {
        source->route = fwd_route_get(source->link->producer, source->target);
    }

    const struct fwd_refusal refusal =
        source->route == NULL ? invalid_name : fwd_producer_check(fwd, source->link->producer);
    if (refusal.cause != FWD_CAUSE_NONE) {
        fwd_fail(fwd, source->link->producer);
        block(fwd, source, refusal);
        return 0;
    }

    struct fwd_route *route = source->route;
    if (atomic_load(&route->partition_count) == 0 && !route->is_probing) {
        (void)flight_send(fwd, source, &(struct fwd_flight){.route = route, .slot = -1},
                          &(struct sti_record){0}, "");
    }
    return atomic_load(&route->partition_count);
}

/* Send a record of a source that can send, to one of `count` partitions.
 * @return false if it must wait */
static bool record_send(struct forwarder *fwd, struct fwd_source *source,
                        const struct sti_record *record, int32_t epoch, int32_t count)
{
    const struct fwd_mark mark = {record->offset, epoch};
    char origin[FWD_ORIGIN_SIZE];

    const struct fwd_span *span =
        fwd_origin_span(&fwd->origins, source->origin, mark, source->first_end, count);
    if (span == NULL) {
        source->is_held = true;
        return false;
    }

    struct fwd_span used = *span;
    int32_t slot = fwd_route_slot(source->route, record, source->spread, span->partition_count);
    if (slot >= count) {
        used = fwd_span_divert(span, slot, count);
        slot = fwd_route_slot(source->route, record, source->spread, count);
    }
    if (!fwd_route_is_open(source->route, slot, fwd->sink.now_us)) {
        source->awaited_slot = slot;
        return false;
    }

    const struct fwd_flight model = {.source = source,
                                     .route = source->route,
                                     .offset = record->offset,
                                     .previous = source->taken,
                                     .timestamp = record->timestamp,
                                     .slot = slot};
    fwd_origin_format(&fwd->origins, source->origin, &used, mark, origin);
    struct fwd_flight *flight = flight_send(fwd, source, &model, record, origin);
    if (flight == NULL) {
        return false;
    }

    TAILQ_INSERT_TAIL(&source->flights, flight, in_source);
    source->flight_count++;
    rate_charge(fwd, flight->bytes);
    return true;
}

/* Prepare a source for a record. @return false while its state is being read or stored */
static bool source_prepare(struct forwarder *fwd, struct fwd_source *source, int64_t offset)
{
    /* The lag counts from the commit, so this is the end of the log or a later offset. */
    if (source->first_end < 0) {
        int64_t lag = fwd->sink.gateway->lag(source->part.handle);
        source->first_end = lag > 0 ? offset + lag : -1;
    }
    if (source->owes_commit || !fwd_origin_load(&fwd->origins, source->origin)) {
        return false;
    }

    if (source->first_commit > 0 && source->first_commit == source->origin->spans.refused_end) {
        single_out(fwd, source, FWD_SKIPPING);
    }
    source->first_commit = 0;
    return true;
}

/* @return false if the record must wait */
static bool record_forward(struct forwarder *fwd, struct fwd_source *source,
                           struct sti_record record, int32_t epoch)
{
    void *copies[2] = {NULL, NULL};

    source->is_held = !source_prepare(fwd, source, record.offset);
    int32_t count = can_send(fwd, source) ? partition_count_of(fwd, source) : 0;
    if (count == 0) {
        return false;
    }

    /* The producer has reached the centre by now, so the IDs are from that very centre. */
    source->schemas.error.code = STI_OK;
    if (fwd_may_have_schema(&record)) {
        const struct fwd_mark log_end = {log_end_of(fwd, source, record.offset), epoch};
        source->is_held =
            !fwd_schemas_translate(&fwd->schemas, &source->schemas, &record, log_end, copies);
    }

    bool is_sent = !source->is_held && record_send(fwd, source, &record, epoch, count);
    free(copies[0]);
    free(copies[1]);
    return is_sent;
}

bool fwd_source_offered(struct sti_sink_partition *part, const struct sti_record *record,
                        int32_t leader_epoch)
{
    struct forwarder *fwd = fwd_of(part->sink);
    struct fwd_source *source = fwd_source_of(part);

    source->awaited_slot = -1;
    if (fwd_origins_has_own(&fwd->origins, record)) {
        fwd_report_loop(fwd, source, record->offset);
    } else if (!record_forward(fwd, source, *record, leader_epoch)) {
        return false;
    }

    source->taken = (struct fwd_mark){record->offset, leader_epoch};
    if (source->flight_count == 0) {
        sti_sink_commit(&source->part, record->offset, leader_epoch);
    }

    sti_sink_pause_all(&fwd->sink, must_pause(fwd));
    return true;
}

/* Remove a flight that will not be sent again. */
static void flight_settle(struct fwd_source *source, struct fwd_flight *flight)
{
    bool was_first = flight == TAILQ_FIRST(&source->flights);
    TAILQ_REMOVE(&source->flights, flight, in_source);
    source->flight_count--;

    /* Partitions of the centre acknowledge in any order, so commit only up to the oldest flight. */
    if (was_first && !source->owes_commit) {
        const struct fwd_flight *oldest = TAILQ_FIRST(&source->flights);
        struct fwd_mark mark = oldest == NULL ? source->taken : oldest->previous;
        sti_sink_commit(&source->part, mark.offset, mark.epoch);
    }
}

bool fwd_source_skips(struct forwarder *fwd, struct fwd_flight *flight, struct fwd_refusal refusal)
{
    struct fwd_source *source = flight->source;
    if (source == NULL || source->trouble != FWD_SKIPPING || refusal.cause != FWD_CAUSE_RECORD ||
        flight->offset >= source->origin->spans.backlog_end) {
        return false;
    }

    if (source->skipped_count++ == 0) {
        source->skipped_first = flight->offset;
    }
    source->refused_offset = flight->offset;
    sti_metric_add(fwd->skipped, 1);
    flight_settle(source, flight);

    if (flight->offset + 1 >= source->origin->spans.backlog_end) {
        trouble_set(fwd, source, FWD_FINE);
    }
    return true;
}

void fwd_source_acknowledged(struct forwarder *fwd, struct fwd_flight *flight)
{
    struct fwd_source *source = flight->source;
    if (source == NULL) {
        return;
    }

    /* A commit right after a refused record means that an operator has skipped it. So if the centre
     * takes that record after all, the commit waits until the refusal is forgotten. */
    if (flight->offset + 1 == source->origin->spans.refused_end) {
        fwd_origin_set_refused(&fwd->origins, source->origin, 0, 0);
        source->owes_commit = source->flight_count == 1;
    }
    flight_settle(source, flight);

    /* An acknowledgement from a producer that has failed says nothing about the suspects. */
    if (source->trouble != FWD_FINE && !source->is_judged && --source->suspect_count == 0) {
        trouble_set(fwd, source, FWD_FINE);
    }
}

/* ---- steps ---------------------------------------------------------------------------------- */

void fwd_sources_rewind(struct forwarder *fwd, const struct fwd_link *link)
{
    struct fwd_source *source;

    FWD_SOURCES_FOREACH (source, fwd) {
        if (source->link != link) {
            continue;
        }

        if (source->flight_count > 0) {
            flights_drop(source);
            fwd->sink.gateway->rewind(source->part.handle);
        }
        source->route = NULL;
        source->is_judged = false;
    }
}

bool fwd_sources_need(struct forwarder *fwd, const struct fwd_link *link)
{
    struct fwd_source *source;

    FWD_SOURCES_FOREACH (source, fwd) {
        if (source->part.is_paused && is_ready(fwd, source) && source->link == link) {
            return true;
        }
    }
    return false;
}

void fwd_sources_close(struct forwarder *fwd)
{
    struct fwd_source *source;

    FWD_SOURCES_FOREACH (source, fwd) {
        fwd_origin_close(&fwd->origins, source->origin,
                         log_end_of(fwd, source, source->taken.offset));
    }
}

void fwd_sources_release(struct forwarder *fwd)
{
    struct fwd_source *source;

    FWD_SOURCES_FOREACH (source, fwd) {
        if (source->owes_commit && fwd_origin_is_stored(&fwd->origins, source->origin)) {
            source->owes_commit = false;
            sti_sink_commit(&source->part, source->taken.offset, source->taken.epoch);
        }
        if (source->is_held) {
            source->is_held = false;
            sti_sink_resume(&source->part);
        }
    }
}

void fwd_sources_resume(struct forwarder *fwd)
{
    struct fwd_source *source;

    FWD_SOURCES_FOREACH (source, fwd) {
        if (!source->part.is_paused || !can_send(fwd, source)) {
            continue;
        }

        if (source->route == NULL ||
            fwd_route_is_open(source->route, source->awaited_slot, fwd->sink.now_us)) {
            sti_sink_resume(&source->part);
        }
    }

    sti_sink_pause_all(&fwd->sink, must_pause(fwd));
}
