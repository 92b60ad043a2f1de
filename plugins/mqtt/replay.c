/* replay.c -- sends the retained messages of new filters, as fast as the client takes them.
 *
 * They have no place in a log. So a stored session notes which filters are owed them, and a later
 * connection gets them all again, unless each has had its PUBACK.
 */
#include "session.h"

enum { VISITS_PER_TURN = 1000 };

struct replay {
    struct session *session;
    struct filter *filter; /* whose messages are being sent; or NULL */
    uint32_t visits_left;  /* in this turn */
    size_t next_len;       /* 0: begin at the first name */
    uint8_t next[RETAINED_NAME_MAX];
};

void mqtt_replay_begin(struct session *session)
{
    if (session->replay == NULL) {
        session->replay = sti_xcalloc(1, sizeof *session->replay);
        session->replay->session = session;
    }
}

void mqtt_replay_forget(struct session *session, const struct filter *filter)
{
    if (session->replay != NULL && session->replay->filter == filter) {
        session->replay->filter = NULL;
    }
}

/* Send one message if the client may have it. @return false if it must wait */
static bool message_send(struct session *session, const struct filter *filter,
                         const struct retained *message)
{
    /* After a change of the mapping, the name may belong to a topic that has never accepted it. */
    if (!mqtt_filter_covers(filter->text, message->name) ||
        !mqtt_name_maps_to(&session->mqtt->mapping, message->name, message->topic)) {
        return true;
    }

    const struct marks marks = mqtt_marks_of(&message->record);
    if (mqtt_filter_is_own(filter, marks.origin)) {
        return true;
    }

    const struct payload payload = {
        .name = message->name, .record = message->record, .expires_ms = message->expires_ms};
    struct parcel *parcel = sti_xcalloc(1, sizeof *parcel + sizeof *parcel->subscription_ids);
    bool has_qos_1 = (filter->options & OPTION_QOS) > 0 && !marks.is_qos_0;
    parcel->flags = has_qos_1 ? PUBLISH_RETAIN | PUBLISH_QOS_1 : PUBLISH_RETAIN;
    parcel->subscription_ids[0] = filter->subscription_id;
    parcel->id_count = filter->subscription_id != 0 ? 1 : 0;

    int rc = mqtt_deliver(session, message->topic, &payload, parcel);
    mqtt_deliver_end(&session->subscriber, parcel);
    return rc != STI_E_WOULD_BLOCK;
}

static bool visit(void *arg, const struct retained *message)
{
    struct replay *replay = arg;
    struct session *session = replay->session;

    if (replay->visits_left == 0) {
        session->conn->wake(session->conn); /* other connections need the thread and the locks */
    } else if (message_send(session, replay->filter, message)) {
        replay->visits_left--;
        return true;
    }

    memcpy(replay->next, message->name.data, message->name.len);
    replay->next_len = message->name.len;
    return false;
}

/* @return true if the current filter has got all its messages */
static bool filter_continue(struct replay *replay)
{
    uint8_t from[RETAINED_NAME_MAX];
    const struct bytes name = {memcpy(from, replay->next, replay->next_len), replay->next_len};

    if (!mqtt_store_visit(replay->session->mqtt->store, mqtt_filter_prefix(replay->filter->text),
                          name, visit, replay)) {
        return false;
    }

    replay->filter->wants_retained = false;
    replay->filter = NULL;
    return true;
}

bool mqtt_replay_continue(struct session *session)
{
    const struct index *filters = &session->subscriber.filters;
    struct replay *replay = session->replay;

    if (replay == NULL) {
        return true;
    }

    replay->visits_left = VISITS_PER_TURN;
    if (replay->filter != NULL && !filter_continue(replay)) {
        return false;
    }
    for (size_t i = 0; i < filters->count; i++) {
        struct filter *filter = mqtt_index_at(filters, i);
        if (!filter->wants_retained) {
            continue;
        }

        replay->filter = filter;
        replay->next_len = 0;
        if (!filter_continue(replay)) {
            return false;
        }
    }

    free(replay);
    session->replay = NULL;
    return true;
}

void mqtt_replay_settle(struct session *session)
{
    struct subscriber *subscriber = &session->subscriber;
    const struct parcel *parcel;

    if (!subscriber->owes_retained || session->replay != NULL) {
        return;
    }
    TAILQ_FOREACH (parcel, &subscriber->sent, node) {
        if (parcel->cursor == NULL) {
            return;
        }
    }

    for (size_t i = 0; i < subscriber->filters.count; i++) {
        struct filter *filter = mqtt_index_at(&subscriber->filters, i);
        filter->owes_retained = false;
    }
    subscriber->owes_retained = false;
    if (subscriber->has_saved_debt) {
        mqtt_session_save_later(subscriber);
    }
}
