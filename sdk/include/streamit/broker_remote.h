/* streamit/broker_remote.h -- the calls of "streamit.broker" that work on the object store.
 *
 * A tiered topic keeps its old records in an object store (objects.h). Its records there are its
 * *remote log*. These calls list the remote logs of the store, verify one, or create a topic from
 * one. Any node with an objects plugin answers them. broker.h includes this header.
 */
#ifndef STREAMIT_BROKER_REMOTE_H
#define STREAMIT_BROKER_REMOTE_H

#include "streamit/request.h"
#include "streamit/status.h"

#ifdef __cplusplus
extern "C" {
#endif

enum sti_remote_operation {
    /* Visit the remote logs in the store, or those named `topic`, in the order of their names.
     * Needs DESCRIBE of the cluster; topics that the client may not describe are left out. */
    STI_REMOTE_LIST = 1,
    /* Check that the store has every object of the topic `topic`, and visit the partitions in any
     * order. Damage is reported in the status of its partition. Needs ALTER of the topic. */
    STI_REMOTE_VERIFY = 2,
    /* Create a topic from the remote log named `topic`. No records are copied. The call visits
     * that log once, and then its partitions. Needs ALTER of the cluster. */
    STI_REMOTE_RESTORE = 3
};

#define STI_REMOTE_RECORDS   0x1u /* VERIFY: also read all records, and check their checksums */
#define STI_REMOTE_TAKE_OVER 0x2u /* RESTORE: the new topic may delete the objects of the old one */
#define STI_REMOTE_DRY_RUN   0x4u /* RESTORE: check and visit, but change nothing */

enum sti_remote_use {
    STI_REMOTE_UNKNOWN = 0, /* no topic of this cluster writes this log */
    STI_REMOTE_IN_USE = 1,  /* a topic of this cluster writes it, or has taken it over */
    STI_REMOTE_DELETING = 2 /* this cluster is deleting it */
};

/* A remote log. Everything is borrowed for the visit. */
struct sti_remote_topic {
    uint32_t struct_size;
    int32_t use; /* enum sti_remote_use */
    const char *name;
    uint8_t id[16]; /* the id of its topic; another one if tiering was turned off and on again */
    int32_t partition_count;
    uint32_t setting_count;
    const char *const *settings; /* RESTORE: those of the old topic, each as "KEY=VALUE" */
    uint64_t bytes;
    int64_t uploaded_ms; /* the time of its last change, since 1970 UTC */
};

/* One partition of a remote log. Borrowed for the visit. */
struct sti_remote_partition {
    uint32_t struct_size;
    int32_t partition;
    int64_t start, end; /* its offsets; `end` is exclusive */
    uint64_t objects, bytes;
    /* STI_OK, or STI_E_DATA_LOSS with the first range of offsets that is missing or corrupted. A
     * restore keeps such a partition; reads of that range then fail. */
    struct sti_err err;
};

/* The caller keeps a call and its strings valid until `done`. The visitors run before `done`, one
 * at a time, on any thread, and must not block. The call ends early when its request is cancelled
 * or its deadline passes.
 *
 * Statuses: UNAVAILABLE, TIMED_OUT (the message names the store and the cause), CANCELLED,
 * NO_MEMORY, DATA_LOSS (a manifest cannot be read). VERIFY also: UNKNOWN_TOPIC, UNKNOWN_PARTITION,
 * PRECONDITION (the topic is not tiered). RESTORE also: NOT_FOUND, PRECONDITION (several logs have
 * the name and no id is given; the log is being deleted; or it is in use, with
 * STI_REMOTE_TAKE_OVER), and those of create_topic. */
struct sti_remote_call {
    uint32_t struct_size;
    int32_t operation; /* enum sti_remote_operation */
    const struct sti_request *request;
    const char *topic;    /* LIST: "" for all */
    const char *new_name; /* RESTORE: the name of the new topic; "" keeps the name */
    uint8_t id[16];       /* RESTORE: selects a log; all zero: the only (unknown) one */
    int32_t partition;    /* VERIFY: -1 for all */
    int32_t replication;  /* RESTORE: -1 for the default of the node */
    uint32_t flags;       /* STI_REMOTE_* */
    /* results */
    int32_t status;
    uint8_t topic_id[16]; /* RESTORE: the id of the new topic; all zero in a dry run */
    struct sti_err err;
    void (*visit_topic)(struct sti_remote_call *call, const struct sti_remote_topic *topic);
    void (*visit_partition)(struct sti_remote_call *call,
                            const struct sti_remote_partition *partition);
    void (*done)(struct sti_remote_call *call);
    void *user; /* for the caller */
};

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_BROKER_REMOTE_H */
