/* remote_state.c -- keeps the remote snapshot of a replica (remote.h), and compares its log with
 * the remote log.
 *
 * The blob `remote-state` is a copy of the remote snapshot, so that a restart needs no object
 * store. It is checked against the log at each open. A storage without blobs keeps the remote
 * snapshot only in memory.
 */
#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "broker/partition/internal.h"

enum broker_match broker_log_match(struct broker_log *log, int64_t end, int32_t last_epoch)
{
    struct sti_batch_header header = {.leader_epoch = -1};
    struct sti_storage_state state = broker_log_state(log);

    if (state.log_start >= end) {
        return state.log_start == end ? BROKER_CONTINUES : BROKER_BEGINS_LATER;
    }
    if (state.written_end < end) {
        return BROKER_ENDS_EARLIER;
    }

    /* An epoch has one leader, so logs with the same epoch at an offset agree up to there. */
    if (broker_read_header(log, end - 1, &header, NULL) != STI_OK || header.leader_epoch < 0) {
        return BROKER_UNREADABLE;
    }
    return header.leader_epoch == last_epoch ? BROKER_CONTINUES : BROKER_DIFFERS;
}

/* ---- the remote snapshot --------------------------------------------------------------------- */

const Streamit__Internal__RemoteState *broker_remote_snapshot(const struct broker_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct broker_remote *remote = part->remote;
    bool current = broker_has_remote(part) && remote->snapshot != NULL &&
                   remote->snapshot->generation == remote->generation;
    return current ? remote->snapshot : NULL;
}

bool broker_remote_snapshot_is_missing(const struct broker_partition *part)
{
    int64_t start = broker_local_start(part);
    if (!broker_has_remote(part) || broker_remote_snapshot(part) != NULL) {
        return false;
    }

    /* No remote snapshot fits a leader whose log begins above the remote end. It must upload
     * without one. */
    if (part->leads && start > part->remote->committed.end) {
        return false;
    }
    return start > broker_log_start(part);
}

int broker_remote_snapshot_missing_error(const struct broker_partition *part, struct sti_err *err)
{
    return sti_err_set(err, STI_E_UNAVAILABLE,
                       "%.80s-%d waits for its epochs and producers from the object store",
                       part->topic, part->index);
}

/* Returns a state that the caller frees, or NULL. */
static Streamit__Internal__RemoteState *state_unpack(const uint8_t *data, size_t len)
{
    Streamit__Internal__RemoteState *state =
        broker_frame_unpack(&streamit__internal__remote_state__descriptor, data, len);
    if (!broker_remote_state_is_valid(state)) {
        streamit__internal__remote_state__free_unpacked(state, NULL);
        return NULL;
    }
    return state;
}

static Streamit__Internal__RemoteState *blob_read(struct broker_partition *part,
                                                  struct broker_log *log)
{
    if (!broker_has_blobs(part)) {
        return NULL;
    }

    Streamit__Internal__RemoteState *state = NULL;
    void *data = NULL;
    size_t len = 0;
    if (log->vt->blob_get(log->store, BROKER_BLOB_REMOTE, &data, &len, NULL) == STI_OK) {
        state = state_unpack(data, len);
    }

    free(data);
    return state;
}

/* Replace the remote snapshot by `state`, which is given and may be NULL. */
static void snapshot_replace(struct broker_partition *part, Streamit__Internal__RemoteState *state,
                             bool saved)
{
    STI_ASSERT_ON_STRAND(&part->strand);

    if (state != NULL && saved) { /* the producers can be large, and are seldom needed */
        free(state->producers.data);
        state->producers = (ProtobufCBinaryData){.len = 0};
    }

    pthread_mutex_lock(&part->mu);
    Streamit__Internal__RemoteState *old = part->remote->snapshot;
    part->remote->snapshot = state;
    part->remote->saved = saved;
    pthread_mutex_unlock(&part->mu);
    streamit__internal__remote_state__free_unpacked(old, NULL);
}

bool broker_remote_snapshot_set(struct broker_partition *part,
                                const Streamit__Internal__RemoteState *state)
{
    size_t len;
    uint8_t *data = broker_frame_pack(&state->base, &len);
    if (data == NULL) {
        return false;
    }

    /* Decoding the bytes of the blob gives a deep copy. */
    Streamit__Internal__RemoteState *copy = state_unpack(data, len);
    if (copy == NULL) {
        free(data);
        return false;
    }

    /* A failed write is no error: a full disk must not keep the replica from deleting records. */
    bool saved = false;
    if (broker_has_blobs(part)) {
        int rc = part->log->vt->blob_put(part->log->store, BROKER_BLOB_REMOTE, data, len, NULL);
        saved = rc == STI_OK;
    }

    snapshot_replace(part, copy, saved);
    free(data);
    return true;
}

/* The remote snapshot for the strand, which alone replaces it. */
static const Streamit__Internal__RemoteState *snapshot_get(struct broker_partition *part,
                                                           bool *saved)
{
    STI_ASSERT_ON_STRAND(&part->strand);

    pthread_mutex_lock(&part->mu);
    const Streamit__Internal__RemoteState *snapshot = broker_remote_snapshot(part);
    *saved = snapshot != NULL && part->remote->saved;
    pthread_mutex_unlock(&part->mu);
    return snapshot;
}

void broker_remote_snapshot_save(struct broker_partition *part)
{
    bool saved;
    const Streamit__Internal__RemoteState *snapshot = snapshot_get(part, &saved);
    if (snapshot != NULL && !saved && broker_has_blobs(part)) {
        (void)broker_remote_snapshot_set(part, snapshot);
    }
}

void broker_remote_snapshot_load(struct broker_partition *part, struct broker_log *log)
{
    bool saved;
    if (broker_has_remote(part) && snapshot_get(part, &saved) == NULL) {
        snapshot_replace(part, blob_read(part, log), /* saved */ true);
    }

    pthread_mutex_lock(&part->mu);
    bool unused = part->remote != NULL && part->remote->enabled && !broker_has_remote(part);
    pthread_mutex_unlock(&part->mu);

    if (!unused) {
        return;
    }

    /* The cluster state has no remote log. A stored snapshot that fits this log shows that the
     * state is old, and that the object store may have earlier records. */
    Streamit__Internal__RemoteState *stored = blob_read(part, log);
    if (stored != NULL &&
        broker_log_match(log, stored->end, broker_state_epoch(stored)) == BROKER_CONTINUES) {
        pthread_mutex_lock(&part->mu);
        if (stored->generation == part->remote->generation && !broker_has_remote(part)) {
            atomic_store(&part->offsets.remote_start, BROKER_START_UNKNOWN);
        }
        pthread_mutex_unlock(&part->mu);
    }

    streamit__internal__remote_state__free_unpacked(stored, NULL);
}

void broker_remote_snapshot_check(struct broker_partition *part, struct broker_log *log,
                                  struct sti_storage_state *state)
{
    bool saved;
    const Streamit__Internal__RemoteState *snapshot = snapshot_get(part, &saved);
    if (snapshot != NULL) {
        enum broker_match match =
            broker_log_match(log, snapshot->end, broker_state_epoch(snapshot));

        /* Corruption does not prove a difference, and retention needs the snapshot to delete it. */
        if (match != BROKER_CONTINUES && match != BROKER_UNREADABLE) {
            snapshot_replace(part, NULL, /* saved */ false);
            snapshot = NULL;
        }
    }

    pthread_mutex_lock(&part->mu);
    if (broker_has_remote(part) && state->log_start == state->written_end) {
        const struct catalog_remote *committed = &part->remote->committed;
        if (snapshot != NULL) {
            state->last_epoch = broker_state_epoch(snapshot);
        } else if (committed->end == state->written_end) {
            state->last_epoch = committed->last_epoch;
        } else {
            state->last_epoch = -1;
        }
    }
    pthread_mutex_unlock(&part->mu);
}

int broker_remote_snapshot_producers(struct broker_partition *part, struct producers *producers,
                                     const struct producers_limits *limits, uint32_t now_s,
                                     int64_t *end, struct sti_err *err)
{
    bool saved;
    const Streamit__Internal__RemoteState *snapshot = snapshot_get(part, &saved);

    /* Only the blob has the producers of a saved snapshot. While the log start is unknown, only the
     * blob has the snapshot at all. */
    const Streamit__Internal__RemoteState *full = snapshot;
    Streamit__Internal__RemoteState *stored = NULL;
    if (saved || broker_start_is_unknown(part)) {
        stored = blob_read(part, part->log);
        bool matches = stored != NULL && (snapshot == NULL || stored->nonce == snapshot->nonce);
        full = matches ? stored : NULL;
    }

    struct producers_end to;
    int rc = STI_OK;
    if (full != NULL && full->producers.len > 0) {
        rc = producers_load(producers, limits, full->producers.data, full->producers.len, now_s,
                            &to);
    }
    if (full != NULL && rc == STI_OK) {
        *end = MAX(*end, full->end);
    }

    streamit__internal__remote_state__free_unpacked(stored, NULL);
    if (snapshot != NULL && full == NULL) { /* broker/tiering fetches it again */
        snapshot_replace(part, NULL, /* saved */ false);
    }

    pthread_mutex_lock(&part->mu);
    bool missing = broker_remote_snapshot_is_missing(part);
    pthread_mutex_unlock(&part->mu);

    if (missing) {
        return broker_remote_snapshot_missing_error(part, err);
    }
    return STI_OK;
}

bool broker_awaits_remote_end(const struct broker_partition *part)
{
    int64_t end = broker_log_end(part);
    if (!broker_has_remote(part) || broker_remote_snapshot(part) != NULL) {
        return false;
    }

    return end == broker_local_start(part) && end < part->remote->committed.end;
}
