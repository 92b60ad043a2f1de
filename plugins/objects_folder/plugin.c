/* plugin.c -- objects_folder: an object store in a folder. Its threads, options and descriptor.
 *
 * A shared folder can hang, so the plugin does not use the executor. It starts a thread whenever
 * more jobs may run than it has threads. The threads end at the stop.
 */
#include <stdlib.h>

#include "files.h"
#include "lib/base/xalloc.h"
#include "streamit/option_row.h"

struct conf {
    const char *path;
    int64_t calls_max;
};

struct store {
    struct object_calls calls; /* first */
    struct ofo_folder folder;
    pthread_cond_t changed; /* a job was queued, or the plugin stops */
    size_t thread_count;    /* @locks calls.mu */
    pthread_t threads[];
};

static void *work(void *arg)
{
    struct store *store = arg;
    struct object_calls *calls = &store->calls;

    (void)pthread_setname_np(pthread_self(), "objects-folder");

    pthread_mutex_lock(&calls->mu);
    while (!calls->stopping) {
        struct sti_err err;
        struct object_job *job = object_calls_take(calls);
        if (job == NULL) {
            pthread_cond_wait(&store->changed, &calls->mu);
            continue;
        }
        pthread_mutex_unlock(&calls->mu);

        object_job_finish(job, ofo_run(&store->folder, job, &err), &err);
        pthread_mutex_lock(&calls->mu);
    }
    pthread_mutex_unlock(&calls->mu);
    return NULL;
}

static bool wake(struct object_calls *calls)
{
    struct store *store = STI_CONTAINER_OF(calls, struct store, calls);
    size_t wanted = 0;

    if (calls->stopping) {
        pthread_cond_broadcast(&store->changed);
        return false;
    }

    for (int op = 0; op < OBJECT_OPS; op++) {
        size_t jobs = calls->queued[op] + calls->running[op];
        wanted += jobs < calls->running_max ? jobs : calls->running_max;
    }

    if (store->thread_count < wanted &&
        pthread_create(&store->threads[store->thread_count], NULL, work, store) == 0) {
        store->thread_count++;
    }

    pthread_cond_signal(&store->changed);
    return store->thread_count > 0;
}

/* ---- lifecycle ------------------------------------------------------------------------------ */

static void destroy(void *self)
{
    struct store *store = self;
    object_calls_fini(&store->calls);
    pthread_cond_destroy(&store->changed);
    free(store);
}

static int create(const struct sti_host *host, const void *given, void **self, struct sti_err *err)
{
    const struct conf *conf = given;
    size_t calls_max = (size_t)conf->calls_max;
    struct store *store = xcalloc(1, sizeof *store + OBJECT_OPS * calls_max * sizeof(pthread_t));

    *self = NULL;
    store->calls = (struct object_calls){
        .host = host, .location = conf->path, .running_max = calls_max, .wake = wake};
    store->folder.host = host;
    store->folder.path = conf->path;
    pthread_cond_init(&store->changed, NULL);

    int rc = object_calls_init(&store->calls, err);
    if (rc != STI_OK) {
        destroy(store);
        return rc;
    }

    *self = store;
    return STI_OK;
}

/* The start does not touch the folder, which may be missing or hang. */
static int start(void *self, struct sti_err *err)
{
    (void)self;
    (void)err;
    return STI_OK;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct store *store = self;
    int rc = object_calls_stop(&store->calls, deadline_ms, err);
    for (size_t i = 0; rc == STI_OK && i < store->thread_count; i++) {
        (void)pthread_join(store->threads[i], NULL);
    }
    return rc;
}

/* ---- descriptor ----------------------------------------------------------------------------- */

#define CONF struct conf
static const struct sti_option *const options[] = {
    STI_OPTION_STRING(CONF, "path", path, NULL, 1, 3000,
                      "Folder that holds the objects. It must exist, and all nodes must share it.",
                      .flags = STI_OPT_REQUIRED),
    STI_OPTION_INT(CONF, "calls_max", calls_max, "4", 1, 256, NULL,
                   "How many calls of each kind (get, put, list, remove) run at once, each on a "
                   "thread. Further calls wait."),
    NULL};

static const struct sti_iface *const provides[] = {&object_vtable.iface, NULL};

static const struct sti_lifecycle life = {.struct_size = sizeof(struct sti_lifecycle),
                                          .create = create,
                                          .start = start,
                                          .stop = stop,
                                          .destroy = destroy};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 0,
    .flags = STI_PLUGIN_LIVE,
    .name = "objects_folder",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Object store for tiered topics: files in a local or shared folder.",
    .options = options,
    .conf_size = sizeof(struct conf),
    .provides = provides,
    .life = &life};
