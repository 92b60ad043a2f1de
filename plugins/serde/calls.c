/* calls.c -- the course of a call.
 *
 * A turn sends the rest of the input to the worker, which ends it after a slice of time. The call
 * is over when a turn has advanced, unless the worker has stopped at a schema that the registry
 * does not have ready. The call then pauses, without its turn, and asks again.
 *
 * If the input crashes the worker, the next turn is careful: the worker announces each record
 * before it begins. After a second crash the last one is guilty, and the third turn leaves it as
 * bytes. Other clients have their turns in between.
 */
#include <stdlib.h>

#include "lib/base/xalloc.h"
#include "lib/limits/resource_pool.h"
#include "service.h"
#include "streamit/broker.h"
#include "streamit/minmax.h"

enum {
    INPUT_BYTES = 4 << 20, /* of a turn; one batch or value may be larger */
    PAUSE_US_MIN = 1000,
    PAUSE_US_MAX = 100000,
    WAIT_US_MAX = 2500000,  /* for a registry */
    RESULT_US_MAX = 250000, /* for a registry, if the call has a result already */
};

/* ---- requests ------------------------------------------------------------------------------- */

static uint64_t input_max(const struct call *call)
{
    return call->service->memory_bytes / WIRE_MEMORY_PARTS;
}

/* Choose the batches of this turn. */
static int batches_choose(struct call *call, struct sti_slice *out, struct sti_err *err)
{
    const struct sti_serde_decode *decode = call->decode;
    size_t begin = 0, end = 0;

    while (end < decode->batches_len) {
        struct sti_batch_header header;
        size_t left = decode->batches_len - end;
        int rc = sti_batch_header_decode(decode->batches + end, left, &header, err);
        if (rc != STI_OK || header.total_len > left) {
            return sti_err_set(err, STI_E_CORRUPT_BATCH, "a batch is malformed or incomplete");
        }

        bool is_first = begin == end;
        if (header.base_offset >= decode->to && !is_first) {
            break;
        }
        if (is_first && sti_batch_last_offset(&header) < call->wire.from) {
            begin = end += header.total_len;
            continue;
        }
        if (!is_first && end - begin + header.total_len > INPUT_BYTES) {
            break;
        }

        if (header.total_len > input_max(call)) {
            call->decode->next = MIN(sti_batch_last_offset(&header) + 1, decode->to);
            return sti_err_set(err, STI_E_MESSAGE_TOO_LARGE,
                               "a batch is too large for plugins.serde.memory_bytes_max");
        }
        end += header.total_len;
    }

    *out = sti_slice_borrow(end > begin ? decode->batches + begin : NULL, end - begin);
    return STI_OK;
}

static int decode_body_write(struct call *call, struct buffer *head, struct sti_slice *rest,
                             struct sti_err *err)
{
    const struct sti_serde_decode *decode = call->decode;

    call->wire.rows_max = decode->rows_max - MIN(decode->rows_max, call->row_count);
    call->wire.bytes_max = decode->bytes_max - (uint32_t)MIN(decode->bytes_max, call->row_bytes);
    buffer_put(head, decode->aborted, decode->aborted_count * sizeof *decode->aborted);
    wire_put_text(head, decode->topic);
    wire_put_text(head, decode->filter);
    return batches_choose(call, rest, err);
}

static int encode_body_write(const struct call *call, struct buffer *out, struct sti_err *err)
{
    for (int64_t i = call->wire.from; i < call->wire.to && out->len < INPUT_BYTES; i++) {
        const struct sti_serde_value *value = &call->encode->values[i];
        size_t len = call->wire.operation == WIRE_ENCODE ? value->json_len : 0;
        if (len > input_max(call)) {
            return out->len > 0 ? STI_OK
                                : sti_err_set(err, STI_E_MESSAGE_TOO_LARGE,
                                              "it is too large for plugins.serde.memory_bytes_max");
        }

        buffer_put(out, &(struct wire_value){value->schema_id, value->is_key},
                   sizeof(struct wire_value));
        wire_put_text(out, value->guid);
        wire_put_text(out, value->message);
        wire_put_blob(out, len > 0 ? value->json : "", len);
    }
    return STI_OK;
}

/* ---- results -------------------------------------------------------------------------------- */

static const char *text_read(struct cursor *in)
{
    const char *text = wire_get_blob(in, NULL);
    return text != NULL ? text : "";
}

static void part_read(struct cursor *in, const struct wire_part *head, struct sti_serde_part *out)
{
    *out = (struct sti_serde_part){.whole_data_len = head->whole_data_len,
                                   .whole_json_len = head->whole_json_len,
                                   .schema_id = head->schema_id,
                                   .is_in_header = head->is_in_header != 0,
                                   .lacks_names = head->lacks_names != 0,
                                   .status = head->status};
    out->data = wire_get_blob(in, &out->data_len);
    out->json = wire_get_blob(in, &out->json_len);
    out->format = text_read(in);
    out->message = text_read(in);
    out->error = text_read(in);
    out->guid = text_read(in);
}

static void row_read(struct cursor *in, struct sti_serde_row *out)
{
    struct wire_row head = {0};
    (void)cursor_copy(in, &head, sizeof head);

    *out = (struct sti_serde_row){
        .offset = head.offset, .timestamp = head.timestamp, .is_undecided = head.is_undecided != 0};
    out->line = wire_get_blob(in, &out->line_len);
    out->headers = wire_get_blob(in, &out->headers_len);
    part_read(in, &head.parts[0], &out->key);
    part_read(in, &head.parts[1], &out->value);
}

/* Pass the items of a result to the caller, or with `is_trial` only check them.
 * @return false if they are malformed */
static bool items_visit(struct call *call, struct cursor in, int64_t next, bool is_trial)
{
    struct sti_serde_decode *decode = call->decode;
    int64_t at = call->wire.from;

    while (in.left > 0 && !in.failed) {
        uint8_t item = cursor_get8(&in);
        if (item == WIRE_ROW && decode != NULL) {
            struct sti_serde_row row;
            row_read(&in, &row);
            if (row.offset < at || row.offset >= next) {
                return false;
            }

            at = row.offset + 1;
            if (!is_trial) {
                call->row_count++;
                decode->visit(decode, &row);
            }
        } else if (item == WIRE_CONDITION && decode != NULL) {
            uint32_t index = cursor_get32(&in);
            const char *warning = wire_get_blob(&in, NULL);
            if (!is_trial && decode->visit_condition != NULL) {
                decode->visit_condition(decode, index, warning);
            }
        } else if (item == WIRE_VALUE && decode == NULL) {
            uint32_t len;
            const uint8_t *data = wire_get_blob(&in, &len);
            in.failed |= data == NULL;
            if (!is_trial) {
                call->encode->visit(call->encode, (uint32_t)at, data, len);
            }
            at++;
        } else {
            return false;
        }
    }
    return !in.failed && (decode != NULL || at == next);
}

static void err_take(struct sti_err *out, const struct sti_err *given)
{
    (void)sti_err_set(out, given->code, "%.*s", (int)sizeof given->msg - 1, given->msg);
}

static int result_deliver(struct call *call, const struct exchange *exchange, struct sti_err *err)
{
    struct sti_serde_decode *decode = call->decode;
    struct cursor in = cursor_of_bytes(exchange->result, exchange->result_len);
    struct wire_result result;
    (void)cursor_copy(&in, &result, sizeof result);

    bool is_in_range = result.next >= call->wire.from && result.next <= call->wire.to;
    if (!is_in_range || !items_visit(call, in, result.next, true)) {
        (void)sti_child_end(&call->service->worker);
        return sti_err_set(err, STI_E_UNAVAILABLE, "the result of the decoder is malformed");
    }

    /* The worker reports an error of decoding only if it has not advanced. */
    if (decode != NULL && result.err.code != STI_OK) {
        decode->next = result.next;
        decode->filter_position = result.filter_position;
    } else {
        (void)items_visit(call, in, result.next, false);
        call->row_bytes += in.left;
        call->wire.from = result.next;
    }

    if (decode != NULL && result.undecided_count > 0) {
        if (decode->undecided_count == 0) {
            decode->undecided_offset = result.undecided_at;
            err_take(&decode->undecided_err, &result.undecided_err);
        }
        decode->undecided_count += result.undecided_count;
    }

    if (result.err.code != STI_OK) {
        err_take(err, &result.err);
    }
    return result.err.code;
}

/* ---- turns ---------------------------------------------------------------------------------- */

struct charge {
    const struct sti_request *request;
    uint64_t time_us;
    uint32_t over_ms;
};

static void on_broker(void *arg, const struct sti_binding *binding)
{
    struct charge *charge = arg;
    if (sti_broker_limits_time(binding)) {
        charge->over_ms =
            sti_broker_of(binding)->charge_time(binding->self, charge->request, charge->time_us);
    }
}

/* @return the time for which the client is now over its quota, in ms */
static uint32_t time_charge(const struct call *call, uint64_t time_us)
{
    const struct sti_host *host = call->service->host;
    struct charge charge = {.request = call->request, .time_us = time_us};

    host->each(host->ctx, STI_BROKER_ID, on_broker, &charge);
    return charge.over_ms;
}

static void call_end(struct call *call, int status, const struct sti_err *err)
{
    struct service *service = call->service;
    struct sti_serde_decode *decode = call->decode;
    struct sti_serde_encode *encode = call->encode;
    int64_t next = call->wire.from;
    bool has_advanced = next > call->first;
    struct sti_err outcome = status == STI_OK ? (struct sti_err){0} : *err;

    call_schemas_free(call);
    free(call);
    if (encode != NULL) {
        encode->status = status;
        encode->err = outcome;
        encode->next = (uint32_t)next;
        encode->done(encode);
    } else {
        /* The next call meets the same error, if it lasts. */
        decode->status = has_advanced ? STI_OK : status;
        decode->err = has_advanced ? (struct sti_err){0} : outcome;
        decode->next = decode->status == STI_E_MESSAGE_TOO_LARGE ? decode->next : next;
        decode->done(decode);
    }
    service_leave(service);
}

/* Narrow down the input that has crashed the worker. @return false if no record is to blame */
static bool suspect_narrow(struct call *call, int64_t at, const struct sti_err *cause)
{
    struct wire_request *wire = &call->wire;
    if (!wire->is_careful) {
        wire->is_careful = true;
        return true;
    }
    if (at < wire->from || at >= wire->to || (wire->guilty >= 0 && at >= wire->guilty)) {
        return false;
    }

    wire->guilty = at;
    wire->guilt = *cause;
    return true;
}

/* Send one request. @return STI_OK; STI_E_WOULD_BLOCK: repeat it after a crash; or an error */
static int request_run(struct call *call, struct sti_err *err)
{
    struct buffer head = {0};
    struct exchange exchange = {.at = -1};

    call->pending.code = STI_OK;
    int rc = call->decode != NULL ? decode_body_write(call, &head, &exchange.body[1], err)
                                  : encode_body_write(call, &head, err);
    if (rc == STI_OK && head.failed) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE, "no memory for a request to the decoder");
    }

    if (rc == STI_OK) {
        exchange.body[0] = sti_slice_borrow(head.data, head.len);
        rc = exchange_run(call, &exchange, err);
        if (rc == STI_OK) {
            rc = result_deliver(call, &exchange, err);
        } else if (rc == STI_E_RESOURCE_EXHAUSTED && suspect_narrow(call, exchange.at, err)) {
            rc = STI_E_WOULD_BLOCK;
        }
    }

    free(exchange.result);
    free(head.data);
    return rc;
}

/* Pause for the registry, or end the call if it has waited long enough. */
static void registry_await(struct call *call, bool has_turn_advanced)
{
    const struct sti_host *host = call->service->host;
    bool has_result = call->decode != NULL && call->wire.from > call->first;
    uint64_t deadline_us = call->began_us + (has_result ? RESULT_US_MAX : WAIT_US_MAX);
    if (call->request->deadline_us != 0) {
        deadline_us = MIN(deadline_us, call->request->deadline_us);
    }

    call->pause_us = has_turn_advanced ? 0 : call->pause_us;
    call->pause_us = MIN(MAX(2 * call->pause_us, PAUSE_US_MIN), PAUSE_US_MAX);
    uint64_t due_us = sti_now_us(host) + call->pause_us;
    if (call->pending.code == STI_E_THROTTLED && due_us < deadline_us) {
        host->timer_arm(host->ctx, &call->pause, due_us);
        return;
    }

    struct sti_err err;
    (void)sti_err_set(&err, STI_E_UNAVAILABLE, "%s", call->pending.msg);
    call_end(call, err.code, &err);
}

static bool is_full(const struct call *call)
{
    const struct sti_serde_decode *decode = call->decode;
    return decode != NULL && ((decode->rows_max > 0 && call->row_count >= decode->rows_max) ||
                              (decode->bytes_max > 0 && call->row_bytes >= decode->bytes_max));
}

static int call_check(const struct call *call, struct sti_err *err)
{
    if (__atomic_load_n(&call->request->cancelled, __ATOMIC_RELAXED) != 0) {
        return sti_err_set(err, STI_E_CANCELLED, "the request was cancelled");
    }

    /* A search for a guilty record goes on, or a small quota would never let it end. */
    uint32_t over_ms = call->wire.is_careful ? 0 : time_charge(call, 0);
    if (over_ms > 0) {
        return sti_err_set(err, STI_E_THROTTLED,
                           "over the quota request_percentage: try again in %u ms", over_ms);
    }
    return STI_OK;
}

static void turn_run(struct sti_task *task)
{
    struct call *call = STI_CONTAINER_OF(task, struct call, turn.task);
    struct service *service = call->service;
    int64_t from = call->wire.from;
    struct sti_err err = {0};

    int rc = call_check(call, &err);
    if (rc == STI_OK) {
        uint64_t began_us = sti_now_us(service->host);
        rc = request_run(call, &err);
        (void)time_charge(call, sti_now_us(service->host) - began_us);
    }
    fair_queue_leave(&service->turns, call->turn.client_key);

    bool has_advanced = call->wire.from > from;
    if (rc == STI_OK && call->wire.from > call->wire.guilty && has_advanced) {
        call->wire.is_careful = false;
        call->wire.guilty = -1;
    }

    /* After a crash, the guilty record is a part of this call. Otherwise it would crash the next. */
    bool has_more = call->wire.from < call->wire.to && has_advanced &&
                    (call->encode != NULL || call->wire.guilty >= 0);
    if (rc == STI_OK && has_advanced && is_full(call)) {
        call_end(call, rc, &err);
    } else if (rc == STI_OK && call->pending.code != STI_OK) {
        registry_await(call, has_advanced);
    } else if (rc == STI_E_WOULD_BLOCK || (rc == STI_OK && has_more)) {
        fair_queue_enter(&service->turns, &call->turn);
    } else {
        call_end(call, rc, &err);
    }
}

static void pause_end(struct sti_task *task)
{
    struct call *call = STI_CONTAINER_OF(task, struct call, pause.task);
    fair_queue_enter(&call->service->turns, &call->turn);
}

/* ---- the interface -------------------------------------------------------------------------- */

/* @param filled  the caller's part of the state */
static int call_begin(struct service *service, const struct call *filled, struct sti_err *err)
{
    if (filled->request == NULL || filled->topic == NULL || filled->wire.from < 0 ||
        filled->wire.from > filled->wire.to) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a call needs a request, a topic and a valid range");
    }
    if (!service_enter(service)) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the node is stopping");
    }

    struct call *call = xmalloc(sizeof *call);
    *call = *filled;
    call->service = service;
    call->first = call->wire.from;
    call->wire.guilty = -1;
    call->began_us = sti_now_us(service->host);
    call->pause.task.run = pause_end;
    call->turn.task.run = turn_run;
    call->turn.client_key = client_key_of(call->request);
    fair_queue_enter(&service->turns, &call->turn);
    return STI_OK;
}

int service_decode(void *self, struct sti_serde_decode *decode, struct sti_err *err)
{
    bool has_times = decode->since_ms != 0 || decode->until_ms != 0;
    const struct call call = {.decode = decode,
                              .request = decode->request,
                              .topic = decode->topic,
                              .wire = {.operation = WIRE_DECODE,
                                       .flags = decode->flags,
                                       .partition = decode->partition,
                                       .aborted_count = decode->aborted_count,
                                       .from = decode->from,
                                       .to = decode->to,
                                       .since_ms = has_times ? decode->since_ms : INT64_MIN,
                                       .until_ms = has_times ? decode->until_ms : INT64_MAX,
                                       .part_bytes_max = decode->part_bytes_max,
                                       .inflated_max = decode->inflated_max}};

    decode->filter_position = decode->undecided_count = 0;
    decode->has_refusal = false;
    return call_begin(self, &call, err);
}

static int values_begin(void *self, struct sti_serde_encode *encode, uint32_t operation,
                        struct sti_err *err)
{
    bool has_flags =
        encode->struct_size >= offsetof(struct sti_serde_encode, flags) + sizeof encode->flags;
    const struct call call = {.encode = encode,
                              .request = encode->request,
                              .topic = encode->topic,
                              .wire = {.operation = operation,
                                       .flags = has_flags ? (uint32_t)encode->flags : 0,
                                       .to = encode->value_count}};
    return call_begin(self, &call, err);
}

int service_encode(void *self, struct sti_serde_encode *encode, struct sti_err *err)
{
    return values_begin(self, encode, WIRE_ENCODE, err);
}

int service_describe(void *self, struct sti_serde_encode *encode, struct sti_err *err)
{
    return values_begin(self, encode, WIRE_DESCRIBE, err);
}
