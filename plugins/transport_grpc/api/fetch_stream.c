/* fetch_stream.c -- FetchStream: one fetch after the other, each a message of the stream.
 *
 *     fetch -> done -> [decode] -> message -> written -> fetch ...
 *
 * Everything happens one step after the other: while a message is on its way nothing is read, so a
 * client that does not read pins one message. A row is news when it has batches (or records), an
 * error, or says that the log differs from what was read; after max_wait_ms without news an empty
 * message says that the stream lives. A row with an error is the last of its partition. Rows take
 * turns at being the first that the broker reads, so that a partition with much to read does not
 * keep the others waiting. THROTTLED is no end: the stream itself waits as it is told, but no
 * longer than max_wait_ms: a longer wait is news.
 *
 * `round` counts calls to the broker: what comes back late from one round must not cancel the next.
 */
#include <string.h>

#include "fetch.h"
#include "status_map.h"

enum { MESSAGE_BYTES_DEFAULT = 1 << 20, WAIT_MS_DEFAULT = 30000 };

static void begin(struct gsv_fetch *fetch);

/* The broker asks for patience: no news of the row yet. For longer than a stream may be silent it
 * is news, and the row leaves with it: a client that has to wait so long is told why. */
static void throttle(struct gsv_fetch *fetch, struct sti_fetch_row *row)
{
    uint32_t ms = row->retry_after_ms == 0 ? GSV_RETRY_AFTER_MS : row->retry_after_ms;
    if (ms > fetch->wait_ms) {
        return;
    }
    fetch->pause_ms = ms > fetch->pause_ms ? ms : fetch->pause_ms;
    row->status = STI_OK;
    row->high_watermark = -1;
}

static void on_pause_over(struct sti_task *task)
{
    struct gsv_fetch *fetch =
        (struct gsv_fetch *)(void *)((char *)task - offsetof(struct gsv_fetch, pause.task));
    struct gsv_rpc *rpc = fetch->rpc;
    struct sti_err err;
    sti_err_clear(&err);
    pthread_mutex_lock(&rpc->mu);
    fetch->pausing = false;
    bool closed = rpc->closed;
    pthread_mutex_unlock(&rpc->mu);
    if (closed || gsv_context_continues(rpc, &err) != STI_OK) {
        gsv_stream_end(fetch->rpc, err.code, &err);
    } else {
        begin(fetch);
    }
}

/* The next round, after the pause that was asked for. */
static void begin_later(struct gsv_fetch *fetch)
{
    struct gsv_rpc *rpc = fetch->rpc;
    const struct sti_host *host = rpc->gsv->host;
    uint64_t due_us = sti_now_us(host) + (uint64_t)fetch->pause_ms * 1000u;
    fetch->pause_ms = 0;
    pthread_mutex_lock(&rpc->mu);
    fetch->pausing = true;
    fetch->pause = (struct sti_timer){.task.run = on_pause_over};
    /* Who closes the call or drains from now on finds it pausing; who did before is found here. */
    bool over = rpc->closed || atomic_load(&rpc->gsv->draining);
    host->timer_arm(host->ctx, &fetch->pause, over ? 0 : due_us);
    pthread_mutex_unlock(&rpc->mu);
}

/* Have a pause end now. @locks rpc->mu held */
static void pause_cut(struct gsv_fetch *fetch)
{
    const struct sti_host *host = fetch->rpc->gsv->host;
    if (fetch->pausing && host->timer_cancel(host->ctx, &fetch->pause)) {
        fetch->pause = (struct sti_timer){.task.run = on_pause_over};
        host->timer_arm(host->ctx, &fetch->pause, 0);
    }
}

/* ---- a message ---- */

/* What was handed out of a row is not read again; a row with an error leaves. */
static void move_on(struct sti_fetch *call, struct gsv_fetch *fetch,
                    const struct gsv_fetch_out *outs, size_t count)
{
    uint32_t kept = 0;
    for (size_t i = 0; i < count; i++) {
        struct sti_fetch_row *row = outs[i].row;
        row->offset = outs[i].result.next_offset;
        if (row->diverging_offset >= 0) {
            row->last_epoch = row->diverging_epoch;
        } else if (outs[i].last_epoch >= 0) {
            row->last_epoch = outs[i].last_epoch;
        } else if (row->last_epoch < 0) {
            row->last_epoch = row->current_leader_epoch;
        }
        if (row->status == STI_OK) {
            fetch->row_pointers[kept++] = row;
        }
    }
    if (kept > 1) { /* the next is the first now */
        struct sti_fetch_row *first = fetch->row_pointers[0];
        memmove((void *)fetch->row_pointers, (void *)(fetch->row_pointers + 1),
                (kept - 1) * sizeof(void *));
        fetch->row_pointers[kept - 1] = first;
    }
    call->row_count = kept;
}

/* The rows with news, in front. @return how many */
static size_t sift(const struct gsv_fetch *fetch, struct gsv_fetch_out *outs,
                   struct gsv_fetch_out *news, size_t count)
{
    size_t n = 0;
    for (size_t i = 0; i < count; i++) {
        if (outs[i].row->status != STI_OK || outs[i].row->slice_count > 0 ||
            outs[i].row->diverging_offset >= 0 ||
            (fetch->epochs_wanted && outs[i].row->last_epoch < 0 &&
             outs[i].row->current_leader_epoch >= 0) ||
            outs[i].records.len > 0) {
            news[n++] = outs[i];
            outs[i].records = sti_slice_borrow(NULL, 0); /* moved */
        }
    }
    return n;
}

static int send_response(struct gsv_fetch *fetch, struct sti_slice *slices, size_t count)
{
    struct gsv_rpc *rpc = fetch->rpc;
    pthread_mutex_lock(&rpc->mu);
    fetch->writing = !rpc->closed;
    int rc = gsv_rpc_send(rpc, slices, count);
    fetch->writing = fetch->writing && rc == STI_OK;
    bool closed = rpc->closed; /* nothing comes when it has left */
    pthread_mutex_unlock(&rpc->mu);
    return closed ? STI_E_CANCELLED : rc;
}

/* Make a message of what the broker has answered. @param sent  out: false when there is nothing to
 * say yet */
static int answer(struct gsv_fetch *fetch, bool *sent, struct sti_err *err)
{
    struct sti_fetch *call = &fetch->call;
    struct net_arena arena = {.blocks = NULL};
    uint64_t left = call->max_bytes;
    bool first = true, progress = false;
    size_t count = 0, slice_count = 0;
    struct gsv_fetch_out *outs = net_arena_alloc(&arena, call->row_count, sizeof *outs);
    struct gsv_fetch_out *news = net_arena_alloc(&arena, call->row_count, sizeof *news);
    int rc = STI_OK;
    if (outs == NULL || news == NULL) {
        net_arena_fini(&arena);
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a response");
    }
    if (gsv_fetch_take(fetch, err) !=
        STI_OK) { /* read it again when the client has read the others */
        sti_fetch_release(call);
        fetch->pause_ms =
            fetch->pause_ms > GSV_RETRY_AFTER_MS ? fetch->pause_ms : GSV_RETRY_AFTER_MS;
    }
    for (; rc == STI_OK && count < call->row_count; count++) {
        struct sti_fetch_row *row = call->rows[count];
        if (row->status == STI_E_THROTTLED) {
            throttle(fetch, row);
        }
        rc = gsv_fetch_out(fetch, &arena, row, &left, first, &outs[count], err);
        first = first && outs[count].records.len == 0;
        progress = progress || outs[count].result.next_offset != row->offset;
    }
    size_t n = rc == STI_OK ? sift(fetch, outs, news, count) : 0;
    uint64_t silent_ms = fetch->silent_ms + fetch->pause_ms;
    *sent = n > 0 || (!progress && fetch->pause_ms == 0) || silent_ms > fetch->wait_ms;
    fetch->silent_ms = *sent ? 0 : silent_ms; /* not sent: go on reading */
    fetch->epochs_wanted = fetch->epochs_wanted && !*sent;
    struct sti_slice *slices =
        rc == STI_OK && *sent ? gsv_fetch_encode(&arena, news, n, &slice_count) : NULL;
    if (rc == STI_OK && *sent && slices == NULL) {
        rc = sti_err_set(err, STI_E_NO_MEMORY, "no memory for a response");
    }
    if (rc == STI_OK) {
        move_on(call, fetch, outs, count);
    }
    gsv_fetch_out_free(outs, count);
    gsv_fetch_out_free(news, n);
    sti_fetch_release(call);
    /* What was taken and is not sent comes back in any case. */
    gsv_client_give(fetch->rpc, slices == NULL ? 0 : sti_slices_len(slices, slice_count));
    if (rc == STI_OK && *sent) { /* the next round may begin at once */
        rc = send_response(fetch, slices, slice_count);
    }
    net_arena_fini(&arena);
    return rc;
}

static void on_begin_task(struct sti_task *task)
{
    begin((struct gsv_fetch *)(void *)task);
}

/* The broker is done with this round. */
static void step(struct gsv_fetch *fetch)
{
    struct gsv_rpc *rpc = fetch->rpc;
    const struct sti_host *host = rpc->gsv->host;
    struct sti_err err;
    bool sent = false;
    sti_err_clear(&err);
    pthread_mutex_lock(&rpc->mu);
    bool closed = rpc->closed;
    pthread_mutex_unlock(&rpc->mu);
    int rc = closed ? STI_E_CANCELLED : gsv_context_continues(rpc, &err);
    rc = rc == STI_OK ? answer(fetch, &sent, &err) : rc;
    if (rc != STI_OK) {
        sti_fetch_release(&fetch->call);
        gsv_stream_end(fetch->rpc, rc, &err);
    } else if (!sent && fetch->pause_ms > 0) {
        begin_later(fetch);
    } else if (!sent) {
        fetch->task.run = on_begin_task; /* not from here: the broker may answer at once again */
        host->post(host->ctx, &fetch->task);
    }
}

static void on_step_task(struct sti_task *task)
{
    step((struct gsv_fetch *)(void *)task);
}

static void on_fetched(struct sti_fetch *call)
{
    struct gsv_fetch *fetch = call->user;
    struct gsv_rpc *rpc = fetch->rpc;
    const struct sti_host *host = rpc->gsv->host;
    pthread_mutex_lock(&rpc->mu);
    fetch->answered = true;
    pthread_mutex_unlock(&rpc->mu);
    if (gsv_fetch_is_work(fetch)) {
        fetch->task.run = on_step_task;
        host->post(host->ctx, &fetch->task);
    } else {
        step(fetch);
    }
}

void gsv_fetch_stream_sent(struct gsv_rpc *rpc)
{
    struct gsv_fetch *fetch = rpc->state;
    struct sti_err err;
    sti_err_clear(&err);
    pthread_mutex_lock(&rpc->mu);
    fetch->writing = false;
    pthread_mutex_unlock(&rpc->mu);
    if (gsv_context_continues(rpc, &err) != STI_OK) {
        gsv_stream_end(fetch->rpc, err.code, &err);
    } else if (fetch->call.row_count == 0) { /* no partition is left */
        gsv_stream_end(fetch->rpc, STI_OK, NULL);
    } else if (fetch->pause_ms > 0) {
        begin_later(fetch);
    } else {
        begin(fetch);
    }
}

/* ---- a round ---- */

static void begin(struct gsv_fetch *fetch)
{
    struct gsv_rpc *rpc = fetch->rpc;
    struct gsv *gsv = rpc->gsv;
    struct sti_err err;
    sti_err_clear(&err);
    pthread_mutex_lock(&rpc->mu);
    fetch->answered = false;
    rpc->with_broker = false;
    uint64_t round = ++fetch->round;
    pthread_mutex_unlock(&rpc->mu);
    fetch->call.state[0] = fetch->call.state[1] = NULL;
    fetch->call.max_wait_ms = fetch->epochs_wanted ? 0 : fetch->wait_ms;
    /* Of this round: the stream may be old. */
    rpc->request.received_us = sti_now_us(gsv->host);
    gsv_rpc_ref(rpc); /* the stream may end within the call */
    int rc = gsv_broker(gsv)->fetch(gsv->broker.self, &fetch->call, &err);
    if (rc != STI_OK) {
        gsv_stream_end(fetch->rpc, rc, &err);
    } else {
        pthread_mutex_lock(&rpc->mu);
        if (fetch->round == round && !fetch->answered) {
            rpc->with_broker = true;
            if (rpc->closed || atomic_load(&gsv->draining)) {
                gsv_fetch_cancel(rpc);
            }
        }
        pthread_mutex_unlock(&rpc->mu);
    }
    gsv_rpc_unref(rpc);
}

void gsv_fetch_stream_closed(struct gsv_rpc *rpc)
{
    struct gsv_fetch *fetch = rpc->state;
    if (fetch == NULL) { /* its request was refused */
        return;
    }
    gsv_fetch_stream_drain(rpc);
    pthread_mutex_lock(&rpc->mu);
    bool writing = fetch->writing;
    fetch->writing = false;
    pthread_mutex_unlock(&rpc->mu);
    if (writing) { /* nobody tells that it has left */
        gsv_stream_end(fetch->rpc, STI_E_CANCELLED, NULL);
    }
}

void gsv_fetch_stream_drain(struct gsv_rpc *rpc)
{
    pthread_mutex_lock(&rpc->mu);
    gsv_fetch_cancel(rpc);
    pause_cut(rpc->state);
    pthread_mutex_unlock(&rpc->mu);
}

void gsv_fetch_stream_handle(struct gsv_rpc *rpc)
{
    struct gsv_fetch *fetch = gsv_fetch_new(rpc, MESSAGE_BYTES_DEFAULT, on_fetched);
    struct sti_err err;
    if (fetch == NULL) {
        gsv_rpc_unref(rpc);
        return;
    }
    fetch->streamed = true;
    fetch->wait_ms = fetch->call.max_wait_ms == 0 ? WAIT_MS_DEFAULT : fetch->call.max_wait_ms;
    sti_err_clear(&err);
    if (gsv_client_wait(rpc, &err) != STI_OK) {
        gsv_stream_end(rpc, STI_E_THROTTLED, &err);
        return;
    }
    gsv_park(rpc);
    rpc->gsv->wire->open(rpc);
    begin(fetch);
}
