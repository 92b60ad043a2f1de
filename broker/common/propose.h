/* propose.h -- proposes commands to the metadata log, singly or through a queue. */
#ifndef STREAMIT_BROKER_COMMON_PROPOSE_H
#define STREAMIT_BROKER_COMMON_PROPOSE_H

#include "broker/common/broker.h"
#include "broker/common/periodic_task.h"
#include "streamit/metadata.h"

/* One proposal. The caller sets `done`, and keeps the memory until `done` runs. */
struct broker_proposal {
    struct sti_proposal proposal;
    struct broker *broker;
    void (*done)(struct broker_proposal *op, int status, const struct sti_err *err);
};

/* Propose a command. `done` runs once, possibly before this function returns; its `err` is never
 * NULL. The status is STI_OK, STI_E_NO_MEMORY or an error of the metadata plugin.
 * @param flags    STI_PROPOSAL_*
 * @param command  given; NULL means that the caller ran out of memory while encoding it
 * @locks none */
void broker_propose(struct broker *broker, struct broker_proposal *op, uint32_t flags,
                    uint8_t *command, size_t len);

enum { BROKER_COMMANDS_MAX = 64 };

/* How a queue turns its entries into commands. The functions run on any thread, without a lock. */
struct broker_proposal_kind {
    uint32_t entries_max;   /* in one command */
    uint32_t in_flight_max; /* commands; at most BROKER_COMMANDS_MAX */
    uint32_t interval_us;   /* the shortest time between two commands; 0: they are sent at once */
    uint32_t flags;         /* STI_PROPOSAL_* */
    /* Return the command for broker_propose. To send nothing, remove all entries and return
     * NULL. */
    uint8_t *(*encode)(struct list *entries, uint32_t count, size_t *len);
    /* Take the result of a command, and remove all of its entries from the list. */
    void (*done)(struct broker *broker, struct list *entries, int status,
                 const struct sti_err *err);
};

/* Rows that wait to be proposed, so that many partitions cannot flood the metadata log. */
struct broker_proposal_queue {
    struct broker *broker;
    const struct broker_proposal_kind *kind;
    struct broker_periodic_task
        periodic_task;   /* sends the commands of a kind that has an interval */
    pthread_mutex_t mu;  /* a leaf lock for the next five fields */
    struct list waiting; /* entries */
    struct list idle;    /* commands that are not in flight */
    uint64_t next_us;    /* the end of the interval */
    bool sending, stopped;
    struct broker_command {
        struct broker_proposal proposal;
        struct broker_proposal_queue *queue;
        struct list_node node;
        struct list entries;
    } commands[BROKER_COMMANDS_MAX];
};

/* Initialize a zeroed queue. Destroy it after the metadata is closed. */
void broker_proposals_init(struct broker_proposal_queue *queue, struct broker *broker,
                           const struct broker_proposal_kind *kind);
void broker_proposals_fini(struct broker_proposal_queue *queue);
/* Add an entry, at the front if it is `urgent`. Without an interval, `done` may run inside this
 * call.
 * @return false if the queue is stopped; the caller then keeps the entry  @locks none */
bool broker_proposals_add(struct broker_proposal_queue *queue, struct list_node *entry,
                          bool urgent);
/* Refuse new entries, and move the waiting ones to `unsent`. A kind with an interval requires
 * this. */
void broker_proposals_stop(struct broker_proposal_queue *queue, struct list *unsent);

#endif /* STREAMIT_BROKER_COMMON_PROPOSE_H */
