/* init_producer.c -- InitProducer: the id of a new idempotent producer. */
#include "rpc.h"

#include "streamit/v1/streamit.pb-c.h"

static void on_id(struct sti_init_producer *call)
{
    struct gsv_rpc *rpc = call->user;
    if (call->status == STI_OK) {
        Streamit__V1__InitProducerResponse response = STREAMIT__V1__INIT_PRODUCER_RESPONSE__INIT;
        response.producer_id = call->producer_id;
        response.producer_epoch = call->producer_epoch;
        gsv_rpc_reply(rpc, &response.base);
    } else {
        rpc->retry_after_ms = call->retry_after_ms;
        gsv_rpc_finish(rpc, call->status, &call->err);
    }
    gsv_rpc_unref(rpc);
}

void gsv_init_producer_handle(struct gsv_rpc *rpc)
{
    const struct sti_broker *broker = gsv_broker(rpc->gsv);
    struct sti_err err;
    if (gsv_rpc_unpack(rpc, &streamit__v1__init_producer_request__descriptor) == NULL) {
        gsv_rpc_unref(rpc);
        return;
    }
    sti_err_clear(&err);
    struct sti_init_producer *call = net_arena_alloc(&rpc->arena, 1, sizeof *call);
    int rc = STI_E_NO_MEMORY;
    if (broker->init_producer == NULL) {
        rc = sti_err_set(&err, STI_E_UNSUPPORTED, "this node does not support producer ids");
    } else if (call != NULL) {
        *call = (struct sti_init_producer){.struct_size = sizeof *call,
                                           .request = &rpc->request,
                                           .producer_id = -1,
                                           .done = on_id,
                                           .user = rpc};
        rc = broker->init_producer(rpc->gsv->broker.self, call, &err);
    }
    if (rc != STI_OK) {
        gsv_rpc_finish(rpc, rc, &err);
        gsv_rpc_unref(rpc);
    }
}
