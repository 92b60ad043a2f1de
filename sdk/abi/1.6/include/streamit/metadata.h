/* streamit/metadata.h -- interface "streamit.metadata": an ordered, durable, replicated log of
 * opaque commands.
 *
 * The broker's cluster state machine (topics, leaders, brokers) proposes commands; the metadata
 * plugin makes them durable on a majority of voters and gives them back, in the same order on every
 * node, through `apply`. It does not interpret them. A standalone node uses metadata_local, whose
 * majority is itself.
 *
 * Order. `apply` is called once for each committed command, in the order of the indexes and without
 * gaps, never concurrently, on one executor thread at a time. The `done` of a proposal runs after
 * its command was applied on this node. The state machine checks every precondition when a command
 * is applied, because the state may have changed between propose and apply.
 *
 * Snapshots. When the log has grown the plugin asks the state machine for a snapshot (`snapshot`,
 * between two applies), stores it, and drops the log before it. At open it restores the newest
 * intact snapshot and applies what follows. A snapshot or command that fails its checksum is never
 * applied.
 *
 * Several nodes (STI_METADATA_REPLICATED). The plugin finds the others by itself, under the
 * addresses of struct sti_node, forms a cluster with them or joins theirs, and reports that with
 * host->cluster_join. `open` does not wait for that, nor for a majority: it returns once the local
 * snapshot is restored, and commands follow. Any node may propose: the plugin passes it on to the
 * leader. The plugin reports leadership only after everything that was committed before has been
 * applied here. `apply`, `snapshot` and `restore` then run as urgent tasks (host->urgent) and must
 * not block.
 *
 * Clusters. metadata_raft implements it with Raft; the leader of the metadata is the controller of
 * the cluster.
 *
 * Caveats. A proposal that fails with an INDEFINITE error may still be committed later: the state
 * machine must be able to recognise a command that it has applied before (topic ids serve for
 * that).
 */
#ifndef STREAMIT_METADATA_H
#define STREAMIT_METADATA_H

#include "streamit/plugin.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_METADATA_ID    "streamit.metadata"
#define STI_METADATA_MAJOR 1
#define STI_METADATA_MINOR 2

#define STI_METADATA_REPLICATED 0x1u /* several voters: leadership can move; needs `members` */

#define STI_METADATA_COMMAND_MAX (1u << 20) /* bytes of one command */
#define STI_METADATA_NOTE_MAX    32u        /* characters of a note's name */

/* Where a snapshot is written. write returns STI_OK or an error that snapshot passes on. Frozen. */
struct sti_metadata_sink {
    int (*write)(void *ctx, const void *data, size_t len, struct sti_err *err);
    void *ctx;
};

/* What the cluster state says about a node, for the choice of voters. Since 1.1. */
struct sti_metadata_node {
    uint32_t struct_size; /* set by the caller */
    bool controller_only; /* the node stores no partitions */
    char rack[67];        /* "": none */
};

/* The state machine, which the broker provides. It is valid until close. */
struct sti_metadata_fsm {
    uint32_t struct_size;
    uint32_t reserved;
    /* Apply one committed command.
     * @param verdict  out: STI_OK, or why the command was refused (ALREADY_EXISTS ...), which `err`
     * explains. It is the same on every node, and goes to the proposal's `done`.
     * @return STI_OK; or a fatal error: out of memory, or a command that cannot be decoded or is
     * not known. The state then no longer matches the log, and nothing more may be applied. During
     * `open` the error is returned, and `open` fails with it. After `open` the state machine ends
     * the process instead. */
    int (*apply)(void *ctx, uint64_t index, const void *command, size_t len, int *verdict,
                 struct sti_err *err);
    /* Optional. One node continues the log after the others were permanently lost, so committed
     * commands may be missing. This event has an index like a command, and is the same on every
     * node.
     * @return as apply */
    int (*recovered)(void *ctx, uint64_t index, struct sti_err *err);
    /* Write the whole state as of the last apply.
     * @return STI_OK, STI_E_NO_MEMORY, or the error of sink->write */
    int (*snapshot)(void *ctx, const struct sti_metadata_sink *sink, struct sti_err *err);
    /* Replace the whole state. `data` is one contiguous snapshot.
     * @return STI_OK, or a fatal error as for apply */
    int (*restore)(void *ctx, uint64_t index, const void *data, size_t len, struct sti_err *err);
    /* This node has become (or is no longer) leader of the quorum, in `term`. */
    void (*leadership)(void *ctx, bool leader, uint64_t term);
    /* Since 1.1: test with STI_HAS. Describe a node as of the last apply. Any thread; it does not
     * block. @return false if the node has not registered; `out` is then unchanged */
    bool (*describe_node)(void *ctx, int32_t node_id, struct sti_metadata_node *out);
};

/* The command frees disk space, or records that space was freed. It may use the space that the
 * plugin reserves for a full disk. Other commands fail with STI_E_DISK_FULL instead. */
#define STI_PROPOSAL_FREES_SPACE 0x1u

/* A command to commit. Caller's memory until done. */
struct sti_proposal {
    uint32_t struct_size;
    uint32_t flags;      /* STI_PROPOSAL_* */
    const void *command; /* borrowed until done */
    uint64_t len;        /* 1 .. STI_METADATA_COMMAND_MAX */
    uint64_t index;      /* out, when committed */
    /* status: the verdict of apply; or STI_E_NOT_CONTROLLER, STI_E_DISK_FULL, STI_E_UNAVAILABLE
     * (nothing done), STI_E_IO, STI_E_TIMED_OUT (INDEFINITE) */
    void (*done)(struct sti_proposal *proposal, int status, const struct sti_err *err);
};

/* A node that has the log. */
struct sti_metadata_member {
    uint32_t struct_size;
    int32_t node_id;
    const char *address; /* of its peer listener; borrowed for the visit */
    bool voter, leader;
};

struct sti_metadata {
    struct sti_iface iface; /* id STI_METADATA_ID */

    /* Restore, replay, and begin to serve. Returns when everything committed and known here has
     * been applied. Once per instance.
     * @return STI_OK; STI_E_DATA_LOSS (a snapshot or log that is corrupted, apart from an
     * incomplete tail: err names file and position); STI_E_IO, STI_E_DISK_FULL,
     * STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY; STI_E_PRECONDITION (for example, it is already
     * open); what restore returned, or a fatal error of apply (err names file and index) */
    int (*open)(void *self, const struct sti_metadata_fsm *fsm, void *fsm_ctx, struct sti_err *err);
    /* Finish the work in progress. After this returns, the state machine is not called any more. */
    void (*close)(void *self);
    /* Propose a command.
     * @return STI_OK: done runs exactly once. After an error it never runs:
     * STI_E_INVALID_ARGUMENT (an empty command), STI_E_NO_MEMORY, STI_E_MESSAGE_TOO_LARGE,
     * STI_E_THROTTLED (too many proposals are waiting), STI_E_UNAVAILABLE (not open, or closing) */
    int (*propose)(void *self, struct sti_proposal *proposal, struct sti_err *err);
    /* True if this node is the leader. Also returns the term and the leader's id (-1: unknown). Any
     * thread. */
    bool (*is_leader)(void *self, uint64_t *term, int32_t *leader_id);

    /* Notes are small values that this node stores for itself. They are not part of the log, and no
     * other node sees them. Use them between open and close, on an executor thread, because they
     * wait for the disk. A name matches [a-z-]{1,32}.
     *
     * note_put replaces a note atomically and durably. Make one call at a time for each name.
     * @return STI_OK; STI_E_DISK_FULL, STI_E_IO, STI_E_NO_MEMORY: the old note remains */
    int (*note_put)(void *self, const char *name, const void *data, size_t len,
                    struct sti_err *err);
    /* Read a note. *data is allocated with malloc; the caller frees it.
     * @return STI_OK, STI_E_NOT_FOUND, STI_E_DATA_LOSS, STI_E_IO, STI_E_NO_MEMORY */
    int (*note_get)(void *self, const char *name, void **data, size_t *len, struct sti_err *err);

    /* Visit the members of the quorum. Required only with STI_METADATA_REPLICATED. @return STI_OK
     */
    int (*members)(void *self, void (*visit)(void *arg, const struct sti_metadata_member *member),
                   void *arg);
    /* Optional, with STI_METADATA_REPLICATED. Any thread.
     *
     * Start to transfer leadership to another voter, before this node stops. The call does not
     * wait; check is_leader. It has no effect if this node is not the leader, or if no other node
     * can lead. */
    void (*resign)(void *self);
    /* Remove a node that will not come back. Only the leader can do this. The removal is complete
     * when `members` no longer lists the node.
     * @return STI_OK, STI_E_NOT_CONTROLLER, STI_E_NOT_FOUND, STI_E_PRECONDITION (no majority would
     * be left, or the node is the leader), STI_E_UNAVAILABLE (another change is in progress),
     * STI_E_NO_MEMORY */
    int (*remove)(void *self, int32_t node_id, struct sti_err *err);

    /* Optional, since 1.2: identify the operation that waits for the disk now, so that the broker
     * can notice one that hangs. It must not block. Any thread.
     * @return a number that differs for each operation; 0 if none is in progress */
    uint64_t (*disk_operation)(void *self);
};

/* The vtable behind a binding. */
static inline const struct sti_metadata *sti_metadata_of(const struct sti_binding *binding)
{
    return (const struct sti_metadata *)(const void *)binding->vtable;
}

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_METADATA_H */
