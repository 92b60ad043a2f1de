/* streamit/command_log.h -- the files of the embedded metadata engine: a log of commands, and
 * snapshots. Implemented by libstreamit-batch.
 *
 * `log-<20 digits>` begins with a header and continues with frames, each at a multiple of 512
 * bytes. A frame is what one sync made durable: one command, or several that waited together. The
 * next frame is written only after the one before it was synced, so only the last frame of the last
 * file can ever be unfinished; and no sector that holds a synced frame is written again.
 *
 *   header   0  8  "STIMDLOG"               frame    0  4  length of the frame, without padding
 *            8  4  format version (1)                4  4  count of commands
 *           12  4  header length (512)               8  8  index of the first command
 *           16  8  base: index before the first     16  4  CRC-32C of the payload
 *           24 36  zero                             20  4  CRC-32C of bytes 0-19
 *           60  4  CRC-32C of bytes 0-59            24  4  mark "STIF"
 *           64 ..  zero                             28 ..  payload: { length u32, command } x count
 *                                                   .. 1   end mark 0xA5
 *                                                   .. ..  zeros to the next multiple of 512
 *
 * The mark ends the head of a frame, and the end mark ends the frame. Neither is zero. A write that
 * stopped early, or a sector that was never written, shows as zeros or as the end of the file. This
 * distinguishes an incomplete tail from a complete frame with a flipped bit:
 *
 *   - a bad frame that is followed by a valid frame is corruption;
 *   - a bad frame whose last byte, or any whole sector of it, is zero or missing is a tail (if
 *     the head is invalid, only the head is examined);
 *   - any other bad frame is corruption.
 *
 * `snapshot-<20 digits>` is the whole state after a command. It gets this name only when it is
 * complete, so any fault in it is corruption:
 *
 *    0  8  "STIMDSNP"                       24  8  payload length; the file ends with it
 *    8  4  format version (1)               32  4  CRC-32C of the payload
 *   12  4  header length (64)               36 24  zero
 *   16  8  index of the last command in it  60  4  CRC-32C of bytes 0-59
 *                                           64 ..  payload
 *
 * All integers are big-endian. Nothing here does I/O, allocates or keeps state.
 */
#ifndef STREAMIT_COMMAND_LOG_H
#define STREAMIT_COMMAND_LOG_H

#include "streamit/record_batch.h"

#include "streamit/nodiscard.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_COMMAND_SECTOR            512u
#define STI_COMMAND_LOG_HEADER_LEN    STI_COMMAND_SECTOR
#define STI_COMMAND_FRAME_HEAD_LEN    28u
#define STI_COMMAND_FRAME_OVERHEAD    29u /* head and end mark */
#define STI_COMMAND_OVERHEAD          4u  /* the length in front of each command */
#define STI_COMMAND_FRAME_LEN_MAX     (4u * 1024u * 1024u)
#define STI_COMMAND_COUNT_MAX         256u
#define STI_COMMAND_SNAPSHOT_HEAD_LEN 64u
#define STI_COMMAND_VERSION           1u

/* A decoded frame. Frozen. */
struct sti_command_frame {
    uint32_t len, count, payload_crc, reserved;
    uint64_t first; /* index of its first command */
};

enum sti_command_frame_state {
    STI_FRAME_SOUND = 0,
    STI_FRAME_NONE = 1, /* zeros, or the end of the file */
    STI_FRAME_TAIL = 2, /* a part of it was never written */
    STI_FRAME_BAD = 3   /* it was written completely, and is corrupted */
};

/* A decoded snapshot. Frozen. */
struct sti_command_snapshot {
    uint64_t index, payload_len;
    uint32_t payload_crc, reserved;
};

/* Write the header of a log file whose first command has the index base + 1. */
STI_API void sti_command_log_header_put(uint8_t out[STI_COMMAND_LOG_HEADER_LEN], uint64_t base);
/* Decode the header of a log file.
 * @param pos  out, after an error: the position of the fault
 * @return STI_OK, STI_E_DATA_LOSS, STI_E_UNSUPPORTED (format version). The message does not name
 * the file or the position. */
STI_NODISCARD STI_API int sti_command_log_header_get(const uint8_t *data, size_t len,
                                                     uint64_t *base, size_t *pos,
                                                     struct sti_err *err);

/* Write the head and the end mark around a payload that is at out + STI_COMMAND_FRAME_HEAD_LEN.
 * `len` is the length of the frame. The padding after it is not touched. */
STI_API void sti_command_frame_seal(uint8_t *out, uint32_t len, uint32_t count, uint64_t first);
/* Check and decode the head of a frame. `got` bytes of its first sector are available.
 * @return enum sti_command_frame_state; with STI_FRAME_SOUND the length in *out is reliable */
STI_API int sti_command_frame_head(const uint8_t *data, size_t got, struct sti_command_frame *out);
/* Check a whole frame whose head is valid. `got` bytes of it are available.
 * @return enum sti_command_frame_state, never STI_FRAME_NONE */
STI_API int sti_command_frame_judge(const uint8_t *data, size_t got,
                                    const struct sti_command_frame *frame);
/* Get the next command of a valid frame. Begin with *taken = 0 and *at = 0.
 * @return STI_OK with the bytes borrowed; STI_E_END after the last; STI_E_DATA_LOSS (a command
 * exceeds its frame, or bytes are left over) */
STI_NODISCARD STI_API int sti_command_next(const uint8_t *data,
                                           const struct sti_command_frame *frame, uint32_t *taken,
                                           size_t *at, const uint8_t **command, size_t *len);

/* Write the head of a snapshot. */
STI_API void sti_command_snapshot_put(uint8_t out[STI_COMMAND_SNAPSHOT_HEAD_LEN],
                                      const struct sti_command_snapshot *snapshot);
/* Decode the head of a snapshot. @return as sti_command_log_header_get */
STI_NODISCARD STI_API int sti_command_snapshot_get(const uint8_t *data, size_t len,
                                                   struct sti_command_snapshot *out, size_t *pos,
                                                   struct sti_err *err);

/* Classify a file by its name, and get its index. A note is a snapshot with index 0.
 * @return 'l' for a log, 's' for a snapshot, 0 for neither */
STI_API int sti_command_file_kind(const char *name, uint64_t *index);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_COMMAND_LOG_H */
