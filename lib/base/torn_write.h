/* torn_write.h -- tells the batches after an invalid one from batches inside its records.
 *
 * A client can put valid batches into a record. If the write of that record is interrupted, they
 * must not count as batches that follow the invalid one, or the log would look corrupted. But a
 * corrupted length also makes a batch look unfinished, and then acknowledged batches do follow. In
 * that case the batch is complete before its claimed end. Recovery and `streamit dump` share this
 * rule.
 */
#ifndef STREAMIT_LIB_BASE_TORN_WRITE_H
#define STREAMIT_LIB_BASE_TORN_WRITE_H

#include <stdlib.h>
#include <string.h>

#include "streamit/log_files.h"
#include "streamit/minmax.h"

/* True if the bytes from `pos` to `end` are a valid batch except for its length. A client can give
 * a part of its batch the CRC of the whole, but not all of its records. Also true if that is not
 * known. */
static inline bool unfinished_ends_at(struct sti_log_walk *walk, uint64_t pos, uint64_t end)
{
    struct sti_batch_header header;
    size_t len = (size_t)(end - pos);
    uint8_t *copy = malloc(len);
    int rc = copy == NULL ? STI_E_NO_MEMORY : STI_OK;

    for (size_t at = 0, step; rc == STI_OK && at < len; at += step) {
        const uint8_t *data;
        step = MIN(len - at, walk->buf_capacity);
        if ((rc = sti_log_walk_bytes(walk, pos + at, step, &data, NULL)) == STI_OK) {
            memcpy(copy + at, data, step);
        }
    }

    if (rc == STI_OK) {
        const struct sti_slice slice = sti_slice_borrow(copy, len);
        sti_batch_patch(copy, 0, len, 0);
        rc = sti_batch_check(&slice, 1, STI_CHECK_CRC | STI_CHECK_RECORDS, len, &header, NULL);
    }

    free(copy);
    return rc != STI_E_CORRUPT_BATCH;
}

/* Return where the search for valid batches begins, after the invalid one at `pos`. If its header
 * continues the log at `offset`, that is its true end, or else its claimed end, which may be beyond
 * the end of the file. Otherwise it is pos + 1. The records are checked at most once. */
static inline uint64_t unfinished_skip(struct sti_log_walk *walk, uint64_t pos, int64_t offset)
{
    enum { HEAD = STI_BATCH_HEADER_LEN, CRC_FROM = 21 };
    struct sti_batch_header bad, next;
    const uint8_t *raw;

    if (sti_log_walk_bytes(walk, pos, HEAD, &raw, NULL) != STI_OK) {
        return pos + 1;
    }
    if (sti_batch_header_decode(raw, HEAD, &bad, NULL) != STI_OK || bad.base_offset != offset) {
        return pos + 1;
    }

    /* The checksum does not cover the length. If only that is corrupt, the checksum matches at
     * the true end of the batch. */
    uint32_t crc = sti_crc32c(0, raw + CRC_FROM, HEAD - CRC_FROM);
    uint64_t end = pos + bad.total_len;
    for (uint64_t at = pos + HEAD; at < end && at + HEAD <= walk->limit; at++) {
        if (sti_log_walk_bytes(walk, at, HEAD, &raw, NULL) != STI_OK) {
            return pos + 1;
        }
        if (crc == bad.crc && sti_batch_header_decode(raw, HEAD, &next, NULL) == STI_OK) {
            return unfinished_ends_at(walk, pos, at) ? at : end;
        }
        crc = sti_crc32c(crc, raw, 1);
    }

    return end;
}

#endif /* STREAMIT_LIB_BASE_TORN_WRITE_H */
