/* reader.c -- decodes the key and the value of a record, and gives them to a filter. */
#include <stdlib.h>

#include "json_out.h"
#include "serde.h"

void serde_reader_start(struct serde_reader *reader, const struct sti_record *record)
{
    reader->record = record;
    reader->parts[SUBJECT_KEY].is_loaded = reader->parts[SUBJECT_VALUE].is_loaded = false;
}

void serde_reader_fini(struct serde_reader *reader)
{
    for (size_t i = 0; i < SERDE_PARTS; i++) {
        free(reader->parts[i].json.data);
        serde_schema_unref(reader->parts[i].schema);
        reader->parts[i] = (struct serde_part){0};
    }

    free(reader->joined.data);
    reader->joined = (struct buffer){0};
    expression_input_fini(&reader->input);
}

/* ---- decoding -------------------------------------------------------------------------------- */

static bool integer_decode(struct serde_part *part)
{
    if (part->len != 1 && part->len != 2 && part->len != 4 && part->len != 8) {
        (void)sti_err_set(&part->err, STI_E_INVALID_ARGUMENT,
                          "an integer has 1, 2, 4 or 8 bytes, not %zu", part->len);
        return false;
    }

    uint64_t bits = part->data[0] >= 0x80 ? UINT64_MAX : 0;
    for (size_t i = 0; i < part->len; i++) {
        bits = bits << 8 | part->data[i];
    }

    json_put_integer(&part->json, (int64_t)bits);
    if (part->json.failed) {
        (void)sti_err_set(&part->err, STI_E_NO_MEMORY, "out of memory");
    }
    return !part->json.failed;
}

/* Make `part->schema` that of `part->id`. @return false if there is none */
static bool schema_find(struct serde_reader *reader, struct serde_part *part, bool is_in_header)
{
    if (part->schema != NULL && serde_id_compare(&part->id, &part->schema_id) == 0) {
        return true;
    }

    struct serde_schema *schema = NULL;
    bool is_guess = part->id.has_guid && !is_in_header && reader->guess != NULL;
    part->err.code =
        (is_guess ? reader->guess : reader->find)(reader->arg, &part->id, &schema, &part->err);
    if (part->err.code != STI_OK || schema == NULL) {
        return false;
    }

    serde_schema_unref(part->schema);
    part->schema = schema;
    part->schema_id = part->id;
    return true;
}

static bool schema_decode(struct serde_reader *reader, enum expression_subject which)
{
    struct serde_part *part = &reader->parts[which];
    struct serde_framed framed;

    if (!serde_id_find(reader->record, which, &framed)) {
        /* Topics with schemas often have plain text as keys. */
        if (framed.is_in_header) {
            (void)sti_err_set(&part->err, STI_E_INVALID_ARGUMENT,
                              "the header %s has neither a schema id nor a GUID",
                              serde_id_headers[which]);
        } else if (which == SUBJECT_VALUE && reader->expects_schema) {
            (void)sti_err_set(&part->err, STI_E_INVALID_ARGUMENT,
                              "the data does not begin with a schema id");
        }
        return false;
    }

    part->has_id = true;
    part->id = framed.id;
    if (!schema_find(reader, part, framed.is_in_header)) {
        return false;
    }

    /* A codec reads the indexes and the message in one piece. No indexes mean the first message. */
    const struct serde_schema *schema = part->schema;
    const char *reason = NULL;
    if (framed.is_in_header && schema->is_protobuf) {
        struct buffer *joined = &reader->joined;
        joined->len = 0;
        joined->failed = false;
        buffer_put(joined, framed.indexes, framed.indexes_len);
        buffer_put(joined, "", framed.indexes_len == 0);
        buffer_put(joined, framed.payload, framed.payload_len);
        framed.payload = joined->data;
        framed.payload_len = joined->len;
        reason = joined->failed ? "out of memory" : NULL;
    }

    if (reason == NULL) {
        reason = schema->codec->decode(schema, framed.payload, framed.payload_len, &part->json,
                                       &part->message);
    }
    if (reason != NULL) {
        char id[STI_GUID_TEXT_SIZE];
        (void)sti_err_set(&part->err, STI_E_INVALID_ARGUMENT, "schema %s: %.195s",
                          sti_schema_id_format(&part->id, id), reason);
    }
    part->format = reason == NULL ? schema->type : NULL;
    return reason == NULL;
}

/* Show a part as its bytes. */
static struct serde_part *part_begin(struct serde_reader *reader, enum expression_subject which)
{
    struct serde_part *part = &reader->parts[which];
    const struct sti_record *record = reader->record;

    part->is_loaded = true;
    part->data = which == SUBJECT_KEY ? record->key : record->value;
    part->len = which == SUBJECT_KEY ? record->key_len : record->value_len;
    part->is_json = part->has_id = part->json.failed = false;
    part->format = part->message = NULL;
    part->err.code = STI_OK;
    part->json.len = 0;
    return part;
}

void serde_reader_refuse(struct serde_reader *reader, enum expression_subject which,
                         const struct sti_err *err)
{
    part_begin(reader, which)->err = *err;
}

const struct serde_part *serde_reader_part(struct serde_reader *reader,
                                           enum expression_subject which)
{
    if (reader->parts[which].is_loaded) {
        return &reader->parts[which];
    }

    struct serde_part *part = part_begin(reader, which);
    if (part->data != NULL && reader->as[which] == SERDE_INTEGER) {
        part->is_json = integer_decode(part);
    } else if (part->data != NULL && reader->as[which] == SERDE_AUTO && reader->find != NULL) {
        part->is_json = schema_decode(reader, which);
    }

    if (part->is_json) {
        part->data = part->json.data;
        part->len = part->json.len;
    }
    return part;
}

static const struct sti_err *outage_of(const struct serde_part *part)
{
    int code = part->is_loaded ? part->err.code : STI_OK;
    bool is_final = code == STI_OK || code == STI_E_INVALID_ARGUMENT || code == STI_E_NOT_FOUND ||
                    code == STI_E_UNSUPPORTED;
    return is_final ? NULL : &part->err;
}

const struct sti_err *serde_reader_outage(const struct serde_reader *reader)
{
    const struct sti_err *of_key = outage_of(&reader->parts[SUBJECT_KEY]);
    return of_key != NULL ? of_key : outage_of(&reader->parts[SUBJECT_VALUE]);
}

/* ---- filtering ------------------------------------------------------------------------------- */

static void part_load(void *reader, enum expression_subject subject, struct expression_part *out)
{
    const struct serde_part *part = serde_reader_part(reader, subject);

    out->data = part->data;
    out->len = part->len;
    out->is_decoded = part->is_json;
    out->format = part->format == NULL                ? EXPRESSION_PLAIN
                  : part->schema->is_protobuf         ? EXPRESSION_PROTOBUF
                  : strcmp(part->format, "AVRO") == 0 ? EXPRESSION_AVRO
                                                      : EXPRESSION_PLAIN;
}

/* Say why the filter could not read a part, if so. */
static struct serde_miss miss_of(const struct serde_reader *reader, enum expression_subject which)
{
    const struct expression_part *seen = &reader->input.parts[which];
    const struct serde_part *part = &reader->parts[which];
    const char *name = expression_subject_names[which];

    if (!seen->has_missed && !seen->is_not_json) {
        return (struct serde_miss){0};
    }
    if (part->err.code != STI_OK) {
        return (struct serde_miss){name, part->err.msg, true, true, outage_of(part), false};
    }

    /* A binary key, such as an integer, often only looks as if it had an id. */
    bool has_id = part->has_id && !part->is_json && (part->id.has_guid || part->id.number != 0);
    if (has_id && (which == SUBJECT_VALUE || seen->is_not_json)) {
        return (struct serde_miss){
            name, "it is not JSON, and its schema is not available", true, false, NULL, false};
    }
    return seen->is_not_json
               ? (struct serde_miss){name, "it is not JSON", false, false, NULL, false}
               : (struct serde_miss){0};
}

bool serde_reader_matches(struct serde_reader *reader, struct expression *filter,
                          struct serde_miss *miss)
{
    reader->input.record = reader->record;
    reader->input.load = part_load;
    reader->input.arg = reader;
    bool matches = expression_matches(filter, &reader->input);

    struct serde_miss of_key = miss_of(reader, SUBJECT_KEY);
    *miss = miss_of(reader, SUBJECT_VALUE);
    if (miss->part == NULL || (of_key.is_undecoded && !miss->is_undecoded) ||
        of_key.outage != NULL) {
        *miss = of_key;
    }

    /* A text that is found in one part is a match, whatever the other one has. */
    const struct expression_part *seen = reader->input.parts;
    miss->is_unknown = seen[SUBJECT_KEY].is_not_json || seen[SUBJECT_VALUE].is_not_json ||
                       (!matches && miss->is_undecoded);
    return matches;
}
