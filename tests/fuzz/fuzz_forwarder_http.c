/* fuzz_forwarder_http.c -- fuzzes what forwarder_http reads itself: its options, the texts of a
 * response, and the records that become requests. It sends nothing.
 *
 * An input is a byte that selects one of these, and fields that each end with a zero.
 */
#include <string.h>

#include "fuzz.h"
#include "plugins/forwarder_http/parcel.h"
#include "streamit/json.h"
#include "streamit/minmax.h"

enum { FIELDS_MAX = 16, NOW_S = 1800000000 };

/* Each is a separate allocation, so that the sanitizer detects an overrun. NULL: it is empty. */
static char *fields[FIELDS_MAX];

static size_t len_of(const char *field)
{
    return field == NULL ? 0 : strlen(field);
}

static const char *text_of(const char *field)
{
    return field == NULL ? "" : field;
}

static bool is_printable(const char *text)
{
    while (*text >= ' ' && *text <= '~') {
        text++;
    }
    return *text == '\0';
}

/* ---- options: url, headers, credentials, secret, and a body that may repeat them ------------- */

static void quote_check(const struct hook_target *target, const char *body)
{
    char *quoted = sti_xmalloc(strlen(body) + 1);

    hook_target_quote(target, body, strlen(body), quoted);
    FUZZ_EXPECT(is_printable(quoted) && strlen(quoted) <= strlen(body));

    /* The asterisks and spaces that replace other characters may form a secret by chance. */
    for (const struct curl_slist *secret = target->secrets; secret != NULL; secret = secret->next) {
        bool can_tell = secret->data[0] != '\0' && strpbrk(secret->data, "* ") == NULL;
        FUZZ_EXPECT(!can_tell || strstr(quoted, secret->data) == NULL);
    }
    free(quoted);
}

static void options_fuzz(void)
{
    const struct hook_conf conf = {.url = text_of(fields[0]),
                                   .headers = fields[1],
                                   .credentials = fields[2],
                                   .secret = fields[3]};
    struct hook_target target = {0};
    char signature[HOOK_SIGNATURE_SIZE];
    struct sti_err err;

    if (hook_target_init(&target, &conf, &err) != STI_OK) {
        FUZZ_EXPECT(err.code == STI_E_CONFIG && is_printable(err.msg));
        hook_target_fini(&target);
        return;
    }

    /* The address is printed, so it has no password, path or query. */
    const char *host = strstr(target.address, "://");
    FUZZ_EXPECT(host != NULL && host[3] != '\0' && strpbrk(host + 3, "@/?#\r\n") == NULL);

    for (const struct curl_slist *line = target.headers; line != NULL; line = line->next) {
        FUZZ_EXPECT(strchr(line->data, ':') != NULL && strpbrk(line->data, "\r\n") == NULL);
    }
    FUZZ_EXPECT(!hook_target_has_header(&target, "Content-Length", strlen("Content-Length")));

    FUZZ_EXPECT((conf.secret != NULL) == (target.key_count > 0));
    FUZZ_EXPECT(hook_target_sign(&target, "id", NOW_S, conf.url, strlen(conf.url), signature));
    FUZZ_EXPECT(is_printable(signature));

    quote_check(&target, text_of(fields[4]));
    hook_target_fini(&target);
}

/* ---- a response: its status, Retry-After, Date and body -------------------------------------- */

static void response_fuzz(void)
{
    long status = strtol(text_of(fields[0]), NULL, 10);
    enum hook_verdict verdict = hook_verdict_of(status);

    FUZZ_EXPECT((verdict == HOOK_DELIVERED) == (status >= 200 && status <= 299));
    FUZZ_EXPECT(verdict != HOOK_REFUSED || (status >= 400 && status <= 499));
    FUZZ_EXPECT(hook_retry_after_s(text_of(fields[1]), fields[2], NOW_S) <= HOOK_RETRY_AFTER_S_MAX);
    FUZZ_EXPECT(!hook_body_has_errors(text_of(fields[3]), len_of(fields[3])) ||
                strstr(text_of(fields[3]), "\"errors\"") != NULL);
}

/* ---- records: each has a key, a value, and the name and value of a header -------------------- */

static void parcel_fill(struct hook_parcel *parcel)
{
    struct sti_batch_builder *builder;
    struct sti_batch_iter iter = {0};
    struct sti_record record;
    const uint8_t *batch;
    size_t len;

    FUZZ_EXPECT(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL) == STI_OK);
    for (char **at = fields; at < fields + FIELDS_MAX; at += 4) {
        const struct sti_record_header header = {text_of(at[2]), at[3], (uint32_t)len_of(at[2]),
                                                 (uint32_t)len_of(at[3])};
        FUZZ_EXPECT(sti_batch_builder_append(builder, 1, at[0], len_of(at[0]), at[1], len_of(at[1]),
                                             &header, 1, NULL) == STI_OK);
    }

    FUZZ_EXPECT(sti_batch_builder_finish(builder, &batch, &len, NULL) == STI_OK);
    FUZZ_EXPECT(sti_batch_iter_init(&iter, batch, len, len, NULL) == STI_OK);
    bool takes_more = true;
    while (takes_more && sti_batch_iter_next(&iter, &record, NULL) == STI_OK) {
        takes_more = hook_parcel_has_room(parcel, record.value_len) &&
                     hook_parcel_add(parcel, &record, false);
    }

    sti_batch_iter_fini(&iter);
    sti_batch_builder_free(builder);
}

static void request_check(const struct hook_parcel *parcel, const struct hook_request *request)
{
    const char *body = parcel->text.data + request->body_pos, *line = body + request->body_len;
    size_t break_count = 0, pos;

    /* No record adds a line to the head, or chooses a header that is not meant for it. */
    FUZZ_EXPECT(request->line_count <= HOOK_LINES_MAX);
    for (uint32_t i = 0; i < request->line_count; i++, line += strlen(line) + 1) {
        FUZZ_EXPECT(line < parcel->text.data + parcel->text.len && is_printable(line));
        FUZZ_EXPECT((strncmp(line, HOOK_ID_HEADER, strlen(HOOK_ID_HEADER)) == 0) == (i == 0));
        FUZZ_EXPECT(i == 0 || strncmp(line, "streamit-", 9) == 0 || strncmp(line, "ce-", 3) == 0 ||
                    strncmp(line, "Content-Type: ", 14) == 0 || strncasecmp(line, "trace", 5) == 0);
    }

    if (parcel->conf->batch == HOOK_BATCH_LINES) {
        for (size_t i = 0; i < request->body_len; i++) {
            break_count += body[i] == '\n' || body[i] == '\r';
        }
        FUZZ_EXPECT(break_count == request->record_count);
    } else if (parcel->conf->batch == HOOK_BATCH_ARRAY) {
        /* The array is one level deeper than its values, which may exceed the checker's limit. */
        const char *mistake = sti_json_check(body, request->body_len, &pos);
        FUZZ_EXPECT(mistake == NULL ? pos == request->body_len
                                    : strstr(mistake, "nesting") != NULL);
    }
}

static void records_fuzz(int32_t batch, const char *content_type)
{
    const struct hook_conf conf = {
        .batch = batch,
        .content_type = content_type,
        .batch_bytes_max = 1024,
        .record_headers = {.count = 1, .items = (const char *const[]){"trace", NULL}}};
    const struct hook_target target = {0};
    struct hook_parcel parcel;
    int64_t next = 0;

    hook_parcel_init(&parcel, &conf, &target,
                     (struct hook_origin){"orders", (const uint8_t[16]){0}, 0, 0});
    parcel_fill(&parcel);
    FUZZ_EXPECT(hook_parcel_seal(&parcel));

    for (uint32_t i = 0; i < hook_parcel_count(&parcel); i++) {
        const struct hook_request *request = hook_parcel_at(&parcel, i);
        int64_t left_out = request->last + 1 - next - request->record_count;
        FUZZ_EXPECT(request->first >= next &&
                    (parcel.has_met_tombstone ? left_out >= 0 : left_out == 0));
        next = request->last + 1;
        request_check(&parcel, request);
    }
    FUZZ_EXPECT(next > 0 || parcel.has_met_tombstone || parcel.flaw[0] != '\0');
    hook_parcel_fini(&parcel);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    uint8_t kind = fuzz_byte(&data, &len) % 6;

    for (size_t i = 0, pos = 0; i < FIELDS_MAX; i++) {
        bool is_empty = pos >= len || data[pos] == '\0';
        fields[i] = is_empty ? NULL : sti_xcheck(strndup((const char *)data + pos, len - pos));
        pos += len_of(fields[i]) + 1;
    }

    if (kind <= HOOK_BATCH_ARRAY) {
        records_fuzz(kind, NULL);
    } else if (kind == 3) {
        records_fuzz(HOOK_BATCH_LINES, "text/csv");
    } else if (kind == 4) {
        options_fuzz();
    } else {
        response_fuzz();
    }

    for (size_t i = 0; i < FIELDS_MAX; i++) {
        free(fields[i]);
    }
    return 0;
}
