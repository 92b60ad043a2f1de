/* topic_limits.c -- checks the limits on topics and partitions, in total and for each client.
 *
 * The state machine makes this check, so nodes that propose at the same moment cannot exceed a
 * limit together. The rule is that of a pool (lib/limits/resource_pool.h). It is repeated here
 * because a verdict must stay the same in later releases.
 */
#include <string.h>

#include "broker/catalog/catalog.h"

enum { RESERVE_PART = 8, SMALL_PART = 16 };

/* Topics or partitions, as they would be after the change. */
struct room {
    const char *what;
    uint64_t total, per_client; /* 0: no limit */
    uint64_t used, owned;       /* by all, and by the owner */
};

static bool is_in_reserve(const struct room *room)
{
    return room->per_client != 0 && room->per_client < room->total &&
           room->used > room->total - room->total / RESERVE_PART;
}

/* False if the verdict is the same whatever the owner has. */
static bool depends_on_owner(const struct room *room)
{
    return (room->per_client != 0 && room->used > room->per_client) || is_in_reserve(room);
}

/* @param owner  how a refusal refers to the owner; "" if there is none */
static int room_check(const struct room *room, const char *name, const char *owner,
                      struct sti_err *err)
{
    bool has_owner = owner[0] != '\0';
    if (has_owner && room->per_client != 0 && room->owned > room->per_client) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "%.80s would exceed its share of %s (broker.%s_per_client_max = %llu)",
                           owner, room->what, room->what, (unsigned long long)room->per_client);
    }
    if (room->total != 0 && room->used > room->total) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "topic %s would exceed broker.%s_max = %llu", name, room->what,
                           (unsigned long long)room->total);
    }

    /* The reserve keeps a few large clients from locking out all others. */
    bool has_few = has_owner && room->owned <= room->per_client / SMALL_PART;
    if (is_in_reserve(room) && !has_few) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "topic %s: the last eighth of broker.%s_max = %llu is reserved for "
                           "clients that have few",
                           name, room->what, (unsigned long long)room->total);
    }

    return STI_OK;
}

int catalog_check_limits(const struct catalog_image *image, const struct catalog_limits *limits,
                         const char *name, const char *owner, uint32_t topics, uint32_t partitions,
                         struct sti_err *err)
{
    struct room of_topics = {.what = "topics",
                             .total = limits->topics,
                             .per_client = limits->topics_per_client,
                             .used = (uint64_t)image->topic_count + topics,
                             .owned = topics};
    struct room of_partitions = {.what = "partitions",
                                 .total = limits->partitions,
                                 .per_client = limits->partitions_per_client,
                                 .used = (uint64_t)image->partition_count + partitions,
                                 .owned = partitions};
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;

    /* Counting visits every topic, so it is done only if it can change the verdict. */
    bool counts =
        owner[0] != '\0' && (depends_on_owner(&of_topics) || depends_on_owner(&of_partitions));
    while (counts && (topic = catalog_next(image, &at)) != NULL) {
        if (strcmp(topic->owner, owner) == 0) {
            of_topics.owned++;
            of_partitions.owned += (uint64_t)topic->partition_count;
        }
    }

    if (topics == 0 && owner[0] != '\0') { /* another client may have sent the change */
        owner = "the owner of the topic";
    }

    /* A limit that was lowered does not refuse a change that adds nothing to it. */
    if (topics > 0) {
        int rc = room_check(&of_topics, name, owner, err);
        if (rc != STI_OK) {
            return rc;
        }
    }
    if (partitions > 0) {
        return room_check(&of_partitions, name, owner, err);
    }
    return STI_OK;
}
