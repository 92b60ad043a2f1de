/* partitions.h -- what the requests that read and write partitions have in common. */
#ifndef STREAMIT_TRANSPORT_KAFKA_API_PARTITIONS_H
#define STREAMIT_TRANSPORT_KAFKA_API_PARTITIONS_H

#include "../request.h"

enum {
    KFK_LEADERS_MAX = 16, /* a client finds the addresses of further leaders with Metadata */
    KFK_ROW_TOPIC_MAX = 256
};

/* The partitions that a request has named so far. */
struct kfk_seen {
    struct kfk_seen_slot *slots; /* NULL if the request has only one partition */
    uint32_t mask;
    const char *topic; /* the current topic */
    const uint8_t *topic_id;
    uint64_t topic_hash;
};

struct kfk_seen_slot {
    const char *topic; /* NULL: the slot is free */
    const uint8_t *topic_id;
    int32_t partition;
    uint32_t row;
};

/* The most memory that struct kfk_seen needs for each partition. */
#define KFK_SEEN_BYTES (4 * sizeof(struct kfk_seen_slot))

/* The new leaders that a response names. */
struct kfk_leaders {
    uint32_t count;
    struct kfk_leader {
        int32_t node_id, port;
        const char *host;
    } nodes[KFK_LEADERS_MAX];
};

/* Return the name of a topic for its rows. The broker reads it once for each partition, so a name
 * that is far too long is cut. It stays invalid. The response must repeat the whole name. */
const char *kfk_row_topic(struct kfk_request *request, const char *name);

/* Prepare for `count` partitions. @return false if memory has run out */
bool kfk_seen_init(struct kfk_request *request, struct kfk_seen *seen, size_t count);
/* Begin the partitions of a topic. Both arguments are borrowed; `topic_id` may be NULL. */
void kfk_seen_topic(struct kfk_seen *seen, const char *topic, const uint8_t *topic_id);
/* Add a partition of the current topic. @return the `row` with which it was first added */
uint32_t kfk_seen_add(struct kfk_seen *seen, int32_t partition, uint32_t row);

/* Set the inputs of a row of Fetch. It is not zeroed, because most of its kilobyte is for results. */
void kfk_fetch_row_fill(struct sti_fetch_row *row, const struct kfk_fetch_request_topics *topic,
                        const char *name, const struct kfk_fetch_request_partitions *in);

/* Add the address of a node, unless it is listed or unknown. */
void kfk_leaders_add(struct kfk_request *request, struct kfk_leaders *leaders, int32_t node_id);

/* kfk_error for a partition whose topic may have been named by its id. */
int16_t kfk_partition_error(int status, enum kfk_context context, bool by_id);

/* Repeat a call that the broker has refused because too many are in flight. The connection is not
 * read meanwhile.
 * @param pause_ms  0 at first; it doubles with each refusal
 * @param rows      how many rows the broker reads before it refuses. More rows mean longer pauses */
void kfk_retry(struct kfk_request *request, uint32_t *pause_ms, uint32_t rows,
               void (*step)(struct kfk_request *request));

#endif /* STREAMIT_TRANSPORT_KAFKA_API_PARTITIONS_H */
