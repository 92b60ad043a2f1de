/* test_codec.c -- known bytes, hostile bytes, and every message in every version. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

#include "../members.h"
#include "../messages.h"
#include "../trim.h"
#include "lib/base/encoding.h"
#include "streamit/minmax.h"

static struct net_arena arena;

static int free_arena(void **state)
{
    (void)state;
    net_arena_fini(&arena);
    return 0;
}

/* Turn hexadecimal digits into bytes in the arena. Spaces are ignored. */
static struct kafka_bytes unhex(const char *text)
{
    uint8_t *bytes = net_arena_alloc(&arena, strlen(text), 1);
    uint32_t len = 0;
    for (; *text != '\0'; text++) {
        if (*text != ' ') {
            bytes[len++] = (uint8_t)strtoul((char[]){text[0], text[1], '\0'}, NULL, 16);
            text++;
        }
    }
    return (struct kafka_bytes){bytes, len};
}

static struct kafka_bytes join(const struct kafka_encoded *encoded)
{
    struct cursor in = cursor_of_slices(encoded->slices, encoded->count);
    assert_int_equal(in.left, encoded->len);
    uint8_t *bytes = net_arena_alloc(&arena, encoded->len, 1);
    cursor_copy(&in, bytes, encoded->len);
    return (struct kafka_bytes){bytes, (uint32_t)encoded->len};
}

static void assert_same(struct kafka_bytes found, struct kafka_bytes expected)
{
    assert_int_equal(found.len, expected.len);
    assert_memory_equal(found.data, expected.data, expected.len);
}

static struct kafka_bytes encode(const struct kafka_schema *schema, const struct kafka_type *type,
                                 int16_t version, const void *message)
{
    struct kafka_encoded encoded;
    assert_int_equal(kafka_encode(schema, type, version, message, &arena, &encoded), STI_OK);
    return join(&encoded);
}

/* Decode the body of a request, and expect a status. */
static void *decode(const struct kafka_schema *schema, int16_t version, const char *hex, int status)
{
    struct kafka_bytes bytes = unhex(hex);
    struct cursor in = cursor_of_bytes(bytes.data, bytes.len);
    void *request;

    assert_int_equal(kafka_decode(schema, schema->request, version, &in, &arena, 1 << 20, &request),
                     status);
    return request;
}

static void *decode_frame(struct cursor in, struct kafka_header *header)
{
    void *request;

    assert_true(kafka_decode_header(&in, header));
    assert_int_equal(kafka_decode_request(kafka_schema_find(header->key), header->version, &in,
                                          &arena, UINT64_MAX, &request),
                     STI_OK);
    assert_int_equal(in.left, 0);
    return request;
}

static void assert_frame(const struct kafka_schema *schema, int16_t version, const void *response,
                         const char *hex)
{
    struct kafka_encoded encoded;
    assert_int_equal(
        kafka_encode_response(schema, version, 3, response, &arena, UINT64_MAX, &encoded), STI_OK);
    assert_same(join(&encoded), unhex(hex));
}

static void api_versions_of_librdkafka(void **state)
{
    (void)state;
    struct kafka_bytes bytes = unhex("0012 0003 00000001 0007 72646b61666b61 00"
                                     "0b 6c696272646b61666b61 06 322e302e32 00");
    struct kafka_header header;
    const struct kafka_api_versions_request *request =
        decode_frame(cursor_of_bytes(bytes.data, bytes.len), &header);

    assert_int_equal(header.correlation_id, 1);
    assert_same(header.client_id, unhex("72646b61666b61"));
    assert_string_equal(request->client_software_name, "librdkafka");
    assert_string_equal(request->client_software_version, "2.0.2");
}

static void produce_of_kcat(void **state)
{
    (void)state;
    struct kafka_bytes bytes = unhex("0000 0007 00000003 ffff  ffff ffff 00007530"
                                     "00000001 0002 7431 00000001 00000005 00000003 aabbcc");
    struct sti_slice_owner owner = {0};
    struct sti_slice frame = {.data = bytes.data, .len = bytes.len, .owner = &owner, .fd = -1};
    struct kafka_header header;
    const struct kafka_produce_request *request =
        decode_frame(cursor_of_slices(&frame, 1), &header);

    assert_null(header.client_id.data);
    assert_null(request->transactional_id);
    assert_int_equal(request->acks, -1);
    assert_string_equal(request->topic_data[0].name, "t1");

    const struct kafka_records *records = &request->topic_data[0].partition_data[0].records;
    assert_int_equal(records->count, 1);
    assert_ptr_equal(records->slices[0].data, bytes.data + bytes.len - 3);
    assert_null(records->slices[0].owner); /* only net_arena_share may name it */

    struct kafka_produce_response_partition_responses *row =
        kafka_new(&arena, &kafka_produce_response_partition_responses_type, 1);
    row->base_offset = 42;
    row->log_start_offset = 0;

    struct kafka_produce_response_responses topic = {
        .name = "t1", .partition_responses = row, .partition_responses_count = 1};
    struct kafka_produce_response response = {.responses = &topic, .responses_count = 1};
    assert_frame(&kafka_schema_produce, 7, &response,
                 "00000032 00000003 00000001 0002 7431 00000001 00000000 0000 000000000000002a"
                 "ffffffffffffffff 0000000000000000 00000000");

    /* Version 10 is flexible, and has the new leader in a tagged field. */
    row->current_leader.leader_id = 2;
    kafka_set_throttle_time(&kafka_schema_produce, &response, 7);
    assert_frame(&kafka_schema_produce, 10, &response,
                 "0000003c 00000003 00 02 03 7431 02 00000000 0000 000000000000002a"
                 "ffffffffffffffff 0000000000000000 01 00 01 00 09 00000002 ffffffff 00"
                 "00 00000007 00");
}

static void the_header_of_api_versions_is_never_flexible(void **state)
{
    (void)state;
    assert_frame(&kafka_schema_api_versions, 3,
                 kafka_new(&arena, &kafka_api_versions_response_type, 1),
                 "0000000c 00000003 0000 01 00000000 00");
}

static void records_are_not_copied(void **state)
{
    (void)state;
    struct sti_slice files[] = {{.len = 100, .fd = 7}, {.len = 0, .fd = 8}, {.len = 50, .fd = 9}};
    struct kafka_fetch_response_partitions *rows =
        kafka_new(&arena, &kafka_fetch_response_partitions_type, 3);

    rows[0].records = (struct kafka_records){files, 3};
    rows[2].records = (struct kafka_records){files, 1};
    struct kafka_fetch_response_responses topic = {.partitions = rows, .partitions_count = 3};
    struct kafka_fetch_response response = {.responses = &topic, .responses_count = 1};
    struct kafka_encoded out;
    assert_int_equal(
        kafka_encode_response(&kafka_schema_fetch, 4, 1, &response, &arena, UINT64_MAX, &out),
        STI_OK);

    const int fds[] = {-1, 7, 9, -1, 7};
    assert_int_equal(out.count, 5);

    for (size_t i = 0; i < out.count; i++) {
        assert_int_equal(out.slices[i].fd, fds[i]);
    }

    assert_int_equal(out.len, sti_slices_len(out.slices, out.count));

    files[0].len = INT32_MAX / 2;
    assert_int_equal(
        kafka_encode_response(&kafka_schema_fetch, 4, 1, &response, &arena, UINT64_MAX, &out),
        STI_E_MESSAGE_TOO_LARGE);
}

static void null_differs_from_empty(void **state)
{
    (void)state;
    const struct kafka_schema *schema = &kafka_schema_metadata;
    const struct kafka_metadata_request *request = decode(schema, 1, "00000000", STI_OK);

    assert_non_null(request->topics);
    assert_true(request->allow_auto_topic_creation); /* the default */
    request = decode(schema, 1, "ffffffff", STI_OK);
    assert_null(request->topics);
    assert_same(encode(schema, schema->request, 1, request), unhex("ffffffff"));
    assert_same(encode(schema, schema->request, 0, request), unhex("00000000"));

    decode(schema, 0, "ffffffff", STI_E_INVALID_ARGUMENT);
    decode(schema, 1, "00000001 ffff", STI_E_INVALID_ARGUMENT);
}

static void a_zero_byte_does_not_end_a_name(void **state)
{
    (void)state;
    const struct kafka_schema *schema = &kafka_schema_sasl_handshake;
    const struct kafka_sasl_handshake_request *request = decode(schema, 0, "0004 6100c000", STI_OK);

    assert_string_equal(request->mechanism, "a\xc0\x80\xc0\xc0\x80");
    assert_same(encode(schema, schema->request, 0, request), unhex("0004 6100c000"));
    decode(schema, 0, "0003 61c080", STI_E_INVALID_ARGUMENT);
}

static void a_long_string_is_not_cut(void **state)
{
    (void)state;
    char *text = net_arena_alloc(&arena, KAFKA_STRING_LEN_MAX + 2, 1);

    memset(text, 'x', KAFKA_STRING_LEN_MAX + 1);
    const struct kafka_schema *schema = &kafka_schema_sasl_handshake;
    struct kafka_sasl_handshake_request request = {text};
    struct kafka_encoded out;
    assert_int_equal(kafka_encode(schema, schema->request, 0, &request, &arena, &out),
                     STI_E_MESSAGE_TOO_LARGE);

    request.mechanism++;
    assert_int_equal(kafka_encode(schema, schema->request, 0, &request, &arena, &out), STI_OK);
}

static void unknown_tags_are_skipped(void **state)
{
    (void)state;
#define FETCH_12 "ffffffff 00000000 00000000 00000000 00 00000000 ffffffff 01 01 01"
    /* Tag 0 is the cluster ID. Tag 1 does not exist in version 12. */
    const struct kafka_fetch_request *request =
        decode(&kafka_schema_fetch, 12, FETCH_12 "03 00 02 0263 01 01 ff e807 00", STI_OK);
    assert_string_equal(request->cluster_id, "c");
    assert_int_equal(request->replica_state.replica_id, -1);

    decode(&kafka_schema_fetch, 12, FETCH_12 "01 00 01 0263", STI_E_INVALID_ARGUMENT);
    decode(&kafka_schema_fetch, 12, FETCH_12 "ffffffff0f 05 00", STI_E_INVALID_ARGUMENT);
    decode(&kafka_schema_fetch, 12, FETCH_12 "808080808000", STI_E_INVALID_ARGUMENT);
}

static void memory_is_limited(void **state)
{
    (void)state;
    const struct kafka_schema *schema = &kafka_schema_metadata;
    decode(schema, 1, "7fffffff 0000", STI_E_INVALID_ARGUMENT);
    assert_true(arena.spent < 4096);

    enum { TOPICS = 1000, LEN = 4 + 2 * TOPICS };
    const uint8_t bytes[LEN] = {0, 0, TOPICS >> 8, TOPICS & 0xff};
    const uint64_t rows_len = TOPICS * sizeof(struct kafka_metadata_request_topics);
    struct cursor in = cursor_of_bytes(bytes, LEN), again = in;
    void *request;
    assert_int_equal(kafka_decode(schema, schema->request, 1, &in, &arena, rows_len, &request),
                     STI_E_RESOURCE_EXHAUSTED);
    assert_true(arena.spent < 4096);
    assert_int_equal(
        kafka_decode(schema, schema->request, 1, &again, &arena, rows_len + 100, &request), STI_OK);
}

/* Items of arrays and tagged fields count together. Zeros are empty names, and empty tags. */
static void items_are_limited(void **state)
{
    (void)state;
    static uint8_t bytes[8 + 2 * KAFKA_ITEMS_MAX + 8];
    void *request;

    for (uint32_t extra = 0; extra < 2; extra++) {
        const struct kafka_schema *schema = &kafka_schema_metadata;
        int expected = extra == 0 ? STI_OK : STI_E_MESSAGE_TOO_LARGE;
        uint32_t count = KAFKA_ITEMS_MAX + extra;
        memset(bytes, 0, sizeof bytes);
        store_be32(bytes, count);
        struct cursor in = cursor_of_bytes(bytes, sizeof bytes);
        assert_int_equal(
            kafka_decode(schema, schema->request, 1, &in, &arena, UINT64_MAX, &request), expected);

        schema = &kafka_schema_list_groups; /* version 3 has only tagged fields */
        const uint8_t varint[] = {(uint8_t)(count | 0x80), (uint8_t)(count >> 7 | 0x80),
                                  (uint8_t)(count >> 14), 0};
        memcpy(bytes, varint, sizeof varint);
        struct cursor body = cursor_of_bytes(bytes, sizeof bytes), header = body;
        assert_int_equal(kafka_decode(schema, schema->request, 3, &body, &arena, 4096, &request),
                         expected);
        assert_int_equal(kafka_decode_request(schema, 3, &header, &arena, 4096, &request),
                         expected);
    }
}

static void zero_bytes_count_as_items(void **state)
{
    enum { NAMES = 4, LEN = KAFKA_ITEMS_MAX / NAMES };
    static uint8_t bytes[4 + NAMES * (2 + LEN)];
    const struct kafka_schema *schema = &kafka_schema_metadata;
    void *request;
    (void)state;

    for (size_t i = 0; i < NAMES; i++) {
        store_be16(bytes + 4 + i * (2 + LEN), LEN);
    }

    for (uint32_t count = NAMES - 1; count <= NAMES; count++) {
        store_be32(bytes, count);
        struct cursor in = cursor_of_bytes(bytes, sizeof bytes);
        assert_int_equal(
            kafka_decode(schema, schema->request, 1, &in, &arena, UINT64_MAX, &request),
            count < NAMES ? STI_OK : STI_E_MESSAGE_TOO_LARGE);
    }
}

/* Give each field of the version a value that is not its default, and each array two items. */
static void fill(const struct kafka_type *type, int16_t version, uint8_t *object)
{
    static const char *const texts[] = {"a", "bc", "def"};
    static uint8_t next;

    for (size_t i = 0; i < type->field_count; i++) {
        const struct kafka_field *field = &type->fields[i];
        uint8_t *member = object + field->offset;
        const char *text = texts[++next % 3];

        if ((field->versions >> version & 1) == 0) {
            continue;
        }

        if (fixed_len(field) > 0) {
            for (size_t at = 0; at < fixed_len(field); at++) {
                member[at] =
                    field->kind == KAFKA_KIND_BOOL ? !member[at] : (uint8_t)(next + at) | 1;
            }
        } else if (field->kind == KAFKA_KIND_STRUCT) {
            fill(field->type, version, member);
        } else if (field->type != NULL) {
            uint8_t *items = kafka_new(&arena, field->type, 2);
            fill(field->type, version, items);
            fill(field->type, version, items + field->type->size);
            store_pointer(member, items);
        } else if (field->kind == KAFKA_KIND_RECORDS) {
            struct sti_slice *slice = net_arena_alloc(&arena, 1, sizeof *slice);
            *slice = sti_slice_borrow(text, strlen(text));
            store_pointer(member, slice);
        } else {
            store_pointer(member, text);
        }

        if (field->kind == KAFKA_KIND_ARRAY) {
            store_count(member, 2);
        } else if (field->kind >= KAFKA_KIND_TEXT && field->kind <= KAFKA_KIND_RECORDS) {
            store_count(member, 1);
        }
    }
}

/* A message survives a round trip, and no shorter part of it is valid. */
static void check_message(const struct kafka_schema *schema, const struct kafka_type *type,
                          int16_t version, const void *message)
{
    struct kafka_bytes bytes = encode(schema, type, version, message);
    for (uint32_t len = 0; len <= bytes.len; len++) {
        uint8_t *part = malloc(len + 1); /* the sanitizer sees a read after its end */
        assert_non_null(part);
        memcpy(part + 1, bytes.data, len);
        struct cursor in = cursor_of_bytes(part + 1, len);
        struct net_arena memory = {0};
        void *copy;
        assert_int_equal(kafka_decode(schema, type, version, &in, &memory, UINT64_MAX, &copy),
                         len < bytes.len ? STI_E_INVALID_ARGUMENT : STI_OK);

        if (len == bytes.len) {
            assert_int_equal(in.left, 0);
            assert_same(encode(schema, type, version, copy), bytes);
        }

        net_arena_fini(&memory);
        free(part);
    }
}

static void every_message_in_every_version(void **state)
{
    (void)state;

    for (size_t i = 0; kafka_schemas[i] != NULL; i++) {
        const struct kafka_schema *schema = kafka_schemas[i];
        assert_ptr_equal(kafka_schema_find(schema->key), schema);

        for (int16_t version = schema->version_min; version <= schema->version_max; version++) {
            for (int side = 0; side < 2; side++) {
                const struct kafka_type *type = side == 0 ? schema->request : schema->response;
                void *message = kafka_new(&arena, type, 1);
                check_message(schema, type, version, message);
                fill(type, version, message);
                check_message(schema, type, version, message);
            }
        }
    }

    assert_null(kafka_schema_find(-1));
}

enum { TRIM_CAPACITY = KAFKA_TRIM_RESERVE_BYTES + 6000, TOO_LARGE_BYTES = 7000 };

/* A Produce frame without its size. Two topics have a batch of `len` bytes on either side of a
 * batch that fits into TRIM_CAPACITY. The topic between them has no partitions. */
static struct kafka_bytes produce_frame(int16_t version, size_t len)
{
    static uint8_t bytes[TOO_LARGE_BYTES];
    for (size_t i = 0; i < sizeof bytes; i++) {
        bytes[i] = (uint8_t)i;
    }

    struct sti_slice outer = sti_slice_borrow(bytes, len), inner = sti_slice_borrow(bytes, 2000);
    struct kafka_produce_request_partition_data partitions[] = {
        {.index = 0, .records = {&outer, len > 0}},
        {.index = 1, .records = {&inner, 1}},
        {.index = 2, .records = {&outer, len > 0}}};
    struct kafka_produce_request_topic_data topics[] = {
        {.name = "a", .partition_data = partitions, .partition_data_count = 3},
        {.name = "empty", .partition_data = partitions},
        {.name = "b", .partition_data = partitions, .partition_data_count = 3}};
    struct kafka_produce_request request = {.transactional_id = version % 2 == 0 ? "id" : NULL,
                                            .topic_data = topics,
                                            .topic_data_count = 3};

    const struct kafka_schema *schema = &kafka_schema_produce;
    struct kafka_bytes body = encode(schema, schema->request, version, &request);
    struct kafka_bytes header =
        unhex(version >= schema->flexible_from ? "0000 0000 00000007 0001 63 01 05 02 abcd"
                                               : "0000 0000 00000007 0001 63");

    uint8_t *frame = net_arena_alloc(&arena, header.len + body.len, 1);
    memcpy(frame, header.data, header.len);
    memcpy(frame + header.len, body.data, body.len);
    store_be16(frame + 2, (uint16_t)version);
    return (struct kafka_bytes){frame, header.len + body.len};
}

static void batches_that_do_not_fit_become_empty(void **state)
{
    (void)state;
    uint8_t *buffer = net_arena_alloc(&arena, TRIM_CAPACITY, 1);

    for (int16_t version = 0; version <= kafka_schema_produce.version_max; version++) {
        struct kafka_bytes frame = produce_frame(version, TOO_LARGE_BYTES);
        for (size_t piece = 1; piece <= 65536; piece *= 16) {
            struct kafka_trim trim = {.data = buffer, .capacity = TRIM_CAPACITY};
            for (size_t pos = 0; pos < frame.len; pos += piece) {
                assert_true(kafka_trim_add(&trim, frame.data + pos, MIN(piece, frame.len - pos)));
            }
            assert_same((struct kafka_bytes){buffer, (uint32_t)trim.len},
                        produce_frame(version, 0));
        }
    }
}

static void a_damaged_request_is_trimmed_within_its_buffer(void **state)
{
    (void)state;
    enum { FRAMING_BYTES = 48 }; /* reaches into the first batch */
    uint8_t *buffer = net_arena_alloc(&arena, TRIM_CAPACITY, 1);

    for (int16_t version = 8; version <= 9; version++) {
        struct kafka_bytes frame = produce_frame(version, TOO_LARGE_BYTES);
        for (size_t pos = 0; pos < FRAMING_BYTES; pos++) {
            struct kafka_trim trim = {.data = buffer, .capacity = TRIM_CAPACITY};
            assert_true(kafka_trim_add(&trim, frame.data, pos));
            bool goes_on = kafka_trim_add(&trim, &(uint8_t){0xff}, 1);

            for (int i = 0; goes_on && i < 40; i++) { /* more than the buffer holds */
                goes_on = kafka_trim_add(&trim, frame.data + pos + 1, frame.len - pos - 1);
                assert_in_range(trim.len, 0, TRIM_CAPACITY);
            }
        }
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(api_versions_of_librdkafka, free_arena),
        cmocka_unit_test_teardown(produce_of_kcat, free_arena),
        cmocka_unit_test_teardown(the_header_of_api_versions_is_never_flexible, free_arena),
        cmocka_unit_test_teardown(records_are_not_copied, free_arena),
        cmocka_unit_test_teardown(null_differs_from_empty, free_arena),
        cmocka_unit_test_teardown(a_zero_byte_does_not_end_a_name, free_arena),
        cmocka_unit_test_teardown(a_long_string_is_not_cut, free_arena),
        cmocka_unit_test_teardown(unknown_tags_are_skipped, free_arena),
        cmocka_unit_test_teardown(memory_is_limited, free_arena),
        cmocka_unit_test_teardown(items_are_limited, free_arena),
        cmocka_unit_test_teardown(zero_bytes_count_as_items, free_arena),
        cmocka_unit_test_teardown(every_message_in_every_version, free_arena),
        cmocka_unit_test_teardown(batches_that_do_not_fit_become_empty, free_arena),
        cmocka_unit_test_teardown(a_damaged_request_is_trimmed_within_its_buffer, free_arena),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
