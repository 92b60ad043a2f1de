/* connection.c -- passes the input of a connection to its protocol, and sends the output.
 *
 * An idle connection has no buffer. Input is read into a small one, which never waits for memory:
 * the limit on connections bounds these. A protocol does not tell the length of a message. So a
 * message that outgrows the small buffer waits for one of max_message_bytes. A buffer that grew in
 * steps could wait for memory that other waiting buffers hold.
 *
 * The size of a record is known only when it is delivered, so output is charged beyond the limits.
 * A connection that holds more than a quarter of its client's limit is oversized, as buffers are in
 * lib/net. One such connection at a time is charged only that quarter, so that it does not stop
 * the other subscribers of its client. Further ones are charged in full.
 *
 * A socket can fail at any moment, and a protocol may need the result of its last record. So such a
 * connection lingers: it keeps its state and its client of the gateway until the results are there.
 */
#include <stdlib.h>
#include <sys/socket.h>

#include "streamit/minmax.h"
#include "tcp.h"

enum {
    READS_PER_PASS = 4,
    OVERSIZED_PART = 4,           /* of the limit per client */
    RESPONSE_BYTES_MAX = 16 << 10 /* input waits while more than this is queued */
};

static struct tcp_conn *conn_of(struct net_conn *base)
{
    return STI_CONTAINER_OF(base, struct tcp_conn, base);
}

/* Change what the connection holds, and its charge with it. */
static void hold(struct tcp_conn *conn, uint64_t held_bytes)
{
    atomic_bool *has_oversized = &conn->listener->has_oversized;
    uint64_t bytes_max = conn->account->pool->limits.per_client / OVERSIZED_PART;

    bool is_large = bytes_max > 0 && held_bytes > bytes_max;
    if (is_large && !conn->is_oversized) {
        conn->is_oversized = !atomic_exchange(has_oversized, true);
    } else if (!is_large && conn->is_oversized) {
        conn->is_oversized = false;
        atomic_store(has_oversized, false);
    }

    uint64_t charge = conn->is_oversized ? bytes_max : held_bytes;
    if (charge > conn->charged_bytes) {
        (void)net_budget_take(&conn->base, conn->account, charge - conn->charged_bytes, ~0u);
    } else if (charge < conn->charged_bytes) {
        net_budget_give(&conn->base, conn->account, conn->charged_bytes - charge);
    }

    conn->held_bytes = held_bytes;
    conn->charged_bytes = charge;
}

void tcp_conn_charge(struct tcp_conn *conn, uint64_t bytes)
{
    hold(conn, conn->held_bytes + bytes);
}

void tcp_conn_release(struct tcp_conn *conn, uint64_t bytes)
{
    STI_ASSERT(bytes <= conn->held_bytes);
    hold(conn, conn->held_bytes - bytes);
}

void tcp_conn_end(struct tcp_conn *conn, enum tcp_close why, int status, const char *reason)
{
    if (conn->phase == TCP_SERVING) {
        conn->phase = TCP_ENDING;
        if (status != STI_OK) {
            (void)sti_err_set(&conn->cause, status, "%s", reason);
        }
    }

    /* A record can still fail after its client has ended the connection normally. */
    if (why != TCP_CLOSE_NORMAL && conn->phase == TCP_ENDING && !conn->has_failed) {
        conn->has_failed = true;
        sti_metric_add(conn->listener->metrics.closed[why], 1);
        sti_log(conn->listener->host, STI_LOG_INFO, "connection_closed",
                "closed the connection of a client", STI_F_STR("peer", conn->base.peer),
                STI_F_STR("principal", conn->principal),
                STI_F_STR("protocol", conn->listener->protocol.name), STI_F_STR("reason", reason));
    }
}

/* ---- input ----------------------------------------------------------------------------------- */

/* Records do not count as responses, so a subscriber that is behind can still send its pings. */
static bool input_must_wait(const struct tcp_conn *conn)
{
    if (conn->phase != TCP_SERVING || net_waiter_is_queued(&conn->waiter)) {
        return true;
    }
    return tcp_client_is_waiting(conn) || (conn->holds & STI_HOLD_INPUT) ||
           conn->queued.len - conn->record_bytes > RESPONSE_BYTES_MAX;
}

static void input_free(struct tcp_conn *conn)
{
    net_waiter_cancel(&conn->waiter);
    if (conn->large != NULL) {
        net_buffer_free(conn->large);
    }
    if (conn->input != NULL) {
        net_buffer_free(conn->input);
    }

    conn->input = conn->large = NULL;
    conn->input_pos = conn->input_end = 0;
}

/* Move the unused input to the start of `to`, which becomes conn->input, or already is. */
static void input_move(struct tcp_conn *conn, struct net_buffer *to)
{
    struct net_buffer *from = conn->input;
    size_t len = conn->input_end - conn->input_pos;

    if (from != NULL) {
        memmove(to->data, from->data + conn->input_pos, len);
    }
    if (from != NULL && from != to) {
        net_buffer_free(from);
    }

    conn->input = to;
    conn->input_pos = 0;
    conn->input_end = len;
}

static void on_funded(struct net_waiter *waiter)
{
    tcp_conn_update(STI_CONTAINER_OF(waiter, struct tcp_conn, waiter));
}

/* Replace a buffer that one message has filled. @return false if the connection waits or ends */
static bool input_grow(struct tcp_conn *conn)
{
    size_t len_max = (size_t)conn->listener->conf->max_message_bytes;

    if (conn->input->len == len_max || conn->principal == NULL) {
        tcp_conn_end(conn, TCP_CLOSE_TOO_LARGE, STI_E_MESSAGE_TOO_LARGE,
                     conn->input->len == len_max ? "a message exceeds max_message_bytes"
                                                 : "a message before the login exceeds 24 KiB");
        return false;
    }

    if (conn->large == NULL) {
        conn->large = net_buffer_new(&conn->base, conn->account, len_max, 0);
    }
    if (conn->large == NULL) {
        tcp_conn_end(conn, TCP_CLOSE_FAILED, STI_E_NO_MEMORY, "out of memory for a message");
        return false;
    }
    if (!conn->large->funded && !net_buffer_fund(conn->large, &conn->waiter, on_funded)) {
        return false;
    }

    input_move(conn, conn->large);
    conn->large = NULL;
    return true;
}

/* Make room behind the unused input. @return false if the connection waits or ends */
static bool input_reserve(struct tcp_conn *conn)
{
    size_t small = (size_t)MIN(TCP_SMALL_INPUT_BYTES, conn->listener->conf->max_message_bytes);
    size_t unused = conn->input_end - conn->input_pos;

    /* Other connections may wait for the memory of a large buffer. */
    if (conn->input == NULL || (conn->input->len > small && unused < small)) {
        struct net_buffer *buffer = net_buffer_new_charged(&conn->base, conn->account, small, ~0u);
        if (buffer == NULL) {
            tcp_conn_end(conn, TCP_CLOSE_FAILED, STI_E_NO_MEMORY, "out of memory for a message");
            return false;
        }
        input_move(conn, buffer);
    } else if (conn->input_pos > 0) {
        input_move(conn, conn->input);
    }

    return unused < conn->input->len || input_grow(conn);
}

/* Pass messages to the protocol. @return true if it is ready for more input */
static bool input_consume(struct tcp_conn *conn)
{
    while (!input_must_wait(conn)) {
        size_t len = conn->input_end - conn->input_pos;
        if (len == 0 || conn->is_incomplete) {
            return true;
        }

        net_watchdog_enter(&conn->listener->watchdog, conn->base.loop_index);
        size_t used = conn->protocol->receive(&conn->api, conn->input->data + conn->input_pos, len);
        net_watchdog_leave(&conn->listener->watchdog, conn->base.loop_index);
        if (used > len) {
            tcp_conn_end(conn, TCP_CLOSE_FAILED, STI_E_INTERNAL,
                         "a bug in the protocol: receive has used more bytes than it got");
            return false;
        }

        conn->input_pos += used;
        conn->is_incomplete = used == 0 && !(conn->holds & STI_HOLD_INPUT);
    }
    return false;
}

/* Read once. @return true if the socket may have more */
static bool input_read(struct tcp_conn *conn)
{
    /* Less than a small buffer follows a large message, so the large buffer ends with it. */
    const struct iovec room = {conn->input->data + conn->input_end,
                               MIN(conn->input->len - conn->input_end, TCP_SMALL_INPUT_BYTES)};

    ssize_t got = net_read(&conn->base, &room, 1);
    if (got < 0 && conn->is_incomplete) {
        tcp_conn_end(conn, TCP_CLOSE_PROTOCOL, STI_OK,
                     "the input has ended inside a message, which is dropped");
    } else if (got < 0) { /* the client may have closed only its own side, and wait for responses */
        tcp_conn_end(conn, TCP_CLOSE_NORMAL, STI_OK, "");
    }
    if (got <= 0) {
        return false;
    }

    sti_metric_add(conn->listener->metrics.received_bytes, (uint64_t)got);
    conn->input_end += (size_t)got;
    conn->is_incomplete = false;
    return (size_t)got == room.iov_len;
}

static bool on_read(struct net_conn *base)
{
    struct tcp_conn *conn = conn_of(base);
    unsigned reads_left = READS_PER_PASS;

    while (input_consume(conn) && input_reserve(conn)) {
        if (reads_left == 0 && !net_read_pending(base)) {
            break;
        }
        bool has_more = input_read(conn);
        reads_left = has_more && reads_left > 0 ? reads_left - 1 : 0;
    }

    if (conn->input_pos == conn->input_end) {
        input_free(conn);
    }

    net_conn_set_requester(
        base, &(struct sti_request){.principal = conn->principal, .client_id = conn->client_id});
    if (conn->principal != NULL) {
        net_conn_set_busy(base); /* if it stays idle, it is now the last to be evicted */
    }

    tcp_conn_update(conn);
    return true;
}

/* ---- output ---------------------------------------------------------------------------------- */

static void api_send(const struct sti_connection *api, const void *data, size_t len)
{
    struct tcp_conn *conn = tcp_conn_of(api);
    size_t capacity = conn->queued.capacity;
    if (conn->base.closed) {
        return;
    }

    buffer_put(&conn->queued, data, len);
    if (conn->queued.capacity > capacity) {
        tcp_conn_charge(conn, conn->queued.capacity - capacity);
    }
    if (conn->queued.failed) {
        tcp_conn_end(conn, TCP_CLOSE_FAILED, STI_E_NO_MEMORY, "out of memory for a response");
    }

    net_schedule_flush(&conn->base);
}

static void output_free(struct tcp_conn *conn, struct buffer *output)
{
    tcp_conn_release(conn, output->capacity);
    free(output->data);
    *output = (struct buffer){0};
}

static void on_sent(struct net_mark *mark, bool sent)
{
    struct tcp_conn *conn = STI_CONTAINER_OF(mark, struct tcp_conn, mark);
    if (!sent) {
        return; /* on_closed has freed it */
    }

    sti_metric_add(conn->listener->metrics.sent_bytes, conn->sending.len);
    output_free(conn, &conn->sending);
    tcp_conn_update(conn);
}

static enum net_fill on_fill(struct net_conn *base)
{
    struct tcp_conn *conn = conn_of(base);
    if (conn->queued.failed) {
        return NET_FILL_FAILED;
    }
    if (conn->queued.len > 0 && conn->sending.len > 0) {
        return NET_FILL_MORE;
    }

    if (conn->queued.len > 0) {
        conn->sending = conn->queued;
        conn->queued = (struct buffer){0};
        conn->record_bytes = 0;

        const struct sti_slice slice = sti_slice_borrow(conn->sending.data, conn->sending.len);
        (void)net_out_slice(base, &slice, 0, slice.len); /* only a file can fail */
        net_out_mark(base, &conn->mark, on_sent);
    }

    return conn->phase == TCP_FLUSHING ? NET_FILL_LAST : NET_FILL_DONE;
}

/* ---- waking ---------------------------------------------------------------------------------- */

static void call_woken(struct tcp_conn *conn)
{
    size_t queued = conn->queued.len;

    TCP_CALL(conn, woken, &conn->api);
    conn->record_bytes += conn->queued.len - queued;
    tcp_conn_update(conn);
}

static void run_wake(struct net_task *task)
{
    struct tcp_conn *conn = STI_CONTAINER_OF(task, struct tcp_conn, wake);

    atomic_store(&conn->is_wake_posted, false);
    if (conn->phase == TCP_SERVING) {
        call_woken(conn);
    }
    net_conn_unref(&conn->base);
}

/* @thread any */
static void api_wake(const struct sti_connection *api)
{
    struct tcp_conn *conn = tcp_conn_of(api);
    if (atomic_exchange(&conn->is_wake_posted, true)) {
        return;
    }

    net_conn_ref(&conn->base);
    if (!net_post(&conn->base, &conn->wake)) {
        net_conn_unref(&conn->base);
    }
}

static void api_set_timer(const struct sti_connection *api, uint32_t after_ms)
{
    struct tcp_conn *conn = tcp_conn_of(api);

    /* The time of the loop may be old, and the timer must not fire early. */
    conn->timer_us = after_ms > 0 ? sti_now_us(api->host) + (uint64_t)after_ms * 1000 : 0;
}

static void api_hold(const struct sti_connection *api, uint32_t what)
{
    struct tcp_conn *conn = tcp_conn_of(api);

    conn->holds = what;
    if (what & STI_HOLD_INPUT) {
        conn->is_incomplete = false;
    }
}

/* Clear a time for `woken` if it has come. */
static bool take_if_due(uint64_t *due_us, uint64_t now_us)
{
    bool is_due = *due_us != 0 && now_us >= *due_us;

    if (is_due) {
        *due_us = 0;
    }
    return is_due;
}

/* ---- timeouts -------------------------------------------------------------------------------- */

struct timeout {
    uint64_t due_us; /* UINT64_MAX: never */
    enum tcp_close why;
    const char *reason;
};

static bool is_subscriber(const struct tcp_conn *conn)
{
    return conn->subscription_count > 0 || (conn->holds & STI_HOLD_OPEN) != 0;
}

/* The time in which the node did not read does not count against the client. 0 ms is never. */
static uint64_t silent_until_us(const struct tcp_conn *conn, int64_t ms)
{
    uint64_t since_us = MAX(conn->base.read_us, conn->input_changed_us);
    return ms > 0 ? since_us + (uint64_t)ms * 1000 : UINT64_MAX;
}

/* The next timeout. lib/net has those of the login and the output, the gateway that of records. */
static struct timeout timeout_of(const struct tcp_conn *conn)
{
    const struct tcp_conf *conf = conn->listener->conf;
    const struct timeout never = {UINT64_MAX, TCP_CLOSE_NORMAL, ""};
    uint64_t stall_us = silent_until_us(conn, conf->stall_timeout_ms);

    if (conn->phase != TCP_SERVING) {
        return never;
    }
    if (net_waiter_is_queued(&conn->waiter)) {
        return (struct timeout){stall_us, TCP_CLOSE_STALLED,
                                "a message got no memory within stall_timeout_ms"};
    }
    if (conn->pending_count > 0) {
        return (struct timeout){stall_us, TCP_CLOSE_STALLED,
                                "a subscription found no leader within stall_timeout_ms"};
    }
    if (conn->input_paused) {
        return never;
    }

    int64_t default_ms = is_subscriber(conn) ? 0 : conf->connection_idle_ms;
    uint64_t idle_us = silent_until_us(conn, conn->idle_ms > 0 ? conn->idle_ms : default_ms);
    if (conn->input != NULL && stall_us < idle_us) {
        return (struct timeout){stall_us, TCP_CLOSE_STALLED,
                                "the rest of a message did not arrive within stall_timeout_ms"};
    }
    return (struct timeout){idle_us, TCP_CLOSE_NORMAL, "the connection was idle for too long"};
}

static uint64_t next_check_us(const struct tcp_conn *conn)
{
    uint64_t due_us = timeout_of(conn).due_us;

    if (conn->timer_us != 0) {
        due_us = MIN(due_us, conn->timer_us);
    }
    if (conn->admit_us != 0) {
        due_us = MIN(due_us, conn->admit_us);
    }

    bool has_output = conn->queued.len + conn->sending.len > 0;
    if (conn->records_paused && !has_output && !(conn->holds & STI_HOLD_RECORDS)) {
        return MIN(due_us, net_now_us(&conn->base) + TCP_MEMORY_CHECK_US);
    }
    return due_us;
}

static uint64_t on_check(struct net_conn *base)
{
    struct tcp_conn *conn = conn_of(base);
    const struct timeout timeout = timeout_of(conn);

    if (net_now_us(base) >= timeout.due_us) {
        tcp_conn_end(conn, timeout.why, STI_E_TIMED_OUT, timeout.reason);
    }

    bool has_fired = take_if_due(&conn->timer_us, net_now_us(base));
    bool may_admit = take_if_due(&conn->admit_us, net_now_us(base));
    if (conn->phase == TCP_SERVING && (has_fired || may_admit)) {
        call_woken(conn);
    } else if (conn->phase == TCP_ENDING || conn->records_paused) {
        tcp_conn_update(conn);
    }
    return next_check_us(conn);
}

static void api_set_idle_ms(const struct sti_connection *api, uint32_t idle_ms)
{
    tcp_conn_of(api)->idle_ms = idle_ms;
}

/* ---- open and close -------------------------------------------------------------------------- */

/* Let the protocol publish its last records, once. */
static void call_ending(struct tcp_conn *conn)
{
    bool is_logged_in = conn->principal != NULL && conn->client != NULL;
    if (conn->has_run_ending || !is_logged_in || atomic_load(&conn->listener->draining)) {
        return;
    }

    conn->has_run_ending = conn->is_in_ending = true;
    TCP_CALL(conn, ending, &conn->api);
    conn->is_in_ending = false;
}

/* Run the last callback of a connection without a socket, and free what it has. */
static void release(struct tcp_conn *conn)
{
    conn->phase = TCP_FLUSHING;
    tcp_client_close(conn);
    TCP_CALL(conn, closed, &conn->api);
    STI_ASSERT(conn->held_bytes == 0 && !conn->is_oversized);

    pool_close(conn->account);
    free(conn->principal);
    free(conn->client_id);
}

/* @return false if too many connections linger */
static bool linger_begin(struct tcp_conn *conn)
{
    struct tcp_listener *listener = conn->listener;

    pthread_mutex_lock(&listener->lingering_mu);
    bool has_room = listener->lingering_count < listener->lingering_max;
    if (has_room) {
        net_conn_ref(&conn->base);
        list_push_back(&listener->lingering, &conn->lingering_node);
        listener->lingering_count++;
    }
    pthread_mutex_unlock(&listener->lingering_mu);

    if (!has_room) {
        sti_limit_reached(listener->host, "plugins.transport_tcp.connections_max", conn->principal);
    }
    return has_room;
}

static void linger_end(struct tcp_conn *conn)
{
    struct tcp_listener *listener = conn->listener;

    pthread_mutex_lock(&listener->lingering_mu);
    list_remove(&conn->lingering_node);
    listener->lingering_count--;
    pthread_mutex_unlock(&listener->lingering_mu);

    release(conn);
    net_conn_unref(&conn->base);
}

void tcp_lingering_close(struct tcp_listener *listener)
{
    LIST_FOR_EACH_SAFE (conn, &listener->lingering, struct tcp_conn, lingering_node) {
        linger_end(conn);
    }
}

static void finish(struct tcp_conn *conn)
{
    const struct sti_err cause = conn->cause; /* a call of `close` would clear it */

    conn->phase = TCP_FLUSHING;
    tcp_client_close(conn);
    if (cause.code != STI_OK) {
        TCP_CALL(conn, closing, &conn->api, cause.code, &cause);
    }
    net_schedule_flush(&conn->base);
}

void tcp_conn_update(struct tcp_conn *conn)
{
    struct net_conn *base = &conn->base;

    /* Only the poll of a lingering connection gets here without a socket. */
    if (base->closed) {
        if (conn->unpublished == 0) {
            linger_end(conn);
        }
        return;
    }

    if (conn->phase == TCP_ENDING) {
        input_free(conn);
        call_ending(conn);
        if (conn->unpublished == 0) {
            finish(conn);
        }
    }
    if (conn->awaits_room && !tcp_output_is_full(conn)) {
        conn->awaits_room = false;
        api_wake(&conn->api);
    }

    /* The end of the input must not close a paused connection: messages may precede it. A client
     * that closes without reading its responses ends the input with a reset. */
    base->survives_reset = conn->phase == TCP_SERVING && conn->client != NULL;
    if (input_must_wait(conn) != conn->input_paused) {
        conn->input_paused = !conn->input_paused;
        conn->input_changed_us = net_now_us(base);
        if (conn->input_paused) {
            net_pause_reading(base, false);
        } else {
            net_resume_reading(base);
        }
    }
    tcp_client_pace(conn);

    /* Before its login, a connection counts as unused, whatever it sends. */
    bool has_work = conn->unpublished > 0 || is_subscriber(conn) || conn->input != NULL;
    if (conn->principal != NULL && has_work) {
        net_conn_set_busy(base);
    } else {
        net_conn_set_idle(base);
    }

    net_check_at(base, next_check_us(conn));
}

static void api_close(const struct sti_connection *api, const char *error)
{
    struct tcp_conn *conn = tcp_conn_of(api);

    tcp_conn_end(conn, error != NULL ? TCP_CLOSE_PROTOCOL : TCP_CLOSE_NORMAL, STI_OK,
                 error != NULL ? error : "");
    conn->cause.code = STI_OK; /* the node may have begun to end it first */
}

static bool on_open(struct net_conn *base)
{
    struct tcp_conn *conn = conn_of(base);
    struct tcp_listener *listener = base->ctx;
    const int on = 1;

    if (base->refusal != NULL || base->lacks_tls) {
        return false;
    }

    conn->account = net_memory_open(&listener->memory, NULL);
    if (conn->account == NULL) {
        return false;
    }

    /* A subscriber may have no idle timeout, and its machine can vanish. */
    (void)setsockopt(base->fd, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof on);

    conn->listener = listener;
    conn->protocol = sti_protocol_of(&listener->protocol);
    conn->api =
        (struct sti_connection){.struct_size = sizeof conn->api,
                                .flags = base->tls != NULL ? STI_GATEWAY_ENCRYPTED : 0,
                                .self = listener->protocol.self,
                                .state = conn->state,
                                .host = listener->host,
                                .peer = base->peer,
                                .send = api_send,
                                .close = api_close,
                                .set_idle_ms = api_set_idle_ms,
                                .max_message_bytes = (uint64_t)listener->conf->max_message_bytes,
                                .set_timer = api_set_timer,
                                .wake = api_wake,
                                .hold = api_hold};
    conn->wake.run = run_wake;
    tcp_client_init(conn);

    TCP_CALL(conn, opened, &conn->api);
    tcp_conn_update(conn);
    return true;
}

static void on_drain(struct net_conn *base)
{
    struct tcp_conn *conn = conn_of(base);

    if (atomic_load(&conn->listener->draining)) {
        tcp_conn_end(conn, TCP_CLOSE_NORMAL, STI_E_UNAVAILABLE,
                     "the listener is stopping: connect again");
    } else { /* lib/net has counted it */
        tcp_conn_end(conn, TCP_CLOSE_NORMAL, STI_E_TIMED_OUT,
                     "the client did not log in within stall_timeout_ms");
    }
    tcp_conn_update(conn);
}

static void on_closed(struct net_conn *base)
{
    struct tcp_conn *conn = conn_of(base);
    if (conn->listener == NULL) {
        return;
    }

    input_free(conn);
    output_free(conn, &conn->queued);
    output_free(conn, &conn->sending);

    tcp_conn_end(conn, TCP_CLOSE_NORMAL, STI_OK, "");
    call_ending(conn);

    bool needs_results = conn->unpublished > 0 && STI_IFACE_HAS(conn->protocol, ending);
    if (needs_results && linger_begin(conn)) {
        tcp_client_pace(conn);
    } else {
        release(conn);
    }
}

const struct net_protocol tcp_callbacks = {.conn_size = sizeof(struct tcp_conn),
                                           .open = on_open,
                                           .read = on_read,
                                           .fill = on_fill,
                                           .drain = on_drain,
                                           .closed = on_closed,
                                           .check = on_check};
