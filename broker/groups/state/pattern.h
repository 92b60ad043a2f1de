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
    GROUP_PATTERNS_LEN_MAX = 500, /* characters of all patterns of a subscription */
    /* The last entry of a subscription may be a regular expression (regex.h): this mark, a
     * principal, the mark again, and the expression. The principal keeps members with different
     * permissions from sharing their matches. */
    GROUP_REGEX_MARK = '\n',
    GROUP_ENTRY_SIZE = BROKER_REGEX_MAX + 258, /* room for any entry */
    GROUP_PREFIX_SIZE = 16,
    GROUP_PATTERN_WORDS = (2 * GROUP_PATTERNS_LEN_MAX + 63) / 64
};

/* A pattern has a start state, and one state after each character other than `*`. */
struct group_patterns {
    uint32_t word_count; /* 0: there is no pattern */
    uint64_t steps;      /* the work so far: characters read x words */
    struct group_pattern_word {
        uint64_t start, end;
        uint64_t star;       /* the states that any character keeps */
        uint64_t any;        /* the states that any character leads to */
        uint64_t after[128]; /* the states that each ASCII character leads to */
    } words[GROUP_PATTERN_WORDS];
};

/* True if the text has a wildcard. */
bool group_is_pattern(const char *text);
/* Compile the patterns among `names`. Those beyond GROUP_PATTERNS_LEN_MAX match nothing. */
void group_patterns_init(struct group_patterns *patterns, const char *const *names, uint32_t count);
/* True if one of the patterns matches the topic. */
bool group_patterns_match(struct group_patterns *patterns, const char *topic);
/* True if one of the names or patterns matches the topic. */
bool group_matches(const char *const *names, uint32_t count, const char *topic);
/* Find a common prefix, possibly "", of all matches of the patterns and the regular expression
 * among `names`.
 * @return false if there are only plain names */
bool group_common_prefix(const char *const *names, uint32_t count, char prefix[GROUP_PREFIX_SIZE]);

#endif /* STREAMIT_BROKER_GROUPS_STATE_PATTERN_H */
