/* admin.h -- calls that change topics, between proposal and answer. */
#ifndef STREAMIT_BROKER_TOPICS_ADMIN_H
#define STREAMIT_BROKER_TOPICS_ADMIN_H

#include "broker/topics/topics.h"

struct brk_change;

/* A topic that the node makes by itself: one of the configuration, or one that somebody wants to
 * write to. As sti_broker.create_topic, but nobody's rights are asked for, and the node need not
 * serve yet. The answer comes through call->done, always. */
void brk_topic_create(struct broker *broker, struct sti_topic_change *call);
/* Is it a name that a topic may have? @return STI_OK, STI_E_INVALID_ARGUMENT */
int brk_topic_name_check(const char *name, struct sti_err *err);
/* Settings by themselves: known, in range, none twice; in an alteration a NULL value stands for the
 * default. @return STI_OK, STI_E_INVALID_ARGUMENT, STI_E_UNSUPPORTED */
int brk_topic_settings_check(const struct sti_topic_change *call, bool alter, struct sti_err *err);
/* The instance that keeps a topic of these settings must be there, and keep what their flush policy
 * promises. From `create` on. @return STI_OK, STI_E_NOT_FOUND, STI_E_UNSUPPORTED */
int brk_topic_storage_check(const struct sti_host *host, const struct topic_config *values,
                            struct sti_err *err);
/* Convert the checked settings of a call to the form in which they are stored.
 * @param out  returned (free), with space for two more rows; it borrows strings from the call
 * @return STI_OK, STI_E_NO_MEMORY */
int brk_topic_settings_rows(const struct sti_topic_change *call, struct cat_setting **out,
                            struct sti_err *err);
/* Check the limits on topics and partitions. Changes that are proposed but not applied count too.
 * @param partitions  the number that the topic will have; `more` of them are new
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED
 * @locks admin_mu held */
int brk_topic_limits_check(struct broker *broker, const char *name, int32_t partitions,
                           int32_t more, bool new_topic, struct sti_err *err);

/* ---- admin.c ---- */

/* A change that adds no partitions may use the space that is reserved for a full disk. */
enum brk_change_kind {
    BRK_CHANGE_CREATE,
    BRK_CHANGE_ADD_PARTITIONS,
    BRK_CHANGE_SETTINGS,
    BRK_CHANGE_DELETE
};

/* Clear the results of a call, and store what brk_topic_call_answer needs in its state. */
void brk_topic_call_init(struct broker *broker, struct sti_topic_change *call, int operation);
/* Set the result of a call, log it, and run call->done. `err` may be NULL with STI_OK. */
void brk_topic_call_answer(struct sti_topic_change *call, int status, const struct sti_err *err);
/* Checks and proposes one kind of change. After an error the call has not been answered. */
typedef int brk_topic_call_fn(struct broker *broker, struct sti_topic_change *call,
                              struct sti_err *err);
/* Check deadline, quota, topic name and authorization, then call `run`. An error of these steps
 * becomes the answer of the call.
 * @return STI_OK; STI_E_UNAVAILABLE if the node is not serving: call->done does not run */
int brk_topic_call_run(struct broker *broker, struct sti_topic_change *call, int operation,
                       brk_topic_call_fn *run, struct sti_err *err);
/* Propose the command of a call. After STI_OK, the call is answered when the change is complete.
 * @param command  given; NULL means that the caller ran out of memory while encoding it
 * @param more     the number of partitions that the command adds
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY, or an error of the metadata plugin */
int brk_change_propose(struct broker *broker, struct sti_topic_change *call, const uint8_t id[16],
                       uint8_t *command, size_t len, enum brk_change_kind kind, int32_t more,
                       struct sti_err *err);
/* Choose the nodes for new partitions.
 * @return node IDs, which the caller frees; NULL with STI_E_UNAVAILABLE or STI_E_NO_MEMORY in `err`
 */
int32_t *brk_topic_place(struct broker *broker, int32_t partitions, int32_t replication,
                         struct sti_err *err);
/* A creation or alteration was applied: what it takes is committed now and no longer
 * reserved for it. @locks admin_mu held */
void brk_change_applied(struct broker *broker, const struct cat_topic *topic);

/* All partitions of a topic have opened or closed: answer the calls that wait, with `failure` if it
 * has a code.
 * @param gone  the topic was being deleted, and it was the closes that have ended
 * @locks none */
void brk_change_settled(struct brk_topic *topic, struct brk_change *waiting, bool gone,
                        const struct sti_err *failure);

/* A deleted topic has no files here: the calls that delete it wait for the command only.
 * @locks admin_mu held */
void brk_deletion_purged(struct broker *broker, const uint8_t id[16]);
/* Move the calls that wait for a topic to a list. @locks admin_mu held */
void brk_changes_take(struct brk_topic *topic, struct brk_change **list);
/* They are done. @locks none */
void brk_changes_answer(struct brk_change *list);

/* applied_index.c: which changes this node has carried out on its files. @locks admin_mu held, but
 * for the last two */

/* What was loaded is not needed any more. */
void brk_applied_index_unload(struct broker *broker);
/* Had this node, before it started, carried out the command of that index for this partition?
 * @param partition  -1: the deletion of the topic */
bool brk_was_applied(const struct broker *broker, uint64_t index, const uint8_t id[16],
                     int32_t partition);
/* Files of the topic are to be created or deleted. */
void brk_applied_index_track(struct brk_topic *topic);
/* Are there still files of a deleted topic of that name? */
bool brk_is_being_deleted(const struct broker *broker, const char *name);
/* Files were created or deleted: write that down soon, and answer then who waits for the topics. */
void brk_applied_index_schedule(struct broker *broker);
uint64_t brk_applied_index_run(void *ctx);
/* All partitions are closed. */
void brk_applied_index_stop(struct broker *broker);
/* The work of the ticker that looks for topics that the metadata has lost: orphans.c */
uint64_t brk_orphans_run(void *ctx);

/* Storage has a partition that other nodes have now: remove it, if it is older than that. Any
 * thread, without locks. */
void brk_purge_moved_replica(struct broker *broker, const struct sti_partition_id *id);

/* metrics.c: a topic comes to, or leaves, the table. */
void brk_topic_metrics_add(struct broker *broker, struct brk_topic *topic);
void brk_topic_metrics_remove(struct broker *broker, struct brk_topic *topic);
/* A partition leaves the table: what it has counted stays. */
void brk_topic_metrics_leave(struct brk_topic *topic, const struct brk_partition *part);

#endif /* STREAMIT_BROKER_TOPICS_ADMIN_H */
