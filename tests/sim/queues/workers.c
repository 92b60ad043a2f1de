/* workers.c -- the workers of the queue group, and the part that a transport plays for them.
 *
 * A worker has a session at each node, and uses one after the other. Until the last fault it also
 * releases, rejects, renews and keeps records, pauses for longer than a lock lasts, and crashes. No
 * worker accepts a poisoned record until then. Some responses cannot be sent, and are returned.
 */
#include <stdcountof.h>
#include <stdlib.h>

#include "queues.h"
#include "streamit/engine.h"

enum {
    RECORDS_MAX = 12,
    BYTES_MAX = 8000,
    WAIT_MS_MAX = 300,
    THINK_US_MAX = 40000,
    IDLE_US_MAX = 200000,
    PAUSE_US_MAX = 2500000,
    HEARTBEAT_US_MAX = 2000000,
    HANGUP_US_MAX = 100000,
    POISON_ODDS = 24,
    PAUSE_ODDS = 30,
    CRASH_ODDS = 50,
    BREAK_ODDS = 3,
    RETURN_ODDS = 20,
    WANDER_ODDS = 10
};

struct worker {
    struct simtxn_link *link;
    int32_t member_epoch;
    uint64_t heartbeat_us; /* when the next one is due */
    struct simqueue_session *sessions[SIM_NODES_MAX];
};

/* One queue_call. It is the `more` of a struct simtxn_call. */
struct simqueue_exchange {
    struct sti_queue_call args;
    struct simqueue_session *session;
    struct sti_queue_row rows[SIMTXN_LOGS], *listed[SIMTXN_LOGS];
    int32_t hints[SIMTXN_LOGS]; /* after an error: the leader, or -1; else 0 */
    size_t count;
    struct simqueue_held *sent; /* behind `acks` */
    struct sti_queue_ack acks[];
};

/* ---- sessions, on their node ----------------------------------------------------------------- */

static void session_end(struct simqueue_session *session)
{
    struct sti_queue_session *opened = session->opened;

    session->ended = true;
    if (session->exchange != NULL) {
        sim_broker->queue_cancel(session->node->broker, &session->exchange->args);
    } else if (opened != NULL) {
        session->opened = NULL;
        sim_broker->queue_close(session->node->broker, opened);
    }
}

static void on_hangup(struct sti_task *task)
{
    session_end(STI_CONTAINER_OF(task, struct simqueue_session, hangup.task));
}

void sim_queues_disconnect(const struct sim_node *node)
{
    struct sim_queues *queues = node->sim->queues;

    queues->stopped[node->id - 1] = node->process;
    for (struct simqueue_session *session = queues->sessions; session != NULL;
         session = session->next) {
        while (session->process == node->process && session->opened != NULL) {
            session_end(session);
            simtxn_sleep(node->sim, THINK_US_MAX);
        }
    }
}

static int64_t order_of(const struct simqueue_record *record)
{
    return (int64_t)record->log * SIMQUEUE_OFFSETS_MAX + record->is.offset;
}

/* Add a delivery to a session, in place of an earlier one of its offset. */
static void hold(struct simqueue_session *session, struct simqueue_held held)
{
    size_t at = 0;
    while (at < session->held_count && order_of(session->held[at].record) < order_of(held.record)) {
        at++;
    }

    if (at == session->held_count || order_of(session->held[at].record) != order_of(held.record)) {
        session->held = realloc(session->held, (session->held_count + 1) * sizeof held);
        if (session->held == NULL) {
            abort();
        }
        memmove(&session->held[at + 1], &session->held[at],
                (session->held_count++ - at) * sizeof held);
    }
    session->held[at] = held;
}

/* Find a locked offset in a response, and check that it is committed. @return false for a gap */
static bool record_read(struct sim *sim, enum simtxn_log log, const struct sti_fetch_row *row,
                        struct simtxn_record *is)
{
    struct simtxn_range range = {.from = is->offset, .to = is->offset + 1};
    struct sti_batch_header header;

    for (const struct sti_slice *s = row->slices; s < row->slices + row->slice_count; s++) {
        for (size_t at = 0; at < s->len; at += (size_t)header.total_len) {
            if (sti_batch_header_decode(s->data + at, s->len - at, &header, NULL) != STI_OK) {
                sim_fail(sim, "a worker gets a broken batch");
            }

            if (header.base_offset <= is->offset && is->offset <= sti_batch_last_offset(&header) &&
                (header.attributes & STI_BATCH_CONTROL) == 0 && header.record_count > 0) {
                is->leader_epoch = header.leader_epoch;
                simtxn_range_add(sim, &range, s->data + at, s->len - at);
            }
        }
    }

    bool found = range.count > 0 && range.records[0].offset == is->offset;
    if (is->leader_epoch < 0 || (!found && log != SIMTXN_LATEST)) {
        sim_fail(sim, "%s-%d@%lld is locked, and the response has no such record",
                 simtxn_partitions[log].topic, (int)row->partition, (long long)is->offset);
    }

    *is = found ? range.records[0] : *is;
    range.count = found;
    simtxn_history_read(sim, log, &range, "a delivery");
    free(range.records);
    return found;
}

/* Check the locks of one partition, and hold or return them. @return their number */
static int64_t delivery_take(struct simtxn_call *call, uint32_t index)
{
    struct sim *sim = call->sim;
    struct simqueue_exchange *x = call->more;
    const struct sti_fetch_row *row = x->args.fetched[index];
    const struct sti_queue_delivery *delivery = &x->args.deliveries[index];
    enum simtxn_log log = simqueue_log_of(sim, row->topic_id, row->partition);
    bool returns = x->session->ended || simqueue_misbehaves(sim, RETURN_ODDS);
    int64_t count = 0;

    if (row->status != STI_OK) {
        sim_note(sim, "%s: node %d: %s-%d: %s %s", call->request.client_id, (int)call->node->id,
                 simtxn_partitions[log].topic, (int)row->partition, sti_status_name(row->status),
                 row->err.msg);
        x->hints[log] = row->leader_hint > 0 ? row->leader_hint : -1;
    }

    for (uint32_t i = 0; i < delivery->lock_count; i++) {
        const struct sti_queue_lock *lock = &delivery->locks[i];
        sim_note(sim, "%s: node %d locks %s-%d@%lld to %lld, delivery %d%s",
                 call->request.client_id, (int)call->node->id, simtxn_partitions[log].topic,
                 (int)row->partition, (long long)lock->first, (long long)lock->last,
                 (int)lock->delivery_count, returns ? ", returned" : "");

        if (lock->delivery_count >= (int32_t)sim->queues->count_limit &&
            (delivery->lock_count > 1 || lock->last > lock->first)) {
            sim_fail(sim, "delivery %d of a record is not alone", (int)lock->delivery_count);
        }

        for (int64_t offset = lock->first; offset <= lock->last; offset++, count++) {
            struct simtxn_record is = {.offset = offset, .leader_epoch = -1};
            struct simqueue_held held = {.is_gap = !record_read(sim, log, row, &is)};
            held.record = simqueue_history_delivered(x->session, log, &is, lock->delivery_count,
                                                     call->request.received_us);

            if (returns) {
                simqueue_history_returned(x->session, held.record);
            } else {
                hold(x->session, held);
            }
        }
    }

    for (uint32_t i = 0; i < row->slice_count; i++) {
        sti_slice_release(&x->args.fetched[index]->slices[i]);
    }

    if (returns && count > 0) {
        sim_broker->queue_return(call->node->broker, x->session->opened, index);
    }
    return count;
}

static void exchange_done(struct sti_queue_call *args)
{
    struct simtxn_call *call = args->user;
    struct simqueue_exchange *x = call->more;
    int64_t count = 0;
    for (const struct simqueue_held *held = x->sent; held < x->sent + x->count; held++) {
        enum simtxn_log log = held->record->log;
        int status = args->status == STI_OK ? x->rows[log].status : STI_E_PRECONDITION;
        sim_note(call->sim, "%s: node %d answers type %d for %s-%d@%lld: %s",
                 call->request.client_id, (int)call->node->id, (int)held->type,
                 simtxn_partitions[log].topic, (int)simtxn_partitions[log].index,
                 (long long)held->record->is.offset, sti_status_name(status));
        simqueue_history_acknowledged(x->session, held, status, call->request.received_us);

        if (status == STI_OK ? held->type == STI_QUEUE_RENEW : status == STI_E_TIMED_OUT) {
            hold(x->session, *held);
        }
    }

    for (uint32_t i = 0; i < args->fetched_count; i++) {
        count += delivery_take(call, i);
    }

    if (count > args->max_records &&
        (args->max_records == 0 || (args->flags & STI_QUEUE_RECORD_LIMIT) != 0)) {
        sim_fail(call->sim, "a worker asks for %u records, and gets %lld", args->max_records,
                 (long long)count);
    }

    x->session->exchange = NULL;
    if (x->session->ended) {
        session_end(x->session);
    }
    simtxn_call_respond(call, args->status, -1, &args->err);
}

static int exchange_send(struct simtxn_call *call, void *broker)
{
    struct simqueue_exchange *x = call->more;
    struct simqueue_session *session = x->session;
    int rc = STI_OK;

    if (session->ended || call->sim->queues->stopped[call->node->id - 1] == session->process) {
        return STI_E_CONNECTION_LOST;
    }
    if (session->opened == NULL) {
        rc = sim_broker->queue_open(broker, &call->request, SIMQUEUE_GROUP, &session->opened,
                                    &call->err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    for (size_t i = 0; i < x->count; i++) {
        simqueue_history_acknowledges(session, &x->sent[i]);
    }

    session->exchange = x;
    x->args.session = session->opened;

    rc = sim_broker->queue_call(broker, &x->args, &x->args.err);
    if (rc != STI_OK) {
        x->args.status = rc;
        exchange_done(&x->args);
    }

    return STI_OK;
}

/* ---- records --------------------------------------------------------------------------------- */

static struct simqueue_session *session_get(struct worker *w, struct sim_node *node)
{
    struct sim_queues *queues = node->sim->queues;
    struct simqueue_session **session = &w->sessions[node->id - 1];
    if (*session == NULL || (*session)->process != node->process) {
        *session = sim_alloc(sizeof **session);
        **session = (struct simqueue_session){.hangup.task.run = on_hangup,
                                              .next = queues->sessions,
                                              .node = node,
                                              .process = node->process,
                                              .connection = w->link->connection};
        queues->sessions = *session;
    }
    return *session;
}

static void hang_up(struct worker *w, const struct sim_node *node)
{
    struct simqueue_session *session = w->sessions[node->id - 1];
    if (session != NULL && session->process != NULL && session->process == node->process) {
        const struct sti_host *host = virtual_node_host(session->process, "clients");
        host->timer_arm(host->ctx, &session->hangup,
                        sti_now_us(host) + sim_random(node->sim, HANGUP_US_MAX));
    }
    w->sessions[node->id - 1] = NULL;
}

/* Return a record of a session that another one has locked since, or NULL. */
static const struct simqueue_record *taken_from(const struct simqueue_session *session)
{
    for (size_t i = 0; i < session->held_count; i++) {
        const struct simqueue_lock *lock = &session->held[i].record->locks[session->node->id - 1];
        if (lock->holder != NULL && lock->holder != session && !lock->ending) {
            return session->held[i].record;
        }
    }
    return NULL;
}

/* Pause with the locks of all sessions. Wake up at the worst time: when another worker has one. */
static void stall(const struct worker *w)
{
    const struct sim *sim = w->link->sim;
    uint64_t until_us = sti_now_us(sim->host) + sim_random(sim, PAUSE_US_MAX);
    for (; sti_now_us(sim->host) < until_us; simtxn_sleep(sim, THINK_US_MAX)) {
        for (int32_t i = 0; i < sim->node_count; i++) {
            if (w->sessions[i] != NULL && taken_from(w->sessions[i]) != NULL) {
                return;
            }
        }
    }
}

/* Choose the acknowledgement of a record. @return false if the worker keeps it for now */
static bool decide(const struct sim *sim, struct simqueue_held *held)
{
    bool poisoned = !sim->queues->finish && held->record->is.offset % POISON_ODDS == 1;

    held->type = held->is_gap                               ? STI_QUEUE_GAP
                 : poisoned || simqueue_misbehaves(sim, 10) ? STI_QUEUE_RELEASE
                 : simqueue_misbehaves(sim, 25)             ? STI_QUEUE_REJECT
                 : simqueue_misbehaves(sim, 15)             ? STI_QUEUE_RENEW
                                                            : STI_QUEUE_ACCEPT;
    return !simqueue_misbehaves(sim, 15);
}

/* Move the records that the worker acknowledges now from its session to a new exchange. */
static struct simqueue_exchange *exchange_new(const struct sim *sim,
                                              struct simqueue_session *session)
{
    size_t room = session->held_count, ack_count = 0;
    struct simqueue_exchange *x = sim_alloc(sizeof *x + room * (sizeof *x->acks + sizeof *x->sent));

    /* Such a record is released alone, so that no other one causes the refusal. */
    const struct simqueue_record *taken = simqueue_misbehaves(sim, 2) ? taken_from(session) : NULL;

    x->session = session;
    x->sent = (struct simqueue_held *)(void *)&x->acks[room];
    session->held_count = 0;

    for (size_t i = 0; i < room; i++) {
        struct simqueue_held held = session->held[i];
        struct sti_queue_row *row = &x->rows[held.record->log];
        int64_t offset = held.record->is.offset;

        held.type = STI_QUEUE_RELEASE;
        if (taken != NULL ? held.record != taken : !decide(sim, &held)) {
            session->held[session->held_count++] = held;
            continue;
        }

        x->sent[x->count++] = held;
        struct sti_queue_ack *last = row->ack_count > 0 ? &x->acks[ack_count - 1] : NULL;
        if (last != NULL && last->last + 1 == offset && last->type == (int32_t)held.type) {
            last->last = offset;
            continue;
        }

        row->acks = row->ack_count++ == 0 ? &x->acks[ack_count] : row->acks;
        x->acks[ack_count++] =
            (struct sti_queue_ack){.first = offset, .last = offset, .type = (int32_t)held.type};
    }

    return x;
}

/* Acknowledge and fetch at the presumed leader of a log. @return true if it holds records there */
static bool exchange(struct worker *w, enum simtxn_log wanted)
{
    struct simtxn_link *link = w->link;
    struct sim *sim = link->sim;
    struct simtxn_call *call = simtxn_call_new(link, wanted, exchange_send);
    struct simqueue_session *session = session_get(w, call->node);
    struct simqueue_exchange *x = call->more = exchange_new(sim, session);

    call->request.connection = session->connection;
    x->args = (struct sti_queue_call){.struct_size = sizeof x->args,
                                      .request = &call->request,
                                      .rows = x->listed,
                                      .done = exchange_done,
                                      .user = call};
    x->args.flags = sim_chance(sim, 2) ? STI_QUEUE_RECORD_LIMIT : 0;
    x->args.max_records = (uint32_t)sim_random(sim, RECORDS_MAX + 1);
    x->args.max_bytes = 1 + (uint32_t)sim_random(sim, BYTES_MAX);
    x->args.max_wait_ms = sim_chance(sim, 4) ? 0 : (uint32_t)sim_random(sim, WAIT_MS_MAX);

    for (enum simtxn_log log = 0; log < SIMTXN_LOGS; log = simqueue_next(log)) {
        struct sti_queue_row *row = &x->rows[log];
        bool reads = link->targets[log] == link->targets[wanted];
        row->struct_size = sizeof *row;
        row->partition = simtxn_partitions[log].index;
        memcpy(row->topic_id, sim->queues->logs[log].topic_id, sizeof row->topic_id);

        if (reads != session->reads[log]) {
            row->flags = reads ? STI_QUEUE_ROW_ADD : STI_QUEUE_ROW_FORGET;
            session->reads[log] = reads;
        }

        if (row->flags != 0 || row->ack_count > 0) {
            x->listed[x->args.row_count++] = row;
        }
    }

    link->breaks = simqueue_misbehaves(sim, BREAK_ODDS);
    if (simtxn_call_run(link) != STI_OK) {
        hang_up(w, session->node);
        return false;
    }

    for (enum simtxn_log log = 0; log < SIMTXN_LOGS; log = simqueue_next(log)) {
        if (x->hints[log] != 0) {
            link->targets[log] = x->hints[log] > 0
                                     ? (unsigned)x->hints[log] - 1
                                     : (unsigned)sim_random(sim, (uint64_t)sim->node_count);
            simtxn_sleep(sim, THINK_US_MAX);
        }
    }

    return session->held_count > 0;
}

/* ---- membership ------------------------------------------------------------------------------ */

static void heartbeat_done(struct sti_group_poll *args)
{
    struct simtxn_call *call = args->user;
    struct sim_queues *queues = call->sim->queues;

    queues->joined = queues->joined || args->status == STI_OK;
    for (uint32_t i = 0; args->status == STI_OK && i < args->assigned_count; i++) {
        const struct sti_group_row *row = args->assigned[i];
        struct simqueue_log *known =
            &queues->logs[simqueue_log_of(call->sim, row->topic_id, row->partition)];
        if (known->assigned_ms == 0) {
            known->assigned_ms = sti_now_ms(call->sim->host);
            known->assigned_start = row->offset;
            known->assigned_transaction = simtxn_history_begin(call->sim);
        }
    }

    simtxn_call_respond(call, args->status, args->leader_hint, &args->err);
}

static int heartbeat_send(struct simtxn_call *call, void *broker)
{
    return sim_broker->group_poll(broker, &call->poll.args, &call->err);
}

static int heartbeat(struct worker *w, int32_t epoch)
{
    static const char *const topics[] = {SIM_TOPIC, SIM_LATEST, SIM_RECENT};
    struct simtxn_call *call = simtxn_call_new(w->link, SIMTXN_TO_GROUP, heartbeat_send);
    struct sti_group_heartbeat *beat = call->more = sim_alloc(sizeof *beat);

    *beat = (struct sti_group_heartbeat){.struct_size = sizeof *beat, .flags = STI_HEARTBEAT_QUEUE};
    call->poll.args = (struct sti_group_poll){.struct_size = sizeof call->poll.args,
                                              .member_epoch = epoch,
                                              .request = &call->request,
                                              .group = SIMQUEUE_GROUP,
                                              .member_id = w->link->name,
                                              .instance_id = "",
                                              .topics = epoch == 0 ? topics : NULL,
                                              .topic_count = epoch == 0 ? countof(topics) : 0,
                                              .heartbeat = beat,
                                              .done = heartbeat_done,
                                              .user = call};

    int rc = simtxn_call_run(w->link);
    if (rc == STI_OK) {
        w->member_epoch = epoch == STI_MEMBER_LEAVES ? 0 : call->poll.args.epoch;
    } else if (rc == STI_E_UNKNOWN_MEMBER || rc == STI_E_UNKNOWN_EPOCH || rc == STI_E_STALE_EPOCH ||
               (rc == STI_E_PRECONDITION && w->link->sim->loses_offsets)) {
        w->link->sim->reached[SIM_REJOINS]++;
        w->member_epoch = 0;
    }

    return rc;
}

/* Join, and let some records be produced before the first fetch. */
static void join(struct worker *w)
{
    while (heartbeat(w, 0) != STI_OK) {
    }
    simtxn_sleep(w->link->sim, IDLE_US_MAX);
}

/* Leave the group until the administrator has reset it. The sessions stay open. */
static void stay_away(struct worker *w)
{
    struct sim *sim = w->link->sim;
    int rc;

    do {
        rc = heartbeat(w, STI_MEMBER_LEAVES);
    } while (rc != STI_OK && rc != STI_E_UNKNOWN_MEMBER);

    for (int32_t i = 0; i < sim->node_count; i++) {
        session_get(w, &sim->nodes[i])->held_count = 0;
    }

    sim->queues->absent++;
    while (sim->queues->dismissed) {
        simtxn_sleep(sim, IDLE_US_MAX);
    }
    join(w);
}

void simqueue_straggler_run(struct simtxn_link *link)
{
    struct sim *sim = link->sim;
    struct worker w = {.link = link};
    const struct simqueue_term *seen[SIMTXN_LOGS] = {NULL};
    for (; !sim->queues->finish; simtxn_sleep(sim, THINK_US_MAX)) {
        for (enum simtxn_log log = 0; log < SIMTXN_LOGS; log = simqueue_next(log)) {
            const struct simqueue_term *old = seen[log],
                                       *term = seen[log] = sim->queues->logs[log].terms;
            if (old != NULL && old->node != term->node) {
                link->targets[log] = (unsigned)old->node->id - 1;
                if (exchange(&w, log)) {
                    (void)exchange(&w, log);
                }
                hang_up(&w, old->node);
            }
        }
    }
}

void simqueue_worker_run(struct simtxn_link *link)
{
    struct sim *sim = link->sim;
    struct worker w = {.link = link};

    simtxn_sleep(sim, PAUSE_US_MAX);
    join(&w);

    for (enum simtxn_log log = SIMTXN_ORDERS;; simtxn_sleep(sim, THINK_US_MAX)) {
        if (sim->queues->dismissed) {
            stay_away(&w);
        }

        if (sti_now_us(sim->host) >= w.heartbeat_us) {
            bool responded = heartbeat(&w, w.member_epoch) == STI_OK;
            w.heartbeat_us =
                sti_now_us(sim->host) + sim_random(sim, HEARTBEAT_US_MAX / (responded ? 1u : 4u));
        }

        if (!exchange(&w, log) || sim_chance(sim, WANDER_ODDS)) {
            log = simqueue_random_log(sim);
        } else if (simqueue_misbehaves(sim, PAUSE_ODDS)) {
            stall(&w);
        } else if (simqueue_misbehaves(sim, CRASH_ODDS)) {
            for (int32_t i = 0; i < sim->node_count; i++) {
                hang_up(&w, &sim->nodes[i]);
            }
            join(&w);
        }
    }
}
