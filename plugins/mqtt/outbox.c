/* outbox.c -- the messages that wait for a connection, and their memory. deliver.c sends them.
 *
 * No reader waits for a subscriber. When an outbox is full, its cursor stays behind. When all
 * outboxes together are full, those of blocked connections are dropped, and read again later.
 */
#include "hub.h"

static const uint8_t *keep(uint8_t **at, const uint8_t *data, size_t len)
{
    const uint8_t *copy = *at;

    if (len > 0) {
        memcpy(*at, data, len);
    }
    *at += len;
    return copy;
}

struct payload *mqtt_payload_new(struct hub *hub, struct bytes name,
                                 const struct sti_record *record)
{
    size_t size = sizeof(struct payload) + name.len + record->value_len + record->headers_len;
    struct payload *payload = malloc(size);
    if (payload == NULL) {
        return NULL;
    }

    uint8_t *at = (uint8_t *)(payload + 1);
    *payload = (struct payload){.refs = 1, .size = size, .record = *record};
    payload->name = (struct bytes){keep(&at, name.data, name.len), name.len};
    payload->record.key = NULL;
    payload->record.value = keep(&at, record->value, record->value_len);
    payload->record.headers = keep(&at, record->headers, record->headers_len);

    hub->queued_bytes += size;
    return payload;
}

void mqtt_payload_unref(struct hub *hub, struct payload *payload)
{
    if (--payload->refs == 0) {
        hub->queued_bytes -= payload->size;
        free(payload);
    }
}

static size_t parcel_size(const struct parcel *parcel)
{
    return sizeof *parcel + parcel->id_count * sizeof *parcel->subscription_ids;
}

bool mqtt_outbox_has_room(const struct subscriber *subscriber, size_t size)
{
    const struct hub *hub = subscriber->hub;

    /* Half of the memory is left to the connections that take their messages. */
    if (hub->queued_bytes >= hub->queued_bytes_max / (subscriber->is_blocked ? 2 : 1)) {
        return false;
    }
    return subscriber->queued_bytes == 0 || subscriber->queued_bytes + size <= OUTBOX_BYTES_MAX;
}

void mqtt_outbox_add(struct subscriber *subscriber, struct parcel *parcel)
{
    if (TAILQ_EMPTY(&subscriber->queued) && !subscriber->is_blocked) {
        subscriber->conn->wake(subscriber->conn);
    }

    TAILQ_INSERT_TAIL(&subscriber->queued, parcel, node);
    parcel->cursor->parcel_count++;
    parcel->payload->refs++;
    subscriber->queued_bytes += parcel->payload->size;
    subscriber->hub->queued_bytes += parcel_size(parcel);
}

void mqtt_outbox_take(struct subscriber *subscriber, struct parcel *parcel)
{
    TAILQ_REMOVE(&subscriber->queued, parcel, node);
    subscriber->queued_bytes -= parcel->payload->size;
    subscriber->hub->queued_bytes -= parcel_size(parcel);
    mqtt_payload_unref(subscriber->hub, parcel->payload);
    parcel->payload = NULL;
}

void mqtt_outbox_rewind(struct subscriber *subscriber)
{
    for (struct parcel *parcel = TAILQ_LAST(&subscriber->queued, parcels), *before; parcel != NULL;
         parcel = before) {
        before = TAILQ_PREV(parcel, parcels, node);
        mqtt_outbox_take(subscriber, parcel);
        mqtt_cursor_park(subscriber, parcel->cursor->lane, parcel->place)->parcel_count--;
        free(parcel);
    }
}

static bool is_of(const struct cursor *cursor, const struct topic *topic)
{
    return cursor != NULL && cursor->lane->topic == topic;
}

void mqtt_outbox_forget(struct subscriber *subscriber, const struct topic *topic)
{
    struct parcel *parcel, *next;

    for (parcel = TAILQ_FIRST(&subscriber->queued); parcel != NULL; parcel = next) {
        next = TAILQ_NEXT(parcel, node);
        if (is_of(parcel->cursor, topic)) {
            mqtt_outbox_take(subscriber, parcel);
            free(parcel);
        }
    }

    /* The client still owes a PUBACK for these. */
    TAILQ_FOREACH (parcel, &subscriber->sent, node) {
        parcel->cursor = is_of(parcel->cursor, topic) ? NULL : parcel->cursor;
    }

    for (int32_t i = 0; i < topic->partition_count && subscriber->cursors.count > 0; i++) {
        struct cursor *cursor = mqtt_cursor_find(subscriber, topic->lanes[i]);
        if (cursor != NULL) {
            mqtt_cursor_free(cursor);
        }
    }
}

bool mqtt_outboxes_make_room(struct hub *hub)
{
    struct subscriber *subscriber;

    if (hub->queued_bytes >= hub->queued_bytes_max) {
        LIST_FOREACH(subscriber, &hub->subscribers, in_hub)
        {
            if (subscriber->is_blocked) {
                mqtt_outbox_rewind(subscriber);
            }
        }
    }
    return hub->queued_bytes < hub->queued_bytes_max;
}
