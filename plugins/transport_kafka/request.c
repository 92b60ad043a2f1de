/* request.c -- checks and decodes a request, runs its steps, and encodes its response.
 *
 * A request belongs either to the loop or to its handler. The handler gives it back with end_step.
 * Inside a step on the loop that only sets a flag, and `advance` goes on when the step has
 * returned. So steps never nest, and a request that needs no other thread costs no task. From
 * anywhere else, end_step posts a task, or sends a small response itself as the loop's guest. The
 * request may then be freed before end_step returns.
 */
#include <stdlib.h>

#include "connection.h"
#include "lib/base/encoding.h"
#include "lib/base/xalloc.h"
#include "lib/limits/client_key.h"
#include "streamit/minmax.h"
#include "streamit/text.h"

enum {
    CLIENT_ID_MAX = 255,
    STEPS_PER_PASS = 32,
    /* A request that is too large to decode gets DECODE_FACTOR times the memory, up to the limit.
     * The limit also bounds the time for which it occupies the loop. */
    DECODE_BYTES_MIN = 8 << 10,
    DECODE_BYTES_MAX = 32 << 20,
    DECODE_FACTOR = 16,
    /* The limit per client does not apply to its only request, and a few bytes can ask for a long
     * response. So a request gets a part of memory_bytes_max, within these bounds. Together with
     * the limit per client, that is three quarters of the total. */
    REQUEST_PART = 4,
    PART_BYTES_MIN = 4 << 20,
    ARENA_BYTES_MAX = 256 << 20,
    PRODUCE_NODE_PART = 5,       /* of node.memory_bytes_max, for the largest Produce request */
    UNUSED_BYTES_MAX = 16 << 10, /* of a reservation, that an unsent response may keep */
    LOOP_BYTES_MAX = 4 << 20,    /* with a larger arena, the last step is offloaded */
    ORPHANS_MAX = 256,           /* of one client */
    OVERDRAFT_MS = 1000,         /* of throttle time, with which a request still starts at once */
    RETRY_MS_MIN = 5,
    RETRY_MS_MAX = 500,
    THROTTLED_MS = 100 /* if the broker gives no time */
};

static const char no_memory[] = "out of memory";
static const char closing[] = "the connection is closing";
static const char too_large[] =
    "a request and its response need more than 256 MiB, or a quarter of memory_bytes_max";

static void advance(struct kafka_request *request);

static bool overlaps(const struct kafka_request *request)
{
    return (request->api->flags & KAFKA_API_OVERLAPS) != 0;
}

/* The client of such a request may not wait for it, so the request can outlive its connection. */
static bool is_produce(const struct kafka_request *request)
{
    return request->api->schema == &kafka_schema_produce;
}

static bool has_work_left(const struct kafka_request *request)
{
    return request->step != NULL && request->step != kafka_respond;
}

static struct kafka_api_metrics *metrics_of(const struct kafka_request *request)
{
    return kafka_metrics_of(request->listener, request->api->schema);
}

uint64_t kafka_request_part(const struct kafka_listener *listener)
{
    uint64_t total = listener->memory.clients.limits.total;
    return total == 0 ? 0 : MAX(total / REQUEST_PART, PART_BYTES_MIN);
}

uint64_t kafka_produce_bytes_max(const struct kafka_listener *listener)
{
    uint64_t part = kafka_request_part(listener);
    if (part == 0) {
        return UINT64_MAX;
    }
    if (listener->conf->memory_bytes_max > 0) {
        return part; /* a limit that the operator has set is never exceeded */
    }

    /* Compaction needs a batch twice more. The second bound applies if there are many listeners,
     * because each of them can hold such a request. */
    uint64_t bytes = net_node_bytes(listener->host) / PRODUCE_NODE_PART;
    bytes = MIN(bytes, 2 * listener->memory.clients.limits.total);
    return MAX(bytes, part);
}

static uint64_t arena_bytes_max(const struct kafka_request *request)
{
    uint64_t part = kafka_request_part(request->listener);
    return part == 0 ? ARENA_BYTES_MAX : MIN(part, ARENA_BYTES_MAX);
}

/* ---- the usage of the client ----------------------------------------------------------------- */

static void open_usage(struct kafka_conn *conn, const struct sti_request *context)
{
    const struct sti_binding *broker = &conn->listener->broker;
    net_usage_keep(broker, &conn->usage, net_usage_open(broker, context, conn->session.software));
}

static void count_request(struct kafka_request *request)
{
    struct kafka_conn *conn = request->conn;
    if (!net_usage_matches(conn->usage, &request->context)) {
        open_usage(conn, &request->context);
    }

    sti_usage_add(conn->usage, STI_USAGE_REQUESTS, 1);
    sti_usage_add(conn->usage, STI_USAGE_BYTES_IN, KAFKA_SIZE_BYTES + request->frame->len);
    if (request->api->schema == &kafka_schema_init_producer_id) {
        sti_usage_add(conn->usage, STI_USAGE_PRODUCERS, 1);
    }
}

/* @return NULL if the request was served without a delay, or its error is routine */
static const char *refusal_of(const struct kafka_request *request)
{
    /* With an error of ApiVersions, a client only finds the version to use. */
    if (request->error_code != KAFKA_NONE && request->api->schema != &kafka_schema_api_versions) {
        return kafka_refusal_name(request->error_code);
    }
    if (request->close_reason != NULL && !request->conn->ending) {
        return "DISCONNECTED";
    }
    return request->throttle_ms > 0 || request->starved_us != 0 ? "THROTTLED" : NULL;
}

static void count_response(struct kafka_request *request)
{
    struct kafka_conn *conn = request->conn;
    if ((request->api->flags & KAFKA_API_PUBLIC) != 0) { /* it may set the user or the software */
        open_usage(conn, &request->context);
    }

    sti_usage_add(conn->usage, STI_USAGE_BYTES_OUT, request->out_bytes);
    const char *refusal = refusal_of(request);
    if (refusal != NULL) {
        net_usage_refused(&request->listener->broker, conn->usage, request->api->schema->name,
                          refusal);
    }
}

/* ---- the end of a request -------------------------------------------------------------------- */

static atomic_uint *orphans_of(const struct kafka_request *request)
{
    struct kafka_listener *listener = request->listener;
    uint64_t client = client_key_of(&request->context);
    size_t slot = client_key_slot(listener->orphan_clients, KAFKA_ORPHAN_SLOTS, client);
    return &listener->orphans[slot];
}

static void release_frame(struct kafka_request *request)
{
    if (request->frame != NULL) {
        struct sti_slice slice = net_buffer_slice(request->frame);
        request->frame = NULL;
        sti_slice_release(&slice);
    }
}

/* Free a request that no longer counts in its connection. @thread any */
static void destroy(struct kafka_request *request)
{
    struct kafka_conn *conn = request->conn;
    if (request->release != NULL) {
        request->release(request);
    }
    if (request->orphaned) {
        (void)atomic_fetch_sub(orphans_of(request), 1);
    }

    release_frame(request);
    net_arena_fini(&request->arena);
    pool_close(request->arena.account);
    net_budget_wake(&conn->base);
    sti_metric_sub(request->listener->metrics.in_flight, 1);
    free(request);
    kafka_conn_leave(conn);
}

void kafka_request_free(struct kafka_request *request)
{
    struct kafka_conn *conn = request->conn;
    conn->unsent_bytes -= request->out_bytes;
    conn->active--;

    uint64_t idle_us = kafka_conn_check_idle(conn);
    if (idle_us != UINT64_MAX) {
        net_check_at(&conn->base, idle_us);
    }

    kafka_conn_update(conn);
    destroy(request);
}

/* Let the next request of the connection start. */
static void unhold(struct kafka_request *request)
{
    if (request->conn->holder == request) {
        request->conn->holder = NULL;
    }
}

/* Free the memory of a request that ends its connection without a response. It may be far over the
 * client's limit, and the connection stays open until the earlier responses have been read. */
static void discard(struct kafka_request *request)
{
    if (request->release != NULL) {
        request->release(request);
        request->release = NULL;
    }

    request->close_reason = closing; /* the reason may be in the arena */
    net_arena_fini(&request->arena);
    net_budget_wake(&request->conn->base);
}

/* The handler has ended: queue the response. */
static void finish(struct kafka_request *request)
{
    struct kafka_conn *conn = request->conn;
    uint64_t now_us = sti_now_us(request->listener->host);

    request->ended = true;
    unhold(request);
    produce_window_leave(&conn->window, request->frame->len, now_us);
    release_frame(request);

    /* The response may stay unsent for long, so give back what was reserved and not used. */
    if (request->arena.charged > request->arena.spent + UNUSED_BYTES_MAX) {
        net_arena_rewind(&request->arena, net_arena_mark(&request->arena));
        net_budget_wake(&conn->base);
    }

    conn->running--;
    conn->unsent_bytes += request->out_bytes;
    sti_metric_add(metrics_of(request)->sent_bytes, request->out_bytes);
    sti_histogram_record(metrics_of(request)->duration_us, now_us - request->context.received_us);

    bool loses_connection = is_produce(request) && (conn->base.closed || conn->ending);
    if (loses_connection && (has_work_left(request) || request->close_reason != NULL)) {
        kafka_conn_log_drop(conn, request->close_reason != NULL ? request->close_reason : closing);
    }

    if (conn->base.closed) {
        kafka_request_free(request);
        return;
    }

    count_response(request);
    if (conn->session.authenticated) { /* also right after a login */
        net_conn_set_busy(&conn->base);
    }

    /* Respond at once, but start no further request until the throttle time is over (KIP-219). */
    if (request->throttle_ms > 0) {
        conn->throttled_us =
            MAX(conn->throttled_us, now_us + (uint64_t)request->throttle_ms * 1000);
        net_check_at(&conn->base, conn->throttled_us);
    }

    const struct kafka_schema *schema = request->api->schema;
    conn->session.uses_records |= schema == &kafka_schema_produce || schema == &kafka_schema_fetch;
    if (request->sends_away) {
        kafka_conn_send_away(conn);
    }

    if (request->close_reason != NULL) {
        kafka_conn_fail(conn, KAFKA_CLOSE_FAILED, request->close_reason);
    }
    if (request->resets) {
        kafka_conn_reset(conn);
    }
    if (request->close_reason != NULL && request->out_count == 0) {
        discard(request);
    }

    net_schedule_flush(&conn->base);
    kafka_conn_update(conn);
}

/* ---- steps ----------------------------------------------------------------------------------- */

static void on_posted(struct net_task *task)
{
    struct kafka_request *request = STI_CONTAINER_OF(task, struct kafka_request, task);
    request->delayed = false;
    advance(request);
}

/* Send a small response on the thread that has completed it, if the loop sleeps. The responses of a
 * connection with several requests are left to the loop, which sends them together.
 * @return false if the request must be posted */
static bool respond_as_guest(struct kafka_request *request)
{
    struct kafka_conn *conn = request->conn;

    bool is_small_response = request->step == NULL && request->out_bytes <= NET_GUEST_BYTES_MAX;
    if (!is_small_response || !net_try_enter(&conn->base)) {
        return false;
    }

    bool is_alone = conn->active == 1;
    if (is_alone) {
        on_posted(&request->task);
    }

    net_leave(&conn->base);
    return is_alone;
}

/* Continue the request on the loop, or free it if the loop has stopped. @thread any */
static void post(struct kafka_request *request)
{
    struct net_conn *base = &request->conn->base;

    request->task.run = on_posted;
    net_conn_ref(base);

    if (!respond_as_guest(request) && !net_post(base, &request->task)) {
        if (request->orphaned && has_work_left(request)) {
            kafka_conn_log_drop(request->conn, "the node is stopping");
        }
        destroy(request);
    }
    net_conn_unref(base);
}

static void on_timer(struct sti_task *task)
{
    post(STI_CONTAINER_OF(task, struct kafka_request, timer.task));
}

/* An offloaded step both returns and ends, in either order. The later event posts the request.
 * @return true if the caller must post it, or the step was not offloaded */
static bool offload_leave(struct kafka_request *request)
{
    return atomic_load(&request->offload_refs) == 0 ||
           atomic_fetch_sub(&request->offload_refs, 1) == 1;
}

/* Give the request back to the loop. `step` is the next one, or NULL if the handler has ended. */
static void end_step(struct kafka_request *request, void (*step)(struct kafka_request *request))
{
    struct kafka_conn *conn = request->conn;

    request->step = step;
    if (net_on_loop(&conn->base) && request->in_step) {
        request->pending = false;
        request->step_ended = true;
        return;
    }

    pthread_mutex_lock(&conn->cancel_mu);
    request->pending = false;
    pthread_mutex_unlock(&conn->cancel_mu);

    if (offload_leave(request)) {
        post(request);
    }
}

/* True if the request counts for request_percentage. A login does not, as in Kafka. */
static bool is_timed(const struct kafka_request *request)
{
    if (!sti_broker_limits_time(&request->listener->broker)) {
        return false;
    }
    if ((request->api->flags & KAFKA_API_PUBLIC) == 0) {
        return true;
    }
    return request->api->schema == &kafka_schema_api_versions && request->session->authenticated;
}

/* @return the throttle time of the client, in ms */
static uint32_t charge_time(struct kafka_request *request, uint64_t time_us)
{
    return kafka_broker(request)->charge_time(kafka_broker_self(request), &request->context,
                                              time_us);
}

static void on_turn(struct sti_task *task)
{
    struct kafka_request *request = STI_CONTAINER_OF(task, struct kafka_request, fair_task.task);
    uint64_t began_us = is_timed(request) ? sti_now_us(request->listener->host) : 0;

    request->step(request);
    if (began_us != 0) {
        charge_time(request, sti_now_us(request->listener->host) - began_us);
    }

    fair_queue_leave(&request->listener->fair_queue, request->fair_task.client_key);
    if (offload_leave(request)) {
        post(request);
    }
}

/* Hand the request to a timer or to the executor, if its next step asks for that. */
static bool defer(struct kafka_request *request)
{
    const struct sti_host *host = request->listener->host;

    if (request->offloads) {
        request->offloads = false;
        atomic_store(&request->offload_refs, 2);
        request->fair_task =
            (struct fair_task){.task.run = on_turn, .client_key = client_key_of(&request->context)};
        fair_queue_enter(&request->listener->fair_queue, &request->fair_task);
        return true;
    }

    if (request->delay_ms == 0) {
        return false;
    }

    uint64_t due_us = sti_now_us(host) + (uint64_t)request->delay_ms * 1000;
    request->delay_ms = 0;
    request->delayed = true;
    request->timer.task.run = on_timer;
    host->timer_arm(host->ctx, &request->timer, due_us);
    return true;
}

/* Run the next step. @return true if it has ended before it returned */
static bool run_step(struct kafka_request *request)
{
    request->step_ended = false;
    request->in_step = request->pending = true;
    request->step(request);
    request->in_step = false;

    if (!request->step_ended && overlaps(request)) {
        unhold(request);
    }
    return request->step_ended;
}

/* Run steps until the handler ends or waits. The loop has the request. */
static void advance(struct kafka_request *request)
{
    struct kafka_conn *conn = request->conn;
    for (unsigned steps = 0; request->step != NULL && (!conn->base.closed || request->orphaned);
         steps++) {
        conn->holder = conn->holder == NULL ? request : conn->holder;
        if (steps == STEPS_PER_PASS || (steps > 0 && net_pass_is_long(&conn->base))) {
            request->task.run = on_posted;
            net_defer(&conn->base, &request->task);
        } else if (!defer(request) && run_step(request)) {
            continue;
        }

        if (conn->base.draining) {
            kafka_request_cancel(request);
        }

        kafka_conn_update(conn);
        return;
    }

    finish(request);
}

bool kafka_request_is_waiting(const struct kafka_request *request)
{
    return !is_produce(request) && (request->cancel != NULL || request->delayed);
}

/* Let a Produce request that waits outlive its connection, because a client with acks=0 does not
 * repeat it. It still waits for its quota. The limit on connections no longer bounds such requests,
 * so they have their own. @return false if the client has too many */
static bool orphan(struct kafka_request *request)
{
    request->orphaned = atomic_fetch_add(orphans_of(request), 1) < ORPHANS_MAX;
    if (!request->orphaned) {
        (void)atomic_fetch_sub(orphans_of(request), 1);
    }
    return request->orphaned;
}

void kafka_request_cancel(struct kafka_request *request)
{
    struct kafka_conn *conn = request->conn;
    const struct sti_host *host = request->listener->host;

    if (conn->base.closed && !is_produce(request)) { /* an append with acks=0 must complete */
        __atomic_store_n(&request->context.cancelled, 1, __ATOMIC_RELAXED);
    }

    bool is_abandoned_append = conn->base.closed && is_produce(request) && conn->holder == request;
    if (is_abandoned_append && !conn->base.draining && orphan(request)) {
        return;
    }

    if (request->delayed && host->timer_cancel(host->ctx, &request->timer)) {
        request->close_reason = closing;
        request->step = NULL;
        post(request);
        return;
    }

    pthread_mutex_lock(&conn->cancel_mu);
    void (*cancel)(struct kafka_request *) = request->pending ? request->cancel : NULL;

    if (cancel != NULL) {
        request->cancel = NULL;
        cancel(request);
    }
    pthread_mutex_unlock(&conn->cancel_mu);
}

void kafka_continue(struct kafka_request *request, uint32_t delay_ms,
                    void (*step)(struct kafka_request *request))
{
    request->delay_ms = delay_ms;
    end_step(request, step);
}

void kafka_warn(const struct kafka_request *request, const char *event, const char *reason)
{
    sti_log(request->listener->host, STI_LOG_WARN, event, reason,
            STI_F_STR("api", request->api->schema->name),
            STI_F_STR("principal", request->context.principal),
            STI_F_STR("peer", request->context.peer));
}

void kafka_retry_after(struct kafka_request *request, uint32_t retry_after_ms,
                       void (*step)(struct kafka_request *request))
{
    const struct sti_host *host = request->listener->host;
    if (retry_after_ms == 0 && request->starved_us == 0) { /* the client is told nothing */
        request->starved_us = sti_now_us(host);
        kafka_warn(request, "request_delayed",
                   "a Kafka request waits because its client has used up a share, for example "
                   "node.audit_bytes_per_client_max");
    }
    kafka_continue(request, retry_after_ms > 0 ? retry_after_ms : THROTTLED_MS, step);
}

void kafka_offload(struct kafka_request *request, void (*step)(struct kafka_request *request))
{
    request->offloads = true;
    end_step(request, step);
}

void kafka_conclude(struct kafka_request *request, void (*last)(struct kafka_request *request))
{
    if (request->arena.spent > LOOP_BYTES_MAX) {
        kafka_offload(request, last);
    } else {
        last(request);
    }
}

static void each_step(struct kafka_request *request)
{
    if (request->each.next < request->each.count) {
        request->each.begin(request, request->each.next++);
    } else {
        kafka_conclude(request, request->each.finish);
    }
}

void kafka_each(struct kafka_request *request, uint32_t count,
                void (*begin)(struct kafka_request *request, uint32_t i),
                void (*finish_step)(struct kafka_request *request))
{
    request->each.next = 0;
    request->each.count = count;
    request->each.begin = begin;
    request->each.finish = finish_step;
    end_step(request, each_step);
}

void kafka_each_next(struct kafka_request *request)
{
    end_step(request, each_step);
}

/* ---- responses ------------------------------------------------------------------------------- */

/* The response to a raw SASL token is the next token alone. */
static int encode_token(struct kafka_request *request, struct kafka_encoded *out)
{
    const struct kafka_sasl_authenticate_response *response = request->response;
    if (response->error_code != KAFKA_NONE) {
        request->close_reason = "SASL authentication failed";
        out->error_code = response->error_code;
        return STI_OK;
    }

    size_t len = KAFKA_SIZE_BYTES + (size_t)response->auth_bytes.len;
    uint8_t *frame = net_arena_alloc_raw(&request->arena, len);
    struct sti_slice *slice = kafka_alloc(request, 1, sizeof *slice);
    if (frame == NULL || slice == NULL) {
        return STI_E_NO_MEMORY;
    }

    store_be32(frame, response->auth_bytes.len);
    if (response->auth_bytes.len > 0) {
        memcpy(frame + KAFKA_SIZE_BYTES, response->auth_bytes.data, response->auth_bytes.len);
    }

    *slice = sti_slice_borrow(frame, len);
    *out = (struct kafka_encoded){.slices = slice, .count = 1, .len = len};
    return STI_OK;
}

/* Throttle a client that the calls of this request have found over its quota. */
static void apply_quota_delay(struct kafka_request *request)
{
    if (is_timed(request)) {
        charge_time(request, 0); /* not every request calls the broker */
    }
    kafka_throttle(request, __atomic_load_n(&request->quota_delay_ms, __ATOMIC_RELAXED));
}

void kafka_respond(struct kafka_request *request)
{
    const struct kafka_schema *schema = request->api->schema;
    struct kafka_encoded encoded = {.count = 0};

    apply_quota_delay(request);
    if (request->throttle_ms > 0) {
        kafka_set_throttle_time(schema, request->response, (int32_t)request->throttle_ms);
    }

    int rc = request->raw ? encode_token(request, &encoded)
                          : kafka_encode_response(schema, request->version, request->correlation_id,
                                                  request->response, &request->arena,
                                                  kafka_room(request), &encoded);
    if (rc == STI_E_THROTTLED) { /* it cannot wait: the response may point to borrowed memory */
        kafka_disconnect(request, encoded.err.msg);
        return;
    }

    if (rc == STI_E_RESOURCE_EXHAUSTED) {
        kafka_disconnect(request, too_large);
        return;
    }

    if (rc != STI_OK) {
        kafka_disconnect(request, rc == STI_E_NO_MEMORY ? no_memory : "a response is too large");
        return;
    }

    request->out = encoded.slices;
    request->out_count = encoded.count;
    request->out_bytes = encoded.len;
    request->error_code = encoded.error_code;
    end_step(request, NULL);
}

void kafka_respond_and_close(struct kafka_request *request, const char *reason)
{
    request->close_reason = reason;
    kafka_respond(request);
}

void kafka_respond_nothing(struct kafka_request *request)
{
    apply_quota_delay(request);
    end_step(request, NULL);
}

void kafka_disconnect(struct kafka_request *request, const char *reason)
{
    const char *copy = kafka_strdup(request, reason);
    request->close_reason = copy != NULL ? copy : no_memory;
    end_step(request, NULL);
}

void kafka_disconnect_unavailable(struct kafka_request *request, const char *reason)
{
    request->resets = true;
    kafka_disconnect(request, reason);
}

void kafka_throttle(struct kafka_request *request, uint32_t ms)
{
    request->throttle_ms = MAX(request->throttle_ms, MIN(ms, (uint32_t)INT32_MAX));
}

void kafka_node_address(const struct kafka_request *request, const char **host, int32_t *port)
{
    const char *local = request->conn->local_host;
    if (*host == NULL || (*host)[0] == '\0') {
        *host = local[0] != '\0' ? local : request->listener->advertised_host;
        *port = atomic_load(&request->listener->advertised_port);
    }
}

int kafka_node_find(struct kafka_request *request, int32_t node_id, const char **host,
                    int32_t *port)
{
    char name[KAFKA_HOST_SIZE];
    struct sti_node_info node = {.struct_size = sizeof node};

    int rc = kafka_broker(request)->find_node(kafka_broker_self(request), &request->context,
                                              node_id, name, &node);
    if (rc != STI_OK) {
        return rc;
    }

    *host = node_id == request->listener->host->node->node_id ? "" : kafka_strdup(request, name);
    *port = node.port;

    if (*host == NULL) {
        return STI_E_NO_MEMORY;
    }

    kafka_node_address(request, host, port);
    return STI_OK;
}

/* ---- limits ---------------------------------------------------------------------------------- */

/* Try again later, at longer intervals. The wait is limited, because requests that hold their
 * frames could otherwise wait for each other forever. */
static void wait_for_memory(struct kafka_request *request, const struct sti_err *err,
                            void (*again)(struct kafka_request *request))
{
    uint64_t now_us = sti_now_us(request->listener->host);
    uint64_t timeout_ms = (uint64_t)request->listener->conf->stall_timeout_ms;

    request->starved_us = request->starved_us != 0 ? request->starved_us : now_us;
    uint64_t waited_ms = (now_us - request->starved_us) / 1000;
    if (timeout_ms > 0 && waited_ms >= timeout_ms) {
        kafka_disconnect(request, err->msg);
    } else {
        kafka_continue(request, (uint32_t)MIN(RETRY_MS_MIN + waited_ms / 4, RETRY_MS_MAX), again);
    }
}

uint64_t kafka_room(const struct kafka_request *request)
{
    uint64_t max = arena_bytes_max(request);
    return max - MIN(request->arena.spent, max);
}

bool kafka_reserve_or_retry(struct kafka_request *request, uint64_t bytes,
                            void (*again)(struct kafka_request *request))
{
    struct sti_err err;

    if (request->arena.spent + bytes > arena_bytes_max(request)) {
        kafka_disconnect(request, too_large);
        return false;
    }

    if (net_arena_reserve(&request->arena, bytes, &err) != STI_OK) {
        wait_for_memory(request, &err, again);
        return false;
    }
    return true;
}

/* ---- the start of a request ------------------------------------------------------------------ */

static void reject(struct kafka_request *request, enum kafka_close why, const char *problem)
{
    char reason[128];
    (void)snprintf(reason, sizeof reason, "a request (%s, version %d) %s",
                   request->api->schema->name, request->version, problem);
    kafka_conn_fail(request->conn, why, reason);
    kafka_respond_nothing(request);
}

static int decode_body(struct kafka_request *request)
{
    struct sti_slice slice = net_buffer_slice(request->frame);
    struct cursor in = cursor_of_slices(&slice, 1);
    struct kafka_header header;

    if (request->raw) {
        struct kafka_sasl_authenticate_request *body =
            KAFKA_NEW(request, kafka_sasl_authenticate_request, 1);
        if (body == NULL) {
            return STI_E_NO_MEMORY;
        }

        body->auth_bytes = (struct kafka_bytes){slice.data, (uint32_t)slice.len};
        request->body = body;
        return STI_OK;
    }

    (void)kafka_decode_header(&in, &header);
    if (header.version != request->version) {
        return STI_OK; /* see kafka_handle_api_versions */
    }

    return kafka_decode_request(request->api->schema, request->version, &in, &request->arena,
                                request->decode_bytes, &request->body);
}

/* The first step. */
static void decode(struct kafka_request *request)
{
    struct net_arena_mark mark = net_arena_mark(&request->arena);
    struct sti_err err;

    if (net_arena_check(&request->arena, request->decode_bytes, &err) != STI_OK) {
        wait_for_memory(request, &err, decode);
        return;
    }

    int rc = decode_body(request);
    if (rc == STI_E_RESOURCE_EXHAUSTED && request->decode_bytes < DECODE_BYTES_MAX &&
        !request->arena.unchecked) {
        /* The decoded size is not known in advance: start again with a higher limit. */
        net_arena_rewind(&request->arena, mark);
        request->decode_bytes *= DECODE_FACTOR;
        kafka_continue(request, 0, decode);
    } else if (rc == STI_E_RESOURCE_EXHAUSTED) {
        reject(request, KAFKA_CLOSE_TOO_LARGE, "needs too much memory when decoded");
    } else if (rc == STI_E_MESSAGE_TOO_LARGE) {
        reject(request, KAFKA_CLOSE_TOO_LARGE, "has more than 100000 items");
    } else if (rc == STI_E_INVALID_ARGUMENT) {
        reject(request, KAFKA_CLOSE_MALFORMED, "is malformed");
    } else if (rc != STI_OK) {
        kafka_disconnect(request, no_memory);
    } else {
        request->response = kafka_new(&request->arena, request->api->schema->response, 1);
        if (request->response == NULL) {
            kafka_disconnect(request, no_memory);
            return;
        }
        request->api->handle(request);
    }
}

/* Close a connection because of a request that has not begun. It may be the first one, so only its
 * header names the client. */
static void refuse(struct kafka_conn *conn, const struct kafka_header *header, enum kafka_close why,
                   const char *reason)
{
    char client_id[CLIENT_ID_MAX + 1];

    net_listener_copy_text(client_id, sizeof client_id, header->client_id.data,
                           header->client_id.len);
    open_usage(conn, &(struct sti_request){.struct_size = sizeof(struct sti_request),
                                           .principal = conn->session.principal,
                                           .client_id = client_id,
                                           .peer = conn->base.peer,
                                           .listener = conn->session.credentials.listener});
    sti_usage_add(conn->usage, STI_USAGE_REQUESTS, 1);
    kafka_conn_fail(conn, why, reason);
}

/* Read the header, and check that the client may send this request.
 * @return its API; NULL if the connection has failed */
static const struct kafka_served *admit(struct kafka_conn *conn, struct net_buffer *frame,
                                        struct kafka_header *header)
{
    struct sti_slice slice = net_buffer_slice(frame);
    struct cursor in = cursor_of_slices(&slice, 1);
    struct sti_err err;

    if (conn->session.raw_tokens) {
        *header = (struct kafka_header){.key = kafka_schema_sasl_authenticate.key};
        if (conn->usage != NULL) { /* a token has no header: keep the client ID of the handshake */
            const char *id = conn->usage->client_id;
            header->client_id = (struct kafka_bytes){(const uint8_t *)id, (uint32_t)strlen(id)};
        }
    } else if (!kafka_decode_header(&in, header)) {
        kafka_conn_fail(conn, KAFKA_CLOSE_MALFORMED, "the header of a request is malformed");
        return NULL;
    }

    const struct kafka_served *api = kafka_served_find(header->key);
    bool known = api != NULL && header->version >= api->schema->version_min &&
                 header->version <= api->schema->version_max;
    if (!known && (api == NULL || api->schema != &kafka_schema_api_versions)) {
        (void)snprintf(err.msg, sizeof err.msg, "API key %d is not supported in version %d",
                       header->key, header->version);
        refuse(conn, header, KAFKA_CLOSE_UNSUPPORTED, err.msg);
        return NULL;
    }

    /* Any other request could wait for long, and keep large Produce requests out meanwhile. */
    if (frame->oversized && api->schema != &kafka_schema_produce) {
        refuse(conn, header, KAFKA_CLOSE_TOO_LARGE, KAFKA_OVER_PART);
        return NULL;
    }

    if (!known) {
        header->version = 0;
    }

    sti_err_clear(&err);
    conn->checked_us = net_now_us(&conn->base);

    /* An idle client renews an expired token only before its next request. It gets one attempt. */
    if (conn->session.token_expires &&
        api->schema == (conn->session.exchanging ? &kafka_schema_sasl_authenticate
                                                 : &kafka_schema_sasl_handshake)) {
        return api;
    }

    int rc = (api->flags & KAFKA_API_PUBLIC) != 0
                 ? kafka_session_recheck(&conn->session, &err)
                 : kafka_session_check(&conn->session, api->schema->name, &err);
    if (rc != STI_OK) {
        refuse(conn, header, KAFKA_CLOSE_UNAUTHENTICATED, err.msg);
        if (rc == STI_E_UNAVAILABLE) {
            kafka_conn_reset(conn);
        }
        return NULL;
    }

    return api;
}

static struct kafka_request *request_new(struct kafka_conn *conn, const struct kafka_header *header)
{
    struct kafka_session *session = &conn->session;
    size_t client_id_size = MIN(header->client_id.len, (size_t)CLIENT_ID_MAX) + 1;

    struct kafka_request *request = xcalloc(1, sizeof *request + client_id_size);
    char *client_id = (char *)(request + 1);
    net_listener_copy_text(client_id, client_id_size, header->client_id.data,
                           header->client_id.len);
    request->listener = conn->listener;
    request->session = session;
    request->conn = conn;
    request->context = (struct sti_request){.struct_size = sizeof request->context,
                                            .flags = STI_REQUEST_DELAY,
                                            .principal = session->principal,
                                            .client_id = client_id,
                                            .peer = conn->base.peer,
                                            .listener = session->credentials.listener,
                                            .trace_id = "",
                                            .connection = session->credentials.connection,
                                            .received_us = sti_now_us(conn->listener->host),
                                            .retry_after_ms = &request->retry_after_ms,
                                            .delay_ms = &request->quota_delay_ms};
    request->version = header->version;
    request->correlation_id = header->correlation_id;
    request->raw = session->raw_tokens;
    request->decode_bytes = DECODE_BYTES_MIN;
    request->step = decode;
    net_arena_set_account(&request->arena, pool_ref(session->account),
                          sizeof *request + client_id_size);
    return request;
}

void kafka_request_begin(struct kafka_conn *conn, struct net_buffer *frame)
{
    struct kafka_header header;
    const struct kafka_served *api = admit(conn, frame, &header);
    if (api == NULL) {
        net_buffer_free(frame);
        return;
    }

    struct kafka_request *request = request_new(conn, &header);
    request->api = api;
    request->frame = frame;
    request->trimmed = conn->trim.data != NULL;
    request->arena.message_bytes = frame->charged_bytes - sizeof *frame;

    /* The number of connections bounds this memory, so no login is refused for lack of it. */
    request->arena.unchecked = !conn->session.authenticated;

    if (conn->session.authenticated) {
        net_conn_set_busy(&conn->base);
        net_conn_set_requester(&conn->base, &request->context);
        net_conn_set_client(&conn->base,
                            net_client_key(conn->session.principal, conn->base.address_hash));
    }

    (void)atomic_fetch_add_explicit(&conn->users, 1, memory_order_relaxed);
    conn->overlapping = overlaps(request) ? api->schema : NULL;
    if (is_produce(request)) {
        net_conn_count_request(&conn->base);
    } else if (conn->rest != NULL) { /* it is no retry after the response to an earlier request */
        request->context.received_us = conn->base.read_us;
    }

    produce_window_enter(&conn->window, frame->len, request->context.received_us);
    conn->running++;
    conn->active++;
    list_push_back(&conn->queue, &request->node);
    sti_metric_add(conn->listener->metrics.in_flight, 1);
    sti_metric_add(metrics_of(request)->requests, 1);
    sti_metric_add(metrics_of(request)->received_bytes, KAFKA_SIZE_BYTES + frame->len);
    count_request(request);

    if (is_timed(request)) { /* another connection must not evade a long throttle time */
        uint32_t ms = charge_time(request, 0);
        request->delay_ms = ms > OVERDRAFT_MS ? ms - OVERDRAFT_MS : 0;
        request->quota_delay_ms -= request->delay_ms;
    }

    advance(request);
}

const char *kafka_strdup_utf8(struct kafka_request *request, const char *text)
{
    size_t len = strlen(text);
    uint8_t *copy = (uint8_t *)net_arena_strndup(&request->arena, text, len);
    for (size_t at = 0, step; copy != NULL && at < len; at += step) {
        if (copy[at] < 0x80) { /* a coordinator may copy MiB of names in one call */
            step = 1;
            continue;
        }

        uint32_t point;
        bool zero = copy[at] == KAFKA_ZERO_FIRST && copy[at + 1] == KAFKA_ZERO_SECOND;
        step = zero ? 2 : sti_utf8_decode(copy + at, len - at, &point);
        if (step == 0) {
            copy[at] = '?';
            step = 1;
        }
    }

    return (const char *)copy;
}
