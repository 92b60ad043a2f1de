/* streamit/stateless.h -- the lifecycle of a plugin whose instances have no state and no options.
 *
 * Put `.life = &sti_stateless_lifecycle` into the descriptor. Every step succeeds, and the plugin's
 * functions get the instance's `const struct sti_host *` as `self`.
 */
#ifndef STREAMIT_STATELESS_H
#define STREAMIT_STATELESS_H

#include "streamit/plugin.h"

#include "streamit/nodiscard.h"

/* Make the host the instance. @return STI_OK */
STI_NODISCARD static inline int sti_stateless_create(const struct sti_host *host, const void *conf,
                                                     void **self, struct sti_err *err)
{
    (void)conf;
    (void)err;

    *self = (void *)(uintptr_t)host;
    return STI_OK;
}

/* Nothing has to start. @return STI_OK */
STI_NODISCARD static inline int sti_stateless_start(void *self, struct sti_err *err)
{
    (void)self;
    (void)err;
    return STI_OK;
}

/* Nothing has to stop. @return STI_OK */
STI_NODISCARD static inline int sti_stateless_stop(void *self, uint32_t deadline_ms,
                                                   struct sti_err *err)
{
    (void)self;
    (void)deadline_ms;
    (void)err;
    return STI_OK;
}

/* The host belongs to the node, so nothing is freed. */
static inline void sti_stateless_destroy(void *self)
{
    (void)self;
}

/* C++ has designated initializers from C++20 on. */
#if !defined(__cplusplus) || __cplusplus >= 202002L
static const struct sti_lifecycle sti_stateless_lifecycle = {
    .struct_size = sizeof(struct sti_lifecycle),
    .create = sti_stateless_create,
    .start = sti_stateless_start,
    .stop = sti_stateless_stop,
    .destroy = sti_stateless_destroy,
};
#endif

#endif /* STREAMIT_STATELESS_H */
