/* precheck.h -- runs `streamitd --check` for a node that reloads its configuration. */
#ifndef STREAMIT_DAEMON_PRECHECK_H
#define STREAMIT_DAEMON_PRECHECK_H

#include "kernel/node.h"

/* Implements `precheck` of struct kernel_node_args. It blocks until the check has ended, for at
 * most 10 s. If the check cannot be started, it logs that, and returns STI_OK.
 * @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int precheck(const struct kernel_node_args *args, struct sti_err *err);

/* Kill a running check, so that one that hangs does not outlive the node. @thread any */
void precheck_kill(void);

#endif /* STREAMIT_DAEMON_PRECHECK_H */
