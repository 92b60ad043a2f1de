/* streamit/appender.h -- conditional appends. client.h has the rules for all functions.
 *
 * An appender stores a batch in one partition, but only if the log ends at the offset that the
 * caller expects. Of several writers that expect the same offset, one succeeds. Build the batch
 * with sti_batch_builder_* (record_batch.h), and then:
 *
 *     rc = sti_appender_start(appender, end, batch, len, &err);
 *     rc = rc == STI_OK ? sti_appender_wait(appender, &end, &err) : rc;
 *     // STI_E_PRECONDITION: another writer was first. Read up to `end`, and decide again.
 *
 * An append waits for all in-sync replicas, and is retried for the client's timeout_ms. An appender
 * has one append in flight, and only one thread at a time may use it. Free it before its client.
 *
 * Caveats. A server of release 0.2.0 ignores the condition.
 */
#ifndef STREAMIT_APPENDER_H
#define STREAMIT_APPENDER_H

#include "streamit/client.h"

#ifdef __cplusplus
extern "C" {
#endif

struct sti_appender;

/* The batches are copies from another log, for a topic with append.mode=mirror. They may have fewer
 * records than offsets, or none. Their base offset is 0, and stands for the expected offset. Such
 * batches have no producer id, so a retry can conflict with its own first attempt. For narrow
 * links, an attempt that has been sent may last 10 minutes. sti_appender_poll and
 * sti_appender_wait end it earlier if the partition gets another leader. */
#define STI_APPENDER_KEEP_OFFSETS 0x1u

/* Look the topic up, and create an appender. It never writes to a later topic of the same name.
 * @param flags  STI_APPENDER_*
 * @return STI_OK; STI_E_INVALID_ARGUMENT (flags); STI_E_UNKNOWN_TOPIC; STI_E_UNKNOWN_PARTITION; a
 * request error */
STI_NODISCARD STI_CLIENT_API int sti_appender_new(struct sti_appender **out,
                                                  struct sti_client *client, const char *topic,
                                                  int32_t partition, uint32_t flags,
                                                  struct sti_err *err);

/* Send a copy of one batch, without waiting. After STI_OK, sti_appender_wait gives the result.
 * @return STI_OK; STI_E_IN_USE (the previous result was not taken); STI_E_CORRUPT_BATCH;
 * STI_E_NO_MEMORY */
STI_NODISCARD STI_CLIENT_API int sti_appender_start(struct sti_appender *appender,
                                                    int64_t expected_offset, const uint8_t *batch,
                                                    size_t len, struct sti_err *err);

/* Wait for the result of the append. After an error with STI_TRAIT_INDEFINITE the batch may be
 * stored, now or later, but only at its expected offset. The appender stays usable after every
 * error.
 * @param log_end  out: the offset after the batch, or the log end that a conflict has found; else
 *                 -1
 * @return STI_OK; STI_E_PRECONDITION (a conflict); STI_E_NOT_FOUND (no append was started); a
 * status of struct sti_delivery */
STI_NODISCARD STI_CLIENT_API int sti_appender_wait(struct sti_appender *appender, int64_t *log_end,
                                                   struct sti_err *err);

/* Wait at most `timeout_ms` for the append to end, without taking its result. In a callback, the
 * timeout must be 0.
 * @return STI_OK (sti_appender_wait returns at once); STI_E_WOULD_BLOCK (it is still in flight) */
STI_NODISCARD STI_CLIENT_API int sti_appender_poll(struct sti_appender *appender,
                                                   uint32_t timeout_ms);

/* Cancel an append in flight, and free the appender. A callback must not call this function. NULL
 * is allowed. */
STI_CLIENT_API void sti_appender_free(struct sti_appender *appender);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_APPENDER_H */
