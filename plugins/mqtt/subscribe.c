/* subscribe.c -- SUBSCRIBE and UNSUBSCRIBE.
 *
 *     sync the lanes --> add the filters --> sync the retained messages --> write the session --> SUBACK
 *
 * The first sync makes a filter begin after all that was acknowledged before it. The second follows
 * it, so a retained message that was acknowledged is in the store or among the records, or in both.
 * Input waits during both of them, but not for the write.
 */
#include "session.h"

#include "streamit/minmax.h"

enum {
    FILTER_LEN_SUM_MAX = 512 << 10, /* of a connection, so that its session fits a record */
    STARTS_MAX = 8192,              /* likewise */
    STORED_BYTES = 128,             /* about what a session needs besides its key and filters */
    SYNC_WAIT_MS = 5000             /* after this, a client gets what this node has */
};

/* Check the list of a SUBSCRIBE or UNSUBSCRIBE. @return its length; 0 if the session has failed */
static size_t count_filters(struct session *session, struct reader list, bool has_options)
{
    const uint8_t reserved = session->version == MQTT_5 ? OPTIONS_RESERVED : (uint8_t)~OPTION_QOS;
    const uint8_t both = RETAINED_IF_NEW | RETAINED_NEVER;
    size_t count = 0;

    do {
        (void)mqtt_take_text(&list);
        uint8_t options = has_options ? mqtt_take_u8(&list) : 0;
        mqtt_require(&list, !(options & reserved), MALFORMED_PACKET);
        mqtt_require(&list, (options & OPTION_QOS) <= 2 && (options & both) != both,
                     PROTOCOL_ERROR);
        count++;
    } while (list.len > 0 && list.error == SUCCESS);

    if (!mqtt_session_check(session, &list, has_options ? "SUBSCRIBE" : "UNSUBSCRIBE")) {
        return 0;
    }
    if (count > FILTER_LEN_SUM_MAX / STORED_FILTER_BYTES) {
        mqtt_session_fail(session, QUOTA_EXCEEDED, "a packet has too many filters");
        return 0;
    }
    return count;
}

static bool is_granted(const struct result *result)
{
    return result->reason < UNSPECIFIED_ERROR;
}

static void filter_remove(struct session *session, struct filter *filter)
{
    mqtt_replay_forget(session, filter);
    mqtt_filter_free(filter);
}

static void retained_sync_end(struct session *session)
{
    if (session->sync != NULL) {
        session->conn->set_timer(session->conn, 0);
        mqtt_store_release(session->mqtt->store, session->sync);
        session->sync = NULL;
    }
}

/* ---- the request ----------------------------------------------------------------------------- */

static enum mqtt_reason filter_check(const struct session *session, struct bytes text)
{
    if (bytes_begin_with(text, bytes_of("$share/"))) {
        return SHARED_SUBSCRIPTIONS_NOT_SUPPORTED;
    }
    if (text.len > FILTER_LEN_MAX || !mqtt_is_filter(text)) {
        return FILTER_INVALID;
    }
    return mqtt_filter_authorize(&session->subscriber, text);
}

/* @param growth  of the stored session by this SUBSCRIBE so far, which this increases */
static bool has_room(struct subscriber *subscriber, struct bytes text, size_t *growth)
{
    struct hub *hub = subscriber->hub;
    const char *user = subscriber_user(subscriber);
    size_t len = text.len + STORED_FILTER_BYTES;

    if (subscriber->filter_len + len > FILTER_LEN_SUM_MAX || subscriber->start_count > STARTS_MAX) {
        sti_limit_reached(hub->host, "the filters of an MQTT client", user);
        return false;
    }
    if (!mqtt_budget_admits(&hub->subscription_budget, user, mqtt_tree_cost(text)) ||
        (subscriber->expiry_s > 0 &&
         !mqtt_budget_admits(&hub->ledger.budget, user, *growth + len))) {
        return false;
    }

    *growth += len;
    return true;
}

/* Make the filters that are new. They match nothing yet. */
static void filters_add(struct subscriber *subscriber, struct reply *suback)
{
    size_t growth =
        subscriber->filters.count == 0 ? mqtt_ledger_cost(subscriber->key.len, STORED_BYTES) : 0;

    for (size_t i = 0; i < suback->count; i++) {
        struct result *result = &suback->results[i];
        if (!is_granted(result) || mqtt_index_find(&subscriber->filters, result->text) != NULL) {
            continue;
        }

        if (has_room(subscriber, result->text, &growth)) {
            (void)mqtt_filter_new(subscriber, result->text);
            result->is_new = true;
        } else {
            result->reason = QUOTA_EXCEEDED;
        }
    }
}

void mqtt_handle_subscribe(struct session *session, struct reader body)
{
    struct subscriber *subscriber = &session->subscriber;
    uint16_t packet_id = mqtt_take_packet_id(&body);
    const struct bytes properties =
        mqtt_take_properties(&body, session->version, PROPERTY_BIT(SUBSCRIPTION_ID));
    struct property id;

    size_t count = count_filters(session, body, true);
    if (count == 0) {
        return;
    }

    retained_sync_end(session); /* that of a restored session is too old for these filters */

    struct reply *suback = session->suback = mqtt_reply_new(SUBACK, packet_id, count, body.len);
    body.data = memcpy(suback->results + count, body.data, body.len);
    (void)mqtt_find_property(properties, SUBSCRIPTION_ID, &id);
    suback->subscription_id = id.number;

    bool has_any = false;
    for (size_t i = 0; i < count; i++) {
        struct result *result = &suback->results[i];

        result->text = mqtt_take_text(&body);
        result->options =
            mqtt_take_u8(&body) | (session->is_bridge ? NO_LOCAL | RETAIN_AS_PUBLISHED : 0);
        if ((result->options & OPTION_QOS) > 1) {
            result->options = (uint8_t)((result->options & ~OPTION_QOS) | 1);
        }

        /* The code for a filter that is granted is its QoS. */
        enum mqtt_reason reason = filter_check(session, result->text);
        result->reason = reason == SUCCESS ? result->options & OPTION_QOS : (uint8_t)reason;
        has_any |= reason == SUCCESS;
    }

    pthread_mutex_lock(&subscriber->hub->mu);
    if (has_any) {
        mqtt_topics_refresh(subscriber->hub);
        filters_add(subscriber, suback);
    }
    session->lane_sync = ++subscriber->hub->clock;
    pthread_mutex_unlock(&subscriber->hub->mu);
}

/* ---- its steps ------------------------------------------------------------------------------- */

static void result_refuse(struct session *session, struct result *result)
{
    struct filter *filter = mqtt_index_find(&session->subscriber.filters, result->text);

    if (result->is_new && filter != NULL) {
        filter_remove(session, filter);
    }
    result->is_new = false;
    result->reason = UNSPECIFIED_ERROR;
}

/* @return true if the new filters can begin, or are refused */
static bool lanes_sync(struct session *session)
{
    struct subscriber *subscriber = &session->subscriber;
    const struct hub *hub = subscriber->hub;
    bool is_stored = subscriber->expiry_s > 0, is_unverified = session->ledger_sync != 0;
    bool is_away = is_unverified ? mqtt_ledger_cannot_read(hub) : mqtt_ledger_cannot_write(hub);
    bool is_done = true;

    for (size_t i = 0; i < session->suback->count; i++) {
        struct result *result = &session->suback->results[i];
        if (!result->is_new) {
            continue;
        }

        /* The refusal of an earlier SUBSCRIBE can have removed it. */
        struct filter *filter = mqtt_index_find(&subscriber->filters, result->text);
        int rc = filter == NULL || (is_stored && is_away)
                     ? STI_E_UNAVAILABLE
                     : mqtt_filter_sync(filter, session->lane_sync);
        if (rc == STI_E_UNAVAILABLE) {
            result_refuse(session, result);
        } else if (rc != STI_OK || (is_stored && is_unverified)) {
            is_done = false;
        }
    }
    return is_done;
}

/* Give a filter its options, and let a new one begin. @return true if that changes the session */
static bool filter_grant(struct session *session, struct filter *filter,
                         const struct result *result)
{
    struct subscriber *subscriber = &session->subscriber;
    bool is_new = filter->branch == NULL;
    bool changes = is_new || filter->options != result->options ||
                   filter->subscription_id != session->suback->subscription_id;

    filter->options = result->options;
    filter->subscription_id = session->suback->subscription_id;
    if (is_new) {
        filter->serial = subscriber->serial + 1;
        mqtt_tree_add(&subscriber->hub->tree, filter);
    }

    if (!(filter->options & RETAINED_NEVER) && (is_new || !(filter->options & RETAINED_IF_NEW))) {
        session->wants_retained = filter->wants_retained = true;
        filter->owes_retained = (filter->options & OPTION_QOS) > 0;
        subscriber->owes_retained |= filter->owes_retained;
        mqtt_replay_forget(session, filter);
        mqtt_replay_begin(session);
    }
    if ((filter->options & NO_LOCAL) && subscriber->origin[0] == '\0') {
        mqtt_random_id(session, subscriber->origin);
    }
    return changes;
}

/* Where a session is behind, its new filters begin later than the others. */
static void starts_add(struct subscriber *subscriber)
{
    subscriber->serial++;
    for (size_t i = 0; i < subscriber->cursors.count; i++) {
        struct cursor *cursor = mqtt_index_at(&subscriber->cursors, i);
        if (cursor->lane->live.place.offset >= 0) {
            mqtt_cursor_add_start(cursor,
                                  (struct start){subscriber->serial, cursor->lane->live.place});
        }
    }
}

static void filters_grant(struct session *session)
{
    struct subscriber *subscriber = &session->subscriber;
    struct reply *suback = session->suback;
    bool has_new = false, has_changed = false;

    for (size_t i = 0; i < suback->count; i++) {
        struct result *result = &suback->results[i];
        struct filter *filter = mqtt_index_find(&subscriber->filters, result->text);

        if (is_granted(result) && filter == NULL) { /* it is in the packet twice, and was refused */
            result->reason = UNSPECIFIED_ERROR;
        } else if (is_granted(result)) {
            has_new |= result->is_new;
            has_changed |= filter_grant(session, filter, result);
        }
    }

    if (has_new) {
        starts_add(subscriber);
    }
    uint64_t ticket = has_changed ? mqtt_session_save(subscriber, true) : 0;
    if (subscriber->stored != NULL && subscriber->expiry_s > 0) {
        suback->ticket = subscriber->stored->filter_ticket =
            MAX(subscriber->stored->filter_ticket, ticket);
    }
}

/* Begin the sync of the retained messages, or look for its end. @return true if it is over */
static bool retained_sync(struct session *session)
{
    const struct sti_connection *conn = session->conn;
    const struct sti_host *host = session->mqtt->host;
    uint64_t now_us = sti_now_us(host);

    if (session->sync == NULL) {
        session->sync = mqtt_store_sync_new(conn);
        session->wait_until_us = now_us + SYNC_WAIT_MS * UINT64_C(1000);
        mqtt_store_submit(session->mqtt->store, session->sync);
    }

    bool is_done = atomic_load(&session->sync->is_done);
    if (!is_done && now_us < session->wait_until_us) {
        conn->set_timer(conn, (uint32_t)((session->wait_until_us - now_us) / 1000 + 1));
        return false;
    }

    /* A device should get its commands even while the store's partition has no leader. */
    if (!is_done || session->sync->result.code != STI_OK) {
        sti_log(host, STI_LOG_WARN, "mqtt_retained_stale",
                "a subscriber gets the retained messages that this node has, which may be old",
                STI_F_STR("peer", conn->peer), STI_F_STR("principal", conn->principal),
                STI_F_STR("reason",
                          is_done ? session->sync->result.msg : "timed out reading their topic"));
    }
    return true;
}

void mqtt_subscribe_advance(struct session *session)
{
    struct hub *hub = session->subscriber.hub;

    if (session->lane_sync != 0) {
        pthread_mutex_lock(&hub->mu);
        if (lanes_sync(session)) {
            session->lane_sync = 0;
            filters_grant(session);
        } else {
            mqtt_hub_await(&session->subscriber);
        }
        pthread_mutex_unlock(&hub->mu);
    }

    if (session->lane_sync == 0 && (!session->wants_retained || retained_sync(session))) {
        retained_sync_end(session);
        session->wants_retained = false;
        if (session->suback != NULL) {
            mqtt_reply_add(session, session->suback);
        } else { /* a restored session was owed retained messages */
            session->conn->wake(session->conn);
        }
        session->suback = NULL;
    }
}

void mqtt_subscribe_end(struct session *session, struct reply *suback, bool is_stored)
{
    struct subscriber *subscriber = &session->subscriber;

    if (!is_stored) {
        for (size_t i = 0; i < suback->count; i++) {
            if (is_granted(&suback->results[i])) {
                result_refuse(session, &suback->results[i]);
            }
        }
        mqtt_outbox_rewind(subscriber);
        (void)mqtt_session_save(subscriber, true);
    }

    /* Only `woken` may send much. */
    session->conn->wake(session->conn);
}

void mqtt_subscribe_fini(struct session *session)
{
    retained_sync_end(session);
    free(session->suback);
    free(session->replay);
    session->suback = NULL;
    session->replay = NULL;
}

/* ---- UNSUBSCRIBE ----------------------------------------------------------------------------- */

void mqtt_handle_unsubscribe(struct session *session, struct reader body)
{
    struct subscriber *subscriber = &session->subscriber;
    bool has_changed = false;

    uint16_t packet_id = mqtt_take_packet_id(&body);
    (void)mqtt_take_properties(&body, session->version, 0);
    size_t count = count_filters(session, body, false);
    if (count == 0) {
        return;
    }

    struct reply *unsuback = mqtt_reply_new(UNSUBACK, packet_id, count, 0);
    pthread_mutex_lock(&subscriber->hub->mu);
    for (size_t i = 0; i < count; i++) {
        struct filter *filter = mqtt_index_find(&subscriber->filters, mqtt_take_text(&body));

        unsuback->results[i].reason = filter != NULL ? SUCCESS : NO_SUBSCRIPTION_EXISTED;
        if (filter != NULL) {
            filter_remove(session, filter);
            has_changed = true;
        }
    }

    /* The outbox is filled again, by the filters that are left. */
    if (has_changed) {
        mqtt_outbox_rewind(subscriber);
        unsuback->ticket = mqtt_session_save(subscriber, true);
        session->conn->wake(session->conn);
    }
    pthread_mutex_unlock(&subscriber->hub->mu);

    mqtt_reply_add(session, unsuback);
}
