/* plugin.c -- the options and the lifecycle of the plugin, and the end of an idle worker. */
#include <stdlib.h>
#include <time.h>

#include "lib/base/xalloc.h"
#include "lib/limits/pool_sizes.h"
#include "service.h"
#include "streamit/minmax.h"
#include "streamit/option_row.h"

enum { MEMORY_MIN = 96 << 20, MEMORY_DEFAULT_MAX = 1 << 30 };

/* ---- the idle worker ------------------------------------------------------------------------ */

/* @locks service->mu held */
static void idle_check(struct service *service)
{
    const struct sti_host *host = service->host;
    if (service->call_count > 0 || service->worker.pid == 0 || service->is_armed) {
        return;
    }

    uint64_t due_us = service->used_us + (uint64_t)service->conf->idle_ms * 1000;
    if (service->is_stopping || sti_now_us(host) >= due_us) {
        (void)sti_child_end(&service->worker);
    } else {
        service->is_armed = true;
        host->timer_arm(host->ctx, &service->idle_timer, due_us);
    }
}

static void idle_timer_run(struct sti_task *task)
{
    struct service *service = STI_CONTAINER_OF(task, struct service, idle_timer.task);

    pthread_mutex_lock(&service->mu);
    service->is_armed = false;
    idle_check(service);
    pthread_cond_broadcast(&service->quiet);
    pthread_mutex_unlock(&service->mu);
}

bool service_enter(struct service *service)
{
    pthread_mutex_lock(&service->mu);
    bool is_open = !service->is_stopping;
    service->call_count += is_open;
    pthread_mutex_unlock(&service->mu);
    return is_open;
}

void service_leave(struct service *service)
{
    pthread_mutex_lock(&service->mu);
    service->call_count--;
    service->used_us = sti_now_us(service->host);
    idle_check(service);
    pthread_cond_broadcast(&service->quiet);
    pthread_mutex_unlock(&service->mu);
}

/* ---- lifecycle ------------------------------------------------------------------------------ */

static int service_create(const struct sti_host *host, const void *options, void **self,
                          struct sti_err *err)
{
    const struct service_conf *conf = options;
    if (conf->memory_bytes_max >= 0 && conf->memory_bytes_max < MEMORY_MIN) {
        return sti_err_set(err, STI_E_CONFIG, "memory_bytes_max must be -1, or at least %d MiB",
                           MEMORY_MIN >> 20);
    }

    uint64_t part = MIN(MAX(host->node->memory_bytes_max / 4, MEMORY_MIN), MEMORY_DEFAULT_MAX);
    struct service *service = xcalloc(1, sizeof *service);
    service->host = host;
    service->conf = conf;
    service->memory_bytes = conf->memory_bytes_max < 0 ? part : (uint64_t)conf->memory_bytes_max;
    service->idle_timer.task.run = idle_timer_run;
    fair_queue_init(&service->turns, host, 1, 1);
    pthread_mutex_init(&service->mu, NULL);
    pthread_cond_init(&service->quiet, NULL);

    *self = service;
    return STI_OK;
}

static int service_start(void *self, struct sti_err *err)
{
    struct service *service = self;
    const struct sti_host *host = service->host;
    (void)err;

    service->starts = host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_serde_starts_total",
                                   NULL, "Starts of the process that decodes records.");
    service->failures =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_serde_failures_total", NULL,
                     "Crashes, kills and timeouts of the process that decodes records.");
    return STI_OK;
}

static int service_stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct service *service = self;
    struct timespec until;
    int cause = 0;

    (void)clock_gettime(CLOCK_MONOTONIC, &until);
    until.tv_sec += deadline_ms / 1000 + 1;

    pthread_mutex_lock(&service->mu);
    service->is_stopping = true;
    if (service->is_armed &&
        service->host->timer_cancel(service->host->ctx, &service->idle_timer)) {
        service->is_armed = false;
    }
    while ((service->call_count > 0 || service->is_armed) && cause == 0) {
        cause = pthread_cond_clockwait(&service->quiet, &service->mu, CLOCK_MONOTONIC, &until);
    }
    idle_check(service);
    pthread_mutex_unlock(&service->mu);

    return cause == 0 ? STI_OK
                      : sti_err_set(err, STI_E_TIMED_OUT, "records are still being decoded");
}

static void service_destroy(void *self)
{
    struct service *service = self;

    pthread_cond_destroy(&service->quiet);
    pthread_mutex_destroy(&service->mu);
    fair_queue_fini(&service->turns);
    free(service);
}

#define CONF struct service_conf
static const struct sti_option *const options[] = {
    STI_OPTION_INT(CONF, "memory_bytes_max", memory_bytes_max, "-1", -1, INT64_C(8) << 30, "bytes",
                   "Limit on the memory of the process that decodes records." POOL_DEFAULT_HELP),
    STI_OPTION_INT(CONF, "timeout_ms", timeout_ms, "5000", 100, 600000, "ms",
                   "Timeout for that process to respond. It is then replaced."),
    STI_OPTION_INT(CONF, "idle_ms", idle_ms, "60000", 0, 86400000, "ms",
                   "Time without work after which that process ends."),
    NULL};

static const struct sti_serde serde = {.iface = {.struct_size = sizeof serde,
                                                 .major = STI_SERDE_MAJOR,
                                                 .minor = STI_SERDE_MINOR,
                                                 .id = STI_SERDE_ID},
                                       .decode = service_decode,
                                       .encode = service_encode,
                                       .describe = service_describe,
                                       .may_read = service_may_read};
static const struct sti_iface *const provides[] = {&serde.iface, NULL};

static const struct sti_lifecycle life = {.struct_size = sizeof life,
                                          .create = service_create,
                                          .start = service_start,
                                          .stop = service_stop,
                                          .destroy = service_destroy};

/* It needs neither the broker nor a registry, because the console must start before both. */
STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 1,
    .name = "serde",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Decodes, filters and encodes records for other plugins",
    .options = options,
    .conf_size = sizeof(struct service_conf),
    .provides = provides,
    .life = &life};
