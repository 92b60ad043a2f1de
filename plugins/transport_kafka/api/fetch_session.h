/* fetch_session.h -- fetch sessions (KIP-227): the partitions that a consumer follows stay on the
 * node, so requests and responses name only those that have changed.
 *
 * A session belongs to its connection, which has at most one, and ends with it. So no other client
 * can use or evict it, and it needs no lock: Fetch does not overlap with other requests. A client
 * that has connected again starts a new session, as it does when Kafka has evicted one.
 *
 * The entries are in a watch of the broker. Their memory is charged to the client, against
 * fetch_session_bytes_max. A client without room is served without a session.
 */
#ifndef STREAMIT_TRANSPORT_KAFKA_API_FETCH_SESSION_H
#define STREAMIT_TRANSPORT_KAFKA_API_FETCH_SESSION_H

#include "partitions.h"

enum { KAFKA_FETCH_ID_VERSION = 13 }; /* from this version on, Fetch names topics by their IDs */

/* Create, change or end the session of the connection, as a Fetch request says. Set session_id or
 * error_code of its response.
 * @param count  the number of partitions in the request
 * @return the watch to fetch from; NULL if the request fails, or is served without a session */
struct sti_watch *kafka_fetch_session_apply(struct kafka_request *request, size_t count);

/* End the session that the request has used. An incremental request then fails. */
void kafka_fetch_session_abandon(struct kafka_request *request);

/* True if the response must have this partition of the watch, which the broker has just read. The
 * partition then counts as reported. */
bool kafka_fetch_session_report(struct sti_fetch_row *partition);

#endif /* STREAMIT_TRANSPORT_KAFKA_API_FETCH_SESSION_H */
