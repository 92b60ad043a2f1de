/* member.h -- a consumer as a member of a group. member.c gets partitions from the group's owner
 * and gives them up; commit.c stores how far they were read.
 *
 *     poll thread                                    the application's thread
 *     PollAssignment -> shares, news, wakes poll ->  sti_consumer_poll: callbacks, commits, readers
 *     PollAssignment, at once  <-  what is given up  <-
 *
 * One call of PollAssignment is under way at a time, or an alarm is armed for the next one. While
 * the application changes what it reads (`busy`), answers are dropped as if they had been lost: the
 * owner repeats them. So nobody else changes `shares` then.
 *
 * One commit is under way at a time, in the order of the calls, so that a repeated one never
 * overtakes its successor. Nothing is given up before all commits are decided.
 *
 * Lock: the consumer's mutex, for everything but `config`.
 */
#ifndef CLIENT_MEMBER_H
#define CLIENT_MEMBER_H

#include "consumer.h"

enum { MEMBER_ID_SIZE = 256, COMMITS_MAX = 1000 };

struct commit;

struct member {
    struct sti_consumer *consumer;
    struct sti_subscription config; /* texts: our own copies */
    struct cl_coordinator coordinator;
    char id[MEMBER_ID_SIZE]; /* "": it has not joined */
    int32_t epoch;           /* of the answer that `shares` are of */
    struct cl_assignment assignment;
    struct cl_assignment lost; /* that the application still reads, though others may */
    bool busy;                 /* the application's thread changes what it reads */
    bool missed;               /* an answer was dropped meanwhile */
    bool poll_expired;         /* the application does not poll: it joins again when it does */
    bool ended;                /* there are no more calls: it is closed, or finally refused */
    bool calling, armed;
    bool stale; /* the call under way has an old request: its answer does not count */
    struct cl_call call;
    struct cl_timer poll_timer; /* for the next call */
    uint64_t called_us, failing_since_us;
    uint32_t failures;
    struct sti_err failure; /* for poll; code STI_OK: none */
    /* The application polls. */
    _Atomic uint64_t polled_us; /* when the last poll has returned; 0: it has not */
    struct cl_timer watch;
    /* Commits. */
    struct cl_timer commit_timer;
    struct commit *commits, *commits_last; /* the first is under way */
    uint32_t commit_count;
    /* Dead letters. */
    struct sti_producer *dead_letters;
    struct sti_err dead_letter_err; /* how the last one was delivered */
};

/* ---- member.c: for consumer.c, on the application's thread ---- */

/* A poll begins: all that was handed out before is processed. @return STI_OK, or poll's error */
int member_enter(struct member *m, struct sti_err *err);
/* There is news. Runs callbacks. @return STI_OK, or poll's error */
int member_process_update(struct member *m, struct sti_err *err);
/* The poll ends. */
void member_exit(struct member *m);
/* Give everything up and leave. Its alarms and calls may still be under way. */
void member_close(struct member *m);
void member_free(struct member *m);

/* ---- commit.c ---- */

void commit_timer_fire(struct cl_timer *timer, bool cancelled);
/* Commit what is processed, and wait until no commit is under way. */
void commit_finish(struct member *m);
void dead_letters_close(struct member *m);

#endif /* CLIENT_MEMBER_H */
