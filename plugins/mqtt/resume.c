/* resume.c -- a connection takes its session over before the CONNACK, and leaves it at its end.
 *
 *     sync the ledger ---> restore or end the stored session ---> write a new generation ---> CONNACK
 *
 * No device is refused because the ledger's topic is away. Its connection then begins *unverified*,
 * with what this node has in memory, and writes nothing. If the topic turns out to have a newer
 * session, the connection ends, and the next one gets that.
 */
#include "session.h"

#define WAIT_US (5 * SECOND_US) /* for the sync, and again for the write */

/* The subject of a certificate follows its name only while some rule names that subject. */
static struct bytes user_of(const char *principal)
{
    const struct bytes all = bytes_of(principal);
    return bytes_begin_with(all, bytes_of("Cert:"))
               ? (struct bytes){all.data, strcspn(principal, "*")}
               : all;
}

void mqtt_resume_begin(struct session *session, struct bytes client_id)
{
    struct subscriber *subscriber = &session->subscriber;
    struct hub *hub = session->mqtt->hub;
    const struct bytes user = user_of(session->conn->principal);

    uint8_t *key = sti_xcalloc(1, user.len + 1 + client_id.len);
    memcpy(key, user.data, user.len);
    memcpy(key + user.len + 1, client_id.data, client_id.len);
    subscriber->key = (struct bytes){key, user.len + 1 + client_id.len};
    subscriber->conn = session->conn;
    subscriber->hub = hub;
    TAILQ_INIT(&subscriber->queued);
    TAILQ_INIT(&subscriber->sent);
    TAILQ_INIT(&session->replies);

    pthread_mutex_lock(&hub->mu);
    LIST_INSERT_HEAD(&hub->subscribers, subscriber, in_hub);
    if (hub->is_asleep) {
        hub->is_asleep = false;
        mqtt_hub_post(hub);
    }

    /* Nothing is stored under an ID that is new, or missing. */
    if (hub->gateway == NULL || client_id.len == 0) {
        subscriber->expiry_s = 0;
    } else if (session->has_assigned_id) {
        subscriber->is_verified = true;
    } else {
        mqtt_will_cancel(hub, subscriber->key);
        session->ledger_sync = mqtt_ledger_sync(hub);
    }
    session->wait_until_us = sti_now_us(hub->host) + WAIT_US;
    pthread_mutex_unlock(&hub->mu);
}

static bool is_synced(const struct session *session)
{
    const struct ledger *ledger = &session->subscriber.hub->ledger;
    return ledger->is_loaded && ledger->sync_done >= session->ledger_sync;
}

static bool has_time(const struct session *session)
{
    return sti_now_us(session->mqtt->host) < session->wait_until_us;
}

/* @return false if this node does not know yet all topics that the session has places in */
static bool restore(struct session *session, const struct stored *stored)
{
    struct subscriber *subscriber = &session->subscriber;
    struct saved saved;

    (void)mqtt_saved_decode(stored->value, &saved);
    mqtt_topics_refresh(subscriber->hub);

    session->is_present = saved.known_index <= subscriber->hub->known_index || !has_time(session);
    if (session->is_present) {
        subscriber->is_blocked = true; /* until the CONNACK */
        mqtt_session_restore(subscriber, &saved, stored->generation.writer);
    }
    if (subscriber->owes_retained) {
        session->wants_retained = true;
        mqtt_replay_begin(session);
    }

    /* An ID that was released since would make a new message pass for a repeat. */
    if (session->is_present && is_synced(session)) {
        subscriber->received = saved.received;
        subscriber->received_count = saved.received_count;
        saved.received = NULL;
        mqtt_publish_restore(session, subscriber->received, subscriber->received_count);
    }

    mqtt_saved_fini(&saved);
    return session->is_present;
}

/* From here on, the connection may write its session. */
static void verify(struct session *session)
{
    session->ledger_sync = 0;
    session->subscriber.is_verified = true;
    (void)mqtt_session_save(&session->subscriber, true);

    /* Also if it writes nothing, the last write of the connection before may still wait. */
    const struct stored *stored =
        mqtt_index_find(&session->subscriber.hub->ledger.sessions, session->subscriber.key);
    session->claim_ticket = stored != NULL ? stored->ticket : 0;
}

/* @return false if the connection must wait for the ledger */
static bool ledger_read(struct session *session)
{
    struct subscriber *subscriber = &session->subscriber;
    struct hub *hub = subscriber->hub;

    if (session->ledger_sync == 0) {
        return true;
    }
    if (!is_synced(session) && !mqtt_ledger_cannot_read(hub) && has_time(session)) {
        return false;
    }

    const struct stored *stored =
        hub->ledger.is_loaded ? mqtt_ledger_find(hub, subscriber->key) : NULL;
    if (stored == NULL) {
        return true;
    }

    subscriber->seen = stored->generation;
    return session->starts_clean || (stored->head.flags & SAVED_ENDED) || restore(session, stored);
}

bool mqtt_resume_is_done(struct session *session)
{
    struct hub *hub = session->subscriber.hub;

    pthread_mutex_lock(&hub->mu);
    if (!session->has_read_ledger && ledger_read(session)) {
        session->has_read_ledger = true;
        session->wait_until_us = sti_now_us(hub->host) + WAIT_US;
        if (session->ledger_sync == 0 ? session->subscriber.is_verified : is_synced(session)) {
            verify(session);
        }
    }

    bool is_done =
        session->has_read_ledger && (hub->ledger.written_ticket >= session->claim_ticket ||
                                     mqtt_ledger_cannot_write(hub) || !has_time(session));

    /* The will of the connection before must not follow the messages of this one. */
    is_done = is_done && !mqtt_will_is_sent(hub, session->subscriber.key);
    if (!is_done || session->ledger_sync != 0) {
        mqtt_hub_await(&session->subscriber);
    }
    pthread_mutex_unlock(&hub->mu);

    if (is_done && session->is_present) {
        session->conn->wake(session->conn); /* for its backlog */
    }
    return is_done;
}

void mqtt_resume_verify(struct session *session)
{
    struct hub *hub = session->subscriber.hub;

    pthread_mutex_lock(&hub->mu);
    if (is_synced(session)) {
        verify(session);
    } else {
        mqtt_hub_await(&session->subscriber);
    }
    pthread_mutex_unlock(&hub->mu);
}

void mqtt_resume_note_id(struct session *session, uint16_t id, bool is_received)
{
    struct subscriber *subscriber = &session->subscriber;
    size_t count = subscriber->received_count, at = 0;

    if (subscriber->hub == NULL || subscriber->expiry_s == 0) {
        return;
    }
    while (at < count && subscriber->received[at] != id) {
        at++;
    }
    if (is_received ? at < count || count >= RECEIVE_WINDOW : at == count) {
        return;
    }

    pthread_mutex_lock(&subscriber->hub->mu);
    if (is_received) {
        subscriber->received = sti_xrealloc(subscriber->received, (count + 1) * sizeof id);
        subscriber->received[subscriber->received_count++] = id;
    } else {
        subscriber->received[at] = subscriber->received[--subscriber->received_count];
    }
    session->id_ticket = mqtt_session_save(subscriber, true);
    pthread_mutex_unlock(&subscriber->hub->mu);
}

void mqtt_resume_set_expiry(struct session *session, uint32_t expiry_s)
{
    struct subscriber *subscriber = &session->subscriber;

    pthread_mutex_lock(&subscriber->hub->mu);
    subscriber->expiry_s = subscriber->expiry_s > 0 ? expiry_s : 0;
    pthread_mutex_unlock(&subscriber->hub->mu);
}

static void filters_free(struct subscriber *subscriber, bool keeps_granted)
{
    for (size_t i = subscriber->filters.count; i > 0; i--) {
        struct filter *filter = mqtt_index_at(&subscriber->filters, i - 1);
        if (!keeps_granted || filter->branch == NULL) {
            mqtt_filter_free(filter);
        }
    }
}

void mqtt_resume_end(struct session *session)
{
    struct subscriber *subscriber = &session->subscriber;
    struct hub *hub = subscriber->hub;
    struct parcel *parcel;

    if (hub == NULL) {
        return;
    }
    mqtt_subscribe_fini(session);
    mqtt_replies_fini(session);

    pthread_mutex_lock(&hub->mu);
    filters_free(subscriber, true);
    subscriber->has_delayed_will = mqtt_index_find(&hub->wills, subscriber->key) != NULL;
    (void)mqtt_session_save(subscriber, false);
    if (subscriber->stored != NULL) {
        subscriber->stored->owner = NULL;
    }

    filters_free(subscriber, false);
    mqtt_watches_update(subscriber, UINT64_MAX, 0);
    while ((parcel = TAILQ_FIRST(&subscriber->sent)) != NULL) {
        TAILQ_REMOVE(&subscriber->sent, parcel, node);
        free(parcel);
    }

    LIST_REMOVE(subscriber, in_hub);
    if (subscriber->is_waiter) {
        LIST_REMOVE(subscriber, in_waiters);
    }
    pthread_mutex_unlock(&hub->mu);

    free(subscriber->received);
    free((void *)(uintptr_t)subscriber->key.data);
    subscriber->received = NULL;
    subscriber->hub = NULL;
}
