/* not_lines.h -- recognises files whose lines are not records, and names the command that loads them.
 *
 * These are compressed files, containers, indented JSON, and CSV with a line break in a cell. The
 * first line decides, except for CSV: that is watched for as long as all lines fit its header.
 */
#ifndef STREAMIT_CLI_NOT_LINES_H
#define STREAMIT_CLI_NOT_LINES_H

#include <stdint.h>

#include "csv_row.h"
#include "streamit/status.h"

/* Set the first member, and zero the rest. */
struct not_lines {
    bool refuses_csv;
    struct csv_row row;
    size_t column_count; /* 0: no line with text has come yet */
};

/* Check the next line, as lines.inspect does. `arg` is a struct not_lines. */
int not_lines_inspect(void *arg, const char *line, size_t len, struct sti_err *err);
void not_lines_fini(struct not_lines *state);

#endif /* STREAMIT_CLI_NOT_LINES_H */
