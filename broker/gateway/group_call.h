/* group_call.h -- runs one call of a group's member on the coordinator, which may be this node. */
#ifndef STREAMIT_BROKER_GATEWAY_GROUP_CALL_H
#define STREAMIT_BROKER_GATEWAY_GROUP_CALL_H

#include "broker/gateway/gateway.h"
#include "lib/base/member.h"
#include "streamit/broker.h"
#include "streamit/peer.h"

/* A request or a response. Texts that it does not need are NULL when it is sent, and "" when it is
 * received. Of a row, only the partition, offset, epoch and status are sent. */
struct group_message {
    int32_t code; /* in a request: enum member_call; in a response: the status */
    int32_t member_epoch;
    bool is_unchanged;
    const char *error;
    const char *group, *member_id, *instance_id;
    struct sti_request request;
    uint32_t topic_count, row_count;
    const char *const *topics;
    struct sti_group_row *const *rows;
    void *bytes, *arrays; /* the memory of a received message */
};

struct group_call;

/* Send a request to the coordinator of its group. The client is woken when the call has ended.
 * @param request  borrowed for the call */
struct group_call *group_call_send(struct sti_gateway_client *client,
                                   const struct group_message *request);
/* Return the response, which lives as long as the call; NULL if there is none yet. A call that has
 * not reached the coordinator has one too, with a retriable status. */
const struct group_message *group_call_response(struct group_call *call);
/* Release a call, also one that has not ended. NULL is ignored. */
void group_call_release(struct group_call *call);

/* Respond to the peer call "member". @thread the peer plugin's */
void group_call_serve(struct broker *broker, struct sti_peer_incoming *incoming);

#endif /* STREAMIT_BROKER_GATEWAY_GROUP_CALL_H */
