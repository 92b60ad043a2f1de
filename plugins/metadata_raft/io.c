/* io.c -- the callbacks of struct raft_io, and the queue of disk operations behind them. */
#include "io.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "lib/metadata_log/file.h"
#include "streamit/minmax.h"

enum { BATCH_BYTES = 256 * 1024, RETRY_US = 200000, CAPACITY_KB = UINT16_MAX, HELD_MS = 1000 };

/* See disk_allowance_ms. A rival needs one allowance to time out and one to sync its next vote. The
 * third is a margin. */
enum { ALLOWANCE_TIMEOUTS_MAX = 10, YIELD_ALLOWANCES = 3 };

enum op_kind { OP_WRITE, OP_PUT, OP_GET };

/* One operation for the disk strand. */
struct quorum_op {
    struct quorum_op *next;
    enum op_kind kind;
    struct request { /* the library's requests, in order */
        void *req;
        void (*callback)(void);
    } * requests;
    size_t request_count, request_capacity;
    struct quorum_records records;        /* OP_WRITE */
    uint64_t vote;                        /* number of its last vote record; 0: none */
    const struct raft_snapshot *snapshot; /* OP_PUT: borrowed until the callback */
    unsigned trailing;                    /* entries to keep; 0: a leader's snapshot */
    uint8_t *file;                        /* OP_GET */
    uint64_t index, len;
    int status;
    struct sti_err err;
};

/* A message that waits until a vote is durable. */
struct quorum_held {
    struct quorum_held *next;
    raft_id to;
    uint64_t vote;
    struct buffer message;
};

static struct quorum_io *io_of(const struct raft_io *base)
{
    return base->impl;
}

_Noreturn void quorum_io_die(const struct sti_host *host, const struct sti_err *err)
{
    sti_log(host, STI_LOG_ERROR, "metadata_failed",
            "the cluster's metadata could not be synced: the process ends, and a restart reads it "
            "again",
            STI_F_STR("cause", err->msg));
    _exit(EXIT_FAILURE);
}

/* ---- operations ------------------------------------------------------------------------------ */

static struct quorum_op *op_add(struct quorum_io *io, enum op_kind kind)
{
    struct quorum_op *op = quorum_alloc(sizeof *op);

    op->kind = kind;
    op->records.bytes = QUORUM_BUFFER;
    *(io->waiting == NULL ? &io->waiting : &io->last->next) = op;
    io->last = op;
    return op;
}

/* Return the operation for the next write. Consecutive queued writes share one operation. */
static struct quorum_op *op_write(struct quorum_io *io)
{
    return io->waiting != NULL && io->last->kind == OP_WRITE ? io->last : op_add(io, OP_WRITE);
}

static void op_request(struct quorum_op *op, void *req, void (*callback)(void))
{
    if (op->request_count == op->request_capacity) {
        op->request_capacity = 2 * op->request_capacity + 4;
        op->requests = quorum_realloc(op->requests, op->request_capacity * sizeof *op->requests);
    }
    op->requests[op->request_count++] = (struct request){.req = req, .callback = callback};
}

/* Queue a changed term or vote, so that it is written before any later record. */
static void queue_vote(struct quorum_io *io)
{
    if (io->vote_changed) {
        struct quorum_op *op = op_write(io);
        quorum_record_vote(&op->records, io->term, io->vote);
        op->vote = ++io->votes_queued;
        io->vote_ms = io->base.time(&io->base);
        io->vote_changed = false;
    }
}

static int snapshot_fill(void *ctx, const struct sti_metadata_sink *sink, struct sti_err *err)
{
    const struct raft_snapshot *s = ctx;
    struct buffer head = QUORUM_BUFFER;
    struct raft_buffer conf;

    if (raft_configuration_encode(&s->configuration, &conf) != 0) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a snapshot");
    }

    buffer_put64(&head, s->term);
    buffer_put64(&head, s->configuration_index);
    buffer_put32(&head, (uint32_t)conf.len);
    buffer_put(&head, conf.base, conf.len);

    int rc = sink->write(sink->ctx, head.data, head.len, err);
    for (unsigned i = 0; rc == STI_OK && i < s->n_bufs; i++) {
        rc = sink->write(sink->ctx, s->bufs[i].base, s->bufs[i].len, err);
    }

    raft_free(conf.base);
    quorum_buffer_fini(&head);
    return rc;
}

/* Run the current operation. A full disk delays it, or fails a local snapshot.
 * @thread disk strand */
static void op_run(struct sti_task *task)
{
    struct quorum_io *io = STI_CONTAINER_OF(task, struct quorum_io, task);
    struct quorum_op *op = io->current;
    const struct raft_snapshot *s = op->snapshot;
    bool uncertain = false;
    STI_ASSERT_ON_STRAND(io->disk);

    sti_err_clear(&op->err);
    io->disk_steps++;
    if (op->kind == OP_WRITE) {
        op->status = quorum_log_write(io->raft_log, &op->records, &uncertain, &op->err);
    } else if (op->kind == OP_PUT) {
        uint64_t keep = s->index > op->trailing ? s->index - op->trailing + 1 : 1;
        op->status = quorum_log_snapshot(io->raft_log, s->index, op->trailing == 0 ? 0 : keep,
                                         snapshot_fill, (void *)(uintptr_t)s, &uncertain, &op->err);
    } else {
        op->status =
            quorum_log_read_snapshot(io->raft_log, &op->index, &op->file, &op->len, &op->err);
    }
    io->disk_steps++;

    bool full = op->status == STI_E_DISK_FULL && !uncertain;
    io->disk_low = full || io->raft_log->log.space_low;
    io->log_bytes = io->raft_log->log.pos;

    if (full && (op->kind == OP_WRITE || op->trailing == 0)) {
        io->host->timer_arm(io->host->ctx, &io->retry, sti_now_us(io->host) + RETRY_US);
        return;
    }

    if (op->status != STI_OK && !(full && op->kind == OP_PUT)) {
        quorum_io_die(io->host, &op->err);
    }
    io->done(io->ctx);
}

static void op_retry(struct sti_task *task)
{
    struct quorum_io *io = STI_CONTAINER_OF(task, struct quorum_io, retry.task);
    op_run(&io->task);
}

void quorum_io_start(struct quorum_io *io)
{
    STI_ASSERT_ON_STRAND(io->host->urgent);

    queue_vote(io);
    if (io->current == NULL && io->waiting != NULL) {
        io->current = io->waiting;
        io->waiting = io->current->next;
        io->host->strand_post(io->host->ctx, io->disk, &io->task);
    }
}

/* Convert a snapshot file for the library, in memory from raft_malloc. @return NULL if malformed */
static struct raft_snapshot *snapshot_parse(const uint8_t *file, uint64_t len, uint64_t index)
{
    struct cursor in = cursor_of_bytes(file + METALOG_SNAPSHOT_HEADER_LEN,
                                       (size_t)len - METALOG_SNAPSHOT_HEADER_LEN);
    struct raft_snapshot *s = quorum_alloc(sizeof *s);

    s->index = index;
    s->term = cursor_get64(&in);
    s->configuration_index = cursor_get64(&in);
    size_t conf_len = cursor_get32(&in);

    struct raft_buffer conf = {.base = (void *)(uintptr_t)cursor_get_bytes(&in, conf_len),
                               .len = conf_len};
    if (in.failed || raft_configuration_decode(&conf, &s->configuration) != 0) {
        raft_free(s);
        return NULL;
    }

    s->n_bufs = 1;
    s->bufs = quorum_alloc(sizeof *s->bufs);
    s->bufs[0] = (struct raft_buffer){.base = quorum_alloc(in.left), .len = in.left};
    memcpy(s->bufs[0].base, in.at, in.left);
    return s;
}

static void op_finish(struct quorum_io *io, struct quorum_op *op, int status)
{
    for (size_t i = 0; op->kind == OP_WRITE && i < op->request_count; i++) {
        ((raft_io_append_cb)op->requests[i].callback)(op->requests[i].req, status);
    }

    if (op->kind == OP_PUT) {
        io->writing_snapshot = false;
        ((raft_io_snapshot_put_cb)op->requests[0].callback)(
            op->requests[0].req, status != 0 || op->status == STI_OK ? status : RAFT_NOSPACE);
    }

    struct raft_snapshot *s = NULL;
    if (op->kind == OP_GET && status == 0 && op->file != NULL) {
        s = snapshot_parse(op->file, op->len, op->index);
    }
    if (s != NULL) { /* after an error, the library would free uninitialized memory */
        io->read_index = s->index;
        io->read_term = s->term;
        ((raft_io_snapshot_get_cb)op->requests[0].callback)(op->requests[0].req, s, 0);
    }

    raft_free(op->requests);
    quorum_buffer_fini(&op->records.bytes);
    free(op->file);
    raft_free(op);
}

/* With a slow disk, a candidate or voter would time out before its messages are sent. So its timer
 * starts when they are sent. A node that has refused its vote keeps its timer: otherwise a
 * candidate that cannot win could keep the better node from standing, term after term. */
static void restart_election_timer(struct quorum_io *io)
{
    struct raft *raft = io->base.data;
    raft_time now = io->base.time(&io->base);

    io->vote_sync_ms = now - io->vote_ms;
    if (raft_state(raft) != RAFT_LEADER && io->vote != 0) {
        quorum_raft_restart_timer(raft, now);
    }
}

static void release_held(struct quorum_io *io)
{
    if (io->held != NULL && io->held->vote <= io->votes_durable && !io->closing) {
        restart_election_timer(io);
    }

    while (io->held != NULL && io->held->vote <= io->votes_durable) {
        struct quorum_held *held = io->held;
        io->held = held->next;
        if (io->held == NULL) {
            io->held_end = &io->held;
        }

        io->send(io->ctx, held->to, &held->message);
        quorum_buffer_fini(&held->message);
        raft_free(held);
    }
}

static void finish_close(struct quorum_io *io)
{
    while (io->waiting != NULL) {
        struct quorum_op *op = io->waiting;
        io->waiting = op->next;
        op_finish(io, op, RAFT_CANCELED);
    }

    io->votes_durable = UINT64_MAX;
    release_held(io);
    raft_io_close_cb closed = io->closed;
    io->closed = NULL;
    closed(&io->base);
}

void quorum_io_done(struct quorum_io *io)
{
    STI_ASSERT_ON_STRAND(io->host->urgent);
    struct quorum_op *op = io->current;
    STI_ASSERT(op != NULL && op->vote <= io->votes_queued);

    io->current = NULL;
    if (op->vote > 0) {
        io->votes_durable = op->vote;
        release_held(io);
    }

    op_finish(io, op, io->closing ? RAFT_CANCELED : 0);
    if (io->closing) {
        finish_close(io);
    }
}

/* ---- struct raft_io -------------------------------------------------------------------------- */

static int io_init(struct raft_io *base, raft_id id, const char *address)
{
    struct quorum_io *io = io_of(base);
    (void)address;

    io->id = id;
    io->term = io->stored->term;
    io->vote = io->stored->vote;
    return 0;
}

static void io_close(struct raft_io *base, raft_io_close_cb callback)
{
    struct quorum_io *io = io_of(base);

    io->closing = true;
    io->closed = callback;

    if (io->current == NULL) {
        finish_close(io);
    }
}

static bool is_sole_voter(const struct raft_configuration *conf, raft_id id)
{
    unsigned voters = 0;
    bool self = false;
    for (unsigned i = 0; i < conf->n; i++) {
        if (conf->servers[i].role == RAFT_VOTER) {
            voters++;
            self = self || conf->servers[i].id == id;
        }
    }
    return voters == 1 && self;
}

/* True if `id` is the only voter in the last stored configuration. */
static bool stored_is_sole_voter(const struct quorum_stored *stored,
                                 const struct raft_snapshot *snapshot, raft_id id)
{
    for (size_t i = stored->count; i-- > 0;) {
        struct raft_configuration conf;
        struct raft_buffer buf = {.base = stored->bytes.data + stored->entries[i].at,
                                  .len = stored->entries[i].len};
        if (stored->entries[i].type == RAFT_CHANGE && raft_configuration_decode(&buf, &conf) == 0) {
            bool alone = is_sole_voter(&conf, id);
            raft_configuration_close(&conf);
            return alone;
        }
    }
    return snapshot != NULL && is_sole_voter(&snapshot->configuration, id);
}

/* Copy the stored entries for the library, in batches. It frees a batch with its last entry. */
static struct raft_entry *load_entries(const struct quorum_stored *stored)
{
    struct raft_entry *entries = quorum_alloc(stored->count * sizeof *entries);

    for (size_t i = 0, end = 0; i < stored->count; i = end) {
        size_t size = 0;
        for (; end < stored->count && (end == i || size < BATCH_BYTES); end++) {
            size += stored->entries[end].len;
        }

        uint8_t *batch = quorum_alloc(size), *at = batch;
        for (size_t k = i; k < end; k++) {
            const struct quorum_stored_entry *entry = &stored->entries[k];
            entries[k] = (struct raft_entry){.term = entry->term,
                                             .type = (enum raft_entry_type)entry->type,
                                             .buf = {.base = at, .len = entry->len},
                                             .batch = batch};
            if (entry->len > 0) {
                memcpy(at, stored->bytes.data + entry->at, entry->len);
            }
            at += entry->len;
        }
    }

    return entries;
}

static int io_load(struct raft_io *base, raft_term *term, raft_id *vote,
                   struct raft_snapshot **snapshot, raft_index *start_index,
                   struct raft_entry **entries, size_t *count)
{
    struct quorum_io *io = io_of(base);
    const struct quorum_stored *stored = io->stored;
    *snapshot = NULL;
    if (stored->snapshot != NULL) {
        *snapshot = snapshot_parse(stored->snapshot, stored->snapshot_len, stored->snapshot_index);
        if (*snapshot == NULL) {
            (void)snprintf(base->errmsg, sizeof base->errmsg, "the snapshot is malformed");
            return RAFT_CORRUPT;
        }
    }

    /* Guard: a sole voter becomes leader without a new term. If it has lost entries of this term
     * that other nodes have, two different entries would get the same index and term. */
    if (stored_is_sole_voter(stored, *snapshot, io->id)) {
        io->term++;
        io->vote = io->id;
        io->vote_changed = true;
    }

    *term = io->term;
    *vote = io->vote;
    *count = stored->count;
    *start_index = stored->count > 0 ? stored->first : stored->snapshot_index + 1;
    *entries = stored->count > 0 ? load_entries(stored) : NULL;
    io->next = *start_index + stored->count;
    io->last_term =
        stored->count > 0 ? stored->entries[stored->count - 1].term : stored->snapshot_term;
    return 0;
}

static int io_start(struct raft_io *base, unsigned msecs, raft_io_tick_cb tick,
                    raft_io_recv_cb receive)
{
    struct quorum_io *io = io_of(base);
    (void)msecs; /* quorum_io_due_ms schedules the ticks */
    io->tick = tick;
    io->receive = receive;
    return 0;
}

/* The library's bootstrap and recover are not used: raft_log.c prepares the folder. */
static int io_unsupported(struct raft_io *base, const struct raft_configuration *conf)
{
    (void)base;
    (void)conf;
    return RAFT_CANTBOOTSTRAP;
}

static int io_set_term(struct raft_io *base, raft_term term)
{
    struct quorum_io *io = io_of(base);
    io->term = term;
    io->vote = 0;
    io->has_better_rival = false;
    io->vote_changed = true;
    return 0;
}

static int io_set_vote(struct raft_io *base, raft_id id)
{
    struct quorum_io *io = io_of(base);
    io->vote = id;
    io->vote_changed = true;
    return 0;
}

static int io_send(struct raft_io *base, struct raft_io_send *req,
                   const struct raft_message *message, raft_io_send_cb callback)
{
    struct quorum_io *io = io_of(base);

    queue_vote(io);
    if (message->server_id != io->id) { /* drop the response to quorum_io_tick's own request */
        struct buffer out = QUORUM_BUFFER;
        quorum_message_put(io, message, &out);

        if (io->votes_durable >= io->votes_queued) {
            io->send(io->ctx, message->server_id, &out);
            quorum_buffer_fini(&out);
        } else {
            struct quorum_held *held = quorum_alloc(sizeof *held);
            *held = (struct quorum_held){
                .to = message->server_id, .vote = io->votes_queued, .message = out};
            *io->held_end = held;
            io->held_end = &held->next;
        }
    }

    callback(req, 0); /* frees the message */
    return 0;
}

static int io_append(struct raft_io *base, struct raft_io_append *req,
                     const struct raft_entry entries[], unsigned count, raft_io_append_cb callback)
{
    struct quorum_io *io = io_of(base);

    queue_vote(io);
    struct quorum_op *op = op_write(io);
    op_request(op, req, (void (*)(void))callback);

    for (unsigned i = 0; i < count; i++) {
        quorum_record_entry(&op->records, io->next++, entries[i].term, (int)entries[i].type,
                            entries[i].buf.base, entries[i].buf.len);
    }

    io->last_term = entries[count - 1].term;
    return 0;
}

/* Only the next index changes: the next entry record replaces all entries from there on. */
static int io_truncate(struct raft_io *base, raft_index index)
{
    io_of(base)->next = index;
    return 0;
}

static int io_snapshot_put(struct raft_io *base, unsigned trailing,
                           struct raft_io_snapshot_put *req, const struct raft_snapshot *snapshot,
                           raft_io_snapshot_put_cb callback)
{
    struct quorum_io *io = io_of(base);

    queue_vote(io);
    struct quorum_op *op = op_add(io, OP_PUT);
    op_request(op, req, (void (*)(void))callback);
    op->snapshot = snapshot;

    op->trailing = trailing;
    if (trailing == 0) {
        io->next = snapshot->index + 1;
        io->last_term = snapshot->term;
    }

    io->writing_snapshot = true;
    return 0;
}

static int io_snapshot_get(struct raft_io *base, struct raft_io_snapshot_get *req,
                           raft_io_snapshot_get_cb callback)
{
    op_request(op_add(io_of(base), OP_GET), req, (void (*)(void))callback);
    return 0;
}

static raft_time io_time(struct raft_io *base)
{
    return sti_now_us(io_of(base)->host) / 1000u;
}

/* The library calls this once, for a seed. */
static int io_random(struct raft_io *base, int min, int max)
{
    const struct sti_host *host = io_of(base)->host;
    uint32_t number;
    host->random(host->ctx, &number, sizeof number);
    return min + (int)(number % (uint32_t)(max - min));
}

void quorum_io_init(struct quorum_io *io, const struct sti_host *host, struct quorum_log *raft_log,
                    struct sti_strand *disk, struct quorum_stored *stored)
{
    *io = (struct quorum_io){.host = host,
                             .raft_log = raft_log,
                             .disk = disk,
                             .stored = stored,
                             .held_end = &io->held,
                             .task = {.run = op_run},
                             .retry = {.task = {.run = op_retry}, .strand = disk}};
    io->base = (struct raft_io){.version = 2,
                                .capacity = CAPACITY_KB, /* disk_low is used instead */
                                .impl = io,
                                .init = io_init,
                                .close = io_close,
                                .load = io_load,
                                .start = io_start,
                                .bootstrap = io_unsupported,
                                .recover = io_unsupported,
                                .set_term = io_set_term,
                                .set_vote = io_set_vote,
                                .send = io_send,
                                .append = io_append,
                                .truncate = io_truncate,
                                .snapshot_put = io_snapshot_put,
                                .snapshot_get = io_snapshot_get,
                                .time = io_time,
                                .random = io_random};
}

/* ---- time and callbacks ---------------------------------------------------------------------- */

/* Deliver a vote request to this node. The library refuses the vote, but adopts the term. */
static void adopt_term(struct quorum_io *io, raft_term term)
{
    struct raft_message m = {.type = RAFT_REQUEST_VOTE, .server_id = io->id, .server_address = "0"};
    m.request_vote = (struct raft_request_vote){.version = 2, .term = term, .disrupt_leader = true};
    io->receive(&io->base, &m);
}

void quorum_io_tick(struct quorum_io *io)
{
    STI_ASSERT_ON_STRAND(io->host->urgent);
    struct raft *raft = io->base.data;

    io->last_tick = io_time(&io->base);
    if (raft_state(raft) == RAFT_LEADER) {
        io->late_votes = 0;
    }

    if (raft_state(raft) == RAFT_FOLLOWER && io->trust != QUORUM_TRUSTED) {
        quorum_raft_restart_timer(raft, io->last_tick); /* it must not stand for election */
        return;
    }

    if (raft_state(raft) == RAFT_FOLLOWER &&
        is_sole_voter(quorum_raft_configuration(raft), io->id)) {
        /* Guard: a sole voter must lead in a new term, as in io_load. */
        adopt_term(io, raft_current_term(raft) + 1);
    }
    io->tick(&io->base);
}

/* Return how much longer than its timeout this node waits for the result of an election.
 *
 * The voters get as much time for their syncs as this node needed, and more for each response that
 * came too late. The limit keeps a stall that has ended from delaying the next election as long.
 *
 * Candidates that start within one sync of each other split the vote, and the library's random
 * timeouts are too close to separate them. So all others wait for the best one to try again. */
static raft_time disk_allowance_ms(const struct quorum_io *io)
{
    struct raft *raft = io->base.data;
    raft_time timeout = quorum_raft_election_timeout_ms(raft);
    raft_time allowance =
        MIN(io->vote_sync_ms + 2 * timeout * io->late_votes, ALLOWANCE_TIMEOUTS_MAX * timeout);

    if (quorum_raft_requests_votes(raft)) {
        return io->has_better_rival ? YIELD_ALLOWANCES * allowance : allowance;
    }

    raft_id leader;
    const char *address;
    raft_leader(raft, &leader, &address);

    bool voted_for_other = io->vote != 0 && io->vote != io->id;
    bool awaits_result = raft_state(raft) == RAFT_FOLLOWER && leader == 0 && voted_for_other;
    return awaits_result ? YIELD_ALLOWANCES * allowance : 0;
}

raft_time quorum_io_due_ms(const struct quorum_io *io)
{
    struct raft *raft = io->base.data;
    if (raft_state(raft) != RAFT_LEADER && io->held != NULL) {
        return sti_now_us(io->host) / 1000u + HELD_MS; /* see restart_election_timer */
    }

    raft_time due = raft_timeout(raft) + disk_allowance_ms(io);

    /* A leader that is ticked more often than it sends heartbeats considers its followers dead. */
    raft_time earliest =
        io->last_tick + (raft_state(raft) == RAFT_LEADER ? quorum_raft_heartbeat_ms(raft) : 1);
    return MAX(due, earliest);
}

/* Deliver the message with which a leader transfers leadership. The library ignores it unless this
 * node is a voter, follows that leader and has stored all its entries. An election is always
 * safe. */
void quorum_io_leader_gone(struct quorum_io *io, raft_id leader)
{
    struct raft_message m = {.type = RAFT_TIMEOUT_NOW, .server_id = leader, .server_address = "0"};

    m.timeout_now = (struct raft_timeout_now){.version = 1,
                                              .term = raft_current_term(io->base.data),
                                              .last_log_index = io->next - 1,
                                              .last_log_term = io->last_term};

    if (io->trust == QUORUM_TRUSTED && !io->contradicted) {
        io->receive(&io->base, &m);
    }
}

void quorum_io_rejoin(struct quorum_io *io, raft_term term, struct quorum_position goal)
{
    struct raft *raft = io->base.data;
    if (raft_state(raft) != RAFT_FOLLOWER) {
        term = MAX(term, raft_current_term(raft) + 1); /* only a later term makes it step down */
    }
    if (term > raft_current_term(raft)) {
        adopt_term(io, term);
    }

    if (raft_voted_for(raft) == 0) { /* it may have voted in this term, and forgotten that */
        quorum_raft_set_vote(raft, io->id);
        (void)io_set_vote(&io->base, io->id);
    }

    io->trust = QUORUM_BEHIND;
    io->goal = goal;
}

bool quorum_io_has_caught_up(const struct quorum_io *io)
{
    const struct raft *raft = io->base.data;
    struct quorum_position stored = quorum_raft_last_stored(raft);
    return !io->vote_changed && io->votes_durable >= io->votes_queued &&
           !quorum_is_before(stored, io->goal);
}
