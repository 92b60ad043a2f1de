/* lag.c -- the metrics of groups: lag and rebalances.
 *
 * Every five seconds a shard makes a round over the groups of each client. It queries the leaders
 * of all partitions with committed offsets or subscribers, and the result replaces the previous one.
 * An unknown lag has no series, because 0 would be wrong. A partition with records but no offset is
 * counted apart, because only its consumer has chosen whether it starts at the beginning or the end.
 *
 * Fairness. A shard has one small query at a time, and clients take turns to add a topic to it. So
 * the memory does not grow with the offsets, and no round waits for that of another client. A
 * client with many offsets rests longer between its rounds. Unused groups are left out of most
 * rounds, so that they do not delay the others. Expired offsets have no series.
 *
 * At most broker.metrics_topics_max pairs of group and topic have their own series, in equal parts
 * for the clients that need them. Groups in use come first (enum rank).
 * The others are combined under group="*", topic="*".
 */
#include "broker/groups/expiry.h"
#include "broker/groups/lost_offsets.h"
#include "broker/groups/shard.h"

#include "lib/base/xalloc.h"

#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

enum {
    REFRESH_US = 5000000,
    UNUSED_MS = 600000, /* without members or commits */
    OFFSET_US = 100,    /* the least rest of a client, for each offset that it has on this node */
    QUERY_PARTITIONS = 512 /* a query ends with the topic that reaches this many partitions */
};

/* The order in which the groups of a client get series. */
enum rank {
    RANK_MEMBERS,
    RANK_RECENT, /* it commits without members, or they have just gone */
    RANK_UNUSED,
    RANKS
};

/* A pair of group and topic that can get its own series. */
struct lag_entry {
    const char *group, *topic;
    enum rank rank;
    struct group_lag lag;
};

/* The result of a round. The names follow the entries. */
struct lag_result {
    uint32_t groups, members, count;
    uint64_t used_offsets; /* of the groups that are not RANK_UNUSED */
    struct group_lag rest; /* of the pairs beyond broker.metrics_topics_max */
    struct lag_entry entries[];
};

/* The groups that one client has created in one shard. */
struct lag_client {
    struct list_node in_node;       /* in groups->lags. @locks lags_mu */
    struct list_node in_shard;      /* in shard->lag.clients */
    struct list_node in_ready;      /* in shard->lag.ready */
    struct pool_account *account;   /* holds a reference; may be NULL */
    struct list unvisited, visited; /* of struct consumer_group */
    bool in_round;
    bool with_unused;          /* this round also queries the unused groups */
    uint64_t unused_due_us;    /* the earliest time of the next such round */
    uint64_t due_us;           /* the time of the next round */
    struct lag_result *result; /* or NULL. @locks lags_mu */
};

int64_t group_lag_records(const struct group_log_offset *entry)
{
    /* What was deleted or aborted at the committed offset is no lag. */
    return entry->status != STI_OK || entry->from.offset < 0 ? -1 : entry->end - entry->offset;
}

int64_t group_lag_ms(const struct group_log_offset *entry, int64_t now_ms)
{
    int64_t lag = group_lag_records(entry);
    if (lag <= 0) {
        return lag;
    }
    if (entry->time_ms < 0) {
        return -1;
    }

    /* A producer can give its records a time in the future. */
    return now_ms > entry->time_ms ? now_ms - entry->time_ms : 0;
}

static void lag_add(struct group_lag *to, const struct group_lag *from)
{
    to->without_offset += from->without_offset;
    if (from->known) {
        to->records += from->records;
        to->records_max = MAX(to->records_max, from->records_max);
        to->ms = MAX(to->ms, from->ms);
        to->known = true;
    }
}

static bool has_series(const struct group_lag *lag)
{
    return lag->known || lag->without_offset > 0;
}

/* ---- clients ------------------------------------------------------------------------------- */

/* Find or add the client of an account. */
static struct lag_client *client_get(struct group_shard *shard, struct pool_account *account)
{
    struct broker_groups *groups = shard->broker->groups;

    LIST_FOR_EACH (client, &shard->lag.clients, struct lag_client, in_shard) {
        if (client->account == account) {
            return client;
        }
    }

    struct lag_client *client = xcalloc(1, sizeof *client);
    client->account = account == NULL ? NULL : pool_ref(account);
    list_push_back(&shard->lag.clients, &client->in_shard);

    /* The entries that one account has in different shards stay next to each other. */
    struct lag_client *sibling = NULL;
    pthread_mutex_lock(&groups->lags_mu);
    LIST_FOR_EACH (other, &groups->lags, struct lag_client, in_node) {
        if (other->account == account) {
            sibling = other;
        }
    }

    if (sibling != NULL) {
        list_insert_after(&sibling->in_node, &client->in_node);
    } else {
        list_push_back(&groups->lags, &client->in_node);
    }
    pthread_mutex_unlock(&groups->lags_mu);
    return client;
}

static bool has_groups(const struct lag_client *client)
{
    return !list_is_empty(&client->unvisited) || !list_is_empty(&client->visited);
}

static void client_free(struct broker_groups *groups, struct lag_client *client)
{
    STI_ASSERT(!has_groups(client));

    pthread_mutex_lock(&groups->lags_mu);
    list_remove(&client->in_node);
    pthread_mutex_unlock(&groups->lags_mu);

    list_remove(&client->in_shard);
    list_remove(&client->in_ready);
    pool_close(client->account);
    free(client->result);
    free(client);
}

void group_lags_clear(struct group_shard *shard)
{
    LIST_FOR_EACH_SAFE (client, &shard->lag.clients, struct lag_client, in_shard) {
        client_free(shard->broker->groups, client);
    }
}

/* ---- rounds -------------------------------------------------------------------------------- */

static enum rank rank_of(const struct consumer_group *group, int64_t now_ms)
{
    if (group->member_count > 0) {
        return RANK_MEMBERS;
    }
    return group->active_ms > now_ms - UNUSED_MS ? RANK_RECENT : RANK_UNUSED;
}

/* Add a group to a result that has room for `entries_max` pairs.
 * @param names  where the next names go; NULL: only count
 * @return the bytes of the names */
static size_t result_add(struct lag_result *result, const struct consumer_group *group,
                         enum rank rank, uint32_t entries_max, char *names)
{
    size_t len = 0;
    result->groups += !group_is_expired(group);
    result->members += group->member_count;

    for (uint32_t t = 0; t < group->topic_count; t++) {
        const struct group_topic *topic = group->topics[t];
        if (rank != RANK_UNUSED) {
            result->used_offsets += (uint64_t)topic->count;
        }
        if (!has_series(&topic->lag) || group_topic_is_expired(group, topic)) {
            continue;
        }

        /* Pairs beyond the limit are summed up, so that the totals stay right. */
        if (result->count == entries_max) {
            lag_add(&result->rest, &topic->lag);
            continue;
        }

        if (names != NULL) {
            char *topic_name = stpcpy(names + len, group->name) + 1;
            (void)stpcpy(topic_name, topic->name);
            result->entries[result->count] =
                (struct lag_entry){names + len, topic_name, rank, topic->lag};
        }
        result->count++;
        len += strlen(group->name) + strlen(topic->name) + 2;
    }
    return len;
}

/* Call result_add for the visited groups, by rank. */
static size_t result_fill(struct lag_result *result, const struct lag_client *client,
                          int64_t now_ms, uint32_t entries_max, char *names)
{
    size_t len = 0;
    for (enum rank rank = 0; rank < RANKS; rank++) {
        LIST_FOR_EACH (group, &client->visited, struct consumer_group, lag_node) {
            if (rank_of(group, now_ms) == rank) {
                len += result_add(result, group, rank, entries_max,
                                  names == NULL ? NULL : names + len);
            }
        }
    }
    return len;
}

/* Copy the known lags of the visited groups. */
static struct lag_result *result_new(const struct lag_client *client, int64_t now_ms,
                                     uint32_t entries_max)
{
    struct lag_result size = {.count = 0};
    size_t len = result_fill(&size, client, now_ms, entries_max, NULL);

    struct lag_result *result =
        xcalloc(1, sizeof *result + size.count * sizeof *result->entries + len);
    (void)result_fill(result, client, now_ms, entries_max, (char *)(result->entries + size.count));
    return result;
}

/* Export the result of a round, and prepare the next one. */
static void round_end(struct group_shard *shard, struct lag_client *client)
{
    struct broker *broker = shard->broker;
    struct lag_result *result = result_new(client, sti_now_ms(broker->host),
                                           (uint32_t)broker->topics->conf->metrics_topics_max);

    /* The offsets in all shards count, so it is no use to spread the groups over them. */
    uint64_t used_offsets = 0;
    pthread_mutex_lock(&broker->groups->lags_mu);
    struct lag_result *old = client->result;
    client->result = result;
    LIST_FOR_EACH (other, &broker->groups->lags, struct lag_client, in_node) {
        if (other->account == client->account && other->result != NULL) {
            used_offsets += other->result->used_offsets;
        }
    }
    pthread_mutex_unlock(&broker->groups->lags_mu);
    free(old);

    uint64_t now_us = sti_now_us(broker->host);
    client->due_us = MAX(client->due_us, now_us + used_offsets * OFFSET_US);
    if (client->with_unused && client->account != NULL) {
        client->unused_due_us =
            now_us + pool_held(client->account) / GROUP_PARTITION_BYTES * OFFSET_US;
    }

    client->in_round = false;
    list_move_all(&client->visited, &client->unvisited); /* new groups go last */
    list_move_all(&client->unvisited, &client->visited);
}

static void query_next(struct group_shard *shard);

/* Set the lag of a topic from the entries of its partitions. It is unknown if that of a committed
 * offset is, or if it would leave out all records. */
static void topic_resolve(struct group_shard *shard, const struct group_log_offset *entries,
                          uint32_t count)
{
    struct consumer_group *group = group_find(&shard->groups, entries->group);
    struct group_topic *topic = group == NULL ? NULL : group_find_topic(group, entries->topic);
    if (topic == NULL || memcmp(topic->id, entries->topic_id, sizeof topic->id) != 0) {
        return;
    }

    group_losses_check(shard, group, topic, entries, count);

    const struct group_kind *kind = shard->kinds[group->kind];
    int64_t now_ms = sti_now_ms(shard->broker->host);
    struct group_lag lag = {.known = false};
    bool has_failed = false;

    for (const struct group_log_offset *entry = entries; entry < entries + count; entry++) {
        if (entry->partition >= topic->count) {
            continue;
        }
        if (entry->from.offset < 0) {
            lag.without_offset += entry->status != STI_OK || entry->start < entry->end;
            continue;
        }

        int64_t records = group_lag_records(entry), ms = group_lag_ms(entry, now_ms);
        if (kind->lag_records != NULL && records > 0) {
            records =
                kind->lag_records(&topic->partitions[entry->partition], entry->offset, entry->end);
            ms = records == 0 ? 0 : ms;
        }

        lag_add(&lag, &(struct group_lag){records, records, ms, .known = true});
        has_failed = has_failed || records < 0 || ms < 0;
    }

    lag.known = !has_failed && (lag.known || lag.without_offset == 0);
    topic->lag = lag;
}

static void lag_resolved(struct group_offset_query *query)
{
    struct group_shard *shard = query->shard;
    const struct group_log_offset *entries = query->offsets;

    /* The entries of one group and topic follow each other, and share their copy of its name. */
    uint32_t first = 0;
    for (uint32_t i = 1; query->generation == shard->base.generation && i <= query->count; i++) {
        if (i == query->count || entries[i].topic != entries[first].topic) {
            topic_resolve(shard, &entries[first], i - first);
            first = i;
        }
    }

    free(query);
    shard->lag.querying = false;

    LIST_FOR_EACH (client, &shard->lag.clients, struct lag_client, in_shard) {
        if (client->in_round && !list_is_linked(&client->in_ready)) {
            round_end(shard, client);
        }
    }

    query_next(shard);
}

/* A topic of a group. */
struct pair {
    const struct consumer_group *group;
    struct group_topic *topic;
};

/* Take the next topic of the client whose turn it is. The topic is NULL if its group has no
 * more. */
static struct pair next_pair(struct group_shard *shard, int64_t now_ms)
{
    struct lag_client *client =
        LIST_OBJECT(list_pop_front(&shard->lag.ready), struct lag_client, in_ready);
    struct consumer_group *group =
        LIST_OBJECT(list_first(&client->unvisited), struct consumer_group, lag_node);
    struct pair pair = {.group = group};

    if (group != NULL && !client->with_unused && rank_of(group, now_ms) == RANK_UNUSED) {
        group->lag_topic = group->topic_count; /* it keeps its last lag */
    }
    if (group != NULL && group->lag_topic < group->topic_count) {
        pair.topic = group->topics[group->lag_topic++];
    }
    if (group != NULL && group->lag_topic >= group->topic_count) {
        group->lag_topic = 0;
        list_remove(&group->lag_node);
        list_push_back(&client->visited, &group->lag_node);
    }
    if (!list_is_empty(&client->unvisited)) {
        list_push_back(&shard->lag.ready, &client->in_ready);
    }
    return pair;
}

/* Add an entry for each partition that has an offset or a subscriber. Listings show the old lag
 * until the result. */
static void query_add(struct group_offset_query *query, const struct pair *pair)
{
    struct group_topic *topic = pair->topic;
    uint32_t before = query->count;
    const char *group = group_query_text(query, pair->group->name);
    const char *name = group_query_text(query, topic->name);

    for (int32_t i = 0; i < topic->count; i++) {
        const struct sti_group_start from = {.offset = topic->partitions[i].offset,
                                             .timestamp_ms = STI_OFFSET_EARLIEST};
        if (from.offset >= 0 || topic->subscribed) {
            struct group_log_offset *entry = group_query_add(query, name, topic->id, i, from);
            entry->group = group;
            entry->with_time = from.offset >= 0 && !group_topic_is_expired(pair->group, topic);
            entry->commit_epoch = group_epoch_to_check(query->shard->broker, topic, i);
        }
    }

    if (query->count == before) {
        topic->lag = (struct group_lag){.known = false};
    }
}

/* Send the next query, unless one is in progress or all rounds have ended. */
static void query_next(struct group_shard *shard)
{
    struct pair pairs[QUERY_PARTITIONS];
    size_t count = 0, entries = 0, text = 0;
    if (shard->lag.querying || shard->base.ending || list_is_empty(&shard->lag.ready)) {
        return;
    }

    int64_t now_ms = sti_now_ms(shard->broker->host);
    while (MAX(entries, count) < QUERY_PARTITIONS && !list_is_empty(&shard->lag.ready)) {
        struct pair pair = next_pair(shard, now_ms);
        if (pair.topic != NULL) {
            pairs[count++] = pair;
            entries += (size_t)pair.topic->count;
            text += strlen(pair.group->name) + strlen(pair.topic->name) + 2;
        }
    }
    struct group_offset_query *query = group_query_new(shard, entries, text, lag_resolved);
    for (size_t i = 0; query != NULL && i < count; i++) {
        query_add(query, &pairs[i]);
    }
    if (query != NULL) {
        shard->lag.querying = true;
        group_query_send(query);
    }
}

void group_lag_refresh(struct group_shard *shard, uint64_t now_us)
{
    STI_ASSERT_ON_STRAND(&shard->base.strand);

    GROUP_FOR_EACH (group, &shard->groups) {
        if (!list_is_linked(&group->lag_node)) {
            struct lag_client *client = client_get(shard, group->charge.account);
            list_push_back(&client->unvisited, &group->lag_node);
        }
    }

    LIST_FOR_EACH_SAFE (client, &shard->lag.clients, struct lag_client, in_shard) {
        /* Without a query, a client is also in a round if memory has run out. */
        bool is_idle = !client->in_round || !shard->lag.querying;

        if (!has_groups(client)) {
            client_free(shard->broker->groups, client);
        } else if (is_idle && now_us >= client->due_us && !list_is_linked(&client->in_ready)) {
            client->in_round = true;
            client->with_unused = now_us >= client->unused_due_us;
            client->due_us = now_us + REFRESH_US;
            list_push_back(&shard->lag.ready, &client->in_ready);
        }
    }

    query_next(shard);
}

void group_track_rebalance(struct group_shard *shard, struct consumer_group *group, uint64_t now_us)
{
    struct broker_groups *groups = shard->broker->groups;
    bool starts = group->moving > 0 && group->rebalance_start_us == 0;

    /* Rebalances can overlap, or take no time, so their starts alone do not count them. */
    if (group->classic != NULL ? group->classic->generation != group->churn.generation
                               : starts || group->member_count != group->churn.members) {
        group->churn.generation = group->classic != NULL ? group->classic->generation : 0;
        if (!group_is_of_plugin(group->name)) { /* its members come back with each reload */
            group_churn_note(&group->churn, group->member_count, now_us);
        }
    }

    if (starts) {
        group->rebalance_start_us = now_us;
        sti_metric_add(groups->rebalances, 1);
    } else if (group->moving == 0 && group->rebalance_start_us != 0) {
        uint64_t took_us = now_us - group->rebalance_start_us;
        group->rebalance_start_us = 0;
        sti_histogram_record(groups->rebalance_us, took_us);
        sti_log(shard->broker->host, STI_LOG_INFO, "group_stable",
                "every partition of the group is assigned to its member",
                STI_F_STR("group", group->name), STI_F_UINT("members", group->member_count),
                STI_F_INT("epoch", group->epoch), STI_F_UINT("ms", took_us / 1000));
    }
}

/* ---- metrics ------------------------------------------------------------------------------- */

char *group_label(char *at, const char *name, const char *value)
{
    at = stpcpy(stpcpy(at, name), "=\"");
    for (; *value != '\0'; value++) {
        if (*value == '"' || *value == '\\') {
            *at++ = '\\';
        }
        *at++ = *value;
    }

    *at++ = '"';
    *at = '\0';
    return at;
}

void group_lag_labels(char *labels, const char *group, const char *topic)
{
    char *at = group_label(labels, "group", group);
    *at++ = ',';
    (void)group_label(at, "topic", topic);
}

/* Count the series if each client gets at most `each`. @locks groups->lags_mu held */
static uint64_t series_count(const struct broker_groups *groups, uint32_t each)
{
    STI_ASSERT_LOCKED(&groups->lags_mu);
    const struct pool_account *account = NULL;
    uint64_t count = 0;
    uint32_t left = each;

    LIST_FOR_EACH (client, &groups->lags, struct lag_client, in_node) {
        left = client->account == account ? left : each;
        account = client->account;
        uint32_t taken = client->result == NULL ? 0 : MIN(client->result->count, left);
        count += taken;
        left -= taken;
    }
    return count;
}

/* How the series are divided. */
struct division {
    uint32_t each;  /* each client gets up to this many */
    uint32_t spare; /* this many clients that need more get one more */
};

/* Find the largest `each` for which the series are within their limit.
 * @locks groups->lags_mu held */
static struct division divide(const struct broker_groups *groups)
{
    uint32_t max = (uint32_t)groups->broker->topics->conf->metrics_topics_max, low = 0, high = max;
    while (low < high) {
        uint32_t middle = high - (high - low) / 2;
        if (series_count(groups, middle) <= max) {
            low = middle;
        } else {
            high = middle - 1;
        }
    }
    return (struct division){.each = low, .spare = max - (uint32_t)series_count(groups, low)};
}

/* The state of group_lags_visit. */
struct series_walk {
    group_lag_fn *visit;
    void *arg;
    struct division division;
    uint32_t taken; /* pairs of the current client */
    struct group_lag rest;
};

/* Visit the pairs of one rank. Those without a series are added to walk->rest. */
static void visit_rank(struct series_walk *walk, const struct lag_result *result, enum rank rank)
{
    struct division *division = &walk->division;
    for (uint32_t i = 0; result != NULL && i < result->count; i++) {
        const struct lag_entry *pair = &result->entries[i];
        if (pair->rank != rank) {
            continue;
        }

        if (walk->taken < division->each + (division->spare > 0)) {
            division->spare -= walk->taken == division->each;
            walk->visit(walk->arg, pair->group, pair->topic, &pair->lag);
        } else {
            lag_add(&walk->rest, &pair->lag);
        }
        walk->taken++;
    }
}

/* Visit the pairs of one client by rank. Its parts in other shards follow `first` in the list. */
static void visit_client(struct series_walk *walk, const struct list *all,
                         const struct lag_client *first)
{
    walk->taken = 0;
    for (enum rank rank = 0; rank < RANKS; rank++) {
        const struct lag_client *client = first;
        while (client != NULL && client->account == first->account) {
            visit_rank(walk, client->result, rank);
            client = LIST_OBJECT(list_next(all, &client->in_node), struct lag_client, in_node);
        }
    }
}

void group_lags_visit(const struct broker_groups *groups, group_lag_fn *visit, void *arg)
{
    STI_ASSERT_LOCKED(&groups->lags_mu);
    struct series_walk walk = {.visit = visit, .arg = arg, .division = divide(groups)};
    const struct lag_client *previous = NULL;

    LIST_FOR_EACH (client, &groups->lags, struct lag_client, in_node) {
        if (previous == NULL || previous->account != client->account) {
            visit_client(&walk, &groups->lags, client);
        }

        if (client->result != NULL) {
            lag_add(&walk.rest, &client->result->rest);
        }
        previous = client;
    }

    if (has_series(&walk.rest)) {
        visit(arg, "*", "*", &walk.rest);
    }
}

/* The export of one field of struct group_lag. */
struct gauge {
    size_t field;
    double scale;
    const char *name, *help;
    const struct sti_metrics_visitor *visitor;
    void *arg;
};

static void gauge_entry(void *arg, const char *group, const char *topic,
                        const struct group_lag *lag)
{
    const struct gauge *gauge = arg;
    char labels[GROUP_LABELS_MAX];
    int64_t value;

    if (!lag->known && gauge->field != offsetof(struct group_lag, without_offset)) {
        return;
    }

    memcpy(&value, (const char *)lag + gauge->field, sizeof value);
    group_lag_labels(labels, group, topic);
    gauge->visitor->value(gauge->arg, STI_METRIC_GAUGE, gauge->name, labels, gauge->help,
                          (double)value * gauge->scale);
}

void group_lags_export(const struct broker_groups *groups,
                       const struct sti_metrics_visitor *visitor, void *arg)
{
    struct gauge gauges[] = {
        {offsetof(struct group_lag, records), 1, "streamit_group_lag_records",
         "Lag of a consumer group: records of a topic that it has not committed yet", visitor, arg},
        {offsetof(struct group_lag, records_max), 1, "streamit_group_lag_records_max",
         "Lag of a consumer group in the partition of a topic that is furthest behind, in records",
         visitor, arg},
        {offsetof(struct group_lag, ms), 0.001, "streamit_group_lag_seconds",
         "Lag of a consumer group in time: age of the oldest record of a topic that it has not "
         "committed yet",
         visitor, arg},
        {offsetof(struct group_lag, without_offset), 1, "streamit_group_partitions_without_offset",
         "Subscribed partitions with records but no committed offset. The lag leaves them out",
         visitor, arg}};
    uint64_t count = 0, members = 0;

    LIST_FOR_EACH (client, &groups->lags, struct lag_client, in_node) {
        count += client->result == NULL ? 0 : client->result->groups;
        members += client->result == NULL ? 0 : client->result->members;
    }

    visitor->value(arg, STI_METRIC_GAUGE, "streamit_groups", NULL,
                   "Consumer groups owned by this node", (double)count);
    visitor->value(arg, STI_METRIC_GAUGE, "streamit_group_members", NULL,
                   "Members of the consumer groups owned by this node", (double)members);

    for (size_t i = 0; i < countof(gauges); i++) {
        group_lags_visit(groups, gauge_entry, &gauges[i]);
    }
}
