/* hub.c -- the strand of the hub, its clients of the gateway, and its life. hub.h shows the parts.
 *
 * A step polls the clients that were woken, and then does whatever is due. While the hub has
 * subscribers or stored sessions, a *tick* does the rare work once a second. Otherwise it sleeps.
 */
#include "hub.h"

#include "streamit/minmax.h"

enum { OUTBOX_PART = 2, OUTBOXES_BYTES_MIN = 1 << 20, OUTBOXES_BYTES_MAX = 64 << 20 };

void mqtt_hub_post(struct hub *hub)
{
    if (!atomic_exchange(&hub->is_posted, true)) {
        hub->host->strand_post(hub->host->ctx, &hub->strand, &hub->task);
    }
}

bool mqtt_hub_is_due(struct hub *hub, uint64_t due_us)
{
    if (due_us > hub->now_us) {
        hub->next_us = MIN(hub->next_us, due_us);
    }
    return due_us <= hub->now_us;
}

void mqtt_hub_await(struct subscriber *subscriber)
{
    if (!subscriber->is_waiter) {
        LIST_INSERT_HEAD(&subscriber->hub->waiters, subscriber, in_waiters);
        subscriber->is_waiter = true;
    }
}

void mqtt_hub_wake_waiters(struct hub *hub)
{
    struct subscriber *subscriber;

    LIST_FOREACH(subscriber, &hub->waiters, in_waiters)
    {
        subscriber->is_waiter = false;
        subscriber->conn->wake(subscriber->conn);
    }
    LIST_INIT(&hub->waiters);
}

/* ---- the clients ----------------------------------------------------------------------------- */

/* @thread any */
static void on_wake(void *user)
{
    struct link *link = user;

    atomic_store(&link->is_woken, true);
    mqtt_hub_post(link->hub);
}

struct sti_gateway_client *mqtt_hub_client(struct hub *hub, int index, struct sti_err *err)
{
    static const struct {
        const struct sti_gateway_callbacks *callbacks;
        uint32_t rights;
    } kinds[LINK_COUNT] = {[LINK_LIVE] = {&mqtt_lane_callbacks, STI_RIGHT_READ},
                           [LINK_PASSES] = {&mqtt_lane_callbacks, STI_RIGHT_READ},
                           [LINK_LEDGER] = {&mqtt_ledger_callbacks,
                                            STI_RIGHT_READ | STI_RIGHT_WRITE | STI_RIGHT_CREATE},
                           [LINK_WILLS] = {&mqtt_will_callbacks, STI_RIGHT_WRITE}};
    struct link *link = &hub->links[index];

    if (link->client != NULL) {
        return link->client;
    }

    const char *const topics[] = {hub->ledger.topic, NULL};
    const struct sti_gateway_plugin plugin = {.struct_size = sizeof plugin,
                                              .rights = kinds[index].rights,
                                              .instance = hub->host->instance,
                                              .topics = index == LINK_LEDGER ? topics : NULL,
                                              .pattern =
                                                  index == LINK_LEDGER ? NULL : MQTT_ALL_TOPICS};

    link->hub = hub;
    link->callbacks = *kinds[index].callbacks;
    link->callbacks.wake = on_wake;
    (void)hub->gateway->open_plugin(hub->gateway_self, &plugin, &link->callbacks, link,
                                    &link->client, err);
    return link->client;
}

/* ---- steps ----------------------------------------------------------------------------------- */

/* @return false if the hub has no use for another tick */
static bool tick(struct hub *hub)
{
    struct sti_gateway_topic_info info = {.struct_size = sizeof info};
    bool awaits_node = false;

    /* Stored sessions expire, and are reported, also if no device connects. */
    if (!hub->ledger.is_wanted) {
        int rc = hub->gateway->find_topic(hub->gateway_self, hub->ledger.topic, &info);
        hub->ledger.is_wanted = rc == STI_OK;
        awaits_node = rc == STI_E_UNAVAILABLE;
    }

    mqtt_topics_tick(hub);
    mqtt_sessions_tick(hub);
    mqtt_ledger_tick(hub);
    bool has_condition = mqtt_report_tick(hub);
    mqtt_hub_wake_waiters(hub);
    return awaits_node || hub->ledger.is_wanted || has_condition || !LIST_EMPTY(&hub->subscribers);
}

static void on_timer(struct sti_task *task)
{
    struct hub *hub = STI_CONTAINER_OF(task, struct hub, timer.task);

    hub->timer_us = NEVER_US;
    mqtt_hub_post(hub);
}

/* @return false if the timer has fired, and its task will post the hub */
static bool timer_clear(struct hub *hub)
{
    if (hub->timer_us != NEVER_US && hub->host->timer_cancel(hub->host->ctx, &hub->timer)) {
        hub->timer_us = NEVER_US;
    }
    return hub->timer_us == NEVER_US;
}

static void step(struct hub *hub)
{
    hub->now_us = sti_now_us(hub->host);
    hub->next_us = NEVER_US;

    /* The gateway checks its clients at each full second too, so an idle node wakes up only once. */
    if (hub->now_us >= hub->tick_us) {
        hub->tick_us = hub->now_us - hub->now_us % SECOND_US + SECOND_US;
        hub->is_asleep = !tick(hub);
    }
    if (!hub->is_asleep) {
        (void)mqtt_hub_is_due(hub, hub->tick_us);
    }

    mqtt_ledger_step(hub);
    mqtt_lanes_step(hub);
    mqtt_wills_step(hub);

    if (hub->next_us < hub->timer_us && timer_clear(hub)) {
        hub->timer_us = hub->next_us;
        hub->host->timer_arm(hub->host->ctx, &hub->timer, hub->timer_us);
    }
}

static void stop(struct hub *hub)
{
    for (size_t i = 0; i < LINK_COUNT; i++) {
        if (hub->links[i].client != NULL) {
            hub->gateway->close(hub->links[i].client);
            hub->links[i].client = NULL;
        }
    }

    /* A wake may have posted the task once more, and only its last run may end the strand. */
    if (timer_clear(hub) && !atomic_exchange(&hub->is_posted, true)) {
        hub->host->strand_fini(hub->host->ctx, &hub->strand);
        sti_work_end(hub->running);
    }
}

static void run(struct sti_task *task)
{
    struct hub *hub = STI_CONTAINER_OF(task, struct hub, task);

    atomic_store(&hub->is_posted, false);
    if (atomic_load(&hub->is_stopping)) {
        stop(hub);
        return;
    }

    for (size_t i = 0; i < LINK_COUNT; i++) {
        struct link *link = &hub->links[i];
        if (link->client != NULL && atomic_exchange(&link->is_woken, false)) {
            hub->gateway->poll(link->client);
        }
    }

    if (hub->gateway != NULL) {
        pthread_mutex_lock(&hub->mu);
        step(hub);
        pthread_mutex_unlock(&hub->mu);
    }
}

/* ---- lifecycle ------------------------------------------------------------------------------- */

struct hub *mqtt_hub_new(const struct sti_host *host, const struct sti_binding *gateway,
                         const struct mapping *mapping, struct store *store,
                         struct hub_limits limits)
{
    struct hub *hub = sti_xcalloc(1, sizeof *hub);

    hub->host = host;
    hub->mapping = mapping;
    hub->mapping_hash = mqtt_mapping_hash(mapping);
    hub->store = store;
    if (gateway != NULL) {
        hub->gateway = sti_gateway_of(gateway);
        hub->gateway_self = gateway->self;
    }

    hub->task.run = run;
    hub->timer = (struct sti_timer){.task.run = on_timer, .strand = &hub->strand};
    hub->timer_us = hub->will_us = NEVER_US;
    hub->checkpoint_us = sti_now_us(host);
    hub->queued_bytes_max =
        MAX(MIN(limits.subscription_bytes / OUTBOX_PART, OUTBOXES_BYTES_MAX), OUTBOXES_BYTES_MIN);
    hub->running = sti_xcheck(sti_work_new());
    sti_work_begin(hub->running);
    pthread_mutex_init(&hub->mu, NULL);
    host->strand_init(host->ctx, &hub->strand);

    mqtt_budget_init(&hub->subscription_budget, host, "mqtt_subscription_bytes",
                     "bytes of the filters of MQTT clients", "subscription_bytes_max",
                     limits.subscription_bytes);
    mqtt_ledger_init(hub, limits.session_bytes);
    mqtt_report_init(hub);
    return hub;
}

int mqtt_hub_start(struct hub *hub, struct sti_err *err)
{
    int rc = mqtt_ledger_reserve(hub, err);

    if (rc == STI_OK) {
        mqtt_hub_post(hub);
    }
    return rc;
}

int mqtt_hub_free(struct hub *hub, uint32_t deadline_ms, struct sti_err *err)
{
    atomic_store(&hub->is_stopping, true);
    mqtt_hub_post(hub);

    int rc = sti_work_wait(hub->running, deadline_ms, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* The readers are closed with their clients, so this only frees the lanes. */
    mqtt_topics_fini(hub);
    mqtt_lanes_step(hub);
    mqtt_wills_fini(hub);
    mqtt_ledger_fini(hub);

    free(hub->checkpoint.data);
    mqtt_budget_fini(&hub->subscription_budget);
    sti_work_free(hub->running);
    pthread_mutex_destroy(&hub->mu);
    free(hub);
    return STI_OK;
}
