/* streamit/broker_queues.h -- the calls of "streamit.broker" about queue groups, since 0.21.
 * broker.h has the rules for all calls.
 *
 * A queue group (Kafka: share group, KIP-932) hands single records to any number of workers. Each
 * committed record is delivered at least once, in no fixed order.
 *
 *   available --delivered, count + 1--> locked --accept--> finished
 *   locked --release, or the lock ends--> available
 *   locked --reject, or the count is at its limit--> dead letter --> finished
 *   locked --the count is at its limit, without a dead-letter topic--> failed --retry--> available
 *
 * A worker joins at the group's coordinator with group_poll and STI_HEARTBEAT_QUEUE, and gets all
 * partitions of its topics. It then opens a session at each of their leaders. Leaders hold the
 * locks, and know nothing about members. group_call describes, resets and deletes queue groups.
 */
#ifndef STREAMIT_BROKER_QUEUES_H
#define STREAMIT_BROKER_QUEUES_H

#include "streamit/broker.h"

#ifdef __cplusplus
extern "C" {
#endif

/* One worker of one group at one node: the partitions that it reads there, and its locks. A session
 * has one user and one call at a time. The broker charges its memory to the client that opened
 * it. */
struct sti_queue_session;

/* The numbers are those of KIP-932 and KIP-1222. */
enum sti_queue_ack_type {
    STI_QUEUE_GAP = 0,     /* the offset has no record; it is finished */
    STI_QUEUE_ACCEPT = 1,  /* the record is finished */
    STI_QUEUE_RELEASE = 2, /* deliver it again */
    STI_QUEUE_REJECT = 3,  /* make it a dead letter */
    STI_QUEUE_RENEW = 4    /* restart the time of its lock */
};

/* The acknowledgement of the offsets from `first` to `last`, inclusive. Frozen. */
struct sti_queue_ack {
    int64_t first, last;
    int32_t type; /* enum sti_queue_ack_type */
    uint32_t reserved;
};

enum sti_queue_failed_action {
    STI_QUEUE_FAILED_LIST = 0,
    STI_QUEUE_FAILED_RETRY = 1,  /* deliver them again, from count 1 on */
    STI_QUEUE_FAILED_DISCARD = 2 /* finish them */
};

/* Since 0.26. An action on the failed records from `first` to `last`, inclusive. The group has given
 * these up, and no dead letter has taken their place. Any session can ask for it. */
struct sti_queue_failed {
    uint32_t struct_size;
    int32_t action;    /* enum sti_queue_failed_action */
    const char *topic; /* "", or it names the topic of a row whose topic_id is zero */
    int64_t first, last;
    struct sti_queue_lock *runs; /* the caller's memory for the first of these records */
    uint32_t run_max;
    /* results */
    uint32_t run_count;
    int64_t count; /* of all these records */
};

#define STI_QUEUE_ROW_ADD    0x1u /* the session reads this partition from now on */
#define STI_QUEUE_ROW_FORGET 0x2u /* it no longer does; its locks there stay */

/* What a worker says about one partition. Its acknowledgements apply together or not at all. Only
 * the session that holds a lock can acknowledge it, but any session can accept a finished record.
 *
 * Statuses: PRECONDITION (the session lacks a lock, or the group does not allow renewals),
 * INVALID_ARGUMENT (an unknown type, or the ranges are not in order), UNKNOWN_TOPIC,
 * UNKNOWN_PARTITION, PERMISSION_DENIED (READ of the topic), NOT_LEADER, UNAVAILABLE, NO_MEMORY,
 * TIMED_OUT (not stored yet; the outcome is unknown). A row without `acks` gets STI_OK. */
struct sti_queue_row {
    uint32_t struct_size;
    int32_t partition;
    uint8_t topic_id[16];
    uint32_t flags; /* STI_QUEUE_ROW_* */
    uint32_t ack_count;
    const struct sti_queue_ack *acks; /* ascending, without overlap */
    /* results */
    int32_t status;
    int32_t leader_hint, leader_epoch; /* with NOT_LEADER, if they are known; else -1 */
    uint32_t reserved;
    struct sti_err err;
    /* Since 0.26. NULL, or an action that follows the acknowledgements, and is stored like them. */
    struct sti_queue_failed *failed;
};

/* Offsets from `first` to `last`, inclusive, that a session has locked. Frozen. */
struct sti_queue_lock {
    int64_t first, last;
    int32_t delivery_count; /* 1 for the first delivery */
    uint32_t reserved;
};

/* The locks that come with the batches of one partition, in ascending order. Frozen. */
struct sti_queue_delivery {
    const struct sti_queue_lock *locks;
    uint32_t lock_count;
    uint32_t reserved;
};

#define STI_QUEUE_RECORD_LIMIT 0x1u /* do not round max_records up to whole batches */

/* Acknowledge records, and then fetch and lock others, as a long poll. `done` runs only when the
 * acknowledgements are stored or have failed. Caller's memory until `done`.
 *
 * Statuses: PERMISSION_DENIED (READ of the group), RESOURCE_EXHAUSTED (the client has no room for
 * the added partitions), INVALID_ARGUMENT (a partition is listed twice), NO_MEMORY. With these, no
 * acknowledgement was applied. */
struct sti_queue_call {
    uint32_t struct_size;
    uint32_t flags; /* STI_QUEUE_RECORD_LIMIT */
    const struct sti_request *request;
    struct sti_queue_session *session;
    struct sti_queue_row *const *rows;
    uint32_t row_count;   /* may be 0 */
    uint32_t max_records; /* over all partitions; 0: only acknowledge */
    uint32_t max_bytes;   /* likewise; the first batch comes whole even if it is larger */
    uint32_t max_wait_ms; /* longest wait for a record; 0: respond at once */
    /* Results. The partitions of the session that have records or an error, with the row statuses
     * of `fetch`, and NOT_FOUND (the name is that of a consumer group). The slices are whole
     * batches, of which only the locked offsets count; the caller releases them. They are in
     * memory. They may include markers, but no aborted batch, so `aborted` is empty. The rows and
     * both arrays are valid until the next call or the close of the session. */
    struct sti_fetch_row *const *fetched;
    const struct sti_queue_delivery *deliveries; /* one for each of `fetched` */
    uint32_t fetched_count;
    uint32_t lock_ms; /* how long a new or renewed lock lasts */
    int32_t status;
    uint32_t reserved;
    struct sti_err err;
    void (*done)(struct sti_queue_call *call);
    void *user;     /* for the caller */
    void *state[2]; /* for the broker; zero before the call */
};

enum sti_group_settings_operation {
    /* Visit every setting of `group`, which need not exist. A value that was set has the source
     * STI_CONFIG_TOPIC. The client needs DESCRIBE_CONFIGS of the group. */
    STI_GROUP_SETTINGS_DESCRIBE = 1,
    /* Apply all entries of `config`, or none. The client needs ALTER_CONFIGS of the group. */
    STI_GROUP_SETTINGS_ALTER = 2,
    /* Visit the groups that have settings, and whose settings the client may describe. */
    STI_GROUP_SETTINGS_LIST = 3
};

#define STI_GROUP_SETTINGS_VALIDATE_ONLY 0x1u /* ALTER: change nothing */
/* DESCRIBE, since 0.23: only the settings of queue groups. */
#define STI_GROUP_SETTINGS_OF_QUEUE 0x2u
/* Likewise, only those of consumer groups that are set. A name without any needs no permission. */
#define STI_GROUP_SETTINGS_OF_CONSUMERS 0x4u

/* Read or change the settings of groups, at any node. DESCRIBE and LIST run their visits and `done`
 * before the call returns. ALTER is done when the change applies on all nodes that are not fenced.
 * If one does not confirm that, the status is UNAVAILABLE, although the change is committed.
 *
 * Statuses: INVALID_ARGUMENT (the name or the operation), CONFIG (a key or a value),
 * PERMISSION_DENIED, RESOURCE_EXHAUSTED (the client has settings for too many groups),
 * THROTTLED, NO_MEMORY, and those of struct sti_proposal (metadata.h). */
struct sti_group_settings {
    uint32_t struct_size;
    int32_t operation; /* enum sti_group_settings_operation */
    const struct sti_request *request;
    const char *group;                            /* NULL with LIST */
    const struct sti_config_entry *const *config; /* ALTER; a NULL value restores the default */
    uint32_t config_count;
    uint32_t flags; /* STI_GROUP_SETTINGS_VALIDATE_ONLY */
    /* Both get `user`, and something that is borrowed for the visit. */
    void (*visit_config)(void *user, const struct sti_topic_config *config);
    void (*visit_group)(void *user, const char *group);
    /* results */
    int32_t status;
    uint32_t retry_after_ms;
    struct sti_err err;
    void (*done)(struct sti_group_settings *call);
    void *user;     /* for the caller */
    void *state[2]; /* for the broker; zero before the call */
};

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_BROKER_QUEUES_H */
