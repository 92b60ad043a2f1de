/* member.c -- group membership: polls the coordinator for the assignment, and applies it on the
 * application's thread.
 */
#include "member.h"

#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

enum {
    IMMEDIATE_RETRIES_MAX = 3, /* retries at a new coordinator without backoff */
    RESPONSE_US = 1000000,     /* extra time for a response; at least a sixth of the session */
    JOIN_MS = 2000,            /* how long a close waits for the member id, to leave with it */
    READ_ERRORS_MAX = 1024,    /* in one request, because a server limits its number of fields */
    PAUSE_US = 50000           /* delay after an unchanged response that came at once */
};

/* ---- the next call ------------------------------------------------------------------------- */

/* Return the longest time that the coordinator holds a call: a third of the session timeout. */
static uint64_t heartbeat_us(const struct member *m)
{
    return (uint64_t)m->config.session_timeout_ms * 1000u / 3u;
}

static void arm(struct member *m, uint64_t due_us)
{
    m->armed = true;
    m->poll_timer.awaits_leader = m->failures > 0;
    m->consumer->pending++;
    client_timer_start(m->consumer->client, &m->poll_timer, due_us);
}

/* Make the next PollAssignment call now, and cancel the one in progress. */
static void poll_now(struct member *m)
{
    struct sti_client *client = m->consumer->client;

    if (m->calling) {
        m->stale = true;
        client_call_cancel(client, &m->call);
    } else if (m->armed) {
        client_timer_cancel(client, &m->poll_timer);
    }
}

static void start_fill(Streamit__V1__PollAssignmentRequest *request,
                       const struct sti_subscription *config)
{
    request->start_timestamp_ms = config->start_offset;
    if (config->start_timestamp_ms >= 0) {
        request->start_timestamp_ms = config->start_timestamp_ms;
    } else if (config->start_offset >= 0) {
        request->known_start_offset_case =
            STREAMIT__V1__POLL_ASSIGNMENT_REQUEST__KNOWN_START_OFFSET_START_OFFSET;
        request->start_offset = config->start_offset;
    }
}

/* Return the error of a partition that has been unreadable for a heartbeat interval, or STI_OK. A
 * shorter failure, such as a leader change, is not worth an operator's attention. */
static int read_status(const struct member *m, const struct reader *r, uint64_t now)
{
    if (r == NULL || r->paused) {
        return STI_OK;
    }
    const struct outage *outage = r->decoding.since_us != 0 ? &r->decoding : &r->fetching;
    return outage->since_us + heartbeat_us(m) <= now ? outage->code : STI_OK;
}

/* Build the PollAssignment request. Returns NULL if memory runs out. */
static grpc_byte_buffer *request_make(const struct member *m)
{
    const struct sti_subscription *config = &m->config;
    Streamit__V1__PollAssignmentRequest request = STREAMIT__V1__POLL_ASSIGNMENT_REQUEST__INIT;
    size_t count = m->assignment.count, errors = 0;
    uint64_t now = client_now_us();
    struct {
        Streamit__V1__GroupPartition partition;
        Streamit__V1__Error error;
    } *partitions = calloc(count + 1, sizeof *partitions);

    request.owned = calloc(count + 1, sizeof(void *));
    grpc_byte_buffer *out = NULL;

    if (partitions != NULL && request.owned != NULL) {
        for (size_t i = 0; i < count; i++) {
            Streamit__V1__GroupPartition *part = request.owned[i] = &partitions[i].partition;
            streamit__v1__group_partition__init(part);
            part->topic = (char *)(uintptr_t)m->assignment.entries[i].topic;
            part->partition = m->assignment.entries[i].partition;

            /* The coordinator shows these errors in the description of the group. */
            int status = read_status(m, m->assignment.entries[i].reader, now);
            if (status != STI_OK && errors < READ_ERRORS_MAX) {
                errors++;
                part->error = &partitions[i].error;
                streamit__v1__error__init(part->error);
                part->error->code = (Streamit__V1__ErrorCode)-status;
            }
        }

        request.n_owned = count;
        request.group = (char *)(uintptr_t)config->group;
        request.member_id = (char *)(uintptr_t)m->id;
        request.member_epoch = m->epoch;
        if (config->instance_id != NULL) {
            request.instance_id = (char *)(uintptr_t)config->instance_id;
        }
        request.n_topics = config->topic_count;
        request.topics = (char **)(uintptr_t)config->topics;
        request.session_timeout_ms = config->session_timeout_ms;
        request.rebalance_timeout_ms = config->rebalance_timeout_ms;
        start_fill(&request, config);
        out = client_pack(&request.base);
    }

    free(request.owned);
    free(partitions);
    return out;
}

static void poll_done(struct client_call *call, grpc_byte_buffer *in,
                      const struct client_failure *failure);

static void poll_fire(struct client_timer *timer, bool cancelled)
{
    struct member *m = STI_CONTAINER_OF(timer, struct member, poll_timer);
    struct sti_consumer *c = m->consumer;
    (void)cancelled;

    pthread_mutex_lock(&c->mu);
    m->armed = false;
    bool wanted = !m->ended && !m->poll_expired && !m->calling;

    grpc_byte_buffer *out = wanted ? request_make(m) : NULL;
    if (out != NULL) {
        uint64_t response_us =
            heartbeat_us(m) / 2 > RESPONSE_US ? heartbeat_us(m) / 2 : RESPONSE_US;
        struct client_conn *conn = client_coordinator_conn(c->client, &m->coordinator);

        memset(&m->call, 0, sizeof m->call);
        m->call.done = poll_done;
        m->calling = true;
        m->stale = false;
        m->called_us = client_now_us();
        c->pending++;
        pthread_mutex_unlock(&c->mu);

        client_call_start(&m->call, conn, CLIENT_POLL_ASSIGNMENT, out,
                          m->called_us + heartbeat_us(m) + response_us);

        pthread_mutex_lock(&c->mu);
    } else if (wanted) {
        arm(m, client_now_us() + PAUSE_US);
    }

    consumer_pending_end(c);
}

/* ---- responses ------------------------------------------------------------------------------- */

/* Wake sti_consumer_poll, so that it calls member_process_update. */
static void notify_poll(struct member *m)
{
    m->consumer->member_update = true;
    pthread_cond_broadcast(&m->consumer->cond);
}

/* Give up all partitions. With epoch 0, the next response has the complete assignment. */
static void assignment_lost(struct member *m)
{
    client_assignment_remove(&m->assignment, ENTRY_ASSIGNED);
    if (m->assignment.count > 0) { /* `lost` is empty: a poll drops it before it starts to read */
        m->lost = m->assignment;
        m->assignment = (struct client_assignment){.count = 0};
    }

    m->epoch = 0;
    notify_poll(m);
}

/* Handle the member's removal from the group: its partitions are lost, and it cannot commit. */
static void member_lost(struct member *m)
{
    assignment_lost(m);
    m->id[0] = '\0';
}

/* Handle a refusal that is not temporary. An operator can remove its cause, so the member keeps
 * calling. It keeps its id: under a new one, it would wait until its old session has expired. Only
 * a fenced member ends, because it would otherwise fence its successor in turn. */
static void on_refusal(struct member *m, const struct sti_err *err, uint64_t now)
{
    if (m->reported != err->code ||
        now - m->failing_since_us >= (uint64_t)m->consumer->config.timeout_ms * 1000u) {
        m->reported = err->code;
        m->failure = *err;
        m->failing_since_us = now;
    }

    if (err->code == STI_E_FENCED) {
        m->ended = true;
        member_lost(m);
    } else {
        assignment_lost(m);
    }
}

/* Handle a failed call. Returns the time of the next call. */
static uint64_t on_failure(struct member *m, const struct client_failure *failure, uint64_t now)
{
    if (failure->at_once) {
        m->failures = 0; /* the token expired while the coordinator held the call */
        return now;
    }

    struct sti_consumer *c = m->consumer;
    if (failure->over_quota) {
        m->failures = 0; /* so the timeout starts with the next failure */
        client_notify_throttled(c->client, failure);
        uint64_t wait_us = client_backoff_us(c->client, 0, failure->retry_after_ms);
        return now + MIN(wait_us, heartbeat_us(m)); /* a refused call renews the session too */
    }

    bool removed = failure->err.code == STI_E_UNKNOWN_MEMBER;
    bool final = (failure->err.traits & (STI_TRAIT_RETRIABLE | STI_TRAIT_INDEFINITE)) == 0;
    bool moved =
        client_coordinator_update(c->client, &m->coordinator, m->call.connect.conn, failure);
    struct sti_err all_refuse = {.code = STI_OK};

    if ((removed || final) && m->busy) { /* the next call fails in the same way */
        m->missed = true;
        return now + heartbeat_us(m);
    }

    if (removed && m->id[0] != '\0') {
        member_lost(m);
        return now;
    }

    if (m->failures++ == 0) {
        m->failing_since_us = now;
        m->refusal.from = NULL;
        m->reported = STI_OK;
    }

    struct sti_err reason = client_refusal_update(&m->refusal, m->call.connect.conn, failure);
    if (final) {
        on_refusal(m, &failure->err, now);
        return now + client_backoff_us(c->client, CLIENT_BACKOFF_STEPS_ALL, 0);
    }

    if (now - m->failing_since_us >= (uint64_t)c->config.timeout_ms * 1000u ||
        client_all_servers_refuse(c->client, m->failing_since_us, &all_refuse)) {
        m->failure = all_refuse.code != STI_OK ? all_refuse : reason;
        m->failing_since_us = now;
        notify_poll(m);
    }

    /* The cause of a long wait may be removed earlier. */
    uint32_t asked_ms = MIN(failure->retry_after_ms, c->client->config.backoff_max_ms);
    return moved && m->failures <= IMMEDIATE_RETRIES_MAX
               ? now
               : now + client_backoff_us(c->client, m->failures - 1, asked_ms);
}

/* Convert the partitions of a response to entries, and start lookups of new topics. Returns NULL if
 * memory runs out. */
static struct client_assignment_entry *
response_entries(struct sti_client *client, const Streamit__V1__PollAssignmentResponse *response)
{
    struct client_assignment_entry *entries = calloc(response->n_assigned + 1, sizeof *entries);
    const struct client_topic *before = NULL;
    for (size_t i = 0; entries != NULL && i < response->n_assigned; i++) {
        const Streamit__V1__GroupPartition *part = response->assigned[i];
        struct client_topic *topic = before != NULL && strcmp(before->name, part->topic) == 0
                                         ? (struct client_topic *)(uintptr_t)before
                                         : client_topic_get(client, part->topic);
        if (topic == NULL) {
            free(entries);
            return NULL;
        }

        if (topic != before && atomic_load(&topic->count) == 0) {
            client_topic_refresh_start(topic);
        }

        before = topic;
        entries[i] = (struct client_assignment_entry){
            .topic = topic->name,
            .partition = part->partition,
            .epoch = part->known_last_epoch_case == 0 ? -1 : part->last_epoch,
            .offset = part->offset};
        if (part->topic_id.len == sizeof entries[i].topic_id) {
            memcpy(entries[i].topic_id, part->topic_id.data, sizeof entries[i].topic_id);
        }
    }

    return entries;
}

/* Handle a response. Returns the time of the next call. */
static uint64_t on_assignment(struct member *m,
                              const Streamit__V1__PollAssignmentResponse *response,
                              struct client_assignment_entry *entries, uint64_t now)
{
    m->failures = 0;
    (void)client_coordinator_update(m->consumer->client, &m->coordinator, m->call.connect.conn,
                                    NULL);
    (void)snprintf(m->id, sizeof m->id, "%s", response->member_id);

    if (response->unchanged) {
        if (now < m->called_us + PAUSE_US) {
            now += PAUSE_US;
        }
    } else if (m->busy) {
        m->missed = true;
    } else if (client_assignment_update(&m->assignment, entries, response->n_assigned)) {
        m->epoch = response->member_epoch;
        notify_poll(m);
    } else {
        now += PAUSE_US;
    }

    /* While partitions wait to be released, only heartbeats are needed. */
    return m->busy || client_assignment_count(&m->assignment, ENTRY_REVOKED) > 0
               ? now + heartbeat_us(m)
               : now;
}

static void poll_done(struct client_call *call, grpc_byte_buffer *in,
                      const struct client_failure *failure)
{
    struct member *m = STI_CONTAINER_OF(call, struct member, call);
    struct sti_consumer *c = m->consumer;
    Streamit__V1__PollAssignmentResponse *response = NULL;
    struct client_assignment_entry *entries = NULL;
    struct client_failure own = {.retry_after_ms = 0};

    if (failure == NULL) {
        size_t len = 0;
        uint8_t *data = client_gather(in, &len);
        response =
            data == NULL ? NULL : streamit__v1__poll_assignment_response__unpack(NULL, len, data);
        free(data);

        entries = response == NULL ? NULL : response_entries(c->client, response);
        if (entries == NULL) {
            sti_err_set(&own.err, STI_E_NO_MEMORY, "PollAssignment: no memory for the answer");
            failure = &own;
        }
    } else if (failure->other_cluster) {
        client_topics_refresh_start(c->client);
    }

    pthread_mutex_lock(&c->mu);
    uint64_t next = client_now_us();
    m->calling = false;

    if (!m->ended && !m->poll_expired && !m->stale) {
        next = failure != NULL ? on_failure(m, failure, next)
                               : on_assignment(m, response, entries, next);
    }

    if (!m->ended && !m->poll_expired) {
        arm(m, next);
    } else if (response != NULL) {
        (void)snprintf(m->id, sizeof m->id, "%s", response->member_id); /* LeaveGroup needs it */
    }

    free(entries);
    if (response != NULL) {
        streamit__v1__poll_assignment_response__free_unpacked(response, NULL);
    }
    consumer_pending_end(c);
}

/* ---- the application's thread ---------------------------------------------------------------- */

/* Drop out of the group if the application has not polled for max_poll_interval_ms. */
static void watch_fire(struct client_timer *timer, bool cancelled)
{
    struct member *m = STI_CONTAINER_OF(timer, struct member, watch);
    struct sti_consumer *c = m->consumer;
    uint64_t most_us = (uint64_t)m->config.max_poll_interval_ms * 1000u;
    (void)cancelled;

    pthread_mutex_lock(&c->mu);
    uint64_t now = client_now_us(), polled = atomic_load(&m->polled_us);
    if (polled == 0 || polled > now) {
        polled = now;
    }

    if (!m->ended && !m->poll_expired && now - polled >= most_us) {
        m->poll_expired = true;
        member_lost(m);
        poll_now(m); /* without calls, the coordinator removes the member */
    }

    if (!m->ended) {
        c->pending++;
        client_timer_start(c->client, timer, (m->poll_expired ? now : polled) + most_us);
    }
    consumer_pending_end(c);
}

static void notify_rebalance(const struct member *m, enum sti_rebalance what,
                             const struct sti_assigned *partitions, size_t count)
{
    if (count > 0 && m->config.on_rebalance != NULL) {
        m->config.on_rebalance(m->config.arg, what, partitions, count);
    }
}

/* List the partitions in `state` for on_rebalance. Returns NULL if memory runs out. */
static struct sti_assigned *partitions_in_state(const struct client_assignment *assignment,
                                                enum client_entry_state state, size_t *count)
{
    struct sti_assigned *partitions = calloc(assignment->count + 1, sizeof *partitions);
    *count = 0;
    for (size_t i = 0; partitions != NULL && i < assignment->count; i++) {
        const struct client_assignment_entry *entry = &assignment->entries[i];
        const struct reader *r = entry->reader;

        if (entry->state == state) {
            partitions[(*count)++] = (struct sti_assigned){
                .topic = entry->topic,
                .partition = entry->partition,
                .epoch = (uint32_t)(r == NULL ? entry->epoch : r->read_epoch) + 1u,
                .offset = r == NULL ? entry->offset : r->next_offset,
                .timestamp_ms = -1};
        }
    }

    return partitions;
}

/* Stop reading the partitions in `state`, and remove their entries.
 * @locks consumer->mu held */
static void stop_reading(struct member *m, struct client_assignment *assignment,
                         enum client_entry_state state)
{
    for (size_t i = 0; i < assignment->count; i++) {
        if (assignment->entries[i].state == state) {
            consumer_remove(assignment->entries[i].reader);
        }
    }

    client_assignment_remove(assignment, state);
    consumer_receive(m->consumer);
    consumer_route(m->consumer);
}

static int no_memory(const struct member *m, struct sti_err *err)
{
    return sti_err_set(err, STI_E_NO_MEMORY, "group %s: out of memory", m->config.group);
}

/* Stop reading the lost partitions, and report them to the application. */
static int drop_lost_partitions(struct member *m, struct sti_err *err)
{
    size_t read = 0, taken = 0;
    struct sti_assigned *partitions = partitions_in_state(&m->lost, ENTRY_READING, &read);
    struct sti_assigned *more = partitions_in_state(&m->lost, ENTRY_REVOKED, &taken);

    int rc = partitions == NULL || more == NULL ? no_memory(m, err) : STI_OK;
    if (rc == STI_OK && read + taken > 0) {
        pthread_mutex_lock(&m->consumer->mu);
        stop_reading(m, &m->lost, ENTRY_READING);
        stop_reading(m, &m->lost, ENTRY_REVOKED);
        client_assignment_free(&m->lost);
        pthread_mutex_unlock(&m->consumer->mu);
        notify_rebalance(m, STI_REBALANCE_LOST, partitions, read);
        notify_rebalance(m, STI_REBALANCE_LOST, more, taken);
    }

    free(partitions);
    free(more);
    return rc;
}

/* Report the revoked partitions, commit, and stop reading them.
 * @param revoked  out: true if there were any */
static int revoke_partitions(struct member *m, bool *revoked, struct sti_err *err)
{
    size_t count;
    struct sti_assigned *partitions = partitions_in_state(&m->assignment, ENTRY_REVOKED, &count);

    *revoked = count > 0;
    if (partitions == NULL) {
        return no_memory(m, err);
    }

    if (count > 0) {
        notify_rebalance(m, STI_REBALANCE_REVOKED, partitions, count);
        commit_finish(m);
        pthread_mutex_lock(&m->consumer->mu);
        stop_reading(m, &m->assignment, ENTRY_REVOKED);
        pthread_mutex_unlock(&m->consumer->mu);
    }

    free(partitions);
    return STI_OK;
}

/* Start reading the newly assigned partitions, and report them to the application. */
static int start_partitions(struct member *m, struct sti_err *err)
{
    struct sti_consumer *c = m->consumer;
    size_t count;
    struct sti_assigned *partitions = partitions_in_state(&m->assignment, ENTRY_ASSIGNED, &count);
    int rc = partitions == NULL ? no_memory(m, err) : STI_OK;

    pthread_mutex_lock(&c->mu);
    for (size_t i = 0; rc == STI_OK && i < m->assignment.count; i++) {
        struct client_assignment_entry *entry = &m->assignment.entries[i];
        if (entry->state == ENTRY_ASSIGNED) {
            entry->reader = consumer_add(c, entry->topic, entry->partition, entry->topic_id,
                                         entry->offset, entry->epoch);
            entry->state = entry->reader == NULL ? ENTRY_ASSIGNED : ENTRY_READING;
            rc = entry->reader == NULL ? no_memory(m, err) : STI_OK;
        }
    }
    pthread_mutex_unlock(&c->mu);

    if (rc == STI_OK && count > 0) {
        notify_rebalance(m, STI_REBALANCE_ASSIGNED, partitions,
                         count); /* The callback may seek before anything is fetched. */
        pthread_mutex_lock(&c->mu);
        consumer_route(c);
        pthread_mutex_unlock(&c->mu);
    }

    free(partitions);
    return rc;
}

int member_process_update(struct member *m, struct sti_err *err)
{
    struct sti_consumer *c = m->consumer;
    bool revoked = false;

    pthread_mutex_lock(&c->mu);
    m->busy = true;
    c->member_update = false;
    pthread_mutex_unlock(&c->mu);

    int rc = drop_lost_partitions(m, err);
    if (rc == STI_OK) {
        rc = revoke_partitions(m, &revoked, err);
    }
    if (rc == STI_OK) {
        rc = start_partitions(m, err);
    }

    pthread_mutex_lock(&c->mu);
    m->busy = false;

    if (revoked || m->missed) {
        m->missed = false;
        poll_now(m);
    }

    if (rc == STI_OK && m->failure.code != STI_OK) {
        rc = m->failure.code;
        if (err != NULL) {
            *err = m->failure;
        }
        m->failure.code = m->ended ? rc : STI_OK;
    }

    c->member_update = c->member_update || rc == STI_E_NO_MEMORY || m->ended;
    pthread_mutex_unlock(&c->mu);
    return rc;
}

int member_enter(struct member *m, struct sti_err *err)
{
    struct sti_consumer *c = m->consumer;

    atomic_store(&m->polled_us, 0);

    pthread_mutex_lock(&c->mu);
    struct reader *last = c->last;
    if (last != NULL) {
        last->done = last->next_offset;
        last->done_epoch = last->read_epoch;
        c->last = NULL;
    }

    if (m->poll_expired) {
        m->poll_expired = false;
        if (!m->calling && !m->armed) {
            arm(m, client_now_us());
        }
    }

    bool any = c->member_update;
    pthread_mutex_unlock(&c->mu);
    return any ? member_process_update(m, err) : STI_OK;
}

void member_exit(struct member *m)
{
    atomic_store(&m->polled_us, client_now_us());
}

/* ---- subscribing and closing ----------------------------------------------------------------- */

void sti_subscription_init(struct sti_subscription *subscription)
{
    *subscription = (struct sti_subscription){.struct_size = sizeof *subscription,
                                              .start_offset = STI_START_END,
                                              .start_timestamp_ms = -1,
                                              .session_timeout_ms = 10000,
                                              .rebalance_timeout_ms = 60000,
                                              .max_poll_interval_ms = 300000,
                                              .commit_interval_ms = 5000};
}

static void topics_free(struct sti_subscription *of)
{
    for (uint32_t i = 0; of->topics != NULL && i < of->topic_count; i++) {
        free((char *)(uintptr_t)of->topics[i]);
    }
    free((void *)(uintptr_t)of->topics);
}

/* Replace the topics by a copy. Returns false if memory runs out. */
static bool topics_copy(struct sti_subscription *to)
{
    char **topics = calloc(to->topic_count, sizeof(void *));
    const char *const *from = to->topics;
    bool complete = topics != NULL;

    to->topics = (const char *const *)topics;
    for (uint32_t i = 0; complete && i < to->topic_count; i++) {
        topics[i] = strdup(from[i]);
        complete = topics[i] != NULL;
    }
    return complete;
}

/* Replace the strings of a subscription by copies. Returns false if memory runs out. */
static bool texts_copy(struct sti_subscription *to)
{
    bool complete = topics_copy(to);
    to->group = strdup(to->group);
    to->instance_id = to->instance_id == NULL ? NULL : strdup(to->instance_id);
    return complete && to->group != NULL;
}

static int subscription_check(const struct sti_subscription *s, struct sti_err *err)
{
    const char *missing;
    if (s->group == NULL || s->group[0] == '\0') {
        missing = "group";
    } else if (s->topic_count == 0 || s->topics == NULL) {
        missing = "topics";
    } else if (s->session_timeout_ms == 0) {
        missing = "session_timeout_ms";
    } else if (s->max_poll_interval_ms == 0) {
        missing = "max_poll_interval_ms";
    } else {
        return STI_OK;
    }

    return sti_err_set(err, STI_E_INVALID_ARGUMENT, "subscription: %s is missing", missing);
}

/* Replace the member's topics. The next call sends them to the coordinator. */
static int resubscribe(struct member *m, const struct sti_subscription *subscription,
                       struct sti_err *err)
{
    struct sti_subscription topics = *subscription;
    if (strcmp(subscription->group, m->config.group) != 0) {
        return sti_err_set(err, STI_E_PRECONDITION, "consumer: it is a member of group %s",
                           m->config.group);
    }

    if (!topics_copy(&topics)) {
        topics_free(&topics);
        return no_memory(m, err);
    }

    pthread_mutex_lock(&m->consumer->mu);
    struct sti_subscription old = m->config;
    m->config.topics = topics.topics;
    m->config.topic_count = topics.topic_count;

    if (m->id[0] != '\0') { /* do not cancel a join: its response has the member id */
        poll_now(m);
    }
    pthread_mutex_unlock(&m->consumer->mu);

    topics_free(&old);
    return STI_OK;
}

int sti_consumer_subscribe(struct sti_consumer *c, const struct sti_subscription *subscription,
                           struct sti_err *err)
{
    struct sti_subscription own;

    sti_subscription_init(&own);
    int rc = client_config_copy(&own, sizeof own, subscription, sizeof own, "subscription", err);
    if (rc == STI_OK) {
        rc = subscription_check(&own, err);
    }
    if (rc == STI_OK && c->member != NULL) {
        return resubscribe(c->member, &own, err);
    }
    if (rc == STI_OK && c->count > 0) {
        rc = sti_err_set(err, STI_E_PRECONDITION, "consumer: partitions are assigned to it");
    }

    if (rc != STI_OK) {
        return rc;
    }

    struct member *m = calloc(1, sizeof *m);
    if (m == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "consumer: out of memory");
    }

    m->consumer = c;
    m->config = own;
    if (!texts_copy(&m->config)) {
        rc = no_memory(m, err);
        member_free(m);
        return rc;
    }

    m->poll_timer.fire = poll_fire;
    m->watch.fire = watch_fire;
    m->commit_timer.fire = commit_timer_fire;
    member_exit(m); /* max_poll_interval_ms starts now */

    pthread_mutex_lock(&c->mu);
    c->member = m;
    arm(m, client_now_us());
    c->pending++;
    client_timer_start(c->client, &m->watch, client_due_us(m->config.max_poll_interval_ms));

    if (m->config.commit_interval_ms > 0) {
        c->pending++;
        client_timer_start(c->client, &m->commit_timer,
                           client_due_us(m->config.commit_interval_ms));
    }
    pthread_mutex_unlock(&c->mu);
    return STI_OK;
}

/* Leave the group, so that other members get the partitions at once. A static member stays. */
static void leave(struct member *m, uint64_t due_us)
{
    Streamit__V1__LeaveGroupRequest request = STREAMIT__V1__LEAVE_GROUP_REQUEST__INIT;
    struct client_request req = {.method = CLIENT_LEAVE_GROUP,
                                 .message = &request.base,
                                 .idempotent = true,
                                 .due_us = due_us,
                                 .closing = true,
                                 .coordinator = &m->coordinator};

    if (m->id[0] != '\0' && m->config.instance_id == NULL) {
        request.group = (char *)(uintptr_t)m->config.group;
        request.member_id = m->id;
        (void)client_request_run(m->consumer->client, &req, NULL);
    }
}

void member_close(struct member *m)
{
    struct sti_consumer *c = m->consumer;
    uint64_t due = client_due_us(c->config.timeout_ms);
    bool revoked;

    pthread_mutex_lock(&c->mu);
    m->ended = true; /* from here on, only this thread uses `assignment` */

    /* A member needs its id to leave the group, so wait for a join that is in flight. */
    uint64_t join_due = client_due_us(JOIN_MS);
    while (m->calling && m->id[0] == '\0') {
        if (!client_cond_wait_until(&c->cond, &c->mu, join_due)) {
            break;
        }
    }

    poll_now(m);
    client_timer_cancel(c->client, &m->watch);
    client_timer_cancel(c->client, &m->commit_timer);

    for (size_t i = 0; i < m->assignment.count; i++) {
        if (m->assignment.entries[i].state != ENTRY_ASSIGNED) {
            m->assignment.entries[i].state = ENTRY_REVOKED;
        }
    }
    pthread_mutex_unlock(&c->mu);

    int rc = drop_lost_partitions(m, NULL);
    if (rc == STI_OK) {
        rc = revoke_partitions(m, &revoked, NULL);
    }
    if (rc != STI_OK) {
        commit_finish(m); /* out of memory: commit without the callbacks */
    }
    leave(m, due);
}

void member_free(struct member *m)
{
    if (m == NULL) {
        return;
    }

    dead_letters_close(m);
    client_assignment_free(&m->assignment);
    client_assignment_free(&m->lost);
    topics_free(&m->config);
    free((char *)(uintptr_t)m->config.group);
    free((char *)(uintptr_t)m->config.instance_id);
    free(m);
}
