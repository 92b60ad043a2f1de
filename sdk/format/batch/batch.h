/* batch.h -- the private functions that the files of libstreamit-batch share.
 *
 * These are big-endian loads and stores, inline varints for the hot loops, and the codecs. Their
 * names start with `batch_`, and the library does not export them.
 */
#ifndef STREAMIT_SDK_FORMAT_BATCH_BATCH_H
#define STREAMIT_SDK_FORMAT_BATCH_BATCH_H

#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include "streamit/record_batch.h"

/* Positions in a batch; see the picture in record_batch.h. */
#define BATCH_POS_LENGTH         8u
#define BATCH_POS_EPOCH          12u
#define BATCH_POS_MAGIC          16u
#define BATCH_POS_CRC            17u
#define BATCH_POS_ATTRIBUTES     21u
#define BATCH_POS_LAST_DELTA     23u
#define BATCH_POS_BASE_TIMESTAMP 27u
#define BATCH_POS_MAX_TIMESTAMP  35u
#define BATCH_POS_PRODUCER_ID    43u
#define BATCH_POS_PRODUCER_EPOCH 51u
#define BATCH_POS_BASE_SEQUENCE  53u
#define BATCH_POS_RECORD_COUNT   57u
#define BATCH_VARINT_LEN_MAX     10u

/* Propagate a CRC difference over `len` more bytes of any content. For a and a' of equal length,
 * crc(a' + b) = crc(a + b) ^ batch_crc_shift(crc(a) ^ crc(a'), length of b). */
uint32_t batch_crc_shift(uint32_t difference, uint64_t len);

static inline uint16_t batch_load16(const uint8_t *p)
{
    uint16_t v;
    memcpy(&v, p, sizeof v);
    return __builtin_bswap16(v);
}

static inline uint32_t batch_load32(const uint8_t *p)
{
    uint32_t v;
    memcpy(&v, p, sizeof v);
    return __builtin_bswap32(v);
}

static inline uint64_t batch_load64(const uint8_t *p)
{
    uint64_t v;
    memcpy(&v, p, sizeof v);
    return __builtin_bswap64(v);
}

static inline void batch_store16(uint8_t *p, uint16_t v)
{
    v = __builtin_bswap16(v);
    memcpy(p, &v, sizeof v);
}

static inline void batch_store32(uint8_t *p, uint32_t v)
{
    v = __builtin_bswap32(v);
    memcpy(p, &v, sizeof v);
}

static inline void batch_store64(uint8_t *p, uint64_t v)
{
    v = __builtin_bswap64(v);
    memcpy(p, &v, sizeof v);
}

_Static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "the loads above swap unconditionally");

static inline uint64_t batch_zigzag(int64_t value)
{
    return ((uint64_t)value << 1) ^ (uint64_t)(value >> 63);
}

/* The number of bytes that `value` takes as a zigzag varint. */
static inline size_t batch_varint_len(int64_t value)
{
    unsigned bits = 64u - (unsigned)__builtin_clzll(batch_zigzag(value) | 1u);
    return (bits * 9u + 64u) >> 6; /* ceil(bits / 7) for 1 to 64 */
}

/* Write a zigzag varint at `p`, which must have space for it. Returns the position after it. */
static inline uint8_t *batch_varint_put(uint8_t *p, int64_t value)
{
    uint64_t z = batch_zigzag(value);
    while (z >= 0x80u) {
        *p++ = (uint8_t)(z | 0x80u);
        z >>= 7;
    }

    *p++ = (uint8_t)z;
    return p;
}

/* The general case of batch_varint_get. */
const uint8_t *batch_varint_get_long(const uint8_t *p, const uint8_t *end, int64_t *out);

/* Read a zigzag varint that ends before `end`. The common lengths, one and two bytes, are inline.
 * @return the position after it; NULL if it is truncated or does not fit in 64 bits */
static inline const uint8_t *batch_varint_get(const uint8_t *p, const uint8_t *end, int64_t *out)
{
    if (__builtin_expect(end - p >= 2, 1)) {
        uint32_t a = p[0];
        uint32_t b = p[1];

        if (a < 0x80u) {
            *out = (int64_t)(a >> 1) ^ -(int64_t)(a & 1u);
            return p + 1;
        }

        if (b < 0x80u) {
            a = (a & 0x7fu) | (b << 7);
            *out = (int64_t)(a >> 1) ^ -(int64_t)(a & 1u);
            return p + 2;
        }
    }

    return batch_varint_get_long(p, end, out);
}

/* Copy the first `len` bytes of the slices. They must hold at least that many. */
void batch_slices_copy(const struct sti_slice *slices, uint8_t *out, size_t len);

/* A buffer that only grows. The library owns the memory. */
struct batch_buf {
    uint8_t *data;
    size_t capacity;
};

/* Grow a buffer to at least `capacity` bytes, and preserve the first `keep` bytes.
 * @return STI_OK; STI_E_NO_MEMORY (the buffer is unchanged) */
[[nodiscard]] int batch_buf_reserve(struct batch_buf *buf, size_t capacity, size_t keep,
                                    struct sti_err *err);

/* Validate the remaining records like sti_batch_iter_next, but faster, without returning them.
 * @param checks  STI_CHECK_KEYS and STI_CHECK_PRODUCER apply
 * @param newest  out: their largest timestamp; INT64_MIN if there are none
 * @return STI_E_END (all are valid); STI_E_CORRUPT_BATCH; STI_E_INVALID_ARGUMENT (no key) */
[[nodiscard]] int batch_iter_walk(struct sti_batch_iter *iter, uint32_t checks, int64_t *newest,
                                  struct sti_err *err);

/* The decompression state of one iterator. It is allocated for the first compressed batch. */
struct sti_batch_inflater;

/* Decompress `len` bytes into `out`. Memory grows with the actual output, not with the size that
 * the input claims.
 * @param state  allocated on first use; free it with batch_inflater_free
 * @return STI_OK (*out_len is set), STI_E_CORRUPT_BATCH, STI_E_MESSAGE_TOO_LARGE (more than `max`
 * bytes), STI_E_UNSUPPORTED (codec), STI_E_NO_MEMORY */
[[nodiscard]] int batch_inflate(struct sti_batch_inflater **state, uint32_t codec,
                                const uint8_t *in, size_t len, size_t max, struct batch_buf *out,
                                size_t *out_len, struct sti_err *err);
/* True if the last batch consisted of several frames or gzip members. */
bool batch_inflater_joined(const struct sti_batch_inflater *state);
/* Free the state. NULL is ignored. */
void batch_inflater_free(struct sti_batch_inflater *state);

/* Compression state of one builder. */
struct batch_deflater;

/* Compress `len` bytes into `out`, after its first `head` bytes. *out_len excludes `head`.
 * @param state  allocated on first use; free it with batch_deflater_free
 * @return STI_OK, STI_E_NO_MEMORY, STI_E_INTERNAL */
[[nodiscard]] int batch_deflate(struct batch_deflater **state, int codec, int level,
                                const uint8_t *in, size_t len, size_t head, struct batch_buf *out,
                                size_t *out_len, struct sti_err *err);
/* Free the state. NULL is ignored. */
void batch_deflater_free(struct batch_deflater *state);

/* The xerial framing of Java's snappy streams: this magic, a version and a least compatible version
 * (big-endian integers, both 1), and then blocks that each begin with their length. */
#define BATCH_XERIAL_MAGIC     "\x82SNAPPY"
#define BATCH_XERIAL_MAGIC_LEN 8u
#define BATCH_XERIAL_HEAD_LEN  16u
#define BATCH_XERIAL_BLOCK_LEN 32768u

#endif /* STREAMIT_SDK_FORMAT_BATCH_BATCH_H */
