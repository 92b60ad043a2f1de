/* producer_failover.h -- keeps producers of librdkafka working when a leader changes.
 *
 * librdkafka has a thread for each node, and moves a partition from one thread to another when its
 * leader changes. Races in that move can end the producer, or leave it at the wrong node. The
 * functions below recognize both from the requests of one connection.
 */
#ifndef STREAMIT_TRANSPORT_KAFKA_API_PRODUCER_FAILOVER_H
#define STREAMIT_TRANSPORT_KAFKA_API_PRODUCER_FAILOVER_H

#include "../request.h"

/* Call this when ApiVersions has set the software of the session. @thread of that handler */
void kafka_failover_identify(struct kafka_session *session);

/* Note that a batch of a Produce request has failed with the Kafka error `code`.
 * @return the code to send in its place @thread any */
int16_t kafka_failover_refused(struct kafka_request *request, const struct sti_produce_row *row,
                               int16_t code);

/* Call this once for each Metadata response that has the current state.
 * @return true if the response must name no leaders @thread of that handler */
bool kafka_failover_hides_leaders(struct kafka_request *request);

#endif /* STREAMIT_TRANSPORT_KAFKA_API_PRODUCER_FAILOVER_H */
