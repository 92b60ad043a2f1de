/* move_report.h -- tells an operator what moves do to each node, and how far they are. */
#ifndef STREAMIT_BROKER_CLUSTER_MOVE_REPORT_H
#define STREAMIT_BROKER_CLUSTER_MOVE_REPORT_H

#include "broker/cluster/space.h"
#include "streamit/broker.h"

/* Pass the bytes of each node before and after a plan to call->visit, if the call has one. For
 * STI_CLUSTER_PROGRESS, add the copies of call->topic, and set call->changed.
 * @param image  must have nodes
 * @param space  from broker_space_await, and not NULL
 * @return STI_OK, STI_E_UNKNOWN_TOPIC, STI_E_NO_MEMORY
 * @thread executor */
[[nodiscard]] int broker_move_report(const struct catalog_image *image,
                                     const struct catalog_space *space,
                                     const struct catalog_plan *plan,
                                     struct sti_cluster_change *call, struct sti_err *err);

#endif /* STREAMIT_BROKER_CLUSTER_MOVE_REPORT_H */
