/* decoding.h -- turns Avro, Protobuf and JSON into one line of JSON.
 *
 * Records and schemas are untrusted. Every decoded value writes at least one byte, and the output
 * has a limit that follows from the size of the input. So that limit bounds time and memory.
 * One thread at a time may use these functions, because libavro has global state.
 */
#ifndef STREAMIT_CLI_DECODING_H
#define STREAMIT_CLI_DECODING_H

#include <jansson.h>

#include "lib/base/buffer.h"
#include "lib/base/cursor.h"
#include "streamit/status.h"

enum { DECODING_DEPTH_MAX = 200 };

/* The decoding of one key or value. */
struct decoding {
    struct cursor in;
    struct buffer *out;
    size_t out_max;     /* bytes */
    const char *reason; /* of the first failure, or NULL; later writes are ignored */
};

/* Begin to decode borrowed bytes into the empty buffer `out`. */
struct decoding decoding_begin(const uint8_t *data, size_t len, struct buffer *out);
/* @return NULL if all input was decoded; otherwise the reason, a constant */
const char *decoding_end(struct decoding *dec);
/* True until a read or a write has failed. */
bool decoding_ok(const struct decoding *dec);
/* Fail with a constant reason. An earlier failure takes precedence. */
void decoding_fail(struct decoding *dec, const char *reason);

/* Write text that is JSON already. */
void decoding_put(struct decoding *dec, const char *text);
void decoding_put_integer(struct decoding *dec, int64_t value);
/* Write a JSON string. It fails unless the text is UTF-8. */
void decoding_put_string(struct decoding *dec, const void *text, size_t len);
/* Write bytes as a JSON string in Base64. */
void decoding_put_base64(struct decoding *dec, const uint8_t *data, size_t len);

/* Check a JSON document, and remove its white space. Numbers keep all their digits. */
void decode_json(struct decoding *dec);

/* ---- protobuf.c ---- */

/* Decode a list of message indexes and a message into an object with field numbers as names. */
void decode_protobuf(struct decoding *dec);

/* ---- avro.c ---- */

struct writer_schema;

/* Parse an Avro schema.
 * @param texts  borrowed: an array with at least one string. The last is the schema, and each one
 *               may use the types that those before it define.
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
int writer_schema_new(const json_t *texts, struct writer_schema **out, struct sti_err *err);
/* NULL is allowed. */
void writer_schema_free(struct writer_schema *schema);
/* Decode one value in Avro's binary encoding. */
void decode_avro(struct decoding *dec, const struct writer_schema *schema);

/* ---- logical.c: Avro's logical types ---- */

/* Write an int or long as a date or time if the JSON of its type says so, else as a number. */
void logical_put_integer(struct decoding *dec, const json_t *type, int64_t value);
/* Write bytes or a fixed as a decimal, UUID or duration if its type says so, else in Base64. */
void logical_put_bytes(struct decoding *dec, const json_t *type, const uint8_t *data, size_t len);

#endif /* STREAMIT_CLI_DECODING_H */
