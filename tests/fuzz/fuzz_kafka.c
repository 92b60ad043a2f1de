/* fuzz_kafka.c -- the codec of the Kafka protocol: the header, and every message in every version.
 *
 * An input is a byte that limits the memory, and a frame without its size. Any API key and any
 * version select one of the tables. The body is read as a request and as a response. What is
 * accepted must encode to bytes that decode and encode to the same bytes again. The frame is also
 * trimmed, as if it were too large, and the result is read in the same way.
 */
#include <string.h>

#include "codec.h"
#include "fuzz.h"
#include "streamit/minmax.h"
#include "trim.h"

static const struct kafka_schema *choose_schema(int16_t key)
{
    const struct kafka_schema *schema = kafka_schema_find(key);
    size_t count = 1;
    while (kafka_schemas[count] != NULL) {
        count++;
    }
    return schema != NULL ? schema : kafka_schemas[(uint16_t)key % count];
}

/* @return the bytes in one piece, which the caller frees */
static uint8_t *encode(const struct kafka_schema *schema, const struct kafka_type *type,
                       int16_t version, const void *message, struct net_arena *arena, size_t *len)
{
    struct kafka_encoded out;
    FUZZ_EXPECT(kafka_encode(schema, type, version, message, arena, &out) == STI_OK);
    uint8_t *bytes = slices_join(out.slices, out.count, len);
    FUZZ_EXPECT(bytes != NULL && *len == out.len);
    return bytes;
}

static void check_round_trip(const struct kafka_schema *schema, const struct kafka_type *type,
                             int16_t version, const void *message, struct net_arena *arena)
{
    size_t first_len, second_len;
    uint8_t *first = encode(schema, type, version, message, arena, &first_len);
    struct cursor in = cursor_of_bytes(first, first_len);
    void *copy;

    FUZZ_EXPECT(kafka_decode(schema, type, version, &in, arena, UINT64_MAX, &copy) == STI_OK);
    FUZZ_EXPECT(in.left == 0);
    uint8_t *second = encode(schema, type, version, copy, arena, &second_len);
    FUZZ_EXPECT(first_len == second_len && memcmp(first, second, first_len) == 0);

    free(second);
    free(first);
}

static void check_frame(const uint8_t *data, size_t len, uint64_t bytes_max)
{
    struct cursor body = cursor_of_bytes(data, len);
    struct kafka_header header;

    if (!kafka_decode_header(&body, &header)) {
        return;
    }

    const struct kafka_schema *schema = choose_schema(header.key);
    int16_t version = (int16_t)((uint16_t)header.version % (schema->version_max + 1));

    for (int side = 0; side < 2; side++) {
        const struct kafka_type *type = side == 0 ? schema->request : schema->response;
        struct cursor in = body;
        struct net_arena arena = {0};
        void *message;
        int rc = side == 0 ? kafka_decode_request(schema, version, &in, &arena, bytes_max, &message)
                           : kafka_decode(schema, type, version, &in, &arena, bytes_max, &message);

        /* The arena's blocks add some bytes to both bounds. */
        FUZZ_EXPECT(arena.spent <= 8192 + 2 * bytes_max && arena.spent <= 8192 + 100 * len);

        if (rc == STI_OK) {
            check_round_trip(schema, type, version, message, &arena);
        } else {
            FUZZ_EXPECT(rc == STI_E_INVALID_ARGUMENT || rc == STI_E_RESOURCE_EXHAUSTED ||
                        (rc == STI_E_MESSAGE_TOO_LARGE && len > KAFKA_ITEMS_MAX));
            FUZZ_EXPECT(message == NULL);
        }
        net_arena_fini(&arena);
    }
}

/* The seed selects the capacity and the pieces. Below the reserve, only tiny batches are kept. */
static void check_trimmed(const uint8_t *data, size_t len, size_t seed)
{
    size_t capacity = 16 * (seed + 1) + (seed % 8 == 0 ? KAFKA_TRIM_RESERVE_BYTES : 0);
    struct kafka_trim trim = {.data = malloc(capacity), .capacity = capacity};
    FUZZ_EXPECT(trim.data != NULL);

    bool fits = true;
    for (size_t pos = 0; fits && pos < len; seed++) {
        size_t piece = MIN(len - pos, (size_t)1 << (seed % 12));
        fits = kafka_trim_add(&trim, data + pos, piece);
        pos += piece;
        FUZZ_EXPECT(trim.len <= capacity && trim.len <= pos);
    }

    if (fits) {
        check_frame(trim.data, trim.len, UINT32_MAX);
    }
    free(trim.data);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    size_t limit = fuzz_byte(&data, &len);

    check_frame(data, len, limit == 0 ? UINT32_MAX : limit * 16);
    check_trimmed(data, len, limit);
    return 0;
}
