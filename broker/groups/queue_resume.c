/* queue_resume.c -- has dead letters written while no worker runs.
 *
 * After a restart or an election, only the coordinator has the state of a queue. So it reminds the
 * leader of each partition whose stored state has unwritten dead letters. A leader that has loaded
 * the state need not load it. Reminders are repeated, so their failures need no handling.
 * lag/losses.c sends them too, so that the leader reports deleted records and stores deliveries.
 *
 * The peer method "queue_resume" takes a QueueStoreRequest without a state. Its response is empty.
 */
#include <stdlib.h>

#include "broker/cluster/cluster.h"
#include "broker/groups/queue_groups.h"
#include "broker/groups/state/queue.h"
#include "lib/base/xalloc.h"
#include "streamit/internal/control.pb-c.h"

enum { INTERVAL_US = 5000000, TIMEOUT_MS = 2000 };

void broker_groups_serve_queue_resume(struct broker *broker, struct sti_peer_incoming *incoming)
{
    Streamit__Internal__QueueStoreRequest *m =
        broker_peer_unpack(&streamit__internal__queue_store_request__descriptor, incoming->request,
                           incoming->request_count);
    bool is_valid = m != NULL && m->topic_id.len == 16;
    if (is_valid) {
        broker->groups->resume_queue(broker, m->group, m->topic_id.data, m->partition,
                                     m->principal);
    }

    sti_peer_of(&broker->cluster->peer)
        ->respond(incoming, is_valid ? STI_OK : STI_E_INVALID_ARGUMENT, NULL, NULL, 0);
    streamit__internal__queue_store_request__free_unpacked(m, NULL);
}

static void on_response(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    (void)status;
    (void)err;
    free(call);
}

void group_queue_remind(struct broker *broker, const struct consumer_group *group,
                        struct group_topic *topic, int32_t partition, int32_t leader)
{
    const char *payer = group_charged_client(&topic->partitions[partition].charge);
    if (!broker->clustered || leader == broker->host->node->node_id) {
        broker->groups->resume_queue(broker, group->name, topic->id, partition, payer);
        return;
    }

    Streamit__Internal__QueueStoreRequest m = STREAMIT__INTERNAL__QUEUE_STORE_REQUEST__INIT;
    m.group = group->name;
    m.topic_id = (ProtobufCBinaryData){.len = sizeof topic->id, .data = topic->id};
    m.partition = partition;
    m.principal = (char *)(uintptr_t)payer;

    struct sti_peer_call *call = xmalloc(sizeof *call);
    *call = (struct sti_peer_call){
        .timeout_ms = TIMEOUT_MS, .method = "queue_resume", .done = on_response};

    struct sti_request request = broker_internal_request;
    request.principal = payer;
    if (!coordinator_peer_send(&broker->groups->coordinator, leader, client_key_of(&request), call,
                               &m.base)) {
        free(call);
    }
}

static void resume_topic(struct broker *broker, const struct catalog_image *image,
                         const struct consumer_group *group, struct group_topic *topic)
{
    const struct catalog_topic *catalog = catalog_find_id(image, topic->id);
    if (catalog == NULL) {
        return;
    }

    for (int32_t i = 0; i < topic->count && i < catalog->partition_count; i++) {
        int32_t leader = catalog->partitions[i].leader;
        if (leader >= 0 && group_queue_count(&topic->partitions[i], 0).dead_waiting > 0) {
            group_queue_remind(broker, group, topic, i, leader);
        }
    }
}

void group_queues_resume(struct group_shard *shard, const struct catalog_image *image, uint64_t now)
{
    if (now < shard->resume_us) {
        return;
    }
    shard->resume_us = now + INTERVAL_US;

    GROUP_FOR_EACH (group, &shard->groups) {
        for (uint32_t t = 0; group->kind == GROUP_QUEUE && t < group->topic_count; t++) {
            resume_topic(shard->broker, image, group, group->topics[t]);
        }
    }
}
