/* virtual_inner.h -- declarations shared by virtual_host.c and virtual_threads.c. */
#ifndef STREAMIT_VIRTUAL_INNER_H
#define STREAMIT_VIRTUAL_INNER_H

#include <ucontext.h>

#include "virtual_host.h"

#define VIRTUAL_REAL_US UINT64_C(1700000000000000) /* real time minus monotonic time */

/* A scheduled event. Exactly one of task, timer, strand and fiber is set, or none if the event was
 * canceled. */
struct event {
    uint64_t due_us, number;
    struct virtual_node *node;
    struct sti_task *task;
    struct sti_timer *timer;
    struct sti_strand *strand;
    struct fiber *fiber; /* a waiting fiber to resume */
    struct event *next;  /* link in the free list, or in the held list of a paused node */
};

/* A running task of a strand. `strand` is NULL after the task has called strand_fini. */
struct frame {
    struct frame *outer;
    struct strand *strand;
};

/* A stack on which tasks run. */
struct fiber {
    struct fiber *next;     /* link in the waiting list or the idle list */
    struct fiber *next_all; /* link in the list of all fibers */
    struct virtual_node *node;
    struct frame *frame;
    const void *waits_for; /* a lock or a condition variable */
    struct event *timeout;
    bool timed_out;
    ucontext_t context;
    void *stack;
    size_t stack_len;
    void *sanitizer; /* the fake stack of ASan, or the fiber of TSan */
};

struct virtual_node {
    struct virtual_node *next;
    struct virtual_host *vh;
    struct sti_node facts;
    struct sti_strand urgent;
    struct instance *instances;
    struct provided *provided;
    struct event *held, **held_end; /* events that became due during a pause */
    int64_t real_us;                /* offset of the node's real-time clock */
    uint64_t syncs_hang_until_us;
    int state;
    bool paused, dead;
    char cluster_id[STI_CLUSTER_ID_LEN + 1];
};

struct virtual_host {
    uint64_t now_us, until_us, random, hash, event_number;
    uint32_t jitter_us, sync_us;
    bool verbose, running; /* running: virtual_host_run is in progress */
    void (*logged)(void *arg, int32_t node_id, const char *event);
    void *logged_arg;
    struct event **heap, *free_events;
    size_t event_count, event_room;
    struct virtual_node *nodes, nobody; /* nobody: the node that represents the test itself */
    struct fiber main, *fiber;          /* the test's own stack, and the running fiber */
    struct fiber *fibers, *idle, *waiting, **waiting_end;
};

/* virtual_host.c */
struct event *virtual_event_new(struct virtual_node *node, uint64_t due_us);
/* The start time of a task that is posted now, including jitter. */
uint64_t virtual_soon_us(struct virtual_host *vh);
/* Run the next event. @return false if no event is due by vh->until_us */
bool virtual_step(struct virtual_host *vh);

/* virtual_threads.c */
void virtual_threads_begin(struct virtual_host *vh);
void virtual_threads_end(struct virtual_host *vh);
/* Run all events that are due by vh->until_us. */
void virtual_threads_run(struct virtual_host *vh);
/* Resume a waiting fiber. The call returns when the calling fiber is scheduled again. */
void virtual_fiber_continue(struct virtual_host *vh, struct fiber *fiber);
/* Remove the fibers of a killed node from the waiting list, so that they never resume. */
void virtual_threads_forget(struct virtual_node *node);

#endif /* STREAMIT_VIRTUAL_INNER_H */
