/* records.h -- the records of the topic __consumer_offsets, in Kafka's layout.
 *
 * All integers are big-endian; str is a length of 16 bits and the bytes.
 *
 *     offset   key    int16 1, str group, str topic, int32 partition
 *              value  int16 4, int64 offset, int32 leader epoch, compact string metadata,
 *                     int64 commit time (ms), tagged field 0: topic id
 *     group    key    int16 2, str group
 *              value  int16 3, str "streamit", int32 epoch, null, null, int64 time (ms), members,
 *                     int32 count, past subscriptions (Kafka's tools stop before them)
 *     member          str id, str instance id or null, str client id, str host,
 *                     int32 rebalance timeout, int32 session timeout, subscription, assignment
 *
 * Subscription and assignment are those of Kafka's consumer protocol, version 0, each after a
 * length of 32 bits. User data of the subscription: int64 since_index of grp_subscription.
 * User data of the assignment:
 *
 *     int16 1, int32 epoch of the member,
 *     for each topic: its id, and for each partition int32 assign_epoch, int32 revoke_epoch
 *
 * A record without a value is a tombstone. The reader accepts offset values of versions 0 to 4,
 * and skips records of other kinds or protocols.
 */
#ifndef STREAMIT_BROKER_GROUPS_RECORDS_H
#define STREAMIT_BROKER_GROUPS_RECORDS_H

#include "broker/groups/group.h"
#include "streamit/record_batch.h"

/* Append the record of a committed offset, or a tombstone if the offset of the row is -1.
 * @return STI_OK, STI_E_NO_MEMORY, or an error of sti_batch_builder_append */
int grp_write_offset(struct sti_batch_builder *builder, const char *group,
                     const struct sti_group_row *row, int64_t now_ms, struct sti_err *err);
/* Append the record of a group and its members. @return as grp_write_offset */
int grp_write_group(struct sti_batch_builder *builder, const struct grp_group *group,
                    int64_t now_ms, struct sti_err *err);
/* Append the tombstone of a group. @return as grp_write_offset */
int grp_write_tombstone(struct sti_batch_builder *builder, const char *group, int64_t now_ms,
                        struct sti_err *err);
/* Apply a record to the table. Groups, topics and partitions are created as needed.
 * @return STI_OK; STI_E_UNSUPPORTED (unknown kind or version; nothing changes); STI_E_CORRUPT_BATCH
 * (an offset keeps its value, a group loses its members); STI_E_NO_MEMORY */
int grp_read_record(struct grp_table *table, const struct sti_record *record, struct sti_err *err);

#endif /* STREAMIT_BROKER_GROUPS_RECORDS_H */
