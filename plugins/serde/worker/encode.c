/* encode.c -- encodes the values of a request, or describes their schemas. */
#include <stdlib.h>

#include "lib/serde/protobuf/protobuf.h"
#include "streamit/minmax.h"
#include "worker.h"

enum { OUTLINE_FIELDS_MAX = 50, OUTLINE_CHOICES_MAX = 4, MESSAGES_MAX = 50 };

struct value {
    struct wire_value head;
    const char *guid, *message, *text;
    uint32_t text_len;
};

/* ---- encoding ------------------------------------------------------------------------------- */

static int value_encode(const struct job *job, const struct known_schema *schema,
                        const struct sti_schema_id *id, const struct value *given,
                        struct buffer *out, struct sti_err *err)
{
    struct jtree tree = {0};
    const struct serde_value value = {.id = *id,
                                      .message = given->message,
                                      .is_avro_json =
                                          (job->request.flags & STI_SERDE_AVRO_JSON) != 0};

    int rc =
        serde_encode_text(schema->parsed, &value, given->head.is_key ? SUBJECT_KEY : SUBJECT_VALUE,
                          given->text, given->text_len, &tree, out, err);
    if (jtree_lacks_memory(&tree)) {
        rc = sti_err_set(err, STI_E_MESSAGE_TOO_LARGE,
                         "the JSON has too many values for plugins.serde.memory_bytes_max");
    }
    jtree_fini(&tree);
    return rc;
}

/* ---- outlines: what a form shows while it is empty ------------------------------------------ */

static void text_put(struct buffer *out, const char *text)
{
    buffer_put(out, text, text == NULL ? 0 : strlen(text));
}

static void field_begin(struct buffer *out, size_t index, const char *name)
{
    text_put(out, index == 0 ? "{\"" : ",\n \"");
    text_put(out, name);
    text_put(out, "\": ");
}

static void avro_sketch(const json_t *type, struct buffer *out)
{
    const json_t *choices = json_is_array(type) ? type : json_object_get(type, "symbols");
    for (size_t i = 0; i < MIN(json_array_size(choices), OUTLINE_CHOICES_MAX); i++) {
        text_put(out, i > 0 ? " | " : "");
        avro_sketch(json_array_get(choices, i), out);
    }
    if (choices != NULL) {
        return;
    }

    const json_t *name = json_object_get(type, "logicalType");
    name = name != NULL ? name : json_object_get(type, "name");
    name = name != NULL ? name : json_object_get(type, "type");
    text_put(out, json_string_value(name != NULL ? name : type));
}

static json_t *message_of(const char *name, struct buffer *outline)
{
    json_t *text = json_stringn(outline->len > 0 ? (const char *)outline->data : "", outline->len);
    free(outline->data);
    return json_pack("{s:s*,s:o*}", "name", name, "outline", text);
}

static json_t *avro_describe(const json_t *texts)
{
    const char *text = json_string_value(json_array_get(texts, json_array_size(texts) - 1));
    json_t *root = json_loads(text, JSON_DECODE_ANY | JSON_DECODE_INT_AS_REAL, NULL);
    const json_t *fields = json_object_get(root, "fields");
    struct buffer out = {0};

    for (size_t i = 0; i < MIN(json_array_size(fields), OUTLINE_FIELDS_MAX); i++) {
        const json_t *field = json_array_get(fields, i);
        field_begin(&out, i, json_string_value(json_object_get(field, "name")));
        avro_sketch(json_object_get(field, "type"), &out);
    }
    if (out.len > 0) {
        text_put(&out, "}");
    } else {
        avro_sketch(root, &out);
    }

    json_decref(root);
    return message_of(NULL, &out);
}

static json_t *proto_describe(const struct proto_type *type)
{
    struct buffer out = {0};

    for (size_t i = 0; i < MIN(type->field_count, OUTLINE_FIELDS_MAX); i++) {
        const struct proto_field *field = &type->fields[i];
        const char *scalar = proto_scalar_name(field->kind);

        field_begin(&out, i, field->name);
        text_put(&out, field->type != NULL ? field->type->name + 1 : scalar);
    }
    text_put(&out, out.len > 0 ? "}" : "{}");
    return message_of(type->name + 1, &out);
}

static int protobuf_describe(const json_t *texts, const char *name, json_t *out,
                             struct sti_err *err)
{
    struct proto_schema *schema;
    int rc = proto_schema_new(texts, &schema, &(size_t){0}, err);
    if (rc != STI_OK) {
        return rc;
    }

    const struct proto_type *root = proto_root(schema);
    if (root == NULL || root->nested_count == 0) {
        rc = sti_err_set(err, STI_E_INVALID_ARGUMENT,
                         "the registry sends no descriptor of a message for this schema");
    } else {
        const struct proto_type *named =
            name == NULL ? NULL : proto_type_find(schema, name, strlen(name));
        (void)json_array_append_new(out, proto_describe(named != NULL ? named : root->nested[0]));
        for (size_t i = 0; i < MIN(root->nested_count, MESSAGES_MAX); i++) {
            (void)json_array_append_new(out, proto_describe(root->nested[i]));
        }
    }

    proto_schema_free(schema);
    return rc;
}

static int value_describe(const struct known_schema *schema, const struct value *value,
                          struct buffer *out, struct sti_err *err)
{
    json_t *document = json_loads(schema->json, JSON_ALLOW_NUL, NULL);
    json_t *texts = schema_texts(document), *messages = json_array();
    int rc = STI_OK;

    if (schema->parsed->is_protobuf) {
        rc = protobuf_describe(texts, value->message, messages, err);
    } else {
        bool is_avro = strcmp(schema->format, "Avro") == 0;
        (void)json_array_append_new(messages, is_avro ? avro_describe(texts) : json_object());
    }

    json_t *result = json_pack("{s:s,s:o}", "format", schema->format, "messages", messages);
    char *text = json_dumps(result, JSON_COMPACT | JSON_ENSURE_ASCII);
    text_put(out, text);
    out->failed |= text == NULL;

    free(text);
    json_decref(result);
    json_decref(texts);
    json_decref(document);
    return rc;
}

/* ---- the request ---------------------------------------------------------------------------- */

static int value_serve(struct job *job, const struct value *value, struct buffer *out,
                       struct sti_err *err)
{
    if (job->at == job->request.guilty) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s", job->request.guilt.msg);
    }

    struct sti_schema_id id = {.number = value->head.schema_id};
    if (value->guid != NULL && !serde_guid_parse(value->guid, strlen(value->guid), &id)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the GUID of the schema is not a UUID");
    }

    const struct known_schema *schema = job_schema(job, &id, false, err);
    if (schema == NULL) {
        return err->code;
    }

    int rc = job->request.operation == WIRE_ENCODE ? value_encode(job, schema, &id, value, out, err)
                                                   : value_describe(schema, value, out, err);
    if (rc == STI_E_NO_MEMORY || out->failed) {
        worker_out_of_memory();
    }
    return err->code = rc == STI_OK || rc == STI_E_MESSAGE_TOO_LARGE ? rc : STI_E_INVALID_ARGUMENT;
}

void job_encode(struct job *job)
{
    struct buffer out = {0};

    while (job->body.left > 0) {
        struct value value;
        struct sti_err err = {0};

        (void)cursor_copy(&job->body, &value.head, sizeof value.head);
        value.guid = wire_get_blob(&job->body, NULL);
        value.message = wire_get_blob(&job->body, NULL);
        value.text = wire_get_blob(&job->body, &value.text_len);
        job_announce(job, job->result.next);

        out.len = 0;
        if (value_serve(job, &value, &out, &err) != STI_OK) {
            job->result.err = job->lacks_schema ? (struct sti_err){0} : err;
            break;
        }

        buffer_put8(&job->out, WIRE_VALUE);
        wire_put_blob(&job->out, out.data, out.len);
        job->result.next++;
        if (job_is_over(job)) {
            break;
        }
    }
    free(out.data);
}
