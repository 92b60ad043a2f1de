/* consume_common.c -- what `consume` and `copy` share: the end offsets of --until-end, and
 * warnings. */
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cli.h"
#include "lib/base/xalloc.h"
#include "parallel.h"
#include "streamit/minmax.h"
#include "streamit/queues.h"

int cli_list_offset(const struct cli *cli, const struct cli_source *source, int32_t partition,
                    int64_t at, int64_t *offset, struct sti_err *err)
{
    return (source->uncommitted ? sti_admin_list_offset : sti_admin_list_stable_offset)(
        cli->client, source->topic, partition, at, offset, err);
}

bool cli_source_warn_if_open(const struct cli_source *source, const struct sti_admin_partition *p)
{
    if (!source->until_end || source->uncommitted) {
        return false;
    }

    bool has_open_transaction = p->last_stable >= 0 && p->last_stable < p->high_watermark;
    bool ends_earlier = source->until != NULL && source->ends[p->partition] < p->last_stable;
    if (!has_open_transaction || ends_earlier) {
        return false;
    }

    cli_line(stderr,
             "warning: %s-%d: --until-end stops before an open transaction; see "
             "`streamit transaction list --topic %s`",
             source->topic, p->partition, source->topic);
    return true;
}

bool cli_partition_is_offline(const struct sti_admin_partition *partition)
{
    /* Any other status is an error of the leader itself, which reading should report. */
    bool may_be_silent = partition->status == STI_OK || partition->status == STI_E_NOT_LEADER;
    return partition->leader < 0 || (partition->high_watermark < 0 && may_be_silent);
}

int cli_source_find_end(const struct cli *cli, const struct cli_source *source, int32_t partition,
                        struct sti_err *err)
{
    if (!source->until_end) {
        return STI_OK;
    }

    const struct sti_assigned *until = source->until;
    int64_t *end = &source->ends[partition];
    int rc = cli_list_offset(cli, source, partition, STI_START_END, end, err);
    if (rc != STI_OK || until == NULL || until->offset == STI_START_END) {
        return rc;
    }

    /* A time finds nothing if all records are older. An offset may have been deleted. */
    int64_t at = until->timestamp_ms >= 0 ? until->timestamp_ms : STI_START_BEGINNING;
    int64_t found;
    rc = cli_list_offset(cli, source, partition, at, &found, err);
    if (rc == STI_OK && found >= 0) {
        found = MAX(found, until->offset);
        *end = MIN(*end, found);
    }
    return rc;
}

struct end_lookup {
    const struct cli *cli;
    struct cli_source *source;
};

static int end_load(void *ctx, size_t partition, void **result, struct sti_err *err)
{
    const struct end_lookup *lookup = ctx;
    (void)result;

    return cli_source_find_end(lookup->cli, lookup->source, (int32_t)partition, err);
}

int cli_source_describe(const struct cli *cli, struct cli_source *source,
                        struct sti_admin_description **out, struct sti_err *err)
{
    *out = NULL;
    int rc = sti_admin_describe_topic(cli->client, source->topic, out, err);
    if (rc != STI_OK) {
        return rc;
    }

    source->partition_count = (int32_t)(*out)->partition_count;
    source->ends = xcalloc((*out)->partition_count + 1, sizeof *source->ends);
    return STI_OK;
}

int cli_source_look_up(const struct cli *cli, struct cli_source *source, struct sti_err *err)
{
    struct sti_admin_description *d;
    int rc = cli_source_describe(cli, source, &d, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (source->until_end) {
        struct end_lookup lookup = {.cli = cli, .source = source};
        rc = cli_parallel(d->partition_count, end_load, NULL, &lookup, err);
    }

    for (size_t i = 0; rc == STI_OK && i < d->partition_count; i++) {
        if (cli_source_warn_if_open(source, &d->partitions[i])) {
            break;
        }
    }
    sti_admin_description_free(d);
    return rc;
}

size_t cli_source_before_end(const struct cli_source *source, const struct sti_records *records)
{
    size_t count = records->count;

    if (source->until_end) {
        int64_t end =
            records->partition < source->partition_count ? source->ends[records->partition] : 0;
        while (count > 0 && records->records[count - 1].offset >= end) {
            count--;
        }
    }
    return count;
}

/* True if the group has committed all end offsets of a source. */
static bool has_committed_ends(const struct sti_admin_group_description *group,
                               const struct cli_source *source)
{
    int32_t left = 0;

    /* A partition that ends at offset 0 needs no committed offset. */
    for (int32_t p = 0; p < source->partition_count; p++) {
        if (source->ends[p] > 0) {
            left++;
        }
    }

    for (size_t i = 0; i < group->offset_count; i++) {
        const struct sti_admin_group_offset *offset = &group->offsets[i];
        if (strcmp(offset->topic, source->topic) != 0 ||
            offset->partition >= source->partition_count) {
            continue;
        }

        int64_t end = source->ends[offset->partition];
        if (end > 0 && offset->committed >= end) {
            left--;
        }
    }

    return left == 0;
}

int cli_source_caught_up(const struct cli *cli, const struct cli_source *sources, size_t count,
                         bool *caught_up, struct sti_err *err)
{
    struct sti_admin_group_description *group;

    *caught_up = false;
    int rc = sti_admin_describe_group(cli->client, sources[0].group, &group, err);
    if (rc != STI_OK) {
        return rc == STI_E_NOT_FOUND ? STI_OK : rc; /* NOT_FOUND: no member has joined yet */
    }

    /* The offsets of a queue group are not this consumer's. Its join will be refused. */
    *caught_up = sti_admin_group_queue(group) == NULL;
    for (size_t i = 0; *caught_up && i < count; i++) {
        *caught_up = has_committed_ends(group, &sources[i]);
    }

    sti_admin_group_description_free(group);
    return STI_OK;
}

int cli_rewind(struct sti_consumer *consumer, const struct sti_records *records, size_t count,
               struct sti_err *err)
{
    struct sti_assigned to = {.topic = records->topic,
                              .partition = records->partition,
                              .epoch = records->epoch,
                              .offset = records->records[count].offset,
                              .timestamp_ms = -1};

    int rc = sti_consumer_pause(consumer, to.topic, to.partition, err);
    if (rc != STI_OK) {
        return rc;
    }
    return sti_consumer_seek(consumer, &to, err);
}

void cli_warn_lost(const struct sti_records *records)
{
    bool skipped = (records->flags & STI_RECORDS_SKIPPED) != 0;

    fprintf(stderr, "%swarning: %s-%d: %s %lld to %lld%s\n",
            isatty(STDERR_FILENO) ? "\r\033[K" : "", records->topic, records->partition,
            skipped ? "the group has not read records" : "the server has lost records",
            (long long)records->lost_from, (long long)records->lost_end - 1,
            skipped ? ", which were deleted meanwhile"
                    : " after they were read; new records with these offsets follow");
}
