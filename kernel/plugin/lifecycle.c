/* lifecycle.c -- orders the instances by their requirements, and calls their lifecycle functions.
 */
#include "kernel/plugin/lifecycle.h"

#include <inttypes.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include <apr_strings.h>

#include "kernel/plugin/calls.h"
#include "kernel/services/executor.h"
#include "kernel/services/host.h"
#include "kernel/services/log.h"
#include "kernel/services/sockets.h"
#include "lib/base/shutdown.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"
#include "streamit/storage.h"

enum {
    UNWIND_MS = 2000, /* deadline for stopping instances after a failed start */
    POLL_US = 1000,
    WATCHDOG_STEP_US = 100000, /* the longest sleep of the watchdog */
    WATCHDOG_GAP_US = 200000   /* time between two checks beyond this is a pause of the process */
};

/* ---- requirements -------------------------------------------------------------------------- */

static bool fits(const struct sti_iface *vtable, const struct sti_requirement *need)
{
    return vtable->major == need->major && vtable->minor >= need->minor &&
           (vtable->caps & need->caps) == need->caps;
}

enum providers { PROVIDERS_ANY, PROVIDERS_STARTED };

/* Check that some instance among `providers` meets a requirement. */
static int check_need(const struct kernel_registry *registry, const struct kernel_instance *who,
                      const struct sti_requirement *need, enum providers providers,
                      struct sti_err *err)
{
    const struct kernel_instance *unfit = NULL;
    for (size_t i = 0; i < registry->count; i++) {
        const struct kernel_instance *item = registry->items[i];
        const struct sti_iface *vtable = kernel_registry_provides(item, need->iface);

        int state = kernel_instance_state(item);
        if (vtable == NULL || item == who || state == KERNEL_FAILED) {
            continue;
        }
        if (providers == PROVIDERS_STARTED && state != KERNEL_STARTED) {
            continue;
        }

        if (fits(vtable, need)) {
            return STI_OK;
        }
        if (unfit == NULL) {
            unfit = item;
        }
    }

    if (unfit == NULL) {
        if ((need->flags & STI_NEED_OPTIONAL) != 0) {
            return STI_OK;
        }
        return sti_err_set(
            err, STI_E_PLUGIN_REFUSED,
            "'%s' (%s) needs %s %u.%u, and no instance provides it: add one to plugins", who->name,
            who->plugin.file, need->iface, need->major, need->minor);
    }

    /* A provider that does not fit is an error, even if the requirement is optional. */
    const struct sti_iface *has = kernel_registry_provides(unfit, need->iface);
    if (has->major != need->major || has->minor < need->minor) {
        return sti_err_set(err, STI_E_ABI_MISMATCH,
                           "'%s' (%s) needs %s %u.%u or later, '%s' (%s) provides %u.%u: rebuild "
                           "the older of the two",
                           who->name, who->plugin.file, need->iface, need->major, need->minor,
                           unfit->name, unfit->plugin.file, has->major, has->minor);
    }

    return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                       "'%s' (%s) needs %s with caps 0x%" PRIx64 ", '%s' (%s) provides 0x%" PRIx64
                       ": choose another plugin",
                       who->name, who->plugin.file, need->iface, need->caps, unfit->name,
                       unfit->plugin.file, has->caps);
}

static int check_needs(const struct kernel_registry *registry, const struct kernel_instance *who,
                       enum providers providers, struct sti_err *err)
{
    const struct sti_plugin *desc = who->plugin.desc;
    for (size_t i = 0; desc->needs != NULL && desc->needs[i] != NULL; i++) {
        int status = check_need(registry, who, desc->needs[i], providers, err);
        if (status != STI_OK) {
            return status;
        }
    }
    return STI_OK;
}

/* An interface that `who` needs and `provider` provides, or NULL.
 * @param ignored  requirements with one of these flags do not count */
static const char *need_find(const struct kernel_instance *who,
                             const struct kernel_instance *provider, uint32_t ignored)
{
    const struct sti_plugin *desc = who->plugin.desc;
    for (size_t i = 0; desc->needs != NULL && desc->needs[i] != NULL; i++) {
        if (who != provider && (desc->needs[i]->flags & ignored) == 0 &&
            kernel_registry_provides(provider, desc->needs[i]->iface) != NULL) {
            return desc->needs[i]->iface;
        }
    }
    return NULL;
}

const char *kernel_lifecycle_needs(const struct kernel_instance *who,
                                   const struct kernel_instance *provider)
{
    return need_find(who, provider, 0);
}

/* An optional requirement gives way if the provider cannot run without `who`. For example, the
 * broker uses validators, and a validator may need the broker's gateway. */
static bool starts_after(const struct kernel_instance *who, const struct kernel_instance *provider)
{
    bool gives_way = need_find(provider, who, STI_NEED_OPTIONAL) != NULL;
    return need_find(who, provider, gives_way ? STI_NEED_OPTIONAL : 0) != NULL;
}

static bool is_placed(const struct kernel_lifecycle *life, size_t placed,
                      const struct kernel_instance *item)
{
    for (size_t i = 0; i < placed; i++) {
        if (life->order[i] == item) {
            return true;
        }
    }
    return false;
}

/* A provider that `who` needs and that has no place in the order yet, or NULL. */
static struct kernel_instance *waits_for(const struct kernel_lifecycle *life, size_t placed,
                                         const struct kernel_instance *who)
{
    for (size_t i = 0; i < life->registry->count; i++) {
        struct kernel_instance *item = life->registry->items[i];
        if (starts_after(who, item) && !is_placed(life, placed, item)) {
            return item;
        }
    }
    return NULL;
}

/* True if an instance that is already placed needs `item`. That happens only to the provider of an
 * optional requirement that has given way. */
static bool is_overdue(const struct kernel_lifecycle *life, size_t placed,
                       const struct kernel_instance *item)
{
    for (size_t i = 0; i < placed; i++) {
        if (kernel_lifecycle_needs(life->order[i], item) != NULL) {
            return true;
        }
    }
    return false;
}

/* Report a cycle. Each remaining instance waits for another, so following the chain must reach one
 * of them twice. */
static int print_cycle(const struct kernel_lifecycle *life, size_t placed, apr_pool_t *pool,
                       const struct kernel_instance *who, struct sti_err *err)
{
    /* `who` may only lead to the cycle. After one step for each instance, we are inside it. */
    for (size_t step = 0; step < life->registry->count && who != NULL; step++) {
        who = waits_for(life, placed, who);
    }

    const char *text = "";
    const struct kernel_instance *at = who;
    while (at != NULL) {
        const struct kernel_instance *next = waits_for(life, placed, at);
        if (next != NULL) {
            text = apr_psprintf(pool, "%s%s'%s' needs %s of '%s'", text, *text == '\0' ? "" : ", ",
                                at->name, kernel_lifecycle_needs(at, next), next->name);
        }
        at = next == who ? NULL : next;
    }

    return sti_err_set(err, STI_E_PLUGIN_REFUSED, "cycle of requirements: %s", text);
}

int kernel_lifecycle_order(struct kernel_lifecycle *life, apr_pool_t *pool,
                           struct kernel_registry *registry, struct sti_err *err)
{
    life->registry = registry;
    life->order = apr_pcalloc(pool, (registry->count + 1) * sizeof(struct kernel_instance *));

    for (size_t i = 0; i < registry->count; i++) {
        int status = check_needs(registry, registry->items[i], PROVIDERS_ANY, err);
        if (status != STI_OK) {
            return status;
        }
    }

    /* Always take the first instance whose providers are placed. This keeps the order of the file
     * wherever the requirements allow it. But one that a placed instance needs goes first, so that
     * a validator starts before the listeners. */
    size_t placed = 0;
    while (placed < registry->count) {
        struct kernel_instance *next = NULL;
        struct kernel_instance *stuck = NULL;
        for (size_t i = 0; i < registry->count; i++) {
            struct kernel_instance *item = registry->items[i];
            if (is_placed(life, placed, item)) {
                continue;
            }
            if (waits_for(life, placed, item) != NULL) {
                stuck = item;
            } else if (next == NULL ||
                       (is_overdue(life, placed, item) && !is_overdue(life, placed, next))) {
                next = item;
            }
        }

        if (next == NULL) {
            return print_cycle(life, placed, pool, stuck, err);
        }
        life->order[placed++] = next;
    }

    return STI_OK;
}

/* ---- create and start ---------------------------------------------------------------------- */

/* A plugin may return an error without a message. */
static const char *cause_text(const struct sti_err *cause, int status)
{
    return cause->msg[0] != '\0' ? cause->msg : sti_status_text(status);
}

/* If the failed instance is optional, log that, mark it FAILED, and return true. */
static bool skip_if_optional(struct kernel_lifecycle *life, struct kernel_instance *item,
                             const char *phase, const struct sti_err *err)
{
    if (!item->plugin.optional) {
        return false;
    }

    kernel_log_event(life->log, STI_LOG_WARN, "plugin_left_out",
                     "an optional plugin failed to start and is not used",
                     STI_F_STR("instance", item->name), STI_F_STR("phase", phase),
                     STI_F_STR("error", err->msg));
    kernel_instance_set(item, KERNEL_FAILED);
    return true;
}

static void log_transition(struct kernel_lifecycle *life, const struct kernel_instance *item,
                           const char *event, const char *msg, uint64_t since_us)
{
    kernel_log_event(life->log, STI_LOG_DEBUG, event, msg, STI_F_STR("instance", item->name),
                     STI_F_UINT("us", kernel_clock_us(STI_CLOCK_MONOTONIC) - since_us));
}

static void destroy_one(struct kernel_instance *item)
{
    struct kernel_call call;
    kernel_call_begin(&call, item, "destroy");
    item->plugin.desc->life->destroy(item->self);
    kernel_call_end(&call);

    kernel_host_forget(item->services, item);
    kernel_instance_set(item, KERNEL_DESTROYED);
}

int kernel_lifecycle_create(struct kernel_lifecycle *life, struct sti_err *err)
{
    for (size_t i = 0; i < life->registry->count; i++) {
        struct kernel_instance *item = life->order[i];

        /* In a reload, the registry also has the instances that already run. */
        if (kernel_instance_state(item) != KERNEL_LOADED) {
            continue;
        }

        struct sti_err cause = {0};
        uint64_t since = kernel_clock_us(STI_CLOCK_MONOTONIC);

        struct kernel_call call;
        kernel_plugin_files_add(item->plugin.path, item->name);
        kernel_call_begin(&call, item, "create");
        int status = item->plugin.desc->life->create(&item->host, item->conf, &item->self, &cause);
        kernel_call_end(&call);

        if (status == STI_OK) {
            kernel_instance_set(item, KERNEL_CREATED);
            log_transition(life, item, "plugin_created", "created a plugin instance", since);
            continue;
        }

        /* The plugin may have reported health conditions before it failed. */
        kernel_host_forget(item->services, item);
        if (skip_if_optional(life, item, "create", &cause)) {
            continue;
        }

        kernel_lifecycle_destroy(life);
        if (status != STI_E_NO_MEMORY) {
            status = STI_E_CONFIG;
        }

        return sti_err_set(err, status, "%s (%s): create: %s", item->section, item->plugin.file,
                           cause_text(&cause, status));
    }

    return STI_OK;
}

static bool has_separate_disk(const struct kernel_instance *item)
{
    const struct sti_storage *vt = (const void *)kernel_registry_provides(item, STI_STORAGE_ID);
    return vt != NULL && STI_IFACE_HAS(vt, has_separate_disk) && vt->has_separate_disk(item->self);
}

static int start_one(struct kernel_lifecycle *life, struct kernel_instance *item,
                     struct sti_err *err)
{
    struct sti_err cause = {0};
    uint64_t since = kernel_clock_us(STI_CLOCK_MONOTONIC);

    /* Check again: an optional provider may have failed since the order was made. */
    int status = check_needs(life->registry, item, PROVIDERS_STARTED, &cause);
    if (status != STI_OK) {
        goto fail;
    }

    /* A disk that hangs must not take the threads of the other disks. */
    if (has_separate_disk(item)) {
        status = kernel_executor_for_disk(item->services->executor, item->name,
                                          &item->disk_executor, &cause);
        if (status != STI_OK) {
            goto fail;
        }
    }

    /* This state allows the plugin to bind and to listen. */
    kernel_instance_set(item, KERNEL_STARTING);

    struct kernel_call call;
    kernel_call_begin(&call, item, "start");
    status = item->plugin.desc->life->start(item->self, &cause);
    kernel_call_end(&call);

    if (status != STI_OK) {
        goto fail;
    }

    kernel_instance_set(item, KERNEL_STARTED);
    log_transition(life, item, "plugin_started", "started a plugin instance", since);
    return STI_OK;

fail:
    /* An instance that has not started gets no `stop`, only `destroy`. */
    kernel_instance_set(item, KERNEL_CREATED);
    kernel_host_forget(item->services, item);

    if (item->plugin.optional) {
        destroy_one(item);
        (void)skip_if_optional(life, item, "start", &cause);
        return STI_OK;
    }

    return sti_err_set(err, status, "%s (%s): start: %s", item->section, item->plugin.file,
                       cause_text(&cause, status));
}

void kernel_lifecycle_unwind(struct kernel_lifecycle *life)
{
    struct sti_err later = {0};
    if (kernel_lifecycle_stop(life, UNWIND_MS, &later) == STI_OK) {
        kernel_lifecycle_destroy(life);
        return;
    }

    /* Nothing is destroyed: an instance that has not stopped may still call the others. */
    kernel_log_event(life->log, STI_LOG_ERROR, "unwind_failed",
                     "plugins that were started before the failure did not stop",
                     STI_F_STR("error", later.msg));
}

int kernel_lifecycle_start(struct kernel_lifecycle *life, struct sti_err *err)
{
    for (size_t i = 0; i < life->registry->count; i++) {
        if (kernel_instance_state(life->order[i]) != KERNEL_CREATED) {
            continue;
        }
        int status = start_one(life, life->order[i], err);
        if (status != STI_OK) {
            return status;
        }
    }
    return STI_OK;
}

/* ---- stop, under a watchdog ---------------------------------------------------------------- */

struct watchdog {
    pthread_mutex_t mu;
    pthread_cond_t wake;
    pthread_t thread;
    bool started, over;
    uint64_t started_us, timeout_us;
    uint64_t due_us, checked_us; /* the deadline, and the time of its last update. @locks mu */
    const struct kernel_instance *broker; /* provides `shutdown`; both may be NULL */
    const struct shutdown_provider *shutdown;
    const char *instance, *phase; /* the call in progress. @locks mu */
    struct kernel_lifecycle *life;
};

/* Move the deadline if the process was paused, or the broker has made progress.
 * @locks dog->mu held */
static void watchdog_update(struct watchdog *dog)
{
    uint64_t now_us = kernel_clock_us(STI_CLOCK_MONOTONIC);
    uint64_t gap_us = now_us - dog->checked_us;
    dog->checked_us = now_us;

    /* A part of each gap counts, so that a stuck stop ends on an overloaded machine too. */
    if (gap_us > WATCHDOG_GAP_US) {
        dog->due_us += gap_us - WATCHDOG_GAP_US;
    }

    if (dog->broker != NULL) {
        uint64_t progress_us = dog->shutdown->progress_us(dog->broker->self);
        dog->due_us = MAX(dog->due_us, progress_us + dog->timeout_us);
    }
}

/* The current deadline of the stop. */
static uint64_t watchdog_due_us(struct watchdog *dog)
{
    pthread_mutex_lock(&dog->mu);
    watchdog_update(dog);
    uint64_t due_us = dog->due_us;
    pthread_mutex_unlock(&dog->mu);
    return due_us;
}

static void *watchdog_main(void *arg)
{
    struct watchdog *dog = arg;

    pthread_mutex_lock(&dog->mu);
    while (!dog->over) {
        watchdog_update(dog);
        if (dog->checked_us >= dog->due_us) {
            break;
        }

        uint64_t due_us = MIN(dog->due_us, dog->checked_us + WATCHDOG_STEP_US);
        struct timespec due = {.tv_sec = (time_t)(due_us / 1000000u),
                               .tv_nsec = (long)(due_us % 1000000u) * 1000};
        (void)pthread_cond_clockwait(&dog->wake, &dog->mu, CLOCK_MONOTONIC, &due);
    }

    bool missed = !dog->over;
    const char *instance = dog->instance;
    const char *phase = dog->phase;
    pthread_mutex_unlock(&dog->mu);

    if (missed && dog->life->missed != NULL) {
        dog->life->missed(dog->life->missed_arg, instance, phase);
    }
    return NULL;
}

static void watchdog_start(struct watchdog *dog, struct kernel_lifecycle *life, uint32_t timeout_ms)
{
    *dog = (struct watchdog){.started_us = kernel_clock_us(STI_CLOCK_MONOTONIC),
                             .timeout_us = (uint64_t)timeout_ms * 1000u,
                             .instance = "",
                             .phase = "",
                             .life = life};
    dog->checked_us = dog->started_us;
    dog->due_us = dog->started_us + dog->timeout_us;

    for (size_t i = 0; i < life->registry->count; i++) {
        const struct kernel_instance *item = life->order[i];
        if (kernel_instance_state(item) == KERNEL_STARTED && dog->broker == NULL) {
            dog->shutdown = (const void *)kernel_registry_provides(item, SHUTDOWN_ID);
            if (dog->shutdown != NULL) {
                dog->broker = item;
            }
        }
    }

    pthread_mutex_init(&dog->mu, NULL);
    pthread_cond_init(&dog->wake, NULL);
    dog->started = pthread_create(&dog->thread, NULL, watchdog_main, dog) == 0;
}

static void watchdog_set_phase(struct watchdog *dog, const char *instance, const char *phase)
{
    pthread_mutex_lock(&dog->mu);
    dog->instance = instance;
    dog->phase = phase;
    pthread_mutex_unlock(&dog->mu);
}

static void watchdog_end(struct watchdog *dog)
{
    pthread_mutex_lock(&dog->mu);
    dog->over = true;
    pthread_cond_signal(&dog->wake);
    pthread_mutex_unlock(&dog->mu);

    if (dog->started) {
        pthread_join(dog->thread, NULL);
    }

    pthread_mutex_destroy(&dog->mu);
    pthread_cond_destroy(&dog->wake);
}

static uint32_t left_ms(uint64_t due_us)
{
    uint64_t now = kernel_clock_us(STI_CLOCK_MONOTONIC);
    return now >= due_us ? 0 : (uint32_t)((due_us - now) / 1000u);
}

static void drain_one(struct kernel_lifecycle *life, struct kernel_instance *item, uint64_t due_us)
{
    struct sti_err cause = {0};
    uint64_t since = kernel_clock_us(STI_CLOCK_MONOTONIC);

    /* The kernel's descriptor would keep the port open after the plugin has closed its own. */
    kernel_sockets_release(item);
    if (item->plugin.desc->life->drain == NULL) {
        return;
    }

    struct kernel_call call;
    kernel_call_begin(&call, item, "drain");
    int status = item->plugin.desc->life->drain(item->self, left_ms(due_us), &cause);
    kernel_call_end(&call);

    if (status != STI_OK) {
        kernel_log_event(
            life->log, STI_LOG_WARN, "drain_incomplete",
            "a plugin instance did not finish its work in time", STI_F_STR("instance", item->name),
            STI_F_STR("status", sti_status_name(status)), STI_F_STR("error", cause.msg));
    }

    log_transition(life, item, "plugin_drained", "a plugin instance stops taking new work", since);
}

static int stop_one(struct kernel_lifecycle *life, struct kernel_instance *item, uint64_t due_us,
                    struct sti_err *err)
{
    struct sti_err cause = {0};
    uint64_t since = kernel_clock_us(STI_CLOCK_MONOTONIC);

    struct kernel_call call;
    kernel_call_begin(&call, item, "stop");
    int status = item->plugin.desc->life->stop(item->self, left_ms(due_us), &cause);
    kernel_call_end(&call);

    kernel_instance_set(item, KERNEL_STOPPED);
    kernel_host_forget(item->services, item);

    if (status != STI_OK) {
        kernel_log_event(life->log, STI_LOG_ERROR, "stop_failed", "a plugin instance did not stop",
                         STI_F_STR("instance", item->name),
                         STI_F_STR("status", sti_status_name(status)),
                         STI_F_STR("error", cause.msg));
        return sti_err_set(err, status, "'%s' (%s): stop: %s", item->name, item->plugin.file,
                           cause_text(&cause, status));
    }

    log_transition(life, item, "plugin_stopped", "stopped a plugin instance", since);
    return STI_OK;
}

int kernel_lifecycle_stop(struct kernel_lifecycle *life, uint32_t deadline_ms, struct sti_err *err)
{
    struct watchdog dog;
    watchdog_start(&dog, life, deadline_ms);

    /* The last quarter of the time is kept for `stop`. */
    uint64_t drain_due = dog.started_us + dog.timeout_us * 3 / 4;

    /* The broker hands its work to other nodes first, while all plugins still serve. */
    if (dog.broker != NULL) {
        watchdog_set_phase(&dog, dog.broker->name, "drain");
        dog.shutdown->hand_over(dog.broker->self, left_ms(drain_due) / 2);
    }

    /* All instances drain before any stops, because the work in progress needs its providers. */
    for (size_t i = life->registry->count; i > 0; i--) {
        struct kernel_instance *item = life->order[i - 1];
        if (kernel_instance_state(item) == KERNEL_STARTED) {
            watchdog_set_phase(&dog, item->name, "drain");
            drain_one(life, item, drain_due);
        }
    }

    /* After an error the others are still stopped, so that they can sync their data. */
    int first = STI_OK;
    for (size_t i = life->registry->count; i > 0; i--) {
        struct kernel_instance *item = life->order[i - 1];
        if (kernel_instance_state(item) == KERNEL_STARTED) {
            watchdog_set_phase(&dog, item->name, "stop");
            int status = stop_one(life, item, watchdog_due_us(&dog), first == STI_OK ? err : NULL);
            if (first == STI_OK) {
                first = status;
            }
        }
    }

    watchdog_end(&dog);
    return first;
}

void kernel_lifecycle_destroy(struct kernel_lifecycle *life)
{
    for (size_t i = life->registry->count; i > 0; i--) {
        struct kernel_instance *item = life->order[i - 1];
        int state = kernel_instance_state(item);
        if (state == KERNEL_CREATED || state == KERNEL_STOPPED) {
            destroy_one(item);
        }
    }
}

/* ---- retirement ---------------------------------------------------------------------------- */

/* What the threads of one kernel_lifecycle_retire share. It is never freed if one of them hangs. */
struct retirement {
    struct kernel_lifecycle life;
    uint64_t drain_due_us, stop_due_us;
    bool (*is_used)(void *arg, const struct kernel_instance *item);
    void *arg;
    size_t count;
    struct retiree {
        struct retirement *all;
        struct kernel_instance *item;
        pthread_t thread;
        bool started, stopped;
    } retirees[];
};

/* True while `item` may still be called, also by an instance that retires with it. */
static bool must_wait(const struct retirement *all, const struct kernel_instance *item)
{
    for (size_t i = 0; i < all->count; i++) {
        const struct kernel_instance *other = all->retirees[i].item;
        if (kernel_instance_state(other) == KERNEL_STARTED &&
            kernel_lifecycle_needs(other, item) != NULL) {
            return true;
        }
    }
    return all->is_used(all->arg, item);
}

static void *retiree_main(void *arg)
{
    struct retiree *retiree = arg;
    struct retirement *all = retiree->all;

    /* An instance that stays in use keeps running. The reload reports it as not stopped. */
    while (must_wait(all, retiree->item)) {
        if (left_ms(all->drain_due_us) == 0) {
            return NULL;
        }
        (void)usleep(POLL_US);
    }

    drain_one(&all->life, retiree->item, all->drain_due_us);
    retiree->stopped = stop_one(&all->life, retiree->item, all->stop_due_us, NULL) == STI_OK;
    return NULL;
}

/* Wait for the thread of an instance. @return false if it still runs at the deadline */
static bool retiree_join(struct retiree *retiree)
{
    while (retiree->started && pthread_tryjoin_np(retiree->thread, NULL) != 0) {
        if (left_ms(retiree->all->stop_due_us) == 0) {
            (void)pthread_detach(retiree->thread);
            return false;
        }
        (void)usleep(POLL_US);
    }
    return true;
}

void kernel_lifecycle_retire(struct kernel_lifecycle *life, const struct kernel_registry *list,
                             uint32_t deadline_ms,
                             bool (*is_used)(void *arg, const struct kernel_instance *item),
                             void *arg)
{
    uint64_t now = kernel_clock_us(STI_CLOCK_MONOTONIC);
    struct retirement *all = xcalloc(1, sizeof *all + list->count * sizeof *all->retirees);

    /* As in a shutdown, draining gets three quarters of the time. */
    *all = (struct retirement){.life = *life,
                               .drain_due_us = now + (uint64_t)deadline_ms * 750u,
                               .stop_due_us = now + (uint64_t)deadline_ms * 1000u,
                               .is_used = is_used,
                               .arg = arg};

    for (size_t i = 0; i < list->count; i++) {
        if (kernel_instance_state(list->items[i]) == KERNEL_STARTED) {
            all->retirees[all->count++] = (struct retiree){.all = all, .item = list->items[i]};
        }
    }

    /* Each instance gets a thread, so that one that hangs blocks neither the others nor the main
     * thread. */
    for (struct retiree *retiree = all->retirees; retiree < all->retirees + all->count; retiree++) {
        retiree->started = pthread_create(&retiree->thread, NULL, retiree_main, retiree) == 0;
        if (!retiree->started) {
            (void)retiree_main(retiree);
        }
    }

    bool joined = true;
    for (struct retiree *retiree = all->retirees; retiree < all->retirees + all->count; retiree++) {
        if (!retiree_join(retiree)) {
            joined = false;
        } else if (retiree->stopped) {
            destroy_one(retiree->item);
        }
    }

    /* A thread that hangs may wake up later, and then uses `all`. */
    if (joined) {
        free(all);
    }
}
