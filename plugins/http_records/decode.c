/* decode.c -- has streamit.serde decode and filter pieces of a partition.
 *
 * Streams at the end of a log all get the same records. So a request first looks for a piece with
 * the same bytes and filter that another request still uses, and shares it. A piece lives until its
 * call is done and its last claim has ended; there is no cache beyond that.
 *
 * Locks: plugin->mu > what sti_http_request.wake takes.
 */
#include "reads.h"

enum {
    LINES_BYTES = 256 << 10, /* of one call; the rest of its records needs another piece */
    ALL_BYTES_MAX = 64 << 20 /* of all pieces */
};

static struct records_pieces *bucket_of(struct records_plugin *plugin, uint64_t hash)
{
    return &plugin->pieces[hash % RECORDS_BUCKETS];
}

/* @locks plugin->mu held */
static void charge(struct records_piece *piece, size_t bytes)
{
    piece->charged += bytes;
    piece->plugin->piece_bytes += bytes;
}

/* @locks plugin->mu held */
static void unlist(struct records_piece *piece)
{
    if (piece->is_shared) {
        LIST_REMOVE(piece, in_bucket);
        piece->is_shared = false;
    }
}

/* @locks plugin->mu held */
static void free_if_unused(struct records_piece *piece)
{
    if (!LIST_EMPTY(&piece->claims)) {
        return;
    }

    unlist(piece);
    if (!piece->is_done) {
        __atomic_store_n(&piece->client.cancelled, 1, __ATOMIC_RELAXED);
        return;
    }

    piece->plugin->piece_bytes -= piece->charged;
    free(piece->lines.data);
    free(piece->rows.data);
    free(piece->doubts.data);
    free(piece);
}

/* ---- results; @thread executor --------------------------------------------------------------- */

/* End the row whose record is the last one in `lines`. */
static void row_end(struct records_piece *piece, int64_t offset, bool is_undecided)
{
    if (is_undecided && !piece->lines.has_failed) {
        piece->lines.len -= strlen("}");
        records_put_text(&piece->lines, ",\"undecided\":true}");
    }

    const struct records_row row = {offset, piece->lines.len};
    records_put(&piece->rows, &row, sizeof row);
}

static void on_row(struct sti_serde_decode *call, const struct sti_serde_row *row)
{
    struct records_piece *piece = call->user;

    if (row->line_len < strlen("{}\n")) {
        piece->lines.has_failed = true;
        return;
    }
    records_put(&piece->lines, row->line, row->line_len - strlen("\n"));
    row_end(piece, row->offset, row->is_undecided);
}

/* Give the records as bytes, with the error of the call. */
static void rows_from_bytes(struct records_piece *piece)
{
    struct sti_serde_decode *call = &piece->call;
    struct sti_batch_iter records = {0};
    struct sti_record record;

    int rc = sti_batch_iter_init(&records, call->batches, call->batches_len, 0, NULL);
    while (rc == STI_OK && (rc = sti_batch_iter_next(&records, &record, NULL)) == STI_OK) {
        if (record.offset >= call->from) {
            records_put_record(&piece->lines, call->topic, call->partition, &record, call->err.msg);
            row_end(piece, record.offset, call->filter != NULL);
        }
    }
    sti_batch_iter_fini(&records);

    if (rc == STI_E_END) {
        call->status = STI_OK;
        call->next = call->to;
    }
}

static void on_done(struct sti_serde_decode *call)
{
    struct records_piece *piece = call->user;
    struct records_plugin *plugin = piece->plugin;
    const struct sti_http_request *owner = piece->owner;
    struct records_claim *claim;

    if (call->status == STI_E_MESSAGE_TOO_LARGE) {
        rows_from_bytes(piece);
    }
    if (piece->lines.has_failed || piece->rows.has_failed) {
        call->status = sti_err_set(&call->err, STI_E_NO_MEMORY, "no memory for decoded records");
    }

    pthread_mutex_lock(&plugin->mu);
    piece->is_done = true;
    charge(piece, piece->lines.len + piece->rows.len);
    if (call->status != STI_OK || call->has_refusal) {
        unlist(piece);
    }
    LIST_FOREACH(claim, &piece->claims, in_piece)
    {
        claim->request->wake(claim->request);
    }
    free_if_unused(piece);
    pthread_mutex_unlock(&plugin->mu);

    records_call_end(owner);
}

/* ---- claims ---------------------------------------------------------------------------------- */

static const char *filter_of(const struct sti_serde_decode *input)
{
    return input->filter != NULL ? input->filter : "";
}

static uint64_t hash_of(const struct sti_serde_decode *input)
{
    const char *filter = filter_of(input);
    return sti_crc32c(sti_crc32c(0, filter, strlen(filter)), input->batches, input->batches_len);
}

static bool is_same(const struct sti_serde_decode *a, const struct sti_serde_decode *b)
{
    return a->partition == b->partition && a->from == b->from && a->to == b->to &&
           a->batches_len == b->batches_len && strcmp(a->topic, b->topic) == 0 &&
           strcmp(filter_of(a), filter_of(b)) == 0 &&
           memcmp(a->batches, b->batches, a->batches_len) == 0;
}

/* @locks plugin->mu held */
static void attach(struct records_claim *claim, struct records_piece *piece, bool is_own)
{
    claim->piece = piece;
    claim->is_own = is_own;
    LIST_INSERT_HEAD(&piece->claims, claim, in_piece);
}

/* Claim a piece with the same input. @return false if there is none */
static bool piece_join(struct records_claim *claim, const struct sti_serde_decode *input,
                       uint64_t hash)
{
    struct records_plugin *plugin = records_plugin_of(claim->request);
    struct records_piece *piece;

    pthread_mutex_lock(&plugin->mu);
    LIST_FOREACH(piece, bucket_of(plugin, hash), in_bucket)
    {
        if (piece->hash == hash && is_same(&piece->call, input)) {
            attach(claim, piece, false);
            break;
        }
    }
    pthread_mutex_unlock(&plugin->mu);
    return piece != NULL;
}

/* @return NULL if there is no memory */
static struct records_piece *piece_new(const struct sti_http_request *request,
                                       const struct sti_serde_decode *input)
{
    size_t topic_size = strlen(input->topic) + 1, filter_size = strlen(filter_of(input)) + 1;
    struct records_piece *piece =
        malloc(sizeof *piece + input->batches_len + topic_size + filter_size);
    if (piece == NULL) {
        return NULL;
    }

    char *topic = (char *)piece->bytes + input->batches_len, *filter = topic + topic_size;
    *piece = (struct records_piece){.plugin = records_plugin_of(request),
                                    .owner = request,
                                    .call = {.struct_size = sizeof piece->call,
                                             .flags = STI_SERDE_LINES | STI_SERDE_UNDECIDED,
                                             .request = &piece->client,
                                             .topic = topic,
                                             .filter = input->filter != NULL ? filter : NULL,
                                             .batches = piece->bytes,
                                             .batches_len = input->batches_len,
                                             .from = input->from,
                                             .to = input->to,
                                             .partition = input->partition,
                                             .rows_max = input->rows_max,
                                             .bytes_max = LINES_BYTES,
                                             .visit = on_row,
                                             .visit_condition = records_review_note,
                                             .done = on_done,
                                             .user = piece}};
    if (input->batches_len > 0) {
        memcpy(piece->bytes, input->batches, input->batches_len);
    }
    memcpy(topic, input->topic, topic_size);
    memcpy(filter, filter_of(input), filter_size);
    return piece;
}

int records_piece_claim(struct records_claim *claim, const struct sti_serde_decode *input,
                        bool is_shared, struct sti_err *err)
{
    struct records_plugin *plugin = records_plugin_of(claim->request);
    uint64_t hash = is_shared ? hash_of(input) : 0;
    if (is_shared && piece_join(claim, input, hash)) {
        return STI_OK;
    }

    pthread_mutex_lock(&plugin->mu);
    bool is_crowded = plugin->piece_bytes > ALL_BYTES_MAX;
    pthread_mutex_unlock(&plugin->mu);
    if (is_crowded) {
        return sti_err_set(err, STI_E_THROTTLED, "too many records wait to be decoded: try again");
    }

    struct records_piece *piece = piece_new(claim->request, input);
    if (piece == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for the records to decode");
    }
    records_call_begin(claim->request, &piece->client);

    pthread_mutex_lock(&plugin->mu);
    attach(claim, piece, true);
    charge(piece, sizeof *piece + input->batches_len);
    piece->hash = hash;
    piece->is_shared = is_shared;
    if (is_shared) {
        LIST_INSERT_HEAD(bucket_of(plugin, hash), piece, in_bucket);
    }
    pthread_mutex_unlock(&plugin->mu);

    struct sti_err cause;
    int rc = sti_serde_of(&plugin->serde)->decode(plugin->serde.self, &piece->call, &cause);
    if (rc != STI_OK) {
        piece->call.status = rc;
        piece->call.err = cause;
        on_done(&piece->call);
    }
    return STI_OK;
}

void records_piece_release(struct records_claim *claim)
{
    struct records_piece *piece = claim->piece;
    if (piece == NULL) {
        return;
    }

    struct records_plugin *plugin = piece->plugin;
    pthread_mutex_lock(&plugin->mu);
    LIST_REMOVE(claim, in_piece);
    free_if_unused(piece);
    pthread_mutex_unlock(&plugin->mu);
    claim->piece = NULL;
}

bool records_piece_is_done(struct records_piece *piece)
{
    pthread_mutex_lock(&piece->plugin->mu);
    bool is_done = piece->is_done;
    pthread_mutex_unlock(&piece->plugin->mu);
    return is_done;
}
