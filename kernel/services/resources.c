/* resources.c -- measures the resources of all plugins, and turns them into metrics and health
 * conditions. */
#include "kernel/services/resources.h"

#include <inttypes.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/xalloc.h"

enum {
    WARN_PERCENT = 80,
    SECOND_US = 1000000,
    LOG_AGAIN_US = 60 * SECOND_US,
    RECENT_US = 300 * SECOND_US
};

/* One measurement. It borrows nothing, because the resource may be removed during a visit. */
struct sample {
    struct sti_meter_reading usage; /* its pointers are not used */
    char instance[72], name[48], what[96], total_option[128], per_client_option[128];
    char client[KERNEL_CLIENT_SIZE];
};

void kernel_resources_add(struct kernel_resources *all, struct sti_meter *resource,
                          const struct kernel_instance *owner)
{
    resource->next = NULL;
    resource->owner = owner;

    pthread_mutex_lock(&all->mu);
    struct sti_meter **at = &all->first;
    while (*at != NULL) {
        at = &(*at)->next;
    }

    *at = resource;
    pthread_mutex_unlock(&all->mu);
}

void kernel_resources_remove(struct kernel_resources *all, struct sti_meter *resource)
{
    pthread_mutex_lock(&all->mu);
    for (struct sti_meter **at = &all->first; *at != NULL; at = &(*at)->next) {
        if (*at == resource) {
            *at = resource->next;
            break;
        }
    }
    pthread_mutex_unlock(&all->mu);
}

/* Copy the name of a client. Bytes that are unsafe in a label or a terminal are written as %XX. */
static void client_copy(char to[KERNEL_CLIENT_SIZE], const char *from)
{
    size_t len = 0;
    for (; *from != '\0' && len + sizeof "%XX" <= KERNEL_CLIENT_SIZE; from++) {
        unsigned char c = (unsigned char)*from;
        if (c >= ' ' && c <= '~' && strchr("\"\\%", c) == NULL) {
            to[len++] = *from;
        } else {
            len += (size_t)snprintf(to + len, sizeof "%XX", "%%%02X", c);
        }
    }
    to[len] = '\0';
}

static const char *or_empty(const char *text)
{
    return text == NULL ? "" : text;
}

/* Find or add a limit. @return NULL if the table is full  @locks all->limits_mu held */
static struct kernel_limit *limit_find(struct kernel_resources *all, const char *instance,
                                       const char *option)
{
    struct kernel_limit *limit = all->limits;
    for (; limit < all->limits + all->limit_count; limit++) {
        if (strcmp(limit->instance, instance) == 0 &&
            strncmp(limit->option, option, sizeof limit->option - 1) == 0) {
            return limit;
        }
    }

    if (all->limit_count == KERNEL_LIMITS_MAX) {
        return NULL;
    }

    all->limit_count++;
    limit->instance = instance;
    (void)snprintf(limit->option, sizeof limit->option, "%s", option);
    return limit;
}

bool kernel_resources_limit_reached(struct kernel_resources *all, const char *instance,
                                    const char *option, const char *client, uint64_t now_us)
{
    bool is_due = true;

    pthread_mutex_lock(&all->limits_mu);
    struct kernel_limit *limit = limit_find(all, instance, or_empty(option));
    if (limit != NULL) {
        client_copy(limit->client, or_empty(client));

        /* Another client is logged sooner than a repeat, but many clients cannot flood the log. */
        bool is_same = strcmp(limit->client, limit->logged_client) == 0;
        uint64_t interval_us = is_same ? LOG_AGAIN_US : SECOND_US;
        is_due = limit->count == 0 || now_us >= limit->logged_us + interval_us;
        limit->count++;
        limit->acted_us = now_us;

        if (is_due) {
            limit->logged_us = now_us;
            memcpy(limit->logged_client, limit->client, sizeof limit->client);
        }
    }
    pthread_mutex_unlock(&all->limits_mu);
    return is_due;
}

/* Copy a limit, so that no visitor runs under the lock. @return false after the last one */
static bool limit_copy(struct kernel_resources *all, size_t index, struct kernel_limit *out)
{
    pthread_mutex_lock(&all->limits_mu);
    bool exists = index < all->limit_count;
    if (exists) {
        *out = all->limits[index];
    }
    pthread_mutex_unlock(&all->limits_mu);
    return exists;
}

static void sample_fill(struct sample *sample, struct sti_meter *resource)
{
    struct sti_meter_reading *usage = &sample->usage;
    const struct kernel_instance *instance = resource->owner;

    usage->struct_size = sizeof *usage;
    resource->measure(resource, usage);
    (void)snprintf(sample->instance, sizeof sample->instance, "%s", instance->name);
    (void)snprintf(sample->name, sizeof sample->name, "%s", or_empty(usage->name));
    (void)snprintf(sample->what, sizeof sample->what, "%s", or_empty(usage->what));
    (void)snprintf(sample->total_option, sizeof sample->total_option, "%s",
                   or_empty(usage->total_option));
    (void)snprintf(sample->per_client_option, sizeof sample->per_client_option, "%s",
                   or_empty(usage->share_option));
    client_copy(sample->client, usage->top_owner);
}

/* True if one of the first `count` samples has the same labels as `sample`. */
static bool is_duplicate(const struct sample *samples, size_t count, const struct sample *sample)
{
    for (size_t i = 0; i < count; i++) {
        if (strcmp(samples[i].name, sample->name) == 0 &&
            strcmp(samples[i].instance, sample->instance) == 0) {
            return true;
        }
    }
    return false;
}

/* Measure all resources. The caller frees the result. */
static struct sample *measure_all(struct kernel_resources *all, size_t *count)
{
    size_t listed = 0;

    /* The lock keeps a plugin from removing and freeing a resource while it is measured. */
    pthread_mutex_lock(&all->mu);
    for (const struct sti_meter *r = all->first; r != NULL; r = r->next) {
        listed++;
    }

    struct sample *samples = xcalloc(listed, sizeof *samples);
    *count = 0;

    for (struct sti_meter *r = all->first; r != NULL; r = r->next) {
        if (!kernel_instance_is_shown(r->owner)) {
            continue;
        }

        /* If a reload switches during this loop, an instance and its successor both get here. */
        struct sample sample = {0};
        sample_fill(&sample, r);
        if (!is_duplicate(samples, *count, &sample)) {
            samples[(*count)++] = sample;
        }
    }
    pthread_mutex_unlock(&all->mu);
    return samples;
}

void kernel_resources_visit_metrics(struct kernel_resources *all,
                                    const struct sti_metrics_visitor *visitor, void *arg)
{
#define AT(field) offsetof(struct sti_meter_reading, field)
    static const struct {
        int type;
        size_t at;
        const char *name;
        const char *help;
    } families[] = {
        {STI_METRIC_GAUGE, AT(used), "streamit_resource_used",
         "How much of a limited resource is in use."},
        {STI_METRIC_GAUGE, AT(total), "streamit_resource_limit",
         "The limit of a resource for all clients together; 0: none."},
        {STI_METRIC_GAUGE, AT(share), "streamit_resource_share",
         "The limit of a resource for one client; 0: none."},
        {STI_METRIC_GAUGE, AT(top_used), "streamit_resource_largest_holder",
         "How much of a resource the client with the most holds; the label names that client."},
        {STI_METRIC_COUNTER, AT(refusals), "streamit_resource_refusals_total",
         "Times that a client has met its share or the limit of a resource."},
    };

    size_t count;
    struct sample *samples = measure_all(all, &count);

    /* Families are the outer loop, so that the values of each reach the exporter together. */
    for (size_t f = 0; f < countof(families); f++) {
        bool named = families[f].at == AT(top_used);
        for (size_t i = 0; i < count; i++) {
            char labels[320];
            uint64_t value;
            memcpy(&value, (const char *)&samples[i].usage + families[f].at, sizeof value);
            (void)snprintf(labels, sizeof labels, "plugin=\"%s\",resource=\"%s%s%s\"",
                           samples[i].instance, samples[i].name, named ? "\",owner=\"" : "",
                           named ? samples[i].client : "");
            visitor->value(arg, families[f].type, families[f].name, labels, families[f].help,
                           (double)value);
        }
    }

    free(samples);
#undef AT

    struct kernel_limit limit;
    for (size_t i = 0; limit_copy(all, i, &limit); i++) {
        char labels[320];
        (void)snprintf(labels, sizeof labels, "plugin=\"%.100s\",option=\"%s\"", limit.instance,
                       limit.option);
        visitor->value(arg, STI_METRIC_COUNTER, "streamit_limit_reached_total", labels,
                       "Times that a client got less, waited, or was refused because of an option.",
                       (double)limit.count);
    }
}

static bool is_nearly_used(uint64_t used, uint64_t limit)
{
    return limit != 0 && (double)used * 100 >= (double)limit * WARN_PERCENT;
}

static void sample_report(const struct sample *sample, system_limits_visit *visit, void *arg)
{
    const struct sti_meter_reading *usage = &sample->usage;
    bool near_total = is_nearly_used(usage->used, usage->total);
    bool near_per_client = is_nearly_used(usage->top_used, usage->share);
    if (usage->top_used == 0 && !near_total) {
        return;
    }

    char holder[KERNEL_CLIENT_SIZE + 32] = "no client holds any";
    if (usage->top_used > 0) {
        (void)snprintf(holder, sizeof holder, "%s holds %" PRIu64, sample->client, usage->top_used);
    }

    /* The total limit is named first, because it affects all clients. */
    const char *condition = "largest_holder";
    char limit[160] = "";
    if (near_total) {
        condition = "limit_nearly_used";
        (void)snprintf(limit, sizeof limit, " (%s = %" PRIu64 ")", sample->total_option,
                       usage->total);
    } else if (near_per_client) {
        condition = "share_nearly_used";
        (void)snprintf(limit, sizeof limit, " (%s = %" PRIu64 ")", sample->per_client_option,
                       usage->share);
    } else if (strcmp(sample->instance, "broker") != 0) {
        /* Each listener has the same resources, so say which one this is. */
        (void)snprintf(limit, sizeof limit, " (%.100s)", sample->instance);
    }

    char name[80];
    (void)snprintf(name, sizeof name, "%s:%s", condition, sample->name);

    char detail[512];
    if (near_total || near_per_client) {
        (void)snprintf(detail, sizeof detail, "%s of the %" PRIu64 " %s in use%s", holder,
                       usage->used, sample->what, limit);
        visit(arg, sample->instance, name, STI_HEALTH_ADVICE, detail);
    } else {
        /* "7 of the 7" would read like a limit that is reached. */
        (void)snprintf(detail, sizeof detail, "%s in use: %" PRIu64 ", of which %s%s", sample->what,
                       usage->used, holder, limit);
        visit(arg, sample->instance, name, STI_HEALTH_OK, detail);
    }
}

void kernel_resources_visit_health(struct kernel_resources *all, uint64_t now_us,
                                   system_limits_visit *visit, void *arg)
{
    struct kernel_limit limit;
    for (size_t i = 0; limit_copy(all, i, &limit); i++) {
        if (now_us < limit.acted_us + RECENT_US) {
            char detail[512];
            (void)snprintf(detail, sizeof detail,
                           "%s was limited by %s (%.100s; count for all clients: %" PRIu64 ")",
                           limit.client, limit.option, limit.instance, limit.count);
            visit(arg, limit.instance, "limit_reached", STI_HEALTH_ADVICE, detail);
        }
    }

    size_t count;
    struct sample *samples = measure_all(all, &count);

    for (size_t i = 0; i < count; i++) {
        sample_report(&samples[i], visit, arg);
    }
    free(samples);
}
