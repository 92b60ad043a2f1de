/* json_out.c -- writes records and errors as JSON, directly into the body of a response.
 *
 * The listener counts that body against the client's memory, so nothing is allocated here.
 */
#include "records.h"
#include "streamit/base64.h"
#include "streamit/text.h"

enum { TEXT_LEN_MAX = 255, MESSAGE_LEN_MAX = 400 };

/* ---- bytes ----------------------------------------------------------------------------------- */

static void send_bytes(struct records_writer *out, const char *data, size_t len)
{
    if (len > 0 && !out->request->write(out->request, data, len)) {
        out->is_full = true;
    }
}

void records_flush(struct records_writer *out)
{
    send_bytes(out, out->buffer, out->len);
    out->len = 0;
}

static void put(struct records_writer *out, const char *data, size_t len)
{
    out->total += len;
    if (out->request == NULL) {
        return;
    }

    if (len > sizeof out->buffer - out->len) {
        records_flush(out);
    }

    if (len > sizeof out->buffer) {
        send_bytes(out, data, len);
    } else {
        memcpy(out->buffer + out->len, data, len);
        out->len += len;
    }
}

void records_write(struct records_writer *out, const char *fmt, ...)
{
    char text[TEXT_LEN_MAX + 1];
    va_list args;

    va_start(args, fmt);
    (void)vsnprintf(text, sizeof text, fmt, args);
    va_end(args);

    put(out, text, strlen(text));
}

/* ---- strings --------------------------------------------------------------------------------- */

static void put_escape(struct records_writer *out, uint8_t byte)
{
    static const char meanings[] = "\"\\\b\f\n\r\t", letters[] = "\"\\bfnrt";
    static const char digits[] = "0123456789ABCDEF";

    const char *meaning = memchr(meanings, byte, sizeof meanings - 1);
    if (meaning != NULL) {
        put(out, (const char[]){'\\', letters[meaning - meanings]}, 2);
    } else if (byte < ' ') {
        put(out, (const char[]){'\\', 'u', '0', '0', digits[byte >> 4], digits[byte & 15]}, 6);
    } else {
        put(out, "?", 1);
    }
}

/* A byte that is not UTF-8 becomes '?'. Only messages have such bytes, when they quote a request. */
static void put_string(struct records_writer *out, const char *text, size_t len)
{
    const char *plain = text, *at = text, *end = text + len;

    put(out, "\"", 1);
    while (at < end) {
        size_t char_len = sti_utf8_len(at, (size_t)(end - at));
        bool needs_escape = (uint8_t)*at < ' ' || *at == '"' || *at == '\\';
        if (char_len > 0 && !needs_escape) {
            at += char_len;
            continue;
        }

        put(out, plain, (size_t)(at - plain));
        put_escape(out, (uint8_t)*at);
        plain = ++at;
    }

    put(out, plain, (size_t)(at - plain));
    put(out, "\"", 1);
}

static void put_base64(struct records_writer *out, const uint8_t *data, size_t len)
{
    enum { PIECE = 3 * 256 }; /* a multiple of 3 needs no padding */
    char text[STI_BASE64_LEN(PIECE)];

    put(out, "\"", 1);
    for (size_t pos = 0; pos < len; pos += PIECE) {
        size_t piece = len - pos < PIECE ? len - pos : PIECE;
        put(out, text, sti_base64_encode(text, data + pos, piece, true));
    }
    put(out, "\"", 1);
}

/* ---- records --------------------------------------------------------------------------------- */

/* Add bytes as the member `name`, or as NAME_base64 if they are not UTF-8. */
static void put_member(struct records_writer *out, const char *name, const void *data, size_t len)
{
    if (data == NULL) {
        records_write(out, "\"%s\":null", name);
    } else if (sti_utf8_is_valid(data, len)) {
        records_write(out, "\"%s\":", name);
        put_string(out, data, len);
    } else {
        records_write(out, "\"%s_base64\":", name);
        put_base64(out, data, len);
    }
}

static void put_headers(struct records_writer *out, const struct sti_record *record)
{
    const uint8_t *pos = record->headers, *value;
    const char *name;
    uint32_t name_len;
    int64_t value_len;

    for (uint32_t i = 0; i < record->header_count; i++) {
        const uint8_t *end = record->headers + record->headers_len;
        if (sti_record_header_next(&pos, end, &name, &name_len, &value, &value_len) != STI_OK) {
            return;
        }

        records_write(out, "%s{", i > 0 ? "," : "");
        put_member(out, "name", name, name_len);
        put(out, ",", 1);
        put_member(out, "value", value_len < 0 ? NULL : value, (size_t)value_len);
        put(out, "}", 1);
    }
}

void records_write_record(struct records_writer *out, const char *topic, int32_t partition,
                          const struct sti_record *record)
{
    put(out, "{", 1);
    put_member(out, "topic", topic, strlen(topic));
    records_write(out, ",\"partition\":%d,\"offset\":%lld,\"timestamp\":%lld,", partition,
                  (long long)record->offset, (long long)record->timestamp);

    put_member(out, "key", record->key, record->key_len);
    put(out, ",", 1);
    put_member(out, "value", record->value, record->value_len);

    records_write(out, ",\"headers\":[");
    put_headers(out, record);
    records_write(out, "]}");
}

/* ---- responses ------------------------------------------------------------------------------- */

void records_respond(struct records_writer *out, int status)
{
    const struct sti_http_request *request = out->request;

    put(out, "\n", 1); /* for a terminal */
    request->respond(request, status, records_state_of(request)->response_type, out->buffer,
                     out->len);
}

void records_write_reason(struct records_writer *out, const struct sti_err *err)
{
    bool is_unknown = (err->traits & STI_TRAIT_INDEFINITE) != 0;
    char message[MESSAGE_LEN_MAX];

    (void)snprintf(message, sizeof message, "%s%s: %s",
                   is_unknown ? "OUTCOME_UNKNOWN: the record may be stored; " : "",
                   sti_status_name(err->code), err->msg);
    put_string(out, message, strlen(message));
}

/* The REST proxy has codes of five digits for some errors. All others repeat the status. */
static int error_code_of(int status, const struct sti_err *err)
{
    switch (status) {
    case 401:
        return 40101;
    case 403:
        return 40301;
    case 404:
        return err->code == STI_E_UNKNOWN_PARTITION ? 40402 : 40401;
    default:
        return status;
    }
}

void records_respond_error(struct records_writer *out, const struct sti_err *err)
{
    int status = sti_http_status_of(err);

    records_write(out, "\"error_code\":%d,\"message\":", error_code_of(status, err));
    records_write_reason(out, err);
    put(out, "}", 1);
    records_respond(out, status);
}

void records_refuse(const struct sti_http_request *request, int status, const char *fmt, ...)
{
    char message[MESSAGE_LEN_MAX];
    va_list args;

    va_start(args, fmt);
    (void)vsnprintf(message, sizeof message, fmt, args);
    va_end(args);

    struct records_writer out = {.request = request};
    records_write(&out, "{\"error_code\":%d,\"message\":", status);
    put_string(&out, message, strlen(message));
    put(&out, "}", 1);
    records_respond(&out, status);
}
