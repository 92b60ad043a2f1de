/* registry.c -- the turn, which moves requests between the sync, the worker and the append. See
 * registry.h. One request uses the worker at a time, and one appends. The others wait in queues,
 * and run their step again when they are next. So they hold no plan and no record meanwhile. */
#include "registry.h"

#include <stdcountof.h>

/* ---- queues --------------------------------------------------------------------------------- */

static void queue_push(struct sr_queue *queue, struct sr_request *request)
{
    request->next = NULL;
    *(queue->first == NULL ? &queue->first : &queue->last->next) = request;
    queue->last = request;
}

static struct sr_request *queue_pop(struct sr_queue *queue)
{
    struct sr_request *request = queue->first;
    if (request != NULL) {
        queue->first = request->next;
    }
    return request;
}

/* Each client gets the worker once in a round, so one with many costly schemas delays another by
 * only one of them. The queue is sorted by round. */
static void worker_enqueue(struct sr_registry *registry, struct sr_request *request)
{
    struct sr_queue *queue = &registry->for_worker;
    const struct sr_request *working = registry->working;

    request->round = registry->round;
    if (working != NULL && strcmp(working->client, request->client) == 0) {
        request->round++;
    }
    for (const struct sr_request *other = queue->first; other != NULL; other = other->next) {
        if (strcmp(other->client, request->client) == 0) {
            request->round = other->round + 1;
        }
    }

    struct sr_request **place = &queue->first;
    while (*place != NULL && (*place)->round <= request->round) {
        place = &(*place)->next;
    }
    request->next = *place;
    *place = request;
}

/* ---- one request ---------------------------------------------------------------------------- */

static void work_run(struct sti_task *task)
{
    struct sr_registry *registry = SR_CONTAINER(task, struct sr_registry, work);
    struct sr_request *request = registry->working;

    sr_worker_run(&registry->worker, request->plan, &request->outcome, request->deadline_us);

    pthread_mutex_lock(&registry->mu);
    registry->has_worked = true;
    sr_registry_wake_locked(registry);
    pthread_mutex_unlock(&registry->mu);
}

/* A request whose change is stored keeps its response, whatever happens afterwards. */
static void request_give_up(struct sr_request *request, enum sr_error error, const char *what,
                            const char *why)
{
    if (!request->is_decided) {
        (void)sr_reject(request, error, "%s: %s", what, why);
    }
    sr_api_end(request);
}

static enum sr_step step_run(struct sr_request *request)
{
    if (!request->is_decided) {
        return request->route->step(request);
    }
    return request->route->tidy == NULL ? SR_RESPOND : request->route->tidy(request);
}

/* @param is_next  it has left the queue of the worker, so it need not go to its end again */
static void request_run(struct sr_registry *registry, struct sr_request *request, bool is_next)
{
    const struct sti_host *host = registry->host;
    enum sr_step step = step_run(request);
    if (step == SR_RESPOND) {
        sr_api_end(request);
        return;
    }

    /* A deletion of several records is finished even if nobody waits for it. */
    bool is_abandoned = request->is_abandoned && !request->has_changed;
    if (is_abandoned || sti_now_us(host) >= request->deadline_us) {
        bool is_change = request->route->action != NULL;
        request_give_up(request, SR_UNAVAILABLE, "timed out",
                        is_change ? "the registry is busy, and the change may or may not be stored"
                                  : "the registry is busy; try again");
        return;
    }

    bool has_worker = registry->working == NULL && (is_next || registry->for_worker.first == NULL);
    if (step == SR_COMPUTE && has_worker) {
        registry->working = request;
        host->post(host->ctx, &registry->work);
    } else if (step == SR_COMPUTE) {
        sr_plan_free(request->plan);
        request->plan = NULL;
        worker_enqueue(registry, request);
    } else if (registry->appending == NULL) {
        registry->appending = request;
        sr_topic_append(registry, &request->record);
    } else {
        sr_record_clear(&request->record);
        queue_push(&registry->for_append, request);
    }
}

static void deadline_set(const struct sr_registry *registry, struct sr_request *request)
{
    /* Long enough for one more attempt after the gateway has timed out. */
    request->deadline_us = sti_now_us(registry->host) + UINT64_C(2000) * registry->timeout_ms;
}

static void request_begin(struct sr_registry *registry, struct sr_request *request)
{
    deadline_set(registry, request);

    if (request->http != NULL && !sr_api_begin(request)) {
        sr_api_end(request);
    } else if (request->http == NULL || sr_api_is_known_id(request)) {
        request_run(registry, request, false);
    } else {
        request->ticket = sr_topic_ticket(&registry->topic);

        /* The command line looks for schemas without being asked to. That must create nothing. */
        registry->topic.may_create |= request->route->action != NULL || !sr_flag(request, "peek");
        queue_push(&registry->syncing, request);
    }
}

static void syncs_end(struct sr_registry *registry)
{
    const struct sr_topic *topic = &registry->topic;
    uint64_t ended = topic->synced > topic->failed ? topic->synced : topic->failed;

    while (registry->syncing.first != NULL && registry->syncing.first->ticket <= ended) {
        struct sr_request *request = queue_pop(&registry->syncing);
        if (request->ticket <= topic->synced) {
            request_run(registry, request, false);
        } else {
            request_give_up(request, SR_UNAVAILABLE, "cannot read the topic " SR_TOPIC,
                            topic->failure.msg);
        }
    }
}

static struct sr_request *work_end(struct sr_registry *registry)
{
    struct sr_request *request = registry->working;

    registry->working = NULL;
    sr_plan_free(request->plan);
    request->plan = NULL;
    return request;
}

/* How to mend a topic with other settings, such as one that a client has created by using it. */
static const char *remedy_of(const struct sti_err *difference)
{
    /* No command lowers the number of partitions. */
    if (strstr(difference->msg, " partitions=") != NULL) {
        return "If it holds no schemas, run `streamit topic delete " SR_TOPIC "`";
    }
    return "Once no other registry or mirror writes to it, run `streamit topic alter " SR_TOPIC
           " --config cleanup.policy=compact --config flush.policy=commit"
           " --config append.mode=conditional`";
}

static void append_end(struct sr_registry *registry)
{
    struct sr_append *append = &registry->topic.append;
    struct sr_request *request = registry->appending;

    append->stage = SR_NO_APPEND;
    registry->appending = NULL;
    if (append->is_stored) {
        request->has_changed |= request->record_decides || request->record.value.len == 0;
        request->is_decided |= request->record_decides;
        deadline_set(registry, request);
    }

    if (append->error == SR_NOT_PERMITTED) {
        char why[512];
        (void)snprintf(why, sizeof why, "%s. %s", append->err.msg, remedy_of(&append->err));
        request_give_up(request, append->error, "the registry is read-only", why);
    } else if (append->error == SR_UNAVAILABLE) {
        request_give_up(request, append->error, "the change may or may not be stored",
                        append->err.msg);
    } else if (append->error != 0) {
        request_give_up(request, append->error, "cannot write to the topic " SR_TOPIC,
                        append->err.msg);
    } else {
        /* At once, and before any other request: a record with an unknown outcome may still arrive,
         * and only a running append would recognize it. */
        request_run(registry, request, false);
    }
}

static void queues_advance(struct sr_registry *registry)
{
    for (;;) {
        if (registry->topic.append.stage == SR_ENDED) {
            append_end(registry);
        } else if (registry->appending == NULL && registry->for_append.first != NULL) {
            request_run(registry, queue_pop(&registry->for_append), false);
        } else if (registry->working == NULL && registry->for_worker.first != NULL) {
            registry->round = registry->for_worker.first->round;
            request_run(registry, queue_pop(&registry->for_worker), true);
        } else {
            return;
        }
    }
}

/* ---- the turn ------------------------------------------------------------------------------- */

/* Tell the validator and the console of a sync that has ended, and begin the next one. */
static void proof_advance(struct sr_registry *registry)
{
    struct sr_topic *topic = &registry->topic;
    struct sr_proof *proof = &registry->proof;
    uint64_t ticket = registry->proof_ticket;

    pthread_mutex_lock(&registry->mu);
    if (ticket != 0 && ticket <= topic->synced) {
        proof->synced_us = registry->proof_began_us;
        proof->is_subscribed = topic->stage == SR_READING;
        registry->proof_ticket = 0;
    } else if (ticket != 0 && ticket <= topic->failed) {
        proof->failed_us = registry->proof_began_us;
        proof->failure = topic->failure;
        registry->proof_ticket = 0;
    }

    if (proof->is_wanted && registry->proof_ticket == 0) {
        proof->is_wanted = false;
        registry->proof_began_us = sti_now_us(registry->host);
        registry->proof_ticket = sr_topic_ticket(topic);
    }
    pthread_mutex_unlock(&registry->mu);
}

static void serve(struct sr_registry *registry, struct sr_queue *arrivals, bool has_worked)
{
    sr_topic_poll(registry);
    if (registry->topic.append.stage == SR_ENDED) {
        append_end(registry);
    }
    if (has_worked) {
        request_run(registry, work_end(registry), false);
    }
    syncs_end(registry);

    while (arrivals->first != NULL) {
        request_begin(registry, queue_pop(arrivals));
    }
    queues_advance(registry);
    proof_advance(registry);
    sr_topic_advance(registry);

    sti_metric_set(registry->versions, registry->state->version_count);
    sti_metric_set(registry->cache_bytes, registry->worker.bytes);
}

/* @return true if nothing of the registry runs any more */
static bool wind_down(struct sr_registry *registry, struct sr_queue *arrivals, bool has_worked)
{
    struct sr_queue *queues[] = {arrivals, &registry->syncing, &registry->for_worker,
                                 &registry->for_append};
    bool is_closed = sr_topic_close(registry);

    if (has_worked) {
        queue_push(arrivals, work_end(registry));
    }
    if (registry->appending != NULL) {
        queue_push(arrivals, registry->appending);
        registry->appending = NULL;
    }

    for (size_t i = 0; i < countof(queues); i++) {
        while (queues[i]->first != NULL) {
            request_give_up(queue_pop(queues[i]), SR_UNAVAILABLE, "the registry is stopping",
                            "try again, or use another node");
        }
    }
    return is_closed && registry->working == NULL;
}

static void turn_run(struct sti_task *task)
{
    struct sr_registry *registry = SR_CONTAINER(task, struct sr_registry, turn);

    pthread_mutex_lock(&registry->mu);
    struct sr_queue arrivals = registry->arrivals;
    bool has_worked = registry->has_worked, is_stopping = registry->is_stopping;
    registry->arrivals = (struct sr_queue){0};
    registry->has_worked = registry->must_turn_again = false;
    pthread_mutex_unlock(&registry->mu);

    bool is_stopped = false;
    if (is_stopping) {
        is_stopped = wind_down(registry, &arrivals, has_worked);
    } else {
        serve(registry, &arrivals, has_worked);
    }

    pthread_mutex_lock(&registry->mu);
    registry->is_turning = false;
    registry->is_stopped = is_stopped;
    if (is_stopped) {
        pthread_cond_signal(&registry->stopped);
    } else if (registry->must_turn_again) {
        sr_registry_wake_locked(registry);
    }
    pthread_mutex_unlock(&registry->mu);
}

void sr_registry_wake_locked(struct sr_registry *registry)
{
    if (registry->is_turning) {
        registry->must_turn_again = true;
    } else if (!registry->is_stopped) {
        registry->is_turning = true;
        registry->host->post(registry->host->ctx, &registry->turn);
    }
}

void sr_registry_wake(struct sr_registry *registry)
{
    pthread_mutex_lock(&registry->mu);
    sr_registry_wake_locked(registry);
    pthread_mutex_unlock(&registry->mu);
}

bool sr_registry_submit(struct sr_registry *registry, struct sr_request *request)
{
    pthread_mutex_lock(&registry->mu);
    bool is_open = !registry->is_stopping;
    if (is_open) {
        queue_push(&registry->arrivals, request);
        sr_registry_wake_locked(registry);
    }
    pthread_mutex_unlock(&registry->mu);
    return is_open;
}

void sr_registry_stop(struct sr_registry *registry)
{
    registry->worker.is_cancelled = true;

    pthread_mutex_lock(&registry->mu);
    registry->is_stopping = true;
    sr_registry_wake_locked(registry);
    pthread_mutex_unlock(&registry->mu);
}

/* ---- the instance --------------------------------------------------------------------------- */

uint64_t sr_registry_share(const struct sr_registry *registry)
{
    uint64_t percent = registry->host->node->client_share_percent;
    return percent == 0 ? registry->bytes_max : registry->bytes_max * percent / 100;
}

void sr_registry_init(struct sr_registry *registry, const struct sti_host *host)
{
    registry->host = registry->worker.host = host;
    host->random(host->ctx, &registry->key, sizeof registry->key);
    registry->worker.key = registry->key;
    registry->state = sr_state_new(&registry->key);
    registry->is_stopped = true; /* until `start`, so that nothing is posted */
    registry->turn.run = turn_run;
    registry->work.run = work_run;
    registry->console_failed_id = SR_UNSET;
    sr_topic_init(registry);

    pthread_mutex_init(&registry->state_mu, NULL);
    pthread_mutex_init(&registry->mu, NULL);
    pthread_cond_init(&registry->stopped, NULL);
}

void sr_registry_fini(struct sr_registry *registry)
{
    sr_worker_fini(&registry->worker);
    sr_state_free(registry->state);

    pthread_cond_destroy(&registry->stopped);
    pthread_mutex_destroy(&registry->mu);
    pthread_mutex_destroy(&registry->state_mu);
}
