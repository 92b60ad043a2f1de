/* parallel.c -- each thread takes the next item, loads it, and visits it after the earlier ones.
 * So the output has a fixed order, and at most one result for each thread is in memory. */
#include "parallel.h"

#include <pthread.h>

enum { THREADS_MAX = 32 };

struct work {
    cli_load_fn *load;
    cli_visit_fn *visit;
    void *ctx;
    size_t count;

    pthread_mutex_t mu; /* protects the rest, and is held during `visit` */
    pthread_cond_t progress;
    size_t taken, visited;
    int status;
    struct sti_err *err;
};

static void *work_run(void *arg)
{
    struct work *work = arg;

    pthread_mutex_lock(&work->mu);
    while (work->status == STI_OK && work->taken < work->count) {
        size_t i = work->taken++;
        void *result = NULL;
        struct sti_err err = {0};

        pthread_mutex_unlock(&work->mu);
        int rc = work->load(work->ctx, i, &result, &err);
        pthread_mutex_lock(&work->mu);

        while (work->visit != NULL && work->visited < i) {
            pthread_cond_wait(&work->progress, &work->mu);
        }

        if (work->visit != NULL && result != NULL) {
            work->visit(work->ctx, result);
        }
        if (rc != STI_OK && work->status == STI_OK) {
            work->status = rc;
            *work->err = err;
        }

        work->visited++;
        pthread_cond_broadcast(&work->progress);
    }
    pthread_mutex_unlock(&work->mu);
    return NULL;
}

int cli_parallel(size_t count, cli_load_fn *load, cli_visit_fn *visit, void *ctx,
                 struct sti_err *err)
{
    struct work work = {.load = load,
                        .visit = visit,
                        .ctx = ctx,
                        .count = count,
                        .mu = PTHREAD_MUTEX_INITIALIZER,
                        .progress = PTHREAD_COND_INITIALIZER,
                        .err = err};
    pthread_t threads[THREADS_MAX];
    size_t started = 0;

    /* The calling thread works too, so a thread that cannot start only costs time. */
    for (; started < THREADS_MAX && started + 1 < count; started++) {
        if (pthread_create(&threads[started], NULL, work_run, &work) != 0) {
            break;
        }
    }
    (void)work_run(&work);

    for (size_t i = 0; i < started; i++) {
        (void)pthread_join(threads[i], NULL);
    }
    pthread_cond_destroy(&work.progress);
    pthread_mutex_destroy(&work.mu);
    return work.status;
}

/* ---- topics ---- */

struct topic_walk {
    struct sti_client *client;
    struct sti_admin_topics *list;
    void (*visit)(void *ctx, const struct sti_admin_description *topic);
    void *ctx;
};

static int topic_load(void *ctx, size_t i, void **result, struct sti_err *err)
{
    const struct topic_walk *walk = ctx;
    struct sti_admin_description *topic = NULL;

    int rc = sti_admin_describe_topic(walk->client, walk->list->topics[i].name, &topic, err);
    *result = topic;
    return rc == STI_E_UNKNOWN_TOPIC ? STI_OK : rc; /* it was deleted meanwhile */
}

static void topic_visit(void *ctx, void *result)
{
    const struct topic_walk *walk = ctx;

    walk->visit(walk->ctx, result);
    sti_admin_description_free(result);
}

int cli_each_topic(struct sti_client *client,
                   void (*visit)(void *ctx, const struct sti_admin_description *topic), void *ctx,
                   struct sti_err *err)
{
    struct topic_walk walk = {.client = client, .visit = visit, .ctx = ctx};
    int rc = sti_admin_list_topics(client, &walk.list, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = cli_parallel(walk.list->count, topic_load, topic_visit, &walk, err);
    sti_admin_topics_free(walk.list);
    return rc;
}
