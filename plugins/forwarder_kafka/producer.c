/* producer.c -- one idempotent producer of librdkafka, and its records in flight.
 *
 * A producer must never store a record unless it has stored all earlier ones of that partition. Then
 * the first copies of all records are in order, however many producers have sent them. Three things
 * ensure that:
 *
 * - After any failure, the producer takes no more records and is replaced. librdkafka itself sends
 *   nothing after a refused batch (enable.gapless.guarantee).
 * - The centre refuses a batch whose sequence number leaves a gap.
 * - But it accepts any sequence number from a producer that it does not know in a partition. So the
 *   first record for a partition is a *probe*: nothing follows until it is acknowledged.
 *
 * librdkafka tells the number of partitions only to a partitioner. So the first flight of a route is a
 * *question*: a message that the partitioner refuses, and that never leaves the site.
 *
 * rd_kafka_destroy waits for name lookups, which can take minutes. So it runs on a thread of its own,
 * the *destroyer*, which uses only the producer's memory.
 */
#include <librdkafka/rdkafka.h>
#include <signal.h>
#include <stdcountof.h>
#include <sys/socket.h>
#include <time.h>

#include "forwarder.h"

enum {
    RECORD_OVERHEAD = 10, /* bytes in a batch, about */
    KNOWN_US = 60000000,  /* after an acknowledgement, the centre knows the producer this long */
    BATCH_BYTES_MIN = 512,
    ABANDON_MS = 1000,
    /* Since librdkafka 2.4, for the good records of a batch that has several bad ones. */
    INVALID_DIFFERENT_RECORD = -138,
    SCRAM_VERSION_MIN = 0x02060100 /* of librdkafka; older ones send their nonce twice */
};

static enum fwd_cause cause_of(rd_kafka_resp_err_t code)
{
    switch ((int)code) {
    case RD_KAFKA_RESP_ERR_NO_ERROR:
        return FWD_CAUSE_NONE;
    case INVALID_DIFFERENT_RECORD:
    case RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE:
    case RD_KAFKA_RESP_ERR_RECORD_LIST_TOO_LARGE:
    case RD_KAFKA_RESP_ERR_INVALID_MSG:
    case RD_KAFKA_RESP_ERR_INVALID_RECORD:
    case RD_KAFKA_RESP_ERR_INVALID_TIMESTAMP:
    case RD_KAFKA_RESP_ERR_POLICY_VIOLATION:
        return FWD_CAUSE_RECORD;
    case RD_KAFKA_RESP_ERR__FATAL:
    case RD_KAFKA_RESP_ERR__GAPLESS_GUARANTEE:
    case RD_KAFKA_RESP_ERR__INCONSISTENT:
    case RD_KAFKA_RESP_ERR__MSG_TIMED_OUT:
    case RD_KAFKA_RESP_ERR__PURGE_INFLIGHT:
    case RD_KAFKA_RESP_ERR__PURGE_QUEUE:
    case RD_KAFKA_RESP_ERR__QUEUE_FULL:
    case RD_KAFKA_RESP_ERR__TRANSPORT:
    case RD_KAFKA_RESP_ERR_DUPLICATE_SEQUENCE_NUMBER:
    case RD_KAFKA_RESP_ERR_INVALID_PRODUCER_EPOCH:
    case RD_KAFKA_RESP_ERR_OUT_OF_ORDER_SEQUENCE_NUMBER:
    case RD_KAFKA_RESP_ERR_UNKNOWN_PRODUCER_ID:
        return FWD_CAUSE_PRODUCER;
    case RD_KAFKA_RESP_ERR__UNKNOWN_TOPIC:
    case RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED:
    case RD_KAFKA_RESP_ERR_TOPIC_EXCEPTION:
    case RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART:
        return FWD_CAUSE_TOPIC;
    default:
        return FWD_CAUSE_PARTITION;
    }
}

static struct fwd_refusal refusal_of(rd_kafka_resp_err_t code)
{
    struct fwd_refusal refusal = {.cause = cause_of(code),
                                  .is_about_time = code == RD_KAFKA_RESP_ERR_INVALID_TIMESTAMP};

    if (refusal.cause != FWD_CAUSE_NONE) {
        (void)snprintf(refusal.reason, sizeof refusal.reason, "%s", rd_kafka_err2str(code));
    }
    return refusal;
}

/* ---- opening and retiring ------------------------------------------------------------------- */

/* After a close, the kernel would go on sending what the socket holds, and fill a narrow link with a
 * request that nobody waits for. @thread one of librdkafka */
static int socket_open(int domain, int type, int protocol, void *arg)
{
    const struct linger discard = {.l_onoff = 1, .l_linger = 0};
    (void)arg;

    int fd = socket(domain, type | SOCK_CLOEXEC, protocol);
    if (fd >= 0) {
        (void)setsockopt(fd, SOL_SOCKET, SO_LINGER, &discard, sizeof discard);
    }
    return fd;
}

/* @thread one of librdkafka, under the lock of the queue */
static void on_event(rd_kafka_t *client, void *fwd)
{
    (void)client;
    sti_sink_wake(fwd);
}

int fwd_producer_open(struct forwarder *fwd, struct fwd_link *link, struct sti_err *err)
{
    rd_kafka_conf_t *conf;
    char reason[200];

    int rc = fwd_properties_build(fwd->conf, fwd->batch_bytes, link->is_single, &conf, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* Its log repeats the errors, which arrive as events. A plugin must not write to stderr. */
    rd_kafka_conf_set_log_cb(conf, NULL);
    rd_kafka_conf_set_events(conf, RD_KAFKA_EVENT_DR | RD_KAFKA_EVENT_ERROR);
    rd_kafka_conf_set_socket_cb(conf, socket_open);

    rd_kafka_t *client = rd_kafka_new(RD_KAFKA_PRODUCER, conf, reason, sizeof reason);
    if (client == NULL) {
        rd_kafka_conf_destroy(conf);
        return sti_err_set(err, STI_E_CONFIG, "cannot create a producer: %s", reason);
    }

    struct fwd_producer *producer = link->producer = sti_xcalloc(1, sizeof *producer);
    producer->client = client;
    producer->events = rd_kafka_queue_get_main(client);
    producer->progress_us = sti_now_us(fwd->sink.host);
    TAILQ_INIT(&producer->flights);
    return STI_OK;
}

static void producer_release(struct fwd_producer *producer)
{
    if (atomic_exchange(&producer->is_released, true)) {
        free(producer);
    }
}

static void *producer_destroy(void *arg)
{
    struct fwd_producer *producer = arg;
    struct fwd_route *route;

    SLIST_FOREACH (route, &producer->routes, node) {
        rd_kafka_topic_destroy(route->topic);
    }
    rd_kafka_queue_destroy(producer->events);
    rd_kafka_destroy(producer->client);

    /* The partitioner has used these until now. */
    while ((route = SLIST_FIRST(&producer->routes)) != NULL) {
        SLIST_REMOVE_HEAD(&producer->routes, node);
        free(route->slots);
        free(route);
    }
    for (struct fwd_flight *flight = TAILQ_FIRST(&producer->flights), *next; flight != NULL;
         flight = next) {
        next = TAILQ_NEXT(flight, in_producer);
        free(flight);
    }

    producer_release(producer);
    return NULL;
}

void fwd_producer_retire(struct forwarder *fwd, struct fwd_link *link)
{
    struct fwd_producer *producer = link->producer;
    sigset_t all, before;

    link->producer = NULL;
    rd_kafka_queue_cb_event_enable(producer->events, NULL, NULL);

    /* The new thread inherits this mask, so it takes none of the node's signals. */
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    int rc = pthread_create(&producer->destroyer, NULL, producer_destroy, producer);
    pthread_sigmask(SIG_SETMASK, &before, NULL);

    if (rc == 0) {
        SLIST_INSERT_HEAD(&fwd->retired, producer, node);
    } else {
        /* Without a thread, waiting here is better than a producer that goes on sending. */
        producer->is_released = true;
        (void)producer_destroy(producer);
    }
}

uint32_t fwd_producers_collect(struct forwarder *fwd)
{
    uint32_t count = 0;

    for (struct fwd_producer **at = &SLIST_FIRST(&fwd->retired); *at != NULL;) {
        struct fwd_producer *producer = *at;
        if (pthread_tryjoin_np(producer->destroyer, NULL) == 0) {
            *at = SLIST_NEXT(producer, node);
            producer_release(producer);
        } else {
            at = &SLIST_NEXT(producer, node);
            count++;
        }
    }
    return count;
}

void fwd_producers_abandon(struct forwarder *fwd, uint32_t deadline_ms)
{
    const struct timespec pause = {.tv_nsec = 5000000};
    uint64_t until_us =
        sti_now_us(fwd->sink.host) + MIN(deadline_ms / 2, ABANDON_MS) * UINT64_C(1000);

    while (fwd_producers_collect(fwd) > 0 && sti_now_us(fwd->sink.host) < until_us) {
        (void)nanosleep(&pause, NULL);
    }

    for (struct fwd_producer *producer; (producer = SLIST_FIRST(&fwd->retired)) != NULL;) {
        SLIST_REMOVE_HEAD(&fwd->retired, node);
        pthread_detach(producer->destroyer);
        producer_release(producer);
    }
}

bool fwd_producer_had_contact(struct fwd_producer *producer)
{
    char *cluster_id = rd_kafka_clusterid(producer->client, 0);
    if (cluster_id == NULL) {
        return false;
    }

    rd_kafka_mem_free(producer->client, cluster_id);
    return true;
}

struct fwd_refusal fwd_producer_check(const struct forwarder *fwd, struct fwd_producer *producer)
{
    char *cluster_id = producer->is_identified ? NULL : rd_kafka_clusterid(producer->client, 0);

    if (cluster_id != NULL) {
        producer->is_identified = true;
        producer->is_own_cluster = strcmp(cluster_id, fwd->origins.cluster_id) == 0;
        rd_kafka_mem_free(producer->client, cluster_id);
    }
    return (struct fwd_refusal){.cause =
                                    producer->is_own_cluster ? FWD_CAUSE_TOPIC : FWD_CAUSE_NONE,
                                .is_own_cluster = producer->is_own_cluster};
}

/* ---- routes --------------------------------------------------------------------------------- */

/* This is how the forwarder learns the number of partitions. @thread any of librdkafka too */
static int32_t partitioner(const rd_kafka_topic_t *topic, const void *key, size_t key_len,
                           int32_t count, void *route, void *opaque)
{
    const struct fwd_flight *flight = opaque;
    (void)topic, (void)key, (void)key_len;

    atomic_store(&((struct fwd_route *)route)->partition_count, count);
    return flight->slot < 0 ? count : flight->slot;
}

struct fwd_route *fwd_route_get(struct fwd_producer *producer, const char *topic)
{
    struct fwd_route *route;

    SLIST_FOREACH (route, &producer->routes, node) {
        if (strcmp(rd_kafka_topic_name(route->topic), topic) == 0) {
            return route;
        }
    }

    route = sti_xcalloc(1, sizeof *route);
    rd_kafka_topic_conf_t *conf = rd_kafka_default_topic_conf_dup(producer->client);
    rd_kafka_topic_conf_set_partitioner_cb(conf, partitioner);
    rd_kafka_topic_conf_set_opaque(conf, route);

    route->topic = rd_kafka_topic_new(producer->client, topic, conf); /* it takes `conf` */
    if (route->topic == NULL) {
        free(route);
        return NULL;
    }

    SLIST_INSERT_HEAD(&producer->routes, route, node);
    producer->route_count++;
    return route;
}

static void slots_grow(struct fwd_route *route, int32_t count)
{
    if (count <= route->slot_count) {
        return;
    }

    struct fwd_slot *slots = sti_xcalloc((size_t)count, sizeof *slots);
    if (route->slots != NULL) {
        memcpy(slots, route->slots, (size_t)route->slot_count * sizeof *slots);
    }
    free(route->slots);
    route->slots = slots;
    route->slot_count = count;
}

static uint32_t text_hash(const char *text)
{
    return (uint32_t)rd_kafka_msg_partitioner_murmur2(NULL, text, strlen(text), INT32_MAX, NULL,
                                                      NULL);
}

/* Sites that share a topic start at different partitions of it. */
uint32_t fwd_spread_of(const char *site, const char *topic, int32_t index)
{
    return (text_hash(site) ^ text_hash(topic)) + (uint32_t)index;
}

/* As Kafka's Java client does, except that records without a key stay together. */
int32_t fwd_route_slot(struct fwd_route *route, const struct sti_record *record, uint32_t spread,
                       int32_t count)
{
    slots_grow(route, count);
    if (record->key == NULL) {
        return (int32_t)(spread % (uint32_t)count);
    }
    return rd_kafka_msg_partitioner_murmur2(NULL, record->key, record->key_len, count, NULL, NULL);
}

static bool is_known(const struct fwd_route *route, int32_t slot, uint64_t now_us)
{
    return slot >= 0 && route->slots[slot].acknowledged_us != 0 &&
           now_us < route->slots[slot].acknowledged_us + KNOWN_US;
}

bool fwd_route_is_open(const struct fwd_route *route, int32_t slot, uint64_t now_us)
{
    return !route->is_probing &&
           (slot < 0 || route->slots[slot].flight_count == 0 || is_known(route, slot, now_us));
}

/* ---- sending -------------------------------------------------------------------------------- */

bool fwd_link_has_room(const struct fwd_link *link)
{
    const struct fwd_producer *producer = link->producer;

    return producer->failed_us == 0 &&
           window_has_room(&link->window, producer->flight_count, producer->flight_bytes,
                           producer->probe_bytes);
}

static rd_kafka_headers_t *headers_of(const struct sti_record *record, const char *origin)
{
    rd_kafka_headers_t *headers = rd_kafka_headers_new(record->header_count + 1u);
    const uint8_t *at = record->headers, *value;
    const char *name;
    uint32_t name_len;
    int64_t value_len;

    while (record->header_count > 0 &&
           sti_record_header_next(&at, record->headers + record->headers_len, &name, &name_len,
                                  &value, &value_len) == STI_OK) {
        (void)rd_kafka_header_add(headers, name, name_len, value_len < 0 ? NULL : value,
                                  MAX(value_len, 0));
    }
    (void)rd_kafka_header_add(headers, FWD_ORIGIN_HEADER, -1, origin, -1);
    return headers;
}

static rd_kafka_resp_err_t produce(struct fwd_producer *producer, struct fwd_flight *flight,
                                   const struct sti_record *record, const char *origin)
{
    rd_kafka_headers_t *headers = headers_of(record, origin);

    /* librdkafka replaces the timestamp 0 by the current time. 1 is the nearest that it keeps. */
    const rd_kafka_vu_t fields[] = {
        {RD_KAFKA_VTYPE_RKT, {.rkt = flight->route->topic}},
        {RD_KAFKA_VTYPE_MSGFLAGS, {.i = RD_KAFKA_MSG_F_COPY}},
        {RD_KAFKA_VTYPE_KEY, {.mem = {(void *)(uintptr_t)record->key, record->key_len}}},
        {RD_KAFKA_VTYPE_VALUE, {.mem = {(void *)(uintptr_t)record->value, record->value_len}}},
        {RD_KAFKA_VTYPE_TIMESTAMP, {.i64 = record->timestamp == 0 ? 1 : record->timestamp}},
        {RD_KAFKA_VTYPE_HEADERS, {.headers = headers}},
        {RD_KAFKA_VTYPE_OPAQUE, {.ptr = flight}}};
    rd_kafka_error_t *error = rd_kafka_produceva(producer->client, fields, countof(fields));
    if (error == NULL) {
        return RD_KAFKA_RESP_ERR_NO_ERROR;
    }

    rd_kafka_resp_err_t code = rd_kafka_error_code(error);
    rd_kafka_error_destroy(error);
    rd_kafka_headers_destroy(headers);
    return code;
}

struct fwd_refusal fwd_producer_send(struct forwarder *fwd, struct fwd_producer *producer,
                                     struct fwd_flight *flight, const struct sti_record *record,
                                     const char *origin)
{
    struct fwd_route *route = flight->route;

    rd_kafka_resp_err_t code = produce(producer, flight, record, origin);
    if (code != RD_KAFKA_RESP_ERR_NO_ERROR) {
        return refusal_of(code);
    }

    flight->bytes = record->key_len + record->value_len + record->headers_len + RECORD_OVERHEAD +
                    (uint32_t)(sizeof FWD_ORIGIN_HEADER + strlen(origin));
    flight->sent_us = fwd->sink.now_us;
    flight->acknowledged_bytes = producer->acknowledged_bytes;
    flight->is_probe = !is_known(route, flight->slot, fwd->sink.now_us);
    if (flight->slot < 0) {
        route->is_probing = true;
    } else {
        route->slots[flight->slot].flight_count++;
    }

    if (producer->flight_count++ == 0) {
        producer->progress_us = fwd->sink.now_us;
    }
    producer->flight_bytes += flight->bytes;
    producer->probe_bytes += flight->is_probe ? flight->bytes : 0;
    TAILQ_INSERT_TAIL(&producer->flights, flight, in_producer);
    return (struct fwd_refusal){.cause = FWD_CAUSE_NONE};
}

/* ---- results -------------------------------------------------------------------------------- */

static void flight_end(struct fwd_producer *producer, const struct fwd_flight *flight)
{
    producer->flight_count--;
    producer->flight_bytes -= flight->bytes;
    producer->probe_bytes -= flight->is_probe ? flight->bytes : 0;

    if (flight->slot < 0) {
        flight->route->is_probing = false;
    } else {
        flight->route->slots[flight->slot].flight_count--;
    }
}

static void flight_free(struct fwd_producer *producer, struct fwd_flight *flight)
{
    TAILQ_REMOVE(&producer->flights, flight, in_producer);
    free(flight);
}

static void flight_acknowledge(struct forwarder *fwd, struct fwd_producer *producer,
                               struct fwd_flight *flight)
{
    struct fwd_flight *oldest = TAILQ_FIRST(&producer->flights);
    if (oldest->overtaken_us == 0) {
        oldest->overtaken_us = fwd->sink.now_us;
    }

    flight->route->slots[flight->slot].acknowledged_us = fwd->sink.now_us;
    producer->acknowledged_bytes += flight->bytes;
    sti_sink_report_delivered(&fwd->sink, 1, flight->bytes);

    fwd_source_acknowledged(fwd, flight);
    flight_free(producer, flight);
}

/* Take the results of one batch. */
static void batch_take(struct forwarder *fwd, struct fwd_link *link, rd_kafka_event_t *event)
{
    struct fwd_producer *producer = link->producer;
    size_t count = rd_kafka_event_message_count(event);
    uint64_t refused_bytes = 0;
    struct fwd_flight oldest = {.sent_us = FWD_NEVER};

    /* librdkafka may know a topic a moment before the cluster's ID, so this is checked again. */
    const struct fwd_refusal veto = fwd_producer_check(fwd, producer);

    for (const rd_kafka_message_t *message;
         (message = rd_kafka_event_message_next(event)) != NULL;) {
        struct fwd_flight *flight = message->_private;

        flight_end(producer, flight);
        if (message->err == RD_KAFKA_RESP_ERR_NO_ERROR && !veto.is_own_cluster) {
            oldest = oldest.sent_us == FWD_NEVER ? *flight : oldest;
            flight_acknowledge(fwd, producer, flight);
            continue;
        }

        const struct fwd_refusal refusal = veto.is_own_cluster ? veto : refusal_of(message->err);
        bool is_answer = flight->slot < 0 && atomic_load(&flight->route->partition_count) > 0;
        if (is_answer || fwd_source_skips(fwd, flight, refusal)) {
            producer->progress_us = fwd->sink.now_us;
            flight_free(producer, flight);
            continue;
        }

        /* The flight stays in its source, so that no commit passes it. */
        fwd_fail(fwd, producer);
        fwd_sources_refused(fwd, flight, refusal, count);
        if (message->err == RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE ||
            message->err == RD_KAFKA_RESP_ERR_RECORD_LIST_TOO_LARGE) {
            refused_bytes += flight->bytes;
        }
    }

    /* The centre's limit is for a batch, and librdkafka does not split one. */
    if (refused_bytes > 0 && count > 1) {
        fwd->batch_bytes = (uint32_t)MAX(MIN(fwd->batch_bytes, refused_bytes / 2), BATCH_BYTES_MIN);
    }

    if (oldest.sent_us != FWD_NEVER) {
        window_acknowledge(&link->window, producer->acknowledged_bytes - oldest.acknowledged_bytes,
                           fwd->sink.now_us - oldest.sent_us, oldest.is_probe);
        producer->progress_us = fwd->sink.now_us;
        link->restart_pause_us = 0;
        fwd->sink.away_us = 0;
        fwd->sink.last_error[0] = '\0';
    }
}

/* True if Kafka 4 would refuse our login. It reports the wrong nonce as a wrong password. */
static bool has_old_scram(struct fwd_producer *producer)
{
    char mechanism[32] = "";
    size_t size = sizeof mechanism;

    (void)rd_kafka_conf_get(rd_kafka_conf(producer->client), "sasl.mechanisms", mechanism, &size);
    return strstr(mechanism, "SCRAM") != NULL && rd_kafka_version() < SCRAM_VERSION_MIN;
}

static void error_take(struct forwarder *fwd, struct fwd_producer *producer,
                       rd_kafka_event_t *event)
{
    rd_kafka_resp_err_t code = rd_kafka_event_error(event);
    const char *text = rd_kafka_event_error_string(event);

    if (rd_kafka_event_error_is_fatal(event)) {
        fwd_fail(fwd, producer);
        code = rd_kafka_fatal_error(producer->client, NULL, 0);
    }

    /* The records of that batch have the cause. */
    if (code == RD_KAFKA_RESP_ERR__GAPLESS_GUARANTEE) {
        return;
    }

    /* Each broker has had a more exact error. */
    if (code != RD_KAFKA_RESP_ERR__ALL_BROKERS_DOWN) {
        bool blames_library = code == RD_KAFKA_RESP_ERR__AUTHENTICATION && has_old_scram(producer);
        (void)snprintf(fwd->sink.last_error, sizeof fwd->sink.last_error, "%.190s%s", text,
                       blames_library ? ". SCRAM with Kafka 4 needs librdkafka 2.6.1" : "");
    }
    if (code == RD_KAFKA_RESP_ERR__ALL_BROKERS_DOWN || rd_kafka_event_error_is_fatal(event)) {
        fwd_lose_contact(fwd, producer);
    }
}

void fwd_producer_poll(struct forwarder *fwd, struct fwd_link *link)
{
    struct fwd_producer *producer = link->producer;

    if (!producer->is_watched) {
        producer->is_watched = true;
        rd_kafka_queue_cb_event_enable(producer->events, on_event, fwd);
    }

    for (rd_kafka_event_t *event; (event = rd_kafka_queue_poll(producer->events, 0)) != NULL;) {
        if (rd_kafka_event_type(event) == RD_KAFKA_EVENT_DR) {
            batch_take(fwd, link, event);
        } else if (rd_kafka_event_type(event) == RD_KAFKA_EVENT_ERROR) {
            error_take(fwd, producer, event);
        }
        rd_kafka_event_destroy(event);
    }
}
