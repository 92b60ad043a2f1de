/* window.c -- fits what is in flight to the link. See window.h. */
#include "window.h"

#include "streamit/minmax.h"

enum {
    QUICK_US = 1000000,
    GROWTH_MAX = 8,      /* for each round trip: a link may carry a short burst at a higher rate */
    SETUP_US = 20000000, /* for a name lookup, TLS, a login and metadata */
    DOUBLINGS_MAX = 4,   /* of the patience */
    GRACE_US = 10000000  /* after librdkafka's own timeout */
};

void window_acknowledge(struct window *window, uint64_t bytes, uint64_t took_us, bool is_probe)
{
    uint64_t carried = bytes * WINDOW_US / MAX(took_us, 1);

    /* A quick acknowledgement of little shows no limit of the link, so only a slow one shrinks it. */
    if (took_us > WINDOW_US + WINDOW_US / 4 && !is_probe) {
        window->bytes = MIN(window->bytes, carried);
    } else {
        window->bytes = MAX(window->bytes, MIN(carried, bytes * GROWTH_MAX));
    }

    window->bytes = MIN(MAX(window->bytes, WINDOW_BYTES_MIN), WINDOW_BYTES_MAX);
    window->is_quick = took_us < QUICK_US;
    window->stall_count = 0;
}

bool window_has_room(const struct window *window, uint32_t count, uint64_t bytes,
                     uint64_t probe_bytes)
{
    uint32_t count_max = window->is_quick ? WINDOW_RECORDS_MAX / 5 : WINDOW_RECORDS_MAX;
    uint64_t bytes_max =
        window->is_quick ? MIN(window->bytes, WINDOW_BYTES_MAX / 2) : window->bytes;

    /* A probe may wait long for a partition without a leader, so it must not close the window. */
    return count < count_max && bytes < WINDOW_BYTES_MAX && bytes - probe_bytes < bytes_max;
}

uint64_t window_patience_us(const struct window *window, uint64_t bytes)
{
    /* A record that is larger than the window takes longer in proportion. */
    uint64_t patience_us = SETUP_US + 2 * (uint64_t)WINDOW_US * bytes / window->bytes;

    patience_us <<= MIN(window->stall_count, DOUBLINGS_MAX);
    return MIN(patience_us, WINDOW_REQUEST_MS_MAX * UINT64_C(1000) + GRACE_US);
}

void window_stall(struct window *window, bool was_used)
{
    window->stall_count++;
    if (was_used) {
        window->bytes = MIN(MAX(window->bytes / 4, WINDOW_BYTES_MIN), WINDOW_BYTES_FIRST);
    }
}
