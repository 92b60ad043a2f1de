/* plan.c -- the rules: what a change takes from each topic. It also adds up what the leaders count.
 *
 * An alteration loses something if a retention is shorter, begins to apply, or counts from
 * timestamps alone; if compaction begins or takes younger records or tombstones; if tiering ends;
 * or if a compacted topic gets partitions.
 */
#include <string.h>

#include "broker/losses/internal.h"
#include "broker/topics/topics.h"

enum { SOON_MS = 60000 }; /* a record that expires within this time counts too */

static struct loss_topic topic_of(const struct catalog_topic *catalog)
{
    struct loss_topic topic = {.rule = STREAMIT__INTERNAL__LOSS_RULE__INIT, .catalog = catalog};

    topic.rule.topic_id = (ProtobufCBinaryData){16, (uint8_t *)(uintptr_t)catalog->id};
    topic.rule.partition = -1;
    topic.rule.since_ms = topic.rule.before = topic.rule.keep_bytes = -1;
    return topic;
}

static void topic_add(struct loss_plan *plan, const struct loss_topic *topic)
{
    plan->topics = loss_array_grow(plan->topics, plan->topic_count, sizeof *topic);
    plan->topics[plan->topic_count++] = *topic;
}

/* A limit of retention as it applies to a topic, or INT64_MAX if there is none. */
static int64_t limit_of(const struct topic_config *values, int64_t limit)
{
    return topic_config_deletes(values) && limit >= 0 ? limit : INT64_MAX;
}

static void on_altered(void *arg, const struct catalog_topic *catalog,
                       const struct topic_config *before, const struct topic_config *after)
{
    struct loss_plan *plan = arg;
    struct loss_topic topic = topic_of(catalog);
    Streamit__Internal__LossRule *rule = &topic.rule;

    topic.keep_ms = limit_of(after, after->retention_ms);
    topic.changes_basis = topic.keep_ms < INT64_MAX &&
                          after->retention_basis == TOPIC_AGE_FROM_TIMESTAMP &&
                          before->retention_basis != TOPIC_AGE_FROM_TIMESTAMP;
    if (topic.changes_basis || topic.keep_ms < limit_of(before, before->retention_ms)) {
        rule->since_ms = MAX(sti_now_ms(plan->broker->host) + SOON_MS - topic.keep_ms, 0);
        rule->ages_from_arrival = after->retention_basis != TOPIC_AGE_FROM_TIMESTAMP;
    }
    if (limit_of(after, after->retention_bytes) < limit_of(before, before->retention_bytes)) {
        rule->keep_bytes = after->retention_bytes;
    }
    rule->untiers = before->tiered != 0 && after->tiered == 0;

    if (topic_config_compacts(after)) {
        topic.compacts = !topic_config_compacts(before);
        topic.shortens_lag =
            !topic.compacts && after->min_compaction_lag_ms < before->min_compaction_lag_ms;
        topic.drops_tombstones =
            topic.compacts || after->delete_retention_ms < before->delete_retention_ms;
        topic.moves_keys = plan->call->partitions > catalog->partition_count;
    }
    rule->reads_keys = topic.drops_tombstones || topic.shortens_lag || topic.moves_keys;

    if (rule->since_ms >= 0 || rule->keep_bytes >= 0 || rule->untiers || rule->reads_keys) {
        topic_add(plan, &topic);
    }
}

void loss_plan_add_altered(struct loss_plan *plan, const struct sti_topic_change *change)
{
    broker_alter_visit(plan->broker, plan->image, change, on_altered, plan);
}

void loss_plan_add(struct loss_plan *plan, const struct catalog_topic *catalog)
{
    const struct sti_preview *call = plan->call;
    struct loss_topic topic = topic_of(catalog);
    Streamit__Internal__LossRule *rule = &topic.rule;

    bool takes_all =
        call->change == STI_CHANGE_DELETE_TOPIC || call->change == STI_CHANGE_DELETE_GROUP;
    if (!takes_all && call->to.offset >= 0) {
        rule->before = call->to.offset;
    } else if (takes_all || call->to.timestamp_ms == STI_OFFSET_LATEST) {
        rule->before = INT64_MAX;
    } else if (call->to.timestamp_ms >= 0) {
        rule->since_ms = call->to.timestamp_ms;
    }

    rule->partition = takes_all ? -1 : call->partition;
    rule->stops_at_transaction = call->change == STI_CHANGE_DELETE_RECORDS;
    topic_add(plan, &topic);
}

static int by_name(const void *left, const void *right)
{
    const struct loss_topic *a = left, *b = right;
    return strcmp(a->catalog->name, b->catalog->name);
}

void loss_plan_seal(struct loss_plan *plan)
{
    if (plan->topic_count > 0) {
        qsort(plan->topics, plan->topic_count, sizeof *plan->topics, by_name);
    }

    /* Two nodes can name the topics of a group while it moves between them. */
    size_t count = 0;
    plan->request.rules = xcalloc(plan->topic_count + 1, sizeof(void *));
    for (size_t i = 0; i < plan->topic_count; i++) {
        if (count == 0 || plan->topics[count - 1].catalog != plan->topics[i].catalog) {
            plan->topics[count] = plan->topics[i];
            plan->request.rules[count] = &plan->topics[count].rule;
            count++;
        }
    }
    plan->request.n_rules = plan->topic_count = count;
}

/* ---- the answers of the leaders -------------------------------------------------------------- */

static void partitions_init(struct loss_topic *topic)
{
    Streamit__Internal__LossRule *rule = &topic->rule;
    size_t count = (size_t)topic->catalog->partition_count;

    rule->n_starts = rule->n_cuts = rule->n_ends = rule->n_scattered = count;
    rule->starts = xcalloc(4 * count, sizeof *rule->starts);
    rule->cuts = rule->starts + count;
    rule->ends = rule->cuts + count;
    rule->scattered = rule->ends + count;
    for (size_t i = 0; i < count; i++) {
        rule->cuts[i] = rule->ends[i] = -1;
    }

    topic->uncounted = rule->partition < 0 ? topic->catalog->partition_count : 1;
}

static bool log_is_valid(const Streamit__Internal__LogLoss *log)
{
    int64_t lowest = MIN(MIN(log->position_cut, log->size_cut), log->tier_cut);
    int64_t highest = MAX(MAX(log->position_cut, log->size_cut), log->tier_cut);

    return log->start >= 0 && log->start <= lowest && highest <= log->end && log->keyless >= 0 &&
           log->older_values >= 0 && log->keys >= 0 && log->tombstones >= 0 && log->unread >= 0;
}

/* @return true if the partition loses records */
static bool log_take(struct loss_topic *topic, const Streamit__Internal__LogLoss *log)
{
    Streamit__Internal__LossRule *rule = &topic->rule;
    size_t i = (size_t)log->partition;

    /* Two nodes can answer for a partition while its leader changes. */
    bool is_wanted = rule->partition < 0 || rule->partition == log->partition;
    if (i >= rule->n_ends || !is_wanted || rule->ends[i] >= 0 || !log_is_valid(log)) {
        return false;
    }

    rule->starts[i] = log->start;
    rule->ends[i] = log->end;
    rule->cuts[i] = MAX(MAX(log->position_cut, log->size_cut), log->tier_cut);
    if (topic->compacts || topic->shortens_lag) {
        rule->scattered[i] = loss_sum(loss_sum(log->keyless, log->older_values), log->unread);
    }
    if (topic->drops_tombstones) {
        int64_t unread = topic->compacts || topic->shortens_lag ? 0 : log->unread;
        rule->scattered[i] = loss_sum(rule->scattered[i], loss_sum(log->tombstones, unread));
    }

    topic->uncounted--;
    topic->records = loss_sum(topic->records, log->end - log->start);
    topic->by_position = loss_sum(topic->by_position, log->position_cut - log->start);
    topic->by_size = loss_sum(topic->by_size, log->size_cut - log->start);
    topic->by_tier = loss_sum(topic->by_tier, log->tier_cut - log->start);
    topic->keyless = loss_sum(topic->keyless, log->keyless);
    topic->older_values = loss_sum(topic->older_values, log->older_values);
    topic->keys = loss_sum(topic->keys, log->keys);
    topic->tombstones = loss_sum(topic->tombstones, log->tombstones);
    topic->unread = loss_sum(topic->unread, log->unread);
    topic->has_transactions |= log->has_transactions != 0;
    return rule->cuts[i] > log->start || rule->scattered[i] > 0;
}

bool loss_plan_take_logs(struct loss_plan *plan, const struct loss_round *round)
{
    bool loses = loss_is_of_group(plan->call); /* any reset forgets failed jobs */

    for (size_t i = 0; i < plan->topic_count; i++) {
        partitions_init(&plan->topics[i]);
    }

    for (uint32_t i = 0; i < round->count; i++) {
        const Streamit__Internal__LossResponse *response = round->answers[i].response;
        for (size_t k = 0; response != NULL && k < response->n_logs; k++) {
            const Streamit__Internal__LogLoss *log = response->logs[k];
            if (log->rule < plan->topic_count) {
                loses |= log_take(&plan->topics[log->rule], log);
            }
        }
    }
    return loses;
}

void loss_plan_fini(struct loss_plan *plan)
{
    for (size_t i = 0; i < plan->topic_count; i++) {
        free(plan->topics[i].rule.starts);
    }
    free(plan->topics);
    free(plan->request.rules);
    if (plan->image != NULL) {
        catalog_unref(plan->image);
    }
}
