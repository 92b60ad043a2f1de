/* catalog.h -- the cluster state machine: from one image and a command to the next image.
 *
 * Commands arrive through the metadata log, in the same order on every node, and are applied
 * deterministically: no clock, no randomness, no I/O. Every precondition is checked here, when a
 * command is applied, because the state may have moved since it was proposed. What follows on this
 * node (opening partitions, deleting folders) is not done here: topics/apply.c compares the two
 * images.
 */
#ifndef STREAMIT_BROKER_CATALOG_CATALOG_H
#define STREAMIT_BROKER_CATALOG_CATALOG_H

#include "broker/catalog/image.h"
#include "streamit/metadata.h"

struct ProtobufCMessage;

/* Feature levels. A version that writes something that the version before cannot read, in a
 * command, a file or a call to another node, raises CAT_LEVEL, and writes it only if the level of
 * the image, which is the finalized one, has reached it. A command has the level that it needs as
 * its version; until that is finalized, every node refuses it. Decision 0055. */
enum { CAT_LEVEL = 2 /* the highest that this version supports */ };

/* CAT_LEVEL. In a build with fault points STREAMIT_FEATURE_LEVEL in the environment replaces it, so
 * that tests have a newer version. */
uint32_t cat_level(void);

/* Apply one encoded command.
 * @param out      the next image, with a reference; NULL with an error
 * @param verdict  out: STI_OK, STI_E_ALREADY_EXISTS, STI_E_UNKNOWN_TOPIC, STI_E_INVALID_ARGUMENT
 * (fewer partitions than before; in-sync replicas without the leader, or that are no replicas),
 * STI_E_UNKNOWN_PARTITION, STI_E_PRECONDITION (the state is not what the command expects),
 * STI_E_STALE_EPOCH (nor is an epoch), STI_E_UNSUPPORTED (its feature level is not finalized, or a
 * node is too old), STI_E_NOT_CONTROLLER (another one has taken over), STI_E_IN_USE (the id of a
 * node that is up), STI_E_NOT_FOUND (no such node)
 * @return STI_OK; fatal: STI_E_UNSUPPORTED (not known), STI_E_DATA_LOSS (undecodable),
 * STI_E_NO_MEMORY */
int cat_apply(const struct cat_image *image, uint64_t index, const void *command, size_t len,
              struct cat_image **out, int *verdict, struct sti_err *err);
int cat_snapshot(const struct cat_image *image, const struct sti_metadata_sink *sink,
                 struct sti_err *err);
/* @param out  the image that was written, with a reference; NULL with an error
 * @return STI_OK, STI_E_DATA_LOSS, STI_E_UNSUPPORTED, STI_E_NO_MEMORY */
int cat_restore(uint64_t index, const void *data, size_t len, struct cat_image **out,
                struct sti_err *err);

/* ---- encoding of commands (command.c): malloc'ed bytes, the caller frees; NULL without memory
 * ---- */

struct cat_create {
    const char *name;
    const uint8_t *id;
    int32_t partitions, replication;
    const int32_t *replicas; /* of all partitions, one after another: cat_place */
    const struct cat_setting *settings;
    uint32_t setting_count;
};

uint8_t *cat_encode_create(const struct cat_create *create, size_t *len);

struct cat_alter {
    const uint8_t *id;  /* NULL: the settings are for all topics without a value of their own */
    int32_t partitions; /* new total; 0: unchanged */
    const int32_t *replicas; /* of the new ones */
    uint32_t replica_count;
    const struct cat_setting *settings; /* with value NULL one goes back to its default */
    uint32_t setting_count;
};

uint8_t *cat_encode_alter(const struct cat_alter *alter, size_t *len);
uint8_t *cat_encode_delete(const uint8_t id[16], size_t *len);
/* The leader epochs of the partitions of these topics that `leader` leads grow by one; without ids
 * those of all topics. */
uint8_t *cat_encode_epoch_bump(const uint8_t *const *ids, uint32_t count, int32_t leader,
                               size_t *len);
/* Raise leader epochs by `by`, past those that lost nodes used or that were used after a
 * backup of the metadata. @param id  of a topic; NULL: all */
uint8_t *cat_encode_recovery_bump(const uint8_t *id, int32_t by, size_t *len);
/* Take `count` producer ids from `first` on. Those below are not given any more. Refused with
 * STI_E_PRECONDITION if `first` was given or passed over. */
uint8_t *cat_encode_producer_ids(int64_t first, int32_t count, size_t *len);

/* A change of the in-sync replicas of one partition. */
struct cat_isr {
    const uint8_t *id; /* of the topic */
    int32_t partition;
    int32_t partition_epoch, leader_epoch; /* that it has; refused in others */
    const int32_t *nodes;                  /* the leader and other replicas */
    const uint64_t *incarnations;          /* of those, as the leader knows them; NULL: any */
    uint32_t count;
    const int32_t *lost; /* members that leave because they lack acknowledged records */
    uint32_t lost_count;
};

/* The verdict is that of the first row that was refused; the others are applied all the same. */
uint8_t *cat_encode_isr(const struct cat_isr *rows, uint32_t count, size_t *len);

/* The numbers of these enums are those of cluster.proto, which explains them. */
enum cat_replica_state { CAT_BEHIND = 0, CAT_DOUBTFUL = 1, CAT_FAULTY = 2, CAT_LOST = 3 };

/* What a node says of its own replica. */
struct cat_report {
    const uint8_t *id;
    int32_t partition, partition_epoch;
    int32_t node;
    uint64_t incarnation;
    enum cat_replica_state state;
};

uint8_t *cat_encode_report(const struct cat_report *report, size_t *len);

enum cat_node_end { CAT_END_KILLED = 0, CAT_END_STOPPED = 1, CAT_END_POWER_LOST = 2 };

/* A node that has started, or has other addresses than before. */
struct cat_register {
    const struct cat_node *node;
    const uint64_t *known; /* incarnations of earlier registrations that the folder remembers */
    uint32_t known_count;
    uint32_t empty_count;
    const uint8_t *const *empty; /* topics on storage that is not durable */
    enum cat_node_end end;       /* of the process before */
    uint64_t seen;               /* index of the image that the caller goes by */
};

uint8_t *cat_encode_register(const struct cat_register *reg, size_t *len);

enum cat_node_action {
    CAT_FENCE = 0,
    CAT_UNFENCE = 1,
    CAT_DRAIN = 2,
    CAT_UNDRAIN = 3,
    CAT_REMOVE = 4
};

/* @param incarnation  0: any @param term  of the controller that decided it; 0: of none */
uint8_t *cat_encode_node(int32_t node, uint64_t incarnation, enum cat_node_action action,
                         uint64_t term, size_t *len);

struct cat_elect {
    const uint8_t *id;
    int32_t partition, partition_epoch;
    int32_t leader;   /* -1: the first that can */
    bool accept_loss; /* also a replica that may lack acknowledged records */
};

uint8_t *cat_encode_elect(const struct cat_elect *rows, uint32_t count, uint64_t term, size_t *len);

struct cat_move {
    const uint8_t *id;
    int32_t partition, partition_epoch;
    const int32_t *replicas;
    uint32_t replica_count;
};

uint8_t *cat_encode_reassign(const struct cat_move *rows, uint32_t count, size_t *len);
uint8_t *cat_encode_level(uint32_t level, size_t *len);

struct cat_strings {
    char **items;
    size_t count;
};

/* Change the entries of the auth plugin; STI_E_STALE_EPOCH if they have another version. */
uint8_t *cat_encode_access(uint64_t version, const struct cat_strings *remove,
                           const struct cat_strings *add, size_t *len);

/* ---- decisions before a command ---- */

/* min.insync.replicas of a topic, from the number of replicas of its partitions. */
uint32_t cat_min_insync(const struct cat_topic *topic, uint32_t replicas);
/* unclean.leader.election.enable of a topic. */
bool cat_allows_unclean(const struct cat_topic *topic);
/* Could this number of replicas be placed if all nodes were up? @param expected  nodes that the
 * configuration names; some may not have joined yet @return STI_OK, STI_E_INVALID_ARGUMENT */
int cat_check_replication(const struct cat_image *image, uint32_t expected, int32_t replication,
                          struct sti_err *err);
/* Choose nodes for new partitions.
 * @param self  the only node, where none has registered
 * @param out   partitions x replication node ids
 * @return STI_OK, STI_E_UNAVAILABLE (too few nodes are up), STI_E_NO_MEMORY */
int cat_place(const struct cat_image *image, int32_t self, int32_t partitions, int32_t replication,
              int32_t *out, struct sti_err *err);

/* `count` messages of `size` bytes, all zero, behind as many pointers to them, in one block, as
 * protobuf-c wants its rows. The caller frees it. NULL: no memory */
void *cat_alloc_rows(size_t count, size_t size);

/* Encode a protobuf message. Returns bytes that the caller frees, or NULL if out of memory. */
uint8_t *cat_pack(const struct ProtobufCMessage *message, size_t *len);

/* What an operator wants of partitions that are there. */
struct cat_selection {
    const char *topic;       /* NULL: all */
    int32_t partition;       /* of the topic; -1: all */
    int32_t replication;     /* replicas of each partition; 0: as now */
    const int32_t *replicas; /* exactly these nodes, or NULL */
    uint32_t replica_count;
    int32_t excluded_node; /* a node that goes; -1: none */
    bool balance;          /* every node gets as many replicas as others */
    bool cancel;           /* what moves goes back */
};

/* Moves that fulfil it: as few as possible. One malloc'ed block, `count` rows; NULL: none. */
struct cat_plan {
    struct cat_move *rows;
    uint32_t count;
};

/* @return STI_OK, STI_E_UNKNOWN_TOPIC, STI_E_UNKNOWN_PARTITION, STI_E_PRECONDITION (too few nodes
 * are up), STI_E_NO_MEMORY. The ids point into the image. */
int cat_plan(const struct cat_image *image, const struct cat_selection *selection,
             struct cat_plan *out, struct sti_err *err);

#endif /* STREAMIT_BROKER_CATALOG_CATALOG_H */
