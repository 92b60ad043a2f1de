/* note.h -- notes: small protobuf messages that the metadata plugin stores for this node alone. */
#ifndef STREAMIT_BROKER_COMMON_NOTE_H
#define STREAMIT_BROKER_COMMON_NOTE_H

#include <protobuf-c/protobuf-c.h>

#include "broker/common/broker.h"

/* Read a note, and return the message, which the caller frees. A missing note is empty. Blocks.
 * @return NULL after STI_E_DATA_LOSS or an error of sti_metadata.note_get; *rc has the status */
void *broker_note_load(struct broker *broker, const char *name,
                       const ProtobufCMessageDescriptor *type, int *rc, struct sti_err *err);
/* Replace a note durably. Blocks. Make one call at a time for each name.
 * @param data  freed here, also on failure; NULL: the caller had no memory to encode it
 * @return STI_OK, STI_E_NO_MEMORY, or an error of sti_metadata.note_put */
[[nodiscard]] int broker_note_save_and_free(struct broker *broker, const char *name, uint8_t *data,
                                            size_t len, struct sti_err *err);
/* Sort and search the entries of a note: pointers to Arrivals, Mark or Undone messages.
 * NULL: not found. */
void broker_note_sort(void *entries, size_t count);
const void *broker_note_find(const void *entries, size_t count, const uint8_t topic_id[16],
                             int32_t partition);

#endif /* STREAMIT_BROKER_COMMON_NOTE_H */
