/* records.c -- follows each record through its deliveries, and finds contradictions.
 *
 * An offset and the leader epoch of its batch identify a record, also after a log has lost its
 * tail. Calls are observed on their node, so that the network does not blur their order.
 *
 * Whatever is confirmed about a record is a count that must not fall. A record that waits for its
 * dead letter counts as DOOMED, and a finished one as FINISHED.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/partition/partition.h"
#include "queues.h"

enum { DOOMED = 1000, FINISHED = 2000, HEADER_SIZE = 160 };

#define FAIL(sim, log, offset, format, ...)                                                        \
    sim_fail(sim, "%s-%d@%lld " format, simtxn_partitions[log].topic,                              \
             (int)simtxn_partitions[log].index, (long long)(offset), __VA_ARGS__)

enum simtxn_log simqueue_log_of(const struct sim *sim, const uint8_t topic_id[16],
                                int32_t partition)
{
    for (enum simtxn_log log = 0; log < SIMTXN_LOGS; log = simqueue_next(log)) {
        if (memcmp(sim->queues->logs[log].topic_id, topic_id, 16) == 0 &&
            simtxn_partitions[log].index == partition) {
            return log;
        }
    }
    sim_fail(sim, "a node names a partition that the queue group does not read");
}

static bool may_lose_tail(const struct sim *sim)
{
    return sim->loses || sim->node_count == 1;
}

void sim_queues_epoch_seen(struct sim *sim, const char *topic, int32_t partition,
                           int32_t leader_epoch, int64_t offset)
{
    for (enum simtxn_log log = 0; log < SIMTXN_LOGS; log = simqueue_next(log)) {
        int64_t *superseded = sim->queues->logs[log].superseded;
        if (simtxn_partitions[log].index != partition ||
            strcmp(simtxn_partitions[log].topic, topic) != 0) {
            continue;
        }
        if (leader_epoch >= SIMQUEUE_EPOCHS_MAX) {
            FAIL(sim, log, offset, "has leader epoch %d", (int)leader_epoch);
        }

        for (int32_t epoch = 0; epoch < leader_epoch; epoch++) {
            if (superseded[epoch] == 0 || offset < superseded[epoch]) {
                superseded[epoch] = offset + 1;
            }
        }
    }
}

/* True if a later leader has lacked a record. Another unclean election may bring it back. */
static bool is_lost(const struct sim *sim, enum simtxn_log log, const struct simtxn_record *is)
{
    int64_t superseded =
        is->leader_epoch < 0 ? 0 : sim->queues->logs[log].superseded[is->leader_epoch];
    return may_lose_tail(sim) && superseded != 0 && is->offset + 1 >= superseded;
}

/* The newest term of a node, or NULL. */
static const struct simqueue_term *term_of(const struct sim_node *node, enum simtxn_log log)
{
    const struct simqueue_term *term = node->sim->queues->logs[log].terms;
    while (term != NULL && term->node != node) {
        term = term->older;
    }
    return term;
}

static struct simqueue_record *record_find(const struct sim *sim, enum simtxn_log log,
                                           const struct simtxn_record *is)
{
    if (is->offset < 0 || is->offset >= SIMQUEUE_OFFSETS_MAX) {
        FAIL(sim, log, is->offset, "is not among the first %d offsets", SIMQUEUE_OFFSETS_MAX);
    }

    struct simqueue_record *record = sim->queues->logs[log].records[is->offset];
    while (record != NULL && is->leader_epoch >= 0 && record->is.leader_epoch != is->leader_epoch) {
        record = record->next;
    }
    return record;
}

static void confirm(const struct simqueue_term *term, struct simqueue_record *record, int32_t count)
{
    const struct sim *sim = term->node->sim;
    if (count > record->stored_count && !sim->loses_offsets) {
        record->stored_count = count;
        record->stored_epoch = term->leader_epoch;
        record->stored_us = sti_now_us(sim->host);
    }
}

/* ---- deliveries ------------------------------------------------------------------------------ */

/* Compare a delivery with the last one in the same term. */
static void check_redelivery(struct sim *sim, const struct simqueue_record *record,
                             const struct simqueue_lock *last, int32_t count)
{
    uint64_t now_us = sti_now_us(sim->host);
    int node_id = (int)last->term->node->id;

    if (last->holder != NULL && !last->ending) {
        if (last->holder->opened != NULL && now_us < last->until_us) {
            FAIL(sim, record->log, record->is.offset, "has two locks on node %d", node_id);
        }
        sim->reached[last->holder->opened != NULL ? SIM_EXPIRED_LOCKS : SIM_CLOSED_LOCKS]++;
    }

    /* If the node is paused before it has handled a return, the lock may expire first. */
    bool has_expired = last->returned && now_us >= last->until_us && count == last->count + 2;
    if (count != last->count + 1 && !has_expired) {
        FAIL(sim, record->log, record->is.offset, "has delivery %d after delivery %d on node %d",
             (int)count, (int)last->count, node_id);
    }
    if (now_us < last->backoff_until_us) {
        FAIL(sim, record->log, record->is.offset, "is delivered in its backoff by node %d",
             node_id);
    }

    sim->reached[SIM_BACKOFFS] += last->backoff_until_us != 0;
}

struct simqueue_record *simqueue_history_delivered(const struct simqueue_session *session,
                                                   enum simtxn_log log,
                                                   const struct simtxn_record *is, int32_t count,
                                                   uint64_t asked_us)
{
    struct sim *sim = session->node->sim;
    struct simqueue_log *known = &sim->queues->logs[log];
    const struct simqueue_term *term = term_of(session->node, log);
    struct simqueue_record *record = record_find(sim, log, is);
    int node_id = (int)session->node->id;

    if (record == NULL) {
        record = sim_alloc(sizeof *record);
        *record =
            (struct simqueue_record){.next = known->records[is->offset], .log = log, .is = *is};
        known->records[is->offset] = record;
        known->end = is->offset < known->end ? known->end : is->offset + 1;
        sim->reached[SIM_REUSED_OFFSETS] += record->next != NULL;
    }

    if (term == NULL || is->offset < known->start || count < 1 ||
        count > (int32_t)sim->queues->count_limit) {
        FAIL(sim, log, is->offset, "must not have delivery %d on node %d", (int)count, node_id);
    }
    if (count <= record->stored_count && !is_lost(sim, log, is) &&
        term->leader_epoch >= record->stored_epoch) {
        FAIL(sim, log, is->offset, "has delivery %d on node %d, after %s was confirmed at %.6f s",
             (int)count, node_id, record->stored_count >= DOOMED ? "its end" : "that count",
             (double)record->stored_us / 1e6);
    }

    struct simqueue_lock *lock = &record->locks[node_id - 1];
    if (lock->term == term) {
        check_redelivery(sim, record, lock, count);
    }

    *lock = (struct simqueue_lock){.term = term,
                                   .holder = session,
                                   .count = count,
                                   .until_us = asked_us + SIMQUEUE_LOCK_MS * UINT64_C(1000)};
    record->exhausted = record->exhausted || count == (int32_t)sim->queues->count_limit;
    sim->reached[SIM_DELIVERIES]++;
    sim->reached[SIM_DEPOSED_DELIVERIES] += term->fenced;
    return record;
}

void simqueue_history_returned(const struct simqueue_session *session,
                               struct simqueue_record *record)
{
    struct simqueue_lock *lock = &record->locks[session->node->id - 1];
    lock->holder = NULL;
    lock->count--;
    lock->returned = true;
    session->node->sim->reached[SIM_RETURNS]++;
}

/* ---- acknowledgements ------------------------------------------------------------------------ */

static bool finishes(const struct simqueue_held *held)
{
    return held->type == STI_QUEUE_ACCEPT || held->type == STI_QUEUE_GAP;
}

void simqueue_history_acknowledges(const struct simqueue_session *session,
                                   struct simqueue_held *held)
{
    struct simqueue_record *record = held->record;
    struct simqueue_lock *lock = &record->locks[session->node->id - 1];
    held->lock = *lock;
    if (lock->holder == session) {
        lock->ending = held->type != STI_QUEUE_RENEW;
        record->accepts += finishes(held);
        record->rejects += held->type == STI_QUEUE_REJECT;
    }
}

/* Apply the response to an acknowledgement to the lock that its session still has. */
static void lock_answered(const struct sim *sim, struct simqueue_lock *lock,
                          enum sti_queue_ack_type type, int status, uint64_t asked_us)
{
    uint64_t backoff_us = sim->queues->backoff_ms * UINT64_C(1000);

    if (status == STI_E_PRECONDITION) {
        lock->ending = false;
    } else if (status == STI_OK && type == STI_QUEUE_RENEW) {
        lock->until_us = asked_us + SIMQUEUE_LOCK_MS * UINT64_C(1000);
    } else if (status == STI_OK) {
        lock->holder = NULL;
        lock->backoff_until_us = backoff_us == 0 ? 0 : asked_us + (backoff_us << (lock->count - 1));
    }
}

void simqueue_history_acknowledged(const struct simqueue_session *session,
                                   const struct simqueue_held *held, int status, uint64_t asked_us)
{
    struct sim *sim = session->node->sim;
    struct simqueue_record *record = held->record;
    struct simqueue_lock *lock = &record->locks[session->node->id - 1];
    const struct simqueue_term *term = term_of(session->node, record->log);
    bool was_holder = held->lock.holder == session;

    if (lock->holder == session) {
        lock_answered(sim, lock, held->type, status, asked_us);
    }

    if (status == STI_E_PRECONDITION) {
        record->accepts -= was_holder && finishes(held);
        record->rejects -= was_holder && held->type == STI_QUEUE_REJECT;
        sim->reached[SIM_FORMER_HOLDERS] += !was_holder;
    }

    if (status != STI_OK) {
        return;
    }
    if (!was_holder && !finishes(held)) {
        FAIL(sim, record->log, record->is.offset,
             "is acknowledged with type %d on node %d by a session without its lock",
             (int)held->type, (int)session->node->id);
    }

    sim->reached[SIM_GAPS + (int)held->type]++;

    /* In another term, the offset may be that of another record. */
    if (held->type != STI_QUEUE_RENEW && (held->lock.term == term || !may_lose_tail(sim))) {
        confirm(term, record,
                finishes(held)                   ? FINISHED
                : held->type == STI_QUEUE_REJECT ? DOOMED
                                                 : held->lock.count);
    }
}

/* ---- the stored state ------------------------------------------------------------------------ */

static const struct group_queue_range *range_in(const struct group_queue_state *state,
                                                int64_t offset)
{
    for (uint32_t i = 0; i < state->range_count && state->ranges[i].first <= offset; i++) {
        if (offset <= state->ranges[i].last) {
            return &state->ranges[i];
        }
    }
    for (uint32_t i = 0; i < state->shelf_count && state->shelf[i].first <= offset; i++) {
        if (offset <= state->shelf[i].last) {
            return &state->shelf[i];
        }
    }
    return NULL;
}

static int32_t count_in(const struct group_queue_state *state, int64_t offset)
{
    const struct group_queue_range *range = range_in(state, offset);
    if (range != NULL) {
        return range->fate == GROUP_QUEUE_DELIVER ? range->delivery_count : DOOMED;
    }
    return offset < state->end ? FINISHED : 0;
}

/* Check that a state of the coordinator has all that was confirmed before `asked_us`. */
static void check_counts(const struct simqueue_term *term, const struct group_queue_state *state,
                         uint64_t asked_us)
{
    const struct sim *sim = term->node->sim;
    const struct simqueue_log *known = &sim->queues->logs[term->log];
    for (int64_t offset = 0; offset < known->end; offset++) {
        for (const struct simqueue_record *r = known->records[offset]; r != NULL; r = r->next) {
            if (!is_lost(sim, term->log, &r->is) && r->stored_us < asked_us &&
                count_in(state, offset) < r->stored_count) {
                FAIL(sim, term->log, offset,
                     "has the stored count %d for node %d, and had %d at %.6f s (%d: finished)",
                     (int)count_in(state, offset), (int)term->node->id, (int)r->stored_count,
                     (double)r->stored_us / 1e6, FINISHED);
            }
        }
    }
}

/* True if compaction has removed the record at an offset. Each replica compacts by itself. */
static bool is_emptied(const struct sim_node *node, int64_t offset)
{
    struct sti_storage_partition *store = sim_disk_find_topic(node->disk, SIM_LATEST, 0);
    struct sti_slice slice;
    struct sti_storage_read read = {.struct_size = sizeof read,
                                    .flags = STI_READ_MEMORY,
                                    .offset = offset,
                                    .end_offset = offset + 1,
                                    .max_bytes = 1,
                                    .slices = &slice,
                                    .slice_max = 1};
    struct sti_batch_iter iter = {0};
    struct sti_record record;
    struct sti_err err;

    if (store == NULL ||
        sti_storage_read_wait(sim_disk_storage->read, store, &read, &err) != STI_OK ||
        read.slice_count == 0) {
        return false;
    }

    int rc = sti_batch_iter_init(&iter, slice.data, slice.len, STI_BATCH_INFLATED_MAX, &err);
    do {
        rc = rc == STI_OK ? sti_batch_iter_next(&iter, &record, &err) : rc;
    } while (rc == STI_OK && record.offset != offset);

    sti_batch_iter_fini(&iter);
    sti_slice_release(&slice);
    return rc == STI_E_END;
}

/* All zero if the node lacks the partition. */
static struct broker_partition_snapshot snapshot_of(const struct sim_node *node,
                                                    enum simtxn_log log)
{
    struct broker_partition *part = simtxn_partition_of(node, simtxn_partitions[log]);
    struct broker_partition_snapshot snapshot = {0};

    if (part != NULL) {
        snapshot = broker_partition_snapshot(part);
        broker_partition_unref(part);
    }
    return snapshot;
}

void simqueue_history_loaded(const struct sim_node *node, const struct group_queue_store *call,
                             uint64_t asked_us)
{
    struct sim *sim = node->sim;
    enum simtxn_log log = simqueue_log_of(sim, call->topic_id, call->partition);
    struct simqueue_term *term = sim_alloc(sizeof *term);

    *term = (struct simqueue_term){.node = node,
                                   .log = log,
                                   .leader_epoch = call->leader_epoch,
                                   .version = call->version,
                                   .loaded_us = sti_now_us(sim->host),
                                   .older = sim->queues->logs[log].terms};
    sim->queues->logs[log].terms = term;

    for (struct simqueue_term *old = term->older; old != NULL && !sim->loses_offsets;
         old = old->older) {
        if (old->version == term->version ||
            (old->loaded_us < asked_us && old->leader_epoch > term->leader_epoch)) {
            FAIL(sim, log, call->state.end, "is loaded by node %d with an old epoch or version",
                 (int)node->id);
        }
    }

    simqueue_history_fence(sim, log, asked_us);
    check_counts(term, &call->state, asked_us);

    const struct broker_partition_snapshot now = snapshot_of(node, log);
    if (now.leads && now.readable) { /* the epoch may have no records */
        sim_queues_epoch_seen(sim, simtxn_partitions[log].topic, call->partition, now.leader_epoch,
                              now.written_end);
    }

    sim->reached[SIM_LOADS]++;
}

const struct simqueue_term *simqueue_history_writes(const struct sim_node *node,
                                                    const struct group_queue_store *call)
{
    struct sim *sim = node->sim;
    enum simtxn_log log = simqueue_log_of(sim, call->topic_id, call->partition);
    struct simqueue_log *known = &sim->queues->logs[log];
    struct group_queue_state whole = call->state;
    const struct group_queue_state *state = &whole;
    struct simqueue_term *term = known->terms;
    int64_t unfinished = 0, log_start = log == SIMTXN_RECENT ? snapshot_of(node, log).log_start : 0;

    while (term != NULL && (term->node != node || term->version != call->version)) {
        term = term->older;
    }

    for (uint32_t i = 0; i < state->range_count; i++) {
        if (state->ranges[i].fate != GROUP_QUEUE_FAILED) {
            unfinished += state->ranges[i].last - state->ranges[i].first + 1;
        }
    }

    if (term == NULL || state->end > SIMQUEUE_OFFSETS_MAX ||
        unfinished > sim->queues->unfinished_max) {
        FAIL(sim, log, state->end, "ends a state of node %d with %lld unfinished records%s",
             (int)node->id, (long long)unfinished, term == NULL ? ", which it has not loaded" : "");
    }

    if (whole.shelf_count > 0) {
        size_t bytes = whole.shelf_count * sizeof *whole.shelf;
        free(term->shelf);
        term->shelf = memcpy(sim_alloc(bytes), whole.shelf, bytes);
        term->shelf_count = whole.shelf_count;
    } else if (whole.shelf_id != 0) {
        whole.shelf = term->shelf;
        whole.shelf_count = term->shelf_count;
    }

    sim->reached[SIM_FULL_STATES] += unfinished == sim->queues->unfinished_max;
    for (int64_t offset = 0; offset < state->end; offset++) {
        int32_t count = count_in(state, offset);
        const struct group_queue_range *range = range_in(state, offset);
        known->failed[offset] = term->fenced ? known->failed[offset]
                                             : range != NULL && range->fate == GROUP_QUEUE_FAILED;
        if (count == FINISHED && offset < log_start &&
            (!known->finished[offset] || known->was_reset || may_lose_tail(sim))) {
            known->deleted[offset] = true;
        }
        if (count == FINISHED && log == SIMTXN_LATEST && !known->emptied[offset]) {
            known->emptied[offset] = is_emptied(node, offset);
        }

        for (const struct simqueue_record *r = known->records[offset]; r != NULL; r = r->next) {
            const struct simqueue_lock *lock = &r->locks[node->id - 1];
            if (lock->term == term && count < lock->count - 1) {
                FAIL(sim, log, offset, "has had %d deliveries, and node %d stores %d",
                     (int)lock->count, (int)node->id, (int)count);
            }
        }
    }

    return term;
}

void simqueue_history_stored(const struct simqueue_term *term,
                             const struct group_queue_state *state, uint64_t asked_us)
{
    struct simqueue_log *known = &term->node->sim->queues->logs[term->log];

    check_counts(term, state, asked_us);
    for (int64_t offset = 0; offset < state->end; offset++) {
        int32_t count = count_in(state, offset);
        known->finished[offset] = count == FINISHED;
        for (struct simqueue_record *r = known->records[offset]; r != NULL; r = r->next) {
            if (r->locks[term->node->id - 1].term == term) {
                confirm(term, r, count);
            }
        }
    }
}

void simqueue_history_reset(struct sim *sim, enum simtxn_log log, int64_t start)
{
    struct simqueue_log *known = &sim->queues->logs[log];
    memset(known->records, 0, sizeof known->records);
    known->was_reset = true;
    known->start = start;
}

void simqueue_history_fence(struct sim *sim, enum simtxn_log log, uint64_t asked_us)
{
    for (struct simqueue_term *term = sim->queues->logs[log].terms; term != NULL;
         term = term->older) {
        term->fenced = term->fenced || (term->loaded_us < asked_us && !sim->loses_offsets);
    }
}

/* ---- at the end ------------------------------------------------------------------------------ */

/* Copy the value of a header to `text`. @return text */
static const char *header_of(const struct sim *sim, const struct sti_record *letter,
                             const char *wanted, char text[HEADER_SIZE])
{
    const uint8_t *pos = letter->headers, *value;
    const char *name;
    uint32_t name_len;
    int64_t len;

    while (sti_record_header_next(&pos, letter->headers + letter->headers_len, &name, &name_len,
                                  &value, &len) == STI_OK) {
        if (name_len == strlen(wanted) && memcmp(name, wanted, name_len) == 0 && len > 0) {
            (void)snprintf(text, HEADER_SIZE, "%.*s", (int)len, (const char *)value);
            return text;
        }
    }
    sim_fail(sim, "the dead letter at %lld has no header %s", (long long)letter->offset, wanted);
}

static bool is_doomed(const struct simqueue_record *record)
{
    return record->rejects > 0 || record->exhausted;
}

static bool has_right_value(const struct sim *sim, const struct sti_record *letter,
                            const struct simqueue_record *record)
{
    char text[HEADER_SIZE];
    if (!sim->queues->copies_records) {
        return letter->value == NULL;
    }

    if (letter->value == NULL) { /* it must say why; the other logs keep all records */
        return strstr(header_of(sim, letter, "__dlq.errors.message", text),
                      record->log >= SIMTXN_LATEST ? "not copied" : "corrupted") != NULL;
    }

    bool was_gap = record->is.timestamp_ms == 0; /* on another replica */
    return was_gap || memcmp(letter->value, &record->is.value, sizeof record->is.value) == 0;
}

void simqueue_history_dead_letter(struct sim *sim, const struct sti_record *letter)
{
    char text[HEADER_SIZE];
    const struct simtxn_record any = {
        .offset = strtoll(header_of(sim, letter, "__dlq.errors.offset", text), NULL, 10),
        .leader_epoch = -1};
    long partition = strtol(header_of(sim, letter, "__dlq.errors.partition", text), NULL, 10);
    const char *topic = header_of(sim, letter, "__dlq.errors.topic", text);
    bool has_cause = false;

    for (enum simtxn_log log = 0; log < SIMTXN_LOGS; log = simqueue_next(log)) {
        if (strcmp(simtxn_partitions[log].topic, topic) != 0 ||
            simtxn_partitions[log].index != partition) {
            continue;
        }

        for (struct simqueue_record *r = record_find(sim, log, &any); r != NULL; r = r->next) {
            if (is_doomed(r) && has_right_value(sim, letter, r)) {
                has_cause = r->has_dead_letter = true;
            }
        }
    }

    if (!has_cause) {
        sim_fail(sim, "%s-%ld@%lld has a dead letter without a cause, or with a wrong value", topic,
                 partition, (long long)any.offset);
    }
    sim->reached[SIM_DEAD_LETTERS]++;
}

bool simqueue_history_check(struct sim *sim, enum simtxn_log log, const struct simtxn_record *is)
{
    const struct sim_queues *queues = sim->queues;
    const struct simqueue_record *record = record_find(sim, log, is);
    if ((record != NULL && record->accepts > 0) || queues->logs[log].emptied[is->offset]) {
        return false;
    }

    bool deleted = queues->logs[log].deleted[is->offset];
    if (record != NULL && is_doomed(record) && queues->logs[log].failed[is->offset]) {
        sim->reached[SIM_EXHAUSTED] += record->exhausted;
        return false;
    }
    if (record != NULL &&
        (queues->has_dead_letters ? record->has_dead_letter
                                  : record->rejects > 0 && sim->reached[SIM_DROP_REPORTS] > 0)) {
        sim->reached[SIM_EXHAUSTED] += record->rejects == 0;
        return !deleted;
    }

    if (is_lost(sim, log, is)) {
        return false; /* an unclean election has brought it back: see decisions/groups.md#queues */
    }
    if (!deleted || sim->reached[SIM_DELETION_REPORTS] == 0) {
        FAIL(sim, log, is->offset, "of epoch %d is finished, but %s", (int)is->leader_epoch,
             deleted ? "its deletion was not reported"

             : record == NULL ? "was never delivered"
                              : "has no accept and no dead letter");
    }

    return false;
}
