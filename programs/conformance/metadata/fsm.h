/* fsm.h -- a state machine that records every command by its index, and blocking proposals. */
#ifndef STREAMIT_CONFORMANCE_METADATA_FSM_H
#define STREAMIT_CONFORMANCE_METADATA_FSM_H

#include <pthread.h>

#include "../conform.h"
#include "streamit/metadata.h"

enum { METADATA_COMMANDS_MAX = 100000, METADATA_LEN_MIN = 4 };

/* The state machine. It records the commands that the plugin has applied. */
struct fixture {
    struct conform *conform;
    const struct sti_metadata *api;
    void *self;
    pthread_mutex_t mu;
    pthread_cond_t changed;
    _Atomic uint64_t index;                  /* index of the last applied command */
    uint32_t numbers[METADATA_COMMANDS_MAX]; /* the number in each command */
    uint32_t lens[METADATA_COMMANDS_MAX];
    uint32_t snapshots, restores;
    bool inside; /* the plugin is inside a call of the state machine */
    bool leads;
    uint64_t term;
    /* An optional hook that apply calls after each command. */
    void (*applied)(struct fixture *m, uint64_t index);
};

/* A proposal in progress. Zero it before the first use. */
struct metadata_proposal {
    struct sti_proposal base; /* must be the first member */
    struct fixture *machine;
    uint32_t number;
    unsigned completions;
    int status;
    struct sti_err err;
    uint8_t *bytes; /* the command; owned by the proposal */
};

/* Start a node, open the metadata instance, and wait until it is the leader. */
void metadata_open(struct fixture *m, struct conform *conform);
/* Close the metadata instance, and stop the node. */
void metadata_close(struct fixture *m);
/* The status that apply returns for a command: every seventh is refused. */
int metadata_verdict(uint32_t number);
/* Propose a command of `len` bytes. @return the result of the slot `propose` */
int metadata_propose(struct fixture *m, struct metadata_proposal *p, uint32_t number, uint32_t len);
/* Wait until a proposal is complete, and check its result. */
void metadata_wait(struct metadata_proposal *p);
/* Propose a command, and wait until it is complete. */
void metadata_commit(struct fixture *m, uint32_t number, uint32_t len);
/* Wait until the command with this index has been applied. */
void metadata_reach(struct fixture *m, uint64_t index);

#endif /* STREAMIT_CONFORMANCE_METADATA_FSM_H */
