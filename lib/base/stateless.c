/* stateless.c -- lifecycle functions that do nothing. */
#include "stateless.h"

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    static const char no_state;
    (void)host;
    (void)conf;
    (void)err;

    *self = (void *)(uintptr_t)&no_state;
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    (void)self;
    (void)err;
    return STI_OK;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    (void)self;
    (void)deadline_ms;
    (void)err;
    return STI_OK;
}

static void destroy(void *self)
{
    (void)self;
}

const struct sti_lifecycle stateless_lifecycle = {.struct_size = sizeof stateless_lifecycle,
                                                  .create = create,
                                                  .start = start,
                                                  .stop = stop,
                                                  .destroy = destroy};
