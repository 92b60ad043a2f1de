/* protobuf_reader.h -- reads the protobuf wire format, with every length checked.
 *
 * The rpc_read_* functions walk a message through a cursor. Produce uses them, so that a batch is
 * never copied. rpc_wire_check walks a whole message by its descriptor before protobuf-c unpacks
 * it. That bounds the memory of unpacking, and refuses strings that protobuf-c would accept: those
 * with a zero byte or invalid UTF-8.
 *
 *     field: key varint (number << 3 | type) | value
 *     type 0 varint | 1 eight bytes | 2 length varint, bytes | 5 four bytes | 3, 4 groups: refused
 *
 * Nothing here keeps state between calls or depends on gRPC.
 */
#ifndef STREAMIT_GRPC_CODEC_PROTOBUF_READER_H
#define STREAMIT_GRPC_CODEC_PROTOBUF_READER_H

#include <protobuf-c/protobuf-c.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "lib/base/cursor.h"
#include "lib/base/encoding.h"
#include "lib/net/arena.h"
#include "streamit/status.h"

enum rpc_wire_type {
    RPC_WIRE_VARINT = 0,
    RPC_WIRE_FIXED64 = 1,
    RPC_WIRE_BYTES = 2,
    RPC_WIRE_FIXED32 = 5
};

/* Each of these reads one element, and returns false if it is truncated or malformed. */

/* Read a field's key. Number 0, numbers above 2^29 - 1, and groups are malformed. */
bool rpc_read_key(struct cursor *cur, uint32_t *number, uint32_t *type);
/* Read the value of a RPC_WIRE_VARINT field. */
bool rpc_read_varint(struct cursor *cur, uint64_t *out);
/* Read the value of a RPC_WIRE_BYTES field, as a cursor over its bytes. */
bool rpc_read_nested(struct cursor *cur, struct cursor *value);
/* Read the value of a RPC_WIRE_BYTES field in place. The message must be in one piece. */
bool rpc_read_bytes(struct cursor *cur, struct sti_slice *value);
/* Skip the value of a field of any type. */
bool rpc_skip_field(struct cursor *cur, uint32_t type);

/* True if the bytes are valid UTF-8 without a zero byte. */
bool rpc_text_valid(const uint8_t *data, size_t len);
/* Replace each byte that is not valid UTF-8 by a question mark. */
void rpc_text_sanitize(uint8_t *data, size_t len);

/* Check that `data` is a message of that type, with at most `fields_max` fields in it and its
 * sub-messages. Unknown fields are skipped.
 * @return STI_OK, STI_E_INVALID_ARGUMENT with the message's name and the reason */
[[nodiscard]] int rpc_wire_check(const ProtobufCMessageDescriptor *type, const uint8_t *data,
                                 size_t len, size_t fields_max, struct sti_err *err);

/* An allocator for protobuf-c that allocates from `arena` and never frees. */
ProtobufCAllocator rpc_arena_allocator(struct net_arena *arena);

#endif /* STREAMIT_GRPC_CODEC_PROTOBUF_READER_H */
