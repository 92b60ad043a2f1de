/* streamit/record_batch.h -- Kafka record batches v2: check, read, build. Implemented by
 * libstreamit-batch.
 *
 * Records have the same encoding on the network, on disk and on all replicas; a broker never
 * encodes them again. Source of the format: the Kafka protocol documentation, "Record Batch" and
 * "Record" (magic 2). All integers are big-endian.
 *
 *      0  8  base offset            } outside the checksum: written by the broker on append,
 *      8  4  batch length           } "patched" without touching the payload
 *     12  4  partition leader epoch }
 *     16  1  magic (2)
 *     17  4  CRC-32C of bytes 21..end
 *     21  2  attributes: 0-2 codec, 3 timestamp type, 4 transactional, 5 control, 6 delete horizon
 *     23  4  last offset delta
 *     27  8  base timestamp (ms)
 *     35  8  max timestamp (ms)
 *     43  8  producer id (-1: none)
 *     51  2  producer epoch
 *     53  4  base sequence
 *     57  4  record count
 *     61  .. records, compressed as one block when the codec is not 0
 *
 * A record, all numbers zigzag varints except the one byte of attributes:
 *
 *     length (of what follows), attributes (0), timestamp delta, offset delta,
 *     key length (-1: null), key, value length (-1: null), value, header count,
 *     and for each header: name length, name, value length (-1: null), value
 *
 * Uses. The broker checks what producers send (sti_batch_check) and patches (sti_batch_patch);
 * storage walks headers (sti_batch_header_decode); clients build (sti_batch_builder_*) and read
 * (sti_batch_iter_*). Nothing here keeps state between calls, takes a lock or does I/O; objects may
 * be used by one thread at a time.
 *
 * Caveats. Bytes 0-15 are outside the checksum: a checked batch may still carry a wrong base
 * offset, length or epoch. Code that reads batches from disk compares these with the neighbouring
 * batches. Iterating an unchecked batch is safe (every length is bounded) but may give nonsense.
 */
#ifndef STREAMIT_RECORD_BATCH_H
#define STREAMIT_RECORD_BATCH_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "streamit/nodiscard.h"
#include "streamit/slice.h"
#include "streamit/status.h"

#ifdef __cplusplus
extern "C" {
#endif

/* Functions of libstreamit-batch, which exports nothing else. */
#if defined(__GNUC__)
#define STI_API __attribute__((visibility("default")))
#else
#define STI_API
#endif

#define STI_BATCH_HEADER_LEN 61u /* bytes before the first record                            */
#define STI_BATCH_PREFIX_LEN 12u /* base offset and batch length: not counted by batch length */
#define STI_BATCH_PATCH_LEN  16u /* bytes that a broker writes, outside the checksum          */
#define STI_BATCH_MAGIC      2

/* The most bytes that the records of a batch may have when they are decompressed. A node refuses a
 * larger batch, so that a consumer with this inflated_max can read everything that is stored. */
#define STI_BATCH_INFLATED_MAX ((size_t)128 << 20)

enum sti_codec {
    STI_CODEC_NONE = 0,
    STI_CODEC_GZIP = 1,
    STI_CODEC_SNAPPY = 2,
    STI_CODEC_LZ4 = 3,
    STI_CODEC_ZSTD = 4
};

#define STI_BATCH_CODEC_MASK      0x07u
#define STI_BATCH_LOG_APPEND_TIME 0x08u
#define STI_BATCH_TRANSACTIONAL   0x10u
#define STI_BATCH_CONTROL         0x20u
#define STI_BATCH_DELETE_HORIZON  0x40u

/* A decoded header. `total_len` = 12 + batch_length: bytes of the whole batch. Frozen. */
struct sti_batch_header {
    int64_t base_offset;
    int32_t batch_length;
    int32_t leader_epoch;
    int32_t magic;
    uint32_t crc;
    uint32_t attributes;
    int32_t last_offset_delta;
    int64_t base_timestamp;
    int64_t max_timestamp;
    int64_t producer_id;
    int32_t producer_epoch;
    int32_t base_sequence;
    int32_t record_count;
    uint32_t restamp; /* set by sti_batch_check with STI_CHECK_RECORDS; else 0 */
    uint64_t total_len;
};

/* The last offset that the batch covers. */
static inline int64_t sti_batch_last_offset(const struct sti_batch_header *header)
{
    return header->base_offset + header->last_offset_delta;
}

/* CRC-32C (Castagnoli) of `len` bytes, continuing from `crc`; start with 0. */
STI_API uint32_t sti_crc32c(uint32_t crc, const void *data, size_t len);

/* Decode the header at `data`, of which `len` bytes are there. It checks the header alone: magic,
 * batch length >= 49, last offset delta >= 0, record count >= 0, offsets that do not overflow.
 * @return STI_OK; STI_E_WOULD_BLOCK when fewer than 61 bytes are there (*out untouched);
 * STI_E_CORRUPT_BATCH; STI_E_UNSUPPORTED for a magic other than 2 */
STI_NODISCARD STI_API int sti_batch_header_decode(const uint8_t *data, size_t len,
                                                  struct sti_batch_header *out,
                                                  struct sti_err *err);

/* The checks that sti_batch_check can make beyond the header.
 *
 * CRC: the checksum.
 *
 * PRODUCER: the rules for clients. The base offset is 0, and the record count is the last offset
 * delta + 1 > 0. The control bit, the log append time bit, the delete horizon and bits 7-15 of the
 * attributes are not set. The codec is 0-4. Producer id, epoch and sequence are all set, or the id
 * is -1.
 *
 * RECORDS: decompress and decode every record. Lengths and count must be right, with no byte left
 * over. Offset deltas must grow and must not exceed the last offset delta. With PRODUCER, encodings
 * that common consumers cannot read are refused too. A wrong max timestamp is accepted, because
 * some clients send one: `out` then has the largest timestamp of the records, and its `restamp` is
 * 1 (see sti_batch_restamp).
 *
 * KEYS, with RECORDS: each record has a key, as a compacted topic requires.
 *
 * SMALL, with RECORDS: the records decompress to at most STI_BATCH_SMALL_MAX bytes.
 *
 * SPARSE, with PRODUCER: the batch may have fewer records than offsets. One without records is only
 * a header, with codec 0. Since ABI 1.1. */
#define STI_CHECK_CRC      0x1u
#define STI_CHECK_PRODUCER 0x2u
#define STI_CHECK_RECORDS  0x4u
#define STI_CHECK_KEYS     0x8u
#define STI_CHECK_SMALL    0x10u
#define STI_CHECK_SPARSE   0x20u

#define STI_BATCH_SMALL_MAX (16u << 20)

/* Check exactly one batch that lies scattered over `count` slices, and decode its header. Fields
 * may straddle slices anywhere. The slices must be in memory and are borrowed until return. Only
 * STI_CHECK_RECORDS allocates: at most max_len bytes for records that straddle slices, and at most
 * STI_BATCH_INFLATED_MAX to decompress.
 * @param max_len  a larger batch is refused, bytes
 * @param out  filled on success, all zero otherwise
 * @return STI_OK; STI_E_CORRUPT_BATCH (malformed, bytes missing or left over, wrong CRC);
 * STI_E_INVALID_ARGUMENT (a rule of STI_CHECK_PRODUCER, or a slice not in memory);
 * STI_E_MESSAGE_TOO_LARGE; STI_E_UNSUPPORTED (magic, codec); STI_E_NO_MEMORY. The message says
 * which field, expected and found. */
STI_NODISCARD STI_API int sti_batch_check(const struct sti_slice *slices, size_t count,
                                          uint32_t checks, uint64_t max_len,
                                          struct sti_batch_header *out, struct sti_err *err);

/* sti_batch_check that also adds the bytes that it has decompressed to *inflated. If the
 * decompression fails, the number is an upper estimate. */
STI_NODISCARD STI_API int sti_batch_check_counted(const struct sti_slice *slices, size_t count,
                                                  uint32_t checks, uint64_t max_len,
                                                  struct sti_batch_header *out, uint64_t *inflated,
                                                  struct sti_err *err);

/* Write bytes 0-15 of a batch: base offset, batch length (total_len - 12), leader epoch. */
STI_API void sti_batch_patch(uint8_t head[STI_BATCH_PATCH_LEN], int64_t base_offset,
                             uint64_t total_len, int32_t leader_epoch);

/* Write a batch without records. Compaction leaves one in place of batches that it removes
 * completely. So a log has no gaps, and a missing batch always means lost data.
 * @param last_offset  at most base_offset + 2^31 - 1 */
STI_API void sti_batch_gap(uint8_t out[STI_BATCH_HEADER_LEN], int64_t base_offset,
                           int64_t last_offset, int32_t leader_epoch);

/* Set the append time of a batch, as Kafka does for LogAppendTime: attribute bit 3 and the max
 * timestamp. The new checksum is computed from the old one, without reading the records.
 * @param rest       bytes 16-60 of a batch with a valid checksum
 * @param total_len  length of the whole batch, up to 2^31 */
STI_API void sti_batch_stamp(uint8_t rest[STI_BATCH_HEADER_LEN - STI_BATCH_PATCH_LEN],
                             uint64_t total_len, int64_t timestamp_ms);
/* Correct the max timestamp of a batch and its checksum. Parameters as for sti_batch_stamp. */
STI_API void sti_batch_restamp(uint8_t rest[STI_BATCH_HEADER_LEN - STI_BATCH_PATCH_LEN],
                               uint64_t total_len, int64_t max_timestamp_ms);

/* Set the producer id, epoch and base sequence of a finished batch (all -1: none), and correct its
 * checksum. Parameters as for sti_batch_stamp. */
STI_API void sti_batch_number(uint8_t rest[STI_BATCH_HEADER_LEN - STI_BATCH_PATCH_LEN],
                              uint64_t total_len, int64_t producer_id, int32_t epoch,
                              int32_t sequence);

/* ---- transactions */

#define STI_MARKER_LEN 78u /* bytes of a marker: the control batch that ends a transaction */

/* Set or clear the attribute STI_BATCH_TRANSACTIONAL of a finished batch, and correct its checksum.
 * Parameters as for sti_batch_stamp. */
STI_API void sti_batch_set_transactional(uint8_t rest[STI_BATCH_HEADER_LEN - STI_BATCH_PATCH_LEN],
                                         uint64_t total_len, bool transactional);

/* Write a marker in Kafka's layout, with base offset 0. Its base sequence repeats its type (0
 * abort, 1 commit), so that the header alone has the outcome. */
STI_API void sti_batch_marker(uint8_t out[STI_MARKER_LEN], int64_t producer_id, int32_t epoch,
                              bool commit, int32_t coordinator_epoch, int64_t timestamp_ms);

/* An aborted transaction in one partition. Frozen. */
struct sti_aborted {
    int64_t producer_id;
    int64_t first_offset; /* none of its batches in the fetched range begins before this offset */
    int64_t last_offset;  /* of its marker */
};

/* True if a reader of committed records delivers this batch: it is no marker, and belongs to none
 * of the aborted transactions that came with it. With `count` 0, only markers are hidden. */
static inline bool sti_batch_is_visible(const struct sti_batch_header *header,
                                        const struct sti_aborted *aborted, size_t count)
{
    size_t i;

    for (i = 0; (header->attributes & STI_BATCH_TRANSACTIONAL) != 0 && i < count &&
                aborted[i].first_offset <= header->base_offset;
         i++) {
        if (aborted[i].producer_id == header->producer_id &&
            header->base_offset <= aborted[i].last_offset) {
            return false;
        }
    }
    return (header->attributes & STI_BATCH_CONTROL) == 0;
}

/* ---- reading */

/* One record; all pointers are borrowed, from the batch or from the iterator's buffers, until its
 * next init or fini. Frozen. */
struct sti_record {
    int64_t offset;
    int64_t timestamp;      /* ms; the batch's max timestamp when its type is log append */
    const uint8_t *key;     /* NULL: null key */
    const uint8_t *value;   /* NULL: null value */
    const uint8_t *headers; /* encoded headers; see sti_record_header_next */
    uint32_t key_len, value_len, headers_len, header_count;
};

struct sti_batch_inflater; /* decompression state, private to the library */

/* All zero before its first use. Callers read `header` only. Frozen. */
struct sti_batch_iter {
    struct sti_batch_header header;
    const uint8_t *pos, *end; /* the unread records in the current slice */
    uint8_t *inflated;        /* owned; decompressed records, or NULL */
    size_t inflated_capacity;
    struct sti_batch_inflater *inflater; /* owned; kept from batch to batch, or NULL */
    int64_t delta_min;                   /* least offset delta that the next record may have */
    int32_t left;                        /* records that are left */
    uint32_t reserved;
    const struct sti_slice *slices; /* borrowed; the slices after the current one */
    size_t behind;                  /* bytes of records in them */
    uint8_t *joined;                /* owned; a copy of records that straddle slices, or NULL */
    size_t joined_len, joined_capacity;
};

/* Begin to read the whole batch at `data` (exactly its bytes, or more; borrowed until the last
 * record has been used). Decompresses if needed, into at most `inflated_max` bytes; memory grows
 * with the actual output, not with a length in the batch. The iterator may be zeroed or used
 * before, even after an error; its buffers are reused. Does not check the CRC: see sti_batch_check.
 * @return STI_OK, STI_E_CORRUPT_BATCH, STI_E_UNSUPPORTED, STI_E_MESSAGE_TOO_LARGE, STI_E_NO_MEMORY
 */
STI_NODISCARD STI_API int sti_batch_iter_init(struct sti_batch_iter *iter, const uint8_t *data,
                                              size_t len, size_t inflated_max, struct sti_err *err);
/* Like sti_batch_iter_init, for a batch that is scattered over `count` slices in memory. The slices
 * and their bytes are borrowed until the last record has been used. Records are read in place. Only
 * a record that straddles slices is copied, and a compressed batch before it is decompressed.
 * @return as sti_batch_iter_init, and STI_E_INVALID_ARGUMENT (a slice is not in memory) */
STI_NODISCARD STI_API int sti_batch_iter_init_slices(struct sti_batch_iter *iter,
                                                     const struct sti_slice *slices, size_t count,
                                                     size_t inflated_max, struct sti_err *err);
/* sti_batch_check_counted that keeps the records which STI_CHECK_RECORDS has decompressed. After
 * STI_OK, `iter` is at the first record. To read the records more than once, read copies of the
 * struct, one after the other. Since ABI 1.1.
 * @param iter  all zero. Call sti_batch_iter_fini for it, also after an error, and not for a
 *              copy */
STI_NODISCARD STI_API int sti_batch_check_and_iter(const struct sti_slice *slices, size_t count,
                                                   uint32_t checks, uint64_t max_len,
                                                   struct sti_batch_header *out, uint64_t *inflated,
                                                   struct sti_batch_iter *iter,
                                                   struct sti_err *err);
/* Read the next record.
 * @return STI_OK; STI_E_END after the last one (*err is unchanged); STI_E_CORRUPT_BATCH, which all
 * later calls return too */
STI_NODISCARD STI_API int sti_batch_iter_next(struct sti_batch_iter *iter, struct sti_record *out,
                                              struct sti_err *err);
/* Free the buffers. Safe on a zeroed iterator. */
STI_API void sti_batch_iter_fini(struct sti_batch_iter *iter);

/* Take the next header of a record from *pos, which starts as record.headers and ends at
 * record.headers + record.headers_len. Name and value are borrowed; a null value has value_len -1.
 * @return STI_OK with *pos advanced, STI_E_END, STI_E_CORRUPT_BATCH (never for headers of a record
 * that sti_batch_iter_next gave) */
STI_NODISCARD STI_API int sti_record_header_next(const uint8_t **pos, const uint8_t *end,
                                                 const char **name, uint32_t *name_len,
                                                 const uint8_t **value, int64_t *value_len);

/* ---- building */

struct sti_batch_builder;

/* A header of a record to append. A NULL value is a null value, whatever its length says.
 * Frozen. */
struct sti_record_header {
    const char *name;
    const void *value;
    uint32_t name_len, value_len;
};

/* Create a builder. The caller frees *out with sti_batch_builder_free.
 * @param codec  enum sti_codec
 * @param level  compression level in the codec's own terms, 0: its default; ignored by snappy
 * @return STI_OK, STI_E_UNSUPPORTED (codec), STI_E_NO_MEMORY */
STI_NODISCARD STI_API int sti_batch_builder_new(struct sti_batch_builder **out, int codec,
                                                int level, struct sti_err *err);
/* Free a builder. NULL is ignored. */
STI_API void sti_batch_builder_free(struct sti_batch_builder *builder);
/* Forget the records, keep the buffers. */
STI_API void sti_batch_builder_reset(struct sti_batch_builder *builder);
/* Forget the records, and build all further batches in the caller's memory. A batch that outgrows
 * it moves to memory of the builder's own.
 * @param memory    borrowed until the builder is freed, or gets other memory
 * @param capacity  its bytes; at least STI_BATCH_HEADER_LEN */
STI_API void sti_batch_builder_lend(struct sti_batch_builder *builder, uint8_t *memory,
                                    size_t capacity);
/* Append one record. key NULL: null key; value NULL: null value. Bytes are copied.
 * @return STI_OK, STI_E_MESSAGE_TOO_LARGE (the batch would pass 2^31 - 1 bytes or records),
 * STI_E_NO_MEMORY; the batch is then unchanged */
STI_NODISCARD STI_API int sti_batch_builder_append(struct sti_batch_builder *builder,
                                                   int64_t timestamp_ms, const void *key,
                                                   size_t key_len, const void *value,
                                                   size_t value_len,
                                                   const struct sti_record_header *headers,
                                                   size_t header_count, struct sti_err *err);
/* The number of records in the batch. */
STI_API uint32_t sti_batch_builder_count(const struct sti_batch_builder *builder);
/* The current length of the batch in bytes, before compression. */
STI_API size_t sti_batch_builder_len(const struct sti_batch_builder *builder);
/* The most bytes that such a record can add to a batch. */
STI_API size_t sti_batch_record_len_max(size_t key_len, size_t value_len,
                                        const struct sti_record_header *headers,
                                        size_t header_count);
/* Set the producer id, epoch and base sequence, until the next reset. The default is -1 for all. */
STI_API void sti_batch_builder_producer(struct sti_batch_builder *builder, int64_t producer_id,
                                        int32_t epoch, int32_t sequence);
/* Begin to rewrite a batch with a subset of its records, as compaction does. Until the next reset
 * the builder takes offsets, leader epoch, producer, codec, attributes and base timestamp from
 * `header`. The caller may change the last two to set a delete horizon. */
STI_API void sti_batch_builder_rewrite(struct sti_batch_builder *builder,
                                       const struct sti_batch_header *header);
/* Copy a record into the batch that is being rewritten. Call it in the order of the offsets.
 * @return as sti_batch_builder_append */
STI_NODISCARD STI_API int sti_batch_builder_keep(struct sti_batch_builder *builder,
                                                 const struct sti_record *record,
                                                 struct sti_err *err);
/* Finish the batch: compress, write header and CRC, base offset 0, leader epoch -1. *data is
 * borrowed until the next append, finish, reset or free; the records stay, so that more may be
 * appended and the batch finished again. A batch that compression would enlarge is still stored
 * compressed, as asked.
 * A rewritten batch keeps its base offset and leader epoch, and may have no records.
 * @return STI_OK, STI_E_PRECONDITION (no records), STI_E_NO_MEMORY, STI_E_INTERNAL (codec failure)
 */
STI_NODISCARD STI_API int sti_batch_builder_finish(struct sti_batch_builder *builder,
                                                   const uint8_t **data, size_t *len,
                                                   struct sti_err *err);

/* ---- codecs */

/* The name of a codec: "none", "gzip", "snappy", "lz4" or "zstd". @return NULL if it is unknown */
STI_API const char *sti_codec_name(int codec);
/* The codec with this name. @return enum sti_codec, or -1 if it is unknown */
STI_API int sti_codec_from_name(const char *name);

/* ---- varints: zigzag, base 128, as in records */

/* Write a varint. @return the number of bytes written, at most 10 */
STI_API size_t sti_varint_put(uint8_t *out, int64_t value);
/* The number of bytes that sti_varint_put writes for `value`. */
STI_API size_t sti_varint_len(int64_t value);
/* Read a varint at *pos.
 * @return STI_OK with *pos advanced, STI_E_CORRUPT_BATCH (cut or longer than 10 bytes) */
STI_NODISCARD STI_API int sti_varint_get(const uint8_t **pos, const uint8_t *end, int64_t *out);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_RECORD_BATCH_H */
