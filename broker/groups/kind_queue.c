/* kind_queue.c -- runs a queue group: the heartbeats of its workers, and its start offsets.
 *
 * The workers of one subscription divide its leaders (state/queue_assign.h). A worker has each
 * partition of its leaders whose start offset is stored. Partitions are shared, so nothing is
 * revoked: each heartbeat computes the list, and the epoch of the worker grows when the list
 * differs. A heartbeat that names topics waits for their start offsets, except in partitions
 * without a leader.
 *
 * Workers are not stored. The group is written only for a new subscription, for its first worker
 * and after its last one. If it had workers, the next coordinator waits one session timeout for
 * them before it treats the group as empty.
 */
#include "broker/groups/queue_groups.h"

#include <stdlib.h>
#include <string.h>

#include "broker/catalog/group_config.h"
#include "broker/groups/admission.h"
#include "broker/groups/state/queue.h"
#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum {
    WAIT_US = 3000000,       /* the longest wait of a heartbeat */
    JOIN_DELAY_US = 400000,  /* see delay_join */
    INTERVAL_SHORT_MS = 500, /* see interval_ms_of */
    INTERVAL_PER_WORKER_MS = 10,
    SILENT_INTERVALS =
        2 /* after this many heartbeat intervals, others take over a worker's leaders */
};

/* ---- assignment ---------------------------------------------------------------------------- */

/* An offline partition counts for its preferred leader, so that it has workers when it returns. */
static int32_t leader_of(const struct catalog_partition *partition)
{
    return partition->leader >= 0 ? partition->leader : partition->replicas[0];
}

static void count_leaders(const struct group_subscription *s, const struct catalog_image *image,
                          const struct group_config *config, struct group_leaders *leaders)
{
    for (uint32_t t = 0; t < s->topic_count; t++) {
        const struct catalog_topic *catalog = catalog_find(image, s->topics[t]);
        if (catalog == NULL || strcmp(s->topics[t], config->dead_letter_topic) == 0) {
            continue;
        }
        for (int32_t i = 0; i < catalog->partition_count; i++) {
            group_leaders_add(leaders, leader_of(&catalog->partitions[i]));
        }
    }
}

/* True if a worker has probably crashed. Its leaders must not wait for the end of its session. */
static bool is_silent(const struct group_member *member, const struct group_config *config,
                      uint64_t now_us)
{
    uint64_t heard_us = member->session_due_us - member->session_ms * UINT64_C(1000);
    uint64_t silence_us = config->heartbeat_interval_ms * UINT64_C(1000) * SILENT_INTERVALS;
    return member->poll == NULL && now_us > heard_us + silence_us;
}

/* The rank of a worker among those with its subscription that are not silent. It is the worker's
 * position, but the last workers fill the positions of silent ones, so that no other rank changes.
 * @param count  gets the number of ranks */
static uint32_t rank_of(const struct consumer_group *group, const struct group_member *member,
                        const struct group_config *config, uint64_t now_us, uint32_t *count)
{
    uint32_t position = 0, active = 0, active_behind = 0;
    for (uint32_t i = 0; i < group->member_count; i++) {
        if (group->members[i]->subscription == member->subscription) {
            bool is_active = !is_silent(group->members[i], config, now_us);
            position += i < member->index;
            active += is_active;
            active_behind += is_active && i > member->index;
        }
    }
    *count = active;
    if (position < active) {
        return position;
    }

    /* The last active worker fills the first silent position, the one before it the second, and so
     * on. */
    uint32_t rank = 0, silent = 0;
    for (uint32_t i = 0; i < member->index; i++) {
        if (group->members[i]->subscription == member->subscription) {
            silent += is_silent(group->members[i], config, now_us);
            if (silent > active_behind) {
                break;
            }
            rank++;
        }
    }
    STI_ASSERT(rank < active);
    return rank;
}

/* The partitions that a worker can have now. */
struct assignment {
    uint32_t count;
    uint64_t hash;
    struct group_node_range leaders;
    uint32_t leader_count; /* the nodes in that range that are up */
    bool divided;          /* the topics have several leaders, so it depends on the other workers */
    bool incomplete;       /* another partition lacks its start offset */
    bool starting;         /* such a partition has a leader */
    bool unmatched;        /* the group needs a refresh to find that partition */
    bool has_dead_letters; /* the dead-letter topic is subscribed to, and was left out */
};

/* @param topic  NULL if the group does not have it yet @param entries  as with list_partitions */
static void add_topic(struct assignment *a, const struct catalog_topic *catalog,
                      const struct group_topic *topic, struct sti_group_row *entries)
{
    int32_t known = topic == NULL ? 0 : topic->count;
    uint32_t before = a->count;
    a->unmatched = a->unmatched || known < catalog->partition_count;
    for (int32_t i = 0; i < catalog->partition_count; i++) {
        /* A partition is assigned only when the group has a start offset for it. */
        if (i >= known || topic->partitions[i].offset < 0) {
            a->incomplete = true;
            a->starting = a->starting || catalog->partitions[i].leader >= 0;
            continue;
        }
        if (!group_range_has(a->leaders, leader_of(&catalog->partitions[i]))) {
            continue;
        }

        if (entries != NULL) {
            entries[a->count] =
                (struct sti_group_row){.struct_size = sizeof *entries,
                                       .partition = i,
                                       .topic = topic->name,
                                       .offset = topic->partitions[i].offset,
                                       .last_epoch = topic->partitions[i].last_epoch,
                                       .end = -1,
                                       .lag_ms = -1};
            memcpy(entries[a->count].topic_id, topic->id, sizeof topic->id);
        }
        a->count++;
        a->hash = (a->hash + (uint64_t)i + 1) * UINT64_C(0x9e3779b97f4a7c15);
    }

    if (a->count > before) {
        a->hash = siphash_slot(a->hash + a->count, catalog->id, sizeof catalog->id);
    }
}

/* @param entries  NULL, or room for all partitions of the result */
static struct assignment
list_partitions(const struct consumer_group *group, const struct group_subscription *s,
                const struct catalog_image *image, const struct group_config *config,
                struct group_node_range leaders, struct sti_group_row *entries)
{
    struct assignment a = {.leaders = leaders};
    for (uint32_t t = 0; t < s->topic_count; t++) {
        const struct catalog_topic *catalog = catalog_find(image, s->topics[t]);
        const struct group_topic *topic = group_find_topic(group, s->topics[t]);

        if (strcmp(s->topics[t], config->dead_letter_topic) == 0) {
            a.has_dead_letters = true;
        } else if (catalog != NULL) {
            bool matched = topic != NULL &&
                           memcmp(topic->id, catalog->id, sizeof catalog->id) == 0 &&
                           group_is_matched(s, topic);
            add_topic(&a, catalog, matched ? topic : NULL, entries);
        }
    }

    return a;
}

/* @param member  has a waiting heartbeat */
static struct assignment assignment_of(struct group_shard *shard,
                                       const struct consumer_group *group,
                                       const struct group_member *member,
                                       const struct catalog_image *image,
                                       const struct group_config *config)
{
    struct group_leaders leaders = {.count = 0};
    count_leaders(member->subscription, image, config, &leaders);

    bool divided = leaders.count > 1;
    uint32_t rank = 0, worker_count = 1;
    if (divided) {
        rank = rank_of(group, member, config, sti_now_us(shard->broker->host), &worker_count);
        shard->steps += group->member_count + (uint64_t)leaders.partition_count * leaders.count;
    }
    const struct group_node_range range = group_leaders_assign(&leaders, rank, worker_count);

    struct assignment a = list_partitions(group, member->subscription, image, config, range, NULL);
    a.divided = divided;
    for (uint32_t i = 0; i < leaders.count; i++) {
        int32_t id = leaders.nodes[i].id;
        a.leader_count += group_range_has(range, id) && catalog_node_is_up(image, id);
    }
    return a;
}

/* Set the bit of each partition of a description whose leader is in the range. */
static void mark_partitions(const struct catalog_image *image, const struct sti_group_info *info,
                            struct group_node_range leaders, uint8_t *bits)
{
    const struct catalog_topic *catalog = NULL;
    for (uint32_t i = 0; i < info->row_count; i++) {
        const struct sti_group_row *entry = info->rows[i];
        if (i == 0 || entry->topic != info->rows[i - 1]->topic) {
            catalog = catalog_find(image, entry->topic);
        }

        bool exists = catalog != NULL && entry->partition < catalog->partition_count;
        if (exists && group_range_has(leaders, leader_of(&catalog->partitions[entry->partition]))) {
            bits[i / 8] |= (uint8_t)(1u << i % 8);
        }
    }
}

void *group_queue_describe_assignments(struct group_shard *shard,
                                       const struct consumer_group *group,
                                       const struct sti_group_info *info,
                                       struct sti_group_member *workers)
{
    /* Workers with the same leaders share one bitmap. */
    uint32_t capacity = MIN(group->member_count, 2u * GROUP_LEADERS_MAX), count = 0;
    uint32_t len = (info->row_count + 7) / 8;
    struct group_node_range *ranges = xcalloc(capacity + 1u, sizeof *ranges + len);
    uint8_t *bitmaps = (uint8_t *)(ranges + capacity);

    const struct catalog_image *image = catalog_get(shard->broker->catalog);
    for (uint32_t i = 0; i < group->member_count; i++) {
        const struct group_node_range range = group->members[i]->leaders;
        uint32_t k = 0;
        while (k < count && (ranges[k].first != range.first || ranges[k].last != range.last)) {
            k++;
        }
        bool has_all = range.first == 0 && range.last == INT32_MAX;
        if (has_all || k == capacity) {
            continue;
        }

        uint8_t *bits = bitmaps + (size_t)k * len;
        if (k == count) {
            ranges[count++] = range;
            mark_partitions(image, info, range, bits);
        }
        workers[i].assignment = bits;
        workers[i].assignment_len = len;
    }
    catalog_unref(image);
    return ranges;
}

/* ---- responses ----------------------------------------------------------------------------- */

/* Only a heartbeat can change an assignment, so they are frequent where a change can be urgent. In
 * a large group, each leader has other workers meanwhile. */
static uint32_t interval_ms_of(const struct consumer_group *group,
                               const struct group_config *config, const struct assignment *a)
{
    uint32_t interval_ms = UINT32_MAX;

    if (a->incomplete) {
        interval_ms = INTERVAL_SHORT_MS;
    } else if (a->divided) {
        interval_ms =
            MAX((uint32_t)INTERVAL_SHORT_MS, group->member_count * INTERVAL_PER_WORKER_MS);
    }
    return MIN(interval_ms, config->heartbeat_interval_ms);
}

/* Workers often start together, and the first would lock records at all leaders. So a new worker
 * with several leaders waits briefly for others, except after a failover.
 * @return true while it waits */
static bool delay_join(struct group_shard *shard, const struct consumer_group *group,
                       struct group_member *member, const struct assignment *a)
{
    uint64_t now = sti_now_us(shard->broker->host);
    bool is_new = member->epoch == 0 && group->rejoin_us == 0;
    if (!is_new || a->leader_count <= 1 || now >= member->poll_due_us) {
        return false;
    }

    member->poll_due_us = MIN(member->poll_due_us, now + JOIN_DELAY_US);
    coordinator_schedule(&shard->base, member->poll_due_us);
    return true;
}

/* Respond to the waiting heartbeat of a worker. */
static void send_assignment(struct group_shard *shard, const struct consumer_group *group,
                            struct group_member *member, const struct catalog_image *image,
                            const struct group_config *config, const struct assignment *a)
{
    struct sti_group_poll *call = member->poll;

    member->leaders = a->leaders;
    if (member->epoch == 0 || member->assignment_hash != a->hash) {
        member->epoch = member->epoch % GROUP_EPOCH_MAX + 1;
        member->assignment_hash = a->hash;
        if (a->has_dead_letters) {
            sti_log(shard->broker->host, STI_LOG_WARN, "group_topic_not_assigned",
                    "a queue group cannot read its own dead-letter topic: use another group for it",
                    STI_F_STR("group", group->name), STI_F_STR("topic", config->dead_letter_topic));
        }
    }

    /* After an error a worker sends its topics again, and expects its whole assignment. */
    call->unchanged = member->epoch == call->member_epoch && call->topics == NULL;
    uint32_t count = call->unchanged ? 0 : a->count;
    struct sti_group_row *entries = xcalloc(count + 1u, sizeof *entries + sizeof(void *));
    const struct sti_group_row **pointers = (void *)(entries + count + 1);
    if (count > 0) {
        (void)list_partitions(group, member->subscription, image, config, a->leaders, entries);
    }
    for (uint32_t i = 0; i < count; i++) {
        pointers[i] = &entries[i];
    }
    shard->steps += (uint64_t)count * GROUP_FIND_STEPS;

    member->poll = NULL;
    member->session_due_us = sti_now_us(shard->broker->host) + member->session_ms * UINT64_C(1000);
    call->heartbeat->interval_ms = interval_ms_of(group, config, a);
    call->epoch = member->epoch;
    call->member = member->id;
    call->assigned = pointers;
    call->assigned_count = count;
    group_poll_complete(shard->broker, call, STI_OK, NULL);
    free(entries);
}

/* Respond to the waiting heartbeat of a worker, unless it must wait longer.
 * @return its assignment */
static struct assignment try_respond(struct group_shard *shard, const struct consumer_group *group,
                                     struct group_member *member)
{
    const struct catalog_image *image = catalog_get(shard->broker->catalog);
    struct group_config config;
    group_config_get(image, group->name, &config);
    const struct assignment a = assignment_of(shard, group, member, image, &config);

    bool awaits_start = a.starting && member->poll->topics != NULL &&
                        sti_now_us(shard->broker->host) < member->poll_due_us;
    bool is_ready = member->awaited_epoch <= group->stored_epoch && !awaits_start;
    if (is_ready && !delay_join(shard, group, member, &a)) {
        send_assignment(shard, group, member, image, &config, &a);
    }
    catalog_unref(image);
    return a;
}

/* A later task responds to the heartbeats that do not fit into the slice. */
static void notify(struct group_shard *shard, struct consumer_group *group)
{
    const struct group_subscription *starting = NULL; /* its other workers must wait too */
    uint64_t before = shard->steps;
    for (uint32_t i = 0; i < group->member_count; i++) {
        struct group_member *member = group->members[i];
        if (member->poll == NULL || member->subscription == starting) {
            continue;
        }

        if (shard->steps > before && group_slice_is_over(shard)) {
            group_refresh_later(shard, group, "");
            return;
        }
        starting = try_respond(shard, group, member).starting ? member->subscription : starting;
    }
}

/* ---- heartbeats ---------------------------------------------------------------------------- */

static int compare_names(const void *a, const void *b)
{
    return strcmp(*(const char *const *)a, *(const char *const *)b);
}

/* Copy the possible topic names of a heartbeat, sorted and without repeats. @return their number */
static uint32_t sort_names(const struct sti_group_poll *call, const char **names)
{
    uint32_t count = 0;

    for (uint32_t i = 0; i < call->topic_count; i++) {
        names[i] = call->topics[i];
    }

    qsort((void *)names, call->topic_count, sizeof *names, compare_names);
    for (uint32_t i = 0; i < call->topic_count; i++) {
        if (group_is_topic_name(names[i]) &&
            (count == 0 || strcmp(names[i], names[count - 1]) != 0)) {
            names[count++] = names[i];
        }
    }
    return count;
}

/* Give a worker the topics of `view`, if the limits allow it. @param member  NULL adds a worker
 * @return the worker, or NULL with an error */
static struct group_member *subscribe(struct group_shard *shard, struct consumer_group *group,
                                      struct group_member *member, struct sti_group_poll *view,
                                      struct pool_account *payer, struct sti_err *err)
{
    const struct sti_request *request =
        view->request == NULL ? &broker_internal_request : view->request;
    struct group_subscription *s = group_find_subscription(group, view->topics, view->topic_count);
    bool writes = s == NULL || !group->has_workers;

    /* One more worker with the same topics needs no refresh, which would visit all workers. */
    bool stale = group->stale || member != NULL || s == NULL || group_is_past(s);

    if (member != NULL && member->subscription == s) {
        return member;
    }
    if (group_admit_worker(shard, group, member, view, writes, payer, err) != STI_OK) {
        return NULL;
    }

    group_make_queue(shard, group);
    if (member == NULL) {
        member = group_add_member(group, view->member_id, "", request->client_id, request->peer);
    }

    s = group_subscribe(group, member, view->topics, view->topic_count, payer);
    if (s == NULL) {
        if (member->subscription == NULL) {
            group_remove_member(group, member);
        }
        sti_err_set(err, STI_E_UNAVAILABLE, "out of memory");
        return NULL;
    }

    if (writes) {
        group->has_workers = true;
        group->past_epoch = group_raise_epoch(group);
        group_set_cause(group, request);
    }

    group->stale = stale;
    member->polled = true;
    member->awaited_epoch = group->epoch;
    return member;
}

/* Apply a heartbeat that joins or names topics. `member` and the result are as with subscribe. */
static struct group_member *set_topics(struct group_shard *shard, struct consumer_group *group,
                                       struct group_member *member, struct sti_group_poll *call,
                                       const char *id, struct pool_account *payer,
                                       struct sti_err *err)
{
    const char **names = calloc(call->topic_count + 1u, sizeof *names);
    if (names == NULL) {
        sti_err_set(err, STI_E_UNAVAILABLE, "out of memory");
        return NULL;
    }

    struct sti_group_poll view = {.request = call->request,
                                  .member_id = id,
                                  .topics = names,
                                  .topic_count = sort_names(call, names)};
    member = subscribe(shard, group, member, &view, payer, err);
    call->retry_after_ms = view.retry_after_ms;
    free((void *)names);
    return member;
}

/* @param member  the worker with the id of the heartbeat, or NULL */
static int heartbeat_check(const struct consumer_group *group, const struct group_member *member,
                           const struct sti_group_poll *call, const struct group_config *config,
                           struct sti_err *err)
{
    if (member == NULL && call->member_epoch != 0) {
        return sti_err_set(err, STI_E_UNKNOWN_MEMBER, "group %.80s has no member %.80s: join again",
                           group->name, call->member_id);
    }
    if (member != NULL && call->member_epoch > member->epoch) {
        return sti_err_set(err, STI_E_UNKNOWN_EPOCH,
                           "member %.80s does not have epoch %d: join again", member->id,
                           call->member_epoch);
    }

    if (group->deleting_offsets) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the offsets are being deleted; try again");
    }

    for (uint32_t i = 0; call->member_epoch >= 0 && i < call->topic_count; i++) {
        if (call->topics[i][0] != '\0' && strcmp(call->topics[i], config->dead_letter_topic) == 0) {
            return sti_err_set(
                err, STI_E_INVALID_ARGUMENT,
                "group %.80s cannot read its own dead-letter topic %.80s: use another group for it",
                group->name, call->topics[i]);
        }
    }

    return STI_OK;
}

/* Renew the session of a worker, and respond to its heartbeat now or later. */
static void respond(struct group_shard *shard, struct consumer_group *group,
                    struct group_member *member, struct sti_group_poll *call)
{
    uint64_t now = sti_now_us(shard->broker->host);
    if (member->poll != NULL) {
        group_poll_end(shard, member, STI_OK, NULL);
    }

    member->poll = call;
    member->poll_due_us = group_response_due(call->request, now, WAIT_US);
    member->session_due_us = member->poll_due_us + member->session_ms * UINT64_C(1000);
    const struct assignment a = try_respond(shard, group, member);

    group->stale = group->stale || a.unmatched || (a.incomplete && group->moving == 0);
    if (group->stale || group->epoch != group->stored_epoch) {
        group_mark_dirty(shard, group);
    }
    coordinator_schedule(&shard->base, MIN(member->poll_due_us, now + GROUP_TICK_US));
}

int group_queue_heartbeat(struct group_shard *shard, struct consumer_group *group,
                          struct sti_group_poll *call, const char *new_id,
                          struct pool_account *payer, struct sti_err *err)
{
    struct group_member *named = group_find_member(group, call->member_id);

    /* Another client has not been authorized for the topics of that worker. */
    struct group_member *member = named != NULL && named->charge.account == payer ? named : NULL;
    const struct catalog_image *image = catalog_get(shard->broker->catalog);
    uint64_t index = image->index;
    struct group_config config;

    group_config_get(image, group->name, &config);
    int rc = heartbeat_check(group, member, call, &config, err);
    catalog_unref(image);

    if (rc != STI_OK) {
        return rc;
    }

    if (named != NULL && (member == NULL || call->member_epoch == STI_MEMBER_LEAVES)) {
        group_set_cause(group, call->request);
        group_evict(shard, group, named,
                    member == NULL ? "another client has joined with its id" : NULL);
    }

    if (call->member_epoch == STI_MEMBER_LEAVES) {
        call->epoch = STI_MEMBER_LEAVES;
        call->member = call->member_id;
        call->unchanged = true;
        group_poll_complete(shard->broker, call, STI_OK, NULL);
        return STI_OK;
    }

    if (call->member_epoch == 0 || call->topics != NULL) {
        member = set_topics(shard, group, member, call,
                            call->member_id[0] == '\0' ? new_id : call->member_id, payer, err);
    }
    if (member == NULL) {
        return err->code;
    }
    if (member->subscription->since_index == 0) {
        member->subscription->since_index = index;
    }

    if (call->heartbeat->rack != NULL) {
        group_set_rack(member, call->heartbeat->rack);
    }

    member->session_ms = config.session_timeout_ms;
    respond(shard, group, member, call);
    return STI_OK;
}

/* ---- the kind ------------------------------------------------------------------------------ */

static void loaded(struct consumer_group *group, uint64_t now)
{
    STI_ASSERT(group->member_count == 0);
    group->rejoin_us = group->has_workers ? MAX(now, UINT64_C(1)) : 0;
}

static uint64_t tick(struct group_shard *shard, struct consumer_group *group, uint64_t now,
                     const struct sti_err *not_serving)
{
    if (group->rejoin_us != 0 && not_serving != NULL) {
        group->rejoin_us = now;
    } else if (group->rejoin_us != 0 && group_rejoin_left_us(shard, group) == 0) {
        group->rejoin_us = 0;
        group->active_ms = broker_clock_stamp(shard->broker);
        group_mark_dirty(shard, group);
    }

    for (uint32_t i = 0; not_serving == NULL && i < group->member_count; i++) {
        if (group->members[i]->poll != NULL && group->members[i]->poll_due_us <= now) {
            (void)try_respond(shard, group, group->members[i]);
        }
    }
    return group_polling_tick(shard, group, now, not_serving);
}

static bool refresh(struct group_shard *shard, struct consumer_group *group,
                    const struct catalog_image *image, enum group_refresh *left)
{
    struct sti_group_start start = {.timestamp_ms = STI_OFFSET_LATEST, .offset = -1};
    struct group_config config;
    int64_t now_ms = sti_now_ms(shard->broker->host);

    if (!group_match_members(shard, group, image, true)) {
        *left = GROUP_REFRESH_UNFINISHED;
        return false;
    }

    /* Workers do not choose where to start: that is a setting of the group. */
    group_config_get(image, group->name, &config);
    if (config.offset_reset == GROUP_RESET_EARLIEST) {
        start.timestamp_ms = STI_OFFSET_EARLIEST;
    } else if (config.offset_reset == GROUP_RESET_BY_DURATION) {
        start.timestamp_ms = MAX(now_ms - config.offset_reset_ms, 0);
    }

    for (uint32_t i = 0; i < group->member_count; i++) {
        group->members[i]->start = start;
    }

    group_mark_subscribed(group);
    group->stale = false;
    *left = group_init_offsets(shard, group, image);

    /* A start at the end refers to this time, so that a slow lookup skips no records. */
    for (uint32_t t = 0; t < group->topic_count; t++) {
        struct group_topic *topic = group->topics[t];
        if (!topic->subscribed || topic->ready) {
            topic->joined_ms = 0;
        } else if (topic->joined_ms == 0) {
            topic->joined_ms = now_ms;
        }
    }

    return true;
}

/* Partitions without a start offset count as moving, so that each round looks them up again. */
static void reconcile(struct consumer_group *group, uint64_t now)
{
    (void)now;

    group->moving = 0;
    for (uint32_t t = 0; t < group->topic_count; t++) {
        for (int32_t i = 0; group->topics[t]->subscribed && i < group->topics[t]->count; i++) {
            group->moving += group->topics[t]->partitions[i].offset < 0;
        }
    }

    if (group->has_workers && group->member_count == 0 && group->rejoin_us == 0) {
        group->has_workers = false;
        (void)group_raise_epoch(group);
    }
}

static void remove_member(struct consumer_group *group, struct group_member *member, uint64_t now)
{
    bool stale = group->stale || member->subscription->members == 1;
    (void)now;
    group_remove_member(group, member);
    group->stale = stale;
}

static void describe(const struct consumer_group *group, struct sti_group_info *info)
{
    info->state = STI_GROUP_STABLE;
    info->epoch = group->epoch;
    info->kind = STI_GROUP_QUEUE;
    info->protocol_type = info->protocol = "";
}

static void describe_offset(const struct group_partition *p, struct sti_group_row *entry)
{
    entry->offset = p->offset;
    entry->metadata = NULL;
    entry->metadata_len = 0;

    const struct group_queue_counts counts = group_queue_count(p, 0);
    entry->delivered_end = counts.end;
    entry->unfinished = counts.unfinished;
    entry->dead_waiting = counts.dead_waiting;
    entry->dead = counts.dead;

    if (entry->struct_size > offsetof(struct sti_group_row, failed)) {
        entry->failed = group_queue_count(p, entry->start).failed;
    }
}

static int64_t lag_records(const struct group_partition *p, int64_t from, int64_t end)
{
    const struct group_queue_counts counts = group_queue_count(p, from);
    int64_t undelivered = end - MAX(counts.end, from);
    return MIN(counts.unfinished + MAX(undelivered, 0), end - from);
}

const struct group_kind group_queue_kind = {.loaded = loaded,
                                            .tick = tick,
                                            .end_cancelled = group_polling_end_cancelled,
                                            .refresh = refresh,
                                            .reconcile = reconcile,
                                            .notify = notify,
                                            .fail_member = group_polling_fail_member,
                                            .remove_member = remove_member,
                                            .describe = describe,
                                            .describe_member = group_polling_describe_member,
                                            .describe_offset = describe_offset,
                                            .lag_records = lag_records};
