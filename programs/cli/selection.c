/* selection.c -- resolves the topics and partitions of `consume`; see selection.h.
 *
 * All topics are described first, and then all partitions are located, each with many calls at a
 * time. So many small topics take as long as one large topic.
 */
#include "selection.h"

#include <stdlib.h>
#include <string.h>

#include "lib/base/units.h"
#include "lib/base/xalloc.h"
#include "names.h"
#include "parallel.h"
#include "tail.h"

/* ---- the options ---- */

static bool has_word(const struct selection *s, const char *word)
{
    for (size_t i = 0; i < s->word_count; i++) {
        if (strcmp(s->words[i], word) == 0) {
            return true;
        }
    }
    return false;
}

void selection_add_topics(struct selection *s, const char *text)
{
    char *copy = xstrdup(text);

    for (char *rest = copy; rest != NULL;) {
        const char *word = strsep(&rest, ",");
        if (!has_word(s, word)) {
            s->words = xrealloc(s->words, (s->word_count + 1) * sizeof *s->words);
            s->words[s->word_count++] = xstrdup(word);
            s->pattern_count += cli_is_pattern(word);
        }
    }
    free(copy);
}

/* Parse "3" or "4-7", and change the text. */
static bool range_parse(char *text, struct partition_range *range)
{
    const char *first_text = strsep(&text, "-");
    int64_t first, last;

    if (!units_parse(NULL, first_text, &first) ||
        !units_parse(NULL, text != NULL ? text : first_text, &last)) {
        return false;
    }

    *range = (struct partition_range){.first = (int32_t)first, .last = (int32_t)last};
    return first <= last && last <= INT32_MAX;
}

bool selection_add_partitions(struct selection *s, const char *text)
{
    char *copy = xstrdup(text);
    bool is_valid = true;

    for (char *rest = copy; is_valid && rest != NULL;) {
        s->ranges = xrealloc(s->ranges, (s->range_count + 1) * sizeof *s->ranges);
        is_valid = range_parse(strsep(&rest, ","), &s->ranges[s->range_count++]);
    }
    free(copy);

    if (!is_valid) {
        (void)cli_usage(s->cli,
                        "--partition: expected a whole number, or a list such as 0,2,4-7, found "
                        "\"%s\"",
                        text);
    }
    return is_valid;
}

void selection_fini(struct selection *s)
{
    for (size_t i = 0; i < s->source_count; i++) {
        free(s->sources[i].ends);
    }
    for (size_t i = 0; i < s->word_count; i++) {
        free(s->words[i]);
    }

    sti_admin_topics_free(s->listed);
    free(s->partitions);
    free(s->sources);
    free(s->ranges);
    free(s->words);
}

bool selection_has_partition(const struct selection *s, int32_t partition)
{
    for (size_t i = 0; i < s->range_count; i++) {
        if (partition >= s->ranges[i].first && partition <= s->ranges[i].last) {
            return true;
        }
    }
    return s->range_count == 0;
}

bool selection_is_match(const struct selection *s, const char *topic)
{
    for (size_t i = 0; i < s->word_count; i++) {
        if (cli_is_pattern(s->words[i]) && cli_pattern_selects_topic(s->words[i], topic)) {
            return !has_word(s, topic);
        }
    }
    return false;
}

bool selection_is_left_to_group(const struct selection *s)
{
    return s->common.group != NULL && !s->common.until_end;
}

/* ---- topics ---- */

static int by_topic(const void *left, const void *right)
{
    const struct cli_source *a = left, *b = right;
    return strcmp(a->topic, b->topic);
}

const struct cli_source *selection_source(const struct selection *s, const char *topic)
{
    const struct cli_source key = {.topic = topic};
    return bsearch(&key, s->sources, s->source_count, sizeof *s->sources, by_topic);
}

static void source_add(struct selection *s, const char *topic)
{
    struct cli_source *source = &s->sources[s->source_count++];
    *source = s->common;
    source->topic = topic;
}

/* Name each pattern that matches nothing. It is an error if the read could have no record at all. */
static int patterns_check(const struct selection *s, struct sti_err *err)
{
    for (size_t i = 0; i < s->word_count; i++) {
        const char *word = s->words[i];
        bool is_found = !cli_is_pattern(word);
        for (size_t k = 0; !is_found && k < s->listed->count; k++) {
            is_found = cli_pattern_selects_topic(word, s->listed->topics[k].name);
        }
        if (is_found) {
            continue;
        }

        if (s->common.until_end && s->source_count == 0) {
            return sti_err_set(err, STI_E_UNKNOWN_TOPIC,
                               "no topic matches \"%.100s\". The wildcards are * and ?, and they "
                               "skip internal topics",
                               word);
        }
        cli_line(stderr, "warning: no topic matches \"%s\"%s", word,
                 s->common.until_end ? "" : " yet");
    }
    return STI_OK;
}

/* Make a source of each name, and of each topic that a pattern matches. */
static int sources_find(struct selection *s, struct sti_err *err)
{
    if (s->pattern_count > 0 && !selection_is_left_to_group(s)) {
        int rc = sti_admin_list_topics(s->cli->client, &s->listed, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    size_t listed_count = s->listed != NULL ? s->listed->count : 0;
    s->sources = xcalloc(s->word_count + listed_count, sizeof *s->sources);
    for (size_t i = 0; i < s->word_count; i++) {
        if (!cli_is_pattern(s->words[i])) {
            source_add(s, s->words[i]);
        }
    }
    for (size_t i = 0; i < listed_count; i++) {
        if (selection_is_match(s, s->listed->topics[i].name)) {
            source_add(s, s->listed->topics[i].name);
        }
    }

    qsort(s->sources, s->source_count, sizeof *s->sources, by_topic);
    return s->listed != NULL ? patterns_check(s, err) : STI_OK;
}

/* ---- partitions ---- */

struct lookup {
    struct selection *selection;
    struct sti_admin_description **descriptions; /* by source; NULL: the topic is gone */
};

static int source_describe(void *ctx, size_t i, void **result, struct sti_err *err)
{
    const struct lookup *lookup = ctx;
    const struct selection *s = lookup->selection;
    struct cli_source *source = &s->sources[i];
    (void)result;

    int rc = cli_source_describe(s->cli, source, &lookup->descriptions[i], err);
    if (selection_is_match(s, source->topic)) {
        return rc == STI_E_UNKNOWN_TOPIC ? STI_OK : rc; /* it was deleted meanwhile */
    }

    for (size_t k = 0; rc == STI_OK && k < s->range_count; k++) {
        if (s->ranges[k].last >= source->partition_count) {
            rc = sti_err_set(err, STI_E_UNKNOWN_PARTITION,
                             "topic %s has %d partition%s; there is no partition %d", source->topic,
                             source->partition_count, source->partition_count == 1 ? "" : "s",
                             s->ranges[k].last);
        }
    }
    return rc;
}

/* Fill s->partitions from the descriptions. */
static void partitions_list(const struct lookup *lookup)
{
    struct selection *s = lookup->selection;
    size_t total = 0, offline_count = 0;

    for (size_t i = 0; i < s->source_count; i++) {
        total += (size_t)s->sources[i].partition_count;
    }
    s->partitions = xcalloc(total + 1, sizeof *s->partitions);

    for (size_t i = 0; i < s->source_count; i++) {
        for (int32_t p = 0; p < s->sources[i].partition_count; p++) {
            if (!selection_has_partition(s, p)) {
                continue;
            }

            bool is_offline = cli_partition_is_offline(&lookup->descriptions[i]->partitions[p]);
            offline_count += is_offline;
            s->partitions[s->partition_count++] = (struct selected_partition){
                .source = &s->sources[i], .index = p, .is_offline = is_offline};
        }
    }

    /* With nothing else to read, the lookups may as well wait. They report the exact error. A group
     * needs all ends before it starts. */
    if (offline_count == s->partition_count || s->common.group != NULL) {
        for (size_t i = 0; i < s->partition_count; i++) {
            s->partitions[i].is_offline = false;
        }
    }
}

/* Get the offset --last records before the end, but not before the start of the log. */
static int last_offset(const struct selection *s, struct selected_partition *p, struct sti_err *err)
{
    struct tail_range range = {.topic = p->source->topic,
                               .partition = p->index,
                               .end = p->source->ends[p->index],
                               .uncommitted = s->common.uncommitted,
                               .timeout_ms = s->cli->timeout_ms};

    int rc = cli_list_offset(s->cli, p->source, p->index, STI_START_BEGINNING, &range.begin, err);
    if (rc == STI_OK && !s->common.until_end) {
        rc = cli_list_offset(s->cli, p->source, p->index, STI_START_END, &range.end, err);
    }
    return rc == STI_OK ? tail_find(s->cli->client, &range, s->last, &p->start, err) : rc;
}

/* Resolve the starting position to an offset, so that a partition without records to read is
 * finished at once. */
static int start_offset(const struct selection *s, const struct sti_assigned *from,
                        struct selected_partition *p, struct sti_err *err)
{
    int64_t at = from->timestamp_ms >= 0 ? from->timestamp_ms : from->offset;
    int rc = STI_OK;

    p->start = from->offset;
    if (from->timestamp_ms >= 0 || from->offset < 0) {
        rc = cli_list_offset(s->cli, p->source, p->index, at, &p->start, err);
    }
    if (rc == STI_OK && p->start < 0) {
        rc = cli_list_offset(s->cli, p->source, p->index, STI_START_END, &p->start, err);
    }

    int64_t end = p->source->ends[p->index];
    if (rc == STI_OK && s->common.until_end && p->start > end) {
        /* An offset within an open transaction exists, but has nothing to read. */
        int64_t high = -1;
        rc = sti_admin_list_offset(s->cli->client, p->source->topic, p->index, STI_START_END, &high,
                                   err);
        p->start = p->start <= high ? end : p->start;
    }

    return rc;
}

int selection_locate(const struct selection *s, const struct sti_assigned *from,
                     struct selected_partition *p, struct sti_err *err)
{
    int rc = cli_source_find_end(s->cli, p->source, p->index, err);
    if (rc != STI_OK || s->common.group != NULL) {
        return rc;
    }
    return s->last >= 0 ? last_offset(s, p, err) : start_offset(s, from, p, err);
}

static int partition_load(void *ctx, size_t i, void **result, struct sti_err *err)
{
    const struct selection *s = ctx;
    struct selected_partition *p = &s->partitions[i];
    (void)result;

    int rc = p->is_offline ? STI_OK : selection_locate(s, &s->from, p, err);

    /* The reader looks again at a match that was deleted meanwhile, and then drops it. */
    if (rc == STI_E_UNKNOWN_TOPIC && selection_is_match(s, p->source->topic)) {
        p->source->ends[p->index] = 0;
        p->is_offline = true;
        return STI_OK;
    }
    return rc;
}

/* Warn once for each topic. */
static void warn_of_open_transactions(const struct lookup *lookup)
{
    const struct selection *s = lookup->selection;
    const struct cli_source *warned = NULL;

    for (size_t i = 0; i < s->partition_count; i++) {
        const struct selected_partition *p = &s->partitions[i];
        const struct sti_admin_description *d = lookup->descriptions[p->source - s->sources];
        if (p->source != warned && cli_source_warn_if_open(p->source, &d->partitions[p->index])) {
            warned = p->source;
        }
    }
}

int selection_look_up(struct selection *s, struct sti_err *err)
{
    int rc = sources_find(s, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct lookup lookup = {
        .selection = s,
        .descriptions = xcalloc(s->source_count + 1, sizeof(struct sti_admin_description *))};
    rc = cli_parallel(s->source_count, source_describe, NULL, &lookup, err);
    if (rc != STI_OK) {
        goto free_descriptions;
    }

    partitions_list(&lookup);
    if (s->partition_count == 0 && s->source_count > 0 && s->range_count > 0) {
        rc = sti_err_set(err, STI_E_UNKNOWN_PARTITION,
                         "none of the topics that match has a partition that --partition names");
        goto free_descriptions;
    }

    rc = cli_parallel(s->partition_count, partition_load, NULL, s, err);
    if (rc == STI_OK) {
        warn_of_open_transactions(&lookup);
    }

free_descriptions:
    for (size_t i = 0; i < s->source_count; i++) {
        sti_admin_description_free(lookup.descriptions[i]);
    }
    free(lookup.descriptions);
    return rc;
}
