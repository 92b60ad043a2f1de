/* connect.c -- CONNECT and DISCONNECT: the login, the will, and the takeover of a client ID.
 *
 * A device whose link has broken connects again before the node notices. Its old will must not
 * follow the new connection's messages. So the new one marks the old one, which then drops its
 * will, and gets its CONNACK only when all records of the old one have their results. That includes
 * a will which was already on its way. The user is part of the key, so no user can end the
 * connection of another. Between nodes, only stored sessions do that: see resume.c.
 */
#include <assert.h>
#include <stdcountof.h>

#include "session.h"
#include "streamit/minmax.h"

enum connect_flags {
    RESERVED = 0x01,
    CLEAN_START = 0x02,
    WILL = 0x04,
    WILL_QOS = 0x18,
    WILL_RETAIN = 0x20,
    PASSWORD = 0x40,
    USER = 0x80
};

enum {
    TEXT_SIZE = 256,
    LEVEL_3_1 = 3,
    LEVEL_OF_BRIDGE = 0x80 /* a bit in the protocol level, by Mosquitto's convention */
};

#define CONNECT_PROPERTIES                                                                         \
    (PROPERTY_BIT(SESSION_EXPIRY) | PROPERTY_BIT(RECEIVE_MAXIMUM) |                                \
     PROPERTY_BIT(MAXIMUM_PACKET_SIZE) | PROPERTY_BIT(TOPIC_ALIAS_MAXIMUM) |                       \
     PROPERTY_BIT(REQUEST_RESPONSE_INFORMATION) | PROPERTY_BIT(REQUEST_PROBLEM_INFORMATION) |      \
     PROPERTY_BIT(AUTHENTICATION_METHOD) | PROPERTY_BIT(AUTHENTICATION_DATA))

struct connect {
    uint8_t flags;
    uint16_t keep_alive_s;
    struct bytes properties, client_id, user, password;
    struct message will;
};

/* A connection with a client ID. From its login on, it is in mqtt->clients. */
struct client {
    struct bytes key; /* the client ID, a zero byte, and from the login on the principal */
    const struct sti_connection *conn;
    atomic_bool is_replaced;
    uint8_t data[];
};

/* ---- CONNACK --------------------------------------------------------------------------------- */

/* The return code of 3.1.1, or 0 if that closes the connection without a CONNACK. */
static uint8_t return_code_of(enum mqtt_reason reason)
{
    switch (reason) {
    case UNSUPPORTED_VERSION:
        return 1;
    case CLIENT_ID_NOT_VALID:
        return 2;
    case SERVER_UNAVAILABLE:
    case SERVER_BUSY:
        return 3;
    case BAD_USER_OR_PASSWORD:
        return 4;
    case NAME_INVALID:
        return 5;
    default:
        return 0;
    }
}

void mqtt_connect_refuse(struct session *session, enum mqtt_reason reason)
{
    const struct sti_connection *conn = session->conn;

    if (session->is_mute) {
        return;
    }
    if (session->version == MQTT_5) {
        uint8_t code = reason == SESSION_TAKEN_OVER ? SERVER_BUSY : (uint8_t)reason;
        conn->send(conn, (const uint8_t[]){CONNACK, 3, 0, code, 0}, 5);
    } else if (session->version == MQTT_3_1_1 && return_code_of(reason) != 0) {
        conn->send(conn, (const uint8_t[]){CONNACK, 2, 0, return_code_of(reason)}, 4);
    }
}

/* Declare the limits of this server. What is not named has the default of section 3.2.2.3: QoS 2,
 * retained messages, wildcards and subscription IDs are available, and topic aliases are not. */
static void put_limits(struct writer *out, const struct session *session)
{
    const struct property limits[] = {
        {.id = RECEIVE_MAXIMUM, .number = RECEIVE_WINDOW},
        {.id = MAXIMUM_PACKET_SIZE, .number = (uint32_t)session->conn->max_message_bytes},
        {.id = SHARED_SUBSCRIPTION_AVAILABLE, .number = 0}};

    for (size_t i = 0; i < countof(limits); i++) {
        mqtt_put_property(out, &limits[i]);
    }
    if (session->has_assigned_id) {
        assert(session->client != NULL);
        const struct bytes id = bytes_of((const char *)session->client->data);
        mqtt_put_property(out, &(struct property){.id = ASSIGNED_CLIENT_ID, .value = id});
    }
}

static void send_acceptance(struct session *session)
{
    struct writer out = {.conn = session->conn}, properties = {0};
    uint8_t is_present = session->is_present && !session->is_3_1; /* 3.1 has no such flag */

    if (session->version == MQTT_3_1_1) {
        mqtt_put(&out, (struct bytes){(const uint8_t[]){CONNACK, 2, is_present, SUCCESS}, 4});
        return;
    }

    put_limits(&properties, session);
    mqtt_put_start(&out, CONNACK, 2 + mqtt_varint_len(properties.len) + properties.len);
    mqtt_put_u8(&out, is_present);
    mqtt_put_u8(&out, SUCCESS);
    mqtt_put_varint(&out, properties.len);
    put_limits(&out, session);
}

/* ---- CONNECT --------------------------------------------------------------------------------- */

/* Read all that follows the version. */
static struct connect connect_parse(struct reader *in, enum mqtt_version version, bool is_3_1)
{
    struct connect connect = {0};
    struct message *will = &connect.will;

    uint8_t flags = connect.flags = mqtt_take_u8(in);
    connect.keep_alive_s = mqtt_take_u16(in);
    connect.properties = mqtt_take_properties(in, version, CONNECT_PROPERTIES);
    connect.client_id = mqtt_take_text(in);

    if (flags & WILL) {
        *will = (struct message){.qos = (uint8_t)((flags & WILL_QOS) >> 3),
                                 .retain = (flags & WILL_RETAIN) != 0,
                                 .is_will = true};
        will->properties =
            mqtt_take_properties(in, version, MESSAGE_PROPERTIES | PROPERTY_BIT(WILL_DELAY));
        will->name = mqtt_take_text(in);
        will->payload = mqtt_take_binary(in);
        mqtt_message_check(will, in);
    }
    if (flags & USER) {
        connect.user = mqtt_take_text(in);
    }
    if (flags & PASSWORD) {
        connect.password = mqtt_take_binary(in);
    }

    if (is_3_1) {
        return connect; /* it has no rules for flags without a meaning */
    }
    mqtt_require(in, !(flags & RESERVED) && (flags & WILL_QOS) != WILL_QOS, MALFORMED_PACKET);
    mqtt_require(in, (flags & WILL) || !(flags & (WILL_QOS | WILL_RETAIN)), MALFORMED_PACKET);
    mqtt_require(in, version == MQTT_5 || (flags & (USER | PASSWORD)) != PASSWORD,
                 MALFORMED_PACKET);
    return connect;
}

/* Take what the client asks of the server. @return false if that has failed the session */
static bool properties_apply(struct session *session, struct bytes properties)
{
    struct property property;

    if (mqtt_find_property(properties, AUTHENTICATION_METHOD, &property)) {
        mqtt_session_fail(session, BAD_AUTHENTICATION_METHOD,
                          "enhanced authentication is not supported: send a user and a password");
        return false;
    }
    if (mqtt_find_property(properties, AUTHENTICATION_DATA, &property)) {
        mqtt_session_fail(session, PROTOCOL_ERROR, "authentication data has no method");
        return false;
    }

    bool has_limit = mqtt_find_property(properties, MAXIMUM_PACKET_SIZE, &property);
    session->packet_len_max = has_limit ? property.number : MQTT_PACKET_LEN_MAX;
    session->wants_reasons =
        !mqtt_find_property(properties, REQUEST_PROBLEM_INFORMATION, &property) ||
        property.number == 1;

    has_limit = mqtt_find_property(properties, RECEIVE_MAXIMUM, &property);
    session->subscriber.sent_max =
        (uint16_t)(has_limit ? MIN(property.number, IN_FLIGHT_MAX) : IN_FLIGHT_MAX);

    (void)mqtt_find_property(properties, SESSION_EXPIRY, &property);
    session->asks_for_session = property.number > 0;
    session->subscriber.expiry_s = property.number;
    if (session->version != MQTT_5 && !session->starts_clean) {
        session->subscriber.expiry_s =
            (uint32_t)howmany(session->mqtt->conf->session_expiry_ms, 1000);
    }
    return true;
}

static struct will *will_copy(const struct message *from)
{
    struct will *will = sti_xcheck(
        malloc(sizeof *will + from->name.len + from->properties.len + from->payload.len));
    struct bytes *parts[] = {&will->message.name, &will->message.properties,
                             &will->message.payload};
    uint8_t *at = will->data;

    struct property delay;
    (void)mqtt_find_property(from->properties, WILL_DELAY, &delay);
    will->delay_s = delay.number;

    will->message = *from;
    for (size_t i = 0; i < countof(parts); i++) {
        parts[i]->data = memcpy(at, parts[i]->data, parts[i]->len);
        at += parts[i]->len;
    }
    return will;
}

static struct client *client_new(const struct sti_connection *conn, struct bytes id)
{
    struct client *client = sti_xcheck(calloc(1, sizeof *client + id.len + 1));

    client->conn = conn;
    client->key = (struct bytes){memcpy(client->data, id.data, id.len), id.len + 1};
    return client;
}

static void login(struct session *session, const struct connect *connect)
{
    const struct sti_connection *conn = session->conn;
    const char *older_version = session->is_3_1 ? "MQTT 3.1" : "MQTT 3.1.1";
    char user[TEXT_SIZE] = "";

    /* A password without a user is a token. A user without a password proves nothing. */
    bool has_user = (connect->flags & (USER | PASSWORD)) == (USER | PASSWORD);
    if (has_user) {
        memcpy(user, connect->user.data, connect->user.len);
    }

    const struct sti_gateway_login login = {
        .struct_size = sizeof login,
        .client_id = connect->client_id.len > 0 ? (const char *)session->client->data : NULL,
        .software = session->version == MQTT_5 ? "MQTT 5" : older_version,
        .user = has_user ? user : NULL,
        .secret = connect->password.data,
        .secret_len = (uint32_t)connect->password.len};

    session->phase = AWAITS_LOGIN;
    conn->set_idle_ms(conn, connect->keep_alive_s * 1500u); /* MQTT allows 1.5 times the interval */
    conn->login(conn, &login);
}

void mqtt_handle_connect(struct session *session, struct reader body)
{
    const struct bytes protocol = mqtt_take_binary(&body);
    uint8_t level = mqtt_take_u8(&body), version = level & (uint8_t)~LEVEL_OF_BRIDGE;
    const char *why;

    session->version = version == MQTT_5 ? MQTT_5 : MQTT_3_1_1;
    session->is_3_1 = version == LEVEL_3_1 && bytes_equal(protocol, bytes_of("MQIsdp"));
    session->is_bridge = (level & LEVEL_OF_BRIDGE) != 0;
    if (session->is_3_1) {
        version = MQTT_3_1_1;
    } else if (!bytes_equal(protocol, bytes_of("MQTT")) || version != session->version) {
        mqtt_session_fail(session, UNSUPPORTED_VERSION, "only MQTT 3.1, 3.1.1 and 5 are supported");
        return;
    }

    const struct connect connect = connect_parse(&body, session->version, session->is_3_1);
    session->starts_clean = (connect.flags & CLEAN_START) != 0;
    if (!mqtt_session_check(session, &body, "CONNECT") ||
        !properties_apply(session, connect.properties)) {
        return;
    }
    if (connect.user.len >= TEXT_SIZE) {
        mqtt_session_fail(session, BAD_USER_OR_PASSWORD, "the user name is too long");
        return;
    }
    if (version == MQTT_3_1_1 && connect.client_id.len == 0 && !session->starts_clean) {
        mqtt_session_fail(session, CLIENT_ID_NOT_VALID, "a persistent session needs a client ID");
        return;
    }

    /* A will that can never be published is refused now, while its client can still hear it. */
    if (connect.flags & WILL) {
        enum mqtt_reason reason = mqtt_message_publish(session, &connect.will, true, &why);
        if (reason != SUCCESS) {
            mqtt_session_fail(session, reason, why);
            return;
        }
        session->will = will_copy(&connect.will);
        session->subscriber.has_delayed_will = session->will->delay_s > 0;
    }

    /* With MQTT 5, a client learns its assigned ID, and may connect again with it. */
    session->has_assigned_id = version == MQTT_5 && connect.client_id.len == 0;
    if (session->has_assigned_id) {
        char id[RANDOM_ID_SIZE];
        mqtt_random_id(session, id);
        session->client = client_new(session->conn, bytes_of(id));
    } else if (connect.client_id.len > 0) {
        session->client = client_new(session->conn, connect.client_id);
    }
    login(session, &connect);
}

/* ---- the takeover ---------------------------------------------------------------------------- */

void mqtt_connect_take_over(struct session *session)
{
    struct mqtt *mqtt = session->mqtt;

    session->phase = AWAITS_PREDECESSOR;
    if (session->client == NULL) {
        return;
    }

    const struct bytes principal = bytes_of(session->conn->principal);
    size_t id_size = session->client->key.len;
    struct client *client =
        sti_xcheck(realloc(session->client, sizeof *client + id_size + principal.len));
    memcpy(client->data + id_size, principal.data, principal.len);
    client->key = (struct bytes){client->data, id_size + principal.len};
    session->client = client;

    /* Those before the predecessor were marked by their own successors. */
    pthread_mutex_lock(&mqtt->clients_mu);
    size_t at = mqtt_index_upper_bound(&mqtt->clients, client->key);
    struct client *older = at > 0 ? mqtt_index_get(&mqtt->clients, at - 1, client->key) : NULL;
    if (older != NULL) {
        atomic_store(&older->is_replaced, true);
        older->conn->wake(older->conn);
    }
    mqtt_index_insert(&mqtt->clients, at, &client->key);
    pthread_mutex_unlock(&mqtt->clients_mu);
}

static bool is_replaced(const struct session *session)
{
    return atomic_load(&session->subscriber.is_replaced) ||
           (session->client != NULL && atomic_load(&session->client->is_replaced));
}

static bool has_predecessor(const struct session *session)
{
    struct mqtt *mqtt = session->mqtt;
    const struct client *client = session->client;
    if (client == NULL) {
        return false;
    }

    pthread_mutex_lock(&mqtt->clients_mu);
    const struct bytes *oldest =
        mqtt->clients.items[mqtt_index_lower_bound(&mqtt->clients, client->key)];
    pthread_mutex_unlock(&mqtt->clients_mu);

    return oldest != &client->key;
}

void mqtt_connect_advance(struct session *session)
{
    if (session->is_closing) {
        return;
    }

    if (is_replaced(session)) {
        mqtt_session_fail(session, SESSION_TAKEN_OVER, "a newer connection has the same client ID");
        return;
    }

    if (session->phase == AWAITS_PREDECESSOR && !has_predecessor(session)) {
        session->phase = AWAITS_LEDGER;
        mqtt_resume_begin(
            session, bytes_of(session->client != NULL ? (const char *)session->client->data : ""));
    }
    if (session->phase == AWAITS_LEDGER && mqtt_resume_is_done(session)) {
        session->phase = CONNECTED;
        send_acceptance(session);
    }
}

static void client_remove(struct mqtt *mqtt, const struct client *client)
{
    pthread_mutex_lock(&mqtt->clients_mu);
    size_t first = mqtt_index_lower_bound(&mqtt->clients, client->key), at = first;
    while (mqtt->clients.items[at] != &client->key) {
        at++;
    }
    mqtt_index_remove(&mqtt->clients, at);

    const struct client *oldest = mqtt_index_get(&mqtt->clients, first, client->key);
    if (oldest != NULL) {
        oldest->conn->wake(oldest->conn);
    }
    pthread_mutex_unlock(&mqtt->clients_mu);
}

/* ---- the end --------------------------------------------------------------------------------- */

void mqtt_handle_disconnect(struct session *session, struct reader body)
{
    const uint64_t allowed = PROPERTY_BIT(SESSION_EXPIRY) | PROPERTY_BIT(REASON_STRING);
    uint8_t reason = session->version == MQTT_5 && body.len > 0 ? mqtt_take_u8(&body) : SUCCESS;
    struct property expiry;
    bool has_expiry = false;

    if (body.len > 0) {
        has_expiry = mqtt_find_property(mqtt_take_properties(&body, session->version, allowed),
                                        SESSION_EXPIRY, &expiry);
        mqtt_require(&body, expiry.number == 0 || session->asks_for_session, PROTOCOL_ERROR);
    }
    if (!mqtt_session_check(session, &body, "DISCONNECT")) {
        return;
    }

    if (has_expiry) {
        mqtt_resume_set_expiry(session, expiry.number);
    }

    /* With any other reason, the client asks for its will. */
    if (reason == SUCCESS) {
        free(session->will);
        session->will = NULL;
    }
    session->is_closing = true;
    session->conn->close(session->conn, NULL);
}

void mqtt_connect_end(struct session *session)
{
    const char *why;

    if (session->will != NULL && session->phase == CONNECTED && !is_replaced(session) &&
        !mqtt_will_delay(session)) {
        (void)mqtt_message_publish(session, &session->will->message, false, &why);
    }
}

void mqtt_connect_fini(struct session *session)
{
    mqtt_resume_end(session);
    if (session->client != NULL && session->phase >= AWAITS_PREDECESSOR) {
        client_remove(session->mqtt, session->client);
    }

    free(session->client);
    free(session->will);
    session->client = NULL;
    session->will = NULL;
}
