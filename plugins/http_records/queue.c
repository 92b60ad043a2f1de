/* queue.c -- takes a reader's records to its output, through streamit.serde where that is needed.
 *
 * A record that names no schema and meets no filter is written at once. The others are copied into
 * small batches without compression, so the size of a stored batch does not matter to the decoder.
 * While one of these waits, all later events of the subscription wait behind it.
 */
#include "reads.h"
#include "streamit/schema_verdict.h"

enum {
    PIECE_BYTES = 64 << 10, /* a larger record is alone in its piece */
    ENTRIES_MAX = 64,
    RIGHT_US = 1000000 /* as long as the gateway trusts a login */
};

struct records_entry {
    STAILQ_ENTRY(records_entry) link;
    enum { ENTRY_PIECE, ENTRY_MOVE, ENTRY_SKIP, ENTRY_SYNC } kind;
    int32_t partition;
    struct sti_gateway_place to; /* the place after it */

    /* Of a piece. */
    struct records_claim claim;
    size_t bytes, next_row;
    bool is_shared;
};

static bool is_empty(const struct records_queue *queue)
{
    return queue->count == 0 && queue->builder == NULL;
}

bool records_queue_is_full(const struct records_queue *queue)
{
    return queue->count >= ENTRIES_MAX || queue->bytes > PIECE_BYTES;
}

static struct records_entry *entry_push(struct records_queue *queue, struct records_entry filled)
{
    struct records_entry *entry = sti_xmalloc(sizeof *entry);

    *entry = filled;
    STAILQ_INSERT_TAIL(&queue->entries, entry, link);
    queue->count++;
    queue->bytes += entry->bytes;
    return entry;
}

/* Remove the first entry. The caller frees it with entry_free. */
static struct records_entry *entry_pop(struct records_queue *queue)
{
    struct records_entry *entry = STAILQ_FIRST(&queue->entries);

    STAILQ_REMOVE_HEAD(&queue->entries, link);
    queue->count--;
    queue->bytes -= entry->bytes;
    return entry;
}

static void entry_free(struct records_entry *entry)
{
    records_piece_release(&entry->claim);
    free(entry);
}

void records_queue_clear(struct records_queue *queue)
{
    while (queue->count > 0) {
        entry_free(entry_pop(queue));
    }
    sti_batch_builder_free(queue->builder);
    queue->builder = NULL;
}

/* A quota slows a stream, and fails a page. */
static void decode_fail(struct records_reader *reader, const struct sti_err *err)
{
    if (err->code == STI_E_THROTTLED && reader->query.is_stream) {
        records_reader_rest(reader);
    } else {
        records_reader_fail(reader, err);
    }
}

/* ---- schemas --------------------------------------------------------------------------------- */

static bool may_read(struct records_reader *reader, const struct sti_schema_id *id)
{
    struct records_plugin *plugin = records_plugin_of(reader->request);
    struct records_queue *queue = &reader->queue;
    uint64_t now_us = sti_now_us(plugin->host);

    for (size_t i = 0; i < RECORDS_RIGHTS_MAX; i++) {
        if (now_us < queue->rights[i].until_us && sti_schema_id_equal(&queue->rights[i].id, id)) {
            return queue->rights[i].is_granted;
        }
    }

    const struct sti_request client = records_client_of(reader->request);
    bool is_granted = sti_serde_of(&plugin->serde)
                          ->may_read(plugin->serde.self, &client, reader->query.topic, id);
    queue->rights[queue->next_right++ % RECORDS_RIGHTS_MAX] =
        (struct records_right){*id, is_granted, now_us + RIGHT_US};
    return is_granted;
}

/* True if the client may see the record as it was decoded for somebody else. */
static bool may_share(struct records_reader *reader, const struct sti_record *record)
{
    struct sti_schema_mark mark;

    if (sti_schema_mark_find(record, true, &mark) && !may_read(reader, &mark.id)) {
        return false;
    }
    return !sti_schema_mark_find(record, false, &mark) || may_read(reader, &mark.id);
}

/* ---- collecting ------------------------------------------------------------------------------ */

static int piece_begin(struct records_reader *reader, int32_t partition, int64_t from,
                       int32_t leader_epoch, struct sti_err *err)
{
    struct records_queue *queue = &reader->queue;

    int rc = sti_batch_builder_new(&queue->builder, STI_CODEC_NONE, 0, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* The end is not known yet. The call's `to` sets it. */
    const struct sti_batch_header header = {
        .base_offset = from,
        .last_offset_delta = (int32_t)(from < INT64_MAX - INT32_MAX ? INT32_MAX - 1 : 0),
        .leader_epoch = leader_epoch,
        .producer_id = -1,
        .producer_epoch = -1,
        .base_sequence = -1,
        .total_len = STI_BATCH_HEADER_LEN};
    sti_batch_builder_rewrite(queue->builder, &header);

    queue->partition = partition;
    queue->leader_epoch = leader_epoch;
    queue->from = from;
    queue->is_shared = records_is_live(&reader->query);
    return STI_OK;
}

/* Send the collected records, if there are any. @return false if that has failed the reader */
static bool piece_send(struct records_reader *reader)
{
    struct records_queue *queue = &reader->queue;
    if (queue->builder == NULL) {
        return true;
    }

    struct sti_err err;
    struct sti_serde_decode input = {
        .topic = reader->query.topic,
        .filter = reader->query.filter,
        .partition = queue->partition,
        .from = queue->from,
        .to = queue->to,
        .rows_max = records_is_live(&reader->query) ? 0 : (uint32_t)reader->query.limit};

    int rc = sti_batch_builder_finish(queue->builder, &input.batches, &input.batches_len, &err);
    if (rc == STI_OK) {
        struct records_entry *entry =
            entry_push(queue, (struct records_entry){.kind = ENTRY_PIECE,
                                                     .partition = queue->partition,
                                                     .to = {queue->to, queue->leader_epoch, 0},
                                                     .claim.request = reader->request,
                                                     .bytes = input.batches_len,
                                                     .is_shared = queue->is_shared});
        rc = records_piece_claim(&entry->claim, &input, entry->is_shared, &err);
    }

    sti_batch_builder_free(queue->builder);
    queue->builder = NULL;
    if (rc != STI_OK) {
        decode_fail(reader, &err);
    }
    return rc == STI_OK;
}

static bool fits(const struct records_queue *queue, int32_t partition,
                 const struct sti_record *record, int32_t leader_epoch)
{
    size_t len = (size_t)record->key_len + record->value_len + record->headers_len;
    int64_t reach = queue->from < INT64_MAX - INT32_MAX ? INT32_MAX : 1;

    return queue->partition == partition && queue->leader_epoch == leader_epoch &&
           record->offset >= queue->to && record->offset - queue->from < reach &&
           sti_batch_builder_len(queue->builder) + len <= PIECE_BYTES;
}

static bool needs_decoder(const struct records_query *query, const struct sti_record *record)
{
    return query->decodes && (query->filter != NULL || sti_schema_is_possible(record, true) ||
                              sti_schema_is_possible(record, false));
}

void records_queue_record(struct records_reader *reader, int32_t partition,
                          const struct sti_record *record, int32_t leader_epoch)
{
    struct records_queue *queue = &reader->queue;

    if (is_empty(queue) && !needs_decoder(&reader->query, record)) {
        reader->output->begin_record(reader);
        records_put_record(&reader->text, reader->query.topic, partition, record, NULL);
        reader->output->end_record(reader, partition,
                                   (struct sti_gateway_place){record->offset + 1, leader_epoch, 0});
        return;
    }

    bool continues = queue->builder != NULL && fits(queue, partition, record, leader_epoch);
    if (!continues && !piece_send(reader)) {
        return;
    }

    struct sti_err err;
    int rc =
        continues ? STI_OK : piece_begin(reader, partition, record->offset, leader_epoch, &err);
    if (rc == STI_OK) {
        rc = sti_batch_builder_keep(queue->builder, record, &err);
    }
    if (rc != STI_OK) {
        records_reader_fail(reader, &err);
        return;
    }

    queue->to = record->offset + 1;
    queue->is_shared = queue->is_shared && may_share(reader, record);
}

/* Act on an entry without records. */
static void event_run(struct records_reader *reader, const struct records_entry *entry)
{
    if (entry->kind == ENTRY_SYNC) {
        reader->is_synced = true;
    } else if (entry->kind == ENTRY_SKIP) {
        records_reader_skip(reader, entry->partition, entry->to);
    } else {
        records_reader_move(reader, entry->partition, entry->to);
    }
}

static void event_add(struct records_reader *reader, struct records_entry event)
{
    if (is_empty(&reader->queue)) {
        event_run(reader, &event);
    } else if (piece_send(reader)) {
        (void)entry_push(&reader->queue, event);
    }
}

void records_queue_move(struct records_reader *reader, int32_t partition,
                        struct sti_gateway_place to, bool is_skipped)
{
    event_add(reader, (struct records_entry){.kind = is_skipped ? ENTRY_SKIP : ENTRY_MOVE,
                                             .partition = partition,
                                             .to = to});
}

void records_queue_sync(struct records_reader *reader)
{
    event_add(reader, (struct records_entry){.kind = ENTRY_SYNC});
}

/* ---- delivering ------------------------------------------------------------------------------ */

/* Replace the piece of an entry by one for its records from `from` on. */
static void piece_repeat(struct records_reader *reader, struct records_entry *entry, int64_t from)
{
    const struct sti_serde_decode *call = &entry->claim.piece->call;
    struct sti_err err;

    struct records_entry *next = sti_xmalloc(sizeof *next);
    *next = *entry;
    next->claim = (struct records_claim){.request = reader->request};
    next->next_row = 0;

    struct sti_serde_decode input = *call;
    input.from = from;
    int rc = records_piece_claim(&next->claim, &input, next->is_shared, &err);

    STAILQ_INSERT_AFTER(&reader->queue.entries, entry, next, link);
    STAILQ_REMOVE_HEAD(&reader->queue.entries, link);
    entry_free(entry);
    if (rc != STI_OK) {
        decode_fail(reader, &err);
    }
}

static void warn_once(struct records_reader *reader, const struct sti_serde_decode *call)
{
    char text[sizeof call->undecided_err.msg + 128];

    if (call->undecided_count > 0 && reader->warning == NULL) {
        (void)snprintf(text, sizeof text,
                       "the filter could not read all records; the first is at partition %d, "
                       "offset %lld: %s",
                       call->partition, (long long)call->undecided_offset, call->undecided_err.msg);
        reader->warning = sti_xstrdup(text);
        if (reader->output->warn != NULL) {
            reader->output->warn(reader);
        }
    }
}

/* A stream warns of a condition once, when it has compared all records that it has. That
 * leaves reader->warning free for a record that cannot be read. */
static void review_report(struct records_reader *reader)
{
    if (reader->queue.count == 0 && reader->output->warn != NULL &&
        records_review_warning(&reader->review) != NULL) {
        char *other = reader->warning;

        reader->warning = reader->review.warning;
        reader->output->warn(reader);
        reader->warning = other;
        reader->review.met = UINT64_MAX;
    }
}

/* Take one step with a piece that is done. It may end the reader, and so clear the queue. */
static void piece_step(struct records_reader *reader, struct records_entry *entry)
{
    const struct records_piece *piece = entry->claim.piece;
    const struct sti_serde_decode *call = &piece->call;
    const struct records_row *rows = (const void *)piece->rows.data;
    struct sti_gateway_place after = entry->to;

    /* Another client's quota or rights must not decide what this one gets. */
    if (!entry->claim.is_own && (call->status != STI_OK || call->has_refusal)) {
        entry->is_shared = false;
        piece_repeat(reader, entry, call->from);
        return;
    }
    if (call->status != STI_OK) {
        const struct sti_err err = call->err;
        decode_fail(reader, &err);
        return;
    }

    warn_once(reader, call);
    if (entry->next_row == 0) {
        records_review_add(&reader->review, piece);
    }
    if (entry->next_row < piece->rows.len / sizeof *rows) {
        size_t index = entry->next_row++, begin = index > 0 ? rows[index - 1].end : 0;
        after.offset = rows[index].offset + 1;

        reader->output->begin_record(reader);
        records_put(&reader->text, piece->lines.data + begin, rows[index].end - begin);
        reader->output->end_record(reader, entry->partition, after);
        return;
    }

    after.offset = call->next;
    records_reader_move(reader, entry->partition, after);
    if (call->next < call->to) {
        piece_repeat(reader, entry, call->next);
    } else {
        entry_free(entry_pop(&reader->queue));
    }
}

void records_queue_run(struct records_reader *reader)
{
    struct records_queue *queue = &reader->queue;

    (void)piece_send(reader);
    while (queue->count > 0 && !reader->is_blocked) {
        struct records_entry *entry = STAILQ_FIRST(&queue->entries);

        if (entry->kind != ENTRY_PIECE) {
            event_run(reader, entry_pop(queue));
            entry_free(entry);
        } else if (entry->next_row > 0 || records_piece_is_done(entry->claim.piece)) {
            piece_step(reader, entry);
        } else {
            break;
        }
    }
    if (reader->phase == RECORDS_READING) {
        review_report(reader);
    }
}
