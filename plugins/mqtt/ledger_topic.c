/* ledger_topic.c -- reads and writes the topic of the stored sessions. ledger.h has the contract.
 *
 * Writes go in rounds. A round takes all that wait, so sessions share batches and syncs of the disk.
 * If any of its records fails, all are written again, with the values that they have by then.
 */
#include "hub.h"

#include "streamit/minmax.h"

enum {
    AWAY_S = 10,           /* longer than a failover, and than two slow syncs */
    TOMBSTONE_RETRY_S = 60 /* unless it has been read back by then */
};

/* The first two are only for a new topic. Each start reads the active segment in full. And the
 * largest session must fit whatever the node's default is, or its rounds would fail for all. */
static const char *const settings[] = {"segment.bytes=4194304", "max.message.bytes=2097152",
                                       "cleanup.policy=compact", "flush.policy=commit", NULL};

static struct sti_gateway_topic description(const struct ledger *ledger, bool checks_only)
{
    return (struct sti_gateway_topic){.struct_size = sizeof(struct sti_gateway_topic),
                                      .partitions = 1,
                                      .name = ledger->topic,
                                      .settings = checks_only ? settings + 2 : settings};
}

static bool is_late(const struct hub *hub, uint64_t since_us)
{
    return sti_now_us(hub->host) > since_us + AWAY_S * SECOND_US;
}

bool mqtt_ledger_cannot_read(const struct hub *hub)
{
    const struct ledger *ledger = &hub->ledger;
    return ledger->read_failure.code != STI_OK ||
           (ledger->sync_done < ledger->sync_wanted && is_late(hub, ledger->sync_since_us));
}

bool mqtt_ledger_cannot_write(const struct hub *hub)
{
    const struct ledger *ledger = &hub->ledger;
    return ledger->written_ticket < ledger->last_ticket &&
           (ledger->write_failure.code != STI_OK || is_late(hub, ledger->write_since_us));
}

uint64_t mqtt_ledger_sync(struct hub *hub)
{
    struct ledger *ledger = &hub->ledger;

    if (ledger->sync_done == ledger->sync_wanted) {
        ledger->sync_since_us = sti_now_us(hub->host);
    }
    ledger->is_wanted = true;
    mqtt_hub_post(hub);
    return ++ledger->sync_wanted;
}

/* ---- callbacks of the gateway ---------------------------------------------------------------- */

static void on_record(void *user, uint64_t tag, const char *topic, int32_t partition,
                      const struct sti_record *record)
{
    struct hub *hub = mqtt_link_lock(user);
    (void)tag, (void)topic, (void)partition;

    /* Offsets go back if the topic was created again, or has lost its end. */
    hub->ledger.is_stale |= record->offset < hub->ledger.end;
    hub->ledger.end = record->offset + 1;
    mqtt_ledger_apply(hub, record);
    pthread_mutex_unlock(&hub->mu);
}

static void read_fail(struct hub *hub, const struct sti_err *err)
{
    struct ledger *ledger = &hub->ledger;

    ledger->read_failure = *err;
    ledger->sync_asked = ledger->sync_done;
    ledger->sync_retry_us = sti_now_us(hub->host) + SECOND_US;
    mqtt_hub_wake_waiters(hub);
}

static void on_synced(void *user, uint64_t tag, uint64_t sync_tag, int status,
                      const struct sti_err *err)
{
    struct hub *hub = mqtt_link_lock(user);
    struct ledger *ledger = &hub->ledger;

    int64_t end = hub->gateway->position(((struct link *)user)->client, tag, 0);
    ledger->is_stale |= status == STI_OK && MAX(end, 0) < ledger->end;

    if (status != STI_OK) {
        read_fail(hub, err);
    } else if (!ledger->is_stale) {
        sti_err_clear(&ledger->read_failure);
        ledger->is_loaded = true;
        ledger->sync_done = sync_tag;
        ledger->sync_since_us = sti_now_us(hub->host);
        mqtt_hub_wake_waiters(hub);
    }
    pthread_mutex_unlock(&hub->mu);
}

static void on_unsubscribed(void *user, uint64_t tag, int status, const struct sti_err *err)
{
    struct hub *hub = mqtt_link_lock(user);
    (void)tag, (void)status;

    hub->ledger.is_subscribed = false;
    (void)mqtt_ledger_sync(hub);
    read_fail(hub, err);
    pthread_mutex_unlock(&hub->mu);
}

static void on_ensured(void *user, uint64_t tag, int status, const struct sti_err *err)
{
    struct hub *hub = mqtt_link_lock(user);
    struct ledger *ledger = &hub->ledger;
    (void)tag;

    ledger->awaited--;
    ledger->is_created = status == STI_OK;
    if (status == STI_E_PRECONDITION && !ledger->checks_only) {
        ledger->checks_only = true;
    } else if (status != STI_OK) {
        ledger->checks_only = false;
        ledger->round_failure = *err;
    }
    pthread_mutex_unlock(&hub->mu);
}

static void on_published(void *user, uint64_t tag, int status, int32_t partition, int64_t offset,
                         const struct sti_err *err)
{
    struct hub *hub = mqtt_link_lock(user);
    (void)tag, (void)partition, (void)offset;

    hub->ledger.awaited--;
    if (status != STI_OK) {
        hub->ledger.is_created &= status != STI_E_UNKNOWN_TOPIC;
        hub->ledger.round_failure = *err;
    }
    pthread_mutex_unlock(&hub->mu);
}

static void on_writable(void *user)
{
    struct hub *hub = mqtt_link_lock(user);

    hub->ledger.is_blocked = false;
    pthread_mutex_unlock(&hub->mu);
}

const struct sti_gateway_callbacks mqtt_ledger_callbacks = {.struct_size =
                                                                sizeof mqtt_ledger_callbacks,
                                                            .published = on_published,
                                                            .writable = on_writable,
                                                            .record = on_record,
                                                            .unsubscribed = on_unsubscribed,
                                                            .synced = on_synced,
                                                            .ensured = on_ensured};

/* ---- reading --------------------------------------------------------------------------------- */

/* Read the topic from its start. A missing topic stays missing. */
static int subscribe(struct hub *hub, struct sti_gateway_client *client, struct sti_err *err)
{
    struct ledger *ledger = &hub->ledger;
    const struct sti_gateway_subscription subscription = {.struct_size = sizeof subscription,
                                                          .topic = ledger->topic,
                                                          .from = STI_FROM_START,
                                                          .flags = STI_SUBSCRIBE_AWAIT_TOPIC};

    hub->gateway->unsubscribe(client, 0);
    mqtt_ledger_reset(hub);
    ledger->end = 0;
    ledger->is_loaded = ledger->is_stale = ledger->is_created = false;
    ledger->sync_asked = ledger->sync_done;
    (void)mqtt_ledger_sync(hub);

    int rc = hub->gateway->subscribe(client, &subscription, 0, err);
    ledger->is_subscribed = rc == STI_OK;
    return rc;
}

static void read_step(struct hub *hub)
{
    struct ledger *ledger = &hub->ledger;
    bool must_subscribe = !ledger->is_subscribed || ledger->is_stale;
    bool must_ask =
        ledger->sync_asked == ledger->sync_done && ledger->sync_done < ledger->sync_wanted;
    struct sti_err err;

    if (!(must_subscribe || must_ask) || !mqtt_hub_is_due(hub, ledger->sync_retry_us)) {
        return;
    }

    struct sti_gateway_client *client = mqtt_hub_client(hub, LINK_LEDGER, &err);
    if (client == NULL || (must_subscribe && subscribe(hub, client, &err) != STI_OK) ||
        hub->gateway->sync(client, 0, ledger->sync_wanted, &err) != STI_OK) {
        read_fail(hub, &err);
        return;
    }
    ledger->sync_asked = ledger->sync_wanted;
}

/* ---- writing --------------------------------------------------------------------------------- */

/* @return false if the record must wait for `writable` */
static bool publish(struct hub *hub, struct bytes key, struct bytes value)
{
    struct ledger *ledger = &hub->ledger;
    const struct sti_gateway_message message = {.struct_size = sizeof message,
                                                .topic = ledger->topic,
                                                .key = key.data,
                                                .key_len = key.len,
                                                .value = value.data,
                                                .value_len = value.len};
    struct sti_err err;

    int rc = hub->gateway->publish(hub->links[LINK_LEDGER].client, &message, 0, &err);
    ledger->is_blocked = rc == STI_E_WOULD_BLOCK;
    if (rc == STI_OK) {
        ledger->awaited++;
    } else if (!ledger->is_blocked) {
        ledger->round_failure = err;
    }
    return !ledger->is_blocked;
}

/* Publish what waits. @return true if that was all */
static bool round_send(struct hub *hub)
{
    struct ledger *ledger = &hub->ledger;
    struct stored *stored;

    while ((stored = TAILQ_FIRST(&ledger->unsent)) != NULL) {
        const struct bytes key = mqtt_ledger_record_key(stored->key, stored->generation);
        bool is_taken = publish(hub, key, stored->value);

        free((void *)(uintptr_t)key.data);
        if (!is_taken) {
            return false;
        }
        TAILQ_REMOVE(&ledger->unsent, stored, in_unsent);
        stored->is_unsent = false;
    }

    for (size_t i = 0; ledger->has_due_garbage && i < ledger->garbage.count; i++) {
        struct garbage *garbage = mqtt_index_at(&ledger->garbage, i);
        if (garbage->due_us > hub->now_us) {
            continue;
        }

        if (!publish(hub, garbage->key, (struct bytes){0})) {
            return false;
        }
        garbage->due_us = hub->now_us + TOMBSTONE_RETRY_S * SECOND_US;
    }
    ledger->has_due_garbage = false;
    return true;
}

static void round_end(struct hub *hub)
{
    struct ledger *ledger = &hub->ledger;
    bool was_unwritten = ledger->written_ticket < ledger->last_ticket;

    ledger->write_failure = ledger->round_failure;
    if (ledger->round_failure.code == STI_OK) {
        ledger->written_ticket = ledger->round_ticket;
        ledger->write_since_us = hub->now_us;
    } else {
        ledger->write_retry_us = hub->now_us + SECOND_US;
        for (size_t i = 0; i < ledger->sessions.count; i++) {
            struct stored *stored = mqtt_index_at(&ledger->sessions, i);
            if (stored->ticket > ledger->written_ticket) {
                mqtt_ledger_write(hub, stored);
            }
        }
    }

    if (was_unwritten && ledger->written_ticket == ledger->last_ticket) {
        sti_work_end(ledger->unwritten);
    }
    sti_err_clear(&ledger->round_failure);
    ledger->round_ticket = ledger->written_ticket;
    mqtt_hub_wake_waiters(hub);
}

static void write_step(struct hub *hub)
{
    struct ledger *ledger = &hub->ledger;

    if (!ledger->is_sending && ledger->awaited == 0) {
        if (ledger->round_ticket > ledger->written_ticket || ledger->round_failure.code != STI_OK) {
            round_end(hub);
        }

        bool has_work = ledger->written_ticket < ledger->last_ticket || ledger->has_due_garbage;
        if (!has_work || !ledger->is_loaded || !mqtt_hub_is_due(hub, ledger->write_retry_us)) {
            return;
        }

        const struct sti_gateway_topic topic = description(ledger, ledger->checks_only);
        ledger->is_sending = ledger->is_created;
        if (!ledger->is_created &&
            hub->gateway->ensure_topic(hub->links[LINK_LEDGER].client, &topic, 0,
                                       &ledger->round_failure) == STI_OK) {
            ledger->awaited++;
        }
    }

    if (ledger->is_sending && !ledger->is_blocked && round_send(hub)) {
        ledger->is_sending = false;
        ledger->round_ticket = ledger->last_ticket;
    }

    /* No callback follows a round that has nothing in flight. */
    if (!ledger->is_sending && ledger->awaited == 0) {
        mqtt_hub_post(hub);
    }
}

void mqtt_ledger_step(struct hub *hub)
{
    if (hub->ledger.is_wanted) {
        read_step(hub);
        write_step(hub);
    }
}

/* ---- lifecycle ------------------------------------------------------------------------------- */

void mqtt_ledger_init(struct hub *hub, uint64_t bytes_max)
{
    const struct sti_host *host = hub->host;
    struct ledger *ledger = &hub->ledger;

    (void)snprintf(ledger->topic, sizeof ledger->topic, STI_PLUGIN_TOPIC_PREFIX "%s.sessions",
                   host->instance);
    host->random(host->ctx, &ledger->writer, sizeof ledger->writer);
    ledger->unwritten = sti_xcheck(sti_work_new());
    TAILQ_INIT(&ledger->unsent);
    mqtt_budget_init(&ledger->budget, host, "mqtt_session_bytes", "bytes of stored MQTT sessions",
                     "session_bytes_max", bytes_max);
}

int mqtt_ledger_reserve(struct hub *hub, struct sti_err *err)
{
    const struct sti_gateway_topic topic = description(&hub->ledger, true);

    return hub->gateway->reserve_topic(hub->gateway_self, hub->host->instance, &topic,
                                       &hub->ledger.reservation, err);
}

void mqtt_ledger_drain(struct hub *hub, uint32_t deadline_ms)
{
    (void)sti_work_wait(hub->ledger.unwritten, deadline_ms, NULL);
}

void mqtt_ledger_fini(struct hub *hub)
{
    struct ledger *ledger = &hub->ledger;

    if (ledger->reservation != NULL) {
        hub->gateway->unreserve_topic(ledger->reservation);
    }
    if (ledger->written_ticket < ledger->last_ticket) {
        sti_work_end(ledger->unwritten);
    }

    mqtt_ledger_clear(hub);
    mqtt_budget_fini(&ledger->budget);
    sti_work_free(ledger->unwritten);
}
