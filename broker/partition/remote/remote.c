/* remote.c -- makes a replica follow the remote log of its partition (remote.h).
 *
 * A leader whose log does not continue the remote log starts a new one at the remote end, at once.
 * Otherwise it would give uploaded offsets to new records. That happens only after an unclean
 * election, after a power failure, or on storage that is not durable.
 *
 * A follower starts a new log there when its remote snapshot arrives, if it is empty, if its
 * records differ from the remote ones, or if it cannot catch up from its leader. Any other follower
 * keeps its log.
 *
 * A log that begins above the remote end shows that the cluster state is old. A leader keeps it.
 */
#include <stdlib.h>

#include "broker/partition/internal.h"

/* A segment takes a small part of its disk. On a low disk it is also closed soon. */
enum { DISK_SEGMENTS = 128, SEGMENT_BYTES_MIN = 1 << 20, SHORT_SEGMENT_MS = 30000 };

void broker_remote_update(struct broker_partition *part, const struct catalog_topic *topic)
{
    bool tiered = topic->remotes != NULL;
    uint32_t settings_crc = tiered ? catalog_settings_crc(topic) : 0;
    const char *stopped = catalog_setting(topic, CATALOG_COPY_DISABLE, NULL);
    const struct catalog_remote none = {0};
    const struct catalog_remote *committed = tiered ? &topic->remotes[part->index] : &none;

    pthread_mutex_lock(&part->mu);
    if (part->remote == NULL && tiered) {
        part->remote = xcalloc(1, sizeof *part->remote);
    }

    struct broker_remote *remote = part->remote;
    if (remote == NULL) { /* it was never tiered */
        pthread_mutex_unlock(&part->mu);
        return;
    }

    if (tiered) {
        remote->settings_crc = settings_crc;
        remote->stopped = stopped != NULL && strcmp(stopped, "true") == 0;
    }

    bool changed = remote->enabled != tiered || remote->generation != topic->remote_generation ||
                   remote->committed.version != committed->version;
    bool attach = changed && tiered && !remote->attached;
    if (changed) {
        if (remote->generation != topic->remote_generation) {
            broker_wait_offsets_clear(remote);
        }

        remote->enabled = tiered;
        remote->attached |= attach;
        remote->unannounced = true;
        remote->manifest_missing = false;
        remote->generation = topic->remote_generation;
        remote->committed = *committed;
        atomic_store(&part->offsets.remote_start, committed->version > 0 ? committed->start : -1);
    }
    pthread_mutex_unlock(&part->mu);

    /* The retention task passes the change on to replication and to waiting fetches. */
    if (changed) {
        part->broker->partitions->callbacks->remote_changed(part, attach);
        broker_retention_post(part);
    }
}

/* True if a follower whose log ends below the remote end must start a new one there. */
static bool cannot_catch_up(const struct broker_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    if (broker_awaits_remote_end(part) || broker_remote_snapshot_is_missing(part)) {
        return true;
    }

    bool leader_has_deleted = broker_log_end(part) < part->offsets.leader_start;
    return leader_has_deleted || broker_is_corrupt(part) || broker_disk_is_tight(part->disk);
}

static bool wants_snapshot(const struct broker_partition *part)
{
    const Streamit__Internal__RemoteState *snapshot = broker_remote_snapshot(part);
    const struct catalog_remote *committed = &part->remote->committed;

    if (!broker_has_remote(part) || !broker_can_change(part)) {
        return false;
    }
    if (snapshot != NULL && snapshot->nonce == committed->nonce) {
        return false;
    }

    /* A follower that is still catching up could not compare its log with the snapshot yet. */
    return broker_log_end(part) >= committed->end || cannot_catch_up(part);
}

/* True if a restore would find other settings than the topic has now. */
static bool is_outdated(const struct broker_partition *part)
{
    const Streamit__Internal__RemoteState *snapshot = broker_remote_snapshot(part);
    return snapshot != NULL && snapshot->nonce == part->remote->committed.nonce &&
           snapshot->settings_crc != part->remote->settings_crc;
}

static int64_t upload_ms(const struct topic_config *values)
{
    int64_t ms = values->remote_upload_ms;
    int64_t local_ms = topic_config_local_ms(values);

    /* Records are deleted only after their upload, so it must not be later than their expiry. */
    if (local_ms >= 0) {
        ms = MIN(ms, local_ms);
    }
    if (values->retention_ms >= 0) {
        ms = MIN(ms, values->retention_ms);
    }
    return ms;
}

bool broker_remote_view(struct broker_partition *part, bool detach, struct broker_remote_view *out)
{
    pthread_mutex_lock(&part->mu);
    struct broker_remote *remote = part->remote;

    /* The strand may not have applied the newest settings yet. */
    const struct topic_config *values =
        part->config.next != NULL ? part->config.next : &part->config.values;
    bool tiered = remote->enabled && !broker_is_closing(part);
    if (detach && !tiered) {
        remote->attached = false;
    }

    *out = (struct broker_remote_view){.online = broker_can_append(part),
                                       .leads = part->leads && !part->records_lost,
                                       .stopped = remote->stopped,
                                       .manifest_missing = remote->manifest_missing,
                                       .outdated = is_outdated(part),
                                       .counts_arrival =
                                           values->retention_basis == TOPIC_AGE_FROM_ARRIVAL,
                                       .wants_snapshot = wants_snapshot(part),
                                       .generation = remote->generation,
                                       .log_generation = part->offsets.generation,
                                       .leader_epoch = part->role->leader_epoch,
                                       .committed = remote->committed,
                                       .local_start = broker_local_start(part),
                                       .high_watermark = broker_high_watermark(part),
                                       .upload_ms = upload_ms(values),
                                       .local_ms = topic_config_local_ms(values),
                                       .retention_ms = values->retention_ms,
                                       .retention_bytes = values->retention_bytes};
    memcpy(out->wait_offsets, remote->wait_offsets, sizeof out->wait_offsets);
    pthread_mutex_unlock(&part->mu);
    return tiered;
}

void broker_remote_absent(struct broker_partition *part, uint32_t generation)
{
    pthread_mutex_lock(&part->mu);
    if (part->remote->generation == generation && !broker_has_remote(part)) {
        atomic_store(&part->offsets.remote_start, -1);
    }
    pthread_mutex_unlock(&part->mu);
}

void broker_remote_set_manifest_missing(struct broker_partition *part, uint64_t nonce, bool missing)
{
    pthread_mutex_lock(&part->mu);
    if (part->remote->committed.nonce == nonce) {
        part->remote->manifest_missing = missing;
    }
    pthread_mutex_unlock(&part->mu);
}

bool broker_storage_settings(struct broker_partition *part, struct sti_storage_settings *out)
{
    STI_ASSERT_ON_STRAND(&part->strand);

    topic_config_for_storage(&part->config.values, out);

    /* During a move, the policy is for the instance that the replica moves to. */
    bool leaves_memory = broker_must_move(part) && !broker_is_durable(&part->storage);
    if (leaves_memory || broker_flush_yields(part, &part->config.values)) {
        out->flush_policy = STI_FLUSH_ONROLL;
    }

    pthread_mutex_lock(&part->mu);
    struct broker_remote *remote = part->remote;
    bool tiered = remote != NULL && remote->enabled && part->disk != NULL;
    bool short_segments = tiered && broker_disk_is_tight(part->disk);

    bool changed = remote != NULL && remote->short_segments != short_segments;
    if (changed) {
        remote->short_segments = short_segments;
    }
    pthread_mutex_unlock(&part->mu);

    /* Only closed segments are uploaded soon, and can be deleted. */
    int64_t disk_bytes = tiered ? (int64_t)atomic_load(&part->disk->total_bytes) : 0;
    if (disk_bytes > 0) {
        out->segment_bytes =
            MIN(out->segment_bytes, MAX(disk_bytes / DISK_SEGMENTS, SEGMENT_BYTES_MIN));
    }

    if (short_segments) {
        out->segment_ms = MIN(out->segment_ms, SHORT_SEGMENT_MS);
    }
    return changed;
}

/* ---- a new leader ---------------------------------------------------------------------------- */

/* Return the remote end if the log must start again there before it leads, else -1.
 *
 * No checksum covers the epoch of a batch. A log is known to continue the remote one if it has
 * later records from the epoch of the commit, or has taken that manifest as its remote snapshot.
 * Another epoch is then corruption, which must not cost the records that are not uploaded. */
static int64_t leader_restart_offset(struct broker_partition *part, struct broker_log *log)
{
    const struct sti_storage *vt = log->vt;

    pthread_mutex_lock(&part->mu);
    struct catalog_remote committed = {0};
    if (broker_has_remote(part)) {
        committed = part->remote->committed;
    }
    const Streamit__Internal__RemoteState *snapshot = broker_remote_snapshot(part);
    bool has_snapshot = snapshot != NULL && snapshot->nonce == committed.nonce;
    pthread_mutex_unlock(&part->mu);

    enum broker_match match = BROKER_CONTINUES;
    if (committed.version != 0) {
        match = broker_log_match(log, committed.end, committed.last_epoch);
    }

    struct sti_storage_state state = broker_log_state(log);
    bool known_to_continue =
        state.written_end > committed.end && (has_snapshot || state.last_epoch >= committed.epoch);
    if (match == BROKER_DIFFERS && known_to_continue) {
        if (STI_IFACE_HAS(vt, inspect)) {
            vt->inspect(log->store, committed.end - 1);
        }
        return -1;
    }

    return match == BROKER_ENDS_EARLIER || match == BROKER_DIFFERS ? committed.end : -1;
}

int broker_remote_open(struct broker_partition *part, struct broker_log *log,
                       struct sti_storage_state *state, struct sti_err *err)
{
    const struct sti_storage *vt = log->vt;
    int rc = STI_OK;

    broker_remote_snapshot_load(part, log);

    int64_t start = -1;
    if (part->leads && (state->flags & STI_STORAGE_STATE_DAMAGED) == 0) {
        start = leader_restart_offset(part, log);
    }

    /* The log is not published yet, so the reset does not go through broker_log_change. */
    if (start >= 0) {
        rc = vt->reset(log->store, start, err);
        if (rc == STI_OK) {
            sti_log(part->broker->host, STI_LOG_INFO, "log_renewed", BROKER_RESET_AT_REMOTE_END,
                    STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                    STI_F_INT("log_end", state->written_end), STI_F_INT("log_start", start));
            *state = broker_log_state(log);
        }
    }

    broker_remote_snapshot_check(part, log, state);
    return rc;
}

/* Start a new log at the remote end `end`. @thread strand, with appends paused */
static bool reset_log(struct broker_partition *part, int64_t end)
{
    struct sti_err err;
    const struct broker_log_change change = {
        .kind = BROKER_RESET, .reason = BROKER_CHANGE_REMOTE, .offset = end, .valid_end = end};

    int rc = broker_log_change(part, &change, &err);
    if (rc != STI_OK) {
        sti_log(part->broker->host, STI_LOG_ERROR, "log_not_renewed", err.msg,
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index));
    }
    return rc == STI_OK;
}

void broker_remote_before_leading(struct broker_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    int32_t self = part->broker->host->node->node_id;
    int32_t checked = part->role->leader_epoch;

    /* Another role may arrive while the lock is released. A reopen makes its own check. */
    while (broker_has_remote(part) && part->log != NULL && part->state != BROKER_PART_OFFLINE) {
        if (part->next_role->leader != self || part->next_role->leader_epoch == checked) {
            break;
        }
        checked = part->next_role->leader_epoch;
        pthread_mutex_unlock(&part->mu);

        bool continues = true;
        int64_t start = leader_restart_offset(part, part->log);
        if (start >= 0) {
            continues = reset_log(part, start);
        }

        /* As a leader, this log would give uploaded offsets to new records. */
        pthread_mutex_lock(&part->mu);
        if (!continues) {
            part->records_lost = true;
        }
    }
}

/* ---- a new remote snapshot ------------------------------------------------------------------- */

/* True if a follower must start a new log at `end`, which its log does not continue. */
static bool must_reset(const struct broker_partition *part, enum broker_match match, int64_t end)
{
    STI_ASSERT_LOCKED(&part->mu);
    if (part->leads || broker_is_refetching(&part->health)) {
        return false;
    }
    if (match == BROKER_DIFFERS) { /* without an accepted loss, acknowledged records never differ */
        return broker_high_watermark(part) <= end ||
               part->role->loss_epoch > part->offsets.last_epoch;
    }

    /* A refetch cannot get what the leader has deleted. */
    bool needs_refetch = match == BROKER_UNREADABLE && broker_is_corrupt(part) && !part->electable;
    bool leader_has_deleted =
        part->role->leader >= 0 && part->offsets.leader_start > broker_local_start(part);
    bool is_beyond_refetch = needs_refetch && leader_has_deleted;
    if (match != BROKER_ENDS_EARLIER && !is_beyond_refetch) {
        return false;
    }

    /* A new log helps only if the leader still has the records that follow `end`. */
    return end >= part->offsets.leader_start && cannot_catch_up(part);
}

/* @return true if the state is the remote snapshot now. @thread strand, with appends paused */
static bool snapshot_take(struct broker_partition *part,
                          const Streamit__Internal__RemoteState *state)
{
    enum broker_match match = broker_log_match(part->log, state->end, broker_state_epoch(state));

    pthread_mutex_lock(&part->mu);
    bool resets = must_reset(part, match, state->end);
    bool was_missing = broker_remote_snapshot_is_missing(part);
    pthread_mutex_unlock(&part->mu);

    if (match != BROKER_CONTINUES && !resets) {
        return false;
    }

    /* The snapshot comes first, because the new empty log takes its last epoch from it. */
    if (!broker_remote_snapshot_set(part, state)) {
        return false;
    }
    if (resets && !reset_log(part, state->end)) {
        return false;
    }

    /* The next load of the producers can begin with those of the snapshot. */
    if (was_missing) {
        broker_producers_invalidate(part);
    }

    pthread_mutex_lock(&part->mu);
    if (resets && broker_is_corrupt(part)) {
        broker_corruption_ended(part);
    }
    if (was_missing) {
        broker_verification_retry(part);
    }
    pthread_mutex_unlock(&part->mu);
    return true;
}

static void offer_run(struct sti_task *task)
{
    struct broker_remote_snapshot_offer *offer =
        STI_CONTAINER_OF(task, struct broker_remote_snapshot_offer, task);
    struct broker_partition *part = offer->part;

    pthread_mutex_lock(&part->mu);
    bool usable = broker_can_change(part) && broker_has_remote(part) &&
                  part->remote->generation == offer->state->generation;
    pthread_mutex_unlock(&part->mu);

    bool taken = false;
    if (usable) {
        taken = snapshot_take(part, offer->state);
    }
    broker_log_resume_appends(part, BROKER_PAUSE_TASK);

    /* Local records below the new snapshot may be deleted now. */
    if (taken) {
        broker_retention_post(part);
    }
    offer->done(offer, taken);
}

bool broker_remote_snapshot_offer(struct broker_remote_snapshot_offer *offer)
{
    offer->task.run = offer_run;
    return broker_log_try_pause_appends(offer->part, &offer->task, BROKER_PAUSE_TASK);
}

int64_t broker_remote_restart_offset(struct broker_partition *part, int64_t leader_start)
{
    pthread_mutex_lock(&part->mu);
    const Streamit__Internal__RemoteState *snapshot = broker_remote_snapshot(part);
    int64_t end = broker_has_remote(part) ? part->remote->committed.end : -1;

    int64_t start;
    if (end < 0) {
        start = leader_start;
    } else if (snapshot != NULL && snapshot->end >= leader_start && snapshot->end <= end) {
        /* The snapshot has the state at its end, and the leader has the records from there on. */
        start = snapshot->end;
    } else {
        start = MIN(broker_local_start(part), end);
    }
    pthread_mutex_unlock(&part->mu);
    return start;
}

/* ---- waits of clients ------------------------------------------------------------------------ */

void broker_waits_fail(struct broker_partition *part, uint32_t waits, const struct sti_err *reason,
                       uint64_t until_us)
{
    pthread_mutex_lock(&part->mu);
    struct broker_remote *remote = part->remote;
    for (int i = 0; i < BROKER_WAIT_KINDS; i++) {
        if ((waits >> i & 1u) != 0) {
            remote->wait_offsets[i] = 0;
        }
    }

    remote->failed_waits = waits;
    remote->failure = *reason;
    remote->failure_until_us = until_us;
    pthread_mutex_unlock(&part->mu);
}

int broker_wait_offset_set(struct broker_partition *part, enum broker_wait_kind wait_kind,
                           int64_t *offset, struct sti_err *err)
{
    int rc = STI_OK;

    pthread_mutex_lock(&part->mu);
    struct broker_remote *remote = part->remote;
    bool uploads = wait_kind == BROKER_WAIT_UPLOAD;
    int64_t reached = broker_log_start(part);
    if (uploads && broker_has_remote(part)) {
        reached = remote->committed.end;
    }
    bool is_new = false;

    if (broker_start_is_unknown(part)) {
        rc = broker_start_unknown_error(part, err);
    } else if (reached >= *offset && (!uploads || !is_outdated(part))) {
        /* An upload is complete only if a restore would also find the current settings. */
        *offset = reached;
    } else if (uploads && remote->stopped && reached < *offset) {
        rc = sti_err_set(err, STI_E_PRECONDITION,
                         "the uploads of topic %.150s are stopped: set " CATALOG_COPY_DISABLE
                         "=false",
                         part->topic);
    } else if ((remote->failed_waits >> wait_kind & 1u) != 0 &&
               sti_now_us(part->broker->host) < remote->failure_until_us) {
        *err = remote->failure;
        rc = err->code;
    } else {
        /* Only the highest offset is kept, because each caller repeats its call until it is
         * reached. */
        is_new = *offset > remote->wait_offsets[wait_kind];
        remote->wait_offsets[wait_kind] = MAX(remote->wait_offsets[wait_kind], *offset);
        rc = sti_err_set(err, STI_E_TIMED_OUT,
                         "%.80s-%d: the %s up to offset %lld is still in progress; it is at %lld",
                         part->topic, part->index, uploads ? "upload" : "deletion",
                         (long long)*offset, (long long)reached);
    }
    pthread_mutex_unlock(&part->mu);

    if (is_new) {
        part->broker->partitions->callbacks->remote_changed(part, /* attach */ false);
    }
    return rc;
}
