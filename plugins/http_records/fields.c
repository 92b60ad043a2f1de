/* fields.c -- what the query and the headers of a POST say about its records.
 *
 * Only listed fields become record headers, because others may be the credentials of a proxy. The
 * attributes of a CloudEvent are read by its HTTP binding, section 3.1.3, and named by its Kafka
 * binding, section 3.2.3.
 */
#include <stdcountof.h>
#include <strings.h>

#include "post.h"
#include "streamit/text.h"

#define EVENT_PREFIX     "ce-"
#define TIMESTAMP_MS_MIN INT64_C(100000000000) /* in 1973 */

static bool is_listed(const struct sti_option_strings *list, const char *name,
                      int (*compare)(const char *, const char *))
{
    for (size_t i = 0; i < list->count; i++) {
        if (compare(list->items[i], name) == 0) {
            return true;
        }
    }
    return false;
}

static bool header_add(struct records_post *post, const char *name, const char *value, size_t len)
{
    struct sti_record_header *header = records_post_add_header(post);
    if (header == NULL) {
        return false;
    }

    *header = (struct sti_record_header){name, value, (uint32_t)strlen(name), (uint32_t)len};
    post->shared_count++;
    return true;
}

/* ---- the query ------------------------------------------------------------------------------- */

/* True if a name is `word` in any case, or differs by one letter or by one swap. */
static bool resembles(const char *name, const char *word)
{
    while (*name != '\0' && *word != '\0' && (*name | 0x20) == (*word | 0x20)) {
        name++;
        word++;
    }

    if (*name == '\0' || *word == '\0') {
        return strlen(name) + strlen(word) <= 1;
    }

    bool is_swap = (name[0] | 0x20) == word[1] && (name[1] | 0x20) == word[0];
    return strcasecmp(name + 1, word + 1) == 0 || strcasecmp(name + 1, word) == 0 ||
           strcasecmp(name, word + 1) == 0 || (is_swap && strcasecmp(name + 2, word + 2) == 0);
}

/* A webhook may have parameters of its own. But with a mistyped one, a record would silently lose its
 * key, its partition, its time or its schema. */
static bool parameter_read(struct records_post *post, size_t index)
{
    const struct sti_http_request *request = post->request;
    const struct sti_http_field *field = &request->parameters[index];
    bool is_ours = strcmp(field->name, "key") == 0 || strcmp(field->name, "partition") == 0 ||
                   strcmp(field->name, "timestamp") == 0;

    if (is_ours && sti_http_find(request->parameters, index, field->name) != NULL) {
        records_refuse(request, 400, "the query parameter %s is given twice", field->name);
        return false;
    }
    if (is_listed(&records_conf_of(request)->parameters, field->name, strcmp)) {
        return header_add(post, field->name, field->value, field->value_len);
    }
    if (records_is_envelope(post->format)) {
        records_refuse(request, 400,
                       "unknown query parameter \"%.40s\"; this request takes only those of the "
                       "option `parameters`",
                       field->name);
        return false;
    }
    if (!is_ours &&
        (resembles(field->name, "key") || resembles(field->name, "partition") ||
         resembles(field->name, "timestamp") || resembles(field->name, "key_schema_id") ||
         resembles(field->name, "value_schema_id"))) {
        records_refuse(request, 400,
                       "unknown query parameter \"%.40s\"; this request takes key, partition, "
                       "timestamp, and those of the option `parameters`",
                       field->name);
        return false;
    }
    return true;
}

/* A webhook's own `timestamp` is often in seconds. With it, retention would soon delete the record. */
static bool timestamp_read(struct records_post *post)
{
    const struct sti_http_request *request = post->request;
    const struct sti_http_field *field = sti_http_parameter(request, "timestamp");
    if (field == NULL || is_listed(&records_conf_of(request)->parameters, field->name, strcmp)) {
        return true;
    }

    const struct records_span text = {field->value, field->value_len};
    if (!records_parse_number(text, INT64_MAX, &post->defaults.timestamp_ms) ||
        post->defaults.timestamp_ms < TIMESTAMP_MS_MIN) {
        records_refuse(request, 400,
                       "timestamp: expected milliseconds since 1970, with at least 12 digits, "
                       "found \"%.40s\"; list a webhook's own parameter in the option `parameters`",
                       field->value);
        return false;
    }
    return true;
}

static bool query_read(struct records_post *post)
{
    const struct sti_http_request *request = post->request;

    for (size_t i = 0; i < request->parameter_count; i++) {
        if (!parameter_read(post, i)) {
            return false;
        }
    }
    if (records_is_envelope(post->format)) {
        return true;
    }

    if (post->defaults.partition >= 0 && sti_http_parameter(request, "partition") != NULL) {
        records_refuse(request, 400, "the partition is given twice: in the path and in the query");
        return false;
    }

    int64_t partition = post->defaults.partition;
    if (!records_number_parameter(request, "partition", 0, INT32_MAX, &partition)) {
        return false;
    }
    post->defaults.partition = (int32_t)partition;

    const struct sti_http_field *key = sti_http_parameter(request, "key");
    if (key != NULL) {
        post->defaults.parts[RECORDS_KEY] = (struct records_span){key->value, key->value_len};
    }
    return timestamp_read(post);
}

/* ---- the headers ----------------------------------------------------------------------------- */

static bool is_attribute(const struct sti_http_field *field)
{
    return strncmp(field->name, EVENT_PREFIX, strlen(EVENT_PREFIX)) == 0;
}

/* Remove quotes, and then one round of percent-encoding. @return the length of the copy */
static size_t attribute_decode(const struct sti_http_field *field, char *out)
{
    const char *at = field->value, *end = at + field->value_len;
    /* NOLINTNEXTLINE(clang-analyzer-core.NullDereference): a header always has a value */
    bool is_quoted = field->value_len >= 2 && at[0] == '"' && end[-1] == '"';
    size_t len = 0;

    for (at += is_quoted, end -= is_quoted; at < end; at++) {
        if (is_quoted && *at == '\\' && end - at > 1) {
            at++;
        }

        bool is_escape = *at == '%' && end - at > 2 && records_hex_value(at[1]) >= 0 &&
                         records_hex_value(at[2]) >= 0;
        if (is_escape) {
            out[len++] = (char)(records_hex_value(at[1]) * 16 + records_hex_value(at[2]));
            at += 2;
        } else {
            out[len++] = *at;
        }
    }
    return len;
}

/* @param text  in and out: room for the name and the value */
static bool attribute_add(struct records_post *post, const struct sti_http_field *field,
                          char **text)
{
    char *name = *text, *value = stpcpy(name, field->name) + 1;
    size_t len = attribute_decode(field, value);

    if (!sti_utf8_is_valid(value, len)) {
        records_refuse(post->request, 400, "the header %.40s is not percent-encoded UTF-8",
                       field->name);
        return false;
    }

    name[strlen(EVENT_PREFIX) - 1] = '_';
    *text = value + len;
    return header_add(post, name, value, len);
}

static bool headers_read(struct records_post *post)
{
    const struct sti_http_request *request = post->request;
    const struct sti_http_field *end = request->headers + request->header_count;
    size_t size = 0;

    for (const struct sti_http_field *field = request->headers; field < end; field++) {
        size += is_attribute(field) ? strlen(field->name) + 1 + field->value_len : 0;
    }
    if (size > 0 && (post->field_text = records_post_resize(post, NULL, 0, size)) == NULL) {
        return false;
    }

    char *text = post->field_text;
    bool is_ok = true;
    for (const struct sti_http_field *field = request->headers; field < end && is_ok; field++) {
        if (is_attribute(field)) {
            is_ok = attribute_add(post, field, &text);
        } else if (strcmp(field->name, "traceparent") == 0 ||
                   strcmp(field->name, "tracestate") == 0 ||
                   is_listed(&records_conf_of(request)->headers, field->name, strcasecmp)) {
            is_ok = header_add(post, field->name, field->value, field->value_len);
        }
    }
    return is_ok;
}

bool records_fields_read(struct records_post *post)
{
    /* The Kafka binding of CloudEvents has this name for the header, in lower case. */
    const char *type = sti_http_header(post->request, "content-type");
    if (type != NULL && records_is_single(post->format) &&
        !header_add(post, "content-type", type, strlen(type))) {
        return false;
    }
    return headers_read(post) && query_read(post);
}

int records_fields_check(const struct records_conf *conf, struct sti_err *err)
{
    static const char *const withheld[] = {"authorization", "content-type", "content-encoding"};
    static const struct sti_option_strings list = {countof(withheld), withheld};
    static const char token[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"
                                "!#$%&'+-.^_`|~";

    for (size_t i = 0; i < conf->headers.count; i++) {
        const char *name = conf->headers.items[i];
        if (name[0] == '\0' || name[strspn(name, token)] != '\0') {
            return sti_err_set(err, STI_E_CONFIG,
                               "headers: \"%.60s\" is not the whole name of a header", name);
        }
        if (is_listed(&list, name, strcasecmp)) {
            return sti_err_set(err, STI_E_CONFIG,
                               "headers: %s cannot be listed, because the node uses it", name);
        }
    }
    return STI_OK;
}
