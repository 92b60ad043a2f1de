/* replies.c -- responses that must follow a write of the session.
 *
 * Input goes on meanwhile, so a client's requests share writes, and its pings are answered. When
 * the ledger's topic is away, a SUBACK refuses what is not stored, and an UNSUBACK or a PUBREC is
 * sent all the same: that can only cause a duplicate. A PUBCOMP waits, because a packet ID that
 * stays in the ledger would make a new message pass for a repeat.
 */
#include "session.h"

enum { REPLY_BYTES_MAX = 256 << 10 }; /* then the input waits */

static void reply_send(struct session *session, const struct reply *reply)
{
    struct writer out = {.conn = session->conn};
    bool is_5 = session->version == MQTT_5;

    if (reply->type == PUBREC || reply->type == PUBCOMP) {
        mqtt_session_respond(session, reply->type, reply->packet_id, reply->reason, NULL);
        return;
    }

    /* 3.1.1 has one code for all refusals in a SUBACK, and none in an UNSUBACK. */
    size_t count = is_5 || reply->type == SUBACK ? reply->count : 0;
    mqtt_put_start(&out, (uint8_t)reply->type, (is_5 ? 3 : 2) + count);
    mqtt_put_u16(&out, reply->packet_id);
    if (is_5) {
        mqtt_put_varint(&out, 0);
    }
    for (size_t i = 0; i < count; i++) {
        uint8_t reason = reply->results[i].reason;
        mqtt_put_u8(&out, is_5 || reason < UNSPECIFIED_ERROR ? reason : UNSPECIFIED_ERROR);
    }
}

struct reply *mqtt_reply_new(enum mqtt_type type, uint16_t packet_id, size_t count,
                             size_t extra_len)
{
    size_t size = sizeof(struct reply) + count * sizeof(struct result) + extra_len;
    struct reply *reply = sti_xcalloc(1, size);

    reply->type = type;
    reply->packet_id = packet_id;
    reply->count = count;
    reply->size = size;
    return reply;
}

void mqtt_reply_add(struct session *session, struct reply *reply)
{
    TAILQ_INSERT_TAIL(&session->replies, reply, node);
    session->reply_bytes += reply->size;
    session->suback_count += reply->type == SUBACK ? 1 : 0;
}

void mqtt_reply_to_qos_2(struct session *session, enum mqtt_type type, uint16_t packet_id,
                         enum mqtt_reason reason)
{
    /* After the end of the connection, nothing tells when the write is done. */
    if (session->subscriber.expiry_s == 0 && session->reply_bytes == 0) {
        mqtt_session_respond(session, type, packet_id, reason, NULL);
    } else if (session->subscriber.hub != NULL) {
        struct reply *reply = mqtt_reply_new(type, packet_id, 0, 0);
        reply->reason = reason;
        reply->ticket = session->id_ticket;
        mqtt_reply_add(session, reply);
    }
}

static void reply_free(struct session *session, struct reply *reply)
{
    TAILQ_REMOVE(&session->replies, reply, node);
    session->reply_bytes -= reply->size;
    session->suback_count -= reply->type == SUBACK ? 1 : 0;
    free(reply);
}

static bool is_written(const struct session *session, const struct reply *reply)
{
    uint64_t written = session->subscriber.hub->ledger.written_ticket;

    if (reply->type == PUBCOMP && session->subscriber.expiry_s > 0 &&
        (session->ledger_sync != 0 || written < session->claim_ticket)) {
        return false;
    }
    return written >= reply->ticket;
}

void mqtt_replies_advance(struct session *session)
{
    struct subscriber *subscriber = &session->subscriber;
    struct hub *hub = subscriber->hub;

    pthread_mutex_lock(&hub->mu);
    bool is_away = session->ledger_sync != 0 || mqtt_ledger_cannot_write(hub);

    /* A write of a session that a newer connection has taken over counts for nothing. */
    for (struct reply *reply = TAILQ_FIRST(&session->replies), *next;
         reply != NULL && !atomic_load(&subscriber->is_replaced); reply = next) {
        bool is_stored = is_written(session, reply);

        next = TAILQ_NEXT(reply, node);
        if (!is_stored && !is_away) {
            break;
        }
        if (!is_stored && reply->type == PUBCOMP) {
            continue;
        }

        if (reply->type == SUBACK) {
            mqtt_subscribe_end(session, reply, is_stored);
        }
        reply_send(session, reply);
        reply_free(session, reply);
    }

    if (session->reply_bytes > 0) {
        mqtt_hub_await(subscriber);
    }
    pthread_mutex_unlock(&hub->mu);
}

bool mqtt_replies_are_full(const struct session *session)
{
    return session->reply_bytes > REPLY_BYTES_MAX;
}

void mqtt_replies_fini(struct session *session)
{
    for (struct reply *reply = TAILQ_FIRST(&session->replies), *next; reply != NULL; reply = next) {
        next = TAILQ_NEXT(reply, node);
        reply_free(session, reply);
    }
}
