/* encode.c -- writes the structs of messages.h as a list of slices.
 *
 * The same functions run twice. The first pass only counts bytes and slices, so the second writes
 * into memory of the exact size and cannot fail. Records are not copied:
 *
 *     memory   | size, header, fields | fields |  fields |
 *     slices   |          0           | 2      |  5      |
 *     records                        1       3, 4
 */
#include "lib/base/encoding.h"
#include "members.h"
#include "messages.h"

enum { NULL_LEN = -1, UNCHECKED_BYTES_MAX = 16 << 10 };

struct encoder {
    uint8_t *memory;          /* NULL in the first pass */
    struct sti_slice *slices; /* NULL in the first pass */
    uint64_t memory_len, records_len;
    uint64_t piece_start; /* the memory from here on is in no slice yet */
    uint32_t slice_count;
    uint32_t version_bit;
    bool flexible, too_long;
    int16_t error_code; /* see struct kafka_encoded */
};

static inline void put(struct encoder *enc, const void *data, size_t len)
{
    if (enc->memory != NULL && len > 0) {
        memcpy(enc->memory + enc->memory_len, data, len);
    }
    enc->memory_len += len;
}

static void put8(struct encoder *enc, uint8_t value)
{
    put(enc, &value, sizeof value);
}

static void put16(struct encoder *enc, uint16_t value)
{
    put(enc, &(uint16_t){htobe16(value)}, sizeof value);
}

static void put32(struct encoder *enc, uint32_t value)
{
    put(enc, &(uint32_t){htobe32(value)}, sizeof value);
}

static void put64(struct encoder *enc, const void *member)
{
    uint64_t value;
    memcpy(&value, member, sizeof value);
    put(enc, &(uint64_t){htobe64(value)}, sizeof value);
}

static inline void put_uvarint(struct encoder *enc, uint64_t value)
{
    enc->memory_len += enc->memory != NULL ? store_uvarint(enc->memory + enc->memory_len, value)
                                           : uvarint_len(value);
}

static void put_int16(struct encoder *enc, const struct kafka_field *field, int16_t value)
{
    put16(enc, (uint16_t)value);
    if (value != 0 && enc->error_code == 0 && strstr(field->name, "error_code") != NULL) {
        enc->error_code = value;
    }
}

/* Write a length or a count. Where the version does not allow null, null is written as empty. */
static inline void put_len(struct encoder *enc, const struct kafka_field *field, int64_t len)
{
    if (len == NULL_LEN && (field->nullable & enc->version_bit) == 0) {
        len = 0;
    }

    bool is_string = prefix_len(field) == 2;
    enc->too_long |= is_string && len > KAFKA_STRING_LEN_MAX;

    if (enc->flexible) {
        put_uvarint(enc, (uint64_t)(len + 1));
    } else if (is_string) {
        put16(enc, (uint16_t)len);
    } else {
        put32(enc, (uint32_t)len);
    }
}

static void put_bytes(struct encoder *enc, const struct kafka_field *field,
                      const struct kafka_bytes *bytes)
{
    put_len(enc, field, bytes->data != NULL ? (int64_t)bytes->len : NULL_LEN);
    if (bytes->data != NULL) {
        put(enc, bytes->data, bytes->len);
    }
}

static bool is_zero(const uint8_t *text)
{
    return text[0] == KAFKA_ZERO_FIRST && text[1] == KAFKA_ZERO_SECOND;
}

/* Write a string, and restore the zero bytes that the decoder has replaced. */
static void put_string(struct encoder *enc, const struct kafka_field *field, const char *text)
{
    static const char zero[] = {(char)KAFKA_ZERO_FIRST, (char)KAFKA_ZERO_SECOND, '\0'};

    if (text == NULL) {
        put_len(enc, field, NULL_LEN);
        return;
    }

    const uint8_t *bytes = (const uint8_t *)text;
    size_t len = strlen(text), zeros = 0;
    for (size_t i = strstr(text, zero) != NULL ? 0 : len; i < len; i++) {
        zeros += is_zero(bytes + i);
    }

    put_len(enc, field, (int64_t)(len - zeros));
    if (zeros == 0 || enc->memory == NULL) {
        put(enc, text, len - zeros);
        return;
    }

    for (size_t i = 0; i < len; i += 1 + is_zero(bytes + i)) {
        put8(enc, is_zero(bytes + i) ? 0 : bytes[i]);
    }
}

/* Make a slice of the memory that was written since the last one. */
static void end_piece(struct encoder *enc)
{
    if (enc->memory_len == enc->piece_start) {
        return;
    }
    if (enc->slices != NULL) {
        enc->slices[enc->slice_count] =
            sti_slice_borrow(enc->memory + enc->piece_start, enc->memory_len - enc->piece_start);
    }

    enc->slice_count++;
    enc->piece_start = enc->memory_len;
}

/* Records are never written as null: not every client can read that. */
static void put_records(struct encoder *enc, const struct kafka_field *field,
                        const struct kafka_records *records)
{
    uint64_t len = sti_slices_len(records->slices, records->count);

    put_len(enc, field, (int64_t)len);
    enc->records_len += len;

    for (uint32_t i = 0; i < records->count; i++) {
        if (records->slices[i].len == 0) {
            continue;
        }

        end_piece(enc);
        if (enc->slices != NULL) {
            enc->slices[enc->slice_count] = records->slices[i];
        }
        enc->slice_count++;
    }
}

/* NOLINTBEGIN(misc-no-recursion): as deep as the tables */

static void put_struct(struct encoder *enc, const struct kafka_type *type, const uint8_t *object);

static void put_array(struct encoder *enc, const struct kafka_field *field, const uint8_t *member)
{
    const uint8_t *items = load_pointer(member);
    int64_t count = items != NULL ? (int64_t)load_count(member) : NULL_LEN;

    put_len(enc, field, count);
    for (int64_t i = 0; i < count; i++) {
        put_struct(enc, field->type, items + i * field->type->size);
    }
}

/* Most fields are numbers, which cost less than a call. */
__attribute__((always_inline)) static inline void
put_field(struct encoder *enc, const struct kafka_field *field, const void *member)
{
    switch ((enum kafka_kind)field->kind) {
    case KAFKA_KIND_BOOL:
    case KAFKA_KIND_INT8:
        put8(enc, *(const uint8_t *)member);
        break;
    case KAFKA_KIND_INT16:
        put_int16(enc, field, *(const int16_t *)member);
        break;
    case KAFKA_KIND_INT32:
        put32(enc, *(const uint32_t *)member);
        break;
    case KAFKA_KIND_INT64:
    case KAFKA_KIND_FLOAT64:
        put64(enc, member);
        break;
    case KAFKA_KIND_UUID:
        put(enc, member, KAFKA_UUID_LEN);
        break;
    case KAFKA_KIND_STRING:
        put_string(enc, field, *(const char *const *)member);
        break;
    case KAFKA_KIND_TEXT:
    case KAFKA_KIND_BYTES:
        put_bytes(enc, field, member);
        break;
    case KAFKA_KIND_RECORDS:
        put_records(enc, field, member);
        break;
    case KAFKA_KIND_STRUCT:
        put_struct(enc, field->type, member);
        break;
    case KAFKA_KIND_POINTER:
        put8(enc, load_pointer(member) != NULL ? 1 : UINT8_MAX);
        if (load_pointer(member) != NULL) {
            put_struct(enc, field->type, load_pointer(member));
        }
        break;
    case KAFKA_KIND_ARRAY:
        put_array(enc, field, member);
        break;
    }
}

/* @param chosen  bit N: write field N */
static void put_tagged_fields(struct encoder *enc, const struct kafka_type *type,
                              const uint8_t *object, uint32_t chosen)
{
    put_uvarint(enc, chosen == 0 ? 0 : (uint64_t)__builtin_popcount(chosen));
    for (; chosen != 0; chosen &= chosen - 1) {
        const struct kafka_field *field = &type->fields[__builtin_ctz(chosen)];
        struct encoder size = {.version_bit = enc->version_bit, .flexible = true};
        put_field(&size, field, object + field->offset);
        put_uvarint(enc, field->tag);
        put_uvarint(enc, size.memory_len + size.records_len);
        put_field(enc, field, object + field->offset);
    }
}

static void put_struct(struct encoder *enc, const struct kafka_type *type, const uint8_t *object)
{
    /* The compiler would read the table's address and length again after each byte written. */
    const struct kafka_field *end = type->fields + type->field_count;
    uint32_t tagged = 0;

    for (const struct kafka_field *field = type->fields; field < end; field++) {
        if ((field->versions & enc->version_bit) == 0) {
            continue;
        }

        if (!field->tagged) {
            put_field(enc, field, object + field->offset);
        } else if (!kafka_member_is_default(field, object + field->offset)) {
            tagged |= 1u << (field - type->fields);
        }
    }

    if (enc->flexible && !type->bare) {
        put_tagged_fields(enc, type, object, tagged);
    }
}

/* NOLINTEND(misc-no-recursion) */

/* Charge the client for an encoding before it is allocated. A request that has had an effect must
 * get a response, so what it has reserved, the size of its own frame and a little more always
 * pass. */
static int reserve(struct net_arena *arena, uint64_t bytes, struct sti_err *err)
{
    uint64_t granted = arena->charged + arena->message_bytes + UNCHECKED_BYTES_MAX;
    return arena->spent + bytes <= granted ? STI_OK : net_arena_reserve(arena, bytes, err);
}

/* Encode a message after `start.memory_len` bytes, which the caller fills in through `head`. */
static int encode(struct encoder start, const struct kafka_type *type, const void *message,
                  struct net_arena *arena, uint64_t bytes_max, uint8_t **head,
                  struct kafka_encoded *out)
{
    *out = (struct kafka_encoded){0};
    struct encoder size = start;
    put_struct(&size, type, message);
    end_piece(&size);

    if (size.too_long || size.memory_len + size.records_len > INT32_MAX) {
        return STI_E_MESSAGE_TOO_LARGE;
    }

    uint64_t bytes = size.slice_count * sizeof *size.slices + size.memory_len;
    int rc = bytes > bytes_max ? STI_E_RESOURCE_EXHAUSTED : reserve(arena, bytes, &out->err);
    if (rc != STI_OK) {
        return rc;
    }

    struct encoder enc = start;
    enc.slices = net_arena_alloc_raw(arena, size.slice_count * sizeof *enc.slices);

    enc.memory = net_arena_alloc_raw(arena, size.memory_len);
    if (enc.slices == NULL || enc.memory == NULL) {
        return STI_E_NO_MEMORY;
    }

    put_struct(&enc, type, message);
    end_piece(&enc);
    *head = enc.memory;
    out->slices = enc.slices;
    out->count = enc.slice_count;
    out->error_code = enc.error_code;
    out->len = enc.memory_len + enc.records_len;
    return STI_OK;
}

static struct encoder encoder_for(const struct kafka_schema *schema, int16_t version)
{
    return (struct encoder){.version_bit = 1u << version,
                            .flexible = version >= schema->flexible_from};
}

int kafka_encode(const struct kafka_schema *schema, const struct kafka_type *type, int16_t version,
                 const void *message, struct net_arena *arena, struct kafka_encoded *out)
{
    uint8_t *head;
    return encode(encoder_for(schema, version), type, message, arena, UINT64_MAX, &head, out);
}

int kafka_encode_response(const struct kafka_schema *schema, int16_t version,
                          int32_t correlation_id, const void *response, struct net_arena *arena,
                          uint64_t bytes_max, struct kafka_encoded *out)
{
    struct encoder start = encoder_for(schema, version);

    /* A client reads the response to ApiVersions before it knows the server's versions. */
    bool has_tags = start.flexible && schema != &kafka_schema_api_versions;

    start.memory_len = 4 + 4 + (has_tags ? 1 : 0);
    uint8_t *head;
    int rc = encode(start, schema->response, response, arena, bytes_max, &head, out);
    if (rc != STI_OK) {
        return rc;
    }

    store_be32(head, (uint32_t)(out->len - 4));
    store_be32(head + 4, (uint32_t)correlation_id);

    if (has_tags) {
        head[8] = 0;
    }
    return STI_OK;
}
