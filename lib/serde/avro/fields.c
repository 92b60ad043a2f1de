/* fields.c -- which JSON the fields of an Avro record accept; see lib/serde/fields.h. */
#include <stdlib.h>

#include "internal.h"
#include "lib/serde/fields.h"

static unsigned accepts_of(const struct avro_type *type)
{
    switch (type->logical) {
    case AVRO_PLAIN:
        break;
    case AVRO_DECIMAL:
    case AVRO_BIG_DECIMAL:
    case AVRO_VARIABLE_DECIMAL:
        return ACCEPTS_NUMBER | ACCEPTS_FRACTION;
    case AVRO_DURATION:
        return ACCEPTS_CONTAINER;
    case AVRO_UUID:
    case AVRO_DATE: /* 20261218, or the day number of a spreadsheet, would be another day */
    case AVRO_TIME_MILLIS:
    case AVRO_TIME_MICROS:
        return ACCEPTS_WORD;
    default:
        return ACCEPTS_WORD | ACCEPTS_NUMBER;
    }

    unsigned accepts = 0;
    switch (type->kind) {
    case AVRO_NULL:
        return ACCEPTS_NULL;
    case AVRO_BOOLEAN:
        return ACCEPTS_BOOLEAN;
    case AVRO_INT:
    case AVRO_LONG:
        return ACCEPTS_NUMBER;
    case AVRO_FLOAT:
    case AVRO_DOUBLE:
        return ACCEPTS_NUMBER | ACCEPTS_FRACTION;
    case AVRO_STRING:
    case AVRO_BYTES:
        return ACCEPTS_TEXT;
    case AVRO_ENUM:
    case AVRO_FIXED:
        return ACCEPTS_WORD;
    case AVRO_UNION: /* no branch is a union */
        for (size_t i = 0; i < type->count; i++) {
            accepts |= accepts_of(type->branches[i]);
        }
        return accepts;
    default:
        return ACCEPTS_CONTAINER;
    }
}

static int time_digits_of(const struct avro_type *type)
{
    int digits = 0;

    for (size_t i = 0; type->kind == AVRO_UNION && digits == 0 && i < type->count; i++) {
        digits = time_digits_of(type->branches[i]);
    }

    switch (type->logical) {
    case AVRO_TIMESTAMP_MILLIS:
    case AVRO_LOCAL_MILLIS:
        return 12;
    case AVRO_TIMESTAMP_MICROS:
    case AVRO_LOCAL_MICROS:
        return 15;
    case AVRO_TIMESTAMP_NANOS:
    case AVRO_LOCAL_NANOS:
        return 18;
    default:
        return digits;
    }
}

static int name_order(const void *name, const void *item)
{
    const struct avro_member *member = item;
    return strcmp(name, member->name);
}

void fields_of_avro(const struct writer_schema *schema, struct serde_field *fields, size_t count)
{
    const struct avro_type *root = schema->root;

    /* Some tools declare the whole record as optional. */
    if (root->kind == AVRO_UNION && root->count > 0 && !union_is_choice(root)) {
        root = root->branches[root->branches[0]->kind == AVRO_NULL ? root->count - 1 : 0];
    }

    for (struct serde_field *field = fields; field < fields + count; field++) {
        const struct avro_member *member = NULL;
        if (root->kind == AVRO_RECORD && root->count > 0) {
            member =
                bsearch(field->name, root->sorted_members, root->count, sizeof *member, name_order);
        }

        const struct avro_type *type = member != NULL ? member->type : NULL;
        type = root->kind == AVRO_MAP ? root->items : type;
        field->accepts = type != NULL ? accepts_of(type) : 0;
        field->time_digits = type != NULL ? time_digits_of(type) : 0;
    }
}
