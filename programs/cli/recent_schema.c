/* recent_schema.c -- decodes the last records of a topic, as `consume` would; see recent_schema.h. */
#include "recent_schema.h"

#include "streamit/minmax.h"
#include "tail.h"

enum { PARTITIONS_MAX = 4, OFFSETS_MAX = 8, TIMEOUT_MS = 5000 };

struct search {
    struct serde_reader reader;
    enum expression_subject part;
    bool is_found;
    int64_t timestamp;
    struct sti_schema_id id;
};

static void record_check(void *arg, const struct sti_record *record)
{
    struct search *search = arg;

    serde_reader_start(&search->reader, record);
    const struct serde_part *part = serde_reader_part(&search->reader, search->part);
    if (part->format != NULL && (!search->is_found || record->timestamp >= search->timestamp)) {
        search->is_found = true;
        search->timestamp = record->timestamp;
        search->id = part->id;
    }
}

bool recent_schema_find(const struct cli *cli, struct cli_decoder *decoder, const char *topic,
                        enum expression_subject part, struct sti_schema_id *out)
{
    struct search search = {.reader = cli_decoder_reader(decoder), .part = part};
    struct sti_admin_description *d = NULL;
    struct sti_err err;

    serde_reader_set_topic(&search.reader, topic);

    /* Without a registry, nothing could be decoded. */
    const struct registry_module *module;
    struct registry *registry;
    int rc = cli_decoder_registry(decoder, &module, &registry, &err);
    if (rc == STI_OK) {
        rc = sti_admin_describe_topic(cli->client, topic, &d, &err);
    }

    for (size_t i = 0, read = 0; rc == STI_OK && i < d->partition_count; i++) {
        const struct sti_admin_partition *p = &d->partitions[i];
        const struct tail_range range = {.topic = topic,
                                         .partition = p->partition,
                                         .begin =
                                             MAX(p->log_start, p->high_watermark - OFFSETS_MAX),
                                         .end = p->high_watermark,
                                         .uncommitted = true,
                                         .timeout_ms = MIN(cli->timeout_ms, TIMEOUT_MS)};

        if (range.begin < range.end && read++ < PARTITIONS_MAX) {
            rc = tail_read(cli->client, &range, record_check, &search, &err);
        }
    }

    sti_admin_description_free(d);
    serde_reader_fini(&search.reader);
    *out = search.id;
    return search.is_found;
}
