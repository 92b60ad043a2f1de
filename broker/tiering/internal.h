/* internal.h -- what the files of this folder share.
 *
 * A *job* is a chain of steps. Each step runs on the executor, and ends by starting one request of
 * a struct tier_io that names the next step. So a job holds no thread while it waits, and needs no
 * lock for its own state. Each job counts in tiering->work.
 */
#ifndef STREAMIT_BROKER_TIERING_INTERNAL_H
#define STREAMIT_BROKER_TIERING_INTERNAL_H

#include "broker/catalog/catalog.h"
#include "broker/partition/remote/remote.h"
#include "broker/tiering/tiering.h"

enum {
    TIER_OBJECT_BYTES = 128 << 20, /* the most bytes of an object, unless one batch has more */
    TIER_BLOCK_BYTES = 256 << 10,  /* a block ends with the batch that reaches this size */
    TIER_PIECE_BYTES = 8 << 20,    /* the most bytes of one get, unless one block has more */
    TIER_PIECES = 4,               /* the gets that fill the window of a reader */
    TIER_PAGE_OBJECTS = 1024,
    TIER_KEY_SIZE = STI_OBJECTS_KEY_MAX + 1,
    TIER_SECOND_US = 1000000
};

/* ---- format.c -------------------------------------------------------------------------------- */

enum {
    /* The most bytes of an index, of a page, and of a manifest without its producers. */
    TIER_LIST_BYTES = 8 << 20,
    TIER_MANIFEST_BYTES = 256 << 20
};

#define TIER_VERSION_MAX (UINT64_C(1) << 62) /* of a manifest */

/* What is stored. Each kind leads a reader to the next one. */
enum tier_kind { TIER_MANIFEST, TIER_PAGE, TIER_INDEX, TIER_BLOCKS };

/* See message RemoteObject. */
struct tier_object {
    int64_t start, end, max_timestamp, time_ms, arrived_ms;
    uint64_t bytes, version, nonce;
    int32_t epoch;
    uint32_t folder, page_objects;
};

/* A manifest or a page. All zero is an empty one. */
struct tier_manifest {
    Streamit__Internal__Manifest *message; /* owned; without its objects */
    struct catalog_remote remote;
    struct tier_object *objects; /* owned */
    uint32_t count;
};

typedef Streamit__Internal__RemoteIndex tier_index;

/* Write the folder of a partition's remote log, for the given generation. */
void tier_folder_of(const struct broker_partition *part, uint32_t generation,
                    char folder[CATALOG_FOLDER_SIZE]);
/* Write the folder for the manifests that the log in `folder` sets aside for the `number`th time,
 * counted from 1. It has the same topic name, and another ID. */
void tier_aside_folder(const char *folder, uint32_t number, char aside[CATALOG_FOLDER_SIZE]);
/* Write the key of an object. A manifest needs only the version, epoch and nonce of `object`. With
 * `object` NULL, write the folder of all such objects; with `partition` -1, of all partitions. */
void tier_key(char key[TIER_KEY_SIZE], enum tier_kind kind, const char *folder, int32_t partition,
              const struct tier_object *object);
/* The reverse of tier_key. Returns false for any key that it does not write. */
bool tier_key_parse(const char *key, enum tier_kind *kind, char folder[CATALOG_FOLDER_SIZE],
                    int32_t *partition, struct tier_object *object);
/* The name of the manifest of a remote log, and the range that this manifest must have. */
static inline struct tier_object tier_name_of(const struct catalog_remote *remote)
{
    return (struct tier_object){.start = remote->start,
                                .end = remote->end,
                                .version = remote->version,
                                .epoch = remote->epoch,
                                .nonce = remote->nonce};
}
/* True if manifest `a` is newer than `b`. */
static inline bool tier_is_newer(const struct tier_object *a, const struct tier_object *b)
{
    if (a->version != b->version) {
        return a->version > b->version;
    }
    if (a->epoch != b->epoch) {
        return a->epoch > b->epoch;
    }
    return a->nonce > b->nonce;
}
/* Decode the manifest or page `name`. Returns false if it is corrupted; *out is then empty. */
bool tier_manifest_decode(enum tier_kind kind, const struct tier_object *name, const uint8_t *data,
                          size_t len, struct tier_manifest *out);
/* Encode `head` with a remote log and objects. The caller frees the result; NULL: out of memory. */
uint8_t *tier_manifest_encode(const Streamit__Internal__Manifest *head,
                              const struct catalog_remote *remote,
                              const struct tier_object *objects, uint32_t count, size_t *len);
void tier_manifest_clear(struct tier_manifest *manifest);
/* Free the producers of a decoded manifest, for a job that keeps the rest. */
void tier_manifest_drop_producers(struct tier_manifest *manifest);
/* Insert the objects of a page before position `at`. Returns false if memory has run out. */
bool tier_manifest_expand(struct tier_manifest *manifest, uint32_t at,
                          const struct tier_manifest *page);
/* The folder that has an object of a manifest or of one of its pages; "?" if it is unknown. */
const char *tier_object_folder(const struct tier_manifest *manifest,
                               const struct tier_object *object);
/* Decode the index of `object`. The caller frees it. Returns NULL if it is corrupted. */
tier_index *tier_index_decode(const struct tier_object *object, const uint8_t *data, size_t len);
/* The byte position of a block. `block` may be the number of blocks. */
static inline uint64_t tier_block_pos(const tier_index *index, size_t block)
{
    return block == 0 ? 0 : index->positions[block - 1];
}
/* The number of blocks from `first` on that fit into `bytes`; at least 1. */
size_t tier_blocks_within(const tier_index *index, size_t first, uint64_t bytes);
/* Check the blocks from `first` on, which `data` holds.
 * @return the number of intact ones in sequence */
size_t tier_blocks_check(const tier_index *index, size_t first, const uint8_t *data, uint64_t len);

/* ---- store.c --------------------------------------------------------------------------------- */

struct tier_io;
typedef void tier_step(struct tier_io *io);

/* One request to the store at a time. Zero it, and set `tiering`. */
struct tier_io {
    struct sti_objects_call call; /* must be first */
    struct broker_tiering *tiering;
    const struct sti_request *request; /* NULL, or the client whose cancellation ends the job */
    /* Results, for the next step. `err` is set unless the status is STI_OK. */
    int status;
    struct sti_err err;
    bool missing;                  /* STI_E_DATA_LOSS: the object is not there at all */
    struct tier_manifest manifest; /* the next step takes or clears these three */
    tier_index *index;
    uint8_t *data;
    size_t intact; /* the number of blocks in `data` */
    /* The rest belongs to store.c. */
    struct sti_task task;
    struct list_node node;
    struct sti_binding objects; /* the instance that runs the call */
    tier_step *next, *after_fetch, *after_marker;
    enum tier_kind kind;
    struct tier_object object;
    const tier_index *blocks_of;
    size_t first_block, block_count, len;
    uint64_t marker_id;
    uint64_t large_len; /* of a large get that waits for its turn, or has it */
    uint8_t tries, byte;
    bool has_short_timeout; /* the deadline of a client has shortened the timeout */
    struct sti_slice slice;
    char key[TIER_KEY_SIZE], marker[32];
};

enum { TIER_LOCATION_SIZE = 101 };

/* The connection to the store. */
struct tier_store {
    pthread_mutex_t mu;                /* for the fields below; the plugin's calls start under it */
    struct sti_binding objects;        /* its vtable is NULL if the node has no such plugin */
    char location[TIER_LOCATION_SIZE]; /* of `objects`, for messages */
    struct list calls;
    struct list large_gets; /* that wait for their turn */
    uint64_t large_bytes;   /* of those that have it */
    bool stopping;
    bool probing, ready;    /* `ready`: the last request has not failed */
    uint64_t verified;      /* the store has the marker of this ID */
    struct sti_err failure; /* of the last probe */
    uint64_t retry_us;
    uint32_t failures;
    struct tier_io probe;
    uint64_t candidate; /* the ID of a marker that this node has written, and not committed yet */
    struct broker_proposal proposal;
};

/* Use another instance, or with a NULL vtable none. The calls of the old one are cancelled. */
void tier_store_set(struct broker_tiering *tiering, const struct sti_binding *objects);
/* Return the present instance, and copy its location unless `location` is NULL. */
struct sti_binding tier_store_get(struct broker_tiering *tiering,
                                  char location[TIER_LOCATION_SIZE]);
/* Continue a job with `status` on the executor, without a request. */
void tier_continue(struct tier_io *io, int status, tier_step *next);
/* These start a request. Statuses: STI_OK, STI_E_UNAVAILABLE, STI_E_TIMED_OUT, STI_E_CANCELLED,
 * STI_E_NO_MEMORY. tier_put stores io->key from slices that stay valid, and tier_put_data from
 * `data`, which is given and may be NULL. tier_list lists the folder io->key. */
void tier_put(struct tier_io *io, const struct sti_slice *slices, uint32_t count, tier_step *next);
void tier_put_data(struct tier_io *io, uint8_t *data, size_t len, tier_step *next);
void tier_list(struct tier_io *io,
               void (*visit)(struct sti_objects_call *call, const char *key, uint64_t len),
               tier_step *next);
void tier_remove(struct tier_io *io, tier_step *next);
/* Check that the store has the marker of this cluster. */
void tier_confirm(struct tier_io *io, tier_step *next);
/* Fetch and check a manifest, a page or an index. One that is missing or corrupted is fetched once
 * more, and then gives STI_E_DATA_LOSS. */
void tier_fetch(struct tier_io *io, enum tier_kind kind, const char *folder, int32_t partition,
                const struct tier_object *object, tier_step *next);
/* The same for `count` blocks. It succeeds if the first one is intact. `index` must stay valid. */
void tier_fetch_blocks(struct tier_io *io, const char *folder, int32_t partition,
                       const struct tier_object *object, const tier_index *index, size_t first,
                       size_t count, tier_step *next);
/* Free the results that nobody has taken. */
void tier_io_clear(struct tier_io *io);
/* Replace the error of tier_fetch by one that names a range of a partition, and report it. */
void tier_report_corruption(struct tier_io *io, const char *topic, int32_t partition, int64_t from,
                            int64_t to);
enum tier_alarm { TIER_ALARM_CORRUPTION, TIER_ALARM_SET_ASIDE, TIER_ALARMS };
/* Show a message about the records in the store in /ready for some time. */
void tier_alarm(struct broker_tiering *tiering, enum tier_alarm alarm, const char *message);
/* End the alarms whose time is over. Returns true if one is still shown. */
bool tier_alarms_expire(struct broker_tiering *tiering, uint64_t now_us);
/* Probe the store if it is not known to work. With `needed`, a first use writes its marker.
 * @return STI_OK if jobs may start; STI_E_WOULD_BLOCK; or the error of the last probe */
[[nodiscard]] int tier_store_check(struct broker_tiering *tiering, bool needed,
                                   struct sti_err *err);
/* End the pause between two probes, because a client waits. */
void tier_store_probe_now(struct broker_tiering *tiering);
/* Return the error of the last probe, or STI_OK. */
[[nodiscard]] int tier_store_failure(struct broker_tiering *tiering, struct sti_err *err);
/* Cancel all requests, and refuse new ones. */
void tier_store_stop(struct broker_tiering *tiering);
/* Run the periodic task of tiering.c soon. Any thread, with any lock. */
void tier_wake(struct broker_tiering *tiering);

/* ---- cache.c, read.c ------------------------------------------------------------------------- */

enum tier_state { TIER_DOWNLOADING, TIER_READY, TIER_FAILED };

/* The lists of entries, in the order of eviction. Those from TIER_RANK_PINNED on are not
 * evicted. */
enum tier_rank {
    TIER_RANK_BLOCKS,
    TIER_RANK_METADATA, /* manifests, pages and indexes */
    TIER_RANK_UNREAD,
    TIER_RANK_PINNED,
    TIER_RANK_DOWNLOADING,
    TIER_RANKS
};

enum { TIER_CLIENT_SLOTS = 1024 };

/* Something from the store that serves the offsets `first` to `end` of a partition. Its range and
 * its content are constant once it is ready. @locks cache.mu */
struct tier_entry {
    struct sti_shared shared; /* must be first */
    struct list_node node, partition_node;
    struct broker_partition *part; /* holds a reference */
    uint32_t generation;
    enum tier_kind kind;
    enum tier_state state;
    int64_t first, end;
    uint64_t cost, pinned, used_us; /* `pinned`: the bytes that count for its client */
    size_t client_key_slot;
    bool unread;   /* a client has asked for it, and has not come back for it yet */
    bool consumed; /* it was used; blocks: up to their end */
    struct tier_entry
        *parent; /* that led to it, referenced; NULL: a manifest, a downloaded index */
    struct tier_object object;
    char folder[CATALOG_FOLDER_SIZE];
    size_t block, block_count;
    struct tier_io io; /* has the content, or the error */
};

/* What the cache has of one partition. The periodic task frees it when it is empty.
 * @locks cache.mu */
struct tier_partition {
    struct broker_partition *part; /* holds a reference; must be first, as the key of the tree */
    struct list_node node, starved_node;
    struct list entries, readers;
};

/* All lists of entries and readers have the least recently used one first. */
struct tier_cache {
    pthread_mutex_t mu;
    void *tree; /* of struct tier_partition, for tsearch */
    struct list partitions;
    struct list starved; /* the partitions that wait for room, in their order */
    struct list entries[TIER_RANKS];
    struct list active_readers, idle_readers;
    uint32_t starved_count, reader_count, active_count;
    uint64_t bytes, pinned;
    uint64_t client_pinned[TIER_CLIENT_SLOTS];
    _Atomic uint64_t client_keys[TIER_CLIENT_SLOTS]; /* for client_key_slot */
    struct broker_periodic_task periodic_task;
};

/* A client that reads a partition in order. @locks cache.mu */
struct tier_reader {
    struct list_node node, partition_node;
    int64_t from, next; /* the offsets of its last read */
    int64_t wanted;     /* the offset of that read if it had to wait; else -1 */
    uint64_t client_key, window, used_us;
    bool active; /* it has read recently, and has a part of the cache */
};

/* One use of the cache. */
struct tier_lookup {
    struct broker_tiering *tiering;
    struct broker_partition *part;
    struct tier_partition *cached; /* set by tier_cache_lock */
    struct broker_remote_view view;
    uint64_t client_key, now_us;
    bool ahead;        /* nobody waits for it yet */
    int64_t blocks_at; /* set by tier_cache_find: the next cached blocks begin here */
};

/* Take cache.mu, and set lookup->cached. */
void tier_cache_lock(struct tier_lookup *lookup);
/* Return the entry that serves `offset` and has the highest kind up to `kind_max`, or NULL.
 * @locks cache.mu held, also for the next four */
struct tier_entry *tier_cache_find(struct tier_lookup *lookup, int64_t offset,
                                   enum tier_kind kind_max);
/* Start to download what follows `parent` at `offset`; the manifest if `parent` is NULL.
 * @param bytes  of blocks
 * @return the new entry; NULL if there is no room: the partition's fetches are woken later */
struct tier_entry *tier_cache_download(struct tier_lookup *lookup, struct tier_entry *parent,
                                       int64_t offset, uint64_t bytes);
/* Return the blocks that have `offset`, or the entry that must be downloaded first; NULL: no room.
 * @param reader  decides how many blocks are downloaded; NULL: one */
struct tier_entry *tier_cache_blocks(struct tier_lookup *lookup, int64_t offset,
                                     const struct tier_reader *reader);
/* Note that a client has got the content or the error of an entry. A failed entry may be freed.
 * @param consumed  the client does not need it again */
void tier_cache_use(const struct tier_lookup *lookup, struct tier_entry *entry, bool consumed);
/* Return the reader that continues at `offset`, or repeats its last read; else a new one. */
struct tier_reader *tier_reader_get(const struct tier_lookup *lookup, int64_t offset);
/* The bytes of one request of a reader, which may be NULL. */
static inline uint64_t tier_reader_piece(const struct tier_reader *reader)
{
    return MAX(reader == NULL ? 0 : reader->window / TIER_PIECES, (uint64_t)TIER_BLOCK_BYTES);
}
/* Free what the cache has of a partition that is closed or no longer tiered. @locks none */
void tier_cache_drop(struct tier_cache *cache, struct broker_partition *part);
/* The index of the first object or block of a ready entry that ends above `offset`. */
size_t tier_entry_search(const struct tier_entry *entry, int64_t offset);
/* Wake the partition that has waited for room the longest. @locks none */
void tier_cache_wake_one(struct tier_cache *cache);
/* The function of the periodic task. It frees what is idle; after the stop, everything. */
uint64_t tier_cache_tick(void *ctx);

/* ---- compare_listing.c ----------------------------------------------------------------------- */

/* A comparison of a manifest with the objects that the store has for its partition. */
struct tier_listing {
    struct tier_io io; /* must be first */
    /* The input. Afterwards the list has the objects of each page in front of that page. */
    struct tier_manifest manifest;
    /* Optional: gets each listed key that the manifest does not name. It must not block. */
    void (*unnamed)(struct tier_listing *listing, const char *key, const char *folder,
                    const struct tier_object *object);
    const struct tier_object *lost; /* the result: the first object that is missing, or NULL */
    /* The rest belongs to compare_listing.c. */
    tier_step *done;
    uint32_t next;
    uint8_t *found; /* for each object, a bit for each kind */
};

/* Run the comparison. The status is that of a request; an unreadable page is reported in `lost`,
 * and nothing is listed then. */
void tier_compare_listing(struct tier_listing *listing, tier_step *done);
/* Free the manifest and the results. */
void tier_listing_clear(struct tier_listing *listing);

/* ---- commit.c -------------------------------------------------------------------------------- */

struct tier_commit {
    struct catalog_commit value;
    struct list_node node;
    struct tier_io *io;
    tier_step *next;
};

extern const struct broker_proposal_kind tier_commit_proposals;
/* Propose a commit until the cluster state has decided. Statuses: STI_OK, STI_E_STALE_EPOCH (it can
 * never be committed), STI_E_CANCELLED (the node stops). */
void tier_commit(struct tier_io *io, struct tier_commit *commit, tier_step *next);
/* Cancel the commits that wait, and all later ones. */
void tier_commits_stop(struct broker_tiering *tiering);

/* ---- upload.c, publish.c --------------------------------------------------------------------- */

/* The object that is being uploaded. The buffers hold the arrays of its index. */
struct tier_upload {
    struct tier_object object;
    int64_t limit;
    struct buffer slices, ends, positions, max_timestamps, crcs, aborted;
    uint64_t block_pos;
    int64_t block_timestamp;
    uint32_t block_crc, markers;
    bool has_empty;
    tier_step *done;
};

/* The next version of a remote log; on a follower, only the download of its remote snapshot. */
struct tier_publish {
    struct tier_io io;             /* must be first */
    struct broker_partition *part; /* borrowed from its struct tier_log */
    struct broker_remote_view view;
    /* Inputs. */
    bool checked;           /* the last listing of the manifests is still valid; also a result */
    int64_t upload_end;     /* upload closed segments up to here; -1: nothing */
    uint16_t attempt;       /* grows with each publish of this leader from the same version */
    bool uploads_all;       /* also the active segment */
    int64_t now_ms;         /* for retention by time; -1: the clock is not trusted */
    _Atomic uint32_t *slot; /* counts the job while it uses the store */
    /* Results. */
    _Atomic bool ended;
    bool adopted; /* it continues a manifest that the cluster state does not have */
    /* The rest belongs to the job. */
    char folder[CATALOG_FOLDER_SIZE];
    struct tier_object newest; /* of the listed manifests */
    struct tier_object next;   /* the oldest of them that descends from the committed version */
    bool has_listed;
    bool rebuilt; /* it replaces a lost manifest, and the local log has all records of the store */
    struct broker_proposal proposal;
    Streamit__Internal__KeptVersions kept; /* those that it leaves behind; `last` is 0 if none */
    struct tier_manifest left;             /* the newest of them; empty if it cannot be read */
    char aside[CATALOG_FOLDER_SIZE];       /* gets a copy of `left`; "" until it is looked for */
    uint32_t aside_number;                 /* of that folder */
    bool aside_is_used;                    /* it has another manifest of the partition */
    int64_t old_start, old_end;            /* of the version before */
    int64_t lost_page_end;                 /* of a page that cannot be read; else 0 */
    struct tier_manifest manifest;
    struct tier_commit commit;
    struct buffer epochs, epoch_starts;
    struct producers producers;
    struct producers_limits limits;
    Streamit__Internal__RemoteState state;
    uint32_t object_count; /* uploaded so far */
    uint64_t object_bytes; /* of those */
    struct tier_upload upload;
    struct broker_remote_snapshot_offer offer;
};

/* Upload one object with the batches from the new remote log's end on that begin below `limit`, and
 * add it to the manifest. It ends with their local segment at the latest. Statuses: those of a
 * request and of storage's `read`. */
void tier_upload(struct tier_publish *publish, int64_t limit, tier_step *done);
/* Advance the new remote log over the batches that end at or below `offset`, without an upload.
 * Blocks.
 * @return STI_OK, or an error of storage's `headers` */
[[nodiscard]] int tier_skip(struct tier_publish *publish, int64_t offset, struct sti_err *err);
/* True if the local segment that has `offset` is closed, and ends at or below `limit`. */
bool tier_segment_is_closed(struct broker_partition *part, int64_t offset, int64_t limit);
/* True if retention drops the first object of a remote log. */
bool tier_is_expired(struct broker *broker, const struct broker_remote_view *view,
                     const struct catalog_remote *remote, int64_t now_ms);
/* True if the cluster state counts the age of the first object from a time in the future. The next
 * version corrects that. */
bool tier_has_future_age(struct broker *broker, const struct broker_remote_view *view,
                         int64_t now_ms);
/* Start a job whose inputs are set. It sets `ended` and io.status last; then the caller frees
 * it. */
void tier_publish_start(struct tier_publish *publish);

/* ---- gc.c ------------------------------------------------------------------------------------ */

/* The removal of objects that a partition no longer needs, or of a deleted remote log. */
struct tier_gc {
    struct tier_listing listing;    /* must be first */
    struct broker_partition *part;  /* borrowed; NULL for a deleted log */
    struct broker_remote_view view; /* its committed version names the manifest to go by */
    char folder[CATALOG_FOLDER_SIZE];
    bool forgets; /* a deleted log leaves the cluster state if it is empty */
    /* Results. */
    _Atomic bool ended;
    bool has_more;  /* there are more objects to remove than one job takes */
    uint32_t count; /* of `keys` */
    uint32_t kept;  /* objects with records that stay although the manifest does not name them */
    /* The rest belongs to the job. */
    char *adopted_folders;
    int64_t copied_end; /* restored topics of this cluster may read the offsets below it */
    uint32_t asides;    /* a deleted log: the number of the last folder that was listed for it */
    struct buffer keys; /* each with its terminating zero */
    size_t pos;         /* in `keys`, or in `adopted_folders` while manifests are listed */
    struct broker_proposal proposal;
};

/* Start a job whose inputs are set. It ends like that of tier_publish_start. */
void tier_gc_start(struct tier_gc *gc);

/* ---- scan.c, restore.c ----------------------------------------------------------------------- */

enum {
    TIER_CANDIDATES = 4, /* the newest manifests of a partition that a call tries */
    TIER_PARALLEL = 16   /* the most workers of a call */
};

/* A partition of a remote log in the store. */
struct tier_found {
    char folder[CATALOG_FOLDER_SIZE];
    int32_t partition;
    uint32_t count;
    struct tier_object names[TIER_CANDIDATES]; /* the newest first */
    struct tier_manifest manifest;             /* the one that was chosen, or empty */
    struct sti_remote_partition info;
};

struct tier_call;

/* One of the jobs that share the items of a call. */
struct tier_worker {
    struct tier_listing listing; /* must be first */
    struct tier_call *job;
    uint32_t item;
    uint32_t step;    /* 0 at the start of an item */
    uint32_t repeats; /* likewise */
    uint64_t nonce;   /* of the manifest that is verified */
    size_t block;
    tier_index *index;
    struct sti_remote_partition info;
};

/* A call of an operator. */
struct tier_call {
    struct tier_io io; /* must be first */
    struct sti_remote_call *call;
    void *tree;          /* of struct tier_found, for tsearch */
    struct buffer found; /* pointers to the same; sorted by folder and partition after the scan */
    bool too_many;
    pthread_mutex_t mu; /* for the visitors, and for the next three fields and io.status */
    uint32_t next_item, item_count, workers;
    void (*work)(struct tier_worker *worker);
    tier_step *after;
    uint8_t topic_id[16];         /* VERIFY */
    struct tier_restore *restore; /* RESTORE; one allocation */
};

static inline struct tier_found **tier_found_all(const struct tier_call *job, uint32_t *count)
{
    *count = (uint32_t)(job->found.len / sizeof(struct tier_found *));
    return (struct tier_found **)(void *)job->found.data;
}

/* Find the partitions of the remote logs whose names may be call->topic. */
void tier_scan(struct tier_call *job, tier_step *next);
/* Run `work` for `count` items, `parallel` at a time, and then `after`. Each work ends with
 * tier_work_done. After a failure no further item starts, and job->io has the error. */
void tier_fan_out(struct tier_call *job, uint32_t count, uint32_t parallel,
                  void (*work)(struct tier_worker *worker), tier_step *after);
void tier_work_done(struct tier_worker *worker, int status);
/* Describe the log whose `count` partitions begin at `found`. `out` borrows from them.
 * @param name  receives the name if no manifest has it */
void tier_describe(struct broker *broker, struct tier_found *const *found, uint32_t count,
                   char name[CATALOG_FOLDER_SIZE], struct sti_remote_topic *out);
/* The number of partitions from `found` on that have the same folder. */
uint32_t tier_log_length(struct tier_found *const *found, uint32_t count);
/* Respond to the call with io->status, and free it. */
void tier_call_end(struct tier_io *io);
/* The step of a restore that follows the scan. */
void tier_restore(struct tier_io *io);

/* ---- tiering.c ------------------------------------------------------------------------------- */

/* NULL until the node has an object store, which a reload can add. */
typedef struct sti_metric *_Atomic tier_metric;

struct tier_metrics {
    tier_metric requests[4], failures; /* put, get, list, remove */
    tier_metric uploaded, downloaded, served, corruption;
    tier_metric cache_bytes, bytes, upload_lag, failing, removals, store_up;
};

struct broker_tiering {
    struct broker *broker;
    const struct broker_tiering_conf *conf;
    uint64_t cache_bytes_max;
    uint32_t page_objects; /* TIER_PAGE_OBJECTS; tests lower it */
    struct sti_work *work;
    struct tier_metrics metrics;
    struct tier_store store;
    struct tier_cache cache;
    struct broker_proposal_queue commits;
    struct broker_periodic_task periodic_task;
    _Atomic bool started;
    _Atomic uint32_t log_count, uploads, downloads, calls;
    _Atomic uint64_t alarm_until_us[TIER_ALARMS]; /* /ready shows it until then; 0: not shown */
    pthread_mutex_t mu;                           /* a leaf, for `arrivals` */
    struct list arrivals;
    /* The rest belongs to the periodic task. */
    struct list logs; /* of struct tier_log */
    uint32_t gc_jobs;
    struct tier_gc *removal;
    struct list emptied;    /* the deleted logs that this controller has worked on */
    uint64_t removals_seen; /* the version of image->removals that `emptied` has */
    bool upload_reported;
};

#endif /* STREAMIT_BROKER_TIERING_INTERNAL_H */
