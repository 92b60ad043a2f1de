/* wire.h -- reading the protobuf wire format with every length checked.
 *
 * Two readers. `struct gsv_reader` walks a message that lies scattered over spans of memory, copies
 * small fields together and hands large ones out as sub-ranges of the spans; Produce uses it, so
 * that a batch is never copied. gsv_wire_check() walks a whole message in one piece by its
 * descriptor before protobuf-c may unpack it: it bounds how much memory unpacking can take, and
 * refuses what protobuf-c accepts in silence (strings with a zero byte, invalid UTF-8).
 *
 *     field: key varint (number << 3 | type) | value
 *     type 0 varint | 1 eight bytes | 2 length varint, bytes | 5 four bytes | 3, 4 groups: refused
 *
 * Nothing here allocates, keeps state between calls or depends on gRPC.
 */
#ifndef STREAMIT_TRANSPORT_GRPC_API_WIRE_H
#define STREAMIT_TRANSPORT_GRPC_API_WIRE_H

#include <protobuf-c/protobuf-c.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "lib/net/arena.h"
#include "streamit/slice.h"
#include "streamit/status.h"

enum gsv_wire_type {
    GSV_WIRE_VARINT = 0,
    GSV_WIRE_FIXED64 = 1,
    GSV_WIRE_BYTES = 2,
    GSV_WIRE_FIXED32 = 5
};

/* A position in a scattered message. `pos` counts bytes from the start of the message; every read
 * takes the end that it must not pass, as such a count. A failed read leaves the reader anywhere;
 * the message is then dropped. */
struct gsv_reader {
    const struct sti_slice *spans;
    size_t count;   /* spans */
    size_t index;   /* subscript of the current span */
    uint64_t inner; /* bytes consumed of the current span */
    uint64_t pos;
};

void gsv_reader_init(struct gsv_reader *reader, const struct sti_slice *spans, size_t count);
bool gsv_read_varint(struct gsv_reader *reader, uint64_t end, uint64_t *out);
/* A field's key; false also for number 0, numbers over 2^29 - 1 and groups. */
bool gsv_read_key(struct gsv_reader *reader, uint64_t end, uint32_t *number, uint32_t *type);
/* The length of a GSV_WIRE_BYTES field; false when it passes `end`. */
bool gsv_read_len(struct gsv_reader *reader, uint64_t end, uint64_t *len);
/* Copy `len` bytes to `out`, or skip them when out is NULL. */
bool gsv_read_bytes(struct gsv_reader *reader, uint64_t end, uint64_t len, void *out);
/* Append the next `len` bytes as borrowed slices of the spans, at most `out_max`. */
bool gsv_read_slices(struct gsv_reader *reader, uint64_t end, uint64_t len, struct sti_slice *out,
                     size_t out_max, size_t *out_count);
/* Step over a field of any type. */
bool gsv_skip_field(struct gsv_reader *reader, uint64_t end, uint32_t type);

/* Bytes that `value` takes as a varint, 1..10. */
size_t gsv_varint_len(uint64_t value);
/* Write a varint. @return bytes written */
size_t gsv_varint_put(uint8_t *out, uint64_t value);

/* Valid UTF-8 without a zero byte? */
bool gsv_text_valid(const uint8_t *data, size_t len);
/* Make it UTF-8: a question mark stands for each byte that is none. */
void gsv_text_repair(uint8_t *data, size_t len);

/* Is `data` a message of that type, with at most `fields_max` fields in it and its sub-messages?
 * Fields that the descriptor does not know are stepped over.
 * @return STI_OK, STI_E_INVALID_ARGUMENT with the message's name and the reason */
int gsv_wire_check(const ProtobufCMessageDescriptor *type, const uint8_t *data, size_t len,
                   size_t fields_max, struct sti_err *err);

/* An allocator for protobuf-c that allocates from `arena` and never frees. */
ProtobufCAllocator gsv_arena_allocator(struct net_arena *arena);

#endif /* STREAMIT_TRANSPORT_GRPC_API_WIRE_H */
