/* records.h -- what the files of http_records share.
 *
 * plugin.c routes a request to produce.c, reader.c or topics.c. request.c reads its parameters and
 * media types, and json_out.c writes responses. post.h has the steps of a POST, and reads.h those
 * of a read.
 *
 * Requests share only struct records_plugin.
 */
#ifndef STREAMIT_HTTP_RECORDS_H
#define STREAMIT_HTTP_RECORDS_H

#include <pthread.h>
#include <sys/queue.h>

#include "streamit/alloc.h"
#include "streamit/http.h"
#include "streamit/serde.h"

#define RECORDS_JSON  "application/json"
#define RECORDS_BYTES "application/octet-stream"

struct records_conf {
    int64_t records_max;
    int64_t response_bytes_max;
    int64_t wait_ms_max;
    struct sti_option_strings headers, parameters;
};

enum { RECORDS_BUCKETS = 256 };

/* sti_http_request.self. The fields before `mu` are constant after `start`. */
struct records_plugin {
    const struct sti_host *host;
    const struct records_conf *conf;
    struct sti_binding gateway;
    struct sti_binding serde; /* its vtable is NULL if the node does not have that plugin */

    pthread_mutex_t mu;
    pthread_cond_t quiet;
    size_t call_count;                                                /* see records_call_begin */
    LIST_HEAD(records_pieces, records_piece) pieces[RECORDS_BUCKETS]; /* see decode.c */
    size_t piece_bytes;
};

/* Borrowed text, which does not end with a zero. */
struct records_span {
    const char *data;
    size_t len;
};

/* sti_http_request.state */
struct records_state {
    const char *response_type;
    struct records_post *post;     /* NULL unless it is a POST; see post.h */
    struct records_reader *reader; /* NULL unless it reads records; see reads.h */
};

static inline struct records_state *records_state_of(const struct sti_http_request *request)
{
    return request->state;
}

static inline struct records_plugin *records_plugin_of(const struct sti_http_request *request)
{
    return request->self;
}

static inline const struct records_conf *records_conf_of(const struct sti_http_request *request)
{
    return records_plugin_of(request)->conf;
}

/* ---- plugin.c ---- */

/* The client of a request, for the broker and for streamit.serde. It points into the request. */
struct sti_request records_client_of(const struct sti_http_request *request);
/* Hold a request for work on another thread, such as a call of streamit.serde. The plugin's `stop`
 * waits for it. Call this inside a callback.
 * @param client  out: the request's client, for that interface; it points into the request */
void records_call_begin(const struct sti_http_request *request, struct sti_request *client);
/* End that hold, which may free the request. Any thread. */
void records_call_end(const struct sti_http_request *request);

/* ---- produce.c, reader.c and topics.c: the slots of struct sti_http ---- */

/* @param partition  that of the path, or STI_PARTITION_SPREAD if it has none */
void records_produce(const struct sti_http_request *request, int32_t partition);
void records_published(const struct sti_http_request *request, uint64_t tag, int status,
                       int32_t partition, int64_t offset, const struct sti_err *err);
/* For a request with a `post`: its timer has expired or it was woken; and it has ended. */
void records_produce_continue(const struct sti_http_request *request);
void records_produce_closed(const struct sti_http_request *request);
/* Check the option `headers`. @return STI_OK; STI_E_CONFIG */
[[nodiscard]] int records_fields_check(const struct records_conf *conf, struct sti_err *err);

/* @param partition  that of the path, or STI_PARTITION_ALL if it has none */
void records_read(const struct sti_http_request *request, int32_t partition);
void records_read_woken(const struct sti_http_request *request);
void records_read_writable(const struct sti_http_request *request);
void records_read_expired(const struct sti_http_request *request);
void records_read_closed(const struct sti_http_request *request);

/* Respond to a GET for the topics, for one of them, or for its partitions. */
void records_describe(const struct sti_http_request *request, int32_t partition);

/* ---- request.c ---- */

/* What the Content-Type of a POST says about its body. */
enum records_format {
    RECORDS_RAW,             /* one record, which is always stored as it is */
    RECORDS_OTHER,           /* the same, but a topic with a schema for values refuses it */
    RECORDS_UNTYPED,         /* one record, which must be JSON if the topic has such a schema */
    RECORDS_DOCUMENT,        /* one record in JSON */
    RECORDS_LINES,           /* a JSON value in each line */
    RECORDS_UNSUPPORTED,     /* an unknown type of the REST proxy */
    RECORDS_ENVELOPE_BINARY, /* many records, whose keys and values are in Base64 */
    RECORDS_ENVELOPE_JSON,   /* many records, whose keys and values are JSON */
    RECORDS_ENVELOPE_AVRO,   /* this and the next ones: the same, with schemas */
    RECORDS_ENVELOPE_JSON_SCHEMA,
    RECORDS_ENVELOPE_PROTOBUF
};

static inline bool records_is_single(enum records_format format)
{
    return format <= RECORDS_DOCUMENT;
}

static inline bool records_is_envelope(enum records_format format)
{
    return format >= RECORDS_ENVELOPE_BINARY;
}

static inline bool records_has_schemas(enum records_format format)
{
    return format >= RECORDS_ENVELOPE_AVRO;
}

/* @param content_type  the value of the header, or NULL */
enum records_format records_format_of(const char *content_type);
/* Choose the type of a response to the REST proxy's call (RFC 9110, section 12.5.1).
 * @param accept  the value of the header, or NULL
 * @return a constant, or NULL if the client accepts no JSON */
const char *records_negotiate(const char *accept);
/* The same among `offers`, which are in the order of our preference, and end with NULL. */
const char *records_choose(const char *accept, const char *const *offers);

/* Parse decimal digits, without a sign. @return false unless they are a number from 0 to `max` */
bool records_parse_number(struct records_span text, int64_t max, int64_t *out);
/* Check that each parameter of the query is one of `names`, which ends with NULL, and is given once.
 * @return false after responding with the error */
bool records_check_parameters(const struct sti_http_request *request, const char *const *names);
/* Read a parameter from `min` to `max`. If it is missing, *out keeps its value.
 * @return false after responding with the error */
bool records_number_parameter(const struct sti_http_request *request, const char *name, int64_t min,
                              int64_t max, int64_t *out);

/* ---- json_out.c ---- */

/* Bytes that grow. It starts zeroed, and its owner frees `data`. */
struct records_text {
    char *data;
    size_t len, capacity;
    bool has_failed; /* memory has run out, so something is missing */
};

/* The slow part of records_reserve. */
char *records_grow(struct records_text *out, size_t len);

/* Make room for `len` more bytes. The caller adds to out->len. @return NULL without memory */
static inline char *records_reserve(struct records_text *out, size_t len)
{
    return len < out->capacity - out->len ? out->data + out->len : records_grow(out, len);
}

static inline void records_put(struct records_text *out, const void *data, size_t len)
{
    char *to = records_reserve(out, len);
    if (to != NULL) {
        memcpy(to, data, len);
        out->len += len;
    }
}

/* Add JSON syntax, or other text that needs no escapes. */
static inline void records_put_text(struct records_text *out, const char *text)
{
    records_put(out, text, strlen(text));
}

void records_put_number(struct records_text *out, int64_t number);
/* Add a string. A byte that is not UTF-8, as in a message that quotes a request, becomes '?'. */
void records_put_message(struct records_text *out, const char *text);
/* Add a record as `streamit consume --format json` prints it if it has no schema.
 * @param topic  a valid name
 * @param error  why the record is not decoded; or NULL */
void records_put_record(struct records_text *out, const char *topic, int32_t partition,
                        const struct sti_record *record, const char *error);
/* Add the members error_code and message for an error of the gateway, and close their object. */
void records_put_error(struct records_text *out, const struct sti_err *err);

/* Collects small pieces for sti_http_request.write. Set `request`, and leave the rest zero. */
struct records_writer {
    const struct sti_http_request *request;
    size_t len;
    char buffer[1024];
};

/* Add JSON syntax, numbers, or other text that needs no escapes: at most 255 bytes. */
STI_PRINTF(2, 3) void records_write(struct records_writer *out, const char *fmt, ...);
/* Add a string that describes an error of the gateway. It begins with the name of the status, or
 * with OUTCOME_UNKNOWN if the record may be stored. */
void records_write_reason(struct records_writer *out, const struct sti_err *err);
/* Pass the collected bytes to the listener. */
void records_flush(struct records_writer *out);
/* Send all that was written as the response. */
void records_respond(struct records_writer *out, int status);
/* Add the members error_code and message for an error of the gateway, close the object that the
 * caller has opened, and respond. */
void records_respond_error(struct records_writer *out, const struct sti_err *err);
/* Respond to a bad request, for which nothing was written yet. Its error_code is the status. */
STI_PRINTF(3, 4)
void records_refuse(const struct sti_http_request *request, int status, const char *fmt, ...);

#endif /* STREAMIT_HTTP_RECORDS_H */
