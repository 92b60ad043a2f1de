/* topic.c -- keeps the state equal to the topic _schemas, and appends to it. All of it runs in the
 * turn.
 *
 * A ticket is the number of a sync that somebody waits for. Reading begins with the first one:
 *
 *     IDLE --> CREATING (only for HTTP) --> PROBING --> READING
 *       ^                                      |           |
 *       '---------- the topic is missing ------'           | deleted, unreadable, or a gap
 *       '--------------------------------------------------'
 *
 * PROBING subscribes with STI_SUBSCRIBE_AWAIT_TOPIC, because only then can a sync prove that the
 * topic is missing. READING subscribes without that flag, so the subscription ends if the topic is
 * deleted. It fills a new state, which replaces the old one when it is complete. Until then, the
 * old state serves known ids.
 *
 * Compaction removes a tombstone after delete.retention.ms, so a node that lags can miss a
 * deletion. Such a node always sees a gap in the offsets. It then loads the topic again.
 *
 * The topic is claimed, but its records can be deleted after a release, or were before an upgrade. A
 * load then skips the start of the log, and no id is given out until an operator names the next one.
 * That record covers all before it, and a deletion of later records removes it too.
 */
#include <inttypes.h>

#include "registry.h"

enum {
    TAG_CREATE = 1,
    TAG_RECHECK,
    TAG_APPEND,
    PAUSE_US = 10000,
    /* Gaps are normal during a load. One that takes this long may have missed a tombstone. */
    LOAD_S_MAX = 3600
};

static void fail_tickets(struct sr_topic *topic, uint64_t ticket, const struct sti_err *err)
{
    topic->failed = ticket;
    topic->failure = *err;
    topic->must_resend &= ticket < topic->wanted;
    topic->sent = ticket > topic->sent ? ticket : topic->sent;
}

uint64_t sr_topic_ticket(struct sr_topic *topic)
{
    topic->wanted = topic->sent + 1;
    return topic->wanted;
}

/* ---- the subscription ----------------------------------------------------------------------- */

/* End the subscription. Its syncs get no result, so the next one repeats them. */
static void reading_end(struct sr_registry *registry)
{
    struct sr_topic *topic = &registry->topic;

    registry->gateway->unsubscribe(topic->client, topic->tag++);
    sr_state_free(topic->loading);
    topic->loading = NULL;
    topic->stage = SR_IDLE;
    topic->must_resend = topic->sent > topic->synced && topic->sent > topic->failed;
}

static void reading_restart(struct sr_registry *registry, const char *reason)
{
    sti_log(registry->host, STI_LOG_INFO, "schemas_reloading",
            "loading the topic " SR_TOPIC " again", STI_F_STR("reason", reason));
    reading_end(registry);
    (void)sr_topic_ticket(&registry->topic);
}

static void reading_begin(struct sr_registry *registry, enum sr_reading stage)
{
    struct sr_topic *topic = &registry->topic;
    const struct sti_gateway_subscription subscription = {
        .struct_size = sizeof subscription,
        .topic = SR_TOPIC,
        .from = stage == SR_PROBING ? STI_FROM_END : STI_FROM_START,
        .flags = stage == SR_PROBING ? STI_SUBSCRIBE_AWAIT_TOPIC : 0};
    struct sti_err err;

    if (registry->gateway->subscribe(topic->client, &subscription, topic->tag, &err) != STI_OK) {
        fail_tickets(topic, topic->wanted, &err);
        return;
    }

    topic->stage = stage;
    topic->must_resend = true;
    if (stage == SR_READING) {
        struct sti_gateway_topic_info info = {.struct_size = sizeof info};
        (void)registry->gateway->find_topic(registry->gateway_self, SR_TOPIC, &info);
        sr_issuer_set_topic(&topic->issuer, registry->host, info.id);

        topic->loading_signatures = (struct sr_signatures){0};
        topic->loading = sr_state_new(&registry->key);
        topic->loading_since_us = sti_now_us(registry->host);
        topic->loading_next = 0;
        topic->gap_ticket = 0;
    }
}

static void state_replace(struct sr_registry *registry, struct sr_state *state, int64_t next)
{
    pthread_mutex_lock(&registry->state_mu);
    struct sr_state *old = registry->state;
    registry->state = state;
    pthread_mutex_unlock(&registry->state_mu);

    if (old->highest_id > registry->topic.former_id) {
        registry->topic.former_id = old->highest_id;
    }
    sr_state_free(old);
    registry->topic.next = next;
}

bool sr_topic_has_lost_ids(const struct sr_registry *registry)
{
    return registry->topic.lacks_start && !registry->state->is_continued;
}

int32_t sr_topic_highest_id(const struct sr_registry *registry)
{
    int32_t id = registry->state->highest_id;
    return id > registry->topic.former_id ? id : registry->topic.former_id;
}

int64_t sr_topic_next_id(const struct sr_registry *registry)
{
    bool is_behind = sr_signatures_are_behind(&registry->topic.signatures, registry->host);
    return (int64_t)sr_topic_highest_id(registry) + 1 +
           (is_behind ? sr_issuer_gap(registry->host) : 0);
}

static void loss_report(struct sr_registry *registry)
{
    const struct sti_host *host = registry->host;
    bool is_lost = sr_topic_has_lost_ids(registry);

    if (is_lost != registry->topic.reports_loss) {
        host->health(host->ctx, "schemas_lost", is_lost ? STI_HEALTH_DEGRADED : STI_HEALTH_OK,
                     is_lost ? SR_LOST_IDS : "");
    }
    registry->topic.reports_loss = is_lost;
}

static bool text_is(const struct sti_string *text, const uint8_t *data, uint32_t len)
{
    return text->len == len && (len == 0 || memcmp(text->data, data, len) == 0);
}

static void loading_move(struct sr_topic *topic, int64_t offset)
{
    if (offset != topic->loading_next) {
        topic->gap_ticket = topic->sent;
        topic->loading_next = offset;
    }
}

static void on_record(void *user, uint64_t tag, const char *name, int32_t partition,
                      const struct sti_record *record)
{
    struct sr_registry *registry = user;
    struct sr_topic *topic = &registry->topic;
    struct sr_append *append = &topic->append;
    struct sti_err err;
    int rc;
    (void)tag, (void)name, (void)partition;

    if (topic->stage != SR_READING) {
        return;
    }

    /* This settles an append with an unknown outcome. */
    if (append->stage != SR_NO_APPEND && record->offset == append->offset) {
        append->is_stored |= text_is(&append->record->key, record->key, record->key_len) &&
                             text_is(&append->record->value, record->value, record->value_len);
    }

    if (topic->loading != NULL) {
        loading_move(topic, record->offset);
        rc = sr_state_apply(topic->loading, record, &err);
        sr_signatures_note(&topic->loading_signatures, &topic->issuer, record);
        topic->loading_next++;
    } else if (record->offset != topic->next) {
        reading_restart(registry, "records were removed before this node has read them");
        return;
    } else {
        pthread_mutex_lock(&registry->state_mu);
        rc = sr_state_apply(registry->state, record, &err);
        pthread_mutex_unlock(&registry->state_mu);
        sr_signatures_note(&topic->signatures, &topic->issuer, record);
        topic->next++;
    }

    if (rc != STI_OK) {
        sti_metric_add(registry->skipped, 1);
        sti_log(registry->host, STI_LOG_WARN, "schemas_record_skipped",
                "skipped a record of " SR_TOPIC " that cannot be read",
                STI_F_INT("offset", record->offset), STI_F_STR("reason", err.msg));
    }
}

static void foreign_set(struct sr_registry *registry, const struct sti_err *difference)
{
    const struct sti_host *host = registry->host;
    char detail[400] = "";

    if (difference != NULL) {
        (void)snprintf(detail, sizeof detail, "the schema registry is read-only: %s",
                       difference->msg);
    }
    if (difference != NULL || registry->topic.is_foreign) {
        host->health(host->ctx, "schemas_read_only",
                     difference != NULL ? STI_HEALTH_ADVICE : STI_HEALTH_OK, detail);
    }
    registry->topic.is_foreign = difference != NULL;
}

static void unreadable_set(struct sr_registry *registry, const struct sti_err *err)
{
    const struct sti_host *host = registry->host;
    char detail[400] = "";

    if (err != NULL) {
        (void)snprintf(detail, sizeof detail,
                       "the schema registry cannot read the topic " SR_TOPIC ": %s", err->msg);
    }
    if (err != NULL || registry->topic.is_unreadable) {
        host->health(host->ctx, "schemas_unreadable",
                     err != NULL ? STI_HEALTH_DEGRADED : STI_HEALTH_OK, detail);
    }
    registry->topic.is_unreadable = err != NULL;
}

static void on_unsubscribed(void *user, uint64_t tag, int status, const struct sti_err *err)
{
    struct sr_registry *registry = user;
    struct sr_topic *topic = &registry->topic;
    bool is_replaced = status == STI_E_UNKNOWN_TOPIC || status == STI_E_OFFSET_OUT_OF_RANGE;
    (void)tag;

    /* Only after a complete load, so that a lasting error cannot make us spin. */
    if (is_replaced && topic->stage == SR_READING && topic->loading == NULL) {
        reading_restart(registry, err->msg);
        return;
    }

    reading_end(registry);
    fail_tickets(topic, topic->wanted, err);
    unreadable_set(registry, is_replaced ? NULL : err);
}

/* @return false if the sync does not count */
static bool position_reached(struct sr_registry *registry, uint64_t ticket, int64_t position)
{
    struct sr_topic *topic = &registry->topic;

    if (topic->stage == SR_PROBING) {
        reading_end(registry);
        if (position >= 0) {
            reading_begin(registry, SR_READING);
            return false;
        }
        topic->must_resend = topic->lacks_start = false;
        topic->signatures = (struct sr_signatures){0};
        state_replace(registry, sr_state_new(&registry->key), 0);
        foreign_set(registry, NULL);
        return true;
    }

    if (topic->loading == NULL) {
        if (position != topic->next) {
            reading_restart(registry, "the last records were removed before this node read them");
        }
        return topic->stage == SR_READING;
    }

    /* The record that has replaced a compacted one may be newer than this sync. The state then
     * lacks both records, which was never true of the topic. A sync that begins after the gap
     * includes the newer record. */
    loading_move(topic, position);
    if (ticket <= topic->gap_ticket) {
        (void)sr_topic_ticket(topic);
        return false;
    }

    uint64_t load_us = sti_now_us(registry->host) - topic->loading_since_us;
    if (load_us > LOAD_S_MAX * UINT64_C(1000000)) {
        reading_restart(registry, "loading has taken too long");
        return false;
    }

    sti_metric_add(registry->loads, 1);
    sti_log(registry->host, STI_LOG_INFO, "schemas_loaded", "loaded the topic " SR_TOPIC,
            STI_F_UINT("versions", topic->loading->version_count),
            STI_F_UINT("duration_ms", load_us / 1000));
    state_replace(registry, topic->loading, position);
    topic->loading = NULL;
    topic->signatures = topic->loading_signatures;
    topic->lacks_start = registry->gateway->skipped_to(topic->client, topic->tag, 0) > 0;
    return true;
}

static void on_synced(void *user, uint64_t tag, uint64_t ticket, int status,
                      const struct sti_err *err)
{
    struct sr_registry *registry = user;
    struct sr_topic *topic = &registry->topic;

    /* After any other error, `unsubscribed` follows. */
    if (status == STI_E_TIMED_OUT) {
        if (topic->stage == SR_PROBING) {
            reading_end(registry);
        }
        fail_tickets(topic, ticket, err);
    } else if (status == STI_OK &&
               position_reached(registry, ticket,
                                registry->gateway->position(topic->client, tag, 0))) {
        topic->synced = ticket;
        unreadable_set(registry, NULL);
    }
}

/* ---- appends -------------------------------------------------------------------------------- */

/* The registry is read-only without all settings but the first. That one keeps a later default of
 * the cluster from electing a leader that lacks ids. */
static const char *const settings[] = {"unclean.leader.election.enable=false",
                                       "cleanup.policy=compact", "flush.policy=commit",
                                       "append.mode=conditional", NULL};

int sr_topic_reserve(struct sr_registry *registry, struct sti_err *err)
{
    static const struct sti_gateway_topic description = {
        .struct_size = sizeof description, .partitions = 1, .name = SR_TOPIC, .settings = settings};

    return registry->gateway->reserve_topic(registry->gateway_self, registry->host->instance,
                                            &description, &registry->topic.reservation, err);
}

static int ensure(struct sr_registry *registry, uint64_t tag, struct sti_err *err)
{
    static const struct sti_gateway_topic description = {.struct_size = sizeof description,
                                                         .partitions = 1,
                                                         .name = SR_TOPIC,
                                                         .settings = settings + 1};

    return registry->gateway->ensure_topic(registry->topic.client, &description, tag, err);
}

static void append_fail(struct sr_append *append, enum sr_error error, const struct sti_err *err)
{
    append->error = error;
    append->err = *err;
    append->stage = SR_ENDED;
}

static void append_refused(struct sr_append *append, const struct sti_err *err)
{
    if (err->code == STI_E_MESSAGE_TOO_LARGE) {
        append_fail(append, SR_SCHEMA_TOO_LARGE, err);
    } else if ((err->traits & STI_TRAIT_RETRIABLE) != 0) {
        append_fail(append, SR_UNAVAILABLE, err);
    } else {
        append_fail(append, SR_STORE_ERROR, err);
    }
}

/* Somebody may have changed the settings, and without append.mode=conditional the expected offset
 * protects nothing. So each append begins with a comparison, which needs no other node. */
static void append_check(struct sr_registry *registry)
{
    struct sr_topic *topic = &registry->topic;
    struct sti_err err;

    topic->append.stage = SR_CHECKING;
    if (topic->client == NULL) {
        topic->append.stage = SR_CONFIRMING;
        topic->append.ticket = sr_topic_ticket(topic);
    } else if (ensure(registry, TAG_APPEND, &err) != STI_OK) {
        append_fail(&topic->append, SR_UNAVAILABLE, &err);
    }
}

static void append_publish(struct sr_registry *registry)
{
    struct sr_append *append = &registry->topic.append;
    const struct sr_record *record = append->record;
    char offset[24];
    int len = snprintf(offset, sizeof offset, "%" PRId64, append->offset);

    const char *signature = registry->topic.issuer.text;
    bool signs = record->settles_ids ||
                 !sr_signatures_are_behind(&registry->topic.signatures, registry->host);
    const struct sti_record_header headers[] = {{.name = STI_GATEWAY_OFFSET_HEADER,
                                                 .name_len = sizeof STI_GATEWAY_OFFSET_HEADER - 1,
                                                 .value = offset,
                                                 .value_len = (uint32_t)len},
                                                {.name = SR_ISSUER_HEADER,
                                                 .name_len = sizeof SR_ISSUER_HEADER - 1,
                                                 .value = signature,
                                                 .value_len = (uint32_t)strlen(signature)}};
    const struct sti_gateway_message message = {.struct_size = sizeof message,
                                                .topic = SR_TOPIC,
                                                .key = record->key.data,
                                                .key_len = record->key.len,
                                                .value = record->value.data,
                                                .value_len = record->value.len,
                                                .headers = headers,
                                                .header_count = signs ? 2 : 1};
    struct sti_err err = {.msg = "the node is busy"};

    append->stage = SR_PUBLISHING;
    if (registry->gateway->publish(registry->topic.client, &message, TAG_APPEND, &err) != STI_OK) {
        append_fail(append, SR_UNAVAILABLE, &err);
    }
}

static void on_published(void *user, uint64_t tag, int status, int32_t partition, int64_t offset,
                         const struct sti_err *err)
{
    struct sr_registry *registry = user;
    struct sr_topic *topic = &registry->topic;
    struct sr_append *append = &topic->append;
    (void)tag, (void)partition, (void)offset;

    append->is_stored |= status == STI_OK;
    bool is_unknown = status != STI_OK && (err->traits & STI_TRAIT_INDEFINITE) != 0;
    if (!append->is_stored && !is_unknown && status != STI_E_PRECONDITION) {
        append_refused(append, err);
        return;
    }

    if (status != STI_OK) {
        append->err = *err;
        topic->conflict_offset = append->offset;
        sti_metric_add(registry->conflicts, status == STI_E_PRECONDITION);
    }

    if (append->is_stored && topic->next > append->offset) {
        append->stage = SR_ENDED;
    } else {
        append->stage = SR_CONFIRMING;
        append->ticket = sr_topic_ticket(topic);
    }
}

static void on_pause_ended(struct sti_task *task)
{
    struct sr_registry *registry = SR_CONTAINER(task, struct sr_registry, topic.pause.task);

    pthread_mutex_lock(&registry->mu);
    registry->has_paused = true;
    sr_registry_wake_locked(registry);
    pthread_mutex_unlock(&registry->mu);
}

static bool pause_has_ended(struct sr_registry *registry)
{
    pthread_mutex_lock(&registry->mu);
    bool has_paused = registry->has_paused;
    registry->has_paused = false;
    pthread_mutex_unlock(&registry->mu);
    return has_paused;
}

void sr_topic_append(struct sr_registry *registry, const struct sr_record *record)
{
    const struct sti_host *host = registry->host;
    struct sr_topic *topic = &registry->topic;
    topic->append = (struct sr_append){.record = record, .offset = topic->next};

    /* The record that took this offset is not committed yet, and may not be for seconds. */
    if (topic->next == topic->conflict_offset) {
        topic->append.stage = SR_PAUSING;
        host->timer_arm(host->ctx, &topic->pause, sti_now_us(host) + PAUSE_US);
    } else {
        append_check(registry);
    }
}

/* ---- the client ----------------------------------------------------------------------------- */

static void on_ensured(void *user, uint64_t tag, int status, const struct sti_err *err)
{
    struct sr_registry *registry = user;
    struct sr_topic *topic = &registry->topic;

    if (status == STI_OK || status == STI_E_PRECONDITION) {
        foreign_set(registry, status == STI_OK ? NULL : err);
    }

    if (tag == TAG_RECHECK) {
        topic->is_rechecking = false;
    } else if (tag == TAG_CREATE) {
        /* After a refusal, the probe can still prove that there are no schemas. */
        topic->stage = SR_IDLE;
        if (status == STI_E_TIMED_OUT) {
            fail_tickets(topic, topic->wanted, err);
        } else {
            reading_begin(registry, SR_PROBING);
        }
    } else if (status == STI_OK) {
        append_publish(registry);
    } else if (status == STI_E_PRECONDITION) {
        append_fail(&topic->append, SR_NOT_PERMITTED, err);
    } else {
        append_refused(&topic->append, err);
    }
}

static void on_ended(void *user, int status, const struct sti_err *err)
{
    struct sr_topic *topic = &((struct sr_registry *)user)->topic;
    (void)status;

    topic->has_ended = true;
    fail_tickets(topic, topic->wanted, err);
    if (topic->append.stage == SR_CHECKING || topic->append.stage == SR_PUBLISHING) {
        append_fail(&topic->append, SR_UNAVAILABLE, err);
    }
}

static void on_wake(void *user)
{
    sr_registry_wake(user);
}

static int client_open(struct sr_registry *registry, struct sti_err *err)
{
    static const char *const topics[] = {SR_TOPIC, NULL};
    static const struct sti_gateway_callbacks callbacks = {.struct_size = sizeof callbacks,
                                                           .wake = on_wake,
                                                           .ended = on_ended,
                                                           .published = on_published,
                                                           .record = on_record,
                                                           .unsubscribed = on_unsubscribed,
                                                           .synced = on_synced,
                                                           .ensured = on_ensured};
    const struct sti_gateway_plugin plugin = {.struct_size = sizeof plugin,
                                              .rights = STI_RIGHT_READ | STI_RIGHT_WRITE |
                                                        STI_RIGHT_CREATE,
                                              .instance = registry->host->instance,
                                              .topics = topics,
                                              .timeout_ms = registry->timeout_ms};

    return registry->gateway->open_plugin(registry->gateway_self, &plugin, &callbacks, registry,
                                          &registry->topic.client, err);
}

static void client_close(struct sr_registry *registry)
{
    struct sr_topic *topic = &registry->topic;

    if (topic->client != NULL) {
        reading_end(registry);
        registry->gateway->close(topic->client);
        topic->client = NULL;
        topic->has_ended = topic->is_rechecking = false;
    }
}

void sr_topic_init(struct sr_registry *registry)
{
    registry->topic.conflict_offset = -1;
    registry->topic.pause.task.run = on_pause_ended;
}

bool sr_topic_close(struct sr_registry *registry)
{
    const struct sti_host *host = registry->host;
    struct sr_topic *topic = &registry->topic;

    client_close(registry);
    if (topic->append.stage == SR_PAUSING && !host->timer_cancel(host->ctx, &topic->pause) &&
        !pause_has_ended(registry)) {
        return false;
    }
    topic->append.stage = SR_NO_APPEND;
    return true;
}

void sr_topic_poll(struct sr_registry *registry)
{
    struct sr_topic *topic = &registry->topic;
    struct sr_append *append = &topic->append;

    if (topic->client != NULL) {
        registry->gateway->poll(topic->client);
    }
    if (topic->has_ended) {
        client_close(registry);
    }
    loss_report(registry);

    if (append->stage == SR_PAUSING && pause_has_ended(registry)) {
        append_check(registry);
    } else if (append->stage == SR_CONFIRMING && append->ticket <= topic->synced) {
        append->stage = SR_ENDED;
    } else if (append->stage == SR_CONFIRMING && append->ticket <= topic->failed) {
        append_fail(append, SR_UNAVAILABLE, &topic->failure);
    }
}

static int sync_send(struct sr_registry *registry, struct sti_err *err)
{
    struct sr_topic *topic = &registry->topic;

    /* This ends the advice of `doctor` after the settings were corrected. */
    if (topic->stage == SR_READING && topic->may_create && topic->is_foreign &&
        !topic->is_rechecking) {
        topic->is_rechecking = ensure(registry, TAG_RECHECK, NULL) == STI_OK;
    }

    topic->may_create = topic->must_resend = false;
    topic->sent = topic->wanted;
    return registry->gateway->sync(topic->client, topic->tag, topic->sent, err);
}

void sr_topic_advance(struct sr_registry *registry)
{
    struct sr_topic *topic = &registry->topic;
    uint64_t failed = topic->failed;
    struct sti_err err;

    /* A probe has one sync. Later tickets wait for its end. */
    bool is_due = topic->must_resend || (topic->wanted > topic->sent && topic->stage != SR_PROBING);
    if (!is_due || topic->stage == SR_CREATING) {
        return;
    }

    int rc = topic->client == NULL ? client_open(registry, &err) : STI_OK;
    if (rc == STI_OK && topic->stage == SR_IDLE && topic->may_create) {
        rc = ensure(registry, TAG_CREATE, &err);
        topic->stage = rc == STI_OK ? SR_CREATING : SR_IDLE;
    } else if (rc == STI_OK && topic->stage == SR_IDLE) {
        reading_begin(registry, SR_PROBING);
    }

    if (rc == STI_OK && (topic->stage == SR_PROBING || topic->stage == SR_READING)) {
        rc = sync_send(registry, &err);
    }
    if (rc != STI_OK && topic->stage == SR_PROBING) {
        reading_end(registry);
    }
    if (rc != STI_OK) {
        fail_tickets(topic, topic->wanted, &err);
    }

    /* No callback will tell the requests of a failure that has happened here. */
    if (topic->failed != failed) {
        sr_registry_wake(registry);
    }
}
