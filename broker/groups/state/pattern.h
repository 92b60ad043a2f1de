/* pattern.h -- matches topic names against the patterns of a subscription.
 *
 * `*` matches any text, and `?` one character. Patterns never match internal topics.
 *
 * All patterns form one automaton, with a bit for each state (Baeza-Yates and Gonnet: "A new
 * approach to text searching", 1992). It reads a name once, so no pattern can make it backtrack.
 */
#ifndef STREAMIT_BROKER_GROUPS_STATE_PATTERN_H
#define STREAMIT_BROKER_GROUPS_STATE_PATTERN_H

#include <stdbool.h>
#include <stdint.h>

#include "broker/common/regex.h"

enum {
    GRP_PATTERNS_LEN_MAX = 500, /* characters of all patterns of a subscription */
    /* The last entry of a subscription may be a regular expression (regex.h): this mark, a
     * principal, the mark again, and the expression. The principal keeps members with different
     * permissions from sharing their matches. */
    GRP_REGEX_MARK = '\n',
    GRP_ENTRY_SIZE = BRK_REGEX_MAX + 258, /* room for any entry */
    GRP_PREFIX_SIZE = 16,
    GRP_PATTERN_WORDS = (2 * GRP_PATTERNS_LEN_MAX + 63) / 64
};

/* A pattern has a start state, and one state after each character other than `*`. */
struct grp_patterns {
    uint32_t word_count; /* 0: there is no pattern */
    uint64_t steps;      /* the work so far: characters read x words */
    struct grp_pattern_word {
        uint64_t start, end;
        uint64_t star;       /* the states that any character keeps */
        uint64_t any;        /* the states that any character leads to */
        uint64_t after[128]; /* the states that each ASCII character leads to */
    } words[GRP_PATTERN_WORDS];
};

/* True if the text has a wildcard. */
bool grp_is_pattern(const char *text);
/* Compile the patterns among `names`. Those beyond GRP_PATTERNS_LEN_MAX match nothing. */
void grp_patterns_init(struct grp_patterns *patterns, const char *const *names, uint32_t count);
/* True if one of the patterns matches the topic. */
bool grp_patterns_match(struct grp_patterns *patterns, const char *topic);
/* True if one of the names or patterns matches the topic. */
bool grp_matches(const char *const *names, uint32_t count, const char *topic);
/* Find a common prefix, possibly "", of all matches of the patterns and the regular expression among
 * `names`. @return false if there are only plain names */
bool grp_common_prefix(const char *const *names, uint32_t count, char prefix[GRP_PREFIX_SIZE]);

#endif /* STREAMIT_BROKER_GROUPS_STATE_PATTERN_H */
