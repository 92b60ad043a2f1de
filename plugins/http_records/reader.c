/* reader.c -- GET for records: follows the partitions, and keeps the cursor.
 *
 *     [check the filter] -> [probe] -> start -> read -> [survey] -> end
 *
 * If a partition has lost records at the cursor, the others probably have too. So the reader looks
 * at each of them once, and reports one cursor that passes all these gaps, and no record.
 */
#include "reads.h"

enum {
    FLUSH_BYTES = 16 << 10,
    SURVEY_MS = 2000, /* a partition that is not checked by then reports its own gap later */
    LOSS_SIZE = 512
};

static struct records_reader *reader_of(const struct sti_http_request *request)
{
    return records_state_of(request)->reader;
}

static int32_t index_of(const struct records_reader *reader, int32_t partition)
{
    return records_is_of_topic(reader) ? partition : 0;
}

/* ---- ending ---------------------------------------------------------------------------------- */

static void unfollow(struct records_reader *reader)
{
    if (reader->client != NULL) {
        reader->gateway->unsubscribe(reader->client, 0);
    }
    records_queue_clear(&reader->queue);
}

void records_reader_end(struct records_reader *reader)
{
    reader->phase = RECORDS_ENDED;
    reader->text.len = 0;
    unfollow(reader);
}

void records_reader_fail(struct records_reader *reader, const struct sti_err *err)
{
    /* A read changes nothing, so it has no unknown outcome. */
    struct sti_err cause = *err;
    cause.traits &= ~STI_TRAIT_INDEFINITE;

    if (reader->phase == RECORDS_SURVEYING) {
        reader->output->gone(reader);
    } else if (reader->phase != RECORDS_ENDED) {
        reader->output->fail(reader, &cause);
    }
}

void records_reader_flush(struct records_reader *reader)
{
    const struct sti_http_request *request = reader->request;
    struct records_text *text = &reader->text;

    if (text->has_failed) {
        request->fail(request, 503, 0, "no memory for the response: try again");
        reader->is_blocked = true;
    } else if (text->len > 0 && !request->write(request, text->data, text->len)) {
        reader->is_blocked = true;
    }
    reader->sent_len += text->len;
    text->len = 0;
}

/* ---- the cursor ------------------------------------------------------------------------------ */

/* Give the cursor at least `count` places. New partitions begin at 0.
 * @return false if that has failed the reader */
static bool cursor_grow(struct records_reader *reader, int32_t count)
{
    struct records_cursor *cursor = &reader->cursor;
    if (count <= cursor->count) {
        return true;
    }

    if (count > RECORDS_PARTITIONS_MAX) {
        struct sti_err err;
        (void)sti_err_set(&err, STI_E_INVALID_ARGUMENT,
                          "a topic with more than %d partitions cannot be read as a whole: use GET "
                          "/topics/TOPIC/partitions/N/records",
                          RECORDS_PARTITIONS_MAX);
        records_reader_fail(reader, &err);
        return false;
    }

    cursor->places = sti_xrealloc(cursor->places, (size_t)count * sizeof *cursor->places);
    while (cursor->count < count) {
        cursor->places[cursor->count++] = (struct sti_gateway_place){0, -1, 0};
    }
    return true;
}

void records_reader_move(struct records_reader *reader, int32_t partition,
                         struct sti_gateway_place to)
{
    int32_t index = index_of(reader, partition);
    struct records_cursor *cursor = &reader->cursor;

    if (to.offset != cursor->places[index].offset) {
        reader->has_moved = true;
        cursor->first = (index + 1) % cursor->count;
    }
    cursor->places[index] = to;
}

void records_reader_take(struct records_reader *reader, int32_t partition,
                         struct sti_gateway_place after)
{
    records_reader_move(reader, partition, after);
    if (reader->text.len >= FLUSH_BYTES) {
        records_reader_flush(reader);
    }
}

void records_reader_put_place(struct records_reader *reader)
{
    if (records_is_of_topic(reader)) {
        records_put_text(&reader->text, "\"cursor\":\"");
        records_put_cursor(&reader->text, &reader->cursor, reader->query.topic);
        records_put_text(&reader->text, "\"");
    } else {
        records_put_text(&reader->text, "\"next_offset\":");
        records_put_number(&reader->text, reader->cursor.places[0].offset);
    }
}

/* ---- following ------------------------------------------------------------------------------- */

static uint32_t flags_of(const struct records_query *query)
{
    uint32_t flags = STI_FOLLOW_COUNT_RECORDS | (records_is_live(query) ? STI_FOLLOW_SHARED : 0);

    if (query->is_stream) {
        return flags | STI_FOLLOW_QUOTA_SLOWS;
    }
    return flags | (query->partition == STI_PARTITION_ALL ? STI_FOLLOW_IN_TURN : STI_FOLLOW_EXACT);
}

static void follow(struct records_reader *reader)
{
    const struct records_query *query = &reader->query;
    const struct records_cursor *cursor = &reader->cursor;
    struct sti_gateway_start start = {.struct_size = sizeof start,
                                      .partition = query->partition,
                                      .topic = query->topic,
                                      .leader_epoch = -1,
                                      .flags = flags_of(query)};
    struct sti_err err;

    memcpy(start.topic_id, cursor->topic_id, sizeof start.topic_id);
    if (!reader->has_start) {
        start.offset = query->offset;
        start.last = query->last;
        start.since = query->since;
    } else if (records_is_of_topic(reader)) {
        start.places = cursor->places;
        start.place_count = cursor->count;
        start.first_partition = cursor->first;
    } else {
        start.offset = cursor->places[0].offset;
    }

    int rc = reader->gateway->follow(reader->client, &start, 0, &err);
    if (rc == STI_E_INVALID_ARGUMENT && start.since != NULL) {
        records_refuse(reader->request, 400, "from: expected beginning, end or a time: %s",
                       err.msg);
        records_reader_end(reader);
        return;
    }

    if (rc == STI_OK && !query->is_stream && reader->phase != RECORDS_SURVEYING) {
        rc = reader->gateway->sync(reader->client, 0, 0, &err);
    }
    if (rc != STI_OK) {
        records_reader_fail(reader, &err);
    }
}

void records_reader_rest(struct records_reader *reader)
{
    unfollow(reader);
    reader->is_resting = true;
}

void records_reader_rewind(struct records_reader *reader)
{
    unfollow(reader);
    reader->is_resting = false;
    follow(reader);
}

/* Let the gateway report a missing right or topic, as it does for any client. */
static void probe(struct records_reader *reader)
{
    const struct sti_gateway_subscription subscription = {
        .struct_size = sizeof subscription, .topic = reader->query.topic, .from = STI_FROM_START};
    struct sti_err err;

    reader->phase = RECORDS_PROBING;
    if (reader->gateway->subscribe(reader->client, &subscription, 0, &err) != STI_OK) {
        records_reader_fail(reader, &err);
    }
}

static void topic_replaced(struct records_reader *reader,
                           const struct sti_gateway_topic_info *topic)
{
    memcpy(reader->cursor.topic_id, topic->id, sizeof topic->id);
    reader->cursor.count = reader->cursor.first = 0;

    if (cursor_grow(reader, topic->partitions)) {
        reader->loss = sti_xstrdup("the topic of this cursor was deleted, and one with the same "
                                   "name was created");
        reader->output->gone(reader);
    }
}

static void begin(struct records_reader *reader)
{
    struct records_cursor *cursor = &reader->cursor;
    struct sti_gateway_topic_info topic = {.struct_size = sizeof topic};
    struct sti_err err;

    void *gateway = records_plugin_of(reader->request)->gateway.self;
    int rc = reader->gateway->find_topic(gateway, reader->query.topic, &topic);
    int32_t count = records_is_of_topic(reader) ? topic.partitions : 1;
    bool is_replaced =
        reader->has_start && memcmp(cursor->topic_id, topic.id, sizeof topic.id) != 0;

    /* `follow` refuses a bad time before it checks the right, which would show the topic. */
    bool is_plain = rc == STI_OK && !is_replaced && cursor->count <= count &&
                    count <= RECORDS_PARTITIONS_MAX && reader->query.since == NULL;

    if (!is_plain && rc != STI_E_UNAVAILABLE && reader->phase != RECORDS_PROBING) {
        probe(reader);
    } else if (rc == STI_OK && is_replaced) {
        topic_replaced(reader, &topic);
    } else if (rc != STI_OK || cursor->count > count) {
        (void)sti_err_set(&err, STI_E_UNAVAILABLE,
                          "this node is not serving, or does not know all partitions of topic "
                          "%.120s yet: try again",
                          reader->query.topic);
        records_reader_fail(reader, &err);
    } else if (cursor_grow(reader, count)) {
        memcpy(cursor->topic_id, topic.id, sizeof topic.id);
        if (!reader->has_start && reader->query.offset >= 0) {
            cursor->places[0].offset = reader->query.offset;
        }
        reader->phase = RECORDS_STARTING;
        follow(reader);
    }
}

/* ---- gaps ------------------------------------------------------------------------------------ */

void records_reader_put_loss(struct records_reader *reader)
{
    char message[LOSS_SIZE];

    (void)snprintf(message, sizeof message,
                   "%s: to go on without the missing records, pass this %s", reader->loss,
                   records_is_of_topic(reader) ? "cursor" : "next_offset as the offset");
    records_put_text(&reader->text, "{\"error_code\":410,\"message\":");
    records_put_message(&reader->text, message);
    records_put_text(&reader->text, ",");
    records_reader_put_place(reader);
    records_put_text(&reader->text, "}");
}

/* Only the first event of a partition counts, because the cursor must pass no record.
 * @param gap_end  NULL unless the event is a gap */
static void survey_note(struct records_reader *reader, int32_t partition,
                        const struct sti_gateway_place *gap_end)
{
    int32_t index = index_of(reader, partition);
    if (index >= reader->cursor.count || reader->is_checked[index]) {
        return;
    }

    reader->is_checked[index] = true;
    if (gap_end != NULL) {
        reader->cursor.places[index] = *gap_end;
    }
    if (--reader->unchecked_count == 0) {
        reader->output->gone(reader);
    }
}

void records_reader_skip(struct records_reader *reader, int32_t partition,
                         struct sti_gateway_place to)
{
    const struct records_query *query = &reader->query;
    struct sti_gateway_place *place = &reader->cursor.places[index_of(reader, partition)];

    /* The beginning is wherever the log begins, until the client has been told an offset. */
    if (reader->is_from_beginning && !reader->has_moved && !query->is_stream) {
        *place = to;
        return;
    }

    reader->cursor.first = index_of(reader, partition);
    if (reader->output->meet_gap != NULL) {
        reader->output->meet_gap(reader);
    }
    if (reader->phase == RECORDS_ENDED) {
        return;
    }

    reader->loss = sti_xmalloc(LOSS_SIZE);
    (void)snprintf(reader->loss, LOSS_SIZE,
                   "the offsets %lld to %lld of %s-%d were deleted before they were read",
                   (long long)place->offset, (long long)to.offset - 1, query->topic, partition);
    reader->is_checked = sti_xcalloc((size_t)reader->cursor.count, sizeof *reader->is_checked);
    reader->unchecked_count = reader->cursor.count;
    reader->phase = RECORDS_SURVEYING;

    survey_note(reader, partition, &to);
    if (reader->phase == RECORDS_SURVEYING) {
        reader->request->set_timer(reader->request, SURVEY_MS);
        records_reader_rewind(reader);
    }
}

/* ---- callbacks of the gateway ---------------------------------------------------------------- */

static bool must_pause(const struct records_reader *reader)
{
    return reader->phase == RECORDS_READING &&
           (reader->is_blocked || records_queue_is_full(&reader->queue));
}

static void on_wake(void *user)
{
    const struct records_reader *reader = user;
    reader->request->wake(reader->request);
}

static void on_ended(void *user, int status, const struct sti_err *err)
{
    (void)status;
    records_reader_fail(user, err);
}

static void on_unsubscribed(void *user, uint64_t tag, int status, const struct sti_err *err)
{
    (void)tag, (void)status;
    records_reader_fail(user, err);
}

static void on_subscribed(void *user, uint64_t tag)
{
    struct records_reader *reader = user;
    (void)tag;

    if (reader->phase == RECORDS_PROBING) {
        unfollow(reader);
        begin(reader);
    } else if (reader->phase == RECORDS_STARTING) {
        reader->phase = RECORDS_READING;
        reader->has_start = true;
        if (reader->output->start != NULL) {
            reader->output->start(reader);
        }
    }
}

static void on_synced(void *user, uint64_t tag, uint64_t sync_tag, int status,
                      const struct sti_err *err)
{
    struct records_reader *reader = user;
    (void)tag, (void)sync_tag;

    if (status != STI_OK) {
        records_reader_fail(reader, err);
    } else if (reader->phase == RECORDS_READING) {
        records_queue_sync(reader);
    }
}

static void on_followed(void *user, uint64_t tag, int32_t partition,
                        const struct sti_record *record, int32_t leader_epoch)
{
    struct records_reader *reader = user;
    (void)tag;

    if (reader->phase == RECORDS_SURVEYING) {
        survey_note(reader, partition, NULL);
    } else if (reader->phase == RECORDS_READING &&
               cursor_grow(reader, index_of(reader, partition) + 1)) {
        records_queue_record(reader, partition, record, leader_epoch);
    }

    if (must_pause(reader)) {
        reader->gateway->pause(reader->client);
    }
}

static void on_advanced(void *user, uint64_t tag, int32_t partition, int64_t offset,
                        int32_t leader_epoch, bool is_skipped)
{
    struct records_reader *reader = user;
    const struct sti_gateway_place to = {offset, leader_epoch, 0};
    int32_t index = index_of(reader, partition);
    (void)tag;

    if (reader->phase == RECORDS_SURVEYING) {
        survey_note(reader, partition, is_skipped ? &to : NULL);
        return;
    }
    if (reader->phase == RECORDS_ENDED || !cursor_grow(reader, index + 1)) {
        return;
    }

    if (reader->phase == RECORDS_STARTING) {
        reader->cursor.places[index] = to;
    } else {
        records_queue_move(reader, partition, to, is_skipped);
    }
}

static const struct sti_gateway_callbacks callbacks = {.struct_size = sizeof callbacks,
                                                       .wake = on_wake,
                                                       .ended = on_ended,
                                                       .subscribed = on_subscribed,
                                                       .unsubscribed = on_unsubscribed,
                                                       .synced = on_synced,
                                                       .followed = on_followed,
                                                       .advanced = on_advanced};

/* ---- callbacks of the request ---------------------------------------------------------------- */

/* Do what is possible without the gateway, and free the memory that an idle reader does not need. */
static void settle(struct records_reader *reader)
{
    if (reader->phase == RECORDS_READING) {
        records_queue_run(reader);
    }

    records_reader_flush(reader);
    if (reader->phase == RECORDS_READING && reader->output->settle != NULL) {
        reader->output->settle(reader);
    }
    free(reader->text.data);
    reader->text = (struct records_text){0};

    if (reader->client != NULL && must_pause(reader)) {
        reader->gateway->pause(reader->client);
    } else if (reader->client != NULL) {
        reader->gateway->resume(reader->client);
    }
}

static void filter_checked(struct records_reader *reader)
{
    const struct sti_serde_decode *call = &reader->check.piece->call;

    if (call->status == STI_E_INVALID_ARGUMENT) {
        records_refuse(reader->request, 400, "filter: %s", call->err.msg);
        records_reader_end(reader);
    } else if (call->status != STI_OK) {
        records_reader_fail(reader, &call->err);
    } else {
        begin(reader);
    }
    records_piece_release(&reader->check);
}

void records_read(const struct sti_http_request *request, int32_t partition)
{
    struct records_reader *reader = sti_xcalloc(1, sizeof *reader);
    struct records_query *query = &reader->query;
    struct sti_err err;

    records_state_of(request)->reader = reader;
    reader->request = reader->check.request = request;
    reader->gateway = sti_gateway_of(&records_plugin_of(request)->gateway);
    STAILQ_INIT(&reader->queue.entries);
    if (!records_query_parse(request, partition, query, &reader->cursor)) {
        reader->phase = RECORDS_ENDED;
        return;
    }

    reader->has_start = reader->cursor.count > 0;
    reader->is_from_beginning = !reader->has_start && query->last == INT64_MAX;
    reader->output = query->is_stream ? &records_events : &records_page;
    reader->output->open(reader);

    int rc = request->open_client(request, &callbacks, reader, &reader->client, &err);
    if (rc == STI_OK && query->filter != NULL) {
        const struct sti_serde_decode input = {.topic = query->topic, .filter = query->filter};
        rc = records_piece_claim(&reader->check, &input, false, &err);
    } else if (rc == STI_OK) {
        begin(reader);
    }

    if (rc != STI_OK) {
        records_reader_fail(reader, &err);
    }
    settle(reader);
}

void records_read_woken(const struct sti_http_request *request)
{
    struct records_reader *reader = reader_of(request);
    if (reader == NULL || reader->phase == RECORDS_ENDED) {
        return;
    }

    if (reader->check.piece != NULL && records_piece_is_done(reader->check.piece)) {
        filter_checked(reader);
    }
    reader->gateway->poll(reader->client);
    settle(reader);
}

void records_read_writable(const struct sti_http_request *request)
{
    struct records_reader *reader = reader_of(request);

    reader->is_blocked = false;
    reader->blocked_ticks = 0;
    settle(reader);
}

void records_read_expired(const struct sti_http_request *request)
{
    struct records_reader *reader = reader_of(request);
    if (reader == NULL || reader->phase == RECORDS_ENDED) {
        return;
    }

    if (reader->phase == RECORDS_SURVEYING) {
        reader->output->gone(reader);
    } else {
        reader->output->expire(reader);
    }
    settle(reader);
}

void records_read_closed(const struct sti_http_request *request)
{
    struct records_reader *reader = reader_of(request);
    if (reader == NULL) {
        return;
    }

    reader->gateway->close(reader->client);
    records_queue_clear(&reader->queue);
    records_piece_release(&reader->check);
    free(reader->cursor.places);
    free(reader->text.data);
    free(reader->warning);
    free(reader->loss);
    free(reader->is_checked);
    free(reader);
}
