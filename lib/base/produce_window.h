/* produce_window.h -- limits the requests in flight of one producer to what the node completes.
 *
 * A producer can send much faster than followers copy. Its requests would then wait for their acks
 * until they time out, and the followers would lag as long. So a connection may have only a fixed
 * number of bytes in flight, plus those that were completed in the last one to two seconds. On a
 * fast cluster the window doubles with each round trip. The other requests wait in the client.
 * libstreamit also has a window for each partition.
 *
 * A window starts as all zero. The caller serializes the calls. Times are monotonic.
 */
#ifndef STREAMIT_LIB_BASE_PRODUCE_WINDOW_H
#define STREAMIT_LIB_BASE_PRODUCE_WINDOW_H

#include <stdbool.h>
#include <stdint.h>

struct produce_window {
    uint64_t in_flight_bytes;
    uint64_t second;                        /* of the last call */
    uint64_t current_bytes, previous_bytes; /* completed in that second, and in the one before */
};

static inline void produce_window_age(struct produce_window *window, uint64_t now_us)
{
    uint64_t second = now_us / 1000000u;
    if (second > window->second) {
        window->previous_bytes = second == window->second + 1 ? window->current_bytes : 0;
        window->current_bytes = 0;
        window->second = second;
    }
}

/* Count a request that starts. */
static inline void produce_window_enter(struct produce_window *window, uint64_t bytes,
                                        uint64_t now_us)
{
    produce_window_age(window, now_us);
    window->in_flight_bytes += bytes;
}

/* Count the end of a request, with the same `bytes`. */
static inline void produce_window_leave(struct produce_window *window, uint64_t bytes,
                                        uint64_t now_us)
{
    produce_window_age(window, now_us);
    window->in_flight_bytes -= bytes;
    window->current_bytes += bytes;
}

/* True if the next request must wait for the end of another. @param base_bytes  the fixed part */
static inline bool produce_window_is_full(const struct produce_window *window, uint64_t base_bytes)
{
    return window->in_flight_bytes > base_bytes + window->current_bytes + window->previous_bytes;
}

#endif /* STREAMIT_LIB_BASE_PRODUCE_WINDOW_H */
