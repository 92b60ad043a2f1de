/* csv_output.h -- makes a row of CSV of each record, for `consume --format csv`. */
#ifndef STREAMIT_CLI_CSV_OUTPUT_H
#define STREAMIT_CLI_CSV_OUTPUT_H

#include "cli.h"
#include "lib/serde/serde.h"

/* The columns. Threads may share them. */
struct csv_output;

/* The memory of one thread. All zero at first. */
struct csv_line {
    struct buffer text; /* the last row or header, without a line end */
    struct buffer cell;
    struct jtree trees[SERDE_PARTS];
};

/* Parse --columns.
 * @param is_verbatim  no cell gets the mark of csv_mark.h
 * @return NULL after printing a usage error */
struct csv_output *csv_output_new(const struct cli *cli, const char *columns, char separator,
                                  bool is_verbatim);
/* NULL is allowed. */
void csv_output_free(struct csv_output *csv);
void csv_line_fini(struct csv_line *line);

void csv_output_header(const struct csv_output *csv, struct csv_line *line);
/* Write the record of a reader.
 * @return STI_OK; STI_E_PRECONDITION: a column needs JSON, and the row would lack the record's bytes */
[[nodiscard]] int csv_output_row(struct csv_output *csv, struct csv_line *line, const char *topic,
                                 int32_t partition, struct serde_reader *reader,
                                 struct sti_err *err);
/* After the last record, warn of the fields that none has had. NULL is allowed. */
void csv_output_review(const struct csv_output *csv);

#endif /* STREAMIT_CLI_CSV_OUTPUT_H */
