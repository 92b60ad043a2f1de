/* client.c -- connects the protocol of a connection to its client of the gateway.
 *
 * The gateway can refuse a record for now, but a protocol cannot undo half of a message. So such a
 * record is copied to a backlog. Input waits until the backlog is empty, which limits it to the
 * records of one message.
 */
#include <stdlib.h>

#include "lib/base/message_copy.h"
#include "lib/base/xalloc.h"
#include "lib/net/inflight.h"
#include "streamit/minmax.h"
#include "tcp.h"

enum {
    OUTPUT_BYTES_MAX = 128 << 10, /* records wait while this much has not been sent */
    CLIENT_ID_LEN_MAX = 255
};

/* A record in the backlog. All that the message points to follows its headers. */
struct waiting_record {
    struct list_node node;
    uint64_t tag;
    size_t size;
    struct sti_gateway_message message;
    struct sti_record_header headers[];
};

/* End the connection without waiting for the results of its records. */
static void abandon(struct tcp_conn *conn, int status, const char *reason)
{
    bool is_refused = status == STI_E_UNAUTHENTICATED || status == STI_E_UNSUPPORTED;

    tcp_conn_end(conn, is_refused ? TCP_CLOSE_UNAUTHENTICATED : TCP_CLOSE_FAILED, status, reason);
    tcp_client_close(conn);
}

/* Check that the protocol may publish and subscribe now. */
static bool check_logged_in(struct tcp_conn *conn)
{
    if (conn->principal == NULL) {
        abandon(conn, STI_E_INTERNAL, "a bug in the protocol: it has not waited for logged_in");
    }
    return conn->phase == TCP_SERVING;
}

/* ---- publishing ------------------------------------------------------------------------------ */

static int backlog_add(struct tcp_conn *conn, const struct sti_gateway_message *message,
                       uint64_t tag, struct sti_err *err)
{
    struct sti_gateway_message copy = {.struct_size = sizeof copy};
    sti_result_copy(&copy, message);

    size_t size = sizeof(struct waiting_record) + message_copy_size(&copy);
    struct waiting_record *record = malloc(size);
    if (record == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory for a record");
    }

    *record = (struct waiting_record){.tag = tag, .size = size};
    record->message = message_copy(record->headers, &copy);
    list_push_back(&conn->backlog, &record->node);
    tcp_conn_charge(conn, size);
    return STI_OK;
}

static void backlog_remove(struct tcp_conn *conn, struct waiting_record *record)
{
    list_remove(&record->node);
    tcp_conn_release(conn, record->size);
    free(record);
}

static void api_publish(const struct sti_connection *api, const struct sti_gateway_message *message,
                        uint64_t tag)
{
    struct tcp_conn *conn = tcp_conn_of(api);
    struct sti_err err;

    bool is_last_record = conn->is_in_ending && conn->client != NULL;
    if (!is_last_record && !check_logged_in(conn)) {
        return;
    }

    int rc = STI_E_WOULD_BLOCK;
    if (list_is_empty(&conn->backlog)) {
        rc = conn->gateway->publish(conn->client, message, tag, &err);
    }
    if (rc == STI_E_WOULD_BLOCK) {
        rc = backlog_add(conn, message, tag, &err);
    }
    if (rc != STI_OK) {
        abandon(conn, rc, err.msg);
        return;
    }

    conn->unpublished++;
}

static void on_writable(void *user)
{
    struct tcp_conn *conn = user;
    struct sti_err err;

    LIST_FOR_EACH_SAFE (record, &conn->backlog, struct waiting_record, node) {
        int rc = conn->gateway->publish(conn->client, &record->message, record->tag, &err);
        if (rc == STI_E_WOULD_BLOCK) {
            return;
        }
        if (rc != STI_OK) {
            abandon(conn, rc, err.msg);
            return;
        }
        backlog_remove(conn, record);
    }
}

static void on_published(void *user, uint64_t tag, int status, int32_t partition, int64_t offset,
                         const struct sti_err *err)
{
    struct tcp_conn *conn = user;
    const struct tcp_metrics *metrics = &conn->listener->metrics;

    conn->unpublished--;
    sti_metric_add(status == STI_OK ? metrics->published : metrics->failed, 1);

    if (conn->protocol->published != NULL) {
        TCP_CALL(conn, published, &conn->api, tag, status, partition, offset, err);
    } else if (status != STI_OK) {
        sti_log(conn->listener->host, STI_LOG_WARN, "produce_dropped",
                "a record has failed, and the protocol cannot report that to its client",
                STI_F_STR("peer", conn->base.peer), STI_F_STR("principal", conn->principal),
                STI_F_STR("reason", err->msg));
    }
}

/* ---- subscriptions --------------------------------------------------------------------------- */

/* Note that a subscription no longer waits for its result. @return NULL if the tag is unknown */
static struct tcp_subscription *subscription_settle(struct tcp_conn *conn, uint64_t tag)
{
    for (uint32_t i = 0; i < conn->subscription_count; i++) {
        struct tcp_subscription *subscription = &conn->subscriptions[i];
        if (subscription->tag == tag) {
            conn->pending_count -= subscription->is_pending ? 1 : 0;
            subscription->is_pending = false;
            return subscription;
        }
    }
    return NULL;
}

static void subscription_remove(struct tcp_conn *conn, uint64_t tag)
{
    struct tcp_subscription *subscription = subscription_settle(conn, tag);
    if (subscription != NULL) {
        *subscription = conn->subscriptions[--conn->subscription_count];
    }
}

static int api_subscribe(const struct sti_connection *api,
                         const struct sti_gateway_subscription *subscription, uint64_t tag,
                         struct sti_err *err)
{
    struct tcp_conn *conn = tcp_conn_of(api);
    if (!check_logged_in(conn)) {
        return sti_err_set(err, STI_E_PRECONDITION, "the connection is closing");
    }

    int rc = conn->gateway->subscribe(conn->client, subscription, tag, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* The gateway limits their number. */
    size_t count = ++conn->subscription_count;
    conn->subscriptions = xrealloc(conn->subscriptions, count * sizeof *conn->subscriptions);
    conn->subscriptions[count - 1] = (struct tcp_subscription){.tag = tag, .is_pending = true};
    conn->pending_count++;
    return STI_OK;
}

static void api_unsubscribe(const struct sti_connection *api, uint64_t tag)
{
    struct tcp_conn *conn = tcp_conn_of(api);
    if (conn->client != NULL) {
        conn->gateway->unsubscribe(conn->client, tag);
        subscription_remove(conn, tag);
    }
}

static void on_subscribed(void *user, uint64_t tag)
{
    struct tcp_conn *conn = user;

    (void)subscription_settle(conn, tag);
    if (conn->phase == TCP_SERVING) {
        TCP_CALL(conn, subscribed, &conn->api, tag);
    }
}

static void on_unsubscribed(void *user, uint64_t tag, int status, const struct sti_err *err)
{
    struct tcp_conn *conn = user;

    subscription_remove(conn, tag);
    if (conn->phase == TCP_SERVING && conn->protocol->unsubscribed != NULL) {
        TCP_CALL(conn, unsubscribed, &conn->api, tag, status, err);
    } else {
        tcp_conn_end(conn, TCP_CLOSE_FAILED, status, err->msg);
    }
}

bool tcp_output_is_full(const struct tcp_conn *conn)
{
    return conn->queued.len + conn->sending.len >= OUTPUT_BYTES_MAX;
}

static bool records_must_wait(const struct tcp_conn *conn)
{
    if (conn->subscription_count == 0) {
        return false;
    }
    if (conn->phase != TCP_SERVING || (conn->holds & STI_HOLD_RECORDS) ||
        tcp_output_is_full(conn)) {
        return true;
    }
    if (conn->records_publish && !list_is_empty(&conn->backlog)) {
        return true;
    }

    /* A client with many connections must not get a full output on each of them. */
    enum pool_verdict verdict = pool_fits(conn->account, 1);
    if (verdict != POOL_OK && !conn->records_paused) {
        (void)pool_report(conn->account, verdict);
    }
    return verdict != POOL_OK;
}

void tcp_client_pace(struct tcp_conn *conn)
{
    if (records_must_wait(conn) == conn->records_paused) {
        return;
    }

    conn->records_paused = !conn->records_paused;
    if (conn->records_paused) {
        conn->gateway->pause(conn->client);
    } else {
        conn->gateway->resume(conn->client);
    }
}

static void on_record(void *user, uint64_t tag, const char *topic, int32_t partition,
                      const struct sti_record *record)
{
    struct tcp_conn *conn = user;
    size_t queued = conn->queued.len;
    uint64_t unpublished = conn->unpublished;

    if (conn->phase == TCP_SERVING) {
        sti_metric_add(conn->listener->metrics.delivered, 1);
        TCP_CALL(conn, record, &conn->api, tag, topic, partition, record);
    }

    conn->record_bytes += conn->queued.len - queued;
    conn->records_publish |= conn->unpublished > unpublished;
    tcp_client_pace(conn);
}

static int api_admit(const struct sti_connection *api, const char *topic, size_t len)
{
    struct tcp_conn *conn = tcp_conn_of(api);
    uint32_t wait_ms = 0;

    if (!check_logged_in(conn)) {
        return STI_E_PRECONDITION;
    }
    if (tcp_output_is_full(conn)) {
        conn->awaits_room = true;
        return STI_E_WOULD_BLOCK;
    }
    if (pool_fits(conn->account, 1) != POOL_OK) {
        conn->admit_us = net_now_us(&conn->base) + TCP_MEMORY_CHECK_US;
        return STI_E_WOULD_BLOCK;
    }

    int rc = conn->gateway->charge_read(conn->client, topic, len, &wait_ms);
    if (rc == STI_E_THROTTLED) {
        conn->admit_us = net_now_us(&conn->base) + (uint64_t)wait_ms * 1000;
        return STI_E_WOULD_BLOCK;
    }
    if (rc != STI_OK) {
        return STI_E_PERMISSION_DENIED;
    }

    sti_metric_add(conn->listener->metrics.delivered, 1);
    return STI_OK;
}

/* ---- the login ------------------------------------------------------------------------------- */

static void on_opened(void *user, const char *principal)
{
    struct tcp_conn *conn = user;
    struct net_conn *base = &conn->base;
    char name[CLIENT_NAME_SIZE];

    client_name_of(&(struct sti_request){.principal = principal, .peer = base->peer}, name);
    struct pool_account *account = net_memory_open(&conn->listener->memory, name);
    if (account == NULL) {
        abandon(conn, STI_E_NO_MEMORY, "out of memory for a login");
        return;
    }

    /* The output so far moves to the client's own account. */
    uint64_t bytes = conn->held_bytes;
    tcp_conn_release(conn, bytes);
    pool_close(conn->account);
    conn->account = account;
    tcp_conn_charge(conn, bytes);

    conn->api.principal = conn->principal = xstrdup(principal);

    /* Only a user must give connections up to other listeners, and devices are often anonymous. So
     * their address counts as a user, by a key that differs from its own. */
    net_conn_set_client(base, net_client_key(principal, ~base->address_hash));
    net_conn_set_busy(base); /* this ends the timeout of the login */

    /* The message with the credentials may also have a request, which `receive` has left. */
    conn->is_incomplete = false;

    TCP_CALL(conn, logged_in, &conn->api);
}

static void on_ended(void *user, int status, const struct sti_err *err)
{
    abandon(user, status, err->msg);
}

static void run_poll(struct net_task *task)
{
    struct tcp_conn *conn = STI_CONTAINER_OF(task, struct tcp_conn, poll);

    if (conn->client != NULL) {
        tcp_client_pace(conn);
        conn->gateway->poll(conn->client);
        tcp_conn_update(conn);
    }
    net_conn_unref(&conn->base);
}

/* Only the task polls, so the gateway does not call this while the task is queued. @thread any */
static void on_wake(void *user)
{
    struct tcp_conn *conn = user;

    net_conn_ref(&conn->base);
    if (!net_post(&conn->base, &conn->poll)) {
        net_conn_unref(&conn->base); /* the connection lingers, and its loop has ended */
    }
}

static const struct sti_gateway_callbacks callbacks = {.struct_size = sizeof callbacks,
                                                       .wake = on_wake,
                                                       .opened = on_opened,
                                                       .ended = on_ended,
                                                       .published = on_published,
                                                       .writable = on_writable,
                                                       .subscribed = on_subscribed,
                                                       .record = on_record,
                                                       .unsubscribed = on_unsubscribed};

static void api_login(const struct sti_connection *api, const struct sti_gateway_login *given)
{
    struct tcp_conn *conn = tcp_conn_of(api);
    const struct tls_session *tls = conn->base.tls;
    struct sti_err err;

    if (conn->phase != TCP_SERVING) {
        return;
    }
    if (conn->client != NULL) {
        abandon(conn, STI_E_INTERNAL, "a bug in the protocol: it has logged in twice");
        return;
    }

    /* Ignoring the credentials would make the client another user. */
    if (given != NULL && given->struct_size == 0) {
        abandon(conn, STI_E_INTERNAL, "a bug in the protocol: a login has no struct_size");
        return;
    }

    struct sti_gateway_login login = {.struct_size = sizeof login};
    if (given != NULL) {
        sti_result_copy(&login, given);
    }
    login.flags = api->flags;
    login.listener = conn->listener->host->instance;
    login.peer = api->peer;
    login.certificate = tls != NULL ? tls_name(tls) : NULL;
    login.subject = login.certificate != NULL ? tls_subject(tls) : NULL;
    if (login.software == NULL) {
        login.software = conn->listener->protocol.name;
    }

    const char *client_id = login.client_id != NULL ? login.client_id : "";
    size_t len = strnlen(client_id, CLIENT_ID_LEN_MAX);
    conn->client_id = xmalloc(len + 1);
    net_listener_copy_text(conn->client_id, len + 1, (const uint8_t *)client_id, len);

    int rc = conn->gateway->open(conn->listener->gateway.self, &login, &callbacks, conn,
                                 &conn->client, &err);
    if (rc != STI_OK) {
        abandon(conn, rc, err.msg);
    }
}

void tcp_client_init(struct tcp_conn *conn)
{
    conn->gateway = sti_gateway_of(&conn->listener->gateway);
    conn->poll.run = run_poll;
    conn->api.login = api_login;
    conn->api.publish = api_publish;
    conn->api.subscribe = api_subscribe;
    conn->api.unsubscribe = api_unsubscribe;
    conn->api.admit = api_admit;
}

bool tcp_client_is_waiting(const struct tcp_conn *conn)
{
    bool is_logging_in = conn->client != NULL && conn->principal == NULL;
    return is_logging_in || conn->pending_count > 0 || !list_is_empty(&conn->backlog);
}

void tcp_client_close(struct tcp_conn *conn)
{
    conn->gateway->close(conn->client);
    conn->client = NULL;

    LIST_FOR_EACH_SAFE (record, &conn->backlog, struct waiting_record, node) {
        backlog_remove(conn, record);
    }
    conn->unpublished = 0;

    free(conn->subscriptions);
    conn->subscriptions = NULL;
    conn->subscription_count = conn->pending_count = 0;
    conn->records_paused = false;
}
