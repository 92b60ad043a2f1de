/* record_writer.c -- encodes the records of the offsets topic. records.h has the layout. */
#include "broker/groups/state/internal.h"

#include <stdlib.h>
#include <string.h>

#include "broker/groups/state/queue.h"
#include "lib/base/assert.h"
#include "lib/base/encoding.h"
#include "lib/base/xalloc.h"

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
    int rc;
    if (key->failed || value->failed) {
        rc = sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    } else {
        rc = sti_batch_builder_append(builder, now_ms, key->data, key->len, value->data, value->len,
                                      NULL, 0, err);
    }

    free(key->data);
    free(value->data);
    return rc;
}

static void put_tag(struct buffer *out, uint32_t tag, const void *data, size_t len)
{
    buffer_put_uvarint(out, tag);
    buffer_put_uvarint(out, len);
    buffer_put(out, data, len);
}

/* The length of the metadata of an entry, if that is the state of a queue; else 0. */
static size_t queue_state_len(const struct consumer_group *group, const struct sti_group_row *entry)
{
    return group != NULL && group->kind == GROUP_QUEUE ? group_metadata_len(entry) : 0;
}

static void put_offset_tags(struct buffer *out, const struct consumer_group *group,
                            const struct sti_group_row *entry, const struct group_charge *txn)
{
    const struct group_topic *topic = group == NULL ? NULL : group_find_topic(group, entry->topic);
    const char *owner = topic == NULL ? "" : group_charged_client(&topic->charge), *other = owner;

    if (txn != NULL) {
        other = group_charged_client(txn);
    } else if (topic != NULL && entry->partition < topic->count && group_metadata_len(entry) > 0) {
        other = group_charged_client(&topic->partitions[entry->partition].charge);
    }

    bool differs = strcmp(owner, other) != 0;
    size_t state_len = queue_state_len(group, entry);
    int32_t commit_epoch = group_entry_commit_epoch(entry);
    buffer_put_uvarint(out, 2u + differs + (state_len > 0) + (commit_epoch >= 0));
    put_tag(out, TAG_TOPIC_ID, entry->topic_id, sizeof entry->topic_id);
    put_tag(out, TAG_TOPIC_OWNER, owner, strlen(owner));

    if (differs) {
        put_tag(out, TAG_METADATA_OWNER, other, strlen(other));
    }
    if (state_len > 0) {
        put_tag(out, TAG_QUEUE_STATE, entry->metadata, state_len);
    }
    if (commit_epoch >= 0) {
        buffer_put_uvarint(out, TAG_COMMIT_EPOCH);
        buffer_put_uvarint(out, sizeof commit_epoch);
        buffer_put32(out, (uint32_t)commit_epoch);
    }
}

/* @param kind  KEY_OFFSET or KEY_SHELF */
static int write_partition(struct sti_batch_builder *builder, uint16_t kind, const char *name,
                           const struct consumer_group *group, const struct sti_group_row *entry,
                           const struct group_charge *txn, int64_t now_ms, struct sti_err *err)
{
    struct buffer key = {.len = 0}, value = {.len = 0};

    buffer_put16(&key, kind);
    put_text(&key, name);
    put_text(&key, entry->topic);
    buffer_put32(&key, (uint32_t)entry->partition);

    if (entry->offset >= 0) {
        size_t metadata_len = group_metadata_len(entry) - queue_state_len(group, entry);
        buffer_put16(&value, OFFSET_VERSION);
        buffer_put64(&value, (uint64_t)entry->offset);
        buffer_put32(&value, (uint32_t)entry->last_epoch);
        buffer_put_uvarint(&value, metadata_len + 1);
        buffer_put(&value, entry->metadata, metadata_len);
        buffer_put64(&value, (uint64_t)now_ms);
        put_offset_tags(&value, group, entry, txn);
    }

    return append_record(builder, &key, &value, now_ms, err);
}

/* Write the offset of a queue group, and its shelf or the tombstone of that if it changes. */
static int write_queue(struct sti_batch_builder *builder, const char *name,
                       const struct consumer_group *group, const struct sti_group_row *entry,
                       int64_t now_ms, struct sti_err *err)
{
    const struct group_queue_record record = group_queue_record_of(entry);
    const struct group_partition *p =
        group_find_partition(group, entry->topic, entry->topic_id, entry->partition);
    struct sti_group_row state = {.topic = entry->topic,
                                  .partition = entry->partition,
                                  .offset = entry->offset,
                                  .last_epoch = entry->last_epoch,
                                  .metadata = entry->metadata,
                                  .metadata_len =
                                      (uint32_t)(group_metadata_len(entry) - record.shelf_len)};
    memcpy(state.topic_id, entry->topic_id, sizeof state.topic_id);

    struct sti_group_row shelf = state;
    bool had_shelf = state.metadata_len == 0 || (p != NULL && p->has_shelf);
    int rc = STI_OK;

    shelf.offset = record.shelf_len > 0 ? record.state.end : -1;
    if (record.shelf_len > 0) {
        shelf.metadata += state.metadata_len;
        shelf.metadata_len = (uint32_t)record.shelf_len;
    }
    if (record.shelf_len > 0 || (record.state.shelf_id == 0 && had_shelf)) {
        rc = write_partition(builder, KEY_SHELF, name, group, &shelf, NULL, now_ms, err);
    }

    group_entry_set_commit_epoch(&state, group_entry_commit_epoch(entry));
    return rc == STI_OK
               ? write_partition(builder, KEY_OFFSET, name, group, &state, NULL, now_ms, err)
               : rc;
}

int group_write_offset(struct sti_batch_builder *builder, const char *name,
                       const struct consumer_group *group, const struct sti_group_row *entry,
                       const struct group_charge *txn, int64_t now_ms, struct sti_err *err)
{
    return group != NULL && group->kind == GROUP_QUEUE && group->has_shelves
               ? write_queue(builder, name, group, entry, now_ms, err)
               : write_partition(builder, KEY_OFFSET, name, group, entry, txn, now_ms, err);
}

static void put_subscription(struct buffer *out, const struct group_subscription *subscription,
                             const struct group_charge *charge)
{
    size_t from = block_begin(out);

    buffer_put16(out, 0);
    buffer_put32(out, subscription->topic_count);

    for (uint32_t i = 0; i < subscription->topic_count; i++) {
        put_text(out, subscription->topics[i]);
    }

    size_t data = block_begin(out);
    buffer_put64(out, subscription->since_index);
    put_text(out, group_charged_client(charge));
    block_end(out, data);
    block_end(out, from);
}

/* The assigned partitions of a group, sorted by member, topic and number. Those of the member with
 * index m are entries[first[m]] to entries[first[m + 1] - 1]. */
struct holdings {
    uint32_t *first;
    struct holding {
        const struct group_topic *topic;
        int32_t partition;
    } * entries;
};

/* Sort the partitions by counting. The caller frees both arrays. */
static void holdings_init(struct holdings *h, const struct consumer_group *group)
{
    h->first = xcalloc(group->member_count + 2u, sizeof *h->first);
    for (uint32_t t = 0; t < group->topic_count; t++) {
        for (int32_t i = 0; i < group->topics[t]->count; i++) {
            const struct group_member *member = group->topics[t]->partitions[i].assignee;
            if (member != NULL) {
                h->first[member->index + 2]++;
            }
        }
    }

    for (uint32_t m = 0; m < group->member_count; m++) {
        h->first[m + 2] += h->first[m + 1];
    }

    h->entries = xcalloc(h->first[group->member_count + 1] + 1u, sizeof *h->entries);
    for (uint32_t t = 0; t < group->topic_count; t++) {
        for (int32_t i = 0; i < group->topics[t]->count; i++) {
            const struct group_member *member = group->topics[t]->partitions[i].assignee;
            if (member != NULL) {
                h->entries[h->first[member->index + 1]++] = (struct holding){group->topics[t], i};
            }
        }
    }
}

static void put_assignment(struct buffer *out, const struct holdings *h,
                           const struct group_member *member)
{
    const struct holding *entries = h->entries + h->first[member->index];
    uint32_t count = h->first[member->index + 1] - h->first[member->index];
    size_t from = block_begin(out);

    uint32_t topics = 0;
    for (uint32_t i = 0; i < count; i++) {
        if (i == 0 || entries[i].topic != entries[i - 1].topic) {
            topics++;
        }
    }

    /* Version 0 of an assignment in Kafka's consumer protocol. */
    buffer_put16(out, 0);
    buffer_put32(out, topics);

    for (uint32_t i = 0, end = 0; i < count; i++) {
        if (i == end) {
            while (end < count && entries[end].topic == entries[i].topic) {
                end++;
            }
            put_text(out, entries[i].topic->name);
            buffer_put32(out, end - i);
        }
        buffer_put32(out, (uint32_t)entries[i].partition);
    }

    /* That format has no topic ids or epochs, so they go into its user data. */
    size_t data = block_begin(out);
    buffer_put16(out, DATA_VERSION);
    buffer_put32(out, (uint32_t)member->epoch);

    for (uint32_t i = 0; i < count; i++) {
        const struct group_partition *p = &entries[i].topic->partitions[entries[i].partition];
        if (i == 0 || entries[i].topic != entries[i - 1].topic) {
            buffer_put(out, entries[i].topic->id, sizeof entries[i].topic->id);
        }
        buffer_put32(out, (uint32_t)p->assign_epoch);
        buffer_put32(out, (uint32_t)p->revoke_epoch);
    }

    block_end(out, data);
    block_end(out, from);
}

/* The next coordinator of a queue group has no members. So it gets their newest subscriptions as
 * past ones, and skips no records of a topic that is created before they are back. */
static void put_past(struct buffer *out, const struct consumer_group *group)
{
    const struct group_subscription *s, *current[GROUP_PAST_MAX];
    uint32_t count = 0;
    for (s = group->subscriptions;
         group->kind == GROUP_QUEUE && s != NULL && count < GROUP_PAST_MAX; s = s->next) {
        if (!group_is_past(s) && s->len <= GROUP_PAST_LEN_MAX) {
            current[count++] = s;
        }
    }

    buffer_put32(out, group_past_count(group) + count);
    for (s = group->subscriptions; group_is_past(s); s = s->next) {
        put_subscription(out, s, &s->charge);
    }

    while (count > 0) {
        put_subscription(out, current[--count], &group->charge);
    }
}

/* Appends the records of one group. After an error it appends nothing more. */
struct writing {
    struct sti_batch_builder *builder;
    const struct consumer_group *group;
    int64_t now_ms;
    struct buffer value; /* of the next record; empty: a tombstone */
    int rc;
    struct sti_err *err;
};

/* Append a record with w->value, and empty that. @param member  NULL for the group's own keys */
static void write_part(struct writing *w, uint16_t kind, const struct group_member *member)
{
    struct buffer key = {.len = 0};

    if (w->rc == STI_OK) {
        buffer_put16(&key, kind);
        put_text(&key, w->group->name);
        if (member != NULL) {
            put_text(&key, member->instance_id);
            put_text(&key, member->instance_id[0] == '\0' ? member->id : "");
        }
        w->rc = append_record(w->builder, &key, &w->value, w->now_ms, w->err);
    } else {
        free(w->value.data);
    }
    w->value = (struct buffer){.len = 0};
}

static void write_removed(struct writing *w)
{
    for (const struct group_member *m = w->group->removed; m != NULL; m = m->next_removed) {
        write_part(w, KEY_MEMBER, m);
        write_part(w, KEY_ASSIGNED, m);
    }
}

int group_write_tombstone(struct sti_batch_builder *builder, const struct consumer_group *group,
                          int64_t now_ms, struct sti_err *err)
{
    struct writing w = {.builder = builder, .group = group, .now_ms = now_ms, .err = err};
    if (group->split) {
        write_removed(&w);
        write_part(&w, KEY_PAST, NULL);
    }

    write_part(&w, KEY_GROUP, NULL);
    return w.rc;
}

static void write_header(struct writing *w)
{
    const struct consumer_group *group = w->group;
    struct buffer *value = &w->value;

    buffer_put16(value, GROUP_VERSION);
    if (group->classic != NULL) {
        group_classic_encode(value, group);
        write_part(w, KEY_GROUP, NULL);
        return;
    }

    put_text(value, GROUP_SERVER_TYPE);
    buffer_put32(value, (uint32_t)group->epoch);
    put_text(value, NULL);
    put_text(value, NULL);
    buffer_put64(value, (uint64_t)group->active_ms);
    buffer_put32(value, 0); /* members and past subscriptions have their own records */
    buffer_put32(value, 0);
    put_text(value, group_charged_client(&group->charge));
    buffer_put8(value, 1); /* split */

    if (group->kind == GROUP_QUEUE) {
        buffer_put8(value, group->has_workers ? QUEUE_HAS_WORKERS : QUEUE_EMPTY);
    }
    write_part(w, KEY_GROUP, NULL);
}

static void put_kafka_member(struct buffer *out, const struct group_member *member)
{
    uint8_t number = 0;
    while (number < GROUP_ASSIGNOR_NAMED &&
           strcmp(member->assignor, group_assignor_names[number]) != 0) {
        number++;
    }

    buffer_put8(out, member->paused);
    buffer_put8(out, number);
    put_text(out, member->rack);

    /* Older releases ignore the name, and use their default. */
    if (number == GROUP_ASSIGNOR_NAMED) {
        put_text(out, member->assignor);
    }
}

static void put_protocols(struct buffer *out, const struct group_classic_member *member)
{
    buffer_put16(out, member->version);
    buffer_put8(out, (uint8_t)member->protocol_count);

    for (uint32_t i = 0; i < member->protocol_count; i++) {
        put_text(out, member->protocols[i].name);
    }
}

/* Append those records of a member that have changed. */
static void write_member(struct writing *w, const struct holdings *h,
                         const struct group_member *member)
{
    int32_t stored = w->group->stored_epoch;

    /* The subscription has its own record, so that a new assignment does not write it again. */
    if (member->join_epoch > stored) {
        buffer_put16(&w->value, PART_VERSION);
        put_text(&w->value, member->id);
        put_text(&w->value, member->client_id);
        put_text(&w->value, member->host);
        put_subscription(&w->value, member->subscription, &member->charge);

        if (member->kafka) {
            put_kafka_member(&w->value, member);
        }
        if (member->classic != NULL) {
            put_protocols(&w->value, member->classic);
        }
        write_part(w, KEY_MEMBER, member);
    }

    if (member->join_epoch > stored || member->epoch > stored || member->release_epoch > stored) {
        buffer_put16(&w->value, PART_VERSION);
        buffer_put32(&w->value, member->rebalance_ms);
        buffer_put32(&w->value, member->session_ms);
        put_assignment(&w->value, h, member);

        if (member->dropped != 0 || member->classic != NULL) {
            buffer_put64(&w->value, member->dropped);
            buffer_put32(&w->value, (uint32_t)member->dropped_epoch);
        }
        if (member->classic != NULL) {
            /* A new coordinator cannot tell whether the rules still hide the same topics. */
            const struct group_classic_member *classic = member->classic;
            int32_t synced_epoch = classic->has_hidden_topics ? -1 : classic->synced_epoch;
            buffer_put32(&w->value, (uint32_t)classic->generation);
            buffer_put32(&w->value, (uint32_t)synced_epoch);
        }
        write_part(w, KEY_ASSIGNED, member);
    }
}

/* Have all parts written if the group is new, or was loaded from a single record. */
static void split(struct consumer_group *group)
{
    for (uint32_t i = 0; group->kind == GROUP_SERVER_DRIVEN && i < group->member_count; i++) {
        group->members[i]->join_epoch = group->epoch;
    }
    group->past_epoch = group->epoch;
    group->split = true;
}

int group_write_group(struct sti_batch_builder *builder, struct consumer_group *group,
                      int64_t now_ms, struct sti_err *err)
{
    struct writing w = {.builder = builder, .group = group, .now_ms = now_ms, .err = err};
    struct holdings h;
    holdings_init(&h, group);

    if (!group->split) {
        STI_ASSERT(group->epoch > group->stored_epoch);
        split(group);
    }

    write_header(&w);
    write_removed(&w); /* first, because a static member may be back under the same key */

    for (uint32_t i = 0; group->kind == GROUP_SERVER_DRIVEN && i < group->member_count; i++) {
        write_member(&w, &h, group->members[i]);
    }

    if (group->past_epoch > group->stored_epoch) {
        buffer_put16(&w.value, PART_VERSION);
        put_past(&w.value, group);
        write_part(&w, KEY_PAST, NULL);
    }

    free(h.first);
    free(h.entries);
    return w.rc;
}
