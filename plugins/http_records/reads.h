/* reads.h -- what the files for GET share.
 *
 *     query.c -> reader.c -> queue.c -> page.c: one response
 *                               |   '-> events.c: a stream of server-sent events
 *                           decode.c
 *
 * A reader follows the partitions through its own client of the gateway, and gives each record to
 * its output. Its cursor moves only when the output has taken a record, so whatever is dropped on
 * the way is read again. Everything runs in the callbacks of the request, except for decode.c.
 */
#ifndef STREAMIT_HTTP_RECORDS_READS_H
#define STREAMIT_HTTP_RECORDS_READS_H

#include "records.h"

#define RECORDS_EVENTS "text/event-stream"

/* ---- cursor.c ---- */

enum { RECORDS_PARTITIONS_MAX = 1024 }; /* of a cursor, which must fit a header */

#define RECORDS_CURSOR_LEN_MAX(count) (64 + 16 * (size_t)(count))

/* Where a read continues. */
struct records_cursor {
    uint8_t topic_id[16];
    int32_t count;                    /* of places; 0: there is no cursor */
    int32_t first;                    /* the partition whose turn is next */
    struct sti_gateway_place *places; /* owned */
};

/* Add the text of a cursor, which needs no escapes in a URL or in JSON. */
void records_put_cursor(struct records_text *out, const struct records_cursor *cursor,
                        const char *topic);
/* @return false unless the text is a cursor of a topic with this name; *out is then all zero */
bool records_cursor_parse(struct records_span text, const char *topic, struct records_cursor *out);

/* ---- query.c ---- */

/* What a GET asks for. Its texts belong to the request. */
struct records_query {
    const char *topic;
    int32_t partition; /* or STI_PARTITION_ALL */
    bool is_stream, decodes;
    const char *filter; /* or NULL */
    int64_t limit, wait_ms;

    /* The start, unless there is a cursor: see struct sti_gateway_start. */
    int64_t offset, last; /* the beginning is STI_FROM_END and INT64_MAX */
    const char *since;
};

/* @param cursor  out: all zero if the request has none; the caller frees it, also after an error
 * @return false after responding with the error */
bool records_query_parse(const struct sti_http_request *request, int32_t partition,
                         struct records_query *query, struct records_cursor *cursor);

/* ---- decode.c ---- */

struct records_row {
    int64_t offset;
    size_t end; /* of its line in `lines` */
};

/* Records of one partition, which one call of streamit.serde decodes and filters. */
struct records_piece {
    /* The results. They are constant once records_piece_is_done has returned true. */
    struct sti_serde_decode call;
    struct records_text lines, rows; /* the latter is an array of struct records_row */
    uint64_t met;                    /* see struct records_review */
    struct records_text doubts; /* for each, the index of a condition in one byte, and a string */

    /* The rest belongs to decode.c. @locks plugin->mu */
    LIST_ENTRY(records_piece) in_bucket;
    LIST_HEAD(, records_claim) claims;
    struct records_plugin *plugin;
    const struct sti_http_request *owner; /* held until the call is done */
    struct sti_request client;
    uint64_t hash;
    size_t charged;
    bool is_shared, is_done;
    uint8_t bytes[]; /* the batch, the topic and the filter */
};

/* A request's use of a piece. Set `request`, and leave the rest zero. */
struct records_claim {
    const struct sti_http_request *request; /* it is woken when the piece is done */
    struct records_piece *piece;
    bool is_own; /* the piece is decoded with this request's rights and quota */
    LIST_ENTRY(records_claim) in_piece;
};

/* Get a piece for an input, which is copied. Only inside a callback of the request.
 * @param input      its topic, partition, filter, batches, from, to and rows_max are read
 * @param is_shared  the client may read all schemas of these records, so any equal piece will do
 * @return STI_OK; STI_E_THROTTLED, STI_E_NO_MEMORY, or an error of sti_serde.decode */
[[nodiscard]] int records_piece_claim(struct records_claim *claim,
                                      const struct sti_serde_decode *input, bool is_shared,
                                      struct sti_err *err);
/* End a claim, if it has a piece. */
void records_piece_release(struct records_claim *claim);
bool records_piece_is_done(struct records_piece *piece);

/* ---- review.c ---- */

/* What a read has learned about the conditions of its filter. It starts zeroed. */
struct records_review {
    uint64_t met;     /* a bit for each condition that some record could meet */
    uint64_t doubted; /* the bit of the one that `warning` is about */
    char warning[320];
};

/* The `visit_condition` of a piece. */
void records_review_note(struct sti_serde_decode *call, uint32_t index, const char *warning);
void records_review_add(struct records_review *review, const struct records_piece *piece);
/* @return why no record so far could meet a condition; or NULL */
const char *records_review_warning(const struct records_review *review);

/* ---- reader.c and queue.c ---- */

struct records_reader;

/* Where a reader's records go. A function that responds calls records_reader_end. */
struct records_output {
    /* The request is accepted, and nothing is read yet. */
    void (*open)(struct records_reader *reader);
    /* Optional. The cursor is valid from now on. */
    void (*start)(struct records_reader *reader);
    /* These two surround a record that is added to reader->text. The second one must call
     * records_reader_take with `after`, unless it takes the record back, and responds or rests. */
    void (*begin_record)(struct records_reader *reader);
    void (*end_record)(struct records_reader *reader, int32_t partition,
                       struct sti_gateway_place after);
    /* Optional. reader->warning was set. */
    void (*warn)(struct records_reader *reader);
    /* Optional. Records are gone, and the cursor is about to pass them. */
    void (*meet_gap)(struct records_reader *reader);
    /* Report that, and end. */
    void (*gone)(struct records_reader *reader);
    void (*fail)(struct records_reader *reader, const struct sti_err *err);
    /* Optional. A callback of the request is about to end. */
    void (*settle)(struct records_reader *reader);
    void (*expire)(struct records_reader *reader);
};

extern const struct records_output records_page, records_events;

enum records_phase {
    RECORDS_CHECKING, /* streamit.serde checks the filter */
    RECORDS_PROBING,  /* the gateway checks the right and the topic, before an error reveals it */
    RECORDS_STARTING, /* the gateway looks up the first offsets */
    RECORDS_READING,
    RECORDS_SURVEYING, /* records are gone, and the other partitions may have lost some too */
    RECORDS_ENDED
};

enum { RECORDS_RIGHTS_MAX = 4 };

/* The records that wait for streamit.serde, and all that follows them. */
struct records_queue {
    STAILQ_HEAD(, records_entry) entries;
    uint32_t count;
    size_t bytes;

    /* The records for the next piece. They have one partition and one epoch. */
    struct sti_batch_builder *builder; /* NULL: there are none */
    int32_t partition, leader_epoch;
    int64_t from, to;
    bool is_shared;

    /* The last answers of sti_serde.may_read. */
    struct records_right {
        struct sti_schema_id id;
        bool is_granted;
        uint64_t until_us;
    } rights[RECORDS_RIGHTS_MAX];
    uint32_t next_right;
};

struct records_reader {
    const struct sti_http_request *request;
    const struct records_output *output;
    const struct sti_gateway *gateway;
    struct sti_gateway_client *client;
    struct records_query query;
    enum records_phase phase;
    struct records_cursor cursor; /* a read of one partition has only that place */
    struct records_queue queue;
    struct records_claim check; /* of the filter */
    struct records_review review;
    struct records_text text; /* for the listener; it is empty between callbacks */

    bool is_from_beginning;
    bool has_start;  /* the cursor has all first offsets */
    bool has_moved;  /* the cursor has passed an offset; a stream clears this when it sends it */
    bool is_synced;  /* the cursor has passed all that was committed when the request arrived */
    bool is_blocked; /* the listener takes no more now */
    bool is_resting; /* it has no subscription, because a quota or a limit has refused a record */
    char *warning;   /* about the filter; NULL: none */

    /* While it surveys. */
    char *loss;       /* the message */
    bool *is_checked; /* by place */
    int32_t unchecked_count;

    /* page.c */
    int64_t count;
    size_t sent_len, record_pos; /* of the response before `text`, and of the last record in it */
    bool is_due;                 /* wait_ms has passed, or a record has come */
    bool is_at_end;

    /* events.c */
    bool is_streaming;
    uint32_t silent_ticks, blocked_ticks;
    size_t refused_len; /* 0, or that of the record for which the listener had no memory */
};

static inline bool records_is_of_topic(const struct records_reader *reader)
{
    return reader->query.partition == STI_PARTITION_ALL;
}

/* True if the request waits for new records, so that many others may read the same ones. */
static inline bool records_is_live(const struct records_query *query)
{
    return query->is_stream || query->wait_ms > 0;
}

/* Move the cursor, because all before `to` is dealt with. */
void records_reader_move(struct records_reader *reader, int32_t partition,
                         struct sti_gateway_place to);
/* The same for a record that was added to reader->text, which may be flushed now. */
void records_reader_take(struct records_reader *reader, int32_t partition,
                         struct sti_gateway_place after);
/* As records_reader_move, but the records before `to` were deleted before they were read. */
void records_reader_skip(struct records_reader *reader, int32_t partition,
                         struct sti_gateway_place to);
/* Drop all that is not delivered, and read it again from the cursor. */
void records_reader_rewind(struct records_reader *reader);
/* The same, but read nothing until the next records_reader_rewind. */
void records_reader_rest(struct records_reader *reader);
/* Pass reader->text to the listener. */
void records_reader_flush(struct records_reader *reader);
/* Add the member `cursor` or `next_offset`. */
void records_reader_put_place(struct records_reader *reader);
/* Add the object that describes the records that are gone. */
void records_reader_put_loss(struct records_reader *reader);
void records_reader_fail(struct records_reader *reader, const struct sti_err *err);
/* Stop reading, because the request has its response. */
void records_reader_end(struct records_reader *reader);

/* These take the events of the subscription, and pass them on in their order. */
void records_queue_record(struct records_reader *reader, int32_t partition,
                          const struct sti_record *record, int32_t leader_epoch);
void records_queue_move(struct records_reader *reader, int32_t partition,
                        struct sti_gateway_place to, bool is_skipped);
void records_queue_sync(struct records_reader *reader);
/* Send the collected records to streamit.serde, and pass on what is decoded. */
void records_queue_run(struct records_reader *reader);
bool records_queue_is_full(const struct records_queue *queue);
void records_queue_clear(struct records_queue *queue);

#endif /* STREAMIT_HTTP_RECORDS_READS_H */
