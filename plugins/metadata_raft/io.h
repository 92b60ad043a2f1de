/* io.h -- disk, network and clock for C-Raft.
 *
 * All functions are called by urgent tasks, which never wait for the disk. What is to be written
 * waits in operations, one of which is under way on the strand `disk`; all that comes meanwhile
 * is the next one, and shares one sync. C-Raft believes that term and vote are durable once it has
 * told them. They are a record like others, and messages that were sent later wait until it is
 * written.
 *
 * Version 0.22.1 of the library has nine bugs that lose data or stop a cluster. None can be
 * repaired from outside, but each needs a message or a moment that io.c, message.c and fsm.c do
 * not let happen. Look for "Guard" there, and see docs/decisions/0035-raft.md. The library also has
 * rules that it does not check:
 *
 *   - append and send never fail, and their callbacks come later, in order (send: at once)
 *   - after every call into the library mra_io_run_callbacks runs the callbacks of finished requests
 *   - a leader is ticked when mra_io_due_ms says, not more often
 *   - raft_apply is given one buffer; snapshot_trailing is not 0
 */
#ifndef MRA_IO_H
#define MRA_IO_H

#include <raft.h>

#include "journal.h"
#include "streamit/engine.h"

#if !defined(RAFT_VERSION_NUMBER) || RAFT_VERSION_NUMBER < 2201
#error "C-Raft before 0.22.1 loses data in clusters: install libraft-dev from bookworm-backports"
#endif

struct mra_op;
struct mra_held;

struct mra_io {
    struct raft_io base; /* base.data is the struct raft */
    const struct sti_host *host;
    struct mra_journal *journal; /* the disk strand's */
    struct sti_strand *disk;
    struct mra_stored *stored; /* until raft_start has returned */
    /* Send a message to a member, or drop it. */
    void (*send)(void *ctx, raft_id to, const struct buffer *message);
    /* An operation has ended: call mra_io_done as an urgent task. Any thread. */
    void (*done)(void *ctx);
    void *ctx;

    raft_io_tick_cb tick;
    raft_io_recv_cb receive;
    raft_io_close_cb closed;
    raft_id id, vote;
    raft_term term;
    raft_index next;     /* index of the next entry to append */
    raft_term last_term; /* of the entry before it */
    raft_time last_tick;
    raft_time leader_ms;   /* when a leader was heard */
    raft_time vote_ms;     /* when term or vote were queued */
    raft_index read_index; /* of the snapshot that was read last */
    raft_term read_term;
    bool vote_changed;     /* term or vote: not in an operation yet */
    bool stale;            /* the message that is being received is of an old term */
    bool writing_snapshot; /* a snapshot is being written */
    bool closing;
    uint64_t votes_queued, votes_durable; /* records of term and vote */
    struct mra_held *held, **held_end;    /* messages that wait for one */
    struct mra_op *waiting, *last;        /* operations */
    struct mra_op *current;               /* under way on the disk strand */
    struct sti_task task;                 /* ... where it runs */
    struct sti_timer retry;               /* ... or waits for space */
    _Atomic bool disk_low;                /* only what frees space shall be proposed */
    _Atomic uint64_t log_bytes;           /* of the present file */
};

void mra_io_init(struct mra_io *io, const struct sti_host *host, struct mra_journal *journal,
                 struct sti_strand *disk, struct mra_stored *stored);
/* A message from `from`. It is dropped if it is malformed. */
void mra_io_receive(struct mra_io *io, raft_id from, const uint8_t *data, size_t len);
void mra_io_tick(struct mra_io *io);
/* When to call mra_io_tick. Changes with every call into the library. */
raft_time mra_io_due_ms(const struct mra_io *io);
/* The leader's process is gone: begin an election now. */
void mra_io_leader_gone(struct mra_io *io, raft_id leader);
/* Run callbacks of finished requests. */
void mra_io_run_callbacks(struct raft *raft);
/* Begin the next operation. */
void mra_io_start(struct mra_io *io);
void mra_io_done(struct mra_io *io);

/* message.c */
void mra_message_put(struct mra_io *io, const struct raft_message *message, struct buffer *out);

#endif /* MRA_IO_H */
