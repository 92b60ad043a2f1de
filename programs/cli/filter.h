/* filter.h -- the filters of `consume --filter`. */
#ifndef STREAMIT_CLI_FILTER_H
#define STREAMIT_CLI_FILTER_H

#include "decoder.h"

/* The filters that a record must all match; NULL: there are none. */
struct cli_filter;

/* Parse `text`, which is borrowed until return, and add it to *filter.
 * @return false after printing a usage error with the position of the mistake */
bool cli_filter_add(const struct cli *cli, struct cli_filter **filter, const char *text);
void cli_filter_free(struct cli_filter *filter);
/* True if a record matches; `filter` is not NULL. It may wait for the registry. @thread any */
bool cli_filter_matches(struct cli_filter *filter, const struct cli_decoder *decoder,
                        const struct sti_record *record);
/* Warn of each field that was looked for in JSON, but never found. Call it after the last record. */
void cli_filter_warn_missing(const struct cli_filter *filter);

#endif /* STREAMIT_CLI_FILTER_H */
