/* produce.h -- a produce call while it is under way. */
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
    _Atomic uint32_t pending; /* rows, and one for the submission itself */
    _Atomic uint32_t refs;
    struct brk_timeout timeout;
    bool timer_armed;
    uint32_t row_count;
    uint64_t started_us, bytes;
    uint64_t cost; /* of the room that it takes */
    struct sti_slice *slices;
    struct brk_produce_row rows[];
};

#endif /* STREAMIT_BROKER_REQUESTS_PRODUCE_H */
