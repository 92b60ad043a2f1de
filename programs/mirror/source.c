/* source.c -- the clients of the source, on librdkafka.
 *
 * The consumer has no group, and commits nothing. All partitions deliver to one queue of limited
 * size.
 */
#include <errno.h>
#include <stdatomic.h>

#include "mirror.h"
#include "plugins/forwarder_kafka/property.h"
#include "plugins/forwarder_kafka/property_line.h"
#include "streamit/text.h"

enum {
    QUEUE_BYTES = 4000000, /* as in `fixed` */
    QUEUE_RECORDS = 20000,
    TIMEOUT_MAX_MS = 10000, /* no partition is started during a request */
    DISCOVERY_TIMEOUT_MIN_MS = 3000,
    WAKE_MS = 1000,
    WAIT_MS = 100,                 /* as in `defaults` */
    NARROW_TIMEOUT_MS = 300000,    /* the most that librdkafka accepts */
    SCRAM_VERSION_MIN = 0x02060100 /* of librdkafka; older ones send their nonce twice */
};

#define NEWER_LIBRARY "Run streamit-mirror from the container image, or build it on Debian 13"

/* --from-config can change these. */
static const char *const defaults[][2] = {{"client.id", "streamit-mirror"},
                                          {"fetch.max.bytes", "4000000"},
                                          {"fetch.wait.max.ms", "100"},
                                          {"reconnect.backoff.max.ms", "1000"},
                                          {"check.crcs", "true"},
                                          {"log_level", "0"},
                                          {"receive.message.max.bytes", "200000000"},
                                          {NULL, NULL}};

/* The copy depends on these. */
static const char *const fixed[][2] = {{"group.id", NULL},
                                       {"enable.auto.commit", "false"},
                                       {"enable.partition.eof", "true"},
                                       {"auto.offset.reset", "error"},
                                       {"allow.auto.create.topics", "false"},
                                       {"isolation.level", "read_committed"},
                                       {"log.connection.close", "true"},
                                       {"queued.max.messages.kbytes", "4000"},
                                       {"queued.min.messages", "20000"},
                                       {NULL, NULL}};

int source_error(rd_kafka_resp_err_t code, const char *what, struct sti_err *err)
{
    int rc = STI_E_UNAVAILABLE;
    switch (code) {
    case RD_KAFKA_RESP_ERR_NO_ERROR:
        return STI_OK;
    case RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED:
    case RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED:
    case RD_KAFKA_RESP_ERR_CLUSTER_AUTHORIZATION_FAILED:
        rc = STI_E_PERMISSION_DENIED;
        break;
    case RD_KAFKA_RESP_ERR__BAD_MSG:
    case RD_KAFKA_RESP_ERR__BAD_COMPRESSION:
        rc = STI_E_CORRUPT_BATCH;
        break;
    case RD_KAFKA_RESP_ERR__NOT_IMPLEMENTED:
    case RD_KAFKA_RESP_ERR__UNSUPPORTED_FEATURE:
        rc = STI_E_UNSUPPORTED;
        break;
    default:
        break;
    }

    return sti_err_set(err, rc, "source: %.160s: %s", what, rd_kafka_err2str(code));
}

int source_timeout_ms(const struct mirror *m)
{
    return (int)MIN(m->options.timeout_ms, TIMEOUT_MAX_MS);
}

int source_discovery_timeout_ms(const struct mirror *m)
{
    if (m->source.discovery_ms == 0) {
        return source_timeout_ms(m);
    }

    int64_t slowest_ms = MAX(m->source.discovery_ms, m->source.refresh_ms);
    int64_t timeout_ms = MAX(slowest_ms * 3 / 2, DISCOVERY_TIMEOUT_MIN_MS);
    return (int)MIN(timeout_ms, source_timeout_ms(m));
}

/* Kafka reports a wrong nonce as a wrong password, so name that cause once. Older brokers and
 * StreamIt accept such a nonce, which is why the login is tried at all. */
static void login_failure_explain(rd_kafka_t *client)
{
    static atomic_flag explained = ATOMIC_FLAG_INIT;
    char mechanism[32] = "";
    size_t size = sizeof mechanism;
    (void)rd_kafka_conf_get(rd_kafka_conf(client), "sasl.mechanisms", mechanism, &size);

    bool is_affected =
        strncmp(mechanism, "SCRAM", 5) == 0 && rd_kafka_version() < SCRAM_VERSION_MIN;
    if (is_affected && !atomic_flag_test_and_set(&explained)) {
        report_line("warning: even with the right password, a SCRAM login to Kafka 4 needs "
                    "librdkafka 2.6.1 or later, and this is %s. " NEWER_LIBRARY,
                    rd_kafka_version_str());
    }
}

/* @thread the caller of rd_kafka_poll */
static void on_error(rd_kafka_t *client, int code, const char *reason, void *arg)
{
    struct mirror *m = arg;
    struct sti_err err;
    if (client == m->source.consumer) {
        m->source.has_failed = true;
    }

    if (code == RD_KAFKA_RESP_ERR__AUTHENTICATION) {
        login_failure_explain(client);
    }
    if (code != RD_KAFKA_RESP_ERR__ALL_BROKERS_DOWN) { /* each broker has a more exact error */
        report_error(m, sti_err_set(&err, STI_E_UNAVAILABLE, "source: %s", reason), &err);
    }
}

static int conf_set(rd_kafka_conf_t *conf, const char *key, const char *value, struct sti_err *err)
{
    struct sti_err cause;
    if (fwd_property_set(conf, key, value, &cause) == STI_OK) {
        return STI_OK;
    }

    if (strstr(cause.msg, "OIDC depends on") != NULL) {
        return sti_err_set(err, STI_E_CONFIG, "this librdkafka %s has no OIDC. " NEWER_LIBRARY,
                           rd_kafka_version_str());
    }
    return sti_err_set(err, STI_E_CONFIG, "%s", cause.msg);
}

static int conf_set_all(rd_kafka_conf_t *conf, const char *const (*properties)[2],
                        struct sti_err *err)
{
    int rc = STI_OK;
    for (size_t i = 0; rc == STI_OK && properties[i][0] != NULL; i++) {
        rc = conf_set(conf, properties[i][0], properties[i][1], err);
    }
    return rc;
}

static int conf_read(rd_kafka_conf_t *conf, const char *path, struct sti_err *err)
{
    char line[1 << 16], *key, *value;
    int rc = STI_OK, number = 0;

    FILE *file = fopen(path, "re");
    if (file == NULL) {
        return sti_err_set(err, STI_E_CONFIG, "cannot open %s: %s", path, strerror(errno));
    }

    while (rc == STI_OK && fgets(line, sizeof line, file) != NULL) {
        number++;
        bool too_long = strchr(line, '\n') == NULL && !feof(file);
        const char *text = line, *refusal = sti_text_start(&text, &(size_t){strlen(line)});
        memmove(line, text, strlen(text) + 1);

        if (refusal != NULL) {
            rc = sti_err_set(err, STI_E_CONFIG, "%s", refusal);
        } else if (too_long || !fwd_property_split(line, &key, &value)) {
            rc = sti_err_set(err, STI_E_CONFIG, "expected KEY=VALUE, in at most 64 KiB");
        } else if (key != NULL) {
            rc = conf_set(conf, key, value, err);
        }
    }

    if (ferror(file)) {
        rc = sti_err_set(err, STI_E_CONFIG, "%s", strerror(errno));
    }

    explicit_bzero(line, sizeof line); /* the file may contain passwords */
    (void)fclose(file);

    if (rc != STI_OK) {
        return sti_err_wrap(err, rc, "%.100s:%d", path, number);
    }
    return STI_OK;
}

static int64_t conf_number(const rd_kafka_conf_t *conf, const char *key)
{
    char text[24] = "";
    size_t size = sizeof text;
    (void)rd_kafka_conf_get(conf, key, text, &size);
    return strtoll(text, NULL, 10);
}

/* @param value  must be in the range of the property */
static void conf_set_number(rd_kafka_conf_t *conf, const char *key, int64_t value)
{
    char text[24];
    (void)snprintf(text, sizeof text, "%lld", (long long)value);
    int rc = conf_set(conf, key, text, NULL);
    STI_ASSERT(rc == STI_OK);
}

/* Create a client, which takes `copy`. */
static int client_create(rd_kafka_conf_t *copy, rd_kafka_t **out, struct sti_err *err)
{
    char reason[200];
    if ((*out = rd_kafka_new(RD_KAFKA_CONSUMER, copy, reason, sizeof reason)) == NULL) {
        rd_kafka_conf_destroy(copy);
        return sti_err_set(err, STI_E_CONFIG, "source: %s", reason);
    }
    return STI_OK;
}

int source_client_new(const struct source *source, rd_kafka_t **out, struct sti_err *err)
{
    return client_create(rd_kafka_conf_dup(source->conf), out, err);
}

int source_reader_new(const struct source *source, rd_kafka_t **out, struct sti_err *err)
{
    return client_create(rd_kafka_conf_dup(source->consumer_conf), out, err);
}

int source_scan(const struct mirror *m, rd_kafka_t *client, struct scan *scan, struct sti_err *err)
{
    rd_kafka_topic_t *topic = must(rd_kafka_topic_new(client, scan->topic, NULL));
    rd_kafka_resp_err_t code = RD_KAFKA_RESP_ERR_NO_ERROR;
    bool continues = true;

    if (rd_kafka_consume_start(topic, scan->partition, scan->next) != 0) {
        code = rd_kafka_last_error();
    }
    while (continues && code == RD_KAFKA_RESP_ERR_NO_ERROR) {
        rd_kafka_message_t *message =
            rd_kafka_consume(topic, scan->partition, (int)m->options.timeout_ms);
        if (message == NULL) {
            code = RD_KAFKA_RESP_ERR__TIMED_OUT;
            break;
        }

        /* librdkafka reports a message that is too large for a batch without records. */
        code = message->err == RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE ? code : message->err;
        if (message->err == RD_KAFKA_RESP_ERR_NO_ERROR) {
            const struct sti_record record = {.offset = message->offset,
                                              .key = message->key,
                                              .key_len = (uint32_t)message->key_len,
                                              .value = message->payload,
                                              .value_len = (uint32_t)message->len};
            continues = scan->visit(scan->ctx, &record);
            scan->next = message->offset + 1;
        } else if (code == RD_KAFKA_RESP_ERR__PARTITION_EOF) {
            scan->next = message->offset;
        }
        rd_kafka_message_destroy(message);
    }

    (void)rd_kafka_consume_stop(topic, scan->partition);
    rd_kafka_topic_destroy(topic);
    (void)rd_kafka_poll(client, 0);
    return code == RD_KAFKA_RESP_ERR__PARTITION_EOF ? STI_OK : source_error(code, "fetch", err);
}

/* Create a client that fetches records. */
static int fetcher_new(struct mirror *m, const rd_kafka_conf_t *conf, struct fetch_limits fetch,
                       rd_kafka_t **out, struct sti_err *err)
{
    rd_kafka_conf_t *copy = rd_kafka_conf_dup(conf);
    link_watch(m, copy);

    /* A broker sends at least one whole batch, so even a small fetch can take long. librdkafka
     * refuses a size below message.max.bytes, which otherwise limits only what it produces. */
    if (fetch.bytes < m->link.fetch_bytes_max) {
        int64_t message_bytes = MIN(conf_number(conf, "message.max.bytes"), fetch.bytes);
        conf_set_number(copy, "message.max.bytes", message_bytes);
        conf_set_number(copy, "fetch.max.bytes", fetch.bytes);
        conf_set_number(copy, "socket.timeout.ms", NARROW_TIMEOUT_MS);
    }
    if (fetch.is_idle) {
        conf_set_number(copy, "fetch.wait.max.ms", IDLE_WAIT_MS);
    }
    return client_create(copy, out, err);
}

/* @thread one of librdkafka */
static void on_records(rd_kafka_t *client, void *arg)
{
    struct source *source = arg;
    (void)client;
    (void)sem_post(&source->has_records);
}

/* A later value wins: the user's file overrides the defaults, but not the fixed properties. */
static int conf_fill(const struct mirror *m, rd_kafka_conf_t *conf, struct sti_err *err)
{
    int rc = conf_set_all(conf, defaults, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (m->options.from_config != NULL) {
        rc = conf_read(conf, m->options.from_config, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    rc = conf_set_all(conf, fixed, err);
    if (rc != STI_OK) {
        return rc;
    }
    return conf_set(conf, "bootstrap.servers", m->options.from, err);
}

/* The length of a header's name, which may contain zero bytes. librdkafka has no function for that,
 * but its allocation has the length, a pointer, and then the name. */
static size_t header_name_len(const char *name)
{
    size_t len;
    memcpy(&len, name - sizeof(char *) - sizeof len, sizeof len);
    return len;
}

/* A librdkafka with another layout must not corrupt the copy. */
static int header_layout_check(struct sti_err *err)
{
    rd_kafka_headers_t *headers = rd_kafka_headers_new(1);
    const char *name;
    const void *value;
    size_t len;

    (void)rd_kafka_header_add(headers, "a\0b", 3, "value", -1);
    bool fits =
        rd_kafka_header_get_all(headers, 0, &name, &value, &len) == 0 && header_name_len(name) == 3;
    rd_kafka_headers_destroy(headers);
    return fits ? STI_OK
                : sti_err_set(err, STI_E_UNSUPPORTED,
                              "cannot read the headers of librdkafka %s. " NEWER_LIBRARY,
                              rd_kafka_version_str());
}

int source_open(struct mirror *m, struct sti_err *err)
{
    struct source *source = &m->source;
    rd_kafka_conf_t *conf = rd_kafka_conf_new();
    source->conf = conf;
    rd_kafka_conf_set_opaque(conf, m);
    rd_kafka_conf_set_error_cb(conf, on_error);

    /* An old librdkafka lacks this property: see source_consumed. */
    source->needs_wake = conf_set(conf, "fetch.queue.backoff.ms", "5", NULL) != STI_OK;

    int rc = header_layout_check(err);
    if (rc == STI_OK) {
        rc = conf_fill(m, conf, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    /* A wait that the user has chosen stays. A run that ends must see each end without delay. */
    source->wait_ms = conf_number(conf, "fetch.wait.max.ms");
    source->silence_ms = conf_number(conf, "socket.timeout.ms");
    bool may_idle = source->wait_ms == WAIT_MS && !m->options.until_end && !m->options.finish;
    link_init(&m->link, conf_number(conf, "fetch.max.bytes"), may_idle);

    rd_kafka_t *consumer, *verifier;
    rc = fetcher_new(m, conf, m->link.fetch, &consumer, err);
    if (rc != STI_OK) {
        return rc;
    }
    source->consumer = consumer;
    source->consumer_conf = rd_kafka_conf_dup(conf);

    /* The end of a partition includes its open transactions. */
    rc = conf_set(conf, "isolation.level", "read_uncommitted", err);
    if (rc != STI_OK) {
        return rc;
    }

    source->records = rd_kafka_queue_new(source->consumer);
    (void)sem_init(&source->has_records, 0, 0);
    rd_kafka_queue_cb_event_enable(source->records, on_records, source);

    rc = source_client_new(source, &source->admin, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* A broker sends at least one batch, which is all that a check needs. */
    rc = conf_set(conf, "max.partition.fetch.bytes", "16384", err);
    if (rc != STI_OK) {
        return rc;
    }
    rc = fetcher_new(m, conf, m->link.fetch, &verifier, err);
    if (rc != STI_OK) {
        return rc;
    }

    source->verifier = verifier;
    source->samples = rd_kafka_queue_new(source->verifier);
    return STI_OK;
}

/* This has its own thread, because it can wait for a name server, and the copy must go on. */
static void *old_clients_destroy(void *arg)
{
    struct source *source = arg;

    rd_kafka_destroy(source->old_consumer);
    rd_kafka_destroy(source->old_verifier);
    return NULL;
}

bool source_can_replace(struct source *source)
{
    source->has_closer = source->has_closer && pthread_tryjoin_np(source->closer, NULL) != 0;
    return !source->has_closer;
}

int source_replace(struct mirror *m, struct fetch_limits fetch, struct sti_err *err)
{
    struct source *source = &m->source;
    const rd_kafka_metadata_t *metadata = source->metadata;
    if (!source_can_replace(source)) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "source: older connections are still closing");
    }

    rd_kafka_t *consumer, *verifier;
    int rc = fetcher_new(m, source->consumer_conf, fetch, &consumer, err);
    if (rc != STI_OK) {
        return rc;
    }
    rc = fetcher_new(m, source->conf, (struct fetch_limits){.bytes = fetch.bytes}, &verifier, err);
    if (rc != STI_OK) {
        rd_kafka_destroy(consumer);
        return rc;
    }

    /* The nodes of --from may be down, or may have left the cluster since the start. */
    for (int i = 0; i < metadata->broker_cnt; i++) {
        const rd_kafka_metadata_broker_t *broker = &metadata->brokers[i];
        bool is_ipv6 = strchr(broker->host, ':') != NULL;
        char address[300];

        (void)snprintf(address, sizeof address, is_ipv6 ? "[%.255s]:%d" : "%.255s:%d", broker->host,
                       broker->port);
        (void)rd_kafka_brokers_add(consumer, address);
        (void)rd_kafka_brokers_add(verifier, address);
    }

    rd_kafka_queue_destroy(source->records);
    rd_kafka_queue_destroy(source->samples);
    source->old_consumer = source->consumer;
    source->old_verifier = source->verifier;
    source->closer = thread_start(old_clients_destroy, source);
    source->has_closer = true;

    source->consumer = consumer;
    source->verifier = verifier;
    source->records = rd_kafka_queue_new(consumer);
    source->samples = rd_kafka_queue_new(verifier);
    rd_kafka_queue_cb_event_enable(source->records, on_records, source);
    link_restart(&m->link, fetch);
    return STI_OK;
}

void source_lister_close(struct source *source)
{
    if (source->lister != NULL) {
        rd_kafka_destroy(source->lister);
        source->lister = NULL;
    }
}

int source_offsets_open(struct source *source, const char *group, struct sti_err *err)
{
    if (source->offsets != NULL) {
        (void)rd_kafka_poll(source->offsets, 0);
        return STI_OK;
    }

    /* Without a group.id, librdkafka 2.0 crashes when a broker responds with NOT_COORDINATOR. The
     * client only looks up the coordinator of this group, which needs no further rights. */
    rd_kafka_conf_t *conf = rd_kafka_conf_dup(source->conf);
    int rc = conf_set(conf, "group.id", group[0] != '\0' ? group : "streamit-mirror", err);
    if (rc == STI_OK) {
        return client_create(conf, &source->offsets, err);
    }

    rd_kafka_conf_destroy(conf);
    return rc;
}

void source_offsets_close(struct source *source)
{
    if (source->offsets != NULL) {
        rd_kafka_destroy_flags(source->offsets, RD_KAFKA_DESTROY_F_NO_CONSUMER_CLOSE);
        source->offsets = NULL;
    }
}

void source_close(struct source *source)
{
    if (source->has_closer) {
        pthread_join(source->closer, NULL);
    }

    if (source->metadata != NULL) {
        rd_kafka_metadata_destroy(source->metadata);
    }

    source_offsets_close(source);
    source_lister_close(source);
    if (source->consumer_conf != NULL) {
        rd_kafka_conf_destroy(source->consumer_conf);
    }
    if (source->conf != NULL) {
        rd_kafka_conf_destroy(source->conf);
    }
    if (source->records != NULL) {
        rd_kafka_queue_destroy(source->records);
    }
    if (source->consumer != NULL) {
        rd_kafka_destroy(source->consumer);
    }

    if (source->verifier != NULL) {
        rd_kafka_queue_destroy(source->samples);
        rd_kafka_destroy(source->verifier);
    }

    if (source->admin != NULL) {
        rd_kafka_destroy(source->admin);
    }
}

int source_await(rd_kafka_queue_t *queue, int timeout_ms, const char *what, rd_kafka_event_t **out,
                 struct sti_err *err)
{
    *out = rd_kafka_queue_poll(queue, timeout_ms);
    rd_kafka_queue_destroy(queue);
    return source_error(*out == NULL ? RD_KAFKA_RESP_ERR__TIMED_OUT : rd_kafka_event_error(*out),
                        what, err);
}

int source_groups_list(struct mirror *m, bool expired, rd_kafka_event_t **out, struct sti_err *err)
{
    struct source *source = &m->source;
    const rd_kafka_metadata_t *brokers = NULL;
    char reason[200];

    int rc = source->lister != NULL ? STI_OK : source_client_new(source, &source->lister, err);
    if (rc == STI_OK) {
        (void)rd_kafka_poll(source->lister, 0);
        rc =
            source_error(rd_kafka_metadata(source->lister, 0, NULL, &brokers, source_timeout_ms(m)),
                         "list brokers", err);
    }

    if (rc != STI_OK) {
        return rc;
    }

    rd_kafka_metadata_destroy(brokers);

    /* The request ends before source_await gives up, and has the groups of the brokers that
     * respond. */
    rd_kafka_AdminOptions_t *options =
        rd_kafka_AdminOptions_new(source->lister, RD_KAFKA_ADMIN_OP_LISTCONSUMERGROUPS);
    (void)rd_kafka_AdminOptions_set_request_timeout(options, source_timeout_ms(m) / 2, reason,
                                                    sizeof reason);
    if (expired) {
        const rd_kafka_consumer_group_state_t dead = RD_KAFKA_CONSUMER_GROUP_STATE_DEAD;
        rd_kafka_error_destroy(
            rd_kafka_AdminOptions_set_match_consumer_group_states(options, &dead, 1));
    }

    rd_kafka_queue_t *queue = rd_kafka_queue_new(source->lister);
    rd_kafka_ListConsumerGroups(source->lister, options, queue);
    rd_kafka_AdminOptions_destroy(options);
    return source_await(queue, source_timeout_ms(m), "list groups", out, err);
}

/* A busy partition always lacks its newest records, so the copy is compared with an earlier end. */
static void lag_time_update(struct partition *part)
{
    if (!partition_is_copying(part) || part->acked < part->goal) {
        return;
    }

    part->complete_ms = partition_lag(part) == 0 ? now_ms() : part->goal_ms;
    if (part->goal > 0 || partition_lag(part) == 0) { /* the first goal proves nothing */
        part->deletions.followed_ms = MAX(part->deletions.followed_ms, part->complete_ms);
    }
    part->goal = part->source_end;
    part->goal_ms = now_ms();
}

/* @param which  RD_KAFKA_OFFSET_BEGINNING or RD_KAFKA_OFFSET_END */
static int offsets_update(struct mirror *m, int64_t which, struct sti_err *err)
{
    rd_kafka_topic_partition_list_t *list = rd_kafka_topic_partition_list_new(0);
    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        for (int32_t i = 0; topic->present && i < topic->partition_count; i++) {
            if (topic->partitions[i]->leader >= 0) {
                rd_kafka_topic_partition_list_add(list, topic->name, i)->offset = which;
            }
        }
    }

    state_unlock();
    int rc = STI_OK;
    if (list->cnt != 0) {
        rd_kafka_resp_err_t code =
            rd_kafka_offsets_for_times(m->source.admin, list, source_discovery_timeout_ms(m));
        rc = source_error(code, "list offsets", err);
    }
    state_lock();

    for (int i = 0; rc == STI_OK && i < list->cnt; i++) {
        const rd_kafka_topic_partition_t *element = &list->elems[i];
        struct partition *part = partition_find(m, element->topic, element->partition);
        STI_ASSERT(part != NULL);

        if (element->err != RD_KAFKA_RESP_ERR_NO_ERROR || element->offset < 0) {
            part->leader = -1;
        } else if (which == RD_KAFKA_OFFSET_BEGINNING) {
            part->source_start = element->offset;
        } else {
            if (part->source_end != element->offset) {
                part->written_ms = now_ms();
            }
            part->source_end = element->offset;
            if (part->first_end < 0) {
                part->first_end = element->offset;
            }
            lag_time_update(part);
        }
    }
    rd_kafka_topic_partition_list_destroy(list);
    return rc;
}

int source_offsets_update(struct mirror *m, struct sti_err *err)
{
    int rc = offsets_update(m, RD_KAFKA_OFFSET_BEGINNING, err);
    if (rc != STI_OK) {
        return rc;
    }
    return offsets_update(m, RD_KAFKA_OFFSET_END, err);
}

static bool has_leader(const rd_kafka_topic_partition_list_t *list, int32_t leader)
{
    for (int i = 0; i < list->cnt; i++) {
        if (((const struct partition *)list->elems[i].opaque)->leader == leader) {
            return true;
        }
    }
    return false;
}

/* Before version 2.2, a thread of librdkafka that finds the queue full sleeps for a second, unless
 * it gets a request. So after half a queue, each leader with a backlog gets a cheap request. */
void source_consumed(struct mirror *m, const rd_kafka_message_t *message)
{
    struct source *source = &m->source;

    source->consumed_bytes += message->len;
    source->consumed_records++;

    /* The request would wait behind a fetch that waits long, or that crosses a narrow link. */
    bool wakes = source->needs_wake && !m->link.fetch.is_idle && !link_is_narrow(&m->link);
    if (!wakes || (source->consumed_bytes < QUEUE_BYTES / 2 &&
                   source->consumed_records < QUEUE_RECORDS / 2)) {
        return;
    }

    source->consumed_bytes = source->consumed_records = 0;
    rd_kafka_topic_partition_list_t *list = rd_kafka_topic_partition_list_new(0);

    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        for (int32_t i = 0; i < topic->partition_count; i++) {
            struct partition *part = topic->partitions[i];
            bool has_backlog = part->running && part->eof < 0;
            if (has_backlog && part->leader >= 0 && !has_leader(list, part->leader)) {
                rd_kafka_topic_partition_t *element =
                    rd_kafka_topic_partition_list_add(list, topic->name, i);
                element->offset = RD_KAFKA_OFFSET_END;
                element->opaque = part;
            }
        }
    }

    (void)rd_kafka_offsets_for_times(source->consumer, list, WAKE_MS);
    rd_kafka_topic_partition_list_destroy(list);
}

/* Append a length and the bytes, as in a record. NULL has the length -1. */
static void bytes_put(struct buffer *to, const void *data, size_t len)
{
    uint8_t number[10];
    buffer_put(to, number, sti_varint_put(number, data == NULL ? -1 : (int64_t)len));
    buffer_put(to, data, data == NULL ? 0 : len);
}

int source_record(struct mirror *m, const rd_kafka_message_t *message, struct sti_record *out,
                  struct sti_err *err)
{
    rd_kafka_headers_t *headers = NULL;
    const char *name;
    const void *value;
    size_t len;
    uint32_t count = 0;

    /* NOENT is the normal end: the message has no headers, or no more. */
    rd_kafka_resp_err_t code = rd_kafka_message_headers(message, &headers);
    m->headers.len = 0;
    while (code == RD_KAFKA_RESP_ERR_NO_ERROR) {
        code = rd_kafka_header_get_all(headers, count, &name, &value, &len);
        if (code == RD_KAFKA_RESP_ERR_NO_ERROR) {
            bytes_put(&m->headers, name, header_name_len(name));
            bytes_put(&m->headers, value, len);
            count++;
        }
    }

    *out = (struct sti_record){.offset = message->offset,
                               .timestamp = rd_kafka_message_timestamp(message, NULL),
                               .key = message->key,
                               .key_len = (uint32_t)message->key_len,
                               .value = message->payload,
                               .value_len = (uint32_t)message->len,
                               .headers = m->headers.failed ? must(NULL) : m->headers.data,
                               .headers_len = (uint32_t)m->headers.len,
                               .header_count = count};

    if (code != RD_KAFKA_RESP_ERR__NOENT) {
        return source_error(code, rd_kafka_topic_name(message->rkt), err);
    }
    return STI_OK;
}
