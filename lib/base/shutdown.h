/* shutdown.h -- the interface through which the broker takes part in the stop of the node.
 *
 * The broker provides it, and the kernel calls it. It is not part of the SDK.
 */
#ifndef STREAMIT_LIB_BASE_SHUTDOWN_H
#define STREAMIT_LIB_BASE_SHUTDOWN_H

#include "streamit/plugin.h"

#define SHUTDOWN_ID "streamit.internal.shutdown"
enum { SHUTDOWN_MAJOR = 1 };

struct shutdown_provider {
    struct sti_iface iface;
    /* Move the work of this node to others, within `deadline_ms`. No instance has drained yet, so
     * the transports can tell their clients where to go. @thread main */
    void (*hand_over)(void *self, uint32_t deadline_ms);
    /* The monotonic time of the last progress, from which the timeout of the stop counts. It must
     * not block. Any thread, until `destroy`. */
    uint64_t (*progress_us)(void *self);
};

#endif /* STREAMIT_LIB_BASE_SHUTDOWN_H */
