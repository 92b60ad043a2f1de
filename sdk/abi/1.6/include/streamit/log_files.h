/* streamit/log_files.h -- the files of a partition: walk a log, decode an index entry, read the
 * small text files. Implemented by libstreamit-batch.
 *
 * A partition is a folder of segments in the layout that Kafka documents. FORMAT.md describes
 * every byte. The storage engine and `streamit dump` both use this definition.
 *
 *     <20 digits>.log          record batches, back to back, nothing else
 *     <20 digits>.index        0  4  last offset of a batch, relative to the segment's base offset
 *                              4  4  position of that batch in the .log
 *     <20 digits>.timeindex    0  8  largest batch timestamp so far, ms
 *                              8  4  last offset of the batch that has it, relative
 *     partition.metadata, recovery-point, log-start-offset, leader-epoch-checkpoint
 *                              lines of text, see below
 *
 * All integers are big-endian.
 *
 * The caller does all I/O. A walk gets its bytes through a callback, so an engine can choose how to
 * read (for example, only what is cached). The texts are parsed from and formatted into memory.
 * Nothing here takes a lock, allocates, opens or writes a file; an object belongs to one thread at
 * a time.
 *
 * Bad batches. sti_log_walk_prove reports why a batch is invalid, and sti_log_walk_find whether a
 * valid batch follows it. If one follows, the log is corrupted. If none follows, the rest is an
 * incomplete tail, unless it is known to have been synced (recovery point, clean shutdown). The
 * caller makes this decision.
 *
 * Caveats. The checksum does not cover bytes 0-15 of a batch, so compare base offset, length and
 * epoch with the neighbouring batches. Records may contain bytes that look like a batch, so start a
 * walk at a known batch boundary.
 */
#ifndef STREAMIT_LOG_FILES_H
#define STREAMIT_LOG_FILES_H

#include "streamit/record_batch.h"

#include "streamit/nodiscard.h"

#ifdef __cplusplus
extern "C" {
#endif

/* ---- names */

#define STI_LOG_NAME_LEN 48u         /* bytes for the name of a segment's file, with the zero */
#define STI_LOG_POS_MAX  0x7fffffffu /* positions and relative offsets are int32 in Kafka */

#define STI_FILE_META      "partition.metadata"
#define STI_FILE_RECOVERY  "recovery-point"
#define STI_FILE_LOG_START "log-start-offset"
#define STI_FILE_EPOCHS    "leader-epoch-checkpoint"
#define STI_FILE_DAMAGE    "damage"
#define STI_FILE_SPARE     "next_segment" /* with ".log.tmp", ".index.tmp" or ".timeindex.tmp" */

enum sti_log_file {
    STI_LOG_FILE_OTHER = 0, /* a foreign file, or a blob of the broker */
    STI_LOG_FILE_LOG,
    STI_LOG_FILE_INDEX,
    STI_LOG_FILE_TIME_INDEX,
    STI_LOG_FILE_SWAP, /* .log.swap: the result of a truncation, before its rename */
    STI_LOG_FILE_META,
    STI_LOG_FILE_RECOVERY,
    STI_LOG_FILE_LOG_START,
    STI_LOG_FILE_EPOCHS,
    STI_LOG_FILE_TEMPORARY, /* <small file>.tmp: written, not yet renamed */
    STI_LOG_FILE_DAMAGE
};

/* Write the name "<20 digits><suffix>". base_offset >= 0; the suffix has at most 27 characters. */
STI_API void sti_log_name(char out[STI_LOG_NAME_LEN], int64_t base_offset, const char *suffix);
/* True if `name` is a valid base offset of 20 digits, followed by exactly `suffix`. */
STI_API bool sti_log_name_parse(const char *name, const char *suffix, int64_t *base_offset);
/* Classify a file of a partition's folder by its name.
 * @param base_offset  out: that of a segment's file; else 0
 * @return enum sti_log_file */
STI_API int sti_log_file_kind(const char *name, int64_t *base_offset);

/* ---- walking a log */

/* Read up to `len` bytes at `pos`; *got is less only at the end of the file.
 * @return 0 or an errno; EAGAIN: the read would block */
typedef int sti_log_read_fn(void *ctx, void *buf, size_t len, uint64_t pos, size_t *got);

/* A walk through the batches of a log. After init only the library uses its fields. Frozen. */
struct sti_log_walk {
    sti_log_read_fn *read;
    void *ctx;
    uint8_t *buf; /* the caller's, valid as long as the walk is used */
    size_t buf_capacity;
    uint64_t limit; /* length of the log; later bytes are ignored */
    uint64_t buf_pos;
    size_t buf_len;
};

/* Initialize a walk.
 * @param buf  the read buffer, at least STI_BATCH_HEADER_LEN bytes. A small one suits headers; use
 * 64 KiB or more to verify batches. */
STI_API void sti_log_walk_init(struct sti_log_walk *walk, sti_log_read_fn *read, void *ctx,
                               void *buf, size_t capacity, uint64_t limit);
/* Read `len` bytes at `pos`, at most the buffer's capacity. *out is valid until the next call.
 * @return STI_OK; STI_E_WOULD_BLOCK; STI_E_IO; STI_E_DATA_LOSS (the bytes extend beyond the file or
 * the limit) */
STI_NODISCARD STI_API int sti_log_walk_bytes(struct sti_log_walk *walk, uint64_t pos, size_t len,
                                             const uint8_t **out, struct sti_err *err);
/* Decode the header at `pos`, where a batch begins; the next one begins total_len further on.
 * @return STI_OK; STI_E_END at the limit; STI_E_DATA_LOSS (no batch there, or one that passes the
 * limit: the message says the position and why); STI_E_WOULD_BLOCK; STI_E_IO */
STI_NODISCARD STI_API int sti_log_walk_header(struct sti_log_walk *walk, uint64_t pos,
                                              struct sti_batch_header *out, struct sti_err *err);
/* Like sti_log_walk_header, but also verify the checksum. @return as sti_log_walk_header */
STI_NODISCARD STI_API int sti_log_walk_prove(struct sti_log_walk *walk, uint64_t pos,
                                             struct sti_batch_header *out, struct sti_err *err);
/* Find the first valid batch at or after `pos` that can follow offset `floor`. Its base offset must
 * be at least `floor`, and plausible for the size of the log. Corrupted lengths cannot make the
 * search slow: each position costs at most two kilobytes of work.
 * @return STI_OK with *found and *out; STI_E_NOT_FOUND; STI_E_WOULD_BLOCK; STI_E_IO */
STI_NODISCARD STI_API int sti_log_walk_find(struct sti_log_walk *walk, uint64_t pos, int64_t floor,
                                            uint64_t *found, struct sti_batch_header *out,
                                            struct sti_err *err);

#define STI_LOG_PADDING     0xfdu   /* fills the end of an active segment; begins no batch */
#define STI_LOG_PADDING_MAX 262144u /* bytes */
/* Find the padding at the end of the file. A few such bytes are padding only if they begin at
 * `pos`; otherwise they can be the end of a batch.
 * @param pos  the end of the last valid batch; at most the limit of the walk
 * @return its position, at least `pos`; the limit if there is none, or after a read error */
STI_API uint64_t sti_log_walk_padding(struct sti_log_walk *walk, uint64_t pos);

/* ---- index entries */

#define STI_INDEX_ENTRY_LEN 8u
#define STI_TIME_ENTRY_LEN  12u

/* An entry of .index. Frozen. */
struct sti_index_entry {
    uint32_t rel_offset; /* last offset of the batch, minus the segment's base offset */
    uint32_t pos;        /* where the batch begins */
};

/* An entry of .timeindex. Frozen. */
struct sti_time_entry {
    int64_t timestamp;
    uint32_t rel_offset; /* last offset of the batch that has it */
    uint32_t reserved;
};

/* Encode an entry of the offset index. */
STI_API void sti_index_entry_put(uint8_t out[STI_INDEX_ENTRY_LEN], uint32_t rel_offset,
                                 uint32_t pos);
/* Decode an entry of the offset index. */
STI_API struct sti_index_entry sti_index_entry_get(const uint8_t in[STI_INDEX_ENTRY_LEN]);
/* Encode an entry of the time index. */
STI_API void sti_time_entry_put(uint8_t out[STI_TIME_ENTRY_LEN], int64_t timestamp,
                                uint32_t rel_offset);
/* Decode an entry of the time index. */
STI_API struct sti_time_entry sti_time_entry_get(const uint8_t in[STI_TIME_ENTRY_LEN]);

/* ---- the small text files
 *
 * The format functions write at most `size` bytes, including a terminating zero. They return the
 * length of the text, or STI_E_INVALID_ARGUMENT if it does not fit.
 *
 * The parse functions take `len` bytes that are followed by a zero. They return STI_OK,
 * STI_E_UNSUPPORTED (a newer version) or STI_E_DATA_LOSS. After an error the output is unchanged,
 * and *pos, which may be NULL, is the position of the fault. */

/* The size limit of all these files, except the lists of segments and of epochs. */
#define STI_SMALL_FILE_MAX    4096u
#define STI_RECOVERY_FILE_MAX (1u << 30)

/* partition.metadata:  version: 0
 *                      topic_id: <32 lower case hexadecimal digits> */
STI_API int sti_meta_format(char *out, size_t size, const uint8_t topic_id[16]);
/* Parse the file partition.metadata. */
STI_NODISCARD STI_API int sti_meta_parse(const char *text, size_t len, uint8_t topic_id[16],
                                         size_t *pos, struct sti_err *err);

/* recovery-point:  1
 *                  <recovery point> <boot id, or ->
 *                  clean                              or: dirty
 *                  log <log start> <topic id, 32 hexadecimal digits> <partition>   or nothing
 *                  segment <base offset> <end offset> <size> <newest timestamp> <last epoch>
 *                          <first CRC> <last position> <last CRC>    one line a segment, ascending
 *                  <CRC-32C of the lines above, 8 hexadecimal digits>
 *
 * The file lists what is known to be on disk: every segment that was closed and synced, and after a
 * clean shutdown also the active one. Frozen. */
struct sti_recovery_point {
    int64_t recovery_point; /* everything below it was synced */
    int64_t log_start;      /* first offset that can be read */
    uint32_t segment_count; /* lines that follow */
    int32_t partition;
    uint8_t topic_id[16];
    char boot_id[37]; /* of the machine at the last write; "-": unknown */
    bool clean;       /* closed cleanly: every segment is listed */
    bool has_log;     /* log start, topic id and partition are given */
};

/* A segment at the time of its sync. An empty segment has size 0. Frozen. */
struct sti_log_segment {
    int64_t base_offset, end_offset; /* end: exclusive */
    int64_t max_timestamp;           /* largest of its batches, ms; -1: none */
    uint32_t size;                   /* bytes of the .log */
    int32_t last_epoch;              /* leader epoch of the last batch up to its end, -1: none */
    uint32_t first_crc;              /* of the first batch, as in its header */
    uint32_t last_pos, last_crc;     /* of the last batch */
    uint32_t reserved;
};
#define STI_RECOVERY_HEAD_MAX    256u /* bytes of the text without segments */
#define STI_RECOVERY_SEGMENT_MAX 160u /* most bytes of each segment's line */
/* Format the file recovery-point. @param segments  an array of point->segment_count entries */
STI_API int sti_recovery_point_format(char *out, size_t size,
                                      const struct sti_recovery_point *point,
                                      const struct sti_log_segment *segments);
/* Parse the file recovery-point.
 * @param segments  out, may be NULL: the position of the first segment line, for
 * sti_recovery_segment_next */
STI_NODISCARD STI_API int sti_recovery_point_parse(const char *text, size_t len,
                                                   struct sti_recovery_point *out, size_t *segments,
                                                   size_t *pos, struct sti_err *err);
/* Get the next segment of a parsed text, and advance *at. @return false after the last one */
STI_API bool sti_recovery_segment_next(const char *text, size_t *at, struct sti_log_segment *out);

/* log-start-offset:  0
 *                                   <offset> */
STI_API int sti_offset_format(char *out, size_t size, int64_t offset);
/* Parse the file log-start-offset. */
STI_NODISCARD STI_API int sti_offset_parse(const char *text, size_t len, int64_t *offset,
                                           size_t *pos, struct sti_err *err);

/* leader-epoch-checkpoint:  0
 *                           <count of lines that follow>
 *                           <epoch> <first offset>      one a line, both ascending
 *
 * The struct is one line. Frozen. */
struct sti_epoch_entry {
    int32_t epoch;
    uint32_t reserved;
    int64_t start_offset;
};
/* Format the file leader-epoch-checkpoint. */
STI_API int sti_epochs_format(char *out, size_t size, const struct sti_epoch_entry *entries,
                              uint32_t count);
/* Parse the next line of leader-epoch-checkpoint, and advance *at, which starts at 0. The caller
 * checks that epochs and offsets ascend.
 * @return STI_OK; STI_E_END after the last line; STI_E_UNSUPPORTED; STI_E_DATA_LOSS, with *at at
 * the fault */
STI_NODISCARD STI_API int sti_epochs_next(const char *text, size_t len, size_t *at,
                                          struct sti_epoch_entry *out, struct sti_err *err);

/* damage:  0
 *          <segment> <from position> <to position> <from offset> <to offset> <CRC-32C>   one a line
 *          <CRC-32C of the lines above, 8 hexadecimal digits>
 *
 * Ranges that were found bad after they had been synced; ends are exclusive. */
#define STI_DAMAGE_RANGES_MAX 256u
#define STI_DAMAGE_FILE_MAX   (32u + 96u * STI_DAMAGE_RANGES_MAX)
/* A damaged range of a log. Frozen. */
struct sti_damage_range {
    int64_t base_offset; /* of the segment */
    int64_t from_offset, to_offset;
    uint32_t from_pos, to_pos;
    uint32_t crc; /* of the bytes as they were found; 0: they could not be read */
    uint32_t reserved;
};
/* Append the line of one range to the text, and advance *len, which starts at 0. A NULL range
 * appends the checksum line. STI_DAMAGE_FILE_MAX bytes are always enough.
 * @return STI_OK; STI_E_INVALID_ARGUMENT (the line does not fit) */
STI_NODISCARD STI_API int sti_damage_put(char *out, size_t size, size_t *len,
                                         const struct sti_damage_range *range);
/* Parse the next range. Use and errors are those of sti_epochs_next. */
STI_NODISCARD STI_API int sti_damage_next(const char *text, size_t len, size_t *at,
                                          struct sti_damage_range *out, struct sti_err *err);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_LOG_FILES_H */
