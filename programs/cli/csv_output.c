/* csv_output.c -- finds the cells of a record, and writes them for a spreadsheet; see csv_output.h.
 *
 * A missing field and null are empty cells. An empty text is "", as `produce` and PostgreSQL read it.
 */
#include "csv_output.h"

#include <ctype.h>
#include <stdcountof.h>
#include <stdlib.h>

#include "csv_mark.h"
#include "csv_row.h"
#include "field_path.h"
#include "lib/base/xalloc.h"
#include "lib/serde/fields.h"

enum { SPREADSHEET_DIGITS = 15, DOUBLE_DIGITS = 17 };

struct column {
    char *name;
    const char *heading;
    struct cli_format *pattern; /* of a placeholder or header; NULL: the rest applies */
    enum expression_subject part;
    const char *path; /* NULL: the whole part */
    bool is_number;   /* the placeholder gives one */
    atomic_bool was_found;
    atomic_bool met_array, met_protobuf; /* in a record without the field */
};

struct csv_output {
    struct column *columns;
    size_t count;
    char separator;
    bool is_verbatim;
    bool has_whole[SERDE_PARTS]; /* a column has all of that part */
    atomic_bool has_rows;
};

/* ---- the columns ----------------------------------------------------------------------------- */

static const char *after(const char *text, const char *prefix)
{
    return strncmp(text, prefix, strlen(prefix)) == 0 ? text + strlen(prefix) : NULL;
}

static bool column_parse(const struct cli *cli, struct column *column)
{
    static const char *const placeholders[][2] = {{"%t", "topic"},
                                                  {"%p", "partition"},
                                                  {"%o", "offset"},
                                                  {"%d", "time"},
                                                  {"%T", "timestamp"}};
    const char *name = column->heading = column->name, *header = after(name, "header.");

    for (size_t i = 0; i < countof(placeholders); i++) {
        if (strcmp(name, placeholders[i][0]) == 0) {
            column->heading = placeholders[i][1];
            column->is_number = strchr("poT", name[1]) != NULL;
            column->pattern = cli_format_parse(cli, name, "", false);
            return true;
        }
    }
    if (name[0] == '\0' || name[0] == '%' || (header != NULL && strchr(header, '}') != NULL)) {
        (void)cli_usage(
            cli,
            "--columns: expected a field, key, value, key.FIELD, header.NAME, %%t, %%p, "
            "%%o, %%d or %%T, found \"%s\"",
            name);
        return false;
    }

    if (header != NULL) {
        char *pattern;
        if (asprintf(&pattern, "%%h{%s}", header) < 0) {
            xalloc_fail();
        }
        column->pattern = cli_format_parse(cli, pattern, "", false);
        free(pattern);
        return column->pattern != NULL;
    }

    column->part = SUBJECT_VALUE;
    column->path = name;
    for (enum expression_subject part = SUBJECT_KEY; part <= SUBJECT_VALUE; part++) {
        const char *rest = after(name, expression_subject_names[part]);
        if (rest != NULL && (*rest == '\0' || *rest == '.')) {
            column->part = part;
            column->path = *rest == '.' ? rest + 1 : NULL;
        }
    }
    return true;
}

struct csv_output *csv_output_new(const struct cli *cli, const char *columns, char separator,
                                  bool is_verbatim)
{
    struct csv_output *csv = xcalloc(1, sizeof *csv);
    struct csv_row names;
    struct sti_err err;

    csv->separator = separator;
    csv->is_verbatim = is_verbatim;
    bool is_valid = csv_row_of_names(&names, columns, &err) == STI_OK;
    if (!is_valid) {
        (void)cli_usage(cli, "%s", err.msg);
    }

    csv->columns = xcalloc(names.count + 1, sizeof *csv->columns);
    while (is_valid && csv->count < names.count) {
        struct csv_cell name = names.cells[csv->count];
        struct column *column = &csv->columns[csv->count++];

        column->name = xcheck(strndup(name.len > 0 ? name.text : "", name.len));
        is_valid = column_parse(cli, column);
        csv->has_whole[column->part] |= column->pattern == NULL && column->path == NULL;
    }

    csv_row_fini(&names);
    if (!is_valid) {
        csv_output_free(csv);
        return NULL;
    }
    return csv;
}

void csv_output_free(struct csv_output *csv)
{
    if (csv == NULL) {
        return;
    }

    for (size_t i = 0; i < csv->count; i++) {
        cli_format_free(csv->columns[i].pattern);
        free(csv->columns[i].name);
    }
    free(csv->columns);
    free(csv);
}

static void absence_explain(const struct column *column)
{
    char hint[256] = "A record's own topic, partition, offset and time are %t, %p, %o and %d";

    if (column->met_array) {
        (void)snprintf(hint, sizeof hint, "An array needs an index, as in items.0.price");
    } else if (column->met_protobuf && strchr(column->path, '_') != NULL) {
        size_t len = (size_t)snprintf(hint, sizeof hint, "Use Protobuf's JSON names, such as ");
        for (const char *at = column->name; *at != '\0' && len + 1 < sizeof hint; at++) {
            bool begins_word = at > column->name && at[-1] == '_';
            hint[len] = begins_word ? (char)toupper((unsigned char)*at) : *at;
            len += *at != '_';
        }
        hint[len] = '\0';
    }
    cli_line(stderr, "warning: --columns: no record has the field \"%s\". %s", column->name, hint);
}

void csv_output_review(const struct csv_output *csv)
{
    for (size_t i = 0; csv != NULL && csv->has_rows && i < csv->count; i++) {
        if (csv->columns[i].path != NULL && !csv->columns[i].was_found) {
            absence_explain(&csv->columns[i]);
        }
    }
}

/* ---- rows ------------------------------------------------------------------------------------ */

void csv_line_fini(struct csv_line *line)
{
    free(line->text.data);
    free(line->cell.data);
    for (size_t i = 0; i < SERDE_PARTS; i++) {
        jtree_fini(&line->trees[i]);
    }
}

static void text_put(const struct csv_output *csv, struct csv_line *line, const void *text,
                     size_t len)
{
    bool is_marked = !csv->is_verbatim && csv_needs_mark(text, len);
    csv_cell_put(&line->text, csv->separator, is_marked ? CSV_MARK : '\0', text, len);
}

/* A number stays one, unless a spreadsheet would lose more of it than the last digits of a double. */
static void number_put(const struct csv_output *csv, struct csv_line *line, const void *text,
                       size_t len)
{
    struct number number;

    if (!number_parse(text, len, &number) ||
        number.count > (number.is_plain ? SPREADSHEET_DIGITS : DOUBLE_DIGITS)) {
        text_put(csv, line, text, len);
    } else {
        csv_cell_put(&line->text, csv->separator, '\0', text, len);
    }
}

/* True if a string is a number in the schema, as a decimal is. */
static bool is_declared_number(const struct column *column, const struct serde_part *part,
                               const struct jnode *string)
{
    struct serde_field field = {.name = column->path};

    if (number_parse(string->text, string->len, &(struct number){0}) && column->path != NULL &&
        part->format != NULL && part->message == NULL && strcmp(part->format, "JSON") != 0) {
        part->schema->codec->fields(part->schema, &field, 1);
    }
    return (field.accepts & (ACCEPTS_NUMBER | ACCEPTS_TEXT)) == ACCEPTS_NUMBER;
}

static void json_cell_put(const struct csv_output *csv, struct csv_line *line,
                          const struct column *column, const struct serde_part *part,
                          const struct jnode *json)
{
    if (jnode_is(json, JNODE_NUMBER) ||
        (jnode_is(json, JNODE_STRING) && is_declared_number(column, part, json))) {
        number_put(csv, line, json->text, json->len);
    } else if (jnode_is(json, JNODE_STRING)) {
        text_put(csv, line, json->text, json->len);
    } else if (json != NULL && json->kind != JNODE_NULL) {
        line->cell.len = 0;
        jnode_put(&line->cell, json);
        csv_cell_put(&line->text, csv->separator, '\0', (char *)line->cell.data, line->cell.len);
    }
}

void csv_output_header(const struct csv_output *csv, struct csv_line *line)
{
    line->text.len = 0;
    for (size_t i = 0; i < csv->count; i++) {
        buffer_put(&line->text, &csv->separator, i > 0);
        text_put(csv, line, csv->columns[i].heading, strlen(csv->columns[i].heading));
    }
}

/* The JSON of a key or value, which is parsed when the first column needs it. */
struct parsed {
    bool is_parsed;
    const struct jnode *json;
};

static int part_cell_put(const struct csv_output *csv, struct csv_line *line, struct column *column,
                         const struct serde_part *part, struct parsed *parsed, struct sti_err *err)
{
    const char *name = expression_subject_names[column->part];

    if (part->data == NULL) {
        return STI_OK;
    }
    if (column->path == NULL && !part->is_json) {
        text_put(csv, line, part->data, part->len);
        return STI_OK;
    }

    if (!parsed->is_parsed) {
        parsed->is_parsed = true;
        parsed->json =
            jtree_parse(&line->trees[column->part], part->data, part->len, JTREE_LENIENT);
    }
    if (parsed->json == NULL && !csv->has_whole[column->part]) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "the %s has no fields (%.70s): add the column %s to print it as it is",
                           name, part->err.code != STI_OK ? part->err.msg : "it is not JSON", name);
    }

    bool lacks_index = false;
    const struct jnode *json = column->path != NULL
                                   ? field_path_find(parsed->json, column->path, &lacks_index)
                                   : parsed->json;
    if (!column->was_found) {
        column->was_found |= json != NULL;
        column->met_array |= lacks_index;
        column->met_protobuf |= part->format != NULL && part->schema->is_protobuf;
    }
    json_cell_put(csv, line, column, part, json);
    return STI_OK;
}

int csv_output_row(struct csv_output *csv, struct csv_line *line, const char *topic,
                   int32_t partition, struct serde_reader *reader, struct sti_err *err)
{
    struct parsed parsed[SERDE_PARTS] = {0};

    line->text.len = 0;
    for (struct column *column = csv->columns; column < csv->columns + csv->count; column++) {
        buffer_put(&line->text, &csv->separator, column > csv->columns);

        if (column->pattern != NULL) {
            line->cell.len = 0;
            (void)cli_format_record(column->pattern, &line->cell, topic, partition, reader, NULL);
            if (line->cell.len > 0) {
                (column->is_number ? number_put : text_put)(csv, line, line->cell.data,
                                                            line->cell.len);
            }
            continue;
        }

        int rc = part_cell_put(csv, line, column, serde_reader_part(reader, column->part),
                               &parsed[column->part], err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    /* An empty line would be no row. */
    if (line->text.len == 0) {
        text_put(csv, line, "", 0);
    }
    if (!csv->has_rows) {
        csv->has_rows = true;
    }
    return line->text.failed || line->cell.failed
               ? sti_err_set(err, STI_E_NO_MEMORY, "out of memory")
               : STI_OK;
}
