/* json_out.h -- appends JSON to a buffer. As always, the caller checks `failed` at the end. */
#ifndef STREAMIT_LIB_SERDE_JSON_OUT_H
#define STREAMIT_LIB_SERDE_JSON_OUT_H

#include <endian.h>
#include <string.h>

#ifdef __SSE2__
#include <emmintrin.h>
#endif

#include "lib/base/buffer.h"

/* Make room for `len` more bytes, which is not 0, without adding them.
 * @return where they go; NULL if memory has run out */
static inline uint8_t *json_reserve(struct buffer *out, size_t len)
{
    if (len > out->capacity - out->len) {
        if (buffer_extend(out, len) == NULL) {
            return NULL;
        }
        out->len -= len;
    }
    return out->data + out->len;
}

/* Append text that is JSON already. */
static inline void json_put_bytes(struct buffer *out, const void *data, size_t len)
{
    uint8_t *to = len > 0 ? json_reserve(out, len) : NULL;
    if (to != NULL) {
        memcpy(to, data, len);
        out->len += len;
    }
}

static inline void json_put(struct buffer *out, const char *text)
{
    json_put_bytes(out, text, strlen(text));
}

void json_put_integer(struct buffer *out, int64_t value);
/* Append a string in quotes. @return false, with nothing appended, unless the text is UTF-8 */
bool json_put_string(struct buffer *out, const void *text, size_t len);
/* Append bytes as a string in Base64. */
void json_put_base64(struct buffer *out, const void *data, size_t len);
/* Append valid JSON without its white space. */
void json_put_compact(struct buffer *out, const char *text, size_t len);

/* True for the ASCII characters that a string has without an escape. */
static inline bool json_is_plain(uint8_t byte)
{
    return (int8_t)byte >= ' ' && byte != '"' && byte != '\\';
}

#ifdef __SSE2__
enum { JSON_STEP = 16 };

/* Count how many of JSON_STEP bytes are plain, from the first on. Bytes from 0x80 are negative. */
static inline size_t json_plain_count(const uint8_t *at)
{
    __m128i bytes = _mm_loadu_si128((const void *)at);
    __m128i others = _mm_cmplt_epi8(bytes, _mm_set1_epi8(' '));

    others = _mm_or_si128(others, _mm_cmpeq_epi8(bytes, _mm_set1_epi8('"')));
    others = _mm_or_si128(others, _mm_cmpeq_epi8(bytes, _mm_set1_epi8('\\')));
    return (size_t)__builtin_ctz((unsigned)_mm_movemask_epi8(others) | 1u << JSON_STEP);
}
#else
enum { JSON_STEP = 8 };

/* The same in one word. A subtraction sets the high bit of a byte that is too small. Its borrow can
 * only disturb later bytes. */
static inline size_t json_plain_count(const uint8_t *at)
{
    const uint64_t ones = UINT64_C(0x0101010101010101);
    uint64_t word;

    memcpy(&word, at, sizeof word);
    word = le64toh(word);
    uint64_t others =
        word | (word - ones * ' ') | ((word ^ ones * '"') - ones) | ((word ^ ones * '\\') - ones);
    others &= ones * 0x80;
    return others == 0 ? 8 : (size_t)__builtin_ctzll(others) / 8;
}
#endif

/* @return the first byte that is not plain, or `end` */
static inline const uint8_t *json_plain_pass(const uint8_t *at, const uint8_t *end)
{
    for (; end - at >= JSON_STEP; at += JSON_STEP) {
        size_t count = json_plain_count(at);
        if (count < JSON_STEP) {
            return at + count;
        }
    }
    while (at < end && json_is_plain(*at)) {
        at++;
    }
    return at;
}

#endif /* STREAMIT_LIB_SERDE_JSON_OUT_H */
