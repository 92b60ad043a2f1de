/* message.c -- builds shared messages; see message.h.
 *
 *     struct rpc_message | its slices | the owners that it holds | the copied bytes
 */
#include "message.h"

#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

/* A smaller part is copied, because it could keep a file open or a large buffer in memory. */
enum { REFERENCED_BYTES_MIN = 64 << 10, FIELD_HEAD_MAX = 20 };

static void message_last(struct sti_shared *shared)
{
    struct rpc_message *message = (struct rpc_message *)(void *)shared;
    for (size_t i = 0; i < message->held_count; i++) {
        message->held[i]->unref(message->held[i]);
    }

    pool_give(message->account, message->charged);
    pool_close(message->account);
    free(message);
}

void rpc_message_unref(struct rpc_message *message)
{
    if (message != NULL) {
        sti_shared_unref(&message->shared);
    }
}

struct sti_slice *rpc_message_lend(struct rpc_message *message)
{
    for (size_t i = 0; i < message->count; i++) {
        sti_shared_ref(&message->shared);
    }
    return message->slices;
}

/* ---- parts ---- */

/* Make room for `count` more slices. @return false if memory has run out */
static bool make_room(struct rpc_builder *builder, size_t count)
{
    if (builder->failed) {
        return false;
    }
    if (builder->count + count <= builder->capacity) {
        return true;
    }

    size_t capacity = 2 * (builder->count + count) + 8;
    struct sti_slice *grown = realloc(builder->slices, capacity * sizeof *grown);
    if (grown == NULL) {
        builder->failed = true;
        return false;
    }

    builder->slices = grown;
    builder->capacity = capacity;
    return true;
}

void rpc_put_raw(struct rpc_builder *builder, struct cursor bytes)
{
    uint64_t len = bytes.left;
    size_t count = cursor_count_slices(&bytes, len);
    if (count == 0 || !make_room(builder, count)) {
        return;
    }

    struct sti_slice *end = builder->slices + builder->count;
    builder->count += cursor_get_slices(&bytes, len, /*ref=*/true, end, count);
    builder->len += len;
}

static void put_head(struct rpc_builder *builder, uint32_t number, uint32_t type, uint64_t value)
{
    uint8_t *bytes = net_arena_alloc_raw(&builder->arena, FIELD_HEAD_MAX);
    if (bytes == NULL) {
        builder->failed = true;
        return;
    }

    size_t len = store_uvarint(bytes, (uint64_t)number << 3 | type);
    len += store_uvarint(bytes + len, value);
    rpc_put_raw(builder, cursor_of_bytes(bytes, len));
}

void rpc_put_fields(struct rpc_builder *builder, const ProtobufCMessage *message)
{
    uint8_t *bytes =
        net_arena_alloc_raw(&builder->arena, protobuf_c_message_get_packed_size(message) + 1);
    if (bytes == NULL) {
        builder->failed = true;
        return;
    }
    rpc_put_raw(builder, cursor_of_bytes(bytes, protobuf_c_message_pack(message, bytes)));
}

void rpc_put_varint(struct rpc_builder *builder, uint32_t number, uint64_t value)
{
    put_head(builder, number, RPC_WIRE_VARINT, value);
}

void rpc_put_bytes(struct rpc_builder *builder, uint32_t number, struct cursor bytes)
{
    put_head(builder, number, RPC_WIRE_BYTES, bytes.left);
    rpc_put_raw(builder, bytes);
}

void rpc_put_message(struct rpc_builder *builder, uint32_t number, const ProtobufCMessage *message)
{
    put_head(builder, number, RPC_WIRE_BYTES, protobuf_c_message_get_packed_size(message));
    rpc_put_fields(builder, message);
}

void rpc_builder_clear(struct rpc_builder *builder)
{
    for (size_t i = 0; i < builder->count; i++) {
        sti_slice_release(&builder->slices[i]);
    }

    free(builder->slices);
    net_arena_fini(&builder->arena);
    *builder = (struct rpc_builder){.slices = NULL};
}

/* ---- the message ---- */

static bool is_referenced(const struct rpc_builder *builder, const struct sti_slice *part)
{
    /* A referenced part adds up to two slices. The last condition keeps their number within
     * RPC_MESSAGE_SLICES_MAX, however long the message is. */
    return part->owner != NULL && part->len >= REFERENCED_BYTES_MIN &&
           part->len > builder->len / (RPC_MESSAGE_SLICES_MAX / 2);
}

static void message_add(struct rpc_message *message, const uint8_t *data, uint64_t len)
{
    struct sti_slice *slice = &message->slices[message->count++];
    *slice = sti_slice_borrow(data, (size_t)len);
    slice->owner = &message->shared.owner;
}

/* Move the references of the large parts to the message, and copy the other parts to `copies`. */
static void message_fill(struct rpc_message *message, struct rpc_builder *builder, uint8_t *copies)
{
    uint8_t *run = copies; /* the copies that have no slice yet begin here */
    for (size_t i = 0; i < builder->count; i++) {
        struct sti_slice *part = &builder->slices[i];
        if (!is_referenced(builder, part)) {
            memcpy(copies, part->data, (size_t)part->len);
            copies += part->len;
            continue;
        }

        if (copies > run) {
            message_add(message, run, (uint64_t)(copies - run));
            run = copies;
        }

        message_add(message, part->data, part->len);
        message->held[message->held_count++] = part->owner;
        part->owner = NULL; /* rpc_builder_clear must not release it */
    }

    /* An empty message has one slice too: no slices would mean no message. */
    if (copies > run || message->count == 0) {
        message_add(message, run, (uint64_t)(copies - run));
    }
}

static struct rpc_message *finish(struct rpc_builder *builder, struct pool_account *account,
                                  bool charges_references)
{
    size_t held = 0;
    uint64_t copied = builder->len;
    for (size_t i = 0; i < builder->count; i++) {
        if (is_referenced(builder, &builder->slices[i])) {
            held++;
            copied -= builder->slices[i].len;
        }
    }

    /* Copied bytes can come before each referenced part, and after the last one. */
    size_t slices = 2 * held + 1;
    size_t size = sizeof(struct rpc_message) + slices * sizeof(struct sti_slice) +
                  held * sizeof(void *) + (size_t)copied;

    struct rpc_message *message = builder->failed ? NULL : malloc(size);
    if (message != NULL) {
        *message = (struct rpc_message){
            .account = pool_ref(account),
            .len = builder->len,
            .charged = size + (charges_references ? builder->len - copied : 0),
            .held = (struct sti_slice_owner **)(void *)(message->slices + slices)};
        sti_shared_init(&message->shared, message_last);
        pool_force(account, message->charged);
        message_fill(message, builder, (uint8_t *)(message->held + held));
    }

    rpc_builder_clear(builder);
    return message;
}

struct rpc_message *rpc_builder_finish(struct rpc_builder *builder, struct pool_account *account)
{
    return finish(builder, account, /*charges_references=*/false);
}

struct rpc_message *rpc_message_adopt(struct pool_account *account, struct cursor bytes)
{
    struct rpc_builder builder = {.slices = NULL};
    rpc_put_raw(&builder, bytes);
    return finish(&builder, account, /*charges_references=*/true);
}

void *rpc_cursor_unpack(struct net_arena *arena, const ProtobufCMessageDescriptor *type,
                        struct cursor bytes)
{
    ProtobufCAllocator allocator = rpc_arena_allocator(arena);
    size_t len = (size_t)bytes.left;

    /* protobuf-c needs the message in one piece. */
    uint8_t *data = net_arena_alloc_raw(arena, len + 1);
    if (data == NULL || !cursor_copy(&bytes, data, len)) {
        return NULL;
    }

    return protobuf_c_message_unpack(type, &allocator, len, data);
}
