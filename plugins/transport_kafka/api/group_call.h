/* group_call.h -- what the requests about groups share. A call is repeated while it is
 * throttled. */
#ifndef STREAMIT_TRANSPORT_KAFKA_API_GROUP_CALL_H
#define STREAMIT_TRANSPORT_KAFKA_API_GROUP_CALL_H

#include "../request.h"
#include "streamit/broker_queues.h"

/* The `state` of such a request. */
struct kafka_group_call {
    struct sti_group_call call;
    void (*respond)(struct kafka_request *request); /* reads the result, and ends the step */
    uint32_t index;                                 /* for the handler: the item that it is at */
    uint32_t attempts;
};

/* Prepare a call with Kafka's rules. It replaces the previous one of the request.
 * @return NULL if memory has run out */
struct kafka_group_call *kafka_group_call_new(struct kafka_request *request, int operation,
                                              const char *group,
                                              void (*respond)(struct kafka_request *request));
/* Give a call room for `count` partitions. `state` may be NULL. @return false if memory has run
 * out */
bool kafka_group_partitions_new(struct kafka_request *request, struct kafka_group_call *state,
                                size_t count);
/* Add a partition without an offset. `topic` is borrowed until the call is done. */
struct sti_group_row *kafka_group_partition_add(struct sti_group_call *call, const char *topic,
                                                int32_t partition);
/* A step that makes the call. `respond` runs on any thread, also if the broker refuses the call. */
void kafka_group_call_run(struct kafka_request *request);
/* Prepare and make a call without partitions, for the group at `index` of the request. */
void kafka_group_call_for(struct kafka_request *request, int operation, uint32_t index,
                          const char *group, void (*respond)(struct kafka_request *request));
/* The error code for the call as a whole. */
int16_t kafka_group_call_error(const struct sti_group_call *call);

/* Describe or list the settings of groups at once. The caller sets the operation, the group, the
 * visitor and `user` of `call`. @return its status, with the message in call->err */
int kafka_group_settings_read(struct kafka_request *request, struct sti_group_settings *call);

/* The host of a member as Kafka shows it: "/ADDRESS". @return NULL if memory has run out */
const char *kafka_client_host(struct kafka_request *request, const char *peer);
/* Kafka's bits for what the client may do with a group that it may describe. */
int32_t kafka_group_operations(const struct kafka_request *request, const char *group);

#endif /* STREAMIT_TRANSPORT_KAFKA_API_GROUP_CALL_H */
