/* topics.c -- follows the topics and partitions of the source. A topic that disappears there keeps its
 * copy. If it comes back, its partitions are compared as at any start. */
#include "mirror.h"
#include "streamit/auth.h"

enum { SYNC_MS = 30000 };

static bool is_internal(const char *name)
{
    return sti_topic_is_internal(name) || strcmp(name, "__share_group_state") == 0 ||
           strcmp(name, "__remote_log_metadata") == 0;
}

static struct topic *topic_add(struct mirror *m, const char *name)
{
    size_t size = strlen(name) + 1;
    struct topic *topic = must(calloc(1, sizeof *topic + size));
    memcpy(topic->name, name, size);
    topic->handle = must(rd_kafka_topic_new(m->source.consumer, name, NULL));
    return must(hash_table_add(&m->topics, &topic->node, hash64_text(HASH64_INIT, name)) ? topic
                                                                                         : NULL);
}

static void topic_note(struct mirror *m, const rd_kafka_metadata_topic_t *found)
{
    struct topic *topic = topic_find(m, found->topic);
    topic = topic != NULL ? topic : topic_add(m, found->topic);
    topic->present = true;
    if (found->partition_cnt > topic->partition_count) {
        topic->partitions = must(reallocarray(topic->partitions, (size_t)found->partition_cnt,
                                              sizeof(struct partition *)));
        topic->replication = found->partitions[0].replica_cnt;
        topic->synced_ms = 0;
    }
    while (topic->partition_count < found->partition_cnt) {
        struct partition *part = must(malloc(sizeof *part));
        *part = (struct partition){.topic = topic,
                                   .index = topic->partition_count,
                                   .leader = -1,
                                   .source_start = -1,
                                   .source_end = -1,
                                   .first_end = -1};
        topic->partitions[topic->partition_count++] = part;
    }
    for (int i = 0; i < found->partition_cnt; i++) {
        struct partition *part = partition_find(m, topic->name, found->partitions[i].id);
        if (part != NULL) {
            part->leader = found->partitions[i].leader;
        }
    }
}

/* The consumer has its own metadata, and would learn of new partitions only after minutes. */
static int consumer_refresh(struct mirror *m, const struct topic *topic, struct sti_err *err)
{
    const rd_kafka_metadata_t *metadata = NULL;
    int rc = source_error(
        rd_kafka_metadata(m->source.consumer, 0, topic->handle, &metadata, source_timeout_ms(m)),
        topic->name, err);
    if (rc == STI_OK) {
        rd_kafka_metadata_destroy(metadata);
    }
    return rc;
}

int topics_discover(struct mirror *m, struct sti_err *err)
{
    const rd_kafka_metadata_t *metadata = NULL;
    rd_kafka_resp_err_t code =
        rd_kafka_metadata(m->source.admin, 1, NULL, &metadata, source_timeout_ms(m));
    (void)rd_kafka_poll(m->source.admin, 0);
    if (code != RD_KAFKA_RESP_ERR_NO_ERROR) {
        return source_error(code, m->options.from, err);
    }
    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        topic->present = false;
        for (int32_t i = 0; i < topic->partition_count; i++) {
            topic->partitions[i]->leader = -1;
        }
    }
    for (int i = 0; i < metadata->topic_cnt; i++) {
        const rd_kafka_metadata_topic_t *found = &metadata->topics[i];
        if (is_internal(found->topic) || !options_match(&m->options.topics_regex, found->topic)) {
            continue;
        }
        report_error(m, source_error(found->err, found->topic, err), err);
        if (found->partition_cnt > 0) {
            topic_note(m, found);
        }
    }
    rd_kafka_metadata_destroy(metadata);
    return source_offsets_update(m, err);
}

static void topic_start(struct mirror *m, struct topic *topic, bool sync)
{
    struct sti_err err;
    int rc = STI_OK;
    if (!topic->present && topic->reported) {
        report_line("%s: the source no longer has this topic; its copy stays", topic->name);
        topic->reported = false;
        topic->synced_ms = 0;
    }
    if (topic_is_active(topic) &&
        (sync || topic->synced_ms == 0 || now_ms() - topic->synced_ms > SYNC_MS)) {
        rc = topic->synced_ms == 0 && topic->partitions[0]->has_run
                 ? consumer_refresh(m, topic, &err)
                 : STI_OK;
        rc = rc == STI_OK ? settings_sync(m, topic, &err) : rc;
        topic->synced_ms = rc == STI_OK ? now_ms() : 0;
        report_error(m, rc, &err);
    }
    for (int32_t i = 0; rc == STI_OK && i < topic->partition_count && m->failure.code == STI_OK;
         i++) {
        struct partition *part = topic->partitions[i];
        if (!topic_is_active(topic)) {
            copy_stop(part);
        } else if (part->leader < 0) {
            report_error(m,
                         sti_err_set(&err, STI_E_UNAVAILABLE, "source: %.80s-%d has no leader",
                                     topic->name, i),
                         &err);
        } else if (!part->running) {
            report_error(m, copy_start(m, part, &err), &err);
        }
    }
}

void topics_start(struct mirror *m, bool sync_all)
{
    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        if (m->failure.code == STI_OK) {
            topic_start(m, topic, sync_all);
        }
    }
}

void topics_finish(struct mirror *m)
{
    struct sti_err err;
    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        const struct sti_admin_setting mode = {"append.mode",
                                               topic->conditional ? "conditional" : "any"};
        if (topic_is_active(topic) && m->failure.code == STI_OK) {
            int rc = sti_admin_alter_topic(m->target, topic->name, 0, &mode, 1, &err);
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
        for (int32_t i = 0; i < topic->partition_count; i++) {
            copy_stop(topic->partitions[i]);
            sti_appender_free(topic->partitions[i]->appender);
            free(topic->partitions[i]);
        }
        rd_kafka_topic_destroy(topic->handle);
        free(topic->partitions);
        free(topic);
    }
    hash_table_fini(&m->topics);
}
