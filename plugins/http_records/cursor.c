/* cursor.c -- writes and reads the text of a cursor. Each character has 6 bits, in the alphabet of
 * Base64 for URLs.
 *
 *     bits
 *        6  version, 1
 *      128  topic ID
 *       12  number of partitions
 *       12  the partition whose turn is next
 *       ..  a column with the offsets, and one with the leader epochs plus 1
 *       ..  zeros, to the end of a character
 *       30  CRC-32C of the topic's name and the characters before it
 *
 * A column has its smallest number, and then the distance of each number from that, all with the
 * same width. So 1,000 partitions with 40 bits of offset and 7 of epoch need less than 8 KB, which
 * proxies accept in a header. The checksum finds accidents only: a cursor gives no rights.
 */
#include "reads.h"

#include "streamit/minmax.h"

enum { VERSION = 1, DIGIT_BITS = 6, COUNT_BITS = 12, WIDTH_BITS = 6, CHECK_BITS = 30 };
enum column { OFFSETS, EPOCHS };

static const char digits[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

static uint64_t check_of(const char *topic, const char *text, size_t len)
{
    return sti_crc32c(sti_crc32c(0, topic, strlen(topic)), text, len) & ((1u << CHECK_BITS) - 1);
}

/* ---- writing --------------------------------------------------------------------------------- */

struct bits_out {
    char *at;
    uint64_t bits; /* the lowest `count` of them are not written yet */
    unsigned count;
};

static void bits_put(struct bits_out *out, uint64_t number, unsigned width)
{
    while (width > 0) {
        unsigned step = MIN(width, 32);
        width -= step;
        out->bits = out->bits << step | (number >> width & ((UINT64_C(1) << step) - 1));

        for (out->count += step; out->count >= DIGIT_BITS; out->count -= DIGIT_BITS) {
            *out->at++ = digits[out->bits >> (out->count - DIGIT_BITS) & 63];
        }
    }
}

static unsigned width_of(uint64_t number)
{
    return number == 0 ? 0 : 64 - (unsigned)__builtin_clzll(number);
}

static uint64_t number_of(const struct sti_gateway_place *place, enum column column)
{
    return (uint64_t)(column == OFFSETS ? place->offset : (int64_t)place->leader_epoch + 1);
}

static void column_put(struct bits_out *out, const struct records_cursor *cursor,
                       enum column column)
{
    uint64_t least = UINT64_MAX, most = 0;
    for (int32_t i = 0; i < cursor->count; i++) {
        least = MIN(least, number_of(&cursor->places[i], column));
        most = MAX(most, number_of(&cursor->places[i], column));
    }

    unsigned width = width_of(most - least);
    bits_put(out, width_of(least), WIDTH_BITS);
    bits_put(out, least, width_of(least));
    bits_put(out, width, WIDTH_BITS);
    for (int32_t i = 0; i < cursor->count; i++) {
        bits_put(out, number_of(&cursor->places[i], column) - least, width);
    }
}

void records_put_cursor(struct records_text *out, const struct records_cursor *cursor,
                        const char *topic)
{
    char *text = records_reserve(out, RECORDS_CURSOR_LEN_MAX(cursor->count));
    if (text == NULL) {
        return;
    }

    struct bits_out bits = {.at = text};
    bits_put(&bits, VERSION, DIGIT_BITS);
    for (size_t i = 0; i < sizeof cursor->topic_id; i++) {
        bits_put(&bits, cursor->topic_id[i], 8);
    }
    bits_put(&bits, (uint64_t)cursor->count, COUNT_BITS);
    bits_put(&bits, (uint64_t)cursor->first, COUNT_BITS);
    column_put(&bits, cursor, OFFSETS);
    column_put(&bits, cursor, EPOCHS);

    bits_put(&bits, 0, (DIGIT_BITS - bits.count) % DIGIT_BITS);
    bits_put(&bits, check_of(topic, text, (size_t)(bits.at - text)), CHECK_BITS);
    out->len += (size_t)(bits.at - text);
}

/* ---- reading --------------------------------------------------------------------------------- */

struct bits_in {
    const char *at, *end;
    unsigned bits, count; /* of the last character, the lowest `count` bits are not taken yet */
    bool has_failed;
};

static uint64_t bits_take(struct bits_in *in, uint64_t width)
{
    uint64_t number = 0;

    while (width > 0) {
        if (in->count == 0) {
            const char *digit = in->at < in->end ? memchr(digits, *in->at++, 64) : NULL;
            in->has_failed = in->has_failed || digit == NULL;
            in->bits = digit == NULL ? 0 : (unsigned)(digit - digits);
            in->count = DIGIT_BITS;
        }

        unsigned step = (unsigned)MIN(width, in->count);
        in->count -= step;
        width -= step;
        number = number << step | (in->bits >> in->count & ((1u << step) - 1));
    }
    return number;
}

static void column_take(struct bits_in *in, struct records_cursor *cursor, enum column column)
{
    uint64_t least = bits_take(in, bits_take(in, WIDTH_BITS));
    uint64_t width = bits_take(in, WIDTH_BITS);

    /* Both parts have at most 63 bits, so their sum cannot overflow. */
    for (int32_t i = 0; i < cursor->count; i++) {
        uint64_t number = least + bits_take(in, width);
        if (number > (column == OFFSETS ? (uint64_t)INT64_MAX : (uint64_t)INT32_MAX + 1)) {
            in->has_failed = true;
        } else if (column == OFFSETS) {
            cursor->places[i].offset = (int64_t)number;
        } else {
            cursor->places[i].leader_epoch = (int32_t)((int64_t)number - 1);
        }
    }
}

bool records_cursor_parse(struct records_span text, const char *topic, struct records_cursor *out)
{
    struct bits_in in = {.at = text.data, .end = text.data + text.len};
    struct records_cursor cursor = {0};

    *out = cursor;
    uint64_t version = bits_take(&in, DIGIT_BITS);
    for (size_t i = 0; i < sizeof cursor.topic_id; i++) {
        cursor.topic_id[i] = (uint8_t)bits_take(&in, 8);
    }
    cursor.count = (int32_t)bits_take(&in, COUNT_BITS);
    cursor.first = (int32_t)bits_take(&in, COUNT_BITS);
    if (version != VERSION || cursor.count > RECORDS_PARTITIONS_MAX ||
        cursor.first >= cursor.count) {
        return false;
    }

    cursor.places = sti_xcalloc((size_t)cursor.count, sizeof *cursor.places);
    column_take(&in, &cursor, OFFSETS);
    column_take(&in, &cursor, EPOCHS);

    (void)bits_take(&in, in.count);
    uint64_t check = check_of(topic, text.data, (size_t)(in.at - text.data));
    if (bits_take(&in, CHECK_BITS) != check || in.has_failed || in.at != in.end) {
        free(cursor.places);
        return false;
    }

    *out = cursor;
    return true;
}
