/* catalog.h -- the cluster state machine: it computes the next image from an image and a command.
 *
 * Commands arrive through the metadata log, in the same order on every node. They are applied
 * deterministically: no clock, no randomness, no I/O. Every precondition is checked when a command
 * is applied, because the state may have changed since it was proposed. The effects on this node,
 * such as opening partitions, are left to topics/apply.c, which compares the two images.
 */
#ifndef STREAMIT_BROKER_CATALOG_CATALOG_H
#define STREAMIT_BROKER_CATALOG_CATALOG_H

#include <string.h>

#include "broker/catalog/image.h"
#include "streamit/auth.h"
#include "streamit/metadata.h"

struct ProtobufCMessage;
struct Streamit__Internal__RemoteRow;

/* Feature levels (decisions/metadata.md#feature-levels). A release raises CATALOG_LEVEL when it
 * writes a command, a file or a peer call that the previous release cannot read. It uses the new
 * format only after the cluster has finalized that level (catalog_level_finalized). The `version`
 * of a command is the level that it needs; every node refuses the command until that level is
 * finalized.
 *
 * A node serves only from CATALOG_LEVEL_SERVING on (cluster/levels.c), so requests check no level
 * up to that one. Commands still do, because stored logs replay through every level. */
enum {
    CATALOG_LEVEL_COMPARE_LOGS = 3,    /* rules for data folders that may be copies */
    CATALOG_LEVEL_SPREAD_FAILOVER = 3, /* elections even out the leaders of a topic */
    CATALOG_LEVEL_PRODUCER_KEY = 3,    /* producer IDs have owners */
    CATALOG_LEVEL_FENCED_JOINS = 3, /* new partitions do not keep a fenced node from registering */
    CATALOG_LEVEL_TIERING = 4,      /* remote logs in an object store */
    CATALOG_LEVEL_QUEUES = 5,       /* the settings of groups */
    CATALOG_LEVEL_LAST_COPIES = 6,  /* an unclean election keeps may_lack_records */
    CATALOG_LEVEL_KEPT_DRAINS = 6,  /* a drain gives no leader to another drained node */
    CATALOG_LEVEL_REPAIR = 6, /* automatic moves, and moves that end while a replica is down */
    CATALOG_LEVEL_SYNCED_MOVES = 7,  /* a move drops replicas only after the others have synced */
    CATALOG_LEVEL_NEXT_LEADER = 7,   /* a leader that gives up is followed by the next replica */
    CATALOG_LEVEL_DEFAULT_SYNCS = 8, /* elections rely on the default flush.policy */
    CATALOG_LEVEL_CLAIMS = 8,  /* the deletion of a claimed topic is refused when it is applied */
    CATALOG_LEVEL_SERVING = 8, /* every cluster finalizes this level by itself */
    CATALOG_LEVEL = 8          /* the highest level that this release supports */
};

/* True if the cluster has finalized `level`, so that its formats and rules may be used. */
static inline bool catalog_level_finalized(const struct catalog_image *image, uint32_t level)
{
    return image->level >= level;
}

/* True if the cluster has a key for producer IDs. It never changes afterwards. */
static inline bool catalog_has_producer_key(const struct catalog_image *image)
{
    return (image->producer_key[0] | image->producer_key[1]) != 0;
}

/* Returns CATALOG_LEVEL. In a build with fault points, the environment variable
 * STREAMIT_FEATURE_LEVEL overrides it, so that tests can simulate a newer release. */
uint32_t catalog_level(void);

/* Apply one encoded command.
 * @param out      the next image, with a reference; NULL after an error
 * @param verdict  out: the result of the command, which is the same on every node:
 *     STI_OK, STI_E_ALREADY_EXISTS, STI_E_UNKNOWN_TOPIC, STI_E_UNKNOWN_PARTITION
 *     STI_E_INVALID_ARGUMENT  malformed, fewer partitions than before, or an invalid ISR
 *     STI_E_RESOURCE_EXHAUSTED  the command would exceed a limit that it carries
 *     STI_E_CONFIG            the settings of a group would be invalid
 *     STI_E_PRECONDITION      the state is not what the command expects
 *     STI_E_STALE_EPOCH       the command names an old epoch, incarnation or version
 *     STI_E_UNSUPPORTED       its feature level is not finalized, or a node is too old
 *     STI_E_NOT_CONTROLLER    another controller has taken over
 *     STI_E_IN_USE            the node ID belongs to another node that is up
 *     STI_E_NOT_FOUND         the node is not registered
 * @return STI_OK, or a fatal error: STI_E_UNSUPPORTED (unknown command or feature level),
 * STI_E_DATA_LOSS (cannot be decoded) */
[[nodiscard]] int catalog_apply(const struct catalog_image *image, uint64_t index,
                                const void *command, size_t len, struct catalog_image **out,
                                int *verdict, struct sti_err *err);
/* Write an image to `sink`. @return STI_OK, STI_E_NO_MEMORY, or an error of the sink */
[[nodiscard]] int catalog_snapshot(const struct catalog_image *image,
                                   const struct sti_metadata_sink *sink, struct sti_err *err);
/* Build an image from a snapshot.
 * @param out  the image, with a reference; NULL after an error
 * @return STI_OK, STI_E_DATA_LOSS, STI_E_UNSUPPORTED */
[[nodiscard]] int catalog_restore(uint64_t index, const void *data, size_t len,
                                  struct catalog_image **out, struct sti_err *err);

/* ---- command.c: each encoder returns bytes that the caller frees, or NULL if out of memory -- */

/* The limits that apply to a command which adds partitions. 0: no limit. Options can differ between
 * nodes, so the command carries them. Any other value than 0 needs CATALOG_LEVEL_TOPIC_LIMITS. */
struct catalog_limits {
    uint32_t topics, partitions;                       /* of the cluster */
    uint32_t topics_per_client, partitions_per_client; /* of the topic's owner */
};

struct catalog_create {
    const char *name;
    const uint8_t *id;
    int32_t partitions, replication;
    const int32_t *replicas; /* node IDs from catalog_place, one partition after another */
    const struct catalog_setting *settings;
    uint32_t setting_count;
    const char *owner; /* NULL or "": none. It needs CATALOG_LEVEL_TOPIC_OWNERS */
    struct catalog_limits limits;
    const struct catalog_remote *remotes;  /* NULL, or those of a restored topic */
    const char *adopted_folders, *sources; /* with `remotes`: see struct catalog_topic */
};

/* Create a topic. */
uint8_t *catalog_encode_create(const struct catalog_create *create, size_t *len);

struct catalog_alter {
    const uint8_t *id;       /* NULL: change the defaults for all topics */
    int32_t partitions;      /* new total; 0: unchanged */
    const int32_t *replicas; /* node IDs of the new partitions */
    uint32_t replica_count;
    const struct catalog_setting *settings; /* a NULL value resets a setting to its default */
    uint32_t setting_count;
    /* The verdict is STI_E_STALE_EPOCH unless catalog_setting still gives these values. */
    const struct catalog_setting *expected;
    uint32_t expected_count;
    /* The verdict is also STI_E_STALE_EPOCH if the topic has more partitions. 0: no limit. */
    int32_t paid_partitions;
    struct catalog_limits limits;
    bool stays_durable; /* the storage changes, and both the old and the new one can sync */
};

/* The replicas that may end their mark `unsynced` now: the leader, and after it the others. */
uint32_t catalog_next_to_sync(const struct catalog_partition *p);

/* Add partitions to a topic, or change settings. */
uint8_t *catalog_encode_alter(const struct catalog_alter *alter, size_t *len);
/* Delete a topic. */
uint8_t *catalog_encode_delete(const uint8_t id[16], size_t *len);
/* Increment the leader epoch of each partition that `leader` leads in these topics. With `count` 0,
 * the command applies to all topics. */
uint8_t *catalog_encode_epoch_bump(const uint8_t *const *ids, uint32_t count, int32_t leader,
                                   size_t *len);
/* Raise all leader epochs of these topics by `by`. This skips epochs that lost nodes may have used,
 * or that were used after a backup of the metadata. With `count` 0, the command applies to all
 * topics, and the next registration distrusts the ISRs, as after `streamit cluster recover`. */
uint8_t *catalog_encode_recovery_bump(const uint8_t *const *ids, uint32_t count, int32_t by,
                                      size_t *len);
/* Allocate `count` producer IDs, starting at `first`. Lower IDs are never allocated afterwards. The
 * verdict is STI_E_PRECONDITION if `first` was already allocated or skipped. */
uint8_t *catalog_encode_producer_ids(int64_t first, int32_t count, size_t *len);

/* A change of the in-sync replicas of one partition. */
struct catalog_isr {
    const uint8_t *id; /* the topic ID */
    int32_t partition;
    int32_t partition_epoch, leader_epoch; /* the change is refused if either has changed */
    const int32_t *nodes;                  /* the new ISR, including the leader */
    const uint64_t *incarnations; /* of `nodes`, as seen by the leader; NULL: not checked */
    uint32_t count;
    const int32_t *lost; /* nodes that leave the ISR because they lack acknowledged records */
    uint32_t lost_count;
};

/* Change the ISR of partitions. The verdict comes from the first change that is refused; the other
 * changes are still applied. */
uint8_t *catalog_encode_isr(const struct catalog_isr *changes, uint32_t count, size_t *len);

/* This enum, catalog_node_end and catalog_node_action mirror the enums in cluster.proto. */
enum catalog_replica_state {
    CATALOG_BEHIND = 0,
    CATALOG_MAY_LACK_RECORDS = 1,
    CATALOG_UNWRITABLE = 2,
    CATALOG_LOST = 3
};

/* A node's report on the state of its own replica. */
struct catalog_report {
    const uint8_t *id;
    int32_t partition, partition_epoch;
    int32_t node;
    uint64_t incarnation;
    enum catalog_replica_state state;
    bool keeps_syncing; /* only for catalog_encode_synced: it ends the mark `unsynced` */
};

/* Returns the state that a replica reports in order to stop being electable, as after an I/O error.
 * The cluster forgets an unwritable replica, although its disk may have the last copy of a record.
 * So the result is CATALOG_MAY_LACK_RECORDS. But if no other replica can take over, it is a state
 * that leaves this one in place.
 * @param replica  an index into p->replicas
 * @param corrupt  the log is corrupt, so that waiting for its disk does not help */
enum catalog_replica_state catalog_failure_state(const struct catalog_image *image,
                                                 const struct catalog_partition *p, int replica,
                                                 bool corrupt);
/* Report that a replica is behind, doubtful, unwritable or lost. */
uint8_t *catalog_encode_report(const struct catalog_report *report, size_t *len);
/* Report that replicas in catalog_partition.syncing or catalog_next_to_sync have synced their logs.
 * Each sync must have begun in the partition epoch of its report; `state` is not used. The verdict
 * comes from the first report that is refused; the others are still applied. */
uint8_t *catalog_encode_synced(const struct catalog_report *reports, uint32_t count, size_t *len);

enum catalog_node_end {
    CATALOG_END_KILLED = 0,
    CATALOG_END_STOPPED = 1,
    CATALOG_END_POWER_LOST = 2
};

/* The registration of a node that has started, or whose listeners or security have changed. */
struct catalog_register {
    const struct catalog_node *node;
    const uint64_t *known; /* earlier incarnations that the data folder has recorded */
    uint32_t known_count;
    uint32_t empty_count;
    const uint8_t *const *empty; /* IDs of topics whose storage is not durable */
    bool empty_unlisted;         /* there are such topics, but too many for `empty` */
    enum catalog_node_end end;   /* how the previous process ended */
    uint64_t seen;               /* index of the image on which the registration is based */
};

/* Register a node. */
uint8_t *catalog_encode_register(const struct catalog_register *reg, size_t *len);

enum catalog_node_action {
    CATALOG_FENCE = 0,
    CATALOG_UNFENCE = 1,
    CATALOG_DRAIN = 2,
    CATALOG_UNDRAIN = 3,
    CATALOG_REMOVE = 4
};

/* Fence, unfence, drain, undrain or remove a node.
 * @param incarnation  the command is refused for another incarnation; 0: not checked
 * @param term         the term of the proposing controller; 0 if no controller proposes it */
uint8_t *catalog_encode_node(int32_t node, uint64_t incarnation, enum catalog_node_action action,
                             uint64_t term, size_t *len);

struct catalog_elect {
    const uint8_t *id;
    int32_t partition, partition_epoch;
    int32_t leader;   /* -1: the first replica that can lead */
    bool accept_loss; /* allow a leader that may lack acknowledged records */
    bool compared;    /* the logs were compared after a restart, and `leader` has every record */
    uint32_t shorter; /* with `compared`: the set of replicas with shorter logs than `leader` */
};

/* Elect leaders. `term` is the term of the proposing controller, or 0 for an operator. */
uint8_t *catalog_encode_elect(const struct catalog_elect *elections, uint32_t count, uint64_t term,
                              size_t *len);

struct catalog_move {
    const uint8_t *id;
    int32_t partition, partition_epoch;
    const int32_t *replicas;
    uint32_t replica_count;
    enum catalog_move_reason reason; /* an automatic one needs CATALOG_LEVEL_REPAIR */
};

/* Start moving partitions to the given replicas. */
uint8_t *catalog_encode_reassign(const struct catalog_move *moves, uint32_t count, size_t *len);
/* Finalize a feature level. `key` has random bits, which become the key of producer IDs if the
 * level needs one and the cluster has none.
 * @param is_new  no node has ever registered with a lower level */
uint8_t *catalog_encode_level_and_key(uint32_t level, const uint64_t key[2], bool is_new,
                                      size_t *len);
/* Finalize a feature level without a key. */
static inline uint8_t *catalog_encode_level(uint32_t level, size_t *len)
{
    const uint64_t none[2] = {0, 0};
    return catalog_encode_level_and_key(level, none, false, len);
}

struct catalog_strings {
    char **items;
    size_t count;
};

/* Change the entries of the auth plugin. The verdict is STI_E_STALE_EPOCH if their version is not
 * `version`. */
uint8_t *catalog_encode_access(uint64_t version, const struct catalog_strings *remove,
                               const struct catalog_strings *add, size_t *len);

/* The next version of the remote log of one partition. */
struct catalog_commit {
    uint8_t id[16]; /* the topic ID */
    int32_t partition;
    uint32_t generation; /* refused unless this, `replaces` and remote.epoch are current */
    uint64_t replaces;   /* a version */
    struct catalog_remote remote;
};

/* Commit remote logs. Each commit is applied or refused by itself. */
uint8_t *catalog_encode_commit(const struct catalog_commit *const *commits, uint32_t count,
                               size_t *len);
/* Name the marker of the cluster's store, unless it has one. With a folder in `emptied` instead of
 * "", remove that from image->removals. */
uint8_t *catalog_encode_store(uint64_t store_id, const char *emptied, size_t *len);
/* Convert a remote log from and to its message. */
struct catalog_remote catalog_remote_of(const struct Streamit__Internal__RemoteRow *m);
void catalog_remote_message(const struct catalog_remote *remote,
                            struct Streamit__Internal__RemoteRow *m);

/* ---- remote_logs.c -------------------------------------------------------------------------- */

#define CATALOG_TIERED            "remote.storage.enable"
#define CATALOG_COPY_DISABLE      "remote.log.copy.disable"
#define CATALOG_DELETE_ON_DISABLE "remote.log.delete.on.disable"
#define CATALOG_TIERED_COMPACTED                                                                   \
    "a topic with " CATALOG_TIERED "=true cannot be compacted: use cleanup.policy=delete"

enum { CATALOG_FOLDER_NAME_MAX = 200, CATALOG_FOLDER_SIZE = CATALOG_FOLDER_NAME_MAX + 34 };

/* Write the name of a topic's remote log in the store, "TOPIC.ID". A long topic name is cut. */
void catalog_remote_folder(const struct catalog_topic *topic, char folder[CATALOG_FOLDER_SIZE]);
/* A checksum of the own settings and the partition count of a topic. */
uint32_t catalog_settings_crc(const struct catalog_topic *topic);
/* Copy the next folder of a list such as catalog_topic.adopted_folders. Returns false at its
 * end. */
bool catalog_folders_next(const char **list, char folder[CATALOG_FOLDER_SIZE]);
/* True if such a list has the folder. */
bool catalog_folders_have(const char *list, const char *folder);
/* True if the folder is in image->removals. */
bool catalog_is_being_removed(const struct catalog_image *image, const char *folder);
/* True if a topic writes to the folder, has taken it over, or reads from it. */
bool catalog_is_in_use(const struct catalog_image *image, const char *folder);
/* Check that a new topic may have these lists: see struct catalog_topic.
 * @return STI_OK, STI_E_PRECONDITION */
[[nodiscard]] int catalog_check_restore(const struct catalog_image *image, const char *sources,
                                        const char *adopted_folders, struct sti_err *err);
/* Check the settings of a draft against the rules of tiering. Its `remotes` are the old ones.
 * @return STI_OK, STI_E_INVALID_ARGUMENT, STI_E_RESOURCE_EXHAUSTED */
[[nodiscard]] int catalog_check_tiering(const struct catalog_image *image,
                                        const struct catalog_topic *draft, struct sti_err *err);

/* ---- preparing commands --------------------------------------------------------------------- */

/* The effective min.insync.replicas of a topic, for a partition with `replicas` replicas. */
uint32_t catalog_min_insync(const struct catalog_topic *topic, uint32_t replicas);
/* True if the topic or the cluster's defaults store flush.policy=commit, or a setting of Kafka that
 * requires it. Every node then syncs, whatever its version and its options. */
bool catalog_syncs_commits(const struct catalog_topic *topic);
/* True if every node that takes partitions has registered `commit` as its default flush.policy.
 * Before CATALOG_LEVEL_DEFAULT_SYNCS, this can be false on one node and true on another. */
bool catalog_nodes_sync(const struct catalog_image *image);
/* True if elections may rely on the default flush.policy of the nodes. */
bool catalog_default_syncs(const struct catalog_image *image);
/* True if every in-sync replica of the topic syncs a record before it is acknowledged.
 * @param default_syncs  the result of catalog_default_syncs */
bool catalog_replicas_sync(const struct catalog_topic *topic, bool default_syncs);
/* The first node that keeps catalog_nodes_sync false, or -1. */
int32_t catalog_node_without_syncs(const struct catalog_image *image);
/* True if the topic has unclean.leader.election.enable. */
bool catalog_allows_unclean(const struct catalog_topic *topic);
/* Returns the set of a partition's replicas whose nodes are up. */
uint32_t catalog_replicas_up(const struct catalog_image *image, const struct catalog_partition *p);
/* Returns the node of an in-sync replica that can take over from the leader, or -1. A node that is
 * fenced or avoids leading cannot. */
int32_t catalog_successor(const struct catalog_image *image, const struct catalog_partition *p);

/* The internal topic for the offsets of consumer groups. */
#define CATALOG_OFFSETS_TOPIC      "__consumer_offsets"
#define CATALOG_TRANSACTIONS_TOPIC "__transaction_state"

/* True for the name of a topic in which coordinators store their state. */
static inline bool catalog_is_state_topic(const char *name)
{
    return strcmp(name, CATALOG_OFFSETS_TOPIC) == 0 ||
           strcmp(name, CATALOG_TRANSACTIONS_TOPIC) == 0;
}

/* A plugin's claim is stored among the settings of its topic, under keys that are not in their
 * table. So clients neither see nor copy them, and older releases keep them. */
#define CATALOG_CLAIM        "claim"  /* the plugin's instance; "" after a release */
#define CATALOG_CLAIM_PREFIX "claim." /* and the key of a setting: the value that it depends on */

/* The instance of the plugin that has claimed a topic, or NULL. `topic` may be NULL. */
static inline const char *catalog_claimant(const struct catalog_topic *topic)
{
    const char *instance = catalog_setting(topic, CATALOG_CLAIM, NULL);
    return instance != NULL && instance[0] != '\0' ? instance : NULL;
}

/* True if a topic holds the state of the node or of a plugin. Its replicas follow the number of
 * nodes. */
static inline bool catalog_is_internal(const struct catalog_topic *topic)
{
    return sti_topic_is_internal(topic->name) || catalog_claimant(topic) != NULL;
}

/* True if a reassignment of any partition of a topic is in progress. */
static inline bool catalog_is_moving(const struct catalog_topic *topic)
{
    for (int32_t i = 0; i < topic->partition_count; i++) {
        if (topic->partitions[i].target > 0) {
            return true;
        }
    }
    return false;
}

enum { CATALOG_REPLICATION_DEFAULT = 3 };

/* CATALOG_REPLICATION_DEFAULT, or the number of brokers if there are fewer, counting those that are
 * down.
 * @param expected  the number of configured nodes; those that have not registered count as
 *                  brokers */
int32_t catalog_default_replication(const struct catalog_image *image, uint32_t expected);
/* Check that the cluster has enough nodes for a replication factor, counting nodes that are down.
 * @param expected  the number of configured nodes; some may not have registered yet
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int catalog_check_replication(const struct catalog_image *image, uint32_t expected,
                                            int32_t replication, struct sti_err *err);
/* Check that there is room for more topics and partitions. With a share, the last eighth of a total
 * is only for owners that would then have at most a sixteenth of that share.
 * @param name, owner  of the topic. The owner "" has no share, and is never that small
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED */
[[nodiscard]] int catalog_check_limits(const struct catalog_image *image,
                                       const struct catalog_limits *limits, const char *name,
                                       const char *owner, uint32_t topics, uint32_t partitions,
                                       struct sti_err *err);

/* Check that an existing partition may move to these nodes.
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int catalog_check_move(const struct catalog_image *image,
                                     const struct catalog_topic *topic, int32_t partition,
                                     const int32_t *replicas, size_t count, struct sti_err *err);

/* Allocate a repeated field for protobuf-c: an array of `count` pointers, each to a zeroed message
 * of `size` bytes. Returns one block that the caller frees, or NULL if out of memory. */
void *catalog_alloc_repeated(size_t count, size_t size);

/* Encode a protobuf message. Returns bytes that the caller frees, or NULL if out of memory. */
uint8_t *catalog_pack(const struct ProtobufCMessage *message, size_t *len);

#endif /* STREAMIT_BROKER_CATALOG_CATALOG_H */
