/* produce.c -- POST: stores the body as one record, or the records of the REST proxy's envelope.
 *
 * An envelope is read twice: first only to check it, so that a bad one stores nothing. Each record
 * then has a result of its own. Results come in the order of the records, so they go straight into
 * the response. Its status is 200 if any record is stored, because a client that sees an error may
 * send all records again. Otherwise it is that of the error.
 */
#include <strings.h>

#include "records.h"
#include "streamit/text.h"

/* The codes that the REST proxy documents for one record. */
enum { NOT_RETRIABLE = 1, RETRIABLE = 2 };

/* ---- one record ------------------------------------------------------------------------------ */

static void produce_raw(const struct sti_http_request *request, int32_t path_partition)
{
    static const char *const with_partition[] = {"key", "partition", NULL};
    static const char *const only_key[] = {"key", NULL};

    if (!records_check_parameters(request, path_partition < 0 ? with_partition : only_key)) {
        return;
    }

    int64_t partition = path_partition;
    if (!records_number_parameter(request, "partition", 0, INT32_MAX, &partition)) {
        return;
    }

    struct sti_gateway_message message = {.struct_size = sizeof message,
                                          .topic = request->segments[1],
                                          .partition = (int32_t)partition,
                                          .value = request->body,
                                          .value_len = request->body_len};

    const struct sti_http_field *key = sti_http_parameter(request, "key");
    if (key != NULL) {
        message.key = key->value;
        message.key_len = key->value_len;
    }

    /* The Kafka binding of CloudEvents has this name for the header, in lower case. */
    struct sti_record_header header = {.name = "content-type"};
    const char *type = sti_http_header(request, header.name);
    if (type != NULL) {
        header.name_len = (uint32_t)strlen(header.name);
        header.value = type;
        header.value_len = (uint32_t)strlen(type);
        message.headers = &header;
        message.header_count = 1;
    }

    request->publish(request, &message, 0);
}

static void respond_raw(const struct sti_http_request *request, int status, int32_t partition,
                        int64_t offset, const struct sti_err *err)
{
    struct records_writer out = {.request = request};

    records_write(&out, "{");
    if (status != STI_OK) {
        records_respond_error(&out, err);
        return;
    }

    records_write(&out, "\"partition\":%d,\"offset\":%lld}", partition, (long long)offset);
    records_respond(&out, 200);
}

/* ---- many records ---------------------------------------------------------------------------- */

/* One reading of an envelope. */
struct pass {
    const struct sti_http_request *request;
    int32_t partition; /* of the path, or STI_PARTITION_SPREAD */
    size_t count;
    bool has_conflict; /* a record names another partition than the path */
};

static void check_record(void *arg, size_t index, const struct sti_gateway_message *record)
{
    struct pass *pass = arg;

    pass->count = index + 1;
    if (pass->partition >= 0 && record->partition >= 0 && record->partition != pass->partition) {
        pass->has_conflict = true;
    }
}

static void publish_record(void *arg, size_t index, const struct sti_gateway_message *record)
{
    const struct pass *pass = arg;
    struct sti_gateway_message message = *record;

    message.topic = pass->request->segments[1];
    if (pass->partition >= 0) {
        message.partition = pass->partition;
    }
    pass->request->publish(pass->request, &message, index);
}

static void produce_envelope(const struct sti_http_request *request, int32_t partition,
                             bool is_binary)
{
    static const char *const no_parameters[] = {NULL};
    struct records_state *state = records_state_of(request);

    const char *response_type = records_negotiate(sti_http_header(request, "accept"));
    if (response_type == NULL) {
        records_refuse(request, 406,
                       "Accept must allow application/vnd.kafka.v2+json or application/json");
        return;
    }
    state->response_type = response_type;

    if (!records_check_parameters(request, no_parameters)) {
        return;
    }

    const char *text = request->body;
    size_t len = request->body_len;
    const char *refusal = sti_text_start(&text, &len);
    if (refusal != NULL) {
        records_refuse(request, 400, "the body: %s", refusal);
        return;
    }

    struct records_span body = {text, len};
    struct pass pass = {.request = request, .partition = partition};
    struct sti_err err;
    if (records_envelope_read(body, is_binary, check_record, &pass, &err) != STI_OK) {
        goto refuse;
    }

    if (pass.has_conflict) {
        (void)sti_err_set(&err, STI_E_INVALID_ARGUMENT,
                          "a record has another \"partition\" than the path, which names %d",
                          partition);
        goto refuse;
    }

    int64_t records_max = records_conf_of(request)->records_max;
    if (pass.count > (size_t)records_max) {
        (void)sti_err_set(
            &err, STI_E_MESSAGE_TOO_LARGE,
            "the request has %zu records, but records_max is %lld: send fewer at once", pass.count,
            (long long)records_max);
        goto refuse;
    }

    /* Only memory can be missing now, and that shows before the first record. */
    state->produce = (struct records_produce){.is_envelope = true, .count = pass.count};
    if (records_envelope_read(body, is_binary, publish_record, &pass, &err) == STI_OK) {
        return;
    }

refuse:
    records_refuse(request, sti_http_status_of(&err), "%s", err.msg);
}

static void write_failure(struct records_writer *out, struct records_produce *produce,
                          const struct sti_err *err)
{
    /* Status 503 tells a client to try again, so the result of the record must too. A full disk has
     * no trait, but a client that gave its records up would lose them. */
    bool may_retry = (err->traits & (STI_TRAIT_RETRIABLE | STI_TRAIT_INDEFINITE)) != 0 ||
                     sti_http_status_of(err) == 503;
    records_write(out, "{\"partition\":null,\"offset\":null,\"error_code\":%d,\"error\":",
                  may_retry ? RETRIABLE : NOT_RETRIABLE);
    records_write_reason(out, err);
    records_write(out, "}");

    /* The status of a refusal promises that nothing is stored, so an unknown outcome wins. */
    if (produce->failure.code == STI_OK || (err->traits & STI_TRAIT_INDEFINITE) != 0) {
        produce->failure = *err;
    }
}

static void add_result(const struct sti_http_request *request, int status, int32_t partition,
                       int64_t offset, const struct sti_err *err)
{
    struct records_produce *produce = &records_state_of(request)->produce;
    struct records_writer out = {.request = request};

    records_write(&out, "%s", produce->results == 0 ? "{\"offsets\":[" : ",");
    if (status == STI_OK) {
        records_write(&out, "{\"partition\":%d,\"offset\":%lld,\"error_code\":null,\"error\":null}",
                      partition, (long long)offset);
        produce->stored++;
    } else {
        write_failure(&out, produce, err);
    }

    if (++produce->results < produce->count) {
        records_flush(&out);
    } else if (produce->stored > 0) {
        records_write(&out, "],\"key_schema_id\":null,\"value_schema_id\":null}");
        records_respond(&out, 200);
    } else {
        records_write(&out, "],");
        records_respond_error(&out, &produce->failure);
    }
}

/* ---- the handler's slots --------------------------------------------------------------------- */

void records_produce(const struct sti_http_request *request, int32_t partition)
{
    /* A consumer could not tell that the value is compressed. */
    const char *encoding = sti_http_header(request, "content-encoding");
    if (encoding != NULL && encoding[0] != '\0' && strcasecmp(encoding, "identity") != 0) {
        request->add_header(request, "Accept-Encoding", "identity");
        records_refuse(request, 415,
                       "Content-Encoding \"%.40s\" is not supported: send the body uncompressed",
                       encoding);
        return;
    }

    const char *type = sti_http_header(request, "content-type");
    enum records_format format = records_format_of(type);
    if (format == RECORDS_UNSUPPORTED) {
        records_refuse(request, 415,
                       "Content-Type \"%.80s\" is not supported: use "
                       "application/vnd.kafka.json.v2+json or application/vnd.kafka.binary.v2+json",
                       type);
    } else if (format == RECORDS_RAW) {
        produce_raw(request, partition);
    } else {
        produce_envelope(request, partition, format == RECORDS_ENVELOPE_BINARY);
    }
}

void records_published(const struct sti_http_request *request, uint64_t tag, int status,
                       int32_t partition, int64_t offset, const struct sti_err *err)
{
    (void)tag;

    if (records_state_of(request)->produce.is_envelope) {
        add_result(request, status, partition, offset, err);
    } else {
        respond_raw(request, status, partition, offset, err);
    }
}
