/* producer_topic.c -- the topic handles of a producer, and their partitions. */
#include "producer.h"

#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

/* Add partitions until there are `count`. Returns false if memory runs out. */
static bool topic_grow(struct sti_producer_topic *topic, int32_t count)
{
    struct partition **grown = realloc(topic->parts, (size_t)count * sizeof(void *));
    if (grown == NULL) {
        return false;
    }

    topic->parts = grown;
    while (topic->count < count) {
        struct partition *part = calloc(1, sizeof *part);
        if (part == NULL) {
            return false;
        }

        part->topic = topic;
        part->index = topic->count;
        producer_partition_init(part);
        topic->parts[topic->count++] = part;
    }

    return true;
}

/* Start to use a topic with `count` partitions: the first one, or a new one with the same name. */
static void topic_begin(struct sti_producer_topic *topic, const uint8_t id[16], int32_t count)
{
    memcpy(topic->id, id, sizeof topic->id);
    topic->usable = count;
    topic->sticky = (int32_t)(client_now_us() % (uint64_t)count);

    for (int32_t i = 0; i < topic->count; i++) {
        topic->parts[i]->acked_end = 0; /* offsets start again, and that is no loss */
        topic->parts[i]->lost = false;
    }
}

void producer_topic_update(struct sti_producer_topic *topic)
{
    struct client_topic *known = topic->topic;

    pthread_mutex_lock(&known->mu);
    int32_t count = atomic_load(&known->count);
    atomic_store(&topic->message_bytes_max, known->message_bytes_max);

    if (count > 0 && (count <= topic->count || topic_grow(topic, count))) {
        if (topic->usable == 0 || memcmp(topic->id, known->id, sizeof topic->id) != 0) {
            topic_begin(topic, known->id, count);
        }

        topic->usable = MAX(topic->usable, count); /* a server may not know new partitions yet */
        topic->any_offline = false;

        for (int32_t i = 0; i < count; i++) {
            topic->parts[i]->offline = known->leaders[i].conn == NULL;
            topic->any_offline = topic->any_offline || topic->parts[i]->offline;
        }

        if (topic->parts[topic->sticky]->offline) {
            producer_sticky_move(topic);
        }
        topic->version = atomic_load(&known->version);
    }
    pthread_mutex_unlock(&known->mu);
}

void producer_topic_free(struct sti_producer_topic *topic)
{
    if (topic == NULL) {
        return;
    }

    for (int32_t i = 0; i < topic->count; i++) {
        free(topic->parts[i]);
    }

    free(topic->parts);
    free(topic);
}

static struct sti_producer_topic *topic_find(struct sti_producer *producer, const char *name)
{
    struct sti_producer_topic *topic = producer->topics;
    while (topic != NULL && strcmp(topic->topic->name, name) != 0) {
        topic = topic->next;
    }
    return topic;
}

int sti_producer_topic_open(struct sti_producer_topic **out, struct sti_producer *producer,
                            const char *name, struct sti_err *err)
{
    uint32_t timeout_ms = producer->config.delivery_timeout_ms;

    pthread_mutex_lock(&producer->mu);
    *out = topic_find(producer, name);
    pthread_mutex_unlock(&producer->mu);

    if (*out != NULL) {
        return STI_OK;
    }

    struct client_topic *known = client_topic_get(producer->client, name);
    if (known == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "producer: out of memory");
    }

    int rc = client_topic_refresh(known, client_due_us(timeout_ms), err);
    if (rc == STI_E_UNKNOWN_TOPIC &&
        client_topic_auto_create(known, client_due_us(timeout_ms), err) == STI_OK) {
        rc = client_topic_refresh(known, client_due_us(timeout_ms), err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    struct sti_producer_topic *topic = calloc(1, sizeof *topic);
    if (topic != NULL) {
        topic->producer = producer;
        topic->topic = known;
        producer_topic_update(topic);
    }

    if (topic == NULL || topic->usable == 0) {
        producer_topic_free(topic);
        return sti_err_set(err, STI_E_NO_MEMORY, "producer: out of memory");
    }

    pthread_mutex_lock(&producer->mu);
    *out = topic_find(producer, name); /* another thread may have been faster */
    if (*out == NULL) {
        *out = topic;
        topic->next = producer->topics;
        producer->topics = topic;
        topic = NULL;
    }
    pthread_mutex_unlock(&producer->mu);

    producer_topic_free(topic);
    return STI_OK;
}

int32_t sti_producer_topic_partitions(struct sti_producer_topic *topic)
{
    return atomic_load(&topic->topic->count);
}

uint64_t sti_producer_topic_message_bytes_max(struct sti_producer_topic *topic)
{
    return atomic_load(&topic->message_bytes_max);
}
