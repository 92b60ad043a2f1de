/* wire.h -- what a follower and its leader send each other: calls of the peer service "replica".
 *
 *     fetch   positions that have changed -> records and news, as soon as there are any
 *     state   positions that have changed -> refused ones, at once
 *     part    a range of offsets -> its records, or their checksum
 *
 * A request is a head and as many positions as it says. An answer is a head, as many rows as it
 * says, and behind them the records of the rows, in their order. The structs are the format: all
 * numbers are little-endian, and nothing is padded.
 *
 * Session. What a leader knows of a follower's positions is a session. The follower numbers it, and
 * begins the next one whenever a call has failed; the leader forgets the one before then. A
 * position that the follower has not stated in this session, in this leader epoch, or since its log
 * was truncated, is marked with ISR_VALIDATE: it counts when the leader has found that the logs agree
 * up to there.
 *
 * A part is no matter of positions and sessions. Its answer is a struct isr_range_response, and the
 * records behind it.
 *
 * Asking. A position with a number `ask` asks for the records from there on. The row that answers
 * it repeats that number; the follower then asks again. Rows with `ask` 0 tell of high watermark
 * and log start only.
 */
#ifndef REPLICATION_ISR_WIRE_H
#define REPLICATION_ISR_WIRE_H

#include <stdint.h>

#if __BYTE_ORDER__ != __ORDER_LITTLE_ENDIAN__
#error "the structs of this file are sent as they lie in memory"
#endif

#define ISR_SERVICE "replica"
#define ISR_FETCH   "fetch"
#define ISR_STATE   "state"
#define ISR_RANGE   "part"

enum { ISR_WIRE_VERSION = 1, ISR_ROWS_MAX = 1024 /* of one message */ };

#define ISR_VALIDATE 0x1u

struct isr_head {
    uint16_t version, lane; /* enum isr_lane: each has a session and a connection of its own */
    uint32_t count;
    uint64_t session;
    uint64_t incarnation; /* of the follower's process; 0 in an answer */
};

struct isr_position {
    uint8_t topic_id[16];
    int32_t partition;
    int32_t leader_epoch;
    int32_t last_epoch;  /* of the record before written_end, -1: there is none */
    uint32_t request_id; /* 0: no records wanted */
    int64_t written_end, synced_end;
    uint32_t flags;          /* ISR_VALIDATE */
    int32_t partition_epoch; /* of the role that the follower has */
};

struct isr_row {
    uint8_t topic_id[16];
    int32_t partition;
    int32_t leader_epoch;
    uint32_t request_id;
    int32_t status;           /* STI_OK, or why the position is refused, or cannot be read */
    int64_t diverging_offset; /* -1, or the logs part: see struct sti_replica_read */
    int64_t high_watermark, log_start;
    int32_t diverging_epoch;
    uint32_t bytes; /* of its records */
};

struct isr_range_request {
    uint8_t topic_id[16];
    int32_t partition;
    int32_t leader_epoch;
    int64_t offset, end_offset;
    uint32_t max_bytes;
    uint16_t version, flags; /* STI_PART_* */
};

struct isr_range_response {
    int64_t log_start;
    int32_t status;
    uint32_t digest;
};

_Static_assert(sizeof(struct isr_head) == 24, "the format");
_Static_assert(sizeof(struct isr_position) == 56, "the format");
_Static_assert(sizeof(struct isr_row) == 64, "the format");
_Static_assert(sizeof(struct isr_range_request) == 48, "the format");
_Static_assert(sizeof(struct isr_range_response) == 16, "the format");

#endif /* REPLICATION_ISR_WIRE_H */
