/* share_session.h -- share sessions (KIP-932): a session of the broker, with Kafka's epochs.
 *
 * Like a fetch session, it belongs to its connection, which has at most one. Java, franz-go and
 * librdkafka send ShareFetch and ShareAcknowledge on the same connection. The broker keeps the
 * partitions and the locks, and charges them to the client. Call these functions on the loop.
 */
#ifndef STREAMIT_TRANSPORT_KAFKA_API_SHARE_SESSION_H
#define STREAMIT_TRANSPORT_KAFKA_API_SHARE_SESSION_H

#include "../request.h"
#include "streamit/broker_queues.h"

/* The epochs of the first and the last request of a session. */
enum { KAFKA_SHARE_OPEN = 0, KAFKA_SHARE_CLOSE = -1 };

/* @return why this is not the id of a worker, or NULL. `member_id` may be NULL */
const char *kafka_share_member_problem(const char *member_id);

/* Replace the session of the connection with an empty one. `member_id` must be valid.
 * @return as sti_broker.queue_open */
[[nodiscard]] int kafka_share_session_open(struct kafka_request *request, const char *group,
                                           const char *member_id, struct sti_queue_session **out,
                                           struct sti_err *err);

/* Find the session for a later request, and advance its epoch.
 * @return KAFKA_NONE; KAFKA_INVALID_SHARE_SESSION_EPOCH; KAFKA_SHARE_SESSION_NOT_FOUND, or instead
 * KAFKA_GROUP_AUTHORIZATION_FAILED if the client could not open one */
int16_t kafka_share_session_continue(struct kafka_request *request, const char *group,
                                     const char *member_id, int32_t epoch,
                                     struct sti_queue_session **out);

/* End the session of the connection, if it has one, and with it the locks. */
void kafka_share_session_close(struct kafka_request *request);

#endif /* STREAMIT_TRANSPORT_KAFKA_API_SHARE_SESSION_H */
