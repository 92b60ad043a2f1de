/* messages.h -- a C struct for each struct of the protocol, made from the files in tables/.
 *
 * `KAFKA_STRUCT(fetch_request, ...)` gives `struct kafka_fetch_request` and its descriptor
 * `kafka_fetch_request_type`. `KAFKA_API(Fetch, fetch, ...)` gives `kafka_schema_fetch`.
 */
#ifndef STREAMIT_KAFKA_CODEC_MESSAGES_H
#define STREAMIT_KAFKA_CODEC_MESSAGES_H

#include "codec.h"

/* clang-format off */

/* The types of the tables: the form of the member, its C type, its kind, and its descriptor. */
#define KAFKA_TYPE_BOOL       VALUE, bool,               KAFKA_KIND_BOOL,    NULL
#define KAFKA_TYPE_INT8       VALUE, int8_t,             KAFKA_KIND_INT8,    NULL
#define KAFKA_TYPE_INT16      VALUE, int16_t,            KAFKA_KIND_INT16,   NULL
#define KAFKA_TYPE_UINT16     VALUE, uint16_t,           KAFKA_KIND_INT16,   NULL
#define KAFKA_TYPE_INT32      VALUE, int32_t,            KAFKA_KIND_INT32,   NULL
#define KAFKA_TYPE_INT64      VALUE, int64_t,            KAFKA_KIND_INT64,   NULL
#define KAFKA_TYPE_FLOAT64    VALUE, double,             KAFKA_KIND_FLOAT64, NULL
#define KAFKA_TYPE_UUID       UUID,  uint8_t,            KAFKA_KIND_UUID,    NULL
#define KAFKA_TYPE_STRING     VALUE, const char *,       KAFKA_KIND_STRING,  NULL
#define KAFKA_TYPE_TEXT       VALUE, struct kafka_bytes,   KAFKA_KIND_TEXT,    NULL
#define KAFKA_TYPE_BYTES      VALUE, struct kafka_bytes,   KAFKA_KIND_BYTES,   NULL
#define KAFKA_TYPE_RECORDS    VALUE, struct kafka_records, KAFKA_KIND_RECORDS, NULL
#define KAFKA_TYPE_STRUCT(s)  VALUE, struct kafka_##s,     KAFKA_KIND_STRUCT,  &kafka_##s##_type
#define KAFKA_TYPE_POINTER(s) VALUE, struct kafka_##s *,   KAFKA_KIND_POINTER, &kafka_##s##_type
#define KAFKA_TYPE_ARRAY(s)   ARRAY, struct kafka_##s,     KAFKA_KIND_ARRAY,   &kafka_##s##_type
#define KAFKA_TYPE_INT8S      ARRAY, int8_t,             KAFKA_KIND_ARRAY,   &kafka_int8_type
#define KAFKA_TYPE_INT32S     ARRAY, int32_t,            KAFKA_KIND_ARRAY,   &kafka_int32_type
#define KAFKA_TYPE_INT64S     ARRAY, int64_t,            KAFKA_KIND_ARRAY,   &kafka_int64_type
#define KAFKA_TYPE_STRINGS    ARRAY, const char *,       KAFKA_KIND_ARRAY,   &kafka_string_type

/* KAFKA_EACH(f, s, rows...) is f(s, row) for each of at most 12 rows. */
#define KAFKA_EACH(f, s, ...) \
    KAFKA_PICK(__VA_ARGS__, 12, 11, 10, 9, 8, 7, 6, 5, 4, 3, 2, 1, 0)(f, s, __VA_ARGS__)
#define KAFKA_PICK(a, b, c, d, e, f, g, h, i, j, k, l, count, ...) KAFKA_EACH_##count
#define KAFKA_EACH_1(f, s, row) f(s, row)
#define KAFKA_EACH_2(f, s, row, ...) f(s, row) KAFKA_EACH_1(f, s, __VA_ARGS__)
#define KAFKA_EACH_3(f, s, row, ...) f(s, row) KAFKA_EACH_2(f, s, __VA_ARGS__)
#define KAFKA_EACH_4(f, s, row, ...) f(s, row) KAFKA_EACH_3(f, s, __VA_ARGS__)
#define KAFKA_EACH_5(f, s, row, ...) f(s, row) KAFKA_EACH_4(f, s, __VA_ARGS__)
#define KAFKA_EACH_6(f, s, row, ...) f(s, row) KAFKA_EACH_5(f, s, __VA_ARGS__)
#define KAFKA_EACH_7(f, s, row, ...) f(s, row) KAFKA_EACH_6(f, s, __VA_ARGS__)
#define KAFKA_EACH_8(f, s, row, ...) f(s, row) KAFKA_EACH_7(f, s, __VA_ARGS__)
#define KAFKA_EACH_9(f, s, row, ...) f(s, row) KAFKA_EACH_8(f, s, __VA_ARGS__)
#define KAFKA_EACH_10(f, s, row, ...) f(s, row) KAFKA_EACH_9(f, s, __VA_ARGS__)
#define KAFKA_EACH_11(f, s, row, ...) f(s, row) KAFKA_EACH_10(f, s, __VA_ARGS__)
#define KAFKA_EACH_12(f, s, row, ...) f(s, row) KAFKA_EACH_11(f, s, __VA_ARGS__)

/* KAFKA_CALL expands its arguments before it counts them, so that a type becomes four. */
#define KAFKA_CALL(f, ...) f(__VA_ARGS__)
#define KAFKA_UNPACK(...) __VA_ARGS__

/* NOLINTBEGIN(bugprone-macro-parentheses): the arguments are types and names */
#define KAFKA_MEMBER(s, row) KAFKA_MEMBER_OF_ROW(KAFKA_UNPACK row, 0)
#define KAFKA_MEMBER_OF_ROW(...) KAFKA_MEMBER_OF_COLUMNS(__VA_ARGS__)
#define KAFKA_MEMBER_OF_COLUMNS(name, versions, type, ...) \
    KAFKA_CALL(KAFKA_DECLARE, name, KAFKA_TYPE_##type)
#define KAFKA_DECLARE(name, form, c_type, kind, descriptor) KAFKA_DECLARE_##form(c_type, name)
#define KAFKA_DECLARE_VALUE(c_type, name) c_type name;
#define KAFKA_DECLARE_UUID(c_type, name)  c_type name[KAFKA_UUID_LEN];
#define KAFKA_DECLARE_ARRAY(c_type, name) c_type *name; uint32_t name##_count;
/* NOLINTEND(bugprone-macro-parentheses) */

#define KAFKA_STRUCT(s, ...) \
    struct kafka_##s { KAFKA_EACH(KAFKA_MEMBER, s, __VA_ARGS__) }; \
    extern const struct kafka_type kafka_##s##_type;
#define KAFKA_API(title, api, ...) extern const struct kafka_schema kafka_schema_##api;
#include "tables/all.def"

/* clang-format on */

#endif /* STREAMIT_KAFKA_CODEC_MESSAGES_H */
