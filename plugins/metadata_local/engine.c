/* engine.c -- the queue of proposals, and the task that commits and applies them. */
#include "engine.h"

#include <inttypes.h>
#include <pthread.h>
#include <stdlib.h>

#include "lib/base/assert.h"
#include "lib/base/disk_reserve.h"
#include "lib/base/xalloc.h"
#include "lib/metadata_log/snapshot.h"
#include "store.h"
#include "streamit/engine.h"
#include "streamit/fault.h"

/* The only voter always leads term 1. */
#define LOCAL_TERM 1u

enum engine_state {
    ENGINE_NEW,     /* never opened */
    ENGINE_OPEN,    /* accepts proposals */
    ENGINE_BROKEN,  /* refuses proposals until a restart */
    ENGINE_CLOSING, /* finishes the queued proposals */
    ENGINE_CLOSED
};

struct engine_metrics {
    struct sti_metric *commands, *syncs, *sync_failures, *refused, *snapshots, *snapshot_failures;
    struct sti_metric *log_bytes, *index, *tail_bytes, *snapshots_corrupt;
    struct sti_histogram *commit_us;
};

struct localmeta_engine {
    const struct sti_host *host;
    struct localmeta_conf conf;
    struct engine_metrics metrics;
    struct sti_strand strand;
    struct sti_task commit_task, strand_end_task;

    pthread_mutex_t mu;
    pthread_cond_t idle; /* signaled when `scheduled` is cleared or `strand_ended` is set */
    enum engine_state state;
    bool scheduled;    /* the commit task is posted or running */
    bool strand_ended; /* the last task of the strand has run */
    struct sti_proposal **ring;
    size_t ring_first, ring_count;
    struct sti_err cause; /* the error that broke the engine */

    /* Only the strand uses the remaining fields while the engine is open. */
    struct localmeta_store store;
    const struct sti_metadata_fsm *fsm;
    void *fsm_ctx;
    struct sti_proposal *group[METALOG_GROUP_COUNT_MAX];
    struct metalog_command commands[METALOG_GROUP_COUNT_MAX];
    uint64_t snapshot_retry_pos; /* after a failed snapshot, the log length for the retry */
    bool broken;
    bool disk_low; /* the disk state that was last reported as health */
};

static void commit_run(struct sti_task *task);
static void strand_end_run(struct sti_task *task);

static void metrics_init(struct localmeta_engine *engine)
{
    const struct sti_host *host = engine->host;
    struct engine_metrics *m = &engine->metrics;

    m->commands = host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_metadata_commands_total",
                               NULL, "Cluster commands committed.");
    m->syncs = host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_metadata_syncs_total", NULL,
                            "Syncs of the command log; one may commit several commands.");
    m->sync_failures =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_metadata_sync_failures_total", NULL,
                     "Times that the command log could not be synced.");
    m->refused = host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_metadata_refused_total",
                              NULL, "Cluster commands refused or failed.");
    m->snapshots = host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_metadata_snapshots_total",
                                NULL, "Snapshots of the cluster state.");
    m->snapshot_failures =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_metadata_snapshot_failures_total",
                     NULL, "Snapshots of the cluster state that failed.");
    m->snapshots_corrupt =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_metadata_snapshots_damaged_total",
                     NULL, "Corrupted snapshots that were skipped at a start");
    m->log_bytes = host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_metadata_log_bytes", NULL,
                                "Bytes of the current command log.");
    m->index = host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_metadata_index", NULL,
                            "Index of the last cluster command.");
    m->tail_bytes =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_metadata_tail_cut_bytes_total", NULL,
                     "Bytes of unfinished writes cut off the end of the command log at a start.");
    m->commit_us = host->histogram(host->ctx, "streamit_metadata_commit_seconds", NULL,
                                   "Time to write and sync one group of cluster commands.");
}

struct localmeta_engine *localmeta_engine_new(const struct sti_host *host,
                                              const struct localmeta_conf *conf)
{
    struct localmeta_engine *engine = xcalloc(1, sizeof *engine);
    engine->ring = xcalloc((size_t)conf->proposals_max, sizeof(struct sti_proposal *));
    engine->host = host;
    engine->conf = *conf;
    engine->commit_task.run = commit_run;
    engine->strand_end_task.run = strand_end_run;
    engine->store.dir_fd = -1;
    engine->store.log.fd = -1;
    (void)pthread_mutex_init(&engine->mu, NULL);
    (void)pthread_cond_init(&engine->idle, NULL);
    metrics_init(engine);
    return engine;
}

void localmeta_engine_free(void *self)
{
    struct localmeta_engine *engine = self;
    (void)pthread_cond_destroy(&engine->idle);
    (void)pthread_mutex_destroy(&engine->mu);
    free(engine->ring);
    free(engine);
}

static void report_log(struct localmeta_engine *engine)
{
    const struct sti_host *host = engine->host;
    bool space_low = engine->store.log.space_low;

    sti_metric_set(engine->metrics.log_bytes, engine->store.log.pos);
    sti_metric_set(engine->metrics.index, engine->store.log.end_index);

    if (space_low != engine->disk_low) {
        engine->disk_low = space_low;
        host->health(host->ctx, "disk", space_low ? STI_HEALTH_DEGRADED : STI_HEALTH_OK,
                     space_low
                         ? "the disk is full: only cluster commands that free space are accepted, "
                           "in reserved space"
                         : "");
    }
}

/* Refuse all proposals until a restart, with `err` as the cause. */
static void engine_set_broken(struct localmeta_engine *engine, const struct sti_err *err)
{
    const struct sti_host *host = engine->host;

    engine->broken = true;

    pthread_mutex_lock(&engine->mu);
    engine->cause = *err;

    if (engine->state == ENGINE_OPEN) {
        engine->state = ENGINE_BROKEN;
    }
    pthread_mutex_unlock(&engine->mu);

    sti_metric_add(engine->metrics.sync_failures, 1);
    host->health(host->ctx, "metadata", STI_HEALTH_NOT_READY, err->msg);
    sti_log(host, STI_LOG_ERROR, "metadata_broken",
            "the command log could not be synced: cluster commands are refused until the node is "
            "restarted",
            STI_F_STR("cause", err->msg));
}

/* Store a snapshot if the log has exceeded its limits, or if `force` is set. The byte limit is at
 * least the size of the last snapshot, so that snapshots cost no more than the log they replace. */
static void engine_snapshot(struct localmeta_engine *engine, bool force)
{
    const struct sti_host *host = engine->host;
    struct localmeta_store *store = &engine->store;
    uint64_t bytes_max = (uint64_t)engine->conf.snapshot_log_bytes;
    struct sti_err err;
    bool uncertain;

    if (bytes_max < store->snapshot_len) {
        bytes_max = store->snapshot_len;
    }

    bool grown = store->log.pos > bytes_max || store->log.end_index - store->log.base >=
                                                   (uint64_t)engine->conf.snapshot_log_commands;
    if (!force && (!grown || store->log.pos < engine->snapshot_retry_pos)) {
        return;
    }

    sti_err_clear(&err);
    int rc = localmeta_store_snapshot(store, &uncertain, &err);
    engine->snapshot_retry_pos = 0;

    if (rc == STI_OK) {
        sti_metric_add(engine->metrics.snapshots, 1);
        sti_log(host, STI_LOG_DEBUG, "metadata_snapshot", "stored a snapshot of the cluster state",
                STI_F_UINT("index", store->snapshot_index),
                STI_F_UINT("bytes", store->snapshot_len));
        return;
    }

    sti_metric_add(engine->metrics.snapshot_failures, 1);
    engine->snapshot_retry_pos = store->log.pos + (uint64_t)engine->conf.snapshot_log_bytes / 4;
    sti_log(host, STI_LOG_WARN, "metadata_snapshot_failed",
            "no snapshot of the cluster state could be stored; the command log keeps growing",
            STI_F_STR("code", sti_status_name(rc)), STI_F_STR("cause", err.msg));

    if (uncertain) {
        engine_set_broken(engine, &err);
    }
}

static void report_recovery(struct localmeta_engine *engine)
{
    const struct sti_host *host = engine->host;
    const struct localmeta_recovery *recovery = &engine->store.recovery;
    if (recovery->snapshots_corrupt > 0) {
        sti_metric_add(engine->metrics.snapshots_corrupt, recovery->snapshots_corrupt);
        sti_log(host, STI_LOG_WARN, "metadata_snapshot_damaged",
                "skipped a corrupted snapshot; an older one and its logs gave the same state",
                STI_F_STR("cause", recovery->corruption.msg));
    }

    if (recovery->cut_bytes > 0) {
        sti_metric_add(engine->metrics.tail_bytes, recovery->cut_bytes);
        sti_log(host, STI_LOG_WARN, "metadata_tail_cut",
                "cut off an unfinished write at the end of the command log",
                STI_F_UINT("bytes", recovery->cut_bytes),
                STI_F_UINT("index", engine->store.log.end_index));
    }

    sti_log(host, STI_LOG_INFO, "metadata_open", "restored the cluster state",
            STI_F_UINT("snapshot_index", recovery->snapshot_index),
            STI_F_UINT("commands_replayed", recovery->commands),
            STI_F_UINT("index", engine->store.log.end_index));
}

int localmeta_engine_open(void *self, const struct sti_metadata_fsm *fsm, void *fsm_ctx,
                          struct sti_err *err)
{
    struct localmeta_engine *engine = self;
    const struct sti_host *host = engine->host;

    pthread_mutex_lock(&engine->mu);
    bool was_opened = engine->state != ENGINE_NEW;
    pthread_mutex_unlock(&engine->mu);

    if (was_opened) {
        return sti_err_set(err, STI_E_PRECONDITION, "%s: it is open already", host->instance);
    }

    struct sti_err local;
    sti_err_clear(&local);

    int rc = localmeta_store_open(&engine->store, host->node->data_dir, host->instance,
                                  (uint64_t)engine->conf.log_reserve_bytes, fsm, fsm_ctx, &local);
    if (rc != STI_OK) {
        if (err != NULL) {
            *err = local;
        }
        return rc;
    }

    engine->fsm = fsm;
    engine->fsm_ctx = fsm_ctx;
    report_recovery(engine);
    host->strand_init(host->ctx, &engine->strand);

    if (engine->store.recovery.snapshots_corrupt > 0) {
        engine_snapshot(engine, true);
    }

    report_log(engine);

    pthread_mutex_lock(&engine->mu);
    engine->state = engine->broken ? ENGINE_BROKEN : ENGINE_OPEN;
    engine->scheduled = engine->store.needs_log;
    pthread_mutex_unlock(&engine->mu);

    if (engine->store.needs_log) {
        host->strand_post(host->ctx, &engine->strand, &engine->commit_task); /* creates the log */
    }
    if (fsm->leadership != NULL) {
        fsm->leadership(fsm_ctx, true, LOCAL_TERM);
    }

    return STI_OK;
}

int localmeta_engine_propose(void *self, struct sti_proposal *proposal, struct sti_err *err)
{
    struct localmeta_engine *engine = self;
    const struct sti_host *host = engine->host;
    bool post = false;
    int rc = STI_OK;

    if (proposal->len == 0 || proposal->command == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "an empty cluster command");
    }

    if (proposal->len > STI_METADATA_COMMAND_MAX) {
        return sti_err_set(err, STI_E_MESSAGE_TOO_LARGE,
                           "a cluster command of %" PRIu64 " bytes; the limit is %u", proposal->len,
                           STI_METADATA_COMMAND_MAX);
    }

    pthread_mutex_lock(&engine->mu);
    if (engine->state == ENGINE_BROKEN) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE, "%s accepts no commands until a restart: %.150s",
                         host->instance, engine->cause.msg);
    } else if (engine->state != ENGINE_OPEN) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE, "%s is not open", host->instance);
    } else if (engine->ring_count == (size_t)engine->conf.proposals_max) {
        rc = sti_err_set(err, STI_E_THROTTLED,
                         "%s: too many commands are waiting: %zu (proposals_max = %" PRId64 ")",
                         host->instance, engine->ring_count, engine->conf.proposals_max);
    } else {
        size_t at = (engine->ring_first + engine->ring_count) % (size_t)engine->conf.proposals_max;
        engine->ring[at] = proposal;
        engine->ring_count++;
        post = !engine->scheduled;
        engine->scheduled = true;
    }
    pthread_mutex_unlock(&engine->mu);

    if (post) {
        host->strand_post(host->ctx, &engine->strand, &engine->commit_task);
    }
    if (rc != STI_OK) {
        sti_metric_add(engine->metrics.refused, 1);
    }

    return rc;
}

/* Move the next group of proposals from the ring to engine->group. @return their number */
static size_t group_take(struct localmeta_engine *engine)
{
    STI_ASSERT_ON_STRAND(&engine->strand);
    size_t count = 0, bytes = 0;

    pthread_mutex_lock(&engine->mu);
    while (engine->ring_count > 0 && count < METALOG_GROUP_COUNT_MAX) {
        struct sti_proposal *proposal = engine->ring[engine->ring_first];
        if (count > 0 && bytes + proposal->len > METALOG_GROUP_BYTES_MAX) {
            break;
        }

        bytes += proposal->len;
        engine->group[count] = proposal;
        engine->commands[count] =
            (struct metalog_command){.data = proposal->command, .len = (size_t)proposal->len};
        count++;
        engine->ring_first = (engine->ring_first + 1) % (size_t)engine->conf.proposals_max;
        engine->ring_count--;
    }
    pthread_mutex_unlock(&engine->mu);
    return count;
}

static void group_refuse(struct localmeta_engine *engine, size_t from, size_t count, int status,
                         const struct sti_err *err)
{
    sti_metric_add(engine->metrics.refused, count);
    for (size_t i = from; i < from + count; i++) {
        engine->group[i]->done(engine->group[i], status, err);
    }
}

/* On a full disk, refuse the proposals that do not free space; the reserve is kept for the others.
 * @return the number of proposals that remain at the front of the group */
static size_t group_filter_on_full_disk(struct localmeta_engine *engine, size_t count)
{
    size_t kept = 0;
    struct sti_err err;

    if (!engine->broken) {
        metalog_log_reserve(&engine->store.log);
    }
    if (!engine->store.log.space_low) {
        return count;
    }

    sti_err_set(&err, STI_E_DISK_FULL,
                "%s: the disk is full; the remaining reserve is kept for commands that free space",
                engine->host->instance);

    for (size_t i = 0; i < count; i++) {
        struct sti_proposal *proposal = engine->group[i];
        if ((proposal->flags & STI_PROPOSAL_FREES_SPACE) != 0) {
            engine->group[kept] = proposal;
            engine->commands[kept++] = engine->commands[i];
        } else {
            sti_metric_add(engine->metrics.refused, 1);
            proposal->done(proposal, STI_E_DISK_FULL, &err);
        }
    }

    return kept;
}

/* Apply and complete the durable proposals [from, from + count) of the group, in order. */
static void group_apply(struct localmeta_engine *engine, size_t from, size_t count,
                        uint64_t first_index)
{
    STI_ASSERT(first_index + count - 1 == engine->store.log.end_index);

    for (size_t i = 0; i < count; i++) {
        struct sti_proposal *proposal = engine->group[from + i];
        struct sti_err err;
        int verdict = STI_OK;

        sti_err_clear(&err);
        proposal->index = first_index + i;

        /* After a fatal error, apply does not return: see struct sti_metadata_fsm. */
        (void)engine->fsm->apply(engine->fsm_ctx, proposal->index, proposal->command,
                                 (size_t)proposal->len, &verdict, &err);
        proposal->done(proposal, verdict, &err);
    }
    sti_metric_add(engine->metrics.commands, count);
}

/* Make a part of the group durable. @return STI_OK, or the status for its proposals */
static int group_append(struct localmeta_engine *engine, size_t from, size_t count,
                        struct sti_err *err)
{
    bool uncertain = false;

    sti_err_clear(err);
    if (engine->broken) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "%s accepts no commands until a restart",
                           engine->host->instance);
    }

    uint64_t start_us = sti_now_us(engine->host);
    int rc =
        metalog_log_append(&engine->store.log, engine->commands + from, count, &uncertain, err);
    if (rc == STI_OK) {
        sti_histogram_record(engine->metrics.commit_us, sti_now_us(engine->host) - start_us);
        sti_metric_add(engine->metrics.syncs, 1);
        return STI_OK;
    }

    if (uncertain) {
        engine_set_broken(engine, err);
        return sti_err_wrap(err, STI_E_IO, "the outcome of the command is unknown");
    }
    return rc;
}

/* Commit the proposals [from, from + count) of the group, and complete them. With `may_split`, a
 * full disk leaves them uncompleted, so that the caller can retry them singly. */
static int group_commit(struct localmeta_engine *engine, size_t from, size_t count, bool may_split)
{
    STI_ASSERT_ON_STRAND(&engine->strand);
    struct sti_err err;
    uint64_t first_index = engine->store.log.end_index + 1;

    int rc = group_append(engine, from, count, &err);
    if (rc == STI_OK) {
        STI_CRASH_POINT("metadata.commit.before_apply");
        group_apply(engine, from, count, first_index);
        STI_CRASH_POINT("metadata.commit.after_apply");
    } else if (rc != STI_E_DISK_FULL || !may_split) {
        err.code = rc;
        err.traits = sti_status_traits(rc);
        group_refuse(engine, from, count, rc, &err);
    }

    return rc;
}

/* Create the first log if the folder has none. @return STI_OK, or the status for the proposals */
static int ensure_log(struct localmeta_engine *engine, struct sti_err *err)
{
    STI_ASSERT_ON_STRAND(&engine->strand);
    bool uncertain;

    if (engine->broken || !engine->store.needs_log) {
        return STI_OK;
    }

    int rc = localmeta_store_create_log(&engine->store, &uncertain, err);
    if (rc != STI_OK) {
        sti_log(engine->host, STI_LOG_WARN, "metadata_log_not_begun",
                "the first command log could not be created; the next cluster command tries again",
                STI_F_STR("code", sti_status_name(rc)), STI_F_STR("cause", err->msg));
    }

    if (uncertain) {
        engine_set_broken(engine, err);
    }
    if (rc == STI_OK) {
        sti_log(engine->host, STI_LOG_DEBUG, "metadata_log_begun", "created the first command log");
    }

    return rc;
}

static void commit_run(struct sti_task *task)
{
    struct localmeta_engine *engine = STI_CONTAINER_OF(task, struct localmeta_engine, commit_task);
    const struct sti_host *host = engine->host;
    struct sti_err err;

    sti_err_clear(&err);
    size_t count = group_take(engine);
    int rc = ensure_log(engine, &err);
    if (rc != STI_OK) {
        group_refuse(engine, 0, count, rc, &err);
        count = 0;
    } else {
        count = group_filter_on_full_disk(engine, count);
    }

    if (count > 0 && group_commit(engine, 0, count, count > 1) == STI_E_DISK_FULL && count > 1) {
        /* The group does not fit on the disk, but single commands may. */
        for (size_t i = 0; i < count; i++) {
            (void)group_commit(engine, i, 1, false);
        }
    }

    if (!engine->broken) {
        engine_snapshot(engine, false);
        report_log(engine);
    }

    pthread_mutex_lock(&engine->mu);
    STI_ASSERT(engine->scheduled);
    bool more = engine->ring_count > 0;
    engine->scheduled = more;

    if (!more) {
        pthread_cond_broadcast(&engine->idle);
    }
    pthread_mutex_unlock(&engine->mu);

    if (more) {
        host->strand_post(host->ctx, &engine->strand, &engine->commit_task);
    }
}

bool localmeta_engine_is_leader(void *self, uint64_t *term, int32_t *leader_id)
{
    struct localmeta_engine *engine = self;

    pthread_mutex_lock(&engine->mu);
    bool open = engine->state == ENGINE_OPEN || engine->state == ENGINE_BROKEN;
    pthread_mutex_unlock(&engine->mu);

    if (term != NULL) {
        *term = open ? LOCAL_TERM : 0;
    }
    if (leader_id != NULL) {
        *leader_id = open ? engine->host->node->node_id : -1;
    }
    return open;
}

/* Notes need no lock: they have their own files, which the strand never touches. */
int localmeta_engine_note_put(void *self, const char *name, const void *data, size_t len,
                              struct sti_err *err)
{
    struct localmeta_engine *engine = self;

    /* After a full disk, the next command may be far off. */
    (void)disk_reserve_resize(engine->store.dir_fd, (uint64_t)engine->conf.log_reserve_bytes);
    return metalog_note_write(engine->store.dir_fd, engine->store.path, name, data, len, err);
}

int localmeta_engine_note_get(void *self, const char *name, void **data, size_t *len,
                              struct sti_err *err)
{
    struct localmeta_engine *engine = self;
    return metalog_note_read(engine->store.dir_fd, engine->store.path, name, data, len, err);
}

static void strand_end_run(struct sti_task *task)
{
    struct localmeta_engine *engine =
        STI_CONTAINER_OF(task, struct localmeta_engine, strand_end_task);

    engine->host->strand_fini(engine->host->ctx, &engine->strand);

    pthread_mutex_lock(&engine->mu);
    engine->strand_ended = true;
    pthread_cond_broadcast(&engine->idle);
    pthread_mutex_unlock(&engine->mu);
}

void localmeta_engine_close(void *self)
{
    struct localmeta_engine *engine = self;
    const struct sti_host *host = engine->host;

    pthread_mutex_lock(&engine->mu);
    bool was_open = engine->state == ENGINE_OPEN || engine->state == ENGINE_BROKEN;
    if (was_open) {
        engine->state = ENGINE_CLOSING;
        while (engine->scheduled) {
            pthread_cond_wait(&engine->idle, &engine->mu);
        }
    }
    pthread_mutex_unlock(&engine->mu);

    if (!was_open) {
        return;
    }

    host->strand_post(host->ctx, &engine->strand, &engine->strand_end_task);

    pthread_mutex_lock(&engine->mu);
    while (!engine->strand_ended) {
        pthread_cond_wait(&engine->idle, &engine->mu);
    }

    STI_ASSERT(engine->ring_count == 0);
    engine->state = ENGINE_CLOSED;
    pthread_mutex_unlock(&engine->mu);
    localmeta_store_close(&engine->store);
}
