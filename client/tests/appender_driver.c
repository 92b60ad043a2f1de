/* appender_driver.c -- appender_driver SERVER TOPIC VALUE COUNT: competes for offsets of partition
 * 0 until it has won COUNT, and prints each with VALUE. For
 * tests/integration/test_conditional.py. */
#include <stdlib.h>

#include "streamit/appender.h"

static int compete(struct sti_appender *appender, struct sti_batch_builder *builder,
                   const char *value, long count, struct sti_err *err)
{
    const uint8_t *batch = NULL;
    size_t len = 0;
    int64_t end = 0;
    int rc = sti_batch_builder_append(builder, -1, NULL, 0, value, strlen(value), NULL, 0, err);

    rc = rc == STI_OK ? sti_batch_builder_finish(builder, &batch, &len, err) : rc;
    while (count > 0 && (rc == STI_OK || rc == STI_E_PRECONDITION)) {
        rc = sti_appender_start(appender, end, batch, len, err);
        rc = rc == STI_OK ? sti_appender_wait(appender, &end, err) : rc;
        if (rc == STI_OK) {
            printf("%lld %s\n", (long long)end - 1, value);
            fflush(stdout);
            count--;
        }
    }

    return rc;
}

int main(int argc, char **argv)
{
    struct sti_client_config config;
    struct sti_client *client = NULL;
    struct sti_appender *appender = NULL;
    struct sti_batch_builder *builder = NULL;
    struct sti_err err;

    if (argc != 5) {
        return 2;
    }

    sti_client_config_init(&config);
    config.servers = argv[1];
    config.timeout_ms = 120000;

    bool ok = sti_client_new(&client, &config, &err) == STI_OK &&
              sti_appender_new(&appender, client, argv[2], 0, 0, &err) == STI_OK &&
              sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, &err) == STI_OK &&
              compete(appender, builder, argv[3], strtol(argv[4], NULL, 10), &err) == STI_OK;
    if (!ok) {
        fprintf(stderr, "%s\n", err.msg);
    }

    sti_batch_builder_free(builder);
    sti_appender_free(appender);
    sti_client_free(client);
    return ok ? 0 : 1;
}
