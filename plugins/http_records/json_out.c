/* json_out.c -- writes records and errors as JSON. */
#include "records.h"
#include "streamit/base64.h"
#include "streamit/text.h"

enum {
    TEXT_LEN_MAX = 255,
    MESSAGE_LEN_MAX = 400,
    ESCAPE_LEN_MAX = 6, /* of \u001F */
    CHAR_LEN_MAX = 4,
    PIECE_BYTES = 4096 /* of a string, for which the worst case is reserved at once */
};

/* ---- text ------------------------------------------------------------------------------------ */

char *records_grow(struct records_text *out, size_t len)
{
    size_t capacity = sti_grown_capacity(out->capacity, len < 512 ? 512 : len);
    char *data = capacity == 0 || out->has_failed ? NULL : realloc(out->data, capacity);
    if (data == NULL) {
        out->has_failed = true;
        return NULL;
    }

    out->data = data;
    out->capacity = capacity;
    return data + out->len;
}

void records_put_number(struct records_text *out, int64_t number)
{
    char text[sizeof "-9223372036854775808"], *end = text + sizeof text, *at = end;
    uint64_t rest = number < 0 ? 0 - (uint64_t)number : (uint64_t)number;

    do {
        *--at = (char)('0' + rest % 10);
        rest /= 10;
    } while (rest > 0);

    if (number < 0) {
        *--at = '-';
    }
    records_put(out, at, (size_t)(end - at));
}

/* Write the escape of an ASCII character. @return the position after it */
static char *escape_write(char *to, uint8_t byte)
{
    static const char letters[128] = {['"'] = '"',  ['\\'] = '\\', ['\b'] = 'b', ['\f'] = 'f',
                                      ['\n'] = 'n', ['\r'] = 'r',  ['\t'] = 't'};

    *to++ = '\\';
    if (letters[byte] != '\0') {
        *to++ = letters[byte];
        return to;
    }

    const char code[] = {'u', '0', '0', (char)('0' + (byte >> 4)), "0123456789ABCDEF"[byte & 15]};
    memcpy(to, code, sizeof code);
    return to + sizeof code;
}

/* Add the characters of a string, as far as they are UTF-8. @return the number of bytes taken */
static size_t characters_put(struct records_text *out, const uint8_t *text, size_t len)
{
    size_t pos = 0;

    while (pos < len) {
        size_t stop = len - pos < PIECE_BYTES ? len : pos + PIECE_BYTES;
        char *to = records_reserve(out, (stop - pos) * ESCAPE_LEN_MAX + CHAR_LEN_MAX);
        if (to == NULL) {
            return len;
        }

        while (pos < stop) {
            uint8_t byte = text[pos];
            if (byte >= ' ' && byte < 0x80 && byte != '"' && byte != '\\') {
                *to++ = (char)text[pos++];
                continue;
            }
            if (byte < 0x80) {
                to = escape_write(to, text[pos++]);
                continue;
            }

            size_t char_len = sti_utf8_len(text + pos, len - pos);
            if (char_len == 0) {
                break;
            }
            memcpy(to, text + pos, char_len);
            to += char_len;
            pos += char_len;
        }

        out->len = (size_t)(to - out->data);
        if (pos < stop) {
            break;
        }
    }
    return pos;
}

void records_put_message(struct records_text *out, const char *text)
{
    size_t len = strlen(text), pos = 0;

    records_put_text(out, "\"");
    while ((pos += characters_put(out, (const uint8_t *)text + pos, len - pos)) < len) {
        records_put_text(out, "?");
        pos++;
    }
    records_put_text(out, "\"");
}

/* ---- records --------------------------------------------------------------------------------- */

/* Add the end of a member's name, and bytes as its value. Unless they are UTF-8, the name gets the
 * suffix _base64. */
static void bytes_put(struct records_text *out, const void *data, size_t len)
{
    size_t before = out->len;

    if (data == NULL) {
        records_put_text(out, "\":null");
        return;
    }

    records_put_text(out, "\":\"");
    if (characters_put(out, data, len) < len) {
        out->len = before;
        records_put_text(out, "_base64\":\"");

        char *to = records_reserve(out, STI_BASE64_LEN(len));
        out->len += to != NULL ? sti_base64_encode(to, data, len, true) : 0;
    }
    records_put_text(out, "\"");
}

static void headers_put(struct records_text *out, const struct sti_record *record)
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

        records_put_text(out, i > 0 ? ",{\"name" : "{\"name");
        bytes_put(out, name, name_len);
        records_put_text(out, ",\"value");
        bytes_put(out, value_len < 0 ? NULL : value, (size_t)value_len);
        records_put_text(out, "}");
    }
}

void records_put_record(struct records_text *out, const char *topic, int32_t partition,
                        const struct sti_record *record, const char *error)
{
    records_put_text(out, "{\"topic\":\"");
    records_put_text(out, topic);
    records_put_text(out, "\",\"partition\":");
    records_put_number(out, partition);
    records_put_text(out, ",\"offset\":");
    records_put_number(out, record->offset);
    records_put_text(out, ",\"timestamp\":");
    records_put_number(out, record->timestamp);

    records_put_text(out, ",\"key");
    bytes_put(out, record->key, record->key_len);
    records_put_text(out, ",\"value");
    bytes_put(out, record->value, record->value_len);
    if (error != NULL) {
        records_put_text(out, ",\"value_error\":");
        records_put_message(out, error);
    }

    records_put_text(out, ",\"headers\":[");
    headers_put(out, record);
    records_put_text(out, "]}");
}

/* ---- errors ---------------------------------------------------------------------------------- */

static void reason_put(struct records_text *out, const struct sti_err *err)
{
    bool is_unknown = (err->traits & STI_TRAIT_INDEFINITE) != 0;
    char message[MESSAGE_LEN_MAX];

    (void)snprintf(message, sizeof message, "%s%s: %s",
                   is_unknown ? "OUTCOME_UNKNOWN: the record may be stored; " : "",
                   sti_status_name(err->code), err->msg);
    records_put_message(out, message);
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

void records_put_error(struct records_text *out, const struct sti_err *err)
{
    records_put_text(out, "\"error_code\":");
    records_put_number(out, error_code_of(sti_http_status_of(err), err));
    records_put_text(out, ",\"message\":");
    reason_put(out, err);
    records_put_text(out, "}");
}

/* ---- responses ------------------------------------------------------------------------------- */

void records_flush(struct records_writer *out)
{
    if (out->len > 0) {
        (void)out->request->write(out->request, out->buffer, out->len);
    }
    out->len = 0;
}

static void write_bytes(struct records_writer *out, const char *data, size_t len)
{
    if (len > sizeof out->buffer - out->len) {
        records_flush(out);
    }

    if (len > sizeof out->buffer) {
        (void)out->request->write(out->request, data, len);
    } else {
        memcpy(out->buffer + out->len, data, len);
        out->len += len;
    }
}

/* Add a short text, and free it. */
static void write_text(struct records_writer *out, struct records_text *text)
{
    write_bytes(out, sti_xcheck(text->has_failed ? NULL : text->data), text->len);
    free(text->data);
}

void records_write(struct records_writer *out, const char *fmt, ...)
{
    char text[TEXT_LEN_MAX + 1];
    va_list args;

    va_start(args, fmt);
    (void)vsnprintf(text, sizeof text, fmt, args);
    va_end(args);

    write_bytes(out, text, strlen(text));
}

void records_respond(struct records_writer *out, int status)
{
    const struct sti_http_request *request = out->request;

    write_bytes(out, "\n", 1); /* for a terminal */
    request->respond(request, status, records_state_of(request)->response_type, out->buffer,
                     out->len);
}

void records_write_reason(struct records_writer *out, const struct sti_err *err)
{
    struct records_text text = {0};

    reason_put(&text, err);
    write_text(out, &text);
}

void records_respond_error(struct records_writer *out, const struct sti_err *err)
{
    struct records_text text = {0};

    records_put_error(&text, err);
    write_text(out, &text);
    records_respond(out, sti_http_status_of(err));
}

void records_refuse(const struct sti_http_request *request, int status, const char *fmt, ...)
{
    char message[MESSAGE_LEN_MAX];
    va_list args;

    va_start(args, fmt);
    (void)vsnprintf(message, sizeof message, fmt, args);
    va_end(args);

    struct records_writer out = {.request = request};
    struct records_text text = {0};
    records_write(&out, "{\"error_code\":%d,\"message\":", status);
    records_put_message(&text, message);
    write_text(&out, &text);
    records_write(&out, "}");
    records_respond(&out, status);
}
