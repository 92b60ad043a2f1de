/* propose.c -- passes a command to the metadata plugin, and frees it when the result is known. */
#include "broker/common/propose.h"

#include <stdlib.h>

static void proposal_done(struct sti_proposal *proposal, int status, const struct sti_err *err)
{
    struct brk_proposal *op = STI_CONTAINER_OF(proposal, struct brk_proposal, proposal);
    struct sti_err own;
    sti_err_set(&own, status, "%.200s",
                err == NULL || err->msg[0] == '\0' ? sti_status_text(status) : err->msg);
    free((void *)(uintptr_t)proposal->command);
    op->done(op, status, &own);
}

void brk_propose(struct broker *broker, struct brk_proposal *op, uint32_t flags, uint8_t *command,
                 size_t len)
{
    struct sti_err err;
    op->broker = broker;
    op->proposal = (struct sti_proposal){.struct_size = sizeof op->proposal,
                                         .flags = flags,
                                         .command = command,
                                         .len = len,
                                         .done = proposal_done};
    sti_err_clear(&err);
    int rc = command == NULL ? sti_err_set(&err, STI_E_NO_MEMORY, "out of memory")
                             : sti_metadata_of(&broker->metadata)
                                   ->propose(broker->metadata.self, &op->proposal, &err);
    if (rc != STI_OK) {
        proposal_done(&op->proposal, rc, &err);
    }
}
