/* comparison.c -- remembers the verdicts of pairs, and collects messages; see comparison.h. */
#include "comparison.h"

#include <string.h>

enum verdict {
    UNKNOWN,
    COMPATIBLE, /* or still in progress */
    FAILED_QUIETLY,
    FAILED
};

struct sr_pair {
    enum verdict verdict;
    struct sr_pair *earlier; /* in the list of successes */
};

static struct sr_pair *find_pair(struct sr_comparison *comparison, const void *reader,
                                 const void *writer)
{
    char key[48];
    (void)snprintf(key, sizeof key, "%p%p", reader, writer);

    struct sr_pair *pair = sr_table_get(&comparison->work, comparison->pairs, key);
    if (pair == NULL) {
        pair = sr_alloc(&comparison->work, 1, sizeof *pair);
        sr_table_set(&comparison->work, comparison->pairs, key, pair);
    }
    return sr_charge(&comparison->work, 2, 0) ? pair : NULL;
}

bool sr_compare(struct sr_comparison *comparison, const void *reader, const void *writer,
                const struct sr_path *path)
{
    struct sr_pair *pair = find_pair(comparison, reader, writer);
    if (pair == NULL) {
        return false;
    }

    bool needs_message = pair->verdict == FAILED_QUIETLY && !comparison->quiet;
    if (pair->verdict != UNKNOWN && !needs_message) {
        return pair->verdict == COMPATIBLE;
    }
    if (comparison->depth == SR_COMPARISON_DEPTH_MAX) {
        return sr_fail(&comparison->work, STI_E_RESOURCE_EXHAUSTED,
                       "the schema is too complex: its types refer to each other in a chain of "
                       "more than %d",
                       SR_COMPARISON_DEPTH_MAX);
    }

    struct sr_pair *before = comparison->successes;
    pair->verdict = needs_message ? FAILED : COMPATIBLE;
    comparison->depth++;
    bool compatible = comparison->rule(comparison, reader, writer, path) && !needs_message;
    comparison->depth--;

    if (compatible) {
        pair->earlier = comparison->successes;
        comparison->successes = pair;
        return true;
    }

    for (; comparison->successes != before;
         comparison->successes = comparison->successes->earlier) {
        comparison->successes->verdict = UNKNOWN;
    }
    pair->verdict = comparison->quiet ? FAILED_QUIETLY : FAILED;
    return false;
}

bool sr_try(struct sr_comparison *comparison, sr_rule *rule, const void *reader, const void *writer)
{
    bool was_quiet = comparison->quiet;

    comparison->quiet = true;
    bool compatible = rule(comparison, reader, writer, NULL);
    comparison->quiet = was_quiet;
    return compatible;
}

bool sr_mismatch(struct sr_comparison *comparison, const struct sr_path *path, const char *format,
                 ...)
{
    if (comparison->quiet || comparison->work.rc != STI_OK) {
        return false;
    }

    char place[SR_PLACE_SIZE], message[SR_MESSAGE_SIZE];
    va_list args;
    va_start(args, format);
    (void)vsnprintf(message, sizeof message, format, args);
    va_end(args);

    sr_path_print(path, place);
    sr_messages_add(comparison->messages, "%s: %s", place, message);
    return false;
}

bool sr_continues(struct sr_comparison *comparison, bool compatible)
{
    bool wants_messages = !comparison->quiet && comparison->messages->count < SR_MESSAGES_MAX;
    return sr_charge(&comparison->work, 1, 0) && (compatible || wants_messages);
}

int sr_comparison_run(sr_rule *rule, const void *reader, const void *writer,
                      struct sr_budget *budget, struct sr_messages *messages, struct sti_err *err)
{
    struct sr_comparison comparison = {
        .work = {.budget = budget, .err = err},
        .reader = messages->reader != NULL ? messages->reader : "the reader",
        .writer = messages->writer != NULL ? messages->writer : "the writer",
        .is_lenient = messages->is_lenient,
        .rule = rule,
        .messages = messages,
        .pairs = json_object(),
    };
    size_t count_before = messages->count;

    /* The registry reads the verdict from the messages, so a refusal must have one. */
    if (!sr_compare(&comparison, reader, writer, NULL) && messages->count == count_before) {
        sr_mismatch(&comparison, NULL, "%s cannot read all data of %s", comparison.reader,
                    comparison.writer);
    }

    json_decref(comparison.pairs);
    sr_arena_free(&comparison.work.arena);
    return comparison.work.rc;
}
