/* timings.h -- histograms of the time per stage, and the log line of a slow request.
 *
 * A request that takes broker.slow_request_ms or longer, without the time that it waits for
 * records, is logged as `slow_request`, with the time of each stage (common/metrics.h) and its
 * trace ID.
 */
#ifndef STREAMIT_BROKER_REQUESTS_TIMINGS_H
#define STREAMIT_BROKER_REQUESTS_TIMINGS_H

#include "broker/requests/produce.h"

/* Record the timings of a produce request. Call it when all results are set, before `done`. */
void broker_timings_produced(const struct broker_produce *produce, uint64_t now_us);
/* Record the timings of a fetch request, before `done`. */
void broker_timings_fetched(struct broker *broker, const struct sti_fetch *call,
                            uint64_t started_us, const struct broker_fetch_times *times,
                            uint64_t bytes, uint64_t now_us);

#endif /* STREAMIT_BROKER_REQUESTS_TIMINGS_H */
