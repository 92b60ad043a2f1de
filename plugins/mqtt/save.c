/* save.c -- turns a subscriber into a stored session, and back, and decides when that is written.
 *
 * A session is written when a connection takes it over or ends, when its filters or its packet IDs
 * of QoS 2 change, and a moment after a PUBACK. Records that it does not want move its places too,
 * but a write for each session would wear a memory card. So the node writes one rare *checkpoint*
 * with the places of its live readers, which holds for the sessions that are stored as caught up.
 * Those that are no longer caught up are written before it.
 */
#include <inttypes.h>

#include "hub.h"
#include "streamit/minmax.h"

enum {
    SAVE_BYTES_PER_S = 2048, /* a larger session waits longer for a write of its places */
    SAVE_DELAY_MAX_S = 30,
    ENDED_S = 60, /* longer than a former owner tries a write */
    CHECKPOINT_S = 600,
    CHECKPOINT_RECORDS = 100000, /* make a checkpoint due earlier */
    CHECKPOINT_MIN_S = 5,
    CHECKPOINT_EXPIRY_S = 90 * 86400, /* without it, its sessions only read more */
    REFRESH_S = 86400,                /* tells the other nodes that a connection still lasts */
    CHECKPOINT_KEY_SIZE = 18
};

/* ---- writing --------------------------------------------------------------------------------- */

static struct saved_place *place_add(struct saved *saved, const struct lane *lane, uint32_t serial,
                                     struct place place)
{
    size_t count = saved->place_count++;

    /* The capacity is the next power of two. */
    if ((count & (count - 1)) == 0) {
        saved->places = sti_xrealloc(saved->places, MAX(2 * count, 1) * sizeof *saved->places);
    }
    saved->places[count] = (struct saved_place){.topic_id = lane->topic->id,
                                                .partition = lane->partition,
                                                .serial = serial,
                                                .place = place};
    return &saved->places[count];
}

static void places_collect(struct subscriber *subscriber, struct saved *saved)
{
    mqtt_cursors_settle(subscriber);

    for (size_t i = 0; i < subscriber->watches.count; i++) {
        const struct topic *topic = mqtt_index_at(&subscriber->watches, i);
        uint8_t flags = mqtt_keys_are_whole_names(subscriber->hub->mapping, topic->name)
                            ? PLACE_WHOLE_NAMES
                            : 0;

        for (int32_t partition = 0; partition < topic->partition_count; partition++) {
            const struct lane *lane = topic->lanes[partition];
            const struct cursor *cursor = mqtt_cursor_find(subscriber, lane);

            struct saved_place *place =
                place_add(saved, lane, 0, cursor != NULL ? cursor->settled : lane->live.place);
            place->flags = cursor != NULL && cursor->flags != 0 ? cursor->flags : flags;
            place->since_ms = cursor != NULL ? cursor->since_ms : 0;
            for (uint32_t k = 0; cursor != NULL && k < cursor->start_count; k++) {
                (void)place_add(saved, lane, cursor->starts[k].serial, cursor->starts[k].place);
            }
        }
    }
}

/* Only such a session needs its places: QoS 0 is not kept for a client that is offline. */
static bool has_qos_1(const struct saved *saved)
{
    for (size_t i = 0; i < saved->filter_count; i++) {
        if ((saved->filters[i].options & OPTION_QOS) > 0) {
            return true;
        }
    }
    return false;
}

static void filters_collect(const struct subscriber *subscriber, struct saved *saved)
{
    saved->filters = sti_xcalloc(subscriber->filters.count, sizeof *saved->filters);
    for (size_t i = 0; i < subscriber->filters.count; i++) {
        const struct filter *filter = mqtt_index_at(&subscriber->filters, i);
        if (filter->branch != NULL) {
            saved->filters[saved->filter_count++] = (struct saved_filter){
                filter->text, filter->serial, filter->subscription_id,
                filter->options | (filter->owes_retained ? OWES_RETAINED : 0)};
        }
    }
}

/* A message that is sent again has its first packet ID, and the flag DUP (section 4.4). */
static void in_flight_collect(const struct subscriber *subscriber, struct saved *saved)
{
    const struct parcel *parcel;

    saved->packet_id = subscriber->packet_id;
    saved->in_flight = subscriber->repeat_count;
    TAILQ_FOREACH_REVERSE(parcel, &subscriber->sent, parcels, node)
    {
        if (parcel->cursor != NULL) {
            saved->packet_id = (uint16_t)(parcel->packet_id - 1);
            saved->in_flight++;
        }
    }
}

static bool needs_storing(const struct subscriber *subscriber)
{
    return subscriber->expiry_s > 0 &&
           (subscriber->filters.count > 0 || subscriber->received_count > 0 ||
            subscriber->has_delayed_will);
}

/* True unless the ledger has got a newer session since the connection began, which then ends. */
static bool is_newest(struct subscriber *subscriber)
{
    const struct stored *stored = mqtt_ledger_find(subscriber->hub, subscriber->key);

    if (stored != NULL && !generation_equals(stored->generation, subscriber->seen)) {
        atomic_store(&subscriber->is_replaced, true);
        subscriber->conn->wake(subscriber->conn);
    }
    return !atomic_load(&subscriber->is_replaced);
}

/* Make a subscriber the owner of its stored session, if it needs one. @return false if it has none */
static bool claim(struct subscriber *subscriber, bool has_state)
{
    struct hub *hub = subscriber->hub;

    if (subscriber->stored != NULL) {
        return has_state || !(subscriber->stored->head.flags & SAVED_ENDED);
    }
    if (!subscriber->is_verified || !is_newest(subscriber)) {
        return false;
    }

    const struct stored *old = mqtt_ledger_find(hub, subscriber->key);
    bool is_new = old == NULL || (old->head.flags & SAVED_ENDED);
    if (is_new && !has_state) {
        return false;
    }

    /* A SUBSCRIBE has checked the limit. Packet IDs and a will go without the ledger if they must. */
    if (is_new && subscriber->filters.count == 0 &&
        (mqtt_ledger_cannot_write(hub) ||
         !mqtt_budget_admits(&hub->ledger.budget, subscriber_user(subscriber),
                             mqtt_ledger_cost(subscriber->key.len, 0)))) {
        return false;
    }

    subscriber->stored = mqtt_ledger_claim(hub, subscriber->key);
    subscriber->stored->owner = subscriber;
    subscriber->seen = subscriber->stored->generation;
    return true;
}

uint64_t mqtt_session_save(struct subscriber *subscriber, bool is_connected)
{
    struct hub *hub = subscriber->hub;
    struct saved saved = {.head = {.flags = SAVED_ENDED, .expiry_s = ENDED_S}};
    bool has_state = needs_storing(subscriber);

    subscriber->save_us = 0;
    if (!claim(subscriber, has_state)) {
        return 0;
    }

    struct stored *stored = subscriber->stored;
    if (has_state) {
        saved.head = (struct saved_head){.flags = is_connected ? SAVED_CONNECTED : 0,
                                         .expiry_s = subscriber->expiry_s};
        saved.known_index = hub->known_index;
        saved.mapping_hash = hub->mapping_hash;
        saved.origin = bytes_of(subscriber->origin);
        saved.received = subscriber->received;
        saved.received_count = subscriber->received_count;
        in_flight_collect(subscriber, &saved);
        filters_collect(subscriber, &saved);
        if (has_qos_1(&saved)) {
            places_collect(subscriber, &saved);
        }

        /* Until the topic has this generation, the node cannot know that it still serves it. */
        if (is_connected && subscriber->cursors.count == 0 &&
            generation_equals(stored->logged, stored->generation)) {
            saved.head.flags |= SAVED_CAUGHT_UP;
        }
    }

    subscriber->saved_us = sti_now_us(hub->host);
    subscriber->has_saved_debt = subscriber->owes_retained;
    subscriber->has_places = has_qos_1(&saved);
    uint64_t ticket = mqtt_ledger_put(hub, stored, &saved);

    saved.received = NULL;
    mqtt_saved_fini(&saved);
    return ticket;
}

void mqtt_session_save_later(struct subscriber *subscriber)
{
    if (subscriber->stored != NULL && subscriber->has_places && subscriber->save_us == 0) {
        uint64_t delay_s = MIN(subscriber->stored->value.len / SAVE_BYTES_PER_S, SAVE_DELAY_MAX_S);
        subscriber->save_us = sti_now_us(subscriber->hub->host) + delay_s * SECOND_US;
    }
}

/* ---- the checkpoint -------------------------------------------------------------------------- */

static struct bytes checkpoint_key(uint64_t writer, char room[CHECKPOINT_KEY_SIZE])
{
    room[0] = '\0';
    (void)snprintf(room + 1, CHECKPOINT_KEY_SIZE - 1, "%016" PRIx64, writer);
    return (struct bytes){(const uint8_t *)room, CHECKPOINT_KEY_SIZE - 1};
}

/* Make the stored sessions say truly whether they have caught up, and note the live places. */
static void checkpoint_begin(struct hub *hub)
{
    struct saved saved = {.head = {.flags = SAVED_CHECKPOINT, .expiry_s = CHECKPOINT_EXPIRY_S}};
    uint64_t stamp = ++hub->clock;
    struct subscriber *subscriber;

    LIST_FOREACH(subscriber, &hub->subscribers, in_hub)
    {
        if (subscriber->stored == NULL || !subscriber->has_places) {
            continue;
        }

        bool has_caught_up = subscriber->cursors.count == 0;
        if (!has_caught_up || !(subscriber->stored->head.flags & SAVED_CAUGHT_UP)) {
            (void)mqtt_session_save(subscriber, true);
        }

        for (size_t i = 0; has_caught_up && i < subscriber->watches.count; i++) {
            struct topic *topic = mqtt_index_at(&subscriber->watches, i);
            for (int32_t k = 0; topic->stamp != stamp && k < topic->partition_count; k++) {
                (void)place_add(&saved, topic->lanes[k], 0, topic->lanes[k]->live.place);
            }
            topic->stamp = stamp;
        }
    }

    if (saved.place_count > 0) {
        hub->checkpoint = mqtt_saved_encode(&saved);
        hub->checkpoint_ticket = hub->ledger.last_ticket;
    }
    hub->checkpoint_us = hub->now_us;
    hub->read_count = 0;
    mqtt_saved_fini(&saved);
}

static void checkpoint_write(struct hub *hub)
{
    char room[CHECKPOINT_KEY_SIZE];
    const struct bytes key = checkpoint_key(hub->ledger.writer, room);
    struct stored *stored = mqtt_ledger_find(hub, key);
    struct saved saved;

    (void)mqtt_saved_decode(
        (struct bytes){(const uint8_t *)hub->checkpoint.data, hub->checkpoint.len}, &saved);
    (void)mqtt_ledger_put(hub, stored != NULL ? stored : mqtt_ledger_claim(hub, key), &saved);

    mqtt_saved_fini(&saved);
    free(hub->checkpoint.data);
    hub->checkpoint = (struct sti_string){0};
}

void mqtt_sessions_tick(struct hub *hub)
{
    bool has_peers = mqtt_hub_has_peers(hub);
    struct subscriber *subscriber;

    LIST_FOREACH(subscriber, &hub->subscribers, in_hub)
    {
        bool is_due = subscriber->save_us != 0 && subscriber->save_us <= hub->now_us;
        bool is_old = has_peers && subscriber->saved_us + REFRESH_S * SECOND_US <= hub->now_us;
        if (subscriber->stored != NULL && (is_due || is_old)) {
            (void)mqtt_session_save(subscriber, true);
        }
    }

    uint64_t interval_s = hub->read_count >= CHECKPOINT_RECORDS ? CHECKPOINT_MIN_S : CHECKPOINT_S;
    if (hub->checkpoint.data == NULL && hub->read_count > 0 &&
        hub->now_us >= hub->checkpoint_us + interval_s * SECOND_US) {
        checkpoint_begin(hub);
    }
    if (hub->checkpoint.data != NULL && hub->ledger.written_ticket >= hub->checkpoint_ticket) {
        checkpoint_write(hub);
    }
}

/* ---- restoring ------------------------------------------------------------------------------- */

/* The lane of a place, if the subscriber watches it. */
static struct lane *lane_of(const struct subscriber *subscriber, const struct saved_place *place)
{
    const struct topic *topic = mqtt_topic_by_id(subscriber->hub, place->topic_id);

    if (topic == NULL || place->partition >= topic->partition_count ||
        mqtt_index_find(&subscriber->watches, topic->key) == NULL) {
        return NULL;
    }
    return topic->lanes[place->partition];
}

static void places_restore(struct subscriber *subscriber, const struct saved *saved)
{
    const struct topic *last = NULL;

    for (size_t i = 0; i < saved->place_count; i++) {
        const struct saved_place *place = &saved->places[i];
        struct lane *lane = lane_of(subscriber, place);
        if (lane == NULL) {
            continue;
        }

        /* Partitions that were added since have no place. */
        for (int32_t k = 0; lane->topic != last && k < lane->topic->partition_count; k++) {
            (void)mqtt_cursor_park(subscriber, lane->topic->lanes[k], (struct place){0, -1});
        }
        last = lane->topic;

        struct cursor *cursor = mqtt_cursor_find(subscriber, lane);
        if (cursor != NULL && place->serial != 0) {
            mqtt_cursor_add_start(cursor, (struct start){place->serial, place->place});
        } else if (cursor != NULL && place->place.offset >= 0) {
            cursor->from = place->place;
            cursor->since_ms = place->since_ms;
            if ((place->flags & PLACE_REMAPPED) ||
                saved->mapping_hash != subscriber->hub->mapping_hash) {
                mqtt_cursor_remap(cursor, place->flags);
            }
        } else if (cursor != NULL) {
            mqtt_cursor_free(cursor);
        }
    }
}

static void checkpoint_apply(struct subscriber *subscriber, uint64_t writer)
{
    char room[CHECKPOINT_KEY_SIZE];
    const struct stored *stored = mqtt_ledger_find(subscriber->hub, checkpoint_key(writer, room));
    struct saved saved = {0};

    if (stored != NULL && mqtt_saved_decode(stored->value, &saved)) {
        for (size_t i = 0; i < saved.place_count; i++) {
            struct cursor *cursor =
                mqtt_cursor_find(subscriber, lane_of(subscriber, &saved.places[i]));
            if (cursor != NULL) {
                cursor->from = place_later(cursor->from, saved.places[i].place);
            }
        }
    }
    mqtt_saved_fini(&saved);
}

static void filters_restore(struct subscriber *subscriber, const struct saved *saved)
{
    for (size_t i = 0; i < saved->filter_count; i++) {
        const struct saved_filter *from = &saved->filters[i];
        if (mqtt_index_find(&subscriber->filters, from->text) != NULL) {
            continue;
        }

        struct filter *filter = mqtt_filter_new(subscriber, from->text);
        filter->serial = from->serial;
        filter->subscription_id = from->subscription_id;
        filter->options = from->options & (uint8_t)~OPTIONS_RESERVED;
        filter->wants_retained = filter->owes_retained = (from->options & OWES_RETAINED) != 0;
        subscriber->owes_retained |= filter->owes_retained;
        mqtt_tree_add(&subscriber->hub->tree, filter);
        subscriber->serial = MAX(subscriber->serial, from->serial);
    }

    /* A topic can have a backlog also if the mapping or the rights have changed. */
    for (size_t i = 0; i < saved->place_count; i++) {
        struct topic *topic = mqtt_topic_by_id(subscriber->hub, saved->places[i].topic_id);
        if (topic != NULL) {
            mqtt_watch_add(subscriber, topic);
        }
        subscriber->serial = MAX(subscriber->serial, saved->places[i].serial);
    }
}

void mqtt_session_restore(struct subscriber *subscriber, const struct saved *saved, uint64_t writer)
{
    filters_restore(subscriber, saved);
    places_restore(subscriber, saved);
    if (has_qos_1(saved)) {
        mqtt_watches_update(subscriber, saved->known_index, MAX(saved->head.written_ms, 1));
    } else {
        mqtt_watches_update(subscriber, UINT64_MAX, 0);
    }
    if (saved->head.flags & SAVED_CAUGHT_UP) {
        checkpoint_apply(subscriber, writer);
    }

    for (size_t i = 0; i < subscriber->cursors.count; i++) {
        struct cursor *cursor = mqtt_index_at(&subscriber->cursors, i);
        cursor->online_offset = cursor->lane->live.place.offset;
    }

    subscriber->packet_id = saved->packet_id;
    subscriber->repeat_count = (uint16_t)MIN(saved->in_flight, IN_FLIGHT_MAX);
    if (saved->origin.len == RANDOM_ID_SIZE - 1) {
        memcpy(subscriber->origin, saved->origin.data, saved->origin.len);
    }
}
