/* serde.h -- shows records as JSON, filters them, and encodes JSON with a schema.
 *
 * The library uses no network and prints nothing. The caller supplies the schemas:
 *
 *     struct serde_reader reader = {.find = my_find, .arg = my_cache};
 *     for (each record) {
 *         serde_reader_start(&reader, record);
 *         if (serde_reader_matches(&reader, filter, &miss)) {
 *             serde_reader_put_json(&reader, topic, partition, &out);
 *         }
 *     }
 *     serde_reader_fini(&reader);
 *
 * A key or value is decoded when it is first needed, and at most once. Records, schemas and filters
 * are untrusted. Threads may share schemas and filters; a reader belongs to one thread at a time.
 */
#ifndef STREAMIT_LIB_SERDE_SERDE_H
#define STREAMIT_LIB_SERDE_SERDE_H

#include <jansson.h>

#include "expression.h"
#include "streamit/schema_verdict.h"

/* A part of a record is SUBJECT_KEY or SUBJECT_VALUE. */
enum { SERDE_PARTS = SUBJECT_HEADER };

/* ---- id.c: how a record names its schema, as streamit/schema_id.h describes ---- */

/* The headers that may name the schema of the key, and of the value. */
extern const char *const serde_id_headers[SERDE_PARTS];

/* @return as strcmp */
int serde_id_compare(const struct sti_schema_id *a, const struct sti_schema_id *b);
/* @return false unless the text is a GUID with its four dashes */
bool serde_guid_parse(const char *text, size_t len, struct sti_schema_id *out);

/* ---- schema.c, in the target lib_serde_codecs ---- */

struct serde_schema;
struct serde_field; /* fields.h */
struct serde_value;

/* What a format does. So a program can use schemas that a module has made. Private. */
struct serde_codec {
    const char *(*decode)(const struct serde_schema *schema, const uint8_t *data, size_t len,
                          struct buffer *json, const char **message);
    int (*encode)(const struct serde_schema *schema, const struct serde_value *value,
                  struct buffer *out, struct sti_err *err);
    void (*free)(struct serde_schema *schema);
    void (*fields)(const struct serde_schema *schema, struct serde_field *fields, size_t count);
};

/* A parsed schema, which never changes. Callers may read the last four members. */
struct serde_schema {
    const struct serde_codec *codec;
    atomic_size_t refs;
    const char *type; /* "AVRO", "JSON" or "PROTOBUF" */
    size_t bytes;     /* about the memory that it uses */
    bool is_protobuf; /* its records begin with message indexes */
    bool lacks_names; /* there was no Protobuf descriptor, so fields are shown by number */
};

/* Parse a schema.
 * @param type   "AVRO", "JSON" or "PROTOBUF"
 * @param texts  borrowed: an array of strings: all that the schema references, and
 *               last the schema. For Protobuf each is a FileDescriptorProto in
 *               Base64. The references of a JSON Schema are one object, with the text for each
 *               name. Without a valid text, a JSON Schema decodes, but refuses to encode.
 * @param out    returned, for serde_schema_unref
 * @return STI_OK, STI_E_INVALID_ARGUMENT @thread any */
[[nodiscard]] int serde_schema_new(const char *type, const json_t *texts, struct serde_schema **out,
                                   struct sti_err *err);

static inline struct serde_schema *serde_schema_ref(struct serde_schema *schema)
{
    atomic_fetch_add(&schema->refs, 1);
    return schema;
}

/* NULL is allowed. */
static inline void serde_schema_unref(struct serde_schema *schema)
{
    if (schema != NULL && atomic_fetch_sub(&schema->refs, 1) == 1) {
        schema->codec->free(schema);
    }
}

/* ---- id.c: encoding ---- */

/* A key or value to encode. All members are borrowed. */
struct serde_value {
    struct sti_schema_id id;
    const char *message;      /* the full name of a Protobuf message; NULL: the first */
    const struct jnode *json; /* from jtree_parse with JTREE_STRICT */
    bool is_avro_json;        /* for Avro, it is in Avro's own JSON encoding */
};

/* Append a key or value as a record stores it, if it fits the schema.
 * @param header  NULL: the id goes before the payload. Otherwise the value for
 *                the header of serde_id_headers is appended here.
 * @return STI_OK, STI_E_NO_MEMORY, STI_E_INVALID_ARGUMENT with the field that does not fit,
 * STI_E_UNSUPPORTED if the schema lacks names */
[[nodiscard]] int serde_encode(const struct serde_schema *schema, const struct serde_value *value,
                               struct buffer *out, struct buffer *header, struct sti_err *err);
/* Like serde_encode, for a text that a person has written: it replaces `value->json`. The text may
 * have a byte order mark, and a key that is a string needs no quotes. Bytes that begin with
 * `value->id` are encoded already: they are appended unchanged, if they fit the schema.
 * @param tree  for parsing; the caller keeps it for the next text, and ends with jtree_fini */
[[nodiscard]] int serde_encode_text(const struct serde_schema *schema,
                                    const struct serde_value *value, enum expression_subject part,
                                    const char *text, size_t len, struct jtree *tree,
                                    struct buffer *out, struct sti_err *err);

/* ---- reader.c ---- */

enum serde_as {
    SERDE_AUTO,  /* by its schema, if it names one */
    SERDE_BYTES, /* unchanged */
    SERDE_INTEGER /* signed and big-endian, as Kafka's Short, Integer and Long serializers write it */
};

/* A key or value as it is shown. */
struct serde_part {
    const uint8_t *data; /* one line of JSON, or else the bytes of the record; NULL: null */
    size_t len;
    bool is_json;
    bool has_id; /* it names the schema `id`, whether or not that could decode it */
    struct sti_schema_id id;
    const char *format;  /* the type of the schema that has decoded it, or NULL */
    const char *message; /* the Protobuf message, unless it is the first of its schema */
    /* Why it is not decoded; otherwise the code is STI_OK. STI_E_INVALID_ARGUMENT: the bytes do not
     * fit. An error of `find` keeps its code. */
    struct sti_err err;
    /* On the first key and the first value of a topic that are decoded, but only probably have that
     * schema: a sentence for the user. Otherwise NULL. */
    const char *warning;
    struct serde_schema *schema; /* the last one that was found; if `format` is set, its own */

    /* Private. */
    bool is_loaded, has_warned;
    enum sti_schema_owner owner; /* of `schema` */
    struct buffer json;
    struct sti_schema_id schema_id; /* of `schema` */
};

/* Set the options, and zero the rest. */
struct serde_reader {
    /* Get a schema. The reader keeps the last one of each part until serde_reader_fini, so callers
     * with different rights need different readers. NULL: no schemas are used.
     * @param out  returned with a reference; NULL with STI_OK: show the bytes, without an error
     * @return STI_OK, or an error for serde_part.err */
    int (*find)(void *arg, const struct sti_schema_id *id, struct serde_schema **out,
                struct sti_err *err);
    /* Unless it is NULL, this takes the place of `find` for a GUID before the payload. Any binary
     * data that begins with the byte 1 seems to have one, and another one in each record. */
    int (*guess)(void *arg, const struct sti_schema_id *id, struct serde_schema **out,
                 struct sti_err *err);
    /* Find out whose schema that is, with sti_schema_owner_add. STI_OWNER_NONE means that the
     * registry does not tell, and counts as the topic's own. So does NULL.
     * @return as `find` */
    int (*find_owner)(void *arg, const struct sti_schema_id *id, const char *topic, bool is_key,
                      enum sti_schema_owner *out, struct sti_err *err);
    /* Unless it is NULL, this gets serde_part.warning. */
    void (*warn)(void *arg, const char *warning);
    void *arg;
    enum serde_as as[SERDE_PARTS];
    bool expects_schema;  /* a value without a schema id is an error */
    bool needs_certainty; /* a schema that is only probable is the error STI_E_PRECONDITION */

    const struct sti_record *record; /* set by serde_reader_start */

    /* Private. */
    char topic[256];
    struct serde_part parts[SERDE_PARTS];
    struct buffer joined; /* the indexes of a header, and the payload */
    struct expression_input input;
};

/* Name the topic of the next records, which `find_owner` needs. The name is copied. */
void serde_reader_set_topic(struct serde_reader *reader, const char *topic);
/* Go on to a record, which is borrowed until the next one. */
void serde_reader_start(struct serde_reader *reader, const struct sti_record *record);
/* Get the key or the value of that record. The result is valid until the next record. */
const struct serde_part *serde_reader_part(struct serde_reader *reader,
                                           enum expression_subject which);
/* Return why a schema of that record could not be fetched, if it may exist; otherwise NULL. Only
 * the parts that were used count. */
const struct sti_err *serde_reader_outage(const struct serde_reader *reader);
/* Show a part of that record as bytes with this error, and do not try to decode it. */
void serde_reader_refuse(struct serde_reader *reader, enum expression_subject which,
                         const struct sti_err *err);
/* Free the memory and release the schemas. The reader keeps its options, and can be used again. */
void serde_reader_fini(struct serde_reader *reader);

/* A key or value that a filter has needed, but could not read. Callers must report it. */
struct serde_miss {
    const char *part;   /* "key" or "value"; NULL: nothing was missed */
    const char *reason; /* valid until the next record */
    bool is_undecoded;  /* it names a schema, or should; false: it is only not JSON */
    bool has_error;     /* `reason` is that of serde_part.err */
    /* Why a schema that the filter has needed could not be fetched, if it may exist; or NULL. */
    const struct sti_err *outage;
    bool is_unknown; /* the verdict may be wrong, be it a match or not */
};

/* True if the record matches a filter, and those that follow it by `next`. NULL matches all. */
bool serde_reader_matches(struct serde_reader *reader, struct expression *filter,
                          struct serde_miss *miss);

/* ---- line.c ---- */

/* Append the record as one JSON object, without a newline. Check `out->failed` afterwards.
 *
 *     {"topic", "partition", "offset", "timestamp", "key", "value", "headers": [{"name", "value"}]}
 *
 * A decoded key or value is JSON, and is followed by NAME_schema_id or NAME_schema_guid, and perhaps
 * by NAME_message. Any other is a string or null, or NAME_base64 if it is not UTF-8. NAME_error says
 * why it could not be decoded. A reader without `warn` adds NAME_warning; see serde_part. */
void serde_reader_put_json(struct serde_reader *reader, const char *topic, int32_t partition,
                           struct buffer *out);

/* ---- filter.c ---- */

/* Parse a filter, and add it to the list `*filter`, which is NULL at first, and is freed with
 * expression_free. A record must match all of them.
 * @return STI_OK, or STI_E_INVALID_ARGUMENT: "expected ... at position N, found ..." */
[[nodiscard]] int serde_filter_add(struct expression **filter, const char *text,
                                   struct sti_err *err);
/* After the last record, get a sentence for each condition that could not match, because no record
 * had its field, or some had it with a type that cannot be compared. */
void serde_filter_review(const struct expression *filter,
                         void (*visit)(void *arg, const char *warning), void *arg);

#endif /* STREAMIT_LIB_SERDE_SERDE_H */
