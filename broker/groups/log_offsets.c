/* log_offsets.c -- where offsets and times lie in the logs of partitions, which their leaders know.
 *
 *     ask   on the strand of a shard: one question to each node that leads some of the partitions,
 *           over the peer service "cluster", or to this node
 *     here  what this node leads: rows that name a time are looked for as in a request of a client
 *           (requests/list_offsets.c), the others are answered from memory
 */
#include "broker/cluster/cluster.h"
#include "broker/groups/shard.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "lib/base/cursor.h"
#include "streamit/internal/control.pb-c.h"

enum { ANSWER_MS = 2000 };

/* ---- what this node leads ------------------------------------------------------------------ */

/* Rows that this node answers, in one block. */
struct here {
    struct sti_task task;
    struct broker *broker;
    void (*done)(struct here *here); /* on the executor; frees it */
    void *user;
    struct grp_position **rows;
    uint32_t count;
    struct sti_list_offsets list; /* those that name a time */
    struct sti_list_offsets_row *searches, **search_rows;
};

static int on_header(void *arg, const struct sti_batch_header *header)
{
    *(struct sti_batch_header *)arg = *header;
    return 1;
}

/* The header of the batch that holds an offset. @return false: it cannot be read */
static bool header_at(struct brk_partition *part, int64_t offset, struct sti_batch_header *header)
{
    struct sti_storage_partition *store = brk_partition_read_begin(part);
    struct sti_err err;
    bool found = false;
    if (store != NULL) {
        found = sti_storage_of(&part->storage)
                    ->headers(store, offset, offset + 1, on_header, header, &err) == 1;
        brk_partition_read_end(part);
    }
    return found;
}

/* @param found  what a search has found; NULL: the row names no time */
static void row_answer(struct broker *broker, struct grp_position *row,
                       const struct sti_list_offsets_row *found)
{
    struct brk_partition *part;
    struct sti_err err;
    struct sti_batch_header header;
    row->status = found == NULL ? STI_OK : found->status;
    row->time_ms = -1;
    row->last_epoch = -1;
    if (row->status == STI_OK) {
        row->status = brk_lookup(broker, row->topic, row->topic_id, row->partition, &part, &err);
    }
    if (row->status != STI_OK) {
        return;
    }
    struct brk_partition_snapshot snapshot;
    row->status = brk_partition_check_serving(part, -1, &snapshot, &err);
    if (row->status == STI_OK && (!snapshot.readable || !snapshot.high_known)) {
        row->status = STI_E_UNAVAILABLE;
    }
    row->start = snapshot.log_start;
    row->end = snapshot.high_watermark;
    int32_t end_epoch = row->end == snapshot.written_end ? snapshot.last_epoch : -1;
    bool to_end = found != NULL ? found->offset < 0 : row->from.timestamp_ms == STI_OFFSET_LATEST;
    row->offset = row->from.offset >= 0 ? row->from.offset
                  : to_end              ? row->end
                  : found != NULL       ? found->offset
                                        : row->start;
    row->offset = MAX(row->offset, row->start);
    row->offset = MIN(row->offset, row->end);
    if (row->status == STI_OK && row->with_time && row->offset < row->end &&
        header_at(part, row->offset, &header)) {
        row->time_ms = (header.attributes & STI_BATCH_LOG_APPEND_TIME) != 0 ? header.max_timestamp
                                                                            : header.base_timestamp;
    }
    if (row->offset == row->end && end_epoch >= 0) {
        row->last_epoch = end_epoch;
    } else if (row->status == STI_OK && !row->with_time && row->offset > row->start &&
               header_at(part, row->offset - 1, &header)) {
        row->last_epoch = header.leader_epoch;
    }
    brk_partition_unref(part);
}

static bool names_time(const struct grp_position *row)
{
    return row->from.offset < 0 && row->from.timestamp_ms >= 0;
}

static void here_run(struct sti_task *task)
{
    struct here *here = STI_CONTAINER_OF(task, struct here, task);
    const struct sti_list_offsets_row *found = here->searches;
    for (uint32_t i = 0; i < here->count; i++) {
        bool searched = names_time(here->rows[i]);
        row_answer(here->broker, here->rows[i], searched ? found : NULL);
        found += searched;
    }
    here->done(here);
}

static void here_searched(struct sti_list_offsets *list)
{
    struct here *here = list->user;
    here->broker->host->post(here->broker->host->ctx, &here->task);
}

/* Answer `count` rows; the caller fills them before here_start. NULL: no memory */
static struct here *here_new(struct broker *broker, uint32_t count, void (*done)(struct here *here))
{
    size_t search = sizeof(struct sti_list_offsets_row) + 2 * sizeof(void *);
    struct here *here = calloc(1, sizeof *here + count * search);
    if (here != NULL) {
        here->task.run = here_run;
        here->broker = broker;
        here->done = done;
        here->count = count;
        here->searches = (struct sti_list_offsets_row *)(void *)(here + 1);
        here->search_rows = (struct sti_list_offsets_row **)(void *)(here->searches + count);
        here->rows = (struct grp_position **)(void *)(here->search_rows + count);
    }
    return here;
}

static void here_start(struct here *here)
{
    struct sti_err err;
    uint32_t searches = 0;
    for (uint32_t i = 0; i < here->count; i++) {
        const struct grp_position *row = here->rows[i];
        if (names_time(row)) {
            struct sti_list_offsets_row *search = &here->searches[searches];
            *search = (struct sti_list_offsets_row){.struct_size = sizeof *search,
                                                    .partition = row->partition,
                                                    .topic = row->topic,
                                                    .timestamp_ms = row->from.timestamp_ms,
                                                    .status = STI_E_UNAVAILABLE};
            memcpy(search->topic_id, row->topic_id, sizeof search->topic_id);
            here->search_rows[searches++] = search;
        }
    }
    here->list = (struct sti_list_offsets){.struct_size = sizeof here->list,
                                           .row_count = searches,
                                           .request = &brk_internal_request,
                                           .rows = here->search_rows,
                                           .done = here_searched,
                                           .user = here};
    if (searches == 0 || brk_list_offsets(here->broker, &here->list, &err) != STI_OK) {
        here_searched(&here->list);
    }
}

/* ---- for another node ---------------------------------------------------------------------- */

/* Its question, with the image that has the names of the topics. */
struct asked {
    struct sti_peer_incoming *incoming;
    const struct cat_image *image;
    struct grp_position rows[];
};

static void asked_done(struct here *here)
{
    struct asked *asked = here->user;
    struct broker *broker = here->broker;
    Streamit__Internal__PositionsAnswer m = STREAMIT__INTERNAL__POSITIONS_ANSWER__INIT;
    m.rows = cat_alloc_rows(here->count, sizeof **m.rows);
    m.n_rows = m.rows == NULL ? 0 : here->count; /* without memory it is a wrong answer */
    for (uint32_t i = 0; i < m.n_rows; i++) {
        const struct grp_position *row = here->rows[i];
        streamit__internal__position__init(m.rows[i]);
        m.rows[i]->status = row->status;
        m.rows[i]->start = row->start;
        m.rows[i]->end = row->end;
        m.rows[i]->offset = row->offset;
        m.rows[i]->time_ms = row->time_ms;
        m.rows[i]->epoch = (uint32_t)row->last_epoch + 1u;
    }
    brk_peer_reply(broker, asked->incoming, &m.base);
    free(m.rows);
    cat_unref(asked->image);
    free(asked);
    free(here);
    brk_pending_end(&broker->groups->pending);
}

void brk_groups_serve_log_offsets(struct broker *broker, struct sti_peer_incoming *incoming)
{
    size_t len;
    uint8_t *data = slices_join(incoming->request, incoming->request_count, &len);
    Streamit__Internal__PositionsRequest *request =
        data == NULL ? NULL : streamit__internal__positions_request__unpack(NULL, len, data);
    size_t count = request == NULL ? 0 : request->n_rows;
    struct asked *asked = calloc(1, sizeof *asked + count * sizeof *asked->rows);
    struct here *here = here_new(broker, (uint32_t)count, asked_done);
    free(data);
    if (request == NULL || asked == NULL || here == NULL) {
        free(asked);
        free(here);
        streamit__internal__positions_request__free_unpacked(request, NULL);
        sti_peer_of(&broker->cluster->peer)->respond(incoming, STI_E_UNAVAILABLE, NULL, NULL, 0);
        return;
    }
    asked->incoming = incoming;
    asked->image = cat_get(broker->catalog);
    for (size_t i = 0; i < count; i++) {
        const Streamit__Internal__PositionOf *from = request->rows[i];
        struct grp_position *row = &asked->rows[i];
        const struct cat_topic *topic =
            from->topic_id.len == 16 ? cat_find_id(asked->image, from->topic_id.data) : NULL;
        *row = (struct grp_position){
            .topic = topic == NULL ? "" : topic->name,
            .partition = from->partition,
            .with_time = from->with_time,
            .from = {.timestamp_ms = from->timestamp_ms, .offset = from->offset}};
        if (topic != NULL) {
            memcpy(row->topic_id, topic->id, sizeof row->topic_id);
        }
        here->rows[i] = row;
    }
    streamit__internal__positions_request__free_unpacked(request, NULL);
    here->user = asked;
    brk_pending_add(&broker->groups->pending, 1);
    here_start(here);
}

/* ---- asking -------------------------------------------------------------------------------- */

/* A request to one node. */
struct question {
    struct sti_peer_call call;
    struct grp_offset_query *ask;
    uint32_t count;
    struct grp_position *rows[];
};

/* A question has ended: the last one continues on the strand. */
static void ask_step(struct grp_offset_query *ask)
{
    const struct sti_host *host = ask->shard->broker->host;
    if (atomic_fetch_sub(&ask->open, 1) == 1) {
        host->strand_post(host->ctx, &ask->shard->strand, &ask->task);
    }
}

static void ask_run(struct sti_task *task)
{
    struct grp_offset_query *ask = STI_CONTAINER_OF(task, struct grp_offset_query, task);
    struct grp_shard *shard = ask->shard;
    shard->asks--;
    ask->done(ask);
    grp_journal(shard);
    grp_shard_check_end(shard);
}

static void ask_here_done(struct here *here)
{
    struct grp_offset_query *ask = here->user;
    free(here);
    ask_step(ask);
}

static void question_done(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct question *q = STI_CONTAINER_OF(call, struct question, call);
    struct grp_offset_query *ask = q->ask;
    size_t len;
    (void)err;
    uint8_t *data =
        status != STI_OK ? NULL : slices_join(call->response, call->response_count, &len);
    Streamit__Internal__PositionsAnswer *answer =
        data == NULL ? NULL : streamit__internal__positions_answer__unpack(NULL, len, data);
    for (uint32_t i = 0; answer != NULL && answer->n_rows == q->count && i < q->count; i++) {
        const Streamit__Internal__Position *from = answer->rows[i];
        q->rows[i]->status = from->status;
        q->rows[i]->start = from->start;
        q->rows[i]->end = from->end;
        q->rows[i]->offset = from->offset;
        q->rows[i]->time_ms = from->time_ms;
        q->rows[i]->last_epoch = (int32_t)(from->epoch - 1u);
    }
    streamit__internal__positions_answer__free_unpacked(answer, NULL);
    free(data);
    free(q);
    ask_step(ask);
}

/* Send a question to another node. @return false: its rows keep their status, UNAVAILABLE */
static bool question_send(struct question *q, int32_t node)
{
    Streamit__Internal__PositionsRequest m = STREAMIT__INTERNAL__POSITIONS_REQUEST__INIT;
    m.rows = cat_alloc_rows(q->count, sizeof **m.rows);
    m.n_rows = q->count;
    for (uint32_t i = 0; m.rows != NULL && i < q->count; i++) {
        streamit__internal__position_of__init(m.rows[i]);
        m.rows[i]->topic_id =
            (ProtobufCBinaryData){.len = sizeof q->rows[i]->topic_id, .data = q->rows[i]->topic_id};
        m.rows[i]->partition = q->rows[i]->partition;
        m.rows[i]->timestamp_ms = q->rows[i]->from.timestamp_ms;
        m.rows[i]->offset = q->rows[i]->from.offset;
        m.rows[i]->with_time = q->rows[i]->with_time;
    }
    size_t len = m.rows == NULL ? 0 : streamit__internal__positions_request__get_packed_size(&m);
    uint8_t *data = m.rows == NULL ? NULL : malloc(len + 1);
    bool sent = false;
    if (data != NULL) {
        (void)streamit__internal__positions_request__pack(&m, data);
        struct sti_slice slice = sti_slice_borrow(data, len); /* copied by the call */
        q->call = (struct sti_peer_call){.struct_size = sizeof q->call,
                                         .timeout_ms = ANSWER_MS,
                                         .service = BRK_CLUSTER_SERVICE,
                                         .method = "positions",
                                         .request = &slice,
                                         .request_count = 1,
                                         .done = question_done};
        sent = brk_controller_call(q->ask->shard->broker, node, &q->call) == STI_OK;
    }
    free(data);
    free(m.rows);
    return sent;
}

struct grp_offset_query *grp_offset_query_new(struct grp_shard *shard, size_t rows, size_t text_len,
                                              void (*done)(struct grp_offset_query *ask))
{
    struct grp_offset_query *ask = calloc(1, sizeof *ask + rows * sizeof *ask->rows + text_len);
    if (ask != NULL) {
        ask->task.run = ask_run;
        ask->shard = shard;
        ask->generation = shard->generation;
        ask->done = done;
        ask->text = (char *)(ask->rows + rows);
        atomic_init(&ask->open, 1);
    }
    return ask;
}

const char *grp_offset_query_text(struct grp_offset_query *ask, const char *text)
{
    size_t len = strlen(text) + 1;
    char *copy = memcpy(ask->text, text, len);
    ask->text += len;
    return copy;
}

struct grp_position *grp_offset_query_add(struct grp_offset_query *ask, const char *topic,
                                          const uint8_t topic_id[16], int32_t partition,
                                          struct sti_group_start from)
{
    struct grp_position *row = &ask->rows[ask->count++];
    *row = (struct grp_position){.topic = topic, .partition = partition, .from = from};
    memcpy(row->topic_id, topic_id, sizeof row->topic_id);
    return row;
}

/* Ask a node for all of its rows. @param leaders  of each row; those that were asked become -1 */
static void ask_node(struct grp_offset_query *ask, int32_t *leaders, int32_t node)
{
    struct broker *broker = ask->shard->broker;
    uint32_t count = 0;
    for (uint32_t i = 0; i < ask->count; i++) {
        count += leaders[i] == node;
    }
    bool self = node == broker->host->node->node_id;
    struct here *here = self ? here_new(broker, count, ask_here_done) : NULL;
    struct question *q = self ? NULL : calloc(1, sizeof *q + count * sizeof q->rows[0]);
    struct grp_position **rows = here != NULL ? here->rows : q != NULL ? q->rows : NULL;
    for (uint32_t i = 0, at = 0; i < ask->count; i++) {
        if (leaders[i] == node) {
            leaders[i] = -1;
            if (rows != NULL) {
                rows[at++] = &ask->rows[i];
            }
        }
    }
    if (here != NULL) {
        here->user = ask;
        atomic_fetch_add(&ask->open, 1);
        here_start(here);
    } else if (q != NULL) {
        q->ask = ask;
        q->count = count;
        atomic_fetch_add(&ask->open, 1);
        if (!question_send(q, node)) {
            free(q);
            atomic_fetch_sub(&ask->open, 1); /* never the last: the sender has one */
        }
    }
}

void grp_offset_query_send(struct grp_offset_query *ask)
{
    int32_t *leaders = calloc(ask->count + 1u, sizeof *leaders);
    const struct cat_image *image = cat_get(ask->shard->broker->catalog);
    for (uint32_t i = 0; i < ask->count; i++) {
        struct grp_position *row = &ask->rows[i];
        const struct cat_topic *topic = cat_find_id(image, row->topic_id);
        bool there = topic != NULL && row->partition < topic->partition_count;
        row->status = there ? STI_E_UNAVAILABLE : STI_E_UNKNOWN_TOPIC;
        row->start = row->end = row->offset = row->time_ms = row->last_epoch = -1;
        if (leaders != NULL) {
            leaders[i] = there ? topic->partitions[row->partition].leader : -1;
        }
    }
    cat_unref(image);
    ask->shard->asks++;
    for (uint32_t i = 0; leaders != NULL && i < ask->count; i++) {
        if (leaders[i] >= 0) {
            ask_node(ask, leaders, leaders[i]);
        }
    }
    free(leaders);
    ask_step(ask);
}
