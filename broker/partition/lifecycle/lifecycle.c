/* lifecycle.c -- creates a partition, and requests its open, reconfiguration and close.
 *
 * The work itself runs on the strand, in open.c.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/partition/internal.h"

void broker_partition_drain(struct broker_partition *part)
{
    struct broker_batch *batches = NULL;

    pthread_mutex_lock(&part->mu);
    if (part->state == BROKER_PART_OPENING) {
        batches = broker_batches_take(&part->append.queue);
    }
    pthread_mutex_unlock(&part->mu);

    broker_batches_fail(part, batches, STI_E_UNAVAILABLE,
                        "was not opened yet: this node is stopping");
    broker_wake_fetches(part, BROKER_WAKE_ALL);
}

void broker_partition_abandon_acks(struct broker_partition *part)
{
    struct sti_err err;

    if (broker_partition_check_serving(part, -1, NULL, &err) == STI_E_UNAVAILABLE) {
        /* After a timeout, a client would try this node again, and librdkafka before 2.3 can end
         * with a fatal error at the next leader. */
        broker_partition_fail_acks(part, STI_E_NOT_LEADER,
                                   "has no contact to its replicas, and another node may lead; the "
                                   "records may be stored");
    }
}

static void fail_run(struct sti_task *task)
{
    struct broker_partition *part =
        STI_CONTAINER_OF(task, struct broker_partition, close.fail_task);
    broker_partition_fail_all(part, /* closed */ false);
}

/* Copy the settings that any thread may read. */
static void publish_config(struct broker_partition *part, const struct topic_config *values)
{
    atomic_store(&part->live.max_message_bytes, values->max_message_bytes);
    atomic_store(&part->live.max_decompressed_bytes, (uint32_t)values->max_decompressed_bytes);
    atomic_store(&part->live.commit_is_stored, values->commit_is_stored);
    atomic_store(&part->live.compacts, topic_config_compacts(values));
    atomic_store(&part->live.validated, values->validated);
    atomic_store(&part->live.append_mode, (uint8_t)values->append_mode);
    atomic_store(&part->live.timestamp_type, values->message_timestamp_type);
    atomic_store(&part->live.timestamp_before, values->message_timestamp_before_max_ms);
    atomic_store(&part->live.timestamp_after, values->message_timestamp_after_max_ms);
    atomic_store(&part->live.producers_max, (uint32_t)values->producers_per_partition_max);
    atomic_store(&part->live.producer_idle_max_s,
                 (uint32_t)((values->producer_id_expiration_ms + 999) / 1000));
}

struct broker_partition *broker_partition_new(struct broker_topic *parent, int32_t index,
                                              struct broker_role *role,
                                              const struct topic_config *values, bool create)
{
    struct broker *broker = parent->broker;
    struct broker_partition *part = xcalloc(1, sizeof *part + broker->partitions->extension_bytes);

    atomic_init(&part->refs, 1);
    part->topic = xstrdup(parent->name);
    part->broker = broker;
    part->parent = parent;
    memcpy(part->topic_id, parent->id, sizeof part->topic_id);
    part->index = index;

    atomic_init(&part->offsets.remote_start, -1);
    broker_role_set(part, role);
    part->health.lost_epoch = -1;
    part->health.reported_epoch = -1;

    part->config.values = *values;
    publish_config(part, values);
    atomic_init(&part->live.acks_need_sync, values->flush_policy == STI_FLUSH_COMMIT);

    part->open.create = create;
    part->open.task.run = broker_open_run;
    part->append.task.run = broker_append_run;
    part->append.inline_task.run = broker_inline_run;
    part->role_task.run = broker_role_run;
    broker_verification_init(part);
    part->isolated = strcmp(part->topic, CATALOG_OFFSETS_TOPIC) != 0;
    part->config.task.run = broker_settings_run;
    part->close.fail_task.run = fail_run;
    part->close.task.run = broker_close_run;

    pthread_mutex_init(&part->mu, NULL);
    broker->host->strand_init(broker->host->ctx, &part->strand);
    strand_set_client_key(&part->strand, parent->client_key);

    /* The open corrects this if it finds the log in another storage instance. */
    broker_partition_set_disk(part, broker_disk_find(broker, values->storage));
    return part;
}

void broker_partition_adopt(struct broker_partition *part)
{
    broker_partition_ref(part);
    atomic_fetch_add_explicit(&part->parent->refs, 1, memory_order_relaxed);
}

void broker_partition_open(struct broker_partition *part, bool urgent)
{
    broker_partition_adopt(part); /* the close drops these references */
    broker_open_queue_add(part, urgent);
}

void broker_partition_close(struct broker_partition *part, bool remove)
{
    pthread_mutex_lock(&part->mu);
    part->close.remove = remove;
    broker_partition_set_state(part, BROKER_PART_CLOSED, NULL);

    /* The close must be the last task of the strand, so a queued open cannot wait any longer. */
    broker_open_queue_post_now(part);

    if (!part->close.moved) {
        /* Fail waiting requests on the strand, because the caller holds admin_mu. */
        broker_strand_post(part, &part->close.fail_task);
    }

    broker_log_pause_appends(part, &part->close.task, BROKER_PAUSE_TASK); /* never resumed */
    pthread_mutex_unlock(&part->mu);
}

void broker_partition_leave(struct broker_partition *part, struct broker_role *role)
{
    /* The role change runs first, and fails waiting requests. */
    broker_partition_update_role(part, role);

    pthread_mutex_lock(&part->mu);
    part->close.moved = true;
    pthread_mutex_unlock(&part->mu);
    broker_partition_close(part, /* remove */ true);
}

bool broker_partition_suspend_if_empty(struct broker_partition *part, const struct sti_err *reason)
{
    pthread_mutex_lock(&part->mu);
    bool unused =
        broker_log_end(part) == 0 && !part->append.active && part->append.queue.head == NULL;
    if (unused && part->state == BROKER_PART_ONLINE) {
        broker_partition_set_state(part, BROKER_PART_OFFLINE, reason);
    }
    pthread_mutex_unlock(&part->mu);
    return unused;
}

void broker_partition_update_config(struct broker_partition *part,
                                    const struct topic_config *values)
{
    pthread_mutex_lock(&part->mu);
    if (part->config.next == NULL) {
        part->config.next = xmalloc(sizeof *part->config.next);
    }

    *part->config.next = *values;

    /* The broker's own checks use the new values at once; storage gets them on the strand. */
    publish_config(part, values);

    if (broker_acks_need_sync(part, values)) {
        /* This also covers batches that are appended before the strand applies the change. */
        atomic_store(&part->live.acks_need_sync, true);
    }

    if (!part->config.posted && !broker_is_closing(part)) {
        part->config.posted = true;
        broker_strand_post(part, &part->config.task);
    }
    pthread_mutex_unlock(&part->mu);
}

void broker_partition_restore(struct broker_partition *part,
                              const struct broker_watermarks_entry *stored)
{
    if (part->open.create) {
        /* This watermark must not prevent a truncation: see former_high. */
        part->offsets.former_high = stored->high_watermark;
    } else {
        atomic_store(&part->offsets.high_watermark, stored->high_watermark);
        part->offsets.last_epoch = stored->last_epoch;
    }
}

uint32_t broker_topic_count_unclosed(struct broker_topic *topic, const struct broker_disk *disk)
{
    uint32_t count = 0;
    struct broker_partition *part;

    for (int32_t at = 0; (part = broker_partition_next(topic, &at)) != NULL;) {
        if (part->disk == disk && !part->close.done) {
            count++;
        }
        broker_partition_unref(part);
    }
    return count;
}
