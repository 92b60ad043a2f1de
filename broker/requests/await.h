/* await.h -- requests that wait until a partition can answer them, without a thread. */
#ifndef STREAMIT_BROKER_REQUESTS_AWAIT_H
#define STREAMIT_BROKER_REQUESTS_AWAIT_H

#include "broker/requests/requests.h"

struct brk_await {
    struct sti_timer timer;
    struct broker *broker;
    uint64_t due_us, pause_us;               /* when waiting ends; time until the next check */
    void (*resume)(struct brk_await *await); /* check again. @thread executor */
};
/* @param due_us  when waiting ends; or after opening_wait_max_ms, if that is earlier */
void brk_await_init(struct brk_await *await, struct broker *broker, uint64_t due_us,
                    void (*resume)(struct brk_await *await));
/* @param watermark  wait also while this node leads, and does not know yet what is safe
 * @return true: the partition is being opened, and resume will be called; false: do not wait */
bool brk_await_partition(struct brk_await *await, struct brk_partition *part, bool watermark);

#endif /* STREAMIT_BROKER_REQUESTS_AWAIT_H */
