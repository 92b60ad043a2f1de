/* wire.h -- the protocol between a follower and its leader: the peer service "replica".
 *
 *     fetch   changed positions -> records and offsets, as soon as there are any
 *     state   changed positions -> the refused positions, at once
 *     part    a range of offsets -> its records, or their checksum
 *
 * A fetch or state request is a head and `count` positions. Its response is a head, `count`
 * results, and then their records in order. The structs are the wire format: little-endian,
 * without padding. A range response is a struct isr_range_response and the records.
 *
 * The leader remembers a follower's positions for one session. After a failed call, the follower
 * starts a session with a higher number, and sends all positions again. The first position in a
 * session or leader epoch, or after a truncation, has the flag ISR_VALIDATE. It counts only after
 * the leader has checked that both logs agree up to that offset.
 *
 * A position with a request_id requests the records from its offset on. Its result repeats the id.
 * A result with id 0 only reports the high watermark and the log start.
 *
 * Every leader has the channels 0 and 1. It refuses a higher one that it lacks with
 * STI_E_INVALID_ARGUMENT, and the follower moves those partitions to a lower channel.
 *
 * A state request without positions is a heartbeat: the response to a fetch is still arriving.
 *
 * A request with the version ISR_WIRE_STARTS ends with the follower's log start for each position,
 * as int64_t. A follower sends its positions with that version. Heartbeats, range requests and all
 * responses have ISR_WIRE_VERSION.
 *
 * A batch that does not fit into a response is sent in pieces, one for each request of its offset.
 * A piece's result has the status STI_E_MESSAGE_TOO_LARGE. A validation starts again with the
 * first piece.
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

enum { ISR_WIRE_VERSION = 1, ISR_WIRE_STARTS = 2 };
enum { ISR_PARTITIONS_MAX = 1024 }; /* in one message */

#define ISR_VALIDATE      0x1u
#define ISR_CAN_SERVE     0x2u /* the follower's plugin has the slot `serve_until` */
#define ISR_HAS_CONSUMERS 0x4u /* a new high watermark must not wait for the next records */

struct isr_head {
    uint16_t version, channel; /* channel: see enum isr_channel */
    uint32_t count;
    uint64_t session;
    uint64_t incarnation; /* the follower's process; 0 in a response */
};

struct isr_position {
    uint8_t topic_id[16];
    int32_t partition;
    int32_t leader_epoch;
    int32_t last_epoch;  /* the epoch of the record before written_end; -1: none */
    uint32_t request_id; /* 0: no records are requested */
    int64_t written_end, synced_end;
    uint32_t flags;          /* see above; a leader ignores unknown ones */
    int32_t partition_epoch; /* the partition epoch of the follower's role */
};

struct isr_fetch_result {
    uint8_t topic_id[16];
    int32_t partition;
    int32_t leader_epoch;
    uint32_t request_id;
    int32_t status; /* STI_OK, or the error of the position or of the read */
    union {
        int64_t diverging_offset; /* -1, or where the logs diverge (struct sti_replica_read) */
        int64_t piece_position;   /* a piece: the bytes of the batch before it */
    };
    int64_t high_watermark, log_start;
    union {
        int32_t diverging_epoch;
        uint32_t batch_bytes; /* a piece: the length of the whole batch */
    };
    uint32_t bytes; /* the length of its records */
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
_Static_assert(sizeof(struct isr_fetch_result) == 64, "the format");
_Static_assert(sizeof(struct isr_range_request) == 48, "the format");
_Static_assert(sizeof(struct isr_range_response) == 16, "the format");

#endif /* REPLICATION_ISR_WIRE_H */
