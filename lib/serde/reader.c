/* reader.c -- decodes the key and the value of a record, and gives them to a filter. */
#include <stdlib.h>

#include "json_out.h"
#include "serde.h"

void serde_reader_set_topic(struct serde_reader *reader, const char *topic)
{
    if (strcmp(reader->topic, topic) == 0) {
        return;
    }

    (void)snprintf(reader->topic, sizeof reader->topic, "%s", topic);
    for (size_t i = 0; i < SERDE_PARTS; i++) {
        reader->parts[i].owner = STI_OWNER_NONE;
        reader->parts[i].has_warned = false;
    }
}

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
    part->owner = STI_OWNER_NONE;
    return true;
}

/* Set `part->owner`. Another topic's schema may become this topic's, so that is asked again.
 * @return false after an error */
static bool owner_find(struct serde_reader *reader, struct serde_part *part,
                       const struct sti_schema_mark *mark, bool is_key)
{
    if (part->owner != STI_OWNER_NONE &&
        sti_schema_judge(mark, part->owner, true) == STI_SCHEMA_CERTAIN) {
        return true;
    }

    part->owner = STI_OWNER_NONE;
    if (reader->find_owner != NULL) {
        part->err.code = reader->find_owner(reader->arg, &part->id, reader->topic, is_key,
                                            &part->owner, &part->err);
    }
    if (part->owner == STI_OWNER_NONE && part->err.code == STI_OK) {
        part->owner = STI_OWNER_TOPIC;
    }
    return part->err.code == STI_OK;
}

/* @return NULL, or why the schema of a part does not decode it */
static const char *payload_decode(struct serde_reader *reader, struct serde_part *part,
                                  const struct sti_schema_mark *mark)
{
    const struct serde_schema *schema = part->schema;
    if (!mark->is_in_header || !schema->is_protobuf) {
        return schema->codec->decode(schema, mark->payload, mark->payload_len, &part->json,
                                     &part->message);
    }

    /* A codec reads the indexes and the message in one piece. No indexes mean the first message. */
    struct buffer *joined = &reader->joined;
    joined->len = 0;
    joined->failed = false;
    buffer_put(joined, mark->indexes, mark->indexes_len);
    buffer_put(joined, "", mark->indexes_len == 0);
    buffer_put(joined, mark->payload, mark->payload_len);
    return joined->failed ? "out of memory"
                          : schema->codec->decode(schema, joined->data, joined->len, &part->json,
                                                  &part->message);
}

/* Refuse a part whose schema is only probable, or warn of it. @return false if it is refused */
static bool doubt_report(struct serde_reader *reader, enum expression_subject which)
{
    struct serde_part *part = &reader->parts[which];
    const char *name = expression_subject_names[which];

    if (reader->needs_certainty) {
        (void)sti_err_set(&part->err, STI_E_PRECONDITION,
                          "its %s fits the schema %u of another subject. Register that as %.80s-%s",
                          name, part->id.number, reader->topic, name);
        return false;
    }
    if (part->has_warned) {
        return true;
    }

    /* The code stays STI_OK, so the message is free. */
    (void)snprintf(part->err.msg, sizeof part->err.msg,
                   "%ss of %.60s are decoded with the schema %u of another subject, but may be raw "
                   "bytes. If it is theirs, register it as %.60s-%s",
                   name, reader->topic, part->id.number, reader->topic, name);
    part->warning = part->err.msg;
    part->has_warned = true;
    if (reader->warn != NULL) {
        reader->warn(reader->arg, part->warning);
    }
    return true;
}

static bool schema_decode(struct serde_reader *reader, enum expression_subject which)
{
    struct serde_part *part = &reader->parts[which];
    bool is_expected = which == SUBJECT_VALUE && reader->expects_schema;
    struct sti_schema_mark mark;

    if (!sti_schema_mark_find(reader->record, which == SUBJECT_KEY, &mark)) {
        /* Topics with schemas often have plain text as keys. */
        if (mark.is_in_header) {
            (void)sti_err_set(&part->err, STI_E_INVALID_ARGUMENT,
                              "the header %s has neither a schema id nor a GUID",
                              serde_id_headers[which]);
        } else if (is_expected) {
            (void)sti_err_set(&part->err, STI_E_INVALID_ARGUMENT,
                              "the data does not begin with a schema id");
        }
        return false;
    }

    mark.is_declared |= is_expected;
    part->has_id = true;
    part->id = mark.id;
    if (!schema_find(reader, part, mark.is_in_header)) {
        /* Raw bytes keep the reason, because the registry may be the wrong one, or hide the id. */
        if (part->err.code == STI_E_NOT_FOUND) {
            part->has_id = sti_schema_judge(&mark, STI_OWNER_NONE, true) != STI_SCHEMA_RAW;
        }
        return false;
    }
    if (!owner_find(reader, part, &mark, which == SUBJECT_KEY)) {
        return false;
    }

    enum sti_schema_verdict verdict = sti_schema_judge(&mark, part->owner, true);
    const char *reason = verdict == STI_SCHEMA_RAW ? NULL : payload_decode(reader, part, &mark);
    if (reason != NULL) {
        verdict = sti_schema_judge(&mark, part->owner, false);
    }

    part->has_id = verdict != STI_SCHEMA_RAW;
    if (part->has_id && reason != NULL) {
        char id[STI_GUID_TEXT_SIZE];
        (void)sti_err_set(&part->err, STI_E_INVALID_ARGUMENT, "schema %s: %.195s",
                          sti_schema_id_format(&part->id, id), reason);
        return false;
    }
    if (!part->has_id || (verdict == STI_SCHEMA_PROBABLE && !doubt_report(reader, which))) {
        part->message = NULL;
        return false;
    }

    part->format = part->schema->type;
    return true;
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
    part->format = part->message = part->warning = NULL;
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
                    code == STI_E_UNSUPPORTED || code == STI_E_PRECONDITION;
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
    bool has_id = part->has_id && !part->is_json;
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
