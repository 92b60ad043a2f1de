/* member.c -- which partitions a member of a group reads: see member.h. */
#include "member.h"

#include <stdlib.h>
#include <string.h>

enum {
    MOVES_FREE = 3,      /* as for leaders: nodes that point at each other get pauses */
    ANSWER_US = 1000000, /* what an answer may take on top, or a sixth of the session */
    JOIN_MS = 2000,      /* for the answer that tells the id, before a close leaves */
    PAUSE_US = 50000     /* between answers without news that come at once */
};

/* ---- the next call ------------------------------------------------------------------------- */

/* The owner answers at least so often. */
static uint64_t third_us(const struct member *m)
{
    return (uint64_t)m->config.session_timeout_ms * 1000u / 3u;
}

static void arm(struct member *m, uint64_t due_us)
{
    m->armed = true;
    m->turn.for_leader = m->failures > 0;
    m->consumer->pending++;
    cl_alarm_start(m->consumer->client, &m->turn, due_us);
}

/* The owner has to hear something new: the next call is made now. */
static void hurry(struct member *m)
{
    struct sti_client *client = m->consumer->client;
    if (m->calling) {
        m->stale = true;
        cl_call_cancel(client, &m->call);
    } else if (m->armed) {
        cl_alarm_cancel(client, &m->turn);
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

/* NULL: no memory. */
static grpc_byte_buffer *request_make(const struct member *m)
{
    const struct sti_subscription *config = &m->config;
    Streamit__V1__PollAssignmentRequest request = STREAMIT__V1__POLL_ASSIGNMENT_REQUEST__INIT;
    size_t count = m->shares.count;
    Streamit__V1__GroupPartition *rows = calloc(count + 1, sizeof *rows);
    request.owned = calloc(count + 1, sizeof(void *));
    grpc_byte_buffer *out = NULL;
    if (rows != NULL && request.owned != NULL) {
        for (size_t i = 0; i < count; i++) {
            streamit__v1__group_partition__init(&rows[i]);
            rows[i].topic = (char *)(uintptr_t)m->shares.rows[i].topic;
            rows[i].partition = m->shares.rows[i].partition;
            request.owned[i] = &rows[i];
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
        out = cl_pack(&request.base);
    }
    free(request.owned);
    free(rows);
    return out;
}

static void called(struct cl_call *call, grpc_byte_buffer *in, const struct cl_failure *failure);

static void turn_fire(struct cl_alarm *alarm, bool cancelled)
{
    struct member *m = STI_CONTAINER_OF(alarm, struct member, turn);
    struct sti_consumer *c = m->consumer;
    (void)cancelled;
    pthread_mutex_lock(&c->mu);
    m->armed = false;
    bool wanted = !m->ended && !m->away && !m->calling;
    grpc_byte_buffer *out = wanted ? request_make(m) : NULL;
    if (out != NULL) {
        uint64_t answer_us = third_us(m) / 2 > ANSWER_US ? third_us(m) / 2 : ANSWER_US;
        struct cl_conn *conn = cl_owner_conn(c->client, &m->owner, m->call.connect.conn);
        memset(&m->call, 0, sizeof m->call);
        m->call.done = called;
        m->calling = true;
        m->stale = false;
        m->called_us = cl_now_us();
        c->pending++;
        pthread_mutex_unlock(&c->mu);
        cl_call_start(&m->call, conn, CL_POLL_ASSIGNMENT, out,
                      m->called_us + third_us(m) + answer_us);
        pthread_mutex_lock(&c->mu);
    } else if (wanted) {
        arm(m, cl_now_us() + PAUSE_US);
    }
    consumer_idle(c);
}

/* ---- answers ------------------------------------------------------------------------------- */

/* Have poll look at the member. */
static void news(struct member *m)
{
    m->consumer->news = true;
    pthread_cond_broadcast(&m->consumer->cond);
}

/* The member was removed: others may read what it reads, and nothing can be committed. */
static void lose(struct member *m)
{
    cl_shares_remove(&m->shares, SHARE_GIVEN);
    if (m->shares.count > 0) { /* `lost` is empty: only poll begins to read, after it took those */
        m->lost = m->shares;
        m->shares = (struct cl_shares){.count = 0};
    }
    m->id[0] = '\0';
    m->epoch = 0;
    news(m);
}

/* @return when to call again */
static uint64_t failed(struct member *m, const struct cl_failure *failure, uint64_t now)
{
    if (failure->expired) {
        m->failures = 0; /* the owner has kept the call waiting */
        return now;
    }
    struct sti_consumer *c = m->consumer;
    bool removed = failure->err.code == STI_E_UNKNOWN_MEMBER;
    bool final = (failure->err.traits & (STI_TRAIT_RETRIABLE | STI_TRAIT_INDEFINITE)) == 0;
    bool moved = cl_owner_heard(c->client, &m->owner, m->call.connect.conn, failure);
    struct sti_err nobody = {.code = STI_OK};
    if ((removed || final) && m->busy) { /* the next answer says it again */
        m->missed = true;
        return now + third_us(m);
    }
    if (removed && m->id[0] != '\0') {
        lose(m);
        return now;
    }
    if (m->failures++ == 0) {
        m->failing_since_us = now;
    }
    if (final) {
        m->failure = failure->err;
        m->ended = true;
        lose(m);
    } else if (now - m->failing_since_us >= (uint64_t)c->config.timeout_ms * 1000u ||
               cl_nobody_there(c->client, m->failing_since_us, &nobody)) {
        m->failure = nobody.code != STI_OK ? nobody : failure->err;
        m->failing_since_us = now;
        news(m);
    }
    return moved && m->failures <= MOVES_FREE
               ? now
               : now + cl_backoff_us(c->client, m->failures - 1, failure->retry_after_ms);
}

/* The partitions of an answer. Topics that are new are looked up, so that their leaders are known.
 * NULL: no memory */
static struct cl_share *answer_shares(struct sti_client *client,
                                      const Streamit__V1__PollAssignmentResponse *answer)
{
    struct cl_share *shares = calloc(answer->n_assigned + 1, sizeof *shares);
    const struct cl_topic *before = NULL;
    for (size_t i = 0; shares != NULL && i < answer->n_assigned; i++) {
        const Streamit__V1__GroupPartition *row = answer->assigned[i];
        struct cl_topic *topic = before != NULL && strcmp(before->name, row->topic) == 0
                                     ? (struct cl_topic *)(uintptr_t)before
                                     : cl_topic_get(client, row->topic);
        if (topic == NULL) {
            free(shares);
            return NULL;
        }
        if (topic != before && atomic_load(&topic->count) == 0) {
            cl_topic_refresh_start(topic);
        }
        before = topic;
        shares[i] =
            (struct cl_share){.topic = topic->name,
                              .partition = row->partition,
                              .epoch = row->known_last_epoch_case == 0 ? -1 : row->last_epoch,
                              .offset = row->offset};
        if (row->topic_id.len == sizeof shares[i].topic_id) {
            memcpy(shares[i].topic_id, row->topic_id.data, sizeof shares[i].topic_id);
        }
    }
    return shares;
}

/* @return when to call again */
static uint64_t told(struct member *m, const Streamit__V1__PollAssignmentResponse *answer,
                     struct cl_share *shares, uint64_t now)
{
    m->failures = 0;
    (void)cl_owner_heard(m->consumer->client, &m->owner, m->call.connect.conn, NULL);
    (void)snprintf(m->id, sizeof m->id, "%s", answer->member_id);
    if (answer->unchanged) {
        if (now < m->called_us + PAUSE_US) {
            now = now + PAUSE_US;
        }
    } else if (m->busy) {
        m->missed = true;
    } else if (cl_shares_take(&m->shares, shares, answer->n_assigned)) {
        m->epoch = answer->member_epoch;
        news(m);
    } else {
        now += PAUSE_US;
    }
    /* While something has to be given up there is nothing new to say until that is done. */
    return m->busy || cl_shares_count(&m->shares, SHARE_TAKEN) > 0 ? now + third_us(m) : now;
}

static void called(struct cl_call *call, grpc_byte_buffer *in, const struct cl_failure *failure)
{
    struct member *m = STI_CONTAINER_OF(call, struct member, call);
    struct sti_consumer *c = m->consumer;
    Streamit__V1__PollAssignmentResponse *answer = NULL;
    struct cl_share *shares = NULL;
    struct cl_failure own = {.retry_after_ms = 0};
    if (failure == NULL) {
        size_t len = 0;
        uint8_t *data = cl_gather(in, &len);
        answer =
            data == NULL ? NULL : streamit__v1__poll_assignment_response__unpack(NULL, len, data);
        free(data);
        shares = answer == NULL ? NULL : answer_shares(c->client, answer);
        if (shares == NULL) {
            sti_err_set(&own.err, STI_E_NO_MEMORY, "PollAssignment: no memory for the answer");
            failure = &own;
        }
    }
    pthread_mutex_lock(&c->mu);
    uint64_t next = cl_now_us();
    m->calling = false;
    if (!m->ended && !m->away && !m->stale) {
        next = failure != NULL ? failed(m, failure, next) : told(m, answer, shares, next);
    }
    if (!m->ended && !m->away) {
        arm(m, next);
    } else if (answer != NULL) {
        (void)snprintf(m->id, sizeof m->id, "%s", answer->member_id); /* to leave with */
    }
    free(shares);
    if (answer != NULL) {
        streamit__v1__poll_assignment_response__free_unpacked(answer, NULL);
    }
    consumer_idle(c);
}

/* ---- the application polls ------------------------------------------------------------------ */

/* Nothing is read for it while the application does not poll, so that others can. */
static void watch_fire(struct cl_alarm *alarm, bool cancelled)
{
    struct member *m = STI_CONTAINER_OF(alarm, struct member, watch);
    struct sti_consumer *c = m->consumer;
    uint64_t most_us = (uint64_t)m->config.max_poll_interval_ms * 1000u;
    (void)cancelled;
    pthread_mutex_lock(&c->mu);
    uint64_t now = cl_now_us(), polled = atomic_load(&m->polled_us);
    if (polled == 0 || polled > now) {
        polled = now;
    }
    if (!m->ended && !m->away && now - polled >= most_us) {
        m->away = true;
        lose(m);
        hurry(m); /* without a call the owner removes the member */
    }
    if (!m->ended) {
        c->pending++;
        cl_alarm_start(c->client, alarm, (m->away ? now : polled) + most_us);
    }
    consumer_idle(c);
}

static void tell(const struct member *m, enum sti_rebalance what, const struct sti_assigned *rows,
                 size_t count)
{
    if (count > 0 && m->config.on_rebalance != NULL) {
        m->config.on_rebalance(m->config.arg, what, rows, count);
    }
}

/* The partitions that are in that state, as the application is told. NULL: no memory */
static struct sti_assigned *rows_of(const struct cl_shares *shares, enum cl_share_state state,
                                    size_t *count)
{
    struct sti_assigned *rows = calloc(shares->count + 1, sizeof *rows);
    *count = 0;
    for (size_t i = 0; rows != NULL && i < shares->count; i++) {
        const struct cl_share *share = &shares->rows[i];
        const struct reader *r = share->reader;
        if (share->state == state) {
            rows[(*count)++] = (struct sti_assigned){
                .topic = share->topic,
                .partition = share->partition,
                .epoch = (uint32_t)(r == NULL ? share->epoch : r->read_epoch) + 1u,
                .offset = r == NULL ? share->offset : r->next_offset,
                .timestamp_ms = -1};
        }
    }
    return rows;
}

/* Read those in that state no further. @locks consumer->mu held */
static void stop_reading(struct member *m, struct cl_shares *shares, enum cl_share_state state)
{
    for (size_t i = 0; i < shares->count; i++) {
        if (shares->rows[i].state == state) {
            consumer_remove(shares->rows[i].reader);
        }
    }
    cl_shares_remove(shares, state);
    consumer_receive(m->consumer);
    consumer_route(m->consumer);
}

static int no_memory(const struct member *m, struct sti_err *err)
{
    return sti_err_set(err, STI_E_NO_MEMORY, "group %s: out of memory", m->config.group);
}

/* Others may read them already. */
static int take_lost(struct member *m, struct sti_err *err)
{
    size_t read = 0, taken = 0;
    struct sti_assigned *rows = rows_of(&m->lost, SHARE_READ, &read);
    struct sti_assigned *more = rows_of(&m->lost, SHARE_TAKEN, &taken);
    int rc = rows == NULL || more == NULL ? no_memory(m, err) : STI_OK;
    if (rc == STI_OK && read + taken > 0) {
        pthread_mutex_lock(&m->consumer->mu);
        stop_reading(m, &m->lost, SHARE_READ);
        stop_reading(m, &m->lost, SHARE_TAKEN);
        cl_shares_free(&m->lost);
        pthread_mutex_unlock(&m->consumer->mu);
        tell(m, STI_REBALANCE_LOST, rows, read);
        tell(m, STI_REBALANCE_LOST, more, taken);
    }
    free(rows);
    free(more);
    return rc;
}

/* The owner wants them back: commit, and stop reading. @param given_up  out: there were any */
static int give_up(struct member *m, bool *given_up, struct sti_err *err)
{
    size_t count;
    struct sti_assigned *rows = rows_of(&m->shares, SHARE_TAKEN, &count);
    *given_up = count > 0;
    if (rows == NULL) {
        return no_memory(m, err);
    }
    if (count > 0) {
        tell(m, STI_REBALANCE_REVOKED, rows, count);
        commit_finish(m);
        pthread_mutex_lock(&m->consumer->mu);
        stop_reading(m, &m->shares, SHARE_TAKEN);
        pthread_mutex_unlock(&m->consumer->mu);
    }
    free(rows);
    return STI_OK;
}

/* Read what was given. */
static int begin(struct member *m, struct sti_err *err)
{
    struct sti_consumer *c = m->consumer;
    size_t count;
    struct sti_assigned *rows = rows_of(&m->shares, SHARE_GIVEN, &count);
    int rc = rows == NULL ? no_memory(m, err) : STI_OK;
    pthread_mutex_lock(&c->mu);
    for (size_t i = 0; rc == STI_OK && i < m->shares.count; i++) {
        struct cl_share *share = &m->shares.rows[i];
        if (share->state == SHARE_GIVEN) {
            share->reader = consumer_add(c, share->topic, share->partition, share->topic_id,
                                         share->offset, share->epoch);
            share->state = share->reader == NULL ? SHARE_GIVEN : SHARE_READ;
            rc = share->reader == NULL ? no_memory(m, err) : STI_OK;
        }
    }
    pthread_mutex_unlock(&c->mu);
    if (rc == STI_OK && count > 0) {
        tell(m, STI_REBALANCE_ASSIGNED, rows, count); /* it may seek before anything is fetched */
        pthread_mutex_lock(&c->mu);
        consumer_route(c);
        pthread_mutex_unlock(&c->mu);
    }
    free(rows);
    return rc;
}

int member_news(struct member *m, struct sti_err *err)
{
    struct sti_consumer *c = m->consumer;
    bool given_up = false;
    pthread_mutex_lock(&c->mu);
    m->busy = true;
    c->news = false;
    pthread_mutex_unlock(&c->mu);
    int rc = take_lost(m, err);
    if (rc == STI_OK) {
        rc = give_up(m, &given_up, err);
    }
    if (rc == STI_OK) {
        rc = begin(m, err);
    }
    pthread_mutex_lock(&c->mu);
    m->busy = false;
    if (given_up || m->missed) {
        m->missed = false;
        hurry(m);
    }
    if (rc == STI_OK && m->failure.code != STI_OK) {
        rc = m->failure.code;
        if (err != NULL) {
            *err = m->failure;
        }
        m->failure.code = m->ended ? rc : STI_OK;
    }
    c->news = c->news || rc == STI_E_NO_MEMORY || m->ended;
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
    if (m->away) {
        m->away = false;
        if (!m->calling && !m->armed) {
            arm(m, cl_now_us());
        }
    }
    bool any = c->news;
    pthread_mutex_unlock(&c->mu);
    return any ? member_news(m, err) : STI_OK;
}

void member_exit(struct member *m)
{
    atomic_store(&m->polled_us, cl_now_us());
}

/* ---- beginning and end ---------------------------------------------------------------------- */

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

/* Replace the topics by a copy. @return false: no memory */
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

/* Copy the texts of a subscription. @return false: no memory */
static bool texts_copy(struct sti_subscription *to)
{
    bool complete = topics_copy(to);
    to->group = strdup(to->group);
    to->instance_id = to->instance_id == NULL ? NULL : strdup(to->instance_id);
    return complete && to->group != NULL;
}

static int subscription_check(const struct sti_subscription *s, struct sti_err *err)
{
    const char *missing = s->group == NULL || s->group[0] == '\0'    ? "group"
                          : s->topic_count == 0 || s->topics == NULL ? "topics"
                          : s->session_timeout_ms == 0               ? "session_timeout_ms"
                          : s->max_poll_interval_ms == 0             ? "max_poll_interval_ms"
                                                                     : NULL;
    return missing == NULL
               ? STI_OK
               : sti_err_set(err, STI_E_INVALID_ARGUMENT, "subscription: %s is missing", missing);
}

/* The member reads other topics from now on. The owner hears of them with the next call. */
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
    if (m->id[0] != '\0') { /* else it joins just now, and needs the answer that has its id */
        hurry(m);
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
    int rc = cl_config_copy(&own, sizeof own, subscription, sizeof own, "subscription", err);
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
    m->turn.fire = turn_fire;
    m->watch.fire = watch_fire;
    m->commit_turn.fire = commit_turn_fire;
    member_exit(m); /* the time until the first poll counts */
    pthread_mutex_lock(&c->mu);
    c->member = m;
    arm(m, cl_now_us());
    c->pending++;
    cl_alarm_start(c->client, &m->watch, cl_due_us(m->config.max_poll_interval_ms));
    if (m->config.commit_interval_ms > 0) {
        c->pending++;
        cl_alarm_start(c->client, &m->commit_turn, cl_due_us(m->config.commit_interval_ms));
    }
    pthread_mutex_unlock(&c->mu);
    return STI_OK;
}

/* Others get the partitions at once. A static member is expected to come back. */
static void leave(struct member *m, uint64_t due_us)
{
    Streamit__V1__LeaveGroupRequest request = STREAMIT__V1__LEAVE_GROUP_REQUEST__INIT;
    struct cl_ask ask = {.method = CL_LEAVE_GROUP,
                         .request = &request.base,
                         .idempotent = true,
                         .due_us = due_us,
                         .owner = &m->owner,
                         .parse = cl_parse_nothing};
    if (m->id[0] != '\0' && m->config.instance_id == NULL) {
        request.group = (char *)(uintptr_t)m->config.group;
        request.member_id = m->id;
        (void)cl_ask_run(m->consumer->client, &ask, NULL);
    }
}

void member_close(struct member *m)
{
    struct sti_consumer *c = m->consumer;
    uint64_t due = cl_due_us(c->config.timeout_ms);
    bool given_up;
    pthread_mutex_lock(&c->mu);
    m->ended = true; /* from here on `shares` is this thread's */
    uint64_t join_due = cl_due_us(JOIN_MS);
    while (m->calling && m->id[0] == '\0' && cl_cond_wait_until(&c->cond, &c->mu, join_due)) {
    }
    hurry(m);
    cl_alarm_cancel(c->client, &m->watch);
    cl_alarm_cancel(c->client, &m->commit_turn);
    for (size_t i = 0; i < m->shares.count; i++) {
        m->shares.rows[i].state =
            m->shares.rows[i].state == SHARE_GIVEN ? SHARE_GIVEN : SHARE_TAKEN;
    }
    pthread_mutex_unlock(&c->mu);
    if (take_lost(m, NULL) != STI_OK || give_up(m, &given_up, NULL) != STI_OK) {
        commit_finish(m); /* without memory for the callbacks */
    }
    leave(m, due);
}

void member_free(struct member *m)
{
    if (m == NULL) {
        return;
    }
    commit_letters_free(m);
    cl_shares_free(&m->shares);
    cl_shares_free(&m->lost);
    topics_free(&m->config);
    free((char *)(uintptr_t)m->config.group);
    free((char *)(uintptr_t)m->config.instance_id);
    free(m);
}
