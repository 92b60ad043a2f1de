/* protobuf_reader.c -- reads protobuf fields, checks UTF-8, and checks whole messages. */
#include "protobuf_reader.h"

#include <string.h>

#include "streamit/text.h"

enum { DEPTH_MAX = 16 };

#define FIELD_NUMBER_MAX 0x1fffffffu

bool rpc_read_varint(struct cursor *cur, uint64_t *out)
{
    *out = cursor_get_uvarint(cur);
    return !cur->failed;
}

bool rpc_read_key(struct cursor *cur, uint32_t *number, uint32_t *type)
{
    uint64_t key = cursor_get_uvarint(cur); /* 0 after a failure */

    *number = (uint32_t)(key >> 3);
    *type = (uint32_t)(key & 7u);

    /* Check all 64 bits of the key, because the cast above drops the highest ones. */
    if (key >> 3 < 1 || key >> 3 > FIELD_NUMBER_MAX) {
        return false;
    }
    return *type == RPC_WIRE_VARINT || *type == RPC_WIRE_FIXED64 || *type == RPC_WIRE_BYTES ||
           *type == RPC_WIRE_FIXED32;
}

bool rpc_read_nested(struct cursor *cur, struct cursor *value)
{
    *value = cursor_split(cur, cursor_get_uvarint(cur));
    return !cur->failed;
}

bool rpc_read_bytes(struct cursor *cur, struct sti_slice *value)
{
    size_t len = (size_t)cursor_get_uvarint(cur);
    *value = sti_slice_borrow(cursor_get_bytes(cur, len), len);
    return !cur->failed;
}

bool rpc_skip_field(struct cursor *cur, uint32_t type)
{
    uint64_t value;

    switch (type) {
    case RPC_WIRE_VARINT:
        return rpc_read_varint(cur, &value);
    case RPC_WIRE_FIXED64:
        return cursor_copy(cur, NULL, 8);
    case RPC_WIRE_BYTES:
        return cursor_copy(cur, NULL, cursor_get_uvarint(cur));
    case RPC_WIRE_FIXED32:
        return cursor_copy(cur, NULL, 4);
    default:
        return false;
    }
}

/* The length of the UTF-8 sequence at `data`; 0 if it is invalid or a zero byte. */
static size_t utf8_step(const uint8_t *data, size_t len)
{
    /* A zero byte is valid UTF-8, but C code would see only the text before it. */
    return data[0] == 0 ? 0 : sti_utf8_len(data, len);
}

bool rpc_text_valid(const uint8_t *data, size_t len)
{
    while (len > 0) {
        size_t n = utf8_step(data, len);
        if (n == 0) {
            return false;
        }
        data += n;
        len -= n;
    }
    return true;
}

void rpc_text_sanitize(uint8_t *data, size_t len)
{
    while (len > 0) {
        size_t n = utf8_step(data, len);
        if (n == 0) {
            /* Clients can parse a zero byte, so it stays. */
            if (*data != 0) {
                *data = '?';
            }
            n = 1;
        }
        data += n;
        len -= n;
    }
}

static uint32_t wire_type_of(const ProtobufCFieldDescriptor *field)
{
    switch (field->type) {
    case PROTOBUF_C_TYPE_STRING:
    case PROTOBUF_C_TYPE_BYTES:
    case PROTOBUF_C_TYPE_MESSAGE:
        return RPC_WIRE_BYTES;
    case PROTOBUF_C_TYPE_FIXED64:
    case PROTOBUF_C_TYPE_SFIXED64:
    case PROTOBUF_C_TYPE_DOUBLE:
        return RPC_WIRE_FIXED64;
    case PROTOBUF_C_TYPE_FIXED32:
    case PROTOBUF_C_TYPE_SFIXED32:
    case PROTOBUF_C_TYPE_FLOAT:
        return RPC_WIRE_FIXED32;
    default:
        return RPC_WIRE_VARINT;
    }
}

struct walk {
    size_t fields_left;
    const char *why; /* set on failure */
};

static bool walk_message(struct walk *walk, const ProtobufCMessageDescriptor *type,
                         const struct sti_slice *span, unsigned depth);

static bool walk_value(struct walk *walk, const ProtobufCFieldDescriptor *field,
                       const struct sti_slice *value, unsigned depth)
{
    if (field->type == PROTOBUF_C_TYPE_STRING && !rpc_text_valid(value->data, value->len)) {
        walk->why = "a string is not UTF-8 or holds a zero byte";
        return false;
    }

    if (field->type == PROTOBUF_C_TYPE_MESSAGE) {
        return walk_message(walk, field->descriptor, value, depth + 1);
    }
    return true;
}

static bool walk_message(struct walk *walk, const ProtobufCMessageDescriptor *type,
                         const struct sti_slice *span, unsigned depth)
{
    struct cursor cur = cursor_of_slices(span, 1);

    walk->why = "it is truncated or malformed";

    /* This walk and protobuf-c both recurse, so the depth must not be the client's choice. */
    if (depth > DEPTH_MAX) {
        walk->why = "it is nested too deeply";
        return false;
    }

    while (cur.left > 0) {
        uint32_t number;
        uint32_t wire_type;
        if (!rpc_read_key(&cur, &number, &wire_type)) {
            return false;
        }

        /* Two bytes of a message can become a whole struct, so the length alone is too weak a
         * bound. */
        if (walk->fields_left == 0) {
            walk->why = "it has too many fields";
            return false;
        }
        walk->fields_left--;

        const ProtobufCFieldDescriptor *field =
            protobuf_c_message_descriptor_get_field(type, number);
        if (field != NULL && wire_type != wire_type_of(field)) {
            /* Repeated numbers may be packed into one field of bytes. */
            bool packed = field->label == PROTOBUF_C_LABEL_REPEATED && wire_type == RPC_WIRE_BYTES;
            if (!packed) {
                walk->why = "a field has the wrong wire type";
                return false;
            }
        }

        /* Only known strings and messages have content to check. */
        if (field == NULL || wire_type != RPC_WIRE_BYTES) {
            if (!rpc_skip_field(&cur, wire_type)) {
                return false;
            }
            continue;
        }

        struct sti_slice value;
        if (!rpc_read_bytes(&cur, &value)) {
            return false;
        }
        if (!walk_value(walk, field, &value, depth)) {
            return false;
        }
        walk->why = "it is truncated or malformed";
    }

    return true;
}

int rpc_wire_check(const ProtobufCMessageDescriptor *type, const uint8_t *data, size_t len,
                   size_t fields_max, struct sti_err *err)
{
    struct walk walk = {.fields_left = fields_max};
    struct sti_slice span = sti_slice_borrow(data, len);
    if (!walk_message(&walk, type, &span, 0)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s: %s", type->short_name, walk.why);
    }
    return STI_OK;
}

static void *pb_alloc(void *arg, size_t size)
{
    return net_arena_alloc_raw(arg, size);
}

static void pb_free(void *arg, void *pointer)
{
    (void)arg;
    (void)pointer;
}

ProtobufCAllocator rpc_arena_allocator(struct net_arena *arena)
{
    return (ProtobufCAllocator){.alloc = pb_alloc, .free = pb_free, .allocator_data = arena};
}
