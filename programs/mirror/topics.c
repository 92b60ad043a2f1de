/* topics.c -- follows the topics and partitions of the source. A topic that disappears there keeps
 * its copy. If it comes back, its partitions are compared as at any start.
 *
 * An error that is not temporary stops its topic. The topic is tried again from time to time,
 * because somebody may have raised a limit, granted a right or deleted the copy.
 */
#include <unistd.h>

#include "mirror.h"
#include "schemas.h"
#include "streamit/auth.h"
#include "streamit/gateway.h"

enum {
    SYNC_MS = 30000,
    SYNC_MAX_MS = 300000,
    VERIFY_MAX_MS = 3600000,
    SETTINGS_BYTES = 1500,   /* about what the settings of a topic cost on the wire */
    SAMPLE_BYTES = 16384,    /* and a record of a partition with a backlog */
    SYNC_PER_ROUND_MS = 500, /* so that partitions never wait long for their restart */
    RETRY_MS = 5000,
    DELETED_MIN = 100, /* fewer deleted topics are not worth a restart of all partitions */
    MESSAGES_POLL_US = 10000
};

void topic_error(struct mirror *m, struct topic *topic, int rc, const struct sti_err *err)
{
    if (rc == STI_OK || error_is_temporary(err)) {
        report_error(m, rc, err);
        return;
    }

    if (topic->error.code != err->code) {
        report_line("warning: topic %s is stopped: %s", topic->name, err->msg);
    }
    topic->error = *err;
    topic->synced_ms = 0;
    topic->retry_ms = now_ms() + RETRY_MS;

    for (int32_t i = 0; i < topic->partition_count; i++) {
        copy_stop(topic->partitions[i]);
        topic->partitions[i]->failed_at = topic->partitions[i]->acked;
    }
}

/* A topic counts as stopped until each partition has made progress, or has nothing to copy. */
static void recovery_check(struct topic *topic)
{
    for (int32_t i = 0; i < topic->partition_count; i++) {
        const struct partition *part = topic->partitions[i];
        bool is_stuck = part->acked <= part->failed_at && partition_lag(part) > 0;
        if (!partition_is_copying(part) || is_stuck) {
            return;
        }
    }

    sti_err_clear(&topic->error);
    report_line("%s: the copy continues", topic->name);
}

static bool is_internal(const char *name)
{
    return sti_topic_is_internal(name) || strcmp(name, "__share_group_state") == 0 ||
           strcmp(name, "__remote_log_metadata") == 0 ||
           strncmp(name, STI_PLUGIN_TOPIC_PREFIX, strlen(STI_PLUGIN_TOPIC_PREFIX)) == 0;
}

bool topic_is_excluded(const struct options *options, const char *name)
{
    return options->exclude_topics != NULL && options_match(&options->exclude_topics_regex, name);
}

bool topic_is_selected(const struct options *options, const char *name)
{
    return !topic_is_excluded(options, name) && !is_internal(name) &&
           options_match(&options->topics_regex, name);
}

static struct topic *topic_add(struct mirror *m, const char *name)
{
    size_t size = strlen(name) + 1;
    struct topic *topic = xcalloc(1, sizeof *topic + size);

    memcpy(topic->name, name, size);
    topic->handle = must(rd_kafka_topic_new(m->source.consumer, name, NULL));
    if (!hash_table_add(&m->topics, &topic->node, hash64_text(HASH64_INIT, name))) {
        xalloc_fail();
    }
    return topic;
}

static void topic_note(struct mirror *m, const rd_kafka_metadata_topic_t *found)
{
    struct topic *topic = topic_find(m, found->topic);
    topic = topic != NULL ? topic : topic_add(m, found->topic);
    topic->present = true;
    topic->listed_ms = now_ms();

    /* A topic that was created again can have fewer partitions. */
    while (found->partition_cnt > 0 && found->partition_cnt < topic->partition_count) {
        struct partition *part = topic->partitions[--topic->partition_count];
        copy_stop(part);
        verify_stop(part);
        topic->synced_ms = 0;
    }

    if (found->partition_cnt > topic->partition_count) {
        topic->replication = found->partitions[0].replica_cnt;
        topic->partition_count = found->partition_cnt;
        topic->synced_ms = 0;
    }
    if (topic->allocated_count < topic->partition_count) {
        topic->partitions = must(reallocarray(topic->partitions, (size_t)topic->partition_count,
                                              sizeof(struct partition *)));
    }
    while (topic->allocated_count < topic->partition_count) {
        struct partition *part = xmalloc(sizeof *part);
        *part = (struct partition){.topic = topic,
                                   .index = topic->allocated_count,
                                   .complete_ms = now_ms(),
                                   .goal_ms = now_ms(),
                                   .leader = -1,
                                   .known_leader = -1,
                                   .source_start = -1,
                                   .source_end = -1,
                                   .first_end = -1};
        topic->partitions[topic->allocated_count++] = part;
    }

    for (int i = 0; i < found->partition_cnt; i++) {
        struct partition *part = partition_find(m, topic->name, found->partitions[i].id);
        if (part == NULL) {
            continue;
        }

        part->leader = found->partitions[i].leader;
        if (part->leader >= 0 && part->leader != part->known_leader) {
            m->link.leader_moved = m->link.leader_moved || part->running;
            part->known_leader = part->leader;
        }
    }

    struct sti_err err;
    topic_error(m, topic, source_error(found->err, topic->name, &err), &err);
}

/* The consumer has its own metadata, and would learn of new partitions only after minutes. */
static int consumer_refresh(struct mirror *m, const struct topic *topic, struct sti_err *err)
{
    const rd_kafka_metadata_t *metadata = NULL;

    state_unlock();
    rd_kafka_resp_err_t code = rd_kafka_metadata(m->source.consumer, 0, topic->handle, &metadata,
                                                 source_discovery_timeout_ms(m));
    state_lock();

    if (code == RD_KAFKA_RESP_ERR_NO_ERROR) {
        rd_kafka_metadata_destroy(metadata);
    }
    return source_error(code, topic->name, err);
}

static void partitions_stop(struct topic *topic)
{
    for (int32_t i = 0; i < topic->allocated_count; i++) {
        copy_stop(topic->partitions[i]);
        verify_stop(topic->partitions[i]);
    }
}

/* No partition may be running. */
static void handles_close(struct topic *topic)
{
    rd_kafka_topic_destroy(topic->handle);
    if (topic->verifier_handle != NULL) {
        rd_kafka_topic_destroy(topic->verifier_handle);
    }
    topic->handle = topic->verifier_handle = NULL;
}

/* Replace the clients that fetch records. The partitions then continue as after a failed connection.
 * @param purpose  completes "reconnecting to the source, to"; "": say nothing */
static void clients_replace(struct mirror *m, struct fetch_limits fetch, const char *purpose)
{
    m->is_replacing = true;
    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        for (int32_t i = 0; i < topic->allocated_count; i++) {
            copy_suspend(topic->partitions[i]);
            verify_stop(topic->partitions[i]);
        }
    }

    /* The thread that copies records may hold messages while it waits for the target. */
    while (m->current != NULL || m->run.count > 0) {
        state_unlock();
        (void)usleep(MESSAGES_POLL_US);
        state_lock();
    }

    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        handles_close(topic);
    }

    struct sti_err err;
    if (source_replace(m, fetch, &err) != STI_OK) {
        report_line("warning: cannot reconnect to the source: %s", err.msg);
    } else if (purpose[0] != '\0') {
        report_line("reconnecting to the source, to %s", purpose);
    }
    m->deleted_topics = 0;
    m->is_replacing = false;

    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        topic->handle = must(rd_kafka_topic_new(m->source.consumer, topic->name, NULL));
        for (int32_t i = 0; i < topic->allocated_count; i++) {
            copy_resume(m, topic->partitions[i]);
        }
    }
}

/* Make all topics due for their periodic check. */
static void check_begin(struct mirror *m, bool verifies)
{
    m->sync_ms = now_ms();
    m->is_checking = true;
    m->verifies = verifies;
    if (verifies) {
        m->verified_ms = m->sync_ms;
        m->link.verified_bytes = 0;
    }
}

int64_t topics_partition_count(const struct mirror *m)
{
    int64_t count = 0;
    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        count += topic->partition_count;
    }
    return count;
}

/* Begin the next check if it is due. It comes later if the source is idle or hard to reach. */
static void check_schedule(struct mirror *m)
{
    int64_t sync_ms = SYNC_MS, verify_ms = 0;

    if (m->link.fetch.is_idle || m->link.is_full) {
        int64_t bytes = m->link.verified_bytes;
        if (m->link.is_full) {
            bytes = MAX(bytes, topics_partition_count(m) * SAMPLE_BYTES);
        }
        verify_ms = link_pause_ms(bytes, 0, VERIFY_MAX_MS);
        sync_ms = link_pause_ms((int64_t)m->topics.count * SETTINGS_BYTES, SYNC_MS, SYNC_MAX_MS);
    }

    if (now_ms() - MAX(m->sync_ms, m->started_ms) >= sync_ms) {
        check_begin(m, now_ms() - MAX(m->verified_ms, m->started_ms) >= verify_ms);
    }
}

void topics_fit_link(struct mirror *m)
{
    struct fetch_limits fetch;
    if (m->source.metadata == NULL || !source_can_replace(&m->source)) {
        return;
    }

    const char *purpose = link_decide(m, &fetch);
    if (purpose == NULL) {
        return;
    }

    clients_replace(m, fetch, purpose);

    /* The next check of an idle source may be far off, so the latest records get one now. */
    if (m->link.fetch.is_idle) {
        m->verified_ms = now_ms();
        m->link.verified_bytes = 0;
        HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
            for (int32_t i = 0; i < topic->partition_count; i++) {
                verify_start(m, topic->partitions[i]);
            }
        }
    }
}

/* Find a partition that has not resumed after a failed connection, although its leader responds.
 * librdkafka stays with a dead broker that it takes for a preferred replica, whatever the metadata
 * says. That happens with client.rack, and if the leader changes and at once changes back.
 * @param has_offsets  the leaders have responded in this round */
static const struct partition *stuck_partition_find(struct mirror *m, bool has_offsets)
{
    const struct partition *stuck = NULL;
    bool can_deliver = has_offsets && !link_is_congested(m);

    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        for (int32_t i = 0; i < topic->partition_count; i++) {
            struct partition *part = topic->partitions[i];
            if (part->resume_due_ms == 0) {
                continue;
            }

            if (!can_deliver || part->leader < 0) { /* a new client could not fetch it either */
                part->resume_due_ms = now_ms() + RESUME_MS;
            } else if (now_ms() >= part->resume_due_ms) {
                stuck = part;
                part->resume_due_ms = 0; /* it must copy before it causes another replacement */
            }
        }
    }
    return stuck;
}

int topics_discover(struct mirror *m, struct sti_err *err)
{
    const rd_kafka_metadata_t *metadata = NULL;
    char purpose[128];
    state_unlock();

    rd_kafka_resp_err_t code =
        rd_kafka_metadata(m->source.admin, 1, NULL, &metadata, source_discovery_timeout_ms(m));
    (void)rd_kafka_poll(m->source.admin, 0);

    state_lock();
    if (code != RD_KAFKA_RESP_ERR_NO_ERROR) {
        (void)stuck_partition_find(m, false);
        return source_error(code, m->options.from, err);
    }

    if (m->source.metadata != NULL) {
        rd_kafka_metadata_destroy(m->source.metadata);
    }
    m->source.metadata = metadata;

    /* librdkafka keeps every topic that it has read, and requests the metadata of a deleted one
     * each second. Only new clients end that. */
    if (m->deleted_topics >= DELETED_MIN && m->deleted_topics >= m->topics.count) {
        (void)snprintf(purpose, sizeof purpose, "forget %zu deleted topics", m->deleted_topics);
        clients_replace(m, m->link.fetch, purpose);
    }

    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        topic->present = false;
        for (int32_t i = 0; i < topic->partition_count; i++) {
            topic->partitions[i]->leader = -1;
        }
    }

    m->source.has_schemas = false;
    for (int i = 0; i < metadata->topic_cnt; i++) {
        const rd_kafka_metadata_topic_t *found = &metadata->topics[i];
        m->source.has_schemas |= strcmp(found->topic, SCHEMAS_TOPIC) == 0;
        if (topic_is_selected(&m->options, found->topic)) {
            topic_note(m, found);
        } else {
            plugin_topics_note(m, found->topic);
        }
    }

    int rc = source_offsets_update(m, err);
    const struct partition *stuck = stuck_partition_find(m, rc == STI_OK);
    if (stuck != NULL) {
        (void)snprintf(purpose, sizeof purpose, "resume %.80s-%d", stuck->topic->name,
                       stuck->index);
        clients_replace(m, m->link.fetch, purpose);
    }

    return rc;
}

static int topic_sync(struct mirror *m, struct topic *topic, struct sti_err *err)
{
    int64_t began_ms = now_ms();

    int rc = STI_OK;
    if (topic->synced_ms == 0 && topic->partitions[0]->has_run) {
        rc = consumer_refresh(m, topic, err);
    }
    if (rc == STI_OK) {
        rc = settings_sync(m, topic, err);
    }

    /* On a slow link a response waits behind a fetch. The next attempt then gets more time. */
    m->source.refresh_ms = now_ms() - began_ms;

    topic->synced_ms = rc == STI_OK ? now_ms() : 0;
    return rc;
}

/* Start a partition, or let one that runs follow the log start of the source. */
static int partition_update(struct mirror *m, struct partition *part, struct sti_err *err)
{
    const char *name = part->topic->name;
    if (part->leader < 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "source: %.80s-%d has no leader", name,
                           part->index);
    }
    if (part->target_offline) { /* a request would hold up the round until its timeout */
        return sti_err_set(err, STI_E_UNAVAILABLE, "target: %.80s-%d has no leader", name,
                           part->index);
    }

    /* A comparison with a source that is too short would not end. A start reports the loss. */
    if ((part->comparing && part->source_end < part->end) || tombstones_are_due(m, part)) {
        copy_stop(part);
    }

    if (!part->running) {
        return copy_start(m, part, err);
    }
    return part->comparing ? STI_OK : copy_log_start(m, part, err);
}

static void topic_start(struct mirror *m, struct topic *topic, bool sync)
{
    struct sti_err err;
    if (sync || topic->synced_ms == 0) {
        int rc = topic_sync(m, topic, &err);
        topic_error(m, topic, rc, &err);
        if (rc == STI_OK && topic->finished) {
            sti_err_clear(&topic->error);
        } else if (rc != STI_OK && !error_is_temporary(&err)) {
            topic->finished = false; /* so that it counts as stopped */
        }

        if (rc != STI_OK || topic->finished) {
            return;
        }
    }

    if (topic->diverged) { /* a later sync notices when the copy has been deleted */
        topic->synced_ms = 0;
        topic->retry_ms = now_ms() + RETRY_MS;
        return;
    }

    for (int32_t i = 0; i < topic->partition_count && now_ms() >= topic->retry_ms; i++) {
        int rc = partition_update(m, topic->partitions[i], &err);
        topic_error(m, topic, rc, &err);
        if (rc != STI_OK) {
            topic->synced_ms = 0;
        }
    }

    if (topic_is_stopped(topic)) {
        recovery_check(topic);
    }
}

static void topic_free(struct mirror *m, struct topic *topic)
{
    partitions_stop(topic);
    handles_close(topic);
    for (int32_t i = 0; i < topic->allocated_count; i++) {
        sti_appender_free(topic->partitions[i]->appender);
        free(topic->partitions[i]);
    }

    hash_table_remove(&m->topics, &topic->node);
    free(topic->partitions);
    free(topic);
}

/* Stop a topic that is finished or deleted, and free one that has stayed deleted. */
static void topic_leave(struct mirror *m, struct topic *topic)
{
    if (!topic->present && topic->reported) {
        report_line("%s: the source no longer has this topic; its copy stays", topic->name);
        topic->reported = false;
        topic->synced_ms = 0;
    }

    bool is_needed = topic->present || now_ms() - topic->listed_ms < SYNC_MS;
    for (int32_t i = 0; i < topic->allocated_count; i++) {
        struct partition *part = topic->partitions[i];
        copy_stop(part);
        verify_stop(part);
        part->first_matches = false;
        is_needed = is_needed || copy_is_using(m, part);
    }

    if (!is_needed) {
        topic_free(m, topic);
        m->deleted_topics++;
    }
}

static bool is_written_since_sync(const struct topic *topic)
{
    for (int32_t i = 0; i < topic->partition_count; i++) {
        if (topic->partitions[i]->written_ms > topic->synced_ms) {
            return true;
        }
    }
    return false;
}

void topics_start(struct mirror *m, bool sync_all)
{
    int64_t left_ms = SYNC_PER_ROUND_MS;

    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        int64_t began_ms = now_ms();
        bool is_due = topic->checked_ms < m->sync_ms && left_ms > 0;

        /* A finished topic is checked too: its source may grow, or its copy may be deleted. */
        if (topic->finished && is_written_since_sync(topic)) {
            is_due = left_ms > 0;
        }
        if (!topic->present || (topic->finished && !is_due)) {
            topic_leave(m, topic);
            continue;
        }
        if (m->ending || topic->partition_count == 0 || began_ms < topic->retry_ms) {
            continue;
        }

        topic_start(m, topic, sync_all || is_due);
        if (is_due) {
            for (int32_t i = 0; m->verifies && i < topic->partition_count; i++) {
                verify_start(m, topic->partitions[i]);
            }
            topic->checked_ms = now_ms();
            left_ms -= topic->checked_ms - began_ms;
        }
    }

    m->is_checking = left_ms <= 0;
    if (!m->is_checking) {
        check_schedule(m);
    }
}

void topics_finish(struct mirror *m)
{
    struct sti_err err;

    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        const struct sti_admin_setting mode = {"append.mode",
                                               topic->conditional ? "conditional" : "any"};

        if (topic_is_active(topic) && !m->ending) {
            int rc = sti_admin_alter_topic(m->target, topic->name, 0, &mode, 1, &err);
            if (rc == STI_E_INVALID_ARGUMENT && !topic->conditional) {
                /* The target's schema registry has claimed the topic. No request lists claims. */
                const struct sti_admin_setting claimed = {"append.mode", "conditional"};
                rc = sti_admin_alter_topic(m->target, topic->name, 0, &claimed, 1, &err);
            }
            report_error(m, rc, &err);
            if (rc == STI_OK) {
                report_line("%s: finished, and open for producers", topic->name);
            }
        }
    }
}

void topics_free(struct mirror *m)
{
    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        topic_free(m, topic);
    }
    hash_table_fini(&m->topics);
}
