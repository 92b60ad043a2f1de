/* lifecycle.c -- creates a partition, and requests its open, reconfiguration and close.
 *
 * The work itself runs on the strand, in open.c.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/partition/internal.h"

void brk_partition_drain(struct brk_partition *part)
{
    struct brk_batch *batches = NULL;
    pthread_mutex_lock(&part->mu);
    if (part->state == BRK_PART_OPENING) {
        batches = brk_batches_take(&part->append.queue);
    }
    pthread_mutex_unlock(&part->mu);
    brk_batches_fail(part, batches, STI_E_UNAVAILABLE, "was not opened yet: this node is stopping");
    brk_wake_fetches(part, BRK_WAKE_ALL);
}

void brk_partition_abandon_acks(struct brk_partition *part)
{
    struct sti_err err;
    if (brk_partition_check_serving(part, -1, NULL, &err) == STI_E_UNAVAILABLE) {
        brk_partition_fail_acks(part, STI_E_TIMED_OUT,
                                "has no contact to its replicas, and this node is stopping; the "
                                "records may be stored");
    }
}

static void fail_run(struct sti_task *task)
{
    brk_partition_fail_all(STI_CONTAINER_OF(task, struct brk_partition, close.fail_task), false);
}

/* Copy the settings that any thread may read. */
static void publish_config(struct brk_partition *part, const struct topic_config *values)
{
    atomic_store(&part->live.max_message_bytes, values->max_message_bytes);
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

struct brk_partition *brk_partition_new(struct brk_topic *parent, int32_t index,
                                        struct brk_role *role, const struct topic_config *values,
                                        bool create)
{
    struct broker *broker = parent->broker;
    struct brk_partition *part =
        role == NULL ? NULL : calloc(1, sizeof *part + broker->partitions->extension_bytes);
    if (part == NULL || (part->topic = strdup(parent->name)) == NULL) {
        free(role);
        free(part);
        return NULL;
    }
    atomic_init(&part->refs, 1);
    part->broker = broker;
    part->parent = parent;
    memcpy(part->topic_id, parent->id, sizeof part->topic_id);
    part->index = index;
    atomic_init(&part->offsets.remote_start, -1);
    brk_role_set(part, role);
    part->health.lost_epoch = part->health.reported_epoch = -1;
    part->config.values = *values;
    publish_config(part, values);
    atomic_init(&part->live.acks_need_sync, values->flush_policy == STI_FLUSH_COMMIT);
    part->open.create = create;
    part->open.task.run = brk_open_run;
    part->append.task.run = brk_append_run;
    part->append.inline_task.run = brk_inline_run;
    part->role_task.run = brk_role_run;
    brk_verification_init(part);
    part->isolated = strcmp(part->topic, CAT_OFFSETS_TOPIC) != 0;
    part->config.task.run = brk_settings_run;
    part->close.fail_task.run = fail_run;
    part->close.task.run = brk_close_run;
    pthread_mutex_init(&part->mu, NULL);
    broker->host->strand_init(broker->host->ctx, &part->strand);
    strand_set_owner(&part->strand, parent->owner);
    brk_partition_set_disk(part, brk_disk_find(broker, values->storage));
    return part;
}

void brk_partition_adopt(struct brk_partition *part)
{
    brk_partition_ref(part);
    atomic_fetch_add_explicit(&part->parent->refs, 1, memory_order_relaxed);
}

void brk_partition_open(struct brk_partition *part, bool urgent)
{
    brk_partition_adopt(part); /* the close drops these references */
    brk_open_queue_add(part, urgent);
}

void brk_partition_close(struct brk_partition *part, bool remove)
{
    pthread_mutex_lock(&part->mu);
    part->close.remove = remove;
    brk_partition_set_state(part, BRK_PART_CLOSED, NULL);
    brk_open_queue_post_now(part);
    if (!part->close.moved) {
        /* Fail waiting requests on the strand, because the caller holds admin_mu. */
        brk_strand_post(part, &part->close.fail_task);
    }
    brk_log_hold(part, &part->close.task, BRK_HOLD_TASK); /* never released */
    pthread_mutex_unlock(&part->mu);
}

void brk_partition_leave(struct brk_partition *part, struct brk_role *role)
{
    /* The role change runs first, and fails waiting requests. */
    brk_partition_update_role(part, role);
    pthread_mutex_lock(&part->mu);
    part->close.moved = true;
    pthread_mutex_unlock(&part->mu);
    brk_partition_close(part, true);
}

bool brk_partition_suspend_if_empty(struct brk_partition *part, const struct sti_err *reason)
{
    pthread_mutex_lock(&part->mu);
    bool unused = brk_log_end(part) == 0 && !part->append.active && part->append.queue.head == NULL;
    if (unused && part->state == BRK_PART_ONLINE) {
        brk_partition_set_state(part, BRK_PART_OFFLINE, reason);
    }
    pthread_mutex_unlock(&part->mu);
    return unused;
}

void brk_partition_update_config(struct brk_partition *part, const struct topic_config *values)
{
    pthread_mutex_lock(&part->mu);
    if (part->config.next == NULL) {
        part->config.next = malloc(sizeof *part->config.next);
        if (part->config.next == NULL) {
            brk_fatal(part->broker, "out of memory while applying committed settings");
        }
    }
    *part->config.next = *values;
    /* The broker's own checks use the new values at once; storage gets them on the strand. */
    publish_config(part, values);
    if (values->flush_policy == STI_FLUSH_COMMIT) {
        /* This also covers batches that are appended before the strand applies the change. */
        atomic_store(&part->live.acks_need_sync, true);
    }
    if (!part->config.posted && !brk_is_closing(part)) {
        part->config.posted = true;
        brk_strand_post(part, &part->config.task);
    }
    pthread_mutex_unlock(&part->mu);
}

void brk_partition_restore(struct brk_partition *part, const struct brk_watermarks_entry *stored)
{
    if (part->open.create) {
        part->offsets.former_high = stored->high_watermark;
    } else {
        atomic_store(&part->offsets.high_watermark, stored->high_watermark);
        part->offsets.last_epoch = stored->last_epoch;
    }
}

uint32_t brk_topic_count_unclosed(struct brk_topic *topic, const struct brk_disk *disk)
{
    uint32_t count = 0;
    struct brk_partition *part;

    for (int32_t at = 0; (part = brk_partition_next(topic, &at)) != NULL;) {
        count += part->disk == disk && !part->close.done;
        brk_partition_unref(part);
    }
    return count;
}
