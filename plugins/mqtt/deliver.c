/* deliver.c -- PUBLISH to a client, and its PUBACK.
 *
 * A message of QoS 1 stays in `sent` until its PUBACK, and holds the place of its session back. Only
 * its place is kept: a later connection reads it from the log again.
 */
#include "session.h"

static void put_properties(struct writer *out, const struct parcel *parcel,
                           const struct sti_record *record, int64_t now_ms)
{
    for (uint32_t i = 0; i < parcel->id_count; i++) {
        mqtt_put_property(
            out, &(struct property){.id = SUBSCRIPTION_ID, .number = parcel->subscription_ids[i]});
    }
    mqtt_put_headers(out, record, now_ms);
}

static uint16_t next_packet_id(const struct subscriber *subscriber)
{
    return (uint16_t)(subscriber->packet_id % UINT16_MAX + 1);
}

/* IDs are given in turn, so the next one can only be that of the oldest message. */
static bool window_is_full(const struct subscriber *subscriber)
{
    const struct parcel *oldest = TAILQ_FIRST(&subscriber->sent);
    return oldest != NULL && (subscriber->sent_count >= subscriber->sent_max ||
                              oldest->packet_id == next_packet_id(subscriber));
}

int mqtt_deliver(struct session *session, const char *topic, const struct payload *payload,
                 struct parcel *parcel)
{
    const struct sti_host *host = session->mqtt->host;
    const struct sti_record *record = &payload->record;
    struct subscriber *subscriber = &session->subscriber;
    struct writer out = {.conn = session->conn}, properties = {0};
    bool has_id = (parcel->flags & PUBLISH_QOS_1) != 0;

    int64_t now_ms = payload->expires_ms != INT64_MAX ? sti_now_ms(host) : 0;
    if (payload->expires_ms <= now_ms) {
        return STI_E_TIMED_OUT;
    }
    if (has_id && window_is_full(subscriber)) {
        return STI_E_WOULD_BLOCK;
    }

    size_t body_len = 2 + payload->name.len + (has_id ? 2 : 0) + record->value_len;
    if (session->version == MQTT_5) {
        put_properties(&properties, parcel, record, now_ms);
        body_len += mqtt_varint_len(properties.len) + properties.len;
    }

    /* The server must discard what the client has declared too large (section 3.1.2.11.4). */
    if (1 + mqtt_varint_len(body_len) + body_len > session->packet_len_max ||
        body_len > VARINT_MAX) {
        sti_limit_reached(host, "the Maximum Packet Size of an MQTT client",
                          session->conn->principal);
        return STI_E_MESSAGE_TOO_LARGE;
    }

    int rc = session->conn->admit(session->conn, topic, body_len);
    if (rc != STI_OK) {
        return rc == STI_E_PERMISSION_DENIED ? rc : STI_E_WOULD_BLOCK;
    }

    if (has_id) {
        parcel->packet_id = subscriber->packet_id = next_packet_id(subscriber);
    }
    if (has_id && parcel->cursor != NULL && subscriber->repeat_count > 0) {
        subscriber->repeat_count--;
        parcel->flags |= PUBLISH_DUP;
    }

    mqtt_put_start(&out, (uint8_t)(PUBLISH | parcel->flags), body_len);
    mqtt_put_binary(&out, payload->name);
    if (has_id) {
        mqtt_put_u16(&out, parcel->packet_id);
    }
    if (session->version == MQTT_5) {
        mqtt_put_varint(&out, properties.len);
        put_properties(&out, parcel, record, now_ms);
    }
    mqtt_put(&out, (struct bytes){record->value, record->value_len});
    return STI_OK;
}

/* The place of the session may now pass this message. */
static void parcel_free(struct subscriber *subscriber, struct parcel *parcel)
{
    if (parcel->cursor != NULL) {
        if (parcel->flags & PUBLISH_QOS_1) {
            mqtt_session_save_later(subscriber);
        }
        parcel->cursor->parcel_count--;
        mqtt_cursor_trim(parcel->cursor);
    }
    free(parcel);
}

void mqtt_deliver_end(struct subscriber *subscriber, struct parcel *parcel)
{
    if (parcel->packet_id == 0) {
        parcel_free(subscriber, parcel);
        return;
    }

    TAILQ_INSERT_TAIL(&subscriber->sent, parcel, node);
    subscriber->sent_count++;
}

/* @return false if some messages must wait */
static bool outbox_send(struct session *session)
{
    struct subscriber *subscriber = &session->subscriber;
    struct parcel *parcel;

    while ((parcel = TAILQ_FIRST(&subscriber->queued)) != NULL) {
        int rc = mqtt_deliver(session, parcel->cursor->lane->topic->name, parcel->payload, parcel);
        if (rc == STI_E_WOULD_BLOCK) {
            return false;
        }
        if (rc == STI_E_PERMISSION_DENIED) {
            sti_metric_add(subscriber->hub->denied_records, 1);
        }

        mqtt_outbox_take(subscriber, parcel);
        mqtt_deliver_end(subscriber, parcel);
    }
    return true;
}

void mqtt_deliver_turn(struct session *session)
{
    struct subscriber *subscriber = &session->subscriber;
    bool awaits_suback =
        session->suback != NULL || session->suback_count > 0 || session->wants_retained;

    /* Retained messages come first, so that the newest value of a name comes last. */
    pthread_mutex_lock(&subscriber->hub->mu);
    subscriber->is_blocked =
        awaits_suback || !mqtt_replay_continue(session) || !outbox_send(session);
    mqtt_cursors_resume(subscriber);
    mqtt_replay_settle(session);
    pthread_mutex_unlock(&subscriber->hub->mu);
}

void mqtt_handle_puback(struct session *session, struct reader body)
{
    struct subscriber *subscriber = &session->subscriber;
    struct parcel *parcel;

    uint16_t id = mqtt_take_acknowledgement(&body, session->version);
    if (!mqtt_session_check(session, &body, "PUBACK")) {
        return;
    }

    /* An unknown ID can be left from an earlier connection. */
    pthread_mutex_lock(&subscriber->hub->mu);
    TAILQ_FOREACH (parcel, &subscriber->sent, node) {
        if (parcel->packet_id == id) {
            TAILQ_REMOVE(&subscriber->sent, parcel, node);
            subscriber->sent_count--;
            parcel_free(subscriber, parcel);
            break;
        }
    }
    mqtt_replay_settle(session);
    if (subscriber->is_blocked) {
        session->conn->wake(session->conn);
    }
    pthread_mutex_unlock(&subscriber->hub->mu);
}
