/* fuzz_validators.c -- fuzzes the parsers of validator_json and validator_schema_id.
 *
 * The first line of the input is validator.config. The rest is the key and the value of a record,
 * and also a response of the registry. No instance is started, so nothing is sent.
 */
#include "fuzz.h"
#include "schema_id.h"

extern const struct sti_plugin sti_plugin_validator_json, sti_plugin_validator_schema_id;

static int check(const struct sti_plugin *plugin, void *self, const char *config,
                 struct sti_batch_iter records)
{
    const struct sti_validator *validator = (const void *)plugin->provides[0];
    struct sti_validation batch = {
        .topic = "t", .config = config, .client = "c", .records = &records, .record = -1};
    struct sti_err err = {0};
    int rc = validator->check(self, &batch, &err);

    FUZZ_EXPECT(rc == STI_OK || err.msg[0] != '\0');
    FUZZ_EXPECT(validator->configure(self, config, &err) == STI_OK ? batch.record == 0
                                                                   : rc == STI_E_UNAVAILABLE);
    return rc;
}

static uint64_t clock_us(void *ctx, int clock_id)
{
    (void)ctx;
    (void)clock_id;
    return 1;
}

static void schema_check(const char *config, struct sti_batch_iter records)
{
    static const struct sti_host host = {.struct_size = sizeof host, .clock_us = clock_us};
    static const struct schema_conf conf = {.url = "http://registry", .limits = {1, 1, 1, 1}};
    const struct sti_plugin *plugin = &sti_plugin_validator_schema_id;
    void *self = NULL;

    FUZZ_EXPECT(plugin->life->create(&host, &conf, &self, NULL) == STI_OK);
    FUZZ_EXPECT(check(plugin, self, config, records) != STI_OK ||
                strstr(config, "value=none") != NULL);
    plugin->life->destroy(self);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    const uint8_t *newline = len == 0 ? NULL : memchr(data, '\n', len), *batch = NULL;
    if (newline == NULL) {
        return 0;
    }

    const struct sti_record_header header = {.name = "h", .name_len = 1};
    const uint8_t *value = newline + 1;
    size_t value_len = len - (size_t)(value - data), batch_len = 0;
    char *config = strndup((const char *)data, (size_t)(newline - data));
    struct sti_batch_builder *builder = NULL;
    struct sti_batch_iter records = {0};
    FUZZ_EXPECT(config != NULL &&
                sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL) == STI_OK);
    FUZZ_EXPECT(sti_batch_builder_append(builder, 0, value, value_len, value, value_len, &header, 1,
                                         NULL) == STI_OK);
    FUZZ_EXPECT(sti_batch_builder_finish(builder, &batch, &batch_len, NULL) == STI_OK);
    FUZZ_EXPECT(sti_batch_iter_init(&records, batch, batch_len, batch_len, NULL) == STI_OK);

    (void)check(&sti_plugin_validator_json, NULL, config, records);
    schema_check(config, records);
    FUZZ_EXPECT(schema_response_parse(value, value_len, "t-value") != SCHEMA_ACCEPTED ||
                memchr(value, '[', value_len) != NULL);

    sti_batch_iter_fini(&records);
    sti_batch_builder_free(builder);
    free(config);
    return 0;
}
