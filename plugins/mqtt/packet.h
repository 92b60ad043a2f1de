/* packet.h -- reads and writes the parts of MQTT's packets.
 *
 * A packet has one byte for its type and flags, one to four for the length of its body, and the
 * body. Numbers and rules are those of the OASIS standards MQTT 3.1.1 and MQTT 5.0; a section
 * number refers to the latter. Any thread may call these functions.
 */
#ifndef STREAMIT_MQTT_PACKET_H
#define STREAMIT_MQTT_PACKET_H

#include "streamit/protocol.h"

enum mqtt_version { MQTT_3_1_1 = 4, MQTT_5 = 5 };

/* The first byte of a packet. Only PUBLISH has flags that vary. */
enum mqtt_type {
    CONNECT = 0x10,
    CONNACK = 0x20,
    PUBLISH = 0x30,
    PUBACK = 0x40,
    PUBREC = 0x50,
    PUBREL = 0x62,
    PUBCOMP = 0x70,
    SUBSCRIBE = 0x82,
    SUBACK = 0x90,
    UNSUBSCRIBE = 0xa2,
    UNSUBACK = 0xb0,
    PINGREQ = 0xc0,
    PINGRESP = 0xd0,
    DISCONNECT = 0xe0
};

enum { PUBLISH_RETAIN = 0x01, PUBLISH_QOS = 0x06, PUBLISH_DUP = 0x08 };

/* The reason codes of section 2.4. They stand for the errors of 3.1.1 too. */
enum mqtt_reason {
    SUCCESS = 0x00,
    NO_SUBSCRIPTION_EXISTED = 0x11,
    UNSPECIFIED_ERROR = 0x80,
    MALFORMED_PACKET = 0x81,
    PROTOCOL_ERROR = 0x82,
    IMPLEMENTATION_ERROR = 0x83,
    UNSUPPORTED_VERSION = 0x84,
    CLIENT_ID_NOT_VALID = 0x85,
    BAD_USER_OR_PASSWORD = 0x86,
    NOT_AUTHORIZED = 0x87,
    SERVER_UNAVAILABLE = 0x88,
    SERVER_BUSY = 0x89,
    SERVER_SHUTTING_DOWN = 0x8b,
    BAD_AUTHENTICATION_METHOD = 0x8c,
    KEEP_ALIVE_TIMEOUT = 0x8d,
    SESSION_TAKEN_OVER = 0x8e,
    FILTER_INVALID = 0x8f,
    NAME_INVALID = 0x90,
    PACKET_ID_NOT_FOUND = 0x92,
    RECEIVE_MAXIMUM_EXCEEDED = 0x93,
    TOPIC_ALIAS_INVALID = 0x94,
    PACKET_TOO_LARGE = 0x95,
    QUOTA_EXCEEDED = 0x97,
    PAYLOAD_FORMAT_INVALID = 0x99,
    SHARED_SUBSCRIPTIONS_NOT_SUPPORTED = 0x9e
};

/* The properties of section 2.2.2.2 that a client may send, or that this server does. */
enum mqtt_property_id {
    PAYLOAD_FORMAT = 0x01,
    MESSAGE_EXPIRY = 0x02,
    CONTENT_TYPE = 0x03,
    RESPONSE_TOPIC = 0x08,
    CORRELATION_DATA = 0x09,
    SUBSCRIPTION_ID = 0x0b,
    SESSION_EXPIRY = 0x11,
    ASSIGNED_CLIENT_ID = 0x12,
    AUTHENTICATION_METHOD = 0x15,
    AUTHENTICATION_DATA = 0x16,
    REQUEST_PROBLEM_INFORMATION = 0x17,
    WILL_DELAY = 0x18,
    REQUEST_RESPONSE_INFORMATION = 0x19,
    REASON_STRING = 0x1f,
    RECEIVE_MAXIMUM = 0x21,
    TOPIC_ALIAS_MAXIMUM = 0x22,
    TOPIC_ALIAS = 0x23,
    USER_PROPERTY = 0x26,
    MAXIMUM_PACKET_SIZE = 0x27,
    SHARED_SUBSCRIPTION_AVAILABLE = 0x2a
};

/* A set of properties is a mask of these bits. */
#define PROPERTY_BIT(id) (UINT64_C(1) << (id))
#define MESSAGE_PROPERTIES                                                                         \
    (PROPERTY_BIT(PAYLOAD_FORMAT) | PROPERTY_BIT(MESSAGE_EXPIRY) | PROPERTY_BIT(CONTENT_TYPE) |    \
     PROPERTY_BIT(RESPONSE_TOPIC) | PROPERTY_BIT(CORRELATION_DATA))

enum { VARINT_MAX = (1 << 28) - 1, MQTT_PACKET_LEN_MAX = 5 + VARINT_MAX };

/* Borrowed bytes. They have no terminating zero. */
struct bytes {
    const uint8_t *data;
    size_t len;
};

static inline struct bytes bytes_of(const char *text)
{
    return (struct bytes){(const uint8_t *)text, strlen(text)};
}

static inline bool bytes_equal(struct bytes a, struct bytes b)
{
    return a.len == b.len && (a.len == 0 || memcmp(a.data, b.data, a.len) == 0);
}

static inline bool bytes_begin_with(struct bytes whole, struct bytes start)
{
    return whole.len >= start.len && bytes_equal((struct bytes){whole.data, start.len}, start);
}

/* True for UTF-8 of at most 65,535 bytes without control characters and noncharacters. Section
 * 1.5.4 lets a receiver disconnect at these, and clients do. */
bool mqtt_is_text(struct bytes text);

/* ---- reading */

/* Unread input. A read that fails sets `error` and gives zero or no bytes, as all later reads do.
 * So one check can follow several reads. */
struct reader {
    const uint8_t *data;
    size_t len;
    uint8_t error; /* SUCCESS, MALFORMED_PACKET or PROTOCOL_ERROR */
};

/* Set in->error unless a rule holds. The first error stays. */
void mqtt_require(struct reader *in, bool holds, enum mqtt_reason error);

struct bytes mqtt_take(struct reader *in, size_t len);
uint8_t mqtt_take_u8(struct reader *in);
uint16_t mqtt_take_u16(struct reader *in);
uint32_t mqtt_take_varint(struct reader *in);
uint16_t mqtt_take_packet_id(struct reader *in);
/* These have two bytes for their length. */
struct bytes mqtt_take_binary(struct reader *in);
struct bytes mqtt_take_text(struct reader *in);

/* Take the properties of a packet, and check their form, their values and that none is repeated.
 * A packet of 3.1.1 has none.
 * @param allowed  those that this packet may have, besides user properties
 * @return their bytes, for mqtt_take_property */
struct bytes mqtt_take_properties(struct reader *in, enum mqtt_version version, uint64_t allowed);

/* Take the body of a PUBACK or a PUBREL, whose reason changes nothing. @return its packet ID */
uint16_t mqtt_take_acknowledgement(struct reader *in, enum mqtt_version version);

struct property {
    uint8_t id;
    uint32_t number;          /* of a property with a number */
    struct bytes name, value; /* of the others; only a user property has a name */
};

/* Take the next property. @return false at the end, and after an error */
bool mqtt_take_property(struct reader *in, struct property *out);
/* Find a property among checked ones. @return false if it is missing; *out is then zero */
bool mqtt_find_property(struct bytes properties, enum mqtt_property_id id, struct property *out);

/* ---- writing */

/* Where output goes. Without a connection it is only counted, which finds the length of a part. */
struct writer {
    const struct sti_connection *conn;
    size_t len;
};

void mqtt_put(struct writer *out, struct bytes bytes);
void mqtt_put_u8(struct writer *out, uint8_t value);
void mqtt_put_u16(struct writer *out, uint16_t value);
/* `value` is at most VARINT_MAX. */
void mqtt_put_varint(struct writer *out, size_t value);
/* Put at most 65,535 bytes after their length. */
void mqtt_put_binary(struct writer *out, struct bytes bytes);
void mqtt_put_property(struct writer *out, const struct property *property);
/* Put the type of a packet and the length of its body. */
void mqtt_put_start(struct writer *out, uint8_t type, size_t body_len);

/* The bytes that mqtt_put_varint puts. */
size_t mqtt_varint_len(size_t value);

#endif /* STREAMIT_MQTT_PACKET_H */
