/* saved.c -- encodes and decodes stored sessions. saved.h has the format. */
#include "saved.h"

#include "names.h"
#include "tree.h"

enum { VERSION = 1, ID_LEN = 16, FILTER_LEN_MIN = 12, PLACE_LEN_MIN = 20 };

enum { HAS_TOPIC_ID = 0x80, HAS_SINCE = 0x40 };

static void put_bytes(struct sti_string *out, struct bytes bytes)
{
    if (bytes.len > 0) {
        memcpy(sti_xcheck(sti_string_extend(out, bytes.len)), bytes.data, bytes.len);
    }
}

static void put_number(struct sti_string *out, uint64_t value, size_t len)
{
    uint8_t *at = sti_xcheck(sti_string_extend(out, len));

    for (; len > 0; value >>= 8) {
        at[--len] = (uint8_t)value;
    }
}

static void put_text(struct sti_string *out, struct bytes text)
{
    put_number(out, text.len, 2);
    put_bytes(out, text);
}

struct sti_string mqtt_saved_encode(const struct saved *saved)
{
    struct sti_string out = {0};

    put_number(&out, VERSION, 1);
    put_number(&out, saved->head.flags, 1);
    put_number(&out, (uint32_t)saved->head.node_id, 4);
    put_number(&out, saved->head.sequence, 8);
    put_number(&out, saved->head.expiry_s, 4);
    put_number(&out, (uint64_t)saved->head.written_ms, 8);

    put_number(&out, saved->known_index, 8);
    put_number(&out, saved->mapping_hash, 8);
    put_number(&out, saved->packet_id, 2);
    put_number(&out, saved->in_flight, 2);
    put_text(&out, saved->origin);

    put_number(&out, saved->received_count, 4);
    for (size_t i = 0; i < saved->received_count; i++) {
        put_number(&out, saved->received[i], 2);
    }

    put_number(&out, saved->filter_count, 4);
    for (size_t i = 0; i < saved->filter_count; i++) {
        put_number(&out, saved->filters[i].serial, 4);
        put_number(&out, saved->filters[i].subscription_id, 4);
        put_number(&out, saved->filters[i].options, 1);
        put_text(&out, saved->filters[i].text);
    }

    put_number(&out, saved->place_count, 4);
    for (size_t i = 0; i < saved->place_count; i++) {
        const struct saved_place *place = &saved->places[i];
        bool has_id = i == 0 || memcmp(place->topic_id, place[-1].topic_id, ID_LEN) != 0;

        put_number(&out,
                   place->flags | (has_id ? HAS_TOPIC_ID : 0u) |
                       (place->since_ms != 0 ? HAS_SINCE : 0u),
                   1);
        put_number(&out, (uint32_t)place->partition, 3);
        put_bytes(&out, (struct bytes){place->topic_id, has_id ? ID_LEN : 0});
        put_number(&out, place->serial, 4);
        put_number(&out, (uint64_t)place->place.offset, 8);
        put_number(&out, (uint32_t)place->place.epoch, 4);
        put_number(&out, (uint64_t)place->since_ms, place->since_ms != 0 ? 8 : 0);
    }
    return out;
}

static uint64_t take_number(struct reader *in, size_t len)
{
    const struct bytes bytes = mqtt_take(in, len);
    uint64_t value = 0;

    for (size_t i = 0; i < bytes.len; i++) {
        value = value << 8 | bytes.data[i];
    }
    return value;
}

/* Take the length of a list, which the rest of the value must have room for. */
static size_t take_count(struct reader *in, size_t item_len_min)
{
    size_t count = (size_t)take_number(in, 4);

    mqtt_require(in, count <= in->len / item_len_min, MALFORMED_PACKET);
    return in->error == SUCCESS ? count : 0;
}

static void take_filters(struct reader *in, struct saved *out)
{
    out->filter_count = take_count(in, FILTER_LEN_MIN);
    out->filters = sti_xcalloc(out->filter_count, sizeof *out->filters);

    for (size_t i = 0; i < out->filter_count; i++) {
        struct saved_filter *filter = &out->filters[i];

        filter->serial = (uint32_t)take_number(in, 4);
        filter->subscription_id = (uint32_t)take_number(in, 4);
        filter->options = mqtt_take_u8(in);
        filter->text = mqtt_take_text(in);
        mqtt_require(in,
                     filter->text.len <= FILTER_LEN_MAX && mqtt_is_filter(filter->text) &&
                         filter->subscription_id <= VARINT_MAX &&
                         (filter->options & OPTION_QOS) <= 1,
                     MALFORMED_PACKET);
    }
}

static void take_places(struct reader *in, struct saved *out)
{
    const uint8_t *topic_id = NULL;

    out->place_count = take_count(in, PLACE_LEN_MIN);
    out->places = sti_xcalloc(out->place_count, sizeof *out->places);

    for (size_t i = 0; i < out->place_count; i++) {
        struct saved_place *place = &out->places[i];

        uint8_t flags = mqtt_take_u8(in);
        place->flags = flags & (PLACE_WHOLE_NAMES | PLACE_REMAPPED);
        place->partition = (int32_t)take_number(in, 3);
        topic_id = flags & HAS_TOPIC_ID ? mqtt_take(in, ID_LEN).data : topic_id;
        place->topic_id = topic_id;
        place->serial = (uint32_t)take_number(in, 4);
        place->place.offset = (int64_t)take_number(in, 8);
        place->place.epoch = (int32_t)take_number(in, 4);
        place->since_ms = (int64_t)take_number(in, flags & HAS_SINCE ? 8 : 0);
        mqtt_require(in, topic_id != NULL && place->place.offset >= -1 && place->place.epoch >= -1,
                     MALFORMED_PACKET);
    }
}

bool mqtt_saved_decode(struct bytes value, struct saved *out)
{
    struct reader in = {value.data, value.len, SUCCESS};

    *out = (struct saved){0};
    mqtt_require(&in, mqtt_take_u8(&in) == VERSION, MALFORMED_PACKET);
    out->head.flags = mqtt_take_u8(&in);
    out->head.node_id = (int32_t)take_number(&in, 4);
    out->head.sequence = take_number(&in, 8);
    out->head.expiry_s = (uint32_t)take_number(&in, 4);
    out->head.written_ms = (int64_t)take_number(&in, 8);

    out->known_index = take_number(&in, 8);
    out->mapping_hash = take_number(&in, 8);
    out->packet_id = mqtt_take_u16(&in);
    out->in_flight = mqtt_take_u16(&in);
    out->origin = mqtt_take_text(&in);

    out->received_count = take_count(&in, 2);
    out->received = sti_xcalloc(out->received_count, sizeof *out->received);
    for (size_t i = 0; i < out->received_count; i++) {
        out->received[i] = mqtt_take_packet_id(&in);
    }

    take_filters(&in, out);
    take_places(&in, out);
    return in.error == SUCCESS && in.len == 0 && out->head.written_ms >= 0;
}

void mqtt_saved_fini(struct saved *saved)
{
    free(saved->received);
    free(saved->filters);
    free(saved->places);
}
