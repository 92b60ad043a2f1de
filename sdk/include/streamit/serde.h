/* streamit/serde.h -- interface "streamit.serde": decodes, filters and encodes records with their
 * schemas, as `streamit consume` and `streamit produce` do.
 *
 * The node itself decodes no record. The plugin `serde` hands the work to a process with limits on
 * memory and time, and gets schemas from the node's instances of "streamit.schemas". A node loads
 * that plugin by itself if it is installed. So need the interface with STI_NEED_OPTIONAL, bind it
 * in `start`, and serve text and bytes without it.
 *
 * Calls. No function waits, so a network thread may call it. The callbacks of a call run on the
 * executor, one at a time, and `done` is the last. The caller keeps the call, and all that it
 * points to, until then, and waits for its calls before its `stop` returns. Clients take turns.
 *
 * Rights. The caller checks the rights on the topic. The plugin checks those on each schema, in
 * every call, and charges the time to the client's quota request_percentage.
 *
 * Failures. A key or value that can never be decoded has an `error`, and the call goes on. A
 * registry or process that is away fails the call with STI_E_UNAVAILABLE, and a quota with
 * STI_E_THROTTLED. Repeat such a call later.
 */
#ifndef STREAMIT_SERDE_H
#define STREAMIT_SERDE_H

#include "streamit/plugin.h"
#include "streamit/record_batch.h"
#include "streamit/request.h"
#include "streamit/schema_id.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_SERDE_ID    "streamit.serde"
#define STI_SERDE_MAJOR 1
#define STI_SERDE_MINOR 1

/* ---- decoding */

/* A key or value. Its texts end with a zero byte. Frozen. */
struct sti_serde_part {
    const uint8_t *data; /* the stored bytes; NULL: null */
    const char *json;    /* one line; NULL: it has no schema, or has an `error` */
    uint32_t data_len, json_len;
    uint32_t whole_data_len, whole_json_len; /* they are larger if `part_bytes_max` has cut them */
    const char *format;  /* of `json`: "Avro", "Protobuf", "JSON" or "integer"; else "" */
    const char *message; /* the full name of a Protobuf message, unless it is the first; else "" */
    const char *error;   /* why it is not decoded; else "" */
    const char *guid;    /* of the schema, if the record names it that way; else "" */
    uint32_t schema_id;  /* otherwise; 0: none. Raw bytes have neither, but may have `error` */
    bool is_in_header;   /* the schema is named by a header, and `data` has no prefix */
    bool lacks_names;    /* the registry has sent no descriptor, so fields have numbers */
    /* With `error`: STI_E_UNSUPPORTED (the node has no registry), STI_E_NOT_FOUND (no such schema),
     * STI_E_PERMISSION_DENIED, or STI_E_INVALID_ARGUMENT for all other reasons. */
    int32_t status;
};

/* A record that has matched. It is borrowed during `visit`. Frozen. */
struct sti_serde_row {
    int64_t offset, timestamp;
    /* With STI_SERDE_LINES: what `streamit consume --format json` prints, with its newline. */
    const char *line;
    /* With STI_SERDE_PARTS. The headers are encoded: see sti_record_header_next. */
    struct sti_serde_part key, value;
    const uint8_t *headers;
    uint32_t line_len, headers_len;
    bool is_undecided; /* see STI_SERDE_UNDECIDED */
};

#define STI_SERDE_LINES       0x1u
#define STI_SERDE_PARTS       0x2u
#define STI_SERDE_INTEGER_KEY 0x4u /* keys are big-endian integers, as with --key-as integer */
/* Also visit the records that the filter has not matched because they cannot be decoded. */
#define STI_SERDE_UNDECIDED 0x8u
/* With it, also those whose fields the filter needs but that are not JSON, even if they match. */
#define STI_SERDE_NOT_JSON 0x10u
/* Since 1.1, for a key or value that only probably has a schema (streamit/schema_verdict.h). Do not
 * decode it, and give it the status STI_E_PRECONDITION. */
#define STI_SERDE_CERTAIN 0x20u
/* Decode it as usual, but give the first such key and value a warning in `error`, with STI_OK. */
#define STI_SERDE_WARNINGS 0x40u

/* Decode the records of one partition. Without batches, it only checks the filter. */
struct sti_serde_decode {
    uint32_t struct_size;
    uint32_t flags; /* STI_SERDE_* */
    /* The client. If the request is cancelled, the call ends early. Its deadline limits only the
     * wait for a registry. */
    const struct sti_request *request;
    const char *topic;
    const char *filter;     /* as for `streamit consume --filter`; NULL: all records match */
    const uint8_t *batches; /* whole ones, in the order of their offsets */
    size_t batches_len;
    const struct sti_aborted *aborted; /* see sti_batch_is_visible */
    size_t aborted_count;
    int64_t from, to;           /* the offsets to read; `to` is exclusive */
    int64_t since_ms, until_ms; /* the timestamps that match, likewise; both 0: all */
    int32_t partition;
    /* Limits; 0: none. The row that reaches `bytes_max` is the last one. */
    uint32_t rows_max, bytes_max;
    uint32_t part_bytes_max; /* of `data` and `json`; with a limit, `headers` is empty */
    uint32_t inflated_max;   /* of a batch after decompression; the process has a limit too */
    void (*visit)(struct sti_serde_decode *call, const struct sti_serde_row *row);
    /* Optional. Reports on condition `index` of the filter, if it was tried. `warning` says why no
     * record could meet it, such as a misspelled field. It is void once any report has NULL. */
    void (*visit_condition)(struct sti_serde_decode *call, uint32_t index, const char *warning);
    void (*done)(struct sti_serde_decode *call);
    void *user;

    /* Results. With STI_OK, a call may end before its batches do, but it always advances.
     * STI_E_INVALID_ARGUMENT: the filter has a mistake. STI_E_MESSAGE_TOO_LARGE: a batch exceeds a
     * limit, and `next` is after it. STI_E_CORRUPT_BATCH, STI_E_RESOURCE_EXHAUSTED and
     * STI_E_CANCELLED are the other statuses that a repetition does not cure. A call that fails
     * has visited no row. */
    int32_t status;
    struct sti_err err;
    int64_t next;             /* where to continue */
    uint32_t filter_position; /* of a mistake, in characters from 1 */
    /* The records that the filter could not read, because they cannot be decoded or are not JSON,
     * and the first of them. Tell the user, because the verdict on them may be wrong. */
    uint32_t undecided_count;
    int64_t undecided_offset;
    struct sti_err undecided_err;
    bool has_refusal; /* a schema was missing or forbidden, so another client may get other rows */
};

/* ---- encoding */

/* A key or value to encode. It must fit its schema, also a JSON Schema. Frozen. */
struct sti_serde_value {
    uint32_t schema_id;
    bool is_key;         /* a key such as order-17 may be a string without its quotes */
    const char *message; /* the full name of a Protobuf message; NULL: the first of the schema */
    const char *json;
    size_t json_len;
    const char *guid; /* as a UUID; it names the schema in place of `schema_id`. Or NULL */
};

struct sti_serde_encode {
    uint32_t struct_size;
    uint32_t value_count;
    const struct sti_request *request;
    const char *topic;
    const struct sti_serde_value *values;
    /* Receives the result for each value, in their order. `data` is borrowed during the call. */
    void (*visit)(struct sti_serde_encode *call, uint32_t index, const uint8_t *data, size_t len);
    void (*done)(struct sti_serde_encode *call);
    void *user;

    /* Results. STI_E_INVALID_ARGUMENT: a value does not fit, and the message names its field.
     * STI_E_MESSAGE_TOO_LARGE: it needs more memory than the process has. The statuses of struct
     * sti_serde_part are possible too. */
    int32_t status;
    struct sti_err err;
    uint32_t next; /* the number of values that were visited, so the index of one that has failed */

    /* An argument: an id is from the node's own registry. The call then fails if the topic is
     * decoded with an outside one, where that id would name another schema. */
    bool has_own_ids;
    uint64_t flags; /* since 1.1, an argument: STI_SERDE_AVRO_JSON */
};

/* Values for Avro are in the JSON encoding of its specification, as in the REST Proxy: each
 * character of a string is one byte of a `bytes` or `fixed`, also of a decimal. */
#define STI_SERDE_AVRO_JSON 0x1u

/* Each function may be called from any thread.
 * @return STI_OK: `done` will run once; STI_E_INVALID_ARGUMENT, STI_E_UNAVAILABLE (the node stops) */
struct sti_serde {
    struct sti_iface iface; /* id STI_SERDE_ID */

    int (*decode)(void *self, struct sti_serde_decode *call, struct sti_err *err);
    /* The result for a value is a zero byte and the schema id, or 1 and the GUID, and the data. */
    int (*encode)(void *self, struct sti_serde_encode *call, struct sti_err *err);
    /* Describe the schema of each value, for a form. `is_key` and `json` are not read. The
     * result is JSON. Protobuf has an item for `message`, and then for each message of the file:
     *
     *     {"format": "Protobuf", "messages": [{"name": "shop.Order", "outline": TEXT}, ...]} */
    int (*describe)(void *self, struct sti_serde_encode *call, struct sti_err *err);
    /* True if `decode` would give this client the schema now. Ask before you show it rows that were
     * decoded for another client. It starts no work, so false may also mean "not known yet". */
    bool (*may_read)(void *self, const struct sti_request *request, const char *topic,
                     const struct sti_schema_id *id);
};

/* The vtable of a binding of this interface. */
static inline const struct sti_serde *sti_serde_of(const struct sti_binding *binding)
{
    return (const struct sti_serde *)(const void *)binding->vtable;
}

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_SERDE_H */
