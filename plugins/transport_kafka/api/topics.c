/* topics.c -- CreateTopics, DeleteTopics and CreatePartitions. topic_admin.h runs their items.
 *
 * timeout_ms is not used: an item completes when its change is committed and this node serves it.
 */
#include "topic_admin.h"

#include "streamit/broker_topology.h"

enum { ENTRY_BYTES = 512 }; /* an entry of a response, and the encoded name of its topic */

/* ---- replica lists --------------------------------------------------------------------------- */

/* Allocate the replica lists of the call. @return NULL if the item has been refused */
static int32_t *replicas_new(struct kafka_change *change, uint32_t lists, uint32_t replication)
{
    enum { REPLICATION_MAX = 32 };
    int32_t *replicas = NULL;

    if (replication > 0 && replication <= REPLICATION_MAX) {
        replicas = kafka_alloc(change->request, (size_t)lists * replication, sizeof *replicas);
        change->out_of_memory = replicas == NULL;
    }

    if (replicas == NULL) {
        kafka_change_refuse(change, KAFKA_INVALID_REPLICA_ASSIGNMENT,
                            "a replica list must have 1 to 32 nodes");
        return NULL;
    }

    change->call.replicas = replicas;
    change->call.replica_count = lists * replication;
    change->call.replication = (int32_t)replication;
    return replicas;
}

static void refuse_uneven_lists(struct kafka_change *change)
{
    kafka_change_refuse(change, KAFKA_INVALID_REPLICA_ASSIGNMENT,
                        "all replica lists must have the same number of nodes");
}

/* ---- CreateTopics ---------------------------------------------------------------------------- */

struct creation {
    struct kafka_change change;
    uint32_t config_count;
    struct kafka_create_topics_response_configs configs[KAFKA_CONFIGS_MAX];
};

static const struct kafka_create_topics_request_topics *
creation_item(const struct kafka_change *change)
{
    const struct kafka_create_topics_request *body = change->request->body;
    return &body->topics[change->at];
}

static struct kafka_change_key creation_key(const struct kafka_request *request, uint32_t i)
{
    const struct kafka_create_topics_request *body = request->body;
    return (struct kafka_change_key){.name = body->topics[i].name};
}

static bool creation_allocate(struct kafka_request *request, uint32_t count)
{
    struct kafka_create_topics_response *response = request->response;
    response->topics = KAFKA_NEW(request, kafka_create_topics_response_topics, count);
    return response->topics != NULL;
}

static void creation_visit(void *user, const struct sti_topic_config *config)
{
    struct creation *creation = user;
    const struct kafka_config_name *name = kafka_config_by_key(config->key);
    int source = kafka_config_shown_source(config, name);

    if (creation->config_count > 0 && creation->configs[0].name == config->key) {
        creation->config_count = 0; /* the call was throttled, and has been submitted again */
    }

    if (source >= 0 && creation->config_count < KAFKA_CONFIGS_MAX) {
        const char *value = kafka_strdup(creation->change.request, config->value);
        creation->change.out_of_memory |= value == NULL;
        creation->configs[creation->config_count++] = (struct kafka_create_topics_response_configs){
            .name = config->key,
            .value = value,
            .read_only = name == NULL,
            .config_source = kafka_config_source(source)};
    }
}

/* Copy the replica lists of a topic into the call. @return false if the item has been refused */
static bool creation_replicas(struct kafka_change *change)
{
    const struct kafka_create_topics_request_topics *topic = creation_item(change);
    uint32_t count = topic->assignments_count, replication = topic->assignments[0].broker_ids_count;

    if (topic->num_partitions != -1 || topic->replication_factor != -1) {
        kafka_change_refuse(
            change, KAFKA_INVALID_REQUEST,
            "with replica lists, the partitions and the replication factor must be -1");
        return false;
    }

    for (uint32_t i = 0; i < count; i++) {
        if (topic->assignments[i].broker_ids_count != replication) {
            refuse_uneven_lists(change);
            return false;
        }
    }

    int32_t *replicas = replicas_new(change, count, replication);
    for (uint32_t i = 0; replicas != NULL && i < count; i++) {
        /* A partition without a list keeps this invalid node. */
        replicas[(size_t)i * replication] = -1;
    }

    for (uint32_t i = 0; replicas != NULL && i < count; i++) {
        uint32_t index = (uint32_t)topic->assignments[i].partition_index;
        if (index >= count) {
            kafka_change_refuse(
                change, KAFKA_INVALID_REPLICA_ASSIGNMENT,
                "the partitions of the replica lists must be numbered from 0, without a gap");
            return false;
        }

        memcpy(replicas + (size_t)index * replication, topic->assignments[i].broker_ids,
               replication * sizeof *replicas);
    }

    if (replicas != NULL) {
        change->call.partitions = (int32_t)count;
    }
    return replicas != NULL;
}

static void creation_begin(struct kafka_change *change)
{
    const struct kafka_create_topics_request *body = change->request->body;
    const struct kafka_create_topics_request_topics *topic = creation_item(change);

    change->call.name = topic->name;
    change->call.partitions = topic->num_partitions;
    change->call.replication = topic->replication_factor;
    change->call.flags |= body->validate_only ? STI_TOPIC_VALIDATE_ONLY : 0;
    change->call.visit_config = change->request->version >= 5 ? creation_visit : NULL;

    if (topic->configs_count > KAFKA_CONFIGS_MAX) {
        kafka_change_refuse(change, KAFKA_INVALID_CONFIG,
                            "more settings are given than a topic has");
        return;
    }

    for (uint32_t i = 0; i < topic->configs_count; i++) {
        kafka_change_add(change, topic->configs[i].name, topic->configs[i].value, STI_CONFIG_SET);
    }

    if (topic->assignments_count == 0 || creation_replicas(change)) {
        kafka_change_submit(change, kafka_broker(change->request)->create_topic);
    }
}

static void creation_end(struct kafka_change *change, int16_t error_code, const char *message)
{
    const struct creation *creation = (const struct creation *)change;
    struct kafka_create_topics_response *response = change->request->response;
    struct kafka_create_topics_response_topics *entry = &response->topics[response->topics_count++];

    entry->name = creation_item(change)->name;
    entry->error_code = error_code;
    entry->error_message = message;
    uint32_t count = error_code == KAFKA_NONE ? creation->config_count : 0;
    entry->configs = KAFKA_NEW(change->request, kafka_create_topics_response_configs, count);
    change->out_of_memory |= entry->configs == NULL;

    if (error_code != KAFKA_NONE || entry->configs == NULL) {
        return;
    }

    memcpy(entry->topic_id, change->call.topic_id, sizeof entry->topic_id);
    if (count == 0) { /* the client may not describe the settings */
        entry->topic_config_error_code = KAFKA_TOPIC_AUTHORIZATION_FAILED;
        return;
    }

    entry->num_partitions = change->call.partition_count;
    entry->replication_factor = (int16_t)change->call.replication_factor;
    memcpy(entry->configs, creation->configs, count * sizeof *entry->configs);
    entry->configs_count = count;
}

void kafka_handle_create_topics(struct kafka_request *request)
{
    enum { CONFIGS_BYTES = 4096 };
    static const struct kafka_change_kind kind = {.size = sizeof(struct creation),
                                                  .item_bytes = ENTRY_BYTES + CONFIGS_BYTES,
                                                  .key = creation_key,
                                                  .allocate = creation_allocate,
                                                  .begin = creation_begin,
                                                  .end = creation_end};
    const struct kafka_create_topics_request *body = request->body;
    kafka_change_start(request, &kind, body->topics_count);
}

/* ---- DeleteTopics ---------------------------------------------------------------------------- */

static const uint8_t no_id[16];

/* Rights go by name, so a topic that is given by its id is looked up first. */
struct deletion {
    struct kafka_change change;
    struct sti_topology lookup;
    const uint8_t *id;
    int found; /* the status of the topic */
};

static struct kafka_change_key deletion_key(const struct kafka_request *request, uint32_t i)
{
    const struct kafka_delete_topics_request *body = request->body;
    return request->version < 6
               ? (struct kafka_change_key){.name = body->topic_names[i], .id = no_id}
               : (struct kafka_change_key){.name = body->topics[i].name,
                                           .id = body->topics[i].topic_id};
}

static bool deletion_allocate(struct kafka_request *request, uint32_t count)
{
    struct kafka_delete_topics_response *response = request->response;
    response->responses = KAFKA_NEW(request, kafka_delete_topics_response_responses, count);
    return response->responses != NULL;
}

static bool lookup_begin(struct sti_topology *lookup, const struct sti_topology_cluster *cluster)
{
    (void)lookup;
    (void)cluster;
    return true;
}

static void lookup_topic(struct sti_topology *lookup, const struct sti_topology_topic *topic)
{
    struct deletion *deletion = lookup->user;

    deletion->found = topic->status;
    if (topic->status == STI_OK) {
        deletion->change.call.name = kafka_strdup(deletion->change.request, topic->name);
        deletion->found = deletion->change.call.name == NULL ? STI_E_NO_MEMORY : STI_OK;
    }
}

static void lookup_partition(struct sti_topology *lookup,
                             const struct sti_topology_partition *partition)
{
    (void)lookup;
    (void)partition;
}

static void lookup_done(struct sti_topology *lookup)
{
    struct deletion *deletion = lookup->user;
    struct kafka_change *change = &deletion->change;
    int status = lookup->status != STI_OK ? lookup->status : deletion->found;
    if (status == STI_E_THROTTLED) {
        kafka_change_retry(change);
    } else if (status != STI_OK) {
        kafka_change_refuse(change, kafka_error(status, KAFKA_IN_TOPIC), sti_status_text(status));
    } else {
        change->call.flags |= STI_TOPIC_MATCH_ID;
        memcpy(change->call.topic_id, deletion->id, sizeof change->call.topic_id);
        kafka_change_submit(change, kafka_broker(change->request)->delete_topic);
    }
}

static void deletion_look_up(struct deletion *deletion, const uint8_t *id)
{
    struct kafka_request *request = deletion->change.request;
    struct sti_err err;

    deletion->id = id;
    deletion->found = STI_E_UNKNOWN_TOPIC;
    deletion->lookup = (struct sti_topology){.struct_size = sizeof deletion->lookup,
                                             .request = &request->context,
                                             .ids = &deletion->id,
                                             .count = 1,
                                             .begin = lookup_begin,
                                             .topic = lookup_topic,
                                             .partition = lookup_partition,
                                             .done = lookup_done,
                                             .user = deletion};

    int rc = kafka_broker(request)->metadata(kafka_broker_self(request), &deletion->lookup, &err);
    if (rc != STI_OK) {
        deletion->lookup.status = rc;
        lookup_done(&deletion->lookup);
    }
}

static void deletion_begin(struct kafka_change *change)
{
    struct kafka_change_key key = deletion_key(change->request, change->at);
    bool has_id = memcmp(key.id, no_id, sizeof no_id) != 0;
    if (has_id == (key.name != NULL)) {
        kafka_change_refuse(change, KAFKA_INVALID_REQUEST,
                            "give either the name or the id of the topic");
    } else if (has_id) {
        deletion_look_up((struct deletion *)change, key.id);
    } else {
        change->call.name = key.name;
        kafka_change_submit(change, kafka_broker(change->request)->delete_topic);
    }
}

static void deletion_end(struct kafka_change *change, int16_t error_code, const char *message)
{
    struct kafka_change_key key = deletion_key(change->request, change->at);
    struct kafka_delete_topics_response *response = change->request->response;
    struct kafka_delete_topics_response_responses *entry =
        &response->responses[response->responses_count++];
    bool unknown_id = key.name == NULL && error_code == KAFKA_UNKNOWN_TOPIC_OR_PARTITION;

    entry->name = key.name != NULL ? key.name : change->call.name;
    memcpy(entry->topic_id, error_code == KAFKA_NONE ? change->call.topic_id : key.id,
           sizeof entry->topic_id);
    entry->error_code = unknown_id ? KAFKA_UNKNOWN_TOPIC_ID : error_code;
    entry->error_message = message;
}

void kafka_handle_delete_topics(struct kafka_request *request)
{
    static const struct kafka_change_kind kind = {.size = sizeof(struct deletion),
                                                  .item_bytes = ENTRY_BYTES + STI_TOPIC_NAME_MAX,
                                                  .key = deletion_key,
                                                  .allocate = deletion_allocate,
                                                  .begin = deletion_begin,
                                                  .end = deletion_end};
    const struct kafka_delete_topics_request *body = request->body;

    kafka_change_start(request, &kind,
                       request->version < 6 ? body->topic_names_count : body->topics_count);
}

/* ---- CreatePartitions ------------------------------------------------------------------------ */

static struct kafka_change_key growth_key(const struct kafka_request *request, uint32_t i)
{
    const struct kafka_create_partitions_request *body = request->body;
    return (struct kafka_change_key){.name = body->topics[i].name};
}

static bool growth_allocate(struct kafka_request *request, uint32_t count)
{
    struct kafka_create_partitions_response *response = request->response;
    response->results = KAFKA_NEW(request, kafka_create_partitions_response_results, count);
    return response->results != NULL;
}

/* Copy the replica lists of new partitions into the call.
 * @return false if the item has been refused */
static bool growth_replicas(struct kafka_change *change,
                            const struct kafka_create_partitions_request_topics *topic)
{
    uint32_t count = topic->assignments_count;
    uint32_t replication = count > 0 ? topic->assignments[0].broker_ids_count : 0;
    for (uint32_t i = 0; i < count; i++) {
        if (topic->assignments[i].broker_ids_count != replication) {
            refuse_uneven_lists(change);
            return false;
        }
    }

    int32_t *replicas = replicas_new(change, count, replication);
    for (uint32_t i = 0; replicas != NULL && i < count; i++) {
        memcpy(replicas + (size_t)i * replication, topic->assignments[i].broker_ids,
               replication * sizeof *replicas);
    }

    return replicas != NULL;
}

static void growth_begin(struct kafka_change *change)
{
    const struct kafka_create_partitions_request *body = change->request->body;
    const struct kafka_create_partitions_request_topics *topic = &body->topics[change->at];

    change->call.name = topic->name;
    change->call.partitions = topic->count;
    change->call.flags |= STI_TOPIC_MUST_GROW | (body->validate_only ? STI_TOPIC_VALIDATE_ONLY : 0);

    if (topic->assignments == NULL || growth_replicas(change, topic)) {
        kafka_change_submit(change, kafka_broker(change->request)->alter_topic);
    }
}

static void growth_end(struct kafka_change *change, int16_t error_code, const char *message)
{
    struct kafka_create_partitions_response *response = change->request->response;
    struct kafka_create_partitions_response_results *entry =
        &response->results[response->results_count++];

    entry->name = growth_key(change->request, change->at).name;
    entry->error_code = error_code;
    entry->error_message = message;
}

void kafka_handle_create_partitions(struct kafka_request *request)
{
    static const struct kafka_change_kind kind = {.size = sizeof(struct kafka_change),
                                                  .item_bytes = ENTRY_BYTES,
                                                  .key = growth_key,
                                                  .allocate = growth_allocate,
                                                  .begin = growth_begin,
                                                  .end = growth_end};
    const struct kafka_create_partitions_request *body = request->body;
    kafka_change_start(request, &kind, body->topics_count);
}
