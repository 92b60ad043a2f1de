/* regex.h -- matches names against a client's regular expression.
 *
 * An expression has RE2's syntax and must match the whole name, byte by byte. PCRE2 does the work.
 *
 * No call takes much more than 3 ms, whatever the expression
 * (decisions/groups.md#regular-expressions).
 */
#ifndef STREAMIT_BROKER_COMMON_REGEX_H
#define STREAMIT_BROKER_COMMON_REGEX_H

#include <stdbool.h>
#include <stdint.h>

#include "streamit/status.h"

enum { BROKER_REGEX_MAX = 4096 /* bytes of an expression */ };

struct broker_regex;

/* Compile an expression. One thread at a time may use the result.
 * @return STI_OK, STI_E_CONFIG (not valid, or too large), STI_E_NO_MEMORY */
[[nodiscard]] int broker_regex_new(const char *text, struct broker_regex **out,
                                   struct sti_err *err);
/* NULL is allowed. */
void broker_regex_free(struct broker_regex *regex);
/* Match a name of at most 255 bytes. @return STI_OK, STI_E_CONFIG (too much work) */
[[nodiscard]] int broker_regex_match(struct broker_regex *regex, const char *name, bool *matches,
                                     struct sti_err *err);
/* The work so far, including the compilation, in steps of a few nanoseconds. 0 for NULL. */
uint64_t broker_regex_steps(const struct broker_regex *regex);

#endif /* STREAMIT_BROKER_COMMON_REGEX_H */
