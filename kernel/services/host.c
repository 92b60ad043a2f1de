/* host.c -- fills the host table of each instance, and keeps health conditions and listeners. */
#include "kernel/services/host.h"

#include <errno.h>
#include <inttypes.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "kernel/plugin/calls.h"
#include "kernel/plugin/registry.h"
#include "kernel/services/sockets.h"
#include "lib/base/assert.h"
#include "lib/base/escape.h"
#include "lib/base/localhost.h"
#include "lib/base/xalloc.h"
#include "lib/datadir/system_limits.h"
#include "streamit/auth.h"
#include "streamit/peer.h"

static struct kernel_instance *instance_of(void *ctx)
{
    return ctx;
}

static struct kernel_services *services_of(void *ctx)
{
    return instance_of(ctx)->services;
}

/* ---- log, clock, random -------------------------------------------------------------------- */

static void host_log(void *ctx, int level, const char *event, const char *msg,
                     const struct sti_field *const *fields)
{
    kernel_log_write(services_of(ctx)->log, level, instance_of(ctx)->name, event, msg, fields);
}

static bool host_log_enabled(void *ctx, int level)
{
    return kernel_log_enabled(services_of(ctx)->log, instance_of(ctx)->name, level);
}

static void host_log_visit(void *ctx, uint64_t after,
                           void (*visit)(void *arg, uint64_t number, const char *line), void *arg)
{
    kernel_log_visit(services_of(ctx)->log, after, visit, arg);
}

static int host_audit(void *ctx, const struct sti_audit *event)
{
    return kernel_audit_add(services_of(ctx)->audit, event);
}

static uint64_t host_clock_us(void *ctx, int clock_id)
{
    (void)ctx;
    return kernel_clock_us(clock_id);
}

void kernel_host_random(void *ctx, void *buf, size_t len)
{
    (void)ctx;
    char *at = buf;
    while (len > 0) {
        ssize_t n = getrandom(at, len, 0);
        if (n < 0 && errno != EINTR) {
            abort(); /* without random numbers, secrets would be predictable */
        }
        if (n > 0) {
            at += n;
            len -= (size_t)n;
        }
    }
}

/* ---- executor ------------------------------------------------------------------------------ */

static struct kernel_executor *executor_of(void *ctx)
{
    struct kernel_executor *own = instance_of(ctx)->disk_executor;
    return own != NULL ? own : services_of(ctx)->executor;
}

static void host_post(void *ctx, struct sti_task *task)
{
    kernel_executor_post(executor_of(ctx), task);
}

static void host_strand_init(void *ctx, struct sti_strand *strand)
{
    kernel_strand_init(executor_of(ctx), strand);
}

static void host_strand_post(void *ctx, struct sti_strand *strand, struct sti_task *task)
{
    (void)ctx;
    kernel_strand_post(strand, task);
}

static bool host_strand_try_run(void *ctx, struct sti_strand *strand, struct sti_task *task)
{
    (void)ctx;
    return kernel_strand_try_run(strand, task);
}

static void host_strand_fini(void *ctx, struct sti_strand *strand)
{
    (void)ctx;
    kernel_strand_fini(strand);
}

static void host_timer_arm(void *ctx, struct sti_timer *timer, uint64_t due_us)
{
    kernel_timer_arm(executor_of(ctx), timer, due_us);
}

static bool host_timer_cancel(void *ctx, struct sti_timer *timer)
{
    return kernel_timer_cancel(executor_of(ctx), timer);
}

/* ---- metrics ------------------------------------------------------------------------------- */

static struct sti_metric *host_metric(void *ctx, int type, const char *name, const char *labels,
                                      const char *help)
{
    struct kernel_metrics *all = services_of(ctx)->metrics;
    struct sti_metric *metric = kernel_metrics_value(all, type, name, labels, help);

    /* A gauge is hidden when a reload drops its instance: its last value could raise alerts. */
    if (metric != NULL && type == STI_METRIC_GAUGE) {
        kernel_metrics_own(all, metric, ctx);
    }
    return metric;
}

static struct sti_histogram *host_histogram(void *ctx, const char *name, const char *labels,
                                            const char *help)
{
    return kernel_metrics_histogram(services_of(ctx)->metrics, name, labels, help);
}

/* Visit the kernel's own metrics, which are computed at each visit. The exporter adds those of the
 * process. */
static void visit_own(struct kernel_services *s, const struct sti_metrics_visitor *visitor,
                      void *arg)
{
    struct kernel_executor_stats ex;
    struct kernel_log_stats log;
    struct kernel_audit_stats audit;
    char labels[128];

    kernel_executor_stats(s->executor, &ex);
    kernel_log_stats(s->log, &log);
    kernel_audit_stats(s->audit, &audit);
    (void)snprintf(labels, sizeof labels, "version=\"%s\",commit=\"%s\",node=\"%" PRId32 "\"",
                   s->node.version, s->node.commit, s->node.node_id);

    const struct {
        int type;
        const char *name;
        const char *labels;
        const char *help;
        double value;
    } metrics[] = {
        {STI_METRIC_GAUGE, "streamit_build_info", labels,
         "Always 1; version details are in the labels.", 1},
        {STI_METRIC_GAUGE, "streamit_node_state", "",
         "State of the node: 0 starting, 1 ready, 2 draining, 3 stopped.",
         (double)atomic_load(&s->state)},
        {STI_METRIC_GAUGE, "streamit_uptime_seconds", "", "Seconds since the start of the node.",
         (double)(kernel_clock_us(STI_CLOCK_MONOTONIC) - s->node.started_us) / 1e6},
        {STI_METRIC_GAUGE, "streamit_executor_threads", "", "Executor threads.", ex.threads},
        {STI_METRIC_GAUGE, "streamit_executor_threads_idle", "", "Idle executor threads.",
         ex.threads_idle},
        {STI_METRIC_GAUGE, "streamit_executor_queued", "",
         "Tasks and strands that wait for a thread.", (double)ex.queued},
        {STI_METRIC_GAUGE, "streamit_executor_timers", "", "Active timers.", (double)ex.timers},
        {STI_METRIC_COUNTER, "streamit_executor_tasks_total", "", "Tasks that were run.",
         (double)ex.tasks_run},
        {STI_METRIC_COUNTER, "streamit_log_lines_total", "", "Log lines written.",
         (double)log.written},
        {STI_METRIC_COUNTER, "streamit_log_lines_dropped_total", "",
         "Log lines that could not be written.", (double)log.dropped},
        {STI_METRIC_COUNTER, "streamit_log_lines_suppressed_total", "",
         "Repeated log lines that were not written.", (double)log.suppressed},
        {STI_METRIC_COUNTER, "streamit_audit_lines_total", "", "Lines of the audit log.",
         (double)audit.lines},
        {STI_METRIC_GAUGE, "streamit_audit_entries", "",
         "Different events whose repeats the audit log counts.", (double)audit.entries},
        {STI_METRIC_COUNTER, "streamit_audit_refused_total", "",
         "Requests refused because of node.audit_entries_max or node.audit_bytes_per_client_max.",
         (double)audit.refused},
        {STI_METRIC_GAUGE, "streamit_audit_failing", "", "1 while the audit log cannot be written.",
         audit.error != 0},
        {STI_METRIC_GAUGE, "streamit_metrics_bytes", "",
         "Bytes of memory used by the metrics registry.", (double)kernel_metrics_bytes(s->metrics)},
        {STI_METRIC_GAUGE, "streamit_metrics_values", "", "Values in the metrics registry.",
         (double)kernel_metrics_count(s->metrics)},
        {STI_METRIC_COUNTER, "streamit_metrics_refused_total", "",
         "Metrics refused because the registry was full, the name was invalid, or the type was "
         "different.",
         (double)kernel_metrics_refused(s->metrics)},
    };

    for (size_t i = 0; i < countof(metrics); i++) {
        visitor->value(arg, metrics[i].type, metrics[i].name, metrics[i].labels, metrics[i].help,
                       metrics[i].value);
    }
}

static void host_metrics_visit(void *ctx, const struct sti_metrics_visitor *visitor, void *arg)
{
    struct kernel_services *s = services_of(ctx);

    if (visitor->value != NULL) {
        visit_own(s, visitor, arg);
        kernel_resources_visit_metrics(&s->resources, visitor, arg);
    }
    kernel_metrics_visit(s->metrics, visitor, arg);
}

static void host_resource_add(void *ctx, struct sti_meter *resource)
{
    kernel_resources_add(&services_of(ctx)->resources, resource, ctx);
}

static void host_resource_remove(void *ctx, struct sti_meter *resource)
{
    kernel_resources_remove(&services_of(ctx)->resources, resource);
}

static void host_limit_reached(void *ctx, const char *option, const char *client)
{
    const struct kernel_instance *instance = ctx;
    uint64_t now_us = kernel_clock_us(STI_CLOCK_MONOTONIC);

    bool log_is_due = kernel_resources_limit_reached(&instance->services->resources, instance->name,
                                                     option, client, now_us);
    if (log_is_due) {
        sti_log(&instance->host, STI_LOG_WARN, "limit_reached",
                "a client has reached a limit: it gets less, waits, or is refused",
                STI_F_STR("client", client), STI_F_STR("option", option));
    }
}

static void host_collector_add(void *ctx, struct sti_collector *collector)
{
    kernel_metrics_collector_add(services_of(ctx)->metrics, collector, ctx);
}

static void host_collector_remove(void *ctx, struct sti_collector *collector)
{
    kernel_metrics_collector_remove(services_of(ctx)->metrics, collector);
}

/* ---- interfaces ---------------------------------------------------------------------------- */

static const struct kernel_registry *registry_of(void *ctx)
{
    /* The new instances of a reload must find each other before the switch. */
    const struct kernel_instance *who = instance_of(ctx);
    return who->role == KERNEL_PLANNED ? who->planned : who->services->registry;
}

static int host_bind(void *ctx, const char *iface, const char *instance, uint16_t major,
                     uint16_t minor_min, struct sti_binding *out, struct sti_err *err)
{
    return kernel_registry_bind(registry_of(ctx), instance_of(ctx), iface, instance, major,
                                minor_min, out, err);
}

static void host_each(void *ctx, const char *iface,
                      void (*visit)(void *arg, const struct sti_binding *binding), void *arg)
{
    kernel_registry_each(registry_of(ctx), ctx, iface, visit, arg);
}

static uint32_t host_provider_count(void *ctx, const char *iface)
{
    const struct kernel_registry *registry = registry_of(ctx);
    uint32_t count = 0;
    for (size_t i = 0; i < registry->count; i++) {
        if (kernel_registry_provides(registry->items[i], iface) != NULL) {
            count++;
        }
    }
    return count;
}

/* ---- listeners, health, state -------------------------------------------------------------- */

static void host_cluster_id(void *ctx, char id[STI_CLUSTER_ID_LEN + 1])
{
    struct datadir_identity *identity = services_of(ctx)->identity;

    id[0] = '\0';
    if (identity != NULL) {
        pthread_mutex_lock(&identity->mu);
        memcpy(id, identity->cluster_id, STI_CLUSTER_ID_LEN + 1);
        pthread_mutex_unlock(&identity->mu);
    }
}

static int host_cluster_join(void *ctx, const char *id, struct sti_err *err)
{
    return datadir_identity_join(services_of(ctx)->identity, id, err);
}

static void host_announce(void *ctx, const char *address)
{
    struct kernel_services *s = services_of(ctx);

    pthread_mutex_lock(&s->mu);
    bool room = s->listener_count < KERNEL_LISTENERS_MAX;
    if (room) {
        struct kernel_listener *l = &s->listeners[s->listener_count++];
        l->owner = ctx;
        (void)snprintf(l->address, sizeof l->address, "%s", address);
    }
    pthread_mutex_unlock(&s->mu);

    if (!room) {
        kernel_log_event(s->log, STI_LOG_WARN, "listener_not_listed",
                         "too many listeners: this one is missing in the ready line",
                         STI_F_STR("address", address));
    }
}

/* @locks s->mu held */
static struct kernel_condition *
find_condition(struct kernel_services *s, const struct kernel_instance *owner, const char *name)
{
    STI_ASSERT_LOCKED(&s->mu);

    for (size_t i = 0; i < s->condition_count; i++) {
        if (s->conditions[i].owner == owner && strcmp(s->conditions[i].name, name) == 0) {
            return &s->conditions[i];
        }
    }
    return NULL;
}

void kernel_host_health(struct kernel_services *s, const struct kernel_instance *owner,
                        const char *condition, int level, const char *detail)
{
    /* Stored names are truncated, so the search must use the truncated name too. */
    char name[sizeof s->conditions->name];
    (void)snprintf(name, sizeof name, "%s", condition == NULL ? "" : condition);

    pthread_mutex_lock(&s->mu);
    struct kernel_condition *c = find_condition(s, owner, name);

    /* The list has only problems, in no order. */
    if (level == STI_HEALTH_OK) {
        if (c != NULL) {
            *c = s->conditions[--s->condition_count];
        }
        pthread_mutex_unlock(&s->mu);
        return;
    }

    if (c == NULL && s->condition_count < KERNEL_CONDITIONS_MAX) {
        c = &s->conditions[s->condition_count++];
    }
    if (c == NULL) {
        pthread_mutex_unlock(&s->mu);
        kernel_log_event(s->log, STI_LOG_ERROR, "health_not_listed",
                         "too many health conditions: this one is missing in the list",
                         STI_F_STR("condition", condition), STI_F_STR("detail", detail));
        return;
    }

    c->owner = owner;
    (void)snprintf(c->name, sizeof c->name, "%s", name);
    (void)escape_text(c->detail, sizeof c->detail, detail, detail == NULL ? 0 : strlen(detail));
    c->level = level;
    pthread_mutex_unlock(&s->mu);
}

static void host_health(void *ctx, const char *condition, int level, const char *detail)
{
    kernel_host_health(services_of(ctx), ctx, condition, level, detail);
}

/* True if a listener should have authentication and has none. A loopback address is enough only
 * without an auth plugin. With one, an open peer port lets local users bypass all rules. */
static bool is_open(const struct kernel_registry *registry, const struct kernel_listener *l)
{
    bool auth = false;
    bool for_peers = false;
    bool peers_verified = false;
    for (size_t i = 0; i < registry->count; i++) {
        const struct kernel_instance *item = registry->items[i];
        const struct sti_peer *peer = (const void *)kernel_registry_provides(item, STI_PEER_ID);
        if (peer != NULL && l->owner != NULL && item == l->owner) {
            struct sti_peer_info info = {.struct_size = sizeof info};
            for_peers = true;
            peers_verified = peer->info(item->self, &info, NULL) == STI_OK && info.authenticated;
        }
        if (kernel_registry_provides(item, STI_AUTH_ID) != NULL) {
            auth = true;
        }
    }

    if (peers_verified) {
        return false;
    }
    if (auth) {
        return for_peers; /* the auth plugin protects only the listeners for clients */
    }
    return !localhost_is_address(l->address);
}

void kernel_host_warn_open(struct kernel_services *s)
{
    struct kernel_listener listeners[KERNEL_LISTENERS_MAX];
    char open[sizeof s->open] = "";

    /* Work on a copy, because is_open calls plugins. */
    pthread_mutex_lock(&s->mu);
    size_t count = s->listener_count;
    memcpy(listeners, s->listeners, count * sizeof *listeners);
    pthread_mutex_unlock(&s->mu);

    for (size_t i = 0, len = 0; i < count && len < sizeof open; i++) {
        const struct kernel_listener *l = &listeners[i];
        if (kernel_instance_is_shown(l->owner) && is_open(s->registry, l)) {
            len += (size_t)snprintf(open + len, sizeof open - len, "%s%s (%s)", len > 0 ? ", " : "",
                                    l->address, l->owner->name);
        }
    }

    pthread_mutex_lock(&s->mu);
    memcpy(s->open, open, sizeof open);
    pthread_mutex_unlock(&s->mu);

    if (open[0] != '\0') {
        kernel_log_event(s->log, STI_LOG_WARN, "no_authentication",
                         "these ports accept connections without authentication: "
                         "set broker.auth for clients and tls = \"require\" for peers",
                         STI_F_STR("addresses", open));
    }
}

static void visit_open_listener(struct kernel_services *s, system_limits_visit *visit, void *arg)
{
    char detail[sizeof s->conditions->detail] = "";

    pthread_mutex_lock(&s->mu);
    if (s->open[0] != '\0') {
        (void)snprintf(detail, sizeof detail, "no authentication is needed to connect to %.138s",
                       s->open);
    }
    pthread_mutex_unlock(&s->mu);

    if (detail[0] != '\0') {
        visit(arg, "kernel", "no_authentication", STI_HEALTH_ADVICE, detail);
    }
}

static void host_health_visit(void *ctx,
                              void (*visit)(void *arg, const char *instance, const char *condition,
                                            int level, const char *detail),
                              void *arg)
{
    struct kernel_services *s = services_of(ctx);

    /* Work on a copy, so that no visitor runs under the lock. */
    pthread_mutex_lock(&s->mu);
    size_t count = s->condition_count;
    struct kernel_condition *copy = xmalloc(count * sizeof *copy);

    size_t shown = 0;
    for (size_t i = 0; i < count; i++) {
        if (kernel_instance_is_shown(s->conditions[i].owner)) {
            copy[shown++] = s->conditions[i];
        }
    }
    pthread_mutex_unlock(&s->mu);

    for (size_t i = 0; i < shown; i++) {
        visit(arg, copy[i].owner == NULL ? "kernel" : copy[i].owner->name, copy[i].name,
              copy[i].level, copy[i].detail);
    }
    free(copy);

    /* The remaining conditions are not in the list. They are computed for each visit. */
    struct kernel_audit_stats audit;
    kernel_audit_stats(s->audit, &audit);

    if (audit.error != 0) {
        visit(arg, "kernel", "audit_log", STI_HEALTH_DEGRADED,
              "the audit log cannot be written; its lines are kept and retried");
    }

    struct system_limits machine;
    system_limits_measure(s->node.data_dir, &machine);
    system_limits_check(&machine, visit, arg);
    visit_open_listener(s, visit, arg);
    kernel_calls_visit_health(visit, arg);
    kernel_resources_visit_health(&s->resources, kernel_clock_us(STI_CLOCK_MONOTONIC), visit, arg);
}

static int host_node_state(void *ctx)
{
    return atomic_load_explicit(&services_of(ctx)->state, memory_order_acquire);
}

/* ---- the table ----------------------------------------------------------------------------- */

void kernel_services_init(struct kernel_services *s)
{
    s->conditions = xcalloc(KERNEL_CONDITIONS_MAX, sizeof *s->conditions);
    pthread_mutex_init(&s->mu, NULL);
    pthread_mutex_init(&s->resources.mu, NULL);
    pthread_mutex_init(&s->resources.limits_mu, NULL);
}

void kernel_services_fini(struct kernel_services *s)
{
    pthread_mutex_destroy(&s->mu);
    pthread_mutex_destroy(&s->resources.mu);
    pthread_mutex_destroy(&s->resources.limits_mu);
    free(s->conditions);
}

void kernel_host_fill(struct kernel_services *services, struct kernel_instance *instance)
{
    instance->services = services;
    instance->host = (struct sti_host){.struct_size = sizeof(struct sti_host),
                                       .abi_major = STI_ABI_MAJOR,
                                       .abi_minor = STI_ABI_MINOR,
                                       .ctx = instance,
                                       .instance = instance->name,
                                       .node = &services->node,
                                       .log = host_log,
                                       .log_enabled = host_log_enabled,
                                       .clock_us = host_clock_us,
                                       .random = kernel_host_random,
                                       .post = host_post,
                                       .strand_init = host_strand_init,
                                       .strand_post = host_strand_post,
                                       .strand_fini = host_strand_fini,
                                       .timer_arm = host_timer_arm,
                                       .timer_cancel = host_timer_cancel,
                                       .metric = host_metric,
                                       .histogram = host_histogram,
                                       .bind = host_bind,
                                       .each = host_each,
                                       .listen = kernel_sockets_listen,
                                       .announce = host_announce,
                                       .cluster_id = host_cluster_id,
                                       .cluster_join = host_cluster_join,
                                       .health = host_health,
                                       .node_state = host_node_state,
                                       .metrics_visit = host_metrics_visit,
                                       .health_visit = host_health_visit,
                                       .collector_add = host_collector_add,
                                       .collector_remove = host_collector_remove,
                                       .strand_try_run = host_strand_try_run,
                                       .urgent = &services->urgent,
                                       .log_visit = host_log_visit,
                                       .audit = host_audit,
                                       .resource_add = host_resource_add,
                                       .resource_remove = host_resource_remove,
                                       .limit_reached = host_limit_reached,
                                       .provider_count = host_provider_count};
}

void kernel_host_forget(struct kernel_services *s, struct kernel_instance *instance)
{
    kernel_sockets_release(instance);
    if (instance->role != KERNEL_CURRENT) {
        kernel_metrics_disown(s->metrics, instance);
    }

    pthread_mutex_lock(&s->mu);
    for (size_t i = s->condition_count; i > 0; i--) {
        if (s->conditions[i - 1].owner == instance) {
            s->conditions[i - 1] = s->conditions[--s->condition_count];
        }
    }

    /* Listeners keep their order, because kernel_node_address returns the first one. */
    size_t kept = 0;
    for (size_t i = 0; i < s->listener_count; i++) {
        if (s->listeners[i].owner != instance) {
            s->listeners[kept++] = s->listeners[i];
        }
    }

    s->listener_count = kept;
    pthread_mutex_unlock(&s->mu);
}
