/* propose.h -- proposes a command to the metadata log. */
#ifndef STREAMIT_BROKER_COMMON_PROPOSE_H
#define STREAMIT_BROKER_COMMON_PROPOSE_H

#include "broker/common/broker.h"
#include "streamit/metadata.h"

/* One proposal. The caller sets `done`, and keeps the memory until `done` runs. */
struct brk_proposal {
    struct sti_proposal proposal;
    struct broker *broker;
    void (*done)(struct brk_proposal *op, int status, const struct sti_err *err);
};

/* Propose a command. `done` runs once, possibly before this function returns; its `err` is never
 * NULL. The status is STI_OK, STI_E_NO_MEMORY or an error of the metadata plugin.
 * @param flags    STI_PROPOSAL_*
 * @param command  given; NULL means that the caller ran out of memory while encoding it
 * @locks none */
void brk_propose(struct broker *broker, struct brk_proposal *op, uint32_t flags, uint8_t *command,
                 size_t len);

#endif /* STREAMIT_BROKER_COMMON_PROPOSE_H */
