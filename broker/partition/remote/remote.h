/* remote.h -- what a replica knows about the remote log of its partition, and how it follows it.
 *
 * The remote log is final. A local log *continues* it at an offset if it begins there, or if its
 * record before that offset has the epoch that the remote log has. The two logs are then equal
 * wherever both have records.
 *
 * The *remote snapshot* of a replica is the state of one manifest: its remote end, the leader
 * epochs below it, and the idempotent producers at it. A replica has a remote snapshot only while
 * its log continues it. It deletes local records only below its remote snapshot, so it needs no
 * object store to lead later.
 *
 * This folder makes no request to the store. broker/tiering does, and passes the results here.
 */
#ifndef STREAMIT_BROKER_PARTITION_REMOTE_REMOTE_H
#define STREAMIT_BROKER_PARTITION_REMOTE_REMOTE_H

#include "broker/partition/partition.h"
#include "streamit/internal/remote.pb-c.h"

/* What a client waits for. Each is the index of an offset in `wait_offsets`. */
enum broker_wait_kind { BROKER_WAIT_UPLOAD = 0, BROKER_WAIT_DELETE = 1, BROKER_WAIT_KINDS = 2 };

/* Allocated when a partition is first tiered, and freed with it. @locks part->mu */
struct broker_remote {
    bool enabled;          /* the topic is tiered now */
    bool stopped;          /* remote.log.copy.disable: nothing is uploaded */
    bool attached;         /* broker/tiering has the partition in its list */
    bool manifest_missing; /* the manifest of `committed` was not found */
    bool unannounced;      /* replication and fetches have not been told of the last change */
    uint32_t generation;   /* see catalog_topic.remote_generation */
    uint32_t settings_crc; /* see catalog_settings_crc */
    struct catalog_remote committed;
    /* NULL, or the remote snapshot. Its producers are left out while `saved` is set. Strand
     * writes. */
    Streamit__Internal__RemoteState *snapshot;
    bool short_segments; /* storage has the short segments of a low disk. @thread strand */
    bool saved;          /* storage has the remote snapshot as a blob */
    int64_t wait_offsets[BROKER_WAIT_KINDS]; /* 0: none. They end with the leader epoch */
    uint32_t failed_waits; /* bit i: wait i fails with `failure` until failure_until_us */
    uint64_t failure_until_us;
    struct sti_err failure;
};

/* A partition as broker/tiering needs it, at one moment. */
struct broker_remote_view {
    bool online, leads;
    bool stopped;          /* see struct broker_remote */
    bool manifest_missing; /* the committed manifest was not found in the store */
    bool outdated;         /* the manifest has older settings than the topic */
    bool counts_arrival;   /* see retention.basis */
    bool wants_snapshot;   /* the replica needs the state of the manifest in `committed` */
    uint32_t generation, log_generation;
    int32_t leader_epoch;
    struct catalog_remote committed;
    int64_t local_start, high_watermark;
    int64_t wait_offsets[BROKER_WAIT_KINDS];
    int64_t upload_ms; /* the longest time that a record waits for its upload */
    int64_t local_ms, retention_ms, retention_bytes; /* -1: no limit */
};

/* A state that is offered to a replica. The caller keeps both valid until `done`. */
struct broker_remote_snapshot_offer {
    struct sti_task task;
    struct broker_partition *part;
    const Streamit__Internal__RemoteState *state;
    void (*done)(struct broker_remote_snapshot_offer *offer, bool taken); /* @thread strand */
};

enum { BROKER_START_UNKNOWN = -2 };

/* True if the replica has stored a remote snapshot, but an old cluster state has no remote log.
 * This ends when the leader has looked at the store. Any thread. */
static inline bool broker_start_is_unknown(const struct broker_partition *part)
{
    return atomic_load(&part->offsets.remote_start) == BROKER_START_UNKNOWN &&
           atomic_load(&part->offsets.local_start) > 0;
}

/* Return the error for a client that needs such a log start. */
[[nodiscard]] static inline int broker_start_unknown_error(const struct broker_partition *part,
                                                           struct sti_err *err)
{
    return sti_err_set(err, STI_E_UNAVAILABLE,
                       "%.80s-%d looks for older records in the object store", part->topic,
                       part->index);
}

/* How a local log relates to a remote log. */
enum broker_match {
    BROKER_CONTINUES,
    BROKER_ENDS_EARLIER,
    BROKER_BEGINS_LATER,
    BROKER_DIFFERS,
    BROKER_UNREADABLE /* the header that decides is corrupted */
};

/* The leader epoch of the record before the end of a valid state. */
static inline int32_t broker_state_epoch(const Streamit__Internal__RemoteState *state)
{
    return state->epochs[state->n_epochs - 1];
}

/* The message of the event log_renewed. */
#define BROKER_RESET_AT_REMOTE_END                                                                 \
    "this replica lacks records that the object store has: it starts with an empty log at the "    \
    "remote end"

static inline void broker_remote_free(struct broker_remote *remote)
{
    if (remote != NULL) {
        streamit__internal__remote_state__free_unpacked(remote->snapshot, NULL);
        free(remote);
    }
}

/* True if the topic is tiered now. @locks part->mu held, also for the next four */
static inline bool broker_is_tiered(const struct broker_partition *part)
{
    return part->remote != NULL && part->remote->enabled;
}

static inline bool broker_uploads_are_stopped(const struct broker_partition *part)
{
    return broker_is_tiered(part) && part->remote->stopped;
}

/* The committed remote log of a partition that is or was tiered. */
static inline const struct catalog_remote *
broker_remote_committed(const struct broker_partition *part)
{
    return &part->remote->committed;
}

/* True once after each change, which replication and fetches must then learn. */
static inline bool broker_remote_take_change(struct broker_partition *part)
{
    bool remote_changed = part->remote != NULL && part->remote->unannounced;
    if (remote_changed) {
        part->remote->unannounced = false;
    }
    return remote_changed;
}

static inline void broker_wait_offsets_clear(struct broker_remote *remote)
{
    memset(remote->wait_offsets, 0, sizeof remote->wait_offsets);
}

/* ---- remote_frame.c -------------------------------------------------------------------------- */

/* Encode a message with a format version and a checksum (docs/internals/FORMAT.md).
 * @return bytes that the caller frees; NULL if memory has run out */
uint8_t *broker_frame_pack(const ProtobufCMessage *message, size_t *len);
/* Decode such a message. Returns NULL if it is corrupted, or has a newer format. */
void *broker_frame_unpack(const ProtobufCMessageDescriptor *type, const uint8_t *data, size_t len);
/* True if a decoded state is consistent in itself. `state` may be NULL. */
bool broker_remote_state_is_valid(const Streamit__Internal__RemoteState *state);

/* ---- remote.c: these take part->mu ----------------------------------------------------------- */

/* Take the partition's remote log from a new image. */
void broker_remote_update(struct broker_partition *part, const struct catalog_topic *topic);
/* Read a partition that was reported by the callback remote_changed.
 * @param detach  if the result is false, report the partition again when it is tiered again
 * @return false if it is closed or no longer tiered */
bool broker_remote_view(struct broker_partition *part, bool detach, struct broker_remote_view *out);
/* Let a replica take the state of a committed manifest as its remote snapshot. A follower whose log
 * cannot continue it starts a new log at its end.
 * @return false if the partition is closing; `done` then does not run */
bool broker_remote_snapshot_offer(struct broker_remote_snapshot_offer *offer);
/* Report that the store has no remote log to adopt: see broker_start_is_unknown. */
void broker_remote_absent(struct broker_partition *part, uint32_t generation);
/* Note whether the manifest `nonce` is missing. The leader then looks for a newer one. */
void broker_remote_set_manifest_missing(struct broker_partition *part, uint64_t nonce,
                                        bool missing);
/* Drop the waits in the set `waits`, and tell their clients why, until `until_us`. */
void broker_waits_fail(struct broker_partition *part, uint32_t waits, const struct sti_err *reason,
                       uint64_t until_us);

/* ---- remote_state.c -------------------------------------------------------------------------- */

/* Compare the log with a remote log that ends at `end` in `last_epoch`. Blocks on the disk. */
enum broker_match broker_log_match(struct broker_log *log, int64_t end, int32_t last_epoch);
/* Return the remote snapshot, or NULL. @locks part->mu held, also for the next two */
const Streamit__Internal__RemoteState *broker_remote_snapshot(const struct broker_partition *part);
/* True if there is no remote snapshot, although only the object store has the first records. */
bool broker_remote_snapshot_is_missing(const struct broker_partition *part);
/* True if the log is empty, and must start again at the remote end before it fetches. */
bool broker_awaits_remote_end(const struct broker_partition *part);
/* Return STI_E_UNAVAILABLE, the error of a replica whose remote snapshot is missing. */
[[nodiscard]] int broker_remote_snapshot_missing_error(const struct broker_partition *part,
                                                       struct sti_err *err);
/* Make a copy of `state` the remote snapshot. Returns false if memory has run out.
 * @thread strand, like the next four */
bool broker_remote_snapshot_set(struct broker_partition *part,
                                const Streamit__Internal__RemoteState *state);
/* Write the remote snapshot to its blob if that has failed before. */
void broker_remote_snapshot_save(struct broker_partition *part);
/* Read the remote snapshot from its blob, unless there is one. broker_remote_snapshot_check must
 * follow. */
void broker_remote_snapshot_load(struct broker_partition *part, struct broker_log *log);
/* Drop the remote snapshot unless the log continues it. Call this after each change other than an
 * append or a trim. An empty log gets the epoch of the remote record before it in
 * state->last_epoch. */
void broker_remote_snapshot_check(struct broker_partition *part, struct broker_log *log,
                                  struct sti_storage_state *state);
/* Load the producers of the remote snapshot, if there is one, and raise *end to its offset.
 * @return STI_OK, STI_E_UNAVAILABLE (the remote snapshot is missing) */
[[nodiscard]] int broker_remote_snapshot_producers(struct broker_partition *part,
                                                   struct producers *producers,
                                                   const struct producers_limits *limits,
                                                   uint32_t now_s, int64_t *end,
                                                   struct sti_err *err);

/* ---- remote.c: on the strand ----------------------------------------------------------------- */

/* Write the settings for storage. A tiered partition gets shorter segments while its disk is low.
 * @return true if that has changed since the last call */
bool broker_storage_settings(struct broker_partition *part, struct sti_storage_settings *out);
/* Load the remote snapshot of a log that was just opened, and reset the log of a leader if it must
 * be.
 * @param state  is updated @return STI_OK, or an error of storage's `reset` */
[[nodiscard]] int broker_remote_open(struct broker_partition *part, struct broker_log *log,
                                     struct sti_storage_state *state, struct sti_err *err);
/* Reset the log if next_role makes this node the leader, and the log must be reset for that.
 * @locks part->mu held; it is released meanwhile. Appends must be paused */
void broker_remote_before_leading(struct broker_partition *part);
/* Return the offset at which a follower starts again if it has nothing in common with its
 * leader. */
int64_t broker_remote_restart_offset(struct broker_partition *part, int64_t leader_start);
/* Ask for an upload or a deletion up to *offset. With STI_OK, *offset is what was reached.
 * @return STI_OK, STI_E_TIMED_OUT (not yet), or the reason of broker_waits_fail */
[[nodiscard]] int broker_wait_offset_set(struct broker_partition *part,
                                         enum broker_wait_kind wait_kind, int64_t *offset,
                                         struct sti_err *err);

#endif /* STREAMIT_BROKER_PARTITION_REMOTE_REMOTE_H */
