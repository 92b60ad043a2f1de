/* messages.h -- a C struct for each struct of the protocol, made from the files in tables/.
 *
 * `KFK_STRUCT(fetch_request, ...)` gives `struct kfk_fetch_request` and its descriptor
 * `kfk_fetch_request_type`. `KFK_API(Fetch, fetch, ...)` gives `kfk_schema_fetch`.
 */
#ifndef STREAMIT_KAFKA_CODEC_MESSAGES_H
#define STREAMIT_KAFKA_CODEC_MESSAGES_H

#include "codec.h"

/* clang-format off */

/* The types of the tables: the form of the member, its C type, its kind, and its descriptor. */
#define KFK_TYPE_BOOL       VALUE, bool,               KFK_KIND_BOOL,    NULL
#define KFK_TYPE_INT8       VALUE, int8_t,             KFK_KIND_INT8,    NULL
#define KFK_TYPE_INT16      VALUE, int16_t,            KFK_KIND_INT16,   NULL
#define KFK_TYPE_UINT16     VALUE, uint16_t,           KFK_KIND_INT16,   NULL
#define KFK_TYPE_INT32      VALUE, int32_t,            KFK_KIND_INT32,   NULL
#define KFK_TYPE_INT64      VALUE, int64_t,            KFK_KIND_INT64,   NULL
#define KFK_TYPE_FLOAT64    VALUE, double,             KFK_KIND_FLOAT64, NULL
#define KFK_TYPE_UUID       UUID,  uint8_t,            KFK_KIND_UUID,    NULL
#define KFK_TYPE_STRING     VALUE, const char *,       KFK_KIND_STRING,  NULL
#define KFK_TYPE_TEXT       VALUE, struct kfk_bytes,   KFK_KIND_TEXT,    NULL
#define KFK_TYPE_BYTES      VALUE, struct kfk_bytes,   KFK_KIND_BYTES,   NULL
#define KFK_TYPE_RECORDS    VALUE, struct kfk_records, KFK_KIND_RECORDS, NULL
#define KFK_TYPE_STRUCT(s)  VALUE, struct kfk_##s,     KFK_KIND_STRUCT,  &kfk_##s##_type
#define KFK_TYPE_POINTER(s) VALUE, struct kfk_##s *,   KFK_KIND_POINTER, &kfk_##s##_type
#define KFK_TYPE_ARRAY(s)   ARRAY, struct kfk_##s,     KFK_KIND_ARRAY,   &kfk_##s##_type
#define KFK_TYPE_INT8S      ARRAY, int8_t,             KFK_KIND_ARRAY,   &kfk_int8_type
#define KFK_TYPE_INT32S     ARRAY, int32_t,            KFK_KIND_ARRAY,   &kfk_int32_type
#define KFK_TYPE_INT64S     ARRAY, int64_t,            KFK_KIND_ARRAY,   &kfk_int64_type
#define KFK_TYPE_STRINGS    ARRAY, const char *,       KFK_KIND_ARRAY,   &kfk_string_type

/* KFK_EACH(f, s, rows...) is f(s, row) for each of at most 12 rows. */
#define KFK_EACH(f, s, ...) \
    KFK_PICK(__VA_ARGS__, 12, 11, 10, 9, 8, 7, 6, 5, 4, 3, 2, 1, 0)(f, s, __VA_ARGS__)
#define KFK_PICK(a, b, c, d, e, f, g, h, i, j, k, l, count, ...) KFK_EACH_##count
#define KFK_EACH_1(f, s, row) f(s, row)
#define KFK_EACH_2(f, s, row, ...) f(s, row) KFK_EACH_1(f, s, __VA_ARGS__)
#define KFK_EACH_3(f, s, row, ...) f(s, row) KFK_EACH_2(f, s, __VA_ARGS__)
#define KFK_EACH_4(f, s, row, ...) f(s, row) KFK_EACH_3(f, s, __VA_ARGS__)
#define KFK_EACH_5(f, s, row, ...) f(s, row) KFK_EACH_4(f, s, __VA_ARGS__)
#define KFK_EACH_6(f, s, row, ...) f(s, row) KFK_EACH_5(f, s, __VA_ARGS__)
#define KFK_EACH_7(f, s, row, ...) f(s, row) KFK_EACH_6(f, s, __VA_ARGS__)
#define KFK_EACH_8(f, s, row, ...) f(s, row) KFK_EACH_7(f, s, __VA_ARGS__)
#define KFK_EACH_9(f, s, row, ...) f(s, row) KFK_EACH_8(f, s, __VA_ARGS__)
#define KFK_EACH_10(f, s, row, ...) f(s, row) KFK_EACH_9(f, s, __VA_ARGS__)
#define KFK_EACH_11(f, s, row, ...) f(s, row) KFK_EACH_10(f, s, __VA_ARGS__)
#define KFK_EACH_12(f, s, row, ...) f(s, row) KFK_EACH_11(f, s, __VA_ARGS__)

/* KFK_CALL expands its arguments before it counts them, so that a type becomes four. */
#define KFK_CALL(f, ...) f(__VA_ARGS__)
#define KFK_UNPACK(...) __VA_ARGS__

/* NOLINTBEGIN(bugprone-macro-parentheses): the arguments are types and names */
#define KFK_MEMBER(s, row) KFK_MEMBER_OF_ROW(KFK_UNPACK row, 0)
#define KFK_MEMBER_OF_ROW(...) KFK_MEMBER_OF_COLUMNS(__VA_ARGS__)
#define KFK_MEMBER_OF_COLUMNS(name, versions, type, ...) KFK_CALL(KFK_DECLARE, name, KFK_TYPE_##type)
#define KFK_DECLARE(name, form, c_type, kind, descriptor) KFK_DECLARE_##form(c_type, name)
#define KFK_DECLARE_VALUE(c_type, name) c_type name;
#define KFK_DECLARE_UUID(c_type, name)  c_type name[KFK_UUID_LEN];
#define KFK_DECLARE_ARRAY(c_type, name) c_type *name; uint32_t name##_count;
/* NOLINTEND(bugprone-macro-parentheses) */

#define KFK_STRUCT(s, ...) \
    struct kfk_##s { KFK_EACH(KFK_MEMBER, s, __VA_ARGS__) }; \
    extern const struct kfk_type kfk_##s##_type;
#define KFK_API(title, api, ...) extern const struct kfk_schema kfk_schema_##api;
#include "tables/all.def"

/* clang-format on */

#endif /* STREAMIT_KAFKA_CODEC_MESSAGES_H */
