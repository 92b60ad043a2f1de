/* autocreate.c -- creates topics on first use.
 *
 * With broker.auto_create_topics, producing to an unknown topic or looking up its leader starts its
 * creation with the node's defaults. The request fails with UNAVAILABLE and retry_after_ms, and a
 * retry finds the topic. Describing, listing, fetching and listing offsets never create a topic.
 *
 * Concurrent requests for a topic create it once. At most broker.auto_create_parallel topics are
 * created at a time, and half as many for a limited client (limits.c). The usual limits on topics
 * and partitions apply. An internal topic is created only if a client asks for that, and then with
 * its own settings. The topic of a plugin is left to that plugin.
 *
 * Without the option, the log and `streamit doctor` name the topics that it would have created.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/topics/admin.h"
#include "broker/topics/claims.h"
#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"

enum {
    MISSING_PROBES = 16,
    /* A client waits for a topic if it sends this many requests, over at least this time. */
    WAITING_REQUESTS = 3,
    WAITING_US = 2000000,
    RETRY_GAP_US = 10000000, /* requests that are further apart are separate existence checks */
    REPORTED_US = 60000000   /* how long a topic is reported after the last request */
};

/* A topic that is being created. Freed by whichever ends last: the creation, or the request that
 * started it. */
struct broker_auto_creation {
    struct sti_topic_change call;
    struct list_node node; /* in topics->auto_creations. @locks admin_mu */
    struct broker *broker;
    bool ended; /* the creation or the request has ended. @locks admin_mu */
    char name[STI_TOPIC_NAME_MAX + 1];
    char owner[CLIENT_NAME_SIZE];
};

static struct broker_auto_creation *auto_find(struct broker *broker, const char *name)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);

    LIST_FOR_EACH (entry, &broker->topics->auto_creations, struct broker_auto_creation, node) {
        if (strcmp(entry->name, name) == 0) {
            return entry;
        }
    }
    return NULL;
}

/* True if one more creation fits into broker.auto_create_parallel, and into the owner's half. */
static bool auto_has_room(struct broker *broker, const char *owner)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    int64_t max = broker->topics->conf->auto_create_parallel, own = 0;
    LIST_FOR_EACH (entry, &broker->topics->auto_creations, struct broker_auto_creation, node) {
        own += owner[0] != '\0' && strcmp(entry->owner, owner) == 0;
    }
    return broker->topics->auto_count < max && own < max - max / 2;
}

static void auto_done(struct sti_topic_change *call)
{
    struct broker_auto_creation *entry = call->user;
    struct broker *broker = entry->broker;

    pthread_mutex_lock(&broker->admin_mu);
    list_remove(&entry->node);
    broker->topics->auto_count--;
    pthread_mutex_unlock(&broker->admin_mu);

    /* Report the result only now, so that the caller can start another creation. */
    if (call->status == STI_OK) {
        sti_metric_add(broker->metrics.auto_created, 1);
        sti_log(broker->host, STI_LOG_INFO, "topic_auto_created", "created a topic on first use",
                STI_F_STR("topic", entry->name), STI_F_INT("partitions", call->partition_count));
    } else if (call->status != STI_E_ALREADY_EXISTS) {
        sti_log(broker->host, STI_LOG_WARN, "topic_auto_create_failed", call->err.msg,
                STI_F_STR("topic", entry->name), STI_F_STR("code", sti_status_name(call->status)));
    }

    pthread_mutex_lock(&broker->admin_mu);
    bool last = entry->ended;
    entry->ended = true;
    pthread_mutex_unlock(&broker->admin_mu);

    if (last) {
        free(entry);
    }
}

/* Register a creation. Returns NULL and sets *rc if the topic exists or is being created or
 * deleted, or if too many creations are in progress. */
static struct broker_auto_creation *auto_begin(struct broker *broker, const char *name,
                                               const char *owner, int *rc, struct sti_err *err)
{
    struct broker_auto_creation *entry = NULL;

    pthread_mutex_lock(&broker->admin_mu);
    if (auto_find(broker, name) != NULL || catalog_find(broker->catalog->image, name) != NULL ||
        broker_is_being_deleted(broker, name)) {
        *rc = sti_err_set(err, STI_E_UNAVAILABLE, "topic %s is being created; try again", name);
    } else if (!auto_has_room(broker, owner)) {
        *rc = sti_err_set(err, STI_E_UNAVAILABLE,
                          "topic %s: other topics are being created at the moment, as many as "
                          "broker.auto_create_parallel allows; try again",
                          name);
    } else {
        entry = xcalloc(1, sizeof *entry);
        entry->broker = broker;
        memcpy(entry->name, name, strlen(name) + 1);
        memcpy(entry->owner, owner, strlen(owner) + 1);
        entry->call = (struct sti_topic_change){.struct_size = sizeof entry->call,
                                                .partitions = -1,
                                                .replication = -1,
                                                .name = entry->name,
                                                .done = auto_done,
                                                .user = entry};
        list_push_front(&broker->topics->auto_creations, &entry->node);
        broker->topics->auto_count++;
    }
    pthread_mutex_unlock(&broker->admin_mu);
    return entry;
}

static int auto_create(struct broker *broker, const struct sti_request *request, const char *name,
                       bool asked, struct sti_err *err)
{
    if (!broker->topics->conf->auto_create_topics ||
        broker_node_check_serving(broker, NULL) != STI_OK) {
        return STI_E_UNKNOWN_TOPIC;
    }

    int rc = broker_topic_name_check(name, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (sti_topic_is_internal(name) && !asked) {
        return sti_err_set(err, STI_E_UNKNOWN_TOPIC,
                           "topic %s does not exist, and this request creates no internal topic",
                           name);
    }

    if (broker_claim_is_reserved(broker, name)) {
        return sti_err_set(
            err, STI_E_UNKNOWN_TOPIC,
            "topic %.150s does not exist, and its plugin creates it when it is needed", name);
    }

    rc = broker_authorize(broker, request, STI_OP_CREATE, name, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (sti_topic_is_internal(name)) {
        if (!broker->topics->create_internal(broker, name)) {
            return STI_E_UNKNOWN_TOPIC;
        }
        return sti_err_set(err, STI_E_UNAVAILABLE, "topic %s is being created; try again", name);
    }

    char owner[CLIENT_NAME_SIZE];
    broker_owner_of(broker, request, owner);

    struct broker_auto_creation *entry = auto_begin(broker, name, owner, &rc, err);
    if (entry == NULL) {
        return rc;
    }

    if (request != NULL) {
        sti_log(broker->host, STI_LOG_INFO, "topic_auto_create",
                "a request uses a topic that does not exist; creating it", STI_F_STR("topic", name),
                STI_F_STR("principal", request->principal),
                STI_F_STR("client_id", request->client_id), STI_F_STR("peer", request->peer),
                STI_F_STR("trace_id", request->trace_id));
    }

    /* As in Kafka, the request does not wait for the creation: the client tries again. */
    broker_topic_create_for(broker, &entry->call, owner);
    rc = sti_err_set(err, STI_E_UNAVAILABLE, "topic %s is being created; try again", name);

    /* auto_done may have run already. The client then gets its error. Whichever of the two comes
     * last frees the entry. */
    pthread_mutex_lock(&broker->admin_mu);
    bool last = entry->ended;
    entry->ended = true;

    if (last && entry->call.status != STI_OK && entry->call.status != STI_E_ALREADY_EXISTS) {
        rc = entry->call.status;
        if (err != NULL) {
            *err = entry->call.err;
        }
    }
    pthread_mutex_unlock(&broker->admin_mu);

    if (last) {
        free(entry);
    }
    return rc;
}

int broker_auto_create(struct broker *broker, const struct sti_request *request, const char *name,
                       struct sti_err *err)
{
    return broker->topics->conf->auto_create_kafka_only
               ? STI_E_UNKNOWN_TOPIC
               : auto_create(broker, request, name, false, err);
}

int broker_auto_create_asked(struct broker *broker, const struct sti_request *request,
                             const char *name, struct sti_err *err)
{
    return auto_create(broker, request, name, true, err);
}

/* Kafka's producers wait for a missing topic without a message, and ask for it again and again. A
 * name that finds a slot gets exactly one line. Further names are left to the log's rate limit. */
void broker_topic_log_missing(struct broker *broker, const struct sti_request *request,
                              const char *name)
{
    uint64_t hash = siphash_slot(0, name, strlen(name)) | UINT64_C(1) << 63;
    bool stored = false;
    for (uint64_t i = 0; i < MISSING_PROBES && !stored; i++) {
        uint64_t found = 0;
        stored = atomic_compare_exchange_strong(
            &broker->topics->missing[(hash + i) % BROKER_MISSING_SLOTS], &found, hash);
        if (found == hash) {
            return;
        }
    }

    sti_log(broker->host, stored ? STI_LOG_INFO | STI_LOG_EVERY : STI_LOG_INFO, "topic_missing",
            "a client asks for a topic that does not exist; create it, or set "
            "broker.auto_create_topics = true",
            STI_F_STR("topic", name), STI_F_STR("principal", request->principal),
            STI_F_STR("client_id", request->client_id), STI_F_STR("peer", request->peer));
}

static bool is_waited_for(const struct broker_wanted_topic *topic)
{
    return topic->requests >= WAITING_REQUESTS && topic->last_us >= topic->first_us + WAITING_US;
}

static bool is_current(const struct broker_wanted_topic *topic, uint64_t now_us)
{
    uint64_t keep_us = is_waited_for(topic) ? REPORTED_US : RETRY_GAP_US;
    return topic->requests > 0 && now_us < topic->last_us + keep_us;
}

/* Find or add a name. Returns NULL if the table is full. Nothing current is evicted: with more
 * names than slots, none would stay long enough to be reported. */
static struct broker_wanted_topic *wanted_slot(struct broker_topics *topics, const char *name,
                                               uint64_t now_us)
{
    STI_ASSERT_LOCKED(&topics->wanted_mu);
    struct broker_wanted_topic *unused = NULL;
    for (size_t i = 0; i < BROKER_WANTED_MAX; i++) {
        struct broker_wanted_topic *topic = &topics->wanted[i];
        if (!is_current(topic, now_us)) {
            unused = topic;
        } else if (strcmp(topic->name, name) == 0) {
            return topic;
        }
    }

    if (unused != NULL) {
        STI_ASSERT(strlen(name) < sizeof unused->name);
        *unused = (struct broker_wanted_topic){.first_us = now_us};
        memcpy(unused->name, name, strlen(name) + 1);
    }
    return unused;
}

void broker_missing_topics_note(struct broker *broker, const char *name, uint64_t now_us)
{
    if (sti_topic_is_internal(name) || broker_claim_is_reserved(broker, name)) {
        return; /* the node creates it when it is needed */
    }

    pthread_mutex_lock(&broker->topics->wanted_mu);
    struct broker_wanted_topic *topic = wanted_slot(broker->topics, name, now_us);
    if (topic != NULL) {
        topic->last_us = now_us;
        topic->requests++;
    }
    pthread_mutex_unlock(&broker->topics->wanted_mu);
}

void broker_missing_topics_list(struct broker *broker, const struct sti_request *request,
                                const struct catalog_image *image, uint64_t now_us,
                                struct broker_missing_topics *out)
{
    pthread_mutex_lock(&broker->topics->wanted_mu);
    memcpy(out->copy, broker->topics->wanted, sizeof out->copy);
    pthread_mutex_unlock(&broker->topics->wanted_mu);

    size_t count = 0;
    for (size_t i = 0; i < BROKER_WANTED_MAX; i++) {
        const struct broker_wanted_topic *topic = &out->copy[i];
        bool is_missing = is_current(topic, now_us) && is_waited_for(topic) &&
                          catalog_find(image, topic->name) == NULL;
        if (is_missing && broker_is_authorized(broker, request, STI_OP_DESCRIBE, STI_RESOURCE_TOPIC,
                                               topic->name)) {
            out->names[count++] = topic->name;
        }
    }
    out->names[count] = NULL;
}
