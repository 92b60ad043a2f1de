/* message.h -- encoded messages that are passed between calls and nodes, and built from parts of
 * other messages. Large parts are referenced, and small ones are copied.
 */
#ifndef STREAMIT_GRPC_FORWARD_MESSAGE_H
#define STREAMIT_GRPC_FORWARD_MESSAGE_H

#include "codec/protobuf_reader.h"
#include "streamit/engine.h"

/* The most slices of a message. With one more, they fit into a call between nodes. */
enum { RPC_MESSAGE_SLICES_MAX = 801 };

/* A constant message. It is the owner of its slices, and is charged to a client while it exists. */
struct rpc_message {
    struct sti_shared shared;     /* first */
    struct pool_account *account; /* holds a reference */
    uint64_t len, charged;
    size_t count, held_count;      /* `count` is at least 1 */
    struct sti_slice_owner **held; /* the owners of the referenced parts */
    struct sti_slice slices[];
};

/* Drop a reference. NULL is ignored. Any thread. */
void rpc_message_unref(struct rpc_message *message);
/* Take a reference for each slice, and return them for a function that takes references over. */
struct sti_slice *rpc_message_lend(struct rpc_message *message);
static inline struct cursor rpc_message_cursor(const struct rpc_message *message)
{
    return cursor_of_slices(message->slices, message->count);
}
/* Make a message of bytes that nobody is charged for yet, and charge all of them.
 * @return NULL if memory has run out */
struct rpc_message *rpc_message_adopt(struct pool_account *account, struct cursor bytes);

/* Collects the parts of a message. All zero is empty. After a lack of memory, parts are ignored. */
struct rpc_builder {
    struct net_arena arena;   /* for the encoded fields */
    struct sti_slice *slices; /* each holds a reference, or borrows its bytes */
    size_t count, capacity;
    uint64_t len;
    bool failed;
};

/* Append bytes as they are. Those without an owner are borrowed until the builder is finished. */
void rpc_put_raw(struct rpc_builder *builder, struct cursor bytes);
/* Append the fields of a message. */
void rpc_put_fields(struct rpc_builder *builder, const ProtobufCMessage *message);
/* Append one field. */
void rpc_put_varint(struct rpc_builder *builder, uint32_t number, uint64_t value);
void rpc_put_bytes(struct rpc_builder *builder, uint32_t number, struct cursor bytes);
void rpc_put_message(struct rpc_builder *builder, uint32_t number, const ProtobufCMessage *message);
/* Make the message, and empty the builder. Only its copies are charged: the referenced parts must
 * belong to messages of the same client. @return NULL if memory has run out */
struct rpc_message *rpc_builder_finish(struct rpc_builder *builder, struct pool_account *account);
/* Drop the parts, and empty the builder. */
void rpc_builder_clear(struct rpc_builder *builder);

/* Decode a message that a node has made. The result is in `arena`. @return NULL on failure */
void *rpc_cursor_unpack(struct net_arena *arena, const ProtobufCMessageDescriptor *type,
                        struct cursor bytes);

#endif /* STREAMIT_GRPC_FORWARD_MESSAGE_H */
