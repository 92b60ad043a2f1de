/* pattern.c -- compiles and runs the automaton of a subscription's patterns. */
#include "broker/groups/state/pattern.h"

#include <string.h>

#include "streamit/auth.h"
#include "streamit/minmax.h"

bool group_is_pattern(const char *text)
{
    return text[0] != GROUP_REGEX_MARK && strpbrk(text, "*?") != NULL;
}

/* Return the word of a new state. States are added in their order. */
static struct group_pattern_word *word_of(struct group_patterns *patterns, uint32_t state)
{
    if (state / 64 == patterns->word_count) {
        memset(&patterns->words[patterns->word_count++], 0, sizeof patterns->words[0]);
    }
    return &patterns->words[state / 64];
}

static uint64_t bit_of(uint32_t state)
{
    return UINT64_C(1) << state % 64;
}

/* Add a pattern that starts in `state`. @return the next free state */
static uint32_t pattern_add(struct group_patterns *patterns, const char *text, uint32_t state)
{
    struct group_pattern_word *word = word_of(patterns, state);

    word->start |= bit_of(state);
    for (; *text != '\0'; text++) {
        if (*text == '*') {
            word->star |= bit_of(state);
            continue;
        }

        word = word_of(patterns, ++state);
        if (*text == '?') {
            word->any |= bit_of(state);
        } else if ((uint8_t)*text < 128) { /* topic names are ASCII */
            word->after[(uint8_t)*text] |= bit_of(state);
        }
    }

    word->end |= bit_of(state);
    return state + 1;
}

void group_patterns_init(struct group_patterns *patterns, const char *const *names, uint32_t count)
{
    uint32_t state = 0;
    size_t len = 0;

    patterns->word_count = 0;
    patterns->steps = 0;

    for (uint32_t i = 0; i < count; i++) {
        if (group_is_pattern(names[i]) && (len += strlen(names[i])) <= GROUP_PATTERNS_LEN_MAX) {
            state = pattern_add(patterns, names[i], state);
        }
    }
}

bool group_patterns_match(struct group_patterns *patterns, const char *topic)
{
    uint64_t states[GROUP_PATTERN_WORDS], alive = !sti_topic_is_internal(topic), ended = 0;
    uint32_t count = patterns->word_count;
    for (uint32_t i = 0; i < count; i++) {
        states[i] = patterns->words[i].start;
    }

    for (; alive != 0 && *topic != '\0'; topic++) {
        uint64_t carry = 0;
        alive = ended = 0;

        for (uint32_t i = 0; i < count; i++) {
            const struct group_pattern_word *word = &patterns->words[i];
            uint64_t moved = states[i] << 1 | carry;
            carry = states[i] >> 63;
            states[i] = (moved & (word->any | word->after[(uint8_t)*topic % 128])) |
                        (states[i] & word->star);
            alive |= states[i];
            ended |= states[i] & word->end;
        }
        patterns->steps += count;
    }

    return ended != 0;
}

bool group_matches(const char *const *names, uint32_t count, const char *topic)
{
    struct group_patterns patterns;

    for (uint32_t i = 0; i < count; i++) {
        if (strcmp(names[i], topic) == 0) {
            return true;
        }
    }

    group_patterns_init(&patterns, names, count);
    return group_patterns_match(&patterns, topic);
}

/* The length of a prefix that all matches of a pattern or regular expression have in common. */
static size_t literal_len(const char *text, bool is_regex)
{
    size_t len = strcspn(text, is_regex ? "\\^$.[()*+?{" : "*?");
    if (is_regex && strchr(text, '|') != NULL) {
        return 0;
    }
    return is_regex && len > 0 ? len - 1 : len; /* a repetition may follow the last character */
}

bool group_common_prefix(const char *const *names, uint32_t count, char prefix[GROUP_PREFIX_SIZE])
{
    bool found = false;

    memset(prefix, 0, GROUP_PREFIX_SIZE);
    for (uint32_t i = 0; i < count; i++) {
        const char *mark =
            names[i][0] == GROUP_REGEX_MARK ? strrchr(names[i], GROUP_REGEX_MARK) : NULL;
        if (mark == NULL && !group_is_pattern(names[i])) {
            continue;
        }

        const char *text = mark == NULL ? names[i] : mark + 1 + (mark[1] == '^');
        size_t len = MIN(literal_len(text, mark != NULL), (size_t)GROUP_PREFIX_SIZE - 1), k = 0;
        for (; k < len && (!found || prefix[k] == text[k]); k++) {
            prefix[k] = text[k];
        }

        prefix[k] = '\0';
        found = true;
    }

    return found;
}
