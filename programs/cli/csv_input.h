/* csv_input.h -- makes a JSON object of each row of a CSV file, for `produce --format csv`.
 *
 * The first row names the members. A cell is a string, unless a schema gives its column another
 * type. Nothing is guessed from the data: what is ambiguous is an error that names the option.
 */
#ifndef STREAMIT_CLI_CSV_INPUT_H
#define STREAMIT_CLI_CSV_INPUT_H

#include "csv_row.h"
#include "lib/serde/fields.h"
#include "lib/serde/serde.h"
#include "lines.h"

struct csv_options {
    char separator;      /* 0: that of the header */
    char decimal_mark;   /* 0: a point, unless that is ambiguous */
    bool is_verbatim;    /* the marks of csv_mark.h stay */
    const char *columns; /* names with commas between them, for a file without a header; or NULL */
};

/* Set the first four members, and zero the rest. */
struct csv_input {
    struct csv_options options;
    const char *key_field;             /* the column of the key, or NULL */
    const char *null_value;            /* a cell with this text is null; NULL: none is */
    const struct serde_schema *schema; /* borrowed; NULL: none. Set it before the first row */

    struct csv_row row;
    uint64_t row_line; /* where that row begins */
    size_t row_bytes;
    bool has_one_column;   /* the header has no separator, and no option names one */
    bool has_only_strings; /* each cell becomes a string */
    struct serde_field *columns;
    size_t column_count, key_index;
    struct buffer labels; /* ,"name": for each column */
    size_t *label_starts; /* one more than there are columns */
    struct buffer json;
    struct buffer key;        /* as the schema types it; empty without a schema */
    uint64_t empty_row_count; /* skipped rows that had only separators */
    struct jtree tree;        /* of a cell */
};

/* A row. Its bytes are borrowed until the next line. */
struct csv_record {
    struct csv_cell key; /* its text is NULL without a key_field */
    const uint8_t *json;
    size_t json_len;
};

/* Take the line that `lines` has just returned.
 * @return STI_OK; STI_E_WOULD_BLOCK: it ends no row with data; STI_E_INVALID_ARGUMENT;
 * STI_E_MESSAGE_TOO_LARGE; STI_E_NO_MEMORY */
[[nodiscard]] int csv_input_add(struct csv_input *in, const struct lines *lines, const char *line,
                                size_t len, struct csv_record *out, struct sti_err *err);
/* Check that the input has not ended within a row. @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int csv_input_end(const struct csv_input *in, struct sti_err *err);
void csv_input_fini(struct csv_input *in);

#endif /* STREAMIT_CLI_CSV_INPUT_H */
