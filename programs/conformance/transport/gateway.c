/* gateway.c -- the gateway that a transport meets in the suite.
 *
 * Each record becomes one produce call of the scripted broker, so the same cases test transports of
 * both kinds. Every login succeeds, and has every right. Subscriptions and the creation of topics
 * are refused.
 */
#include "transport_suite.h"

#include <pthread.h>

#include "lib/base/list.h"
#include "lib/base/timespec.h"
#include "lib/base/xalloc.h"

struct sti_gateway_client {
    struct sti_gateway_callbacks callbacks;
    void *user;
    struct sti_request request;
    char peer[256];
    struct list calls; /* in the order of `publish`. @locks mu */
    bool is_woken;     /* @locks mu */
    bool is_polling, is_closed;
};

struct call {
    struct list_node node;
    struct sti_gateway_client *client; /* NULL after its close. @locks mu */
    bool is_done;                      /* @locks mu */
    uint64_t tag;
    struct sti_request request;
    struct sti_produce produce;
    struct sti_produce_row row, *rows[1];
    struct sti_batch_builder *builder;
    struct sti_slice batch;
    char peer[256], topic[STI_TOPIC_NAME_MAX + 1];
};

static pthread_mutex_t mu = PTHREAD_MUTEX_INITIALIZER;

/* @locks mu held */
static void wake(struct sti_gateway_client *client)
{
    if (!client->is_woken) {
        client->is_woken = true;
        client->callbacks.wake(client->user);
    }
}

static void call_free(struct call *call)
{
    sti_batch_builder_free(call->builder);
    free(call);
}

static void on_done(struct sti_produce *produce)
{
    struct call *call = produce->user;

    pthread_mutex_lock(&mu);
    call->is_done = true;
    if (call->client != NULL) {
        wake(call->client);
    } else {
        call_free(call);
    }
    pthread_mutex_unlock(&mu);
}

bool transport_is_gateway_call(const struct sti_produce *call)
{
    return call->done == on_done;
}

static int on_open(void *self, const struct sti_gateway_login *login,
                   const struct sti_gateway_callbacks *callbacks, void *user,
                   struct sti_gateway_client **out, struct sti_err *err)
{
    static uint64_t opened; /* @locks mu */
    const struct timespec now = timespec_in_ms(CLOCK_MONOTONIC, 0);
    (void)self;
    (void)err;

    CONFORM_CHECK(login->struct_size >= sizeof *login && STI_HAS(callbacks, wake));
    CONFORM_EXPECT(login->listener != NULL && strcmp(login->listener, CONFORM_SUBJECT) == 0,
                   "open: `listener` is not the name of the instance");

    struct sti_gateway_client *client = *out = xcalloc(1, sizeof *client);
    client->callbacks = *callbacks;
    client->user = user;
    (void)snprintf(client->peer, sizeof client->peer, "%s", login->peer == NULL ? "" : login->peer);
    client->request = (struct sti_request){.struct_size = sizeof client->request,
                                           .principal = TRANSPORT_PRINCIPAL,
                                           .client_id = "",
                                           .listener = CONFORM_SUBJECT,
                                           .trace_id = "",
                                           .received_us = (uint64_t)now.tv_sec * 1000000u +
                                                          (uint64_t)now.tv_nsec / 1000u};
    (void)atomic_fetch_add(&transport_broker.open_clients, 1);

    pthread_mutex_lock(&mu);
    client->request.connection = ++opened;
    wake(client);
    pthread_mutex_unlock(&mu);
    return STI_OK;
}

static void on_close(struct sti_gateway_client *client)
{
    if (client == NULL) {
        return;
    }

    pthread_mutex_lock(&mu);
    LIST_FOR_EACH_SAFE (call, &client->calls, struct call, node) {
        list_remove(&call->node);
        call->client = NULL;
        if (call->is_done) {
            call_free(call);
        }
    }
    pthread_mutex_unlock(&mu);

    (void)atomic_fetch_sub(&transport_broker.open_clients, 1);
    client->is_closed = true;
    if (!client->is_polling) {
        free(client);
    }
}

/* Remove the first call, if it is done. */
static struct call *call_take(struct sti_gateway_client *client)
{
    pthread_mutex_lock(&mu);
    struct call *call = LIST_OBJECT(list_first(&client->calls), struct call, node);
    bool is_done = call != NULL && call->is_done;
    if (is_done) {
        list_remove(&call->node);
    }
    pthread_mutex_unlock(&mu);
    return is_done ? call : NULL;
}

static void on_poll(struct sti_gateway_client *client)
{
    struct sti_gateway_callbacks *callbacks = &client->callbacks;

    CONFORM_EXPECT(!client->is_polling, "two calls of `poll` overlap");
    client->is_polling = true;
    pthread_mutex_lock(&mu);
    client->is_woken = false;
    pthread_mutex_unlock(&mu);

    if (callbacks->opened != NULL) {
        callbacks->opened(client->user, TRANSPORT_PRINCIPAL);
        callbacks->opened = NULL;
    }
    for (struct call *call = call_take(client); call != NULL; call = call_take(client)) {
        if (callbacks->published != NULL) {
            callbacks->published(client->user, call->tag, call->row.status, 0,
                                 call->row.base_offset, &call->row.err);
        }
        call_free(call);
    }

    client->is_polling = false;
    if (client->is_closed) {
        free(client);
    }
}

static struct call *call_new(struct sti_gateway_client *client, const struct sti_gateway_message *m)
{
    struct call *call = xcalloc(1, sizeof *call);
    const uint8_t *data;
    size_t len;

    CONFORM_EQ(sti_batch_builder_new(&call->builder, STI_CODEC_NONE, 0, NULL), STI_OK);
    CONFORM_EQ(sti_batch_builder_append(call->builder, m->timestamp_ms, m->key, m->key_len,
                                        m->value, m->value_len, m->headers, m->header_count, NULL),
               STI_OK);
    CONFORM_EQ(sti_batch_builder_finish(call->builder, &data, &len, NULL), STI_OK);
    call->batch = sti_slice_borrow(data, len);
    (void)snprintf(call->topic, sizeof call->topic, "%s", m->topic);

    call->client = client;
    call->request = client->request;
    call->request.peer = memcpy(call->peer, client->peer, sizeof call->peer);
    call->row = (struct sti_produce_row){
        .topic = call->topic, .slices = &call->batch, .slice_count = 1, .base_offset = -1};
    call->rows[0] = &call->row;
    call->produce = (struct sti_produce){.row_count = 1,
                                         .request = &call->request,
                                         .rows = call->rows,
                                         .done = on_done,
                                         .user = call};
    return call;
}

static int on_publish(struct sti_gateway_client *client, const struct sti_gateway_message *message,
                      uint64_t tag, struct sti_err *err)
{
    (void)err;
    CONFORM_CHECK(message->struct_size >= sizeof *message && message->topic != NULL);

    struct call *call = call_new(client, message);
    call->tag = tag;
    pthread_mutex_lock(&mu);
    list_push_back(&client->calls, &call->node);
    pthread_mutex_unlock(&mu);

    int rc = transport_produce(NULL, &call->produce, &call->row.err);
    if (rc != STI_OK) {
        call->row.status = rc;
        on_done(&call->produce);
    }
    return STI_OK;
}

static int refuse_subscribe(struct sti_gateway_client *client,
                            const struct sti_gateway_subscription *subscription, uint64_t tag,
                            struct sti_err *err)
{
    (void)client;
    (void)subscription;
    (void)tag;
    return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                       "the gateway of the suite has no subscriptions");
}

static void check_open(struct sti_gateway_client *client)
{
    CONFORM_EXPECT(!client->is_closed, "a client was used after its `close`");
}

static void on_unsubscribe(struct sti_gateway_client *client, uint64_t tag)
{
    (void)tag;
    check_open(client);
}

static int on_open_plugin(void *self, const struct sti_gateway_plugin *plugin,
                          const struct sti_gateway_callbacks *callbacks, void *user,
                          struct sti_gateway_client **out, struct sti_err *err)
{
    CONFORM_CHECK(plugin->struct_size >= offsetof(struct sti_gateway_plugin, flags));

    const struct sti_gateway_login login = {.struct_size = sizeof login,
                                            .listener = plugin->instance};
    return on_open(self, &login, callbacks, user, out, err);
}

static int on_open_sibling(struct sti_gateway_client *other,
                           const struct sti_gateway_callbacks *callbacks, void *user,
                           struct sti_gateway_client **out, struct sti_err *err)
{
    check_open(other);

    const struct sti_gateway_login login = {
        .struct_size = sizeof login, .listener = CONFORM_SUBJECT, .peer = other->peer};
    return on_open(NULL, &login, callbacks, user, out, err);
}

static int refuse_topic(struct sti_gateway_client *client, const struct sti_gateway_topic *topic,
                        uint64_t tag, struct sti_err *err)
{
    (void)tag;
    check_open(client);
    CONFORM_CHECK(topic->struct_size >= sizeof *topic && topic->name != NULL);
    return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "the gateway of the suite creates no topics");
}

static int refuse_sync(struct sti_gateway_client *client, uint64_t tag, uint64_t sync_tag,
                       struct sti_err *err)
{
    (void)tag;
    (void)sync_tag;
    check_open(client);
    return sti_err_set(err, STI_E_NOT_FOUND, "no subscription has this tag");
}

static int64_t on_position(struct sti_gateway_client *client, uint64_t tag, int32_t partition)
{
    (void)tag;
    (void)partition;
    check_open(client);
    return -1;
}

static uint32_t on_retry_after_ms(struct sti_gateway_client *client)
{
    check_open(client);
    return 0;
}

static void check_access(void *self, const struct sti_gateway_access *access)
{
    (void)self;
    CONFORM_CHECK(access->struct_size >= sizeof *access && access->principal != NULL);
}

static int on_authorize(void *self, const struct sti_gateway_access *access, struct sti_err *err)
{
    (void)err;
    check_access(self, access);
    return STI_OK;
}

static int on_charge_read(struct sti_gateway_client *client, const char *topic, uint64_t bytes,
                          uint32_t *wait_ms)
{
    (void)bytes;
    check_open(client);
    CONFORM_CHECK(topic != NULL);
    *wait_ms = 0;
    return STI_OK;
}

static bool on_has_topic(void *self, const char *topic)
{
    (void)self;
    CONFORM_CHECK(topic != NULL);
    return true;
}

static int refuse_group(struct sti_gateway_client *client, const char *pattern, uint64_t tag,
                        struct sti_err *err)
{
    (void)tag;
    check_open(client);
    CONFORM_CHECK(pattern != NULL);
    return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "this gateway has no room for a member");
}

static int reserve_topic(void *self, const char *instance, const struct sti_gateway_topic *topic,
                         struct sti_gateway_reservation **out, struct sti_err *err)
{
    (void)self, (void)err;
    CONFORM_CHECK(instance != NULL && topic != NULL && topic->name != NULL);
    *out = NULL;
    return STI_OK;
}

static void unreserve_topic(struct sti_gateway_reservation *reservation)
{
    (void)reservation;
}

static int64_t on_skipped_to(struct sti_gateway_client *client, uint64_t tag, int32_t partition)
{
    (void)tag, (void)partition;
    check_open(client);
    return 0;
}

static int find_no_topic(void *self, const char *topic, struct sti_gateway_topic_info *out)
{
    (void)self, (void)topic, (void)out;
    return STI_E_UNAVAILABLE;
}

static uint64_t list_no_topics(void *self, uint64_t known_index,
                               void (*visit)(void *arg, const struct sti_gateway_topic_info *topic),
                               void *arg)
{
    (void)self, (void)visit, (void)arg;
    return known_index;
}

static int refuse_follow(struct sti_gateway_client *client, const struct sti_gateway_start *start,
                         uint64_t tag, struct sti_err *err)
{
    (void)start;
    return refuse_subscribe(client, NULL, tag, err);
}

static bool is_mirrored(void *self, const char *topic)
{
    (void)self, (void)topic;
    return false;
}

/* It assigns no partition, so no call can have a valid one. */
const struct sti_gateway transport_gateway = {.iface = {.struct_size = sizeof transport_gateway,
                                                        .major = STI_GATEWAY_MAJOR,
                                                        .minor = STI_GATEWAY_MINOR,
                                                        .id = STI_GATEWAY_ID},
                                              .open = on_open,
                                              .close = on_close,
                                              .poll = on_poll,
                                              .publish = on_publish,
                                              .subscribe = refuse_subscribe,
                                              .unsubscribe = on_unsubscribe,
                                              .pause = check_open,
                                              .resume = check_open,
                                              .open_plugin = on_open_plugin,
                                              .open_sibling = on_open_sibling,
                                              .ensure_topic = refuse_topic,
                                              .sync = refuse_sync,
                                              .find_topic = find_no_topic,
                                              .list_topics = list_no_topics,
                                              .follow = refuse_follow,
                                              .position = on_position,
                                              .retry_after_ms = on_retry_after_ms,
                                              .authorize = on_authorize,
                                              .audit_change = check_access,
                                              .charge_read = on_charge_read,
                                              .has_topic = on_has_topic,
                                              .join_group = refuse_group,
                                              .leave_group = on_unsubscribe,
                                              .reserve_topic = reserve_topic,
                                              .unreserve_topic = unreserve_topic,
                                              .skipped_to = on_skipped_to,
                                              .is_mirrored = is_mirrored};

static void do_nothing(void)
{
}

static const struct sti_iface *const provides[] = {&transport_gateway.iface, NULL};
const struct conform_broker conform_gateway_broker = {
    .provides = provides, .drained = do_nothing, .stopped = do_nothing};
