/* member.h -- a consumer as a member of a group. member.c gets partitions from the coordinator and
 * releases them; commit.c commits offsets.
 *
 *     poll thread                                   the application's thread
 *     PollAssignment -> assignment, wake the poll -> sti_consumer_poll: callbacks, commits, readers
 *     PollAssignment, at once  <-  revoked partitions are released  <-
 *
 * Either one PollAssignment call is in progress, or a timer is armed for the next one. While the
 * application's thread applies an assignment (`busy`), responses are dropped, and the coordinator
 * repeats them. So no other thread changes `assignment` meanwhile.
 *
 * Commits are sent one at a time, in order, so that a retry never overtakes a later commit. A
 * partition is released only after all commits have ended.
 *
 * Lock. The consumer's mutex protects everything except `config`.
 */
#ifndef CLIENT_MEMBER_H
#define CLIENT_MEMBER_H

#include "consumer.h"

enum { MEMBER_ID_SIZE = 256, COMMITS_MAX = 1000 };

struct commit;

struct member {
    struct sti_consumer *consumer;
    struct sti_subscription config; /* its strings are copies */
    struct client_coordinator coordinator;
    char id[MEMBER_ID_SIZE]; /* "": not joined */
    int32_t epoch;           /* member epoch of `assignment` */
    struct client_assignment assignment;
    struct client_assignment
        lost;          /* partitions that were lost, and that the application still reads */
    bool busy;         /* the application's thread is applying an assignment */
    bool missed;       /* a response was dropped while `busy` was set */
    bool poll_expired; /* max_poll_interval_ms has passed; the next poll rejoins */
    bool ended;        /* the member is closed or fenced, and makes no more calls */
    bool calling, armed;
    bool stale; /* the call in progress is outdated, so its response is ignored */
    struct client_call call;
    struct client_timer poll_timer; /* starts the next PollAssignment call */
    uint64_t called_us, failing_since_us;
    uint32_t failures;
    int reported; /* the refusal that was last reported since `failures` was 0; STI_OK: none */
    struct client_refusal refusal;
    struct sti_err failure; /* the error for the next poll; STI_OK: none */
    /* Supervision of max_poll_interval_ms. */
    _Atomic uint64_t polled_us; /* when the last poll returned; 0: a poll is running */
    struct client_timer watch;
    /* Commits. */
    struct client_timer commit_timer;
    struct commit *commits, *commits_last; /* a queue; the first commit is in progress */
    uint32_t commit_count;
    /* Dead letters. */
    struct sti_producer *dead_letters;
    struct sti_err dead_letter_err; /* result of the last delivery */
};

/* ---- member.c; called by consumer.c on the application's thread ------------------------------ */

/* Begin a poll: mark the records of the previous poll as processed, and apply updates.
 * @return as member_process_update */
[[nodiscard]] int member_enter(struct member *m, struct sti_err *err);
/* Apply a changed assignment, and run on_rebalance.
 * @return STI_OK, STI_E_NO_MEMORY, or m->failure */
[[nodiscard]] int member_process_update(struct member *m, struct sti_err *err);
/* Record the end of a poll. */
void member_exit(struct member *m);
/* Release all partitions and leave the group. Timers and calls may still be in progress afterwards.
 */
void member_close(struct member *m);
/* Free a member whose timers and calls have ended. NULL is allowed. */
void member_free(struct member *m);

/* ---- commit.c ---- */

/* The callback of m->commit_timer: it makes an automatic commit. */
void commit_timer_fire(struct client_timer *timer, bool cancelled);
/* Make the automatic commit, if it is enabled, and wait until no commit is in progress. */
void commit_finish(struct member *m);
/* The transaction of a commit. */
struct commit_transaction {
    Streamit__V1__Transaction name;
    bool sent;     /* out: a request was sent */
    bool in_doubt; /* out: an attempt had no response, and may still arrive */
};
/* Like sti_consumer_commit, as a part of a transaction.
 * @return also STI_E_MUST_ABORT (a partition was given up with records that were not committed) */
[[nodiscard]] int commit_in_transaction(struct sti_consumer *c,
                                        struct commit_transaction *transaction,
                                        const struct sti_assigned *offsets, size_t count,
                                        struct sti_err *err);
/* Move all partitions of a member to their committed offsets.
 * @return STI_OK, STI_E_UNSTABLE_OFFSET, or a request error (client.h) */
[[nodiscard]] int commit_rewind(struct sti_consumer *c, struct sti_err *err);
/* Close the producer of dead letters, if there is one. */
void dead_letters_close(struct member *m);

#endif /* CLIENT_MEMBER_H */
