/* await.h -- lets a request wait for a partition without blocking a thread. */
#ifndef STREAMIT_BROKER_REQUESTS_AWAIT_H
#define STREAMIT_BROKER_REQUESTS_AWAIT_H

#include "broker/requests/requests.h"

struct broker_await {
    struct sti_timer timer;
    struct fair_task fair_task;
    struct broker *broker;
    const struct sti_request *request;
    _Atomic uint32_t *paused_count; /* of its client, until the next check */
    uint64_t due_us, pause_us;      /* the end of the wait; the delay of the next check */
    void (*resume)(struct broker_await *await); /* the next check. @thread executor */
};
/* Prepare a wait that ends with the request, or after opening_wait_max_ms if that is earlier.
 * @param request  may be NULL; it must stay valid during the wait */
void broker_await_init(struct broker_await *await, struct broker *broker,
                       const struct sti_request *request,
                       void (*resume)(struct broker_await *await));
/* Start or continue a wait while the partition is being opened.
 * @param watermark  also wait while a new leader does not know its high watermark
 * @return true if `resume` will be called; false if the wait is over or has timed out */
bool broker_await_partition(struct broker_await *await, struct broker_partition *part,
                            bool watermark);
/* True if the wait has paused since broker_await_init. */
static inline bool broker_await_has_paused(const struct broker_await *await)
{
    return await->paused_count != NULL;
}
/* Wait for the next check of any other condition. @return as broker_await_partition */
bool broker_await_pause(struct broker_await *await);

#endif /* STREAMIT_BROKER_REQUESTS_AWAIT_H */
