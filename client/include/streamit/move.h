/* streamit/move.h -- moving a topic to another storage instance. client.h has the rules for all
 * functions.
 *
 * To move a topic, alter its setting `storage`. The call returns when the setting is stored. Each
 * node then copies its replicas in the background. See docs/guides/swapping-plugins.md.
 */
#ifndef STREAMIT_MOVE_H
#define STREAMIT_MOVE_H

#include "streamit/client.h"

#ifdef __cplusplus
extern "C" {
#endif

/* The new storage may be one that loses its records when the node stops. */
#define STI_ALTER_ALLOW_DATA_LOSS 0x1u

/* sti_admin_alter_topic with `flags`, which are STI_ALTER_*.
 * @return as sti_admin_alter_topic; STI_E_NOT_FOUND (the server has no such storage instance);
 * STI_E_PRECONDITION (the storage is not durable, and the flag is missing) */
STI_NODISCARD STI_CLIENT_API int
sti_admin_alter_topic_with(struct sti_client *client, const char *name, int32_t partitions,
                           const struct sti_admin_setting *settings, size_t count, uint32_t flags,
                           struct sti_err *err);

/* Where a node stores its replica of a partition. */
struct sti_admin_replica {
    const char *storage; /* the instance that has it now; NULL: not known */
    /* The bytes that the node must still copy to the topic's storage. The move has ended when
     * `storage` is that of the topic. */
    uint64_t bytes_to_move;
};

/* Ask the nodes of a topic about their replicas, for at most two seconds. A node that has no
 * replica in sync is not asked. `topic` must come from sti_admin_describe_topic, and keeps the
 * responses. */
STI_CLIENT_API void sti_admin_ask_replicas(struct sti_client *client,
                                           struct sti_admin_description *topic);
/* Return what `node` has said about its replica of topic->partitions[index]. The name is valid as
 * long as `topic`. */
STI_CLIENT_API struct sti_admin_replica
sti_admin_partition_replica(const struct sti_admin_description *topic, size_t index, int32_t node);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_MOVE_H */
