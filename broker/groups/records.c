/* records.c -- encodes and decodes the records of the offsets topic. records.h has the layout. */
#include "broker/groups/records.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "lib/base/buffer.h"
#include "lib/base/cursor.h"
#include "lib/base/encoding.h"

#define PROTOCOL "streamit"

enum {
    KEY_OFFSET = 1,
    KEY_GROUP = 2,
    OFFSET_VERSION = 4,
    GROUP_VERSION = 3,
    DATA_VERSION = 1,
    PARTITIONS_MAX = 1000000 /* default limit on partition numbers */
};

/* ---- writing ------------------------------------------------------------------------------- */

/* Write a string with a 16-bit length. NULL becomes a null string. */
static void put_text(struct buffer *out, const char *text)
{
    size_t len = text == NULL ? 0 : strlen(text);
    buffer_put16(out, text == NULL ? UINT16_MAX : (uint16_t)len);
    buffer_put(out, text, len);
}

/* Reserve a 32-bit length, which block_end fills in. @return the position after the length */
static size_t block_begin(struct buffer *out)
{
    buffer_put32(out, 0);
    return out->len;
}

static void block_end(struct buffer *out, size_t from)
{
    if (!out->failed) {
        store_be32(out->data + from - 4, (uint32_t)(out->len - from));
    }
}

static int append_record(struct sti_batch_builder *builder, struct buffer *key,
                         struct buffer *value, int64_t now_ms, struct sti_err *err)
{
    int rc = key->failed || value->failed
                 ? sti_err_set(err, STI_E_NO_MEMORY, "out of memory")
                 : sti_batch_builder_append(builder, now_ms, key->data, key->len, value->data,
                                            value->len, NULL, 0, err);
    free(key->data);
    free(value->data);
    return rc;
}

int grp_write_offset(struct sti_batch_builder *builder, const char *group,
                     const struct sti_group_row *row, int64_t now_ms, struct sti_err *err)
{
    const char *metadata = row->metadata == NULL ? "" : row->metadata;
    struct buffer key = {.len = 0}, value = {.len = 0};
    buffer_put16(&key, KEY_OFFSET);
    put_text(&key, group);
    put_text(&key, row->topic);
    buffer_put32(&key, (uint32_t)row->partition);
    if (row->offset >= 0) {
        buffer_put16(&value, OFFSET_VERSION);
        buffer_put64(&value, (uint64_t)row->offset);
        buffer_put32(&value, (uint32_t)row->last_epoch);
        buffer_put_uvarint(&value, strlen(metadata) + 1);
        buffer_put(&value, metadata, strlen(metadata));
        buffer_put64(&value, (uint64_t)now_ms);
        buffer_put_uvarint(&value, 1);
        buffer_put_uvarint(&value, 0);
        buffer_put_uvarint(&value, sizeof row->topic_id);
        buffer_put(&value, row->topic_id, sizeof row->topic_id);
    }
    return append_record(builder, &key, &value, now_ms, err);
}

static void put_subscription(struct buffer *out, const struct grp_subscription *subscription)
{
    size_t from = block_begin(out);
    buffer_put16(out, 0);
    buffer_put32(out, subscription->topic_count);
    for (uint32_t i = 0; i < subscription->topic_count; i++) {
        put_text(out, subscription->topics[i]);
    }
    buffer_put32(out, 8);
    buffer_put64(out, subscription->since_index);
    block_end(out, from);
}

/* Write the numbers of a member's partitions in a topic, or else their epochs. With `out` NULL,
 * write nothing. @return the number of these partitions */
static int32_t put_partitions(struct buffer *out, const struct grp_topic *topic,
                              const struct grp_member *member, bool numbers)
{
    int32_t count = 0;
    for (int32_t i = 0; i < topic->count; i++) {
        const struct grp_partition *p = &topic->partitions[i];
        if (p->assignee != member) {
            continue;
        }
        count++;
        if (out != NULL && numbers) {
            buffer_put32(out, (uint32_t)i);
        } else if (out != NULL) {
            buffer_put32(out, (uint32_t)p->assign_epoch);
            buffer_put32(out, (uint32_t)p->revoke_epoch);
        }
    }
    return count;
}

static void put_assignment(struct buffer *out, const struct grp_group *group,
                           const struct grp_member *member)
{
    size_t from = block_begin(out);
    int32_t topics = 0;
    buffer_put16(out, 0);
    for (uint32_t t = 0; t < group->topic_count; t++) {
        topics += put_partitions(NULL, group->topics[t], member, true) > 0;
    }
    buffer_put32(out, (uint32_t)topics);
    for (uint32_t t = 0; t < group->topic_count; t++) {
        int32_t count = put_partitions(NULL, group->topics[t], member, true);
        if (count > 0) {
            put_text(out, group->topics[t]->name);
            buffer_put32(out, (uint32_t)count);
            (void)put_partitions(out, group->topics[t], member, true);
        }
    }
    size_t data = block_begin(out);
    buffer_put16(out, DATA_VERSION);
    buffer_put32(out, (uint32_t)member->epoch);
    for (uint32_t t = 0; t < group->topic_count; t++) {
        if (put_partitions(NULL, group->topics[t], member, true) > 0) {
            buffer_put(out, group->topics[t]->id, sizeof group->topics[t]->id);
            (void)put_partitions(out, group->topics[t], member, false);
        }
    }
    block_end(out, data);
    block_end(out, from);
}

int grp_write_tombstone(struct sti_batch_builder *builder, const char *group, int64_t now_ms,
                        struct sti_err *err)
{
    struct buffer key = {.len = 0}, value = {.len = 0};
    buffer_put16(&key, KEY_GROUP);
    put_text(&key, group);
    return append_record(builder, &key, &value, now_ms, err);
}

int grp_write_group(struct sti_batch_builder *builder, const struct grp_group *group,
                    int64_t now_ms, struct sti_err *err)
{
    struct buffer key = {.len = 0}, value = {.len = 0};
    buffer_put16(&key, KEY_GROUP);
    put_text(&key, group->name);
    buffer_put16(&value, GROUP_VERSION);
    put_text(&value, PROTOCOL);
    buffer_put32(&value, (uint32_t)group->epoch);
    put_text(&value, NULL);
    put_text(&value, NULL);
    buffer_put64(&value, (uint64_t)group->active_ms);
    buffer_put32(&value, group->member_count);
    for (uint32_t i = 0; i < group->member_count; i++) {
        const struct grp_member *member = group->members[i];
        put_text(&value, member->id);
        put_text(&value, member->instance_id[0] == '\0' ? NULL : member->instance_id);
        put_text(&value, member->client_id);
        put_text(&value, member->host);
        buffer_put32(&value, member->rebalance_ms);
        buffer_put32(&value, member->session_ms);
        put_subscription(&value, member->subscription);
        put_assignment(&value, group, member);
    }
    uint32_t past = 0;
    for (const struct grp_subscription *s = group->subscriptions; s != NULL; s = s->next) {
        past += s->members == 0;
    }
    buffer_put32(&value, past);
    for (const struct grp_subscription *s = group->subscriptions; s != NULL; s = s->next) {
        if (s->members == 0) {
            put_subscription(&value, s);
        }
    }
    return append_record(builder, &key, &value, now_ms, err);
}

/* ---- reading ------------------------------------------------------------------------------- */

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

/* Copy a string of `len` bytes. A negative length marks a null string, which reads as "". */
static void get_text(struct cursor *in, int64_t len, char *text, size_t room)
{
    const uint8_t *at = len <= 0 ? NULL : cursor_get_bytes(in, (size_t)len);
    text[0] = '\0';
    if (at != NULL && ((size_t)len >= room || memchr(at, 0, (size_t)len) != NULL)) {
        in->failed = true;
    } else if (at != NULL) {
        memcpy(text, at, (size_t)len);
        text[len] = '\0';
    }
}

static void get_name(struct cursor *in, char name[GRP_NAME_MAX + 1])
{
    get_text(in, (int16_t)cursor_get16(in), name, GRP_NAME_MAX + 1);
}

/* Read a 32-bit length, and return a cursor over that many bytes. */
static struct cursor get_block(struct cursor *in)
{
    int32_t len = (int32_t)cursor_get32(in);
    return cursor_split(in, len < 0 ? 0 : (uint64_t)len);
}

static int malformed(struct sti_err *err, const char *what)
{
    return sti_err_set(err, STI_E_CORRUPT_BATCH, "a record of a consumer group is malformed: %s",
                       what);
}

static bool is_partition(const struct grp_table *table, int32_t i)
{
    return i >= 0 && i < (table->partitions_max == 0 ? PARTITIONS_MAX : table->partitions_max);
}

/* Find or create a topic with at least `count` partitions. A topic with another id is replaced. */
static struct grp_topic *topic_of(struct grp_group *group, const char *name, const uint8_t id[16],
                                  int32_t count)
{
    static const uint8_t any[16];
    struct grp_topic *topic = grp_find_topic(group, name);
    if (topic != NULL && memcmp(id, any, sizeof any) != 0 &&
        memcmp(topic->id, id, sizeof topic->id) != 0) {
        if (memcmp(topic->id, any, sizeof any) == 0) {
            memcpy(topic->id, id, sizeof topic->id);
        } else {
            grp_topic_drop(group, topic);
        }
    }
    return grp_topic_put(group, name, id, count);
}

static int read_offset(struct grp_table *table, const char *name, struct cursor *key,
                       struct cursor *value, struct sti_err *err)
{
    char topic_name[GRP_NAME_MAX + 1], metadata[INT16_MAX + 1];
    uint8_t id[16] = {0};
    get_name(key, topic_name);
    int32_t i = (int32_t)cursor_get32(key);
    bool gone = value->at == NULL;
    int64_t version = gone ? 0 : (int16_t)cursor_get16(value);
    if (version > OFFSET_VERSION) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "an offset of version %lld", (long long)version);
    }
    int64_t offset = gone ? -1 : (int64_t)cursor_get64(value);
    int32_t last_epoch = version >= 3 ? (int32_t)cursor_get32(value) : -1;
    int64_t len = gone           ? 0
                  : version >= 4 ? (int64_t)get_varint(value) - 1
                                 : (int16_t)cursor_get16(value);
    get_text(value, len, metadata, sizeof metadata);
    int64_t commit_ms = gone ? 0 : (int64_t)cursor_get64(value);
    for (uint32_t tags = version >= 4 ? get_varint(value) : 0; tags > 0 && !value->failed; tags--) {
        uint32_t tag = get_varint(value), size = get_varint(value);
        const uint8_t *at = cursor_get_bytes(value, size);
        if (at != NULL && tag == 0 && size == sizeof id) {
            memcpy(id, at, sizeof id);
        }
    }
    if (key->failed || (value->failed && !gone) || !is_partition(table, i) || offset < -1) {
        return malformed(err, "an offset");
    }
    struct grp_group *group = gone ? grp_find(table, name) : grp_get(table, name);
    struct grp_topic *topic = group == NULL ? NULL
                              : gone        ? grp_find_topic(group, topic_name)
                                            : topic_of(group, topic_name, id, i + 1);
    if (topic == NULL || i >= topic->count) {
        return gone ? STI_OK : sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    struct grp_partition *p = &topic->partitions[i];
    grp_set_metadata(group, p, metadata);
    p->offset = offset;
    p->last_epoch = last_epoch;
    topic->used_ms = MAX(topic->used_ms, commit_ms);
    group->active_ms = MAX(group->active_ms, commit_ms);
    return STI_OK;
}

/* Read the assignment of a member: its partitions, and their epochs from the user data. */
static int read_assignment(const struct grp_table *table, struct grp_group *group,
                           struct grp_member *member, struct cursor in, struct sti_err *err)
{
    char name[GRP_NAME_MAX + 1];
    (void)cursor_get16(&in);
    struct cursor topics = in;
    int64_t count = (int32_t)cursor_get32(&in);
    for (int64_t t = 0; t < count && !in.failed; t++) { /* skip to the user data */
        get_name(&in, name);
        int64_t partitions = (int32_t)cursor_get32(&in);
        (void)cursor_get_bytes(&in, partitions < 0 ? SIZE_MAX : (size_t)partitions * 4);
    }
    struct cursor data = get_block(&in);
    if ((int16_t)cursor_get16(&data) != DATA_VERSION) {
        return malformed(err, "an assignment");
    }
    member->epoch = member->notified_epoch = (int32_t)cursor_get32(&data);
    count = (int32_t)cursor_get32(&topics);
    for (int64_t t = 0; t < count && !data.failed; t++) {
        get_name(&topics, name);
        const uint8_t *id = cursor_get_bytes(&data, 16);
        for (int64_t left = (int32_t)cursor_get32(&topics);
             left > 0 && !topics.failed && id != NULL; left--) {
            int32_t i = (int32_t)cursor_get32(&topics);
            int32_t since = (int32_t)cursor_get32(&data), taken = (int32_t)cursor_get32(&data);
            if (!is_partition(table, i) || data.failed) {
                return malformed(err, "an assignment");
            }
            struct grp_topic *topic = topic_of(group, name, id, i + 1);
            if (topic == NULL) {
                return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
            }
            struct grp_partition *p = &topic->partitions[i];
            if (p->assignee != NULL) {
                return malformed(err, "two members read the same partition");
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
static int read_subscription(struct grp_group *group, struct grp_member *member, struct cursor in,
                             struct sti_err *err)
{
    char name[GRP_NAME_MAX + 1];
    (void)cursor_get16(&in);
    int64_t count = (int32_t)cursor_get32(&in);
    if (in.failed || count < 0 || (uint64_t)count > in.left) {
        return malformed(err, "a subscription");
    }
    char **topics = calloc((size_t)count + 1, sizeof(*topics));
    bool ok = topics != NULL;
    for (int64_t i = 0; ok && i < count; i++) {
        get_name(&in, name);
        ok = (topics[i] = strdup(name)) != NULL;
    }
    struct cursor data = get_block(&in);
    struct grp_subscription *subscription =
        ok && !in.failed
            ? grp_subscribe(group, member, (const char *const *)topics, (uint32_t)count)
            : NULL;
    if (subscription != NULL && subscription->since_index == 0) {
        subscription->since_index = cursor_get64(&data);
    }
    for (int64_t i = 0; topics != NULL && i < count; i++) {
        free(topics[i]);
    }
    free(topics);
    return in.failed              ? malformed(err, "a subscription")
           : subscription == NULL ? sti_err_set(err, STI_E_NO_MEMORY, "out of memory")
                                  : STI_OK;
}

static int read_member(const struct grp_table *table, struct grp_group *group, struct cursor *in,
                       struct sti_err *err)
{
    char id[GRP_NAME_MAX + 1], instance_id[GRP_NAME_MAX + 1], client_id[GRP_NAME_MAX + 1],
        host[GRP_NAME_MAX + 1];
    get_name(in, id);
    get_name(in, instance_id);
    get_name(in, client_id);
    get_name(in, host);
    int64_t rebalance_ms = (int32_t)cursor_get32(in), session_ms = (int32_t)cursor_get32(in);
    struct cursor subscription = get_block(in), assignment = get_block(in);
    if (in->failed || id[0] == '\0' || rebalance_ms < 0 || session_ms < 0 ||
        grp_find_member(group, id) != NULL) {
        return malformed(err, "a member");
    }
    struct grp_member *member = grp_add_member(group, id, instance_id, client_id, host);
    if (member == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    member->rebalance_ms = (uint32_t)rebalance_ms;
    member->session_ms = (uint32_t)session_ms;
    int rc = read_subscription(group, member, subscription, err);
    return rc == STI_OK ? read_assignment(table, group, member, assignment, err) : rc;
}

static int read_group(struct grp_table *table, const char *name, struct cursor *value,
                      struct sti_err *err)
{
    char protocol[GRP_NAME_MAX + 1], ignored[GRP_NAME_MAX + 1];
    struct grp_group *group = grp_find(table, name);
    if (value->at == NULL) {
        if (group != NULL) {
            grp_drop(table, group);
        }
        return STI_OK;
    }
    int64_t version = (int16_t)cursor_get16(value);
    get_name(value, protocol);
    if (version != GROUP_VERSION || strcmp(protocol, PROTOCOL) != 0) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "a group of protocol \"%.40s\", version %lld",
                           protocol, (long long)version);
    }
    int32_t epoch = (int32_t)cursor_get32(value);
    get_name(value, ignored);
    get_name(value, ignored);
    int64_t active_ms = (int64_t)cursor_get64(value), count = (int32_t)cursor_get32(value);
    group = grp_get(table, name);
    if (group == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    while (group->member_count > 0) {
        grp_remove_member(group, group->members[0]);
    }
    for (struct grp_subscription *s = group->subscriptions; s != NULL; s = s->next) {
        s->since_index = 0; /* the record lists all subscriptions to keep */
    }
    grp_subscriptions_trim(group);
    int rc = value->failed || epoch < 0 || count < 0 ? malformed(err, "a group") : STI_OK;
    for (int64_t i = 0; rc == STI_OK && i < count; i++) {
        rc = read_member(table, group, value, err);
    }
    for (int64_t left = rc == STI_OK ? (int32_t)cursor_get32(value) : 0; rc == STI_OK && left > 0;
         left--) {
        rc = read_subscription(group, NULL, get_block(value), err);
    }
    grp_subscriptions_trim(group);
    while (rc != STI_OK && group->member_count > 0) { /* the members must join again */
        grp_remove_member(group, group->members[0]);
    }
    if (rc == STI_OK || epoch > group->epoch) {
        group->epoch = epoch;
    }
    group->stored_epoch = group->epoch;
    group->active_ms = MAX(group->active_ms, active_ms);
    return rc;
}

int grp_read_record(struct grp_table *table, const struct sti_record *record, struct sti_err *err)
{
    char name[GRP_NAME_MAX + 1];
    struct cursor key = cursor_of_bytes(record->key, record->key_len);
    struct cursor value = cursor_of_bytes(record->value, record->value_len);
    if (record->key == NULL) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "a record without a key");
    }
    int64_t version = (int16_t)cursor_get16(&key);
    get_name(&key, name);
    if (version < 0 || version > KEY_GROUP) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "a record with a key of version %lld",
                           (long long)version);
    }
    if (key.failed || name[0] == '\0') {
        return malformed(err, "its key");
    }
    return version == KEY_GROUP ? read_group(table, name, &value, err)
                                : read_offset(table, name, &key, &value, err);
}
