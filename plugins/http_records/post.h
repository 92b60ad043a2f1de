/* post.h -- a POST on its way from the body to the log.
 *
 *     fields.c ---> gzip.c ---> envelope.c ---> encode.c ---> produce.c
 *     headers       the body    its records     schemas       publishes and responds
 *
 * Nothing is published before all records are read and encoded, so a bad request stores nothing.
 * Only encode.c may wait. A function that returns false has responded with an error.
 */
#ifndef STREAMIT_HTTP_RECORDS_POST_H
#define STREAMIT_HTTP_RECORDS_POST_H

#include <stdatomic.h>

#include "records.h"
#include "streamit/alloc.h"
#include "streamit/json.h"

enum records_part { RECORDS_KEY, RECORDS_VALUE, RECORDS_PARTS };

/* One record. It points into the request, or into the memory of its post. */
struct records_item {
    struct records_span parts[RECORDS_PARTS]; /* `data` is NULL for null */
    int64_t timestamp_ms;                     /* 0: now */
    int32_t partition;                        /* or STI_PARTITION_SPREAD */
    uint32_t header_count;                    /* its own, which follow those of the record before */
};

/* The schema of the keys or of the values. */
struct records_schema {
    uint32_t id;              /* 0: none, or not known yet */
    struct records_span text; /* from the envelope, until it is registered */
    bool is_of_topic;         /* the request has named none */
};

enum records_encoding { RECORDS_FINDING, RECORDS_REGISTERING, RECORDS_ENCODING };

/* What encode.c waits for. Between `is_waiting` and `has_result`, another thread owns the rest. */
struct records_encoder {
    bool is_waiting;
    atomic_bool has_result;
    enum records_encoding stage;
    uint64_t began_us;
    uint32_t pause_ms;

    struct sti_request client;
    struct sti_serde_encode call;
    struct sti_serde_value *values;
    struct sti_string encoded; /* for each value its length as a size_t, and its bytes */
    enum records_part part;    /* whose schema is being registered */
    int status;                /* of a refusal; otherwise 0 */
    char refusal[320];
};

struct records_post {
    const struct sti_http_request *request;
    atomic_uint refs; /* of the request, and of a call that it waits for */
    enum records_format format;
    struct records_item defaults; /* what the path and the query say for all records */

    /* The body and its records. All this is freed when they are published. */
    struct records_span body;
    char *inflated, *scratch, *field_text; /* each may be NULL */
    size_t scratch_len;
    struct records_item *items;
    size_t count, capacity;
    /* First the headers that all records get from the request, then those of each record. */
    struct sti_record_header *headers;
    size_t header_count, header_capacity, shared_count;
    size_t bytes; /* of all these allocations */

    struct records_schema schemas[RECORDS_PARTS];
    struct records_encoder encoder;

    /* The response. */
    bool is_published;
    size_t results, stored;
    struct sti_err failure; /* the error of a record, which may become its own */
    size_t pending_len;
    char pending[]; /* results that are not written yet */
};

/* ---- produce.c ---- */

/* Resize an allocation of a post from `old_len` to `len` bytes. @return NULL after an error */
void *records_post_resize(struct records_post *post, void *memory, size_t old_len, size_t len);
/* Count these allocations against the client's share of memory, and `more` bytes. */
bool records_post_charge(struct records_post *post, size_t more);
/* Add a record with the post's defaults, or a header. @return NULL after an error */
struct records_item *records_post_add(struct records_post *post);
struct sti_record_header *records_post_add_header(struct records_post *post);
/* Drop a reference. Any thread. */
void records_post_unref(struct records_post *post);

/* ---- fields.c ---- */

/* Take the defaults and the shared headers from the query and the request's headers. */
bool records_fields_read(struct records_post *post);

/* ---- gzip.c ---- */

/* Set the post's body, and decompress it if it has a Content-Encoding. */
bool records_body_inflate(struct records_post *post);

/* ---- envelope.c ---- */

/* Read the records of a body: the REST proxy's envelope, or JSON lines. */
bool records_envelope_read(struct records_post *post);
bool records_lines_read(struct records_post *post);

/* ---- encode.c ---- */

/* Encode the keys and values that have a schema. Call it again after `woken` or `expired`.
 * @return true if they can be published; false also while the request waits */
bool records_encode(struct records_post *post);
/* The request has ended. */
void records_encode_cancel(struct records_post *post);

/* ---- json_in.c ---- */

/* Check that a text is one JSON value, with no white space after it.
 * @param value  out: the text without the white space before it
 * @return STI_OK; STI_E_INVALID_ARGUMENT, with the position in the message */
[[nodiscard]] int records_json_check(struct records_span text, struct records_span *value,
                                     struct sti_err *err);

/* These copy a value that was scanned. `out` has room for all of it. They return the new length. */

/* Leave out the white space between tokens. With `respells`, strings keep only the escapes that JSON
 * needs, so equal strings get equal bytes. */
size_t records_json_compact(struct records_span value, bool respells, char *out);
/* Decode a string. Half a surrogate pair becomes U+FFFD. */
size_t records_json_unquote(struct records_span string, char *out);

/* The value of a hexadecimal digit, or -1. */
static inline int records_hex_value(char c)
{
    if (c >= '0' && c <= '9') {
        return c - '0';
    }

    int lower = c | 0x20;
    return lower >= 'a' && lower <= 'f' ? lower - 'a' + 10 : -1;
}

#endif /* STREAMIT_HTTP_RECORDS_POST_H */
