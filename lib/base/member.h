/* member.h -- a member of a server-driven consumer group, for a reader inside a node: a Consume
 * stream of gRPC, or a client of the gateway.
 *
 *     assigned -> read -> confirmed by the application -> committed -> revoked -> released
 *
 * The member polls for its assignment, commits what is confirmed, and leaves. A revoked partition is
 * no longer read, and is released when all that was confirmed is committed. So the next member
 * repeats nothing.
 *
 * This is a state machine without I/O, threads or allocations. Its owner makes the calls and reads
 * the records, through struct member_ops. One thread at a time may use a member.
 */
#ifndef STREAMIT_LIB_BASE_MEMBER_H
#define STREAMIT_LIB_BASE_MEMBER_H

#include <stdint.h>

#include "lib/base/list.h"
#include "streamit/status.h"

enum { MEMBER_ID_SIZE = 256 };

/* An offset, and the leader epoch of the record before it; -1 if that is not known. */
struct member_mark {
    int64_t offset;
    int32_t epoch;
};

/* A partition in the response to a poll. */
struct member_assignment {
    const char *topic;
    uint8_t topic_id[16]; /* all zero: not known */
    int32_t partition;
    struct member_mark start;
    bool is_owned; /* for member.c */
};

/* A partition that the member owns, in the owner's memory. */
struct member_partition {
    struct list_node node; /* in member->partitions */
    const char *topic;     /* the owner's copy */
    uint8_t topic_id[16];
    int32_t partition;
    struct member_mark confirmed;  /* the application has processed all before it */
    struct member_mark committing; /* valid with `is_committing` */
    int64_t committed;
    bool is_assigned; /* it is in the latest assignment */
    bool is_reading;  /* between read_start and read_stop */
    bool is_committing;
};

/* At most one call of each kind is in progress. */
enum member_call {
    MEMBER_POLL,   /* lists all partitions: leaving one out is what releases it */
    MEMBER_COMMIT, /* lists those with `is_committing`, in their order */
    MEMBER_LEAVE,
    MEMBER_CALLS
};

struct member;

/* What the owner does for its member. They run only inside member_step and member_leave. */
struct member_ops {
    /* The monotonic clock. */
    uint64_t (*now_us)(struct member *member);
    /* Arrange another step at this time or earlier; 0: at once. */
    void (*wake_at)(struct member *member, uint64_t due_us);

    /* Send a call to the coordinator, and arrange a step when it ends.
     * @return false after member_end, if it cannot be sent */
    bool (*call_begin)(struct member *member, enum member_call call);
    /* If the call has ended, report a poll with member_poll_ended or a commit with
     * member_commit_ended, and free it. @return true if it has ended */
    bool (*call_step)(struct member *member, enum member_call call);
    /* Make the poll end soon, with STI_E_CANCELLED unless it has a response. */
    void (*poll_cancel)(struct member *member);

    /* Allocate a zeroed partition, and set its `topic`. @return NULL after member_end */
    struct member_partition *(*partition_new)(struct member *member, const char *topic);
    void (*partition_free)(struct member *member, struct member_partition *partition);
    /* Read from partition->confirmed on. */
    void (*read_start)(struct member *member, struct member_partition *partition);
    void (*read_stop)(struct member *member, struct member_partition *partition);
    /* True while the application may still confirm records of a revoked partition. */
    bool (*is_in_use)(struct member *member, struct member_partition *partition);
};

/* Zero it, and set the first four fields. */
struct member {
    const struct member_ops *ops;
    uint32_t session_ms;      /* as in its polls; 0: the broker's default */
    uint32_t commit_pause_ms; /* between two commits, unless other members wait */
    bool keeps_partitions;    /* it does not leave at its end, as suits a static member */

    /* The owner may read these. */
    struct list partitions;
    size_t partition_count;
    char id[MEMBER_ID_SIZE]; /* "" until the first response */
    int32_t epoch;
    bool is_revoking; /* a partition may be waiting for its release */
    bool is_ending;
    struct sti_err end;   /* why it is ending; the code is STI_OK for an orderly end */
    uint64_t leave_by_us; /* an ending member tries to commit and to leave until then */

    /* The rest belongs to member.c. */
    bool is_calling[MEMBER_CALLS];
    bool is_dirty; /* a confirmed offset may not be committed */
    bool has_decided_to_leave;
    uint64_t polled_us, next_poll_us, next_commit_us;
    uint64_t failing_since_us; /* of the polls; 0: the last one has succeeded */
};

/* The response to a poll. */
struct member_response {
    const char *id;
    int32_t epoch;
    bool is_unchanged;
    bool was_cancelled;
    struct member_assignment *assigned; /* borrowed; member_poll_ended sorts it */
    size_t assigned_count;
};

/* Poll for the assignment, commit, and release revoked partitions, as far as that is due. */
void member_step(struct member *member);
/* Note that the application has processed all records of a partition before a mark. */
void member_confirm(struct member *member, struct member_partition *partition,
                    struct member_mark mark);
/* Poll again at once, because the partitions or the subscription have changed. */
void member_poll_now(struct member *member);

/* Begin to end the member with this status. The first reason counts. After STI_E_UNAVAILABLE, a new
 * member can take its place at once. @param err  NULL for STI_OK */
void member_end(struct member *member, const struct sti_err *err);
/* Commit what is confirmed, and leave the group. An ending member calls it instead of member_step.
 * @return true when that is over, and no call is in progress */
bool member_leave(struct member *member);
/* Free the partitions, after member_leave. It does not call read_stop. */
void member_fini(struct member *member);

/* Take the result of a poll. @param response  NULL if it has failed with `err` */
void member_poll_ended(struct member *member, const struct member_response *response,
                       const struct sti_err *err);
/* Take the status of one partition in the response to a commit.
 * @return true if that partition needs no other attempt */
bool member_commit_took(struct member_partition *partition, int status);
/* End a commit. @param err  that of the call, or of a partition that needs another attempt */
void member_commit_ended(struct member *member, const struct sti_err *err);

#endif /* STREAMIT_LIB_BASE_MEMBER_H */
