/* session.c -- the callbacks of the protocol: it splits the input into packets, and ends sessions. */
#include "session.h"

#include <inttypes.h>

struct goodbye {
    enum mqtt_reason reason;
    char text[];
};

void mqtt_random_id(const struct session *session, char out[RANDOM_ID_SIZE])
{
    const struct sti_host *host = session->mqtt->host;
    uint64_t number;

    host->random(host->ctx, &number, sizeof number);
    (void)snprintf(out, RANDOM_ID_SIZE, "%016" PRIx64, number);
}

void mqtt_session_respond(struct session *session, enum mqtt_type type, uint16_t packet_id,
                          enum mqtt_reason reason, const char *text)
{
    struct writer out = {.conn = session->conn}, properties = {0};
    if (session->is_mute) {
        return;
    }

    /* This is the acknowledgement of each message, so it is sent in one piece. */
    if (session->version != MQTT_5 || reason == SUCCESS) {
        const uint8_t packet[] = {(uint8_t)type, 2, (uint8_t)(packet_id >> 8), (uint8_t)packet_id};
        mqtt_put(&out, (struct bytes){packet, sizeof packet});
        return;
    }

    /* The text is optional, so it must not make the packet too large for the client. */
    const struct property string = {.id = REASON_STRING,
                                    .value = bytes_of(text != NULL ? text : "")};
    bool is_wanted = text != NULL && (session->wants_reasons || type == DISCONNECT);
    if (is_wanted && mqtt_is_text(string.value) &&
        string.value.len + 16 <= session->packet_len_max) {
        mqtt_put_property(&properties, &string);
    }

    size_t id_len = type == DISCONNECT ? 0 : 2;
    mqtt_put_start(&out, (uint8_t)type,
                   id_len + 1 + mqtt_varint_len(properties.len) + properties.len);
    if (id_len > 0) {
        mqtt_put_u16(&out, packet_id);
    }
    mqtt_put_u8(&out, (uint8_t)reason);
    mqtt_put_varint(&out, properties.len);
    if (properties.len > 0) {
        mqtt_put_property(&out, &string);
    }
}

/* ---- the end --------------------------------------------------------------------------------- */

/* Tell the client why its connection ends. Nothing may follow that. */
static void say_goodbye(struct session *session, enum mqtt_reason reason, const char *text)
{
    if (session->phase != CONNECTED) {
        mqtt_connect_refuse(session, reason);
    } else if (session->version == MQTT_5) {
        mqtt_session_respond(session, DISCONNECT, 0, reason, text);
    }
    session->is_mute = true;
}

void mqtt_session_fail(struct session *session, enum mqtt_reason reason, const char *text)
{
    if (!session->is_closing) {
        size_t size = strlen(text) + 1;
        session->goodbye = sti_xcheck(malloc(sizeof *session->goodbye + size));
        session->goodbye->reason = reason;
        memcpy(session->goodbye->text, text, size);
    }

    session->is_closing = true;
    session->conn->close(session->conn, text);
}

bool mqtt_session_check(struct session *session, struct reader *body, const char *packet)
{
    char text[80];

    mqtt_require(body, body->len == 0, MALFORMED_PACKET);
    if (body->error == SUCCESS) {
        return true;
    }

    (void)snprintf(text, sizeof text, "malformed %s%s", packet,
                   body->error == PROTOCOL_ERROR ? ": a value is not allowed" : "");
    mqtt_session_fail(session, (enum mqtt_reason)body->error, text);
    return false;
}

/* Do what the subscriber of a connected client waits for. */
static void subscriber_advance(struct session *session, bool is_woken)
{
    bool was_subscribing = session->suback != NULL;

    if (session->ledger_sync != 0 && is_woken) {
        mqtt_resume_verify(session);
    }
    if (session->suback != NULL || session->wants_retained) {
        mqtt_subscribe_advance(session);
    }
    if (session->reply_bytes > 0) {
        mqtt_replies_advance(session);
    }

    /* The store can answer before it wakes this connection, and a refusal does not wake it. */
    bool has_subscribed = was_subscribing && session->suback == NULL;
    if ((is_woken || has_subscribed) && !atomic_load(&session->subscriber.is_replaced)) {
        mqtt_deliver_turn(session);
    }
}

/* Each callback but the last two ends with this. */
static void session_advance(struct session *session, bool is_woken)
{
    mqtt_connect_advance(session);
    mqtt_publish_advance(session);
    if (session->phase == CONNECTED && !session->is_closing) {
        subscriber_advance(session, is_woken);
    }

    if (session->record_count == 0 && session->goodbye != NULL) {
        say_goodbye(session, session->goodbye->reason, session->goodbye->text);
        free(session->goodbye);
        session->goodbye = NULL;
    }

    /* Its retained messages are in the store's queue, so a successor cannot overtake anything. */
    if (session->record_count == 0 && session->has_ended) {
        mqtt_connect_fini(session);
    }

    /* A retained message must not follow a newer one of the same name. */
    session->awaits_quiet &= !mqtt_session_is_quiet(session);
    bool holds_input = session->phase == AWAITS_PREDECESSOR || session->phase == AWAITS_LEDGER ||
                       session->awaits_quiet || session->suback != NULL ||
                       mqtt_replies_are_full(session);
    bool has_filters = session->subscriber.filters.count > 0; /* only this thread changes them */
    session->conn->hold(session->conn,
                        (holds_input ? STI_HOLD_INPUT : 0) | (has_filters ? STI_HOLD_OPEN : 0));
}

/* ---- packets --------------------------------------------------------------------------------- */

/* @return false if the packet must wait until the session is quiet */
static bool handle_packet(struct session *session, uint8_t type, struct reader body)
{
    if (session->phase == AWAITS_CONNECT) {
        mqtt_handle_connect(session, body);
        return true;
    }
    if ((type & 0xf0) == PUBLISH) {
        return mqtt_handle_publish(session, type, body);
    }
    if (type == PUBACK) {
        mqtt_handle_puback(session, body);
        return true;
    }
    if (session->writes != NULL) {
        return false;
    }

    /* In 3.1, each packet that is repeated has this flag. */
    switch (session->is_3_1 ? type & ~PUBLISH_DUP : type) {
    case PUBREL:
        mqtt_handle_pubrel(session, body);
        break;
    case SUBSCRIBE:
        mqtt_handle_subscribe(session, body);
        break;
    case UNSUBSCRIBE:
        mqtt_handle_unsubscribe(session, body);
        break;
    case PINGREQ:
        if (mqtt_session_check(session, &body, "PINGREQ")) {
            session->conn->send(session->conn, (const uint8_t[]){PINGRESP, 0}, 2);
        }
        break;
    case DISCONNECT:
        mqtt_handle_disconnect(session, body);
        break;
    default:
        mqtt_session_fail(session, PROTOCOL_ERROR, "unexpected packet type or flags");
    }
    return true;
}

/* @return the length of the first packet if it was handled, or else 0 */
static size_t take_packet(struct session *session, const uint8_t *data, size_t len)
{
    struct reader in = {data, len, SUCCESS};

    uint8_t type = mqtt_take_u8(&in);
    if (session->phase == AWAITS_CONNECT && type != CONNECT) {
        mqtt_session_fail(session, PROTOCOL_ERROR, "the first packet must be CONNECT");
        return 0;
    }

    uint32_t body_len = mqtt_take_varint(&in);
    if (in.error != SUCCESS) {
        if (len >= 5) { /* the type and the longest length */
            mqtt_session_fail(session, MALFORMED_PACKET, "malformed packet length");
        }
        return 0;
    }

    size_t packet_len = len - in.len + body_len;
    if (packet_len > session->conn->max_message_bytes) {
        mqtt_publish_refuse_size(session);
        return 0;
    }
    if (packet_len > len) {
        return 0;
    }

    bool is_handled = handle_packet(session, type, (struct reader){in.data, body_len, SUCCESS});

    /* The end of the input may be next, and the listener does not wait for the store by itself. */
    session->awaits_quiet = !is_handled || (session->owed_count > 0 && packet_len == len);
    return is_handled ? packet_len : 0;
}

/* ---- callbacks ------------------------------------------------------------------------------- */

static void on_opened(const struct sti_connection *conn)
{
    struct session *session = conn->state;

    session->conn = conn;
    session->mqtt = conn->self;
}

static size_t on_receive(const struct sti_connection *conn, const uint8_t *data, size_t len)
{
    size_t used = take_packet(conn->state, data, len);

    session_advance(conn->state, false);
    return used;
}

static void on_logged_in(const struct sti_connection *conn)
{
    mqtt_connect_take_over(conn->state);
    session_advance(conn->state, false);
}

static void on_published(const struct sti_connection *conn, uint64_t tag, int status,
                         int32_t partition, int64_t offset, const struct sti_err *err)
{
    (void)partition, (void)offset;

    mqtt_publish_result(conn->state, tag, status, err);
    session_advance(conn->state, false);
}

static void on_woken(const struct sti_connection *conn)
{
    session_advance(conn->state, true);
}

static void on_ending(const struct sti_connection *conn)
{
    struct session *session = conn->state;

    session->is_closing = session->has_ended = true;
    mqtt_connect_end(session);
    session_advance(session, false);
}

static enum mqtt_reason reason_of_closing(const struct session *session, int status)
{
    bool is_connected = session->phase == CONNECTED;

    switch (status) {
    case STI_E_UNAUTHENTICATED:
    case STI_E_UNSUPPORTED:
        return is_connected ? NOT_AUTHORIZED : BAD_USER_OR_PASSWORD;
    case STI_E_MESSAGE_TOO_LARGE:
        return PACKET_TOO_LARGE;
    case STI_E_TIMED_OUT:
        return is_connected ? KEEP_ALIVE_TIMEOUT : SERVER_UNAVAILABLE;
    case STI_E_UNAVAILABLE:
        return is_connected ? SERVER_SHUTTING_DOWN : SERVER_UNAVAILABLE;
    default:
        return SERVER_BUSY;
    }
}

static void on_closing(const struct sti_connection *conn, int status, const struct sti_err *err)
{
    struct session *session = conn->state;

    say_goodbye(session, reason_of_closing(session, status), err->msg);
    mqtt_connect_fini(session);
}

static void on_closed(const struct sti_connection *conn)
{
    struct session *session = conn->state;

    mqtt_connect_fini(session);
    mqtt_publish_fini(session);
    free(session->goodbye);
}

const struct sti_protocol mqtt_protocol = {.iface = STI_PROTOCOL_IFACE,
                                           .state_size = sizeof(struct session),
                                           .opened = on_opened,
                                           .receive = on_receive,
                                           .closing = on_closing,
                                           .closed = on_closed,
                                           .logged_in = on_logged_in,
                                           .published = on_published,
                                           .woken = on_woken,
                                           .ending = on_ending};
