/* wire.h -- reads the fields of Protobuf's wire format from untrusted bytes, without a schema.
 *
 * Each field of each record passes through here, so the common cases are inline. @thread any
 */
#ifndef STREAMIT_LIB_SERDE_PROTOBUF_WIRE_H
#define STREAMIT_LIB_SERDE_PROTOBUF_WIRE_H

#include <stdbool.h>

#include "lib/base/encoding.h"

enum wire_type { WIRE_VARINT, WIRE_FIXED64, WIRE_BYTES, WIRE_GROUP, WIRE_GROUP_END, WIRE_FIXED32 };

/* Unread bytes. After a failure there are none. */
struct wire {
    const uint8_t *at, *end;
    bool failed;
};

/* One occurrence of a field in a message. */
struct wire_field {
    uint32_t number;
    enum wire_type wire;
    uint64_t value;      /* the number, or the length of the content */
    const uint8_t *data; /* the content of bytes or a group; it also gives the order */
    const struct proto_field *declared; /* set by the caller; NULL: it is not in the schema */
};

static inline bool wire_has_content(enum wire_type wire)
{
    return wire == WIRE_BYTES || wire == WIRE_GROUP;
}

/* The content of bytes or a group. It is empty for a number. */
static inline struct wire wire_content(const struct wire_field *field)
{
    return (struct wire){field->data,
                         field->data + (wire_has_content(field->wire) ? field->value : 0), false};
}

static inline uint64_t wire_fail(struct wire *in)
{
    in->at = in->end;
    in->failed = true;
    return 0;
}

static inline uint64_t wire_varint(struct wire *in)
{
    if (in->at < in->end && *in->at < 0x80) {
        return *in->at++;
    }

    /* As in Google's parsers, the bits of a tenth byte that exceed 64 are ignored. */
    uint64_t value = 0;
    for (unsigned shift = 0; shift < 64 && in->at < in->end; shift += 7) {
        uint8_t byte = *in->at++;
        value |= (uint64_t)(byte & 0x7f) << shift;
        if (byte < 0x80) {
            return value;
        }
    }
    return wire_fail(in);
}

/* Read a varint, or 32 or 64 bits. @return 0 after a failure */
static inline uint64_t wire_number(struct wire *in, enum wire_type wire)
{
    if (wire == WIRE_VARINT) {
        return wire_varint(in);
    }

    int len = wire == WIRE_FIXED32 ? 4 : 8;
    if (in->end - in->at < len) {
        return wire_fail(in);
    }
    in->at += len;
    return len == 4 ? load_le32(in->at - 4) : load_le64(in->at - 8);
}

/* For wire_read: find the end of a group whose tag was read. @return the bytes after it */
struct wire wire_group_skip(struct wire in, struct wire_field *group, int depth);

/* @param depth  the number of groups around the field */
static inline __attribute__((always_inline)) void wire_read(struct wire *in,
                                                            struct wire_field *field, int depth)
{
    uint64_t tag = wire_varint(in);
    *field = (struct wire_field){
        .number = (uint32_t)(tag >> 3), .wire = (enum wire_type)(tag & 7), .data = in->at};

    bool is_misplaced = field->wire == WIRE_GROUP_END && depth == 0;
    if (tag < 8 || tag > UINT32_MAX || (tag & 7) > WIRE_FIXED32 || is_misplaced) {
        (void)wire_fail(in);
    } else if (field->wire == WIRE_BYTES) {
        uint64_t len = wire_varint(in);
        field->data = in->at;
        field->value = len <= (uint64_t)(in->end - in->at) ? len : wire_fail(in);
        in->at += field->value;
    } else if (field->wire == WIRE_GROUP) {
        *in = wire_group_skip(*in, field, depth + 1);
    } else if (field->wire != WIRE_GROUP_END) {
        field->value = wire_number(in, field->wire);
    }
}

/* Read the next field. @return false at the end, and after invalid data, which sets `failed` */
bool wire_next(struct wire *in, struct wire_field *field);

#endif /* STREAMIT_LIB_SERDE_PROTOBUF_WIRE_H */
