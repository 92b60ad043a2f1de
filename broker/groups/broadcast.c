/* broadcast.c -- asks the nodes in the order of their ids, each until it confirms or is fenced. */
#include "broker/groups/broadcast.h"

#include "broker/cluster/cluster.h"
#include "broker/groups/groups.h"
#include "streamit/internal/control.pb-c.h"

enum { CALL_TIMEOUT_MS = 2000, RETRY_US = 20000, TOTAL_TIMEOUT_US = 10000000 };

static void drop_here(struct broker *broker, const char *group)
{
    if (group[0] != '\0') {
        broker->groups->drop_queue(broker, group);
    }
}

void broker_groups_serve_broadcast(struct broker *broker, struct sti_peer_incoming *incoming)
{
    Streamit__Internal__QueueChangeRequest *m =
        broker_peer_unpack(&streamit__internal__queue_change_request__descriptor, incoming->request,
                           incoming->request_count);
    if (m != NULL) {
        drop_here(broker, m->drop_group);
    }

    sti_peer_of(&broker->cluster->peer)
        ->respond(incoming, m != NULL ? STI_OK : STI_E_UNAVAILABLE, NULL, NULL, 0);
    streamit__internal__queue_change_request__free_unpacked(m, NULL);
}

/* The first other node after the id `after` that can lead partitions, or -1. */
static int32_t next_node(struct broker *broker, int32_t after)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    uint32_t count = broker->clustered && image->nodes != NULL ? image->nodes->count : 0;
    int32_t next = -1;
    for (uint32_t i = 0; next < 0 && i < count; i++) {
        const struct catalog_node *node = image->nodes->nodes[i];
        if (node->id > after && node->id != broker->host->node->node_id && !node->fenced &&
            !node->controller_only) {
            next = node->id;
        }
    }

    catalog_unref(image);
    return next;
}

/* Ask the first node that has not confirmed, or end the broadcast. */
static void ask_next(struct group_broadcast *broadcast)
{
    Streamit__Internal__QueueChangeRequest m = STREAMIT__INTERNAL__QUEUE_CHANGE_REQUEST__INIT;
    struct broker *broker = broadcast->broker;
    int32_t node = next_node(broker, broadcast->confirmed);
    bool gives_up = node == broadcast->asked && (atomic_load(&broker->state) != BROKER_SERVING ||
                                                 sti_now_us(broker->host) >= broadcast->due_us);

    m.drop_group = (char *)(uintptr_t)broadcast->drop_group;
    broadcast->asked = node;

    if (node < 0) {
        broadcast->done(broadcast);
    } else if (gives_up ||
               !coordinator_peer_send(&broker->groups->coordinator, node, broadcast->client_key,
                                      &broadcast->call, &m.base)) {
        sti_err_set(&broadcast->err, STI_E_UNAVAILABLE,
                    "the change is stored, but node %d has not confirmed it; try again", node);
        broadcast->done(broadcast);
    }
}

static void on_retry(struct broker_timeout *retry)
{
    struct group_broadcast *broadcast = STI_CONTAINER_OF(retry, struct group_broadcast, retry);
    struct sti_work *pending = broadcast->broker->groups->coordinator.pending;
    ask_next(broadcast);
    sti_work_end(pending);
}

static void on_response(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct group_broadcast *broadcast = STI_CONTAINER_OF(call, struct group_broadcast, call);
    struct broker *broker = broadcast->broker;
    (void)err;

    if (status == STI_OK) {
        broadcast->confirmed = broadcast->asked;
        ask_next(broadcast);
    } else {
        sti_work_begin(broker->groups->coordinator.pending); /* the stop waits for the retry */
        broker_timeout_start(&broker->timeouts, &broadcast->retry,
                             sti_now_us(broker->host) + RETRY_US);
    }
}

void group_broadcast_start(struct group_broadcast *broadcast)
{
    drop_here(broadcast->broker, broadcast->drop_group);
    broadcast->call = (struct sti_peer_call){
        .timeout_ms = CALL_TIMEOUT_MS, .method = "queue_change", .done = on_response};
    broadcast->retry.expire = on_retry;
    broadcast->confirmed = broadcast->asked = -1;
    broadcast->due_us = sti_now_us(broadcast->broker->host) + TOTAL_TIMEOUT_US;
    ask_next(broadcast);
}
