/* shortcut.c -- matches the most common patterns, such as ^[A-Z]{2}-\d+$, ten times faster than PCRE2
 * does with its limits.
 *
 * Such a pattern is a row of repeated sets of ASCII characters. Each set takes as many characters as
 * it can, and gives none back. That can prove a match, but not the contrary, so PCRE2 decides on all
 * other texts.
 */
#include <ctype.h>
#include <stdlib.h>

#include "rules.h"
#include "streamit/minmax.h"

enum { RUNS_MAX = 32 };

struct run {
    uint64_t members[4]; /* a bit for each byte */
    size_t min, max;
};

struct jsv_shortcut {
    size_t count;
    bool must_end;
    struct run runs[];
};

static void range_add(struct run *run, unsigned first, unsigned last)
{
    for (unsigned c = first; c <= last; c++) {
        run->members[c / 64] |= UINT64_C(1) << c % 64;
    }
}

/* Each function that reads returns the end of its form, or NULL if the form is not simple. */

/* @param special  the characters that do not stand for themselves */
static const char *member_read(const char *at, const char *special, struct run *run)
{
    if (at[0] == '\\' && (at[1] == 'd' || at[1] == 'w')) {
        range_add(run, '0', '9');
        if (at[1] == 'w') {
            range_add(run, 'A', 'Z');
            range_add(run, 'a', 'z');
            range_add(run, '_', '_');
        }
        return at + 2;
    }

    bool is_escaped = at[0] == '\\';
    uint8_t c = (uint8_t)at[is_escaped];
    if (c < ' ' || c > '~' || (is_escaped ? isalnum(c) : strchr(special, c) != NULL)) {
        return NULL;
    }
    range_add(run, c, c);
    return at + is_escaped + 1;
}

/* A dash must be in a range of letters or digits, or at an end of the class. */
static const char *class_read(const char *first, struct run *run)
{
    const char *at = first;

    while (at != NULL && *at != ']') {
        if (isalnum((uint8_t)at[0]) && at[1] == '-' && isalnum((uint8_t)at[2])) {
            range_add(run, (uint8_t)at[0], (uint8_t)at[2]);
            at += 3;
        } else {
            at = member_read(at, at == first || at[1] == ']' ? "[^" : "[^-", run);
        }
    }
    return at != NULL ? at + 1 : NULL;
}

static const char *repetition_read(const char *at, struct run *run)
{
    char *end;

    run->min = *at != '*' && *at != '?';
    run->max = *at == '*' || *at == '+' ? SIZE_MAX : 1;
    if (*at != '{' || !isdigit((uint8_t)at[1])) {
        return at + (*at == '*' || *at == '+' || *at == '?');
    }

    run->min = run->max = strtoul(at + 1, &end, 10);
    if (end[0] == ',' && isdigit((uint8_t)end[1])) {
        run->max = strtoul(end + 1, &end, 10);
    } else if (end[0] == ',') {
        run->max = SIZE_MAX;
        end++;
    }
    return *end == '}' ? end + 1 : NULL;
}

const struct jsv_shortcut *jsv_shortcut_new(struct sr_work *work, const char *text, size_t len)
{
    struct run runs[RUNS_MAX] = {0};
    const char *at = text[0] == '^' ? text + 1 : NULL, *end = text + len;
    size_t count = 0;

    for (; at != NULL && at < end && (*at != '$' || at + 1 < end) && count < RUNS_MAX; count++) {
        at = *at == '[' ? class_read(at + 1, &runs[count])
                        : member_read(at, "^$.|?*+(){}]", &runs[count]);
        at = at != NULL ? repetition_read(at, &runs[count]) : NULL;
    }
    if (at == NULL || count == RUNS_MAX) {
        return NULL;
    }

    struct jsv_shortcut *shortcut = sr_alloc(work, 1, sizeof *shortcut + count * sizeof *runs);
    if (shortcut != NULL) {
        shortcut->count = count;
        shortcut->must_end = at < end;
        memcpy(shortcut->runs, runs, count * sizeof *runs);
    }
    return shortcut;
}

bool jsv_shortcut_matches(const struct jsv_shortcut *shortcut, const struct jnode *string)
{
    const uint8_t *at = (const uint8_t *)string->text, *end = at + string->len;

    for (const struct run *run = shortcut->runs; run < shortcut->runs + shortcut->count; run++) {
        const uint8_t *first = at, *last = at + MIN(run->max, (size_t)(end - at));
        while (at < last && (run->members[*at / 64] >> *at % 64 & 1) != 0) {
            at++;
        }
        if ((size_t)(at - first) < run->min) {
            return false;
        }
    }
    return at == end || !shortcut->must_end;
}
