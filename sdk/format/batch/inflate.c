/* inflate.c -- decompresses the records of an untrusted batch.
 *
 *   gzip    one or more members
 *   snappy  xerial framing, or one raw block
 *   lz4     one or more frames
 *   zstd    one or more frames
 *
 * Sizes in the input are not trusted. The output buffer starts small and doubles as output arrives,
 * up to the caller's limit. A stated size is used only if the format could compress that much. The
 * window of lz4 is at most 4 MiB; zstd decodes directly into the output and needs none, unless it
 * is strict. Trailing bytes that are not another frame are corruption.
 *
 * A consumer cannot get past a batch that it cannot read. So produced batches are decompressed
 * *strictly*, which also refuses what the readers of Kafka's clients refuse:
 *
 *   snappy  other versions of the framing than 1
 *   lz4     blocks that depend on each other, a dictionary, data after an empty block
 *   zstd    whatever the streaming decoder refuses: a window over 128 MiB, blocks over 128 KiB or
 *           the window, matches from beyond the window, the formats before version 0.8
 */
#include <stdlib.h>

#include <lz4frame.h>
#include <snappy-c.h>
#include <zlib.h>
#include <zstd.h>
#include <zstd_errors.h>

#include "streamit/minmax.h"
#include "strict.h"

#define INFLATE_CAPACITY_MIN ((size_t)16384)
#define GZIP_WINDOW_BITS     (15 + 16)

/* Snappy expands 2 or 3 bytes of input to at most 64 bytes. */
#define SNAPPY_RATIO_MAX 64u

#define ZSTD_WINDOW_MAX ((uint64_t)128 << 20)

struct sti_batch_inflater {
    bool strict;
    uint32_t frames; /* frames or gzip members of the last batch */
    z_stream gzip;
    bool gzip_ready;
    LZ4F_dctx *lz4;
    ZSTD_DCtx *zstd;
};

/* The state of one decompression. */
struct inflation {
    struct sti_batch_inflater *state;
    const uint8_t *in;
    size_t len;
    size_t max;
    struct batch_buf *out;
    size_t out_len;
    struct sti_err *err;
};

static int too_large(const struct inflation *inf)
{
    return sti_err_set(inf->err, STI_E_MESSAGE_TOO_LARGE,
                       "the records decompress to more than the limit of %zu bytes", inf->max);
}

static int not_portable(const struct inflation *inf, const char *what)
{
    return sti_err_set(inf->err, STI_E_CORRUPT_BATCH, "%s, which not all consumers can read", what);
}

static uint32_t load_le32(const uint8_t *p)
{
    return __builtin_bswap32(batch_load32(p));
}

/* Grow the output buffer by at least one byte; usually it doubles.
 * @return STI_OK, STI_E_MESSAGE_TOO_LARGE, STI_E_NO_MEMORY */
static int output_grow(struct inflation *inf)
{
    size_t capacity = inf->out->capacity;
    if (inf->out_len >= inf->max) {
        return too_large(inf);
    }
    if (inf->out_len < capacity) {
        return STI_OK;
    }

    capacity = capacity > SIZE_MAX / 2 ? SIZE_MAX : capacity * 2;
    if (capacity < INFLATE_CAPACITY_MIN) {
        capacity = INFLATE_CAPACITY_MIN;
    }

    return batch_buf_reserve(inf->out, capacity < inf->max ? capacity : inf->max, inf->out_len,
                             inf->err);
}

/* Bytes that may be written at out_len: within the buffer and within the limit. */
static size_t output_room(const struct inflation *inf)
{
    size_t end = inf->out->capacity < inf->max ? inf->out->capacity : inf->max;
    return end - inf->out_len;
}

static int gzip_corrupt(const struct inflation *inf, const char *what)
{
    return sti_err_set(inf->err, STI_E_CORRUPT_BATCH, "gzip: %s", what);
}

/* Create the decompressor, or reset it for the next member. */
static int gzip_begin(struct inflation *inf)
{
    z_stream *z = &inf->state->gzip;
    int rc = inf->state->gzip_ready ? inflateReset(z) : inflateInit2(z, GZIP_WINDOW_BITS);
    if (rc != Z_OK) {
        return sti_err_set(inf->err, rc == Z_MEM_ERROR ? STI_E_NO_MEMORY : STI_E_INTERNAL,
                           "gzip: initialisation failed with %d", rc);
    }

    inf->state->gzip_ready = true;
    inf->state->frames++;
    return STI_OK;
}

/* Run one step. If the output is at its limit, test with one spare byte whether more would
 * follow. */
static int gzip_step(struct inflation *inf, z_stream *z)
{
    size_t room = output_room(inf);
    if (room == 0 && inf->out_len < inf->max) {
        int status = output_grow(inf);
        if (status != STI_OK) {
            return status;
        }
        room = output_room(inf);
    }

    uint8_t beyond;
    uInt offered = 1;
    z->next_out = &beyond;
    if (room > 0) {
        offered = (uInt)(room < (1u << 30) ? room : (1u << 30)); /* zlib counts in 32 bits */
        z->next_out = inf->out->data + inf->out_len;
    }
    z->avail_out = offered;

    int rc = inflate(z, Z_NO_FLUSH);
    if (room > 0) {
        inf->out_len += offered - z->avail_out;
    } else if (z->avail_out == 0) {
        return too_large(inf);
    }

    if (rc == Z_STREAM_END) {
        return STI_E_END;
    }
    if (rc == Z_MEM_ERROR) {
        return sti_err_set(inf->err, STI_E_NO_MEMORY, "gzip: no memory");
    }
    if (rc == Z_BUF_ERROR) {
        /* There was room for output, so it is the input that has run out. */
        return gzip_corrupt(inf, "the data are cut");
    }
    if (rc != Z_OK) {
        return gzip_corrupt(inf, z->msg != NULL ? z->msg : "malformed data");
    }

    return STI_OK;
}

static int gzip_inflate(struct inflation *inf)
{
    z_stream *z = &inf->state->gzip;
    const uint8_t *end = inf->in + inf->len;
    const uint8_t *pos = inf->in;

    if (inf->len == 0) {
        return gzip_corrupt(inf, "no data");
    }

    while (pos < end) {
        int rc = gzip_begin(inf);
        if (rc != STI_OK) {
            return rc;
        }

        z->next_in = (Bytef *)(uintptr_t)pos;
        z->avail_in = (uInt)(end - pos); /* a batch is shorter than 2^31 */

        do {
            rc = gzip_step(inf, z);
        } while (rc == STI_OK);

        if (rc != STI_E_END) {
            return rc;
        }
        pos = end - z->avail_in;
    }

    return STI_OK;
}

/* Append the output of one raw snappy block. */
static int snappy_block(struct inflation *inf, const uint8_t *in, size_t len)
{
    size_t n;
    int rc;

    if (snappy_uncompressed_length((const char *)in, len, &n) != SNAPPY_OK) {
        return sti_err_set(inf->err, STI_E_CORRUPT_BATCH, "snappy: malformed length");
    }
    if (n > inf->max - inf->out_len) {
        return too_large(inf);
    }
    if (n / SNAPPY_RATIO_MAX > len) {
        return sti_err_set(inf->err, STI_E_CORRUPT_BATCH,
                           "snappy: a block of %zu bytes cannot hold %zu", len, n);
    }

    rc = batch_buf_reserve(inf->out, inf->out_len + n + (inf->out_len + n == 0), inf->out_len,
                           inf->err);
    if (rc != STI_OK) {
        return rc;
    }
    if (snappy_uncompress((const char *)in, len, (char *)inf->out->data + inf->out_len, &n) !=
        SNAPPY_OK) {
        return sti_err_set(inf->err, STI_E_CORRUPT_BATCH, "snappy: malformed block");
    }

    inf->out_len += n;
    return STI_OK;
}

static int snappy_inflate(struct inflation *inf)
{
    const uint8_t *pos = inf->in;
    const uint8_t *end = inf->in + inf->len;

    if (inf->len < BATCH_XERIAL_HEAD_LEN ||
        memcmp(pos, BATCH_XERIAL_MAGIC, BATCH_XERIAL_MAGIC_LEN) != 0) {
        return snappy_block(inf, pos, inf->len);
    }
    if (inf->state->strict && (batch_load32(pos + 8) != 1 || batch_load32(pos + 12) != 1)) {
        return not_portable(inf, "snappy: the framing has another version than 1");
    }

    pos += BATCH_XERIAL_HEAD_LEN;
    while (pos < end) {
        uint32_t len;
        int rc;

        if (end - pos < 4) {
            return sti_err_set(inf->err, STI_E_CORRUPT_BATCH, "snappy: %lld bytes left over",
                               (long long)(end - pos));
        }

        len = batch_load32(pos);
        pos += 4;
        if (len > (uint64_t)(end - pos)) {
            return sti_err_set(inf->err, STI_E_CORRUPT_BATCH,
                               "snappy: a block of %u bytes, but %lld are left", len,
                               (long long)(end - pos));
        }

        rc = snappy_block(inf, pos, len);
        if (rc != STI_OK) {
            return rc;
        }
        pos += len;
    }

    return STI_OK;
}

static int lz4_begin(struct inflation *inf)
{
    if (inf->state->lz4 == NULL) {
        if (LZ4F_isError(LZ4F_createDecompressionContext(&inf->state->lz4, LZ4F_VERSION))) {
            inf->state->lz4 = NULL;
            return sti_err_set(inf->err, STI_E_NO_MEMORY, "lz4: no memory for the decompressor");
        }
    } else {
        LZ4F_resetDecompressionContext(inf->state->lz4);
    }
    return inf->len == 0 ? sti_err_set(inf->err, STI_E_CORRUPT_BATCH, "lz4: no data") : STI_OK;
}

/* Check the flags and the block sizes of the first frame, which the library has accepted. */
static int lz4_check_strictly(const struct inflation *inf)
{
    enum { MAGIC = 0x184d2204, HEAD_LEN = 7, SIZE_LEN = 8, STORED_BIT = 31 };
    enum { DICTIONARY = 0x01, HAS_SIZE = 0x08, BLOCK_CHECKSUM = 0x10, INDEPENDENT = 0x20 };

    if (inf->len < HEAD_LEN || load_le32(inf->in) != MAGIC) {
        return not_portable(inf, "lz4: the first frame has no data");
    }

    const uint8_t flags = inf->in[4];
    if ((flags & (INDEPENDENT | DICTIONARY)) != INDEPENDENT) {
        return not_portable(inf, "lz4: the blocks depend on each other or on a dictionary");
    }

    uint64_t pos = HEAD_LEN + ((flags & HAS_SIZE) != 0 ? SIZE_LEN : 0);
    bool ended = false; /* Java's reader ends at a block without output */
    while (pos + 4 <= inf->len) {
        uint32_t word = load_le32(inf->in + pos);
        if (word == 0) {
            break; /* the end mark of the frame */
        }

        uint32_t len = word & ~(1u << STORED_BIT);
        bool empty = len == 0 || word == 1; /* one compressed byte is a token without literals */
        if (ended && !empty) {
            return not_portable(inf, "lz4: data follow an empty block");
        }
        ended = empty;
        pos += 4u + (uint64_t)len + ((flags & BLOCK_CHECKSUM) != 0 ? 4u : 0u);
    }

    return STI_OK;
}

static int lz4_inflate(struct inflation *inf)
{
    const uint8_t *pos = inf->in;
    const uint8_t *end = inf->in + inf->len;
    size_t hint = 1;
    int rc = lz4_begin(inf);

    /* `hint` is 0 exactly at the end of a frame. */
    while (rc == STI_OK && (pos < end || hint != 0)) {
        uint8_t beyond;
        size_t consumed = (size_t)(end - pos);
        size_t room, produced;

        if (inf->out_len < inf->max) {
            rc = output_grow(inf);
            if (rc != STI_OK) {
                return rc;
            }
        }

        room = output_room(inf);
        produced = room == 0 ? 1u : room;

        hint = LZ4F_decompress(inf->state->lz4, room == 0 ? &beyond : inf->out->data + inf->out_len,
                               &produced, pos, &consumed, NULL);
        if (LZ4F_isError(hint)) {
            return sti_err_set(inf->err, STI_E_CORRUPT_BATCH, "lz4: %s", LZ4F_getErrorName(hint));
        }
        if (room == 0 && produced > 0) {
            return too_large(inf);
        }
        if (consumed == 0 && produced == 0) {
            return sti_err_set(inf->err, STI_E_CORRUPT_BATCH, "lz4: the data are cut");
        }

        pos += consumed;
        inf->out_len += produced;
        inf->state->frames += hint == 0;
    }

    return rc == STI_OK && inf->state->strict ? lz4_check_strictly(inf) : rc;
}

/* The first output size for zstd: the size that the frame states, unless that is implausible. */
static size_t zstd_guess(const struct inflation *inf)
{
    unsigned long long stated = ZSTD_getFrameContentSize(inf->in, inf->len);
    size_t guess = inf->len * 8u > INFLATE_CAPACITY_MIN ? inf->len * 8u : INFLATE_CAPACITY_MIN;
    if (stated != ZSTD_CONTENTSIZE_UNKNOWN && stated != ZSTD_CONTENTSIZE_ERROR &&
        stated < guess * 8u) {
        guess = stated == 0 ? 1u : (size_t)stated;
    }
    return guess < inf->max ? guess : inf->max;
}

/* The window of the first frame in bytes (RFC 8878 section 3.1.1.1); UINT64_MAX if it has none. */
static uint64_t zstd_window(const struct inflation *inf)
{
    enum { SINGLE_SEGMENT = 0x20 };
    if (inf->len < 6 || load_le32(inf->in) != ZSTD_MAGICNUMBER) {
        return UINT64_MAX;
    }
    if ((inf->in[4] & SINGLE_SEGMENT) != 0) {
        return ZSTD_getFrameContentSize(inf->in, inf->len);
    }
    return (UINT64_C(128) << (inf->in[5] >> 3)) * (8u + (inf->in[5] & 7u));
}

/* Decompress the first frame as consumers do, through a window. */
static int zstd_stream(struct inflation *inf)
{
    /* If the first call has the whole frame, the library may bypass the window. */
    ZSTD_inBuffer in = {inf->in, inf->len - 1, 0};
    size_t hint = 1;

    (void)ZSTD_DCtx_reset(inf->state->zstd, ZSTD_reset_session_only);
    for (; hint != 0; in.size = inf->len) {
        uint8_t beyond;
        int rc = inf->out_len < inf->max ? output_grow(inf) : STI_OK;
        if (rc != STI_OK) {
            return rc;
        }

        size_t room = output_room(inf), before = in.pos;
        ZSTD_outBuffer out = {room == 0 ? &beyond : inf->out->data + inf->out_len, MAX(room, 1), 0};
        hint = ZSTD_decompressStream(inf->state->zstd, &out, &in);
        if (ZSTD_isError(hint)) {
            return sti_err_set(inf->err, STI_E_CORRUPT_BATCH, "zstd: %s", ZSTD_getErrorName(hint));
        }
        if (out.pos > room) {
            return too_large(inf);
        }
        if (hint != 0 && in.pos == before && out.pos == 0) {
            return sti_err_set(inf->err, STI_E_CORRUPT_BATCH, "zstd: the data are cut");
        }
        inf->out_len += out.pos;
    }

    inf->state->frames = in.pos < inf->len ? 2 : 1;
    return STI_OK;
}

/* Check the window of a produced frame, and lower the limit if it is unusual.
 * @param direct_max  out: up to this size, a frame cannot exceed its window or a block */
static int zstd_check_window(struct inflation *inf, size_t *direct_max)
{
    uint64_t window = zstd_window(inf);
    if (window > ZSTD_WINDOW_MAX) {
        return not_portable(inf, "zstd: no standard frame with a window of at most 128 MiB");
    }
    if (window > BATCH_ZSTD_WINDOW) {
        inf->max = MIN(inf->max, BATCH_ZSTD_WINDOW);
    }

    *direct_max = (size_t)MIN(window, ZSTD_BLOCKSIZE_MAX);
    return STI_OK;
}

static int zstd_inflate(struct inflation *inf)
{
    size_t capacity = zstd_guess(inf), direct_max = SIZE_MAX;
    if (inf->len == 0) {
        return sti_err_set(inf->err, STI_E_CORRUPT_BATCH, "zstd: no data");
    }

    unsigned long long stated = ZSTD_getFrameContentSize(inf->in, inf->len);
    if (stated < ZSTD_CONTENTSIZE_ERROR && stated > inf->max) { /* too large, or an invalid frame */
        return too_large(inf);
    }

    int rc = inf->state->strict ? zstd_check_window(inf, &direct_max) : STI_OK;
    if (rc != STI_OK) {
        return rc;
    }

    if (inf->state->zstd == NULL) {
        inf->state->zstd = ZSTD_createDCtx();
        if (inf->state->zstd == NULL) {
            return sti_err_set(inf->err, STI_E_NO_MEMORY, "zstd: no memory for the decompressor");
        }
    }

    for (;;) {
        size_t room, n;
        rc = batch_buf_reserve(inf->out, capacity, 0, inf->err);
        if (rc != STI_OK) {
            return rc;
        }

        room = inf->out->capacity < inf->max ? inf->out->capacity : inf->max;
        if (MAX(room, inf->len) > direct_max) {
            return zstd_stream(inf);
        }

        n = ZSTD_decompressDCtx(inf->state->zstd, inf->out->data, room, inf->in, inf->len);
        if (!ZSTD_isError(n)) {
            inf->state->frames = ZSTD_findFrameCompressedSize(inf->in, inf->len) < inf->len ? 2 : 1;
            inf->out_len = n;
            return STI_OK;
        }

        if (ZSTD_getErrorCode(n) != ZSTD_error_dstSize_tooSmall) {
            return sti_err_set(inf->err, STI_E_CORRUPT_BATCH, "zstd: %s", ZSTD_getErrorName(n));
        }
        if (room >= inf->max) {
            return too_large(inf);
        }
        capacity = room > inf->max / 4u ? inf->max : room * 4u;
    }
}

struct sti_batch_inflater *batch_inflater_new_strict(void)
{
    struct sti_batch_inflater *state = calloc(1, sizeof *state);
    if (state != NULL) {
        state->strict = true;
    }
    return state;
}

bool batch_inflater_joined(const struct sti_batch_inflater *state)
{
    return state != NULL && state->frames > 1;
}

int batch_inflate(struct sti_batch_inflater **state, uint32_t codec, const uint8_t *in, size_t len,
                  size_t max, struct batch_buf *out, size_t *out_len, struct sti_err *err)
{
    struct inflation inf = {NULL, in, len, max, out, 0, err};
    int rc;

    *out_len = 0;
    if (*state == NULL) {
        *state = calloc(1, sizeof **state);
        if (*state == NULL) {
            return sti_err_set(err, STI_E_NO_MEMORY, "no memory for the decompressor");
        }
    }

    inf.state = *state;
    inf.state->frames = 0;

    switch (codec) {
    case STI_CODEC_GZIP:
        rc = gzip_inflate(&inf);
        break;
    case STI_CODEC_SNAPPY:
        rc = snappy_inflate(&inf);
        break;
    case STI_CODEC_LZ4:
        rc = lz4_inflate(&inf);
        break;
    case STI_CODEC_ZSTD:
        rc = zstd_inflate(&inf);
        break;
    default:
        return sti_err_set(err, STI_E_UNSUPPORTED, "codec %u, expected 0 to %d", codec,
                           STI_CODEC_ZSTD);
    }

    *out_len = rc == STI_OK ? inf.out_len : 0;
    return rc;
}

void batch_inflater_free(struct sti_batch_inflater *state)
{
    if (state != NULL) {
        if (state->gzip_ready) {
            (void)inflateEnd(&state->gzip);
        }
        if (state->lz4 != NULL) {
            (void)LZ4F_freeDecompressionContext(state->lz4);
        }

        ZSTD_freeDCtx(state->zstd);
        free(state);
    }
}
