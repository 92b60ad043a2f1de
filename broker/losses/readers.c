/* readers.c -- counts the unfinished work that a change takes from the groups that this node
 * coordinates, and from the sessions that its plugins know.
 *
 * A change of a topic concerns only readers whose records are promised to somebody: forwarders,
 * queues and sessions. Other consumer groups often stay behind on purpose, or are abandoned.
 */
#include <string.h>

#include "broker/groups/shard.h"
#include "broker/groups/state/queue.h"
#include "broker/losses/internal.h"
#include "streamit/broker_backlog.h"

/* A rule, and what the sessions of one plugin lose by it. */
struct target {
    const Streamit__Internal__LossRule *rule;
    int64_t *oldest; /* for each partition, the lowest position; NULL without sessions */
    int64_t sessions;
    uint64_t last_session;
};

struct count {
    struct sti_task task;
    struct broker *broker;
    const Streamit__Internal__LossRequest *request;
    loss_respond_fn *respond;
    void *arg;

    struct target *targets; /* sorted by topic ID */
    struct coordinator_listing listing;
    struct group_shard *shard; /* the one that is being visited */
    int32_t next_shard;
    Streamit__Internal__LossResponse response;
};

static int by_topic_id(const void *left, const void *right)
{
    const struct target *a = left, *b = right;
    return memcmp(a->rule->topic_id.data, b->rule->topic_id.data, 16);
}

static struct target *target_find(const struct count *count, const uint8_t *topic_id)
{
    const Streamit__Internal__LossRule rule = {.topic_id = {16, (uint8_t *)(uintptr_t)topic_id}};
    return bsearch(&(struct target){.rule = &rule}, count->targets, count->request->n_rules,
                   sizeof *count->targets, by_topic_id);
}

/* Add a row to the response. It has its ID and name in the same allocation. */
static Streamit__Internal__ReaderLoss *reader_add(struct count *count, const uint8_t *topic_id,
                                                  const char *name,
                                                  Streamit__Internal__ReaderLoss__Kind kind)
{
    Streamit__Internal__LossResponse *response = &count->response;
    size_t size = strlen(name) + 1;
    Streamit__Internal__ReaderLoss *reader = xmalloc(sizeof *reader + 16 + size);

    streamit__internal__reader_loss__init(reader);
    reader->topic_id = (ProtobufCBinaryData){16, memcpy(reader + 1, topic_id, 16)};
    reader->name = memcpy(reader->topic_id.data + 16, name, size);
    reader->kind = kind;

    response->readers = loss_array_grow(response->readers, response->n_readers, sizeof(void *));
    response->readers[response->n_readers++] = reader;
    return reader;
}

/* How many of `all` records of a partition are lost, if `after_cut` of them lie after its cut. */
static int64_t lost_of(const Streamit__Internal__LossRule *rule, size_t partition, int64_t all,
                       int64_t after_cut)
{
    return all - MIN(after_cut, all) + MIN(MIN(after_cut, all), rule->scattered[partition]);
}

/* The lost records of a partition from `offset` on. */
static int64_t lost_from(const Streamit__Internal__LossRule *rule, size_t partition, int64_t offset)
{
    int64_t end = rule->ends[partition];
    if (offset >= end) {
        return 0;
    }
    return lost_of(rule, partition, end - MAX(offset, rule->starts[partition]),
                   end - rule->cuts[partition]);
}

/* ---- groups ---------------------------------------------------------------------------------- */

static int64_t jobs_from(const struct group_partition *p, int64_t from, int64_t end)
{
    from = MAX(from, p->offset);
    return from < end ? group_queue_kind.lag_records(p, from, end) : 0;
}

static void topic_count(struct count *count, const struct consumer_group *group,
                        const struct group_topic *topic, const Streamit__Internal__LossRule *rule,
                        Streamit__Internal__ReaderLoss__Kind kind)
{
    bool forgets_failed = count->request->group[0] != '\0';
    bool reads_all = topic->subscribed || kind != STREAMIT__INTERNAL__READER_LOSS__KIND__CONSUMERS;
    int64_t backlog = 0, failed = 0;

    for (size_t i = 0; i < rule->n_ends; i++) {
        const struct group_partition *p = i < (size_t)topic->count ? &topic->partitions[i] : NULL;
        int64_t start = rule->starts[i], cut = rule->cuts[i], end = rule->ends[i];
        if (end < 0) {
            continue;
        }

        if (p == NULL || p->offset < 0) {
            backlog = loss_sum(backlog, reads_all ? lost_from(rule, i, start) : 0);
        } else if (group->kind != GROUP_QUEUE) {
            backlog = loss_sum(backlog, lost_from(rule, i, p->offset));
        } else {
            int64_t kept = forgets_failed ? 0 : group_queue_count(p, cut).failed;
            failed = loss_sum(failed, lost_of(rule, i, group_queue_count(p, start).failed, kept));
            backlog = loss_sum(backlog,
                               lost_of(rule, i, jobs_from(p, start, end), jobs_from(p, cut, end)));
        }
    }

    if (backlog > 0 || failed > 0) {
        Streamit__Internal__ReaderLoss *reader = reader_add(count, topic->id, group->name, kind);
        reader->backlog = backlog;
        reader->failed = failed;
    }
}

static void group_count(struct count *count, const struct consumer_group *group)
{
    Streamit__Internal__ReaderLoss__Kind kind = STREAMIT__INTERNAL__READER_LOSS__KIND__CONSUMERS;
    if (group->kind == GROUP_QUEUE) {
        kind = STREAMIT__INTERNAL__READER_LOSS__KIND__QUEUE;
    } else if (group_is_of_plugin(group->name)) {
        kind = STREAMIT__INTERNAL__READER_LOSS__KIND__FORWARDER;
    } else if (count->request->group[0] == '\0') {
        return;
    }

    for (uint32_t i = 0; i < group->topic_count; i++) {
        const struct group_topic *topic = group->topics[i];
        const struct target *target = target_find(count, topic->id);
        if (target != NULL) {
            topic_count(count, group, topic, target->rule, kind);
        } else if (count->request->n_rules == 0) {
            (void)reader_add(count, topic->id, group->name, kind);
        }
    }
}

static void shards_continue(struct count *count);

/* @thread the strand of the shard */
static void shard_run(struct sti_task *task)
{
    struct count *count = STI_CONTAINER_OF(task, struct count, task);
    const struct group_table *table = &count->shard->groups;
    const char *only = count->request->group;

    if (count->shard->base.state != COORDINATOR_SERVING) {
        count->response.lacks_readers = true;
    } else if (only[0] == '\0') {
        LIST_FOR_EACH (group, &table->all, struct consumer_group, node) {
            group_count(count, group);
        }
    } else if (group_find(table, only) != NULL) {
        group_count(count, group_find(table, only));
    }

    shards_continue(count);
}

/* ---- sessions -------------------------------------------------------------------------------- */

static void on_position(void *arg, const struct sti_backlog_position *at)
{
    struct target *target = target_find(arg, at->topic_id);
    size_t partition = (size_t)at->partition;
    if (target == NULL || partition >= target->rule->n_ends || at->offset < 0 ||
        lost_from(target->rule, partition, at->offset) == 0) {
        return;
    }

    if (target->oldest == NULL) {
        size_t bytes = target->rule->n_ends * sizeof *target->oldest;
        target->oldest = memcpy(xmalloc(bytes), target->rule->ends, bytes);
    }
    target->oldest[partition] = MIN(target->oldest[partition], at->offset);
    target->sessions += target->last_session != at->session;
    target->last_session = at->session;
}

static void plugin_count(void *arg, const struct sti_binding *binding)
{
    struct count *count = arg;
    const struct sti_backlog *backlog = (const void *)binding->vtable;

    if (backlog->iface.major != STI_BACKLOG_MAJOR || backlog->iface.minor != STI_BACKLOG_MINOR ||
        backlog->positions(binding->self, on_position, count) != STI_OK) {
        count->response.lacks_readers = true;
    }

    for (size_t i = 0; i < count->request->n_rules; i++) {
        struct target *target = &count->targets[i];
        if (target->oldest == NULL) {
            continue;
        }

        Streamit__Internal__ReaderLoss *reader =
            reader_add(count, target->rule->topic_id.data, binding->name,
                       STREAMIT__INTERNAL__READER_LOSS__KIND__SESSIONS);
        reader->sessions = target->sessions;
        for (size_t k = 0; k < target->rule->n_ends; k++) {
            reader->backlog =
                loss_sum(reader->backlog, lost_from(target->rule, k, target->oldest[k]));
        }

        free(target->oldest);
        *target = (struct target){.rule = target->rule};
    }
}

/* ---- the steps ------------------------------------------------------------------------------- */

static void finish_run(struct sti_task *task)
{
    struct count *count = STI_CONTAINER_OF(task, struct count, task);
    const struct sti_host *host = count->broker->host;

    sti_work_end(count->broker->groups->coordinator.pending);
    if (count->request->group[0] == '\0') {
        host->each(host->ctx, STI_BACKLOG_ID, plugin_count, count);
    }
    count->respond(count->arg, &count->response);

    for (size_t i = 0; i < count->response.n_readers; i++) {
        free(count->response.readers[i]);
    }
    free(count->response.readers);
    free(count->targets);
    free(count);
}

/* Post the count to the next shard, or finish it after the last one. */
static void shards_continue(struct count *count)
{
    const struct sti_host *host = count->broker->host;
    struct coordinator *coordinator = &count->broker->groups->coordinator;
    int32_t index = coordinator_listing_next(&count->listing, count->next_shard);

    pthread_mutex_lock(&coordinator->mu);
    struct coordinator_shard *shard = index < 0 ? NULL : coordinator_shard_get(coordinator, index);
    if (shard != NULL) { /* after the post, its strand owns the count */
        count->shard = group_shard_of(shard);
        count->next_shard = index + 1;
        count->task.run = shard_run;
        state_topic_enqueue(&shard->calls, &broker_internal_request, &count->task);
    }
    pthread_mutex_unlock(&coordinator->mu);

    if (shard == NULL) {
        count->response.lacks_readers |= index >= 0; /* the node is stopping */
        count->task.run = finish_run;
        host->post(host->ctx, &count->task);
    }
}

void loss_readers_count(struct broker *broker, const Streamit__Internal__LossRequest *request,
                        loss_respond_fn *respond, void *arg)
{
    struct coordinator *coordinator = &broker->groups->coordinator;
    struct count *count = xmalloc(sizeof *count);

    *count = (struct count){.broker = broker,
                            .request = request,
                            .respond = respond,
                            .arg = arg,
                            .targets = xcalloc(request->n_rules + 1, sizeof *count->targets),
                            .response = STREAMIT__INTERNAL__LOSS_RESPONSE__INIT};
    for (size_t i = 0; i < request->n_rules; i++) {
        count->targets[i].rule = request->rules[i];
    }
    qsort(count->targets, request->n_rules, sizeof *count->targets, by_topic_id);

    (void)coordinator_listing_begin(coordinator, true, &count->listing, NULL);
    count->response.lacks_readers = count->listing.omission.msg[0] != '\0';

    sti_work_begin(coordinator->pending);
    shards_continue(count);
}
