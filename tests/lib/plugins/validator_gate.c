/* validator_gate.c -- a validator that blocks while the file exists that validator.config names. */
#include <unistd.h>

#include "streamit/validator.h"

enum { POLL_US = 500000 }; /* the broker logs a check of this length */

static int configure(void *self, const char *config, struct sti_err *err)
{
    (void)self;
    (void)config;
    (void)err;
    return STI_OK;
}

static int check(void *self, struct sti_validation *batch, struct sti_err *err)
{
    const struct sti_host *host = self;
    (void)err;

    while (access(batch->config, F_OK) == 0) {
        sti_log(host, STI_LOG_INFO, "gate_closed", "a check is blocked");
        (void)usleep(POLL_US);
    }
    return STI_OK;
}

STI_VALIDATOR_PLUGIN("validator_gate", "0.1.0", "Apache-2.0", "Blocks while a file exists.",
                     configure, check);
