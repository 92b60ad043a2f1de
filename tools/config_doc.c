/* config_doc.c -- generates CONFIGURATION.md and etc/reference.cfg from the option tables.
 *
 *     config_doc markdown PLUGIN_DIR             print the document, for the site and the packages
 *     config_doc summary PLUGIN_DIR              print its short form, for the source tree
 *     config_doc reference PLUGIN_DIR            print the configuration
 *     config_doc summary PLUGIN_DIR --check F    if F differs, print the first such line and exit 1
 *     config_doc keys                            print the settings for the completion of the CLI
 *
 * The output covers the options of the kernel, the broker, and every plugin in the folder, sorted
 * by file name. The document has two parts, for operators and internal. No list says where an
 * option belongs: see is_internal. The short form has the same headings, so that links work with
 * both. It only names the options, because etc/reference.cfg describes them in the tree.
 */
#include <ctype.h>
#include <dirent.h>
#include <glob.h>
#include <inttypes.h>
#include <limits.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/broker_plugin.h"
#include "broker/catalog/group_config.h"
#include "broker/catalog/topic_config.h"
#include "kernel/node.h"
#include "kernel/plugin/interfaces.h"
#include "lib/base/units.h"
#include "lib/limits/pool_sizes.h"
#include "streamit/minmax.h"

struct doc {
    FILE *out;
    bool reference;
    bool summary;
    bool internal; /* the part with the internal options is being written */
    char *guides;  /* the text of all operator_files */
};

static bool is_bounded(const struct sti_option *opt)
{
    return opt->min != 0 || opt->max != 0;
}

static const char *type_word(const struct sti_option *opt)
{
    static const char *const words[] = {"",     "integer", "true or false", "string",
                                        "word", "strings", "groups"};

    if (opt->type == STI_OPT_INT && opt->unit != NULL && opt->unit[0] != '%') {
        return strcmp(opt->unit, "bytes") == 0 ? "size" : "duration";
    }
    return opt->type <= STI_OPT_TABLE ? words[opt->type] : "";
}

/* ---- internal options ---------------------------------------------------------------------- */

/* The guides, examples and remedies that tell an operator what to set. */
static const char operator_files[] =
    SOURCE_DIR "/{README.md,programs/cli/advice.c,deploy/*/*.{cfg,yaml,yml},docs/guides/*.md,"
               "docs/reference/{DURABILITY,KAFKA_*,METRICS,OPERATIONS}.md,"
               "etc/{broker*,controller*,quotas,site,standalone}.cfg}";

static bool file_append(FILE *out, const char *path)
{
    FILE *file = fopen(path, "r");
    if (file == NULL) {
        return false;
    }

    for (int c; (c = fgetc(file)) != EOF;) {
        fputc(c, out);
    }
    return fclose(file) == 0;
}

/* Returns the text of all operator_files, which the caller frees; NULL if they cannot be read. */
static char *guides_read(void)
{
    char *text = NULL;
    size_t size = 0;
    FILE *out = open_memstream(&text, &size);
    if (out == NULL) {
        return NULL;
    }

    glob_t paths = {0};
    bool ok = glob(operator_files, GLOB_BRACE, NULL, &paths) == 0;
    for (size_t i = 0; ok && i < paths.gl_pathc; i++) {
        ok = file_append(out, paths.gl_pathv[i]);
    }
    globfree(&paths);

    if (fclose(out) != 0 || !ok) {
        free(text);
        return NULL;
    }
    return text;
}

static bool is_name_char(char c)
{
    return isalnum((unsigned char)c) || c == '_';
}

static bool has_word(const char *text, const char *word)
{
    for (const char *at = strstr(text, word); at != NULL; at = strstr(at + 1, word)) {
        bool begins = at == text || !is_name_char(at[-1]);
        if (begins && !is_name_char(at[strlen(word)])) {
            return true;
        }
    }
    return false;
}

/* An internal option is a number with a default that no guide, example or remedy names. The sizes
 * of pools and the defaults of topic settings are explained by the document itself. */
static bool is_internal(const struct doc *doc, const struct sti_option *opt)
{
    if (opt->type != STI_OPT_INT || opt->def == NULL) {
        return false;
    }

    for (int i = 0; i < MEMORY_POOLS; i++) {
        if (has_word(pool_sizes[i].option, opt->key)) {
            return false;
        }
    }
    for (int i = 0; i < topic_setting_count; i++) {
        if (topic_settings[i].option != NULL && strcmp(topic_settings[i].option, opt->key) == 0) {
            return false;
        }
    }

    return !has_word(doc->guides, opt->key);
}

/* ---- markdown ------------------------------------------------------------------------------ */

enum { PROSE_WIDTH = 120 };

/* The length of the first word of a text. Code and the text of a link count as one word. */
static int word_len(const char *text)
{
    bool enclosed = false;
    int len = 0;
    for (; text[len] != '\0' && text[len] != '\n'; len++) {
        if (text[len] == ' ' && !enclosed) {
            break;
        }
        if (strchr("`[]", text[len]) != NULL) {
            enclosed = !enclosed;
        }
    }
    return len;
}

/* Print a text from the start of a line, and wrap its long lines. */
static void prose(FILE *out, const char *text)
{
    int column = 0, indent = 0;
    for (const char *at = text; *at != '\0'; at++) {
        if (column == 0) {
            indent = strncmp(at, "- ", 2) == 0 ? 2 : 0;
        }

        if (*at == ' ' && column + 1 + word_len(at + 1) > PROSE_WIDTH) {
            fprintf(out, "\n%*s", indent, "");
            column = indent;
            continue;
        }

        int len = MAX(word_len(at), 1);
        fprintf(out, "%.*s", len, at);
        column = *at == '\n' ? 0 : column + len;
        at += len - 1;
    }
}

/* Print a table cell, escaping vertical bars. */
static void cell(FILE *out, const char *text)
{
    for (; *text != '\0'; text++) {
        fprintf(out, *text == '|' ? "\\%c" : "%c", *text);
    }
}

/* Print a range, such as "100ms to 1h" or "0 or more". */
static void range(FILE *out, int64_t min, int64_t max, const char *unit)
{
    char text[UNITS_TEXT_MAX];

    units_text(unit, min, text);
    fputs(text, out);

    if (max == INT64_MAX) {
        fputs(" or more", out);
    } else {
        units_text(unit, max, text);
        fprintf(out, " to %s", text);
    }
}

/* Print a default in a readable unit: 10000 ms becomes `10s`. */
static void default_cell(FILE *out, const char *def, const char *unit)
{
    char text[UNITS_TEXT_MAX];
    int64_t value;

    if (units_parse(unit, def, &value)) {
        if (value == INT64_MAX) {
            fputs("unlimited", out);
            return;
        }
        units_text(unit, value, text);
        def = text;
    }

    fputc('`', out);
    cell(out, def[0] == '\0' ? "\"\"" : def);
    fputc('`', out);
}

static bool has_range(const struct sti_option *opt)
{
    if (opt->type == STI_OPT_ENUM) {
        return true;
    }
    return is_bounded(opt) && (opt->type == STI_OPT_INT || opt->max > 0);
}

static void range_cell(FILE *out, const struct sti_option *opt)
{
    if (opt->type == STI_OPT_ENUM) {
        for (size_t i = 0; opt->choices[i] != NULL; i++) {
            fprintf(out, "%s`%s`", i == 0 ? "" : ", ", opt->choices[i]);
        }
        return;
    }

    if (has_range(opt)) {
        range(out, opt->min, opt->max, opt->unit);
        if (opt->type == STI_OPT_STRING) {
            fputs(" characters", out);
        }
    }
}

/* What an option needs that is not reloadable, in the section that is being written. */
static const char *fixed_word = "restart";

static const char *change_word(const struct sti_option *opt)
{
    return (opt->flags & STI_OPT_RELOADABLE) != 0 ? "reload" : fixed_word;
}

static void markdown_row(FILE *out, const struct sti_option *opt)
{
    if (opt->type == STI_OPT_PLACE) {
        return; /* not a key of the configuration file */
    }

    fprintf(out, "| `%s` | %s | ", opt->key, type_word(opt));
    if ((opt->flags & STI_OPT_REQUIRED) != 0) {
        fputs("required", out);
    } else if (opt->def != NULL) {
        default_cell(out, opt->def, opt->type == STI_OPT_INT ? opt->unit : NULL);
    } else {
        fputs("none", out);
    }

    fputs(" | ", out);
    range_cell(out, opt);
    fprintf(out, " | %s | ", change_word(opt));
    cell(out, opt->help);
    fputs((opt->flags & STI_OPT_ROOT) != 0 ? " Stands at the top of the file, beside the groups."
                                           : "",
          out);
    fprintf(out, "%s |\n", (opt->flags & STI_OPT_SECRET) != 0 ? " Never printed." : "");
}

static const char table_head[] = "| option | type | default | range | changes with | meaning |\n"
                                 "| --- | --- | --- | --- | --- | --- |\n";

/* Print a table for each option of `table` that is a list of groups. */
static void markdown_groups(FILE *out, const struct sti_option *const *table)
{
    for (size_t i = 0; table[i] != NULL; i++) {
        if (table[i]->type != STI_OPT_TABLE) {
            continue;
        }

        fprintf(out, "Options of each group in `%s`:\n\n%s", table[i]->key, table_head);
        for (size_t j = 0; table[i]->nested[j] != NULL; j++) {
            markdown_row(out, table[i]->nested[j]);
        }
        fputc('\n', out);
        markdown_groups(out, table[i]->nested);
    }
}

/* Print the names of the options that are not internal, as one paragraph. */
static void summary_names(const struct doc *doc, const struct sti_option *const *table)
{
    int column = fprintf(doc->out, "Options:");
    const char *comma = "";

    for (size_t i = 0; table[i] != NULL; i++) {
        if (table[i]->type == STI_OPT_PLACE || is_internal(doc, table[i])) {
            continue;
        }

        int width = (int)strlen(table[i]->key) + (int)strlen(", ``,");
        bool wraps = column + width > PROSE_WIDTH;
        int len = fprintf(doc->out, "%s%c`%s`", comma, wraps ? '\n' : ' ', table[i]->key);
        column = wraps ? len : column + len;
        comma = ",";
    }
    fputs(".\n", doc->out);
}

/* Print those options of a section that belong to the current part of the document. */
static void markdown_section(const struct doc *doc, const char *title, const char *text,
                             const struct sti_option *const *table)
{
    FILE *out = doc->out;
    size_t total = 0, shown = 0;
    for (; table != NULL && table[total] != NULL; total++) {
        shown += is_internal(doc, table[total]) == doc->internal;
    }

    if (!doc->internal) {
        fprintf(out, "## %s\n\n", title);
        if (!doc->summary) {
            fprintf(out, "%s\n\n", text);
        }
        if (shown == 0) {
            fputs(total == 0 ? "No options.\n\n" : "Only internal options.\n\n", out);
        }
    } else if (shown > 0) {
        fprintf(out, "### In %s\n\n", title);
    }
    if (shown == 0) {
        return;
    }

    if (doc->summary) {
        summary_names(doc, table);
    } else {
        fputs(table_head, out);
        for (size_t i = 0; i < total; i++) {
            if (is_internal(doc, table[i]) == doc->internal) {
                markdown_row(out, table[i]);
            }
        }
    }
    fputc('\n', out);

    if (!doc->internal) {
        markdown_groups(out, table);
    }
}

static void markdown_head(const struct doc *doc)
{
    FILE *out = doc->out;

    fputs("# Configuration\n\n", out);
    if (doc->summary) {
        prose(out, "This page names the options of a node, and describes every "
                   "[setting of a topic](#settings-of-a-topic). "
                   "**[etc/reference.cfg](../../etc/reference.cfg) describes each option**, with "
                   "its default and range. On the site (`make docs`) and in the packages, this "
                   "page has those descriptions too. Both are generated from the code.\n\n");
    } else {
        prose(out, "Every option of a node, and every [setting of a topic](#settings-of-a-topic). "
                   "`etc/reference.cfg` has all options with their defaults. This page is "
                   "generated from the code. It begins with what an operator sets, and ends with "
                   "[internal options](#internal-may-change).\n\n");
    }

    prose(
        out,
        "`etc/standalone.cfg` is an example to start from. A file has this form:\n\n"
        "    node: { data_dir = \"data\"; };\n"
        "    broker: { retention_ms = \"3d\"; };                 # for topics without a value of "
        "their own\n"
        "    plugins: {\n"
        "      storage_mmap: { };                              # from storage_mmap.so\n"
        "      second: { file = \"transport_grpc.so\"; port = 0; };\n"
        "    };\n\n"
        "- **Command line**: `streamitd --set PATH=VALUE` overrides an option, for example "
        "`--set broker.retention_ms=3d`. Separate the strings of a list by commas.\n"
        "- **Units**: `30s`, `10m`, `12h`, `7 days`; `64k`, `4M`, `2 GiB` (powers of 1,024); `5 "
        "MB` "
        "(powers of 1,000); `unlimited`, if there is no highest value. A "
        "number without a unit is in the unit at the end of the option's name (`_ms`), or in "
        "bytes. A retention or expiry below an hour or 1 MB needs a unit, unless it comes from "
        "a `KAFKA_` variable.\n"
        "- **Changes**: edit the file, and run `streamit reload` or send SIGHUP. Each option "
        "says what it \"changes with\". \"reload\": the "
        "option takes effect. \"new instance\": the reload [replaces the "
        "instance](../guides/swapping-plugins.md). \"restart\": it waits for a restart.\n"
        "- **Secrets**: any string, number, boolean or word, also with `--set`, and any string of "
        "a list can be `\"file:PATH\"` or "
        "`\"env:NAME\"`. The node then uses the content of that file "
        "(at most 64 KiB; without a byte order mark or trailing white space) or environment "
        "variable. A relative "
        "path starts at the working directory. SIGHUP reads "
        "the file again. Errors in the configuration show the reference instead of a string. A "
        "name or an address can still appear in the log "
        "where it is used; options marked \"Never printed\" cannot.\n"
        "- **Mistakes**: an unknown option is an error. `streamitd --config FILE --check` checks a "
        "file.\n"
        "- **Syntax**: that of libconfig. `@include \"other.cfg\"` on its own line includes "
        "another file, relative to this one.\n"
        "- **Plugins**: each group in `plugins` is an instance. Its option `file` names the "
        "plugin to load (default: `<instance>.so`), as an absolute path or a name in "
        "`node.plugin_dir`. Only root, the user who runs the node, or the owner of `streamitd` may "
        "own the file and its folders, and only the owner may have write permission.\n\n");
}

static void markdown_pools(FILE *out)
{
    prose(out, "## Memory pools\n\n"
               "While its option is -1, a pool gets a part of `node.memory_bytes_max`. "
               "Any other value applies as it is. "
               "One client may hold `node.client_share_percent` of each pool, except those for "
               "compaction, the object store and the newest batches.\n\n"
               "| memory for | option | part |\n| --- | --- | --- |\n");

    for (const struct pool_size *pool = pool_sizes; pool < pool_sizes + MEMORY_POOLS; pool++) {
        fprintf(out, "| %s | `%s` | %" PRIu32 " %%%s", pool->what, pool->option, pool->percent,
                pool->divided_by != NULL ? ", divided" : "");
        if (pool == &pool_sizes[POOL_GROUPS]) {
            fprintf(out, ", at most %" PRIu32 " MiB, which keeps a failover short",
                    pool->fixed_mib);
        }
        fputs(" |\n", out);
    }

    prose(out,
          "\n\"Divided\" means equal parts for all gRPC and Kafka listeners, or for all metrics "
          "plugins. An instance keeps its size when a reload "
          "adds another one. Not in a pool are topics in memory, the page cache, buffers for "
          "decompression and replication, and the fixed "
          "memory of partitions and connections.\n\n");
}

/* Print a setting whose value is an integer. */
static void setting_int(FILE *out, const char *key, const char *def, int64_t min, int64_t max,
                        const char *unit, const char *help)
{
    fprintf(out, "| `%s` | ", key);
    default_cell(out, def, unit);
    fputs(" | ", out);
    range(out, min, max, unit);
    fprintf(out, " | %s |\n", help);
}

static void setting_word(FILE *out, const char *key, const char *def, const char *const *words,
                         const char *help)
{
    fprintf(out, "| `%s` | `%s` | ", key, def);
    for (size_t i = 0; words != NULL && words[i] != NULL; i++) {
        fprintf(out, "%s`%s`", i == 0 ? "" : ", ", words[i]);
    }
    fprintf(out, "%s | %s |\n", words == NULL ? "an instance" : "", help);
}

static void markdown_setting(FILE *out, const struct topic_setting *setting)
{
    switch (setting->type) {
    case SETTING_INT:
        setting_int(out, setting->key, setting->def, setting->min, setting->max, setting->unit,
                    setting->help);
        break;
    case SETTING_RATIO:
        fprintf(out, "| `%s` | `%s` | 0 to 1 | %s |\n", setting->key, setting->def, setting->help);
        break;
    case SETTING_TEXT:
        fprintf(out, "| `%s` | none | up to %" PRId64 " characters | %s |\n", setting->key,
                setting->max, setting->help);
        break;
    default:
        setting_word(out, setting->key, setting->def, setting->words, setting->help);
    }
}

static void markdown_settings(FILE *out)
{
    prose(
        out,
        "## Settings of a topic\n\n"
        "Set them with `streamit topic create` or `topic alter --config KEY=VALUE`, or in `topics` "
        "of the configuration file. They can be changed at any time; a change of `storage` "
        "moves the topic. The names are Kafka's where Kafka has them.\n\n"
        "If a topic does not set a value, the default for all topics applies (`topic alter "
        "--defaults`), then the option in `broker` with the same name and underscores, then "
        "this table. `streamit topic describe` shows where a value comes from.\n\n"
        "| setting | default | range | meaning |\n| --- | --- | --- | --- |\n");
    for (int i = 0; i < topic_setting_count; i++) {
        if (topic_settings[i].group != SETTINGS_KAFKA) {
            markdown_setting(out, &topic_settings[i]);
        }
    }

    fputs("\nThese settings exist because Kafka has them. `topic describe` shows them only if they "
          "are set.\n\n| setting | meaning |\n| --- | --- |\n",
          out);
    for (int i = 0; i < topic_setting_count; i++) {
        if (topic_settings[i].group == SETTINGS_KAFKA) {
            fprintf(out, "| `%s` | %s |\n", topic_settings[i].key, topic_settings[i].help);
        }
    }
    fputc('\n', out);
}

static void markdown_group_settings(FILE *out)
{
    char text[1024];
    snprintf(
        text, sizeof text,
        "## Settings of a group\n\n"
        "Those that begin with `consumer.` apply to consumer groups, and the others to queue "
        "groups. Set them with `streamit group alter GROUP --config "
        "KEY=VALUE`, also before the group exists. "
        "They stay when the group is deleted. A cluster can have settings for %d groups, and a "
        "client that may not alter the cluster for %d.\n\n"
        "| setting | default | range | meaning |\n| --- | --- | --- | --- |\n",
        CATALOG_GROUPS_MAX, CATALOG_GROUPS_PER_OWNER_MAX);
    prose(out, text);

    for (int i = 0; i < GROUP_SETTING_COUNT; i++) {
        const struct group_setting *setting = &group_settings[i];
        if (setting->forms == NULL) {
            setting_int(out, setting->key, setting->def, setting->min, setting->max, setting->unit,
                        setting->help);
        } else if (setting->def[0] == '\0') {
            fprintf(out, "| `%s` | none | %s | %s |\n", setting->key, setting->forms,
                    setting->help);
        } else {
            fprintf(out, "| `%s` | `%s` | %s | %s |\n", setting->key, setting->def, setting->forms,
                    setting->help);
        }
    }
    fputc('\n', out);
}

/* ---- reference.cfg ------------------------------------------------------------------------- */

static bool is_number(const char *text)
{
    return text[strspn(text, "-0123456789")] == '\0';
}

/* Print a default in the syntax of the configuration file. */
static void reference_value(FILE *out, const struct sti_option *opt)
{
    bool quoted = opt->def[0] == '"';

    if (opt->type == STI_OPT_STRINGS) {
        if (opt->def[0] == '[' || opt->def[0] == '(') {
            fputs(opt->def, out);
            return;
        }

        fputs("[ ", out);
        for (const char *from = opt->def; *from != '\0';) {
            size_t len = strcspn(from, ",");
            fprintf(out, "%s\"%.*s\"", from == opt->def ? "" : ", ", (int)len, from);
            from += len + (from[len] == ',' ? 1 : 0);
        }

        fputs(" ]", out);
        return;
    }

    bool bare = opt->type == STI_OPT_BOOL || (opt->type == STI_OPT_INT && is_number(opt->def));
    fprintf(out, bare || quoted ? "%s" : "\"%s\"", opt->def);
}

/* Print a list of groups in the syntax of the configuration file, commented out. */
static void reference_table(FILE *out, const struct sti_option *opt, const char *indent)
{
    fprintf(out, "%s# %s: ( {", indent, opt->key);
    for (size_t i = 0; opt->nested[i] != NULL; i++) {
        if (opt->nested[i]->type != STI_OPT_PLACE) {
            fprintf(out, " %s = ...;", opt->nested[i]->key);
        }
    }
    fputs(" } );\n", out);
}

/* Print the meaning of an option, its range, and what a change needs. */
static void reference_comment(FILE *out, const struct sti_option *opt, const char *indent)
{
    fprintf(out, "%s# %s%s\n%s# (", indent, opt->help,
            (opt->flags & STI_OPT_SECRET) != 0 ? " Never printed." : "", indent);

    if (has_range(opt)) {
        range_cell(out, opt);
        fputs("; ", out);
    }
    fprintf(out, "changes with %s)\n", change_word(opt));
}

static void reference_option(FILE *out, const struct sti_option *opt, const char *indent)
{
    if ((opt->flags & STI_OPT_ROOT) != 0) {
        return; /* reference_roots prints this option */
    }

    reference_comment(out, opt, indent);
    if (opt->type == STI_OPT_TABLE) {
        reference_table(out, opt, indent);
        return;
    }

    if (opt->def == NULL) {
        fprintf(out, "%s# %s = ...;%s\n", indent, opt->key,
                (opt->flags & STI_OPT_REQUIRED) != 0 ? "  (required)" : "");
        return;
    }

    fprintf(out, "%s%s = ", indent, opt->key);
    reference_value(out, opt);
    fputs(";\n", out);
}

/* Print a group of options.
 * @param file  the plugin's file if the instance has another name, else NULL */
static void reference_group(FILE *out, const char *name, const char *text,
                            const struct sti_option *const *table, const char *indent)
{
    char inner[16];

    snprintf(inner, sizeof inner, "%s  ", indent);
    fprintf(out, "%s# %s\n%s%s: {\n", indent, text, indent, name);

    for (size_t i = 0; table != NULL && table[i] != NULL; i++) {
        reference_option(out, table[i], inner);
    }
    fprintf(out, "%s};\n%s", indent, *indent == '\0' ? "\n" : "");
}

/* Print the top-level options, which belong to no group. */
static void reference_roots(FILE *out, const struct sti_option *const *table)
{
    for (size_t i = 0; table[i] != NULL; i++) {
        if ((table[i]->flags & STI_OPT_ROOT) != 0) {
            fprintf(out, "# %s\n", table[i]->help);
            reference_table(out, table[i], "");
            fputc('\n', out);
        }
    }
}

/* ---- both ---------------------------------------------------------------------------------- */

static void section(struct doc *doc, const char *name, const char *text,
                    const struct sti_option *const *table, bool is_plugin)
{
    char title[160];

    if (doc->reference) {
        reference_group(doc->out, name, text, table, is_plugin ? "  " : "");
        return;
    }

    snprintf(title, sizeof title, "`%s%s`", is_plugin ? "plugins." : "", name);
    markdown_section(doc, title, text, table);
}

/* False for the plugins that are comments in the reference, so that a node can start with it. */
static bool is_standalone(const char *name)
{
    static const char *const others[] = {"auth_",         "objects_",        "peer_",
                                         "metadata_raft", "replication_isr", "coordinator_range",
                                         "transport_tcp", "transport_http",  "validator_",
                                         "http_records",  "schema_registry", "mqtt",
                                         "forwarder_"};
    for (size_t i = 0; i < countof(others); i++) {
        if (strncmp(name, others[i], strlen(others[i])) == 0) {
            return false;
        }
    }
    return true;
}

static void plugin_section(void *arg, const char *file, const struct sti_plugin *desc)
{
    char name[80], text[512];
    size_t summary_len = strlen(desc->summary);
    const char *stop = summary_len > 0 && desc->summary[summary_len - 1] == '.' ? "" : ".";
    size_t stem_len = strlen(file) > 3 ? strlen(file) - 3 : 0;

    snprintf(name, sizeof name, "%.*s", (int)stem_len, file);
    snprintf(text, sizeof text, "%s%s", desc->summary, stop);

    /* transport_grpc_core has the options of transport_grpc, and
     * peer_sim is only for tests. */
    if (strcmp(name, "transport_grpc_core") == 0 || strcmp(name, "peer_sim") == 0) {
        return;
    }

    struct doc *doc = arg;
    bool is_replaced = (desc->flags & STI_PLUGIN_LIVE) != 0 &&
                       kernel_interface_below(desc, KERNEL_SWAP_ALL) == NULL;
    fixed_word = is_replaced ? "new instance" : "restart";

    if (doc->reference && !is_standalone(name)) {
        reference_group(doc->out, name, text, desc->options, "  # ");
        return;
    }
    section(doc, name, text, desc->options, true);
}

/* A link is the former name of a plugin. */
static int is_plugin_file(const struct dirent *entry)
{
    size_t len = strlen(entry->d_name);
    return entry->d_type != DT_LNK && len > 3 && strcmp(entry->d_name + len - 3, ".so") == 0;
}

static int byte_order(const struct dirent **a, const struct dirent **b)
{
    return strcmp((*a)->d_name, (*b)->d_name);
}

static int plugin_sections(struct doc *doc, const char *dir)
{
    struct dirent **names;
    int count = scandir(dir, &names, is_plugin_file, byte_order);
    int rc = count < 0 ? 1 : 0;

    if (count < 0) {
        perror(dir);
        return rc;
    }

    for (int i = 0; i < count; i++) {
        char path[PATH_MAX];
        struct sti_err err = {0};
        snprintf(path, sizeof path, "%s/%s", dir, names[i]->d_name);

        if (rc == 0 && kernel_plugin_visit(path, plugin_section, doc, &err) != STI_OK) {
            fprintf(stderr, "config_doc: %s\n", err.msg);
            rc = 1;
        }
        free(names[i]);
    }

    free(names);
    return rc;
}

static int markdown_internal(struct doc *doc, const char *dir)
{
    prose(doc->out,
          "## Internal, may change\n\n"
          "These options tune the implementation, and no guide needs them. Keep their defaults "
          "unless a message of the node names one. A later release may change or retire them.\n\n");

    if (doc->summary) {
        prose(doc->out, "They are those of `etc/reference.cfg` that this page does not name.\n");
        return 0;
    }

    doc->internal = true;
    fixed_word = "restart";
    section(doc, "node", "", kernel_node_options, false);
    section(doc, "broker", "", sti_broker_plugin.options, false);
    return plugin_sections(doc, dir);
}

static int generate(struct doc *doc, const char *dir)
{
    if (doc->reference) {
        fputs("# All options with their defaults, generated from the option tables (ninja -C build "
              "docs).\n"
              "# Units: docs/reference/CONFIGURATION.md. A node needs only a few "
              "of these lines.\n\n",
              doc->out);
    } else {
        markdown_head(doc);
    }

    section(doc, "node", "The node itself: identity, data folder, threads, log.",
            kernel_node_options, false);
    section(doc, "broker", "Topics, partitions, produce and fetch.", sti_broker_plugin.options,
            false);

    if (!doc->reference) {
        markdown_pools(doc->out);
        markdown_settings(doc->out);
        markdown_group_settings(doc->out);
    } else {
        reference_roots(doc->out, sti_broker_plugin.options);
        fputs("plugins: {\n", doc->out);
    }

    int rc = plugin_sections(doc, dir);
    if (doc->reference) {
        fputs("};\n", doc->out);
    } else if (rc == 0) {
        rc = markdown_internal(doc, dir);
    }

    return rc;
}

/* @return 0 if the file contains exactly `text` */
static int compare(const char *path, const char *text)
{
    FILE *file = fopen(path, "r");
    if (file == NULL) {
        perror(path);
        return 1;
    }

    unsigned line = 1;
    int c;
    const char *at = text;
    while ((c = fgetc(file)) != EOF && (unsigned char)*at == c) {
        line += c == '\n' ? 1 : 0;
        at++;
    }

    (void)fclose(file);
    if (c == EOF && *at == '\0') {
        return 0;
    }

    fprintf(stderr,
            "%s:%u: differs from the option tables or the guides (run: ninja -C build docs), "
            "expected: %.*s\n",
            path, line, (int)strcspn(at, "\n"), at);
    return 1;
}

/* Print the table of programs/cli/complete.c: the settings that have an effect, and their words. */
static void print_completion_keys(void)
{
    puts("/* `ninja -C build docs` writes this file from the tables of the broker. */");

    for (int i = 0; i < topic_setting_count; i++) {
        const struct topic_setting *setting = &topic_settings[i];
        if (strncmp(setting->help, "No effect", 9) == 0 || setting->scope == SCOPE_CLUSTER_ONLY) {
            continue;
        }

        printf("{\"topic\", \"%s=\", \"", setting->key);
        for (size_t k = 0; setting->words != NULL && setting->words[k] != NULL; k++) {
            printf("%s%s", k == 0 ? "" : "|", setting->words[k]);
        }
        puts("\"},");
    }

    for (int i = 0; i < GROUP_SETTING_COUNT; i++) {
        printf("{\"group\", \"%s=\", \"%s\"},\n", group_settings[i].key,
               i == GROUP_OFFSET_RESET ? "latest|earliest" : "");
    }
}

int main(int argc, char **argv)
{
    if (argc == 2 && strcmp(argv[1], "keys") == 0) {
        print_completion_keys();
        return 0;
    }

    bool check = argc == 5 && strcmp(argv[3], "--check") == 0;
    const char *form = argc == 3 || check ? argv[1] : "";
    struct doc doc = {.reference = strcmp(form, "reference") == 0,
                      .summary = strcmp(form, "summary") == 0};
    if (!doc.reference && !doc.summary && strcmp(form, "markdown") != 0) {
        fputs("usage: config_doc markdown|summary|reference PLUGIN_DIR [--check FILE]\n", stderr);
        return 2;
    }

    char *text = NULL;
    size_t size = 0;
    doc.out = open_memstream(&text, &size);
    if (doc.out == NULL) {
        perror("config_doc");
        return 1;
    }

    int rc = 1;
    doc.guides = guides_read();
    if (doc.guides == NULL) {
        fprintf(stderr, "config_doc: cannot read %s\n", operator_files);
    } else {
        rc = generate(&doc, argv[2]);
    }
    free(doc.guides);
    (void)fclose(doc.out);

    /* A section ends with a blank line, but the file must not. */
    size_t used = strlen(text);
    while (used > 1 && text[used - 1] == '\n' && text[used - 2] == '\n') {
        text[--used] = '\0';
    }

    if (rc == 0 && check) {
        rc = compare(argv[4], text);
    } else if (rc == 0) {
        rc = fputs(text, stdout) < 0 || fflush(stdout) != 0 ? 1 : 0;
    }
    free(text);
    return rc;
}
