/* header.c -- decodes and patches the 61-byte header of a batch, and names the codecs. */
#include "batch.h"

#include <stdcountof.h>

/* Check the fields of a header, without reading the records. */
static int header_verify(const struct sti_batch_header *header, struct sti_err *err)
{
    if (header->batch_length < (int32_t)(STI_BATCH_HEADER_LEN - STI_BATCH_PREFIX_LEN)) {
        return sti_err_set(err, STI_E_CORRUPT_BATCH, "batch length %d, expected at least %u",
                           (int)header->batch_length, STI_BATCH_HEADER_LEN - STI_BATCH_PREFIX_LEN);
    }
    if (header->base_offset < 0) {
        return sti_err_set(err, STI_E_CORRUPT_BATCH, "base offset %lld, expected 0 or more",
                           (long long)header->base_offset);
    }
    if (header->last_offset_delta < 0) {
        return sti_err_set(err, STI_E_CORRUPT_BATCH, "last offset delta %d, expected 0 or more",
                           (int)header->last_offset_delta);
    }

    if (header->record_count < 0) {
        return sti_err_set(err, STI_E_CORRUPT_BATCH, "record count %d, expected 0 or more",
                           (int)header->record_count);
    }

    /* The offset after the last record must not overflow. */
    if (header->base_offset > INT64_MAX - 1 - header->last_offset_delta) {
        return sti_err_set(err, STI_E_CORRUPT_BATCH,
                           "base offset %lld and last offset delta %d overflow",
                           (long long)header->base_offset, (int)header->last_offset_delta);
    }

    return STI_OK;
}

int sti_batch_header_decode(const uint8_t *data, size_t len, struct sti_batch_header *out,
                            struct sti_err *err)
{
    struct sti_batch_header header;
    int rc;

    if (len < STI_BATCH_HEADER_LEN) {
        return sti_err_set(err, STI_E_WOULD_BLOCK, "%zu bytes of a batch header of %u", len,
                           STI_BATCH_HEADER_LEN);
    }

    header.base_offset = (int64_t)batch_load64(data);
    header.batch_length = (int32_t)batch_load32(data + BATCH_POS_LENGTH);
    header.leader_epoch = (int32_t)batch_load32(data + BATCH_POS_EPOCH);
    header.magic = (int8_t)data[BATCH_POS_MAGIC];
    header.crc = batch_load32(data + BATCH_POS_CRC);
    header.attributes = batch_load16(data + BATCH_POS_ATTRIBUTES);
    header.last_offset_delta = (int32_t)batch_load32(data + BATCH_POS_LAST_DELTA);
    header.base_timestamp = (int64_t)batch_load64(data + BATCH_POS_BASE_TIMESTAMP);
    header.max_timestamp = (int64_t)batch_load64(data + BATCH_POS_MAX_TIMESTAMP);
    header.producer_id = (int64_t)batch_load64(data + BATCH_POS_PRODUCER_ID);
    header.producer_epoch = (int16_t)batch_load16(data + BATCH_POS_PRODUCER_EPOCH);
    header.base_sequence = (int32_t)batch_load32(data + BATCH_POS_BASE_SEQUENCE);
    header.record_count = (int32_t)batch_load32(data + BATCH_POS_RECORD_COUNT);
    header.restamp = 0;

    if (header.magic != STI_BATCH_MAGIC) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "magic %d, expected %d", (int)header.magic,
                           STI_BATCH_MAGIC);
    }

    rc = header_verify(&header, err);
    if (rc != STI_OK) {
        return rc;
    }

    header.total_len = STI_BATCH_PREFIX_LEN + (uint64_t)(uint32_t)header.batch_length;
    *out = header;
    return STI_OK;
}

void sti_batch_patch(uint8_t head[STI_BATCH_PATCH_LEN], int64_t base_offset, uint64_t total_len,
                     int32_t leader_epoch)
{
    batch_store64(head, (uint64_t)base_offset);
    batch_store32(head + BATCH_POS_LENGTH, (uint32_t)(total_len - STI_BATCH_PREFIX_LEN));
    batch_store32(head + BATCH_POS_EPOCH, (uint32_t)leader_epoch);
}

/* The CRC of the part of the header that it covers. `rest` holds bytes 16 to 60. */
static uint32_t header_crc(const uint8_t *rest)
{
    return sti_crc32c(0, rest + (BATCH_POS_ATTRIBUTES - STI_BATCH_PATCH_LEN),
                      STI_BATCH_HEADER_LEN - BATCH_POS_ATTRIBUTES);
}

void sti_batch_gap(uint8_t out[STI_BATCH_HEADER_LEN], int64_t base_offset, int64_t last_offset,
                   int32_t leader_epoch)
{
    memset(out, 0xff, STI_BATCH_HEADER_LEN); /* no timestamp, no producer */
    sti_batch_patch(out, base_offset, STI_BATCH_HEADER_LEN, leader_epoch);
    out[BATCH_POS_MAGIC] = STI_BATCH_MAGIC;
    batch_store16(out + BATCH_POS_ATTRIBUTES, 0);
    batch_store32(out + BATCH_POS_LAST_DELTA, (uint32_t)(last_offset - base_offset));
    batch_store32(out + BATCH_POS_RECORD_COUNT, 0);
    batch_store32(out + BATCH_POS_CRC, header_crc(out + STI_BATCH_PATCH_LEN));
}

/* Update the batch's CRC after a change of the header, whose own CRC was `before`. */
static void crc_correct(uint8_t *rest, uint64_t total_len, uint32_t before)
{
    uint8_t *crc = rest + (BATCH_POS_CRC - STI_BATCH_PATCH_LEN);
    uint32_t change = before ^ header_crc(rest);
    batch_store32(crc,
                  batch_load32(crc) ^ batch_crc_shift(change, total_len - STI_BATCH_HEADER_LEN));
}

static void restamp(uint8_t *rest, uint64_t total_len, uint32_t attributes, int64_t timestamp_ms)
{
    uint8_t *at = rest + (BATCH_POS_ATTRIBUTES - STI_BATCH_PATCH_LEN);
    uint32_t before = header_crc(rest);
    batch_store16(at, (uint16_t)(batch_load16(at) | attributes));
    batch_store64(rest + (BATCH_POS_MAX_TIMESTAMP - STI_BATCH_PATCH_LEN), (uint64_t)timestamp_ms);
    crc_correct(rest, total_len, before);
}

void sti_batch_stamp(uint8_t rest[STI_BATCH_HEADER_LEN - STI_BATCH_PATCH_LEN], uint64_t total_len,
                     int64_t timestamp_ms)
{
    restamp(rest, total_len, STI_BATCH_LOG_APPEND_TIME, timestamp_ms);
}

void sti_batch_restamp(uint8_t rest[STI_BATCH_HEADER_LEN - STI_BATCH_PATCH_LEN], uint64_t total_len,
                       int64_t max_timestamp_ms)
{
    restamp(rest, total_len, 0, max_timestamp_ms);
}

void sti_batch_number(uint8_t rest[STI_BATCH_HEADER_LEN - STI_BATCH_PATCH_LEN], uint64_t total_len,
                      int64_t producer_id, int32_t epoch, int32_t sequence)
{
    uint32_t before = header_crc(rest);
    batch_store64(rest + (BATCH_POS_PRODUCER_ID - STI_BATCH_PATCH_LEN), (uint64_t)producer_id);
    batch_store16(rest + (BATCH_POS_PRODUCER_EPOCH - STI_BATCH_PATCH_LEN), (uint16_t)epoch);
    batch_store32(rest + (BATCH_POS_BASE_SEQUENCE - STI_BATCH_PATCH_LEN), (uint32_t)sequence);
    crc_correct(rest, total_len, before);
}

void sti_batch_set_transactional(uint8_t rest[STI_BATCH_HEADER_LEN - STI_BATCH_PATCH_LEN],
                                 uint64_t total_len, bool transactional)
{
    uint8_t *at = rest + (BATCH_POS_ATTRIBUTES - STI_BATCH_PATCH_LEN);
    uint32_t before = header_crc(rest), others = batch_load16(at) & ~STI_BATCH_TRANSACTIONAL;
    batch_store16(at, (uint16_t)(others | (transactional ? STI_BATCH_TRANSACTIONAL : 0)));
    crc_correct(rest, total_len, before);
}

void sti_batch_marker(uint8_t out[STI_MARKER_LEN], int64_t producer_id, int32_t epoch, bool commit,
                      int32_t coordinator_epoch, int64_t timestamp_ms)
{
    /* One record of 16 bytes. Its key is a version and the type, its value a version and the
     * epoch. */
    static const uint8_t record[STI_MARKER_LEN - STI_BATCH_HEADER_LEN] = {32, 0, 0, 0, 8,
                                                                          0,  0, 0, 0, 12};

    enum { POS_TYPE = STI_BATCH_HEADER_LEN + 8, POS_COORDINATOR = STI_BATCH_HEADER_LEN + 12 };
    memset(out, 0, STI_BATCH_HEADER_LEN);
    memcpy(out + STI_BATCH_HEADER_LEN, record, sizeof record);
    sti_batch_patch(out, 0, STI_MARKER_LEN, -1);
    out[BATCH_POS_MAGIC] = STI_BATCH_MAGIC;
    batch_store16(out + BATCH_POS_ATTRIBUTES, STI_BATCH_TRANSACTIONAL | STI_BATCH_CONTROL);
    batch_store64(out + BATCH_POS_BASE_TIMESTAMP, (uint64_t)timestamp_ms);
    batch_store64(out + BATCH_POS_MAX_TIMESTAMP, (uint64_t)timestamp_ms);
    batch_store64(out + BATCH_POS_PRODUCER_ID, (uint64_t)producer_id);
    batch_store16(out + BATCH_POS_PRODUCER_EPOCH, (uint16_t)epoch);
    batch_store32(out + BATCH_POS_BASE_SEQUENCE, commit);
    batch_store32(out + BATCH_POS_RECORD_COUNT, 1);
    out[POS_TYPE] = commit;
    batch_store32(out + POS_COORDINATOR, (uint32_t)coordinator_epoch);
    batch_store32(out + BATCH_POS_CRC,
                  sti_crc32c(0, out + BATCH_POS_ATTRIBUTES, STI_MARKER_LEN - BATCH_POS_ATTRIBUTES));
}

static const char *const codec_names[] = {"none", "gzip", "snappy", "lz4", "zstd"};

#define CODEC_COUNT ((int)countof(codec_names))

const char *sti_codec_name(int codec)
{
    return codec >= 0 && codec < CODEC_COUNT ? codec_names[codec] : NULL;
}

int sti_codec_from_name(const char *name)
{
    int i;

    for (i = 0; i < CODEC_COUNT; i++) {
        if (strcmp(name, codec_names[i]) == 0) {
            return i;
        }
    }
    return -1;
}
