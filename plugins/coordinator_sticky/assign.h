/* assign.h -- the sticky assignor. */
#ifndef STREAMIT_COORDINATOR_STICKY_ASSIGN_H
#define STREAMIT_COORDINATOR_STICKY_ASSIGN_H

#include "streamit/assignment.h"

/* The `assign` function of struct sti_assignment. @return STI_OK, STI_E_NO_MEMORY */
[[nodiscard]] int cst_assign(void *self, const struct sti_assignment_input *input,
                             uint32_t *assignees, struct sti_err *err);

#endif /* STREAMIT_COORDINATOR_STICKY_ASSIGN_H */
