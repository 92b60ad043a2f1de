/* validator_suite.c -- the suite of streamit.validator.
 *
 * It does not know the rules of the plugin. So it first checks each sample record alone, and then
 * expects the same results in batches, on other threads and from a new instance.
 */
#include "streamit/validator.h"

#include <pthread.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <sys/resource.h>

#include "../conform.h"
#include "lib/base/xalloc.h"

#define SECRET "s3cr3t"
#define TEXT(text)                                                                                 \
    {                                                                                              \
        text, sizeof(text) - 1                                                                     \
    }

struct bytes {
    const char *data;
    size_t len;
};

static const struct bytes texts[] = {{NULL, 0},
                                     TEXT(""),
                                     TEXT("1"),
                                     TEXT(SECRET),
                                     TEXT("{\"id\":\"" SECRET "\"}"),
                                     TEXT("{\"id\":" SECRET),
                                     TEXT("[]"),
                                     TEXT("%n%s%n"),
                                     TEXT("\xff\xc0\n"),
                                     TEXT("\0\0\0"),
                                     TEXT("\0\0\0\0\1" SECRET)};

enum {
    TEXTS = countof(texts),
    SAMPLES = TEXTS * TEXTS, /* each text as the key and a header, with each text as the value */
    RECORDS_MAX = 8,
    THREADS = 4,
    CONFIG_MAX = 1024,
    HUGE_BYTES = 8 << 20
};

struct sample {
    struct bytes key, value;
    int status; /* of a batch with only this record */
};

static struct sample samples[SAMPLES];

/* Build a batch. The caller frees the builder. */
static struct sti_batch_builder *batch_build(const struct conform *conform,
                                             const struct sample *records, int32_t count,
                                             const uint8_t **data, size_t *len)
{
    struct sti_batch_builder *builder;

    CONFORM_STATUS(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL), STI_OK);
    for (const struct sample *r = records; r < records + count; r++) {
        const struct sti_record_header header = {"id", r->key.data, 2, (uint32_t)r->key.len};
        CONFORM_STATUS(sti_batch_builder_append(builder, sti_now_ms(conform->host), r->key.data,
                                                r->key.len, r->value.data, r->value.len, &header,
                                                r->key.len != 1, NULL),
                       STI_OK);
    }

    CONFORM_STATUS(sti_batch_builder_finish(builder, data, len, NULL), STI_OK);
    return builder;
}

/* Call `check`, and test the rules that hold for every call.
 * @param index out: the refused record */
static int check(const struct conform *conform, const struct sample *records, int32_t count,
                 int32_t *index)
{
    struct sti_batch_iter iter = {0};
    struct sti_err err = {0};
    const uint8_t *data = NULL;
    size_t len = 0;
    struct sti_batch_builder *builder = batch_build(conform, records, count, &data, &len);
    uint32_t crc = sti_crc32c(0, data, len);

    CONFORM_STATUS(sti_batch_iter_init(&iter, data, len, len, NULL), STI_OK);
    struct sti_validation batch = {.struct_size = sizeof batch,
                                   .topic = "orders",
                                   .config = conform->validator_config,
                                   .principal = "User:alice",
                                   .client = "User:alice",
                                   .received_us = sti_now_us(conform->host),
                                   .records = &iter,
                                   .record = -1};
    int rc = sti_validator_of(&conform->subject)->check(conform->subject.self, &batch, &err);
    CONFORM_EXPECT(rc == STI_OK || rc == STI_E_INVALID_ARGUMENT || rc == STI_E_UNAVAILABLE,
                   "check returned %s: %s", sti_status_name(rc), err.msg);
    CONFORM_EXPECT(rc == STI_OK || err.msg[0] != '\0', "an error has no reason");
    CONFORM_EXPECT(strstr(err.msg, SECRET) == NULL, "a reason quotes the record: %s", err.msg);
    CONFORM_EXPECT(batch.record >= -1 && batch.record < count, "record %d of %d is named",
                   batch.record, count);
    CONFORM_EXPECT(sti_crc32c(0, data, len) == crc, "the batch was changed");

    sti_batch_iter_fini(&iter);
    sti_batch_builder_free(builder);
    *index = batch.record;
    return rc;
}

static int configure(const struct conform *conform, const char *config)
{
    const struct sti_validator *validator = sti_validator_of(&conform->subject);
    struct sti_err err = {0};

    if (validator->configure == NULL) {
        return config[0] == '\0' ? STI_OK : STI_E_INVALID_ARGUMENT;
    }

    int rc = conform_responded("configure",
                               validator->configure(conform->subject.self, config, &err), &err);
    CONFORM_EXPECT(rc == STI_OK || (rc == STI_E_INVALID_ARGUMENT && err.msg[0] != '\0'),
                   "configure returned %s, expected OK or INVALID_ARGUMENT with a reason",
                   sti_status_name(rc));
    return rc;
}

/* Start a node, and get the result of each sample. */
static void begin(struct conform *conform)
{
    int32_t index;

    conform_start(conform);
    CONFORM_EXPECT(configure(conform, conform->validator_config) == STI_OK,
                   "the plugin refuses \"%s\": give a valid text with --validator-config",
                   conform->validator_config);

    for (int i = 0; i < SAMPLES; i++) {
        samples[i] = (struct sample){.key = texts[i / TEXTS], .value = texts[i % TEXTS]};
        conform_step("checking a record with a %s key and a %s value", i < TEXTS ? "null" : "short",
                     i % TEXTS == 0 ? "null" : "short");
        samples[i].status = check(conform, &samples[i], 1, &index);
    }
    conform_step("checking further batches");
}

/* Check random batches against the results of their records.
 * @param arg the caller's own struct conform */
static void *compare(void *arg)
{
    struct conform *conform = arg;
    for (uint32_t round = 0; round < 1000 * conform->rounds; round++) {
        struct sample records[RECORDS_MAX] = {0};
        int32_t count = 1 + (int32_t)conform_below(conform, RECORDS_MAX), index;
        bool any_refused = false, all_accepted = true;
        for (int32_t i = 0; i < count; i++) {
            do { /* mostly accepted records, so that a refused one can come late */
                records[i] = samples[conform_below(conform, SAMPLES)];
            } while (records[i].status != STI_OK && !conform_one_in(conform, 10));
            any_refused |= records[i].status == STI_E_INVALID_ARGUMENT;
            all_accepted &= records[i].status == STI_OK;
        }

        int rc = check(conform, records, count, &index);
        CONFORM_EXPECT(rc != STI_OK || !any_refused,
                       "a batch is accepted with a record that was refused alone");
        CONFORM_EXPECT(rc != STI_E_INVALID_ARGUMENT ||
                           (index < 0 ? !all_accepted : records[index].status != STI_OK),
                       "a refusal names record %d, which was accepted alone", index);
    }

    return NULL;
}

/* ---- cases --------------------------------------------------------------------------------- */

static void case_batches(struct conform *conform)
{
    begin(conform);
    (void)compare(conform);
    conform_stop(conform);
}

static void case_configure(struct conform *conform)
{
    static const char letters[] = "a1 ,=%n\"\\";
    char text[CONFIG_MAX + 1];

    begin(conform);
    for (uint32_t len = 0; len <= CONFIG_MAX; len++) {
        uint32_t kept =
            conform_below(conform, (uint32_t)strnlen(conform->validator_config, len) + 1);
        uint32_t variety = 1 + conform_below(conform, sizeof letters - 1);

        memcpy(text, conform->validator_config, kept);
        for (uint32_t i = kept; i < len; i++) {
            text[i] = letters[conform_below(conform, variety)];
        }

        text[len] = '\0';
        conform_step("configure with %u characters: %.40s", len, text);
        (void)configure(conform, text);
    }

    (void)compare(conform);
    conform_stop(conform);
}

static void case_hostile(struct conform *conform)
{
    static const struct bytes patterns[] = {TEXT("["), TEXT("{\"a\":"), TEXT("<a>"),
                                            TEXT("9"), TEXT("\0"),      TEXT("\xff")};
    char *data = xmalloc(HUGE_BYTES);
    int32_t index;

    begin(conform);

    for (size_t p = 0; p < countof(patterns); p++) {
        memcpy(data, patterns[p].data, patterns[p].len);
        for (size_t len = patterns[p].len; len <= HUGE_BYTES / 2; len *= 2) {
            memcpy(data + len, data, len);
            conform_step("checking a value, and then a key, of %zu bytes that begin with 0x%02x",
                         2 * len, (uint8_t)data[0]);
            (void)check(conform, &(struct sample){.key = TEXT("key"), .value = {data, 2 * len}}, 1,
                        &index);
            (void)check(conform, &(struct sample){.key = {data, 2 * len}, .value = TEXT("1")}, 1,
                        &index);
        }
    }

    free(data);
    conform_stop(conform);
}

static void case_no_blocking(struct conform *conform)
{
    struct rusage before, after;
    int32_t index, waits = 0;

    begin(conform);
    for (int i = 0; i < SAMPLES; i++) {
        CONFORM_EQ(getrusage(RUSAGE_THREAD, &before), 0);
        (void)check(conform, &samples[i], 1, &index);
        CONFORM_EQ(getrusage(RUSAGE_THREAD, &after), 0);
        waits += after.ru_nvcsw > before.ru_nvcsw;
    }

    CONFORM_EXPECT(waits < SAMPLES / 2, "check has blocked in %d of %d calls", waits, SAMPLES);
    conform_stop(conform);
}

static void case_threads(struct conform *conform)
{
    pthread_t threads[THREADS];
    struct conform copies[THREADS];

    begin(conform);
    for (int i = 0; i < THREADS; i++) {
        copies[i] = *conform;
        copies[i].random += conform_below(conform, UINT32_MAX);
        CONFORM_EQ(pthread_create(&threads[i], NULL, compare, &copies[i]), 0);
    }

    for (int i = 0; i < THREADS; i++) {
        pthread_join(threads[i], NULL);
    }
    conform_stop(conform);
}

static void case_replace(struct conform *conform)
{
    conform_need_live();
    begin(conform);
    conform_replace(conform);
    (void)compare(conform);
    conform_stop(conform);
}

#define CASE(its_name, its_promise)                                                                \
    {                                                                                              \
        .name = #its_name, .promise = (its_promise), .run = case_##its_name                        \
    }

static const struct conform_case cases[] = {
    CASE(batches, "a record has the same result in every batch, and a refusal names it"),
    CASE(configure, "any text is accepted or refused with a reason, and changes no result"),
    CASE(hostile, "huge and deeply nested records cause no crash or hang"),
    CASE(no_blocking, "check does not wait"),
    CASE(threads, "several threads get the same results"),
    CASE(replace, "a new instance gives the same results, without a call of configure"),
};
static const char *const cap_names[] = {NULL};

const struct conform_suite conform_validator_suite = {.name = "validator",
                                                      .iface = STI_VALIDATOR_ID,
                                                      .major = STI_VALIDATOR_MAJOR,
                                                      .cases = cases,
                                                      .case_count = countof(cases),
                                                      .cap_names = cap_names,
                                                      .broker = &conform_gateway_broker};
