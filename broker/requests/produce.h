/* produce.h -- the state of a produce request, shared with timings.c. */
#ifndef STREAMIT_BROKER_REQUESTS_PRODUCE_H
#define STREAMIT_BROKER_REQUESTS_PRODUCE_H

#include "broker/requests/requests.h"

struct brk_produce_row {
    struct brk_batch batch;
    struct brk_produce *produce;
};

struct brk_produce {
    struct broker *broker;
    struct sti_produce *call;
    _Atomic uint32_t pending; /* rows without a result, plus one while rows are being queued */
    _Atomic uint32_t refs;
    struct brk_timeout timeout;
    bool timer_armed;
    uint32_t row_count;
    uint64_t started_us, bytes;
    uint64_t cost; /* the request's share of the produce budget */
    struct sti_slice *slices;
    struct brk_produce_row rows[];
};

#endif /* STREAMIT_BROKER_REQUESTS_PRODUCE_H */
