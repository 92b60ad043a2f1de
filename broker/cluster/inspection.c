/* inspection.c -- a leader scrubs a segment from which a follower has received a corrupted batch.
 *
 * A leader sends batches without checking their CRCs. So the follower finds the corruption first,
 * and could never get past it. It names the offset with the peer method "inspect". The leader then
 * has storage check that segment. Only what storage finds has an effect: the replica goes offline
 * and refetches the segment as after any scrub, and an intact one leads.
 *
 * The fault may be in the memory of the follower, and last. So a node checks one segment at a time,
 * for at most a tenth of its time, and the pause of a partition doubles with each check. A request
 * during a pause is dropped; the follower repeats it as long as the batch is corrupted.
 */
#include <stdlib.h>

#include "broker/cluster/cluster.h"
#include "lib/base/xalloc.h"

enum {
    REQUEST_INTERVAL_US = 1000000, /* of a follower, for one partition */
    REQUEST_TIMEOUT_MS = 1000,
    NODE_PAUSE_FACTOR = 9, /* the pause after a check, as a multiple of its duration */
    PAUSE_MIN_US = 10000000,
    PAUSE_DOUBLINGS = 8 /* the longest pause of a partition is 43 minutes */
};

/* What this file keeps for each partition. */
struct inspection_times {
    _Atomic uint64_t request_us; /* on a follower: the earliest time of the next request */
    /* On a leader. Only the holder of the node's turn uses these: see turn_take. */
    uint64_t check_us; /* the earliest time of the next check */
    uint32_t doublings;
};

struct inspection {
    struct broker_job job;
    int64_t offset;
    uint64_t started_us;
};

void broker_inspection_init(struct broker *broker)
{
    broker->cluster->inspection.key =
        broker_partitions_extend(broker, sizeof(struct inspection_times));
}

static struct inspection_times *times_of(struct broker_partition *part)
{
    return broker_partition_extension(part, part->broker->cluster->inspection.key);
}

/* ---- the follower ---------------------------------------------------------------------------- */

static void request_done(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    (void)status; /* a leader that misses the request waits for its scrub */
    (void)err;
    free(call);
}

void broker_inspection_request(struct broker_partition *part, int64_t offset)
{
    struct broker *broker = part->broker;
    const struct broker_partition_snapshot now = broker_partition_snapshot(part);
    if (!broker->clustered || now.leads || now.leader < 0) {
        return;
    }

    uint64_t now_us = sti_now_us(broker->host);
    if (now_us < atomic_load(&times_of(part)->request_us)) {
        return;
    }
    atomic_store(&times_of(part)->request_us, now_us + REQUEST_INTERVAL_US);

    Streamit__Internal__InspectRequest m = STREAMIT__INTERNAL__INSPECT_REQUEST__INIT;
    m.topic_id = (ProtobufCBinaryData){.len = sizeof part->topic_id, .data = part->topic_id};
    m.partition = part->index;
    m.offset = offset;

    struct sti_peer_call *call = xmalloc(sizeof *call);
    *call = (struct sti_peer_call){
        .method = "inspect", .timeout_ms = REQUEST_TIMEOUT_MS, .done = request_done};
    if (broker_query_send(broker, now.leader, call, &m.base) != STI_OK) {
        free(call);
    }
}

/* ---- the leader ------------------------------------------------------------------------------ */

/* Take the node's turn for a check. @return false if one is running, or the node pauses */
static bool turn_take(struct broker *broker, uint64_t now_us)
{
    _Atomic uint64_t *next_us = &broker->cluster->inspection.next_us;
    uint64_t due_us = atomic_load(next_us);
    return now_us >= due_us && atomic_compare_exchange_strong(next_us, &due_us, BROKER_NEVER);
}

/* End the turn. The next one may begin at `due_us`. */
static void turn_end(struct broker *broker, uint64_t due_us)
{
    atomic_store(&broker->cluster->inspection.next_us, due_us);
}

static void inspection_end(struct broker_job *job)
{
    struct inspection *inspection = STI_CONTAINER_OF(job, struct inspection, job);
    struct inspection_times *times = times_of(job->part);
    struct broker *broker = job->part->broker;
    uint64_t now_us = sti_now_us(broker->host);

    /* The pause starts again after a long time without a request. */
    if (inspection->started_us - times->check_us > (uint64_t)PAUSE_MIN_US << PAUSE_DOUBLINGS) {
        times->doublings = 0;
    }
    times->check_us = now_us + ((uint64_t)PAUSE_MIN_US << times->doublings);
    times->doublings = MIN(times->doublings + 1, PAUSE_DOUBLINGS);

    turn_end(broker, now_us + (now_us - inspection->started_us) * NODE_PAUSE_FACTOR);
    broker_job_finish(job, inspection);
}

static void inspection_run(struct broker_job *job)
{
    broker_corruption_report(job->log, STI_CONTAINER_OF(job, struct inspection, job)->offset);
    broker_job_next(job, NULL, 0);
}

/* True if this node leads, and can have sent the batch at `offset` to `follower`. */
static bool is_plausible(struct broker_partition *part, int32_t follower, int64_t offset)
{
    const struct broker_partition_snapshot now = broker_partition_snapshot(part);
    bool is_replica = false;
    for (uint32_t i = 0; i < now.replica_count; i++) {
        is_replica = is_replica || now.replicas[i] == follower;
    }

    bool in_log = offset >= now.local_start && offset < now.written_end;
    return now.state == BROKER_PART_ONLINE && now.leads && is_replica && in_log;
}

/* Start to check the segment of `offset`, unless the node or the partition pauses. */
static void inspect_if_due(struct broker_partition *part, int32_t follower, int64_t offset)
{
    struct broker *broker = part->broker;
    uint64_t now_us = sti_now_us(broker->host);
    if (broker_disk_is_down(broker_partition_disk(part)) || !turn_take(broker, now_us)) {
        return;
    }

    struct broker_log *log = now_us >= times_of(part)->check_us ? broker_log_get(part) : NULL;
    if (log == NULL) {
        turn_end(broker, now_us);
        return;
    }

    sti_log(broker->host, STI_LOG_WARN, "follower_got_corrupt_batch",
            "a follower has received a corrupted batch: checking its segment. Unless log_damaged "
            "follows, check the memory of both machines",
            STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
            STI_F_INT("offset", offset), STI_F_INT("follower", follower));

    struct inspection *inspection = xmalloc(sizeof *inspection);
    *inspection =
        (struct inspection){.job.end = inspection_end, .offset = offset, .started_us = now_us};
    broker_job_init(&inspection->job, log);
    broker_job_next(&inspection->job, inspection_run, 0);
}

void broker_inspection_serve(struct broker *broker, struct sti_peer_incoming *incoming)
{
    const struct sti_peer *peer = sti_peer_of(&broker->cluster->peer);
    Streamit__Internal__InspectRequest *m =
        broker_peer_unpack(&streamit__internal__inspect_request__descriptor, incoming->request,
                           incoming->request_count);
    if (m == NULL || m->topic_id.len != 16) {
        streamit__internal__inspect_request__free_unpacked(m, NULL);
        peer->respond(incoming, STI_E_INVALID_ARGUMENT, NULL, NULL, 0);
        return;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic = catalog_find_id(image, m->topic_id.data);
    struct broker_partition *part = NULL;
    int rc = STI_E_UNKNOWN_TOPIC;
    if (topic != NULL) {
        rc = broker_lookup(broker, topic->name, topic->id, m->partition, &part, NULL);
    }
    catalog_unref(image);

    if (rc == STI_OK) {
        if (is_plausible(part, incoming->from_node, m->offset)) {
            inspect_if_due(part, incoming->from_node, m->offset);
        } else {
            rc = STI_E_PRECONDITION;
        }
        broker_partition_unref(part);
    }

    streamit__internal__inspect_request__free_unpacked(m, NULL);
    peer->respond(incoming, rc, NULL, NULL, 0);
}
