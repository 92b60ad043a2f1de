/* follower.c -- this node as a follower: what it states to its leaders, and what it does with their
 * answers.
 *
 * One fetch at a time is under way to each leader. Partitions whose position has changed stand in
 * `changed`. Their positions go with the next fetch, which leaves as soon as the last answer was
 * taken: small records are appended by then. Those of slower appends, and whatever else changes
 * while a fetch waits at the leader, go with `state`, which is answered at once. One that was
 * refused, or whose log could not be changed, stands in `retry` for a while.
 *
 *     changed --stated--> asked --answer--> busy: append, truncate --> changed
 *
 * When a call fails, the next session begins: all partitions state their positions again.
 */
#include <stdlib.h>
#include <string.h>

#include "isr.h"

enum {
    RETRY_MIN_US = 5000,
    RETRY_MAX_US = 500000,
    RETRY_CALM_US = 1000000 /* without a retry for so long, the next one is quick again */
};

/* Something that changes the log of a partition. */
struct isr_job {
    union {
        struct sti_replica_append append;
        struct sti_replica_truncate truncate;
    };
    struct isr_fetch *fetch;
    struct isr_partition *part; /* with a reference */
    uint32_t generation;        /* in which it was begun */
    struct isr_row row;
    uint32_t slice_count;
    struct sti_slice slices[]; /* with a reference each */
};

static enum isr_lane lane_of(const struct isr_fetch *fetch)
{
    return fetch == &fetch->node->fetch[ISR_CATCH_UP] ? ISR_CATCH_UP : ISR_LIVE;
}

/* ---- lists and timers ------------------------------------------------------------------------ */

/* @locks fetch->mu held */
static void pump_post(struct isr_fetch *fetch)
{
    if (!fetch->pump_posted && fetch->ready) {
        fetch->pump_posted = true;
        isr_post(fetch->node->isr, &fetch->pump);
    }
}

/* @locks fetch->mu held */
static void retry_arm(struct isr_fetch *fetch)
{
    if (fetch->retry_armed || atomic_load(&fetch->node->isr->stopping)) {
        return;
    }
    uint64_t now_us = sti_now_us(fetch->node->isr->host);
    if (now_us > fetch->retried_us + RETRY_CALM_US) {
        fetch->retry_us = RETRY_MIN_US;
    }
    fetch->retry_armed = true;
    fetch->retried_us = now_us + fetch->retry_us;
    fetch->retry_us = MIN(fetch->retry_us * 2, RETRY_MAX_US);
    isr_arm(fetch->node->isr, &fetch->retry_timer, fetch->retried_us);
}

/* State the position soon, or after a while. @locks part->mu held */
static void list(struct isr_partition *part, bool later)
{
    struct isr_fetch *fetch = part->from;
    if (fetch == NULL) {
        return;
    }
    pthread_mutex_lock(&fetch->mu);
    if (!later) {
        isr_move_to(&fetch->changed, &part->link);
    } else if (!list_is_linked(&part->link)) {
        isr_move_to(&fetch->retry, &part->link);
        retry_arm(fetch);
    }
    pthread_mutex_unlock(&fetch->mu);
}

void isr_fetch_changed(struct isr_partition *part, struct isr_after *after)
{
    if (part->from != NULL && !part->busy) {
        list(part, false);
        after->fetch = part->from;
    }
}

static void stopped_set(struct isr_partition *part, bool stopped)
{
    struct isr *isr = part->isr;
    if (part->stopped == stopped) {
        return;
    }
    part->stopped = stopped;
    sti_metric_add(isr->metrics.stopped, stopped ? 1u : (uint64_t)-1);
    if (stopped) {
        (void)atomic_fetch_add(&isr->stopped, 1);
        isr->host->health(isr->host->ctx, "replicas_stopped", STI_HEALTH_DEGRADED,
                          "a replica on this node has acknowledged records that its leader lacks: "
                          "see the node's log");
    } else if (atomic_fetch_sub(&isr->stopped, 1) == 1) {
        isr->host->health(isr->host->ctx, "replicas_stopped", STI_HEALTH_OK, "");
    }
}

void isr_follow(struct isr_partition *part, struct isr_fetch *fetch, bool newer)
{
    if (part->from != NULL) {
        pthread_mutex_lock(&part->from->mu);
        list_remove(&part->link);
        list_remove(&part->member);
        pthread_mutex_unlock(&part->from->mu);
    }
    if (newer || fetch == NULL) {
        stopped_set(part, false);
    }
    part->from = fetch;
    part->check = true;
    part->asked = false;
    if (fetch == NULL) {
        return;
    }
    pthread_mutex_lock(&fetch->mu);
    isr_move_to(&fetch->members, &part->member);
    isr_move_to(&fetch->changed, &part->link);
    if (newer) {
        fetch->retry_us = RETRY_MIN_US; /* the leader may have to learn of it first */
    }
    bool connect = !fetch->wanted;
    fetch->wanted = true;
    pump_post(fetch);
    pthread_mutex_unlock(&fetch->mu);
    if (connect) {
        isr_connect(fetch->node->isr);
    }
}

/* ---- sessions -------------------------------------------------------------------------------- */

/* State everything again. @locks fetch->mu held */
static void session_begin(struct isr_fetch *fetch)
{
    fetch->session++;
    fetch->ready = true;
    LIST_FOR_EACH (part, &fetch->members, struct isr_partition, member) {
        isr_move_to(&fetch->changed, &part->link);
    }
}

void isr_fetch_state(void *ctx, struct sti_peer_connection *connection,
                     const struct sti_peer_event *event)
{
    struct isr_fetch *fetch = ctx;
    pthread_mutex_lock(&fetch->mu);
    fetch->connected = event->state == STI_PEER_UP && !fetch->closing;
    fetch->ready = false;
    if (fetch->connected) {
        fetch->connection = connection; /* `dial` may not have returned yet */
        session_begin(fetch);
    }
    pthread_mutex_unlock(&fetch->mu);
    isr_fetch_pump(fetch);
}

/* A call has failed. @locks fetch->mu held */
static void session_lost(struct isr_fetch *fetch, uint64_t session, int status)
{
    if (session == fetch->session) {
        fetch->ready = false;
        fetch->silent = status == STI_E_TIMED_OUT;
        retry_arm(fetch);
    }
}

static void retry_run(struct sti_task *task)
{
    struct isr_fetch *fetch = STI_CONTAINER_OF(task, struct isr_fetch, retry_timer.task);
    pthread_mutex_lock(&fetch->mu);
    fetch->retry_armed = false;
    list_move_all(&fetch->changed, &fetch->retry);
    if (fetch->connected && fetch->silent && !fetch->pumping) {
        /* A network that was cut may deliver nothing for minutes after it is back. */
        fetch->pumping = true;
        fetch->silent = false;
        pthread_mutex_unlock(&fetch->mu);
        fetch->node->isr->peer->sever(fetch->connection);
        pthread_mutex_lock(&fetch->mu);
        fetch->pumping = false;
    } else if (fetch->connected && !fetch->ready) {
        session_begin(fetch);
    }
    pthread_mutex_unlock(&fetch->mu);
    isr_fetch_pump(fetch);
    isr_task_ended(fetch->node->isr);
}

/* ---- requests -------------------------------------------------------------------------------- */

/* @return false: there is nothing to state @locks part->mu held */
static bool position_fill(struct isr_partition *part, const struct isr_fetch *fetch,
                          uint64_t session, struct isr_position *out)
{
    if (part->from != fetch || part->busy || part->stopped) {
        return false;
    }
    bool check = part->check || part->session != session;
    bool ask = check || !part->asked;
    if (ask && ++part->ask == 0) {
        part->ask = 1;
    }
    part->check = false;
    part->asked = true;
    part->session = session;
    *out = (struct isr_position){.partition = part->index,
                                 .leader_epoch = part->leader_epoch,
                                 .last_epoch = part->last_epoch,
                                 .ask = ask ? part->ask : 0,
                                 .written_end = part->written_end,
                                 .synced_end = MIN(part->synced_end, part->written_end),
                                 .flags = check ? ISR_CHECK : 0,
                                 .partition_epoch = part->partition_epoch};
    memcpy(out->topic_id, part->topic_id, sizeof out->topic_id);
    return true;
}

/* Fill a request with positions that have changed. */
static void call_fill(struct isr_fetch *fetch, struct isr_call *call)
{
    call->head = (struct isr_head){.version = ISR_WIRE_VERSION,
                                   .lane = (uint16_t)lane_of(fetch),
                                   .session = call->session,
                                   .incarnation = fetch->node->isr->host->node->incarnation};
    while (call->head.count < ISR_ROWS_MAX) {
        pthread_mutex_lock(&fetch->mu);
        struct isr_partition *part =
            LIST_OBJECT(list_pop_front(&fetch->changed), struct isr_partition, link);
        if (part != NULL) {
            (void)atomic_fetch_add(&part->refs, 1);
        }
        pthread_mutex_unlock(&fetch->mu);
        if (part == NULL) {
            break;
        }
        pthread_mutex_lock(&part->mu);
        if (position_fill(part, fetch, call->session, &call->rows[call->head.count])) {
            call->head.count++;
        }
        pthread_mutex_unlock(&part->mu);
        isr_unref(part);
    }
}

static void call_done(struct sti_peer_call *op, int status, const struct sti_err *err);

/* @return false: nothing was sent */
static bool call_send(struct isr_fetch *fetch, struct isr_call *call, bool waits)
{
    struct isr *isr = fetch->node->isr;
    struct sti_slice request = sti_slice_borrow(
        &call->head, sizeof call->head + call->head.count * sizeof(struct isr_position));
    uint32_t timeout_ms =
        (uint32_t)(isr->conf->replica_lag_max_ms + (waits ? isr->conf->fetch_wait_ms : 0));
    call->fetch = fetch;
    call->call = (struct sti_peer_call){.struct_size = sizeof call->call,
                                        .timeout_ms = timeout_ms,
                                        .service = ISR_SERVICE,
                                        .method = waits ? ISR_FETCH : ISR_STATE,
                                        .request = &request,
                                        .request_count = 1,
                                        .done = call_done};
    return isr->peer->call(fetch->connection, &call->call, NULL) == STI_OK;
}

/* Has it fetched more than it may in a second? Then the timer goes on. @locks fetch->mu held
 */
static bool is_paced(struct isr_fetch *fetch)
{
    struct isr *isr = fetch->node->isr;
    if (fetch->due_us == 0 || sti_now_us(isr->host) >= fetch->due_us) {
        return false;
    }
    if (!fetch->pace_armed) {
        fetch->pace_armed = true;
        isr_arm(isr, &fetch->pace_timer, fetch->due_us);
    }
    return true;
}

uint64_t isr_fetch_pace(struct isr_fetch *fetch, uint64_t bytes)
{
    const struct isr *isr = fetch->node->isr;
    int64_t told = atomic_load(&isr->throttle);
    uint64_t rate = (uint64_t)(told > 0 ? told : isr->conf->catch_up_bytes_per_second);
    if (rate > 0 && lane_of(fetch) == ISR_CATCH_UP) {
        uint64_t now_us = sti_now_us(fetch->node->isr->host);
        fetch->due_us = MAX(fetch->due_us, now_us) + bytes * 1000000u / rate;
    }
    return fetch->due_us;
}

void isr_fetch_unpace(struct isr_fetch *fetch)
{
    pthread_mutex_lock(&fetch->mu);
    fetch->due_us = 0;
    fetch->pace_armed = fetch->pace_armed && !isr_cancel(fetch->node->isr, &fetch->pace_timer);
    pump_post(fetch);
    pthread_mutex_unlock(&fetch->mu);
}

/* Choose the call that may leave now. @locks fetch->mu held */
static struct isr_call *call_next(struct isr_fetch *fetch)
{
    if (!fetch->ready || fetch->taking || list_is_empty(&fetch->members) ||
        atomic_load(&fetch->node->isr->stopping)) {
        return NULL;
    }
    if (!fetch->records.out) {
        return is_paced(fetch) ? NULL : &fetch->records;
    }
    return !fetch->state.out && !list_is_empty(&fetch->changed) ? &fetch->state : NULL;
}

void isr_fetch_pump(struct isr_fetch *fetch)
{
    struct isr_call *call;
    pthread_mutex_lock(&fetch->mu);
    while (!fetch->pumping && (call = call_next(fetch)) != NULL) {
        bool waits = call == &fetch->records;
        fetch->pumping = true;
        call->out = true;
        call->session = fetch->session;
        pthread_mutex_unlock(&fetch->mu);
        call_fill(fetch, call);
        bool sent = (waits || call->head.count > 0) && call_send(fetch, call, waits);
        pthread_mutex_lock(&fetch->mu);
        if (!sent) {
            call->out = false;
            if (waits || call->head.count > 0) {
                session_lost(fetch, call->session, STI_E_UNAVAILABLE);
            }
        }
        fetch->pumping = false;
    }
    bool connect = fetch->closing && !fetch->pumping;
    pthread_mutex_unlock(&fetch->mu);
    if (connect) {
        isr_connect(fetch->node->isr);
    }
}

static void pump_run(struct sti_task *task)
{
    struct isr_fetch *fetch = STI_CONTAINER_OF(task, struct isr_fetch, pump);
    pthread_mutex_lock(&fetch->mu);
    fetch->pump_posted = false;
    pthread_mutex_unlock(&fetch->mu);
    isr_fetch_pump(fetch);
    isr_task_ended(fetch->node->isr);
}

/* ---- answers --------------------------------------------------------------------------------- */

/* What a leader tells with each answer. */
static void tell(struct isr_partition *part, uint32_t generation, const struct isr_row *row)
{
    if (isr_enter(part)) {
        part->ops->set_high_watermark(part->ctx, generation, row->high_watermark, 1, 0);
        part->ops->set_log_start(part->ctx, generation, row->log_start);
        isr_leave(part);
    }
}

/* The log of a partition is no longer being changed.
 * @param again  state its position after a while, and have it checked; otherwise at once */
static void job_end(struct isr_job *job, bool again)
{
    struct isr_partition *part = job->part;
    struct isr_fetch *fetch = job->fetch;
    pthread_mutex_lock(&part->mu);
    part->busy = false;
    part->check = part->check || again;
    if (!part->stopped) {
        list(part, again);
    }
    struct isr_fetch *next = part->from;
    pthread_mutex_unlock(&part->mu);
    isr_fetch_pump(fetch);
    if (next != NULL && next != fetch) { /* it follows another node by now, or in another lane */
        isr_fetch_pump(next);
    }
    for (uint32_t i = 0; i < job->slice_count; i++) {
        sti_slice_release(&job->slices[i]);
    }
    free(job);
    isr_unref(part);
}

/* Is it no more than that roles have changed meanwhile? */
static bool is_passing(int status)
{
    return status == STI_OK || status == STI_E_STALE_EPOCH || status == STI_E_UNKNOWN_EPOCH ||
           status == STI_E_UNAVAILABLE;
}

static void log_failure(const struct isr_job *job, const char *event, const char *what, int status,
                        const struct sti_err *err)
{
    sti_log(job->part->isr->host, STI_LOG_ERROR, event, what, STI_F_STR("topic", job->part->topic),
            STI_F_INT("partition", job->part->index), STI_F_INT("leader", job->fetch->node->id),
            STI_F_STR("error", err != NULL ? err->msg : sti_status_text(status)));
}

/* A replica that is in sync has all records below the high watermark; a replica that has not is
 * catching up. @locks part->mu held */
static void choose_lane(struct isr_partition *part, const struct isr_job *job)
{
    bool behind = part->written_end < job->row.high_watermark;
    struct isr_fetch *fetch = &job->fetch->node->fetch[behind ? ISR_CATCH_UP : ISR_LIVE];
    if (part->from == job->fetch && fetch != part->from) {
        isr_follow(part, fetch, false);
    }
}

static void append_done(struct sti_replica_append *op, int status, const struct sti_err *err)
{
    struct isr_job *job = op->user;
    struct isr_partition *part = job->part;
    if (!is_passing(status)) {
        log_failure(job, "replica_append_failed",
                    "records from the leader could not be appended; the node tries again", status,
                    err);
    }
    pthread_mutex_lock(&part->mu);
    if (status == STI_OK && job->generation == part->generation) {
        part->written_end = op->end_offset;
        part->last_epoch = op->last_epoch;
        choose_lane(part, job);
    }
    pthread_mutex_unlock(&part->mu);
    if (status == STI_OK) {
        tell(part, job->generation, &job->row);
        sti_metric_add(part->isr->metrics.fetched_bytes, job->row.bytes);
    }
    job_end(job, status != STI_OK);
}

static void truncate_done(struct sti_replica_truncate *op, int status, const struct sti_err *err)
{
    struct isr_job *job = op->user;
    struct isr_partition *part = job->part;
    if (status == STI_E_DATA_LOSS) {
        log_failure(job, "replica_stopped",
                    "the leader lacks acknowledged records that this replica has: the replica "
                    "keeps its log and stops following until the next election",
                    status, err);
        pthread_mutex_lock(&part->mu);
        if (part->generation == job->generation) {
            stopped_set(part, true);
        }
        pthread_mutex_unlock(&part->mu);
    } else if (!is_passing(status)) {
        log_failure(job, "replica_truncate_failed",
                    "records that the leader lacks could not be removed; the node tries again",
                    status, err);
    }
    job_end(job, status != STI_OK);
}

/* Append what came with a row, or cut the log. */
static void job_begin(struct isr_job *job)
{
    struct isr_partition *part = job->part;
    int rc = STI_E_UNAVAILABLE;
    bool append = job->row.bytes > 0;
    if (append) {
        job->append = (struct sti_replica_append){.struct_size = sizeof job->append,
                                                  .leader_epoch = job->row.leader_epoch,
                                                  .slices = job->slices,
                                                  .slice_count = job->slice_count,
                                                  .done = append_done,
                                                  .user = job};
    } else {
        job->truncate = (struct sti_replica_truncate){.struct_size = sizeof job->truncate,
                                                      .leader_epoch = job->row.leader_epoch,
                                                      .diverging_offset = job->row.diverging_offset,
                                                      .diverging_epoch = job->row.diverging_epoch,
                                                      .done = truncate_done,
                                                      .user = job};
    }
    if (isr_enter(part)) {
        rc = append ? part->ops->append(part->ctx, &job->append)
                    : part->ops->truncate(part->ctx, &job->truncate);
        isr_leave(part);
    }
    if (rc != STI_OK && append) {
        append_done(&job->append, rc, NULL);
    } else if (rc != STI_OK) {
        truncate_done(&job->truncate, rc, NULL);
    }
}

/* What a row means for its partition. */
enum meaning { NOTHING, NEWS, REFUSED, CHANGE };

/* @locks part->mu held */
static enum meaning row_meaning(struct isr_partition *part, const struct isr_fetch *fetch,
                                uint64_t session, const struct isr_row *row)
{
    if (part->from != fetch || part->session != session ||
        row->leader_epoch != part->leader_epoch ||
        (row->ask != 0 && (row->ask != part->ask || !part->asked || part->busy))) {
        return NOTHING; /* it was said of another time */
    }
    if (row->ask != 0) {
        part->asked = false;
    }
    if (row->status != STI_OK) {
        part->check = true;
        list(part, true);
        return REFUSED;
    }
    part->busy = row->bytes > 0 || row->diverging_offset >= 0;
    return part->busy ? CHANGE : NEWS;
}

/* Take a row. @param records  stands at those of the row, and is moved behind them */
static void row_take(struct isr_fetch *fetch, uint64_t session, const struct isr_row *row,
                     struct cursor *records)
{
    struct isr_partition *part = isr_find(fetch->node->isr, row->topic_id, row->partition);
    uint32_t pieces = (uint32_t)cursor_count_slices(records, row->bytes);
    enum meaning meaning = NOTHING;
    struct isr_job *job = NULL;
    uint32_t generation = 0;
    if (part != NULL) {
        pthread_mutex_lock(&part->mu);
        meaning = row_meaning(part, fetch, session, row);
        generation = part->generation;
        if (meaning == CHANGE) {
            job = malloc(sizeof *job + pieces * sizeof(struct sti_slice));
            if (job == NULL) { /* as if it had been refused */
                part->busy = false;
                part->check = true;
                list(part, true);
            }
        }
        pthread_mutex_unlock(&part->mu);
    }
    if (job == NULL) {
        (void)cursor_copy(records, NULL, row->bytes);
        if (meaning == NEWS || (meaning == REFUSED && row->status == STI_E_OFFSET_OUT_OF_RANGE)) {
            tell(part, generation, row);
        }
        if (part != NULL) {
            isr_unref(part);
        }
        return;
    }
    job->fetch = fetch;
    job->part = part;
    job->generation = generation;
    job->row = *row;
    job->slice_count = pieces;
    (void)cursor_get_slices(records, row->bytes, true, job->slices, pieces);
    job_begin(job);
}

/* @return false: it is malformed */
static bool answer_take(struct isr_fetch *fetch, uint64_t session, const struct sti_peer_call *call)
{
    struct cursor rows = cursor_of_slices(call->response, call->response_count);
    struct isr_head head;
    struct isr_row row;
    if (!cursor_copy(&rows, &head, sizeof head) || head.version != ISR_WIRE_VERSION ||
        head.count > ISR_ROWS_MAX) {
        return false;
    }
    struct cursor records = rows;
    if (!cursor_copy(&records, NULL, head.count * sizeof row)) {
        return false;
    }
    for (uint32_t i = 0; i < head.count; i++) {
        (void)cursor_copy(&rows, &row, sizeof row);
        if (row.bytes > records.left) {
            return false;
        }
        row_take(fetch, session, &row, &records);
    }
    return true;
}

static void call_done(struct sti_peer_call *op, int status, const struct sti_err *err)
{
    struct isr_call *call = (struct isr_call *)(void *)op;
    struct isr_fetch *fetch = call->fetch;
    (void)err;
    pthread_mutex_lock(&fetch->mu);
    fetch->taking = fetch->taking || call == &fetch->records;
    pthread_mutex_unlock(&fetch->mu);
    bool ok = status == STI_OK && answer_take(fetch, call->session, op);
    pthread_mutex_lock(&fetch->mu);
    call->out = false;
    fetch->taking = fetch->taking && call != &fetch->records;
    (void)isr_fetch_pace(fetch, sti_slices_len(op->response, op->response_count));
    if (!ok) {
        session_lost(fetch, call->session, status);
    }
    pthread_mutex_unlock(&fetch->mu);
    isr_fetch_pump(fetch);
}

/* It may fetch again. */
static void pace_run(struct sti_task *task)
{
    struct isr_fetch *fetch = STI_CONTAINER_OF(task, struct isr_fetch, pace_timer.task);
    pthread_mutex_lock(&fetch->mu);
    fetch->pace_armed = false;
    pthread_mutex_unlock(&fetch->mu);
    isr_fetch_pump(fetch);
    isr_task_ended(fetch->node->isr);
}

/* ---- life ------------------------------------------------------------------------------------ */

void isr_fetch_init(struct isr_fetch *fetch, struct isr_node *node)
{
    fetch->node = node;
    pthread_mutex_init(&fetch->mu, NULL);
    fetch->retry_us = RETRY_MIN_US;
    fetch->pump.run = pump_run;
    fetch->pace_timer.task.run = pace_run;
    fetch->retry_timer.task.run = retry_run;
}

void isr_fetch_fini(struct isr_fetch *fetch)
{
    pthread_mutex_destroy(&fetch->mu);
    free(fetch->dialed);
}

void isr_fetch_stop(struct isr_fetch *fetch)
{
    pthread_mutex_lock(&fetch->mu);
    if (fetch->pace_armed) {
        fetch->pace_armed = !isr_cancel(fetch->node->isr, &fetch->pace_timer);
    }
    if (fetch->retry_armed) {
        fetch->retry_armed = !isr_cancel(fetch->node->isr, &fetch->retry_timer);
    }
    pthread_mutex_unlock(&fetch->mu);
}
