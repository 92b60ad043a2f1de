/* commit_queue.h -- lets the OffsetCommit requests that arrive together share one call of the
 * broker, and so one sync. */
#ifndef STREAMIT_TRANSPORT_KAFKA_API_COMMIT_QUEUE_H
#define STREAMIT_TRANSPORT_KAFKA_API_COMMIT_QUEUE_H

#include "group_call.h"

/* Commit the call in the `state` of a request, after the earlier commits of its connection. Its
 * `respond` then runs on the loop, and finds the call as if it had been made alone.
 * @thread a step on the loop */
void kafka_commit_enqueue(struct kafka_request *request);

#endif /* STREAMIT_TRANSPORT_KAFKA_API_COMMIT_QUEUE_H */
