/* fsm.h -- a state machine that records every command by its index, and blocking proposals. */
#ifndef STREAMIT_CONFORMANCE_METADATA_FSM_H
#define STREAMIT_CONFORMANCE_METADATA_FSM_H

#include <pthread.h>

#include "../conform.h"
#include "streamit/metadata.h"

enum { MTE_COMMANDS_MAX = 100000, MTE_LEN_MIN = 4 };

/* The state machine. It records the commands that the plugin has applied. */
struct mte {
    struct cfm *cfm;
    const struct sti_metadata *api;
    void *self;
    pthread_mutex_t mu;
    pthread_cond_t changed;
    _Atomic uint64_t index;             /* index of the last applied command */
    uint32_t numbers[MTE_COMMANDS_MAX]; /* the number in each command */
    uint32_t lens[MTE_COMMANDS_MAX];
    uint32_t snapshots, restores;
    bool inside; /* the plugin is inside a call of the state machine */
    bool leads;
    uint64_t term;
    /* An optional hook that apply calls after each command. */
    void (*applied)(struct mte *m, uint64_t index);
};

/* A proposal in progress. Zero it before the first use. */
struct mte_proposal {
    struct sti_proposal base; /* must be the first member */
    struct mte *machine;
    uint32_t number;
    unsigned answers;
    int status;
    struct sti_err err;
    uint8_t *bytes; /* the command; owned by the proposal */
};

/* Start a node, open the metadata instance, and wait until it is the leader. */
void mte_open(struct mte *m, struct cfm *cfm);
/* Close the metadata instance, and stop the node. */
void mte_close(struct mte *m);
/* The status that apply returns for a command: every seventh is refused. */
int mte_verdict(uint32_t number);
/* Propose a command of `len` bytes. @return the result of the slot `propose` */
int mte_propose(struct mte *m, struct mte_proposal *p, uint32_t number, uint32_t len);
/* Wait until a proposal is complete, and check its result. */
void mte_wait(struct mte_proposal *p);
/* Propose a command, and wait until it is complete. */
void mte_commit(struct mte *m, uint32_t number, uint32_t len);
/* Wait until the command with this index has been applied. */
void mte_reach(struct mte *m, uint64_t index);

#endif /* STREAMIT_CONFORMANCE_METADATA_FSM_H */
