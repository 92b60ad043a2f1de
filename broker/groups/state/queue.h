/* queue.h -- the stored state of a queue group in one partition, and its encoding.
 *
 * The encoding is tagged field 102 of the offset record, and is also sent between nodes. In memory,
 * it takes the place of the offset's metadata, so it is copied and charged like that. An offset
 * without it is a start or a reset: all before it is finished, and no leader may write.
 *
 *     int64 version, and then unsigned varints:
 *     leader epoch, sequence, end, last_epoch + 1, dead, number of ranges
 *     for each range: offsets skipped before it, last - first, delivery_count * 4 + fate
 *     only with a shelf: its id
 *
 * A range usually takes 3 bytes and at most 21, so a state has at most 2.1 MB.
 *
 * The *shelf* has most of the failed ranges, so that an ordinary write need not repeat them. It has
 * the encoding of a state, whose sequence is its id, and a record of its own. A write that replaces
 * it has it after the state, both between nodes and in its commit.
 */
#ifndef STREAMIT_BROKER_GROUPS_STATE_QUEUE_H
#define STREAMIT_BROKER_GROUPS_STATE_QUEUE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct buffer;
struct group_partition;
struct sti_group_row;

/* The limit on the unfinished and the failed records of a partition together. */
enum { GROUP_QUEUE_RANGES_MAX = 100000 };

/* What must happen to an unfinished record. The numbers are stored. */
enum group_queue_fate {
    GROUP_QUEUE_DELIVER = 0,
    GROUP_QUEUE_REJECTED = 1,  /* it needs a dead letter, because a worker has rejected it */
    GROUP_QUEUE_EXHAUSTED = 2, /* it needs a dead letter, because its deliveries are used up */
    /* Likewise, but the group had no dead-letter topic. It waits for an operator, and counts as
     * finished in offsets and lags. */
    GROUP_QUEUE_FAILED = 3
};

/* The unfinished offsets from `first` to `last`, inclusive. */
struct group_queue_range {
    int64_t first, last;
    uint16_t delivery_count; /* of the deliveries that have ended */
    uint8_t fate;            /* enum group_queue_fate */
};

/* All offsets below `end` are finished, except those of `ranges` and of the shelf. */
struct group_queue_state {
    int64_t end;
    int32_t last_epoch; /* the leader epoch of the record before `end`; -1: not known */
    uint32_t range_count;
    const struct group_queue_range *ranges; /* ascending, without overlap */
    int64_t dead;      /* the records that have ended as dead letters, or were dropped instead */
    uint64_t shelf_id; /* the sequence of the write that has the shelf; 0: there is none */
    /* The failed ranges of the shelf. Only that write needs them, and no decoding sets them. */
    uint32_t shelf_count;
    const struct group_queue_range *shelf;
};

/* The encoding of a shelf at the coordinator. */
struct group_queue_shelf {
    uint32_t len;
    bool unsure; /* a commit has failed, so the log may have another shelf, or none */
    uint8_t data[] __attribute__((counted_by(len)));
};

/* A state, and who has written it: see struct group_queue_store. */
struct group_queue_record {
    uint64_t version; /* 0: no leader has loaded the state */
    uint64_t sequence;
    int32_t leader_epoch;
    struct group_queue_state state;
    int64_t offset;   /* a result of decoding: the first unfinished offset, or else state.end */
    size_t shelf_len; /* likewise: the bytes of the shelf that follows the state, or 0 */
};

/* The records of a partition from some offset on. */
struct group_queue_counts {
    int64_t end, dead; /* as in the state */
    int64_t unfinished, dead_waiting, failed;
};

/* Append the encoding of a record. It is not validated. */
void group_queue_encode(struct buffer *out, const struct group_queue_record *record);
/* Validate and decode an encoding.
 * @param ranges  out: the memory of state.ranges, which the caller frees, also after an error. With
 * NULL, the ranges are only validated. @return STI_OK, STI_E_CORRUPT_BATCH, STI_E_NO_MEMORY */
[[nodiscard]] int group_queue_decode(const void *data, size_t len, struct group_queue_record *out,
                                     struct group_queue_range **ranges);
/* Get the record of a partition. `ranges` and the result are as above, but `ranges` is required.
 * The ranges include those of the shelf, so the record has none. */
int group_queue_get(const struct group_partition *p, struct group_queue_record *out,
                    struct group_queue_range **ranges);
/* Get only the version, sequence and leader epoch of a partition. They are 0 without a state. */
struct group_queue_record group_queue_header(const struct group_partition *p);
/* True if the bytes are the valid state for this offset. */
bool group_queue_is_valid(const void *data, size_t len, int64_t offset);
/* True if a partition has the shelf that a record names. */
bool group_queue_has_shelf(const struct group_partition *p,
                           const struct group_queue_record *record);
/* Replace the shelf of a partition by a copy of the bytes, or remove it if there are none. */
void group_queue_set_shelf(struct group_partition *p, const void *data, size_t len);
/* Decode the state in an entry of a commit, without its ranges. All is 0 if it has none. */
struct group_queue_record group_queue_record_of(const struct sti_group_row *entry);
/* Like group_set_offset, for a queue group. */
void group_queue_set(struct group_partition *p, const struct sti_group_row *entry, int64_t at);
/* Count the unfinished records of a partition at or after the offset `from`. */
struct group_queue_counts group_queue_count(const struct group_partition *p, int64_t from);

#endif /* STREAMIT_BROKER_GROUPS_STATE_QUEUE_H */
