/* packet.c -- the data types and properties of MQTT's packets. packet.h has the contract. */
#include "packet.h"

#include "streamit/text.h"

enum property_type { UNKNOWN, FLAG, U16, U32, VARINT, TEXT, BINARY, TEXT_PAIR };

static const uint8_t property_types[] = {[PAYLOAD_FORMAT] = FLAG,
                                         [MESSAGE_EXPIRY] = U32,
                                         [CONTENT_TYPE] = TEXT,
                                         [RESPONSE_TOPIC] = TEXT,
                                         [CORRELATION_DATA] = BINARY,
                                         [SUBSCRIPTION_ID] = VARINT,
                                         [SESSION_EXPIRY] = U32,
                                         [ASSIGNED_CLIENT_ID] = TEXT,
                                         [AUTHENTICATION_METHOD] = TEXT,
                                         [AUTHENTICATION_DATA] = BINARY,
                                         [REQUEST_PROBLEM_INFORMATION] = FLAG,
                                         [WILL_DELAY] = U32,
                                         [REQUEST_RESPONSE_INFORMATION] = FLAG,
                                         [REASON_STRING] = TEXT,
                                         [RECEIVE_MAXIMUM] = U16,
                                         [TOPIC_ALIAS_MAXIMUM] = U16,
                                         [TOPIC_ALIAS] = U16,
                                         [USER_PROPERTY] = TEXT_PAIR,
                                         [MAXIMUM_PACKET_SIZE] = U32,
                                         [SHARED_SUBSCRIPTION_AVAILABLE] = FLAG};

bool mqtt_is_text(struct bytes text)
{
    for (size_t pos = 0, step; pos < text.len; pos += step) {
        uint32_t code;
        step = sti_utf8_decode(text.data + pos, text.len - pos, &code);

        bool is_control = code < 0x20 || (code >= 0x7f && code <= 0x9f);
        bool is_noncharacter = (code >= 0xfdd0 && code <= 0xfdef) || (code & 0xfffe) == 0xfffe;
        if (step == 0 || is_control || is_noncharacter) {
            return false;
        }
    }
    return text.len <= UINT16_MAX;
}

/* ---- reading --------------------------------------------------------------------------------- */

void mqtt_require(struct reader *in, bool holds, enum mqtt_reason error)
{
    if (!holds && in->error == SUCCESS) {
        in->error = (uint8_t)error;
    }
}

struct bytes mqtt_take(struct reader *in, size_t len)
{
    mqtt_require(in, len <= in->len, MALFORMED_PACKET);
    const struct bytes taken = {in->data, in->error == SUCCESS ? len : 0};

    in->data += taken.len;
    in->len -= taken.len;
    return taken;
}

uint8_t mqtt_take_u8(struct reader *in)
{
    const struct bytes taken = mqtt_take(in, 1);
    return taken.len == 1 ? taken.data[0] : 0;
}

uint16_t mqtt_take_u16(struct reader *in)
{
    uint8_t high = mqtt_take_u8(in);
    return (uint16_t)(high << 8 | mqtt_take_u8(in));
}

static uint32_t take_u32(struct reader *in)
{
    uint32_t high = mqtt_take_u16(in);
    return high << 16 | mqtt_take_u16(in);
}

/* Each byte has seven bits of the number. Its highest bit says that another byte follows. */
uint32_t mqtt_take_varint(struct reader *in)
{
    uint32_t value = 0;

    for (int shift = 0; shift < 28; shift += 7) {
        uint8_t digit = mqtt_take_u8(in);
        value |= (uint32_t)(digit & 0x7f) << shift;
        if (!(digit & 0x80)) {
            return value;
        }
    }

    mqtt_require(in, false, MALFORMED_PACKET);
    return 0;
}

uint16_t mqtt_take_packet_id(struct reader *in)
{
    uint16_t id = mqtt_take_u16(in);

    mqtt_require(in, id != 0, PROTOCOL_ERROR);
    return id;
}

struct bytes mqtt_take_binary(struct reader *in)
{
    return mqtt_take(in, mqtt_take_u16(in));
}

struct bytes mqtt_take_text(struct reader *in)
{
    const struct bytes text = mqtt_take_binary(in);

    mqtt_require(in, mqtt_is_text(text), MALFORMED_PACKET);
    return text;
}

bool mqtt_take_property(struct reader *in, struct property *out)
{
    if (in->len == 0) {
        return false;
    }

    *out = (struct property){.id = mqtt_take_u8(in)};
    switch (out->id < sizeof property_types ? property_types[out->id] : UNKNOWN) {
    case FLAG:
        out->number = mqtt_take_u8(in);
        mqtt_require(in, out->number <= 1, PROTOCOL_ERROR);
        break;
    case U16:
        out->number = mqtt_take_u16(in);
        break;
    case U32:
        out->number = take_u32(in);
        break;
    case VARINT:
        out->number = mqtt_take_varint(in);
        break;
    case TEXT_PAIR:
        out->name = mqtt_take_text(in);
        out->value = mqtt_take_text(in);
        break;
    case TEXT:
        out->value = mqtt_take_text(in);
        break;
    case BINARY:
        out->value = mqtt_take_binary(in);
        break;
    default:
        mqtt_require(in, false, MALFORMED_PACKET);
    }
    return in->error == SUCCESS;
}

struct bytes mqtt_take_properties(struct reader *in, enum mqtt_version version, uint64_t allowed)
{
    const uint64_t never_zero = PROPERTY_BIT(SUBSCRIPTION_ID) | PROPERTY_BIT(RECEIVE_MAXIMUM) |
                                PROPERTY_BIT(MAXIMUM_PACKET_SIZE);
    const struct bytes properties = mqtt_take(in, version == MQTT_5 ? mqtt_take_varint(in) : 0);
    struct reader rest = {properties.data, properties.len, SUCCESS};
    struct property property;
    uint64_t seen = 0;

    while (mqtt_take_property(&rest, &property)) {
        uint64_t bit = PROPERTY_BIT(property.id);
        if (property.id != USER_PROPERTY) {
            mqtt_require(in, (allowed & bit) != 0, MALFORMED_PACKET);
            mqtt_require(in, !(seen & bit), PROTOCOL_ERROR);
            mqtt_require(in, !(never_zero & bit) || property.number != 0, PROTOCOL_ERROR);
        }
        seen |= bit;
    }

    mqtt_require(in, rest.error == SUCCESS, (enum mqtt_reason)rest.error);
    return properties;
}

bool mqtt_find_property(struct bytes properties, enum mqtt_property_id id, struct property *out)
{
    struct reader in = {properties.data, properties.len, SUCCESS};

    while (mqtt_take_property(&in, out)) {
        if (out->id == id) {
            return true;
        }
    }

    *out = (struct property){0};
    return false;
}

uint16_t mqtt_take_acknowledgement(struct reader *in, enum mqtt_version version)
{
    uint16_t id = mqtt_take_packet_id(in);

    if (version == MQTT_5 && in->len > 0) {
        (void)mqtt_take_u8(in);
    }
    if (in->len > 0) {
        (void)mqtt_take_properties(in, version, PROPERTY_BIT(REASON_STRING));
    }
    return id;
}

/* ---- writing --------------------------------------------------------------------------------- */

void mqtt_put(struct writer *out, struct bytes bytes)
{
    out->len += bytes.len;
    if (out->conn != NULL && bytes.len > 0) {
        out->conn->send(out->conn, bytes.data, bytes.len);
    }
}

void mqtt_put_u8(struct writer *out, uint8_t value)
{
    mqtt_put(out, (struct bytes){&value, 1});
}

void mqtt_put_u16(struct writer *out, uint16_t value)
{
    const uint8_t both[] = {(uint8_t)(value >> 8), (uint8_t)value};
    mqtt_put(out, (struct bytes){both, sizeof both});
}

void mqtt_put_varint(struct writer *out, size_t value)
{
    for (; value > 0x7f; value >>= 7) {
        mqtt_put_u8(out, (uint8_t)(value | 0x80));
    }
    mqtt_put_u8(out, (uint8_t)value);
}

size_t mqtt_varint_len(size_t value)
{
    struct writer counter = {0};

    mqtt_put_varint(&counter, value);
    return counter.len;
}

void mqtt_put_binary(struct writer *out, struct bytes bytes)
{
    mqtt_put_u16(out, (uint16_t)bytes.len);
    mqtt_put(out, bytes);
}

void mqtt_put_property(struct writer *out, const struct property *property)
{
    mqtt_put_u8(out, property->id);

    switch (property_types[property->id]) {
    case FLAG:
        mqtt_put_u8(out, (uint8_t)property->number);
        break;
    case U16:
        mqtt_put_u16(out, (uint16_t)property->number);
        break;
    case U32:
        mqtt_put_u16(out, (uint16_t)(property->number >> 16));
        mqtt_put_u16(out, (uint16_t)property->number);
        break;
    case VARINT:
        mqtt_put_varint(out, property->number);
        break;
    case TEXT_PAIR:
        mqtt_put_binary(out, property->name);
        mqtt_put_binary(out, property->value);
        break;
    default:
        mqtt_put_binary(out, property->value);
    }
}

void mqtt_put_start(struct writer *out, uint8_t type, size_t body_len)
{
    mqtt_put_u8(out, type);
    mqtt_put_varint(out, body_len);
}
