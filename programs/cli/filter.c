/* filter.c -- tells the user what the filters of `consume` could not do. An empty result would
 * otherwise look reliable. */
#include "filter.h"

#include <stdlib.h>

#include "lib/base/xalloc.h"

struct cli_filter {
    struct expression *trees;   /* one for each --filter */
    _Atomic uint64_t unread[2]; /* records, by serde_miss.is_undecoded */
};

bool cli_filter_add(const struct cli *cli, struct cli_filter **filter, const char *text)
{
    struct sti_err err;

    if (*filter == NULL) {
        *filter = xcalloc(1, sizeof **filter);
    }
    if (serde_filter_add(&(*filter)->trees, text, &err) != STI_OK) {
        (void)cli_usage(
            cli, "--filter: %s. Put a literal text or name in double quotes: 'value~\"a or b\"'",
            err.msg);
        return false;
    }
    return true;
}

void cli_filter_free(struct cli_filter *filter)
{
    if (filter != NULL) {
        expression_free(filter->trees);
        free(filter);
    }
}

static enum expression_subject subject_of(const struct serde_miss *miss)
{
    return miss->part == expression_subject_names[SUBJECT_KEY] ? SUBJECT_KEY : SUBJECT_VALUE;
}

bool cli_filter_matches(struct cli_filter *filter, struct serde_reader *reader,
                        const struct sti_records *from, struct serde_miss *out)
{
    struct serde_miss miss;
    bool matches = serde_reader_matches(reader, filter->trees, &miss);

    if (miss.part != NULL && atomic_fetch_add(&filter->unread[miss.is_undecoded], 1) == 0) {
        bool needs_schema =
            !miss.has_error &&
            sti_schema_is_possible(reader->record, subject_of(&miss) == SUBJECT_KEY);
        cli_line(
            stderr,
            "warning: --filter cannot read the %s at offset %lld of %s-%d, and perhaps others: "
            "%s%s",
            miss.part, (long long)reader->record->offset, from->topic, from->partition, miss.reason,
            needs_schema ? "; Avro and Protobuf need their schema: see --schema-registry" : "");
    }
    *out = miss;
    return matches;
}

static void warning_print(void *arg, const char *warning)
{
    bool *has_warned = arg;

    *has_warned = true;
    cli_line(stderr, "warning: --filter: %s", warning);
}

bool cli_filter_review(const struct cli_filter *filter)
{
    if (filter == NULL) {
        return false;
    }

    unsigned long long unread = filter->unread[false] + filter->unread[true];
    if (unread > 1) {
        cli_line(stderr, "warning: --filter could not read %llu records", unread);
    }

    bool has_warned = false;
    serde_filter_review(filter->trees, warning_print, &has_warned);
    return has_warned;
}
