/* watches.c -- the filters of each subscriber, and the topics that the node must read for them.
 *
 * The hub has a copy of the list of topics. When that changes, all subscribers get their new watches
 * at once. So one index of the cluster state tells for each of them which topics are later ones.
 */
#include "hub.h"

enum { RIGHTS_PER_TICK = 10000 }; /* that are checked again for wildcards: a few milliseconds */

/* ---- topics ---------------------------------------------------------------------------------- */

struct topic *mqtt_topic_by_id(const struct hub *hub, const uint8_t id[16])
{
    struct bytes *key = mqtt_index_find(&hub->topics_by_id, (struct bytes){id, 16});
    return key != NULL ? STI_CONTAINER_OF(key, struct topic, id_key) : NULL;
}

static void lanes_open(struct hub *hub, struct topic *topic, int32_t first, int64_t from)
{
    topic->lanes =
        sti_xrealloc(topic->lanes, (size_t)topic->partition_count * sizeof(struct lane *));
    for (int32_t partition = first; partition < topic->partition_count; partition++) {
        topic->lanes[partition] = mqtt_lane_new(hub, topic, partition, from);
    }
}

static void lanes_close(struct hub *hub, struct topic *topic)
{
    for (int32_t i = 0; topic->lanes != NULL && i < topic->partition_count; i++) {
        mqtt_lane_close(hub, topic->lanes[i]);
    }
    free(topic->lanes);
    topic->lanes = NULL;
}

void mqtt_watch_add(struct subscriber *subscriber, struct topic *topic)
{
    struct hub *hub = subscriber->hub;
    if (mqtt_index_find(&subscriber->watches, topic->key) != NULL) {
        return;
    }

    mqtt_index_add(&subscriber->watches, &topic->key);
    mqtt_budget_add(&hub->subscription_budget, subscriber_user(subscriber), sizeof(struct topic *));
    topic->watch_count++;
    if (topic->lanes == NULL) {
        lanes_open(hub, topic, 0, STI_FROM_END);
    }
}

static void watch_remove(struct subscriber *subscriber, struct topic *topic)
{
    mqtt_outbox_forget(subscriber, topic);
    mqtt_index_drop(&subscriber->watches, topic->key);
    mqtt_budget_add(&subscriber->hub->subscription_budget, subscriber_user(subscriber),
                    -(int64_t)sizeof(struct topic *));
    topic->watch_count--;
}

static void topic_free(struct hub *hub, struct topic *topic)
{
    struct subscriber *subscriber = LIST_FIRST(&hub->subscribers);

    for (; topic->watch_count > 0 && subscriber != NULL;
         subscriber = LIST_NEXT(subscriber, in_hub)) {
        if (mqtt_index_find(&subscriber->watches, topic->key) != NULL) {
            watch_remove(subscriber, topic);
        }
    }

    lanes_close(hub, topic);
    mqtt_index_drop(&hub->topics, topic->key);
    mqtt_index_drop(&hub->topics_by_id, topic->id_key);
    free(topic);
}

struct listing {
    struct hub *hub;
    uint64_t stamp;
    bool has_changed;
};

static void topic_list(void *arg, const struct sti_gateway_topic_info *info)
{
    struct listing *listing = arg;
    struct hub *hub = listing->hub;
    const struct bytes name = bytes_of(info->name);
    struct topic *topic = mqtt_index_find(&hub->topics, name);

    if (topic != NULL && memcmp(topic->id, info->id, sizeof topic->id) != 0) {
        topic_free(hub, topic);
        topic = NULL;
    }
    if (topic == NULL) {
        topic = sti_xcalloc(1, sizeof *topic + name.len + 1);
        topic->key = (struct bytes){memcpy(topic->name, name.data, name.len), name.len};
        topic->id_key =
            (struct bytes){memcpy(topic->id, info->id, sizeof topic->id), sizeof topic->id};
        topic->created_index = info->created_index;
        mqtt_index_add(&hub->topics, &topic->key);
        mqtt_index_add(&hub->topics_by_id, &topic->id_key);
        listing->has_changed = true;
    }

    /* A new partition has only new records. */
    int32_t first = topic->partition_count;
    topic->stamp = listing->stamp;
    if (info->partitions > first) {
        topic->partition_count = info->partitions;
        if (topic->lanes != NULL) {
            lanes_open(hub, topic, first, 0);
        }
    }
}

void mqtt_topics_refresh(struct hub *hub)
{
    struct listing listing = {.hub = hub, .stamp = ++hub->clock};
    struct subscriber *subscriber;

    uint64_t known_index = hub->known_index;
    hub->known_index =
        hub->gateway->list_topics(hub->gateway_self, known_index, topic_list, &listing);
    if (hub->known_index == known_index) {
        return;
    }

    for (size_t i = hub->topics.count; i > 0; i--) {
        struct topic *topic = mqtt_index_at(&hub->topics, i - 1);
        if (topic->stamp != listing.stamp) {
            topic_free(hub, topic);
            listing.has_changed = true; /* its names now belong to the fallback topic */
        }
    }

    if (listing.has_changed) {
        LIST_FOREACH(subscriber, &hub->subscribers, in_hub)
        {
            mqtt_watches_update(subscriber, known_index, 0);
        }
    }
}

static bool may_gain_topics(const struct subscriber *subscriber)
{
    return subscriber->wildcard_count > 0 &&
           subscriber->watches.count < subscriber->hub->topics.count;
}

void mqtt_topics_tick(struct hub *hub)
{
    struct subscriber *subscriber;
    uint64_t rights = 0, turn = hub->now_us / SECOND_US;

    if (hub->tree.children.count > 0) {
        mqtt_topics_refresh(hub);
    }
    LIST_FOREACH(subscriber, &hub->subscribers, in_hub)
    {
        rights += may_gain_topics(subscriber) ? hub->topics.count : 0;
    }

    /* In a large fleet, the subscribers take turns to look for topics that a new rule allows. */
    LIST_FOREACH(subscriber, &hub->subscribers, in_hub)
    {
        bool has_turn = may_gain_topics(subscriber) && turn++ % (1 + rights / RIGHTS_PER_TICK) == 0;
        if (subscriber->has_stale_watches || has_turn) {
            mqtt_watches_update(subscriber, hub->known_index, 0);
        }

        /* A cursor can be ahead of the live reader for a moment, and no event marks the end of that. */
        for (size_t i = subscriber->cursors.count; i > 0; i--) {
            mqtt_cursor_trim(mqtt_index_at(&subscriber->cursors, i - 1));
        }
    }

    for (size_t i = 0; i < hub->topics.count; i++) {
        struct topic *topic = mqtt_index_at(&hub->topics, i);
        if (topic->watch_count == 0) {
            lanes_close(hub, topic);
        }
    }
}

void mqtt_topics_fini(struct hub *hub)
{
    while (hub->topics.count > 0) {
        topic_free(hub, mqtt_index_at(&hub->topics, hub->topics.count - 1));
    }
}

/* ---- filters --------------------------------------------------------------------------------- */

static int authorize(const struct subscriber *subscriber, const char *topic, uint64_t flags)
{
    const struct sti_connection *conn = subscriber->conn;
    const struct sti_gateway_access access = {.struct_size = sizeof access,
                                              .operation = STI_GATEWAY_READ,
                                              .principal = conn->principal,
                                              .peer = conn->peer,
                                              .listener = conn->host->instance,
                                              .topic = topic,
                                              .flags = flags};

    return subscriber->hub->gateway->authorize(subscriber->hub->gateway_self, &access, NULL);
}

enum mqtt_reason mqtt_filter_authorize(const struct subscriber *subscriber, struct bytes text)
{
    enum mqtt_reason reason = FILTER_INVALID;
    struct sources sources;

    if (subscriber->hub->gateway == NULL) {
        return UNSPECIFIED_ERROR;
    }

    /* A filter goes without the topics that its client may not read. No list of topics has that of
     * the schema registry. */
    mqtt_map_filter(subscriber->hub->mapping, text, &sources);
    for (size_t i = 0; i < sources.count; i++) {
        int rc = strcmp(sources.topics[i], "_schemas") == 0
                     ? STI_E_PERMISSION_DENIED
                     : authorize(subscriber, sources.topics[i], 0);
        if (rc != STI_OK && rc != STI_E_PERMISSION_DENIED) {
            return UNSPECIFIED_ERROR;
        }
        reason = rc == STI_OK || reason == SUCCESS ? SUCCESS : NOT_AUTHORIZED;
    }
    return sources.is_all ? SUCCESS : reason;
}

static bool has_first_wildcard(const struct filter *filter)
{
    return filter->text.data[0] == '+' || filter->text.data[0] == '#';
}

struct filter *mqtt_filter_new(struct subscriber *subscriber, struct bytes text)
{
    struct filter *filter = sti_xcalloc(1, sizeof *filter + text.len);

    filter->text = (struct bytes){memcpy(filter->data, text.data, text.len), text.len};
    filter->subscriber = subscriber;
    mqtt_index_add(&subscriber->filters, &filter->text);

    subscriber->filter_len += text.len + STORED_FILTER_BYTES;
    subscriber->wildcard_count += has_first_wildcard(filter) ? 1 : 0;
    mqtt_budget_add(&subscriber->hub->subscription_budget, subscriber_user(subscriber),
                    (int64_t)mqtt_tree_cost(text));
    return filter;
}

void mqtt_filter_free(struct filter *filter)
{
    struct subscriber *subscriber = filter->subscriber;

    mqtt_budget_add(&subscriber->hub->subscription_budget, subscriber_user(subscriber),
                    -(int64_t)mqtt_tree_cost(filter->text));
    subscriber->wildcard_count -= has_first_wildcard(filter) ? 1 : 0;
    subscriber->filter_len -= filter->text.len + STORED_FILTER_BYTES;
    subscriber->has_stale_watches = true;

    mqtt_tree_remove(filter);
    mqtt_index_drop(&subscriber->filters, filter->text);
    free(filter);
}

/* ---- watches --------------------------------------------------------------------------------- */

/* Visit the topics of a filter. A wildcard does not make the node read what its client may not. But
 * a topic that is watched stays so: each delivery checks the right, and counts what it passes. */
static void topics_visit(const struct filter *filter,
                         void (*visit)(void *arg, struct subscriber *subscriber,
                                       struct topic *topic),
                         void *arg)
{
    struct subscriber *subscriber = filter->subscriber;
    const struct hub *hub = subscriber->hub;
    struct sources sources;

    mqtt_map_filter(hub->mapping, filter->text, &sources);
    for (size_t i = 0; i < sources.count; i++) {
        struct topic *topic = mqtt_index_find(&hub->topics, bytes_of(sources.topics[i]));
        if (topic != NULL) {
            visit(arg, subscriber, topic);
        }
    }

    for (size_t i = 0; sources.is_all && i < hub->topics.count; i++) {
        struct topic *topic = mqtt_index_at(&hub->topics, i);
        if (!bytes_begin_with(topic->key, bytes_of("__")) &&
            (mqtt_index_find(&subscriber->watches, topic->key) != NULL ||
             authorize(subscriber, topic->name, STI_GATEWAY_QUIET) != STI_E_PERMISSION_DENIED)) {
            visit(arg, subscriber, topic);
        }
    }
}

struct syncing {
    uint64_t number;
    int status;
};

static void topic_sync(void *arg, struct subscriber *subscriber, struct topic *topic)
{
    struct syncing *syncing = arg;

    mqtt_watch_add(subscriber, topic);
    for (int32_t i = 0; i < topic->partition_count; i++) {
        struct lane *lane = topic->lanes[i];
        if (lane->sync_done >= syncing->number) {
            continue;
        }

        if (lane->sync_failed >= syncing->number) {
            syncing->status = STI_E_UNAVAILABLE;
        } else if (syncing->status == STI_OK) {
            syncing->status = STI_E_WOULD_BLOCK;
        }
        if (lane->sync_wanted < syncing->number) {
            lane->sync_wanted = syncing->number;
            mqtt_lane_touch(subscriber->hub, lane);
        }
    }
}

int mqtt_filter_sync(struct filter *filter, uint64_t number)
{
    struct syncing syncing = {.number = number};

    topics_visit(filter, topic_sync, &syncing);
    return syncing.status;
}

struct update {
    uint64_t known_index, stamp;
    int64_t since_ms;
    bool has_new_topic;
};

static void topic_keep(void *arg, struct subscriber *subscriber, struct topic *topic)
{
    struct update *update = arg;
    bool is_new = topic->created_index > update->known_index;
    bool reads_back = (is_new || update->since_ms != 0) &&
                      mqtt_index_find(&subscriber->watches, topic->key) == NULL;

    topic->stamp = update->stamp;
    update->has_new_topic |= is_new;
    mqtt_watch_add(subscriber, topic);
    for (int32_t i = 0; reads_back && i < topic->partition_count; i++) {
        mqtt_cursor_park(subscriber, topic->lanes[i], (struct place){0, -1})->since_ms =
            is_new ? 0 : update->since_ms;
    }
}

/* A new topic takes names from the fallback topic. That stays watched until its backlog is read. */
static void backlogs_keep(struct subscriber *subscriber, const struct update *update)
{
    const char *fallback = subscriber->hub->mapping->fallback_topic;

    for (size_t i = 0; i < subscriber->cursors.count && subscriber->filters.count > 0; i++) {
        struct cursor *cursor = mqtt_index_at(&subscriber->cursors, i);
        struct topic *topic = cursor->lane->topic;

        if (update->has_new_topic && fallback != NULL && strcmp(topic->name, fallback) == 0) {
            mqtt_cursor_remap(cursor, PLACE_WHOLE_NAMES);
        }
        if (cursor->flags != 0) {
            topic->stamp = update->stamp;
        }
    }
}

void mqtt_watches_update(struct subscriber *subscriber, uint64_t known_index, int64_t since_ms)
{
    struct update update = {
        .known_index = known_index, .since_ms = since_ms, .stamp = ++subscriber->hub->clock};
    bool has_seen_all = false;

    for (size_t i = 0; i < subscriber->filters.count; i++) {
        const struct filter *filter = mqtt_index_at(&subscriber->filters, i);
        if (!has_seen_all || !has_first_wildcard(filter)) {
            topics_visit(filter, topic_keep, &update);
        }
        has_seen_all |= has_first_wildcard(filter);
    }
    backlogs_keep(subscriber, &update);

    for (size_t i = subscriber->watches.count; i > 0; i--) {
        struct topic *topic = mqtt_index_at(&subscriber->watches, i - 1);
        if (topic->stamp != update.stamp) {
            watch_remove(subscriber, topic);
        }
    }

    subscriber->has_stale_watches = false;
    if (subscriber->parked_count > 0) {
        subscriber->conn->wake(subscriber->conn);
    }
}
