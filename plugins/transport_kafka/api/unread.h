/* unread.h -- the limits on records that a client has fetched and not yet read from its socket. */
#ifndef STREAMIT_TRANSPORT_KAFKA_API_UNREAD_H
#define STREAMIT_TRANSPORT_KAFKA_API_UNREAD_H

#include "../request.h"

enum { KAFKA_UNREAD_PAUSE_MS = 20 }; /* before a response whose records did not fit */

/* Release the slices of a partition. */
void kafka_drop_records(struct sti_fetch_row *partition);

/* Check that the client may get the records of a completed fetch, and charge them to `unread`.
 * Partitions that do not fit into its memory lose their records. Only `rows` and `max_bytes` of
 * `call` are used.
 * @param size  from net_unread_measure
 * @return STI_OK; STI_E_THROTTLED if the client has no room now, and nothing is charged;
 * STI_E_UNAUTHENTICATED with `err` if its credentials are no longer valid. @thread any */
[[nodiscard]] int kafka_unread_admit(struct kafka_request *request, struct net_unread *unread,
                                     const struct sti_fetch *call, struct net_fetched size,
                                     struct sti_err *err);

#endif /* STREAMIT_TRANSPORT_KAFKA_API_UNREAD_H */
