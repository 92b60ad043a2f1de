/* fields.c -- which JSON the fields of a Protobuf message accept; see lib/serde/fields.h. */
#include "lib/serde/fields.h"
#include "protobuf.h"

static unsigned accepts_of(const struct proto_field *field)
{
    if (field->is_repeated) {
        return ACCEPTS_CONTAINER;
    }

    switch (field->kind) {
    case PROTO_BOOL:
        return ACCEPTS_BOOLEAN;
    case PROTO_STRING:
    case PROTO_BYTES:
        return ACCEPTS_TEXT;
    case PROTO_ENUM:
        return ACCEPTS_WORD;
    case PROTO_FLOAT:
    case PROTO_DOUBLE:
        return ACCEPTS_NUMBER | ACCEPTS_FRACTION;
    case PROTO_MESSAGE:
    case PROTO_GROUP:
        break;
    default:
        return ACCEPTS_NUMBER;
    }

    /* The other built-in messages are strings, such as a time. */
    bool is_decimal = field->type != NULL && field->type->form == FORM_DECIMAL;
    return ACCEPTS_CONTAINER | (is_decimal ? ACCEPTS_NUMBER | ACCEPTS_FRACTION : ACCEPTS_WORD);
}

void fields_of_protobuf(const struct proto_schema *schema, struct serde_field *fields, size_t count)
{
    const struct proto_type *file = proto_root(schema);
    const struct proto_type *message =
        file != NULL && file->nested_count > 0 ? file->nested[0] : NULL;

    for (struct serde_field *field = fields; field < fields + count; field++) {
        const struct proto_field *declared =
            message != NULL ? proto_field_named(message, field->name, strlen(field->name)) : NULL;
        const struct proto_type *type = declared != NULL ? declared->type : NULL;

        if (type != NULL && type->form == FORM_WRAPPER && type->field_count == 1 &&
            !declared->is_repeated) {
            declared = &type->fields[0];
        }

        /* Null leaves any field out. */
        field->accepts = declared != NULL ? accepts_of(declared) | ACCEPTS_NULL : 0;
    }
}
