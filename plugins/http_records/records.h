/* records.h -- what the files of http_records share.
 *
 * plugin.c routes a request to produce.c or read.c. request.c reads its parameters and media types,
 * and envelope.c the body of the REST proxy's call, with json_in.c. json_out.c writes responses.
 *
 * Requests share only the constant options, so there is no lock.
 */
#ifndef STREAMIT_HTTP_RECORDS_H
#define STREAMIT_HTTP_RECORDS_H

#include "streamit/http.h"

#define RECORDS_JSON "application/json"

struct records_conf {
    int64_t records_max;
    int64_t response_bytes_max;
    int64_t wait_ms_max;
};

/* Borrowed text, which does not end with a zero. */
struct records_span {
    const char *data;
    size_t len;
};

/* A POST, while its records wait for their results. */
struct records_produce {
    bool is_envelope; /* the REST proxy's call; otherwise the body is one record */
    size_t count, results, stored;
    struct sti_err failure; /* the error of the response, if no record is stored */
};

/* A GET, while it collects records. */
struct records_read {
    int32_t partition;
    int64_t limit, count;
    int64_t next_offset; /* after the last record of the response */
    size_t bytes;        /* of the response so far */
    bool is_synced;      /* it has seen all that was committed when the request arrived */
    bool is_due;         /* wait_ms has passed */
};

/* sti_http_request.state */
struct records_state {
    const char *response_type;
    struct records_produce produce;
    struct records_read read;
};

static inline struct records_state *records_state_of(const struct sti_http_request *request)
{
    return request->state;
}

static inline const struct records_conf *records_conf_of(const struct sti_http_request *request)
{
    return request->self;
}

/* ---- produce.c and read.c: the slots of struct sti_http ---- */

/* @param partition  that of the path, or STI_PARTITION_SPREAD if it has none */
void records_produce(const struct sti_http_request *request, int32_t partition);
void records_published(const struct sti_http_request *request, uint64_t tag, int status,
                       int32_t partition, int64_t offset, const struct sti_err *err);

void records_read(const struct sti_http_request *request, int32_t partition);
void records_read_record(const struct sti_http_request *request, const char *topic,
                         int32_t partition, const struct sti_record *record);
void records_read_synced(const struct sti_http_request *request);
void records_read_expired(const struct sti_http_request *request);
void records_read_failed(const struct sti_http_request *request, int status,
                         const struct sti_err *err);

/* ---- request.c ---- */

/* What the Content-Type of a POST says about its body. */
enum records_format {
    RECORDS_RAW,             /* one record */
    RECORDS_ENVELOPE_JSON,   /* many records, whose keys and values are JSON */
    RECORDS_ENVELOPE_BINARY, /* many records, whose keys and values are in Base64 */
    RECORDS_UNSUPPORTED      /* another type of the REST proxy, such as Avro */
};

/* @param content_type  the value of the header, or NULL */
enum records_format records_format_of(const char *content_type);
/* Choose the type of a response to the REST proxy's call (RFC 9110, section 12.5.1).
 * @param accept  the value of the header, or NULL
 * @return a constant, or NULL if the client accepts no JSON */
const char *records_negotiate(const char *accept);

/* Parse decimal digits, without a sign. @return false unless they are a number from 0 to `max` */
bool records_parse_number(struct records_span text, int64_t max, int64_t *out);
/* Check that each parameter of the query is one of `names`, which ends with NULL, and is given once.
 * @return false after responding with the error */
bool records_check_parameters(const struct sti_http_request *request, const char *const *names);
/* Read a parameter from `min` to `max`. If it is missing, *out keeps its value.
 * @return false after responding with the error */
bool records_number_parameter(const struct sti_http_request *request, const char *name, int64_t min,
                              int64_t max, int64_t *out);

/* ---- envelope.c ---- */

/* Takes one record, which is borrowed for the call. Only its key, value and partition are set. A
 * record that names no partition has STI_PARTITION_SPREAD. */
typedef void records_visit_fn(void *arg, size_t index, const struct sti_gateway_message *record);

/* Read the body of the REST proxy's produce call, and pass its records to `visit` in their order.
 * The records before an error have been visited.
 * @param is_binary  keys and values are in Base64; otherwise they are JSON
 * @return STI_OK if there was at least one record; STI_E_INVALID_ARGUMENT, STI_E_NO_MEMORY */
int records_envelope_read(struct records_span body, bool is_binary, records_visit_fn *visit,
                          void *arg, struct sti_err *err);

/* ---- json_in.c ---- */

/* Check that a text is one JSON value (RFC 8259). The functions below take only such values, and
 * parts of them.
 * @param value  out: the text without the white space around it
 * @return STI_OK; STI_E_INVALID_ARGUMENT, with the position in the message */
int records_json_check(struct records_span text, struct records_span *value, struct sti_err *err);
/* Take the next element of an array. An object gives its names and values in turn.
 * @param rest  at first the whole array or object
 * @return false at its end */
bool records_json_next(struct records_span *rest, struct records_span *element);
/* Copy a value without white space between its tokens. `out` has room for value.len bytes.
 * @return the length of the copy */
size_t records_json_compact(struct records_span value, char *out);
/* Copy up to `size` bytes of a string, without quotes and escapes. This is for text that must be
 * ASCII, so the escape of any other character becomes '?'. @return the length of the copy */
size_t records_json_unquote(struct records_span string, char *out, size_t size);

/* ---- json_out.c ---- */

/* Collects small pieces for sti_http_request.write. Set `request`, and leave the rest zero. */
struct records_writer {
    const struct sti_http_request *request; /* NULL: only count the bytes */
    size_t total;                           /* all bytes so far */
    bool is_full;                           /* the client has used its share of memory */
    size_t len;
    char buffer[1024];
};

/* Add JSON syntax, numbers, or other text that needs no escapes: at most 255 bytes. */
STI_PRINTF(2, 3) void records_write(struct records_writer *out, const char *fmt, ...);
/* Add a record as `streamit consume --format json` prints it. */
void records_write_record(struct records_writer *out, const char *topic, int32_t partition,
                          const struct sti_record *record);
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
