/* timestamp.c -- validates the timestamps of producers, and sets the append time of batches.
 *
 * With message.timestamp.type=CreateTime, the timestamp of each record must be within the topic's
 * limits around the node's clock. -1 means no timestamp, and is accepted. A time
 * before 1973 is usually in seconds by mistake. It is accepted with a warning.
 * The time index and retention use the max timestamp of the header.
 * Some clients set it wrongly, so it is corrected, as in Kafka.
 *
 * With LogAppendTime, the max timestamp becomes the time of the append, and attribute bit 3 is set,
 * as in Kafka. The producer's timestamps are ignored, so no limits apply. A batch that was accepted
 * in this way gets the append time even if the setting changes before it is appended.
 *
 * Both changes affect only the 61-byte header. Bytes 16-60 are copied and changed, the records are
 * not copied, and the new CRC is derived from the old one.
 */
#include <string.h>

#include "broker/partition/internal.h"
#include "lib/base/hash.h"

static uint64_t hash_field(uint64_t hash, const char *text, size_t len)
{
    return hash64_step(hash64_bytes(hash, text, len), 0xffu);
}

/* Log one warning for each client and topic. Two clients with the same hash slot cause repeated
 * warnings, which the rate limit of the log bounds. */
static void warn_early_timestamp(struct broker_partition *part, const struct sti_request *request,
                                 int64_t timestamp_ms)
{
    struct broker *broker = part->broker;
    const char *principal = "";
    const char *client_id = "";
    const char *peer = "";
    if (request != NULL) {
        principal = request->principal;
        client_id = request->client_id;
        peer = request->peer;
    }

    const char *port = strrchr(peer, ':'); /* the port differs for each connection */
    uint64_t hash = hash_field(HASH64_INIT, part->topic, strlen(part->topic));

    hash = hash_field(hash, principal, strlen(principal));
    hash = hash_field(hash, client_id, strlen(client_id));
    hash = hash_field(hash, peer, port == NULL ? strlen(peer) : (size_t)(port - peer));
    sti_metric_add(broker->metrics.early_timestamps, 1);

    _Atomic uint64_t *slot = &broker->partitions->warned_clients[hash % BROKER_WARNED_CLIENTS];
    if (atomic_exchange(slot, hash) != hash) {
        sti_log(broker->host, STI_LOG_WARN, "timestamp_too_early",
                "a client sends timestamps before 1973, probably in seconds instead of "
                "milliseconds: retention counts from the arrival of the records",
                STI_F_STR("topic", part->topic), STI_F_INT("timestamp_ms", timestamp_ms),
                STI_F_STR("client_id", client_id), STI_F_STR("principal", principal),
                STI_F_STR("peer", peer));
    }
}

static bool uses_append_time(const struct broker_partition *part)
{
    return atomic_load_explicit(&part->live.timestamp_type, memory_order_relaxed) ==
           TOPIC_LOG_APPEND_TIME;
}

int broker_timestamp_check(struct broker_batch *batch, int64_t oldest, struct sti_err *err)
{
    struct broker_partition *part = batch->part;
    const struct sti_batch_header *header = &batch->header;
    int64_t before = atomic_load_explicit(&part->live.timestamp_before, memory_order_relaxed);
    int64_t after = atomic_load_explicit(&part->live.timestamp_after, memory_order_relaxed);

    batch->append_time = uses_append_time(part);
    if (batch->append_time) {
        return STI_OK;
    }

    int64_t now = sti_now_ms(part->broker->host);
    int64_t newest = header->max_timestamp;
    int64_t first = header->base_timestamp;

    if (oldest < INT64_MAX) {
        first = oldest;
    } else if (newest != -1 && (first == -1 || newest < first)) { /* no record has the base */
        first = newest;
    }

    /* A client can send any timestamp, so a signed difference could overflow. */
    bool late = newest > now && (uint64_t)newest - (uint64_t)now > (uint64_t)after;
    bool early = first != -1 && first < now && (uint64_t)now - (uint64_t)first > (uint64_t)before;
    if (!late && !early) {
        if (newest < STI_TIMESTAMP_MS_MIN && newest != -1) {
            warn_early_timestamp(part, batch->request, newest);
        }
        return STI_OK;
    }

    sti_metric_add(part->broker->metrics.refused_timestamps, 1);
    if (late) {
        return sti_err_set(err, STI_E_INVALID_TIMESTAMP,
                           "%s-%d: timestamp %lld is %llu ms ahead of this node's clock, "
                           "message.timestamp.after.max.ms is %lld",
                           part->topic, part->index, (long long)newest,
                           (unsigned long long)((uint64_t)newest - (uint64_t)now),
                           (long long)after);
    }
    return sti_err_set(err, STI_E_INVALID_TIMESTAMP,
                       "%s-%d: timestamp %lld is %llu ms behind this node's clock, "
                       "message.timestamp.before.max.ms is %lld",
                       part->topic, part->index, (long long)first,
                       (unsigned long long)((uint64_t)now - (uint64_t)first), (long long)before);
}

/* Move header bytes 16-60 from the front of the slices to `out`.
 * @return the index of the first slice that still has bytes */
static uint32_t take_header(struct sti_slice *slices, uint8_t out[BROKER_STAMP_LEN])
{
    size_t got = 0;
    uint32_t i = 0;
    while (got < BROKER_STAMP_LEN) {
        size_t n = (size_t)MIN(slices[i].len, BROKER_STAMP_LEN - got);
        memcpy(out + got, slices[i].data, n);
        got += n;
        slices[i].data += n;
        slices[i].len -= n;
        if (slices[i].len == 0) {
            i++;
        }
    }
    return i;
}

void broker_timestamp_append(struct broker_partition *part, struct broker_batch *batch)
{
    struct sti_slice *slices = batch->slices;
    bool append_time = batch->append_time || (uses_append_time(part) && !batch->mirrored);

    /* A deferred append keeps its first timestamp. */
    if (batch->restamped || (!append_time && batch->header.restamp == 0)) {
        return;
    }

    uint32_t at = take_header(slices + 1, batch->stamp); /* slices[0] is reserved */
    if (append_time) {
        batch->entry.max_timestamp = sti_now_ms(part->broker->host);
        batch->header.attributes |= STI_BATCH_LOG_APPEND_TIME;
        sti_batch_stamp(batch->stamp, batch->entry.len, batch->entry.max_timestamp);
    } else {
        sti_batch_restamp(batch->stamp, batch->entry.len, batch->entry.max_timestamp);
    }

    /* The new header takes the slot just before the first slice that still has bytes. */
    slices[at] = sti_slice_borrow(batch->stamp, sizeof batch->stamp);
    batch->entry.slices = slices + at;
    batch->entry.slice_count -= at; /* remove the slices that became empty */
    batch->entry.slice_count++;     /* add the slice with the new header */
    batch->restamped = true;
}
