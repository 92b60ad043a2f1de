/* protobuf.h -- Protobuf's wire format, and the types that descriptors.c reads from a schema. */
#ifndef STREAMIT_CLI_PROTOBUF_H
#define STREAMIT_CLI_PROTOBUF_H

#include "lib/serde/decoding.h"

/* The years 1 to 9999, and 10,000 years. */
#define TIMESTAMP_S_MIN (-62135596800LL)
#define TIMESTAMP_S_MAX 253402300799LL
#define DURATION_S_MAX  315576000000LL

enum wire_type { WIRE_VARINT, WIRE_FIXED64, WIRE_BYTES, WIRE_GROUP, WIRE_GROUP_END, WIRE_FIXED32 };

/* The numbers are those of FieldDescriptorProto.Type. */
enum proto_kind {
    PROTO_UNKNOWN,
    PROTO_DOUBLE,
    PROTO_FLOAT,
    PROTO_INT64,
    PROTO_UINT64,
    PROTO_INT32,
    PROTO_FIXED64,
    PROTO_FIXED32,
    PROTO_BOOL,
    PROTO_STRING,
    PROTO_GROUP,
    PROTO_MESSAGE,
    PROTO_BYTES,
    PROTO_UINT32,
    PROTO_ENUM,
    PROTO_SFIXED32,
    PROTO_SFIXED64,
    PROTO_SINT32,
    PROTO_SINT64,
    PROTO_KIND_COUNT
};

/* How a type is written as JSON. */
enum proto_form {
    FORM_OBJECT,
    FORM_MAP_ENTRY,
    FORM_ENUM,
    FORM_NULL,
    FORM_WRAPPER, /* as its only field that is set */
    FORM_TIMESTAMP,
    FORM_DURATION,
    FORM_FIELD_MASK,
    FORM_ANY
};

/* A field of a message, or a value of an enum. */
struct proto_field {
    char *name; /* in JSON */
    int32_t number;
    uint32_t index; /* in the order of declaration */
    uint32_t oneof; /* from 1; 0: none */
    int32_t slot;   /* the lowest number in its oneof, or else its own */
    enum proto_kind kind;
    bool is_repeated, is_map, is_required;
    bool is_packed;    /* if it is a repeated number, all items are written in one field */
    bool has_presence; /* it is in a oneof, or declared as optional */
    char *type_name;
    const struct proto_type *type; /* NULL for a scalar, and if the registry has not sent it */
    const struct proto_field *next_implicit;
};

struct proto_type {
    char *name; /* with its package, and a leading dot */
    enum proto_form form;
    struct proto_field *fields; /* sorted by number */
    uint32_t field_count, nested_count;
    struct proto_type **nested; /* its messages, in the order of declaration */
    struct proto_type *next;    /* in the list that owns all types */

    /* The list of the scalars and enums that are zero when they are absent, sorted by number. */
    const struct proto_field *implicit;
    bool is_proto3;
};

/* One occurrence of a field in a message. */
struct wire_field {
    uint32_t number;
    enum wire_type wire;
    uint64_t value;      /* the number, or the length of the content */
    const uint8_t *data; /* the content of bytes or a group; it also gives the order */
    const struct proto_field *declared; /* NULL: it is not in the schema */
};

static inline bool proto_is_message(const struct proto_field *declared)
{
    return declared->kind == PROTO_MESSAGE || declared->kind == PROTO_GROUP;
}

/* The wire type of one value. That of a group is given as WIRE_BYTES. */
enum wire_type wire_of(enum proto_kind kind);
/* Read the next field. @return false at the end, and after invalid data, which fails the cursor */
bool wire_next(struct cursor *in, struct wire_field *field);
/* The content of bytes or a group. It is empty for a number. */
struct cursor wire_content(const struct wire_field *field);

/* The file of the schema itself, whose `nested` are its messages. Types live as long as `schema`.
 * @return NULL if the registry has sent no descriptor */
const struct proto_type *proto_root(const struct proto_schema *schema);
/* Find a type by its full name, without the leading dot. @return NULL if there is none */
const struct proto_type *proto_type_find(const struct proto_schema *schema, const char *name,
                                         size_t len);
/* @return NULL if `type` is NULL, or has no such number */
const struct proto_field *proto_field_find(const struct proto_type *type, int32_t number);
/* True if a type has the key and the value that the entry of a map needs. */
bool proto_is_valid_entry(const struct proto_type *entry);
/* @return a name such as "sint32"; NULL for a message, a group and an enum */
const char *proto_scalar_name(enum proto_kind kind);
/* Change snake_case to lowerCamelCase in place. @return the new length */
size_t proto_camel_case(char *text, size_t len);

#endif /* STREAMIT_CLI_PROTOBUF_H */
