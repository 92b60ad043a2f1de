/* fuzz_tiering.c -- decodes what an object store may hold: keys, manifests, pages, indexes, blocks.
 *
 * The low three bits of the first byte select an enum tier_kind, or else a key. If bit 3 is set,
 * the checksums of frames and blocks are corrected first. Blocks follow their index, which follows
 * one byte with its length. The name of each document is taken from its content, as a writer of the
 * store could choose it. What is accepted must be safe for the arithmetic of the other files.
 */
#include <stdckdint.h>
#include <string.h>

#include "broker/tiering/internal.h"
#include "fuzz.h"
#include "lib/base/encoding.h"

enum { SEALS = 8, FRAME_CRC_POS = 2, FRAME_HEAD = 6 };

#define NOW_MS INT64_C(1800000000000)

/* @return a copy of exactly `len` bytes, which the caller frees */
static uint8_t *frame_of(const uint8_t *data, size_t len, bool seals)
{
    uint8_t *copy = malloc(len + (len == 0));

    FUZZ_EXPECT(copy != NULL);
    memcpy(copy, data, len);

    if (seals && len >= FRAME_HEAD) {
        store_be16(copy, 1);
        store_be32(copy + FRAME_CRC_POS, sti_crc32c(0, copy + FRAME_HEAD, len - FRAME_HEAD));
    }
    return copy;
}

static void key_check(const uint8_t *data, size_t len)
{
    char key[TIER_KEY_SIZE] = "", folder[CATALOG_FOLDER_SIZE];
    struct tier_object name;
    enum tier_kind kind;
    int32_t partition;

    memcpy(key, data, MIN(len, sizeof key - 1));
    if (tier_key_parse(key, &kind, folder, &partition, &name)) {
        FUZZ_EXPECT(partition >= 0 && name.start >= 0 && name.epoch >= 0);
        FUZZ_EXPECT(name.version < UINT64_MAX);
    }
}

/* ---- manifests and pages --------------------------------------------------------------------- */

static struct tier_object name_of(enum tier_kind kind, const uint8_t *data, size_t len)
{
    Streamit__Internal__Manifest *m =
        broker_frame_unpack(&streamit__internal__manifest__descriptor, data, len);
    struct tier_object name = {.start = 0};

    if (m != NULL && m->row != NULL) {
        name = (struct tier_object){
            .version = m->row->version, .epoch = m->row->epoch, .nonce = m->row->nonce};
    }

    for (size_t i = 0; m != NULL && kind == TIER_PAGE && i < m->n_objects; i++) {
        name.start = m->objects[0]->start;
        name.end = m->objects[i]->end;
        name.bytes += m->objects[i]->bytes;
        name.page_objects++;
    }

    streamit__internal__manifest__free_unpacked(m, NULL);
    return name;
}

static void objects_check(const struct tier_manifest *manifest)
{
    uint64_t bytes = 0;
    uint32_t count = 0;
    int64_t age_ms;

    for (uint32_t i = 0; i < manifest->count; i++) {
        const struct tier_object *object = &manifest->objects[i];
        FUZZ_EXPECT(0 <= object->start && object->start < object->end);
        FUZZ_EXPECT(object->end < INT64_MAX - INT32_MAX);
        FUZZ_EXPECT(i == 0 || manifest->objects[i - 1].end < object->end);
        FUZZ_EXPECT(!ckd_add(&bytes, bytes, object->bytes) && bytes < INT64_MAX);
        FUZZ_EXPECT(!ckd_add(&count, count, MAX(object->page_objects, 1)));
        FUZZ_EXPECT(!ckd_sub(&age_ms, NOW_MS, object->time_ms));
    }
}

static void head_check(const struct tier_manifest *manifest)
{
    const Streamit__Internal__Manifest *m = manifest->message;
    const struct catalog_remote *row = &manifest->remote;
    int64_t age_ms;

    FUZZ_EXPECT(0 <= row->start && row->start <= row->end && row->end < INT64_MAX - INT32_MAX);
    FUZZ_EXPECT(row->version < INT64_MAX && row->epoch < INT32_MAX - 2 * CATALOG_RECOVERED_EPOCHS);
    FUZZ_EXPECT(row->first_bytes <= row->bytes && row->bytes < INT64_MAX);
    FUZZ_EXPECT(!ckd_sub(&age_ms, NOW_MS, row->time_ms));
    FUZZ_EXPECT(!ckd_sub(&age_ms, NOW_MS, row->first_timestamp));
    FUZZ_EXPECT(0 <= m->partition && m->partition < m->partition_count);

    for (size_t i = 0; i < m->n_folders; i++) {
        char key[TIER_KEY_SIZE];
        tier_key(key, TIER_BLOCKS, m->folders[i], m->partition, NULL);
        FUZZ_EXPECT(sti_objects_key_ok(key, true));
    }
}

static void manifest_check(enum tier_kind kind, const uint8_t *data, size_t len)
{
    const struct tier_object name = name_of(kind, data, len);
    struct tier_manifest manifest, again;

    if (!tier_manifest_decode(kind, &name, data, len, &manifest)) {
        FUZZ_EXPECT(manifest.message == NULL && manifest.objects == NULL);
        return;
    }

    objects_check(&manifest);
    if (kind == TIER_MANIFEST) {
        head_check(&manifest);
        tier_manifest_drop_producers(&manifest);
    }

    uint8_t *encoded = tier_manifest_encode(manifest.message, &manifest.remote, manifest.objects,
                                            manifest.count, &len);
    FUZZ_EXPECT(encoded != NULL);

    /* An input with padding may get more memory for its decoding than its shortest form. */
    void *fits = broker_frame_unpack(&streamit__internal__manifest__descriptor, encoded, len);
    if (fits != NULL) {
        FUZZ_EXPECT(tier_manifest_decode(kind, &name, encoded, len, &again));
        FUZZ_EXPECT(again.count == manifest.count && again.remote.end == manifest.remote.end);
        FUZZ_EXPECT(again.count == 0 || tier_manifest_expand(&manifest, 0, &again));
        tier_manifest_clear(&again);
    }

    streamit__internal__manifest__free_unpacked(fits, NULL);
    tier_manifest_clear(&manifest);
    free(encoded);
}

/* ---- indexes and blocks ---------------------------------------------------------------------- */

static tier_index *index_of(const uint8_t *data, size_t len)
{
    tier_index *raw = broker_frame_unpack(&streamit__internal__remote_index__descriptor, data, len);
    struct tier_object object = {.end = 1, .bytes = 1};

    if (raw != NULL && raw->n_ends > 0 && raw->n_positions > 0) {
        object = (struct tier_object){.end = raw->ends[raw->n_ends - 1],
                                      .bytes = raw->positions[raw->n_positions - 1],
                                      .nonce = raw->nonce};
    }

    streamit__internal__remote_index__free_unpacked(raw, NULL);
    tier_index *index = tier_index_decode(&object, data, len);
    for (size_t i = 0; index != NULL && i < index->n_ends; i++) {
        FUZZ_EXPECT(tier_block_pos(index, i) < tier_block_pos(index, i + 1));
        FUZZ_EXPECT(index->ends[i] > (i == 0 ? 0 : index->ends[i - 1]));
    }

    for (size_t i = 0; index != NULL && i < index->n_aborted; i += 3) {
        FUZZ_EXPECT(index->aborted[i + 1] < INT64_MAX && index->aborted[i + 2] < INT64_MAX);
    }
    return index;
}

/* Walk the batches of a block, as far as they are whole.
 * @param intact  the block was accepted, so all of it must be in order
 * @return the checksum that its index needs */
static uint32_t block_walk(const tier_index *index, size_t block, const uint8_t *data, size_t len,
                           bool intact)
{
    uint64_t pos = tier_block_pos(index, block), end = MIN(index->positions[block], len);
    int64_t next = block == 0 ? 0 : index->ends[block - 1];
    struct sti_batch_header header;
    uint32_t crc = 0;

    while (pos < end && sti_batch_header_decode(data + pos, end - pos, &header, NULL) == STI_OK) {
        FUZZ_EXPECT(!intact || header.base_offset >= next);
        next = sti_batch_last_offset(&header) + 1;
        crc = sti_crc32c(crc, data + pos, STI_BATCH_HEADER_LEN);
        pos += header.total_len;
    }

    FUZZ_EXPECT(!intact || (pos == index->positions[block] && next == index->ends[block]));
    return crc;
}

static void blocks_check(tier_index *index, const uint8_t *data, size_t len, bool seals)
{
    for (size_t i = 0; seals && i < index->n_ends; i++) {
        index->crcs[i] = block_walk(index, i, data, len, false);
    }

    size_t intact = tier_blocks_check(index, 0, data, len);
    FUZZ_EXPECT(intact <= index->n_ends && tier_block_pos(index, intact) <= len);

    for (size_t i = 0; i < intact; i++) {
        (void)block_walk(index, i, data, len, true);
    }

    size_t count = tier_blocks_within(index, 0, len);
    FUZZ_EXPECT(count >= MAX(intact, 1) && count <= index->n_ends);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    uint8_t how = fuzz_byte(&data, &len);
    int kind = how & (SEALS - 1);
    if (kind > TIER_BLOCKS) {
        key_check(data, len);
        return 0;
    }

    size_t frame_len = kind == TIER_BLOCKS ? fuzz_byte(&data, &len) : len;
    frame_len = MIN(frame_len, len);
    uint8_t *frame = frame_of(data, frame_len, (how & SEALS) != 0);

    if (kind <= TIER_PAGE) {
        manifest_check((enum tier_kind)kind, frame, frame_len);
    } else {
        tier_index *index = index_of(frame, frame_len);
        if (index != NULL) {
            blocks_check(index, data + frame_len, len - frame_len, (how & SEALS) != 0);
        }
        streamit__internal__remote_index__free_unpacked(index, NULL);
    }

    free(frame);
    return 0;
}
