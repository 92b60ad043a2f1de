/* client.c -- the life of a client: open, wake, poll and close.
 *
 * A poll looks at the whole state of its client and does whatever is due, so a wake carries no
 * event. After the close, the executor takes the place of the transport. It polls without callbacks
 * until the accepted records have their results.
 *
 * References. The transport or the executor holds one, and so do the alarm and each piece of work
 * on another thread.
 */
#include "broker/gateway/internal.h"
#include "lib/base/xalloc.h"

enum {
    TIMEOUT_DEFAULT_MS = 30000,
    POOL_PART = 4, /* of broker.inflight_bytes_max */
    CLOSED_COST_BYTES = 2048
};

static void client_unref(struct sti_gateway_client *client)
{
    struct broker *broker = client->broker;
    if (atomic_fetch_sub(&client->refs, 1) != 1) {
        return;
    }

    gateway_login_fini(client);
    pthread_mutex_destroy(&client->mu);
    free(client);
    sti_work_end(broker->gateway->pending);
}

void gateway_wake(struct sti_gateway_client *client)
{
    const struct sti_host *host = client->broker->host;

    /* The callback runs under the lock, so that `close` waits for it. */
    pthread_mutex_lock(&client->mu);
    if (!client->is_woken && !client->is_closed) {
        client->callbacks.wake(client->user);
    } else if (!client->is_woken && !client->is_polling) {
        host->post(host->ctx, &client->task);
    }
    client->is_woken = true;
    pthread_mutex_unlock(&client->mu);
}

void gateway_work_begin(struct sti_gateway_client *client)
{
    atomic_fetch_add(&client->refs, 1);
}

void gateway_work_end(struct sti_gateway_client *client)
{
    gateway_wake(client);
    client_unref(client);
}

int gateway_check_alive(const struct sti_gateway_client *client, struct sti_err *err)
{
    if (client->end.code != STI_OK && err != NULL) {
        *err = client->end;
    }
    return client->end.code;
}

bool gateway_note_quota(struct sti_gateway_client *client, const struct forward_result *result)
{
    if (result->status == STI_OK || (result->err.traits & STI_TRAIT_OVER_QUOTA) == 0) {
        return false;
    }

    client->quota_until_us = client->now_us + (uint64_t)MAX(result->retry_after_ms, 1) * 1000;
    return true;
}

/* ---- the alarm ------------------------------------------------------------------------------ */

static void on_alarm(struct broker_timeout *alarm)
{
    struct sti_gateway_client *client = STI_CONTAINER_OF(alarm, struct sti_gateway_client, alarm);
    atomic_store(&client->alarm_us, BROKER_NEVER);
    gateway_work_end(client);
}

/* Wake the client at `due_us` or earlier. */
static void alarm_set(struct sti_gateway_client *client, uint64_t due_us)
{
    struct broker_timeouts *timeouts = &client->broker->timeouts;
    uint64_t set_us = atomic_load(&client->alarm_us);
    if (due_us >= set_us) {
        return;
    }

    if (set_us == BROKER_NEVER) {
        gateway_work_begin(client);
    } else if (!broker_timeout_cancel(timeouts, &client->alarm)) {
        return; /* it expires now, and the next poll sets it again */
    }
    atomic_store(&client->alarm_us, due_us);
    broker_timeout_start(timeouts, &client->alarm, due_us);
}

/* ---- polling -------------------------------------------------------------------------------- */

static void callbacks_forget(struct sti_gateway_client *client)
{
    pthread_mutex_lock(&client->mu);
    client->callbacks = (struct sti_gateway_callbacks){.wake = client->callbacks.wake};
    pthread_mutex_unlock(&client->mu);
}

/* Call `opened` or `ended`, each at most once. */
static void login_report(struct sti_gateway_client *client)
{
    const struct sti_gateway_callbacks callbacks = client->callbacks;

    if (client->end.code != STI_OK) {
        callbacks_forget(client);
        if (callbacks.ended != NULL) {
            callbacks.ended(client->user, client->end.code, &client->end);
        }
    } else if (client->account != NULL && callbacks.opened != NULL) {
        client->callbacks.opened = NULL;
        callbacks.opened(client->user, client->principal);
    }
}

static void client_run(struct sti_gateway_client *client)
{
    struct broker *broker = client->broker;

    client->now_us = sti_now_us(broker->host);
    client->next_us = BROKER_NEVER;
    bool checks = client->now_us >= client->check_us;
    if (checks) {
        /* All clients are checked together, so an idle node wakes up only once a second for them. */
        client->check_us = client->now_us - client->now_us % GATEWAY_CHECK_US + GATEWAY_CHECK_US;
    }

    gateway_login_poll(client, checks);
    login_report(client);

    struct quota_timer timer;
    quota_timer_start(&timer, &broker->limits->quota, &client->request);
    gateway_ensures_poll(client);
    gateway_publish_poll(client);
    gateway_subscriptions_poll(client, checks);
    quota_timer_stop(&timer);

    bool can_be_revoked = broker->limits->has_auth && client->scope == NULL;
    bool needs_checks = can_be_revoked || !list_is_empty(&client->subscriptions);
    if (needs_checks && client->end.code == STI_OK) {
        client->next_us = MIN(client->next_us, client->check_us);
    }
    alarm_set(client, client->next_us);
}

/* Drop the executor's reference to a closed client that has nothing left to do. */
static void client_finish(struct sti_gateway_client *client)
{
    if (broker_timeout_cancel(&client->broker->timeouts, &client->alarm)) {
        atomic_fetch_sub(&client->refs, 1);
    }
    if (client->account != NULL) {
        pool_give(client->account, CLOSED_COST_BYTES);
    }
    client_unref(client);
}

static void client_poll(struct sti_gateway_client *client)
{
    const struct sti_host *host = client->broker->host;

    pthread_mutex_lock(&client->mu);
    STI_ASSERT(!client->is_polling);
    client->is_woken = false;
    client->is_polling = true;
    pthread_mutex_unlock(&client->mu);

    client_run(client);

    /* A finished client stays in its poll, so that a late wake does nothing. */
    if (client->is_closed && list_is_empty(&client->records) &&
        list_is_empty(&client->subscriptions) && list_is_empty(&client->reads) &&
        list_is_empty(&client->ensures)) {
        client_finish(client);
        return;
    }

    pthread_mutex_lock(&client->mu);
    client->is_polling = false;
    bool polls_again = client->is_closed && client->is_woken;
    pthread_mutex_unlock(&client->mu);

    if (polls_again) {
        host->post(host->ctx, &client->task);
    }
}

static void closed_run(struct sti_task *task)
{
    client_poll(STI_CONTAINER_OF(task, struct sti_gateway_client, task));
}

/* ---- the interface -------------------------------------------------------------------------- */

/* @param scope  NULL, or that of a plugin; the client owns it after STI_OK
 * @param sibling  NULL, or the client whose credentials replace those of `login` */
static int client_new(struct broker *broker, const struct sti_gateway_login *login,
                      struct gateway_scope *scope, const struct sti_gateway_client *sibling,
                      const struct sti_gateway_callbacks *callbacks, void *user,
                      struct sti_gateway_client **out, struct sti_err *err)
{
    *out = NULL;
    if (login->struct_size < sizeof *login || login->listener == NULL ||
        !STI_HAS(callbacks, wake)) {
        return sti_err_set(
            err, STI_E_INVALID_ARGUMENT,
            "a client needs a listener, the callback `wake`, and struct_size in both structs");
    }
    if (login->secret_len > UINT16_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a secret may have at most 65,535 bytes");
    }
    if (atomic_load(&broker->state) > BROKER_SERVING) {
        return broker_node_check_serving(broker, err);
    }

    uint64_t timeout_ms = login->timeout_ms != 0 ? login->timeout_ms : TIMEOUT_DEFAULT_MS;
    struct sti_gateway_client *client = xmalloc(sizeof *client + gateway_login_len(login));
    *client =
        (struct sti_gateway_client){.broker = broker,
                                    .user = user,
                                    .refs = 1,
                                    .task.run = closed_run,
                                    .alarm.expire = on_alarm,
                                    .alarm_us = BROKER_NEVER,
                                    .check_us = sti_now_us(broker->host) + GATEWAY_CHECK_US,
                                    .timeout_us = timeout_ms * 1000,
                                    .quota_fails = (login->flags & STI_GATEWAY_QUOTA_FAILS) != 0,
                                    .is_unordered = (login->flags & STI_GATEWAY_UNORDERED) != 0,
                                    .scope = scope,
                                    .writable_us = BROKER_NEVER,
                                    .paused_us = BROKER_NEVER};
    memcpy(&client->callbacks, callbacks, MIN(callbacks->struct_size, sizeof *callbacks));
    pthread_mutex_init(&client->mu, NULL);
    sti_work_begin(broker->gateway->pending);

    *out = client;
    if (sibling != NULL) {
        gateway_login_share(client, login, sibling);
    } else {
        gateway_login_begin(client, login);
    }
    gateway_wake(client);
    return STI_OK;
}

static int client_open(void *self, const struct sti_gateway_login *login,
                       const struct sti_gateway_callbacks *callbacks, void *user,
                       struct sti_gateway_client **out, struct sti_err *err)
{
    return client_new(self, login, NULL, NULL, callbacks, user, out, err);
}

static int client_open_plugin(void *self, const struct sti_gateway_plugin *plugin,
                              const struct sti_gateway_callbacks *callbacks, void *user,
                              struct sti_gateway_client **out, struct sti_err *err)
{
    struct gateway_scope *scope = NULL;

    *out = NULL;
    int rc = gateway_scope_new(plugin, &scope, err);
    if (rc != STI_OK) {
        return rc;
    }

    const struct sti_gateway_login login = {.struct_size = sizeof login,
                                            .listener = plugin->instance,
                                            .client_id = plugin->instance,
                                            .software = "plugin",
                                            .timeout_ms = plugin->timeout_ms};
    rc = client_new(self, &login, scope, NULL, callbacks, user, out, err);
    if (rc != STI_OK) {
        gateway_scope_free(scope);
    }
    return rc;
}

static int client_open_sibling(struct sti_gateway_client *other,
                               const struct sti_gateway_callbacks *callbacks, void *user,
                               struct sti_gateway_client **out, struct sti_err *err)
{
    *out = NULL;
    int rc = gateway_check_alive(other, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (other->account == NULL || other->scope != NULL) {
        return sti_err_set(
            err, STI_E_PRECONDITION,
            "only a client that has logged in, and is no plugin, can have a sibling");
    }

    const struct sti_gateway_login login = {
        .struct_size = sizeof login,
        .flags = (other->credentials.encrypted ? STI_GATEWAY_ENCRYPTED : 0) |
                 (other->quota_fails ? STI_GATEWAY_QUOTA_FAILS : 0) |
                 (other->is_unordered ? STI_GATEWAY_UNORDERED : 0),
        .listener = other->request.listener,
        .peer = other->request.peer,
        .client_id = other->request.client_id,
        .software = other->software,
        .certificate = other->credentials.identity,
        .timeout_ms = (uint32_t)(other->timeout_us / 1000)};
    return client_new(other->broker, &login, NULL, other, callbacks, user, out, err);
}

static void client_close(struct sti_gateway_client *client)
{
    if (client == NULL) {
        return;
    }

    /* The transport's limit on connections does not cover the client from here on. */
    if (client->account != NULL) {
        pool_force(client->account, CLOSED_COST_BYTES);
    }
    callbacks_forget(client);

    pthread_mutex_lock(&client->mu);
    client->is_closed = true;
    client->is_woken = true; /* by this call, so no other thread posts the task */
    pthread_mutex_unlock(&client->mu);

    if (!client->is_polling) {
        client_poll(client);
    }
}

static void client_pause(struct sti_gateway_client *client)
{
    client->paused_us = MIN(client->paused_us, sti_now_us(client->broker->host));
}

static void client_resume(struct sti_gateway_client *client)
{
    if (client->paused_us != BROKER_NEVER) {
        client->paused_us = BROKER_NEVER;
        gateway_wake(client);
    }
}

static uint32_t client_retry_after_ms(struct sti_gateway_client *client)
{
    uint64_t now_us = sti_now_us(client->broker->host);
    return (uint32_t)howmany(client->quota_until_us - MIN(client->quota_until_us, now_us), 1000);
}

const struct sti_gateway broker_gateway_vtable = {
    .iface = {.struct_size = sizeof(struct sti_gateway),
              .major = STI_GATEWAY_MAJOR,
              .minor = STI_GATEWAY_MINOR,
              .id = STI_GATEWAY_ID},
    .open = client_open,
    .close = client_close,
    .poll = client_poll,
    .publish = gateway_publish,
    .subscribe = gateway_subscribe,
    .unsubscribe = gateway_unsubscribe,
    .pause = client_pause,
    .resume = client_resume,
    .open_plugin = client_open_plugin,
    .ensure_topic = gateway_ensure_topic,
    .sync = gateway_sync,
    .position = gateway_position,
    .retry_after_ms = client_retry_after_ms,
    .authorize = gateway_access_authorize,
    .audit_change = gateway_access_audit,
    .open_sibling = client_open_sibling,
    .charge_read = gateway_charge_read,
    .has_topic = gateway_has_topic,
    .join_group = gateway_join_group,
    .leave_group = gateway_leave_group,
    .commit = gateway_commit,
    .rewind = gateway_rewind,
    .resume_partition = gateway_resume_partition,
    .lag = gateway_lag,
    .reserve_topic = gateway_reserve_topic,
    .unreserve_topic = gateway_unreserve_topic,
    .skipped_to = gateway_skipped_to,
    .find_topic = gateway_find_topic,
    .list_topics = gateway_list_topics,
    .follow = gateway_follow,
    .describe_partition = gateway_describe_partition,
    .is_mirrored = gateway_is_mirrored,
};

/* ---- lifecycle ------------------------------------------------------------------------------ */

void broker_gateway_init(struct broker *broker, const void *conf)
{
    struct broker_gateway *gateway = broker->gateway;
    uint64_t inflight =
        pool_total(broker->host, POOL_INFLIGHT, broker->limits->conf->inflight_bytes_max);
    (void)conf;

    /* In the pool of requests in flight, waiting records could keep out their own batches. */
    pool_init_shared(&gateway->pool, broker->host,
                     &(struct pool_limits){.resource = "gateway_bytes",
                                           .what = "bytes of waiting records and subscriptions",
                                           .total_option = "broker.inflight_bytes_max / 4",
                                           .total = howmany(inflight, POOL_PART)});
    gateway->pending = xcheck(sti_work_new());
    pthread_mutex_init(&gateway->tails_mu, NULL);
}

void broker_gateway_start(struct broker *broker)
{
    pool_publish(&broker->gateway->pool, broker->host);
}

void broker_gateway_stop(struct broker *broker)
{
    pool_unpublish(&broker->gateway->pool);
}

bool broker_gateway_stopped(struct broker *broker, uint32_t deadline_ms)
{
    return sti_work_wait(broker->gateway->pending, deadline_ms, NULL) == STI_OK;
}

void broker_gateway_fini(struct broker *broker)
{
    struct broker_gateway *gateway = broker->gateway;

    hash_table_fini(&gateway->tails);
    pthread_mutex_destroy(&gateway->tails_mu);
    sti_work_free(gateway->pending);
    pool_fini(&gateway->pool);
}
