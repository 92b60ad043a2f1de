/* consumer.c -- assigns partitions, and returns their records to the application.
 *
 * Partitions with queued chunks take turns, one chunk at a time. The batches of a chunk are opened
 * one by one, and their checksums are computed in gRPC's buffers. Records point into these buffers,
 * and are valid until the next poll.
 */
#include "member.h"

#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

enum { RECORDS_MAX = 1024 };

/* ---- queued chunks --------------------------------------------------------------------------- */

/* @locks consumer->mu held */
static void ready_free(struct ready *ready)
{
    struct message *message = ready->message;
    if (message != NULL && --message->refs == 0) {
        grpc_byte_buffer_destroy(message->buffer);
        free(message);
    }
    free(ready);
}

static void reader_enqueue(struct reader *r)
{
    struct sti_consumer *c = r->consumer;
    r->queued = true;
    r->ready_next = NULL;
    *(c->ready_tail != NULL ? &c->ready_tail->ready_next : &c->ready_head) = r;
    c->ready_tail = r;
}

static void reader_dequeue(struct reader *r)
{
    struct sti_consumer *c = r->consumer;
    struct reader *before = NULL;
    for (struct reader **at = &c->ready_head; r->queued && *at != NULL; at = &before->ready_next) {
        if (*at == r) {
            *at = r->ready_next;
            if (c->ready_tail == r) {
                c->ready_tail = before;
            }
            r->queued = false;
            return;
        }
        before = *at;
    }
}

void consumer_ready_push(struct reader *r, struct ready *ready)
{
    STI_ASSERT_LOCKED(&r->consumer->mu);
    struct sti_consumer *c = r->consumer;

    ready->reader = r;
    ready->next = NULL;
    *(r->tail != NULL ? &r->tail->next : &r->head) = ready;
    r->tail = ready;
    c->buffered_bytes += ready->buffered_bytes;

    if (!r->queued) {
        reader_enqueue(r);
    }
    pthread_cond_signal(&c->cond);
}

void consumer_stop(struct reader *r, const struct sti_err *err)
{
    struct ready *ready = calloc(1, sizeof *ready);

    r->stopped = true;
    if (ready != NULL) {
        ready->err = *err;
        consumer_ready_push(r, ready);
    }
}

void consumer_notice(struct reader *r, const struct sti_err *err, bool in_line)
{
    struct ready *ready = r->notice_queued ? NULL : calloc(1, sizeof *ready);
    if (ready != NULL) {
        ready->err = *err;
        ready->flags = in_line ? STI_RECORDS_IN_LINE : 0;
        ready->notice = r->notice_queued = true;
        consumer_ready_push(r, ready);
    }
}

/* Cut a chunk so that it keeps only the batches that start before `offset`. */
static void ready_cut(struct ready *ready, int64_t offset)
{
    struct sti_batch_header header = {.total_len = 0};
    struct client_cursor at = ready->batches;
    while (at.left > 0 && consumer_header(&at, &header, NULL) == STI_OK &&
           header.base_offset < offset) {
        (void)client_cursor_skip(&at, (size_t)header.total_len);
    }
    ready->batches.left -= at.left;
}

bool consumer_diverge(struct reader *r, int64_t offset, int32_t epoch)
{
    struct ready *marker = calloc(1, sizeof *marker);
    if (marker == NULL) {
        return false;
    }

    for (struct ready *ready = r->head; ready != NULL; ready = ready->next) {
        ready_cut(ready, offset);
    }

    marker->diverging = true;
    marker->offset = r->fetch_offset = offset;
    marker->epoch = r->fetched_epoch = epoch;
    consumer_ready_push(r, marker);
    return true;
}

bool consumer_skip(struct reader *r, int64_t offset)
{
    struct ready *marker = calloc(1, sizeof *marker);
    if (marker != NULL) {
        marker->skipping = true;
        marker->offset = r->fetch_offset = offset;
        r->fetched_epoch = -1;
        consumer_ready_push(r, marker);
    }
    return marker != NULL;
}

/* Continue at the new start of the log, and record the skipped range for the application. */
static void skip(struct reader *r, const struct ready *marker)
{
    r->lost_from = r->next_offset;
    r->lost_end = r->next_offset = r->first_offset = marker->offset;
    r->skipped = true;
    r->read_epoch = -1;
}

/* Continue where the server's log diverges, and record the lost range for the application. */
static void diverge(struct reader *r, const struct ready *marker)
{
    int64_t from = marker->offset > r->first_offset ? marker->offset : r->first_offset;
    if (from < r->next_offset) {
        bool first = r->lost_from < 0;
        if (first || from < r->lost_from) {
            r->lost_from = from;
        }
        if (first || r->next_offset > r->lost_end) {
            r->lost_end = r->next_offset;
        }
        r->skipped = false;
    }

    if (marker->offset < r->next_offset) {
        r->next_offset = marker->offset;
        r->read_epoch = marker->epoch;
    }
    r->first_offset = MIN(r->first_offset, marker->offset);
}

/* Drop the queued chunks of a partition. The current chunk is detached, but its bytes stay valid
 * until the next poll.
 * @locks consumer->mu held */
static void ready_drop(struct reader *r)
{
    STI_ASSERT_LOCKED(&r->consumer->mu);
    struct sti_consumer *c = r->consumer;

    reader_dequeue(r);
    while (r->head != NULL) {
        struct ready *ready = r->head;
        r->head = ready->next;
        c->buffered_bytes -= ready->buffered_bytes;
        ready_free(ready);
    }

    r->tail = NULL;
    r->notice_queued = false;

    if (c->current != NULL && c->current->reader == r) {
        c->current->reader = NULL;
    }
}

/* Free the current chunk, and resume streams that wait for prefetch space. */
static void current_done(struct sti_consumer *c)
{
    pthread_mutex_lock(&c->mu);
    c->buffered_bytes -= c->current->buffered_bytes;
    ready_free(c->current);
    c->current = NULL;
    consumer_receive(c);
    pthread_mutex_unlock(&c->mu);
    c->decoding = false;
}

/* Wait for the next chunk and make it c->current.
 * @return STI_OK, STI_E_WOULD_BLOCK (timeout), STI_E_CANCELLED, STI_E_REBALANCE_IN_PROGRESS
 * (c->member_update is set) */
static int current_wait(struct sti_consumer *c, uint64_t due_us, struct sti_err *err)
{
    bool in_time = true;
    int rc = STI_OK;

    pthread_mutex_lock(&c->mu);
    while (c->ready_head == NULL && !c->woken && !c->member_update && in_time) {
        in_time = client_cond_wait_until(&c->cond, &c->mu, due_us);
    }

    struct reader *r = c->ready_head;
    if (c->woken) {
        c->woken = false;
        rc = sti_err_set(err, STI_E_CANCELLED, "the consumer was woken up");
    } else if (c->member_update) {
        rc = STI_E_REBALANCE_IN_PROGRESS;
    } else if (r == NULL) {
        rc = STI_E_WOULD_BLOCK;
    } else {
        reader_dequeue(r);
        c->current = r->head;
        r->head = r->head->next;

        if (c->current->notice) {
            r->notice_queued = false;
            if (r->fetching.since_us == 0) { /* the partition has recovered meanwhile */
                sti_err_clear(&c->current->err);
            }
        }

        /* The partition goes to the back, so that its backlog does not starve the others. */
        if (r->head != NULL) {
            reader_enqueue(r);
        } else {
            r->tail = NULL;
        }
    }
    pthread_mutex_unlock(&c->mu);
    return rc;
}

/* ---- opening batches ----------------------------------------------------------------------- */

bool consumer_follows(const struct sti_batch_header *header, int64_t expected, bool first)
{
    return first ? header->base_offset >= 0 && header->base_offset <= expected &&
                       sti_batch_last_offset(header) >= expected
                 : header->base_offset == expected;
}

int consumer_header(const struct client_cursor *at, struct sti_batch_header *header,
                    struct sti_err *err)
{
    uint8_t bytes[STI_BATCH_HEADER_LEN];
    struct client_cursor copy = *at;
    if (!client_cursor_copy(&copy, bytes, sizeof bytes)) {
        return sti_err_set(err, STI_E_CORRUPT_BATCH, "it is cut short");
    }

    int rc = sti_batch_header_decode(bytes, sizeof bytes, header, err);
    if (rc == STI_OK && header->total_len > at->left) {
        rc = sti_err_set(err, STI_E_CORRUPT_BATCH, "it is cut short");
    }
    return rc;
}

static int data_loss(const struct reader *r, int64_t offset, const struct sti_err *cause,
                     struct sti_err *err)
{
    return sti_err_set(err, STI_E_DATA_LOSS, "%s-%d: the batch at offset %lld is corrupt: %.120s",
                       r->topic->name, r->partition, (long long)offset, cause->msg);
}

/* Grow c->pieces to at least `count` slices. Returns false if memory runs out. */
static bool pieces_reserve(struct sti_consumer *c, size_t count)
{
    if (count > c->pieces_capacity) {
        struct sti_slice *grown = malloc(2 * count * sizeof *grown);
        if (grown == NULL) {
            return false;
        }
        free(c->pieces);
        c->pieces = grown;
        c->pieces_capacity = 2 * count;
    }
    return true;
}

/* Return false for the marker of a transaction, and for a batch that was aborted. */
static bool is_visible(struct ready *ready, const struct sti_batch_header *header)
{
    while (ready->aborted_past < ready->aborted_count &&
           ready->aborted[ready->aborted_past].last_offset < header->base_offset) {
        ready->aborted_past++;
    }

    return sti_batch_is_visible(header, ready->aborted + ready->aborted_past,
                                ready->aborted_count - ready->aborted_past);
}

/* Check the next batch of a chunk, and begin to decode it or skip it. */
static int batch_open(struct sti_consumer *c, struct ready *ready, struct sti_err *err)
{
    struct reader *r = ready->reader;
    struct sti_batch_header header = {.total_len = 0};
    struct sti_err cause;
    struct client_cursor behind = ready->batches;
    size_t count = 0;

    int rc = consumer_header(&behind, &header, &cause);
    if (rc == STI_OK && !pieces_reserve(c, behind.count)) {
        return sti_err_set(err, STI_E_NO_MEMORY, "%s-%d: no memory for a batch of %llu bytes",
                           r->topic->name, r->partition, (unsigned long long)header.total_len);
    }

    if (rc == STI_OK) {
        count = client_cursor_take(&behind, (size_t)header.total_len, c->pieces);
        rc = sti_batch_check(c->pieces, count, STI_CHECK_CRC, UINT64_MAX, &header, &cause);
    }

    /* The checksum does not cover the base offset, so that needs a check of its own. */
    if (rc == STI_OK && !consumer_follows(&header, r->next_offset, !ready->opened)) {
        rc = sti_err_set(&cause, STI_E_CORRUPT_BATCH, "it says that it holds %lld to %lld",
                         (long long)header.base_offset, (long long)sti_batch_last_offset(&header));
    }

    bool visible = rc == STI_OK && is_visible(ready, &header);
    if (visible) {
        rc = sti_batch_iter_init_slices(&c->iter, c->pieces, count,
                                        (size_t)c->config.batch_bytes_max, &cause);
    }
    if (rc != STI_OK) {
        return data_loss(r, r->next_offset, &cause, err);
    }

    /* The cursor moves only now, so that an error never skips a batch. */
    ready->batches = behind;
    ready->opened = true;
    c->decoding = visible;

    if (!visible) {
        r->next_offset = sti_batch_last_offset(&header) + 1;
        r->read_epoch = header.leader_epoch;
    }
    return STI_OK;
}

/* Decode the next records of the open batch; *count may be 0.
 * @return STI_OK, STI_E_DATA_LOSS */
static int batch_decode(struct sti_consumer *c, struct ready *ready, size_t *count,
                        struct sti_err *err)
{
    struct reader *r = ready->reader;
    const struct sti_batch_header *header = &c->iter.header;
    struct sti_err cause;
    size_t n = 0;
    int rc = STI_OK;

    while (n < RECORDS_MAX) {
        rc = sti_batch_iter_next(&c->iter, &c->records[n], &cause);
        if (rc != STI_OK) {
            break;
        }

        /* The server sends whole batches, so the first records may precede the position. */
        if (c->records[n].offset >= r->next_offset) {
            n++;
        }
    }

    *count = n;
    if (rc != STI_OK && rc != STI_E_END && n == 0) {
        return data_loss(r, header->base_offset, &cause, err);
    }

    if (rc == STI_E_END) {
        c->decoding = false;
        r->next_offset = sti_batch_last_offset(header) + 1;
    } else if (n > 0) { /* if a corrupt record follows, the next poll reports it */
        r->next_offset = c->records[n - 1].offset + 1;
    }

    r->read_epoch = header->leader_epoch;
    return STI_OK;
}

static void reader_begin(struct reader *r, int64_t offset, int32_t epoch);

/* Handle an error in the current chunk. A group member keeps fetching a batch that it cannot read,
 * because nobody else reads the partition. Returns true if the poll must return the error. */
static bool current_fail(struct sti_consumer *c, int code)
{
    struct reader *r = c->current->reader;
    bool report = true;

    if (c->current->notice) {
        return report;
    }

    pthread_mutex_lock(&c->mu);
    if (c->member != NULL && c->current->err.code == STI_OK) {
        reader_begin(r, r->next_offset, r->read_epoch);
        consumer_retry(
            r, client_now_us() + client_backoff_us(c->client, CLIENT_BACKOFF_STEPS_ALL, 0), true);
        report = consumer_outage_add(c, &r->decoding, code, true);
    } else {
        r->stopped = true;
        ready_drop(r);
        consumer_drop(r, false);
    }

    consumer_receive(c);
    consumer_route(c);
    pthread_mutex_unlock(&c->mu);
    return report;
}

/* Take the next step in the current chunk: apply a marker, or decode records; *count may be 0.
 * @return STI_OK, STI_E_DATA_LOSS, STI_E_NO_MEMORY, or the error that the chunk carries */
static int current_read(struct sti_consumer *c, size_t *count, struct sti_err *err)
{
    struct ready *ready = c->current;
    struct reader *r = ready->reader;

    if (ready->diverging) {
        diverge(r, ready);
    } else if (ready->skipping) {
        skip(r, ready);
    }

    int rc = ready->err.code;
    if (rc != STI_OK) {
        *err = ready->err;
    }
    if (rc == STI_OK && !c->decoding && ready->batches.left > 0) {
        rc = batch_open(c, ready, err);
    }
    if (rc == STI_OK && c->decoding) {
        rc = batch_decode(c, ready, count, err);
    }

    if (rc == STI_OK && !ready->notice && r->decoding.since_us != 0) {
        pthread_mutex_lock(&c->mu);
        r->decoding = (struct outage){.since_us = 0};
        pthread_mutex_unlock(&c->mu);
    }

    return rc;
}

/* Mark offsets as processed that yielded no records, such as those of control batches. */
static void mark_skipped_done(struct reader *r)
{
    pthread_mutex_lock(&r->consumer->mu);

    /* The log has lost records, so the committed offset is invalid. */
    if (r->next_offset < r->done) {
        r->committed = -1;
    }

    r->done = r->next_offset;
    r->done_epoch = r->read_epoch;
    pthread_mutex_unlock(&r->consumer->mu);
}

static int records_poll(struct sti_consumer *c, uint64_t due, struct sti_records *out,
                        struct sti_err *err)
{
    for (;;) {
        struct ready *ready = c->current;
        if (ready != NULL) {
            bool dropped = ready->reader == NULL;
            bool exhausted = !c->decoding && ready->batches.left == 0;
            if (dropped || exhausted) {
                current_done(c);
                ready = NULL;
            }
        }

        int rc = STI_OK;
        if (ready == NULL) {
            rc = current_wait(c, due, err);
        }

        /* A rebalance is applied here, so that its callbacks run on the application's thread. */
        if (rc == STI_E_REBALANCE_IN_PROGRESS) {
            rc = member_process_update(c->member, err);
            if (rc == STI_OK) {
                continue;
            }
        }
        if (rc != STI_OK) {
            return rc;
        }

        size_t count = 0;
        ready = c->current;
        struct reader *r = ready->reader;
        *out = (struct sti_records){.struct_size = sizeof *out,
                                    .partition = r->partition,
                                    .topic = r->topic->name,
                                    .records = c->records,
                                    .flags = ready->flags,
                                    .lost_from = -1,
                                    .lost_end = -1,
                                    .high_watermark = ready->high_watermark};

        struct sti_err cause;
        rc = current_read(c, &count, &cause);
        if (rc != STI_OK) {
            if (!current_fail(c, rc)) {
                continue;
            }
            if (err != NULL) {
                *err = cause;
            }
            return rc;
        }

        if (count > 0) {
            out->count = count;
            out->epoch = (uint32_t)r->read_epoch + 1u;
            out->lost_from = r->lost_from;
            out->lost_end = r->lost_end;
            out->flags = r->lost_from >= 0 && r->skipped ? STI_RECORDS_SKIPPED : 0;
            r->lost_from = r->lost_end = -1;
            r->uncommitted = true;
            c->last = r;
            return STI_OK;
        }

        if (c->member != NULL) {
            mark_skipped_done(r);
        }
    }
}

int sti_consumer_poll(struct sti_consumer *c, uint32_t timeout_ms, struct sti_records *out,
                      struct sti_err *err)
{
    uint64_t due = client_on_poll_thread(c->client) ? 0 : client_due_us(timeout_ms);
    if (c->member == NULL) {
        return records_poll(c, due, out, err);
    }

    *out = (struct sti_records){.struct_size = sizeof *out, .partition = -1};
    int rc = member_enter(c->member, err);
    if (rc == STI_OK) {
        rc = records_poll(c, due, out, err);
    }

    member_exit(c->member);
    return rc;
}

void sti_consumer_wakeup(struct sti_consumer *c)
{
    pthread_mutex_lock(&c->mu);
    c->woken = true;
    pthread_cond_broadcast(&c->cond);
    pthread_mutex_unlock(&c->mu);
}

/* ---- assigning partitions -------------------------------------------------------------------- */

struct reader *consumer_find(const struct sti_consumer *c, const char *topic, int32_t partition)
{
    for (size_t i = 0; i < c->count; i++) {
        if (c->readers[i]->partition == partition &&
            strcmp(c->readers[i]->topic->name, topic) == 0) {
            return c->readers[i];
        }
    }
    return NULL;
}

static int reader_require(const struct sti_consumer *c, const char *topic, int32_t partition,
                          struct reader **out, struct sti_err *err)
{
    *out = consumer_find(c, topic, partition);
    return *out != NULL ? STI_OK
                        : sti_err_set(err, STI_E_NOT_FOUND, "consumer: %s-%d is not assigned",
                                      topic, partition);
}

/* Resolve a starting position to an offset. Waits for lookups where they are needed. */
static int start_offset(struct sti_consumer *c, const struct sti_assigned *from, int64_t *offset,
                        struct sti_err *err)
{
    struct client_topic *topic = client_topic_get(c->client, from->topic);
    if (topic == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "consumer: out of memory");
    }

    int rc = client_topic_ensure(topic, client_due_us(c->config.timeout_ms), err);
    int32_t count = atomic_load(&topic->count);
    if (rc == STI_OK && from->partition >= count) { /* the topic may have grown */
        rc = client_topic_refresh(topic, client_due_us(c->config.timeout_ms), err);
        count = atomic_load(&topic->count);
    }

    if (rc == STI_OK && (from->partition < 0 || from->partition >= count)) {
        rc = sti_err_set(err, STI_E_UNKNOWN_PARTITION,
                         "topic %s has %d partition%s; there is no partition %d", from->topic,
                         count, count == 1 ? "" : "s", from->partition);
    }

    bool stable = !c->config.read_uncommitted;
    *offset = from->offset;

    if (rc == STI_OK && from->timestamp_ms >= 0) {
        rc = client_list_offset(c->client, from->topic, from->partition, from->timestamp_ms, stable,
                                offset, err);
        if (rc == STI_OK && *offset < 0) {
            *offset = STI_START_END;
        }
    }

    if (rc == STI_OK && *offset < 0) {
        rc =
            client_list_offset(c->client, from->topic, from->partition,
                               *offset == STI_START_BEGINNING ? STI_START_BEGINNING : STI_START_END,
                               stable, offset, err);
    }

    return rc;
}

/* Restart fetching a partition at `offset`.
 * @param epoch  of the batch before `offset`; -1: not known
 * @locks consumer->mu held */
static void reader_begin(struct reader *r, int64_t offset, int32_t epoch)
{
    ready_drop(r);
    consumer_drop(r, false);

    if (r->backing_off) {
        client_timer_cancel(r->consumer->client, &r->retry);
    }

    r->fetch_offset = r->next_offset = offset;
    r->fetched_epoch = r->first_epoch = r->read_epoch = epoch;
    r->stopped = false;
    r->failures = 0;
    r->fetching = (struct outage){.since_us = 0};
}

/* Move a partition to a position that the application has chosen.
 * @param renew_id  read the topic that has this name now
 * @locks consumer->mu held */
static void reader_place(struct reader *r, const struct sti_assigned *to, int64_t offset,
                         bool renew_id)
{
    bool given = to->timestamp_ms < 0 && to->offset >= 0;
    if (renew_id) {
        client_topic_id(r->topic, r->topic_id);
    }

    reader_begin(r, offset, given && to->epoch <= INT32_MAX ? (int32_t)to->epoch - 1 : -1);

    /* With an epoch, the application has also read the earlier records. */
    r->first_offset = r->read_epoch >= 0 ? 0 : offset;
    r->lost_from = r->lost_end = -1;
    r->decoding = (struct outage){.since_us = 0};
    r->done = offset;
    r->done_epoch = r->read_epoch;
}

static struct reader *reader_new(struct sti_consumer *c, const struct sti_assigned *from)
{
    struct reader *r = calloc(1, sizeof *r);
    if (r != NULL && c->count == c->capacity) {
        size_t capacity = c->capacity == 0 ? 16 : c->capacity * 2;
        struct reader **grown = realloc(c->readers, capacity * sizeof(void *));
        if (grown == NULL) {
            free(r);
            return NULL;
        }

        c->readers = grown;
        c->capacity = capacity;
    }

    if (r != NULL) {
        r->consumer = c;
        r->topic = client_topic_get(c->client, from->topic);
        r->partition = from->partition;
        c->readers[c->count++] = r;
    }

    return r;
}

struct reader *consumer_add(struct sti_consumer *c, const char *topic, int32_t partition,
                            const uint8_t topic_id[16], int64_t offset, int32_t epoch)
{
    struct sti_assigned from = {.topic = topic,
                                .partition = partition,
                                .epoch = (uint32_t)epoch + 1u,
                                .offset = offset,
                                .timestamp_ms = -1};

    struct reader *r = reader_new(c, &from);
    if (r != NULL) {
        reader_place(r, &from, offset, false);
        memcpy(r->topic_id, topic_id, sizeof r->topic_id);
        r->committed = r->start_offset = offset;
        r->first_offset = 0; /* the group has read the earlier records */
    }
    return r;
}

void consumer_rewind(struct reader *r, int64_t offset, int32_t epoch)
{
    struct sti_assigned to = {.epoch = offset < 0 ? 0 : (uint32_t)epoch + 1u,
                              .offset = offset < 0 ? r->start_offset : offset,
                              .timestamp_ms = -1};
    if (to.offset != r->next_offset) {
        reader_place(r, &to, to.offset, false);
        r->first_offset = 0;
    }

    r->committed = to.offset;
    r->uncommitted = false;
}

void consumer_remove(struct reader *r)
{
    struct sti_consumer *c = r->consumer;

    c->abandoned = c->abandoned || (c->member != NULL && r->uncommitted);
    reader_begin(r, 0, -1);
    r->removed = true;

    if (c->last == r) {
        c->last = NULL;
    }

    for (size_t i = 0; i < c->count; i++) {
        if (c->readers[i] == r) {
            c->readers[i] = c->readers[--c->count];
        }
    }

    if (!r->backing_off) {
        free(r); /* otherwise its retry timer frees it */
    }
}

static int require_manual_assignment(const struct sti_consumer *c, struct sti_err *err)
{
    return c->member == NULL
               ? STI_OK
               : sti_err_set(err, STI_E_PRECONDITION, "consumer: its group assigns the partitions");
}

static int assigned_check(const struct sti_assigned *assigned, size_t count, struct sti_err *err)
{
    for (size_t i = 0; i < count; i++) {
        for (size_t j = 0; j < i; j++) {
            if (assigned[i].partition == assigned[j].partition &&
                strcmp(assigned[i].topic, assigned[j].topic) == 0) {
                return sti_err_set(err, STI_E_INVALID_ARGUMENT, "consumer: %s-%d is assigned twice",
                                   assigned[i].topic, assigned[i].partition);
            }
        }
    }
    return STI_OK;
}

int sti_consumer_assign(struct sti_consumer *c, const struct sti_assigned *assigned, size_t count,
                        struct sti_err *err)
{
    int64_t *offsets = calloc(count + 1, sizeof *offsets);
    if (offsets == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "consumer: out of memory");
    }

    int rc = require_manual_assignment(c, err);
    if (rc == STI_OK) {
        rc = assigned_check(assigned, count, err);
    }

    for (size_t i = 0; rc == STI_OK && i < count; i++) {
        rc = start_offset(c, &assigned[i], &offsets[i], err);
    }

    pthread_mutex_lock(&c->mu);
    for (size_t i = 0; rc == STI_OK && i < count; i++) {
        struct reader *r = consumer_find(c, assigned[i].topic, assigned[i].partition);
        if (r == NULL) {
            r = reader_new(c, &assigned[i]);
        }

        if (r == NULL) {
            rc = sti_err_set(err, STI_E_NO_MEMORY, "consumer: out of memory");
        } else {
            reader_place(r, &assigned[i], offsets[i], true);
        }
    }

    consumer_route(c);
    pthread_mutex_unlock(&c->mu);

    free(offsets);
    return rc;
}

int sti_consumer_seek(struct sti_consumer *c, const struct sti_assigned *to, struct sti_err *err)
{
    struct reader *r;
    int64_t offset = 0;

    int rc = reader_require(c, to->topic, to->partition, &r, err);
    if (rc == STI_OK) {
        rc = start_offset(c, to, &offset, err);
    }

    if (rc == STI_OK) {
        pthread_mutex_lock(&c->mu);
        reader_place(r, to, offset, r->stopped);
        consumer_route(c);
        pthread_mutex_unlock(&c->mu);
    }
    return rc;
}

int sti_consumer_unassign(struct sti_consumer *c, const char *topic, int32_t partition,
                          struct sti_err *err)
{
    struct reader *r;
    int rc = require_manual_assignment(c, err);
    if (rc == STI_OK) {
        rc = reader_require(c, topic, partition, &r, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    pthread_mutex_lock(&c->mu);
    consumer_remove(r);
    consumer_receive(c);
    consumer_route(c);
    pthread_mutex_unlock(&c->mu);
    return STI_OK;
}

static int pause_set(struct sti_consumer *c, const char *topic, int32_t partition, bool paused,
                     struct sti_err *err)
{
    struct reader *r;
    int rc = reader_require(c, topic, partition, &r, err);
    if (rc == STI_OK) {
        pthread_mutex_lock(&c->mu);
        if (r->paused != paused && paused && !r->stopped) {
            /* Drop the queued chunks, which would take prefetch space from other partitions. */
            reader_begin(r, r->next_offset, r->read_epoch >= 0 ? r->read_epoch : r->first_epoch);
        }

        r->paused = paused;
        consumer_receive(c);
        consumer_route(c);
        pthread_mutex_unlock(&c->mu);
    }

    return rc;
}

int sti_consumer_pause(struct sti_consumer *c, const char *topic, int32_t partition,
                       struct sti_err *err)
{
    return pause_set(c, topic, partition, true, err);
}

int sti_consumer_resume(struct sti_consumer *c, const char *topic, int32_t partition,
                        struct sti_err *err)
{
    return pause_set(c, topic, partition, false, err);
}

int sti_consumer_position(struct sti_consumer *c, const char *topic, int32_t partition,
                          int64_t *offset, struct sti_err *err)
{
    struct reader *r;
    int rc = reader_require(c, topic, partition, &r, err);
    *offset = rc == STI_OK ? r->next_offset : -1;
    return rc;
}

int32_t sti_consumer_topic_partitions(struct sti_consumer *c, const char *topic)
{
    const struct client_topic *known = client_topic_get(c->client, topic);
    return known == NULL ? 0 : atomic_load(&known->count);
}

/* ---- creating and closing -------------------------------------------------------------------- */

void sti_consumer_config_init(struct sti_consumer_config *config)
{
    *config = (struct sti_consumer_config){.struct_size = sizeof *config,
                                           .fetch_bytes = 1 << 20,
                                           .prefetch_bytes = 16 << 20,
                                           .batch_bytes_max = STI_BATCH_INFLATED_MAX,
                                           .max_wait_ms = 2000,
                                           .timeout_ms = 30000};
}

int sti_consumer_new(struct sti_consumer **out, struct sti_client *client,
                     const struct sti_consumer_config *config, const struct sti_assigned *assigned,
                     size_t count, struct sti_err *err)
{
    struct sti_consumer_config own;

    *out = NULL;
    sti_consumer_config_init(&own);

    int rc =
        client_config_copy(&own, sizeof own, config,
                           offsetof(struct sti_consumer_config, read_uncommitted), "consumer", err);
    if (rc != STI_OK) {
        return rc;
    }
    if (own.max_wait_ms == 0 || own.timeout_ms == 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "consumer: max_wait_ms %u, timeout_ms %u: none may be 0",
                           own.max_wait_ms, own.timeout_ms);
    }

    struct sti_consumer *c = calloc(1, sizeof *c);
    struct sti_record *records = calloc(RECORDS_MAX, sizeof *records);
    if (c == NULL || records == NULL) {
        free(c);
        free(records);
        return sti_err_set(err, STI_E_NO_MEMORY, "consumer: out of memory");
    }

    c->client = client;
    c->config = own;
    c->records = records;
    c->stream_readers_max = CALL_PARTITIONS_MAX;
    pthread_mutex_init(&c->mu, NULL);
    client_cond_init(&c->cond);

    rc = sti_consumer_assign(c, assigned, count, err);
    if (rc != STI_OK) {
        sti_consumer_close(c);
        return rc;
    }

    *out = c;
    return STI_OK;
}

void sti_consumer_close(struct sti_consumer *c)
{
    if (c == NULL) {
        return;
    }
    if (c->member != NULL) {
        member_close(c->member);
    }

    pthread_mutex_lock(&c->mu);
    consumer_streams_close(c);

    for (size_t i = 0; i < c->count; i++) {
        ready_drop(c->readers[i]);
        free(c->readers[i]);
    }

    if (c->current != NULL) {
        ready_free(c->current);
    }
    pthread_mutex_unlock(&c->mu);

    member_free(c->member);
    sti_batch_iter_fini(&c->iter);
    free(c->records);
    free(c->readers);
    free(c->pieces);
    pthread_cond_destroy(&c->cond);
    pthread_mutex_destroy(&c->mu);
    free(c);
}
