/* io.h -- implements struct raft_io: the disk, the network and the clock for C-Raft.
 *
 * After open, these functions run on the urgent strand, and never wait for the disk. Writes are
 * queued as operations, which run one at a time on the disk strand. Writes that arrive meanwhile
 * share the next sync. C-Raft assumes that term and vote are durable as soon as it has set them, so
 * later messages are held until their record is synced.
 *
 * C-Raft 0.22.1 has ten bugs that lose data or stop a cluster. io.c, message.c and fsm.c prevent
 * the messages and timings that trigger them: search for "Guard", and see
 * docs/internals/decisions/metadata.md#raft. The library also has rules that it does not check:
 *
 *   - append and send never fail. Callbacks of append run later, in order; that of send at once.
 *   - quorum_raft_run_callbacks must run after every call into the library.
 *   - A leader must not be ticked before quorum_io_due_ms.
 *   - raft_apply gets exactly one buffer, and snapshot_trailing is not 0.
 */
#ifndef QUORUM_IO_H
#define QUORUM_IO_H

#include "raft_log.h"
#include "raft_private.h"
#include "streamit/engine.h"

struct quorum_op;
struct quorum_held;

/* True if a log that ends at `a` is less recent than one that ends at `b`. */
static inline bool quorum_is_before(struct quorum_position a, struct quorum_position b)
{
    return a.term != b.term ? a.term < b.term : a.index < b.index;
}

/* The rights of a member. restored.c explains them. */
enum quorum_trust { QUORUM_TRUSTED, QUORUM_ASKING, QUORUM_BEHIND };

struct quorum_io {
    struct raft_io base; /* base.data is the struct raft */
    const struct sti_host *host;
    struct quorum_log *raft_log; /* only the disk strand uses it */
    struct sti_strand *disk;
    struct quorum_stored *stored; /* NULL after raft_start has returned */
    /* Sends a message to a member, or drops it. */
    void (*send)(void *ctx, raft_id to, const struct buffer *message);
    /* Runs on the disk strand when an operation has ended, and must post a call of
     * quorum_io_done. */
    void (*done)(void *ctx);
    void *ctx;

    raft_io_tick_cb tick;
    raft_io_recv_cb receive;
    raft_io_close_cb closed;
    raft_id id, vote;
    raft_term term;
    raft_index next;     /* index of the next entry to append */
    raft_term last_term; /* term of the entry before `next` */
    raft_time last_tick;
    raft_time leader_ms;    /* when the last message of a leader arrived */
    raft_time vote_ms;      /* when term and vote were last queued */
    raft_time vote_sync_ms; /* how long they took to become durable */
    unsigned late_votes;    /* responses that came after their election, since the last leader */
    bool has_better_rival;  /* in this term, a candidate with precedence has asked for a vote */
    raft_index read_index;  /* index and term of the snapshot that was read last */
    raft_term read_term;
    bool vote_changed; /* term or vote has changed, and is not queued yet */
    bool stale;        /* the message that is being delivered has an old term */
    enum quorum_trust trust;
    struct quorum_position goal; /* with QUORUM_BEHIND: the end of the best log of the others */
    bool contradicted; /* a leader has contradicted a committed entry; all messages are dropped */
    bool writing_snapshot;
    bool closing;
    uint64_t votes_queued, votes_durable; /* counts of vote records */
    struct quorum_held *held, **held_end; /* messages that wait for a vote record */
    struct quorum_op *waiting, *last;     /* the queue of operations */
    struct quorum_op *current;            /* the operation on the disk strand, or NULL */
    struct sti_task task;                 /* runs `current` */
    struct sti_timer retry;               /* runs `current` again after a full disk */
    _Atomic uint64_t disk_steps;          /* odd while an operation uses the disk */
    _Atomic bool disk_low;                /* only commands that free space are accepted */
    _Atomic uint64_t log_bytes;           /* size of the current log file */
};

/* Initialize `io`. The caller then sets `send`, `done` and `ctx`. */
void quorum_io_init(struct quorum_io *io, const struct sti_host *host, struct quorum_log *raft_log,
                    struct sti_strand *disk, struct quorum_stored *stored);
/* True if an encoded message is an AppendEntries without entries, or the result of any
 * AppendEntries. @thread any */
bool quorum_message_is_heartbeat(struct cursor in);
/* Deliver a message from member `from` to C-Raft. A malformed message is dropped. */
void quorum_io_receive(struct quorum_io *io, raft_id from, const uint8_t *data, size_t len);
/* Let C-Raft check its timeouts. */
void quorum_io_tick(struct quorum_io *io);
/* Return the time for the next quorum_io_tick. Any call into the library may change it. */
raft_time quorum_io_due_ms(const struct quorum_io *io);
/* Start an election now, because the process of `leader` has ended. */
void quorum_io_leader_gone(struct quorum_io *io, raft_id leader);
/* Enter QUORUM_BEHIND: follow in `term` or a later one, and give up the vote of that term. */
void quorum_io_rejoin(struct quorum_io *io, raft_term term, struct quorum_position goal);
/* True if that term and a log that reaches the goal are durable. */
bool quorum_io_has_caught_up(const struct quorum_io *io);
/* Post the next operation to the disk strand, unless one is running. */
void quorum_io_start(struct quorum_io *io);
/* Finish the current operation: send the messages that waited for it, and run its callbacks. */
void quorum_io_done(struct quorum_io *io);

/* Log a disk error and exit with status 1: the library can neither undo a write nor step down.
 * @thread any */
_Noreturn void quorum_io_die(const struct sti_host *host, const struct sti_err *err);

/* Encode a message of C-Raft (message.c). */
void quorum_message_put(struct quorum_io *io, const struct raft_message *message,
                        struct buffer *out);

#endif /* QUORUM_IO_H */
