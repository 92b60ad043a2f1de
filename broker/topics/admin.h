/* admin.h -- declarations that only the files of this folder share. */
#ifndef STREAMIT_BROKER_TOPICS_ADMIN_H
#define STREAMIT_BROKER_TOPICS_ADMIN_H

#include "broker/topics/topics.h"

enum { BROKER_VALUE_SIZE = 96 /* bytes for a formatted value of a setting */ };

struct broker_change;

/* A topic of this node, with the fields that only this folder uses. apply.c explains them.
 * @locks admin_mu */
struct broker_local_topic {
    struct broker_topic topic; /* must be first: the last reference frees it */
    bool waits_for_name;
    bool waits_for_disk;   /* it is deleted, and closes on a disk that was found to be down */
    int32_t postponed;     /* the committed partitions beyond topic.partition_count */
    struct list_node node; /* in topics->postponed, while `postponed` is not 0 */
};

static inline struct broker_local_topic *broker_local_of(struct broker_topic *topic)
{
    return STI_CONTAINER_OF(topic, struct broker_local_topic, topic);
}

/* Returns `rc`. If that is an error, it was caused by this part of the call. */
static inline int broker_topic_set_error_part(struct sti_topic_change *call,
                                              enum sti_topic_part part, int rc)
{
    if (rc != STI_OK) {
        call->refused = (int32_t)part;
    }
    return rc;
}

/* ---- settings.c ----------------------------------------------------------------------------- */

/* The settings of a call in the form in which they are stored. A NULL value is a reset. */
struct broker_settings {
    uint32_t count, base_count;

    /* The caller is a Kafka client, and this is the only node. Applications are tested there with
     * their production settings, so values that concern only replication are always accepted. */
    bool is_kafka_on_one_node;

    /* The old values of lists that are extended or reduced, and of the claim. */
    struct catalog_setting bases[TOPIC_SETTINGS_MAX];
    struct catalog_setting entries[TOPIC_SETTINGS_MAX + 2]; /* a creation may add two */
    char texts[][TOPIC_CONFIG_VALUE_MAX + 1];               /* the values of the entries */
};

/* Check that each setting of a call is known, valid and given only once. With `alter`, a NULL value
 * resets a setting to its default.
 * @return STI_OK, STI_E_INVALID_ARGUMENT, STI_E_UNSUPPORTED */
[[nodiscard]] int broker_topic_settings_check(const struct sti_topic_change *call, bool alter,
                                              struct sti_err *err);
/* Make all checks of a call's settings that concern one setting at a time, and convert them.
 * @param caller  the result of broker_owner_of
 * @param out     returned (free), also after an error; it borrows strings from the call and the
 *                image
 * @return as broker_topic_settings_check; STI_E_PERMISSION_DENIED, STI_E_NO_MEMORY */
[[nodiscard]] int broker_topic_settings_prepare(struct broker *broker,
                                                const struct catalog_image *image,
                                                struct sti_topic_change *call, bool alter,
                                                const char *caller, struct broker_settings **out,
                                                struct sti_err *err);
/* The node's defaults as they apply to a topic or draft: on storage that cannot sync, the default
 * flush.policy is onroll. */
struct topic_config_defaults broker_topic_defaults(const struct broker *broker,
                                                   const struct catalog_topic *topic);
/* Visit all settings of a topic or draft. One with the name "" stands for the cluster. */
void broker_topic_settings_visit(const struct broker *broker, const struct catalog_topic *topic,
                                 void (*visit)(void *arg, const struct sti_topic_config *config),
                                 void *arg);

/* ---- create.c and validate.c ---------------------------------------------------------------- */

/* Create a topic on behalf of the node: a declared, automatic or internal topic. Unlike
 * sti_broker.create_topic, this needs no authorization and works before the node is serving. The
 * result always arrives through call->done. */
void broker_topic_create(struct broker *broker, struct sti_topic_change *call);
/* Like broker_topic_create, within the limits of a client. `owner` is borrowed until the return. */
void broker_topic_create_for(struct broker *broker, struct sti_topic_change *call,
                             const char *owner);
/* Check that the topic's storage instance exists on this node, and supports its flush and cleanup
 * policies. This may be called before the broker has started.
 * @return STI_OK, STI_E_NOT_FOUND, STI_E_UNSUPPORTED */
[[nodiscard]] int broker_topic_storage_check(const struct sti_host *host,
                                             const struct topic_config *values,
                                             struct sti_err *err);
/* The same for all nodes that have reported an instance of that name, whose engines may differ.
 * @param before  the present values, or NULL. What they already lack is no reason for a refusal */
[[nodiscard]] int broker_topic_engines_check(struct broker *broker,
                                             const struct topic_config *values,
                                             const struct topic_config *before,
                                             struct sti_err *err);
/* Check that this node has an object store if the topic is tiered. This too may be called before
 * the broker has started. @return STI_OK, STI_E_UNSUPPORTED */
[[nodiscard]] int broker_topic_objects_check(const struct sti_host *host,
                                             const struct topic_config *values,
                                             struct sti_err *err);
/* Check the replica lists of a call that adds `added_count` partitions, if it has any.
 * @param replication  of the topic
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int broker_topic_replicas_check(const struct broker *broker,
                                              const struct catalog_image *image,
                                              struct sti_topic_change *call, int32_t added_count,
                                              int32_t replication, struct sti_err *err);
/* Check the limits on topics and partitions before a proposal. Reserved changes count too. An
 * internal topic has no limits.
 * @param owner  of the topic
 * @param more   the number of new partitions
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED
 * @locks admin_mu held */
[[nodiscard]] int broker_topic_limits_check(struct broker *broker,
                                            const struct sti_topic_change *call, const char *owner,
                                            int32_t added_count, bool new_topic,
                                            struct sti_err *err);
/* The limits that the command of a call carries, so that they are checked again when it is applied.
 * @param shares  the topic has an owner, or the caller may not alter the cluster */
struct catalog_limits broker_topic_limits(const struct broker *broker,
                                          const struct sti_topic_change *call, bool shares);

/* ---- limits.c: the owner "" is not limited -------------------------------------------------- */

void broker_owners_init(struct broker *broker);
void broker_owners_fini(struct broker *broker);
/* Callback of catalog_diff that charges the change of a topic. `ctx` is the broker.
 * @locks admin_mu held */
void broker_owner_recount(void *ctx, const struct catalog_topic *before,
                          const struct catalog_topic *after);
/* Check that an owner has room for more topics and partitions.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY
 * @locks admin_mu held */
[[nodiscard]] int broker_owner_limits_check(struct broker *broker, const char *owner,
                                            int32_t topics, int32_t partitions,
                                            struct sti_err *err);
/* Count new or deleted partitions, but at least one, for controller_mutation_rate.
 * @return STI_OK, STI_E_THROTTLED (call->retry_after_ms is set) */
[[nodiscard]] int broker_mutations_take(struct broker *broker, struct sti_topic_change *call,
                                        int32_t partitions, struct sti_err *err);

/* The client that pays for a change, and the number of partitions that it pays for. */
struct broker_quota_charge {
    const char *caller;
    int32_t partitions;
};

/* The cost of a change, in partitions. It is 0 if the caller is not limited. */
uint64_t broker_quota_charge_cost(struct broker_quota_charge quota_charge);
/* Check that a caller may use settings in their stored form.
 * @return STI_OK, STI_E_PERMISSION_DENIED */
[[nodiscard]] int broker_owner_settings_check(const struct broker *broker, const char *owner,
                                              const struct catalog_setting *settings,
                                              uint32_t count, struct sti_err *err);

/* ---- admin.c -------------------------------------------------------------------------------- */

/* A change that adds no partitions may use the space that is reserved for a full disk. */
enum broker_change_kind {
    BROKER_CHANGE_CREATE,
    BROKER_CHANGE_ADD_PARTITIONS,
    BROKER_CHANGE_SETTINGS,
    BROKER_CHANGE_DELETE
};

/* The partitions that a change adds. */
struct broker_growth {
    int32_t partitions, replication;
    int32_t *replicas; /* from broker_topic_place */
    /* They count towards the limits on this node until the command is applied. It is false for a
     * command with shares: that may be refused, and must not displace others. */
    bool reserves;
};

struct broker_topic_call_kind {
    int operation; /* STI_OP_CREATE, STI_OP_ALTER or STI_OP_DELETE */
    /* Check and propose the change. After an error the call has not completed.
     * @param caller  the result of broker_owner_of */
    int (*run)(struct broker *broker, struct sti_topic_change *call, const char *caller,
               struct sti_err *err);
};

/* Clear the results of a call, and store what broker_topic_call_respond needs in its state. */
void broker_topic_call_init(struct broker *broker, struct sti_topic_change *call,
                            const struct broker_topic_call_kind *kind);
/* Set the result of a call, log it, and run call->done. `err` may be NULL with STI_OK. */
void broker_topic_call_respond(struct sti_topic_change *call, int status,
                               const struct sti_err *err);
/* Check deadline, quota, topic name and authorization, then call `run`. An error of these steps
 * becomes the response of the call.
 * @return STI_OK; STI_E_UNAVAILABLE if the node is not serving: call->done does not run */
[[nodiscard]] int broker_topic_call_run(struct broker *broker, struct sti_topic_change *call,
                                        const struct broker_topic_call_kind *kind,
                                        struct sti_err *err);
/* Propose the command of a call with its quota charge, in the turn of the caller. After STI_OK, the
 * call completes when the change is complete.
 * @param command  given; NULL means that the caller ran out of memory while encoding it
 * @param growth   its replicas are given
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY, or an error of the metadata plugin */
[[nodiscard]] int broker_change_propose(struct broker *broker, struct sti_topic_change *call,
                                        const uint8_t id[16], uint8_t *command, size_t len,
                                        struct broker_quota_charge quota_charge,
                                        enum broker_change_kind kind, struct broker_growth growth,
                                        struct sti_err *err);
/* Choose the nodes for new partitions, unless the call has replica lists. At least `min_insync` of
 * the chosen nodes of each partition are up.
 * @param storage  the storage instance of a new topic; NULL if the topic exists
 * @return node IDs, which the caller frees; NULL with STI_E_UNAVAILABLE or STI_E_NO_MEMORY in `err`
 */
int32_t *broker_topic_place(struct broker *broker, const struct sti_topic_change *call,
                            const char *storage, int32_t partitions, int32_t replication,
                            uint32_t min_insync, struct sti_err *err);
/* Release the reservations of the changes that `topic` now contains: the image counts them.
 * @locks admin_mu held */
void broker_change_applied(struct broker *broker, const struct catalog_topic *topic);

/* Respond to the calls in `waiting` after all partitions of a topic have opened or closed. They
 * fail if `failure` has a code.
 * @param gone  the topic is deleted, and its partitions were closed
 * @locks none */
void broker_change_settled(struct broker_topic *topic, struct broker_change *waiting, bool gone,
                           const struct sti_err *failure);

/* Record that a deleted topic has no files on this node. Its deletion completes once committed.
 * @locks admin_mu held */
void broker_deletion_purged(struct broker *broker, const uint8_t id[16]);
/* Write the note soon, because files were created or deleted. Waiting calls complete then.
 * @locks admin_mu held */
void broker_applied_index_schedule(struct broker *broker);
/* Move the calls that wait for a topic to the front of `list`. @locks admin_mu held */
void broker_changes_take(struct broker_topic *topic, struct broker_change **list);
/* Respond to the calls in a list with STI_OK, and free the list. @locks none */
void broker_changes_respond(struct broker_change *list);

/* ---- applied_index.c: the caller holds admin_mu, except for the functions _run and _stop ---- */

/* Free the note that broker_applied_index_load has read. */
void broker_applied_index_unload(struct broker *broker);
/* True if an earlier process had begun command `index` when it wrote its last note. Always false
 * after broker_applied_index_unload. */
bool broker_was_noted(const struct broker *broker, uint64_t index);
/* True if an earlier process had carried out command `index` for a partition. Always false after
 * broker_applied_index_unload.
 * @param partition  -1 stands for the deletion of the topic */
bool broker_was_applied(const struct broker *broker, uint64_t index, const uint8_t id[16],
                        int32_t partition);
/* Record that files of a topic have yet to be created or deleted. Takes a reference. */
void broker_applied_index_track(struct broker_topic *topic);
/* Periodic task function: write the note if it is needed. */
uint64_t broker_applied_index_run(void *ctx);
/* Write the note for the last time, and release the topics. Call this after closing all
 * partitions. */
void broker_applied_index_stop(struct broker *broker);

/* ---- orphans.c, apply.c and metrics.c ------------------------------------------------------- */

/* Periodic task function: search for files that belong to no replica of this node, and remove those
 * that are known to be obsolete (orphans.c). */
uint64_t broker_orphans_run(void *ctx);
/* Let that search remove the files of a partition whose removal has failed.
 * @locks admin_mu held */
void broker_orphans_add(const struct broker_topic *topic, const struct broker_partition *part);
/* True if this process has failed to remove this log. @locks admin_mu held */
bool broker_orphans_has(const struct broker *broker, const struct sti_partition_id *id);
void broker_orphans_fini(struct broker *broker);
/* Remove the files of deleted topics, if the node has missed more deletions than the metadata
 * lists. Call it after broker_watermarks_load, before any partition opens. It blocks.
 * @locks none */
void broker_orphans_remove_deleted(struct broker *broker);
/* Periodic task function: replace unusable replicas, and act on disks that went down or have
 * returned. It repeats while a separate disk is down. */
uint64_t broker_recheck_run(void *ctx);

/* True if a new topic of this name would have to wait, because a deleted one is still closing.
 * @locks admin_mu held */
bool broker_is_being_deleted(const struct broker *broker, const char *name);
/* Start to remove the local files of a partition that has moved to other nodes, if they are older
 * than the move. Any thread.
 * @return false if the files are kept
 * @locks none */
bool broker_purge_moved_replica(struct broker *broker, const struct sti_partition_id *id);

void broker_topic_metrics_init(struct broker_topic_series *series);
void broker_topic_metrics_fini(struct broker_topic_series *series);
/* Add a topic to the topic table or remove it, and update its series of metrics (metrics.c).
 * @param owner  the client that the topic counts for, or "" */
void broker_topic_metrics_add(struct broker *broker, struct broker_topic *topic, const char *owner);
void broker_topic_metrics_remove(struct broker *broker, struct broker_topic *topic);
/* Remove a partition from the topic table, and add its counters to those of its topic. */
void broker_topic_metrics_leave(struct broker_topic *topic, struct broker_partition *part);

#endif /* STREAMIT_BROKER_TOPICS_ADMIN_H */
