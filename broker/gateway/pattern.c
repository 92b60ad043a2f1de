/* pattern.c -- finds the topics of a subscription by pattern.
 *
 * A *match* is a topic whose name fits the expression, and that the client may read. Once a second,
 * each match is compared with the rules and the cluster state, and a *search* visits the topics that
 * were created since the last one. Only a change of the rules makes it visit all topics again.
 *
 * Rights are checked without the audit log, because the client has not asked for any one topic. The
 * leaders still audit what it reads.
 */
#include "broker/common/regex.h"
#include "broker/gateway/internal.h"
#include "broker/groups/subscriptions/subscriptions.h"
#include "broker/topics/topics.h"
#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"

enum {
    SLICE_STEPS = 1000000, /* of a search in one poll: a few milliseconds */
    VISIT_STEPS = 50       /* for each topic, besides those of the expression */
};

int gateway_pattern_new(const char *expression, struct gateway_pattern **out, struct sti_err *err)
{
    struct broker_regex *regex = NULL;
    struct sti_err cause;

    *out = NULL;
    int rc = broker_regex_new(expression, &regex, &cause);
    broker_regex_free(regex);
    if (rc != STI_OK) {
        return sti_err_set(err, rc == STI_E_CONFIG ? STI_E_INVALID_ARGUMENT : rc, "%s", cause.msg);
    }

    *out = xcalloc(1, sizeof **out);
    return STI_OK;
}

static size_t match_size(const char *name)
{
    return sizeof(struct gateway_match) + strlen(name) + 1;
}

static uint64_t match_hash(const uint8_t id[16])
{
    return siphash_slot(0, id, 16);
}

static void match_free(struct sti_gateway_client *client, struct gateway_pattern *pattern,
                       struct gateway_match *match)
{
    hash_table_remove(&pattern->by_id, &match->by_id);
    list_remove(&match->node);
    pattern->waiting_count -= match->waits;
    pattern->change_count++;
    pool_give(client->account, match_size(match->name));
    free(match);
}

void gateway_pattern_free(struct sti_gateway_client *client, struct gateway_pattern *pattern)
{
    if (pattern == NULL) {
        return;
    }

    LIST_FOR_EACH_SAFE (match, &pattern->matches, struct gateway_match, node) {
        match_free(client, pattern, match);
    }
    hash_table_fini(&pattern->by_id);
    free(pattern);
}

/* ---- matches -------------------------------------------------------------------------------- */

static bool may_read(struct sti_gateway_client *client, const char *topic)
{
    return gateway_scope_check(client, STI_OP_READ, topic, NULL) == STI_OK &&
           broker_is_authorized(client->broker, &client->request, STI_OP_READ, STI_RESOURCE_TOPIC,
                                topic);
}

/* Keep a topic from a plugin's group while it is a copy, and hand it over when it is opened. */
static void match_follow_mode(const struct sti_gateway_client *client,
                              const struct gateway_subscription *subscription,
                              struct gateway_match *match, const struct catalog_topic *topic)
{
    struct gateway_pattern *pattern = subscription->pattern;
    bool waits =
        subscription->member != NULL && client->scope->skips_copies && broker_topic_is_copy(topic);
    if (waits == match->waits) {
        return;
    }

    match->waits = waits;
    pattern->waiting_count = waits ? pattern->waiting_count + 1 : pattern->waiting_count - 1;
    pattern->change_count++;

    const char *group = client->scope->group;
    if (waits) {
        sti_log(client->broker->host, STI_LOG_INFO, "forwarder_waits",
                "the topic is a copy (append.mode=mirror), so it is not forwarded until it is "
                "opened for producers. For a permanent copy, set the option forward_copies",
                STI_F_STR("group", group), STI_F_STR("topic", topic->name));
    } else {
        sti_log(client->broker->host, STI_LOG_INFO, "forwarder_takes_over",
                "the copy was opened for producers, and is forwarded from the group's offsets on",
                STI_F_STR("group", group), STI_F_STR("topic", topic->name));
    }
}

/* Add a position for each partition that the match lacks. */
static int match_grow(struct sti_gateway_client *client, struct gateway_subscription *subscription,
                      struct gateway_match *match, int32_t partition_count, int64_t from,
                      struct sti_err *err)
{
    /* A group chooses the partitions of its members. */
    while (subscription->member == NULL && match->position_count < partition_count) {
        if (gateway_position_new(client, subscription, match->name, match->id,
                                 match->position_count, from, err) == NULL) {
            return err->code;
        }
        match->position_count++;
    }
    return STI_OK;
}

static int match_add(struct sti_gateway_client *client, struct gateway_subscription *subscription,
                     const struct catalog_topic *topic, struct sti_err *err)
{
    struct gateway_pattern *pattern = subscription->pattern;
    size_t size = match_size(topic->name);

    int rc = gateway_charge(client, size, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct gateway_match *match = xcalloc(1, size);
    memcpy(match->id, topic->id, sizeof match->id);
    memcpy(match->name, topic->name, size - sizeof *match);
    list_push_back(&pattern->matches, &match->node);
    if (!hash_table_add(&pattern->by_id, &match->by_id, match_hash(match->id))) {
        xalloc_fail();
    }
    pattern->change_count++;
    match_follow_mode(client, subscription, match, topic);

    /* A new topic has only new records. One that a new rule has opened may have years of them. */
    bool is_new = catalog_created_index(topic) > pattern->known_index;
    return match_grow(client, subscription, match, topic->partition_count,
                      is_new ? STI_FROM_START : subscription->from, err);
}

const struct gateway_match *gateway_pattern_find(const struct gateway_pattern *pattern,
                                                 const uint8_t id[16])
{
    HASH_FOR_BUCKET (match, &pattern->by_id, match_hash(id), struct gateway_match, by_id) {
        if (memcmp(match->id, id, sizeof match->id) == 0) {
            return match;
        }
    }
    return NULL;
}

/* Drop the matches that were deleted or are forbidden now, and let the others grow. */
static int matches_check(struct sti_gateway_client *client,
                         struct gateway_subscription *subscription,
                         const struct catalog_image *image, struct sti_err *err)
{
    LIST_FOR_EACH_SAFE (match, &subscription->pattern->matches, struct gateway_match, node) {
        const struct catalog_topic *topic = catalog_find_id(image, match->id);

        if (topic != NULL && may_read(client, match->name)) {
            match_follow_mode(client, subscription, match, topic);
            int rc = match_grow(client, subscription, match, topic->partition_count, STI_FROM_START,
                                err);
            if (rc != STI_OK) {
                return rc;
            }
            continue;
        }

        LIST_FOR_EACH_SAFE (position, &client->positions, struct gateway_position, node) {
            if (position->topic == match->name) {
                gateway_position_free(position);
            }
        }
        match_free(client, subscription->pattern, match);
    }
    return STI_OK;
}

/* ---- the search ----------------------------------------------------------------------------- */

/* Begin a search if topics may have been created, or the rules have changed. */
static void search_begin(struct broker *broker, struct gateway_pattern *pattern,
                         const struct catalog_image *image)
{
    uint64_t rules = broker->limits->has_auth ? group_rules_version(broker) : 0;
    bool visits_all = !pattern->has_begun || rules != pattern->rules;

    if (!pattern->has_begun) {
        pattern->has_begun = true;
        pattern->known_index = image->index;
    }

    pattern->is_searching = visits_all || image->index != pattern->known_index;
    pattern->rules = rules;
    pattern->since_index = visits_all ? 0 : pattern->known_index;
    pattern->began_index = image->index;
    pattern->cursor = (struct catalog_cursor){0};
}

/* Visit the next topics of a search, and end it after the last one. */
static int search_continue(struct sti_gateway_client *client,
                           struct gateway_subscription *subscription,
                           const struct catalog_image *image, struct sti_err *err)
{
    struct gateway_pattern *pattern = subscription->pattern;
    struct broker_regex *regex = NULL; /* it is large, so it is kept only for one slice */
    uint64_t steps = 0;
    int rc = STI_OK;

    while (rc == STI_OK && steps + broker_regex_steps(regex) < SLICE_STEPS) {
        const struct catalog_topic *topic =
            catalog_next_since(image, pattern->since_index, &pattern->cursor);
        if (topic == NULL) {
            pattern->is_searching = false;
            pattern->known_index = pattern->began_index;
            break;
        }

        steps += VISIT_STEPS;
        bool is_old =
            pattern->since_index > 0 && catalog_created_index(topic) <= pattern->since_index;
        if (is_old || gateway_topic_is_hidden(topic->name) ||
            gateway_pattern_find(pattern, topic->id) != NULL || !may_read(client, topic->name)) {
            continue;
        }

        if (regex == NULL) {
            rc = broker_regex_new(subscription->topic, &regex, err);
        }

        /* A name that takes too long counts as different. Otherwise any client could end the
         * subscription by creating a topic. */
        bool matches = false;
        struct sti_err ignored;
        if (rc == STI_OK && broker_regex_match(regex, topic->name, &matches, &ignored) == STI_OK &&
            matches) {
            rc = match_add(client, subscription, topic, err);
        }
    }

    broker_regex_free(regex);
    return rc;
}

int gateway_pattern_refresh(struct sti_gateway_client *client,
                            struct gateway_subscription *subscription, struct sti_err *err)
{
    struct gateway_pattern *pattern = subscription->pattern;
    const struct catalog_image *image = catalog_get(client->broker->catalog);
    int rc = STI_OK;

    /* Until it is confirmed, a subscription comes here in each poll. */
    if (pattern->check_us != client->check_us || gateway_syncs_need_refresh(subscription)) {
        pattern->check_us = client->check_us;
        rc = matches_check(client, subscription, image, err);
    }

    if (!pattern->is_searching) {
        search_begin(client->broker, pattern, image);
    }
    if (rc == STI_OK && pattern->is_searching) {
        rc = search_continue(client, subscription, image, err);
    }
    catalog_unref(image);

    if (rc == STI_OK && pattern->is_searching) {
        gateway_wake(client);
        return sti_err_set(err, STI_E_THROTTLED, "the search for topics continues");
    }
    return rc;
}
