/* partition.h -- computes the high watermark of a partition that has one replica.
 *
 * The high watermark is the written end of the local log, or the synced end with durable_ends. No
 * offset is stored here: the broker ignores a watermark that does not advance, or that belongs to
 * an older generation.
 *
 * progress and role may run concurrently on any threads. open and close of a partition never
 * overlap with its other calls.
 */
#ifndef NOREPLICATION_PARTITION_H
#define NOREPLICATION_PARTITION_H

#include "streamit/replication.h"

/* Open a partition, and report its high watermark.
 * @return STI_OK, STI_E_UNSUPPORTED (more than one replica) */
[[nodiscard]] int noreplication_partition_open(const struct sti_replication_open *args,
                                               struct sti_replication_partition **part,
                                               struct sti_err *err);
/* Store durable_ends, and report the high watermark. */
void noreplication_partition_role(struct sti_replication_partition *part,
                                  const struct sti_replication_role *role);
/* Report the high watermark for these ends of the log. */
void noreplication_partition_progress(struct sti_replication_partition *part, uint32_t generation,
                                      int64_t written_end, int64_t synced_end);
/* Free a partition. */
void noreplication_partition_close(struct sti_replication_partition *part);

#endif /* NOREPLICATION_PARTITION_H */
