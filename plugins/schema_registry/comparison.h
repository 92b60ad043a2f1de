/* comparison.h -- compares two schemas that are graphs, for Avro and JSON Schema.
 *
 * A format gives the rule for one pair of nodes, and the rule calls sr_compare for the parts. The
 * verdict of each pair is remembered, so a type that is used in 2^60 places is compared once. A
 * pair that is reached again while it is being compared counts as compatible; that ends the
 * recursion of recursive types. If such a pair then fails, the successes since its start are
 * forgotten, because they may rest on it.
 */
#ifndef SCHEMA_REGISTRY_COMPARISON_H
#define SCHEMA_REGISTRY_COMPARISON_H

#include "work.h"

/* How many pairs can be in progress. References make this deeper than the nesting of a text. */
enum { SR_COMPARISON_DEPTH_MAX = 8 * SR_DEPTH_MAX };

struct sr_comparison;

/* Can `reader` read what `writer` wrote? If not, a rule calls sr_mismatch, or a part has done so.
 * After an error in `work`, the result has no meaning. */
typedef bool sr_rule(struct sr_comparison *comparison, const void *reader, const void *writer,
                     const struct sr_path *path);

struct sr_comparison {
    struct sr_work work;
    const char *reader, *writer; /* what messages call the two schemas */
    bool is_lenient;             /* as in struct sr_messages */
    bool quiet;                  /* an alternative is being tried, so a mismatch gets no message */

    /* Private. */
    sr_rule *rule;
    struct sr_messages *messages;
    json_t *pairs;
    struct sr_pair *successes;
    int depth;
};

/* Implement `can_read` of a format, for the roots of two schemas. */
[[nodiscard]] int sr_comparison_run(sr_rule *rule, const void *reader, const void *writer,
                                    struct sr_budget *budget, struct sr_messages *messages,
                                    struct sti_err *err);

/* Apply the rule to a pair, or return its remembered verdict. */
sr_rule sr_compare;

/* Apply `rule` without messages, to try an alternative. */
bool sr_try(struct sr_comparison *comparison, sr_rule *rule, const void *reader,
            const void *writer);

/* Add a message, with the place in front. @return false */
STI_PRINTF(3, 4)
bool sr_mismatch(struct sr_comparison *comparison, const struct sr_path *path, const char *format,
                 ...);

/* Should a loop over parts continue? After a mismatch, it only finds further messages. */
bool sr_continues(struct sr_comparison *comparison, bool compatible);

#endif
