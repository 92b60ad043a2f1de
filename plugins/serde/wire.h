/* wire.h -- the messages between the plugin and its worker. Both are of one build, so structs are
 * sent as they are. The plugin trusts nothing in a frame.
 *
 *     plugin: struct wire_request, and its body
 *     worker: any number of frames WIRE_AT and WIRE_NEED, then WIRE_RESULT
 *     plugin: after each WIRE_NEED, struct wire_schema and the JSON of streamit/schemas.h
 *
 * A position is an offset, or the index of a value to encode. A blob is a length of 32 bits, the
 * bytes and a zero byte; WIRE_NULL is a length without the rest.
 */
#ifndef SERDE_WIRE_H
#define SERDE_WIRE_H

#include "lib/base/buffer.h"
#include "lib/base/cursor.h"
#include "streamit/schema_verdict.h"
#include "streamit/serde.h"

#define WIRE_PROGRAM "serde_worker" /* its arguments are WIRE_VERSION and its memory in bytes */
#define WIRE_VERSION "2"            /* an upgrade replaces the program while the old node runs */
#define WIRE_NULL    UINT32_MAX

enum { WIRE_EXIT_NO_MEMORY = 3, WIRE_EXIT_VERSION = 4 };
/* A batch, its records after decompression, a result, and the cache of schemas may each take this
 * part of the memory. */
enum { WIRE_MEMORY_PARTS = 4 };

enum { WIRE_PART_BLOBS = 6 }; /* the pointers of struct sti_serde_part */

enum wire_operation { WIRE_DECODE, WIRE_ENCODE, WIRE_DESCRIBE };

/* The body to decode: the aborted transactions, blobs with the topic and the filter, the batches.
 * Otherwise, for each value from `from` on: struct wire_value, and blobs with its GUID, message and
 * JSON. */
struct wire_request {
    uint64_t body_len, aborted_count;
    int64_t from, to, since_ms, until_ms;
    int64_t guilty;      /* the position that has crashed the worker, or -1 */
    uint32_t is_careful; /* send WIRE_AT before each record */
    uint32_t operation, flags, rows_max, bytes_max, part_bytes_max, inflated_max;
    int32_t partition;
    struct sti_err guilt; /* what the guilty one has caused */
};

struct wire_value {
    uint32_t schema_id, is_key;
};

enum wire_kind { WIRE_AT = 1, WIRE_NEED, WIRE_RESULT };

struct wire_frame {
    uint32_t kind;
    uint32_t len; /* of what follows: nothing, struct wire_need, or a result */
    int64_t at;   /* of WIRE_AT */
};

struct wire_need {
    struct sti_schema_id id;
    uint32_t is_guess; /* a GUID that no header names: other binary data may begin the same way */
};

struct wire_schema {
    uint64_t len;
    enum sti_schema_owner owners[2]; /* for the keys and the values of the call's topic */
    struct sti_err err;              /* STI_E_UNAVAILABLE: end the request before this record */
};

/* Items follow it, each after one byte with its enum wire_item. */
struct wire_result {
    int64_t next, undecided_at;
    uint32_t filter_position, undecided_count;
    struct sti_err err, undecided_err;
};

enum wire_item {
    WIRE_ROW = 1,   /* struct wire_row; blobs: line, headers, and those of each part */
    WIRE_CONDITION, /* its index in 32 bits, and a blob with the warning */
    WIRE_VALUE      /* a blob */
};

struct wire_row {
    int64_t offset, timestamp;
    uint64_t is_undecided;
    struct wire_part {
        uint32_t whole_data_len, whole_json_len, schema_id;
        int32_t status;
        uint32_t is_in_header, lacks_names;
    } parts[2];
};

static inline void wire_put_blob(struct buffer *out, const void *data, size_t len)
{
    buffer_put32(out, data == NULL ? WIRE_NULL : (uint32_t)len);
    if (data != NULL) {
        buffer_put(out, data, len);
        buffer_put8(out, 0);
    }
}

static inline void wire_put_text(struct buffer *out, const char *text)
{
    wire_put_blob(out, text, text == NULL ? 0 : strlen(text));
}

/* @param len  out, or NULL   @return borrowed; NULL for WIRE_NULL, or if the cursor has failed */
static inline const void *wire_get_blob(struct cursor *in, uint32_t *len)
{
    uint32_t given = cursor_get32(in);
    const uint8_t *data = given == WIRE_NULL ? NULL : cursor_get_bytes(in, (size_t)given + 1);
    if (data != NULL && data[given] != 0) {
        in->failed = true;
        data = NULL;
    }

    if (len != NULL) {
        *len = data == NULL ? 0 : given;
    }
    return data;
}

#endif /* SERDE_WIRE_H */
