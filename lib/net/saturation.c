/* saturation.c -- reports the CPU usage of each loop as a metric, and a saturated one to `doctor`.
 *
 * It uses CPU time and not the time outside of epoll_wait, because that costs a pass nothing. Also,
 * more threads would not help a loop that waits for a core.
 */
#include <stdio.h>

#include "net_internal.h"

enum { SATURATED_PERCENT = 90 };

void net_cpu_init(struct net_loop *loop)
{
    const struct sti_host *host = loop->net->host;
    char labels[160];
    (void)snprintf(labels, sizeof labels, "listener=\"%.100s\",thread=\"%u\"", host->instance,
                   loop->index);

    loop->cpu.at_us = sti_now_us(host);
    loop->cpu.gauge =
        host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_network_thread_cpu_percent", labels,
                     "CPU usage of a network thread over five seconds; 100 is a whole core.");
}

static void publish(struct net_loop *loop, uint64_t percent)
{
    struct net *net = loop->net;
    bool was_saturated = loop->cpu.percent >= SATURATED_PERCENT;
    bool is_saturated = percent >= SATURATED_PERCENT;

    loop->cpu.percent = percent;
    sti_metric_set(loop->cpu.gauge, percent);
    if (is_saturated == was_saturated) {
        return;
    }

    char detail[200];
    pthread_mutex_lock(&net->mu);
    net->saturated_loops = is_saturated ? net->saturated_loops + 1 : net->saturated_loops - 1;
    (void)snprintf(detail, sizeof detail,
                   "network threads of %.100s that use at least %d%% of a core: %u of %u",
                   net->host->instance, SATURATED_PERCENT, net->saturated_loops, net->conf.loops);
    net->host->health(net->host->ctx, "thread_saturated",
                      net->saturated_loops > 0 ? STI_HEALTH_ADVICE : STI_HEALTH_OK, detail);
    pthread_mutex_unlock(&net->mu);
}

void net_cpu_update(struct net_loop *loop, uint64_t cpu_us)
{
    struct net_cpu *cpu = &loop->cpu;
    STI_ASSERT(loop->now_us > cpu->at_us);
    uint64_t percent = (cpu_us - cpu->cpu_us) * 100 / (loop->now_us - cpu->at_us);

    cpu->at_us = loop->now_us;
    cpu->cpu_us = cpu_us;
    publish(loop, MIN(percent, 100));
}

void net_cpu_fini(struct net_loop *loop)
{
    publish(loop, 0);
}
