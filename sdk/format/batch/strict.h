/* strict.h -- decompression of batches that a client produces. */
#ifndef STREAMIT_SDK_FORMAT_BATCH_STRICT_H
#define STREAMIT_SDK_FORMAT_BATCH_STRICT_H

#include "batch.h"

/* Create a state with which batch_inflate also refuses what Kafka's consumers cannot decompress.
 * inflate.c lists these forms. Free it with batch_inflater_free.
 * @return NULL if memory has run out */
struct sti_batch_inflater *batch_inflater_new_strict(void);

#endif /* STREAMIT_SDK_FORMAT_BATCH_STRICT_H */
