/* protobuf.h -- the types that descriptors.c reads from a schema. */
#ifndef STREAMIT_CLI_PROTOBUF_H
#define STREAMIT_CLI_PROTOBUF_H

#include "lib/serde/decoding.h"
#include "wire.h"

/* The years 1 to 9999, and 10,000 years. */
#define TIMESTAMP_S_MIN (-62135596800LL)
#define TIMESTAMP_S_MAX 253402300799LL
#define DURATION_S_MAX  315576000000LL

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
    FORM_ANY,
    FORM_DECIMAL /* confluent.type.Decimal, as a number in a string */
};

/* A field of a message, or a value of an enum. */
struct proto_field {
    char *key; /* ,"name": with the escapes of JSON. It is not terminated. */
    uint32_t key_len, name_len;
    int32_t number;
    int32_t slot; /* the lowest number in its oneof, or else its own */
    enum proto_kind kind;
    enum wire_type wire; /* of one value; that of a group is given as WIRE_BYTES */
    bool is_repeated, is_required;
    bool is_map;       /* its type has a valid key and value */
    bool is_packed;    /* it is a repeated number, and all items are written in one field */
    bool has_presence; /* it is in a oneof, an extension, or declared as optional */
    bool is_implicit;  /* proto3 does not encode it if it is zero or empty */
    const struct proto_type *type; /* NULL for a scalar, and if the registry has not sent it */
    const struct proto_field *next_implicit;

    char *name, *own_name; /* in JSON, and in the schema */
    char *type_name, *extendee;
    uint32_t index; /* in the order of declaration */
    uint32_t oneof; /* from 1; 0: none */

    /* What Kafka Connect declares for a decimal, in the option confluent.field_meta. */
    bool has_scale;
    int32_t scale, precision; /* a precision of 0: any */
};

/* One of the names by which JSON can set a field. */
struct proto_name {
    const char *text;
    size_t len;
    const struct proto_field *field;
};

struct proto_type {
    char *name; /* with its package, and a leading dot */
    enum proto_form form;
    struct proto_field *fields; /* sorted by number */
    uint32_t field_count, nested_count, name_count, required_count;
    const struct proto_type **nested; /* its messages, in the order of their indexes */
    struct proto_name *names;         /* sorted for proto_field_named */
    struct proto_type *next;          /* in the list that owns all types */

    /* The list of the fields that are shown as zero when they are absent, sorted by number. */
    const struct proto_field *implicit;
    bool is_proto3;
    bool is_extension; /* it only holds one, and has the name of the scope around that */
};

static inline bool proto_is_message(const struct proto_field *declared)
{
    return declared->kind == PROTO_MESSAGE || declared->kind == PROTO_GROUP;
}

static inline bool proto_is_unsigned(enum proto_kind kind)
{
    return kind == PROTO_UINT32 || kind == PROTO_UINT64 || kind == PROTO_FIXED32 ||
           kind == PROTO_FIXED64;
}

/* True for the integers of 64 bits. */
static inline bool proto_is_wide(enum proto_kind kind)
{
    return kind == PROTO_INT64 || kind == PROTO_UINT64 || kind == PROTO_SINT64 ||
           kind == PROTO_FIXED64 || kind == PROTO_SFIXED64;
}

static inline bool proto_is_enum(const struct proto_type *type)
{
    return type->form == FORM_ENUM || type->form == FORM_NULL;
}

/* True if an Any has the fields of this type beside "@type". Otherwise it has the member "value". */
static inline bool proto_is_inline_in_any(const struct proto_type *type)
{
    return type->form == FORM_OBJECT || type->form == FORM_MAP_ENTRY || type->form == FORM_DECIMAL;
}

/* The file of the schema itself, whose `nested` are its messages. Types live as long as `schema`.
 * @return NULL if the registry has sent no descriptor */
const struct proto_type *proto_root(const struct proto_schema *schema);
/* Find a type by its full name, without the leading dot. @return NULL if there is none */
const struct proto_type *proto_type_find(const struct proto_schema *schema, const char *name,
                                         size_t len);
/* Find the message that an Any names. @return NULL if there is none */
const struct proto_type *proto_type_of_url(const struct proto_schema *schema, const char *url,
                                           size_t len);
/* @return NULL if `type` is NULL, or has no such number; of aliases in an enum, the first */
const struct proto_field *proto_field_find(const struct proto_type *type, int32_t number);
/* Find a field by its name in JSON, or else by that in the schema. @return NULL if there is none */
const struct proto_field *proto_field_named(const struct proto_type *type, const char *name,
                                            size_t len);
/* The bytes of JSON that the absent fields of all types need, if each type is shown once. */
size_t proto_implicit_bytes(const struct proto_schema *schema);
/* @return a name such as "sint32"; NULL for a message, a group and an enum */
const char *proto_scalar_name(enum proto_kind kind);
/* Change snake_case to lowerCamelCase in place. @return the new length */
size_t proto_camel_case(char *text, size_t len);

#endif /* STREAMIT_CLI_PROTOBUF_H */
