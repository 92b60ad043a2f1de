/* leader_fetch.c -- this node as a leader: positions that a follower states, and answers to its
 * fetches.
 *
 * A fetch waits until there are records for the follower, or for fetch_wait_ms. What there is to
 * tell stands in two lists of replicas, so that a partition without news costs nothing: `news` has
 * an answer sent, `watermarks` only rides along. One answer at a time is made for a node.
 *
 * Making an answer. answer_next takes a replica from a list, and reads its log if it wants records;
 * answer_row makes its row; and so on until nothing is left or the answer is full. A read may end
 * within the call or later, on any thread: `turn` says who goes on.
 *
 * An answer is begun on the thread that has the news, which may serve connections, or be within an
 * append: waking another one costs more than to read what was just written. It is left to the
 * executor when a read would have to wait for the disk, or after HERE_ROWS partitions.
 */
#include <stdlib.h>
#include <string.h>

#include "isr.h"

enum { HERE_ROWS = 16 };

struct isr_answer {
    struct isr_serve *serve;
    bool here; /* not on the executor */
    struct sti_peer_incoming *incoming;
    struct isr_replica *replica; /* being read, its partition with a reference */
    struct sti_replica_read read;
    atomic_int turn;
    int status;
    uint32_t ask;
    uint64_t session;
    uint32_t slice_count; /* behind the first, which is head and rows */
    uint64_t bytes;       /* of records */
    struct sti_slice slices[STI_PEER_SLICE_MAX];
    struct isr_head head; /* head.count rows follow */
    struct isr_row rows[ISR_ROWS_MAX];
};

static void answer_go(struct isr_answer *a);
static bool answer_read(struct isr_answer *a);
static void answer_send(struct isr_answer *a);

/* ---- what there is to tell ------------------------------------------------------------------- */

void isr_serve_news(struct isr_replica *r, enum isr_news what, struct isr_after *after)
{
    struct isr_serve *serve = r->serve;
    if (atomic_load(&r->part->closed)) {
        return;
    }
    pthread_mutex_lock(&serve->mu);
    if (what == ISR_FIRST) {
        list_remove(&r->link);
        list_push_front(&serve->news, &r->link);
    } else if (what == ISR_RECORDS && !r->urgent) {
        isr_move_to(&serve->news, &r->link);
    } else if (!list_is_linked(&r->link)) {
        isr_move_to(&serve->watermarks, &r->link);
    }
    r->urgent = r->urgent || what != ISR_WATERMARK;
    if (r->urgent && serve->waiting != NULL && !serve->answering && !serve->posted) {
        serve->posted = true;
        serve->after_next = after->serve;
        after->serve = serve;
    }
    pthread_mutex_unlock(&serve->mu);
}

void isr_serve_forget(struct isr_replica *r)
{
    struct isr_serve *serve = r->serve;
    pthread_mutex_lock(&serve->mu);
    list_remove(&r->link);
    r->urgent = false;
    pthread_mutex_unlock(&serve->mu);
}

/* The next replica that there is something to tell, its partition with a reference. */
static struct isr_replica *take(struct isr_serve *serve)
{
    pthread_mutex_lock(&serve->mu);
    struct list *list = !list_is_empty(&serve->news) ? &serve->news : &serve->watermarks;
    struct isr_replica *r = LIST_OBJECT(list_pop_front(list), struct isr_replica, link);
    if (r != NULL) {
        r->urgent = false;
        (void)atomic_fetch_add(&r->part->refs, 1);
    }
    pthread_mutex_unlock(&serve->mu);
    return r;
}

/* ---- an answer ------------------------------------------------------------------------------- */

static void row_id(struct isr_row *row, const uint8_t topic_id[16], int32_t partition,
                   int32_t leader_epoch, uint32_t ask, int status)
{
    *row = (struct isr_row){.partition = partition,
                            .leader_epoch = leader_epoch,
                            .ask = ask,
                            .status = status,
                            .diverging_offset = -1,
                            .diverging_epoch = -1};
    memcpy(row->topic_id, topic_id, sizeof row->topic_id);
}

/* @locks part->mu held */
static struct isr_row *row_add(struct isr_answer *a, const struct isr_partition *part, uint32_t ask,
                               int status)
{
    struct isr_row *row = &a->rows[a->head.count++];
    row_id(row, part->topic_id, part->index, part->leader_epoch, ask, status);
    row->high_watermark = part->high_watermark;
    row->log_start = part->log_start;
    return row;
}

static bool is_full(const struct isr_answer *a)
{
    return a->bytes >= a->serve->node->isr->fetch_bytes || a->slice_count + 1 >= STI_PEER_SLICE_MAX;
}

static void read_done(struct sti_replica_read *op, int status, const struct sti_err *err)
{
    struct isr_answer *a = op->user;
    (void)err;
    a->status = status;
    if (atomic_exchange(&a->turn, 1) == 0) {
        return; /* within the call: answer_go goes on */
    }
    if (answer_read(a)) {
        answer_go(a);
    } else {
        answer_send(a);
    }
}

/* Prepare the read of what a replica asks for. @locks part->mu held */
static void read_init(struct isr_answer *a, const struct isr_replica *r)
{
    uint64_t left = a->serve->node->isr->fetch_bytes - a->bytes;
    uint64_t most = (uint64_t)a->serve->node->isr->conf->fetch_partition_bytes;
    if (r->check && a->serve == &r->node->serve[ISR_LIVE] &&
        r->written_end < r->part->high_watermark) {
        most = 1; /* a batch, since it is about to change the lane */
    }
    a->ask = r->ask;
    a->read = (struct sti_replica_read){
        .struct_size = sizeof a->read,
        .leader_epoch = r->part->leader_epoch,
        .last_epoch = r->last_epoch,
        .done = read_done,
        .user = a,
        .read = {.struct_size = sizeof a->read.read,
                 .flags = a->here ? STI_READ_MEMORY | STI_READ_NO_WAIT : STI_READ_MEMORY,
                 .offset = r->written_end,
                 .max_bytes = MIN(left, most),
                 .slices = &a->slices[a->slice_count + 1],
                 .slice_max = STI_PEER_SLICE_MAX - 1 - a->slice_count}};
}

/* Go through those that there is something to tell, up to the next that wants records.
 * @return false: the answer is complete */
static bool answer_next(struct isr_answer *a)
{
    struct isr_serve *serve = a->serve;
    while (a->head.count < ISR_ROWS_MAX) {
        struct isr_replica *r = take(serve);
        if (r == NULL) {
            return false;
        }
        struct isr_partition *part = r->part;
        pthread_mutex_lock(&part->mu);
        bool current = part->leads && r->serve == a->serve && r->session == a->session;
        bool wants = current && r->asks && (r->check || r->written_end < part->written_end);
        bool full = wants && is_full(a);
        if (full) {
            isr_serve_news(r, ISR_FIRST, NULL);
        } else if (wants) {
            read_init(a, r);
            a->replica = r;
        } else if (current && r->matched) {
            (void)row_add(a, part, 0, STI_OK);
        }
        pthread_mutex_unlock(&part->mu);
        if (wants && !full) {
            return true;
        }
        isr_unref(part);
        if (full) {
            return false;
        }
    }
    return false;
}

/* Make the row of a replica that was read for. @locks part->mu held
 * @return false: the answer has no room for its records */
static bool answer_row(struct isr_answer *a, struct isr_replica *r, struct isr_after *after)
{
    const struct sti_storage_read *read = &a->read.read;
    bool diverges = a->status == STI_OK && a->read.diverging_offset >= 0;
    uint64_t bytes = a->status == STI_OK && !diverges ? read->bytes : 0;
    if (a->bytes + bytes > a->serve->node->isr->answer_bytes_max) {
        if (a->bytes > 0) {
            return false;
        }
        a->status = STI_E_MESSAGE_TOO_LARGE;
        sti_log(r->node->isr->host, STI_LOG_ERROR, "batch_not_replicated",
                "a record batch is too large for a message between nodes: raise message_bytes_max "
                "of the peer plugin on all nodes",
                STI_F_STR("topic", r->part->topic), STI_F_INT("partition", r->part->index),
                STI_F_INT("offset", read->offset), STI_F_UINT("bytes", bytes));
        bytes = 0;
    }
    bool answers = a->status != STI_OK || diverges || bytes > 0;
    if (a->status == STI_OK && !diverges && r->check) {
        isr_lead_matched(r, after);
    }
    r->asks = !answers;
    struct isr_row *row = row_add(a, r->part, answers ? a->ask : 0, a->status);
    if (diverges) {
        row->diverging_offset = a->read.diverging_offset;
        row->diverging_epoch = a->read.diverging_epoch;
    }
    row->log_start = MAX(row->log_start, a->read.log_start);
    row->bytes = (uint32_t)bytes;
    a->slice_count += bytes > 0 ? read->slice_count : 0;
    a->bytes += bytes;
    return true;
}

/* A read has ended. @return false: the answer is complete */
static bool answer_read(struct isr_answer *a)
{
    struct isr_replica *r = a->replica;
    struct isr_partition *part = r->part;
    struct isr_after after = {.change = NULL};
    uint32_t slice_count = a->slice_count;
    bool room = true;
    pthread_mutex_lock(&part->mu);
    if (part->leads && part->leader_epoch == a->read.leader_epoch && r->serve == a->serve &&
        r->session == a->session && r->ask == a->ask && r->asks) {
        room = answer_row(a, r, &after);
        if (!room) {
            isr_serve_news(r, ISR_FIRST, NULL);
        }
    }
    pthread_mutex_unlock(&part->mu);
    isr_after(part, &after);
    if (a->slice_count == slice_count) { /* they were not taken */
        for (uint32_t i = 0; i < a->read.read.slice_count; i++) {
            sti_slice_release(&a->read.read.slices[i]);
        }
    }
    isr_unref(part);
    return room;
}

static void answer_send(struct isr_answer *a)
{
    struct isr_serve *serve = a->serve;
    struct isr *isr = serve->node->isr;
    a->slices[0] =
        sti_slice_borrow(&a->head, sizeof a->head + a->head.count * sizeof(struct isr_row));
    isr->peer->respond(a->incoming, STI_OK, NULL, a->slices, a->slice_count + 1);
    for (uint32_t i = 1; i <= a->slice_count; i++) {
        sti_slice_release(&a->slices[i]);
    }
    sti_metric_add(isr->metrics.served_bytes, a->bytes);
    pthread_mutex_lock(&serve->mu);
    serve->answering = false;
    if (serve->waiting != NULL && !serve->posted && !list_is_empty(&serve->news)) {
        serve->posted = true;
        isr_post(isr, &serve->task);
    }
    pthread_mutex_unlock(&serve->mu);
    isr_task_ended(isr);
}

/* Go on with the replica that was taken last, on the executor. */
static void answer_leave(struct isr_answer *a)
{
    struct isr_serve *serve = a->serve;
    struct isr_replica *r = a->replica;
    struct isr_partition *part = r->part;
    pthread_mutex_lock(&part->mu);
    if (r->serve == serve && r->asks) {
        isr_serve_news(r, ISR_FIRST, NULL);
    }
    pthread_mutex_unlock(&part->mu);
    isr_unref(part);
    pthread_mutex_lock(&serve->mu);
    serve->interrupted = true;
    if (!serve->posted) {
        serve->posted = true;
        isr_post(serve->node->isr, &serve->task);
    }
    pthread_mutex_unlock(&serve->mu);
}

static void answer_go(struct isr_answer *a)
{
    while (answer_next(a)) {
        struct isr_partition *part = a->replica->part;
        int rc = STI_E_UNAVAILABLE;
        atomic_store(&a->turn, 0);
        if (a->here && a->head.count >= HERE_ROWS) {
            rc = STI_E_WOULD_BLOCK;
        } else if (isr_enter(part)) {
            rc = part->ops->read(part->ctx, &a->read);
            isr_leave(part);
        }
        if (rc == STI_E_WOULD_BLOCK && a->here) {
            answer_leave(a);
            return;
        }
        if (rc != STI_OK) {
            a->status = rc;
        } else if (atomic_exchange(&a->turn, 1) == 0) {
            return; /* read_done goes on */
        }
        if (!answer_read(a)) {
            break;
        }
    }
    answer_send(a);
}

/* Answer the fetch that waits, if there is something to tell.
 * @param due  also if there is not @param here  not on the executor */
static void answer_begin(struct isr_serve *serve, bool due, bool here)
{
    struct isr_answer *a = serve->answer; /* the thread that sets `answering` owns it */
    pthread_mutex_lock(&serve->mu);
    bool begins =
        serve->waiting != NULL && !serve->answering && (due || !list_is_empty(&serve->news));
    if (begins) {
        a->incoming = serve->waiting;
        a->session = atomic_load(&serve->session);
        a->head = (struct isr_head){.version = ISR_WIRE_VERSION, .session = serve->number};
        a->slice_count = 0;
        a->bytes = 0;
        a->here = here;
        serve->waiting = NULL;
        serve->answering = true;
        (void)atomic_fetch_add(&serve->node->isr->tasks, 1);
    }
    pthread_mutex_unlock(&serve->mu);
    if (begins) {
        answer_go(a);
    }
}

static void serve_run(struct sti_task *task)
{
    struct isr_serve *serve = STI_CONTAINER_OF(task, struct isr_serve, task);
    pthread_mutex_lock(&serve->mu);
    bool interrupted = serve->interrupted;
    serve->posted = serve->interrupted = false;
    pthread_mutex_unlock(&serve->mu);
    if (interrupted) {
        serve->answer->here = false;
        answer_go(serve->answer);
    } else {
        answer_begin(serve, false, false);
    }
    isr_task_ended(serve->node->isr);
}

void isr_serve_go(struct isr_serve *serve)
{
    pthread_mutex_lock(&serve->mu);
    bool interrupted = serve->interrupted; /* meanwhile: an answer waits for this */
    serve->posted = interrupted;
    if (interrupted) {
        isr_post(serve->node->isr, &serve->task);
    }
    pthread_mutex_unlock(&serve->mu);
    if (!interrupted) {
        answer_begin(serve, false, true);
    }
}

static void timer_run(struct sti_task *task)
{
    struct isr_serve *serve = STI_CONTAINER_OF(task, struct isr_serve, timer.task);
    struct isr *isr = serve->node->isr;
    pthread_mutex_lock(&serve->mu);
    bool due = serve->waiting != NULL && serve->answer_us <= sti_now_us(isr->host);
    serve->armed = serve->waiting != NULL && !due;
    if (serve->armed) { /* the fetch that it was armed for has been answered, and others since */
        isr_arm(isr, &serve->timer, serve->answer_us);
    }
    pthread_mutex_unlock(&serve->mu);
    if (due) {
        answer_begin(serve, true, false);
    }
    isr_task_ended(isr);
}

/* ---- requests -------------------------------------------------------------------------------- */

static void refuse(struct isr *isr, struct sti_peer_incoming *incoming, int status)
{
    isr->peer->respond(incoming, status, NULL, NULL, 0);
}

/* Find the session that a request belongs to, or begin it. What an older one has left waiting is
 * returned. @return STI_OK, or why the request is refused */
static int session_find(struct isr_serve *serve, const struct isr_head *head, uint64_t *session,
                        struct sti_peer_incoming **left)
{
    int rc = STI_OK;
    *left = NULL;
    if (head->incarnation != atomic_load(&serve->node->incarnation)) {
        return STI_E_UNAVAILABLE; /* an old one, or this node has yet to learn of the new one */
    }
    pthread_mutex_lock(&serve->mu);
    bool same = head->incarnation == serve->incarnation;
    if (same && head->session < serve->number) {
        rc = STI_E_CANCELLED;
    } else if (!same || head->session > serve->number) {
        *left = serve->waiting;
        serve->waiting = NULL;
        serve->number = head->session;
        serve->incarnation = head->incarnation;
        (void)atomic_fetch_add(&serve->session, 1);
    }
    *session = atomic_load(&serve->session);
    pthread_mutex_unlock(&serve->mu);
    return rc;
}

/* Take one position. @return STI_OK, or why it is refused */
static int position_take(struct isr_serve *serve, uint64_t session,
                         const struct isr_position *position)
{
    struct isr_partition *part =
        isr_find(serve->node->isr, position->topic_id, position->partition);
    struct isr_after after = {.change = NULL};
    if (part == NULL) {
        return STI_E_NOT_LEADER;
    }
    pthread_mutex_lock(&part->mu);
    int rc = isr_lead_position(part, serve, session, position, &after);
    pthread_mutex_unlock(&part->mu);
    isr_after(part, &after);
    isr_unref(part);
    return rc;
}

/* Have a fetch wait. */
static void fetch_park(struct isr_serve *serve, uint64_t session,
                       struct sti_peer_incoming *incoming)
{
    struct isr *isr = serve->node->isr;
    bool news = false;
    pthread_mutex_lock(&serve->mu);
    bool current = session == atomic_load(&serve->session) && serve->waiting == NULL &&
                   !atomic_load(&isr->stopping);
    if (current) {
        serve->waiting = incoming;
        serve->answer_us = sti_now_us(isr->host) + (uint64_t)isr->conf->fetch_wait_ms * 1000u;
        if (!serve->armed) {
            serve->armed = true;
            isr_arm(isr, &serve->timer, serve->answer_us);
        }
        news = !list_is_empty(&serve->news) && !serve->posted && !serve->answering;
    }
    pthread_mutex_unlock(&serve->mu);
    if (!current) {
        refuse(isr, incoming, STI_E_CANCELLED);
    } else if (news) {
        answer_begin(serve, false, true);
    }
}

/* An answer with the positions that are refused, which come before the head in one piece. */
struct refusals {
    struct isr_head head;
    struct isr_row rows[];
};

void isr_serve_handle(void *ctx, struct sti_peer_incoming *incoming)
{
    struct isr *isr = ctx;
    struct isr_node *node = isr_node(isr, incoming->from_node);
    struct refusals *refused = NULL;
    struct sti_peer_incoming *left;
    struct isr_serve *serve;
    struct isr_position position;
    struct isr_head head;
    uint64_t session = 0;
    if (strcmp(incoming->method, ISR_PART) == 0) {
        isr_part_handle(isr, incoming);
        return;
    }
    int rc = node == NULL ? STI_E_NO_MEMORY : STI_OK;
    struct cursor cursor = cursor_of_slices(incoming->request, incoming->request_count);
    if (!cursor_copy(&cursor, &head, sizeof head) || head.version != ISR_WIRE_VERSION ||
        head.lane >= ISR_LANES || head.count > ISR_ROWS_MAX ||
        cursor.left != head.count * sizeof position) {
        rc = STI_E_INVALID_ARGUMENT;
    }
    if (rc != STI_OK ||
        (rc = session_find(serve = &node->serve[head.lane], &head, &session, &left)) != STI_OK) {
        refuse(isr, incoming, rc);
        return;
    }
    if (left != NULL) {
        refuse(isr, left, STI_E_CANCELLED);
    }
    for (uint32_t i = 0; i < head.count && rc == STI_OK; i++) {
        (void)cursor_copy(&cursor, &position, sizeof position);
        int status = position_take(serve, session, &position);
        if (status != STI_OK && refused == NULL) {
            refused = malloc(sizeof *refused + (head.count - i) * sizeof(struct isr_row));
            rc = refused == NULL ? STI_E_NO_MEMORY : STI_OK;
            if (refused != NULL) {
                refused->head =
                    (struct isr_head){.version = ISR_WIRE_VERSION, .session = head.session};
            }
        }
        if (status != STI_OK && refused != NULL) {
            row_id(&refused->rows[refused->head.count++], position.topic_id, position.partition,
                   position.leader_epoch, position.ask, status);
        }
    }
    if (rc == STI_OK && refused == NULL && strcmp(incoming->method, ISR_FETCH) == 0) {
        fetch_park(serve, session, incoming);
        return;
    }
    struct isr_head none = {.version = ISR_WIRE_VERSION, .session = head.session};
    struct sti_slice answer = sti_slice_borrow(&none, sizeof none);
    if (refused != NULL) {
        answer = sti_slice_borrow(refused,
                                  sizeof *refused + refused->head.count * sizeof(struct isr_row));
    }
    isr->peer->respond(incoming, rc, NULL, &answer, rc == STI_OK ? 1 : 0);
    free(refused);
}

/* ---- life ------------------------------------------------------------------------------------ */

bool isr_serve_init(struct isr_serve *serve, struct isr_node *node)
{
    serve->answer = malloc(sizeof *serve->answer);
    if (serve->answer == NULL) {
        return false;
    }
    serve->answer->serve = serve;
    serve->node = node;
    pthread_mutex_init(&serve->mu, NULL);
    serve->task.run = serve_run;
    serve->timer.task.run = timer_run;
    return true;
}

void isr_serve_fini(struct isr_serve *serve)
{
    if (serve->answer != NULL) {
        free(serve->answer);
        pthread_mutex_destroy(&serve->mu);
    }
}

void isr_serve_stop(struct isr_serve *serve)
{
    struct isr *isr = serve->node->isr;
    pthread_mutex_lock(&serve->mu);
    struct sti_peer_incoming *waiting = serve->waiting;
    serve->waiting = NULL;
    if (serve->armed) {
        serve->armed = !isr_cancel(isr, &serve->timer);
    }
    pthread_mutex_unlock(&serve->mu);
    if (waiting != NULL) {
        refuse(isr, waiting, STI_E_UNAVAILABLE);
    }
}
