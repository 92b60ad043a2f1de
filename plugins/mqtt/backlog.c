/* backlog.c -- tells the broker which records the stored sessions still need.
 *
 * A position may be too early, but never too late: checkpoints and rights are not consulted.
 */
#include "hub.h"

enum { WALK_US = 250000 }; /* all sessions wait for the hub meanwhile */

struct walk {
    struct hub *hub;
    void (*visit)(void *arg, const struct sti_backlog_position *at);
    void *arg;
    uint64_t session;
};

static void position_visit(const struct walk *walk, const uint8_t *topic_id, int32_t partition,
                           int64_t offset)
{
    const struct sti_backlog_position at = {.struct_size = sizeof at,
                                            .partition = partition,
                                            .topic_id = topic_id,
                                            .offset = offset,
                                            .session = walk->session};
    walk->visit(walk->arg, &at);
}

/* Visit the partitions of a topic from `first` on, which a session reads from their beginning. */
static void unread_visit(const struct walk *walk, const struct topic *topic, int32_t first)
{
    for (int32_t i = first; topic != NULL && i < topic->partition_count; i++) {
        position_visit(walk, topic->id, i, 0);
    }
}

static void places_visit(const struct walk *walk, const struct saved *saved)
{
    for (size_t i = 0; i < saved->place_count; i++) {
        const struct saved_place *place = &saved->places[i];
        if (place->serial == 0 && place->place.offset >= 0) {
            position_visit(walk, place->topic_id, place->partition, place->place.offset);
        }

        /* Partitions that were added since have no place. */
        if (i + 1 == saved->place_count || memcmp(place[1].topic_id, place->topic_id, 16) != 0) {
            unread_visit(walk, mqtt_topic_by_id(walk->hub, place->topic_id), place->partition + 1);
        }
    }
}

/* Visit the topics of a filter that were created after its session was stored. */
static void new_topics_visit(const struct walk *walk, struct bytes filter, uint64_t known_index)
{
    const struct index *topics = &walk->hub->topics;
    struct sources sources;

    mqtt_map_filter(walk->hub->mapping, filter, &sources);
    for (size_t i = 0; i < (sources.is_all ? topics->count : sources.count); i++) {
        const struct topic *topic = sources.is_all
                                        ? mqtt_index_at(topics, i)
                                        : mqtt_index_find(topics, bytes_of(sources.topics[i]));
        if (topic != NULL && topic->created_index > known_index &&
            !bytes_begin_with(topic->key, bytes_of("__"))) {
            unread_visit(walk, topic, 0);
        }
    }
}

static void session_visit(const struct walk *walk, const struct stored *stored)
{
    struct saved saved;

    if (mqtt_saved_decode(stored->value, &saved)) {
        places_visit(walk, &saved);
        for (size_t i = 0; i < saved.filter_count; i++) {
            if ((saved.filters[i].options & OPTION_QOS) > 0) {
                new_topics_visit(walk, saved.filters[i].text, saved.known_index);
            }
        }
    }
    mqtt_saved_fini(&saved);
}

/* True if this node has read all stored sessions, or if there are none. */
static bool knows_sessions(const struct hub *hub)
{
    struct sti_gateway_topic_info info = {.struct_size = sizeof info};

    return hub->ledger.is_loaded || hub->gateway->find_topic(hub->gateway_self, hub->ledger.topic,
                                                             &info) == STI_E_UNKNOWN_TOPIC;
}

int mqtt_backlog_visit(struct hub *hub,
                       void (*visit)(void *arg, const struct sti_backlog_position *at), void *arg)
{
    struct walk walk = {.hub = hub, .visit = visit, .arg = arg};
    uint64_t now_us = sti_now_us(hub->host);

    if (hub->gateway == NULL) {
        return STI_OK;
    }

    pthread_mutex_lock(&hub->mu);
    bool is_known = knows_sessions(hub);
    if (hub->ledger.sessions.count > 0) {
        mqtt_topics_refresh(hub);
    }

    for (size_t i = 0; i < hub->ledger.sessions.count; i++) {
        const struct stored *stored = mqtt_index_at(&hub->ledger.sessions, i);
        uint8_t flags = stored->head.flags;
        bool keeps_up = (flags & SAVED_CAUGHT_UP) != 0 && !stored->is_offline;

        if (!keeps_up && (flags & (SAVED_ENDED | SAVED_CHECKPOINT)) == 0 &&
            stored->expires_us > now_us) {
            walk.session++;
            session_visit(&walk, stored);
            if (sti_now_us(hub->host) - now_us > WALK_US) {
                is_known = false;
                break;
            }
        }
    }
    pthread_mutex_unlock(&hub->mu);

    return is_known ? STI_OK : STI_E_UNAVAILABLE;
}
