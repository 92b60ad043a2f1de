/* matching.c -- finds the topics of a subscription: by name, and by a search that runs in
 * slices. */
#include "broker/common/regex.h"
#include "broker/groups/admission.h"

#include "broker/users/users.h"
#include "streamit/minmax.h"

enum { VISIT_STEPS = 8 /* to visit a topic */ };

uint64_t group_rules_version(struct broker *broker)
{
    if (broker_managed_auth(broker) != NULL) {
        return atomic_load(&broker->users->loaded);
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    uint64_t index = image->index;
    catalog_unref(image);
    return index;
}

static int add_match(struct consumer_group *group, const struct group_member *member,
                     const struct catalog_topic *catalog, struct sti_err *err)
{
    struct pool_account *payer = member->charge.account;
    int rc = group_topic_check(group, catalog->name, catalog->partition_count, payer, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct group_topic *topic =
        group_topic_put(group, catalog->name, catalog->id, catalog->partition_count, payer);
    if (topic == NULL) {
        return STI_E_NO_MEMORY;
    }

    group->stale = group->stale || !group_is_matched(member->subscription, topic);
    group_match_add(member->subscription, topic);
    return STI_OK;
}

/* Check that a topic matches the regular expression of a member, and that it may describe the
 * topic. A name that takes too long is an error, unless another client owns the topic: that client
 * could otherwise remove the member.
 * @param regex  is compiled when it is first needed */
static int match_regex(struct broker *broker, const struct consumer_group *group,
                       const struct group_member *member, const struct catalog_topic *catalog,
                       struct broker_regex **regex, bool *matches, struct sti_err *err)
{
    const struct sti_request request = group_member_request(member);
    if (!broker_is_authorized(broker, &request, STI_OP_DESCRIBE, STI_RESOURCE_TOPIC,
                              catalog->name)) {
        return STI_OK;
    }

    int rc = *regex != NULL ? STI_OK
                            : broker_regex_new(group_regex_of(member->subscription), regex, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = broker_regex_match(*regex, catalog->name, matches, err);
    if (rc == STI_OK || catalog->owner[0] == '\0' ||
        strcmp(catalog->owner, group_charged_client(&member->charge)) == 0) {
        return rc;
    }

    sti_log(broker->host, STI_LOG_WARN, "group_topic_not_matched",
            "a regular expression takes too long for the name of another client's topic, so the "
            "group does not read that topic: simplify the expression, or subscribe by name",
            STI_F_STR("group", group->name), STI_F_STR("topic", catalog->name),
            STI_F_STR("principal", catalog->owner));
    return STI_OK;
}

/* Compare the next slice of the new topics with the patterns and the regular expression of a
 * member.
 * @param work  out: the steps @return as group_match_topics; STI_E_THROTTLED: topics are left */
static int search_slice(struct group_shard *shard, struct consumer_group *group,
                        const struct group_member *member, struct group_patterns *patterns,
                        const struct catalog_image *image, uint64_t *work, struct sti_err *err)
{
    struct group_subscription *s = member->subscription;
    struct catalog_cursor at = {s->search.page, s->search.slot};
    bool has_regex = group_regex_of(s) != NULL;
    struct broker_regex *regex = NULL;
    uint64_t steps = CATALOG_PAGES;
    int rc = STI_OK;

    *work = steps;
    while (rc == STI_OK) {
        const struct catalog_topic *catalog = catalog_next_since(image, s->checked_index, &at);
        if (catalog == NULL) {
            break;
        }

        bool is_new = catalog_created_index(catalog) > s->checked_index;
        bool matches = is_new && group_patterns_match(patterns, catalog->name);
        steps += VISIT_STEPS;

        if (is_new && has_regex && !matches) {
            steps += GROUP_FIND_STEPS;
            rc = match_regex(shard->broker, group, member, catalog, &regex, &matches, err);
        }

        if (matches) {
            steps += GROUP_FIND_STEPS;
            rc = add_match(group, member, catalog, err);
        }

        *work = steps + patterns->steps + broker_regex_steps(regex);
        if (rc == STI_OK && shard->steps + *work >= GROUP_SLICE_STEPS) {
            rc = STI_E_THROTTLED;
        }
    }

    /* The next slice continues here. */
    s->search.page = at.page;
    s->search.slot = at.slot;
    broker_regex_free(regex);
    return rc;
}

/* Look up the topics that a subscription names, and note the missing ones.
 * @return as group_match_topics */
static int match_names(struct group_shard *shard, struct consumer_group *group,
                       const struct group_member *member, const struct catalog_image *image,
                       struct sti_err *err)
{
    struct group_subscription *s = member->subscription;
    int rc = STI_OK;

    group_names_free(&s->missing);
    for (uint32_t i = 0; rc == STI_OK && i < s->topic_count; i++) {
        const struct catalog_topic *catalog = catalog_find(image, s->topics[i]);
        if (catalog != NULL) {
            rc = add_match(group, member, catalog, err);
        } else if (s->topics[i][0] != GROUP_REGEX_MARK && !group_is_pattern(s->topics[i])) {
            group_names_add(&s->missing, s->topics[i]);
        }
    }

    group_names_seal(&s->missing, member->charge.account);
    s->named_index = rc == STI_OK ? image->index : 0;
    group_spend(shard, &member->charge, (uint64_t)s->topic_count * GROUP_FIND_STEPS + s->len);
    return rc;
}

static void search_begin(struct group_shard *shard, struct consumer_group *group,
                         const struct group_member *member, const struct catalog_image *image)
{
    struct group_subscription *s = member->subscription;
    const struct sti_request request = group_member_request(member);

    /* A client can notice a refresh, so the name of a hidden topic must not decide about it. */
    if (s->prefix[0] != '\0' && !broker_is_authorized(shard->broker, &request, STI_OP_DESCRIBE,
                                                      STI_RESOURCE_TOPIC_PREFIX, s->prefix)) {
        s->prefix[0] = '\0';
    }

    s->search = (struct group_search){.began_index = image->index, .since_index = s->checked_index};
    if (s->checked_index == 0) {
        s->named_index = 0;
        group->stale = true;
    }

    /* Permissions may have been withdrawn. */
    if (group_regex_of(s) != NULL && s->checked_index == 0) {
        s->match_count = 0;
        s->searched_rules = group_rules_version(shard->broker);
        s->searched_us = sti_now_us(shard->broker->host);
    }
}

/* Begin or continue the search for the topics of a member, unless the slice is over. Patterns
 * are compared with new topics only. @return as group_match_topics */
static int find_matches(struct group_shard *shard, struct consumer_group *group,
                        const struct group_member *member, const struct catalog_image *image,
                        struct sti_err *err)
{
    struct group_subscription *s = member->subscription;
    uint64_t work = 0;
    bool has_regex = group_regex_of(s) != NULL;
    struct group_patterns patterns;

    if (group_slice_is_over(shard)) {
        return STI_E_THROTTLED;
    }

    /* A regular expression can be slow, so it must not run on the thread of a caller. */
    if (has_regex && !shard->on_executor) {
        group_refresh_later(shard, group, group_charged_client(&member->charge));
        return STI_E_THROTTLED;
    }

    if (s->search.began_index == 0 || s->search.since_index != s->checked_index) {
        search_begin(shard, group, member, image);
    }

    bool has_names = s->named_index != 0 && s->named_index >= group->created_index;
    int rc = has_names ? STI_OK : match_names(shard, group, member, image, err);
    if (rc == STI_OK && s->searches) {
        group_patterns_init(&patterns, (const char *const *)s->topics, s->topic_count);
        rc = search_slice(shard, group, member, &patterns, image, &work, err);
        group_spend(shard, &member->charge, work + s->len);
    }

    if (rc == STI_OK) {
        s->checked_index = s->search.began_index;
    }
    if (rc != STI_E_THROTTLED) {
        s->search.began_index = 0;
    }

    return rc;
}

bool group_has_old_rules(struct broker *broker, const struct group_member *member)
{
    return broker_managed_auth(broker) != NULL && member->subscription != NULL &&
           group_charged_client(&member->charge)[0] != '\0' &&
           member->allowed_rules != group_rules_version(broker);
}

/* Authorize the names and patterns of a member as its join did. Its group would otherwise reveal
 * the changes of topics that new rules hide from it.
 * @return as group_match_topics */
static int authorize_again(struct group_shard *shard, struct group_member *member,
                           struct sti_err *err)
{
    struct group_subscription *s = member->subscription;
    const struct sti_request request = group_member_request(member);
    const struct group_allowance now = {.rules = group_rules_version(shard->broker),
                                        .client_key = client_key_of(&request),
                                        .address = origin_of(request.peer).address,
                                        .operation = member->kafka ? STI_OP_DESCRIBE : STI_OP_READ};

    /* The members of one client and host that share a subscription need only one check. */
    bool is_known = s->allowed.rules == now.rules && s->allowed.client_key == now.client_key &&
                    s->allowed.address == now.address && s->allowed.operation == now.operation;

    if (!is_known && group_slice_is_over(shard)) {
        return STI_E_THROTTLED;
    }
    if (!is_known) {
        group_spend(shard, &member->charge, (uint64_t)s->topic_count * GROUP_FIND_STEPS + s->len);
    }

    for (uint32_t i = 0; !is_known && i < s->topic_count; i++) {
        char name[STI_TOPIC_NAME_MAX + 1];

        /* A pattern needs the permission for the prefix before its first wildcard. */
        int len = (int)strcspn(s->topics[i], "*?");
        int resource = s->topics[i][len] == '\0' ? STI_RESOURCE_TOPIC : STI_RESOURCE_TOPIC_PREFIX;

        (void)snprintf(name, sizeof name, "%.*s", len, s->topics[i]);
        if (name[0] != GROUP_REGEX_MARK &&
            !broker_is_authorized(shard->broker, &request, now.operation, resource, name)) {
            return sti_err_set(err, STI_E_PERMISSION_DENIED,
                               "%.60s may no longer subscribe to %.120s", request.principal,
                               s->topics[i]);
        }
    }

    s->allowed = now;
    member->allowed_rules = now.rules;
    return STI_OK;
}

/* A loaded member keeps its topics, although its client may have had a share on each node. But it
 * may never have been matched before, so the limit is one share for each node. One more is added,
 * so that a restart with a somewhat lower limit per client removes no member. */
static bool may_exceed_limit(const struct group_member *member, const struct catalog_image *image)
{
    const struct pool_account *account = member->charge.account;
    if (!member->restored || account == NULL || account->pool->limits.per_client == 0) {
        return member->restored;
    }

    uint64_t nodes = (image->nodes == NULL ? 1 : MAX(image->nodes->count, 1u)) + 1;
    return pool_held(account) / nodes <= account->pool->limits.per_client;
}

int group_match_topics(struct group_shard *shard, struct consumer_group *group,
                       struct group_member *member, const struct catalog_image *image,
                       struct sti_err *err)
{
    struct group_subscription *s = member->subscription;
    uint64_t index = MIN(s->named_index, s->checked_index);

    int rc =
        group_has_old_rules(shard->broker, member) ? authorize_again(shard, member, err) : STI_OK;
    if (rc == STI_OK && (index == 0 || index < group->created_index)) {
        rc = find_matches(shard, group, member, image, err);
    }
    if (s->since_index == 0) { /* it was loaded without one */
        s->since_index = image->index;
    }
    if (rc != STI_OK && rc != STI_E_THROTTLED) {
        return rc;
    }

    /* The matches of an unfinished search count too. */
    if (!may_exceed_limit(member, image) &&
        group_check_room(&member->charge, member->charge.account, group_member_cost(s), err) !=
            STI_OK) {
        return STI_E_RESOURCE_EXHAUSTED;
    }

    group_charge_set(&member->charge, member->charge.account, group_member_cost(s));
    member->restored = member->restored && rc != STI_OK;
    return rc;
}
