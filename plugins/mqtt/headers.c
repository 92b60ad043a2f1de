/* headers.c -- converts between properties and headers. headers.h has the format. */
#include "headers.h"

#include <inttypes.h>
#include <stdcountof.h>

#include "names.h"

#define RETAIN_HEADER "mqtt-retain"
#define QOS_HEADER    "mqtt-qos"
#define ORIGIN_HEADER "mqtt-origin"

static const char *const header_names[] = {[PAYLOAD_FORMAT] = "mqtt-payload-format",
                                           [MESSAGE_EXPIRY] = "mqtt-expiry",
                                           [CONTENT_TYPE] = "mqtt-content-type",
                                           [RESPONSE_TOPIC] = "mqtt-response-topic",
                                           [CORRELATION_DATA] = "mqtt-correlation-data"};

enum { NO_PROPERTY = 0 };

/* The property that a header stands for. */
static uint8_t property_of(struct bytes name)
{
    for (size_t id = 0; id < countof(header_names); id++) {
        if (header_names[id] != NULL && bytes_equal(name, bytes_of(header_names[id]))) {
            return (uint8_t)id;
        }
    }

    bool is_mark = bytes_equal(name, bytes_of(RETAIN_HEADER)) ||
                   bytes_equal(name, bytes_of(QOS_HEADER)) ||
                   bytes_equal(name, bytes_of(ORIGIN_HEADER));
    return is_mark ? NO_PROPERTY : USER_PROPERTY;
}

/* ---- publishing ------------------------------------------------------------------------------ */

static void add(struct headers *headers, struct bytes name, struct bytes value)
{
    headers->items[headers->count++] = (struct sti_record_header){.name = (const char *)name.data,
                                                                  .value = value.data,
                                                                  .name_len = (uint32_t)name.len,
                                                                  .value_len = (uint32_t)value.len};
}

const char *mqtt_headers_from_properties(struct headers *out, struct bytes properties, bool retain,
                                         uint8_t qos, const char *origin)
{
    struct reader in = {properties.data, properties.len, SUCCESS};
    struct property property;

    out->count = 0;
    while (mqtt_take_property(&in, &property)) {
        if (out->count == PROPERTIES_MAX) {
            return "a message may have at most 256 properties";
        }

        switch (property.id) {
        case USER_PROPERTY:
            if (property_of(property.name) != USER_PROPERTY) {
                return "the name of a user property is reserved: choose one without \"mqtt-\"";
            }
            add(out, property.name, property.value);
            break;
        case PAYLOAD_FORMAT:
            add(out, bytes_of(header_names[property.id]), bytes_of(property.number ? "1" : "0"));
            break;
        case MESSAGE_EXPIRY:
            (void)snprintf(out->expiry, sizeof out->expiry, "%" PRIu32, property.number);
            add(out, bytes_of(header_names[property.id]), bytes_of(out->expiry));
            break;
        case CONTENT_TYPE:
        case RESPONSE_TOPIC:
        case CORRELATION_DATA:
            add(out, bytes_of(header_names[property.id]), property.value);
            break;
        default:
            break; /* the delay of a will */
        }
    }

    if (retain) {
        add(out, bytes_of(RETAIN_HEADER), bytes_of("1"));
    }
    if (qos == 0) {
        add(out, bytes_of(QOS_HEADER), bytes_of("0"));
    }
    if (origin[0] != '\0') {
        add(out, bytes_of(ORIGIN_HEADER), bytes_of(origin));
    }
    return NULL;
}

/* ---- delivering ------------------------------------------------------------------------------ */

/* Take the header at *pos, and convert it. @return false after the last one */
static bool take_header(const struct sti_record *record, const uint8_t **pos, struct property *out)
{
    const char *name;
    const uint8_t *value;
    uint32_t name_len;
    int64_t value_len;

    if (record->headers_len == 0 ||
        sti_record_header_next(pos, record->headers + record->headers_len, &name, &name_len, &value,
                               &value_len) != STI_OK) {
        return false;
    }

    *out = (struct property){.name = {(const uint8_t *)name, name_len},
                             .value = {value, value_len > 0 ? (size_t)value_len : 0}};
    out->id = property_of(out->name);
    return true;
}

static bool parse_number(struct bytes digits, uint32_t *out)
{
    uint64_t value = 0;

    for (size_t i = 0; i < digits.len; i++) {
        if (digits.data[i] < '0' || digits.data[i] > '9' || value > UINT32_MAX) {
            return false;
        }
        value = value * 10 + (digits.data[i] - (unsigned)'0');
    }

    *out = (uint32_t)value;
    return digits.len > 0 && value <= UINT32_MAX;
}

/* Check the value of a converted header, and set its number. */
static bool parse_value(struct property *property)
{
    switch (property->id) {
    case PAYLOAD_FORMAT:
        return parse_number(property->value, &property->number) && property->number <= 1;
    case MESSAGE_EXPIRY:
        return parse_number(property->value, &property->number);
    case CONTENT_TYPE:
        return mqtt_is_text(property->value);
    case RESPONSE_TOPIC:
        return mqtt_is_text(property->value) && mqtt_is_name(property->value);
    case CORRELATION_DATA:
        return property->value.len <= UINT16_MAX;
    case USER_PROPERTY:
        return mqtt_is_text(property->name) && mqtt_is_text(property->value);
    default:
        return false;
    }
}

/* A producer chooses the timestamp, so it can have any value. */
static int64_t expiry_ms(const struct sti_record *record, uint32_t seconds)
{
    int64_t life_ms = (int64_t)seconds * 1000;
    bool is_usable = record->timestamp >= 0 && record->timestamp <= INT64_MAX - life_ms;

    return is_usable ? record->timestamp + life_ms : INT64_MAX;
}

struct marks mqtt_marks_of(const struct sti_record *record)
{
    struct marks marks = {.expires_ms = INT64_MAX};
    const uint8_t *pos = record->headers;
    struct property property;

    while (take_header(record, &pos, &property)) {
        if (property.id == MESSAGE_EXPIRY && marks.expires_ms == INT64_MAX) {
            marks.expires_ms =
                parse_value(&property) ? expiry_ms(record, property.number) : INT64_MAX;
        } else if (bytes_equal(property.name, bytes_of(RETAIN_HEADER))) {
            marks.retain = true;
        } else if (bytes_equal(property.name, bytes_of(QOS_HEADER))) {
            marks.is_qos_0 = bytes_equal(property.value, bytes_of("0"));
        } else if (bytes_equal(property.name, bytes_of(ORIGIN_HEADER))) {
            marks.origin = property.value;
        }
    }
    return marks;
}

void mqtt_put_headers(struct writer *out, const struct sti_record *record, int64_t now_ms)
{
    const uint8_t *pos = record->headers;
    struct property property;
    uint64_t seen = 0;

    while (take_header(record, &pos, &property)) {
        bool is_repeated = property.id != USER_PROPERTY && (seen & PROPERTY_BIT(property.id));
        if (is_repeated || !parse_value(&property)) {
            continue;
        }
        seen |= PROPERTY_BIT(property.id);

        /* The subscriber gets what is left of the interval (section 3.3.2.3.3). */
        if (property.id == MESSAGE_EXPIRY && record->timestamp >= 0 && record->timestamp < now_ms) {
            int64_t waited_s = (now_ms - record->timestamp) / 1000;
            property.number = waited_s < property.number ? property.number - (uint32_t)waited_s : 0;
        }
        mqtt_put_property(out, &property);
    }
}
