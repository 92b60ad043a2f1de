/* streamit/remote.h -- tiered topics in libstreamit. client.h has the rules for all functions.
 *
 * A tiered topic keeps its old records in an object store. Its records there are its *remote log*.
 * Producers and consumers need nothing of this header. See docs/guides/tiered-storage.md.
 *
 * Time. Listing, verifying and restoring can take minutes. The client's timeout_ms limits only the
 * attempts to start such a call. Its own `timeout_ms` limits the wait for the result; 0 waits
 * without limit, until sti_client_cancel.
 *
 * Errors. STI_E_UNAVAILABLE also means that the store fails; the message then names it. That is
 * retried for only two seconds. STI_E_UNSUPPORTED also means that the node has no objects plugin.
 */
#ifndef STREAMIT_REMOTE_H
#define STREAMIT_REMOTE_H

#include "streamit/client.h"

#ifdef __cplusplus
extern "C" {
#endif

/* Where the records of a partition are. sti_admin_partition.bytes counts only the local ones. */
struct sti_admin_tiers {
    int64_t local_start;   /* earlier records are only in the store; -1: not known */
    int64_t remote_end;    /* the store has the records before it; -1: the topic is not tiered */
    uint64_t remote_bytes; /* in the store */
};

/* Return the tiers of topic->partitions[index], or NULL if there is no such row. The result is
 * valid as long as `topic`, which must come from sti_admin_describe_topic. */
STI_CLIENT_API const struct sti_admin_tiers *
sti_admin_partition_tiers(const struct sti_admin_description *topic, size_t index);

/* Upload the records of a topic to the store, up to the last stable offsets, and wait for that.
 * @param remote_ends  by partition, `count` of them. Only partitions with a negative value are
 * uploaded, and each gets its remote end when it is done. So a repeated call continues the work
 * @return STI_OK; STI_E_TIMED_OUT (after the client's timeout_ms; the upload goes on);
 * STI_E_PRECONDITION (the topic is not tiered); STI_E_UNKNOWN_TOPIC; STI_E_UNKNOWN_PARTITION; a
 * request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_upload_records(struct sti_client *client,
                                                          const char *topic, int64_t *remote_ends,
                                                          int32_t count, struct sti_err *err);

/* A remote log. */
struct sti_admin_remote_topic {
    const char *name;
    uint8_t id[16]; /* the id of its topic; another one if tiering was turned off and on again */
    /* "in_use": a topic of this cluster writes it or has taken it over; "deleting": this cluster is
     * deleting it; else "unknown" */
    const char *state;
    uint64_t bytes;
    int64_t uploaded_ms; /* the time of its last change, since 1970 UTC */
    int32_t partition_count;
    uint32_t setting_count;
    const char *const *settings; /* after a restore: those of the old topic, each as "KEY=VALUE" */
};

/* One partition of a remote log. */
struct sti_admin_remote_partition {
    int32_t partition;
    int status;                    /* STI_OK, STI_E_DATA_LOSS */
    const char *status_message;    /* names the first corrupt range of offsets; NULL: none */
    int64_t log_start, remote_end; /* the end is exclusive */
    uint64_t objects, bytes;
};

/* The result of the next three functions. Free it with sti_admin_remote_free. */
struct sti_admin_remote {
    size_t topic_count, partition_count;
    const struct sti_admin_remote_topic *topics;         /* sorted by name */
    const struct sti_admin_remote_partition *partitions; /* sorted by number */
    uint8_t topic_id[16];                                /* of a restored topic; else all zero */
};

/* List the remote logs in the store, also those of other clusters. *out has no partitions.
 * @param topic  only the logs with this name; NULL: all
 * @return STI_OK; STI_E_RESOURCE_EXHAUSTED (the list is too long); a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_list_remote(struct sti_client *client, const char *topic,
                                                       uint32_t timeout_ms,
                                                       struct sti_admin_remote **out,
                                                       struct sti_err *err);

/* Check that the store has all objects of a topic. Corruption is reported in the partitions of
 * *out, and is no error of the call.
 * @param partition  -1: all
 * @param records    also read all records, and check their checksums
 * @return STI_OK; STI_E_PRECONDITION (the topic is not tiered); STI_E_UNKNOWN_TOPIC;
 * STI_E_UNKNOWN_PARTITION; a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_verify_remote(struct sti_client *client,
                                                         const char *topic, int32_t partition,
                                                         bool records, uint32_t timeout_ms,
                                                         struct sti_admin_remote **out,
                                                         struct sti_err *err);

#define STI_RESTORE_TAKE_OVER 0x1u /* the new topic may delete the objects of the old one */
#define STI_RESTORE_DRY_RUN   0x2u /* check and return the result, but change nothing */

struct sti_admin_restore {
    const char *name;     /* of the remote log */
    const char *new_name; /* of the new topic; NULL: `name` */
    uint8_t id[16];       /* selects a log; all zero: the only one, or the only unknown one */
    int32_t replication;  /* 0: the server's default */
    uint32_t flags;       /* STI_RESTORE_* */
};

/* Create a topic from a remote log, without copying records. Its retention is switched off. *out
 * has that one log, and its partitions; corrupt ones are restored too. An unknown outcome is not
 * retried.
 * @return STI_OK; STI_E_NOT_FOUND; STI_E_PRECONDITION (several logs have the name; the log is being
 * deleted; or it is in use, with STI_RESTORE_TAKE_OVER); those of sti_admin_create_topic */
STI_NODISCARD STI_CLIENT_API int
sti_admin_restore_topic(struct sti_client *client, const struct sti_admin_restore *restore,
                        uint32_t timeout_ms, struct sti_admin_remote **out, struct sti_err *err);

/* Free the result of one of these three functions. NULL is allowed. */
STI_CLIENT_API void sti_admin_remote_free(struct sti_admin_remote *remote);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_REMOTE_H */
