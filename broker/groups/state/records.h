/* records.h -- the records of the topic __consumer_offsets, in Kafka's layout.
 *
 * All integers are big-endian; str is a length of 16 bits and the bytes.
 *
 *     offset   key    int16 1, str group, str topic, int32 partition
 *              value  int16 4, int64 offset, int32 leader epoch, compact string metadata,
 *                     int64 commit time (ms), tagged fields 0: topic id, 100: owner of the topic,
 *                     101: owner of the metadata or of a commit in a transaction, if that is
 *                     another one, 102: the state of a queue group (queue.h), 103: int32 commit
 *                     epoch (../lost_offsets.c)
 *     shelf    key    int16 1003, and the rest as in the key of the offset
 *              value  as that of the offset, but field 102 is the shelf (queue.h). It counts only
 *                     if the last record of the offset names it
 *     group    key    int16 2, str group
 *              value  int16 3, str "streamit", int32 epoch, null, null, int64 time (ms), members,
 *                     int32 count, past subscriptions (Kafka's tools stop before them),
 *                     str owner, int8 split; for a queue group also int8 1 (empty) or 2 (has
 *                     workers)
 *     member          str id, str instance id or null, str client id, str host,
 *                     int32 rebalance timeout, int32 session timeout, subscription, assignment
 *
 * A group is written *split*: its record has no members and no past subscriptions.
 * These have their own records, and only those that have changed are written:
 *
 *     member   key    int16 1000, str group, str instance id, str id ("" for a static member)
 *              value  int16 0, str id, str client id, str host, subscription; for a member of
 *                     KIP-848 also int8 paused, int8 assignor, str rack or null, and with
 *                     assignor 3 its str name; for a classic one after these int16 version,
 *                     int8 count, str names of its protocols
 *     assigned key    int16 1001, and the rest as in the key of the member
 *              value  int16 0, int32 rebalance timeout, int32 session timeout, assignment; for a
 *                     member with `dropped` topics also int64 dropped, int32 dropped_epoch; for a
 *                     classic one these two, int32 generation, int32 synced_epoch (-1: it must
 *                     join again)
 *     past     key    int16 1002, str group
 *              value  int16 0, int32 count, past subscriptions
 *
 * One batch holds all records of a change. Compaction keeps the last record of each key, so the
 * reader accepts any state on the way: an assignment takes its partitions from other members, and
 * is ignored if its member is unknown. A member's record is always followed by its assignment.
 *
 * Subscription and assignment are those of Kafka's consumer protocol, version 0, each after a
 * length of 32 bits. User data of the subscription: int64 since_index of group_subscription, str
 * owner. User data of the assignment:
 *
 *     int16 1, int32 epoch of the member,
 *     for each topic: its id, and for each partition int32 assign_epoch, int32 revoke_epoch
 *
 * A classic group has one record, with the key of a group:
 *
 *     classic  value  int16 3, str protocol type, int32 generation, str protocol or null, str
 *                     leader or null, int64 time (ms), members with their bytes as they have sent
 *                     them; after Kafka's fields: int32 epoch, int8 rebalancing, str owner, str
 *                     owner of the assignments, and for each member str owner
 *
 * A queue group has no records of members. Their subscriptions are written as past ones.
 *
 * A commit in a transaction is a transactional batch with only its offsets.
 *
 * A record without a value is a tombstone. The reader accepts offset values of versions 0 to 4,
 * and skips records of other kinds. Those of version 0.1 have no owners, and are not split.
 */
#ifndef STREAMIT_BROKER_GROUPS_STATE_RECORDS_H
#define STREAMIT_BROKER_GROUPS_STATE_RECORDS_H

#include "broker/groups/state/classic.h"
#include "broker/groups/state/topics.h"
#include "lib/base/buffer.h"
#include "lib/base/cursor.h"
#include "streamit/record_batch.h"

/* The stored numbers of assignors are indexes of these names. Any other name is stored as text. */
enum { GROUP_ASSIGNOR_NAMED = 3 };
extern const char *const group_assignor_names[GROUP_ASSIGNOR_NAMED];

/* Read a string with a 16-bit length. */
static inline void get_name(struct cursor *in, char name[GROUP_NAME_MAX + 1])
{
    get_text(in, (int16_t)cursor_get16(in), name, GROUP_NAME_MAX + 1);
}

/* Append the record of a committed offset, or a tombstone if the offset of the entry is -1.
 * @param group  the group of that name, for the owners; may be NULL
 * @param txn  the charge of a commit in a transaction, else NULL
 * @return STI_OK, STI_E_NO_MEMORY, or an error of sti_batch_builder_append */
[[nodiscard]] int group_write_offset(struct sti_batch_builder *builder, const char *name,
                                     const struct consumer_group *group,
                                     const struct sti_group_row *entry,
                                     const struct group_charge *txn, int64_t now_ms,
                                     struct sti_err *err);
/* Append the record of a group that has changed, and those of its parts that are not stored yet.
 * @return as group_write_offset */
[[nodiscard]] int group_write_group(struct sti_batch_builder *builder, struct consumer_group *group,
                                    int64_t now_ms, struct sti_err *err);
/* Append the tombstones of a group without members. @return as group_write_offset */
[[nodiscard]] int group_write_tombstone(struct sti_batch_builder *builder,
                                        const struct consumer_group *group, int64_t now_ms,
                                        struct sti_err *err);
/* Apply a record to the table. Groups, topics and partitions are created as needed.
 * Those that earlier records have emptied may be freed.
 * @return STI_OK; STI_E_UNSUPPORTED (unknown kind or version; nothing changes); STI_E_CORRUPT_BATCH
 * (an offset keeps its value, a group loses its members); STI_E_NO_MEMORY */
[[nodiscard]] int group_read_record(struct group_table *table, const struct sti_record *record,
                                    struct sti_err *err);
/* End a load. Until then, a topic can have partitions beyond its `count`.
 * @return STI_OK, STI_E_NO_MEMORY */
[[nodiscard]] int group_read_end(struct group_table *table, struct sti_err *err);

/* The record of an offset in a transaction. The pointers are borrowed from the table or the
 * record. */
struct group_txn_offset {
    struct consumer_group *group;   /* NULL: it deletes an offset that does not exist */
    char owner[GROUP_NAME_MAX + 1]; /* of the commit; "" for a tombstone, which names none */
    struct sti_group_row entry;
};
/* Decode such a record, and create its partition. The offset of the partition stays.
 * @return as group_read_record */
[[nodiscard]] int group_read_txn_offset(struct group_table *table, const struct sti_record *record,
                                        struct group_txn_offset *out, struct sti_err *err);

#endif /* STREAMIT_BROKER_GROUPS_STATE_RECORDS_H */
