/* publish.c -- PUBLISH from a client, and its acknowledgement.
 *
 *     PUBLISH ---> its topic, as the client ---> if retained: the store ---> PUBACK or PUBREC
 *
 * The first step applies the client's rules and quotas and the topic's validator, and only a message
 * that has passed it reaches the store. A will takes the same way. Messages that follow a retained
 * one are stored without a wait, and only their acknowledgements queue behind it.
 *
 * A client repeats what is not acknowledged. So a lasting fault of the store never closes a
 * connection whose message is in its topic: each attempt would store another copy.
 *
 * With QoS 2, the packet ID is remembered until PUBREL, and a repeated PUBLISH is not stored again.
 * A persistent session stores the ID after the record, so a crash between them causes a duplicate.
 */
#include "headers.h"
#include "session.h"

enum {
    /* The tag of a record has its packet ID in the lowest 16 bits. */
    TAG_QOS_2 = 1 << 16,
    TAG_QUEUED = 1 << 17, /* it has an entry in session->writes */
    TAG_WILL = 1 << 18,
    TAG_STATE = 1 << 19, /* of a bridge */

    /* Input waits while session->writes has this much. The second limit applies as long as all
     * connections together are below the third. */
    WRITE_BYTES_MAX = 32 << 10,
    WRITE_BYTES_LENT_MAX = 1 << 20,
    ALL_WRITE_BYTES_MAX = 4 << 20,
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

    mqtt_resume_note_id(session, id, false);
    session->unreleased[id / 8] &= (uint8_t) ~(1u << id % 8);
    if (--session->unreleased_count == 0) {
        free(session->unreleased);
        session->unreleased = NULL;
    }
    return true;
}

void mqtt_publish_restore(struct session *session, const uint16_t *ids, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        if (!is_unreleased(session, ids[i])) {
            unreleased_add(session, ids[i]);
        }
    }
}

void mqtt_handle_pubrel(struct session *session, struct reader body)
{
    uint16_t id = mqtt_take_acknowledgement(&body, session->version);

    if (mqtt_session_check(session, &body, "PUBREL")) {
        bool is_known = unreleased_remove(session, id);
        mqtt_reply_to_qos_2(session, PUBCOMP, id, is_known ? SUCCESS : PACKET_ID_NOT_FOUND);
    }
}

/* ---- results --------------------------------------------------------------------------------- */

static uint64_t tag_of(const struct message *message)
{
    return message->packet_id | (message->qos == 2 ? TAG_QOS_2 : 0u) |
           (message->is_will ? TAG_WILL : 0u) |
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
        if (id != 0 && type == PUBREC) {
            mqtt_reply_to_qos_2(session, type, id, SUCCESS);
        } else if (id != 0) {
            mqtt_session_respond(session, type, id, SUCCESS, NULL);
        }
        return;
    }
    if (type == PUBREC) {
        (void)unreleased_remove(session, id);
    }
    if (tag & TAG_WILL) {
        log_failure(session, "the will of an MQTT client has failed", why);
        return;
    }

    if (session->version == MQTT_5 && id != 0 && reason != SERVER_BUSY) {
        log_failure(session, "an MQTT message was refused", why);
        mqtt_session_respond(session, type, id, reason, why);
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
    if (status == STI_OK && (tag & TAG_QOS_2) && is_unreleased(session, (uint16_t)tag)) {
        mqtt_resume_note_id(session, (uint16_t)tag, true);
    }
    if (!(tag & TAG_QUEUED)) {
        acknowledge(session, tag, reason_of(status), err->msg);
        return;
    }

    struct store_request *write = session->unstarted_write; /* results come in order */
    session->unstarted_write = write->next_of_connection;

    if (status != STI_OK) {
        (void)sti_err_set(&write->result, status, "%s", err->msg);
    } else if (write->message.key != NULL) {
        mqtt_store_submit(session->mqtt->store, write);
        return;
    }
    atomic_store(&write->is_done, true);
}

static void write_release(struct session *session)
{
    struct store_request *write = session->writes;

    session->writes = write->next_of_connection;
    session->write_bytes -= write->size;
    session->mqtt->write_bytes -= write->size;
    session->owed_count -= (uint16_t)write->tag != 0 ? 1 : 0;
    mqtt_store_release(session->mqtt->store, write);
}

/* What to tell a client whose message is in its topic, but which the store has failed. */
static enum mqtt_reason reason_of_store(struct session *session, const struct store_request *write)
{
    enum mqtt_reason reason = reason_of(write->result.code);

    if (reason == QUOTA_EXCEEDED) {
        sti_limit_reached(session->mqtt->host, RETAINED_LIMIT_OPTION, session->conn->principal);
    } else if (reason != SERVER_BUSY) {
        reason = IMPLEMENTATION_ERROR; /* the store's topic is not the client's business */
    }

    if ((uint16_t)write->tag != 0 && (session->version == MQTT_5 || reason == SERVER_BUSY)) {
        return reason;
    }
    log_failure(session, "an MQTT message was not retained", write->result.msg);
    return SUCCESS;
}

void mqtt_publish_advance(struct session *session)
{
    while (session->writes != NULL && atomic_load(&session->writes->is_done)) {
        const struct store_request *write = session->writes;
        bool is_of_store = write->is_submitted && write->result.code != STI_OK;

        acknowledge(session, write->tag,
                    is_of_store ? reason_of_store(session, write) : reason_of(write->result.code),
                    write->result.msg);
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

static bool writes_have_room(const struct session *session)
{
    return session->write_bytes < WRITE_BYTES_MAX ||
           (session->write_bytes < WRITE_BYTES_LENT_MAX &&
            session->mqtt->write_bytes < ALL_WRITE_BYTES_MAX);
}

static void writes_add(struct session *session, struct store_request *write, uint64_t tag)
{
    *(session->writes == NULL ? &session->writes : &session->last_write->next_of_connection) =
        write;
    session->last_write = write;
    if (session->unstarted_write == NULL) {
        session->unstarted_write = write;
    }

    write->tag = tag;
    session->write_bytes += write->size;
    session->mqtt->write_bytes += write->size;
    session->owed_count += (uint16_t)tag != 0 ? 1 : 0;
}

static bool may_write(const struct session *session, const char *topic)
{
    const struct sti_binding *gateway = session->mqtt->mapping.gateway;
    const struct sti_gateway_access access = {.struct_size = sizeof access,
                                              .operation = STI_GATEWAY_WRITE,
                                              .principal = session->conn->principal,
                                              .peer = session->conn->peer,
                                              .listener = session->conn->host->instance,
                                              .topic = topic,
                                              .flags = STI_GATEWAY_QUIET};

    return gateway != NULL &&
           sti_gateway_of(gateway)->authorize(gateway->self, &access, NULL) == STI_OK;
}

/* Keep a copy of a retained message until its topic has accepted it. */
static enum mqtt_reason retain(struct session *session, const struct message *message,
                               const struct sti_gateway_message *record, const char **why)
{
    struct store *store = session->mqtt->store;
    struct store_request *write = mqtt_store_write_new(store, session->conn, message->name, record);
    if (write == NULL) {
        *why = "out of memory for a retained message";
        return SERVER_BUSY;
    }

    /* Only MQTT 5 can refuse one message and go on. A client without the right to write must not
     * learn from the limit which names are retained. */
    int rc = message->packet_id != 0 ? mqtt_store_check(store, write, session->version == MQTT_5)
                                     : STI_OK;
    if (rc == STI_OK || !may_write(session, record->topic)) {
        writes_add(session, write, tag_of(message));
        return SUCCESS;
    }

    mqtt_store_release(store, write);
    if (rc == STI_E_THROTTLED) {
        *why = "too many retained messages wait to be stored";
        return SERVER_BUSY;
    }
    sti_limit_reached(session->mqtt->host, RETAINED_LIMIT_OPTION, session->conn->principal);
    *why = "the message is not stored: clear retained messages, or raise " RETAINED_LIMIT_OPTION;
    return QUOTA_EXCEEDED;
}

enum mqtt_reason mqtt_message_convert(const struct mapping *mapping, const struct message *message,
                                      const char *origin, struct converted *out, const char **why)
{
    struct bytes key;

    out->topic[0] = '\0';
    if (!mqtt_map_name(mapping, message->name, out->topic, &key)) {
        *why = "the name fits no topic: its first level must be a valid name of a topic, unless a "
               "rule or the fallback topic takes it";
        return NAME_INVALID;
    }
    if (message->retain && message->name.len > RETAINED_NAME_MAX) {
        *why = "the name of a retained message may have at most 1,024 bytes";
        return NAME_INVALID;
    }
    *why = mqtt_headers_from_properties(&out->headers, message->properties, message->retain,
                                        message->qos, origin);
    if (*why != NULL) {
        return IMPLEMENTATION_ERROR;
    }

    /* What clears a retained message is also Kafka's way to delete a key. */
    bool is_tombstone = message->retain && message->payload.len == 0;

    /* A name keeps its order by staying in one partition, also if it gives no key. */
    int32_t partition = key.data != NULL ? STI_PARTITION_ANY : 0;
    out->record = (struct sti_gateway_message){.struct_size = sizeof out->record,
                                               .partition = partition,
                                               .topic = out->topic,
                                               .key = key.data,
                                               .key_len = key.len,
                                               .value = is_tombstone ? NULL : message->payload.data,
                                               .value_len = message->payload.len,
                                               .headers = out->headers.items,
                                               .header_count = out->headers.count};
    return SUCCESS;
}

enum mqtt_reason mqtt_message_publish(struct session *session, const struct message *message,
                                      bool dry_run, const char **why)
{
    struct converted converted;

    enum mqtt_reason reason = mqtt_message_convert(&session->mqtt->mapping, message,
                                                   session->subscriber.origin, &converted, why);
    if (dry_run && converted.topic[0] == '\0' && mqtt_is_state_of_bridge(message->name)) {
        return SUCCESS;
    }
    if (dry_run || reason != SUCCESS) {
        return reason;
    }

    uint64_t tag = tag_of(message);
    if (message->retain) {
        reason = retain(session, message, &converted.record, why);
        if (reason != SUCCESS) {
            return reason;
        }
        tag |= TAG_QUEUED;
    } else if (session->writes != NULL && message->packet_id != 0) {
        writes_add(session, mqtt_store_sync_new(NULL), tag); /* it only holds the result */
        tag |= TAG_QUEUED;
    }

    session->record_count++;
    session->conn->publish(session->conn, &converted.record, tag);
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

    if (!writes_have_room(session)) {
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
