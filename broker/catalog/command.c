/* command.c -- encodes commands. Each encoder fills a protobuf message on the stack and packs
 * it. */
#include <stdlib.h>

#include "broker/catalog/internal.h"
#include "lib/base/xalloc.h"

uint8_t *catalog_pack(const ProtobufCMessage *message, size_t *len)
{
    *len = protobuf_c_message_get_packed_size(message);
    uint8_t *data = malloc(*len + 1); /* not NULL for an empty message */
    if (data != NULL) {
        (void)protobuf_c_message_pack(message, data);
    }
    return data;
}

#define KIND(name) STREAMIT__INTERNAL__COMMAND__COMMAND_##name

/* Encode a command whose body is `message`, which must have the type that belongs to `kind`. */
static uint8_t *pack(Streamit__Internal__Command__CommandCase kind, void *message, uint64_t term,
                     size_t *len)
{
    Streamit__Internal__Command command = STREAMIT__INTERNAL__COMMAND__INIT;

    /* A command names the lowest level that has it, so that older nodes can apply it during a
     * rolling upgrade. */
    if (kind == KIND(REPORT_SYNCED)) {
        command.version = CATALOG_LEVEL_SYNCED_MOVES;
    } else if (kind == KIND(ALTER_GROUP)) {
        command.version = CATALOG_LEVEL_QUEUES;
    } else if (kind == KIND(COMMIT_REMOTE) || kind == KIND(CHANGE_STORE)) {
        command.version = CATALOG_LEVEL_TIERING;
    } else {
        command.version = CATALOG_LEVEL_FIRST;
    }

    command.term = term;
    command.command_case = kind;
    command.create_topic = message; /* all members of this union are pointers to messages */
    return catalog_pack(&command.base, len);
}

static ProtobufCBinaryData id_bytes(const uint8_t id[16])
{
    return (ProtobufCBinaryData){.len = 16, .data = (uint8_t *)(uintptr_t)id};
}

void *catalog_alloc_repeated(size_t count, size_t size)
{
    /* protobuf-c wants an array of pointers. The messages follow it in the same block. */
    char *block = calloc(count + 1, sizeof(void *) + size);
    void **pointers = (void **)(void *)block;
    if (pointers == NULL) {
        return NULL;
    }

    for (size_t i = 0; i < count; i++) {
        pointers[i] = block + (count + 1) * sizeof(void *) + i * size;
    }
    return pointers;
}

Streamit__Internal__Setting **catalog_settings_to_proto(const struct catalog_setting *settings,
                                                        size_t count)
{
    static char empty[] = "";
    Streamit__Internal__Setting **messages = catalog_alloc_repeated(count, sizeof **messages);
    if (messages == NULL) {
        return NULL;
    }

    for (size_t i = 0; i < count; i++) {
        streamit__internal__setting__init(messages[i]);
        messages[i]->key = (char *)(uintptr_t)settings[i].key;
        messages[i]->value =
            settings[i].value == NULL ? empty : (char *)(uintptr_t)settings[i].value;
        messages[i]->reset = settings[i].value == NULL;
    }
    return messages;
}

Streamit__Internal__Listener **catalog_node_message(const struct catalog_node *node,
                                                    Streamit__Internal__Node *m)
{
    Streamit__Internal__Listener **messages =
        catalog_alloc_repeated(node->listener_count, sizeof **messages);
    if (messages == NULL) {
        return NULL;
    }

    streamit__internal__node__init(m);
    m->node_id = node->id;
    m->disk_id = (ProtobufCBinaryData){.len = 16, .data = (uint8_t *)(uintptr_t)node->disk_id};
    m->incarnation = node->incarnation;
    m->level = node->level;
    m->address = (char *)(uintptr_t)node->address;
    m->rack = (char *)(uintptr_t)node->rack;
    m->version = (char *)(uintptr_t)node->version;
    m->controller_only = node->controller_only;
    m->secured = node->secured;
    m->refuses = node->refuses;
    m->syncs = node->syncs;
    m->fenced = node->fenced;
    m->draining = node->draining;
    m->leaving = node->leaving;
    m->changed = node->changed;
    m->n_listeners = node->listener_count;
    m->listeners = messages;

    for (uint32_t i = 0; i < node->listener_count; i++) {
        streamit__internal__listener__init(messages[i]);
        messages[i]->name = (char *)(uintptr_t)node->listeners[i].name;
        messages[i]->host = (char *)(uintptr_t)node->listeners[i].host;
        messages[i]->port = node->listeners[i].port;
    }

    return messages;
}

struct catalog_remote catalog_remote_of(const Streamit__Internal__RemoteRow *m)
{
    return (struct catalog_remote){.version = m->version,
                                   .nonce = m->nonce,
                                   .epoch = m->epoch,
                                   .last_epoch = m->last_epoch,
                                   .start = m->start,
                                   .end = m->end,
                                   .bytes = m->bytes,
                                   .time_ms = m->time_ms,
                                   .max_timestamp = m->max_timestamp,
                                   .first_timestamp = m->first_timestamp,
                                   .first_bytes = m->first_bytes};
}

void catalog_remote_message(const struct catalog_remote *remote, Streamit__Internal__RemoteRow *m)
{
    streamit__internal__remote_row__init(m);
    m->version = remote->version;
    m->nonce = remote->nonce;
    m->epoch = remote->epoch;
    m->last_epoch = remote->last_epoch;
    m->start = remote->start;
    m->end = remote->end;
    m->bytes = remote->bytes;
    m->time_ms = remote->time_ms;
    m->max_timestamp = remote->max_timestamp;
    m->first_timestamp = remote->first_timestamp;
    m->first_bytes = remote->first_bytes;
}

Streamit__Internal__RemoteRow **catalog_remotes_to_proto(const struct catalog_remote *remotes,
                                                         size_t count)
{
    Streamit__Internal__RemoteRow **messages = catalog_alloc_repeated(count, sizeof **messages);
    if (messages == NULL) {
        return NULL;
    }

    for (size_t i = 0; i < count; i++) {
        catalog_remote_message(&remotes[i], messages[i]);
    }
    return messages;
}

/* Cast away const. protobuf-c does not modify the messages that it packs. */
static int32_t *numbers(const int32_t *from)
{
    return (int32_t *)(uintptr_t)from;
}

/* Fill `m` and return it. Returns NULL if there are no limits. */
static Streamit__Internal__TopicLimits *limits_message(const struct catalog_limits *limits,
                                                       Streamit__Internal__TopicLimits *m)
{
    streamit__internal__topic_limits__init(m);
    m->topics = limits->topics;
    m->partitions = limits->partitions;
    m->topics_per_client = limits->topics_per_client;
    m->partitions_per_client = limits->partitions_per_client;

    bool any = (m->topics | m->partitions | m->topics_per_client | m->partitions_per_client) != 0;
    return any ? m : NULL;
}

uint8_t *catalog_encode_create(const struct catalog_create *create, size_t *len)
{
    Streamit__Internal__CreateTopic topic = STREAMIT__INTERNAL__CREATE_TOPIC__INIT;
    Streamit__Internal__TopicLimits limits;
    Streamit__Internal__Setting **settings =
        catalog_settings_to_proto(create->settings, create->setting_count);

    topic.name = (char *)(uintptr_t)create->name;
    topic.owner = (char *)(uintptr_t)(create->owner == NULL ? "" : create->owner);
    topic.topic_id = id_bytes(create->id);
    topic.partitions = create->partitions;
    topic.replication = create->replication;
    topic.n_settings = create->setting_count;
    topic.settings = settings;
    topic.n_replicas = (size_t)create->partitions * (size_t)create->replication;
    topic.replicas = numbers(create->replicas);
    topic.limits = limits_message(&create->limits, &limits);
    topic.taken =
        (char *)(uintptr_t)(create->adopted_folders == NULL ? "" : create->adopted_folders);
    topic.sources = (char *)(uintptr_t)(create->sources == NULL ? "" : create->sources);
    topic.n_remotes = create->remotes == NULL ? 0 : (size_t)create->partitions;
    topic.remotes = catalog_remotes_to_proto(create->remotes, topic.n_remotes);

    uint8_t *data = NULL;
    if (settings != NULL && topic.remotes != NULL) {
        data = pack(KIND(CREATE_TOPIC), &topic, 0, len);
    }

    free(topic.remotes);
    free(settings);
    return data;
}

uint8_t *catalog_encode_alter(const struct catalog_alter *alter, size_t *len)
{
    Streamit__Internal__AlterTopic m = STREAMIT__INTERNAL__ALTER_TOPIC__INIT;
    Streamit__Internal__TopicLimits limits;
    Streamit__Internal__Setting **settings =
        catalog_settings_to_proto(alter->settings, alter->setting_count);

    if (alter->id != NULL) {
        m.topic_id = id_bytes(alter->id);
    }

    m.partitions = alter->partitions;
    m.n_settings = alter->setting_count;
    m.settings = settings;
    m.n_replicas = alter->replica_count;
    m.replicas = numbers(alter->replicas);
    m.limits = limits_message(&alter->limits, &limits);
    m.paid_partitions = alter->paid_partitions;
    m.stays_durable = alter->stays_durable;
    m.n_expected = alter->expected_count;
    m.expected = catalog_settings_to_proto(alter->expected, alter->expected_count);

    uint8_t *data = NULL;
    if (settings != NULL && m.expected != NULL) {
        data = pack(alter->id == NULL ? KIND(ALTER_DEFAULTS) : KIND(ALTER_TOPIC), &m, 0, len);
    }

    free(m.expected);
    free(settings);
    return data;
}

uint8_t *catalog_encode_delete(const uint8_t id[16], size_t *len)
{
    Streamit__Internal__DeleteTopic deletion = STREAMIT__INTERNAL__DELETE_TOPIC__INIT;
    deletion.topic_id = id_bytes(id);
    return pack(KIND(DELETE_TOPIC), &deletion, 0, len);
}

static uint8_t *pack_raise(Streamit__Internal__RaiseEpochs raise, const uint8_t *const *ids,
                           uint32_t count, size_t *len)
{
    ProtobufCBinaryData *topic_ids = xcalloc(count, sizeof *topic_ids);
    for (uint32_t i = 0; i < count; i++) {
        topic_ids[i] = id_bytes(ids[i]);
    }

    raise.n_topic_ids = count;
    raise.topic_ids = topic_ids;
    uint8_t *data = pack(KIND(RAISE_EPOCHS), &raise, 0, len);
    free(topic_ids);
    return data;
}

uint8_t *catalog_encode_epoch_bump(const uint8_t *const *ids, uint32_t count, int32_t leader,
                                   size_t *len)
{
    Streamit__Internal__RaiseEpochs raise = STREAMIT__INTERNAL__RAISE_EPOCHS__INIT;
    raise.leader = leader;
    return pack_raise(raise, ids, count, len);
}

uint8_t *catalog_encode_recovery_bump(const uint8_t *const *ids, uint32_t count, int32_t by,
                                      size_t *len)
{
    Streamit__Internal__RaiseEpochs raise = STREAMIT__INTERNAL__RAISE_EPOCHS__INIT;
    raise.recovered_by = by;
    return pack_raise(raise, ids, count, len);
}

uint8_t *catalog_encode_isr(const struct catalog_isr *changes, uint32_t count, size_t *len)
{
    Streamit__Internal__ChangeIsr change = STREAMIT__INTERNAL__CHANGE_ISR__INIT;

    change.n_rows = count;
    change.rows = catalog_alloc_repeated(count, sizeof **change.rows);
    if (change.rows == NULL) {
        return NULL;
    }

    for (uint32_t i = 0; i < count; i++) {
        Streamit__Internal__IsrRow *entry = change.rows[i];
        streamit__internal__isr_row__init(entry);
        entry->topic_id = id_bytes(changes[i].id);
        entry->partition = changes[i].partition;
        entry->partition_epoch = changes[i].partition_epoch;
        entry->leader_epoch = changes[i].leader_epoch;
        entry->n_isr = changes[i].count;
        entry->isr = numbers(changes[i].nodes);
        entry->n_incarnations = changes[i].incarnations == NULL ? 0 : changes[i].count;
        entry->incarnations = (uint64_t *)(uintptr_t)changes[i].incarnations;
        entry->n_lost = changes[i].lost_count;
        entry->lost = numbers(changes[i].lost);
    }

    uint8_t *data = pack(KIND(CHANGE_ISR), &change, 0, len);
    free(change.rows);
    return data;
}

static Streamit__Internal__ReportReplica report_message(const struct catalog_report *report)
{
    Streamit__Internal__ReportReplica m = STREAMIT__INTERNAL__REPORT_REPLICA__INIT;

    m.topic_id = id_bytes(report->id);
    m.partition = report->partition;
    m.partition_epoch = report->partition_epoch;
    m.node_id = report->node;
    m.incarnation = report->incarnation;
    m.state = (Streamit__Internal__ReplicaState)report->state;
    m.keeps_syncing = report->keeps_syncing;
    return m;
}

uint8_t *catalog_encode_report(const struct catalog_report *report, size_t *len)
{
    Streamit__Internal__ReportReplica m = report_message(report);
    return pack(KIND(REPORT_REPLICA), &m, 0, len);
}

uint8_t *catalog_encode_synced(const struct catalog_report *reports, uint32_t count, size_t *len)
{
    Streamit__Internal__ReportSynced m = STREAMIT__INTERNAL__REPORT_SYNCED__INIT;

    m.n_rows = count;
    m.rows = catalog_alloc_repeated(count, sizeof **m.rows);
    if (m.rows == NULL) {
        return NULL;
    }

    for (uint32_t i = 0; i < count; i++) {
        *m.rows[i] = report_message(&reports[i]);
    }

    uint8_t *data = pack(KIND(REPORT_SYNCED), &m, 0, len);
    free(m.rows);
    return data;
}

uint8_t *catalog_encode_register(const struct catalog_register *reg, size_t *len)
{
    Streamit__Internal__RegisterNode m = STREAMIT__INTERNAL__REGISTER_NODE__INIT;
    Streamit__Internal__Node node;

    Streamit__Internal__Listener **listeners = catalog_node_message(reg->node, &node);
    if (listeners == NULL) {
        return NULL;
    }

    ProtobufCBinaryData *empty = xcalloc(reg->empty_count, sizeof *empty);
    for (uint32_t i = 0; i < reg->empty_count; i++) {
        empty[i] = id_bytes(reg->empty[i]);
    }

    m.node = &node;
    m.n_known = reg->known_count;
    m.known = (uint64_t *)(uintptr_t)reg->known;
    m.end = (Streamit__Internal__NodeEnd)reg->end;
    m.seen = reg->seen;
    m.n_empty = reg->empty_count;
    m.empty = empty;
    m.empty_unlisted = reg->empty_unlisted;
    uint8_t *data = pack(KIND(REGISTER_NODE), &m, 0, len);

    free(listeners);
    free(empty);
    return data;
}

uint8_t *catalog_encode_node(int32_t node, uint64_t incarnation, enum catalog_node_action action,
                             uint64_t term, size_t *len)
{
    Streamit__Internal__ChangeNode m = STREAMIT__INTERNAL__CHANGE_NODE__INIT;
    m.node_id = node;
    m.incarnation = incarnation;
    m.action = (Streamit__Internal__NodeAction)action;
    return pack(KIND(CHANGE_NODE), &m, term, len);
}

uint8_t *catalog_encode_elect(const struct catalog_elect *elections, uint32_t count, uint64_t term,
                              size_t *len)
{
    Streamit__Internal__Elect elect = STREAMIT__INTERNAL__ELECT__INIT;

    elect.n_rows = count;
    elect.rows = catalog_alloc_repeated(count, sizeof **elect.rows);
    if (elect.rows == NULL) {
        return NULL;
    }

    for (uint32_t i = 0; i < count; i++) {
        streamit__internal__elect_row__init(elect.rows[i]);
        elect.rows[i]->topic_id = id_bytes(elections[i].id);
        elect.rows[i]->partition = elections[i].partition;
        elect.rows[i]->partition_epoch = elections[i].partition_epoch;
        elect.rows[i]->leader = elections[i].leader;
        elect.rows[i]->accept_loss = elections[i].accept_loss;
        elect.rows[i]->compared = elections[i].compared;
        elect.rows[i]->shorter = elections[i].shorter;
    }

    uint8_t *data = pack(KIND(ELECT), &elect, term, len);
    free(elect.rows);
    return data;
}

uint8_t *catalog_encode_reassign(const struct catalog_move *moves, uint32_t count, size_t *len)
{
    Streamit__Internal__Reassign move = STREAMIT__INTERNAL__REASSIGN__INIT;

    move.n_rows = count;
    move.rows = catalog_alloc_repeated(count, sizeof **move.rows);
    if (move.rows == NULL) {
        return NULL;
    }

    for (uint32_t i = 0; i < count; i++) {
        streamit__internal__reassign_row__init(move.rows[i]);
        move.rows[i]->topic_id = id_bytes(moves[i].id);
        move.rows[i]->partition = moves[i].partition;
        move.rows[i]->partition_epoch = moves[i].partition_epoch;
        move.rows[i]->n_replicas = moves[i].replica_count;
        move.rows[i]->replicas = numbers(moves[i].replicas);
        move.rows[i]->reason = (Streamit__Internal__MoveReason)moves[i].reason;
    }

    uint8_t *data = pack(KIND(REASSIGN), &move, 0, len);
    free(move.rows);
    return data;
}

uint8_t *catalog_encode_level_and_key(uint32_t level, const uint64_t key[2], bool is_new,
                                      size_t *len)
{
    Streamit__Internal__FinalizeLevel m = STREAMIT__INTERNAL__FINALIZE_LEVEL__INIT;
    m.level = level;
    m.is_new = is_new;
    m.producer_key_0 = key[0];
    m.producer_key_1 = key[1];
    return pack(KIND(FINALIZE_LEVEL), &m, 0, len);
}

uint8_t *catalog_encode_access(uint64_t version, const struct catalog_strings *remove,
                               const struct catalog_strings *add, size_t *len)
{
    Streamit__Internal__ChangeAccess m = STREAMIT__INTERNAL__CHANGE_ACCESS__INIT;

    m.version = version;
    m.n_remove = remove->count;
    m.remove = remove->items;
    m.n_add = add->count;
    m.add = add->items;
    return pack(KIND(CHANGE_ACCESS), &m, 0, len);
}

void catalog_group_message(const struct catalog_group_change *change,
                           Streamit__Internal__GroupSettings *m)
{
    streamit__internal__group_settings__init(m);
    m->name = (char *)(uintptr_t)change->name;
    m->owner = (char *)(uintptr_t)change->owner;
    m->principal = (char *)(uintptr_t)change->principal;
    m->n_settings = change->setting_count;
    m->settings = catalog_settings_to_proto(change->settings, change->setting_count);
}

uint8_t *catalog_encode_group(const struct catalog_group_change *change, size_t *len)
{
    Streamit__Internal__GroupSettings m;
    catalog_group_message(change, &m);
    if (m.settings == NULL) {
        return NULL;
    }

    uint8_t *data = pack(KIND(ALTER_GROUP), &m, 0, len);
    free(m.settings);
    return data;
}

uint8_t *catalog_encode_producer_ids(int64_t first, int32_t count, size_t *len)
{
    Streamit__Internal__TakeProducerIds take = STREAMIT__INTERNAL__TAKE_PRODUCER_IDS__INIT;
    take.first = first;
    take.count = count;
    return pack(KIND(TAKE_PRODUCER_IDS), &take, 0, len);
}

uint8_t *catalog_encode_commit(const struct catalog_commit *const *commits, uint32_t count,
                               size_t *len)
{
    /* Each commit has a nested message, which is allocated with it. */
    struct both {
        Streamit__Internal__CommitRow commit; /* must be first */
        Streamit__Internal__RemoteRow remote;
    };

    Streamit__Internal__CommitRemote m = STREAMIT__INTERNAL__COMMIT_REMOTE__INIT;
    m.n_rows = count;

    m.rows = catalog_alloc_repeated(count, sizeof(struct both));
    if (m.rows == NULL) {
        return NULL;
    }

    for (uint32_t i = 0; i < count; i++) {
        struct both *to = (struct both *)(void *)m.rows[i];
        streamit__internal__commit_row__init(&to->commit);
        catalog_remote_message(&commits[i]->remote, &to->remote);
        to->commit.topic_id = id_bytes(commits[i]->id);
        to->commit.partition = commits[i]->partition;
        to->commit.generation = commits[i]->generation;
        to->commit.replaces = commits[i]->replaces;
        to->commit.row = &to->remote;
    }

    uint8_t *data = pack(KIND(COMMIT_REMOTE), &m, 0, len);
    free(m.rows);
    return data;
}

uint8_t *catalog_encode_store(uint64_t store_id, const char *emptied, size_t *len)
{
    Streamit__Internal__ChangeStore m = STREAMIT__INTERNAL__CHANGE_STORE__INIT;
    m.store_id = store_id;
    m.emptied = (char *)(uintptr_t)emptied;
    return pack(KIND(CHANGE_STORE), &m, 0, len);
}
