/* inspect.c -- accepts the calls of operators, lists the remote logs, and verifies one. */
#include <stdlib.h>

#include "broker/tiering/internal.h"
#include "broker/topics/topics.h"
#include "lib/base/xalloc.h"

enum {
    CALLS_MAX = 8,  /* at a time; a client that may not alter the cluster gets half of them */
    READERS_MAX = 4 /* the workers of a call that reads records */
};

static struct tier_call *job_of(struct tier_io *io)
{
    return STI_CONTAINER_OF(io, struct tier_call, io);
}

static struct tier_worker *worker_of(struct tier_io *io)
{
    return STI_CONTAINER_OF(io, struct tier_worker, listing.io);
}

/* ---- listing --------------------------------------------------------------------------------- */

static void logs_visit(struct tier_io *io)
{
    struct tier_call *job = job_of(io);
    struct broker *broker = io->tiering->broker;
    struct sti_remote_call *call = job->call;
    uint32_t count;
    struct tier_found **all = tier_found_all(job, &count);

    for (uint32_t i = 0, length; io->status == STI_OK && i < count; i += length) {
        struct sti_remote_topic topic;
        char name[CATALOG_FOLDER_SIZE];
        length = tier_log_length(all + i, count - i);
        tier_describe(broker, all + i, length, name, &topic);

        if (broker_is_authorized(broker, call->request, STI_OP_DESCRIBE, STI_RESOURCE_TOPIC,
                                 topic.name)) {
            call->visit_topic(call, &topic);
        }
    }

    tier_call_end(io);
}

static struct tier_found *found_of(const struct tier_worker *worker)
{
    uint32_t count;
    return tier_found_all(worker->job, &count)[worker->item];
}

static void summary_download(struct tier_worker *worker);

static void summary_downloaded(struct tier_io *io)
{
    struct tier_worker *worker = worker_of(io);

    if (io->status == STI_E_DATA_LOSS) {
        summary_download(worker);
        return;
    }

    if (io->status == STI_OK) {
        /* Only what tier_describe reads is kept. */
        Streamit__Internal__Manifest *m = xmalloc(sizeof *m);
        streamit__internal__manifest__init(m);
        m->partition_count = io->manifest.message->partition_count;
        m->topic = io->manifest.message->topic;
        io->manifest.message->topic = NULL;
        found_of(worker)->manifest =
            (struct tier_manifest){.message = m, .remote = io->manifest.remote};
    }

    tier_work_done(worker, io->status);
}

/* Download the newest manifest that can be read. A partition without one is still listed. */
static void summary_download(struct tier_worker *worker)
{
    const struct tier_found *found = found_of(worker);
    if (worker->step < found->count) {
        tier_fetch(&worker->listing.io, TIER_MANIFEST, found->folder, found->partition,
                   &found->names[worker->step++], summary_downloaded);
    } else {
        tier_work_done(worker, STI_OK);
    }
}

static void logs_found(struct tier_io *io)
{
    uint32_t count;
    (void)tier_found_all(job_of(io), &count);
    tier_fan_out(job_of(io), count, TIER_PARALLEL, summary_download, logs_visit);
}

/* ---- verifying ------------------------------------------------------------------------------- */

/* Read the current remote log of the worker's partition.
 * @param folder  may be NULL @return STI_OK, STI_E_UNKNOWN_TOPIC */
static int remote_get(struct tier_worker *worker, struct catalog_remote *remote, char *folder)
{
    const struct catalog_image *image = catalog_get(worker->job->io.tiering->broker->catalog);
    const struct catalog_topic *topic = catalog_find_id(image, worker->job->topic_id);
    bool exists = topic != NULL && topic->remotes != NULL;

    *remote =
        exists ? topic->remotes[worker->info.partition] : (struct catalog_remote){.version = 0};
    if (exists && folder != NULL) {
        catalog_remote_folder(topic, folder);
    }

    catalog_unref(image);
    return exists ? STI_OK
                  : sti_err_set(&worker->listing.io.err, STI_E_UNKNOWN_TOPIC,
                                "the remote log of %.150s was deleted meanwhile",
                                worker->job->call->topic);
}

static void partition_end(struct tier_worker *worker, int status)
{
    struct tier_call *job = worker->job;

    if (status == STI_OK) {
        pthread_mutex_lock(&job->mu);
        job->call->visit_partition(job->call, &worker->info);
        pthread_mutex_unlock(&job->mu);
    }
    tier_work_done(worker, status);
}

static void partition_begin(struct tier_worker *worker);

/* End a partition with corruption. It is verified again if a garbage collection may have removed
 * the object. */
static void partition_corrupt(struct tier_worker *worker, int64_t from, int64_t to, bool is_list)
{
    struct tier_io *io = &worker->listing.io;
    struct catalog_remote remote;
    int rc = remote_get(worker, &remote, NULL);
    bool has_changed = remote.nonce != worker->nonce && io->missing;

    if (rc == STI_OK && has_changed && (to <= remote.start || (is_list && worker->repeats++ < 2))) {
        tier_listing_clear(&worker->listing);
        partition_begin(worker);
        return;
    }

    if (rc == STI_OK) {
        tier_report_corruption(io, worker->job->call->topic, worker->info.partition,
                               MAX(from, worker->info.start), to);
        worker->info.err = io->err;
    }

    partition_end(worker, rc);
}

/* Read the next index or the next blocks of the manifest, after the last ones have arrived. */
static void records_next(struct tier_io *io)
{
    struct tier_worker *worker = worker_of(io);
    const struct tier_manifest *manifest = &worker->listing.manifest;
    const struct tier_object *object = &manifest->objects[worker->step];
    tier_index *index = worker->index;

    if (io->status == STI_E_DATA_LOSS) {
        /* A corrupt block loses only its own offsets. Otherwise the whole object is lost. */
        bool is_block = index != NULL && !io->missing;
        int64_t from = object->start;
        if (is_block && worker->block > 0) {
            from = index->ends[worker->block - 1];
        }
        int64_t to = is_block ? index->ends[worker->block] : object->end;

        partition_corrupt(worker, from, to, false);
        return;
    }

    if (io->index != NULL) {
        index = worker->index = io->index;
        io->index = NULL;
        worker->block = 0;
    } else if (io->status == STI_OK && index != NULL) {
        worker->block += io->intact;
        if (worker->block == index->n_ends) {
            streamit__internal__remote_index__free_unpacked(index, NULL);
            index = worker->index = NULL;
            worker->step++;
        }
    }

    /* A page has no records. Its objects were inserted into the manifest. */
    while (worker->step < manifest->count && manifest->objects[worker->step].page_objects > 0) {
        worker->step++;
    }

    object = &manifest->objects[worker->step];
    if (io->status != STI_OK || worker->step == manifest->count) {
        partition_end(worker, io->status);
    } else if (index == NULL) {
        tier_fetch(io, TIER_INDEX, tier_object_folder(manifest, object), worker->info.partition,
                   object, records_next);
    } else {
        tier_fetch_blocks(io, tier_object_folder(manifest, object), worker->info.partition, object,
                          index, worker->block,
                          tier_blocks_within(index, worker->block, TIER_PIECE_BYTES), records_next);
    }
}

static void partition_compared(struct tier_io *io)
{
    struct tier_worker *worker = worker_of(io);
    const struct tier_object *lost = worker->listing.lost;
    if (lost != NULL) {
        partition_corrupt(worker, lost->start, lost->end, lost->page_objects > 0);
    } else if ((worker->job->call->flags & STI_REMOTE_RECORDS) != 0) {
        records_next(io);
    } else {
        partition_end(worker, io->status);
    }
}

static void manifest_downloaded(struct tier_io *io)
{
    struct tier_worker *worker = worker_of(io);

    if (io->status == STI_E_DATA_LOSS) {
        partition_corrupt(worker, worker->info.start, worker->info.end, true);
    } else if (io->status != STI_OK) {
        partition_end(worker, io->status);
    } else {
        tier_manifest_drop_producers(&io->manifest);
        worker->listing.manifest = io->manifest;
        io->manifest = (struct tier_manifest){.count = 0};
        for (uint32_t i = 0; i < worker->listing.manifest.count; i++) {
            worker->info.objects += MAX(worker->listing.manifest.objects[i].page_objects, 1);
        }
        tier_compare_listing(&worker->listing, partition_compared);
    }
}

static void partition_begin(struct tier_worker *worker)
{
    const struct sti_remote_call *call = worker->job->call;
    char folder[CATALOG_FOLDER_SIZE];
    struct catalog_remote remote;

    streamit__internal__remote_index__free_unpacked(worker->index, NULL);
    worker->index = NULL;
    worker->step = 0;
    worker->info = (struct sti_remote_partition){
        .struct_size = sizeof worker->info,
        .partition = call->partition >= 0 ? call->partition : (int32_t)worker->item};

    int rc = remote_get(worker, &remote, folder);
    const struct tier_object name = tier_name_of(&remote);
    worker->nonce = remote.nonce;
    worker->info.start = remote.start;
    worker->info.end = remote.end;
    worker->info.bytes = remote.bytes;

    if (rc != STI_OK || remote.version == 0) {
        partition_end(worker, rc);
    } else {
        tier_fetch(&worker->listing.io, TIER_MANIFEST, folder, worker->info.partition, &name,
                   manifest_downloaded);
    }
}

static void verify_begin(struct tier_call *job)
{
    const struct sti_remote_call *call = job->call;
    struct tier_io *io = &job->io;
    const struct catalog_image *image = catalog_get(io->tiering->broker->catalog);
    const struct catalog_topic *topic = catalog_find(image, call->topic);
    uint32_t count = topic == NULL || call->partition >= 0 ? 1 : (uint32_t)topic->partition_count;

    if (topic == NULL) {
        io->status =
            sti_err_set(&io->err, STI_E_UNKNOWN_TOPIC, "topic %s does not exist", call->topic);
    } else if (topic->remotes == NULL) {
        io->status =
            sti_err_set(&io->err, STI_E_PRECONDITION,
                        "topic %.150s is not tiered: set " CATALOG_TIERED "=true", call->topic);
    } else if (call->partition < -1 || call->partition >= topic->partition_count) {
        io->status = sti_err_set(&io->err, STI_E_UNKNOWN_PARTITION,
                                 "topic %.150s has no partition %d", call->topic, call->partition);
    } else {
        memcpy(job->topic_id, topic->id, sizeof job->topic_id);
    }

    catalog_unref(image);
    if (io->status != STI_OK) {
        tier_call_end(io);
    } else {
        tier_fan_out(job, count,
                     (call->flags & STI_REMOTE_RECORDS) != 0 ? READERS_MAX : TIER_PARALLEL,
                     partition_begin, tier_call_end);
    }
}

/* ---- the call -------------------------------------------------------------------------------- */

static void store_confirmed(struct tier_io *io)
{
    struct tier_call *job = job_of(io);

    if (io->status != STI_OK) {
        tier_call_end(io);
    } else if (job->call->operation == STI_REMOTE_VERIFY) {
        verify_begin(job);
    } else {
        tier_scan(job, job->call->operation == STI_REMOTE_LIST ? logs_found : tier_restore);
    }
}

static int call_check(struct broker *broker, const struct sti_remote_call *call,
                      struct sti_err *err)
{
    const struct sti_request *request = call->request;
    uint32_t retry_after_ms;

    int rc = broker_request_enter(broker, request, sti_now_us(broker->host), &retry_after_ms, err);
    if (rc == STI_OK && (call->operation != STI_REMOTE_LIST || call->topic[0] != '\0')) {
        rc = broker_topic_name_check(call->topic, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    switch (call->operation) {
    case STI_REMOTE_LIST:
        return broker_authorize_action(broker, request, STI_OP_DESCRIBE, STI_RESOURCE_CLUSTER, "",
                                       "list remote", err);
    case STI_REMOTE_VERIFY:
        return broker_authorize_action(broker, request, STI_OP_ALTER, STI_RESOURCE_TOPIC,
                                       call->topic, "verify remote", err);
    case STI_REMOTE_RESTORE:
        return broker_authorize_action(broker, request, STI_OP_ALTER, STI_RESOURCE_CLUSTER,
                                       call->topic, "restore topic", err);
    default:
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "unknown operation %d", call->operation);
    }
}

int broker_remote_call(void *self, struct sti_remote_call *call, struct sti_err *err)
{
    struct broker *broker = self;
    struct broker_tiering *tiering = broker->tiering;

    int rc = call_check(broker, call, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (tier_store_get(tiering, NULL).vtable == NULL) {
        return sti_err_set(
            err, STI_E_UNSUPPORTED,
            "node %d has no object store: add the plugin objects_s3 or objects_folder",
            broker->host->node->node_id);
    }

    /* Half of the places are kept for administrators. */
    bool is_admin =
        broker_is_authorized(broker, call->request, STI_OP_ALTER, STI_RESOURCE_CLUSTER, "");
    bool has_room = atomic_fetch_add(&tiering->calls, 1) < (is_admin ? CALLS_MAX : CALLS_MAX / 2);

    if (!has_room) {
        atomic_fetch_sub(&tiering->calls, 1);
        broker_retry_after(call->request, TIER_SECOND_US / 1000);
        return sti_err_set(err, STI_E_THROTTLED,
                           "too many calls work on the object store; try again");
    }

    call->status = STI_OK;
    memset(call->topic_id, 0, sizeof call->topic_id);
    sti_err_clear(&call->err);

    struct tier_call *job = xcalloc(1, sizeof *job);
    job->call = call;
    job->io.tiering = tiering;
    job->io.request = call->request;
    pthread_mutex_init(&job->mu, NULL);
    sti_work_begin(tiering->work);
    tier_confirm(&job->io, store_confirmed);
    return STI_OK;
}
