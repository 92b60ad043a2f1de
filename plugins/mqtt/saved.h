/* saved.h -- the value of a record in the topic of the sessions. All numbers are big-endian.
 *
 *     head                      body
 *      1  version: 1            16  known_index, mapping_hash
 *      1  enum saved_flags       4  packet_id, in_flight
 *      4  node_id               ..  origin, after a length of 2 bytes
 *      8  sequence              ..  a count of 4 bytes, and that many packet IDs of 2
 *      4  expiry_s              ..  a count, and filters: serial 4, subscription ID 4, options 1,
 *      8  written_ms                text after a length of 2
 *                               ..  a count, and places: flags 1, partition 3, topic ID 16 with the
 *                                   flag 0x80 (otherwise that of the place before), serial 4,
 *                                   offset 8, epoch 4, since_ms 8 with the flag 0x40
 */
#ifndef STREAMIT_MQTT_SAVED_H
#define STREAMIT_MQTT_SAVED_H

#include "packet.h"
#include "streamit/alloc.h"

/* A point in a partition, between two records. After a log has lost its end, other records get the
 * same offsets, but higher epochs. */
struct place {
    int64_t offset; /* of the next record; -1: not known yet */
    int32_t epoch;  /* no record before it has a higher one; -1: not known */
};

/* True if the record at `record` lies before a place. */
static inline bool place_has_passed(struct place place, struct place record)
{
    return record.offset < place.offset && (place.epoch < 0 || record.epoch <= place.epoch);
}

static inline struct place place_later(struct place a, struct place b)
{
    return place_has_passed(a, b) ? a : b;
}

enum saved_flags {
    SAVED_CONNECTED = 0x01,
    SAVED_CAUGHT_UP = 0x02, /* the checkpoint of its writer holds for it too */
    SAVED_ENDED = 0x04,     /* it only keeps late records of its former owners from counting */
    SAVED_CHECKPOINT = 0x08 /* it has only places */
};

#define EXPIRY_NEVER UINT32_MAX

struct saved_head {
    uint8_t flags;
    int32_t node_id;
    uint64_t sequence; /* counts up within a generation */
    uint32_t expiry_s;
    int64_t written_ms;
};

struct saved_filter {
    struct bytes text;
    uint32_t serial, subscription_id;
    uint8_t options;
};

enum place_flags {
    PLACE_WHOLE_NAMES = 0x01, /* the keys of its topic are whole names */
    PLACE_REMAPPED = 0x02     /* that was so in an earlier mapping; see struct cursor */
};

/* With the serial 0, how far a session has got in a partition. Otherwise a struct start. */
struct saved_place {
    const uint8_t *topic_id;
    int32_t partition;
    uint32_t serial;
    struct place place;
    uint8_t flags;
    int64_t since_ms;
};

/* It owns its arrays. Texts and topic IDs are borrowed. */
struct saved {
    struct saved_head head;
    uint64_t known_index; /* a topic that was created after this is read from its beginning */
    uint64_t mapping_hash;
    uint16_t packet_id,
        in_flight; /* the ID before the messages without a PUBACK, and their number */
    struct bytes origin;
    uint16_t *received; /* the packet IDs of QoS 2 before their PUBREL */
    struct saved_filter *filters;
    struct saved_place *places;
    size_t received_count, filter_count, place_count;
};

/* @return the value, whose data the caller frees */
struct sti_string mqtt_saved_encode(const struct saved *saved);
/* Check all of a value. `out` borrows from it, and needs mqtt_saved_fini in any case.
 * @return false if it is malformed, or has a later version */
bool mqtt_saved_decode(struct bytes value, struct saved *out);
void mqtt_saved_fini(struct saved *saved);

#endif /* STREAMIT_MQTT_SAVED_H */
