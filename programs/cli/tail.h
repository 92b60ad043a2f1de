/* tail.h -- looks at the last records of a partition.
 *
 * Offsets do not count records. The markers of transactions and aborted records have offsets too,
 * and compaction leaves gaps. So the records are read.
 */
#ifndef STREAMIT_CLI_TAIL_H
#define STREAMIT_CLI_TAIL_H

#include "cli.h"

/* The offsets [begin, end) of a partition. */
struct tail_range {
    const char *topic;
    int32_t partition;
    int64_t begin, end;
    bool uncommitted; /* the records of open and aborted transactions count too */
    uint32_t timeout_ms;
};

/* Call `visit` for each record of a range, which it borrows.
 * @return STI_OK, or an error of sti_consumer_new or sti_consumer_poll @thread any */
[[nodiscard]] int tail_read(struct sti_client *client, const struct tail_range *range,
                            void (*visit)(void *arg, const struct sti_record *record), void *arg,
                            struct sti_err *err);
/* Find the offset from which a range has `count` records, or its begin if it has fewer.
 * @return as tail_read @thread any */
[[nodiscard]] int tail_find(struct sti_client *client, const struct tail_range *range,
                            int64_t count, int64_t *offset, struct sti_err *err);

#endif /* STREAMIT_CLI_TAIL_H */
