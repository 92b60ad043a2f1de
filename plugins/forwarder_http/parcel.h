/* parcel.h -- turns consecutive records of one partition into requests.
 *
 * A parcel has one request for each record, or one for all. Its text holds them ready to send:
 *
 *     body, header line, zero, header line, zero, ...        the first line has the id
 *
 * One thread at a time may use a parcel.
 */
#ifndef STREAMIT_FORWARDER_HTTP_PARCEL_H
#define STREAMIT_FORWARDER_HTTP_PARCEL_H

#include "response.h"
#include "streamit/alloc.h"
#include "streamit/record_batch.h"
#include "streamit/siphash.h"
#include "target.h"

#define HOOK_ID_HEADER "webhook-id: "

enum { HOOK_LINES_MAX = 64, HOOK_TOPIC_SIZE = 256 };

struct hook_request {
    int64_t first, last; /* offsets */
    uint32_t record_count, line_count;
    size_t body_pos, body_len; /* in the text */
};

struct hook_parcel {
    const struct hook_conf *conf;
    const struct hook_target *target;
    char topic[HOOK_TOPIC_SIZE];
    int32_t partition;
    char id_prefix[80];               /* the header with the id, up to the offset */
    char place[HOOK_TOPIC_SIZE + 64]; /* the two lines with the topic and the partition */
    size_t place_len;
    uint32_t records_max; /* 0: no limit */

    struct sti_string text, requests; /* the second has struct hook_request */
    struct hook_request open;         /* the one that is being written */
    struct sti_sip offsets;           /* the hash of its offsets */
    bool lacks_memory;
    bool has_met_tombstone; /* and has left it out of its batch */

    /* Why the record after the last one can never be sent; or "". */
    char flaw[HOOK_REASON_SIZE];
};

/* Where the records of a parcel come from. */
struct hook_origin {
    const char *topic;
    const uint8_t *topic_id; /* 16 bytes */
    int32_t partition, leader_epoch;
};

void hook_parcel_init(struct hook_parcel *parcel, const struct hook_conf *conf,
                      const struct hook_target *target, struct hook_origin origin);
void hook_parcel_fini(struct hook_parcel *parcel);

/* True if a parcel takes a further record of `len` bytes. An empty one takes any. */
bool hook_parcel_has_room(const struct hook_parcel *parcel, size_t len);
/* Add a record.
 * @param is_decoded  its value is the JSON of a decoder, and not what is stored
 * @return false if the parcel has a `flaw` or `lacks_memory` now. It keeps its earlier records */
bool hook_parcel_add(struct hook_parcel *parcel, const struct sti_record *record, bool is_decoded);
/* End a batch. @return false if memory has run out */
bool hook_parcel_seal(struct hook_parcel *parcel);

static inline uint32_t hook_parcel_count(const struct hook_parcel *parcel)
{
    return (uint32_t)(parcel->requests.len / sizeof(struct hook_request));
}

static inline const struct hook_request *hook_parcel_at(const struct hook_parcel *parcel,
                                                        uint32_t index)
{
    return (const struct hook_request *)(const void *)parcel->requests.data + index;
}

#endif /* STREAMIT_FORWARDER_HTTP_PARCEL_H */
