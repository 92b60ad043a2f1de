/* broker.c -- the fair queues of the broker, and its exit after a fatal error. */
#include "broker/common/broker.h"

#include <stdlib.h>
#include <unistd.h>

#include "lib/base/cores.h"
#include "streamit/minmax.h"

enum { CORES_MIN = 8 }; /* the executor has two threads for each core, and for at least this many */

void broker_fair_queues_init(struct broker_fair_queues *queues, const struct sti_host *host)
{
    uint32_t cores = (uint32_t)MAX(cores_available(), CORES_MIN);
    uint32_t reads = MIN(cores * 3 / 2, (uint32_t)FAIR_SLOTS_MAX);

    fair_queue_init_cpu(&queues->cpu, host);
    fair_queue_init(&queues->reads, host, reads, reads - 1);
    fair_queue_init(&queues->syncs, host, reads / 2, reads / 4);
    fair_queue_init(&queues->large, host, 1, 1);
}

void broker_fair_queues_fini(struct broker_fair_queues *queues)
{
    fair_queue_fini(&queues->cpu);
    fair_queue_fini(&queues->reads);
    fair_queue_fini(&queues->syncs);
    fair_queue_fini(&queues->large);
}

void broker_fatal(const struct broker *broker, const char *what)
{
    sti_log(broker->host, STI_LOG_ERROR, "broker_fatal", what);
    _exit(EXIT_FAILURE); /* skip the exit handlers, because other threads still run */
}
