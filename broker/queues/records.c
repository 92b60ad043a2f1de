/* records.c -- the state machine of records.h.
 *
 * A delivery or an acknowledgement costs a binary search, and one step for each of its records.
 * Only a write, a deadline and the end of a session visit all entries, from the first one
 * that is not shelved.
 */
#include "broker/queues/records.h"

#include "streamit/minmax.h"

/* Visit the entries with the offsets from `first` to `last`. */
#define QUEUE_FOR_RANGE(record, records, first, last)                                              \
    for (struct queue_record *record = entry_at(records, index_of(records, first), last);          \
         (record) != NULL;                                                                         \
         (record) = entry_at(records, (uint32_t)((record) - (records)->entries) + 1, last))
/* Visit at least the entries that are not shelved. */
#define QUEUE_FOR_EACH(record, records)                                                            \
    for (struct queue_record *record = entry_at(records, (records)->live_from, INT64_MAX);         \
         (record) != NULL;                                                                         \
         (record) = entry_at(records, (uint32_t)((record) - (records)->entries) + 1, INT64_MAX))

enum {
    UNSHELVED_MAX = 64, /* each write repeats fewer failed records than this */
    SHELF_PART = 8      /* a small shelf is replaced as soon as it would grow by this fraction */
};

/* Return the index of the first entry at or after an offset. */
static uint32_t index_of(const struct queue_records *records, int64_t offset)
{
    uint32_t low = 0, high = records->count;
    while (low < high) {
        uint32_t middle = low + (high - low) / 2;
        if (records->entries[middle].offset < offset) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

static struct queue_record *entry_at(const struct queue_records *records, uint32_t index,
                                     int64_t last)
{
    return index < records->count && records->entries[index].offset <= last
               ? &records->entries[index]
               : NULL;
}

static void set_state(struct queue_records *records, struct queue_record *record,
                      enum queue_state state)
{
    records->in_state[record->state]--;
    records->in_state[state]++;

    if (record->shelved) {
        record->shelved = false;
        records->shelved--;
        records->shelf_is_stale = true;
        records->live_from = MIN(records->live_from, (uint32_t)(record - records->entries));
    }

    record->state = (uint8_t)state;
    if (state == QUEUE_AVAILABLE) {
        records->search_from = MIN(records->search_from, (uint32_t)(record - records->entries));
    }
}

static struct queue_record *append(struct queue_records *records, int64_t offset)
{
    STI_ASSERT(records->count < records->capacity);
    records->entries[records->count] = (struct queue_record){.offset = offset};
    records->in_state[QUEUE_AVAILABLE]++;
    return &records->entries[records->count++];
}

static void remove_all_finished(struct queue_records *records)
{
    uint32_t kept = records->live_from;

    for (uint32_t i = kept; i < records->count; i++) {
        if (records->entries[i].state != QUEUE_FINISHED) {
            records->entries[kept++] = records->entries[i];
        }
    }

    records->count = kept;
    records->in_state[QUEUE_FINISHED] = 0;
    records->search_from = records->live_from;
}

/* Remove the finished entries if they are the majority. */
static void remove_finished(struct queue_records *records)
{
    if (records->in_state[QUEUE_FINISHED] > records->count / 2) {
        remove_all_finished(records);
    }
}

/* Deadlines are rounded up to ticks, so that one visit of all entries serves many of them. */
static uint64_t deadline(uint64_t now_us, uint64_t delay_ms)
{
    return roundup(now_us + delay_ms * 1000, (uint64_t)BROKER_TICK_US);
}

static bool is_held_by(const struct queue_record *record, uint32_t holder)
{
    return record->state == QUEUE_LOCKED && record->holder == holder;
}

static void hold(struct queue_records *records, struct queue_record *record, uint32_t holder,
                 uint64_t due_us)
{
    set_state(records, record, QUEUE_LOCKED);
    record->holder = holder;
    record->due_us = due_us;
    records->due_us = MIN(records->due_us, due_us);
}

/* ---- deliveries ------------------------------------------------------------------------------ */

bool queue_record_is_alone(const struct queue_record *record, const struct group_config *config)
{
    return record->delivery_count > 0 &&
           record->delivery_count + 1u >= config->delivery_count_limit;
}

/* Return the number of deliveries after which a record can be a suspect. */
static uint32_t suspect_after(const struct group_config *config)
{
    return (config->delivery_count_limit + 1u) / 2;
}

/* True if the record may be crashing its workers: it has used half of its deliveries, and its last
 * worker did not respond. */
static bool is_suspect(const struct queue_record *record, const struct group_config *config)
{
    return !record->released && record->delivery_count >= suspect_after(config);
}

/* Return how many records a response with this suspect may have. Each crash halves the full size,
 * so few healthy records reach their last retry, which costs a poll and a whole batch for each. */
static uint32_t suspect_response_max(const struct queue_record *record, int64_t full_size,
                                     const struct group_config *config)
{
    uint32_t halvings = record->delivery_count - suspect_after(config) + 1;
    return (uint32_t)MAX(full_size >> MIN(halvings, 32), 1);
}

const struct queue_record *queue_records_first_available(struct queue_records *records)
{
    if (records->in_state[QUEUE_AVAILABLE] == 0) {
        records->search_from = records->count;
        return NULL;
    }

    while (records->entries[records->search_from].state != QUEUE_AVAILABLE) {
        records->search_from++;
    }
    return &records->entries[records->search_from];
}

/* Add offsets to the locks of a response. Returns false if memory has run out. */
static bool locks_add(struct buffer *locks, int64_t first, int64_t last, int32_t delivery_count)
{
    struct sti_queue_lock lock = {.first = first, .last = last, .delivery_count = delivery_count};
    struct sti_queue_lock *tail =
        locks->len == 0 ? NULL : (void *)(locks->data + locks->len - sizeof lock);
    if (tail != NULL && tail->last + 1 == first && tail->delivery_count == delivery_count) {
        tail->last = last;
        return true;
    }

    buffer_put(locks, &lock, sizeof lock);
    return !locks->failed;
}

uint32_t queue_records_lock(struct queue_records *records, int64_t first, int64_t last,
                            struct queue_demand *demand, const struct group_config *config,
                            uint64_t now_us, struct buffer *locks)
{
    uint64_t due_us = deadline(now_us, config->lock_ms);
    uint32_t acquired = 0;

    /* Unless the demand is exact, a batch that was begun is locked to its end. */
    uint32_t most = demand->exact || demand->wanted == 0 ? demand->wanted : UINT32_MAX;

    /* Records that are delivered again come first. */
    const struct queue_record *available = queue_records_first_available(records);
    QUEUE_FOR_RANGE (record, records, available == NULL ? INT64_MAX : MAX(first, available->offset),
                     last) {
        if (record->state == QUEUE_AVAILABLE && queue_record_is_alone(record, config)) {
            /* It is the only record of this response, or it waits for the next one. */
            most = demand->acquired + acquired == 0 ? MIN(most, 1) : acquired;
            demand->wanted = 0;
        } else if (record->state == QUEUE_AVAILABLE && !demand->halved &&
                   is_suspect(record, config)) {
            int64_t full_size = MAX(last + 1 - first, (int64_t)demand->acquired + demand->wanted);
            uint32_t size = suspect_response_max(record, full_size, config);

            /* What the response has locked already stays in it. */
            size = MAX(size, demand->acquired + acquired);
            most = MIN(most, size - demand->acquired);
            demand->wanted = MIN(demand->wanted, most);
            demand->exact = demand->halved = true;
        }

        if (acquired == most) {
            break;
        }

        if (record->state == QUEUE_AVAILABLE &&
            locks_add(locks, record->offset, record->offset, record->delivery_count + 1)) {
            hold(records, record, demand->holder, due_us);
            acquired++;
        }
    }

    /* New records must follow the known ones without a gap. */
    uint32_t room = MIN(queue_records_room(records, config), records->capacity - records->count);
    int64_t fresh = MIN(last + 1 - records->end, (int64_t)MIN(room, most - acquired));
    if (first <= records->end && fresh > 0 &&
        locks_add(locks, records->end, records->end + fresh - 1, 1)) {
        for (; fresh > 0; fresh--, acquired++) {
            hold(records, append(records, records->end++), demand->holder, due_us);
        }
    }

    demand->acquired += acquired;
    demand->wanted -= MIN(demand->wanted, acquired);
    return acquired;
}

void queue_records_return(struct queue_records *records, const struct sti_queue_lock *lock,
                          uint32_t holder)
{
    QUEUE_FOR_RANGE (record, records, lock->first, lock->last) {
        if (is_held_by(record, holder)) {
            set_state(records, record, QUEUE_AVAILABLE);
        }
    }
}

/* Finish the records of a range that are in one state. @return their number */
static uint32_t finish(struct queue_records *records, int64_t first, int64_t last,
                       enum queue_state state)
{
    uint32_t before = records->in_state[state];

    QUEUE_FOR_RANGE (record, records, first, last) {
        if (record->state == state) {
            set_state(records, record, QUEUE_FINISHED);
        }
    }

    remove_finished(records);
    return before - records->in_state[state];
}

uint64_t queue_records_skip(struct queue_records *records, int64_t first, int64_t last)
{
    uint64_t skipped = finish(records, first, last, QUEUE_AVAILABLE);

    if (first <= records->end && records->end <= last) {
        skipped += (uint64_t)(last + 1 - records->end);
        records->end = last + 1;
    }
    return skipped;
}

/* ---- the ends of locks ----------------------------------------------------------------------- */

/* Count a delivery that has ended without an accept, and begin the backoff. */
static void unlock(struct queue_records *records, struct queue_record *record, bool released,
                   const struct group_config *config, uint64_t now_us)
{
    uint64_t backoff_ms = (uint64_t)config->retry_backoff_ms << MIN(record->delivery_count, 31);
    if (!released && is_suspect(record, config)) {
        /* One burst of crashes, which another record may cause, must not use up its deliveries. */
        backoff_ms = MAX(backoff_ms, (uint64_t)QUEUE_SUSPECT_BACKOFF_MS);
    }

    set_state(records, record, QUEUE_WAITING);
    record->delivery_count++;
    record->released = released;
    record->unstored = true;
    record->storing = false;
    record->due_us = 0;

    if (record->delivery_count >= config->delivery_count_limit) {
        record->fate = GROUP_QUEUE_EXHAUSTED;
    } else if (backoff_ms > 0) {
        record->due_us = deadline(now_us, MIN(backoff_ms, (uint64_t)QUEUE_BACKOFF_MAX_MS));
    }
}

static bool finishes(const struct sti_queue_ack *ack)
{
    return ack->type == STI_QUEUE_ACCEPT || ack->type == STI_QUEUE_GAP;
}

static bool may_acknowledge(const struct queue_records *records, const struct sti_queue_ack *ack,
                            uint32_t holder)
{
    int64_t held = 0;
    QUEUE_FOR_RANGE (record, records, ack->first, ack->last) {
        if (is_held_by(record, holder)) {
            held++;
        } else if (record->state != QUEUE_FINISHED) {
            return false;
        }
    }
    return ack->last < records->end && (finishes(ack) || held > ack->last - ack->first);
}

static int check_acks(const struct queue_records *records, struct sti_queue_row *data,
                      uint32_t holder, const struct group_config *config)
{
    /* Check the form of all first, so that the error for a malformed request does not depend on the
     * locks. */
    for (uint32_t i = 0; i < data->ack_count; i++) {
        const struct sti_queue_ack *ack = &data->acks[i];
        int64_t previous_last = i == 0 ? -1 : ack[-1].last;
        bool is_known = ack->type >= STI_QUEUE_GAP && ack->type <= STI_QUEUE_RENEW;
        bool is_ordered = previous_last < ack->first && ack->first <= ack->last;
        if (!is_known || !is_ordered) {
            return sti_err_set(&data->err, STI_E_INVALID_ARGUMENT,
                               "acknowledgements need a known type and ascending offsets");
        }
    }

    for (uint32_t i = 0; i < data->ack_count; i++) {
        const struct sti_queue_ack *ack = &data->acks[i];
        if (ack->type == STI_QUEUE_RENEW && !config->may_renew) {
            return sti_err_set(&data->err, STI_E_PRECONDITION,
                               "the group has share.renew.acknowledge.enable=false");
        }
        if (!may_acknowledge(records, ack, holder)) {
            return sti_err_set(&data->err, STI_E_PRECONDITION,
                               "the worker does not hold the locks of offsets %lld to %lld: they "
                               "may have expired, or the leader has changed",
                               (long long)ack->first, (long long)ack->last);
        }
    }

    return STI_OK;
}

static void apply_ack(struct queue_records *records, struct queue_record *record,
                      const struct sti_queue_ack *ack, const struct group_config *config,
                      uint64_t now_us)
{
    if (finishes(ack)) {
        set_state(records, record, QUEUE_FINISHED);
    } else if (ack->type == STI_QUEUE_RENEW) {
        hold(records, record, record->holder, deadline(now_us, config->lock_ms));
    } else {
        unlock(records, record, ack->type == STI_QUEUE_RELEASE, config, now_us);
        if (ack->type == STI_QUEUE_REJECT) {
            record->fate = GROUP_QUEUE_REJECTED;
            record->due_us = 0;
        }
    }
}

int queue_records_acknowledge(struct queue_records *records, struct sti_queue_row *data,
                              uint32_t holder, const struct group_config *config, uint64_t now_us,
                              uint32_t applied[STI_QUEUE_RENEW + 1])
{
    int rc = check_acks(records, data, holder, config);
    for (uint32_t i = 0; rc == STI_OK && i < data->ack_count; i++) {
        const struct sti_queue_ack *ack = &data->acks[i];
        QUEUE_FOR_RANGE (record, records, ack->first, ack->last) {
            if (record->state == QUEUE_LOCKED) {
                apply_ack(records, record, ack, config, now_us);
                applied[ack->type]++;
            }
        }
    }

    remove_finished(records);
    return rc;
}

uint32_t queue_records_expire(struct queue_records *records, const struct group_config *config,
                              uint64_t now_us)
{
    uint32_t before = records->in_state[QUEUE_LOCKED];
    if (now_us < records->due_us) {
        return 0;
    }

    records->due_us = BROKER_NEVER;
    QUEUE_FOR_EACH (record, records) {
        if (record->state != QUEUE_LOCKED && (record->state != QUEUE_WAITING || record->unstored)) {
            continue;
        }

        if (now_us < record->due_us) {
            records->due_us = MIN(records->due_us, record->due_us);
        } else if (record->state == QUEUE_LOCKED) {
            unlock(records, record, false, config, now_us);
        } else {
            set_state(records, record,
                      record->fate == GROUP_QUEUE_DELIVER ? QUEUE_AVAILABLE : QUEUE_DEAD);
        }
    }

    return before - records->in_state[QUEUE_LOCKED];
}

uint32_t queue_records_abandon(struct queue_records *records, uint32_t holder,
                               const struct group_config *config, uint64_t now_us)
{
    uint32_t before = records->in_state[QUEUE_LOCKED];

    QUEUE_FOR_EACH (record, records) {
        if (is_held_by(record, holder)) {
            unlock(records, record, false, config, now_us);
        }
    }
    return before - records->in_state[QUEUE_LOCKED];
}

bool queue_records_held_by(const struct queue_records *records, uint32_t holder)
{
    QUEUE_FOR_EACH (record, records) {
        if (is_held_by(record, holder)) {
            return true;
        }
    }
    return false;
}

/* ---- dead letters and the stored state ------------------------------------------------------- */

static void ranges_add(struct buffer *ranges, const struct queue_record *record)
{
    struct group_queue_range *tail =
        ranges->len == 0 ? NULL : (void *)(ranges->data + ranges->len - sizeof *tail);
    if (tail != NULL && tail->last + 1 == record->offset &&
        tail->delivery_count == record->delivery_count && tail->fate == record->fate) {
        tail->last++;
        return;
    }

    struct group_queue_range range = {.first = record->offset,
                                      .last = record->offset,
                                      .delivery_count = record->delivery_count,
                                      .fate = record->fate};
    buffer_put(ranges, &range, sizeof range);
}

void queue_records_list_dead(const struct queue_records *records, uint32_t payer, uint32_t max,
                             struct buffer *ranges)
{
    for (uint32_t i = records->live_from, left = MIN(max, records->in_state[QUEUE_DEAD]);
         left > 0 && i < records->count; i++) {
        const struct queue_record *record = &records->entries[i];
        if (record->state == QUEUE_DEAD && (!record->has_payer || record->holder == payer)) {
            ranges_add(ranges, record);
            left--;
        }
    }
}

void queue_records_finish_dead(struct queue_records *records, int64_t first, int64_t last)
{
    (void)finish(records, first, last, QUEUE_DEAD);
}

uint32_t queue_records_fail_dead(struct queue_records *records, int64_t first, int64_t last)
{
    uint32_t before = records->in_state[QUEUE_FAILED];

    QUEUE_FOR_RANGE (record, records, first, last) {
        if (record->state == QUEUE_DEAD) {
            set_state(records, record, QUEUE_FAILED);
            record->fate = GROUP_QUEUE_FAILED;
        }
    }

    records->failed_from = MIN(records->failed_from, first);
    return records->in_state[QUEUE_FAILED] - before;
}

/* Add a record to the results of an action, as far as there is room. */
static void runs_add(struct sti_queue_failed *failed, const struct queue_record *record)
{
    struct sti_queue_lock *tail =
        failed->run_count == 0 ? NULL : &failed->runs[failed->run_count - 1];

    failed->count++;
    if (tail != NULL && tail->last + 1 == record->offset) {
        tail->last++;
    } else if (failed->run_count < failed->run_max) {
        failed->runs[failed->run_count++] =
            (struct sti_queue_lock){.first = record->offset, .last = record->offset};
    }
}

void queue_records_handle_failed(struct queue_records *records, struct sti_queue_failed *failed)
{
    failed->count = failed->run_count = 0;

    QUEUE_FOR_RANGE (record, records, failed->first, failed->last) {
        if (record->state != QUEUE_FAILED) {
            continue;
        }

        runs_add(failed, record);
        if (failed->action == STI_QUEUE_FAILED_RETRY) {
            set_state(records, record, QUEUE_AVAILABLE);
            *record = (struct queue_record){.offset = record->offset, .state = QUEUE_AVAILABLE};
        } else if (failed->action == STI_QUEUE_FAILED_DISCARD) {
            set_state(records, record, QUEUE_FINISHED);
        }
    }

    remove_finished(records);
}

uint32_t queue_records_trim_failed(struct queue_records *records, int64_t log_start)
{
    int64_t first = records->failed_from;
    if (records->in_state[QUEUE_FAILED] == 0 || first >= log_start) {
        return 0;
    }

    records->failed_from = log_start;
    return finish(records, first, log_start - 1, QUEUE_FAILED);
}

void queue_records_list_failed(const struct queue_records *records, int64_t first, int64_t last,
                               uint32_t max, struct buffer *ranges)
{
    QUEUE_FOR_RANGE (record, records, first, last) {
        if (max == 0) {
            break;
        }
        if (record->state == QUEUE_FAILED) {
            ranges_add(ranges, record);
            max--;
        }
    }
}

uint32_t queue_records_finish_failed(struct queue_records *records, int64_t first, int64_t last)
{
    return finish(records, first, last, QUEUE_FAILED);
}

static void skip_shelved(struct queue_records *records)
{
    while (records->live_from < records->count && records->entries[records->live_from].shelved) {
        records->live_from++;
    }
    records->search_from = MAX(records->search_from, records->live_from);
}

/* True if the shelf must be replaced. No entry may be finished. */
static bool needs_shelf(const struct queue_records *records)
{
    uint32_t unshelved = records->in_state[QUEUE_FAILED] - records->shelved;
    uint32_t visited = records->in_state[QUEUE_FAILED] - records->live_from;

    /* An old record that has failed again would make each write visit the shelved ones after it. */
    bool holds_back =
        visited >= UNSHELVED_MAX && records->entries[records->live_from].state == QUEUE_FAILED;
    return records->shelf_is_stale || holds_back ||
           unshelved >= MIN(records->shelved / SHELF_PART + 1, (uint32_t)UNSHELVED_MAX);
}

void queue_records_snapshot(struct queue_records *records, struct buffer *ranges,
                            struct buffer *shelf)
{
    remove_all_finished(records);
    skip_shelved(records);

    if (needs_shelf(records)) {
        for (uint32_t i = 0; i < records->count; i++) {
            if (records->entries[i].state == QUEUE_FAILED) {
                records->entries[i].shelved = true;
                ranges_add(shelf, &records->entries[i]);
            }
        }
        records->shelved = records->in_state[QUEUE_FAILED];
        records->shelf_is_stale = false;
        skip_shelved(records);
    }

    QUEUE_FOR_EACH (record, records) {
        if (!record->shelved) {
            record->storing = true;
            ranges_add(ranges, record);
        }
    }
}

void queue_records_stored(struct queue_records *records)
{
    for (uint32_t i = records->live_from;
         records->in_state[QUEUE_WAITING] > 0 && i < records->count; i++) {
        struct queue_record *record = &records->entries[i];
        if (record->unstored && record->storing) {
            record->unstored = false;
            records->due_us = MIN(records->due_us, record->due_us);
        }
    }
}

void queue_records_restore(struct queue_records *records, const struct group_queue_state *state)
{
    static const enum queue_state states[] = {[GROUP_QUEUE_DELIVER] = QUEUE_AVAILABLE,
                                              [GROUP_QUEUE_REJECTED] = QUEUE_DEAD,
                                              [GROUP_QUEUE_EXHAUSTED] = QUEUE_DEAD,
                                              [GROUP_QUEUE_FAILED] = QUEUE_FAILED};
    STI_ASSERT(records->count == 0);

    records->end = state->end;
    records->failed_from = 0;
    for (uint32_t i = 0; i < state->range_count; i++) {
        const struct group_queue_range *range = &state->ranges[i];
        for (int64_t offset = range->first; offset <= range->last; offset++) {
            struct queue_record *record = append(records, offset);
            record->delivery_count = range->delivery_count;
            record->fate = range->fate & 3u;
            set_state(records, record, states[record->fate]);
        }
    }
}

void queue_records_cut(struct queue_records *records, int64_t end)
{
    STI_ASSERT(end <= records->end && records->shelved == 0);

    while (records->count > 0 && records->entries[records->count - 1].offset >= end) {
        records->in_state[records->entries[--records->count].state]--;
    }

    records->search_from = 0;
    records->end = end;
    remove_finished(records);
}
