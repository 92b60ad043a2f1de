/* records.c -- decodes the records of the offsets topic. records.h has the layout. */
#include "broker/groups/state/records.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/groups/state/internal.h"
#include "broker/groups/state/mixed.h"
#include "broker/groups/state/queue.h"
#include "broker/groups/state/topics.h"
#include "streamit/minmax.h"

enum { PARTITIONS_MAX = 1000000 /* default limit on partition numbers */ };

/* Read an unsigned varint that must fit into 32 bits. */
static uint32_t get_varint(struct cursor *in)
{
    uint64_t value = cursor_get_uvarint(in);
    if (value > UINT32_MAX) {
        in->failed = true;
        return 0;
    }
    return (uint32_t)value;
}

static bool is_partition(const struct group_table *table, int32_t i)
{
    return i >= 0 && i < (table->partitions_max == 0 ? PARTITIONS_MAX : table->partitions_max);
}

enum {
    TRIM_PARTITIONS = 8192, /* a load adds at least this many partitions between two trims */
    TOPIC_PARTITIONS = 4    /* a topic or a group counts like this many */
};

static size_t size_of(const struct group_topic *topic)
{
    return (size_t)topic->count + topic->sparse_count;
}

/* True if only offsets that are deleted now have created the group. */
static bool is_left_over(const struct consumer_group *group)
{
    return group->topic_count == 0 && group->member_count == 0 && group->epoch == 0 &&
           !group->split && group->classic == NULL && group->subscriptions == NULL &&
           list_is_empty(&group->txn_commits);
}

/* Free the topics and groups that later records have emptied. Otherwise a load would hold all that
 * were ever in the log. The result is the same as that of a compacted log. */
static void trim(struct group_table *table)
{
    table->added = table->kept = 0;
    LIST_FOR_EACH_SAFE (group, &table->all, struct consumer_group, node) {
        group_topics_trim(group);
        table->kept += TOPIC_PARTITIONS;

        for (uint32_t t = 0; t < group->topic_count; t++) {
            table->kept += TOPIC_PARTITIONS + size_of(group->topics[t]);
        }

        if (is_left_over(group)) {
            group_drop(table, group);
        }
    }
}

/* Find or create a topic with at least `count` partitions. A topic with another id is replaced. */
static struct group_topic *topic_of(struct group_table *table, struct consumer_group *group,
                                    const char *name, const uint8_t id[16], int32_t count,
                                    struct pool_account *payer)
{
    static const uint8_t any_topic_id[16];
    struct group_topic *topic = group_find_topic(group, name);
    if (topic != NULL && memcmp(id, any_topic_id, sizeof any_topic_id) != 0 &&
        memcmp(topic->id, id, sizeof topic->id) != 0) {
        if (memcmp(topic->id, any_topic_id, sizeof any_topic_id) == 0) {
            memcpy(topic->id, id, sizeof topic->id);
        } else {
            group_topic_drop(group, topic);
            topic = NULL;
        }
    }

    table->added +=
        (size_t)(topic == NULL ? TOPIC_PARTITIONS + count : MAX(count - topic->count, 0));
    return group_topic_put(group, name, id, count, payer);
}

/* The tagged fields of an offset. */
struct offset_tags {
    uint8_t id[16];
    char topic_owner[GROUP_NAME_MAX + 1], metadata_owner[GROUP_NAME_MAX + 1];
    const uint8_t *queue_state; /* valid, and borrowed from the record; or NULL */
    uint32_t queue_state_len;
    int32_t commit_epoch;
};

static void get_offset_tags(struct cursor *in, int64_t offset, struct offset_tags *tags)
{
    for (uint32_t left = get_varint(in); left > 0 && !in->failed; left--) {
        uint32_t tag = get_varint(in), size = get_varint(in);
        if (tag == TAG_TOPIC_OWNER || tag == TAG_METADATA_OWNER) {
            get_text(in, size, tag == TAG_TOPIC_OWNER ? tags->topic_owner : tags->metadata_owner,
                     sizeof tags->topic_owner);
            continue;
        }

        if (tag == TAG_COMMIT_EPOCH && size == sizeof tags->commit_epoch) {
            tags->commit_epoch = (int32_t)cursor_get32(in);
            continue;
        }

        const uint8_t *at = cursor_get_bytes(in, size);
        if (at != NULL && tag == TAG_TOPIC_ID && size == sizeof tags->id) {
            memcpy(tags->id, at, sizeof tags->id);
        } else if (at != NULL && tag == TAG_QUEUE_STATE) {
            in->failed = !group_queue_is_valid(at, size, offset);
            tags->queue_state = at;
            tags->queue_state_len = size;
        }
    }
}

/* Find or create the group, the topic and the partition of an offset, and charge the topic to its
 * owner. @return NULL if memory has run out */
static struct group_topic *offset_topic(struct group_table *table, const char *name,
                                        const char *topic_name, int32_t index,
                                        const struct offset_tags *tags)
{
    struct pool_account *payer = account_of(table, tags->topic_owner);
    struct consumer_group *group = group_get(table, name, payer);

    struct group_topic *topic = topic_of(table, group, topic_name, tags->id, 0, payer);
    if (topic != NULL) {
        group_charge_retained(&topic->charge, payer, topic->charge.bytes);
    }

    pool_close(payer);
    if (topic != NULL && group_partition_of(topic, index) == NULL) {
        size_t before = size_of(topic);
        if (group_partition_add(topic, index) == NULL) {
            return NULL;
        }
        table->added += size_of(topic) - before;
    }

    return topic;
}

/* Read the record of an offset, or of a shelf.
 * @param at  the offset of the record in the log
 * @param txn  out, for a record that takes effect later; else NULL */
static int read_offset(struct group_table *table, const char *name, bool is_shelf,
                       struct cursor *key, struct cursor *value, int64_t at,
                       struct group_txn_offset *txn, struct sti_err *err)
{
    char topic_name[GROUP_NAME_MAX + 1];
    struct offset_tags tags = {.commit_epoch = -1};

    get_name(key, topic_name);
    int32_t i = (int32_t)cursor_get32(key);
    bool gone = value->at == NULL;

    int64_t version = gone ? 0 : (int16_t)cursor_get16(value);
    if (version > OFFSET_VERSION) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "an offset of version %lld", (long long)version);
    }

    int64_t offset = -1;
    int32_t last_epoch = -1;
    int64_t len = 0;
    const uint8_t *metadata = NULL;
    int64_t commit_ms = 0;
    if (!gone) {
        /* Kafka's format: version 3 adds the leader epoch, and 4 has compact strings and tags. */
        offset = (int64_t)cursor_get64(value);
        if (version >= 3) {
            last_epoch = (int32_t)cursor_get32(value);
        }
        if (version >= 4) {
            len = (int64_t)get_varint(value) - 1;
        } else {
            len = (int16_t)cursor_get16(value);
        }
        if (len > 0) {
            metadata = cursor_get_bytes(value, (size_t)len);
        }
        commit_ms = (int64_t)cursor_get64(value);
    }
    if (version >= 4) {
        get_offset_tags(value, offset, &tags);
    }

    bool is_unreadable = key->failed || (value->failed && !gone);
    if (is_unreadable || !is_partition(table, i) || offset < -1 || len > INT16_MAX) {
        return malformed(err, "an offset");
    }

    /* In memory, the state of a queue takes the place of the metadata. */
    if (tags.queue_state != NULL) {
        metadata = tags.queue_state;
        len = tags.queue_state_len;
    }

    /* A tombstone creates nothing. */
    struct group_topic *topic = NULL;
    if (!gone) {
        topic = offset_topic(table, name, topic_name, i, &tags);
    }
    struct consumer_group *group = group_find(table, name);
    if (gone && group != NULL) {
        topic = group_find_topic(group, topic_name);
    }

    struct group_partition *p = topic == NULL ? NULL : group_partition_of(topic, i);
    if (group == NULL || p == NULL) {
        return gone ? STI_OK : sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    if (is_shelf) { /* the record of its offset follows, and charges it */
        group->has_shelves = true;
        group_queue_set_shelf(p, tags.queue_state, tags.queue_state_len);
        return STI_OK;
    }

    struct pool_account *other = NULL;
    if (tags.metadata_owner[0] != '\0') {
        other = account_of(table, tags.metadata_owner);
    }
    struct pool_account *payer = other == NULL ? topic->charge.account : other;
    struct sti_group_row entry = {.partition = i,
                                  .topic = topic->name,
                                  .offset = offset,
                                  .last_epoch = last_epoch,
                                  .metadata = (const char *)metadata,
                                  .metadata_len = metadata == NULL ? 0 : (uint32_t)len};
    group_entry_set_commit_epoch(&entry, tags.commit_epoch);

    if (txn == NULL) {
        group_set_offset(p, &entry, at);
        group_charge_metadata(p, payer);
    } else {
        if (metadata != NULL) { /* until no commit is pending */
            size_t cost = group_metadata_cost(entry.metadata_len);
            group_charge_retained(&p->charge, payer, MAX(cost, p->charge.bytes));
        }

        memcpy(entry.topic_id, topic->id, sizeof entry.topic_id);
        *txn = (struct group_txn_offset){.group = group, .entry = entry};
        (void)snprintf(txn->owner, sizeof txn->owner, "%s",
                       other == NULL ? tags.topic_owner : tags.metadata_owner);
    }

    pool_close(other);
    topic->used_ms = MAX(topic->used_ms, commit_ms);
    topic->reading_ms = topic->committed_ms = MAX(topic->committed_ms, commit_ms);
    group->active_ms = MAX(group->active_ms, commit_ms);
    return STI_OK;
}

/* Release what the last record of a member has assigned to it. A search by member would visit all
 * partitions of the group for each record. */
static void release_loaded(struct consumer_group *group, struct group_member *member)
{
    char name[GROUP_NAME_MAX + 1];
    struct cursor in = cursor_of_bytes(member->loaded, member->loaded_len);
    for (int64_t t = (int32_t)cursor_get32(&in); t > 0 && !in.failed; t--) {
        get_name(&in, name);
        const struct group_topic *topic = group_find_topic(group, name);

        for (int64_t left = (int32_t)cursor_get32(&in); left > 0 && !in.failed; left--) {
            uint32_t i = cursor_get32(&in);
            if (topic != NULL && i < (uint32_t)topic->count &&
                topic->partitions[i].assignee == member) {
                topic->partitions[i].target = NULL;
                group_release(group, &topic->partitions[i]);
            }
        }
    }

    group_free_loaded(member);
}

static void remove_member(struct consumer_group *group, struct group_member *member)
{
    release_loaded(group, member);
    group_remove_released(group, member);
}

/* Read the assignment of a member: its partitions, and their epochs from the user data. */
static int read_assignment(struct group_table *table, struct consumer_group *group,
                           struct group_member *member, struct cursor in, struct sti_err *err)
{
    char name[GROUP_NAME_MAX + 1];

    (void)cursor_get16(&in);
    struct cursor topics = in;
    int64_t count = (int32_t)cursor_get32(&in);
    for (int64_t t = 0; t < count && !in.failed; t++) { /* skip to the user data */
        get_name(&in, name);
        int64_t partitions = (int32_t)cursor_get32(&in);
        (void)cursor_get_bytes(&in, partitions < 0 ? SIZE_MAX : (size_t)partitions * 4);
    }

    size_t len = topics.left - in.left;
    struct cursor data = get_block(&in);
    if ((int16_t)cursor_get16(&data) != DATA_VERSION) {
        return malformed(err, "an assignment");
    }

    member->loaded = malloc(len);
    if (member->loaded == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    memcpy(member->loaded, topics.at, len);
    member->loaded_len = len;
    member->epoch = member->notified_epoch = (int32_t)cursor_get32(&data);

    count = (int32_t)cursor_get32(&topics);
    for (int64_t t = 0; t < count && !data.failed; t++) {
        get_name(&topics, name);
        const uint8_t *id = cursor_get_bytes(&data, 16);
        struct group_topic *topic = NULL;
        for (int64_t left = (int32_t)cursor_get32(&topics);
             left > 0 && !topics.failed && id != NULL; left--) {
            int32_t i = (int32_t)cursor_get32(&topics);
            int32_t since = (int32_t)cursor_get32(&data), taken = (int32_t)cursor_get32(&data);

            if (!is_partition(table, i) || data.failed) {
                return malformed(err, "an assignment");
            }
            if (topic == NULL || i >= topic->count) {
                topic = topic_of(table, group, name, id, i + 1, member->charge.account);
            }
            if (topic == NULL) {
                return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
            }

            struct group_partition *p = &topic->partitions[i];
            if (p->assignee != NULL && member->embedded) {
                return malformed(err, "two members read the same partition");
            }
            if (p->assignee != NULL) {
                group_release(group, p);
            }

            p->assignee = member;
            p->target = taken == 0 ? member : NULL;
            p->assign_epoch = since;
            p->revoke_epoch = taken;
            member->revoking += taken != 0;
        }
    }

    return topics.failed || data.failed ? malformed(err, "an assignment") : STI_OK;
}

/* Read the subscription of a member, or a past subscription if `member` is NULL. */
static int read_subscription(const struct group_table *table, struct consumer_group *group,
                             struct group_member *member, struct cursor in, struct sti_err *err)
{
    char name[GROUP_ENTRY_SIZE];

    /* Skip the version. The bytes that are left bound the count, and so the allocation. */
    (void)cursor_get16(&in);
    int64_t count = (int32_t)cursor_get32(&in);
    if (in.failed || count < 0 || (uint64_t)count > in.left) {
        return malformed(err, "a subscription");
    }

    char **topics = calloc((size_t)count + 1, sizeof(*topics));
    bool ok = topics != NULL;
    for (int64_t i = 0; ok && i < count; i++) {
        get_text(&in, (int16_t)cursor_get16(&in), name, sizeof name);
        topics[i] = strdup(name);
        ok = topics[i] != NULL;
    }

    struct cursor data = get_block(&in);
    uint64_t since_index = cursor_get64(&data);
    struct pool_account *payer = get_owner(table, &data);
    struct group_subscription *subscription = NULL;
    if (ok && !in.failed) {
        subscription =
            group_subscribe(group, member, (const char *const *)topics, (uint32_t)count, payer);
    }
    pool_close(payer);

    if (subscription != NULL && subscription->since_index == 0) {
        subscription->since_index = since_index;
    }

    for (int64_t i = 0; topics != NULL && i < count; i++) {
        free(topics[i]);
    }
    free(topics);

    if (in.failed) {
        return malformed(err, "a subscription");
    }
    if (subscription == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    return STI_OK;
}

static int read_member(struct group_table *table, struct consumer_group *group, struct cursor *in,
                       struct sti_err *err)
{
    char id[GROUP_NAME_MAX + 1], instance_id[GROUP_NAME_MAX + 1], client_id[GROUP_NAME_MAX + 1],
        host[GROUP_NAME_MAX + 1];

    get_name(in, id);
    get_name(in, instance_id);
    get_name(in, client_id);
    get_name(in, host);

    int64_t rebalance_ms = (int32_t)cursor_get32(in), session_ms = (int32_t)cursor_get32(in);
    struct cursor subscription = get_block(in), assignment = get_block(in);

    if (in->failed || id[0] == '\0' || rebalance_ms < 0 || session_ms < 0 ||
        group_find_member(group, id) != NULL) {
        return malformed(err, "a member");
    }

    struct group_member *member = group_add_member(group, id, instance_id, client_id, host);
    member->rebalance_ms = (uint32_t)rebalance_ms;
    member->session_ms = (uint32_t)session_ms;
    member->embedded = true;

    int rc = read_subscription(table, group, member, subscription, err);
    if (rc != STI_OK) {
        return rc;
    }
    return read_assignment(table, group, member, assignment, err);
}

/* Forget the past subscriptions. */
static void past_clear(struct consumer_group *group)
{
    for (struct group_subscription *s = group->subscriptions; group_is_past(s); s = s->next) {
        s->since_index = 0;
    }
    group_subscriptions_trim(group);
}

static int read_past(const struct group_table *table, struct consumer_group *group,
                     struct cursor *in, struct sti_err *err)
{
    int rc = STI_OK;
    for (int64_t left = (int32_t)cursor_get32(in); rc == STI_OK && left > 0; left--) {
        rc = read_subscription(table, group, NULL, get_block(in), err);
    }

    group_subscriptions_trim(group);
    return rc;
}

/* Finish a record of a group or of a part: what was read is stored in `epoch`. */
static void set_loaded(struct consumer_group *group, int32_t epoch)
{
    group_set_stored(group, INT32_MAX);
    group->epoch = group->stored_epoch = epoch;
    group->past_epoch = 0;
}

/* True if the rest of a group's value, from its past subscriptions on, says that it is split. */
static bool is_split(struct cursor in)
{
    char owner[GROUP_NAME_MAX + 1];
    bool has_past = cursor_get32(&in) != 0;
    get_name(&in, owner);
    const uint8_t *split = cursor_get_bytes(&in, 1);
    return !has_past && !in.failed && split != NULL && *split == 1;
}

/* Remove all members, and make the group server-driven. */
static void group_reset(struct consumer_group *group)
{
    while (group->member_count > 0) {
        remove_member(group, group->members[group->member_count - 1]);
    }

    group_classic_end(group);
    group->kind = GROUP_SERVER_DRIVEN;
    group->moving = 0;
}

static int read_classic(const struct group_table *table, struct consumer_group *group,
                        const char *protocol_type, struct cursor *value, struct sti_err *err)
{
    int32_t epoch = group->epoch;

    group_reset(group);
    group->split = true; /* past subscriptions keep their own record */

    int rc = group_classic_decode(table, group, protocol_type, value, &epoch, err);
    if (rc != STI_OK) {
        group_reset(group);
    }

    set_loaded(group, epoch);
    return rc;
}

/* Read the end of the record of a split group, which tells if it is a queue group. */
static int read_queue_mark(struct consumer_group *group, struct cursor *value, struct sti_err *err)
{
    (void)cursor_get8(value); /* split */
    if (value->left == 0) {
        return STI_OK;
    }

    uint8_t mark = cursor_get8(value);
    if (mark != QUEUE_EMPTY && mark != QUEUE_HAS_WORKERS) {
        return malformed(err, "the kind of a group");
    }

    group_reset(group);
    group->kind = GROUP_QUEUE;
    group->has_workers = mark == QUEUE_HAS_WORKERS;
    return STI_OK;
}

/* Read the record of a server-driven group, or of a queue group. */
static int read_server_driven(struct group_table *table, struct consumer_group *group,
                              struct cursor *value, struct sti_err *err)
{
    char ignored[GROUP_NAME_MAX + 1];
    if (group->kind != GROUP_SERVER_DRIVEN) {
        group_reset(group);
    }

    int32_t epoch = (int32_t)cursor_get32(value);
    get_name(value, ignored);
    get_name(value, ignored);
    int64_t active_ms = (int64_t)cursor_get64(value), count = (int32_t)cursor_get32(value);
    bool was_split = group->split;

    group->split = count == 0 && is_split(*value);
    for (uint32_t i = group->member_count; i > 0 && !(was_split && group->split); i--) {
        if (!group->split || group->members[i - 1]->embedded) {
            remove_member(group, group->members[i - 1]);
        }
    }

    if (!group->split) {
        past_clear(group); /* the record lists all subscriptions to keep */
    }

    int rc = value->failed || epoch < 0 || count < 0 ? malformed(err, "a group") : STI_OK;
    for (int64_t i = 0; rc == STI_OK && i < count; i++) {
        rc = read_member(table, group, value, err);
    }

    if (rc == STI_OK) {
        rc = read_past(table, group, value, err);
    }

    if (rc == STI_OK) {
        struct pool_account *payer = get_owner(table, value);
        group_charge_retained(&group->charge, payer, group->charge.bytes);
        pool_close(payer);
        rc = group->split ? read_queue_mark(group, value, err) : STI_OK;
    }

    while (rc != STI_OK && group->member_count > 0) { /* the members must join again */
        remove_member(group, group->members[0]);
    }

    set_loaded(group, rc == STI_OK || epoch > group->epoch ? epoch : group->epoch);
    group->active_ms = MAX(group->active_ms, active_ms);
    return rc;
}

const char *const group_assignor_names[GROUP_ASSIGNOR_NAMED] = {"", "uniform", "range"};

/* Read the end of a member's record, which only Kafka members have. */
static void read_kafka_member(struct group_member *member, struct cursor *value)
{
    char rack[GROUP_NAME_MAX + 1];

    member->kafka = value->left > 0;
    const uint8_t *flags = cursor_get_bytes(value, 2);
    member->paused = flags != NULL && flags[0] != 0;
    get_name(value, rack);
    group_set_rack(member, rack);

    char name[GROUP_NAME_MAX + 1] = "";
    uint8_t number = flags != NULL ? flags[1] : 0;
    if (number == GROUP_ASSIGNOR_NAMED) {
        get_name(value, name);
    }
    (void)snprintf(member->assignor, sizeof member->assignor, "%.*s", GROUP_ASSIGNOR_MAX,
                   number < GROUP_ASSIGNOR_NAMED ? group_assignor_names[number] : name);
}

/* Read what follows in the record of a classic member. Any other record ends before it. */
static int read_protocols(struct group_member *member, struct cursor *value, struct sti_err *err)
{
    char names[STI_CLASSIC_PROTOCOLS_MAX][GROUP_NAME_MAX + 1];
    struct sti_classic_entry entries[STI_CLASSIC_PROTOCOLS_MAX];
    const struct sti_classic_entry *protocols[STI_CLASSIC_PROTOCOLS_MAX];

    group_classic_member_end(member);
    if (value->failed || value->left == 0) {
        return STI_OK;
    }

    uint16_t version = cursor_get16(value);
    uint32_t count = cursor_get8(value);
    for (uint32_t i = 0; i < MIN(count, STI_CLASSIC_PROTOCOLS_MAX); i++) {
        get_name(value, names[i]);
        entries[i] = (struct sti_classic_entry){.name = names[i]};
        protocols[i] = &entries[i];
    }

    if (value->failed || count == 0 || count > STI_CLASSIC_PROTOCOLS_MAX) {
        return malformed(err, "the protocols of a member");
    }

    group_mixed_set_protocols(member, protocols, count);
    member->classic->version = version;
    return STI_OK;
}

static int read_group(struct group_table *table, const char *name, struct cursor *value,
                      struct sti_err *err)
{
    char protocol[GROUP_NAME_MAX + 1];
    struct consumer_group *group = group_find(table, name);

    /* A record without a value is a tombstone. */
    if (value->at == NULL) {
        if (group != NULL) {
            group_drop(table, group);
        }
        return STI_OK;
    }

    int64_t version = (int16_t)cursor_get16(value);
    get_name(value, protocol);

    if (version != GROUP_VERSION) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "a group of version %lld", (long long)version);
    }
    if (value->failed) {
        return malformed(err, "a group");
    }

    struct pool_account *nobody = account_of(table, "");
    group = group_get(table, name, nobody);
    pool_close(nobody);

    if (strcmp(protocol, GROUP_SERVER_TYPE) == 0) {
        return read_server_driven(table, group, value, err);
    }
    return read_classic(table, group, protocol, value, err);
}

/* Read the own record of a member. @param member  the member with that key, or NULL */
static int read_split_member(const struct group_table *table, struct consumer_group *group,
                             struct group_member *member, const char *instance_id,
                             struct cursor *value, struct sti_err *err)
{
    char id[GROUP_NAME_MAX + 1], client_id[GROUP_NAME_MAX + 1], host[GROUP_NAME_MAX + 1];

    get_name(value, id);
    get_name(value, client_id);
    get_name(value, host);
    struct cursor subscription = get_block(value);

    const struct group_member *same = group_find_member(group, id);
    if (value->failed || id[0] == '\0' || (same != NULL && same != member)) {
        return malformed(err, "a member");
    }

    if (member == NULL) {
        member = group_add_member(group, id, instance_id, client_id, host);
    } else {
        group_rename_member(group, member, id, client_id, host);
    }

    member->embedded = false;
    read_kafka_member(member, value);

    int rc = read_subscription(table, group, member, subscription, err);
    if (rc == STI_OK) {
        rc = read_protocols(member, value, err);
    }
    if (rc != STI_OK) {
        remove_member(group, member);
    }
    return rc;
}

static int read_assigned(struct group_table *table, struct consumer_group *group,
                         struct group_member *member, struct cursor *value, struct sti_err *err)
{
    int64_t rebalance_ms = (int32_t)cursor_get32(value), session_ms = (int32_t)cursor_get32(value);
    struct cursor assignment = get_block(value);
    bool has_dropped = value->left > 0;

    release_loaded(group, member);
    member->dropped = has_dropped ? cursor_get64(value) : 0;
    member->dropped_epoch = has_dropped ? (int32_t)cursor_get32(value) : 0;
    member->rebalance_ms = (uint32_t)rebalance_ms;
    member->session_ms = (uint32_t)session_ms;

    struct group_classic_member *classic = member->classic;
    if (classic != NULL && value->left > 0) {
        classic->generation = (int32_t)(cursor_get32(value) & INT32_MAX);
        classic->synced_epoch = (int32_t)cursor_get32(value);
        classic->may_offer_more = classic->synced_epoch <= 0;
    }

    int rc = value->failed || rebalance_ms < 0 || session_ms < 0
                 ? malformed(err, "an assignment")
                 : read_assignment(table, group, member, assignment, err);
    member->release_epoch = 0;

    if (rc != STI_OK) {
        remove_member(group, member);
    }
    return rc;
}

/* Read a record of a member, of its assignment, or of the past subscriptions. */
static int read_part(struct group_table *table, const char *name, int64_t kind, struct cursor *key,
                     struct cursor *value, struct sti_err *err)
{
    char instance_id[GROUP_NAME_MAX + 1] = "", id[GROUP_NAME_MAX + 1] = "";
    bool gone = value->at == NULL;

    if (kind != KEY_PAST) {
        get_name(key, instance_id);
        get_name(key, id);
    }

    if (key->failed) {
        return malformed(err, "its key");
    }
    if (!gone && cursor_get16(value) != PART_VERSION) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "a part of a group in a newer version");
    }

    /* After a compaction, the record of the group and its owner may come later. */
    bool creates = !gone && kind != KEY_ASSIGNED;
    struct consumer_group *group = creates ? group_get(table, name, NULL) : group_find(table, name);
    if (group == NULL) {
        return STI_OK;
    }

    if (group->kind != GROUP_SERVER_DRIVEN && kind != KEY_PAST) {
        if (!creates) {
            return STI_OK; /* it is about a member from the time before the group got its kind */
        }
        group_reset(group);
    }

    struct group_member *member =
        id[0] == '\0' ? group_find_instance(group, instance_id) : group_find_member(group, id);
    int32_t epoch = group->epoch;
    int rc = STI_OK;

    if (kind == KEY_PAST) {
        past_clear(group);
        rc = gone ? STI_OK : read_past(table, group, value, err);
    } else if (kind == KEY_MEMBER && !gone) {
        rc = read_split_member(table, group, member, instance_id, value, err);
    } else if (member != NULL && gone) {
        remove_member(group, member);
    } else if (member != NULL) {
        rc = read_assigned(table, group, member, value, err);
    }

    set_loaded(group, epoch);
    return rc;
}

/* @param txn  as with read_offset */
static int read_any(struct group_table *table, const struct sti_record *record,
                    struct group_txn_offset *txn, struct sti_err *err)
{
    char name[GROUP_NAME_MAX + 1];
    struct cursor key = cursor_of_bytes(record->key, record->key_len);
    struct cursor value = cursor_of_bytes(record->value, record->value_len);

    if (record->key == NULL) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "a record without a key");
    }

    /* As in Kafka, the version of the key is the type of the record. */
    int64_t version = (int16_t)cursor_get16(&key);
    get_name(&key, name);

    bool is_part = version >= KEY_MEMBER && version <= KEY_PAST;
    bool is_known = is_part || version == KEY_SHELF || (version >= 0 && version <= KEY_GROUP);
    if (!is_known || (txn != NULL && version > KEY_OFFSET)) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "a record with a key of version %lld",
                           (long long)version);
    }
    if (key.failed || name[0] == '\0') {
        return malformed(err, "its key");
    }
    if (table->added >= MAX(table->kept / 8, (size_t)TRIM_PARTITIONS)) {
        trim(table);
    }

    if (is_part) {
        return read_part(table, name, version, &key, &value, err);
    }

    return version == KEY_GROUP ? read_group(table, name, &value, err)
                                : read_offset(table, name, version == KEY_SHELF, &key, &value,
                                              record->offset, txn, err);
}

int group_read_record(struct group_table *table, const struct sti_record *record,
                      struct sti_err *err)
{
    return read_any(table, record, NULL, err);
}

int group_read_txn_offset(struct group_table *table, const struct sti_record *record,
                          struct group_txn_offset *out, struct sti_err *err)
{
    out->group = NULL;
    return read_any(table, record, out, err);
}

/* Drop the metadata of consumers from a topic of a queue group. Only a corrupt log leaves any. */
static void keep_queue_states(struct group_topic *topic)
{
    for (int32_t i = 0; i < topic->count; i++) {
        struct group_partition *p = &topic->partitions[i];
        if (p->metadata != NULL && !group_queue_is_valid(p->metadata, p->metadata_len, p->offset)) {
            const struct sti_group_row entry = {.offset = p->offset, .last_epoch = p->last_epoch};
            group_set_offset(p, &entry, p->stored_at);
            group_charge_metadata(p, NULL);
        }
    }
}

/* Drop a shelf that the state of its partition does not name. */
static void keep_named_shelf(struct group_partition *p)
{
    const struct sti_group_row entry = {.metadata = p->metadata, .metadata_len = p->metadata_len};
    if (!p->has_shelf) {
        return;
    }

    const struct group_queue_record record = group_queue_record_of(&entry);
    if (!group_queue_has_shelf(p, &record)) {
        group_queue_set_shelf(p, NULL, 0);
    }
    group_charge_metadata(p, p->charge.account);
}

int group_read_end(struct group_table *table, struct sti_err *err)
{
    trim(table);
    GROUP_FOR_EACH (group, table) {
        for (uint32_t t = 0; t < group->topic_count; t++) {
            if (!group_topic_fill(group->topics[t])) {
                return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
            }
            if (group->kind == GROUP_QUEUE) {
                keep_queue_states(group->topics[t]);
            }
            for (int32_t i = 0; group->has_shelves && i < group->topics[t]->count; i++) {
                keep_named_shelf(&group->topics[t]->partitions[i]);
            }
        }
    }
    return STI_OK;
}
