/* filter.c -- connects the filter language of expression.h to the decoder and to the user. */
#include "filter.h"

#include <stdlib.h>

#include "lib/base/xalloc.h"
#include "lib/serde/expression.h"

struct cli_filter {
    struct expression *trees; /* one for each --filter, linked by `next` */
};

/* A record, and what was decoded of it. */
struct shown_record {
    const struct cli_decoder *decoder;
    const struct sti_record *record;
    struct cli_decoded parts[SUBJECT_HEADER];
};

bool cli_filter_add(const struct cli *cli, struct cli_filter **filter, const char *text)
{
    struct expression_mistake mistake;
    struct expression *tree = expression_parse(text, &mistake);

    if (tree == NULL) {
        bool is_end = *mistake.at == '\0';
        const char *quote = is_end ? "" : "\"";
        (void)cli_usage(cli,
                        "--filter: expected %s at position %zu, found %s%.60s%s. Put a literal "
                        "text or name in double quotes: 'value~\"a or b\"'",
                        mistake.expected, mistake.position, quote, is_end ? "the end" : mistake.at,
                        quote);
        return false;
    }

    if (*filter == NULL) {
        *filter = xcalloc(1, sizeof **filter);
    }

    struct expression **last = &(*filter)->trees;
    while (*last != NULL) {
        last = &(*last)->next;
    }
    *last = tree;
    return true;
}

void cli_filter_free(struct cli_filter *filter)
{
    if (filter != NULL) {
        expression_free(filter->trees);
        free(filter);
    }
}

static void part_load(void *arg, enum expression_subject subject, struct expression_part *out)
{
    struct shown_record *shown = arg;
    struct cli_decoded *part = &shown->parts[subject];

    cli_decode(shown->decoder, shown->record, subject == SUBJECT_KEY, part);
    out->data = part->data;
    out->len = part->len;
    out->is_decoded = part->is_json;
}

/* Say once that records could not be searched. An empty result would otherwise look reliable. */
static void warn_unreadable(const char *subject, const struct sti_record *record, const char *why)
{
    static atomic_bool warned;

    if (!atomic_exchange(&warned, true)) {
        cli_line(stderr,
                 "warning: --filter cannot read the %s at offset %lld, and perhaps others: %s",
                 subject, (long long)record->offset, why);
    }
}

bool cli_filter_matches(struct cli_filter *filter, const struct cli_decoder *decoder,
                        const struct sti_record *record)
{
    struct shown_record shown = {.decoder = decoder, .record = record};
    struct expression_input input = {.record = record, .load = part_load, .arg = &shown};
    bool matches = expression_matches(filter->trees, &input);

    for (size_t i = 0; i < SUBJECT_HEADER; i++) {
        const struct expression_part *part = &input.parts[i];
        const struct sti_err *err = &shown.parts[i].err;

        if (err->code != STI_OK && (part->has_missed || part->is_not_json)) {
            warn_unreadable(expression_subject_names[i], record, err->msg);
        } else if (part->is_not_json) {
            warn_unreadable(
                expression_subject_names[i], record,
                "it is not JSON; Avro and Protobuf need their schema: see --schema-registry");
        }
        free(shown.parts[i].json.data);
    }
    expression_input_fini(&input);
    return matches;
}

static void warn_missing(const struct expression *node)
{
    for (; node != NULL; node = node->next) {
        if (node->saw_json && !node->saw_field) {
            cli_line(stderr, "warning: --filter: no record that was compared has the field %s.%s",
                     expression_subject_names[node->subject], node->path);
        }
        warn_missing(node->operands);
    }
}

void cli_filter_warn_missing(const struct cli_filter *filter)
{
    if (filter != NULL) {
        warn_missing(filter->trees);
    }
}
