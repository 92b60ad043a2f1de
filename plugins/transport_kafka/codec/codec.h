/* codec.h -- turns Kafka's requests into C structs, and C structs into responses.
 *
 * One decoder and one encoder interpret the descriptors that messages.h makes from the tables. They
 * keep no state, and may run on any thread that owns the arena. README.md says how each type of the
 * protocol appears in C.
 */
#ifndef STREAMIT_KAFKA_CODEC_CODEC_H
#define STREAMIT_KAFKA_CODEC_CODEC_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "lib/base/cursor.h"
#include "lib/net/arena.h"
#include "streamit/slice.h"
#include "streamit/status.h"

enum {
    KAFKA_UUID_LEN = 16,
    KAFKA_STRING_LEN_MAX = INT16_MAX,
    /* Items of all arrays, tagged fields, and zero bytes in strings, in one message. This bounds
     * the time for which the decoder and the handler of a request occupy a loop. */
    KAFKA_ITEMS_MAX = 100000,
    /* A C string holds a zero byte as these two bytes, which never occur in UTF-8. */
    KAFKA_ZERO_FIRST = 0xC0,
    KAFKA_ZERO_SECOND = 0x80
};

/* Borrowed bytes. `data` is NULL for null. */
struct kafka_bytes {
    const uint8_t *data;
    uint32_t len;
};

/* Record batches. The codec neither takes nor releases a reference to a slice. */
struct kafka_records {
    struct sti_slice *slices;
    uint32_t count;
};

enum kafka_kind {
    KAFKA_KIND_BOOL,
    KAFKA_KIND_INT8,
    KAFKA_KIND_INT16,
    KAFKA_KIND_INT32,
    KAFKA_KIND_INT64,
    KAFKA_KIND_FLOAT64,
    KAFKA_KIND_UUID,
    KAFKA_KIND_STRING,
    KAFKA_KIND_TEXT, /* a string on the wire, and bytes in C */
    KAFKA_KIND_BYTES,
    KAFKA_KIND_RECORDS,
    KAFKA_KIND_STRUCT,
    KAFKA_KIND_POINTER, /* a struct that may be null */
    KAFKA_KIND_ARRAY    /* a pointer, and directly after it a count of 32 bits */
};

struct kafka_field {
    const char *name;
    const struct kafka_type *type; /* of a struct, a pointer, or the items of an array */
    uint32_t versions, nullable;   /* bit N: the field exists, or may be null, in version N */
    int32_t default_number;
    uint16_t offset; /* in the C struct */
    uint8_t kind;    /* enum kafka_kind */
    uint8_t tag;
    bool tagged, default_null;
};

struct kafka_type {
    const struct kafka_field *fields; /* in wire order; tags ascend */
    uint16_t field_count;
    uint16_t size; /* of the C struct */
    bool bare;     /* a number or a string in an array: no tagged fields follow it */
};

/* The layouts of one API. */
struct kafka_schema {
    const char *name; /* "ListOffsets" */
    const struct kafka_type *request, *response;
    int16_t key, version_min, version_max;
    int16_t flexible_from; /* the first version with compact lengths and tagged fields */
};

struct kafka_header {
    int16_t key, version;
    int32_t correlation_id;
    struct kafka_bytes client_id;
};

/* Encoded bytes: pieces of the arena, and between them copies of the message's record slices. */
struct kafka_encoded {
    struct sti_slice *slices; /* in the arena; none is empty */
    uint32_t count;
    uint64_t len;
    int16_t error_code; /* the first one in the message that is not 0, or else 0 */
    struct sti_err err; /* the reason for STI_E_THROTTLED */
};

/* All schemas, then NULL. */
extern const struct kafka_schema *const kafka_schemas[];

/* The items of arrays of numbers and of strings. */
extern const struct kafka_type kafka_int8_type, kafka_int32_type, kafka_int64_type,
    kafka_string_type;

/* @return NULL if there is no table for this API key */
const struct kafka_schema *kafka_schema_find(int16_t key);

/* Allocate `count` structs that hold their defaults. @return NULL only if memory has run out */
void *kafka_new(struct net_arena *arena, const struct kafka_type *type, size_t count);

/* Set `throttle_time_ms` of a response, if the API has that field. */
void kafka_set_throttle_time(const struct kafka_schema *schema, void *response, int32_t ms);

/* Read the part of a request header that is the same in all versions. `in` starts after the size
 * of the frame, and must cover one piece of memory. @return false if the header is malformed */
bool kafka_decode_header(struct cursor *in, struct kafka_header *header);

/* Read the rest of a request after kafka_decode_header. Like Kafka, ignore bytes after its end.
 *
 * Bytes and records point into the frame. The slice of records has no owner, because that would let
 * the broker keep the frame (net_arena_share). After an error the caller may rewind the arena, and
 * try again with a copy of the cursor.
 *
 * @param version    must be in the range of the schema
 * @param bytes_max  the most that may be allocated from the arena
 * @return STI_OK; STI_E_INVALID_ARGUMENT if the request is malformed; STI_E_RESOURCE_EXHAUSTED if
 *         it needs more than `bytes_max`; STI_E_MESSAGE_TOO_LARGE if it exceeds KAFKA_ITEMS_MAX;
 *         STI_E_NO_MEMORY */
[[nodiscard]] int kafka_decode_request(const struct kafka_schema *schema, int16_t version,
                                       struct cursor *in, struct net_arena *arena,
                                       uint64_t bytes_max, void **request);

/* Encode a whole frame: size, header and response. Everything but the records is copied.
 * @param bytes_max  the most that may be allocated from the arena
 * @return STI_OK; STI_E_MESSAGE_TOO_LARGE if a string or the frame is too long for the protocol;
 *         STI_E_RESOURCE_EXHAUSTED if it needs more than `bytes_max`;
 *         STI_E_THROTTLED if a long frame exceeds the limits of the arena's account;
 *         STI_E_NO_MEMORY */
[[nodiscard]] int kafka_encode_response(const struct kafka_schema *schema, int16_t version,
                                        int32_t correlation_id, const void *response,
                                        struct net_arena *arena, uint64_t bytes_max,
                                        struct kafka_encoded *out);

/* The same for a message without a header. `type` is the request or the response of the schema. */
int kafka_decode(const struct kafka_schema *schema, const struct kafka_type *type, int16_t version,
                 struct cursor *in, struct net_arena *arena, uint64_t bytes_max, void **message);
int kafka_encode(const struct kafka_schema *schema, const struct kafka_type *type, int16_t version,
                 const void *message, struct net_arena *arena, struct kafka_encoded *out);

#endif /* STREAMIT_KAFKA_CODEC_CODEC_H */
