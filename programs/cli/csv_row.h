/* csv_row.h -- splits the lines of a CSV file (RFC 4180) into cells, and writes cells, with libcsv. */
#ifndef STREAMIT_CLI_CSV_ROW_H
#define STREAMIT_CLI_CSV_ROW_H

#include <stdbool.h>
#include <stddef.h>

#include "lib/base/buffer.h"
#include "streamit/status.h"

enum { CSV_CELLS_MAX = 16384 }; /* the columns of a spreadsheet */

struct csv_cell {
    const char *text; /* without its quotes; NULL: it is empty, and has none */
    size_t len;
};

struct csv_parser;

struct csv_row {
    struct csv_cell *cells; /* the first CSV_CELLS_MAX of a whole row, until the next line */
    size_t count;           /* of an open row: without the cell that is open */
    bool is_open;           /* the last line has ended within quotes */
    bool is_plain;          /* if set, all cells are UTF-8 that JSON has without escapes */

    /* Private. */
    struct csv_parser *parser;
    struct buffer bytes;
    char separator;
    bool is_padded, has_ended;
};

/* Write the usual separators that a line has outside of quotes as a string. */
void csv_separators_find(const char *line, size_t len, char out[static 5]);
/* Get the separator that a first line such as sep=; names for Excel. @return 0 for any other line */
char csv_separator_named(const char *line, size_t len);

/* @param is_padded  spaces around a cell are no part of it */
void csv_row_init(struct csv_row *row, char separator, bool is_padded);
/* Also allowed for a row that is all zero. */
void csv_row_fini(struct csv_row *row);
/* Begin a row with a line, or continue an open one. The cells may point into the line.
 * @param ending  what has ended the line, which is a part of a cell in quotes
 * @return false if a quote or a CR is misplaced; no further line can be added */
bool csv_row_add(struct csv_row *row, const char *line, size_t len, const char *ending);
/* Initialise a row with the names of --columns. Call csv_row_fini also after an error.
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int csv_row_of_names(struct csv_row *row, const char *names, struct sti_err *err);

/* Append a cell, in quotes if any usual reader needs them.
 * @param prefix  a character before the text, or 0 */
void csv_cell_put(struct buffer *out, char separator, char prefix, const char *text, size_t len);

#endif /* STREAMIT_CLI_CSV_ROW_H */
