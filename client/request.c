/* request.c -- sends a request to any server, to a partition's leader or to a coordinator, with
 * retries.
 *
 *     start -> attempt -> done, or: retriable failure -> timer -> attempt ...
 *
 * With several servers, the first attempt of an idempotent request gets half a second, and each
 * retry twice as much, so that a hung server does not use up the timeout. If another server may
 * succeed, the retry is immediate. That includes an unknown topic, because servers learn of a new
 * topic at different times.
 *
 * A request to the object store is slow, so that limit applies only until it is connected. The node
 * has retried the store itself, so its UNAVAILABLE is retried only briefly.
 *
 * A client that has never reached a server gives up early when all servers refuse the connection.
 */
#include "internal.h"

#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

#define ATTEMPT_MIN_US 500000u
#define SILENT_US      2000000u
#define STORE_RETRY_US 2000000u
#define NODE_WAIT_MS   5000u /* timeout for one of all nodes; then the round starts again */

static void attempt(struct client_request *req);

static void request_end(struct client_request *req, const struct sti_err *err)
{
    struct sti_client *client = req->client;

    grpc_slice_unref(req->packed);

    /* Call `done` before the count falls, so that sti_client_free also waits for any request that
     * `done` starts. */
    req->done(req, err);

    pthread_mutex_lock(&client->mu);
    if (--client->requests_active == 0) {
        pthread_cond_broadcast(&client->idle);
    }
    pthread_mutex_unlock(&client->mu);
}

static void request_unlink(struct client_request *req)
{
    pthread_mutex_lock(&req->client->mu);
    list_remove(&req->node);
    pthread_mutex_unlock(&req->client->mu);
}

/* ---- coordinators ---------------------------------------------------------------------------- */

struct client_conn *client_coordinator_conn(struct sti_client *client,
                                            struct client_coordinator *coordinator)
{
    pthread_mutex_lock(&client->mu);
    struct client_conn *conn = coordinator->conn;
    const struct client_conn *asked = coordinator->asked;
    pthread_mutex_unlock(&client->mu);

    if (conn != NULL) {
        return conn;
    }

    /* Continue after the last server that was asked, not after the one that it has named. A node
     * that is cut off keeps naming the former coordinator, and could be asked again and again. */
    conn = client_conn_any(client, asked);

    pthread_mutex_lock(&client->mu);
    coordinator->asked = conn;
    pthread_mutex_unlock(&client->mu);
    return conn;
}

bool client_coordinator_update(struct sti_client *client, struct client_coordinator *coordinator,
                               struct client_conn *from, const struct client_failure *failure)
{
    struct client_conn *next = from; /* a success or a final refusal comes from the coordinator */
    uint64_t now = client_now_us();

    if (failure != NULL && failure->err.code != STI_E_UNAUTHENTICATED &&
        (failure->err.traits & (STI_TRAIT_REFRESH | STI_TRAIT_RETRIABLE)) != 0) {
        next =
            failure->leader_hint[0] == '\0' ? NULL : client_conn_get(client, failure->leader_hint);
    }

    pthread_mutex_lock(&client->mu);
    if (failure != NULL && failure->err.code == STI_E_TIMED_OUT) {
        coordinator->silent = from;
        coordinator->silent_until_us = now + SILENT_US;
    }

    if (next != from && next == coordinator->silent && now < coordinator->silent_until_us) {
        next = NULL;
    }

    coordinator->conn = next;
    pthread_mutex_unlock(&client->mu);
    return next != NULL && next != from;
}

/* ---- attempts ------------------------------------------------------------------------------ */

/* Return the wait of a request that is over a quota. Neither that wait nor the refused attempt
 * counts against its timeout. */
static uint64_t throttle(struct client_request *req)
{
    uint64_t wait_us = client_backoff_us(req->client, 0, req->failure.retry_after_ms);
    uint64_t throttled_us = client_now_us() - req->attempt_us + wait_us;

    req->due_us += throttled_us;
    if (req->store_due_us != 0 && req->store_due_us != UINT64_MAX) {
        req->store_due_us += throttled_us;
    }
    if (req->throttled_us != NULL) {
        atomic_fetch_add(req->throttled_us, throttled_us);
    }

    client_notify_throttled(req->client, &req->failure);
    return wait_us;
}

/* Return true if the failed request may be retried, and set the delay before the retry. */
static bool may_repeat(struct client_request *req, uint64_t *wait_us)
{
    const struct sti_err *err = &req->failure.err;

    if (req->once || req->failure.at_once) {
        *wait_us = 0;
        return !req->once;
    }

    if (req->failure.over_quota && !req->closing) {
        *wait_us = throttle(req);
        return true;
    }

    uint32_t tried = ++req->failures;
    bool has_better_server;
    if (req->coordinator != NULL) {
        has_better_server =
            client_coordinator_update(req->client, req->coordinator, req->conn, &req->failure);
    } else {
        has_better_server = err->code != STI_E_THROTTLED && !req->fixed;
    }

    bool has_untried = tried < atomic_load(&req->client->conn_count);
    bool unknown = err->code == STI_E_UNKNOWN_TOPIC || err->code == STI_E_UNKNOWN_PARTITION;
    if (req->topic != NULL && (err->traits & STI_TRAIT_REFRESH) != 0) {
        has_better_server =
            client_topic_leader_moved(req->topic, req->partition, req->conn, &req->failure);
    }

    /* Immediate retries are limited, or servers that refer to each other would cause a loop. */
    if (has_untried && has_better_server) {
        *wait_us = 0;
    } else {
        *wait_us = client_backoff_us(req->client, tried - 1, req->failure.retry_after_ms);
    }

    /* The server may not have received the metadata of a new topic yet. */
    if (unknown && req->idempotent) {
        if (req->topic != NULL) {
            return client_topic_leader_is_stale(req->topic, err->code, NULL);
        }
        return has_untried;
    }

    if (err->code == STI_E_UNAVAILABLE &&
        client_all_servers_refuse(req->client, req->began_us, &req->failure.err)) {
        return false;
    }

    bool refused = err->code == STI_E_UNAVAILABLE && req->failure.has_response;
    bool store_is_down = req->store_due_us != 0 && refused && !has_untried;
    if (store_is_down && client_now_us() > req->began_us + STORE_RETRY_US) {
        return false;
    }

    /* The new coordinator of a queue group refuses these for a whole session timeout. */
    bool changes_group = req->method == CLIENT_RESET_OFFSETS ||
                         req->method == CLIENT_DELETE_GROUP || req->method == CLIENT_DELETE_OFFSETS;
    if (refused && changes_group) {
        client_notify_refused(req->client, req->began_us, err->msg);
    }

    client_notify_waiting(req->client, req->began_us);
    return client_may_retry(err->traits, req->idempotent);
}

static void request_failed(struct client_request *req)
{
    uint64_t wait;

    req->in_doubt = req->in_doubt || (req->failure.err.traits & STI_TRAIT_INDEFINITE) != 0;
    bool useful = may_repeat(req, &wait);
    if (useful) {
        req->failure.err = client_refusal_update(&req->refusal, req->conn, &req->failure);
    }

    pthread_mutex_lock(&req->client->mu);
    bool cancelled = req->cancelled;
    bool again = !cancelled && useful && client_now_us() + wait < req->due_us;
    if (again) {
        client_timer_start(req->client, &req->retry, client_now_us() + wait);
    }
    pthread_mutex_unlock(&req->client->mu);

    if (!again) {
        if (cancelled) {
            uint32_t unknown = req->failure.err.traits & STI_TRAIT_INDEFINITE;
            req->failure.err.code = STI_E_CANCELLED;
            req->failure.err.traits = unknown;
        }

        struct sti_err err = req->failure.err;
        request_unlink(req);
        request_end(req, &err);
    }
}

static void retry_fire(struct client_timer *timer, bool cancelled)
{
    struct client_request *req = STI_CONTAINER_OF(timer, struct client_request, retry);

    if (cancelled) {
        request_failed(req);
    } else {
        attempt(req);
    }
}

int client_malformed(struct client_request *req)
{
    return sti_err_set(&req->failure.err, STI_E_INTERNAL, "%s: malformed response",
                       client_method_descriptor(req->method)->name);
}

int client_response_parse(struct client_request *req, const uint8_t *data, size_t len)
{
    if (req->parse == NULL) {
        return STI_OK;
    }

    req->response =
        protobuf_c_message_unpack(client_method_descriptor(req->method)->output, NULL, len, data);
    int rc = req->response == NULL ? client_malformed(req) : req->parse(req);
    protobuf_c_message_free_unpacked(req->response, NULL); /* NULL if a result owns it */
    req->response = NULL;
    return rc;
}

static void attempt_done(struct client_call *call, grpc_byte_buffer *in,
                         const struct client_failure *failure)
{
    struct client_request *req = STI_CONTAINER_OF(call, struct client_request, call);
    size_t len = 0;

    memset(&req->failure, 0, sizeof req->failure);
    if (failure != NULL) {
        req->failure = *failure;
        if (failure->other_cluster && !req->lookup) {
            client_topics_refresh_start(req->client);
        }
        request_failed(req);
        return;
    }

    uint8_t *data = client_gather(in, &len);
    int rc = data == NULL ? sti_err_set(&req->failure.err, STI_E_NO_MEMORY,
                                        "client: no memory for an answer of %zu bytes", len)
                          : client_response_parse(req, data, len);

    if (req->secret && data != NULL) {
        explicit_bzero(data, len);
    }

    free(data);
    if (rc != STI_OK) {
        request_failed(req);
        return;
    }

    if (req->coordinator != NULL) {
        (void)client_coordinator_update(req->client, req->coordinator, req->conn, NULL);
    }

    request_unlink(req);
    request_end(req, NULL);
}

static void attempt(struct client_request *req)
{
    uint64_t due = req->due_us;

    req->attempt_us = client_now_us();

    /* After a refused token, stay with the same server: it accepts the token that it issues. */
    if (!req->fixed && req->failure.err.code != STI_E_UNAUTHENTICATED) {
        if (req->topic != NULL) {
            req->conn = client_topic_leader(req->topic, req->partition);
        } else if (req->coordinator != NULL) {
            req->conn = client_coordinator_conn(req->client, req->coordinator);
        } else {
            req->conn = client_conn_any(req->client, req->conn);
        }
    }

    /* One silent server must not use up the whole timeout while another could respond. The limit
     * doubles with each failure, so that a slow request succeeds in the end. */
    if (req->idempotent && atomic_load(&req->client->conn_count) > 1) {
        uint32_t doublings = req->failures;
        if (req->coordinator != NULL) {
            doublings += 2; /* a coordinator may wait for replicas */
        }

        uint64_t limit_us = client_now_us() + ((uint64_t)ATTEMPT_MIN_US << MIN(doublings, 16u));
        due = MIN(due, limit_us);
    }

    req->call.done = attempt_done;
    req->call.response_due_us =
        req->transfer_us != 0 ? req->attempt_us + req->transfer_us : req->store_due_us;
    client_call_start(&req->call, req->conn, req->method,
                      grpc_raw_byte_buffer_create(&req->packed, 1), due + CLIENT_DEADLINE_SLACK_US);
}

/* ---- the interface ------------------------------------------------------------------------- */

void client_request_start(struct sti_client *client, struct client_request *req)
{
    size_t len = protobuf_c_message_get_packed_size(req->message);

    req->client = client;
    if (req->due_us == 0) {
        req->due_us = client_due_us(client->config.timeout_ms);
    }

    req->packed = req->secret ? client_secret_slice(len) : grpc_slice_malloc(len);
    (void)protobuf_c_message_pack(req->message, GRPC_SLICE_START_PTR(req->packed));
    memset(&req->call, 0, sizeof req->call);
    memset(&req->retry, 0, sizeof req->retry);
    req->retry.fire = retry_fire;
    req->retry.awaits_leader = req->topic != NULL;
    req->began_us = client_now_us();
    req->failures = 0;
    req->refusal.from = NULL;
    req->failure.err.code = STI_OK;

    pthread_mutex_lock(&client->mu);
    client->requests_active++;

    bool refused = req->cancelled = req->cancelled || client->stopping;
    if (!refused) {
        list_push_front(&client->requests, &req->node);
    }
    pthread_mutex_unlock(&client->mu);

    if (refused) {
        struct sti_err err;
        sti_err_set(&err, STI_E_CANCELLED, "client: the call was cancelled before it was sent");
        err.traits = 0;
        request_end(req, &err);
    } else {
        attempt(req);
    }
}

/* @locks client->mu held */
static void cancel(struct sti_client *client, struct client_request *req)
{
    STI_ASSERT_LOCKED(&client->mu);

    req->cancelled = true;
    if (list_is_linked(&req->node)) { /* the request is active */
        client_call_cancel(client, &req->call);
        client_timer_cancel(client, &req->retry);
    }
}

void client_request_cancel(struct sti_client *client, struct client_request *req)
{
    pthread_mutex_lock(&client->mu);
    cancel(client, req);
    pthread_mutex_unlock(&client->mu);
}

void client_requests_cancel(struct sti_client *client, bool stop)
{
    pthread_mutex_lock(&client->mu);
    client->stopping = client->stopping || stop;

    LIST_FOR_EACH (req, &client->requests, struct client_request, node) {
        cancel(client, req);
    }

    while (stop && client->requests_active > 0) {
        pthread_cond_wait(&client->idle, &client->mu);
    }
    pthread_mutex_unlock(&client->mu);
}

struct waiter {
    pthread_mutex_t mu;
    pthread_cond_t cond;
    bool done;
    int rc;
    struct sti_err *err;
};

static void waiter_done(struct client_request *req, const struct sti_err *err)
{
    struct waiter *w = req->arg;

    pthread_mutex_lock(&w->mu);
    w->rc = err == NULL ? STI_OK : err->code;

    if (err != NULL && w->err != NULL) {
        *w->err = *err;
    }

    w->done = true;
    pthread_cond_signal(&w->cond);
    pthread_mutex_unlock(&w->mu);
}

int client_request_run(struct sti_client *client, struct client_request *req, struct sti_err *err)
{
    struct waiter w = {.rc = STI_OK, .err = err};
    if (client_on_poll_thread(client)) {
        return sti_err_set(err, STI_E_WOULD_BLOCK, "not from a callback: the call would wait");
    }

    pthread_mutex_init(&w.mu, NULL);
    client_cond_init(&w.cond);
    req->done = waiter_done;
    req->arg = &w;
    client_request_start(client, req);

    pthread_mutex_lock(&w.mu);
    while (!w.done) {
        pthread_cond_wait(&w.cond, &w.mu);
    }
    pthread_mutex_unlock(&w.mu);

    pthread_mutex_destroy(&w.mu);
    pthread_cond_destroy(&w.cond);
    return w.rc;
}

/* ---- responses that are kept ----------------------------------------------------------------- */

struct result {
    ProtobufCMessage *response;
    max_align_t bytes[];
};

void *client_result_new(struct client_request *req, size_t size)
{
    struct result *result = calloc(1, sizeof *result + size);
    if (result == NULL) {
        (void)client_no_memory(&req->failure.err);
        return NULL;
    }

    result->response = req->response;
    req->response = NULL;
    req->result = result->bytes;
    return req->result;
}

void client_result_free(void *result)
{
    if (result != NULL) {
        struct result *whole = STI_CONTAINER_OF(result, struct result, bytes);
        protobuf_c_message_free_unpacked(whole->response, NULL);
        free(whole);
    }
}

int client_parse_response(struct client_request *req)
{
    const struct client_response newest = {.next = req->result, .message = req->response};
    struct client_response *response = client_result_new(req, sizeof *response);
    if (response == NULL) {
        return STI_E_NO_MEMORY;
    }

    *response = newest;
    return STI_OK;
}

void client_responses_free(struct client_response *responses)
{
    while (responses != NULL) {
        struct client_response *next = responses->next;
        client_result_free(responses);
        responses = next;
    }
}

static const char *string_field(const struct client_response *response, const char *name)
{
    const ProtobufCFieldDescriptor *field =
        protobuf_c_message_descriptor_get_field_by_name(response->message->descriptor, name);
    return *(char *const *)(const void *)((const char *)response->message + field->offset);
}

static const char *next_node(const struct client_response *response)
{
    return string_field(response, "next_node");
}

const char *client_responses_incomplete(const struct client_response *responses)
{
    for (; responses != NULL; responses = responses->next) {
        const char *reason = string_field(responses, "incomplete");
        if (reason[0] != '\0') {
            return reason;
        }
    }
    return NULL;
}

/* Return true if the newest response names a next node that an earlier one has named. */
static bool ring_closed(const struct client_response *newest)
{
    for (const struct client_response *response = newest->next; response != NULL;
         response = response->next) {
        if (strcmp(next_node(response), next_node(newest)) == 0) {
            return true;
        }
    }
    return false;
}

/* Collect the responses of all nodes. Each names the next node, so the nodes form a ring.
 * Throttle time is added to the deadline of `any`, and its next run begins at another server. */
static int ring_run(struct sti_client *client, struct client_request *any,
                    struct client_response **out, struct sti_err *err)
{
    struct client_request req = *any;
    int rc = client_request_run(client, &req, err);

    any->due_us = req.due_us;
    any->conn = req.conn;
    while (rc == STI_OK && req.result != NULL && !ring_closed(req.result)) {
        const char *address = next_node(req.result);
        if (address[0] == '\0') {
            rc = sti_err_set(err, STI_E_UNSUPPORTED, "the response of a server names no next node");
            break;
        }

        struct client_response *responses = req.result;
        req = *any;
        req.result = responses;
        uint64_t due_us = MIN(client_due_us(NODE_WAIT_MS), any->due_us);
        req.due_us = due_us;
        req.conn = client_conn_get(client, address);
        req.fixed = true;
        rc = req.conn == NULL ? client_no_memory(err) : client_request_run(client, &req, err);
        any->due_us += req.due_us - due_us;
    }

    if (rc != STI_OK) {
        client_responses_free(req.result);
    }

    *out = rc == STI_OK ? req.result : NULL;
    return rc;
}

int client_request_all_nodes(struct sti_client *client, enum client_method method,
                             const ProtobufCMessage *message, struct client_response **out,
                             struct sti_err *err)
{
    struct client_request any = {.method = method,
                                 .message = message,
                                 .idempotent = true,
                                 .due_us = client_due_us(client->config.timeout_ms),
                                 .parse = client_parse_response};
    struct sti_err own;
    int rc;

    do { /* the next attempt skips a node that has failed */
        sti_err_clear(&own);
        rc = ring_run(client, &any, out, &own);
        if (rc == STI_OK || rc == STI_E_WOULD_BLOCK || !client_may_retry(own.traits, true)) {
            break;
        }
    } while (client_now_us() < any.due_us && atomic_load(&client->connected));

    /* The first server may be the only one that is cut off, so ask a second one. */
    bool is_partial = rc == STI_OK && client_responses_incomplete(*out) != NULL;
    if (is_partial && client_conn_any(client, any.conn) != any.conn) {
        struct client_response *second;
        if (ring_run(client, &any, &second, &own) == STI_OK &&
            client_responses_incomplete(second) == NULL) {
            client_responses_free(*out);
            *out = second;
        } else {
            client_responses_free(second);
        }
    }

    if (rc != STI_OK && err != NULL) {
        *err = own;
    }
    return rc;
}
