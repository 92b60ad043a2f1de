/* members.h -- access to the members of a message through their descriptors. Private to codec/. */
#ifndef STREAMIT_KAFKA_CODEC_MEMBERS_H
#define STREAMIT_KAFKA_CODEC_MEMBERS_H

#include <string.h>

#include "codec.h"

/* The size of a number or a UUID, which is the same on the wire and in C. 0 for other kinds. */
static inline size_t fixed_len(const struct kafka_field *field)
{
    static const uint8_t lens[KAFKA_KIND_ARRAY + 1] = {[KAFKA_KIND_BOOL] = 1,
                                                       [KAFKA_KIND_INT8] = 1,
                                                       [KAFKA_KIND_INT16] = 2,
                                                       [KAFKA_KIND_INT32] = 4,
                                                       [KAFKA_KIND_INT64] = 8,
                                                       [KAFKA_KIND_FLOAT64] = 8,
                                                       [KAFKA_KIND_UUID] = KAFKA_UUID_LEN};
    return lens[field->kind];
}

/* The size of a length or a count in a version that is not flexible. */
static inline size_t prefix_len(const struct kafka_field *field)
{
    return field->kind == KAFKA_KIND_STRING || field->kind == KAFKA_KIND_TEXT ? 2 : 4;
}

/* Pointers to structs have many types, so they are copied as bytes. */
static inline void *load_pointer(const uint8_t *member)
{
    void *pointer;
    memcpy((void *)&pointer, member, sizeof pointer);
    return pointer;
}

static inline void store_pointer(uint8_t *member, const void *pointer)
{
    memcpy(member, (const void *)&pointer, sizeof pointer);
}

static inline uint32_t load_count(const uint8_t *array)
{
    uint32_t count;
    memcpy(&count, array + sizeof(void *), sizeof count);
    return count;
}

static inline void store_count(uint8_t *array, uint32_t count)
{
    memcpy(array + sizeof(void *), &count, sizeof count);
}

/* Whether a member holds its default. Such a tagged field is not sent. */
bool kafka_member_is_default(const struct kafka_field *field, const uint8_t *member);

#endif /* STREAMIT_KAFKA_CODEC_MEMBERS_H */
