/* not_lines.h -- recognises files whose lines are not records, and names the command that loads them.
 *
 * These are compressed files, containers, indented JSON, and CSV with a line break in a cell. The
 * first line decides, except for CSV: that is watched for as long as most rows fit its header.
 */
#ifndef STREAMIT_CLI_NOT_LINES_H
#define STREAMIT_CLI_NOT_LINES_H

#include <stdbool.h>
#include <stddef.h>

#include "streamit/status.h"

/* Set the first member, and zero the rest. */
struct not_lines {
    bool refuses_csv;
    bool has_begun;      /* a line with text has come */
    char separator;      /* 0: not known yet */
    size_t column_count; /* 0: the header has not ended yet */
    size_t row_count, misfit_count;
    bool is_doubtful; /* it may be other text, so only a whole row with a line break is proof */

    /* The current row. */
    size_t cell_count, line_count;
    bool is_open; /* its last line has ended within quotes */
};

/* Check the next line, as lines.inspect does. `arg` is a struct not_lines. */
[[nodiscard]] int not_lines_inspect(void *arg, const char *line, size_t len, struct sti_err *err);

#endif /* STREAMIT_CLI_NOT_LINES_H */
