/* streamit/broker_classic.h -- the calls of a member of a classic group.
 *
 * In a classic group the members compute the assignment, as in Kafka's first group protocol. All
 * members JOIN. The broker then starts a generation, chooses a protocol that all of them support,
 * and sends the metadata of all members to one of them, the leader. All members SYNC: the leader's
 * call brings the assignments, and each member gets its own. A HEARTBEAT tells a member when it
 * must join again. Metadata and assignments are opaque bytes.
 *
 * Consumers can share a group with members of KIP-848 (broker.h). The broker then assigns the
 * partitions: no member is the leader, and a JOIN does not wait for the others. Members commit with
 * STI_GROUP_COMMIT; their `member_epoch` is the generation.
 */
#ifndef STREAMIT_BROKER_CLASSIC_H
#define STREAMIT_BROKER_CLASSIC_H

#include "streamit/broker.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_CLASSIC_PROTOCOLS_MAX 16u /* protocols that one member may offer */

enum sti_classic_operation {
    STI_CLASSIC_JOIN = 1, /* waits until the next generation starts, if one is needed */
    STI_CLASSIC_SYNC = 2, /* waits until the leader's assignments are stored */
    STI_CLASSIC_HEARTBEAT = 3,
    STI_CLASSIC_LEAVE = 4 /* a static member can be named by its instance id alone */
};

/* JOIN: a new member that is not static first gets its id, and joins again with it. So a lost
 * response leaves no member behind. */
#define STI_CLASSIC_ID_FIRST 0x1u
/* JOIN: the member understands `skip_assignment`. */
#define STI_CLASSIC_CAN_SKIP 0x2u

/* Why a call has failed, where its status does not tell. */
enum sti_classic_refusal {
    STI_CLASSIC_OTHER = 0,
    STI_CLASSIC_BAD_GROUP = 1,   /* INVALID_ARGUMENT: the name of the group */
    STI_CLASSIC_BAD_SESSION = 2, /* INVALID_ARGUMENT: the session timeout is outside the limits */
    STI_CLASSIC_NEEDS_ID = 3,    /* UNKNOWN_MEMBER: join again with the id in `result.member` */
    STI_CLASSIC_LOADING = 4,     /* UNAVAILABLE: this node is loading the group */
    /* UNAVAILABLE, for a JOIN: the members must tell a new coordinator their protocols. */
    STI_CLASSIC_NOT_YET = 5
};

/* Bytes with a name: a protocol and its metadata, or a member and its metadata or assignment. */
struct sti_classic_entry {
    uint32_t struct_size;
    uint32_t len;
    const uint8_t *data; /* may be NULL if `len` is 0 */
    const char *name;
    const char *instance_id; /* only in the result of a JOIN; "": the member is not static */
};

/* The result of a JOIN or SYNC. Its pointers are valid while `done` runs. Frozen. */
struct sti_classic_result {
    int32_t generation;
    bool skip_assignment; /* the leader has restarted, and the assignments stay as they are */
    const char *member, *leader;
    const char *protocol_type, *protocol;
    const struct sti_classic_entry *const *members; /* JOIN of the leader: all, with metadata */
    uint32_t member_count;
    uint32_t assignment_len; /* SYNC */
    const uint8_t *assignment;
};

/* Caller's memory until `done`. The statuses are those of group_poll, and:
 *
 *   REBALANCE_IN_PROGRESS  the member must join again
 *   STALE_EPOCH            `generation` is not the current one
 *   PRECONDITION           the member has no protocol in common with the group, or the group has
 *                          only members that poll without KIP-848
 */
struct sti_group_classic {
    uint32_t struct_size;
    int32_t operation; /* enum sti_classic_operation */
    const struct sti_request *request;
    const char *group;
    const char *member_id;     /* "": the member has none yet */
    const char *instance_id;   /* "": the member is not static */
    const char *protocol_type; /* JOIN: for example "consumer". SYNC: checked unless NULL */
    const char *protocol;      /* SYNC: checked unless NULL */
    /* JOIN: the protocols, the preferred one first. SYNC of the leader: assignments by member
     * id. */
    const struct sti_classic_entry *const *entries;
    uint32_t entry_count;
    uint32_t flags;               /* STI_CLASSIC_* */
    int32_t generation;           /* SYNC, HEARTBEAT */
    int32_t session_timeout_ms;   /* JOIN */
    int32_t rebalance_timeout_ms; /* JOIN: time to join again; 0 or less: the session timeout */
    /* results */
    int32_t status;
    int32_t refusal;     /* enum sti_classic_refusal */
    int32_t leader_hint; /* with COORDINATOR_MOVED the node to ask; else -1 */
    uint32_t retry_after_ms;
    uint32_t reserved;
    struct sti_classic_result result;
    struct sti_err err;
    void (*done)(struct sti_group_classic *call);
    void *user;     /* for the caller */
    void *state[4]; /* for the broker */
};

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_BROKER_CLASSIC_H */
