/* table.c -- the table of topics by name. It is sharded, so that lookups share no lock.
 *
 * A topic has a slot for each partition. The slot is NULL if this node has no replica; the leader
 * is then read from the cluster state.
 *
 * A lookup holds the shard's lock for reading until it has taken a reference.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/partition/internal.h"
#include "lib/base/buffer.h"
#include "lib/base/hash.h"
#include "lib/base/siphash.h"

void broker_table_clear(struct broker *broker)
{
    for (int i = 0; i < BROKER_SHARDS; i++) {
        struct broker_table_shard *shard = &broker->partitions->table[i];
        while (shard->topics != NULL) {
            struct broker_topic *topic = shard->topics;
            shard->topics = topic->next;
            broker_topic_unref(topic);
        }
        memset((void *)shard->slots, 0, sizeof shard->slots);
    }
}

struct broker_table_shard *broker_shard_of(struct broker *broker, const char *name)
{
    return &broker->partitions->table[hash32_text(HASH32_INIT, name) % BROKER_SHARDS];
}

/* Return the link to the topic with this name. It is NULL if there is none.
 * @locks shard lock held */
static struct broker_topic **shard_find(struct broker_table_shard *shard, const char *name)
{
    size_t count = sizeof shard->slots / sizeof(struct broker_topic *);

    /* Clients choose the names. A keyed hash keeps them from filling one slot. */
    struct broker_topic **at = &shard->slots[siphash_slot(0, name, strlen(name)) % count];
    while (*at != NULL && strcmp((*at)->name, name) != 0) {
        at = &(*at)->slot_next;
    }
    return at;
}

int broker_lookup(struct broker *broker, const char *name, const uint8_t topic_id[16],
                  int32_t partition, struct broker_partition **out, struct sti_err *err)
{
    struct broker_table_shard *shard = broker_shard_of(broker, name);
    int32_t count = -1;

    *out = NULL;

    pthread_rwlock_rdlock(&shard->lock);
    struct broker_topic *topic = *shard_find(shard, name);
    if (topic != NULL && (broker_id_is_zero(topic_id) || memcmp(topic->id, topic_id, 16) == 0)) {
        count = topic->partition_count;
        if (partition >= 0 && partition < count) {
            *out = topic->partitions[partition];
        }
    }

    /* A reassigned replica keeps its slot while it is removed, but clients must go elsewhere. */
    if (*out != NULL && (*out)->leaving) {
        *out = NULL;
    } else if (*out != NULL) {
        broker_partition_ref(*out);
    }
    pthread_rwlock_unlock(&shard->lock);

    if (*out != NULL) {
        return STI_OK;
    }
    if (partition >= 0 && partition < count) {
        return sti_err_set(err, STI_E_NOT_LEADER, "%s-%d: this node has no replica", name,
                           partition);
    }
    if (topic == NULL) {
        return sti_err_set(err, STI_E_UNKNOWN_TOPIC, "topic %s does not exist", name);
    }
    if (count < 0) { /* the name matches, but the ID does not */
        return sti_err_set(err, STI_E_UNKNOWN_TOPIC, "topic %s was deleted and created again",
                           name);
    }

    return sti_err_set(err, STI_E_UNKNOWN_PARTITION,
                       "topic %s has %d partition%s; there is no partition %d", name, count,
                       count == 1 ? "" : "s", partition);
}

struct broker_topic *broker_topic_get(struct broker *broker, const char *name)
{
    struct broker_table_shard *shard = broker_shard_of(broker, name);

    pthread_rwlock_rdlock(&shard->lock);
    struct broker_topic *topic = *shard_find(shard, name);
    if (topic != NULL) {
        atomic_fetch_add_explicit(&topic->refs, 1, memory_order_relaxed);
    }
    pthread_rwlock_unlock(&shard->lock);
    return topic;
}

struct broker_partition *broker_partition_next(struct broker_topic *topic, int32_t *at)
{
    struct broker_table_shard *shard = broker_shard_of(topic->broker, topic->name);
    struct broker_partition *part = NULL;

    pthread_rwlock_rdlock(&shard->lock);
    while (part == NULL && *at < topic->partition_count) {
        part = topic->partitions[(*at)++];
    }

    if (part != NULL) {
        broker_partition_ref(part);
    }
    pthread_rwlock_unlock(&shard->lock);
    return part;
}

void broker_table_put(struct broker_topic *topic, int32_t partition, struct broker_partition *part)
{
    struct broker_table_shard *shard = broker_shard_of(topic->broker, topic->name);

    pthread_rwlock_wrlock(&shard->lock);
    struct broker_partition *old = topic->partitions[partition];
    topic->partitions[partition] = part;
    pthread_rwlock_unlock(&shard->lock);

    if (old != NULL) {
        broker_partition_unref(old);
    }
}

void broker_topic_unref(struct broker_topic *topic)
{
    if (topic == NULL) {
        return;
    }
    if (atomic_fetch_sub_explicit(&topic->refs, 1, memory_order_acq_rel) != 1) {
        return;
    }

    for (int32_t i = 0; i < topic->partition_count; i++) {
        if (topic->partitions[i] != NULL) {
            broker_partition_unref(topic->partitions[i]);
        }
    }

    free(topic->partitions);
    free(topic->name);
    free(topic);
}

void broker_table_add(struct broker *broker, struct broker_topic *topic)
{
    struct broker_table_shard *shard = broker_shard_of(broker, topic->name);

    pthread_rwlock_wrlock(&shard->lock);
    topic->next = shard->topics;
    shard->topics = topic;
    struct broker_topic **at = shard_find(shard, topic->name);
    topic->slot_next = *at;
    *at = topic;
    pthread_rwlock_unlock(&shard->lock);
}

void broker_table_remove(struct broker *broker, struct broker_topic *topic)
{
    struct broker_table_shard *shard = broker_shard_of(broker, topic->name);

    pthread_rwlock_wrlock(&shard->lock);
    for (struct broker_topic **at = &shard->topics; *at != NULL; at = &(*at)->next) {
        if (*at == topic) {
            *at = topic->next;
            break;
        }
    }

    for (struct broker_topic **at = shard_find(shard, topic->name); *at != NULL;
         at = &(*at)->slot_next) {
        if (*at == topic) {
            *at = topic->slot_next;
            break;
        }
    }
    pthread_rwlock_unlock(&shard->lock);
}

static int compare_names(const void *a, const void *b)
{
    const struct broker_topic *left = *(struct broker_topic *const *)a;
    const struct broker_topic *right = *(struct broker_topic *const *)b;
    return strcmp(left->name, right->name);
}

int64_t broker_table_all(struct broker *broker, struct broker_topic ***out)
{
    struct buffer all = {0};
    for (int i = 0; i < BROKER_SHARDS; i++) {
        struct broker_table_shard *shard = &broker->partitions->table[i];
        pthread_rwlock_rdlock(&shard->lock);
        for (struct broker_topic *topic = shard->topics; topic != NULL; topic = topic->next) {
            buffer_put(&all, (void *)&topic, sizeof(struct broker_topic *));
            if (!all.failed) {
                atomic_fetch_add_explicit(&topic->refs, 1, memory_order_relaxed);
            }
        }
        pthread_rwlock_unlock(&shard->lock);
    }

    size_t count = all.len / sizeof(struct broker_topic *);
    if (count > 0) {
        qsort(all.data, count, sizeof(struct broker_topic *), compare_names);
    }

    *out = (struct broker_topic **)(void *)all.data;
    return (int64_t)count;
}

void broker_table_visit(struct broker *broker,
                        void (*visit)(struct broker_partition *part, void *arg), void *arg)
{
    struct broker_topic **topics = NULL;
    int64_t count = broker_table_all(broker, &topics);
    for (int64_t i = 0; i < count; i++) {
        struct broker_table_shard *shard = broker_shard_of(broker, topics[i]->name);
        pthread_rwlock_rdlock(&shard->lock);
        for (int32_t p = 0; p < topics[i]->partition_count; p++) {
            if (topics[i]->partitions[p] != NULL) {
                visit(topics[i]->partitions[p], arg);
            }
        }
        pthread_rwlock_unlock(&shard->lock);
        broker_topic_unref(topics[i]);
    }

    free(topics);
}

void broker_table_hide(struct broker_topic *topic, struct broker_partition *part)
{
    struct broker_table_shard *shard = broker_shard_of(topic->broker, topic->name);
    pthread_rwlock_wrlock(&shard->lock);
    part->leaving = true;
    pthread_rwlock_unlock(&shard->lock);
}
