/* window.h -- how much may be in flight, and how long its acknowledgement may take.
 *
 * The window is what the link carries in WINDOW_US. It starts small, and follows the rate at which
 * the centre acknowledges. All sizes are bytes of records before compression.
 */
#ifndef STREAMIT_FORWARDER_KAFKA_WINDOW_H
#define STREAMIT_FORWARDER_KAFKA_WINDOW_H

#include <stdbool.h>
#include <stdint.h>

enum {
    /* librdkafka sends the next batch of a partition only when the last one is acknowledged, so the
     * link is idle for one or two round trips in each window. With 600 ms, that is a tenth. */
    WINDOW_US = 12000000,
    WINDOW_BYTES_MIN = 1 << 10,
    WINDOW_BYTES_FIRST = 16 << 10,
    WINDOW_BYTES_MAX = 4 << 20,
    WINDOW_RECORDS_MAX = 20000,    /* each needs about 600 bytes of memory besides its own */
    WINDOW_REQUEST_MS_MAX = 300000 /* the longest timeout that librdkafka gives a request */
};

struct window {
    uint64_t bytes;
    bool is_quick; /* the last acknowledgement came so soon that less memory fills the link */
    uint32_t stall_count; /* since the last acknowledgement */
};

#define WINDOW_INIT ((struct window){.bytes = WINDOW_BYTES_FIRST})

/* Take the acknowledgement of a record.
 * @param bytes    all that was acknowledged since that record was sent, including itself
 * @param took_us  the time since then
 * @param is_probe  it was sent alone, so its time may include a connection's setup */
void window_acknowledge(struct window *window, uint64_t bytes, uint64_t took_us, bool is_probe);
/* True if another record may be sent while `count` records are in flight.
 * @param probe_bytes  the part of `bytes` that is in probes */
bool window_has_room(const struct window *window, uint32_t count, uint64_t bytes,
                     uint64_t probe_bytes);
/* How long to wait for the next acknowledgement while `bytes` are in flight. */
uint64_t window_patience_us(const struct window *window, uint64_t bytes);
/* Note that this time has passed. @param was_used  more than probes was in flight */
void window_stall(struct window *window, bool was_used);

#endif /* STREAMIT_FORWARDER_KAFKA_WINDOW_H */
