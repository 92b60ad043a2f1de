/* describe.c -- describes one group, and lists the groups of this node.
 *
 * A description queries the leaders first, so that the lag is current. A listing visits the shards
 * one after another, each on its own strand. A client pays only for the groups that it may see, or
 * others could use up its shares.
 *
 * The auth plugin decides about one name at a time. So a shard keeps a *view* for the principals
 * that have just listed: their next listings check only its names, and the groups that are newer.
 */
#include "broker/groups/admission.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/groups/commits.h"
#include "broker/groups/expiry.h"
#include "broker/groups/lost_offsets.h"
#include "broker/groups/queue_groups.h"
#include "broker/groups/requests.h"
#include "broker/groups/state/classic.h"
#include "broker/users/users.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum {
    VIEW_GROUPS_MIN = 64,      /* a smaller shard needs no views */
    VIEW_BYTES_MAX = 32 << 10, /* a principal that sees more has a long listing anyway */
    VIEW_US = 1000000          /* a reload can also grant rights, and changes no version */
};

/* What a listing shows of a group. The strings are borrowed. */
static struct sti_group_info info_of(const struct group_shard *shard,
                                     const struct consumer_group *group, uint64_t now_us)
{
    struct sti_group_info info = {.struct_size = sizeof info,
                                  .member_count = group->member_count,
                                  .name = group->name,
                                  .keeps_rebalancing = group_churn_is_high(&group->churn, now_us)};

    shard->kinds[group->kind]->describe(group, &info);
    info.state = group->member_count == 0 ? STI_GROUP_EMPTY : info.state;
    return info;
}

/* ---- causes of lag ------------------------------------------------------------------------- */

enum { WAITS_MAX = 16, WAIT_MIN_MS = 5000 /* shorter waits are normal */ };

/* The memory for the causes in a description. */
struct causes {
    uint32_t count;
    struct sti_group_wait waits[WAITS_MAX];
    const struct sti_group_wait *pointers[WAITS_MAX];
    struct sti_group_rebalances rebalances;
    char awaited_member[384];
};

/* Add a transaction if it is old, or count another partition of it. */
static void wait_add(struct causes *causes, int32_t kind, struct broker_open_transaction open,
                     const char *topic, int32_t partition)
{
    if (open.age_ms < WAIT_MIN_MS) {
        return;
    }

    for (uint32_t i = 0; i < causes->count; i++) {
        if (causes->waits[i].producer_id == open.producer_id && causes->waits[i].kind == kind) {
            causes->waits[i].partition_count++;
            return;
        }
    }

    if (causes->count < WAITS_MAX) {
        struct sti_group_wait *wait = &causes->waits[causes->count];
        *wait = (struct sti_group_wait){.struct_size = sizeof *wait,
                                        .kind = kind,
                                        .producer_id = open.producer_id,
                                        .age_ms = open.age_ms,
                                        .topic = topic,
                                        .offset = open.offset,
                                        .partition = partition,
                                        .partition_count = kind != STI_WAIT_OFFSETS};
        causes->pointers[causes->count++] = wait;
    }
}

/* Return what a rebalance still needs from a member, to follow "has not"; or NULL. */
static const char *missing_step(const struct consumer_group *group,
                                const struct group_member *member)
{
    if (group->kind != GROUP_CLASSIC) {
        return member->revoking > 0 ? "released its partitions" : NULL;
    }

    if (group->classic->phase == GROUP_JOINING && !member->classic->joined) {
        return "rejoined";
    }
    if (group->classic->phase == GROUP_SYNCING && member == group->classic->leader) {
        return "sent the assignments";
    }
    return NULL;
}

/* Describe the first member that has delayed a rebalance for long. @return `text`, or NULL */
static const char *awaited_member(const struct consumer_group *group, uint64_t now_us, char *text,
                                  size_t size)
{
    bool is_classic = group->kind == GROUP_CLASSIC;
    uint32_t longest_ms = 0;
    for (uint32_t i = 0; i < group->member_count; i++) {
        longest_ms = MAX(longest_ms, group->members[i]->rebalance_ms);
    }

    for (uint32_t i = 0; i < group->member_count; i++) {
        const struct group_member *member = group->members[i];
        const char *step = missing_step(group, member);

        /* A wait has begun one timeout before its deadline. A classic group has one for all. */
        uint64_t due_us = is_classic ? group->classic->phase_due_us : member->revoke_due_us;
        uint64_t timeout_ms = is_classic ? longest_ms : member->rebalance_ms;
        uint64_t left_ms = due_us > now_us ? (due_us - now_us) / 1000 : 0;

        if (step != NULL && left_ms + WAIT_MIN_MS <= timeout_ms) {
            (void)snprintf(text, size,
                           "client \"%.64s\" at %.48s (member %.128s) has not %s for %u s, and has "
                           "at most %u s left",
                           member->client_id, member->host, member->id, step,
                           (unsigned)((timeout_ms - left_ms) / 1000), (unsigned)(left_ms / 1000));
            return text;
        }
    }
    return NULL;
}

/* A group that has passed the first record of a transaction reads uncommitted records, and does
 * not wait. The query has only topics that the caller may describe. */
static void causes_fill(const struct group_offset_query *query, const struct consumer_group *group,
                        uint64_t now_us, struct causes *causes, struct sti_group_info *info)
{
    wait_add(causes, STI_WAIT_OFFSETS, group_txn_oldest(group, now_us), "", 0);
    for (int32_t kind = STI_WAIT_RECORDS; kind <= STI_WAIT_AHEAD; kind++) {
        for (uint32_t i = 0; i < query->count; i++) {
            const struct group_log_offset *entry = &query->offsets[i];
            bool ahead = entry->from.offset >= 0 && entry->offset < entry->open.offset;
            if (entry->status == STI_OK && entry->offset <= entry->open.offset &&
                ahead == (kind == STI_WAIT_AHEAD)) {
                wait_add(causes, kind, entry->open, entry->topic, entry->partition);
            }
        }
    }

    const struct group_churn *churn = &group->churn;
    causes->rebalances = (struct sti_group_rebalances){
        .struct_size = sizeof causes->rebalances,
        .count = churn->count,
        .first_ms = (int64_t)(now_us - churn->first_us) / 1000,
        .last_ms = (int64_t)(now_us - churn->last_us) / 1000,
        .departure = churn->departure_us >= churn->first_us ? churn->departure : ""};
    info->rebalances = info->keeps_rebalancing ? &causes->rebalances : NULL;
    info->awaited_member =
        awaited_member(group, now_us, causes->awaited_member, sizeof causes->awaited_member);
    info->waits = causes->pointers;
    info->wait_count = causes->count;
}

/* ---- one group ----------------------------------------------------------------------------- */

/* True if a member has the subscription of the one before it, which is then checked only once. */
static bool is_repeated(const struct consumer_group *group, uint32_t i)
{
    return i > 0 && group->members[i]->subscription == group->members[i - 1]->subscription;
}

/* The number of subscribed topics that a description checks. `group` may be NULL. */
static size_t subscribed_count(const struct consumer_group *group)
{
    size_t count = 0;
    for (uint32_t i = 0; group->kind != GROUP_CLASSIC && i < group->member_count; i++) {
        count += is_repeated(group, i) ? 0 : group->members[i]->subscription->topic_count;
    }
    return count;
}

/* Give the members those of their subscribed topics that the caller may describe.
 * @param names  room for subscribed_count pointers */
static void subscriptions_fill(struct broker *broker, const struct sti_request *request,
                               const struct consumer_group *group, struct sti_group_member *infos,
                               const char **names)
{
    for (uint32_t i = 0; group->kind != GROUP_CLASSIC && i < group->member_count; i++) {
        const struct group_subscription *s = group->members[i]->subscription;
        if (is_repeated(group, i)) {
            infos[i].topics = infos[i - 1].topics;
            infos[i].topic_count = infos[i - 1].topic_count;
            continue;
        }

        infos[i].topics = names;
        for (uint32_t t = 0; t < s->topic_count - (infos[i].regex != NULL); t++) {
            if (broker_is_authorized(broker, request, STI_OP_DESCRIBE, STI_RESOURCE_TOPIC,
                                     s->topics[t])) {
                *names++ = s->topics[t];
                infos[i].topic_count++;
            }
        }
    }
}

/* The records of a partition that the group has yet to finish; -1 if that is not known. */
static int64_t partition_lag(const struct group_kind *kind, const struct group_partition *p,
                             const struct sti_group_row *described)
{
    if (described->end < 0) {
        return -1;
    }

    int64_t first = MAX(described->offset, described->start);
    if (first >= described->end) {
        return 0;
    }

    if (kind->lag_records != NULL) {
        return kind->lag_records(p, first, described->end);
    }
    return described->end - first;
}

static uint32_t offsets_fill(const struct group_offset_query *query,
                             const struct consumer_group *group, struct sti_group_row *entries,
                             const struct sti_group_row **pointers)
{
    const struct group_kind *kind = query->shard->kinds[group->kind];
    int64_t now_ms = sti_now_ms(query->shard->broker->host);
    uint32_t count = 0;
    for (uint32_t i = 0; i < query->count; i++) {
        const struct group_log_offset *from = &query->offsets[i];
        const struct group_partition *p =
            group_find_partition(group, from->topic, from->topic_id, from->partition);
        if (p == NULL) {
            continue;
        }

        bool has_response = from->status == STI_OK;
        int64_t start = 0;
        if (has_response) {
            /* The leader has skipped what was deleted or aborted at the committed offset. */
            start = from->offset > from->from.offset ? from->offset : from->start;
        }

        struct sti_group_row *entry = &entries[count];
        *entry = (struct sti_group_row){
            .struct_size = sizeof *entry,
            .partition = from->partition,
            .topic = from->topic,
            .offset = from->from.offset,
            .last_epoch = p->last_epoch,
            .status = from->status,
            .metadata = p->metadata,
            .metadata_len = p->metadata_len,
            .message = has_response ? NULL : "the leader of the partition has not answered",
            .member_id = p->assignee == NULL ? NULL : p->assignee->id,
            .end = has_response ? from->end : -1,
            .lag_ms = group_lag_ms(from, now_ms),
            .start = start,
            .read_status = p->read_status,
            .member_index = p->assignee == NULL ? -1 : (int32_t)p->assignee->index,
            .target_index = p->target == NULL ? -1 : (int32_t)p->target->index};
        memcpy(entry->topic_id, from->topic_id, sizeof entry->topic_id);

        if (kind->describe_offset != NULL) {
            kind->describe_offset(p, entry);
        }

        entry->lag_records = partition_lag(kind, p, entry);
        pointers[count++] = entry;
    }

    return count;
}

static const char *assignor_name(const struct broker_groups *groups,
                                 const struct consumer_group *group)
{
    const struct group_assignors *set = groups->assignors;
    const struct group_assignor *used = group_assignor_for(set, group);
    if (used == NULL) {
        return "";
    }

    /* The default is shown by the first other name of its instance. */
    for (uint32_t i = 1; i < set->count && used->name[0] == '\0'; i++) {
        if (set->all[i].plugin.name == used->plugin.name) {
            used = &set->all[i];
        }
    }
    return used->name;
}

static void describe_resolved(struct group_offset_query *query)
{
    struct group_shard *shard = query->shard;
    struct sti_group_call *call = query->user;
    struct sti_err err;
    int32_t leader;
    int rc = coordinator_check_serving(&shard->base, &leader, &err);

    const struct consumer_group *group = NULL;
    if (rc == STI_OK) {
        group = group_find(&shard->groups, call->group);
        if (group == NULL) {
            rc = sti_err_set(&err, STI_E_NOT_FOUND, "there is no group %.80s", call->group);
        }
    }
    if (group == NULL) {
        group_call_end(call, rc, leader, &err);
        group_query_free(query);
        return;
    }

    /* The plugin API takes arrays of pointers. They follow the structs in the same allocation. */
    uint32_t members = group->member_count;
    struct sti_group_row *entries = xcalloc(query->count + 1u, sizeof *entries + sizeof(void *));
    struct sti_group_member *infos = xcalloc(members + 1u, sizeof *infos + sizeof(void *));
    const char **names = xcalloc(subscribed_count(group) + 1, sizeof *names);
    const struct sti_group_row **entry_ptrs = (void *)(entries + query->count + 1);
    const struct sti_group_member **member_ptrs = (void *)(infos + members + 1);

    for (uint32_t i = 0; i < members; i++) {
        const struct group_member *member = group->members[i];
        infos[i] = (struct sti_group_member){.struct_size = sizeof *infos,
                                             .id = member->id,
                                             .instance_id = member->instance_id,
                                             .client_id = member->client_id,
                                             .host = member->host};
        shard->kinds[group->kind]->describe_member(group, member, &infos[i]);
        member_ptrs[i] = &infos[i];
    }

    subscriptions_fill(shard->broker, call->request, group, infos, names);

    uint64_t now_us = sti_now_us(shard->broker->host);
    struct sti_group_info info = info_of(shard, group, now_us);
    struct causes causes = {.count = 0};
    causes_fill(query, group, now_us, &causes, &info);
    info.row_count = offsets_fill(query, group, entries, entry_ptrs);
    info.assignor =
        shard->kinds[group->kind]->rebalances ? assignor_name(shard->broker->groups, group) : "";
    info.members = member_ptrs;
    info.rows = entry_ptrs;

    void *assignments = NULL;
    if (group->kind == GROUP_QUEUE) {
        assignments = group_queue_describe_assignments(shard, group, &info, infos);
    }

    const struct sti_group_info *const groups[] = {&info};
    call->groups = groups;
    call->group_count = 1;
    group_call_end(call, STI_OK, -1, NULL);

    free(assignments);
    free(entries);
    free(infos);
    free((void *)names);
    group_query_free(query);
}

void group_describe(struct group_shard *shard, struct sti_group_call *call)
{
    const struct consumer_group *group = group_find(&shard->groups, call->group);
    struct sti_err err;
    size_t entries = 0, text = 0;

    /* Kafka's description of a consumer group has no lag, so it need not wait for leaders. That of a
     * classic group has no entries at all. */
    bool is_kafka = (call->flags & STI_GROUP_KAFKA) != 0;
    bool with_offsets = group != NULL && (group->kind != GROUP_CLASSIC || !is_kafka);
    for (uint32_t t = 0; with_offsets && t < group->topic_count; t++) {
        entries += (size_t)group->topics[t]->count;
        text += strlen(group->topics[t]->name) + 1;
    }

    struct group_offset_query *query = NULL;
    int rc = group_query_for(shard, call, entries, text, describe_resolved, &query, &err);

    if (query == NULL) {
        group_call_end(call, rc, -1, &err);
        return;
    }

    query->skips_leaders = is_kafka && group != NULL && group->kind != GROUP_QUEUE;

    const struct catalog_image *image = catalog_get(shard->broker->catalog);
    for (uint32_t t = 0; with_offsets && t < group->topic_count; t++) {
        const struct group_topic *topic = group->topics[t];
        bool is_shown = group_topic_is_current(image, topic) &&
                        broker_is_authorized(shard->broker, call->request, STI_OP_DESCRIBE,
                                             STI_RESOURCE_TOPIC, topic->name);

        /* A group that runs has no lag in a topic that it has left long ago. */
        if (!is_shown || (group->member_count > 0 && group_topic_is_expired(group, topic))) {
            continue;
        }

        const char *name = group_query_text(query, topic->name);
        for (int32_t i = 0; i < topic->count; i++) {
            const struct group_partition *p = &topic->partitions[i];
            if (!topic->subscribed && p->offset < 0 && p->assignee == NULL) {
                continue;
            }
            const struct sti_group_start from = {.offset = p->offset,
                                                 .timestamp_ms = STI_OFFSET_EARLIEST};
            struct group_log_offset *entry = group_query_add(query, name, topic->id, i, from);
            entry->with_time = p->offset >= 0;
            entry->commit_epoch = group_epoch_to_check(shard->broker, topic, i);
        }
    }
    catalog_unref(image);

    group_query_send(query);
}

/* ---- all groups ---------------------------------------------------------------------------- */

struct listing {
    struct fair_task fair_task; /* its task then visits the shards */
    struct broker *broker;
    struct sti_group_call *call;
    struct coordinator_listing plan;
    struct group_shard *shard; /* the shard being visited */
    int32_t next;              /* index of the next shard */
    int status;
    struct sti_err err;
    struct sti_group_info *groups; /* the listing owns the array and the names */
    uint32_t count, capacity;
    size_t text_len; /* of the names */
    struct group_charge charge;
    bool sees_all; /* the caller needs no right on each group */
};

static int by_name(const void *a, const void *b)
{
    const struct sti_group_info *one = a, *other = b;
    return strcmp(one->name, other->name);
}

static void list_end(struct sti_task *task)
{
    struct listing *list = STI_CONTAINER_OF(task, struct listing, fair_task.task);
    struct sti_group_call *call = list->call;
    struct quota_timer timer;

    quota_timer_start(&timer, &list->broker->limits->quota, call->request);
    const struct sti_group_info **pointers = xcalloc(list->count + 1u, sizeof(*pointers));

    if (list->count > 0) {
        qsort(list->groups, list->count, sizeof *list->groups, by_name);
    }

    for (uint32_t i = 0; i < list->count; i++) {
        pointers[i] = &list->groups[i];
    }

    call->groups = pointers;
    call->group_count = 0;
    int32_t next = -1;
    if (list->status == STI_OK) {
        call->group_count = list->count;
        call->err = list->plan.omission;
        next = list->plan.next_node;
    }
    group_call_end(call, list->status, next, &list->err);

    /* The caller only borrows the result during its callback. */
    for (uint32_t i = 0; i < list->count; i++) {
        free((void *)(uintptr_t)list->groups[i].name);
    }

    free((void *)pointers);
    free(list->groups);
    group_charge_end(&list->charge);
    quota_timer_stop(&timer);
    fair_queue_leave(&list->broker->fair_queues.cpu, list->fair_task.client_key);
    fair_queue_leave(&list->broker->groups->listing, list->fair_task.client_key);
    sti_work_end(list->broker->groups->coordinator.pending);
    free(list);
}

/* True if the measured lag of a topic leaves out no partition that may have records. */
static bool lag_is_whole(const struct catalog_image *image, const struct group_topic *topic)
{
    const struct catalog_topic *catalog = catalog_find(image, topic->name);
    if (catalog == NULL) {
        return true;
    }
    if (topic->subscribed) {
        return topic->lag.known && topic->lag.without_offset == 0;
    }

    /* Without a subscriber, lag.c queries only the partitions that have an offset. */
    int32_t with_offset = 0;
    for (int32_t i = 0; i < topic->count; i++) {
        with_offset += topic->partitions[i].offset >= 0;
    }
    return with_offset == 0 || (topic->lag.known && with_offset >= catalog->partition_count);
}

/* Add up the lag that lag.c has measured. @return false if the call asks for a topic that the group
 * does not use, or that the caller may not describe */
static bool lag_fill(const struct listing *list, const struct consumer_group *group,
                     struct sti_group_info *info)
{
    const struct sti_group_call *call = list->call;
    const char *only = call->row_count > 0 ? call->rows[0]->topic : NULL;
    const struct catalog_image *image = catalog_get(list->broker->catalog);
    bool listed = only == NULL, is_whole = true;

    info->lag_records = info->lag_ms = -1;
    for (uint32_t t = 0; t < group->topic_count; t++) {
        const struct group_topic *topic = group->topics[t];
        if ((only != NULL && strcmp(only, topic->name) != 0) ||
            group_topic_is_expired(group, topic)) {
            continue;
        }

        /* The caller learns that the sum is partial, but no name or figure of the topic. */
        if (!broker_is_authorized(list->broker, call->request, STI_OP_DESCRIBE, STI_RESOURCE_TOPIC,
                                  topic->name)) {
            is_whole = is_whole && !group_topic_is_current(image, topic);
            continue;
        }

        listed = true;
        is_whole = is_whole && lag_is_whole(image, topic);
        if (topic->lag.known) {
            info->lag_records = MAX(info->lag_records, 0) + topic->lag.records;
            info->lag_ms = MAX(info->lag_ms, topic->lag.ms);
        }
    }
    catalog_unref(image);

    /* The oldest record may be in a partition that the sum leaves out. */
    if (!is_whole) {
        info->lag_ms = -1;
    }
    return listed;
}

static void list_add(struct listing *list, const struct consumer_group *group)
{
    bool was_never_used =
        group->epoch == 0 && group->topic_count == 0 && group->kind == GROUP_SERVER_DRIVEN;
    bool wants_expired = (list->call->flags & STI_GROUP_EXPIRED) != 0;
    if (list->status != STI_OK || was_never_used || group_is_expired(group) != wants_expired) {
        return;
    }

    struct sti_group_info info = info_of(list->shard, group, sti_now_us(list->broker->host));
    if ((list->call->flags & STI_GROUP_WITH_LAG) != 0 && !lag_fill(list, group, &info)) {
        return;
    }

    if (list->count == list->capacity) {
        list->capacity = list->capacity * 2 + 16;
        list->groups = xrealloc(list->groups, list->capacity * sizeof *list->groups);
    }

    /* The group may be gone before the listing ends, so its strings are copied. */
    size_t name_len = strlen(info.name) + 1;
    size_t type_len = strlen(info.protocol_type) + 1;
    char *name = xmalloc(name_len + type_len);
    info.name = memcpy(name, info.name, name_len);
    info.protocol_type = memcpy(name + name_len, info.protocol_type, type_len);
    info.protocol = "";
    list->groups[list->count++] = info;
    list->text_len += name_len + type_len;
}

/* Add a group if the caller may see it. @param names  for the next view, or NULL */
static void list_visit(struct listing *list, const struct consumer_group *group,
                       struct buffer *names)
{
    if (!list->sees_all && !broker_is_authorized(list->broker, list->call->request, STI_OP_DESCRIBE,
                                                 STI_RESOURCE_GROUP, group->name)) {
        return;
    }

    list_add(list, group);
    if (names != NULL) {
        size_t len = strlen(group->name) + 1;
        names->failed = names->failed || names->len + len > VIEW_BYTES_MAX;
        buffer_put(names, group->name, len);
    }
}

/* Find the view of a caller, or replace the oldest one. Only rules that the cluster manages are
 * known to depend on principal and host alone. @return NULL if the listing uses none */
static struct group_view *view_of(struct group_shard *shard, const struct sti_request *request)
{
    if (request == NULL || shard->groups.by_name.count < VIEW_GROUPS_MIN ||
        broker_managed_auth(shard->broker) == NULL) {
        return NULL;
    }

    uint64_t version = group_rules_version(shard->broker);
    uint64_t now = sti_now_us(shard->broker->host);
    uint32_t address = origin_of(request->peer).address;
    struct group_view *view = shard->views;

    bool found = false;
    for (int i = 0; !found && i < GROUP_VIEWS; i++) {
        found = shard->views[i].address == address &&
                strcmp(shard->views[i].principal, request->principal) == 0;
        view = found || shard->views[i].due_us < view->due_us ? &shard->views[i] : view;
    }

    if (!found || view->version != version || view->due_us <= now) {
        free(view->names.data);
        *view =
            (struct group_view){.address = address, .version = version, .due_us = now + VIEW_US};
        (void)snprintf(view->principal, sizeof view->principal, "%s", request->principal);
    }

    return view;
}

/* Add the groups of a shard. Those of the view are authorized again, so it never grants a right. */
static void list_shard(struct listing *list, struct group_shard *shard)
{
    const struct group_table *table = &shard->groups;
    struct group_view *view = view_of(shard, list->call->request);
    struct buffer names = {.len = 0};
    uint64_t checked = view == NULL ? 0 : view->serial;

    /* In Kafka, DESCRIBE of the cluster lists all groups. Here that needs a full rule for it, which
     * is also the right to list rules. */
    list->sees_all = broker_managed_auth(list->broker) != NULL &&
                     broker_is_authorized(list->broker, list->call->request, STI_OP_DESCRIBE,
                                          STI_RESOURCE_ACL, "");

    /* The view names the groups that this client could see last time. Only those and the groups
     * created since then need a check. */
    for (size_t at = 0; view != NULL && at < view->names.len;) {
        const char *name = (const char *)view->names.data + at;
        const struct consumer_group *group = group_find(table, name);
        if (group != NULL && group->serial <= checked) {
            list_visit(list, group, &names);
        }
        at += strlen(name) + 1;
    }

    for (struct consumer_group *group =
             LIST_OBJECT(list_last(&table->all), struct consumer_group, node);
         group != NULL && group->serial > checked;
         group = LIST_OBJECT(list_prev(&table->all, &group->node), struct consumer_group, node)) {
        list_visit(list, group, view == NULL ? NULL : &names);
    }

    if (view != NULL) {
        free(view->names.data);
        view->names = names;
        view->serial = table->serial;

        /* An incomplete view would hide groups, so it expires at once. */
        view->due_us = names.failed ? 0 : view->due_us;
    }
}

/* Charge the memory that a listing has now. @return as group_admit_query */
static int list_charge(struct listing *list)
{
    size_t bytes =
        sizeof *list + list->capacity * (sizeof *list->groups + sizeof(void *)) + list->text_len;
    group_charge_end(&list->charge);
    return group_admit_query(list->broker, list->call->request, bytes, &list->charge,
                             &list->call->retry_after_ms, &list->err);
}

/* Post the listing to the next shard, or complete the call after the last one. */
static void listing_next(struct listing *list)
{
    struct broker_groups *groups = list->broker->groups;
    struct group_shard *shard = NULL;

    int32_t index = coordinator_listing_next(&list->plan, list->next);

    pthread_mutex_lock(&groups->coordinator.mu);
    if (list->status == STI_OK && index >= 0) {
        list->next = index + 1;
        shard = group_shard_of(coordinator_shard_get(&groups->coordinator, index));
        if (shard == NULL) {
            list->status = sti_err_set(&list->err, STI_E_UNAVAILABLE, "the node is stopping");
        }
    }

    list->shard = shard;
    if (shard != NULL) { /* after the post, the other strand owns the listing */
        state_topic_enqueue(&shard->base.calls, list->call->request, &list->fair_task.task);
    }
    pthread_mutex_unlock(&groups->coordinator.mu);

    if (shard == NULL) { /* the calls of the last shard must not wait for the response */
        list->fair_task.task.run = list_end;
        fair_queue_enter(&list->broker->fair_queues.cpu, &list->fair_task);
    }
}

static void list_run(struct sti_task *task)
{
    struct listing *list = STI_CONTAINER_OF(task, struct listing, fair_task.task);
    struct group_shard *shard = list->shard;

    state_topic_measure(&shard->base.calls, list->call->request);
    if (shard->base.state != COORDINATOR_SERVING && !list->plan.skips_unavailable) {
        list->status = sti_err_set(&list->err, STI_E_UNAVAILABLE,
                                   "some groups are still being loaded; try again");
    }

    if (shard->base.state == COORDINATOR_SERVING) {
        uint32_t before = list->count;
        list_shard(list, shard);
        if (list->status == STI_OK && list->count > before) {
            list->status = list_charge(list);
        }
    }

    listing_next(list);
}

static void list_begin(struct sti_task *task)
{
    struct listing *list = STI_CONTAINER_OF(task, struct listing, fair_task.task);
    struct sti_group_call *call = list->call;

    int rc = broker_request_check_alive(list->broker, call->request);
    if (rc != STI_OK) {
        list->status = sti_err_set(&list->err, rc, "the listing waited too long");
    } else {
        list->status = coordinator_listing_begin(&list->broker->groups->coordinator,
                                                 (call->flags & STI_GROUP_ALLOW_PARTIAL) != 0,
                                                 &list->plan, &list->err);
    }

    list->fair_task.task.run = list_run;
    listing_next(list);
}

void group_list(struct broker *broker, struct sti_group_call *call)
{
    struct listing *list = xcalloc(1, sizeof *list);
    list->broker = broker;
    list->call = call;

    int rc = list_charge(list);
    if (rc != STI_OK) {
        group_call_end(call, rc, -1, &list->err);
        free(list);
        return;
    }

    list->fair_task =
        (struct fair_task){.task.run = list_begin, .client_key = client_key_of(call->request)};
    sti_work_begin(broker->groups->coordinator.pending);
    fair_queue_enter(&broker->groups->listing, &list->fair_task);
}
