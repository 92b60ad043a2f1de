/* stamp.c -- ties a retained message to one life of its topic. stamp.h has the format. */
#include "stamp.h"

enum { INDEX_POS = 16, STORE_ID_POS = 24 };

bool mqtt_stamp_is_known(const struct stamp *stamp)
{
    static const uint8_t zeros[TOPIC_ID_BYTES];
    return memcmp(stamp->id, zeros, sizeof zeros) != 0;
}

int mqtt_stamp_find(const struct sti_binding *gateway, const char *topic, struct stamp *stamp)
{
    struct sti_gateway_topic_info info = {.struct_size = sizeof info};

    int rc = gateway != NULL ? sti_gateway_of(gateway)->find_topic(gateway->self, topic, &info)
                             : STI_E_UNKNOWN_TOPIC;
    if (rc == STI_OK) {
        memcpy(stamp->id, info.id, sizeof stamp->id);
        stamp->created_index = info.created_index;
    }
    return rc;
}

void mqtt_stamp_encode(const struct stamp *stamp, const struct stamp *store,
                       uint8_t out[STAMP_HEADER_BYTES])
{
    memcpy(out, stamp->id, TOPIC_ID_BYTES);
    for (int pos = INDEX_POS; pos < STORE_ID_POS; pos++) {
        out[pos] = (uint8_t)(stamp->created_index >> 8 * (STORE_ID_POS - 1 - pos));
    }
    memcpy(out + STORE_ID_POS, store->id, TOPIC_ID_BYTES);
}

struct stamp mqtt_stamp_decode(struct bytes header, const struct stamp *store)
{
    struct stamp stamp = {0};

    if (header.len == STAMP_HEADER_BYTES &&
        memcmp(header.data + STORE_ID_POS, store->id, TOPIC_ID_BYTES) == 0) {
        memcpy(stamp.id, header.data, TOPIC_ID_BYTES);
        for (int pos = INDEX_POS; pos < STORE_ID_POS; pos++) {
            stamp.created_index = stamp.created_index << 8 | header.data[pos];
        }
    }
    return stamp;
}

bool mqtt_stamp_is_current(struct stamp_scan *scan, const char *topic, struct stamp *stamp)
{
    if (scan->topic == NULL || strcmp(scan->topic, topic) != 0) {
        scan->topic = topic;
        scan->status = mqtt_stamp_find(scan->gateway, topic, &scan->found);
    }
    if (scan->status != STI_OK) {
        return false;
    }

    if (!mqtt_stamp_is_known(stamp)) {
        *stamp = scan->found;
    }
    return memcmp(stamp->id, scan->found.id, TOPIC_ID_BYTES) == 0;
}
