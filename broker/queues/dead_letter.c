/* dead_letter.c -- builds one batch of dead letters, and has it appended.
 *
 *     check rights and topic -> fetch the records, if they are copied -> build -> append
 *     (../gateway/forward.c)
 *
 * The fetch and the append are ordinary requests of the principal that has set up the dead letters.
 * The batch is built in that principal's turn in a fair queue. One step runs at a time, without a
 * lock.
 *
 * A fault that an operator can correct fails the call, and the records stay unfinished. A fault of
 * one record must not stop the others. So if a record is deleted, corrupted or too large, its dead
 * letter has only our headers, and __dlq.errors.message says why.
 */
#include "broker/queues/dead_letter.h"

#include <stdio.h>
#include <stdlib.h>

#include "broker/catalog/group_config.h"
#include "broker/gateway/forward.h"
#include "broker/requests/requests.h"
#include "lib/base/cursor.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

#define TOPIC_KEY     "errors.deadletterqueue.topic.name"
#define HEADER_PREFIX "__dlq.errors."
#define DELETED       "it is no longer in the log"
#define CORRUPTED     "it is corrupted"
#define TOO_LARGE     "it exceeds max.message.bytes of this topic, or has too many headers"

enum {
    LETTERS_MAX = 1000,
    BATCH_BYTES = 1 << 20,
    BATCH_BYTES_MIN = 4096,    /* for a worker with little quota left */
    HEADER_COUNT = 6,          /* that describe the failure */
    COPIED_HEADERS_MAX = 65536 /* two bytes of a record become a struct of 24 */
};

struct job {
    struct queue_dead_letters *call;
    struct forward forward;
    char writer[GROUP_WRITER_SIZE];     /* the principal, with its address if that is known */
    char topic[STI_TOPIC_NAME_MAX + 1]; /* the dead-letter topic */
    bool copies;
    uint64_t bytes_max;    /* of a batch in that topic */
    uint64_t bytes_wanted; /* only a single dead letter makes the batch larger */
    uint32_t letters_max;  /* of the batch */
    struct sti_fetch fetch;
    struct sti_fetch_row source, *sources[1];
    struct fair_task fair_task;
    struct fair_queue *fair_queue;
    struct sti_batch_builder *builder;
    int64_t now_ms;
    uint32_t range; /* the index of the range that has `next` */
    int64_t next;   /* the offset whose dead letter comes next */
    int64_t end;    /* the offset after that of the last dead letter */
    bool full;      /* no more dead letters fit, or none is left */
};

static void job_start(struct job *job);

/* Free the job, and complete its call. With an error, call->err has the cause. */
static void job_end(struct job *job, int status)
{
    struct queue_dead_letters *call = job->call;
    call->status = status;
    if (status == STI_OK) {
        call->end = job->end;
        call->written = sti_batch_builder_count(job->builder);
        sti_err_clear(&call->err);
    } else {
        const struct sti_err cause = call->err;
        const char *remedy = "";
        if (status == STI_E_PERMISSION_DENIED) {
            remedy = "; allow that, or set " TOPIC_KEY " again as a principal that may";
        } else if (status == STI_E_INVALID_ARGUMENT) {
            remedy = "; use a topic without a validator or append.mode";
        }

        (void)sti_err_set(&call->err, status, "dead-letter topic %.60s: %s%s", job->topic,
                          cause.msg, remedy);
    }

    sti_batch_builder_free(job->builder);
    free(job);
    call->done(call);
}

/* ---- building: each function returns STI_OK or STI_E_NO_MEMORY, unless it says more ---------- */

static struct sti_record_header header_of(const char *name, const char *value)
{
    return (struct sti_record_header){.name = name,
                                      .value = value,
                                      .name_len = (uint32_t)strlen(name),
                                      .value_len = (uint32_t)strlen(value)};
}

/* List the headers of a record, except those with HEADER_PREFIX. Such a header is forged or
 * describes an earlier failure, and a reader could take it for ours.
 * @return their number */
static size_t headers_copy(const struct sti_record *record, struct sti_record_header *out)
{
    const size_t prefix_len = sizeof HEADER_PREFIX - 1;
    const uint8_t *pos = record->headers;
    size_t count = 0;

    for (uint32_t i = 0; i < record->header_count; i++) {
        struct sti_record_header header = {0};
        const uint8_t *value = NULL;
        int64_t value_len = -1;
        int rc = sti_record_header_next(&pos, record->headers + record->headers_len, &header.name,
                                        &header.name_len, &value, &value_len);
        STI_ASSERT(rc == STI_OK); /* the iterator has checked the record */

        if (value_len >= 0) {
            header.value = value;
            header.value_len = (uint32_t)value_len;
        }
        bool is_reserved =
            header.name_len >= prefix_len && memcmp(header.name, HEADER_PREFIX, prefix_len) == 0;
        if (!is_reserved) {
            out[count++] = header;
        }
    }
    return count;
}

/* The second half of letter_add, with all headers of the dead letter. */
static int letter_append(struct job *job, const struct sti_record *record,
                         const struct sti_record_header *headers, size_t header_count)
{
    struct queue_dead_letters *call = job->call;
    size_t len =
        sti_batch_record_len_max(record->key_len, record->value_len, headers, header_count);
    bool has_copy = record->key_len + record->value_len > 0 || header_count > HEADER_COUNT;
    if (has_copy && STI_BATCH_HEADER_LEN + len > job->bytes_max) {
        return STI_E_MESSAGE_TOO_LARGE;
    }

    uint32_t letters = sti_batch_builder_count(job->builder);
    uint64_t batch_max = MIN(job->bytes_max, job->bytes_wanted);
    if (letters > 0 && sti_batch_builder_len(job->builder) + len > batch_max) {
        job->full = true;
        return STI_OK;
    }

    job->end = ++job->next;
    if (job->next > call->ranges[job->range].last && ++job->range < call->range_count) {
        job->next = call->ranges[job->range].first;
    }
    job->full = job->range == call->range_count || letters + 1 == job->letters_max;

    return sti_batch_builder_append(job->builder, job->now_ms, record->key, record->key_len,
                                    record->value, record->value_len, headers, header_count,
                                    &call->err);
}

/* Add the dead letter of job->next and advance, or set job->full.
 * @param record   its key, value and headers are copied
 * @param missing  why `record` is empty although the group wants a copy; else NULL
 * @return also STI_E_MESSAGE_TOO_LARGE: the copy fits into no batch */
static int letter_add(struct job *job, const struct sti_record *record, const char *missing)
{
    struct queue_dead_letters *call = job->call;
    const struct group_queue_range *range = &call->ranges[job->range];
    char partition[UNITS_TEXT_MAX], offset[UNITS_TEXT_MAX], count[UNITS_TEXT_MAX], message[200];
    units_text(NULL, call->partition, partition);
    units_text(NULL, job->next, offset);
    units_text(NULL, range->delivery_count, count);
    (void)snprintf(message, sizeof message, "%s%s%s",
                   range->fate == GROUP_QUEUE_REJECTED ? "rejected by a worker"
                                                       : "share.delivery.count.limit was reached",
                   missing != NULL ? "; the record was not copied, because " : "",
                   missing != NULL ? missing : "");
    const struct sti_record_header headers[HEADER_COUNT] = {
        header_of("__dlq.errors.topic", call->topic),
        header_of("__dlq.errors.partition", partition),
        header_of("__dlq.errors.offset", offset),
        header_of("__dlq.errors.group", call->group),
        header_of("__dlq.errors.delivery.count", count),
        header_of("__dlq.errors.message", message)};

    if (record->header_count > COPIED_HEADERS_MAX) {
        return STI_E_MESSAGE_TOO_LARGE;
    }
    struct sti_record_header *all = calloc(record->header_count + HEADER_COUNT, sizeof *all);
    if (all == NULL) {
        return sti_err_set(&call->err, STI_E_NO_MEMORY, "out of memory");
    }

    size_t copied = headers_copy(record, all);
    memcpy(all + copied, headers, sizeof headers);
    int rc = letter_append(job, record, all, copied + HEADER_COUNT);
    free(all);
    return rc;
}

/* Add dead letters with only headers for the offsets below `end`. */
static int letters_add_bare(struct job *job, int64_t end, const char *missing)
{
    static const struct sti_record none;
    int rc = STI_OK;
    while (rc == STI_OK && !job->full && job->next < end) {
        rc = letter_add(job, &none, missing);
    }
    return rc;
}

/* Add a dead letter with only headers for job->next, and tell the caller to keep that record. */
static int letter_add_oversized(struct job *job)
{
    struct queue_dead_letters *call = job->call;
    int64_t offset = job->next;

    int rc = letters_add_bare(job, offset + 1, TOO_LARGE);
    if (job->next > offset) {
        call->oversized[call->oversized_count++] = offset;
        job->full = job->full || call->oversized_count == QUEUE_OVERSIZED_MAX;
    }
    return rc;
}

/* Add the dead letters for one stored batch, whose offsets are below `end`.
 * @return also STI_E_MESSAGE_TOO_LARGE: it needs a turn in the queue for large batches */
static int batch_copy(struct job *job, const struct sti_slice *slices, size_t count, int64_t end)
{
    bool is_large = job->fair_queue == &job->forward.broker->fair_queues.large;
    uint32_t checks = STI_CHECK_CRC | STI_CHECK_RECORDS | (is_large ? 0 : STI_CHECK_SMALL);
    struct sti_batch_iter records = {0};
    struct sti_batch_header header;
    struct sti_record record;
    uint64_t inflated = 0;

    int rc = sti_batch_check_and_iter(slices, count, checks, sti_slices_len(slices, count), &header,
                                      &inflated, &records, &job->call->err);
    bool may_retry = rc == STI_E_NO_MEMORY || (rc == STI_E_MESSAGE_TOO_LARGE && !is_large);
    bool corrupted = rc != STI_OK && !may_retry;

    while (rc == STI_OK && !job->full && job->next < end) {
        if (sti_batch_iter_next(&records, &record, NULL) != STI_OK) {
            break;
        }

        /* Offsets before this record are no longer in the log. Their letters have no copy. */
        rc = letters_add_bare(job, record.offset, DELETED);
        if (rc == STI_OK && !job->full && record.offset == job->next) {
            rc = letter_add(job, &record, NULL);
        }
        if (rc == STI_E_MESSAGE_TOO_LARGE) {
            rc = letter_add_oversized(job);
        }
    }

    sti_batch_iter_fini(&records);

    /* A corrupt batch must not block the queue, so its letters are written without copies. */
    if (corrupted) {
        return letters_add_bare(job, end, CORRUPTED);
    }
    if (rc != STI_OK) {
        return rc;
    }
    return letters_add_bare(job, end, DELETED);
}

/* Add the dead letters for the fetched batches, until the turn is over. @return as batch_copy */
static int batches_copy(struct job *job)
{
    const struct sti_host *host = job->forward.broker->host;
    struct cursor in = cursor_of_slices(job->source.slices, job->source.slice_count);
    uint64_t ends_us = sti_now_us(host) + FAIR_SLICE_US;
    int rc = STI_OK;

    while (rc == STI_OK && !job->full && in.left > 0) {
        struct sti_slice slices[STI_FETCH_SLICES_MAX];
        struct sti_batch_header header;
        uint8_t bytes[STI_BATCH_HEADER_LEN];
        struct cursor ahead = in;

        if (!cursor_copy(&ahead, bytes, sizeof bytes) ||
            sti_batch_header_decode(bytes, sizeof bytes, &header, NULL) != STI_OK ||
            header.total_len > in.left) {
            return letters_add_bare(job, job->source.offset + 1, CORRUPTED);
        }

        size_t count =
            cursor_get_slices(&in, header.total_len, false, slices, STI_FETCH_SLICES_MAX);

        if (job->next <= sti_batch_last_offset(&header)) {
            rc = batch_copy(job, slices, count, sti_batch_last_offset(&header) + 1);

            /* When the time slice is over, treat the batch as full, so that other clients get to
             * run. */
            job->full = job->full || (rc == STI_OK && sti_now_us(host) >= ends_us);
        }
    }

    return rc;
}

/* @return as batch_copy, or the error of the fetch */
static int letters_build(struct job *job)
{
    const struct sti_fetch_row *source = &job->source;

    job->now_ms = sti_now_ms(job->forward.broker->host);
    if (!job->copies) {
        return letters_add_bare(job, INT64_MAX, NULL);
    }
    if (source->status == STI_E_OFFSET_OUT_OF_RANGE && source->offset < source->log_start) {
        return letters_add_bare(job, source->log_start, DELETED);
    }
    if (source->status == STI_E_DATA_LOSS) {
        return letters_add_bare(job, source->offset + 1, CORRUPTED);
    }

    job->call->err = source->err;
    return source->status == STI_OK ? batches_copy(job) : source->status;
}

/* ---- the steps ------------------------------------------------------------------------------ */

/* The limit of the leader can be lower than that of this node, because it can be a node's option.
 * The job then starts again with fewer dead letters, and at last without the copy. */
static void on_appended(struct forward *forward)
{
    const struct sti_err *err = &forward->result.err;
    int status = forward->result.status;
    struct job *job = STI_CONTAINER_OF(forward, struct job, forward);
    uint32_t letters = sti_batch_builder_count(job->builder);

    if (status == STI_OK && job->call->worker != NULL) {
        (void)quota_charge(&forward->broker->limits->quota, job->call->worker, QUOTA_PRODUCE_BYTES,
                           forward->batch.len, sti_now_us(forward->broker->host));
    }

    if (status == STI_E_MESSAGE_TOO_LARGE && job->bytes_max > 0) {
        job->letters_max = (letters + 1) / 2;
        if (letters <= 1) {
            job->bytes_max = 0;
        }
        job_start(job);
    } else {
        job->call->err = *err;
        job_end(job, status);
    }
}

static void build_enqueue(struct job *job, struct fair_queue *fair_queue)
{
    job->fair_queue = fair_queue;
    fair_queue_enter(fair_queue, &job->fair_task);
}

/* @thread executor */
static void build_run(struct sti_task *task)
{
    struct job *job = STI_CONTAINER_OF(task, struct job, fair_task.task);
    struct broker *broker = job->forward.broker;
    struct sti_err *err = &job->call->err;
    struct quota_timer timer, worker_timer;
    const uint8_t *data = NULL;
    size_t len = 0;

    /* The time counts for the worker, and for the principal that writes the dead letters. */
    quota_timer_start(&worker_timer, &broker->limits->quota, job->call->worker);
    quota_timer_start(&timer, &broker->limits->quota, &job->forward.request);
    int rc = broker_node_check_serving(broker, err);
    if (rc == STI_OK) {
        rc = letters_build(job);
    }

    /* Letters that were built before an error are still sent, so that the queue makes progress. */
    if (rc != STI_E_NO_MEMORY && sti_batch_builder_count(job->builder) > 0) {
        rc = sti_batch_builder_finish(job->builder, &data, &len, err);
    } else if (rc == STI_OK) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE, "the record at offset %lld cannot be read yet",
                         (long long)job->next);
    }
    quota_timer_stop(&timer);
    quota_timer_stop(&worker_timer);

    fair_queue_leave(job->fair_queue, job->fair_task.client_key);
    if (rc == STI_E_MESSAGE_TOO_LARGE && job->fair_queue != &broker->fair_queues.large) {
        build_enqueue(job, &broker->fair_queues.large);
        return;
    }

    sti_fetch_release(&job->fetch);
    if (rc == STI_OK) {
        job->forward.batch = sti_slice_borrow(data, len);
        forward_send(&job->forward);
    } else {
        job_end(job, rc);
    }
}

static void on_fetched(struct sti_fetch *fetch)
{
    struct job *job = fetch->user;
    build_enqueue(job, &job->forward.broker->fair_queues.cpu);
}

static void job_start(struct job *job)
{
    struct queue_dead_letters *call = job->call;
    struct broker *broker = job->forward.broker;

    sti_batch_builder_reset(job->builder);
    job->range = 0;
    job->next = call->ranges[0].first;
    job->full = false;
    call->oversized_count = 0;

    if (!job->copies) {
        build_enqueue(job, &broker->fair_queues.cpu);
        return;
    }

    bool is_single = job->next == call->ranges[call->range_count - 1].last;
    uint32_t max_bytes = is_single ? 1 : BATCH_BYTES; /* the first batch always comes whole */
    job->source = (struct sti_fetch_row){.struct_size = sizeof job->source,
                                         .partition = call->partition,
                                         .topic = call->topic,
                                         .offset = job->next,
                                         .max_bytes = max_bytes,
                                         .leader_epoch = -1,
                                         .last_epoch = -1};
    memcpy(job->source.topic_id, call->topic_id, sizeof call->topic_id);
    job->sources[0] = &job->source;
    job->fetch = (struct sti_fetch){.struct_size = sizeof job->fetch,
                                    .flags = STI_FETCH_MEMORY,
                                    .request = &job->forward.request,
                                    .rows = job->sources,
                                    .row_count = 1,
                                    .max_bytes = max_bytes,
                                    .done = on_fetched,
                                    .user = job};

    int rc = broker_fetch(broker, &job->fetch, &call->err);
    if (rc != STI_OK) {
        job_end(job, rc);
    }
}

/* Choose the partition with the number of the source, or else the next one that can take
 * records. */
static int partition_choose(struct job *job, const struct catalog_topic *topic, struct sti_err *err)
{
    for (int32_t i = 0; i < topic->partition_count; i++) {
        int32_t index = (job->call->partition + i) % topic->partition_count;
        const struct catalog_partition *partition = &topic->partitions[index];
        if (partition->leader >= 0 &&
            (uint32_t)__builtin_popcount(partition->isr) >= catalog_needed_in_sync(partition)) {
            job->forward.leader = partition->leader;
            job->forward.partition = index;
            memcpy(job->forward.topic_id, topic->id, sizeof topic->id);
            return STI_OK;
        }
    }

    return sti_err_set(err, STI_E_UNAVAILABLE,
                       "no partition has a leader and enough in-sync replicas");
}

/* Check that the principal can write the dead letters, and choose their partition. */
static int target_find(struct job *job, const struct catalog_image *image, struct sti_err *err)
{
    struct broker *broker = job->forward.broker;
    const struct sti_request *request = &job->forward.request;
    const struct catalog_topic *topic = catalog_find(image, job->topic);
    struct topic_config values;

    if (strcmp(job->topic, job->call->topic) == 0) {
        return sti_err_set(err, STI_E_CONFIG, "the group reads this topic; change " TOPIC_KEY);
    }

    /* A dead letter can copy its record, so the principal must be allowed to read that too. */
    int rc = broker_authorize(broker, request, STI_OP_READ, job->call->topic, err);
    if (rc == STI_OK) {
        rc = broker_authorize(broker, request, STI_OP_WRITE, job->topic, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    /* Creating a topic takes time, so only a later attempt can find it. */
    if (topic == NULL) {
        return broker_auto_create(broker, request, job->topic, err) == STI_E_UNAVAILABLE
                   ? STI_E_UNAVAILABLE
                   : sti_err_set(err, STI_E_UNKNOWN_TOPIC,
                                 "it does not exist; create it, or change " TOPIC_KEY);
    }

    topic_config_of(broker->defaults, topic, &values);
    if (topic_config_compacts(&values)) {
        return sti_err_set(err, STI_E_CONFIG,
                           "compaction would remove dead letters; set cleanup.policy=delete");
    }

    job->bytes_max = MIN((uint64_t)values.max_message_bytes, broker_replicable_bytes_max(broker));
    return partition_choose(job, topic, err);
}

/* Keep a batch within the worker's quota. A large overdraft would block its acknowledgements. */
static uint64_t bytes_wanted(struct broker *broker, const struct sti_request *worker)
{
    if (worker == NULL) {
        return BATCH_BYTES;
    }

    uint64_t left =
        quota_left(&broker->limits->quota, worker, QUOTA_PRODUCE_BYTES, sti_now_us(broker->host));
    return MIN(MAX(left, (uint64_t)BATCH_BYTES_MIN), (uint64_t)BATCH_BYTES);
}

void queue_dead_letters_write(struct broker *broker, struct queue_dead_letters *call)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    struct group_config config;
    STI_ASSERT(call->range_count > 0);

    group_config_get(image, call->group, &config);
    call->end = call->ranges[0].first;
    call->written = call->dropped = call->oversized_count = 0;
    sti_err_clear(&call->err);

    /* A group without a dead-letter topic only counts the records. */
    if (config.dead_letter_topic[0] == '\0') {
        for (uint32_t i = 0; i < call->range_count; i++) {
            call->end = call->ranges[i].last + 1;
            call->dropped += (uint32_t)(call->end - call->ranges[i].first);
        }

        catalog_unref(image);
        call->status = STI_OK;
        call->done(call);
        return;
    }

    struct job *job = xmalloc(sizeof *job);
    *job = (struct job){.call = call,
                        .forward.done = on_appended,
                        .copies = config.dead_letter_copies,
                        .bytes_wanted = bytes_wanted(broker, call->worker),
                        .letters_max = LETTERS_MAX,
                        .fair_task.task.run = build_run};
    (void)snprintf(job->topic, sizeof job->topic, "%s", config.dead_letter_topic);
    (void)snprintf(job->writer, sizeof job->writer, "%s", config.dead_letter_principal);
    forward_init_dead_letters(&job->forward, broker, job->writer);
    job->fair_task.client_key = client_key_of(&job->forward.request);

    int rc = target_find(job, image, &call->err);
    catalog_unref(image);
    if (rc != STI_OK) {
        job_end(job, rc);
        return;
    }

    if (sti_batch_builder_new(&job->builder, STI_CODEC_NONE, 0, NULL) != STI_OK) {
        xalloc_fail();
    }
    job_start(job);
}
