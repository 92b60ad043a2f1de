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
 * @return the array, which the caller frees */
struct catalog_partition *catalog_draft_partitions(struct catalog_topic *draft, int32_t more,
                                                   const int32_t *replicas, uint64_t index);
/* True if the difference needs a new partition epoch. */
bool catalog_partition_differs(const struct catalog_partition *a,
                               const struct catalog_partition *b);
/* Find a topic by an ID from a message. Returns NULL if there is none, or if the ID is
 * malformed. */
const struct catalog_topic *catalog_find_id_bytes(const struct catalog_image *image,
                                                  const ProtobufCBinaryData *id);
/* A callback that changes one partition of a draft. `image` is the image that is being built. The
 * partition gets a new partition epoch if it differs afterwards, or if the callback returns
 * true. */
typedef bool catalog_change_fn(void *ctx, const struct catalog_image *image,
                               struct catalog_topic *topic, struct catalog_partition *partition);
/* Call `change` for partition `index` of a topic, or for all partitions if `index` is -1. */
void catalog_change_topic(struct catalog_image *next, const struct catalog_topic *topic,
                          int32_t index, catalog_change_fn *change, void *ctx);
/* Like catalog_change_topic for one partition, but copies the topic at most once per image.
 * `change` must not read other partitions or change the list of replicas. */
void catalog_change_partition(struct catalog_image *next, const struct catalog_topic *topic,
                              int32_t index, catalog_change_fn *change, void *ctx);
/* Call `change` for every partition of `image`, and store the results in its successor `next`. */
void catalog_change_all(const struct catalog_image *image, struct catalog_image *next,
                        catalog_change_fn *change, void *ctx);

/* ---- command.c ------------------------------------------------------------------------------ */

/* Fill `m` from a node. Returns m->listeners, which the caller frees, or NULL if out of memory. */
Streamit__Internal__Listener **catalog_node_message(const struct catalog_node *node,
                                                    Streamit__Internal__Node *m);
/* Fill `m` from a change. The caller frees m->settings, which is NULL if out of memory. */
void catalog_group_message(const struct catalog_group_change *change,
                           Streamit__Internal__GroupSettings *m);
/* Convert settings to a repeated field, which the caller frees. Returns NULL if out of memory. */
Streamit__Internal__Setting **catalog_settings_to_proto(const struct catalog_setting *settings,
                                                        size_t count);

/* Convert remote logs to a repeated field, which the caller frees. Returns NULL if out of
 * memory. */
Streamit__Internal__RemoteRow **catalog_remotes_to_proto(const struct catalog_remote *remotes,
                                                         size_t count);

/* ---- remote_logs.c -------------------------------------------------------------------------- */

/* End the remote log of a draft, if it has one, and add its folders to next->removals. */
void catalog_remote_drop(struct catalog_image *next, struct catalog_topic *draft);
/* Make the remote log of a draft fit its settings and partitions.
 * @param old_count  the number of partitions that draft->remotes has
 * @param out        the draft's new array, which the caller frees; NULL if it is not tiered */
void catalog_draft_remotes(struct catalog_image *next, struct catalog_topic *draft,
                           int32_t old_count, struct catalog_remote **out);

/* ---- elections.c: rules for one partition --------------------------------------------------- */

/* The topic settings that elections depend on. They come from the cluster state alone, so that
 * every node elects the same leader. */
struct catalog_rules {
    uint32_t min_insync;
};
/* Returns the rules for one partition of a topic. */
struct catalog_rules catalog_rules_of(const struct catalog_topic *topic,
                                      const struct catalog_partition *p);
/* Like catalog_rules_of(topic, p).min_insync, but searches only one setting. */
uint32_t catalog_min_insync_of(const struct catalog_topic *topic,
                               const struct catalog_partition *p);
/* Mark the replicas of topics with the default flush.policy as `unsynced`, if the command that has
 * made `next` from `image` lets elections rely on that default. */
void catalog_begin_default_syncs(const struct catalog_image *image, struct catalog_image *next);
/* Elect a leader, unless the current leader is up, in sync and not `avoid`. The leader becomes -1
 * if no replica can lead.
 * @param avoid  a node that leads only if no other can; -1: none */
void catalog_elect_leader(const struct catalog_image *image, struct catalog_partition *p,
                          int32_t avoid);
/* Remove a replica from the ISR, and record in `eligible` and `may_lack_records` what it still has.
 * The last member stays if it is only behind, or unwritable without an eligible replacement. The
 * caller then calls catalog_elect_leader. */
void catalog_demote(const struct catalog_image *image, struct catalog_partition *p,
                    const struct catalog_rules *rules, int replica,
                    Streamit__Internal__ReplicaState state);
/* The last step of each change of a partition. Complete a reassignment whose new replicas are in
 * sync, update min_insync, and clear `eligible` and `may_lack_records` if the ISR is large
 * enough. */
void catalog_finish_change(const struct catalog_image *image, const struct catalog_topic *topic,
                           struct catalog_partition *p);
/* After a command has elected new leaders for the partitions of `node`, spread these over the
 * in-sync replicas, for each topic by itself. */
void catalog_spread_failover(const struct catalog_image *image, struct catalog_image *next,
                             int32_t node);

/* Convert the reason of a move. An unknown one counts as a request, which the controller leaves
 * alone. */
static inline enum catalog_move_reason catalog_reason_of(Streamit__Internal__MoveReason reason)
{
    bool known = (uint32_t)reason <= CATALOG_MOVE_RELIEF;
    return known ? (enum catalog_move_reason)reason : CATALOG_MOVE_REQUESTED;
}

/* Each catalog_apply_* function applies one kind of command to `next`, the successor of `image`. It
 * returns the verdict (see catalog_apply). */

[[nodiscard]] int catalog_apply_isr(const struct catalog_image *image, struct catalog_image *next,
                                    const Streamit__Internal__ChangeIsr *c, struct sti_err *err);
[[nodiscard]] int catalog_apply_report(const struct catalog_image *image,
                                       struct catalog_image *next,
                                       const Streamit__Internal__ReportReplica *c,
                                       struct sti_err *err);
[[nodiscard]] int catalog_apply_synced(const struct catalog_image *image,
                                       struct catalog_image *next,
                                       const Streamit__Internal__ReportSynced *c,
                                       struct sti_err *err);
[[nodiscard]] int catalog_apply_elect(const struct catalog_image *image, struct catalog_image *next,
                                      const Streamit__Internal__Elect *c, struct sti_err *err);
[[nodiscard]] int catalog_apply_reassign(const struct catalog_image *image,
                                         struct catalog_image *next,
                                         const Streamit__Internal__Reassign *c,
                                         struct sti_err *err);
[[nodiscard]] int catalog_apply_register(const struct catalog_image *image,
                                         struct catalog_image *next,
                                         const Streamit__Internal__RegisterNode *c,
                                         struct sti_err *err);
[[nodiscard]] int catalog_apply_node(const struct catalog_image *image, struct catalog_image *next,
                                     const Streamit__Internal__ChangeNode *c, bool by_controller,
                                     struct sti_err *err);
[[nodiscard]] int catalog_apply_commit(struct catalog_image *next,
                                       const Streamit__Internal__CommitRemote *c,
                                       struct sti_err *err);
int catalog_apply_store(struct catalog_image *next, const Streamit__Internal__ChangeStore *c);
[[nodiscard]] int catalog_apply_access(struct catalog_image *next,
                                       Streamit__Internal__ChangeAccess *c, struct sti_err *err);
/* Remove and add entries without checking the version. Sorts c->add. */
void catalog_access_change(struct catalog_image *image, uint64_t version,
                           Streamit__Internal__ChangeAccess *c);
/* The limits on entries apply to commands, but not to what a snapshot already has. */
enum catalog_source { CATALOG_FROM_COMMAND, CATALOG_FROM_SNAPSHOT };
[[nodiscard]] int catalog_apply_group(struct catalog_image *next,
                                      const Streamit__Internal__GroupSettings *c,
                                      enum catalog_source source, struct sti_err *err);
[[nodiscard]] int catalog_apply_level(struct catalog_image *next,
                                      const Streamit__Internal__FinalizeLevel *c,
                                      struct sti_err *err);
/* Add a node from a snapshot to an image. @return STI_OK, STI_E_DATA_LOSS */
[[nodiscard]] int catalog_node_restore(struct catalog_image *image,
                                       const Streamit__Internal__Node *m);

#endif /* STREAMIT_BROKER_CATALOG_INTERNAL_H */
