/* strict.h -- the stricter reading of batches that a client produces. */
#ifndef STREAMIT_SDK_FORMAT_BATCH_STRICT_H
#define STREAMIT_SDK_FORMAT_BATCH_STRICT_H

#include "batch.h"

/* The streaming decoder of zstd keeps a copy of the window. To limit that memory, a produced frame
 * with a larger window than RFC 8878 recommends may decompress to only that size. */
#define BATCH_ZSTD_WINDOW ((size_t)8 << 20)

/* Create a state with which batch_inflate also refuses what Kafka's consumers cannot decompress.
 * inflate.c lists these forms. Free it with batch_inflater_free.
 * @return NULL if memory has run out */
struct sti_batch_inflater *batch_inflater_new_strict(void);

/* Like sti_batch_iter_next.
 * @param strict  also refuse records that Kafka's consumers cannot read; iter.c lists these
 *                forms */
[[nodiscard]] int batch_iter_next(struct sti_batch_iter *iter, bool strict, struct sti_record *out,
                                  struct sti_err *err);

#endif /* STREAMIT_SDK_FORMAT_BATCH_STRICT_H */
