/* call.h -- one call of a client, for the files that build such calls: calls.c and queues/. */
#ifndef STREAMIT_TESTS_SIM_CALL_H
#define STREAMIT_TESTS_SIM_CALL_H

#include "txn.h"

enum { SIMTXN_SETTINGS_MAX = 8 };

/* A call. It is freed by the next call of its link or, if it was abandoned, by its response. */
struct simtxn_call {
    struct sti_timer go, back;
    struct sim *sim;
    struct sim_node *node;
    struct simtxn_link *link; /* NULL if it was abandoned */
    int (*send)(struct simtxn_call *call, void *broker);
    unsigned destination;
    bool responded;
    int status;
    int32_t leader_hint;
    struct sti_err err;
    struct sti_request request;
    struct sti_transaction producer;
    struct simtxn_member member;
    struct simtxn_fetched fetched;
    struct sti_batch_builder *builder;
    void *more; /* other arguments, which are freed with the call */
    union {
        struct {
            struct sti_topic_change args;
            struct sti_config_entry entries[SIMTXN_SETTINGS_MAX];
            const struct sti_config_entry *config[SIMTXN_SETTINGS_MAX + SIM_TIER_SETTINGS];
        } topic;
        struct {
            struct sti_transaction_call args;
            struct sti_transaction_row row, *rows[1];
        } transaction;
        struct {
            struct sti_produce args;
            struct sti_produce_row row, *rows[1];
            struct sti_slice slice;
        } produce;
        struct {
            struct sti_fetch args;
            struct sti_fetch_row row, *rows[1];
        } fetch;
        struct {
            struct sti_list_offsets args;
            struct sti_list_offsets_row row, *rows[1];
        } deletion;
        struct {
            struct sti_group_poll args;
            struct sti_group_row owned[SIMTXN_INPUTS];
            const struct sti_group_row *rows[SIMTXN_INPUTS];
        } poll;
        struct {
            struct sti_group_call args;
            struct sti_group_row row, *rows[1];
        } offsets;
    };
};

/* Begin the next call of a link. `send` runs on the node. If it returns STI_OK, simtxn_call_respond
 * must
 * follow. @param destination  a log, or SIMTXN_TO_* */
struct simtxn_call *simtxn_call_new(struct simtxn_link *link, unsigned destination,
                                    int (*send)(struct simtxn_call *call, void *broker));
/* Send the call of a link, and wait. After an error, choose the next node and pause. */
int simtxn_call_run(struct simtxn_link *link);
/* Send the response back to the client. `err` may be NULL. */
void simtxn_call_respond(struct simtxn_call *call, int status, int32_t leader_hint,
                         const struct sti_err *err);

#endif /* STREAMIT_TESTS_SIM_CALL_H */
