/* assign.h -- who reads which partition: the whole work of coordinator_sticky. */
#ifndef STREAMIT_COORDINATOR_STICKY_ASSIGN_H
#define STREAMIT_COORDINATOR_STICKY_ASSIGN_H

#include "streamit/assignment.h"

int cst_assign(void *self, const struct sti_assignment_input *input, uint32_t *assignees,
               struct sti_err *err);

#endif /* STREAMIT_COORDINATOR_STICKY_ASSIGN_H */
