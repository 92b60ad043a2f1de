/* tiering.c -- the lifecycle of this folder, and the periodic task that starts its jobs.
 *
 * The periodic task owns the list of the tiered partitions of this node. It looks at each of them
 * up to four times a second, which needs no request to the store, and starts the job that is due. A
 * partition has at most one publish and one garbage collection at a time. A partition that has
 * started a job moves to the end of the list, so all get their turns.
 *
 * The controller also removes the objects of deleted topics. It forgets a topic when it has found
 * its folder empty twice, because a put of an old leader may arrive late.
 */
#include <stdcountof.h>
#include <stdlib.h>

#include "broker/tiering/internal.h"
#include "lib/base/xalloc.h"
#include "streamit/fault.h"

enum {
    ACTIVE_TICK_US = 250000,
    DOWNLOADS_MAX = 16, /* the most jobs at a time that upload nothing */
    GC_JOBS_MAX = 4,
    LATE_MS = 1800000, /* an upload that is overdue by this much counts as failing */
    RETRY_US = 250000,
    RETRY_DOUBLINGS = 6,
    REFUSALS_MAX = 4,        /* a leader that refuses its remote snapshot this often has failed */
    TIGHT_TRIM_US = 5000000, /* between two trims of an idle partition on a low disk */
    DELAYS_PER_HOUR = 6,     /* as multiples of the default remote_delete_delay_ms */
    DELAYS_PER_DAY = 144
};

/* A tiered partition of this node. */
struct tier_log {
    struct list_node node;
    struct broker_partition *part; /* holds a reference */
    struct tier_publish *publish;
    struct tier_gc *gc;
    uint32_t failures;
    uint64_t retry_us, trim_us;
    bool tight;
    struct sti_err *failure; /* of the last publish, or NULL */
    struct tier_term {       /* valid for one generation and leader epoch */
        uint32_t generation;
        int32_t leader_epoch;
        uint16_t attempt;    /* see struct tier_publish */
        uint64_t attempted;  /* the version from which the last publish has started */
        bool checked;        /* see struct tier_publish */
        bool has_looked;     /* it has checked the age of the records of earlier epochs */
        int64_t quiet_high;  /* no segment was closed when the high watermark was this */
        uint64_t waiting_us; /* since when the oldest record has waited for its upload; 0: none */
        int64_t mark;        /* the records from this offset on are newer than mark_us; 0: none */
        uint64_t mark_us;
        struct catalog_remote collected; /* of the next garbage collection, or else of the last */
        uint64_t gc_us; /* when that garbage collection is due; 0: it is not planned */
        bool is_daily;  /* nothing was committed since the last garbage collection */
    } term;
};

/* A deleted log. */
struct emptied {
    struct list_node node;
    uint64_t due_us;
    bool was_empty;
    char folder[CATALOG_FOLDER_SIZE];
};

/* One run of the periodic task. */
struct round {
    struct broker_tiering *tiering;
    uint64_t now_us, delay_us;
    int64_t now_ms; /* -1 if the clock is not trusted */
    int store;      /* the result of tier_store_check */
    struct sti_err store_err;
    struct list started; /* the logs that have started a publish */
    bool active;         /* something may be due soon */
    uint64_t bytes, lag_us;
    uint32_t failing;
    const struct sti_err *failure; /* of one of those, or NULL */
    struct sti_err late;           /* names one whose uploads are late */
};

/* ---- publishing ------------------------------------------------------------------------------ */

static uint32_t waits_of(const struct broker_remote_view *view)
{
    int64_t uploaded_end = view->outdated ? 0 : view->committed.end;
    uint32_t waits = 0;

    if (view->wait_offsets[BROKER_WAIT_UPLOAD] > uploaded_end) {
        waits |= 1u << BROKER_WAIT_UPLOAD;
    }
    if (view->wait_offsets[BROKER_WAIT_DELETE] > view->committed.start) {
        waits |= 1u << BROKER_WAIT_DELETE;
    }
    return waits;
}

static void publish_collect(struct round *round, struct tier_log *log)
{
    const struct tier_publish *publish = log->publish;
    int status = publish->io.status;

    /* A change of leader or a shutdown is no failure. A refusal is one only if it repeats. */
    bool is_error = status != STI_OK && status != STI_E_STALE_EPOCH && status != STI_E_CANCELLED;
    if (status == STI_E_WOULD_BLOCK) {
        is_error = publish->view.leads && log->failures >= REFUSALS_MAX;
    }

    if (publish->view.leader_epoch == log->term.leader_epoch &&
        publish->view.generation == log->term.generation) {
        log->term.checked = publish->checked;
        log->term.quiet_high = -1;
        if (publish->adopted) {
            log->term.gc_us = 0;
        }
    }

    if ((publish->checked && !publish->adopted) || status == STI_E_PRECONDITION) {
        broker_remote_absent(log->part, publish->view.generation);
    }

    if (status == STI_OK) {
        log->failures = 0;
        log->retry_us = 0;
    } else {
        log->failures = MIN(log->failures + 1, RETRY_DOUBLINGS);
        log->retry_us = round->now_us + ((uint64_t)RETRY_US << log->failures);
    }

    free(log->failure);
    log->failure = NULL;
    if (is_error) {
        log->failure = xmalloc(sizeof *log->failure);

        /* For a client, TIMED_OUT would mean that its upload goes on. */
        bool is_final = status == STI_E_DATA_LOSS || status == STI_E_PRECONDITION;
        sti_err_set(log->failure, is_final ? status : STI_E_UNAVAILABLE, "%s", publish->io.err.msg);
        broker_waits_fail(log->part, waits_of(&publish->view), log->failure,
                          round->now_us + TIER_SECOND_US);
        sti_log(round->tiering->broker->host, STI_LOG_ERROR, "remote_change_failed",
                log->failure->msg, STI_F_STR("topic", log->part->topic),
                STI_F_INT("partition", log->part->index),
                STI_F_STR("code", sti_status_name(status)));
    }

    free(log->publish);
    log->publish = NULL;
}

/* The offset at which the next upload begins. */
static int64_t uploaded_end(const struct broker_remote_view *view)
{
    return view->committed.version > 0 ? view->committed.end : view->local_start;
}

/* The age of the oldest record that is not uploaded, by its timestamp; 0 if that is not known. */
static uint64_t oldest_age_us(const struct round *round, struct broker_partition *part,
                              int64_t offset)
{
    if (broker_disk_check_usable(broker_partition_disk(part), NULL) != STI_OK) {
        return 0;
    }

    struct sti_batch_header header = {.max_timestamp = -1};
    struct broker_log *log = broker_log_get(part);
    if (log != NULL) {
        (void)broker_read_header(log, offset, &header, NULL);
        broker_log_put(log);
    }
    bool known =
        header.max_timestamp >= STI_TIMESTAMP_MS_MIN && header.max_timestamp < round->now_ms;
    return known ? (uint64_t)(round->now_ms - header.max_timestamp) * 1000u : 0;
}

/* Follow the time for which the oldest record of a leader has waited for its upload. */
static void waiting_update(const struct round *round, struct tier_log *log,
                           const struct broker_remote_view *view)
{
    struct tier_term *term = &log->term;
    if (term->mark > 0 && uploaded_end(view) >= term->mark) {
        term->waiting_us = term->mark_us;
        term->mark = 0;
    }

    if (view->high_watermark <= uploaded_end(view) || view->stopped) {
        term->waiting_us = 0;
    } else if (term->waiting_us == 0) {
        /* Records from before this epoch have waited already. The subtraction may wrap. */
        bool is_older = !term->has_looked && round->now_ms >= 0;
        term->waiting_us =
            round->now_us - (is_older ? oldest_age_us(round, log->part, uploaded_end(view)) : 0);
    }

    term->has_looked = term->has_looked || term->waiting_us != 0 ||
                       view->high_watermark >= broker_log_end(log->part);
}

/* Decide what a leader uploads now. @return the limit of the upload, or -1 if none is due */
static int64_t upload_plan(struct round *round, struct tier_log *log,
                           const struct broker_remote_view *view, bool *all)
{
    struct tier_term *term = &log->term;
    int64_t from = uploaded_end(view);

    *all = view->wait_offsets[BROKER_WAIT_UPLOAD] > from ||
           (term->waiting_us != 0 &&
            (round->now_us - term->waiting_us) / 1000 >= (uint64_t)view->upload_ms);
    if (term->waiting_us == 0 ||
        (!*all && view->high_watermark == term->quiet_high && !log->tight)) {
        return -1;
    }

    round->active = true;
    int64_t stable = broker_uploadable_end(log->part);
    bool due = stable > from && (*all || tier_segment_is_closed(log->part, from, stable));
    term->quiet_high = !due && stable == view->high_watermark ? stable : -1;
    return due ? stable : -1;
}

/* True if a leader needs the store although it has nothing to upload. */
static bool manifest_is_due(const struct round *round, const struct tier_log *log,
                            const struct broker_remote_view *view)
{
    /* An old cluster state may lack the remote log that has the first records. */
    bool looks = view->manifest_missing || broker_start_is_unknown(log->part) ||
                 (view->committed.version == 0 && view->local_start > 0 && !log->term.checked);
    return looks || view->outdated || (waits_of(view) & 1u << BROKER_WAIT_DELETE) != 0 ||
           tier_is_expired(log->part->broker, view, &view->committed, round->now_ms) ||
           tier_has_future_age(log->part->broker, view, round->now_ms);
}

/* Start a job, unless too many run. `upload_end` and `all` are the results of upload_plan. */
static void publish_try(struct round *round, struct tier_log *log,
                        const struct broker_remote_view *view, int64_t upload_end, bool all)
{
    struct broker_tiering *tiering = round->tiering;
    _Atomic uint32_t *slot = upload_end >= 0 ? &tiering->uploads : &tiering->downloads;
    if (atomic_load(slot) >= (upload_end >= 0 ? tiering->conf->uploads_max : DOWNLOADS_MAX)) {
        return;
    }

    if (log->term.attempted == view->committed.version) {
        log->term.attempt = (uint16_t)MIN(log->term.attempt + 1, UINT16_MAX);
    } else {
        log->term.attempt = 0;
    }
    log->term.attempted = view->committed.version;

    /* A deletion comes alone: it may be the way around what makes the upload fail. */
    log->publish = xmalloc(sizeof *log->publish);
    *log->publish = (struct tier_publish){
        .io.tiering = tiering,
        .part = log->part,
        .view = *view,
        .checked = log->term.checked,
        .attempt = log->term.attempt,
        .upload_end = (waits_of(view) & 1u << BROKER_WAIT_DELETE) != 0 ? -1 : upload_end,
        .uploads_all = all,
        .now_ms = round->now_ms,
        .slot = slot};
    log->publish->view.leads = view->leads && view->online;

    if (upload_end >= 0 && log->term.mark == 0) {
        log->term.mark = upload_end;
        log->term.mark_us = round->now_us;
    }

    list_remove(&log->node);
    list_push_back(&round->started, &log->node);
    tier_publish_start(log->publish);
}

static void publish_consider(struct round *round, struct tier_log *log,
                             const struct broker_remote_view *view)
{
    bool leads = view->leads && view->online, all = false;
    uint32_t waits = leads ? waits_of(view) : 0;

    int64_t upload_end = leads && !view->wants_snapshot ? upload_plan(round, log, view, &all) : -1;
    if (upload_end < 0 && !view->wants_snapshot && !(leads && manifest_is_due(round, log, view))) {
        free(log->failure); /* whatever has failed is no longer needed */
        log->failure = NULL;
        return;
    }

    round->active = true;
    if (round->store != STI_OK && round->store != STI_E_WOULD_BLOCK) {
        round->failing++;
        round->failure = &round->store_err;
        if (waits != 0) {
            tier_store_probe_now(round->tiering); /* the client's retry must not get an old error */
            broker_waits_fail(log->part, waits, &round->store_err, round->now_us + TIER_SECOND_US);
        }
    }

    /* A failure drops the waits, so one that is there now is new, and gets an attempt at once. */
    bool pauses = round->now_us < log->retry_us && (waits == 0 || log->failure == NULL);
    if (round->store == STI_OK && !pauses) {
        publish_try(round, log, view, upload_end, all);
    }
}

/* ---- garbage collections --------------------------------------------------------------------- */

static void gc_log(const struct tier_gc *gc)
{
    const struct tier_io *io = &gc->listing.io;
    bool failed =
        io->status != STI_OK && io->status != STI_E_DATA_LOSS && io->status != STI_E_CANCELLED;

    if (gc->kept > 0) {
        sti_log(io->tiering->broker->host, STI_LOG_INFO, "remote_objects_kept",
                "objects that are not in the log stay in the store: they were set aside, or a "
                "restored topic reads them",
                STI_F_STR("folder", gc->folder), STI_F_INT("partition", gc->part->index),
                STI_F_UINT("objects", gc->kept));
    }

    if (failed) {
        sti_log(io->tiering->broker->host, STI_LOG_WARN, "remote_sweep_failed", io->err.msg,
                STI_F_STR("folder", gc->folder), STI_F_UINT("objects", gc->count));
    } else if (io->status == STI_OK && gc->count > 0) {
        /* For a live partition, this is routine. */
        sti_log(io->tiering->broker->host, gc->part == NULL ? STI_LOG_INFO : STI_LOG_DEBUG,
                "remote_objects_removed", "removed objects that are no longer needed",
                STI_F_STR("folder", gc->folder), STI_F_UINT("objects", gc->count));
    }
}

static void gc_take_result(struct round *round, struct tier_log *log)
{
    struct tier_term *term = &log->term;
    const struct tier_gc *gc = log->gc;
    int status = gc->listing.io.status;

    if (gc->view.committed.nonce == term->collected.nonce && term->gc_us != 0) {
        term->is_daily = status == STI_E_DATA_LOSS || (status == STI_OK && !gc->has_more);

        /* A successful run that has left garbage continues at once. */
        term->gc_us = round->now_us;
        if (term->is_daily) {
            term->gc_us += round->delay_us * DELAYS_PER_DAY;
        } else if (status != STI_OK) {
            term->gc_us += round->delay_us;
        }
    }

    gc_log(gc);
    free(log->gc);
    log->gc = NULL;
    round->tiering->gc_jobs--;
}

static void gc_consider(struct round *round, struct tier_log *log,
                        const struct broker_remote_view *view)
{
    struct broker_tiering *tiering = round->tiering;
    const struct sti_host *host = tiering->broker->host;
    struct tier_term *term = &log->term;
    uint64_t day_us = round->delay_us * DELAYS_PER_DAY;

    if (term->gc_us == 0 || (term->is_daily && term->collected.nonce != view->committed.nonce)) {
        /* A new leader of an idle partition waits for a random part of a day. */
        uint64_t extra_us = 0;

        term->is_daily =
            term->gc_us == 0 && round->now_ms - view->committed.time_ms > (int64_t)(day_us / 1000);
        if (term->is_daily) {
            host->random(host->ctx, &extra_us, sizeof extra_us);
        }

        term->collected = view->committed;
        term->gc_us = round->now_us + round->delay_us + extra_us % day_us;
    }

    if (round->now_us < term->gc_us || round->store != STI_OK || tiering->gc_jobs >= GC_JOBS_MAX ||
        log->failure != NULL) {
        return;
    }

    log->gc = xcalloc(1, sizeof *log->gc);
    log->gc->listing.io.tiering = tiering;
    log->gc->part = log->part;
    log->gc->view = *view;
    log->gc->view.committed = term->collected;
    tiering->gc_jobs++;
    tier_gc_start(log->gc);
}

/* ---- deleted logs ---------------------------------------------------------------------------- */

static struct emptied *emptied_get(struct broker_tiering *tiering, const char *folder)
{
    LIST_FOR_EACH (emptied, &tiering->emptied, struct emptied, node) {
        if (strcmp(emptied->folder, folder) == 0) {
            return emptied;
        }
    }

    struct emptied *emptied = xcalloc(1, sizeof *emptied);
    (void)snprintf(emptied->folder, sizeof emptied->folder, "%s", folder);
    list_push_back(&tiering->emptied, &emptied->node);
    return emptied;
}

static void emptied_clear(struct broker_tiering *tiering)
{
    LIST_FOR_EACH_SAFE (emptied, &tiering->emptied, struct emptied, node) {
        list_remove(&emptied->node);
        free(emptied);
    }
}

static void removal_collect(struct round *round)
{
    struct broker_tiering *tiering = round->tiering;
    struct tier_gc *gc = tiering->removal;
    struct emptied *emptied = emptied_get(tiering, gc->folder);
    bool ok = gc->listing.io.status == STI_OK;

    emptied->was_empty = ok && gc->count == 0;
    emptied->due_us = round->now_us;
    if (emptied->was_empty) {
        /* Look once more much later, because a put of an old leader may still arrive. */
        emptied->due_us += round->delay_us * DELAYS_PER_HOUR;
    } else if (!ok) {
        emptied->due_us += MIN(round->delay_us, 10u * TIER_SECOND_US);
    }

    list_remove(&emptied->node);
    if (emptied->was_empty && gc->forgets) {
        free(emptied);
    } else {
        list_push_back(&tiering->emptied, &emptied->node);
    }

    gc_log(gc);
    free(gc);
    tiering->removal = NULL;
}

/* Start to remove the next deleted log that is due. */
static void removal_consider(struct round *round, const struct catalog_image *image)
{
    const struct catalog_entries *removals = image->removals;
    struct broker_tiering *tiering = round->tiering;
    if (tiering->removals_seen != removals->version) {
        tiering->removals_seen = removals->version;
        for (uint32_t i = 0; i < removals->count; i++) {
            (void)emptied_get(tiering, removals->entries[i]);
        }
    }

    LIST_FOR_EACH (emptied, &tiering->emptied, struct emptied, node) {
        if (emptied->due_us <= round->now_us && catalog_is_in_use(image, emptied->folder)) {
            emptied->due_us = round->now_us + round->delay_us;
        } else if (emptied->due_us <= round->now_us) {
            tiering->removal = xcalloc(1, sizeof *tiering->removal);
            tiering->removal->listing.io.tiering = tiering;
            tiering->removal->forgets = emptied->was_empty;
            memcpy(tiering->removal->folder, emptied->folder, sizeof emptied->folder);
            tier_gc_start(tiering->removal);
            return;
        }
    }
}

/* ---- the periodic task ----------------------------------------------------------------------- */

static void log_free(struct broker_tiering *tiering, struct tier_log *log)
{
    list_remove(&log->node);
    broker_partition_unref(log->part);
    free(log->publish);
    free(log->gc);
    free(log->failure);
    free(log);
    atomic_fetch_sub(&tiering->log_count, 1);
}

/* Run local retention more often than retention_check_interval_ms if the topic or the disk need
 * it. */
static void trim_consider(const struct round *round, struct tier_log *log,
                          const struct broker_remote_view *view)
{
    bool tight = broker_disk_is_tight(broker_partition_disk(log->part));
    uint64_t every_us = UINT64_MAX;
    if (tight) {
        every_us = TIGHT_TRIM_US;
    } else if (view->local_ms >= 0) {
        every_us = (uint64_t)MIN(view->local_ms / 4, INT32_MAX) * 1000u;
    }

    bool has_records = view->local_start < (tight ? view->high_watermark : view->committed.end);
    if (tight != log->tight ||
        (has_records && round->now_us - log->trim_us >= MAX(every_us, TIER_SECOND_US))) {
        log->trim_us = round->now_us;
        broker_retention_post(log->part);
    }
    log->tight = tight;
}

/* Say what an upload waits for, if it is late without an error. */
static void explain_late(struct broker_partition *part, int64_t uploaded, struct sti_err *err)
{
    struct broker_open_transaction open = broker_oldest_transaction(part);

    if (open.age_ms > 0 && open.offset <= uploaded) {
        sti_err_set(err, STI_E_TIMED_OUT,
                    "%.60s-%d waits for the open transaction at offset %lld; `streamit "
                    "transaction list` names it",
                    part->topic, part->index, (long long)open.offset);
    } else {
        sti_err_set(err, STI_E_TIMED_OUT, "%.60s-%d is late: the store is too slow", part->topic,
                    part->index);
    }
}

static void log_visit(struct round *round, struct tier_log *log)
{
    struct broker_remote_view view;
    if (log->publish != NULL && atomic_load(&log->publish->ended)) {
        publish_collect(round, log);
    }
    if (log->gc != NULL && atomic_load(&log->gc->ended)) {
        gc_take_result(round, log);
    }

    /* A partition that is no longer tiered is forgotten only after its jobs have ended. */
    bool idle = log->publish == NULL && log->gc == NULL;
    if (!broker_remote_view(log->part, idle, &view)) {
        if (idle) {
            tier_cache_drop(&round->tiering->cache, log->part);
            log_free(round->tiering, log);
        }
        return;
    }

    if (view.generation != log->term.generation || view.leader_epoch != log->term.leader_epoch) {
        log->term =
            (struct tier_term){.generation = view.generation, .leader_epoch = view.leader_epoch};
        log->retry_us = 0;
    }

    trim_consider(round, log, &view);
    bool leads = view.leads && view.online;
    if (leads) {
        waiting_update(round, log, &view);
        round->bytes += view.committed.bytes;
    }

    uint64_t lag_us = leads && log->term.waiting_us != 0 ? round->now_us - log->term.waiting_us : 0;
    round->lag_us = MAX(round->lag_us, lag_us);
    uint32_t failing = round->failing;

    if (log->publish == NULL) {
        publish_consider(round, log, &view);
    }

    /* Count the partition only once: publish_consider may have done so. */
    if (log->failure != NULL && round->failing == failing) {
        round->failing++;
        round->failure = log->failure;
    } else if (round->failing == failing && lag_us / 1000 > (uint64_t)view.upload_ms + LATE_MS) {
        round->failing++;
        explain_late(log->part, uploaded_end(&view), &round->late);
    }

    if (leads && log->gc == NULL && view.committed.version > 0 && !view.wants_snapshot) {
        gc_consider(round, log, &view);
    }
}

static void round_report(const struct round *round)
{
    struct broker_tiering *tiering = round->tiering;
    const struct sti_host *host = tiering->broker->host;
    char detail[400];

    sti_metric_set(tiering->metrics.bytes, round->bytes);
    sti_metric_set(tiering->metrics.upload_lag, round->lag_us / TIER_SECOND_US);
    sti_metric_set(tiering->metrics.failing, round->failing);

    if (round->failing > 0 || tiering->upload_reported) {
        (void)snprintf(detail, sizeof detail,
                       "%u partition%s cannot upload; a record waits for %llu s: %s",
                       round->failing, round->failing == 1 ? "" : "s",
                       (unsigned long long)(round->lag_us / TIER_SECOND_US),
                       round->failure == NULL ? round->late.msg : round->failure->msg);
        host->health(host->ctx, "remote_upload",
                     round->failing > 0 ? STI_HEALTH_DEGRADED : STI_HEALTH_OK, detail);
        tiering->upload_reported = round->failing > 0;
    }
}

/* Run the controller's part of a round. Returns true if there are deleted logs. */
static bool removals_visit(struct round *round, const struct catalog_image *image,
                           bool is_controller)
{
    struct broker_tiering *tiering = round->tiering;
    uint32_t count = image->removals == NULL ? 0 : image->removals->count;

    if (tiering->removal != NULL && atomic_load(&tiering->removal->ended)) {
        removal_collect(round);
    }

    if (!is_controller || count == 0) {
        emptied_clear(tiering);
        tiering->removals_seen = 0;
    } else if (tiering->removal == NULL && round->store == STI_OK) {
        removal_consider(round, image);
    }

    sti_metric_set(tiering->metrics.removals, count);
    return count > 0 || tiering->removal != NULL;
}

static uint64_t tick(void *ctx)
{
    struct broker_tiering *tiering = ctx;
    struct broker *broker = tiering->broker;
    struct round round = {.tiering = tiering,
                          .now_us = sti_now_us(broker->host),
                          .delay_us = (uint64_t)tiering->conf->delete_delay_ms * 1000u};
    uint64_t term;
    int32_t controller;

    pthread_mutex_lock(&tiering->mu);
    list_move_all(&tiering->logs, &tiering->arrivals);
    pthread_mutex_unlock(&tiering->mu);

    const struct catalog_image *image = catalog_get(broker->catalog);
    bool is_controller =
        sti_metadata_of(&broker->metadata)->is_leader(broker->metadata.self, &term, &controller);

    bool removes = is_controller && image->removals != NULL && image->removals->count > 0;
    bool needed = !list_is_empty(&tiering->logs) || removes;
    if (needed || tier_store_get(tiering, NULL).vtable != NULL) {
        round.store = tier_store_check(tiering, needed, &round.store_err);
    } else {
        broker->host->health(broker->host->ctx, "object_store", STI_HEALTH_OK, "");
    }

    if (!needed || !broker_clock_read(broker, &round.now_ms)) {
        round.now_ms = -1;
    }

    LIST_FOR_EACH_SAFE (log, &tiering->logs, struct tier_log, node) {
        log_visit(&round, log);
    }

    /* Partitions that have started a job go last in the next round. */
    list_move_all(&tiering->logs, &round.started);
    if (removals_visit(&round, image, is_controller)) {
        needed = true;
    }
    catalog_unref(image);
    round_report(&round);

    bool has_alarm = tier_alarms_expire(tiering, round.now_us);
    if (round.active || round.store == STI_E_WOULD_BLOCK) {
        return round.now_us + ACTIVE_TICK_US;
    }
    if (needed || round.store != STI_OK || has_alarm) {
        return round.now_us + TIER_SECOND_US;
    }
    return BROKER_NEVER;
}

/* ---- lifecycle ------------------------------------------------------------------------------- */

void broker_tiering_changed(struct broker_partition *part, bool attach)
{
    struct broker_tiering *tiering = part->broker->tiering;

    if (attach) {
        struct tier_log *log = xcalloc(1, sizeof *log);
        broker_partition_ref(part);
        log->part = part;
        atomic_fetch_add(&tiering->log_count, 1);

        pthread_mutex_lock(&tiering->mu);
        list_push_back(&tiering->arrivals, &log->node);
        pthread_mutex_unlock(&tiering->mu);
    }

    tier_wake(tiering);
}

void broker_tiering_on_removals(struct broker *broker)
{
    tier_wake(broker->tiering);
}

void broker_tiering_init(struct broker *broker, const void *options)
{
    const struct broker_tiering_conf *conf = options;
    struct broker_tiering *tiering = xcalloc(1, sizeof *tiering);
    broker->tiering = tiering;

    tiering->broker = broker;
    tiering->conf = conf;
    uint64_t cache_bytes = pool_total(broker->host, POOL_REMOTE_CACHE, conf->cache_bytes);
    tiering->cache_bytes_max = MAX(cache_bytes, UINT64_C(1) << 20);
    tiering->page_objects = STI_FAULT("tiering.small_pages") != 0 ? 2 : TIER_PAGE_OBJECTS;
    tiering->store.probe.tiering = tiering;
    pthread_mutex_init(&tiering->mu, NULL);
    pthread_mutex_init(&tiering->store.mu, NULL);
    pthread_mutex_init(&tiering->cache.mu, NULL);
    broker_periodic_task_init(&tiering->periodic_task, broker->host, tick, tiering);
    broker_periodic_task_init(&tiering->cache.periodic_task, broker->host, tier_cache_tick,
                              tiering);
    broker_proposals_init(&tiering->commits, broker, &tier_commit_proposals);
    tiering->work = xcheck(sti_work_new());
}

void broker_tiering_fini(struct broker *broker)
{
    struct broker_tiering *tiering = broker->tiering;
    if (tiering == NULL) {
        return;
    }

    list_move_all(&tiering->logs, &tiering->arrivals);
    LIST_FOR_EACH_SAFE (log, &tiering->logs, struct tier_log, node) {
        log_free(tiering, log);
    }

    emptied_clear(tiering);
    free(tiering->removal);
    broker_proposals_fini(&tiering->commits);
    broker_periodic_task_fini(&tiering->cache.periodic_task);
    broker_periodic_task_fini(&tiering->periodic_task);
    pthread_mutex_destroy(&tiering->cache.mu);
    pthread_mutex_destroy(&tiering->store.mu);
    pthread_mutex_destroy(&tiering->mu);
    sti_work_free(tiering->work);
    free(tiering);
}

static void metrics_register(struct broker_tiering *tiering)
{
    static const char *const operations[] = {"operation=\"put\"", "operation=\"get\"",
                                             "operation=\"list\"", "operation=\"remove\""};
    struct tier_metrics *m = &tiering->metrics;
    const struct {
        tier_metric *metric;
        const char *name, *help;
    } metrics[] = {
        {&m->failures, "streamit_remote_request_failures_total",
         "Requests to the object store that failed or timed out."},
        {&m->uploaded, "streamit_remote_uploaded_bytes_total",
         "Bytes of records uploaded to the object store."},
        {&m->downloaded, "streamit_remote_downloaded_bytes_total",
         "Bytes received from the object store."},
        {&m->served, "streamit_remote_read_bytes_total",
         "Bytes of remote records read for clients."},
        {&m->corruption, "streamit_remote_damage_total",
         "Times that an object was found missing or corrupted."},
        {&m->cache_bytes, "streamit_remote_cache_bytes", "Memory of the cache for remote reads."},
        {&m->bytes, "streamit_remote_bytes",
         "Bytes in the object store of the partitions that this node leads."},
        {&m->upload_lag, "streamit_remote_upload_lag_seconds",
         "How long the oldest record that is not uploaded has waited on this leader."},
        {&m->failing, "streamit_remote_partitions_failing",
         "Tiered partitions whose last use of the object store has failed, or whose upload is over "
         "30 minutes late."},
        {&m->removals, "streamit_remote_topics_deleting",
         "Deleted topics that may still have objects in the store."},
        {&m->store_up, "streamit_remote_store_up",
         "1 if the last probe of the object store has succeeded, else 0."}};

    for (size_t i = 0; i < countof(metrics); i++) {
        int type =
            strstr(metrics[i].name, "_total") != NULL ? STI_METRIC_COUNTER : STI_METRIC_GAUGE;
        *metrics[i].metric =
            broker_metric(tiering->broker, type, metrics[i].name, NULL, metrics[i].help);
    }

    for (size_t i = 0; i < countof(operations); i++) {
        m->requests[i] =
            broker_metric(tiering->broker, STI_METRIC_COUNTER, "streamit_remote_requests_total",
                          operations[i], "Requests to the object store.");
    }
}

int broker_tiering_bind(struct broker *broker, const char *name, struct sti_err *err)
{
    const struct sti_host *host = broker->host;
    struct broker_tiering *tiering = broker->tiering;
    struct sti_binding objects;
    struct sti_err cause;

    int rc = host->bind(host->ctx, STI_OBJECTS_ID, name, STI_OBJECTS_MAJOR, 0, &objects, &cause);
    if (rc == STI_OK) {
        metrics_register(tiering);
    } else if (rc == STI_E_NOT_FOUND && name == NULL) {
        objects = (struct sti_binding){.vtable = NULL};
    } else {
        return sti_err_set(err, rc, "broker.objects: %.200s", cause.msg);
    }

    if (objects.name != tier_store_get(tiering, NULL).name) { /* each instance has its own string */
        tier_store_set(tiering, &objects);
    }
    return STI_OK;
}

int broker_tiering_check(struct broker *broker, const struct sti_binding *next, struct sti_err *err)
{
    const char *present = tier_store_get(broker->tiering, NULL).name;
    if (present == NULL || (next != NULL && next->name == present)) {
        return STI_OK;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic;
    struct catalog_cursor at = {0};
    while ((topic = catalog_next(image, &at)) != NULL && topic->remotes == NULL) {
    }

    int rc = STI_OK;
    if (topic != NULL) {
        rc = sti_err_set(err, STI_E_CONFIG,
                         "the object store plugins.%s is in use by the topic %.100s: keep it, or "
                         "restart the node",
                         present, topic->name);
    } else if (image->removals != NULL && image->removals->count > 0) {
        rc = sti_err_set(err, STI_E_CONFIG,
                         "the object store plugins.%s still has objects of deleted topics: keep it "
                         "until streamit_remote_topics_deleting is 0",
                         present);
    }

    catalog_unref(image);
    return rc;
}

bool broker_tiering_uses(struct broker *broker, const struct sti_binding *objects)
{
    struct tier_store *store = &broker->tiering->store;

    pthread_mutex_lock(&store->mu);
    bool used = store->objects.name == objects->name;
    LIST_FOR_EACH (io, &store->calls, struct tier_io, node) {
        used = used || io->objects.name == objects->name;
    }
    pthread_mutex_unlock(&store->mu);
    return used;
}

void broker_tiering_start(struct broker *broker)
{
    struct broker_tiering *tiering = broker->tiering;
    atomic_store(&tiering->started, true);
    if (tier_store_get(tiering, NULL).vtable != NULL || atomic_load(&tiering->log_count) > 0) {
        tier_wake(tiering);
    }
}

void broker_tiering_stop(struct broker *broker)
{
    broker_periodic_task_stop(&broker->tiering->periodic_task);
    broker_periodic_task_stop(&broker->tiering->cache.periodic_task);
    tier_commits_stop(broker->tiering);
    tier_store_stop(broker->tiering);
}

bool broker_tiering_stopped(struct broker *broker, uint32_t deadline_ms)
{
    bool stopped = sti_work_wait(broker->tiering->work, deadline_ms, NULL) == STI_OK;
    (void)tier_cache_tick(broker->tiering);
    return stopped;
}
