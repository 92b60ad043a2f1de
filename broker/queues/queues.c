/* queues.c -- the lifecycle of this folder, and the table of the queue groups on this node. */
#include <string.h>

#include "broker/queues/internal.h"
#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"

static uint64_t name_hash(const char *name)
{
    return siphash_slot(0, name, strlen(name));
}

static struct queue_group *find_queue_group(struct broker_queues *queues, const char *name)
{
    STI_ASSERT_LOCKED(&queues->mu);

    HASH_FOR_BUCKET (group, &queues->by_name, name_hash(name), struct queue_group, by_name) {
        if (strcmp(group->name, name) == 0) {
            return group;
        }
    }
    return NULL;
}

/* Free a group without queues and timer, unless it has a session or its task will run again. */
static void group_free(struct queue_group *group)
{
    const struct sti_host *host = group->broker->host;
    struct broker_queues *queues = group->broker->queues;
    struct pool_account *account = group->account;

    pthread_mutex_lock(&queues->mu);
    bool unused = group->session_count == 0 && !atomic_load(&group->task.posted);
    if (unused) {
        list_remove(&group->node);
        hash_table_remove(&queues->by_name, &group->by_name);
        queue_series_release(group->series);
    }
    pthread_mutex_unlock(&queues->mu);

    hash_table_fini(&group->queues);
    if (unused) {
        host->strand_fini(host->ctx, &group->strand);
        queue_free(account, group, sizeof *group);
        pool_close(account);
        sti_work_end(queues->work);
    }
}

static void group_run(struct sti_task *task)
{
    struct queue_group *group = STI_CONTAINER_OF(task, struct queue_group, task.task);

    atomic_store(&group->task.posted, false);
    queue_enter(group);

    if (queue_is_draining(group)) {
        LIST_FOR_EACH (session, &group->sessions, struct sti_queue_session, node) {
            queue_wake(group, &session->task);
        }
    }

    uint64_t due_us = queue_log_losses(group);
    queue_timer_set(group, &group->timer, due_us);

    if (due_us == BROKER_NEVER && queue_timer_stop(group, &group->timer) &&
        group->queues.count == 0) {
        group_free(group);
    }
}

static void timer_run(struct sti_task *task)
{
    struct queue_group *group = STI_CONTAINER_OF(task, struct queue_group, timer.timer.task);
    group->timer.due_us = 0;
    queue_wake(group, &group->task);
}

/* @return as queue_alloc  @locks queues->mu held */
static struct queue_group *group_new(struct broker_queues *queues, const char *name,
                                     const struct queue_client *client, struct sti_err *err)
{
    const struct sti_host *host = queues->broker->host;
    struct queue_group *group = queue_alloc(client->account, sizeof *group, err);
    if (group == NULL) {
        return NULL;
    }

    if (!hash_table_add(&queues->by_name, &group->by_name, name_hash(name))) {
        queue_free(client->account, group, sizeof *group);
        (void)queue_no_memory(err);
        return NULL;
    }

    list_push_back(&queues->groups, &group->node);
    (void)snprintf(group->name, sizeof group->name, "%s", name);
    group->broker = queues->broker;
    group->account = pool_ref(client->account);
    group->series = queue_series_acquire(queues, name);
    group->task.task.run = group_run;
    group->timer.timer.task.run = timer_run;
    host->random(host->ctx, group->secret, sizeof group->secret);
    host->strand_init(host->ctx, &group->strand);
    strand_set_client_key(&group->strand, client_key_of(&client->request));
    sti_work_begin(queues->work);
    return group;
}

bool queue_group_join(struct broker *broker, const char *name, struct sti_queue_session *session,
                      struct sti_err *err)
{
    struct broker_queues *queues = broker->queues;

    pthread_mutex_lock(&queues->mu);
    struct queue_group *group = find_queue_group(queues, name);
    if (group == NULL) {
        group = group_new(queues, name, session->client, err);
    }

    if (group != NULL) {
        group->session_count++;
        session->group = group;
        session->holder = ++group->last_holder;
    }
    pthread_mutex_unlock(&queues->mu);
    return group != NULL;
}

void queue_group_leave(struct queue_group *group)
{
    struct broker_queues *queues = group->broker->queues;

    pthread_mutex_lock(&queues->mu);
    if (--group->session_count == 0) {
        queue_wake(group, &group->task);
    }
    pthread_mutex_unlock(&queues->mu);
}

/* @locks queues->mu held */
static void drop_queue_group(struct queue_group *group)
{
    atomic_store(&group->dropped, true);
    queue_wake(group, &group->task);
}

void broker_queues_drop(struct broker *broker, const char *name)
{
    pthread_mutex_lock(&broker->queues->mu);
    struct queue_group *group = find_queue_group(broker->queues, name);
    if (group != NULL) {
        drop_queue_group(group);
    }
    pthread_mutex_unlock(&broker->queues->mu);
}

void broker_queues_init(struct broker *broker, const void *options)
{
    struct broker_queues *queues = broker->queues;
    (void)options;

    queues->broker = broker;
    queues->work = xcheck(sti_work_new());
    pthread_mutex_init(&queues->mu, NULL);
    pthread_mutex_init(&queues->calls_mu, NULL);
    queue_metrics_init(queues);
}

void broker_queues_start(struct broker *broker)
{
    broker->host->collector_add(broker->host->ctx, &broker->queues->collector);
}

void broker_queues_drain(struct broker *broker)
{
    pthread_mutex_lock(&broker->queues->mu);
    LIST_FOR_EACH (group, &broker->queues->groups, struct queue_group, node) {
        drop_queue_group(group);
    }
    pthread_mutex_unlock(&broker->queues->mu);
}

void broker_queues_stop(struct broker *broker)
{
    broker->host->collector_remove(broker->host->ctx, &broker->queues->collector);
}

bool broker_queues_stopped(struct broker *broker, uint32_t deadline_ms)
{
    return sti_work_wait(broker->queues->work, deadline_ms, NULL) == STI_OK;
}

void broker_queues_fini(struct broker *broker)
{
    struct broker_queues *queues = broker->queues;

    queue_metrics_fini(queues);
    hash_table_fini(&queues->by_name);
    sti_work_free(queues->work);
    pthread_mutex_destroy(&queues->calls_mu);
    pthread_mutex_destroy(&queues->mu);
}
