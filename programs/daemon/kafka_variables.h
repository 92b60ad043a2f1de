/* kafka_variables.h -- reads the environment variables of Kafka's container images. */
#ifndef STREAMIT_DAEMON_KAFKA_VARIABLES_H
#define STREAMIT_DAEMON_KAFKA_VARIABLES_H

#include "kernel/node.h"

/* The function kernel_node_args.kafka_variables. Main thread. */
[[nodiscard]] int kafka_variables(struct kernel_config *config, bool apply, struct kernel_log *log,
                                  struct sti_err *err);

#endif /* STREAMIT_DAEMON_KAFKA_VARIABLES_H */
