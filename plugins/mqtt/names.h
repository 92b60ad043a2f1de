/* names.h -- MQTT's names and filters, and their mapping to topics and keys.
 *
 * "Name" is MQTT's topic name, such as "sensors/hall/1", and "topic" is always one of the node. A
 * name goes to the topic of the first rule that matches it, or else to the topic that its first
 * level names, or else to the fallback topic. The key is the whole name in the topics of rules and
 * in the fallback topic, and the rest after the first level in all others. The names
 * under "$SYS" are the server's, so only a rule takes them. The state of a bridge is an exception.
 *
 * Rights belong to topics. So a record is delivered only under a name that maps to its topic:
 * otherwise a writer of one topic could forge the messages of another.
 *
 * Any thread may call these functions.
 */
#ifndef STREAMIT_MQTT_NAMES_H
#define STREAMIT_MQTT_NAMES_H

#include "packet.h"

enum { TOPIC_SIZE = 250, RULES_MAX = 32, FILTER_LEN_MAX = 1024 };

/* One row of the option `rules`. */
struct mapping_rule {
    const char *filter, *topic, *place;
};

struct mapping {
    struct sti_option_rows rules;      /* of struct mapping_rule */
    const char *fallback_topic;        /* or NULL */
    const struct sti_binding *gateway; /* tells whether a topic exists; NULL: each one does */
};

/* Take the first level of a name or a filter. After its last level, rest->data is NULL. */
struct bytes mqtt_take_level(struct bytes *rest);

/* A name is not empty, and has no wildcard. In a filter, a wildcard is a whole level, and '#' is the
 * last one. Both functions expect what mqtt_is_text accepts. */
bool mqtt_is_name(struct bytes text);
bool mqtt_is_filter(struct bytes text);
/* True if `filter` matches the name `other`, or all names that the filter `other` matches. */
bool mqtt_filter_covers(struct bytes filter, struct bytes other);
/* The bytes with which all names begin that match a filter. */
struct bytes mqtt_filter_prefix(struct bytes filter);

/* True for the names under which bridges report their state, and for filters within these. */
bool mqtt_is_state_of_bridge(struct bytes text);

/* Check the options. @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int mqtt_mapping_check(const struct mapping *mapping, struct sti_err *err);

/* A number that differs between mappings. Sessions store it. */
uint64_t mqtt_mapping_hash(const struct mapping *mapping);
/* A topic of a rule, or the fallback topic, that does not exist; or NULL. It needs the gateway. */
const char *mqtt_mapping_find_missing(const struct mapping *mapping);
/* True for the topics of rules, and for the fallback topic. */
bool mqtt_keys_are_whole_names(const struct mapping *mapping, const char *topic);

/* Find the topic and the key of a name. key->data is NULL for a null key.
 * @return false if the name fits no topic */
bool mqtt_map_name(const struct mapping *mapping, struct bytes name, char topic[TOPIC_SIZE],
                   struct bytes *key);
/* True if a name belongs to this topic. */
bool mqtt_name_maps_to(const struct mapping *mapping, struct bytes name, const char *topic);

/* The name under which a record is delivered. A key that cannot be part of a name is left out.
 * @param room  for the name, unless it is the key: strlen(topic) + 1 + key.len bytes
 * @return no bytes if the record has no name */
struct bytes mqtt_name_of_record(const struct mapping *mapping, const char *topic, struct bytes key,
                                 uint8_t *room);

/* The same, but for either kind of key, and whichever topic the name maps to. */
struct bytes mqtt_name_of_key(const char *topic, struct bytes key, bool is_whole, uint8_t *room);

/* The topics in which the names of a filter can be. */
struct sources {
    bool is_all; /* its first level is a wildcard; count is then 0 */
    size_t count;
    const char *topics[RULES_MAX + 2];
    char first_level[TOPIC_SIZE]; /* one of `topics` may point here */
};

/* An expression for all topics to which names can map. */
#define MQTT_ALL_TOPICS "[^_].*|_|_[^_].*"

void mqtt_map_filter(const struct mapping *mapping, struct bytes filter, struct sources *out);

#endif /* STREAMIT_MQTT_NAMES_H */
