/* regex.c -- compiles and runs a regular expression within limits. */
#include "broker/groups/regex.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#define PCRE2_CODE_UNIT_WIDTH 8
#include <pcre2.h>

#include "broker/groups/pattern.h"

/* The limits count points. One point is about the work of trying one simple item of an expression. */
enum {
    NAME_LIMIT = 1 << 16,
    NAME_POINTS = 8,             /* for starting a match */
    ITEM_BYTES_PER_POINT = 8,    /* of an item that is compared with one character */
    SKIPPED_BYTES_PER_POINT = 8, /* of alternatives that are passed over */
    FRAME_BYTES_PER_POINT = 256, /* of the state that is saved for backtracking */
    LEVELS_PER_POINT = 2,        /* of nested groups that end together */
    POINT_STEPS = 4,             /* the steps that one point counts as */
    HEAP_KIB_MAX = 1024,
    DEPTH_MAX = 20, /* of nested parentheses */
    /* The bounds of match_all_paths, which keep it below PATHS_POINTS. */
    PATHS_MAX = 96,
    PATHS_CODE_MAX = 8192,
    PATHS_POINTS = 1 << 18
};

struct grp_regex {
    char *text;
    pcre2_code *code;
    pcre2_match_data *data;
    pcre2_match_context *context;
    size_t code_bytes;
    size_t item_points; /* the least that an item costs */
    size_t pos;         /* of the last item that was tried */
    uint64_t points, points_max;
};

/* ---- syntax -------------------------------------------------------------------------------- */

/* The points hold only for RE2's syntax, so only its forms pass. Each skip function returns the end
 * of the form at `c`, or NULL if RE2 has no such form. PCRE2 finds the remaining errors. */

#define WORD "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_"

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
    bool is_octal = is_among(c[1], "1234567") && is_among(c[2], "01234567");
    bool is_known = is_octal || is_among(c[1], "0aftnrvxdDsSwWpPAzbBC_");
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

static bool is_re2(const char *c)
{
    bool repeats = false; /* the last form was a repetition, which a plus would make possessive */
    while (c != NULL && c[0] != '\0') {
        if (c[0] == '\\' && c[1] == 'Q') {
            const char *end = strstr(c + 2, "\\E");
            repeats = repeats && end == c + 2; /* PCRE2 ignores an empty quotation */
            c = end == NULL ? "" : end + 2;
        } else if (c[0] == '+' && repeats) {
            return false;
        } else {
            repeats = is_among(c[0], "*+?}");
            c = c[0] == '\\'  ? skip_escape(c)
                : c[0] == '[' ? skip_class(c)
                : c[0] == '(' ? skip_opening(c)
                              : c + 1;
        }
    }
    return c != NULL;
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
    struct grp_regex *regex = user;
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
static int compile(struct grp_regex *regex, struct sti_err *err)
{
    const uint32_t options = PCRE2_ANCHORED | PCRE2_NEVER_UTF | PCRE2_AUTO_CALLOUT |
                             PCRE2_NO_AUTO_POSSESS | PCRE2_NO_START_OPTIMIZE;
    PCRE2_UCHAR reason[128] = "back references are not supported";
    PCRE2_SIZE pos = 0;
    uint32_t references = 0; /* with enough groups, PCRE2 takes an octal escape for one */
    int code = 0;
    pcre2_compile_context *context = pcre2_compile_context_create(NULL);
    if (context == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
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

int grp_regex_new(const char *text, struct grp_regex **out, struct sti_err *err)
{
    *out = NULL;
    if (strnlen(text, GRP_REGEX_MAX + 1) > GRP_REGEX_MAX) {
        return sti_err_set(err, STI_E_CONFIG, "a regular expression has at most %d bytes",
                           GRP_REGEX_MAX);
    }
    if (!is_re2(text)) {
        return sti_err_set(err, STI_E_CONFIG, "the regular expression is not valid in RE2 syntax");
    }
    struct grp_regex *regex = calloc(1, sizeof *regex);
    if (regex == NULL || (regex->data = pcre2_match_data_create(1, NULL)) == NULL ||
        (regex->context = pcre2_match_context_create(NULL)) == NULL ||
        (regex->text = strdup(text)) == NULL) {
        grp_regex_free(regex);
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    int rc = compile(regex, err);
    if (rc != STI_OK) {
        grp_regex_free(regex);
        return rc;
    }
    size_t frame_bytes = 0;
    (void)pcre2_pattern_info(regex->code, PCRE2_INFO_SIZE, &regex->code_bytes);
    (void)pcre2_pattern_info(regex->code, PCRE2_INFO_FRAMESIZE, &frame_bytes);
    (void)pcre2_set_heap_limit(regex->context, HEAP_KIB_MAX);
    (void)pcre2_set_match_limit(regex->context, NAME_LIMIT);
    (void)pcre2_set_callout(regex->context, on_item, regex);
    regex->item_points =
        1 + frame_bytes / FRAME_BYTES_PER_POINT + count_levels(text) / LEVELS_PER_POINT;
    regex->points = regex->code_bytes; /* for the compilation */
    *out = regex;
    return STI_OK;
}

void grp_regex_free(struct grp_regex *regex)
{
    if (regex != NULL) {
        pcre2_code_free(regex->code);
        pcre2_match_data_free(regex->data);
        pcre2_match_context_free(regex->context);
        free(regex->text);
        free(regex);
    }
}

/* Match without backtracking. A plain expression such as `.*a.*a.*b` needs this for a long name,
 * which another client may have chosen. The time grows with the square of the number of paths, so
 * only a small expression gets here. Unicode classes are lists, which each path would search.
 * @return as pcre2_match */
static int match_all_paths(struct grp_regex *regex, const char *name, size_t len)
{
    int workspace[2 + 2 * 3 * PATHS_MAX]; /* two lists, with three numbers for a path */
    if (regex->code_bytes > PATHS_CODE_MAX || strcasestr(regex->text, "\\p") != NULL) {
        return PCRE2_ERROR_MATCHLIMIT;
    }
    regex->points += PATHS_POINTS;
    int result = pcre2_dfa_match(regex->code, (PCRE2_SPTR)name, len, 0, 0, regex->data, NULL,
                                 workspace, sizeof workspace / sizeof workspace[0]);
    bool is_partial = result >= 0 && pcre2_get_ovector_pointer(regex->data)[1] < len;
    return is_partial ? PCRE2_ERROR_NOMATCH : result; /* the longest match comes first */
}

int grp_regex_match(struct grp_regex *regex, const char *name, bool *matches, struct sti_err *err)
{
    size_t len = strlen(name);
    regex->points += NAME_POINTS;
    regex->points_max = regex->points + NAME_LIMIT;
    regex->pos = 0;
    int result = pcre2_match(regex->code, (PCRE2_SPTR)name, len, 0, PCRE2_ENDANCHORED, regex->data,
                             regex->context);
    if (result < 0 && result != PCRE2_ERROR_NOMATCH) {
        result = match_all_paths(regex, name, len);
    }
    *matches = result >= 0;
    return result >= 0 || result == PCRE2_ERROR_NOMATCH
               ? STI_OK
               : sti_err_set(err, STI_E_CONFIG,
                             "the regular expression takes too long to match: make it simpler");
}

uint64_t grp_regex_steps(const struct grp_regex *regex)
{
    return regex == NULL ? 0 : regex->points * POINT_STEPS;
}
