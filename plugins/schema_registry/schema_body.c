/* schema_body.c -- reads the body of a request that brings a schema. */
#include <stdcountof.h>

#include "registry.h"
#include "streamit/text.h"

enum { NAME_BYTES_MAX = 1024 };

static bool is_absent(const json_t *body, const char *name)
{
    const json_t *member = json_object_get(body, name);
    return member == NULL || json_is_null(member);
}

static bool reference_read(struct sr_request *request, const json_t *reference, size_t index)
{
    const char *name = sr_member_string(reference, "name");
    const char *subject = sr_member_string(reference, "subject");
    int32_t version = 0;

    (void)sr_member_int32(reference, "version", &version);
    if (name == NULL || subject == NULL || strlen(name) > NAME_BYTES_MAX ||
        (version < 1 && version != SR_LATEST)) {
        (void)sr_reject(
            request, SR_INVALID_SCHEMA,
            "references[%zu] needs a name of at most %d bytes, a subject, and a version "
            "from 1, or -1 for the latest",
            index, NAME_BYTES_MAX);
        return false;
    }

    if (sr_subject_unqualified(subject) != NULL) {
        subject = sr_subject_unqualified(subject);
    }
    sr_entry_add_link(request->schema, name, subject, version);
    return sr_require(request, STI_GATEWAY_DESCRIBE, subject);
}

static bool references_read(struct sr_request *request, const json_t *body)
{
    const json_t *references = json_object_get(body, "references");

    if (!is_absent(body, "references") &&
        (!json_is_array(references) || json_array_size(references) > SR_REFERENCES_MAX)) {
        (void)sr_reject(request, SR_INVALID_SCHEMA, "references: expected a list of at most %d",
                        SR_REFERENCES_MAX);
        return false;
    }

    for (size_t i = 0; i < json_array_size(references); i++) {
        if (!reference_read(request, json_array_get(references, i), i)) {
            return false;
        }
    }
    return true;
}

/* Read what a body has beside the schema. */
static bool contract_read(struct sr_request *request, const json_t *body)
{
    static const char *const unsupported[] = {"ruleSet", "schemaTagsToAdd", "schemaTagsToRemove"};
    struct sti_err err;

    /* If a rule that encrypts a field were dropped, clients would send that field in clear. */
    for (size_t i = 0; i < countof(unsupported); i++) {
        if (!sr_is_empty(json_object_get(body, unsupported[i]))) {
            (void)sr_reject(
                request, SR_INVALID_SCHEMA,
                "%s: this registry supports neither rules nor changes of the tags in a schema",
                unsupported[i]);
            return false;
        }
    }

    if (sr_metadata_set(request->schema, json_object_get(body, "metadata"), false,
                        &request->registry->key, &err) != STI_OK) {
        (void)sr_reject(request, SR_INVALID_SCHEMA, "metadata: %s", err.msg);
        return false;
    }
    return true;
}

bool sr_read_schema(struct sr_request *request, const json_t *body)
{
    const char *text = sr_member_string(body, "schema"),
               *type = sr_member_string(body, "schemaType");

    /* A script may have put a file into the string. That is UTF-8, so it is never refused. */
    (void)sti_text_start(&text, &(size_t){text != NULL ? strlen(text) : 0});
    if (text == NULL || text[0] == '\0') {
        (void)sr_reject(request, SR_INVALID_SCHEMA,
                        "schema: expected the text of the schema, as a string without zero bytes");
        return false;
    }
    if (strlen(text) > SR_TEXT_BYTES_MAX) {
        (void)sr_reject(request, SR_SCHEMA_TOO_LARGE,
                        "schema: it has %zu bytes, and the limit is %d", strlen(text),
                        SR_TEXT_BYTES_MAX);
        return false;
    }

    bool is_default = is_absent(body, "schemaType") || sr_equal(type, "");
    type = is_default ? sr_avro.name : type;
    request->schema = sr_entry_new(type == NULL ? "" : type, text, strlen(text), NULL);
    if (request->schema->format == NULL) {
        (void)sr_reject(request, SR_INVALID_SCHEMA, "schemaType: expected AVRO, JSON or PROTOBUF");
        return false;
    }
    return contract_read(request, body) && references_read(request, body);
}

/* Clients send 0 or -1 for a version or an id that they do not mean to set. Only IMPORT takes the
 * id 0 literally. */
bool sr_read_registration(struct sr_request *request, const json_t *body)
{
    if ((!is_absent(body, "id") && !sr_member_int32(body, "id", &request->id)) ||
        (!is_absent(body, "version") && !sr_member_int32(body, "version", &request->version))) {
        (void)sr_reject(request, SR_UNPROCESSABLE, "id and version must be integers of 32 bits");
        return false;
    }

    request->id = request->id < 0 ? SR_UNSET : request->id;
    request->version = request->version < 1 ? SR_UNSET : request->version;

    const char *guid = sr_member_string(body, "guid");
    request->has_guid = sr_guid_parse(guid, request->guid);
    if (!request->has_guid && !is_absent(body, "guid") && !sr_equal(guid, "")) {
        (void)sr_reject(request, SR_UNPROCESSABLE, "guid: expected a UUID");
        return false;
    }

    bool has_schema = !is_absent(body, "schema") && !sr_equal(sr_member_string(body, "schema"), "");
    request->inherits_schema = !has_schema && !is_absent(body, "metadata") &&
                               sr_is_empty(json_object_get(body, "references"));
    if (request->inherits_schema) {
        request->schema = sr_entry_new("", "", 0, NULL);
        return contract_read(request, body);
    }
    return sr_read_schema(request, body);
}
