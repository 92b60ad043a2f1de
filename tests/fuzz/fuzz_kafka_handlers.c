/* fuzz_kafka_handlers.c -- sequences of Kafka requests, on two connections to a whole node.
 *
 * node/node.h describes the input, and node/kafka_client.c the checks.
 */
#include "node/node.h"

const struct fuzz_extra fuzz_extra = {.step = NULL};

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    fuzz_node_run(data, len);
    return 0;
}
