/* topic.c -- the cached metadata of topics: partition counts, leaders and size limits.
 *
 * Any server can serve DescribeTopic, and the response includes the nodes' addresses. Each topic
 * has at most one lookup in progress, which all waiters share.
 *
 * Leader changes. After an error with STI_TRAIT_REFRESH, its leader hint is applied at once;
 * without a hint the topic is looked up. Servers learn of an election at different times, so the
 * highest leader epoch wins. While a leader is missing or unreachable, the lookup is repeated with
 * backoff. A new leader ends all waits for one (client_timers_on_new_leader). Known topics are also
 * looked up every metadata_refresh_ms.
 *
 * A leader that is cut off still acts as one. So an acknowledgement also raises the epoch, and
 * then a hint without an epoch is ignored. A recovery of the cluster raises all epochs, and a topic
 * that is created again has another id and starts without them.
 *
 * Cluster identity. The first lookup tells the cluster id, and every later call carries it. Nodes
 * of other clusters refuse these calls (decisions/client.md#failures).
 */
#include "internal.h"

#include <stdlib.h>
#include <string.h>

#include "lib/base/hash.h"
#include "streamit/minmax.h"

#define MESSAGE_BYTES_DEFAULT (1u << 20)

enum {
    LOOKUPS_MAX = 20,      /* consecutive automatic lookups; they take about 1.5 s */
    BACKOFF_STEPS_MAX = 3, /* how often the delay between them doubles */
    LARGE = 1000,          /* each further 1000 partitions lengthen the delay by its base value */
    SERVERS_ENOUGH = 5     /* beyond this number, only leaders are added as servers */
};

/* A lookup in progress. */
struct client_refresh {
    struct client_topic *topic;
    struct client_request req;
    int32_t count;
    struct client_leader *leaders;
    uint64_t message_bytes_max;
    uint8_t id[16];
};

/* ---- leaders --------------------------------------------------------------------------------- */

static bool reachable(const struct client_conn *conn)
{
    return conn != NULL && !atomic_load(&conn->failing);
}

static void lookup_fire(struct client_timer *timer, bool cancelled)
{
    struct client_topic *topic = STI_CONTAINER_OF(timer, struct client_topic, lookup_timer);
    (void)cancelled;

    pthread_mutex_lock(&topic->mu);
    topic->lookup_armed = false;
    pthread_mutex_unlock(&topic->mu);
    client_topic_refresh_start(topic);
}

/* Apply the result of a lookup. Returns true if a known topic has a new leader or leader epoch.
 * @locks topic->mu held */
static bool refresh_apply(struct client_topic *topic, struct client_refresh *r)
{
    STI_ASSERT_LOCKED(&topic->mu);

    /* A topic that was created again has a new id, and its leader epochs start over. */
    bool same_topic = memcmp(topic->id, r->id, sizeof topic->id) == 0;
    int32_t known = same_topic ? atomic_load(&topic->count) : 0;
    bool was_known = atomic_load(&topic->count) > 0;
    bool changed = false;
    bool lacking = false;  /* a partition has no usable leader */
    bool doubtful = false; /* the response names a leader that has just failed */

    for (int32_t i = 0; i < r->count; i++) {
        struct client_leader *leader = &r->leaders[i];
        struct client_leader before =
            i < known ? topic->leaders[i] : (struct client_leader){.epoch = -1};
        if (leader->epoch < before.epoch) {
            *leader = before; /* the server has not seen the latest election yet */
        }

        leader->acked = before.acked;
        leader->acked_epoch = before.acked_epoch;
        bool same = leader->conn == before.conn && leader->epoch == before.epoch;
        leader->suspect = same && before.suspect && topic->lookups < LOOKUPS_MAX &&
                          r->req.conn != leader->conn; /* a leader's own response clears it */
        changed = changed || !same;
        doubtful = doubtful || (same && before.suspect);
        lacking = lacking || leader->suspect || !reachable(leader->conn);
    }

    free(topic->leaders);
    topic->leaders = r->leaders;
    r->leaders = NULL;
    topic->message_bytes_max = r->message_bytes_max;
    memcpy(topic->id, r->id, sizeof topic->id);
    atomic_store(&topic->outdated, false);
    atomic_store(&topic->count, r->count);
    atomic_fetch_add(&topic->version, 1);

    /* An election may be in progress, so repeat the lookup a limited number of times. */
    if (lacking && !changed && topic->lookups < LOOKUPS_MAX) {
        topic->lookups++;
    } else {
        topic->lookups = 0;
    }

    /* The next lookup then goes to another server. A leader that is cut off keeps naming itself. */
    topic->last_server = lacking || doubtful ? r->req.conn : NULL;

    if (lacking && !topic->lookup_armed && (changed || topic->lookups > 0)) {
        uint32_t pauses = MIN(topic->lookups / 3, BACKOFF_STEPS_MAX);
        uint64_t pause =
            client_backoff_us(topic->client, pauses, 0) * (1u + (uint32_t)r->count / LARGE);
        topic->lookup_armed = true;
        topic->lookup_timer.fire = lookup_fire;
        client_timer_start(topic->client, &topic->lookup_timer, client_now_us() + pause);
    }

    return changed && was_known;
}

/* End a lookup and wake its waiters. */
static void refresh_end(struct client_refresh *r, const struct sti_err *err)
{
    struct client_topic *topic = r->topic;

    pthread_mutex_lock(&topic->mu);
    sti_err_clear(&topic->last);

    if (err != NULL) {
        topic->last = *err;
    }

    bool changed = err == NULL && refresh_apply(topic, r);
    topic->running = NULL;
    topic->refreshes++;
    pthread_cond_broadcast(&topic->refreshed);
    pthread_mutex_unlock(&topic->mu);

    if (changed) {
        client_timers_on_new_leader(topic->client);
    }

    free(r->leaders);
    free(r);
}

bool client_topic_leader_moved(struct client_topic *topic, int32_t partition,
                               const struct client_conn *from, const struct client_failure *failure)
{
    bool hinted = failure != NULL && failure->leader_hint[0] != '\0';
    struct client_conn *hint = hinted ? client_conn_get(topic->client, failure->leader_hint) : NULL;
    int32_t epoch = failure == NULL ? 0 : failure->leader_epoch;
    bool moved = false;

    pthread_mutex_lock(&topic->mu);
    if (partition < atomic_load(&topic->count)) {
        struct client_leader *leader = &topic->leaders[partition];
        /* Epoch 0 is either not known, or the first one. */
        bool current = epoch <= 0 ? leader->acked == NULL : epoch >= leader->epoch;
        bool hint_is_new = hint != from && hint != leader->conn;
        if (hint_is_new && reachable(hint) && current) {
            leader->conn = hint;
            leader->epoch = MAX(leader->epoch, epoch);
            atomic_fetch_add(&topic->version, 1);
        }

        /* A server counts as failing until its next call, however long ago it has recovered. That
         * must not keep a partition with a former leader that fails now. */
        bool other = leader->conn != NULL && leader->conn != from;
        moved = other && (reachable(leader->conn) || !reachable(from));
        if (failure != NULL && !moved) {
            leader->suspect = true;
        }
    }
    pthread_mutex_unlock(&topic->mu);

    if (!moved && failure != NULL) {
        client_topic_refresh_start(topic);
    }
    return moved;
}

void client_topic_leader_acked(struct client_topic *topic, int32_t partition,
                               struct client_conn *conn, int32_t epoch, const uint8_t id[16])
{
    pthread_mutex_lock(&topic->mu);
    if (partition < atomic_load(&topic->count) && memcmp(id, topic->id, sizeof topic->id) == 0) {
        struct client_leader *leader = &topic->leaders[partition];
        if (epoch > leader->epoch) {
            *leader = (struct client_leader){.conn = conn, .epoch = epoch};
            atomic_fetch_add(&topic->version, 1);
        }

        if (epoch > 0 && epoch >= leader->acked_epoch) {
            leader->acked = conn;
            leader->acked_epoch = epoch;
        }
    }
    pthread_mutex_unlock(&topic->mu);
}

bool client_topic_leader_is_former(struct client_topic *topic, int32_t partition,
                                   const struct client_conn *conn)
{
    bool former = false;

    pthread_mutex_lock(&topic->mu);
    if (partition < atomic_load(&topic->count)) {
        const struct client_leader *leader = &topic->leaders[partition];
        former = leader->acked != NULL && conn != leader->acked && conn != leader->conn;
    }
    pthread_mutex_unlock(&topic->mu);
    return former;
}

bool client_topic_leader_is_stale(struct client_topic *topic, int code, const uint8_t id[16])
{
    static const uint8_t any_topic_id[16];
    if ((code != STI_E_UNKNOWN_TOPIC && code != STI_E_UNKNOWN_PARTITION) ||
        atomic_load(&topic->client->conn_count) == 1) {
        return false;
    }

    pthread_mutex_lock(&topic->mu);
    bool exists = atomic_load(&topic->count) > 0 && topic->last.code == STI_OK;
    bool any_id = id == NULL || memcmp(id, any_topic_id, sizeof any_topic_id) == 0;
    bool lags = exists && (any_id || memcmp(id, topic->id, sizeof topic->id) == 0);
    pthread_mutex_unlock(&topic->mu);
    return lags;
}

/* ---- looking a topic up -------------------------------------------------------------------- */

int client_topic_auto_create(struct client_topic *topic, uint64_t due_us, struct sti_err *err)
{
    Streamit__V1__FindLeaderRequest request = STREAMIT__V1__FIND_LEADER_REQUEST__INIT;
    struct client_request req = {.method = CLIENT_FIND_LEADER,
                                 .message = &request.base,
                                 .idempotent = true,
                                 .due_us = due_us};

    request.topic = topic->name;
    return client_request_run(topic->client, &req, err);
}

static void create_done(struct client_request *req, const struct sti_err *err)
{
    struct client_topic *topic = STI_CONTAINER_OF(req, struct client_topic, create);

    pthread_mutex_lock(&topic->mu);
    topic->creating = false;
    pthread_mutex_unlock(&topic->mu);

    if (err == NULL) {
        client_topic_refresh_start(topic);
    }
}

void client_topic_auto_create_start(struct client_topic *topic)
{
    Streamit__V1__FindLeaderRequest request = STREAMIT__V1__FIND_LEADER_REQUEST__INIT;

    pthread_mutex_lock(&topic->mu);
    bool start = topic->last.code == STI_E_UNKNOWN_TOPIC && !topic->creating;
    topic->creating = topic->creating || start;
    pthread_mutex_unlock(&topic->mu);

    if (start) {
        request.topic = topic->name;
        topic->create =
            (struct client_request){.method = CLIENT_FIND_LEADER,
                                    .message = &request.base,
                                    .idempotent = true,
                                    .due_us = client_due_us(topic->client->config.timeout_ms),
                                    .done = create_done};
        client_request_start(topic->client, &topic->create);
    }
}

/* Return the servers for the nodes of a response, in the same order; NULL for nodes that are not
 * needed. Returns NULL if memory runs out. */
static struct client_conn **nodes_connect(struct sti_client *client,
                                          const Streamit__V1__DescribeTopicResponse *m)
{
    struct client_conn **conns = calloc(m->n_nodes + 1, sizeof(void *));
    for (size_t i = 0; conns != NULL && i < m->n_nodes; i++) {
        const Streamit__V1__NodeAddress *node = m->nodes[i];
        char address[CLIENT_ADDRESS_SIZE];

        bool needed = atomic_load(&client->conn_count) < SERVERS_ENOUGH;
        for (size_t p = 0; !needed && p < m->topic->n_partitions; p++) {
            needed = m->topic->partitions[p]->leader == node->node_id;
        }

        client_address_format(address, node->host, node->port);
        conns[i] = needed ? client_conn_get(client, address) : NULL;
    }
    return conns;
}

/* Remember the cluster id of a response. It replaces an earlier one only if the topic still has its
 * id: then the cluster was recovered.
 * @return STI_OK, STI_E_UNAVAILABLE (another cluster), STI_E_NO_MEMORY */
static int cluster_learn(struct client_refresh *r, const Streamit__V1__DescribeTopicResponse *m,
                         struct sti_err *err)
{
    struct sti_client *client = r->topic->client;
    struct client_cluster *known = atomic_load(&client->cluster);

    size_t len = strlen(m->cluster_id);
    if (len != sizeof known->id - 1 || strspn(m->cluster_id, "0123456789abcdef") != len) {
        return STI_OK; /* the response has no valid id */
    }
    if (known != NULL && strcmp(known->id, m->cluster_id) == 0) {
        return STI_OK;
    }

    uint8_t id[16];
    client_topic_id(r->topic, id);

    const ProtobufCBinaryData *found = &m->topic->topic_id;
    if (known != NULL && (found->len != sizeof id || memcmp(found->data, id, sizeof id) != 0)) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "%.100s belongs to another cluster",
                           r->req.conn->address);
    }

    struct client_cluster *cluster = malloc(sizeof *cluster);
    if (cluster == NULL) {
        return client_no_memory(err);
    }

    /* Other threads read the id without a lock, so the old one stays allocated. */
    cluster->previous = known;
    memcpy(cluster->id, m->cluster_id, sizeof cluster->id);
    atomic_store(&client->cluster, cluster);
    return STI_OK;
}

static int describe_parse(struct client_request *req)
{
    struct client_refresh *r = STI_CONTAINER_OF(req, struct client_refresh, req);
    const Streamit__V1__DescribeTopicResponse *m = req->response;
    if (m->topic == NULL || m->topic->n_partitions == 0 || m->topic->n_partitions >= INT32_MAX) {
        return client_malformed(req);
    }

    int rc = cluster_learn(r, m, &req->failure.err);
    if (rc != STI_OK) {
        return rc;
    }

    struct client_conn **conns = nodes_connect(req->client, m);
    r->count = (int32_t)m->topic->n_partitions;
    free(r->leaders); /* left by an attempt that ran out of memory */
    r->leaders = calloc(m->topic->n_partitions, sizeof *r->leaders);
    r->message_bytes_max = MESSAGE_BYTES_DEFAULT;

    for (size_t i = 0; conns != NULL && r->leaders != NULL && i < m->topic->n_partitions; i++) {
        const Streamit__V1__PartitionDescription *p = m->topic->partitions[i];
        size_t node = 0;
        while (node < m->n_nodes && m->nodes[node]->node_id != p->leader) {
            node++;
        }
        r->leaders[i] = (struct client_leader){.conn = conns[node], .epoch = p->leader_epoch};
    }

    bool complete = conns != NULL && r->leaders != NULL;
    free(conns);

    if (m->topic->topic_id.len == sizeof r->id) {
        memcpy(r->id, m->topic->topic_id.data, sizeof r->id);
    }

    for (size_t i = 0; i < m->topic->n_config; i++) {
        if (strcmp(m->topic->config[i]->key, "max.message.bytes") == 0) {
            r->message_bytes_max = strtoull(m->topic->config[i]->value, NULL, 10);
        }
    }

    return complete ? STI_OK : client_no_memory(&req->failure.err);
}

static void describe_done(struct client_request *req, const struct sti_err *err)
{
    refresh_end(STI_CONTAINER_OF(req, struct client_refresh, req), err);
}

/* Start a lookup, unless one is in progress. */
static void refresh_begin(struct client_topic *topic, uint64_t due_us)
{
    Streamit__V1__DescribeTopicRequest request = STREAMIT__V1__DESCRIBE_TOPIC_REQUEST__INIT;
    struct client_refresh *r = calloc(1, sizeof *r);

    pthread_mutex_lock(&topic->mu);
    bool running = topic->running != NULL;
    struct client_conn *last_server = topic->last_server;

    if (!running && r != NULL) {
        topic->running = r;
    } else if (!running) {
        (void)client_no_memory(&topic->last);
        topic->refreshes++;
    }
    pthread_mutex_unlock(&topic->mu);

    if (running || r == NULL) {
        free(r);
        return;
    }

    r->topic = topic;
    request.name = topic->name;
    uint8_t id[16];
    client_topic_id(topic, id);
    request.known_topic_id = (ProtobufCBinaryData){.len = sizeof id, .data = id};
    r->req = (struct client_request){.method = CLIENT_DESCRIBE_TOPIC,
                                     .message = &request.base,
                                     .conn = last_server,
                                     .lookup = atomic_load(&topic->count) > 0,
                                     .idempotent = true,
                                     .due_us = due_us,
                                     .throttled_us = &topic->throttled_us,
                                     .parse = describe_parse,
                                     .done = describe_done};
    client_request_start(topic->client, &r->req);
}

int client_topic_refresh(struct client_topic *topic, uint64_t due_us, struct sti_err *err)
{
    if (client_on_poll_thread(topic->client)) {
        return sti_err_set(err, STI_E_WOULD_BLOCK, "topic %s: not from a callback", topic->name);
    }

    pthread_mutex_lock(&topic->mu);
    uint64_t seen = topic->refreshes, before_us = atomic_load(&topic->throttled_us);
    pthread_mutex_unlock(&topic->mu);

    refresh_begin(topic, due_us);

    pthread_mutex_lock(&topic->mu);
    bool in_time = true;
    while (topic->refreshes == seen && in_time) {
        uint64_t throttled_us = atomic_load(&topic->throttled_us);
        uint64_t until_us = due_us + CLIENT_DEADLINE_SLACK_US + (throttled_us - before_us);
        in_time = client_cond_wait_until(&topic->refreshed, &topic->mu, until_us) ||
                  atomic_load(&topic->throttled_us) != throttled_us;
    }

    int rc = STI_OK;
    if (topic->refreshes == seen) {
        rc = sti_err_set(err, STI_E_TIMED_OUT, "topic %s: timed out looking up the topic",
                         topic->name);
    } else if (topic->last.code != STI_OK) {
        rc = topic->last.code;
        if (err != NULL) {
            *err = topic->last;
        }
    }
    pthread_mutex_unlock(&topic->mu);
    return rc;
}

void client_topic_refresh_start(struct client_topic *topic)
{
    pthread_mutex_lock(&topic->mu);
    bool soon = topic->lookup_armed;
    pthread_mutex_unlock(&topic->mu);

    if (!soon) {
        refresh_begin(topic, client_due_us(topic->client->config.timeout_ms));
    }
}

int client_topic_ensure(struct client_topic *topic, uint64_t due_us, struct sti_err *err)
{
    return atomic_load(&topic->count) > 0 && !atomic_load(&topic->outdated)
               ? STI_OK
               : client_topic_refresh(topic, due_us, err);
}

void client_topic_id(struct client_topic *topic, uint8_t id[16])
{
    pthread_mutex_lock(&topic->mu);
    memcpy(id, topic->id, sizeof topic->id);
    pthread_mutex_unlock(&topic->mu);
}

struct client_conn *client_topic_leader(struct client_topic *topic, int32_t partition)
{
    pthread_mutex_lock(&topic->mu);
    struct client_conn *conn = NULL;

    if (partition < atomic_load(&topic->count)) {
        const struct client_leader *leader = &topic->leaders[partition];
        conn = leader->conn == NULL && reachable(leader->acked) ? leader->acked : leader->conn;
    }
    pthread_mutex_unlock(&topic->mu);
    return conn != NULL ? conn : client_conn_any(topic->client, NULL);
}

/* ---- all topics ---------------------------------------------------------------------------- */

/* Add a topic that has not been looked up yet. Returns NULL if memory runs out.
 * @locks client->mu held */
static struct client_topic *topic_add(struct sti_client *client, const char *name, uint64_t hash)
{
    struct client_topic *topic = calloc(1, sizeof *topic);
    if (topic == NULL) {
        return NULL;
    }

    topic->client = client;
    topic->name = strdup(name);
    if (topic->name == NULL || !hash_table_add(&client->topics_by_name, &topic->by_name, hash)) {
        free(topic->name);
        free(topic);
        return NULL;
    }

    pthread_mutex_init(&topic->mu, NULL);
    client_cond_init(&topic->refreshed);
    topic->next = client->topics;
    client->topics = topic;
    return topic;
}

/* @locks client->mu held */
static struct client_topic *topic_find(struct sti_client *client, const char *name, uint64_t hash)
{
    HASH_FOR_BUCKET (topic, &client->topics_by_name, hash, struct client_topic, by_name) {
        if (strcmp(topic->name, name) == 0) {
            return topic;
        }
    }
    return NULL;
}

struct client_topic *client_topic_get(struct sti_client *client, const char *name)
{
    uint64_t hash = hash64_text(HASH64_INIT, name);

    pthread_mutex_lock(&client->mu);
    struct client_topic *topic = topic_find(client, name, hash);
    if (topic == NULL) {
        topic = topic_add(client, name, hash);
    }
    pthread_mutex_unlock(&client->mu);
    return topic;
}

void client_topics_refresh_start(struct sti_client *client)
{
    pthread_mutex_lock(&client->mu);
    struct client_topic *topic = client->topics;
    pthread_mutex_unlock(&client->mu);

    for (; topic != NULL; topic = topic->next) { /* safe: the list only grows at its head */
        if (atomic_load(&topic->count) > 0) {
            client_topic_refresh_start(topic);
        }
    }
}

static void watch_fire(struct client_timer *timer, bool cancelled)
{
    struct sti_client *client = STI_CONTAINER_OF(timer, struct sti_client, watch);
    (void)cancelled;
    client_topics_refresh_start(client);
    client_topics_watch(client);
}

void client_topics_watch(struct sti_client *client)
{
    if (client->config.metadata_refresh_ms > 0) {
        client->watch.fire = watch_fire;
        client_timer_start(client, &client->watch,
                           client_due_us(client->config.metadata_refresh_ms));
    }
}

void client_topics_free(struct sti_client *client)
{
    hash_table_fini(&client->topics_by_name);
    while (client->topics != NULL) {
        struct client_topic *topic = client->topics;
        client->topics = topic->next;
        pthread_cond_destroy(&topic->refreshed);
        pthread_mutex_destroy(&topic->mu);
        free(topic->leaders);
        free(topic->name);
        free(topic);
    }
}
