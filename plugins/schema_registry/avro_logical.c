/* avro_logical.c -- finds the logical type in the JSON of an Avro type.
 *
 * Besides those of the specification, it finds the decimals of Kafka Connect and Debezium. Their
 * converters mark a type with "connect.name", and write its parameters as strings.
 */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "avro.h"
#include "json_text.h"

#define CONNECT_DECIMAL  "org.apache.kafka.connect.data.Decimal"
#define DEBEZIUM_DECIMAL "io.debezium.data.VariableScaleDecimal"

static const struct {
    const char *name;
    enum avro_logical logical;
    enum avro_kind kind;
    size_t size; /* of a fixed; 0: any */
} logical_types[] = {
    {"date", AVRO_DATE, AVRO_INT, 0},
    {"time-millis", AVRO_TIME_MILLIS, AVRO_INT, 0},
    {"time-micros", AVRO_TIME_MICROS, AVRO_LONG, 0},
    {"timestamp-millis", AVRO_TIMESTAMP_MILLIS, AVRO_LONG, 0},
    {"timestamp-micros", AVRO_TIMESTAMP_MICROS, AVRO_LONG, 0},
    {"timestamp-nanos", AVRO_TIMESTAMP_NANOS, AVRO_LONG, 0},
    {"local-timestamp-millis", AVRO_LOCAL_MILLIS, AVRO_LONG, 0},
    {"local-timestamp-micros", AVRO_LOCAL_MICROS, AVRO_LONG, 0},
    {"local-timestamp-nanos", AVRO_LOCAL_NANOS, AVRO_LONG, 0},
    {"uuid", AVRO_UUID, AVRO_STRING, 0},
    {"uuid", AVRO_UUID, AVRO_FIXED, 16},
    {"duration", AVRO_DURATION, AVRO_FIXED, 12},
    {"decimal", AVRO_DECIMAL, AVRO_BYTES, 0},
    {"decimal", AVRO_DECIMAL, AVRO_FIXED, 0},
    {"big-decimal", AVRO_BIG_DECIMAL, AVRO_BYTES, 0},
};

enum { LOGICAL_TYPE_COUNT = countof(logical_types) };

const char *avro_logical_name(enum avro_logical logical)
{
    for (size_t i = 0; i < LOGICAL_TYPE_COUNT; i++) {
        if (logical_types[i].logical == logical) {
            return logical_types[i].name;
        }
    }
    return logical == AVRO_VARIABLE_DECIMAL ? "decimal" : NULL;
}

/* Read the scale or the precision of a decimal, from a number or a string.
 * @param connect_key  its name in "connect.parameters"
 * @return 0 if it is missing, and -1 if it is invalid */
static int32_t parameter(const json_t *json, const char *key, const char *connect_key)
{
    const json_t *value = json_object_get(json, key);
    if (value == NULL) {
        value = json_object_get(json_object_get(json, "connect.parameters"), connect_key);
    }
    if (value == NULL) {
        return 0;
    }

    const char *text = sr_json_number(value) != NULL ? sr_json_number(value) : sr_json_name(value);
    size_t len = text != NULL ? strspn(text, "0123456789") : 0;
    return len > 0 && len < 10 && text[len] == '\0' ? (int32_t)strtol(text, NULL, 10) : -1;
}

static bool decimal_parse(const json_t *json, struct avro_type *type)
{
    type->scale = parameter(json, "scale", "scale");
    type->precision = parameter(json, "precision", "connect.decimal.precision");

    return type->scale >= 0 && type->scale <= AVRO_SCALE_MAX &&
           (type->precision == 0 || type->precision >= type->scale);
}

static bool is_plain_field(const struct avro_member *field, const char *name, enum avro_kind kind)
{
    return strcmp(field->name, name) == 0 && field->type->kind == kind &&
           field->type->logical == AVRO_PLAIN;
}

static bool is_variable_decimal(const struct avro_type *type, const char *connect_name)
{
    bool has_name = strcmp(type->full_name, DEBEZIUM_DECIMAL) == 0 ||
                    (connect_name != NULL && strcmp(connect_name, DEBEZIUM_DECIMAL) == 0);

    return has_name && type->kind == AVRO_RECORD && type->count == 2 &&
           is_plain_field(&type->members[0], "scale", AVRO_INT) &&
           is_plain_field(&type->members[1], "value", AVRO_BYTES);
}

void avro_logical_parse(const json_t *json, struct avro_type *type)
{
    const char *name = sr_json_name(json_object_get(json, "logicalType"));
    const char *connect_name = sr_json_name(json_object_get(json, "connect.name"));

    if (is_variable_decimal(type, connect_name)) {
        type->logical = AVRO_VARIABLE_DECIMAL;
        return;
    }
    if (name == NULL && connect_name != NULL && strcmp(connect_name, CONNECT_DECIMAL) == 0) {
        name = "decimal";
    }

    for (size_t i = 0; name != NULL && i < LOGICAL_TYPE_COUNT; i++) {
        size_t size = logical_types[i].size;
        if (strcmp(logical_types[i].name, name) == 0 && logical_types[i].kind == type->kind &&
            (size == 0 || size == type->count)) {
            type->logical = logical_types[i].logical;
        }
    }
    if (type->logical == AVRO_DECIMAL && !decimal_parse(json, type)) {
        type->logical = AVRO_PLAIN;
    }
}
