/* outcomes.c -- records what is known about each transaction, and finds contradictions.
 *
 * Each observation implies an outcome. A producer is told one. A record that is read was committed,
 * and an acknowledged record that is skipped was aborted. A transaction that has ended before its
 * producer tried to commit was aborted too. No transaction may have both outcomes.
 *
 * A producer commits only when all its batches are acknowledged. So the offset of each committed
 * record is known, and any reader can be checked at any position: a record at another offset is a
 * duplicate.
 *
 * With sim->loses, offsets are used again, and committed records may disappear. A reader must then
 * still get no record whose producer has not tried to commit.
 */
#include <stdlib.h>
#include <string.h>

#include "streamit/record_batch.h"
#include "txn.h"

enum { TRANSACTIONS_MAX = 1 << 15, OFFSETS_MAX = 1 << 16 };

struct transaction {
    bool commits; /* its producer has tried to commit it */
    enum sti_outcome outcome;
    bool wrote[SIMTXN_LOGS];
    int32_t first_epochs[SIMTXN_LOGS]; /* the leader epoch of its first batch in each log */
};

struct log {
    struct simtxn_value values[OFFSETS_MAX]; /* the acknowledged records; all zero: none */
    int64_t end;
    int64_t stable; /* simtxn_history_stable has seen the offsets below it */
};

struct simtxn_history {
    struct transaction transactions[TRANSACTIONS_MAX];
    uint32_t count;
    struct log logs[SIMTXN_LOGS];
};

void simtxn_history_init(struct sim *sim)
{
    sim->outcomes = sim_alloc(sizeof *sim->outcomes);
}

uint32_t simtxn_history_begin(struct sim *sim)
{
    if (++sim->outcomes->count == TRANSACTIONS_MAX) {
        sim_fail(sim, "the clients have begun %d transactions", TRANSACTIONS_MAX);
    }
    return sim->outcomes->count;
}

/* @param log, offset  where the outcome shows; the offset is -1 if it is not in a log */
static void conclude(struct sim *sim, uint32_t number, enum sti_outcome outcome, const char *source,
                     enum simtxn_log log, int64_t offset)
{
    struct transaction *txn = &sim->outcomes->transactions[number];
    const char *word = outcome == STI_OUTCOME_COMMIT ? "committed" : "aborted";

    if (txn->outcome == outcome) {
        return;
    }
    if (txn->outcome != STI_OUTCOME_NONE || (outcome == STI_OUTCOME_COMMIT && !txn->commits)) {
        sim_fail(sim, "transaction %u is %s, but %s by %s (%s-%d@%lld)", number,
                 txn->outcome == STI_OUTCOME_NONE    ? "open"
                 : txn->outcome == STI_OUTCOME_ABORT ? "aborted"
                                                     : "committed",
                 word, source, simtxn_partitions[log].topic, (int)simtxn_partitions[log].index,
                 (long long)offset);
    }

    sim_note(sim, "transaction %u is %s by %s", number, word, source);
    txn->outcome = outcome;
}

/* ---- producers ------------------------------------------------------------------------------- */

void simtxn_history_acknowledged(struct sim *sim, enum simtxn_log log, int64_t offset,
                                 int32_t leader_epoch, const struct simtxn_value *values,
                                 uint32_t count)
{
    struct log *known = &sim->outcomes->logs[log];
    struct transaction *txn = &sim->outcomes->transactions[values[0].transaction];
    if (!txn->wrote[log] || leader_epoch < txn->first_epochs[log]) {
        txn->wrote[log] = true;
        txn->first_epochs[log] = leader_epoch;
    }

    for (uint32_t i = 0; i < count && !sim->loses; i++, offset++) {
        if (offset < 0 || offset >= OFFSETS_MAX || known->values[offset].transaction != 0) {
            sim_fail(sim, "%s-%d: offset %lld is acknowledged twice, or not valid",
                     simtxn_partitions[log].topic, (int)simtxn_partitions[log].index,
                     (long long)offset);
        }
        known->values[offset] = values[i];
        known->end = offset >= known->end ? offset + 1 : known->end;
    }
}

/* True if all running nodes know that a log has begun an epoch with a loss after this one. */
static bool loss_is_known(const struct sim *sim, enum simtxn_log log, int32_t leader_epoch)
{
    bool known = false;
    for (int32_t i = 0; i < sim->node_count; i++) {
        if (sim->nodes[i].broker != NULL) {
            if (sim_node_loss_epoch(&sim->nodes[i], simtxn_partitions[log].topic,
                                    simtxn_partitions[log].index) <= leader_epoch) {
                return false;
            }
            known = true;
        }
    }
    return known;
}

void simtxn_history_commits(struct sim *sim, uint32_t transaction)
{
    struct transaction *txn = &sim->outcomes->transactions[transaction];

    txn->commits = true;
    for (enum simtxn_log log = 0; sim->loses && log < SIMTXN_LOGS; log++) {
        if (txn->wrote[log] && loss_is_known(sim, log, txn->first_epochs[log])) {
            conclude(sim, transaction, STI_OUTCOME_ABORT, "a loss", log, -1);
        }
    }
}

void simtxn_history_told(struct sim *sim, uint32_t transaction, enum sti_outcome outcome)
{
    conclude(sim, transaction, outcome, "its coordinator", 0, -1);
}

/* ---- readers --------------------------------------------------------------------------------- */

void simtxn_range_add(const struct sim *sim, struct simtxn_range *range, const uint8_t *batch,
                      size_t len)
{
    struct sti_batch_iter iter = {0};
    struct sti_record record;
    struct sti_err err;

    int rc = sti_batch_iter_init(&iter, batch, len, 0, &err);
    while (rc == STI_OK && (rc = sti_batch_iter_next(&iter, &record, &err)) == STI_OK) {
        if (range->count == range->room) {
            range->room = 2 * range->room + 1;
            range->records = realloc(range->records, range->room * sizeof *range->records);
        }

        if (range->records == NULL || record.value_len < sizeof range->records->value) {
            sim_fail(sim, "offset %lld has no record of a client", (long long)record.offset);
        }

        range->records[range->count] =
            (struct simtxn_record){.offset = record.offset,
                                   .timestamp_ms = record.timestamp,
                                   .leader_epoch = iter.header.leader_epoch};
        memcpy(&range->records[range->count].value, record.value, sizeof range->records->value);
        range->count += record.offset >= range->from;
    }

    sti_batch_iter_fini(&iter);
    if (rc != STI_E_END) {
        sim_fail(sim, "a batch is broken: %s", err.msg);
    }
}

void simtxn_history_stable(struct sim *sim, enum simtxn_log log, int64_t offset, const char *source)
{
    struct log *known = &sim->outcomes->logs[log];
    for (; known->stable < offset && known->stable < known->end; known->stable++) {
        uint32_t number = known->values[known->stable].transaction;
        if (number != 0 && !sim->outcomes->transactions[number].commits) {
            conclude(sim, number, STI_OUTCOME_ABORT, source, log, known->stable);
        }
    }
}

/* True if a later record, which may be committed, has the key of this one. */
static bool may_be_replaced(const struct simtxn_history *history, int64_t offset)
{
    const struct log *known = &history->logs[SIMTXN_LATEST];
    for (int64_t later = offset + 1; later < known->end; later++) {
        const struct transaction *txn = &history->transactions[known->values[later].transaction];
        if (known->values[later].key == known->values[offset].key && txn->commits &&
            txn->outcome != STI_OUTCOME_ABORT) {
            return true;
        }
    }
    return false;
}

static void check_visible(struct sim *sim, enum simtxn_log log, const struct simtxn_record *record,
                          const char *source)
{
    const struct simtxn_value *value = &record->value;
    if (sim->queues != NULL && value->transaction == 0) {
        return;
    }
    if (!sim->loses || !sim->outcomes->transactions[value->transaction].commits) {
        conclude(sim, value->transaction, STI_OUTCOME_COMMIT, source, log, record->offset);
    }
    if (!sim->loses &&
        memcmp(value, &sim->outcomes->logs[log].values[record->offset], sizeof *value) != 0) {
        sim_fail(sim, "%s has record %u of transaction %u at %s-%d@%lld, which is not its offset",
                 source, value->serial, value->transaction, simtxn_partitions[log].topic,
                 (int)simtxn_partitions[log].index, (long long)record->offset);
    }
}

void simtxn_history_read(struct sim *sim, enum simtxn_log log, const struct simtxn_range *range,
                         const char *source)
{
    const struct log *known = &sim->outcomes->logs[log];
    size_t next = 0;
    for (int64_t offset = range->from; offset < range->to; offset++) {
        if (next < range->count && range->records[next].offset == offset) {
            check_visible(sim, log, &range->records[next++], source);
        } else if (offset < known->end && known->values[offset].transaction != 0 &&
                   (log != SIMTXN_LATEST || !may_be_replaced(sim->outcomes, offset))) {
            conclude(sim, known->values[offset].transaction, STI_OUTCOME_ABORT, source, log,
                     offset);
        }
    }

    if (next < range->count) {
        sim_fail(sim, "%s has offset %lld out of order", source,
                 (long long)range->records[next].offset);
    }
}

/* ---- at the end ------------------------------------------------------------------------------ */

static bool is_committed(const struct simtxn_history *history, const struct simtxn_value *value)
{
    return history->transactions[value->transaction].outcome == STI_OUTCOME_COMMIT;
}

uint32_t simtxn_history_committed_at(const struct sim *sim, enum simtxn_log log, int64_t offset)
{
    const struct simtxn_value *value = &sim->outcomes->logs[log].values[offset];
    return is_committed(sim->outcomes, value) ? value->transaction : 0;
}

void simtxn_history_check_copies(struct sim *sim)
{
    const struct simtxn_history *history = sim->outcomes;
    uint8_t(*copies)[OFFSETS_MAX] = sim_alloc(SIMTXN_INPUTS * sizeof *copies);

    for (enum simtxn_log log = SIMTXN_COPIES; log < SIMTXN_LATEST; log++) {
        for (int64_t offset = 0; offset < history->logs[log].end; offset++) {
            const struct simtxn_value *value = &history->logs[log].values[offset];
            if (is_committed(history, value)) {
                copies[value->source_log][value->source]++;
            }
        }
    }

    for (enum simtxn_log log = SIMTXN_ORDERS; log < SIMTXN_COPIES; log++) {
        for (int64_t offset = 0; offset < history->logs[log].end; offset++) {
            if (copies[log][offset] != is_committed(history, &history->logs[log].values[offset])) {
                sim_fail(sim, "%s-%d@%lld was copied %u times", simtxn_partitions[log].topic,
                         (int)simtxn_partitions[log].index, (long long)offset, copies[log][offset]);
            }
        }
    }

    free(copies);
}

uint32_t simtxn_history_count(const struct sim *sim, enum sti_outcome outcome)
{
    uint32_t count = 0;
    for (uint32_t i = 1; i <= sim->outcomes->count; i++) {
        count += sim->outcomes->transactions[i].outcome == outcome;
    }
    return count;
}
