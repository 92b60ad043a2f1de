/* fakes.h -- in-memory fakes of the plugins that the broker needs.
 *
 * They keep the contracts of their interfaces, and count the broker's calls. `violations` counts
 * what the broker must never do: two appends at once, a close during an append, a use after close.
 * Every test checks it at the end. A test may change the settings of a fake at any time with
 * FAKE_SET.
 */
#ifndef STREAMIT_BROKER_TESTS_FAKES_H
#define STREAMIT_BROKER_TESTS_FAKES_H

#include <pthread.h>

#include "streamit/assignment.h"
#include "streamit/metadata.h"
#include "streamit/peer.h"
#include "streamit/replication.h"
#include "streamit/storage.h"

/* Change a setting of a fake under its lock. */
#define FAKE_SET(fake, knob, to)                                                                   \
    do {                                                                                           \
        pthread_mutex_lock(&(fake)->mu);                                                           \
        (fake)->knob = (to);                                                                       \
        pthread_mutex_unlock(&(fake)->mu);                                                         \
    } while (0)

/* ---- storage -------------------------------------------------------------------------------- */

/* Files beside a log. */
struct fake_blob {
    struct fake_blob *next;
    char *data;
    size_t len;
    char name[];
};

struct fake_blobs {
    struct fake_blob *first;
};

void blobs_set(struct fake_blobs *blobs, const char *name, const void *data, size_t len);
/* Return a null-terminated copy of a blob, which the caller frees, or NULL if it does not exist. */
char *blobs_get(const struct fake_blobs *blobs, const char *name, size_t *len);
void blobs_clear(struct fake_blobs *blobs);

struct fake_storage_log;

struct fake_storage {
    struct sti_storage vtable; /* its caps are a knob until the broker starts */
    pthread_mutex_t mu;
    pthread_cond_t changed;
    struct fake_storage_log *logs; /* survive a restart of the broker */
    /* knobs, @locks mu */
    bool hold_appends, hold_reads, auto_sync;
    bool hold_opens;          /* opens block until the broker cancels them */
    const char *hold_topic;   /* only those of this topic; NULL: all */
    bool sync_on_close;       /* close reports a final sync */
    bool fail_on_open;        /* the next open is poisoned before it returns */
    bool hold_configures;     /* configure waits */
    bool hold_removes;        /* remove waits */
    bool corruption_untold;   /* the log is corrupted, but no event has been sent yet */
    bool unsynced_on_open;    /* open reports no records as synced */
    int append_status;        /* of the next appends */
    int append_refuse;        /* returned by append itself */
    bool would_block_appends; /* appends with NO_WAIT are refused */
    int read_status, blob_status;
    int truncate_status; /* returned after the log was truncated */
    const char *unreadable_blob;
    const char *open_topic; /* open_status is for this topic only; NULL: for all */
    int open_status, close_status, remove_status, configure_status, trim_status;
    int would_block;                  /* so many reads with NO_WAIT are refused */
    uint64_t bytes_needed;            /* with DISK_FULL */
    int64_t arrived_ms;               /* when batches without a usable timestamp came */
    uint32_t segment_batches;         /* a segment holds so many; 0: all */
    unsigned append_slow_us;          /* the call of append takes so long */
    unsigned append_delay_us;         /* with hold_appends false: complete on a thread of its own */
    uint64_t space_total, space_free; /* the result of `space` */
    uint64_t space_reserve;
    int32_t space_limit;
    uint32_t space_flags;
    bool space_shrinks; /* appends reduce space_free */
    int space_status;
    bool lose_between_lists; /* a removal is under way while `list` is called */
    /* what happened, @locks mu */
    unsigned appends, appends_no_wait, appends_held, batches_max, reads, reads_no_wait, reads_held,
        violations;
    uint32_t append_flags; /* of the last append */
    unsigned opens_begun, opens_cancelled, configures_begun;
    char opened[32][16]; /* the first opens that began: topics */
    unsigned headers;    /* headers that were visited */
    unsigned memory;     /* bytes of all batches that were stored */
    unsigned opens, creates, closes, removes, trims, configures, spaces, discards;
    uint64_t batches_last;                /* of the newest append */
    struct sti_storage_settings settings; /* the newest given */
    pthread_t append_thread;              /* of the newest append */
};

struct fake_storage *fake_storage_new(void);
void fake_storage_free(struct fake_storage *fs);
/* Let it take compacted topics. It still finds no segment to rewrite. */
void fake_storage_allow_compacted(struct fake_storage *fs);
/* Complete every held append, in the order of arrival. @return how many */
unsigned fake_storage_release_appends(struct fake_storage *fs);
/* Complete the held append of one partition; the next ones are held again. */
void fake_storage_release_append(struct fake_storage *fs, const char *topic, int32_t partition);
unsigned fake_storage_release_reads(struct fake_storage *fs);
/* Wait until a counter of `fs` has reached a value; fails the test after ten seconds. */
void fake_storage_wait(struct fake_storage *fs, const unsigned *counter, unsigned at_least);
unsigned fake_storage_get(struct fake_storage *fs, const unsigned *counter);
/* The settings of the last open or change, read under the lock. */
struct sti_storage_settings fake_storage_settings(struct fake_storage *fs);
/* Sync everything that was written to a partition, and send the event. */
void fake_storage_sync(struct fake_storage *fs, const char *topic, int32_t partition);
/* Send a sync event without changing the log, like an event that arrives late. */
void fake_storage_sync_late(struct fake_storage *fs, const char *topic, int32_t partition,
                            int64_t end);
/* Poison a partition, and send the event. */
void fake_storage_fail(struct fake_storage *fs, const char *topic, int32_t partition);
/* Move the log start without the broker's knowledge, like a trim that is still in progress. */
void fake_storage_move_start(struct fake_storage *fs, const char *topic, int32_t partition,
                             int64_t start);
/* Report corruption, as a scrub would. Appends are refused from then on; syncs continue. */
void fake_storage_corrupt(struct fake_storage *fs, const char *topic, int32_t partition);
/* Remove a partition, as if its folder had been deleted. */
void fake_storage_lose(struct fake_storage *fs, const char *topic, int32_t partition);
/* Remove the records from the batch boundary `end` on, as a power failure would. */
void fake_storage_cut(struct fake_storage *fs, const char *topic, int32_t partition, int64_t end);
bool fake_storage_has(struct fake_storage *fs, const char *topic, int32_t partition);
/* Assert that the offsets have no gaps. Returns the log end, or -1 if there is no such log. */
int64_t fake_storage_check_dense(struct fake_storage *fs, const char *topic, int32_t partition);
/* True if two partitions contain the same batches. */
bool fake_storage_same(struct fake_storage *fs, const char *topic, int32_t a, int32_t b);
/* A copy of a text blob, NULL without; the caller frees. */
char *fake_storage_blob(struct fake_storage *fs, const char *topic, int32_t partition,
                        const char *name);
void fake_storage_blob_set(struct fake_storage *fs, const char *topic, int32_t partition,
                           const char *name, const char *text);

/* ---- metadata ------------------------------------------------------------------------------- */

struct fake_metadata_command;

struct fake_metadata {
    struct sti_metadata vtable;
    pthread_mutex_t mu;       /* knobs, lists */
    pthread_mutex_t apply_mu; /* one apply at a time; held over it */
    const struct sti_metadata_fsm *fsm;
    void *fsm_ctx;
    struct fake_metadata_command *commands; /* committed, oldest first */
    struct sti_proposal *held[64];
    unsigned held_count;
    uint64_t index;
    void *snapshot;
    int32_t leader; /* of the quorum; 1 is this node, and -1: unknown */
    uint64_t snapshot_index;
    size_t snapshot_len;
    struct fake_blobs notes; /* that the broker keeps for its own node */
    int note_status;         /* of note_put */
    bool hold;
    int propose_status; /* returned by propose */
    int commit_status;  /* passed to `done`; nothing is applied */
    int open_status;
    unsigned proposals;
    bool opened;
};

struct fake_metadata *fake_metadata_new(void);
void fake_metadata_free(struct fake_metadata *fm);
/* Commit and apply a command, as if another node had proposed it. @return its verdict */
int fake_metadata_commit(struct fake_metadata *fm, const void *command, size_t len, uint64_t *index,
                         struct sti_err *err);
/* Commit what was held. @return how many */
unsigned fake_metadata_release(struct fake_metadata *fm);
/* Take a snapshot of the broker's state and drop the commands before it. */
void fake_metadata_compact(struct fake_metadata *fm);
/* Append a command for the next open, as a broker of another version might have left it. */
void fake_metadata_append(struct fake_metadata *fm, const void *command, size_t len);
/* Drop the newest command, as if the node had died before it was committed. */
void fake_metadata_drop_last(struct fake_metadata *fm);

/* ---- assignment ----------------------------------------------------------------------------- */

extern const struct sti_assignment fake_assignment; /* needs no self */

/* ---- peer ----------------------------------------------------------------------------------- */

enum { FAKE_PEER_NODES = 8 };

/* Connections to nodes 0 to FAKE_PEER_NODES - 1, and what was sent over them. */
struct fake_peer {
    struct sti_peer vtable;
    pthread_mutex_t mu;
    struct sti_peer_service service; /* the broker's */
    struct fake_peer_node {
        struct sti_peer_dial dial;
        struct sti_peer_call *held[2]; /* until fake_peer_respond: a ping, and another call */
        bool dialed, up;
        unsigned calls, severed;
    } nodes[FAKE_PEER_NODES];
    /* The SpaceResponse of each node to "disks" and "sizes". It is borrowed, and given at once.
     * NULL: the node runs an older version. */
    const struct ProtobufCMessage *reports[FAKE_PEER_NODES];
    unsigned violations;
};

struct fake_peer *fake_peer_new(void);
void fake_peer_free(struct fake_peer *fp);
/* Report the state of a dialed connection to the broker: enum sti_peer_state. */
void fake_peer_state(struct fake_peer *fp, int32_t id, int state, uint64_t incarnation);
/* End the ping, or the other call, that is held for a node. @return false: there is none */
bool fake_peer_respond(struct fake_peer *fp, int32_t id, bool ping, int status, const void *data,
                       size_t len);
/* Call the broker's service. @param out  room for the response @return its status */
int fake_peer_ask(struct fake_peer *fp, const char *method, const void *data, size_t len,
                  uint8_t *out, size_t *out_len);

/* ---- replication ---------------------------------------------------------------------------- */

struct fake_replication {
    struct sti_replication vtable;
    pthread_mutex_t mu;
    struct sti_replication_partition *parts;
    bool hold; /* progress does not move the high watermark */
    int32_t replicas, replicas_synced;
    int open_status;
    unsigned opens, closes;
    unsigned synced_ahead; /* calls of `progress` with a synced end beyond the written one */
    uint32_t nodes;        /* the last reported number of cluster nodes */
};

struct fake_replication *fake_replication_new(void);
void fake_replication_free(struct fake_replication *fr);
/* Move the watermark of every partition to its local end (durable: synced end). */
void fake_replication_release(struct fake_replication *fr);

/* The plugin's view of an open partition. `role` is the last one received, without its lists. */
struct fake_replication_partition {
    const struct sti_replication_ops *ops;
    void *ctx;
    struct sti_replication_role role;
};
struct fake_replication_partition fake_replication_partition(struct fake_replication *fr,
                                                             const char *topic, int32_t partition);

#endif /* STREAMIT_BROKER_TESTS_FAKES_H */
