/* test_remote_format.c -- manifests, pages, indexes and blocks with correct checksums and bad
 * content. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stdlib.h>

#include <cmocka.h>

#include "broker/tiering/internal.h"
#include "lib/base/encoding.h"

#define NOW_MS INT64_C(1800000000000)

static struct {
    Streamit__Internal__Manifest head;
    Streamit__Internal__RemoteState state;
    struct catalog_remote row;
    struct tier_object objects[2];
    char *folder;
    int32_t epoch;
    int64_t epoch_start;
} it;

/* Make `it` a valid manifest of the offsets 0 to 19, with an object and a page. */
static void reset(void)
{
    static char folder[] = "t.0123456789abcdef0123456789abcdef";

    streamit__internal__manifest__init(&it.head);
    streamit__internal__remote_state__init(&it.state);
    it.folder = folder;
    it.epoch = 1;
    it.state.end = 20;
    it.state.n_epochs = it.state.n_epoch_starts = 1;
    it.state.epochs = &it.epoch;
    it.state.epoch_starts = &it.epoch_start;
    it.head.partition_count = 1;
    it.head.n_folders = 1;
    it.head.folders = &it.folder;
    it.head.state = &it.state;
    it.row = (struct catalog_remote){.version = 1, .epoch = 1, .end = 20, .bytes = 300, .nonce = 7};
    it.objects[0] = (struct tier_object){.end = 10, .bytes = 100, .time_ms = NOW_MS};
    it.objects[1] = (struct tier_object){.start = 10, .end = 20, .bytes = 200, .page_objects = 2};
}

static bool decodes(enum tier_kind kind, const struct tier_object *name,
                    const struct tier_object *objects, uint32_t count)
{
    struct tier_manifest manifest;
    size_t len;
    uint8_t *data = tier_manifest_encode(&it.head, &it.row, objects, count, &len);

    assert_non_null(data);
    bool valid = tier_manifest_decode(kind, name, data, len, &manifest);
    tier_manifest_clear(&manifest);
    free(data);
    return valid;
}

static bool is_accepted(void)
{
    const struct tier_object name = tier_name_of(&it.row);
    return decodes(TIER_MANIFEST, &name, it.objects, 2);
}

#define REFUSED(change)                                                                            \
    do {                                                                                           \
        reset();                                                                                   \
        change;                                                                                    \
        assert_false(is_accepted());                                                               \
    } while (0)

static void test_numbers_leave_room_for_arithmetic(void **state)
{
    (void)state;

    reset();
    assert_true(is_accepted());
    REFUSED(it.row.end = it.state.end = it.objects[1].end = INT64_MAX);
    REFUSED(it.row.version = INT64_MAX);
    REFUSED(it.row.epoch = INT32_MAX - 1);
    REFUSED(it.row.last_epoch = INT32_MAX);
    REFUSED(it.epoch = INT32_MAX);
    REFUSED(it.row.time_ms = INT64_MIN);
    REFUSED(it.row.first_timestamp = INT64_MIN);
    REFUSED(it.row.bytes = UINT64_MAX);
    REFUSED(it.row.first_bytes = 301);
    REFUSED(it.objects[0].time_ms = INT64_MIN);
    REFUSED(it.objects[0].bytes = UINT32_MAX);
    REFUSED(it.objects[1].bytes = UINT64_MAX - 50);
    REFUSED(it.objects[1].page_objects = UINT32_MAX);
}

static void test_a_folder_is_one_part_of_a_key(void **state)
{
    static char names[][8] = {"", "..", "a/b", "a b", "a\n"};
    (void)state;

    reset();
    assert_true(is_accepted());

    for (size_t i = 0; i < countof(names); i++) {
        REFUSED(it.folder = names[i]);
    }
    REFUSED(it.head.taken = names[1]);
}

static void test_a_page_has_the_bytes_that_its_manifest_names(void **state)
{
    struct tier_object name = {.end = 20, .bytes = 300, .nonce = 7, .page_objects = 2};
    (void)state;

    reset();
    it.objects[1].page_objects = 0;
    assert_true(decodes(TIER_PAGE, &name, it.objects, 2));

    name.bytes--;
    assert_false(decodes(TIER_PAGE, &name, it.objects, 2));
}

static void test_only_the_producers_make_a_manifest_large(void **state)
{
    char *filler = calloc(1, TIER_LIST_BYTES + 1);
    (void)state;

    assert_non_null(filler);
    memset(filler, ' ', TIER_LIST_BYTES);
    reset();
    it.state.producers = (ProtobufCBinaryData){.len = TIER_LIST_BYTES, .data = (uint8_t *)filler};
    assert_true(is_accepted());

    REFUSED(it.head.taken = filler);
    free(filler);
}

static void test_the_decoder_has_memory_for_real_objects_only(void **state)
{
    enum { COUNT = 80000 };
    struct tier_object *objects = calloc(COUNT, sizeof *objects);
    size_t len;
    (void)state;
    reset();

    uint8_t *empty = tier_manifest_encode(&it.head, &it.row, objects, 1000, &len);
    assert_null(broker_frame_unpack(&streamit__internal__manifest__descriptor, empty, len));

    for (int i = 0; i < COUNT; i++) { /* as short as a node can write them */
        objects[i] = (struct tier_object){.start = i, .end = i + 1, .bytes = 61, .nonce = 1};
    }

    for (uint32_t count = COUNT; count > 4; count = count * 2 / 3) {
        it.row.end = it.state.end = count;
        const struct tier_object name = tier_name_of(&it.row);
        assert_true(decodes(TIER_MANIFEST, &name, objects, count));
    }

    free(empty);
    free(objects);
}

/* ---- indexes and blocks ---------------------------------------------------------------------- */

enum { BATCH = STI_BATCH_HEADER_LEN, BLOCK = 2 * BATCH };

/* Write a batch without records. */
static void batch_put(uint8_t data[BATCH], int64_t offset, uint32_t count)
{
    memset(data, 0, BATCH);
    sti_batch_patch(data, offset, BATCH, 1);
    data[16] = STI_BATCH_MAGIC;
    store_be32(data + 23, count - 1);
    store_be32(data + 17, sti_crc32c(0, data + 21, BATCH - 21));
}

/* True if a block of the offsets 0 to 19 is accepted. Its second batch has 10 to 19. */
static bool is_intact(uint32_t first_count, int64_t marker)
{
    const struct tier_object object = {.end = 20, .bytes = BLOCK};
    tier_index message = STREAMIT__INTERNAL__REMOTE_INDEX__INIT;
    int64_t end = 20, timestamp = -1, aborted[] = {1, 0, marker};
    uint64_t pos = BLOCK;
    uint8_t block[BLOCK];
    size_t len;

    batch_put(block, 0, first_count);
    batch_put(block + BATCH, 10, 10);
    uint32_t crc = sti_crc32c(0, block, BLOCK);
    message.n_ends = message.n_positions = message.n_max_timestamps = message.n_crcs = 1;
    message.ends = &end;
    message.positions = &pos;
    message.max_timestamps = &timestamp;
    message.crcs = &crc;
    message.n_aborted = 3;
    message.aborted = aborted;

    uint8_t *data = broker_frame_pack(&message.base, &len);
    tier_index *index = tier_index_decode(&object, data, len);
    bool intact = index != NULL && tier_blocks_check(index, 0, block, BLOCK) == 1;
    streamit__internal__remote_index__free_unpacked(index, NULL);
    free(data);
    return intact;
}

static void test_a_block_has_only_its_own_offsets(void **state)
{
    (void)state;
    assert_true(is_intact(10, 19));
    assert_false(is_intact(INT32_MAX, 19)); /* a reader would skip the rest of the log */
    assert_false(is_intact(10, INT64_MAX));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_numbers_leave_room_for_arithmetic),
        cmocka_unit_test(test_a_folder_is_one_part_of_a_key),
        cmocka_unit_test(test_a_page_has_the_bytes_that_its_manifest_names),
        cmocka_unit_test(test_only_the_producers_make_a_manifest_large),
        cmocka_unit_test(test_the_decoder_has_memory_for_real_objects_only),
        cmocka_unit_test(test_a_block_has_only_its_own_offsets)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
