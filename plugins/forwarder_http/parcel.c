/* parcel.c -- see parcel.h.
 *
 * Producers choose keys, values and headers, so none of them may change the structure of a request.
 * A key is percent-encoded, and record headers are passed on only if this file or an option names
 * them. A value joins a batch only if it is exactly one JSON value, or one line.
 */
#include "parcel.h"

#include <inttypes.h>

#include "streamit/json.h"

#define JSON_TYPE "application/json"

enum { HEAD_BYTES_MAX = 32 << 10 };

void hook_parcel_init(struct hook_parcel *parcel, const struct hook_conf *conf,
                      const struct hook_target *target, struct hook_origin origin)
{
    *parcel = (struct hook_parcel){.conf = conf,
                                   .target = target,
                                   .partition = origin.partition,
                                   .offsets = sti_sip_begin((const uint64_t[2]){0, 0})};
    (void)snprintf(parcel->topic, sizeof parcel->topic, "%s", origin.topic);
    parcel->place_len = (size_t)snprintf(parcel->place, sizeof parcel->place,
                                         "streamit-topic: %s%cstreamit-partition: %d",
                                         parcel->topic, '\0', origin.partition);

    /* An id must have no dot, which a topic's name may have. */
    char *at = stpcpy(parcel->id_prefix, HOOK_ID_HEADER);
    for (size_t i = 0; i < 16; i++) {
        *at++ = "0123456789abcdef"[origin.topic_id[i] >> 4];
        *at++ = "0123456789abcdef"[origin.topic_id[i] & 15];
    }
    (void)snprintf(at, sizeof parcel->id_prefix - (size_t)(at - parcel->id_prefix), "_%d_%d_",
                   origin.partition, origin.leader_epoch);
}

void hook_parcel_fini(struct hook_parcel *parcel)
{
    free(parcel->text.data);
    free(parcel->requests.data);
    parcel->text = parcel->requests = (struct sti_string){0};
}

bool hook_parcel_has_room(const struct hook_parcel *parcel, size_t len)
{
    if (parcel->records_max > 0 && parcel->open.record_count >= parcel->records_max) {
        return false;
    }

    /* A separator and a closing bracket take one byte each. */
    size_t needed = parcel->text.len + len + 2;
    return parcel->text.len == 0 || needed <= (size_t)parcel->conf->batch_bytes_max;
}

static bool refuse(struct hook_parcel *parcel, const char *flaw)
{
    (void)snprintf(parcel->flaw, sizeof parcel->flaw, "%s", flaw);
    return false;
}

/* ---- text ----------------------------------------------------------------------------------- */

static void append(struct hook_parcel *parcel, struct sti_string *to, const void *data, size_t len)
{
    char *at = sti_string_extend(to, len);

    parcel->lacks_memory |= at == NULL;
    if (at != NULL && len > 0) {
        memcpy(at, data, len);
    }
}

static void put(struct hook_parcel *parcel, const void *data, size_t len)
{
    append(parcel, &parcel->text, data, len);
}

static void line_put(struct hook_parcel *parcel, const char *start, const void *rest, size_t len)
{
    put(parcel, start, strlen(start));
    put(parcel, rest, len);
    put(parcel, "", 1);
    parcel->open.line_count++;
}

static void number_line_put(struct hook_parcel *parcel, const char *start, int64_t number)
{
    char text[24];
    line_put(parcel, start, text, (size_t)snprintf(text, sizeof text, "%" PRId64, number));
}

/* End a line after its name. The value is percent-encoded as in the HTTP binding of CloudEvents. */
static void encoded_value_put(struct hook_parcel *parcel, const uint8_t *value, size_t len)
{
    size_t plain_pos = 0;

    len = len > HEAD_BYTES_MAX ? HEAD_BYTES_MAX : len;    /* the request will be refused */
    put(parcel, len == 0 ? ";" : ": ", len == 0 ? 1 : 2); /* libcurl's form of an empty header */
    for (size_t i = 0; i < len; i++) {
        if (value[i] <= ' ' || value[i] > '~' || value[i] == '"' || value[i] == '%') {
            const char escape[] = {'%', "0123456789ABCDEF"[value[i] >> 4],
                                   "0123456789ABCDEF"[value[i] & 15]};
            put(parcel, value + plain_pos, i - plain_pos);
            put(parcel, escape, sizeof escape);
            plain_pos = i + 1;
        }
    }
    line_put(parcel, "", value + plain_pos, len - plain_pos);
}

static void origin_put(struct hook_parcel *parcel)
{
    line_put(parcel, "", parcel->place, parcel->place_len);
    parcel->open.line_count++;
    number_line_put(parcel, "streamit-offset: ", parcel->open.first);
}

static void content_type_put(struct hook_parcel *parcel, const void *type, size_t len)
{
    const char *option = parcel->conf->content_type;
    line_put(parcel, "Content-Type: ", option != NULL ? option : type,
             option != NULL ? strlen(option) : len);
}

static bool request_end(struct hook_parcel *parcel)
{
    if (!parcel->lacks_memory) {
        append(parcel, &parcel->requests, &parcel->open, sizeof parcel->open);
    }
    parcel->open = (struct hook_request){0};
    return !parcel->lacks_memory;
}

static bool is_json(const uint8_t *value, size_t len)
{
    size_t pos;
    return sti_json_check((const char *)value, len, &pos) == NULL && pos == len;
}

/* ---- a request for each record -------------------------------------------------------------- */

static bool is_listed(const struct hook_conf *conf, const char *name, size_t len)
{
    for (size_t i = 0; i < conf->record_headers.count; i++) {
        if (hook_is_named(name, len, conf->record_headers.items[i])) {
            return true;
        }
    }
    return false;
}

/* Pass on a header of the option record_headers. It may be a signature, so its value is encoded only
 * if HTTP cannot carry it. */
static void listed_put(struct hook_parcel *parcel, const char *name, size_t name_len,
                       const uint8_t *value, size_t len)
{
    put(parcel, name, name_len);
    if (hook_is_header_value(value, len) && value[len - 1] != ' ') {
        line_put(parcel, ": ", value, len);
    } else {
        encoded_value_put(parcel, value, len);
    }
}

/* Pass on an attribute of CloudEvents, whose Kafka binding has ce_NAME for HTTP's ce-NAME. */
static void attribute_put(struct hook_parcel *parcel, const char *name, size_t name_len,
                          const uint8_t *value, size_t len)
{
    char header[HOOK_TOPIC_SIZE] = "ce-";

    if (name_len <= 3 || name_len >= sizeof header || memcmp(name, "ce_", 3) != 0) {
        return;
    }
    memcpy(header + 3, name + 3, name_len - 3);

    bool is_valid = strspn(header, "abcdefghijklmnopqrstuvwxyz0123456789-_") == name_len;
    if (is_valid && !hook_target_has_header(parcel->target, header, name_len)) {
        put(parcel, header, name_len);
        encoded_value_put(parcel, value, len);
    }
}

/* Write the headers that a record passes on, and its content type. */
static void record_headers_put(struct hook_parcel *parcel, const struct sti_record *record,
                               bool is_decoded)
{
    const uint8_t *pos = record->headers, *value, *type = NULL;
    const char *name;
    uint32_t name_len;
    int64_t len;
    size_t type_len = 0;

    while (record->headers_len > 0 && parcel->open.line_count <= HOOK_LINES_MAX &&
           sti_record_header_next(&pos, record->headers + record->headers_len, &name, &name_len,
                                  &value, &len) == STI_OK) {
        if (len < 0) {
            continue;
        }

        /* In HTTP, CloudEvents allows the attribute datacontenttype only as Content-Type. */
        bool is_data_type = hook_is_named(name, name_len, "ce_datacontenttype");
        bool is_type = is_data_type ? type == NULL : hook_is_named(name, name_len, "content-type");
        if (is_type && hook_is_header_value(value, (size_t)len)) {
            type = value;
            type_len = (size_t)len;
        } else if (!is_data_type) {
            attribute_put(parcel, name, name_len, value, (size_t)len);
        }

        bool is_trace = hook_is_named(name, name_len, "traceparent") ||
                        hook_is_named(name, name_len, "tracestate");
        if (is_listed(parcel->conf, name, name_len) ||
            (is_trace && hook_is_header_value(value, (size_t)len) &&
             !hook_target_has_header(parcel->target, name, name_len))) {
            listed_put(parcel, name, name_len, value, (size_t)len);
        }
    }

    if (type != NULL && !is_decoded) {
        content_type_put(parcel, type, type_len);
    } else if (is_decoded || (record->value != NULL && is_json(record->value, record->value_len))) {
        content_type_put(parcel, JSON_TYPE, strlen(JSON_TYPE));
    } else {
        content_type_put(parcel, "application/octet-stream", strlen("application/octet-stream"));
    }
}

static bool single_add(struct hook_parcel *parcel, const struct sti_record *record, bool is_decoded)
{
    parcel->open = (struct hook_request){.first = record->offset,
                                         .last = record->offset,
                                         .record_count = 1,
                                         .body_pos = parcel->text.len,
                                         .body_len = record->value_len};
    put(parcel, record->value, record->value_len);

    size_t head_pos = parcel->text.len;
    number_line_put(parcel, parcel->id_prefix, record->offset);
    origin_put(parcel);
    number_line_put(parcel, "streamit-timestamp: ", record->timestamp);
    if (record->key != NULL) {
        put(parcel, "streamit-key", strlen("streamit-key"));
        encoded_value_put(parcel, record->key, record->key_len);
    }
    if (record->value == NULL) {
        line_put(parcel, "streamit-tombstone: true", NULL, 0);
    }
    record_headers_put(parcel, record, is_decoded);

    if (parcel->text.len - head_pos > HEAD_BYTES_MAX || parcel->open.line_count > HOOK_LINES_MAX) {
        parcel->open = (struct hook_request){0};
        return refuse(parcel, "its key and headers need more than 32 KiB, or 64 headers");
    }
    return request_end(parcel);
}

/* ---- a request for all records -------------------------------------------------------------- */

static bool has_line_break(const uint8_t *value, size_t len)
{
    return memchr(value, '\n', len) != NULL || memchr(value, '\r', len) != NULL;
}

/* Check a value for a batch. With another content type than JSON, lines may be any text.
 * @param len  in and out: a text loses the end of its line, because the batch adds one */
static bool member_check(struct hook_parcel *parcel, const uint8_t *value, size_t *len)
{
    const struct hook_conf *conf = parcel->conf;
    bool is_text = conf->batch == HOOK_BATCH_LINES && conf->content_type != NULL &&
                   strcasestr(conf->content_type, "json") == NULL;

    if (is_text && *len > 0 && value[*len - 1] == '\n') {
        *len -= *len > 1 && value[*len - 2] == '\r' ? 2 : 1;
    }
    if (is_text && has_line_break(value, *len)) {
        return refuse(parcel, "its value has a line break, so it is not one line");
    }
    if (!is_text && !is_json(value, *len)) {
        return refuse(parcel, "its value is not JSON, so it cannot be in a batch");
    }
    return true;
}

static bool member_add(struct hook_parcel *parcel, const struct sti_record *record, bool is_decoded)
{
    const uint8_t *value = record->value;
    size_t len = record->value_len;
    bool is_array = parcel->conf->batch == HOOK_BATCH_ARRAY;

    /* A batch has no keys, so it cannot say what was deleted. Databases fail on a row `null`. */
    if (value == NULL) {
        parcel->has_met_tombstone = true;
        return true;
    }
    if (!is_decoded && !member_check(parcel, value, &len)) {
        return false;
    }

    char *at = sti_string_extend(&parcel->text, len + 1);
    if (at == NULL) {
        parcel->lacks_memory = true;
        return false;
    }

    if (is_array) {
        at[0] = parcel->open.record_count == 0 ? '[' : ',';
        memcpy(at + 1, value, len);
    } else {
        memcpy(at, value, len);
        at[len] = '\n';
    }

    /* JSON has line breaks only between its tokens. */
    for (size_t i = 0, end = !is_array && has_line_break(value, len) ? len : 0; i < end; i++) {
        at[i] = (char)(at[i] == '\n' || at[i] == '\r' ? ' ' : at[i]);
    }

    if (parcel->open.record_count++ == 0) {
        parcel->open.first = record->offset;
    }
    parcel->open.last = record->offset;
    sti_sip_word(&parcel->offsets, (uint64_t)record->offset, 1);
    return true;
}

bool hook_parcel_add(struct hook_parcel *parcel, const struct sti_record *record, bool is_decoded)
{
    return parcel->conf->batch == HOOK_BATCH_NONE ? single_add(parcel, record, is_decoded)
                                                  : member_add(parcel, record, is_decoded);
}

bool hook_parcel_seal(struct hook_parcel *parcel)
{
    bool is_array = parcel->conf->batch == HOOK_BATCH_ARRAY;
    const char *type = is_array ? JSON_TYPE : "application/x-ndjson";
    char id[48];

    if (parcel->open.record_count == 0) {
        return !parcel->lacks_memory;
    }
    put(parcel, "]", is_array);
    parcel->open.body_len = parcel->text.len;

    /* After a split, or with another filter, other records begin at the same offset. */
    int id_len = snprintf(id, sizeof id, "%" PRId64 "_%016" PRIx64, parcel->open.first,
                          sti_sip_end(&parcel->offsets, 0xff, 3));
    line_put(parcel, parcel->id_prefix, id, (size_t)id_len);
    origin_put(parcel);
    number_line_put(parcel, "streamit-last-offset: ", parcel->open.last);
    number_line_put(parcel, "streamit-records: ", parcel->open.record_count);
    content_type_put(parcel, type, strlen(type));
    return request_end(parcel);
}
