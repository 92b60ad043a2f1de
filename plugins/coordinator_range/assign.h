/* assign.h -- who reads which partition: the whole work of coordinator_range. */
#ifndef STREAMIT_COORDINATOR_RANGE_ASSIGN_H
#define STREAMIT_COORDINATOR_RANGE_ASSIGN_H

#include "streamit/assignment.h"

int crg_assign(void *self, const struct sti_assignment_input *input, uint32_t *assignees,
               struct sti_err *err);

#endif /* STREAMIT_COORDINATOR_RANGE_ASSIGN_H */
