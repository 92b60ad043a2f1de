/* decoding.h -- turns Avro, Protobuf and JSON into one line of JSON, and back.
 *
 * Records and schemas are untrusted. Every decoded value writes at least one byte, and the output
 * has a limit that follows from the size of the input. So that limit bounds time and memory.
 */
#ifndef STREAMIT_LIB_SERDE_DECODING_H
#define STREAMIT_LIB_SERDE_DECODING_H

#include <jansson.h>

#include "json_out.h"
#include "jtree.h"
#include "lib/base/cursor.h"
#include "streamit/status.h"

enum { DECODING_DEPTH_MAX = 200, DECODING_JSON_BYTES_MAX = 2 << 20 };

/* The decoding of one key or value. */
struct decoding {
    struct cursor in;
    struct buffer *out;
    size_t out_max;     /* bytes */
    const char *reason; /* of the first failure, or NULL; the output is then of no use */
};

/* Begin to decode borrowed bytes into the empty buffer `out`. */
struct decoding decoding_begin(const uint8_t *data, size_t len, struct buffer *out);
/* @return NULL if all input was decoded; otherwise the reason, a constant */
const char *decoding_end(struct decoding *dec);

/* True until a read or a write has failed. */
static inline bool decoding_ok(const struct decoding *dec)
{
    return dec->reason == NULL && !dec->in.failed;
}

/* Fail with a constant reason. An earlier failure takes precedence. */
void decoding_fail(struct decoding *dec, const char *reason);

union real_bits {
    uint64_t bits64;
    uint32_t bits32;
    double real64;
    float real32;
};

static inline int64_t decoding_unzigzag(uint64_t bits)
{
    return (int64_t)(bits >> 1) ^ -(int64_t)(bits & 1);
}

/* Read a varint in zigzag encoding. @return 0 after a failure */
static inline int64_t decoding_get_long(struct decoding *dec)
{
    return decoding_unzigzag(cursor_get_uvarint(&dec->in));
}

/* Fail because `len` more bytes are too many, or else make room for them. Private.
 * @return false after a failure */
bool decoding_grow(struct decoding *dec, size_t len);

/* Write text that is JSON already. */
static inline void decoding_put_bytes(struct decoding *dec, const void *data, size_t len)
{
    struct buffer *out = dec->out;
    bool fits = len < out->capacity - out->len && len <= dec->out_max - out->len;

    if (fits || decoding_grow(dec, len)) {
        memcpy(out->data + out->len, data, len);
        out->len += len;
    }
}

static inline void decoding_put(struct decoding *dec, const char *text)
{
    decoding_put_bytes(dec, text, strlen(text));
}

static inline void decoding_put_char(struct decoding *dec, char c)
{
    decoding_put_bytes(dec, &c, 1);
}

void decoding_put_integer(struct decoding *dec, int64_t value);
void decoding_put_unsigned(struct decoding *dec, uint64_t value);
/* Like decoding_put, for fewer than 80 bytes. */
STI_PRINTF(2, 3) void decoding_printf(struct decoding *dec, const char *format, ...);
/* Write the float or double that has these bits. NaN and the infinities become strings. */
void decoding_put_real(struct decoding *dec, uint64_t bits, bool is_float);
/* Write a JSON string. It fails unless the text is UTF-8. */
void decoding_put_string(struct decoding *dec, const void *text, size_t len);
/* Write bytes as a JSON string in Base64. */
void decoding_put_base64(struct decoding *dec, const uint8_t *data, size_t len);

/* Check a JSON document, and remove its white space. Numbers keep all their digits. */
void decode_json(struct decoding *dec);

/* ---- descriptors.c, protobuf.c and protobuf_encode.c ---- */

struct proto_schema;

/* Read a Protobuf schema. Without a descriptor, its messages are shown by field numbers.
 * @param texts  borrowed: an array of descriptors in Base64: the imports, and last the schema
 * @param bytes  out: about the memory that it uses
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int proto_schema_new(const json_t *texts, struct proto_schema **out, size_t *bytes,
                                   struct sti_err *err);
/* NULL is allowed. */
void proto_schema_free(struct proto_schema *schema);
/* Decode a list of message indexes, and the message. */
void decode_protobuf(struct decoding *dec, const struct proto_schema *schema);
/* Read only the message indexes.
 * @return the message's full name, which lives as long as `schema`; NULL if it is not known */
const char *decode_protobuf_name(struct decoding *dec, const struct proto_schema *schema);
/* Append a list of message indexes, and the message. `value` is borrowed, and not changed.
 * @param message  its full name; NULL: the first message of the schema
 * @return as encode_avro; STI_E_UNSUPPORTED: the registry has sent no descriptor */
[[nodiscard]] int encode_protobuf(const struct proto_schema *schema, const char *message,
                                  const struct jnode *value, struct buffer *out,
                                  struct sti_err *err);

/* ---- avro/ ---- */

struct writer_schema;

/* Parse an Avro schema.
 * @param texts  borrowed: an array with at least one string. The last is the schema, and the
 *               others are its references, in any order.
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int writer_schema_new(const json_t *texts, struct writer_schema **out,
                                    struct sti_err *err);
/* About the memory that it uses. */
size_t writer_schema_bytes(const struct writer_schema *schema);
/* NULL is allowed. */
void writer_schema_free(struct writer_schema *schema);
/* Decode one value in Avro's binary encoding. */
void decode_avro(struct decoding *dec, const struct writer_schema *schema);
/* Append a value in that encoding. `value` is borrowed, and not changed.
 * @param is_avro_json  it is in Avro's own JSON encoding, and not as decode_avro prints it
 * @return STI_OK, STI_E_NO_MEMORY, or STI_E_INVALID_ARGUMENT with the field that does not fit */
[[nodiscard]] int encode_avro(const struct writer_schema *schema, const struct jnode *value,
                              bool is_avro_json, struct buffer *out, struct sti_err *err);

#endif /* STREAMIT_LIB_SERDE_DECODING_H */
