/* connection.c -- cuts the input into frames, and sends the responses in the order of the requests.
 *
 * Input. One readv fills the current frame and then the read area of the loop. So a large frame is
 * read straight into its buffer, and many small ones cost one system call. If a request has to
 * wait, the input behind it is kept in conn->rest. An idle connection has no buffer.
 *
 * A connection that cannot start a request is paused only when more input arrives. A client that
 * waits for each response thus costs no changes of the epoll set.
 */
#include "connection.h"

#include <arpa/inet.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "lib/base/encoding.h"
#include "lib/base/xalloc.h"
#include "lib/net/oversized.h"
#include "streamit/minmax.h"

enum {
    READS_PER_PASS = 4,
    FRAMES_PER_PASS = 64,
    SHORT_READ_BYTES = 1024, /* read ahead before a login, and after a large frame */
    /* Smaller frames do not queue behind the large ones of a client that is short of memory. */
    SMALL_FRAME_BYTES = 16 << 10,
    LOGIN_BYTES_MAX = 17 << 10,   /* a SaslAuthenticate request with a token of 16 KiB */
    UNSENT_BYTES_MAX = 256 << 10, /* no request starts while more than this has not been sent */
    /* One full request of a client with default settings exceeds this. */
    WINDOW_BASE_BYTES = 512 << 10,
    RECHECK_US = 1000000,
    SLOW_QUERY_US = 500000,
    QUIET_US =
        60000, /* longer than a usual round trip, and shorter than a client's retry backoff */
    SEND_AWAY_MAX_US = 1000000,
    REVOKED_US = 10000000 /* the time to read responses after the credentials were revoked */
};

/* Bytes that have been read, but are not yet part of a frame. */
struct input {
    const uint8_t *data;
    size_t len;
};

static struct kafka_conn *conn_of(struct net_conn *base)
{
    return STI_CONTAINER_OF(base, struct kafka_conn, base);
}

void kafka_conn_fail(struct kafka_conn *conn, enum kafka_close why, const char *reason)
{
    static const char *const refusals[KAFKA_CLOSE_REASONS] = {
        [KAFKA_CLOSE_MALFORMED] = "INVALID_REQUEST",
        [KAFKA_CLOSE_TOO_LARGE] = "MESSAGE_TOO_LARGE",
        [KAFKA_CLOSE_UNSUPPORTED] = "UNSUPPORTED_VERSION",
        [KAFKA_CLOSE_UNAUTHENTICATED] = "UNAUTHENTICATED",
        [KAFKA_CLOSE_STALLED] = "REQUEST_TIMED_OUT"};
    struct kafka_listener *listener = conn->listener;
    if (conn->ending || conn->base.closed) {
        return;
    }

    if (refusals[why] != NULL) {
        net_usage_refused(&listener->broker, conn->usage, "connection", refusals[why]);
    }

    conn->ending = true;
    sti_metric_add(listener->metrics.closed[why], 1);
    sti_log(listener->host, STI_LOG_INFO, "connection_closed",
            "closed the connection of a Kafka client", STI_F_STR("peer", conn->base.peer),
            STI_F_STR("reason", reason));
    net_schedule_flush(&conn->base);
}

void kafka_conn_reset(struct kafka_conn *conn)
{
    /* A reset would drop responses. Even a sent one may be on its way, and acknowledge records. */
    bool owes_response = conn->running > 0 || conn->unsent_bytes > 0;
    if (!owes_response && !conn->session.uses_records) {
        net_conn_reset(&conn->base);
    }
}

void kafka_conn_log_drop(const struct kafka_conn *conn, const char *reason)
{
    sti_log(conn->listener->host, STI_LOG_WARN, "produce_dropped",
            "a Produce request was dropped at the end of its connection: with acks=0 its records "
            "are lost",
            STI_F_STR("peer", conn->base.peer), STI_F_STR("reason", reason));
}

/* ---- pauses ---------------------------------------------------------------------------------- */

static bool has_complete_frame(const struct kafka_conn *conn)
{
    return conn->frame != NULL && conn->frame->funded && conn->have == conn->frame->len;
}

/* True if a request of this API begins at `pos`. Both pointers may be NULL. */
static bool is_request_at(const struct net_buffer *input, uint64_t pos,
                          const struct kafka_schema *schema)
{
    return input != NULL && schema != NULL && pos + sizeof(int16_t) <= input->len &&
           load_be16(input->data + pos) == schema->key;
}

static bool must_wait(const struct kafka_conn *conn)
{
    int64_t active_max = conn->listener->conf->requests_per_connection_max;

    if (conn->holder != NULL || conn->ending || conn->throttled_us != 0) {
        return true;
    }

    /* Before a login, the memory of requests is not checked, so only one may be active. */
    if (conn->active >= (conn->session.authenticated ? active_max : 1)) {
        return true;
    }
    if (produce_window_is_full(&conn->window, WINDOW_BASE_BYTES)) {
        return true;
    }

    /* The client does not read its responses, or the next frame has no memory yet. */
    if (conn->unsent_bytes > UNSENT_BYTES_MAX || net_waiter_is_queued(&conn->waiter)) {
        return true;
    }

    /* As in Kafka, a request must see the effects of the earlier ones on its connection. */
    return conn->running > 0 && has_complete_frame(conn) &&
           !is_request_at(conn->frame, 0, conn->overlapping);
}

static bool is_paused_by_query(const struct kafka_conn *conn)
{
    return conn->paused && conn->holder != NULL &&
           (conn->holder->api->flags & KAFKA_API_QUERY) != 0;
}

/* A producer with acks=0 may close its connection right after its last request. So the end of the
 * input closes a paused connection only if a request waits, such as a Fetch or a slow query. */
static void pause_reading(struct kafka_conn *conn)
{
    conn->paused = true;
    bool waits = conn->holder != NULL && kafka_request_is_waiting(conn->holder);
    bool slow = is_paused_by_query(conn) &&
                net_now_us(&conn->base) >= conn->holder->context.received_us + SLOW_QUERY_US;
    net_pause_reading(&conn->base, waits || slow);
}

void kafka_conn_update(struct kafka_conn *conn)
{
    if (conn->base.closed || conn->reading || !conn->paused) {
        return;
    }

    if (must_wait(conn)) {
        pause_reading(conn);
        return;
    }

    conn->paused = false;
    conn->resumed_us = net_now_us(&conn->base);
    net_resume_reading(&conn->base);
}

/* When a frame that has begun to arrive counts as stalled; UINT64_MAX: never. */
static uint64_t stall_us(const struct kafka_conn *conn)
{
    uint64_t timeout_us = (uint64_t)conn->listener->conf->stall_timeout_ms * 1000;
    bool has_begun = conn->frame != NULL || conn->have > 0;
    bool arriving = has_begun && !conn->paused && !conn->ending;
    if (!arriving || timeout_us == 0) {
        return UINT64_MAX;
    }

    /* The time in which the node did not read does not count against the client. */
    return MAX(conn->base.read_us, conn->resumed_us) + timeout_us;
}

static bool has_oversized_frame(const struct kafka_conn *conn)
{
    return conn->frame != NULL && conn->frame->oversized;
}

/* True if the listener's one oversized frame has had its time, and another one waits. Pauses count,
 * because a client can cause them by reading slowly. */
static bool must_yield(const struct kafka_conn *conn)
{
    uint64_t timeout_us = (uint64_t)conn->listener->conf->stall_timeout_ms * 1000;
    if (!has_oversized_frame(conn) || !conn->frame->funded || timeout_us == 0) {
        return false;
    }

    return net_now_us(&conn->base) >= conn->funded_us + timeout_us &&
           net_has_oversized_waiter(conn->base.net);
}

/* When to check the credentials of a connection that holds memory of its client, or the age of its
 * query or oversized frame; UINT64_MAX: never. All connections get the same time, so that one pass serves them. */
static uint64_t recheck_us(const struct kafka_conn *conn)
{
    bool holds = conn->listener->auth && (conn->frame != NULL || conn->active > 0);
    return holds || is_paused_by_query(conn) || has_oversized_frame(conn)
               ? (net_now_us(&conn->base) / RECHECK_US + 1) * RECHECK_US
               : UINT64_MAX;
}

/* End a connection whose credentials were revoked. It could otherwise use up the limits of its user
 * for ever, by sending or reading slowly. */
static void recheck(struct kafka_conn *conn)
{
    struct net_conn *base = &conn->base;
    struct sti_err err = {0};

    if (net_now_us(base) < conn->checked_us + (base->draining ? REVOKED_US : RECHECK_US)) {
        return;
    }

    conn->checked_us = net_now_us(base);
    if (kafka_session_recheck(&conn->session, &err) == STI_OK) {
        return;
    }

    kafka_conn_fail(conn, KAFKA_CLOSE_UNAUTHENTICATED, err.msg);
    if (base->draining) {
        net_conn_close(base);
    } else {
        net_conn_drain(base);
    }
}

uint64_t kafka_conn_check_idle(struct kafka_conn *conn)
{
    const struct kafka_session *session = &conn->session;
    if (conn->active > 0 || conn->base.closed) {
        return UINT64_MAX;
    }
    if (session->share != NULL && net_now_us(&conn->base) < session->share_locks_end_us) {
        return session->share_locks_end_us;
    }

    net_conn_set_idle(&conn->base);
    return UINT64_MAX;
}

void kafka_conn_send_away(struct kafka_conn *conn)
{
    if (conn->sent_away_us == 0) {
        conn->sent_away_us = net_now_us(&conn->base);
        net_check_at(&conn->base, conn->sent_away_us + QUIET_US);
    }
}

/* Close a connection that was sent away. A response often causes the next request, and a client
 * may wait for this node if that one is lost.
 * @return the time at which to call this again, or UINT64_MAX */
static uint64_t check_sent_away(struct kafka_conn *conn)
{
    if (conn->sent_away_us == 0 || conn->ending) {
        return UINT64_MAX;
    }

    uint64_t now_us = net_now_us(&conn->base);
    uint64_t used_us = conn->active > 0 ? now_us : MAX(conn->base.read_us, conn->sent_away_us);
    uint64_t due_us = MIN(used_us + QUIET_US, conn->sent_away_us + SEND_AWAY_MAX_US);
    if (now_us < due_us) {
        return due_us;
    }

    kafka_conn_fail(conn, KAFKA_CLOSE_FAILED,
                    "the metadata of this node may be outdated: connect to another node");
    return UINT64_MAX;
}

static uint64_t on_check(struct net_conn *base)
{
    struct kafka_conn *conn = conn_of(base);
    if (must_yield(conn)) {
        kafka_conn_fail(
            conn, KAFKA_CLOSE_STALLED,
            "a large request did not arrive within stall_timeout_ms, and another waits");
        net_conn_close(base); /* unread responses must not keep the frame */
        return UINT64_MAX;
    }

    if (conn->throttled_us != 0 && net_now_us(base) >= conn->throttled_us) {
        conn->throttled_us = 0;
        kafka_conn_update(conn);
    } else if (is_paused_by_query(conn) && !base->close_on_eof) {
        pause_reading(conn);
    }
    if (net_now_us(base) >= stall_us(conn)) {
        kafka_conn_fail(conn, KAFKA_CLOSE_STALLED, "the rest of a request did not arrive in time");
    }
    if (recheck_us(conn) != UINT64_MAX) {
        recheck(conn);
    }

    uint64_t close_us = check_sent_away(conn);
    uint64_t idle_us = kafka_conn_check_idle(conn);
    uint64_t due_us = MIN(stall_us(conn), recheck_us(conn));
    due_us = MIN(due_us, MIN(idle_us, close_us));
    return conn->throttled_us != 0 ? MIN(conn->throttled_us, due_us) : due_us;
}

/* ---- input ----------------------------------------------------------------------------------- */

static void on_funded(struct net_waiter *waiter)
{
    struct kafka_conn *conn = STI_CONTAINER_OF(waiter, struct kafka_conn, waiter);
    conn->funded_us = net_now_us(&conn->base);
    kafka_conn_update(conn);
}

/* The first bytes of other protocols read as the size of a very large frame. */
static const char *why_too_large(const struct kafka_conn *conn)
{
    if (memcmp(conn->size, "\x16\x03", 2) == 0) {
        return "the client uses TLS, but this port does not";
    }
    if (memcmp(conn->size, "PRI ", KAFKA_SIZE_BYTES) == 0) {
        return "the client uses gRPC, but this port is for Kafka clients";
    }
    if (memcmp(conn->size, "GET ", KAFKA_SIZE_BYTES) == 0) {
        return "the client uses HTTP, but this port is for Kafka clients";
    }
    return "a request exceeds max_message_bytes, or the client uses another protocol";
}

/* True if a frame beyond max_message_bytes is worth reading, in order to refuse its batches. */
static bool may_trim(const struct kafka_conn *conn, uint32_t len)
{
    enum { TRIMMED_BYTES_MAX = 1 << 30 }; /* the highest value of max_message_bytes */

    return conn->had_request && len <= TRIMMED_BYTES_MAX &&
           conn->listener->conf->max_message_bytes >= KAFKA_TRIM_RESERVE_BYTES;
}

/* Check the size of a frame, and get its buffer. A login never waits for memory, so clients without
 * credentials cannot keep users out by holding it. The limit on connections bounds these
 * buffers. */
static void frame_begin(struct kafka_conn *conn)
{
    struct kafka_session *session = &conn->session;
    uint32_t len = load_be32(conn->size);
    size_t len_max = (size_t)conn->listener->conf->max_message_bytes;
    conn->have = 0;
    if (len > len_max && !may_trim(conn, len)) {
        kafka_conn_fail(conn, KAFKA_CLOSE_TOO_LARGE, why_too_large(conn));
        return;
    }

    bool before_login = !session->authenticated || session->exchanging;
    if (len > KAFKA_PUBLIC_BYTES_MAX && before_login &&
        kafka_session_check(session, "request", NULL) != STI_OK) {
        kafka_conn_fail(conn, KAFKA_CLOSE_TOO_LARGE,
                        "a request before authentication exceeds 64 KiB");
        return;
    }

    bool login = !session->authenticated && len <= LOGIN_BYTES_MAX;
    if (!login && !session->authenticated && pool_is_tight(session->account)) {
        /* An anonymous client that the node admits need not wait behind the others. */
        (void)kafka_session_check(session, "request", NULL);
    }

    size_t capacity = MIN(len, kafka_produce_bytes_max(conn->listener));
    capacity = MIN(capacity, len_max);
    bool skips_queue = login || len <= SMALL_FRAME_BYTES;
    if (skips_queue) {
        conn->frame =
            net_buffer_new_charged(&conn->base, conn->session.account, len, login ? ~0u : 0);
    } else {
        conn->frame = net_buffer_new(&conn->base, session->account, capacity, 0);
    }
    if (conn->frame == NULL) {
        kafka_conn_fail(conn, KAFKA_CLOSE_FAILED, "out of memory");
        return;
    }

    if (capacity < len) {
        conn->trim = (struct kafka_trim){.data = conn->frame->data, .capacity = capacity};
        conn->trim_left = len;
    }

    if (net_buffer_fund(conn->frame, &conn->waiter, on_funded)) {
        conn->funded_us = net_now_us(&conn->base);
    }
}

/* Move input into a frame that is smaller than its request. */
static void consume_trimmed(struct kafka_conn *conn, struct input *input)
{
    size_t len = MIN(input->len, conn->trim_left);
    if (!kafka_trim_add(&conn->trim, input->data, len)) {
        bool over_option = load_be32(conn->size) > conn->listener->conf->max_message_bytes;
        kafka_conn_fail(conn, KAFKA_CLOSE_TOO_LARGE,
                        over_option ? why_too_large(conn) : KAFKA_OVER_PART);
        return;
    }

    input->data += len;
    input->len -= len;
    conn->trim_left -= len;

    if (conn->trim_left == 0) {
        conn->have = conn->frame->len = conn->trim.len;
    }
}

/* Move input into frames, and start their requests while *frames_left allows it. */
static void consume(struct kafka_conn *conn, struct input *input, unsigned *frames_left)
{
    while (*frames_left > 0 && !must_wait(conn)) {
        struct net_buffer *frame = conn->frame;
        if (has_complete_frame(conn)) {
            conn->frame = NULL;
            conn->have = 0;
            conn->had_request = true;
            --*frames_left;
            kafka_request_begin(conn, frame);
            conn->trim.data = NULL;
            continue;
        }

        if (input->len == 0) {
            return;
        }

        if (conn->trim_left > 0) {
            consume_trimmed(conn, input);
            continue;
        }

        size_t len = MIN(input->len, (frame != NULL ? frame->len : KAFKA_SIZE_BYTES) - conn->have);
        memcpy((frame != NULL ? frame->data : conn->size) + conn->have, input->data, len);
        conn->have += len;
        input->data += len;
        input->len -= len;

        if (frame == NULL && conn->have == KAFKA_SIZE_BYTES) {
            frame_begin(conn);
        }
    }
}

/* Keep input that cannot be used now. It is already in memory, so no limit applies. */
static void keep_rest(struct kafka_conn *conn, struct input input)
{
    conn->rest = net_buffer_new_charged(&conn->base, conn->session.account, input.len, ~0u);
    conn->rest_pos = 0;

    if (conn->rest == NULL) {
        kafka_conn_fail(conn, KAFKA_CLOSE_FAILED, "out of memory");
    } else {
        memcpy(conn->rest->data, input.data, input.len);
    }
}

static void consume_rest(struct kafka_conn *conn, unsigned *frames_left)
{
    struct net_buffer *rest = conn->rest;
    struct input input = {rest->data + conn->rest_pos, rest->len - conn->rest_pos};

    consume(conn, &input, frames_left);
    conn->rest_pos = rest->len - input.len;

    if (input.len == 0) {
        net_buffer_free(rest);
        conn->rest = NULL;
    }
}

/* Read once, and consume what has arrived.
 * @return 1 if the socket may have more; 0 if not; -1 if the connection has ended */
static int read_once(struct kafka_conn *conn, unsigned *frames_left)
{
    struct net_buffer *frame = conn->frame;
    size_t missing = frame != NULL && conn->trim_left == 0 ? frame->len - conn->have : 0;
    bool reads_ahead = conn->session.authenticated && !pool_is_tight(conn->session.account) &&
                       (frame == NULL || frame->len <= KAFKA_READ_BYTES);
    reads_ahead |= conn->trim_left >= KAFKA_READ_BYTES;

    /* The rest of a frame goes straight into its buffer. What follows goes to an area that all
     * connections of the loop use, so it must be consumed or copied before returning. */
    uint8_t *area = conn->listener->read_areas + (size_t)conn->base.loop_index * KAFKA_READ_BYTES;
    struct iovec iov[2] = {{frame != NULL ? frame->data + conn->have : NULL, missing},
                           {area, reads_ahead ? KAFKA_READ_BYTES : SHORT_READ_BYTES}};

    ssize_t got = missing > 0 ? net_read(&conn->base, iov, 2) : net_read(&conn->base, iov + 1, 1);
    if (got <= 0) {
        return (int)got;
    }

    size_t direct = MIN((size_t)got, missing);
    struct input input = {area, (size_t)got - direct};
    bool filled = input.len == iov[1].iov_len;
    conn->have += direct;
    consume(conn, &input, frames_left);

    if (input.len > 0 && !conn->ending) {
        keep_rest(conn, input);
    }
    return filled ? 1 : 0;
}

/* True if there is input that epoll does not report. */
static bool has_input(const struct kafka_conn *conn)
{
    return conn->rest != NULL || has_complete_frame(conn) || net_read_pending(&conn->base);
}

/* A pass that continues with earlier input does not read from the socket. */
static bool on_read(struct net_conn *base)
{
    struct kafka_conn *conn = conn_of(base);
    unsigned frames_left = FRAMES_PER_PASS;
    bool waited = must_wait(conn);
    int more = has_input(conn) ? 0 : 1;

    conn->reading = true;
    if (conn->rest != NULL) {
        consume_rest(conn, &frames_left);
    } else {
        consume(conn, &(struct input){NULL, 0}, &frames_left);
    }

    /* Reads and frames are limited, so that one connection cannot delay the others of its loop. */
    for (int i = 0; i < READS_PER_PASS && more >= 0; i++) {
        bool may_have_input = more > 0 || net_read_pending(base);
        if (!may_have_input || frames_left == 0 || must_wait(conn)) {
            break;
        }
        more = read_once(conn, &frames_left);
    }

    conn->reading = false;
    if (more < 0) {
        return false;
    }

    if (waited || has_input(conn) || net_waiter_is_queued(&conn->waiter)) {
        pause_reading(conn);
        kafka_conn_update(conn); /* resumes at once if only the pass is over */
    }

    net_check_at(base, MIN(stall_us(conn), recheck_us(conn)));
    return true;
}

/* ---- output ---------------------------------------------------------------------------------- */

static void on_sent(struct net_mark *mark, bool sent)
{
    (void)sent;
    kafka_request_free(STI_CONTAINER_OF(mark, struct kafka_request, mark));
}

static enum net_fill on_fill(struct net_conn *base)
{
    struct kafka_conn *conn = conn_of(base);
    LIST_FOR_EACH_SAFE (request, &conn->queue, struct kafka_request, node) {
        if (conn->finished || !request->ended) {
            break;
        }

        for (; request->out_count > 0; request->out++, request->out_count--) {
            if (!net_out_has_room(base, 0)) {
                return NET_FILL_MORE;
            }
            if (request->out->len > 0 && !net_out_slice(base, request->out, 0, request->out->len)) {
                return NET_FILL_FAILED;
            }
        }

        conn->finished = request->close_reason != NULL;
        list_remove(&request->node);
        net_out_mark(base, &request->mark, on_sent);
    }

    return conn->finished || (conn->ending && list_is_empty(&conn->queue)) ? NET_FILL_LAST
                                                                           : NET_FILL_DONE;
}

/* ---- open and close -------------------------------------------------------------------------- */

static void find_local_host(struct kafka_conn *conn)
{
    union {
        struct sockaddr any;
        struct sockaddr_in v4;
        struct sockaddr_in6 v6;
    } local = {.v6.sin6_family = AF_UNSPEC};
    socklen_t len = sizeof local;

    if (getsockname(conn->base.fd, &local.any, &len) != 0) {
        return;
    }

    const void *ip = &local.v4.sin_addr;
    int family = local.any.sa_family;
    if (family == AF_INET6 && IN6_IS_ADDR_V4MAPPED(&local.v6.sin6_addr)) {
        ip = local.v6.sin6_addr.s6_addr + 12;
        family = AF_INET;
    } else if (family == AF_INET6) {
        ip = &local.v6.sin6_addr;
    }

    (void)inet_ntop(family, ip, conn->local_host, sizeof conn->local_host);
}

/* The protocol has no message that refuses a connection, so a refused one is just closed. */
static bool on_open(struct net_conn *base)
{
    struct kafka_conn *conn = conn_of(base);
    pthread_mutexattr_t attr;

    if (base->refusal != NULL || base->lacks_tls) {
        return false;
    }

    conn->listener = base->ctx;
    sti_work_begin(conn->listener->work);
    atomic_init(&conn->users, 1);
    net_conn_ref(base);
    pthread_mutexattr_init(&attr);
    pthread_mutexattr_settype(&attr, PTHREAD_MUTEX_RECURSIVE);
    pthread_mutex_init(&conn->cancel_mu, &attr);
    pthread_mutexattr_destroy(&attr);

    conn->socket = base->fd;
    pthread_mutex_lock(&conn->listener->conns_mu);
    list_push_back(&conn->listener->conns, &conn->node);
    pthread_mutex_unlock(&conn->listener->conns_mu);

    if (conn->listener->advertise_local) {
        find_local_host(conn);
    }
    return kafka_session_init(&conn->session, conn->listener, base);
}

void kafka_conn_leave(struct kafka_conn *conn)
{
    if (atomic_fetch_sub_explicit(&conn->users, 1, memory_order_acq_rel) == 1) {
        struct sti_work *work = conn->listener->work;
        kafka_session_fini(&conn->session);
        pthread_mutex_destroy(&conn->cancel_mu);
        net_conn_unref(&conn->base);
        sti_work_end(work);
    }
}

static void on_drain(struct net_conn *base)
{
    struct kafka_conn *conn = conn_of(base);
    conn->ending = true;
    LIST_FOR_EACH (request, &conn->queue, struct kafka_request, node) {
        kafka_request_cancel(request);
    }
}

static bool is_produce_at(const struct net_buffer *input, uint64_t pos)
{
    return is_request_at(input, pos, &kafka_schema_produce);
}

/* True if the input that waits in conn->rest has the start of a Produce request. */
static bool rest_has_produce(const struct kafka_conn *conn)
{
    const struct net_buffer *rest = conn->rest;
    uint64_t pos = conn->rest_pos;

    if (conn->frame != NULL) {
        if (conn->have == 0 && is_produce_at(rest, pos)) { /* the frame waits for memory */
            return true;
        }
        pos += conn->frame->len - conn->have;
    }

    for (; rest != NULL && pos + KAFKA_SIZE_BYTES <= rest->len;
         pos += KAFKA_SIZE_BYTES + (uint64_t)load_be32(rest->data + pos)) {
        if (is_produce_at(rest, pos + KAFKA_SIZE_BYTES)) {
            return true;
        }
    }

    return false;
}

static void on_closed(struct net_conn *base)
{
    struct kafka_conn *conn = conn_of(base);
    if (conn->listener == NULL) {
        return;
    }

    pthread_mutex_lock(&conn->listener->conns_mu);
    list_remove(&conn->node);
    pthread_mutex_unlock(&conn->listener->conns_mu);

    net_waiter_cancel(&conn->waiter);
    if ((has_complete_frame(conn) && is_produce_at(conn->frame, 0)) || rest_has_produce(conn)) {
        kafka_conn_log_drop(conn, "it had not begun when the connection closed");
    }
    if (conn->frame != NULL) {
        net_buffer_free(conn->frame);
    }
    if (conn->rest != NULL) {
        net_buffer_free(conn->rest);
    }

    LIST_FOR_EACH_SAFE (request, &conn->queue, struct kafka_request, node) {
        list_remove(&request->node);
        if (request->ended) {
            kafka_request_free(request);
        } else {
            kafka_request_cancel(request); /* it is freed when its handler ends */
        }
    }

    net_usage_keep(&conn->listener->broker, &conn->usage, NULL);
    kafka_conn_leave(conn);
}

const struct net_protocol kafka_protocol = {.conn_size = sizeof(struct kafka_conn),
                                            .open = on_open,
                                            .read = on_read,
                                            .fill = on_fill,
                                            .drain = on_drain,
                                            .closed = on_closed,
                                            .check = on_check};

/* ---- a disk that hangs ----------------------------------------------------------------------- */

struct wait_check {
    struct net_task task;
    struct kafka_conn *conn; /* holds a reference */
    uint64_t waited_us;
};

/* True if the oldest request reads or writes records, and has waited for this long beyond its
 * long poll. Responses are sent in order, so the client gets no other response either. */
static bool waits_for_records(struct kafka_conn *conn, uint64_t waited_us)
{
    if (list_is_empty(&conn->queue)) {
        return false;
    }

    const struct kafka_request *oldest =
        STI_CONTAINER_OF(list_first(&conn->queue), struct kafka_request, node);
    const struct kafka_schema *api = oldest->api->schema;
    bool uses_log = api == &kafka_schema_produce || api == &kafka_schema_fetch ||
                    api == &kafka_schema_list_offsets;
    uint64_t due_us = oldest->context.received_us + (uint64_t)oldest->long_poll_ms * 1000;
    return uses_log && !oldest->ended && net_now_us(&conn->base) >= due_us + waited_us;
}

static void wait_check_free(struct wait_check *check)
{
    net_conn_unref(&check->conn->base);
    free(check);
}

static void wait_check_run(struct net_task *task)
{
    struct wait_check *check = STI_CONTAINER_OF(task, struct wait_check, task);
    struct kafka_conn *conn = check->conn;

    if (!conn->base.closed && waits_for_records(conn, check->waited_us)) {
        kafka_conn_fail(conn, KAFKA_CLOSE_FAILED, "a request may wait for a disk that hangs");
        net_conn_close(&conn->base);
    }
    wait_check_free(check);
}

void kafka_disconnect_waiting(void *self, uint32_t waited_ms)
{
    struct kafka_listener *listener = self;

    pthread_mutex_lock(&listener->conns_mu);
    LIST_FOR_EACH (conn, &listener->conns, struct kafka_conn, node) {
        /* The loop may hang. It frees the connection when it sees the end of the socket. */
        if (waited_ms == 0) {
            (void)shutdown(conn->socket, SHUT_RDWR);
            continue;
        }

        struct wait_check *check = xmalloc(sizeof *check);
        *check = (struct wait_check){
            .task.run = wait_check_run, .conn = conn, .waited_us = (uint64_t)waited_ms * 1000};
        net_conn_ref(&conn->base);
        if (!net_post(&conn->base, &check->task)) {
            wait_check_free(check);
        }
    }
    pthread_mutex_unlock(&listener->conns_mu);
}
