/* clients.c -- the clients of the scenario --transactions.
 *
 *     writers   write random transactions; one is a zombie that takes the ids of the others
 *     copiers   form a group, and copy each record of SIM_TOPIC once
 *     readers   read committed records, and sometimes go back
 *     operator  deletes records, and aborts transactions
 *
 * With --queues there are fewer writers, and the clients of queues/ replace the copiers and
 * readers.
 *
 * A producer follows the rules of broker_transactions.h, in the old or the new protocol. It may
 * also give up after any error, stall for longer than its timeout, or crash.
 */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "streamit/engine.h"
#include "txn.h"

enum {
    WRITERS = 4,
    QUEUE_WRITERS = 2,
    COPIERS = 2,
    BATCHES_MAX = 5,
    RECORDS_MAX = 3,
    KEYS = 32,
    THINK_US_MAX = 100000,
    STALL_US_MAX = 3000000,
    TIMEOUT_MS_MIN = 300,
    TIMEOUT_MS_MAX = 6000,
    ABORT_ODDS = 4,
    IMPATIENT_ODDS = 4,
    STALL_ODDS = 50,
    FREEZE_ODDS = 8,
    CRASH_ODDS = 40,
    REWIND_ODDS = 10
};

struct client {
    struct sti_task task;
    void (*run)(struct client *client);
    struct sim *sim;
    unsigned number;
    struct simtxn_link link;
    bool done; /* for a reader: its last pass over a tiered log has begun */
    /* readers only */
    bool hurries;
    int64_t read_end; /* of that pass */
    /* producers only */
    struct sti_transaction producer;
    int32_t sequences[SIMTXN_LOGS];
    bool must_init;
    uint32_t transaction, serial;
    bool impatient; /* it gives this transaction up after any error */
    bool added[SIMTXN_LOGS];
};

/* A member of the group. One task polls, and the other copies. */
struct copier {
    struct client copies, polls;
    struct simtxn_member member;
    int32_t busy;  /* the partition that it is copying, and does not release; or -1 */
    unsigned life; /* grows when it loses its membership */
    bool frozen;   /* it does not poll */
};

struct simtxn_clients {
    struct client operator, writers[WRITERS], readers[SIMTXN_LOGS];
    struct copier copiers[COPIERS];
    int64_t copied[SIMTXN_INPUTS]; /* an offset at which a copier has found nothing to copy */
    bool created, finish;
};

static const char *const ids[] = {"w0", "w1", "w2", "c0", "c1"};

/* True with probability 1 / `odds`, while the clients misbehave. */
static bool misbehaves(const struct client *c, uint64_t odds)
{
    return !c->sim->simtxn_clients->finish && sim_chance(c->sim, odds);
}

/* ---- producers ------------------------------------------------------------------------------- */

static bool is_old(const struct client *c)
{
    return (c->producer.flags & STI_TRANSACTION_EXPLICIT) != 0;
}

static bool is_retriable(int status)
{
    return (sti_status_traits(status) & STI_TRAIT_RETRIABLE) != 0 ||
           status == STI_E_UNKNOWN_TOPIC || status == STI_E_POISONED || status == STI_E_DATA_LOSS;
}

static bool retries(const struct client *c, int status)
{
    return !c->impatient && is_retriable(status);
}

/* Continue as a new process, which does not know the open transaction. */
static void crash(struct client *c)
{
    c->producer.producer_id = c->producer.epoch = -1;
    c->producer.flags = sim_chance(c->sim, 2) ? STI_TRANSACTION_EXPLICIT : 0;
    c->must_init = true;
}

static void init(struct client *c)
{
    while (c->must_init) {
        uint32_t timeout_ms =
            TIMEOUT_MS_MIN + (uint32_t)sim_random(c->sim, TIMEOUT_MS_MAX - TIMEOUT_MS_MIN);

        int rc = simtxn_coordinate(&c->link, STI_TRANSACTION_INIT, &c->producer, timeout_ms);
        if (rc == STI_OK) {
            memset(c->sequences, 0, sizeof c->sequences);
            c->must_init = false;
        } else if (!is_retriable(rc)) {
            crash(c);
            simtxn_sleep(c->sim, THINK_US_MAX);
        }
    }
}

static void begin(struct client *c)
{
    init(c);
    c->transaction = simtxn_history_begin(c->sim);
    c->serial = 0;
    c->impatient = misbehaves(c, IMPATIENT_ODDS);
    memset(c->added, 0, sizeof c->added);
    sim_note(c->sim, "%s begins transaction %u in the %s protocol", c->link.name, c->transaction,
             is_old(c) ? "old" : "new");
}

/* In the old protocol, add a log or the group to the transaction. */
static int add(struct client *c, int operation, enum simtxn_log log)
{
    int rc = STI_OK;
    while (is_old(c) &&
           retries(c, rc = simtxn_coordinate(&c->link, operation, &c->producer, log))) {
    }
    return rc;
}

static int send_batch(struct client *c, enum simtxn_log log, struct simtxn_value *values,
                      uint32_t count)
{
    int rc = c->added[log] ? STI_OK : add(c, STI_TRANSACTION_ADD, log);
    bool breaks = c->link.breaks;

    if (rc != STI_OK) {
        return rc;
    }

    c->added[log] = true;
    for (uint32_t i = 0; i < count; i++) {
        values[i].transaction = c->transaction;
        values[i].serial = c->serial++;
    }

    /* After an eviction, a duplicate of the old protocol can be stored in a later transaction. */
    c->link.breaks = breaks && !(is_old(c) && c->sim->tight);

    do {
        rc = simtxn_produce(&c->link, &c->producer, log, c->sequences[log], values, count);
    } while (retries(c, rc));

    c->link.breaks = breaks;

    /* In a cluster, a leader that was replaced may lack the last batches. */
    if (rc == STI_E_OUT_OF_ORDER_SEQUENCE && !is_old(c) && c->sim->node_count == 1) {
        sim_fail(c->sim, "the sequence of %s is forgotten during a transaction", c->link.name);
    }

    c->sequences[log] += (int32_t)count;
    if (misbehaves(c, STALL_ODDS)) {
        simtxn_sleep(c->sim, STALL_US_MAX);
    }
    return rc;
}

/* End the transaction. @param status  of its last call  @return true if it is known as committed */
static bool end(struct client *c, int status, bool commit)
{
    int rc, attempts = 0;

    commit = commit && status == STI_OK;
    if (misbehaves(c, CRASH_ODDS)) {
        crash(c);
    }

    /* In the old protocol, only a new epoch stops the calls that are still on their way. */
    if (c->must_init || (status != STI_OK && is_old(c))) {
        c->must_init = true;
        return false;
    }

    if (commit) {
        simtxn_history_commits(c->sim, c->transaction);
    }

    do {
        rc = simtxn_coordinate(&c->link, STI_TRANSACTION_END, &c->producer, commit);
        attempts++;
    } while (retries(c, rc));

    /* A commit that is FENCED may have succeeded in an earlier attempt. */
    if (rc == STI_OK || rc == STI_E_MUST_ABORT || (rc == STI_E_FENCED && attempts == 1)) {
        simtxn_history_told(c->sim, c->transaction,
                            commit && rc == STI_OK ? STI_OUTCOME_COMMIT : STI_OUTCOME_ABORT);
    }
    if (!c->sim->loses && (rc == STI_E_MUST_ABORT || rc == STI_E_NO_TRANSACTION)) {
        sim_fail(c->sim, "%s cannot end transaction %u: %s", c->link.name, c->transaction,
                 sti_status_name(rc));
    }

    c->must_init = rc != STI_OK;
    if (!is_old(c)) {
        memset(c->sequences, 0, sizeof c->sequences);
    }
    return commit && rc == STI_OK;
}

/* ---- writers --------------------------------------------------------------------------------- */

static bool write_transaction(struct client *c)
{
    static const enum simtxn_log logs[] = {SIMTXN_ORDERS, SIMTXN_ORDERS + 1, SIMTXN_LATEST,
                                           SIMTXN_LATEST, SIMTXN_RECENT};
    uint64_t batches = 1 + sim_random(c->sim, BATCHES_MAX);
    int rc = STI_OK;

    begin(c);
    for (uint64_t i = 0; rc == STI_OK && i < batches; i++) {
        struct simtxn_value values[RECORDS_MAX] = {{0}};
        for (int k = 0; k < RECORDS_MAX; k++) { /* some keys are rare */
            values[k].key = (uint16_t)sim_random(c->sim, 1 + sim_random(c->sim, KEYS));
        }
        enum simtxn_log log = logs[sim_random(c->sim, i == 0 ? SIMTXN_INPUTS : countof(logs))];
        rc = send_batch(c, log, values, 1 + (uint32_t)sim_random(c->sim, RECORDS_MAX));
    }

    return end(c, rc, !misbehaves(c, ABORT_ODDS));
}

/* A writer ends with a commit after the last fault. */
static void writer_run(struct client *c)
{
    c->producer.id = ids[c->number];
    crash(c);

    while (!c->done) {
        bool last = c->sim->simtxn_clients->finish;
        c->link.breaks = !last;
        c->done = write_transaction(c) && last;
        simtxn_sleep(c->sim, c->sim->queues != NULL  ? 5 * THINK_US_MAX
                             : sim_chance(c->sim, 2) ? THINK_US_MAX
                                                     : 1);
    }
}

/* The zombie leaves its last transaction open, under an id that nobody else uses. */
static void zombie_run(struct client *c)
{
    struct simtxn_value value = {0};

    c->link.breaks = true;
    while (!c->sim->simtxn_clients->finish) {
        c->producer.id = ids[sim_random(c->sim, countof(ids))];
        crash(c);
        (void)write_transaction(c);
        simtxn_sleep(c->sim, STALL_US_MAX);
    }

    c->producer.id = "dead";
    crash(c);
    begin(c);
    (void)send_batch(c, SIMTXN_ORDERS, &value, 1);
    c->done = true;
}

/* ---- copiers --------------------------------------------------------------------------------- */

static void leave(struct copier *copier)
{
    copier->member = (struct simtxn_member){.epoch = 0};
    copier->busy = -1;
    copier->life++;
}

static void polls_run(struct client *c)
{
    struct copier *copier = STI_CONTAINER_OF(c, struct copier, polls);
    for (struct simtxn_member *member = &copier->member;;) {
        struct simtxn_member response = *member;
        unsigned life = copier->life;

        if (copier->frozen) {
            simtxn_sleep(c->sim, THINK_US_MAX);
            continue;
        }

        if (copier->busy >= 0) {
            response.reads[copier->busy] = true;
        }

        int rc = simtxn_poll(&c->link, &response);
        if (rc == STI_E_UNKNOWN_MEMBER && life == copier->life) {
            leave(copier);
        }
        if (rc != STI_OK || life != copier->life) {
            continue;
        }

        memcpy(member->id, response.id, sizeof member->id);
        member->epoch = response.epoch;

        for (int32_t p = 0; p < SIMTXN_INPUTS && !response.unchanged; p++) {
            if (response.reads[p] && !member->reads[p] && copier->busy != p) {
                sim_note(c->sim, "%s has partition %d from offset %lld on", c->link.name, (int)p,
                         (long long)response.positions[p].offset);
                member->positions[p] = response.positions[p];
            }
            member->reads[p] = response.reads[p];
        }
    }
}

/* Copy some records in one transaction. @return true if it is known as committed */
static bool copy_records(struct copier *copier, const struct simtxn_member *member, int32_t p,
                         const struct simtxn_fetched *fetched, struct simtxn_position *next)
{
    struct client *c = &copier->copies;
    uint32_t count = (uint32_t)fetched->range.count;

    *next = fetched->next;
    struct simtxn_value *all = sim_alloc(count * sizeof *all);

    for (uint32_t i = 0; i < count; i++) {
        all[i] = (struct simtxn_value){.source = (uint32_t)fetched->range.records[i].offset,
                                       .source_log = (uint16_t)p};
    }

    begin(c);
    uint32_t first = 1 + (uint32_t)sim_random(c->sim, count);
    int rc = send_batch(c, SIMTXN_COPIES, all, first);
    if (rc == STI_OK && first < count) {
        rc = send_batch(c, SIMTXN_COPIES + 1, all + first, count - first);
    }

    free(all);
    if (rc == STI_OK && (rc = add(c, STI_TRANSACTION_ADD_GROUP, 0)) == STI_OK) {
        do {
            rc = simtxn_commit_offset(&c->link, &c->producer, member, p, *next);
        } while (retries(c, rc));
    }

    if (misbehaves(c, FREEZE_ODDS)) { /* the group continues without it */
        copier->frozen = true;
        simtxn_sleep(c->sim, STALL_US_MAX);
        copier->frozen = false;
    }

    return end(c, rc, !misbehaves(c, 2 * ABORT_ODDS));
}

/* Copy from one partition. @return the next position; its offset is -1 after a failure */
static struct simtxn_position copy_partition(struct copier *copier, int32_t p)
{
    struct client *c = &copier->copies;
    const struct simtxn_member member = copier->member;
    struct simtxn_position at = member.positions[p];
    const struct simtxn_fetched *fetched;

    if ((at.offset < 0 && simtxn_read_offset(&c->link, p, &at) != STI_OK) ||
        simtxn_fetch(&c->link, (enum simtxn_log)(SIMTXN_ORDERS + p), at, &fetched) != STI_OK) {
        return at;
    }

    if (fetched->range.count == 0) {
        c->sim->simtxn_clients->copied[p] = fetched->next.offset;
        return fetched->next;
    }

    if (!copy_records(copier, &member, p, fetched, &at)) {
        at.offset = -1;
    }

    init(c); /* ends a transaction with an unknown outcome */
    return at;
}

static void copies_run(struct client *c)
{
    struct copier *copier = STI_CONTAINER_OF(c, struct copier, copies);

    c->producer.id = ids[WRITERS - 1 + c->number];
    crash(c);

    for (;;) {
        int32_t p = (int32_t)sim_random(c->sim, SIMTXN_INPUTS);
        unsigned life = copier->life;
        c->link.breaks = !c->sim->simtxn_clients->finish;

        if (copier->member.reads[p]) {
            copier->busy = p;
            struct simtxn_position next = copy_partition(copier, p);
            copier->busy = -1;
            if (life == copier->life) {
                copier->member.positions[p] = next;
            }
        }
        simtxn_sleep(c->sim, THINK_US_MAX);
    }
}

/* ---- readers and the operator ---------------------------------------------------------------- */

static void reader_run(struct client *c)
{
    struct sim *sim = c->sim;
    struct simtxn_fetched last = {.next.last_epoch = -1};
    struct simtxn_position at = last.next;
    for (const struct simtxn_fetched *fetched;; simtxn_sleep(sim, c->hurries ? 1 : THINK_US_MAX)) {
        /* The check of the replicas does not see the records that only the store has. */
        if (sim->simtxn_clients->finish && !c->done &&
            sim_is_tiered(sim, simtxn_partitions[c->number].topic)) {
            c->done = true;
            at = (struct simtxn_position){0, -1};
        }

        if (simtxn_fetch(&c->link, (enum simtxn_log)c->number, at, &fetched) != STI_OK) {
            continue;
        }

        /* A power failure of the only node may lose markers that were not acknowledged. */
        bool continues =
            fetched->leader_epoch == last.leader_epoch || (sim->node_count > 1 && !sim->loses);

        /* The offset is at least the log start, which a deletion raises before it is confirmed. */
        bool has_lost_deletion = fetched->leader_epoch != last.leader_epoch &&
                                 last.last_stable == last.log_start &&
                                 fetched->log_start < last.log_start;
        if (continues && !has_lost_deletion && fetched->high_watermark >= last.high_watermark &&
            fetched->last_stable >= 0 && fetched->last_stable < last.last_stable) {
            sim_fail(sim, "%s: the last stable offset goes back from %lld to %lld", c->link.name,
                     (long long)last.last_stable, (long long)fetched->last_stable);
        }

        last = fetched->last_stable >= 0 ? *fetched : last;
        c->hurries = c->done && fetched->next.offset > at.offset;
        at = fetched->next;
        c->read_end = c->done ? at.offset : 0;

        if (misbehaves(c, REWIND_ODDS)) {
            at = (struct simtxn_position){(int64_t)sim_random(sim, (uint64_t)at.offset + 1), -1};
        }
    }
}

static void create_topics(struct client *c)
{
    const struct sim *sim = c->sim;
    const char *producers = sim->tight ? "2" : "100", *unclean = sim->loses ? "true" : "false";
    const char *in_sync = sim->loses || sim->node_count == 1 ? "1" : "2";

    /* With --queues, only the logs that the group reads lose records. NULL ends a list early. */
    const char *flush = sim->queues != NULL && sim->loses ? "flush.policy" : NULL;
    static const char *const dead_letters[] = {"flush.policy", "commit", NULL};
#define COMMON                                                                                     \
    "producers.per.partition.max", producers, "unclean.leader.election.enable", unclean,           \
        "min.insync.replicas", in_sync, "segment.bytes", "16k"
    const char *const plain[] = {COMMON, flush, "onroll", NULL};
    const char *const latest[] = {COMMON,    "cleanup.policy",
                                  "compact", "delete.retention.ms",
                                  "0",       "min.cleanable.dirty.ratio",
                                  "0.01",    flush,
                                  "onroll",  NULL};
    const char *const recent[] = {COMMON, "retention.bytes", "1", flush, "onroll", NULL};
#undef COMMON
    while (simtxn_create_topic(&c->link, SIM_TOPIC, SIMTXN_INPUTS, plain) != STI_OK ||
           simtxn_create_topic(&c->link, SIM_COPIES, SIMTXN_LATEST - SIMTXN_COPIES,
                               sim->queues != NULL ? dead_letters : plain) != STI_OK ||
           simtxn_create_topic(&c->link, SIM_LATEST, 1, latest) != STI_OK ||
           simtxn_create_topic(&c->link, SIM_RECENT, 1, recent) != STI_OK) {
    }
}

static void operator_run(struct client *c)
{
    struct simtxn_clients *clients = c->sim->simtxn_clients;

    create_topics(c);
    clients->created = true;

    while (!clients->finish) {
        struct sti_transaction victim = {.id = ids[sim_random(c->sim, countof(ids))]};
        simtxn_sleep(c->sim, STALL_US_MAX / 2);
        (void)(sim_chance(c->sim, 2)
                   ? simtxn_delete(&c->link)
                   : simtxn_coordinate(&c->link, STI_TRANSACTION_ABORT, &victim, 0));
    }
}

/* ---- entry points ---------------------------------------------------------------------------- */

static void on_start(struct sti_task *task)
{
    struct client *c = STI_CONTAINER_OF(task, struct client, task);
    c->run(c);
}

static void start(struct sim *sim, struct client *c, const char *role, unsigned number,
                  void (*run)(struct client *client))
{
    *c = (struct client){.task.run = on_start, .run = run, .sim = sim, .number = number};
    simtxn_link_init(&c->link, sim, role, number);
    sim->host->post(sim->host->ctx, &c->task);
}

static unsigned writer_count(const struct sim *sim)
{
    return sim->queues != NULL ? QUEUE_WRITERS : WRITERS;
}

void sim_transactions_start(struct sim *sim)
{
    struct simtxn_clients *clients = sim->simtxn_clients = sim_alloc(sizeof *clients);

    simtxn_history_init(sim);
    simtxn_disturb(sim);
    start(sim, &clients->operator, "operator", 0, operator_run);

    for (int i = 0; !clients->created; i++) {
        if (i == SIMTXN_CREATE_S * 100) {
            sim_fail(sim, "the topics could not be created within %d s", SIMTXN_CREATE_S);
        }
        virtual_host_run(sim->vh, 10000);
    }

    for (unsigned i = 0; i < writer_count(sim); i++) {
        start(sim, &clients->writers[i], "writer", i, i < WRITERS - 1 ? writer_run : zombie_run);
    }

    if (sim->queues != NULL) {
        sim_queues_start(sim);
        return;
    }

    for (unsigned i = 0; i < SIMTXN_LOGS; i++) {
        start(sim, &clients->readers[i], "reader", i, reader_run);
    }

    for (unsigned i = 0; i < COPIERS; i++) {
        leave(&clients->copiers[i]);
        start(sim, &clients->copiers[i].polls, "member", i, polls_run);
        start(sim, &clients->copiers[i].copies, "copier", i, copies_run);
    }
}

void sim_transactions_finish(struct sim *sim)
{
    sim->simtxn_clients->finish = true;
    if (sim->queues != NULL) {
        sim_queues_finish(sim);
    }
}

bool simtxn_writers_done(const struct sim *sim)
{
    for (unsigned i = 0; i < writer_count(sim); i++) {
        if (!sim->simtxn_clients->writers[i].done) {
            return false;
        }
    }
    return true;
}

const char *sim_transactions_problem(const struct sim *sim, bool tell)
{
    const struct simtxn_clients *clients = sim->simtxn_clients;
    if (!simtxn_writers_done(sim)) {
        return "a producer cannot commit";
    }
    if (!simtxn_replicas_settled(sim, tell)) {
        return "a transaction is open, or the replicas differ";
    }
    if (sim->queues != NULL) {
        return sim_queues_problem(sim);
    }

    for (int32_t p = 0; p < SIMTXN_INPUTS; p++) {
        if (clients->copied[p] != simtxn_replicas_end(sim, (enum simtxn_log)(SIMTXN_ORDERS + p))) {
            return "the group has not copied all records";
        }
        if (sim->tiered && clients->readers[p].read_end != clients->copied[p]) {
            return "a reader has not read all records from the store";
        }
    }

    return NULL;
}

int64_t sim_transactions_check(struct sim *sim)
{
    simtxn_replicas_check(sim);
    if (sim->queues == NULL) {
        simtxn_history_check_copies(sim);
    }
    return simtxn_history_count(sim, STI_OUTCOME_COMMIT);
}
