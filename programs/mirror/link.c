/* link.c -- fits the traffic to the links to both clusters.
 *
 * A request that carries records should take about TRANSFER_MS. A shorter one wastes a link with a
 * long delay, and a much longer one times out and is repeated for ever. The mirror measures its
 * fetches and appends, and sizes the next ones accordingly.
 *
 * An idle source gets fetches that wait long. A record ends such a wait at once, but a partition
 * that starts or moves cannot. So they are used only while all partitions run undisturbed.
 *
 * librdkafka takes the size and the wait of fetches only when a client is created. So each change
 * replaces the clients, which also ends the fetch that is too large or waits too long.
 */
#include <netinet/in.h>
#include <netinet/tcp.h>

#include "mirror.h"

enum {
    API_FETCH = 1, /* in Kafka's protocol */
    TRANSFER_MS = 3000,
    SLOW_FETCH_MS = 5000,
    FETCH_BYTES_MIN = 128 << 10,
    OVERDUE_MS = 1000, /* a response that takes this much longer than its wait carries records */
    HOLD_MIN_MS = 5000,
    HOLD_MAX_MS = 300000,
    IDLE_MS = 5000,
    LOAD_BYTES_PER_MS = 1000, /* more can fill the queue, and a long wait would then stall it */
    POLL_BYTES_PER_S = 500,   /* 43 MB a day */
    WINDOW_MIN = 32 << 10,
    WINDOW_MAX = 4 << 20,
    WINDOW_GROWTH = 4,
    SLOW_APPEND_MS = 2000
};

void link_init(struct link *link, int64_t fetch_bytes, bool may_idle)
{
    link->fetch_bytes_max = link->fetch.bytes = fetch_bytes;
    link->may_idle = may_idle;
    link->hold_ms = HOLD_MIN_MS;
    link->window = WINDOW_MIN;
    link->active_ms = link->disturbed_ms = link->decided_ms = now_ms();
}

void link_fini(struct link *link)
{
    free(link->pending);
}

/* ---- measuring the source -------------------------------------------------------------------- */

/* @locks link->mu */
static struct pending_fetch *pending_of(struct link *link, int32_t broker)
{
    for (size_t i = 0; i < link->pending_count; i++) {
        if (link->pending[i].broker == broker) {
            return &link->pending[i];
        }
    }

    link->pending =
        must(reallocarray(link->pending, link->pending_count + 1, sizeof *link->pending));
    link->pending[link->pending_count] = (struct pending_fetch){.broker = broker};
    return &link->pending[link->pending_count++];
}

/* @thread one of librdkafka */
static rd_kafka_resp_err_t on_request(rd_kafka_t *client, int fd, const char *name, int32_t broker,
                                      int16_t api, int16_t version, int32_t id, size_t size,
                                      void *arg)
{
    struct mirror *m = arg;
    (void)name, (void)version, (void)id, (void)size;

    pthread_mutex_lock(&m->link.mu);
    if (api == API_FETCH && client == m->source.consumer) {
        *pending_of(&m->link, broker) = (struct pending_fetch){broker, fd, now_ms()};
    }
    pthread_mutex_unlock(&m->link.mu);
    return RD_KAFKA_RESP_ERR_NO_ERROR;
}

/* A request that has failed also ends here, with the size 0. @thread one of librdkafka */
static rd_kafka_resp_err_t on_response(rd_kafka_t *client, int fd, const char *name, int32_t broker,
                                       int16_t api, int16_t version, int32_t id, size_t size,
                                       int64_t took_us, rd_kafka_resp_err_t code, void *arg)
{
    struct mirror *m = arg;
    struct link *link = &m->link;
    (void)fd, (void)name, (void)version, (void)id, (void)code;
    if (api != API_FETCH) {
        return RD_KAFKA_RESP_ERR_NO_ERROR;
    }

    pthread_mutex_lock(&link->mu);
    if (client == m->source.verifier) {
        link->verified_bytes += (int64_t)size;
    } else if (client == m->source.consumer) {
        pending_of(link, broker)->sent_ms = 0;

        /* The duration of a small response is mostly its wait and the delay of the link. */
        if (size >= FETCH_BYTES_MIN / 2) {
            link->large_bytes += (int64_t)size;
            link->large_us += took_us;
            link->large_ms = now_ms();
        }
    }
    pthread_mutex_unlock(&link->mu);
    return RD_KAFKA_RESP_ERR_NO_ERROR;
}

/* From version 2.12 on, librdkafka reports no error for a connection that a broker has closed. */
static rd_kafka_resp_err_t on_state(rd_kafka_t *client, int32_t broker, const char *protocol,
                                    const char *name, int port, const char *state, void *arg)
{
    struct mirror *m = arg;
    (void)protocol, (void)name, (void)port;

    /* It closes the connections of the first contact itself. They have no broker's id. */
    if (client == m->source.consumer && broker >= 0 && strcmp(state, "DOWN") == 0) {
        m->source.has_failed = true;
    }
    return RD_KAFKA_RESP_ERR_NO_ERROR;
}

static rd_kafka_resp_err_t on_client(rd_kafka_t *client, const rd_kafka_conf_t *conf, void *arg,
                                     char *reason, size_t reason_size)
{
    (void)conf, (void)reason, (void)reason_size;
    (void)rd_kafka_interceptor_add_on_broker_state_change(client, "link", on_state, arg);
    (void)rd_kafka_interceptor_add_on_request_sent(client, "link", on_request, arg);
    return rd_kafka_interceptor_add_on_response_received(client, "link", on_response, arg);
}

void link_watch(struct mirror *m, rd_kafka_conf_t *conf)
{
    (void)rd_kafka_conf_interceptor_add_on_new(conf, "link", on_client, m);
}

void link_restart(struct link *link, struct fetch_limits fetch)
{
    if (fetch.bytes != link->fetch.bytes) {
        link->grow_ms = now_ms() + link->hold_ms;
    }

    /* A link whose rate varies must not replace the clients all the time. */
    if (fetch.bytes < link->fetch.bytes) {
        link->hold_ms = MIN(link->hold_ms * 2, HOLD_MAX_MS);
    }
    link->fetch = fetch;
    link->slow_ms = 0;

    pthread_mutex_lock(&link->mu);
    link->pending_count = 0;
    link->large_ms = fetch.is_idle ? 0 : now_ms(); /* the backlog outlasts the reconnection */
    link->large_bytes = link->large_us = 0;
    pthread_mutex_unlock(&link->mu);
}

/* For how long the oldest fetch in flight has lasted beyond its wait. */
static int64_t overdue_ms(struct mirror *m)
{
    struct link *link = &m->link;
    int64_t now = now_ms(), oldest_ms = now;

    pthread_mutex_lock(&link->mu);
    for (size_t i = 0; i < link->pending_count; i++) {
        if (link->pending[i].sent_ms != 0) {
            oldest_ms = MIN(oldest_ms, link->pending[i].sent_ms);
        }
    }
    pthread_mutex_unlock(&link->mu);
    return now - oldest_ms - (link->fetch.is_idle ? IDLE_WAIT_MS : m->source.wait_ms);
}

/* True if no byte of some fetch has arrived for socket.timeout.ms. On a narrow link that replaces
 * the timeout of librdkafka, which would also end a response that is still arriving. */
static bool has_silent_fetch(struct mirror *m)
{
    struct link *link = &m->link;
    int64_t limit_ms = m->source.silence_ms + m->source.wait_ms + IDLE_WAIT_MS;
    bool is_silent = false;

    pthread_mutex_lock(&link->mu);
    for (size_t i = 0; i < link->pending_count && !is_silent; i++) {
        const struct pending_fetch *fetch = &link->pending[i];
        struct tcp_info info;
        socklen_t size = sizeof info;

        bool is_old = fetch->sent_ms != 0 && now_ms() - fetch->sent_ms > limit_ms;
        if (is_old && getsockopt(fetch->fd, IPPROTO_TCP, TCP_INFO, &info, &size) == 0) {
            is_silent = info.tcpi_last_data_recv > limit_ms;
        }
    }
    pthread_mutex_unlock(&link->mu);
    return is_silent;
}

static bool source_is_full(struct mirror *m)
{
    struct link *link = &m->link;

    pthread_mutex_lock(&link->mu);
    bool has_backlog = now_ms() - link->large_ms < IDLE_MS;
    pthread_mutex_unlock(&link->mu);
    return link_is_narrow(link) && (has_backlog || overdue_ms(m) > OVERDUE_MS);
}

bool link_is_congested(const struct mirror *m)
{
    bool target_is_full = m->link.append_ms > OVERDUE_MS && m->sent_bytes > 0;
    return m->link.is_full || target_is_full;
}

/* ---- fetches --------------------------------------------------------------------------------- */

/* The rate is unknown until a response is complete, so a slow fetch is followed by the smallest. */
static int64_t fetch_bytes_choose(struct mirror *m)
{
    struct link *link = &m->link;

    /* Look twice: after a pause of this process, the response may only be waiting to be read. */
    if (overdue_ms(m) < SLOW_FETCH_MS) {
        link->slow_ms = 0;
    } else if (link->slow_ms == 0) {
        link->slow_ms = now_ms();
    } else if (now_ms() - link->slow_ms >= OVERDUE_MS) {
        return MIN(FETCH_BYTES_MIN, link->fetch_bytes_max);
    }
    if (!link_is_narrow(link) || now_ms() < link->grow_ms) {
        return link->fetch.bytes;
    }

    pthread_mutex_lock(&link->mu);
    int64_t fitting = link->large_bytes * TRANSFER_MS / (link->large_us / 1000 + 1);
    link->large_bytes = link->large_us = 0;
    pthread_mutex_unlock(&link->mu);

    /* A small gain is not worth new clients, unless it ends the limit. */
    if (fitting >= link->fetch_bytes_max) {
        return link->fetch_bytes_max;
    }
    return fitting >= 2 * link->fetch.bytes ? fitting : link->fetch.bytes;
}

/* Note the time if there was an error, or if a partition must start or has moved.
 * @return true if every partition has been read to its end */
static bool partitions_survey(struct mirror *m)
{
    struct link *link = &m->link;
    bool is_disturbed = link->leader_moved || link->warnings != m->warnings;
    bool is_at_end = true;
    link->warnings = m->warnings;

    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        for (int32_t i = 0; topic_is_active(topic) && i < topic->partition_count; i++) {
            const struct partition *part = topic->partitions[i];
            is_disturbed = is_disturbed || !part->running || topic->synced_ms == 0;
            is_at_end = is_at_end && !part->comparing && part->eof == part->acked;
        }
    }

    if (is_disturbed) {
        link->disturbed_ms = now_ms();
    }
    return is_at_end;
}

bool link_is_disturbed(const struct link *link)
{
    return now_ms() - link->disturbed_ms < IDLE_MS;
}

bool link_is_quiet(const struct link *link)
{
    return now_ms() - link->active_ms >= IDLE_MS;
}

const char *link_decide(struct mirror *m, struct fetch_limits *out)
{
    struct link *link = &m->link;
    bool is_at_end = partitions_survey(m);
    link->leader_moved = false;
    link->is_full = source_is_full(m);

    int64_t passed_ms = MAX(now_ms() - link->decided_ms, 1000);
    bool is_loaded = (int64_t)(m->bytes - link->decided_bytes) > passed_ms * LOAD_BYTES_PER_MS;
    link->decided_ms = now_ms();
    link->decided_bytes = m->bytes;

    *out = (struct fetch_limits){.bytes = fetch_bytes_choose(m)};
    if (out->bytes != link->fetch.bytes) {
        return out->bytes < link->fetch.bytes ? "fetch less at once, because a fetch was slow"
                                              : "fetch more at once";
    }

    if (link_is_narrow(link) && has_silent_fetch(m)) {
        return "end a fetch that gets no response";
    }
    if (link->fetch.is_idle) {
        return link_is_disturbed(link) || is_loaded ? "" : NULL;
    }

    out->is_idle = link->may_idle && is_at_end && link_is_quiet(link) && !link_is_disturbed(link) &&
                   overdue_ms(m) < OVERDUE_MS;
    return out->is_idle ? "" : NULL;
}

int64_t link_pause_ms(int64_t bytes, int64_t least_ms, int64_t most_ms)
{
    return MAX(MIN(bytes * 1000 / POLL_BYTES_PER_S, most_ms), least_ms);
}

/* ---- appends --------------------------------------------------------------------------------- */

int64_t link_append_limit_ms(const struct link *link, size_t in_flight)
{
    int64_t expected_ms = link->append_ms * (int64_t)in_flight / (int64_t)(link->append_bytes + 1);
    return SLOW_APPEND_MS + 2 * MIN(expected_ms, MIN(link->append_ms * WINDOW_GROWTH, TRANSFER_MS));
}

void link_append_stalled(struct link *link)
{
    link->window = WINDOW_MIN;
}

void link_append_ended(struct link *link, size_t in_flight, int64_t took_ms)
{
    size_t fitting = in_flight * TRANSFER_MS / (size_t)(took_ms + 1);

    /* A quick append says nothing against a larger window. It justifies only a step, because a link
     * may let a short burst pass at a higher rate. */
    size_t window = took_ms > TRANSFER_MS
                        ? MIN(link->window, fitting)
                        : MAX(link->window, MIN(fitting, in_flight * WINDOW_GROWTH));

    link->window = MAX(MIN(window, (size_t)WINDOW_MAX), (size_t)WINDOW_MIN);
    link->append_ms = took_ms;
    link->append_bytes = in_flight;
    link->active_ms = now_ms();
}
