/* publish.c -- PUBLISH from a client, and its acknowledgement.
 *
 *     PUBLISH ---> its topic, as the client ---> if retained: the store ---> PUBACK or PUBREC
 *
 * The first step applies the client's rules and quotas and the topic's validator, and only a message
 * that has passed it reaches the store. A will takes the same way.
 *
 * With QoS 2, the packet ID is remembered until PUBREL, and a repeated PUBLISH is not stored again.
 */
#include "headers.h"
#include "session.h"

enum {
    /* The tag of a record has its packet ID in the lowest 16 bits. */
    TAG_QOS_2 = 1 << 16,
    TAG_RETAIN = 1 << 17,
    TAG_WILL = 1 << 18,
    TAG_STATE = 1 << 19, /* of a bridge */

    WRITE_BYTES_MAX = 32 << 10, /* a further retained message waits for the earlier ones */
    PACKET_IDS = 1 << 16
};

/* ---- the packet IDs of QoS 2 ----------------------------------------------------------------- */

static bool is_unreleased(const struct session *session, uint16_t id)
{
    return session->unreleased != NULL && (session->unreleased[id / 8] & 1u << id % 8) != 0;
}

static void unreleased_add(struct session *session, uint16_t id)
{
    if (session->unreleased == NULL) {
        session->unreleased = sti_xcheck(calloc(PACKET_IDS / 8, 1));
    }

    session->unreleased[id / 8] |= (uint8_t)(1u << id % 8);
    session->unreleased_count++;
}

/* @return false if the ID was not in use */
static bool unreleased_remove(struct session *session, uint16_t id)
{
    if (!is_unreleased(session, id)) {
        return false;
    }

    session->unreleased[id / 8] &= (uint8_t) ~(1u << id % 8);
    if (--session->unreleased_count == 0) {
        free(session->unreleased);
        session->unreleased = NULL;
    }
    return true;
}

void mqtt_handle_pubrel(struct session *session, struct reader body)
{
    uint16_t id = mqtt_take_packet_id(&body);

    if (session->version == MQTT_5 && body.len > 0) {
        (void)mqtt_take_u8(&body); /* the reason changes nothing */
    }
    if (body.len > 0) {
        (void)mqtt_take_properties(&body, session->version, PROPERTY_BIT(REASON_STRING));
    }

    if (mqtt_session_check(session, &body, "PUBREL")) {
        bool is_known = unreleased_remove(session, id);
        mqtt_session_respond(session, PUBCOMP, id, is_known ? SUCCESS : PACKET_ID_NOT_FOUND, NULL);
    }
}

/* ---- results --------------------------------------------------------------------------------- */

static uint64_t tag_of(const struct message *message)
{
    return message->packet_id | (message->qos == 2 ? TAG_QOS_2 : 0u) |
           (message->retain ? TAG_RETAIN : 0u) | (message->is_will ? TAG_WILL : 0u) |
           (mqtt_is_state_of_bridge(message->name) ? TAG_STATE : 0u);
}

/* SERVER_BUSY stands for each error after which the client should send the message again. */
static enum mqtt_reason reason_of(int status)
{
    switch (status) {
    case STI_OK:
        return SUCCESS;
    case STI_E_PERMISSION_DENIED:
        return NOT_AUTHORIZED;
    case STI_E_UNKNOWN_TOPIC:
        return NAME_INVALID;
    case STI_E_INVALID_ARGUMENT:
        return PAYLOAD_FORMAT_INVALID;
    case STI_E_RESOURCE_EXHAUSTED:
        return QUOTA_EXCEEDED;
    case STI_E_MESSAGE_TOO_LARGE:
    case STI_E_INVALID_TIMESTAMP:
    case STI_E_PRECONDITION:
        return IMPLEMENTATION_ERROR;
    default:
        return SERVER_BUSY;
    }
}

static void log_failure(const struct session *session, const char *text, const char *why)
{
    sti_log(session->mqtt->host, STI_LOG_WARN, "produce_dropped", text,
            STI_F_STR("peer", session->conn->peer),
            STI_F_STR("principal", session->conn->principal), STI_F_STR("reason", why));
}

/* Tell the client what became of a message. */
static void acknowledge(struct session *session, uint64_t tag, enum mqtt_reason reason,
                        const char *why)
{
    uint16_t id = (uint16_t)tag;
    enum mqtt_type type = tag & TAG_QOS_2 ? PUBREC : PUBACK;

    /* A bridge reports its state unasked, and would never get to its messages after a close. */
    bool is_refused = reason != SUCCESS && reason != SERVER_BUSY;
    if (is_refused && (tag & TAG_STATE) && session->version != MQTT_5) {
        log_failure(session, "the state of an MQTT bridge is not stored", why);
        reason = SUCCESS;
    }

    if (reason == SUCCESS) {
        if (id != 0) {
            mqtt_session_respond(session, type, id, SUCCESS, NULL);
        }
        return;
    }
    if (tag & TAG_WILL) {
        log_failure(session, "the will of an MQTT client has failed", why);
        return;
    }

    if (session->version == MQTT_5 && id != 0 && reason != SERVER_BUSY) {
        log_failure(session, "an MQTT message was refused", why);
        mqtt_session_respond(session, type, id, reason, why);
        if (type == PUBREC) {
            (void)unreleased_remove(session, id);
        }
        return;
    }

    /* No acknowledgement can report this. Those of later messages would be out of order. */
    if (session->version == MQTT_5) {
        mqtt_session_respond(session, DISCONNECT, 0, reason, why);
    }
    session->is_mute = true;
    mqtt_session_fail(session, reason, why);
}

void mqtt_publish_result(struct session *session, uint64_t tag, int status,
                         const struct sti_err *err)
{
    session->record_count--;
    if (!(tag & TAG_RETAIN)) {
        acknowledge(session, tag, reason_of(status), err->msg);
        return;
    }

    /* Results come in order, so this is the first write that has not been started. */
    struct store_request *write = session->writes;
    while (write->is_submitted || atomic_load(&write->is_done)) {
        write = write->next_of_connection;
    }

    if (status == STI_OK) {
        mqtt_store_submit(session->mqtt->store, write);
    } else {
        (void)sti_err_set(&write->result, status, "%s", err->msg);
        atomic_store(&write->is_done, true);
    }
}

static void write_release(struct session *session)
{
    struct store_request *write = session->writes;

    session->writes = write->next_of_connection;
    session->write_bytes -= write->size;
    mqtt_store_release(session->mqtt->store, write);
}

void mqtt_publish_advance(struct session *session)
{
    while (session->writes != NULL && atomic_load(&session->writes->is_done)) {
        const struct store_request *write = session->writes;
        int status = write->result.code;

        bool is_full = write->is_submitted && status == STI_E_RESOURCE_EXHAUSTED;
        if (is_full) {
            sti_limit_reached(session->mqtt->host, RETAINED_LIMIT_OPTION, session->conn->principal);
        }

        /* The store's topic is not the client's business, so most of its faults are the server's. */
        enum mqtt_reason reason = reason_of(status);
        if (write->is_submitted && reason != SUCCESS && !is_full) {
            reason = reason == SERVER_BUSY ? SERVER_BUSY : IMPLEMENTATION_ERROR;
        }

        /* A server may discard a retained message of QoS 0, so its device can go on. */
        if (write->is_submitted && reason != SUCCESS && (uint16_t)write->tag == 0) {
            log_failure(session, "an MQTT message was not retained", write->result.msg);
        } else {
            acknowledge(session, write->tag, reason, write->result.msg);
        }
        write_release(session);
    }
}

void mqtt_publish_fini(struct session *session)
{
    while (session->writes != NULL) {
        write_release(session);
    }
    free(session->unreleased);
}

/* ---- publishing ------------------------------------------------------------------------------ */

/* Keep a copy of a retained message until its topic has accepted it. @return false without memory */
static bool write_add(struct session *session, const struct message *message,
                      const struct sti_gateway_message *record)
{
    struct store_request *write =
        mqtt_store_write_new(session->mqtt->store, session->conn, message->name, record);
    if (write == NULL) {
        return false;
    }

    struct store_request **end = &session->writes;
    while (*end != NULL) {
        end = &(*end)->next_of_connection;
    }
    *end = write;
    write->tag = tag_of(message);
    session->write_bytes += write->size;
    return true;
}

enum mqtt_reason mqtt_message_publish(struct session *session, const struct message *message,
                                      bool dry_run, const char **why)
{
    char topic[TOPIC_SIZE];
    struct headers headers;
    struct bytes key;

    if (!mqtt_map_name(&session->mqtt->mapping, message->name, topic, &key)) {
        *why = "the name fits no topic: its first level must be a valid name of a topic, unless a "
               "rule or the fallback topic takes it";
        return dry_run && mqtt_is_state_of_bridge(message->name) ? SUCCESS : NAME_INVALID;
    }
    if (message->retain && message->name.len > RETAINED_NAME_MAX) {
        *why = "the name of a retained message may have at most 1,024 bytes";
        return NAME_INVALID;
    }
    *why = mqtt_headers_from_properties(&headers, message->properties, message->retain,
                                        message->qos, session->origin);
    if (*why != NULL) {
        return IMPLEMENTATION_ERROR;
    }
    if (dry_run) {
        return SUCCESS;
    }

    /* What clears a retained message is also Kafka's way to delete a key. */
    bool is_tombstone = message->retain && message->payload.len == 0;

    /* A name keeps its order by staying in one partition, also if it gives no key. */
    int32_t partition = key.data != NULL ? STI_PARTITION_ANY : 0;
    const struct sti_gateway_message record = {.struct_size = sizeof record,
                                               .partition = partition,
                                               .topic = topic,
                                               .key = key.data,
                                               .key_len = key.len,
                                               .value = is_tombstone ? NULL : message->payload.data,
                                               .value_len = message->payload.len,
                                               .headers = headers.items,
                                               .header_count = headers.count};
    if (message->retain && !write_add(session, message, &record)) {
        *why = "out of memory for a retained message";
        return SERVER_BUSY;
    }

    session->record_count++;
    session->conn->publish(session->conn, &record, tag_of(message));
    return SUCCESS;
}

void mqtt_publish_refuse_size(struct session *session)
{
    const struct sti_connection *conn = session->conn;
    char option[160];

    (void)snprintf(option, sizeof option, "plugins.%.100s.max_message_bytes", conn->host->instance);
    if (conn->principal != NULL) {
        sti_limit_reached(conn->host, option, conn->principal);
    }
    mqtt_session_fail(session, PACKET_TOO_LARGE, "a packet exceeds max_message_bytes");
}

void mqtt_message_check(const struct message *message, struct reader *in)
{
    struct property response;

    mqtt_require(in, mqtt_is_name(message->name), PROTOCOL_ERROR);
    if (in->error == SUCCESS &&
        mqtt_find_property(message->properties, RESPONSE_TOPIC, &response)) {
        mqtt_require(in, mqtt_is_name(response.value), PROTOCOL_ERROR);
    }
}

bool mqtt_handle_publish(struct session *session, uint8_t flags, struct reader body)
{
    struct message message = {.qos = (uint8_t)((flags & PUBLISH_QOS) >> 1),
                              .retain = (flags & PUBLISH_RETAIN) != 0};
    struct property alias;
    const char *why;

    /* Only another retained message cannot overtake one that waits for the store. */
    if (session->writes != NULL && (!message.retain || session->write_bytes >= WRITE_BYTES_MAX)) {
        return false;
    }

    mqtt_require(&body, message.qos <= 2 && (message.qos > 0 || !(flags & PUBLISH_DUP)),
                 MALFORMED_PACKET);
    message.name = mqtt_take_text(&body);
    message.packet_id = message.qos > 0 ? mqtt_take_packet_id(&body) : 0;
    message.properties = mqtt_take_properties(&body, session->version,
                                              MESSAGE_PROPERTIES | PROPERTY_BIT(TOPIC_ALIAS));
    message.payload = mqtt_take(&body, body.len);

    if (body.error == SUCCESS && mqtt_find_property(message.properties, TOPIC_ALIAS, &alias)) {
        mqtt_session_fail(session, TOPIC_ALIAS_INVALID, "topic aliases are not supported");
        return true;
    }
    mqtt_message_check(&message, &body);
    if (!mqtt_session_check(session, &body, "PUBLISH")) {
        return true;
    }

    bool is_repeated = message.qos == 2 && is_unreleased(session, message.packet_id);

    /* The listener reads no further while that many messages lack a result. But only the client can
     * end an exchange of QoS 2. */
    if (session->version == MQTT_5 && message.qos > 0 && !is_repeated &&
        session->unreleased_count >= RECEIVE_WINDOW) {
        mqtt_session_fail(session, RECEIVE_MAXIMUM_EXCEEDED,
                          "the client has more messages in flight than the Receive Maximum");
        return true;
    }

    enum mqtt_reason reason =
        is_repeated ? SUCCESS : mqtt_message_publish(session, &message, false, &why);
    if (reason == SUCCESS && !is_repeated) {
        if (message.qos == 2) {
            unreleased_add(session, message.packet_id);
        }
        return true;
    }

    /* The result is known now, but those of earlier messages come first. */
    if (!mqtt_session_is_quiet(session)) {
        return false;
    }
    acknowledge(session, tag_of(&message), reason, is_repeated ? NULL : why);
    return true;
}
