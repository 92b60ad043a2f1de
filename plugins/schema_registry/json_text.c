/* json_text.c -- reads and prints JSON with exact numbers; see json_text.h.
 *
 * A scan of the text comes before jansson. It checks the nesting, charges the memory that the tree
 * will need, and replaces each number by its position in the text. After jansson has parsed that,
 * each position is replaced by the digits that are there.
 */
#include "json_text.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#define NUMBER_MARK  '\xff'
#define DIGITS       "0123456789"
#define NUMBER_BYTES DIGITS "+-.eE"

enum {
    /* One level of Avro is up to four of JSON: a union, a record, its fields and a field. The rest
     * is for defaults and annotations. */
    NESTING_MAX = 4 * SR_DEPTH_MAX + 16,
    EXPONENT_DIGITS_MAX = 18,
    /* What jansson allocates for a value, with the overhead of malloc. */
    OBJECT_BYTES = 240,
    ARRAY_BYTES = 144,
    SCALAR_BYTES = 96
};

/* The length of the number at `at` (RFC 8259, section 6), or 0 if it is malformed. */
static size_t number_len(const char *at)
{
    const char *end = at + (*at == '-');
    size_t digits = strspn(end, DIGITS);
    if (digits == 0 || (digits > 1 && *end == '0')) {
        return 0;
    }
    end += digits;

    if (*end == '.') {
        digits = strspn(end + 1, DIGITS);
        if (digits == 0) {
            return 0;
        }
        end += 1 + digits;
    }

    if (*end == 'e' || *end == 'E') {
        end += end[1] == '+' || end[1] == '-' ? 2 : 1;
        digits = strspn(end, DIGITS);
        if (digits == 0 || digits > EXPONENT_DIGITS_MAX) {
            return 0;
        }
        end += digits;
    }

    return strspn(end, NUMBER_BYTES) == 0 ? (size_t)(end - at) : 0;
}

/* The length of the string at `at`, with its quotes. jansson reports one that does not end. */
static size_t string_len(const char *at)
{
    size_t len = 1;
    while (at[len] != '\0' && at[len] != '"') {
        len += at[len] == '\\' && at[len + 1] != '\0' ? 2 : 1;
    }
    return len + (at[len] == '"');
}

/* Skip the comment at `at`, but keep its line breaks for the line numbers in errors.
 * @return its length */
static size_t skip_comment(struct sr_work *work, const char *at, struct sti_string *out)
{
    size_t len = 2;

    sr_text_put(work, out, " ");
    if (at[1] == '/') {
        return strcspn(at, "\n");
    }

    for (; at[len] != '*' || at[len + 1] != '/'; len++) {
        if (at[len] == '\0') {
            sr_fail(work, STI_E_INVALID_ARGUMENT, "not valid JSON: a comment does not end");
            return len;
        }
        if (at[len] == '\n') {
            sr_text_put(work, out, "\n");
        }
    }
    return len + 2;
}

/* Write the position of the number at `at` in its place. @return its length */
static size_t replace_number(struct sr_work *work, const char *text, const char *at,
                             struct sti_string *out)
{
    size_t len = number_len(at);
    if (len == 0) {
        sr_fail(work, STI_E_INVALID_ARGUMENT, "not valid JSON: malformed number near '%.24s'", at);
        return 0;
    }

    char position[24];
    (void)snprintf(position, sizeof position, " %zu", (size_t)(at - text));
    sr_text_put(work, out, position);
    sr_charge(work, 1, SCALAR_BYTES + len);
    return len;
}

/* Write the text that jansson will parse. */
static void scan(struct sr_work *work, const char *text, bool comments, struct sti_string *out)
{
    int nesting = 0;

    for (const char *at = text; *at != '\0' && work->rc == STI_OK;) {
        if (*at == '-' || (*at >= '0' && *at <= '9')) {
            at += replace_number(work, text, at, out);
            continue;
        }
        if (comments && at[0] == '/' && (at[1] == '/' || at[1] == '*')) {
            at += skip_comment(work, at, out);
            continue;
        }

        size_t len = 1;
        if (*at == '"') {
            len = string_len(at);
            sr_charge(work, 1, SCALAR_BYTES + len);
        } else if (*at == '{' || *at == '[') {
            nesting++;
            sr_charge(work, 1, *at == '{' ? OBJECT_BYTES : ARRAY_BYTES);
        } else if (*at == '}' || *at == ']') {
            nesting--;
        }
        if (nesting > NESTING_MAX) {
            sr_fail(work, STI_E_INVALID_ARGUMENT,
                    "the schema is nested too deeply; the limit is %d levels", SR_DEPTH_MAX);
        }

        sr_text_add(work, out, at, len);
        at += len;
    }
}

/* The marked string for the number at a position. @return NULL without memory */
static json_t *number_at(const char *text, const json_t *position)
{
    const char *at = text + json_integer_value(position);
    size_t len = number_len(at);
    char *marked = malloc(len + 1);
    if (marked == NULL) {
        return NULL;
    }

    marked[0] = NUMBER_MARK;
    memcpy(marked + 1, at, len);
    json_t *number = json_stringn_nocheck(marked, len + 1);
    free(marked);
    return number;
}

/* Replace the positions inside an object or array by their numbers. @return 0, or -1 without
 * memory */
static int restore_numbers(const char *text, json_t *json)
{
    int rc = 0;

    for (size_t i = 0; i < json_array_size(json) && rc == 0; i++) {
        json_t *item = json_array_get(json, i);
        rc = json_is_integer(item) ? json_array_set_new(json, i, number_at(text, item))
                                   : restore_numbers(text, item);
    }

    for (void *it = json_object_iter(json); it != NULL && rc == 0;
         it = json_object_iter_next(json, it)) {
        json_t *value = json_object_iter_value(it);
        rc = json_is_integer(value) ? json_object_iter_set_new(json, it, number_at(text, value))
                                    : restore_numbers(text, value);
    }
    return rc;
}

json_t *sr_json_load(struct sr_work *work, const struct sr_input *input, bool comments)
{
    struct sti_string scanned = {0};
    json_error_t error;
    json_t *json = NULL;

    sr_text_put(work, &scanned, "");
    scan(work, input->text, comments, &scanned);
    if (work->rc == STI_OK) {
        json = json_loadb(scanned.data, scanned.len, JSON_DECODE_ANY | JSON_ALLOW_NUL, &error);
    }
    free(scanned.data);
    if (work->rc != STI_OK) {
        return NULL;
    }

    if (json == NULL) {
        /* jansson quotes the token at which it stopped, but a position would confuse. */
        char *near = strstr(error.text, " near '");
        if (near != NULL && strspn(near + strlen(" near '"), DIGITS) > 0) {
            *near = '\0';
        }
        bool no_memory = json_error_code(&error) == json_error_out_of_memory;
        sr_fail(work, no_memory ? STI_E_NO_MEMORY : STI_E_INVALID_ARGUMENT,
                "not valid JSON: line %d: %s", error.line, error.text);
        return NULL;
    }

    if (json_is_integer(json)) {
        json_t *number = number_at(input->text, json);
        json_decref(json);
        json = number;
    } else if (restore_numbers(input->text, json) != 0) {
        json_decref(json);
        json = NULL;
    }
    sr_allocated(work, json);
    return json;
}

const char *sr_json_string(const json_t *json)
{
    const char *text = json_string_value(json);
    return text != NULL && text[0] != NUMBER_MARK ? text : NULL;
}

const char *sr_json_number(const json_t *json)
{
    const char *text = json_string_value(json);
    return text != NULL && text[0] == NUMBER_MARK ? text + 1 : NULL;
}

const char *sr_json_name(const json_t *json)
{
    const char *text = sr_json_string(json);
    return text != NULL && strlen(text) == json_string_length(json) ? text : NULL;
}

/* ---- printing */

/* Only what JSON requires is escaped, and with the spelling of Confluent's server. */
static void quote(struct sr_work *work, struct sti_string *text, const char *bytes, size_t len)
{
    static const char special[] = "\"\\\b\f\n\r\t", letters[] = "\"\\bfnrt";
    size_t done = 0;

    sr_text_put(work, text, "\"");
    for (size_t i = 0; i < len; i++) {
        unsigned char byte = (unsigned char)bytes[i];
        if (byte >= ' ' && byte != '"' && byte != '\\') {
            continue;
        }

        char escape[8];
        const char *found = memchr(special, byte, sizeof special - 1);
        if (found != NULL) {
            (void)snprintf(escape, sizeof escape, "\\%c", letters[found - special]);
        } else {
            (void)snprintf(escape, sizeof escape, "\\u%04X", byte);
        }
        sr_text_add(work, text, bytes + done, i - done);
        sr_text_put(work, text, escape);
        done = i + 1;
    }
    sr_text_add(work, text, bytes + done, len - done);
    sr_text_put(work, text, "\"");
}

void sr_json_quote(struct sr_work *work, struct sti_string *text, const char *string)
{
    quote(work, text, string, strlen(string));
}

int sr_string_order(const void *a, const void *b)
{
    return strcmp(*(const char *const *)a, *(const char *const *)b);
}

const char **sr_json_keys(struct sr_work *work, const json_t *object, enum sr_json_style style)
{
    size_t count = json_object_size(object);
    if (!sr_charge(work, count, count * sizeof(char *))) {
        return NULL;
    }
    const char **keys = calloc(count + 1, sizeof *keys);
    if (!sr_allocated(work, keys)) {
        return NULL;
    }

    void *it = json_object_iter((json_t *)object);
    for (size_t i = 0; i < count; i++) {
        keys[i] = json_object_iter_key(it);
        it = json_object_iter_next((json_t *)object, it);
    }
    if (style != SR_JSON_AS_WRITTEN) {
        qsort(keys, count, sizeof *keys, sr_string_order);
    }
    return keys;
}

static void print_object(struct sr_work *work, struct sti_string *text, const json_t *object,
                         enum sr_json_style style)
{
    const char **keys = sr_json_keys(work, object, style);

    sr_text_put(work, text, "{");
    for (size_t i = 0; keys != NULL && keys[i] != NULL; i++) {
        sr_text_put(work, text, i > 0 ? "," : "");
        sr_json_quote(work, text, keys[i]);
        sr_text_put(work, text, ":");
        sr_json_print(work, text, json_object_get(object, keys[i]), style);
    }
    sr_text_put(work, text, "}");
    free(keys);
}

static void print_number(struct sr_work *work, struct sti_string *text, const char *number,
                         enum sr_json_style style)
{
    if (style != SR_JSON_VALUE) {
        sr_text_put(work, text, number);
        return;
    }

    struct sr_decimal decimal = sr_decimal_parse(work, number);
    char exponent[24];
    (void)snprintf(exponent, sizeof exponent, "0e%" PRId64, decimal.exponent);
    sr_text_put(work, text, decimal.sign < 0 ? "-0." : "0.");
    sr_text_put(work, text, decimal.digits);
    sr_text_put(work, text, exponent);
}

void sr_json_print(struct sr_work *work, struct sti_string *text, const json_t *json,
                   enum sr_json_style style)
{
    if (!sr_charge(work, 1, 0)) {
        return;
    }

    if (json_is_object(json)) {
        print_object(work, text, json, style);
    } else if (json_is_array(json)) {
        sr_text_put(work, text, "[");
        for (size_t i = 0; i < json_array_size(json); i++) {
            sr_text_put(work, text, i > 0 ? "," : "");
            sr_json_print(work, text, json_array_get(json, i), style);
        }
        sr_text_put(work, text, "]");
    } else if (sr_json_number(json) != NULL) {
        print_number(work, text, sr_json_number(json), style);
    } else if (json_is_string(json)) {
        quote(work, text, json_string_value(json), json_string_length(json));
    } else if (json_is_boolean(json)) {
        sr_text_put(work, text, json_is_true(json) ? "true" : "false");
    } else {
        sr_text_put(work, text, "null");
    }
}

/* ---- exact numbers */

struct sr_decimal sr_decimal_parse(struct sr_work *work, const char *number)
{
    const struct sr_decimal zero = {.digits = ""};
    const char *at = number + (*number == '-');
    char *digits = sr_alloc(work, strlen(at) + 1, 1);
    if (digits == NULL) {
        return zero;
    }

    int64_t exponent = (int64_t)strspn(at, DIGITS);
    size_t len = 0;
    for (; *at != '\0' && *at != 'e' && *at != 'E'; at++) {
        if (*at == '0' && len == 0) {
            exponent--;
        } else if (*at != '.') {
            digits[len++] = *at;
        }
    }
    if (*at != '\0') {
        exponent += strtoll(at + 1, NULL, 10);
    }

    while (len > 0 && digits[len - 1] == '0') {
        digits[--len] = '\0';
    }
    if (len == 0) {
        return zero;
    }
    return (struct sr_decimal){*number == '-' ? -1 : 1, digits, len, exponent};
}

int sr_decimal_compare(const struct sr_decimal *a, const struct sr_decimal *b)
{
    if (a->sign != b->sign) {
        return a->sign - b->sign;
    }
    if (a->exponent != b->exponent) {
        return a->exponent > b->exponent ? a->sign : -a->sign;
    }
    return a->sign > 0 ? strcmp(a->digits, b->digits) : strcmp(b->digits, a->digits);
}

bool sr_decimal_is_integer(const struct sr_decimal *number)
{
    return number->exponent >= (int64_t)number->len;
}

bool sr_decimal_is_multiple(const struct sr_decimal *number, const struct sr_decimal *factor)
{
    /* The quotient is that of the digits, times 10 to the power of `zeros`. The digits of the
     * number do not end with 0, so a negative power leaves a fraction. */
    int64_t zeros =
        (number->exponent - (int64_t)number->len) - (factor->exponent - (int64_t)factor->len);
    if (zeros < 0) {
        return false;
    }
    if (factor->len > 18) {
        return strcmp(number->digits, factor->digits) == 0;
    }

    uint64_t divisor = strtoull(factor->digits, NULL, 10), rest = 0;
    for (size_t i = 0; i < number->len; i++) {
        rest = (rest * 10 + (uint64_t)(number->digits[i] - '0')) % divisor;
    }

    /* A zero adds the prime factors 2 and 5, and the divisor has fewer than 64 of each. */
    for (int64_t i = 0; i < zeros && i < 64; i++) {
        rest = rest * 10 % divisor;
    }
    return rest == 0;
}
