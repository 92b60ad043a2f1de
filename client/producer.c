/* producer.c -- collects records into batches, and makes the delivery reports.
 *
 * The application's thread fills a batch, and finishes it (compression, checksum) when it is full.
 * A partial batch is finished by the thread that writes its message. Only the poll thread makes
 * reports.
 */
#include "producer.h"

#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "huge_pages.h"
#include "lib/base/poison.h"
#include "streamit/minmax.h"

/* A batch that is slightly too large is sent, because the server may have a newer limit. A much
 * larger one fails here: it would end the stream, and leave other batches in doubt. */
enum { TOO_LARGE_SLACK = 32768 };

enum {
    BACKLOG_PART = 8, /* a partition can always fill an eighth of the window without a wait */
    STALL_US = 50000  /* a server that stores no batch for this long has stalled */
};

/* ---- batches ------------------------------------------------------------------------------- */

void batch_list_push(struct batch_list *list, struct batch *b)
{
    b->next = NULL;
    if (list->tail != NULL) {
        list->tail->next = b;
    } else {
        list->head = b;
    }
    list->tail = b;
}

bool batch_list_remove(struct batch_list *list, struct batch *b)
{
    struct batch *before = NULL;
    for (struct batch **at = &list->head; *at != NULL; at = &before->next) {
        if (*at == b) {
            *at = b->next;
            if (list->tail == b) {
                list->tail = before;
            }
            return true;
        }
        before = *at;
    }
    return false;
}

static void batch_free(struct batch *b)
{
    sti_batch_builder_free(b->builder);
    block_free(b->block);
    free(b->opaques);
    free(b);
}

/* Drop a reference, and free the batch with the last one. Any thread may call it, without the lock.
 */
static void batch_unref(void *arg)
{
    struct batch *b = arg;
    if (atomic_fetch_sub_explicit(&b->refs, 1, memory_order_acq_rel) == 1) {
        batch_free(b);
    }
}

grpc_slice producer_batch_slice(struct batch *b)
{
    const uint8_t *records = b->data + STI_BATCH_HEADER_LEN;
    atomic_fetch_add_explicit(&b->refs, 1, memory_order_relaxed);
    return grpc_slice_new_with_user_data((void *)(uintptr_t)records, b->len - STI_BATCH_HEADER_LEN,
                                         batch_unref, b);
}

/* The memory that a spare batch keeps. */
static size_t batch_spare_bytes(const struct batch *b)
{
    size_t len = sti_batch_builder_len(b->builder);
    return b->block != NULL ? MAX(len, (size_t)BLOCK_BYTES) : len;
}

/* Let an empty batch use a block. The producer gets only as many as half-full batches fit into its
 * window, because a block takes its whole memory even for one small record.
 * @locks producer->mu held */
static void batch_add_block(struct sti_producer *producer, struct batch *b)
{
    if (producer->block_count * (BLOCK_BYTES / 2) >= producer->config.window_bytes) {
        return;
    }

    b->block = block_new(&producer->spare_block);
    if (b->block != NULL) {
        producer->block_count++;
        sti_batch_builder_lend(b->builder, b->block, BLOCK_BYTES);
    }
}

/* Return an empty batch for a partition, or NULL if memory runs out.
 * @locks producer->mu held */
static struct batch *batch_get(struct partition *part, struct sti_err *err)
{
    struct sti_producer *producer = part->topic->producer;
    struct batch *b = producer->spare;
    if (b != NULL) {
        producer->spare = b->next;
        producer->spare_bytes -= batch_spare_bytes(b);
        sti_batch_builder_reset(b->builder);
    } else {
        b = calloc(1, sizeof *b);
        if (b == NULL || sti_batch_builder_new(&b->builder, producer->config.codec,
                                               producer->config.codec_level, err) != STI_OK) {
            free(b);
            (void)sti_err_set(err, STI_E_NO_MEMORY, "%s-%d: no memory for a batch",
                              part->topic->topic->name, part->index);
            return NULL;
        }
    }

    if (part->fills_blocks && b->block == NULL) {
        batch_add_block(producer, b);
    }

    memory_unpoison(b->block, b->block != NULL ? BLOCK_BYTES : 0);
    b->next = NULL;
    b->part = part;
    memcpy(b->topic_id, part->topic->id, sizeof b->topic_id);
    b->count = 0;
    b->window_bytes = 0;
    b->sent_us = 0;
    b->state = BATCH_OPEN;
    b->reported = b->in_doubt = false;
    b->epoch = b->refused_record = -1;
    b->data = NULL;
    b->len = 0;
    b->finish_status = STI_OK;
    sti_err_clear(&b->last);
    atomic_store(&b->refs, 1);
    return b;
}

/* Release a batch. It is kept for reuse if gRPC has released its bytes and the spare batches fit
 * into window_bytes.
 * @locks producer->mu held */
static void batch_put(struct sti_producer *producer, struct batch *b)
{
    STI_ASSERT_LOCKED(&producer->mu);
    size_t len = batch_spare_bytes(b);
    if (producer->spare_bytes + len > producer->config.window_bytes ||
        atomic_load_explicit(&b->refs, memory_order_acquire) != 1) {
        producer->block_count -= b->block != NULL ? 1u : 0u;
        batch_unref(b);
        return;
    }

    memory_poison(b->block, b->block != NULL ? BLOCK_BYTES : 0);
    b->next = producer->spare;
    producer->spare = b;
    producer->spare_bytes += len;
}

static int batch_remember(struct batch *b, void *opaque)
{
    if (b->count == b->opaque_capacity) {
        uint32_t capacity = b->opaque_capacity == 0 ? 16 : b->opaque_capacity * 2;
        void **grown = realloc(b->opaques, capacity * sizeof(void *));
        if (grown == NULL) {
            return STI_E_NO_MEMORY;
        }
        b->opaques = grown;
        b->opaque_capacity = capacity;
    }

    b->opaques[b->count++] = opaque;
    return STI_OK;
}

void producer_batch_finish(struct batch *b)
{
    const struct sti_producer_topic *topic = b->part->topic;
    uint64_t most = atomic_load(&topic->message_bytes_max);

    b->finish_status = sti_batch_builder_finish(b->builder, &b->data, &b->len, &b->last);
    if (b->finish_status == STI_OK && b->len > most + TOO_LARGE_SLACK) {
        b->finish_status =
            sti_err_set(&b->last, STI_E_MESSAGE_TOO_LARGE,
                        "%s-%d: the batch has %zu bytes, the topic's max.message.bytes is %llu",
                        topic->topic->name, b->part->index, b->len, (unsigned long long)most);
    }
}

/* ---- reporting ----------------------------------------------------------------------------- */

/* Remove a reported batch from the window.
 * @locks producer->mu held */
static void batch_account(struct batch *b)
{
    struct sti_producer *producer = b->part->topic->producer;

    list_remove(&b->node);
    b->part->load -= b->window_bytes;
    b->part->backlog_due_us = 0;
    producer->window_used -= b->window_bytes;
    producer->window_count -= b->count;
    producer->outstanding--;

    if (producer->waiting > 0) {
        pthread_cond_broadcast(&producer->changed);
    }
}

/* Stop the producer if `err` requires it. Returns true if this call has stopped it. */
static bool stop_on_failure(struct sti_producer *producer, const struct sti_err *err)
{
    if (err == NULL || producer->stopped || producer->closing) {
        return false;
    }

    /* A transaction that lacks a batch must not commit, and a fenced producer cannot write. */
    bool transactional = producer_is_transactional(producer);
    bool configured = (producer->config.flags & STI_PRODUCER_STOP_AT_FAILURE) != 0;
    if (!transactional && !configured && err->code != STI_E_FENCED) {
        return false;
    }

    producer->stopped = true;
    producer->stop_err = transactional ? producer_transaction_failure(err) : *err;
    return true;
}

void producer_batch_report(struct batch *b, const Streamit__V1__ProduceResult *result,
                           const struct sti_err *err)
{
    struct partition *part = b->part;
    struct sti_producer *producer = part->topic->producer;
    struct sti_delivery delivery = {.struct_size = sizeof delivery,
                                    .partition = part->index,
                                    .topic = part->topic->topic->name,
                                    .status = err == NULL ? STI_OK : err->code,
                                    .count = b->count,
                                    .opaques = b->opaques,
                                    .base_offset = result == NULL ? -1 : result->base_offset,
                                    .err = err,
                                    .leader_epoch = result == NULL ? -1 : result->leader_epoch,
                                    .replicas = result == NULL ? 0 : result->replicas,
                                    .replicas_synced = result == NULL ? 0 : result->replicas_synced,
                                    .lost_end = result == NULL ? -1 : producer_lost_end(b, result),
                                    .refused_record = b->refused_record};
    bool last = stop_on_failure(producer, err);

    if (producer->config.on_delivery != NULL) {
        producer->busy++;
        pthread_mutex_unlock(&producer->mu);
        producer->config.on_delivery(producer->config.arg, &delivery);
        pthread_mutex_lock(&producer->mu);
        producer->busy--; /* no wakeup is needed: the caller is also busy */
    }

    batch_account(b);
    if (last) {
        producer_fail_queued(producer, NULL);
    }
}

void producer_batch_end(struct batch *b, const Streamit__V1__ProduceResult *result,
                        const struct sti_err *err)
{
    struct partition *part = b->part;
    struct sti_producer *producer = part->topic->producer;
    struct sti_err reason;

    if (err != NULL) {
        reason = *err;
        reason.traits |= producer_in_doubt(b) ? STI_TRAIT_INDEFINITE : 0u;
        err = &reason;
        part->gap = part->gap || b->epoch == part->epoch;
    }

    if (b->reported) {
        batch_put(producer, b);
    } else if (client_on_poll_thread(producer->client)) {
        producer_batch_report(b, result, err);
        batch_put(producer, b);
    } else { /* other threads end only failed batches */
        b->last = reason;
        b->reported = true; /* keeps the timeout from reporting it too */
        batch_list_push(&producer->ended, b);
        if (!producer->ended_armed) {
            producer->ended_armed = true;
            producer_timer_start(producer, &producer->ended_timer, client_now_us());
        }
    }
}

static void ended_fire(struct client_timer *timer, bool cancelled)
{
    struct sti_producer *producer = STI_CONTAINER_OF(timer, struct sti_producer, ended_timer);
    (void)cancelled;

    pthread_mutex_lock(&producer->mu);
    producer->ended_armed = false;

    while (producer->ended.head != NULL) {
        struct batch *b = producer->ended.head;
        struct sti_err err = b->last;
        (void)batch_list_remove(&producer->ended, b);
        producer_batch_report(b, NULL, &err);
        batch_put(producer, b);
    }
    producer_busy_end(producer);
}

/* ---- timers ---------------------------------------------------------------------------------- */

void producer_timer_start(struct sti_producer *producer, struct client_timer *timer,
                          uint64_t due_us)
{
    STI_ASSERT_LOCKED(&producer->mu);
    producer->busy++;
    client_timer_start(producer->client, timer, due_us);
}

void producer_busy_end(struct sti_producer *producer)
{
    STI_ASSERT_LOCKED(&producer->mu);

    producer->busy--;
    if (producer->waiting > 0) {
        pthread_cond_broadcast(&producer->changed);
    }
    pthread_mutex_unlock(&producer->mu);
}

/* ---- linger -------------------------------------------------------------------------------------
 *
 * With linger_ms, all batches wait equally long, so the list is ordered by due time. Without it,
 * the list has the batches that `pace` holds, and they all leave together. */

static struct partition *linger_first(const struct sti_producer *producer)
{
    return LIST_OBJECT(list_first(&producer->lingering), struct partition, linger_node);
}

static uint64_t linger_due_us(const struct partition *part)
{
    const struct sti_producer *producer = part->topic->producer;
    uint64_t linger_us = (uint64_t)producer->config.linger_ms * 1000u;
    return linger_us > 0 ? part->open->first_us + linger_us : pace_pause_us(&producer->pace);
}

static void linger_arm(struct sti_producer *producer)
{
    const struct partition *part = linger_first(producer);
    if (part != NULL && !producer->linger_armed && !producer->closing) {
        producer->linger_armed = true;
        producer_timer_start(producer, &producer->linger, linger_due_us(part));
    }
}

struct batch *producer_open_take(struct partition *part)
{
    struct batch *b = part->open;
    size_t len = b == NULL ? 0 : sti_batch_builder_len(b->builder);

    part->fills_blocks = len > BLOCK_BYTES / 2 && len <= BLOCK_BYTES;
    part->open = NULL;
    list_remove(&part->linger_node);
    return b;
}

/* Send the lingering batches that are due by `until_us`.
 * @locks producer->mu held, released meanwhile */
static void linger_release(struct sti_producer *producer, uint64_t until_us)
{
    struct partition *part;

    while ((part = linger_first(producer)) != NULL && linger_due_us(part) <= until_us) {
        list_remove(&part->linger_node);
        (void)producer_enlist(part);
    }
    producer_pump(producer);
}

static bool is_holding(const struct sti_producer *producer)
{
    return producer->config.linger_ms == 0 && !list_is_empty(&producer->lingering);
}

/* Tell `pace` if it has held batches in vain. */
static void linger_check_pause(struct sti_producer *producer, uint64_t now_us)
{
    if (is_holding(producer) && now_us >= pace_pause_us(&producer->pace)) {
        pace_missed(&producer->pace);
    }
}

static void linger_fire(struct client_timer *timer, bool cancelled)
{
    struct sti_producer *producer = STI_CONTAINER_OF(timer, struct sti_producer, linger);
    (void)cancelled;

    pthread_mutex_lock(&producer->mu);
    uint64_t now = client_now_us();
    linger_check_pause(producer, now);
    linger_release(producer, now);
    producer->linger_armed = false;
    linger_arm(producer);
    producer_busy_end(producer);
}

/* Let the batch of a new record linger, or send it together with those that were held.
 * @locks producer->mu held, released meanwhile */
static void linger_on_record(struct partition *part, uint64_t bytes)
{
    struct sti_producer *producer = part->topic->producer;
    bool begins = part->open->count == 1, waits = true;

    if (producer->config.linger_ms == 0 && (begins || is_holding(producer))) {
        uint64_t now = begins ? part->open->first_us : client_now_us();
        linger_check_pause(producer, now);
        waits = pace_holds(&producer->pace, now, bytes, producer_in_flight(producer));
    }
    if (begins) {
        list_push_back(&producer->lingering, &part->linger_node);
    }
    if (!waits) {
        linger_release(producer, UINT64_MAX);
    } else if (begins) {
        linger_arm(producer);
    }
}

/* ---- choosing the next batch ----------------------------------------------------------------- */

/* Return true if the open batch should be sent although it is not full. */
static bool open_is_due(const struct partition *part)
{
    if (part->topic->producer->flushing > 0) {
        return true;
    }

    return !list_is_linked(&part->linger_node) && part->pending == 0;
}

bool producer_has_sendable(struct partition *part)
{
    struct batch *b = part->queue.head;
    if (part->topic->producer->closing) {
        return false;
    }
    return b != NULL ? b->state == BATCH_READY : part->open != NULL && open_is_due(part);
}

struct batch *producer_take(struct partition *part)
{
    struct batch *b = part->queue.head;
    if (b != NULL) {
        (void)batch_list_remove(&part->queue, b);
        return b;
    }

    b = producer_open_take(part);
    producer_sticky_advance(part, b->window_bytes);
    return b;
}

/* ---- adding records -------------------------------------------------------------------------- */

/* Close the full open batch of a partition, and finish it on this thread.
 * @locks producer->mu held, released meanwhile */
static void open_close(struct partition *part)
{
    struct sti_producer *producer = part->topic->producer;
    struct batch *b = producer_open_take(part);

    b->state = BATCH_FINISHING;
    batch_list_push(&part->queue, b);
    producer_sticky_advance(part, UINT64_MAX);
    pace_reset(&producer->pace);
    producer->busy++;
    pthread_mutex_unlock(&producer->mu);

    producer_batch_finish(b);

    pthread_mutex_lock(&producer->mu);
    b->state = BATCH_READY;

    if (b->finish_status != STI_OK) {
        struct sti_err err = b->last;
        (void)batch_list_remove(&part->queue, b);
        producer_batch_end(b, NULL, &err);
    }

    if (producer->stopped) { /* a stop meanwhile could not fail this batch */
        producer_fail_queued(producer, NULL);
    }

    producer_kick(part);
    producer->busy--; /* no wakeup is needed: the caller is also busy */
}

static bool window_is_full(const struct sti_producer *producer, uint64_t bytes)
{
    return producer->window_count > 0 &&
           (producer->window_used + bytes > producer->config.window_bytes ||
            producer->window_count >= producer->config.window_records);
}

/* Wait for space in the window. The delivery timeout limits the wait.
 * @locks producer->mu held, released meanwhile */
static int window_wait(struct sti_producer *producer, uint64_t bytes, bool no_wait,
                       struct sti_err *err)
{
    while (window_is_full(producer, bytes) && !producer->closing && !producer->stopped) {
        if (is_holding(producer)) { /* no further record can join them */
            pace_missed(&producer->pace);
            linger_release(producer, UINT64_MAX);
            continue;
        }

        if (no_wait) {
            return sti_err_set(err, STI_E_WOULD_BLOCK, "the producer's window is full");
        }

        producer->waiting++;
        pthread_cond_wait(&producer->changed, &producer->mu);
        producer->waiting--;
    }

    return STI_OK;
}

uint64_t producer_backlog_due_us(const struct partition *part, uint64_t batch_bytes)
{
    const struct sti_producer *producer = part->topic->producer;
    uint64_t bytes_max = MAX(producer->config.max_in_flight * batch_bytes,
                             producer->config.window_bytes / BACKLOG_PART);
    if (part->queue.head == NULL || part->load <= bytes_max) {
        return 0;
    }

    const struct batch *oldest = LIST_OBJECT(list_first(&producer->unreported), struct batch, node);
    uint64_t progress_us = part->stream == NULL ? 0 : part->stream->progress_us;
    return MAX(progress_us, oldest->first_us) + STALL_US;
}

/* Wait before the next batch of a partition if the application is faster than the server. A longer
 * queue would only take new memory, which costs more than all other work of a send. The rest of the
 * window remains for a server or a partition that stalls (decisions/client.md#backlog).
 * @locks producer->mu held, released meanwhile */
static void backlog_wait(struct partition *part, uint64_t batch_bytes)
{
    struct sti_producer *producer = part->topic->producer;
    if (part->backlog_due_us == 0) {
        part->backlog_due_us = producer_backlog_due_us(part, batch_bytes);
    }

    uint64_t due_us = part->backlog_due_us;
    producer->waiting++;

    while (producer_backlog_due_us(part, batch_bytes) != 0 && client_now_us() < due_us &&
           !producer->closing && !producer->stopped) {
        (void)client_cond_wait_until(&producer->changed, &producer->mu, due_us);
    }
    producer->waiting--;
}

static int64_t real_ms(void)
{
    struct timespec ts;
    clock_gettime(CLOCK_REALTIME, &ts);
    return (int64_t)ts.tv_sec * 1000 + ts.tv_nsec / 1000000;
}

/* Make `b`, which has received its first record, the open batch.
 * @locks producer->mu held */
static void open_begin(struct partition *part, struct batch *b)
{
    struct sti_producer *producer = part->topic->producer;

    b->first_us = client_now_us();
    part->open = b;
    list_push_back(&producer->unreported, &b->node);
    producer->outstanding++;
    producer_expiry_arm(producer, producer_batch_due_us(b));
    producer_silence_watch(producer);
}

/* Append a record to the open batch of its partition, which has space for it.
 * @locks producer->mu held, released meanwhile */
static int record_append(struct partition *part, const struct sti_producer_record *record,
                         uint64_t bytes, struct sti_err *err)
{
    struct sti_producer *producer = part->topic->producer;
    struct batch *b = part->open != NULL ? part->open : batch_get(part, err);
    if (b == NULL) {
        return STI_E_NO_MEMORY;
    }

    int64_t timestamp =
        record->timestamp_ms == STI_TIMESTAMP_NOW ? real_ms() : record->timestamp_ms;
    int rc = batch_remember(b, record->opaque);
    if (rc != STI_OK) {
        sti_err_set(err, rc, "producer: out of memory");
    } else {
        rc = sti_batch_builder_append(b->builder, timestamp, record->key, record->key_len,
                                      record->value, record->value_len, record->headers,
                                      record->header_count, err);
        b->count -= rc == STI_OK ? 0u : 1u;
    }

    if (rc != STI_OK) {
        if (b != part->open) {
            batch_put(producer, b);
        }
        return rc;
    }

    if (b != part->open) {
        open_begin(part, b);
    }

    b->window_bytes += bytes;
    part->load += bytes;
    producer->window_used += bytes;
    producer->window_count++;
    linger_on_record(part, bytes);
    return STI_OK;
}

/* Return an error if the producer is stopped or closing, or needs a transaction. */
static int check_accepting(const struct sti_producer_topic *topic, struct sti_err *err)
{
    const struct sti_producer *producer = topic->producer;
    enum transaction_state state = producer->transaction.state;
    int rc = STI_OK;

    if (producer->stopped) {
        rc = sti_err_set(err, producer->stop_err.code, "%s", producer->stop_err.msg);
    } else if (producer->closing) {
        rc = sti_err_set(err, STI_E_CANCELLED, "topic %s: the producer is being closed",
                         topic->topic->name);
    } else if (state != TRANSACTION_NONE && state != TRANSACTION_OPEN) {
        rc = sti_err_set(err, STI_E_NO_TRANSACTION, "topic %s: no transaction is open",
                         topic->topic->name);
    }

    if (rc != STI_OK && err != NULL) { /* the record was not accepted */
        err->traits = state == TRANSACTION_BROKEN ? STI_TRAIT_FATAL : 0;
    }
    return rc;
}

/* Return true if the open batch can take a record of this size. */
static bool open_accepts(const struct partition *part, uint64_t bytes, uint64_t limit)
{
    return sti_batch_builder_len(part->open->builder) + bytes <= limit &&
           memcmp(part->open->topic_id, part->topic->id, sizeof part->topic->id) == 0;
}

/* The slow path of a send: it may wait for the window, close a full batch or open a new one.
 * @locks producer->mu held, released meanwhile */
static int send_slow(struct sti_producer_topic *topic, const struct sti_producer_record *record,
                     int32_t wanted, uint64_t bytes, uint64_t limit, struct sti_err *err)
{
    struct sti_producer *producer = topic->producer;
    struct partition *part = NULL;
    bool no_wait =
        (record->flags & STI_SEND_NO_WAIT) != 0 || client_on_poll_thread(producer->client);
    bool full;

    do { /* closing a batch releases the lock, so other threads may fill the window */
        int rc = window_wait(producer, bytes, no_wait, err);
        if (rc == STI_OK) {
            rc = check_accepting(topic, err);
        }
        if (rc == STI_OK) {
            rc = producer_choose_partition(topic, wanted, record, err);
        }
        if (rc < 0) {
            return rc;
        }

        part = topic->parts[rc];
        full = part->open != NULL && !open_accepts(part, bytes, limit);
        if (full) {
            open_close(part);
        }
        if (full && !no_wait) {
            backlog_wait(part, limit);
        }
    } while (full);

    int rc = record_append(part, record, bytes, err);
    if (rc == STI_OK) {
        producer_kick(part);
    }
    return rc;
}

int sti_producer_send(struct sti_producer_topic *topic, const struct sti_producer_record *record,
                      struct sti_err *err)
{
    struct sti_producer *producer = topic->producer;
    int32_t wanted = record->partition;
    uint64_t bytes = sti_batch_record_len_max(record->key_len, record->value_len, record->headers,
                                              record->header_count);

    /* The partitioner is code of the application, so it runs without the lock. */
    if (wanted < 0 && producer->config.partition != NULL) {
        wanted = producer->config.partition(producer->config.arg, topic->topic->name, record,
                                            atomic_load(&topic->topic->count));
    }

    pthread_mutex_lock(&producer->mu);
    if (topic->version != atomic_load(&topic->topic->version)) {
        producer_topic_update(topic);
    }

    uint64_t limit = atomic_load(&topic->message_bytes_max);
    limit = MIN(limit, producer->config.batch_bytes);

    int rc = producer_choose_partition(topic, wanted, record, err);
    if (rc < 0) {
        pthread_mutex_unlock(&producer->mu);
        return rc;
    }

    /* Most records fit into the open batch, and need neither a wait nor a send. */
    struct partition *part = topic->parts[rc];
    bool quick = part->open != NULL && !window_is_full(producer, bytes) && !producer->closing &&
                 !producer->stopped && producer->flushing == 0 && open_accepts(part, bytes, limit);
    if (quick && !is_holding(producer)) {
        rc = record_append(part, record, bytes, err); /* keeps the lock: nothing becomes due */
        pthread_mutex_unlock(&producer->mu);
        return rc;
    }

    producer->busy++;
    rc = send_slow(topic, record, wanted, bytes, limit, err);
    producer_busy_end(producer);
    return rc;
}

/* ---- creating and closing -------------------------------------------------------------------- */

void sti_producer_config_init(struct sti_producer_config *config)
{
    *config = (struct sti_producer_config){.struct_size = sizeof *config,
                                           .acks = STI_PRODUCER_ACKS_QUORUM,
                                           .codec = STI_CODEC_NONE,
                                           .batch_bytes = 1 << 20,
                                           .window_bytes = 32 << 20,
                                           .delivery_timeout_ms = 30000,
                                           .max_in_flight = 5,
                                           .window_records = 1000000};
}

static bool is_idempotent(const struct sti_producer_config *config)
{
    return config->idempotence == STI_IDEMPOTENCE_ON ||
           (config->idempotence == STI_IDEMPOTENCE_AUTO &&
            config->acks == STI_PRODUCER_ACKS_QUORUM);
}

static int config_check(const struct sti_producer_config *config, struct sti_err *err)
{
    bool acks_valid =
        config->acks >= STI_PRODUCER_ACKS_QUORUM && config->acks <= STI_PRODUCER_ACKS_NONE;
    bool idempotence_valid =
        config->idempotence >= STI_IDEMPOTENCE_AUTO && config->idempotence <= STI_IDEMPOTENCE_OFF;
    if (!acks_valid || !idempotence_valid) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "producer: acks %d, idempotence %d: expected 0 to 2", config->acks,
                           config->idempotence);
    }
    if (sti_codec_name(config->codec) == NULL) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "producer: codec %d, expected 0 to 4",
                           config->codec);
    }

    if (config->max_in_flight == 0 || config->window_records == 0 ||
        config->delivery_timeout_ms == 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "producer: max_in_flight %u, window_records %u, delivery_timeout_ms %u: "
                           "none may be 0",
                           config->max_in_flight, config->window_records,
                           config->delivery_timeout_ms);
    }
    if (config->idempotence == STI_IDEMPOTENCE_ON && config->acks != STI_PRODUCER_ACKS_QUORUM) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "producer: idempotence needs acks quorum");
    }

    /* A broker recognizes a retry only among the last few batches of a producer. */
    if (is_idempotent(config) && config->max_in_flight > REMEMBERED_BATCHES) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "producer: max_in_flight %u: at most %d with idempotence",
                           config->max_in_flight, REMEMBERED_BATCHES);
    }

    const char *id = config->transactional_id;
    if (id != NULL &&
        (!is_idempotent(config) || id[0] == '\0' || strlen(id) > TRANSACTIONAL_ID_MAX)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "producer: a transactional_id has 1 to %d bytes, and needs acks quorum "
                           "and idempotence",
                           TRANSACTIONAL_ID_MAX);
    }
    if ((config->flags & ~STI_PRODUCER_STOP_AT_FAILURE) != 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "producer: flags %#x are not known",
                           config->flags & ~STI_PRODUCER_STOP_AT_FAILURE);
    }

    return STI_OK;
}

int sti_producer_new(struct sti_producer **out, struct sti_client *client,
                     const struct sti_producer_config *config, struct sti_err *err)
{
    struct sti_producer_config own;

    *out = NULL;
    sti_producer_config_init(&own);

    int rc =
        client_config_copy(&own, sizeof own, config,
                           offsetof(struct sti_producer_config, max_in_flight), "producer", err);
    if (rc == STI_OK) {
        rc = config_check(&own, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    struct sti_producer *producer = calloc(1, sizeof *producer);
    if (producer == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "producer: out of memory");
    }

    producer->client = client;
    producer->config = own;
    producer->idempotent = is_idempotent(&own);
    producer->id = -1;

    if (own.transactional_id != NULL) {
        producer->transaction.state = TRANSACTION_IDLE;
        producer->config.transactional_id =
            memcpy(producer->transaction.id, own.transactional_id, strlen(own.transactional_id));
    }

    producer->expiry.fire = producer_expiry_fire;
    producer->linger.fire = linger_fire;
    producer->ended_timer.fire = ended_fire;
    pthread_mutex_init(&producer->mu, NULL);
    client_cond_init(&producer->changed);
    *out = producer;
    return STI_OK;
}

/* Call a function for every partition.
 * @locks producer->mu held */
static void for_all(struct sti_producer *producer, void (*what)(struct partition *part))
{
    for (struct sti_producer_topic *topic = producer->topics; topic != NULL; topic = topic->next) {
        for (int32_t i = 0; i < topic->count; i++) {
            what(topic->parts[i]);
        }
    }
}

static void enlist(struct partition *part)
{
    (void)producer_enlist(part);
}

void producer_kick_all(struct sti_producer *producer)
{
    for_all(producer, enlist);
    producer_pump(producer);
}

void producer_flush(struct sti_producer *producer, uint64_t due_us)
{
    bool in_time = true;

    producer->flushing++;
    producer_kick_all(producer);

    while (producer->outstanding > 0 && in_time) {
        producer->waiting++;
        in_time = client_cond_wait_until(&producer->changed, &producer->mu, due_us);
        producer->waiting--;
    }
    producer->flushing--;
}

int sti_producer_flush(struct sti_producer *producer, uint32_t timeout_ms, struct sti_err *err)
{
    uint64_t due = client_due_us(timeout_ms);
    if (client_on_poll_thread(producer->client)) {
        return sti_err_set(err, STI_E_WOULD_BLOCK, "flush: not from a callback");
    }

    pthread_mutex_lock(&producer->mu);
    producer->busy++;
    producer_flush(producer, due);
    uint64_t left = producer->outstanding;
    producer_busy_end(producer);

    if (left == 0) {
        return STI_OK;
    }

    (void)sti_err_set(err, STI_E_TIMED_OUT, "flush: %llu batches are not acknowledged after %u ms",
                      (unsigned long long)left, timeout_ms);
    return STI_E_TIMED_OUT;
}

/* Fail the batches of a list that are in `state`, with `reason`, or STI_E_CANCELLED if it is NULL.
 */
static void purge_list(struct partition *part, struct batch_list *list, enum batch_state state,
                       const struct sti_err *reason)
{
    struct sti_err err;

    if (reason == NULL) {
        (void)sti_err_set(&err, STI_E_CANCELLED, "%s-%d: cancelled while it waited to be sent",
                          part->topic->topic->name, part->index);
        err.traits = 0;
        reason = &err;
    }

    for (struct batch *b = list->head, *next; b != NULL; b = next) {
        next = b->next;
        if (b->state == state) {
            (void)batch_list_remove(list, b);
            producer_batch_end(b, NULL, reason);
            next = list->head; /* the lock may have been released: start again */
        }
    }
}

/* Fail the batches of a partition that wait to be sent or retried. */
static void purge_queued(struct partition *part, const struct sti_err *reason)
{
    struct batch *b = producer_open_take(part);
    struct batch_list open = {b, b};
    purge_list(part, &part->sent, BATCH_FAILED, reason);
    purge_list(part, &part->queue, BATCH_READY, reason);
    purge_list(part, &open, BATCH_OPEN, reason);
}

void producer_fail_queued(struct sti_producer *producer, const struct sti_err *err)
{
    STI_ASSERT_LOCKED(&producer->mu);

    for (struct sti_producer_topic *topic = producer->topics; topic != NULL; topic = topic->next) {
        for (int32_t i = 0; i < topic->count; i++) {
            purge_queued(topic->parts[i], err);
        }
    }
}

void sti_producer_purge(struct sti_producer *producer, uint32_t what)
{
    pthread_mutex_lock(&producer->mu);
    producer->busy++;

    if ((what & STI_PURGE_QUEUED) != 0) {
        producer_fail_queued(producer, NULL);
    }
    if ((what & STI_PURGE_IN_FLIGHT) != 0) {
        producer_streams_cancel(producer);
    }
    producer_busy_end(producer);
}

static void cancel_retry(struct partition *part)
{
    if (part->backing_off) {
        client_timer_cancel(part->topic->producer->client, &part->retry);
    }
}

void sti_producer_close(struct sti_producer *producer, uint32_t timeout_ms)
{
    if (producer == NULL) {
        return;
    }

    if (producer_is_transactional(producer)) {
        producer_transaction_close(producer, timeout_ms);
    } else {
        (void)sti_producer_flush(producer, timeout_ms, NULL);
    }

    pthread_mutex_lock(&producer->mu);
    producer->closing = true;
    pthread_cond_broadcast(&producer->changed); /* waiting sends return */
    producer->waiting++;

    do {
        /* repeated, because batches can return to the queue */
        producer_fail_queued(producer, NULL);
        for_all(producer, cancel_retry);
        producer_streams_cancel(producer);

        if (producer->id_pending) {
            client_request_cancel(producer->client, &producer->id_request);
        }
        if (producer->outstanding > 0) {
            (void)client_cond_wait_until(&producer->changed, &producer->mu, client_due_us(10));
        }
    } while (producer->outstanding > 0);

    producer->waiting--;
    producer_streams_close(producer);

    if (producer->expiry_armed) {
        client_timer_cancel(producer->client, &producer->expiry);
    }
    if (producer->silence_armed) {
        client_timer_cancel(producer->client, &producer->silence);
    }
    if (producer->linger_armed) {
        client_timer_cancel(producer->client, &producer->linger);
    }

    producer->waiting++;
    while (producer->busy > 0) {
        pthread_cond_wait(&producer->changed, &producer->mu);
    }
    pthread_mutex_unlock(&producer->mu);

    while (producer->spare != NULL) {
        struct batch *b = producer->spare;
        producer->spare = b->next;
        batch_free(b);
    }

    block_free(producer->spare_block);
    while (producer->topics != NULL) {
        struct sti_producer_topic *topic = producer->topics;
        producer->topics = topic->next;
        producer_topic_free(topic);
    }

    producer_streams_free(producer);
    pthread_cond_destroy(&producer->changed);
    pthread_mutex_destroy(&producer->mu);
    free(producer);
}
