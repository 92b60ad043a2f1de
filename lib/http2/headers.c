/* headers.c -- decodes received headers, and encodes headers and the final status of a call.
 *
 * On the wire, the value of a name that ends with "-bin" is base64, and grpc-message is
 * percent-encoded. The user sees both decoded.
 */
#include <string.h>

#include "http2_internal.h"
#include "streamit/base64.h"

static bool is_binary(const char *name, size_t len)
{
    return len > 4 && memcmp(name + len - 4, "-bin", 4) == 0;
}

/* ---- decode ---------------------------------------------------------------------------------- */

void h2_headers_add(struct headers *headers, const uint8_t *name, size_t name_len,
                    const uint8_t *value, size_t value_len)
{
    headers->counted += name_len + value_len + 32; /* the size as RFC 9113 defines it */
    if (headers->counted > HEADER_BYTES_MAX || headers->count == HEADERS_MAX) {
        headers->too_large = true;
        return;
    }

    char *text = headers->text + headers->used;
    memcpy(text, name, name_len);
    text[name_len] = '\0';
    memcpy(text + name_len + 1, value, value_len);
    text[name_len + 1 + value_len] = '\0';
    headers->fields[headers->count++] =
        (struct h2_header){.name = text, .value = text + name_len + 1, .value_len = value_len};
    headers->used += name_len + value_len + 2;
}

const char *h2_headers_find(const struct headers *headers, const char *name)
{
    for (size_t i = 0; i < headers->count; i++) {
        if (headers->fields[i].name[0] == name[0] && strcmp(headers->fields[i].name, name) == 0) {
            return headers->fields[i].value;
        }
    }
    return NULL;
}

void h2_headers_keep_metadata(struct headers *headers)
{
    size_t kept = 0;
    for (size_t i = 0; i < headers->count; i++) {
        struct h2_header *field = &headers->fields[i];
        bool is_reserved = field->name[0] == ':' || strcmp(field->name, "te") == 0 ||
                           strcmp(field->name, "content-type") == 0 ||
                           strncmp(field->name, "grpc-", 5) == 0;
        if (is_reserved) {
            continue;
        }

        if (is_binary(field->name, strlen(field->name))) {
            char *value = (char *)(uintptr_t)field->value; /* gRPC needs no padding */
            (void)sti_base64_decode(value, &field->value_len, value, field->value_len);
            value[field->value_len] = '\0';
        }
        headers->fields[kept++] = *field;
    }

    headers->count = kept;
}

uint64_t h2_timeout_us(const char *text)
{
    static const char units[] = "HMSmun";
    static const uint64_t us[] = {3600000000u, 60000000u, 1000000u, 1000u, 1u, 0u};
    uint64_t n = 0;
    size_t digits = 0;

    for (; text[digits] >= '0' && text[digits] <= '9' && digits < 8; digits++) {
        n = n * 10 + (uint64_t)(text[digits] - '0');
    }

    const char *unit = text[digits] != '\0' ? strchr(units, text[digits]) : NULL;
    if (digits == 0 || unit == NULL || text[digits + 1] != '\0') {
        return UINT64_MAX;
    }
    return *unit == 'n' ? n / 1000 : n * us[unit - units];
}

static int hex(char c)
{
    if (c >= '0' && c <= '9') {
        return c - '0';
    }
    if (c >= 'A' && c <= 'F') {
        return c - 'A' + 10;
    }
    if (c >= 'a' && c <= 'f') {
        return c - 'a' + 10;
    }
    return -1;
}

void h2_percent_decode(char *text)
{
    char *out = text;
    while (*text != '\0') {
        int high = text[0] == '%' ? hex(text[1]) : -1;
        int low = high >= 0 ? hex(text[2]) : -1;
        bool coded = low >= 0 && high * 16 + low != 0;
        *out++ = coded ? (char)(high * 16 + low) : text[0];
        text += coded ? 3 : 1;
    }
    *out = '\0';
}

/* ---- encode ---------------------------------------------------------------------------------- */

size_t h2_field_size(const struct h2_header *header)
{
    return strlen(header->name) + STI_BASE64_LEN(header->value_len);
}

char *h2_field_put(nghttp2_nv *field, char *at, const struct h2_header *header)
{
    size_t name_len = strlen(header->name), value_len = header->value_len;

    memcpy(at, header->name, name_len);
    if (is_binary(header->name, name_len)) {
        value_len = sti_base64_encode(at + name_len, header->value, value_len, false);
    } else if (value_len > 0) {
        memcpy(at + name_len, header->value, value_len);
    }

    *field = (nghttp2_nv){.name = (uint8_t *)at,
                          .value = (uint8_t *)at + name_len,
                          .namelen = name_len,
                          .valuelen = value_len};
    return at + name_len + value_len;
}

/* Escape '%' and all bytes that are not printable ASCII. @return the number of bytes written */
static size_t percent_encode(char *out, const char *text)
{
    static const char digits[] = "0123456789ABCDEF";
    size_t n = 0;
    for (; *text != '\0'; text++) {
        uint8_t c = (uint8_t)*text;
        if (c >= ' ' && c <= '~' && c != '%') {
            out[n++] = *text;
        } else {
            out[n++] = '%';
            out[n++] = digits[c >> 4];
            out[n++] = digits[c & 15];
        }
    }
    return n;
}

size_t h2_final_status_size(const struct h2_status *status)
{
    size_t size = sizeof(struct final_status) +
                  (status->trailer_count + 2 + RESPONSE_FIELDS) * sizeof(nghttp2_nv);

    size += strlen(status->message) * 4 + 1;
    for (size_t i = 0; i < status->trailer_count; i++) {
        size += h2_field_size(&status->trailers[i]);
    }
    return size;
}

struct final_status *h2_final_status_put(void *at, const struct h2_status *status)
{
    struct final_status *final_status = at;
    char *text = (char *)&final_status->fields[status->trailer_count + 2 + RESPONSE_FIELDS];
    size_t len = strlen(status->message);

    final_status->code = status->code;
    final_status->message = text;
    memcpy(text, status->message, len + 1);
    text += len + 1;

    unsigned code = (unsigned)status->code % 100;
    size_t digits = 0;

    if (code >= 10) {
        final_status->digits[digits++] = (char)('0' + code / 10);
    }

    final_status->digits[digits++] = (char)('0' + code % 10);
    final_status->digits[digits] = '\0';
    final_status->fields[0] = H2_FIELD(":status", "200", 3);
    final_status->fields[1] = H2_FIELD("content-type", "application/grpc", 16);
    final_status->fields[2] = H2_FIELD("grpc-accept-encoding", "identity", 8);
    final_status->fields[3] = H2_FIELD("grpc-status", final_status->digits, digits);
    final_status->count = 4;

    if (len > 0) {
        size_t coded = percent_encode(text, status->message);
        final_status->fields[final_status->count++] = H2_FIELD("grpc-message", text, coded);
        text += coded;
    }

    for (size_t i = 0; i < status->trailer_count; i++) {
        text =
            h2_field_put(&final_status->fields[final_status->count++], text, &status->trailers[i]);
    }
    return final_status;
}
