/* messages.c -- the descriptors of all tables, and the defaults of fields. */
#include "messages.h"

#include <stdckdint.h>
#include <stdcountof.h>

#include "members.h"

/* clang-format off */

/* The words of the tables. */
#define ALL                 UINT32_MAX
#define FROM(first)         (UINT32_MAX << (first))
#define UP_TO(last)         (~FROM((last) + 1))
#define RANGE(first, last)  (FROM(first) & UP_TO(last))
#define NULLABLE            .nullable = ALL
#define NULLABLE_FROM(v)    .nullable = FROM(v)
#define TAG(number)         .tagged = true, .tag = (number)
#define DEFAULT(number)     .default_number = (number)
#define DEFAULT_NULL        .default_null = true
#define KEY(number)         .key = (number)
#define VERSIONS(min, max)  .version_min = (min), .version_max = (max)
#define FLEXIBLE_FROM(v)    .flexible_from = (v)
#define NEVER_FLEXIBLE      .flexible_from = INT16_MAX

/* NOLINTBEGIN(bugprone-macro-parentheses): the arguments are names and initializers */
#define FIELD(s, row) FIELD_OF_ROW(s, KAFKA_UNPACK row, )
#define FIELD_OF_ROW(...) FIELD_OF_COLUMNS(__VA_ARGS__)
#define FIELD_OF_COLUMNS(s, member, in_versions, of_type, ...) \
    {.name = #member, .offset = offsetof(struct kafka_##s, member), .versions = in_versions, \
     KAFKA_CALL(FIELD_TYPE, KAFKA_TYPE_##of_type), __VA_ARGS__},
#define FIELD_TYPE(form, c_type, of_kind, descriptor) .kind = of_kind, .type = descriptor
/* NOLINTEND(bugprone-macro-parentheses) */

#define KAFKA_STRUCT(s, ...) \
    static const struct kafka_field s##_fields[] = {KAFKA_EACH(FIELD, s, __VA_ARGS__)}; \
    const struct kafka_type kafka_##s##_type = { \
        s##_fields, countof(s##_fields), sizeof(struct kafka_##s), false};
#define KAFKA_API(title, api, ...) \
    const struct kafka_schema kafka_schema_##api = { \
        #title, &kafka_##api##_request_type, &kafka_##api##_response_type, __VA_ARGS__};
#include "tables/all.def"

const struct kafka_schema *const kafka_schemas[] = {
#define KAFKA_STRUCT(...)
#define KAFKA_API(title, api, ...) &kafka_schema_##api,
#include "tables/all.def"
    NULL};

/* clang-format on */

static const struct kafka_field int8_item = {.name = "", .versions = ALL, .kind = KAFKA_KIND_INT8};
static const struct kafka_field int32_item = {
    .name = "", .versions = ALL, .kind = KAFKA_KIND_INT32};
static const struct kafka_field int64_item = {
    .name = "", .versions = ALL, .kind = KAFKA_KIND_INT64};
static const struct kafka_field string_item = {
    .name = "", .versions = ALL, .kind = KAFKA_KIND_STRING};
const struct kafka_type kafka_int8_type = {&int8_item, 1, sizeof(int8_t), true};
const struct kafka_type kafka_int32_type = {&int32_item, 1, sizeof(int32_t), true};
const struct kafka_type kafka_int64_type = {&int64_item, 1, sizeof(int64_t), true};
const struct kafka_type kafka_string_type = {&string_item, 1, sizeof(const char *), true};

/* What an empty string, empty bytes and an empty array point to. */
static const union {
    max_align_t align;
    char text[1];
} empty;

const struct kafka_schema *kafka_schema_find(int16_t key)
{
    const struct kafka_schema *const *schema = kafka_schemas;
    while (*schema != NULL && (*schema)->key != key) {
        schema++;
    }
    return *schema;
}

void kafka_set_throttle_time(const struct kafka_schema *schema, void *response, int32_t ms)
{
    for (size_t i = 0; i < schema->response->field_count; i++) {
        const struct kafka_field *field = &schema->response->fields[i];
        if (field->kind == KAFKA_KIND_INT32 && strcmp(field->name, "throttle_time_ms") == 0) {
            memcpy((uint8_t *)response + field->offset, &ms, sizeof ms);
            return;
        }
    }
}

/* Write the default of a field of fixed length into zeroed memory. */
static void set_default_number(const struct kafka_field *field, void *member)
{
    if (field->default_number == 0) {
        return;
    }

    switch (field->kind) {
    case KAFKA_KIND_BOOL:
    case KAFKA_KIND_INT8:
        *(int8_t *)member = (int8_t)field->default_number;
        break;
    case KAFKA_KIND_INT16:
        *(int16_t *)member = (int16_t)field->default_number;
        break;
    case KAFKA_KIND_INT32:
        *(int32_t *)member = field->default_number;
        break;
    case KAFKA_KIND_INT64:
        *(int64_t *)member = field->default_number;
        break;
    default:
        break;
    }
}

/* NOLINTBEGIN(misc-no-recursion): as deep as the tables, whatever the input */

/* Write the defaults into a zeroed struct. */
static void set_defaults(const struct kafka_type *type, uint8_t *object)
{
    const struct kafka_field *end = type->fields + type->field_count;

    for (const struct kafka_field *field = type->fields; field < end; field++) {
        uint8_t *member = object + field->offset;

        if (fixed_len(field) > 0) {
            set_default_number(field, member);
        } else if (field->kind == KAFKA_KIND_STRUCT) {
            set_defaults(field->type, member);
        } else if (!field->default_null && field->kind != KAFKA_KIND_RECORDS &&
                   field->kind != KAFKA_KIND_POINTER) {
            store_pointer(member, &empty);
        }
    }
}

static inline bool value_is_default(const struct kafka_field *field, const void *member)
{
    static const uint8_t zeros[KAFKA_UUID_LEN];

    switch (field->kind) {
    case KAFKA_KIND_BOOL:
    case KAFKA_KIND_INT8:
        return *(const int8_t *)member == (int8_t)field->default_number;
    case KAFKA_KIND_INT16:
        return *(const int16_t *)member == (int16_t)field->default_number;
    case KAFKA_KIND_INT32:
        return *(const int32_t *)member == field->default_number;
    case KAFKA_KIND_INT64:
        return *(const int64_t *)member == field->default_number;
    case KAFKA_KIND_FLOAT64:
    case KAFKA_KIND_UUID:
        return memcmp(member, zeros, fixed_len(field)) == 0;
    case KAFKA_KIND_STRUCT:
        return kafka_member_is_default(field, member);
    default:
        break;
    }

    const char *pointer = load_pointer(member);
    if (pointer == NULL) {
        return field->default_null || field->nullable == 0;
    }
    if (field->default_null || field->kind == KAFKA_KIND_POINTER) {
        return false;
    }

    return field->kind == KAFKA_KIND_STRING ? *pointer == '\0' : load_count(member) == 0;
}

bool kafka_member_is_default(const struct kafka_field *field, const uint8_t *member)
{
    if (field->kind != KAFKA_KIND_STRUCT) {
        return value_is_default(field, member);
    }

    for (size_t i = 0; i < field->type->field_count; i++) {
        const struct kafka_field *inner = &field->type->fields[i];
        if (!value_is_default(inner, member + inner->offset)) {
            return false;
        }
    }
    return true;
}

/* NOLINTEND(misc-no-recursion) */

void *kafka_new(struct net_arena *arena, const struct kafka_type *type, size_t count)
{
    size_t len;
    if (ckd_mul(&len, count, type->size)) {
        return NULL;
    }

    uint8_t *items = net_arena_alloc_raw(arena, len);
    if (items == NULL || count == 0) {
        return items;
    }

    memset(items, 0, type->size);
    set_defaults(type, items);

    for (size_t done = type->size; done < len; done *= 2) {
        memcpy(items + done, items, done < len - done ? done : len - done);
    }
    return items;
}
