/* internal.h -- declarations that only the files of the cluster state machine share. */
#ifndef STREAMIT_BROKER_CATALOG_INTERNAL_H
#define STREAMIT_BROKER_CATALOG_INTERNAL_H

#include "broker/catalog/catalog.h"
#include "broker/catalog/group_config.h"
#include "streamit/internal/cluster.pb-c.h"

/* ---- draft.c -------------------------------------------------------------------------------- */

/* Give a draft its own array of partitions, and append `more` new ones.
 * @param replicas  the node IDs of the new partitions, one partition after another
 * @param index     the index of the command that adds them
 * @return the array, which the caller frees; NULL if out of memory */
struct cat_partition *cat_draft_partitions(struct cat_topic *draft, int32_t more,
                                           const int32_t *replicas, uint64_t index);
/* True if the difference needs a new partition epoch. */
bool cat_partition_differs(const struct cat_partition *a, const struct cat_partition *b);
/* Set `err`, and return STI_E_NO_MEMORY. */
int cat_no_memory(struct sti_err *err);
/* Find a topic by an ID from a message. Returns NULL if there is none, or if the ID is
 * malformed. */
const struct cat_topic *cat_find_id_bytes(const struct cat_image *image,
                                          const ProtobufCBinaryData *id);
/* A callback that changes one partition of a draft. `image` is the image that is being built. The
 * partition gets a new partition epoch if it differs afterwards, or if the callback returns
 * true. */
typedef bool cat_change_fn(void *ctx, const struct cat_image *image, struct cat_topic *topic,
                           struct cat_partition *partition);
/* Call `change` for partition `index` of a topic, or for all partitions if `index` is -1. Returns
 * false if out of memory. */
bool cat_change_topic(struct cat_image *next, const struct cat_topic *topic, int32_t index,
                      cat_change_fn *change, void *ctx);
/* Like cat_change_topic for one partition, but copies the topic at most once per image. `change`
 * must not read other partitions or change the list of replicas. */
bool cat_change_partition(struct cat_image *next, const struct cat_topic *topic, int32_t index,
                          cat_change_fn *change, void *ctx);
/* Call `change` for every partition of `image`, and store the results in its successor `next`.
 * Returns false if out of memory. */
bool cat_change_all(const struct cat_image *image, struct cat_image *next, cat_change_fn *change,
                    void *ctx);

/* ---- command.c ------------------------------------------------------------------------------ */

/* Fill `m` from a node. Returns m->listeners, which the caller frees, or NULL if out of memory. */
Streamit__Internal__Listener **cat_node_message(const struct cat_node *node,
                                                Streamit__Internal__Node *m);
/* Fill `m` from a change. The caller frees m->settings, which is NULL if out of memory. */
void cat_group_message(const struct cat_group_change *change, Streamit__Internal__GroupSettings *m);
/* Convert settings to a repeated field, which the caller frees. Returns NULL if out of memory. */
Streamit__Internal__Setting **cat_setting_rows(const struct cat_setting *settings, size_t count);

/* Convert rows to a repeated field, which the caller frees. Returns NULL if out of memory. */
Streamit__Internal__RemoteRow **cat_remote_rows(const struct cat_remote *rows, size_t count);

/* ---- remote_logs.c: false means out of memory ----------------------------------------------- */

/* End the remote log of a draft, if it has one, and add its folders to next->removals. */
bool cat_remote_drop(struct cat_image *next, struct cat_topic *draft);
/* Make the remote log of a draft fit its settings and partitions.
 * @param old_count  the number of partitions that draft->remotes has
 * @param out        the draft's new array, which the caller frees; NULL if it is not tiered */
bool cat_draft_remotes(struct cat_image *next, struct cat_topic *draft, int32_t old_count,
                       struct cat_remote **out);

/* ---- elections.c: rules for one partition --------------------------------------------------- */

/* The topic settings that elections depend on. They come from the cluster state alone, so that
 * every node elects the same leader. */
struct cat_rules {
    uint32_t min_insync;
    bool commit; /* records are synced before they are acknowledged */
};
/* Returns the rules for one partition of a topic. */
struct cat_rules cat_rules_of(const struct cat_topic *topic, const struct cat_partition *p);
/* Like cat_rules_of(topic, p).min_insync, but searches only one setting. */
uint32_t cat_min_insync_of(const struct cat_topic *topic, const struct cat_partition *p);
/* Elect a leader, unless the current leader is up, in sync and not `avoid`. The leader becomes -1
 * if no replica can lead.
 * @param avoid  a node that leads only if no other can; -1: none */
void cat_elect_leader(const struct cat_image *image, struct cat_partition *p, int32_t avoid);
/* Remove a replica from the ISR, and record in `eligible` and `doubtful` what it still has. The
 * last member stays if it is only behind, or faulty without an eligible replacement. The caller
 * then calls cat_elect_leader. */
void cat_demote(const struct cat_image *image, struct cat_partition *p,
                const struct cat_rules *rules, int replica, Streamit__Internal__ReplicaState state);
/* The last step of each change of a partition. Complete a reassignment whose replicas are all in
 * sync, update min_insync, and clear `eligible` and `doubtful` if the ISR is large enough. */
void cat_finish_change(const struct cat_image *image, const struct cat_topic *topic,
                       struct cat_partition *p);
/* After a command has elected new leaders for the partitions of `node`, spread these over the
 * in-sync replicas, for each topic by itself. Returns false if out of memory. */
bool cat_spread_failover(const struct cat_image *image, struct cat_image *next, int32_t node);

/* Each cat_apply_* function applies one kind of command to `next`, the successor of `image`. It
 * returns the verdict (see cat_apply), or STI_E_NO_MEMORY. */

int cat_apply_isr(const struct cat_image *image, struct cat_image *next,
                  const Streamit__Internal__ChangeIsr *c, struct sti_err *err);
int cat_apply_report(const struct cat_image *image, struct cat_image *next,
                     const Streamit__Internal__ReportReplica *c, struct sti_err *err);
int cat_apply_elect(const struct cat_image *image, struct cat_image *next,
                    const Streamit__Internal__Elect *c, struct sti_err *err);
int cat_apply_reassign(const struct cat_image *image, struct cat_image *next,
                       const Streamit__Internal__Reassign *c, struct sti_err *err);
int cat_apply_register(const struct cat_image *image, struct cat_image *next,
                       const Streamit__Internal__RegisterNode *c, struct sti_err *err);
int cat_apply_node(const struct cat_image *image, struct cat_image *next,
                   const Streamit__Internal__ChangeNode *c, bool by_controller,
                   struct sti_err *err);
int cat_apply_commit(struct cat_image *next, const Streamit__Internal__CommitRemote *c,
                     struct sti_err *err);
int cat_apply_store(struct cat_image *next, const Streamit__Internal__ChangeStore *c,
                    struct sti_err *err);
int cat_apply_access(struct cat_image *next, Streamit__Internal__ChangeAccess *c,
                     struct sti_err *err);
/* Remove and add entries without checking the version. Sorts c->add. Returns false if out of
 * memory. */
bool cat_access_change(struct cat_image *image, uint64_t version,
                       Streamit__Internal__ChangeAccess *c);
/* @param limited  false for an entry of a snapshot, to which the limits do not apply */
int cat_apply_group(struct cat_image *next, const Streamit__Internal__GroupSettings *c,
                    bool limited, struct sti_err *err);
int cat_apply_level(struct cat_image *next, const Streamit__Internal__FinalizeLevel *c,
                    struct sti_err *err);
/* Add a node from a snapshot to an image. @return STI_OK, STI_E_DATA_LOSS, STI_E_NO_MEMORY */
int cat_node_restore(struct cat_image *image, const Streamit__Internal__Node *m);

#endif /* STREAMIT_BROKER_CATALOG_INTERNAL_H */
