/* support.c -- see support.h. */
#include "support.h"

#include <inttypes.h>

#include "streamit/siphash.h"
#include "streamit/text.h"

/* jansson needs about 100 bytes for a value that takes 3 in the input. No request or record that
 * makes sense has this many, since a schema is a single string in it. */
enum { JSON_VALUES_MAX = 20000, EMPTY_DEPTH_MAX = 8 };

char *sr_memdup(const char *text, size_t len)
{
    if (text == NULL) {
        return NULL;
    }

    char *copy = memcpy(sti_xmalloc(len + 1), text, len);
    copy[len] = '\0';
    return copy;
}

char *sr_strdup(const char *text)
{
    return text == NULL ? NULL : sr_memdup(text, strlen(text));
}

bool sr_equal(const char *a, const char *b)
{
    return a == NULL || b == NULL ? a == b : strcmp(a, b) == 0;
}

bool sr_is_printable(const char *text)
{
    const unsigned char *at = (const unsigned char *)text, *end = at + strlen(text);

    while (at < end) {
        size_t len = sti_utf8_len(at, (size_t)(end - at));
        if (len == 0 || *at < 0x20 || *at == 0x7f) {
            return false;
        }
        at += len;
    }
    return true;
}

/* ---- texts ---------------------------------------------------------------------------------- */

static void text_add(struct sti_string *text, const void *bytes, size_t len)
{
    memcpy(sti_xcheck(sti_string_extend(text, len)), bytes, len);
}

void sr_buffer_put(struct sti_string *text, const char *string)
{
    text_add(text, string, strlen(string));
}

void sr_buffer_printf(struct sti_string *text, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    /* NOLINTNEXTLINE(clang-analyzer-valist.Uninitialized) */
    size_t len = (size_t)vsnprintf(NULL, 0, format, args);
    va_end(args);

    char *added = sti_xcheck(sti_string_extend(text, len));
    va_start(args, format);
    (void)vsnprintf(added, len + 1, format, args);
    va_end(args);
}

void sr_buffer_quote(struct sti_string *text, const char *bytes, size_t len)
{
    const unsigned char *at = (const unsigned char *)bytes, *end = at + len, *plain = at;

    text_add(text, "\"", 1);

    while (at < end) {
        size_t step = sti_utf8_len(at, (size_t)(end - at));
        if (step > 0 && *at >= 0x20 && *at != '"' && *at != '\\') {
            at += step;
            continue;
        }

        text_add(text, plain, (size_t)(at - plain));
        if (*at == '"' || *at == '\\' || *at == '\n') {
            text_add(text, (const char[]){'\\', (char)(*at == '\n' ? 'n' : *at)}, 2);
        } else {
            sr_buffer_printf(text, "\\u%04x", step == 0 ? 0xfffdu : *at);
        }
        plain = ++at;
    }

    text_add(text, plain, (size_t)(at - plain));
    text_add(text, "\"", 1);
}

void sr_buffer_comma(struct sti_string *text)
{
    if (text->len > 0 && text->data[text->len - 1] != '[' && text->data[text->len - 1] != '{') {
        text_add(text, ",", 1);
    }
}

void sr_buffer_string(struct sti_string *text, const char *name, const char *value)
{
    if (value != NULL) {
        sr_buffer_comma(text);
        sr_buffer_quote(text, name, strlen(name));
        text_add(text, ":", 1);
        sr_buffer_quote(text, value, strlen(value));
    }
}

void sr_buffer_number(struct sti_string *text, const char *name, int64_t value)
{
    sr_buffer_comma(text);
    sr_buffer_printf(text, "\"%s\":%" PRId64, name, value);
}

void sr_buffer_members(struct sti_string *text, const char *members)
{
    if (members != NULL) {
        sr_buffer_comma(text);
        sr_buffer_put(text, members);
    }
}

void sr_buffer_clear(struct sti_string *text)
{
    free(text->data);
    *text = (struct sti_string){0};
}

/* ---- indexes -------------------------------------------------------------------------------- */

uint32_t sr_index_seek(const struct sr_index *index, const void *key,
                       int (*compare)(const void *key, const void *item))
{
    uint32_t low = 0, high = index->count;

    while (low < high) {
        uint32_t middle = low + (high - low) / 2;
        if (compare(key, index->items[middle]) > 0) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

void *sr_index_find(const struct sr_index *index, const void *key,
                    int (*compare)(const void *key, const void *item))
{
    uint32_t position = sr_index_seek(index, key, compare);
    bool found = position < index->count && compare(key, index->items[position]) == 0;
    return found ? index->items[position] : NULL;
}

void sr_index_insert(struct sr_index *index, uint32_t position, void *item)
{
    if (index->count == index->room) {
        index->room += index->room / 2 + 1;
        index->items = sti_xrealloc(index->items, index->room * sizeof(void *));
    }

    memmove(index->items + position + 1, index->items + position,
            (index->count - position) * sizeof(void *));
    index->items[position] = item;
    index->count++;
}

void sr_index_remove(struct sr_index *index, uint32_t position, const void *item)
{
    while (index->items[position] != item) {
        position++;
    }

    index->count--;
    memmove(index->items + position, index->items + position + 1,
            (index->count - position) * sizeof(void *));

    if (index->count == 0) {
        free(index->items);
        *index = (struct sr_index){0};
    }
}

/* ---- hashes --------------------------------------------------------------------------------- */

/* The message is `previous` in little-endian order, followed by the data. */
uint64_t sr_hash(const struct sr_hash_key *key, uint64_t previous, const void *data, size_t len)
{
    struct sti_sip sip = sti_sip_begin(key->words);

    sti_sip_word(&sip, previous, 2);
    sti_sip_bytes(&sip, data, len, sizeof previous + len, 2);
    return sti_sip_end(&sip, 0xff, 4);
}

uint64_t sr_hash_number(const struct sr_hash_key *key, uint64_t previous, uint64_t number)
{
    return sr_hash(key, previous, &number, sizeof number);
}

uint64_t sr_hash_string(const struct sr_hash_key *key, uint64_t previous, const char *string)
{
    return string == NULL ? sr_hash(key, previous, "", 0)
                          : sr_hash(key, previous, string, strlen(string) + 1);
}

/* ---- JSON ----------------------------------------------------------------------------------- */

static size_t json_values_count(const char *data, size_t len)
{
    size_t count = 0;
    bool in_string = false;

    for (size_t i = 0; i < len; i++) {
        if (data[i] == '"') {
            in_string = !in_string;
        } else if (in_string) {
            i += data[i] == '\\';
        } else {
            count += data[i] == ',' || data[i] == '[' || data[i] == '{';
        }
    }
    return count;
}

json_t *sr_object_load(const void *data, size_t len, struct sti_err *err)
{
    if (len > JSON_VALUES_MAX && json_values_count(data, len) > JSON_VALUES_MAX) {
        (void)sti_err_set(err, STI_E_INVALID_ARGUMENT, "it has more than %d JSON values",
                          JSON_VALUES_MAX);
        return NULL;
    }

    /* A huge number in a field that is not ours must not hide the schema beside it. */
    json_error_t error;
    json_t *json = json_loadb(len == 0 ? "" : data, len, JSON_ALLOW_NUL, &error);
    if (json == NULL && json_error_code(&error) == json_error_numeric_overflow) {
        json = json_loadb(data, len, JSON_ALLOW_NUL | JSON_DECODE_INT_AS_REAL, &error);
    }

    if (json_is_object(json)) {
        return json;
    }

    (void)sti_err_set(err, STI_E_INVALID_ARGUMENT, "it is not a JSON object%s%s",
                      json == NULL ? ": " : "", json == NULL ? error.text : "");
    json_decref(json);
    return NULL;
}

const char *sr_member_string(const json_t *object, const char *name)
{
    const json_t *member = json_object_get(object, name);
    const char *string = json_string_value(member);
    return string != NULL && strlen(string) == json_string_length(member) ? string : NULL;
}

bool sr_member_int32(const json_t *object, const char *name, int32_t *out)
{
    const json_t *member = json_object_get(object, name);
    double value = json_number_value(member);

    if (!json_is_number(member) || value < INT32_MIN || value > INT32_MAX ||
        value != (double)(int32_t)value) {
        return false;
    }
    *out = (int32_t)value;
    return true;
}

static bool is_empty(json_t *value, int depth)
{
    if (!json_is_object(value) && !json_is_array(value)) {
        return value == NULL || json_is_null(value);
    }
    if (json_is_array(value) || depth == EMPTY_DEPTH_MAX) {
        return json_array_size(value) + json_object_size(value) == 0;
    }

    for (void *at = json_object_iter(value); at != NULL; at = json_object_iter_next(value, at)) {
        if (!is_empty(json_object_iter_value(at), depth + 1)) {
            return false;
        }
    }
    return true;
}

bool sr_is_empty(const json_t *value)
{
    return is_empty((json_t *)(uintptr_t)value, 0);
}
