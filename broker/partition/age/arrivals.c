/* arrivals.c -- remembers when the records of a replica arrived, so that their age counts from then
 * at the earliest.
 *
 * An append does nothing for this. The retention task marks the end of the log with the time of the
 * last append, and keeps the first mark that covers each segment. Records without a mark get one
 * when they are asked for. So a mark that is lost or dropped only lets records look younger.
 *
 * A mark of this run also has a monotonic time, and is never older than that says. A mark in the
 * future comes from a wrong clock, then or now. It is passed over until its time has come.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/partition/internal.h"

#define TIME_MS_MAX (INT64_MAX / 4) /* leaves room for sums of times from other nodes */

/* Both clocks at one moment. */
struct now {
    int64_t stamp_ms, monotonic_ms;
};

/* @locks none, because a reading may report a jump */
static struct now now_read(struct broker *broker)
{
    int64_t monotonic_ms = (int64_t)(sti_now_us(broker->host) / 1000u);
    return (struct now){broker_clock_stamp(broker), monotonic_ms};
}

static int64_t time_of(const struct broker_mark *mark, struct now now)
{
    int64_t timed_ms = now.stamp_ms - (now.monotonic_ms - mark->monotonic_ms);
    return mark->is_timed ? MAX(mark->time_ms, timed_ms) : mark->time_ms;
}

static bool is_future(const struct broker_mark *mark, struct now now)
{
    return mark->time_ms > now.stamp_ms + BROKER_CLOCK_STEP_MAX_MS;
}

static bool covers(const struct broker_mark *mark, int32_t epoch, int64_t end, struct now now)
{
    return epoch <= mark->epoch && end <= mark->end && !is_future(mark, now);
}

/* @locks part->mu held */
static void mark_add(struct broker_partition *part, struct broker_mark mark)
{
    struct broker_arrivals *all = &part->arrivals;

    mark.end = broker_log_end(part);
    mark.epoch = part->offsets.last_epoch;

    /* Marks of records that the log has lost would take the place of those for the new ones. */
    while (all->count > 0 && all->marks[all->count - 1].end > mark.end &&
           all->marks[all->count - 1].epoch < mark.epoch) {
        all->count--;
    }

    all->marks = xrealloc(all->marks, (all->count + 1u) * sizeof *all->marks);
    all->marks[all->count++] = mark;
    broker_arrivals_schedule(part->broker);
}

/* Make sure that the last mark covers the whole log. @locks part->mu held */
static void mark_end(struct broker_partition *part, struct now now)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct broker_arrivals *all = &part->arrivals;
    int64_t end = broker_log_end(part);

    if (end <= broker_local_start(part) ||
        (all->count > 0 &&
         covers(&all->marks[all->count - 1], part->offsets.last_epoch, end, now))) {
        return;
    }

    /* An active append owns started_us. Without any append, the records are from an earlier run. */
    bool is_known = !part->append.active && part->append.started_us != 0;
    uint64_t last_us = is_known ? part->append.started_us : sti_now_us(part->broker->host);
    int64_t last_ms = (int64_t)(last_us / 1000u) + 1;

    mark_add(part, (struct broker_mark){.time_ms = now.stamp_ms - (now.monotonic_ms - last_ms),
                                        .monotonic_ms = last_ms,
                                        .is_timed = true});
}

void broker_arrivals_on_open(struct broker_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    if (part->arrivals.predates_marks && broker_log_end(part) > 0) {
        mark_add(part, (struct broker_mark){.time_ms = 0});
        if (!atomic_exchange(&part->broker->partitions->arrivals.has_doubted, true)) {
            broker_clock_doubt(part->broker);
        }
    }
    part->arrivals.predates_marks = false;
}

int64_t broker_arrival_ms(struct broker_partition *part, int32_t epoch, int64_t end)
{
    const struct broker_arrivals *all = &part->arrivals;
    const struct now now = now_read(part->broker);
    int64_t time_ms = now.stamp_ms;

    pthread_mutex_lock(&part->mu);
    bool counts = part->config.values.retention_basis == TOPIC_AGE_FROM_ARRIVAL;
    mark_end(part, now);

    for (uint32_t i = 0; i < all->count; i++) {
        if (covers(&all->marks[i], epoch, end, now)) {
            time_ms = time_of(&all->marks[i], now);
            break;
        }
    }
    pthread_mutex_unlock(&part->mu);
    return counts ? time_ms : 0;
}

int64_t broker_arrival_read_ms(struct broker_log *log, int64_t end)
{
    struct sti_batch_header header;
    struct sti_err err;

    /* Retention must remove a corrupted segment too. Only its offsets are known then. */
    int rc = broker_read_header(log, end - 1, &header, &err);
    if (rc != STI_OK) {
        header.leader_epoch = rc == STI_E_DATA_LOSS ? -1 : broker_log_state(log).last_epoch;
    }
    return broker_arrival_ms(log->part, header.leader_epoch, end);
}

int64_t broker_age_basis_ms(struct broker_log *log, int64_t end, int64_t newest_ms)
{
    struct broker_partition *part = log->part;

    pthread_mutex_lock(&part->mu);
    bool counts = part->config.values.retention_basis == TOPIC_AGE_FROM_ARRIVAL;
    pthread_mutex_unlock(&part->mu);

    if (!counts) {
        return newest_ms;
    }
    return broker_clock_age_basis(part->broker, newest_ms, broker_arrival_read_ms(log, end));
}

/* Return the end of the segment of `offset`. The active one ends at `log_end` or later. */
static int64_t segment_end(struct broker_log *log, int64_t offset, int64_t log_end)
{
    int64_t end;
    int64_t newest_ms;
    uint64_t bytes;

    return log->vt->segment(log->store, offset, &end, &bytes, &newest_ms) == STI_OK ? end : log_end;
}

void broker_arrivals_update(struct broker_partition *part, struct broker_log *log)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    struct broker_arrivals *all = &part->arrivals;
    const struct now now = now_read(part->broker);
    const struct sti_storage_state state = broker_log_state(log);
    uint32_t kept = 0;

    /* A pause ends, but a difference from other nodes may last, and the marks must not pile up. */
    int64_t reached_ms = atomic_load(&part->broker->clock_differs)
                             ? now.stamp_ms
                             : broker_clock_reached(part->broker);

    /* Storage is called without the lock. Any mark may be dropped, so a change meanwhile does no
     * harm. */
    int64_t needed = segment_end(log, state.log_start, state.written_end);

    pthread_mutex_lock(&part->mu);
    mark_end(part, now);

    while (kept < all->count) {
        struct broker_mark *mark = &all->marks[kept];
        int64_t end = mark->end;

        /* A mark that may be wrong stays, and so does the one that takes its place. */
        bool is_sure = mark->time_ms <= reached_ms + BROKER_CLOCK_STEP_MAX_MS;

        if (end <= state.log_start || (end < needed && is_sure)) {
            memmove(mark, mark + 1, (--all->count - kept) * sizeof *mark);
            broker_arrivals_schedule(part->broker);
            continue;
        }

        kept++;
        if (is_sure) {
            pthread_mutex_unlock(&part->mu);
            needed = segment_end(log, end, state.written_end);
            pthread_mutex_lock(&part->mu);
        }
    }
    pthread_mutex_unlock(&part->mu);
}

void broker_arrivals_set_late(struct broker_partition *part, uint64_t bytes)
{
    pthread_mutex_lock(&part->mu);
    if (part->arrivals.late_bytes != bytes) {
        part->arrivals.late_bytes = bytes;
        broker_arrivals_schedule(part->broker);
    }
    pthread_mutex_unlock(&part->mu);
}

void broker_arrivals_set_wanted(struct broker_partition *part, bool wanted)
{
    pthread_mutex_lock(&part->mu);
    part->arrivals.wanted = wanted;
    pthread_mutex_unlock(&part->mu);
}

/* ---- messages -------------------------------------------------------------------------------- */

Streamit__Internal__Arrivals *broker_arrivals_export(struct broker_partition *part, bool with_ages)
{
    const struct broker_arrivals *all = &part->arrivals;
    const struct now now = now_read(part->broker);

    /* After a run whose clock has stayed behind, the next one may find the right time. So the note
     * gets each mark of this run twice. The later time comes first, and counts once it is reached. */
    const struct now floor = {with_ages ? 0 : broker_clock_floor(part->broker), now.monotonic_ms};

    struct {
        Streamit__Internal__Arrivals m;
        uint8_t topic_id[16];
        int64_t numbers[]; /* four arrays */
    } * out;

    pthread_mutex_lock(&part->mu);
    mark_end(part, now);

    size_t max = (size_t)all->count * (floor.stamp_ms != 0 ? 2 : 1);
    size_t count = 0;
    out = xmalloc(sizeof *out + 4 * max * sizeof *out->numbers);
    Streamit__Internal__Arrivals *m = &out->m;

    streamit__internal__arrivals__init(m);
    m->ends = out->numbers;
    m->times_ms = m->ends + max;
    m->ages_ms = m->times_ms + max;
    m->epochs = (int32_t *)(void *)(m->ages_ms + max);

    for (uint32_t i = 0; i < all->count; i++) {
        const struct broker_mark *mark = &all->marks[i];
        for (int left = floor.stamp_ms != 0 && mark->is_timed ? 2 : 1; left > 0; left--, count++) {
            m->ends[count] = mark->end;
            m->epochs[count] = mark->epoch;
            m->times_ms[count] = time_of(mark, left == 2 ? floor : now);
            m->ages_ms[count] = now.stamp_ms - m->times_ms[count];
        }
    }
    pthread_mutex_unlock(&part->mu);

    memcpy(out->topic_id, part->topic_id, sizeof out->topic_id);
    m->topic_id = (ProtobufCBinaryData){sizeof out->topic_id, out->topic_id};
    m->partition = part->index;
    m->n_ends = m->n_epochs = m->n_times_ms = count;
    m->n_ages_ms = with_ages ? count : 0;
    return m;
}

void broker_arrivals_import(struct broker_partition *part, const Streamit__Internal__Arrivals *m)
{
    int64_t now_ms = (int64_t)(sti_now_us(part->broker->host) / 1000u);
    size_t count = m->n_ends;

    if (count == 0 || count > UINT32_MAX || m->n_epochs != count || m->n_times_ms != count) {
        return;
    }

    struct broker_mark *marks = xcalloc(count, sizeof *marks);
    for (size_t i = 0; i < count; i++) {
        marks[i].end = m->ends[i];
        marks[i].epoch = m->epochs[i];
        marks[i].time_ms = MIN(MAX(m->times_ms[i], 0), TIME_MS_MAX);

        /* The later of the time and the age counts, so one of the two clocks may be wrong. */
        if (marks[i].time_ms > 0 && i < m->n_ages_ms && m->ages_ms[i] > -BROKER_CLOCK_STEP_MAX_MS) {
            marks[i].monotonic_ms = now_ms - MIN(m->ages_ms[i], TIME_MS_MAX);
            marks[i].is_timed = true;
        } else if (marks[i].time_ms > 0 && marks[i].time_ms < STI_TIMESTAMP_MS_MIN) {
            marks[i].end = 0; /* the clock was never set in that run, so the mark is of no use */
        }
    }

    pthread_mutex_lock(&part->mu);
    free(part->arrivals.marks);
    part->arrivals.marks = marks;
    part->arrivals.count = (uint32_t)count;
    pthread_mutex_unlock(&part->mu);
    broker_arrivals_schedule(part->broker);
}
