/* check.c -- checks that untrusted bytes are exactly one valid batch.
 *
 * The bytes may be split into slices at any position. Only the header is copied, and what the
 * iterator copies if records are checked. The cheapest checks come first: size, header, length,
 * producer rules, CRC, records. The first failure is reported.
 */
#include "strict.h"

void batch_slices_copy(const struct sti_slice *slices, uint8_t *out, size_t len)
{
    for (; len > 0; slices++) {
        size_t n = slices->len < len ? (size_t)slices->len : len;
        if (n > 0) {
            memcpy(out, slices->data, n);
            out += n;
            len -= n;
        }
    }
}

/* Checksum of everything after the first `skip` bytes. */
static uint32_t slices_crc(const struct sti_slice *slices, size_t count, size_t skip)
{
    uint32_t crc = 0;
    size_t i;

    for (i = 0; i < count; i++) {
        if (slices[i].len <= skip) {
            skip -= (size_t)slices[i].len;
            continue;
        }
        crc = sti_crc32c(crc, slices[i].data + skip, (size_t)slices[i].len - skip);
        skip = 0;
    }
    return crc;
}

/* Add up the lengths of the slices. Every slice must be in memory. */
static int slices_verify(const struct sti_slice *slices, size_t count, uint64_t max_len,
                         uint64_t *total, struct sti_err *err)
{
    size_t i;

    *total = 0;
    for (i = 0; i < count; i++) {
        if (slices[i].len > 0 && slices[i].data == NULL) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT, "slice %zu is not in memory", i);
        }
        if (slices[i].len > max_len - *total) {
            return sti_err_set(err, STI_E_MESSAGE_TOO_LARGE,
                               "the batch is larger than the limit of %llu bytes",
                               (unsigned long long)max_len);
        }
        *total += slices[i].len;
    }

    return STI_OK;
}

/* Check that the producer ID, the producer epoch and the sequence are consistent. */
static int check_identity(const struct sti_batch_header *header, struct sti_err *err)
{
    bool none = header->producer_id == -1; /* several clients then send epoch or sequence 0 */
    bool all =
        header->producer_id >= 0 && header->producer_epoch >= 0 && header->base_sequence >= 0;
    if (!none && !all) {
        return sti_err_set(
            err, STI_E_INVALID_ARGUMENT,
            "producer id %lld, producer epoch %d, base sequence %d: expected all set, or id -1",
            (long long)header->producer_id, (int)header->producer_epoch,
            (int)header->base_sequence);
    }
    return STI_OK;
}

/* Check the rules for batches from clients: see STI_CHECK_PRODUCER. */
static int check_producer(const struct sti_batch_header *header, bool sparse, struct sti_err *err)
{
    uint32_t codec = header->attributes & STI_BATCH_CODEC_MASK;
    if (sti_codec_name((int)codec) == NULL) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "codec %u, expected 0 to %d", codec,
                           STI_CODEC_ZSTD);
    }
    if ((header->attributes & ~0x7fu) != 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "attributes 0x%04x, expected bits 7 to 15 zero", header->attributes);
    }
    if ((header->attributes & STI_BATCH_CONTROL) != 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "attributes 0x%04x: a client may not send a control batch",
                           header->attributes);
    }

    if ((header->attributes & STI_BATCH_LOG_APPEND_TIME) != 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "attributes 0x%04x: a client may not set the log append time",
                           header->attributes);
    }
    if ((header->attributes & STI_BATCH_DELETE_HORIZON) != 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "attributes 0x%04x: a client may not set a delete horizon",
                           header->attributes);
    }

    if (header->base_offset != 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "base offset %lld, expected 0",
                           (long long)header->base_offset);
    }
    if (sparse && header->record_count == 0 &&
        (codec != STI_CODEC_NONE || header->total_len != STI_BATCH_HEADER_LEN)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a batch without records must be only a header, with codec 0");
    }
    if (!sparse &&
        (header->record_count <= 0 || header->record_count - 1 != header->last_offset_delta)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "record count %d, expected last offset delta %d + 1 and at least 1",
                           (int)header->record_count, (int)header->last_offset_delta);
    }

    return check_identity(header, err);
}

static size_t inflated_max_of(uint32_t checks)
{
    return (checks & STI_CHECK_SMALL) != 0 ? STI_BATCH_SMALL_MAX : STI_BATCH_INFLATED_MAX;
}

/* Decode every record, and replace the header's max timestamp by the largest one found. */
static int check_records(const struct sti_slice *slices, size_t count, uint32_t checks,
                         struct sti_batch_header *header, uint64_t *inflated,
                         struct sti_batch_iter *iter, struct sti_err *err)
{
    int64_t newest = header->max_timestamp;
    int rc;

    /* Consumers get a producer's bytes unchanged, so every client library must be able to
     * decompress them. */
    bool is_compressed = (header->attributes & STI_BATCH_CODEC_MASK) != STI_CODEC_NONE;
    if (is_compressed && (checks & STI_CHECK_PRODUCER) != 0) {
        iter->inflater = batch_inflater_new_strict();
        if (iter->inflater == NULL) {
            return sti_err_set(err, STI_E_NO_MEMORY, "no memory for the decompressor");
        }
    }

    rc = sti_batch_iter_init_slices(iter, slices, count, inflated_max_of(checks), err);
    if (iter->inflated != NULL) { /* after a failure, only the size of the buffer is known */
        *inflated += rc == STI_OK ? (size_t)(iter->end - iter->pos) : iter->inflated_capacity;
    }

    /* Many readers stop after one frame. */
    if (rc == STI_OK && batch_inflater_joined(iter->inflater)) {
        rc = sti_err_set(err, STI_E_CORRUPT_BATCH,
                         "the records are compressed as several frames, expected one");
    }

    if (rc == STI_OK) {
        /* Walk a copy, so that `iter` stays at the first record. */
        struct sti_batch_iter walked = *iter;
        rc = batch_iter_walk(&walked, checks, &newest, err);
    }

    if (rc == STI_E_END && header->record_count > 0 && newest != header->max_timestamp) {
        header->max_timestamp = newest;
        header->restamp = 1;
    }
    return rc == STI_E_END ? STI_OK : rc;
}

int sti_batch_check(const struct sti_slice *slices, size_t count, uint32_t checks, uint64_t max_len,
                    struct sti_batch_header *out, struct sti_err *err)
{
    uint64_t inflated = 0;
    return sti_batch_check_counted(slices, count, checks, max_len, out, &inflated, err);
}

int sti_batch_check_counted(const struct sti_slice *slices, size_t count, uint32_t checks,
                            uint64_t max_len, struct sti_batch_header *out, uint64_t *inflated,
                            struct sti_err *err)
{
    struct sti_batch_iter iter = {0};
    int rc = sti_batch_check_and_iter(slices, count, checks, max_len, out, inflated, &iter, err);
    sti_batch_iter_fini(&iter);
    return rc;
}

int sti_batch_check_and_iter(const struct sti_slice *slices, size_t count, uint32_t checks,
                             uint64_t max_len, struct sti_batch_header *out, uint64_t *inflated,
                             struct sti_batch_iter *iter, struct sti_err *err)
{
    uint8_t head[STI_BATCH_HEADER_LEN];
    struct sti_batch_header header;
    uint64_t total;
    int rc;

    memset(out, 0, sizeof *out);
    rc = slices_verify(slices, count, max_len, &total, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (total < STI_BATCH_HEADER_LEN) {
        return sti_err_set(err, STI_E_CORRUPT_BATCH, "%llu bytes of a batch header of %u",
                           (unsigned long long)total, STI_BATCH_HEADER_LEN);
    }

    batch_slices_copy(slices, head, sizeof head);
    rc = sti_batch_header_decode(head, sizeof head, &header, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (header.total_len != total) {
        return sti_err_set(
            err, STI_E_CORRUPT_BATCH, "batch length %d, but %llu bytes follow the prefix",
            (int)header.batch_length, (unsigned long long)(total - STI_BATCH_PREFIX_LEN));
    }

    if ((checks & STI_CHECK_PRODUCER) != 0) {
        rc = check_producer(&header, (checks & STI_CHECK_SPARSE) != 0, err);
    }

    if (rc == STI_OK && (checks & STI_CHECK_CRC) != 0) {
        uint32_t crc = slices_crc(slices, count, BATCH_POS_ATTRIBUTES);
        if (crc != header.crc) {
            rc = sti_err_set(err, STI_E_CORRUPT_BATCH, "CRC %08x, expected %08x", header.crc, crc);
        }
    }

    if (rc == STI_OK && (checks & STI_CHECK_RECORDS) != 0) {
        rc = check_records(slices, count, checks, &header, inflated, iter, err);
    }
    if (rc == STI_OK) {
        *out = header;
    }

    return rc;
}
