/* protobuf.c -- the format Protobuf.
 *
 * libprotobuf cannot be trusted with hostile input, so a child program does all that needs it: it
 * parses either form, resolves the names, and produces both forms and the identity. Its reply also
 * has a flat list of messages and fields (child.proto), which compare.c works on. A parsed schema
 * is that reply, so nothing after `parse` needs the child.
 */
#include "protobuf.h"

#include <stdlib.h>
#include <string.h>

enum { MALLOC_OVERHEAD = 16 };

static int too_large(struct sti_err *err)
{
    return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                       "the schema and its references are too large. Make them smaller");
}

static int no_memory(struct sti_err *err)
{
    return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a Protobuf schema");
}

/* ---- the reply ------------------------------------------------------------------------------ */

static void *charged_alloc(void *budget, size_t size)
{
    return sr_spend(budget, 1, size + MALLOC_OVERHEAD) ? malloc(size) : NULL;
}

static void charged_free(void *budget, void *memory)
{
    (void)budget;
    free(memory);
}

static int message_order(const void *left, const void *right)
{
    const Sr__Pb__Message *const *a = left, *const *b = right;
    return strcmp((*a)->name, (*b)->name);
}

static int field_order(const void *left, const void *right)
{
    const Sr__Pb__Field *const *a = left, *const *b = right;
    return ((*a)->number > (*b)->number) - ((*a)->number < (*b)->number);
}

/* Sort the model, and check what compare.c uses as an index. */
static bool model_prepare(Sr__Pb__Schema *model)
{
    if (model->n_messages > 0) {
        qsort((void *)model->messages, model->n_messages, sizeof(void *), message_order);
    }

    for (size_t i = 0; i < model->n_messages; i++) {
        Sr__Pb__Message *message = model->messages[i];
        if (message->n_fields > 0) {
            qsort((void *)message->fields, message->n_fields, sizeof(void *), field_order);
        }

        for (size_t j = 0; j < message->n_fields; j++) {
            const Sr__Pb__Field *field = message->fields[j];
            if (field->has_oneof && field->oneof >= message->n_oneofs) {
                return false;
            }
        }
    }
    return true;
}

int sr_pb_reply_read(const uint8_t *bytes, size_t len, struct sr_budget *budget,
                     struct sr_schema **out, struct sti_err *err)
{
    ProtobufCAllocator allocator = {charged_alloc, charged_free, budget};
    uint64_t bytes_before = budget->bytes;
    struct sr_pb_schema *schema = NULL;
    int rc = STI_OK;

    *out = NULL;
    Sr__Pb__Reply *reply = sr__pb__reply__unpack(&allocator, len, bytes);
    if (reply == NULL && budget->bytes == 0) {
        return too_large(err);
    }

    if (reply != NULL && reply->refusal != NULL) {
        rc = sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s", reply->refusal);
    } else if (reply == NULL || reply->schema == NULL || !model_prepare(reply->schema)) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE, "the reply of the Protobuf parser is invalid");
    } else {
        schema = malloc(sizeof *schema);
        rc = schema != NULL ? STI_OK : no_memory(err);
    }
    if (schema == NULL) {
        sr__pb__reply__free_unpacked(reply, NULL);
        return rc;
    }

    const Sr__Pb__Schema *model = reply->schema;
    *schema = (struct sr_pb_schema){
        .base = {.format = &sr_protobuf,
                 .text = model->text,
                 .descriptor = model->from_descriptor ? model->serialized : NULL,
                 .serialized = model->serialized,
                 .identity = model->identity.len > 0 ? (const void *)model->identity.data : "",
                 .identity_len = model->identity.len,
                 .bytes = sizeof *schema + (size_t)(bytes_before - budget->bytes)},
        .reply = reply,
        .model = model};
    *out = &schema->base;
    return STI_OK;
}

/* ---- the format ----------------------------------------------------------------------------- */

/* protobuf-c has no constant strings, but packing only reads them. */
static char *borrowed(const char *text)
{
    return (char *)(uintptr_t)text;
}

/* @param bytes  returned; free it with free() */
static int request_pack(const struct sr_input *input, struct sr_budget *budget, uint8_t **bytes,
                        size_t *len, struct sti_err *err)
{
    Sr__Pb__Import imports[SR_REFERENCES_MAX], *pointers[SR_REFERENCES_MAX];
    Sr__Pb__Request request = SR__PB__REQUEST__INIT;

    if (input->reference_count > SR_REFERENCES_MAX) {
        return too_large(err);
    }
    for (size_t i = 0; i < input->reference_count; i++) {
        sr__pb__import__init(&imports[i]);
        imports[i].name = borrowed(input->references[i].name);
        imports[i].serialized = borrowed(input->references[i].schema->serialized);
        pointers[i] = &imports[i];
    }

    request.source = borrowed(input->descriptor != NULL ? input->descriptor : input->text);
    request.imports = pointers;
    request.n_imports = input->reference_count;
    request.normalize = input->normalize;
    request.stored = input->stored;

    *len = sr__pb__request__get_packed_size(&request);
    if (!sr_spend(budget, 1, *len)) {
        return too_large(err);
    }
    *bytes = malloc(*len);
    if (*bytes == NULL) {
        return no_memory(err);
    }

    (void)sr__pb__request__pack(&request, *bytes);
    return STI_OK;
}

static int schema_parse(const struct sr_input *input, struct sr_budget *budget,
                        struct sr_schema **out, struct sti_err *err)
{
    uint8_t *request = NULL, *reply = NULL;
    size_t request_len = 0, reply_len = 0;

    *out = NULL;
    int rc = request_pack(input, budget, &request, &request_len, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = sr_pb_child_run(request, request_len, &reply, &reply_len, err);
    free(request);
    if (rc != STI_OK) {
        return rc;
    }

    rc = sr_pb_reply_read(reply, reply_len, budget, out, err);
    free(reply);
    return rc;
}

static void schema_free(struct sr_schema *base)
{
    struct sr_pb_schema *schema = (struct sr_pb_schema *)base;

    if (schema != NULL) {
        sr__pb__reply__free_unpacked(schema->reply, NULL);
        free(schema);
    }
}

static bool bytes_equal(ProtobufCBinaryData a, ProtobufCBinaryData b)
{
    return a.len == b.len && (a.len == 0 || memcmp(a.data, b.data, a.len) == 0);
}

static int schema_same(const struct sr_schema *left, const struct sr_schema *right,
                       struct sr_budget *budget, bool *same, struct sti_err *err)
{
    const Sr__Pb__Schema *a = ((const struct sr_pb_schema *)left)->model;
    const Sr__Pb__Schema *b = ((const struct sr_pb_schema *)right)->model;

    *same = false;
    if (!sr_spend(budget, 1 + (a->identity.len + a->unconverted.len) / 1024, 0)) {
        return too_large(err);
    }

    /* An option without a definition has only a name in a text, and only a number in a descriptor.
     * So it counts within one form, and is ignored across the two. */
    bool forms_differ = a->from_descriptor != b->from_descriptor;
    *same = bytes_equal(a->identity, b->identity) &&
            (forms_differ || bytes_equal(a->unconverted, b->unconverted));
    return STI_OK;
}

const struct sr_format sr_protobuf = {.name = "PROTOBUF",
                                      .parse = schema_parse,
                                      .free = schema_free,
                                      .same = schema_same,
                                      .can_read = sr_pb_can_read};
