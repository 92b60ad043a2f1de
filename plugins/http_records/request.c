/* request.c -- reads the media types and the query of a request. */
#include <stdcountof.h>
#include <strings.h>

#include "records.h"

#define KAFKA_TYPE "application/vnd.kafka"

enum { QUALITY_MAX = 1000 }; /* q=1, in thousandths */

/* ---- media types ----------------------------------------------------------------------------- */

/* The media type at the start of a header's value, without white space and parameters. */
static struct records_span media_type(const char *text)
{
    text += strspn(text, " \t");
    return (struct records_span){text, strcspn(text, " \t;,")};
}

static bool type_is(struct records_span type, const char *name)
{
    return type.len == strlen(name) && strncasecmp(type.data, name, type.len) == 0;
}

enum records_format records_format_of(const char *content_type)
{
    /* Version 1 has the same produce call. A type that names no format means binary. */
    static const struct {
        const char *name;
        enum records_format format;
    } types[] = {{KAFKA_TYPE ".json.v2+json", RECORDS_ENVELOPE_JSON},
                 {KAFKA_TYPE ".json.v1+json", RECORDS_ENVELOPE_JSON},
                 {KAFKA_TYPE ".binary.v2+json", RECORDS_ENVELOPE_BINARY},
                 {KAFKA_TYPE ".binary.v1+json", RECORDS_ENVELOPE_BINARY},
                 {KAFKA_TYPE ".v2+json", RECORDS_ENVELOPE_BINARY},
                 {KAFKA_TYPE ".v1+json", RECORDS_ENVELOPE_BINARY},
                 {KAFKA_TYPE "+json", RECORDS_ENVELOPE_BINARY},
                 {KAFKA_TYPE ".avro.v2+json", RECORDS_ENVELOPE_AVRO},
                 {KAFKA_TYPE ".avro.v1+json", RECORDS_ENVELOPE_AVRO},
                 {KAFKA_TYPE ".jsonschema.v2+json", RECORDS_ENVELOPE_JSON_SCHEMA},
                 {KAFKA_TYPE ".protobuf.v2+json", RECORDS_ENVELOPE_PROTOBUF},
                 /* Clients send these three if their user names no type. */
                 {"", RECORDS_UNTYPED},
                 {"text/plain", RECORDS_UNTYPED},
                 {"application/x-www-form-urlencoded", RECORDS_UNTYPED},
                 {RECORDS_BYTES, RECORDS_RAW},
                 {RECORDS_JSON, RECORDS_DOCUMENT},
                 {"text/json", RECORDS_DOCUMENT},
                 {"application/x-ndjson", RECORDS_LINES},
                 {"application/ndjson", RECORDS_LINES},
                 {"application/jsonl", RECORDS_LINES},
                 {"application/jsonlines", RECORDS_LINES},
                 {"application/x-jsonlines", RECORDS_LINES}};

    struct records_span type = media_type(content_type != NULL ? content_type : "");
    for (size_t i = 0; i < countof(types); i++) {
        if (type_is(type, types[i].name)) {
            return types[i].format;
        }
    }

    if (strncasecmp(type.data, KAFKA_TYPE, strlen(KAFKA_TYPE)) == 0) {
        return RECORDS_UNSUPPORTED;
    }

    /* Such as application/cloudevents+json (RFC 6839, section 3.1). */
    size_t len = strlen("+json");
    bool is_json = type.len > len && strncasecmp(type.data + type.len - len, "+json", len) == 0;
    return is_json ? RECORDS_DOCUMENT : RECORDS_OTHER;
}

/* The parameter q of the range at the start of `text`, in thousandths. */
static int range_quality(const char *text)
{
    for (text += strcspn(text, ";,"); *text == ';'; text += strcspn(text, ";,")) {
        text += 1 + strspn(text + 1, " \t");
        if (strncasecmp(text, "q=", 2) != 0) {
            continue;
        }

        /* Java's HTTP client leaves out the zero: "q=.2". */
        const char *digit = text + 2;
        if (*digit != '0' && *digit != '.') {
            return QUALITY_MAX;
        }

        int quality = 0;
        digit += strspn(digit, "0");
        digit += *digit == '.';
        for (int unit = QUALITY_MAX / 10; unit > 0 && *digit >= '0' && *digit <= '9'; unit /= 10) {
            quality += (*digit++ - '0') * unit;
        }
        return quality;
    }
    return QUALITY_MAX;
}

/* The quality that an Accept header gives to a type: that of the most specific matching range. */
static int type_quality(const char *accept, const char *type)
{
    const char *const ranges[] = {type, "application/*", "*/*"};

    for (size_t i = 0; i < countof(ranges); i++) {
        for (const char *at = accept; *at != '\0'; at += strcspn(at, ",")) {
            at += *at == ',';
            if (type_is(media_type(at), ranges[i])) {
                return range_quality(at);
            }
        }
    }
    return 0;
}

const char *records_negotiate(const char *accept)
{
    /* In the order of our preference. Some clients ask for the type that they have sent. */
    static const char *const offers[] = {KAFKA_TYPE ".v2+json",
                                         KAFKA_TYPE ".v1+json",
                                         KAFKA_TYPE "+json",
                                         RECORDS_JSON,
                                         KAFKA_TYPE ".json.v2+json",
                                         KAFKA_TYPE ".binary.v2+json",
                                         KAFKA_TYPE ".avro.v2+json",
                                         KAFKA_TYPE ".jsonschema.v2+json",
                                         KAFKA_TYPE ".protobuf.v2+json",
                                         NULL};

    return records_choose(accept, offers);
}

const char *records_choose(const char *accept, const char *const *offers)
{
    if (accept == NULL || accept[0] == '\0') {
        return offers[0];
    }

    const char *best = NULL;
    int best_quality = 0;
    for (size_t i = 0; offers[i] != NULL; i++) {
        int quality = type_quality(accept, offers[i]);
        if (quality > best_quality) {
            best = offers[i];
            best_quality = quality;
        }
    }
    return best;
}

/* ---- the query ------------------------------------------------------------------------------- */

bool records_parse_number(struct records_span text, int64_t max, int64_t *out)
{
    int64_t number = 0;

    for (size_t i = 0; i < text.len; i++) {
        int digit = text.data[i] - '0';
        if (digit < 0 || digit > 9 || digit > max || number > (max - digit) / 10) {
            return false;
        }
        number = number * 10 + digit;
    }

    *out = number;
    return text.len > 0;
}

/* A mistyped name is refused, because a record would silently lose its key or its partition. */
bool records_check_parameters(const struct sti_http_request *request, const char *const *names)
{
    for (size_t i = 0; i < request->parameter_count; i++) {
        const char *name = request->parameters[i].name;

        const char *const *known = names;
        while (*known != NULL && strcmp(*known, name) != 0) {
            known++;
        }

        if (*known == NULL) {
            char list[64] = "none";
            for (size_t k = 0, len = 0; names[k] != NULL && len < sizeof list; k++) {
                len += (size_t)snprintf(list + len, sizeof list - len, "%s%s", k > 0 ? ", " : "",
                                        names[k]);
            }
            records_refuse(request, 400, "unknown query parameter \"%.40s\"; this request takes %s",
                           name, list);
            return false;
        }

        if (sti_http_find(request->parameters, i, name) != NULL) {
            records_refuse(request, 400, "the query parameter %s is given twice", name);
            return false;
        }
    }
    return true;
}

bool records_number_parameter(const struct sti_http_request *request, const char *name, int64_t min,
                              int64_t max, int64_t *out)
{
    const struct sti_http_field *field = sti_http_parameter(request, name);
    if (field == NULL) {
        return true;
    }

    struct records_span text = {field->value, field->value_len};
    if (!records_parse_number(text, max, out) || *out < min) {
        records_refuse(request, 400, "%s: expected a number from %lld to %lld, found \"%.40s\"",
                       name, (long long)min, (long long)max, field->value);
        return false;
    }
    return true;
}
