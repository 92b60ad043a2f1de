/* filter.h -- the filters of `consume --filter`. */
#ifndef STREAMIT_CLI_FILTER_H
#define STREAMIT_CLI_FILTER_H

#include "cli.h"
#include "lib/serde/serde.h"

/* The filters that a record must all match; NULL: there are none. */
struct cli_filter;

/* Parse `text`, which is borrowed until return, and add it to *filter.
 * @return false after printing a usage error with the position of the mistake */
bool cli_filter_add(const struct cli *cli, struct cli_filter **filter, const char *text);
void cli_filter_free(struct cli_filter *filter);
/* True if the record of a reader matches; `filter` is not NULL. It warns of the first record that it
 * cannot read, and counts them all. @thread any */
bool cli_filter_matches(struct cli_filter *filter, struct serde_reader *reader,
                        const struct sti_records *from, struct serde_miss *out);
/* Warn of what was not read, and of conditions that could not match. Call it after the last record.
 * @return true if there was such a condition */
bool cli_filter_review(const struct cli_filter *filter);

#endif /* STREAMIT_CLI_FILTER_H */
