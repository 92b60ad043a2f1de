/* alter_check.h -- asks before a change of topic settings that deletes records at once. */
#ifndef STREAMIT_CLI_ALTER_CHECK_H
#define STREAMIT_CLI_ALTER_CHECK_H

#include "cli.h"

/* Say on standard error how many records a change deletes, and ask if there is a terminal. Without
 * one, the change is allowed only if a unit shows that each new limit is meant.
 * @param topic  NULL: the change is to the defaults of all topics
 * @param flags  STI_ALTER_*
 * @return STI_OK: make the change; STI_E_CANCELLED (the user has declined); STI_E_PRECONDITION (it
 * needs --yes); the error with which the server would refuse the change */
int cli_alter_check(const struct cli *cli, const char *topic, const struct cli_settings *settings,
                    uint32_t flags, struct sti_err *err);

/* Warn of a retention.ms that was probably meant in seconds or days. */
void cli_retention_warn(const struct cli_settings *settings);

#endif /* STREAMIT_CLI_ALTER_CHECK_H */
