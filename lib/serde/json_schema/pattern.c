/* pattern.c -- the regular expressions of JSON Schema, which are those of ECMA-262. PCRE2 does the
 * work, after the forms that differ are rewritten.
 *
 * PCRE2's own limit counts only backtracking, and starts again at each position of the text. So it
 * calls back before each item of the pattern, and the work since the last call is charged to the run.
 *
 * Backtracking needs memory for each repetition of a group. If a long text exhausts that, PCRE2's DFA
 * matcher decides. It needs no such memory, but is slower, and has no back references.
 */
#include <stdcountof.h>
#include <stdlib.h>

#include "streamit/minmax.h"

#define PCRE2_CODE_UNIT_WIDTH 8
#include <pcre2.h>

#include "compiler.h"
#include "lib/base/xalloc.h"

enum {
    PATTERN_BYTES_MAX = 8192,
    HEAP_KIB_MAX = 16 << 10,
    DFA_WORKSPACE_INTS = 256, /* for about 40 states at a time */
    MATCH_STEPS = 8,
    FOLDED_RANGE_STEPS = 1000000, /* PCRE2 looks up the other case of each character in it */
    CLASS_BYTES_PER_STEP = 16,    /* a class is a list, beyond the first 256 characters */
    FRAME_BYTES_PER_STEP = 128,
    SKIPPED_BYTES_PER_STEP = 16 /* of alternatives that are passed over */
};

struct jsv_pattern {
    pcre2_code *code; /* NULL: `defect` says why */
    const char *defect;
    const struct jsv_shortcut *shortcut; /* or NULL */
    size_t item_steps;                   /* of one item */
    size_t weight;                       /* how much longer than usual one character may take */
    size_t reach;                        /* the bytes that an item may read before it fails */
};

struct jsv_matcher {
    pcre2_match_data *data;
    pcre2_match_context *context;
    struct jsv_run *run;
    const struct jsv_pattern *pattern;
    size_t text_pos, pattern_pos; /* of the last item */
    bool is_dfa;
};

/* ---- rewriting ------------------------------------------------------------------------------- */

#define SPACES "\\t-\\r\\p{Zs}\\u2028\\u2029\\ufeff"

struct rewriter {
    struct sr_work *work;
    struct jsv_pattern *pattern;
    struct sti_string out;
    const char *class; /* the bracket that has opened a class, or NULL */
    bool has_flags;    /* such as (?i), so it may ignore case */
};

/* PCRE2 has only the short names of general categories. @return NULL for any other name */
static const char *category_of(const char *name, size_t len)
{
    static const char *const names[][2] = {{"Letter", "L"},
                                           {"Lowercase_Letter", "Ll"},
                                           {"Uppercase_Letter", "Lu"},
                                           {"Mark", "M"},
                                           {"Number", "N"},
                                           {"Decimal_Number", "Nd"},
                                           {"digit", "Nd"},
                                           {"Punctuation", "P"},
                                           {"punct", "P"},
                                           {"Symbol", "S"},
                                           {"Currency_Symbol", "Sc"},
                                           {"Separator", "Z"},
                                           {"Control", "Cc"},
                                           {"Space_Separator", "Zs"}};

    for (size_t i = 0; i < countof(names); i++) {
        if (strlen(names[i][0]) == len && memcmp(names[i][0], name, len) == 0) {
            return names[i][1];
        }
    }
    return NULL;
}

/* @return the length of the escape at `at` */
static size_t escape_rewrite(struct rewriter *rewriter, const char *at, size_t left)
{
    const char *text = NULL;
    char formatted[16];
    size_t len = MIN(left, 2);
    uint32_t point;

    if (at[1] == 's') {
        text = rewriter->class != NULL ? SPACES : "[" SPACES "]";
    } else if (at[1] == 'S' && rewriter->class == NULL) {
        text = "[^" SPACES "]";
    } else if (at[1] == 'v') {
        text = "\\x0b";
    } else if (at[1] == 'u' && jtree_escape_read((const uint8_t *)at, left, &point) == 12) {
        (void)snprintf(formatted, sizeof formatted, "\\u{%x}", point);
        text = formatted;
        len = 12;
    } else if ((at[1] | 0x20) == 'p' && at[2] == '{') {
        size_t name_len = strcspn(at + 3, "\\}");
        const char *category = at[3 + name_len] == '}' ? category_of(at + 3, name_len) : NULL;
        if (category != NULL) {
            (void)snprintf(formatted, sizeof formatted, "\\%c{%s}", at[1], category);
            text = formatted;
            len = name_len + 4;
        }
    }
    sr_text_add(rewriter->work, &rewriter->out, text != NULL ? text : at,
                text != NULL ? strlen(text) : len);

    /* The dash of [\w-.] is a member. */
    if (rewriter->class != NULL && len < left && at[len] == '-' &&
        strchr("dDsSwW", at[1]) != NULL) {
        sr_text_put(rewriter->work, &rewriter->out, "\\-");
        len++;
    }
    return len;
}

/* Follow the classes, and note what can make an item slow. */
static void character_note(struct rewriter *rewriter, const char *at)
{
    struct jsv_pattern *pattern = rewriter->pattern;

    if (rewriter->class == NULL) {
        rewriter->class = *at == '[' ? at : NULL;
        rewriter->has_flags |= at[0] == '(' && at[1] == '?' && strchr(":=!<", at[2]) == NULL;
    } else if (*at == ']') {
        size_t len = (size_t)(at - rewriter->class);
        pattern->weight = MAX(pattern->weight, 1 + len / CLASS_BYTES_PER_STEP);
        rewriter->class = NULL;
    }

    if (*at == '{') {
        pattern->reach = MAX(pattern->reach, strtoul(at + 1, NULL, 10));
    }
    if (*at == '-' && rewriter->has_flags && (at[1] == '\\' || (uint8_t)at[1] >= 0x80)) {
        (void)sr_charge(rewriter->work, FOLDED_RANGE_STEPS, 0);
    }
}

static void rewrite(struct rewriter *rewriter, const char *text, size_t len)
{
    for (size_t pos = 0; pos < len;) {
        if (text[pos] == '\\') {
            pos += escape_rewrite(rewriter, text + pos, len - pos);
        } else if (text[pos] == '.' && rewriter->class == NULL && !rewriter->has_flags) {
            sr_text_put(rewriter->work, &rewriter->out, "[^\\n\\r\\u2028\\u2029]");
            pos++;
        } else {
            character_note(rewriter, text + pos);
            sr_text_add(rewriter->work, &rewriter->out, text + pos++, 1);
        }
    }
}

/* ---- compiling ------------------------------------------------------------------------------- */

/* @return 0, or the code of PCRE2's error */
static int code_compile(struct jsv_pattern *pattern, const struct sti_string *text)
{
    const uint32_t options = PCRE2_UTF | PCRE2_DOLLAR_ENDONLY | PCRE2_ALLOW_EMPTY_CLASS |
                             PCRE2_MATCH_UNSET_BACKREF | PCRE2_NEVER_BACKSLASH_C | PCRE2_NEVER_UCP |
                             PCRE2_NO_AUTO_POSSESS | PCRE2_AUTO_CALLOUT;
    pcre2_compile_context *context = xcheck(pcre2_compile_context_create(NULL));
    PCRE2_SIZE pos;
    int error;

    (void)pcre2_set_compile_extra_options(context, PCRE2_EXTRA_ALT_BSUX |
                                                       PCRE2_EXTRA_ALLOW_SURROGATE_ESCAPES);
    pattern->code = pcre2_compile((PCRE2_SPTR)(text->len > 0 ? text->data : ""), text->len, options,
                                  &error, &pos, context);
    pcre2_compile_context_free(context);
    return pattern->code != NULL ? 0 : error;
}

static void costs_read(struct sr_work *work, struct jsv_pattern *pattern)
{
    size_t code_bytes = 0, frame_bytes = 0;
    uint32_t back_references = 0;

    (void)pcre2_pattern_info(pattern->code, PCRE2_INFO_SIZE, &code_bytes);
    (void)pcre2_pattern_info(pattern->code, PCRE2_INFO_FRAMESIZE, &frame_bytes);
    (void)pcre2_pattern_info(pattern->code, PCRE2_INFO_BACKREFMAX, &back_references);
    pattern->item_steps = 2 + frame_bytes / FRAME_BYTES_PER_STEP;
    pattern->reach = back_references > 0 ? SIZE_MAX : pattern->reach;
    (void)sr_charge(work, code_bytes, code_bytes);
}

struct jsv_pattern *jsv_pattern_new(struct sr_work *work, const char *text, size_t len)
{
    struct jsv_pattern *pattern = sr_alloc(work, 1, sizeof *pattern);
    struct rewriter rewriter = {.work = work, .pattern = pattern};
    PCRE2_UCHAR why[80] = "it has more than 8,192 bytes";
    if (pattern == NULL) {
        return NULL;
    }

    pattern->weight = 1;
    if (len <= PATTERN_BYTES_MAX && sr_charge(work, 64 + 8 * len + len * len / 64, 0)) {
        rewrite(&rewriter, text, len);
        int error = work->rc == STI_OK ? code_compile(pattern, &rewriter.out) : 0;
        (void)pcre2_get_error_message(error, why, sizeof why);
        free(rewriter.out.data);
    }

    if (pattern->code != NULL) {
        costs_read(work, pattern);
        pattern->shortcut = jsv_shortcut_new(work, text, len);
    } else {
        pattern->defect = jsv_print(work, "the pattern %.50s is invalid: %s", text, (char *)why);
    }
    return pattern;
}

bool jsv_pattern_is_valid(const struct jsv_pattern *pattern)
{
    return pattern != NULL && pattern->code != NULL;
}

void jsv_pattern_fini(struct jsv_pattern *pattern)
{
    if (pattern != NULL) {
        pcre2_code_free(pattern->code);
    }
}

/* ---- matching -------------------------------------------------------------------------------- */

static int on_item(pcre2_callout_block *block, void *arg)
{
    struct jsv_matcher *matcher = arg;
    const struct jsv_pattern *pattern = matcher->pattern;
    size_t pos = block->current_position, item = block->pattern_position;
    size_t bytes = 1 + (pos > matcher->text_pos ? pos - matcher->text_pos : 0) +
                   MIN(pattern->reach, block->subject_length - pos);
    size_t skipped = item > matcher->pattern_pos ? item - matcher->pattern_pos : 0;

    matcher->text_pos = pos;
    matcher->pattern_pos = item;

    /* The DFA matcher copies no frames. */
    size_t steps = bytes * pattern->weight / 2 +
                   (matcher->is_dfa ? 0 : pattern->item_steps + skipped / SKIPPED_BYTES_PER_STEP);
    return jsv_spend(matcher->run, MAX(steps, 1)) ? 0 : PCRE2_ERROR_CALLOUT;
}

static struct jsv_matcher *matcher_new(struct jsv_run *run)
{
    struct jsv_matcher *matcher = xmalloc(sizeof *matcher);

    *matcher = (struct jsv_matcher){.data = xcheck(pcre2_match_data_create(1, NULL)),
                                    .context = xcheck(pcre2_match_context_create(NULL)),
                                    .run = run};
    (void)pcre2_set_callout(matcher->context, on_item, matcher);
    (void)pcre2_set_heap_limit(matcher->context, HEAP_KIB_MAX);
    return matcher;
}

bool jsv_pattern_matches(struct jsv_run *run, const struct jsv_pattern *pattern,
                         const struct jnode *string)
{
    if (pattern->code == NULL) {
        return jsv_halt(run, pattern->defect);
    }

    /* One item may read all of the text before the next call. */
    if (!jsv_spend(run, MATCH_STEPS + string->len * pattern->weight / 2)) {
        return false;
    }
    if (pattern->shortcut != NULL && jsv_shortcut_matches(pattern->shortcut, string)) {
        return true;
    }

    struct jsv_matcher *matcher = run->matcher != NULL ? run->matcher : matcher_new(run);
    run->matcher = matcher;
    matcher->pattern = pattern;
    matcher->text_pos = matcher->pattern_pos = 0;
    matcher->is_dfa = false;

    int rc = pcre2_match(pattern->code, (PCRE2_SPTR)string->text, string->len, 0,
                         PCRE2_NO_UTF_CHECK, matcher->data, matcher->context);
    const char *limit = "a pattern needs too much backtracking for it";

    if (rc == PCRE2_ERROR_HEAPLIMIT) {
        int workspace[DFA_WORKSPACE_INTS];

        limit = "a pattern needs more than 16 MiB of memory for it";
        matcher->text_pos = 0;
        matcher->is_dfa = true;
        rc = pcre2_dfa_match(pattern->code, (PCRE2_SPTR)string->text, string->len, 0,
                             PCRE2_NO_UTF_CHECK | PCRE2_DFA_SHORTEST, matcher->data,
                             matcher->context, workspace, DFA_WORKSPACE_INTS);
    }
    return rc >= 0 || (rc != PCRE2_ERROR_NOMATCH && jsv_halt(run, limit));
}

void jsv_matcher_free(struct jsv_matcher *matcher)
{
    if (matcher != NULL) {
        pcre2_match_data_free(matcher->data);
        pcre2_match_context_free(matcher->context);
        free(matcher);
    }
}
