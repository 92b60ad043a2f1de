/* internal.h -- what the files of the cluster state machine use of each other. */
#ifndef STREAMIT_BROKER_CATALOG_INTERNAL_H
#define STREAMIT_BROKER_CATALOG_INTERNAL_H

#include "broker/catalog/catalog.h"
#include "streamit/internal/cluster.pb-c.h"

/* ---- draft.c ---- */

/* A shallow copy of a topic. Its partitions and settings still belong to the topic. */
struct cat_topic cat_draft_of(const struct cat_topic *topic);
/* Give a draft its own array of partitions, and append `more` new ones.
 * @param replicas  the node IDs of the new partitions, one partition after another
 * @param index     the index of the command that adds them
 * @return the array, which the caller frees; NULL if out of memory */
struct cat_partition *cat_draft_partitions(struct cat_topic *draft, int32_t more,
                                           const int32_t *replicas, uint64_t index);
/* True if the difference needs a new partition epoch. */
bool cat_partition_differs(const struct cat_partition *a, const struct cat_partition *b);
int cat_no_memory(struct sti_err *err);
/* NULL when there is no such topic. */
const struct cat_topic *cat_find_id_bytes(const struct cat_image *image,
                                          const ProtobufCBinaryData *id);
/* Changes one partition of a draft. The image is the one that is being made. What differs
 * afterwards gets a new partition epoch. @return true: it gets one in any case */
typedef bool cat_change_fn(void *ctx, const struct cat_image *image, struct cat_topic *topic,
                           struct cat_partition *partition);
/* Call `change` for a partition of a topic, or for all (-1). @return false: no memory */
bool cat_change_topic(struct cat_image *next, const struct cat_topic *topic, int32_t index,
                      cat_change_fn *change, void *ctx);
/* The same for one of many partitions that a command names, without a copy of the topic for each.
 * `change` looks at no other partition, and leaves the list of replicas alone. */
bool cat_change_partition(struct cat_image *next, const struct cat_topic *topic, int32_t index,
                          cat_change_fn *change, void *ctx);
/* The same for all partitions of all topics of `image`, which `next` was copied from. */
bool cat_change_all(const struct cat_image *image, struct cat_image *next, cat_change_fn *change,
                    void *ctx);

/* ---- command.c ---- */

/* Fill a message; its rows are malloc'ed. NULL: no memory. */
Streamit__Internal__Listener **cat_node_message(const struct cat_node *node,
                                                Streamit__Internal__Node *m);
/* Settings as rows of a message, malloc'ed; NULL: no memory. */
Streamit__Internal__Setting **cat_setting_rows(const struct cat_setting *settings, size_t count);

/* ---- elections.c: rules for one partition ---- */

/* The settings of a topic that decide who may lead. They come from the cluster state alone, so that
 * every node decides the same. */
struct cat_rules {
    uint32_t min_insync;
    bool commit; /* records are synced before they are acknowledged */
};
struct cat_rules cat_rules_of(const struct cat_topic *topic, const struct cat_partition *p);
/* Is the partition in the hands of a node that is up? If not, elect a leader; -1 if none can.
 * @param avoid  a node that shall not lead if another can, -1: none */
void cat_elect_leader(const struct cat_image *image, struct cat_partition *p, int32_t avoid);
/* Make a replica the leader, in a new leader epoch. It is in sync, and alone if records are lost.
 */
void cat_set_leader(struct cat_partition *p, int replica, bool loss);
/* A replica is no longer what it was. Whoever leads is decided by cat_elect_leader afterwards. */
void cat_demote(const struct cat_image *image, struct cat_partition *p,
                const struct cat_rules *rules, int replica, Streamit__Internal__ReplicaState state);
/* What follows from a new ISR, leader or setting: a move ends, lists are emptied. The last step of
 * each change. */
void cat_finish_change(const struct cat_image *image, const struct cat_topic *topic,
                       struct cat_partition *p);

/* ---- verdicts of commands, or STI_E_NO_MEMORY. `image` is the state before, `next` a copy of it
 * ---- */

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
int cat_apply_access(struct cat_image *next, Streamit__Internal__ChangeAccess *c,
                     struct sti_err *err);
/* Remove and add entries, whatever their version is. Sorts c->add. @return false: no memory */
bool cat_access_change(struct cat_image *image, uint64_t version,
                       Streamit__Internal__ChangeAccess *c);
int cat_apply_level(struct cat_image *next, const Streamit__Internal__FinalizeLevel *c,
                    struct sti_err *err);
/* @return STI_OK, STI_E_DATA_LOSS, STI_E_NO_MEMORY */
int cat_node_restore(struct cat_image *image, const Streamit__Internal__Node *m);

#endif /* STREAMIT_BROKER_CATALOG_INTERNAL_H */
