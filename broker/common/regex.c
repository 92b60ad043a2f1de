/* regex.c -- compiles and runs a regular expression within limits. */
#include "broker/common/regex.h"

#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

#define PCRE2_CODE_UNIT_WIDTH 8
#include <pcre2.h>

#include "lib/base/xalloc.h"

/* The limits count points. One point is about the work of trying one simple item of an
 * expression. */
enum {
    NAME_POINTS = 8,             /* for starting a match */
    ITEM_BYTES_PER_POINT = 8,    /* of an item that is compared with one character */
    SKIPPED_BYTES_PER_POINT = 8, /* of alternatives that are passed over */
    FRAME_BYTES_PER_POINT = 256, /* of the state that is saved for backtracking */
    LEVELS_PER_POINT = 2,        /* of nested groups that end together */
    POINT_STEPS = 4,             /* the steps that one point counts as */
    HEAP_KIB_MAX = 1024,
    DEPTH_MAX = 20, /* of nested parentheses */
    PATHS_MAX = 176,
    PATHS_POINTS_MAX = 300000,
    /* For each byte of a name, the DFA matcher compares all pairs of paths, can search a Unicode
     * class on each path, and can pass over all alternatives. */
    PAIRS_PER_POINT = 32,
    PROPERTY_PAIRS = 8,
    CODE_BYTES_PER_POINT = 64
};

/* The limits of the attempts to match a name. Each tries backtracking, and then the DFA matcher. */
static const struct {
    uint32_t points, paths;
} attempts[] = {{1 << 11, 24}, {1 << 14, 64}, {1 << 16, PATHS_MAX}};

struct broker_regex {
    char *text;
    pcre2_code *code;
    pcre2_match_data *data;
    pcre2_match_context *context;
    size_t code_bytes;
    size_t properties;  /* at least the number of Unicode classes */
    size_t item_points; /* the least that an item costs */
    size_t pos;         /* of the last item that was tried */
    uint64_t points, points_max;
};

/* ---- syntax -------------------------------------------------------------------------------- */

/* The points hold only for RE2's syntax, so only its forms pass. Each skip function returns the end
 * of the form at `c`, or NULL if RE2 has no such form. PCRE2 finds the remaining errors. */

#define OCTAL "01234567"
#define WORD  "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_"

static bool is_among(char c, const char *set)
{
    return c != '\0' && strchr(set, c) != NULL;
}

/* Skip any number of characters of `set`, and then `end`. */
static const char *skip_until(const char *c, const char *set, const char *end)
{
    c += strspn(c, set);
    return strncmp(c, end, strlen(end)) == 0 ? c + strlen(end) : NULL;
}

static const char *skip_escape(const char *c)
{
    if (is_among(c[1], "pPx") && c[2] == '{') {
        return skip_until(c + 3, WORD "^", "}");
    }
    if (c[1] == 'x') {
        return c + 2 + MIN(strspn(c + 2, OCTAL "89abcdefABCDEF"), 2u);
    }
    if (c[1] == '0' || strspn(c + 1, OCTAL) > 1) {
        return c + 1 + MIN(strspn(c + 1, OCTAL), 3u);
    }
    if (is_among(c[1], "pP")) {
        return is_among(c[2], WORD) ? c + 3 : NULL;
    }

    bool is_known = is_among(c[1], "aftnrvdDsSwWAzbBC_");
    return is_known || (c[1] != '\0' && !is_among(c[1], WORD)) ? c + 2 : NULL;
}

static const char *skip_class(const char *c)
{
    c += c[1] == '^' ? 2 : 1;
    do { /* a bracket in the first place is a member */
        if (c[0] == '\\') {
            c = skip_escape(c);
        } else if (c[0] == '[' && c[1] == ':') {
            c = skip_until(c + 2, WORD "^", ":]");
        } else {
            c = c[0] == '\0' ? NULL : c + 1;
        }
    } while (c != NULL && c[0] != ']');
    return c == NULL ? NULL : c + 1;
}

/* Skip the start of a group, or a change of flags. */
static const char *skip_opening(const char *c)
{
    if (c[1] != '?') {
        return c[1] == '*' ? NULL : c + 1;
    }

    const char *name = c + (c[2] == 'P' ? 3 : 2);
    if (name[0] == '<') {
        return skip_until(name + 1, WORD, ">");
    }

    c += 2 + strspn(c + 2, "imsU-");
    return is_among(c[0], ":)") ? c + 1 : NULL;
}

/* Skip a number, which has no leading zero. @return `c` if there is none */
static const char *skip_number(const char *c)
{
    return c + (c[0] == '0' ? 1 : strspn(c, OCTAL "89"));
}

/* True if the brace at `c` begins {n}, {n,} or {n,m}. RE2 reads any other as text, but PCRE2 also
 * repeats for {01}, and from 10.43 on for {,m} and with spaces inside. */
static bool is_repetition(const char *c)
{
    const char *end = skip_number(c + 1);
    return end > c + 1 && *(end[0] == ',' ? skip_number(end + 1) : end) == '}';
}

/* Return the end of the form that begins at `c`, or NULL if it is not valid. */
static const char *skip_form(const char *c)
{
    switch (c[0]) {
    case '\\':
        return skip_escape(c);
    case '[':
        return skip_class(c);
    case '(':
        return skip_opening(c);
    default:
        return c + 1;
    }
}

/* Check the syntax, and copy the expression with `aa*` for `a+`. The DFA matcher would otherwise
 * follow a separate path for each number of repetitions.
 * @param out  a zeroed buffer with room for twice the text
 * @return false if the syntax is not RE2's */
static bool translate(const char *c, char *out)
{
    const char *item = NULL; /* the last form, if it reads one byte */
    bool repeats = false; /* the last form was a repetition, which a plus would make possessive */
    for (const char *end; c[0] != '\0'; c = end) {
        bool quotes = c[0] == '\\' && c[1] == 'Q';
        if (quotes) {
            end = strstr(c + 2, "\\E");
            repeats = repeats && end == c + 2; /* PCRE2 ignores an empty quotation */
            end = end == NULL ? c + strlen(c) : end + 2;
        } else if (c[0] == '+' && repeats) {
            return false;
        } else {
            repeats = is_among(c[0], "*+?}");
            end = skip_form(c);
        }

        if (end == NULL) {
            return false;
        }

        if (c[0] == '+' && item != NULL) {
            out = mempcpy(out, item, (size_t)(c - item));
            *out++ = '*';
        } else if (c[0] == '{' && !is_repetition(c)) {
            out = stpcpy(out, "\\{");
        } else {
            out = mempcpy(out, c, (size_t)(end - c));
        }
        item = quotes || is_among(c[0], "()|*+?{}") ? NULL : c;
    }

    return true;
}

/* ---- matching ------------------------------------------------------------------------------ */

/* PCRE2 compiles `(a){0,9}` as nine nested groups, and has no callouts between their ends.
 * @return at least the depth to which groups are nested */
static size_t count_levels(const char *text)
{
    size_t depth = 0, repeats = 0;
    for (const char *c = text; *c != '\0'; c++) {
        depth += *c == '(' && depth < DEPTH_MAX;
        repeats += *c == ',' ? MIN(strtoul(c + 1, NULL, 10), (unsigned long)UINT16_MAX) : 0;
    }
    return depth + repeats;
}

/* Charge the most that the next item can cost. PCRE2's own limit counts only backtracking, and a
 * repeated class with a thousand members reads a whole name without any. */
static int on_item(pcre2_callout_block *block, void *user)
{
    struct broker_regex *regex = user;
    size_t pos = block->pattern_position, len = block->next_item_length, characters = 1;
    for (const char *c = regex->text + pos; c < regex->text + pos + len && *c != '\0'; c++) {
        if (*c == '*' || *c == '+' || *c == '{') {
            characters = 1 + block->subject_length - block->current_position;
        }
    }

    regex->points += regex->item_points + len * characters / ITEM_BYTES_PER_POINT +
                     (pos > regex->pos ? pos - regex->pos : 0) / SKIPPED_BYTES_PER_POINT;
    regex->pos = pos;
    return regex->points > regex->points_max ? PCRE2_ERROR_CALLOUT : 0;
}

/* PCRE2's optimizations are off: they take quadratic time, and skip callouts. */
static int compile(struct broker_regex *regex, struct sti_err *err)
{
    const uint32_t options = PCRE2_ANCHORED | PCRE2_NEVER_UTF | PCRE2_AUTO_CALLOUT |
                             PCRE2_NO_AUTO_POSSESS | PCRE2_NO_START_OPTIMIZE;
    PCRE2_UCHAR reason[128] = "back references are not supported";
    PCRE2_SIZE pos = 0;
    uint32_t references = 0; /* with enough groups, PCRE2 takes an octal escape for one */
    int code = 0;

    pcre2_compile_context *context = xcheck(pcre2_compile_context_create(NULL));
    (void)pcre2_set_parens_nest_limit(context, DEPTH_MAX);
    regex->code = pcre2_compile((PCRE2_SPTR)regex->text, PCRE2_ZERO_TERMINATED, options, &code,
                                &pos, context);
    pcre2_compile_context_free(context);

    if (regex->code == NULL) {
        (void)pcre2_get_error_message(code, reason, sizeof reason);
    } else {
        (void)pcre2_pattern_info(regex->code, PCRE2_INFO_BACKREFMAX, &references);
    }

    if (regex->code == NULL || references > 0) {
        return sti_err_set(err, code == PCRE2_ERROR_HEAP_FAILED ? STI_E_NO_MEMORY : STI_E_CONFIG,
                           "the regular expression is not valid: %s", (const char *)reason);
    }
    return STI_OK;
}

int broker_regex_new(const char *text, struct broker_regex **out, struct sti_err *err)
{
    *out = NULL;
    if (strnlen(text, BROKER_REGEX_MAX + 1) > BROKER_REGEX_MAX) {
        return sti_err_set(err, STI_E_CONFIG, "a regular expression has at most %d bytes",
                           BROKER_REGEX_MAX);
    }

    struct broker_regex *regex = xcalloc(1, sizeof *regex);
    regex->data = xcheck(pcre2_match_data_create(1, NULL));
    regex->context = xcheck(pcre2_match_context_create(NULL));
    regex->text = xcalloc(2, strlen(text) + 1);

    int rc;
    if (translate(text, regex->text)) {
        rc = compile(regex, err);
    } else {
        rc = sti_err_set(err, STI_E_CONFIG, "the regular expression is not valid in RE2 syntax");
    }
    if (rc != STI_OK) {
        broker_regex_free(regex);
        return rc;
    }

    size_t frame_bytes = 0;
    (void)pcre2_pattern_info(regex->code, PCRE2_INFO_SIZE, &regex->code_bytes);
    (void)pcre2_pattern_info(regex->code, PCRE2_INFO_FRAMESIZE, &frame_bytes);
    (void)pcre2_set_heap_limit(regex->context, HEAP_KIB_MAX);
    (void)pcre2_set_callout(regex->context, on_item, regex);
    regex->item_points =
        1 + frame_bytes / FRAME_BYTES_PER_POINT + count_levels(text) / LEVELS_PER_POINT;

    for (const char *c = regex->text; (c = strcasestr(c, "\\p")) != NULL; c += 2) {
        regex->properties++;
    }

    regex->points = regex->code_bytes; /* for the compilation */
    *out = regex;
    return STI_OK;
}

void broker_regex_free(struct broker_regex *regex)
{
    if (regex != NULL) {
        pcre2_code_free(regex->code);
        pcre2_match_data_free(regex->data);
        pcre2_match_context_free(regex->context);
        free(regex->text);
        free(regex);
    }
}

/* Match with backtracking, which is fastest for most names. @return as pcre2_match */
static int match_one_path(struct broker_regex *regex, const char *name, size_t len, uint32_t points)
{
    regex->points_max = regex->points + points;
    regex->pos = 0;
    (void)pcre2_set_match_limit(regex->context, points);
    return pcre2_match(regex->code, (PCRE2_SPTR)name, len, 0, PCRE2_ENDANCHORED, regex->data,
                       regex->context);
}

/* Match without backtracking. A plain expression such as `.*a.*a.*b` needs this for a long name,
 * which another client may have chosen. It is charged the most that it can cost.
 * @return as pcre2_match */
static int match_all_paths(struct broker_regex *regex, const char *name, size_t len, size_t paths)
{
    enum { HEADER = 2, PER_PATH = 6 }; /* the numbers in the workspace */
    int workspace[HEADER + PER_PATH * PATHS_MAX];
    size_t pairs = paths * (paths + regex->properties * PROPERTY_PAIRS);

    size_t points = len * (pairs / PAIRS_PER_POINT + regex->code_bytes / CODE_BYTES_PER_POINT);
    if (points > PATHS_POINTS_MAX) {
        return PCRE2_ERROR_MATCHLIMIT;
    }

    regex->points += points;
    int result = pcre2_dfa_match(regex->code, (PCRE2_SPTR)name, len, 0, 0, regex->data, NULL,
                                 workspace, HEADER + PER_PATH * paths);
    bool is_partial = result >= 0 && pcre2_get_ovector_pointer(regex->data)[1] < len;
    return is_partial ? PCRE2_ERROR_NOMATCH : result; /* the longest match comes first */
}

static bool is_decided(int result)
{
    return result >= 0 || result == PCRE2_ERROR_NOMATCH;
}

int broker_regex_match(struct broker_regex *regex, const char *name, bool *matches,
                       struct sti_err *err)
{
    size_t len = strlen(name);
    int result = PCRE2_ERROR_MATCHLIMIT;

    regex->points += NAME_POINTS;
    for (size_t i = 0; i < countof(attempts) && !is_decided(result); i++) {
        result = match_one_path(regex, name, len, attempts[i].points);
        if (!is_decided(result)) {
            result = match_all_paths(regex, name, len, attempts[i].paths);
        }
    }

    *matches = result >= 0;
    if (is_decided(result)) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_CONFIG,
                       "the regular expression takes too long to match: make it simpler");
}

uint64_t broker_regex_steps(const struct broker_regex *regex)
{
    return regex == NULL ? 0 : regex->points * POINT_STEPS;
}
