/* read.c -- GET: reads one partition with a long poll.
 *
 *     {"records":[RECORD,...],"next_offset":N}
 *
 * A read is a subscription, a sync and a timer. It responds as soon as the response is full. With
 * fewer records, it responds when the sync has shown that there are no more. With none, it also
 * waits for the timer, or for the first record. So an empty response always means that the partition
 * had nothing to read, and never that its leader or an object store was slow.
 */
#include "records.h"

#define OPENING "{\"records\":["

enum {
    LIMIT_DEFAULT = 1000,
    CLOSING_LEN_MAX = sizeof "],\"next_offset\":9223372036854775807}\n" - 1
};

static int64_t smaller(int64_t a, int64_t b)
{
    return a < b ? a : b;
}

/* @return false after responding with the error */
static bool parse_offset(const struct sti_http_request *request, int64_t *from)
{
    const struct sti_http_field *field = sti_http_parameter(request, "offset");

    /* The words are those of `streamit consume --from`. */
    if (field == NULL || strcmp(field->value, "beginning") == 0) {
        *from = STI_FROM_START;
        return true;
    }
    if (strcmp(field->value, "end") == 0) {
        *from = STI_FROM_END;
        return true;
    }

    struct records_span text = {field->value, field->value_len};
    if (!records_parse_number(text, INT64_MAX, from)) {
        records_refuse(request, 400,
                       "offset: expected a number from 0, beginning or end, found \"%.40s\"",
                       field->value);
        return false;
    }
    return true;
}

void records_read(const struct sti_http_request *request, int32_t partition)
{
    static const char *const parameters[] = {"offset", "limit", "wait_ms", NULL};
    const struct records_conf *conf = records_conf_of(request);

    int64_t from, limit = LIMIT_DEFAULT, wait_ms = 0;
    if (!records_check_parameters(request, parameters) || !parse_offset(request, &from)) {
        return;
    }
    if (!records_number_parameter(request, "limit", 1, INT32_MAX, &limit) ||
        !records_number_parameter(request, "wait_ms", 0, INT32_MAX, &wait_ms)) {
        return;
    }
    wait_ms = smaller(wait_ms, conf->wait_ms_max);

    records_state_of(request)->read =
        (struct records_read){.partition = partition,
                              .limit = smaller(limit, conf->records_max),
                              .next_offset = from,
                              .is_due = wait_ms == 0};

    const struct sti_gateway_subscription subscription = {.struct_size = sizeof subscription,
                                                          .topic = request->segments[1],
                                                          .partition = partition,
                                                          .from = from};
    request->subscribe(request, &subscription);
    request->sync(request);
    if (wait_ms > 0) {
        request->set_timer(request, (uint32_t)wait_ms);
    }
}

static void respond(const struct sti_http_request *request)
{
    const struct records_read *read = &records_state_of(request)->read;
    struct records_writer out = {.request = request};

    /* The same address has more records later, so no proxy may keep the response. */
    request->add_header(request, "Cache-Control", "no-store");

    records_write(&out, "%s],\"next_offset\":%lld}", read->count == 0 ? OPENING : "",
                  (long long)read->next_offset);
    records_respond(&out, 200);
}

/* Respond when all delivered records are in the response. The position also passes what gives no
 * record: transaction markers, aborted records, and the gaps of compaction. */
static void respond_at_position(const struct sti_http_request *request)
{
    struct records_read *read = &records_state_of(request)->read;

    int64_t position = request->position(request, read->partition);
    if (position >= 0) {
        read->next_offset = position;
    }

    /* The topic was replaced, and the subscription has not noticed it yet. */
    if (read->next_offset < 0) {
        records_refuse(request, 503, "the offset of the partition is not known: try again");
        return;
    }
    respond(request);
}

void records_read_record(const struct sti_http_request *request, const char *topic,
                         int32_t partition, const struct sti_record *record)
{
    struct records_read *read = &records_state_of(request)->read;

    /* The first record is returned whatever its size, or the reader could never pass it. */
    if (read->count > 0) {
        struct records_writer counter = {.request = NULL};
        records_write_record(&counter, topic, partition, record);

        size_t bytes = read->bytes + strlen(",") + counter.total + CLOSING_LEN_MAX;
        if (bytes > (size_t)records_conf_of(request)->response_bytes_max) {
            read->next_offset = record->offset;
            respond(request);
            return;
        }
    }

    struct records_writer out = {.request = request};
    records_write(&out, "%s", read->count == 0 ? OPENING : ",");
    records_write_record(&out, topic, partition, record);
    records_flush(&out);

    read->count++;
    read->bytes += out.total;
    read->next_offset = record->offset + 1;

    if (read->count == read->limit || out.is_full) {
        respond(request);
    } else if (read->is_synced && read->count == 1) {
        /* This ends the wait, after the records that have arrived with this one. */
        request->set_timer(request, 0);
    }
}

void records_read_synced(const struct sti_http_request *request)
{
    struct records_read *read = &records_state_of(request)->read;

    read->is_synced = true;
    if (read->count > 0 || read->is_due) {
        respond_at_position(request);
    }
}

void records_read_expired(const struct sti_http_request *request)
{
    struct records_read *read = &records_state_of(request)->read;

    read->is_due = true;
    if (read->is_synced) {
        respond_at_position(request);
    }
}

void records_read_failed(const struct sti_http_request *request, int status,
                         const struct sti_err *err)
{
    (void)status;

    /* The records before the error are good. If it lasts, the next read reports it. */
    if (records_state_of(request)->read.count > 0) {
        respond(request);
        return;
    }

    /* A read changes nothing, so it has no unknown outcome. */
    struct sti_err cause = *err;
    cause.traits &= ~STI_TRAIT_INDEFINITE;

    struct records_writer out = {.request = request};
    records_write(&out, "{");
    records_respond_error(&out, &cause);
}
