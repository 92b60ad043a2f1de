/* fake_broker.c -- see fake_broker.h. */
#include "fake_broker.h"

#include <pthread.h>
#include <stdbool.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "fake_groups.h"
#include "streamit/record_batch.h"

enum { TOPICS_MAX = 64, PARTITIONS_MAX = 8, HELD_MAX = 256 };

struct buffer {
    struct sti_slice_owner owner;
    struct fake_broker *fb;
    unsigned refs;
    uint64_t len;
    uint8_t bytes[];
};

struct partition {
    struct buffer **records;
    size_t count;
};

struct topic {
    char name[STI_TOPIC_NAME_MAX + 1];
    int32_t partition_count;
    struct partition partitions[PARTITIONS_MAX];
};

struct waiter {
    struct sti_timer timer; /* first */
    struct fake_broker *fb;
    struct sti_fetch *call;
    struct waiter *next;
    unsigned refs; /* the list's and the timer's */
};

struct fake_broker {
    const struct sti_host *host;
    pthread_mutex_t mu;
    struct topic *topics[TOPICS_MAX];
    size_t topic_count;
    struct waiter *waiters;
    uint32_t throttle_ms; /* see fake_broker_throttle */
    struct sti_produce *held[HELD_MAX];
    struct sti_admit *waiting_for_room;
    bool no_room;
    struct fake_broker_facts facts;
    struct fake_groups groups;
    uint64_t last_produce_us;
    uint64_t slices_out, cancels; /* atomic; copied to the facts */
};

static void buffer_ref(struct sti_slice_owner *owner)
{
    struct buffer *buffer = (struct buffer *)(void *)owner;
    (void)__atomic_fetch_add(&buffer->refs, 1, __ATOMIC_RELAXED);
    (void)__atomic_fetch_add(&buffer->fb->slices_out, 1, __ATOMIC_RELAXED);
}

static void buffer_drop(struct buffer *buffer)
{
    if (__atomic_sub_fetch(&buffer->refs, 1, __ATOMIC_ACQ_REL) == 0) {
        free(buffer);
    }
}

static void buffer_unref(struct sti_slice_owner *owner)
{
    struct buffer *buffer = (struct buffer *)(void *)owner;
    (void)__atomic_fetch_sub(&buffer->fb->slices_out, 1, __ATOMIC_RELEASE);
    buffer_drop(buffer);
}

static struct buffer *buffer_new(struct fake_broker *fb, const struct sti_slice *slices,
                                 size_t count)
{
    uint64_t len = sti_slices_len(slices, count);
    struct buffer *buffer = malloc(sizeof *buffer + len);
    if (buffer == NULL) {
        abort();
    }

    buffer->owner = (struct sti_slice_owner){.ref = buffer_ref, .unref = buffer_unref};
    buffer->fb = fb;
    buffer->refs = 1;
    buffer->len = 0;

    for (size_t i = 0; i < count; i++) {
        memcpy(buffer->bytes + buffer->len, slices[i].data, slices[i].len);
        buffer->len += slices[i].len;
    }
    return buffer;
}

static struct topic *topic_find(struct fake_broker *fb, const char *name)
{
    for (size_t i = 0; i < fb->topic_count; i++) {
        if (strcmp(fb->topics[i]->name, name) == 0) {
            return fb->topics[i];
        }
    }
    return NULL;
}

static struct partition *partition_find(struct fake_broker *fb, const char *name, int32_t number,
                                        int *status, struct sti_err *err)
{
    struct topic *topic = topic_find(fb, name);

    *status = STI_OK;
    if (topic == NULL) {
        *status = sti_err_set(err, STI_E_UNKNOWN_TOPIC, "there is no topic %.200s", name);
    } else if (number < 0 || number >= topic->partition_count) {
        *status = sti_err_set(err, STI_E_UNKNOWN_PARTITION, "topic %.200s has no partition %d",
                              name, (int)number);
    }
    return *status == STI_OK ? &topic->partitions[number] : NULL;
}

static void note_request(struct fake_broker *fb, const struct sti_request *request)
{
    struct fake_broker_facts *f = &fb->facts;

    snprintf(f->client_id, sizeof f->client_id, "%s", request->client_id);
    snprintf(f->trace_id, sizeof f->trace_id, "%s", request->trace_id);
    snprintf(f->peer, sizeof f->peer, "%s", request->peer);
    snprintf(f->listener, sizeof f->listener, "%s", request->listener);
    f->connection = request->connection;
    f->deadline_us = request->deadline_us;
    f->received_us = request->received_us;
}

/* ---- fetch ---- */

static uint64_t fetch_row(struct fake_broker *fb, struct sti_fetch_row *row)
{
    struct partition *part =
        partition_find(fb, row->topic, row->partition, &row->status, &row->err);

    row->bytes = 0;
    row->slice_count = 0;
    row->high_watermark = -1;
    row->next_offset = row->offset;
    row->next_last_epoch = -1;

    if (strcmp(row->topic, "not-leader") == 0) {
        row->status = sti_err_set(&row->err, STI_E_NOT_LEADER, "node 2 leads");
        row->leader_hint = 2;
    } else if (strcmp(row->topic, "throttled") == 0) {
        row->status = STI_E_THROTTLED;
        row->retry_after_ms = 8;
    } else if (fb->throttle_ms > 0) {
        row->status = STI_E_THROTTLED;
        row->retry_after_ms = fb->throttle_ms;
        fb->throttle_ms = 0;
    }

    if (part == NULL || row->status != STI_OK) {
        return 0;
    }

    row->high_watermark = row->last_stable = (int64_t)part->count;
    row->current_leader_epoch = 3;

    if (row->offset < 0 || row->offset > (int64_t)part->count) {
        row->status = sti_err_set(&row->err, STI_E_OFFSET_OUT_OF_RANGE, "offset %lld of %zu",
                                  (long long)row->offset, part->count);
        return 0;
    }

    for (size_t i = (size_t)row->offset; i < part->count; i++) {
        struct buffer *buffer = part->records[i];
        if (row->slice_count == STI_FETCH_SLICES_MAX ||
            (row->slice_count > 0 && row->bytes + buffer->len > row->max_bytes)) {
            break;
        }

        buffer->owner.ref(&buffer->owner);
        row->slices[row->slice_count] = sti_slice_borrow(buffer->bytes, buffer->len);
        row->slices[row->slice_count++].owner = &buffer->owner;
        row->bytes += buffer->len;
        row->next_offset++;
        row->next_last_epoch = 3;
    }

    return row->bytes;
}

/* Fill the rows. @return whether the call is to be answered now. @locks fb->mu held */
static bool fetch_try(struct fake_broker *fb, struct sti_fetch *call, bool last)
{
    uint64_t bytes = 0;
    bool failed = false;
    for (uint32_t r = 0; r < call->row_count; r++) {
        bytes += fetch_row(fb, call->rows[r]);
        failed = failed || call->rows[r]->status != STI_OK;
    }

    if (failed || bytes >= call->min_bytes || last) {
        return true;
    }

    sti_fetch_release(call);
    return false;
}

static bool waiter_take(struct fake_broker *fb, struct waiter *wanted)
{
    for (struct waiter **at = &fb->waiters; *at != NULL; at = &(*at)->next) {
        if (*at == wanted) {
            *at = wanted->next;
            fb->facts.waiting--;
            return true;
        }
    }
    return false;
}

static void waiter_drop(struct waiter *waiter, unsigned refs)
{
    if (__atomic_sub_fetch(&waiter->refs, refs, __ATOMIC_ACQ_REL) == 0) {
        free(waiter);
    }
}

static void waiter_due(struct sti_task *task)
{
    struct waiter *waiter = (struct waiter *)(void *)task;
    struct fake_broker *fb = waiter->fb;

    pthread_mutex_lock(&fb->mu);
    bool mine = waiter_take(fb, waiter);
    if (mine) {
        (void)fetch_try(fb, waiter->call, true);
    }
    pthread_mutex_unlock(&fb->mu);

    struct sti_fetch *call = waiter->call;
    waiter_drop(waiter, mine ? 2 : 1);

    if (mine) {
        call->done(call);
    }
}

/* Every row of this watch always has changes. */
struct sti_watch {
    uint32_t count;
    struct sti_fetch_row **rows, **results;
};

static struct sti_watch *fake_watch_open(void *self)
{
    (void)self;
    return calloc(1, sizeof(struct sti_watch));
}

static void fake_watch_remove(void *self, struct sti_watch *watch, struct sti_fetch_row *row)
{
    uint32_t kept = 0;
    (void)self;

    for (uint32_t i = 0; i < watch->count; i++) {
        watch->rows[kept] = watch->rows[i];
        kept += watch->rows[i] != row ? 1 : 0;
    }
    watch->count = kept;
}

static int fake_watch_update(void *self, struct sti_watch *watch, struct sti_fetch_row *row)
{
    if (row->state != NULL) {
        fake_watch_remove(self, watch, row);
    } else {
        watch->rows = realloc(watch->rows, (watch->count + 1) * sizeof(void *));
        watch->results = realloc(watch->results, (watch->count + 1) * sizeof(void *));
    }

    row->state = watch;
    watch->rows[watch->count++] = row;
    return STI_OK;
}

static void fake_watch_close(void *self, struct sti_watch *watch)
{
    (void)self;
    free(watch->rows);
    free(watch->results);
    free(watch);
}

static int fake_fetch(void *self, struct sti_fetch *call, struct sti_err *err)
{
    struct fake_broker *fb = self;

    if (call->watch != NULL) {
        call->row_count = call->watch->count;
        call->rows =
            memcpy(call->watch->results, call->watch->rows, call->row_count * sizeof(void *));
    }

    if (strcmp(call->rows[0]->topic, "busy") == 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the broker is starting");
    }

    struct waiter *waiter = calloc(1, sizeof *waiter);
    if (waiter == NULL) {
        abort();
    }

    pthread_mutex_lock(&fb->mu);
    fb->facts.fetches++;
    fb->facts.wait_ms = call->max_wait_ms;
    fb->facts.min_bytes = call->min_bytes;
    note_request(fb, call->request);

    bool now = fetch_try(fb, call, call->max_wait_ms == 0);
    if (!now) {
        waiter->fb = fb;
        waiter->refs = 2;
        waiter->call = call;
        waiter->timer.task.run = waiter_due;
        waiter->next = fb->waiters;
        fb->waiters = waiter;
        fb->facts.waiting++;
        call->state[0] = waiter;
        fb->host->timer_arm(fb->host->ctx, &waiter->timer,
                            sti_now_us(fb->host) + call->max_wait_ms * 1000u);
    }
    pthread_mutex_unlock(&fb->mu);

    if (now) {
        free(waiter);
        call->done(call);
    }
    return STI_OK;
}

/* Answer one waiter now, or all whose data has come. */
static void waiters_wake(struct fake_broker *fb, struct sti_fetch *cancelled)
{
    struct waiter *ready = NULL;

    pthread_mutex_lock(&fb->mu);
    struct waiter **at = &fb->waiters;
    while (*at != NULL) {
        struct waiter *waiter = *at;
        bool mine = cancelled == NULL ? fetch_try(fb, waiter->call, false)
                                      : waiter->call == cancelled && fetch_try(fb, cancelled, true);
        if (mine) {
            *at = waiter->next;
            fb->facts.waiting--;
            waiter->next = ready;
            ready = waiter;
        } else {
            at = &waiter->next;
        }
    }
    pthread_mutex_unlock(&fb->mu);

    while (ready != NULL) {
        struct waiter *waiter = ready;
        struct sti_fetch *call = waiter->call;
        ready = waiter->next;
        bool cancel = fb->host->timer_cancel(fb->host->ctx, &waiter->timer);
        waiter_drop(waiter, cancel ? 2 : 1); /* else its task drops the timer's */
        call->done(call);
    }
}

static void fake_fetch_cancel(void *self, struct sti_fetch *call)
{
    struct fake_broker *fb = self;
    (void)__atomic_fetch_add(&fb->cancels, 1, __ATOMIC_RELAXED);
    waiters_wake(fb, call);
}

/* ---- produce ---- */

static void produce_row(struct fake_broker *fb, struct sti_produce_row *row)
{
    struct partition *part =
        partition_find(fb, row->topic, row->partition, &row->status, &row->err);

    if (strcmp(row->topic, "not-leader") == 0) {
        row->leader_hint = 2;
        row->status = sti_err_set(&row->err, STI_E_NOT_LEADER, "node 2 leads");
    } else if (strcmp(row->topic, "disk-full") == 0) {
        row->bytes_needed = 4096;
        row->status = sti_err_set(&row->err, STI_E_DISK_FULL, "4096 bytes are needed");
    } else if (strcmp(row->topic, "throttled") == 0) {
        row->retry_after_ms = 7;
        row->status = STI_E_THROTTLED;
    }

    if (row->status == STI_OK && row->order != NULL) {
        struct sti_produce_order *order = row->order;
        bool newer = row->order_epoch > order->epoch;
        if (row->order_epoch < order->epoch || row->order_sequence != (newer ? 0 : order->next)) {
            row->status = sti_err_set(&row->err, STI_E_PRECONDITION, "an earlier batch failed");
        } else {
            *order = (struct sti_produce_order){row->order_epoch, row->order_sequence + 1};
        }
    }

    if (row->status != STI_OK) {
        return;
    }

    if (strcmp(row->topic, "sink") == 0) {
        row->base_offset = 0;
        return;
    }

    part->records =
        (struct buffer **)realloc((void *)part->records, (part->count + 1) * sizeof *part->records);
    if (part->records == NULL) {
        abort();
    }

    struct buffer *buffer = buffer_new(fb, row->slices, row->slice_count);
    struct sti_batch_header header;

    if (sti_batch_header_decode(buffer->bytes, buffer->len, &header, NULL) == STI_OK &&
        header.total_len == buffer->len) {
        sti_batch_patch(buffer->bytes, (int64_t)part->count, buffer->len, 3);
    }

    part->records[part->count] = buffer;
    row->base_offset = (int64_t)part->count++;
    row->leader_epoch = 3;
    row->replicas = 1;
    row->log_start = 0;
}

struct response {
    struct sti_task task;
    struct sti_produce *call;
};

static void respond_run(struct sti_task *task)
{
    struct response *response = (struct response *)(void *)task;
    struct sti_produce *call = response->call;
    free(response);
    call->done(call);
}

static int fake_produce(void *self, struct sti_produce *call, struct sti_err *err)
{
    struct fake_broker *fb = self;
    if (strcmp(call->rows[0]->topic, "busy") == 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the broker is starting");
    }

    bool hold = strcmp(call->rows[0]->topic, "hold") == 0;

    pthread_mutex_lock(&fb->mu);
    fb->facts.produces++;

    /* One connection only: the transport took the calls in the order of received_us. */
    fb->facts.disorder += call->request->received_us < fb->last_produce_us;
    fb->last_produce_us = call->request->received_us;
    note_request(fb, call->request);

    for (uint32_t r = 0; r < call->row_count; r++) {
        produce_row(fb, call->rows[r]);
    }

    if (hold) {
        fb->held[fb->facts.held++] = call;
    }
    pthread_mutex_unlock(&fb->mu);

    if (!hold) {
        struct response *response = calloc(1, sizeof *response);
        if (response == NULL) {
            abort();
        }

        waiters_wake(fb, NULL);
        response->call = call;
        response->task.run = respond_run;

        if (call->acks == STI_ACKS_LEADER) { /* one kind is answered inline */
            respond_run(&response->task);
        } else {
            fb->host->post(fb->host->ctx, &response->task);
        }
    }

    return STI_OK;
}

void fake_broker_release(struct fake_broker *fb)
{
    for (;;) {
        struct sti_produce *call = NULL;
        pthread_mutex_lock(&fb->mu);
        if (fb->facts.held > 0) {
            call = fb->held[--fb->facts.held];
        }
        pthread_mutex_unlock(&fb->mu);

        if (call == NULL) {
            return;
        }
        call->done(call);
    }
}

/* ---- topics ---- */

static int fake_list_offsets(void *self, struct sti_list_offsets *call, struct sti_err *err)
{
    struct fake_broker *fb = self;
    (void)err;

    pthread_mutex_lock(&fb->mu);
    for (uint32_t r = 0; r < call->row_count; r++) {
        struct sti_list_offsets_row *row = call->rows[r];
        struct partition *part =
            partition_find(fb, row->topic, row->partition, &row->status, &row->err);
        if (part != NULL) {
            row->offset = row->timestamp_ms == STI_OFFSET_EARLIEST ? 0 : (int64_t)part->count;
            row->leader_epoch = 3;
        }

        if (strcmp(row->topic, "throttled") == 0) {
            row->status = STI_E_THROTTLED;
            row->retry_after_ms = 9;
        }
    }
    pthread_mutex_unlock(&fb->mu);

    call->done(call);
    return STI_OK;
}

void fake_broker_topic(struct fake_broker *fb, const char *name, int32_t partitions)
{
    struct topic *topic = calloc(1, sizeof *topic);
    if (topic == NULL || fb->topic_count == TOPICS_MAX) {
        abort();
    }

    snprintf(topic->name, sizeof topic->name, "%s", name);
    topic->partition_count = partitions;
    fb->topics[fb->topic_count++] = topic;
}

static int fake_create(void *self, struct sti_topic_change *call, struct sti_err *err)
{
    struct fake_broker *fb = self;
    (void)err;

    pthread_mutex_lock(&fb->mu);
    if (topic_find(fb, call->name) != NULL) {
        call->status =
            sti_err_set(&call->err, STI_E_ALREADY_EXISTS, "topic %.200s exists", call->name);
    } else if (call->partitions > PARTITIONS_MAX) {
        call->status = sti_err_set(&call->err, STI_E_INVALID_ARGUMENT, "%d partitions, at most %d",
                                   (int)call->partitions, PARTITIONS_MAX);
    } else {
        call->partition_count = call->partitions < 0 ? 1 : call->partitions;
        call->replication_factor = call->replication < 0 ? 1 : call->replication;
        memset(call->topic_id, 0xab, sizeof call->topic_id);
        if ((call->flags & STI_TOPIC_VALIDATE_ONLY) == 0) {
            fake_broker_topic(fb, call->name, call->partition_count);
        }
    }
    pthread_mutex_unlock(&fb->mu);

    call->done(call);
    return STI_OK;
}

static int fake_alter(void *self, struct sti_topic_change *call, struct sti_err *err)
{
    struct fake_broker *fb = self;
    (void)err;

    pthread_mutex_lock(&fb->mu);
    struct topic *topic = topic_find(fb, call->name);
    if (topic == NULL) {
        call->status = sti_err_set(&call->err, STI_E_UNKNOWN_TOPIC, "no topic %.200s", call->name);
    } else if (call->config_count == 1 && call->config[0]->value != NULL) {
        call->status = sti_err_set(&call->err, STI_E_INVALID_ARGUMENT, "%.80s=%.80s is not taken",
                                   call->config[0]->key, call->config[0]->value);
    } else if (call->partitions > 0 && call->partitions <= PARTITIONS_MAX) {
        topic->partition_count = call->partitions;
    }
    pthread_mutex_unlock(&fb->mu);

    call->done(call);
    return STI_OK;
}

static void topic_free(struct topic *topic)
{
    for (size_t p = 0; p < PARTITIONS_MAX; p++) {
        for (size_t i = 0; i < topic->partitions[p].count; i++) {
            buffer_drop(topic->partitions[p].records[i]);
        }
        free((void *)topic->partitions[p].records);
    }
    free(topic);
}

static int fake_delete(void *self, struct sti_topic_change *call, struct sti_err *err)
{
    struct fake_broker *fb = self;
    (void)err;

    pthread_mutex_lock(&fb->mu);
    call->status = STI_E_UNKNOWN_TOPIC;

    for (size_t i = 0; i < fb->topic_count; i++) {
        if (strcmp(fb->topics[i]->name, call->name) == 0) {
            topic_free(fb->topics[i]);
            fb->topics[i] = fb->topics[--fb->topic_count];
            call->status = STI_OK;
            break;
        }
    }
    pthread_mutex_unlock(&fb->mu);

    call->done(call);
    return STI_OK;
}

static void topic_visit(const struct topic *topic, bool in_full,
                        void (*visit)(void *arg, const struct sti_topic_info *topic), void *arg)
{
    static const int32_t nodes[] = {1, 2};
    bool elsewhere = strcmp(topic->name, "not-leader") == 0;
    static const struct sti_topic_config setting = {.struct_size = sizeof setting,
                                                    .source = STI_CONFIG_NODE,
                                                    .key = "segment.bytes",
                                                    .value = "1024",
                                                    .help = "Size of a segment."};
    static const struct sti_topic_config *const settings[] = {&setting};
    struct sti_partition_info infos[PARTITIONS_MAX];
    const struct sti_partition_info *pointers[PARTITIONS_MAX];

    for (int32_t p = 0; p < topic->partition_count; p++) {
        infos[p] =
            (struct sti_partition_info){.struct_size = sizeof infos[p],
                                        .partition = p,
                                        .leader = elsewhere ? 2 : 1,
                                        .leader_epoch = 3,
                                        .remote_end = -1,
                                        .replicas = nodes,
                                        .isr = nodes,
                                        .replica_count = elsewhere ? 2 : 1,
                                        .isr_count = 1,
                                        .high_watermark = (int64_t)topic->partitions[p].count,
                                        .log_end = (int64_t)topic->partitions[p].count,
                                        .status = p == 1 ? STI_E_POISONED : STI_OK};
        pointers[p] = &infos[p];
    }

    struct sti_topic_info info = {.struct_size = sizeof info,
                                  .replication = 1,
                                  .name = topic->name,
                                  .partition_count = (uint32_t)topic->partition_count,
                                  .config_count = in_full ? 1 : 0,
                                  .partitions = in_full ? pointers : NULL,
                                  .config = in_full ? settings : NULL};
    memset(info.topic_id, 0xab, sizeof info.topic_id);
    visit(arg, &info);
}

static int fake_list(void *self, const struct sti_request *request,
                     void (*visit)(void *arg, const struct sti_topic_info *topic), void *arg,
                     struct sti_err *err)
{
    struct fake_broker *fb = self;
    (void)request;
    (void)err;

    pthread_mutex_lock(&fb->mu);
    for (size_t i = 0; i < fb->topic_count; i++) {
        topic_visit(fb->topics[i], false, visit, arg);
    }
    pthread_mutex_unlock(&fb->mu);
    return STI_OK;
}

static int fake_describe(void *self, const struct sti_request *request, const char *name,
                         void (*visit)(void *arg, const struct sti_topic_info *topic), void *arg,
                         struct sti_err *err)
{
    struct fake_broker *fb = self;
    (void)request;

    pthread_mutex_lock(&fb->mu);
    struct topic *topic = topic_find(fb, name);
    if (topic != NULL) {
        topic_visit(topic, true, visit, arg);
    }
    pthread_mutex_unlock(&fb->mu);

    return topic != NULL ? STI_OK
                         : sti_err_set(err, STI_E_UNKNOWN_TOPIC, "there is no topic %.200s", name);
}

static int fake_find_leader(void *self, const struct sti_request *request, const char *topic,
                            int32_t partition, struct sti_node_info *out, struct sti_err *err)
{
    struct fake_broker *fb = self;
    int status;

    if (strcmp(topic, "throttled") == 0) {
        *request->retry_after_ms = 10;
        return sti_err_set(err, STI_E_THROTTLED, "%s is over its quota", request->principal);
    }

    if (strcmp(topic, "not-leader") == 0) {
        out->node_id = 2;
        out->leader_epoch = 4;
        return STI_OK;
    }

    pthread_mutex_lock(&fb->mu);
    (void)partition_find(fb, topic, partition, &status, err);
    pthread_mutex_unlock(&fb->mu);

    out->node_id = 1;
    out->host = "";
    out->leader_epoch = 3;
    return status;
}

static int fake_admit(void *self, struct sti_admit *admit)
{
    struct fake_broker *fb = self;

    pthread_mutex_lock(&fb->mu);
    bool no_room = fb->no_room;
    if (no_room) {
        admit->next = fb->waiting_for_room;
        fb->waiting_for_room = admit;
        fb->facts.no_room++;
    }
    pthread_mutex_unlock(&fb->mu);
    return no_room ? STI_E_THROTTLED : STI_OK;
}

void fake_broker_throttle(struct fake_broker *fb, uint32_t retry_after_ms)
{
    pthread_mutex_lock(&fb->mu);
    fb->throttle_ms = retry_after_ms;
    pthread_mutex_unlock(&fb->mu);
}

void fake_broker_room(struct fake_broker *fb, bool room)
{
    pthread_mutex_lock(&fb->mu);
    struct sti_admit *admit = room ? fb->waiting_for_room : NULL;
    fb->no_room = !room;

    if (room) {
        fb->waiting_for_room = NULL;
        fb->facts.no_room = 0;
    }
    pthread_mutex_unlock(&fb->mu);

    while (admit != NULL) {
        struct sti_admit *next = admit->next;
        admit->resume(admit);
        admit = next;
    }
}

/* A token is the name of who bears it, but for "bad". */
static int fake_authenticate(void *self, const struct sti_credentials *from, char *principal,
                             size_t principal_max, struct sti_err *err)
{
    (void)self;
    if (strcmp(from->mechanism, "unknown") == 0) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "mechanism %s", from->mechanism);
    }

    bool token = strcmp(from->mechanism, "bearer") == 0;
    if (token && from->secret_len == 3 && memcmp(from->secret, "bad", 3) == 0) {
        return sti_err_set(err, STI_E_UNAUTHENTICATED, "the token of %s is bad", from->peer);
    }

    snprintf(principal, principal_max, "User:%.*s", token ? (int)from->secret_len : 9,
             token ? (const char *)from->secret : "anonymous");
    return STI_OK;
}

/* Ids from 1000 on; none for the clients "starting" and "failing". */
static int fake_init_producer(void *self, struct sti_init_producer *call, struct sti_err *err)
{
    static _Atomic int64_t next = 1000;
    (void)self;

    if (strcmp(call->request->client_id, "starting") == 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the broker is starting");
    }

    if (strcmp(call->request->client_id, "failing") == 0) {
        call->status = sti_err_set(&call->err, STI_E_DISK_FULL, "no block of producer ids");
    } else {
        call->producer_id = next++;
        call->producer_epoch = 5;
    }

    call->done(call);
    return STI_OK;
}

/* ---- the cluster: this node, node 2, and node 3, which has no listener of the name ---- */

static int fake_find_node(void *self, const struct sti_request *request, int32_t node_id,
                          char *host, struct sti_node_info *out)
{
    (void)self;
    if (node_id != 2 || strcmp(request->listener, "transport_grpc") != 0) {
        return STI_E_NOT_FOUND;
    }

    snprintf(host, 256, "other.example");
    out->host = host;
    out->port = 9999;
    return STI_OK;
}

static int fake_describe_cluster(void *self, const struct sti_request *request,
                                 void (*visit)(void *arg, const struct sti_cluster_info *info),
                                 void *arg, struct sti_err *err)
{
    static const struct sti_cluster_node nodes[] = {
        {.struct_size = sizeof nodes[0],
         .node_id = 1,
         .host = "",
         .rack = "a",
         .version = "0.1.0",
         .leads = 7,
         .replicas = 9,
         .voter = true},
        {.struct_size = sizeof nodes[0],
         .node_id = 2,
         .state = STI_NODE_IS_DRAINING,
         .host = "other.example",
         .port = 9999},
        {.struct_size = sizeof nodes[0], .node_id = 3, .state = STI_NODE_IS_FENCED}};
    static const struct sti_cluster_node *const pointers[] = {&nodes[0], &nodes[1], &nodes[2]};
    static const struct sti_cluster_info info = {.struct_size = sizeof info,
                                                 .controller = 2,
                                                 .cluster_id = "c1",
                                                 .nodes = pointers,
                                                 .node_count = 3,
                                                 .partitions = 20,
                                                 .offline = 1,
                                                 .under_replicated = 2,
                                                 .below_min_insync = 3,
                                                 .moving = 4};
    (void)self;

    if (strcmp(request->principal, "User:nobody") == 0) {
        return sti_err_set(err, STI_E_PERMISSION_DENIED,
                           "User:nobody may not describe the cluster");
    }

    visit(arg, &info);
    return STI_OK;
}

static int fake_change_cluster(void *self, struct sti_cluster_change *call, struct sti_err *err)
{
    struct fake_broker *fb = self;
    int32_t last = call->replica_count == 0 ? -1 : call->replicas[call->replica_count - 1];

    if (call->timeout_ms == 1) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the broker is starting");
    }

    pthread_mutex_lock(&fb->mu);
    snprintf(fb->facts.change, sizeof fb->facts.change, "%d node %d %s-%d x%d flags %u: %u to %d",
             call->operation, call->node_id, call->topic == NULL ? "all" : call->topic,
             call->partition, call->replication, call->flags, call->replica_count, last);
    pthread_mutex_unlock(&fb->mu);

    call->changed = 5;
    if (call->operation == STI_CLUSTER_REMOVE) {
        call->status = sti_err_set(&call->err, STI_E_PRECONDITION, "too few nodes would be left");
    }

    call->done(call);
    return STI_OK;
}

/* ---- groups ---- */

static int fake_group_poll(void *self, struct sti_group_poll *call, struct sti_err *err)
{
    return fake_groups_poll(&((struct fake_broker *)self)->groups, call, err);
}

static void fake_group_poll_cancel(void *self, struct sti_group_poll *call, bool client_gone)
{
    (void)client_gone;
    fake_groups_cancel(&((struct fake_broker *)self)->groups, call);
}

static int fake_group_call(void *self, struct sti_group_call *call, struct sti_err *err)
{
    return fake_groups_call(&((struct fake_broker *)self)->groups, call, err);
}

void fake_broker_regroup(struct fake_broker *fb)
{
    fake_groups_change(&fb->groups);
}

static int fake_await_topic(void *self, struct sti_await *call, struct sti_err *err)
{
    (void)self;
    (void)err;
    call->done(call);
    return STI_OK;
}

static int fake_locate(void *self, struct sti_location *location)
{
    (void)self;
    (void)location;
    return STI_E_NOT_FOUND;
}

#define REFUSE(name, type)                                                                         \
    static int name(void *self, struct type *call, struct sti_err *err)                            \
    {                                                                                              \
        (void)self;                                                                                \
        (void)call;                                                                                \
        return sti_err_set(err, STI_E_UNSUPPORTED, "the fake broker has no such call");            \
    }
REFUSE(refuse_records, sti_list_offsets)
REFUSE(refuse_remote, sti_remote_call)
REFUSE(refuse_plugins, sti_plugins_call)
REFUSE(refuse_transaction, sti_transaction_call)
REFUSE(refuse_group_settings, sti_group_settings)
REFUSE(refuse_clients, sti_list_clients)
REFUSE(refuse_preview, sti_preview)

static struct sti_usage *open_no_usage(void *self, const struct sti_request *request,
                                       const char *software)
{
    (void)self;
    (void)request;
    (void)software;
    return NULL;
}

static const struct sti_broker fake_vtable = {.iface = {.struct_size = sizeof fake_vtable,
                                                        .major = STI_BROKER_MAJOR,
                                                        .minor = STI_BROKER_MINOR,
                                                        .id = STI_BROKER_ID},
                                              .produce = fake_produce,
                                              .fetch = fake_fetch,
                                              .fetch_cancel = fake_fetch_cancel,
                                              .watch_open = fake_watch_open,
                                              .watch_update = fake_watch_update,
                                              .watch_remove = fake_watch_remove,
                                              .watch_close = fake_watch_close,
                                              .list_offsets = fake_list_offsets,
                                              .create_topic = fake_create,
                                              .alter_topic = fake_alter,
                                              .delete_topic = fake_delete,
                                              .list_topics = fake_list,
                                              .describe_topic = fake_describe,
                                              .find_leader = fake_find_leader,
                                              .admit = fake_admit,
                                              .await_topic = fake_await_topic,
                                              .locate = fake_locate,
                                              .delete_records = refuse_records,
                                              .upload_records = refuse_records,
                                              .remote = refuse_remote,
                                              .plugins = refuse_plugins,
                                              .transaction = refuse_transaction,
                                              .authenticate = fake_authenticate,
                                              .init_producer = fake_init_producer,
                                              .find_node = fake_find_node,
                                              .describe_cluster = fake_describe_cluster,
                                              .change_cluster = fake_change_cluster,
                                              .group_poll = fake_group_poll,
                                              .group_poll_cancel = fake_group_poll_cancel,
                                              .group_call = fake_group_call,
                                              .group_settings = refuse_group_settings,
                                              .usage_open = open_no_usage,
                                              .list_clients = refuse_clients,
                                              .preview = refuse_preview};

const struct sti_iface *fake_broker_iface(void)
{
    return &fake_vtable.iface;
}

struct fake_broker *fake_broker_new(const struct sti_host *host)
{
    static const char *const names[] = {"not-leader", "disk-full", "throttled",
                                        "hold",       "order",     "sink"};

    struct fake_broker *fb = calloc(1, sizeof *fb);
    if (fb == NULL) {
        abort();
    }

    fb->host = host;
    pthread_mutex_init(&fb->mu, NULL);
    pthread_mutex_init(&fb->groups.mu, NULL);

    for (size_t i = 0; i < countof(names); i++) {
        fake_broker_topic(fb, names[i], 1);
    }
    return fb;
}

void fake_broker_free(struct fake_broker *fb)
{
    for (size_t i = 0; i < fb->topic_count; i++) {
        topic_free(fb->topics[i]);
    }

    pthread_mutex_destroy(&fb->groups.mu);
    pthread_mutex_destroy(&fb->mu);
    free(fb);
}

struct fake_broker_facts fake_broker_facts(struct fake_broker *fb)
{
    pthread_mutex_lock(&fb->mu);
    struct fake_broker_facts facts = fb->facts;
    pthread_mutex_unlock(&fb->mu);

    facts.slices_out = __atomic_load_n(&fb->slices_out, __ATOMIC_ACQUIRE);
    facts.cancels = __atomic_load_n(&fb->cancels, __ATOMIC_ACQUIRE);

    pthread_mutex_lock(&fb->groups.mu);
    facts.members = fb->groups.waiting_count;
    facts.member_cancels = fb->groups.cancels;
    facts.members_gone = fb->groups.gone;
    memcpy(facts.group_call, fb->groups.call, sizeof facts.group_call);
    pthread_mutex_unlock(&fb->groups.mu);
    return facts;
}
