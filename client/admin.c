/* admin.c -- administrative calls for topics and offsets. */
#include "internal.h"
#include "streamit/move.h"
#include "streamit/remote.h"
#include "streamit/transactions.h"

#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "streamit/minmax.h"

enum { LEADERS_WAIT_MS = 2000 };

Streamit__V1__ConfigEntry **client_settings_pack(const struct sti_admin_setting *settings,
                                                 size_t count)
{
    static char empty[] = "";
    Streamit__V1__ConfigEntry **pointers =
        calloc(count + 1, sizeof(void *) + sizeof(Streamit__V1__ConfigEntry));
    Streamit__V1__ConfigEntry *entries =
        (Streamit__V1__ConfigEntry *)(void *)(pointers + count + 1);

    for (size_t i = 0; pointers != NULL && i < count; i++) {
        streamit__v1__config_entry__init(&entries[i]);
        entries[i].key = (char *)(uintptr_t)settings[i].key;
        entries[i].value = settings[i].value == NULL ? empty : (char *)(uintptr_t)settings[i].value;
        entries[i].reset = settings[i].value == NULL;
        pointers[i] = &entries[i];
    }
    return pointers;
}

struct sti_admin_config client_config_of(const Streamit__V1__TopicConfig *config)
{
    static const char *const sources[] = {"default", "node", "topic", "cluster", "group"};
    unsigned source = (unsigned)config->source;

    return (struct sti_admin_config){.key = config->key,
                                     .value = config->value,
                                     .source = sources[source > 4 ? 0 : source],
                                     .help = config->help};
}

/* ---- create, alter, delete ----------------------------------------------------------------- */

static int create_parse(struct client_request *req)
{
    const Streamit__V1__CreateTopicResponse *m = req->response;
    struct sti_admin_created *out = req->result;
    if (out != NULL) {
        out->partitions = m->partitions;
        out->replication = m->replication;
        if (m->topic_id.len == sizeof out->topic_id) {
            memcpy(out->topic_id, m->topic_id.data, sizeof out->topic_id);
        }
    }
    return STI_OK;
}

int sti_admin_create_topic(struct sti_client *client, const char *name, int32_t partitions,
                           int32_t replication, const struct sti_admin_setting *settings,
                           size_t count, struct sti_admin_created *out, struct sti_err *err)
{
    Streamit__V1__CreateTopicRequest request = STREAMIT__V1__CREATE_TOPIC_REQUEST__INIT;
    uint8_t id[16];

    /* The client chooses a part of the topic id, so that the server can recognize a retry. */
    bool repeatable = getentropy(id, sizeof id) == 0;

    id[6] = (uint8_t)((id[6] & 0x0f) | 0x40); /* RFC 4122 version 4 */
    id[8] = (uint8_t)((id[8] & 0x3f) | 0x80);
    struct client_request req = {.method = CLIENT_CREATE_TOPIC,
                                 .message = &request.base,
                                 .idempotent = repeatable,
                                 .parse = create_parse,
                                 .result = out};
    request.name = (char *)(uintptr_t)name;
    request.topic_id = (ProtobufCBinaryData){.len = repeatable ? sizeof id : 0, .data = id};
    request.partitions = partitions;
    request.replication = replication;
    request.timeout_ms = client->config.timeout_ms;
    request.n_config = count;
    request.config = client_settings_pack(settings, count);

    int rc = request.config == NULL ? client_no_memory(err) : client_request_run(client, &req, err);
    free(request.config);
    return rc;
}

int sti_admin_alter_topic(struct sti_client *client, const char *name, int32_t partitions,
                          const struct sti_admin_setting *settings, size_t count,
                          struct sti_err *err)
{
    return sti_admin_alter_topic_with(client, name, partitions, settings, count, 0, err);
}

int sti_admin_alter_topic_with(struct sti_client *client, const char *name, int32_t partitions,
                               const struct sti_admin_setting *settings, size_t count,
                               uint32_t flags, struct sti_err *err)
{
    Streamit__V1__AlterTopicRequest request = STREAMIT__V1__ALTER_TOPIC_REQUEST__INIT;
    struct client_request req = {
        .method = CLIENT_ALTER_TOPIC, .message = &request.base, .idempotent = true};

    if (name != NULL) {
        request.name = (char *)(uintptr_t)name;
    }

    request.defaults = name == NULL;
    request.allow_data_loss = (flags & STI_ALTER_ALLOW_DATA_LOSS) != 0;
    request.partitions = partitions;
    request.timeout_ms = client->config.timeout_ms;
    request.n_config = count;
    request.config = client_settings_pack(settings, count);

    int rc = request.config == NULL ? client_no_memory(err) : client_request_run(client, &req, err);
    free(request.config);
    return rc;
}

int sti_admin_delete_topic(struct sti_client *client, const char *name, struct sti_err *err)
{
    Streamit__V1__DeleteTopicRequest request = STREAMIT__V1__DELETE_TOPIC_REQUEST__INIT;
    struct client_request req = {.method = CLIENT_DELETE_TOPIC, .message = &request.base};
    request.name = (char *)(uintptr_t)name;
    request.timeout_ms = client->config.timeout_ms;
    return client_request_run(client, &req, err);
}

/* ---- list ---------------------------------------------------------------------------------- */

struct topics_block {
    struct sti_admin_topics topics; /* first */
    struct sti_admin_topic entries[];
};

static int list_parse(struct client_request *req)
{
    const Streamit__V1__ListTopicsResponse *m = req->response;
    struct topics_block *block =
        client_result_new(req, sizeof *block + m->n_topics * sizeof *block->entries);
    if (block == NULL) {
        return STI_E_NO_MEMORY;
    }

    for (size_t i = 0; i < m->n_topics; i++) {
        const Streamit__V1__TopicSummary *t = m->topics[i];
        block->entries[i] = (struct sti_admin_topic){
            .name = t->name, .partitions = t->partitions, .replication = t->replication};
        if (t->topic_id.len == 16) {
            memcpy(block->entries[i].topic_id, t->topic_id.data, 16);
        }
    }

    block->topics.count = m->n_topics;
    block->topics.topics = block->entries;
    return STI_OK;
}

int sti_admin_list_topics(struct sti_client *client, struct sti_admin_topics **out,
                          struct sti_err *err)
{
    Streamit__V1__ListTopicsRequest request = STREAMIT__V1__LIST_TOPICS_REQUEST__INIT;
    struct client_request req = {.method = CLIENT_LIST_TOPICS,
                                 .message = &request.base,
                                 .idempotent = true,
                                 .parse = list_parse};
    int rc = client_request_run(client, &req, err);

    *out = req.result;
    return rc;
}

void sti_admin_topics_free(struct sti_admin_topics *topics)
{
    client_result_free(topics);
}

/* ---- describe ------------------------------------------------------------------------------ */

struct description_block {
    struct sti_admin_description description; /* first */
    struct description_block *next; /* responses of other nodes, which some partitions point into */
    const Streamit__V1__DescribeTopicResponse *message;
    struct sti_admin_tiers *tiers;   /* one for each partition; they follow the partitions */
    struct sti_admin_config *config; /* they follow the tiers */
    struct sti_admin_partition partitions[];
};

static void partition_fill(struct sti_admin_partition *out, struct sti_admin_tiers *tiers,
                           const Streamit__V1__PartitionDescription *p)
{
    bool failed = p->error != NULL && p->error->code != STREAMIT__V1__ERROR_CODE__OK;

    *out = (struct sti_admin_partition){.partition = p->partition,
                                        .leader = p->leader,
                                        .leader_epoch = p->leader_epoch,
                                        .replica_count = (uint32_t)p->n_replicas,
                                        .isr_count = (uint32_t)p->n_isr,
                                        .replicas = p->replicas,
                                        .isr = p->isr,
                                        .log_start = p->log_start,
                                        .high_watermark = p->high_watermark,
                                        .log_end = p->log_end,
                                        .bytes = p->bytes,
                                        .last_stable =
                                            p->known_last_stable_case == 0 ? -1 : p->last_stable,
                                        .target_count = (uint32_t)p->n_target,
                                        .target = p->target,
                                        .status = failed ? -(int)p->error->code : STI_OK,
                                        .status_message = failed ? p->error->message : NULL};
    *tiers = (struct sti_admin_tiers){
        .local_start = p->known_local_start_case == 0 ? p->log_start : p->local_start,
        .remote_end = p->known_remote_end_case == 0 ? -1 : p->remote_end,
        .remote_bytes = p->remote_bytes};
}

static int describe_parse(struct client_request *req)
{
    const Streamit__V1__DescribeTopicResponse *m = req->response;
    const Streamit__V1__TopicDescription *t = m->topic;
    if (t == NULL) {
        return client_malformed(req);
    }

    struct description_block *block = client_result_new(
        req, sizeof *block + t->n_partitions * (sizeof *block->partitions + sizeof *block->tiers) +
                 t->n_config * sizeof *block->config);
    if (block == NULL) {
        return STI_E_NO_MEMORY;
    }

    block->message = m;
    block->tiers = (void *)(block->partitions + t->n_partitions);
    block->config = (void *)(block->tiers + t->n_partitions);

    for (size_t i = 0; i < t->n_partitions; i++) {
        partition_fill(&block->partitions[i], &block->tiers[i], t->partitions[i]);
    }

    for (size_t i = 0; i < t->n_config; i++) {
        block->config[i] = client_config_of(t->config[i]);
    }

    block->description = (struct sti_admin_description){.name = t->name,
                                                        .replication = t->replication,
                                                        .partition_count = t->n_partitions,
                                                        .config_count = t->n_config,
                                                        .partitions = block->partitions,
                                                        .config = block->config};

    if (t->topic_id.len == 16) {
        memcpy(block->description.topic_id, t->topic_id.data, 16);
    }
    return STI_OK;
}

/* Send DescribeTopic to the leader of the partition `leader_of`, or to any server if it is -1.
 * @param due_us  throttle time is added to it */
static int describe(struct sti_client *client, const char *name, int32_t leader_of,
                    uint64_t *due_us, struct sti_admin_description **out, struct sti_err *err)
{
    Streamit__V1__DescribeTopicRequest request = STREAMIT__V1__DESCRIBE_TOPIC_REQUEST__INIT;
    struct client_request req = {.method = CLIENT_DESCRIBE_TOPIC,
                                 .message = &request.base,
                                 .idempotent = true,
                                 .due_us = *due_us,
                                 .topic = leader_of < 0 ? NULL : client_topic_get(client, name),
                                 .partition = leader_of,
                                 .parse = describe_parse};

    request.name = (char *)(uintptr_t)name;
    int rc = client_request_run(client, &req, err);
    *due_us = req.due_us;
    *out = req.result;
    return rc;
}

static struct description_block *block_of(struct sti_admin_description *description)
{
    return STI_CONTAINER_OF(description, struct description_block, description);
}

/* Copy the partitions that a node leads from that node's response. */
static void partitions_take(struct description_block *block, struct description_block *from)
{
    int32_t node = from->message->node_id;
    for (size_t i = 0; i < block->description.partition_count; i++) {
        if (i < from->description.partition_count && from->partitions[i].leader == node) {
            block->partitions[i] = from->partitions[i];
            block->tiers[i] = from->tiers[i];
        }
    }

    from->next = block->next;
    block->next = from;
}

/* Get the offsets from each leader, because other nodes do not have them. The partitions of a
 * leader that does not respond stay unchanged. */
static void describe_from_leaders(struct sti_client *client, struct description_block *block)
{
    struct client_topic *topic = client_topic_get(client, block->description.name);
    uint64_t due = client_due_us(LEADERS_WAIT_MS);

    for (size_t i = 0; topic != NULL && i < block->description.partition_count; i++) {
        const struct sti_admin_partition *entry = &block->partitions[i];
        struct sti_admin_description *response = NULL;
        bool queried = entry->leader < 0 || entry->leader == block->message->node_id;
        for (size_t before = 0; !queried && before < i; before++) {
            queried = block->partitions[before].leader == entry->leader;
        }

        uint64_t before_us = atomic_load(&topic->throttled_us);
        bool wanted = !queried && client_topic_ensure(topic, due, NULL) == STI_OK;
        due += atomic_load(&topic->throttled_us) - before_us;
        if (wanted && describe(client, topic->name, (int32_t)i, &due, &response, NULL) == STI_OK) {
            partitions_take(block, block_of(response));
        }
    }
}

int sti_admin_describe_topic(struct sti_client *client, const char *name,
                             struct sti_admin_description **out, struct sti_err *err)
{
    uint64_t due = client_due_us(client->config.timeout_ms);
    int rc = describe(client, name == NULL ? "" : name, -1, &due, out, err);
    if (rc == STI_OK && name != NULL) {
        describe_from_leaders(client, block_of(*out));
    }
    return rc;
}

const struct sti_admin_tiers *sti_admin_partition_tiers(const struct sti_admin_description *topic,
                                                        size_t index)
{
    struct description_block *block = block_of((struct sti_admin_description *)(uintptr_t)topic);
    return index < topic->partition_count ? &block->tiers[index] : NULL;
}

/* Return the description that `node` has sent of the same topic, or NULL. */
static const Streamit__V1__TopicDescription *said_by(const struct description_block *first,
                                                     int32_t node)
{
    for (const struct description_block *at = first; at != NULL; at = at->next) {
        if (at->message->node_id == node &&
            memcmp(at->description.topic_id, first->description.topic_id, 16) == 0) {
            return at->message->topic;
        }
    }
    return NULL;
}

static bool is_in_sync(const struct sti_admin_description *topic, int32_t node)
{
    for (size_t i = 0; i < topic->partition_count; i++) {
        for (uint32_t k = 0; k < topic->partitions[i].isr_count; k++) {
            if (topic->partitions[i].isr[k] == node) {
                return true;
            }
        }
    }
    return false;
}

void sti_admin_ask_replicas(struct sti_client *client, struct sti_admin_description *topic)
{
    struct description_block *block = block_of(topic);
    Streamit__V1__DescribeTopicRequest request = STREAMIT__V1__DESCRIBE_TOPIC_REQUEST__INIT;
    uint64_t due = client_due_us(LEADERS_WAIT_MS);

    request.name = (char *)(uintptr_t)topic->name;
    for (size_t i = 0; i < block->message->n_nodes && client_now_us() < due; i++) {
        const Streamit__V1__NodeAddress *node = block->message->nodes[i];
        struct client_request req = {.method = CLIENT_DESCRIBE_TOPIC,
                                     .message = &request.base,
                                     .due_us = MIN(due, client_due_us(LEADERS_WAIT_MS / 2)),
                                     .fixed = true,
                                     .once = true,
                                     .parse = describe_parse};
        uint64_t first_due_us = req.due_us;
        char address[CLIENT_ADDRESS_SIZE];

        client_address_format(address, node->host, node->port);
        if (said_by(block, node->node_id) != NULL || !is_in_sync(topic, node->node_id)) {
            continue;
        }

        req.conn = client_conn_get(client, address);
        if (req.conn == NULL) {
            continue;
        }

        /* A replica that does not respond is left out: the description is valid without it. */
        if (client_request_run(client, &req, NULL) == STI_OK) {
            block_of(req.result)->next = block->next;
            block->next = block_of(req.result);
        }
        due += req.due_us - first_due_us; /* throttle time */
    }
}

struct sti_admin_replica sti_admin_partition_replica(const struct sti_admin_description *topic,
                                                     size_t index, int32_t node)
{
    const Streamit__V1__TopicDescription *said =
        said_by(block_of((struct sti_admin_description *)(uintptr_t)topic), node);
    if (said == NULL || index >= said->n_partitions ||
        said->partitions[index]->storage[0] == '\0') {
        return (struct sti_admin_replica){.storage = NULL};
    }

    return (struct sti_admin_replica){.storage = said->partitions[index]->storage,
                                      .bytes_to_move = said->partitions[index]->bytes_to_move};
}

void sti_admin_description_free(struct sti_admin_description *description)
{
    while (description != NULL) {
        struct description_block *block = block_of(description);
        description = block->next == NULL ? NULL : &block->next->description;
        client_result_free(block);
    }
}

/* Return true, with the reason in `err`, if a partition does not accept appends yet. */
static bool topic_not_ready(const struct sti_admin_description *topic, struct sti_err *err)
{
    for (size_t i = 0; i < topic->partition_count; i++) {
        const struct sti_admin_partition *p = &topic->partitions[i];
        if (p->leader >= 0 && p->status == STI_OK) {
            continue;
        }

        const char *reason = p->status_message;
        if (p->leader < 0) {
            reason = "it has no leader";
        } else if (reason == NULL) {
            reason = sti_status_text(p->status);
        }

        (void)sti_err_set(err, STI_E_TIMED_OUT, "%s-%d takes no appends yet: %.150s", topic->name,
                          p->partition, reason);
        return true;
    }
    return false;
}

int sti_admin_await_topic(struct sti_client *client, const char *name, uint32_t timeout_ms,
                          struct sti_err *err)
{
    uint64_t due = client_due_us(timeout_ms);
    uint32_t cancels = atomic_load(&client->cancels);
    struct sti_err own;

    for (uint32_t tries = 0;; tries++) {
        struct sti_admin_description *topic = NULL;
        int rc = describe(client, name, -1, &due, &topic, &own);
        if (rc == STI_OK) {
            describe_from_leaders(client, block_of(topic));
        }

        if (rc == STI_OK && !topic_not_ready(topic, &own)) {
            sti_admin_description_free(topic);
            return STI_OK;
        }

        sti_admin_description_free(topic);
        if (rc == STI_E_UNKNOWN_TOPIC) {
            (void)sti_err_set(&own, STI_E_TIMED_OUT, "topic %.200s is not there yet", name);
        } else if (rc != STI_OK && rc != STI_E_UNAVAILABLE && rc != STI_E_TIMED_OUT) {
            break;
        }

        uint64_t wait = client_backoff_us(client, tries < 3 ? tries : 3, 0);
        if (atomic_load(&client->cancels) != cancels) {
            (void)sti_err_set(&own, STI_E_CANCELLED, "topic %.200s: the wait was cancelled", name);
            break;
        }

        if (client_now_us() + wait >= due) {
            break;
        }

        struct timespec pause = {.tv_sec = (time_t)(wait / 1000000u),
                                 .tv_nsec = (long)(wait % 1000000u) * 1000};
        (void)nanosleep(&pause, NULL);
    }

    if (err != NULL) {
        *err = own;
        err->traits &= ~STI_TRAIT_INDEFINITE; /* the call has no side effects */
    }
    return own.code;
}

/* ---- leaders and offsets ------------------------------------------------------------------- */

static int leader_parse(struct client_request *req)
{
    const Streamit__V1__FindLeaderResponse *m = req->response;
    struct sti_admin_leader *out = req->result;

    out->node_id = m->node_id;
    out->port = m->port;
    out->leader_epoch = m->leader_epoch;
    snprintf(out->host, sizeof out->host, "%s", m->host);
    return STI_OK;
}

int sti_admin_find_leader(struct sti_client *client, const char *topic, int32_t partition,
                          struct sti_admin_leader *out, struct sti_err *err)
{
    Streamit__V1__FindLeaderRequest request = STREAMIT__V1__FIND_LEADER_REQUEST__INIT;
    struct client_request req = {.method = CLIENT_FIND_LEADER,
                                 .message = &request.base,
                                 .idempotent = true,
                                 .parse = leader_parse,
                                 .result = out};

    request.topic = (char *)(uintptr_t)topic;
    request.partition = partition;
    return client_request_run(client, &req, err);
}

static int offset_parse(struct client_request *req)
{
    const Streamit__V1__ListOffsetsResponse *m = req->response;
    if (m->n_partitions != 1) {
        return client_malformed(req);
    }

    const Streamit__V1__Error *error = m->partitions[0]->error;
    if (error != NULL && error->code != STREAMIT__V1__ERROR_CODE__OK) {
        client_failure_from_error(&req->failure, error);
        return req->failure.err.code;
    }

    *(int64_t *)req->result = m->partitions[0]->offset;
    return STI_OK;
}

/* Send a request for an offset to the leader of a partition. */
static int offset_request_run(struct sti_client *client, enum client_method method,
                              const ProtobufCMessage *request, const char *topic, int32_t partition,
                              int64_t *offset, struct sti_err *err)
{
    struct client_request req = {.method = method,
                                 .message = request,
                                 .idempotent = true,
                                 .topic = client_topic_get(client, topic),
                                 .partition = partition,
                                 .parse = offset_parse,
                                 .result = offset};

    *offset = -1;
    return client_request_run(client, &req, err);
}

int client_list_offset(struct sti_client *client, const char *topic, int32_t partition,
                       int64_t timestamp_ms, bool stable, int64_t *offset, struct sti_err *err)
{
    Streamit__V1__ListOffsetsRequest request = STREAMIT__V1__LIST_OFFSETS_REQUEST__INIT;
    Streamit__V1__ListOffsetsPartition entry = STREAMIT__V1__LIST_OFFSETS_PARTITION__INIT;
    Streamit__V1__ListOffsetsPartition *entries[] = {&entry};

    entry.topic = (char *)(uintptr_t)topic;
    entry.partition = partition;
    entry.timestamp_ms = timestamp_ms;
    request.read_committed = stable;
    request.n_partitions = 1;
    request.partitions = entries;
    return offset_request_run(client, CLIENT_LIST_OFFSETS, &request.base, topic, partition, offset,
                              err);
}

int sti_admin_list_offset(struct sti_client *client, const char *topic, int32_t partition,
                          int64_t timestamp_ms, int64_t *offset, struct sti_err *err)
{
    return client_list_offset(client, topic, partition, timestamp_ms, false, offset, err);
}

int sti_admin_list_stable_offset(struct sti_client *client, const char *topic, int32_t partition,
                                 int64_t timestamp_ms, int64_t *offset, struct sti_err *err)
{
    return client_list_offset(client, topic, partition, timestamp_ms, true, offset, err);
}

/* Resolve the first offset to keep. Doing so before the deletion means that a retry does not delete
 * records that were written meanwhile. */
static int deletion_end(struct sti_client *client, const struct sti_assigned *before,
                        int64_t *offset, struct sti_err *err)
{
    bool time = before->timestamp_ms >= 0;
    int64_t found = -1;
    *offset = before->offset;
    if (!time && before->offset >= 0) {
        return STI_OK;
    }

    int rc = sti_admin_list_stable_offset(client, before->topic, before->partition, STI_START_END,
                                          offset, err);
    if (rc == STI_OK && (time || before->offset != STI_START_END)) {
        rc =
            sti_admin_list_stable_offset(client, before->topic, before->partition,
                                         time ? before->timestamp_ms : before->offset, &found, err);
    }
    if (found >= 0) {
        *offset = found;
    }

    return rc;
}

int sti_admin_delete_records(struct sti_client *client, const struct sti_assigned *before,
                             int64_t *start, struct sti_err *err)
{
    Streamit__V1__DeleteRecordsRequest request = STREAMIT__V1__DELETE_RECORDS_REQUEST__INIT;
    Streamit__V1__DeleteRecordsPartition entry = STREAMIT__V1__DELETE_RECORDS_PARTITION__INIT;
    Streamit__V1__DeleteRecordsPartition *entries[] = {&entry};

    entry.topic = (char *)(uintptr_t)before->topic;
    entry.partition = before->partition;
    request.n_partitions = 1;
    request.partitions = entries;
    *start = -1;

    int rc = deletion_end(client, before, &entry.before_offset, err);
    if (rc != STI_OK) {
        return rc;
    }
    return offset_request_run(client, CLIENT_DELETE_RECORDS, &request.base, before->topic,
                              before->partition, start, err);
}
