/* fuzz_http_reads.c -- fuzzes the queries, cursors and records of a read in the plugin http_records.
 *
 *     one byte of flags, and the query, in which '%' stands for a zero byte
 *     Accept
 *     Last-Event-ID
 *     the rest: the places of a cursor, and the value of a record
 *
 * A query is within its limits, or is refused with one response in JSON. A cursor survives being
 * written and read, but no change of a character. A record is JSON in one line, as an event needs it.
 */
#include <jansson.h>
#include <nettle/base64.h>

#include "fuzz.h"
#include "plugins/http_records/reads.h"

#define TOPIC "t"

enum { OF_PARTITION = 1, HAS_SERDE = 2, CORRECTS_CHECKSUM = 4 };
enum { PARAMETERS_MAX = 8, CHECKSUM_LEN = 5 };

static struct records_text response;
static int response_status;

/* ---- cursors --------------------------------------------------------------------------------- */

static void checksum_correct(char *text)
{
    static const char digits[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    size_t len = strlen(text);
    if (len < CHECKSUM_LEN) {
        return;
    }

    uint32_t crc = sti_crc32c(sti_crc32c(0, TOPIC, strlen(TOPIC)), text, len - CHECKSUM_LEN);
    for (size_t i = 1; i <= CHECKSUM_LEN; i++, crc >>= 6) {
        text[len - i] = digits[crc & 63];
    }
}

/* @param harm  selects the character that is changed */
static void check_cursor(const struct records_cursor *cursor, size_t harm)
{
    struct records_text text = {0};
    struct records_cursor again;

    FUZZ_EXPECT(cursor->first >= 0 && cursor->first < cursor->count);
    for (int32_t i = 0; i < cursor->count; i++) {
        FUZZ_EXPECT(cursor->places[i].offset >= 0 && cursor->places[i].leader_epoch >= -1);
    }

    records_put_cursor(&text, cursor, TOPIC);
    const struct records_span span = {text.data, text.len};
    FUZZ_EXPECT(text.len <= RECORDS_CURSOR_LEN_MAX(cursor->count));
    FUZZ_EXPECT(records_cursor_parse(span, TOPIC, &again));
    FUZZ_EXPECT(again.count == cursor->count && again.first == cursor->first);
    FUZZ_EXPECT(memcmp(again.topic_id, cursor->topic_id, sizeof again.topic_id) == 0);
    FUZZ_EXPECT(memcmp(again.places, cursor->places, (size_t)again.count * sizeof *again.places) ==
                0);
    free(again.places);

    FUZZ_EXPECT(!records_cursor_parse(span, "u", &again));
    text.data[harm % text.len] ^= 1;
    FUZZ_EXPECT(!records_cursor_parse(span, TOPIC, &again) && again.places == NULL);
    free(text.data);
}

static uint64_t number_take(const uint8_t **data, size_t *len, int byte_count)
{
    uint64_t number = 0;

    while (byte_count-- > 0) {
        number = number << 8 | fuzz_byte(data, len);
    }
    return number;
}

static void check_places(const uint8_t *data, size_t len)
{
    struct records_cursor cursor = {0};
    size_t harm = len;

    cursor.count = (int32_t)(number_take(&data, &len, 2) % RECORDS_PARTITIONS_MAX) + 1;
    cursor.first = (int32_t)number_take(&data, &len, 2) % cursor.count;
    memset(cursor.topic_id, fuzz_byte(&data, &len), sizeof cursor.topic_id);

    cursor.places = sti_xcalloc((size_t)cursor.count, sizeof *cursor.places);
    for (int32_t i = 0; i < cursor.count; i++) {
        int32_t epoch = (int32_t)number_take(&data, &len, 4);
        cursor.places[i].leader_epoch = epoch < 0 ? -1 : epoch;
        cursor.places[i].offset = (int64_t)(number_take(&data, &len, 8) >> 1);
    }

    check_cursor(&cursor, harm);
    free(cursor.places);
}

/* ---- records --------------------------------------------------------------------------------- */

/* The value comes back as text if it is UTF-8, and otherwise in Base64. */
static void check_record(const uint8_t *data, size_t len)
{
    const struct sti_record record = {.value = data, .value_len = (uint32_t)len};
    struct records_text line = {0};

    records_put_record(&line, TOPIC, 0, &record, NULL);
    FUZZ_EXPECT(!memchr(line.data, '\n', line.len) && !memchr(line.data, '\r', line.len));

    json_t *parsed = json_loadb(line.data, line.len, JSON_ALLOW_NUL | JSON_REJECT_DUPLICATES, NULL);
    json_t *sent = json_stringn((const char *)data, len);
    const char *name = sent != NULL ? "value" : "value_base64";
    if (sent == NULL) {
        char *encoded = sti_xmalloc(BASE64_ENCODE_RAW_LENGTH(len));
        base64_encode_raw(encoded, len, data);
        sent = json_stringn(encoded, BASE64_ENCODE_RAW_LENGTH(len));
        free(encoded);
    }
    FUZZ_EXPECT(json_equal(sent, json_object_get(parsed, name)));

    json_decref(sent);
    json_decref(parsed);
    free(line.data);
}

/* ---- queries --------------------------------------------------------------------------------- */

static bool on_write(const struct sti_http_request *request, const void *data, size_t len)
{
    (void)request;
    FUZZ_EXPECT(response_status == 0);
    records_put(&response, data, len);
    return true;
}

static void on_respond(const struct sti_http_request *request, int status, const char *type,
                       const void *body, size_t len)
{
    FUZZ_EXPECT(strstr(type, "json") != NULL);
    (void)on_write(request, body, len);
    response_status = status;
}

/* @return the number of parameters */
static size_t query_split(char *rest, struct sti_http_field *parameters)
{
    size_t count = 0;

    while (rest != NULL && *rest != '\0' && count < PARAMETERS_MAX) {
        char *value = strsep(&rest, "&");
        const char *name = strsep(&value, "=");
        size_t len = value != NULL ? strlen(value) : 0;

        for (size_t i = 0; i < len; i++) {
            if (value[i] == '%') {
                value[i] = '\0';
            }
        }
        parameters[count++] = (struct sti_http_field){name, value != NULL ? value : "", len};
    }
    return count;
}

static void check_query(const struct sti_http_request *request, int32_t partition)
{
    const struct records_conf *conf = records_conf_of(request);
    struct records_query query;
    struct records_cursor cursor;

    if (records_query_parse(request, partition, &query, &cursor)) {
        FUZZ_EXPECT(response.len == 0 && query.offset >= STI_FROM_END && query.last >= 0);
        FUZZ_EXPECT(query.limit >= 1 && query.limit <= conf->records_max);
        FUZZ_EXPECT(query.wait_ms >= 0 && query.wait_ms <= conf->wait_ms_max);
        FUZZ_EXPECT(query.filter == NULL || query.decodes);
        FUZZ_EXPECT(!query.decodes || records_plugin_of(request)->serde.vtable != NULL);
        FUZZ_EXPECT(partition == STI_PARTITION_ALL || (!query.is_stream && cursor.count == 0));
    } else {
        json_t *error = json_loadb(response.data, response.len, 0, NULL);
        FUZZ_EXPECT(response_status == 400 || response_status == 406 || response_status == 501);
        FUZZ_EXPECT(json_is_string(json_object_get(error, "message")));
        json_decref(error);
    }

    if (cursor.count > 0) {
        check_cursor(&cursor, request->parameter_count);
    }
    free(cursor.places);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    static const struct records_conf conf = {.records_max = 8, .wait_ms_max = 1000};
    static const struct sti_iface serde;
    if (len == 0) {
        return 0;
    }

    uint8_t flags = fuzz_byte(&data, &len);
    char *query = fuzz_line(&data, &len);
    char *accept = fuzz_line(&data, &len);
    char *last_id = fuzz_line(&data, &len);
    if ((flags & CORRECTS_CHECKSUM) != 0) {
        checksum_correct(last_id);
    }

    struct records_plugin plugin = {.conf = &conf,
                                    .serde.vtable = (flags & HAS_SERDE) != 0 ? &serde : NULL};
    struct records_state state = {.response_type = RECORDS_JSON};
    struct sti_http_field parameters[PARAMETERS_MAX];
    const struct sti_http_field headers[] = {{"accept", accept, strlen(accept)},
                                             {"last-event-id", last_id, strlen(last_id)}};
    const struct sti_http_request request = {
        .self = &plugin,
        .state = &state,
        .segments = (const char *const[]){"topics", TOPIC, "records", NULL},
        .segment_count = 3,
        .parameters = parameters,
        .parameter_count = query_split(query, parameters),
        .headers = headers,
        .header_count = 2,
        .respond = on_respond,
        .write = on_write};

    check_query(&request, (flags & OF_PARTITION) != 0 ? 0 : STI_PARTITION_ALL);
    check_places(data, len);
    check_record(data, len);

    free(response.data);
    response = (struct records_text){0};
    response_status = 0;
    free(last_id);
    free(accept);
    free(query);
    return 0;
}
