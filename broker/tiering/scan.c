/* scan.c -- what the calls of operators share: the search for remote logs, and parallel work.
 *
 * The search lists the manifests of the store, and keeps the newest few of each partition. It needs
 * nothing from the cluster state, so it also finds the logs of a cluster that is gone.
 */
#include <search.h>
#include <stdlib.h>

#include "broker/tiering/internal.h"
#include "broker/topics/topics.h"
#include "lib/base/xalloc.h"

enum { FOUND_MAX = 100000, ID_DIGITS = 32 };

static struct tier_call *job_of(struct tier_io *io)
{
    return STI_CONTAINER_OF(io, struct tier_call, io);
}

static void found_free(void *node)
{
    struct tier_found *found = node;
    tier_manifest_clear(&found->manifest);
    free(found);
}

void tier_call_end(struct tier_io *io)
{
    struct tier_call *job = job_of(io);
    struct broker_tiering *tiering = io->tiering;
    struct sti_remote_call *call = job->call;
    call->status = io->status;
    if (io->status != STI_OK) {
        call->err = io->err;
    }

    tier_io_clear(io);
    tdestroy(job->tree, found_free);
    free(job->found.data);
    free(job->restore);
    pthread_mutex_destroy(&job->mu);
    free(job);
    atomic_fetch_sub(&tiering->calls, 1);
    call->done(call);
    sti_work_end(tiering->work);
}

/* ---- the search ------------------------------------------------------------------------------ */

static int found_compare(const void *a, const void *b)
{
    const struct tier_found *one = a, *other = b;
    int order = strcmp(one->folder, other->folder);
    return order != 0 ? order
                      : (one->partition > other->partition) - (one->partition < other->partition);
}

static int pointer_compare(const void *a, const void *b)
{
    return found_compare(*(void *const *)a, *(void *const *)b);
}

/* The length of the topic name in a folder, or 0 if it is not "TOPIC.ID". */
static size_t topic_name_length(const char *folder)
{
    const char *dot = strrchr(folder, '.');
    bool valid = dot != NULL && strlen(dot + 1) == ID_DIGITS &&
                 strspn(dot + 1, "0123456789abcdef") == ID_DIGITS;
    return valid ? (size_t)(dot - folder) : 0;
}

/* Return the entry that is equal to `key`, or a new copy of it; NULL if there is no room. */
static struct tier_found *found_get(struct tier_call *job, const struct tier_found *key)
{
    struct tier_found **node = (struct tier_found **)tfind(key, &job->tree, found_compare);
    if (node != NULL) {
        return *node;
    }

    if (job->found.len / sizeof(void *) >= FOUND_MAX) {
        return NULL;
    }

    struct tier_found *found = xmalloc(sizeof *found);
    *found = *key;
    (void)xcheck(tsearch(found, &job->tree, found_compare));
    buffer_put(&job->found, (const void *)&found, sizeof(void *));
    return found;
}

static void manifest_listed(struct sti_objects_call *call, const char *key, uint64_t len)
{
    struct tier_call *job = STI_CONTAINER_OF(call, struct tier_call, io.call);
    const char *topic = job->call->topic;
    struct tier_found wanted = {.count = 0};
    struct tier_object name;
    enum tier_kind kind;
    (void)len;

    if (!tier_key_parse(key, &kind, wanted.folder, &wanted.partition, &name)) {
        return;
    }
    size_t length = topic_name_length(wanted.folder);
    if (length == 0) {
        return;
    }

    bool wants_all = topic[0] == '\0';
    bool matches = length == strnlen(topic, CATALOG_FOLDER_NAME_MAX) &&
                   strncmp(wanted.folder, topic, length) == 0;
    if (!wants_all && !matches) {
        return;
    }

    struct tier_found *found = found_get(job, &wanted);
    if (found == NULL) {
        job->too_many = true;
        return;
    }

    /* Keep the newest names, newest first. The older ones help if a manifest is corrupt. */
    for (uint32_t i = 0; i < TIER_CANDIDATES; i++) {
        if (i == found->count) {
            found->names[found->count++] = name;
            break;
        }

        if (tier_is_newer(&name, &found->names[i])) {
            struct tier_object older = found->names[i];
            found->names[i] = name;
            name = older;
        }
    }
}

static void manifests_listed(struct tier_io *io)
{
    struct tier_call *job = job_of(io);
    uint32_t count;
    struct tier_found **all = tier_found_all(job, &count);

    if (io->status == STI_OK && (job->too_many || job->found.failed)) {
        io->status = sti_err_set(&io->err, STI_E_RESOURCE_EXHAUSTED,
                                 "the object store has too many partitions to list: name a topic");
    }
    if (count > 0) {
        qsort((void *)all, count, sizeof(void *), pointer_compare);
    }
    (io->status == STI_OK ? job->after : tier_call_end)(io);
}

void tier_scan(struct tier_call *job, tier_step *next)
{
    job->after = next;
    (void)snprintf(job->io.key, sizeof job->io.key, "manifests/");
    tier_list(&job->io, manifest_listed, manifests_listed);
}

uint32_t tier_log_length(struct tier_found *const *found, uint32_t count)
{
    uint32_t length = 0;
    while (length < count && strcmp(found[length]->folder, found[0]->folder) == 0) {
        length++;
    }
    return length;
}

void tier_describe(struct broker *broker, struct tier_found *const *found, uint32_t count,
                   char name[CATALOG_FOLDER_SIZE], struct sti_remote_topic *out)
{
    const char *folder = found[0]->folder;
    size_t length = topic_name_length(folder);
    const struct catalog_image *image = catalog_get(broker->catalog);

    int32_t use = STI_REMOTE_UNKNOWN;
    if (catalog_is_in_use(image, folder)) {
        use = STI_REMOTE_IN_USE;
    } else if (catalog_is_being_removed(image, folder)) {
        use = STI_REMOTE_DELETING;
    }

    *out = (struct sti_remote_topic){.struct_size = sizeof *out, .use = use, .name = name};
    catalog_unref(image);
    (void)snprintf(name, CATALOG_FOLDER_SIZE, "%.*s", (int)length, folder);

    /* The name of the folder ends with a dot and the ID in hexadecimal. */
    for (size_t i = 0; i < sizeof out->id; i++) {
        const char digits[] = {folder[length + 1 + 2 * i], folder[length + 2 + 2 * i], '\0'};
        out->id[i] = (uint8_t)strtoul(digits, NULL, 16);
    }

    for (uint32_t i = 0; i < count; i++) {
        const struct tier_manifest *manifest = &found[i]->manifest;
        if (manifest->message != NULL) {
            /* A folder has only the beginning of a long name. The manifest has all of it. */
            bool is_cut = length == CATALOG_FOLDER_NAME_MAX &&
                          broker_topic_name_check(manifest->message->topic, NULL) == STI_OK;
            out->name = is_cut ? manifest->message->topic : name;
            out->partition_count = MAX(out->partition_count, manifest->message->partition_count);
            out->bytes += manifest->remote.bytes;
            out->uploaded_ms = MAX(out->uploaded_ms, manifest->remote.time_ms);
        }
    }
}

/* ---- parallel work --------------------------------------------------------------------------- */

static void item_next(struct tier_io *io)
{
    struct tier_worker *worker = STI_CONTAINER_OF(io, struct tier_worker, listing.io);
    struct tier_call *job = worker->job;

    pthread_mutex_lock(&job->mu);
    if (io->status != STI_OK && job->io.status == STI_OK) {
        job->io.status = io->status;
        job->io.err = io->err;
    }

    bool works = job->io.status == STI_OK && job->next_item < job->item_count;
    bool is_last = !works && --job->workers == 0;
    worker->item = job->next_item;
    job->next_item += works;
    pthread_mutex_unlock(&job->mu);

    if (works) {
        worker->step = worker->repeats = 0;
        job->work(worker);
        return;
    }

    free(worker);
    if (is_last) {
        job->after(&job->io);
    }
}

void tier_work_done(struct tier_worker *worker, int status)
{
    tier_listing_clear(&worker->listing);
    streamit__internal__remote_index__free_unpacked(worker->index, NULL);
    worker->index = NULL;
    tier_continue(&worker->listing.io, status, item_next);
}

void tier_fan_out(struct tier_call *job, uint32_t count, uint32_t parallel,
                  void (*work)(struct tier_worker *worker), tier_step *after)
{
    /* Even without items, one worker must run, so that `after` is called. */
    uint32_t workers = MIN(MAX(count, 1), parallel);

    job->io.status = STI_OK;
    job->next_item = 0;
    job->item_count = count;
    job->workers = workers;
    job->work = work;
    job->after = after;

    /* The job lives until its last worker has started. */
    for (uint32_t i = 0; i < workers; i++) {
        struct tier_worker *worker = xcalloc(1, sizeof *worker);
        worker->job = job;
        worker->listing.io.tiering = job->io.tiering;
        worker->listing.io.request = job->io.request;
        tier_continue(&worker->listing.io, STI_OK, item_next);
    }
}
