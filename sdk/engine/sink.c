/* sink.c -- the steps of a sink, its group and its partitions. See streamit/sink.h. */
#include "sink_private.h"
#include "streamit/alloc.h"
#include "streamit/minmax.h"

enum { GROUP_TAG = 1, JOIN_PAUSE_S = 2, DRAIN_MS_MAX = 3000 };

/* ---- partitions ----------------------------------------------------------------------------- */

static void *on_assigned(void *user, struct sti_gateway_partition *handle, const char *topic,
                         int32_t index)
{
    struct sti_sink *sink = user;
    struct sti_sink_private *own = sink->private_part;
    struct sti_gateway_assignment assignment = {.struct_size = sizeof assignment};

    struct sink_entry *entry = sti_xcalloc(1, sizeof *entry + own->callbacks->partition_size);
    struct sti_sink_partition *part = &entry->part;
    *part =
        (struct sti_sink_partition){.sink = sink, .handle = handle, .topic = topic, .index = index};
    sink->gateway->describe_partition(handle, &assignment);
    memcpy(part->topic_id, assignment.topic_id, sizeof part->topic_id);
    entry->backlog_first = assignment.committed;
    own->group_error.code = STI_OK;

    const char *dead_letter_topic = own->conf.dead_letter_topic;
    entry->is_dead_letters = dead_letter_topic != NULL && strcmp(topic, dead_letter_topic) == 0;

    struct sti_sink_partition ***tail = &own->tails[entry->is_dead_letters];
    entry->link = *tail;
    **tail = part;
    *tail = &part->next;

    if (!entry->is_dead_letters && own->callbacks->assigned != NULL) {
        own->callbacks->assigned(part);
    }
    return entry;
}

static void on_revoked(void *user, void *state)
{
    struct sti_sink_private *own = ((struct sti_sink *)user)->private_part;
    struct sink_entry *entry = state;
    struct sti_sink_partition *next = entry->part.next;

    if (!entry->is_dead_letters && own->callbacks->revoked != NULL) {
        own->callbacks->revoked(&entry->part);
    }

    sti_sink_backlog_revoke(entry);
    *entry->link = next;
    if (next != NULL) {
        SINK_OWNER(sink_entry, next, part)->link = entry->link;
    } else {
        own->tails[entry->is_dead_letters] = entry->link;
    }
    free(entry->detail);
    free(entry);
}

static void list_revoke(struct sti_sink *sink, struct sti_sink_partition *first)
{
    for (struct sti_sink_partition *part = first, *next; part != NULL; part = next) {
        next = part->next;
        on_revoked(sink, SINK_OWNER(sink_entry, part, part));
    }
}

static void partitions_revoke(struct sti_sink *sink)
{
    list_revoke(sink, sink->partitions);
    list_revoke(sink, sink->private_part->passed_over);
}

static bool on_offered(void *user, void *state, const struct sti_record *record,
                       int32_t leader_epoch)
{
    const struct sti_sink *sink = user;
    struct sink_entry *entry = state;

    /* A pattern cannot leave out one name. The commit keeps dead letters out of the group's lag. */
    if (entry->is_dead_letters) {
        sti_sink_commit(&entry->part, record->offset, leader_epoch);
        return true;
    }

    bool is_taken = sink->private_part->callbacks->offered(&entry->part, record, leader_epoch);
    entry->part.is_paused = !is_taken;
    entry->backlog_end = MAX(entry->backlog_end, record->offset + 1);
    return is_taken;
}

static void on_skipped(void *user, void *state, int64_t first, int64_t end)
{
    const struct sti_sink_private *own = ((struct sti_sink *)user)->private_part;
    struct sink_entry *entry = state;

    if (entry->is_dead_letters) {
        return;
    }

    entry->part.deleted_end = end;
    sti_sink_report_lost(&entry->part, first, (uint64_t)(end - first));
    if (own->callbacks->deleted != NULL) {
        own->callbacks->deleted(&entry->part);
    }
}

void sti_sink_commit(struct sti_sink_partition *part, int64_t offset, int32_t leader_epoch)
{
    SINK_OWNER(sink_entry, part, part)->backlog_first = offset + 1;
    part->sink->gateway->commit(part->handle, offset, leader_epoch);
}

void sti_sink_resume(struct sti_sink_partition *part)
{
    if (part->is_paused) {
        part->is_paused = false;
        part->sink->gateway->resume_partition(part->handle);
    }
}

void sti_sink_pause_all(struct sti_sink *sink, bool pauses)
{
    struct sti_sink_private *own = sink->private_part;

    pauses = pauses || sink->is_draining;
    if (pauses && !own->is_paused) {
        sink->gateway->pause(sink->client);
    } else if (!pauses && own->is_paused) {
        sink->gateway->resume(sink->client);
    }
    own->is_paused = pauses;
}

/* ---- the group ------------------------------------------------------------------------------ */

static void on_unsubscribed(void *user, uint64_t tag, int status, const struct sti_err *err)
{
    struct sti_sink *sink = user;
    struct sti_sink_private *own = sink->private_part;
    (void)tag;

    partitions_revoke(sink);
    own->is_member = false;
    own->join_us = sink->now_us + JOIN_PAUSE_S * SINK_SECOND_US;

    if (status != STI_OK && status != own->group_error.code) {
        sti_log(sink->host, STI_LOG_WARN, "forwarder_group_failed", err->msg,
                STI_F_STR("group", own->group));
    }
    own->group_error = *err;
}

static void on_published(void *user, uint64_t tag, int status, int32_t partition, int64_t offset,
                         const struct sti_err *err)
{
    struct sti_sink *sink = user;
    (void)partition, (void)offset;

    if (sink->private_part->callbacks->published != NULL) {
        sink->private_part->callbacks->published(sink, tag, status, err);
    }
}

static const struct sti_gateway_callbacks gateway_callbacks = {.struct_size =
                                                                   sizeof gateway_callbacks,
                                                               .wake = sti_sink_wake,
                                                               .published = on_published,
                                                               .unsubscribed = on_unsubscribed,
                                                               .assigned = on_assigned,
                                                               .revoked = on_revoked,
                                                               .offered = on_offered,
                                                               .skipped = on_skipped};

static void group_join(struct sti_sink *sink)
{
    struct sti_sink_private *own = sink->private_part;
    struct sti_err err;

    if (own->is_member || !sti_sink_is_due(sink, own->join_us)) {
        return;
    }

    int rc = sink->gateway->join_group(sink->client, own->conf.topics, GROUP_TAG, &err);
    own->is_member = rc == STI_OK;
    if (rc != STI_OK) {
        on_unsubscribed(sink, GROUP_TAG, rc, &err);
        (void)sti_sink_is_due(sink, own->join_us);
    }
}

/* Wait a little for what is in flight, so that the next member does not send it again. Then leave. */
static void group_leave(struct sti_sink *sink)
{
    struct sti_sink_private *own = sink->private_part;

    if (!own->is_member && !own->has_drained) {
        own->has_drained = true;
        sti_work_end(own->draining);
    }
    if (!own->is_member || own->is_leaving) {
        return;
    }

    bool is_late = sti_sink_is_due(sink, own->drain_us);
    if (own->callbacks->drain == NULL || own->callbacks->drain(sink, is_late) || is_late) {
        own->is_leaving = true;
        sink->gateway->leave_group(sink->client, GROUP_TAG);
    }
}

/* ---- steps ---------------------------------------------------------------------------------- */

void sti_sink_wake(void *sink)
{
    const struct sti_host *host = ((struct sti_sink *)sink)->host;
    struct sti_sink_private *own = ((struct sti_sink *)sink)->private_part;

    if (!atomic_exchange(&own->is_woken, true)) {
        host->strand_post(host->ctx, &own->strand, &own->step);
    }
}

bool sti_sink_is_due(struct sti_sink *sink, uint64_t due_us)
{
    if (due_us > sink->now_us) {
        sink->private_part->next_us = MIN(sink->private_part->next_us, due_us);
    }
    return due_us <= sink->now_us;
}

static void timer_set(struct sti_sink_private *own)
{
    const struct sti_host *host = own->sink->host;

    /* A timer that cannot be cancelled expires now, and its step sets it again. */
    if (own->next_us < own->timer_us &&
        (own->timer_us == UINT64_MAX || host->timer_cancel(host->ctx, &own->timer))) {
        own->timer_us = own->next_us;
        host->timer_arm(host->ctx, &own->timer, own->timer_us);
    }
}

static void step(struct sti_sink_private *own)
{
    struct sti_sink *sink = own->sink;

    sink->now_us = sti_now_us(sink->host);
    own->next_us = UINT64_MAX;

    if (own->callbacks->collect != NULL) {
        own->callbacks->collect(sink);
    }
    sink->gateway->poll(sink->client);
    if (own->callbacks->step != NULL) {
        own->callbacks->step(sink);
    }

    /* A successor has the same gauges, so a sink that drains leaves them alone. */
    if (sink->is_draining) {
        group_leave(sink);
    } else {
        group_join(sink);
        sti_sink_report(sink);
    }
    timer_set(own);
}

static void on_wake(struct sti_task *task)
{
    struct sti_sink_private *own = SINK_OWNER(sti_sink_private, task, step);
    const struct sti_host *host = own->sink->host;

    if (own->sink->client == NULL) {
        host->strand_post(host->ctx, &own->strand, &own->end);
        return;
    }

    atomic_store(&own->is_woken, false);
    step(own);
}

static void on_timer(struct sti_task *task)
{
    struct sti_sink_private *own = SINK_OWNER(sti_sink_private, task, timer.task);

    own->timer_us = UINT64_MAX;
    if (own->sink->client != NULL) {
        step(own);
    }
}

/* ---- lifecycle ------------------------------------------------------------------------------ */

static void on_drain(struct sti_task *task)
{
    struct sti_sink_private *own = SINK_OWNER(sti_sink_private, task, drain);
    struct sti_sink *sink = own->sink;

    own->drain_us = sti_now_us(sink->host) + own->drain_ms * UINT64_C(1000);
    sink->is_draining = true;
    sti_sink_pause_all(sink, true);
    step(own);
}

static void on_stop(struct sti_task *task)
{
    struct sti_sink_private *own = SINK_OWNER(sti_sink_private, task, stop);
    struct sti_sink *sink = own->sink;

    partitions_revoke(sink);
    if (own->callbacks->close != NULL) {
        own->callbacks->close(sink);
    }
    sink->gateway->close(sink->client);
    sink->client = NULL;
    (void)sink->host->timer_cancel(sink->host->ctx, &own->timer);

    /* The next wake leaves `is_woken` set, so nothing can follow the task that it posts. */
    sti_sink_wake(sink);
}

static void on_end(struct sti_task *task)
{
    struct sti_sink_private *own = SINK_OWNER(sti_sink_private, task, end);
    const struct sti_host *host = own->sink->host;

    host->strand_fini(host->ctx, &own->strand);
    sti_work_end(own->running);
}

int sti_sink_init(struct sti_sink *sink, const struct sti_host *host,
                  const struct sti_sink_conf *conf, const struct sti_sink_callbacks *callbacks,
                  struct sti_err *err)
{
    int rc = sti_sink_topics_check(conf, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct sti_sink_private *own = sti_xmalloc(sizeof *own);
    *sink = (struct sti_sink){.host = host, .private_part = own};
    *own = (struct sti_sink_private){.sink = sink,
                                     .conf = *conf,
                                     .callbacks = callbacks,
                                     .step.run = on_wake,
                                     .drain.run = on_drain,
                                     .stop.run = on_stop,
                                     .end.run = on_end,
                                     .timer = {.task.run = on_timer, .strand = &own->strand},
                                     .is_woken = true, /* until all is ready */
                                     .timer_us = UINT64_MAX,
                                     .draining = sti_xcheck(sti_work_new()),
                                     .running = sti_xcheck(sti_work_new()),
                                     .tails = {&sink->partitions, &own->passed_over}};
    (void)snprintf(own->group, sizeof own->group, STI_PLUGIN_GROUP_PREFIX "forwarder.%s",
                   host->instance);
    return STI_OK;
}

void sti_sink_fini(struct sti_sink *sink)
{
    sti_sink_backlogs_free(sink);
    sti_work_free(sink->private_part->draining);
    sti_work_free(sink->private_part->running);
    free(sink->private_part);
}

static int client_open(struct sti_sink *sink, struct sti_err *err)
{
    const struct sti_host *host = sink->host;
    const struct sti_sink_private *own = sink->private_part;
    const char *const written[] = {own->conf.dead_letter_topic, NULL};
    bool reads_copies = (own->conf.flags & STI_SINK_READS_COPIES) != 0;
    const struct sti_gateway_plugin plugin = {.struct_size = sizeof plugin,
                                              .rights = STI_RIGHT_READ |
                                                        (written[0] != NULL ? STI_RIGHT_WRITE : 0),
                                              .instance = host->instance,
                                              .topics = written,
                                              .pattern = own->conf.topics,
                                              .group = own->group,
                                              .flags = reads_copies ? 0 : STI_GATEWAY_SKIPS_COPIES};
    struct sti_binding binding;
    struct sti_err cause;

    int rc = host->bind(host->ctx, STI_GATEWAY_ID, NULL, STI_GATEWAY_MAJOR, 3, &binding, err);
    if (rc != STI_OK) {
        return rc;
    }

    sink->gateway = sti_gateway_of(&binding);
    sink->gateway_self = binding.self;
    rc = sink->gateway->open_plugin(binding.self, &plugin, &gateway_callbacks, sink, &sink->client,
                                    &cause);
    if (rc == STI_E_INVALID_ARGUMENT) {
        return sti_err_set(err, STI_E_CONFIG, "topics: %s", cause.msg);
    }
    return rc == STI_OK ? STI_OK : sti_err_set(err, rc, "%s", cause.msg);
}

int sti_sink_start(void *self, struct sti_err *err)
{
    struct sti_sink *sink = self;
    struct sti_sink_private *own = sink->private_part;
    const struct sti_host *host = sink->host;

    sink->now_us = sti_now_us(host);
    sti_sink_report_init(sink);

    int rc = client_open(sink, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = own->callbacks->start != NULL ? own->callbacks->start(sink, err) : STI_OK;
    if (rc != STI_OK) {
        sink->gateway->close(sink->client);
        return rc;
    }

    sti_work_begin(own->draining);
    sti_work_begin(own->running);
    host->strand_init(host->ctx, &own->strand);
    host->strand_post(host->ctx, &own->strand, &own->step);
    return STI_OK;
}

int sti_sink_drain(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    const struct sti_sink *sink = self;
    struct sti_sink_private *own = sink->private_part;
    (void)err;

    /* What is not committed in time is only sent again, so a late drain is no error. */
    own->drain_ms = MIN(deadline_ms / 4, DRAIN_MS_MAX);
    sink->host->strand_post(sink->host->ctx, &own->strand, &own->drain);
    (void)sti_work_wait(own->draining, MIN(deadline_ms / 2, 2 * DRAIN_MS_MAX), NULL);
    return STI_OK;
}

int sti_sink_stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    const struct sti_sink *sink = self;
    struct sti_sink_private *own = sink->private_part;

    sink->host->strand_post(sink->host->ctx, &own->strand, &own->stop);
    if (sti_work_wait(own->running, deadline_ms, NULL) != STI_OK) {
        return sti_err_set(err, STI_E_TIMED_OUT, "the forwarder's last task has not run in time");
    }
    return STI_OK;
}
