/* option.c -- checks option tables, and parses, stores and compares option values. */
#include "kernel/config/option.h"

#include <ctype.h>
#include <errno.h>
#include <fnmatch.h>
#include <inttypes.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>

#include <apr_strings.h>

#include "lib/base/address.h"
#include "lib/base/retention_unit.h"
#include "lib/base/secret.h"
#include "lib/base/suggest.h"
#include "lib/base/units.h"

enum { KEY_MAX = 64, CONF_BYTES_MAX = 1 << 20 };

/* ---- words --------------------------------------------------------------------------------- */

const char *kernel_option_suggest(const char *word, const char *const *words)
{
    struct suggestion near = {.word = word};
    for (; words != NULL && *words != NULL; words++) {
        suggestion_try(&near, *words);
    }
    return near.nearest;
}

const char *kernel_option_suggest_key(const char *word, const struct sti_option *const *table)
{
    struct suggestion near = {.word = word};
    for (; table != NULL && *table != NULL; table++) {
        suggestion_try(&near, (*table)->key);
    }
    return near.nearest;
}

const char *kernel_option_type_text(uint32_t type)
{
    switch (type) {
    case STI_OPT_INT:
        return "an integer";
    case STI_OPT_BOOL:
        return "true or false";
    case STI_OPT_STRING:
        return "a string";
    case STI_OPT_ENUM:
        return "a word";
    case STI_OPT_STRINGS:
        return "a list of strings";
    case STI_OPT_TABLE:
        return "a list of groups";
    case STI_OPT_PLACE:
        return "nothing, since the kernel fills it";
    default:
        return "nothing";
    }
}

/* ---- storing one value --------------------------------------------------------------------- */

static void *slot_of(const struct sti_option *opt, void *conf)
{
    return (char *)conf + opt->offset;
}

static const void *slot_of_const(const struct sti_option *opt, const void *conf)
{
    return (const char *)conf + opt->offset;
}

/* The value for a message: `text`, or a placeholder if the option is secret. */
static const char *shown(const struct sti_option *opt, const char *text)
{
    return (opt->flags & STI_OPT_SECRET) != 0 ? "(secret)" : text;
}

static int store_int(const struct sti_option *opt, const char *where, int64_t value, void *conf,
                     struct sti_err *err)
{
    bool bounded = opt->min != 0 || opt->max != 0;
    if (!bounded || (value >= opt->min && value <= opt->max)) {
        memcpy(slot_of(opt, conf), &value, sizeof value);
        return STI_OK;
    }

    if ((opt->flags & STI_OPT_SECRET) != 0) {
        return sti_err_set(err, STI_E_CONFIG, "%s: out of range", where);
    }

    char found[UNITS_TEXT_MAX];
    char least[UNITS_TEXT_MAX];
    char most[UNITS_TEXT_MAX];
    units_text(opt->unit, value, found);
    units_text(opt->unit, opt->min, least);
    units_text(opt->unit, opt->max, most);

    if (opt->max == INT64_MAX) {
        return sti_err_set(err, STI_E_CONFIG, "%s: %s is out of range: expected %s or more", where,
                           found, least);
    }
    return sti_err_set(err, STI_E_CONFIG, "%s: %s is out of range: expected %s to %s", where, found,
                       least, most);
}

/* A plugin may choose any default. */
static int unit_check(const struct sti_option *opt, const char *where, const char *text,
                      struct sti_err *err)
{
    struct sti_err cause;
    bool is_default = opt->def != NULL && strcmp(text, opt->def) == 0;

    if (is_default || opt->unit == NULL || retention_unit_check(opt->key, text, &cause) == STI_OK) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_CONFIG, "%s: %s", where, cause.msg);
}

int kernel_option_store_number(const struct sti_option *opt, const char *where, const char *text,
                               void *conf, struct sti_err *err)
{
    char expected[UNITS_EXPECTED_MAX];
    int64_t value;

    /* "unlimited" is the largest number, not -1, which lets the node choose in many options. */
    bool has_highest = opt->max != INT64_MAX && (opt->min != 0 || opt->max != 0);
    if (units_parse(opt->unit, text, &value) && !(has_highest && units_is_unlimited(text))) {
        int status = store_int(opt, where, value, conf, err);
        return status == STI_OK ? unit_check(opt, where, text, err) : status;
    }

    units_expected(opt->unit, opt->min, opt->max, expected);
    return sti_err_set(err, STI_E_CONFIG, "%s: expected %s, found '%.40s'", where, expected,
                       shown(opt, text));
}

void kernel_option_store_bool(const struct sti_option *opt, bool value, void *conf)
{
    memcpy(slot_of(opt, conf), &value, sizeof value);
}

/* True if the option names a file or a folder. A secret one may hold anything. */
static bool is_path(const struct sti_option *opt)
{
    bool has_such_key =
        fnmatch("@(?(*_)@(dir|folder|path|file)|audit_log)", opt->key, FNM_EXTMATCH) == 0;
    return (opt->flags & STI_OPT_SECRET) == 0 && ((opt->flags & STI_OPT_FILE) != 0 || has_such_key);
}

int kernel_option_store_string(apr_pool_t *pool, const struct sti_option *opt, const char *where,
                               const char *text, void *conf, struct sti_err *err)
{
    const char *value;
    int status = secret_resolve(pool, opt, where, text, &value, err);
    if (status != STI_OK) {
        return status;
    }

    /* The limits apply to the value, not to a reference that names it. */
    int64_t len = (int64_t)strlen(value);
    if (opt->max > 0 && (len < opt->min || len > opt->max)) {
        return sti_err_set(err, STI_E_CONFIG,
                           "%s: a string of %" PRId64 " bytes: expected %" PRId64 " to %" PRId64
                           " bytes",
                           where, len, opt->min, opt->max);
    }

    /* It is not expanded, because a service and the user who checks its file have different homes,
     * and because earlier releases have put their data into a folder named ~. */
    if (value[0] == '~' && is_path(opt)) {
        return sti_err_set(err, STI_E_CONFIG,
                           "%s: only a shell expands ~: write the full path, or begin with ./~ "
                           "if a folder of that name has the files",
                           where);
    }

    memcpy(slot_of(opt, conf), &value, sizeof value);
    return STI_OK;
}

int kernel_option_store_enum(const struct sti_option *opt, const char *where, const char *word,
                             void *conf, struct sti_err *err)
{
    char list[160] = "";
    size_t used = 0;
    for (int32_t i = 0; opt->choices[i] != NULL; i++) {
        if (strcmp(opt->choices[i], word) == 0) {
            memcpy(slot_of(opt, conf), &i, sizeof i);
            return STI_OK;
        }

        /* Collect the choices for the message, in case none matches. */
        int n =
            snprintf(list + used, sizeof list - used, "%s%s", i == 0 ? "" : ", ", opt->choices[i]);
        if (n > 0 && (size_t)n < sizeof list - used) {
            used += (size_t)n;
        }
    }

    const char *meant = kernel_option_suggest(word, opt->choices);
    if (meant == NULL) {
        return sti_err_set(err, STI_E_CONFIG, "%s: expected one of %s, found '%s'", where, list,
                           shown(opt, word));
    }
    return sti_err_set(err, STI_E_CONFIG, "%s: expected one of %s, found '%s'; did you mean '%s'?",
                       where, list, shown(opt, word), meant);
}

int kernel_option_store_strings(apr_pool_t *pool, const struct sti_option *opt, const char *where,
                                struct sti_option_strings strings, void *conf, struct sti_err *err)
{
    int64_t count = (int64_t)strings.count;
    if (opt->max > 0 && (count < opt->min || count > opt->max)) {
        return sti_err_set(err, STI_E_CONFIG,
                           "%s: %" PRId64 " strings: expected %" PRId64 " to %" PRId64, where,
                           count, opt->min, opt->max);
    }

    const char **values = apr_pcalloc(pool, (strings.count + 1) * sizeof *values);
    for (size_t i = 0; i < strings.count; i++) {
        int status = secret_resolve(pool, opt, where, strings.items[i], &values[i], err);
        if (status != STI_OK) {
            return status;
        }
    }

    strings.items = values;
    memcpy(slot_of(opt, conf), &strings, sizeof strings);
    return STI_OK;
}

/* Copy one item of `[ "a", "b" ]` or `a,b`, without blanks and quotes. */
static const char *trimmed(apr_pool_t *pool, const char *from, const char *to)
{
    while (from < to && isspace((unsigned char)*from)) {
        from++;
    }

    while (to > from && isspace((unsigned char)to[-1])) {
        to--;
    }

    if (to - from >= 2 && *from == '"' && to[-1] == '"') {
        from++;
        to--;
    }
    return apr_pstrndup(pool, from, (apr_size_t)(to - from));
}

static struct sti_option_strings split(apr_pool_t *pool, const char *text)
{
    const char *from = text;
    const char *end = text + strlen(text);
    bool in_brackets = end - from >= 2 && *from == '[' && end[-1] == ']';
    bool in_parentheses = end - from >= 2 && *from == '(' && end[-1] == ')';
    if (in_brackets || in_parentheses) {
        from++;
        end--;
    }

    const char **items = apr_pcalloc(pool, (strlen(text) + 1) * sizeof *items);
    struct sti_option_strings out = {.count = 0, .items = items};
    while (from <= end) {
        const char *comma = memchr(from, ',', (size_t)(end - from));
        const char *stop = comma == NULL ? end : comma;
        const char *item = trimmed(pool, from, stop);

        /* An empty last item is none: "" is an empty list, and a comma may end a list. */
        if (*item != '\0' || comma != NULL) {
            items[out.count++] = item;
        }
        from = stop + 1;
    }

    return out;
}

bool kernel_option_is_host(const struct sti_option *opt)
{
    /* A default may be written in quotes, as in the file. */
    char def[16] = "";
    if (opt->type == STI_OPT_STRING && opt->def != NULL) {
        (void)sscanf(opt->def + strspn(opt->def, "\" "), "%15[^\" ]", def);
    }
    return def[0] != '\0' && address_is_wildcard(def);
}

bool kernel_option_is_scalar_reference(const struct sti_option *opt, const char *text)
{
    bool is_scalar =
        opt->type == STI_OPT_INT || opt->type == STI_OPT_BOOL || opt->type == STI_OPT_ENUM;
    return is_scalar && secret_is_reference(text);
}

int kernel_option_store_text(apr_pool_t *pool, const struct sti_option *opt, const char *where,
                             const char *text, void *conf, struct sti_err *err)
{
    /* A mistaken reference may lead to a password, so only a number is quoted. Such values are not
     * masked like strings: that would replace every "1" or "true" in the log. */
    struct sti_option hidden = *opt;
    hidden.flags |= STI_OPT_SECRET;

    if (kernel_option_is_scalar_reference(opt, text)) {
        const char *reference = text;
        int status = secret_resolve(pool, &hidden, where, reference, &text, err);
        if (status != STI_OK) {
            return status;
        }

        where = apr_psprintf(pool, "%s (%.120s)", where, reference);

        int64_t number;
        bool is_number = opt->type == STI_OPT_INT && units_parse(opt->unit, text, &number);
        if (!is_number) {
            opt = &hidden;
        }
    }

    switch (opt->type) {
    case STI_OPT_INT:
        return kernel_option_store_number(opt, where, text, conf, err);
    case STI_OPT_BOOL:
        if (strcmp(text, "true") != 0 && strcmp(text, "false") != 0) {
            return sti_err_set(err, STI_E_CONFIG, "%s: expected true or false, found '%s'", where,
                               shown(opt, text));
        }
        kernel_option_store_bool(opt, text[0] == 't', conf);
        return STI_OK;
    case STI_OPT_STRING:
        return kernel_option_store_string(pool, opt, where, text, conf, err);
    case STI_OPT_ENUM:
        return kernel_option_store_enum(opt, where, text, conf, err);
    case STI_OPT_STRINGS:
        return kernel_option_store_strings(pool, opt, where, split(pool, text), conf, err);
    default:
        return sti_err_set(err, STI_E_CONFIG,
                           "%s: a list of groups can only be given in the configuration file",
                           where);
    }
}

int kernel_option_defaults(apr_pool_t *pool, const struct sti_option *const *table,
                           const char *where, void *conf, struct sti_err *err)
{
    for (; table != NULL && *table != NULL; table++) {
        const struct sti_option *opt = *table;
        if (opt->def == NULL || opt->type == STI_OPT_TABLE || opt->type == STI_OPT_PLACE) {
            continue;
        }

        /* A default may be written in quotes, as in the file. */
        const char *text = opt->def;
        if (opt->type == STI_OPT_STRING || opt->type == STI_OPT_ENUM) {
            text = trimmed(pool, text, text + strlen(text));
        }

        int status = kernel_option_store_text(pool, opt, where, text, conf, err);
        if (status != STI_OK) {
            return status;
        }
    }

    return STI_OK;
}

/* ---- comparing and copying ----------------------------------------------------------------- */

static size_t value_size(const struct sti_option *opt)
{
    switch (opt->type) {
    case STI_OPT_INT:
        return sizeof(int64_t);
    case STI_OPT_BOOL:
        return sizeof(bool);
    case STI_OPT_STRING:
    case STI_OPT_PLACE:
        return sizeof(const char *);
    case STI_OPT_ENUM:
        return sizeof(int32_t);
    case STI_OPT_STRINGS:
        return sizeof(struct sti_option_strings);
    default:
        return sizeof(struct sti_option_rows);
    }
}

static size_t value_align(const struct sti_option *opt)
{
    size_t size = value_size(opt);
    return size > sizeof(void *) ? sizeof(void *) : size;
}

static bool same_text(const char *a, const char *b)
{
    if (a == NULL || b == NULL) {
        return a == b;
    }
    return strcmp(a, b) == 0;
}

static bool same_groups(const struct sti_option *opt, const void *slot_a, const void *slot_b)
{
    struct sti_option_rows a;
    struct sti_option_rows b;

    memcpy(&a, slot_a, sizeof a);
    memcpy(&b, slot_b, sizeof b);

    if (a.count != b.count) {
        return false;
    }

    for (size_t i = 0; i < a.count; i++) {
        for (const struct sti_option *const *nested = opt->nested; *nested != NULL; nested++) {
            if (!kernel_option_equal(*nested, a.rows[i], b.rows[i])) {
                return false;
            }
        }
    }

    return true;
}

bool kernel_option_equal(const struct sti_option *opt, const void *conf_a, const void *conf_b)
{
    const void *slot_a = slot_of_const(opt, conf_a);
    const void *slot_b = slot_of_const(opt, conf_b);

    if (opt->type == STI_OPT_STRING) {
        const char *a;
        const char *b;
        memcpy(&a, slot_a, sizeof a);
        memcpy(&b, slot_b, sizeof b);
        return same_text(a, b);
    }

    if (opt->type == STI_OPT_STRINGS) {
        struct sti_option_strings a;
        struct sti_option_strings b;
        memcpy(&a, slot_a, sizeof a);
        memcpy(&b, slot_b, sizeof b);

        if (a.count != b.count) {
            return false;
        }

        for (size_t i = 0; i < a.count; i++) {
            if (!same_text(a.items[i], b.items[i])) {
                return false;
            }
        }
        return true;
    }

    if (opt->type == STI_OPT_TABLE) {
        return same_groups(opt, slot_a, slot_b);
    }
    if (opt->type == STI_OPT_PLACE) {
        return true; /* a group that only moved in the file has not changed */
    }

    return memcmp(slot_a, slot_b, value_size(opt)) == 0;
}

void kernel_option_copy(const struct sti_option *opt, void *to, const void *from)
{
    memcpy(slot_of(opt, to), slot_of_const(opt, from), value_size(opt));
}

/* ---- checking a table ---------------------------------------------------------------------- */

static bool key_is_valid(const char *key)
{
    size_t len = key == NULL ? 0 : strnlen(key, KEY_MAX + 1);
    if (len == 0 || len > KEY_MAX || !islower((unsigned char)key[0])) {
        return false;
    }

    for (const char *c = key; *c != '\0'; c++) {
        if (!islower((unsigned char)*c) && !isdigit((unsigned char)*c) && *c != '_') {
            return false;
        }
    }
    return true;
}

/* Check size, key and type of an option. These must be valid before any other field is read. */
static int check_head(const struct sti_option *const *table, size_t index, struct sti_err *err)
{
    const struct sti_option *opt = table[index];
    if (opt->struct_size < sizeof *opt) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "option %zu: struct_size %" PRIu32
                           ", expected at least %zu: rebuild the "
                           "plugin",
                           index, opt->struct_size, sizeof *opt);
    }
    if (!key_is_valid(opt->key)) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "option %zu: key '%.64s', expected 1 to 64 lower-case letters, digits "
                           "and '_': rename it",
                           index, opt->key == NULL ? "" : opt->key);
    }

    for (size_t i = 0; i < index; i++) {
        if (strcmp(table[i]->key, opt->key) == 0) {
            return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                               "option '%s': the key is used in rows %zu and %zu: keep one",
                               opt->key, i, index);
        }
    }

    if (opt->type < STI_OPT_INT || opt->type > STI_OPT_PLACE) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "option '%s': type %" PRIu32
                           ", kernel supports %d to %d: upgrade StreamIt or rebuild the plugin",
                           opt->key, opt->type, STI_OPT_INT, STI_OPT_PLACE);
    }

    return STI_OK;
}

static int check_body(const struct sti_option *opt, uint64_t conf_size, struct sti_err *err)
{
    /* The kernel writes the value at this offset, so a wrong table would corrupt memory. */
    size_t size = value_size(opt);
    if (opt->offset > conf_size || size > conf_size - opt->offset) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "option '%s': offset %" PRIu64 " with %zu bytes lies outside conf_size "
                           "%" PRIu64 ": correct the table",
                           opt->key, opt->offset, size, conf_size);
    }
    if (opt->offset % value_align(opt) != 0) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "option '%s': offset %" PRIu64 " is not a multiple of %zu: correct the "
                           "table",
                           opt->key, opt->offset, value_align(opt));
    }

    if (opt->min > opt->max) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "option '%s': min %" PRId64 " exceeds max %" PRId64
                           ": correct the table",
                           opt->key, opt->min, opt->max);
    }
    if (opt->help == NULL) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "option '%s': help is null, expected a sentence: add it", opt->key);
    }

    if (opt->type == STI_OPT_PLACE && (opt->def != NULL || (opt->flags & STI_OPT_REQUIRED) != 0)) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "option '%s': a place takes no default and cannot be required: correct "
                           "the table",
                           opt->key);
    }
    if (opt->type == STI_OPT_ENUM && (opt->choices == NULL || opt->choices[0] == NULL)) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "option '%s': choices is empty, expected at least 1 word: add them",
                           opt->key);
    }

    if ((opt->flags & STI_OPT_REQUIRED) != 0 && opt->def != NULL) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "option '%s': required and with default '%s': keep one of the two",
                           opt->key, opt->def);
    }

    return STI_OK;
}

/* Check a default by storing it in a scratch struct. */
static int check_default(apr_pool_t *scratch, const struct sti_option *opt, uint64_t conf_size,
                         struct sti_err *err)
{
    const struct sti_option *const table[] = {opt, NULL};
    const char *where = apr_psprintf(scratch, "option '%s': default", opt->key);
    void *conf = apr_pcalloc(scratch, conf_size);
    if (kernel_option_defaults(scratch, table, where, conf, err) == STI_OK) {
        return STI_OK;
    }

    /* The mistake is in the plugin, not in the operator's configuration. */
    if (err != NULL) {
        err->code = STI_E_PLUGIN_REFUSED;
    }
    return STI_E_PLUGIN_REFUSED;
}

static int check_level(apr_pool_t *scratch, const struct sti_option *const *table,
                       uint64_t conf_size, int depth, struct sti_err *err)
{
    /* The limit also ends the recursion for a table that contains itself. */
    if (depth > KERNEL_OPTION_DEPTH_MAX) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "options: nested %d deep, expected at most %d", depth,
                           KERNEL_OPTION_DEPTH_MAX);
    }
    if (table == NULL || table[0] == NULL) {
        return STI_OK;
    }
    if (conf_size == 0 || conf_size > CONF_BYTES_MAX) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "conf_size %" PRIu64 ", expected 1 to %d: correct the descriptor",
                           conf_size, CONF_BYTES_MAX);
    }

    for (size_t i = 0; table[i] != NULL; i++) {
        int status = check_head(table, i, err);
        if (status != STI_OK) {
            return status;
        }

        status = check_body(table[i], conf_size, err);
        if (status != STI_OK) {
            return status;
        }

        if (table[i]->type == STI_OPT_TABLE) {
            if (table[i]->nested == NULL || table[i]->nested[0] == NULL) {
                return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                                   "option '%s': nested is empty, expected at least 1 row",
                                   table[i]->key);
            }

            status = check_level(scratch, table[i]->nested, table[i]->nested_size, depth + 1, err);
            if (status != STI_OK) {
                return sti_err_wrap(err, status, "option '%s'", table[i]->key);
            }
        }

        status = check_default(scratch, table[i], conf_size, err);
        if (status != STI_OK) {
            return status;
        }
    }

    return STI_OK;
}

int kernel_option_check_table(apr_pool_t *scratch, const struct sti_option *const *table,
                              uint64_t conf_size, struct sti_err *err)
{
    return check_level(scratch, table, conf_size, 1, err);
}
