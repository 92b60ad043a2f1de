/* names.c -- matches filters (section 4.7), and maps names to topics. names.h has the rules. */
#include "names.h"

#include "streamit/siphash.h"

struct bytes mqtt_take_level(struct bytes *rest)
{
    const uint8_t *slash = memchr(rest->data, '/', rest->len);
    const struct bytes level = {rest->data,
                                slash != NULL ? (size_t)(slash - rest->data) : rest->len};

    *rest =
        slash != NULL ? (struct bytes){slash + 1, rest->len - level.len - 1} : (struct bytes){0};
    return level;
}

static bool is_char(struct bytes level, uint8_t c)
{
    return level.len == 1 && level.data[0] == c;
}

static bool has_wildcard(struct bytes text)
{
    return memchr(text.data, '+', text.len) != NULL || memchr(text.data, '#', text.len) != NULL;
}

static bool begins_with_wildcard(struct bytes filter)
{
    return filter.data[0] == '+' || filter.data[0] == '#';
}

bool mqtt_is_name(struct bytes text)
{
    return text.len > 0 && !has_wildcard(text);
}

bool mqtt_is_filter(struct bytes text)
{
    if (text.len == 0) {
        return false;
    }

    while (text.data != NULL) {
        const struct bytes level = mqtt_take_level(&text);
        bool is_wildcard = is_char(level, '+') || (is_char(level, '#') && text.data == NULL);
        if (!is_wildcard && has_wildcard(level)) {
            return false;
        }
    }
    return true;
}

bool mqtt_filter_covers(struct bytes filter, struct bytes other)
{
    /* Names that begin with '$' must be asked for by name. */
    if (begins_with_wildcard(filter) && other.data[0] == '$') {
        return false;
    }

    while (filter.data != NULL) {
        const struct bytes level = mqtt_take_level(&filter);
        if (is_char(level, '#') || other.data == NULL) {
            return is_char(level, '#');
        }

        const struct bytes others = mqtt_take_level(&other);
        if (is_char(level, '+') ? is_char(others, '#') : !bytes_equal(level, others)) {
            return false;
        }
    }
    return other.data == NULL;
}

/* True if some name may match both filters. */
static bool filters_overlap(struct bytes a, struct bytes b)
{
    while (a.data != NULL && b.data != NULL) {
        const struct bytes of_a = mqtt_take_level(&a), of_b = mqtt_take_level(&b);
        if (is_char(of_a, '#') || is_char(of_b, '#')) {
            return true;
        }
        if (!is_char(of_a, '+') && !is_char(of_b, '+') && !bytes_equal(of_a, of_b)) {
            return false;
        }
    }

    const struct bytes rest = a.data != NULL ? a : b;
    return rest.data == NULL || is_char(rest, '#');
}

struct bytes mqtt_filter_prefix(struct bytes filter)
{
    for (size_t i = 0; i < filter.len; i++) {
        if (filter.data[i] == '+' || filter.data[i] == '#') {
            return (struct bytes){filter.data, i > 0 ? i - 1 : 0}; /* "a/#" matches "a" too */
        }
    }
    return filter;
}

bool mqtt_is_state_of_bridge(struct bytes text)
{
    return bytes_begin_with(text, bytes_of("$SYS/broker/connection/"));
}

/* ---- the mapping ----------------------------------------------------------------------------- */

/* Kafka's rule for the name of a topic. Those that begin with two underscores belong to the node
 * and its plugins, so no name maps to the topic of the retained messages. */
static bool is_topic(struct bytes text)
{
    for (size_t i = 0; i < text.len; i++) {
        uint8_t c = text.data[i];
        bool is_letter = (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z');
        if (!is_letter && !(c >= '0' && c <= '9') && c != '.' && c != '_' && c != '-') {
            return false;
        }
    }

    bool is_dots = bytes_equal(text, bytes_of(".")) || bytes_equal(text, bytes_of(".."));
    return text.len > 0 && text.len < TOPIC_SIZE && !is_dots &&
           !bytes_begin_with(text, bytes_of("__"));
}

static void topic_copy(char out[TOPIC_SIZE], struct bytes topic)
{
    memcpy(out, topic.data, topic.len);
    out[topic.len] = '\0';
}

static const struct mapping_rule *rule_at(const struct mapping *mapping, size_t index)
{
    return mapping->rules.rows[index];
}

int mqtt_mapping_check(const struct mapping *mapping, struct sti_err *err)
{
    static const char topic_rule[] = "use letters, digits, '.', '_' and '-', and no leading \"__\"";

    if (mapping->rules.count > RULES_MAX) {
        return sti_err_set(err, STI_E_CONFIG, "there are %zu rules, expected at most %d",
                           mapping->rules.count, RULES_MAX);
    }
    if (mapping->fallback_topic != NULL && !is_topic(bytes_of(mapping->fallback_topic))) {
        return sti_err_set(err, STI_E_CONFIG, "fallback_topic \"%.60s\" is not valid: %s",
                           mapping->fallback_topic, topic_rule);
    }

    for (size_t i = 0; i < mapping->rules.count; i++) {
        const struct mapping_rule *rule = rule_at(mapping, i);
        const struct bytes filter = bytes_of(rule->filter);

        if (!is_topic(bytes_of(rule->topic))) {
            return sti_err_set(err, STI_E_CONFIG, "%.80s: topic \"%.60s\" is not valid: %s",
                               rule->place, rule->topic, topic_rule);
        }
        if (!mqtt_is_text(filter) || !mqtt_is_filter(filter)) {
            return sti_err_set(err, STI_E_CONFIG,
                               "%.80s: filter \"%.60s\" is not valid: '+' and '#' must be whole "
                               "levels, and '#' the last one",
                               rule->place, rule->filter);
        }

        for (size_t earlier = 0; earlier < i; earlier++) {
            if (mqtt_filter_covers(bytes_of(rule_at(mapping, earlier)->filter), filter)) {
                return sti_err_set(err, STI_E_CONFIG,
                                   "%.80s has no effect: the earlier filter \"%.60s\" takes all of "
                                   "its names. Put it before that rule",
                                   rule->place, rule_at(mapping, earlier)->filter);
            }
        }
    }
    return STI_OK;
}

bool mqtt_keys_are_whole_names(const struct mapping *mapping, const char *topic)
{
    for (size_t i = 0; i < mapping->rules.count; i++) {
        if (strcmp(rule_at(mapping, i)->topic, topic) == 0) {
            return true;
        }
    }
    return mapping->fallback_topic != NULL && strcmp(mapping->fallback_topic, topic) == 0;
}

/* True if the fallback topic takes a name, or the names of a filter, unless a rule does. */
static bool falls_back(const struct mapping *mapping, struct bytes text)
{
    struct bytes rest = text;
    const struct bytes level = mqtt_take_level(&rest);
    char topic[TOPIC_SIZE];

    bool is_reserved =
        bytes_equal(level, bytes_of("$SYS")) || bytes_equal(level, bytes_of("$share"));
    if (mapping->fallback_topic == NULL || (is_reserved && !mqtt_is_state_of_bridge(text))) {
        return false;
    }
    if (!is_topic(level)) {
        return true;
    }

    topic_copy(topic, level);
    return mapping->gateway != NULL &&
           !sti_gateway_of(mapping->gateway)->has_topic(mapping->gateway->self, topic);
}

bool mqtt_map_name(const struct mapping *mapping, struct bytes name, char topic[TOPIC_SIZE],
                   struct bytes *key)
{
    *key = name;
    for (size_t i = 0; i < mapping->rules.count; i++) {
        if (mqtt_filter_covers(bytes_of(rule_at(mapping, i)->filter), name)) {
            topic_copy(topic, bytes_of(rule_at(mapping, i)->topic));
            return true;
        }
    }

    struct bytes rest = name;
    const struct bytes level = mqtt_take_level(&rest);
    if (falls_back(mapping, name)) {
        topic_copy(topic, bytes_of(mapping->fallback_topic));
        return true;
    }
    if (!is_topic(level)) {
        return false;
    }

    topic_copy(topic, level);
    if (!mqtt_keys_are_whole_names(mapping, topic)) {
        *key = rest;
    }
    return true;
}

bool mqtt_name_maps_to(const struct mapping *mapping, struct bytes name, const char *topic)
{
    char mapped[TOPIC_SIZE];
    struct bytes key;

    return mqtt_map_name(mapping, name, mapped, &key) && strcmp(mapped, topic) == 0;
}

struct bytes mqtt_name_of_key(const char *topic, struct bytes key, bool is_whole, uint8_t *room)
{
    struct bytes name = bytes_of(topic);

    /* Kafka's clients can write any key. */
    bool is_usable = key.data != NULL && mqtt_is_text(key) && !has_wildcard(key);
    if (is_usable && is_whole && key.len > 0) {
        return key;
    }

    if (is_usable && name.len + 1 + key.len <= UINT16_MAX) {
        memcpy(room, name.data, name.len);
        room[name.len] = '/';
        memcpy(room + name.len + 1, key.data, key.len);
        name = (struct bytes){room, name.len + 1 + key.len};
    }
    return name;
}

struct bytes mqtt_name_of_record(const struct mapping *mapping, const char *topic, struct bytes key,
                                 uint8_t *room)
{
    bool is_whole = mqtt_keys_are_whole_names(mapping, topic);
    struct bytes name = mqtt_name_of_key(topic, key, is_whole, room);

    if (is_whole && !mqtt_name_maps_to(mapping, name, topic)) {
        name = mqtt_name_of_key(topic, key, false, room);
    } else if (is_whole) {
        return name;
    }
    return mqtt_name_maps_to(mapping, name, topic) ? name : (struct bytes){0};
}

static void hash_text(struct sti_sip *sip, const char *text)
{
    sti_sip_bytes(sip, text, strlen(text), strlen(text), 1);
}

uint64_t mqtt_mapping_hash(const struct mapping *mapping)
{
    struct sti_sip sip = sti_sip_begin((const uint64_t[2]){0});

    for (size_t i = 0; i < mapping->rules.count; i++) {
        hash_text(&sip, rule_at(mapping, i)->filter);
        hash_text(&sip, rule_at(mapping, i)->topic);
    }
    hash_text(&sip, mapping->fallback_topic != NULL ? mapping->fallback_topic : "");
    return sti_sip_end(&sip, 0xff, 3);
}

const char *mqtt_mapping_find_missing(const struct mapping *mapping)
{
    const struct sti_binding *gateway = mapping->gateway;

    for (size_t i = 0; i <= mapping->rules.count; i++) {
        const char *topic =
            i < mapping->rules.count ? rule_at(mapping, i)->topic : mapping->fallback_topic;
        if (topic != NULL && !sti_gateway_of(gateway)->has_topic(gateway->self, topic)) {
            return topic;
        }
    }
    return NULL;
}

static void sources_add(struct sources *sources, const char *topic)
{
    for (size_t i = 0; i < sources->count; i++) {
        if (strcmp(sources->topics[i], topic) == 0) {
            return;
        }
    }
    sources->topics[sources->count++] = topic;
}

void mqtt_map_filter(const struct mapping *mapping, struct bytes filter, struct sources *out)
{
    out->count = 0;
    out->is_all = begins_with_wildcard(filter);
    if (out->is_all) {
        return;
    }

    for (size_t i = 0; i < mapping->rules.count; i++) {
        const struct bytes of_rule = bytes_of(rule_at(mapping, i)->filter);
        bool is_hidden = begins_with_wildcard(of_rule) && filter.data[0] == '$';

        if (!is_hidden && filters_overlap(of_rule, filter)) {
            sources_add(out, rule_at(mapping, i)->topic);
        }
        if (mqtt_filter_covers(of_rule, filter)) {
            return;
        }
    }

    /* A topic that is missing now can be created while the subscription lasts. */
    struct bytes rest = filter;
    const struct bytes level = mqtt_take_level(&rest);
    if (is_topic(level)) {
        topic_copy(out->first_level, level);
        sources_add(out, out->first_level);
    }
    if (falls_back(mapping, filter)) {
        sources_add(out, mapping->fallback_topic);
    }
}
