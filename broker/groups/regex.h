/* regex.h -- matches topic names against the regular expression of a KIP-848 member, with PCRE2.
 *
 * An expression has RE2's syntax and must match the whole name. PCRE2 backtracks, so the work is
 * limited for each name and for each search through all topics (decision 0078). Never call this on
 * a network thread.
 */
#ifndef STREAMIT_BROKER_GROUPS_REGEX_H
#define STREAMIT_BROKER_GROUPS_REGEX_H

#include <stdbool.h>
#include <stdint.h>

#include "streamit/status.h"

struct grp_regex;

/* Compile an expression for one search. `text` is borrowed until grp_regex_free.
 * @return STI_OK, STI_E_CONFIG, STI_E_NO_MEMORY */
int grp_regex_new(const char *text, struct grp_regex **out, struct sti_err *err);
/* NULL is allowed. */
void grp_regex_free(struct grp_regex *regex);
/* @return STI_OK, STI_E_CONFIG (a limit on the work is exceeded), STI_E_NO_MEMORY */
int grp_regex_match(struct grp_regex *regex, const char *topic, bool *matches, struct sti_err *err);
/* The work so far, in the unit of grp_patterns.steps. NULL has done none. */
uint64_t grp_regex_steps(const struct grp_regex *regex);

#endif /* STREAMIT_BROKER_GROUPS_REGEX_H */
