/* wills.c -- wills with a delay, which are published when their connections have long gone.
 *
 * The plugin publishes such a will in its own name, if the rules still let its user write to the
 * topic. It is only in memory, like the will of a connection. Any newer connection of the client
 * cancels it: on this node directly, and on another one through the ledger.
 *
 * A node may have missed that a device has returned elsewhere. So in a cluster, each will of a
 * stored session comes here, also without a delay, and waits until the node has read the ledger.
 */
#include "session.h"

#include "streamit/minmax.h"

enum { LEDGER_WAIT_S = 60, LEDGER_POLL_US = 20000 };

struct delayed_will {
    struct bytes key; /* of its session */
    struct will *will;
    uint64_t due_us;
    uint64_t ledger_sync; /* 0 before it is due */
    char *principal, *peer, *listener;
    char origin[RANDOM_ID_SIZE];
    LIST_ENTRY(delayed_will) in_sent;
    struct store_request *write; /* of a retained one that was sent; or NULL */
};

static size_t cost_of(struct bytes key, const struct will *will)
{
    const struct message *message = &will->message;
    return 2 * sizeof(struct delayed_will) + sizeof *will + key.len + message->name.len +
           message->properties.len + message->payload.len;
}

static void will_free(struct hub *hub, struct delayed_will *delayed)
{
    mqtt_budget_add(&hub->subscription_budget, (const char *)delayed->key.data,
                    -(int64_t)cost_of(delayed->key, delayed->will));
    if (delayed->write != NULL) {
        mqtt_store_release(hub->store, delayed->write);
    }

    free(delayed->will);
    free(delayed->principal);
    free(delayed->peer);
    free(delayed->listener);
    free(delayed);
}

void mqtt_will_cancel(struct hub *hub, struct bytes key)
{
    struct delayed_will *delayed = mqtt_index_find(&hub->wills, key);

    if (delayed != NULL) {
        mqtt_index_drop(&hub->wills, key);
        will_free(hub, delayed);
    }
}

bool mqtt_will_is_sent(const struct hub *hub, struct bytes key)
{
    const struct delayed_will *delayed = LIST_FIRST(&hub->sent_wills);

    while (delayed != NULL && !bytes_equal(delayed->key, key)) {
        delayed = LIST_NEXT(delayed, in_sent);
    }
    return delayed != NULL;
}

bool mqtt_will_delay(struct session *session)
{
    const struct sti_connection *conn = session->conn;
    struct subscriber *subscriber = &session->subscriber;
    struct hub *hub = subscriber->hub;
    const struct bytes key = subscriber->key;

    /* The end of the session ends the delay (section 3.1.3.2.2). */
    uint64_t delay_s = MIN(session->will->delay_s, subscriber->expiry_s);
    size_t cost = cost_of(key, session->will);

    pthread_mutex_lock(&hub->mu);
    bool may_have_moved = subscriber->stored != NULL && mqtt_hub_has_peers(hub);
    pthread_mutex_unlock(&hub->mu);
    if ((delay_s == 0 && !may_have_moved) ||
        !mqtt_budget_admits(&hub->subscription_budget, subscriber_user(subscriber), cost)) {
        return false;
    }

    struct delayed_will *delayed = sti_xcalloc(1, sizeof *delayed + key.len);
    delayed->key = (struct bytes){memcpy(delayed + 1, key.data, key.len), key.len};
    delayed->will = session->will;
    delayed->due_us = sti_now_us(hub->host) + delay_s * SECOND_US;
    delayed->principal = sti_xstrdup(conn->principal);
    delayed->peer = sti_xstrdup(conn->peer);
    delayed->listener = sti_xstrdup(conn->host->instance);
    memcpy(delayed->origin, subscriber->origin, sizeof delayed->origin);
    mqtt_budget_add(&hub->subscription_budget, subscriber_user(subscriber), (int64_t)cost);
    session->will = NULL;

    pthread_mutex_lock(&hub->mu);
    mqtt_will_cancel(hub, key);
    mqtt_index_add(&hub->wills, &delayed->key);
    hub->will_us = MIN(hub->will_us, delayed->due_us);
    mqtt_hub_post(hub);
    pthread_mutex_unlock(&hub->mu);
    return true;
}

static void will_end(struct hub *hub, struct delayed_will *delayed, int status, const char *why)
{
    if (status != STI_OK) {
        sti_log(hub->host, STI_LOG_WARN, "produce_dropped", "the will of an MQTT client has failed",
                STI_F_STR("peer", delayed->peer), STI_F_STR("principal", delayed->principal),
                STI_F_STR("reason", why));
    } else if (delayed->write != NULL) {
        mqtt_store_submit(hub->store, delayed->write);
    }
    will_free(hub, delayed);
}

static void on_published(void *user, uint64_t tag, int status, int32_t partition, int64_t offset,
                         const struct sti_err *err)
{
    struct hub *hub = mqtt_link_lock(user);
    struct delayed_will *delayed = (struct delayed_will *)(uintptr_t)tag;
    (void)partition, (void)offset;

    LIST_REMOVE(delayed, in_sent);
    will_end(hub, delayed, status, err->msg);
    mqtt_hub_wake_waiters(hub);
    pthread_mutex_unlock(&hub->mu);
}

static void on_writable(void *user)
{
    struct hub *hub = mqtt_link_lock(user);

    hub->will_us = 0;
    pthread_mutex_unlock(&hub->mu);
}

const struct sti_gateway_callbacks mqtt_will_callbacks = {
    .struct_size = sizeof mqtt_will_callbacks, .published = on_published, .writable = on_writable};

static int will_publish(struct hub *hub, struct delayed_will *delayed, struct sti_err *err)
{
    const struct message *message = &delayed->will->message;
    struct converted converted;
    const char *why;

    if (mqtt_message_convert(hub->mapping, message, delayed->origin, &converted, &why) != SUCCESS) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s", why);
    }

    const struct sti_gateway_access access = {.struct_size = sizeof access,
                                              .operation = STI_GATEWAY_WRITE,
                                              .principal = delayed->principal,
                                              .peer = delayed->peer,
                                              .listener = delayed->listener,
                                              .topic = converted.topic};
    int rc = hub->gateway->authorize(hub->gateway_self, &access, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct sti_gateway_client *client = mqtt_hub_client(hub, LINK_WILLS, err);
    rc = client != NULL ? hub->gateway->publish(client, &converted.record, (uintptr_t)delayed, err)
                        : err->code;
    if (rc == STI_OK && message->retain) {
        delayed->write = mqtt_store_write_new(hub->store, NULL, message->name, &converted.record);
    }
    return rc;
}

static bool awaits_ledger(struct hub *hub, struct delayed_will *delayed)
{
    if (!mqtt_hub_has_peers(hub)) {
        return false;
    }

    if (delayed->ledger_sync == 0) {
        delayed->ledger_sync = mqtt_ledger_sync(hub);
        delayed->due_us = hub->now_us;
    }
    return hub->ledger.sync_done < delayed->ledger_sync &&
           hub->now_us < delayed->due_us + LEDGER_WAIT_S * SECOND_US;
}

void mqtt_wills_step(struct hub *hub)
{
    if (!mqtt_hub_is_due(hub, hub->will_us)) {
        return;
    }

    hub->will_us = NEVER_US;
    for (size_t i = hub->wills.count; i > 0; i--) {
        struct delayed_will *delayed = mqtt_index_at(&hub->wills, i - 1);
        struct sti_err err;

        if (!mqtt_hub_is_due(hub, delayed->due_us)) {
            hub->will_us = MIN(hub->will_us, delayed->due_us);
            continue;
        }
        if (awaits_ledger(hub, delayed)) {
            hub->will_us = MIN(hub->will_us, hub->now_us + LEDGER_POLL_US);
            (void)mqtt_hub_is_due(hub, hub->will_us);
            continue;
        }

        int rc = will_publish(hub, delayed, &err);
        if (rc == STI_E_WOULD_BLOCK) {
            return;
        }
        mqtt_index_drop(&hub->wills, delayed->key);
        if (rc == STI_OK) {
            LIST_INSERT_HEAD(&hub->sent_wills, delayed, in_sent);
        } else {
            will_end(hub, delayed, rc, err.msg);
        }
    }
}

void mqtt_wills_fini(struct hub *hub)
{
    while (hub->wills.count > 0) {
        const struct delayed_will *delayed = mqtt_index_at(&hub->wills, hub->wills.count - 1);
        mqtt_will_cancel(hub, delayed->key);
    }
    for (struct delayed_will *delayed = LIST_FIRST(&hub->sent_wills), *next; delayed != NULL;
         delayed = next) {
        next = LIST_NEXT(delayed, in_sent);
        will_free(hub, delayed);
    }
}
