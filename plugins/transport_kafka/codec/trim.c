/* trim.c -- finds the batches of a Produce request while it arrives.
 *
 * The items are the start of the request, of a topic, and of a partition. An item that is not
 * complete fails the cursor, and is parsed again after more input. A malformed item never becomes
 * complete, so the buffer overflows, or the decoder refuses the frame.
 */
#include "trim.h"

#include <string.h>

#include "codec.h"
#include "lib/base/encoding.h"
#include "messages.h"
#include "streamit/minmax.h"

enum {
    TRANSACTION_VERSION = 3,
    TOPIC_ID_VERSION = 13,
    /* These two bound the work for each byte of input. */
    TAGS_MAX = 16,
    TINY_BATCH_BYTES = 1024 /* is never dropped */
};

static bool is_flexible(const struct kafka_trim *trim)
{
    return trim->version >= kafka_schema_produce.flexible_from;
}

/* Read the length of an array or a batch. Null counts as empty. */
static uint64_t get_len(const struct kafka_trim *trim, struct cursor *in)
{
    if (is_flexible(trim)) {
        uint32_t len = (uint32_t)cursor_get_uvarint(in);
        return len > 0 ? len - 1 : 0;
    }

    int32_t len = (int32_t)cursor_get32(in);
    return len > 0 ? (uint64_t)len : 0;
}

static void skip_string(const struct kafka_trim *trim, struct cursor *in)
{
    if (is_flexible(trim)) {
        cursor_copy(in, NULL, get_len(trim, in));
    } else {
        int16_t len = (int16_t)cursor_get16(in);
        cursor_copy(in, NULL, len > 0 ? (uint64_t)len : 0);
    }
}

static void skip_tagged_fields(const struct kafka_trim *trim, struct cursor *in)
{
    uint64_t count = is_flexible(trim) ? cursor_get_uvarint(in) : 0;
    in->failed |= count > TAGS_MAX;

    for (; count > 0 && !in->failed; count--) {
        (void)cursor_get_uvarint(in);
        cursor_copy(in, NULL, cursor_get_uvarint(in));
    }
}

static void parse_request(struct kafka_trim *trim, struct cursor *in)
{
    struct kafka_header header;
    (void)kafka_decode_header(in, &header);
    trim->version = header.version;
    skip_tagged_fields(trim, in);

    if (trim->version >= TRANSACTION_VERSION) {
        skip_string(trim, in);
    }
    (void)cursor_get16(in); /* acks */
    (void)cursor_get32(in); /* timeout_ms */

    trim->topics_left = get_len(trim, in);
    trim->pos = trim->len - in->left;
}

static void parse_topic(struct kafka_trim *trim, struct cursor *in)
{
    if (trim->version >= TOPIC_ID_VERSION) {
        cursor_copy(in, NULL, KAFKA_UUID_LEN);
    } else {
        skip_string(trim, in);
    }

    trim->topics_left--;
    trim->partitions_left = get_len(trim, in);
    trim->ended_structs = trim->partitions_left == 0 ? 1 : 0;
    trim->pos = trim->len - in->left;
}

static void parse_partition(struct kafka_trim *trim, struct cursor *in)
{
    (void)cursor_get32(in); /* index */
    size_t length_pos = trim->len - in->left;
    uint64_t batch_len = get_len(trim, in);
    size_t batch_pos = trim->len - in->left;
    if (in->failed) {
        return;
    }

    trim->partitions_left--;
    trim->ended_structs = trim->partitions_left == 0 ? 2 : 1;

    bool fits = batch_pos + batch_len + KAFKA_TRIM_RESERVE_BYTES <= trim->capacity;
    if (fits || batch_len <= TINY_BATCH_BYTES) {
        trim->pos = batch_pos + batch_len;
        return;
    }

    /* Give the batch the length 0. A compact length is sent plus one. */
    if (is_flexible(trim)) {
        trim->data[length_pos] = 1;
        trim->pos = length_pos + 1;
    } else {
        store_be32(trim->data + length_pos, 0);
        trim->pos = batch_pos;
    }

    size_t arrived = MIN(batch_len, in->left);
    size_t behind = in->left - arrived;
    memmove(trim->data + trim->pos, trim->data + batch_pos + arrived, behind);
    trim->len = trim->pos + behind;
    trim->skip_bytes = batch_len - arrived;
}

/* Parse the next item. @return false, and nothing has changed, if no complete item is left */
static bool parse_item(struct kafka_trim *trim)
{
    if (trim->pos >= trim->len) {
        return false;
    }

    struct cursor in = cursor_of_bytes(trim->data + trim->pos, trim->len - trim->pos);
    for (unsigned i = 0; i < trim->ended_structs; i++) {
        skip_tagged_fields(trim, &in);
    }

    struct kafka_trim next = *trim;
    if (trim->pos == 0) {
        parse_request(&next, &in);
    } else if (trim->partitions_left > 0) {
        parse_partition(&next, &in);
    } else if (trim->topics_left > 0) {
        parse_topic(&next, &in);
    } else {
        return false;
    }

    if (!in.failed) {
        *trim = next;
    }
    return !in.failed;
}

bool kafka_trim_add(struct kafka_trim *trim, const uint8_t *data, size_t len)
{
    size_t skipped = MIN(len, trim->skip_bytes);
    size_t kept = len - skipped;
    if (kept > trim->capacity - trim->len) {
        return false;
    }

    memcpy(trim->data + trim->len, data + skipped, kept);
    trim->len += kept;
    trim->skip_bytes -= skipped;

    if (trim->len >= sizeof(int16_t) && load_be16(trim->data) != kafka_schema_produce.key) {
        return false;
    }

    while (parse_item(trim)) {
    }
    return true;
}
