/* metrics.c -- stores metric values by family and labels, and visits them. */
#include "kernel/services/metrics.h"

#include <ctype.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/assert.h"
#include "lib/base/hash.h"
#include "lib/base/xalloc.h"

enum { BUCKETS = 1024, CACHE_LINE = 64, TEXT_MAX = 512, OWNERS = 3 };

struct family;

/* One value. Its cells follow it, each on cache lines of its own: a struct sti_metric or a struct
 * sti_histogram, by the family's type. */
struct value {
    struct value *hash_next;           /* under mu                        */
    _Atomic(struct value *) list_next; /* in the family, oldest first     */
    struct family *family;
    char *labels;
    const struct kernel_instance *owners[OWNERS]; /* of a gauge; under mu */
    bool shared;                                  /* it has had more owners than fit; under mu */
    _Atomic bool hidden;                          /* all its owners were dropped */
};
_Static_assert(sizeof(struct value) <= CACHE_LINE, "cells begin on the next line");

struct family {
    _Atomic(struct family *) next;
    int type;
    char *name, *help;
    _Atomic(struct value *) first;
    struct value *last; /* under mu */
};

struct kernel_metrics {
    pthread_mutex_t mu;
    pthread_mutex_t collect_mu; /* protects the collectors; not held while one runs */
    pthread_cond_t collect_idle;
    struct sti_collector *collectors;
    bool collecting; /* a visit is walking the list; removals must wait */
    struct value *buckets[BUCKETS];
    _Atomic(struct family *) first;
    struct family *last;
    size_t values_max;
    _Atomic size_t count, bytes;
    _Atomic uint64_t refused;
};

struct kernel_metrics *kernel_metrics_new(size_t values_max)
{
    struct kernel_metrics *m = xcalloc(1, sizeof *m);
    pthread_mutex_init(&m->mu, NULL);
    pthread_mutex_init(&m->collect_mu, NULL);
    pthread_cond_init(&m->collect_idle, NULL);
    m->values_max = values_max;
    return m;
}

static void *cells_of(struct value *v)
{
    return (char *)v + CACHE_LINE;
}

static void value_free(struct value *v)
{
    free(v->labels);
    free(v);
}

static void family_free(struct family *f)
{
    free(f->name);
    free(f->help);
    free(f);
}

void kernel_metrics_free(struct kernel_metrics *m)
{
    if (m == NULL) {
        return;
    }

    struct family *f = atomic_load(&m->first);
    while (f != NULL) {
        struct family *next = atomic_load(&f->next);
        struct value *v = atomic_load(&f->first);
        while (v != NULL) {
            struct value *v_next = atomic_load(&v->list_next);
            value_free(v);
            v = v_next;
        }

        family_free(f);
        f = next;
    }

    pthread_mutex_destroy(&m->mu);
    pthread_mutex_destroy(&m->collect_mu);
    pthread_cond_destroy(&m->collect_idle);
    free(m);
}

/* True if Prometheus accepts the name. One invalid name would fail the whole scrape. */
static bool name_is_valid(const char *name)
{
    if (name == NULL || (!isalpha((unsigned char)name[0]) && name[0] != '_')) {
        return false;
    }

    for (const char *c = name; *c != '\0'; c++) {
        if (!isalnum((unsigned char)*c) && *c != '_' && *c != ':') {
            return false;
        }
    }
    return strlen(name) <= TEXT_MAX;
}

static size_t hash(const char *name, const char *labels)
{
    uint64_t h = hash64_text(hash64_text(HASH64_INIT, name), labels);
    return (size_t)(h ^ (h >> 32)) % BUCKETS;
}

/* @locks m->mu held */
static struct family *family_get(struct kernel_metrics *m, int type, const char *name,
                                 const char *help)
{
    STI_ASSERT_LOCKED(&m->mu);

    for (struct family *f = atomic_load(&m->first); f != NULL; f = atomic_load(&f->next)) {
        if (strcmp(f->name, name) == 0) {
            return f->type == type ? f : NULL;
        }
    }

    struct family *f = xcalloc(1, sizeof *f);
    f->name = xstrdup(name);
    f->help = xstrdup(help == NULL ? "" : help);
    f->type = type;

    /* Visits take no lock, so the family is linked only when it is complete. */
    if (m->last == NULL) {
        atomic_store_explicit(&m->first, f, memory_order_release);
    } else {
        atomic_store_explicit(&m->last->next, f, memory_order_release);
    }

    m->last = f;
    return f;
}

/* @locks m->mu held */
static struct value *value_add(struct kernel_metrics *m, int type, const char *name,
                               const char *labels, const char *help, size_t bucket)
{
    STI_ASSERT_LOCKED(&m->mu);
    if (atomic_load(&m->count) >= m->values_max) {
        return NULL;
    }

    struct family *f = family_get(m, type, name, help);
    if (f == NULL) {
        return NULL; /* the name exists with another type */
    }

    bool is_histogram = type == STI_METRIC_HISTOGRAM;
    size_t cells = is_histogram ? sizeof(struct sti_histogram) : sizeof(struct sti_metric);
    size_t size = CACHE_LINE + cells;
    struct value *v = xcheck(aligned_alloc(CACHE_LINE, size));
    memset(v, 0, size);
    v->labels = xstrdup(labels);
    v->family = f;
    v->hash_next = m->buckets[bucket];
    m->buckets[bucket] = v;

    /* From here on a visit can see the value. */
    if (f->last == NULL) {
        atomic_store_explicit(&f->first, v, memory_order_release);
    } else {
        atomic_store_explicit(&f->last->list_next, v, memory_order_release);
    }

    f->last = v;
    atomic_fetch_add(&m->count, 1);
    atomic_fetch_add(&m->bytes, size);
    return v;
}

static struct value *value_get(struct kernel_metrics *m, int type, const char *name,
                               const char *labels, const char *help)
{
    const char *text = labels == NULL ? "" : labels;
    if (!name_is_valid(name) || strlen(text) > TEXT_MAX) {
        atomic_fetch_add(&m->refused, 1);
        return NULL;
    }

    size_t bucket = hash(name, text);

    pthread_mutex_lock(&m->mu);
    struct value *v = m->buckets[bucket];
    while (v != NULL && (strcmp(v->family->name, name) != 0 || strcmp(v->labels, text) != 0)) {
        v = v->hash_next;
    }

    if (v == NULL) {
        v = value_add(m, type, name, text, help, bucket);
    } else if (v->family->type != type) {
        v = NULL;
    }
    pthread_mutex_unlock(&m->mu);

    if (v == NULL) {
        atomic_fetch_add(&m->refused, 1);
    }
    return v;
}

struct sti_metric *kernel_metrics_value(struct kernel_metrics *m, int type, const char *name,
                                        const char *labels, const char *help)
{
    if (type != STI_METRIC_COUNTER && type != STI_METRIC_GAUGE) {
        atomic_fetch_add(&m->refused, 1);
        return NULL;
    }

    struct value *v = value_get(m, type, name, labels, help);
    return v == NULL ? NULL : cells_of(v);
}

void kernel_metrics_own(struct kernel_metrics *m, struct sti_metric *gauge,
                        const struct kernel_instance *owner)
{
    struct value *v = (struct value *)(void *)((char *)gauge - CACHE_LINE);
    size_t at = OWNERS;

    /* An instance and its successor use the same gauge, so it can have several owners. */
    pthread_mutex_lock(&m->mu);
    for (size_t i = 0; i < OWNERS; i++) {
        bool is_first_free = v->owners[i] == NULL && at == OWNERS;
        if (v->owners[i] == owner || is_first_free) {
            at = i;
        }
    }

    if (at < OWNERS) {
        v->owners[at] = owner;
    } else {
        /* We cannot tell when its last owner goes, so it is never hidden. */
        v->shared = true;
    }
    v->hidden = false;
    pthread_mutex_unlock(&m->mu);
}

void kernel_metrics_disown(struct kernel_metrics *m, const struct kernel_instance *owner)
{
    pthread_mutex_lock(&m->mu);
    for (size_t bucket = 0; bucket < BUCKETS; bucket++) {
        for (struct value *v = m->buckets[bucket]; v != NULL; v = v->hash_next) {
            bool owned = false;
            bool kept = v->shared;
            for (size_t i = 0; i < OWNERS; i++) {
                if (v->owners[i] == owner) {
                    v->owners[i] = NULL;
                    owned = true;
                } else if (v->owners[i] != NULL) {
                    kept = true;
                }
            }

            if (owned && !kept) {
                v->hidden = true;
            }
        }
    }
    pthread_mutex_unlock(&m->mu);
}

struct sti_histogram *kernel_metrics_histogram(struct kernel_metrics *m, const char *name,
                                               const char *labels, const char *help)
{
    struct value *v = value_get(m, STI_METRIC_HISTOGRAM, name, labels, help);
    return v == NULL ? NULL : cells_of(v);
}

uint64_t kernel_metrics_sum(const struct sti_metric *metric)
{
    uint64_t sum = 0;
    for (unsigned i = 0; metric != NULL && i < STI_METRIC_SHARDS; i++) {
        sum += __atomic_load_n(&metric->cells[i].value, __ATOMIC_RELAXED);
    }
    return sum;
}

void kernel_metrics_totals(const struct sti_histogram *histogram, struct sti_histogram_totals *out)
{
    *out = (struct sti_histogram_totals){0};
    for (unsigned i = 0; histogram != NULL && i < STI_METRIC_SHARDS; i++) {
        const struct sti_histogram_cell *cell = &histogram->cells[i];
        out->sum += __atomic_load_n(&cell->sum, __ATOMIC_RELAXED);
        for (unsigned b = 0; b < STI_HISTOGRAM_BUCKETS; b++) {
            uint64_t n = __atomic_load_n(&cell->buckets[b], __ATOMIC_RELAXED);
            out->buckets[b] += n;
            out->count += n;
        }
    }
}

/* The value as a number. A gauge is signed, so it can be negative. */
static double as_number(int type, const struct sti_metric *metric)
{
    uint64_t sum = kernel_metrics_sum(metric);
    return type == STI_METRIC_GAUGE ? (double)(int64_t)sum : (double)sum;
}

/* ---- collectors ---------------------------------------------------------------------------- */

void kernel_metrics_collector_add(struct kernel_metrics *m, struct sti_collector *collector,
                                  const struct kernel_instance *owner)
{
    collector->owner = owner;
    pthread_mutex_lock(&m->collect_mu);
    collector->next = m->collectors;
    m->collectors = collector;
    pthread_mutex_unlock(&m->collect_mu);
}

void kernel_metrics_collector_remove(struct kernel_metrics *m, struct sti_collector *collector)
{
    /* The caller may free the collector afterwards, so no visit may still use it. */
    pthread_mutex_lock(&m->collect_mu);
    while (m->collecting) {
        pthread_cond_wait(&m->collect_idle, &m->collect_mu);
    }

    for (struct sti_collector **at = &m->collectors; *at != NULL; at = &(*at)->next) {
        if (*at == collector) {
            *at = collector->next;
            break;
        }
    }
    pthread_mutex_unlock(&m->collect_mu);
}

/* Run the collectors. Concurrent visits run one after another. */
static void collect(struct kernel_metrics *m, const struct sti_metrics_visitor *visitor, void *arg)
{
    pthread_mutex_lock(&m->collect_mu);
    while (m->collecting) {
        pthread_cond_wait(&m->collect_idle, &m->collect_mu);
    }

    m->collecting = true;
    struct sti_collector *c = m->collectors;
    pthread_mutex_unlock(&m->collect_mu);

    /* No lock is needed: removals wait for us, and additions change only the head. */
    for (; c != NULL; c = c->next) {
        if (kernel_instance_is_shown(c->owner)) {
            c->collect(c, visitor, arg);
        }
    }

    pthread_mutex_lock(&m->collect_mu);
    m->collecting = false;
    pthread_cond_broadcast(&m->collect_idle);
    pthread_mutex_unlock(&m->collect_mu);
}

/* ---- visiting ------------------------------------------------------------------------------ */

static void visit_family(struct family *f, const struct sti_metrics_visitor *visitor, void *arg)
{
    struct value *v = atomic_load_explicit(&f->first, memory_order_acquire);
    for (; v != NULL; v = atomic_load_explicit(&v->list_next, memory_order_acquire)) {
        if (f->type == STI_METRIC_HISTOGRAM && visitor->histogram != NULL) {
            struct sti_histogram_totals totals;
            kernel_metrics_totals(cells_of(v), &totals);
            visitor->histogram(arg, f->name, v->labels, f->help, &totals);
        } else if (f->type != STI_METRIC_HISTOGRAM && visitor->value != NULL && !v->hidden) {
            visitor->value(arg, f->type, f->name, v->labels, f->help,
                           as_number(f->type, cells_of(v)));
        }
    }
}

void kernel_metrics_visit(struct kernel_metrics *m, const struct sti_metrics_visitor *visitor,
                          void *arg)
{
    collect(m, visitor, arg);
    struct family *f = atomic_load_explicit(&m->first, memory_order_acquire);
    for (; f != NULL; f = atomic_load_explicit(&f->next, memory_order_acquire)) {
        visit_family(f, visitor, arg);
    }
}

size_t kernel_metrics_count(struct kernel_metrics *m)
{
    return atomic_load(&m->count);
}

uint64_t kernel_metrics_refused(struct kernel_metrics *m)
{
    return atomic_load(&m->refused);
}

size_t kernel_metrics_bytes(struct kernel_metrics *m)
{
    return sizeof *m + atomic_load(&m->bytes);
}
