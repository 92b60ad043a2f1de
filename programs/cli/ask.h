/* ask.h -- questions on the terminal. */
#ifndef STREAMIT_CLI_ASK_H
#define STREAMIT_CLI_ASK_H

#include "cli.h"

/* True if a person can see a question and answer it. */
bool cli_can_ask(void);
/* Print a question on standard error. Returns true if the answer is yes. */
STI_PRINTF(1, 2) bool cli_ask(const char *fmt, ...);

#endif /* STREAMIT_CLI_ASK_H */
