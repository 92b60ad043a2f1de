/* compare.c -- can one Protobuf schema read what another one wrote?
 *
 * The rules give the verdicts of Confluent's registry. Most follow from "Updating a message type"
 * in Protobuf's language guide. Messages and oneofs are matched by name, and fields by number.
 *
 * 1. The package stays, and so does every message. Enums, services and options may change.
 * 2. A field keeps its kind (child.proto), and a message field its type. A map is compared by its
 *    key and its value. An imported message is compared if a field of both schemas has that type.
 * 3. A numeric field does not change between optional, required and repeated. A field that is
 *    written without a label is exempt.
 * 4. A required field is neither added nor removed.
 * 5. A oneof that stays keeps its fields.
 * 6. A field that moves into a oneof shares it only with new fields.
 *
 * A field that enters or leaves a oneof counts as a new field, so rules 2 and 3 do not apply to it.
 */
#include <stdlib.h>
#include <string.h>

#include "protobuf.h"

#define ABSENT SIZE_MAX

enum { TYPE_TEXT_SIZE = 100 };

struct comparison {
    const Sr__Pb__Schema *reader, *writer;
    const char *reader_name, *writer_name;
    struct sr_messages *messages;
    struct sr_budget *budget;

    /* The writer's messages to compare, as indexes. Each enters once, so recursive types end. */
    size_t *queue, queue_count;
    bool *queued;
};

/* The old fields that one of the reader's oneofs has. */
struct oneof_members {
    const Sr__Pb__Field *moved; /* one that the writer has outside of any oneof */
    const Sr__Pb__Field *other; /* any other that the writer has */
};

/* Two versions of one message. */
struct pair {
    const Sr__Pb__Message *reader, *writer;
    size_t *successors;            /* for each oneof of the writer: the reader's, or ABSENT */
    struct oneof_members *members; /* for each oneof of the reader */
};

/* ---- lookups -------------------------------------------------------------------------------- */

static int message_matches(const void *name, const void *item)
{
    const Sr__Pb__Message *const *message = item;
    return strcmp(name, (*message)->name);
}

static size_t message_find(const Sr__Pb__Schema *schema, const char *name)
{
    if (schema->n_messages == 0) {
        return ABSENT;
    }

    Sr__Pb__Message **found = (Sr__Pb__Message **)bsearch(
        name, (void *)schema->messages, schema->n_messages, sizeof(void *), message_matches);
    return found != NULL ? (size_t)(found - schema->messages) : ABSENT;
}

static int oneof_matches(const void *name, const void *item)
{
    return strcmp(name, *(char *const *)item);
}

static size_t oneof_find(const Sr__Pb__Message *message, const char *name)
{
    if (message->n_oneofs == 0) {
        return ABSENT;
    }

    char **found = (char **)bsearch(name, (void *)message->oneofs, message->n_oneofs,
                                    sizeof(char *), oneof_matches);
    return found != NULL ? (size_t)(found - message->oneofs) : ABSENT;
}

static void enqueue(struct comparison *c, size_t index)
{
    if (index != ABSENT && !c->queued[index]) {
        c->queued[index] = true;
        c->queue[c->queue_count++] = index;
    }
}

/* ---- fields --------------------------------------------------------------------------------- */

static bool has_fields(const Sr__Pb__Field *field)
{
    return field->kind == SR__PB__FIELD__KIND__MESSAGE || field->kind == SR__PB__FIELD__KIND__GROUP;
}

static bool is_required(const Sr__Pb__Field *field)
{
    return field != NULL && field->label == SR__PB__FIELD__LABEL__REQUIRED;
}

static const char *label_text(const Sr__Pb__Field *field)
{
    switch (field->label) {
    case SR__PB__FIELD__LABEL__REQUIRED:
        return "required";
    case SR__PB__FIELD__LABEL__REPEATED:
        return "repeated";
    default:
        return "optional";
    }
}

static const char *type_text(const Sr__Pb__Field *field, char text[TYPE_TEXT_SIZE])
{
    if (field->key_type != NULL) {
        (void)snprintf(text, TYPE_TEXT_SIZE, "map<%s, %s>", field->key_type, field->type);
    } else {
        (void)snprintf(text, TYPE_TEXT_SIZE, "%s%s",
                       field->kind == SR__PB__FIELD__KIND__GROUP ? "group " : "", field->type);
    }
    return text;
}

/* Rules 2 and 3. */
static void kept_field_compare(struct comparison *c, const struct pair *pair,
                               const Sr__Pb__Field *read, const Sr__Pb__Field *written)
{
    bool same_kind = read->kind == written->kind && read->key_kind == written->key_kind;
    if (!same_kind || (has_fields(read) && strcmp(read->type, written->type) != 0)) {
        char read_type[TYPE_TEXT_SIZE], written_type[TYPE_TEXT_SIZE];
        sr_messages_add(c->messages,
                        "Field %s.%s (number %d) has the type %s in %s, but %s in %s. These types "
                        "cannot read each other. Keep the type, or add a field with a new number.",
                        pair->reader->name, read->name, read->number, type_text(read, read_type),
                        c->reader_name, type_text(written, written_type), c->writer_name);
        return;
    }

    if (has_fields(read)) {
        enqueue(c, message_find(c->writer, written->type));
        return;
    }

    bool both_labeled =
        read->label != SR__PB__FIELD__LABEL__NONE && written->label != SR__PB__FIELD__LABEL__NONE;
    if (both_labeled && read->label != written->label && read->kind != SR__PB__FIELD__KIND__BYTES) {
        sr_messages_add(c->messages,
                        "Field %s.%s (number %d) is %s in %s, but %s in %s. A numeric field must "
                        "keep its label. Keep the label, or add a field with a new number.",
                        pair->reader->name, read->name, read->number, label_text(read),
                        c->reader_name, label_text(written), c->writer_name);
    }
}

/* Rule 4. */
static void required_report(struct comparison *c, const struct pair *pair,
                            const Sr__Pb__Field *field, const char *has, const char *lacks)
{
    sr_messages_add(c->messages,
                    "Field %s.%s (number %d) is required in %s, but %s lacks it or has it in a "
                    "oneof. A required field cannot be added or removed. Keep the required "
                    "fields, and make new ones optional.",
                    pair->reader->name, field->name, field->number, has, lacks);
}

/* Compare the fields with one number. One of them may be NULL. */
static void field_compare(struct comparison *c, const struct pair *pair, const Sr__Pb__Field *read,
                          const Sr__Pb__Field *written)
{
    bool in_both = read != NULL && written != NULL;
    if (in_both && read->has_oneof) {
        struct oneof_members *members = &pair->members[read->oneof];
        if (!written->has_oneof && members->moved == NULL) {
            members->moved = read;
        } else {
            members->other = read;
        }
    }

    if (in_both && !read->has_oneof && !written->has_oneof) {
        kept_field_compare(c, pair, read, written);
        return;
    }

    size_t successor = ABSENT;
    if (written != NULL && written->has_oneof) {
        successor = pair->successors[written->oneof];
    }
    if (in_both && read->has_oneof && read->oneof == successor) {
        kept_field_compare(c, pair, read, written);
        return;
    }

    if (successor != ABSENT) {
        sr_messages_add(c->messages,
                        "Field %s.%s (number %d) is in the oneof %s in %s, but not in %s. A reader "
                        "would see that oneof as not set. Both schemas need the field there.",
                        pair->writer->name, written->name, written->number,
                        pair->reader->oneofs[successor], c->writer_name, c->reader_name);
    }
    if (is_required(read)) {
        required_report(c, pair, read, c->reader_name, c->writer_name);
    } else if (read == NULL && is_required(written)) {
        required_report(c, pair, written, c->writer_name, c->reader_name);
    }
}

/* ---- messages ------------------------------------------------------------------------------- */

static void fields_compare(struct comparison *c, const struct pair *pair)
{
    const Sr__Pb__Message *reader = pair->reader, *writer = pair->writer;

    for (size_t i = 0; i < writer->n_oneofs; i++) {
        pair->successors[i] = oneof_find(reader, writer->oneofs[i]);
    }

    /* Both lists are sorted by number. */
    for (size_t r = 0, w = 0; r < reader->n_fields || w < writer->n_fields;) {
        int64_t read_number = r < reader->n_fields ? reader->fields[r]->number : INT64_MAX;
        int64_t written_number = w < writer->n_fields ? writer->fields[w]->number : INT64_MAX;

        const Sr__Pb__Field *read = read_number <= written_number ? reader->fields[r++] : NULL;
        const Sr__Pb__Field *written = written_number <= read_number ? writer->fields[w++] : NULL;
        field_compare(c, pair, read, written);
    }

    /* Rule 6. */
    for (size_t i = 0; i < reader->n_oneofs; i++) {
        const struct oneof_members *members = &pair->members[i];
        if (members->moved != NULL && members->other != NULL) {
            sr_messages_add(c->messages,
                            "Fields %s.%s and %s share the oneof %s in %s, but %s can set both, "
                            "and one value would be lost. Keep them apart, or give one a new "
                            "number.",
                            reader->name, members->moved->name, members->other->name,
                            reader->oneofs[i], c->reader_name, c->writer_name);
        }
    }
}

static int message_compare(struct comparison *c, const Sr__Pb__Message *writer)
{
    size_t index = message_find(c->reader, writer->name);
    const Sr__Pb__Message *reader = index != ABSENT ? c->reader->messages[index] : NULL;

    /* A record names its type by its place in the file, so an imported message is no substitute. */
    if (!writer->imported && (reader == NULL || reader->imported)) {
        sr_messages_add(c->messages,
                        "Message %s is defined in %s, but not in %s, so records of that type "
                        "cannot be read. Both schemas need the message, even if it is unused.",
                        writer->name, c->writer_name, c->reader_name);
        return STI_OK;
    }
    if (reader == NULL) {
        return STI_OK;
    }

    size_t oneof_count = reader->n_oneofs + writer->n_oneofs;
    if (!sr_spend(c->budget, 1 + reader->n_fields + writer->n_fields + oneof_count,
                  oneof_count * sizeof(struct oneof_members))) {
        return STI_E_RESOURCE_EXHAUSTED;
    }

    struct pair pair = {.reader = reader,
                        .writer = writer,
                        .successors = calloc(writer->n_oneofs + 1, sizeof *pair.successors),
                        .members = calloc(reader->n_oneofs + 1, sizeof *pair.members)};
    int rc = pair.successors != NULL && pair.members != NULL ? STI_OK : STI_E_NO_MEMORY;
    if (rc == STI_OK) {
        fields_compare(c, &pair);
    }

    free(pair.successors);
    free(pair.members);
    return rc;
}

static int messages_compare(struct comparison *c)
{
    size_t count = c->writer->n_messages;
    if (!sr_spend(c->budget, count, count * (sizeof *c->queue + sizeof *c->queued))) {
        return STI_E_RESOURCE_EXHAUSTED;
    }

    c->queue = calloc(count + 1, sizeof *c->queue);
    c->queued = calloc(count + 1, sizeof *c->queued);
    int rc = c->queue != NULL && c->queued != NULL ? STI_OK : STI_E_NO_MEMORY;

    for (size_t i = 0; rc == STI_OK && i < count; i++) {
        if (!c->writer->messages[i]->imported) {
            enqueue(c, i);
        }
    }
    for (size_t i = 0; rc == STI_OK && i < c->queue_count; i++) {
        rc = message_compare(c, c->writer->messages[c->queue[i]]);
    }

    free(c->queue);
    free(c->queued);
    return rc;
}

int sr_pb_can_read(const struct sr_schema *reader, const struct sr_schema *writer,
                   struct sr_budget *budget, struct sr_messages *messages, struct sti_err *err)
{
    struct comparison c = {
        .reader = ((const struct sr_pb_schema *)reader)->model,
        .writer = ((const struct sr_pb_schema *)writer)->model,
        .reader_name = messages->reader != NULL ? messages->reader : "the reader",
        .writer_name = messages->writer != NULL ? messages->writer : "the writer",
        .messages = messages,
        .budget = budget};

    if (strcmp(c.reader->package, c.writer->package) != 0) {
        sr_messages_add(messages,
                        "The package is \"%s\" in %s, but \"%s\" in %s. It is part of the name of "
                        "each message. Keep the package, or use a new subject.",
                        c.reader->package, c.reader_name, c.writer->package, c.writer_name);
        return STI_OK;
    }

    int rc = messages_compare(&c);
    if (rc != STI_OK) {
        return sti_err_set(err, rc, "the Protobuf schemas are too large to compare");
    }
    return STI_OK;
}
