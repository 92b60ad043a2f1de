/* decode.c -- has streamit.serde filter and decode the records of a slot.
 *
 * The gateway offers single records, and streamit.serde takes batches, so they are put into a batch
 * again. Without a filter, records that name no schema take the short way into the parcel.
 */
#include "forwarder.h"
#include "streamit/schema_verdict.h"

/* ---- calls ---------------------------------------------------------------------------------- */

static void calls_count(struct hook_forwarder *fwd, bool begins)
{
    pthread_mutex_lock(&fwd->mu);
    fwd->call_count = begins ? fwd->call_count + 1 : fwd->call_count - 1;
    pthread_cond_broadcast(&fwd->call_ended);
    pthread_mutex_unlock(&fwd->mu);
}

static void calls_await(struct hook_forwarder *fwd)
{
    pthread_mutex_lock(&fwd->mu);
    while (fwd->call_count > 0) {
        pthread_cond_wait(&fwd->call_ended, &fwd->mu);
    }
    pthread_mutex_unlock(&fwd->mu);
}

static struct sti_request request_of(const struct hook_forwarder *fwd)
{
    return (struct sti_request){.struct_size = sizeof(struct sti_request),
                                .principal = fwd->principal,
                                .client_id = "",
                                .peer = "",
                                .listener = fwd->sink.host->instance,
                                .trace_id = "",
                                .received_us = sti_now_us(fwd->sink.host)};
}

static int call_begin(struct hook_forwarder *fwd, struct sti_serde_decode *call,
                      struct sti_err *err)
{
    calls_count(fwd, true);
    int rc = sti_serde_of(&fwd->serde)->decode(fwd->serde.self, call, err);
    if (rc != STI_OK) {
        calls_count(fwd, false);
    }
    return rc;
}

static void on_checked(struct sti_serde_decode *call)
{
    calls_count(call->user, false);
}

int hook_decode_start(struct hook_forwarder *fwd, struct sti_err *err)
{
    const struct sti_host *host = fwd->sink.host;

    (void)snprintf(fwd->principal, sizeof fwd->principal, "Plugin:%s", host->instance);
    if (host->bind(host->ctx, STI_SERDE_ID, NULL, STI_SERDE_MAJOR, STI_SERDE_MINOR, &fwd->serde,
                   NULL) != STI_OK) {
        fwd->serde.vtable = NULL;
    }
    if (fwd->conf->filter == NULL) {
        return STI_OK;
    }
    if (fwd->serde.vtable == NULL) {
        return sti_err_set(err, STI_E_CONFIG, "filter: it needs the plugin serde; install that");
    }

    /* If the decoder is away now, the first records find a mistake, and wait. */
    const struct sti_request request = request_of(fwd);
    struct sti_serde_decode call = {.struct_size = sizeof call,
                                    .request = &request,
                                    .topic = "",
                                    .filter = fwd->conf->filter,
                                    .done = on_checked,
                                    .user = fwd};
    (void)call_begin(fwd, &call, NULL);
    calls_await(fwd);
    if (call.status == STI_E_INVALID_ARGUMENT) {
        return sti_err_set(err, STI_E_CONFIG, "filter: %s", call.err.msg);
    }
    return STI_OK;
}

void hook_decode_stop(struct hook_forwarder *fwd)
{
    for (size_t i = 0; i < fwd->slot_count; i++) {
        __atomic_store_n(&fwd->slots[i].request.cancelled, 1, __ATOMIC_RELAXED);
    }
    calls_await(fwd);
}

/* ---- gathering ------------------------------------------------------------------------------ */

bool hook_decode_is_needed(const struct hook_slot *slot, const struct sti_record *record)
{
    const struct hook_conf *conf = slot->fwd->conf;

    if (slot->encoded != NULL || conf->filter != NULL) {
        return true;
    }
    if (!conf->decodes || slot->fwd->serde.vtable == NULL) {
        return false;
    }
    return sti_schema_is_possible(record, false) ||
           (conf->batch == HOOK_BATCH_NONE && sti_schema_is_possible(record, true));
}

bool hook_decode_keep(struct hook_slot *slot, const struct sti_record *record)
{
    size_t len = (size_t)record->key_len + record->value_len + record->headers_len;
    size_t encoded_len = slot->encoded != NULL ? sti_batch_builder_len(slot->encoded) : 0;
    size_t held = slot->parcel.text.len + encoded_len, encoded_max = slot->fwd->encoded_bytes_max;

    if ((held > 0 && held + len > (size_t)slot->fwd->conf->batch_bytes_max) ||
        (encoded_len > 0 && encoded_max > 0 && encoded_len + len > encoded_max)) {
        return false;
    }

    if (slot->encoded == NULL) {
        if (sti_batch_builder_new(&slot->encoded, STI_CODEC_NONE, 0, NULL) != STI_OK) {
            sti_xalloc_fail();
        }
        sti_batch_builder_rewrite(slot->encoded,
                                  &(struct sti_batch_header){.base_offset = record->offset,
                                                             .last_offset_delta = INT32_MAX,
                                                             .base_timestamp = record->timestamp,
                                                             .producer_id = -1,
                                                             .producer_epoch = -1,
                                                             .base_sequence = -1,
                                                             .total_len = STI_BATCH_HEADER_LEN});
    }
    slot->parcel.lacks_memory |= sti_batch_builder_keep(slot->encoded, record, NULL) != STI_OK;
    return !slot->parcel.lacks_memory;
}

/* ---- results; on the executor --------------------------------------------------------------- */

/* True if the cause is not the record, so that it waits instead of being refused. */
static bool must_wait(const struct sti_serde_part *part)
{
    return part->status == STI_E_PERMISSION_DENIED || part->status == STI_E_PRECONDITION;
}

/* The key or value that keeps a record from being sent, or NULL. Raw bytes are sent unchanged. So is
 * a key that cannot be decoded, and a value on a node without a registry. */
static const struct sti_serde_part *culprit_of(const struct hook_conf *conf,
                                               const struct sti_serde_row *row)
{
    if (row->is_undecided) {
        bool is_key = row->value.status == STI_OK && row->key.status != STI_OK;
        return is_key ? &row->key : &row->value;
    }
    if (!conf->decodes) {
        return NULL;
    }
    if (must_wait(&row->key) && conf->batch == HOOK_BATCH_NONE) {
        return &row->key;
    }

    const struct sti_serde_part *value = &row->value;
    bool is_raw =
        value->status == STI_E_NOT_FOUND && value->schema_id == 0 && value->guid[0] == '\0';
    return value->status == STI_OK || value->status == STI_E_UNSUPPORTED || is_raw ? NULL : value;
}

/* @return false if the parcel ends before this row */
static bool row_add(struct hook_slot *slot, const struct sti_serde_row *row)
{
    const struct hook_conf *conf = slot->fwd->conf;
    const struct sti_serde_part *key = &row->key, *value = &row->value;
    const struct sti_serde_part *culprit = culprit_of(conf, row);

    if (culprit != NULL && must_wait(culprit)) {
        (void)sti_err_set(&slot->decode_err, culprit->status, "%s%s", culprit->error,
                          culprit->status == STI_E_PRECONDITION
                              ? ", or set decode = false to send the bytes"
                              : "");
        return false;
    }
    if (culprit != NULL && row->is_undecided) {
        bool is_either = culprit->status == STI_OK && key->data != NULL;
        (void)snprintf(slot->parcel.flaw, sizeof slot->parcel.flaw,
                       "the filter cannot read its %s%s: %s", is_either ? "key or " : "",
                       culprit == key ? "key" : "value",
                       culprit->status == STI_OK ? "it is not JSON" : culprit->error);
        return false;
    }
    if (culprit != NULL) {
        (void)snprintf(
            slot->parcel.flaw, sizeof slot->parcel.flaw,
            "its value cannot be decoded (if the values have no schema, set decode = false): %s",
            culprit->error);
        return false;
    }

    bool has_key_json = conf->decodes && key->json != NULL;
    bool has_json = conf->decodes && value->json != NULL;
    const struct sti_record record = {.offset = row->offset,
                                      .timestamp = row->timestamp,
                                      .key = has_key_json ? (const uint8_t *)key->json : key->data,
                                      .key_len = has_key_json ? key->json_len : key->data_len,
                                      .value =
                                          has_json ? (const uint8_t *)value->json : value->data,
                                      .value_len = has_json ? value->json_len : value->data_len,
                                      .headers = row->headers,
                                      .headers_len = row->headers_len};
    return hook_parcel_has_room(&slot->parcel, record.value_len) &&
           hook_parcel_add(&slot->parcel, &record, has_json);
}

static void on_row(struct sti_serde_decode *call, const struct sti_serde_row *row)
{
    struct hook_slot *slot = call->user;

    if (!slot->is_cut && !row_add(slot, row)) {
        slot->is_cut = true;
        slot->next = row->offset;
    }
}

static void on_condition(struct sti_serde_decode *call, uint32_t index, const char *warning)
{
    struct hook_slot *slot = call->user;
    uint64_t bit = index < 64 ? UINT64_C(1) << index : 0;

    if (warning == NULL) {
        slot->fwd->met_conditions |= bit;
    } else if ((bit & ~slot->fwd->met_conditions) != 0) {
        (void)snprintf(slot->warning, sizeof slot->warning, "%s", warning);
        slot->warning_bit = bit;
    }
}

static void on_done(struct sti_serde_decode *call)
{
    struct hook_slot *slot = call->user;
    struct hook_forwarder *fwd = slot->fwd;

    slot->stage = HOOK_DECODED;
    sti_sink_wake(fwd);
    calls_count(fwd, false);
}

/* ---- on the strand -------------------------------------------------------------------------- */

static void result_take(struct hook_slot *slot)
{
    struct hook_forwarder *fwd = slot->fwd;
    const struct sti_serde_decode *call = &slot->call;

    if (call->status == STI_E_MESSAGE_TOO_LARGE && sti_batch_builder_count(slot->encoded) == 1) {
        (void)snprintf(slot->parcel.flaw, sizeof slot->parcel.flaw, "%.199s", call->err.msg);
        slot->next = slot->last;
        slot->is_cut = true;
    } else if (call->status == STI_E_MESSAGE_TOO_LARGE) {
        fwd->encoded_bytes_max = call->batches_len / 2;
        slot->is_cut = true;
    } else if (call->status != STI_OK) {
        slot->decode_err = call->err;
    } else if (!slot->is_cut) {
        slot->next = call->next;
    }

    if (slot->warning_bit != 0) {
        memcpy(fwd->warning, slot->warning, sizeof fwd->warning);
        fwd->warning_bit = slot->warning_bit;
    }
}

bool hook_decode_continue(struct hook_slot *slot)
{
    struct hook_forwarder *fwd = slot->fwd;
    struct sti_serde_decode *call = &slot->call;

    if (slot->stage == HOOK_DECODED) {
        result_take(slot);
    }
    if (slot->encoded == NULL || slot->is_cut || slot->next > slot->last ||
        slot->decode_err.code != STI_OK || slot->parcel.lacks_memory) {
        return false;
    }

    slot->request = request_of(fwd);
    *call = (struct sti_serde_decode){.struct_size = sizeof *call,
                                      .flags = STI_SERDE_PARTS | STI_SERDE_UNDECIDED |
                                               STI_SERDE_NOT_JSON |
                                               (fwd->conf->decodes ? STI_SERDE_CERTAIN : 0),
                                      .request = &slot->request,
                                      .topic = slot->parcel.topic,
                                      .filter = fwd->conf->filter,
                                      .from = slot->next,
                                      .to = slot->last + 1,
                                      .partition = slot->parcel.partition,
                                      .rows_max = slot->parcel.records_max,
                                      .bytes_max = 4 * (uint32_t)fwd->conf->batch_bytes_max,
                                      .visit = on_row,
                                      .visit_condition = on_condition,
                                      .done = on_done,
                                      .user = slot};
    if (sti_batch_builder_finish(slot->encoded, &call->batches, &call->batches_len,
                                 &slot->decode_err) != STI_OK) {
        return false;
    }

    struct sti_err err;
    slot->stage = HOOK_DECODING;
    if (call_begin(fwd, call, &err) != STI_OK) {
        slot->decode_err = err;
        return false;
    }
    return true;
}

void hook_decode_report(struct hook_forwarder *fwd)
{
    const struct sti_host *host = fwd->sink.host;
    bool is_doubtful = (fwd->warning_bit & ~fwd->met_conditions) != 0;
    char detail[2 * HOOK_REASON_SIZE] = "";

    if (is_doubtful) {
        (void)snprintf(detail, sizeof detail, "check the option filter of %.100s: %s",
                       host->instance, fwd->warning);
    }
    host->health(host->ctx, "forwarder_filter", is_doubtful ? STI_HEALTH_ADVICE : STI_HEALTH_OK,
                 detail);
}
