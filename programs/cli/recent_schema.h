/* recent_schema.h -- finds out whether a topic without a subject has records with a schema.
 *
 * A subject may be named after its record, as with RecordNameStrategy, or after the topic that was
 * copied. Only the records show that.
 */
#ifndef STREAMIT_CLI_RECENT_SCHEMA_H
#define STREAMIT_CLI_RECENT_SCHEMA_H

#include "decoder.h"

/* Look at the last records of a few partitions. A user who may not read them finds nothing, and
 * nor does a failed read delay the command for long.
 * @param out  the schema of the newest key or value that could be decoded
 * @return false if there is none */
bool recent_schema_find(const struct cli *cli, struct cli_decoder *decoder, const char *topic,
                        enum expression_subject part, struct sti_schema_id *out);

#endif /* STREAMIT_CLI_RECENT_SCHEMA_H */
