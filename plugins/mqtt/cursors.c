/* cursors.c -- how far a subscriber has got in a partition, and which records it gets. */
#include "hub.h"

#include "streamit/minmax.h"

enum {
    SHORT_NAME_BYTES = 512,
    /* A message with the expiry 0 is for those who are there. It must first be synced and read. */
    AT_ONCE_MS = 5000
};

static struct bytes key_of(const struct lane *lane)
{
    return (struct bytes){(const uint8_t *)&lane->number, sizeof lane->number};
}

struct cursor *mqtt_cursor_find(const struct subscriber *subscriber, const struct lane *lane)
{
    return lane != NULL ? mqtt_index_find(&subscriber->cursors, key_of(lane)) : NULL;
}

static void cursor_unlink(struct cursor *cursor)
{
    if (cursor->reader != NULL || cursor->is_waiting) {
        LIST_REMOVE(cursor, node);
    } else {
        cursor->subscriber->parked_count--;
    }
    cursor->reader = NULL;
    cursor->is_waiting = false;
}

struct cursor *mqtt_cursor_park(struct subscriber *subscriber, struct lane *lane, struct place from)
{
    struct cursor *cursor = mqtt_cursor_find(subscriber, lane);

    if (cursor != NULL) {
        cursor_unlink(cursor);
    } else {
        cursor = sti_xcalloc(1, sizeof *cursor);
        cursor->lane = lane;
        cursor->key = key_of(lane);
        cursor->subscriber = subscriber;
        mqtt_index_add(&subscriber->cursors, &cursor->key);
    }

    cursor->from = from;
    subscriber->parked_count++;
    return cursor;
}

void mqtt_cursor_move(struct cursor *cursor, struct log_reader *reader)
{
    cursor_unlink(cursor);
    cursor->reader = reader;
    cursor->is_waiting = reader == NULL;

    if (reader == NULL) {
        LIST_INSERT_HEAD(&cursor->lane->waiting, cursor, node);
    } else {
        LIST_INSERT_HEAD(&reader->riders, cursor, node);
        cursor->has_read_back |= reader != &cursor->lane->live;
    }
}

void mqtt_cursor_free(struct cursor *cursor)
{
    cursor_unlink(cursor);
    cursor->subscriber->start_count -= cursor->start_count;
    cursor->subscriber->has_stale_watches |= cursor->flags != 0;
    mqtt_index_drop(&cursor->subscriber->cursors, cursor->key);
    free(cursor->starts);
    free(cursor);
}

void mqtt_cursor_trim(struct cursor *cursor)
{
    const struct log_reader *live = &cursor->lane->live;

    if (cursor->parcel_count == 0 && cursor->reader == live &&
        !place_has_passed(cursor->from, live->place)) {
        if (cursor->has_read_back) {
            mqtt_session_save_later(cursor->subscriber);
        }
        mqtt_cursor_free(cursor);
    }
}

void mqtt_cursor_add_start(struct cursor *cursor, struct start start)
{
    const struct start *last =
        cursor->start_count > 0 ? &cursor->starts[cursor->start_count - 1] : NULL;

    if (last == NULL || last->place.offset != start.place.offset) {
        cursor->starts = sti_xrealloc(cursor->starts, (cursor->start_count + 1) * sizeof start);
        cursor->starts[cursor->start_count++] = start;
        cursor->subscriber->start_count++;
    }
}

void mqtt_cursor_remap(struct cursor *cursor, uint8_t flags)
{
    if (cursor->flags == 0) {
        cursor->flags = flags | PLACE_REMAPPED;
        cursor->lane->has_remapped = true;
    }
}

void mqtt_cursors_resume(struct subscriber *subscriber)
{
    if (subscriber->is_blocked || subscriber->queued_bytes > OUTBOX_BYTES_MAX / 2) {
        return;
    }

    for (size_t i = subscriber->cursors.count; i > 0 && subscriber->parked_count > 0; i--) {
        struct cursor *cursor = mqtt_index_at(&subscriber->cursors, i - 1);
        if (cursor->reader == NULL && !cursor->is_waiting) {
            mqtt_lane_enter(subscriber->hub, cursor);
        }
    }
}

/* The oldest parcel of each cursor is seen last. */
static void settle_at_parcels(struct parcels *parcels)
{
    struct parcel *parcel;

    TAILQ_FOREACH_REVERSE(parcel, parcels, parcels, node)
    {
        if (parcel->cursor != NULL) {
            parcel->cursor->settled = parcel->place;
        }
    }
}

void mqtt_cursors_settle(struct subscriber *subscriber)
{
    for (size_t i = 0; i < subscriber->cursors.count; i++) {
        struct cursor *cursor = mqtt_index_at(&subscriber->cursors, i);
        cursor->settled = cursor->reader != NULL ? place_later(cursor->from, cursor->reader->place)
                                                 : cursor->from;
    }
    settle_at_parcels(&subscriber->queued);
    settle_at_parcels(&subscriber->sent);

    /* A start that lies behind has done its work. */
    for (size_t i = 0; i < subscriber->cursors.count; i++) {
        struct cursor *cursor = mqtt_index_at(&subscriber->cursors, i);
        uint32_t passed = 0;

        while (passed < cursor->start_count &&
               !place_has_passed(cursor->starts[passed].place, cursor->settled)) {
            passed++;
        }
        if (passed > 0) {
            cursor->start_count -= passed;
            subscriber->start_count -= passed;
            memmove(cursor->starts, cursor->starts + passed,
                    cursor->start_count * sizeof(struct start));
        }
    }
}

/* ---- records --------------------------------------------------------------------------------- */

struct dispatch {
    struct hub *hub;
    struct log_reader *reader;
    const struct sti_record *record;
    struct place place;
    struct bytes name;
    uint8_t flags; /* of the cursors that get the record under this name; 0: all */
    struct marks marks;
    struct payload *payload;     /* NULL until somebody gets the record */
    struct subscriber *matching; /* each of them has its `matches` */
};

static void filter_collect(void *arg, struct filter *filter)
{
    struct dispatch *dispatch = arg;
    struct subscriber *subscriber = filter->subscriber;

    if (subscriber->matches == NULL) {
        subscriber->next_match = dispatch->matching;
        dispatch->matching = subscriber;
    }
    filter->next_match = subscriber->matches;
    subscriber->matches = filter;
}

static bool filter_wants(const struct dispatch *dispatch, const struct filter *filter,
                         const struct cursor *cursor)
{
    if (mqtt_filter_is_own(filter, dispatch->marks.origin)) {
        return false;
    }

    for (uint32_t i = cursor != NULL ? cursor->start_count : 0; i > 0; i--) {
        if (cursor->starts[i - 1].serial <= filter->serial) {
            return !place_has_passed(cursor->starts[i - 1].place, dispatch->place);
        }
    }
    return true;
}

static int64_t online_offset_of(const struct cursor *cursor)
{
    return cursor->online_offset >= 0 ? cursor->online_offset : cursor->lane->first_offset;
}

/* Make one parcel for all matching filters, without its payload. @return NULL if none wants it */
static struct parcel *parcel_new(const struct dispatch *dispatch, const struct filter *matches,
                                 const struct cursor *cursor)
{
    struct parcel *parcel = NULL;
    size_t id_count = 0;

    for (const struct filter *filter = matches; filter != NULL; filter = filter->next_match) {
        id_count += filter->subscription_id != 0 ? 1 : 0;
    }

    for (const struct filter *filter = matches; filter != NULL; filter = filter->next_match) {
        if (!filter_wants(dispatch, filter, cursor)) {
            continue;
        }

        if (parcel == NULL) {
            parcel = sti_xcalloc(1, sizeof *parcel + id_count * sizeof *parcel->subscription_ids);
            parcel->place = dispatch->place;
        }
        if ((filter->options & OPTION_QOS) > 0 && !dispatch->marks.is_qos_0) {
            parcel->flags |= PUBLISH_QOS_1;
        }
        if ((filter->options & RETAIN_AS_PUBLISHED) && dispatch->marks.retain) {
            parcel->flags |= PUBLISH_RETAIN;
        }
        if (filter->subscription_id != 0) {
            parcel->subscription_ids[parcel->id_count++] = filter->subscription_id;
        }
    }

    /* QoS 0 is not kept for a client that is offline. */
    if (parcel != NULL && cursor != NULL && !(parcel->flags & PUBLISH_QOS_1) &&
        dispatch->place.offset < online_offset_of(cursor)) {
        free(parcel);
        return NULL;
    }
    return parcel;
}

/* @return true if the subscriber wants the record, also if it has no room for it now */
static bool offer(struct dispatch *dispatch, struct subscriber *subscriber)
{
    struct lane *lane = dispatch->reader->lane;
    struct cursor *cursor = mqtt_cursor_find(subscriber, lane);

    bool is_next =
        cursor != NULL
            ? cursor->reader == dispatch->reader && !place_has_passed(cursor->from, dispatch->place)
            : dispatch->reader == &lane->live &&
                  mqtt_index_find(&subscriber->watches, lane->topic->key) != NULL;
    if (dispatch->flags != 0 && (cursor == NULL || cursor->flags != dispatch->flags)) {
        return false;
    }
    if (cursor != NULL && cursor->since_ms > dispatch->record->timestamp && cursor->since_ms != 0 &&
        dispatch->place.offset < online_offset_of(cursor)) {
        return false;
    }

    struct parcel *parcel = is_next ? parcel_new(dispatch, subscriber->matches, cursor) : NULL;
    if (parcel == NULL) {
        return false;
    }

    bool has_room = mqtt_outbox_has_room(subscriber, dispatch->record->value_len);
    if (has_room && dispatch->payload == NULL) {
        dispatch->payload = mqtt_payload_new(dispatch->hub, dispatch->name, dispatch->record);
    }
    if (!has_room || dispatch->payload == NULL) {
        free(parcel);
        (void)mqtt_cursor_park(subscriber, lane, dispatch->place);
        subscriber->conn->wake(subscriber->conn);
        return true;
    }

    if (cursor == NULL) {
        cursor = mqtt_cursor_park(subscriber, lane, dispatch->place);
        mqtt_cursor_move(cursor, dispatch->reader);
    }
    cursor->from = (struct place){dispatch->place.offset + 1, dispatch->place.epoch};
    parcel->cursor = cursor;
    parcel->payload = dispatch->payload;
    parcel->payload->expires_ms = dispatch->marks.expires_ms;
    mqtt_outbox_add(subscriber, parcel);
    return true;
}

/* Offer a record under one name, which may have no bytes. */
static bool name_offer(struct dispatch dispatch, struct bytes name, uint8_t flags)
{
    const struct sti_record *record = dispatch.record;
    bool is_wanted = false;

    dispatch.name = name;
    dispatch.flags = flags;
    if (name.len > 0) {
        mqtt_tree_match(&dispatch.hub->tree, name, filter_collect, &dispatch);
    }
    if (dispatch.matching == NULL) {
        return false;
    }

    dispatch.marks = mqtt_marks_of(record);
    if (dispatch.marks.expires_ms == record->timestamp &&
        dispatch.reader == &dispatch.reader->lane->live) {
        dispatch.marks.expires_ms = MIN(record->timestamp, INT64_MAX - AT_ONCE_MS) + AT_ONCE_MS;
    }
    for (struct subscriber *at = dispatch.matching; at != NULL; at = at->next_match) {
        is_wanted |= offer(&dispatch, at);
        at->matches = NULL;
    }

    if (dispatch.payload != NULL) {
        mqtt_payload_unref(dispatch.hub, dispatch.payload);
    }
    return is_wanted;
}

bool mqtt_cursors_dispatch(struct hub *hub, struct log_reader *reader,
                           const struct sti_record *record, int32_t epoch)
{
    const struct dispatch dispatch = {
        .hub = hub, .reader = reader, .record = record, .place = {record->offset, epoch}};
    const struct bytes key = {record->key_len <= UINT16_MAX ? record->key : NULL, record->key_len};
    const char *topic = reader->lane->topic->name;
    size_t name_size = TOPIC_SIZE + (key.data != NULL ? key.len : 0);
    uint8_t short_room[SHORT_NAME_BYTES];
    uint8_t *room = name_size <= sizeof short_room ? short_room : sti_xmalloc(name_size);

    bool is_wanted = name_offer(dispatch, mqtt_name_of_record(hub->mapping, topic, key, room), 0);
    if (reader->lane->has_remapped && reader != &reader->lane->live) {
        is_wanted |=
            name_offer(dispatch, mqtt_name_of_key(topic, key, false, room), PLACE_REMAPPED);
        is_wanted |= name_offer(dispatch, mqtt_name_of_key(topic, key, true, room),
                                PLACE_REMAPPED | PLACE_WHOLE_NAMES);
    }

    if (room != short_room) {
        free(room);
    }
    return is_wanted;
}
