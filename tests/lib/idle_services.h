/* idle_services.h -- host services that do nothing, for the hosts of tests that do not watch
 * them. */
#ifndef STREAMIT_TESTS_IDLE_SERVICES_H
#define STREAMIT_TESTS_IDLE_SERVICES_H

#include "streamit/plugin.h"

/* The service `log_visit` of an empty log. */
static inline void idle_log_visit(void *ctx, uint64_t after,
                                  void (*visit)(void *arg, uint64_t number, const char *line),
                                  void *arg)
{
    (void)ctx;
    (void)after;
    (void)visit;
    (void)arg;
}

/* The service `audit`, which accepts every event. */
static inline int idle_audit(void *ctx, const struct sti_audit *event)
{
    (void)ctx;
    (void)event;
    return STI_OK;
}

/* The services `resource_add` and `resource_remove`. */
static inline void idle_resource(void *ctx, struct sti_meter *resource)
{
    (void)ctx;
    (void)resource;
}

/* The services `collector_add` and `collector_remove`. */
static inline void idle_collector(void *ctx, struct sti_collector *collector)
{
    (void)ctx;
    (void)collector;
}

#endif /* STREAMIT_TESTS_IDLE_SERVICES_H */
