/* renderer.c -- builds one page of metrics at a time, for all requests that wait. */
#include "renderer.h"

#include <stdlib.h>
#include <time.h>

#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum {
    PAUSE_FACTOR = 3, /* the pause is this multiple of the CPU time of the page */
    PAUSE_MAX_US = 1000000
};

struct prom_renderer {
    const struct sti_host *host;
    pthread_t thread;
    pthread_mutex_t mu; /* protects the fields below; held while libmicrohttpd is called */
    pthread_cond_t changed;
    struct list waiting; /* the oldest request comes first */
    uint32_t count, count_max;
    uint64_t round; /* pages that were begun */
    bool stopping;
};

void prom_shared_page_unref(struct prom_shared_page *shared)
{
    if (shared != NULL && atomic_fetch_sub(&shared->refs, 1) == 1) {
        free(shared->page.body);
        free(shared);
    }
}

/* Resume a request. The server may free it at once. @locks mu held */
static void finish(struct prom_renderer *renderer, struct prom_scrape *scrape,
                   struct prom_shared_page *shared)
{
    list_remove(&scrape->node);
    renderer->count--;

    if (shared != NULL) {
        atomic_fetch_add(&shared->refs, 1);
    }

    scrape->result = shared;
    MHD_resume_connection(scrape->connection);
}

/* End requests whose clients have gone, until at most `keep` wait. @locks mu held */
static void drop_gone(struct prom_renderer *renderer, uint32_t keep)
{
    LIST_FOR_EACH_SAFE (scrape, &renderer->waiting, struct prom_scrape, node) {
        if (renderer->count <= keep) {
            return;
        }
        if (httpd_connection_is_gone(scrape->client)) {
            finish(renderer, scrape, NULL);
        }
    }
}

static uint64_t clock_us(clockid_t clock)
{
    struct timespec now = {0};
    (void)clock_gettime(clock, &now);
    return (uint64_t)now.tv_sec * 1000000u + (uint64_t)now.tv_nsec / 1000u;
}

/* Build a page, hand it out, and pause. @locks mu held, but released meanwhile */
static void render(struct prom_renderer *renderer)
{
    uint64_t round = ++renderer->round;
    uint64_t began_us = clock_us(CLOCK_THREAD_CPUTIME_ID);
    pthread_mutex_unlock(&renderer->mu);

    struct prom_shared_page *shared = xcalloc(1, sizeof *shared);
    atomic_init(&shared->refs, 1);
    prom_page_make(&shared->page, renderer->host, "GET", "/metrics", 0);

    uint64_t pause_us = (clock_us(CLOCK_THREAD_CPUTIME_ID) - began_us) * PAUSE_FACTOR;
    uint64_t until_us = clock_us(CLOCK_MONOTONIC) + MIN(pause_us, PAUSE_MAX_US);
    const struct timespec until = {(time_t)(until_us / 1000000), (long)(until_us % 1000000) * 1000};

    pthread_mutex_lock(&renderer->mu);

    /* Requests that arrived meanwhile wait for the next page: this one is older than they are. */
    LIST_FOR_EACH_SAFE (scrape, &renderer->waiting, struct prom_scrape, node) {
        if (scrape->round == round) {
            finish(renderer, scrape, shared);
        }
    }

    prom_shared_page_unref(shared);

    /* New requests signal the condition too, but only a stop ends the pause early. */
    int rc = 0;
    while (rc == 0 && !renderer->stopping) {
        rc = pthread_cond_clockwait(&renderer->changed, &renderer->mu, CLOCK_MONOTONIC, &until);
    }
}

static void *run(void *arg)
{
    struct prom_renderer *renderer = arg;

    /* Finish the requests even when stopping: libmicrohttpd cannot stop with suspended ones. */
    pthread_mutex_lock(&renderer->mu);
    while (renderer->count > 0 || !renderer->stopping) {
        drop_gone(renderer, 0);
        if (renderer->count > 0) {
            render(renderer);
        } else if (!renderer->stopping) {
            pthread_cond_wait(&renderer->changed, &renderer->mu);
        }
    }
    pthread_mutex_unlock(&renderer->mu);
    return NULL;
}

bool prom_renderer_add(struct prom_renderer *renderer, struct prom_scrape *scrape)
{
    pthread_mutex_lock(&renderer->mu);
    if (renderer->stopping) {
        pthread_mutex_unlock(&renderer->mu);
        return false;
    }

    /* A suspended connection stays open after it was cut, so these must not pile up. */
    drop_gone(renderer, renderer->count_max);

    /* Suspend under the lock, so that the renderer cannot resume the connection before that. */
    MHD_suspend_connection(scrape->connection);
    scrape->round = renderer->round + 1;
    list_push_back(&renderer->waiting, &scrape->node);
    renderer->count++;
    pthread_cond_signal(&renderer->changed);
    pthread_mutex_unlock(&renderer->mu);
    return true;
}

struct prom_renderer *prom_renderer_start(const struct sti_host *host, uint32_t waiting_max)
{
    struct prom_renderer *renderer = xmalloc(sizeof *renderer);

    *renderer = (struct prom_renderer){.host = host, .count_max = waiting_max};
    pthread_mutex_init(&renderer->mu, NULL);
    pthread_cond_init(&renderer->changed, NULL);

    if (pthread_create(&renderer->thread, NULL, run, renderer) != 0) {
        prom_renderer_free(renderer);
        return NULL;
    }

    (void)pthread_setname_np(renderer->thread, "http-metrics");
    return renderer;
}

void prom_renderer_stop(struct prom_renderer *renderer)
{
    if (renderer == NULL) {
        return;
    }

    pthread_mutex_lock(&renderer->mu);
    renderer->stopping = true;
    pthread_cond_signal(&renderer->changed);
    pthread_mutex_unlock(&renderer->mu);

    (void)pthread_join(renderer->thread, NULL);
}

void prom_renderer_free(struct prom_renderer *renderer)
{
    if (renderer != NULL) {
        pthread_cond_destroy(&renderer->changed);
        pthread_mutex_destroy(&renderer->mu);
        free(renderer);
    }
}
