/* fuzz_forwarder.c -- fuzzes what a forwarder parses: its stored spans, the header with an origin, and
 * the records of _schemas, one on each line. */
#include <string.h>

#include "fuzz.h"
#include "plugins/forwarder_kafka/origins.h"
#include "plugins/forwarder_kafka/schemas.h"

static void spans_check(const uint8_t *data, size_t len)
{
    const struct fwd_mark record = {5, 1};
    struct fwd_spans spans = {0};

    fwd_spans_parse(&spans, data, len);
    if (fwd_spans_find(&spans, record, 3, true) == NULL) {
        (void)fwd_spans_add(&spans, record, 3, "0123456789abcdef0123");
    }

    char *text = fwd_spans_format(&spans);
    fwd_spans_parse(&spans, text, strlen(text));
    const struct fwd_span *span = fwd_spans_find(&spans, record, 3, true);
    FUZZ_EXPECT(spans.count <= FWD_SPANS_MAX && span != NULL);
    free(text);
    free(spans.items);
}

static void header_check(const uint8_t *data, size_t len)
{
    const struct fwd_origins origins = {.site_name = "shop", .cluster_id = "01234567"};
    const struct sti_record record = {
        .headers = data, .headers_len = (uint32_t)len, .header_count = 1};

    FUZZ_EXPECT(!fwd_origins_has_own(&origins, &record) || memmem(data, len, "shop/", 5) != NULL);
}

static uint64_t clock_us(void *ctx, int clock_id)
{
    (void)ctx, (void)clock_id;
    return 1;
}

static void client_close(struct sti_gateway_client *client)
{
    (void)client;
}

static void schemas_check(const uint8_t *data, size_t len)
{
    static const uint8_t framed[] = {0, 0, 0, 0, 1};
    const struct sti_host host = {.clock_us = clock_us};
    const struct sti_gateway gateway = {.close = client_close};
    const struct fwd_site site = {.host = &host, .gateway = &gateway};
    const struct fwd_registry_conf conf = {.url = ""};
    struct fwd_schemas schemas;

    /* While a call seems to run, no other one begins. */
    fwd_schemas_init(&schemas, &site, &(struct fwd_trials){0}, &conf);
    schemas.outcome = json_object();

    for (size_t at = 0, end; at < len; at = end + 1) {
        const uint8_t *newline = memchr(data + at, '\n', len - at);
        end = newline == NULL ? len : (size_t)(newline - data);
        schemas.reader.apply(
            &schemas.reader,
            &(struct sti_record){.value = data + at, .value_len = (uint32_t)(end - at)});
    }

    /* The centre has no schema with the ID 1. */
    (void)json_object_set_new(schemas.centre, "1", json_pack("{s:[]}", "answer"));

    struct fwd_schema_use use = {.topic = "t", .target = "shop.t", .known_end.offset = 1};
    struct sti_record record = {.key = framed, .key_len = 5, .value = framed, .value_len = 5};
    void *copies[2] = {NULL, NULL};
    bool passes = fwd_schemas_translate(&schemas, &use, &record, use.known_end, copies);

    FUZZ_EXPECT(passes == (json_object_get(schemas.by_id, "1") == NULL));
    FUZZ_EXPECT(copies[0] == NULL && copies[1] == NULL);
    fwd_schemas_fini(&schemas);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    if (len > 0) {
        spans_check(data, len);
        header_check(data, len);
        schemas_check(data, len);
    }
    return 0;
}
