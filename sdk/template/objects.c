/* myplugin: a minimal object store that keeps each object as a file below the folder `path`.
 *
 * Replace the four functions store_put, store_get, store_list and store_remove by calls of your
 * store. They may block. The rest of the file queues the calls, and runs them on two threads: one
 * for puts, and one for the others, so that a get never waits for a put.
 *
 * Cancellation and the timeout end only calls that have not begun. So give the calls of your store
 * a timeout of their own.
 *
 * streamit/objects.h has the contract.
 */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "streamit/objects.h"
#include "streamit/plugin.h"

struct conf {
    const char *path;
};

/* An operation on the open folder `root`. It returns 0 or an errno value. */
typedef int operation(const struct sti_host *host, int root, struct sti_objects_call *call);

struct job {
    struct job *next;
    struct sti_objects_call *call;
    operation *run;
    uint64_t due_us;
    bool cancelled;
};

enum { QUEUE_OTHERS, QUEUE_PUTS, QUEUE_COUNT };

struct queue {
    struct store *store;
    struct job *first, **end;
    pthread_t thread;
};

struct store {
    const struct sti_host *host;
    const char *path;
    pthread_mutex_t mu; /* protects the queues and `stopping` */
    pthread_cond_t changed;
    struct queue queues[QUEUE_COUNT];
    int thread_count;
    bool stopping;
};

/* ---- the store */

/* Create the folders on the path of a key, if they are missing, and sync them. */
static int sync_folders(int root, const char *key)
{
    char path[STI_OBJECTS_KEY_MAX + 3];
    int error = 0;
    for (const char *end = key; end != NULL && error == 0; end = strchr(end + 1, '/')) {
        (void)snprintf(path, sizeof path, "./%.*s", (int)(end - key), key);
        (void)mkdirat(root, path, 0750);

        int fd = openat(root, path, O_RDONLY | O_CLOEXEC);
        if (fd < 0) {
            return errno;
        }

        if (fsync(fd) != 0) {
            error = errno;
        }
        (void)close(fd);
    }
    return error;
}

/* Fill the open file `temp`, and rename it to the key. @return 0 or an errno value */
static int write_object(int root, int fd, const char *temp, const struct sti_objects_call *call)
{
    for (uint32_t i = 0; i < call->slice_count; i++) {
        ssize_t written = write(fd, call->slices[i].data, call->slices[i].len);
        if (written < 0) {
            return errno;
        }
        if ((uint64_t)written < call->slices[i].len) {
            return ENOSPC;
        }
    }

    int error = sync_folders(root, call->key);
    if (error != 0) {
        return error;
    }

    /* Sync before the rename, so that a power failure leaves no partial object. */
    if (fdatasync(fd) != 0) {
        return errno;
    }
    if (renameat(root, temp, root, call->key) != 0) {
        return errno;
    }
    return 0;
}

static int store_put(const struct sti_host *host, int root, struct sti_objects_call *call)
{
    char temp[32]; /* "~" is not allowed in a key, so no list shows this file */
    unsigned long long id;

    host->random(host->ctx, &id, sizeof id);
    (void)snprintf(temp, sizeof temp, "~%llx", id);

    int fd = openat(root, temp, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0640);
    if (fd < 0) {
        return errno;
    }

    int error = write_object(root, fd, temp, call);
    (void)close(fd);
    (void)unlinkat(root, temp, 0); /* it still exists after an error */
    if (error != 0) {
        return error;
    }

    /* The broker may delete its local copy next, so the new name must be durable too. */
    return sync_folders(root, call->key);
}

/* @return also ENOENT if there is no such object, and ERANGE if it ends before the position */
static int store_get(const struct sti_host *host, int root, struct sti_objects_call *call)
{
    struct stat st;
    (void)host;

    int fd = openat(root, call->key, O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        return errno;
    }

    int error = 0;
    if (fstat(fd, &st) != 0) {
        error = errno;
    } else if (call->pos >= (uint64_t)st.st_size) {
        error = ERANGE;
    } else {
        call->object_len = (uint64_t)st.st_size;
        uint64_t left = call->object_len - call->pos;
        uint64_t len = left < call->len ? left : call->len;
        if (pread(fd, call->buffer, len, (off_t)call->pos) != (ssize_t)len) {
            error = EIO;
        }
    }

    (void)close(fd);
    return error;
}

static int list_folder(int root, const char *folder, struct sti_objects_call *call)
{
    struct dirent **entries;
    int count = scandirat(root, folder[0] == '\0' ? "." : folder, &entries, NULL, NULL);
    if (count < 0) {
        return errno == ENOENT ? 0 : errno;
    }

    /* The loop goes on after an error, because every entry must be freed. */
    int error = 0;
    for (int i = 0; i < count; i++) {
        char key[2 * STI_OBJECTS_KEY_MAX];
        struct stat st;
        int len = snprintf(key, sizeof key, "%s%s", folder, entries[i]->d_name);

        free(entries[i]);
        if (error != 0 || !sti_objects_key_ok(key, false)) {
            continue;
        }

        if (fstatat(root, key, &st, 0) != 0) {
            /* Another node may have removed the object since the scan. */
            error = errno == ENOENT ? 0 : errno;
        } else if (S_ISDIR(st.st_mode)) {
            memcpy(key + len, "/", 2);
            error = list_folder(root, key, call);
        } else {
            call->visit(call, key, (uint64_t)st.st_size);
        }
    }

    free(entries);
    return error;
}

static int store_list(const struct sti_host *host, int root, struct sti_objects_call *call)
{
    (void)host;
    return list_folder(root, call->key, call);
}

static int store_remove(const struct sti_host *host, int root, struct sti_objects_call *call)
{
    (void)host;

    /* A removal may be repeated, so a missing object is no error. */
    if (unlinkat(root, call->key, 0) != 0 && errno != ENOENT) {
        return errno;
    }
    return 0;
}

/* A missing store is UNAVAILABLE. NOT_FOUND would tell the broker that records are lost. */
static int run_job(const struct store *store, const struct job *job, struct sti_err *err)
{
    int root = open(store->path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (root < 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "%s: %s", store->path, strerror(errno));
    }

    int error = job->run(store->host, root, job->call);
    (void)close(root);
    if (error == 0) {
        return STI_OK;
    }

    int status = STI_E_UNAVAILABLE;
    if (job->run == store_get && error == ENOENT) {
        status = STI_E_NOT_FOUND;
    } else if (job->run == store_get && error == ERANGE) {
        status = STI_E_OFFSET_OUT_OF_RANGE;
    }
    return sti_err_set(err, status, "%s: %s: %s", store->path, job->call->key, strerror(error));
}

/* ---- the queues */

static void *work(void *arg)
{
    struct queue *queue = (struct queue *)arg;
    struct store *store = queue->store;

    /* Empty the queue even when stopping: each accepted call must get its `done`. */
    pthread_mutex_lock(&store->mu);
    while (queue->first != NULL || !store->stopping) {
        struct job *job = queue->first;
        if (job == NULL) {
            pthread_cond_wait(&store->changed, &store->mu);
            continue;
        }

        queue->first = job->next;
        if (queue->first == NULL) {
            queue->end = &queue->first;
        }
        bool cancelled = job->cancelled || store->stopping;
        pthread_mutex_unlock(&store->mu);

        struct sti_err err;
        int rc;
        if (cancelled) {
            rc = sti_err_set(&err, STI_E_CANCELLED, "the call was cancelled");
        } else if (sti_now_us(store->host) >= job->due_us) {
            rc = sti_err_set(&err, STI_E_TIMED_OUT, "%s: timed out", store->path);
        } else {
            rc = run_job(store, job, &err);
        }

        /* The lock is not held, because the callback may start the next call. */
        job->call->done(job->call, rc, rc == STI_OK ? NULL : &err);
        free(job);

        pthread_mutex_lock(&store->mu);
    }
    pthread_mutex_unlock(&store->mu);
    return NULL;
}

static int submit(void *self, operation *run, struct sti_objects_call *call, struct sti_err *err)
{
    struct store *store = (struct store *)self;
    struct queue *queue = &store->queues[run == store_put ? QUEUE_PUTS : QUEUE_OTHERS];

    bool is_prefix = run == store_list;
    bool empty_get = run == store_get && call->len == 0;
    bool empty_put = run == store_put && sti_slices_len(call->slices, call->slice_count) == 0;
    if (!sti_objects_key_ok(call->key, is_prefix) || empty_get || empty_put) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s: a bad key, or no bytes", call->key);
    }

    struct job *job = (struct job *)calloc(1, sizeof(struct job));
    if (job == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    job->call = call;
    job->run = run;
    job->due_us = sti_now_us(store->host) + (uint64_t)call->timeout_ms * 1000u;

    pthread_mutex_lock(&store->mu);
    if (store->stopping) {
        free(job);
        pthread_mutex_unlock(&store->mu);
        return sti_err_set(err, STI_E_UNAVAILABLE, "the node is stopping");
    }

    *queue->end = job;
    queue->end = &job->next;

    /* Both threads wait on this condition, so a signal could wake the wrong one. */
    pthread_cond_broadcast(&store->changed);
    pthread_mutex_unlock(&store->mu);
    return STI_OK;
}

static int start_put(void *self, struct sti_objects_call *call, struct sti_err *err)
{
    return submit(self, store_put, call, err);
}

static int start_get(void *self, struct sti_objects_call *call, struct sti_err *err)
{
    return submit(self, store_get, call, err);
}

static int start_list(void *self, struct sti_objects_call *call, struct sti_err *err)
{
    return submit(self, store_list, call, err);
}

static int start_remove(void *self, struct sti_objects_call *call, struct sti_err *err)
{
    return submit(self, store_remove, call, err);
}

/* The call may have ended, so only its address is used. */
static void cancel(void *self, const struct sti_objects_call *call)
{
    struct store *store = (struct store *)self;

    pthread_mutex_lock(&store->mu);
    for (int i = 0; i < QUEUE_COUNT; i++) {
        for (struct job *job = store->queues[i].first; job != NULL; job = job->next) {
            if (job->call == call) {
                job->cancelled = true;
            }
        }
    }
    pthread_mutex_unlock(&store->mu);
}

static const char *location(void *self)
{
    return ((struct store *)self)->path;
}

/* ---- lifecycle */

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    struct store *store = (struct store *)calloc(1, sizeof(struct store));

    *self = store;
    if (store == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "%s: out of memory", host->instance);
    }

    store->host = host;
    store->path = ((const struct conf *)conf)->path;
    pthread_mutex_init(&store->mu, NULL);
    pthread_cond_init(&store->changed, NULL);
    return STI_OK;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct store *store = (struct store *)self;
    (void)deadline_ms;
    (void)err;

    pthread_mutex_lock(&store->mu);
    store->stopping = true;
    pthread_cond_broadcast(&store->changed);
    pthread_mutex_unlock(&store->mu);

    for (int i = 0; i < store->thread_count; i++) {
        (void)pthread_join(store->queues[i].thread, NULL);
    }
    return STI_OK;
}

/* Do not contact the store here: a node must start while the store is down. */
static int start(void *self, struct sti_err *err)
{
    struct store *store = (struct store *)self;
    for (; store->thread_count < QUEUE_COUNT; store->thread_count++) {
        struct queue *queue = &store->queues[store->thread_count];
        queue->store = store;
        queue->end = &queue->first;
        if (pthread_create(&queue->thread, NULL, work, queue) != 0) {
            /* The kernel does not call `stop` after a failed start. */
            (void)stop(store, 0, NULL);
            return sti_err_set(err, STI_E_NO_MEMORY, "cannot start a thread");
        }
    }
    return STI_OK;
}

static void destroy(void *self)
{
    struct store *store = (struct store *)self;
    pthread_cond_destroy(&store->changed);
    pthread_mutex_destroy(&store->mu);
    free(store);
}

static const struct sti_option opt_path = {.struct_size = sizeof(struct sti_option),
                                           .type = STI_OPT_STRING,
                                           .key = "path",
                                           .offset = offsetof(struct conf, path),
                                           .flags = STI_OPT_REQUIRED,
                                           .help = "Folder that holds the objects. It must exist."};
static const struct sti_option *const options[] = {&opt_path, NULL};

static const struct sti_objects objects = {
    .iface = {.struct_size = sizeof(struct sti_objects),
              .major = STI_OBJECTS_MAJOR,
              .minor = STI_OBJECTS_MINOR,
              .id = STI_OBJECTS_ID,
              .caps = 0},
    .put = start_put,
    .get = start_get,
    .list = start_list,
    .remove = start_remove,
    .cancel = cancel,
    .location = location,
};
static const struct sti_iface *const provides[] = {&objects.iface, NULL};

static const struct sti_lifecycle life = {.struct_size = sizeof(struct sti_lifecycle),
                                          .create = create,
                                          .start = start,
                                          .stop = stop,
                                          .destroy = destroy};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 0,           /* the oldest ABI version that the plugin needs */
    .flags = STI_PLUGIN_LIVE, /* it can stop while the node goes on */
    .name = "myplugin",
    .version = "0.1.0",
    .license = "Apache-2.0",
    .summary = "Keeps the objects of tiered topics as files in a folder.",
    .options = options,
    .conf_size = sizeof(struct conf),
    .provides = provides,
    .life = &life,
};
